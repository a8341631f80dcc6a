//! The limits that follow from `maxmemory` and from a sample of the process's memory.
//!
//! `maxmemory` is either a number of bytes, which limits `used_memory` as in Redis, or a *share*: a
//! percentage of the *budget*, the memory of the container or machine. A share limits the whole
//! process, including *gaps* (fragmentation), and has these thresholds for the process's size:
//!
//! ```text
//! maxmemory ------------- full ------------- budget
//! evict keys              refuse writes      out of memory
//! ```
//!
//! `full` lies halfway between the other two. The `*_bytes` limits for eviction, clients and
//! scripts in [`MemoryLimits`] translate such process sizes into values of `used_memory`.

use config::MaxMemory;

/// For eviction, fragmentation counts only up to `used_memory / FRAGMENTATION_DIVISOR` bytes.
/// Evicting keys creates fragmentation, so if all of it counted, each eviction would cause the
/// next.
const FRAGMENTATION_DIVISOR: u64 = 5;

/// If `maxmemory` is a number of bytes, scripts leave `budget / RESERVE_DIVISOR` bytes free.
pub(super) const RESERVE_DIVISOR: u64 = 10;

/// The memory limit of the process, and its current memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The limit of the process's control group, or the memory of the machine. 0 if unknown.
    pub limit_bytes: u64,
    /// Whether a control group limits the memory, as in a container.
    pub is_container: bool,
    /// The process's current memory as the kernel sees it, not `used_memory`. The page cache does
    /// not count, because the kernel can drop it at any time.
    pub used_bytes: u64,
}

/// How close the process is to its budget, counting all fragmentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoryPressure {
    /// Eviction is enough, or `maxmemory` is a number of bytes.
    #[default]
    Low,
    /// Fragmentation keeps the process above `maxmemory`, so the node defragments.
    Fragmented,
    /// The process is closer to the budget than to `maxmemory`, so the node also refuses writes.
    Full,
}

/// The limits for `used_memory` that follow from `maxmemory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimits {
    /// `maxmemory` in bytes, as INFO shows it. 0 means no limit.
    pub maxmemory_bytes: u64,
    /// If `used_memory` is above this size, keys are evicted. If that does not free enough memory,
    /// commands that may need more are refused. 0 means no limit.
    pub evict_bytes: usize,
    /// If `used_memory` is above this size, the largest clients are closed. 0 means no limit.
    pub critical_bytes: usize,
    /// A script gets an error if it would raise `used_memory` above this size. 0 means no limit.
    pub script_bytes: usize,
    /// The fragmentation (gaps between allocations) that counts toward `maxmemory`.
    pub gap_bytes: u64,
    /// What the node must do besides eviction.
    pub pressure: MemoryPressure,
}

impl MemoryLimits {
    /// Computes the limits. `used` is `used_memory`. `gaps` is the free memory between allocations.
    pub(super) fn new(maxmemory: MaxMemory, budget: MemoryBudget, used: u64, gaps: u64) -> Self {
        // The `used_memory` at which the process reaches a size of `process_bytes`, if its overhead
        // (all other memory except `ignored` bytes) stays the same. Never 0, which means no limit.
        let used_at = |process_bytes: u64, ignored: u64| {
            let overhead = budget.used_bytes.saturating_sub(used + ignored);
            usize::try_from(process_bytes.saturating_sub(overhead).max(1)).unwrap_or(usize::MAX)
        };

        let maxmemory_bytes = budget.resolve(maxmemory);
        let limit_bytes = budget.limit_bytes;
        if let MaxMemory::Bytes(bytes) = maxmemory {
            return MemoryLimits {
                maxmemory_bytes,
                evict_bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
                script_bytes: if limit_bytes == 0 {
                    0
                } else {
                    used_at(limit_bytes - limit_bytes / RESERVE_DIVISOR, 0)
                },
                ..MemoryLimits::default()
            };
        }

        // From here on, `maxmemory` is a share of the budget.
        let ignored_gaps = gaps.saturating_sub(used / FRAGMENTATION_DIVISOR);
        let full = budget.full_bytes(maxmemory_bytes);
        // Clients are closed when the process reaches `full` without the ignored gaps. If it is
        // those gaps that make it grow, writes are refused above `full`, and clients are closed
        // only halfway from there to the budget, so that a writer gets an error first.
        let critical_bytes =
            used_at(full, ignored_gaps).min(used_at(full.midpoint(limit_bytes), 0));
        MemoryLimits {
            maxmemory_bytes,
            evict_bytes: used_at(maxmemory_bytes, ignored_gaps),
            critical_bytes,
            script_bytes: critical_bytes,
            gap_bytes: gaps - ignored_gaps,
            pressure: match budget.used_bytes {
                bytes if bytes > full => MemoryPressure::Full,
                bytes if bytes > maxmemory_bytes && ignored_gaps > 0 => MemoryPressure::Fragmented,
                _ => MemoryPressure::Low,
            },
        }
    }

    /// Whether `maxmemory` is a percentage, and so limits all memory of the process.
    #[inline]
    pub fn is_share(&self) -> bool {
        // Only a share sets this limit.
        self.critical_bytes > 0
    }
}

impl MemoryBudget {
    /// Converts `maxmemory` to bytes.
    pub(super) fn resolve(self, maxmemory: MaxMemory) -> u64 {
        match maxmemory {
            MaxMemory::Bytes(bytes) => bytes,
            MaxMemory::Share(percent) => self.limit_bytes / 100 * u64::from(percent),
        }
    }

    /// The size of the process at which `MemoryPressure::Full` begins.
    pub(super) fn full_bytes(self, maxmemory_bytes: u64) -> u64 {
        maxmemory_bytes.midpoint(self.limit_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn limits(used_mb: u64, gaps_mb: u64, process_mb: u64) -> MemoryLimits {
        let budget =
            MemoryBudget { limit_bytes: 200 * MB, is_container: true, used_bytes: process_mb * MB };
        MemoryLimits::new(MaxMemory::Share(80), budget, used_mb * MB, gaps_mb * MB)
    }

    #[test]
    fn a_number_of_bytes_limits_used_memory_alone() {
        let limits = MemoryLimits::new(MaxMemory::Bytes(7), MemoryBudget::default(), 1 << 40, 0);
        assert_eq!((limits.maxmemory_bytes, limits.evict_bytes, limits.critical_bytes), (7, 7, 0));
    }

    #[test]
    fn scripts_are_limited_by_the_budget_whatever_maxmemory_is() {
        let budget =
            MemoryBudget { limit_bytes: 200 * MB, is_container: true, used_bytes: 11 * MB };
        assert_eq!(MemoryLimits::new(MaxMemory::Bytes(0), budget, MB, 0).script_bytes, 170 << 20);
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
        assert_eq!(
            pressures,
            [MemoryPressure::Low, MemoryPressure::Fragmented, MemoryPressure::Full]
        );
        assert_eq!(limits(100, 85, 185).critical_bytes, 105 << 20);
    }

    #[test]
    fn a_limit_never_becomes_none() {
        assert_eq!(limits(1, 0, 500).evict_bytes, 1);
    }
}
