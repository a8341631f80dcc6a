//! Decides when active defragmentation runs, and how much CPU time it gets.
//!
//! The keyspace does the actual work (`keyspace::defrag`), in short time slices between event-loop
//! iterations. A *walk* is one pass over all keys. Under memory pressure, defragmentation runs even
//! if `activedefrag` is off.
//!
//! Memory pressure exists only if `maxmemory` is a percentage of the container's memory.
//! `MemoryPressure::Fragmented` means that fragmentation has pushed the process above `maxmemory`,
//! and `MemoryPressure::Full` that it is so large that writes are refused.

use std::time::Duration;

use base::alloc::{self, AllocatorStats, Mover};
use base::io::budget::{TimeShare, TimeSlice};
use base::io::clock;
use base::limits::LOAD_SLICE_US;
use config::{Config, MaxMemory};
use storage::keyspace::{DefragStats, Keyspace};

use super::{Memory, MemoryPressure};
use crate::observe::system::Excess;

/// The length of a time slice while event-loop iterations are short.
const SLICE_US: u64 = 500;
/// A walk gains little if it moves at most `1 / MOVED_DIVISOR` of the allocations. In that case,
/// most of the wasted memory does not belong to keys.
const MOVED_DIVISOR: u64 = 100;
/// After a walk that gained little, defragmentation pauses for `PAUSE_FACTOR` times the walk's
/// duration.
const PAUSE_FACTOR: u64 = 10;
/// The minimum share of CPU time, in percent, while the node refuses writes.
const FULL_PERCENT: u32 = 50;
/// If `maxmemory` is a percentage, `active-defrag-ignore-bytes` is capped at this percentage of
/// `maxmemory`. The default of the directive is too large for a small container.
const IGNORED_PERCENT_MAX: u64 = 3;

/// At `MemoryPressure::Full`, the node evicts `used_memory / SHED_DIVISOR` bytes if a walk gains
/// little.
const SHED_DIVISOR: usize = 16;

/// The schedule and the statistics of active defragmentation.
#[derive(Debug, Default)]
pub struct Defrag {
    walk: Option<Walk>,
    /// The earliest start of the next slice. Between walks, the earliest start of the next walk.
    next_us: u64,
    /// The totals of all slices.
    stats: DefragStats,
    /// The total duration of finished runs. A run is a series of walks without a pause.
    finished_us: u64,
    run_began_us: u64,
}

#[derive(Debug, Default)]
struct Walk {
    /// The share of CPU time. Never 0.
    percent: u32,
    began_us: u64,
    stats: DefragStats,
    /// Lengthens the slices while turns are long.
    share: TimeShare,
}

impl Defrag {
    /// The time until the next slice.
    #[inline]
    pub fn wait(&self) -> Duration {
        match self.walk {
            Some(_) => Duration::from_micros(self.next_us.saturating_sub(clock::monotonic_us())),
            None => Duration::MAX,
        }
    }

    /// The share of CPU time (INFO: `active_defrag_running`), or 0 if no walk is running.
    pub fn percent(&self) -> u32 {
        self.walk.as_ref().map_or(0, |walk| walk.percent)
    }

    pub fn stats(&self) -> DefragStats {
        self.stats
    }

    /// The duration of the current run, or 0 (INFO: `current_active_defrag_time`).
    pub fn current_us(&self) -> u64 {
        self.walk.as_ref().map_or(0, |_| clock::monotonic_us() - self.run_began_us)
    }

    /// The duration of all runs (INFO: `total_active_defrag_time`).
    pub fn total_us(&self) -> u64 {
        self.finished_us + self.current_us()
    }

