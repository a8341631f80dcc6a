//! The plain data that leaves a node: in nodes.conf, in the log, and on the bus.

use std::collections::BTreeMap;

use base::bounds;
use serde::{Deserialize, Deserializer, Serialize};

use super::ranges::Ranges;

/// One step in the history of a slot. The fields are compared in their order, and the greater
/// version wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version<Id> {
    /// Each force raises this number, and no election or move does. The number starts at a config
    /// epoch, so it can be compared with the claims of foreign nodes.
    #[serde(deserialize_with = "bounds::epoch")]
    pub forces: u64,
    /// The greatest term in which a version of this history was written.
    #[serde(deserialize_with = "bounds::epoch")]
    pub epoch: u64,
    /// The number of versions before this one.
    #[serde(deserialize_with = "bounds::counter")]
    pub count: u64,
    /// The shard that the slot belongs to.
    pub owner: Id,
    /// Whether the owner has the keys yet.
    pub kind: Kind<Id>,
    /// The `forces` of the last merge in this history, or 0.
    #[serde(deserialize_with = "bounds::epoch")]
    pub merged: u64,
}

/// What a [`Version`] says about its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind<Id> {
    /// The owner is to have the slot. Nobody serves the slot yet.
    Give {
        /// The source of the move, which keeps its keys until the owner releases them. `None` if
        /// no move has ended, for example if a search gives the slot back.
        keeper: Option<Id>,
    },
    /// The owner has the keys, and serves them.
    Take,
    /// A foreign primary serves the slot. The version is made from its heartbeat.
    Claim,
}

impl<Id: Copy> Version<Id> {
    /// A version without a history.
    pub fn first(config_epoch: u64, owner: Id, kind: Kind<Id>) -> Self {
        Version { forces: config_epoch, epoch: 0, count: 0, owner, kind, merged: 0 }
    }

    /// The version after this one, written in `term`.
    pub(super) fn next(&self, term: u64, owner: Id, kind: Kind<Id>) -> Self {
        let (epoch, count) = (self.epoch.max(term), self.count.saturating_add(1));
        Version { epoch, count, owner, kind, ..*self }
    }

    /// Whether a merge may lie between this stamp and `other`, in either history. Two merges that
    /// did not know of each other may have the same number.
    pub fn is_split_from(&self, other: &Self) -> bool {
        self.merged != other.merged || self.merged > 0 && self.merged == self.forces
    }

    /// The keeper that this version names. Only a give can name one.
    pub fn keeper(&self) -> Option<Id> {
        match self.kind {
            Kind::Give { keeper } => keeper,
            Kind::Take | Kind::Claim => None,
        }
    }
}

/// The epoch of the newest term of each shard that has had an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Terms<Id>(pub BTreeMap<Id, u64>);

impl<'de, Id: Deserialize<'de> + Ord> Deserialize<'de> for Terms<Id> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Epoch(#[serde(deserialize_with = "bounds::epoch")] u64);
        let terms = BTreeMap::<Id, Epoch>::deserialize(input)?;
        Ok(Terms(terms.into_iter().map(|(shard, Epoch(epoch))| (shard, epoch)).collect()))
    }
}

impl<Id: Ord> Terms<Id> {
    /// The term of a shard is 0 before its first election.
    pub fn of(&self, shard: Id) -> u64 {
        self.0.get(&shard).copied().unwrap_or(0)
    }
}

// ---- the log

/// An entry of the log replaces the records of some slots. A snapshot has one for all slots.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone"
))]
pub struct Entry<Id> {
    /// The terms that the writer knew. A successor must pass them on with the versions.
    pub terms: Terms<Id>,
    /// The new records.
    pub records: Ranges<Record<Id>>,
}

/// What the log of a shard says about a slot. A record is always as old as the keys beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record<Id> {
    /// The last version that the shard has written, or under which it has given up its keys.
    pub version: Option<Version<Id>>,
    /// What the keys of the slot are in this shard.
    pub keys: Keys<Id>,
}

/// What the keys of a slot are in one shard. Each state may have no keys at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keys<Id> {
    /// Nothing is known. Keys may come from a foreign primary, or from an import that was closed.
    Unstamped,
    /// The keys are to be deleted, unless a running atomic migration is bringing them.
    Discarded,
    /// The keys have come one by one, and may exist nowhere else.
    Importing {
        /// The shard that the operator has named as the source.
        from: Id,
    },
    /// The shard serves the keys, or keeps them hidden.
    Stamped {
        /// The take under which the shard last served the keys. The newer copy has the greater one.
        stamp: Version<Id>,
        /// The target, while the keys leave one by one. After DELSLOTS it is this shard itself, so
        /// that a force of another shard spares the keys.
        migrating_to: Option<Id>,
        /// The move that has brought all these keys to another shard, if there was one.
        moved: Option<Move>,
    },
}

