//! Read-only queries about slots, for commands, migrations and the autopilot.
//!
//! A slot changes hands when the source *offers* it and the target *accepts* it. The source *keeps*
//! its keys, hidden from clients, until the new owner allows it to delete them. [`KeyState`] lists
//! the states of a slot's keys. A *foreign* node runs Redis or Valkey.

use base::slots::Slot;
use consensus::slot_map::Slots;
use serde::{Deserialize, Serialize};

use super::{SlotRecords, SlotStates, to_set, to_slots};
use crate::protocol::ownership::Ownership;
use crate::protocol::{
    AdminError, Env, InFlightKeys, KeyState, Leaders, MigrationId, NodeFlags, NodeId, NodeIndex,
    Nodes, Role, Routing, ServiceState, SlotSet, SlotState, Store, slots_of_ranges,
};

/// The outcome of a transfer offer, from the source's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// It is not known yet who will serve the slots.
    Pending,
    /// Another shard has accepted all of the slots.
    Accepted,
    /// At least one slot has come back to this shard.
    Returned,
}

/// A slot that this primary sends or receives key by key (CLUSTER SETSLOT).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSlot {
    pub slot: Slot,
    /// The current primary of the shard on the other side.
    pub peer: NodeId,
    pub is_importing: bool,
    /// Whether this node has keys in the slot, or may get in-flight keys back.
    pub has_keys: bool,
}

impl SlotStates {
    /// A number that changes whenever the state of a slot may have changed.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The records of all slots in the log of this node's shard.
    pub fn records(&self) -> SlotRecords {
        self.map.snapshot().records
    }

    /// The slots whose keys no client may see on this node.
    pub fn hidden_slots(&self) -> SlotSet {
        // The keys of a failover group belong to no slot.
        self.select(|state| state.is_hidden() && !self.is_group)
    }

    /// The hidden slots whose keys the primary is deleting.
    pub fn stale_slots(&self) -> SlotSet {
        self.select(|state| state.keys == KeyState::Stale && !self.is_group)
    }

    /// The slots whose hidden keys this shard keeps for their owner.
    pub fn kept_slots(&self) -> SlotSet {
        self.select(|state| state.is_kept() && !self.is_group)
    }

    /// The kept slots for which this node has not seen the accept yet.
    pub fn offered_slots(&self) -> SlotSet {
        to_set(&self.map.offered_slots())
    }

    /// The slots whose keys this shard serves, imports, or keeps for their owner.
    pub fn needed_slots(&self) -> SlotSet {
        self.select(|state| match state.keys {
            KeyState::Plain => state.service != ServiceState::Elsewhere,
            KeyState::Stale => false,
            KeyState::Importing | KeyState::Arriving | KeyState::Offered | KeyState::Kept => true,
        })
    }

    /// The slots for which a migration still depends on this shard.
    pub fn unsettled_slots(&self) -> SlotSet {
        self.select(|state| state.is_unsettled())
    }

    /// The slots that their foreign owner has stopped claiming, and that nobody else claims yet.
    pub fn unclaimed_slots(&self) -> SlotSet {
        self.select(|state| state.is_unclaimed)
    }

    /// Whether this shard is importing a slot, or keeps a copy of it.
    pub fn is_in_move(&self, slot: Slot) -> bool {
        self.state(slot).is_unsettled()
            || self.imports().iter().any(|import| import.slots.contains(slot))
    }

    /// Whether this node's shard has accepted all of `slots`.
    pub fn has_in_shard(&self, slots: &SlotSet) -> bool {
        self.all(slots, |state| state.service == ServiceState::Served)
    }

    /// Whether this shard keeps a copy of any slot that may be handed back to it.
    pub(crate) fn is_migration_source(&self) -> bool {
        self.any(|state| state.is_kept())
    }

    /// What has become of `slots`, which this node has offered to another shard.
    pub fn transfer_outcome(&self, slots: &SlotSet) -> TransferOutcome {
        let is_decided = |state: &SlotState| {
            state.keys != KeyState::Offered && state.service != ServiceState::Awaited
        };
        if !self.all(slots, is_decided) {
            TransferOutcome::Pending
        } else if self.all(slots, |state| state.service == ServiceState::Elsewhere) {
            TransferOutcome::Accepted
        } else {
            TransferOutcome::Returned
        }
    }

    /// Whether an import is in progress on this primary. Imports end with the primary's term.
    pub fn is_receiving(&self, id: MigrationId) -> bool {
        self.led_term().is_some() && self.imports().iter().any(|import| import.id == id)
    }

    pub(crate) fn slots_of_import(&self, id: MigrationId) -> Slots {
        let import = self.imports().iter().find(|import| import.id == id);
        import.map(|import| to_slots(&import.slots)).unwrap_or_default()
    }
}

