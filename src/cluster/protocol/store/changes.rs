//! Counts of changes. Each owner of saved state counts its own changes, and [`super::Store`]
//! compares the sum with the sum at the last save.

use std::ops::{Add, Deref};

/// How soon a change must be on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// A restart may undo the change, because the node learns it again. Many share one save.
    Later,
    /// nodes.conf is written before the next reply. A power failure may undo the change.
    Write,
    /// nodes.conf is synced before the next packet leaves.
    Sync,
}

/// The number of changes since the start. It never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCount {
    pub(super) later: u64,
    pub(super) urgent: u64,
    pub(super) to_sync: u64,
}

impl ChangeCount {
    pub fn note(&mut self, urgency: Urgency) {
        self.later += u64::from(urgency == Urgency::Later);
        self.urgent += u64::from(urgency != Urgency::Later);
        self.to_sync += u64::from(urgency == Urgency::Sync);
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

/// A value in nodes.conf. The only way to change the value counts the change.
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

    pub fn change(&mut self, urgency: Urgency) -> &mut T {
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
