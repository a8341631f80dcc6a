//! Connects the node to its [`Process`]: system metrics, signals, and supervisor notifications. A
//! simulated node has no process, so most of these calls do nothing there.
//!
//! The memory *budget* is the memory of the container or machine, from which a percentage in
//! `maxmemory` is computed.

use std::time::Duration;

use base::resp::OwnedArgs;
use clients::ClientId;
use clients::memory::MemoryPressure;
use config::{Apply, Config, MaxMemory};
use engine::core::{Actor, Core, Unit};

use super::cron::Cron;
use crate::process::{Process, Signals};

/// The process that runs the node.
pub(super) struct HostProcess {
    /// `None` for a simulated node.
    process: Option<Process>,
    /// The value of `commands_processed` when the cron last sampled the system.
    sampled_at: u64,
}

impl HostProcess {
    pub(super) fn new(process: Option<Process>) -> Self {
        HostProcess { process, sampled_at: 0 }
    }

    pub(super) fn get(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    pub(super) fn get_mut(&mut self) -> Option<&mut Process> {
        self.process.as_mut()
    }

    /// Applies a changed directive to the process. Returns false if that fails.
    pub(super) fn apply(&self, change: Apply, config: &Config) -> bool {
        self.get().is_none_or(|process| process.apply(change, config))
    }

    pub(super) fn on_role_change(&self, config: &Config, is_replica: bool) {
        if let Some(process) = &self.process {
            process.on_role_change(config, is_replica);
        }
    }

    pub(super) fn keep_spare_descriptor(&self) {
        if let Some(process) = &self.process {
            process.keep_spare_descriptor();
        }
    }

    pub(super) fn stop_watchdog(&self) {
        if let Some(process) = &self.process {
            process.stop_watchdog();
        }
    }

    /// Supervisors and Redis's own tests wait for this line, and for those of `announce_ready`.
    pub(super) fn announce_start(&self, core: &Core) {
        if let Some(process) = &self.process {
            process.announce(core);
        }
        log::info!("Server initialized");
    }

    pub(super) fn announce_ready(&self, core: &Core) {
        for listening in &core.identity().listeners {
            log::info!("Ready to accept connections {}", listening.name);
        }
        self.notify_supervisor(core, "STATUS=Ready to accept connections\nREADY=1\n");
    }

    pub(super) fn notify_supervisor(&self, core: &Core, message: &str) {
        if let Some(process) = &self.process {
            process.notify(&core.config, message);
        }
    }

    /// Samples operating system metrics and derives the memory limits from them. If memory is short
    /// and clients use a large part of it, closes the largest clients.
    pub(super) fn sample_system(&self, core: &mut Core, cron: &Cron) {
        let mut budget = None;
        if let Some(process) = &self.process {
            core.stats.system = process.sample();
            // If `maxmemory` is not a percentage, only scripts and the HTTP metrics need the
            // budget, and one sample per second is enough for them. The first sample is always
            // taken, in case a percentage is configured later.
            if matches!(core.config.maxmemory, MaxMemory::Share(_))
                || cron.runs == 0
                || cron.every(Duration::from_secs(1))
            {
                budget = Some(process.budget(&core.stats.system));
            }
        }
        core.on_memory_sample(budget);
    }

    /// Samples operating system metrics once per second, and more often while commands are running.
    /// An idle node samples less often, because sampling is most of the work of its cron.
    pub(super) fn sample_system_if_used(&mut self, core: &mut Core, cron: &Cron) {
        let commands = core.stats.commands_processed;
        // While memory is full, every run takes a sample, so that writes resume as soon as
        // possible. Refused writes do not increase `commands_processed`.
        let is_full = core.memory.limits().pressure == MemoryPressure::Full;
        if is_full || commands != self.sampled_at || cron.every(Duration::from_secs(1)) {
            self.sampled_at = commands;
            self.sample_system(core, cron);
        }
    }

    /// Call this when a socket was accepted or throttled. Its kernel memory counts toward the
    /// container's limit, so enough such growth triggers an early sample.
    pub(super) fn note_kernel_growth(&self, core: &mut Core, cron: &Cron) {
        if core.memory.on_socket_growth() {
            self.check_container(core, cron);
        }
    }

    /// Samples the container's memory between cron runs, and closes clients if memory is short.
    #[cold]
    pub(super) fn check_container(&self, core: &mut Core, cron: &Cron) {
        self.sample_system(core, cron);
        core.relieve_memory(0, None);
    }

    pub(super) fn signals(&self) -> Option<&Signals> {
        self.process.as_ref().and_then(Process::signals)
    }

    /// Crashes the process. The crash report shows `client` and its command `args`.
    pub(super) fn segfault(&self, core: &mut Core, client: ClientId, args: &OwnedArgs) {
        let args = args.args();
        let unit = Unit::new(core, Actor::Client);
        if let Some(client) = core.clients.by_id(client) {
            core.running_request().begin(client, &args, &unit);
        }
        if let Some(process) = &self.process {
            process.segfault();
        }
        core.running_request().end();
    }
}
