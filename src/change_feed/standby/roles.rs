//! The roles of the slots, in the form in which they are logged, saved and migrated.

use std::ops::Not;

use consensus::slot_map::{RangeMap, Slots};
use engine::core::plugin::IncompleteSlots;
use serde::{Deserialize, Serialize};
use storage::keyspace::Sharding;

use super::clearing::ClearingJob;
use crate::wire::{
    FeedPosition, IncompleteReason, PromotedSlot, SlotCursor, SlotRole, StandbySlot,
};

/// New roles for some slots. `None` deletes the role, because the shard gives up the keys.
pub type RoleChanges = RangeMap<Option<StoredRole>>;

/// A [`SlotRole`] with the details that only the shard needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredRole {
    /// The slot has arrived intact from a shard that was not demoted. Unlike a slot without a role,
    /// it is known to be complete.
    Ordinary,
    Standby(Following),
    Promoted(PromotedSlot),
}

impl StoredRole {
    pub(super) fn following(&self) -> Option<Following> {
        match self {
            StoredRole::Standby(slot) => Some(*slot),
            StoredRole::Ordinary | StoredRole::Promoted(_) => None,
        }
    }

    fn is_incomplete(&self) -> bool {
        self.following().is_some_and(|slot| slot.incomplete().is_some())
    }

    pub(super) fn reported(&self) -> SlotRole {
        match *self {
            StoredRole::Ordinary => SlotRole::Ordinary,
            StoredRole::Standby(slot) => SlotRole::Standby(StandbySlot {
                cursor: slot.cursor,
                resolved_ms: slot.resolved_ms,
                incomplete: slot.incomplete(),
                is_held: slot.is_held,
            }),
            StoredRole::Promoted(slot) => SlotRole::Promoted(slot),
        }
    }
}

/// The state of a standby slot. It is logged with every section, so rare fields are omitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Following {
    pub(super) cursor: SlotCursor,
    pub(super) resolved_ms: u64,
    /// The rule by which the source has assigned keys to this slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sharded_databases: Option<usize>,
    /// The keys that must still be deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) clearing: Option<ClearingScope>,
    /// The unit after the cursor has been applied up to and including this flush.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stopped_at: Option<FlushPoint>,
    /// The node had no keys at the demotion, and the slot has received none. Outside a cluster,
    /// finding that out would take a scan of all keys for each step of a snapshot.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_empty: bool,
    /// The slot has no position yet, but the snapshot of other slots has begun.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) awaits_copy: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) has_failed: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_held: bool,
}

impl Following {
    /// A slot that has just been demoted.
    pub(super) const NEW: Following = Following {
        cursor: SlotCursor::Start,
        resolved_ms: 0,
        sharded_databases: None,
        clearing: None,
        stopped_at: None,
        is_empty: false,
        awaits_copy: false,
        has_failed: false,
        is_held: false,
    };

    pub(super) fn incomplete(&self) -> Option<IncompleteReason> {
        if self.has_failed {
            Some(IncompleteReason::Failed)
        } else if self.clearing.is_some() || self.stopped_at.is_some() {
            Some(IncompleteReason::Clearing)
        } else if self.awaits_copy || matches!(self.cursor, SlotCursor::Copying { .. }) {
            Some(IncompleteReason::Copying)
        } else {
            None
        }
    }
}

/// Which keys of a slot are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ClearingScope {
    /// `None` stands for all databases.
    pub db: Option<usize>,
}

/// Identifies a flush record, whichever slots its section has been narrowed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FlushPoint {
    pub position: FeedPosition,
    pub db: Option<usize>,
    /// The number of earlier flushes of the same database in the unit.
    pub repetition: usize,
}

pub(super) fn to_changes(slots: &RangeMap<Following>) -> RoleChanges {
    slots.filter_map(|slot| Some(Some(StoredRole::Standby(*slot))))
}

/// The roles of the slots whose keys this node stores, including hidden ones. It is empty on a node
/// that has never been part of a standby.
#[derive(Debug, Default)]
pub struct SlotRoles {
    stored: RangeMap<StoredRole>,
    // The next three fields summarize `stored` for the gate.
    has_standby: bool,
    incomplete: Slots,
    source_sharded_databases: Option<usize>,
    /// It is kept here so that it ends when the data is replaced.
    pub(super) clearing_job: Option<ClearingJob>,
}

impl SlotRoles {
    #[inline]
    pub fn has_standby(&self) -> bool {
        self.has_standby
    }

    #[inline]
    pub fn has_incomplete(&self) -> bool {
        !self.incomplete.is_empty()
    }

    pub fn incomplete_slots(&self) -> Option<IncompleteSlots<'_>> {
        if !self.has_incomplete() {
            return None;
        }
        Some(IncompleteSlots { slots: &self.incomplete, sharding: self.source_sharding() })
    }

    pub(super) fn stored(&self) -> &RangeMap<StoredRole> {
        &self.stored
    }

    /// The standby slots.
    pub(super) fn following(&self) -> RangeMap<Following> {
        self.stored.filter_map(StoredRole::following)
    }

    /// How a node outside a cluster assigns keys to slots. If the source has no slots either, all
    /// slots have the same state, so any rule will do.
    pub(super) fn source_sharding(&self) -> Sharding {
        self.source_sharded_databases.map(Sharding::new).unwrap_or_default()
    }

    /// The changes that recreate all roles.
    pub fn snapshot(&self) -> RoleChanges {
        self.stored.filter_map(|role| Some(Some(*role)))
    }

    pub fn apply(&mut self, changes: &RoleChanges) {
        self.clearing_job.take_if(|job| job.slots.zip(changes).next().is_some());

        self.stored.set_all(&changes.filter_map(|role| *role));
        let deleted = changes.select(Option::is_none);
        if !deleted.is_empty() {
            self.stored = self.stored.within(&deleted.complement());
        }

        let following = || self.stored.iter().filter_map(|(_, role)| role.following());
        self.has_standby = following().next().is_some();
        self.incomplete = self.stored.select(StoredRole::is_incomplete);
        self.source_sharded_databases = following().find_map(|slot| slot.sharded_databases);
    }
}