    /// Begins a walk, unless `percent` is 0.
    fn begin_walk(&mut self, percent: u32) {
        let began_us = clock::monotonic_us();
        self.walk = (percent > 0).then(|| Walk { percent, began_us, ..Walk::default() });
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

/// The fragmentation as a percentage of the allocated memory.
fn wasted_percent(frag: Excess) -> f64 {
    frag.ratio * 100.0 - 100.0
}

/// Returns the share of CPU time for a walk, in percent.
///
/// Between the two thresholds, the share grows with the square root of the wasted memory. Redis
/// interpolates linearly, which reacts too slowly for a cache whose values often change size.
fn share_percent(config: &Config, frag: Excess) -> u32 {
    let lower = f64::from(config.active_defrag_threshold_lower);
    let upper = f64::from(config.active_defrag_threshold_upper);
    let span = upper - lower;
    let fraction = if span > 0.0 { (wasted_percent(frag) - lower) / span } else { 1.0 };

    let cycle_min = f64::from(config.active_defrag_cycle_min);
    let cycle_max = f64::from(config.active_defrag_cycle_max);
    (cycle_min + fraction.clamp(0.0, 1.0).sqrt() * (cycle_max - cycle_min)) as u32
}

impl Memory {
    #[inline]
    pub fn defrag(&self) -> &Defrag {
        &self.defrag
    }

    /// Resets the statistics, for CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        let defrag = &mut self.defrag;
        defrag.stats = DefragStats::default();
        defrag.finished_us = 0;
        defrag.run_began_us = clock::monotonic_us();
    }

    /// Starts a walk if too much memory is wasted. Gives a running walk more time if the waste
    /// grows. The cron calls this once a second.
    pub fn plan_defrag(&mut self, config: &Config, pages: &AllocatorStats) {
        let percent = self.wanted_percent(config, pages);
        let defrag = &mut self.defrag;
        if let Some(walk) = &mut defrag.walk {
            walk.percent = walk.percent.max(percent);
        } else if clock::monotonic_us() >= defrag.next_us {
            defrag.run_began_us = clock::monotonic_us();
            defrag.begin_walk(percent);
        }
    }

    /// Applies changed directives to a running walk, even if they reduce its CPU time.
    pub fn apply_defrag_share(&mut self, config: &Config, pages: &AllocatorStats) {
        let percent = self.wanted_percent(config, pages).max(config.active_defrag_cycle_min);
        if let Some(walk) = &mut self.defrag.walk {
            walk.percent = percent;
        }
    }

    /// Reacts to memory pressure without waiting for the cron. `before` is the previous pressure.
    pub(super) fn defrag_under_pressure(
        &mut self,
        config: &Config,
        pages: &AllocatorStats,
        before: MemoryPressure,
    ) {
        if self.limits.pressure == MemoryPressure::Full && before != MemoryPressure::Full {
            self.defrag.next_us = 0;
        }
        if self.limits.pressure != MemoryPressure::Low {
            self.plan_defrag(config, pages);
        }
    }

    /// Returns the share of CPU time that the fragmentation calls for, or 0 if no walk is needed.
    fn wanted_percent(&self, config: &Config, pages: &AllocatorStats) -> u32 {
        let frag = Excess::of(pages.active, pages.allocated);
        match self.limits.pressure {
            _ if !alloc::FINDS_SPARSE_SLABS => 0,
            MemoryPressure::Full => config.active_defrag_cycle_max.max(FULL_PERCENT),
            MemoryPressure::Fragmented => config.active_defrag_cycle_max,
            _ if config.activedefrag && is_excessive(config, frag, self.limits.maxmemory_bytes) => {
                share_percent(config, frag)
            }
            MemoryPressure::Low => 0,
        }
    }

    /// Ends a running walk and the pause after a walk. Call this after a change of `activedefrag`.
    pub fn cancel_defrag(&mut self, keyspace: &mut Keyspace) {
        self.defrag.finished_us += self.defrag.current_us();
        self.defrag.walk = None;
        self.defrag.next_us = 0;
        keyspace.defragmenter().end_walk();
    }

    /// Runs a slice of the walk, when [`Defrag::wait`] is over. Returns the slice's duration in
    /// microseconds.
    pub fn step_defrag(
        &mut self,
        config: &Config,
        pages: &mut AllocatorStats,
        keyspace: &mut Keyspace,
        is_loading: bool,
    ) -> u64 {
        let walk = self.defrag.walk.as_mut().expect("the wait is endless without a walk");
        // Clients have to wait for a load anyway, so use long slices from the start.
        let min_us = if is_loading { LOAD_SLICE_US } else { SLICE_US };
        let slice = TimeSlice::begin(walk.share.next_slice_us(clock::monotonic_us()).max(min_us));
        let (stats, has_ended) = keyspace.defragmenter().run_slice(
            Mover::default(),
            slice,
            config.active_defrag_max_scan_fields,
        );

        self.defrag.stats.add(stats);
        walk.stats.add(stats);
        self.defrag.next_us = slice.rest_until_us(walk.percent.into());
        walk.share.wait_from(self.defrag.next_us);

        let elapsed_us = slice.elapsed_us();
        let Walk { stats, began_us, .. } = *walk;
        if has_ended {
            self.refresh(config, pages);
            self.end_walk(stats, began_us, self.wanted_percent(config, pages));
        }
        elapsed_us
    }

    /// Begins the next walk, unless enough memory was given back or the last walk gained little.
    fn end_walk(&mut self, stats: DefragStats, began_us: u64, wanted_percent: u32) {
        let run_us = self.defrag.current_us();
        let now_us = clock::monotonic_us();
        if stats.moved > (stats.moved + stats.kept) / MOVED_DIVISOR {
            self.defrag.begin_walk(wanted_percent);
        } else {
            self.defrag.walk = None;
            self.defrag.next_us = now_us + (now_us - began_us) * PAUSE_FACTOR;
            if self.limits.pressure == MemoryPressure::Full {
                // Without a lower limit for eviction, a cache would refuse writes forever.
                let used = alloc::used_memory().max(1);
                self.shed_to_bytes = Some(used - used / SHED_DIVISOR);
            }
        }

        if self.defrag.walk.is_none() {
            self.defrag.finished_us += run_us;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_follows_the_waste() {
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
