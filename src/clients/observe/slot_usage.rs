//! Measures the size and load of each slot, for rebalancing.
//!
//! A measurement runs only on request. It walks the keys in time slices, and samples some commands
//! in each cron run. If there are many keys, it visits the same fraction of each slot. Keys are
//! visited in hash order, so this is a random sample.

use std::collections::BTreeMap;

use base::io::budget::TimeSlice;
use base::limits::SLOTS;
use base::slots::{Slot, all_slots};
use base::sort::CompactSort;
use cluster::planner::SlotUse;
use storage::keyspace::Keyspace;

/// Estimates the memory that indexes use for a key, given its database and its name.
pub type IndexBytes<'a> = &'a dyn Fn(usize, &[u8]) -> usize;

/// The length of a time slice in microseconds.
const SLICE_US: u64 = 1000;
/// The same for an urgent measurement, whose result somebody is waiting for.
const URGENT_SLICE_US: u64 = 5000;
/// The number of keys between two reads of the clock.
const KEYS_PER_CHECK: usize = 256;
/// Commands are sampled for this long.
const SAMPLING_MS: u64 = 1000;
/// The sample consists of the first this many commands after each step.
const SAMPLES_PER_STEP: usize = 200;
/// Longer key names are truncated.
const NAME_BYTES_MAX: usize = 100;
/// The walk visits about this many keys, which takes two or three seconds if it is urgent.
const VISITS_MAX: u64 = 500_000;
/// A slot with at most this many keys is visited completely.
const SLOT_VISITS_MIN: u64 = 8;

type Name = Box<[u8]>;

/// What the measurement has found in one slot.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    keys: u64,
    bytes: u64,
    biggest_bytes: u64,
    commands: u64,
}

impl Sum {
    /// Estimates the size of an unvisited key. The biggest key is excluded from the mean, because
    /// one huge key says little about the others in its slot.
    fn usual_bytes(&self) -> Option<u64> {
        if self.keys < SLOT_VISITS_MIN {
            return None;
        }
        Some((self.bytes - self.biggest_bytes) / (self.keys - 1))
    }
}

/// Where the walk resumes.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    db: usize,
    slot: u16,
    cursor: u64,
    /// The visited keys of this database and slot.
    visits: u64,
}

/// One measurement. All times are monotonic.
#[derive(Debug)]
pub struct SlotUsage {
    pub began_ms: u64,
    pub is_urgent: bool,
    /// The index is the slot.
    sums: Vec<Sum>,
    /// `None` at the end of the walk.
    position: Option<Position>,
    /// [`VISITS_MAX`], except in tests.
    visits_max: u64,
    /// The bytes of the visited keys that may be evicted.
    evictable_bytes: u64,
    /// The name and the size in bytes of the biggest visited key.
    biggest: Option<(Name, u64)>,
    /// For each command sampled in this step: the slot and name of its first key, and its indexing
    /// cost in units of ordinary commands. `None` for a command without keys.
    samples: Vec<Option<(Slot, Name, u64)>>,
    /// The number of all commands at the last step.
    commands: u64,
    /// The length of the sampling, as soon as it has ended.
    sampled_ms: Option<u64>,
    /// The estimated number of commands for each sampled key.
    commands_by_key: BTreeMap<Name, u64>,
}

fn name(key: &[u8]) -> Name {
    key[..key.len().min(NAME_BYTES_MAX)].into()
}

impl SlotUsage {
    /// `commands` is the number of commands that the node has run.
    pub fn begin(commands: u64, now_ms: u64) -> SlotUsage {
        SlotUsage {
            began_ms: now_ms,
            is_urgent: false,
            sums: vec![Sum::default(); SLOTS],
            position: Some(Position::default()),
            visits_max: VISITS_MAX,
            evictable_bytes: 0,
            biggest: None,
            samples: Vec::new(),
            commands,
            sampled_ms: None,
            commands_by_key: BTreeMap::new(),
        }
    }

    pub fn wants_samples(&self) -> bool {
        self.sampled_ms.is_none() && self.samples.len() < SAMPLES_PER_STEP
    }

    pub fn add_sample(&mut self, key: Option<(Slot, &[u8])>, indexing: u64) {
        self.samples.push(key.map(|(slot, key)| (slot, name(key), indexing)));
    }

