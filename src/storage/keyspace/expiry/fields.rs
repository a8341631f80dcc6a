//! Hash field expiry (HEXPIRE).
//!
//! Each database keeps an index of its hashes with expiring fields, ordered by their earliest field
//! expiry. The database updates the index when records are added or removed; commands must report
//! fields that they edit. If no field has an expiry, the index is empty and costs almost nothing.

use base::limits::FIELDS_EXPIRED_PER_STEP;

use crate::data::deadlines::Deadlines;
use crate::keyspace::effects::events::EventClass;
use crate::keyspace::effects::journal::{ChangeCause, IndexBatch, PartKind};
use crate::keyspace::tables::slot_table::Probe;
use crate::keyspace::{ExpireMode, Key, Keyspace, Slot};
use crate::value::{Record, ValueRef};

/// The hashes with expiring fields. Instead of a copy of the key, each entry stores a hint for
/// finding it: its slot and the low bits of its hash.
///
/// Invariant: each hash in the database is indexed under its `Hash::listed_at`.
pub(crate) type ExpiringHashes = Deadlines<(Slot, u32)>;

/// Returns the earliest field expiry of a record.
pub(crate) fn next_expiry(record: &Record) -> Option<i64> {
    match record.value() {
        ValueRef::Hash(hash) => hash.next_expiry(),
        _ => None,
    }
}

impl Keyspace {
    /// Returns the cutoff time: a field with an earlier expiry counts as expired.
    #[inline]
    pub fn field_clock(&self) -> i64 {
        self.expiry_clock()
    }

    /// Returns how many hashes in a database have fields that expire (INFO: subexpiry).
    pub fn field_expiring_len(&self, db: usize) -> usize {
        self.dbs[db].field_expiries().len()
    }

    /// Removes expired fields of a hash before it is read, if a read may remove them. One call
    /// may remove only some fields, so readers must skip expired fields. Reports `hexpired`, and
    /// `del` if the last field was removed. Reports the key as changed.
    #[inline]
    pub fn expire_fields_to_read(&mut self, db: usize, key: &Key<'_>) {
        if !self.dbs[db].field_expiries().is_empty() && self.expire_mode == ExpireMode::Remove {
            self.expire_fields_if_due(db, key);
        }
    }

    /// Prepares a hash for a write to `fields` by removing those that have expired. May remove
    /// other expired fields, too. Otherwise like [`Keyspace::expire_fields_to_read`].
    #[inline]
    pub fn expire_fields_to_write<'f>(
        &mut self,
        db: usize,
        key: &Key<'_>,
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        if self.dbs[db].has_due_fields(key, self.now_ms) {
            if self.expire_mode.removes_on_write() {
                self.expire_fields_if_due(db, key);
            }
            if self.dbs[db].has_due_fields(key, self.now_ms) {
                for field in fields {
                    self.expire_field(db, key, field);
                }
            }
        }
    }

    /// Removes one field if it has expired, with all side effects.
    fn expire_field(&mut self, db: usize, key: &Key<'_>, field: &[u8]) {
        let clock = self.expiry_clock();
        let Some(mut record) = self.lookup_again(db, key) else { return };
        if !record.expire_field(field, clock) {
            return;
        }

        let emptied = matches!(record.value(), ValueRef::Hash(hash) if hash.is_empty());
        self.effects.deletions.fields(db, key.bytes, vec![field.into()]);
        self.effects.stats.expired_subkeys += 1;
        self.effects.events.notify_fields("hexpired", db, key.bytes, [field].into_iter());
        self.effects.touch_by(ChangeCause::Server, db, key.bytes, true);
        if emptied {
            self.remove_emptied(db, key);
        }
    }

    /// Removes a hash whose last field has expired. The logged HDEL removes the key, too.
    fn remove_emptied(&mut self, db: usize, key: &Key<'_>) {
        if let Some(record) = self.extract(db, key, ChangeCause::Server) {
            self.effects.bin.discard_record(record, self.effects.lazy.expire);
            self.effects.events.notify(EventClass::GENERIC, "del", db, key.bytes);
        }
    }

    /// Removes one batch of expired fields, or all of them if [`Keyspace::logs_shown_expiry`].
    fn expire_fields_if_due(&mut self, db: usize, key: &Key<'_>) {
        while self.dbs[db].has_due_fields(key, self.now_ms) {
            let before = self.effects.stats.expired_subkeys;
            self.expire_fields(db, key);
            if !self.logs_shown_expiry || self.effects.stats.expired_subkeys == before {
                return;
            }
        }
    }

    /// Must be called after fields of a hash, or their expiries, were changed through a reference.
    pub(in crate::keyspace) fn note_fields(&mut self, db: usize, key: &Key<'_>) {
        if let Some(mut record) = self.lookup_again(db, key) {
            record.update_lists();
        }
    }

    /// Removes some expired fields of a hash. If no field is left, also removes the key.
    pub(in crate::keyspace) fn expire_fields(&mut self, db: usize, key: &Key<'_>) {
        let now_ms = self.now_ms;
        let Keyspace { dbs, effects, snapshot, .. } = self;
        let mut record = match dbs[db].probe(key, now_ms, snapshot) {
            Probe::Live(record) => record,
            Probe::Expired(removable) => {
                effects.expired(db, key, removable.remove());
                return;
            }
            Probe::Vacant => return,
        };

        let (due, emptied) = record.expire_fields(now_ms, FIELDS_EXPIRED_PER_STEP);
        if due.is_empty() {
            return;
        }

        effects.stats.expired_subkeys += due.len() as u64;
        effects.events.notify_fields("hexpired", db, key.bytes, due.iter().map(AsRef::as_ref));
        effects.touch_by(ChangeCause::Server, db, key.bytes, true);
        effects.journal.narrow(PartKind::Fields, due.iter().map(AsRef::as_ref));
        effects.deletions.fields(db, key.bytes, due);
        self.record_change_time(db, key);
        if emptied {
            self.remove_emptied(db, key);
        }
    }

    /// Removes expired fields in a database until none is left or the time is up. Returns true if
    /// the time was up first.
    pub(in crate::keyspace) fn expire_fields_in_db(
        &mut self,
        db: usize,
        time_is_up: impl Fn() -> bool,
        index: IndexBatch<'_>,
    ) -> bool {
        // The number of index entries to pass over, because their slots are hidden.
        let mut skipped = 0;
        while let Some(due) = self.dbs[db].field_expiries().get(skipped)
            && due.at_ms < self.now_ms
        {
            let before = self.effects.stats.expired_subkeys;
            if self.is_hidden(due.hint.0) {
                // This node does not serve the slot (`hidden.rs`), so the hash stays in the index.
                // The next cycle tries it again.
                skipped += 1;
            } else {
                let name = self.dbs[db].listed_hash(due).key().to_vec();
                self.expire_fields(db, &self.key(&name));
                index(self);
            }

            let stats = &mut self.effects.stats;
            stats.expired_subkeys_active += stats.expired_subkeys - before;
            if time_is_up() {
                return true;
            }
        }
        false
    }

    pub fn has_expiring_fields(&self) -> bool {
        self.dbs.iter().any(|db| !db.field_expiries().is_empty())
    }
}
