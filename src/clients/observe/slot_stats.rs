//! The CPU time and network traffic of each slot, for CLUSTER SLOT-STATS.

use base::limits::SLOTS;
use base::slots::Slot;

#[derive(Clone, Copy, Debug, Default)]
pub struct SlotCost {
    pub nanos: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
}

/// Sums up the commands inside the running transaction or script, which is charged to its slot as a
/// whole when it ends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Nested {
    first_slot: Option<Slot>,
    has_other_slot: bool,
    /// The size of the queued requests.
    pub input_bytes: u64,
}

impl Nested {
    pub fn add(&mut self, slot: Option<Slot>, input_bytes: u64) {
        self.first_slot = self.first_slot.or(slot);
        self.has_other_slot |= slot.is_some() && slot != self.first_slot;
        self.input_bytes += input_bytes;
    }

    /// Returns the slot of the keys, unless the keys belong to several slots.
    pub fn slot(&self) -> Option<Slot> {
        if self.has_other_slot { None } else { self.first_slot }
    }
}

/// The accumulated cost of every slot.
#[derive(Debug, Default)]
pub struct SlotStats {
    /// The index is the slot. The list is empty until a slot has a cost.
    costs: Vec<SlotCost>,
    pub nested: Nested,
}

impl SlotStats {
    pub fn get(&self, slot: Slot) -> SlotCost {
        self.costs.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    pub fn add(&mut self, slot: Slot, cost: SlotCost) {
        self.costs.resize(SLOTS, SlotCost::default());
        let sum = &mut self.costs[usize::from(slot.0)];
        sum.nanos += cost.nanos;
        sum.input_bytes += cost.input_bytes;
        sum.output_bytes += cost.output_bytes;
    }

    /// Resets the statistics of the slots that `is_kept` rejects.
    pub fn retain(&mut self, is_kept: impl Fn(Slot) -> bool) {
        for (number, cost) in self.costs.iter_mut().enumerate() {
            if !is_kept(Slot(number as u16)) {
                *cost = SlotCost::default();
            }
        }
    }
}
