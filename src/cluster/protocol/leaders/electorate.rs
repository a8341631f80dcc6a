//! Whose majority counts: for elections, for marking a node as failed, and for the cluster state.
//!
//! In Redis, the *voters* are the primaries with slots. A *small* cluster has one or two such
//! primaries, which cannot replace a failed one. There, a shard of at least three nodes elects with
//! the votes of its own nodes. These nodes follow the same rules as other voters (`vote.rs`).
//!
//! In a shard with members, a candidate needs the majority of each list with three or more members,
//! however many shards there are. A list is dropped only with the votes of its own majority. So a
//! candidate with old lists meets a voter that knows the next ones (Ongaro, "Consensus: Bridging
//! Theory and Practice", 4.3). The primaries vote, too, if a list is shorter or a node is foreign.
//! In a small cluster, a list of two needs both members. Each of them may believe that it is the
//! only primary, so the vote of the primary is not enough.
//!
//! Voters that have lost their volumes never vote again (`peers/succession.rs`). If the others are
//! no majority, a shard with members needs the votes of all *survivors* instead: of each node
//! without a replacement, whatever its role is. A member saves its lists before it confirms a
//! write. So if a committed write still exists, a survivor refuses each candidate that does not
//! know its quorum.

use std::collections::BTreeSet;

use consensus::shard::{Quorum, Shard, VOTERS_MIN, is_majority};

use crate::protocol::{NodeFlags, NodeId, NodeIndex, Nodes, Routing, State};

/// The voters for one shard.
enum Voters {
    Primaries,
    /// The majority of each quorum of the shard protocol.
    Members,
    /// The nodes of a shard without members.
    Nodes(BTreeSet<NodeId>),
}

