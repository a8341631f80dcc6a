//! Performs the tasks that command handlers defer to the event loop, right after the request.
//!
//! A handler has access only to the `Core`. For work that needs sockets or the whole loop, such as
//! closing a client or rebinding a port, it queues a [`Task`] with `Core::defer`.

use base::resp::Error;
use base::text::strerror;
use clients::ClientId;
use clients::client::Blocked;
use clients::pause::PauseBy;
use engine::core::{Core, Task};
use engine::dispatch::{blocked, execute, standby};

use super::EventLoop;
use super::aof::bgrewriteaof_command;
use super::reconfigure::Reconfiguration;
use super::snapshot::{bgsave_command, on_flushall, save_command};

impl EventLoop {
    /// Performs all tasks, then runs commands whose keys have become ready, until there is nothing
    /// left to do.
    #[inline]
    pub(super) fn run_tasks(&mut self, core: &mut Core) {
        core.pause_command_timer();
        if core.has_tasks() || core.keyspace.effects.waiting.has_ready() {
            self.run_tasks_now(core);
        }
    }

    #[inline(never)]
    fn run_tasks_now(&mut self, core: &mut Core) {
        while !core.lifecycle().has_ended() {
            while core.has_tasks() {
                for task in core.take_tasks() {
                    self.run_task(core, task);
                }
            }

            // Other clients must not see the changes of a busy script before it ends.
            if !core.keyspace.effects.waiting.has_ready() || !core.has_consistent_data() {
                return;
            }
            blocked::serve_ready_keys(core, self.table);
        }
    }

    fn run_task(&mut self, core: &mut Core, task: Task) {
        match task {
            Task::Close(id) => self.close_by_id(core, id),
            Task::SetDeliveryTimeout(id, timeout) => {
                self.connections.set_delivery_timeout(core, id, timeout)
            }
            Task::FreeEmptyBuffers => self.connections.free_empty_buffers(core),
            Task::Reconfigure { client, change, sets_password } => {
                Reconfiguration::new(self).run(core, client, change, sets_password);
            }
            Task::Restart { client, graceful, delay_ms } => {
                self.restart(core, client, graceful, delay_ms);
            }
            Task::Segfault { client, args } => self.process.segfault(core, client, &args),
            Task::AbortShutdown => self.cancel_shutdown(core),
            Task::Shutdown { client, how } => self.shutdown_command(core, client, how),
            Task::UnblockWriters => standby::unblock_writers(core, self.table),
            Task::Unpaused => self.on_pause_end(core),
            Task::Unblocked(id) => {
                if let Some(token) = core.clients.token_of(id) {
                    self.connections.enqueue(token);
                }
            }
            Task::SaveClusterConfig { client } => self.save_cluster_config(core, client),
            Task::Save { client } => save_command(core, client),
            Task::BackgroundSave { client } => bgsave_command(core, client),
            Task::RewriteAof { client } => bgrewriteaof_command(core, &self.waker, client),
            Task::LoadAof { client } => self.reload_aof(core, client),
            Task::CancelSave => _ = core.snapshots.cancel_save(&mut core.keyspace),
            Task::StopSaving => core.snapshots.fail(),
            Task::AllFlushed => on_flushall(core),
            Task::Reload { client, how } => self.reload(core, client, how),
            Task::ChangeRole { was_replica } => self.on_role_change(core, was_replica),
            Task::AbortFailover => {
                self.replicate(core, |replication, env| {
                    replication.abort_failover("Failover manually aborted", env)
                });
            }
            Task::FollowSuccessor { drops_data } => self.follow_successor(core, drops_data),
            Task::BeginTerm => self.begin_term(core),
            Task::Sync { client, request } => self.accept_replica(core, client, request),
        }
    }

    /// CLUSTER SAVECONFIG
    fn save_cluster_config(&mut self, core: &mut Core, client: Option<ClientId>) {
        let saved = self.bus.as_mut().map_or(Ok(()), |bus| bus.save_now(core));
        let outcome = saved.map_err(|error| {
            let reason = strerror(&error);
            Error::err(format_args!("error saving the cluster node config: {reason}"))
        });
        answer(core, client, outcome);
    }

    /// Ends the client pause that `by` has started, if there is one.
    pub(super) fn end_pause(&mut self, core: &mut Core, by: PauseBy) {
        if core.clients.pause_mut().end(by) {
            self.on_pause_end(core);
        }
    }

    pub(super) fn on_pause_end(&mut self, core: &mut Core) {
        core.update_expire_mode();
        self.resume_postponed(core);
    }

    /// Retries all requests that were postponed by CLIENT PAUSE, a snapshot or the AOF, starting
    /// with the oldest connection.
    pub(super) fn resume_postponed(&mut self, core: &mut Core) {
        let blocked = core.clients.in_order(None).filter(|client| client.is_blocked());
        let postponed = blocked.take(core.clients.blocked()).filter(|client| client.is_postponed());
        let postponed: Vec<_> = postponed.map(|client| (client.id, client.token)).collect();
        for (id, token) in postponed {
            blocked::resume_woken(core, self.table, id);
            if let Some(client) = core.clients.get(token)
                && matches!(client.blocked, Some(Blocked::Postponed))
            {
                core.clients.set_blocked_by_id(id, None);
                self.connections.enqueue(token);
            }
        }
        self.run_tasks(core);
    }
}

/// Replies OK or an error. See `reply`.
pub(super) fn answer(core: &mut Core, client: Option<ClientId>, outcome: Result<(), Error>) {
    reply(core, client, outcome.map(|()| "OK"));
}

/// Replies with a status or an error after a task. `client` is `None` if a transaction has
/// already replied OK. In that case, an error is only logged.
pub(super) fn reply(core: &mut Core, client: Option<ClientId>, outcome: Result<&str, Error>) {
    let Some(mut client) = client.and_then(|id| core.clients.take_by_id(id)) else {
        if let Err(error) = outcome {
            log::warn!("{error}");
        }
        return;
    };

    match outcome {
        Ok(status) => client.reply.simple(status),
        Err(error) => execute::reply_error(core, &mut client, &error),
    }
    let token = client.token;
    core.clients.put_back(client);
    core.clients.list_after_requests(token);
}