    pub fn is_complete(&self) -> bool {
        self.position.is_none() && self.sampled_ms.is_some()
    }

    /// Call this in each cron run.
    pub fn step(
        &mut self,
        keyspace: &Keyspace,
        index_bytes: IndexBytes<'_>,
        commands: u64,
        now_ms: u64,
    ) {
        // Each sample stands for an equal share of the commands since the last step.
        let commands_in_step =
            commands.saturating_sub(std::mem::replace(&mut self.commands, commands));
        let weight = (commands_in_step / self.samples.len().max(1) as u64).max(1);
        for (slot, key, indexing) in self.samples.drain(..).flatten() {
            self.sums[usize::from(slot.0)].commands += weight * (1 + indexing);
            *self.commands_by_key.entry(key).or_default() += weight;
        }

        let elapsed_ms = now_ms - self.began_ms;
        if self.sampled_ms.is_none() && elapsed_ms >= SAMPLING_MS {
            self.sampled_ms = Some(elapsed_ms);
        }

        // A failover group has no slots to measure, and needs only the hot keys.
        if !keyspace.is_cluster() {
            self.position = None;
        }
        let slice = TimeSlice::begin(if self.is_urgent { URGENT_SLICE_US } else { SLICE_US });
        while let Some(position) = self.position
            && !slice.is_over()
        {
            self.position = self.walk(keyspace, index_bytes, position);
        }
    }

    /// Visits some keys of one slot. Returns where to resume, or `None` if the walk is finished.
    fn walk(
        &mut self,
        keyspace: &Keyspace,
        index_bytes: IndexBytes<'_>,
        mut at: Position,
    ) -> Option<Position> {
        let db = at.db;
        let slot = Slot(at.slot);
        // Each slot gets a number of visits that is proportional to its number of keys.
        let total_keys = keyspace.total_keys().max(1);
        let share = keyspace.db(db).count_in_slot(slot) as u64 * self.visits_max / total_keys;
        let wanted = share.max(SLOT_VISITS_MIN);
        let count = KEYS_PER_CHECK.min(wanted.saturating_sub(at.visits) as usize);

        let sum = &mut self.sums[usize::from(at.slot)];
        let next = keyspace.db(db).scan_slots((slot, at.cursor), slot, count, |record| {
            let bytes = (record.total_bytes() + index_bytes(db, record.key())) as u64;
            at.visits += 1;
            sum.keys += 1;
            sum.bytes += bytes;
            sum.biggest_bytes = sum.biggest_bytes.max(bytes);
            self.evictable_bytes +=
                if keyspace.evictable().contains(db, record) { bytes } else { 0 };
            if self.biggest.as_ref().is_none_or(|(_, biggest_bytes)| bytes > *biggest_bytes) {
                self.biggest = Some((name(record.key()), bytes));
            }
        });

        if let Some((_, cursor)) = next
            && at.visits < wanted
        {
            return Some(Position { cursor, ..at });
        }

        // Move on to the next slot with keys. Hidden slots, which belong to another shard, are
        // skipped.
        let is_used = |&number: &u16| {
            keyspace.db(db).count_in_slot(Slot(number)) > 0
                && !keyspace.hidden.contains(Slot(number))
        };
        let (db, slot) = match (at.slot + 1..SLOTS as u16).find(is_used) {
            Some(slot) => (db, slot),
            None => ((db + 1..keyspace.databases()).find(|&db| keyspace.dbsize(db) > 0)?, 0),
        };
        Some(Position { db, slot, ..Position::default() })
    }

    fn total(&self, field: fn(&Sum) -> u64) -> u64 {
        self.sums.iter().map(field).sum()
    }

