//! The primary of this node. This node changes its primary after a failover, by CLUSTER REPLICATE,
//! and when it moves to a primary that has lost all its replicas.

use super::{Action, Cluster, NodeFlags, NodeIndex, State, Todo};

/// How long a primary must be without replicas before a replica moves to it (Redis:
/// CLUSTER_SLAVE_MIGRATION_DELAY).
const ORPHANED_MS: u64 = 5000;

impl Cluster {
    /// Makes this node a replica of another node (Redis: clusterSetMaster). This node must not own
    /// slots.
    pub(super) fn become_replica_of(&mut self, primary: NodeIndex) {
        debug_assert!(primary != self.myself && self.slots.count_of(self.myself) == 0);
        if self.me().is_primary() {
            let flags = &mut self.me_mut().flags;
            flags.remove(NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO);
            flags.insert(NodeFlags::REPLICA);
            self.slots.close_all();
        }
        self.note_new_primary(primary);
        self.set_primary_of(self.myself, Some(primary));
        self.me_mut().shard = self.nodes[primary].shard;
        self.run.rescue_until_ms = 0;
        (self.run.recovery, self.run.ahead_until_ms) = (None, None);
        self.end_manual_failover();
        self.follow_primary();
        self.mark(Todo::SAVE | Todo::UPDATE_STATE | Todo::FSYNC);
    }

    /// Passes the address of the primary to the event loop, if the address has changed.
    pub(super) fn follow_primary(&mut self) {
        let address = match self.me().replica_of {
            Some(primary) if !self.may_follow(primary) => return self.leave_primary(),
            Some(primary) => {
                let address = &self.nodes[primary].address;
                let uses_tls = self.settings.tls_replication;
                let port = if uses_tls { address.tls_port } else { address.port };
                if address.ip.is_empty() || port == 0 {
                    return;
                }
                Some((address.ip.clone(), port))
            }
            None if self.me().is_replica() => return,
            None => None,
        };
        if self.run.left || address != self.run.followed {
            let id = self.me().replica_of.map(|primary| self.nodes[primary].id);
            let is_same = std::mem::replace(&mut self.run.followed_id, id) == id;
            self.run.followed.clone_from(&address);
            self.run.left = false;
            self.actions.push(match address {
                Some((host, port)) if is_same => Action::FollowAgain(host, port),
                address => Action::Follow(address),
            });
        }
    }

    /// If this node's primary has become a replica, this node follows that replica's primary
    /// instead. Two nodes that are replicas of each other stay as they are until an administrator
    /// repairs them.
    pub(super) fn replace_demoted_primary(&mut self) {
        let Some(primary) = self.me().replica_of else { return };
        let next = self.nodes[primary].replica_of;
        if let Some(next) = next.filter(|&next| next != self.myself && next != primary) {
            let node = &self.nodes[next];
            log::info!(
                "I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {} ({})",
                node.id,
                node.human_name
            );
            self.become_replica_of(next);
        }
    }

    /// Moves this replica to a primary that has lost all its replicas, if this replica's primary
    /// has enough other replicas (Redis: clusterHandleSlaveMigration).
    pub(super) fn migrate_if_needed(&mut self, now_ms: u64) {
        let Some(mine) = self.me().replica_of else { return };
        if self.settings.replicas_to_ack > 0 {
            // This replica may be the only replica that has a confirmed write.
            return;
        }
        let working = self.working_replicas();
        let most = working.iter().copied().max().unwrap_or_default();
        let spare = working[mine.get()] > self.settings.migration_barrier;
        if !self.settings.allow_replica_migration || most < 2 || working[mine.get()] < most {
            return;
        }
        let mut target = None;
        for index in self.nodes.indexes() {
            let serves = self.slots.count_of(index) > 0;
            let node = &mut self.nodes[index];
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
        let Some(target) = target else { return };
        let orphaned_ms = now_ms.saturating_sub(self.nodes[target].orphaned_ms);
        let chosen = spare && self.has_smallest_id(&working, most);
        if self.state == State::Ok && chosen && orphaned_ms > ORPHANED_MS {
            log::info!("Migrating to orphaned master {}", self.nodes[target].id);
            self.become_replica_of(target);
        }
    }

    /// For each node index, the number of the node's working replicas.
    fn working_replicas(&self) -> Vec<usize> {
        let len = self.nodes.iter().map(|(index, _)| index.get() + 1).max().unwrap_or_default();
        let mut working = vec![0; len];
        for (_, node) in self.nodes.iter().filter(|(_, node)| !node.is(NodeFlags::FAILING)) {
            if let Some(primary) = node.replica_of {
                working[primary.get()] += 1;
            }
        }
        working
    }

    /// Whether this replica has the smallest id among the candidates for migration. A working
    /// replica is a candidate if its primary has `most` working replicas.
    fn has_smallest_id(&self, working: &[usize], most: usize) -> bool {
        let rich = |primary: NodeIndex| working[primary.get()] == most;
        let rivals = self
            .nodes
            .iter()
            .filter(|(_, node)| !node.is(NodeFlags::FAILING) && node.replica_of.is_some_and(rich));
        rivals.map(|(_, node)| node.id).min() == Some(self.me().id)
    }
}
