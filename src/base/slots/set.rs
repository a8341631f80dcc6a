//! A set of hash slots, as a bitmap.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::Slot;
use crate::limits::SLOTS;

/// Size of a slot set in a cluster bus packet, in bytes.
pub const SLOT_BYTES: usize = SLOTS / 8;

const _: () = assert!(SLOTS.is_multiple_of(64));

/// A set of slots in the format of the bus: slot n is bit `n % 8` of byte `n / 8`.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u8; SLOT_BYTES]>);

/// A list of ranges `[first, last]`, in order.
impl Serialize for SlotSet {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        self.ranges().serialize(output)
    }
}

impl<'de> Deserialize<'de> for SlotSet {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let ranges = Vec::<(Slot, Slot)>::deserialize(input)?;
        // Overlapping ranges would let a short text cause much work.
        if !ranges.is_sorted_by(|a, b| a.1 < b.0) || ranges.iter().any(|range| range.0 > range.1) {
            return Err(de::Error::custom("ranges of slots are out of order"));
        }
        Ok(ranges.iter().flat_map(|(first, last)| first.0..=last.0).map(Slot).collect())
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet(Box::new([0; SLOT_BYTES]))
    }
}

impl SlotSet {
    /// Reads a set in the format of the bus.
    pub fn from_bytes(bytes: &[u8; SLOT_BYTES]) -> Self {
        SlotSet(Box::new(*bytes))
    }

    /// The set in the format of the bus.
    pub fn as_bytes(&self) -> &[u8; SLOT_BYTES] {
        &self.0
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[usize::from(slot.0) / 8] & (1 << (slot.0 % 8)) != 0
    }

    /// Adds a slot. Returns whether it is new.
    pub fn insert(&mut self, slot: Slot) -> bool {
        let new = !self.contains(slot);
        self.0[usize::from(slot.0) / 8] |= 1 << (slot.0 % 8);
        new
    }

    /// Removes a slot. Returns whether it was in the set.
    pub fn remove(&mut self, slot: Slot) -> bool {
        let old = self.contains(slot);
        self.0[usize::from(slot.0) / 8] &= !(1 << (slot.0 % 8));
        old
    }

    #[cfg(testing)]
    pub fn clear(&mut self) {
        self.0.fill(0);
    }

    /// Adds every slot that is in another set.
    pub fn add(&mut self, other: &SlotSet) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0.iter()) {
            *mine |= theirs;
        }
    }

    /// Removes every slot that is in another set.
    pub fn subtract(&mut self, other: &SlotSet) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0.iter()) {
            *mine &= !theirs;
        }
    }

    pub fn intersects(&self, other: &SlotSet) -> bool {
        self.0.iter().zip(other.0.iter()).any(|(mine, theirs)| mine & theirs != 0)
    }

    pub fn is_subset(&self, other: &SlotSet) -> bool {
        self.0.iter().zip(other.0.iter()).all(|(mine, theirs)| mine & !theirs == 0)
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|byte| byte.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.find(0, true).is_none()
    }

    /// The slots in order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        let mut next = 0;
        std::iter::from_fn(move || {
            let slot = self.find(next, true)?;
            next = slot + 1;
            Some(Slot(slot as u16))
        })
    }

    /// The first slot of the set at or after `from`.
    pub fn next_from(&self, from: Slot) -> Option<Slot> {
        self.find(from.index(), true).map(|slot| Slot(slot as u16))
    }

    /// The slots as ranges (first, last), in order.
    pub fn ranges(&self) -> Vec<(Slot, Slot)> {
        let mut ranges = Vec::new();
        let mut next = 0;
        while let Some(first) = self.find(next, true) {
            next = self.find(first, false).unwrap_or(SLOTS);
            ranges.push((Slot(first as u16), Slot(next as u16 - 1)));
        }
        ranges
    }

    /// Finds the first slot at or after `from` that is in the set. If `present` is false, finds the
    /// first slot that is not in the set.
    fn find(&self, from: usize, present: bool) -> Option<usize> {
        let (words, _) = self.0.as_chunks();
        let mut skipped = from % 64;
        for (index, &word) in words.iter().enumerate().skip(from / 64) {
            let bits = u64::from_le_bytes(word) ^ if present { 0 } else { u64::MAX };

            // Clear the bits below `from`, which only the first word has.
            let bits = bits >> skipped << skipped;
            if bits != 0 {
                return Some(index * 64 + bits.trailing_zeros() as usize);
            }
            skipped = 0;
        }
        None
    }
}

impl std::fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ranges = self.ranges();
        f.debug_set().entries(ranges.iter().map(|(from, to)| (from.0, to.0))).finish()
    }
}

/// Writes ranges such as `0-5 9-9`, as the status of a slot migration has them.
impl std::fmt::Display for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, (first, last)) in self.ranges().iter().enumerate() {
            let separator = if index == 0 { "" } else { " " };
            write!(f, "{separator}{}-{}", first.0, last.0)?;
        }
        Ok(())
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = SlotSet::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

pub fn all_slots() -> impl Iterator<Item = Slot> {
    (0..SLOTS as u16).map(Slot)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_lists_its_slots(ranges in prop::collection::vec((0..SLOTS, 0..300usize), 0..8)) {
            let mut model = vec![false; SLOTS];
            for (from, length) in ranges {
                (from..SLOTS.min(from + length)).for_each(|slot| model[slot] ^= true);
            }
            let slots: Vec<Slot> = all_slots().filter(|slot| model[usize::from(slot.0)]).collect();
            let set: SlotSet = slots.iter().copied().collect();
            prop_assert_eq!(set.iter().collect::<Vec<_>>(), &slots[..]);
            let ranges = set.ranges();
            let listed = ranges.iter().flat_map(|(first, last)| (first.0..=last.0).map(Slot));
            prop_assert_eq!(listed.collect::<Vec<_>>(), slots);
            prop_assert!(ranges.windows(2).all(|pair| pair[0].1.0 + 1 < pair[1].0.0));
        }
    }
}
