//! Whose majority counts: for elections, for marking a node as failed, and for the cluster state.
//!
//! In Redis, the *voters* are the primaries with slots. One or two of them cannot replace a failed
//! one. So in a *small* cluster, the nodes of a shard vote for this shard instead, if there are at
//! least three. They follow the same rules as other voters (`vote.rs`).
//!
//! In a shard with members, a candidate needs the majority of each quorum that it knows. A quorum
//! is dropped only with the votes of its own majority. So a candidate with old quorums meets a
//! voter that knows the next ones (Ongaro, "Consensus: Bridging Theory and Practice", 4.3).
//! This holds for two members, too. Each of them may believe that it is the only primary, so the
//! vote of the primary is not enough.
//!
//! Voters that have lost their volumes never vote again (`succession.rs`). If the others are no
//! majority, a shard with members needs the votes of all *survivors* instead: of each node without
//! a replacement, whatever its role is. A member saves its lists before it confirms a write. So if
//! a committed write still exists, a survivor refuses each candidate that does not know its quorum.

use std::collections::BTreeSet;

use super::node::Program;
use super::{Cluster, NodeFlags, NodeId, NodeIndex};
use crate::shard::{VOTERS_MIN, is_majority};

/// The voters for one shard.
enum Electorate {
    Primaries,
    /// The majority of each quorum of the shard protocol.
    Members,
    /// The nodes of a shard without members.
    Nodes(BTreeSet<NodeId>),
}

impl Cluster {
    /// Whether the primaries are too few to replace one of them, and all nodes run this program.
    pub(super) fn is_small(&self) -> bool {
        (1..VOTERS_MIN).contains(&self.size()) && !self.is_mixed()
    }

    /// Whether some node runs another program.
    pub(super) fn is_mixed(&self) -> bool {
        self.nodes.iter().any(|(_, node)| node.program == Program::Other)
    }

    /// The primary of a node's shard, and its replicas.
    fn nodes_beside(&self, node: NodeIndex) -> BTreeSet<NodeId> {
        let (shard, primary) = (self.nodes[node].shard, self.primary_of(node));
        let nodes = self.nodes.iter().filter(|&(index, it)| {
            let has_other_slots = Some(index) != primary && self.slots.count_of(index) > 0;
            (it.shard == shard || Some(index) == primary) && !it.in_handshake() && !has_other_slots
        });
        nodes.map(|(_, node)| node.id).collect()
    }

    fn electorate(&self) -> Electorate {
        let lists = &self.shard.saved().lists;
        if !self.is_small() {
            Electorate::Primaries
        } else if lists.members.current.is_empty() {
            let nodes = self.nodes_beside(self.myself);
            if nodes.len() < VOTERS_MIN { Electorate::Primaries } else { Electorate::Nodes(nodes) }
        } else if lists.has_own_voters() {
            Electorate::Members
        } else {
            Electorate::Primaries
        }
    }

    /// Whether the nodes of this node's shard vote instead of the primaries.
    pub fn shard_votes(&self) -> bool {
        !matches!(self.electorate(), Electorate::Primaries)
    }

    /// Whether the nodes that `counts` accepts are a majority of the voters for this node's shard.
    pub fn has_majority(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let counts_id = |id: NodeId| self.nodes.find(&id).is_some_and(&counts);
        match self.electorate() {
            Electorate::Primaries => {
                let voters = self.nodes.iter().filter(|&(it, _)| self.is_voter(it) && counts(it));
                voters.count() >= self.majority().min(self.size())
            }
            Electorate::Members => self.members_agree(&counts),
            Electorate::Nodes(nodes) => {
                is_majority(&nodes, counts_id) && self.members_agree(&counts)
            }
        }
    }

    /// Whether `counts` accepts the majority of each quorum of this node's shard.
    pub(super) fn members_agree(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let counts_id = |id: NodeId| self.nodes.find(&id).is_some_and(&counts);
        self.shard.has_majority(counts_id, self.hears_all_nodes(&counts))
    }

