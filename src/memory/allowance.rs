//! The memory limits of the node. The allowance is the memory of the container or the machine.
//! `maxmemory` is a number of bytes, or a percentage of the allowance. A percentage applies to all
//! memory of the process: keys, clients, the log, copies for a snapshot, and gaps between
//! allocations (fragmentation).
//!
//! The cron samples these sizes. Fast writes can fill a container between two samples. So the node
//! also reads the allocator's statistics after it has allocated a quarter of the remaining memory.
//!
//! The kernel's memory for sockets belongs to the container, too. The node measures it between the
//! samples (`memory/sockets.rs`), and counts its growth like allocations.

use crate::base::alloc;
use crate::clients::Client;
use crate::config::MaxMemory;
use crate::core::{Core, Task};

/// For eviction, gaps between allocations count only up to `used_memory / FRAGMENTATION_PART_MAX`
/// bytes. Evicted keys leave gaps. If all gaps counted, each eviction would lead to the next one.
const FRAGMENTATION_PART_MAX: u64 = 5;

/// The node allocates at least `allowance / CHECK_PART` bytes before an extra memory check.
const CHECK_PART: u64 = 256;

/// At `Pressure::Full`, the node evicts `used_memory / SHED_PART` bytes if defragmentation fails.
const SHED_PART: usize = 16;

/// If `maxmemory` is a number of bytes, scripts leave `allowance / RESERVE_PART` bytes free.
const RESERVE_PART: u64 = 10;

/// A client with at least this many bytes may always be closed to free memory.
const LARGE_CLIENT_BYTES: usize = 64 << 10;

/// Smaller clients are closed only while the backlog of all clients exceeds
/// `maxmemory / BACKLOG_PART` bytes.
const BACKLOG_PART: u64 = 32;

/// So many clients that do not read are a flood, and not some slow readers of large values.
const STALLED_CLIENTS_MAX: usize = 64;

/// Sockets are throttled while their queues hold more than `maxmemory / SOCKETS_PART` bytes.
const SOCKETS_PART: u64 = 32;

/// The kernel's memory for a connected socket with empty queues.
const SOCKET_STATE_BYTES: usize = 4096;

/// The memory limit of the process, and its current memory.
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

/// How close the process is to the allowance. All gaps count.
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
pub(crate) struct Watch {
    /// The memory of the process outside the allocator, without `socket_bytes`.
    other_bytes: u64,
    /// The kernel's memory for the queues of the sockets of clients.
    socket_bytes: u64,
    /// The limits are computed again when `alloc::thread_demand` passes this value.
    check_at: Option<i64>,
    /// The same for a running script, whatever `maxmemory` is.
    script_check_at: i64,
    /// A reduced limit for eviction. Applies only during `Pressure::Full`.
    shed_to_bytes: Option<usize>,
}

impl Watch {
    /// The memory of the process outside the allocator.
    fn foreign_bytes(&self) -> u64 {
        self.other_bytes + self.socket_bytes
    }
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
    /// A script gets an error if it would raise `used_memory` above this size. 0 means no limit.
    pub script_bytes: usize,
    /// What the node must do besides eviction.
    pub pressure: Pressure,
}

impl MemoryLimits {
    /// Computes the limits. `used` is `used_memory`. `gaps` is the free memory between allocations.
    fn new(maxmemory: MaxMemory, allowance: Allowance, used: u64, gaps: u64) -> Self {
        let share = match maxmemory {
            MaxMemory::Bytes(bytes) => {
                let evict_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
                let others = allowance.held_bytes.saturating_sub(used);
                let script_bytes = match allowance.bytes {
                    0 => 0,
                    all => (all - all / RESERVE_PART).saturating_sub(others).max(1) as usize,
                };
                let maxmemory_bytes = bytes;
                return MemoryLimits {
                    maxmemory_bytes,
                    evict_bytes,
                    script_bytes,
                    ..Self::default()
                };
            }
            MaxMemory::Share(percent) => allowance.share(percent),
        };
        let uncounted = gaps.saturating_sub(used / FRAGMENTATION_PART_MAX);
        let left = |bytes: u64, uncounted: u64| {
            let others = allowance.held_bytes.saturating_sub(used + uncounted);
            usize::try_from(bytes.saturating_sub(others).max(1)).unwrap_or(0)
        };
        let full = share.midpoint(allowance.bytes);
        // When gaps make the process grow, writes are refused above `full`. Clients are closed only
        // above `last`, so a writing client first gets an error and can retry.
        let last = full.midpoint(allowance.bytes);
        let critical_bytes = left(full, uncounted).min(left(last, 0));
        MemoryLimits {
            maxmemory_bytes: share,
            evict_bytes: left(share, uncounted),
            critical_bytes,
            script_bytes: critical_bytes,
            pressure: match allowance.held_bytes {
                held if held > full => Pressure::Full,
                held if held > share && uncounted > 0 => Pressure::Gaps,
                _ => Pressure::Low,
            },
        }
    }
}

impl Allowance {
    fn share(self, percent: u8) -> u64 {
        self.bytes / 100 * u64::from(percent)
    }
}

