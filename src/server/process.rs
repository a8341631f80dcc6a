//! Connects the node to its [`Process`]: samples of the system, signals, messages to the
//! supervisor, and restarts. A simulated node has no process, and skips all of this.

use std::convert::Infallible;
use std::io;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use super::Node;
use crate::clients::ClientId;
use crate::config::MaxMemory;
use crate::core::{Actor, Lifecycle, ShutdownOptions, Unit};
use crate::io::clock;
use crate::process::{Process, Signals};
use crate::resp::{Error, OwnedArgs};

impl Node {
    /// Supervisors and Redis's own tests wait for this line, and for those of `announce_ready`.
    pub(crate) fn announce_start(&self) {
        if let Some(process) = &self.process {
            process.announce(&self.core);
        }
        log::info!("Server initialized");
    }

    pub(crate) fn announce_ready(&self) {
        for listening in &self.core.identity.listeners {
            log::info!("Ready to accept connections {}", listening.name);
        }
        self.notify_supervisor("STATUS=Ready to accept connections\nREADY=1\n");
    }

    pub(crate) fn notify_supervisor(&self, message: &str) {
        if let Some(process) = &self.process {
            process.notify(&self.core.config, message);
        }
    }

    /// Samples figures of the operating system, and computes the memory limits from them. If memory
    /// is short and clients use much of it, closes the largest clients.
    pub(crate) fn sample_system(&mut self) {
        let mut budget = None;
        if let Some(process) = &self.process {
            self.core.stats.system = process.sample();
            // If `maxmemory` is not a percentage, only scripts and the HTTP metrics need the
            // budget. One sample per second is enough for them. The first sample prepares for a
            // later percentage.
            if matches!(self.core.config.maxmemory, MaxMemory::Share(_))
                || self.cron.runs == 0
                || self.cron.every(Duration::from_secs(1))
            {
                budget = Some(process.budget(&self.core.stats.system));
            }
        }
        self.core.on_memory_sample(budget);
    }

    /// Call this when a socket was accepted or throttled.
    pub(crate) fn note_kernel_growth(&mut self) {
        if self.core.memory.on_socket_growth() {
            self.check_container();
        }
    }

    /// Samples the container between two runs of the cron. Closes clients if memory is short.
    #[cold]
    pub(crate) fn check_container(&mut self) {
        self.sample_system();
        self.core.relieve_memory(0, None);
    }

    pub(crate) fn signals(&self) -> Option<&Signals> {
        self.process.as_ref().and_then(Process::signals)
    }

    pub(crate) fn on_signal(&mut self) {
        let received = self.signals().and_then(|signals| signals.receive(&self.core.config));
        let Some(options) = received else { return };
        self.core.lifecycle.schedule_shutdown(options);
        self.poll_shutdown();
        if matches!(self.core.lifecycle, Lifecycle::ShutdownScheduled(_)) && !self.has_whole_data()
        {
            log::warn!("The shutdown waits for a busy script. SHUTDOWN NOSAVE does not wait.");
        }
    }

    /// Replaces this process with a new run of the program. Returns only if that fails.
    pub(crate) fn restart(&mut self, client: ClientId, graceful: bool, delay_ms: u64) {
        let Err(error) = self.try_restart(graceful, delay_ms);
        log::warn!("Can't restart: {error}");
        let refusal = Error::err("failed to restart the server. Check server logs.");
        self.answer(Some(client), Err(refusal));
    }

    fn try_restart(&mut self, graceful: bool, delay_ms: u64) -> io::Result<Infallible> {
        if graceful {
            // This turn does not reach its end, so nodes.conf is saved here.
            self.save_cluster_changes();
            if !self.save_before_exit(ShutdownOptions::default()) {
                return Err(io::Error::other("the keys cannot be saved"));
            }
        }
        let config = &self.core.config;
        let Some(mut program) = self.process.as_ref().and_then(|it| it.command(config)) else {
            return Err(io::Error::other("this process was not started as a server"));
        };
        if graceful {
            log::info!("User requested restart...");
            if let Some(file) = &config.startup.config_file {
                config.rewrite_file(file, &self.core.acl.config_lines())?;
            }
        }
        clock::sleep(Duration::from_millis(delay_ms));
        // Clients must not connect to this process when they expect the new one. All other
        // descriptors except the standard ones close automatically.
        self.listeners.take();
        let error = program.exec();
        self.relisten()?;
        Err(error)
    }

    /// Crashes the process. The crash report shows `client` and its command `args`.
    pub(crate) fn segfault(&mut self, client: ClientId, args: &OwnedArgs) {
        let args = args.args();
        let unit = Unit::new(&self.core, Actor::Client);
        if let Some(client) = self.core.clients.by_id(client) {
            self.core.running.begin(client, &args, &unit);
        }
        self.process.iter().for_each(Process::segfault);
        self.core.running.end();
    }
}
