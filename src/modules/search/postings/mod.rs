//! The inverted and forward indexes for all field types except VECTOR. This module knows documents
//! only by their IDs.
//!
//! The forward index has one [`ForwardRecord`] per document, which lists its terms, tags, numbers
//! and coordinates. The inverted index maps each of these values back to the documents that contain
//! it. Between calls, two invariants hold:
//!
//! - A document is in the posting list of a value if and only if its record contains that value.
//! - Every term in a dictionary occurs in at least one document. The IDs of removed terms are
//!   reused.
//!
//! | file | contents |
//! |---|---|
//! | `record.rs` | the format of a forward record |
//! | `reader.rs` | tokenizing a document to build its record |
//! | `dictionary.rs` | terms or tags, and their stems |
//! | `docs.rs` | the posting list of one term |
//! | `ordered.rs` | the index for numbers and geohashes |
//! | `dense_map.rs` | a paged array for dense IDs |

mod dense_map;
mod dictionary;
mod docs;
mod ordered;
mod reader;
mod record;
#[cfg(test)]
pub mod tests;

use std::borrow::Cow;

use base::resp::Error;
pub use dense_map::DenseMap;
pub use dictionary::{TermDictionary, TermId};
pub use docs::PostingList;
pub use ordered::{NumericIndex, number_key};
pub use record::{FieldSection, ForwardRecord, RecordHeader, unpack_number};

use crate::schema::text::Languages;
use crate::schema::{Field, FieldFlags, FieldType, IndexDefinition, Language};
use crate::{DocId, DocSet};

/// The total length of all documents is kept in fixed point with this scale, because a
/// floating-point sum would drift as documents are added and removed.
const LENGTH_SCALE: f64 = 65536.0;

/// The values that have been extracted from a key for indexing.
#[derive(Clone, Debug)]
pub struct DocumentContent<'a> {
    pub score: f64,
    /// `None` means the default language of the index.
    pub language: Option<Language>,
    /// Pairs of a field position and a value, ordered by position. A field may have any number of
    /// values.
    pub values: Vec<(usize, FieldValue<'a>)>,
}

#[derive(Clone, Debug)]
pub enum FieldValue<'a> {
    /// Valid for every field type. For a GEO field, the format is `longitude,latitude`.
    Text(Cow<'a, [u8]>),
    /// Valid only for a NUMERIC field.
    Number(f64),
    /// A vector or an empty array. It only records that the field is not missing.
    Present,
}

/// The forward and inverted indexes of one search index.
#[derive(Default)]
pub struct Postings {
    /// The IDs of all documents.
    all: DocSet,
    /// The forward index: the encoded record of each document.
    records: DenseMap<Box<[u8]>>,
    /// The terms of all TEXT fields.
    terms: TermDictionary,
    /// One column for each field, in the order of the schema.
    columns: Vec<Column>,
    /// The languages of all documents that were ever indexed. Removals do not clear a language.
    languages: Languages,
    default_score: f32,
    totals: Totals,
}

/// The inverted index of one field. TEXT fields share [`Postings::terms`] instead of having their
/// own.
struct Column {
    values: Values,
    /// The documents that have the field. `None` unless the field has INDEXMISSING.
    present: Option<DocSet>,
}

enum Values {
    Text(TextField),
    Tags(Box<TermDictionary>),
    Numbers(NumericIndex),
    Geo(NumericIndex),
    Unindexed,
}

#[derive(Clone, Copy)]
pub struct TextField {
    pub weight: f64,
    pub is_stemmed: bool,
    pub is_phonetic: bool,
}

/// Sums over all records.
#[derive(Default)]
struct Totals {
    length: i128,
    record_bytes: isize,
    /// The number of documents whose score differs from the default.
    custom_scores: isize,
}

/// Statistics for FT.INFO. The sizes are estimates.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PostingsStats {
    /// The number of distinct terms in TEXT fields.
    pub terms: usize,
    /// The number of postings: pairs of a document and one of its terms, tags, numbers or
    /// coordinates.
    pub records: usize,
    pub inverted_bytes: usize,
    pub forward_bytes: usize,
}

impl Postings {
    pub fn new(definition: &IndexDefinition) -> Postings {
        let mut postings = Postings { default_score: definition.score as f32, ..Self::default() };
        postings.grow(definition);
        postings
    }

    /// Adds the fields that have been appended to the definition. Existing documents lack these
    /// fields until they are set again.
    pub fn grow(&mut self, definition: &IndexDefinition) {
        self.columns.extend(definition.fields[self.columns.len()..].iter().map(Column::new));
    }

