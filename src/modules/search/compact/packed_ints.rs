//! A short list of integers with frame-of-reference compression.

use std::ops::Range;

use super::splice;

/// An integer of any width is read with one 8-byte load, so this many bytes follow the last one.
const PADDING_BYTES: usize = 8;

/// A list of at most a few hundred integers with random access. Each is stored as its distance from
/// a common base, without the low bits in which all of them agree, and in as many bytes as the
/// largest distance needs. Equal integers take no memory at all. An integer that does not fit
/// causes the list to be packed again.
#[derive(Clone, Default)]
pub struct PackedInts {
    /// Empty if `width` is 0.
    bytes: Vec<u8>,
    base: u64,
    len: u16,
    /// The number of bytes per integer.
    width: u8,
    /// The number of low bits that are left out.
    shift: u8,
}

impl PackedInts {
    pub fn new(values: &[u64]) -> PackedInts {
        let len = u16::try_from(values.len()).expect("the list is short");
        let min = values.iter().copied().min().unwrap_or(0);
        let max = values.iter().copied().max().unwrap_or(0);
        if min == max {
            return PackedInts { base: min, len, ..PackedInts::default() };
        }

        let shift = values.iter().fold(0, |bits, value| bits | (value - min)).trailing_zeros();
        let span = (max - min) >> shift;
        let width = span.ilog2() as u8 / 8 + 1;
        // Leave room on both sides, so that a descending sequence is not packed again at each step.
        let room_below = (largest_distance(width) - span) / 2;
        let base = min.wrapping_sub(room_below << shift);

        let mut bytes = Vec::with_capacity(values.len() * usize::from(width) + PADDING_BYTES);
        for value in values {
            let distance = value.wrapping_sub(base) >> shift;
            let end = bytes.len() + usize::from(width);
            bytes.extend_from_slice(&distance.to_le_bytes());
            bytes.truncate(end);
        }
        bytes.extend_from_slice(&[0; PADDING_BYTES]);
        PackedInts { bytes, base, len, width, shift: shift as u8 }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len.into()
    }

    #[inline(always)]
    pub fn get(&self, index: usize) -> u64 {
        debug_assert!(index < self.len());
        let start = index * usize::from(self.width);
        let Some(word) = self.bytes.get(start..start + size_of::<u64>()) else { return self.base };
        let word = u64::from_le_bytes(word.try_into().expect("the range has this length"));
        let distance = word & largest_distance(self.width);
        self.base.wrapping_add(distance << self.shift)
    }

    pub fn iter(&self) -> impl Iterator<Item = u64> {
        (0..self.len()).map(|index| self.get(index))
    }

    pub fn set(&mut self, index: usize, value: u64) {
        self.replace(index..index + 1, value);
    }

    pub fn insert(&mut self, index: usize, value: u64) {
        self.replace(index..index, value);
    }

    pub fn remove(&mut self, index: usize) {
        if self.len == 1 {
            *self = PackedInts::default();
            return;
        }

        let width = usize::from(self.width);
        splice(&mut self.bytes, index * width..(index + 1) * width, &[]);
        self.len -= 1;
    }

    /// Replaces a range of at most one integer by `value`.
    fn replace(&mut self, range: Range<usize>, value: u64) {
        let offset = value.wrapping_sub(self.base);
        let distance = offset >> self.shift;
        if distance << self.shift != offset || distance > largest_distance(self.width) {
            let mut values = Vec::from_iter(self.iter());
            values.drain(range.clone());
            values.insert(range.start, value);
            *self = PackedInts::new(&values);
            return;
        }

        let width = usize::from(self.width);
        let encoded = &distance.to_le_bytes()[..width];
        splice(&mut self.bytes, range.start * width..range.end * width, encoded);
        self.len += u16::from(range.is_empty());
    }

    /// Returns the memory without spare capacity, which a clone does not have.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// Returns the largest number that fits into `width` bytes.
#[inline]
fn largest_distance(width: u8) -> u64 {
    u64::MAX.unbounded_shr(u64::BITS - 8 * u32::from(width))
}
