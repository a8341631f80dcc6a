//! The inverted index of the TEXT fields, which share one dictionary, and the statistics by which
//! documents are scored.

use arrayvec::ArrayVec;

use super::block::Occurrences;
use super::content::{FieldValues, texts};
use super::record::{self, FieldSection, ForwardRecord};
use super::{TermDictionary, TermId};
use crate::DocId;
use crate::compact::{Column, PREFETCHED_STRINGS};
use crate::schema::text::{self, Languages};
use crate::schema::{Field, FieldFlags, FieldType, Language, StopWords};

/// The total length of all documents is kept in fixed point with this scale, because a
/// floating-point sum would drift as documents are added and removed.
const LENGTH_SCALE: f64 = 65536.0;
/// Prefetching the terms of a longer document would evict the first ones before they are used.
const PREFETCHED_BATCHES_MAX: usize = 32;

/// An indexed TEXT field.
#[derive(Clone, Copy)]
pub struct TextField {
    /// The position in the schema.
    pub position: usize,
    /// The position among the indexed TEXT fields, by which postings refer to the field.
    pub ordinal: usize,
    pub weight: f64,
    is_stemmed: bool,
    is_phonetic: bool,
    indexes_empty: bool,
}

impl TextField {
    /// Returns the languages in which the words of this field are stemmed, in a document that has
    /// the given language.
    #[inline]
    pub fn stem_languages(&self, language: Language) -> Languages {
        let natural = if self.is_stemmed { language.bit() } else { 0 };
        if self.is_phonetic { natural | Language::PHONETIC.bit() } else { natural }
    }
}

/// One occurrence of a term in a field. The order is by term, and then by field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Word(u64);

impl Word {
    fn new(term: TermId, field: &TextField) -> Word {
        Word((u64::from(term) << 32) | field.ordinal as u64)
    }

    fn term(self) -> TermId {
        (self.0 >> 32) as TermId
    }

    fn field_ordinal(self) -> usize {
        self.0 as u32 as usize
    }
}

/// Groups sorted words by their term.
fn by_term(words: &[Word]) -> impl Iterator<Item = &[Word]> {
    words.chunk_by(|a, b| a.term() == b.term())
}

/// Collects the terms of a text, so that they can be looked up together.
#[derive(Default)]
struct TermBatch {
    bytes: Vec<u8>,
    /// The offset at which each term ends.
    ends: ArrayVec<usize, PREFETCHED_STRINGS>,
}

impl TermBatch {
    fn push(&mut self, term: &[u8]) {
        const TYPICAL_TERM_BYTES: usize = 8;

        if self.ends.is_empty() {
            self.bytes.reserve(PREFETCHED_STRINGS * TYPICAL_TERM_BYTES);
        }
        self.bytes.extend_from_slice(term);
        self.ends.push(self.bytes.len());
    }

    /// Moves the terms to the contents of a section.
    fn flush(&mut self, terms: &mut TermDictionary, out: &mut Vec<u8>) {
        let mut texts = ArrayVec::<&[u8], PREFETCHED_STRINGS>::new();
        let mut start = 0;
        for end in self.ends.drain(..) {
            texts.push(&self.bytes[start..end]);
            start = end;
        }

        for term in terms.intern_all(&texts) {
            record::write_word(out, term);
        }
        drop(texts);
        self.bytes.clear();
    }
}

#[derive(Clone)]
pub(super) struct TextIndex {
    pub terms: TermDictionary,
    /// In the order of the schema.
    pub fields: Vec<TextField>,
    /// The bits of each document's length as an `f32`, unless it is 0.
    lengths: Column,
    /// The same for the frequency of its most frequent term.
    top_frequencies: Column,
    total_length: i128,
}

impl TextIndex {
    pub fn new(seed: u64) -> TextIndex {
        TextIndex {
            terms: TermDictionary::for_text(seed),
            fields: Vec::new(),
            lengths: Column::default(),
            top_frequencies: Column::default(),
            total_length: 0,
        }
    }

