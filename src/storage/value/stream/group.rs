//! Consumer groups. A group has a position in its stream, consumers, and pending entries. An entry
//! is pending if it was delivered to a consumer and not acknowledged yet. The group stores the
//! pending entries. Each consumer stores the ids of its own pending entries. Used by the stream and
//! by the commands, which pass the time.
//!
//! A pending entry without a consumer is *released* (XNACK). The *claim order* is the order in
//! which XREADGROUP with CLAIM takes pending entries: first the released ones in the order of their
//! release, then the others in the order of their last delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use base::alloc::{self, Mover};
use slab::Slab;

use super::{Counters, IdMap};
use crate::data::stream::Id;

/// The time of an event that has never happened.
pub const NEVER: i64 = -1;

/// The table of consumers is compacted when less than `1 / SPARSE_PART` of it is used.
const SPARSE_PART: usize = 64;
/// With more pending entries, giving consumers new IDs could stop the event loop for too long.
const RENUMBERED_PENDING_MAX: usize = 16_384;

/// Identifies a consumer in its group, until any consumer of the group is removed.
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
pub struct Pending {
    /// The consumer to which the entry was delivered. `None` if the entry is released.
    pub consumer: Option<ConsumerId>,
    /// The time of the last delivery, in milliseconds since the Unix epoch. 0 if the entry is
    /// released.
    pub delivery_time: i64,
    /// The number of deliveries. At most [`super::COUNT_MAX`].
    pub delivery_count: u64,
    /// Orders entries with the same time. The group sets it. It wraps around, which only changes
    /// the order of a few entries.
    turn: u32,
}

/// The place of an entry in the claim order: whether it has a consumer, its time, and its turn.
type Rank = (bool, i64, u32, Id);

impl Pending {
    pub fn new(consumer: ConsumerId, delivery_time: i64, delivery_count: u64) -> Self {
        Pending { consumer: Some(consumer), delivery_time, delivery_count, turn: 0 }
    }

    pub fn released(delivery_count: u64) -> Self {
        Pending { consumer: None, delivery_time: 0, delivery_count, turn: 0 }
    }

    fn rank(&self, id: Id) -> Rank {
        (self.consumer.is_some(), self.delivery_time, self.turn, id)
    }
}

/// A consumer group.
///
/// Invariant: each pending entry is released, or belongs to exactly one existing consumer, which
/// stores its id.
#[derive(Clone)]
pub struct Group {
    /// The id of the last entry that was delivered to the group.
    pub last_id: Id,
    /// The number of entries that were delivered to the group. `None` if it is unknown. Never
    /// negative.
    pub entries_read: Option<i64>,
    pending: IdMap<Pending>,
    consumers: Slab<Consumer>,
    by_name: BTreeMap<Box<[u8]>, ConsumerId>,
    released_len: usize,
    next_turn: u32,
    /// The ranks of all pending entries. `None` until a command needs them, because they double the
    /// memory and the work for each pending entry.
    claim_order: Option<BTreeSet<Rank>>,
}

impl Group {
    /// Creates a group whose first entry will be the entry after `last_id`.
    pub fn new(last_id: Id, entries_read: Option<i64>) -> Self {
        Group {
            last_id,
            entries_read,
            pending: IdMap::default(),
            consumers: Slab::new(),
            by_name: BTreeMap::new(),
            released_len: 0,
            next_turn: 0,
            claim_order: None,
        }
    }

    /// Moves one chunk of each list of pending entries out of sparse pages. Returns the index of
    /// the next chunk, or 0 after the last one.
    pub(super) fn relocate(&mut self, chunk: u64, mover: &mut Mover) -> u64 {
        for (_, consumer) in &mut self.consumers {
            consumer.pending.relocate(chunk, mover, |_, _| {});
        }
        self.pending.relocate(chunk, mover, |_, _| {})
    }

