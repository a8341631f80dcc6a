//! The implementation for macOS. See `linux.rs` for what each function does.

use std::ffi::c_int;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::SocketAddr as UnixAddress;
use std::time::Duration;
use std::{mem, ptr};

use nix::errno::Errno;
use socket2::Socket;

use super::posix::truncate_slices;
pub use super::posix::{accept, bind_listener, file_origin, remap, stream_socket};
use super::{SocketBytes, ThreadTimes};
use crate::io::disk::Advice;

/// Longer reads and writes fail with EINVAL, whereas Linux shortens them.
const TRANSFER_BYTES_MAX: usize = c_int::MAX as usize;

// Options of <netinet/tcp.h> that the libc crate lacks.
const TCP_CONNECTIONTIMEOUT: c_int = 0x20;
const TCP_RXT_CONNDROPTIME: c_int = 0x80;
const TCP_NOTSENT_LOWAT: c_int = 0x201;

// ---- threads and clocks

/// `nice` would act on the whole process, including the event loop.
pub fn lower_priority() {
    // SAFETY: the call takes only integers.
    unsafe { libc::pthread_set_qos_class_self_np(libc::qos_class_t::QOS_CLASS_UTILITY, 0) };
}

/// macOS has no CPU affinity, so a configuration with a CPU list is refused.
pub fn pin_thread(cpulist: Option<&[u8]>) {
    debug_assert!(cpulist.is_none());
}

pub fn thread_times() -> ThreadTimes {
    // SAFETY: the structure consists of integers, and the kernel writes at most `count` of them.
    let info = unsafe {
        let mut info: libc::thread_basic_info = mem::zeroed();
        let mut count = libc::THREAD_BASIC_INFO_COUNT;
        let thread = libc::pthread_mach_thread_np(libc::pthread_self());
        libc::thread_info(thread, libc::THREAD_BASIC_INFO as _, (&raw mut info).cast(), &mut count);
        info
    };

    let duration = |time: libc::time_value_t| {
        Duration::new(time.seconds as u64, time.microseconds as u32 * 1000)
    };
    ThreadTimes { system: duration(info.system_time), user: duration(info.user_time) }
}

/// This clock is `mach_continuous_time`. The one behind `Instant` stops while the Mac sleeps.
pub fn since_boot_us() -> u64 {
    super::read_clock_us(libc::CLOCK_MONOTONIC_RAW)
}

// ---- the process

pub fn daemonize() -> io::Result<()> {
    // The libc crate omits this function, because Apple recommends launchd instead.
    unsafe extern "C" {
        fn daemon(keeps_directory: c_int, keeps_output: c_int) -> c_int;
    }

    // SAFETY: the call takes only integers.
    Errno::result(unsafe { daemon(1, 0) })?;
    Ok(())
}

/// macOS has no transparent huge pages.
pub fn disable_huge_pages() -> bool {
    true
}

pub fn resident_bytes() -> usize {
    // SAFETY: the structure consists of integers, and the kernel writes at most `size` bytes.
    unsafe {
        let mut info: libc::proc_taskinfo = mem::zeroed();
        let size = size_of_val(&info) as c_int;
        libc::proc_pidinfo(libc::getpid(), libc::PROC_PIDTASKINFO, 0, (&raw mut info).cast(), size);
        info.pti_resident_size as usize
    }
}

/// `setrlimit` accepts more than `kern.maxfilesperproc`, but opening that many files fails.
pub fn open_files_max() -> u64 {
    let name = c"kern.maxfilesperproc".as_ptr();
    let mut count = c_int::MAX;
    let mut size = size_of_val(&count);
    // SAFETY: `name` ends with NUL, and the kernel writes at most `size` bytes to `count`.
    unsafe { libc::sysctlbyname(name, (&raw mut count).cast(), &mut size, ptr::null_mut(), 0) };
    count as u64
}

// ---- files

