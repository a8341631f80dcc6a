//! Changes to whole databases or slots: FLUSHDB, FLUSHALL, SWAPDB, replacing the data set after a
//! full sync, and deleting the keys of a slot.
//!
//! A running snapshot may still need the keys that a flush removes, so it takes them over. It
//! identifies a database by its *label*, the number that the database had when the snapshot began
//! (see `snapshot/mod.rs`).

use std::collections::BTreeMap;

use base::slots::{Slot, SlotSet};

use super::access::Access;
use super::effects::Effects;
use super::effects::audit::{self, KeyAccess};
use super::effects::events::EventClass;
use super::effects::journal::{ChangeCause, KeyChange};
use super::snapshot::{Snapshot, Snapshotter};
use super::tables::db::Tables;
use super::{Databases, FreeMode, HiddenSlots, Key, Keyspace, Sharding};

/// One call of [`BulkEditor::trim`] visits this many buckets.
const TRIMMED_BUCKETS: usize = 16;

/// Counts how often keys may have been removed or swapped in bulk, that is, without a logged
/// command for each key.
#[derive(Debug, Default)]
pub struct FlushCounts {
    /// The flushes and swaps that affect all slots.
    all_slots: u64,
    /// The flushes of unsharded databases (`sharding.rs`), each of which affects only one slot.
    by_slot: BTreeMap<Slot, u64>,
}

impl FlushCounts {
    /// Returns a number that changes with each flush that may affect these slots.
    pub fn affecting(&self, slots: &SlotSet) -> u64 {
        let in_slots = self.by_slot.iter().filter(|(slot, _)| slots.contains(**slot));
        self.all_slots + in_slots.map(|(_, count)| count).sum::<u64>()
    }

    fn count(&mut self, only_slot: Option<Slot>) {
        match only_slot {
            Some(slot) => *self.by_slot.entry(slot).or_default() += 1,
            None => self.all_slots += 1,
        }
    }
}

/// Changes whole databases or slots, and keeps the snapshot and the side effects in step.
pub struct BulkEditor<'a> {
    flushes: &'a mut FlushCounts,
    dbs: &'a mut Databases,
    effects: &'a mut Effects,
    snapshot: &'a mut Snapshot,
    dirty: &'a mut u64,
    hidden: &'a HiddenSlots,
    access: &'a Access,
    expiry_clock: i64,
    cluster: bool,
    sharding: Sharding,
}

impl<'a> BulkEditor<'a> {
    pub(super) fn new(keyspace: &'a mut Keyspace) -> Self {
        BulkEditor {
            expiry_clock: keyspace.expiry_clock(),
            flushes: &mut keyspace.flushes,
            dbs: &mut keyspace.dbs,
            effects: &mut keyspace.effects,
            snapshot: &mut keyspace.snapshot,
            dirty: &mut keyspace.dirty,
            hidden: &keyspace.hidden,
            access: &keyspace.access,
            cluster: keyspace.cluster,
            sharding: keyspace.sharding,
        }
    }

