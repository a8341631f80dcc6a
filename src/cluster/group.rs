//! A failover group (`failover-group`): a cluster of one shard that clients see as a standalone
//! server. The primary owns all slots, but keys belong to no slot. No node redirects clients. They
//! ask for the primary instead (`crate::sentinel`), and this file decides about the answer.

use super::node::Program;
use super::wire::Body;
use super::{Cluster, Env, FailoverKind, Node, NodeFlags, NodeId, NodeIndex, State};
use crate::keyspace::Slot;

/// What this node knows about the primary of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The primary works, and this node knows of no successor.
    Current,
    /// This node does not hear the primary or the majority. So there may be a successor.
    Unconfirmed,
    /// This node has promised a newer term, or has voted for a successor.
    Contested,
    /// The majority does not reach the primary.
    Failed,
}

impl Standing {
    /// The word for INFO and for the page.
    pub fn word(self) -> &'static str {
        match self {
            Standing::Current => "ok",
            Standing::Unconfirmed => "unconfirmed",
            Standing::Contested => "electing",
            Standing::Failed => "failed",
        }
    }
}

/// Why a manual failover does not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoFailover {
    InProgress,
    NoSuccessor,
}

impl Cluster {
    #[inline]
    pub fn is_group(&self) -> bool {
        self.settings.group.is_some()
    }

    /// Whether this node of a group has read the nodes.conf of a cluster of several shards. A file
    /// of the group itself never counts as one, whatever a peer has made the node write into it.
    pub fn is_group_from_cluster_file(&self) -> bool {
        let owners = self.nodes.iter().filter(|&(index, _)| self.slots.count_of(index) > 0);
        self.is_group() && !self.run.has_group_file && owners.count() > 1
    }

    /// The last primary that this node knows. `None` until the group is founded.
    pub fn group_primary(&self) -> Option<NodeIndex> {
        self.slots.owner(Slot(0))
    }

    /// Whether this node is the primary, and reaches the majority. It may still lack a lease.
    pub fn is_in_office(&self) -> bool {
        self.state == State::Ok && self.group_primary() == Some(self.myself)
    }

    /// Whether this node knows from the last node timeout that a node works. nodes.conf may be old,
    /// and this process may have been suspended, so a missing flag proves nothing.
    pub fn hears(&self, index: NodeIndex, now_ms: u64) -> bool {
        let node = &self.nodes[index];
        let silent_ms = now_ms.saturating_sub(node.data_received_ms.max(node.pong_received_ms));
        let is_recent =
            node.program != Program::Unknown && silent_ms <= self.settings.node_timeout_ms;
        index == self.myself || is_recent && !node.is(NodeFlags::FAILING | NodeFlags::NOADDR)
    }

    /// How long a node may be silent before this node suspects it. The node timeout allows for slow
    /// nodes and networks. But a host that refuses connections shows that the process has ended. A
    /// group then waits only for a quick restart. A cluster keeps the timing of Redis.
    pub(super) fn patience_ms(&self, node: &Node) -> u64 {
        self.settings.node_timeout_ms / if node.is_refusing && self.is_group() { 2 } else { 1 }
    }

    /// Whether this node hears enough nodes for an election.
    pub fn hears_majority(&self, now_ms: u64) -> bool {
        self.has_majority(|node| self.hears(node, now_ms))
    }

    pub fn standing(&self, primary: NodeIndex, now_ms: u64, boot_ms: u64) -> Standing {
        let works = match primary == self.myself {
            true => self.state == State::Ok && self.has_lease(boot_ms),
            false => self.hears(primary, now_ms) && self.hears_majority(now_ms),
        };
        match () {
            () if self.nodes[primary].has_failed() => Standing::Failed,
            () if self.expects_successor(primary, now_ms) => Standing::Contested,
            () if works && self.nodes[primary].is_primary() => Standing::Current,
            () => Standing::Unconfirmed,
        }
    }

    fn expects_successor(&self, primary: NodeIndex, now_ms: u64) -> bool {
        let node = &self.nodes[primary];
        if self.has_members() {
            // The promise that a node takes into a new shard has its own name, and is no candidacy.
            let term = self.shard.term();
            let promised = self.shard.saved().promised.filter(|&it| Some(it) > term);
            let is_other = |id| id != node.id && (id != self.me().id || self.shard.is_candidate());
            return promised.or(term).is_some_and(|it| is_other(it.primary));
        }
        // Without members, nothing tells a voter that the candidate has lost.
        let has_voted = self.last_vote_epoch > node.config_epoch
            && now_ms.saturating_sub(node.voted_ms) <= self.settings.node_timeout_ms;
        has_voted || self.shard.is_candidate() && primary != self.myself
    }

    /// Begins a manual failover. A replica takes over itself. A primary asks the first suitable one
    /// of `replicas`.
    pub fn fail_over_group(&mut self, replicas: &[NodeId], env: Env) -> Result<(), NoFailover> {
        let primary = self.group_primary().ok_or(NoFailover::NoSuccessor)?;
        match self.standing(primary, env.now_ms, env.boot_ms) {
            Standing::Current if self.run.manual.is_none() && !self.is_handing_over() => {}
            Standing::Unconfirmed => return Err(NoFailover::NoSuccessor),
            _ => return Err(NoFailover::InProgress),
        }
        let is_suitable = |&index: &NodeIndex| {
            let node = &self.nodes[index];
            node.replica_of == Some(primary)
                && !node.is(NodeFlags::NOFAILOVER)
                && self.hears(index, env.now_ms)
        };
        if is_suitable(&self.myself) && env.copied.age_ms.is_some() && self.run.shutdown.is_none() {
            return self.failover(FailoverKind::Plain, env).map_err(|_| NoFailover::NoSuccessor);
        }
        let mut replicas = replicas.iter().filter_map(|id| self.nodes.find(id)).filter(is_suitable);
        let link = replicas.find_map(|it| self.nodes[it].link).ok_or(NoFailover::NoSuccessor)?;
        self.send_body(link, &Body::MfStart);
        Ok(())
    }
}
