//! LZF, the compression of strings in RDB files and of the inner nodes of lists. The compressed
//! form consists of runs of up to 32 literal bytes, and of references: copies of 3 to 264 earlier
//! bytes, at most 8 KiB back.
//!
//! Written here because the existing crates are unmaintained or very new, and clear a table of 256
//! KiB even for short strings.
//!
//! Compressed input is not trusted: no more memory is allocated than the input can decompress to.

use super::alloc;

/// The compressed bytes are invalid, or do not decompress to the announced length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid;

/// Longest run of literals. The control byte of a run is its length minus one.
const LITERALS_MAX: usize = 1 << 5;
/// Longest distance of a reference.
const DISTANCE_MAX: usize = 1 << 13;
/// Shortest and longest length of a reference.
const MATCH_MIN: usize = 3;
const MATCH_MAX: usize = 264;
/// The three high bits of a reference's control byte hold its length minus two. If they have this
/// value, the next byte is added to the length.
const LONG_MATCH: usize = 7;
/// The most compressed bytes that one reference takes.
const MATCH_BYTES_MAX: u64 = 3;

/// Comparing three bytes loads this many bytes from memory.
const LOADED: usize = 4;
/// The search step grows by one byte for every `MISSES_PER_STEP` bytes without a match.
const MISSES_PER_STEP: usize = 128;

/// Extra bytes at the end of a buffer. They may be overwritten, so that fixed-size copies are
/// possible.
const SLACK: usize = LITERALS_MAX + 1;

/// Up to these input lengths, smaller tables are used, because clearing them is faster.
const TINY_BYTES: usize = u8::MAX as usize;
const SHORT_BYTES: usize = 512;
const MEDIUM_BYTES: usize = 4096;
/// In longer inputs, positions do not fit into 16 bits.
const LONG_BYTES: usize = u16::MAX as usize;

const _: () = assert!(MATCH_MAX == LONG_MATCH + u8::MAX as usize + 2);

/// Returns the largest possible decompressed size of `compressed` bytes.
fn decompressed_max(compressed: u64) -> u64 {
    compressed.div_ceil(MATCH_BYTES_MAX).saturating_mul(MATCH_MAX as u64)
}

/// Appends the compressed form of `input` and returns true. If it takes more than `max` bytes,
/// leaves `out` unchanged and returns false.
pub fn compress(input: &[u8], out: &mut Vec<u8>, max: usize) -> bool {
    let begin = out.len();
    // Compression can add at most one byte per run of literals.
    let room = max.min(input.len() + input.len() / LITERALS_MAX + 1);
    out.resize(begin + room + SLACK, 0);

    let place = &mut out[begin..];
    let length = input.len();
    let packed = if length <= TINY_BYTES {
        pack::<u8, 8, { 1 << 8 }>(input, place)
    } else if length <= SHORT_BYTES {
        pack::<u16, 9, { 1 << 9 }>(input, place)
    } else if length <= MEDIUM_BYTES {
        pack::<u16, 12, { 1 << 12 }>(input, place)
    } else if length <= LONG_BYTES {
        pack::<u16, 14, { 1 << 14 }>(input, place)
    } else if u32::try_from(length).is_ok() {
        // Positions fit into 32 bits.
        pack::<u32, 14, { 1 << 14 }>(input, place)
    } else {
        None
    };

    out.truncate(begin + packed.unwrap_or(0));
    packed.is_some()
}

/// A position in the input, as an integer of the smallest sufficient size.
trait Position: Copy {
    const FIRST: Self;
    fn of(at: usize) -> Self;
    fn at(self) -> usize;
}

macro_rules! place {
    ($($kind:ty),*) => {$(
        impl Position for $kind {
            const FIRST: Self = 0;

            #[inline(always)]
            fn of(at: usize) -> Self {
                at as $kind
            }

            #[inline(always)]
            fn at(self) -> usize {
                self as usize
            }
        }
    )*};
}

place!(u8, u16, u32);

