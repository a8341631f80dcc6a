//! The journal records which keys have changed. Client-side caching and the search indexes read it
//! after each command. Without listeners, a change costs a single comparison.
//!
//! The keyspace notices by itself when a key is set, moved or removed. It cannot see an edit made
//! through a mutable reference to a value, so the handler must call [`Keyspace::report_edit`].
//! Builds with debug assertions check this (`dispatch/audit.rs`).
//!
//! An entry stands for the whole key, unless the code that reports it names a [`ChangedPart`].
//! Leaving that out therefore only costs time, whereas naming too little makes an index stale.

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

/// What background work calls after each batch of deletions, so that the indexes follow within its
/// time slice.
pub type IndexBatch<'a> = &'a mut dyn FnMut(&mut Keyspace);

/// The class and the name of a keyspace event.
pub type EventName = (EventClass, &'static str);

/// What has changed within a key.
#[derive(Clone, Copy, Debug)]
pub enum ChangedPart<'a> {
    /// Anything may have changed, including the existence and the type of the key.
    Whole,
    /// Only the expiry of the key.
    Expiry,
    /// Only the expiry of the key, which has been postponed or removed.
    LaterExpiry,
    /// Only these fields of a hash, or their expiries.
    Fields(PartNames<'a>),
    /// Only these parts of a module value, in a notation that the module defines.
    Paths(PartNames<'a>),
}

/// A [`ChangedPart`] without its names.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace) enum PartKind {
    Whole,
    Expiry,
    LaterExpiry,
    Fields,
    Paths,
}

/// Iterates over byte strings, each of which is stored after its length.
#[derive(Clone, Copy, Debug)]
pub struct PartNames<'a>(&'a [u8]);

impl<'a> Iterator for PartNames<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (len, rest) = self.0.split_first_chunk()?;
        let (name, rest) = rest.split_at(usize::from_ne_bytes(*len));
        self.0 = rest;
        Some(name)
    }
}

#[derive(Debug)]
struct Entry {
    change: KeyChange,
    part: PartKind,
    /// In [`KeyChanges::bytes`], the key is at `start..key_end`, and the names of the parts follow
    /// up to `end`.
    start: usize,
    key_end: usize,
    end: usize,
}

/// Changes, oldest first. A key may appear several times.
#[derive(Debug, Default)]
pub struct KeyChanges {
    bytes: Vec<u8>,
    list: Vec<Entry>,
    /// The number of entries that the indexes have read.
    indexed: usize,
}

impl KeyChanges {
    /// Iterates over the changes and their keys. The key is empty except for [`KeyChange::Key`].
    pub fn iter(&self) -> impl Iterator<Item = (KeyChange, &[u8])> {
        self.list.iter().map(|entry| (entry.change, &self.bytes[entry.start..entry.key_end]))
    }

    /// Like [`KeyChanges::iter`], for the changes that the indexes have not read yet.
    #[inline]
    pub fn unindexed(&self) -> impl ExactSizeIterator<Item = (KeyChange, &[u8], ChangedPart<'_>)> {
        self.list[self.indexed..].iter().map(|entry| {
            let names = PartNames(&self.bytes[entry.key_end..entry.end]);
            let part = match entry.part {
                PartKind::Expiry => ChangedPart::Expiry,
                PartKind::LaterExpiry => ChangedPart::LaterExpiry,
                PartKind::Fields if !names.0.is_empty() => ChangedPart::Fields(names),
                PartKind::Paths if !names.0.is_empty() => ChangedPart::Paths(names),
                PartKind::Whole | PartKind::Fields | PartKind::Paths => ChangedPart::Whole,
            };
            (entry.change, &self.bytes[entry.start..entry.key_end], part)
        })
    }

    #[cold]
    fn push(&mut self, change: KeyChange, key: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let end = self.bytes.len();
        self.list.push(Entry { change, part: PartKind::Whole, start, key_end: end, end });
    }

    #[cold]
    fn narrow_last<'n>(&mut self, part: PartKind, names: impl Iterator<Item = &'n [u8]>) {
        for name in names {
            self.bytes.extend_from_slice(&name.len().to_ne_bytes());
            self.bytes.extend_from_slice(name);
        }
        let entry = self.list.last_mut().expect("the change has just been recorded");
        entry.part = part;
        entry.end = self.bytes.len();
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.list.clear();
        self.indexed = 0;
        self.bytes.shrink_to(KEPT_BYTES);
        self.list.shrink_to(KEPT_BYTES / size_of::<Entry>());
    }
}

