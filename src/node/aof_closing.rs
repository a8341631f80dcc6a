//! Work on the files that continues after the append-only file was switched off. Each thread has
//! its own copy of the manifest. So a thread may begin only after the thread before it has ended.

use std::io;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use super::Node;
use super::aof_writer::{AofWriter, STALL_SECONDS};
use crate::base::clock::{self, Stopwatch};

/// The threads that have worked on the files so far. The cell is set when the last one is done.
#[derive(Clone, Default)]
pub struct Earlier(Option<Arc<OnceLock<()>>>);

impl Earlier {
    /// Runs `work` on a new thread after the earlier threads. Later work waits for `work`, too.
    pub fn then(&mut self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let (earlier, done) = (self.clone(), Arc::new(OnceLock::new()));
        let last = Arc::clone(&done);
        thread::Builder::new().name(name.into()).spawn(move || {
            earlier.wait();
            work();
            done.get_or_init(|| ());
        })?;
        self.0 = Some(last);
        Ok(())
    }

    /// Waits until all threads are done.
    pub fn wait(&self) {
        if let Some(done) = &self.0 {
            done.wait();
        }
    }

    fn are_done(&self) -> bool {
        self.0.as_ref().is_none_or(|done| done.get().is_some())
    }
}

/// What remains of an append-only file that was switched off.
#[derive(Default)]
pub struct Closing {
    /// The threads that may still use the files.
    pub(super) threads: Earlier,
    /// The time after which replies no longer wait for the threads, in seconds since the epoch.
    until_s: u64,
}

impl Node {
    /// Lets a writer finish in the background. With `is_awaited`, replies wait until it is done.
    pub(super) fn retire_writer(&mut self, writer: AofWriter, is_awaited: bool) {
        // If no thread can be started, this call itself waits for the file.
        let _ = self.aof_closing.threads.then("aof-close", move || {
            if !writer.finish() {
                log::warn!("The AOF was switched off after an error. It may lack changes.");
            }
        });
        if is_awaited {
            self.core.append_only.is_closing = true;
            self.aof_closing.until_s = self.core.now.seconds() + STALL_SECONDS;
        }
    }

    /// Sends the replies that wait for a retired writer, if it is done. The wait has a limit,
    /// because switching the file off is the way to continue without a broken disk.
    pub(super) fn look_after_closing(&mut self) {
        let closing = &self.aof_closing;
        if self.core.append_only.is_closing
            && (closing.threads.are_done() || self.core.now.seconds() >= closing.until_s)
        {
            self.core.append_only.is_closing = false;
            self.core.settle_held();
            self.release_held();
        }
    }

    /// Stops the loop until no thread uses the files, or until the disk counts as stalled.
    pub(super) fn wait_for_closing(&mut self) {
        let watch = Stopwatch::start();
        while !self.aof_closing.threads.are_done() && watch.elapsed_us() < STALL_SECONDS * 1_000_000
        {
            clock::sleep(Duration::from_millis(1));
        }
        self.look_after_closing();
    }
}
