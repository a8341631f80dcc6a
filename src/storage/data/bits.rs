//! The bit-string operations behind the bitmap commands: counting, finding and combining bits, and
//! the arbitrary-width integers of BITFIELD. Bit 0 is the most significant bit of the first byte.

use std::ops::Range;

use base::{numbers, vectors};

const WORD_BYTES: usize = size_of::<u64>();
/// The number of bytes that BITOP combines at a time. A block of this size stays in the cache while
/// all sources are applied.
const CHUNK_BYTES: usize = 8 * 1024;

// ---- counting

/// Returns the number of set bits.
pub fn count(bytes: &[u8]) -> u64 {
    let (words, tail) = bytes.as_chunks::<WORD_BYTES>();
    let mut ones = tail.iter().map(|byte| u64::from(byte.count_ones())).sum();
    vectors::widest(
        #[inline(always)]
        move || {
            for &word in words {
                ones += u64::from(u64::from_ne_bytes(word).count_ones());
            }
            ones
        },
    )
}

/// Returns the number of set bits in a range, which must lie within the bytes.
pub fn count_range(bytes: &[u8], range: Range<u64>) -> u64 {
    if range.is_empty() {
        return 0;
    }
    let first = (range.start / 8) as usize;
    let last = ((range.end - 1) / 8) as usize;

    // Count whole bytes, then subtract the bits of the two edge bytes that are out of range.
    let before = bytes[first] & !(0xFF >> (range.start % 8));
    let after = bytes[last] & (0x7F >> ((range.end - 1) % 8));
    let outside = before.count_ones() + after.count_ones();
    count(&bytes[first..=last]) - u64::from(outside)
}

// ---- finding

/// Returns the position of the first set bit in a range, or of the first clear bit if `set` is
/// false. The range must lie within the bytes.
pub fn find(bytes: &[u8], range: Range<u64>, set: bool) -> Option<u64> {
    if range.is_empty() {
        return None;
    }
    let first = (range.start / 8) as usize;
    let last = ((range.end - 1) / 8) as usize;

    // The wanted bits become 1, and the bits before the range become 0.
    let unwanted_byte = if set { 0 } else { 0xFF };
    let edge = (bytes[first] ^ unwanted_byte) & (0xFF >> (range.start % 8));
    let (at, byte) = if edge != 0 {
        (first, edge)
    } else {
        let at = first + 1 + find_other(&bytes[first + 1..=last], unwanted_byte)?;
        (at, bytes[at] ^ unwanted_byte)
    };

    let found = at as u64 * 8 + u64::from(byte.leading_zeros());
    (found < range.end).then_some(found)
}

/// Returns the index of the first byte that differs from `byte`.
fn find_other(bytes: &[u8], byte: u8) -> Option<usize> {
    // Skip whole blocks first, without a branch for each byte.
    const STEP_BYTES: usize = 8 * WORD_BYTES;
    let (steps, _) = bytes.as_chunks::<STEP_BYTES>();
    let same = |step: &&[u8; STEP_BYTES]| step.iter().fold(0, |all, b| all | (b ^ byte)) == 0;
    let skipped = steps.iter().take_while(same).count() * STEP_BYTES;
    let at = bytes[skipped..].iter().position(|&b| b != byte)?;
    Some(skipped + at)
}

// ---- combining

/// An operation of BITOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOperation {
    And,
    Or,
    Xor,
    /// Inverts the only source.
    Not,
    /// The bits of the first source that are in no other source.
    Diff,
    /// The bits of the other sources that are not in the first source.
    Diff1,
    /// The bits of the first source that are also in another source.
    AndOr,
    /// The bits that are in exactly one source.
    One,
}

