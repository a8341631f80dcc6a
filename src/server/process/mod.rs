//! The interface to the operating system process. A node accesses the process and the machine only
//! through [`Process`]. A simulated node has none, so its system metrics stay 0 and its memory is
//! unlimited.
//!
//! Several embedded nodes may share a process. Only a node that has called
//! [`Process::handle_signals`] owns it, which means that it reacts to signals (`signals`) and
//! writes crash reports (`crash`).
//!
//! `system` and `cgroup` read metrics. The binary calls `title`, `logging`, `checks` and `daemon`
//! directly, before a node exists. `entrypoint` starts the server in a container.

mod banner;
mod cgroup;
pub mod checks;
pub mod crash;
pub mod daemon;
pub mod entrypoint;
pub mod logging;
mod oom_score;
mod signals;
mod system;
pub mod title;
mod watchdog;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;

use base::io::crash_stack::CrashStack;
use base::io::net::{Registry, Token};
use base::io::{descriptors, platform};
use base::limits::FREE_PAGES_KEPT_MS;
use base::{alloc, redact};
use clients::memory::MemoryBudget;
use clients::observe::system::System;
use config::{Apply, Config, Supervised};
use engine::core::Core;
pub use signals::Signals;

/// A node's access to the process that it runs in.
pub struct Process {
    signals: Option<Signals>,
}

impl Process {
    /// Raises the file descriptor limit to fit `maxclients`, or lowers `maxclients` if it cannot.
    pub fn open(config: &mut Config) -> io::Result<Process> {
        descriptors::fit_maxclients(&mut config.maxclients)?;
        // Redaction is process-wide, so one embedded node must not turn it off for another.
        if config.hide_user_data_from_log {
            redact::set(true);
        }
        Ok(Process { signals: None })
    }

    /// Takes over signal and panic handling for the whole process. Signals arrive as events for
    /// `token`.
    pub fn handle_signals(
        &mut self,
        registry: &Registry,
        token: Token,
        config: &Config,
    ) -> io::Result<()> {
        self.signals = Some(Signals::install(registry, token)?);
        crash::install(config);
        Ok(())
    }

    /// `None` if the node does not own the process.
    pub fn signals(&self) -> Option<&Signals> {
        self.signals.as_ref()
    }

    /// Prepares the calling thread for the event loop, until the returned guard is dropped. `core`
    /// must not move before that.
    pub fn enter_loop(&self, core: &Core) -> impl Sized + use<> {
        platform::pin_thread(core.config.server_cpulist.as_deref());
        self.apply(Apply::OomScoreAdj, &core.config);
        self.keep_spare_descriptor();

        let unmapping = alloc::defer_unmapping();
        alloc::keep_free_pages_for(FREE_PAGES_KEPT_MS);
        self.apply(Apply::JemallocBgThread, &core.config);

        let stack = CrashStack::of_this_thread();
        let watch = if self.signals.is_some() { Some(crash::watch(core)) } else { None };
        (watch, stack, unmapping)
    }

    /// Applies the part of a changed directive that concerns the process. Returns whether that
    /// succeeded.
    pub fn apply(&self, change: Apply, config: &Config) -> bool {
        match change {
            Apply::MaxClients => return self.fit_clients(config).is_ok(),
            Apply::OomScoreAdj => return oom_score::adjust(config),
            Apply::JemallocBgThread => _ = alloc::set_background_thread(config.jemalloc_bg_thread),
            Apply::Log => logging::set_style(config),
            Apply::HideUserData => redact::set(config.hide_user_data_from_log),
            Apply::Dir => logging::configure(config),
            Apply::CrashLog => crash::set_enabled(config.crash_log_enabled),
            Apply::Watchdog if self.signals.is_some() => watchdog::restart(config),
            Apply::ProcTitle => daemon::show_title(config),
            _ => {}
        }
        true
    }

    /// Raises the limit of file descriptors for `maxclients`. The error is the number of clients
    /// that the system allows.
    pub fn fit_clients(&self, config: &Config) -> Result<(), u64> {
        descriptors::raise_for(config.maxclients)
    }

    /// Updates the OOM score and the log prefix, which both depend on the role.
    pub fn on_role_change(&self, config: &Config, is_replica: bool) {
        self.apply(Apply::OomScoreAdj, config);
        logging::set_replica(is_replica);
    }

    /// Reserves a descriptor, so that the node can save even if clients take all others.
    pub fn keep_spare_descriptor(&self) {
        descriptors::keep_spare();
    }

    /// Reads the process metrics. This is too slow to call from a command.
    pub fn sample(&self) -> System {
        system::sample()
    }

    /// Reads how much memory the process may have. `system` is a recent sample.
    pub fn budget(&self, system: &System) -> MemoryBudget {
        cgroup::read_below(Path::new("/"), system.facts.total_memory_bytes, system.rss_bytes as u64)
    }

    /// Returns the path of the running binary, or an empty string if it is unknown.
    pub fn executable(&self) -> String {
        std::env::current_exe().map_or(String::new(), |path| path.display().to_string())
    }

    /// Logs the mode, the port and the memory limit.
    pub fn announce(&self, core: &Core) {
        banner::log_mode(&core.config);
        // An embedded node, which handles no signals, shares the process with its application. The
        // memory limit of that process says little about the node, so it is not logged.
        if self.signals.is_some() {
            banner::log_memory(core, self.budget(&core.stats.system));
        }
    }

    /// Tells systemd of a new state if it supervises the process. `message` has the format of
    /// sd_notify(3).
    pub fn notify(&self, config: &Config, message: &str) {
        if config.supervised == Supervised::Systemd {
            daemon::notify_systemd(message);
        }
    }

    /// Returns the command line that started this process, or `None` for an embedded node.
    pub fn command(&self, config: &Config) -> Option<Command> {
        let (_, args) = config.startup.argv.split_first()?;
        let mut program = Command::new(&config.startup.executable);
        program.args(args.iter().map(|arg| OsStr::from_bytes(arg)));
        // Arguments may name files relative to the directory of the first start.
        program.current_dir(&config.startup.directory);
        Some(program)
    }

    /// Stops the watchdog. Its timer would outlive an `exec`, but its handler would not.
    pub fn stop_watchdog(&self) {
        watchdog::stop();
    }

    /// Crashes the process with SIGSEGV.
    pub fn segfault(&self) {
        crash::segfault();
    }
}
