//! Per-key access tracking for eviction, OBJECT IDLETIME and OBJECT FREQ.
//!
//! Each record has 24 *access bits* (Redis: `robj.lru`). Depending on maxmemory-policy, they hold
//! the time of the last access (LRU), the time of the last modification (LRM), or a 16-bit time in
//! minutes followed by an 8-bit logarithmic access counter (LFU).

use base::rng::Rng;

use super::RecordMut;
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

/// What records store about accesses. It depends on maxmemory-policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessMode {
    /// The time of the last access.
    Lru,
    /// The time of the last change.
    Lrm,
    /// A logarithmic access counter that decays over time.
    Lfu {
        /// lfu-log-factor. With a greater factor, the counter grows more slowly.
        log_factor: u32,
        /// lfu-decay-time: after this many minutes without an access, the counter falls by one.
        /// With 0, it never falls.
        decay_minutes: u32,
    },
}

/// The access mode and the current time, in the units that the access bits use.
#[derive(Clone, Debug)]
pub(super) struct Access {
    pub(super) mode: AccessMode,
    /// Whether lookups update the access time. False for CLIENT NO-TOUCH.
    pub(super) enabled: bool,
    /// The LRU clock. It wraps around after `LRU_CLOCK_MAX`.
    ticks: u32,
    /// The LFU clock. It wraps around after `MINUTES_MAX`.
    minutes: u32,
}

impl Access {
    pub(super) fn new() -> Self {
        Access { mode: AccessMode::Lru, enabled: true, ticks: 0, minutes: 0 }
    }

    #[inline]
    pub(super) fn set_now(&mut self, now_ms: i64) {
        self.ticks = (now_ms / LRU_TICK_MS) as u32 & LRU_CLOCK_MAX;
        self.minutes = (now_ms / 60_000) as u32 & MINUTES_MAX;
    }

    /// Returns the access bits of a new record.
    #[inline]
    pub(super) fn fresh(&self) -> u32 {
        match self.mode {
            AccessMode::Lru | AccessMode::Lrm => self.ticks,
            AccessMode::Lfu { .. } => (self.minutes << LFU_COUNTER_BITS) | LFU_INITIAL,
        }
    }

    /// Returns the access bits of a record that was last used `seconds` ago. Returns `None` in LFU
    /// mode.
    pub(super) fn of_idle(&self, seconds: u64) -> Option<u32> {
        let ticks = seconds.saturating_mul(1000) / LRU_TICK_MS as u64;
        let ticks = ticks.min(u64::from(LRU_CLOCK_MAX)) as u32;
        let then = match self.ticks.checked_sub(ticks) {
            Some(then) => then,
            None => self.ticks + (LRU_CLOCK_MAX - ticks),
        };
        matches!(self.mode, AccessMode::Lru | AccessMode::Lrm).then_some(then)
    }

    /// Returns the access bits for a record that is loaded with the LFU counter `counter`. Returns
    /// `None` if the eviction policy does not use LFU.
    pub(super) fn of_frequency(&self, counter: u8) -> Option<u32> {
        let lfu = (self.minutes << LFU_COUNTER_BITS) | u32::from(counter);
        matches!(self.mode, AccessMode::Lfu { .. }).then_some(lfu)
    }

    /// Records an access to a key.
    #[inline]
    pub(super) fn touch(&self, record: &mut RecordMut<'_>, rng: &mut Rng) {
        let before = record.lru();
        let after = if self.enabled { self.touched(before, rng) } else { before };
        // The clock is coarse, so the bits usually stay the same. Skipping the write avoids
        // dirtying the cache line.
        if after != before {
            record.set_lru(after);
        }
    }

    /// Records an access that replaces the value of a key.
    #[inline]
    pub(super) fn touch_changed(&self, record: &mut RecordMut<'_>, rng: &mut Rng) {
        match self.mode {
            AccessMode::Lrm => record.set_lru(self.ticks),
            AccessMode::Lru | AccessMode::Lfu { .. } => self.touch(record, rng),
        }
    }

    /// Returns the new access bits after an access to a record whose bits are `lru`.
    #[inline]
    fn touched(&self, lru: u32, rng: &mut Rng) -> u32 {
        match self.mode {
            AccessMode::Lru => self.ticks,
            AccessMode::Lrm => lru,
            AccessMode::Lfu { log_factor, decay_minutes } => {
                let counter = self.decayed(lru, decay_minutes);
                (self.minutes << LFU_COUNTER_BITS)
                    | (counter + u32::from(should_increment(counter, log_factor, rng)))
            }
        }
    }

