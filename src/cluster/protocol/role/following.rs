//! Tracks which node this node replicates from, and decides when a replica switches to another
//! primary on its own (sub-replicas and replica migration).
//!
//! The *log* is the replication stream. In *quorum mode* (`min-replicas-to-ack`, see
//! [`Role::has_members`]), a replica follows only the winner of the newest term, and stops
//! replicating once it has promised a later term to a candidate.

use consensus::shard::Term;

use super::{LocalData, Primary, RoleContext, RoleKind};
use crate::protocol::{
    ClusterAction, ClusterState, NodeFlags, NodeId, NodeIndex, NodeProfile, Nodes, Role, Todo,
};

/// How long a primary must be without replicas before a replica moves to it (Redis:
/// CLUSTER_SLAVE_MIGRATION_DELAY).
const ORPHANED_MS: u64 = 5000;

/// Where this node's log comes from. The term is set only in quorum mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogSource {
    /// This node is the primary.
    Myself(Option<Term<NodeId>>),
    /// This node replicates from the given primary.
    Primary { id: NodeId, term: Option<Term<NodeId>>, host: Box<str>, port: u16 },
    /// The log is frozen: this node neither replicates nor writes.
    Nobody,
}

impl Role {
    /// Tells the event loop where the log comes from, if that has changed.
    pub(crate) fn follow_primary(&mut self, cx: &mut RoleContext) {
        let Some(source) = self.changed_source(cx) else { return };
        match &source {
            LogSource::Myself(term) => {
                if let RoleKind::Recovering = self.kind {
                    self.kind = RoleKind::Primary(Primary::default());
                }
                self.followed_id = None;
                cx.out.actions.push(ClusterAction::Follow(None));
                if term.is_some() {
                    cx.out.actions.push(ClusterAction::BeginTerm);
                }
            }
            LogSource::Primary { id, host, port, .. } => {
                let is_same = self.followed_id.replace(*id) == Some(*id);
                cx.out.actions.push(if is_same {
                    ClusterAction::FollowAgain(host.clone(), *port)
                } else {
                    ClusterAction::Follow(Some((host.clone(), *port)))
                });
            }
            LogSource::Nobody => cx.out.actions.push(ClusterAction::Leave),
        }

        self.source = source;
        cx.out.mark(Todo::SLOTS | Todo::UPDATE_STATE);
    }

    /// Returns the source that the log should have now, or `None` to keep the current one.
    fn changed_source(&self, cx: &RoleContext) -> Option<LogSource> {
        // Switch to a new source only once nodes.conf has the new term. But a replaced primary
        // whose disk is full must still stop calling itself a primary.
        if self.has_members() && self.shard.is_dirty() {
            let is_replaced = self.has_own_log() && cx.me().is_replica();
            return (is_replaced && cx.store.has_failed()).then_some(LogSource::Nobody);
        }

        let source = match cx.me().replica_of {
            Some(primary) => return self.changed_primary(primary, cx),
            None if cx.me().is_replica() => return None,
            // A primary that has given up its term keeps its log, since it may win the next one.
            None if self.has_members() && !self.shard.is_primary() => return None,
            None => LogSource::Myself(self.members(cx).followed_term()),
        };
        (source != self.source).then_some(source)
    }

    /// The part of `changed_source` for a replica of `primary`.
    fn changed_primary(&self, primary: NodeIndex, cx: &RoleContext) -> Option<LogSource> {
        let NodeProfile { id, address, .. } = &*cx.peers.nodes[primary];
        let term = self.members(cx).followed_term();
        let port = if cx.settings.tls_replication { address.tls_port } else { address.port };
        let has_address = !address.ip.is_empty() && port != 0;
        let is_elected = !self.has_members() || term.is_some_and(|term| term.primary == *id);
        let may_follow =
            is_elected && self.shard.may_follow() && self.local_data != LocalData::Forced;

        // Keep the connection if nothing has changed, or if only the address has become unknown.
        if let LogSource::Primary { id: old_id, term: old_term, host, port: old_port } =
            &self.source
            && may_follow
            && (*old_id, *old_term) == (*id, term)
            && (!has_address || (host, *old_port) == (&address.ip, port))
        {
            return None;
        }

        let source = if may_follow && has_address {
            LogSource::Primary { id: *id, term, host: address.ip.clone(), port }
        } else {
            LogSource::Nobody
        };
        (source != self.source).then_some(source)
    }

