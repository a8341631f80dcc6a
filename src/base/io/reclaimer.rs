//! The worker that gives resources back when that would block the event loop. It frees large values
//! and tables, closes removed files, and removes files. The jobs run in order.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Sender, TryRecvError, channel};

use super::disk::disk;
use super::worker::{Handle, Step, Thread};

type Job = Box<dyn FnOnce() + Send>;

/// Gives jobs to the worker. Dropping this value waits for all jobs. The default has no worker, and
/// does each job at once.
#[derive(Default)]
pub struct Reclaimer {
    worker: Option<(Sender<Job>, Handle<()>)>,
}

impl Reclaimer {
    /// Starts the worker. `cpulist` lists the processors that it may use.
    pub fn start(cpulist: Option<Vec<u8>>) -> io::Result<Self> {
        let (sender, jobs) = channel::<Job>();
        let step = move || match jobs.try_recv() {
            Ok(job) => {
                job();
                Step::Again
            }
            Err(TryRecvError::Empty) => Step::Park,
            Err(TryRecvError::Disconnected) => Step::Done(()),
        };
        let handle = Thread::named("helper").pinned(cpulist).start(step)?;
        Ok(Reclaimer { worker: Some((sender, handle)) })
    }

    /// Drops a value in the background. Closing a removed file frees its space on the disk, which
    /// is as slow as freeing much memory.
    pub fn drop_later(&self, value: impl Send + 'static) {
        self.send(Box::new(move || drop(value)));
    }

    /// Removes a file in the background. Errors are ignored, because the file may be missing.
    pub fn remove_file(&self, path: PathBuf) {
        self.send(Box::new(move || _ = disk().remove(&path)));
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
