//! Gives replication the parts of the node that it needs, performs its actions, and tells the other
//! subjects about a new role. The sockets are in `replicas.rs` and `primary_link.rs`.

use base::limits::{SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN};
use base::resp::Error;
use node::aof::Aof;
use node::clients::ClientId;
use node::clients::client::{Awaited, Blocked, Client, ClientFlags};
use node::clients::pause::PauseBy;
use node::core::Core;
use node::core::value_limits::load_options;
use node::dispatch::blocked::{self, End};
use node::replication::{Action, Env, PsyncRequest, Replication, Round};

use super::EventLoop;
use super::aof::with_aof;
use super::durability::{forget_changes, refuse_unconfirmed};
use super::primary_link::{self, send_to_primary};
use super::replicas::{self, refuse_replica};

impl EventLoop {
    /// Calls replication, and performs the actions that it asks for.
    pub(super) fn replicate<R>(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Replication, &mut Env<'_>) -> R,
    ) -> R {
        let mut env = Env {
            aof_kept: core.confirmable_offset(),
            config: &core.config,
            now: core.now,
            log: &mut core.log,
            keyspace: &mut core.keyspace,
            scripts: &mut core.scripts,
            indexes: &mut core.indexes,
            snapshots: &mut core.snapshots,
            cluster: core.cluster.as_deref_mut(),
            stats: &mut core.stats,
            pause: core.clients.pause(),
            aof_synced: core.aof.synced_offset(),
            port: core.ports.client,
            tls_port: core.ports.tls,
            connector: &core.connector,
            tls: core.certificates.for_primary(),
            reclaimer: &core.reclaimer,
            waker: &self.waker,
            actions: Vec::new(),
        };
        let result = call(&mut core.replication, &mut env);
        env.actions.into_iter().for_each(|action| self.perform(core, action));
        result
    }

