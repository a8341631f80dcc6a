//! Measures the bytes and the load of each slot for a balance. A measurement runs only when it is
//! asked for. It walks the keys in slices, and samples some commands of each cron run. Of many
//! keys, it visits only the same fraction of each slot. The order of the hashes makes that a random
//! sample.

use std::collections::BTreeMap;

use base::io::budget::Slice;
use base::limits::SLOTS;
use base::slots::{Slot, all_slots};
use cluster::planner::SlotUse;
use storage::keyspace::Keyspace;

use crate::module::DerivedIndexes;

/// The length of a slice in microseconds, if nobody waits and if somebody does.
const SLICE_US: (u64, u64) = (1000, 5000);
/// The number of keys between two reads of the clock.
const KEYS_PER_CHECK: usize = 256;
/// Commands are sampled for this long.
const SAMPLING_MS: u64 = 1000;
/// The first commands of each step are the sample.
const SAMPLES_PER_STEP: usize = 200;
/// Longer names of keys are cut.
const NAME_BYTES_MAX: usize = 100;
/// The walk visits about this many keys, which takes two or three seconds if somebody waits.
const VISITS_MAX: u64 = 500_000;
/// A slot with so few keys is visited completely.
const SLOT_VISITS_MIN: u64 = 8;

type Name = Box<[u8]>;

#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    keys: u64,
    bytes: u64,
    biggest_bytes: u64,
    commands: u64,
}

impl Sum {
    /// The size of a key that the walk has not visited. The other keys of a slot with one huge key
    /// are not huge.
    fn usual_bytes(&self) -> Option<u64> {
        (self.keys >= SLOT_VISITS_MIN).then(|| (self.bytes - self.biggest_bytes) / (self.keys - 1))
    }
}

/// Where the walk goes on.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    db: usize,
    slot: u16,
    cursor: u64,
    /// The visited keys of this database and slot.
    visits: u64,
}

