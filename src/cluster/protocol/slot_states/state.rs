//! A compact summary of a slot's state, for commands and migrations.
//!
//! A slot changes hands when the source *offers* it and the target *accepts* it. The source keeps
//! its copy of the keys until the new owner *releases* it, that is, allows its deletion. Keys that
//! are in memory but must not be visible to clients are *hidden*. See `consensus::slot_map`.

use base::slots::Slot;
use consensus::slot_map::{
    CopyState, LocalView, MigrationRole, RangeMap, ShardRoute, SlotSpan, SlotStatus, Slots,
};

use crate::protocol::{ShardId, SlotSet};

/// The state of a slot in this node's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotState {
    pub service: ServiceState,
    pub keys: KeyState,
    /// Whether this node has a [`LocalView`] of the slot: it shows a different owner than the map,
    /// or doubts the owner.
    pub(in crate::protocol) has_view: bool,
    /// Whether the owner runs Redis or Valkey, and has stopped claiming the slot.
    pub is_unclaimed: bool,
}

/// Whether this shard serves a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Served,
    /// The shard owns the slot, but has not accepted it yet.
    Awaited,
    /// Another shard owns the slot, or it is unassigned.
    Elsewhere,
}

/// The state of a slot's keys on this node. In every state, the slot may be empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The keys are neither hidden nor importing.
    Plain,
    /// The keys are being imported one by one. Clients can access them after ASKING.
    Importing,
    /// The keys are being imported by an atomic migration.
    Arriving,
    /// This shard has offered the slot to another one, and has not seen the accept yet.
    Offered,
    /// Another shard owns the slot, but has not released this copy yet.
    Kept,
    /// The primary is deleting the keys. On a replica, arriving keys are in this state too, so that
    /// it deletes them if it takes over without having received the accept.
    Stale,
}

impl SlotState {
    pub(super) const EMPTY: SlotState = SlotState {
        service: ServiceState::Elsewhere,
        keys: KeyState::Plain,
        has_view: false,
        is_unclaimed: false,
    };

    /// Summarizes the slot map's `status` for a node of `shard`.
    pub(super) fn of(status: &SlotStatus<ShardId>, shard: ShardId) -> SlotState {
        let service = match status.route {
            ShardRoute::Local | ShardRoute::Migrating { .. } => ServiceState::Served,
            ShardRoute::Waiting => ServiceState::Awaited,
            ShardRoute::Unassigned | ShardRoute::Importing { .. } | ShardRoute::Remote(_) => {
                ServiceState::Elsewhere
            }
        };

        let is_own = status.newest.is_some_and(|newest| newest.owner == shard);
        let is_source =
            status.newest.is_some_and(|newest| newest.migration_source() == Some(shard));
        let keys = match status.keys {
            _ if service == ServiceState::Served => KeyState::Plain,
            _ if matches!(status.migration, Some(MigrationRole::Import(_))) => KeyState::Arriving,
            CopyState::Unversioned => KeyState::Plain,
            CopyState::Versioned { .. } if is_own => KeyState::Plain,
            CopyState::Versioned { .. } if is_source => KeyState::Offered,
            CopyState::Versioned { .. } => KeyState::Kept,
            CopyState::Importing { .. } => KeyState::Importing,
            CopyState::Discarded => KeyState::Stale,
        };

        let is_unclaimed = status.view == Some(LocalView::Unclaimed);
        SlotState { service, keys, has_view: status.view.is_some(), is_unclaimed }
    }

    /// Whether the keys are hidden from clients.
    pub fn is_hidden(&self) -> bool {
        !matches!(self.keys, KeyState::Plain | KeyState::Importing)
    }

    /// Whether the shard keeps a copy for the owner.
    pub fn is_kept(&self) -> bool {
        matches!(self.keys, KeyState::Offered | KeyState::Kept)
    }

    /// Whether a migration of the slot still depends on this shard.
    pub fn is_unsettled(&self) -> bool {
        self.is_kept() || self.keys == KeyState::Arriving || self.service == ServiceState::Awaited
    }
}

/// Converts a bitmap of slots to ranges.
pub fn to_slots(set: &SlotSet) -> Slots {
    let span =
        |(first, last): (Slot, Slot)| SlotSpan::new(first.0, last.0).expect("a range of slots");
    set.ranges().into_iter().map(|range| (span(range), ())).collect()
}

/// Returns the slots that have a value in `ranges`, as a bitmap.
pub fn to_set<T>(ranges: &RangeMap<T>) -> SlotSet {
    ranges.iter().flat_map(|(span, _)| span.first()..=span.last()).map(Slot).collect()
}
