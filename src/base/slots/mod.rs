//! Hash slots: the slot of a key, and sets of slots. The databases use them to group keys, and the
//! cluster to route requests.

mod set;

use std::ops::Range;

use serde::{Deserialize, Deserializer, Serialize, de};

pub use self::set::{SLOT_BYTES, SlotSet, all_slots};
use crate::glob;
use crate::limits::SLOTS;

/// One of a cluster's 16,384 hash slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub struct Slot(pub u16);

const _: () = assert!(SLOTS <= u16::MAX as usize + 1);

impl<'de> Deserialize<'de> for Slot {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        match u16::deserialize(input)? {
            slot if usize::from(slot) < SLOTS => Ok(Slot(slot)),
            _ => Err(de::Error::custom("invalid slot")),
        }
    }
}

impl Slot {
    /// Returns the slot of a key. Only the text between the first `{` and the next `}` is hashed.
    /// If there is no such text, or if it is empty, the whole key is hashed.
    #[inline]
    pub fn of_key(key: &[u8]) -> Slot {
        Slot::of_tag(hash_tag(key).map_or(key, |tag| &key[tag]))
    }

    #[inline]
    fn of_tag(tag: &[u8]) -> Slot {
        Slot(crc16::State::<crc16::XMODEM>::calculate(tag) % SLOTS as u16)
    }

    /// Returns `None` if the number is not a valid slot.
    pub fn of_number(number: i64) -> Option<Slot> {
        u16::try_from(number).ok().filter(|&number| usize::from(number) < SLOTS).map(Slot)
    }

    /// Returns the slot of all keys that match a glob pattern, if the pattern decides it.
    pub fn of_pattern(pattern: &[u8]) -> Option<Slot> {
        match glob::literal_prefix(pattern) {
            key if key == pattern => Some(Slot::of_key(key)),
            prefix => Slot::of_prefix(prefix),
        }
    }

    /// Returns the slot of all keys that begin with `prefix`. Returns `None` unless the prefix has
    /// a whole hash tag.
    pub fn of_prefix(prefix: &[u8]) -> Option<Slot> {
        hash_tag(prefix).map(|tag| Slot::of_tag(&prefix[tag]))
    }

    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Computes the slots of a request's keys. These usually share a prefix up to the end of their hash
/// tag, in which case the tag is hashed only once (benchmark: `mget in a cluster`).
#[derive(Default)]
pub struct SlotFinder<'a> {
    /// The last key with a tag, up to and including `}`, and its slot.
    known: Option<(&'a [u8], Slot)>,
}

impl<'a> SlotFinder<'a> {
    /// Returns the same as [`Slot::of_key`].
    #[inline]
    pub fn slot_of(&mut self, key: &'a [u8]) -> Slot {
        match self.known {
            Some((prefix, slot)) if key.starts_with(prefix) => slot,
            _ => self.learn(key),
        }
    }

    /// Hashes the key, and remembers its prefix if it has a hash tag.
    fn learn(&mut self, key: &'a [u8]) -> Slot {
        let Some(tag) = hash_tag(key) else { return Slot::of_tag(key) };
        let prefix = &key[..=tag.end];
        let slot = Slot::of_tag(&key[tag]);
        self.known = Some((prefix, slot));
        slot
    }
}

/// Returns the position of the text between the braces.
#[inline]
fn hash_tag(key: &[u8]) -> Option<Range<usize>> {
    let start = memchr::memchr(b'{', key)? + 1;
    let len = memchr::memchr(b'}', &key[start..])?;
    (len > 0).then_some(start..start + len)
}

/// Per-slot key counts. This is all that the cluster protocol knows about the keyspace, which is
/// why the `cluster` crate does not depend on `storage`.
pub trait SlotKeys {
    /// Counts the keys of all databases. In a failover group, each slot counts all keys.
    fn keys_in_slot(&self, slot: Slot) -> usize;

    fn is_empty(&self) -> bool {
        all_slots().all(|slot| self.keys_in_slot(slot) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slot_of_a_key_does_not_depend_on_the_keys_before_it() {
        let keys =
            ["", "a", "ab", "{}", "{}a", "{}{a}", "{a", "{a}", "{a}b", "{ab}", "b{a}", "{{a}}"];
        for (first, second) in keys.iter().flat_map(|first| keys.map(|second| (*first, second))) {
            let mut finder = SlotFinder::default();
            for key in [first, second, first].map(str::as_bytes) {
                assert_eq!(finder.slot_of(key), Slot::of_key(key), "{first} {second}");
            }
        }
    }

    #[test]
    fn slots_of_keys() {
        // The results are those of Redis's CLUSTER KEYSLOT.
        assert_eq!(Slot::of_key(b"123456789"), Slot(0x31c3));
        assert_eq!(Slot::of_key(b"foo"), Slot(12182));
        assert_eq!(Slot::of_key(b""), Slot(0));
        assert_eq!(Slot::of_key(b"{foo}bar"), Slot(12182));
        assert_eq!(Slot::of_key(b"a{foo}{bar}"), Slot(12182));
        assert_eq!(hash_tag(b"{}foo"), None);
        assert_eq!(hash_tag(b"{foo"), None);
        assert_eq!(hash_tag(b"a}{foo}"), Some(3..6));
        assert_eq!(hash_tag(b"{{foo}}"), Some(1..5));
    }
}
