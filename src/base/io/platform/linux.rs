//! The implementation for Linux.

use std::fs::{self, File};
use std::io::{self, IoSlice, Write};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr as UnixAddress;
use std::ptr;
use std::time::Duration;

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use nix::unistd::Pid;
use rustix::fs::{AtFlags, FallocateFlags, StatxFlags};
use rustix::net::SendFlags;
use socket2::{Domain, SockAddr, Socket, Type};

use super::{SocketBytes, ThreadTimes, page_bytes};
use crate::io::disk::{Advice, FileId, FileOrigin};

// ---- threads and clocks

/// The nice value of threads that work in the background.
const NICENESS: i32 = 8;

/// Lowers the calling thread's priority below that of the event loop, so that the loop wins when
/// CPUs are contended.
pub fn lower_priority() {
    // If this fails, the thread and the loop have the same priority.
    let _ = rustix::process::nice(NICENESS);
}

/// Pins the calling thread to the CPUs in a list such as `server_cpulist`. An invalid list is
/// logged and ignored.
pub fn pin_thread(cpulist: Option<&[u8]>) {
    let Some(cpulist) = cpulist else { return };
    let set = parse_cpulist(&String::from_utf8_lossy(cpulist));
    let pinned = set.ok_or_else(|| "not a CPU list".to_owned()).and_then(|set| {
        // 0 is the calling thread.
        sched_setaffinity(Pid::from_raw(0), &set).map_err(|errno| errno.desc().to_owned())
    });
    if let Err(reason) = pinned {
        let cpulist = String::from_utf8_lossy(cpulist);
        log::warn!("Can't run on the CPUs '{cpulist}': {reason}");
    }
}

/// Parses a CPU list in the syntax of `taskset`: `0,2-3`, or `0-20:2` for every second CPU.
fn parse_cpulist(cpulist: &str) -> Option<CpuSet> {
    let mut set = CpuSet::new();
    for part in cpulist.split(',') {
        let (range, step) = match part.split_once(':') {
            Some((range, step)) => (range, step.parse().ok().filter(|step| *step > 0)?),
            None => (part, 1),
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: usize = first.parse().ok()?;
        let last: usize = last.parse().ok()?;
        if first > last || last >= CpuSet::count() {
            return None;
        }
        for cpu in (first..=last).step_by(step) {
            set.set(cpu).ok()?;
        }
    }
    Some(set)
}

/// Returns the CPU time of the calling thread, or zeros if the system does not provide it.
pub fn thread_times() -> ThreadTimes {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_THREAD) else { return ThreadTimes::default() };
    let duration = |time: TimeVal| Duration::from_micros(time.num_microseconds() as u64);
    ThreadTimes { system: duration(usage.system_time()), user: duration(usage.user_time()) }
}

/// Reads a monotonic clock that keeps running while the machine is suspended.
#[inline]
pub fn since_boot_us() -> u64 {
    super::read_clock_us(libc::CLOCK_BOOTTIME)
}

// ---- the process

/// Forks into the background and detaches from the terminal. The parent process exits here. Call
/// this before any thread is started.
pub fn daemonize() -> io::Result<()> {
    nix::unistd::daemon(true, false)?;
    Ok(())
}

/// Disables transparent huge pages for the process, because they increase latency and memory use.
/// Returns false if the system refuses.
pub fn disable_huge_pages() -> bool {
    nix::sys::prctl::set_thp_disable(true).is_ok()
}

/// Returns the physical memory of this process in bytes, or 0 if the system does not provide it.
pub fn resident_bytes() -> usize {
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split_ascii_whitespace().nth(1).and_then(|n| n.parse::<usize>().ok());
    pages.unwrap_or(0) * page_bytes()
}

/// Returns the limit on open files that applies whatever `RLIMIT_NOFILE` says.
pub fn open_files_max() -> u64 {
    u64::MAX
}

/// Changes the size of a mapping, which may move. If the system refuses, returns null and leaves
/// the mapping unchanged.
///
/// # Safety
/// `block` must be an anonymous mapping of `old_bytes`. Unless the result is null, `block` must not
/// be used again.
pub unsafe fn remap(block: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
    // SAFETY: `block` is a mapping of `old_bytes`, and only the caller uses it.
    let moved = unsafe { libc::mremap(block.cast(), old_bytes, new_bytes, libc::MREMAP_MAYMOVE) };
    if moved == libc::MAP_FAILED { ptr::null_mut() } else { moved.cast() }
}

// ---- files

/// Like `writev(2)`. Slices of more than 2 GB in all are written in part.
pub fn write_file(mut file: &File, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    file.write_vectored(slices)
}

/// Identifies a file and its mount. Returns `None` if the system does not provide this.
pub fn file_origin(file: &File) -> Option<FileOrigin> {
    // STATX_MNT_ID_UNIQUE (Linux 6.8) asks for a mount ID that is not reused until the next
    // boot. It is combined with the boot number below, so that it also differs between boots.
    const MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);
    let wanted = StatxFlags::INO | StatxFlags::BTIME | MNT_ID_UNIQUE;
    let found = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, wanted).ok()?;

    let has = |flag| StatxFlags::from_bits_retain(found.stx_mask).contains(flag);
    let time = found.stx_btime;
    let born = if has(StatxFlags::BTIME) { (time.tv_sec, time.tv_nsec) } else { (0, 0) };
    let boot = if has(MNT_ID_UNIQUE) { boot_number() } else { None };
    let mount = boot.map(|boot| boot ^ found.stx_mnt_id);
    Some(FileOrigin { file: FileId { inode: found.stx_ino, born }, mount })
}

