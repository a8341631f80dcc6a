//! Quorums and configurations: which members a commit or an election needs.
//!
//! A [`Quorum`] is a set of members together with N. A [`Membership`] is what a primary has
//! installed: one quorum, or several during a change. A [`JointConfig`] adds the quorums that
//! candidates have proposed since then.
//!
//! N is the number of members besides the primary that must have a write before it is committed
//! (`min-replicas-to-ack`). A `Quorum` is therefore the whole set with its commit rule, not a
//! majority of it. The [parent module](super) explains promises, voters and the numbered
//! invariants.

use std::collections::BTreeSet;
use std::fmt;

use base::bounds;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::{Term, VOTERS_MIN};

/// The largest quorum that is accepted from a peer or a file. Computing the commit point takes time
/// quadratic in the number of members.
const MEMBERS_MAX: usize = 1000;

/// A value of `min-replicas-to-ack`, which determines N from the number of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Acks {
    /// The minimum for N. 0 turns quorum mode off.
    #[serde(rename = "wanted_acks")]
    pub least: usize,
    /// Whether N grows with the shard, so that the primary and N members always form a majority.
    pub is_majority: bool,
}

impl Acks {
    pub const MAJORITY: Acks = Acks { least: 1, is_majority: true };

    pub const fn fixed(acks: usize) -> Acks {
        Acks { least: acks, is_majority: false }
    }

    #[inline]
    pub fn is_on(self) -> bool {
        self.least > 0
    }

    /// Returns N for a quorum of `count` members, including members that are down.
    pub fn for_members(self, count: usize) -> usize {
        if self.is_majority { self.least.max(count / 2) } else { self.least }
    }

    /// Returns the weakest setting that provides the guarantees of both, for any number of members.
    pub fn union(self, other: Acks) -> Acks {
        Acks {
            least: self.least.max(other.least),
            is_majority: self.is_majority || other.is_majority,
        }
    }
}

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Acks::MAJORITY => f.write_str("majority"),
            Acks { least, is_majority: true } => write!(f, "majority (at least {least})"),
            Acks { least, is_majority: false } => write!(f, "{least}"),
        }
    }
}

/// A set of members, and how many of them must have a write before it is committed. The empty
/// quorum is always satisfied.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Quorum<Id: Ord> {
    pub members: BTreeSet<Id>,
    /// N: a write is committed when N + 1 members have it.
    pub acks: usize,
    /// The configured N, which exceeds `acks` while there are too few members. The protocol never
    /// reads it. It is stored here so that the next primary inherits the setting.
    #[serde(flatten)]
    pub wanted: Acks,
}

/// Clamps `acks` to what the other fields allow, so that a peer cannot send an unsatisfiable
/// quorum.
impl<'de, Id: Ord + Deserialize<'de>> Deserialize<'de> for Quorum<Id> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Fields<Id: Ord> {
            members: BTreeSet<Id>,
            acks: Option<usize>,
            wanted_acks: usize,
            #[serde(default)]
            is_majority: bool,
        }

        let Fields { members, acks, wanted_acks, is_majority } = Fields::deserialize(input)?;
        if members.len() > MEMBERS_MAX {
            return Err(de::Error::custom("too many members"));
        }

        let full = Quorum::new(members, Acks { least: wanted_acks, is_majority });
        Ok(Quorum { acks: full.acks.min(acks.unwrap_or(full.acks)), ..full })
    }
}

impl<Id: Ord> Default for Quorum<Id> {
    fn default() -> Self {
        Quorum::new(BTreeSet::new(), Acks::default())
    }
}

impl<Id: Ord> Quorum<Id> {
    /// Creates a quorum. If there are too few members for `wanted`, a commit needs all of them.
    pub fn new(members: BTreeSet<Id>, wanted: Acks) -> Self {
        let acks = wanted.for_members(members.len()).min(members.len().saturating_sub(1));
        Quorum { members, acks, wanted }
    }

