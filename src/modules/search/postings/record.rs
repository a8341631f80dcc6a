//! The forward record of one document.
//!
//! ```text
//! record  = section...                              in ascending order of fields
//! section = varint(field) varint(length in bytes) varint(value)...
//! ```
//!
//! The section of a TEXT field lists its words in order, each as one more than its term ID. A 0
//! separates two values of the field. Frequent terms tend to be seen first and so have low IDs,
//! which take one or two bytes. The records are also the only place that has word positions: they
//! follow from the order, and are numbered across all TEXT fields of the document.
//!
//! The first value of any other field is in a column. Such a field has a section only if it has
//! further values.

use std::ops::Range;

use super::TermId;
use crate::compact::varint;

/// The gap in word positions between two values of the same field, so that a phrase does not match
/// across them. This is Redis's MULTI_TEXT_SLOP.
const VALUE_GAP: u32 = 100;
/// A value may take only one byte, so in a budget each byte of a record counts several times.
pub const DATA_BYTES_PER_RECORD_BYTE: usize = 4;
/// Separates the values of a TEXT field. No other varint contains this byte.
pub(super) const SEPARATOR: u8 = 0;

/// Appends a word to the contents of a TEXT section.
#[inline]
pub(super) fn write_word(out: &mut Vec<u8>, term: TermId) {
    varint::write(out, u64::from(term) + 1);
}

/// Appends a section to a record, unless it is empty.
pub(super) fn write_section(record: &mut Vec<u8>, field: usize, contents: &[u8]) {
    if !contents.is_empty() {
        varint::write(record, field as u64);
        varint::write_bytes(record, contents);
    }
}

#[derive(Clone, Copy)]
pub struct ForwardRecord<'a>(pub(super) &'a [u8]);

impl<'a> ForwardRecord<'a> {
    pub fn bytes(self) -> usize {
        self.0.len()
    }

    /// Returns the size of the record as data that a query or a write works on.
    pub fn data_bytes(self) -> usize {
        DATA_BYTES_PER_RECORD_BYTE * self.0.len()
    }

    #[inline]
    pub fn sections(self) -> impl Iterator<Item = FieldSection<'a>> {
        let mut rest = self.0;
        std::iter::from_fn(move || FieldSection::read(&mut rest))
    }

    /// Returns an empty section if the record has none for this field.
    pub fn section(self, field: usize) -> FieldSection<'a> {
        let found = self.sections().find(|section| section.field == field);
        found.unwrap_or(FieldSection { field, contents: &[] })
    }

    /// Consumes the first section if it is that of `field`, and otherwise returns an empty one.
    pub(super) fn take_section(&mut self, field: usize) -> FieldSection<'a> {
        let mut rest = self.0;
        match FieldSection::read(&mut rest) {
            Some(section) if section.field == field => {
                self.0 = rest;
                section
            }
            _ => FieldSection { field, contents: &[] },
        }
    }

    /// Returns the range of the bytes that hold the length of a section, and that of its contents.
    pub(super) fn locate(self, field: usize) -> Option<(Range<usize>, Range<usize>)> {
        let mut rest = self.0;
        let offset = |rest: &[u8]| self.0.len() - rest.len();
        loop {
            let found: usize = varint::read_as(&mut rest)?;
            let length_start = offset(rest);
            let contents = varint::read_bytes(&mut rest)?;
            if found == field {
                let contents_start = offset(rest) - contents.len();
                return Some((length_start..contents_start, contents_start..offset(rest)));
            }
        }
    }
}

/// The values of one field within a record.
#[derive(Clone, Copy)]
pub struct FieldSection<'a> {
    pub field: usize,
    pub(super) contents: &'a [u8],
}

impl<'a> FieldSection<'a> {
    #[inline]
    pub(super) fn read(input: &mut &'a [u8]) -> Option<FieldSection<'a>> {
        Some(FieldSection { field: varint::read_as(input)?, contents: varint::read_bytes(input)? })
    }

    pub fn bytes(self) -> usize {
        self.contents.len()
    }

    pub(super) fn values(self) -> impl Iterator<Item = u64> + Clone + use<'a> {
        varint::read_all(self.contents)
    }

    /// Iterates over the words of a TEXT field, each with its position. `base` is the number of
    /// positions that the earlier fields take.
    pub fn words(self, base: u32) -> impl Iterator<Item = (TermId, u32)> + use<'a> {
        let mut position = base;
        self.values().filter_map(move |value| {
            position = position.saturating_add(if value == 0 { VALUE_GAP - 1 } else { 1 });
            Some((value.checked_sub(1)? as TermId, position))
        })
    }

    /// Returns the number of positions that a TEXT field takes.
    pub fn span(self) -> u32 {
        span_of(self.contents)
    }

    /// Returns the number of words and the number of separators in a TEXT field.
    pub(super) fn count(self) -> (usize, usize) {
        count(self.contents)
    }

    /// Returns how often a term occurs in a TEXT field. If `positions` is given, it has the number
    /// of positions that the earlier fields take, and receives the positions of the term.
    ///
    /// This searches for the bytes of the term, which is much faster than decoding all words.
    #[inline]
    pub fn find(self, term: TermId, mut positions: Option<(u32, &mut Vec<u32>)>) -> u32 {
        let word = varint::encode(u64::from(term) + 1);
        let mut count = 0;
        let mut counted_bytes = 0;
        for start in memchr::memchr_iter(word[0], self.contents) {
            let starts_word = start == 0 || self.contents[start - 1] < 0x80;
            // A varint has at most a few bytes, so a call of `memcmp` would cost more than this.
            let is_equal = || self.contents[start..].iter().zip(&word).all(|(a, b)| a == b);
            if !starts_word || !is_equal() {
                continue;
            }

            count += 1;
            if let Some((base, positions)) = &mut positions {
                *base = base.saturating_add(span_of(&self.contents[counted_bytes..start]));
                counted_bytes = start;
                positions.push(base.saturating_add(1));
            }
        }
        count
    }
}

fn span_of(contents: &[u8]) -> u32 {
    let (words, separators) = count(contents);
    u32::try_from(words + separators * (VALUE_GAP as usize - 1)).unwrap_or(u32::MAX)
}

/// Counts the words and the separators by the last bytes of their varints.
fn count(contents: &[u8]) -> (usize, usize) {
    let mut values = 0;
    let mut separators = 0;
    // The compiler vectorizes the inner loop well because its counters are single bytes.
    for chunk in contents.chunks(128) {
        let mut chunk_values: u8 = 0;
        let mut chunk_separators: u8 = 0;
        for &byte in chunk {
            chunk_values += u8::from(byte < 0x80);
            chunk_separators += u8::from(byte == SEPARATOR);
        }
        values += usize::from(chunk_values);
        separators += usize::from(chunk_separators);
    }
    (values - separators, separators)
}
