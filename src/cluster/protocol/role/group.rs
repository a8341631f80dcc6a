//! A failover group (`failover-group`): a cluster of one shard that clients see as a standalone
//! server. The primary owns all slots, but keys belong to no slot. No node redirects clients. They
//! ask for the primary instead (`crate::sentinel`), and this file decides about the answer.

use base::slots::Slot;

use crate::protocol::{
    Electorate, Leaders, NodeFlags, NodeIndex, Nodes, Role, Routing, Settings, State,
};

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

/// A failover group, as this node sees it at one moment.
#[derive(Clone, Copy)]
pub struct Group<'a> {
    pub settings: &'a Settings,
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub role: &'a Role,
}

impl Group<'_> {
    /// The last primary that this node knows. `None` until the group is founded.
    pub fn primary(&self) -> Option<NodeIndex> {
        self.routing.slots().owner(Slot(0))
    }

    /// Whether this node is the primary, and reaches the majority. It may still lack a lease.
    pub fn is_in_office(&self) -> bool {
        self.routing.state() == State::Ok && self.primary() == Some(self.nodes.myself())
    }

    /// Whether this node knows from the last node timeout that a node works. nodes.conf may be old,
    /// and this process may have been suspended, so a missing flag proves nothing.
    pub fn hears(&self, index: NodeIndex, now_ms: u64) -> bool {
        let node = &self.nodes[index];
        let silent_ms = now_ms.saturating_sub(node.data_received_ms.max(node.pong_received_ms));
        let is_recent = node.is_heard() && silent_ms <= self.settings.node_timeout_ms;
        index == self.nodes.myself()
            || is_recent && !node.is(NodeFlags::FAILING | NodeFlags::NOADDR)
    }

    /// Whether this node hears enough nodes for an election.
    pub fn hears_majority(&self, now_ms: u64) -> bool {
        let electorate = Electorate::new(self.nodes, self.routing, &self.role.shard);
        electorate.has_majority(|node| self.hears(node, now_ms))
    }

    /// Why the nodes that this node hears could not elect a successor without `primary`.
    pub fn obstacle_to_failover(&self, primary: NodeIndex, now_ms: u64) -> Option<&'static str> {
        let electorate = Electorate::new(self.nodes, self.routing, &self.role.shard);
        let remains =
            |node| node != primary && self.hears(node, now_ms) && self.nodes[node].stall.is_none();
        let answers = |id| self.nodes.find(&id).is_some_and(remains);
        let may_lead = |node| remains(node) && !self.nodes[node].is(NodeFlags::NOFAILOVER);
        if !electorate.shard_votes() || !electorate.elects(remains) {
            Some("The working nodes beside the primary are no majority")
        } else if !self.role.pacemaker.could_go_on(&self.role.shard, answers) {
            Some("Too few members beside the primary have all their data (min-replicas-to-ack)")
        } else if !self.nodes.replicas_of(primary).any(may_lead) {
            Some("No replica may take over")
        } else {
            None
        }
    }

    /// How sure this node is that `primary` still leads the group.
    pub fn standing(&self, primary: NodeIndex, now_ms: u64) -> Standing {
        let works = if primary == self.nodes.myself() {
            self.routing.state() == State::Ok && self.role.has_lease(now_ms)
        } else {
            self.hears(primary, now_ms) && self.hears_majority(now_ms)
        };
        if self.nodes[primary].has_failed() {
            Standing::Failed
        } else if self.expects_successor(primary, now_ms) {
            Standing::Contested
        } else if works && self.nodes[primary].is_primary() {
            Standing::Current
        } else {
            Standing::Unconfirmed
        }
    }

    fn expects_successor(&self, primary: NodeIndex, now_ms: u64) -> bool {
        let node = &self.nodes[primary];
        if self.role.has_members() {
            // A node that joins a shard promises a term with its own ID. That is not a candidacy.
            let term = self.role.shard.term();
            let promised = self.role.shard.saved().promised.filter(|&it| Some(it) > term);
            let is_other =
                |id| id != node.id && (id != self.nodes.me().id || self.role.shard.is_candidate());
            return promised.or(term).is_some_and(|it| is_other(it.primary));
        }
        // Without members, nothing tells a voter that the candidate has lost.
        let has_voted = self.leaders.last_vote_epoch() > node.config_epoch
            && now_ms.saturating_sub(node.voted_ms) <= self.settings.node_timeout_ms;
        has_voted || self.role.shard.is_candidate() && primary != self.nodes.myself()
    }
}
