//! A complete set of databases, and what can be said about all of them together.

use std::ops::{Deref, DerefMut};

use base::limits::SLOTS;
use base::slots::Slot;

use super::db::Db;
use super::slot_table::TableKind;
use crate::keyspace::Sharding;

/// The databases of a keyspace, or a detached set that is to be swapped in or freed.
pub struct Databases(Vec<Db>);

impl Databases {
    /// `sharding` is `None` without cluster mode.
    pub(crate) fn new(count: usize, sharding: Option<Sharding>) -> Self {
        let new_db = |db| match sharding {
            Some(sharding) => Db::new(SLOTS, sharding.slot_of_db(db)),
            None => Db::new(1, None),
        };
        Databases((0..count).map(new_db).collect())
    }

    /// Creates empty databases with the same layout.
    pub fn new_alike(&self) -> Databases {
        Databases(self.iter().map(Db::new_alike).collect())
    }

    /// Drops all databases without freeing their memory.
    pub(crate) fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.0));
    }

    /// Returns the number of keys in a slot, even if it is hidden.
    pub(crate) fn keys_in_slot(&self, slot: Slot) -> usize {
        self.iter().map(|db| db.count_in_slot(slot)).sum()
    }

    /// Returns the number of keys in hidden slots.
    pub fn hidden_keys(&self) -> usize {
        self.iter().map(|db| db.counts(TableKind::Keys).hidden_total()).sum()
    }

    /// Returns the number of blessed keys, without the hidden ones.
    pub fn blessed_keys(&self) -> usize {
        self.iter().map(|db| db.blessed_len(TableKind::Keys)).sum()
    }

    /// Whether any key is blessed, even a hidden one.
    pub(crate) fn has_blessed_keys(&self) -> bool {
        self.iter().filter_map(|db| db.blessed_hints()).any(|hints| hints.len() > 0)
    }

    pub(crate) fn has_expiring_set_members(&self) -> bool {
        self.iter().any(|db| db.expiring_sets() > 0)
    }

    pub(crate) fn has_expiring_fields(&self) -> bool {
        self.iter().any(|db| !db.field_expiries().is_empty())
    }

    /// Whether any stream has the state of idempotent XADD.
    pub fn has_idempotent_streams(&self) -> bool {
        self.iter().any(|db| db.streams().has_idempotent())
    }

    /// Whether any stream has pending entries that XNACK has released.
    pub(crate) fn has_released_entries(&self) -> bool {
        self.iter().any(|db| db.streams().has_released())
    }

    /// Returns the RDB version that the values of native module types need, if there are any.
    pub(crate) fn native_version(&self) -> Option<u16> {
        self.iter().filter_map(Db::native_version).max()
    }
}

impl Deref for Databases {
    type Target = [Db];

    #[inline]
    fn deref(&self) -> &[Db] {
        &self.0
    }
}

impl DerefMut for Databases {
    #[inline]
    fn deref_mut(&mut self) -> &mut [Db] {
        &mut self.0
    }
}
