//! The encoding of a block of postings. A *posting* says that a document contains a term, and how
//! often in which TEXT fields.
//!
//! ```text
//! block       = posting...                          in descending order of documents
//! posting     = varint(gap * 2 + has_occurrences) [occurrences]
//! occurrences = (varint(field * 16 + min(count - 1, 7) * 2 + has_more) [varint(count - 8)])...
//! ```
//!
//! The gap is the number of IDs between a document and the previous one, or the ID itself in the
//! first posting. The order is descending because new documents usually have the highest ID, and
//! can then be added without reading the block. `field` counts only the indexed TEXT fields. The
//! occurrences are left out for a term that occurs once in the first of them, and for a tag.

use std::ops::Range;

use crate::DocId;
use crate::compact::varint;

/// The largest count that needs no varint of its own, minus one.
const SHORT_COUNT_MAX: u32 = 7;

/// The encoded occurrences of a term in one document. The default is a single occurrence in the
/// first TEXT field.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Occurrences<'a>(&'a [u8]);

impl<'a> Occurrences<'a> {
    /// Encodes pairs of a TEXT field's ordinal and a positive count, in ascending order of fields.
    pub fn encode(counts: &[(usize, u32)], buffer: &'a mut Vec<u8>) -> Occurrences<'a> {
        buffer.clear();
        if counts == [(0, 1)] {
            return Occurrences::default();
        }

        for (nth, &(field, count)) in counts.iter().enumerate() {
            let has_more = nth + 1 < counts.len();
            let short_count = (count - 1).min(SHORT_COUNT_MAX);
            let head = ((field as u64) << 4) | (u64::from(short_count) << 1) | u64::from(has_more);
            varint::write(buffer, head);
            if short_count == SHORT_COUNT_MAX {
                varint::write(buffer, (count - 1 - SHORT_COUNT_MAX).into());
            }
        }
        Occurrences(buffer)
    }

    #[inline]
    pub fn is_default(self) -> bool {
        self.0.is_empty()
    }

    /// Consumes non-default occurrences from the front of `input`.
    #[inline]
    fn split_off(input: &mut &'a [u8]) -> Option<Occurrences<'a>> {
        let all = *input;
        while let (_, _, true) = read_count(input)? {}
        Some(Occurrences(&all[..all.len() - input.len()]))
    }

    /// Calls `visit` with the ordinal of each field that has the term, and the count in it.
    #[inline(always)]
    pub fn for_each(self, mut visit: impl FnMut(usize, u32)) {
        if self.is_default() {
            visit(0, 1);
            return;
        }

        let mut rest = self.0;
        while let Some((field, count, _)) = read_count(&mut rest) {
            visit(field, count);
        }
    }
}

/// Consumes a field and its count, and also returns whether another field follows.
#[inline]
fn read_count(input: &mut &[u8]) -> Option<(usize, u32, bool)> {
    let head: u32 = varint::read_as(input)?;
    let mut count = (head >> 1) & SHORT_COUNT_MAX;
    if count == SHORT_COUNT_MAX {
        count = count.checked_add(varint::read_as(input)?)?;
    }
    Some(((head >> 4) as usize, count.checked_add(1)?, head & 1 != 0))
}

#[derive(Clone, Copy)]
pub struct Posting<'a> {
    pub doc: DocId,
    pub occurrences: Occurrences<'a>,
}

impl Posting<'_> {
    /// Appends the posting to a block whose last document is `previous`.
    pub fn write(self, previous: Option<DocId>, out: &mut Vec<u8>) {
        self.write_gap(previous, out);
        out.extend_from_slice(self.occurrences.0);
    }

    fn write_gap(self, previous: Option<DocId>, out: &mut Vec<u8>) {
        let gap = previous.map_or(self.doc, |previous| previous - 1 - self.doc);
        varint::write(out, (u64::from(gap) << 1) | u64::from(!self.occurrences.is_default()));
    }
}

/// Iterates over the postings of a block. It ends early if the block is malformed.
#[derive(Clone)]
pub struct BlockReader<'a> {
    rest: &'a [u8],
    previous: Option<DocId>,
}

impl<'a> BlockReader<'a> {
    #[inline]
    pub fn new(block: &'a [u8]) -> Self {
        BlockReader { rest: block, previous: None }
    }

    /// Returns the number of bytes that have not been decoded yet.
    pub fn bytes(&self) -> usize {
        self.rest.len()
    }
}

impl<'a> Iterator for BlockReader<'a> {
    type Item = Posting<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Posting<'a>> {
        let mut rest = self.rest;
        let head = varint::read(&mut rest)?;
        let doc = match self.previous {
            Some(previous) => u64::from(previous).checked_sub((head >> 1) + 1)? as DocId,
            None => DocId::try_from(head >> 1).ok()?,
        };
        let occurrences =
            if head & 1 == 0 { Occurrences::default() } else { Occurrences::split_off(&mut rest)? };

        self.rest = rest;
        self.previous = Some(doc);
        Some(Posting { doc, occurrences })
    }
}

/// Works out how to set the posting of a document, or to remove it if `occurrences` is `None`.
/// Returns the range of the block that must be replaced by the new contents of `replacement`, and
/// whether the block had a posting for the document.
pub fn edit(
    block: &[u8],
    doc: DocId,
    occurrences: Option<Occurrences<'_>>,
    replacement: &mut Vec<u8>,
) -> (Range<usize>, bool) {
    // Skip the postings that stay in front of the document.
    let mut reader = BlockReader::new(block);
    let mut previous = None;
    let mut start = 0;
    let mut next = reader.next();
    while let Some(posting) = next.filter(|posting| posting.doc > doc) {
        previous = Some(posting.doc);
        start = block.len() - reader.rest.len();
        next = reader.next();
    }

    let had_posting = next.is_some_and(|posting| posting.doc == doc);
    if had_posting {
        next = reader.next();
    }

    replacement.clear();
    if let Some(occurrences) = occurrences {
        Posting { doc, occurrences }.write(previous, replacement);
        previous = Some(doc);
    }

    // The following posting may have a new predecessor, so its gap is replaced as well.
    let mut end = block.len();
    if let Some(next) = next {
        next.write_gap(previous, replacement);
        end -= reader.rest.len() + next.occurrences.0.len();
    }
    (start..end, had_posting)
}

/// Encodes postings that are in descending order.
pub fn encode<'a>(postings: impl IntoIterator<Item = Posting<'a>>) -> Vec<u8> {
    let mut block = Vec::new();
    let mut previous = None;
    for posting in postings {
        posting.write(previous.replace(posting.doc), &mut block);
    }
    block
}
