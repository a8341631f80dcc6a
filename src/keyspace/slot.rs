//! Hash slots: computes the slot of a key and counts the keys per slot. Used by the databases, and
//! by the cluster for redirection. Without cluster mode, all keys are in slot 0.

use std::ops::Range;

use serde::{Deserialize, Deserializer, Serialize, de};

use crate::base::glob;
use crate::base::limits::SLOTS;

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
    pub fn of_key(key: &[u8]) -> Slot {
        Slot::of_tag(hash_tag(key).map_or(key, |tag| &key[tag]))
    }

    fn of_tag(tag: &[u8]) -> Slot {
        Slot(crc16::State::<crc16::XMODEM>::calculate(tag) % SLOTS as u16)
    }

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
    pub(super) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Finds the slots of the keys of one request. Such keys usually begin with the same bytes, up to
/// the end of their hash tag. Then the tag is hashed only once (load: `mget in a cluster`).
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

    fn learn(&mut self, key: &'a [u8]) -> Slot {
        let Some(tag) = hash_tag(key) else { return Slot::of_tag(key) };
        self.known.insert((&key[..=tag.end], Slot::of_tag(&key[tag]))).1
    }
}

/// Returns the position of the text between the braces.
fn hash_tag(key: &[u8]) -> Option<Range<usize>> {
    let start = memchr::memchr(b'{', key)? + 1;
    let len = memchr::memchr(b'}', &key[start..])?;
    (len > 0).then_some(start..start + len)
}

const BLOCK: usize = 128;

/// The bit in a count that marks a hidden slot.
const HIDDEN: u32 = 1 << 31;

/// The number of entries per slot and per block of slots. With both, a random entry is found
/// without visiting all slots. Each insertion updates two counters. Blocks and the total leave out
/// hidden slots, so scans, random choices and expiry never meet their entries.
#[derive(Debug, Default)]
pub(super) struct SlotCounts {
    total: usize,
    hidden_total: usize,
    /// Empty if there is only one slot.
    per_slot: Box<[u32]>,
    /// `per_block[b]` is the sum of the visible counts in `per_slot[b * BLOCK..][..BLOCK]`.
    per_block: Box<[u32]>,
}

fn visible(count: u32) -> u32 {
    if count < HIDDEN { count } else { 0 }
}

impl SlotCounts {
    pub(super) fn new(slots: usize) -> Self {
        let slots = if slots > 1 { slots } else { 0 };
        SlotCounts {
            total: 0,
            hidden_total: 0,
            per_slot: vec![0; slots].into(),
            per_block: vec![0; slots.div_ceil(BLOCK)].into(),
        }
    }

    #[inline]
    pub(super) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn hidden_total(&self) -> usize {
        self.hidden_total
    }

    /// The entries of a slot, even if it is hidden.
    pub(super) fn in_slot(&self, slot: Slot) -> usize {
        self.per_slot.get(slot.index()).map_or(self.total, |&count| (count & !HIDDEN) as usize)
    }

    pub(super) fn is_hidden(&self, slot: Slot) -> bool {
        self.per_slot.get(slot.index()).is_some_and(|&count| count >= HIDDEN)
    }

    pub(super) fn set_hidden(&mut self, slot: Slot, is_hidden: bool) {
        if is_hidden != self.is_hidden(slot) && !self.per_slot.is_empty() {
            let count = self.in_slot(slot) as i32;
            self.add(slot, -count);
            self.per_slot[slot.index()] ^= HIDDEN;
            self.add(slot, count);
        }
    }

    #[inline]
    pub(super) fn increment(&mut self, slot: Slot) {
        self.add(slot, 1);
    }

    #[inline]
    pub(super) fn decrement(&mut self, slot: Slot) {
        self.add(slot, -1);
    }

    #[inline(always)]
    fn add(&mut self, slot: Slot, entries: i32) {
        if let Some(count) = self.per_slot.get_mut(slot.index()) {
            *count = count.wrapping_add_signed(entries);
            if *count >= HIDDEN {
                self.hidden_total = self.hidden_total.wrapping_add_signed(entries as isize);
                return;
            }
            let block = &mut self.per_block[slot.index() / BLOCK];
            *block = block.wrapping_add_signed(entries);
        }
        self.total = self.total.wrapping_add_signed(entries as isize);
    }

    /// Removes the entries of a slot from the counts.
    pub(super) fn clear_slot(&mut self, slot: Slot) {
        match self.per_slot.is_empty() {
            true => self.total = 0,
            false => self.add(slot, -(self.in_slot(slot) as i32)),
        }
    }

    /// Returns the slot of entry number `n`. Entries are numbered slot by slot. `n` must be less
    /// than `total()`.
    pub(super) fn slot_of_nth(&self, n: usize) -> Slot {
        let mut left = n;
        let mut skip = |count: u32| {
            let over = left >= count as usize;
            left -= if over { count as usize } else { 0 };
            over
        };
        let block = self.per_block.iter().position(|&count| !skip(count)).unwrap_or(0);
        let slots = self.per_slot.iter().skip(block * BLOCK);
        let within = slots.take(BLOCK).position(|&count| !skip(visible(count))).unwrap_or(0);
        Slot((block * BLOCK + within) as u16)
    }

    /// Works like [`SlotCounts::next_used`], but also returns hidden slots.
    pub(super) fn next_stored(&self, from: Slot) -> Option<Slot> {
        if self.hidden_total == 0 {
            return self.next_used(from);
        }
        (from.0..self.per_slot.len() as u16).map(Slot).find(|&slot| self.in_slot(slot) > 0)
    }

    /// Returns the first visible slot with entries, starting at `from`.
    pub(super) fn next_used(&self, from: Slot) -> Option<Slot> {
        if self.per_slot.is_empty() {
            return (from == Slot(0) && self.total > 0).then_some(from);
        }
        let mut at = from.index();
        while at < self.per_slot.len() {
            if self.per_block[at / BLOCK] == 0 {
                at = (at / BLOCK + 1) * BLOCK;
            } else if visible(self.per_slot[at]) == 0 {
                at += 1;
            } else {
                return Some(Slot(at as u16));
            }
        }
        None
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.per_slot) + size_of_val(&*self.per_block)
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

    #[test]
    fn entries_are_numbered_slot_by_slot() {
        let mut counts = SlotCounts::new(SLOTS);
        assert_eq!(counts.next_used(Slot(0)), None);
        let used = [3u16, 3, 127, 128, 128, 5000, 16383];
        used.iter().for_each(|&slot| counts.increment(Slot(slot)));
        for (n, &slot) in used.iter().enumerate() {
            assert_eq!(counts.slot_of_nth(n), Slot(slot));
        }
        assert_eq!(counts.next_used(Slot(0)), Some(Slot(3)));
        assert_eq!(counts.next_used(Slot(129)), Some(Slot(5000)));
        assert_eq!(counts.next_used(Slot(5001)), Some(Slot(16383)));
        counts.clear_slot(Slot(128));
        counts.decrement(Slot(16383));
        assert_eq!((counts.total(), counts.next_used(Slot(5001))), (4, None));
    }

    #[test]
    fn one_slot_needs_no_memory() {
        let mut counts = SlotCounts::new(1);
        assert_eq!((counts.heap_bytes(), counts.next_used(Slot(0))), (0, None));
        counts.increment(Slot(0));
        assert_eq!((counts.slot_of_nth(0), counts.next_used(Slot(0))), (Slot(0), Some(Slot(0))));
        assert_eq!(counts.next_used(Slot(1)), None);
        counts.clear_slot(Slot(0));
        assert_eq!(counts.total(), 0);
    }
}
