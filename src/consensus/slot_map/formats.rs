//! The types that are serialized: to nodes.conf, to the shard's log and on the cluster bus. Their
//! serialized names are part of these formats, and must not change.
//!
//! A slot changes hands in two versions: an *offer* names the new owner, which then writes an
//! *accept*. A *forced assignment* is an accept without an offer. It is a *merge* if it comes from
//! ADDSLOTS on a node that has keys in the slot, while other nodes may have the rest. A *foreign*
//! node runs Redis or Valkey. The [parent module](super) has the details and the numbered
//! invariants.

use std::collections::BTreeMap;

use base::bounds;
use base::sort::CollectByInserting;
use serde::{Deserialize, Deserializer, Serialize};

use super::ranges::RangeMap;

/// One step in the ownership history of a slot. Versions are compared field by field, in
/// declaration order, and the higher one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotVersion<Id> {
    /// Raised by every forced assignment, but never by an election or a migration. It starts at a
    /// config epoch, so that it can be compared with the claims of foreign nodes.
    #[serde(deserialize_with = "bounds::epoch")]
    #[serde(rename = "forces")]
    pub force_epoch: u64,
    /// The highest term in which any version in this history was written.
    #[serde(deserialize_with = "bounds::epoch")]
    pub epoch: u64,
    /// The number of versions before this one.
    #[serde(deserialize_with = "bounds::counter")]
    pub count: u64,
    /// The shard that owns the slot.
    pub owner: Id,
    /// Whether the owner has the keys yet.
    pub kind: VersionKind<Id>,
    /// The `force_epoch` of the last merge in this history, or 0 if there was none.
    #[serde(deserialize_with = "bounds::epoch")]
    pub merged: u64,
}

/// What a [`SlotVersion`] says about its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionKind<Id> {
    /// The slot has been offered to the owner. Nobody serves it yet.
    #[serde(rename = "give")]
    TransferOffer {
        /// The migration source, which keeps its keys until the owner releases them. `None` if the
        /// offer does not end a migration, for example when recovery hands the slot back.
        #[serde(rename = "keeper")]
        source: Option<Id>,
    },
    /// The owner has the keys and serves them.
    #[serde(rename = "take")]
    TransferAccept,
    /// A foreign primary serves the slot. The version is derived from its heartbeat.
    Claim,
}

impl<Id: Copy> SlotVersion<Id> {
    /// The first version in a slot's history.
    pub fn first(config_epoch: u64, owner: Id, kind: VersionKind<Id>) -> Self {
        SlotVersion { force_epoch: config_epoch, epoch: 0, count: 0, owner, kind, merged: 0 }
    }

    /// The version after this one, written in `term`.
    pub(super) fn next(&self, term: u64, owner: Id, kind: VersionKind<Id>) -> Self {
        let epoch = self.epoch.max(term);
        let count = self.count.saturating_add(1);
        SlotVersion { epoch, count, owner, kind, ..*self }
    }

    /// Whether a copy that was last served under this version may have keys that the owner of
    /// `other` lacks, because a merge may lie between the two versions.
    ///
    /// That is so if their last merges differ. Equal values do not rule it out while no forced
    /// assignment has followed the merge, because two independent merges can have the same force
    /// epoch.
    pub fn is_split_from(&self, other: &Self) -> bool {
        self.merged != other.merged || (self.merged > 0 && self.merged == self.force_epoch)
    }

    /// Whether this version is a transfer offer, so that nobody serves the slot yet.
    pub fn is_offer(&self) -> bool {
        matches!(self.kind, VersionKind::TransferOffer { .. })
    }

    /// The migration source that this version names. Only an offer can name one.
    pub fn migration_source(&self) -> Option<Id> {
        match self.kind {
            VersionKind::TransferOffer { source } => source,
            VersionKind::TransferAccept | VersionKind::Claim => None,
        }
    }
}

/// The epoch of the newest term of each shard that has had an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct ShardTerms<Id>(pub BTreeMap<Id, u64>);

impl<'de, Id: Deserialize<'de> + Ord> Deserialize<'de> for ShardTerms<Id> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Epoch(#[serde(deserialize_with = "bounds::epoch")] u64);

        let terms = BTreeMap::<Id, Epoch>::deserialize(input)?;
        Ok(ShardTerms(
            terms.into_iter().map(|(shard, Epoch(epoch))| (shard, epoch)).collect_by_inserting(),
        ))
    }
}

impl<Id: Ord> ShardTerms<Id> {
    /// The epoch of a shard's newest term, or 0 before its first election.
    pub fn of(&self, shard: Id) -> u64 {
        self.0.get(&shard).copied().unwrap_or(0)
    }
}

// ---- the log

/// A log entry that replaces the records of some slots. A snapshot contains one such entry that
/// covers all slots.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone"
))]
pub struct SlotMapEntry<Id> {
    /// The terms known to the writer. A successor must send them along with the versions (invariant
    /// 1).
    pub terms: ShardTerms<Id>,
    /// The new records.
    pub records: RangeMap<SlotRecord<Id>>,
}

/// What a shard's log says about a slot. Because it is in the same log as the keys, it always
/// describes the same point in time as they do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotRecord<Id> {
    /// The last version that the shard has written, or under which it gave up its keys.
    pub version: Option<SlotVersion<Id>>,
    /// The state of the shard's copy of the keys.
    pub keys: CopyState<Id>,
}