/// Counts majorities, as this node sees the cluster at one moment.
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

    /// Whether the primaries are too few to replace one of them, and all nodes run this program.
    pub fn is_small(&self) -> bool {
        (1..VOTERS_MIN).contains(&self.routing.size()) && !self.nodes.need_redis_rules()
    }

    /// Number of primaries that form a majority.
    pub fn majority(&self) -> usize {
        self.routing.size() / 2 + 1
    }

    /// The primary of a node's shard, and its replicas.
    fn nodes_beside(&self, node: NodeIndex) -> BTreeSet<NodeId> {
        let (shard, primary) = (self.nodes[node].shard, self.nodes.primary_of(node));
        let nodes = self.nodes.iter().filter(|&(index, it)| {
            let has_other_slots = Some(index) != primary && self.routing.owns_slots(index);
            (it.shard == shard || Some(index) == primary) && !it.in_handshake() && !has_other_slots
        });
        nodes.map(|(_, node)| node.id).collect()
    }

    fn voters(&self) -> Voters {
        let lists = &self.shard.saved().lists;
        if !self.is_small() {
            Voters::Primaries
        } else if lists.members.current.is_empty() {
            let nodes = self.nodes_beside(self.nodes.myself());
            if nodes.len() < VOTERS_MIN { Voters::Primaries } else { Voters::Nodes(nodes) }
        } else if lists.members.current.has_own_voters() {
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
        !self.shard.saved().lists.needs_primaries() && !self.nodes.need_redis_rules()
    }

    /// Whether `counts` accepts the majority of the primaries, or in a small cluster the majority
    /// of the nodes that vote in their place.
    pub fn has_majority(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let counts_id = |id: NodeId| self.nodes.find(&id).is_some_and(&counts);
        match self.voters() {
            Voters::Primaries => {
                let voters = self.nodes.iter().filter(|&(it, _)| self.is_voter(it) && counts(it));
                voters.count() >= self.majority().min(self.routing.size())
            }
            Voters::Members => self.lists_agree(&counts),
            Voters::Nodes(nodes) => is_majority(&nodes, counts_id) && self.lists_agree(&counts),
        }
    }

    /// Whether `counts` accepts the majority of each list of this node's shard whose members vote.
    pub(crate) fn lists_agree(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let counts_id = |id: NodeId| self.nodes.find(&id).is_some_and(&counts);
        let members_min = if self.is_small() { 1 } else { VOTERS_MIN };
        self.shard.has_majority(members_min, counts_id, || self.hears_all_nodes(&counts))
    }

    /// Whether `counts` accepts enough voters for a candidate that asks the members, too.
    pub fn elects(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        (self.members_elect() || self.has_majority(&counts)) && self.lists_agree(&counts)
    }

    /// Whether so many nodes have lost their volumes that an election needs all survivors.
    pub(crate) fn needs_survivors(&self) -> bool {
        self.shard.has_members()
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

    /// Whether this node hears each node that can still answer, and `counts` accepts all nodes of
    /// this shard. Any of these nodes may be the last one that knows a newer list of members.
    fn hears_all_nodes(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let saved = self.shard.saved();
        let has_departed = |id| saved.departed.contains(&id) && saved.lists.contains(id);
        self.nodes.iter().all(|(index, node)| {
            let is_heard = node.is_heard() && !node.is(NodeFlags::FAILING);
            let agrees = node.shard != self.nodes.me().shard || counts(index);
            let is_gone = node.replaced_by.is_some() || has_departed(node.id);
            (is_heard || index == self.nodes.myself()) && agrees || is_gone
        })
    }

    /// Whether a node is a primary with slots. A given slot counts for its source until the take.
    pub fn is_voter(&self, node: NodeIndex) -> bool {
        self.nodes[node].is_primary() && self.routing.slots().has_vote(node)
    }

    /// Whether `voter` may vote for `node`, or report its failure, because they are in one shard.
    /// A node that has never met the failed primary may know no owner of slots. It votes, too.
    pub(crate) fn votes_beside(&self, voter: NodeIndex, node: NodeIndex) -> bool {
        let is_small = || self.routing.size() < VOTERS_MIN && !self.nodes.need_redis_rules();
        self.nodes[voter].shard == self.nodes[node].shard
            && (self.members_watch(node) || is_small())
    }

    /// Whether `node` is in this node's shard, whose members vote and report failures.
    pub(crate) fn members_watch(&self, node: NodeIndex) -> bool {
        self.nodes[node].shard == self.nodes.me().shard
            && self.shard.saved().lists.electing().any(Quorum::has_own_voters)
    }

    /// Whether the nodes that report a failure of `node` are enough for FAIL.
    pub(crate) fn confirms_failure(&self, node: NodeIndex, reporters: &[NodeId]) -> bool {
        let is_primary =
            |id: &&NodeId| self.nodes.find(id).is_some_and(|it| self.nodes[it].is_primary());
        // The report of the only primary A is not enough for a node B that may lead. Otherwise:
        // 1. A is cut off, and marks B as failed.
        // 2. B wins the election.
        // 3. A's FAIL arrives, and the shard replaces B.
        //
        // For a spare, A's report is enough, because no other node may report a spare.
        let may_lead = self.votes_beside(self.nodes.myself(), node) || self.is_voter(node);
        let is_alone = self.routing.size() == 1 && self.shard_votes() && may_lead;
        let primaries_agree = reporters.iter().filter(is_primary).count() >= self.majority();
        primaries_agree && !is_alone || self.has_failed_in_shard(node, reporters)
    }

    /// Whether the majority of a node's own shard is among these reporters of its failure.
    fn has_failed_in_shard(&self, node: NodeIndex, reporters: &[NodeId]) -> bool {
        let members_agree =
            || self.shard.has_majority(VOTERS_MIN, |id| reporters.contains(&id), || false);
        self.members_watch(node) && members_agree()
            || self.is_small() && {
                let nodes = self.nodes_beside(node);
                nodes.len() >= VOTERS_MIN && is_majority(&nodes, |id| reporters.contains(&id))
            }
    }

    /// Whether this shard works, but has too few voters to fail over.
    pub(crate) fn lacks_voter(&self) -> bool {
        let is_pair = self.is_small() && self.nodes_beside(self.nodes.myself()).len() == 2;
        let has_slots =
            self.nodes.primary_of(self.nodes.myself()).is_some_and(|it| self.is_voter(it));
        is_pair && has_slots && self.routing.state() == State::Ok
    }
}
