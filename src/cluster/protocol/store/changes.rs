//! Change tracking for nodes.conf. Each component counts the changes to its own persisted state,
//! and [`super::Store`] compares the sum with its value at the last save.

use std::ops::{Add, Deref};

/// How soon a change must be on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveUrgency {
    /// A restart may lose the change, because the node will learn it again. Such changes are
    /// batched.
    Later,
    /// nodes.conf is written before the next reply. A power failure may undo the change.
    Write,
    /// nodes.conf is fsynced before the next packet is sent.
    Sync,
}

/// The number of changes since the start. It never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCount {
    /// Changes with [`SaveUrgency::Later`].
    pub(super) later: u64,
    /// Changes with [`SaveUrgency::Write`] or [`SaveUrgency::Sync`].
    pub(super) urgent: u64,
    /// Changes with [`SaveUrgency::Sync`].
    pub(super) to_sync: u64,
}

impl ChangeCount {
    pub fn note(&mut self, urgency: SaveUrgency) {
        self.later += u64::from(urgency == SaveUrgency::Later);
        self.urgent += u64::from(urgency != SaveUrgency::Later);
        self.to_sync += u64::from(urgency == SaveUrgency::Sync);
    }
}

impl Add for ChangeCount {
    type Output = ChangeCount;

    #[inline]
    fn add(self, other: ChangeCount) -> ChangeCount {
        ChangeCount {
            later: self.later + other.later,
            urgent: self.urgent + other.urgent,
            to_sync: self.to_sync + other.to_sync,
        }
    }
}

/// A value that is persisted in nodes.conf. It cannot be mutated without counting the change.
#[derive(Debug, Default)]
pub struct Counted<T> {
    value: T,
    count: ChangeCount,
}

impl<T> Counted<T> {
    /// A value that nodes.conf already has.
    pub fn restored(value: T) -> Counted<T> {
        Counted { value, count: ChangeCount::default() }
    }

    /// Counts a change, and returns the value for the caller to modify.
    pub fn change(&mut self, urgency: SaveUrgency) -> &mut T {
        self.count.note(urgency);
        &mut self.value
    }

    pub fn change_count(&self) -> ChangeCount {
        self.count
    }
}

impl<T> Deref for Counted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}
