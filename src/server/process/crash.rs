//! Crash reports. When the process receives a fatal signal or panics, a report is written to the
//! server log, and the process then dies as it would have without one. Reports are only enabled by
//! `Server::handle_signals`, so an application that embeds nodes keeps its own signal handlers.
//!
//! The report is written from the safest part to the riskiest: the signal, then the stack, then the
//! node's state, which may be inconsistent. Because the interrupted code never resumes, the handler
//! may allocate memory and read data that was being modified. If the handler itself crashes, the
//! process dies immediately. If it hangs, the process is killed after `REPORT_SECONDS`.

#![allow(unsafe_code)]

use std::backtrace::Backtrace;
use std::ffi::{OsStr, c_int, c_void};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;
use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr};
use std::{fmt, ptr};

use base::io::clock;
use base::redact;
use base::resp::Args;
use base::text::repr;
use clients::Client;
use config::version::REDIS_VERSION;
use config::{Config, debug_lines};
use engine::core::info::{self, Sections};
use engine::core::{Core, Unit};
use nix::sys::signal::{self, SaFlags, SigAction, SigHandler, SigSet, Signal};

/// The signals that report a fault of the process.
const FATAL: [Signal; 5] =
    [Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGFPE, Signal::SIGILL, Signal::SIGABRT];
/// The time limit for a report, in seconds.
const REPORT_SECONDS: u32 = 20;
/// Command arguments are truncated to this many bytes.
const ARG_BYTES: usize = 128;

const START: &str = "\n\n=== REDIS BUG REPORT START: Cut & paste starting from here ===\n";
const END: &str = "\n=== REDIS BUG REPORT END. Make sure to include from START to END. ===\n\n";

/// The file of the server log. An empty path means standard output. Set by `install`.
static LOGFILE: OnceLock<PathBuf> = OnceLock::new();
/// crash-log-enabled.
static ENABLED: AtomicBool = AtomicBool::new(false);
/// Whether a report is being written.
static REPORTING: AtomicBool = AtomicBool::new(false);
/// The node that runs in this process.
static CORE: AtomicPtr<Core> = AtomicPtr::new(ptr::null_mut());
/// The thread that runs the node.
static CORE_THREAD: AtomicI32 = AtomicI32::new(0);

/// Enables crash reports for this process. Without crash-log-enabled, there is only a short report
/// of panics.
pub fn install(config: &Config) {
    let file = PathBuf::from(OsStr::from_bytes(&config.logfile));
    if LOGFILE.set(file).is_ok() {
        std::panic::set_hook(Box::new(on_panic));
    }
    set_enabled(config.crash_log_enabled);
}

/// Applies crash-log-enabled. Has no effect in a process that keeps its own signal handlers.
pub fn set_enabled(enabled: bool) {
    if LOGFILE.get().is_none() {
        return;
    }
    ENABLED.store(enabled, SeqCst);
    let handler = if enabled { SigHandler::SigAction(on_signal) } else { SigHandler::SigDfl };
    set_handlers(handler);
}

fn set_handlers(handler: SigHandler) {
    let flags = SaFlags::SA_SIGINFO | SaFlags::SA_RESETHAND | SaFlags::SA_ONSTACK;
    let action = SigAction::new(handler, flags, SigSet::empty());
    for fatal in FATAL {
        // SAFETY: `on_signal` ends the process, so the interrupted code never continues. The
        // default action contains no code of ours.
        if let Err(error) = unsafe { signal::sigaction(fatal, &action) } {
            log::warn!("Can't set the handler of {fatal}: {error}");
        }
    }
}

/// Makes reports show the state of `core` until the returned guard is dropped. `core` must not move
/// before that.
pub fn watch(core: &Core) -> WatchGuard {
    CORE_THREAD.store(thread_id(), SeqCst);
    CORE.store(ptr::from_ref(core).cast_mut(), SeqCst);
    WatchGuard(())
}

/// The guard returned by [`watch`].
pub struct WatchGuard(());

impl Drop for WatchGuard {
    fn drop(&mut self) {
        CORE.store(ptr::null_mut(), SeqCst);
    }
}

/// The state of the watched node. `None` on other threads, because they must not read it.
fn watched<'a>() -> Option<&'a Core> {
    let core = CORE.load(SeqCst);
    if CORE_THREAD.load(SeqCst) != thread_id() {
        return None;
    }
    // SAFETY: [`watch`] guarantees that the address is valid. The interrupted code may hold
    // exclusive references, but it does not continue.
    unsafe { core.as_ref() }
}

