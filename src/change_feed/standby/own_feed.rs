//! A standby with `change-feed-size` has a feed of its own, for an archive, a further standby or a
//! failback. Applied commands appear in it like any others, and flushed slots as deleted keys.
//!
//! Its readers must not take a half-copied slot for a state that the source has had. Such a slot is
//! therefore paused, and reset as `moved` once it is complete, as after a key-by-key migration.

use consensus::slot_map::Slots;
use engine::core::Core;

use super::roles::{Following, RoleChanges, StoredRole};
use crate::wire::SlotCursor;
use crate::{FEED, lineage};

/// The slots for which the feed delivers nothing at the moment.
pub fn paused_slots(core: &Core) -> Slots {
    // A failback must be able to read the changes of slots that still have their old keys.
    let is_paused = |slot: &Following| {
        Following { awaits_copy: slot.awaits_copy && slot.is_empty, ..*slot }.incomplete().is_some()
    };
    widened(core, core.plugins[FEED].logged.roles.following().select(is_paused))
}

/// Resets the readers of the slots whose copy ends with `changes`.
pub(super) fn before_role_change(core: &mut Core, changes: &RoleChanges) {
    let is_being_replaced = |role: &StoredRole| {
        role.following().is_some_and(|slot| {
            slot.has_failed || matches!(slot.cursor, SlotCursor::Copying { .. })
        })
    };
    let replaced = changes.zip_map(core.plugins[FEED].logged.roles.stored(), |new, old| {
        if is_being_replaced(old) && !is_being_replaced(new.as_ref()?) { Some(()) } else { None }
    });

    if !replaced.is_empty() {
        lineage::interrupt(core, &widened(core, replaced));
    }
}

/// Outside a cluster, all slots of this node's feed share one position.
fn widened(core: &Core, slots: Slots) -> Slots {
    if core.keyspace.is_cluster() || slots.is_empty() { slots } else { Slots::all() }
}
