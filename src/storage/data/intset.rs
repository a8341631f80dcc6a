//! Intset: a set of integers in ascending order, in one allocation. The bytes are the same as in
//! Redis. The header consists of two fields of four bytes: the width of the integers (2, 4 or 8
//! bytes), and their number. All integers have the same width. The width grows when a wider integer
//! is added, and never shrinks.
//!
//! An intset is the smallest encoding of a set. An insertion or removal shifts all greater
//! integers, so the owner limits the length. Bytes from outside are validated by
//! [`Intset::from_bytes`].
//!
//! The bytes live in a [`ThinBytes`], which puts a four-byte length *word* in front of them.

use std::fmt;

use base::alloc::Mover;

use super::thin::{INTSET_MARK, ThinBytes, WORD};

const HEADER_BYTES: usize = 8;
/// The maximum number of integers. With this limit, the length in bytes always fits into the first
/// word of a [`ThinBytes`].
pub const ENTRIES_MAX: usize = 1 << 26;

const _: () = assert!(WORD + HEADER_BYTES + 8 * ENTRIES_MAX <= ThinBytes::<INTSET_MARK>::LEN_MAX);

/// The bytes are not a valid intset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid;

/// The size of each integer in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Width {
    Two = 2,
    Four = 4,
    Eight = 8,
}

impl Width {
    fn needed_by(n: i64) -> Width {
        if i16::try_from(n).is_ok() {
            Width::Two
        } else if i32::try_from(n).is_ok() {
            Width::Four
        } else {
            Width::Eight
        }
    }

    fn from_header(header: u32) -> Option<Width> {
        match header {
            2 => Some(Width::Two),
            4 => Some(Width::Four),
            8 => Some(Width::Eight),
            _ => None,
        }
    }
}

/// A sorted set of integers in one allocation.
///
/// Invariant: the bytes are a header and the integers. The header has the correct number of
/// integers. They are ascending, without duplicates.
#[derive(Clone, PartialEq, Eq)]
#[repr(transparent)]
pub struct Intset {
    /// The bytes after the first word. That word is not part of Redis's format.
    bytes: ThinBytes<INTSET_MARK>,
}

impl Intset {
    pub fn new() -> Self {
        let mut intset = Intset { bytes: ThinBytes::new(&[0; HEADER_BYTES]) };
        intset.write_header(Width::Two, 0);
        intset
    }

    /// Copies `bytes`, which must be an intset in Redis's format. Checks all integers. Refuses an
    /// empty intset.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Invalid> {
        let (header, integers) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(Invalid)?;
        let [a, b, c, d, e, f, g, h] = *header;
        let width = Width::from_header(u32::from_le_bytes([a, b, c, d])).ok_or(Invalid)?;
        let len = u32::from_le_bytes([e, f, g, h]) as usize;
        if len == 0 || len.checked_mul(width as usize) != Some(integers.len()) {
            return Err(Invalid);
        }
        if len > ENTRIES_MAX {
            return Err(Invalid);
        }

