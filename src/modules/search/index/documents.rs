//! The document table of an index: maps keys to document IDs and back, and tracks when they expire.

use std::sync::Arc;

use crate::DocId;
use crate::compact::{Column, Position, SortedPairs, StringTable, varint};

/// The deadline of a document in which nothing expires.
pub(super) const NEVER: i64 = i64::MAX;

pub struct Document<'a> {
    pub key: &'a [u8],
    /// The value of the index's change counter (`Index::version`) when the document was added.
    pub since: u64,
}

/// A clone is cheap, and shares its memory with the original until that changes.
#[derive(Clone, Default)]
pub struct Documents {
    keys: StringTable,
    /// [`Document::since`], which is left out for the documents of a snapshot.
    since: Column,
    /// The next time at which a key or one of its hash fields expires, as a [`deadline_key`].
    deadlines: Column,
    /// Pairs of such a deadline and its document.
    by_deadline: SortedPairs,
}

/// Maps a time in Unix milliseconds to an unsigned integer with the same order.
fn deadline_key(unix_ms: i64) -> u64 {
    unix_ms.abs_diff(i64::MIN)
}

impl Documents {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn heap_bytes(&self) -> usize {
        let deadline_bytes = self.deadlines.heap_bytes() + self.by_deadline.heap_bytes();
        self.key_bytes() + self.since.heap_bytes() + deadline_bytes
    }

    /// Returns the part of [`Self::heap_bytes`] that maps keys to IDs and back.
    pub fn key_bytes(&self) -> usize {
        self.keys.heap_bytes()
    }

    #[inline]
    pub fn get(&self, id: DocId) -> Option<Document<'_>> {
        Some(Document { key: self.key(id)?, since: self.since.get(id).unwrap_or(0) })
    }

    #[inline]
    pub fn key(&self, id: DocId) -> Option<&[u8]> {
        self.keys.get(id).map(|(key, _)| key)
    }

    pub fn find(&self, key: &[u8]) -> Option<DocId> {
        self.keys.find(key)
    }

    pub fn in_order_of_keys(&self) -> impl Iterator<Item = DocId> {
        self.keys.order().iter_from(Position::default()).map(|(_, id)| id as DocId)
    }

    /// Returns a key that expires, or has a field that expires, before `clock_ms`.
    pub(super) fn due_key(&self, clock_ms: i64) -> Option<Arc<[u8]>> {
        let (deadline, id) = self.by_deadline.get(Position::default())?;
        if deadline >= deadline_key(clock_ms) {
            return None;
        }
        Some(self.key(id as DocId)?.into())
    }

    /// Adds a key that is not in the table. It gets the lowest free ID.
    pub(super) fn add(&mut self, key: &[u8], since: u64) -> DocId {
        let id = self.keys.insert(key, &[]);
        self.since.set(id, Some(since));
        id
    }

    pub(super) fn set_deadline(&mut self, id: DocId, deadline_ms: i64) {
        let new = if deadline_ms == NEVER { None } else { Some(deadline_key(deadline_ms)) };
        let old = self.deadlines.get(id);
        if new == old {
            return;
        }

        if let Some(old) = old {
            self.by_deadline.discard((old, id.into()));
        }
        if let Some(new) = new {
            self.by_deadline.add((new, id.into()));
        }
        self.deadlines.set(id, new);
    }

    pub(super) fn remove(&mut self, id: DocId) {
        self.set_deadline(id, NEVER);
        self.since.set(id, None);
        self.keys.remove(id);
    }
}

/// Snapshots, with the conventions of `postings/saving.rs`. Deadlines are not saved, because each
/// key is read again after loading.
impl Documents {
    /// An item is a document ID and its key.
    pub(super) fn save_key(&self, position: u32, out: &mut Vec<u8>) -> Option<u32> {
        let id = self.keys.next_id(position)?;
        varint::write(out, id.into());
        varint::write_bytes(out, self.key(id)?);
        Some(id + 1)
    }

    pub(super) fn load_key(&mut self, input: &mut &[u8]) -> Option<DocId> {
        let id = varint::read_as(input)?;
        let key = varint::read_bytes(input)?;
        self.keys.load_string(id, key, &[])?;
        Some(id)
    }

    /// An item is a bucket of the order of the keys.
    pub(super) fn save_order(&self, position: u32, out: &mut Vec<u8>) -> Option<u32> {
        self.keys.order().save_bucket(position, out)
    }

    pub(super) fn load_order(&mut self, input: &mut &[u8]) -> Option<()> {
        self.keys.load_order(input)
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.keys.is_loaded()
    }
}
