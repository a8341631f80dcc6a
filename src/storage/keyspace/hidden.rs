//! Hidden slots. They hold the keys that a slot migration has brought before this node owns them,
//! or has left behind. Commands that name such a key find it, and snapshots contain it. Counts,
//! scans, random choices, events, active expiry and eviction leave it out.

use std::sync::Arc;

use base::slots::SlotSet;

use super::effects::journal::{Cause, Change};
use super::tables::slot_table::TableKind;
use super::{Free, Key, Keyspace, Slot};
use crate::value::Record;

/// One call of [`Keyspace::trim`] visits this many buckets.
const TRIMMED_BUCKETS: usize = 16;

impl Keyspace {
    /// Hides exactly these slots. Only for cluster mode.
    pub fn set_hidden(&mut self, slots: SlotSet) {
        let hidden = (!slots.is_empty()).then(|| Arc::new(slots));
        if hidden != self.hidden {
            self.dbs.iter_mut().for_each(|db| db.set_hidden(hidden.clone()));
            self.hidden = hidden;
            self.effects.journal.note(Change::Hidden);
        }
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

    /// Removes some keys of a slot, from `cursor` on. Returns their names, and the cursor for the
    /// next call. The first cursor is 0. Reports each key as changed, but logs no deletion.
    pub fn trim(&mut self, db: usize, slot: Slot, mut cursor: u64) -> (Vec<Box<[u8]>>, u64) {
        let mut names: Vec<Box<[u8]>> = Vec::new();
        for _ in 0..TRIMMED_BUCKETS {
            cursor = self.dbs[db].scan_slot_bucket(slot, cursor, |it| names.push(it.key().into()));
            if cursor == 0 {
                break;
            }
        }
        for name in &names {
            let key = Key { slot, ..Key::new(name, false) };
            let Some(removable) = self.dbs[db].removable(&key, &mut self.snapshot) else {
                continue;
            };
            let record = removable.remove();
            self.effects.touch_by(Cause::Server, db, name, false);
            self.effects.waiting.key_was(db, name, record.kind());
            self.effects.bin.discard_record(record, Free::Lazily);
            self.dirty += 1;
        }
        (names, cursor)
    }
}
