//! The limits that follow from `maxmemory` and from a sample of the process's memory.

use crate::config::MaxMemory;

/// For eviction, gaps between allocations count only up to `used_memory / FRAGMENTATION_PART_MAX`
/// bytes. Evicted keys leave gaps. If all gaps counted, each eviction would lead to the next one.
const FRAGMENTATION_PART_MAX: u64 = 5;

/// If `maxmemory` is a number of bytes, scripts leave `budget / RESERVE_PART` bytes free.
pub(super) const RESERVE_PART: u64 = 10;

/// The memory limit of the process, and its current memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// The limit of the process's control group, or the memory of the machine. 0 if unknown.
    pub limit_bytes: u64,
    /// Whether a control group limits the memory, as in a container.
    pub is_container: bool,
    /// The memory that the process has now. Cached files do not count, because the kernel can drop
    /// them at any time.
    pub used_bytes: u64,
}

/// How close the process is to the budget. All gaps count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pressure {
    /// Eviction is enough, or `maxmemory` is a number of bytes.
    #[default]
    Low,
    /// Gaps keep the process above `maxmemory`. The node defragments.
    Gaps,
    /// The process is nearer to the budget than to `maxmemory`. The node also refuses writes.
    Full,
}

/// The limits for `used_memory` that follow from `maxmemory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// `maxmemory` in bytes, as INFO shows it. 0 means no limit.
    pub maxmemory_bytes: u64,
    /// If `used_memory` is above this size, keys are evicted. If that does not free enough memory,
    /// commands that may need more are refused. 0 means no limit.
    pub evict_bytes: usize,
    /// If `used_memory` is above this size, the largest clients are closed. 0
    /// means no limit.
    pub critical_bytes: usize,
    /// A script gets an error if it would raise `used_memory` above this size. 0 means no limit.
    pub script_bytes: usize,
    /// The gaps between allocations that count toward `maxmemory`.
    pub gap_bytes: u64,
    /// What the node must do besides eviction.
    pub pressure: Pressure,
}

impl Limits {
    /// Computes the limits. `used` is `used_memory`. `gaps` is the free memory between allocations.
    pub(super) fn new(maxmemory: MaxMemory, budget: Budget, used: u64, gaps: u64) -> Self {
        // The value of `used_memory` at which the process has `bytes`, apart from `ignored` bytes.
        let used_at = |bytes: u64, ignored: u64| {
            let others = budget.used_bytes.saturating_sub(used + ignored);
            usize::try_from(bytes.saturating_sub(others).max(1)).unwrap_or(usize::MAX)
        };
        let (maxmemory_bytes, all) = (budget.resolve(maxmemory), budget.limit_bytes);
        if let MaxMemory::Bytes(bytes) = maxmemory {
            return Limits {
                maxmemory_bytes,
                evict_bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
                script_bytes: if all == 0 { 0 } else { used_at(all - all / RESERVE_PART, 0) },
                ..Limits::default()
            };
        }
        let ignored_gaps = gaps.saturating_sub(used / FRAGMENTATION_PART_MAX);
        let full = budget.full_bytes(maxmemory_bytes);
        // When gaps make the process grow, writes are refused above `full`. Clients are closed only
        // half the way from there to the budget, so a writing client first gets an error.
        let critical_bytes = used_at(full, ignored_gaps).min(used_at(full.midpoint(all), 0));
        Limits {
            maxmemory_bytes,
            evict_bytes: used_at(maxmemory_bytes, ignored_gaps),
            critical_bytes,
            script_bytes: critical_bytes,
            gap_bytes: gaps - ignored_gaps,
            pressure: match budget.used_bytes {
                bytes if bytes > full => Pressure::Full,
                bytes if bytes > maxmemory_bytes && ignored_gaps > 0 => Pressure::Gaps,
                _ => Pressure::Low,
            },
        }
    }

    /// Whether `maxmemory` is a percentage, and so limits all memory of the process.
    #[inline]
    pub fn is_share(&self) -> bool {
        self.critical_bytes > 0
    }
}

impl Budget {
    pub(super) fn resolve(self, maxmemory: MaxMemory) -> u64 {
        match maxmemory {
            MaxMemory::Bytes(bytes) => bytes,
            MaxMemory::Share(percent) => self.limit_bytes / 100 * u64::from(percent),
        }
    }

    /// The size of the process at which `Pressure::Full` begins.
    pub(super) fn full_bytes(self, maxmemory_bytes: u64) -> u64 {
        maxmemory_bytes.midpoint(self.limit_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn limits(used_mb: u64, gaps_mb: u64, process_mb: u64) -> Limits {
        let budget =
            Budget { limit_bytes: 200 * MB, is_container: true, used_bytes: process_mb * MB };
        Limits::new(MaxMemory::Share(80), budget, used_mb * MB, gaps_mb * MB)
    }

    #[test]
    fn a_number_of_bytes_limits_used_memory_alone() {
        let limits = Limits::new(MaxMemory::Bytes(7), Budget::default(), 1 << 40, 0);
        assert_eq!((limits.maxmemory_bytes, limits.evict_bytes, limits.critical_bytes), (7, 7, 0));
    }

    #[test]
    fn scripts_are_limited_by_the_budget_whatever_maxmemory_is() {
        let budget = Budget { limit_bytes: 200 * MB, is_container: true, used_bytes: 11 * MB };
        assert_eq!(Limits::new(MaxMemory::Bytes(0), budget, MB, 0).script_bytes, 170 << 20);
        assert_eq!(limits(1, 0, 11).script_bytes, 170 << 20);
    }

    #[test]
    fn a_share_leaves_room_for_all_that_the_process_holds() {
        let idle = limits(1, 0, 11);
        assert_eq!(idle.maxmemory_bytes, 160 * MB);
        assert_eq!((idle.evict_bytes, idle.critical_bytes), (150 << 20, 170 << 20));
    }

    #[test]
    fn gaps_after_evictions_do_not_lead_to_more_evictions() {
        let full = limits(100, 10, 110);
        assert_eq!(full.evict_bytes, 150 << 20);
        // Gaps count only up to a fifth of the used memory, however much was evicted.
        let gappy = limits(100, 90, 190);
        assert_eq!(gappy.evict_bytes, 140 << 20);
    }

    #[test]
    fn all_gaps_count_near_the_budget() {
        let pressures = [50, 70, 85].map(|gaps| limits(100, gaps, 100 + gaps).pressure);
        assert_eq!(pressures, [Pressure::Low, Pressure::Gaps, Pressure::Full]);
        assert_eq!(limits(100, 85, 185).critical_bytes, 105 << 20);
    }

    #[test]
    fn a_limit_never_becomes_none() {
        assert_eq!(limits(1, 0, 500).evict_bytes, 1);
    }
}