        let intset = Intset { bytes: ThinBytes::new(bytes) };
        if intset.iter().is_sorted_by(|a, b| a < b) { Ok(intset) } else { Err(Invalid) }
    }

    /// Returns the bytes, as Redis stores them.
    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.tail()
    }

    pub fn relocate(&mut self, mover: &mut Mover) {
        self.bytes.relocate(mover);
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.heap_bytes()
    }

    #[inline]
    pub fn len(&self) -> usize {
        (self.as_bytes().len() - HEADER_BYTES) / self.width() as usize
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.as_bytes().len() == HEADER_BYTES
    }

    /// Returns the integer at an index, in ascending order.
    #[inline]
    pub fn get(&self, index: usize) -> Option<i64> {
        (index < self.len()).then(|| self.read(self.width(), index))
    }

    pub fn min(&self) -> Option<i64> {
        self.get(0)
    }

    pub fn max(&self) -> Option<i64> {
        self.get(self.len().checked_sub(1)?)
    }

    #[inline]
    pub fn contains(&self, n: i64) -> bool {
        self.search(n).is_ok()
    }

    /// Returns all integers, ascending.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = i64> + DoubleEndedIterator + '_ {
        let width = self.width();
        (0..self.len()).map(move |index| self.read(width, index))
    }

    /// Adds `n`. Returns false if the set already contains it.
    pub fn insert(&mut self, n: i64) -> bool {
        let Err(index) = self.search(n) else { return false };
        let len = self.len();
        let width = self.width().max(Width::needed_by(n));
        self.widen(width);
        self.bytes.resize_gap(WORD + offset(width, index), 0, width as usize);
        self.write(width, index, n);
        self.write_header(width, len + 1);
        true
    }

    /// Removes `n`. Returns whether the set contained it. The width does not change, as in Redis.
    pub fn remove(&mut self, n: i64) -> bool {
        let Ok(index) = self.search(n) else { return false };
        let width = self.width();
        let len = self.len();
        self.bytes.resize_gap(WORD + offset(width, index), width as usize, 0);
        self.write_header(width, len - 1);
        true
    }

    // ---- private helpers

    /// Returns the index of `n`, or the index at which to insert it.
    fn search(&self, n: i64) -> Result<usize, usize> {
        let width = self.width();
        let mut low = 0;
        let mut high = self.len();
        // Fast path: integers often come in ascending order.
        if high > 0 && n > self.read(width, high - 1) {
            return Err(high);
        }

        while low < high {
            let middle = low.midpoint(high);
            match self.read(width, middle).cmp(&n) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Widens all integers, if they have fewer than `width` bytes.
    fn widen(&mut self, width: Width) {
        let old = self.width();
        let len = self.len();
        if old == width {
            return;
        }

        self.bytes.resize_gap(WORD + offset(old, len), 0, len * (width as usize - old as usize));
        // Go backwards, so that no integer is overwritten before it has been read.
        for index in (0..len).rev() {
            let n = self.read(old, index);
            self.write(width, index, n);
        }
        self.write_header(width, len);
    }

    #[inline]
    fn width(&self) -> Width {
        match self.as_bytes()[0] {
            2 => Width::Two,
            4 => Width::Four,
            8 => Width::Eight,
            _ => unreachable!("the header was checked"),
        }
    }

    #[inline]
    fn read(&self, width: Width, index: usize) -> i64 {
        let bytes = &self.as_bytes()[offset(width, index)..][..width as usize];
        match *bytes {
            [a, b] => i16::from_le_bytes([a, b]).into(),
            [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
            [a, b, c, d, e, f, g, h] => i64::from_le_bytes([a, b, c, d, e, f, g, h]),
            _ => unreachable!("a width is 2, 4 or 8"),
        }
    }

    fn write(&mut self, width: Width, index: usize, n: i64) {
        let bytes = n.to_le_bytes();
        self.bytes.tail_mut()[offset(width, index)..][..width as usize]
            .copy_from_slice(&bytes[..width as usize]);
    }

    fn write_header(&mut self, width: Width, len: usize) {
        let bytes = self.bytes.tail_mut();
        bytes[..4].copy_from_slice(&(width as u32).to_le_bytes());
        bytes[4..HEADER_BYTES].copy_from_slice(&(len as u32).to_le_bytes());
    }
}

impl fmt::Debug for Intset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl Default for Intset {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the offset of an integer from the start of the header.
fn offset(width: Width, index: usize) -> usize {
    HEADER_BYTES + index * width as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use base::text::from_hex;
    use proptest::prelude::*;

    use super::*;

    /// Integers, and the bytes that Redis 7.2.6 stores for them, in hex.
    const VECTORS: &[(&[i64], &str)] = &[
        (&[1, 2, 11], "020000000300000001000200 0b00"),
        (&[-32768, 32767], "0200000002000000 0080 ff7f"),
        (&[5, -32769, 32768], "0400000003000000 ff7fffff 05000000 00800000"),
        (&[1, i64::MAX], "0800000002000000 0100000000000000 ffffffffffffff7f"),
        (&[i64::MIN, 0], "0800000002000000 0000000000000080 0000000000000000"),
    ];

    #[test]
    fn bytes_equal_those_of_redis() {
        for (integers, bytes) in VECTORS {
            let mut intset = Intset::new();
            integers.iter().for_each(|&n| assert!(intset.insert(n)));
            assert_eq!(intset.as_bytes(), from_hex(bytes), "{integers:?}");
            assert_eq!(Intset::from_bytes(&from_hex(bytes)), Ok(intset));
        }
    }

    #[test]
    fn width_never_shrinks() {
        let mut intset = Intset::new();
        intset.insert(1 << 40);
        intset.insert(1);
        assert!(intset.remove(1 << 40));
        assert_eq!(intset.as_bytes(), from_hex("0800000001000000 0100000000000000"));
    }

    #[test]
    fn invalid_bytes_are_refused() {
        let cases = [
            "",
            "0200000000000000",
            "02000000010000",
            "030000000100000001000000",
            "02000000020000000100",
            "020000000200000001000100",
            "020000000200000002000100",
            "02000000ffffffff0100",
            "08000000ffffffff",
            "0200000001000000010000",
        ];
        for case in cases {
            assert_eq!(Intset::from_bytes(&from_hex(case)), Err(Invalid), "{case}");
        }
    }

    /// Integers around the limits of all widths.
    fn integer() -> impl Strategy<Value = i64> {
        let around = |limit: i64| limit.saturating_sub(3)..=limit.saturating_add(3);
        prop_oneof![
            -20..20i64,
            around(i16::MAX.into()),
            around(i16::MIN.into()),
            around(i32::MAX.into()),
            around(i32::MIN.into()),
            around(i64::MAX),
            around(i64::MIN),
            any::<i64>(),
        ]
    }

    proptest! {
        #[test]
        fn behaves_like_a_set(
            steps in prop::collection::vec((integer(), prop::bool::weighted(0.6)), 0..150)
        ) {
            let (mut intset, mut model) = (Intset::new(), BTreeSet::new());
            for (n, add) in steps {
                if add {
                    prop_assert_eq!(intset.insert(n), model.insert(n));
                } else {
                    prop_assert_eq!(intset.remove(n), model.remove(&n));
                }
                prop_assert_eq!(intset.contains(n), add);
                prop_assert!(intset.iter().eq(model.iter().copied()));
                prop_assert_eq!(intset.len(), model.len());
                prop_assert_eq!(intset.get(model.len()), None);
                prop_assert_eq!(intset.min(), model.first().copied());
                prop_assert_eq!(intset.max(), model.last().copied());
                if !model.is_empty() {
                    let copy = Intset::from_bytes(intset.as_bytes());
                    prop_assert_eq!(copy.as_ref(), Ok(&intset));
                }
            }
        }

        /// Accepted bytes can be read, and do not change.
        #[test]
        fn accepted_bytes_can_be_read(
            width in 0u8..10, len in 0u8..5, rest in prop::collection::vec(any::<u8>(), 0..40)
        ) {
            let mut bytes = vec![width, 0, 0, 0, len, 0, 0, 0];
            bytes.extend_from_slice(&rest);
            if let Ok(mut intset) = Intset::from_bytes(&bytes) {
                prop_assert_eq!(intset.as_bytes(), bytes);
                prop_assert_eq!(intset.len(), usize::from(len));
                let integers: Vec<i64> = intset.iter().collect();
                for n in integers {
                    prop_assert!(intset.contains(n) && intset.remove(n));
                }
                prop_assert!(intset.is_empty());
            }
        }
    }
}
