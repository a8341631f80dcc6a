//! Keys and hash fields that the server removes on its own, because they expired, were evicted, or
//! belong to a slot that has moved. These deletions must be propagated at the right position in the
//! log, so they are collected here while the log has consumers.

use crate::keyspace::FreeMode;

/// The removal of one key, or of some fields of one hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub db: usize,
    pub key: Box<[u8]>,
    /// The removed fields of a hash. Empty if the key itself was removed.
    pub fields: Vec<Box<[u8]>>,
    /// Whether the key was freed synchronously or lazily.
    pub free: FreeMode,
}

/// The deletions since the last call of `take`.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// Whether deletions are collected.
    pub(crate) enabled: bool,
    list: Vec<Deletion>,
}

impl Deletions {
    /// Records the removal of a whole key.
    #[inline]
    pub(crate) fn key(&mut self, db: usize, key: &[u8], free: FreeMode) {
        if self.enabled {
            self.list.push(Deletion { db, key: key.into(), fields: Vec::new(), free });
        }
    }

    /// Records the removal of hash fields.
    pub(crate) fn fields(&mut self, db: usize, key: &[u8], fields: Vec<Box<[u8]>>) {
        if self.enabled && !fields.is_empty() {
            self.list.push(Deletion { db, key: key.into(), fields, free: FreeMode::Now });
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<Deletion> {
        std::mem::take(&mut self.list)
    }
}
