//! Captures the server logs of simulated nodes. Because a node logs every state change, the log
//! also tells the fault injector when to act, without any hooks in the node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Once;
use std::time::Duration;

use base::io::simulated::{self, HostId, TaskId};
use log::{LevelFilter, Log, Metadata, Record};

use super::tasks;

thread_local! {
    static LOGS: RefCell<Logs> = RefCell::default();
}

#[derive(Default)]
struct Logs {
    /// The lines of each node, with their simulated times.
    lines: BTreeMap<HostId, Vec<(Duration, String)>>,
    /// How often each place in the code has written a line.
    counts: BTreeMap<(&'static str, u32), u64>,
    /// The task that waits in [`next_line`].
    watcher: Option<TaskId>,
    /// The rarest event since the watcher last checked.
    unseen: Option<LogEvent>,
}

/// A line that a node has just written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEvent {
    /// How many lines of this kind all nodes have written, this one included.
    pub count: u64,
    pub node: HostId,
}

struct Logger;

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        simulated::is_active()
    }

    fn log(&self, record: &Record<'_>) {
        let host = simulated::is_active().then(simulated::current_host).flatten();
        let Some(node) = host.filter(|&host| simulated::host(host, |host| host.is_running()))
        else {
            return;
        };
        let text = record.args().to_string();
        simulated::trace(&text);
        let line = (simulated::now(), text);
        LOGS.with_borrow_mut(|logs| logs.lines.entry(node).or_default().push(line));
        note_change(node, (record.file_static().unwrap_or(""), record.line().unwrap_or(0)));
    }

    fn flush(&self) {}
}

/// Tells the watcher that a node has changed its state. `kind` is a place in the code, or any other
/// name for this kind of change.
pub fn note_change(node: HostId, kind: (&'static str, u32)) {
    LOGS.with_borrow_mut(|logs| {
        let count = logs.counts.entry(kind).or_default();
        *count += 1;
        let line = LogEvent { count: *count, node };
        logs.unseen = Some(logs.unseen.map_or(line, |other| other.min(line)));
        if let Some(watcher) = logs.watcher {
            simulated::unpark(watcher);
        }
    });
}

/// Empties the logs of this thread.
pub fn begin() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        log::set_logger(&Logger).expect("no other test installs a logger");
        log::set_max_level(LevelFilter::Info);
    });
    LOGS.take();
}

pub fn lines(node: HostId) -> Vec<String> {
    LOGS.with_borrow(|logs| {
        logs.lines.get(&node).into_iter().flatten().map(|(_, text)| text.clone()).collect()
    })
}

/// Whether a node has logged a line with these words since a simulated time.
pub fn has_logged(node: HostId, words: &str, since: Duration) -> bool {
    LOGS.with_borrow(|logs| {
        let mut lines = logs.lines.get(&node).into_iter().flatten();
        lines.any(|(time, text)| *time >= since && text.contains(words))
    })
}

/// Waits until some node logs a line. Returns `None` once simulated time reaches `deadline`.
pub async fn next_line(deadline: Duration) -> Option<LogEvent> {
    let task = simulated::current_task();
    LOGS.with_borrow_mut(|logs| (logs.watcher, logs.unseen) = (Some(task), None));
    let line = tasks::on_events(deadline, || LOGS.with_borrow_mut(|logs| logs.unseen.take())).await;
    LOGS.with_borrow_mut(|logs| logs.watcher = None);
    line
}
