//! Gives replication the parts of the node that it needs, performs its actions, and tells the other
//! subjects about a new role. The sockets are in `replicas.rs` and `primary_link.rs`.

use super::Node;
use crate::aof::Aof;
use crate::clients::ClientId;
use crate::clients::client::{Blocked, ClientFlags};
use crate::clients::pause::PauseBy;
use crate::dispatch::blocked::{self, End};
use crate::replication::{Action, Env, Replication};
use crate::resp::Error;

impl Node {
    /// Calls replication, and performs the actions that it asks for.
    pub(crate) fn replicate<R>(
        &mut self,
        call: impl FnOnce(&mut Replication, &mut Env<'_>) -> R,
    ) -> R {
        let core = &mut *self.core;
        let mut env = Env {
            config: &core.config,
            now: core.now,
            log: &mut core.log,
            keyspace: &mut core.keyspace,
            scripts: &mut core.scripts,
            snapshots: &mut core.snapshots,
            cluster: core.cluster.as_deref_mut(),
            stats: &mut core.stats,
            pause: core.clients.pause(),
            aof_synced: core.aof.synced_offset(),
            port: core.cluster_ports.client,
            tls_port: core.cluster_ports.tls,
            connector: &core.connector,
            tls: core.certificates.for_primary(),
            reclaimer: &core.reclaimer,
            waker: &self.waker,
            actions: Vec::new(),
        };
        let result = call(&mut core.replication, &mut env);
        env.actions.into_iter().for_each(|action| self.perform(action));
        result
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Close(id) => self.close_by_id(id),
            Action::RefuseSync(id) => self.refuse_replica(id),
            Action::DelaySmallPackets(id) => {
                if let Some(token) = self.core.clients.token_of(id) {
                    // An error is ignored, because this option only saves bandwidth.
                    let _ = self.connections[token].socket.set_nodelay(false);
                }
            }
            Action::SendToPrimary(bytes) => self.send_to_primary(&bytes),
            Action::ServePrimary => self.resume_primary_link(),
            Action::Follow(primary) => {
                self.core.follow(primary);
                self.run_tasks();
            }
            Action::ResumeWrites => {
                if self.core.clients.pause_mut().end(PauseBy::Failover) {
                    self.core.settle_expiry();
                    self.resume_postponed();
                }
            }
            Action::UpdateExpiry => self.core.settle_expiry(),
            Action::StopAofAndLoad => {
                self.with_aof(Aof::switch_off);
                let options = self.core.load_options();
                self.replicate(|it, env| it.begin_load(options, env));
            }
            Action::ResumeAof => {
                if self.core.config.appendonly && !self.with_aof(Aof::apply_appendonly) {
                    log::warn!("Failed enabling the AOF after successful master synchronization!");
                }
            }
            Action::RewriteAof if self.core.aof.is_writing() => self.core.aof.schedule_rewrite(),
            Action::RewriteAof => {}
        }
    }

    pub(crate) fn close_by_id(&mut self, id: ClientId) {
        if let Some(token) = self.core.clients.token_of(id) {
            self.close(token);
        }
    }

    /// Runs after the request that has called [`crate::core::Core::follow`].
    pub(crate) fn on_role_change(&mut self, was_replica: bool) {
        self.replicate(Replication::leave_former_primary);
        let is_replica = self.core.is_replica();
        if is_replica && !was_replica {
            self.refuse_unconfirmed();
        }
        if is_replica {
            self.end_all_waits();
        }
        self.core.apply_role();
        self.process.iter().for_each(|it| it.on_role_change(&self.core.config, is_replica));
        self.replicate(|it, env| it.begin_role(was_replica, env));
    }

    fn end_all_waits(&mut self) {
        let waiting = self.core.clients.in_order(None);
        let waiting = waiting.filter(|client| matches!(client.blocked, Some(Blocked::Waits(_))));
        let error = Error::Custom(
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> \
             replica?)"
                .into(),
        );
        for id in waiting.map(|client| client.id).collect::<Vec<_>>() {
            blocked::unblock(&mut self.core, self.table, id, End::Failed(&error));
            if let Some(client) = self.core.clients.by_id_mut(id) {
                client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
            }
        }
    }
}
