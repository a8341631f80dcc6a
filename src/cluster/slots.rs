//! The slot table: the owner of each slot, and the open slots. A slot is open while it is migrating
//! or importing. Claims, commands and redirects use this table.

use std::collections::BTreeMap;

use super::nodes::NodeIndex;
use crate::base::limits::SLOTS;
use crate::keyspace::{Slot, SlotSet, all_slots};

/// The slots of one node.
#[derive(Clone, Debug, Default)]
struct Owned {
    slots: SlotSet,
    count: usize,
}

/// The former owner of a slot that was moved here, and the time of the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Taken {
    pub(super) from: NodeIndex,
    pub(super) at_ms: u64,
}

/// The owner of every slot, and the open slots.
#[derive(Clone, Debug)]
pub struct SlotTable {
    owners: Box<[Option<NodeIndex>]>,
    /// The slots of each node that has ever owned one. Agrees with `owners`.
    owned: BTreeMap<NodeIndex, Owned>,
    assigned: usize,
    /// Slots that are migrating from this node or from its primary, and their targets.
    migrating: BTreeMap<Slot, NodeIndex>,
    /// Slots that this node or its primary is importing, and their sources.
    importing: BTreeMap<Slot, NodeIndex>,
    /// Slots that their owner no longer claims and no other node claims yet. This node does not
    /// send their owner to other nodes.
    pub unclaimed: SlotSet,
    /// Slots that were moved here and whose former owner may not know of the move yet.
    taken: BTreeMap<Slot, Taken>,
    /// Slots whose state the log must get (`entries.rs`).
    changed: Option<SlotSet>,
    /// The node that has this table.
    myself: Option<NodeIndex>,
    /// Slots that `myself` owns and that are not open. Most requests need only this check. Other
    /// slots must never be in this set.
    stable: SlotSet,
    /// Grows whenever an owner or an open slot changes.
    version: u64,
}

impl Default for SlotTable {
    fn default() -> Self {
        SlotTable {
            owners: vec![None; SLOTS].into(),
            owned: BTreeMap::new(),
            assigned: 0,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            unclaimed: SlotSet::default(),
            taken: BTreeMap::new(),
            changed: None,
            myself: None,
            stable: SlotSet::default(),
            version: 0,
        }
    }
}

impl SlotTable {
    pub fn set_myself(&mut self, myself: NodeIndex) {
        self.myself = Some(myself);
        all_slots().for_each(|slot| self.update_stable(slot));
    }

