//! What a voter remembers about the elections in one shard. The voters of a list with three or more
//! members are these members. The primaries of the cluster vote for a shorter list, so that such a
//! list can still be replaced after the loss of a member.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Demand, Lists, Proposal, Quorum, Shard, Term};

/// The fewest voters that still have a majority when one of them fails.
pub const VOTERS_MIN: usize = 3;

/// Whether `counts` accepts more than half of the voters.
pub fn is_majority<Id: Copy>(voters: &BTreeSet<Id>, counts: impl Fn(Id) -> bool) -> bool {
    2 * voters.iter().filter(|&&voter| counts(voter)).count() > voters.len()
}

impl<Id: Copy + Ord> Lists<Id> {
    /// Whether an election needs the votes of the primaries, because a list is too short.
    pub fn needs_primaries(&self) -> bool {
        !self.electing().all(Quorum::has_own_voters)
    }
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Whether `counts` accepts the majority of each quorum with at least `members_min` members.
    /// If it accepts all running nodes of the shard (`hears_all`), the members that have neither
    /// departed nor left are enough, too.
    pub fn has_majority(
        &self,
        members_min: usize,
        counts: impl Fn(Id) -> bool,
        hears_all: impl Fn() -> bool,
    ) -> bool {
        let is_settled = |&member: &Id| {
            counts(member) || self.saved.departed.contains(&member) || self.is_stranger(member)
        };
        let lists = self.saved.lists.electing().map(|quorum| &quorum.members);
        lists.filter(|members| members.len() >= members_min).all(|members| {
            is_majority(members, &counts) || members.iter().all(is_settled) && hears_all()
        })
    }
}

/// A request for votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ballot<Id: Ord> {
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

    /// The quorum that later candidates must ask. No promise stops a candidate that has proposed
    /// the empty quorum. So the present members are then a new proposal, too.
    fn proposed_quorum(&self) -> Option<&Quorum<Id>> {
        let may_be_empty = self.lists.proposals.iter().any(|proposal| proposal.quorum.is_empty());
        self.demand.quorum.as_ref().or(may_be_empty.then_some(&self.lists.members.current))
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
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Voter<Id: Ord> {
    pub voted: Option<Term<Id>>,
    pub lists: Lists<Id>,
}

impl<Id: Ord> Default for Voter<Id> {
    fn default() -> Self {
        Voter { voted: None, lists: Lists::default() }
    }
}

impl<Id: Copy + Ord> Voter<Id> {
    /// Whether the shard has had members, or a candidate has proposed some.
    pub fn knows_members(&self) -> bool {
        self.lists.newest_term().is_some()
    }

    /// Adds what another voter knows.
    pub fn learn(&mut self, lists: &Lists<Id>) {
        self.lists.merge(lists);
    }

    /// Decides about a ballot. A repeated ballot gets the same vote again.
    pub fn vote(&mut self, ballot: &Ballot<Id>) -> Result<(), Refusal> {
        let Ballot { term, lists, demand } = ballot;
        if self.voted == Some(*term) {
            return Ok(());
        }
        if self.voted > Some(*term) {
            return Err(Refusal::OldTerm);
        }
        // A candidate does not know which voters have its own earlier proposals. So a quorum counts
        // as asked, whatever the term of its proposal is.
        let is_asked = |proposal: &Proposal<Id>| {
            // Another voter may have passed on the proposal of this very ballot.
            proposal.term == *term
                || lists.covers(proposal)
                || lists.electing().any(|quorum| *quorum == proposal.quorum)
        };
        let is_informed = lists.members.version >= self.lists.members.version
            && self.lists.proposals.iter().all(is_asked);
        if !is_informed && !demand.is_forced {
            return Err(Refusal::OldLists);
        }
        self.voted = Some(*term);
        self.lists.merge(lists);
        if let Some(quorum) = ballot.proposed_quorum().cloned() {
            self.lists.add_proposal(Proposal { term: *term, quorum });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Acks;
    use super::*;

    fn ballot(epoch: u64, quorum: Option<Quorum<u8>>, is_forced: bool) -> Ballot<u8> {
        let term = Term { epoch, primary: 0 };
        Ballot { term, lists: Lists::default(), demand: Demand { quorum, is_forced } }
    }

    #[test]
    fn force_ignores_the_lists_but_not_the_terms() {
        let mut voter = Voter::default();
        assert_eq!(
            voter.vote(&ballot(2, Some(Quorum::new([0, 1].into(), Acks::fixed(1))), false)),
            Ok(())
        );
        assert_eq!(voter.vote(&ballot(3, None, false)), Err(Refusal::OldLists));
        assert_eq!(voter.vote(&ballot(1, None, true)), Err(Refusal::OldTerm));
        assert_eq!(voter.vote(&ballot(3, None, true)), Ok(()));
    }
}
