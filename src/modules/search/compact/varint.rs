//! Unsigned LEB128: seven bits per byte, lowest bits first. All bytes but the last have their top
//! bit set.

use arrayvec::ArrayVec;

/// The length of the largest number.
const BYTES_MAX: usize = 10;

#[inline]
pub fn write(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Like [`write`], without a heap allocation.
#[inline]
pub fn encode(mut number: u64) -> ArrayVec<u8, BYTES_MAX> {
    let mut bytes = ArrayVec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// Consumes a number from the front of `input`. Returns `None` if it is cut off or too long.
#[inline(always)]
pub fn read(input: &mut &[u8]) -> Option<u64> {
    // Posting lists mix numbers of one and two bytes unpredictably, so both take the same branch.
    if let [first, second, ..] = **input
        && first & second & 0x80 == 0
    {
        let has_second = first >> 7;
        let high_bits = (u64::from(second) << 7) * u64::from(has_second);
        *input = &input[1 + usize::from(has_second)..];
        return Some(u64::from(first & 0x7f) | high_bits);
    }

    let (number, len) = read_long(input)?;
    *input = &input[len..];
    Some(number)
}

/// Returns the first number of `input`, and its length.
fn read_long(input: &[u8]) -> Option<(u64, usize)> {
    let mut number = 0;
    for (nth, &byte) in input.iter().take(BYTES_MAX).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * nth);
        if byte < 0x80 {
            return Some((number, nth + 1));
        }
    }
    None
}

/// Like [`read`], and also returns `None` if the number does not fit into a `T`.
#[inline]
pub fn read_as<T: TryFrom<u64>>(input: &mut &[u8]) -> Option<T> {
    read(input)?.try_into().ok()
}

/// Appends the length of `bytes`, and then the bytes.
pub fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Consumes what [`write_bytes`] has written.
#[inline]
pub fn read_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len: usize = read_as(input)?;
    input.split_off(..len)
}

/// Iterates over consecutive numbers.
pub fn read_all(mut input: &[u8]) -> impl Iterator<Item = u64> + Clone {
    std::iter::from_fn(move || read(&mut input))
}

/// Returns the number of bytes that [`write`] appends for a number.
#[inline]
pub fn len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}