impl Core {
    /// Returns `maxmemory` in bytes. 0 means no limit.
    pub fn maxmemory_bytes(&self) -> u64 {
        match self.config.maxmemory {
            MaxMemory::Bytes(bytes) => bytes,
            MaxMemory::Share(percent) => self.memory.allowance.share(percent),
        }
    }

    /// Stores a sample of the allowance. `self.stats.system` must be a sample of the same moment.
    pub fn note_allowance(&mut self, allowance: Allowance) {
        self.memory.allowance = allowance;
        let known = self.stats.system.allocator.resident as u64;
        let watch = &mut self.memory.watch;
        watch.other_bytes = allowance.held_bytes.saturating_sub(known + watch.socket_bytes);
    }

    /// Whether the kernel's memory for sockets counts for `maxmemory`.
    #[inline]
    pub fn limits_sockets(&self) -> bool {
        matches!(self.config.maxmemory, MaxMemory::Share(_))
    }

    /// Returns how much of `maxmemory` a socket with empty queues takes, in bytes.
    pub fn socket_state_bytes(&self) -> usize {
        if self.limits_sockets() { SOCKET_STATE_BYTES } else { 0 }
    }

    /// Returns how many bytes one write may add to the queues of the kernel. `None` means no limit.
    /// One socket gets a quarter of the remaining budget, so that others find room, too.
    #[inline]
    pub fn socket_room(&self) -> Option<usize> {
        let budget = self.memory.limits.maxmemory_bytes / SOCKETS_PART;
        let room = budget.saturating_sub(self.memory.watch.socket_bytes) / 4;
        self.limits_sockets().then_some(room as usize)
    }

    /// Notes that the kernel's memory for a socket has changed from `before` to `now` bytes.
    pub fn note_socket_bytes(&mut self, before: usize, now: usize) {
        let watch = &mut self.memory.watch;
        watch.socket_bytes = watch.socket_bytes + now as u64 - before as u64;
        if let Some(at) = &mut watch.check_at {
            *at -= now.saturating_sub(before) as i64;
        }
    }

    /// Computes the limits again. Call this after the memory of the process was sampled, and after
    /// `maxmemory` has changed.
    pub fn update_memory_limits(&mut self) {
        let used = alloc::used_memory() as u64;
        let pages = self.stats.system.allocator;
        let gaps = pages.active.saturating_sub(pages.allocated) as u64;
        let watch = &mut self.memory.watch;
        // Free pages do not count, because `plan_memory_check` returns them to the system.
        let held_bytes = watch.foreign_bytes() + (pages.active + pages.metadata) as u64;
        let allowance = Allowance { held_bytes, ..self.memory.allowance };
        let mut limits = MemoryLimits::new(self.config.maxmemory, allowance, used, gaps);
        watch.shed_to_bytes.take_if(|_| limits.pressure != Pressure::Full);
        limits.evict_bytes = limits.evict_bytes.min(watch.shed_to_bytes.unwrap_or(usize::MAX));
        let before = std::mem::replace(&mut self.memory.limits, limits);
        self.clients.reply_limits.set_used_memory_max(limits.critical_bytes);
        self.scripts.limits.set_used_memory_max(limits.script_bytes);
        self.plan_memory_check(held_bytes);
        self.defrag_under_pressure(before.pressure);
    }

    /// Sets how much the node may allocate before the next memory check. Also releases free pages
    /// if the memory of the process, including free pages, exceeds the threshold of
    /// `Pressure::Full`. `held_bytes` is the memory of the process without free pages.
    fn plan_memory_check(&mut self, held_bytes: u64) {
        let memory = &mut self.memory;
        if let MaxMemory::Bytes(_) = self.config.maxmemory {
            memory.watch.check_at = None;
            return;
        }
        let full = memory.limits.maxmemory_bytes.midpoint(memory.allowance.bytes);
        let with_free_pages =
            memory.watch.foreign_bytes() + self.stats.system.allocator.resident as u64;
        let room = full.checked_sub(with_free_pages).unwrap_or_else(|| {
            alloc::purge();
            full.saturating_sub(held_bytes)
        });
        let step = (room / 4).max(memory.allowance.bytes / CHECK_PART);
        memory.watch.check_at = Some(alloc::thread_demand().saturating_add_unsigned(step));
    }

    /// Computes the limits again if the allocations have passed `check_at`. The process can grow
    /// while `used_memory` stays the same, because new values may be too large for the gaps.
    /// `running` is the client that is taken out.
    #[inline]
    pub(crate) fn watch_memory(&mut self, running: Option<&mut Client>) {
        if self.is_memory_check_due() {
            self.check_memory(running);
        }
    }

    /// Whether the node has allocated so much that the limits must be computed again.
    #[inline]
    pub fn is_memory_check_due(&self) -> bool {
        self.memory.watch.check_at.is_some_and(|at| alloc::thread_demand() > at)
    }

