//! Decides whose majority counts for elections, for marking a node as failed, and for the cluster
//! state.
//!
//! As in Redis, the *voters* are normally the primaries with slots. A *small* cluster has only one
//! or two of them, too few to replace a failed one. There, a shard of at least three nodes elects
//! its primary with the votes of its own nodes, which follow the same rules as any other voter
//! (`vote.rs`).
//!
//! In quorum mode, a candidate needs a majority of each configuration that has three or more
//! members, however many shards there are. A configuration is only retired with the votes of its
//! own majority, so a candidate with outdated configurations always meets a voter that knows the
//! next ones (Ongaro, "Consensus: Bridging Theory and Practice", 4.3). The primaries vote as well
//! if a configuration is smaller, or if some node runs Redis or Valkey. In a small cluster, a
//! configuration of two needs both members: each may believe that it is the only primary, so the
//! primary's vote is not enough.
//!
//! Voters that have lost their volumes never vote again (`peers/succession.rs`). If the rest are
//! not a majority, a shard in quorum mode needs the votes of all *survivors* instead, meaning every
//! node that has not been replaced, whatever its role. A member saves its configurations before it
//! acknowledges a write. So as long as a committed write still exists, some survivor refuses any
//! candidate that does not know that write's quorum.
//!
//! *Quorum mode* means that `min-replicas-to-ack` is in effect, and a *configuration* is one set of
//! a shard's members (`consensus::shard`). Many methods take a predicate `counts`, which says
//! whether a node has voted, is reachable, and so on. It *accepts* the nodes for which it is true.

use std::collections::BTreeSet;

use consensus::shard::{Quorum, Shard, VOTERS_MIN, is_majority};

use crate::protocol::{ClusterState, NodeFlags, NodeId, NodeIndex, Nodes, Routing};

/// The voters for one shard.
enum Voters {
    /// The primaries with slots, as in Redis.
    Primaries,
    /// The majority of each quorum of the shard protocol.
    Members,
    /// The nodes of a shard that is not in quorum mode.
    Nodes(BTreeSet<NodeId>),
}

/// A read-only view of the cluster for counting majorities.
#[derive(Clone, Copy)]
pub struct Electorate<'a> {
    nodes: &'a Nodes,
    routing: &'a Routing,
    shard: &'a Shard<NodeId>,
}

impl<'a> Electorate<'a> {
    pub fn new(nodes: &'a Nodes, routing: &'a Routing, shard: &'a Shard<NodeId>) -> Self {
        Electorate { nodes, routing, shard }
    }

    /// Whether there are too few primaries to replace one of them, and all nodes run redis-rust.
    pub fn is_small(&self) -> bool {
        (1..VOTERS_MIN).contains(&self.routing.size()) && !self.nodes.need_redis_rules()
    }

    /// Number of primaries that form a majority.
    pub fn majority(&self) -> usize {
        self.routing.size() / 2 + 1
    }

    /// The primary of a node's shard, and its replicas.
    fn nodes_beside(&self, node: NodeIndex) -> BTreeSet<NodeId> {
        let shard = self.nodes[node].shard;
        let primary = self.nodes.primary_of(node);
        let nodes = self.nodes.iter().filter(|&(index, other)| {
            let has_other_slots = Some(index) != primary && self.routing.owns_slots(index);
            (other.shard == shard || Some(index) == primary)
                && !other.in_handshake()
                && !has_other_slots
        });
        nodes.map(|(_, node)| node.id).collect()
    }

    /// Who votes for this node's shard. Only in a small cluster can others replace the primaries.
    fn voters(&self) -> Voters {
        let config = &self.shard.saved().config;
        if !self.is_small() {
            Voters::Primaries
        } else if config.members.current.is_empty() {
            let nodes = self.nodes_beside(self.nodes.myself());
            if nodes.len() < VOTERS_MIN { Voters::Primaries } else { Voters::Nodes(nodes) }
        } else if config.members.current.has_own_voters() {
            Voters::Members
        } else {
            Voters::Primaries
        }
    }

    /// Whether the nodes of this node's shard vote instead of the primaries.
    pub fn shard_votes(&self) -> bool {
        !matches!(self.voters(), Voters::Primaries)
    }

    /// Whether the members of this node's shard elect without any other node.
    pub fn members_elect(&self) -> bool {
        if self.is_small() {
            return matches!(self.voters(), Voters::Members);
        }
        !self.shard.saved().config.needs_primaries() && !self.nodes.need_redis_rules()
    }

    /// Whether `counts` accepts the majority of the primaries, or in a small cluster the majority
    /// of the nodes that vote in their place.
    pub fn has_majority(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let counts_id = |id: NodeId| self.nodes.find(&id).is_some_and(&counts);
        match self.voters() {
            Voters::Primaries => {
                let voters =
                    self.nodes.iter().filter(|&(node, _)| self.is_voter(node) && counts(node));
                voters.count() >= self.majority().min(self.routing.size())
            }
            Voters::Members => self.configs_agree(&counts),
            Voters::Nodes(nodes) => is_majority(&nodes, counts_id) && self.configs_agree(&counts),
        }
    }

    /// Whether `counts` accepts a majority of each of this shard's configurations whose members
    /// vote.
    pub(crate) fn configs_agree(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let counts_id = |id: NodeId| self.nodes.find(&id).is_some_and(&counts);
        let members_min = if self.is_small() { 1 } else { VOTERS_MIN };
        self.shard.has_majority(members_min, counts_id, || self.hears_all_nodes(&counts))
    }

