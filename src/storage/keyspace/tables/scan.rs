//! The scans of a database behind SCAN and its relatives. They have no side effects.

use std::cmp::Ordering;

use base::slots::Slot;

use super::blessed::KeyHint;
use super::db::Db;
use super::slot_table::TableKind;
use crate::keyspace::effects::audit::{self, KeyAccess};
use crate::value::Record;

/// Number of buckets that a scan may visit for each key to return (Redis: maxiterations).
const BUCKETS_PER_KEY: usize = 10;
/// A cursor of BLESS SCAN omits this many bits of a hint. The remaining 28 bits let the cursor of
/// the standalone port fit into a JavaScript number.
const OMITTED_HINT_BITS: u32 = 4;

impl Db {
    /// Visits at least `count` keys, starting at a cursor. Stops earlier at the end, or after too
    /// many empty buckets. Returns the next cursor, or 0 at the end. Keys that exist during the
    /// whole scan are visited at least once. Any cursor is valid. Expired keys are visited, too.
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(&Record)) -> u64 {
        let mut cursor = cursor;
        let mut visited = 0;
        for _ in 0..=count.saturating_mul(BUCKETS_PER_KEY) {
            cursor = self.scan_bucket(TableKind::Keys, cursor, |record| {
                visited += 1;
                visit(record);
            });
            if cursor == 0 || visited >= count {
                break;
            }
        }
        cursor
    }

    /// Returns the only slot in which a pattern such as `{tag}*` can match, if the database is
    /// sharded. Returns `None` for a hidden slot (stored but not served, see `hidden.rs`), so that
    /// the caller falls back to a full scan, which skips it.
    pub fn slot_of_pattern(&self, pattern: &[u8]) -> Option<Slot> {
        if !self.is_sharded() {
            return None;
        }
        Slot::of_pattern(pattern).filter(|&slot| !self.counts(TableKind::Keys).is_hidden(slot))
    }

    /// Works like [`Db::scan`] in cluster mode, with the same cursors, but skips all slots
    /// except one.
    pub fn scan_slot(
        &self,
        slot: Slot,
        cursor: u64,
        count: usize,
        visit: impl FnMut(&Record),
    ) -> u64 {
        // The low bits of a cursor are a slot, and the others a cursor in that slot's table. A
        // cursor before `slot` jumps to its start, and a cursor after it ends the scan.
        let bits = self.slot_bits();
        let position = match (cursor % (1 << bits)).cmp(&slot.0.into()) {
            Ordering::Less => 0,
            Ordering::Equal => cursor >> bits,
            Ordering::Greater => return 0,
        };
        let next = self.scan_slots((slot, position), slot, count, visit);
        next.map_or(0, |(_, position)| (position << bits) | u64::from(slot.0))
    }

    /// Works like [`Db::scan`] in cluster mode, but ends after the slot `last`. A position is
    /// a slot and the cursor in its table. Returns the next position, or `None` at the end.
    pub fn scan_slots(
        &self,
        mut position: (Slot, u64),
        last: Slot,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) -> Option<(Slot, u64)> {
        let mut visited = 0;
        for _ in 0..=count.saturating_mul(BUCKETS_PER_KEY) {
            let (slot, cursor) = position;
            let next = self.scan_slot_bucket(slot, cursor, |record| {
                visited += 1;
                visit(record);
            });
            position = match next {
                0 => (self.counts(TableKind::Keys).next_used(Slot(slot.0 + 1))?, 0),
                next => (slot, next),
            };
            if position.0 > last || visited >= count {
                break;
            }
        }
        (position.0 <= last).then_some(position)
    }

    /// Works like [`Db::scan_slots`] for the blessed keys, in time proportional to their
    /// number. Also works without cluster mode, where all keys are in slot 0.
    pub fn scan_blessed(
        &self,
        (slot, cursor): (Slot, u64),
        last: Slot,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) -> Option<(Slot, u64)> {
        audit::any_key(KeyAccess::Read);
        let hints = self.blessed_hints()?;
        let start = KeyHint { slot, low_bits: (cursor << OMITTED_HINT_BITS) as u32 };
        let mut hint = hints.first_from(start)?;
        let mut previous = None;
        let mut visited = 0;

        while hint.slot <= last {
            if self.is_hidden(hint.slot) {
                hint = hints.first_after(KeyHint { low_bits: u32::MAX, ..hint })?;
                continue;
            }

            // A cursor cannot point between two hints that differ only in the omitted bits.
            let position = Some((hint.slot, u64::from(hint.low_bits >> OMITTED_HINT_BITS)));
            if visited >= count && position != previous {
                return position;
            }

            for record in self.hinted(hint).filter(|record| record.is_blessed()) {
                visited += 1;
                visit(record);
            }
            previous = position;
            hint = hints.first_after(hint)?;
        }
        None
    }
}