    /// Creates a second group that shares the pending entries: see [`IdMap::share`].
    pub(super) fn share(&mut self) -> Group {
        let consumers = self.consumers.iter_mut().map(|(index, it)| {
            (index, Consumer { name: it.name.clone(), pending: it.pending.share(), ..*it })
        });
        Group {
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
        let id = self.by_name.remove(name)?;
        let consumer = self.consumers.remove(id.index());
        for (id, _) in consumer.pending.iter() {
            if let (Some(pending), Some(order)) = (self.pending.remove(id), &mut self.claim_order) {
                order.remove(&pending.rank(id));
            }
        }
        if self.consumers.len() < self.consumers.capacity() / SPARSE_PART
            && self.pending.len() <= RENUMBERED_PENDING_MAX
        {
            self.compact_consumers();
        }
        Some(consumer.pending.len())
    }

    fn compact_consumers(&mut self) {
        self.consumers.compact(|consumer, _, index| {
            let moved = ConsumerId::at(index);
            *self.by_name.get_mut(&consumer.name).expect("each consumer has its name") = moved;
            for (id, _) in consumer.pending.iter() {
                let pending = *self.pending.get(id).expect("the group has each pending entry");
                self.pending.insert(id, Pending { consumer: Some(moved), ..pending });
            }
            true
        });
    }

    // ---- pending entries

    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub fn pending(&self, id: Id) -> Option<&Pending> {
        self.pending.get(id)
    }

    /// Iterates over the pending entries from an id on, from both ends.
    pub fn pending_from(&self, start: Id) -> impl DoubleEndedIterator<Item = (Id, &Pending)> {
        self.pending.iter_from(start)
    }

    /// Returns the name of the consumer of a pending entry. A released entry has an empty name.
    pub fn owner(&self, pending: &Pending) -> &[u8] {
        pending.consumer.map_or(&[], |id| self.consumer(id).name())
    }

    /// Makes an entry pending for a consumer, or releases it. If it was pending for another
    /// consumer, that consumer loses it.
    pub fn set_pending(&mut self, id: Id, pending: Pending) {
        let pending = Pending { turn: self.next_turn, ..pending };
        self.next_turn = self.next_turn.wrapping_add(1);
        let before = self.pending.insert(id, pending);
        if let Some(order) = &mut self.claim_order {
            if let Some(before) = before {
                order.remove(&before.rank(id));
            }
            order.insert(pending.rank(id));
        }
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
        let all = self.pending.iter().filter(|(_, pending)| pending.consumer.is_none());
        let mut all: Vec<_> = all.take(self.released_len).collect();
        all.sort_by_key(|(id, pending)| pending.rank(*id));
        all.into_iter().map(|(id, pending)| (id, pending.delivery_count)).collect()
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
    pub fn advance(&mut self, id: Id, counters: &Counters) {
        if id <= self.last_id {
            return;
        }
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
    pub fn lag(&self, counters: &Counters) -> Option<i64> {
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
        estimate_sum(self.by_name.keys().map(|name| 2 * alloc::usable_size(name.len())))
            + leaves::<(Box<[u8]>, ConsumerId)>(self.by_name.len())
            + alloc::usable_size(self.consumers.capacity() * (size_of::<Consumer>() + 8))
            + self.pending.heap_bytes()
            + self.claim_order.as_ref().map_or(0, |order| leaves::<Rank>(order.len()))
            + estimate_sum(self.consumers.iter().map(|(_, one)| one.pending.heap_bytes()))
    }
}

/// Assumes that all sizes are like the first few, as MEMORY USAGE does in Valkey.
pub(super) fn estimate_sum(sizes: impl ExactSizeIterator<Item = usize>) -> usize {
    const SAMPLES: usize = 16;
    let count = sizes.len();
    sizes.take(SAMPLES).sum::<usize>() * count / count.clamp(1, SAMPLES)
}

/// Returns the approximate heap memory in bytes of a `BTreeMap` with `entries` entries that were
/// added in ascending order.
pub(super) fn leaves<Entry>(entries: usize) -> usize {
    /// The room of a leaf, in entries.
    const PLACES: usize = 11;
    /// The number of entries that stay in a full leaf when it is split.
    const TAKEN: usize = 6;
    entries.div_ceil(TAKEN) * alloc::usable_size(PLACES * size_of::<Entry>() + 16)
}

/// Whether both groups have the same consumers with the same pending entries.
impl PartialEq for Group {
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
