//! The helper thread. It frees large values and flushed tables, which would block the loop, and
//! deletes files. It uses no data that the loop still needs.

use std::path::PathBuf;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use crate::base::alloc::{self, FreedBlocks};
use crate::io::disk::{File, disk};
use crate::io::worker::Thread;
use crate::keyspace::Garbage;

/// Work for the thread.
pub enum Job {
    /// Removed values and tables.
    Garbage(Vec<Garbage>),
    /// Large allocations that the loop has freed.
    Blocks(FreedBlocks),
    /// Files to remove.
    Files(Vec<PathBuf>),
    /// Removed files to close. That frees their space on the disk.
    Close(Vec<File>),
}

/// Sends work to the thread. Dropping this value waits until the thread has ended.
pub struct Helper {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Helper {
    /// Starts the thread. `cpulist` lists the processors that it may use.
    pub fn start(cpulist: Option<Vec<u8>>) -> std::io::Result<Self> {
        let (jobs, inbox) = channel::<Job>();
        let thread = Thread::named("helper").pinned(cpulist).spawn(move || {
            for job in inbox {
                match job {
                    Job::Garbage(garbage) => garbage.into_iter().for_each(Garbage::free),
                    Job::Blocks(blocks) => drop(blocks),
                    // A missing file needs no removal.
                    Job::Files(paths) => paths.iter().for_each(|path| _ = disk().remove(path)),
                    Job::Close(files) => drop(files),
                }
                alloc::publish_thread();
            }
        })?;
        Ok(Helper { jobs: Some(jobs), thread: Some(thread) })
    }

    /// Sends work to the thread.
    pub fn free(&self, job: Job) {
        if let Some(jobs) = &self.jobs {
            // The thread runs as long as the sender exists. If sending fails, the work is dropped
            // here.
            let _ = jobs.send(job);
        }
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
