//! A single index. It is derived from the keys of its database and never modifies them on its own.
//!
//! The *backfill* indexes the keys that existed before the index did. A slot is *hidden* if this
//! node stores its keys but does not show them to clients; a *sweep* finds the documents in such
//! slots. A changed key is *deferred* if its command has already caused too much indexing.
//!
//! Invariant: once the backfill, the deferred keys, the sweep and [`Index::expire`] have all
//! finished, the index contains exactly the keys that a reader can see, with their current values.
//! Every kind of update goes through `read_key`, which reads the key again and so does not need to
//! know what changed. `changes.rs` has the cases in which that read can be saved.
//!
//! | file | contents |
//! |---|---|
//! | `layout.rs` | the compiled definition |
//! | `source.rs` | reading values from a hash or a JSON document |
//! | `extraction.rs` | the budget of a document |
//! | `changes.rs` | changes that need no immediate read of the whole key |
//! | `extension.rs` | answering queries while the fields of FT.ALTER are backfilled |
//! | `documents.rs` | the mapping between keys and document IDs |
//! | `snapshot.rs` | saving and loading the documents and the postings |
//! | `shape_values.rs` | parsing the shapes of a document |
//! | `vector_fields.rs` | the vector indexes, and backpressure on their writers |

mod changes;
mod documents;
#[cfg(testing)]
pub mod exercise;
mod extension;
mod extraction;
mod layout;
mod shape_values;
mod snapshot;
mod source;
mod vector_fields;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use base::resp::Error;
use base::slots::Slot;
use storage::keyspace::Keyspace;
use storage::value::{Record, ValueRef};

use self::documents::{Documents, NEVER};
use self::extension::SchemaExtension;
use self::extraction::{Extracted, extract};
pub use self::layout::IndexLayout;
pub use self::snapshot::IndexSnapshot;
use self::snapshot::{IndexLoader, LoadOutcome};
pub use self::source::{DocumentSource, Property, ValueForm};
use self::vector_fields::VectorFields;
use super::catalog::CatalogName;
use super::postings::Postings;
use super::schema::{Field, FieldType};
use super::shapes::ShapeFields;
use super::vectors::VectorIndex;
use super::work::WorkBudget;
use super::{DocId, DocSet};

/// A time at which nothing has expired yet, for reading a key exactly as it is stored.
const AS_STORED: i64 = i64::MIN;
/// The fixed cost of indexing a key.
const KEY_UNITS: usize = 300;
/// The cost of removing a document, for each byte of its values. Each word is in another list.
const REMOVAL_UNITS_PER_BYTE: usize = 12;
/// What an indexed key counts as data of a query, besides its values.
const KEY_BYTES: usize = 32;
/// The number of documents that a sweep checks between two looks at its budget.
const SWEEP_BATCH: usize = 256;

/// Identifies an index for as long as its document IDs remain valid. A node never reuses a serial.
pub type IndexSerial = u64;

/// One index: its definition, a document for each indexed key, and the structures that queries
/// search.
pub struct Index {
    pub name: CatalogName,
    pub serial: IndexSerial,
    layout: Arc<IndexLayout>,
    pub documents: Documents,
    pub postings: Postings,
    pub vectors: VectorFields,
    pub shapes: ShapeFields,
    pub failures: IndexingFailures,
    /// The documents in hidden slots, which queries must not return.
    hidden: DocSet,
    /// The sum of their lengths, which the statistics for scores leave out.
    hidden_length: f64,
    is_backfilling: bool,
    /// The changed keys that have not been read yet.
    deferred: BTreeSet<Box<[u8]>>,
    /// The hidden keys that were written last and have not been read yet, oldest first.
    arriving: VecDeque<Box<[u8]>>,
    /// The documents that stay as they are, whatever happens to the parts of their keys that the
    /// definition does not read.
    stable: DocSet,
    /// Set while the backfill only adds new fields to documents that are otherwise complete.
    extension: Option<SchemaExtension>,
    /// The documents from a snapshot that have not been compared with their keys yet.
    unconfirmed: DocSet,
    loader: IndexLoader,
    /// The next document to check during a sweep, which updates `hidden` after slots have been
    /// hidden or revealed. `None` if no sweep is pending.
    sweep: Option<DocId>,
    expired: ExpiredKeys,
    /// Incremented whenever a document is added, changed or removed.
    version: u64,
    /// Incremented whenever running queries must restart: when the layout changes, a backfill ends,
    /// or a document is hidden or revealed.
    epoch: u64,
    /// The documents that have changed since the running queries were last notified.
    changed: DocSet,
}

