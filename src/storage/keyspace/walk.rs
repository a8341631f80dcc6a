//! Operations that reach keys without naming them: SCAN, KEYS, RANDOMKEY, per-slot operations and
//! table statistics. Only RANDOMKEY and flushing a slot can remove keys; the other functions have
//! no side effects.

use std::cmp::Ordering;

use super::effects::audit::{self, KeyAccess};
use super::effects::events::EventClass;
use super::effects::journal::ChangeCause;
use super::tables::blessed::KeyHint;
use super::tables::slot_table::TableKind;
use super::{ExpireMode, FreeMode, Key, Keyspace, Slot};
use crate::data::hashtable::TableStats;
use crate::value::Record;
use crate::value::extension::KeyIndex;

/// If RANDOMKEY cannot remove expired keys, it returns an expired key after this many tries (Redis:
/// maxtries).
const HIDDEN_TRIES: usize = 100;
/// Number of expired keys that RANDOMKEY removes before it replies that there is no key.
const REMOVED_TRIES: usize = 5000;
/// Number of buckets that a scan may visit for each key to return (Redis: maxiterations).
const BUCKETS_PER_KEY: usize = 10;
/// A cursor of BLESS SCAN omits this many bits of a hint. The remaining 28 bits let the cursor of
/// the standalone port fit into a JavaScript number.
const OMITTED_HINT_BITS: u32 = 4;

