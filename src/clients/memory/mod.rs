//! Memory management. [`Memory`] owns the limits, the state of eviction and defragmentation, and
//! the accounting of the kernel's socket buffers.
//!
//! The [`MemoryBudget`] is the memory of the container or the machine, and `maxmemory` is either a
//! number of bytes or a percentage of that budget. A number limits `used_memory`, which is what the
//! node's threads have allocated. A percentage limits the whole process, including clients, the
//! log, copies made for a snapshot, sockets and fragmentation. With a percentage, the node
//! escalates as the process grows:
//!
//! | the process is above | the node |
//! |---|---|
//! | `maxmemory` | evicts keys, limits clients, and defragments ([`MemoryPressure::Fragmented`]) |
//! | halfway to the budget | refuses writes ([`MemoryPressure::Full`]), and closes clients |
//!
//! All limits are computed in one place ([`MemoryLimits`]), from the latest sample that the cron
//! has taken. Because fast writes can fill a container between two samples, the node also rereads
//! the allocator's statistics whenever it has allocated a quarter of the remaining memory.
//!
//! `eviction` evicts keys and clients, `defrag` schedules defragmentation, `sockets` limits kernel
//! memory, and `usage` provides the statistics for INFO and MEMORY STATS. Allocations are counted
//! in `base/alloc.rs`.

pub mod defrag;
mod eviction;
mod limits;
mod sockets;
mod usage;

use std::cell::RefCell;
use std::sync::Arc;

use base::alloc::{self, AllocatorStats};
use base::resp::ReplyLimits;
use config::Config;

use self::defrag::Defrag;
pub use self::eviction::{counted_bytes, eviction_policies};
use self::limits::RESERVE_DIVISOR;
pub use self::limits::{MemoryBudget, MemoryLimits, MemoryPressure};
use self::sockets::Sockets;
pub use self::usage::{DbOverhead, MemoryUsage};

/// The node allocates at least `budget / CHECK_DIVISOR` bytes before an extra check.
const CHECK_DIVISOR: u64 = 256;

/// The memory limits of a node, and the state of the mechanisms that enforce them.
#[derive(Debug, Default)]
pub struct Memory {
    budget: MemoryBudget,
    limits: MemoryLimits,
    /// The limits that long replies and scripts check while they grow.
    reply_limits: Arc<ReplyLimits>,
    script_limits: Arc<ReplyLimits>,
    /// The memory of the process outside the allocator, without the queues of sockets.
    other_bytes: u64,
    /// The limits are computed again when `alloc::thread_demand` passes this value.
    check_at: Option<i64>,
    /// Like `check_at`, for a running script. This applies to any kind of `maxmemory`.
    script_check_at: i64,
    /// A reduced limit for eviction. Applies only during `MemoryPressure::Full`.
    shed_to_bytes: Option<usize>,
    /// Whether the last eviction reached its time limit.
    is_evicting: bool,
    defrag: Defrag,
    sockets: Sockets,
    /// `used_memory` before the first client connected. 0 before the first sample.
    startup_bytes: usize,
    peak_bytes: usize,
    peak_s: u64,
    /// Memory of incomplete packets from the cluster bus.
    bus_input_bytes: usize,
    /// The databases with keys at their last count.
    dbs: RefCell<Vec<DbOverhead>>,
}

impl Memory {
    pub fn new(reply_limits: Arc<ReplyLimits>, script_limits: Arc<ReplyLimits>) -> Self {
        Memory { reply_limits, script_limits, ..Memory::default() }
    }

    pub fn budget(&self) -> MemoryBudget {
        self.budget
    }

    #[inline]
    pub fn limits(&self) -> &MemoryLimits {
        &self.limits
    }

    /// Returns `maxmemory` in bytes, even before a change of the directive is applied. 0 means no
    /// limit.
    pub fn maxmemory_bytes(&self, config: &Config) -> u64 {
        self.budget.resolve(config.maxmemory)
    }

    /// Computes the limits from a sample of the system. Without `budget`, the last one applies.
    pub fn on_sample(
        &mut self,
        config: &Config,
        pages: &AllocatorStats,
        budget: Option<MemoryBudget>,
    ) {
        self.sockets.on_sample();
        if let Some(budget) = budget {
            let known = pages.resident as u64 + self.sockets.queued_bytes();
            self.budget = budget;
            self.other_bytes = budget.used_bytes.saturating_sub(known);
        }
        self.compute_limits(config, pages);
    }

    /// Whether the node has allocated so much that [`Memory::refresh`] must run. The process can
    /// grow while `used_memory` stays constant, because new values may not fit into the freed
    /// space.
    #[inline]
    pub fn is_check_due(&self) -> bool {
        self.check_at.is_some_and(|at| alloc::thread_demand() > at)
    }

