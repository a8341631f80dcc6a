//! Consumer groups.
//!
//! A group has a position in its stream, a set of consumers, and a pending entries list (PEL): the
//! entries that were delivered to a consumer but not yet acknowledged. The group stores the pending
//! entries, and each consumer stores the IDs of its own.
//!
//! A pending entry without a consumer is *released* (XNACK). The *claim order* is the order in
//! which XREADGROUP with CLAIM takes pending entries: first the released ones in the order of their
//! release, then the others in the order of their last delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use base::alloc::{self, Mover};
use base::sort::CompactSort;
use slab::Slab;

use super::{IdMap, StreamCounters};
use crate::data::stream::Id;

/// The time of an event that has never happened.
pub const NEVER: i64 = -1;

/// The table of consumers is compacted when less than `1 / SPARSE_DIVISOR` of it is used.
const SPARSE_DIVISOR: usize = 64;
/// Compaction is skipped if the group has more pending entries than this. It changes consumer IDs,
/// and updating more entries could block the event loop for too long.
const RENUMBERED_PENDING_MAX: usize = 16_384;

/// Identifies a consumer within its group. Only valid until any consumer of the group is removed.
///
/// Holds the slab index plus one, so that an `Option<ConsumerId>` needs no extra space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerId(NonZeroU32);

impl ConsumerId {
    fn at(index: usize) -> Self {
        ConsumerId(NonZeroU32::MIN.saturating_add(index as u32))
    }

    fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// A named reader within a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Consumer {
    name: Box<[u8]>,
    /// When the consumer last tried to read or claim entries, in milliseconds since the Unix epoch.
    pub seen_time: i64,
    /// When an entry was last delivered to the consumer, in milliseconds since the Unix epoch, or
    /// [`NEVER`].
    pub active_time: i64,
    /// The ids of the consumer's pending entries.
    pending: IdMap<()>,
}

impl Consumer {
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Iterates over the ids of the consumer's pending entries, from `start` on.
    pub fn pending_from(&self, start: Id) -> impl Iterator<Item = Id> {
        self.pending.iter_from(start).map(|(id, _)| id)
    }
}

/// A pending entry: it was delivered to a consumer and not acknowledged yet (Redis: streamNACK).
#[derive(Clone, Copy, Debug)]
pub struct PendingEntry {
    /// The consumer to which the entry was delivered. `None` if the entry is released.
    pub consumer: Option<ConsumerId>,
    /// The time of the last delivery, in milliseconds since the Unix epoch. 0 if the entry is
    /// released.
    pub delivery_time: i64,
    /// The number of deliveries. At most [`super::COUNT_MAX`].
    pub delivery_count: u64,
    /// Breaks ties between entries with the same delivery time. Assigned by the group. It may wrap
    /// around, which only changes the order of a few entries.
    sequence: u32,
}

/// The sort key of the claim order: whether the entry has a consumer, its delivery time, its
/// sequence number, and its ID.
type Rank = (bool, i64, u32, Id);

impl PendingEntry {
    pub fn new(consumer: ConsumerId, delivery_time: i64, delivery_count: u64) -> Self {
        PendingEntry { consumer: Some(consumer), delivery_time, delivery_count, sequence: 0 }
    }

    pub fn released(delivery_count: u64) -> Self {
        PendingEntry { consumer: None, delivery_time: 0, delivery_count, sequence: 0 }
    }

    fn rank(&self, id: Id) -> Rank {
        (self.consumer.is_some(), self.delivery_time, self.sequence, id)
    }
}

