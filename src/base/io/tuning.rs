//! Requests to the kernel: the priority and the processors of threads, the early writing of files,
//! and the memory of sockets.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

/// The nice value of threads that work in the background.
const NICENESS: i32 = 8;

/// Gives the calling thread a lower priority than that of the event loop. So the loop goes on first
/// if processors are busy.
pub fn lower_priority() {
    // If this fails, the thread and the loop have the same priority.
    let _ = rustix::process::nice(NICENESS);
}

/// Calls `sync_file_range`. Does nothing if the system lacks the call.
/// Without the call, the next fsync does all the work.
#[allow(unsafe_code)]
pub fn sync_range(file: &File, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let (fd, start, length) =
        (file.as_raw_fd(), range.start as i64, (range.end - range.start) as i64);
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

/// Measures the queues of a socket. Both are 0 in sandboxes that lack the request.
#[allow(unsafe_code)]
pub fn socket_bytes(socket: impl AsFd) -> SocketBytes {
    let mut figures = [0u32; libc::SK_MEMINFO_WMEM_QUEUED as usize + 1];
    let mut size = size_of_val(&figures) as libc::socklen_t;
    let (fd, into) = (socket.as_fd().as_raw_fd(), figures.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `size` bytes to `figures`, and only during the call.
    // `socket` stays open during the call.
    unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_MEMINFO, into, &raw mut size) };
    let figure = |index: libc::c_int| figures[index as usize] as usize;
    SocketBytes {
        input: figure(libc::SK_MEMINFO_RMEM_ALLOC),
        // TCP counts its output in the first figure, a Unix socket in the second.
        output: figure(libc::SK_MEMINFO_WMEM_QUEUED).max(figure(libc::SK_MEMINFO_WMEM_ALLOC)),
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

/// Limits the calling thread to these processors (`server_cpulist` and similar). An invalid list is
/// logged and ignored.
pub fn pin_thread(cpulist: Option<&[u8]>) {
    let Some(cpulist) = cpulist else { return };
    let set = parse_cpulist(&String::from_utf8_lossy(cpulist));
    let pinned = set.ok_or_else(|| "not a list of processors".to_owned()).and_then(|set| {
        // 0 is the calling thread.
        sched_setaffinity(Pid::from_raw(0), &set).map_err(|errno| errno.desc().to_owned())
    });
    if let Err(words) = pinned {
        let cpulist = String::from_utf8_lossy(cpulist);
        log::warn!("Can't run on the processors '{cpulist}': {words}");
    }
}

/// Parses a list like `taskset`: `0,2-3`, or `0-20:2` for every second processor.
fn parse_cpulist(cpulist: &str) -> Option<CpuSet> {
    let mut set = CpuSet::new();
    for part in cpulist.split(',') {
        let (range, step) = match part.split_once(':') {
            Some((range, step)) => (range, step.parse().ok().filter(|step| *step > 0)?),
            None => (part, 1),
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.parse::<usize>().ok()?, last.parse::<usize>().ok()?);
        if first > last || last >= CpuSet::count() {
            return None;
        }
        for processor in (first..=last).step_by(step) {
            set.set(processor).ok()?;
        }
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn processors(cpulist: &str) -> Option<Vec<usize>> {
        let set = parse_cpulist(cpulist)?;
        Some((0..CpuSet::count()).filter(|&processor| set.is_set(processor).unwrap()).collect())
    }

    #[test]
    fn an_interrupted_call_is_repeated() {
        let mut errors = [Errno::EINTR, Errno::EINTR, Errno::EIO].into_iter();
        let error = call_optional(|| Err(errors.next().unwrap())).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
    }

    #[test]
    fn lists_of_processors() {
        assert_eq!(processors("3"), Some(vec![3]));
        assert_eq!(processors("0,2-3"), Some(vec![0, 2, 3]));
        assert_eq!(processors("0-7:3,1"), Some(vec![0, 1, 3, 6]));
        for wrong in ["", "x", "1,", "3-1", "1-", "0-4:0", "99999999", "-1", "1 2"] {
            assert_eq!(processors(wrong), None, "{wrong}");
        }
    }
}