    /// Reads the allocator's statistics into `pages`, and computes the limits again.
    #[cold]
    pub fn refresh(&mut self, config: &Config, pages: &mut AllocatorStats) {
        *pages = alloc::stats();
        self.compute_limits(config, pages);
    }

    /// Keeps the limits up to date during a script, which blocks the cron but can still cause
    /// fragmentation and free pages.
    pub fn poll_in_script(&mut self, config: &Config, pages: &mut AllocatorStats) {
        let demand = alloc::thread_demand();
        let budget = self.budget.limit_bytes;
        if budget == 0 || demand < self.script_check_at {
            return;
        }
        self.script_check_at = demand.saturating_add_unsigned(budget / CHECK_DIVISOR);

        // Freed blocks are normally unmapped at the end of a turn, which the script delays.
        let _ = alloc::take_freed();
        self.refresh(config, pages);
        if self.non_allocator_bytes() + pages.resident as u64 > budget - budget / RESERVE_DIVISOR {
            alloc::purge();
        }
    }

    /// The memory of the process outside the allocator.
    fn non_allocator_bytes(&self) -> u64 {
        self.other_bytes + self.sockets.queued_bytes()
    }

    /// Recomputes the limits from the allocator's statistics, publishes them to replies and
    /// scripts, and starts defragmentation if the pressure calls for it.
    fn compute_limits(&mut self, config: &Config, pages: &AllocatorStats) {
        // Fragmentation: the unused space in pages that hold at least one allocation.
        let gaps = pages.active.saturating_sub(pages.allocated) as u64;
        // Free pages do not count, because `plan_check` returns them to the system.
        let used_bytes = self.non_allocator_bytes() + (pages.active + pages.metadata) as u64;
        let budget = MemoryBudget { used_bytes, ..self.budget };
        let mut limits =
            MemoryLimits::new(config.maxmemory, budget, alloc::used_memory() as u64, gaps);
        if limits.pressure != MemoryPressure::Full {
            self.shed_to_bytes = None;
        }
        limits.evict_bytes = limits.evict_bytes.min(self.shed_to_bytes.unwrap_or(usize::MAX));

        let before = std::mem::replace(&mut self.limits, limits);
        self.reply_limits.set_used_memory_max(limits.critical_bytes);
        self.script_limits.set_used_memory_max(limits.script_bytes);
        self.check_at =
            if limits.is_share() { Some(self.plan_check(pages, used_bytes)) } else { None };
        self.defrag_under_pressure(config, pages, before.pressure);
    }

    /// Returns the next value of `check_at`. Also releases free pages if they would take the
    /// process to `MemoryPressure::Full`. `used_bytes` is the memory of the process without free
    /// pages.
    fn plan_check(&self, pages: &AllocatorStats, used_bytes: u64) -> i64 {
        let full = self.budget.full_bytes(self.limits.maxmemory_bytes);
        let with_free_pages = self.non_allocator_bytes() + pages.resident as u64;
        let room = full.checked_sub(with_free_pages).unwrap_or_else(|| {
            alloc::purge();
            full.saturating_sub(used_bytes)
        });
        let step = (room / 4).max(self.budget.limit_bytes / CHECK_DIVISOR);
        alloc::thread_demand().saturating_add_unsigned(step)
    }
}

#[cfg(test)]
mod tests {
    use config::MaxMemory;
    use storage::keyspace::Keyspace;
    use storage::keyspace::eviction::EvictionOutcome;

    use super::*;

    #[test]
    fn a_full_node_refuses_writes_and_defragments_until_it_has_room() {
        let (mut memory, mut keyspace) = (Memory::default(), Keyspace::new(1, false));
        let config = Config { maxmemory: MaxMemory::Share(80), ..Config::default() };
        let mut pages = AllocatorStats { active: 95 << 30, ..AllocatorStats::default() };
        let budget = MemoryBudget { limit_bytes: 100 << 30, ..MemoryBudget::default() };
        memory.on_sample(&config, &pages, Some(budget));
        assert_eq!(
            memory.evict_keys(&config, &mut keyspace, 0, false, &mut |_| {}),
            EvictionOutcome::Failed
        );
        assert_eq!(memory.defrag().percent() > 0, alloc::FINDS_SPARSE_SLABS);
        memory.refresh(&config, &mut pages);
        assert_eq!(
            memory.evict_keys(&config, &mut keyspace, 0, false, &mut |_| {}),
            EvictionOutcome::Enough
        );
    }
}