fn thread_id() -> i32 {
    #[cfg(target_os = "linux")]
    // SAFETY: the call only returns a number.
    return unsafe { libc::gettid() };
    #[cfg(not(target_os = "linux"))]
    // SAFETY: the call only returns an address. Its low bits are different for each thread.
    return unsafe { libc::pthread_self() as usize } as i32;
}

/// Writes to a read-only page, to crash the process (DEBUG SEGFAULT).
pub(crate) fn segfault() {
    // SAFETY: the page is a new mapping that nothing else uses. The write fails on purpose. If
    // there is no page, nothing is written.
    unsafe {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let page = libc::mmap(ptr::null_mut(), 4096, libc::PROT_READ, flags, -1, 0);
        if page != libc::MAP_FAILED {
            ptr::write_volatile(page.cast::<u8>(), b'x');
        }
    }
}

/// Writes a report to the log file or to standard output.
struct Report {
    /// The output. It is never closed, because the process ends first.
    out: ManuallyDrop<File>,
}

impl Report {
    /// Begins a report. Returns `None` if another report has begun.
    fn begin() -> Option<Report> {
        if REPORTING.swap(true, SeqCst) {
            return None;
        }
        // SAFETY: both calls only change how the process ends. Without a handler, the alarm ends
        // it.
        unsafe {
            libc::signal(libc::SIGALRM, libc::SIG_DFL);
            libc::alarm(REPORT_SECONDS);
        }

        let file = LOGFILE.get().filter(|file| !file.as_os_str().is_empty());
        let opened =
            file.and_then(|file| OpenOptions::new().append(true).create(true).open(file).ok());
        // SAFETY: standard output is open, and `ManuallyDrop` keeps it open.
        let out = opened.unwrap_or_else(|| unsafe { File::from_raw_fd(libc::STDOUT_FILENO) });
        let mut report = Report { out: ManuallyDrop::new(out) };
        report.raw(START);
        Some(report)
    }

    fn raw(&mut self, text: impl fmt::Display) {
        // If the log cannot be written, the error cannot be reported.
        let _ = self.out.write_all(text.to_string().as_bytes());
    }

    /// Writes a line in the format of signal handlers. The time is not formatted.
    fn line(&mut self, text: impl fmt::Display) {
        let now = clock::unix_ms() / 1000;
        self.raw(format_args!("{}:signal-handler ({now}) {text}\n", std::process::id()));
    }

    fn title(&mut self, title: &str) {
        self.raw(format_args!("\n------ {title} ------\n"));
    }

    fn stack(&mut self) {
        self.title("STACK TRACE");
        self.raw(format_args!("{:#}", Backtrace::force_capture()));
    }

    /// Writes the node's state: INFO, the clients, the running request and the configuration.
    fn node(&mut self, core: &Core) {
        let (client, args, unit) = core.running_request().addresses();
        // SAFETY: `client`, `args` and `unit` are valid from the beginning of the request to its
        // end. At the end, `client` is set to null.
        let running = unsafe { client.as_ref().map(|client| (client, &*args, &*unit)) };

        self.title("INFO OUTPUT");
        self.raw(info::text(core, Sections::ALL, running.map(|(client, ..)| client)));
        self.title("CLIENT LIST OUTPUT");
        for client in core.clients.in_order(running.map(|(client, ..)| client)) {
            self.raw(format_args!("{}\n", core.client_for_log(client)));
        }
        if let Some((client, args, unit)) = running {
            self.request(core, client, *args, unit);
        }
        self.title("CONFIG DEBUG OUTPUT");
        self.raw(String::from_utf8_lossy(&debug_lines(&core.config)));
    }

    /// Writes the running request with its secrets redacted, and describes the key that its first
    /// argument names. `unit`, the execution context of the request, says which arguments are
    /// secret.
    fn request(&mut self, core: &Core, client: &Client, args: Args<'_>, unit: &Unit) {
        self.title("CURRENT CLIENT INFO");
        self.raw(format_args!("{}\n", core.client_for_log(client)));
        self.raw(format_args!("argc: '{}'\n", args.len()));
        for (index, arg) in args.iter_from(0).enumerate() {
            let truncated = &arg[..arg.len().min(ARG_BYTES)];
            let shown = repr(if index == 0 { truncated } else { redact::for_log(truncated) });
            let is_secret = unit.redacted.contains(index);
            let shown =
                if is_secret { "(redacted)".into() } else { String::from_utf8_lossy(&shown) };
            self.raw(format_args!("argv[{index}]: '{shown}'\n"));
            // The next arguments are secret.
            if arg.eq_ignore_ascii_case(b"auth") || arg.eq_ignore_ascii_case(b"auth2") {
                break;
            }
        }

        let Some(name) = args.get(1) else { return };
        let key = core.keyspace.key(name);
        if let Some(record) = core.keyspace.peek_stored(client.db, &key) {
            let shown = String::from_utf8_lossy(&repr(redact::for_log(name))).into_owned();
            self.line(format_args!("key {shown} found in DB containing the following object:"));
            self.line(format_args!("Object type: {}", record.kind().name()));
            self.line(format_args!("Object encoding: {}", record.encoding().name()));
        }
    }

