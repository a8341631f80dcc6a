//! Whose votes a candidate needs. For a group, this file follows
//! `src/cluster/leaders/electorate.rs`.

use std::collections::BTreeSet;

use crate::Id;
use crate::node::{Life, Node};
use crate::shard::{Ballot, Refusal, VOTERS_MIN, Voter, is_majority};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Electorate {
    /// So many primaries of other shards vote.
    Primaries(u8),
    /// The shard is the only one. Each node has the voter with its own number.
    Group,
    /// A wrong rule for a group, with which the search must fail: any one vote is enough.
    Minority,
    /// One primary of another shard votes, until it loses its volume. From then on, all nodes of
    /// the shard must vote. Their first vote is the moment of the loss.
    Survivors,
}

/// The number of the primary that votes before the [`Electorate::Survivors`].
pub const LOST_VOTER: u8 = 3;

impl Default for Electorate {
    fn default() -> Self {
        Electorate::Primaries(1)
    }
}

impl Electorate {
    /// Whether a candidate has won its votes. `nodes` are all nodes of the search.
    pub fn elects<'a>(self, candidate: &Node, nodes: impl Iterator<Item = &'a Node>) -> bool {
        match self {
            Electorate::Primaries(voters) => candidate.votes.count_ones() * 2 > voters.into(),
            Electorate::Minority => candidate.votes != 0,
            Electorate::Survivors => {
                let has_voted = |id: Id| candidate.votes >> id & 1 == 1;
                let mut survivors = nodes.filter(|node| node.life == Life::Running);
                has_voted(LOST_VOTER)
                    || survivors.all(|node| has_voted(node.id))
                        && candidate.shard.has_majority(has_voted, true)
            }
            Electorate::Group => candidate.votes != 0 && group_elects(candidate, nodes.collect()),
        }
    }
}

fn group_elects(candidate: &Node, nodes: Vec<&Node>) -> bool {
    let (shard, lists) = (&candidate.shard, &candidate.shard.saved().lists);
    let has_voted = |id: Id| candidate.votes >> id & 1 == 1;
    let hears_all = nodes.iter().all(|node| match node.life {
        Life::Running => has_voted(node.id),
        Life::Left(_) => true,
        Life::Dead => !lists.contains(node.id) || shard.saved().departed.contains(&node.id),
    });
    let is_vouched = if lists.members.current.is_empty() && nodes.len() >= VOTERS_MIN {
        is_majority(&nodes.iter().map(|node| node.id).collect::<BTreeSet<_>>(), has_voted)
    } else {
        lists.has_own_voters() || shard.term().is_none_or(|term| has_voted(term.primary))
    };
    is_vouched && shard.has_majority(has_voted, hears_all)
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
