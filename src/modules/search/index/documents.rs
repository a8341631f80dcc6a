//! The keys of an index, with their numbers, slots and expiries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::slots::Slot;

use crate::postings::Slots;
use crate::{DocId, DocSet};

/// The memory of an entry of `by_key` in bytes, without the bytes of the key.
const KEY_BYTES: usize = 56;
const DEADLINE_BYTES: usize = 24;
/// The deadline of a document in which nothing expires.
pub(super) const NEVER: i64 = i64::MAX;

pub struct Document {
    pub key: Arc<[u8]>,
    /// The version of the index that has added the document.
    pub since: u64,
    pub(super) slot: Slot,
    /// When the key or one of its fields expires, in milliseconds since the Unix epoch.
    deadline_ms: i64,
}

#[derive(Default)]
pub struct Documents {
    by_id: Slots<Document>,
    by_key: BTreeMap<Arc<[u8]>, DocId>,
    by_deadline: BTreeSet<(i64, DocId)>,
    /// These numbers and the used ones together have no gap.
    free_ids: DocSet,
    key_bytes: usize,
}

impl Documents {
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.by_id.heap_bytes() + self.by_deadline.len() * DEADLINE_BYTES + self.key_bytes()
    }

    /// The part of the memory that maps keys to numbers.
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

    /// A key in which something expires before `clock_ms`.
    pub(super) fn due_key(&self, clock_ms: i64) -> Option<Arc<[u8]>> {
        let &(_, id) = self.by_deadline.first().filter(|(at_ms, _)| *at_ms < clock_ms)?;
        Some(self.get(id)?.key.clone())
    }

    /// The key must be new. It gets the lowest free number, so that high pages become empty.
    pub(super) fn add(&mut self, key: &[u8], slot: Slot, since: u64) -> DocId {
        let (id, key) =
            (self.free_ids.min().unwrap_or(self.len() as DocId), Arc::<[u8]>::from(key));
        self.free_ids.remove(id);
        self.key_bytes += key.len();
        self.by_key.insert(key.clone(), id);
        self.by_id.insert(id, Document { key, since, slot, deadline_ms: NEVER });
        id
    }

    pub(super) fn set_deadline(&mut self, id: DocId, deadline_ms: i64) {
        let document = self.by_id.get_mut(id).expect("the document exists");
        if document.deadline_ms != deadline_ms {
            self.by_deadline.remove(&(document.deadline_ms, id));
            self.by_deadline.extend((deadline_ms != NEVER).then_some((deadline_ms, id)));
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
