//! Role changes, and their effect on the replication ID.
//!
//! A role change has two halves. [`Replication::set_role`] runs inside the command, because INFO or
//! CONFIG REWRITE may follow in the same transaction. After the request, the server calls
//! [`Replication::leave_former_primary`] and [`Replication::begin_role`].

use cluster::ShardId;
use storage::log::ReplicationHistory;

use super::primary_link::{LinkState, PrimaryLink, SyncFailure};
use super::{DataState, Replication, ReplicationAction, ReplicationEnv, Role};
use crate::snapshot::section::DataEvent;

/// The role that a node gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NewRole {
    Primary,
    /// A replica of a new primary. `db` is the database that the log of this node has selected.
    Replica {
        db: usize,
    },
    /// A replica of the same primary as before, perhaps at a new address. The data stays a copy of
    /// this primary, and its age counts from the loss of the link.
    ReplicaAgain,
}

impl Replication {
    #[inline]
    pub fn is_replica(&self) -> bool {
        matches!(self.role, Role::Replica(_))
    }

    /// Makes a starting node a replica, before it loads its files.
    pub fn start_as_replica(&mut self) {
        self.role = Role::Replica(Box::default());
    }

    /// Performs the first half of a role change, which needs no I/O.
    pub fn set_role(&mut self, role: NewRole, now_ms: u64) {
        let mut old = match std::mem::take(&mut self.role) {
            Role::Primary => None,
            Role::Replica(link) => Some(link),
        };
        if old.is_none() && !matches!(role, NewRole::Primary) && self.data == DataState::Unrelated {
            // A heartbeat may be sent before `begin_role` runs. If it carried the offset 0, a
            // successor that has lost writes would stop waiting for this node's data.
            self.data = DataState::Exact;
        }

        // If the role changes twice in one transaction, keep the link state from the first change.
        // That is the one with a connection to close.
        let old_state = old.as_mut().map(|link| link.take_state(now_ms));
        self.former_link.get_or_insert(old_state.unwrap_or_default());

        self.role = match role {
            NewRole::Primary => Role::Primary,
            NewRole::ReplicaAgain => Role::Replica(old.unwrap_or_default()),
            NewRole::Replica { db } => Role::Replica(Box::new(PrimaryLink {
                // A partial sync continues with the database that the stream has selected.
                db: old.as_ref().map_or(db, |old| old.db),
                former_shard: old.as_ref().and_then(|old| old.former_shard),
                failure: old
                    .and_then(|old| old.failure)
                    .map(|old| SyncFailure { delay_s: 0, ..old }),
                ..PrimaryLink::default()
            })),
        };
    }

    /// Call this when this replica has moved to another shard. Otherwise, it could use the offset
    /// from its former shard to win an election against the replicas that really have the data.
    pub fn disown_data(&mut self, former_shard: ShardId) {
        if let Some(link) = self.link_mut() {
            link.former_shard.get_or_insert(former_shard);
        }
    }

    /// Rules out a partial sync. Call this before a new link sends PSYNC.
    pub(super) fn require_full_sync(&mut self) {
        if self.data == DataState::Exact {
            self.data = DataState::Diverged;
        }
    }

    /// Closes the link that this node had before [`Replication::set_role`].
    pub fn leave_former_primary(&mut self, env: &mut ReplicationEnv<'_>) {
        // A load that has already replaced the old data must finish, or the node would have none.
        let sync = match self.former_link.take().unwrap_or_default() {
            LinkState::FullSync { client, sync } if sync.loads_whole_snapshot() => {
                env.actions.push(ReplicationAction::Close(client));
                sync
            }
            LinkState::Loading { sync, .. } if sync.loads_whole_snapshot() => sync,
            state => return self.close_link(state, env),
        };

        match self.link_mut() {
            Some(link) => link.state = LinkState::Loading { sync, is_from_former_primary: true },
            None => self.load_rest_now(*sync, env),
        }
    }

    /// Completes a role change: connects to the new primary, or takes over as primary.
    pub fn begin_role(&mut self, was_replica: bool, env: &mut ReplicationEnv<'_>) {
        if !self.is_replica() {
            return self.become_primary(env);
        }

        if !was_replica {
            log::info!(
                "Before turning into a replica, using my own master parameters to synthesize a \
                 cached master: I may be able to synchronize with the new master with just a \
                 partial transfer."
            );
            self.data = DataState::Exact;

            // `rejoin` restores the previous replication ID. Skip it if this node has had replicas:
            // the new primary may be one of them, and would know only the current ID. Also skip it
            // outside a cluster, where the database selected by the earlier log is unknown.
            if env.cluster.is_some() && !self.has_had_replica {
                self.history.rejoin(env.log.end());
            }
        }
        self.connect(env);
    }

    fn become_primary(&mut self, env: &mut ReplicationEnv<'_>) {
        // The replicas learn the new ID when they reconnect.
        self.close_sessions(env, |_| true);

        // Restart the `repl-backlog-ttl` timer, because the old primary may become a replica of
        // this node and will then need the backlog.
        self.backlog.used_ms = env.now.ms();
        self.has_had_replica = false;

        if std::mem::replace(&mut self.data, DataState::Exact) == DataState::Diverged {
            self.history.restart();
            // The AOF lacks the effects of a transaction that failed halfway.
            env.actions.push(ReplicationAction::RewriteAof);
        } else {
            // Keep the old ID as the secondary one, so that other replicas can continue with PSYNC.
            self.history.fork(env.log.end());
        }

        if let ReplicationHistory { id, previous: Some((old, end)) } = &self.history {
            log::info!(
                "Setting secondary replication ID to {old}, valid up to offset: {}. New \
                 replication ID is {id}",
                end + 1,
            );
        }
        env.actions.push(ReplicationAction::ResumeAof);
    }

    /// Call this when this node begins a term as primary in quorum mode (`min-replicas-to-ack`),
    /// that is, after it has won an election. It disconnects all replicas, because a session
    /// confirms writes only for the term in which it began.
    pub fn begin_term(&mut self, env: &mut ReplicationEnv<'_>) {
        self.close_sessions(env, |_| true);
        self.open_backlog(env);
    }

    /// Call this when the data no longer follows from the log. The replicas of this node need a
    /// full sync. If this node is a replica, it needs one, too.
    pub fn leave_history(&mut self, reason: &str, env: &mut ReplicationEnv<'_>) {
        self.close_sessions(env, |_| true);
        env.sections.notify(DataEvent::Diverged);
        if !self.is_replica() {
            return self.history.restart();
        }
        self.data = DataState::Diverged;
        self.note_failure(reason, false, env.now.ms());
        self.reconnect(env);
    }
}

#[cfg(test)]
mod tests {
    use clients::ClientId;

    use super::*;

    #[test]
    fn a_former_primary_keeps_its_offset_from_the_first_moment() {
        let mut replication = Replication::default();
        replication.set_role(NewRole::Replica { db: 0 }, 0);
        assert_eq!(replication.data, DataState::Exact);
    }

    #[test]
    fn a_replica_that_returns_to_its_primary_knows_the_age_of_its_data() {
        let mut replication = Replication::default();
        replication.set_role(NewRole::Replica { db: 0 }, 0);
        let link = replication.link_mut().unwrap();
        link.state = LinkState::Up { client: ClientId(1), stream: Box::default() };
        link.heard_ms = 7;
        replication.set_role(NewRole::ReplicaAgain, 9);
        assert_eq!(replication.link().unwrap().down_since_ms, Some(7));
        replication.set_role(NewRole::Replica { db: 0 }, 9);
        assert_eq!(replication.link().unwrap().down_since_ms, None);
    }
}
