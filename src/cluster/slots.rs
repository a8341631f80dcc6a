//! The slot table: the owner of each slot, and the open slots. A slot is open while it is migrating
//! or importing. Claims, commands and redirects use this table.

use std::collections::BTreeMap;

use super::nodes::NodeIndex;
use crate::base::limits::SLOTS;
use crate::keyspace::Slot;

/// Size of a slot set on the bus, in bytes.
pub const SLOT_BYTES: usize = SLOTS / 8;

const _: () = assert!(SLOTS.is_multiple_of(64));

/// A set of slots in the format of the bus: slot n is bit `n % 8` of byte `n / 8`.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u8; SLOT_BYTES]>);

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet(Box::new([0; SLOT_BYTES]))
    }
}

impl SlotSet {
    /// Reads a set in the format of the bus.
    pub fn from_bytes(bytes: &[u8; SLOT_BYTES]) -> Self {
        SlotSet(Box::new(*bytes))
    }

    /// The set in the format of the bus.
    pub fn as_bytes(&self) -> &[u8; SLOT_BYTES] {
        &self.0
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[usize::from(slot.0) / 8] & (1 << (slot.0 % 8)) != 0
    }

    /// Adds a slot. Returns whether it is new.
    pub fn insert(&mut self, slot: Slot) -> bool {
        let new = !self.contains(slot);
        self.0[usize::from(slot.0) / 8] |= 1 << (slot.0 % 8);
        new
    }

    /// Removes a slot. Returns whether it was in the set.
    pub fn remove(&mut self, slot: Slot) -> bool {
        let old = self.contains(slot);
        self.0[usize::from(slot.0) / 8] &= !(1 << (slot.0 % 8));
        old
    }

    pub fn clear(&mut self) {
        self.0.fill(0);
    }

    /// Removes every slot that is in another set.
    pub fn subtract(&mut self, other: &SlotSet) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(mine, theirs)| *mine &= !theirs);
    }

    pub fn intersects(&self, other: &SlotSet) -> bool {
        self.0.iter().zip(other.0.iter()).any(|(mine, theirs)| mine & theirs != 0)
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|byte| byte.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|&byte| byte == 0)
    }

    /// The slots in order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        let mut next = 0;
        std::iter::from_fn(move || {
            let slot = self.find(next, true)?;
            next = slot + 1;
            Some(Slot(slot as u16))
        })
    }

    /// The slots as ranges (first, last), in order.
    pub fn ranges(&self) -> Vec<(Slot, Slot)> {
        let (mut ranges, mut next) = (Vec::new(), 0);
        while let Some(first) = self.find(next, true) {
            next = self.find(first, false).unwrap_or(SLOTS);
            ranges.push((Slot(first as u16), Slot(next as u16 - 1)));
        }
        ranges
    }

    /// Finds the first slot at or after `from` that is in the set. If `present` is false, finds the
    /// first slot that is not in the set.
    fn find(&self, from: usize, present: bool) -> Option<usize> {
        let (words, _) = self.0.as_chunks();
        let mut skipped = from % 64;
        for (index, &word) in words.iter().enumerate().skip(from / 64) {
            let bits = u64::from_le_bytes(word) ^ if present { 0 } else { u64::MAX };
            let bits = bits >> skipped << skipped;
            if bits != 0 {
                return Some(index * 64 + bits.trailing_zeros() as usize);
            }
            skipped = 0;
        }
        None
    }
}

impl std::fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ranges = self.ranges();
        f.debug_set().entries(ranges.iter().map(|(from, to)| (from.0, to.0))).finish()
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = SlotSet::default();
        slots.into_iter().for_each(|slot| {
            set.insert(slot);
        });
        set
    }
}

pub fn all_slots() -> impl Iterator<Item = Slot> {
    (0..SLOTS as u16).map(Slot)
}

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

    fn update_stable(&mut self, slot: Slot) {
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
        }
        self.unmark(|other| other == node);
        self.taken.retain(|_, taken| taken.from != node);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_lists_its_slots(ranges in prop::collection::vec((0..SLOTS, 0..300usize), 0..8)) {
            let mut model = vec![false; SLOTS];
            for (from, length) in ranges {
                (from..SLOTS.min(from + length)).for_each(|slot| model[slot] ^= true);
            }
            let slots: Vec<Slot> = all_slots().filter(|slot| model[usize::from(slot.0)]).collect();
            let set: SlotSet = slots.iter().copied().collect();
            prop_assert_eq!(set.iter().collect::<Vec<_>>(), &slots[..]);
            let ranges = set.ranges();
            let listed = ranges.iter().flat_map(|(first, last)| (first.0..=last.0).map(Slot));
            prop_assert_eq!(listed.collect::<Vec<_>>(), slots);
            prop_assert!(ranges.windows(2).all(|pair| pair[0].1.0 + 1 < pair[1].0.0));
        }
    }
}
