//! The memory that the node may use. `maxmemory` is a number of bytes, or a percentage of the
//! memory that the process may have. A percentage applies to all memory of the process: keys,
//! clients, the log, copies for a snapshot, and gaps between allocations. The cron samples these
//! sizes. Fast writes can fill a container between two samples. So the node also asks the allocator
//! whenever half of the remaining room may be used up.

use super::Core;
use crate::base::alloc;
use crate::config::MaxMemory;

/// For eviction, gaps between allocations count only up to this part of the used memory: 5 means a
/// fifth. Evicted keys leave gaps. If all gaps counted, each eviction would lead to the next one.
const FRAGMENTATION_PART_MAX: u64 = 5;

/// Between two questions to the allocator, at least this part of the allowance is allocated.
const CHECK_PART: u64 = 256;

/// The part of the used memory that is evicted if defragmentation cannot help a full node.
const SHED_PART: usize = 16;

/// Clients with less memory than this are not closed, because that would not help.
const LARGE_CLIENT_BYTES: usize = 64 << 10;

/// The memory that the process may have, and the memory that it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowance {
    /// The limit of the process's control group, or the memory of the machine. 0 if unknown.
    pub bytes: u64,
    /// Whether a control group limits the memory, as in a container.
    pub is_container: bool,
    /// The memory that the process has now. Cached files do not count, because the kernel can drop
    /// them at any time.
    pub held_bytes: u64,
}

/// How near the memory of the process, with all gaps, is to the allowance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pressure {
    /// Eviction is enough, or `maxmemory` is a number of bytes.
    #[default]
    Low,
    /// Gaps keep the process above `maxmemory`. The node defragments.
    Gaps,
    /// The process is nearer to the allowance than to `maxmemory`. The node also refuses writes.
    Full,
}

/// The state between two computations of the limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Watch {
    /// The held memory that the allocator does not know, for example buffers of the kernel.
    foreign_bytes: u64,
    /// The limits are computed again when `alloc::thread_demand` passes this value.
    check_at: Option<i64>,
    /// A lower limit for eviction, which applies as long as the node is full.
    shed_to_bytes: Option<usize>,
}

/// The limits for `used_memory` that follow from `maxmemory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimits {
    /// `maxmemory` in bytes, as INFO shows it. 0 means no limit.
    pub maxmemory_bytes: u64,
    /// If `used_memory` is above this size, keys are evicted. If that does not free enough memory,
    /// commands that may need more are refused. 0 means no limit.
    pub evict_bytes: usize,
    /// If `used_memory` is above this size, the clients that hold the most memory are closed. 0
    /// means no limit.
    pub critical_bytes: usize,
    /// What the node must do besides eviction.
    pub pressure: Pressure,
}

impl MemoryLimits {
    /// Computes the limits. `used` is the node's own memory, and `gaps` is memory between
    /// allocations that only new allocations can use.
    fn new(maxmemory: MaxMemory, allowance: Allowance, used: u64, gaps: u64) -> Self {
        let percent = match maxmemory {
            MaxMemory::Bytes(bytes) => {
                let evict_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
                return MemoryLimits { maxmemory_bytes: bytes, evict_bytes, ..Self::default() };
            }
            MaxMemory::Share(percent) => u64::from(percent),
        };
        let share = allowance.bytes / 100 * percent;
        let uncounted = gaps.saturating_sub(used / FRAGMENTATION_PART_MAX);
        let left = |bytes: u64, uncounted: u64| {
            let others = allowance.held_bytes.saturating_sub(used + uncounted);
            usize::try_from(bytes.saturating_sub(others).max(1)).unwrap_or(0)
        };
        let full = share.midpoint(allowance.bytes);
        // Gaps close clients later than they stop writes. So a writer gets an error and can retry.
        let last = full.midpoint(allowance.bytes);
        MemoryLimits {
            maxmemory_bytes: share,
            evict_bytes: left(share, uncounted),
            critical_bytes: left(full, uncounted).min(left(last, 0)),
            pressure: match allowance.held_bytes {
                held if held > full => Pressure::Full,
                held if held > share && uncounted > 0 => Pressure::Gaps,
                _ => Pressure::Low,
            },
        }
    }
}

impl Core {
    /// Stores a sample of the allowance. `self.system` must be a sample of the same moment.
    pub fn note_allowance(&mut self, allowance: Allowance) {
        self.memory.allowance = allowance;
        let known = self.system.allocator.resident as u64;
        self.memory.watch.foreign_bytes = allowance.held_bytes.saturating_sub(known);
    }

    /// Computes the limits again. Call this after the memory of the process was sampled, and after
    /// `maxmemory` has changed.
    pub fn update_memory_limits(&mut self) {
        let used = alloc::used_memory() as u64;
        let pages = self.system.allocator;
        let gaps = pages.active.saturating_sub(pages.allocated) as u64;
        let watch = &mut self.memory.watch;
        // Free pages do not count, because `plan_memory_check` returns them in time.
        let held_bytes = watch.foreign_bytes + (pages.active + pages.metadata) as u64;
        let allowance = Allowance { held_bytes, ..self.memory.allowance };
        let mut limits = MemoryLimits::new(self.config.maxmemory, allowance, used, gaps);
        watch.shed_to_bytes.take_if(|_| limits.pressure != Pressure::Full);
        limits.evict_bytes = limits.evict_bytes.min(watch.shed_to_bytes.unwrap_or(usize::MAX));
        let before = std::mem::replace(&mut self.memory.limits, limits);
        self.clients.reply_limits.set_used_memory_max(limits.critical_bytes);
        self.plan_memory_check(held_bytes);
        self.defrag_under_pressure(before.pressure);
    }

