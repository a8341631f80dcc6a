//! One index. It is derived from the keys of its database, and never changes them by itself.
//!
//! Invariant: after its scan, its sweep and [`Index::expire`] have ended, the index has
//! exactly the keys that a reader can see, as they are now. All ways into the index end in
//! `read_key`, which needs no knowledge of the change.
//!
//! | file | job |
//! |---|---|
//! | `layout.rs` | the definition, ready for use |
//! | `source.rs` | reads a hash or a JSON document |
//! | `documents.rs` | keys and their numbers |
//! | `vector_fields.rs` | the vectors, and the pace of their writers |

mod documents;
mod layout;
mod source;
mod vector_fields;

use std::collections::BTreeSet;
use std::sync::Arc;

use base::resp::Error;
use storage::keyspace::Keyspace;
use storage::value::{Record, ValueRef};

use self::documents::{Documents, NEVER};
pub use self::layout::Layout;
pub use self::source::{Form, Loader, Property, Source};
use self::vector_fields::VectorFields;
use super::catalog::Name;
use super::postings::Postings;
use super::schema::{Field, Kind};
use super::vectors::VectorIndex;
use super::work::Allowance;
use super::{DocId, DocSet};

/// At this time, nothing has expired.
const AS_STORED: i64 = i64::MIN;
/// The work of indexing a key, besides one unit for each of its bytes.
const KEY_UNITS: usize = 300;

/// Names an index as long as its documents keep their numbers. No node uses a serial twice.
pub type Serial = u64;

pub struct Index {
    pub name: Name,
    pub serial: Serial,
    layout: Arc<Layout>,
    pub documents: Documents,
    pub postings: Postings,
    pub vectors: VectorFields,
    pub failures: Failures,
    /// The documents in hidden slots.
    hidden: DocSet,
    is_scanning: bool,
    /// The next document whose slot may have been hidden or shown.
    sweep: Option<DocId>,
    lapsed: Lapsed,
    /// Counts the changes of documents.
    version: u64,
    /// Grows when a running query must begin again: with the layout, the end of a scan, and slots.
    epoch: u64,
    /// The documents that have changed since the running queries were last told.
    changed: DocSet,
}

/// The keys that were left out because a value does not fit its field.
#[derive(Default)]
pub struct Failures {
    pub count: u64,
    pub last: Option<(Box<[u8]>, Error)>,
}

/// Keys in which something has expired, on a node that may not remove it. If the clock goes back,
/// readers see it again.
#[derive(Default)]
struct Lapsed {
    keys: BTreeSet<Arc<[u8]>>,
    clock_ms: i64,
}

impl Index {
    pub(super) fn new(name: Name, layout: Arc<Layout>) -> Index {
        let mut vectors = VectorFields::default();
        vectors.grow(&layout.definition);
        Index {
            name,
            serial: 0,
            postings: Postings::new(&layout.definition),
            layout,
            documents: Documents::default(),
            vectors,
            failures: Failures::default(),
            hidden: DocSet::new(),
            is_scanning: true,
            sweep: None,
            lapsed: Lapsed::default(),
            version: 0,
            epoch: 0,
            changed: DocSet::new(),
        }
    }

    pub fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// The new layout must [extend](Layout::extends) the old one.
    pub(super) fn extend(&mut self, layout: Layout) {
        if layout.definition.fields.len() > self.layout.definition.fields.len() {
            self.postings.grow(&layout.definition);
            self.vectors.grow(&layout.definition);
            self.begin_scan();
        }
        (self.layout, self.epoch) = (layout.into(), self.epoch + 1);
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn hidden(&self) -> &DocSet {
        &self.hidden
    }

    pub fn visible_count(&self) -> usize {
        self.documents.len() - self.hidden.len() as usize
    }

    pub(super) fn take_changed(&mut self) -> DocSet {
        std::mem::take(&mut self.changed)
    }

    /// An estimate.
    pub fn heap_bytes(&self) -> usize {
        let (postings, vectors) = (self.postings.stats(), self.vectors.iter());
        let vector_bytes: usize = vectors.map(VectorIndex::heap_bytes).sum();
        self.documents.heap_bytes()
            + postings.inverted_bytes
            + postings.forward_bytes
            + vector_bytes
    }

    /// The memory of a usual document, if the index has this key.
    pub fn bytes_for(&self, key: &[u8]) -> usize {
        self.documents.find(key).map_or(0, |_| self.heap_bytes() / self.documents.len())
    }

    /// About how many plain commands take as long as indexing one key.
    pub fn commands_per_write(&self) -> u64 {
        let is_graph = |it: &&Field| matches!(&it.kind, Kind::Vector(spec) if spec.has_graph());
        2 + 50 * self.layout.definition.fields.iter().filter(is_graph).count() as u64
    }

    pub fn source<'k>(&self, id: DocId, keyspace: &'k Keyspace) -> Option<Source<'k>> {
        let record =
            keyspace.peek_stored(self.name.db, &keyspace.key(&self.documents.get(id)?.key))?;
        Source::new(record, self.layout.definition.key_type, keyspace.field_clock())
    }
}

/// Single keys.
impl Index {
    /// Takes a key that has changed, and has a prefix of this index.
    pub(super) fn follow_key(&mut self, key: &[u8], keyspace: &Keyspace) {
        let backlog = self.vectors.backlog();
        self.read_key(key, keyspace, AS_STORED);
        self.vectors.charge(backlog);
    }

    /// Takes a key that a scan has found.
    pub(super) fn scan_key(&mut self, key: &[u8], keyspace: &Keyspace, allowance: &mut Allowance) {
        allowance.spend(self.read_key(key, keyspace, AS_STORED));
    }

