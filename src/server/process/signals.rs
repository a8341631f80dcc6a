//! Handles SIGTERM and SIGINT: a signal writes a byte to a pipe that the event loop polls. A second
//! SIGINT ends the process at once. SIGHUP, which a terminal sends when it closes, is ignored.
//! SIGXFSZ is ignored too, so that a write beyond `ulimit -f` only fails. `crash` handles the
//! signals of crashes.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::io::net::{Registry, Token};
use config::{Config, ShutdownFlags};
use engine::core::ShutdownOptions;
use nix::sys::signal::{SigSet, Signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::flag;
use signal_hook::low_level::pipe;

/// The reading end of the pipe, and flags for the received signals.
pub struct Signals {
    pipe: UnixStream,
    terminate: Arc<AtomicBool>,
    interrupt: Arc<AtomicBool>,
    /// Whether the next SIGINT ends the process at once.
    lethal: Arc<AtomicBool>,
}

impl Signals {
    /// Keeps SIGTERM pending until [`Signals::unblock`], even across an exec. The kernel discards
    /// signals for PID 1 while it has no handler, so a container that is stopped during startup
    /// would otherwise keep serving until SIGKILL, and exit without a handover.
    pub fn block_in_container() {
        if std::process::id() == 1 {
            // The call fails only with invalid arguments.
            let _ = SigSet::from(Signal::SIGTERM).thread_block();
        }
    }

    /// Call this once the SIGTERM handler is installed.
    pub fn unblock() -> io::Result<()> {
        Ok(SigSet::from(Signal::SIGTERM).thread_unblock()?)
    }

    /// Installs the signal handlers for the whole process.
    pub(super) fn install(registry: &Registry, token: Token) -> io::Result<Self> {
        let (read, write) = UnixStream::pair()?;
        read.set_nonblocking(true)?;
        registry.register_readable(&read, token)?;
        let signals = Signals {
            pipe: read,
            terminate: Arc::default(),
            interrupt: Arc::default(),
            lethal: Arc::default(),
        };

        // Handlers run in this order. The first SIGINT finds `lethal` unset and sets it. The second
        // SIGINT finds `lethal` set and exits.
        flag::register_conditional_shutdown(SIGINT, 1, signals.lethal.clone())?;
        flag::register(SIGINT, signals.lethal.clone())?;
        flag::register(SIGINT, signals.interrupt.clone())?;
        flag::register(SIGTERM, signals.terminate.clone())?;

        // These are ignored, by means of a handler that only sets an unused flag.
        for ignored in [SIGHUP, SIGXFSZ] {
            flag::register(ignored, Arc::default())?;
        }

        let write: std::os::fd::OwnedFd = write.into();
        pipe::register(SIGINT, write.try_clone()?)?;
        pipe::register(SIGTERM, write)?;
        Signals::unblock()?;
        Ok(signals)
    }

    /// Call this before the last snapshot is written. From then on, SIGINT only sets the returned
    /// flag, so that the writer can remove its file before the process ends.
    pub fn begin_last_save(&self) -> Arc<AtomicBool> {
        self.lethal.store(false, Ordering::Relaxed);
        self.interrupt.store(false, Ordering::Relaxed);
        self.interrupt.clone()
    }

    /// Drains the pipe. If a signal has arrived, returns the shutdown options configured for it.
    pub fn receive(&self, config: &Config) -> Option<ShutdownOptions> {
        while matches!((&self.pipe).read(&mut [0; 64]), Ok(1..)) {}
        if self.interrupt.load(Ordering::Relaxed) {
            Some(Signals::shutdown_for("SIGINT", config.shutdown_on_sigint))
        } else if self.terminate.load(Ordering::Relaxed) {
            Some(Signals::shutdown_for("SIGTERM", config.shutdown_on_sigterm))
        } else {
            None
        }
    }

    /// Logs a signal, and converts its `shutdown-on-*` flags to shutdown options.
    pub fn shutdown_for(name: &str, flags: ShutdownFlags) -> ShutdownOptions {
        log::warn!("Received {name} scheduling shutdown...");

        // Service managers send SIGTERM for a planned restart, which should cause no downtime.
        let is_planned = name == "SIGTERM" && !flags.contains(ShutdownFlags::NOW);
        ShutdownOptions {
            save: flags.contains(ShutdownFlags::SAVE),
            nosave: flags.contains(ShutdownFlags::NOSAVE),
            now: flags.contains(ShutdownFlags::NOW),
            force: flags.contains(ShutdownFlags::FORCE),
            safe: flags.contains(ShutdownFlags::SAFE),
            failover: is_planned || flags.contains(ShutdownFlags::FAILOVER),
            is_from_signal: true,
        }
    }

    /// Forgets the received signals, so that the next signal tries the shutdown again.
    pub fn reset(&self) {
        for flag in [&self.lethal, &self.interrupt, &self.terminate] {
            flag.store(false, Ordering::Relaxed);
        }
    }
}
