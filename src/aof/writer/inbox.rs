//! Passes jobs from the loop to the writing thread, and decides when the thread wakes up.
//!
//! Clients that have just got their replies often write again at once. One shared write or sync
//! costs less than one per client. So the thread waits a short time for these clients (group
//! commit).

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::{Job, lock};

/// The longest time for which a sync waits for more clients.
const SYNC_PATIENCE_MAX: Duration = Duration::from_millis(10);
/// The longest time for which a write without a sync waits for more clients.
const WRITE_PATIENCE: Duration = Duration::from_micros(500);
/// A write without a sync waits only if at least this many clients are active. With fewer clients,
/// the wait costs more time than the shared write saves.
const WRITERS_MIN: u32 = 8;
/// A write without a sync waits for at most this many clients.
const WRITERS_MAX: u32 = 32;

/// The jobs that the writing thread has not taken yet.
#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    work: Work,
    /// Set while the thread sleeps. A new job wakes the thread if at least this many clients wait.
    wakes_at: Option<u32>,
}

/// Jobs that the thread performs together.
#[derive(Default)]
pub(super) struct Work {
    pub(super) jobs: Vec<Job>,
    /// The number of clients that wait for these jobs.
    pub(super) writers: u32,
    /// Whether no more jobs will come.
    pub(super) is_last: bool,
}

/// How many clients the thread waits for, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Group {
    writers: u32,
    patience: Duration,
}

impl Inbox {
    /// Adds a job. `writers` is the number of clients that wait for it.
    pub(super) fn send(&self, job: Job, writers: u32) {
        let mut state = lock(&self.state);
        state.work.jobs.push(job);
        let writers = state.work.writers.saturating_add(writers);
        state.work.writers = writers;
        let wakes = state.wakes_at.take_if(|wanted| writers >= *wanted).is_some();
        // The thread needs the lock as soon as it wakes up.
        drop(state);
        if wakes {
            self.changed.notify_one();
        }
    }

    /// Notes that no more jobs will come.
    pub(super) fn end(&self) {
        lock(&self.state).work.is_last = true;
        self.changed.notify_one();
    }

    /// Returns how many clients to wait for, and for how long. The count includes the clients of
    /// the queued jobs. It also includes the clients of the `finished` jobs, because they will
    /// probably write again. `sync_time` is the duration of the last sync with `appendfsync
    /// always`. Call this before the loop is woken to send the replies.
    pub(super) fn next_group(&self, finished: &Work, sync_time: Option<Duration>) -> Group {
        let writers = finished.writers.saturating_add(lock(&self.state).work.writers);
        match sync_time {
            Some(time) => Group { writers, patience: time.min(SYNC_PATIENCE_MAX) },
            None if writers < WRITERS_MIN => Group::default(),
            None => Group { writers: writers.min(WRITERS_MAX), patience: WRITE_PATIENCE },
        }
    }

    /// Waits until `group.writers` clients have written, but at most `group.patience`. If the inbox
    /// is still empty, waits up to `timeout` for the first job. Then moves all jobs into `work`.
    pub(super) fn take(&self, group: Group, timeout: Duration, work: &mut Work) {
        let mut state = lock(&self.state);
        for Group { writers, patience } in [group, Group { writers: 0, patience: timeout }] {
            let waits = |State { work, .. }: &mut State| {
                !work.is_last && (work.jobs.is_empty() || work.writers < writers)
            };
            if !patience.is_zero() {
                state.wakes_at = Some(writers);
                let waited = self.changed.wait_timeout_while(state, patience, waits);
                state = waited.unwrap_or_else(PoisonError::into_inner).0;
            }
        }
        (state.wakes_at, work.writers) = (None, 0);
        std::mem::swap(&mut state.work, work);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_takes_the_jobs_of_a_whole_group() {
        let (inbox, mut work) = (Inbox::default(), Work::default());
        std::thread::scope(|scope| {
            scope.spawn(|| (0..3).for_each(|_| inbox.send(Job::RemoveHistory, 1)));
            inbox.take(Group { writers: 3, patience: Duration::MAX }, Duration::MAX, &mut work);
        });
        assert_eq!(work.jobs.drain(..).count(), 3);
        assert_eq!(inbox.next_group(&work, None), Group::default());
        // Two of the clients do not write again.
        let group = inbox.next_group(&work, Some(Duration::from_millis(1)));
        inbox.send(Job::RemoveHistory, 1);
        inbox.take(group, Duration::MAX, &mut work);
        assert_eq!((group.writers, work.writers), (3, 1));
    }
}