    /// Adds or replaces a document, and returns true if that changed the index. If a value is
    /// invalid for its field, this removes the document and fails.
    pub fn set(
        &mut self,
        definition: &IndexDefinition,
        id: DocId,
        content: &DocumentContent<'_>,
    ) -> Result<bool, Error> {
        assert_eq!(definition.fields.len(), self.columns.len(), "`grow` follows each new field");

        let new = match reader::read(self, definition, id, content) {
            Ok(record) => record,
            Err(error) => {
                self.remove(id);
                return Err(error);
            }
        };
        if self.records.get(id) == Some(&new) {
            return Ok(false);
        }

        let old = self.records.remove(id);
        self.update(id, old.as_deref().map(ForwardRecord), Some(ForwardRecord(&new)));
        self.records.insert(id, new);
        self.all.insert(id);
        Ok(true)
    }

    /// Does nothing if there is no such document.
    pub fn remove(&mut self, id: DocId) {
        if let Some(old) = self.records.remove(id) {
            self.update(id, Some(ForwardRecord(&old)), None);
            self.all.remove(id);
        }
    }

    /// Updates the inverted index and the totals for the differences between two versions of a
    /// record.
    fn update(
        &mut self,
        id: DocId,
        old: Option<ForwardRecord<'_>>,
        new: Option<ForwardRecord<'_>>,
    ) {
        let mut old_sections = old.into_iter().flat_map(ForwardRecord::sections).peekable();
        let mut new_sections = new.into_iter().flat_map(ForwardRecord::sections).peekable();
        let mut text_changed = false;
        for (field, column) in self.columns.iter_mut().enumerate() {
            let old = old_sections.next_if(|section| section.field == field);
            let new = new_sections.next_if(|section| section.field == field);
            if old != new {
                text_changed |= matches!(column.values, Values::Text(_));
                column.update(id, old, new);
            }
        }

        // All TEXT fields share one dictionary, so their terms are compared together.
        if text_changed {
            let old_terms = self.terms_of(old);
            let new_terms = self.terms_of(new);
            for_each_difference(old_terms, new_terms, &mut |term, is_added| {
                self.terms.set(term as TermId, id, is_added)
            });
        }

        // Subtract the old record from the totals, and add the new one.
        for (record, sign) in [(old, -1), (new, 1)] {
            let Some(record) = record else { continue };
            let header = record.header();
            self.languages |= header.language.bit();
            self.totals.length += sign as i128 * (f64::from(header.length) * LENGTH_SCALE) as i128;
            self.totals.record_bytes += sign * record.0.len().next_multiple_of(16) as isize;
            self.totals.custom_scores += sign * isize::from(header.score != self.default_score);
        }
    }

    fn terms_of(&self, record: Option<ForwardRecord<'_>>) -> Vec<u64> {
        let mut terms = Vec::new();
        for (section, _) in record.into_iter().flat_map(|record| self.texts(record)) {
            terms.reserve(section.len());
            terms.extend(section.terms().map(u64::from));
        }
        terms
    }

    pub fn all(&self) -> &DocSet {
        &self.all
    }

