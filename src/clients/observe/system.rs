//! Statistics of the operating system and the allocator about this process. `Process::sample`
//! collects them. INFO, MEMORY and LATENCY DOCTOR show them. In a simulated node, all are 0.

use base::alloc::AllocatorStats;

#[derive(Clone, Copy, Debug, Default)]
pub struct System {
    pub facts: SystemFacts,
    /// Physical memory of this process in bytes.
    pub rss_bytes: usize,
    /// The value of `used_memory` at the same time, so that ratios are correct.
    pub used_bytes: usize,
    pub allocator: AllocatorStats,
    /// CPU time of the whole process.
    pub cpu: CpuTime,
    /// CPU time of child processes that have ended.
    pub cpu_children: CpuTime,
    /// CPU time of the thread that runs the node.
    pub cpu_main_thread: CpuTime,
}

/// Properties that do not change while the process runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemFacts {
    pub process_id: u32,
    /// Name and release of the system, and the machine type, separated by spaces.
    pub os: &'static str,
    /// Physical memory of the machine in bytes.
    pub total_memory_bytes: u64,
    /// The system call with which the event loop waits (`epoll`, `kqueue`).
    pub multiplexing_api: &'static str,
    /// Returns the size of anonymous huge pages in bytes. This is slow, so only LATENCY DOCTOR uses
    /// it.
    pub huge_page_bytes: Option<fn() -> usize>,
}

/// CPU time in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    /// Time in the kernel.
    pub system_us: u64,
    /// Time in user space.
    pub user_us: u64,
}

/// Compares two memory sizes, where the outer one includes the inner one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Excess {
    /// The outer size divided by the inner size, or 0 without a sample.
    pub ratio: f64,
    /// The outer size minus the inner size.
    pub bytes: i64,
}

impl Excess {
    /// Compares `outer` bytes to `inner` bytes.
    pub fn of(outer: usize, inner: usize) -> Self {
        let ratio = if inner == 0 { 0.0 } else { outer as f64 / inner as f64 };
        Excess { ratio, bytes: outer as i64 - inner as i64 }
    }
}

impl System {
    /// Compares the pages of the allocator to their used part.
    pub fn allocator_frag(&self) -> Excess {
        Excess::of(self.allocator.active, self.allocator.allocated)
    }

    /// Compares the physical memory of the allocator to its pages.
    pub fn allocator_rss(&self) -> Excess {
        Excess::of(self.allocator.resident, self.allocator.active)
    }

    /// Compares the physical memory of the process to that of the allocator.
    pub fn rss_overhead(&self) -> Excess {
        Excess::of(self.rss_bytes, self.allocator.resident)
    }

    /// Compares the physical memory of the process to `used_memory`.
    pub fn fragmentation(&self) -> Excess {
        Excess::of(self.rss_bytes, self.used_bytes)
    }
}
