//! What the index keeps for each field of the schema, apart from the words of TEXT fields.
//!
//! Besides the inverted index, a field has a *column*, from which SORTBY and GROUPBY read the value
//! of a document without looking up its key. For a NUMERIC field, that is the first number. For a
//! TAG field, it is normally the document's only tag. If the text of the field differs from that
//! tag, because it has capitals or several tags, it is stored in a separate dictionary of *sort
//! texts*, and so is the text of a SORTABLE TEXT field. The remaining documents, such as those with
//! a very long text or a JSON array, are *not in the column*, and their values are read from their
//! keys.

use std::borrow::Cow;

use super::block::Occurrences;
use super::content::{FieldValues, number_of_key, texts};
use super::record::FieldSection;
use super::{TermDictionary, TermId};
use crate::compact::{Column, SortedPairs, varint};
use crate::schema::text::fold;
use crate::schema::{Field, FieldFlags, FieldType};
use crate::value::Value;
use crate::{DocId, DocSet};

/// Longer texts are not stored in a column.
const SORT_TEXT_BYTES_MAX: usize = 512;
/// The number of sort texts that a field without SORTABLE may have. That covers categories, by
/// which users group, without storing unique identifiers twice.
const UNSORTABLE_TEXTS_MAX: usize = if cfg!(test) { 8 } else { 1024 };

#[derive(Clone)]
pub struct FieldIndex {
    pub(super) inverted: Inverted,
    flags: FieldFlags,
    /// The documents that have the field. `None` unless the field has INDEXMISSING.
    pub(super) present: Option<DocSet>,
    /// The first value of each document: a tag ID, a number's key or a geohash.
    pub(super) first_values: Column,
    /// The documents that have further values in their forward record.
    pub(super) multi_valued: DocSet,
    /// `None` unless the field has a column of texts.
    pub(super) sort_texts: Option<Box<SortTexts>>,
    pub(super) not_in_column: DocSet,
}

#[derive(Clone)]
pub(super) enum Inverted {
    Tags {
        tags: Box<TermDictionary>,
        separator: Option<u8>,
    },
    /// Pairs of a number's key and a document.
    Numbers(SortedPairs),
    /// Pairs of a geohash and a document.
    Geo(SortedPairs),
    /// The field is not indexed, or elsewhere.
    None,
}

#[derive(Clone, Default)]
pub(super) struct SortTexts {
    pub dictionary: TermDictionary,
    /// The ID in `dictionary` for each document that has a sort text.
    pub ids: Column,
}

/// The value of a document in a column. Within a field, equal values have equal representations,
/// so they can be compared and hashed without looking at their texts.
#[derive(Clone, Copy, PartialEq)]
pub struct ColumnValue(pub u64);

impl ColumnValue {
    /// This is neither the key of a number, because NaN is never indexed, nor an ID.
    pub const MISSING: ColumnValue = ColumnValue(u64::MAX);
    /// In a column of texts, this bit tells the ID of a sort text from that of a tag.
    const SORT_TEXT: u64 = 1 << TermId::BITS;
}

/// The new contents of one field of a document. The default removes the field.
#[derive(Clone, Copy, Default)]
pub(super) struct FieldUpdate<'a> {
    pub values: FieldValues<'a>,
    /// For each value, its key if the field is NUMERIC or GEO.
    pub keys: &'a [Option<u64>],
    pub is_composite: bool,
}

/// Reading.
impl FieldIndex {
    pub(super) fn new(field: &Field) -> FieldIndex {
        let is_indexed = !field.flags.contains(FieldFlags::NOINDEX);
        let is_sortable = field.flags.contains(FieldFlags::SORTABLE);
        let inverted = match field.kind {
            FieldType::Tag { separator } if is_indexed => {
                Inverted::Tags { tags: Box::default(), separator }
            }
            FieldType::Numeric if is_indexed || is_sortable => {
                Inverted::Numbers(SortedPairs::default())
            }
            FieldType::Geo if is_indexed => Inverted::Geo(SortedPairs::default()),
            _ => Inverted::None,
        };
        let has_sort_texts = match field.kind {
            FieldType::Tag { .. } => is_indexed || is_sortable,
            FieldType::Text { .. } => is_sortable,
            _ => false,
        };

        FieldIndex {
            inverted,
            flags: field.flags,
            present: field.flags.contains(FieldFlags::INDEXMISSING).then(DocSet::new),
            first_values: Column::default(),
            multi_valued: DocSet::new(),
            sort_texts: has_sort_texts.then(Box::default),
            not_in_column: DocSet::new(),
        }
    }

