//! Tokenizes the content of a document and builds its forward record.
//!
//! A forward record lists the values of a document, with one *section* for each field; `record.rs`
//! describes the format.

use base::hash::hash;
use base::numbers::parse_f64;
use base::resp::Error;
use storage::data::geohash::Point;

use super::record::{ForwardRecord, RecordHeader, RecordWriter, pack_number};
use super::{DocumentContent, FieldValue, Postings, TermDictionary, TermId, TextField, Values};
use crate::DocId;
use crate::schema::arguments::{error, shown};
use crate::schema::{FIELDS_MAX, Field, FieldFlags, FieldType, IndexDefinition, Language, text};

/// The gap in word positions between two values of the same field, so that a phrase does not match
/// across them. This is Redis's MULTI_TEXT_SLOP.
const VALUE_GAP: u32 = 100;
/// The pseudo-field whose section holds a hash of all text in the document. If the hash is
/// unchanged after an update, we reuse the old TEXT sections instead of tokenizing again.
const FINGERPRINT: usize = FIELDS_MAX;
/// For less text than this, a fingerprint is not worth its memory.
const FINGERPRINTED_BYTES_MIN: usize = 128;

/// The values of one field.
type Inputs<'a> = &'a [(usize, FieldValue<'a>)];

/// Builds the forward record of a document. New terms and tags are added to the dictionaries with
/// empty posting lists, which the caller must fill. On error, nothing has been added.
pub fn read(
    postings: &mut Postings,
    definition: &IndexDefinition,
    id: DocId,
    content: &DocumentContent<'_>,
) -> Result<Box<[u8]>, Error> {
    assert!(content.values.is_sorted_by_key(|&(field, _)| field));

    // Validate all values before modifying any dictionary.
    let mut scalars = Vec::with_capacity(content.values.len());
    for (field, input) in &content.values {
        scalars.push(parse_scalar(&definition.fields[*field], input)?);
    }
    let mut scalars = scalars.into_iter();

    let language = content.language.unwrap_or(definition.language);
    let fingerprint = fingerprint(postings, content, language);
    let old_with_same_text =
        postings.records.get(id).map(|bytes| ForwardRecord(bytes)).filter(|old| {
            old.section(FINGERPRINT).is_some_and(|section| section.values().eq(fingerprint))
        });

    let terms = &mut postings.terms;
    let mut tokenizer =
        Tokenizer { definition, terms, language, position: 0, frequencies: Vec::new() };
    let mut writer = RecordWriter::new();
    let mut values = Vec::with_capacity(32);
    for inputs in content.values.chunk_by(|a, b| a.0 == b.0) {
        let field = inputs[0].0;
        values.clear();
        values.extend(scalars.by_ref().take(inputs.len()).flatten());
        match &mut postings.columns[field].values {
            Values::Text(text) => match old_with_same_text.and_then(|old| old.section(field)) {
                Some(section) => writer.copy(section),
                None => {
                    tokenizer.split(inputs, *text, &mut values);
                    tokenizer.write(field, *text, &mut values, &mut writer);
                }
            },
            Values::Tags(tags) => {
                split_tags(&definition.fields[field], inputs, tags, &mut values);
                writer.section(field, &values, 0);
            }
            _ => writer.section(field, &values, 0),
        }
    }

    if let Some(fingerprint) = fingerprint {
        writer.section(FINGERPRINT, &[fingerprint], 0);
    }
    let header = old_with_same_text.map_or_else(|| tokenizer.header(), ForwardRecord::header);
    Ok(writer.finish(RecordHeader { score: content.score as f32, ..header }))
}

/// Validates a value. Returns its stored form if the field is NUMERIC or GEO, and `None` otherwise.
fn parse_scalar(field: &Field, input: &FieldValue<'_>) -> Result<Option<u64>, Error> {
    let invalid = |what, text| error(format_args!("Invalid {what}: '{}'", shown(text)));
    Ok(match (&field.kind, input) {
        (FieldType::Numeric, FieldValue::Number(number)) if !number.is_nan() => {
            Some(pack_number(*number))
        }
        (_, FieldValue::Number(_)) => {
            return Err(invalid("type of value for the field", &field.name));
        }
        (FieldType::Numeric, FieldValue::Text(text)) => {
            Some(pack_number(parse_f64(text).ok_or_else(|| invalid("numeric value", text))?))
        }
        (FieldType::Geo, FieldValue::Text(text)) => {
            Some(parse_geohash(text).ok_or_else(|| invalid("geo coordinates", text))?)
        }
        _ => None,
    })
}

fn parse_geohash(text: &[u8]) -> Option<u64> {
    let text = text.trim_ascii();
    let middle = memchr::memchr(b',', text).or_else(|| memchr::memchr(b' ', text))?;
    let longitude = parse_f64(text[..middle].trim_ascii())?;
    let point = Point { longitude, latitude: parse_f64(text[middle + 1..].trim_ascii())? };
    if point.is_valid() { Some(point.in_cells().to_score() as u64) } else { None }
}

fn text_of<'a>((_, input): &'a (usize, FieldValue<'_>)) -> Option<&'a [u8]> {
    match input {
        FieldValue::Text(text) => Some(text),
        FieldValue::Number(_) | FieldValue::Present => None,
    }
}

/// Hashes the language and all indexed text of a document, or returns `None` if the text is short.
fn fingerprint(
    postings: &Postings,
    content: &DocumentContent<'_>,
    language: Language,
) -> Option<u64> {
    let values = content.values.iter().filter(|(field, _)| postings.text_field(*field).is_some());
    let bytes: usize = values.clone().filter_map(text_of).map(<[u8]>::len).sum();
    if bytes < FINGERPRINTED_BYTES_MIN {
        return None;
    }

    let mut fingerprint = language.bit();
    for value in values {
        let parts = [fingerprint, value.0 as u64, text_of(value).map_or(0, hash)];
        fingerprint = hash(parts.map(u64::to_le_bytes).as_flattened());
    }
    Some(fingerprint)
}

/// Splits the values of a TAG field at its separator, and appends the ID of each tag to `values`.
fn split_tags(field: &Field, inputs: Inputs<'_>, tags: &mut TermDictionary, values: &mut Vec<u64>) {
    let FieldType::Tag { separator } = field.kind else { unreachable!("the column has tags") };
    let keeps_case = field.flags.contains(FieldFlags::CASESENSITIVE);
    for text in inputs.iter().filter_map(text_of) {
        for part in text.split(|&byte| Some(byte) == separator) {
            let tag = if separator.is_some() { part.trim_ascii() } else { part };
            if !tag.is_empty() || field.flags.contains(FieldFlags::INDEXEMPTY) {
                let tag = if keeps_case { tag.into() } else { text::fold(tag) };
                values.push(tags.intern(&tag).into());
            }
        }
    }
}

/// Tokenizes the TEXT fields of one document. Word positions continue from one field to the next.
struct Tokenizer<'a> {
    definition: &'a IndexDefinition,
    terms: &'a mut TermDictionary,
    language: Language,
    position: u32,
    /// The weighted frequency of each term, once for each field that has the term.
    frequencies: Vec<(TermId, f32)>,
}

impl Tokenizer<'_> {
    /// Appends one value per word, with the term ID in the upper 32 bits and the position in the
    /// lower.
    fn split(&mut self, inputs: Inputs<'_>, field: TextField, values: &mut Vec<u64>) {
        let flags = self.definition.fields[inputs[0].0].flags;
        for (nth, text) in inputs.iter().filter_map(text_of).enumerate() {
            if nth > 0 {
                self.position = self.position.saturating_add(VALUE_GAP - 1);
            }
            if text.is_empty() && flags.contains(FieldFlags::INDEXEMPTY) {
                values.push(self.occurrence(b"", field));
            }
            text::for_each_term(text, |term| {
                if !self.definition.stop_words.contains(term) {
                    values.push(self.occurrence(term, field));
                }
            });
        }
    }

    /// Gives a term the next word position, and returns both packed as in [`Self::split`].
    fn occurrence(&mut self, term: &[u8], field: TextField) -> u64 {
        let id = self.terms.intern(term);
        if field.is_stemmed {
            self.terms.add_stem(id, self.language);
        }
        if field.is_phonetic {
            self.terms.add_stem(id, Language::PHONETIC);
        }
        self.position = self.position.saturating_add(1);
        (u64::from(id) << 32) | u64::from(self.position)
    }

    /// Sorts the values from [`Self::split`], records the term frequencies and writes the section.
    fn write(
        &mut self,
        field: usize,
        text: TextField,
        values: &mut [u64],
        writer: &mut RecordWriter,
    ) {
        values.sort_unstable();
        self.frequencies.reserve(values.len());
        for run in values.chunk_by(|a, b| a >> 32 == b >> 32) {
            let frequency = run.len() as f32 * text.weight as f32;
            self.frequencies.push(((run[0] >> 32) as TermId, frequency));
        }

        // Repack the values so that the position takes only as many bits as it needs.
        let position_bits = u32::BITS - self.position.leading_zeros();
        for value in values.iter_mut() {
            *value = ((*value >> 32) << position_bits) | u64::from(*value as u32);
        }
        writer.section(field, values, position_bits as u8);
    }

    /// Computes the length statistics of the document. The caller fills in the score.
    fn header(mut self) -> RecordHeader {
        self.frequencies.sort_by_key(|&(term, _)| term);
        let sum = |run: &[(TermId, f32)]| {
            run.iter().map(|&(_, frequency)| f64::from(frequency)).sum::<f64>() as f32
        };
        let by_term = self.frequencies.chunk_by(|a, b| a.0 == b.0);
        let top_frequency = by_term.map(sum).fold(0.0, f32::max);
        RecordHeader {
            score: 0.0,
            length: sum(&self.frequencies),
            top_frequency,
            language: self.language,
        }
    }
}
