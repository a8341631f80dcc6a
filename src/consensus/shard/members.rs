//! The members of a shard, and the groups of members that commit and elect.

use std::collections::BTreeSet;
use std::fmt;

use base::bounds;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::{Term, VOTERS_MIN};

/// The most members that a peer or a file may name. The work for a commit grows with the square of
/// this number.
const MEMBERS_MAX: usize = 1000;

/// A value of `min-replicas-to-ack`: how N follows from the number of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Acks {
    /// N is at least this number. 0 means that a shard has no members.
    #[serde(rename = "wanted_acks")]
    pub least: usize,
    /// Whether N grows, so that the primary and N members are always a majority.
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

    /// The N for a list of this length. Members that are down count, too.
    pub fn for_members(self, count: usize) -> usize {
        if self.is_majority { self.least.max(count / 2) } else { self.least }
    }

    /// The weakest value that keeps the promises of both, for any number of members.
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

/// A list of members, and how many of them a write needs. The empty list needs nobody.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Quorum<Id: Ord> {
    pub members: BTreeSet<Id>,
    /// N: a write is committed when N + 1 members have it.
    pub acks: usize,
    /// The N that the shard should have. It exceeds `acks` while the members are too few. No rule
    /// of the protocol reads it. The list carries it, so that the next primary knows it.
    #[serde(flatten)]
    pub wanted: Acks,
}

/// Limits `acks` by the other fields, so that no peer can name an impossible number.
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
    /// With too few members for `wanted`, all members are needed.
    pub fn new(members: BTreeSet<Id>, wanted: Acks) -> Self {
        let acks = wanted.for_members(members.len()).min(members.len().saturating_sub(1));
        Quorum { members, acks, wanted }
    }

    /// The N that these members should have.
    pub fn wanted_acks(&self) -> usize {
        self.wanted.for_members(self.members.len())
    }
}

impl<Id: Copy + Ord> Quorum<Id> {
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether the members are enough to be the voters.
    pub fn has_own_voters(&self) -> bool {
        self.members.len() >= VOTERS_MIN
    }

    /// How many members may be down, the primary among them, while the others elect and commit.
    pub fn spare_members(&self) -> usize {
        self.acks.min(self.members.len().saturating_sub(self.acks + 1))
    }

    /// Whether the voters must know the quorum `next` before it replaces this one. Until they do,
    /// a candidate may ask this quorum, so at most N of its members may lose their state. The
    /// primaries must also know the first list with its own voters, because they get no later one.
    pub(super) fn needs_votes_for(&self, next: &Quorum<Id>) -> bool {
        let keeps_all = self.members.is_subset(&next.members) && next.acks <= self.acks;
        let keeps_voters = self.has_own_voters() == next.has_own_voters();
        !next.is_empty() && (self.is_empty() || !keeps_all || !keeps_voters)
    }

    /// The greatest value that N + 1 members have reached.
    pub(super) fn reached(&self, value: impl Fn(Id) -> u64) -> u64 {
        let values = || self.members.iter().map(|&member| value(member));
        let is_reached = |&wanted: &u64| values().filter(|&it| it >= wanted).count() > self.acks;
        if self.is_empty() { u64::MAX } else { values().filter(is_reached).max().unwrap_or(0) }
    }

    /// Whether promises elect a candidate. `promise` returns `None` for a member without a promise,
    /// and otherwise whether the member is complete.
    pub(super) fn elects(&self, promise: impl Fn(Id) -> Option<bool>) -> bool {
        let promises = || self.members.iter().map(|&member| promise(member));
        let complete = promises().filter(|&it| it == Some(true)).count();
        complete + self.acks >= self.members.len() || promises().all(|it| it.is_some())
    }
}

/// The age of a list of members: the term whose primary has made it, and its number in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version<Id> {
    pub term: Term<Id>,
    #[serde(deserialize_with = "bounds::counter")]
    pub number: u64,
}