/// A consumer group.
///
/// Invariant: each pending entry is released, or belongs to exactly one existing consumer, which
/// stores its id.
pub struct ConsumerGroup {
    /// The id of the last entry that was delivered to the group.
    pub last_id: Id,
    /// The number of entries that were delivered to the group. `None` if it is unknown. Never
    /// negative.
    pub entries_read: Option<i64>,
    /// The PEL of the whole group.
    pending: IdMap<PendingEntry>,
    consumers: Slab<Consumer>,
    by_name: BTreeMap<Box<[u8]>, ConsumerId>,
    /// The number of entries in `pending` that have no consumer.
    released_len: usize,
    /// The `sequence` for the next pending entry that is set.
    next_sequence: u32,
    /// The ranks of all pending entries. Built lazily, because maintaining them doubles the memory
    /// and the work for each pending entry.
    claim_order: Option<BTreeSet<Rank>>,
}

impl Clone for ConsumerGroup {
    fn clone(&self) -> Self {
        // The copy keeps the spare capacity, because it will have that when it is loaded again.
        let mut consumers = self.consumers.clone();
        consumers.reserve_exact(self.consumers.capacity() - consumers.len());
        ConsumerGroup {
            pending: self.pending.clone(),
            consumers,
            by_name: self.by_name.clone(),
            claim_order: self.claim_order.clone(),
            ..*self
        }
    }
}

impl ConsumerGroup {
    /// Creates a group whose first entry will be the entry after `last_id`.
    pub fn new(last_id: Id, entries_read: Option<i64>) -> Self {
        ConsumerGroup {
            last_id,
            entries_read,
            pending: IdMap::default(),
            consumers: Slab::new(),
            by_name: BTreeMap::new(),
            released_len: 0,
            next_sequence: 0,
            claim_order: None,
        }
    }

    /// Performs one step of defragmentation: moves one chunk of each list of pending entries.
    /// Returns the index of the next chunk, or 0 after the last one.
    pub(super) fn relocate(&mut self, chunk: u64, mover: &mut Mover) -> u64 {
        for (_, consumer) in &mut self.consumers {
            consumer.pending.relocate(chunk, mover, |_, _| {});
        }
        self.pending.relocate(chunk, mover, |_, _| {})
    }

    /// Creates a copy-on-write clone that shares the pending entries: see [`IdMap::share`].
    pub(super) fn share(&mut self) -> ConsumerGroup {
        let consumers = self.consumers.iter_mut().map(|(index, consumer)| {
            (
                index,
                Consumer {
                    name: consumer.name.clone(),
                    pending: consumer.pending.share(),
                    ..*consumer
                },
            )
        });
        ConsumerGroup {
            consumers: consumers.collect(),
            pending: self.pending.share(),
            by_name: self.by_name.clone(),
            claim_order: None,
            ..*self
        }
    }

    // ---- consumers

    pub fn consumers_len(&self) -> usize {
        self.by_name.len()
    }