/// The changes since the last call of [`Journal::take`], and who wants them.
#[derive(Debug, Default)]
pub struct Journal {
    listeners: Listeners,
    changes: KeyChanges,
}

impl Journal {
    pub fn set_listening(&mut self, listener: Listeners, listens: bool) {
        self.listeners.set(listener, listens);
    }

    #[inline]
    pub fn has_pending(&self) -> bool {
        !self.changes.list.is_empty()
    }

    /// Empties the journal, after [`Keyspace::index_changes`]. The caller must pass the result to
    /// the other listeners, and then to [`Journal::recycle`].
    pub fn take(&mut self) -> KeyChanges {
        std::mem::take(&mut self.changes)
    }

    /// Gives the buffers back to the journal, so that their allocations are reused.
    pub fn recycle(&mut self, mut taken: KeyChanges) {
        assert!(!self.has_pending(), "listeners change no keys");
        taken.clear();
        self.changes = taken;
    }

    #[inline]
    pub(crate) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    /// Whether any index reads the journal. Only then is it useful to name the changed parts.
    #[inline]
    pub fn has_indexes(&self) -> bool {
        self.listeners.contains(Listeners::INDEXES)
    }

    /// Limits the change of a key that has just been recorded to one part.
    #[inline]
    pub(in crate::keyspace) fn narrow<'n>(
        &mut self,
        part: PartKind,
        names: impl Iterator<Item = &'n [u8]>,
    ) {
        if self.has_indexes() {
            self.changes.narrow_last(part, names);
        }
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

/// Mostly functions that a handler calls after a change. `count` is added to the dirty counter,
/// which drives the save points. A command that adds nothing to it is not propagated.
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

    /// Works like [`Keyspace::report_edit`] for a module value in which nothing but `paths` has
    /// changed. No paths stand for the whole value.
    #[inline]
    pub fn report_path_edit(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: EventName,
        paths: &[Vec<u8>],
    ) {
        self.report_edit(db, key, Some(event), 1);
        self.effects.journal.narrow(PartKind::Paths, paths.iter().map(Vec::as_slice));
    }

    /// Works like [`Keyspace::report_edit`] for a hash. `fields` are those that the event concerns.
    /// The events of a command must together name every field that it has changed.
    #[inline]
    pub fn report_hash_edit<'f>(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: &'static str,
        fields: impl Iterator<Item = &'f [u8]> + Clone,
        count: u64,
    ) {
        // Update the index of hashes with expiring fields. While it is empty, only `hexpire` can
        // add to it, so other events skip the lookup.
        if event == "hexpire" || !self.dbs[db].field_expiries().is_empty() {
            self.reindex(db, key);
        }
        self.report_edit(db, key, None, count);
        self.effects.journal.narrow(PartKind::Fields, fields.clone());
        self.effects.events.notify_fields(EventClass::HASH, event, db, key.bytes, fields);
    }

    /// Works like [`Keyspace::report_hash_edit`] for a set whose members may expire.
    pub fn report_set_edit(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: &'static str,
        members: &[&[u8]],
        count: u64,
    ) {
        self.reindex(db, key);
        self.report_edit(db, key, None, count);
        self.effects.events.notify_fields(
            EventClass::SET,
            event,
            db,
            key.bytes,
            members.iter().copied(),
        );
    }

    /// Reports a change made by a keyspace method such as [`Keyspace::set`], which has already
    /// handled watches and the journal. Emits the event.
    #[inline]
    pub fn report_change(&mut self, db: usize, key: &Key<'_>, event: EventName, count: u64) {
        self.notify(event.0, event.1, db, key);
        self.dirty += count;
    }

    /// Invalidates the client-side caches of a key that is unchanged, but whose replies depend on a
    /// linked key that has changed.
    pub fn invalidate_cached(&mut self, db: usize, key: &[u8]) {
        self.effects.journal.note_key(db, key, ChangeCause::Command);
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

    /// Lets the indexes read [`KeyChanges::unindexed`], if there are any. The entries stay in the
    /// journal for the other listeners.
    #[inline]
    pub fn index_changes(&mut self, follow: impl FnOnce(&KeyChanges, &Keyspace)) {
        let changes = &self.effects.journal.changes;
        if changes.indexed < changes.list.len() {
            follow(changes, self);
            let changes = &mut self.effects.journal.changes;
            changes.indexed = changes.list.len();
        }
    }
}