    /// Returns the estimated usage of the slots that have keys or commands. `keys_in` returns the
    /// current number of keys in a slot. `keyspace_bytes` is the memory of all keys according to
    /// the allocator.
    pub fn slots(&self, keys_in: impl Fn(Slot) -> u64, keyspace_bytes: u64) -> Vec<SlotUse> {
        let mean_bytes = self.total(|sum| sum.bytes) / self.total(|sum| sum.keys).max(1);

        // For each slot, the measured part and a guess for the keys that were not visited.
        let mut estimates = Vec::new();
        let mut all_keys = 0;
        for (slot, sum) in all_slots().zip(&self.sums) {
            let keys = keys_in(slot);
            let (bytes, guess) = match keys.checked_sub(sum.keys) {
                Some(unvisited) => (sum.bytes, unvisited * sum.usual_bytes().unwrap_or(mean_bytes)),
                // Keys were deleted since the walk, so scale the measured size down.
                None => (sum.bytes / sum.keys * keys, 0),
            };
            all_keys += keys;
            if keys > 0 || sum.commands > 0 {
                estimates
                    .push((SlotUse { slot, bytes, load: self.per_second(sum.commands) }, guess));
            }
        }

        // A sample misses rare big keys, so scale the guesses to match the allocator's total. The
        // correction is phased in as the number of keys grows, because a shard's size would
        // otherwise jump at the point where sampling starts.
        let weight = all_keys.saturating_sub(self.visits_max) as f64 / all_keys.max(1) as f64;
        let unmeasured_bytes = keyspace_bytes
            .saturating_sub(estimates.iter().map(|(measured, _)| measured.bytes).sum());
        let guessed: u64 = estimates.iter().map(|(_, guess)| guess).sum();
        let factor = 1.0 - weight + weight * unmeasured_bytes as f64 / guessed.max(1) as f64;
        let complete = |(measured, guess): (SlotUse, u64)| SlotUse {
            bytes: measured.bytes + (guess as f64 * factor) as u64,
            ..measured
        };
        estimates.into_iter().map(complete).collect()
    }

    /// The fraction of the bytes that belongs to keys that may be evicted.
    pub fn evictable_fraction(&self) -> f64 {
        self.evictable_bytes as f64 / self.total(|sum| sum.bytes).max(1) as f64
    }

    fn per_second(&self, commands: u64) -> u64 {
        commands * 1000 / self.sampled_ms.unwrap_or(SAMPLING_MS)
    }

    /// Returns the biggest key's truncated name and its size in bytes.
    pub fn biggest_key(&self) -> Option<(&[u8], u64)> {
        self.biggest.as_ref().map(|(name, bytes)| (&**name, *bytes))
    }

    /// Returns the truncated name and the commands per second of each key, hottest first.
    pub fn hottest_keys(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let mut keys: Vec<_> = self.commands_by_key.iter().collect();
        keys.compact_sort_by_key(|(_, commands)| **commands);
        keys.into_iter().rev().map(|(name, &commands)| (&**name, self.per_second(commands)))
    }
}

#[cfg(test)]
mod tests {
    use storage::keyspace::Expiry;
    use storage::value::NewValue;

    use super::*;

    #[test]
    fn a_sample_takes_little_work_and_finds_the_sizes() {
        let mut keyspace = Keyspace::new(1, true);
        let slots = [("a", 15_000, 50), ("b", 5000, 900), ("c", 1, 500_000), ("d", 3, 10)];
        for (tag, keys, bytes) in slots {
            for name in (0..keys).map(|number| format!("{{{tag}}}{number}")) {
                let key = keyspace.key(name.as_bytes());
                keyspace.set(0, &key, NewValue::Bytes(&vec![b'v'; bytes]), Expiry::None);
            }
        }
        let mut usage = SlotUsage { visits_max: 400, ..SlotUsage::begin(0, 0) };
        while !usage.is_complete() {
            usage.step(&keyspace, &|_, _| 0, 0, SAMPLING_MS);
        }
        assert!(usage.total(|sum| sum.keys) < 500);
        let exact =
            |slot| keyspace.db(0).iter_slot(slot).map(|it| it.total_bytes() as u64).sum::<u64>();
        let all: u64 = all_slots().map(exact).sum();
        let estimate = |all| usage.slots(|slot| keyspace.db(0).count_in_slot(slot) as u64, all);
        assert_eq!(estimate(all).len(), slots.len());
        assert!(estimate(all).iter().all(|it| it.bytes.abs_diff(exact(it.slot)) <= it.bytes / 20));
        // The allocator shows big keys that the sample has missed.
        let corrected: u64 = estimate(2 * all).iter().map(|it| it.bytes).sum();
        assert!(corrected.abs_diff(2 * all) < all / 20);
    }
}