impl Keyspace {
    /// Visits at least `count` keys, starting at a cursor. Stops earlier at the end, or after too
    /// many empty buckets. Returns the next cursor, or 0 at the end. Keys that exist during the
    /// whole scan are visited at least once. Any cursor is valid. Expired keys are visited, too.
    pub fn scan(
        &self,
        db: usize,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) -> u64 {
        let mut cursor = cursor;
        let mut visited = 0;
        for _ in 0..=count.saturating_mul(BUCKETS_PER_KEY) {
            cursor = self.dbs[db].scan_bucket(TableKind::Keys, cursor, |record| {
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
    pub fn slot_of_pattern(&self, db: usize, pattern: &[u8]) -> Option<Slot> {
        if self.slot_of_db(db).is_some() {
            return None;
        }
        let db = &self.dbs[db];
        Slot::of_pattern(pattern).filter(|&slot| !db.counts(TableKind::Keys).is_hidden(slot))
    }

    /// Works like [`Keyspace::scan`] in cluster mode, with the same cursors, but skips all slots
    /// except one.
    pub fn scan_slot(
        &self,
        db: usize,
        slot: Slot,
        cursor: u64,
        count: usize,
        visit: impl FnMut(&Record),
    ) -> u64 {
        // The low bits of a cursor are a slot, and the others a cursor in that slot's table. A
        // cursor before `slot` jumps to its start, and a cursor after it ends the scan.
        let bits = self.dbs[db].slot_bits();
        let position = match (cursor % (1 << bits)).cmp(&slot.0.into()) {
            Ordering::Less => 0,
            Ordering::Equal => cursor >> bits,
            Ordering::Greater => return 0,
        };
        let next = self.scan_slots(db, (slot, position), slot, count, visit);
        next.map_or(0, |(_, position)| (position << bits) | u64::from(slot.0))
    }

    /// Works like [`Keyspace::scan`] in cluster mode, but ends after the slot `last`. A position is
    /// a slot and the cursor in its table. Returns the next position, or `None` at the end.
    pub fn scan_slots(
        &self,
        db: usize,
        mut position: (Slot, u64),
        last: Slot,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) -> Option<(Slot, u64)> {
        let db = &self.dbs[db];
        let mut visited = 0;
        for _ in 0..=count.saturating_mul(BUCKETS_PER_KEY) {
            let (slot, cursor) = position;
            let next = db.scan_slot_bucket(slot, cursor, |record| {
                visited += 1;
                visit(record);
            });
            position = match next {
                0 => (db.counts(TableKind::Keys).next_used(Slot(slot.0 + 1))?, 0),
                next => (slot, next),
            };
            if position.0 > last || visited >= count {
                break;
            }
        }
        (position.0 <= last).then_some(position)
    }

    /// Works like [`Keyspace::scan_slots`] for the blessed keys, in time proportional to their
    /// number. Also works without cluster mode, where all keys are in slot 0.
    pub fn scan_blessed(
        &self,
        db: usize,
        (slot, cursor): (Slot, u64),
        last: Slot,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) -> Option<(Slot, u64)> {
        audit::any_key(KeyAccess::Read);
        let hints = self.dbs[db].blessed_hints()?;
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

            for record in self.dbs[db].hinted(hint).filter(|record| record.is_blessed()) {
                visited += 1;
                visit(record);
            }
            previous = position;
            hint = hints.first_after(hint)?;
        }
        None
    }

    /// Returns the number of blessed keys in all databases, without the hidden ones.
    pub fn blessed_keys(&self) -> usize {
        self.dbs.iter().map(|db| db.blessed_len(TableKind::Keys)).sum()
    }

    /// Whether any key is blessed, even a hidden one.
    pub fn has_blessed_keys(&self) -> bool {
        self.dbs.iter().filter_map(|db| db.blessed_hints()).any(|hints| hints.len() > 0)
    }

    /// Iterates over all keys of a database, including expired keys.
    pub fn iter(&self, db: usize) -> impl Iterator<Item = &Record> {
        self.dbs[db].iter()
    }

    /// Returns a random key that has not expired. All keys are equally likely. Removes the expired
    /// keys that it draws, if a read may do that. Otherwise, it returns an expired key after many
    /// tries, as in Redis.
    pub fn random_key(&mut self, db: usize) -> Option<Vec<u8>> {
        let removes = self.expire_mode == ExpireMode::Remove;
        let tries = if removes { REMOVED_TRIES } else { HIDDEN_TRIES };
        for tried in 1..=tries {
            let record = self.dbs[db].random(TableKind::Keys, &mut self.rng)?;
            let expired = record.is_expired(self.expiry_clock());
            let bytes = record.key().to_vec();
            if !expired || (!removes && tried == tries) {
                return Some(bytes);
            }
            let key = self.key(&bytes);
            self.expire_if_needed(db, &key);
        }
        None
    }

    /// Returns a module's index of a database, or `None` if it is empty. It also lists keys that
    /// have expired but are still stored, and those of hidden slots.
    pub fn key_index<T: KeyIndex>(&self, db: usize) -> Option<&T> {
        self.dbs[db].key_indexes().get()
    }

    /// Must be called after an edit of the part of a stored value that its [`KeyIndex`] covers.
    pub fn reindex(&mut self, db: usize, key: &Key<'_>) {
        if let Some(mut record) = self.lookup_again(db, key) {
            record.update_lists();
        }
    }

    pub fn count_in_slot(&self, db: usize, slot: Slot) -> usize {
        self.dbs[db].counts(TableKind::Keys).in_slot(slot)
    }

    pub fn iter_slot(&self, db: usize, slot: Slot) -> impl Iterator<Item = &Record> {
        self.dbs[db].iter_slot(slot)
    }

    /// Returns statistics of a database's hash tables (DEBUG HTSTATS): first for all keys, then for
    /// keys with an expiry.
    pub fn table_stats(&self, db: usize) -> [Vec<TableStats>; 2] {
        [TableKind::Keys, TableKind::Expires].map(|of| self.dbs[db].table_stats(of).collect())
    }

    /// Returns the memory of a database's tables in bytes, without keys and values (MEMORY STATS):
    /// first for all keys, then for keys with an expiry.
    pub fn table_bytes(&self, db: usize) -> [usize; 2] {
        self.dbs[db].table_bytes()
    }

    /// Reports the event `del` for each key of a slot, in all databases.
    pub fn notify_slot_deletion(&mut self, slot: Slot) {
        if self.effects.events.enabled.contains(EventClass::GENERIC) {
            for (index, db) in self.dbs.iter().enumerate() {
                for record in db.iter_slot(slot) {
                    self.effects.events.notify(EventClass::GENERIC, "del", index, record.key());
                }
            }
        }
    }

    /// Runs [`Keyspace::flush_slot`] in all databases.
    pub fn flush_slot_everywhere(&mut self, slot: Slot, free: FreeMode) -> usize {
        (0..self.dbs.len()).map(|db| self.flush_slot(db, slot, free)).sum()
    }

    /// Removes all keys of a slot at once. Returns their number. Reports every key as changed.
    pub fn flush_slot(&mut self, db: usize, slot: Slot, free: FreeMode) -> usize {
        if self.count_in_slot(db, slot) == 0 {
            return 0;
        }

        // Tell those who compare `Keyspace::flushes` that hidden keys have been removed in bulk.
        self.flushes += u64::from(self.is_hidden(slot));
        // A snapshot of only some slots cannot continue without their tables. A full snapshot can,
        // because it takes over the values and tables that it has not read yet.
        if self.snapshot.is_limited_to(slot) {
            self.snapshotter().cancel_slots();
        }
        self.snapshotter().adopt_frozen_tables(db, Some(slot));

        let Some(table) = self.dbs[db].take_slot(slot) else { return 0 };
        let keys = table.iter().len();

        let effects = &self.effects;
        if !effects.watched.is_empty()
            || !effects.waiting.is_empty()
            || effects.journal.has_listeners()
        {
            for record in table.iter() {
                self.effects.touch_by(ChangeCause::Server, db, record.key(), false);
                self.effects.waiting.key_was(db, record.key(), record.kind());
            }
        }
        if self.effects.deletions.enabled {
            for record in table.iter() {
                self.effects.deletions.key(db, record.key(), free, None);
            }
        }

        self.discard_tables(self.dbs[db].label(), vec![table], keys, free);
        keys
    }
}