    pub fn tags(&self) -> Option<&TermDictionary> {
        match &self.inverted {
            Inverted::Tags { tags, .. } => Some(tags),
            _ => None,
        }
    }

    /// Returns the pairs of a key and a document of a NUMERIC or GEO field.
    pub fn ordered(&self) -> Option<&SortedPairs> {
        match &self.inverted {
            Inverted::Numbers(pairs) | Inverted::Geo(pairs) => Some(pairs),
            _ => None,
        }
    }

    /// Returns the documents that have the field, if it has INDEXMISSING.
    pub fn present(&self) -> Option<&DocSet> {
        self.present.as_ref()
    }

    pub fn sort_texts(&self) -> Option<&TermDictionary> {
        self.sort_texts.as_ref().map(|texts| &texts.dictionary)
    }

    pub fn has_column(&self) -> bool {
        self.is_numeric() || self.sort_texts.is_some()
    }

    pub fn is_numeric(&self) -> bool {
        matches!(self.inverted, Inverted::Numbers(_))
    }

    /// Returns true if the column has its texts in lower case, as Redis does for a SORTABLE field.
    fn is_folded(&self) -> bool {
        self.flags.contains(FieldFlags::SORTABLE)
            && !self.flags.intersects(FieldFlags::UNF | FieldFlags::CASESENSITIVE)
    }

    pub fn not_in_column(&self) -> &DocSet {
        &self.not_in_column
    }

    /// Stores the value of each of `docs` in `values`. The documents must be in the column.
    pub fn gather(&self, docs: &[DocId], values: &mut [ColumnValue]) {
        values.fill(ColumnValue::MISSING);
        self.first_values.gather(docs, |nth, value| values[nth] = ColumnValue(value));
        if let Some(texts) = &self.sort_texts {
            texts
                .ids
                .gather(docs, |nth, id| values[nth] = ColumnValue(id | ColumnValue::SORT_TEXT));
        }
    }

    /// Returns the value by which a document is sorted and grouped. Returns `None` if the field has
    /// no column, or the document is not in it.
    pub fn read(&self, id: DocId) -> Option<Value> {
        if !self.has_column() || self.not_in_column.contains(id) {
            return None;
        }

        let mut value = [ColumnValue::MISSING];
        self.gather(&[id], &mut value);
        Some(self.resolve(value[0]))
    }

    /// Resolves a value that has just been read from the column.
    #[inline]
    pub fn resolve(&self, value: ColumnValue) -> Value {
        if value == ColumnValue::MISSING {
            return Value::Missing;
        }
        if self.is_numeric() {
            return Value::Number(number_of_key(value.0));
        }

        let is_tag = value.0 & ColumnValue::SORT_TEXT == 0;
        let dictionary = if is_tag { self.tags() } else { self.sort_texts() };
        Value::text(dictionary.expect("the value is from this field").term(value.0 as TermId).text)
    }

    /// Returns the number of postings, the memory of the inverted index and that of the column.
    pub(super) fn sizes(&self) -> (usize, usize, usize) {
        let (postings, inverted_bytes) = match &self.inverted {
            Inverted::Tags { tags, .. } => tags.postings_and_bytes(),
            Inverted::Numbers(pairs) | Inverted::Geo(pairs) => (pairs.len(), pairs.heap_bytes()),
            Inverted::None => (0, 0),
        };

        let mut column_bytes = self.first_values.heap_bytes();
        if let Some(texts) = &self.sort_texts {
            column_bytes += texts.dictionary.postings_and_bytes().1 + texts.ids.heap_bytes();
        }
        (postings, inverted_bytes, column_bytes)
    }
}

/// Writing.
impl FieldIndex {
    /// Replaces the field of a document. `old` is its section in the old record. The contents of
    /// the new section are appended to `section`. `values` is a reusable buffer.
    pub(super) fn update(
        &mut self,
        id: DocId,
        update: FieldUpdate<'_>,
        old: FieldSection<'_>,
        values: &mut Vec<u64>,
        section: &mut Vec<u8>,
    ) {
        if let Some(present) = &mut self.present {
            set_membership(present, id, !update.values.is_empty());
        }

        values.clear();
        if !matches!(self.inverted, Inverted::None) {
            values.extend(update.keys.iter().flatten());
            self.intern_tags(update.values, values);

            let old_values = self.first_values.get(id).into_iter().chain(old.values());
            if !old_values.clone().eq(values.iter().copied()) {
                self.apply_difference(id, old_values.collect(), values.clone());
                self.first_values.set(id, values.first().copied());
                set_membership(&mut self.multi_valued, id, values.len() > 1);
            }
            for &value in values.iter().skip(1) {
                varint::write(section, value);
            }
        }

        if self.has_column() {
            let is_in_column = self.update_sort_text(id, update, values);
            set_membership(&mut self.not_in_column, id, !is_in_column);
        }
    }

