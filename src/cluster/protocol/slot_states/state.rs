//! The summary of a slot that commands and migrations use.

use base::slots::Slot;
use consensus::slot_map::{Keys, Migration, Ranges, Route, Slots, Span, Status, View};

use crate::protocol::{ShardId, SlotSet};

/// What a slot is in this node's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotState {
    pub service: Service,
    pub keys: KeyState,
    /// Whether this node shows another owner than the map has, or doubts the owner.
    pub(in crate::protocol) has_view: bool,
    /// Whether the owner runs another program, and has stopped claiming the slot.
    pub is_unclaimed: bool,
}

/// Whether this shard serves a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Served,
    /// The shard owns the slot, but has not taken it yet.
    Awaited,
    /// Another shard owns the slot, or none.
    Elsewhere,
}

/// What the keys of a slot are. Each state may have no keys at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The keys are neither hidden nor importing.
    Plain,
    /// The keys come one by one. Clients reach them with ASKING.
    Importing,
    /// An atomic migration is bringing the keys.
    Arriving,
    /// This shard has given the slot away, and does not know of the take yet.
    Given,
    /// Another shard owns the slot, and has not allowed the deletion of this copy yet.
    Kept,
    /// The primary deletes the keys. On a replica, arriving keys have this state, too. So a
    /// successor without the take deletes them.
    Stale,
}

impl SlotState {
    pub(super) const EMPTY: SlotState = SlotState {
        service: Service::Elsewhere,
        keys: KeyState::Plain,
        has_view: false,
        is_unclaimed: false,
    };

    pub(super) fn of(status: &Status<ShardId>, shard: ShardId) -> SlotState {
        let service = match status.route {
            Route::Local | Route::Migrating { .. } => Service::Served,
            Route::Waiting => Service::Awaited,
            Route::Unassigned | Route::Importing { .. } | Route::Remote(_) => Service::Elsewhere,
        };
        let is_own = status.newest.is_some_and(|it| it.owner == shard);
        let is_keeper = status.newest.is_some_and(|it| it.keeper() == Some(shard));
        let keys = match status.keys {
            _ if service == Service::Served => KeyState::Plain,
            _ if matches!(status.migration, Some(Migration::Import(_))) => KeyState::Arriving,
            Keys::Unstamped => KeyState::Plain,
            Keys::Stamped { .. } if is_own => KeyState::Plain,
            Keys::Stamped { .. } if is_keeper => KeyState::Given,
            Keys::Stamped { .. } => KeyState::Kept,
            Keys::Importing { .. } => KeyState::Importing,
            Keys::Discarded => KeyState::Stale,
        };
        let is_unclaimed = status.view == Some(View::Unclaimed);
        SlotState { service, keys, has_view: status.view.is_some(), is_unclaimed }
    }

    /// Whether no client may see the keys.
    pub fn is_hidden(&self) -> bool {
        !matches!(self.keys, KeyState::Plain | KeyState::Importing)
    }

    /// Whether the shard keeps a copy for the owner.
    pub fn is_kept(&self) -> bool {
        matches!(self.keys, KeyState::Given | KeyState::Kept)
    }

    /// Whether a move of the slot still needs this shard.
    pub fn is_unsettled(&self) -> bool {
        self.is_kept() || self.keys == KeyState::Arriving || self.service == Service::Awaited
    }
}

/// The slots of a bitmap as ranges.
pub fn to_slots(set: &SlotSet) -> Slots {
    let span = |(first, last): (Slot, Slot)| Span::new(first.0, last.0).expect("a range of slots");
    set.ranges().into_iter().map(|range| (span(range), ())).collect()
}

/// The slots that have a value, as a bitmap.
pub fn to_set<T>(ranges: &Ranges<T>) -> SlotSet {
    ranges.iter().flat_map(|(span, _)| span.first()..=span.last()).map(Slot).collect()
}
