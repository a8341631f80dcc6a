//! Applies the directives that CONFIG SET has changed.
//!
//! The new values are already in `core.config` when this code runs. Each changed directive has a
//! *reaction*, which names the kind of follow-up work ([`Apply`]), such as rebinding a port.

use std::borrow::Cow;
use std::io;

use base::io::net::{Listeners, Waker};
use base::resp::Error;
use clients::ClientId;
use cluster::SaveUrgency;
use config::{Apply, ConfigChange, SetError};
use engine::core::Core;
use persistence::aof::Aof;
use persistence::replication;

use super::EventLoop;
use super::aof::hold_reply_for_history;
use super::cron::Cron;
use super::http::HttpServer;
use super::listeners::{rebind_all, rebind_http, rebind_tls};
use super::process::HostProcess;
use super::tasks::answer;
use crate::bus::Bus;

/// The parts of the event loop that depend on directives.
pub(super) struct Reconfiguration<'a> {
    process: &'a HostProcess,
    listeners: &'a mut Listeners,
    http: &'a mut HttpServer,
    bus: Option<&'a mut Bus>,
    cron: &'a mut Cron,
    waker: &'a Waker,
}

impl<'a> Reconfiguration<'a> {
    pub(super) fn new(event_loop: &'a mut EventLoop) -> Self {
        let EventLoop { process, listeners, http, bus, cron, waker, .. } = event_loop;
        Reconfiguration { process, listeners, http, bus: bus.as_deref_mut(), cron, waker }
    }

    /// Applies changed directives, or reverts the change if one fails. Replies to CONFIG SET.
    pub(super) fn run(
        &mut self,
        core: &mut Core,
        client: Option<ClientId>,
        change: ConfigChange,
        sets_password: bool,
    ) {
        let starts_aof = core.config.appendonly && !core.aof.is_writing();
        let is_for_aof =
            change.reactions.iter().any(|reaction| reaction.apply == Apply::AppendOnly);
        if client.is_none() && is_for_aof && starts_aof {
            log::info!(
                "AOF was enabled during a transaction. An AOF background was scheduled to start \
                 when possible."
            );
        }

        let outcome = self.apply_all(core, change).map_err(Error::err);
        if sets_password && outcome.is_ok() {
            core.apply_requirepass(None);
        }
        answer(core, client, outcome);
        hold_reply_for_history(core, client);
    }

    /// Performs the reactions of a change, or reverts the change if one fails.
    pub(super) fn apply_all(
        &mut self,
        core: &mut Core,
        change: ConfigChange,
    ) -> Result<(), SetError> {
        let failed =
            change.reactions.iter().find(|reaction| !self.apply(core, reaction.apply)).copied();
        let outcome = match failed {
            None => Ok(()),
            Some(reaction) => {
                let reason = self.failure(core, reaction.apply);
                let reactions = change.reactions.clone();
                change.undo(&mut core.config);
                core.configure_keyspace();
                // Reapply the old values. Failures are only logged.
                for reaction in reactions {
                    self.apply(core, reaction.apply);
                }
                Err(SetError::refused(reaction.name, reason))
            }
        };

        core.configure_keyspace();
        core.configure_cluster();
        outcome
    }

    /// Explains why a directive could not be applied. Call it before the change is undone.
    fn failure(&self, core: &Core, change: Apply) -> Cow<'static, str> {
        if change == Apply::MaxClients
            && let Some(process) = self.process.get()
            && let Err(allowed) = process.fit_clients(&core.config)
        {
            return format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {allowed}"
            )
            .into();
        }
        change.failure().into()
    }

    /// Applies one kind of change. Returns whether this succeeded.
    fn apply(&mut self, core: &mut Core, change: Apply) -> bool {
        if !self.process.apply(change, &core.config) {
            return false;
        }
        match change {
            Apply::Port | Apply::Bind => {
                return succeeds(rebind_all(self.listeners, self.http, core));
            }
            Apply::HttpPort => return succeeds(rebind_http(self.http, &core.config)),
            Apply::HttpTlsPort => {
                return self.apply_tls(core) && succeeds(rebind_http(self.http, &core.config));
            }
            Apply::Tls => return self.apply_tls(core),
            Apply::TlsPort => {
                return self.apply_tls(core)
                    && succeeds(rebind_tls(self.listeners, self.http, core));
            }
            Apply::Dir => return self.move_cluster_file(core),
            Apply::AppendOnly => return core.with_aof(self.waker, Aof::apply_appendonly),
            Apply::Hz => self.cron.set_hz(core),
            Apply::MaxMemory => {
                self.process.sample_system(core, self.cron);
                core.evict(None);
            }
            Apply::MaxMemoryClients => core.clients.recount_all(),
            Apply::SentinelLogin => core.users_changed(None, &[]),
            Apply::ActiveDefrag => {
                core.memory.cancel_defrag(&mut core.keyspace);
                core.memory.plan_defrag(&core.config, &core.stats.system.allocator);
            }
            Apply::DefragShare => {
                core.memory.apply_defrag_share(&core.config, &core.stats.system.allocator);
            }
            Apply::AofAutoGc => core.aof.apply_auto_gc(&core.config),
            Apply::ReplBacklogSize => {
                core.log.set_block_bytes(replication::log_block_bytes(&core.config));
            }
            Apply::GoodReplicas => core.update_gates(),
            // These directives concern only the process.
            Apply::MaxClients
            | Apply::Log
            | Apply::HideUserData
            | Apply::JemallocBgThread
            | Apply::CrashLog
            | Apply::Watchdog
            | Apply::OomScoreAdj
            | Apply::ProcTitle => {}
            // `configure_cluster` applies all directives of the cluster at once.
            Apply::ClusterFlags
            | Apply::ClusterPorts
            | Apply::ClusterIp
            | Apply::ClusterHostname
            | Apply::ClusterNodename => {}
        }
        true
    }

    fn apply_tls(&mut self, core: &mut Core) -> bool {
        let applied = core.load_certificates();
        if let (Ok(()), Some(bus)) = (&applied, &mut self.bus) {
            bus.on_tls_change(core);
        }
        applied.inspect_err(|error| log::warn!("Failed to configure TLS: {error}")).is_ok()
    }

    /// Switches to a nodes.conf in the new `dir`, leaving the old file in place. Returns whether
    /// that succeeded.
    fn move_cluster_file(&mut self, core: &mut Core) -> bool {
        let path = core.config.path(&core.config.cluster_config_file);
        let (Some(bus), Some(cluster)) = (&mut self.bus, &mut core.cluster) else {
            return true;
        };
        cluster.store_mut().request_save(SaveUrgency::Sync);
        cluster.shared_mut().request_save();
        let mine = cluster.me().id;
        succeeds(bus.file().relocate(path, mine.as_str()))
    }
}

/// Logs the error, if any, and returns whether `result` is `Ok`.
fn succeeds(result: io::Result<()>) -> bool {
    result.inspect_err(|error| log::warn!("{error}")).is_ok()
}
