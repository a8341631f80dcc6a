//! The content of an index, apart from its vectors. Knows documents only by their numbers.
//!
//! Each document has a *record* of its terms, tags, numbers and places: the forward index. The
//! postings lead from these values back to the documents. Between two calls:
//! - A document is in the postings of a value exactly if its record has the value.
//! - Each term of a dictionary has a document. The number of a removed term is used again.
//!
//! The files:
//! - `record`: the format of a record. `reader`: makes a record from a document's content.
//! - `dictionary`: terms or tags, and stems. `docs`: the documents of one term.
//! - `ordered`: numbers and geohashes. `slots`: an array that frees its unused parts.

mod dictionary;
mod docs;
mod ordered;
mod reader;
mod record;
mod slots;
#[cfg(test)]
pub mod tests;

use std::borrow::Cow;

use base::resp::Error;
pub use dictionary::{Dictionary, TermId};
pub use docs::Docs;
pub use ordered::{Ordered, number_key};
pub use record::{Header, Record, Section, unpack_number};
pub use slots::Slots;

use crate::schema::text::Languages;
use crate::schema::{Definition, Field, FieldFlags, Kind, Language};
use crate::{DocId, DocSet};

/// The sum of the lengths is an integer in this fraction of a word, so that it does not drift.
const LENGTH_SCALE: f64 = 65536.0;

/// What a key gives to its index.
#[derive(Clone, Debug)]
pub struct Content<'a> {
    pub score: f64,
    /// `None` is the language of the index.
    pub language: Option<Language>,
    /// Ordered by the position of the field. A field may have several values, or none.
    pub values: Vec<(usize, Input<'a>)>,
}

#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Fits each kind of field. A place is `longitude,latitude`.
    Text(Cow<'a, [u8]>),
    /// Fits only a NUMERIC field.
    Number(f64),
    /// A vector or an empty array. Only says that the field is not missing.
    Present,
}

#[derive(Default)]
pub struct Postings {
    all: DocSet,
    records: Slots<Box<[u8]>>,
    /// The terms of all TEXT fields.
    terms: Dictionary,
    columns: Vec<Column>,
    /// The languages of all documents that the index has ever had.
    languages: Languages,
    default_score: f32,
    totals: Totals,
}

/// The postings of one field.
struct Column {
    values: Values,
    /// The documents that have the field. `None` unless the field has INDEXMISSING.
    present: Option<DocSet>,
}

enum Values {
    Text(TextField),
    Tags(Box<Dictionary>),
    Numbers(Ordered),
    Places(Ordered),
    Unindexed,
}

#[derive(Clone, Copy)]
pub struct TextField {
    pub weight: f64,
    pub is_stemmed: bool,
}

/// Sums over all records.
#[derive(Default)]
struct Totals {
    length: i128,
    record_bytes: isize,
    /// The documents whose score is not the default.
    own_scores: isize,
}

/// Figures for FT.INFO. The bytes are estimates.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Stats {
    /// The different terms in TEXT fields.
    pub terms: usize,
    /// The pairs of a document and one of its terms, tags, numbers or places.
    pub records: usize,
    pub inverted_bytes: usize,
    pub forward_bytes: usize,
}

impl Postings {
    pub fn new(definition: &Definition) -> Postings {
        let mut postings = Postings { default_score: definition.score as f32, ..Self::default() };
        postings.grow(definition);
        postings
    }

    /// Adds the new fields of the definition. A document lacks them until it is set again.
    pub fn grow(&mut self, definition: &Definition) {
        self.columns.extend(definition.fields[self.columns.len()..].iter().map(Column::new));
    }

    /// Adds or replaces a document, and returns whether the index has changed. If a value does not
    /// fit its field, the call fails and removes the document.
    pub fn set(
        &mut self,
        definition: &Definition,
        id: DocId,
        content: &Content<'_>,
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
        self.update(id, old.as_deref().map(Record), Some(Record(&new)));
        self.records.insert(id, new);
        self.all.insert(id);
        Ok(true)
    }

    /// Does nothing if there is no such document.
    pub fn remove(&mut self, id: DocId) {
        if let Some(old) = self.records.remove(id) {
            self.update(id, Some(Record(&old)), None);
            self.all.remove(id);
        }
    }

    /// Changes the postings where two records differ.
    fn update(&mut self, id: DocId, old: Option<Record<'_>>, new: Option<Record<'_>>) {
        let mut sections = [old, new].map(|r| r.into_iter().flat_map(Record::sections).peekable());
        let mut has_other_text = false;
        for (field, column) in self.columns.iter_mut().enumerate() {
            let [old, new] = sections.each_mut().map(|rest| rest.next_if(|s| s.field == field));
            if old != new {
                has_other_text |= matches!(column.values, Values::Text(_));
                column.update(id, old, new);
            }
        }
        if has_other_text {
            let (old, new) = (self.terms_of(old), self.terms_of(new));
            differences(old, new, &mut |term, has| self.terms.set(term as TermId, id, has));
        }
        for (record, sign) in [(old, -1), (new, 1)] {
            let Some(record) = record else { continue };
            let header = record.header();
            self.languages |= header.language.bit();
            self.totals.length += sign as i128 * (f64::from(header.length) * LENGTH_SCALE) as i128;
            self.totals.record_bytes += sign * record.0.len().next_multiple_of(16) as isize;
            self.totals.own_scores += sign * isize::from(header.score != self.default_score);
        }
    }