    /// Makes the index agree with a key at the time `clock_ms`. Returns the units of work.
    fn read_key(&mut self, key: &[u8], keyspace: &Keyspace, clock_ms: i64) -> usize {
        let (db, hashed, known) = (self.name.db, keyspace.key(key), self.documents.find(key));
        let (record, slot) = (keyspace.peek_stored(db, &hashed), keyspace.slot_of(db, &hashed));
        let source = record.and_then(|it| self.layout.admit(it, clock_ms));
        self.lapsed.keys.remove(key);
        if let Some(id) = known {
            self.set_hidden(id, keyspace.is_hidden(slot));
        }
        let (Some(record), Some(source)) = (record, source) else {
            known.into_iter().for_each(|id| self.remove(id));
            return KEY_UNITS;
        };
        let id = known.unwrap_or_else(|| self.documents.add(key, slot, self.version + 1));
        self.hidden.extend(keyspace.is_hidden(slot).then_some(id));
        self.documents.set_deadline(id, next_deadline(record, clock_ms));
        if let Err(error) = self.fill(id, source) {
            self.failures =
                Failures { count: self.failures.count + 1, last: Some((key.into(), error)) };
            self.remove(id);
        }
        KEY_UNITS + record.heap_bytes()
    }

    fn fill(&mut self, id: DocId, source: Source<'_>) -> Result<(), Error> {
        let (content, vectors) = source.content(&self.layout)?;
        self.postings.set(&self.layout.definition, id, &content)?;
        self.vectors.set(id, &vectors);
        self.note_change(id);
        Ok(())
    }

    fn remove(&mut self, id: DocId) {
        self.documents.remove(id);
        self.postings.remove(id);
        self.vectors.iter_mut().for_each(|vectors| vectors.remove(id));
        self.hidden.remove(id);
        self.note_change(id);
    }

    fn note_change(&mut self, id: DocId) {
        self.version += 1;
        self.changed.insert(id);
    }

    fn set_hidden(&mut self, id: DocId, is_hidden: bool) {
        let has_changed = if is_hidden { self.hidden.insert(id) } else { self.hidden.remove(id) };
        self.epoch += u64::from(has_changed);
    }
}

/// Work in steps.
impl Index {
    pub(super) fn begin_scan(&mut self) {
        self.is_scanning = true;
    }

    /// Also serves SKIPINITIALSCAN.
    pub fn end_scan(&mut self) {
        (self.is_scanning, self.epoch) = (false, self.epoch + 1);
        self.vectors.iter_mut().for_each(VectorIndex::end_load);
    }

    pub(super) fn begin_sweep(&mut self) {
        self.sweep = Some(0);
    }

    pub fn is_scanning(&self) -> bool {
        self.is_scanning
    }

    /// Continues the search for documents whose slots are hidden or shown. Returns whether it has
    /// ended.
    pub(super) fn sweep(&mut self, keyspace: &Keyspace, allowance: &mut Allowance) -> bool {
        while !allowance.is_spent()
            && let Some(first) = self.sweep
        {
            self.sweep_from(first, keyspace, allowance);
        }
        self.sweep.is_none()
    }

    fn sweep_from(&mut self, first: DocId, keyspace: &Keyspace, allowance: &mut Allowance) {
        let ids: Vec<DocId> = self.postings.all().range(first..).take(256).collect();
        for &id in &ids {
            let slot = self.documents.get(id).expect("postings have only documents").slot;
            self.set_hidden(id, keyspace.is_hidden(slot));
        }
        self.sweep = ids.last().map(|last| last + 1);
        allowance.spend(2 * ids.len());
    }

    /// Takes out what has expired, before a query. Like any reader, this removes it from the keys
    /// if the node may do that. Returns whether the work is done.
    pub fn expire(&mut self, keyspace: &mut Keyspace, allowance: &mut Allowance) -> bool {
        let clock_ms = keyspace.field_clock();
        loop {
            let is_clock_back = clock_ms < self.lapsed.clock_ms;
            let returned = if is_clock_back { self.lapsed.keys.first().cloned() } else { None };
            let units = match (returned, self.documents.due_key(clock_ms)) {
                (None, None) => return true,
                _ if allowance.is_spent() => return false,
                (Some(key), _) => self.read_key(&key, keyspace, AS_STORED),
                (None, Some(key)) => self.expire_key(key, keyspace),
            };
            allowance.spend(units);
        }
    }

    fn expire_key(&mut self, key: Arc<[u8]>, keyspace: &mut Keyspace) -> usize {
        let (db, hashed, clock_ms) = (self.name.db, keyspace.key(&key), keyspace.field_clock());
        // Only the owner of a slot decides about its keys.
        if !keyspace.is_hidden(keyspace.slot_of(db, &hashed)) {
            keyspace.expire_if_needed(db, &hashed);
            keyspace.expire_fields_to_read(db, &hashed);
        }
        let units = self.read_key(&key, keyspace, clock_ms);
        if keyspace.is_due(db, &hashed, clock_ms) {
            self.lapsed.keys.insert(key);
            self.lapsed.clock_ms = clock_ms;
        }
        units
    }
}

/// The first expiry of the key or one of its fields, from `clock_ms` on.
fn next_deadline(record: &Record, clock_ms: i64) -> i64 {
    let of_fields = match record.value() {
        ValueRef::Hash(hash) if hash.next_expiry().is_some_and(|at_ms| at_ms < clock_ms) => {
            hash.entries().filter_map(|entry| entry.2).filter(|&at_ms| at_ms >= clock_ms).min()
        }
        ValueRef::Hash(hash) => hash.next_expiry(),
        _ => None,
    };
    of_fields.into_iter().chain(record.expire_at()).min().unwrap_or(NEVER)
}
