//! The journal lists all changes of keys. Client-side caching and the indexes read it after each
//! command. While nobody listens, a change costs one comparison.
//!
//! The keyspace notices when a key is set, moved or removed. It cannot notice a change through a
//! reference to a value, so the handler calls [`Keyspace::report_edit`]. Builds with debug
//! assertions check that (`dispatch/audit.rs`).

use bitflags::bitflags;

use super::audit::{self, Use};
use super::events::EventClass;
use crate::keyspace::{Key, Keyspace};

/// The memory in bytes that each list of the journal keeps between commands.
const KEPT_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The running command.
    Command,
    /// The server itself: expiry, eviction, or a slot that has moved away.
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A key was created, changed or removed.
    Key {
        db: usize,
        cause: Cause,
    },
    /// A database has lost all its keys. It may have got others.
    Cleared {
        db: usize,
    },
    Swapped(usize, usize),
    /// Other slots are hidden now.
    Hidden,
}

bitflags! {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Listeners: u8 {
        const TRACKING = 1;
        const INDEXES = 1 << 1;
    }
}

/// The class and the name of a keyspace event.
pub type EventName = (EventClass, &'static str);

/// Changes, oldest first. A key may appear several times.
#[derive(Debug, Default)]
pub struct Changes {
    /// The bytes of all keys, without separators.
    keys: Vec<u8>,
    /// Each change with the end of its key.
    list: Vec<(Change, usize)>,
}

impl Changes {
    /// Each change with its key. Only [`Change::Key`] has one.
    pub fn iter(&self) -> impl Iterator<Item = (Change, &[u8])> {
        let starts = std::iter::once(0).chain(self.list.iter().map(|&(_, end)| end));
        starts.zip(&self.list).map(|(start, &(change, end))| (change, &self.keys[start..end]))
    }

    #[cold]
    fn push(&mut self, change: Change, key: &[u8]) {
        self.keys.extend_from_slice(key);
        self.list.push((change, self.keys.len()));
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.list.clear();
        self.keys.shrink_to(KEPT_BYTES);
        self.list.shrink_to(KEPT_BYTES / size_of::<(Change, usize)>());
    }
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    listeners: Listeners,
    changes: Changes,
}

impl Journal {
    #[inline]
    pub(crate) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    #[inline]
    pub(crate) fn note_key(&mut self, db: usize, key: &[u8], cause: Cause) {
        if cause == Cause::Command {
            audit::key(key, Use::Change);
        }
        audit::note_journaled(key);
        if self.has_listeners() {
            self.push_key(db, key, cause);
        }
    }

    #[cold]
    fn push_key(&mut self, db: usize, key: &[u8], cause: Cause) {
        self.changes.push(Change::Key { db, cause }, key);
    }

    /// These changes are rare, so they need no listener. An index from a file listens only when its
    /// scan begins, but must follow an earlier SWAPDB.
    pub(crate) fn note(&mut self, change: Change) {
        self.changes.push(change, b"");
    }
}

/// What a handler calls after a change. `count` is the number of changes for the save points. A
/// command that counts none is not propagated.
impl Keyspace {
    /// Reports a value that was changed through a reference. Breaks watches, writes the journal,
    /// and publishes the event.
    #[inline]
    pub fn report_edit(&mut self, db: usize, key: &Key<'_>, event: Option<EventName>, count: u64) {
        self.signal_modified(db, key);
        if let Some((class, name)) = event {
            self.notify(class, name, db, key);
        }
        self.dirty += count;
    }

    /// Works like [`Keyspace::report_edit`] for a hash. `fields` are those that the event concerns.
    #[inline]
    pub fn report_hash_edit<'f>(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: &'static str,
        fields: impl Iterator<Item = &'f [u8]>,
        count: u64,
    ) {
        // Only this event can give a database its first field with an expiry.
        if event == "hexpire" || !self.dbs[db].field_expiries().is_empty() {
            self.note_fields(db, key);
        }
        self.report_edit(db, key, None, count);
        self.effects.events.notify_fields(event, db, key.bytes, fields);
    }

    /// Reports a change that the keyspace has made itself, as in [`Keyspace::set`]. Publishes the
    /// event.
    #[inline]
    pub fn report_change(&mut self, db: usize, key: &Key<'_>, event: EventName, count: u64) {
        self.notify(event.0, event.1, db, key);
        self.dirty += count;
    }

    /// Redis: signalModifiedKey.
    #[inline]
    pub(in crate::keyspace) fn signal_modified(&mut self, db: usize, key: &Key<'_>) {
        if !self.effects.watched.is_empty() {
            let exists = self.dbs[db].get(key).is_some();
            self.effects.watched.touch(db, key.bytes, exists);
        }
        self.effects.journal.note_key(db, key.bytes, Cause::Command);
        self.effects.local.note(db, key.bytes);
        self.stamp_change(db, key);
    }
}

/// Reading the journal.
impl Keyspace {
    pub fn set_listening(&mut self, listener: Listeners, listens: bool) {
        self.effects.journal.listeners.set(listener, listens);
    }

    #[inline]
    pub fn has_changes(&self) -> bool {
        !self.effects.journal.changes.list.is_empty()
    }

    /// Empties the journal. The caller must pass the result to all listeners, and then to
    /// [`Keyspace::recycle_changes`].
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.effects.journal.changes)
    }

    pub fn recycle_changes(&mut self, mut taken: Changes) {
        assert!(!self.has_changes(), "listeners change no keys");
        taken.clear();
        self.effects.journal.changes = taken;
    }
}
