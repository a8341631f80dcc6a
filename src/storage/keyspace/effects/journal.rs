//! The journal records which keys have changed. Client-side caching and the search indexes read it
//! after each command. Without listeners, a change costs a single comparison.
//!
//! The keyspace notices by itself when a key is set, moved or removed. It cannot see an edit made
//! through a mutable reference to a value, so the handler must call [`Keyspace::report_edit`].
//! Builds with debug assertions check this (`dispatch/audit.rs`).

use bitflags::bitflags;

use super::audit::{self, KeyAccess};
use super::events::EventClass;
use crate::keyspace::{Key, Keyspace};

/// The capacity in bytes that each buffer of the journal retains between commands.
const KEPT_BYTES: usize = 16 * 1024;

/// Who has changed a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeCause {
    /// The running command.
    Command,
    /// The server itself: expiry, eviction, or a slot that has moved away.
    Server,
}

/// An entry of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// A key was created, changed or removed.
    Key { db: usize, cause: ChangeCause },
    /// All keys of a database were removed, and possibly replaced by others.
    Cleared { db: usize },
    /// Two databases were swapped.
    Swapped(usize, usize),
    /// The set of hidden slots, which are stored here but not served, has changed.
    Hidden,
}

bitflags! {
    /// The readers of the journal.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Listeners: u8 {
        /// Client-side caching (CLIENT TRACKING).
        const TRACKING = 1;
        /// Search indexes.
        const INDEXES = 1 << 1;
    }
}

/// The class and the name of a keyspace event.
pub type EventName = (EventClass, &'static str);

/// Changes, oldest first. A key may appear several times.
#[derive(Debug, Default)]
pub struct KeyChanges {
    /// The bytes of all keys, without separators.
    keys: Vec<u8>,
    /// Each change with the end offset of its key in `keys`.
    list: Vec<(KeyChange, usize)>,
}

impl KeyChanges {
    /// Iterates over the changes and their keys. The key is empty except for [`KeyChange::Key`].
    pub fn iter(&self) -> impl Iterator<Item = (KeyChange, &[u8])> {
        let starts = std::iter::once(0).chain(self.list.iter().map(|&(_, end)| end));
        starts.zip(&self.list).map(|(start, &(change, end))| (change, &self.keys[start..end]))
    }

    #[cold]
    fn push(&mut self, change: KeyChange, key: &[u8]) {
        self.keys.extend_from_slice(key);
        self.list.push((change, self.keys.len()));
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.list.clear();
        self.keys.shrink_to(KEPT_BYTES);
        self.list.shrink_to(KEPT_BYTES / size_of::<(KeyChange, usize)>());
    }
}

/// The changes since the last call of [`Keyspace::take_changes`], and who wants them.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    listeners: Listeners,
    changes: KeyChanges,
}

impl Journal {
    #[inline]
    pub(crate) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    #[inline]
    pub(crate) fn note_key(&mut self, db: usize, key: &[u8], cause: ChangeCause) {
        if cause == ChangeCause::Command {
            audit::key(key, KeyAccess::Change);
        }
        audit::note_journaled(key);
        if self.has_listeners() {
            self.push_key(db, key, cause);
        }
    }

    #[cold]
    fn push_key(&mut self, db: usize, key: &[u8], cause: ChangeCause) {
        self.changes.push(KeyChange::Key { db, cause }, key);
    }

    /// Records a database-level change. These are rare, so they are recorded even without a
    /// listener: an index loaded from a file only starts listening when its backfill begins, but
    /// must still follow an earlier SWAPDB.
    pub(crate) fn note(&mut self, change: KeyChange) {
        self.changes.push(change, b"");
    }
}

/// Functions that a handler calls after a change. `count` is added to the dirty counter, which
/// drives the save points. A command that adds nothing to it is not propagated.
impl Keyspace {
    /// Reports a value that was edited through a reference: invalidates watches, writes the
    /// journal, and emits the event.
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
        // Update the index of hashes with expiring fields. While it is empty, only `hexpire` can
        // add to it, so other events skip the lookup.
        if event == "hexpire" || !self.dbs[db].field_expiries().is_empty() {
            self.note_fields(db, key);
        }
        self.report_edit(db, key, None, count);
        self.effects.events.notify_fields(event, db, key.bytes, fields);
    }

    /// Reports a change made by a keyspace method such as [`Keyspace::set`], which has already
    /// handled watches and the journal. Emits the event.
    #[inline]
    pub fn report_change(&mut self, db: usize, key: &Key<'_>, event: EventName, count: u64) {
        self.notify(event.0, event.1, db, key);
        self.dirty += count;
    }

    /// Invalidates the watches of an edited key and writes the journal (Redis: signalModifiedKey).
    #[inline]
    pub(in crate::keyspace) fn signal_modified(&mut self, db: usize, key: &Key<'_>) {
        if !self.effects.watched.is_empty() {
            let exists = self.dbs[db].get(key).is_some();
            self.effects.watched.touch(db, key.bytes, exists);
        }
        self.effects.journal.note_key(db, key.bytes, ChangeCause::Command);
        self.effects.local.note(db, key.bytes);
        self.record_change_time(db, key);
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
    pub fn take_changes(&mut self) -> KeyChanges {
        std::mem::take(&mut self.effects.journal.changes)
    }

    /// Gives the buffers back to the journal, so that their allocations are reused.
    pub fn recycle_changes(&mut self, mut taken: KeyChanges) {
        assert!(!self.has_changes(), "listeners change no keys");
        taken.clear();
        self.effects.journal.changes = taken;
    }
}
