//! Deduplication for idempotent XADD.
//!
//! A *producer* gives each message an *idempotent ID*, and the stream keeps a *record* of which
//! entry the message became. If the producer sends the message again, the record prevents a second
//! entry.
//!
//! The age of a record is taken from the ID of its entry, and each node removes old records by its
//! own clock. Replication does not depend on those clocks, because the log says which messages were
//! duplicates.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use base::alloc;
use xxhash_rust::xxh3::Xxh3Default;

use super::group::btree_bytes;
use super::{COUNT_MAX, Id};
use crate::data::shareable::Shareable;

/// For how long idempotent IDs are remembered, and how many of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyWindow {
    /// From 1 to [`IdempotencyWindow::DURATION_S_MAX`].
    pub duration_s: u64,
    /// The maximum number of records per producer. From 1 to [`IdempotencyWindow::SIZE_MAX`].
    pub size: u64,
}

impl IdempotencyWindow {
    pub const DEFAULT: IdempotencyWindow = IdempotencyWindow { duration_s: 100, size: 100 };
    pub const DURATION_S_MAX: u64 = 86_400;
    pub const SIZE_MAX: u64 = 10_000;

    pub fn is_valid(self) -> bool {
        (1..=IdempotencyWindow::DURATION_S_MAX).contains(&self.duration_s)
            && (1..=IdempotencyWindow::SIZE_MAX).contains(&self.size)
    }

    /// The last millisecond in which the record of an entry is kept.
    fn end_ms(self, entry: Id) -> u64 {
        entry.ms.saturating_add(self.duration_s * 1000)
    }
}

/// Identifies a message for deduplication.
#[derive(Clone, Copy, Debug)]
pub struct MessageKey<'a> {
    pub producer: &'a [u8],
    pub idempotent_id: &'a [u8],
}

/// Computes the idempotent ID of IDMPAUTO from alternating fields and values. The order of the
/// pairs does not matter. The result is the same as in Redis, so that records from its snapshots
/// are found.
pub fn content_id<'a>(mut parts: impl Iterator<Item = &'a [u8]>) -> [u8; 16] {
    let mut low = 0u64;
    let mut high = 0u64;
    let mut xor = 0u128;
    while let (Some(field), Some(value)) = (parts.next(), parts.next()) {
        let mut hasher = Xxh3Default::new();
        hasher.update(field);
        hasher.update(&(field.len() as u64).to_le_bytes());
        hasher.update(value);
        let hash = hasher.digest128();
        low = low.wrapping_add(hash as u64);
        high = high.wrapping_add((hash >> 64) as u64);
        xor ^= hash;
    }

    low ^= ((xor >> 64) as u64).rotate_left(1);
    high ^= (xor as u64).rotate_left(1);
    ((u128::from(high) << 64) | u128::from(low)).to_le_bytes()
}

/// The records of one producer.
///
/// Invariant: `order` has the keys of `entries`, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Producer {
    /// Maps each idempotent ID to the ID of the stream entry that its message became.
    entries: BTreeMap<Box<[u8]>, Id>,
    order: VecDeque<Box<[u8]>>,
    /// The heap memory of the idempotent IDs in both collections.
    text_bytes: usize,
}

impl Producer {
    /// Iterates over the idempotent IDs and their entries, oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = (&[u8], Id)> {
        self.order.iter().map(|name| (&name[..], self.entries[name]))
    }

    fn oldest(&self) -> Option<Id> {
        self.records().next().map(|(_, entry)| entry)
    }

    /// Adds the newest record, replacing any with the same idempotent ID.
    fn push(&mut self, name: &[u8], entry: Id) {
        if self.entries.insert(name.into(), entry).is_some() {
            self.order.retain(|other| **other != *name);
        } else {
            self.text_bytes += 2 * alloc::usable_size(name.len());
        }
        self.order.push_back(name.into());
    }

    /// Removes the oldest record.
    fn pop(&mut self) {
        if let Some(name) = self.order.pop_front() {
            self.entries.remove(&name);
            self.text_bytes -= 2 * alloc::usable_size(name.len());
        }
    }

    fn heap_bytes(&self) -> usize {
        let len = self.order.len();
        self.text_bytes + btree_bytes::<(Box<[u8]>, Id)>(len) + len * size_of::<Box<[u8]>>()
    }
}

/// The sums over all producers.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    records: usize,
    heap_bytes: usize,
}

impl Totals {
    /// Changes a producer, and updates the sums.
    fn edit(&mut self, producer: &mut Producer, change: impl FnOnce(&mut Producer)) {
        self.records -= producer.order.len();
        self.heap_bytes -= producer.heap_bytes();
        change(producer);
        self.records += producer.order.len();
        self.heap_bytes += producer.heap_bytes();
    }
}

