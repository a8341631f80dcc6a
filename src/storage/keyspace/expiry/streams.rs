//! A per-database index of the streams that use Redis 8 features: idempotent XADD, which remembers
//! message IDs for a while to detect duplicates, and pending entries that XNACK has *released* from
//! their consumer.
//!
//! A snapshot consults it to choose its RDB version, and the cron to find idempotent IDs that
//! expire. The database updates the index when records are added or removed; commands must report
//! streams that they edit.

use std::collections::BTreeSet;

use base::limits::FIELDS_EXPIRED_PER_STEP;

use super::index::ExpiryIndex;
use crate::keyspace::tables::slot_table::Probe;
use crate::keyspace::{Key, Keyspace};
use crate::value::{Record, ValueMut, ValueRef};

#[derive(Debug, Default)]
pub(crate) struct StreamIndex {
    /// The streams with idempotent XADD state, ordered by when their IDs must next be checked.
    idempotent: ExpiryIndex,
    /// The streams with pending entries that were released by XNACK and have no consumer.
    released: BTreeSet<Box<[u8]>>,
}

impl StreamIndex {
    pub(crate) fn is_empty(&self) -> bool {
        self.idempotent.is_empty() && self.released.is_empty()
    }

    pub(crate) fn has_idempotent(&self) -> bool {
        !self.idempotent.is_empty()
    }

    pub(crate) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Adds, updates or removes the entries of a record.
    pub(crate) fn note(&mut self, record: &Record) {
        let key = record.key();
        let ValueRef::Stream(stream) = record.value() else {
            self.forget(key);
            return;
        };
        match stream.idempotency() {
            Some(state) => {
                let at_ms = state.next_check_ms().and_then(|at_ms| i64::try_from(at_ms).ok());
                self.idempotent.set(key, at_ms.unwrap_or(i64::MAX));
            }
            None => self.idempotent.forget(key),
        }

        if !stream.has_released() {
            self.released.remove(key);
        } else if !self.released.contains(key) {
            self.released.insert(key.into());
        }
    }

    pub(crate) fn forget(&mut self, key: &[u8]) {
        self.idempotent.forget(key);
        self.released.remove(key);
    }
}

impl Keyspace {
    /// Must be called after pending entries of a stream were removed or given to a consumer.
    #[inline]
    pub fn track_pending_entries(&mut self, db: usize, key: &Key<'_>) {
        if self.dbs[db].streams().released.contains(key.bytes) {
            self.reindex(db, key);
        }
    }
}

/// Removes expired idempotent IDs until none is left or the time is up. These removals are not
/// propagated, so replicas call this function too.
pub fn expire_idempotent_ids(keyspace: &mut Keyspace, time_is_up: impl Fn() -> bool) {
    if keyspace.snapshot.is_full() {
        return;
    }

    for db in 0..keyspace.dbs.len() {
        let mut skipped = None;
        while let Some(due) = keyspace.dbs[db]
            .streams()
            .idempotent
            .next_due(skipped.as_ref(), keyspace.now_ms)
            .cloned()
        {
            let key = keyspace.key(&due.1);
            if !expire_ids_of(keyspace, db, &key) {
                skipped = Some(due);
            }
            if time_is_up() {
                return;
            }
        }
    }
}

/// Removes some expired IDs of one stream and reschedules it. Returns false if the key is
/// missing.
fn expire_ids_of(keyspace: &mut Keyspace, db: usize, key: &Key<'_>) -> bool {
    let Keyspace { dbs, snapshot, now_ms, .. } = keyspace;
    // The key may have expired, but it stays in the index until it is removed. With the time
    // `i64::MIN`, no key counts as expired.
    let Probe::Live(record) = dbs[db].probe(key, i64::MIN, snapshot) else { return false };
    if let Some(ValueMut::Stream(stream)) = record.into_boxed_mut() {
        stream.expire_idempotent_ids(*now_ms as u64, FIELDS_EXPIRED_PER_STEP);
    }
    if let Probe::Live(mut record) = dbs[db].probe(key, i64::MIN, snapshot) {
        record.update_lists();
    }
    true
}
