//! A map for client-chosen names, such as Pub/Sub channels. The standard `HashMap` is unsuitable
//! for these, because it stalls to rehash all entries when it grows, and never shrinks.

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use base::hash::hash;

use super::{Entry, Table};

impl<E: Entry> Entry for Box<E> {
    fn key(&self) -> &[u8] {
        E::key(self)
    }
}

impl<E: Entry> Entry for Arc<E> {
    fn key(&self) -> &[u8] {
        E::key(self)
    }
}

/// A [`Table`] that takes entries of any size, and computes the hashes itself.
pub struct Map<E: Entry>(Table<Box<E>>);

impl<E: Entry> Map<E> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the allocated bytes, without the memory to which entries point.
    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.len() * size_of::<E>()
    }

    pub fn get(&self, key: &[u8]) -> Option<&E> {
        if self.is_empty() { None } else { self.0.get(hash(key), key).map(Box::as_ref) }
    }

    /// The caller must not change the key of the entry.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut E> {
        self.0.get_mut(hash(key), key).map(Box::as_mut)
    }

    /// `create` must return an entry with this key.
    pub fn get_or_insert_with(&mut self, key: &[u8], create: impl FnOnce() -> E) -> &mut E {
        let hash = hash(key);
        if !self.0.contains(hash, key) {
            self.0.insert(hash, Box::new(create()));
        }
        self.0.get_mut(hash, key).expect("the new entry has the key")
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<E> {
        self.0.remove(hash(key), key).map(|entry| *entry)
    }

    /// Iterates over all entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &E> {
        self.0.iter().map(Box::as_ref)
    }
}

impl<E: Entry> Default for Map<E> {
    fn default() -> Self {
        Map(Table::new())
    }
}

impl<E: Entry + Debug> Debug for Map<E> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