    fn terms_of(&self, record: Option<Record<'_>>) -> Vec<u64> {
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

    pub fn record(&self, id: DocId) -> Option<Record<'_>> {
        self.records.get(id).map(|bytes| Record(bytes))
    }

    /// Returns a document's first value in `field`, which must be NUMERIC.
    pub fn number(&self, field: usize, id: DocId) -> Option<f64> {
        self.record(id)?.section(field)?.values().next().map(unpack_number)
    }

    pub fn terms(&self) -> &Dictionary {
        &self.terms
    }

    pub fn tag_dictionary(&self, field: usize) -> Option<&Dictionary> {
        match &self.columns[field].values {
            Values::Tags(tags) => Some(tags),
            _ => None,
        }
    }

    pub fn ordered(&self, field: usize) -> Option<&Ordered> {
        match &self.columns[field].values {
            Values::Numbers(keys) | Values::Places(keys) => Some(keys),
            _ => None,
        }
    }

    /// Returns the documents that have a field, if the field has INDEXMISSING.
    pub fn present(&self, field: usize) -> Option<&DocSet> {
        self.columns[field].present.as_ref()
    }

    #[inline]
    fn text_field(&self, field: usize) -> Option<TextField> {
        match self.columns.get(field)?.values {
            Values::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Yields the TEXT fields that are indexed, with their positions.
    pub fn text_fields(&self) -> impl Iterator<Item = (usize, TextField)> {
        (0..self.columns.len()).filter_map(|field| Some((field, self.text_field(field)?)))
    }

    /// Yields the sections of a record that have terms.
    pub fn texts<'a>(&self, record: Record<'a>) -> impl Iterator<Item = (Section<'a>, TextField)> {
        record.sections().filter_map(|section| Some((section, self.text_field(section.field)?)))
    }

    /// Returns at least the languages of all documents.
    pub fn languages(&self) -> Languages {
        self.languages
    }

    /// Returns the mean of [`Header::length`].
    pub fn mean_length(&self) -> f64 {
        self.totals.length as f64 / LENGTH_SCALE / self.all.len().max(1) as f64
    }

    /// Returns the default score, if all documents have it.
    pub fn common_score(&self) -> Option<f32> {
        (self.totals.own_scores == 0).then_some(self.default_score)
    }

    pub fn stats(&self) -> Stats {
        let (mut records, mut inverted_bytes) = self.terms.pairs_and_bytes();
        for column in &self.columns {
            let (pairs, bytes) = match &column.values {
                Values::Tags(tags) => tags.pairs_and_bytes(),
                Values::Numbers(keys) | Values::Places(keys) => keys.pairs_and_bytes(),
                Values::Text(_) | Values::Unindexed => continue,
            };
            records += pairs;
            inverted_bytes += bytes;
        }
        let forward_bytes = self.totals.record_bytes as usize + self.records.heap_bytes();
        Stats { terms: self.terms.len(), records, inverted_bytes, forward_bytes }
    }
}

impl Column {
    fn new(field: &Field) -> Column {
        let is_stemmed = !field.flags.contains(FieldFlags::NOSTEM);
        let values = match field.kind {
            _ if field.flags.contains(FieldFlags::NOINDEX) => Values::Unindexed,
            Kind::Text { weight } => Values::Text(TextField { weight, is_stemmed }),
            Kind::Tag { .. } => Values::Tags(Box::default()),
            Kind::Numeric => Values::Numbers(Ordered::default()),
            Kind::Geo => Values::Places(Ordered::default()),
            Kind::Vector(_) => Values::Unindexed,
        };
        Column { values, present: field.flags.contains(FieldFlags::INDEXMISSING).then(DocSet::new) }
    }

    fn update(&mut self, id: DocId, old: Option<Section<'_>>, new: Option<Section<'_>>) {
        if let Some(present) = &mut self.present {
            match new {
                Some(_) => present.insert(id),
                None => present.remove(id),
            };
        }
        let set: &mut dyn FnMut(u64, bool) = match &mut self.values {
            Values::Tags(tags) => &mut |tag, has| tags.set(tag as TermId, id, has),
            Values::Numbers(keys) => &mut |n, has| keys.set(number_key(unpack_number(n)), id, has),
            Values::Places(keys) => &mut |geohash, has| keys.set(geohash, id, has),
            Values::Text(_) | Values::Unindexed => return,
        };
        let [old, new] = [old, new].map(|s| s.map_or_else(Vec::new, |s| s.values().collect()));
        differences(old, new, set);
    }
}

/// Calls `set` once for each value that only one list has, with true if that list is `new`.
fn differences(mut old: Vec<u64>, mut new: Vec<u64>, set: &mut dyn FnMut(u64, bool)) {
    for values in [&mut old, &mut new] {
        values.sort_unstable();
        values.dedup();
    }
    for (values, others, is_new) in [(&new, &old, true), (&old, &new, false)] {
        for &value in values.iter().filter(|value| others.binary_search(value).is_err()) {
            set(value, is_new);
        }
    }
}
