//! The set of all indexes on a node.
//!
//! [`Indexes`] creates and drops indexes as the catalog changes, routes key changes from the
//! journal to the indexes with a matching prefix, and drives their background work: backfills,
//! sweeps for hidden slots, and the exchange of work with the HNSW builder.
//!
//! The *journal* is the keyspace's list of changed keys. A *backfill* indexes the keys that existed
//! before an index did. A *sweep* finds the documents in *hidden* slots, whose keys this node
//! stores but does not show to clients. Both run in steps that are bounded by a [`WorkBudget`].
//!
//! A change is normally indexed before the next command runs. Each document has its own budget,
//! though, and one command can write many keys into many indexes. Beyond [`IMMEDIATE_UNITS`], keys
//! are therefore *deferred* and indexed in steps too. Queries wait for them, as for a backfill.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arrayvec::ArrayVec;
use base::budget::ALLOWANCE_PER_DATA_BYTE;
use base::resp::Error;
use storage::keyspace::Keyspace;
use storage::keyspace::journal::{ChangedPart, KeyChange, KeyChanges};

use super::catalog::{Catalog, CatalogKind, CatalogName};
use super::index::{Index, IndexLayout, IndexSerial};
use super::vectors::HnswBuilder;
use super::work::WorkBudget;

/// How often the event loop polls the HNSW builder while it has work.
const BUILDER_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// The cost of visiting one bucket of the keyspace, excluding the cost of indexing its keys.
const BUCKET_UNITS: usize = 100;
/// The indexing that one command, or one bucket of a backfill, does before it defers its other
/// keys.
const IMMEDIATE_UNITS: usize = 500_000;
/// A key with more consecutive journal entries than this is read as a whole.
const PARTS_MAX: usize = 4;

/// Large objects that are waiting to be freed on a background thread.
pub type Garbage = Vec<Box<dyn Send>>;

/// The catalog, one [`Index`] for each of its index entries, and their pending background work.
#[derive(Default)]
pub struct Indexes {
    catalog: Catalog,
    /// Owns the indexes. The other collections refer to them by serial.
    all: BTreeMap<IndexSerial, Box<Index>>,
    by_name: BTreeMap<CatalogName, IndexSerial>,
    by_prefix: PrefixMap,
    last_serial: IndexSerial,
    /// The indexes that may have an unfinished backfill or sweep, or deferred keys.
    incomplete: BTreeSet<IndexSerial>,
    /// The running backfills, by database.
    backfills: BTreeMap<usize, Backfill>,
    /// The indexes that may have work for the HNSW builder.
    with_vector_backlog: BTreeSet<IndexSerial>,
    /// Whether the writers of some index must wait for the HNSW builder to catch up.
    is_behind: bool,
    /// When [`Indexes::renew_deadlines`] is due, on the monotonic clock.
    pub renewal_ms: u64,
    builder: HnswBuilder,
    pub garbage: Garbage,
    /// In a cluster, the digest of the cluster-wide items with which the catalog is in sync. `None`
    /// if they must be compared again.
    pub items_digest: Option<u64>,
}

/// One pass over the keys of a database. It is shared by all indexes that were waiting for a
/// backfill when it started; indexes created later wait for the next pass.
#[derive(Default)]
struct Backfill {
    /// The indexes that this pass fills. If it is empty, no pass is running.
    members: BTreeSet<IndexSerial>,
    /// The position in the keyspace, like the cursor of SCAN.
    cursor: u64,
    /// The number of keys visited so far, for estimating the progress.
    visited: usize,
}

/// The context of a batch of journal entries, which decides the shortcuts that they may take.
#[derive(Clone, Copy)]
struct Batch<'a> {
    keyspace: &'a Keyspace,
    has_queries: bool,
    /// Whether the batch has one entry, so that the key is still as that change has left it.
    is_one_change: bool,
}

/// Maps key prefixes to indexes. The prefixes are grouped by database and length, so finding the
/// indexes of a key takes one lookup per distinct length. That matters because some applications
/// have thousands of indexes.
#[derive(Default)]
struct PrefixMap(BTreeMap<(usize, usize), PrefixesOfOneLength>);

type PrefixesOfOneLength = BTreeMap<Box<[u8]>, BTreeSet<IndexSerial>>;

impl PrefixMap {
    /// Registers or unregisters all prefixes of an index.
    fn set(&mut self, index: &Index, is_registered: bool) {
        for prefix in index.layout().shortest_prefixes() {
            let group = (index.name.db, prefix.len());
            let prefixes = self.0.entry(group).or_default();
            let serials = prefixes.entry(prefix.into()).or_default();
            if is_registered {
                serials.insert(index.serial);
            } else {
                serials.remove(&index.serial);
            }

            if serials.is_empty() {
                prefixes.remove(prefix);
            }
            if prefixes.is_empty() {
                self.0.remove(&group);
            }
        }
    }

