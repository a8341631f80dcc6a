//! Performs the tasks that handlers have given to the node, right after the request.

use std::borrow::Cow;

use super::Node;
use crate::base::text::strerror;
use crate::clients::ClientId;
use crate::clients::client::Blocked;
use crate::cluster::Todo;
use crate::config::{Apply, Change, SetError};
use crate::core::Task;
use crate::dispatch::blocked;
use crate::replication::{self, Replication};
use crate::resp::Error;

impl Node {
    /// Performs all tasks, then runs commands whose keys have become ready, until there is nothing
    /// left to do.
    #[inline]
    pub(crate) fn run_tasks(&mut self) {
        self.core.laps.pause();
        if !self.core.tasks.is_empty() || self.core.keyspace.has_ready_keys() {
            self.run_tasks_now();
        }
    }

    #[inline(never)]
    fn run_tasks_now(&mut self) {
        while !self.has_ended() {
            while !self.core.tasks.is_empty() {
                for task in std::mem::take(&mut self.core.tasks) {
                    self.run_task(task);
                }
            }
            // Other clients must not use keys that a busy script has changed, until the script
            // ends.
            if !self.core.keyspace.has_ready_keys() || !self.has_whole_data() {
                return;
            }
            blocked::serve_ready_keys(&mut self.core, self.table);
        }
    }

    fn run_task(&mut self, task: Task) {
        match task {
            Task::Close(id) => self.close_by_id(id),
            Task::FreeEmptyBuffers => self.free_empty_buffers(),
            Task::Reconfigure { client, change, sets_password } => {
                self.reconfigure(client, change, sets_password);
            }
            Task::Restart { client, graceful, delay_ms } => {
                self.restart(client, graceful, delay_ms);
            }
            Task::Segfault { client, args } => self.segfault(client, &args),
            Task::AbortShutdown => self.cancel_shutdown(),
            Task::Shutdown { client, how } => self.shutdown_for(client, how),
            Task::Unpaused => {
                self.core.settle_expiry();
                self.resume_postponed();
            }
            Task::Unblocked(id) => {
                if let Some(token) = self.core.clients.token_of(id) {
                    self.enqueue(token);
                }
            }
            Task::SaveClusterConfig { client } => self.save_cluster_config(client),
            Task::Save { client } => self.save_for(client),
            Task::BackgroundSave { client } => self.background_save_for(client),
            Task::RewriteAof { client } => self.rewrite_aof_for(client),
            Task::LoadAof { client } => self.reload_aof(client),
            Task::StopSaving => self.core.snapshots.fail(),
            Task::AllFlushed => self.all_flushed(),
            Task::Reload { client, how } => self.reload(client, how),
            Task::ChangeRole { was_replica } => self.on_role_change(was_replica),
            Task::AbortFailover => {
                self.replicate(|it, env| it.abort_failover("Failover manually aborted", env));
            }
            Task::ClosePrimaryLink => self.replicate(Replication::disconnect),
            Task::Sync { client, request } => self.accept_replica(client, request),
        }
    }

    /// Applies changed directives, or reverts the change if one fails. Replies to CONFIG SET.
    fn reconfigure(&mut self, client: Option<ClientId>, change: Change, sets_password: bool) {
        let starts_aof = self.core.config.appendonly && !self.core.aof.is_writing();
        let is_for_aof = change.reactions.iter().any(|it| it.apply == Apply::AppendOnly);
        if client.is_none() && is_for_aof && starts_aof {
            log::info!(
                "AOF was enabled during a transaction. An AOF background was scheduled to start \
                 when possible."
            );
        }
        let failed = change.reactions.iter().find(|r| !self.apply(r.apply)).copied();
        let outcome = match failed {
            None => Ok(()),
            Some(reaction) => {
                let words = self.failure(reaction.apply);
                let reactions = change.reactions.clone();
                change.undo(&mut self.core.config);
                // Applies the old values again. Failures are only logged.
                for reaction in reactions {
                    self.apply(reaction.apply);
                }
                Err(Error::err(SetError::refused(reaction.name, words)))
            }
        };
        if sets_password && outcome.is_ok() {
            self.core.apply_requirepass(None);
        }
        self.core.configure_keyspace();
        self.core.configure_cluster();
        self.answer(client, outcome);
        self.hold_reply_for_history(client);
    }

