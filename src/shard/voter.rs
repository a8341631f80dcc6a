//! What a primary of the cluster remembers about the elections in one shard. The majority of the
//! primaries stands in for a quorum that has lost too many members to change its own list.

use super::{Demand, Lists, Proposal, Term};

/// A request for votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ballot<Id> {
    pub term: Term<Id>,
    /// The quorums that have given the candidate their promises.
    pub lists: Lists<Id>,
    pub demand: Demand<Id>,
}

impl<Id: Copy + Ord> Ballot<Id> {
    /// Whether members decide this election. Otherwise the rules of Redis apply, too.
    pub fn has_members(&self) -> bool {
        !self.lists.is_empty() || self.demand.quorum.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The voter has voted for a later term.
    OldTerm,
    /// The candidate has not asked a quorum that may have committed writes. The voter sends its
    /// lists to the candidate.
    OldLists,
}

/// The state must be on the disk before a vote is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter<Id> {
    pub voted: Option<Term<Id>>,
    pub lists: Lists<Id>,
}

impl<Id> Default for Voter<Id> {
    fn default() -> Self {
        Voter { voted: None, lists: Lists::default() }
    }
}

impl<Id: Copy + Ord> Voter<Id> {
    /// Decides about a ballot. A repeated ballot gets the same vote again.
    pub fn vote(&mut self, ballot: &Ballot<Id>) -> Result<(), Refusal> {
        let Ballot { term, lists, demand } = ballot;
        if self.voted == Some(*term) {
            return Ok(());
        }
        if self.voted > Some(*term) {
            return Err(Refusal::OldTerm);
        }
        let is_informed = lists.members.version >= self.lists.members.version
            && self.lists.proposals.iter().all(|proposal| lists.covers(proposal));
        if !is_informed && !demand.is_forced {
            return Err(Refusal::OldLists);
        }
        self.voted = Some(*term);
        self.lists.merge(lists);
        if let Some(quorum) = demand.quorum.clone() {
            self.lists.add_proposal(Proposal { term: *term, quorum });
        }
        Ok(())
    }
}