/// Counts the keys that were not indexed because a value is invalid for its field, or because they
/// exceeded their budget.
#[derive(Default)]
pub struct IndexingFailures {
    pub count: u64,
    pub last: Option<(Box<[u8]>, Error)>,
}

/// Keys that have expired, or have expired fields, on a node that is not allowed to delete them
/// (such as a replica). If the wall clock jumps back, readers see the expired data again, so these
/// keys must then be reindexed.
#[derive(Default)]
struct ExpiredKeys {
    keys: BTreeSet<Arc<[u8]>>,
    /// The time at which the last of these keys was found to be expired.
    clock_ms: i64,
}

impl Index {
    pub(super) fn new(name: CatalogName, layout: Arc<IndexLayout>) -> Index {
        let mut vectors = VectorFields::default();
        vectors.grow(&layout.definition);
        Index {
            name,
            serial: 0,
            postings: Postings::new(&layout.definition),
            layout,
            documents: Documents::default(),
            vectors,
            shapes: ShapeFields::default(),
            failures: IndexingFailures::default(),
            hidden: DocSet::new(),
            hidden_length: 0.0,
            is_backfilling: true,
            deferred: BTreeSet::new(),
            arriving: VecDeque::new(),
            stable: DocSet::new(),
            extension: None,
            unconfirmed: DocSet::new(),
            loader: IndexLoader::default(),
            sweep: None,
            expired: ExpiredKeys::default(),
            version: 0,
            epoch: 0,
            changed: DocSet::new(),
        }
    }

    pub fn layout(&self) -> &Arc<IndexLayout> {
        &self.layout
    }

    /// The new layout must [extend](IndexLayout::extends) the old one.
    pub(super) fn extend(&mut self, layout: IndexLayout) {
        if layout.definition.fields.len() > self.layout.definition.fields.len() {
            self.postings.grow(&layout.definition);
            self.vectors.grow(&layout.definition);
            self.begin_extension(&layout);
        }
        self.layout = layout.into();
        self.epoch += 1;
    }

    /// Returns a counter that changes whenever a document is added, changed or removed.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns a counter that changes whenever running queries must restart.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn hidden(&self) -> &DocSet {
        &self.hidden
    }

    /// Returns the sum of the lengths of the documents that are not hidden.
    pub fn visible_length(&self) -> f64 {
        (self.postings.total_length() - self.hidden_length).max(0.0)
    }

    pub fn visible_count(&self) -> usize {
        self.documents.len() - self.hidden.len() as usize
    }

    pub(super) fn take_changed(&mut self) -> DocSet {
        std::mem::take(&mut self.changed)
    }

    /// Estimates the memory of the index.
    pub fn heap_bytes(&self) -> usize {
        let postings = self.postings.stats();
        let vector_bytes: usize = self.vectors.iter().map(VectorIndex::heap_bytes).sum();
        self.documents.heap_bytes()
            + postings.inverted_bytes
            + postings.forward_bytes
            + postings.column_bytes
            + vector_bytes
            + self.shapes.heap_bytes()
    }

    /// Returns the size of the data that a query may have to search. Unlike [`Self::heap_bytes`],
    /// it leaves out the overhead of the structures, so it is about the size of the indexed values.
    pub fn data_bytes(&self) -> usize {
        let vector_bytes: usize = self.vectors.iter().map(VectorIndex::heap_bytes).sum();
        self.documents.len() * KEY_BYTES + self.postings.data_bytes() + vector_bytes / 8
    }

    /// Returns the average memory per document if the key is indexed, and 0 otherwise.
    pub fn bytes_for(&self, key: &[u8]) -> usize {
        self.documents.find(key).map_or(0, |_| self.heap_bytes() / self.documents.len())
    }

    /// Estimates the cost of indexing one key, as a number of simple commands.
    pub fn commands_per_write(&self) -> u64 {
        const BASE_COST: u64 = 2;
        const COST_PER_GRAPH: u64 = 50;

        let has_graph =
            |field: &&Field| matches!(&field.kind, FieldType::Vector(spec) if spec.has_graph());
        let graphs = self.layout.definition.fields.iter().filter(has_graph).count();
        BASE_COST + COST_PER_GRAPH * graphs as u64
    }

    /// Looks up the current contents of a document in the keyspace.
    pub fn source<'k>(&self, id: DocId, keyspace: &'k Keyspace) -> Option<DocumentSource<'k>> {
        let record = keyspace.peek_stored(self.name.db, &keyspace.key(self.documents.key(id)?))?;
        DocumentSource::new(record, self.layout.definition.key_type, keyspace.field_clock())
    }
}

