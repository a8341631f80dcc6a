//! A schedule of keys that need attention at a certain time. Used for the idempotent IDs of streams
//! and for keys written to a writable replica.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// Keys with a time, indexed by key and ordered by time.
///
/// Invariant: both collections contain the same keys with the same times.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndex {
    by_key: BTreeMap<Box<[u8]>, i64>,
    order: BTreeSet<Entry>,
}

type Entry = (i64, Box<[u8]>);

impl ExpiryIndex {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Adds a key, or changes its time.
    pub(crate) fn set(&mut self, key: &[u8], at_ms: i64) {
        if self.by_key.get(key) != Some(&at_ms) {
            self.forget(key);
            self.by_key.insert(key.into(), at_ms);
            self.order.insert((at_ms, key.into()));
        }
    }

    /// Removes the entry of a key, if it has one.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some((key, at_ms)) = self.by_key.remove_entry(key) {
            self.order.remove(&(at_ms, key));
        }
    }

    /// Returns the first entry after `after` (or the very first), if it is due.
    pub(crate) fn next_due(&self, after: Option<&Entry>, now_ms: i64) -> Option<&Entry> {
        let start = after.map_or(Unbounded, Excluded);
        let next = self.order.range::<Entry, _>((start, Unbounded)).next();
        next.filter(|(at_ms, _)| *at_ms < now_ms)
    }
}
