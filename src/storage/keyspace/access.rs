//! Per-key access tracking for eviction, OBJECT IDLETIME and OBJECT FREQ.
//!
//! Each record has 24 *access bits* (Redis: `robj.lru`). Depending on the eviction policy of its
//! database, they hold the time of the last access (LRU), the time of the last modification (LRM),
//! or a 16-bit time in minutes followed by an 8-bit logarithmic access counter (LFU).

use base::rng::Rng;

use super::RecordMut;
use super::policy::{EvictionOrder, EvictionPolicies, EvictionPolicy};
use crate::value::Record;

/// Milliseconds per tick of the LRU clock (Redis: LRU_CLOCK_RESOLUTION).
const LRU_TICK_MS: i64 = 1000;
const LRU_CLOCK_MAX: u32 = (1 << 24) - 1;
/// The initial LFU counter of a key. With a counter of 0, new keys would be evicted at once (Redis:
/// LFU_INIT_VAL).
const LFU_INITIAL: u32 = 5;
/// The counter occupies the low bits of the access bits, below the time in minutes.
const LFU_COUNTER_BITS: u32 = 8;
const LFU_COUNTER_MAX: u32 = (1 << LFU_COUNTER_BITS) - 1;
const MINUTES_MAX: u32 = u16::MAX as u32;

/// How LFU counters grow and decay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LfuSettings {
    /// lfu-log-factor. With a greater factor, the counter grows more slowly.
    pub log_factor: u32,
    /// lfu-decay-time: after this many minutes without an access, the counter falls by one. With 0,
    /// it never falls.
    pub decay_minutes: u32,
}

/// What records store about accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AccessMode {
    /// The time of the last access.
    Lru,
    /// The time of the last change.
    Lrm,
    /// A logarithmic access counter that decays over time.
    Lfu,
}

impl AccessMode {
    #[inline]
    fn of(policy: EvictionPolicy) -> AccessMode {
        match policy {
            EvictionPolicy::Evict(_, EvictionOrder::Lfu) => AccessMode::Lfu,
            EvictionPolicy::Evict(_, EvictionOrder::Lrm) => AccessMode::Lrm,
            _ => AccessMode::Lru,
        }
    }
}

/// The eviction policies, and the current time in the units that the access bits use.
#[derive(Clone, Debug)]
pub struct Access {
    policies: EvictionPolicies,
    /// The mode of all databases, unless they differ. It spares most commands a table lookup.
    common_mode: Option<AccessMode>,
    lfu: LfuSettings,
    /// Whether lookups update the access time. False for CLIENT NO-TOUCH.
    enabled: bool,
    /// The LRU clock. It wraps around after `LRU_CLOCK_MAX`.
    ticks: u32,
    /// The LFU clock. It wraps around after `MINUTES_MAX`.
    minutes: u32,
}

impl Access {
    pub(super) fn new() -> Self {
        Access {
            policies: EvictionPolicies::default(),
            common_mode: Some(AccessMode::Lru),
            lfu: LfuSettings::default(),
            enabled: true,
            ticks: 0,
            minutes: 0,
        }
    }

    /// LRU times and LFU counters share the same bits. As in Redis, records are not converted.
    pub fn configure(&mut self, policies: EvictionPolicies, lfu: LfuSettings) {
        self.common_mode = policies.common(AccessMode::of);
        self.policies = policies;
        self.lfu = lfu;
    }

    /// Sets whether lookups update access times. False for CLIENT NO-TOUCH.
    #[inline]
    pub fn set_touching(&mut self, touching: bool) {
        self.enabled = touching;
    }

    #[inline]
    pub(super) fn policies(&self) -> &EvictionPolicies {
        &self.policies
    }

    #[inline]
    fn mode(&self, db: usize) -> AccessMode {
        self.common_mode.unwrap_or_else(|| AccessMode::of(self.policies.of(db)))
    }

    /// Whether all records hold the time of their last access, as they do under most policies.
    #[inline]
    fn is_all_lru(&self) -> bool {
        matches!(self.common_mode, Some(AccessMode::Lru))
    }

    /// Whether the records of a database hold the time of their last change.
    #[inline]
    pub(super) fn tracks_changes(&self, db: usize) -> bool {
        !self.is_all_lru() && self.mode(db) == AccessMode::Lrm
    }

