//! Upper bounds for the counters that peers send. A node ignores any packet, message or log entry
//! with a larger counter.
//!
//! A node adopts the highest epoch that it sees and later needs a higher one. With a fixed limit, a
//! peer could send exactly that limit and make any further election impossible. Limiting each
//! increase would not help, because the peer could get there in many steps. The limit therefore
//! grows with wall-clock time, faster than any cluster increments its counters. A counter at the
//! limit can advance again a millisecond later, and never overflows.
//!
//! A field selects its check with an attribute: `#[serde(deserialize_with = "bounds::epoch")]`.

use std::cell::Cell;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// The limit for counters at the Unix epoch. CLUSTER SET-CONFIG-EPOCH accepts no more.
const COUNTER_MAX_IN_1970: u64 = i64::MAX as u64;
/// The limit for the sizes and loads that peers report. It leaves room for the rebalancing planner
/// to add them up over all slots and to compute percentages without an overflow.
const AMOUNT_MAX: u64 = 1 << 42;

thread_local! {
    /// The limits for the text that this thread decodes now. They are in a thread-local variable,
    /// because serde cannot pass an argument to [`counter`] and [`epoch`].
    static CURRENT: Cell<Bounds> = const { Cell::new(Bounds::OWN) };
}

/// Checks the counters of one packet, message or entry, and remembers the greatest epoch.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    counter_max: u64,
    greatest_epoch: u64,
}

impl Bounds {
    /// The bounds for counters that this node saved itself. The clock may have gone backwards
    /// since, so they correspond to a time that no clock reaches. Only a corrupt file exceeds them.
    pub const OWN: Bounds = Bounds::at(1 << 62);

    /// The bounds for what a peer sends at the time `unix_ms`.
    pub const fn at(unix_ms: u64) -> Bounds {
        Bounds { counter_max: COUNTER_MAX_IN_1970.saturating_add(unix_ms), greatest_epoch: 0 }
    }

    /// Checks a number that only grows, such as a version or an offset.
    pub fn counter(&self, number: u64) -> Option<u64> {
        (number <= self.counter_max).then_some(number)
    }

    /// Checks a counter that the next election must exceed.
    pub fn epoch(&mut self, number: u64) -> Option<u64> {
        self.greatest_epoch = self.greatest_epoch.max(self.counter(number)?);
        Some(number)
    }

    /// The greatest number that has passed [`Bounds::epoch`].
    pub fn greatest_epoch(&self) -> u64 {
        self.greatest_epoch
    }

    /// Calls `read`. During the call, [`counter`] and [`epoch`] check against these bounds.
    pub(super) fn apply_to<T>(self, read: impl FnOnce() -> T) -> (T, Bounds) {
        let outer = CURRENT.replace(self);
        let value = read();
        (value, CURRENT.replace(outer))
    }
}

/// Calls `check` with the bounds of the text that is being read.
fn with_current<T>(check: impl FnOnce(&mut Bounds) -> T) -> T {
    let mut bounds = CURRENT.get();
    let result = check(&mut bounds);
    CURRENT.set(bounds);
    result
}

/// Reads a field that must pass [`Bounds::counter`].
pub fn counter<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    let number = u64::deserialize(input)?;
    with_current(|bounds| bounds.counter(number))
        .ok_or_else(|| Error::custom("a counter is too great"))
}

/// Reads a field that must pass [`Bounds::epoch`].
pub fn epoch<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    let number = u64::deserialize(input)?;
    with_current(|bounds| bounds.epoch(number))
        .ok_or_else(|| Error::custom("an epoch is too great"))
}

/// Reads a size or a load. These are only estimates, so larger values are clamped rather than
/// rejected.
pub fn amount<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    Ok(u64::deserialize(input)?.min(AMOUNT_MAX))
}