/// Writes the compressed form of `input` to `out` and returns its length. The last `SLACK` bytes of
/// `out` do not belong to the result. Returns `None` if there is not enough room. The hash table
/// has `SLOTS` entries, which must be 2^`BITS`.
fn pack<P: Position, const BITS: u32, const SLOTS: usize>(
    input: &[u8],
    out: &mut [u8],
) -> Option<usize> {
    // For each hash of three bytes, the last position with this hash. Initially this is position 0,
    // which does no harm: the bytes there are compared before they are used.
    let mut last_position = [P::FIRST; SLOTS];
    let mut out = Output { bytes: out, end: 0 };
    // The first input position that is not written yet: the end of the last reference.
    let mut begin = 0;
    let mut at = 1;

    while at + LOADED <= input.len() {
        let sequence = three_bytes(input, at);
        let slot = &mut last_position[slot_of::<BITS>(sequence) % SLOTS];
        let from = slot.at();
        *slot = P::of(at);
        if three_bytes(input, from) != sequence || at - from > DISTANCE_MAX {
            // After many positions without a match, some positions are skipped.
            at += 1 + (at - begin) / MISSES_PER_STEP;
            continue;
        }

        let length = match_length(input, from, at);
        out.write_literals(input, begin, at)?;
        out.write_match(at - from, length)?;
        at += length;
        begin = at;
        // Records the last two positions of the match, so that later references can copy from
        // there.
        for place in [at - 2, at - 1] {
            if place + LOADED <= input.len() {
                last_position[slot_of::<BITS>(three_bytes(input, place)) % SLOTS] = P::of(place);
            }
        }
    }
    out.write_literals(input, begin, input.len())?;
    Some(out.end)
}

/// Hashes three bytes to a table index of `BITS` bits (Fibonacci hashing).
#[inline(always)]
fn slot_of<const BITS: u32>(three_bytes: u32) -> usize {
    (three_bytes.wrapping_mul(0x9e37_79b1) >> (u32::BITS - BITS)) as usize
}

/// Returns how many bytes at `at` equal those at `from`. The caller has compared the first three.
#[inline(always)]
fn match_length(input: &[u8], from: usize, at: usize) -> usize {
    let max = MATCH_MAX.min(input.len() - at);
    let mut length = MATCH_MIN;
    // Compares eight bytes at a time. The lowest bit that differs is in the first byte that
    // differs.
    while let (true, Some(a), Some(b)) =
        (length < max, eight_bytes(input, at + length), eight_bytes(input, from + length))
    {
        if a != b {
            return max.min(length + (a ^ b).trailing_zeros() as usize / 8);
        }
        length += 8;
    }
    while length < max && input[at + length] == input[from + length] {
        length += 1;
    }
    max.min(length)
}

/// The output buffer, written up to `end`.
struct Output<'a> {
    /// The last `SLACK` bytes are not part of the result.
    bytes: &'a mut [u8],
    end: usize,
}

impl Output<'_> {
    /// Writes the input bytes `from..to` as literals.
    #[inline(always)]
    fn write_literals(&mut self, input: &[u8], mut from: usize, to: usize) -> Option<()> {
        while from < to {
            let count = LITERALS_MAX.min(to - from);
            let place = self.bytes.get_mut(self.end..self.end + 1 + LITERALS_MAX)?;
            place[0] = count as u8 - 1;
            // Copies `LITERALS_MAX` bytes if the input has that many, even for a shorter run. A
            // copy of fixed size is faster.
            match input.get(from..from + LITERALS_MAX) {
                Some(bytes) => place[1..].copy_from_slice(bytes),
                None => place[1..1 + count].copy_from_slice(&input[from..from + count]),
            }
            self.end += 1 + count;
            from += count;
        }
        self.is_within()
    }

    /// Writes a back-reference: 3 bits for the length minus two and 13 bits for the distance minus
    /// one. A long match has an extra length byte between the two bytes.
    #[inline(always)]
    fn write_match(&mut self, distance: usize, length: usize) -> Option<()> {
        let [high, low] = (distance as u16 - 1).to_be_bytes();
        let beyond = length - 2;
        let place = self.bytes.get_mut(self.end..self.end + 3)?;
        if beyond < LONG_MATCH {
            place[..2].copy_from_slice(&[(beyond as u8) << 5 | high, low]);
            self.end += 2;
        } else {
            let rest = (beyond - LONG_MATCH) as u8;
            place.copy_from_slice(&[(LONG_MATCH as u8) << 5 | high, rest, low]);
            self.end += 3;
        }
        self.is_within()
    }

    /// Returns `None` if the output has grown into the `SLACK` bytes, and so is too long.
    #[inline(always)]
    fn is_within(&self) -> Option<()> {
        (self.end + SLACK <= self.bytes.len()).then_some(())
    }
}

