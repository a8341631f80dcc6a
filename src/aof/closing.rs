//! Lets the threads of the append-only file finish in the background after `appendonly no`. Each
//! writer has its own copy of the manifest. So a new writer must wait until the previous writer has
//! ended.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::writer::{AofWriter, STALL_SECONDS};
use crate::io::clock::{self, Stopwatch};
use crate::io::worker::Thread;
use crate::server::Node;

/// A handle to wait for old threads that still use the append-only files. The cell is set when the
/// last thread is done.
#[derive(Clone, Default)]
pub struct Earlier(Option<Arc<OnceLock<()>>>);

impl Earlier {
    /// Runs `work` on a new thread after the earlier threads. From now on, this handle also waits
    /// for the new thread.
    pub fn then(
        &mut self,
        name: &'static str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let (earlier, done) = (self.clone(), Arc::new(OnceLock::new()));
        let last = Arc::clone(&done);
        Thread::named(name).spawn(move || {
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
    pub(crate) threads: Earlier,
    /// The time after which replies no longer wait for the threads, in seconds since the epoch.
    until_s: u64,
}

impl Node {
    /// Lets a writer finish in the background. With `is_awaited`, replies wait for the writer.
    pub(crate) fn retire_writer(&mut self, writer: AofWriter, is_awaited: bool) {
        // If the new thread fails to start, `writer` is dropped here. The drop blocks the loop
        // until the writer has ended.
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

    /// Releases the held replies when the old writer has ended, or after [`STALL_SECONDS`]. The
    /// time limit lets `appendonly no` free the clients from a hanging disk.
    pub(crate) fn look_after_closing(&mut self) {
        let closing = &self.aof_closing;
        if self.core.append_only.is_closing
            && (closing.threads.are_done() || self.core.now.seconds() >= closing.until_s)
        {
            self.core.append_only.is_closing = false;
            self.core.settle_held();
            self.release_held();
        }
    }

    /// Blocks the loop until the old threads have ended, but at most for [`STALL_SECONDS`].
    pub(crate) fn wait_for_closing(&mut self) {
        let watch = Stopwatch::start();
        while !self.aof_closing.threads.are_done() && watch.elapsed_us() < STALL_SECONDS * 1_000_000
        {
            clock::sleep(Duration::from_millis(1));
        }
        self.look_after_closing();
    }
}
