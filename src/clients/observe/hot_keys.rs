//! HOTKEYS: finds the keys that cause the most CPU time or network traffic, using bounded memory
//! regardless of the number of keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::rng::Rng;
use base::slots::Slot;
use base::sort::CompactSort;

use super::system::CpuTime;

/// The maximum number of keys in a ranking. Any key with more than `2 / KEYS_MAX` of the total
/// weight is guaranteed to be among them.
const KEYS_MAX: usize = 2048;
/// Longer keys are truncated to this number of bytes.
const KEY_BYTES_MAX: usize = 1024;

/// The options of HOTKEYS START.
#[derive(Debug)]
pub struct HotKeysOptions {
    pub by_cpu: bool,
    pub by_net: bool,
    /// The number of keys that HOTKEYS GET shows for each metric.
    pub count: usize,
    pub duration_ms: Option<u64>,
    /// One in this number of commands reaches the rankings.
    pub sample_ratio: u64,
    /// The numbers of the slots whose keys are ranked. `None` means all slots.
    pub slots: Option<BTreeSet<u16>>,
}

/// What commands have cost.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandCost {
    pub nanos: u64,
    /// The size of the requests and of their replies.
    pub bytes: u64,
}

impl CommandCost {
    fn add(&mut self, other: CommandCost) {
        self.nanos += other.nanos;
        self.bytes += other.bytes;
    }
}

/// A point in time, and the CPU time that the process had used by then.
#[derive(Clone, Copy, Debug)]
pub struct TimeSample {
    pub at_ms: u64,
    pub cpu: CpuTime,
}

/// One recording, from HOTKEYS START until HOTKEYS RESET or the next start.
#[derive(Debug)]
pub struct HotKeys {
    pub options: HotKeysOptions,
    pub started: TimeSample,
    /// `None` while the recording runs.
    pub stopped: Option<TimeSample>,
    /// The cost of all commands with keys.
    pub all: CommandCost,
    /// The part of `all` that belongs to the selected slots.
    pub selected: CommandCost,
    /// The part of `selected` that has reached the rankings.
    pub sampled: CommandCost,
    pub by_nanos: Ranking,
    pub by_bytes: Ranking,
}

impl HotKeys {
    pub fn start(options: HotKeysOptions, now: TimeSample) -> Self {
        HotKeys {
            options,
            started: now,
            stopped: None,
            all: CommandCost::default(),
            selected: CommandCost::default(),
            sampled: CommandCost::default(),
            by_nanos: Ranking::default(),
            by_bytes: Ranking::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.stopped.is_none()
    }

    /// Stops the recording if its duration has passed.
    pub fn poll(&mut self, now: TimeSample) {
        let end_ms = self.options.duration_ms.map(|ms| self.started.at_ms + ms);
        if self.is_running() && end_ms.is_some_and(|end_ms| end_ms <= now.at_ms) {
            self.stopped = Some(now);
        }
    }

    /// Counts a command with at least one key. Each of its keys gets an equal part of the cost.
    pub fn add(&mut self, slot: Slot, keys: &[&[u8]], cost: CommandCost, rng: &mut Rng) {
        self.all.add(cost);
        let slots = self.options.slots.as_ref();
        if slots.is_some_and(|slots| !slots.contains(&slot.0)) {
            return;
        }

        self.selected.add(cost);
        if rng.below(self.options.sample_ratio) != 0 {
            return;
        }

        self.sampled.add(cost);
        let key_count = keys.len() as u64;
        for key in keys {
            if self.options.by_cpu {
                self.by_nanos.add(key, cost.nanos / key_count);
            }
            if self.options.by_net {
                self.by_bytes.add(key, cost.bytes / key_count);
            }
        }
    }
}

/// The heaviest keys, found with the Misra-Gries algorithm. When the table is full, every key loses
/// the same amount of credit and those without credit are dropped, so keys that were hot long ago
/// cannot keep new ones out.
#[derive(Debug, Default)]
pub struct Ranking {
    keys: BTreeMap<Box<[u8]>, Weight>,
}

#[derive(Clone, Copy, Debug)]
struct Weight {
    /// The sum since the key has entered the table. The true sum is never smaller.
    total: u64,
    /// Like `total`, but reduced whenever the table is full. The key is dropped when it reaches 0.
    credit: u64,
}

impl Ranking {
    fn add(&mut self, key: &[u8], weight: u64) {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        if let Some(known) = self.keys.get_mut(key) {
            known.total += weight;
            known.credit += weight;
            return;
        }
        if self.keys.len() == KEYS_MAX {
            self.drop_lighter_half();
        }
        self.keys.insert(key.into(), Weight { total: weight, credit: weight });
    }

    /// Subtracts the median credit from all keys, which drops at least half of them.
    fn drop_lighter_half(&mut self) {
        let mut credits: Vec<u64> = self.keys.values().map(|weight| weight.credit).collect();
        let (_, &mut median, _) = credits.select_nth_unstable(KEYS_MAX / 2);
        self.keys.retain(|_, weight| {
            weight.credit = weight.credit.saturating_sub(median);
            weight.credit > 0
        });
    }

    /// Returns at most `count` keys with their weights, the heaviest first.
    pub fn top(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut keys: Vec<_> =
            self.keys.iter().map(|(key, weight)| (&**key, weight.total)).collect();
        keys.compact_sort_by_key(|&(_, total)| Reverse(total));
        keys.truncate(count);
        keys
    }
}