/// Returns the three bytes at a position, or 0 near the end, where four bytes cannot be loaded.
#[inline(always)]
fn three_bytes(input: &[u8], at: usize) -> u32 {
    let bytes = input.get(at..at.wrapping_add(LOADED)).and_then(|bytes| bytes.first_chunk());
    bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes) << 8)
}

#[inline(always)]
fn eight_bytes(input: &[u8], at: usize) -> Option<u64> {
    let bytes = input.get(at..at + 8)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}

/// References with at least this distance are copied in pieces of this size.
const PIECE: usize = 16;

/// Decompresses `input`, which must expand to exactly `length` bytes.
pub fn decompress(input: &[u8], length: u64) -> Result<Vec<u8>, Invalid> {
    let mut out = Vec::new();
    let length = decompress_over(input, length, &mut out)?.len();
    let room = out.len();
    out.truncate(length);
    if alloc::usable_size(room) > alloc::usable_size(length) {
        out.shrink_to_fit();
    }
    Ok(out)
}

/// Like [`decompress`], but writes to the beginning of `out`, whose memory is reused.
pub fn decompress_over<'a>(
    input: &[u8],
    length: u64,
    out: &'a mut Vec<u8>,
) -> Result<&'a [u8], Invalid> {
    if length > decompressed_max(input.len() as u64) {
        return Err(Invalid);
    }
    let length = usize::try_from(length).map_err(|_| Invalid)?;

    let room = length.checked_add(SLACK).ok_or(Invalid)?;
    if out.len() < room {
        out.try_reserve_exact(room - out.len()).map_err(|_| Invalid)?;
        out.resize(room, 0);
    }
    decompress_into(input, out, length).ok_or(Invalid)?;
    Ok(&out[..length])
}

/// Fills the first `length` bytes of `out`, which must be followed by `SLACK` more bytes. Returns
/// `None` if the input does not decompress to exactly `length` bytes.
fn decompress_into(input: &[u8], out: &mut [u8], length: usize) -> Option<()> {
    let mut from = 0;
    let mut to = 0;
    while let Some(&control) = input.get(from) {
        let control = usize::from(control);
        from += 1;
        if control < LITERALS_MAX {
            let count = control + 1;
            if count > length - to {
                return None;
            }
            // Copies `LITERALS_MAX` bytes if the input has that many, even for a shorter run. A
            // copy of fixed size is faster.
            match input.get(from..from + LITERALS_MAX) {
                Some(bytes) => out[to..to + LITERALS_MAX].copy_from_slice(bytes),
                None => out[to..to + count].copy_from_slice(input.get(from..from + count)?),
            }
            from += count;
            to += count;
            continue;
        }

        // A back-reference: the control byte holds the length and the high bits of the distance.
        let mut count = (control >> 5) + 2;
        if count == LONG_MATCH + 2 {
            count += usize::from(*input.get(from)?);
            from += 1;
        }
        let low = usize::from(*input.get(from)?);
        from += 1;
        let distance = ((control & (LITERALS_MAX - 1)) << 8 | low) + 1;

        let begin = to.checked_sub(distance)?;
        if count > length - to {
            return None;
        }
        repeat(out, begin, to, count);
        to += count;
    }
    (to == length).then_some(())
}