    /// Whether `counts` accepts enough voters for a candidate that asks the members, too.
    pub(super) fn elects(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        self.has_majority(&counts) && (!self.is_small() || self.members_agree(&counts))
    }

    /// Whether so many nodes have lost their volumes that an election needs all survivors.
    pub(super) fn needs_survivors(&self) -> bool {
        self.has_members()
            && self.nodes.iter().any(|(_, node)| node.replaced_by.is_some())
            && !self.elects(|node| self.nodes[node].replaced_by.is_none())
    }

    /// Whether `counts` accepts all survivors, and no member is unknown.
    pub(super) fn survivors_agree(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let mut nodes = self.nodes.iter().filter(|(_, node)| !node.in_handshake());
        nodes.all(|(index, node)| node.replaced_by.is_some() || counts(index))
            && self.shard.has_majority(|id| self.nodes.find(&id).is_some_and(&counts), true)
    }

    /// Whether this node could get enough votes.
    pub(super) fn reaches_voters(&self) -> bool {
        match self.needs_survivors() {
            true => self.survivors_agree(|node| !self.nodes[node].is(NodeFlags::FAILING)),
            false => self.reaches_majority(),
        }
    }

    /// Whether this node hears each node that can still answer, and `counts` accepts those of its
    /// shard. Any of them may be the last one that knows a newer list of members.
    fn hears_all_nodes(&self, counts: impl Fn(NodeIndex) -> bool) -> bool {
        let saved = self.shard.saved();
        let has_departed = |id| saved.departed.contains(&id) && saved.lists.contains(id);
        self.nodes.iter().all(|(index, node)| {
            let is_heard = node.program != Program::Unknown && !node.is(NodeFlags::FAILING);
            let agrees = node.shard != self.me().shard || counts(index);
            let is_gone = node.replaced_by.is_some() || has_departed(node.id);
            (is_heard || index == self.myself) && agrees || is_gone
        })
    }

    /// Whether a node is a primary with slots. Slots that this shard has offered or given away
    /// still count for it, because other shards know nothing of that until the target claims them.
    pub fn is_voter(&self, node: NodeIndex) -> bool {
        if !self.nodes[node].is_primary() {
            return false;
        }
        if self.unclaimed_offers().next().is_none() && self.slots.migrating().len() == 0 {
            return self.slots.count_of(node) > 0;
        }
        let is_leaving = |slot| {
            self.slots.migrating_to(slot).is_some()
                || self.unclaimed_offers().any(|offer| offer.slots.contains(slot))
        };
        Some(node) == self.primary_of(self.myself)
            || self.slots.owned_by(node).is_some_and(|owned| !owned.iter().all(is_leaving))
    }

    /// Whether `voter` may vote for `node`, or report its failure, because they are in one shard.
    /// A node that has never met the failed primary may know no owner of slots. It votes, too.
    pub(super) fn votes_beside(&self, voter: NodeIndex, node: NodeIndex) -> bool {
        let is_beside = self.nodes[voter].shard == self.nodes[node].shard;
        is_beside && self.size() < VOTERS_MIN && !self.is_mixed()
    }

    /// Whether the majority of a node's own shard is among these reporters of its failure.
    pub(super) fn has_failed_in_shard(&self, node: NodeIndex, reporters: &[NodeId]) -> bool {
        self.is_small() && {
            let nodes = self.nodes_beside(node);
            nodes.len() >= VOTERS_MIN && is_majority(&nodes, |id| reporters.contains(&id))
        }
    }

    /// Tells the operator once that this shard will not fail over.
    pub(super) fn warn_of_too_few_voters(&mut self) {
        let is_pair = self.is_small() && self.nodes_beside(self.myself).len() == 2;
        let has_slots = self.primary_of(self.myself).is_some_and(|it| self.is_voter(it));
        let lacks_voter = is_pair && has_slots && self.state == super::State::Ok;
        if lacks_voter && !std::mem::replace(&mut self.run.has_warned_of_voters, true) {
            log::warn!(
                "This shard cannot fail over by itself, because one of two nodes is no majority. \
                 It needs a third node, or the cluster needs three shards."
            );
        }
    }
}