    /// Keeps the limits up to date while a script runs. The cron does not run meanwhile, but the
    /// script can leave gaps and free pages.
    pub fn watch_script_memory(&mut self) {
        let (demand, allowance) = (alloc::thread_demand(), self.memory.allowance.bytes);
        if allowance == 0 || demand < self.memory.watch.script_check_at {
            return;
        }
        self.memory.watch.script_check_at = demand.saturating_add_unsigned(allowance / CHECK_PART);
        // The turn, which unmaps freed blocks, does not end during the script.
        let _ = alloc::take_freed();
        self.ask_allocator();
        let resident =
            self.memory.watch.foreign_bytes() + self.stats.system.allocator.resident as u64;
        if resident > allowance - allowance / RESERVE_PART {
            alloc::purge();
        }
    }

    /// The replies of one turn can fill a container, so clients are closed within the turn.
    #[cold]
    fn check_memory(&mut self, mut running: Option<&mut Client>) {
        self.ask_allocator();
        let freed = self.limit_clients_share(running.as_deref_mut());
        self.relieve_memory(freed, running);
    }

    /// Reads the allocator's statistics, and computes the limits again.
    #[cold]
    pub(crate) fn ask_allocator(&mut self) {
        self.stats.system.allocator = alloc::stats();
        self.update_memory_limits();
    }

    /// Lowers the limit for eviction at `Pressure::Full`. Call this if defragmentation gains
    /// nothing. Without the lower limit, a cache would refuse writes forever.
    pub(crate) fn shed_keys_if_full(&mut self) {
        if self.memory.limits.pressure == Pressure::Full {
            let used = alloc::used_memory().max(1);
            self.memory.watch.shed_to_bytes = Some(used - used / SHED_PART);
        }
    }

    /// Limits the memory of all clients to half of `evict_bytes` while `used_memory` exceeds
    /// `evict_bytes`. Closes the largest clients first. Without this limit, unread replies could
    /// cause the eviction of all keys. This function visits all clients, so it does not run for
    /// each command. It does nothing if `maxmemory` is a number of bytes. Returns the memory of the
    /// closed clients.
    pub fn limit_clients_share(&mut self, mut running: Option<&mut Client>) -> usize {
        let limits = self.memory.limits;
        if limits.critical_bytes == 0 || alloc::used_memory() <= limits.evict_bytes {
            return 0;
        }
        let freed = self.close_stalled_clients(running.as_deref_mut());
        let excess =
            self.sum(Client::held_bytes, running.as_deref()).saturating_sub(limits.evict_bytes / 2);
        freed
            + self.close_largest_clients(excess, (Client::held_bytes, LARGE_CLIENT_BYTES), running)
    }

    /// Limits a flood of clients that do not read to `maxmemory / BACKLOG_PART` bytes. Returns the
    /// memory of the closed clients.
    fn close_stalled_clients(&mut self, running: Option<&mut Client>) -> usize {
        let sizes = self.clients.in_order(running.as_deref()).map(Client::stalled_bytes);
        let stalled = sizes.filter(|&bytes| bytes > 0);
        let (count, bytes) = stalled.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
        if count <= STALLED_CLIENTS_MAX {
            return 0;
        }
        let kept = (self.memory.limits.maxmemory_bytes / BACKLOG_PART) as usize;
        self.close_newest_clients(bytes.saturating_sub(kept), Client::stalled_bytes, running)
    }

    /// Closes the clients that hold the most memory, before the kernel ends the process. Unread
    /// replies can grow despite eviction and refused writes. `freed` bytes belong to clients that
    /// are about to be closed. This function does nothing if `maxmemory` is a number of bytes.
    #[inline]
    pub fn relieve_memory(&mut self, freed: usize, running: Option<&mut Client>) {
        let critical = self.memory.limits.critical_bytes;
        if critical > 0
            && let excess @ 1.. = alloc::used_memory().saturating_sub(critical + freed)
        {
            self.shed_clients(excess, running);
        }
    }

    /// Many small clients can fill a container, too. Those with a backlog are closed. The others
    /// only lose their empty buffers.
    #[cold]
    fn shed_clients(&mut self, excess: usize, mut running: Option<&mut Client>) {
        let large = (Client::held_bytes as _, LARGE_CLIENT_BYTES);
        let freed = self.close_largest_clients(excess, large, running.as_deref_mut());
        let Some(excess) = excess.checked_sub(freed) else { return };
        let kept = (self.memory.limits.maxmemory_bytes / BACKLOG_PART) as usize;
        let surplus = self.sum(Client::backlog_bytes, running.as_deref()).saturating_sub(kept);
        self.close_newest_clients(excess.min(surplus), Client::backlog_bytes, running);
        self.tasks.push(Task::FreeEmptyBuffers);
    }

    fn sum(&self, size: fn(&Client) -> usize, running: Option<&Client>) -> usize {
        self.clients.in_order(running).map(size).sum()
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
    fn scripts_are_limited_by_the_allowance_whatever_maxmemory_is() {
        let allowance = Allowance { bytes: 200 * MB, is_container: true, held_bytes: 11 * MB };
        assert_eq!(
            MemoryLimits::new(MaxMemory::Bytes(0), allowance, MB, 0).script_bytes,
            170 << 20
        );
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
        core.stats.system.allocator.active = 95 << 30;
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
