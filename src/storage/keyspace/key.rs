//! The form in which the keyspace takes the name of a key.

use base::hash::hash;
use base::slots::Slot;

/// A key name with its precomputed hash and slot.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) hash: u64,
    /// The slot that the key would have in a sharded database. The keys of a pipeline are hashed
    /// before any SELECT in it has run, so use `Keyspace::slot_of` to get the real slot.
    pub(super) slot: Slot,
}

impl<'a> Key<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8], cluster: bool) -> Self {
        let slot = if cluster { Slot::of_key(bytes) } else { Slot(0) };
        Key { bytes, hash: hash(bytes), slot }
    }

    #[inline]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    #[inline]
    pub fn hash(&self) -> u64 {
        self.hash
    }
}
