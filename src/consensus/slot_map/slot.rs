//! Everything that a node knows about one slot, and how requests for that slot are routed.
//!
//! A node has two sources for a slot's version: the *map*, which holds committed versions and is
//! gossiped, and the *record* in its own shard's log. An owner serves a slot only after it has
//! written an *accept*, a version which states that it has the keys. The [parent module](super) has
//! the details and the numbered invariants.

use std::collections::BTreeMap;

use super::formats::{
    CopyState, LocalView, ShardEnd, SlotAnswer, SlotRecord, SlotVersion, VersionKind,
};

/// Which shard handles a request for a slot. On a replica, "here" means the replica's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ShardRoute<Id> {
    /// The slot has no owner.
    Unassigned,
    /// The slot is served here.
    Local,
    /// The slot is served here, but a request for a missing key is redirected with ASK.
    Migrating {
        /// The shard that has the missing keys.
        to: Id,
    },
    /// Only a request preceded by ASKING is served here.
    Importing {
        /// The shard that the operator named as the source.
        from: Id,
        /// The shard that handles requests without ASKING.
        owner: Option<Id>,
    },
    /// This shard owns the slot but has not accepted it yet, so requests wait.
    Waiting,
    /// Another shard owns the slot.
    Remote(Id),
}

/// The state of a slot as the rest of the node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotStatus<Id> {
    /// Where a request goes.
    pub route: ShardRoute<Id>,
    /// The newer of the version in the map and the version in the log.
    pub newest: Option<SlotVersion<Id>>,
    /// The state of this shard's copy of the keys.
    pub keys: CopyState<Id>,
    /// This node's local override of the map, if any.
    pub view: Option<LocalView<Id>>,
    /// The atomic migration in which this primary takes part, if any.
    pub migration: Option<MigrationRole<Id>>,
}

/// This primary's side of an atomic migration, with the shard on the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MigrationRole<Id> {
    /// This primary is sending the keys, and has not offered the slot yet.
    Export(Id),
    /// This primary is receiving the keys, and has not accepted the slot yet.
    Import(Id),
}

/// The state of a slot. Adjacent slots with equal states share one value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Slot<Id> {
    /// The version in the map.
    pub known: Option<SlotVersion<Id>>,
    pub view: Option<LocalView<Id>>,
    /// What the log of this node's shard says about the slot.
    pub record: SlotRecord<Id>,
    pub work: Work<Id>,
}

/// The part of a [`Slot`] that is reset when the node stops being the primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Work<Id> {
    /// The number of entries for this slot that are not committed yet.
    pub uncommitted: usize,
    pub migration: Option<MigrationRole<Id>>,
    /// The answers that other shards have given about the newest version.
    pub answers: BTreeMap<Id, SlotAnswer<Id>>,
}

impl<Id> Work<Id> {
    pub const NONE: Self = Work { uncommitted: 0, migration: None, answers: BTreeMap::new() };
}

impl<Id: Copy + Ord> Slot<Id> {
    pub const EMPTY: Self =
        Slot { known: None, view: None, record: SlotRecord::EMPTY, work: Work::NONE };

    /// The newer of the versions in the log and in the map (invariant 2).
    pub fn newest(&self) -> Option<SlotVersion<Id>> {
        self.known.max(self.record.version)
    }

    pub fn owner(&self) -> Option<Id> {
        self.newest().map(|version| version.owner)
    }

    /// Whether all log entries that this primary has written for the slot are committed.
    pub fn is_committed(&self) -> bool {
        self.work.uncommitted == 0
    }

    /// Whether the newest version is an accept by shard `me` that is in the log (invariant 3).
    pub fn is_accepted_by(&self, me: Id) -> bool {
        let is_in_log =
            self.record.version >= self.known && self.record.last_served_version().is_some();
        is_in_log
            && self.newest().is_some_and(|newest| {
                newest.owner == me && newest.kind == VersionKind::TransferAccept
            })
    }

