//! The inverted index, the forward index and the columns for all field types except VECTOR. This
//! module knows documents only by their IDs.
//!
//! The forward index lists the terms, tags, numbers and coordinates of each document, in its
//! [`ForwardRecord`] and in the columns. The inverted index maps each of these values back to the
//! documents that contain it. A write changes both in place, so it is visible at once and leaves no
//! garbage. Between calls, two invariants hold:
//!
//! - A document is in the posting list of a value if and only if the forward index has that value
//!   for it, and the posting has the same counts as the record.
//! - Every term in a dictionary occurs in at least one document. The IDs of removed terms are
//!   reused.
//!
//! | file | contents |
//! |---|---|
//! | `content.rs` | the values of a document before they are indexed, and their fingerprints |
//! | `record.rs` | the format of a forward record |
//! | `text.rs` | indexing the TEXT fields |
//! | `field.rs` | indexing the other fields, and the columns for sorting and grouping |
//! | `dictionary.rs` | terms or tags, and their stems |
//! | `lists.rs`, `block.rs` | the posting list of one term, and the encoding of its blocks |
//! | `saving.rs` | saving all of this in a snapshot, and checking it when it is loaded |

mod block;
mod content;
mod dictionary;
mod field;
mod lists;
mod record;
mod saving;
#[cfg(test)]
pub mod tests;
mod text;

use base::resp::Error;
pub use block::Posting;
pub use content::{DocumentContent, FieldValue, number_key, number_of_key};
use content::{Fingerprinter, Fingerprints};
pub use dictionary::{TermDictionary, TermId};
use field::FieldUpdate;
pub use field::{ColumnValue, FieldIndex};
pub use record::{DATA_BYTES_PER_RECORD_BYTE, FieldSection, ForwardRecord};
pub use saving::{PostingsLoader, PostingsSaver};
pub use text::TextField;
use text::TextIndex;

use crate::compact::{ByteTable, Column, varint};
use crate::schema::text::Languages;
use crate::schema::{IndexDefinition, Language};
use crate::{DocId, DocSet};

/// What a posting counts as data that queries search.
const POSTING_DATA_BYTES: usize = 4;

/// The forward and inverted indexes of one search index. A clone is cheap, and shares its memory
/// with the original until that changes.
#[derive(Clone)]
pub struct Postings {
    /// The IDs of all documents.
    all: DocSet,
    /// The encoded [`ForwardRecord`] of each document, which may be empty.
    records: ByteTable,
    text: TextIndex,
    /// In the order of the schema.
    fields: Vec<FieldIndex>,
    attributes: DocumentAttributes,
    fingerprinter: Fingerprinter,
}

/// What is stored about each document besides its values.
#[derive(Clone, Default)]
struct DocumentAttributes {
    default_score: f32,
    /// The bits of the scores that differ from the default, and their number.
    scores: Column,
    custom_scores: usize,
    default_language: Language,
    /// The languages that differ from the default.
    languages: Column,
    /// The languages of all documents that were ever indexed. Removals do not clear a language.
    seen_languages: Languages,
    text_fingerprints: Column,
    whole_fingerprints: Column,
}

impl DocumentAttributes {
    /// Returns `None` if there is no such document.
    fn fingerprints(&self, id: DocId) -> Option<Fingerprints> {
        let whole = self.whole_fingerprints.get(id)?;
        Some(Fingerprints { whole, text: self.text_fingerprints.get(id) })
    }

    /// `fingerprints` is `None` for a document that is being removed.
    fn set(
        &mut self,
        id: DocId,
        score: f32,
        language: Language,
        fingerprints: Option<Fingerprints>,
    ) {
        let custom_score = Some(score).filter(|&score| score != self.default_score);
        self.custom_scores += usize::from(custom_score.is_some());
        self.custom_scores -= usize::from(self.scores.get(id).is_some());
        self.scores.set(id, custom_score.map(|score| score.to_bits().into()));

        let custom_language = Some(language).filter(|&language| language != self.default_language);
        self.languages.set(id, custom_language.map(|language| language.0.into()));
        self.seen_languages |= language.bit();

        self.text_fingerprints.set(id, fingerprints.and_then(|sums| sums.text));
        self.whole_fingerprints.set(id, fingerprints.map(|sums| sums.whole));
    }

