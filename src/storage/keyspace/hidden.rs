//! Hidden slots hold keys that are stored here but not served: those that a slot migration has
//! imported before this node owns the slot, and those that it has left behind.
//!
//! A lookup by name still finds a hidden key, and snapshots include it. Key counts, scans, random
//! sampling, keyspace events, active expiry and eviction all skip it.

use std::sync::Arc;

use base::slots::{SlotKeys, SlotSet};

use super::effects::journal::{ChangeCause, KeyChange};
use super::tables::slot_table::TableKind;
use super::{FreeMode, Key, Keyspace, Slot};
use crate::value::Record;

/// One call of [`Keyspace::trim`] visits this many buckets.
const TRIMMED_BUCKETS: usize = 16;

impl Keyspace {
    /// Replaces the set of hidden slots. Only valid in cluster mode.
    pub fn set_hidden(&mut self, slots: SlotSet) {
        let hidden = (!slots.is_empty()).then(|| Arc::new(slots));
        if hidden != self.hidden {
            let was_hidden = self.hidden.iter().flat_map(|slots| slots.iter());
            let revealed = was_hidden
                .filter(|&slot| !hidden.as_ref().is_some_and(|slots| slots.contains(slot)));
            self.revealed_keys += revealed.map(|slot| self.keys_in_slot(slot) as u64).sum::<u64>();

            for db in &mut self.dbs {
                db.set_hidden(hidden.clone());
            }
            self.hidden = hidden;
            self.effects.journal.note(KeyChange::Hidden);
        }
    }

    /// Counts the keys that have become visible as unsaved changes. A snapshot from before may have
    /// them, but a restart would delete them as the remains of an unfinished import.
    ///
    /// Call this outside of commands, because a command that increases `dirty` is propagated.
    pub fn mark_revealed_keys_dirty(&mut self) {
        self.dirty += std::mem::take(&mut self.revealed_keys);
    }

    #[inline]
    pub fn has_hidden_slots(&self) -> bool {
        self.hidden.is_some()
    }

    pub fn is_hidden(&self, slot: Slot) -> bool {
        self.hidden.as_ref().is_some_and(|hidden| hidden.contains(slot))
    }

    /// Returns the number of hidden keys in all databases.
    pub fn hidden_keys(&self) -> usize {
        self.dbs.iter().map(|db| db.counts(TableKind::Keys).hidden_total()).sum()
    }

    /// Works like [`Keyspace::scan`] for one bucket, but also visits hidden keys.
    pub fn scan_stored(&self, db: usize, cursor: u64, visit: impl FnMut(&Record)) -> u64 {
        self.dbs[db].scan_stored_bucket(cursor, visit)
    }

    /// Removes a batch of keys from a slot, starting at `cursor` (0 for the first call). Returns
    /// their names and the next cursor. Each key is reported as changed, but no deletion is logged.
    pub fn trim(&mut self, db: usize, slot: Slot, mut cursor: u64) -> (Vec<Box<[u8]>>, u64) {
        let mut names: Vec<Box<[u8]>> = Vec::new();
        // An indexed key takes far longer to remove, both here and on the replicas, which get each
        // batch as one command.
        let buckets = if self.has_indexes() { 1 } else { TRIMMED_BUCKETS };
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
            let Some(removable) = self.dbs[db].removable(&key, &mut self.snapshot) else {
                continue;
            };
            let record = removable.remove();
            self.effects.touch_by(ChangeCause::Server, db, name, false);
            self.effects.waiting.key_was(db, name, record.kind());
            self.effects.bin.discard_record(record, FreeMode::Lazily);
            self.dirty += 1;
        }
        (names, cursor)
    }
}
