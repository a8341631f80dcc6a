//! Where the log of this node comes from, and when a replica changes its primary by itself.

use consensus::shard::Term;

use super::{Context, Kind, Primary};
use crate::protocol::{Action, NodeFlags, NodeId, NodeIndex, Nodes, Profile, Role, State, Todo};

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

impl Role {
    /// Tells the event loop where the log comes from, if that has changed.
    pub fn follow_primary(&mut self, cx: &mut Context) {
        let Some(source) = self.changed_source(cx) else { return };
        match &source {
            Source::Myself(term) => {
                if let Kind::Recovering = self.kind {
                    self.kind = Kind::Primary(Primary::default());
                }
                self.followed_id = None;
                cx.out.actions.push(Action::Follow(None));
                cx.out.actions.extend(term.map(|_| Action::BeginTerm));
            }
            Source::Primary { id, host, port, .. } => {
                let is_same = self.followed_id.replace(*id) == Some(*id);
                cx.out.actions.push(if is_same {
                    Action::FollowAgain(host.clone(), *port)
                } else {
                    Action::Follow(Some((host.clone(), *port)))
                });
            }
            Source::Nobody => cx.out.actions.push(Action::Leave),
        }
        self.source = source;
        cx.out.mark(Todo::SLOTS | Todo::UPDATE_STATE);
    }

    fn changed_source(&self, cx: &Context) -> Option<Source> {
        // The log gets a new source only after nodes.conf has the new term. A replaced primary
        // whose disk is full must still stop to call itself a primary.
        if self.has_members() && self.shard.is_dirty() {
            let is_replaced = self.has_own_log() && cx.me().is_replica();
            return (is_replaced && cx.store.has_failed()).then_some(Source::Nobody);
        }
        let source = match cx.me().replica_of {
            Some(primary) => return self.changed_primary(primary, cx),
            None if cx.me().is_replica() => return None,
            // A primary that has given up its term keeps its log. It may win the next term.
            None if self.has_members() && !self.shard.is_primary() => return None,
            None => Source::Myself(self.members(cx).followed_term()),
        };
        (source != self.source).then_some(source)
    }

    fn changed_primary(&self, primary: NodeIndex, cx: &Context) -> Option<Source> {
        let Profile { id, address, .. } = &*cx.peers.nodes[primary];
        let term = self.members(cx).followed_term();
        let port = if cx.settings.tls_replication { address.tls_port } else { address.port };
        let has_address = !address.ip.is_empty() && port != 0;
        let is_elected = !self.has_members() || term.is_some_and(|term| term.primary == *id);
        let may_follow = is_elected && self.shard.may_follow();
        if let Source::Primary { id: old_id, term: old_term, host, port: old_port } = &self.source
            && may_follow
            && (*old_id, *old_term) == (*id, term)
            && (!has_address || (host, *old_port) == (&address.ip, port))
        {
            return None;
        }
        let source = if may_follow && has_address {
            Source::Primary { id: *id, term, host: address.ip.clone(), port }
        } else {
            Source::Nobody
        };
        (source != self.source).then_some(source)
    }

    /// The node to follow, if this node's primary has become a replica. If two nodes are replicas
    /// of each other, no replica moves until one of the two takes over.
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

    /// The primary without replicas to which this replica should move, if its own primary
    /// has enough other replicas (Redis: clusterHandleSlaveMigration).
    pub(crate) fn orphan_to_join(&self, now_ms: u64, cx: &mut Context) -> Option<NodeIndex> {
        let mine = cx.me().replica_of?;
        if cx.settings.replicas_to_ack.is_on() || self.members(cx).is_governed() {
            // This replica may be the only replica that has a confirmed write.
            return None;
        }
        let working = Self::working_replicas(&cx.peers.nodes);
        let most = working.iter().copied().max().unwrap_or_default();
        let spare = working[mine.get()] > cx.settings.migration_barrier;
        if !cx.peers.migrates_replicas(cx.settings) || most < 2 || working[mine.get()] < most {
            return None;
        }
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
        let chosen = spare && Self::has_smallest_id(&working, most, &cx.peers.nodes);
        if cx.routing.state() == State::Ok && chosen && orphaned_ms > ORPHANED_MS {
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
        let rich = |primary: NodeIndex| working[primary.get()] == most;
        let alive = nodes.values().filter(|node| !node.is(NodeFlags::FAILING));
        let rivals = alive.filter(|node| node.replica_of.is_some_and(rich));
        rivals.map(|node| node.id).min() == Some(nodes.me().id)
    }
}
