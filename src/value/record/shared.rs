//! Records in snapshots: the mark that shows whether a snapshot has handled a record, and values
//! that another thread reads in place. Used by `keyspace::snapshot` and by the tables of a slot.

use std::sync::Arc;

use super::{Content, Form, MARK_MASK, MARK_SHIFT, Record};
use crate::value::{NewValue, Value};

/// Shows whether a snapshot has handled a record. Each snapshot sets its own mark in the records
/// that it saves. New records get the same mark, so that the snapshot skips them. There are only
/// `COUNT` marks, so later snapshots use the same marks again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark(pub(super) u32);

impl Mark {
    pub fn next(self) -> Mark {
        Mark((self.0 + 1) % Mark::COUNT)
    }

    pub const COUNT: u32 = (MARK_MASK >> MARK_SHIFT) + 1;
}

impl Record {
    /// Whether the value is shared: see [`Record::lend`].
    #[inline]
    pub fn is_shared(&self) -> bool {
        self.form() == Form::Shared
    }

    /// Whether another thread still shares the value.
    pub fn is_lent(&self) -> bool {
        self.shared().is_some_and(|value| Arc::strong_count(value) > 1)
    }

    /// Creates a second record with the same value, which another thread can read. A shared string
    /// is copied when a command edits it. Other values must not be edited until [`Record::reclaim`]
    /// has ended the sharing. Returns `None` if the value has no allocation of its own.
    pub fn lend(&mut self) -> Option<Record> {
        if let Some(text) = self.share_string() {
            let value = NewValue::Owned(Value::String(text.into()));
            return Some(Record::new(self.key(), value, self.expire_at()));
        }
        let value = self.share()?;
        let mut lent = Record::new(self.key(), NewValue::Int(0), self.expire_at());
        lent.assign_content(Content::Shared(value), self.expire_at());
        Some(lent)
    }

    fn share(&mut self) -> Option<Arc<Value>> {
        if let Some(value) = self.shared() {
            return Some(Arc::clone(value));
        }
        if !self.is_boxed() {
            return None;
        }
        // The record needs a value while the old one is moved, so 0 serves as a placeholder.
        let value = Arc::new(self.assign(NewValue::Int(0), self.expire_at())?);
        self.assign_content(Content::Shared(Arc::clone(&value)), self.expire_at());
        Some(value)
    }

    /// Ends the sharing of a value. Returns false if another thread still uses it.
    pub fn reclaim(&mut self) -> bool {
        if self.is_lent() {
            return false;
        }
        if self.is_shared()
            && let Some(value) = self.assign(NewValue::Int(0), self.expire_at())
        {
            self.assign(NewValue::Owned(value), self.expire_at());
        }
        true
    }
}