    fn end(&mut self) {
        self.raw(END);
    }
}

/// Handles a fatal signal: writes a report, then triggers the signal's default action.
extern "C" fn on_signal(number: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    if let Some(mut report) = Report::begin() {
        // SAFETY: the kernel passes a valid pointer to a handler with SA_SIGINFO.
        let info = unsafe { &*info };
        let version = REDIS_VERSION;
        report.line(format_args!(
            "Redis {version} crashed by signal: {number}, si_code: {}",
            info.si_code
        ));
        if matches!(number, libc::SIGSEGV | libc::SIGBUS) {
            // SAFETY: these signals have an address.
            report.line(format_args!("Accessing address: {:?}", unsafe { info.si_addr() }));
        }
        // macOS gives a fault from `kill` the same code as a real one.
        #[cfg(target_os = "linux")]
        if info.si_code == libc::SI_USER {
            // SAFETY: a signal from another process has the IDs of its sender.
            let (pid, uid) = unsafe { (info.si_pid(), info.si_uid()) };
            report.line(format_args!("Killed by PID: {pid}, UID: {uid}"));
        }

        if let Some(address) = instruction(context) {
            report.line(format_args!("Crashed running the instruction at: {address:#x}"));
        }
        report.stack();
        if let Some(core) = watched() {
            report.node(core);
        }
        report.end();
    }
    // SA_RESETHAND has removed this handler. The raised signal takes effect when the handler
    // returns.
    //
    // SAFETY: the calls only send a signal to this thread.
    unsafe {
        libc::signal(number, libc::SIG_DFL);
        libc::raise(number);
    }
}

/// The address of the instruction at which the thread was interrupted.
fn instruction(context: *mut c_void) -> Option<u64> {
    let context = context.cast::<libc::ucontext_t>();
    // SAFETY: the kernel passes the context of the thread to a handler with SA_SIGINFO.
    #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
    let address = unsafe { (*context).uc_mcontext.gregs[libc::REG_RIP as usize] as u64 };
    // SAFETY: see above.
    #[cfg(all(target_os = "linux", target_arch = "aarch64"))]
    let address = unsafe { (*context).uc_mcontext.pc };
    // SAFETY: see above.
    #[cfg(all(target_os = "macos", target_arch = "x86_64"))]
    let address = unsafe { (*(*context).uc_mcontext).__ss.__rip };
    // SAFETY: see above.
    #[cfg(all(target_os = "macos", target_arch = "aarch64"))]
    let address = unsafe { (*(*context).uc_mcontext).__ss.__pc };
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let address = {
        let _ = context;
        0
    };
    (address != 0).then_some(address)
}

/// Handles a panic: writes a report, then ends the process. This works on every thread and with
/// every build profile.
fn on_panic(panic: &PanicHookInfo<'_>) {
    if let Some(mut report) = Report::begin() {
        let location = panic.location().map_or_else(String::new, ToString::to_string);
        let payload = panic.payload();
        // Only a message that was formatted can contain user data.
        let owned = payload.downcast_ref::<String>();
        let owned =
            owned.map(|text| if redact::is_on() { redact::REDACTED } else { text.as_str() });
        let message = owned.or(payload.downcast_ref::<&str>().copied()).unwrap_or("panic");
        if message.starts_with("assertion") {
            report.line("=== ASSERTION FAILED ===");
            report.line(format_args!("==> {location} '{message}' is not true"));
        } else {
            report.line("------------------------------------------------");
            report.line("!!! Software Failure. Press left mouse button to continue");
            report.line(format_args!("Guru Meditation: {message} #{location}"));
        }

        if ENABLED.load(SeqCst) {
            report.stack();
            if let Some(core) = watched() {
                report.node(core);
            }
        }
        report.end();
    }
    if watched().is_some_and(|core| core.config.use_exit_on_panic) {
        // SAFETY: the call ends the process without running any destructor.
        unsafe { libc::_exit(1) };
    }
    // The panic was reported, so the signal that ends the process needs no second report.
    set_handlers(SigHandler::SigDfl);
    std::process::abort();
}