/// Indexing individual keys.
impl Index {
    /// Reindexes a changed key that has one of the prefixes of this index.
    fn follow_key(&mut self, key: &[u8], keyspace: &Keyspace, budget: &mut WorkBudget) {
        let backlog = self.vectors.backlog();
        self.read_key(key, keyspace, AS_STORED, budget);
        self.vectors.charge(backlog);
    }

    /// Indexes a key that the backfill has found.
    pub(super) fn backfill_key(
        &mut self,
        key: &[u8],
        keyspace: &Keyspace,
        budget: &mut WorkBudget,
    ) {
        self.read_key(key, keyspace, AS_STORED, budget);
    }

    /// Leaves a key to [`Self::read_deferred`].
    pub(super) fn defer(&mut self, key: &[u8]) {
        self.deferred.insert(key.into());
    }

    /// Continues with the deferred keys and the sweep. Returns true when both have finished.
    pub fn catch_up(&mut self, keyspace: &Keyspace, budget: &mut WorkBudget) -> bool {
        self.read_deferred(keyspace, budget) && self.sweep(keyspace, budget)
    }

    /// Continues indexing the deferred keys. Returns true when none are left.
    fn read_deferred(&mut self, keyspace: &Keyspace, budget: &mut WorkBudget) -> bool {
        while !budget.is_spent()
            && let Some(key) = self.deferred.pop_first()
        {
            self.follow_key(&key, keyspace, budget);
        }

        // The backfill has not found the keys of these documents, so they were not in the file or
        // had expired.
        while !budget.is_spent()
            && let Some(id) = self.unconfirmed.min()
        {
            let key = self.documents.get(id).expect("the document exists").key.to_vec();
            self.follow_key(&key, keyspace, budget);
        }
        self.deferred.is_empty() && self.unconfirmed.is_empty()
    }

    /// Adds, updates or removes a document so that it reflects the key at the time `clock_ms`.
    fn read_key(
        &mut self,
        key: &[u8],
        keyspace: &Keyspace,
        clock_ms: i64,
        budget: &mut WorkBudget,
    ) {
        let db = self.name.db;
        let hashed = keyspace.key(key);
        let existing_id = self.documents.find(key);
        let record = keyspace.peek_stored(db, &hashed);
        let slot = keyspace.slot_of(db, &hashed);
        let key_type = self.layout.definition.key_type;
        let source = record.and_then(|record| DocumentSource::new(record, key_type, clock_ms));

        // Replacing or removing a document visits each of its old values.
        let old_bytes = existing_id.map_or(0, |id| self.postings.record(id).data_bytes());
        let mut units = KEY_UNITS + old_bytes;
        let extracted =
            source.and_then(|source| extract(source, &self.layout, &mut units).transpose());
        budget.spend(units);
        budget.add_data(KEY_BYTES + old_bytes.max(source.map_or(0, |source| source.bytes)));

        self.expired.keys.remove(key);
        if let Some(id) = existing_id {
            self.set_hidden(id, keyspace.hidden.contains(slot));
            self.unconfirmed.remove(id);
        }

        let (Some(record), Some(extracted)) = (record, extracted) else {
            // The key is gone, has the wrong type or does not pass the FILTER.
            if let Some(id) = existing_id {
                self.remove(id);
                budget.spend(REMOVAL_UNITS_PER_BYTE * old_bytes);
            }
            return;
        };

        let id = existing_id.unwrap_or_else(|| self.documents.add(key, self.version + 1));
        if keyspace.hidden.contains(slot) {
            self.hidden.insert(id);
        }
        self.documents.set_deadline(id, next_deadline(record, clock_ms));
        // A document from which expired fields are left out differs from the stored key.
        if clock_ms == AS_STORED && extracted.as_ref().is_ok_and(|read| read.is_stable) {
            self.stable.insert(id);
        } else {
            self.stable.remove(id);
        }

        if let Err(error) = extracted.and_then(|extracted| self.index_fields(id, extracted))
            && !source.is_some_and(|source| self.keep_old_fields(id, source, budget))
        {
            self.failures.count += 1;
            self.failures.last = Some((key.into(), error));
            self.remove(id);
        }
    }