    /// Whether the slot is served by a foreign primary of shard `me`.
    pub fn is_claimed_by(&self, me: Id) -> bool {
        let is_claimed =
            |newest: SlotVersion<Id>| newest.owner == me && newest.kind == VersionKind::Claim;
        self.view.is_none() && self.newest().is_some_and(is_claimed)
    }

    /// Whether an atomic migration is importing the slot's keys.
    pub fn is_arriving(&self) -> bool {
        matches!(self.work.migration, Some(MigrationRole::Import(_)))
    }

    /// Whether the keys are to be deleted. Arriving keys are logged as discarded too, but stay as
    /// long as their import is running.
    pub fn is_discarded(&self) -> bool {
        self.record.keys == CopyState::Discarded && !self.is_arriving()
    }

    /// Whether anything other than the answers has changed. Answers are excluded so that receiving
    /// one does not make the caller resend the other questions of a recovery.
    pub fn differs_for_caller(&self, old: &Self) -> bool {
        let work = |slot: &Self| (slot.work.uncommitted, slot.work.migration);
        (self.known, self.view, self.record, work(self))
            != (old.known, old.view, old.record, work(old))
    }

    /// The owner that this node shows to clients.
    pub fn shown_owner(&self, ended: &BTreeMap<Id, ShardEnd>) -> Option<Id> {
        let owner = match self.view {
            None | Some(LocalView::Unclaimed) => self.owner()?,
            Some(LocalView::Unassigned) => return None,
            Some(LocalView::Assigned(shard)) => shard,
        };
        (ended.get(&owner) != Some(&ShardEnd::Forgotten)).then_some(owner)
    }

    /// Where a node of shard `me` sends a request for this slot.
    pub fn route(&self, me: Id, ended: &BTreeMap<Id, ShardEnd>) -> ShardRoute<Id> {
        match (self.shown_owner(ended), self.record.keys) {
            (Some(owner), _) if owner == me && self.is_accepted_by(me) => self
                .record
                .migrating_to()
                .map_or(ShardRoute::Local, |to| ShardRoute::Migrating { to }),
            (Some(owner), _) if owner == me => ShardRoute::Waiting,
            (owner, CopyState::Importing { from }) => ShardRoute::Importing { from, owner },
            (Some(owner), _) => ShardRoute::Remote(owner),
            (None, _) => ShardRoute::Unassigned,
        }
    }

    /// Adds a committed version to the map if it is newer (invariant 1).
    pub fn learn(&mut self, version: SlotVersion<Id>) {
        if Some(version) > self.known {
            self.drop_older_than(version);
            self.known = Some(version);
        }
    }

    /// Replaces the record. [`SlotMap`](super::SlotMap) notices the change and logs it.
    pub fn write(&mut self, version: SlotVersion<Id>, keys: CopyState<Id>) {
        debug_assert!(Some(version) >= self.newest(), "a primary builds on the newest version");
        self.drop_older_than(version);
        self.record = SlotRecord { version: Some(version), keys };
    }

    /// Clears the state that was only valid for versions before `version`.
    fn drop_older_than(&mut self, version: SlotVersion<Id>) {
        if Some(version) > self.newest() {
            self.view = None;
            self.work.answers.clear();
            // An import continues, because gossip may deliver the offer before the migration's own
            // connection does.
            if !self.is_arriving() {
                self.work.migration = None;
            }
        }
    }

    /// Asserts the invariants of one slot on a node in shard `me`.
    pub fn check(&self, me: Id, is_primary: bool) {
        assert!(
            self.record.is_possible_in(me),
            "a copy was last served under an accept in this log"
        );
        if !is_primary {
            assert!(self.work == Work::NONE, "only a primary writes, asks and migrates");
        } else if self.is_committed() {
            assert!(self.record.version <= self.known, "a committed version is in the map");
        }

        match self.work.migration {
            Some(MigrationRole::Export(_)) => {
                let is_whole = self.is_accepted_by(me) && self.record.migrating_to().is_none();
                assert!(is_whole, "an export has all keys of a served slot");
            }
            Some(MigrationRole::Import(_)) => {
                assert!(self.record.keys == CopyState::Discarded, "an import overwrites no copy");
            }
            None => {}
        }
    }
}
