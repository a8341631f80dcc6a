//! Keys and fields that the node removes by itself, because they expired, were evicted or belong to
//! a slot that has moved. The log must contain these deletions at the right place. They are
//! collected only while the log has readers.

use crate::keyspace::Free;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub db: usize,
    pub key: Box<[u8]>,
    /// The removed fields of a hash. Empty if the key itself was removed.
    pub fields: Vec<Box<[u8]>>,
    /// Whether a removed key is freed at once or by the helper thread.
    pub free: Free,
}

/// The deletions since the last call of `take`.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// Whether deletions are collected.
    pub(crate) noted: bool,
    list: Vec<Deletion>,
}

impl Deletions {
    #[inline]
    pub(crate) fn key(&mut self, db: usize, key: &[u8], free: Free) {
        if self.noted {
            self.list.push(Deletion { db, key: key.into(), fields: Vec::new(), free });
        }
    }

    pub(crate) fn fields(&mut self, db: usize, key: &[u8], fields: Vec<Box<[u8]>>) {
        if self.noted && !fields.is_empty() {
            self.list.push(Deletion { db, key: key.into(), fields, free: Free::Now });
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