/// Copies `count` bytes from `from` to the later position `to`. The two ranges may overlap: then
/// the copied bytes repeat.
#[inline]
fn repeat(out: &mut [u8], from: usize, to: usize, count: usize) {
    let mut done = 0;
    if to - from >= PIECE {
        while done < count {
            out.copy_within(from + done..from + done + PIECE, to + done);
            done += PIECE;
        }
    } else if to - from == 1 {
        let byte = out[from];
        out[to..to + count].fill(byte);
    } else {
        while done < count {
            out[to + done] = out[from + done];
            done += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packed(input: &[u8]) -> Option<Vec<u8>> {
        let mut out = b"before".to_vec();
        let fits = compress(input, &mut out, input.len().saturating_sub(4));
        assert!(out.starts_with(b"before") && (fits || out.len() == 6));
        fits.then(|| out.split_off(6))
    }

    #[test]
    fn repeated_bytes_compress_well() {
        for (input, most) in [(vec![b'a'; 21], 8), (vec![0; 1_000_000], 12_000)] {
            let out = packed(&input).expect("compressible");
            assert!(out.len() <= most, "{} bytes", out.len());
            assert_eq!(decompress(&out, input.len() as u64), Ok(input));
        }
    }

    #[test]
    fn input_that_does_not_shrink_is_refused() {
        let random: Vec<u8> = (0..2000u64).map(|i| (i * i * 13_763 / 8_191) as u8).collect();
        for input in [&random[..], &random[..20], b"ab", b"abcabc"] {
            assert_eq!(packed(input), None);
        }
    }

    #[test]
    fn references_work_up_to_the_longest_distance() {
        for gap in [DISTANCE_MAX - 20, DISTANCE_MAX - 3, DISTANCE_MAX, DISTANCE_MAX + 9] {
            let mut input: Vec<u8> = (0..gap as u32).map(|i| ((i * 7919) >> 4) as u8).collect();
            input.extend_from_slice(b"0123456789012345678901234567890123456789");
            input.extend_from_within(..300);
            let mut out = Vec::new();
            assert!(compress(&input, &mut out, input.len() * 2));
            assert_eq!(decompress(&out, input.len() as u64), Ok(input));
        }
    }

    #[test]
    fn invalid_input_is_refused() {
        let cases: [(&[u8], u64); 9] = [
            (b"", 1),
            (b"\x00", 1),
            (b"\x01a", 2),
            (b"\x00a", 2),
            (b"\x00a", 0),
            // A reference points before the beginning, or lacks its distance or its length.
            (b"\x00a\x20\x01", 4),
            (b"\x00a\x20", 4),
            (b"\x00a\xe0", 4),
            (b"\x00a\xe0\x00", 10),
        ];
        for (input, length) in cases {
            assert_eq!(decompress(input, length), Err(Invalid), "{input:?}");
        }
        // No memory is allocated for impossible lengths.
        assert_eq!(decompress(b"\x00a\xe0\xff\x00", u64::MAX), Err(Invalid));
        assert_eq!(decompress(b"\x00a\xe0\xff\x00", 1 << 40), Err(Invalid));
    }

    proptest! {
        #[test]
        fn round_trip(
            pieces in prop::collection::vec((any::<[u8; 5]>(), 1usize..5, 1usize..400), 0..60)
        ) {
            let mut input = Vec::new();
            for (bytes, width, times) in pieces {
                input.extend(bytes[..width].iter().cycle().take(times));
            }
            let mut out = Vec::new();
            prop_assert!(compress(&input, &mut out, input.len() + input.len() / 32 + 1));
            prop_assert!(input.len() as u64 <= decompressed_max(out.len() as u64));
            prop_assert_eq!(decompress(&out, input.len() as u64), Ok(input));
        }

        #[test]
        fn no_input_causes_a_panic(
            input in prop::collection::vec(any::<u8>(), 0..200), length in 0u64..20_000
        ) {
            if let Ok(out) = decompress(&input, length) {
                prop_assert_eq!(out.len() as u64, length);
            }
        }
    }
}
