//! Consumer groups. A group has a position in its stream, consumers, and pending entries. An entry
//! is pending if it was delivered to a consumer and not acknowledged yet. The group stores the
//! pending entries. Each consumer stores the ids of its own pending entries. Used by the stream and
//! by the commands, which pass the time.

use std::collections::BTreeMap;

use slab::Slab;

use super::{Counters, IdMap};
use crate::base::alloc::{self, Mover};
use crate::data::stream::Id;

/// The time of an event that has never happened.
pub const NEVER: i64 = -1;

/// Identifies a consumer in its group, as long as the consumer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerId(u32);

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The consumer to which the entry was delivered.
    pub consumer: ConsumerId,
    /// The time of the last delivery, in milliseconds since the Unix epoch.
    pub delivery_time: i64,
    /// The number of deliveries. At most [`super::COUNT_MAX`].
    pub delivery_count: u64,
}

/// A consumer group.
///
/// Invariant: each pending entry belongs to exactly one existing consumer, which stores its id.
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
        &self.consumers[id.0 as usize]
    }

    /// Returns the consumer with this id, so that the caller can update its times.
    pub fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        &mut self.consumers[id.0 as usize]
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
        let id = ConsumerId(self.consumers.insert(consumer) as u32);
        self.by_name.insert(name.into(), id);
        Some(id)
    }

    /// Removes a consumer and its pending entries. Returns the number of these entries.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let id = self.by_name.remove(name)?;
        let consumer = self.consumers.remove(id.0 as usize);
        for (id, _) in consumer.pending.iter() {
            self.pending.remove(id);
        }
        Some(consumer.pending.len())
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

    /// Makes an entry pending for a consumer. If it was pending for another consumer, that consumer
    /// loses it.
    pub fn set_pending(&mut self, id: Id, pending: Pending) {
        let before = self.pending.insert(id, pending);
        if let Some(before) = before.filter(|before| before.consumer != pending.consumer) {
            self.consumer_mut(before.consumer).pending.remove(id);
        }
        if before.is_none_or(|before| before.consumer != pending.consumer) {
            self.consumer_mut(pending.consumer).pending.insert(id, ());
        }
    }

    /// Removes a pending entry. Returns whether it existed.
    pub fn remove_pending(&mut self, id: Id) -> bool {
        let removed = self.pending.remove(id);
        if let Some(pending) = removed {
            self.consumer_mut(pending.consumer).pending.remove(id);
        }
        removed.is_some()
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
        let names: usize = self.by_name.keys().map(|name| 2 * alloc::usable_size(name.len())).sum();
        names
            + leaves::<(Box<[u8]>, ConsumerId)>(self.by_name.len())
            + alloc::usable_size(self.consumers.capacity() * (size_of::<Consumer>() + 8))
            + self.pending.heap_bytes()
            + self.consumers.iter().map(|(_, one)| one.pending.heap_bytes()).sum::<usize>()
    }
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
        let owners =
            |group: &Group, pending: &Pending| group.consumer(pending.consumer).name.clone();
        self.last_id == other.last_id
            && self.entries_read == other.entries_read
            && self.consumers().eq(other.consumers())
            && self.pending.len() == other.pending.len()
            && self.pending.iter().zip(other.pending.iter()).all(
                |((id, mine), (other_id, theirs))| {
                    id == other_id
                        && mine.delivery_time == theirs.delivery_time
                        && mine.delivery_count == theirs.delivery_count
                        && owners(self, mine) == owners(other, theirs)
                },
            )
    }
}