/// The kind of a move that has ended with a give.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Move {
    /// The keeper has no keys left.
    KeyByKey,
    /// The keeper has a whole copy.
    Atomic,
}

impl<Id: Copy + Ord> Record<Id> {
    /// Whether the log of `shard` can have this record. Check that for records from outside.
    pub fn is_possible_in(&self, shard: Id) -> bool {
        self.stamp().is_none_or(|stamp| {
            stamp.owner == shard && stamp.kind == Kind::Take && Some(stamp) <= self.version
        })
    }
}

impl<Id: Copy> Record<Id> {
    /// The record of a slot that the log does not mention.
    pub const EMPTY: Self = Record { version: None, keys: Keys::Unstamped };

    /// The stamp of the shard's copy, if the shard has one.
    pub fn stamp(&self) -> Option<Version<Id>> {
        match self.keys {
            Keys::Stamped { stamp, .. } => Some(stamp),
            Keys::Unstamped | Keys::Discarded | Keys::Importing { .. } => None,
        }
    }

    /// The target, if the keys leave one by one.
    pub fn migrating_to(&self) -> Option<Id> {
        match self.keys {
            Keys::Stamped { migrating_to, .. } => migrating_to,
            Keys::Unstamped | Keys::Discarded | Keys::Importing { .. } => None,
        }
    }
}

// ---- nodes.conf

/// What a node keeps in nodes.conf.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone"
))]
pub struct Saved<Id> {
    /// The terms and the committed versions that the node knows.
    pub map: Gossip<Id>,
    /// The slots that the node routes differently from the map.
    pub views: Ranges<View<Id>>,
    /// The shards that no longer exist.
    pub ended: BTreeMap<Id, End>,
}

impl<Id> Default for Saved<Id> {
    fn default() -> Self {
        let map = Gossip { terms: Terms(BTreeMap::new()), versions: Ranges::default() };
        Saved { map, views: Ranges::default(), ended: BTreeMap::new() }
    }
}

/// What only this node shows to its clients. Gossip does not carry a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View<Id> {
    /// DELSLOTS has left the slot without an owner.
    Unassigned,
    /// SETSLOT NODE has named another shard than the owner.
    Assigned(Id),
    /// The foreign primary of the owner does not claim the slot. Requests still go there.
    Unclaimed,
}

/// Why a shard no longer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// This node was the last primary of the shard, and has joined another shard.
    Left,
    /// Another node was the last primary, and has joined another shard.
    Dissolved,
    /// No node answers for the shard, because all are forgotten or reset.
    Forgotten,
}

// ---- the bus

/// The map, or the part of it for some slots.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone"
))]
pub struct Gossip<Id> {
    /// All terms that the sender knows.
    pub terms: Terms<Id>,
    /// Committed versions.
    pub versions: Ranges<Version<Id>>,
}

/// Questions or answers between the primaries of two shards. A message may be lost, repeated or
/// late.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord, T: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone, T: Deserialize<'de> + PartialEq + Clone"
))]
pub struct Message<Id, T> {
    /// The sender's versions of the slots in question. The body counts only for these versions.
    pub gossip: Gossip<Id>,
    /// Names the process that asks. An answer repeats the nonce of its question.
    pub nonce: u64,
    /// An answer leaves out the slots for which the sender cannot answer yet.
    pub body: Ranges<T>,
}

/// A question about a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question<Id> {
    /// From a search to each shard: which copy do you have?
    Search,
    /// To the owner: may I delete my copy, which has this stamp?
    Release(Version<Id>),
    /// From an importing shard to the owner: give me the slot.
    Demand,
}

/// An answer to a [`Question`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer<Id> {
    /// To [`Question::Search`].
    Found {
        /// `None` if the shard has no copy.
        stamp: Option<Version<Id>>,
        /// Whether the copy has keys, or is the whole copy of an atomic move. Another copy only
        /// shows that the keys of older copies are outdated.
        wants_slot: bool,
    },
    /// To [`Question::Release`].
    Delete,
    /// To [`Question::Release`]: the owner migrates the slot to the asker, so it may lack keys.
    Split,
    /// To [`Question::Demand`]: keys are left, or the slot is moving to a third shard.
    Refused,
}
