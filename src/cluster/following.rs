//! The primary of this node. This node changes its primary after a failover, by CLUSTER REPLICATE,
//! and when it moves to a primary that has lost all its replicas.

use super::node::Program;
use super::wire::Heartbeat;
use super::{Action, Cluster, Node, NodeFlags, NodeId, NodeIndex, State, Todo};
use crate::shard::Term;

/// How long a primary must be without replicas before a replica moves to it (Redis:
/// CLUSTER_SLAVE_MIGRATION_DELAY).
const ORPHANED_MS: u64 = 5000;

/// Where the log of this node comes from. A term is named only if the shard has members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// This node is the primary.
    Myself(Option<Term<NodeId>>),
    Primary {
        id: NodeId,
        term: Option<Term<NodeId>>,
        host: Box<str>,
        port: u16,
    },
    /// The log stays as it is.
    Nobody,
}

impl Default for Source {
    fn default() -> Self {
        Source::Myself(None)
    }
}

impl Cluster {
    /// Whether this node was a primary before its start, and has not won an election since. Its
    /// data may lack committed writes. Replication treats the node as a replica without a link.
    pub fn is_recovering(&self) -> bool {
        self.me().is_primary() && self.run.source == Source::Nobody && self.has_members()
    }

    /// Makes this node a replica of another node (Redis: clusterSetMaster). This node must not own
    /// slots.
    pub(super) fn become_replica_of(&mut self, primary: NodeIndex) {
        debug_assert!(primary != self.myself && self.slots.count_of(self.myself) == 0);
        if self.has_foreign_mark() {
            self.note_left_shard();
        }
        if self.me().is_primary() {
            let flags = &mut self.me_mut().flags;
            flags.remove(NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO);
            flags.insert(NodeFlags::REPLICA);
            // This node may have taken slots after it was replaced. Only its successor knows.
            self.slots.forget_all_taken();
        }
        let former_shard = self.me().shard;
        let changes_shard = former_shard != self.nodes[primary].shard;
        if changes_shard {
            self.drop_channels_of_primary();
        }
        let has_foreign_data = changes_shard && self.me().replica_of != Some(primary);
        let may_miss_states =
            changes_shard && (self.has_slot_states() || self.has_log_of(self.nodes[primary].shard));
        self.set_primary_of(self.myself, Some(primary));
        self.shard.step_down();
        if changes_shard {
            self.join_shard(self.nodes[primary].shard);
        } else if self.nodes[primary].program == Program::Other {
            // The log of this primary will not close the slots.
            self.slots.close_all();
        }
        (self.run.rescue_until_ms, self.run.transfers) = Default::default();
        self.end_manual_failover();
        self.mark(
            Todo::SAVE | Todo::UPDATE_STATE | Todo::FSYNC | Todo::GREET_PRIMARY | Todo::SHARD,
        );
        self.follow_primary();
        self.actions.extend(has_foreign_data.then_some(Action::DisownData(former_shard)));
        self.actions.extend(may_miss_states.then_some(Action::RequireFullSync));
    }

    /// Call this before a replica leaves its shard. Its subscribers would get no more messages.
    pub(super) fn drop_channels_of_primary(&mut self) {
        if let Some(slots) = self.me().replica_of.and_then(|it| self.slots.owned_by(it)) {
            self.actions.extend(slots.iter().map(Action::DropSlotChannels));
        }
    }

    /// Sends a heartbeat to the new primary, so that this replica can confirm writes at once.
    pub(super) fn greet_primary(&mut self, now_ms: u64) {
        self.todo.remove(Todo::GREET_PRIMARY);
        if let Some(link) = self.me().replica_of.and_then(|primary| self.nodes[primary].link) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// Tells the event loop where the log comes from, if that has changed.
    pub(super) fn follow_primary(&mut self) {
        let Some(source) = self.changed_source() else { return };
        match &source {
            Source::Myself(term) => {
                self.run.followed_id = None;
                self.actions.push(Action::Follow(None));
                self.actions.extend(term.map(|_| Action::BeginTerm));
            }
            Source::Primary { id, host, port, .. } => {
                let is_same = self.run.followed_id.replace(*id) == Some(*id);
                self.actions.push(match is_same {
                    true => Action::FollowAgain(host.clone(), *port),
                    false => Action::Follow(Some((host.clone(), *port))),
                });
            }
            Source::Nobody => self.actions.push(Action::Leave),
        }
        self.run.source = source;
    }

    fn changed_source(&self) -> Option<Source> {
        // A term begins on the disk.
        if self.has_members() && self.shard.is_dirty() {
            return None;
        }
        let source = match self.me().replica_of {
            Some(primary) => return self.changed_primary(primary),
            None if self.me().is_replica() => return None,
            // A primary that has given up its term keeps its log. It may win the next term.
            None if self.has_members() && !self.shard.is_primary() => return None,
            None => Source::Myself(self.followed_term()),
        };
        (source != self.run.source).then_some(source)
    }

    fn changed_primary(&self, primary: NodeIndex) -> Option<Source> {
        let (Node { id, address, .. }, term) = (&self.nodes[primary], self.followed_term());
        let port = if self.settings.tls_replication { address.tls_port } else { address.port };
        let has_address = !address.ip.is_empty() && port != 0;
        let is_elected = !self.has_members() || term.is_some_and(|term| term.primary == *id);
        let may_follow = is_elected && self.shard.may_follow();
        if let Source::Primary { id: old_id, term: old_term, host, port: old_port } =
            &self.run.source
            && may_follow
            && (*old_id, *old_term) == (*id, term)
            && (!has_address || (host, *old_port) == (&address.ip, port))
        {
            return None;
        }
        let source = match may_follow && has_address {
            true => Source::Primary { id: *id, term, host: address.ip.clone(), port },
            false => Source::Nobody,
        };
        (source != self.run.source).then_some(source)
    }

    /// If this node's primary has become a replica, this node follows that replica's primary
    /// instead. Two nodes that are replicas of each other stay as they are, and so do their other
    /// replicas, until one of them takes over.
    pub(super) fn replace_demoted_primary(&mut self) {
        let Some(primary) = self.me().replica_of else { return };
        let is_mutual = |next: NodeIndex| self.nodes[next].replica_of == Some(primary);
        if let Some(next) = self.nodes[primary].replica_of.filter(|&next| !is_mutual(next)) {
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
        if self.settings.replicas_to_ack > 0 || self.is_governed() {
            // This replica may be the only replica that has a confirmed write.
            return;
        }
        let working = self.working_replicas();
        let most = working.iter().copied().max().unwrap_or_default();
        let spare = working[mine.get()] > self.settings.migration_barrier;
        if !self.migrates_replicas() || most < 2 || working[mine.get()] < most {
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
            log::info!("Migrating to orphaned primary {}", self.nodes[target].id);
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
