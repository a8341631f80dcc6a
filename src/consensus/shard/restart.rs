//! How its own files make a restarted member complete (invariants 5 and 7).

use super::{Position, Shard};

/// A restarted member whose files have had all that it has confirmed, until it counts as complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Restored<Id> {
    /// The greatest position since the start.
    pub(super) confirmed_max: Option<Position<Id>>,
    counts_from_ms: u64,
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Whether files with this member's log have all writes that the member may have confirmed.
    pub fn may_vouch(&self) -> bool {
        self.is_complete() || self.restored.is_some_and(|it| self.position >= it.confirmed_max)
    }

    /// Call this after the load of files for which the last run has [vouched](Shard::may_vouch).
    /// The member counts as complete `patience_ms` after the start of its process, but not before
    /// the leases of that run have ended.
    pub fn restore(&mut self, started_ms: u64, patience_ms: u64) {
        assert!(self.position.is_some(), "the load has ended");
        let counts_from_ms = started_ms.saturating_add(patience_ms.max(self.saved.lease_ms));
        self.restored = Some(Restored { confirmed_max: self.position, counts_from_ms });
    }

    /// Call this regularly.
    pub fn on_time(&mut self, now_ms: u64) {
        if let Some(restored) = self.restored.take_if(|it| now_ms >= it.counts_from_ms) {
            self.confirmed_max = restored.confirmed_max;
        }
    }

    /// Saves how long the next run must wait for a lease that ends in `left_ms`. The time shrinks
    /// only with the first lease of a term, because a stalled primary asks for short leases, and
    /// the disks may be full then.
    pub(super) fn save_lease(&mut self, left_ms: u64, is_first: bool) {
        if left_ms > self.saved.lease_ms || is_first && left_ms < self.saved.lease_ms / 2 {
            self.change().lease_ms = left_ms;
        }
    }
}
