//! The slot table, which maps each slot to the node that handles its requests. It is purely a
//! cache, derived from the slot map and the primary of each shard.
//!
//! A slot is *open* while it is MIGRATING or IMPORTING. It changes hands when the source *offers*
//! it and the target *accepts* it (`consensus::slot_map`). A *voter* is a primary that takes part
//! in elections because it has slots.

use std::collections::BTreeMap;

use base::limits::SLOTS;
use base::slots::{SLOT_BYTES, Slot, SlotSet, all_slots};
use consensus::slot_map::{RangeMap, SlotSpan};

use crate::protocol::NodeIndex;

/// The slot table's entry for one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotRow {
    /// The primary of the shard that owns the slot.
    pub owner: Option<NodeIndex>,
    /// The primary that counts as a voter because of this slot. Between the offer and the accept,
    /// this is still the migration source, because other nodes may not know about the offer.
    pub voter: Option<NodeIndex>,
    /// Set while this node's shard migrates or imports the slot key by key.
    pub open: Option<OpenSlotPeer>,
    /// Whether this node's shard owns the slot.
    pub is_in_shard: bool,
    /// Whether the newest version is a transfer offer.
    pub is_offered: bool,
    /// Whether this node is the owner, and may answer requests.
    pub is_served: bool,
}

/// The node on the other side of a slot that is migrated key by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenSlotPeer {
    MigratingTo(NodeIndex),
    ImportingFrom(NodeIndex),
}

/// The slots of one node.
#[derive(Clone, Debug, Default)]
struct Owned {
    slots: SlotSet,
    count: usize,
    /// The number of slots that make the node a voter.
    votes: usize,
}

/// The owner of every slot, and the open slots. `rows` is authoritative; the other fields are
/// indexes into it.
#[derive(Clone, Debug)]
pub struct SlotTable {
    rows: RangeMap<SlotRow>,
    /// The owner of each slot, indexed by slot number for constant-time lookups.
    owners: Box<[Option<NodeIndex>]>,
    owned: BTreeMap<NodeIndex, Owned>,
    /// The number of slots that have an owner.
    assigned: usize,
    migrating: BTreeMap<Slot, NodeIndex>,
    importing: BTreeMap<Slot, NodeIndex>,
    /// The served slots that are not open. Most requests need only this check.
    stable: SlotSet,
    version: u64,
}

impl Default for SlotTable {
    fn default() -> Self {
        SlotTable {
            rows: RangeMap::of(SlotSpan::ALL, SlotRow::default()),
            owners: vec![None; SLOTS].into(),
            owned: BTreeMap::new(),
            assigned: 0,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            stable: SlotSet::default(),
            version: 0,
        }
    }
}

impl SlotTable {
    /// Replaces some rows. Returns the old and the new value of each row that has changed.
    pub(super) fn update(&mut self, rows: &RangeMap<SlotRow>) -> RangeMap<(SlotRow, SlotRow)> {
        let changes = rows.zip_map(&self.rows, |&new, &old| (new != old).then_some((old, new)));
        for (span, &(old, new)) in changes.iter() {
            self.version += 1;
            for slot in span.first()..=span.last() {
                self.update_indexes(Slot(slot), old, new);
            }
        }

        self.owned.retain(|_, owned| owned.count + owned.votes > 0);
        self.rows.set_all(&changes.filter_map(|&(_, new)| Some(new)));
        changes
    }

    /// Asserts invariants 1 and 2 of the `routing` module, for the first slot of each row.
    pub(super) fn check(&self) {
        for (span, row) in self.rows.iter() {
            let slot = Slot(span.first());
            assert_eq!(self.owner(slot), row.owner, "the index has the owner of the row");
            assert_eq!(self.is_stable(slot), row.is_served && row.open.is_none());
            assert!(row.is_in_shard || !row.is_served, "a node serves only the slots of its shard");
        }
    }

