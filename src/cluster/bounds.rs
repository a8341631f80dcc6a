//! The greatest numbers that a peer may name. A packet or a message with a greater one is ignored.
//!
//! Nodes copy the greatest epoch, term or switch that they see, and later need a greater one. A
//! fixed limit would only be another end for such a counter, and a limit for each step would let a
//! peer get there in many steps. So the limit grows with the time, faster than a cluster counts. A
//! counter that a peer has pushed to the limit can go on a millisecond later, and never overflows.

use super::wire::{Body, Header};
use super::{Cluster, Epoch, SlotSet};
use crate::base::limits::SLOTS;
use crate::shard::LEASE_MS_MAX;

/// The limit for counters at the Unix epoch. CLUSTER SET-CONFIG-EPOCH accepts no more.
const COUNTER_MAX_IN_1970: u64 = i64::MAX as u64;
/// The limit for bytes and loads. The planner adds them up for all slots, and takes percentages.
const AMOUNT_MAX: u64 = 1 << 42;

/// Checks the numbers of one packet, message or entry. Each check returns a valid number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    counter_max: u64,
    greatest_epoch: u64,
}

impl Bounds {
    /// For the counters that this node has saved itself. Its clock may have gone back since.
    pub(super) const OWN: Bounds = Bounds { counter_max: u64::MAX, greatest_epoch: 0 };

    /// For what a peer sends at this time.
    pub(super) fn at(now_ms: u64) -> Bounds {
        Bounds { counter_max: COUNTER_MAX_IN_1970.saturating_add(now_ms), greatest_epoch: 0 }
    }

    /// A number that only grows: a switch, a version, a sequence number or an offset.
    pub(super) fn counter(&self, number: u64) -> Option<u64> {
        (number <= self.counter_max).then_some(number)
    }

    /// A counter that the next election must exceed.
    pub(super) fn epoch(&mut self, number: u64) -> Option<u64> {
        self.greatest_epoch = self.greatest_epoch.max(self.counter(number)?);
        Some(number)
    }

    /// The length of a lease. An election waits for its end.
    pub(super) fn lease(&self, ms: u64) -> Option<u64> {
        (ms <= LEASE_MS_MAX).then_some(ms)
    }

    /// A size or a load in a report. It is only an estimate, so a greater one is cut.
    pub(super) fn amount(&self, number: u64) -> Option<u64> {
        Some(number.min(AMOUNT_MAX))
    }
}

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
        if Epoch(bounds.greatest_epoch) > self.current_epoch.next() {
            self.current_epoch = Epoch(bounds.greatest_epoch);
        }
    }
}