/// A random number that the kernel chooses at each boot.
fn boot_number() -> Option<u64> {
    let uuid = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u64::from_str_radix(uuid.replace('-', "").get(..16)?, 16).ok()
}

/// Passes a hint about `bytes` bytes from the offset `start` to the file system.
pub fn advise(file: &File, advice: Advice, start: u64, bytes: NonZeroU64) -> io::Result<()> {
    let range = start..start + bytes.get();
    match advice {
        Advice::StartWriteback => sync_range(file, range, libc::SYNC_FILE_RANGE_WRITE),
        Advice::FinishWriteback => sync_range(file, range, libc::SYNC_FILE_RANGE_WAIT_BEFORE),
        Advice::Uncache => {
            Ok(rustix::fs::fadvise(file, start, Some(bytes), rustix::fs::Advice::DontNeed)?)
        }
        Advice::PunchHole => {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(rustix::fs::fallocate(file, flags, start, bytes.get())?)
        }
    }
}

/// Calls `sync_file_range`. Does nothing if the system lacks the call.
/// Without the call, the next fsync does all the work.
fn sync_range(file: &File, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let fd = file.as_raw_fd();
    let start = range.start as i64;
    let length = (range.end - range.start) as i64;
    // SAFETY: the call takes only integers, and `file` stays open during the call.
    call_optional(|| Errno::result(unsafe { libc::sync_file_range(fd, start, length, flags) }))
}

/// Makes a system call that some sandboxes lack or forbid. Such a refusal counts as success.
///
/// Never returns `Interrupted`. If `Write::write` passed on this error, `write_all` would write the
/// same bytes twice.
fn call_optional(mut call: impl FnMut() -> nix::Result<libc::c_int>) -> io::Result<()> {
    loop {
        match call() {
            Ok(_) | Err(Errno::ENOSYS | Errno::EPERM | Errno::EINVAL | Errno::EOPNOTSUPP) => {
                return Ok(());
            }
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

// ---- sockets

/// Creates a non-blocking stream socket that is closed on exec.
pub fn stream_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM.nonblocking(), None)
}

/// Binds a TCP socket that is going to listen. Fails with `AddrInUse` if another listener has an
/// overlapping address, but not if the connections of an earlier one remain.
pub fn bind_listener(socket: &Socket, at: SocketAddr) -> io::Result<()> {
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())
}

/// Accepts a connection as a non-blocking socket that is closed on exec.
pub fn accept(listener: &Socket) -> io::Result<(Socket, SockAddr)> {
    listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)
}

/// Limits the length of a read from a socket to what the system accepts.
#[inline]
pub fn limit_read(bytes: usize) -> usize {
    bytes
}

/// Sends as many bytes as the socket accepts. Never raises SIGPIPE, which an application that
/// embeds a node may not ignore.
#[inline]
pub fn send(socket: &Socket, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    match slices {
        // One slice needs no vector, which saves time in the kernel.
        [one] => Ok(rustix::net::send(socket, one, SendFlags::NOSIGNAL)?),
        several => socket.send_vectored_with_flags(several, libc::MSG_NOSIGNAL),
    }
}

/// Sets `SO_MARK`.
pub fn set_mark(socket: &Socket, mark: u32) -> io::Result<()> {
    socket.set_mark(mark)
}

/// Returns the address of an abstract Unix socket, which has no file.
pub fn abstract_address(name: &[u8]) -> io::Result<UnixAddress> {
    UnixAddress::from_abstract_name(name)
}

/// Makes a TCP connection fail if a segment is not acknowledged within `timeout`.
pub fn set_user_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Makes a TCP socket writable only while fewer than `bytes` are unsent. 0 restores the default.
pub fn set_unsent_limit(socket: &Socket, bytes: u32) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// Measures the kernel queues of a socket. Both are 0 in sandboxes that do not support
/// `SO_MEMINFO`.
pub fn socket_bytes(socket: impl AsFd) -> SocketBytes {
    let mut meminfo = [0u32; libc::SK_MEMINFO_WMEM_QUEUED as usize + 1];
    let mut size = size_of_val(&meminfo) as libc::socklen_t;
    let fd = socket.as_fd().as_raw_fd();
    let into = meminfo.as_mut_ptr().cast();
    // SAFETY: the kernel writes at most `size` bytes to `meminfo`, and only during the call.
    // `socket` stays open during the call.
    unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_MEMINFO, into, &raw mut size) };

    let counter = |index: libc::c_int| meminfo[index as usize] as usize;
    SocketBytes {
        input: counter(libc::SK_MEMINFO_RMEM_ALLOC),
        // TCP counts its output in the first counter, a Unix socket in the second.
        output: counter(libc::SK_MEMINFO_WMEM_QUEUED).max(counter(libc::SK_MEMINFO_WMEM_ALLOC)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpus(cpulist: &str) -> Option<Vec<usize>> {
        let set = parse_cpulist(cpulist)?;
        Some((0..CpuSet::count()).filter(|&cpu| set.is_set(cpu).unwrap()).collect())
    }

    #[test]
    fn an_interrupted_call_is_repeated() {
        let mut errors = [Errno::EINTR, Errno::EINTR, Errno::EIO].into_iter();
        let error = call_optional(|| Err(errors.next().unwrap())).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
    }

    #[test]
    fn cpu_lists_are_parsed() {
        assert_eq!(cpus("3"), Some(vec![3]));
        assert_eq!(cpus("0,2-3"), Some(vec![0, 2, 3]));
        assert_eq!(cpus("0-7:3,1"), Some(vec![0, 1, 3, 6]));
        for wrong in ["", "x", "1,", "3-1", "1-", "0-4:0", "99999999", "-1", "1 2"] {
            assert_eq!(cpus(wrong), None, "{wrong}");
        }
    }
}