    fn index_fields(&mut self, id: DocId, extracted: Extracted<'_>) -> Result<(), Error> {
        let hidden_length =
            if self.hidden.contains(id) { Some(self.postings.summed_length(id)) } else { None };
        self.postings.set(&self.layout.definition, id, &extracted.content)?;
        if let Some(old_length) = hidden_length {
            self.add_hidden_length(self.postings.summed_length(id) - old_length);
        }
        self.vectors.set(id, &extracted.vectors);
        self.shapes.set(id, extracted.shapes.by_field);
        if let Some(error) = extracted.shapes.failure {
            self.failures.count += 1;
            self.failures.last =
                self.documents.get(id).map(|document| (document.key[..].into(), error));
        }
        self.note_change(id);
        Ok(())
    }

    fn remove(&mut self, id: DocId) {
        if self.hidden.remove(id) {
            self.add_hidden_length(-self.postings.summed_length(id));
        }
        self.documents.remove(id);
        self.postings.remove(id);
        self.shapes.remove(id);
        for vectors in self.vectors.iter_mut() {
            vectors.remove(id);
        }
        self.stable.remove(id);
        self.note_change(id);
    }

    fn note_change(&mut self, id: DocId) {
        self.version += 1;
        self.changed.insert(id);
    }

    fn set_hidden(&mut self, id: DocId, is_hidden: bool) {
        let has_changed = if is_hidden { self.hidden.insert(id) } else { self.hidden.remove(id) };
        if has_changed {
            self.epoch += 1;
            let length = self.postings.summed_length(id);
            self.add_hidden_length(if is_hidden { length } else { -length });
        }
    }

    fn add_hidden_length(&mut self, length: f64) {
        // Extreme field weights can cause rounding errors, which must not outlast the migration.
        self.hidden_length = if self.hidden.is_empty() { 0.0 } else { self.hidden_length + length };
    }
}

/// Snapshots.
impl Index {
    /// Returns a copy of the documents and the postings for a snapshot, unless there are none.
    pub fn snapshot(&self) -> Option<IndexSnapshot> {
        let is_empty = self.documents.len() == 0;
        (!is_empty).then(|| IndexSnapshot::new(&self.layout, &self.postings, &self.documents))
    }

    /// Takes the next chunk of an [`IndexSnapshot`], and adopts its contents after the last one.
    /// Returns false if the snapshot turns out to be unusable. An index that already has documents
    /// ignores the chunk.
    pub fn load_chunk(&mut self, chunk: &[u8]) -> bool {
        if self.documents.len() > 0 || !self.is_backfilling {
            return true;
        }

        match self.loader.read(&self.layout, chunk) {
            LoadOutcome::Pending => {}
            LoadOutcome::Rejected => return false,
            LoadOutcome::Complete(contents) => {
                (self.postings, self.documents) = *contents;
                self.unconfirmed = self.postings.all().clone();
                self.epoch += 1;
            }
        }
        true
    }

    /// Returns true if some document has been read from its key, rather than from a snapshot.
    pub(super) fn has_confirmed_documents(&self) -> bool {
        self.documents.len() as u64 > self.unconfirmed.len()
    }
}

/// Incremental work: backfill, sweep and expiry.
impl Index {
    pub(super) fn begin_backfill(&mut self) {
        self.is_backfilling = true;
        self.stable.clear();
        self.extension = None;
    }

