//! How a restarted member becomes complete from its own data files, without hearing from a primary
//! (invariants 5 and 7).
//!
//! A member is *complete* if it has every write that it may have acknowledged. A *durability
//! marker* is a note from the previous run that the data files contain all of those writes. The
//! invariants are listed in the [parent module](super).

use super::{Shard, ShardPosition};

/// The state of a restarted member that has loaded files with a valid durability marker, but does
/// not count as complete yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Restored<Id> {
    /// The highest position that the log has reached since the start.
    pub(super) confirmed_max: Option<ShardPosition<Id>>,
    /// When the member starts to count as complete.
    counts_from_ms: u64,
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Whether files that contain this member's current log would contain every write that it may
    /// have acknowledged.
    pub fn may_write_durability_marker(&self) -> bool {
        self.is_complete()
            || self.restored.is_some_and(|restored| self.position >= restored.confirmed_max)
    }

    /// Call this after loading files for which the previous run wrote a [durability
    /// marker](Shard::may_write_durability_marker). The member counts as complete `patience_ms`
    /// after its process started, but not before the leases of the previous run have expired.
    pub fn restore(&mut self, started_ms: u64, patience_ms: u64) {
        assert!(self.position.is_some(), "the load has ended");
        let counts_from_ms = started_ms.saturating_add(patience_ms.max(self.saved.lease_ms));
        self.restored = Some(Restored { confirmed_max: self.position, counts_from_ms });
    }

    /// Call this periodically. It ends the wait that [`Shard::restore`] started.
    pub fn on_time(&mut self, now_ms: u64) {
        if let Some(restored) = self.restored.take_if(|restored| now_ms >= restored.counts_from_ms)
        {
            self.confirmed_max = restored.confirmed_max;
        }
    }

    /// Persists how long the next run must wait, given a lease that expires in `left_ms`.
    /// `is_first` tells whether this is the first lease that the member grants in the term.
    ///
    /// The stored duration always grows when it has to, but only shrinks with the first lease of a
    /// term. The reason is that a primary that cannot commit requests shorter leases later in its
    /// term. The disks may be full at that point, and a member that fails to save sends nothing.
    pub(super) fn save_lease(&mut self, left_ms: u64, is_first: bool) {
        if left_ms > self.saved.lease_ms || (is_first && left_ms < self.saved.lease_ms / 2) {
            self.change().lease_ms = left_ms;
        }
    }
}