    pub fn record(&self, id: DocId) -> Option<ForwardRecord<'_>> {
        self.records.get(id).map(|bytes| ForwardRecord(bytes))
    }

    /// Returns a document's first value in `field`, which must be NUMERIC.
    pub fn number(&self, field: usize, id: DocId) -> Option<f64> {
        self.record(id)?.section(field)?.values().next().map(unpack_number)
    }

    pub fn terms(&self) -> &TermDictionary {
        &self.terms
    }

    pub fn tag_dictionary(&self, field: usize) -> Option<&TermDictionary> {
        match &self.columns[field].values {
            Values::Tags(tags) => Some(tags),
            _ => None,
        }
    }

    /// Returns the sorted index of a NUMERIC or GEO field.
    pub fn ordered(&self, field: usize) -> Option<&NumericIndex> {
        match &self.columns[field].values {
            Values::Numbers(keys) | Values::Geo(keys) => Some(keys),
            _ => None,
        }
    }

    /// Returns the documents that have a field, if the field has INDEXMISSING.
    pub fn present(&self, field: usize) -> Option<&DocSet> {
        self.columns[field].present.as_ref()
    }

    #[inline]
    pub fn text_field(&self, field: usize) -> Option<TextField> {
        match self.columns.get(field)?.values {
            Values::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Iterates over the indexed TEXT fields and their positions in the schema.
    pub fn text_fields(&self) -> impl Iterator<Item = (usize, TextField)> {
        (0..self.columns.len()).filter_map(|field| Some((field, self.text_field(field)?)))
    }

    /// Iterates over the sections of a record that belong to indexed TEXT fields.
    pub fn texts<'a>(
        &self,
        record: ForwardRecord<'a>,
    ) -> impl Iterator<Item = (FieldSection<'a>, TextField)> {
        record.sections().filter_map(|section| Some((section, self.text_field(section.field)?)))
    }

    /// Returns a superset of the languages of the current documents.
    pub fn languages(&self) -> Languages {
        self.languages
    }

    /// Returns the mean of [`RecordHeader::length`].
    pub fn mean_length(&self) -> f64 {
        self.totals.length as f64 / LENGTH_SCALE / self.all.len().max(1) as f64
    }

    /// Returns the sum of [`Self::length_of`] over all documents.
    pub fn total_length(&self) -> f64 {
        self.totals.length as f64 / LENGTH_SCALE
    }

    /// Returns the length of a document, rounded so that sums of lengths are exact.
    pub fn length_of(&self, id: DocId) -> f64 {
        let length = self.record(id).map_or(0.0, |record| record.header().length);
        (f64::from(length) * LENGTH_SCALE).trunc() / LENGTH_SCALE
    }

    /// Returns the default score, if all documents have it.
    pub fn common_score(&self) -> Option<f32> {
        (self.totals.custom_scores == 0).then_some(self.default_score)
    }

    /// Returns the size of all forward records, which is the data that queries search.
    pub fn record_bytes(&self) -> usize {
        self.totals.record_bytes as usize
    }

    pub fn stats(&self) -> PostingsStats {
        let (mut records, mut inverted_bytes) = self.terms.pairs_and_bytes();
        for column in &self.columns {
            let (pairs, bytes) = match &column.values {
                Values::Tags(tags) => tags.pairs_and_bytes(),
                Values::Numbers(keys) | Values::Geo(keys) => keys.pairs_and_bytes(),
                Values::Text(_) | Values::Unindexed => continue,
            };
            records += pairs;
            inverted_bytes += bytes;
        }

        let forward_bytes = self.record_bytes() + self.records.heap_bytes();
        PostingsStats { terms: self.terms.len(), records, inverted_bytes, forward_bytes }
    }
}

impl Column {
    fn new(field: &Field) -> Column {
        let is_stemmed = !field.flags.contains(FieldFlags::NOSTEM);
        let values = match field.kind {
            _ if field.flags.contains(FieldFlags::NOINDEX) => Values::Unindexed,
            FieldType::Text { weight, phonetic } => {
                Values::Text(TextField { weight, is_stemmed, is_phonetic: phonetic.is_some() })
            }
            FieldType::Tag { .. } => Values::Tags(Box::default()),
            FieldType::Numeric => Values::Numbers(NumericIndex::default()),
            FieldType::Geo => Values::Geo(NumericIndex::default()),
            FieldType::Vector(_) => Values::Unindexed,
        };
        let indexes_missing = field.flags.contains(FieldFlags::INDEXMISSING);
        Column { values, present: indexes_missing.then(DocSet::new) }
    }

    fn update(&mut self, id: DocId, old: Option<FieldSection<'_>>, new: Option<FieldSection<'_>>) {
        if let Some(present) = &mut self.present {
            match new {
                Some(_) => present.insert(id),
                None => present.remove(id),
            };
        }

        let set: &mut dyn FnMut(u64, bool) = match &mut self.values {
            Values::Tags(tags) => &mut |tag, is_added| tags.set(tag as TermId, id, is_added),
            Values::Numbers(keys) => {
                &mut |packed, is_added| keys.set(number_key(unpack_number(packed)), id, is_added)
            }
            Values::Geo(keys) => &mut |geohash, is_added| keys.set(geohash, id, is_added),
            Values::Text(_) | Values::Unindexed => return,
        };
        let values_of = |section: Option<FieldSection<'_>>| match section {
            Some(section) => section.values().collect(),
            None => Vec::new(),
        };
        for_each_difference(values_of(old), values_of(new), set);
    }
}

/// Calls `set(value, true)` for each value that is only in `new`, and then `set(value, false)` for
/// each one that is only in `old`.
fn for_each_difference(mut old: Vec<u64>, mut new: Vec<u64>, set: &mut dyn FnMut(u64, bool)) {
    for values in [&mut old, &mut new] {
        values.sort_unstable();
        values.dedup();
    }

    for (values, other_side, is_new) in [(&new, &old, true), (&old, &new, false)] {
        for &value in values.iter().filter(|value| other_side.binary_search(value).is_err()) {
            set(value, is_new);
        }
    }
}
