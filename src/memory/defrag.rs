//! Decides when active defragmentation runs, and how much processor time it gets. The keyspace does
//! the work (`keyspace::defrag`), in short slices between the turns of the event loop. A walk is
//! one pass over all keys. Under memory pressure (`core::allowance`), defragmentation runs even
//! without `activedefrag`.

use std::time::Duration;

use super::allowance::Pressure;
use crate::base::alloc::{self, Mover};
use crate::base::limits::LOAD_SLICE_US;
use crate::config::{Config, MaxMemory};
use crate::core::Core;
use crate::io::budget::{Share, Slice};
use crate::io::clock;
use crate::keyspace::DefragFigures;
use crate::observe::system::Excess;

/// The time of a slice while the turns of the event loop are short.
const SLICE_US: u64 = 500;
/// A walk gains little if it moves at most `1 / MOVED_SHARE` of the allocations. In that case, most
/// of the wasted memory does not belong to keys.
const MOVED_SHARE: u64 = 100;
/// After a walk that gained little, defragmentation pauses for `REST` times the walk's duration.
const REST: u64 = 10;
/// The least share of processor time while the node refuses writes, in percent.
const FULL_PERCENT: u32 = 50;
/// If `maxmemory` is a percentage, `active-defrag-ignore-bytes` is capped at this percentage of
/// `maxmemory`. The default of the directive is too large for a small container.
const IGNORED_PERCENT_MAX: u64 = 3;

/// The state of active defragmentation.
#[derive(Debug, Default)]
pub struct Defrag {
    /// The share of processor time in percent (INFO: `active_defrag_running`). 0 if no walk runs.
    pub percent: u32,
    /// What all slices have done.
    pub figures: DefragFigures,
    /// The time of finished runs. A run consists of walks without a pause.
    finished_us: u64,
    run_began_us: u64,
    walk_began_us: u64,
    /// What the slices of the current walk have done.
    walk: DefragFigures,
    /// The earliest start of the next slice. Between walks, the earliest start of the next walk.
    next_us: u64,
    /// Lengthens the slices while turns are long.
    share: Share,
}

impl Defrag {
    /// The time until the next slice.
    #[inline]
    pub fn wait(&self) -> Duration {
        if self.percent == 0 {
            return Duration::MAX;
        }
        Duration::from_micros(self.next_us.saturating_sub(clock::monotonic_us()))
    }

    /// The duration of the current run in microseconds, or 0 (INFO: `current_active_defrag_time`).
    pub fn current_us(&self) -> u64 {
        if self.percent == 0 { 0 } else { clock::monotonic_us() - self.run_began_us }
    }

    /// The duration of all runs in microseconds (INFO: `total_active_defrag_time`).
    pub fn total_us(&self) -> u64 {
        self.finished_us + self.current_us()
    }

    /// Sets the counters to 0 (CONFIG RESETSTAT).
    pub fn reset_stats(&mut self) {
        self.figures = DefragFigures::default();
        self.finished_us = 0;
        self.run_began_us = clock::monotonic_us();
    }
}

/// Whether the wasted memory is worth a walk.
fn is_excessive(config: &Config, frag: Excess, maxmemory_bytes: u64) -> bool {
    let mut ignored_bytes = config.active_defrag_ignore_bytes as u64;
    if let MaxMemory::Share(_) = config.maxmemory {
        ignored_bytes = ignored_bytes.min(maxmemory_bytes / 100 * IGNORED_PERCENT_MAX);
    }
    let ignored_bytes = i64::try_from(ignored_bytes).unwrap_or(i64::MAX);
    wasted_percent(frag) >= f64::from(config.active_defrag_threshold_lower)
        && frag.bytes >= ignored_bytes
}

fn wasted_percent(frag: Excess) -> f64 {
    frag.ratio * 100.0 - 100.0
}

/// Returns the share of processor time for a walk, in percent. Between the two thresholds, the
/// share grows with the square root of the wasted memory. In Redis, the share grows in proportion
/// to the wasted memory. Linear growth is too slow for a cache whose values often change size.
fn share_percent(config: &Config, frag: Excess) -> u32 {
    let (lower, upper) =
        (config.active_defrag_threshold_lower, config.active_defrag_threshold_upper);
    let (least, most) = (config.active_defrag_cycle_min, config.active_defrag_cycle_max);
    let span = f64::from(upper) - f64::from(lower);
    let part = if span > 0.0 { (wasted_percent(frag) - f64::from(lower)) / span } else { 1.0 };
    let share =
        f64::from(least) + part.clamp(0.0, 1.0).sqrt() * (f64::from(most) - f64::from(least));
    share as u32
}