    fn perform(&mut self, core: &mut Core, action: Action) {
        match action {
            Action::Close(id) => self.close_by_id(core, id),
            Action::RefuseSync(id) => refuse_replica(core, id),
            Action::DelaySmallPackets(id) => {
                if let Some(token) = core.clients.token_of(id) {
                    // An error is ignored, because this option only saves bandwidth.
                    let _ = self.connections[token].socket.set_nodelay(false);
                }
            }
            Action::SetDeliveryTimeout(id, timeout) => {
                if let Some(token) = core.clients.token_of(id) {
                    // After an error, `repl-timeout` still ends a dead link.
                    let _ = self.connections[token].socket.stream().set_delivery_timeout(timeout);
                }
            }
            Action::SendToPrimary(bytes) => send_to_primary(core, &bytes),
            Action::ServePrimary => primary_link::resume(core, &mut self.connections),
            Action::Follow(primary) => {
                core.follow(primary);
                self.run_tasks(core);
            }
            Action::ResumeWrites => self.end_pause(core, PauseBy::Failover),
            Action::UpdateExpiry => core.update_expire_mode(),
            Action::StopAofAndLoad => {
                with_aof(core, &self.waker, Aof::switch_off);
                let options = load_options(core);
                self.replicate(core, |it, env| it.begin_load(options, env));
            }
            Action::ForgetChanges => forget_changes(core),
            Action::ResumeAof => {
                if core.config.appendonly && !with_aof(core, &self.waker, Aof::resume) {
                    log::warn!("Failed enabling the AOF after successful master synchronization!");
                }
            }
            Action::RewriteAof if core.aof.is_writing() => core.aof.schedule_rewrite(),
            Action::RewriteAof => {}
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
        client.flags |= ClientFlags::REPLICA;
        let peer = client.peer.clone();
        self.replicate(core, |it, env| it.open_session(id, &peer, request.as_ref(), env));
    }

    /// Sends new changes to the replicas that read the log from memory.
    #[inline]
    pub(super) fn feed_replicas(&mut self, core: &mut Core) {
        if core.replication.has_rounds() {
            self.feed_round(core, Round::BeforeReplies);
            self.run_tasks(core);
        }
    }

    /// Sends snapshots and older changes to the other replicas.
    #[inline]
    pub(super) fn feed_syncing_replicas(&mut self, core: &mut Core) {
        if core.replication.has_rounds() {
            self.feed_round(core, Round::AfterReplies);
            core.replication.end_rounds(&core.snapshots);
        }
    }

    #[inline(never)] // keeps the turns of a node without replicas short
    fn feed_round(&mut self, core: &mut Core, round: Round) {
        // The limit is low after a short turn, so that the next requests do not wait long. A long
        // turn can add many bytes to the log, so the limit grows with the duration of the turn.
        const BYTES_PER_NS: usize = 2;
        let turn_ns = self.turn_started.elapsed_ns() as usize;
        let bytes_max = (turn_ns * BYTES_PER_NS).clamp(SYNC_CHUNK_BYTES, WRITE_BYTES_PER_TURN);

        for id in self.replicate(core, |it, env| it.begin_round(round, env)) {
            let Some(token) = core.clients.token_of(id) else { continue };
            if !replicas::feed(core, id, token, &mut self.connections[token].socket, bytes_max) {
                self.close(core, token);
            }
        }
    }

    /// Runs after the request that has called [`node::core::Core::follow`].
    pub(super) fn on_role_change(&mut self, core: &mut Core, was_replica: bool) {
        self.replicate(core, Replication::leave_former_primary);
        let is_replica = core.is_replica();
        if is_replica && !was_replica {
            refuse_unconfirmed(core);
        }
        if is_replica {
            self.unblock_all(core);
        }
        core.apply_role();
        core.forwarding.on_role_change();
        core.durability.renew_patience();
        self.process.on_role_change(&core.config, is_replica);
        self.replicate(core, |it, env| it.begin_role(was_replica, env));
    }

    /// Runs right after an aborted script, before any other command can see the keys.
    pub(super) fn follow_successor(&mut self, core: &mut Core, drops_data: bool) {
        if drops_data {
            log::warn!("The aborted script has changed keys, so this node needs a full copy.");
            let was_replica = core.is_replica();
            core.replication.set_role(core.waiting_role(), core.now.ms());
            self.on_role_change(core, was_replica);
            // The files keep the data from before the script until the copy has arrived.
            with_aof(core, &self.waker, Aof::switch_off);
            core.snapshots.cancel_save(&mut core.keyspace);
            self.replicate(core, Replication::remove_data);
        }
        self.apply_cluster_changes(core);
    }

    /// The mark is the first change of a term.
    pub(super) fn begin_term(&mut self, core: &mut Core) {
        if core.is_replica() {
            return;
        }
        self.replicate(core, Replication::begin_term);
        core.update_gates();
        core.cluster.iter_mut().for_each(|cluster| cluster.begin_term());
        core.log_shard_entries();
        core.commit();
        core.update_expire_mode();
        core.durability.renew_patience();
    }

    fn unblock_all(&mut self, core: &mut Core) {
        let waiting =
            core.clients.in_order(None).filter(|it| !(it.awaits_view() || it.is_in_query()));
        let waiting = waiting.filter(|client| matches!(client.blocked, Some(Blocked::Waits(_))));
        let error = Error::Custom(
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> \
             replica?)"
                .into(),
        );
        for id in waiting.map(|client| client.id).collect::<Vec<_>>() {
            let redirect = |client: &Client| match client.kept_command()? {
                kept if client.sees_one_server() => {
                    kept.has_changed_nothing().then_some(Error::SlotNotServed)
                }
                kept if kept.awaited == Awaited::Keys => core.redirect_to_primary(client),
                _ => None,
            };
            if let Some(redirect) = core.clients.by_id(id).and_then(redirect) {
                blocked::unblock(core, self.table, id, End::Failed(&redirect));
                continue;
            }
            blocked::unblock(core, self.table, id, End::Failed(&error));
            if let Some(client) = core.clients.by_id_mut(id) {
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            }
        }
    }
}
