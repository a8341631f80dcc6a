//! The voter's side of an election, and what it remembers about one shard.
//!
//! A candidate first collects *promises* from the shard's members, which prove that it has every
//! committed write. It then sends a [`Ballot`] to the voters, who check that it has not missed a
//! change of the membership. The [parent module](super) describes the whole protocol.
//!
//! A [`Quorum`] is a whole set of members with its commit rule, not a majority of them. In a quorum
//! of three or more, the members themselves are the voters. For a smaller quorum the cluster's
//! primaries vote instead, so that it can still be replaced after losing a member.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{CampaignOptions, JointConfig, Quorum, QuorumProposal, Shard, Term};

/// The smallest number of voters that still has a majority after one of them fails.
pub const VOTERS_MIN: usize = 3;

/// Whether the predicate `counts` is true for more than half of the voters.
pub fn is_majority<Id: Copy>(voters: &BTreeSet<Id>, counts: impl Fn(Id) -> bool) -> bool {
    2 * voters.iter().filter(|&&voter| counts(voter)).count() > voters.len()
}

impl<Id: Copy + Ord> JointConfig<Id> {
    /// Whether an election needs votes from the cluster's primaries, because some quorum is too
    /// small to have its own voters.
    pub fn needs_primaries(&self) -> bool {
        !self.electing().all(Quorum::has_own_voters)
    }
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Whether the predicate `counts` is true for a majority of every quorum that has at least
    /// `members_min` members.
    ///
    /// `hears_all` tells whether `counts` is true for every running node of the shard. If so, a
    /// quorum needs no majority, provided that each member that does not count is permanently gone
    /// (*departed*) or has told this candidate that it has left the shard.
    pub fn has_majority(
        &self,
        members_min: usize,
        counts: impl Fn(Id) -> bool,
        hears_all: impl Fn() -> bool,
    ) -> bool {
        let counts_or_is_gone = |&member: &Id| {
            counts(member) || self.saved.departed.contains(&member) || self.is_former_member(member)
        };

        let member_sets = self.saved.config.electing().map(|quorum| &quorum.members);
        member_sets.filter(|members| members.len() >= members_min).all(|members| {
            is_majority(members, &counts) || (members.iter().all(counts_or_is_gone) && hears_all())
        })
    }
}

/// A request for votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ballot<Id: Ord> {
    /// The term in which the candidate wants to be the primary.
    pub term: Term<Id>,
    /// The quorums from which the candidate has collected promises.
    #[serde(rename = "lists")]
    pub config: JointConfig<Id>,
    #[serde(rename = "demand")]
    pub options: CampaignOptions<Id>,
}

impl<Id: Copy + Ord> Ballot<Id> {
    /// Whether this is an election in quorum mode, where writes need acknowledgements from replicas
    /// (`min-replicas-to-ack`). If not, the voting rules of Redis apply as well.
    pub fn is_quorum_mode(&self) -> bool {
        !self.config.is_empty() || self.options.quorum.is_some()
    }

    /// The quorum from which later candidates must collect promises because of this ballot.
    ///
    /// Normally this is the replacement quorum that the candidate asks for, if any. The exception
    /// is when the empty quorum has been proposed earlier. That quorum needs no members, so no
    /// promise can stop its proposer. Even keeping the current quorum then counts as a proposal.
    fn proposed_quorum(&self) -> Option<&Quorum<Id>> {
        let may_be_empty = self.config.proposals.iter().any(|proposal| proposal.quorum.is_empty());
        self.options.quorum.as_ref().or(may_be_empty.then_some(&self.config.members.current))
    }
}

/// Why a voter has rejected a ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteRefusal {
    /// The voter has already voted for a later term.
    OldTerm,
    /// The candidate has overlooked a quorum that may have committed writes. The voter replies with
    /// its own configuration.
    OldConfig,
}

/// What a voter remembers about one shard. It must be persisted before a vote is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Voter<Id: Ord> {
    /// The latest term that this voter has voted for.
    pub voted: Option<Term<Id>>,
    /// Every quorum that may have committed writes, as far as this voter knows.
    #[serde(rename = "lists")]
    pub config: JointConfig<Id>,
}

impl<Id: Ord> Default for Voter<Id> {
    fn default() -> Self {
        Voter { voted: None, config: JointConfig::default() }
    }
}

impl<Id: Copy + Ord> Voter<Id> {
    /// Whether the shard has ever been in quorum mode, or a candidate has proposed a quorum.
    pub fn knows_members(&self) -> bool {
        self.config.newest_term().is_some()
    }

    /// Merges in the configuration known to another voter.
    pub fn learn(&mut self, config: &JointConfig<Id>) {
        self.config.merge(config);
    }

    /// Votes for a ballot or rejects it. A duplicate of an accepted ballot is accepted again.
    pub fn vote(&mut self, ballot: &Ballot<Id>) -> Result<(), VoteRefusal> {
        let Ballot { term, config, options } = ballot;
        if self.voted == Some(*term) {
            return Ok(());
        }
        if self.voted > Some(*term) {
            return Err(VoteRefusal::OldTerm);
        }

        // The candidate must know a membership at least as new as this voter's, and must have
        // accounted for every proposal that this voter has stored.
        //
        // A candidate cannot know which voters have stored its own earlier proposals, so a quorum
        // from which it has collected promises counts regardless of the term of the proposal.
        let is_accounted_for = |proposal: &QuorumProposal<Id>| {
            // Another voter may already have forwarded the proposal in this very ballot.
            proposal.term == *term
                || config.covers(proposal)
                || config.electing().any(|quorum| *quorum == proposal.quorum)
        };
        let is_informed = config.members.version >= self.config.members.version
            && self.config.proposals.iter().all(is_accounted_for);
        if !is_informed && !options.is_forced {
            return Err(VoteRefusal::OldConfig);
        }

        self.voted = Some(*term);
        self.config.merge(config);
        if let Some(quorum) = ballot.proposed_quorum().cloned() {
            self.config.add_proposal(QuorumProposal { term: *term, quorum });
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
        Ballot {
            term,
            config: JointConfig::default(),
            options: CampaignOptions { quorum, is_forced },
        }
    }

    #[test]
    fn a_forced_ballot_ignores_the_configuration_but_not_the_term() {
        let mut voter = Voter::default();
        assert_eq!(
            voter.vote(&ballot(2, Some(Quorum::new([0, 1].into(), Acks::fixed(1))), false)),
            Ok(())
        );
        assert_eq!(voter.vote(&ballot(3, None, false)), Err(VoteRefusal::OldConfig));
        assert_eq!(voter.vote(&ballot(1, None, true)), Err(VoteRefusal::OldTerm));
        assert_eq!(voter.vote(&ballot(3, None, true)), Ok(()));
    }
}