    /// Decides how much the node may allocate before it computes the limits again. Returns free
    /// pages to the system if they take the remaining room. `held_bytes` is without these pages.
    fn plan_memory_check(&mut self, held_bytes: u64) {
        let memory = &mut self.memory;
        if let MaxMemory::Bytes(_) = self.config.maxmemory {
            memory.watch.check_at = None;
            return;
        }
        let full = memory.limits.maxmemory_bytes.midpoint(memory.allowance.bytes);
        let with_free_pages = memory.watch.foreign_bytes + self.system.allocator.resident as u64;
        let room = full.checked_sub(with_free_pages).unwrap_or_else(|| {
            alloc::purge();
            full.saturating_sub(held_bytes)
        });
        let step = (room / 2).max(memory.allowance.bytes / CHECK_PART);
        memory.watch.check_at = Some(alloc::thread_demand().saturating_add_unsigned(step));
    }

    /// Computes the limits again if much memory was allocated. `used_memory` does not show this
    /// growth if new values do not fit into the gaps of evicted or replaced values.
    #[inline]
    pub(super) fn watch_memory(&mut self) {
        if self.memory.watch.check_at.is_some_and(|at| alloc::thread_demand() > at) {
            self.ask_allocator();
        }
    }

    /// Computes the limits from new figures of the allocator.
    #[cold]
    pub(super) fn ask_allocator(&mut self) {
        self.system.allocator = alloc::stats();
        self.update_memory_limits();
    }

    /// Lets a full node evict some more keys. Call this if defragmentation gains nothing.
    /// Otherwise, a cache would refuse writes forever.
    pub(super) fn shed_keys_if_full(&mut self) {
        if self.memory.limits.pressure == Pressure::Full {
            let used = alloc::used_memory().max(1);
            self.memory.watch.shed_to_bytes = Some(used - used / SHED_PART);
        }
    }

    /// Closes the clients that hold the most memory, if memory is short and clients hold more than
    /// half of it. Otherwise, the replies that clients do not read could lead to the eviction of
    /// all keys. This function visits all clients, so it does not run for each command. It does
    /// nothing if `maxmemory` is a number of bytes.
    pub fn limit_clients_share(&mut self) {
        let limits = self.memory.limits;
        if limits.critical_bytes > 0 && alloc::used_memory() > limits.evict_bytes {
            let excess = self.client_totals(None).bytes.saturating_sub(limits.evict_bytes / 2);
            if excess > 0 {
                self.close_largest_clients(excess, LARGE_CLIENT_BYTES, None);
            }
        }
    }

    /// Closes the clients that hold the most memory, before the kernel ends the process. Eviction
    /// and refused writes do not stop a client that requests much data and does not read it. This
    /// function does nothing if `maxmemory` is a number of bytes.
    #[inline]
    pub fn relieve_memory(&mut self) {
        let critical = self.memory.limits.critical_bytes;
        if critical > 0 {
            let used = alloc::used_memory();
            if used > critical {
                self.close_largest_clients(used - critical, LARGE_CLIENT_BYTES, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn limits(used_mb: u64, gaps_mb: u64, held_mb: u64) -> MemoryLimits {
        let allowance = Allowance { bytes: 200 * MB, is_container: true, held_bytes: held_mb * MB };
        MemoryLimits::new(MaxMemory::Share(80), allowance, used_mb * MB, gaps_mb * MB)
    }

    #[test]
    fn a_number_of_bytes_limits_used_memory_alone() {
        let limits = MemoryLimits::new(MaxMemory::Bytes(7), Allowance::default(), 1 << 40, 0);
        assert_eq!((limits.maxmemory_bytes, limits.evict_bytes, limits.critical_bytes), (7, 7, 0));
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
        // Only a fifth of the used memory counts, however much was evicted.
        let gappy = limits(100, 90, 190);
        assert_eq!(gappy.evict_bytes, 140 << 20);
    }

    #[test]
    fn all_gaps_count_near_the_allowance() {
        let pressures = [50, 70, 85].map(|gaps| limits(100, gaps, 100 + gaps).pressure);
        assert_eq!(pressures, [Pressure::Low, Pressure::Gaps, Pressure::Full]);
        assert_eq!(limits(100, 85, 185).critical_bytes, 105 << 20);
    }

    #[test]
    fn a_full_node_refuses_writes_and_defragments_until_it_has_room() {
        use crate::keyspace::eviction::Evicted;

        let mut core = Core::new(Default::default(), Vec::new(), Default::default());
        core.config.maxmemory = MaxMemory::Share(80);
        core.memory.allowance.bytes = 100 << 30;
        core.system.allocator.active = 95 << 30;
        core.update_memory_limits();
        assert_eq!(core.evict(None), Evicted::Failed);
        assert_eq!(core.defrag.percent > 0, alloc::FINDS_SPARSE_SLABS);
        core.ask_allocator();
        assert_eq!(core.evict(None), Evicted::Enough);
    }

    #[test]
    fn a_limit_never_becomes_none() {
        assert_eq!(limits(1, 0, 500).evict_bytes, 1);
    }
}
