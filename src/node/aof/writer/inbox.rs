//! Passes jobs from the loop to the writing worker, and decides when the worker wakes up.
//!
//! Clients that have just got their replies often write again at once. One shared sync costs less
//! than one per client. So with `appendfsync always`, the worker waits a short time for these
//! clients (group commit).

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use super::{Job, lock};

/// The longest time for which a sync waits for more clients.
const SYNC_PATIENCE_MAX: Duration = Duration::from_millis(10);

/// The jobs that the worker has not taken yet.
#[derive(Default)]
pub struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    batch: Batch,
    /// Set while the worker is parked. A new job wakes it if at least this many clients wait.
    wakes_at: Option<u32>,
}

/// Jobs whose bytes go into one write.
#[derive(Default)]
pub struct Batch {
    pub jobs: VecDeque<Job>,
    /// The number of clients that wait for these jobs.
    pub writers: u32,
    /// Whether no more jobs will come.
    pub is_last: bool,
}

/// How many clients the worker waits for, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub writers: u32,
    pub patience: Duration,
}

impl Inbox {
    /// Adds a job for which `writers` clients wait. Returns whether to unpark the worker.
    #[must_use]
    pub fn push(&self, job: Job, writers: u32) -> bool {
        let State { batch, wakes_at } = &mut *lock(&self.0);
        batch.jobs.push_back(job);
        batch.writers = batch.writers.saturating_add(writers);
        wakes_at.take_if(|wanted| batch.writers >= *wanted).is_some()
    }

    /// Notes that no more jobs will come. The caller unparks the worker.
    pub fn close(&self) {
        lock(&self.0).batch.is_last = true;
    }

    /// Replaces the finished batch with all jobs, if at least `writers` clients wait for them.
    /// Otherwise returns false, and the job that completes the group unparks the worker.
    pub fn take(&self, writers: u32, finished: &mut Batch) -> bool {
        let State { batch, wakes_at } = &mut *lock(&self.0);
        let is_ready = batch.is_last || !batch.jobs.is_empty() && batch.writers >= writers;
        *wakes_at = (!is_ready).then_some(writers);
        finished.writers = 0;
        if is_ready {
            std::mem::swap(batch, finished);
        }
        is_ready
    }

    /// The group includes the clients of the queued jobs. It also includes the clients of the
    /// `finished` jobs, because they will probably write again. `sync_time` is the duration of the
    /// last sync with `appendfsync always`. Call this before the loop is woken to send the replies.
    pub fn next_group(&self, finished: &Batch, sync_time: Option<Duration>) -> Group {
        let writers = finished.writers.saturating_add(lock(&self.0).batch.writers);
        match sync_time {
            Some(time) => Group { writers, patience: time.min(SYNC_PATIENCE_MAX) },
            None => Group::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worker_takes_the_jobs_of_a_whole_group() {
        let (inbox, mut batch) = (Inbox::default(), Batch::default());
        assert!(!inbox.take(3, &mut batch));
        assert_eq!([0; 3].map(|_| inbox.push(Job::RemoveHistory, 1)), [false, false, true]);
        assert!(inbox.take(3, &mut batch));
        assert_eq!(batch.jobs.drain(..).count(), 3);
        assert_eq!(inbox.next_group(&batch, None), Group::default());
        // Two of the clients do not write again.
        let group = inbox.next_group(&batch, Some(Duration::from_millis(1)));
        assert!(!inbox.push(Job::RemoveHistory, 1) && !inbox.take(group.writers, &mut batch));
        assert!(inbox.take(0, &mut batch));
        assert_eq!((group.writers, batch.writers), (3, 1));
    }
}