    fn heap_bytes(&self) -> usize {
        let fingerprints = [&self.text_fingerprints, &self.whole_fingerprints];
        [&self.scores, &self.languages]
            .into_iter()
            .chain(fingerprints)
            .map(Column::heap_bytes)
            .sum()
    }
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
    pub column_bytes: usize,
}

/// Writing.
impl Postings {
    pub fn new(definition: &IndexDefinition) -> Postings {
        // The seed is saved in snapshots, so it must not reveal the seed of the process.
        Postings::with_seed(definition, base::hash::hash(b"search fingerprints"))
    }

    fn with_seed(definition: &IndexDefinition, seed: u64) -> Postings {
        let mut postings = Postings {
            all: DocSet::new(),
            records: ByteTable::default(),
            text: TextIndex::new(seed),
            fields: Vec::new(),
            attributes: DocumentAttributes {
                default_score: definition.score as f32,
                default_language: definition.language,
                seen_languages: definition.language.bit(),
                ..DocumentAttributes::default()
            },
            fingerprinter: Fingerprinter { seed },
        };
        postings.grow(definition);
        postings
    }

    /// Adds the fields that have been appended to the definition. Existing documents lack these
    /// fields until they are set again.
    pub fn grow(&mut self, definition: &IndexDefinition) {
        for (position, field) in definition.fields.iter().enumerate().skip(self.fields.len()) {
            self.fields.push(FieldIndex::new(field));
            self.text.add_field(position, field);
        }
    }

    /// Adds or replaces a document. Returns false if it is already indexed with this content. If a
    /// value is invalid for its field, this removes the document and fails.
    pub fn set(
        &mut self,
        definition: &IndexDefinition,
        id: DocId,
        content: &DocumentContent<'_>,
    ) -> Result<bool, Error> {
        assert_eq!(definition.fields.len(), self.fields.len(), "`grow` follows each new field");
        assert!(content.values.is_sorted_by_key(|&(field, _)| field));

        let language = content.language.unwrap_or(definition.language);
        let is_text = |field| self.text.field(field).is_some();
        let languages = (language, self.text.stem_languages(language));
        let fingerprints = self.fingerprinter.of_document(content, languages, is_text);
        if self.attributes.whole_fingerprints.get(id) == Some(fingerprints.whole) {
            return Ok(false);
        }

        // Validate all values before modifying anything.
        let mut keys = Vec::with_capacity(content.values.len());
        for (field, value) in &content.values {
            match content::parse_key(&definition.fields[*field], value) {
                Ok(key) => keys.push(key),
                Err(error) => {
                    self.remove(id);
                    return Err(error);
                }
            }
        }

        let old_text = self.attributes.text_fingerprints.get(id);
        let is_same_text = old_text.is_some() && old_text == fingerprints.text;
        let record = self.update_fields(definition, id, content, &keys, is_same_text);
        if !is_same_text {
            self.text.update(
                id,
                ForwardRecord(self.records.get(id)),
                ForwardRecord(&record),
                language,
            );
        }
        self.records.set(id, &record);
        self.attributes.set(id, content.score as f32, language, Some(fingerprints));
        self.all.insert(id);
        Ok(true)
    }

    /// Updates each [`FieldIndex`], and returns the new record of the document. `keys` has the
    /// result of [`content::parse_key`] for each value.
    fn update_fields(
        &mut self,
        definition: &IndexDefinition,
        id: DocId,
        content: &DocumentContent<'_>,
        keys: &[Option<u64>],
        is_same_text: bool,
    ) -> Vec<u8> {
        let mut old_record = ForwardRecord(self.records.get(id));
        let mut record = Vec::new();
        let mut section = Vec::with_capacity(256);
        let mut buffer = Vec::new();
        let mut start = 0;
        for (position, field) in self.fields.iter_mut().enumerate() {
            let count =
                content.values[start..].iter().take_while(|value| value.0 == position).count();
            let update = FieldUpdate {
                values: &content.values[start..start + count],
                keys: &keys[start..start + count],
                is_composite: content.composite_fields.binary_search(&position).is_ok(),
            };
            start += count;

            let old = old_record.take_section(position);
            section.clear();
            field.update(id, update, old, &mut buffer, &mut section);
            match self.text.field(position) {
                Some(_) if is_same_text => section.extend_from_slice(old.contents),
                Some(&text) => {
                    self.text.tokenize(text, update.values, &definition.stop_words, &mut section);
                }
                None => {}
            }
            record::write_section(&mut record, position, &section);
        }
        record
    }