/// A read-only view of the slot migrations in which this node's shard takes part.
#[derive(Clone, Copy)]
pub struct SlotMoves<'a> {
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
    pub in_flight: &'a InFlightKeys,
    pub role: &'a Role,
    pub store: &'a Store,
    pub(in crate::protocol) ownership: &'a Ownership,
}

impl<'a> SlotMoves<'a> {
    /// Returns an error if this node is a replica, which must not run SETSLOT. The command calls
    /// this before it parses its arguments.
    pub fn check_set_slot(&self) -> Result<(), AdminError> {
        if self.nodes.me().is_replica() {
            return Err(AdminError::SetSlotOnReplica);
        }
        if self.role.leads() { Ok(()) } else { Err(AdminError::NoTerm) }
    }

    /// The slots that `node` owns and still claims, or `None` if there are none.
    pub fn claimed_by(&self, node: NodeIndex) -> Option<SlotSet> {
        let mut slots = self.routing.slots().owned_by(node)?.clone();
        slots.subtract(&self.slot_states.unclaimed_slots());
        (!slots.is_empty()).then_some(slots)
    }

    /// The open slots of this node. A replica has none.
    pub fn open_slots(self, env: Env<'a>) -> impl Iterator<Item = OpenSlot> + 'a {
        let is_primary = self.nodes.me().is_primary();
        let table = self.routing.slots();
        let migrating = table.migrating().map(|(slot, peer)| (slot, peer, false));
        let importing = table.importing().map(|(slot, peer)| (slot, peer, true));

        let open = if is_primary { Some(migrating.chain(importing)) } else { None };
        open.into_iter().flatten().map(move |(slot, peer, is_importing)| {
            let peer = self.nodes[self.leaders.leader_of(peer, self.nodes)].id;
            OpenSlot { slot, peer, is_importing, has_keys: self.in_flight.holds_keys(slot, env) }
        })
    }

    /// Returns the slots whose keys TRIMSLOTS removes. `ranges` is as for
    /// [`crate::SlotAdmin::add_slots`]. Unless `must_obey` is set, it is an error if this
    /// node's shard owns or imports any of them.
    pub fn slots_to_trim(
        &self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
        must_obey: bool,
    ) -> Result<SlotSet, AdminError> {
        let slots = slots_of_ranges(ranges)?;

        let primary = self.nodes.primary_of(self.nodes.myself());
        let is_served = |&slot: &Slot| {
            (primary.is_some() && self.routing.slots().owner(slot) == primary)
                || self.routing.slots().importing_from(slot).is_some()
                || self.slot_states.is_in_move(slot)
        };
        if !must_obey && let Some(slot) = slots.iter().find(is_served) {
            return Err(AdminError::SlotServed(slot));
        }
        Ok(slots)
    }

    /// Whether this shard takes part in a migration whose outcome is not known yet.
    pub fn has_pending_moves(&self) -> bool {
        let is_primary = self.nodes.me().is_primary();
        let is_pending = |state: &SlotState| {
            state.keys == KeyState::Offered
                || (is_primary && state.service == ServiceState::Awaited)
        };
        self.slot_states.any(is_pending) || !self.slot_states.imports().is_empty()
    }

    /// Whether this node's shard has no slots, and cannot get any from a running migration.
    pub fn is_shard_idle(&self) -> bool {
        let primary = self.nodes.primary_of(self.nodes.myself()).unwrap_or(self.nodes.myself());
        let is_moving =
            self.slot_states.is_migration_source() || !self.slot_states.imports().is_empty();
        if self.nodes.me().is_primary() {
            return !self.routing.has_slots(self.nodes)
                && !is_moving
                && self.routing.slots().importing().len() == 0;
        }

        // A replica that has lost its primary will never see the end of a migration in its log, so
        // it considers the migration finished once another shard has accepted the slots.
        let is_alone = self.nodes[primary].is(NodeFlags::FAILING | NodeFlags::NOADDR);
        let is_over = is_alone && !self.slot_states.any(|state| state.keys == KeyState::Offered);
        self.claimed_by(primary).is_none() && (!is_moving || is_over)
    }

    /// Returns the target of a migrating slot if a MIGRATE to `host` and `port` is addressed to it.
    /// An operator may also send keys somewhere else.
    pub fn target_at(&self, slot: Slot, host: &[u8], port: u16) -> Option<NodeIndex> {
        let target = self.routing.slots().migrating_to(slot)?;
        let node = &self.nodes[target];
        let hosts = [&node.address.ip, &node.lost_ip, &node.hostname];
        let has_port = [node.address.port, node.address.tls_port].contains(&port);
        let has_host = hosts.iter().any(|known| known.as_bytes() == host);
        let is_addressed = has_host && (has_port || node.is(NodeFlags::NOADDR));
        is_addressed.then_some(target)
    }
}