/// The state of one shard's copy of a slot. In every state, the copy may be empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState<Id> {
    /// Nothing is known about the keys. They may come from a foreign primary, or from an import
    /// that was closed.
    #[serde(rename = "unstamped")]
    Unversioned,
    /// The keys are to be deleted, unless a running atomic migration is importing them.
    Discarded,
    /// The keys were imported one by one, and may not exist anywhere else.
    Importing {
        /// The shard that the operator named as the source.
        from: Id,
    },
    /// The shard serves the keys, or has served them and now keeps them hidden.
    #[serde(rename = "stamped")]
    Versioned {
        /// The accept under which the shard last served the keys. Of two copies, the one with the
        /// higher version is newer.
        #[serde(rename = "stamp")]
        last_served_version: SlotVersion<Id>,
        /// The target, while the keys are migrated one by one. After DELSLOTS it is this shard
        /// itself, so that a forced assignment to another shard does not delete the keys.
        migrating_to: Option<Id>,
        /// The migration that has copied all of these keys to another shard, if any.
        moved: Option<MoveKind>,
    },
}

/// How the keys were migrated before the slot was offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveKind {
    /// The source has no keys left.
    KeyByKey,
    /// The source still has a complete copy.
    Atomic,
}

impl<Id: Copy + Ord> SlotRecord<Id> {
    /// Whether this record can occur in the log of `shard`. Check this for untrusted records.
    pub fn is_possible_in(&self, shard: Id) -> bool {
        self.last_served_version().is_none_or(|served| {
            served.owner == shard
                && served.kind == VersionKind::TransferAccept
                && Some(served) <= self.version
        })
    }
}

impl<Id: Copy> SlotRecord<Id> {
    /// The record of a slot that the log does not mention.
    pub const EMPTY: Self = SlotRecord { version: None, keys: CopyState::Unversioned };

    /// The version under which the shard last served its copy, if it has a versioned copy.
    pub fn last_served_version(&self) -> Option<SlotVersion<Id>> {
        match self.keys {
            CopyState::Versioned { last_served_version, .. } => Some(last_served_version),
            CopyState::Unversioned | CopyState::Discarded | CopyState::Importing { .. } => None,
        }
    }

    /// The target, if the keys are being migrated one by one.
    pub fn migrating_to(&self) -> Option<Id> {
        match self.keys {
            CopyState::Versioned { migrating_to, .. } => migrating_to,
            CopyState::Unversioned | CopyState::Discarded | CopyState::Importing { .. } => None,
        }
    }
}

// ---- nodes.conf

/// The part of the slot map that is stored in nodes.conf.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone"
))]
pub struct SavedSlotMap<Id> {
    /// The terms and the committed versions that the node knows.
    pub map: SlotGossip<Id>,
    /// The slots that the node routes differently from the map.
    pub views: RangeMap<LocalView<Id>>,
    /// The shards that no longer exist.
    pub ended: BTreeMap<Id, ShardEnd>,
}

impl<Id> Default for SavedSlotMap<Id> {
    fn default() -> Self {
        let map = SlotGossip { terms: ShardTerms(BTreeMap::new()), versions: RangeMap::default() };
        SavedSlotMap { map, views: RangeMap::default(), ended: BTreeMap::new() }
    }
}

/// A local override of the owner that this node shows to its clients. It is never gossiped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalView<Id> {
    /// DELSLOTS has left the slot without an owner.
    Unassigned,
    /// SETSLOT NODE has named a shard other than the owner.
    Assigned(Id),
    /// The owner's foreign primary has stopped claiming the slot. Requests are still sent there.
    Unclaimed,
}

/// Why a shard no longer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardEnd {
    /// This node was the last primary of the shard, and has joined another shard.
    Left,
    /// Another node was the last primary, and has joined another shard.
    Dissolved,
    /// All nodes of the shard have been forgotten or reset.
    Forgotten,
}

// ---- the bus

/// The slot map, or a part of it, as it is sent to other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone"
))]
pub struct SlotGossip<Id> {
    /// All terms that the sender knows.
    pub terms: ShardTerms<Id>,
    /// Committed versions.
    pub versions: RangeMap<SlotVersion<Id>>,
}

/// A batch of questions or answers between the primaries of two shards. It may be lost, duplicated
/// or delayed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "Id: Serialize + Ord, T: Serialize + Ord",
    deserialize = "Id: Deserialize<'de> + Ord + Clone, T: Deserialize<'de> + PartialEq + Clone"
))]
pub struct SlotMessage<Id, T> {
    /// The sender's versions of the slots concerned. The body is valid only for these versions.
    pub gossip: SlotGossip<Id>,
    /// Identifies the process that asks. An answer echoes the nonce of its question.
    pub nonce: u64,
    /// The question or answer for each slot. Slots that the sender cannot answer yet are omitted.
    pub body: RangeMap<T>,
}

/// A question about a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotQuestion<Id> {
    /// Sent to every shard during ownership recovery: which copy do you have?
    #[serde(rename = "search")]
    FindCopy,
    /// Sent to the owner: may I delete my copy, which I last served under this version?
    Release(SlotVersion<Id>),
    /// Sent by an importing shard to the owner: please offer me the slot.
    #[serde(rename = "demand")]
    TransferRequest,
}

/// An answer to a [`SlotQuestion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotAnswer<Id> {
    /// The answer to [`SlotQuestion::FindCopy`].
    Found {
        /// `None` if the shard has no versioned copy.
        #[serde(rename = "stamp")]
        last_served_version: Option<SlotVersion<Id>>,
        /// Whether the copy has keys, or is the complete copy left by an atomic migration. Any
        /// other copy only proves that the keys in older copies are outdated.
        wants_slot: bool,
    },
    /// An answer to [`SlotQuestion::Release`]: the copy may be deleted.
    Delete,
    /// An answer to [`SlotQuestion::Release`]: the owner is migrating the slot to the asking shard,
    /// so its own copy may be missing keys.
    Split,
    /// The answer to [`SlotQuestion::TransferRequest`] if the owner still has keys, or is migrating
    /// the slot to a third shard.
    Refused,
}