    /// Whether the nodes that `counts` accepts could elect a primary for this shard in an ordinary
    /// election, that is, one that is not forced.
    pub fn elects(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        (self.members_elect() || self.has_majority(&counts)) && self.configs_agree(&counts)
    }

    /// Whether so many nodes have lost their volumes that an election needs all survivors.
    pub(crate) fn needs_survivors(&self) -> bool {
        self.shard.is_quorum_mode()
            && self.nodes.values().any(|node| node.replaced_by.is_some())
            && !self.elects(|node| self.nodes[node].replaced_by.is_none())
    }

    /// Whether `counts` accepts all survivors, and no member is unknown.
    pub(crate) fn survivors_agree(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let mut nodes = self.nodes.iter().filter(|(_, node)| !node.in_handshake());
        nodes.all(|(index, node)| node.replaced_by.is_some() || counts(index))
            && self.shard.has_majority(1, |id| self.nodes.find(&id).is_some_and(&counts), || true)
    }

    /// Whether this node is on the side of the majority in any partition.
    pub fn reaches_majority(&self) -> bool {
        if self.is_small() {
            self.has_majority(|node| !self.nodes[node].is(NodeFlags::FAILING))
        } else {
            self.routing.reached_voters() >= self.majority().min(self.routing.size())
        }
    }

    /// Whether this node could get enough votes.
    pub(crate) fn reaches_voters(&self) -> bool {
        let answers = |node| !self.nodes[node].is(NodeFlags::FAILING);
        if self.needs_survivors() { self.survivors_agree(answers) } else { self.elects(answers) }
    }

    /// Whether this node hears from every node that can still answer, and `counts` accepts all
    /// nodes of this shard. Any of them may be the last one that knows a newer configuration.
    fn hears_all_nodes(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let saved = self.shard.saved();
        let has_departed = |id| saved.departed.contains(&id) && saved.config.contains(id);
        self.nodes.iter().all(|(index, node)| {
            let is_heard = node.is_heard() && !node.is(NodeFlags::FAILING);
            let agrees = node.shard != self.nodes.me().shard || counts(index);
            let is_gone = node.replaced_by.is_some() || has_departed(node.id);
            ((is_heard || index == self.nodes.myself()) && agrees) || is_gone
        })
    }

    /// Whether a node is a primary with slots. A slot that is being transferred counts for its
    /// source until the transfer is accepted.
    pub fn is_voter(&self, node: NodeIndex) -> bool {
        self.nodes[node].is_primary() && self.routing.slots().has_vote(node)
    }

    /// Whether `voter` may vote for `node` or report its failure by virtue of being in the same
    /// shard. This includes a node that never met the failed primary and so knows of no slot owner.
    pub(crate) fn votes_beside(&self, voter: NodeIndex, node: NodeIndex) -> bool {
        let is_small = || self.routing.size() < VOTERS_MIN && !self.nodes.need_redis_rules();
        self.nodes[voter].shard == self.nodes[node].shard
            && (self.members_watch(node) || is_small())
    }

    /// Whether `node` is in this node's shard, whose members vote and report failures.
    pub(crate) fn members_watch(&self, node: NodeIndex) -> bool {
        self.nodes[node].shard == self.nodes.me().shard
            && self.shard.saved().config.electing().any(Quorum::has_own_voters)
    }

    /// Whether the nodes that report a failure of `node` are enough for FAIL.
    pub(crate) fn confirms_failure(&self, node: NodeIndex, reporters: &[NodeId]) -> bool {
        let is_primary =
            |id: &&NodeId| self.nodes.find(id).is_some_and(|index| self.nodes[index].is_primary());

        // The report of the only primary A is not enough for a node B that may lead. Otherwise A
        // could be cut off and mark B as failed, B could win the election, and A's late FAIL would
        // then make the shard replace B.
        //
        // For a spare (a primary without slots or replicas), A's report is enough, because no other
        // node may report it.
        let may_lead = self.votes_beside(self.nodes.myself(), node) || self.is_voter(node);
        let is_alone = self.routing.size() == 1 && self.shard_votes() && may_lead;
        let primaries_agree = reporters.iter().filter(is_primary).count() >= self.majority();
        (primaries_agree && !is_alone) || self.has_failed_in_shard(node, reporters)
    }

    /// Whether the majority of a node's own shard is among these reporters of its failure.
    fn has_failed_in_shard(&self, node: NodeIndex, reporters: &[NodeId]) -> bool {
        let members_agree =
            || self.shard.has_majority(VOTERS_MIN, |id| reporters.contains(&id), || false);
        (self.members_watch(node) && members_agree())
            || (self.is_small() && {
                let nodes = self.nodes_beside(node);
                nodes.len() >= VOTERS_MIN && is_majority(&nodes, |id| reporters.contains(&id))
            })
    }

    /// Whether this shard works, but has too few voters to fail over.
    pub(crate) fn lacks_voter(&self) -> bool {
        let is_pair = self.is_small() && self.nodes_beside(self.nodes.myself()).len() == 2;
        let has_slots = self
            .nodes
            .primary_of(self.nodes.myself())
            .is_some_and(|primary| self.is_voter(primary));
        is_pair && has_slots && self.routing.state() == ClusterState::Ok
    }
}
