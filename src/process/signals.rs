//! Handles SIGTERM and SIGINT: a signal writes a byte to a pipe that the event loop polls. A second
//! SIGINT ends the process at once. SIGHUP, which a terminal sends when it closes, is ignored.
//! SIGXFSZ is ignored too, so that a write beyond `ulimit -f` only fails. `crash` handles the
//! signals of crashes.

use std::io::{self, Read};

use crate::io::net::Registry;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::flag;
use signal_hook::low_level::pipe;
use std::os::unix::net::UnixStream;

use crate::config::ShutdownFlags;
use crate::core::tasks::Shutdown;
use crate::server::Node;
use crate::server::tokens::SIGNALS;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The reading end of the pipe, and flags for the received signals.
pub struct Signals {
    pipe: UnixStream,
    terminate: Arc<AtomicBool>,
    interrupt: Arc<AtomicBool>,
    /// Whether the next SIGINT ends the process at once.
    lethal: Arc<AtomicBool>,
}

impl Signals {
    /// Installs the signal handlers for the whole process.
    pub fn install(registry: &Registry) -> io::Result<Self> {
        let (read, write) = UnixStream::pair()?;
        read.set_nonblocking(true)?;
        registry.register_readable(&read, SIGNALS)?;
        let signals = Signals {
            pipe: read,
            terminate: Arc::new(AtomicBool::new(false)),
            interrupt: Arc::new(AtomicBool::new(false)),
            lethal: Arc::new(AtomicBool::new(false)),
        };
        // Handlers run in this order. The first SIGINT finds `lethal` unset and sets it. The second
        // SIGINT finds `lethal` set and exits.
        flag::register_conditional_shutdown(SIGINT, 1, signals.lethal.clone())?;
        flag::register(SIGINT, signals.lethal.clone())?;
        flag::register(SIGINT, signals.interrupt.clone())?;
        flag::register(SIGTERM, signals.terminate.clone())?;
        // A handler that only sets an unused flag ignores the signal.
        for ignored in [SIGHUP, SIGXFSZ] {
            flag::register(ignored, Arc::default())?;
        }
        let write: std::os::fd::OwnedFd = write.into();
        pipe::register(SIGINT, write.try_clone()?)?;
        pipe::register(SIGTERM, write)?;
        Ok(signals)
    }
}

impl Signals {
    /// Call this before the last snapshot is written. From then on, SIGINT only sets the returned
    /// flag, so that the writer can remove its file before the process ends.
    pub(crate) fn begin_last_save(&self) -> Arc<AtomicBool> {
        self.lethal.store(false, Ordering::Relaxed);
        self.interrupt.store(false, Ordering::Relaxed);
        self.interrupt.clone()
    }
}

impl Node {
    pub(crate) fn take_signals(&mut self) {
        let Some(signals) = &mut self.signals else { return };
        let mut drain = [0; 64];
        while matches!(signals.pipe.read(&mut drain), Ok(n) if n > 0) {}
        let config = &self.core.config;
        let (name, flags) = if signals.interrupt.load(Ordering::Relaxed) {
            ("SIGINT", config.shutdown_on_sigint)
        } else if signals.terminate.load(Ordering::Relaxed) {
            ("SIGTERM", config.shutdown_on_sigterm)
        } else {
            return;
        };
        log::warn!("Received {name} scheduling shutdown...");
        let how = Shutdown {
            save: flags.contains(ShutdownFlags::SAVE),
            nosave: flags.contains(ShutdownFlags::NOSAVE),
            now: flags.contains(ShutdownFlags::NOW),
            force: flags.contains(ShutdownFlags::FORCE),
        };
        self.core.shutdown_scheduled = Some(how);
        self.poll_shutdown();
        if self.core.shutdown_scheduled.is_some() && !self.has_whole_data() {
            log::warn!("The shutdown waits for a busy script. SHUTDOWN NOSAVE does not wait.");
        }
    }

    /// Resets the flags, so that the next signal tries the shutdown again.
    pub(crate) fn forget_signals(&mut self) {
        if let Some(signals) = &self.signals {
            signals.lethal.store(false, Ordering::Relaxed);
            signals.interrupt.store(false, Ordering::Relaxed);
            signals.terminate.store(false, Ordering::Relaxed);
        }
    }
}
