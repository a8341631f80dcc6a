//! Checks the counters and the slots in the binary part of a packet. `base/bounds.rs` explains the
//! limit for counters.
//!
//! A failover group (`is_group`) is a cluster of one shard. The returned `Bounds` record the
//! greatest epoch in the packet.

use base::bounds::Bounds;
use base::limits::SLOTS;

use crate::protocol::SlotSet;
use crate::protocol::wire::{PacketBody, PacketHeader};

/// Validates the counters and slots of a packet, and returns `None` if any is impossible. The
/// payload of a bus message is validated when it is decoded.
pub fn bounds_of(
    header: &PacketHeader,
    body: &PacketBody<'_>,
    is_group: bool,
    unix_ms: u64,
) -> Option<Bounds> {
    // The primary of a failover group owns all slots.
    let is_possible_claim = |slots: &SlotSet| !is_group || slots.is_empty() || slots.len() == SLOTS;

    let mut bounds = Bounds::at(unix_ms);
    bounds.epoch(header.current_epoch.0)?;
    bounds.epoch(header.config_epoch.0)?;
    bounds.epoch(header.extra.map_or(0, |extra| extra.term_epoch))?;
    bounds.counter(header.offset)?;

    let has_valid_slots = match body {
        PacketBody::Update { config_epoch, slots, .. } => {
            bounds.epoch(config_epoch.0)?;
            is_possible_claim(slots)
        }
        // A greeting claims nothing. Let it through so that its receiver can explain why the two
        // nodes are incompatible.
        PacketBody::Greeting(_) => return Some(bounds),
        _ => true,
    };
    (has_valid_slots && is_possible_claim(&header.slots)).then_some(bounds)
}
