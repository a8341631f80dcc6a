//! Changes of a key that need no immediate read of the whole key.
//!
//! - If the journal names the changed part, and the definition does not read it, the indexed values
//!   stay as they are. That shortcut requires a *stable* document. Any other key is read, since the
//!   change may be the one that brings it into the index, or that takes it over its budget.
//! - Values that are appended to a JSON array of a stable document are appended to its postings.
//! - A deadline may be too early, because it only says when to look at the key again. So an expiry
//!   that is postponed many times is looked up once, when its old deadline has come.
//! - A slot migration builds a large key with many commands. No query sees it while its slot is
//!   hidden, so it is read only once the migration has moved on to other keys.

use json::document::ChangedPath;
use storage::keyspace::Keyspace;
use storage::keyspace::journal::ChangedPart;

use super::extraction::extract_appended;
use super::{AS_STORED, DocumentSource, Index, KEY_UNITS, next_deadline};
use crate::schema::IndexFlags;
use crate::work::WorkBudget;

/// The cost of a change that leaves the indexed values alone.
const UNINDEXED_CHANGE_UNITS: usize = 20;
/// The cost of looking up the expiry of a key, and of moving its deadline.
const DEADLINE_UNITS: usize = 150;
/// How many hidden keys may wait for more of their commands. Keys interleave, because several
/// migrations can run at once, and because a snapshot reads a large hash in batches.
const ARRIVING_KEYS_MAX: usize = 16;

impl Index {
    /// Applies a change if it cannot affect the indexed values. Otherwise returns false, and the
    /// key must be read. `has_queries` says whether any paused query or cursor exists.
    pub(crate) fn follow_unindexed_change(
        &mut self,
        key: &[u8],
        parts: &[ChangedPart<'_>],
        has_queries: bool,
        keyspace: &Keyspace,
        budget: &mut WorkBudget,
    ) -> bool {
        if parts.iter().any(|&part| self.layout.reads(part)) {
            return false;
        }
        budget.spend(UNINDEXED_CHANGE_UNITS);

        // Fields outside the schema count for the deadline, as a hash ends with its last field.
        let db = self.name.db;
        let may_expire_sooner = parts.iter().any(|part| match part {
            ChangedPart::Fields(_) => keyspace.db(db).field_expiring_len() > 0,
            ChangedPart::Paths(_) | ChangedPart::LaterExpiry => false,
            ChangedPart::Expiry | ChangedPart::Whole => true,
        });

        // Finding the document costs about as much as a simple command, so avoid it if we can.
        if !may_expire_sooner && !has_queries && self.are_all_keys_stable() {
            self.version += 1;
            return true;
        }

        let Some(id) = self.documents.find(key).filter(|&id| self.stable.contains(id)) else {
            return false;
        };
        if may_expire_sooner {
            let Some(record) = keyspace.peek_stored(db, &keyspace.key(key)) else { return false };
            self.documents.set_deadline(id, next_deadline(record, AS_STORED));
        }

        // A paused query may have returned or sorted by a value outside the schema.
        self.note_change(id);
        true
    }

    /// Whether all documents are stable, and only its type or the FILTER keeps any other key out.
    fn are_all_keys_stable(&self) -> bool {
        !self.is_backfilling
            && self.failures.count == 0
            && self.expired.keys.is_empty()
            && !self.layout.definition.flags.contains(IndexFlags::SKIPINITIALSCAN)
            && self.stable.len() == self.documents.len() as u64
    }

    /// Moves on the passed deadlines of keys whose expiry has been postponed, up to the first key
    /// that is really due at `clock_ms`. Returns false if the budget has run out before that.
    pub(crate) fn renew_deadlines(
        &mut self,
        keyspace: &Keyspace,
        clock_ms: i64,
        budget: &mut WorkBudget,
    ) -> bool {
        while let Some(key) = self.documents.due_key(clock_ms) {
            if budget.is_spent() {
                return false;
            }

            let id = self.documents.find(&key).expect("a deadline belongs to a document");
            let record = keyspace.peek_stored(self.name.db, &keyspace.key(&key));
            let deadline_ms = record.map_or(i64::MIN, |record| next_deadline(record, AS_STORED));
            if deadline_ms < clock_ms {
                break;
            }
            self.documents.set_deadline(id, deadline_ms);
            budget.spend(DEADLINE_UNITS);
        }
        true
    }

    /// Applies a change that has only appended values to TEXT or TAG fields. It must be the only
    /// change since the index last followed the journal. If this returns false, the key must be
    /// read.
    pub(crate) fn follow_append(
        &mut self,
        key: &[u8],
        parts: &[ChangedPart<'_>],
        keyspace: &Keyspace,
        budget: &mut WorkBudget,
    ) -> bool {
        let [ChangedPart::Paths(mut paths)] = *parts else { return false };
        let (Some(changed), None) = (paths.next(), paths.next()) else { return false };
        let Some(id) = self.documents.find(key).filter(|&id| self.stable.contains(id)) else {
            return false;
        };
        // The postings must have all earlier values, and a later read must not be pending.
        if self.deferred.contains(key) || self.is_arriving(key, keyspace) {
            return false;
        }

        let definition = &self.layout.definition;
        let record = keyspace.peek_stored(self.name.db, &keyspace.key(key));
        let source =
            record.and_then(|record| DocumentSource::new(record, definition.key_type, AS_STORED));
        let mut units = KEY_UNITS;
        let values = source.and_then(|source| {
            extract_appended(source, &self.layout, ChangedPath(changed), &mut units)
        });
        budget.spend(units);
        let Some(values) = values else { return false };

        for of_field in values.chunk_by(|a, b| a.0 == b.0) {
            if !self.postings.append(definition, id, of_field) {
                return false;
            }
        }
        self.note_change(id);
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
        if keyspace.hidden.is_empty() {
            return false;
        }
        let hashed = keyspace.key(key);
        keyspace.hidden.contains(keyspace.slot_of(self.name.db, &hashed))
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
            keyspace.effects.journal.set_listening(Listeners::INDEXES, true);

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
                units = self.indexes.follow(changes, keyspace, true, true);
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
    fn a_postponed_expiry_is_looked_up_at_its_old_deadline() {
        let mut fixture = Fixture::new();
        fixture.insert(b"k");
        for at_ms in [1000, 2000] {
            fixture.keyspace.set_expire(0, &fixture.keyspace.key(b"k"), Some(at_ms));
            fixture.follow();
        }

        let serial = fixture.index().serial;
        let index = fixture.indexes.edit(serial);
        let version = index.version();
        for (now_ms, count) in [(1500, 1), (2500, 0)] {
            assert_eq!(index.version(), version);
            fixture.keyspace.set_now(now_ms);
            assert!(index.expire(&mut fixture.keyspace, &mut WorkBudget::new(usize::MAX)));
            assert_eq!(index.visible_count(), count);
        }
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