    /// The configured N for this number of members.
    pub fn wanted_acks(&self) -> usize {
        self.wanted.for_members(self.members.len())
    }
}

impl<Id: Copy + Ord> Quorum<Id> {
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether there are enough members to vote among themselves, without the cluster's primaries.
    pub fn has_own_voters(&self) -> bool {
        self.members.len() >= VOTERS_MIN
    }

    /// How many members, including the primary, can be down while the rest can still elect a
    /// primary and commit.
    pub fn tolerated_failures(&self) -> usize {
        self.acks.min(self.members.len().saturating_sub(self.acks + 1))
    }

    /// Whether replacing this quorum with `next` requires an election, so that the voters learn of
    /// `next` first.
    ///
    /// Until they do, a candidate may still rely on this quorum, so at most N of its members may
    /// lose their state. The cluster's primaries must also learn of the first quorum that has its
    /// own voters, because they never see a later one.
    pub(super) fn needs_votes_for(&self, next: &Quorum<Id>) -> bool {
        let keeps_all = self.members.is_subset(&next.members) && next.acks <= self.acks;
        let keeps_voters = self.has_own_voters() == next.has_own_voters();
        !next.is_empty() && (self.is_empty() || !keeps_all || !keeps_voters)
    }

    /// Returns the highest value that at least N + 1 members have reached.
    ///
    /// With acknowledged offsets as the values, this is the commit point. With lease expiry times,
    /// it is the end of the primary's lease.
    pub(super) fn reached(&self, value: impl Fn(Id) -> u64) -> u64 {
        if self.is_empty() {
            return u64::MAX;
        }

        let values = || self.members.iter().map(|&member| value(member));
        let has_quorum =
            |&target: &u64| values().filter(|&other| other >= target).count() > self.acks;
        values().filter(has_quorum).max().unwrap_or(0)
    }

    /// Whether a candidate has enough promises (invariants 4 and 5). `promise` returns `None` for a
    /// member that has not promised, and otherwise whether that member is complete.
    ///
    /// A member is complete if it has every write that it may have acknowledged. Promises from all
    /// but N members suffice if those are complete, because such a set overlaps the N + 1 members
    /// that have any committed write. Otherwise all members must promise.
    pub(super) fn elects(&self, promise: impl Fn(Id) -> Option<bool>) -> bool {
        let promises = || self.members.iter().map(|&member| promise(member));
        let complete = promises().filter(|&answer| answer == Some(true)).count();
        complete + self.acks >= self.members.len() || promises().all(|answer| answer.is_some())
    }
}

/// Orders memberships: first by the term whose primary installed them, then by their sequence
/// number within that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MembershipVersion<Id> {
    pub term: Term<Id>,
    #[serde(deserialize_with = "bounds::counter")]
    pub number: u64,
}

/// The quorums that a primary has installed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership<Id: Ord> {
    /// `None` if the shard has never been in quorum mode.
    pub version: Option<MembershipVersion<Id>>,
    /// The newest quorum. During a membership change, it is the goal of the change.
    pub current: Quorum<Id>,
    /// During a membership change, the previous quorums. They may have writes that `current` lacks.
    pub former: Vec<Quorum<Id>>,
    /// Whether the voters know about `current`. If so, commits no longer need `former`.
    pub is_voted: bool,
}

impl<Id: Ord> Default for Membership<Id> {
    fn default() -> Self {
        Membership {
            version: None,
            current: Quorum::default(),
            former: Vec::new(),
            is_voted: false,
        }
    }
}

impl<Id: Copy + Ord> Membership<Id> {
    /// Whether all quorums are empty, so that neither commits nor elections need any member.
    pub fn is_empty(&self) -> bool {
        self.current.is_empty() && self.former.iter().all(Quorum::is_empty)
    }

    /// The quorums that must all be satisfied to win an election.
    pub fn electing(&self) -> impl Iterator<Item = &Quorum<Id>> {
        std::iter::once(&self.current).chain(&self.former)
    }

