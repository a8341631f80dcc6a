//! The candidate's side of an election. It collects promises from the members, sends a [`Ballot`]
//! to the voters, and wins once a majority of them has voted for it.
//!
//! A *promise* is a member's commitment to reject all earlier terms, which it gives only to a
//! candidate whose log is at least as recent as its own. A *vote* confirms that the candidate has
//! not missed a membership change. A member is *complete* if it has every write that it may have
//! acknowledged. The [parent module](super) describes the whole protocol.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::proof::MemberData;
use super::{
    Ballot, ElectionProof, JointConfig, MemberStatus, Membership, MembershipVersion, Primary,
    ProofRules, Quorum, Role, SavedShard, Shard, ShardPosition, Term,
};

/// What a candidate asks for, besides becoming the primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CampaignOptions<Id: Ord> {
    /// A quorum to replace the current one. This works even if the current one cannot commit.
    pub quorum: Option<Quorum<Id>>,
    /// Whether the candidate may win without promises, which can lose committed writes.
    pub is_forced: bool,
}

impl<Id: Ord> Default for CampaignOptions<Id> {
    fn default() -> Self {
        CampaignOptions { quorum: None, is_forced: false }
    }
}

/// The state that a member keeps only while it campaigns.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidate<Id: Ord> {
    /// The term in which the candidate wants to be the primary.
    term: Term<Id>,
    options: CampaignOptions<Id>,
    /// The promises for `term` received so far, including the candidate's own.
    promises: BTreeMap<Id, Promise<Id>>,
    /// The members that had departed when this candidate gave up a valid lease.
    outlived: BTreeSet<Id>,
}

/// What a member reported together with its promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Promise<Id> {
    is_complete: bool,
    data: MemberData,
    /// Whether the node has left the shard. Such a node no longer knows the shard's configuration.
    has_left: bool,
    /// The primary to which the member has granted a lease, and the expiry time on the candidate's
    /// clock.
    lease: Option<(Id, u64)>,
}

impl<Id: Copy + Ord> Candidate<Id> {
    pub(super) fn term(&self) -> Term<Id> {
        self.term
    }

    /// Records the promise in `status`, if there is one. `position` is the candidate's own
    /// position.
    pub(super) fn on_status(
        &mut self,
        from: Id,
        status: &MemberStatus<Id>,
        position: Option<ShardPosition<Id>>,
        now_ms: u64,
    ) {
        // The position is checked again because the member may have loaded different data since
        // it made its promise.
        let is_behind = status.position.is_some() && status.position <= position;
        if status.promised != Some(self.term) || !is_behind {
            return;
        }

        let lease = status.grant.map(|grant| (grant.term.primary, now_ms.saturating_add(grant.ms)));
        let data = MemberData::of(from, status);
        let promise = Promise { is_complete: status.is_complete, data, has_left: false, lease };
        let known = self.promises.entry(from).or_insert(promise);
        if promise.is_complete && !known.is_complete {
            *known = promise;
        }
        known.data = known.data.max(data);
    }

    /// Returns a member's promise in the form that [`Quorum::elects`] expects. A promise does not
    /// count while another primary may still be using that member's lease.
    fn promise(&self, member: Id, now_ms: u64) -> Option<bool> {
        let Promise { is_complete, lease, .. } = *self.promises.get(&member)?;
        // A lease also ends when its holder promises, because the holder then stops serving.
        let has_ended = |(holder, end_ms)| now_ms >= end_ms || self.promises.contains_key(&holder);
        lease.is_none_or(has_ended).then_some(is_complete)
    }
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Starts an election. If this member is the primary, it gives up its term.
    ///
    /// # Panics
    ///
    /// If `epoch` does not exceed all terms that this member knows, or if the member has no
    /// position.
    pub fn campaign(&mut self, epoch: u64, options: CampaignOptions<Id>, now_ms: u64) {
        let term = Term { epoch, primary: self.me };
        assert!(Some(term) > self.term, "a campaign is for a new term");
        assert!(self.position.is_some(), "promises compare the candidate's log with the members'");

        let lease = self.grant_left(now_ms).map(|grant| (grant.term.primary, now_ms + grant.ms));
        let data = self.own_data();
        let own = Promise { is_complete: self.is_complete(), data, has_left: false, lease };
        let promises = [(self.me, own)].into();

        let departed = self.saved.departed.iter().copied();
        let outlived = departed.filter(|&member| self.has_outlived(member, now_ms)).collect();

        self.promise(Some(term));
        self.role = Role::Candidate(Candidate { term, options, promises, outlived });
    }

    /// Handles the reply of a node that has left the shard to this candidate's status for `term`.
    /// Such a node has no data and acknowledges nothing, so it counts as an incomplete member that
    /// has promised.
    pub fn on_former_member(&mut self, node: Id, term: Term<Id>) {
        if let Role::Candidate(candidate) = &mut self.role
            && candidate.term == term
        {
            let data = MemberData::Gone;
            let promise = Promise { is_complete: false, data, has_left: true, lease: None };
            candidate.promises.entry(node).or_insert(promise);
        }
    }

    /// Whether `node` has told this candidate that it has left the shard.
    pub(super) fn is_former_member(&self, node: Id) -> bool {
        let Role::Candidate(candidate) = &self.role else { return false };
        candidate.promises.get(&node).is_some_and(|promise| promise.has_left)
    }