impl BitOperation {
    pub fn from_name(name: &[u8]) -> Option<BitOperation> {
        const NAMES: [(&str, BitOperation); 8] = [
            ("and", BitOperation::And),
            ("or", BitOperation::Or),
            ("xor", BitOperation::Xor),
            ("not", BitOperation::Not),
            ("diff", BitOperation::Diff),
            ("diff1", BitOperation::Diff1),
            ("andor", BitOperation::AndOr),
            ("one", BitOperation::One),
        ];
        NAMES
            .iter()
            .find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()))
            .map(|&(_, operation)| operation)
    }

    /// Combines `bytes`, which come from the first source, with the other sources. No source may be
    /// longer than `bytes`.
    fn apply<'s>(self, bytes: &mut [u8], others: impl Iterator<Item = &'s [u8]>) {
        match self {
            BitOperation::And => {
                for source in others {
                    merge(bytes, source, |a, b| a & b);
                    bytes[source.len()..].fill(0);
                }
            }
            BitOperation::Or => {
                for source in others {
                    merge(bytes, source, |a, b| a | b);
                }
            }
            BitOperation::Xor => {
                for source in others {
                    merge(bytes, source, |a, b| a ^ b);
                }
            }
            BitOperation::Not => {
                for byte in bytes {
                    *byte = !*byte;
                }
            }
            BitOperation::Diff => {
                for source in others {
                    merge(bytes, source, |a, b| a & !b);
                }
            }
            BitOperation::Diff1 => merge(bytes, &union(bytes.len(), others), |a, b| !a & b),
            BitOperation::AndOr => merge(bytes, &union(bytes.len(), others), |a, b| a & b),
            BitOperation::One => {
                // `bytes` holds the bits seen exactly once so far, and `seen` those seen at all.
                let mut seen = bytes.to_vec();
                for source in others {
                    for ((once, seen), new) in bytes.iter_mut().zip(&mut seen).zip(source) {
                        *once = (*once & !new) | (new & !*seen);
                        *seen |= new;
                    }
                }
            }
        }
    }
}

/// Combines each byte of `source` with the byte at the same place in `bytes`.
#[inline]
fn merge(bytes: &mut [u8], source: &[u8], combine: impl Fn(u8, u8) -> u8) {
    for (byte, &source) in bytes.iter_mut().zip(source) {
        *byte = combine(*byte, source);
    }
}

fn union<'s>(len: usize, sources: impl Iterator<Item = &'s [u8]>) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for source in sources {
        merge(&mut bytes, source, |a, b| a | b);
    }
    bytes
}

/// Returns the result of an operation on the sources. Shorter sources are padded with zeros. NOT
/// needs exactly one source.
pub fn combine(operation: BitOperation, sources: &[&[u8]]) -> Vec<u8> {
    let len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut result = Vec::with_capacity(len);
    while result.len() < len {
        let from = result.len();
        let to = len.min(from + CHUNK_BYTES);
        let part =
            |source: &&[u8]| -> Range<usize> { from.min(source.len())..to.min(source.len()) };
        let first = &sources[0][part(&sources[0])];
        result.extend_from_slice(first);
        result.resize(to, 0);
        let others = sources[1..].iter().map(|source| &source[part(source)]);
        operation.apply(&mut result[from..], others);
    }
    result
}

// ---- integers of any width

/// What happens when an integer does not fit its field (BITFIELD OVERFLOW).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// WRAP: keeps the lowest bits.
    #[default]
    Wrap,
    /// SAT: takes the greatest or the least integer that fits.
    Saturate,
    /// FAIL: writes nothing.
    Fail,
}

/// The type of a field: its width, and whether it is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldType {
    signed: bool,
    /// The width: 1 to 64 bits for signed fields, 1 to 63 bits for unsigned fields. So every value
    /// fits into an `i64`.
    width: u32,
}

impl FieldType {
    /// Parses a type as BITFIELD writes it: `i64`, `u8`.
    pub fn from_name(name: &[u8]) -> Option<FieldType> {
        let (&sign, width) = name.split_first()?;
        let (signed, widest) = match sign {
            b'i' => (true, 64),
            b'u' => (false, 63),
            _ => return None,
        };
        let width = numbers::parse_i64(width).filter(|width| (1..=widest).contains(width))?;
        Some(FieldType { signed, width: width as u32 })
    }

    pub fn width(self) -> u32 {
        self.width
    }

