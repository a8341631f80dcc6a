//! Checks the counters and the slots in the binary part of a packet. `base/bounds.rs` explains the
//! limit for counters.

use base::bounds::Bounds;
use base::limits::SLOTS;

use crate::protocol::SlotSet;
use crate::protocol::wire::{Body, Header};

/// Checks the numbers and the slots of a packet. The text of a message is checked when it is read.
pub fn bounds_of(header: &Header, body: &Body<'_>, is_group: bool, unix_ms: u64) -> Option<Bounds> {
    // The primary of a failover group owns all slots.
    let is_possible_claim = |slots: &SlotSet| !is_group || slots.is_empty() || slots.len() == SLOTS;
    let mut bounds = Bounds::at(unix_ms);
    bounds.epoch(header.current_epoch.0)?;
    bounds.epoch(header.config_epoch.0)?;
    bounds.epoch(header.extra.map_or(0, |extra| extra.term_epoch))?;
    bounds.counter(header.offset)?;
    let has_valid_slots = match body {
        Body::Update { config_epoch, slots, .. } => {
            bounds.epoch(config_epoch.0)?;
            is_possible_claim(slots)
        }
        // A greeting claims nothing, and its receiver says why the two nodes do not fit.
        Body::Greeting(_) => return Some(bounds),
        _ => true,
    };
    (has_valid_slots && is_possible_claim(&header.slots)).then_some(bounds)
}