    /// Iterates over the consumers in the order of their names.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.by_name.values().map(|&id| self.consumer(id))
    }

    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerId> {
        self.by_name.get(name).copied()
    }

    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        &self.consumers[id.index()]
    }

    /// Returns the consumer with this id, so that the caller can update its times.
    pub fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        &mut self.consumers[id.index()]
    }

    /// Adds a consumer. Returns `None` if a consumer with this name exists.
    pub fn create_consumer(&mut self, name: &[u8], now: i64) -> Option<ConsumerId> {
        if self.by_name.contains_key(name) {
            return None;
        }
        let consumer = Consumer {
            name: name.into(),
            seen_time: now,
            active_time: NEVER,
            pending: IdMap::default(),
        };
        let id = ConsumerId::at(self.consumers.insert(consumer));
        self.by_name.insert(name.into(), id);
        Some(id)
    }

    /// Removes a consumer and its pending entries. Returns the number of these entries.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let consumer_id = self.by_name.remove(name)?;
        let consumer = self.consumers.remove(consumer_id.index());
        for (id, _) in consumer.pending.iter() {
            if let (Some(pending), Some(order)) = (self.pending.remove(id), &mut self.claim_order) {
                order.remove(&pending.rank(id));
            }
        }

        if self.consumers.len() < self.consumers.capacity() / SPARSE_DIVISOR
            && self.pending.len() <= RENUMBERED_PENDING_MAX
        {
            self.compact_consumers();
        }
        Some(consumer.pending.len())
    }

    /// Closes the holes in the slab, and updates all references to the consumers that move.
    fn compact_consumers(&mut self) {
        self.consumers.compact(|consumer, _, index| {
            let new_id = ConsumerId::at(index);
            *self.by_name.get_mut(&consumer.name).expect("each consumer has its name") = new_id;
            for (id, _) in consumer.pending.iter() {
                let pending = *self.pending.get(id).expect("the group has each pending entry");
                self.pending.insert(id, PendingEntry { consumer: Some(new_id), ..pending });
            }
            true
        });
    }

    // ---- pending entries

    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub fn pending(&self, id: Id) -> Option<&PendingEntry> {
        self.pending.get(id)
    }

    /// Iterates over the pending entries whose ids are at least `start`.
    pub fn pending_from(&self, start: Id) -> impl DoubleEndedIterator<Item = (Id, &PendingEntry)> {
        self.pending.iter_from(start)
    }

    /// Returns the name of the consumer of a pending entry. A released entry has an empty name.
    pub fn owner(&self, pending: &PendingEntry) -> &[u8] {
        pending.consumer.map_or(&[], |id| self.consumer(id).name())
    }

    /// Makes an entry pending for a consumer, or releases it. If it was pending for another
    /// consumer, that consumer loses it.
    pub fn set_pending(&mut self, id: Id, pending: PendingEntry) {
        let pending = PendingEntry { sequence: self.next_sequence, ..pending };
        self.next_sequence = self.next_sequence.wrapping_add(1);
        let before = self.pending.insert(id, pending);

        if let Some(order) = &mut self.claim_order {
            if let Some(before) = before {
                order.remove(&before.rank(id));
            }
            order.insert(pending.rank(id));
        }

        // Move the entry from its previous owner to the new one, unless they are the same.
        match before {
            Some(before) if before.consumer == pending.consumer => return,
            Some(before) => self.disown(id, before.consumer),
            None => {}
        }
        match pending.consumer {
            Some(consumer) => _ = self.consumer_mut(consumer).pending.insert(id, ()),
            None => self.released_len += 1,
        }
    }

    /// Removes a pending entry. Returns whether it existed.
    pub fn remove_pending(&mut self, id: Id) -> bool {
        let Some(pending) = self.pending.remove(id) else { return false };
        if let Some(order) = &mut self.claim_order {
            order.remove(&pending.rank(id));
        }
        self.disown(id, pending.consumer);
        true
    }

    /// Removes an entry from its consumer's list, or from the count of released entries.
    fn disown(&mut self, id: Id, owner: Option<ConsumerId>) {
        match owner {
            Some(consumer) => _ = self.consumer_mut(consumer).pending.remove(id),
            None => self.released_len -= 1,
        }
    }

    pub fn released_len(&self) -> usize {
        self.released_len
    }

    /// Returns the released entries with their delivery counts, in the order of their release.
    pub fn released(&self) -> Vec<(Id, u64)> {
        let released = self.pending.iter().filter(|(_, pending)| pending.consumer.is_none());
        // `take` ends the scan at the last released entry.
        let mut released: Vec<_> = released.take(self.released_len).collect();
        released.compact_sort_by_key(|(id, pending)| pending.rank(*id));
        released.into_iter().map(|(id, pending)| (id, pending.delivery_count)).collect()
    }

    /// Iterates over the pending entries and their delivery times in the claim order. The first
    /// call sorts all pending entries.
    pub fn claim_order(&mut self) -> impl Iterator<Item = (Id, i64)> {
        let ranks = || self.pending.iter().map(|(id, pending)| pending.rank(id)).collect();
        self.claim_order.get_or_insert_with(ranks).iter().map(|&(_, time, _, id)| (id, time))
    }

    /// Whether XREADGROUP with CLAIM has read from the group. Only then can a client wait for
    /// changes of the pending entries.
    pub fn has_claim_order(&self) -> bool {
        self.claim_order.is_some()
    }

    /// Updates the group after the delivery of a new entry. `counters` are the counters of the
    /// stream.
    pub fn advance(&mut self, id: Id, counters: &StreamCounters) {
        if id <= self.last_id {
            return;
        }

        // As in Redis, the count is only incremented if no deleted entries lie ahead. Otherwise it
        // is derived from the stream's counters, and may become unknown.
        match self.entries_read {
            Some(read) if !counters.has_deleted_from(id) => {
                self.entries_read = Some(read.saturating_add(1));
            }
            _ if counters.entries_added > 0 => self.entries_read = counters.read_upto(id),
            _ => {}
        }
        self.last_id = id;
    }

    /// Returns the number of entries that were not delivered to the group yet. Returns `None` if it
    /// cannot be computed.
    pub fn lag(&self, counters: &StreamCounters) -> Option<i64> {
        let added = counters.entries_added as i64;
        if added == 0 {
            return Some(0);
        }
        let read = match self.entries_read {
            Some(read) if !counters.has_deleted_from(self.last_id) => read,
            _ => counters.read_upto(self.last_id)?,
        };
        Some(added.wrapping_sub(read))
    }

    /// Returns the approximate heap memory in bytes. The running time does not depend on the number
    /// of entries.
    pub fn heap_bytes(&self) -> usize {
        // Each name is stored twice: in `by_name` and in its consumer. The 8 bytes allow for the
        // tag of a slab entry.
        estimate_sum(self.by_name.keys().map(|name| 2 * alloc::usable_size(name.len())))
            + btree_bytes::<(Box<[u8]>, ConsumerId)>(self.by_name.len())
            + alloc::usable_size(self.consumers.capacity() * (size_of::<Consumer>() + 8))
            + self.pending.heap_bytes()
            + self.claim_order.as_ref().map_or(0, |order| btree_bytes::<Rank>(order.len()))
            + estimate_sum(self.consumers.iter().map(|(_, consumer)| consumer.pending.heap_bytes()))
    }
}

