//! Linux-specific tuning: thread priority and CPU affinity, early writeback of files, and socket
//! memory statistics.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

/// The nice value of threads that work in the background.
const NICENESS: i32 = 8;

/// Lowers the calling thread's priority below that of the event loop, so that the loop wins when
/// CPUs are contended.
pub fn lower_priority() {
    // If this fails, the thread and the loop have the same priority.
    let _ = rustix::process::nice(NICENESS);
}

/// Calls `sync_file_range`. Does nothing if the system lacks the call.
/// Without the call, the next fsync does all the work.
#[allow(unsafe_code)]
pub fn sync_range(file: &File, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let fd = file.as_raw_fd();
    let start = range.start as i64;
    let length = (range.end - range.start) as i64;
    // SAFETY: the call takes only integers, and `file` stays open during the call.
    call_optional(|| Errno::result(unsafe { libc::sync_file_range(fd, start, length, flags) }))
}

/// The memory of a socket's queues in the kernel, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketBytes {
    /// Input that the node has not read.
    pub input: usize,
    /// Output that the peer has not taken.
    pub output: usize,
}

/// Measures the kernel queues of a socket. Both are 0 in sandboxes that do not support
/// `SO_MEMINFO`.
#[allow(unsafe_code)]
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
