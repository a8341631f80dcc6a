//! Collects changed keys for client-side caching (`clients::tracking`). The keyspace reports every
//! change. If no client uses tracking, a report costs one comparison. As in Redis, keys with the
//! same name in different databases are the same key.

use super::Keyspace;
use super::audit::{self, Use};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The running command.
    Command,
    /// The server itself: expiry, eviction, or a slot that has moved away.
    Server,
}

/// Changed keys, oldest first, with one entry per change. Also records whether a database was
/// emptied.
#[derive(Debug, Default)]
pub struct ModifiedKeys {
    /// The bytes of all keys, without separators.
    bytes: Vec<u8>,
    /// The end of each key in `bytes`, and the cause of the change.
    ends: Vec<(usize, Cause)>,
    flushed: bool,
}

/// The capacity that `bytes` keeps between commands.
const KEPT_BYTES: usize = 16 * 1024;

impl ModifiedKeys {
    /// Iterates over the changed keys and the causes.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Cause)> {
        let starts = std::iter::once(0).chain(self.ends.iter().map(|(end, _)| *end));
        starts.zip(&self.ends).map(|(start, &(end, cause))| (&self.bytes[start..end], cause))
    }

    /// Whether a database was emptied.
    pub fn flushed(&self) -> bool {
        self.flushed
    }

    fn clear(&mut self) {
        self.flushed = false;
        self.bytes.clear();
        self.ends.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.ends.shrink_to(KEPT_BYTES / size_of::<(usize, Cause)>());
    }
}

/// The collector in the keyspace.
#[derive(Debug, Default)]
pub(super) struct Modified {
    enabled: bool,
    keys: ModifiedKeys,
}

impl Modified {
    #[inline]
    pub(super) fn is_enabled(&self) -> bool {
        self.enabled
    }

    #[inline]
    pub(super) fn note(&mut self, key: &[u8], cause: Cause) {
        if cause == Cause::Command {
            audit::key(key, Use::Change);
        }
        if self.enabled {
            self.push(key, cause);
        }
    }

    #[cold]
    fn push(&mut self, key: &[u8], cause: Cause) {
        let ModifiedKeys { bytes, ends, .. } = &mut self.keys;
        bytes.extend_from_slice(key);
        ends.push((bytes.len(), cause));
    }

    pub(super) fn note_flush(&mut self) {
        self.keys.flushed |= self.enabled;
    }
}

impl Keyspace {
    /// Switches the collection of changed keys on or off.
    pub fn set_noting_modified(&mut self, enabled: bool) {
        if enabled != self.effects.modified.enabled {
            self.effects.modified = Modified { enabled, ..Modified::default() };
        }
    }

    /// Whether there are changed keys to report to clients.
    #[inline]
    pub fn has_modified(&self) -> bool {
        let keys = &self.effects.modified.keys;
        !keys.ends.is_empty() || keys.flushed
    }

    /// Takes the changed keys. The caller must give them back with [`Keyspace::return_modified`].
    pub fn take_modified(&mut self) -> ModifiedKeys {
        std::mem::take(&mut self.effects.modified.keys)
    }

    /// Gives back the keys, so that their memory is used again.
    pub fn return_modified(&mut self, mut taken: ModifiedKeys) {
        taken.clear();
        self.effects.modified.keys = taken;
    }
}
