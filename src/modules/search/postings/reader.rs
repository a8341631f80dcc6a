//! Makes the record of a document from its content.

use base::hash::hash;
use base::numbers::parse_f64;
use base::resp::Error;
use storage::data::geohash::Point;

use super::record::{Header, Record, Writer, pack_number};
use super::{Content, Dictionary, Input, Postings, TermId, TextField, Values};
use crate::DocId;
use crate::schema::arguments::{error, shown};
use crate::schema::{Definition, FIELDS_MAX, Field, FieldFlags, Kind, Language, text};

/// The positions between two values of a field (Redis: MULTI_TEXT_SLOP).
const VALUE_GAP: u32 = 100;
/// The section with a hash of all text. With it, a change of another field splits no text again.
const FINGERPRINT: usize = FIELDS_MAX;
/// Less text is not worth the memory of a fingerprint.
const FINGERPRINTED_BYTES_MIN: usize = 128;

/// The values of one field.
type Inputs<'a> = &'a [(usize, Input<'a>)];

/// Adds new terms and tags to the dictionaries, still without the document. An error adds none.
pub fn read(
    postings: &mut Postings,
    definition: &Definition,
    id: DocId,
    content: &Content<'_>,
) -> Result<Box<[u8]>, Error> {
    assert!(content.values.is_sorted_by_key(|&(field, _)| field));
    let mut scalars = Vec::with_capacity(content.values.len());
    for (field, input) in &content.values {
        scalars.push(parse_scalar(&definition.fields[*field], input)?);
    }
    let mut scalars = scalars.into_iter();
    let language = content.language.unwrap_or(definition.language);
    let fingerprint = fingerprint(postings, content, language);
    let with_same_text = postings.records.get(id).map(|bytes| Record(bytes)).filter(|old| {
        old.section(FINGERPRINT).is_some_and(|section| section.values().eq(fingerprint))
    });
    let terms = &mut postings.terms;
    let mut words = Words { definition, terms, language, position: 0, frequencies: Vec::new() };
    let (mut writer, mut values) = (Writer::new(), Vec::with_capacity(32));
    for inputs in content.values.chunk_by(|a, b| a.0 == b.0) {
        let field = inputs[0].0;
        values.clear();
        values.extend(scalars.by_ref().take(inputs.len()).flatten());
        match &mut postings.columns[field].values {
            Values::Text(text) => match with_same_text.and_then(|old| old.section(field)) {
                Some(section) => writer.copy(section),
                None => {
                    words.split(inputs, *text, &mut values);
                    words.write(field, *text, &mut values, &mut writer);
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
    let header = with_same_text.map_or_else(|| words.header(), Record::header);
    Ok(writer.finish(Header { score: content.score as f32, ..header }))
}

/// Checks an input. Returns its stored form if it is a number or a place.
fn parse_scalar(field: &Field, input: &Input<'_>) -> Result<Option<u64>, Error> {
    let invalid = |what, text| error(format_args!("Invalid {what}: '{}'", shown(text)));
    Ok(match (&field.kind, input) {
        (Kind::Numeric, Input::Number(number)) if !number.is_nan() => Some(pack_number(*number)),
        (_, Input::Number(_)) => return Err(invalid("type of value for the field", &field.name)),
        (Kind::Numeric, Input::Text(text)) => {
            Some(pack_number(parse_f64(text).ok_or_else(|| invalid("numeric value", text))?))
        }
        (Kind::Geo, Input::Text(text)) => {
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
    point.is_valid().then(|| point.in_cells().to_score() as u64)
}

fn text_of<'a>((_, input): &'a (usize, Input<'_>)) -> Option<&'a [u8]> {
    match input {
        Input::Text(text) => Some(text),
        Input::Number(_) | Input::Present => None,
    }
}

fn fingerprint(postings: &Postings, content: &Content<'_>, language: Language) -> Option<u64> {
    let values = content.values.iter().filter(|value| postings.text_field(value.0).is_some());
    let bytes: usize = values.clone().filter_map(text_of).map(<[u8]>::len).sum();
    (bytes >= FINGERPRINTED_BYTES_MIN).then(|| {
        values.fold(language.bit(), |before, value| {
            let parts = [before, value.0 as u64, text_of(value).map_or(0, hash)];
            hash(parts.map(u64::to_le_bytes).as_flattened())
        })
    })
}

fn split_tags(field: &Field, inputs: Inputs<'_>, tags: &mut Dictionary, values: &mut Vec<u64>) {
    let Kind::Tag { separator } = field.kind else { unreachable!("the column has tags") };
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

/// Reads the TEXT fields of one document.
struct Words<'a> {
    definition: &'a Definition,
    terms: &'a mut Dictionary,
    language: Language,
    position: u32,
    /// The weighted frequency of each term, once for each field that has the term.
    frequencies: Vec<(TermId, f32)>,
}

impl Words<'_> {
    /// Appends a value for each word, with the term in the high half and the position in the low.
    fn split(&mut self, inputs: Inputs<'_>, field: TextField, values: &mut Vec<u64>) {
        let flags = self.definition.fields[inputs[0].0].flags;
        for (nth, text) in inputs.iter().filter_map(text_of).enumerate() {
            if nth > 0 {
                self.position = self.position.saturating_add(VALUE_GAP - 1);
            }
            if text.is_empty() && flags.contains(FieldFlags::INDEXEMPTY) {
                values.push(self.occurrence(b"", field));
            }
            for word in text::words(text) {
                let term = text::term_of(&text[word]);
                if !self.definition.stop_words.contains(&term) {
                    values.push(self.occurrence(&term, field));
                }
            }
        }
    }

    fn occurrence(&mut self, term: &[u8], field: TextField) -> u64 {
        let id = self.terms.intern(term);
        if field.is_stemmed {
            self.terms.add_stem(id, self.language);
        }
        self.position = self.position.saturating_add(1);
        u64::from(id) << 32 | u64::from(self.position)
    }

    fn write(&mut self, field: usize, text: TextField, values: &mut [u64], writer: &mut Writer) {
        values.sort_unstable();
        self.frequencies.reserve(values.len());
        for run in values.chunk_by(|a, b| a >> 32 == b >> 32) {
            let frequency = run.len() as f32 * text.weight as f32;
            self.frequencies.push(((run[0] >> 32) as TermId, frequency));
        }
        let position_bits = u32::BITS - self.position.leading_zeros();
        for value in values.iter_mut() {
            *value = *value >> 32 << position_bits | u64::from(*value as u32);
        }
        writer.section(field, values, position_bits as u8);
    }

    /// Leaves the score at 0.
    fn header(mut self) -> Header {
        self.frequencies.sort_by_key(|&(term, _)| term);
        let sum = |run: &[(TermId, f32)]| run.iter().map(|x| f64::from(x.1)).sum::<f64>() as f32;
        let by_term = self.frequencies.chunk_by(|a, b| a.0 == b.0);
        let top_frequency = by_term.map(sum).fold(0.0, f32::max);
        Header {
            score: 0.0,
            length: sum(&self.frequencies),
            top_frequency,
            language: self.language,
        }
    }
}
