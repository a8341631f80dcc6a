//! HOTKEYS: finds the keys that cause the most processor time or traffic. The memory is limited,
//! however many keys there are.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::rng::Rng;
use base::slots::Slot;

use super::system::CpuTime;

/// The most keys that a ranking knows. A key with more than 2 / `KEYS_MAX` of the whole weight is
/// always among them.
const KEYS_MAX: usize = 2048;
/// Longer keys are cut to this number of bytes.
const KEY_BYTES_MAX: usize = 1024;

/// The options of HOTKEYS START.
#[derive(Debug)]
pub struct Options {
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
pub struct Cost {
    pub nanos: u64,
    /// The size of the requests and of their replies.
    pub bytes: u64,
}

impl Cost {
    fn add(&mut self, other: Cost) {
        self.nanos += other.nanos;
        self.bytes += other.bytes;
    }
}

/// A time, and the processor time that the process has used until then.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub at_ms: u64,
    pub cpu: CpuTime,
}

/// One recording, from HOTKEYS START until HOTKEYS RESET or the next start.
#[derive(Debug)]
pub struct HotKeys {
    pub options: Options,
    pub started: Moment,
    /// `None` while the recording runs.
    pub stopped: Option<Moment>,
    /// The cost of all commands with keys.
    pub all: Cost,
    /// The part of `all` that belongs to the selected slots.
    pub selected: Cost,
    /// The part of `selected` that has reached the rankings.
    pub sampled: Cost,
    pub by_nanos: Ranking,
    pub by_bytes: Ranking,
}

impl HotKeys {
    pub fn start(options: Options, now: Moment) -> Self {
        HotKeys {
            options,
            started: now,
            stopped: None,
            all: Cost::default(),
            selected: Cost::default(),
            sampled: Cost::default(),
            by_nanos: Ranking::default(),
            by_bytes: Ranking::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.stopped.is_none()
    }

    /// Stops the recording if its duration has passed.
    pub fn poll(&mut self, now: Moment) {
        let end_ms = self.options.duration_ms.map(|ms| self.started.at_ms + ms);
        if self.is_running() && end_ms.is_some_and(|end_ms| end_ms <= now.at_ms) {
            self.stopped = Some(now);
        }
    }

    /// Counts a command with at least one key. Each of its keys gets an equal part of the cost.
    pub fn add(&mut self, slot: Slot, keys: &[&[u8]], cost: Cost, rng: &mut Rng) {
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
        let parts = keys.len() as u64;
        for key in keys {
            if self.options.by_cpu {
                self.by_nanos.add(key, cost.nanos / parts);
            }
            if self.options.by_net {
                self.by_bytes.add(key, cost.bytes / parts);
            }
        }
    }
}

/// The heaviest keys, by the algorithm of Misra and Gries. When the table is full, all keys lose
/// the same credit, and keys without credit are dropped. So keys that were hot long ago cannot keep
/// new keys out.
#[derive(Debug, Default)]
pub struct Ranking {
    keys: BTreeMap<Box<[u8]>, Weight>,
}

#[derive(Clone, Copy, Debug)]
struct Weight {
    /// The sum since the key has entered the table. The true sum is never smaller.
    total: u64,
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
        let mut keys: Vec<_> = self.keys.iter().map(|(key, it)| (&**key, it.total)).collect();
        keys.sort_by_key(|&(_, total)| Reverse(total));
        keys.truncate(count);
        keys
    }
}
