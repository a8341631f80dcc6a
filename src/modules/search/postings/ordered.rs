//! The index of a NUMERIC or GEO field: a sorted set of pairs of a key and a document.

use std::collections::BTreeSet;

use crate::DocId;

/// The estimated size of an entry, assuming that B-tree nodes are a little more than half full.
const ENTRY_BYTES: usize = 26;

/// Each 64-bit key is stored as two halves, because a `u64` would add four bytes of padding.
#[derive(Default)]
pub struct NumericIndex(BTreeSet<(u32, u32, DocId)>);

/// Maps a number to an integer with the same sort order. -0 and +0 have the same key.
pub fn number_key(number: f64) -> u64 {
    if number < 0.0 { !number.to_bits() } else { number.to_bits() | (1 << 63) }
}

fn entry(key: u64, id: DocId) -> (u32, u32, DocId) {
    ((key >> 32) as u32, key as u32, id)
}

impl NumericIndex {
    /// Adds the pair if `has_key` is true, and removes it otherwise.
    pub(super) fn set(&mut self, key: u64, id: DocId, has_key: bool) {
        let entry = entry(key, id);
        let is_changed = if has_key { self.0.insert(entry) } else { self.0.remove(&entry) };
        debug_assert!(is_changed);
    }

    pub fn iter_from(&self, (key, id): (u64, DocId)) -> impl Iterator<Item = (u64, DocId)> {
        let entries = self.0.range(entry(key, id)..);
        entries.map(|&(high, low, id)| ((u64::from(high) << 32) | u64::from(low), id))
    }

    pub(super) fn pairs_and_bytes(&self) -> (usize, usize) {
        (self.0.len(), self.0.len() * ENTRY_BYTES)
    }
}
