//! The Lua debugger, compatible with `redis-cli --ldb`. After SCRIPT DEBUG, the client's next EVAL
//! stops before its first line and waits for debugger commands. Each reply is an array of status
//! lines that holds everything logged since the previous reply.
//!
//! This file has the state of a session. `commands` runs while the script is stopped, and `show`
//! turns values into text. The connection and the keys belong to the host (`dispatch::debugging`).

mod commands;
mod show;

use std::collections::BTreeSet;

use base::limits::DEBUGGER_LOG_BYTES_MAX;
use base::resp::{Args, Output, OwnedArgs, Reply};
pub(super) use commands::before_line;

use super::host::with_host;
use super::raise::Raised;
use super::stack::{self, Results};

/// The client that debugs a script.
pub trait Console {
    fn debugger(&mut self) -> &mut Debugger;

    /// Sends the log, and waits for the client's next command.
    fn converse(&mut self) -> Input;
}

/// The result of [`Console::converse`].
#[derive(Debug)]
pub enum Input {
    Command(OwnedArgs),
    /// The client has disconnected, so the script runs to completion.
    Left,
    /// The script ends with this error.
    Kill(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunMode {
    /// The script stops before its next line. Its commands are logged.
    Stepping,
    /// The script stops at the next breakpoint.
    Running,
    /// The script is stopped. Code that the client evaluates meanwhile does not stop.
    Stopped,
    /// The script does not stop again, because the client has left.
    Unattended,
}

/// The state of one session.
#[derive(Debug)]
pub struct Debugger {
    /// The script, without the line breaks at its end.
    source: Box<[u8]>,
    /// The line that runs, or that is about to run. The first line is 1.
    line: usize,
    mode: RunMode,
    breakpoints: BTreeSet<usize>,
    /// If set, the script stops before its next line for this reason, regardless of `mode`.
    interruption: Option<&'static str>,
    /// The lines for the next reply to the client.
    log: Vec<Vec<u8>>,
    /// The memory of `log`, which is limited to about `DEBUGGER_LOG_BYTES_MAX`.
    log_bytes: usize,
    /// Longer values and replies are cut off. 0 means no limit.
    shown_bytes_max: usize,
    /// Whether the client has used `maxlen` or has already been shown the hint about it.
    knows_limit: bool,
}

impl Debugger {
    pub fn new(script: &[u8]) -> Self {
        let end = script.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
        Debugger {
            source: script[..end.map_or(0, |last| last + 1)].into(),
            line: 0,
            mode: RunMode::Stepping,
            breakpoints: BTreeSet::new(),
            interruption: None,
            log: Vec::new(),
            log_bytes: 0,
            shown_bytes_max: 256,
            knows_limit: false,
        }
    }

    /// Moves the log into a reply.
    pub fn write_log(&mut self, reply: &mut Reply) {
        reply.array(self.log.len());
        for line in self.log.drain(..) {
            reply.simple_bytes(&line);
        }
        self.log_bytes = 0;
    }

    /// Writes the last log. Its last line makes redis-cli leave its debugging mode.
    pub fn end(mut self, reply: &mut Reply) {
        self.log.push(b"<endsession>".into());
        self.write_log(reply);
    }

    /// Call this when the script has run for a long time since the client's last command. Returns
    /// the error that ends the script if no stop is possible.
    pub fn on_timeout(&mut self) -> Option<&'static str> {
        match self.mode {
            RunMode::Stopped => return Some("timeout in code that the Lua debugger evaluates"),
            RunMode::Unattended => {
                return Some("timeout during Lua debugging with client closing connection");
            }
            RunMode::Stepping | RunMode::Running => {}
        }
        self.interruption.get_or_insert("timeout reached, infinite loop?");
        None
    }

    /// Call this after each command of the script. `outcome` is the reply, or the refusal.
    pub fn on_command(&mut self, args: Args<'_>, outcome: Result<&Output, &str>) {
        if self.mode == RunMode::Stepping {
            self.log_command(args, outcome);
        }
    }

    fn log_command(&mut self, args: Args<'_>, outcome: Result<&Output, &str>) {
        self.log(show::command(args, self.log_room()));
        match outcome {
            Ok(reply) => self.log_value(show::reply(reply, self.value_room())),
            Err(refusal) => self.log(format!("<error> {refusal}")),
        }
    }

    /// Notes that a line is about to run. Returns the reason to stop before it, if any.
    fn reach(&mut self, line: usize) -> Option<&'static str> {
        if matches!(self.mode, RunMode::Stopped | RunMode::Unattended) {
            return None;
        }
        self.line = line;
        let breakpoint = self.breakpoints.contains(&line).then_some("break point");
        let step = (self.mode == RunMode::Stepping).then_some("step over");
        self.interruption.take().or(breakpoint).or(step)
    }

