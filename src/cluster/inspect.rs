//! The questions about slots that `crate::autopilot` asks. The autopilot does not read the slot
//! table itself, so it does not depend on how slots change their owners.

use serde::{Deserialize, Serialize};

use super::{Cluster, Env, NodeFlags, NodeId, NodeIndex, SlotSet, all_slots};
use crate::base::limits::SLOTS;
use crate::keyspace::{SLOT_BYTES, Slot};

/// A slot in the state MIGRATING or IMPORTING on this primary (CLUSTER SETSLOT).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSlot {
    pub slot: Slot,
    /// The present primary of the shard at the other end.
    pub peer: NodeId,
    pub is_importing: bool,
    /// Whether this node has keys of the slot, or may get keys back.
    pub has_keys: bool,
}

impl Cluster {
    /// Whether any slot has an owner.
    pub fn has_assigned_slots(&self) -> bool {
        self.slots.assigned() > 0
    }

    /// The slots that have an owner.
    pub fn assigned_slots(&self) -> SlotSet {
        match self.slots.assigned() {
            SLOTS => SlotSet::from_bytes(&[u8::MAX; SLOT_BYTES]),
            _ => all_slots().filter(|&slot| self.slots.owner(slot).is_some()).collect(),
        }
    }

    /// Whether this node sends clients to `node` for any slot.
    pub fn owns_slots(&self, node: NodeIndex) -> bool {
        self.slots.count_of(node) > 0
    }

    /// The slots that `node` owns, and has not given up. `None` if there are none.
    pub fn claimed_by(&self, node: NodeIndex) -> Option<SlotSet> {
        let mut slots = self.slots.owned_by(node)?.clone();
        slots.subtract(&self.slots.unclaimed);
        (!slots.is_empty()).then_some(slots)
    }

    /// The open slots of this node. A replica has none.
    pub fn open_slots(&self, env: Env) -> impl Iterator<Item = OpenSlot> {
        let leaving = self.slots.migrating().map(|(slot, peer)| (slot, peer, false));
        let coming = self.slots.importing().map(|(slot, peer)| (slot, peer, true));
        let open = self.me().is_primary().then(|| leaving.chain(coming));
        open.into_iter().flatten().map(move |(slot, peer, is_importing)| {
            let peer = self.nodes[self.leader_of(peer)].id;
            OpenSlot { slot, peer, is_importing, has_keys: self.holds_keys(slot, env) }
        })
    }

    /// Whether this shard has offered slots, and may get them back.
    pub(super) fn has_offers(&self) -> bool {
        !self.offers().is_empty()
    }

    /// Whether this shard takes part in an atomic migration whose outcome is open.
    pub fn has_pending_moves(&self) -> bool {
        self.has_offers() || !self.imports().is_empty()
    }

    /// Whether the shard of this node neither has slots nor can get any from a running move.
    pub fn is_shard_idle(&self) -> bool {
        if self.me().is_primary() {
            let imports_keys = self.slots.importing().len() > 0;
            return !self.has_slots() && !self.has_pending_moves() && !imports_keys;
        }
        // A replica that has lost its primary never reads the end of a move in its log. For such a
        // replica, a move is over when other shards claim the slots.
        let primary = self.primary_of(self.myself).unwrap_or(self.myself);
        let is_alone = self.nodes[primary].is(NodeFlags::FAILING | NodeFlags::NOADDR);
        let is_over = |slot| is_alone && !self.is_unclaimed(slot);
        let mut moves = self.offers().iter().chain(self.imports());
        self.claimed_by(primary).is_none() && moves.all(|it| it.slots.iter().all(is_over))
    }
}
