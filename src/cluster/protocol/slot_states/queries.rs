//! The questions about slots that commands, migrations and the autopilot ask.

use base::slots::Slot;
use consensus::slot_map::Slots;
use serde::{Deserialize, Serialize};

use super::{SlotStates, to_set, to_slots};
use crate::protocol::{
    AdminError, Env, KeyState, Leaders, Leaving, MigrationId, NodeFlags, NodeId, NodeIndex, Nodes,
    Routing, Service, SlotSet, SlotState, slots_of_ranges,
};

/// How a give has ended for its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveOutcome {
    Open,
    Taken,
    Returned,
}

/// A slot that this primary sends or receives key by key (CLUSTER SETSLOT).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSlot {
    pub slot: Slot,
    /// The present primary of the shard at the other end.
    pub peer: NodeId,
    pub is_importing: bool,
    /// Whether this node has keys of the slot, or may get keys back.
    pub has_keys: bool,
}

impl SlotStates {
    /// A number that changes whenever the state of a slot may have changed.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The slots whose keys no client may see on this node.
    pub fn hidden_slots(&self) -> SlotSet {
        // The keys of a failover group belong to no slot.
        self.select(|state| state.is_hidden() && !self.is_group)
    }

    /// The hidden slots whose keys the primary deletes.
    pub fn stale_slots(&self) -> SlotSet {
        self.select(|state| state.keys == KeyState::Stale && !self.is_group)
    }

    /// The slots whose hidden keys this shard keeps for their owner.
    pub fn kept_slots(&self) -> SlotSet {
        self.select(|state| state.is_kept() && !self.is_group)
    }

    /// The kept slots whose take this node does not know yet.
    pub fn given_slots(&self) -> SlotSet {
        to_set(&self.map.spared())
    }

    /// The slots whose keys this shard serves, imports, or keeps for their owner.
    pub fn needed_slots(&self) -> SlotSet {
        self.select(|state| match state.keys {
            KeyState::Plain => state.service != Service::Elsewhere,
            KeyState::Stale => false,
            KeyState::Importing | KeyState::Arriving | KeyState::Given | KeyState::Kept => true,
        })
    }

    /// The slots for which a move still needs this shard.
    pub fn unsettled_slots(&self) -> SlotSet {
        self.select(|state| state.is_unsettled())
    }

    /// The slots that their foreign owner no longer claims, and that nobody else claims yet.
    pub fn unclaimed_slots(&self) -> SlotSet {
        self.select(|state| state.is_unclaimed)
    }

    /// Whether this shard imports a slot, or keeps a copy of it.
    pub fn is_in_move(&self, slot: Slot) -> bool {
        self.state(slot).is_unsettled()
            || self.imports().iter().any(|import| import.slots.contains(slot))
    }

    /// Whether this node's shard has taken all of `slots`.
    pub fn has_in_shard(&self, slots: &SlotSet) -> bool {
        self.all(slots, |state| state.service == Service::Served)
    }

    /// Whether this shard keeps a copy of a slot that it may get back.
    pub(crate) fn is_keeper(&self) -> bool {
        self.any(|state| state.is_kept())
    }

    /// What has become of slots that this node has given away.
    pub fn give_outcome(&self, slots: &SlotSet) -> GiveOutcome {
        let is_decided =
            |it: &super::SlotState| it.keys != KeyState::Given && it.service != Service::Awaited;
        if !self.all(slots, is_decided) {
            GiveOutcome::Open
        } else if self.all(slots, |it| it.service == Service::Elsewhere) {
            GiveOutcome::Taken
        } else {
            GiveOutcome::Returned
        }
    }

    /// Whether an import is open. It ends with the term of this primary.
    pub fn is_receiving(&self, id: MigrationId) -> bool {
        self.led_term().is_some() && self.imports().iter().any(|it| it.id == id)
    }

    pub(crate) fn slots_of_import(&self, id: MigrationId) -> Slots {
        let import = self.imports().iter().find(|import| import.id == id);
        import.map(|import| to_slots(&import.slots)).unwrap_or_default()
    }
}

/// The moves of slots in which this node's shard takes part, at one moment.
#[derive(Clone, Copy)]
pub struct Moves<'a> {
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
    pub leaving: &'a Leaving,
}