    /// Marks the backfill as finished. SKIPINITIALSCAN calls this before the backfill has started.
    pub fn end_backfill(&mut self) {
        self.is_backfilling = false;
        match self.extension.take() {
            // Queries on the old fields go on, and see these keys leave like any others.
            Some(mut extension) => self.deferred.append(&mut extension.rejected),
            None => self.epoch += 1,
        }
        self.loader = IndexLoader::default();
        for vectors in self.vectors.iter_mut() {
            vectors.end_load();
        }
    }

    pub(super) fn begin_sweep(&mut self) {
        self.sweep = Some(0);
        self.deferred.extend(self.arriving.drain(..));
    }

    pub fn is_backfilling(&self) -> bool {
        self.is_backfilling
    }

    /// Continues checking which documents are in hidden slots. Returns true when it has finished.
    fn sweep(&mut self, keyspace: &Keyspace, budget: &mut WorkBudget) -> bool {
        while !budget.is_spent()
            && let Some(first) = self.sweep
        {
            self.sweep_from(first, keyspace, budget);
        }
        self.sweep.is_none()
    }

    /// Checks the next batch of documents, starting at the ID `first`.
    fn sweep_from(&mut self, first: DocId, keyspace: &Keyspace, budget: &mut WorkBudget) {
        let ids: Vec<DocId> = self.postings.all().range(first..).take(SWEEP_BATCH).collect();
        let slot_of_db = keyspace.slot_of_db(self.name.db);
        for &id in &ids {
            let key = || self.documents.key(id).expect("postings have only documents");
            let slot = slot_of_db.unwrap_or_else(|| Slot::of_key(key()));
            self.set_hidden(id, keyspace.hidden.contains(slot));
        }
        self.sweep = ids.last().map(|last| last + 1);
        budget.spend(4 * ids.len());
    }

    /// Removes expired keys and hash fields from the index before a query runs. Like any other
    /// read, this also deletes them from the keyspace if the node is allowed to. Returns true when
    /// it has finished.
    pub fn expire(&mut self, keyspace: &mut Keyspace, budget: &mut WorkBudget) -> bool {
        let clock_ms = keyspace.field_clock();
        loop {
            if !self.renew_deadlines(keyspace, clock_ms, budget) {
                return false;
            }
            let clock_went_back = clock_ms < self.expired.clock_ms;
            let revived_key =
                if clock_went_back { self.expired.keys.first().cloned() } else { None };
            match (revived_key, self.documents.due_key(clock_ms)) {
                (None, None) => return true,
                _ if budget.is_spent() => return false,
                (Some(key), _) => self.read_key(&key, keyspace, AS_STORED, budget),
                (None, Some(key)) => self.expire_key(key, keyspace, budget),
            }
        }
    }

    /// Handles a key whose deadline has passed.
    fn expire_key(&mut self, key: Arc<[u8]>, keyspace: &mut Keyspace, budget: &mut WorkBudget) {
        let db = self.name.db;
        let hashed = keyspace.key(&key);
        let clock_ms = keyspace.field_clock();

        // Only the owner of a slot may delete its keys.
        if !keyspace.hidden.contains(keyspace.slot_of(db, &hashed)) {
            keyspace.expire_if_needed(db, &hashed);
            keyspace.expire_fields_to_read(db, &hashed);
        }

        self.read_key(&key, keyspace, clock_ms, budget);
        // The expired data is still stored, so remember the key in case the clock goes back.
        if keyspace.is_due(db, &hashed, clock_ms) {
            self.expired.keys.insert(key);
            self.expired.clock_ms = clock_ms;
        }
    }
}

/// Returns the expiry time of the key, or the earliest field expiry at or after `clock_ms` if that
/// comes first.
fn next_deadline(record: &Record, clock_ms: i64) -> i64 {
    let field_expiry = match record.value() {
        ValueRef::Hash(hash) if hash.next_expiry().is_some_and(|at_ms| at_ms < clock_ms) => hash
            .entries()
            .filter_map(|(_, _, expiry)| expiry)
            .filter(|&at_ms| at_ms >= clock_ms)
            .min(),
        ValueRef::Hash(hash) => hash.next_expiry(),
        _ => None,
    };
    field_expiry.into_iter().chain(record.expire_at()).min().unwrap_or(NEVER)
}