    /// Prepares a record for another database, where its access bits may mean something else.
    pub(super) fn transfer(&self, record: &mut Record, from_db: usize, to_db: usize) {
        if self.mode(from_db) != self.mode(to_db) {
            record.set_lru(self.fresh(to_db));
        }
    }

    #[inline]
    pub(super) fn set_now(&mut self, now_ms: i64) {
        self.ticks = (now_ms / LRU_TICK_MS) as u32 & LRU_CLOCK_MAX;
        self.minutes = (now_ms / 60_000) as u32 & MINUTES_MAX;
    }

    /// Returns the access bits of a new record.
    #[inline]
    pub(super) fn fresh(&self, db: usize) -> u32 {
        if self.is_all_lru() || self.mode(db) != AccessMode::Lfu {
            self.ticks
        } else {
            (self.minutes << LFU_COUNTER_BITS) | LFU_INITIAL
        }
    }

    /// Returns the access bits of a record that was last used `seconds` ago. Returns `None` in LFU
    /// mode.
    pub(super) fn of_idle(&self, db: usize, seconds: u64) -> Option<u32> {
        let ticks = seconds.saturating_mul(1000) / LRU_TICK_MS as u64;
        let ticks = ticks.min(u64::from(LRU_CLOCK_MAX)) as u32;
        let then = match self.ticks.checked_sub(ticks) {
            Some(then) => then,
            None => self.ticks + (LRU_CLOCK_MAX - ticks),
        };
        matches!(self.mode(db), AccessMode::Lru | AccessMode::Lrm).then_some(then)
    }

    /// Returns the access bits for a record that is loaded with the LFU counter `counter`. Returns
    /// `None` if the eviction policy does not use LFU.
    pub(super) fn of_frequency(&self, db: usize, counter: u8) -> Option<u32> {
        let lfu = (self.minutes << LFU_COUNTER_BITS) | u32::from(counter);
        matches!(self.mode(db), AccessMode::Lfu).then_some(lfu)
    }

    /// Returns the access bits for a loaded record. Without usable data in the file, returns the
    /// access bits of a new record.
    pub fn of_loaded(&self, db: usize, idle_seconds: Option<u64>, frequency: Option<u8>) -> u32 {
        let idle = idle_seconds.and_then(|seconds| self.of_idle(db, seconds));
        let lfu = frequency.and_then(|counter| self.of_frequency(db, counter));
        lfu.or(idle).unwrap_or(self.fresh(db))
    }

    /// Records an access to a key.
    #[inline]
    pub(super) fn touch(&self, db: usize, record: &mut RecordMut<'_>, rng: &mut Rng) {
        if !self.enabled {
            return;
        }

        let before = record.lru();
        let after = if self.is_all_lru() { self.ticks } else { self.touched(db, before, rng) };
        // The clock is coarse, so the bits usually stay the same. Skipping the write avoids
        // dirtying the cache line.
        if after != before {
            record.set_lru(after);
        }
    }

    /// Records an access that replaces the value of a key.
    #[inline]
    pub(super) fn touch_changed(&self, db: usize, record: &mut RecordMut<'_>, rng: &mut Rng) {
        if self.tracks_changes(db) {
            record.set_lru(self.ticks);
        } else {
            self.touch(db, record, rng);
        }
    }

    /// Returns the new access bits after an access to a record whose bits are `lru`.
    #[inline(never)]
    fn touched(&self, db: usize, lru: u32, rng: &mut Rng) -> u32 {
        match self.mode(db) {
            AccessMode::Lru => self.ticks,
            AccessMode::Lrm => lru,
            AccessMode::Lfu => {
                let counter = self.decayed(lru);
                (self.minutes << LFU_COUNTER_BITS)
                    | (counter + u32::from(should_increment(counter, self.lfu.log_factor, rng)))
            }
        }
    }

    /// Returns the milliseconds since the last access, in whole ticks (OBJECT IDLETIME).
    pub fn idle_ms(&self, record: &Record) -> u64 {
        let then = record.lru();
        let ticks = match self.ticks.checked_sub(then) {
            Some(ticks) => ticks,
            // The clock has wrapped around since the access.
            None => self.ticks + (LRU_CLOCK_MAX - then),
        };
        u64::from(ticks) * LRU_TICK_MS as u64
    }