    /// Registers a field of the schema, if it is an indexed TEXT field.
    pub fn add_field(&mut self, position: usize, field: &Field) {
        let FieldType::Text { weight, phonetic } = &field.kind else { return };
        if field.flags.contains(FieldFlags::NOINDEX) {
            return;
        }

        self.fields.push(TextField {
            position,
            ordinal: self.fields.len(),
            weight: *weight,
            is_stemmed: !field.flags.contains(FieldFlags::NOSTEM),
            is_phonetic: phonetic.is_some(),
            indexes_empty: field.flags.contains(FieldFlags::INDEXEMPTY),
        });
    }

    #[inline]
    pub fn field(&self, position: usize) -> Option<&TextField> {
        let ordinal = self.fields.binary_search_by_key(&position, |field| field.position).ok()?;
        Some(&self.fields[ordinal])
    }

    /// Iterates over the sections of a record that belong to TEXT fields.
    #[inline]
    pub fn sections<'a>(
        &'a self,
        record: ForwardRecord<'a>,
    ) -> impl Iterator<Item = (FieldSection<'a>, &'a TextField)> {
        record.sections().filter_map(|section| Some((section, self.field(section.field)?)))
    }

    #[inline]
    pub fn length(&self, id: DocId) -> f32 {
        f32::from_bits(self.lengths.get(id).unwrap_or(0) as u32)
    }

    pub fn lengths(&self, docs: &[DocId]) -> Vec<f32> {
        let mut lengths = vec![0.0; docs.len()];
        self.lengths.gather(docs, |nth, bits| lengths[nth] = f32::from_bits(bits as u32));
        lengths
    }

    pub fn top_frequency(&self, id: DocId) -> f32 {
        f32::from_bits(self.top_frequencies.get(id).unwrap_or(0) as u32)
    }

    pub fn summed_length(&self, id: DocId) -> f64 {
        (f64::from(self.length(id)) * LENGTH_SCALE).trunc() / LENGTH_SCALE
    }

    pub fn total_length(&self) -> f64 {
        self.total_length as f64 / LENGTH_SCALE
    }

    pub fn column_bytes(&self) -> usize {
        self.lengths.heap_bytes() + self.top_frequencies.heap_bytes()
    }

    /// Appends the words of `values` to the contents of a section. New terms are added to the
    /// dictionary, so the caller must go on to [`Self::update`] or [`Self::append`].
    pub fn tokenize(
        &mut self,
        field: TextField,
        values: FieldValues<'_>,
        stop_words: &StopWords,
        out: &mut Vec<u8>,
    ) {
        let mut batch = TermBatch::default();
        for (nth, value) in texts(values).enumerate() {
            if nth > 0 {
                out.push(record::SEPARATOR);
            }
            if value.is_empty() && field.indexes_empty {
                batch.push(b"");
            }
            text::for_each_term(value, |term| {
                if !stop_words.contains(term) {
                    batch.push(term);
                }
                if batch.ends.len() == PREFETCHED_STRINGS {
                    batch.flush(&mut self.terms, out);
                }
            });
            batch.flush(&mut self.terms, out);
        }
    }

    /// Applies the differences between two versions of a document's record.
    pub fn update(
        &mut self,
        id: DocId,
        old: ForwardRecord<'_>,
        new: ForwardRecord<'_>,
        language: Language,
    ) {
        let old_words = sorted_words(self.sections(old));
        let new_words = sorted_words(self.sections(new));

        let mut old_terms = by_term(&old_words).peekable();
        let mut counts = Vec::new();
        let mut buffer = Vec::new();
        let languages = self.stem_languages(language);
        let mut top_frequency: f32 = 0.0;
        for batch in old_words.chunks(PREFETCHED_STRINGS).take(PREFETCHED_BATCHES_MAX) {
            self.terms.texts().prefetch(batch.iter().map(|word| word.term()));
        }
        for words in by_term(&new_words) {
            let term = words[0].term();
            while let Some(removed) = old_terms.next_if(|old| old[0].term() < term) {
                self.terms.set(removed[0].term(), id, None);
            }

            count_by_field(words, &mut counts);
            top_frequency = top_frequency.max(self.frequency(&counts));
            self.terms.add_stems(term, languages);
            if old_terms.next_if(|old| old[0].term() == term) != Some(words) {
                self.terms.set(term, id, Some(Occurrences::encode(&counts, &mut buffer)));
            }
        }
        for removed in old_terms {
            self.terms.set(removed[0].term(), id, None);
        }

        self.set_statistics(id, self.length_of(new), top_frequency);
    }

    /// Indexes words that have been appended to a section. `record` already contains them.
    pub fn append(
        &mut self,
        id: DocId,
        added: FieldSection<'_>,
        record: ForwardRecord<'_>,
        language: Language,
    ) {
        let field = self.field(added.field).expect("the section has text");
        let added_words = sorted_words([(added, field)].into_iter());

        let mut counts = Vec::new();
        let mut buffer = Vec::new();
        let languages = self.stem_languages(language);
        let mut top_frequency = self.top_frequency(id);
        for words in by_term(&added_words) {
            let term = words[0].term();
            counts.clear();
            let (mut postings, _) = self.terms.term(term).docs.block_of(id);
            if let Some(posting) = postings.find(|posting| posting.doc == id) {
                posting.occurrences.for_each(|field, count| counts.push((field, count)));
            }

            let ordinal = words[0].field_ordinal();
            match counts.binary_search_by_key(&ordinal, |&(field, _)| field) {
                Ok(found) => counts[found].1 += words.len() as u32,
                Err(missing) => counts.insert(missing, (ordinal, words.len() as u32)),
            }
            top_frequency = top_frequency.max(self.frequency(&counts));
            self.terms.add_stems(term, languages);
            self.terms.set(term, id, Some(Occurrences::encode(&counts, &mut buffer)));
        }

        self.set_statistics(id, self.length_of(record), top_frequency);
    }

    /// Returns the languages in which all terms of a document in this language are stemmed.
    ///
    /// That does not depend on the field of a term, although it only matches by its stem in some
    /// fields. The forms of a word count toward its scores, so they must not depend on the fields
    /// in which this node happens to have seen them.
    pub fn stem_languages(&self, language: Language) -> Languages {
        self.fields.iter().fold(0, |languages, field| languages | field.stem_languages(language))
    }

    /// Returns the weighted frequency of a term, given its count in each field.
    fn frequency(&self, counts: &[(usize, u32)]) -> f32 {
        let weighted =
            counts.iter().map(|&(field, count)| f64::from(count) * self.fields[field].weight);
        weighted.sum::<f64>() as f32
    }

    /// Returns the number of words in a record, each weighted by its field.
    pub fn length_of(&self, record: ForwardRecord<'_>) -> f32 {
        let mut length = 0.0;
        for (section, field) in self.sections(record) {
            let (words, _) = section.count();
            length += words as f64 * field.weight;
        }
        length as f32
    }

    pub fn set_statistics(&mut self, id: DocId, length: f32, top_frequency: f32) {
        let scaled = |length: f32| (f64::from(length) * LENGTH_SCALE) as i128;
        self.total_length += scaled(length) - scaled(self.length(id));

        let stored = |number: f32| if number > 0.0 { Some(number.to_bits().into()) } else { None };
        self.lengths.set(id, stored(length));
        self.top_frequencies.set(id, stored(top_frequency));
    }
}

fn sorted_words<'a>(
    sections: impl Iterator<Item = (FieldSection<'a>, &'a TextField)>,
) -> Vec<Word> {
    let mut words = Vec::new();
    for (section, field) in sections {
        words.reserve(section.bytes());
        words.extend(section.words(0).map(|(term, _)| Word::new(term, field)));
    }
    words.sort_unstable();
    words
}

/// Replaces `counts` by the number of occurrences of one term in each field that has it.
fn count_by_field(words: &[Word], counts: &mut Vec<(usize, u32)>) {
    counts.clear();
    for same_field in words.chunk_by(|a, b| a == b) {
        counts.push((same_field[0].field_ordinal(), same_field.len() as u32));
    }
}