    /// Updates all indexes for one slot whose row changes from `old` to `new`.
    fn update_indexes(&mut self, slot: Slot, old: SlotRow, new: SlotRow) {
        self.owners[usize::from(slot.0)] = new.owner;
        if let Some(owner) = old.owner {
            let owned = self.owned.get_mut(&owner).expect("an owner has slots");
            owned.slots.remove(slot);
            owned.count -= 1;
            self.assigned -= 1;
        }
        if let Some(owner) = new.owner {
            let owned = self.owned.entry(owner).or_default();
            owned.slots.insert(slot);
            owned.count += 1;
            self.assigned += 1;
        }

        if let Some(voter) = old.voter {
            self.owned.get_mut(&voter).expect("a voter has slots").votes -= 1;
        }
        if let Some(voter) = new.voter {
            self.owned.entry(voter).or_default().votes += 1;
        }

        if old.open != new.open {
            self.migrating.remove(&slot);
            self.importing.remove(&slot);
            match new.open {
                Some(OpenSlotPeer::MigratingTo(node)) => self.migrating.insert(slot, node),
                Some(OpenSlotPeer::ImportingFrom(node)) => self.importing.insert(slot, node),
                None => None,
            };
        }

        if new.is_served && new.open.is_none() {
            self.stable.insert(slot);
        } else {
            self.stable.remove(slot);
        }
    }

    /// Whether this node serves `slot`, and `slot` is neither migrating nor importing.
    #[inline]
    pub fn is_stable(&self, slot: Slot) -> bool {
        self.stable.contains(slot)
    }

    pub fn stable(&self) -> &SlotSet {
        &self.stable
    }

    /// The last slot of the run of stable slots that begins at `first`.
    pub fn last_stable(&self, first: Slot) -> Slot {
        let later = self.rows.iter().skip_while(|(span, _)| span.last() < first.0);
        let stable = later.take_while(|(span, _)| self.is_stable(Slot(span.first())));
        stable.last().map_or(first, |(span, _)| Slot(span.last()))
    }

    /// A counter that is incremented on every change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Whether this node owns `slot`, and may answer requests for it.
    pub fn is_served(&self, slot: Slot) -> bool {
        self.is_stable(slot) || self.rows.get(slot.0).is_some_and(|row| row.is_served)
    }

    #[inline]
    pub fn owner(&self, slot: Slot) -> Option<NodeIndex> {
        self.owners[usize::from(slot.0)]
    }

    /// The maximal ranges of slots with the same owner, in order, as (first, last, owner).
    pub fn ranges_by_owner(&self) -> Vec<(Slot, Slot, NodeIndex)> {
        let mut ranges: Vec<(Slot, Slot, NodeIndex)> = Vec::new();
        for (span, row) in self.rows.iter() {
            let Some(owner) = row.owner else { continue };
            match ranges.last_mut() {
                Some((_, last, before)) if last.0 + 1 == span.first() && *before == owner => {
                    *last = Slot(span.last());
                }
                _ => ranges.push((Slot(span.first()), Slot(span.last()), owner)),
            }
        }
        ranges
    }

    /// The slots of a node. `None` if it owns none.
    pub fn owned_by(&self, node: NodeIndex) -> Option<&SlotSet> {
        self.owned.get(&node).filter(|owned| owned.count > 0).map(|owned| &owned.slots)
    }

    /// The number of slots that `node` owns.
    pub fn count_of(&self, node: NodeIndex) -> usize {
        self.owned.get(&node).map_or(0, |owned| owned.count)
    }

    /// Whether a node is a voter because of any slot.
    pub fn has_vote(&self, node: NodeIndex) -> bool {
        self.owned.get(&node).is_some_and(|owned| owned.votes > 0)
    }

    /// Whether a node owns all of `slots`.
    pub fn owns(&self, node: NodeIndex, slots: &SlotSet) -> bool {
        self.owned_by(node).is_some_and(|owned| slots.is_subset(owned))
    }

    /// The slots that have an owner.
    pub fn assigned_slots(&self) -> SlotSet {
        match self.assigned {
            SLOTS => SlotSet::from_bytes(&[u8::MAX; SLOT_BYTES]),
            _ => all_slots().filter(|&slot| self.owner(slot).is_some()).collect(),
        }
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

    /// The migrating slots in order, with their targets.
    pub fn migrating(&self) -> impl ExactSizeIterator<Item = (Slot, NodeIndex)> + '_ {
        self.migrating.iter().map(|(&slot, &to)| (slot, to))
    }

    /// The importing slots in order, with their sources.
    pub fn importing(&self) -> impl ExactSizeIterator<Item = (Slot, NodeIndex)> + '_ {
        self.importing.iter().map(|(&slot, &from)| (slot, from))
    }
}
