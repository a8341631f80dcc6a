//! All that a node knows about one slot, and what follows from that for a request.

use std::collections::BTreeMap;

use super::formats::{Answer, End, Keys, Kind, Record, Version, View};

/// Where a request for a slot goes. On a replica, "here" is the replica's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Route<Id> {
    /// The slot has no owner.
    Unassigned,
    /// The slot is served here.
    Local,
    /// The slot is served here. A request for a missing key gets ASK.
    Migrating {
        /// The shard that has the missing keys.
        to: Id,
    },
    /// A request with ASKING is served here.
    Importing {
        /// The shard that the operator has named as the source.
        from: Id,
        /// The shard for requests without ASKING.
        owner: Option<Id>,
    },
    /// This shard owns the slot, but has not taken it yet. A request waits.
    Waiting,
    /// Another shard owns the slot.
    Remote(Id),
}

/// All that the rest of the node may know about a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status<Id> {
    /// Where a request goes.
    pub route: Route<Id>,
    /// The newer of the version in the map and the version in the log.
    pub newest: Option<Version<Id>>,
    /// What the keys of the slot are in this shard.
    pub keys: Keys<Id>,
    /// How this node departs from the map.
    pub view: Option<View<Id>>,
    /// The atomic migration that this primary runs.
    pub migration: Option<Migration<Id>>,
}

/// One end of an atomic migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Migration<Id> {
    /// This primary copies the keys to that shard, and has not given the slot yet.
    Export(Id),
    /// This primary gets the keys from that shard, and has not taken the slot yet.
    Import(Id),
}

/// The state of a slot. Neighbors with equal states share one value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Slot<Id> {
    /// The version in the map.
    pub known: Option<Version<Id>>,
    pub view: Option<View<Id>>,
    pub record: Record<Id>,
    pub work: Work<Id>,
}

/// The part of a [`Slot`] that ends with the role of a primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Work<Id> {
    /// The number of entries for the slot that wait for their commit.
    pub uncommitted: usize,
    pub migration: Option<Migration<Id>>,
    /// What other shards have said under the newest version.
    pub answers: BTreeMap<Id, Answer<Id>>,
}

impl<Id> Work<Id> {
    pub const NONE: Self = Work { uncommitted: 0, migration: None, answers: BTreeMap::new() };
}

impl<Id: Copy + Ord> Slot<Id> {
    pub const EMPTY: Self =
        Slot { known: None, view: None, record: Record::EMPTY, work: Work::NONE };

    /// The newer of log and map (invariant 2).
    pub fn newest(&self) -> Option<Version<Id>> {
        self.known.max(self.record.version)
    }

    pub fn owner(&self) -> Option<Id> {
        self.newest().map(|version| version.owner)
    }

    pub fn is_committed(&self) -> bool {
        self.work.uncommitted == 0
    }

    /// Whether the newest version is a take of the shard `me`, and is in the log (invariant 3).
    pub fn is_taken_by(&self, me: Id) -> bool {
        let is_in_log = self.record.version >= self.known && self.record.stamp().is_some();
        is_in_log && self.newest().is_some_and(|it| it.owner == me && it.kind == Kind::Take)
    }

    /// Whether a foreign primary of the shard `me` serves the slot.
    pub fn is_claimed_by(&self, me: Id) -> bool {
        let is_claimed = |it: Version<Id>| it.owner == me && it.kind == Kind::Claim;
        self.view.is_none() && self.newest().is_some_and(is_claimed)
    }

    pub fn is_arriving(&self) -> bool {
        matches!(self.work.migration, Some(Migration::Import(_)))
    }

    pub fn is_discarded(&self) -> bool {
        self.record.keys == Keys::Discarded && !self.is_arriving()
    }

    /// Whether more than the answers differ. An answer must not make the caller repeat the other
    /// questions of a search.
    pub fn differs_for_caller(&self, old: &Self) -> bool {
        let work = |it: &Self| (it.work.uncommitted, it.work.migration);
        (self.known, self.view, self.record, work(self))
            != (old.known, old.view, old.record, work(old))
    }

    /// The owner that this node shows to clients.
    pub fn shown_owner(&self, ended: &BTreeMap<Id, End>) -> Option<Id> {
        let owner = match self.view {
            None | Some(View::Unclaimed) => self.owner()?,
            Some(View::Unassigned) => return None,
            Some(View::Assigned(shard)) => shard,
        };
        (ended.get(&owner) != Some(&End::Forgotten)).then_some(owner)
    }

    pub fn route(&self, me: Id, ended: &BTreeMap<Id, End>) -> Route<Id> {
        match (self.shown_owner(ended), self.record.keys) {
            (Some(owner), _) if owner == me && self.is_taken_by(me) => {
                self.record.migrating_to().map_or(Route::Local, |to| Route::Migrating { to })
            }
            (Some(owner), _) if owner == me => Route::Waiting,
            (owner, Keys::Importing { from }) => Route::Importing { from, owner },
            (Some(owner), _) => Route::Remote(owner),
            (None, _) => Route::Unassigned,
        }
    }

    /// Puts a committed version into the map, if the version is newer (invariant 1).
    pub fn learn(&mut self, version: Version<Id>) {
        if Some(version) > self.known {
            self.drop_older_than(version);
            self.known = Some(version);
        }
    }

    /// Changes the record. [`SlotMap`](super::SlotMap) appends the entry for the change.
    pub fn write(&mut self, version: Version<Id>, keys: Keys<Id>) {
        self.drop_older_than(version);
        self.record = Record { version: Some(version), keys };
    }

    /// Drops what has counted only for the versions before `version`.
    fn drop_older_than(&mut self, version: Version<Id>) {
        if Some(version) > self.newest() {
            self.view = None;
            self.work.answers.clear();
            // An import goes on, because gossip may bring the give before the connection does.
            if !self.is_arriving() {
                self.work.migration = None;
            }
        }
    }

    /// Asserts the invariants of one slot on a node of the shard `me`.
    pub fn check(&self, me: Id, is_primary: bool) {
        assert!(self.record.is_possible_in(me), "a stamp is an own take in the log");
        if !is_primary {
            assert!(self.work == Work::NONE, "only a primary writes, asks and migrates");
        } else if self.is_committed() {
            assert!(self.record.version <= self.known, "a committed version is in the map");
        }
        match self.work.migration {
            Some(Migration::Export(_)) => {
                let is_whole = self.is_taken_by(me) && self.record.migrating_to().is_none();
                assert!(is_whole, "an export has all keys of a served slot");
            }
            Some(Migration::Import(_)) => {
                assert!(self.record.keys == Keys::Discarded, "an import overwrites no copy");
            }
            None => {}
        }
    }
}
