//! Keys, hash fields and set members that the server removes on its own, because they expired, were
//! evicted, or belong to a slot that has moved. These deletions must be propagated at the right
//! position in the log, so they are collected here while the log has consumers.

use crate::keyspace::FreeMode;
use crate::log::LogMark;
use crate::value::expiring::ElementKind;

/// The removal of one key, or of some elements of one hash or set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub db: usize,
    pub key: Box<[u8]>,
    /// `None` if the key itself was removed.
    pub elements: Option<RemovedElements>,
    /// Whether the key was freed synchronously or lazily.
    pub free: FreeMode,
    /// `None` if the key has neither expired nor been evicted.
    pub cause: Option<LogMark>,
}

/// One or more fields or members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedElements {
    pub kind: ElementKind,
    pub names: Vec<Box<[u8]>>,
}

/// The deletions since the last call of `take`.
#[derive(Debug, Default)]
pub struct Deletions {
    /// Whether deletions are collected.
    pub enabled: bool,
    list: Vec<Deletion>,
}

impl Deletions {
    /// Records the removal of a whole key.
    #[inline]
    pub(crate) fn key(&mut self, db: usize, key: &[u8], free: FreeMode, cause: Option<LogMark>) {
        if self.enabled {
            self.list.push(Deletion { db, key: key.into(), elements: None, free, cause });
        }
    }

    /// Records the expiry of hash fields or set members.
    pub(crate) fn elements(&mut self, db: usize, key: &[u8], elements: RemovedElements) {
        if self.enabled {
            self.list.push(Deletion {
                db,
                key: key.into(),
                elements: Some(elements),
                free: FreeMode::Now,
                cause: Some(LogMark::Expired),
            });
        }
    }

    /// Whether deletions wait to be added to the log.
    #[inline]
    pub fn has_pending(&self) -> bool {
        !self.list.is_empty()
    }

    /// Returns the collected deletions, oldest first.
    pub fn take(&mut self) -> Vec<Deletion> {
        std::mem::take(&mut self.list)
    }
}