    fn of_key(&self, db: usize, key: &[u8]) -> impl Iterator<Item = IndexSerial> {
        let lengths = self.0.range((db, 0)..=(db, key.len()));
        lengths.filter_map(|(&(_, len), prefixes)| prefixes.get(&key[..len])).flatten().copied()
    }
}

/// Definitions.
impl Indexes {
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Finds an index by its name or by an alias.
    pub fn find(&self, db: usize, name: &[u8]) -> Option<&Index> {
        let by_alias = || {
            self.by_name.get(&self.catalog.target(&CatalogName::new(
                db,
                CatalogKind::Alias,
                name,
            ))?)
        };
        self.get(
            *self.by_name.get(&CatalogName::new(db, CatalogKind::Index, name)).or_else(by_alias)?,
        )
    }

    pub fn get(&self, serial: IndexSerial) -> Option<&Index> {
        self.all.get(&serial).map(Box::as_ref)
    }

    /// Returns an index for modification. The caller may change its vectors, so the index is
    /// included in the next poll of the HNSW builder.
    ///
    /// # Panics
    /// If the index has been dropped.
    pub fn edit(&mut self, serial: IndexSerial) -> &mut Index {
        self.with_vector_backlog.insert(serial);
        self.all.get_mut(&serial).expect("the index exists")
    }

    /// Iterates over all indexes, ordered by database and name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Index> {
        self.by_name.values().map(|serial| &*self.all[serial])
    }

    /// Sets a catalog entry, or removes it if `text` is `None`, and updates the indexes to match.
    /// Fails without changing anything if the text is invalid.
    pub fn define(&mut self, name: &CatalogName, text: Option<&[u8]>) -> Result<(), Error> {
        match text {
            _ if text == self.catalog.text(name) => {}
            None => self.remove(name),
            Some(text) => {
                if let Some(layout) = IndexLayout::of_entry(name, text)? {
                    self.define_index(name, layout);
                }
                self.catalog.0.insert(name.clone(), text.into());
                self.items_digest = None;
            }
        }
        Ok(())
    }

    /// Extends the existing index if the new layout only adds to it, and otherwise replaces it.
    fn define_index(&mut self, name: &CatalogName, layout: IndexLayout) {
        match self.by_name.get(name) {
            Some(&serial) if layout.extends(self.all[&serial].layout()) => {
                self.edit(serial).extend(layout);
                self.leave_backfill(name.db, serial);
                self.incomplete.insert(serial);
            }
            _ => {
                self.remove(name);
                self.add(Box::new(Index::new(name.clone(), layout.into())));
            }
        }
    }

    /// Registers an index under a new serial, which invalidates any queries that were running on
    /// it.
    fn add(&mut self, mut index: Box<Index>) {
        self.last_serial += 1;
        index.serial = self.last_serial;
        self.by_name.insert(index.name.clone(), index.serial);
        self.by_prefix.set(&index, true);
        self.incomplete.insert(index.serial);
        self.all.insert(index.serial, index);
    }

    /// Unregisters an index and returns it. Its catalog entry is left alone.
    fn take(&mut self, name: &CatalogName) -> Option<Box<Index>> {
        let index = self.all.remove(&self.by_name.remove(name)?)?;
        self.by_prefix.set(&index, false);
        self.incomplete.remove(&index.serial);
        self.with_vector_backlog.remove(&index.serial);
        self.leave_backfill(name.db, index.serial);
        Some(index)
    }

    pub fn remove(&mut self, name: &CatalogName) {
        self.catalog.0.remove(name);
        if let Some(index) = self.take(name) {
            self.garbage.push(index);
        }
    }

    /// Replaces all catalog entries and indexes with those of `replacement`.
    pub fn replace(&mut self, replacement: Indexes) {
        let old = std::mem::take(&mut self.catalog);
        for name in old.0.keys() {
            self.remove(name);
        }

        for index in replacement.all.into_values() {
            self.add(index);
        }
        self.catalog = replacement.catalog;
        self.items_digest = None;
    }
}

