//! The expiry of hash fields. Each database lists its hashes with fields that expire, ordered by
//! their earliest field expiry. The databases update the list when records are added or removed.
//! Commands report changed fields. Without fields that expire, the lists are empty and cost almost
//! no time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use super::events::EventClass;
use super::modified::Cause;
use super::slot_table::Probe;
use super::{ExpireMode, Key, Keyspace};
use crate::base::limits::FIELDS_EXPIRED_PER_STEP;
use crate::value::{Record, ValueRef};

/// Keys with a time, indexed by key and ordered by time. For a hash with fields that expire, the
/// time is its earliest field expiry.
///
/// Invariant: both collections contain the same keys with the same times.
#[derive(Debug, Default)]
pub(super) struct ExpiryIndex {
    by_key: BTreeMap<Box<[u8]>, i64>,
    order: BTreeSet<Entry>,
}

type Entry = (i64, Box<[u8]>);

impl ExpiryIndex {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Adds, updates or removes the entry of a record.
    pub(super) fn note(&mut self, record: &Record) {
        match next_expiry(record) {
            Some(at_ms) => self.set(record.key(), at_ms),
            None => self.forget(record.key()),
        }
    }

    /// Adds a key, or changes its time.
    pub(super) fn set(&mut self, key: &[u8], at_ms: i64) {
        if self.by_key.get(key) != Some(&at_ms) {
            self.forget(key);
            self.by_key.insert(key.into(), at_ms);
            self.order.insert((at_ms, key.into()));
        }
    }

    /// Removes the entry of a key, if it has one.
    pub(super) fn forget(&mut self, key: &[u8]) {
        if let Some((key, at_ms)) = self.by_key.remove_entry(key) {
            self.order.remove(&(at_ms, key));
        }
    }

    /// Returns the first entry after `passed`, if its time is over.
    pub(super) fn next_due(&self, passed: Option<&Entry>, now_ms: i64) -> Option<&Entry> {
        let start = passed.map_or(Unbounded, Excluded);
        let next = self.order.range::<Entry, _>((start, Unbounded)).next();
        next.filter(|(at_ms, _)| *at_ms < now_ms)
    }

    pub(super) fn is_due(&self, key: &[u8], now_ms: i64) -> bool {
        self.order.first().is_some_and(|(at_ms, _)| *at_ms < now_ms)
            && self.by_key.get(key).is_some_and(|&at| at < now_ms)
    }
}

/// Returns the earliest field expiry of a record.
pub(super) fn next_expiry(record: &Record) -> Option<i64> {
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
    /// `del` if the last field was removed. Reports the key as changed, like
    /// [`Keyspace::signal_modified`].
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
        if !self.dbs[db].field_expiries().is_empty() {
            if self.expire_mode.removes_on_write() {
                self.expire_fields_if_due(db, key);
            }
            if self.dbs[db].field_expiries().is_due(key.bytes, self.now_ms) {
                fields.for_each(|field| self.expire_field(db, key, field));
            }
        }
    }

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
        if emptied {
            self.remove_emptied(db, key);
        }
    }

    /// Removes a hash whose last field has expired. The logged HDEL removes the key, too.
    fn remove_emptied(&mut self, db: usize, key: &Key<'_>) {
        if let Some(record) = self.extract(db, key, Cause::Server) {
            self.effects.bin.discard_record(record, self.effects.lazy.expire);
            self.effects.events.notify(EventClass::GENERIC, "del", db, key.bytes);
        }
    }

    fn expire_fields_if_due(&mut self, db: usize, key: &Key<'_>) {
        while self.dbs[db].field_expiries().is_due(key.bytes, self.now_ms) {
            let before = self.effects.stats.expired_subkeys;
            self.expire_fields(db, key);
            if !self.logs_shown_expiry || self.effects.stats.expired_subkeys == before {
                return;
            }
        }
    }

    /// Must be called after fields of a hash, or their expiries, were changed through a reference.
    pub fn note_fields(&mut self, db: usize, key: &Key<'_>) {
        if let Some(mut record) = self.lookup_again(db, key) {
            record.update_lists();
        }
    }

    /// Does the same as [`Keyspace::note_fields`] after a change that cannot give a hash its first
    /// field expiry.
    #[inline]
    pub fn note_fields_if_any(&mut self, db: usize, key: &Key<'_>) {
        if !self.dbs[db].field_expiries().is_empty() {
            self.note_fields(db, key);
        }
    }

    /// Removes some expired fields of a hash. If no field is left, also removes the key.
    pub(super) fn expire_fields(&mut self, db: usize, key: &Key<'_>) {
        let now_ms = self.now_ms;
        let Keyspace { dbs, effects, snapshot, .. } = self;
        let mut record = match dbs[db].probe(key, now_ms, snapshot) {
            Probe::Live(record) => record,
            Probe::Expired(removable) => return effects.expired(db, key, removable.remove()),
            Probe::Vacant => return dbs[db].forget_fields(key.bytes),
        };
        let needs_names = effects.deletions.noted || effects.events.reports_fields();
        let due = match record.value() {
            ValueRef::Hash(hash) if needs_names => hash.due_fields(now_ms, FIELDS_EXPIRED_PER_STEP),
            _ => Vec::new(),
        };
        let (removed, emptied) = record.expire_fields(now_ms, FIELDS_EXPIRED_PER_STEP);
        if removed == 0 {
            return;
        }
        effects.stats.expired_subkeys += removed as u64;
        effects.events.notify_fields("hexpired", db, key.bytes, due.iter().map(AsRef::as_ref));
        effects.deletions.fields(db, key.bytes, due);
        effects.touch_by(Cause::Server, db, key.bytes, true);
        self.stamp_change(db, key);
        if emptied {
            self.remove_emptied(db, key);
        }
    }

    /// Removes expired fields in a database until none is left or the time is up. Returns true if
    /// the time was up first.
    pub(super) fn expire_fields_in_db(&mut self, db: usize, time_is_up: impl Fn() -> bool) -> bool {
        let mut passed = None;
        while let Some(due) =
            self.dbs[db].field_expiries().next_due(passed.as_ref(), self.now_ms).cloned()
        {
            let before = self.effects.stats.expired_subkeys;
            let key = self.key(&due.1);
            if self.is_hidden(key.slot) {
                // The hash stays in the list. The next cycle tries it again.
                passed = Some(due);
            } else {
                self.expire_fields(db, &key);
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