/// One measurement. All times are on the clock for timeouts.
#[derive(Debug)]
pub struct SlotUsage {
    pub began_ms: u64,
    pub is_urgent: bool,
    /// The index is the slot.
    sums: Vec<Sum>,
    /// `None` at the end of the walk.
    position: Option<Position>,
    visits_max: u64,
    /// The bytes of the visited keys with an expiry.
    expiring_bytes: u64,
    biggest: Option<(Name, u64)>,
    /// The first key of each command in the sample of this step, if the command has one, and the
    /// work of the indexes for this command, in commands.
    samples: Vec<Option<(Slot, Name, u64)>>,
    /// The number of all commands at the last step.
    commands: u64,
    /// The length of the sampling, as soon as it has ended.
    sampled_ms: Option<u64>,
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
            expiring_bytes: 0,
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
        indexes: &DerivedIndexes,
        commands: u64,
        now_ms: u64,
    ) {
        let all = commands.saturating_sub(std::mem::replace(&mut self.commands, commands));
        let weight = (all / self.samples.len().max(1) as u64).max(1);
        for (slot, key, indexing) in self.samples.drain(..).flatten() {
            self.sums[usize::from(slot.0)].commands += weight * (1 + indexing);
            *self.commands_by_key.entry(key).or_default() += weight;
        }
        let elapsed_ms = now_ms - self.began_ms;
        self.sampled_ms = self.sampled_ms.or((elapsed_ms >= SAMPLING_MS).then_some(elapsed_ms));
        // A failover group has no slots to measure, and needs only the hot keys.
        if !keyspace.is_cluster() {
            self.position = None;
        }
        let slice = Slice::begin(if self.is_urgent { SLICE_US.1 } else { SLICE_US.0 });
        while let Some(position) = self.position
            && !slice.is_over()
        {
            self.position = self.walk(keyspace, indexes, position);
        }
    }

    /// Visits some keys of one slot.
    fn walk(
        &mut self,
        keyspace: &Keyspace,
        indexes: &DerivedIndexes,
        mut at: Position,
    ) -> Option<Position> {
        let (db, slot) = (at.db, Slot(at.slot));
        let all = keyspace.total_keys().max(1);
        let share = keyspace.count_in_slot(db, slot) as u64 * self.visits_max / all;
        let wanted = share.max(SLOT_VISITS_MIN);
        let count = KEYS_PER_CHECK.min(wanted.saturating_sub(at.visits) as usize);
        let sum = &mut self.sums[usize::from(at.slot)];
        let next = keyspace.scan_slots(db, (slot, at.cursor), slot, count, |record| {
            let indexed = indexes.iter().map(|index| index.bytes_of_key(db, record.key()));
            let bytes = (record.total_bytes() + indexed.sum::<usize>()) as u64;
            (sum.keys, sum.bytes, at.visits) = (sum.keys + 1, sum.bytes + bytes, at.visits + 1);
            sum.biggest_bytes = sum.biggest_bytes.max(bytes);
            self.expiring_bytes += if record.has_expire() { bytes } else { 0 };
            if self.biggest.as_ref().is_none_or(|(_, most)| bytes > *most) {
                self.biggest = Some((name(record.key()), bytes));
            }
        });
        if let Some((_, cursor)) = next
            && at.visits < wanted
        {
            return Some(Position { cursor, ..at });
        }
        let is_used =
            |&it: &u16| keyspace.count_in_slot(db, Slot(it)) > 0 && !keyspace.is_hidden(Slot(it));
        let (db, slot) = match (at.slot + 1..SLOTS as u16).find(is_used) {
            Some(slot) => (db, slot),
            None => ((db + 1..keyspace.databases()).find(|&db| keyspace.dbsize(db) > 0)?, 0),
        };
        Some(Position { db, slot, ..Position::default() })
    }

    fn total(&self, figure: fn(&Sum) -> u64) -> u64 {
        self.sums.iter().map(figure).sum()
    }

    /// The slots with keys or commands. `keys_in` returns the present number of keys in a slot.
    /// `keyspace_bytes` is the memory of all keys, as far as the allocator shows it.
    pub fn slots(&self, keys_in: impl Fn(Slot) -> u64, keyspace_bytes: u64) -> Vec<SlotUse> {
        let mean_bytes = self.total(|sum| sum.bytes) / self.total(|sum| sum.keys).max(1);
        let (mut parts, mut all_keys) = (Vec::new(), 0);
        for (slot, sum) in all_slots().zip(&self.sums) {
            let keys = keys_in(slot);
            let (bytes, guess) = match keys.checked_sub(sum.keys) {
                Some(others) => (sum.bytes, others * sum.usual_bytes().unwrap_or(mean_bytes)),
                None => (sum.bytes / sum.keys * keys, 0),
            };
            all_keys += keys;
            if keys > 0 || sum.commands > 0 {
                parts.push((SlotUse { slot, bytes, load: self.per_second(sum.commands) }, guess));
            }
        }
        // A sample misses rare big keys, so the allocator corrects the guesses. Its weight grows
        // steadily with the keys, or a shard's size would jump where the sampling begins.
        let weight = all_keys.saturating_sub(self.visits_max) as f64 / all_keys.max(1) as f64;
        let rest = keyspace_bytes.saturating_sub(parts.iter().map(|(it, _)| it.bytes).sum());
        let guessed: u64 = parts.iter().map(|(_, guess)| guess).sum();
        let factor = 1.0 - weight + weight * rest as f64 / guessed.max(1) as f64;
        let complete = |(it, guess): (SlotUse, u64)| SlotUse {
            bytes: it.bytes + (guess as f64 * factor) as u64,
            ..it
        };
        parts.into_iter().map(complete).collect()
    }

    /// The fraction of the bytes that belongs to keys with an expiry.
    pub fn expiring_fraction(&self) -> f64 {
        self.expiring_bytes as f64 / self.total(|sum| sum.bytes).max(1) as f64
    }

    fn per_second(&self, commands: u64) -> u64 {
        commands * 1000 / self.sampled_ms.unwrap_or(SAMPLING_MS)
    }

    /// The beginning of its name, and its bytes.
    pub fn biggest_key(&self) -> Option<(&[u8], u64)> {
        self.biggest.as_ref().map(|(name, bytes)| (&**name, *bytes))
    }

    /// The beginning of each name, and its commands per second. The hottest key is first.
    pub fn hottest_keys(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let mut keys: Vec<_> = self.commands_by_key.iter().collect();
        keys.sort_by_key(|(_, commands)| **commands);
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
            usage.step(&keyspace, &DerivedIndexes::default(), 0, SAMPLING_MS);
        }
        assert!(usage.total(|sum| sum.keys) < 500);
        let exact =
            |slot| keyspace.iter_slot(0, slot).map(|it| it.total_bytes() as u64).sum::<u64>();
        let all: u64 = all_slots().map(exact).sum();
        let estimate = |all| usage.slots(|slot| keyspace.count_in_slot(0, slot) as u64, all);
        assert_eq!(estimate(all).len(), slots.len());
        assert!(estimate(all).iter().all(|it| it.bytes.abs_diff(exact(it.slot)) <= it.bytes / 20));
        // The allocator shows big keys that the sample has missed.
        let corrected: u64 = estimate(2 * all).iter().map(|it| it.bytes).sum();
        assert!(corrected.abs_diff(2 * all) < all / 20);
    }
}