    /// Adds tags to a document that already has some, and appends them to `section`.
    pub(super) fn append_tags(&mut self, id: DocId, added: FieldValues<'_>, section: &mut Vec<u8>) {
        let mut tags = Vec::new();
        self.intern_tags(added, &mut tags);
        for tag in tags {
            self.set_posting(tag, id, true);
            varint::write(section, tag);
        }
    }

    /// Splits the values of a TAG field at its separator, and appends the ID of each tag to `out`.
    fn intern_tags(&mut self, values: FieldValues<'_>, out: &mut Vec<u64>) {
        let Inverted::Tags { tags, separator } = &mut self.inverted else { return };
        let keeps_case = self.flags.contains(FieldFlags::CASESENSITIVE);
        for text in texts(values) {
            for part in text.split(|&byte| Some(byte) == *separator) {
                let tag = if separator.is_some() { part.trim_ascii() } else { part };
                if !tag.is_empty() || self.flags.contains(FieldFlags::INDEXEMPTY) {
                    let tag = if keeps_case { tag.into() } else { fold(tag) };
                    out.push(tags.intern(&tag).into());
                }
            }
        }
    }

    /// Adds a document to the postings of the values that are only in `new`, and removes it from
    /// those that are only in `old`.
    fn apply_difference(&mut self, id: DocId, mut old: Vec<u64>, mut new: Vec<u64>) {
        for values in [&mut old, &mut new] {
            values.sort_unstable();
            values.dedup();
        }

        for (values, other_side, is_new) in [(&new, &old, true), (&old, &new, false)] {
            for &value in values.iter().filter(|value| other_side.binary_search(value).is_err()) {
                self.set_posting(value, id, is_new);
            }
        }
    }

    fn set_posting(&mut self, value: u64, id: DocId, has_value: bool) {
        match &mut self.inverted {
            Inverted::Tags { tags, .. } => {
                tags.set(value as TermId, id, has_value.then(Occurrences::default));
            }
            Inverted::Numbers(pairs) | Inverted::Geo(pairs) => {
                if has_value {
                    pairs.add((value, id.into()));
                } else {
                    let was_present = pairs.discard((value, id.into()));
                    debug_assert!(was_present);
                }
            }
            Inverted::None => unreachable!("such a field has no values"),
        }
    }

    /// Sets or removes the sort text of a document that has these `tags`. Returns true if the
    /// column now has the document's value.
    fn update_sort_text(&mut self, id: DocId, update: FieldUpdate<'_>, tags: &[u64]) -> bool {
        let mut is_in_column = !update.is_composite && update.values.len() <= 1;
        if self.sort_texts.is_none() {
            return is_in_column;
        }

        let mut wanted: Option<Cow<'_, [u8]>> = None;
        if is_in_column && let Some(text) = texts(update.values).next() {
            is_in_column = text.len() <= SORT_TEXT_BYTES_MAX;
            if is_in_column {
                wanted = Some(if self.is_folded() { fold(text) } else { text.into() });
            }
        }
        if let ([tag], Some(dictionary)) = (tags, self.tags()) {
            wanted.take_if(|text| dictionary.term(*tag as TermId).text == &text[..]);
        }

        let is_sortable = self.flags.contains(FieldFlags::SORTABLE);
        let SortTexts { dictionary, ids } = self.sort_texts.as_deref_mut().expect("checked above");
        let has_room = is_sortable || dictionary.len() < UNSORTABLE_TEXTS_MAX;
        let new = match &wanted {
            Some(text) if has_room => Some(dictionary.intern(text)),
            Some(text) => dictionary.find(text),
            None => None,
        };

        let old = ids.get(id).map(|term| term as TermId);
        if new != old {
            if let Some(term) = new {
                dictionary.set(term, id, Some(Occurrences::default()));
            }
            if let Some(term) = old {
                dictionary.set(term, id, None);
            }
            ids.set(id, new.map(u64::from));
        }
        is_in_column && wanted.is_some() == new.is_some()
    }
}

fn set_membership(set: &mut DocSet, id: DocId, is_member: bool) {
    if is_member {
        set.insert(id);
    } else {
        set.remove(id);
    }
}