    /// The reason why a directive could not be applied. The configuration still has the new value.
    fn failure(&self, change: Apply) -> Cow<'static, str> {
        if change == Apply::MaxClients
            && let Some(process) = &self.process
            && let Err(allowed) = process.fit_clients(&self.core.config)
        {
            return format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {allowed}"
            )
            .into();
        }
        change.failure().into()
    }

    /// CLUSTER SAVECONFIG
    fn save_cluster_config(&mut self, client: Option<ClientId>) {
        let saved = self.bus.as_mut().map_or(Ok(()), |bus| bus.save_now(&mut self.core));
        let outcome = saved.map_err(|error| {
            let words = strerror(&error);
            Error::err(format_args!("error saving the cluster node config: {words}"))
        });
        self.answer(client, outcome);
    }

    /// Replies OK or an error after a task. `client` is `None` if a transaction has already replied
    /// OK. In that case, an error is only logged.
    pub(crate) fn answer(&mut self, client: Option<ClientId>, outcome: Result<(), Error>) {
        let Some(mut client) = client.and_then(|client| self.core.clients.take_by_id(client))
        else {
            if let Err(error) = outcome {
                log::warn!("{error}");
            }
            return;
        };
        match outcome {
            Ok(()) => client.reply.ok(),
            Err(error) => {
                crate::dispatch::execute::reply_error(&mut self.core, &mut client, &error)
            }
        }
        let token = client.token;
        self.core.clients.put_back(client);
        self.core.clients.list_for_writing(token);
    }

    /// Applies one kind of change. Returns whether this succeeded.
    fn apply(&mut self, change: Apply) -> bool {
        if self.process.as_ref().is_some_and(|process| !process.apply(change, &self.core.config)) {
            return false;
        }
        match change {
            Apply::Port | Apply::Bind => {
                self.relisten().inspect_err(|error| log::warn!("{error}")).is_ok()
            }
            Apply::HttpPort => {
                self.relisten_http().inspect_err(|error| log::warn!("{error}")).is_ok()
            }
            Apply::Hz => {
                self.cron.set_hz(&self.core);
                true
            }
            Apply::Dir => self.move_cluster_file(),
            Apply::MaxMemory => {
                self.sample_system();
                self.core.evict(None);
                true
            }
            Apply::MaxMemoryClients => {
                self.core.clients.recount_all();
                true
            }
            Apply::ActiveDefrag => {
                self.core.memory.cancel_defrag(&mut self.core.keyspace);
                true
            }
            Apply::AppendOnly => self.with_aof(crate::aof::Aof::apply_appendonly),
            Apply::AofAutoGc => {
                self.core.aof.apply_auto_gc(&self.core.config);
                true
            }
            Apply::ReplBacklogSize => {
                self.core.log.set_block_bytes(replication::log_block_bytes(&self.core.config));
                true
            }
            Apply::GoodReplicas => {
                self.core.settle_gates();
                true
            }
            // These directives concern only the process.
            Apply::MaxClients
            | Apply::LogLevel
            | Apply::JemallocBgThread
            | Apply::CrashLog
            | Apply::OomScoreAdj
            | Apply::ProcTitle => true,
            Apply::Tls => self.apply_tls(),
            Apply::TlsPort => {
                self.apply_tls()
                    && self.relisten_tls().inspect_err(|error| log::warn!("{error}")).is_ok()
            }
            // `configure_cluster` applies all directives of the cluster at once.
            Apply::ClusterFlags
            | Apply::ClusterPorts
            | Apply::ClusterIp
            | Apply::ClusterHostname
            | Apply::ClusterNodename => true,
        }
    }

    fn apply_tls(&mut self) -> bool {
        let applied = self.core.certificates.configure(&self.core.config.tls_settings());
        if let (Ok(()), Some(bus)) = (&applied, &mut self.bus) {
            bus.on_tls_change(&mut self.core);
        }
        applied.inspect_err(|error| log::warn!("Failed to configure TLS: {error}")).is_ok()
    }

    /// Uses a nodes.conf in the new `dir` from now on. The old file stays. Returns whether that
    /// succeeded.
    fn move_cluster_file(&mut self) -> bool {
        let path = self.core.config.path(&self.core.config.cluster_config_file);
        let (Some(bus), Some(cluster)) = (&mut self.bus, &mut self.core.cluster) else {
            return true;
        };
        cluster.mark(Todo::SAVE | Todo::FSYNC);
        let mine = cluster.me().id;
        bus.file().relocate(path, mine.as_str()).inspect_err(|error| log::warn!("{error}")).is_ok()
    }

    /// Tries all delayed requests again (CLIENT PAUSE, snapshots, append-only file). The oldest
    /// connection comes first.
    pub(crate) fn resume_postponed(&mut self) {
        let postponed: Vec<(ClientId, usize)> = self
            .core
            .clients
            .in_order(None)
            .filter(|client| client.is_postponed())
            .map(|client| (client.id, client.token))
            .collect();
        for (id, token) in postponed {
            blocked::resume_woken(&mut self.core, self.table, id);
            if let Some(client) = self.core.clients.get_mut(token)
                && matches!(client.blocked, Some(Blocked::Postponed))
            {
                client.blocked = None;
                self.enqueue(token);
            }
        }
        self.run_tasks();
    }
}