    /// Whether this node owns `slot`, and `slot` is neither migrating nor importing.
    #[inline]
    pub fn is_stable(&self, slot: Slot) -> bool {
        self.stable.contains(slot)
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    fn update_stable(&mut self, slot: Slot) {
        self.version += 1;
        let mine = self.myself.is_some() && self.owner(slot) == self.myself;
        let open = self.migrating.contains_key(&slot) || self.importing.contains_key(&slot);
        if mine && !open {
            self.stable.insert(slot);
        } else {
            self.stable.remove(slot);
        }
    }

    /// Ends the migrations from and to the nodes for which `is_gone` returns true.
    fn unmark(&mut self, is_gone: impl Fn(NodeIndex) -> bool) {
        let mut closed = Vec::new();
        for marks in [&mut self.migrating, &mut self.importing] {
            closed.extend(marks.extract_if(.., |_, node| is_gone(*node)).map(|(slot, _)| slot));
        }
        for slot in closed {
            self.note_change(slot);
            self.update_stable(slot);
        }
    }

    /// Lets `new` continue the migrations of `old`.
    pub(super) fn replace_peer(&mut self, old: NodeIndex, new: NodeIndex) {
        let peers = self.migrating.values_mut().chain(self.importing.values_mut());
        peers.filter(|peer| **peer == old).for_each(|peer| *peer = new);
    }

    pub(super) fn note_change(&mut self, slot: Slot) {
        self.changed.get_or_insert_default().insert(slot);
    }

    #[inline]
    pub(super) fn has_changed(&self) -> bool {
        self.changed.is_some()
    }

    pub(super) fn take_changed(&mut self) -> SlotSet {
        self.changed.take().unwrap_or_default()
    }

    #[inline]
    pub fn owner(&self, slot: Slot) -> Option<NodeIndex> {
        self.owners[usize::from(slot.0)]
    }

    /// Sets or removes the owner of a slot. Returns the former owner.
    pub fn set_owner(&mut self, slot: Slot, owner: Option<NodeIndex>) -> Option<NodeIndex> {
        let before = std::mem::replace(&mut self.owners[usize::from(slot.0)], owner);
        if before == owner {
            return before;
        }
        if let Some(owned) = before.and_then(|before| self.owned.get_mut(&before)) {
            owned.slots.remove(slot);
            owned.count -= 1;
            self.assigned -= 1;
        }
        if let Some(owner) = owner {
            let owned = self.owned.entry(owner).or_default();
            owned.slots.insert(slot);
            owned.count += 1;
            self.assigned += 1;
        }
        self.unclaimed.remove(slot);
        self.update_stable(slot);
        before
    }

    /// Records that a slot was moved here, and that its former owner may not know of the move yet.
    pub(super) fn note_taken(&mut self, slot: Slot, from: NodeIndex, at_ms: u64) {
        self.taken.insert(slot, Taken { from, at_ms });
    }

    pub fn forget_all_taken(&mut self) {
        self.taken.clear();
    }

    pub(super) fn forget_taken_slot(&mut self, slot: Slot) {
        self.taken.remove(&slot);
    }

    /// The former owner of a slot that was moved here, if that node may not know of the move yet.
    pub(super) fn taken(&self, slot: Slot) -> Option<Taken> {
        if self.taken.is_empty() { None } else { self.taken.get(&slot).copied() }
    }

    /// Removes a slot from `taken` when a pong shows that the former owner no longer claims it.
    /// `claimed` holds the slots in the pong. `answers_for` tells whether the sender represents a
    /// given former owner. Only slots that moved before `before_ms` are removed.
    pub(super) fn forget_taken(
        &mut self,
        answers_for: impl Fn(NodeIndex) -> bool,
        claimed: &SlotSet,
        before_ms: u64,
    ) {
        self.taken.retain(|slot, taken| {
            !answers_for(taken.from) || taken.at_ms >= before_ms || claimed.contains(*slot)
        });
    }

    /// The slots of a node. `None` if it owns none.
    pub fn owned_by(&self, node: NodeIndex) -> Option<&SlotSet> {
        self.owned.get(&node).filter(|owned| owned.count > 0).map(|owned| &owned.slots)
    }

    pub fn count_of(&self, node: NodeIndex) -> usize {
        self.owned.get(&node).map_or(0, |owned| owned.count)
    }

    /// The number of slots with an owner.
    pub fn assigned(&self) -> usize {
        self.assigned
    }

    #[inline]
    pub fn migrating_to(&self, slot: Slot) -> Option<NodeIndex> {
        if self.migrating.is_empty() { None } else { self.migrating.get(&slot).copied() }
    }

    #[inline]
    pub fn importing_from(&self, slot: Slot) -> Option<NodeIndex> {
        if self.importing.is_empty() { None } else { self.importing.get(&slot).copied() }
    }

    /// Marks a slot as migrating to a node, or ends its migration.
    pub fn set_migrating(&mut self, slot: Slot, to: Option<NodeIndex>) {
        let before = match to {
            Some(to) => self.migrating.insert(slot, to),
            None => self.migrating.remove(&slot),
        };
        if before != to {
            self.note_change(slot);
        }
        self.update_stable(slot);
    }

    /// Marks a slot as importing from a node, or ends its import.
    pub fn set_importing(&mut self, slot: Slot, from: Option<NodeIndex>) {
        let before = match from {
            Some(from) => self.importing.insert(slot, from),
            None => self.importing.remove(&slot),
        };
        if before != from {
            self.note_change(slot);
        }
        self.update_stable(slot);
    }

    /// The migrating slots in order, with their targets.
    pub fn migrating(&self) -> impl ExactSizeIterator<Item = (Slot, NodeIndex)> + '_ {
        self.migrating.iter().map(|(&slot, &to)| (slot, to))
    }

    /// The importing slots in order, with their sources.
    pub fn importing(&self) -> impl ExactSizeIterator<Item = (Slot, NodeIndex)> + '_ {
        self.importing.iter().map(|(&slot, &from)| (slot, from))
    }

    /// Ends all migrations and imports.
    pub fn close_all(&mut self) {
        self.unmark(|_| true);
    }

    /// Removes a node: its slots get no owner, and its migrations end.
    pub(super) fn forget(&mut self, node: NodeIndex) {
        if let Some(owned) = self.owned.remove(&node) {
            for slot in owned.slots.iter() {
                self.owners[usize::from(slot.0)] = None;
                self.unclaimed.remove(slot);
            }
            self.assigned -= owned.count;
            self.version += 1;
        }
        self.unmark(|other| other == node);
        self.taken.retain(|_, taken| taken.from != node);
    }
}
