//! Changes of a key that need no immediate read of the whole key.
//!
//! - If the journal names the changed part, and the definition does not read it, the indexed values
//!   stay as they are. That shortcut requires a *stable* document. Any other key is read, since the
//!   change may be the one that brings it into the index, or that takes it over its budget.
//! - A slot migration builds a large key with many commands. No query sees it while its slot is
//!   hidden, so it is read only once the migration has moved on to other keys.

use storage::keyspace::Keyspace;
use storage::keyspace::journal::ChangedPart;

use super::{AS_STORED, Index, next_deadline};
use crate::work::WorkBudget;

/// The cost of a change that leaves the indexed values alone.
const UNINDEXED_CHANGE_UNITS: usize = 20;
/// How many hidden keys may wait for more of their commands. Keys interleave, because several
/// migrations can run at once, and because a snapshot reads a large hash in batches.
const ARRIVING_KEYS_MAX: usize = 16;

impl Index {
    /// Applies a change if it cannot affect the indexed values. Otherwise returns false, and the
    /// key must be read.
    pub(crate) fn follow_unindexed_change(
        &mut self,
        key: &[u8],
        parts: &[ChangedPart<'_>],
        keyspace: &Keyspace,
        budget: &mut WorkBudget,
    ) -> bool {
        if parts.iter().any(|&part| self.layout.reads(part)) {
            return false;
        }
        let Some(id) = self.documents.find(key).filter(|&id| self.stable.contains(id)) else {
            return false;
        };

        // Fields outside the schema count for the deadline, because a hash ends with its last
        // field. A deadline that has become too early only causes a needless read.
        let db = self.name.db;
        let may_set_expiry = |part: &ChangedPart<'_>| match part {
            ChangedPart::Fields(_) => keyspace.field_expiring_len(db) > 0,
            ChangedPart::Paths(_) => false,
            ChangedPart::Expiry | ChangedPart::Whole => true,
        };
        if parts.iter().any(may_set_expiry) {
            let Some(record) = keyspace.peek_stored(db, &keyspace.key(key)) else { return false };
            self.documents.set_deadline(id, next_deadline(record, AS_STORED));
        }

        // A paused query may have returned or sorted by a value outside the schema.
        self.note_change(id);
        budget.spend(UNINDEXED_CHANGE_UNITS);
        true
    }

    /// Reads a changed key, unless a migration may still be building it.
    pub(crate) fn follow_change(
        &mut self,
        key: &[u8],
        keyspace: &Keyspace,
        budget: &mut WorkBudget,
    ) {
        if !self.is_arriving(key, keyspace) {
            self.follow_key(key, keyspace, budget);
            return;
        }

        let position = self.arriving.iter().position(|known| **known == *key);
        let known = position.and_then(|position| self.arriving.remove(position));
        self.arriving.push_back(known.unwrap_or_else(|| key.into()));

        if self.arriving.len() > ARRIVING_KEYS_MAX
            && let Some(oldest) = self.arriving.pop_front()
        {
            self.follow_key(&oldest, keyspace, budget);
        }
    }

    fn is_arriving(&self, key: &[u8], keyspace: &Keyspace) -> bool {
        if !keyspace.has_hidden_slots() {
            return false;
        }
        let hashed = keyspace.key(key);
        keyspace.is_hidden(keyspace.slot_of(self.name.db, &hashed))
            && keyspace.peek_stored(self.name.db, &hashed).is_some()
    }

    /// Iterates over the changed keys that have not been read yet.
    pub fn unread_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.deferred.iter().chain(&self.arriving).map(|key| &**key)
    }
}

#[cfg(test)]
mod tests {
    use storage::keyspace::Listeners;
    use storage::value::hash::HashLimits;
    use storage::value::{Hash, NewValue, Value};

    use super::*;
    use crate::Indexes;
    use crate::catalog::{CatalogKind, CatalogName};

    struct Fixture {
        keyspace: Keyspace,
        indexes: Indexes,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut keyspace = Keyspace::new(1, true);
            keyspace.set_listening(Listeners::INDEXES, true);

            let name = CatalogName::new(0, CatalogKind::Index, b"i");
            let schema = ["SCHEMA", "t", "TEXT"].map(str::as_bytes);
            let text = name.command(CatalogKind::Index.command(), schema.into_iter());
            let mut indexes = Indexes::default();
            indexes.define(&name, Some(&text)).unwrap();
            assert!(indexes.complete_all(&keyspace, &mut WorkBudget::new(usize::MAX)));
            Fixture { keyspace, indexes }
        }

        fn insert(&mut self, key: &[u8]) -> usize {
            let mut hash = Hash::new();
            hash.set_keeping(b"t", b"dog", HashLimits::DEFAULT);
            let key = self.keyspace.key(key);
            self.keyspace.insert(0, &key, NewValue::Owned(Value::Hash(hash)), None);
            self.follow()
        }

        fn edit(&mut self, key: &[u8], fields: &[&str]) -> usize {
            let key = self.keyspace.key(key);
            let fields = fields.iter().map(|field| field.as_bytes());
            self.keyspace.report_hash_edit(0, &key, "hset", fields, 1);
            self.follow()
        }

        /// Returns the cost of the changes since the last call.
        fn follow(&mut self) -> usize {
            let mut units = 0;
            self.keyspace.index_changes(|changes, keyspace| {
                units = self.indexes.follow(changes, keyspace, true);
            });
            units
        }

        fn index(&mut self) -> &mut Index {
            let serial = self.indexes.find(0, b"i").unwrap().serial;
            self.indexes.edit(serial)
        }
    }

    #[test]
    fn a_change_outside_the_schema_is_not_read_but_queries_hear_of_it() {
        let mut fixture = Fixture::new();
        fixture.insert(b"k");
        fixture.index().take_changed();

        assert_eq!(fixture.edit(b"k", &["other"]), UNINDEXED_CHANGE_UNITS);
        assert_eq!(fixture.index().take_changed().len(), 1);
        fixture.keyspace.set_expire(0, &fixture.keyspace.key(b"k"), Some(i64::MAX - 1));
        assert_eq!(fixture.follow(), UNINDEXED_CHANGE_UNITS);

        assert!(fixture.edit(b"k", &["other", "t"]) > UNINDEXED_CHANGE_UNITS);
        assert!(fixture.edit(b"k", &[]) > UNINDEXED_CHANGE_UNITS);
    }

    #[test]
    fn a_hidden_key_is_read_once() {
        let mut fixture = Fixture::new();
        let slot = fixture.keyspace.slot_of(0, &fixture.keyspace.key(b"{k}"));
        fixture.keyspace.set_hidden([slot].into_iter().collect());
        for number in 0..100 {
            let key = format!("{{k}}{number}");
            fixture.insert(key.as_bytes());
            assert_eq!(fixture.edit(key.as_bytes(), &["t"]), 0);
        }

        fixture.keyspace.set_hidden(Default::default());
        fixture.follow();
        assert!(fixture.indexes.complete_all(&fixture.keyspace, &mut WorkBudget::new(usize::MAX)));
        assert_eq!((fixture.index().visible_count(), fixture.index().version()), (100, 100));
    }
}
