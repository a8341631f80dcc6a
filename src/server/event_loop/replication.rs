//! Connects the replication subsystem to the rest of the node: performs the actions that it
//! requests, and tells other subsystems about role changes. The socket I/O is in `replicas.rs` and
//! `primary_link.rs`.

use base::limits::{SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use base::resp::Error;
use change_feed::{FEED, lineage};
use clients::ClientId;
use clients::client::{Awaited, Blocked, Client, ClientFlags, ClientKind};
use clients::pause::PauseBy;
use cluster::AdminError;
use engine::core::value_limits::load_options;
use engine::core::{Core, recovery};
use engine::dispatch::blocked::{self, WaitEnd};
use persistence::aof::Aof;
use persistence::replication::{
    PsyncRequest, Replication, ReplicationAction, ReplicationEnv, SendPhase,
};

use super::EventLoop;
use super::aof::interrupt_backup;
use super::durability::{forget_changes, refuse_unconfirmed};
use super::primary_link::{self, send_to_primary};
use super::replicas::{self, refuse_replica};

impl EventLoop {
    /// Calls a method of [`Replication`], then performs the actions that it has requested.
    pub(super) fn replicate<R>(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Replication, &mut ReplicationEnv<'_>) -> R,
    ) -> R {
        let (result, actions) = core.with_replication(&self.waker, call);
        for action in actions {
            self.perform(core, action);
        }
        result
    }

    fn perform(&mut self, core: &mut Core, action: ReplicationAction) {
        match action {
            ReplicationAction::Close(id) => self.close_by_id(core, id),
            ReplicationAction::RefuseSync(id) => refuse_replica(core, id),
            ReplicationAction::DelaySmallPackets(id) => {
                if let Some(token) = core.clients.token_of(id) {
                    // An error is ignored, because this option only saves bandwidth.
                    let _ = self.connections[token].socket.set_nodelay(false);
                }
            }
            ReplicationAction::SetDeliveryTimeout(id, timeout) => {
                self.connections.set_delivery_timeout(core, id, timeout)
            }
            ReplicationAction::SendToPrimary(bytes) => send_to_primary(core, &bytes),
            ReplicationAction::ServePrimary => primary_link::resume(core, &mut self.connections),
            ReplicationAction::Follow(primary) => {
                core.follow(primary);
                self.run_tasks(core);
            }
            ReplicationAction::ResumeWrites => self.end_pause(core, PauseBy::Failover),
            ReplicationAction::UpdateExpiry => core.update_expire_mode(),
            ReplicationAction::StopAofAndLoad => {
                interrupt_backup(core, &self.waker, "a full sync has replaced the data");
                recovery::set_corrupt_files_aside(core);
                core.with_aof(&self.waker, Aof::switch_off);
                let options = load_options(core);
                self.replicate(core, |replication, env| replication.begin_load(options, env));
            }
            ReplicationAction::ForgetChanges => forget_changes(core),
            ReplicationAction::EndFullSync { has_new_rdb_file } => {
                core.with_aof(&self.waker, |aof, env| aof.on_full_sync(has_new_rdb_file, env))
            }
            ReplicationAction::ResumeAof => {
                recovery::set_corrupt_files_aside(core);
                if core.config.appendonly && !core.with_aof(&self.waker, Aof::resume) {
                    log::warn!("Failed enabling the AOF after successful master synchronization!");
                }
            }
            ReplicationAction::RewriteAof => {
                interrupt_backup(core, &self.waker, "the data no longer follows from the log");
                if core.aof.is_writing() {
                    core.aof.schedule_rewrite();
                }
            }
        }
    }

    /// SYNC and PSYNC
    pub(super) fn accept_replica(
        &mut self,
        core: &mut Core,
        id: ClientId,
        request: Option<PsyncRequest>,
    ) {
        let Some(client) = core.clients.by_id_mut(id) else { return };
        client.kind = ClientKind::Replica;
        let peer = client.peer.clone();
        self.replicate(core, |replication, env| {
            replication.open_session(id, &peer, request.as_ref(), env)
        });
    }

    /// Sends new changes to the replicas that read the log from memory.
    #[inline]
    pub(super) fn feed_replicas(&mut self, core: &mut Core) {
        if core.replication.has_send_work() {
            self.feed_phase(core, SendPhase::BeforeReplies);
            self.run_tasks(core);
        }
    }

    /// Sends snapshots and older changes to the other replicas.
    #[inline]
    pub(super) fn feed_syncing_replicas(&mut self, core: &mut Core) {
        if core.replication.has_send_work() {
            self.feed_phase(core, SendPhase::AfterReplies);
            core.replication.end_send_phases(&core.snapshots);
        }
    }

    /// Writes to the sockets of the replicas that belong to `phase`, and closes those that fail.
    #[inline(never)] // keeps the iterations of a node without replicas short
    fn feed_phase(&mut self, core: &mut Core, phase: SendPhase) {
        // After a short iteration the limit is low, so that the next requests do not wait long. A
        // long iteration can add a lot to the log, so the limit grows with its duration.
        const BYTES_PER_NS: usize = 2;
        core.durability.note_log_sent();
        let turn_ns = self.turn_started.elapsed_ns() as usize;
        let bytes_max = (turn_ns * BYTES_PER_NS).clamp(SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN);

        for id in self.replicate(core, |replication, env| replication.begin_send_phase(phase, env))
        {
            let Some(token) = core.clients.token_of(id) else { continue };
            if !replicas::feed(core, id, token, &mut self.connections[token].socket, bytes_max) {
                self.close(core, token);
            }
        }
    }

    /// Runs after the request that has called `engine::core::Core::follow`.
    pub(super) fn on_role_change(&mut self, core: &mut Core, was_replica: bool) {
        interrupt_backup(core, &self.waker, "the replication role has changed");
        let feed = &mut core.plugins[FEED];
        if feed.lineage_writer.take_writes_since_role_change(core.keyspace.dirty) && was_replica {
            // The log was still mirroring the former primary, so it lacks these writes.
            feed.logged.lineage.invalidate();
        }

        self.replicate(core, Replication::leave_former_primary);
        let is_replica = core.is_replica();
        if is_replica && !was_replica {
            refuse_unconfirmed(core);
        }
        if is_replica {
            self.unblock_all(core);
        }

        core.apply_role();
        core.proxy.on_role_change();
        core.durability.reset_unready_timer();
        self.process.on_role_change(&core.config, is_replica);
        self.replicate(core, |replication, env| replication.begin_role(was_replica, env));
        lineage::take_over(core);
    }

    /// Steps down after a busy script was aborted because another node has become the primary. Runs
    /// before any other command can see the keys. `drops_data` says that the script has changed
    /// keys, so the dataset must be discarded.
    pub(super) fn follow_successor(&mut self, core: &mut Core, drops_data: bool) {
        if drops_data {
            log::warn!("The aborted script has changed keys, so this node needs a full sync.");
            let was_replica = core.is_replica();
            core.replication.set_role(core.waiting_role(), core.now().ms());
            self.on_role_change(core, was_replica);
            // The files keep the data from before the script until the full sync has completed.
            core.with_aof(&self.waker, Aof::switch_off);
            core.snapshots.cancel_save(&mut core.keyspace);
            self.replicate(core, Replication::remove_data);
        }
        self.apply_cluster_changes(core);
    }

    /// Starts a term as primary, after this node has won its shard's election. As in Raft, the
    /// first log entry of the term is a no-op.
    pub(super) fn begin_term(&mut self, core: &mut Core) {
        if core.is_replica() {
            return;
        }
        self.replicate(core, Replication::begin_term);
        core.update_gates();
        if let Some(cluster) = &mut core.cluster {
            cluster.begin_term();
        }
        core.log_shard_entries();
        core.commit();
        core.update_expire_mode();
        core.durability.reset_unready_timer();
    }

    /// Unblocks the waiting clients after a demotion. Each is redirected if possible, and otherwise
    /// gets an error and is disconnected.
    fn unblock_all(&mut self, core: &mut Core) {
        let waiting = core.clients.in_order(None).filter(|client| {
            !(client.awaits_view() || client.awaits_changes() || client.is_in_query())
        });
        let waiting = waiting.filter(|client| matches!(client.blocked, Some(Blocked::Waits(_))));
        let error = Error::Custom(
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> \
             replica?)"
                .into(),
        );

        for id in waiting.map(|client| client.id).collect::<Vec<_>>() {
            let redirect = |client: &Client| match client.blocked_command()? {
                command if client.is_proxy_client() => {
                    command.has_changed_nothing().then_some(Error::SlotNotServed)
                }
                command if command.awaited == Awaited::Keys => core.redirect_to_primary(client),
                // A primary that gives away its last slot becomes a replica, possibly while its
                // SETSLOT still waits for the replicas. redis-cli expects this error in that case.
                command if matches!(command.awaited, Awaited::SlotState { .. }) => {
                    Some(Error::err(AdminError::SetSlotOnReplica))
                }
                _ => None,
            };
            if let Some(redirect) = core.clients.by_id(id).and_then(redirect) {
                blocked::unblock(core, self.table, id, WaitEnd::Failed(&redirect));
                continue;
            }
            blocked::unblock(core, self.table, id, WaitEnd::Failed(&error));
            if let Some(client) = core.clients.by_id_mut(id) {
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            }
        }
    }
}