    /// Does nothing if there is no such document.
    pub fn remove(&mut self, id: DocId) {
        if !self.all.remove(id) {
            return;
        }

        let old = ForwardRecord(self.records.get(id));
        let mut rest = old;
        for (position, field) in self.fields.iter_mut().enumerate() {
            let section = rest.take_section(position);
            field.update(id, FieldUpdate::default(), section, &mut Vec::new(), &mut Vec::new());
        }

        let DocumentAttributes { default_score, default_language, .. } = self.attributes;
        self.text.update(id, old, ForwardRecord(&[]), default_language);
        self.records.set(id, &[]);
        self.attributes.set(id, default_score, default_language, None);
    }

    /// Appends text values to a TEXT or TAG field of a document, without visiting its earlier
    /// values. `values` must all belong to that field. The result equals that of [`Self::set`] with
    /// the whole content.
    ///
    /// Returns false, and changes nothing, unless the field already has several values and the new
    /// ones are text. The caller must then use [`Self::set`].
    pub fn append(
        &mut self,
        definition: &IndexDefinition,
        id: DocId,
        values: &[(usize, FieldValue<'_>)],
    ) -> bool {
        let Some(&(position, _)) = values.first() else { return false };
        assert!(values.iter().all(|value| value.0 == position), "the values are of one field");

        let old = ForwardRecord(self.records.get(id));
        let text_field = self.text.field(position).copied();
        let field = &mut self.fields[position];
        let earlier_values = match text_field {
            Some(_) => 1 + old.section(position).count().1,
            None if field.tags().is_some() && field.multi_valued.contains(id) => 2,
            None => 0,
        };
        // With several values, the field is composite and not in the column, and that stays so.
        let is_in_column = field.has_column() && !field.not_in_column.contains(id);
        if earlier_values < 2 || is_in_column || content::texts(values).count() < values.len() {
            return false;
        }

        let mut added = Vec::new();
        match text_field {
            Some(text) => {
                added.push(record::SEPARATOR);
                self.text.tokenize(text, values, &definition.stop_words, &mut added);
            }
            None => field.append_tags(id, values, &mut added),
        }

        let (length, contents) = old.locate(position).expect("the field has several values");
        self.records.splice(id, contents.end..contents.end, &added);
        self.records.splice(id, length, &varint::encode((contents.len() + added.len()) as u64));

        let language = self.language(id);
        if text_field.is_some() {
            let added = FieldSection { field: position, contents: &added };
            self.text.append(id, added, ForwardRecord(self.records.get(id)), language);
        }

        let mut sums = self.attributes.fingerprints(id).expect("the document exists");
        self.fingerprinter.add_values(&mut sums, values, text_field.is_some(), earlier_values);
        self.attributes.set(id, self.score(id), language, Some(sums));
        true
    }
}

/// Reading.
impl Postings {
    pub fn all(&self) -> &DocSet {
        &self.all
    }

    /// Returns an empty record if there is no such document.
    #[inline]
    pub fn record(&self, id: DocId) -> ForwardRecord<'_> {
        ForwardRecord(self.records.get(id))
    }

    /// Starts loading the records of documents into the CPU cache.
    pub fn prefetch_records(&self, docs: &[DocId]) {
        self.records.prefetch(docs.iter().copied());
    }

    /// `position` is that of a field in the schema.
    #[inline]
    pub fn field(&self, position: usize) -> &FieldIndex {
        &self.fields[position]
    }

    /// Returns true if some value of a TAG, NUMERIC or GEO field of a document satisfies `test`,
    /// which gets a tag ID, a number's key or a geohash.
    #[inline]
    pub fn has_value(&self, position: usize, id: DocId, mut test: impl FnMut(u64) -> bool) -> bool {
        let field = &self.fields[position];
        let Some(first) = field.first_values.get(id) else { return false };
        if test(first) {
            return true;
        }

        !field.multi_valued.is_empty()
            && field.multi_valued.contains(id)
            && self.record(id).section(position).values().any(test)
    }

    /// Returns true if some document has several values in a TAG, NUMERIC or GEO field.
    pub fn has_multiple_values(&self) -> bool {
        self.fields.iter().any(|field| !field.multi_valued.is_empty())
    }

    /// Returns a document's first value in `field`, which must be NUMERIC.
    pub fn number(&self, field: usize, id: DocId) -> Option<f64> {
        self.fields[field].first_values.get(id).map(number_of_key)
    }

    /// Returns the dictionary of all TEXT fields.
    pub fn terms(&self) -> &TermDictionary {
        &self.text.terms
    }

    /// Returns the indexed TEXT fields, by their ordinals.
    pub fn text_fields(&self) -> &[TextField] {
        &self.text.fields
    }

    /// Iterates over the sections of a document's record that belong to indexed TEXT fields.
    #[inline]
    pub fn texts(&self, id: DocId) -> impl Iterator<Item = (FieldSection<'_>, &TextField)> {
        self.text.sections(self.record(id))
    }

    /// Returns the number of words in a document, each weighted by its field.
    #[inline]
    pub fn length(&self, id: DocId) -> f32 {
        self.text.length(id)
    }

    /// Returns the [`Self::length`] of each document.
    pub fn lengths(&self, docs: &[DocId]) -> Vec<f32> {
        self.text.lengths(docs)
    }

    /// Returns the weighted frequency of the most frequent term in a document.
    pub fn top_frequency(&self, id: DocId) -> f32 {
        self.text.top_frequency(id)
    }

    /// Returns a document's own score, from SCORE or SCORE_FIELD.
    #[inline]
    pub fn score(&self, id: DocId) -> f32 {
        let bits = self.attributes.scores.get(id);
        bits.map_or(self.attributes.default_score, |bits| f32::from_bits(bits as u32))
    }

    #[inline]
    pub fn language(&self, id: DocId) -> Language {
        let number = self.attributes.languages.get(id);
        number.map_or(self.attributes.default_language, |number| Language(number as u8))
    }

    /// Returns the sum of [`Self::length`] over all documents.
    pub fn total_length(&self) -> f64 {
        self.text.total_length()
    }

    /// Returns the mean of [`Self::length`].
    pub fn mean_length(&self) -> f64 {
        self.total_length() / self.all.len().max(1) as f64
    }

    /// Returns the default language, if no document has ever had another one.
    pub fn common_language(&self) -> Option<Language> {
        let DocumentAttributes { default_language, seen_languages, .. } = self.attributes;
        (seen_languages == default_language.bit()).then_some(default_language)
    }

    /// Returns a number that is greater than all document IDs.
    pub fn id_end(&self) -> usize {
        self.all.max().map_or(0, |id| id as usize + 1)
    }

    /// Returns the length of a document, rounded so that sums of lengths are exact.
    pub fn summed_length(&self, id: DocId) -> f64 {
        self.text.summed_length(id)
    }

    /// Returns the default score, if all documents have it.
    pub fn common_score(&self) -> Option<f32> {
        (self.attributes.custom_scores == 0).then_some(self.attributes.default_score)
    }

    /// Returns the size of the data that queries search.
    pub fn data_bytes(&self) -> usize {
        self.records.heap_bytes() + self.stats().records * POSTING_DATA_BYTES
    }

    pub fn stats(&self) -> PostingsStats {
        let (records, inverted_bytes) = self.text.terms.postings_and_bytes();
        let attribute_bytes = self.text.column_bytes() + self.attributes.heap_bytes();
        let mut stats = PostingsStats {
            terms: self.text.terms.len(),
            records,
            inverted_bytes,
            forward_bytes: self.records.heap_bytes() + attribute_bytes,
            column_bytes: 0,
        };

        for field in &self.fields {
            let (records, inverted_bytes, column_bytes) = field.sizes();
            stats.records += records;
            stats.inverted_bytes += inverted_bytes;
            stats.column_bytes += column_bytes;
        }
        stats
    }
}
