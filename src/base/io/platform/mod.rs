//! The system calls that differ between Linux and macOS.
//!
//! `linux.rs` and `macos.rs` have the same functions, and `linux.rs` documents their contracts.
//! Where macOS can do with plain POSIX calls, the code is in `posix.rs`, so that it is also tested
//! on Linux. None of these functions is simulated.

#![allow(unsafe_code)]

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(any(test, target_os = "macos"))]
mod posix;
#[cfg(test)]
mod tests;

use std::time::Duration;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::*;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("redis-rust runs only on Linux and macOS");

/// Whether the system has CPU affinity, socket marks, an OOM score and `/proc`.
pub const IS_LINUX: bool = cfg!(target_os = "linux");

/// The memory of a socket's queues in the kernel, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketBytes {
    /// Input that the node has not read.
    pub input: usize,
    /// Output that the peer has not taken.
    pub output: usize,
}

/// The CPU time that a thread has used, in the kernel and outside of it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadTimes {
    pub system: Duration,
    pub user: Duration,
}

/// Returns the physical memory of the machine, or 0 if the system does not provide it.
pub fn total_memory_bytes() -> u64 {
    // SAFETY: sysconf only reads a number of the system.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).unwrap_or(0) * page_bytes() as u64
}

fn page_bytes() -> usize {
    // SAFETY: sysconf only reads a constant of the system.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).unwrap_or(4096)
}

/// Reads a clock through the C library. In a static binary, rustix cannot find the vDSO, and would
/// make a system call for every reading.
#[inline]
fn read_clock_us(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`.
    let status = unsafe { libc::clock_gettime(clock, &mut time) };
    assert_eq!(status, 0, "the system has this clock");
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}
