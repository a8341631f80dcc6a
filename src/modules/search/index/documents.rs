//! The document table of an index: maps keys to document IDs and back, and tracks when they expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::slots::Slot;

use crate::postings::DenseMap;
use crate::{DocId, DocSet};

/// The estimated size of an entry of `by_key`, excluding the key itself.
const KEY_BYTES: usize = 56;
const DEADLINE_BYTES: usize = 24;
/// The deadline of a document in which nothing expires.
pub(super) const NEVER: i64 = i64::MAX;

pub struct Document {
    pub key: Arc<[u8]>,
    /// The value of the index's change counter (`Index::version`) when the document was added.
    pub since: u64,
    /// The hash slot of the key.
    pub(super) slot: Slot,
    /// The next time at which the key or one of its hash fields expires, in Unix milliseconds.
    deadline_ms: i64,
}

#[derive(Default)]
pub struct Documents {
    by_id: DenseMap<Document>,
    by_key: BTreeMap<Arc<[u8]>, DocId>,
    by_deadline: BTreeSet<(i64, DocId)>,
    /// IDs that can be reused. Together with the IDs in use, they form a contiguous range from 0.
    free_ids: DocSet,
    /// The total length of all keys.
    key_bytes: usize,
}

impl Documents {
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.by_id.heap_bytes() + self.by_deadline.len() * DEADLINE_BYTES + self.key_bytes()
    }

    /// Returns the part of [`Self::heap_bytes`] that maps keys to IDs.
    pub fn key_bytes(&self) -> usize {
        self.len() * KEY_BYTES + self.key_bytes
    }

    pub fn get(&self, id: DocId) -> Option<&Document> {
        self.by_id.get(id)
    }

    pub fn find(&self, key: &[u8]) -> Option<DocId> {
        self.by_key.get(key).copied()
    }

    pub fn in_order_of_keys(&self) -> impl Iterator<Item = DocId> {
        self.by_key.values().copied()
    }

    /// Returns a key that expires, or has a field that expires, before `clock_ms`.
    pub(super) fn due_key(&self, clock_ms: i64) -> Option<Arc<[u8]>> {
        let &(_, id) = self.by_deadline.first().filter(|(at_ms, _)| *at_ms < clock_ms)?;
        Some(self.get(id)?.key.clone())
    }

    /// Adds a key that is not in the table. It gets the lowest free ID, so that the pages for high
    /// IDs empty out and can be freed.
    pub(super) fn add(&mut self, key: &[u8], slot: Slot, since: u64) -> DocId {
        let id = self.free_ids.min().unwrap_or(self.len() as DocId);
        self.free_ids.remove(id);

        let key = Arc::<[u8]>::from(key);
        self.key_bytes += key.len();
        self.by_key.insert(key.clone(), id);
        self.by_id.insert(id, Document { key, since, slot, deadline_ms: NEVER });
        id
    }

    pub(super) fn set_deadline(&mut self, id: DocId, deadline_ms: i64) {
        let document = self.by_id.get_mut(id).expect("the document exists");
        if document.deadline_ms != deadline_ms {
            self.by_deadline.remove(&(document.deadline_ms, id));
            if deadline_ms != NEVER {
                self.by_deadline.insert((deadline_ms, id));
            }
            document.deadline_ms = deadline_ms;
        }
    }

    pub(super) fn remove(&mut self, id: DocId) {
        self.set_deadline(id, NEVER);
        let Document { key, .. } = self.by_id.remove(id).expect("the document exists");
        self.by_key.remove(&key);
        self.key_bytes -= key.len();
        self.free_ids.insert(id);
    }
}
