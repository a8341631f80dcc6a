//! Connects the node to its [`Process`]: samples of the system, signals, messages to the
//! supervisor, and restarts. A simulated node has no process, and gets only SIGTERM.

use std::convert::Infallible;
use std::io;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use base::io::clock;
use base::resp::{Error, OwnedArgs};
use node::clients::ClientId;
use node::config::MaxMemory;
use node::core::{Actor, Core, Lifecycle, ShutdownOptions, Unit};

use super::EventLoop;
use super::tasks::answer;
use crate::process::{Process, Signals};

impl EventLoop {
    /// Supervisors and Redis's own tests wait for this line, and for those of `announce_ready`.
    pub(super) fn announce_start(&self, core: &Core) {
        if let Some(process) = &self.process {
            process.announce(core);
        }
        log::info!("Server initialized");
    }

    pub(super) fn announce_ready(&self, core: &Core) {
        for listening in &core.identity.listeners {
            log::info!("Ready to accept connections {}", listening.name);
        }
        self.notify_supervisor(core, "STATUS=Ready to accept connections\nREADY=1\n");
    }

    pub(super) fn notify_supervisor(&self, core: &Core, message: &str) {
        if let Some(process) = &self.process {
            process.notify(&core.config, message);
        }
    }

    /// Samples figures of the operating system, and computes the memory limits from them. If memory
    /// is short and clients use much of it, closes the largest clients.
    pub(super) fn sample_system(&mut self, core: &mut Core) {
        let mut budget = None;
        if let Some(process) = &self.process {
            core.stats.system = process.sample();
            // If `maxmemory` is not a percentage, only scripts and the HTTP metrics need the
            // budget. One sample per second is enough for them. The first sample prepares for a
            // later percentage.
            if matches!(core.config.maxmemory, MaxMemory::Share(_))
                || self.cron.runs == 0
                || self.cron.every(Duration::from_secs(1))
            {
                budget = Some(process.budget(&core.stats.system));
            }
        }
        core.on_memory_sample(budget);
    }

    /// Call this when a socket was accepted or throttled.
    pub(super) fn note_kernel_growth(&mut self, core: &mut Core) {
        if core.memory.on_socket_growth() {
            self.check_container(core);
        }
    }

    /// Samples the container between two runs of the cron. Closes clients if memory is short.
    #[cold]
    pub(super) fn check_container(&mut self, core: &mut Core) {
        self.sample_system(core);
        core.relieve_memory(0, None);
    }

    pub(super) fn signals(&self) -> Option<&Signals> {
        self.process.as_ref().and_then(Process::signals)
    }

    pub(super) fn on_signal(&mut self, core: &mut Core) {
        let received = self.signals().and_then(|signals| signals.receive(&core.config));
        // The simulator sends only this signal.
        #[cfg(any(test, feature = "testing"))]
        let received = match base::io::simulated::is_active() {
            true => Some(Signals::shutdown_for("SIGTERM", core.config.shutdown_on_sigterm)),
            false => received,
        };
        let Some(options) = received else { return };
        core.lifecycle.schedule_shutdown(options);
        self.poll_shutdown(core);
        if matches!(core.lifecycle, Lifecycle::ShutdownScheduled(_)) && !core.has_whole_data() {
            log::warn!("The shutdown waits for a busy script. SHUTDOWN NOSAVE does not wait.");
        }
    }

    /// Replaces this process with a new run of the program. Returns only if that fails.
    pub(super) fn restart(
        &mut self,
        core: &mut Core,
        client: ClientId,
        graceful: bool,
        delay_ms: u64,
    ) {
        let Err(error) = self.try_restart(core, graceful, delay_ms);
        log::warn!("Can't restart: {error}");
        let refusal = Error::err("failed to restart the server. Check server logs.");
        answer(core, Some(client), Err(refusal));
    }

    fn try_restart(
        &mut self,
        core: &mut Core,
        graceful: bool,
        delay_ms: u64,
    ) -> io::Result<Infallible> {
        if graceful {
            // This turn does not reach its end, so nodes.conf is saved here.
            self.apply_cluster_changes(core);
            if !self.save_before_exit(core, ShutdownOptions::default()) {
                return Err(io::Error::other("the keys cannot be saved"));
            }
        }
        let config = &core.config;
        let Some(mut program) = self.process.as_ref().and_then(|it| it.command(config)) else {
            return Err(io::Error::other("this process was not started as a server"));
        };
        if graceful {
            log::info!("User requested restart...");
            if let Some(file) = &config.startup.config_file {
                config.rewrite_file(file, &core.acl.config_lines())?;
            }
        }
        clock::sleep(Duration::from_millis(delay_ms));
        // Clients must not connect to this process when they expect the new one. All other
        // descriptors except the standard ones close automatically.
        self.listeners.take();
        self.process.iter().for_each(Process::stop_watchdog);
        let error = program.exec();
        self.relisten(core)?;
        Err(error)
    }

    /// Crashes the process. The crash report shows `client` and its command `args`.
    pub(super) fn segfault(&mut self, core: &mut Core, client: ClientId, args: &OwnedArgs) {
        let args = args.args();
        let unit = Unit::new(core, Actor::Client);
        if let Some(client) = core.clients.by_id(client) {
            core.running.begin(client, &args, &unit);
        }
        self.process.iter().for_each(Process::segfault);
        core.running.end();
    }
}
