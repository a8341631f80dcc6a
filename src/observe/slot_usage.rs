//! Measures the bytes and the load of each slot for a balance. A measurement runs only when it is
//! asked for. It walks all keys in slices, and samples some commands of each cron run.

use std::collections::BTreeMap;

use crate::base::limits::SLOTS;
use crate::io::budget::Slice;
use crate::keyspace::{Keyspace, Slot, all_slots};
use crate::planner::SlotUse;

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
const LAST_SLOT: Slot = Slot(SLOTS as u16 - 1);

type Name = Box<[u8]>;

#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    keys: u64,
    bytes: u64,
    commands: u64,
}

/// One measurement. All times are on the clock for timeouts.
#[derive(Debug)]
pub struct SlotUsage {
    pub began_ms: u64,
    pub is_urgent: bool,
    /// The index is the slot.
    sums: Vec<Sum>,
    /// The database, the slot and the cursor at which the walk goes on. `None` at its end.
    position: Option<(usize, Slot, u64)>,
    biggest: Option<(Name, u64)>,
    /// The first key of each command in the sample of this step, if the command has one.
    samples: Vec<Option<(Slot, Name)>>,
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
            position: Some((0, Slot(0), 0)),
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

    pub fn add_sample(&mut self, key: Option<&[u8]>) {
        self.samples.push(key.map(|key| (Slot::of_key(key), name(key))));
    }

    pub fn is_complete(&self) -> bool {
        self.position.is_none() && self.sampled_ms.is_some()
    }

    /// Call this in each cron run.
    pub fn step(&mut self, keyspace: &Keyspace, commands: u64, now_ms: u64) {
        let all = commands.saturating_sub(std::mem::replace(&mut self.commands, commands));
        let weight = (all / self.samples.len().max(1) as u64).max(1);
        for (slot, key) in self.samples.drain(..).flatten() {
            self.sums[usize::from(slot.0)].commands += weight;
            *self.commands_by_key.entry(key).or_default() += weight;
        }
        let elapsed_ms = now_ms - self.began_ms;
        self.sampled_ms = self.sampled_ms.or((elapsed_ms >= SAMPLING_MS).then_some(elapsed_ms));
        let slice = Slice::begin(if self.is_urgent { SLICE_US.1 } else { SLICE_US.0 });
        while let Some(position) = self.position
            && !slice.is_over()
        {
            self.position = self.walk(keyspace, position);
        }
    }

    fn walk(
        &mut self,
        keyspace: &Keyspace,
        (db, slot, cursor): (usize, Slot, u64),
    ) -> Option<(usize, Slot, u64)> {
        let next = keyspace.scan_slots(db, (slot, cursor), LAST_SLOT, KEYS_PER_CHECK, |record| {
            let bytes = record.total_bytes() as u64;
            let sum = &mut self.sums[usize::from(Slot::of_key(record.key()).0)];
            (sum.keys, sum.bytes) = (sum.keys + 1, sum.bytes + bytes);
            if self.biggest.as_ref().is_none_or(|(_, most)| bytes > *most) {
                self.biggest = Some((name(record.key()), bytes));
            }
        });
        let next_db = || (db + 1..keyspace.databases()).find(|&db| keyspace.dbsize(db) > 0);
        next.map(|(slot, cursor)| (db, slot, cursor)).or_else(|| Some((next_db()?, Slot(0), 0)))
    }

    /// The slots with keys or commands. A long walk sees the slots at different times. So the
    /// bytes of a slot follow its present number of keys, which `keys_in` returns.
    pub fn slots(&self, keys_in: impl Fn(Slot) -> u64) -> Vec<SlotUse> {
        let total = |figure: fn(&Sum) -> u64| self.sums.iter().map(figure).sum::<u64>();
        let mean_bytes = total(|sum| sum.bytes) / total(|sum| sum.keys).max(1);
        let figures = all_slots().zip(&self.sums).map(|(slot, sum)| {
            let keys = keys_in(slot);
            // The new keys of a slot with one huge key are not huge.
            let bytes = match keys.checked_sub(sum.keys) {
                Some(new) => sum.bytes + new * mean_bytes,
                None => sum.bytes / sum.keys * keys,
            };
            SlotUse { slot, bytes, load: self.per_second(sum.commands) }
        });
        figures.filter(|it| it.bytes > 0 || it.load > 0).collect()
    }

    fn per_second(&self, commands: u64) -> u64 {
        commands * 1000 / self.sampled_ms.unwrap_or(SAMPLING_MS)
    }

    /// The beginning of its name, and its bytes.
    pub fn biggest_key(&self) -> Option<(&[u8], u64)> {
        self.biggest.as_ref().map(|(name, bytes)| (&**name, *bytes))
    }

    /// The beginning of its name, and its commands per second.
    pub fn hottest_key(&self) -> Option<(&[u8], u64)> {
        let (name, &commands) =
            self.commands_by_key.iter().max_by_key(|(_, commands)| **commands)?;
        Some((name, self.per_second(commands)))
    }
}
