//! Whose votes a candidate needs. This file follows `src/cluster/protocol/leaders/electorate.rs`.

use std::collections::BTreeSet;

use redis_rust_consensus::shard::{Ballot, Quorum, Refusal, VOTERS_MIN, Voter, is_majority};

use super::Id;
use super::node::{Life, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Electorate {
    /// So many voters outside the shard vote. For lists of three or more members, they stand for
    /// the members' own votes, which keeps the search for other rules small.
    Primaries(u8),
    /// The shard is one of many. Each node has the voter with its own number, and [`OUTER_VOTER`]
    /// stands for the majority of the primaries.
    Cluster,
    /// The shard is the only one. Each node has the voter with its own number.
    Group,
    /// A wrong rule for a group, with which the search must fail: any one vote is enough.
    Minority,
    /// One primary of another shard votes, until it loses its volume. From then on, all nodes of
    /// the shard must vote. Their first vote is the moment of the loss.
    Survivors,
}

/// The number of the voter outside the shard, if the nodes of the shard vote, too.
pub const OUTER_VOTER: u8 = 4;

impl Default for Electorate {
    fn default() -> Self {
        Electorate::Primaries(1)
    }
}

impl Electorate {
    /// Whether a voter gets a ballot.
    pub fn asks(self, voter: u8, ballot: &Ballot<Id>) -> bool {
        match self {
            Electorate::Cluster if voter == OUTER_VOTER => ballot.lists.needs_primaries(),
            Electorate::Cluster => ballot.lists.electing().any(Quorum::has_own_voters),
            _ => true,
        }
    }

    /// Whether a candidate has won its votes. `nodes` are all nodes of the search.
    pub fn elects<'a>(self, candidate: &Node, nodes: impl Iterator<Item = &'a Node>) -> bool {
        let has_voted = |id: Id| candidate.votes >> id & 1 == 1;
        match self {
            Electorate::Cluster => {
                let (shard, nodes) = (&candidate.shard, Vec::from_iter(nodes));
                (has_voted(OUTER_VOTER) || !shard.saved().lists.needs_primaries())
                    && shard.has_majority(VOTERS_MIN, has_voted, || hears_all(candidate, &nodes))
            }
            Electorate::Primaries(voters) => candidate.votes.count_ones() * 2 > voters.into(),
            Electorate::Minority => candidate.votes != 0,
            Electorate::Survivors => {
                let mut survivors = nodes.filter(|node| node.life == Life::Running);
                has_voted(OUTER_VOTER)
                    || survivors.all(|node| has_voted(node.id))
                        && candidate.shard.has_majority(1, has_voted, || true)
            }
            Electorate::Group => candidate.votes != 0 && group_elects(candidate, nodes.collect()),
        }
    }
}

fn group_elects(candidate: &Node, nodes: Vec<&Node>) -> bool {
    let (shard, lists) = (&candidate.shard, &candidate.shard.saved().lists);
    let has_voted = |id: Id| candidate.votes >> id & 1 == 1;
    let is_vouched = if lists.members.current.is_empty() && nodes.len() >= VOTERS_MIN {
        is_majority(&nodes.iter().map(|node| node.id).collect::<BTreeSet<_>>(), has_voted)
    } else {
        lists.members.current.has_own_voters()
            || shard.term().is_none_or(|term| has_voted(term.primary))
    };
    is_vouched && shard.has_majority(1, has_voted, || hears_all(candidate, &nodes))
}

fn hears_all(candidate: &Node, nodes: &[&Node]) -> bool {
    let saved = candidate.shard.saved();
    nodes.iter().all(|node| match node.life {
        Life::Running => candidate.votes >> node.id & 1 == 1,
        Life::Left(_) => true,
        Life::Dead => !saved.lists.contains(node.id) || saved.departed.contains(&node.id),
    })
}

/// `host` is the node of the shard that has this voter.
pub fn vote(
    electorate: Electorate,
    voter: &mut Voter<Id>,
    host: Option<&Node>,
    ballot: &Ballot<Id>,
) -> Result<(), Refusal> {
    let has_later_promise = |node: &Node| node.shard.saved().promised > Some(ballot.term);
    if electorate == Electorate::Survivors && host.is_some_and(has_later_promise) {
        return Err(Refusal::OldTerm);
    }
    if let Some(lists) = host.map(|node| &node.shard.saved().lists).filter(|it| !it.is_empty()) {
        voter.learn(lists);
    }
    voter.vote(ballot)
}
