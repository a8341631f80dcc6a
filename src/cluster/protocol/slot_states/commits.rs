//! Follows the entries of a primary through the log, until they are committed and durable.
//!
//! With members, the shard protocol says what is committed. Without members, any replica may win an
//! election, so no wait makes an entry safe. The primary then waits a moment for its working
//! replicas, which makes an undone move rare. It waits no longer, because nobody serves a slot
//! between the give and the take.

use std::collections::VecDeque;

use consensus::slot_map::Slots;

use super::SlotEntry;

/// Without members, an entry is committed at the latest after this time.
const REPLICA_WAIT_MS: u64 = 250;
/// The number of committed entries whose slots are tracked one by one until they are durable.
const UNDURABLE_MAX: usize = 64;

/// How far the log of a primary has come. All numbers are offsets.
#[derive(Clone, Copy, Debug)]
pub struct LogProgress {
    pub end: u64,
    /// With members, the commit point. Otherwise the offset that all working replicas have.
    pub replicated: u64,
    /// The offset that the append-only file has as safely as `appendfsync` ever makes it.
    pub stored: u64,
    pub has_members: bool,
}

#[derive(Default)]
pub(super) struct Commits {
    /// The oldest is first, in all three lists.
    unlogged: Vec<SlotEntry>,
    uncommitted: VecDeque<Logged>,
    /// The slots of committed entries, and the offsets at which these entries end.
    undurable: VecDeque<(Slots, u64)>,
}

struct Logged {
    entry: SlotEntry,
    /// An offset behind the entry, and the time when the log had that offset. The offset is known
    /// only after the execution unit of the entry.
    end: Option<(u64, u64)>,
}

impl Commits {
    pub(super) fn is_empty(&self) -> bool {
        self.unlogged.is_empty() && self.uncommitted.is_empty() && self.undurable.is_empty()
    }

    pub(super) fn push(&mut self, entry: SlotEntry) {
        self.unlogged.push(entry);
    }

    pub(super) fn has_unlogged(&self) -> bool {
        !self.unlogged.is_empty()
    }

    pub(super) fn take_unlogged(&mut self) -> Vec<SlotEntry> {
        let entries = std::mem::take(&mut self.unlogged);
        self.uncommitted.extend(entries.iter().map(|it| Logged { entry: it.clone(), end: None }));
        entries
    }

    /// Returns the entries that are now committed, in order.
    pub(super) fn advance(&mut self, progress: LogProgress, now_ms: u64) -> Vec<SlotEntry> {
        let new = self.uncommitted.iter_mut().rev().take_while(|logged| logged.end.is_none());
        new.for_each(|logged| logged.end = Some((progress.end, now_ms)));
        let mut committed = Vec::new();
        while let Some(&Logged { end: Some((offset, logged_ms)), .. }) = self.uncommitted.front() {
            let is_late = !progress.has_members && now_ms - logged_ms >= REPLICA_WAIT_MS;
            if progress.replicated < offset && !is_late {
                break;
            }
            let Logged { entry, .. } = self.uncommitted.pop_front().expect("the list has a front");
            self.track(entry.records.select(|_| true), offset);
            committed.push(entry);
        }
        let durable = progress.replicated.min(progress.stored);
        self.undurable.retain(|&(_, offset)| offset > durable);
        committed
    }

    fn track(&mut self, mut slots: Slots, offset: u64) {
        if self.undurable.len() == UNDURABLE_MAX {
            slots.set_all(&self.undurable.pop_back().expect("the list is full").0);
        }
        self.undurable.push_back((slots, offset));
    }

    /// The slots with an entry that is committed, but not durable.
    pub(super) fn undurable_slots(&self) -> Slots {
        let mut all = Slots::default();
        self.undurable.iter().for_each(|(slots, _)| all.set_all(slots));
        all
    }
}
