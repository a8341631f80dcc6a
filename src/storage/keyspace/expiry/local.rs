//! Expiry of keys that clients write to a writable replica (Redis: slaveKeysWithExpire).
//!
//! A replica normally leaves expiry to its primary, but the primary does not know these keys. The
//! replica therefore schedules them itself, by the next expiry of the key or of one of its fields.

use std::collections::BTreeSet;

use base::io::budget::TimeSlice;
use base::limits::EXPIRE_SLICE_US;

use super::fields::next_expiry;
use super::index::ExpiryIndex;
use crate::keyspace::Keyspace;
use crate::keyspace::journal::IndexBatch;
use crate::keyspace::tables::db::Db;

/// The keys that clients have written on a writable replica.
#[derive(Debug, Default)]
pub struct LocalKeys {
    /// Whether changes come from a client of a writable replica.
    pub(crate) is_recording: bool,
    /// The changed keys that are not scheduled yet, with their databases.
    written: BTreeSet<(usize, Box<[u8]>)>,
    /// The keys with an expiry, for each database. The list is empty until the first key.
    scheduled: Vec<ExpiryIndex>,
}

impl LocalKeys {
    /// Records a key that a command has changed.
    #[inline]
    pub(crate) fn note(&mut self, db: usize, key: &[u8]) {
        if self.is_recording {
            self.record(db, key);
        }
    }

    #[cold]
    fn record(&mut self, db: usize, key: &[u8]) {
        self.written.insert((db, key.into()));
    }

    /// Forgets the keys of a database that was emptied.
    pub(crate) fn clear(&mut self, db: usize) {
        if let Some(index) = self.scheduled.get_mut(db) {
            *index = ExpiryIndex::default();
        }
    }

    /// Moves the keys of two databases that have swapped their contents. All written keys must be
    /// scheduled.
    pub(crate) fn swap(&mut self, a: usize, b: usize) {
        debug_assert!(self.written.is_empty());
        if !self.scheduled.is_empty() {
            self.scheduled.swap(a, b);
        }
    }

    /// Whether clients have ever written keys while this node was a replica.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        !(self.written.is_empty() && self.scheduled.is_empty())
    }

    /// Returns the number of scheduled keys (INFO: slave_expires_tracked_keys).
    pub fn scheduled_len(&self) -> usize {
        self.scheduled.iter().map(ExpiryIndex::len).sum()
    }

    /// Whether a scheduled key or one of its fields has expired.
    pub(super) fn has_due(&self, now_ms: i64) -> bool {
        self.scheduled.iter().any(|keys| keys.next_due(None, now_ms).is_some())
    }

    /// Schedules the keys that were written since the last call. Returns their number.
    pub(crate) fn schedule_written(&mut self, dbs: &[Db]) -> usize {
        let written = std::mem::take(&mut self.written);
        for (db, name) in &written {
            self.schedule(dbs, *db, name);
        }
        written.len()
    }

    /// Schedules a key for its own expiry or that of its first field, whichever is earlier. A key
    /// without any expiry is removed from the schedule.
    fn schedule(&mut self, dbs: &[Db], db: usize, name: &[u8]) {
        let record = dbs[db].get(&dbs[db].key(name));
        let times = record.into_iter().flat_map(|record| [record.expire_at(), next_expiry(record)]);
        let next = times.flatten().min();

        self.scheduled.resize_with(dbs.len(), ExpiryIndex::default);
        match next {
            Some(at_ms) => self.scheduled[db].set(name, at_ms),
            None => self.scheduled[db].forget(name),
        }
    }
}

/// Schedules the keys that clients have written since the last call. Returns their number.
pub fn schedule_local_keys(keyspace: &mut Keyspace) -> usize {
    keyspace.effects.local.schedule_written(&keyspace.dbs)
}

/// Removes scheduled keys and fields that have expired, for one slice of time. Visits at least
/// `keys_min` keys, so that expiry keeps up with the writers. Returns whether keys are left.
pub fn expire_local_keys(
    keyspace: &mut Keyspace,
    keys_min: usize,
    clock_us: impl Fn() -> u64,
    index: IndexBatch<'_>,
) -> bool {
    // A removal may make the running snapshot copy the key, and it has no room for that.
    if keyspace.snapshot.is_full() {
        return false;
    }

    let slice = TimeSlice::with_clock(clock_us, EXPIRE_SLICE_US);
    let mut visited = 0;
    for db in 0..keyspace.effects.local.scheduled.len() {
        while let Some((_, name)) =
            keyspace.effects.local.scheduled[db].next_due(None, keyspace.now_ms)
        {
            if visited > keys_min && slice.is_over() {
                return true;
            }
            expire_local_key(keyspace, db, &name.clone());
            index(keyspace);
            visited += 1;
        }
    }
    false
}

/// Expires a scheduled key or its fields. The record is checked again, because the primary may
/// have changed the key since it was scheduled.
fn expire_local_key(keyspace: &mut Keyspace, db: usize, name: &[u8]) {
    let key = keyspace.key(name);
    let now_ms = keyspace.now_ms;
    let record = keyspace.peek_stored(db, &key);
    if record.is_some_and(|record| record.is_expired(now_ms)) {
        if let Some(removable) = keyspace.dbs[db].removable(&key, &mut keyspace.snapshot) {
            keyspace.effects.expired(db, &key, removable.remove());
        }
    } else if record.and_then(next_expiry).is_some_and(|at_ms| at_ms < now_ms) {
        keyspace.expire_fields(db, &key);
    }

    keyspace.effects.local.schedule(&keyspace.dbs, db, name);
}