/// Applying key changes.
impl Indexes {
    /// Applies a batch of journal entries to the affected indexes, and returns the cost. Without
    /// `builds_indexes`, they stay empty, and wait for a backfill that never runs. `has_queries`
    /// says whether any paused query or cursor exists.
    pub fn follow(
        &mut self,
        changes: &KeyChanges,
        keyspace: &Keyspace,
        builds_indexes: bool,
        has_queries: bool,
    ) -> usize {
        if self.catalog.is_empty() {
            return 0;
        }
        #[cfg(debug_assertions)]
        let _any_key = storage::keyspace::audit::AuditScope::unlimited();

        let budget = &mut WorkBudget::new(IMMEDIATE_UNITS);
        let mut entries = changes.unindexed().peekable();
        let batch = Batch { keyspace, has_queries, is_one_change: entries.len() == 1 };
        while let Some((change, key, part)) = entries.next() {
            match change {
                KeyChange::Key { .. } if !builds_indexes => {}
                KeyChange::Key { db, .. } => {
                    // A key is indexed from its current value, so consecutive changes need only one
                    // read.
                    let mut parts = ArrayVec::<_, PARTS_MAX>::new();
                    parts.push(part);
                    while let Some((.., part)) = entries.next_if(|&(next, next_key, _)| {
                        matches!(next, KeyChange::Key { db: next_db, .. } if next_db == db)
                            && next_key == key
                    }) {
                        if parts.try_push(part).is_err() {
                            parts[0] = ChangedPart::Whole;
                        }
                    }
                    self.follow_key(db, key, &parts, batch, budget);
                }
                KeyChange::Cleared { db } => self.rebuild(db),
                KeyChange::Swapped(first, second) => self.swap(first, second),
                KeyChange::Hidden => self.begin_on_all(Index::begin_sweep),
            }
        }
        budget.limit.spent()
    }

    fn follow_key(
        &mut self,
        db: usize,
        key: &[u8],
        parts: &[ChangedPart<'_>],
        batch: Batch<'_>,
        budget: &mut WorkBudget,
    ) {
        let keyspace = batch.keyspace;
        for serial in self.by_prefix.of_key(db, key) {
            let index = self.all.get_mut(&serial).expect("a listed index exists");
            if index.follow_unindexed_change(key, parts, batch.has_queries, keyspace, budget)
                || (batch.is_one_change
                    && !budget.is_spent()
                    && index.follow_append(key, parts, keyspace, budget))
            {
                continue;
            }
            if budget.is_spent() {
                index.defer(key);
                self.incomplete.insert(serial);
                continue;
            }

            index.follow_change(key, keyspace, budget);
            if index.vectors.backlog() > 0 {
                self.with_vector_backlog.insert(serial);
                self.is_behind |= index.vectors.is_behind();
            }
        }
    }

    /// Restarts all indexes of a database that has been flushed.
    fn rebuild(&mut self, db: usize) {
        for name in self.catalog.names(db, CatalogKind::Index).cloned().collect::<Vec<_>>() {
            let mut index = self.take(&name).expect("each entry has its index");
            // Keep an index that has not read any key: it may have just been loaded along with the
            // new keys, and would lose its saved postings and graphs.
            if index.has_confirmed_documents() {
                let empty = Box::new(Index::new(name, index.layout().clone()));
                self.garbage.push(index);
                index = empty;
            }
            index.begin_backfill();
            self.add(index);
        }
    }

    /// Handles SWAPDB. As in Valkey, the definitions of a database move with its keys.
    fn swap(&mut self, first: usize, second: usize) {
        let is_swapped = |name: &CatalogName, _: &mut _| name.db == first || name.db == second;
        let entries: Vec<_> = self.catalog.0.extract_if(.., is_swapped).collect();
        let indexes: Vec<_> = entries.iter().filter_map(|(name, _)| self.take(name)).collect();

        // `first + second - db` is the other one of the two databases.
        for (name, text) in entries {
            self.catalog.0.insert(CatalogName { db: first + second - name.db, ..name }, text);
        }
        for mut index in indexes {
            index.name.db = first + second - index.name.db;
            self.add(index);
        }
    }

    /// Backfills all indexes again. Call this after adding keys without recording them in the
    /// journal.
    pub fn restart_backfill(&mut self) {
        self.backfills.clear();
        self.begin_on_all(Index::begin_backfill);
    }

    fn begin_on_all(&mut self, begin_work: fn(&mut Index)) {
        for index in self.all.values_mut() {
            begin_work(index);
        }
        self.incomplete.extend(self.all.keys());
    }
}

/// Background work.
impl Indexes {
    /// Returns true if there are no definitions and there is no garbage to free.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.catalog.is_empty() && self.garbage.is_empty()
    }

    /// Whether [`Indexes::complete_all`] has work.
    #[inline]
    pub fn is_incomplete(&self) -> bool {
        !self.incomplete.is_empty()
    }

    /// Returns how long the event loop may wait before it calls [`Indexes::poll_builder`] again.
    #[inline]
    pub fn builder_poll_interval(&self) -> Duration {
        if self.with_vector_backlog.is_empty() { Duration::MAX } else { BUILDER_POLL_INTERVAL }
    }

    /// Returns true if some index has not seen all existing keys yet.
    pub fn is_backfilling(&self) -> bool {
        self.incomplete.iter().any(|serial| self.all[serial].is_backfilling())
    }