    fn snapshotter(&mut self) -> Snapshotter<'_> {
        Snapshotter {
            snapshot: self.snapshot,
            dbs: self.dbs,
            bin: &mut self.effects.bin,
            access: self.access,
            cluster: self.cluster,
            sharding: self.sharding,
        }
    }

    // ---- databases

    /// Empties one database, or all databases if `db` is `None`. Returns the number of removed
    /// keys. Reports every key as changed.
    pub fn flush(&mut self, db: Option<usize>, free: FreeMode) -> usize {
        let only_slot = db.and_then(|db| self.sharding.slot_of_db(db));
        self.flushes.count(only_slot);
        if only_slot.is_none_or(|slot| self.snapshot.is_limited_to(slot)) {
            self.snapshotter().cancel_slots();
        }

        let range = db.map_or(0..self.dbs.len(), |db| db..db + 1);
        let mut removed = 0;
        for index in range {
            self.effects.replaced(index, &self.dbs[index], None, self.expiry_clock);
            self.effects.local.clear(index);
            self.effects.journal.note(KeyChange::Cleared { db: index });

            let keys = self.dbs[index].stored_keys();
            removed += keys;
            self.snapshotter().adopt_frozen_tables(index, None);
            self.effects.bin.discard_key_indexes(self.dbs[index].take_key_indexes(), keys);
            let tables = self.dbs[index].take_tables();
            self.discard_tables(self.dbs[index].label(), tables, keys, free);
        }
        removed
    }

    /// Frees tables that were taken out of a database. If a running snapshot may still need some of
    /// their records, it takes them over instead.
    fn discard_tables(&mut self, label: usize, tables: Tables, keys: usize, free: FreeMode) {
        if self.snapshot.wants_tables(label) && !tables.is_empty() {
            self.snapshot.adopt(label, self.effects.bin.wrap_tables(tables, keys, free));
        } else {
            self.effects.bin.discard_tables(tables, keys, free);
        }
    }

    /// Swaps the contents of two databases (SWAPDB). Clients that watch a key or wait for a key in
    /// these databases notice the change. As in Redis, client-side caches do not.
    pub fn swap(&mut self, a: usize, b: usize) {
        audit::any_key(KeyAccess::Change);
        if a != b {
            self.flushes.count(None);
            self.effects.local.schedule_written(self.dbs);
            self.effects.local.swap(a, b);
            self.effects.journal.note(KeyChange::Swapped(a, b));

            self.effects.replaced(a, &self.dbs[a], Some(&self.dbs[b]), self.expiry_clock);
            self.effects.replaced(b, &self.dbs[b], Some(&self.dbs[a]), self.expiry_clock);
            self.dbs.swap(a, b);
        }
    }

    /// Exchanges all databases without reporting keys as changed.
    ///
    /// # Panics
    ///
    /// If a snapshot is being recorded. A cancelled snapshot may still be walking the tables to
    /// mark their records as visited. That does no harm, because new records get the same mark.
    pub fn exchange(&mut self, others: &mut Databases) {
        assert!(self.snapshot.recorder().is_none(), "a snapshot would mix two sets of keys");
        std::mem::swap(self.dbs, others);
    }

    /// Replaces all databases. Reports all old and new keys as changed. The old databases are freed
    /// in the background.
    pub fn replace_all(&mut self, others: Databases) {
        let old = std::mem::replace(self.dbs, others);
        for (index, (old, new)) in old.iter().zip(self.dbs.iter()).enumerate() {
            self.effects.replaced(index, old, Some(new), self.expiry_clock);
            self.effects.local.clear(index);
            self.effects.journal.note(KeyChange::Cleared { db: index });
        }

        self.flushes.count(None);
        self.hidden.apply_to(self.dbs);
        self.effects.bin.discard_databases(old, FreeMode::Lazily);
    }

    /// Drops all databases without freeing their memory, because the process is about to exit.
    pub fn leak_all(&mut self) {
        self.dbs.leak();
    }

    // ---- slots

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

    /// Removes all keys of a slot at once, in all databases. Returns their number. Reports every
    /// key as changed.
    pub fn flush_slot_everywhere(&mut self, slot: Slot, free: FreeMode) -> usize {
        (0..self.dbs.len()).map(|db| self.flush_slot(db, slot, free)).sum()
    }

    /// Removes all keys of a slot at once. Returns their number. Reports every key as changed.
    pub(super) fn flush_slot(&mut self, db: usize, slot: Slot, free: FreeMode) -> usize {
        if self.dbs[db].count_in_slot(slot) == 0 {
            return 0;
        }

        // Tell those who compare `FlushCounts` that hidden keys have been removed in bulk.
        if self.hidden.contains(slot) {
            self.flushes.count(None);
        }

        // A snapshot of only some slots cannot continue without their tables. A full snapshot can,
        // because it takes over the values and tables that it has not read yet.
        if self.snapshot.is_limited_to(slot) {
            self.snapshotter().cancel_slots();
        }
        self.snapshotter().adopt_frozen_tables(db, Some(slot));

        let Some(table) = self.dbs[db].take_slot(slot) else { return 0 };
        let keys = table.iter().len();

        let effects = &*self.effects;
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

    /// Removes a batch of keys from a slot, starting at `cursor` (0 for the first call). Returns
    /// their names and the next cursor. Each key is reported as changed, but no deletion is logged.
    pub fn trim(&mut self, db: usize, slot: Slot, mut cursor: u64) -> (Vec<Box<[u8]>>, u64) {
        let mut names: Vec<Box<[u8]>> = Vec::new();
        // An indexed key takes far longer to remove, both here and on the replicas, which get each
        // batch as one command.
        let buckets = if self.effects.journal.has_indexes() { 1 } else { TRIMMED_BUCKETS };
        for _ in 0..buckets {
            cursor = self.dbs[db]
                .scan_slot_bucket(slot, cursor, |record| names.push(record.key().into()));
            if cursor == 0 {
                break;
            }
        }

        for name in &names {
            // The slot is already known, so pass `false` to skip computing it from the name.
            let key = Key { slot, ..Key::new(name, false) };
            let Some(removable) = self.dbs[db].removable(&key, self.snapshot) else {
                continue;
            };
            let record = removable.remove();
            self.effects.touch_by(ChangeCause::Server, db, name, false);
            self.effects.waiting.key_was(db, name, record.kind());
            self.effects.bin.discard_record(record, FreeMode::Lazily);
            *self.dirty += 1;
        }
        (names, cursor)
    }
}