impl Core {
    /// Starts a walk if too much memory is wasted. Gives a running walk more time if the waste
    /// grows. The cron calls this once a second.
    pub fn defrag_cron(&mut self) {
        if self.defrag.percent > 0 {
            self.defrag.percent = self.defrag.percent.max(self.wanted_defrag_percent());
        } else if clock::monotonic_us() >= self.defrag.next_us {
            self.defrag.run_began_us = clock::monotonic_us();
            self.begin_defrag_walk();
        }
    }

    /// Reacts to memory pressure without waiting for the cron. `before` is the previous pressure.
    pub(crate) fn defrag_under_pressure(&mut self, before: Pressure) {
        let pressure = self.memory.limits.pressure;
        if pressure == Pressure::Full && before != Pressure::Full {
            self.defrag.next_us = 0;
        }
        if pressure != Pressure::Low {
            self.defrag_cron();
        }
    }

    /// Returns the share of processor time that the waste demands. 0 if no walk is needed.
    fn wanted_defrag_percent(&self) -> u32 {
        let (config, limits) = (&self.config, self.memory.limits);
        let frag = self.stats.system.allocator_frag();
        match limits.pressure {
            _ if !alloc::FINDS_SPARSE_SLABS => 0,
            Pressure::Full => config.active_defrag_cycle_max.max(FULL_PERCENT),
            Pressure::Gaps => config.active_defrag_cycle_max,
            _ if config.activedefrag && is_excessive(config, frag, limits.maxmemory_bytes) => {
                share_percent(config, frag)
            }
            Pressure::Low => 0,
        }
    }

    /// Starts a walk if the waste demands it.
    fn begin_defrag_walk(&mut self) {
        self.defrag.percent = self.wanted_defrag_percent();
        if self.defrag.percent > 0 {
            self.defrag.walk = DefragFigures::default();
            self.defrag.share = Share::default();
            self.defrag.walk_began_us = clock::monotonic_us();
        }
    }

    /// Ends a running walk and the pause after a walk. Call this after a change of `activedefrag`.
    pub fn restart_defrag(&mut self) {
        self.defrag.finished_us += self.defrag.current_us();
        (self.defrag.percent, self.defrag.next_us) = (0, 0);
        self.keyspace.end_defrag();
    }

    /// Runs a slice of the walk, if its time has come. The event loop calls this in each turn.
    #[inline]
    pub fn defrag_on(&mut self) {
        if self.defrag.percent > 0 && self.defrag.wait().is_zero() {
            self.defrag_slice();
        }
    }

    fn defrag_slice(&mut self) {
        let elements_max = self.config.active_defrag_max_scan_fields;
        // Clients wait for a load anyway. So its slices are long from the beginning.
        let least_us = if self.is_loading() { LOAD_SLICE_US } else { SLICE_US };
        let slice =
            Slice::begin(self.defrag.share.next_slice_us(clock::monotonic_us()).max(least_us));
        let (figures, has_ended) =
            self.keyspace.defrag_slice(Mover::default(), slice, elements_max);
        self.defrag.figures.add(figures);
        self.defrag.walk.add(figures);
        self.defrag.next_us = slice.rest_until_us(self.defrag.percent.into());
        self.defrag.share.wait_from(self.defrag.next_us);
        self.latency_event("active-defrag-cycle", slice.elapsed_us() / 1000);
        if has_ended {
            self.end_defrag_walk(clock::monotonic_us());
        }
    }

    /// Begins the next walk, unless enough memory was given back or the last walk gained little.
    fn end_defrag_walk(&mut self, now_us: u64) {
        self.ask_allocator();
        let DefragFigures { moved, kept, .. } = self.defrag.walk;
        let run_us = self.defrag.current_us();
        self.defrag.percent = 0;
        if moved <= (moved + kept) / MOVED_SHARE {
            self.defrag.next_us = now_us + (now_us - self.defrag.walk_began_us) * REST;
            self.shed_keys_if_full();
        } else {
            self.begin_defrag_walk();
        }
        if self.defrag.percent == 0 {
            self.defrag.finished_us += run_us;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_follows_the_waste() {
        let config = Config::default();
        let frag = |ratio: f64, mib: i64| Excess { ratio, bytes: mib << 20 };
        let walks = |config, ratio, mib| is_excessive(config, frag(ratio, mib), 200 << 20);
        assert!(!walks(&config, 1.09, 500) && !walks(&config, 3.0, 99));
        assert!(walks(&config, 1.11, 100));
        let mut container = config.clone();
        container.maxmemory = MaxMemory::Share(80);
        assert!(walks(&container, 1.11, 7) && !walks(&container, 1.11, 5));
        let shares =
            [1.05, 1.1, 1.55, 2.0, 9.0].map(|ratio| share_percent(&config, frag(ratio, 1)));
        assert_eq!(shares, [1, 1, 17, 25, 25]);
    }
}