pub fn write_file(mut file: &File, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    file.write_vectored(&truncate_slices(slices, TRANSFER_BYTES_MAX))
}

pub fn advise(file: &File, advice: Advice, start: u64, bytes: NonZeroU64) -> io::Result<()> {
    match advice {
        // The next fsync does all the work.
        Advice::StartWriteback | Advice::FinishWriteback | Advice::Uncache => Ok(()),
        Advice::PunchHole => punch_hole(file, start, start + bytes.get()),
    }
}

/// Frees the whole blocks between two offsets. The kernel refuses partial ones.
fn punch_hole(file: &File, start: u64, end: u64) -> io::Result<()> {
    let block_bytes = u64::from(rustix::fs::fstatfs(file)?.f_bsize).max(1);
    let start = start.next_multiple_of(block_bytes);
    let end = end - end % block_bytes;
    if start >= end {
        return Ok(());
    }

    let hole = libc::fpunchhole_t {
        fp_flags: 0,
        reserved: 0,
        fp_offset: start as i64,
        fp_length: (end - start) as i64,
    };
    // SAFETY: the kernel only reads `hole`, and `file` stays open during the call.
    Errno::result(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PUNCHHOLE, &raw const hole) })?;
    Ok(())
}

// ---- sockets

#[inline]
pub fn limit_read(bytes: usize) -> usize {
    bytes.min(TRANSFER_BYTES_MAX)
}

#[inline]
pub fn send(socket: &Socket, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    let slices = truncate_slices(slices, TRANSFER_BYTES_MAX);
    socket.send_vectored_with_flags(&slices, libc::MSG_NOSIGNAL)
}

pub fn set_mark(_socket: &Socket, _mark: u32) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub fn abstract_address(_name: &[u8]) -> io::Result<UnixAddress> {
    Err(ErrorKind::Unsupported.into())
}

/// The handshake, retransmissions and keepalive probes each have their own limit here. The timeout
/// is rounded up to whole seconds.
pub fn set_user_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    // The kernel converts the seconds to milliseconds in an `int`.
    const SECONDS_MAX: u128 = c_int::MAX as u128 / 1000;
    const UNANSWERED_PROBES: c_int = 2;

    let seconds = timeout.as_millis().div_ceil(1000).min(SECONDS_MAX) as c_int;
    set_tcp_option(socket, TCP_CONNECTIONTIMEOUT, seconds)?;
    set_tcp_option(socket, TCP_RXT_CONNDROPTIME, seconds)?;
    set_tcp_option(socket, libc::TCP_KEEPCNT, UNANSWERED_PROBES)
}

pub fn set_unsent_limit(socket: &Socket, bytes: u32) -> io::Result<()> {
    set_tcp_option(socket, TCP_NOTSENT_LOWAT, bytes as c_int)
}

fn set_tcp_option(socket: &Socket, option: c_int, value: c_int) -> io::Result<()> {
    let fd = socket.as_raw_fd();
    let size = size_of_val(&value) as libc::socklen_t;
    let from = (&raw const value).cast();
    // SAFETY: the kernel only reads the `size` bytes of `value`.
    Errno::result(unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, option, from, size) })?;
    Ok(())
}

/// Counts the data without the kernel's overhead. The output of a Unix socket is always 0, because
/// it goes straight to the small input queue of the peer.
pub fn socket_bytes(socket: impl AsFd) -> SocketBytes {
    let fd = socket.as_fd().as_raw_fd();
    let queued = |option| {
        let mut bytes: c_int = 0;
        let mut size = size_of_val(&bytes) as libc::socklen_t;
        let into = (&raw mut bytes).cast();
        // SAFETY: the kernel writes at most `size` bytes to `bytes`.
        unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, option, into, &mut size) };
        bytes as usize
    };
    SocketBytes { input: queued(libc::SO_NREAD), output: queued(libc::SO_NWRITE) }
}