    /// Estimates the progress of an index's backfill, from 0 to 1. It is 1 only when the backfill
    /// has finished.
    pub fn backfill_progress(&self, index: &Index, keyspace: &Keyspace) -> f64 {
        if !index.is_backfilling() {
            return 1.0;
        }

        let visited = match self.backfills.get(&index.name.db) {
            Some(backfill) if backfill.members.contains(&index.serial) => backfill.visited,
            _ => 0,
        };
        let keys = keyspace.dbsize(index.name.db);
        (visited as f64 / keys.max(1) as f64).min(0.99)
    }

    /// Continues all backfills and sweeps. Returns true when all of them have finished.
    pub fn complete_all(&mut self, keyspace: &Keyspace, budget: &mut WorkBudget) -> bool {
        while let Some(&serial) = self.incomplete.first() {
            if !self.complete(serial, keyspace, budget) {
                return false;
            }
        }
        true
    }

    /// Continues the backfill, the deferred keys and the sweep of one index, and returns true when
    /// all have finished.
    /// The journal must be enabled, or changes to keys that were already visited would be missed.
    pub fn complete(
        &mut self,
        serial: IndexSerial,
        keyspace: &Keyspace,
        budget: &mut WorkBudget,
    ) -> bool {
        while self.all[&serial].is_backfilling() {
            if budget.is_spent() {
                return false;
            }
            self.backfill_bucket(self.all[&serial].name.db, keyspace, budget);
        }

        let is_complete = self.edit(serial).catch_up(keyspace, budget);
        if is_complete {
            self.incomplete.remove(&serial);
        }
        is_complete
    }

    /// Indexes the keys in the next hash table bucket of a database, starting a new pass if none is
    /// running.
    fn backfill_bucket(&mut self, db: usize, keyspace: &Keyspace, budget: &mut WorkBudget) {
        let Indexes { all, by_prefix, incomplete, backfills, .. } = self;
        let backfill = backfills.entry(db).or_default();
        if backfill.members.is_empty() {
            let is_waiting =
                |serial: &IndexSerial| all[serial].name.db == db && all[serial].is_backfilling();
            let members = incomplete.iter().copied().filter(is_waiting).collect();
            *backfill = Backfill { members, ..Backfill::default() };
        }

        let defer_from = budget.limit.spent().saturating_add(IMMEDIATE_UNITS);
        backfill.cursor = keyspace.db(db).scan_stored(backfill.cursor, |record| {
            backfill.visited += 1;
            for serial in by_prefix.of_key(db, record.key()) {
                if backfill.members.contains(&serial) {
                    let index = all.get_mut(&serial).expect("a listed index exists");
                    if budget.limit.spent() < defer_from {
                        index.backfill_key(record.key(), keyspace, budget);
                    } else {
                        index.defer(record.key());
                    }
                }
            }
        });
        budget.spend(BUCKET_UNITS);
        budget.add_data(BUCKET_UNITS.div_ceil(ALLOWANCE_PER_DATA_BYTE));

        if backfill.cursor == 0 {
            for serial in std::mem::take(&mut backfill.members) {
                self.edit(serial).end_backfill();
            }
        }
    }

    /// Looks up the postponed expiries whose old deadlines have passed, so that they do not pile up
    /// for the next query. Returns true when it has finished.
    pub fn renew_deadlines(
        &mut self,
        keyspace: &Keyspace,
        now_ms: i64,
        budget: &mut WorkBudget,
    ) -> bool {
        self.all.values_mut().all(|index| index.renew_deadlines(keyspace, now_ms, budget))
    }

    /// Removes an index from the running backfill of its database, so that it waits for the next
    /// pass.
    fn leave_backfill(&mut self, db: usize, serial: IndexSerial) {
        if let Some(backfill) = self.backfills.get_mut(&db) {
            backfill.members.remove(&serial);
        }
    }

    /// Collects the results of the HNSW builder and sends it more work. Returns true if some
    /// postponed writers may now continue.
    pub fn poll_builder(&mut self) -> bool {
        let was_behind = std::mem::take(&mut self.is_behind);
        let mut has_caught_up = false;
        self.with_vector_backlog.retain(|serial| {
            let vectors = &mut self.all.get_mut(serial).expect("a listed index exists").vectors;
            has_caught_up |= vectors.poll(&mut self.builder);
            self.is_behind |= vectors.is_behind();
            vectors.backlog() > 0
        });

        has_caught_up || (was_behind && !self.is_behind)
    }

    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Iterates over the indexes that have a prefix matching this key.
    pub fn of_key(&self, db: usize, key: &[u8]) -> impl Iterator<Item = &Index> {
        self.by_prefix.of_key(db, key).map(|serial| &*self.all[&serial])
    }

    /// Returns true if a write to this key must wait for the HNSW builder to catch up.
    pub fn is_behind_for(&self, db: usize, key: &[u8]) -> bool {
        self.of_key(db, key).any(|index| index.vectors.is_behind())
    }
}
