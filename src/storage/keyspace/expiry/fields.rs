//! Expiry of hash fields (HEXPIRE) and set members (SEXPIRE). Both work alike, so *field* stands
//! for either in the names of this module.
//!
//! Each database keeps an index of its values with expiring fields, ordered by their earliest field
//! expiry. The database updates the index when records are added or removed; commands must report
//! fields that they edit. If no field has an expiry, the index is empty and costs almost nothing.

use base::limits::FIELDS_EXPIRED_PER_STEP;

use crate::data::deadlines::Deadlines;
use crate::keyspace::effects::deletions::RemovedElements;
use crate::keyspace::effects::events::EventClass;
use crate::keyspace::effects::journal::{ChangeCause, IndexBatch, PartKind};
use crate::keyspace::tables::slot_table::Probe;
use crate::keyspace::{ExpireMode, Key, Keyspace, Slot};
use crate::value::Record;
use crate::value::expiring::{ElementKind, ElementsMut};

/// The values with expiring fields. Instead of a copy of the key, each entry stores a hint for
/// finding it: its slot and the low bits of its hash.
///
/// Invariant: each hash and set in the database is indexed under its `listed_at`.
pub(crate) type ExpiringValues = Deadlines<(Slot, u32)>;

/// Returns the earliest field expiry of a record.
pub(crate) fn next_expiry(record: &Record) -> Option<i64> {
    record.value().next_element_expiry()
}

impl Keyspace {
    /// Returns the cutoff time: a field with an earlier expiry counts as expired.
    #[inline]
    pub fn field_clock(&self) -> i64 {
        self.expiry_clock()
    }

    /// Removes expired fields of a value before it is read, if a read may remove them. One call
    /// may remove only some fields, so readers must skip expired fields. Reports `hexpired` or
    /// `sexpired`, and `del` if the last field was removed. Reports the key as changed.
    #[inline]
    pub fn expire_fields_to_read(&mut self, db: usize, key: &Key<'_>) {
        if !self.dbs[db].field_expiries().is_empty() && self.expire_mode == ExpireMode::Remove {
            self.expire_fields_if_due(db, key);
        }
    }

    /// Prepares a value for a write to `fields` by removing those that have expired. May remove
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

    /// Removes all expired fields of a value from which a write computes its result. Hiding them is
    /// not enough, because a replica runs the same command with all the fields that it still has.
    pub fn expire_all_fields(&mut self, db: usize, key: &Key<'_>) {
        while self.expire_mode.removes_on_write() && self.dbs[db].has_due_fields(key, self.now_ms) {
            self.expire_fields(db, key);
        }
    }

    /// Removes one field if it has expired, with all side effects.
    fn expire_field(&mut self, db: usize, key: &Key<'_>, field: &[u8]) {
        let expiry = self.peek(db, key).and_then(|record| record.value().element_expiry(field)?);
        if expiry.is_some_and(|at_ms| at_ms < self.expiry_clock()) {
            self.expire_with(db, key, |elements| {
                elements.remove(field);
                vec![field.into()]
            });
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

    /// Removes some expired fields of a value. If no field is left, also removes the key.
    pub(in crate::keyspace) fn expire_fields(&mut self, db: usize, key: &Key<'_>) {
        let now_ms = self.now_ms;
        self.expire_with(db, key, |elements| elements.remove_due(now_ms, FIELDS_EXPIRED_PER_STEP));
    }

    /// Calls `remove`, and reports the fields that it returns as expired.
    fn expire_with(
        &mut self,
        db: usize,
        key: &Key<'_>,
        remove: impl FnOnce(&mut ElementsMut<'_>) -> Vec<Box<[u8]>>,
    ) {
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

        let Some(mut elements) = record.elements_mut() else { return };
        let due = remove(&mut elements);
        let kind = elements.kind();
        let emptied = elements.is_empty();
        record.update_lists();
        if due.is_empty() {
            return;
        }

        let (class, event) = match kind {
            ElementKind::HashField => (EventClass::HASH, "hexpired"),
            ElementKind::SetMember => (EventClass::SET, "sexpired"),
        };
        effects.stats.expired_subkeys += due.len() as u64;
        effects.events.notify_fields(class, event, db, key.bytes, due.iter().map(AsRef::as_ref));
        effects.touch_by(ChangeCause::Server, db, key.bytes, true);
        effects.journal.narrow(PartKind::Fields, due.iter().map(AsRef::as_ref));
        effects.deletions.elements(db, key.bytes, RemovedElements { kind, names: due });
        self.record_change_time(db, key);

        // The logged HDEL or SREM removes the key, too.
        if emptied && let Some(record) = self.extract(db, key, ChangeCause::Server) {
            self.effects.bin.discard_record(record, self.effects.lazy.expire);
            self.effects.events.notify(EventClass::GENERIC, "del", db, key.bytes);
        }
    }
}

/// Removes expired fields in a database until none is left or the time is up. Returns true if
/// the time was up first.
pub(super) fn expire_fields_in_db(
    keyspace: &mut Keyspace,
    db: usize,
    time_is_up: impl Fn() -> bool,
    index: IndexBatch<'_>,
) -> bool {
    // The number of index entries to pass over, because their slots are hidden.
    let mut skipped = 0;
    while let Some(due) = keyspace.dbs[db].field_expiries().get(skipped)
        && due.at_ms < keyspace.now_ms
    {
        let before = keyspace.effects.stats.expired_subkeys;
        if keyspace.hidden.contains(due.hint.0) {
            // This node does not serve the slot (`hidden.rs`), so the key stays in the index.
            // The next cycle tries it again.
            skipped += 1;
        } else {
            let name = keyspace.dbs[db].listed_value(due).key().to_vec();
            keyspace.expire_fields(db, &keyspace.key(&name));
            index(keyspace);
        }

        let stats = &mut keyspace.effects.stats;
        stats.expired_subkeys_active += stats.expired_subkeys - before;
        if time_is_up() {
            return true;
        }
    }
    false
}