    /// Returns the highest value reached by every quorum that a commit needs.
    pub(super) fn reached(&self, value: impl Fn(Id) -> u64) -> u64 {
        let current = self.current.reached(&value);
        if self.is_voted {
            return current;
        }
        self.former.iter().fold(current, |min, quorum| min.min(quorum.reached(&value)))
    }
}

/// A quorum that a candidate has proposed in its ballot. The candidate may have won without this
/// node hearing of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QuorumProposal<Id: Ord> {
    pub term: Term<Id>,
    pub quorum: Quorum<Id>,
}

/// Every quorum that may have committed writes, as far as one member or voter knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JointConfig<Id: Ord> {
    pub members: Membership<Id>,
    /// Proposals from terms later than that of `members`.
    pub proposals: Vec<QuorumProposal<Id>>,
}

impl<Id: Ord> Default for JointConfig<Id> {
    fn default() -> Self {
        JointConfig { members: Membership::default(), proposals: Vec::new() }
    }
}

impl<Id: Copy + Ord> JointConfig<Id> {
    /// Whether all quorums are empty, so that an election needs no promises.
    pub fn is_empty(&self) -> bool {
        // Every event-loop iteration asks this, and the iterator of `electing` is much slower.
        self.members.is_empty() && self.proposals.iter().all(|proposal| proposal.quorum.is_empty())
    }

    /// The quorums that must all be satisfied to win an election.
    pub fn electing(&self) -> impl Iterator<Item = &Quorum<Id>> {
        self.members.electing().chain(self.proposals.iter().map(|proposal| &proposal.quorum))
    }

    /// Whether `node` is a member of any of the quorums.
    pub fn contains(&self, node: Id) -> bool {
        self.electing().any(|quorum| quorum.members.contains(&node))
    }

    /// The latest term in which any of the quorums was installed or proposed.
    pub fn newest_term(&self) -> Option<Term<Id>> {
        let proposed = self.proposals.iter().map(|proposal| proposal.term).max();
        proposed.max(self.members.version.map(|version| version.term))
    }

    /// Adopts a newer membership. Proposals up to its term are dropped, because the primary that
    /// installed it has already taken them into account.
    pub(super) fn set_members(&mut self, members: Membership<Id>) {
        let term = members.version.map(|version| version.term);
        self.proposals.retain(|proposal| Some(proposal.term) > term);
        self.members = members;
    }

    /// Whether this configuration already accounts for everything that a proposal may have changed.
    pub(super) fn covers(&self, QuorumProposal { term, quorum }: &QuorumProposal<Id>) -> bool {
        self.members.version.is_some_and(|version| version.term >= *term)
            || self.proposals.iter().any(|known| known.quorum == *quorum && known.term >= *term)
    }

    /// Records a proposal. Each quorum is kept only once, with the last term in which it was
    /// proposed.
    pub(super) fn add_proposal(&mut self, proposal: QuorumProposal<Id>) {
        if !self.covers(&proposal) {
            self.proposals.retain(|known| known.quorum != proposal.quorum);
            self.proposals.push(proposal);
        }
    }

    /// Adds everything that `other` knows and this configuration does not.
    pub(super) fn merge(&mut self, other: &JointConfig<Id>) {
        if other.members.version > self.members.version {
            self.set_members(other.members.clone());
        }
        for proposal in &other.proposals {
            self.add_proposal(proposal.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_with_too_few_members_needs_all_of_them() {
        let quorum = Quorum::new([10u8, 20, 30].into(), Acks::fixed(5));
        assert_eq!((quorum.acks, quorum.reached(u64::from)), (2, 10));
        assert_eq!(quorum.wanted_acks(), 5);
    }

    #[test]
    fn a_majority_tolerates_the_failure_of_any_minority() {
        for count in 2..10usize {
            let quorum = Quorum::new((0..count).collect(), Acks::MAJORITY);
            assert_eq!((quorum.acks, quorum.tolerated_failures()), (count / 2, (count - 1) / 2));
        }
    }
}
