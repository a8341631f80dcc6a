//! Hidden slots hold keys that are stored here but not served: those that a slot migration has
//! imported before this node owns the slot, and those that it has left behind.
//!
//! A lookup by name still finds a hidden key, and snapshots include it. Key counts, scans, random
//! sampling, keyspace events, active expiry and eviction all skip it.

use std::sync::Arc;

use base::slots::{Slot, SlotSet};

use super::tables::databases::Databases;

/// The hidden slots of a keyspace. Each database has a reference to the same set.
#[derive(Debug, Default)]
pub struct HiddenSlots {
    /// `None` if there are none.
    slots: Option<Arc<SlotSet>>,
    /// The keys that have become visible since [`HiddenSlots::take_revealed_keys`].
    revealed_keys: u64,
}

impl HiddenSlots {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slots.is_none()
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.slots.as_ref().is_some_and(|slots| slots.contains(slot))
    }

    /// Replaces the slots, also in `dbs`. Returns whether they have changed.
    pub(super) fn replace(&mut self, slots: SlotSet, dbs: &mut Databases) -> bool {
        let slots = (!slots.is_empty()).then(|| Arc::new(slots));
        if slots == self.slots {
            return false;
        }

        let previous = std::mem::replace(&mut self.slots, slots);
        for slot in previous.iter().flat_map(|slots| slots.iter()) {
            if !self.contains(slot) {
                self.revealed_keys += dbs.keys_in_slot(slot) as u64;
            }
        }
        self.apply_to(dbs);
        true
    }

    /// Hides exactly these slots in `dbs`.
    pub(super) fn apply_to(&self, dbs: &mut Databases) {
        for db in dbs.iter_mut() {
            db.set_hidden(self.slots.clone());
        }
    }

    pub(super) fn take_revealed_keys(&mut self) -> u64 {
        std::mem::take(&mut self.revealed_keys)
    }
}
