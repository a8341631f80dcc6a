//! Decides when active defragmentation runs, and how much processor time it gets. The keyspace does
//! the work (`keyspace::defrag`), in short slices between the turns of the event loop. A walk is
//! one pass over all keys. Under memory pressure, defragmentation runs even
//! without `activedefrag`.

use std::time::Duration;

use base::alloc::{self, AllocatorStats, Mover};
use base::io::budget::{Share, Slice};
use base::io::clock;
use base::limits::LOAD_SLICE_US;
use storage::keyspace::{DefragStats, Keyspace};

use super::{Memory, Pressure};
use crate::config::{Config, MaxMemory};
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

/// At `Pressure::Full`, the node evicts `used_memory / SHED_PART` bytes if a walk gains little.
const SHED_PART: usize = 16;

#[derive(Debug, Default)]
pub struct Defrag {
    walk: Option<Walk>,
    /// The earliest start of the next slice. Between walks, the earliest start of the next walk.
    next_us: u64,
    /// What all slices have done.
    figures: DefragStats,
    /// The time of finished runs. A run consists of walks without a pause.
    finished_us: u64,
    run_began_us: u64,
}

#[derive(Debug, Default)]
struct Walk {
    /// The share of processor time. Never 0.
    percent: u32,
    began_us: u64,
    figures: DefragStats,
    /// Lengthens the slices while turns are long.
    share: Share,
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

    /// The share of processor time (INFO: `active_defrag_running`). 0 if no walk runs.
    pub fn percent(&self) -> u32 {
        self.walk.as_ref().map_or(0, |walk| walk.percent)
    }

    pub fn figures(&self) -> DefragStats {
        self.figures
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

impl Memory {
    #[inline]
    pub fn defrag(&self) -> &Defrag {
        &self.defrag
    }

    /// CONFIG RESETSTAT
    pub fn reset_stats(&mut self) {
        let defrag = &mut self.defrag;
        (defrag.figures, defrag.finished_us) = Default::default();
        defrag.run_began_us = clock::monotonic_us();
    }

    /// Starts a walk if too much memory is wasted. Gives a running walk more time if the waste
    /// grows. The cron calls this once a second.
    pub fn plan_defrag(&mut self, config: &Config, pages: &AllocatorStats) {
        let (percent, defrag) = (self.wanted_percent(config, pages), &mut self.defrag);
        if let Some(walk) = &mut defrag.walk {
            walk.percent = walk.percent.max(percent);
        } else if clock::monotonic_us() >= defrag.next_us {
            defrag.run_began_us = clock::monotonic_us();
            defrag.begin_walk(percent);
        }
    }

    /// Gives a running walk the processor time of the new directives, also if this is less.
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
        before: Pressure,
    ) {
        if self.limits.pressure == Pressure::Full && before != Pressure::Full {
            self.defrag.next_us = 0;
        }
        if self.limits.pressure != Pressure::Low {
            self.plan_defrag(config, pages);
        }
    }

    /// Returns the share of processor time that the waste demands. 0 if no walk is needed.
    fn wanted_percent(&self, config: &Config, pages: &AllocatorStats) -> u32 {
        let frag = Excess::of(pages.active, pages.allocated);
        match self.limits.pressure {
            _ if !alloc::FINDS_SPARSE_SLABS => 0,
            Pressure::Full => config.active_defrag_cycle_max.max(FULL_PERCENT),
            Pressure::Gaps => config.active_defrag_cycle_max,
            _ if config.activedefrag && is_excessive(config, frag, self.limits.maxmemory_bytes) => {
                share_percent(config, frag)
            }
            Pressure::Low => 0,
        }
    }

    /// Ends a running walk and the pause after a walk. Call this after a change of `activedefrag`.
    pub fn cancel_defrag(&mut self, keyspace: &mut Keyspace) {
        self.defrag.finished_us += self.defrag.current_us();
        (self.defrag.walk, self.defrag.next_us) = (None, 0);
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
        // Clients wait for a load anyway. So its slices are long from the beginning.
        let least_us = if is_loading { LOAD_SLICE_US } else { SLICE_US };
        let slice = Slice::begin(walk.share.next_slice_us(clock::monotonic_us()).max(least_us));
        let (figures, has_ended) = keyspace.defragmenter().run_slice(
            Mover::default(),
            slice,
            config.active_defrag_max_scan_fields,
        );
        self.defrag.figures.add(figures);
        walk.figures.add(figures);
        self.defrag.next_us = slice.rest_until_us(walk.percent.into());
        walk.share.wait_from(self.defrag.next_us);
        let (elapsed_us, figures, began_us) = (slice.elapsed_us(), walk.figures, walk.began_us);
        if has_ended {
            self.refresh(config, pages);
            self.end_walk(figures, began_us, self.wanted_percent(config, pages));
        }
        elapsed_us
    }

    /// Begins the next walk, unless enough memory was given back or the last walk gained little.
    fn end_walk(&mut self, figures: DefragStats, began_us: u64, wanted_percent: u32) {
        let (run_us, now_us) = (self.defrag.current_us(), clock::monotonic_us());
        if figures.moved > (figures.moved + figures.kept) / MOVED_SHARE {
            self.defrag.begin_walk(wanted_percent);
        } else {
            (self.defrag.walk, self.defrag.next_us) = (None, now_us + (now_us - began_us) * REST);
            if self.limits.pressure == Pressure::Full {
                // Without a lower limit for eviction, a cache would refuse writes forever.
                let used = alloc::used_memory().max(1);
                self.shed_to_bytes = Some(used - used / SHED_PART);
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