/// The quorums that a primary has put into force.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Members<Id: Ord> {
    /// `None` if the shard has never had members.
    pub version: Option<Version<Id>>,
    pub current: Quorum<Id>,
    /// While the members change: the quorums that may have writes which `current` lacks.
    pub former: Vec<Quorum<Id>>,
    /// Whether the voters know `current`. Then commits do not need `former`.
    pub is_voted: bool,
}

impl<Id: Ord> Default for Members<Id> {
    fn default() -> Self {
        Members { version: None, current: Quorum::default(), former: Vec::new(), is_voted: false }
    }
}

impl<Id: Copy + Ord> Members<Id> {
    /// Whether commits and elections need no member.
    pub fn is_empty(&self) -> bool {
        self.electing().all(Quorum::is_empty)
    }

    /// The quorums that an election needs.
    pub fn electing(&self) -> impl Iterator<Item = &Quorum<Id>> {
        std::iter::once(&self.current).chain(&self.former)
    }

    /// The greatest value that all quorums for a commit have reached.
    pub(super) fn reached(&self, value: impl Fn(Id) -> u64) -> u64 {
        let current = self.current.reached(&value);
        if self.is_voted {
            return current;
        }
        self.former.iter().fold(current, |min, quorum| min.min(quorum.reached(&value)))
    }
}

/// A quorum with which a candidate has asked for votes. The candidate may have won.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal<Id: Ord> {
    pub term: Term<Id>,
    pub quorum: Quorum<Id>,
}

/// All quorums that may have committed writes, as far as a member or a voter knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lists<Id: Ord> {
    pub members: Members<Id>,
    /// The proposals of terms after that of `members`.
    pub proposals: Vec<Proposal<Id>>,
}

impl<Id: Ord> Default for Lists<Id> {
    fn default() -> Self {
        Lists { members: Members::default(), proposals: Vec::new() }
    }
}

impl<Id: Copy + Ord> Lists<Id> {
    /// Whether an election needs no member.
    pub fn is_empty(&self) -> bool {
        self.electing().all(Quorum::is_empty)
    }

    /// The quorums that an election needs.
    pub fn electing(&self) -> impl Iterator<Item = &Quorum<Id>> {
        self.members.electing().chain(self.proposals.iter().map(|proposal| &proposal.quorum))
    }

    pub fn contains(&self, node: Id) -> bool {
        self.electing().any(|quorum| quorum.members.contains(&node))
    }

    pub fn newest_term(&self) -> Option<Term<Id>> {
        let proposed = self.proposals.iter().map(|proposal| proposal.term).max();
        proposed.max(self.members.version.map(|version| version.term))
    }

    /// Takes newer members. Their primary has respected the proposals of all earlier terms.
    pub(super) fn set_members(&mut self, members: Members<Id>) {
        let term = members.version.map(|version| version.term);
        self.proposals.retain(|proposal| Some(proposal.term) > term);
        self.members = members;
    }

    /// Whether these lists know all that a proposal may have changed.
    pub(super) fn covers(&self, Proposal { term, quorum }: &Proposal<Id>) -> bool {
        self.members.version.is_some_and(|version| version.term >= *term)
            || self.proposals.iter().any(|known| known.quorum == *quorum && known.term >= *term)
    }

    /// Each quorum is listed once, with the last term in which it was proposed.
    pub(super) fn add_proposal(&mut self, proposal: Proposal<Id>) {
        if !self.covers(&proposal) {
            self.proposals.retain(|known| known.quorum != proposal.quorum);
            self.proposals.push(proposal);
        }
    }

    /// Adds what other lists know.
    pub(super) fn merge(&mut self, other: &Lists<Id>) {
        if other.members.version > self.members.version {
            self.set_members(other.members.clone());
        }
        other.proposals.iter().for_each(|proposal| self.add_proposal(proposal.clone()));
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
    fn a_majority_can_spare_any_minority() {
        for count in 2..10usize {
            let quorum = Quorum::new((0..count).collect(), Acks::MAJORITY);
            assert_eq!((quorum.acks, quorum.spare_members()), (count / 2, (count - 1) / 2));
        }
    }
}