    fn min(self) -> i128 {
        if self.signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn max(self) -> i128 {
        (1 << (self.width - u32::from(self.signed))) - 1
    }

    /// Returns the integer in the lowest bits of `value`.
    fn wrapped(self, value: i128) -> i64 {
        let unused = i128::BITS - self.width;
        let top = value << unused;
        (if self.signed { top >> unused } else { (top as u128 >> unused) as i128 }) as i64
    }

    /// Returns the integer to write for a value. Returns `None` if nothing is written.
    fn fit(self, value: i128, overflow: Overflow) -> Option<i64> {
        if (self.min()..=self.max()).contains(&value) {
            return Some(value as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.wrapped(value)),
            Overflow::Saturate => Some(value.clamp(self.min(), self.max()) as i64),
            Overflow::Fail => None,
        }
    }

    /// Returns the integer that SET writes. As in Redis, a negative number is read as a large
    /// unsigned number in two cases: the field is unsigned, or the distance to the field's maximum
    /// does not fit into an `i64`.
    pub fn fit_number(self, n: i64, overflow: Overflow) -> Option<i64> {
        let distance = self.max() - i128::from(n);
        let is_far = self.width < 64 && distance > i128::from(i64::MAX);
        let value = if self.signed && !is_far { i128::from(n) } else { i128::from(n as u64) };
        self.fit(value, overflow)
    }

    /// Returns the integer that INCRBY writes.
    pub fn fit_sum(self, n: i64, increment: i64, overflow: Overflow) -> Option<i64> {
        self.fit(i128::from(n) + i128::from(increment), overflow)
    }

    /// Returns the integer whose first bit is bit number `offset`. Bits past the end count as 0.
    pub fn read(self, bytes: &[u8], offset: u64) -> i64 {
        let window = Window::at(bytes, offset);
        self.wrapped((window.bits >> self.shift(offset)) as i128)
    }

    /// Writes an integer that fits the field. The field must lie within the bytes.
    pub fn write(self, bytes: &mut [u8], offset: u64, value: i64) {
        let mut window = Window::at(bytes, offset);
        let shift = self.shift(offset);
        let mask = (u128::MAX >> (u128::BITS - self.width)) << shift;
        window.bits = (window.bits & !mask) | (((value as u128) << shift) & mask);
        window.put(bytes);
    }

    /// Returns the distance in bits from the end of the field to the end of its [`Window`].
    fn shift(self, offset: u64) -> u32 {
        u128::BITS - (offset % 8) as u32 - self.width
    }
}

/// The bytes that contain a field, as one big-endian number.
struct Window {
    bits: u128,
    /// The index of the window's first byte in the string.
    first: usize,
    /// How many bytes of the window lie within the string.
    len: usize,
}

impl Window {
    fn at(bytes: &[u8], offset: u64) -> Window {
        let first = bytes.len().min(usize::try_from(offset / 8).unwrap_or(usize::MAX));
        let len = (bytes.len() - first).min(size_of::<u128>());
        let mut copy = [0; size_of::<u128>()];
        copy[..len].copy_from_slice(&bytes[first..first + len]);
        Window { bits: u128::from_be_bytes(copy), first, len }
    }

