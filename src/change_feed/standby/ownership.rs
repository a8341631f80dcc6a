//! Keeps the roles together with the keys when slots change their owner.
//!
//! The source of an atomic migration sends the roles when it has paused writes. The target logs
//! them after the last change, so they are committed before the slots are offered. A shard deletes
//! a role before it deletes the first key of its copy.
//!
//! A shard can also get a slot without its role: by forced assignment, in place of a lost shard, or
//! by restarting without its data. Such a slot must neither accept writes nor pass for an empty
//! slot of the source, so it becomes a failed standby slot. A shard that has no other slots learns
//! from a cluster-wide switch that it belongs to a standby.

use base::format;
use base::slots::SlotSet;
use cluster::autopilot::Switch;
use cluster::{Cluster, ServiceState, SlotState, to_slots};
use consensus::slot_map::{RangeMap, Slots};
use engine::core::Core;
use storage::log::Log;

use super::roles::{Following, RoleChanges, StoredRole};
use super::{SlotRoles, change_roles, restart};
use crate::{ChangeFeed, FEED, FeedEntry, entries};

/// The slot states to which the roles were last adapted.
#[derive(Default)]
pub(super) struct Ownership {
    followed_version: Option<u64>,
    /// Whether the shard owned any slot at `followed_version`.
    had_slots: bool,
}

impl Ownership {
    /// Whether the slot states have changed since the roles were adapted to them.
    #[inline]
    pub(super) fn is_outdated(&self, core: &Core) -> bool {
        slot_states_version(core) != self.followed_version
    }
}

#[inline]
fn slot_states_version(core: &Core) -> Option<u64> {
    core.cluster.as_ref().map(|cluster| cluster.slot_states().version())
}

/// The slots that this node's shard serves.
pub(super) fn served_slots(core: &Core) -> Slots {
    slots_in_state(core, |state| state.service == ServiceState::Served)
}

pub(super) fn served_standby_slots(core: &Core) -> RangeMap<Following> {
    core.plugins[FEED].logged.roles.following().within(&served_slots(core))
}

/// The slots whose states pass `test`. Outside a cluster, these are all slots.
pub(super) fn slots_in_state(core: &Core, test: fn(&SlotState) -> bool) -> Slots {
    match &core.cluster {
        Some(cluster) if core.keyspace.is_cluster() => cluster.slot_states().select_ranges(test),
        _ => Slots::all(),
    }
}

/// Whether this node may append to its log on its own initiative.
pub(super) fn may_log(core: &mut Core) -> bool {
    !core.is_replica()
        && !core.log.is_mirroring()
        && !core.is_loading()
        && !core.clients.pause().freezes_log()
        && core.cluster_and_env().is_none_or(|(cluster, env)| cluster.moves().may_move_slots(env))
}

/// Tells all nodes whether the cluster or group is a standby. They keep that in nodes.conf.
pub(super) fn announce(core: &mut Core, is_standby: bool) {
    let now_ms = core.now().ms();
    if let Some(cluster) = &mut core.cluster
        && Switch::Standby.is_on(cluster) != is_standby
    {
        Switch::Standby.set(is_standby, cluster, now_ms);
    }
}

/// Adapts the roles to the slots that the shard has gained or lost. No unit may be running.
#[inline]
pub(crate) fn follow_slot_states(core: &mut Core) {
    if core.plugins[FEED].standby.ownership.is_outdated(core) && may_log(core) {
        core.plugins[FEED].standby.ownership.followed_version = slot_states_version(core);
        if core.keyspace.is_cluster() {
            adapt_roles(core);
        } else {
            restart::on_leading_group(core);
        }
    }
}

#[cold]
fn adapt_roles(core: &mut Core) {
    let Some(cluster) = &core.cluster else { return };
    let states = cluster.slot_states();
    let ChangeFeed { logged, standby, .. } = &mut core.plugins[FEED];
    let roles = &logged.roles;

    let has_slots = states.any(|state| state.service != ServiceState::Elsewhere);
    let had_slots = std::mem::replace(&mut standby.ownership.had_slots, has_slots);
    let joins_standby = !had_slots
        && roles.stored().is_empty()
        && core.keyspace.total_keys() == 0
        && Switch::Standby.is_on(cluster);
    if roles.stored().is_empty() && !joins_standby {
        return;
    }

    let needed = to_slots(&states.needed_slots());
    let mut changes = roles.stored().within(&needed.complement()).filter_map(|_| Some(None));
    if roles.has_standby() || joins_standby {
        let owned = states.select_ranges(|state| state.service != ServiceState::Elsewhere);
        let unknown = owned.within(&roles.stored().within(&needed).complement());
        let failed = StoredRole::Standby(Following { has_failed: true, ..Following::NEW });
        changes.set_all(&unknown.filter_map(|()| Some(Some(failed))));
    }

    if !changes.is_empty() {
        change_roles(core, changes);
        core.end_unit(None);
        core.replication.request_acks();
    }
}

/// Deletes all roles, because the node has left its shard and deletes its keys.
pub(crate) fn forget_roles(core: &mut Core) {
    let changes = core.plugins[FEED].logged.roles.stored().filter_map(|_| Some(None));
    change_roles(core, changes);
}

/// Encodes the roles of migrating slots for [`import_roles`]. `None` if they have none.
pub(crate) fn export_roles(own: &SlotRoles, slots: &SlotSet) -> Option<Vec<u8>> {
    let roles = own.stored().within(&to_slots(slots));
    if roles.is_empty() { None } else { Some(format::encode(&roles)) }
}

/// Logs the roles of arriving slots as a unit of their own, once all their keys are in the log.
pub(crate) fn import_roles(
    own: &mut SlotRoles,
    slots: &SlotSet,
    encoded: Option<&[u8]>,
    cluster: &Cluster,
    log: &mut Log,
) -> Result<(), format::Error> {
    let has_roles = !own.stored().is_empty();
    let roles: RangeMap<StoredRole> = match encoded {
        Some(encoded) => format::decode(encoded)?,
        None if has_roles || Switch::Standby.is_on(cluster) => RangeMap::default(),
        None => return Ok(()),
    };

    let slots = to_slots(slots);
    let mut changes: RoleChanges = slots.filter_map(|()| Some(Some(StoredRole::Ordinary)));
    changes.set_all(&slots.zip_map(&roles, |(), role| Some(Some(*role))));

    own.apply(&changes);
    if entries::push_to(log, &FeedEntry::Roles(changes)) {
        log.commit(true);
    }
    Ok(())
}
