//! The forward index of one document, in one allocation. The format exists only in memory.
//!
//! ```text
//! record:   score f32, length f32, top frequency f32, language u8, sections ordered by field
//! section:  field varint, count varint, width u8, position bits u8, values of `width` bytes
//! ```
//!
//! A field has a section unless it is missing. All values of a section have the width of the
//! largest one, which keeps them short and allows a binary search.
//!
//! | field | a value | order |
//! |---|---|---|
//! | TEXT | one word: the number of its term, above the bits of its position | sorted |
//! | TAG | the number of a tag | as given |
//! | NUMERIC | [`pack_number`] | as given |
//! | GEO | a geohash | as given |

use std::ops::Range;

use super::TermId;
use crate::schema::Language;

const HEADER_BYTES: usize = 13;
/// A value is read as the eight bytes that end with it. The header ensures that they exist.
const LEAD_BYTES: usize = 8;

/// Round numbers end with zero bytes. These become the high bytes, which a section leaves out.
pub fn pack_number(number: f64) -> u64 {
    // The sum turns -0 into 0.
    (number + 0.0).to_bits().swap_bytes()
}

pub fn unpack_number(value: u64) -> f64 {
    f64::from_bits(value.swap_bytes())
}

#[derive(Clone, Copy)]
pub struct Header {
    pub score: f32,
    /// The number of words. Each counts with the weight of its field.
    pub length: f32,
    /// The part of `length` that the most frequent term has.
    pub top_frequency: f32,
    pub language: Language,
}

#[derive(Clone, Copy)]
pub struct Record<'a>(pub(super) &'a [u8]);

impl<'a> Record<'a> {
    pub fn header(self) -> Header {
        let (floats, language) = self.0[..HEADER_BYTES].as_chunks();
        let [score, length, top_frequency] = [0, 1, 2].map(|nth| f32::from_le_bytes(floats[nth]));
        Header { score, length, top_frequency, language: Language(language[0]) }
    }

    pub fn sections(self) -> impl Iterator<Item = Section<'a>> {
        let mut offset = HEADER_BYTES;
        std::iter::from_fn(move || {
            if offset == self.0.len() {
                return None;
            }
            let (field, len) = (self.varint(&mut offset), self.varint(&mut offset));
            let (width, position_bits) = (self.0[offset], self.0[offset + 1]);
            let start = offset + 2;
            offset = start + len * usize::from(width);
            let bytes = &self.0[start - LEAD_BYTES..offset];
            Some(Section { field, bytes, len, width, position_bits })
        })
    }

    pub fn section(self, field: usize) -> Option<Section<'a>> {
        self.sections().find(|section| section.field == field)
    }

    #[inline]
    fn varint(self, offset: &mut usize) -> usize {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = self.0[*offset];
            *offset += 1;
            number |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return number;
            }
            shift += 7;
        }
    }
}

#[derive(Clone, Copy)]
pub struct Section<'a> {
    pub field: usize,
    /// The values begin after [`LEAD_BYTES`].
    bytes: &'a [u8],
    len: usize,
    width: u8,
    position_bits: u8,
}

impl PartialEq for Section<'_> {
    fn eq(&self, other: &Self) -> bool {
        (self.width, self.position_bits) == (other.width, other.position_bits)
            && self.bytes[LEAD_BYTES..] == other.bytes[LEAD_BYTES..]
    }
}

impl Section<'_> {
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn value(&self, index: usize) -> u64 {
        let bytes = self.bytes[(index + 1) * usize::from(self.width)..].first_chunk();
        u64::from_le_bytes(*bytes.expect("the index is in the section")) >> (64 - 8 * self.width)
    }

    pub fn values(self) -> impl Iterator<Item = u64> {
        (0..self.len).map(move |index| self.value(index))
    }

    #[inline]
    pub fn term(&self, index: usize) -> TermId {
        (self.value(index) >> self.position_bits) as TermId
    }

    /// Positions count through all TEXT fields of the document.
    pub fn position(&self, index: usize) -> u32 {
        (self.value(index) & ((1 << self.position_bits) - 1)) as u32
    }

    /// Yields the term of each word. That is faster than a call of [`Self::term`] for each.
    pub fn terms(&self) -> impl Iterator<Item = TermId> {
        let (width, shift) = (usize::from(self.width), 64 - 8 * self.width + self.position_bits);
        let mut rest = self.bytes;
        std::iter::from_fn(move || {
            rest = rest.get(width..)?;
            Some(u64::from_le_bytes(*rest.first_chunk()?).unbounded_shr(shift.into()) as TermId)
        })
    }

    /// Returns the indexes at which a term occurs.
    pub fn occurrences(&self, term: TermId) -> Range<usize> {
        let (mut start, mut left) = (0, self.len);
        while left > 0 {
            let (step, is_below) = (left.div_ceil(2), self.term(start + (left - 1) / 2) < term);
            start += std::hint::select_unpredictable(is_below, step, 0);
            left -= step;
        }
        let mut end = start;
        while end < self.len && self.term(end) == term {
            end += 1;
        }
        start..end
    }
}

pub struct Writer(Vec<u8>);

impl Writer {
    pub fn new() -> Writer {
        let mut bytes = Vec::with_capacity(256);
        bytes.resize(HEADER_BYTES, 0);
        Writer(bytes)
    }

    pub fn section(&mut self, field: usize, values: &[u64], position_bits: u8) {
        let width = values.iter().fold(1, |bits, value| bits | value).ilog2() as u8 / 8 + 1;
        self.begin(field, values.len(), width, position_bits);
        for value in values {
            self.0.extend(value.to_le_bytes());
            self.0.truncate(self.0.len() - usize::from(8 - width));
        }
    }

    pub fn copy(&mut self, section: Section<'_>) {
        self.begin(section.field, section.len, section.width, section.position_bits);
        self.0.extend(&section.bytes[LEAD_BYTES..]);
    }

    fn begin(&mut self, field: usize, len: usize, width: u8, position_bits: u8) {
        for mut number in [field, len] {
            while number >= 0x80 {
                self.0.push(number as u8 | 0x80);
                number >>= 7;
            }
            self.0.push(number as u8);
        }
        self.0.extend([width, position_bits]);
    }

    pub fn finish(mut self, header: Header) -> Box<[u8]> {
        let floats = [header.score, header.length, header.top_frequency].map(f32::to_le_bytes);
        self.0[..HEADER_BYTES - 1].copy_from_slice(floats.as_flattened());
        self.0[HEADER_BYTES - 1] = header.language.0;
        self.0[..].into()
    }
}
