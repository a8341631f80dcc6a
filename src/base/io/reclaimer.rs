//! A background worker for cleanup that would block the event loop: freeing large values and
//! tables, closing unlinked files, and deleting files. Jobs run in submission order.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Sender, TryRecvError, channel};

use super::disk::disk;
use super::worker::{Handle, Step, Thread};
use crate::alloc;

type Job = Box<dyn FnOnce() + Send>;

/// Submits jobs to the cleanup worker. Dropping it waits for all pending jobs. The default value
/// has no worker and runs each job synchronously.
#[derive(Default)]
pub struct Reclaimer {
    worker: Option<(Sender<Job>, Handle<()>)>,
}

impl Reclaimer {
    /// Starts the worker, optionally pinned to the CPUs in `cpulist`.
    pub fn start(cpulist: Option<Vec<u8>>) -> io::Result<Self> {
        let (sender, jobs) = channel::<Job>();
        let step = move || match jobs.try_recv() {
            Ok(job) => {
                job();
                Step::Again
            }
            Err(TryRecvError::Empty) => {
                alloc::flush_thread_cache();
                Step::Park
            }
            Err(TryRecvError::Disconnected) => Step::Done(()),
        };
        let handle = Thread::named("helper").pinned(cpulist).start(step)?;
        Ok(Reclaimer { worker: Some((sender, handle)) })
    }

    /// Drops a value in the background. This is also useful for unlinked files, because closing one
    /// releases its disk blocks, which is as slow as freeing a lot of memory.
    pub fn drop_later(&self, value: impl Send + 'static) {
        self.send(Box::new(move || drop(value)));
    }

    /// Removes a file in the background. Errors are ignored, because the file may be missing.
    pub fn remove_file(&self, path: PathBuf) {
        self.send(Box::new(move || _ = disk().remove(&path)));
    }

    /// Runs other slow work on files in the background.
    pub fn run_later(&self, job: impl FnOnce() + Send + 'static) {
        self.send(Box::new(job));
    }

    fn send(&self, job: Job) {
        let Some((sender, handle)) = &self.worker else { return job() };
        match sender.send(job) {
            Ok(()) => handle.unparker().unpark(),
            Err(unsent) => unsent.0(),
        }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        if let Some((sender, handle)) = self.worker.take() {
            drop(sender);
            handle.unparker().unpark();
            // A second panic would abort the process.
            if !std::thread::panicking() {
                handle.join();
            }
        }
    }
}