    /// The number of bytes that still fit into the log.
    fn log_room(&self) -> usize {
        DEBUGGER_LOG_BYTES_MAX.saturating_sub(self.log_bytes)
    }

    /// The length beyond which the text of a value is not needed.
    fn value_room(&self) -> usize {
        match self.shown_bytes_max {
            0 => self.log_room(),
            max => max.min(self.log_room()),
        }
    }

    /// Adds a line to the log. It is cut off or dropped if the log is full.
    fn log(&mut self, line: impl Into<Vec<u8>>) {
        let room @ 1.. = self.log_room() else { return };
        let mut line = line.into();
        line.truncate(room);
        self.log_bytes += line.capacity() + size_of::<Vec<u8>>();
        self.log.push(line);
        if self.log_room() == 0 {
            self.log.push(b"<hint> The log is full. The rest of it is lost.".into());
        }
    }

    /// Logs the text of a value or a reply, cut off at the length that `maxlen` has set.
    fn log_value(&mut self, mut line: Vec<u8>) {
        if self.shown_bytes_max == 0 || line.len() <= self.shown_bytes_max {
            self.log(line);
            return;
        }

        line.truncate(self.shown_bytes_max);
        line.extend_from_slice(b" ...");
        self.log(line);
        if !self.knows_limit {
            self.knows_limit = true;
            self.log("<hint> The above reply was trimmed. Use 'maxlen 0' to disable trimming.");
        }
    }

    fn lines(&self) -> impl Iterator<Item = &[u8]> {
        self.source.split(|&byte| byte == b'\n')
    }

    /// Logs a line of the script, with `context` lines before and after it.
    fn log_source(&mut self, middle: usize, context: usize) {
        let source = std::mem::take(&mut self.source);
        let numbered =
            (1..=middle.saturating_add(context)).zip(source.split(|&byte| byte == b'\n'));
        for (number, text) in numbered.skip(middle.saturating_sub(context).saturating_sub(1)) {
            if self.log_room() == 0 {
                break;
            }
            let arrow = if number == self.line { "->" } else { "  " };
            let mark = if self.breakpoints.contains(&number) { '#' } else { ' ' };
            let text = &text[..text.len().min(self.log_room())];
            self.log([format!("{arrow}{mark}{number:<3} ").as_bytes(), text].concat());
        }
        self.source = source;
    }
}

/// Calls `work` with the debugger of the running script, if it has one.
fn with_debugger<R>(work: impl FnOnce(&mut Debugger) -> R) -> Option<R> {
    with_host(|host| host.console().map(|console| work(console.debugger()))).flatten()
}

/// `redis.breakpoint`: stops before the next line. Returns whether a debugger is there.
pub(super) fn breakpoint(_: stack::Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let stop = |debugger: &mut Debugger| debugger.interruption = Some("redis.breakpoint() called");
    results.boolean(with_debugger(stop).is_some());
    Ok(())
}

/// `redis.debug`: logs its arguments if a debugger is there.
pub(super) fn debug(args: stack::Args<'_>, results: &mut Results<'_>) -> Result<(), Raised> {
    let Some((number, room)) = with_debugger(|debugger| (debugger.line, debugger.log_room()))
    else {
        return Ok(());
    };
    let mut line = format!("<debug> line {number}: ").into_bytes();
    for (index, item) in args.iter().enumerate() {
        if index > 0 {
            line.extend_from_slice(b", ");
        }
        show::value(&mut line, room, &mut results.walk(), item);
    }
    with_debugger(|debugger| debugger.log(line));
    Ok(())
}