    /// Returns the LFU counter after decay (OBJECT FREQ).
    pub fn frequency(&self, record: &Record) -> u8 {
        self.decayed(record.lru()) as u8
    }

    /// Returns the LFU counter, reduced by one for each elapsed decay period (Redis:
    /// LFUDecrAndReturn).
    fn decayed(&self, lru: u32) -> u32 {
        let then = lru >> LFU_COUNTER_BITS;
        let elapsed = match self.minutes.checked_sub(then) {
            Some(minutes) => minutes,
            None => MINUTES_MAX - then + self.minutes,
        };
        let periods = elapsed.checked_div(self.lfu.decay_minutes).unwrap_or(0);
        (lru & LFU_COUNTER_MAX).saturating_sub(periods)
    }
}

/// Decides at random whether an access increments the counter. The higher the counter, the lower
/// the probability (Redis: LFULogIncr).
fn should_increment(counter: u32, log_factor: u32, rng: &mut Rng) -> bool {
    if counter >= LFU_COUNTER_MAX {
        return false;
    }
    let above_initial = u64::from(counter.saturating_sub(LFU_INITIAL));
    rng.below(above_initial * u64::from(log_factor) + 1) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::policy::EvictionScope;
    use crate::value::NewValue;

    fn record(lru: u32) -> Record {
        let mut record = Record::new(b"key", NewValue::Int(1), None);
        record.set_lru(lru);
        record
    }

    fn at(order: EvictionOrder, lfu: LfuSettings, now_ms: i64) -> Access {
        let mut access = Access::new();
        let policy = EvictionPolicy::Evict(EvictionScope::AllKeys, order);
        access.configure(EvictionPolicies::new(policy, []), lfu);
        access.set_now(now_ms);
        access
    }

    #[test]
    fn idle_time_wraps_with_the_clock() {
        let access = at(EvictionOrder::Lru, LfuSettings::default(), 100_500);
        assert_eq!(access.idle_ms(&record(90)), 10_000);
        assert_eq!(access.idle_ms(&record(access.fresh(0))), 0);
        assert_eq!(access.idle_ms(&record(LRU_CLOCK_MAX - 5)), 105_000);
        for seconds in [0, 1, 100, 101, 5000, u64::from(LRU_CLOCK_MAX) - 1] {
            let lru = access.of_idle(0, seconds).expect("LRU");
            assert_eq!(access.idle_ms(&record(lru)), seconds * 1000);
        }
        assert_eq!((access.of_idle(0, u64::MAX), access.of_frequency(0, 1)), (Some(100), None));
    }

    #[test]
    fn counters_decay_and_saturate() {
        let lfu = LfuSettings { log_factor: 10, decay_minutes: 2 };
        let access = at(EvictionOrder::Lfu, lfu, 10 * 60_000);
        assert_eq!(access.frequency(&record(access.fresh(0))), 5);
        assert_eq!(access.frequency(&record((5 << 8) | 100)), 98);
        assert_eq!(access.of_frequency(0, 77).map(|lfu| access.frequency(&record(lfu))), Some(77));
        assert_eq!(access.of_idle(0, 1), None);
        assert_eq!(access.frequency(&record(3)), 0);
        assert_eq!(access.frequency(&record((MINUTES_MAX << 8) | 100)), 95);
        let never =
            at(EvictionOrder::Lfu, LfuSettings { log_factor: 10, decay_minutes: 0 }, 10 * 60_000);
        assert_eq!(never.frequency(&record(100)), 100);
        let full = access.touched(0, (10 << 8) | 255, &mut Rng::seeded(1));
        assert_eq!(full, (10 << 8) | 255);
    }

    #[test]
    fn counters_grow_with_the_logarithm() {
        let mut rng = Rng::seeded(7);
        let counter_after = |log_factor, accesses, rng: &mut Rng| {
            let access = at(EvictionOrder::Lfu, LfuSettings { log_factor, decay_minutes: 1 }, 0);
            (0..accesses).fold(access.fresh(0), |lru, _| access.touched(0, lru, rng)) & 255
        };
        assert!((8..=30).contains(&counter_after(10, 100, &mut rng)));
        assert!((120..=170).contains(&counter_after(10, 100_000, &mut rng)));
        assert_eq!(counter_after(0, 300, &mut rng), 255);
    }
}
