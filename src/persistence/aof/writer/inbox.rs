//! Passes jobs from the event loop to the writing worker, and decides when that worker wakes up.
//!
//! This implements group commit. Clients that have just received their replies often write again
//! right away, and one shared fsync is cheaper than one per client. With `appendfsync always`, the
//! worker therefore waits briefly for those clients.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use super::{WriterJob, lock};

/// The longest time that an fsync is delayed to wait for more clients.
const GROUP_WAIT_MAX: Duration = Duration::from_millis(10);

/// The jobs that the worker has not taken yet.
#[derive(Default)]
pub struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    batch: WriteBatch,
    /// Set while the worker is parked. A new job wakes it if at least this many clients wait.
    wakes_at: Option<u32>,
}

/// Jobs whose bytes go into one write.
#[derive(Default)]
pub struct WriteBatch {
    pub jobs: VecDeque<WriterJob>,
    /// The number of clients that wait for these jobs.
    pub writers: u32,
    /// Whether no more jobs will come.
    pub is_last: bool,
}

/// How many clients the worker waits for, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCommit {
    pub writers: u32,
    pub max_wait: Duration,
}

impl Inbox {
    /// Adds a job for which `writers` clients wait. Returns whether to unpark the worker.
    #[must_use]
    pub fn push(&self, job: WriterJob, writers: u32) -> bool {
        let InboxState { batch, wakes_at } = &mut *lock(&self.0);
        batch.jobs.push_back(job);
        batch.writers = batch.writers.saturating_add(writers);
        wakes_at.take_if(|wanted| batch.writers >= *wanted).is_some()
    }

    /// Notes that no more jobs will come. The caller unparks the worker.
    pub fn close(&self) {
        lock(&self.0).batch.is_last = true;
    }

    /// Swaps the `finished` batch for the queued jobs, provided that at least `writers` clients
    /// wait for them. Otherwise returns false, and the job that completes the group unparks the
    /// worker.
    pub fn take(&self, writers: u32, finished: &mut WriteBatch) -> bool {
        let InboxState { batch, wakes_at } = &mut *lock(&self.0);
        let is_ready = batch.is_last || (!batch.jobs.is_empty() && batch.writers >= writers);
        *wakes_at = (!is_ready).then_some(writers);
        finished.writers = 0;
        if is_ready {
            std::mem::swap(batch, finished);
        }
        is_ready
    }

    /// Returns the group to wait for next. It consists of the clients of the queued jobs, plus
    /// those of the `finished` jobs, which will probably write again. `sync_time` is the duration
    /// of the last fsync under `appendfsync always`. Call this before waking the event loop to send
    /// replies.
    pub fn next_group(&self, finished: &WriteBatch, sync_time: Option<Duration>) -> GroupCommit {
        let writers = finished.writers.saturating_add(lock(&self.0).batch.writers);
        match sync_time {
            Some(time) => GroupCommit { writers, max_wait: time.min(GROUP_WAIT_MAX) },
            None => GroupCommit::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worker_takes_the_jobs_of_a_whole_group() {
        let (inbox, mut batch) = (Inbox::default(), WriteBatch::default());
        assert!(!inbox.take(3, &mut batch));
        assert_eq!([0; 3].map(|_| inbox.push(WriterJob::RemoveHistory, 1)), [false, false, true]);
        assert!(inbox.take(3, &mut batch));
        assert_eq!(batch.jobs.drain(..).count(), 3);
        assert_eq!(inbox.next_group(&batch, None), GroupCommit::default());
        // Two of the clients do not write again.
        let group = inbox.next_group(&batch, Some(Duration::from_millis(1)));
        assert!(!inbox.push(WriterJob::RemoveHistory, 1) && !inbox.take(group.writers, &mut batch));
        assert!(inbox.take(0, &mut batch));
        assert_eq!((group.writers, batch.writers), (3, 1));
    }
}
