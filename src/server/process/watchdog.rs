//! The software watchdog (`watchdog-period`). The cron keeps restarting a timer. If the timer
//! expires, the event loop is stuck, and the SIGALRM handler writes its stack to the server log.
//!
//! The interrupted code resumes afterwards and may be inside the allocator, so the handler must not
//! allocate. That is why the stack shows addresses instead of symbol names.

#![allow(unsafe_code)]

use std::ffi::{CString, c_int};
use std::fmt::Write;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use arrayvec::ArrayString;
use base::io::clock;
use config::Config;
use nix::errno::Errno;
use nix::sys::signal::{self, SaFlags, SigAction, SigHandler, SigSet, Signal};

/// The file of the server log. An empty name means standard output.
static LOGFILE: OnceLock<CString> = OnceLock::new();
/// The `pthread_t` of the event loop.
static LOOP_THREAD: AtomicUsize = AtomicUsize::new(0);
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Restarts the timer, or stops it if watchdog-period is 0. Call this on the thread of the loop.
pub(super) fn restart(config: &Config) {
    if config.watchdog_period == 0 {
        stop();
        return;
    }

    LOGFILE.get_or_init(|| {
        install();
        CString::new(&*config.logfile).unwrap_or_default()
    });
    // SAFETY: the call only returns a number.
    LOOP_THREAD.store(unsafe { libc::pthread_self() } as usize, SeqCst);
    IS_ON.store(true, SeqCst);
    // The timer lasts at least two cron periods, or it would expire between two normal runs.
    set_timer(u64::from(config.watchdog_period).max(2000 / (config.hz as u64).max(1)));
}

pub(super) fn stop() {
    if IS_ON.swap(false, SeqCst) {
        set_timer(0);
    }
}

fn install() {
    // The first call loads a library, which the handler must not do.
    stack::write(-1);
    let action =
        SigAction::new(SigHandler::Handler(on_alarm), SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: `on_alarm` calls only functions that are safe in a signal handler.
    if let Err(error) = unsafe { signal::sigaction(Signal::SIGALRM, &action) } {
        log::warn!("Can't set the handler of the watchdog: {error}");
    }
}

/// Makes the timer expire once. 0 stops the timer.
fn set_timer(ms: u64) {
    let time =
        |ms: u64| libc::timeval { tv_sec: (ms / 1000) as _, tv_usec: (ms % 1000 * 1000) as _ };
    let timer = libc::itimerval { it_interval: time(0), it_value: time(ms) };
    // SAFETY: the kernel only reads `timer`.
    unsafe { libc::setitimer(libc::ITIMER_REAL, &timer, std::ptr::null_mut()) };
}

extern "C" fn on_alarm(number: c_int) {
    let errno = Errno::last_raw();
    let thread = LOOP_THREAD.load(SeqCst);
    // SAFETY: the thread of the loop lives as long as the process. The kernel may give the signal
    // to any thread.
    unsafe {
        if libc::pthread_self() as usize == thread {
            report();
        } else {
            libc::pthread_kill(thread as libc::pthread_t, number);
        }
    }
    Errno::set_raw(errno);
}

/// Writes the current stack to the server log. Runs in the signal handler.
fn report() {
    let file = LOGFILE.get().filter(|file| !file.is_empty());
    let flags = libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_CLOEXEC;
    // SAFETY: `file` is a C string. Both calls return a new descriptor, or -1.
    let out = unsafe {
        match file {
            Some(file) => libc::open(file.as_ptr(), flags, 0o644),
            None => libc::dup(libc::STDOUT_FILENO),
        }
    };
    write_line(out, "--- WATCHDOG TIMER EXPIRED ---");
    stack::write(out);
    write_line(out, "--------");
    // SAFETY: nothing else has this descriptor.
    unsafe { libc::close(out) };
}

/// Writes a line in the format of signal handlers. If that fails, the error cannot be reported.
fn write_line(out: c_int, text: &str) {
    let mut line = ArrayString::<128>::new();
    let pid = std::process::id();
    let now = clock::unix_ms() / 1000;
    let _ = writeln!(line, "{pid}:signal-handler ({now}) {text}");
    // SAFETY: the kernel only reads `line`.
    unsafe { libc::write(out, line.as_ptr().cast(), line.len()) };
}

#[cfg(any(target_env = "gnu", target_os = "macos"))]
mod stack {
    use std::ffi::{c_int, c_void};

    unsafe extern "C" {
        fn backtrace(frames: *mut *mut c_void, count: c_int) -> c_int;
        fn backtrace_symbols_fd(frames: *const *mut c_void, count: c_int, out: c_int);
    }

    /// Writes one line for each running function: its file, and its offset in this file.
    pub(super) fn write(out: c_int) {
        let mut frames = [std::ptr::null_mut(); 100];
        // SAFETY: `backtrace` fills at most the given number of frames, and returns their number.
        unsafe {
            let count = backtrace(frames.as_mut_ptr(), frames.len() as c_int);
            backtrace_symbols_fd(frames.as_ptr(), count, out);
        }
    }
}

#[cfg(not(any(target_env = "gnu", target_os = "macos")))]
mod stack {
    pub(super) fn write(out: std::ffi::c_int) {
        super::write_line(out, "Only a build with glibc can show the stack.");
    }
}
