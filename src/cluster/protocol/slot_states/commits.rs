//! Tracks a primary's slot entries through the log until they are committed and durable.
//!
//! In quorum mode, the shard protocol decides what is committed. Otherwise any replica can win an
//! election, so no amount of waiting makes an entry safe. The primary then waits briefly for its
//! working replicas, which makes it rare for a migration to be undone. It does not wait longer,
//! because nobody serves a slot between the offer and the accept.
//!
//! A slot changes hands through two such entries: the source's *offer* and the target's *accept*.
//! *Quorum mode* means that `min-replicas-to-ack` is in effect. An entry is *durable* once it is
//! both replicated and in the AOF, if there is one.

use std::collections::VecDeque;

use consensus::slot_map::Slots;

use super::SlotEntry;

/// Outside quorum mode, an entry counts as committed after at most this long.
const REPLICA_WAIT_MS: u64 = 250;
/// How many committed entries are tracked individually until they are durable. Further ones are
/// merged into the newest.
const UNDURABLE_MAX: usize = 64;

/// How far a primary's log has progressed, as replication offsets.
#[derive(Clone, Copy, Debug)]
pub struct LogProgress {
    /// The end of the log.
    pub end: u64,
    /// The commit point in quorum mode, and otherwise the offset that all working replicas have.
    pub replicated: u64,
    /// The offset up to which the AOF is as durable as `appendfsync` will ever make it.
    pub stored: u64,
    pub is_quorum_mode: bool,
}

/// The entries that are not durable yet, by stage. Each queue is ordered oldest first.
#[derive(Default)]
pub(super) struct Commits {
    /// The entries that have not been appended to the log yet.
    unlogged: Vec<SlotEntry>,
    uncommitted: VecDeque<Logged>,
    /// The slots of committed entries, and the offsets at which these entries end.
    undurable: VecDeque<(Slots, u64)>,
}

/// An entry that is in the log, but not committed yet.
struct Logged {
    entry: SlotEntry,
    /// An offset at or after the end of the entry, and the time at which the log reached it. `None`
    /// until the next call of `advance`, because the offset is only known after the append.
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

    /// Returns the entries to append to the log, and starts waiting for their commit.
    pub(super) fn take_unlogged(&mut self) -> Vec<SlotEntry> {
        let entries = std::mem::take(&mut self.unlogged);
        let logged = entries.iter().map(|entry| Logged { entry: entry.clone(), end: None });
        self.uncommitted.extend(logged);
        entries
    }

    /// Returns the entries that have become committed, in log order.
    pub(super) fn advance(&mut self, progress: LogProgress, now_ms: u64) -> Vec<SlotEntry> {
        let just_logged =
            self.uncommitted.iter_mut().rev().take_while(|logged| logged.end.is_none());
        for logged in just_logged {
            logged.end = Some((progress.end, now_ms));
        }

        let mut committed = Vec::new();
        while let Some(&Logged { end: Some((offset, logged_ms)), .. }) = self.uncommitted.front() {
            let is_late = !progress.is_quorum_mode && now_ms - logged_ms >= REPLICA_WAIT_MS;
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

    /// Remembers that `slots` are not durable before `offset` is. If the queue is full, they are
    /// merged with its newest item, which then becomes durable a little later than necessary.
    fn track(&mut self, mut slots: Slots, offset: u64) {
        if self.undurable.len() == UNDURABLE_MAX {
            let (newest, _) = self.undurable.pop_back().expect("the list is full");
            slots.set_all(&newest);
        }
        self.undurable.push_back((slots, offset));
    }

    /// The slots that have an entry that is committed but not durable yet.
    pub(super) fn undurable_slots(&self) -> Slots {
        let mut merged = Slots::default();
        for (slots, _) in &self.undurable {
            merged.set_all(slots);
        }
        merged
    }
}