    /// Returns the vote request, or `None` unless this member is a candidate with enough promises.
    pub fn ballot(&self, now_ms: u64) -> Option<Ballot<Id>> {
        let Role::Candidate(candidate) = &self.role else { return None };
        if self.is_dirty || !self.has_promises(candidate, now_ms) {
            return None;
        }

        Some(Ballot {
            term: candidate.term,
            config: self.saved.config.clone(),
            options: candidate.options.clone(),
        })
    }

    /// Whether `candidate` has all promises that it needs.
    fn has_promises(&self, candidate: &Candidate<Id>, now_ms: u64) -> bool {
        // A member that is permanently gone counts as an incomplete member that has promised.
        let has_departed = |member| self.saved.departed.contains(&member).then_some(false);
        let promise = |member| candidate.promise(member, now_ms).or_else(|| has_departed(member));
        candidate.options.is_forced
            || self.saved.config.electing().all(|quorum| quorum.elects(promise))
    }

    /// What a win with the current [ballot](Shard::ballot) would mean for committed writes.
    pub fn proof(&self, rules: ProofRules<'_, Id>) -> ElectionProof {
        let Role::Candidate(candidate) = &self.role else { return ElectionProof::Refused };
        if candidate.options.is_forced {
            return ElectionProof::Unproven;
        }

        rules.judge(&self.saved.config, |member| match candidate.promises.get(&member) {
            Some(promise) => promise.data,
            None if candidate.outlived.contains(&member) => MemberData::Empty,
            None if self.saved.departed.contains(&member) => MemberData::Gone,
            None => MemberData::Unknown,
        })
    }

    /// Whether this candidate depends on the voters to tell it about newer configurations. It does
    /// not if all members have promised, because a newer configuration always originates from a
    /// member of an older one.
    pub fn relies_on_voters(&self) -> bool {
        let Role::Candidate(Candidate { promises, options, .. }) = &self.role else { return false };
        let mut members = self.saved.config.electing().flat_map(|quorum| &quorum.members);
        !options.is_forced
            && members.any(|member| promises.get(member).is_none_or(|promise| promise.has_left))
    }

    /// Handles a voter's refusal, which carries the voter's configuration. If that contains
    /// anything new, this member adopts it and abandons the election.
    pub fn on_refusal(&mut self, config: &JointConfig<Id>) {
        let mut merged = self.saved.config.clone();
        merged.merge(config);
        if merged == self.saved.config {
            return;
        }

        // If another candidate has added a departed node, that node may have come back, so its
        // departure is forgotten. This member's own proposals prove nothing of the sort, because
        // it never proposes a node after its departure.
        let mut of_others = merged.clone();
        of_others.proposals.retain(|proposal| proposal.term.primary != self.me);
        let SavedShard { config, departed, .. } = self.change();
        departed.retain(|&node| config.contains(node) || !of_others.contains(node));

        *config = merged;
        self.step_down();
    }

    /// Call this when this member votes for another candidate on behalf of voters that have lost
    /// their volumes. Those voters may have accepted a proposal from this member, which nobody else
    /// remembers now.
    pub fn end_candidacy(&mut self) {
        if self.is_candidate() {
            self.step_down();
        }
    }

    /// Resumes a term that this node won earlier but has forgotten. This is only allowed outside
    /// quorum mode, where nobody relies on this node's promises.
    pub fn resume(&mut self, term: Term<Id>) {
        assert!(term.primary == self.me, "a node resumes only its own term");
        assert!(self.saved.config.is_empty(), "in quorum mode, a term ends with its process");
        self.change().promised = Some(term);
        self.term = Some(term);
        self.role = Role::Primary(Primary::default());
    }

    /// Call this once a majority of the voters has voted for the [ballot](Shard::ballot). In quorum
    /// mode, the caller must then append the term's no-op entry to the log before any write.
    pub fn win(&mut self) {
        let Role::Candidate(candidate) = self.role.clone() else {
            panic!("only a candidate has a ballot");
        };
        // The ballot has already waited for the leases, so the time no longer matters.
        assert!(self.has_promises(&candidate, u64::MAX), "votes do not replace promises");
        let Candidate { term, options, .. } = candidate;

        self.term = Some(term);
        self.role = Role::Primary(Primary::default());
        self.confirmed_max = self.position;
        self.restored = None;
        self.grant = None;

        let config = &self.saved.config;
        // A shard that has never been in quorum mode, and is not entering it, has no membership.
        if *config == JointConfig::default() && options.quorum.is_none() {
            return;
        }

        let mut is_voted = options.quorum.is_some() || config.members.is_voted;
        let mut current = options.quorum.unwrap_or_else(|| config.members.current.clone());
        // The primary must be a member. An election by all members does not wait for leases to
        // expire, which is only safe if the lease holder is among those that promised.
        if !current.is_empty() && current.members.insert(self.me) {
            is_voted = false;
        }

        // Any other known quorum may have committed writes, so it stays as a former quorum.
        let mut former: Vec<Quorum<Id>> = Vec::new();
        for quorum in config.electing() {
            if !quorum.is_empty() && *quorum != current && !former.contains(quorum) {
                former.push(quorum.clone());
            }
        }

        let version = Some(MembershipVersion { term, number: 0 });
        self.set_members(Membership { version, current, former, is_voted });
    }
}
