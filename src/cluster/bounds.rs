//! Checks the epochs, the offset and the slots in the header of a packet, and in an UPDATE.
//! `base/bounds.rs` explains the limit for epochs and offsets.

use super::wire::{Body, Header};
use super::{Cluster, Epoch, SlotSet};
pub(super) use crate::base::bounds::Bounds;
use crate::base::limits::SLOTS;

impl Cluster {
    /// Checks the numbers and the slots of a packet. The text of a message is checked when it is
    /// read.
    pub(super) fn bounds_of(
        &self,
        header: &Header,
        body: &Body<'_>,
        now_ms: u64,
    ) -> Option<Bounds> {
        let mut bounds = Bounds::at(now_ms);
        bounds.epoch(header.current_epoch.0)?;
        bounds.epoch(header.config_epoch.0)?;
        bounds.epoch(header.extra.map_or(0, |extra| extra.term_epoch))?;
        bounds.counter(header.offset)?;
        let has_valid_slots = match body {
            Body::Update { config_epoch, slots, .. } => {
                bounds.epoch(config_epoch.0)?;
                self.is_possible_claim(slots)
            }
            // A greeting claims nothing, and its receiver says why the two nodes do not fit.
            Body::Greeting(_) => return Some(bounds),
            _ => true,
        };
        (has_valid_slots && self.is_possible_claim(&header.slots)).then_some(bounds)
    }

    /// The primary of a failover group owns all slots.
    pub(super) fn is_possible_claim(&self, slots: &SlotSet) -> bool {
        !self.is_group() || slots.is_empty() || slots.len() == SLOTS
    }

    /// Call this before a known node's packet takes effect. Elections count on from the current
    /// epoch, so a term or a claim far beyond it could never be replaced. A node that joins a shard
    /// promises the next epoch, so one step ahead is normal.
    pub(super) fn keep_up_with(&mut self, bounds: Bounds) {
        if Epoch(bounds.greatest_epoch()) > self.current_epoch.next() {
            self.current_epoch = Epoch(bounds.greatest_epoch());
        }
    }
}