/// Estimates the sum of `sizes` from the first few, as MEMORY USAGE does in Valkey.
pub(super) fn estimate_sum(sizes: impl ExactSizeIterator<Item = usize>) -> usize {
    const SAMPLES: usize = 16;
    let count = sizes.len();
    sizes.take(SAMPLES).sum::<usize>() * count / count.clamp(1, SAMPLES)
}

/// Returns the approximate heap memory in bytes of a `BTreeMap` with `entries` entries that were
/// added in ascending order.
pub(super) fn btree_bytes<Entry>(entries: usize) -> usize {
    /// The capacity of a leaf, in entries.
    const LEAF_CAPACITY: usize = 11;
    /// The number of entries that stay in a full leaf when it is split.
    const ENTRIES_AFTER_SPLIT: usize = 6;
    /// The parent pointer, the index in the parent and the length.
    const LEAF_HEADER_BYTES: usize = 16;
    entries.div_ceil(ENTRIES_AFTER_SPLIT)
        * alloc::usable_size(LEAF_CAPACITY * size_of::<Entry>() + LEAF_HEADER_BYTES)
}

/// Whether both groups have the same consumers with the same pending entries.
impl PartialEq for ConsumerGroup {
    fn eq(&self, other: &Self) -> bool {
        self.last_id == other.last_id
            && self.entries_read == other.entries_read
            && self.consumers().eq(other.consumers())
            && self.released() == other.released()
            && self.pending.len() == other.pending.len()
            && self.pending.iter().zip(other.pending.iter()).all(
                |((id, mine), (other_id, theirs))| {
                    id == other_id
                        && mine.delivery_time == theirs.delivery_time
                        && mine.delivery_count == theirs.delivery_count
                        && self.owner(mine) == other.owner(theirs)
                },
            )
    }
}
