//! Whose votes a candidate needs. This file mirrors `src/cluster/protocol/leaders/electorate.rs`.

use std::collections::BTreeSet;

use redis_rust_consensus::shard::{Ballot, Quorum, VOTERS_MIN, VoteRefusal, Voter, is_majority};

use super::Id;
use super::node::{Life, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Electorate {
    /// This many voters outside the shard vote. For quorums of three or more they also represent
    /// the members' own votes, which keeps the state space small when checking other rules.
    Primaries(u8),
    /// The shard is one of many. Each node hosts the voter with its own number, and [`OUTER_VOTER`]
    /// represents the majority of the primaries.
    Cluster,
    /// The shard is the only one. Each node hosts the voter with its own number.
    Group,
    /// A deliberately wrong rule for a group, with which the check must fail: any single vote is
    /// enough.
    Minority,
    /// One primary of another shard votes until it loses its volume. From then on, all nodes of the
    /// shard must vote. Their first vote marks the moment of the loss.
    Survivors,
}

/// The number of the voter outside the shard, when the shard's nodes vote as well.
pub const OUTER_VOTER: u8 = 4;

impl Default for Electorate {
    fn default() -> Self {
        Electorate::Primaries(1)
    }
}

impl Electorate {
    /// Whether a ballot is sent to `voter`.
    pub fn asks(self, voter: u8, ballot: &Ballot<Id>) -> bool {
        match self {
            Electorate::Cluster if voter == OUTER_VOTER => ballot.config.needs_primaries(),
            Electorate::Cluster => ballot.config.electing().any(Quorum::has_own_voters),
            _ => true,
        }
    }

    /// Whether a candidate has enough votes. `nodes` are all nodes in the model.
    pub fn elects<'a>(self, candidate: &Node, nodes: impl Iterator<Item = &'a Node>) -> bool {
        let has_voted = |id: Id| candidate.votes >> id & 1 == 1;
        match self {
            Electorate::Cluster => {
                let shard = &candidate.shard;
                let nodes = Vec::from_iter(nodes);
                (has_voted(OUTER_VOTER) || !shard.saved().config.needs_primaries())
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
    let shard = &candidate.shard;
    let config = &shard.saved().config;
    let has_voted = |id: Id| candidate.votes >> id & 1 == 1;

    let is_allowed = if config.members.current.is_empty() && nodes.len() >= VOTERS_MIN {
        is_majority(&nodes.iter().map(|node| node.id).collect::<BTreeSet<_>>(), has_voted)
    } else {
        config.members.current.has_own_voters()
            || shard.term().is_none_or(|term| has_voted(term.primary))
    };
    is_allowed && shard.has_majority(1, has_voted, || hears_all(candidate, &nodes))
}

fn hears_all(candidate: &Node, nodes: &[&Node]) -> bool {
    let saved = candidate.shard.saved();
    nodes.iter().all(|node| match node.life {
        Life::Running => candidate.votes >> node.id & 1 == 1,
        Life::Left(_) => true,
        Life::Dead => !saved.config.contains(node.id) || saved.departed.contains(&node.id),
    })
}

/// Lets `voter` decide on a ballot. `host` is the shard's node that hosts this voter, if any.
pub fn vote(
    electorate: Electorate,
    voter: &mut Voter<Id>,
    host: Option<&Node>,
    ballot: &Ballot<Id>,
) -> Result<(), VoteRefusal> {
    let has_later_promise = |node: &Node| node.shard.saved().promised > Some(ballot.term);
    if electorate == Electorate::Survivors && host.is_some_and(has_later_promise) {
        return Err(VoteRefusal::OldTerm);
    }

    if let Some(host) = host
        && !host.shard.saved().config.is_empty()
    {
        voter.learn(&host.shard.saved().config);
    }
    voter.vote(ballot)
}