    fn put(&self, bytes: &mut [u8]) {
        let copy = self.bits.to_be_bytes();
        bytes[self.first..self.first + self.len].copy_from_slice(&copy[..self.len]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bits_of(bytes: &[u8]) -> Vec<bool> {
        bytes.iter().flat_map(|byte| (0..8).map(move |bit| byte & (0x80 >> bit) != 0)).collect()
    }

    fn field(name: &str) -> FieldType {
        FieldType::from_name(name.as_bytes()).unwrap()
    }

    /// Random bytes with long runs of zeros and ones.
    fn runs() -> impl Strategy<Value = Vec<u8>> {
        let run = (prop_oneof![Just(0), Just(0xFF), any::<u8>()], 0usize..700);
        prop::collection::vec(run, 0..6).prop_map(|runs| {
            runs.into_iter().flat_map(|(byte, len)| std::iter::repeat_n(byte, len)).collect()
        })
    }

    #[test]
    fn types_are_parsed_from_their_names() {
        assert_eq!(field("i64").width(), 64);
        assert_eq!((field("u63").min(), field("u63").max()), (0, i128::from(i64::MAX)));
        assert_eq!((field("i1").min(), field("i1").max()), (-1, 0));
        for name in ["", "i", "u0", "u64", "i65", "i-1", "8", "I8", "u08", "u 8", "u99999999999"] {
            assert_eq!(FieldType::from_name(name.as_bytes()), None, "{name}");
        }
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        use Overflow::*;
        let (byte, small) = (field("u8"), field("i8"));
        for (overflow, expected) in [(Wrap, Some(4)), (Saturate, Some(255)), (Fail, None)] {
            assert_eq!(byte.fit_sum(250, 10, overflow), expected);
        }
        for (overflow, expected) in [(Wrap, Some(126)), (Saturate, Some(-128)), (Fail, None)] {
            assert_eq!(small.fit_sum(-120, -10, overflow), expected);
        }
        assert_eq!(byte.fit_number(-1, Saturate), Some(255));
        assert_eq!(small.fit_number(i64::MIN, Saturate), Some(127));
        assert_eq!(small.fit_number(i64::MIN + 128, Saturate), Some(-128));
        assert_eq!(field("i64").fit_number(i64::MIN, Saturate), Some(i64::MIN));
        assert_eq!(field("i64").fit_sum(i64::MAX, i64::MAX, Wrap), Some(-2));
        assert_eq!(field("i64").fit_sum(i64::MIN, -1, Saturate), Some(i64::MIN));
        assert_eq!(field("u63").fit_sum(i64::MAX, 1, Wrap), Some(0));
    }

    #[test]
    fn shorter_sources_are_padded_with_zeros() {
        let sources: [&[u8]; 3] = [b"\xFF\x0F", b"\xF0", b"\x3C\xFF\x81"];
        assert_eq!(combine(BitOperation::And, &sources), [0x30, 0, 0]);
        assert_eq!(combine(BitOperation::Or, &sources), [0xFF, 0xFF, 0x81]);
        assert_eq!(combine(BitOperation::Xor, &sources), [0x33, 0xF0, 0x81]);
        assert_eq!(combine(BitOperation::Not, &sources[..1]), [0, 0xF0]);
        assert!(combine(BitOperation::Or, &[b"", b""]).is_empty());
    }

    proptest! {
        #[test]
        fn counts_and_finds_like_a_bit_by_bit_search(
            bytes in runs(),
            (start, end) in (0.0..1.0f64, 0.0..1.0f64),
            set in any::<bool>(),
        ) {
            let bits = bits_of(&bytes);
            let at = |share: f64| (bits.len() as f64 * share) as usize;
            let range = at(start.min(end))..at(start.max(end));
            let wide = range.start as u64..range.end as u64;
            let ones = bits[range.clone()].iter().filter(|&&bit| bit).count();
            let found = bits[range].iter().position(|&bit| bit == set);
            prop_assert_eq!(count(&bytes), bits.iter().filter(|&&bit| bit).count() as u64);
            prop_assert_eq!(count_range(&bytes, wide.clone()), ones as u64);
            prop_assert_eq!(find(&bytes, wide.clone(), set), found.map(|n| wide.start + n as u64));
        }

        #[test]
        fn combines_like_a_byte_by_byte_loop(sources in prop::collection::vec(runs(), 1..4)) {
            let slices: Vec<&[u8]> = sources.iter().map(Vec::as_slice).collect();
            let len = slices.iter().map(|source| source.len()).max().unwrap_or(0);
            let naive = |fold: fn(u8, u8) -> u8| -> Vec<u8> {
                let at = |source: &Vec<u8>, index: usize| source.get(index).copied().unwrap_or(0);
                let row = |index| sources.iter().map(move |source| at(source, index));
                (0..len).map(|index| row(index).reduce(fold).unwrap_or(0)).collect()
            };
            prop_assert_eq!(combine(BitOperation::And, &slices), naive(|a, b| a & b));
            prop_assert_eq!(combine(BitOperation::Or, &slices), naive(|a, b| a | b));
            prop_assert_eq!(combine(BitOperation::Xor, &slices), naive(|a, b| a ^ b));
            let inverted: Vec<u8> = sources[0].iter().map(|byte| !byte).collect();
            prop_assert_eq!(combine(BitOperation::Not, &slices[..1]), inverted);
        }

        #[test]
        fn fields_are_read_and_written_correctly(
            mut bytes in prop::collection::vec(any::<u8>(), 9..20),
            (width, signed) in (1u32..=63, any::<bool>()),
            offset in 0u64..200,
            value in any::<i64>(),
        ) {
            let kind = FieldType { signed, width };
            let mut bits = bits_of(&bytes);
            let bit = |bits: &[bool], n: u64| bits.get(n as usize).copied().unwrap_or(false);
            let unsigned = (offset..offset + u64::from(width))
                .fold(0i64, |sum, n| sum << 1 | i64::from(bit(&bits, n)));
            let negative = signed && bit(&bits, offset);
            let sign_bits = if negative { -1 << (width - 1) } else { 0 };
            let expected = unsigned | sign_bits;
            prop_assert_eq!(kind.read(&bytes, offset), expected);

            let last = bytes.len() as u64 * 8 - u64::from(width);
            let (at, value) = (offset % (last + 1), kind.wrapped(value.into()));
            kind.write(&mut bytes, at, value);
            prop_assert_eq!(kind.read(&bytes, at), value);
            let written = bits_of(&bytes);
            let range = at as usize..(at + u64::from(width)) as usize;
            bits[range.clone()].copy_from_slice(&written[range]);
            prop_assert_eq!(bits, written);
        }
    }
}