/// The window of a stream, its records and its statistics.
///
/// Invariant: each producer has a record, and exactly one item in `checks`.
#[derive(Clone, Debug)]
pub struct Idempotency {
    window: IdempotencyWindow,
    producers: BTreeMap<Box<[u8]>, Shareable<Producer>>,
    /// A min-heap with one item for each producer: the time after which its oldest record may have
    /// expired, and its name.
    checks: BinaryHeap<Reverse<(u64, Box<[u8]>)>>,
    totals: Totals,
    /// The number of records that were ever added. At most [`COUNT_MAX`].
    pub added: u64,
    /// The number of messages that were ever repeated. At most [`COUNT_MAX`].
    pub duplicates: u64,
}

impl Idempotency {
    pub fn new(window: IdempotencyWindow) -> Self {
        Idempotency {
            window,
            producers: BTreeMap::new(),
            checks: BinaryHeap::new(),
            totals: Totals::default(),
            added: 0,
            duplicates: 0,
        }
    }

    /// Creates a copy-on-write clone that shares the records of each producer.
    pub(super) fn share(&mut self) -> Self {
        let producers =
            self.producers.iter_mut().map(|(name, producer)| (name.clone(), producer.share()));
        Idempotency { producers: producers.collect(), checks: self.checks.clone(), ..*self }
    }

    pub fn window(&self) -> IdempotencyWindow {
        self.window
    }

    /// Iterates over the producers in the order of their names.
    pub fn producers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Producer)> {
        self.producers.iter().map(|(name, producer)| (&name[..], &**producer))
    }

    pub fn records_len(&self) -> usize {
        self.totals.records
    }

    /// Returns the entry that a message has become. The entry may have been deleted since.
    pub fn find(&self, message: MessageKey<'_>) -> Option<Id> {
        self.producers.get(message.producer)?.entries.get(message.idempotent_id).copied()
    }

    /// Records the entry that a message became, replacing any earlier record of that message. If
    /// the producer's window is full, its oldest record is dropped. A new producer is kept at least
    /// until `kept_until_ms`.
    pub fn record(&mut self, message: MessageKey<'_>, entry: Id, kept_until_ms: u64) {
        let MessageKey { producer: name, idempotent_id } = message;
        let producer = match self.producers.get_mut(name) {
            Some(producer) => producer,
            None => {
                let check_ms = self.window.end_ms(entry).max(kept_until_ms);
                self.checks.push(Reverse((check_ms, name.into())));
                self.totals.heap_bytes += 2 * alloc::usable_size(name.len());
                self.producers.entry(name.into()).or_default()
            }
        };

        self.totals.edit(producer.edit(), |producer| {
            producer.push(idempotent_id, entry);
            if producer.order.len() as u64 > self.window.size {
                producer.pop();
            }
        });
        self.added = COUNT_MAX.min(self.added + 1);
    }

    pub fn count_duplicate(&mut self) {
        self.duplicates = COUNT_MAX.min(self.duplicates + 1);
    }

    /// The time after which [`Idempotency::expire`] has work. `None` without records.
    pub fn next_check_ms(&self) -> Option<u64> {
        self.checks.peek().map(|Reverse((at_ms, _))| *at_ms)
    }

    /// Removes at most `max` records that have expired.
    pub fn expire(&mut self, now_ms: u64, max: usize) {
        let window = self.window;
        for _ in 0..max {
            let Some(mut first) = self.checks.peek_mut() else { break };
            if first.0.0 >= now_ms {
                break;
            }

            let Reverse((check_ms, name)) = &mut *first;
            let producer = self.producers.get_mut(&name[..]).expect("each check has a producer");
            if producer.oldest().is_some_and(|entry| window.end_ms(entry) < now_ms) {
                self.totals.edit(producer.edit(), Producer::pop);
            }
            if let Some(entry) = producer.oldest() {
                *check_ms = window.end_ms(entry);
            } else {
                self.totals.heap_bytes -= 2 * alloc::usable_size(name.len());
                self.producers.remove(&name[..]);
                PeekMut::pop(first);
            }
        }
        if self.checks.is_empty() {
            self.checks.shrink_to_fit();
        }
    }

    /// Returns the approximate heap memory in bytes, including the allocation of the state itself.
    pub(super) fn heap_bytes(&self) -> usize {
        alloc::usable_size(size_of::<Self>())
            + self.totals.heap_bytes
            + btree_bytes::<(Box<[u8]>, Producer)>(self.producers.len())
            + self.checks.capacity() * size_of::<(u64, Box<[u8]>)>()
    }
}

impl PartialEq for Idempotency {
    fn eq(&self, other: &Self) -> bool {
        (self.window, self.added, self.duplicates) == (other.window, other.added, other.duplicates)
            && self.producers == other.producers
    }
}