    /// Returns the node to follow if this node's primary has itself become a replica. If two nodes
    /// are replicas of each other, their replicas stay put until one of the two takes over.
    pub(crate) fn next_primary(nodes: &Nodes) -> Option<NodeIndex> {
        let primary = nodes.me().replica_of?;
        let is_mutual = |next: NodeIndex| nodes[next].replica_of == Some(primary);
        let next = nodes[primary].replica_of.filter(|&next| !is_mutual(next))?;
        let node = &nodes[next];
        log::info!(
            "I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {} ({})",
            node.id,
            node.human_name
        );
        Some(next)
    }

    /// Replica migration: returns an orphaned primary to move to, if this replica's own primary has
    /// enough other replicas (Redis: clusterHandleSlaveMigration).
    pub(crate) fn orphan_to_join(&self, now_ms: u64, cx: &mut RoleContext) -> Option<NodeIndex> {
        let my_primary = cx.me().replica_of?;
        if cx.settings.replicas_to_ack.is_on() || self.members(cx).is_quorum_mode() {
            // This may be the only replica that has an acknowledged write.
            return None;
        }

        let working = Self::working_replicas(&cx.peers.nodes);
        let most = working.iter().copied().max().unwrap_or_default();
        let is_above_barrier = working[my_primary.get()] > cx.settings.migration_barrier;
        if !cx.peers.migrates_replicas(cx.settings) || most < 2 || working[my_primary.get()] < most
        {
            return None;
        }

        // Note since when each primary has been orphaned, and pick the first one that has slots.
        let mut target = None;
        for index in cx.peers.nodes.indexes() {
            let serves = cx.routing.owns_slots(index);
            let node = &mut cx.peers.nodes[index];
            let orphaned = node.is_primary()
                && !node.has_failed()
                && node.is(NodeFlags::MIGRATE_TO)
                && working[index.get()] == 0;
            if !orphaned {
                node.orphaned_ms = 0;
            } else if node.orphaned_ms == 0 {
                node.orphaned_ms = now_ms;
            }
            if orphaned && serves && target.is_none() {
                target = Some(index);
            }
        }

        let target = target?;
        let orphaned_ms = now_ms.saturating_sub(cx.peers.nodes[target].orphaned_ms);
        let chosen = is_above_barrier && Self::has_smallest_id(&working, most, &cx.peers.nodes);
        if cx.routing.state() == ClusterState::Ok && chosen && orphaned_ms > ORPHANED_MS {
            log::info!("Migrating to orphaned primary {}", cx.peers.nodes[target].id);
            return Some(target);
        }
        None
    }

    /// For each node index, the number of the node's working replicas.
    fn working_replicas(nodes: &Nodes) -> Vec<usize> {
        let len = nodes.iter().map(|(index, _)| index.get() + 1).max().unwrap_or_default();
        let mut working = vec![0; len];
        for (_, node) in nodes.iter().filter(|(_, node)| !node.is(NodeFlags::FAILING)) {
            if let Some(primary) = node.replica_of {
                working[primary.get()] += 1;
            }
        }
        working
    }

    /// Whether this replica has the smallest id among the candidates for migration. A working
    /// replica is a candidate if its primary has `most` working replicas.
    fn has_smallest_id(working: &[usize], most: usize, nodes: &Nodes) -> bool {
        let has_most = |primary: NodeIndex| working[primary.get()] == most;
        let alive = nodes.values().filter(|node| !node.is(NodeFlags::FAILING));
        let rivals = alive.filter(|node| node.replica_of.is_some_and(has_most));
        rivals.map(|node| node.id).min() == Some(nodes.me().id)
    }
}