impl<'a> Moves<'a> {
    /// The slots that `node` owns, and has not given up. `None` if there are none.
    pub fn claimed_by(&self, node: NodeIndex) -> Option<SlotSet> {
        let mut slots = self.routing.slots().owned_by(node)?.clone();
        slots.subtract(&self.slot_states.unclaimed_slots());
        (!slots.is_empty()).then_some(slots)
    }

    /// The open slots of this node. A replica has none.
    pub fn open_slots(self, env: Env<'a>) -> impl Iterator<Item = OpenSlot> + 'a {
        let leaving = self.routing.slots().migrating().map(|(slot, peer)| (slot, peer, false));
        let coming = self.routing.slots().importing().map(|(slot, peer)| (slot, peer, true));
        let open = self.nodes.me().is_primary().then(|| leaving.chain(coming));
        open.into_iter().flatten().map(move |(slot, peer, is_importing)| {
            let peer = self.nodes[self.leaders.leader_of(peer, self.nodes)].id;
            OpenSlot { slot, peer, is_importing, has_keys: self.leaving.holds_keys(slot, env) }
        })
    }

    /// Returns the slots whose keys TRIMSLOTS removes. For `ranges`, see
    /// [`crate::protocol::Cluster::add_slots`]. Unless `is_obeyed`, the shard of this node must
    /// neither own nor import any of them.
    pub fn slots_to_trim(
        &self,
        ranges: impl IntoIterator<Item = Result<(Slot, Slot), AdminError>>,
        is_obeyed: bool,
    ) -> Result<SlotSet, AdminError> {
        let slots = slots_of_ranges(ranges)?;
        let primary = self.nodes.primary_of(self.nodes.myself());
        let is_served = |&slot: &Slot| {
            primary.is_some() && self.routing.slots().owner(slot) == primary
                || self.routing.slots().importing_from(slot).is_some()
                || self.slot_states.is_in_move(slot)
        };
        if !is_obeyed && let Some(slot) = slots.iter().find(is_served) {
            return Err(AdminError::SlotServed(slot));
        }
        Ok(slots)
    }

    /// Whether this shard takes part in a move whose outcome is open.
    pub fn has_pending_moves(&self) -> bool {
        let is_primary = self.nodes.me().is_primary();
        let is_open = |state: &SlotState| {
            state.keys == KeyState::Given || is_primary && state.service == Service::Awaited
        };
        self.slot_states.any(is_open) || !self.slot_states.imports().is_empty()
    }

    /// Whether the shard of this node neither has slots nor can get any from a running move.
    pub fn is_shard_idle(&self) -> bool {
        let primary = self.nodes.primary_of(self.nodes.myself()).unwrap_or(self.nodes.myself());
        let is_moving = self.slot_states.is_keeper() || !self.slot_states.imports().is_empty();
        if self.nodes.me().is_primary() {
            return !self.routing.has_slots(self.nodes)
                && !is_moving
                && self.routing.slots().importing().len() == 0;
        }
        // A replica that has lost its primary never reads the end of a move in its log. For such a
        // replica, a move is over when another shard has taken the slots.
        let is_alone = self.nodes[primary].is(NodeFlags::FAILING | NodeFlags::NOADDR);
        let is_over = is_alone && !self.slot_states.any(|state| state.keys == KeyState::Given);
        self.claimed_by(primary).is_none() && (!is_moving || is_over)
    }

    /// The target of a migrating slot, if a MIGRATE to `host` and `port` is meant for it.
    /// An operator may also send the keys elsewhere.
    pub fn target_at(&self, slot: Slot, host: &[u8], port: u16) -> Option<NodeIndex> {
        let target = self.routing.slots().migrating_to(slot)?;
        let node = &self.nodes[target];
        let hosts = [&node.address.ip, &node.lost_ip, &node.hostname];
        let has_port = [node.address.port, node.address.tls_port].contains(&port);
        let is_meant = hosts.iter().any(|it| it.as_bytes() == host)
            && (has_port || node.is(NodeFlags::NOADDR));
        is_meant.then_some(target)
    }
}
