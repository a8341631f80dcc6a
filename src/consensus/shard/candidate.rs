//! An election, as the candidate sees it: it collects the promises of members, then asks the voters
//! with a [`Ballot`], and wins with their majority.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Ballot, Lists, Members, Position, Primary, Quorum, Role, Saved, Shard, Status, Term, Version,
};

/// What a candidate stands for.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Demand<Id: Ord> {
    /// Members that replace the present ones, which need not be able to commit.
    pub quorum: Option<Quorum<Id>>,
    /// Whether the candidate needs no promises. This may lose committed writes.
    pub is_forced: bool,
}

impl<Id: Ord> Default for Demand<Id> {
    fn default() -> Self {
        Demand { quorum: None, is_forced: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidate<Id: Ord> {
    term: Term<Id>,
    demand: Demand<Id>,
    promises: BTreeMap<Id, Promise<Id>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Promise<Id> {
    is_complete: bool,
    /// A node that has left the shard no longer knows its lists.
    has_left: bool,
    /// The primary that has a lease from the member, and the end of it on the candidate's clock.
    lease: Option<(Id, u64)>,
}

impl<Id: Copy + Ord> Candidate<Id> {
    /// `position` is that of the candidate.
    pub(super) fn on_status(
        &mut self,
        from: Id,
        status: &Status<Id>,
        position: Option<Position<Id>>,
        now_ms: u64,
    ) {
        // A member may have loaded other data since its promise.
        let is_behind = status.position.is_some() && status.position <= position;
        if status.promised == Some(self.term) && is_behind {
            let lease = status.grant.map(|it| (it.term.primary, now_ms.saturating_add(it.ms)));
            let promise = Promise { is_complete: status.is_complete, has_left: false, lease };
            let known = self.promises.entry(from).or_insert(promise);
            if promise.is_complete && !known.is_complete {
                *known = promise;
            }
        }
    }

    /// For [`Quorum::elects`]. A promise does not count while another primary may use its lease.
    fn promise(&self, member: Id, now_ms: u64) -> Option<bool> {
        let Promise { is_complete, lease, .. } = *self.promises.get(&member)?;
        let has_ended = |(holder, end_ms)| now_ms >= end_ms || self.promises.contains_key(&holder);
        lease.is_none_or(has_ended).then_some(is_complete)
    }
}

impl<Id: Copy + Ord> Shard<Id> {
    /// Begins an election. A primary gives up its term. `epoch` must be greater than the epochs of
    /// all terms that this member knows, and the member must have a position.
    pub fn stand(&mut self, epoch: u64, demand: Demand<Id>, now_ms: u64) {
        let term = Term { epoch, primary: self.me };
        assert!(Some(term) > self.saved.promised.max(self.term) && self.position.is_some());
        let lease = self.grant_left(now_ms).map(|it| (it.term.primary, now_ms + it.ms));
        let own = Promise { is_complete: self.is_complete(), has_left: false, lease };
        let promises = [(self.me, own)].into();
        self.change().promised = Some(term);
        self.role = Role::Candidate(Candidate { term, demand, promises });
    }

    /// A node that has left the shard has no data, and confirms nothing. This is its answer to the
    /// candidate's status in `term`.
    pub fn on_stranger(&mut self, node: Id, term: Term<Id>) {
        if let Role::Candidate(candidate) = &mut self.role
            && candidate.term == term
        {
            let promise = Promise { is_complete: false, has_left: true, lease: None };
            candidate.promises.entry(node).or_insert(promise);
        }
    }

    /// Whether `node` has told this candidate that it has left the shard.
    pub(super) fn is_stranger(&self, node: Id) -> bool {
        let Role::Candidate(candidate) = &self.role else { return false };
        candidate.promises.get(&node).is_some_and(|promise| promise.has_left)
    }

    /// The request for the voters. `None` unless this member is a candidate with enough promises.
    pub fn ballot(&self, now_ms: u64) -> Option<Ballot<Id>> {
        let Role::Candidate(candidate) = &self.role else { return None };
        let has_departed = |member| self.saved.departed.contains(&member).then_some(false);
        let promise = |member| candidate.promise(member, now_ms).or_else(|| has_departed(member));
        let is_elected = self.saved.lists.electing().all(|quorum| quorum.elects(promise));
        (!self.is_dirty && (is_elected || candidate.demand.is_forced)).then(|| Ballot {
            term: candidate.term,
            lists: self.saved.lists.clone(),
            demand: candidate.demand.clone(),
        })
    }

    /// Whether this candidate must rely on the voters to know all lists. A newer list comes from a
    /// member of an older one, so it need not if all members have promised.
    pub fn relies_on_voters(&self) -> bool {
        let Role::Candidate(Candidate { promises, demand, .. }) = &self.role else { return false };
        let mut members = self.saved.lists.electing().flat_map(|quorum| &quorum.members);
        !demand.is_forced && members.any(|it| promises.get(it).is_none_or(|it| it.has_left))
    }

    /// A voter has refused, and knows these lists. If they are news, the election ends.
    pub fn on_refusal(&mut self, lists: &Lists<Id>) {
        let mut merged = self.saved.lists.clone();
        merged.merge(lists);
        if merged == self.saved.lists {
            return;
        }
        // Another candidate may have listed a node after its return. This member has not proposed
        // a node since its departure.
        let mut of_others = merged.clone();
        of_others.proposals.retain(|proposal| proposal.term.primary != self.me);
        let Saved { lists, departed, .. } = self.change();
        departed.retain(|&node| lists.contains(node) || !of_others.contains(node));
        *lists = merged;
        self.step_down();
    }

    /// Call this when this member votes for another one in place of voters that have lost their
    /// volumes. They may have voted for a proposal of this member, which nobody else knows now.
    pub fn end_candidacy(&mut self) {
        if self.is_candidate() {
            self.step_down();
        }
    }

    /// Continues a term that this node has won and forgotten. The shard must have no members, so
    /// that nobody relies on the promises of this node.
    pub fn resume(&mut self, term: Term<Id>) {
        assert!(term.primary == self.me && self.saved.lists.is_empty());
        self.change().promised = Some(term);
        (self.term, self.role) = (Some(term), Role::Primary(Primary::default()));
    }

    /// Call this when the majority of the voters has voted for the [ballot](Shard::ballot). If the
    /// shard has members, the caller must append the mark of the term to the log before any write.
    pub fn win(&mut self) {
        let Role::Candidate(Candidate { term, demand, .. }) = self.role.clone() else {
            panic!("only a candidate has a ballot");
        };
        (self.term, self.role) = (Some(term), Role::Primary(Primary::default()));
        (self.confirmed_max, self.restored, self.grant) = (self.position, None, None);
        let lists = &self.saved.lists;
        if *lists == Lists::default() && demand.quorum.is_none() {
            return;
        }
        let mut is_voted = demand.quorum.is_some() || lists.members.is_voted;
        let mut current = demand.quorum.unwrap_or_else(|| lists.members.current.clone());
        // An election by all members does not wait for a lease, so it must include the primary.
        if !current.is_empty() && current.members.insert(self.me) {
            is_voted = false;
        }
        let mut former: Vec<Quorum<Id>> = Vec::new();
        for quorum in lists.electing() {
            if !quorum.is_empty() && *quorum != current && !former.contains(quorum) {
                former.push(quorum.clone());
            }
        }
        let version = Some(Version { term, number: 0 });
        self.set_members(Members { version, current, former, is_voted });
    }
}