    /// Returns the milliseconds since the last access, in whole ticks.
    pub(super) fn idle_ms(&self, record: &Record) -> u64 {
        let then = record.lru();
        let ticks = match self.ticks.checked_sub(then) {
            Some(ticks) => ticks,
            // The clock has wrapped around since the access.
            None => self.ticks + (LRU_CLOCK_MAX - then),
        };
        u64::from(ticks) * LRU_TICK_MS as u64
    }

    /// Returns the LFU counter after decay.
    pub(super) fn frequency(&self, record: &Record) -> u8 {
        let decay_minutes = match self.mode {
            AccessMode::Lru | AccessMode::Lrm => 0,
            AccessMode::Lfu { decay_minutes, .. } => decay_minutes,
        };
        self.decayed(record.lru(), decay_minutes) as u8
    }

    /// Returns the LFU counter, reduced by one for each elapsed decay period (Redis:
    /// LFUDecrAndReturn).
    fn decayed(&self, lru: u32, decay_minutes: u32) -> u32 {
        let then = lru >> LFU_COUNTER_BITS;
        let elapsed = match self.minutes.checked_sub(then) {
            Some(minutes) => minutes,
            None => MINUTES_MAX - then + self.minutes,
        };
        let periods = elapsed.checked_div(decay_minutes).unwrap_or(0);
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
    use crate::value::NewValue;

    fn record(lru: u32) -> Record {
        let mut record = Record::new(b"key", NewValue::Int(1), None);
        record.set_lru(lru);
        record
    }

    fn at(mode: AccessMode, now_ms: i64) -> Access {
        let mut access = Access { mode, ..Access::new() };
        access.set_now(now_ms);
        access
    }

    #[test]
    fn idle_time_wraps_with_the_clock() {
        let access = at(AccessMode::Lru, 100_500);
        assert_eq!(access.idle_ms(&record(90)), 10_000);
        assert_eq!(access.idle_ms(&record(access.fresh())), 0);
        assert_eq!(access.idle_ms(&record(LRU_CLOCK_MAX - 5)), 105_000);
        for seconds in [0, 1, 100, 101, 5000, u64::from(LRU_CLOCK_MAX) - 1] {
            let lru = access.of_idle(seconds).expect("LRU");
            assert_eq!(access.idle_ms(&record(lru)), seconds * 1000);
        }
        assert_eq!((access.of_idle(u64::MAX), access.of_frequency(1)), (Some(100), None));
    }

    #[test]
    fn counters_decay_and_saturate() {
        let mode = AccessMode::Lfu { log_factor: 10, decay_minutes: 2 };
        let access = at(mode, 10 * 60_000);
        assert_eq!(access.frequency(&record(access.fresh())), 5);
        assert_eq!(access.frequency(&record((5 << 8) | 100)), 98);
        assert_eq!(access.of_frequency(77).map(|lfu| access.frequency(&record(lfu))), Some(77));
        assert_eq!(access.of_idle(1), None);
        assert_eq!(access.frequency(&record(3)), 0);
        assert_eq!(access.frequency(&record((MINUTES_MAX << 8) | 100)), 95);
        let never = at(AccessMode::Lfu { log_factor: 10, decay_minutes: 0 }, 10 * 60_000);
        assert_eq!(never.frequency(&record(100)), 100);
        let full = access.touched((10 << 8) | 255, &mut Rng::seeded(1));
        assert_eq!(full, (10 << 8) | 255);
    }

    #[test]
    fn counters_grow_with_the_logarithm() {
        let mut rng = Rng::seeded(7);
        let counter_after = |log_factor, accesses, rng: &mut Rng| {
            let access = at(AccessMode::Lfu { log_factor, decay_minutes: 1 }, 0);
            (0..accesses).fold(access.fresh(), |lru, _| access.touched(lru, rng)) & 255
        };
        assert!((8..=30).contains(&counter_after(10, 100, &mut rng)));
        assert!((120..=170).contains(&counter_after(10, 100_000, &mut rng)));
        assert_eq!(counter_after(0, 300, &mut rng), 255);
    }
}
