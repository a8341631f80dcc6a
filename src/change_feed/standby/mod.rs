//! The node's side of a standby: a deployment that applies the change feed of another one.
//!
//! CHANGES DEMOTE turns the slots of a primary into *standby slots*. A follower then sends the
//! source's sections with CHANGES APPLY, until CHANGES PROMOTE hands the slots back to the clients.
//! Outside a cluster, the node has all 16384 slots, and assigns keys to them as its source does.
//!
//! A complete standby slot equals the source's slot at its cursor. Three rules ensure that:
//!
//! - Nothing but APPLY changes the keys. A shard with a standby slot refuses client writes, and
//!   neither expires nor evicts keys, because the source may have extended their lives. The
//!   engine enforces that (`dispatch/standby.rs`).
//! - The cursor is logged in the same transaction as the commands that lead to it. Replicas, files
//!   and slot migrations therefore never have one without the other.
//! - Whatever takes more than one execution unit first marks the slot as incomplete.
//!
//! | file | purpose |
//! |---|---|
//! | `roles.rs` | the logged state of each slot |
//! | `validate.rs` | the checks of a section, before anything changes |
//! | `apply.rs` | CHANGES APPLY |
//! | `clearing.rs` | deleting keys in time slices, for resets and flushes |
//! | `ownership.rs` | slots that arrive in this shard, or leave it |
//! | `restart.rs` | staying a standby after a restart that has lost the roles |
//! | `own_feed.rs` | what the readers of a standby's own feed see |
//! | `monitoring.rs` | lag, INFO fields and health issues |

mod apply;
mod clearing;
pub(crate) mod monitoring;
pub(super) mod own_feed;
pub(crate) mod ownership;
mod restart;
mod roles;
mod validate;

use base::resp::Error;
use cluster::KeyState;
use consensus::slot_map::RangeMap;
use engine::core::{Core, Task};

pub use self::apply::apply;
pub use self::restart::on_loaded;
use self::roles::{Following, StoredRole};
pub use self::roles::{RoleChanges, SlotRoles};
use super::wire::{PromotedSlot, SlotCursor, SlotRole, StandbyReport};
use super::{FeedEntry, count, entries, lineage, own_sharded_databases, slots_of};
use crate::FEED;

/// The state of a standby that is neither logged nor saved.
#[derive(Default)]
pub struct Standby {
    ownership: ownership::Ownership,
    marker: restart::MarkerFile,
    /// Whether the last time slice has left keys to clear.
    is_clearing: bool,
    /// Since when some slot has had no resolved time, on the monotonic clock.
    unresolved_since_ms: Option<u64>,
}

impl Standby {
    /// Whether the event loop must call [`poll`] again without sleeping.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.is_clearing
    }
}

/// Does the background work of one event-loop iteration.
#[inline]
pub fn poll(core: &mut Core) {
    let standby = &core.plugins[FEED].standby;
    let is_involved = core.is_standby() || standby.is_clearing || standby.marker.exists();
    if is_involved || standby.ownership.is_outdated(core) {
        poll_now(core);
    }
}

#[inline(never)]
fn poll_now(core: &mut Core) {
    ownership::follow_slot_states(core);
    restart::update_marker(core);
    core.plugins[FEED].standby.is_clearing =
        core.plugins[FEED].logged.roles.has_incomplete() && clearing::run_slice(core);
}

/// CHANGES DEMOTE. Slots that are standby slots already keep their cursors.
pub fn demote(core: &mut Core) -> Result<(), Error> {
    check_primary(core)?;
    if let Some(cluster) = &core.cluster
        && cluster.slots().migrating().len() + cluster.slots().importing().len() > 0
    {
        return Err(Error::err("Slots are being migrated key by key. Finish or cancel that first"));
    }

    let is_empty = core.keyspace.total_keys() == 0;
    let others = core.plugins[FEED].logged.roles.following().complement();
    let demoted = ownership::served_slots(core).within(&others);
    if demoted.is_empty() {
        return Ok(());
    }

    log::info!("Demoting {} slots to standby slots. Clients can no longer write.", count(&demoted));
    set_following(core, &demoted.filter_map(|()| Some(Following { is_empty, ..Following::NEW })));
    ownership::announce(core, true);
    core.defer(Task::UnblockWriters);
    Ok(())
}

/// CHANGES PROMOTE. Without `force`, it fails and changes nothing if a slot is incomplete.
pub fn promote(core: &mut Core, force: bool) -> Result<(), Error> {
    check_primary(core)?;

    // A copy that the shard keeps after a migration is promoted too, because it may be served
    // again. The role of an arriving slot is for its current owner to decide.
    let present = ownership::slots_in_state(core, |state| state.keys != KeyState::Arriving);
    let following = core.plugins[FEED].logged.roles.following().within(&present);

    let incomplete = count(&following.select(|slot| slot.incomplete().is_some()));
    if incomplete > 0 && !force {
        return Err(Error::err(format_args!(
            "{incomplete} slots are incomplete. CHANGES PROMOTE FORCE serves them as they are"
        )));
    }
    ownership::announce(core, false);
    if following.is_empty() {
        return Ok(());
    }

    let promoted = |slot: &Following, own| {
        let source = match slot.cursor {
            SlotCursor::At(position) if slot.incomplete().is_none() => Some(position),
            _ => None,
        };
        Some(Some(StoredRole::Promoted(PromotedSlot { source, own })))
    };
    let own = lineage::position_at(core, core.log.end());
    let mut changes = following.filter_map(|slot| promoted(slot, None));
    let served = ownership::served_slots(core);
    changes.set_all(&served.zip_map(&following, |(), slot| promoted(slot, own)));

    log::warn!("Promoting {} standby slots, {incomplete} of them incomplete.", count(&following));
    change_roles(core, changes);
    Ok(())
}

/// CHANGES STATE.
pub fn report(core: &Core) -> Result<StandbyReport, Error> {
    check_primary(core)?;

    let served = ownership::served_slots(core);
    let mut slots = served.filter_map(|()| Some(SlotRole::Ordinary));
    let stored = core.plugins[FEED].logged.roles.stored();
    slots.set_all(&served.zip_map(stored, |(), role| Some(role.reported())));
    Ok(StandbyReport { sharded_databases: own_sharded_databases(core), slots })
}

/// The gates would admit these commands on a writable replica, or before an election.
fn check_primary(core: &Core) -> Result<(), Error> {
    if core.is_replica() || core.lacks_term() {
        return Err(Error::Custom("READONLY This node is not a serving primary.".into()));
    }
    Ok(())
}

/// Changes roles on a primary, as part of the running execution unit.
fn change_roles(core: &mut Core, changes: RoleChanges) {
    if !changes.is_empty() {
        own_feed::before_role_change(core, &changes);
        entries::propagate(core, FeedEntry::Roles(changes));
        core.keyspace.dirty += 1;
        core.update_expire_mode();
    }
}

/// Like [`change_roles`], for standby slots.
fn set_following(core: &mut Core, slots: &RangeMap<Following>) {
    change_roles(core, roles::to_changes(slots));
}
