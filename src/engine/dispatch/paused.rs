//! Read-only commands that work in slices, so that other clients are served in between.
//!
//! A handler that has not finished calls [`Context::pause`] with its progress. The client then
//! waits as in a blocking command, and the handler runs again in a later event-loop iteration,
//! after all the usual checks. It gets its progress back from [`Context::resume`].
//!
//! Keys can change between the slices, so the progress must own what it reads, typically as a
//! copy-on-write clone. The search module schedules its queries by itself instead, because they
//! follow the changes of an index and can outlive their command as cursors.

use std::any::Any;

use base::io::budget::TimeSlice;
use clients::client::{Awaited, Deadline};

use super::{Context, Table, blocked};
use crate::core::{Core, CoreView};

/// The time that all paused commands share in one event-loop iteration.
const TURN_US: u64 = 2000;

impl<C: CoreView> Context<'_, C> {
    /// Returns true if the command may call [`Context::pause`].
    ///
    /// A client that tracks keys may not: it could receive the invalidation of a key before the
    /// reply with the older value, and would then keep that value in its cache.
    pub fn may_pause(&self) -> bool {
        self.may_block() && self.client.tracking.is_none() && !self.client.replays()
    }

    /// Makes the command run again later. The handler must not have replied, and must return after
    /// this call.
    pub fn pause<T: Any + Send>(&mut self, progress: Box<T>) {
        debug_assert!(self.may_pause());
        self.core.whole_mut().paused.progress.insert(self.client.id, progress);
        self.core.whole_mut().paused.queue.push_back(self.client.id);
        self.keep(self.args.to_owned(), Deadline::Never, Awaited::Query);
    }

    /// Keeps state for the next run of a command that has just blocked on keys. The handler gets it
    /// back from [`Context::resume`].
    pub fn remember<T: Any + Send>(&mut self, state: Box<T>) {
        debug_assert!(self.client.blocked.is_some());
        self.core.whole_mut().paused.progress.insert(self.client.id, state);
    }

    /// Returns what the handler has passed to [`Context::pause`], or `None` in its first run. A
    /// handler that pauses must call this before anything that can fail.
    pub fn resume<T: Any>(&mut self) -> Option<Box<T>> {
        let progress = self.core.whole_mut().paused.progress.remove(&self.client.id)?;
        Some(progress.downcast().expect("a paused client runs no other command"))
    }
}

/// Whether a command waits for [`resume_some`].
#[inline]
pub fn has_work(core: &Core) -> bool {
    core.paused.has_work()
}

/// Gives each paused command at most one slice, as far as the time of this iteration allows.
pub fn resume_some(core: &mut Core, table: &'static Table) {
    let slice = TimeSlice::begin(TURN_US);
    for _ in 0..core.paused.queue.len() {
        let Some(client) = core.paused.queue.pop_front() else { break };
        core.laps.pause();
        blocked::wake(core, table, client);
        if slice.is_over() {
            break;
        }
    }
}
