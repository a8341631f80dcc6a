//! The values of a document as they are handed to the postings, and their fingerprints.

use std::borrow::Cow;

use base::numbers::parse_f64;
use base::resp::Error;
use storage::data::geohash::Point;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::schema::arguments::{error, shown};
use crate::schema::text::Languages;
use crate::schema::{Field, FieldType, Language};

/// The values that have been extracted from a key for indexing.
#[derive(Clone, Debug)]
pub struct DocumentContent<'a> {
    pub score: f64,
    /// `None` means the default language of the index.
    pub language: Option<Language>,
    /// Pairs of a field position and a value, ordered by position. A field may have any number of
    /// values.
    pub values: Vec<(usize, FieldValue<'a>)>,
    /// The ascending positions of the fields whose JSON path selects something, but not exactly one
    /// string or number. A query that reads such a field gets something else than its first value.
    pub composite_fields: Vec<usize>,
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

/// The values of one field.
pub(super) type FieldValues<'a> = &'a [(usize, FieldValue<'a>)];

/// Iterates over the values that are text.
pub(super) fn texts<'a>(values: FieldValues<'a>) -> impl Iterator<Item = &'a [u8]> {
    values.iter().filter_map(|(_, value)| match value {
        FieldValue::Text(text) => Some(&text[..]),
        FieldValue::Number(_) | FieldValue::Present => None,
    })
}

/// Maps a number to an integer with the same sort order. -0 and +0 have the same key.
pub fn number_key(number: f64) -> u64 {
    if number < 0.0 { !number.to_bits() } else { number.to_bits() | (1 << 63) }
}

/// The inverse of [`number_key`].
#[inline]
pub fn number_of_key(key: u64) -> f64 {
    f64::from_bits(if key >> 63 == 0 { !key } else { key & !(1 << 63) })
}

/// Validates a value. Returns its key if the field is NUMERIC or GEO, and `None` otherwise.
pub(super) fn parse_key(field: &Field, value: &FieldValue<'_>) -> Result<Option<u64>, Error> {
    let invalid = |what, text| error(format_args!("Invalid {what}: '{}'", shown(text)));
    Ok(match (&field.kind, value) {
        (FieldType::Numeric, FieldValue::Number(number)) if !number.is_nan() => {
            Some(number_key(*number))
        }
        (_, FieldValue::Number(_)) => {
            return Err(invalid("type of value for the field", &field.name));
        }
        (FieldType::Numeric, FieldValue::Text(text)) => {
            Some(number_key(parse_f64(text).ok_or_else(|| invalid("numeric value", text))?))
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

/// Hashes of the content of a document. Each is the sum of the hashes of its values, so that a
/// value can be appended without reading the others.
#[derive(Clone, Copy)]
pub(super) struct Fingerprints {
    /// Covers everything. If it is unchanged after a write, there is nothing to do. This is also
    /// how the postings from a snapshot are matched with the keys.
    pub whole: u64,
    /// Covers the indexed TEXT fields and the language, so that unchanged text is not tokenized
    /// again. `None` if the text was too short for that to be worth the memory.
    pub text: Option<u64>,
}

/// A document with less text gets no [`Fingerprints::text`].
const FINGERPRINTED_TEXT_BYTES_MIN: usize = 128;

/// What a part of a fingerprint stands for.
#[derive(Clone, Copy)]
enum Part {
    Text,
    Number,
    Present,
    Composite,
    Language,
    Score,
}

/// Computes [`Fingerprints`] with the random seed of one index.
#[derive(Clone, Copy)]
pub(super) struct Fingerprinter {
    pub seed: u64,
}

impl Fingerprinter {
    /// `is_text` tells whether the field at a position is an indexed TEXT field. The languages of
    /// the stems are covered too, so that the text is indexed again if FT.ALTER adds one.
    pub fn of_document(
        self,
        content: &DocumentContent<'_>,
        (language, stem_languages): (Language, Languages),
        is_text: impl Fn(usize) -> bool,
    ) -> Fingerprints {
        let of_language = self.hash(Part::Language, 0, language.0.into(), stem_languages);
        let of_score = self.hash(Part::Score, 0, 0, content.score.to_bits());
        let mut sums =
            Fingerprints { whole: of_language.wrapping_add(of_score), text: Some(of_language) };
        for &field in &content.composite_fields {
            sums.whole = sums.whole.wrapping_add(self.hash(Part::Composite, field, 0, 0));
        }

        let mut text_bytes = 0;
        for values in content.values.chunk_by(|a, b| a.0 == b.0) {
            let is_text = is_text(values[0].0);
            self.add_values(&mut sums, values, is_text, 0);
            if is_text {
                text_bytes += texts(values).map(<[u8]>::len).sum::<usize>();
            }
        }
        if text_bytes < FINGERPRINTED_TEXT_BYTES_MIN {
            sums.text = None;
        }
        sums
    }

    /// Adds values that follow `earlier` others in their field. Outside of TEXT fields, only the
    /// first value has a special role, so any positive number will do for `earlier`.
    pub fn add_values(
        self,
        sums: &mut Fingerprints,
        values: FieldValues<'_>,
        is_text: bool,
        mut earlier: usize,
    ) {
        for (field, value) in values {
            let (part, bits) = match value {
                FieldValue::Text(text) => (Part::Text, xxh3_64_with_seed(text, self.seed)),
                FieldValue::Number(number) => (Part::Number, number.to_bits()),
                FieldValue::Present => {
                    sums.whole = sums.whole.wrapping_add(self.hash(Part::Present, *field, 0, 0));
                    continue;
                }
            };

            let hash =
                self.hash(part, *field, if is_text { earlier } else { earlier.min(1) }, bits);
            sums.whole = sums.whole.wrapping_add(hash);
            if is_text && let Some(text) = &mut sums.text {
                *text = text.wrapping_add(hash);
            }
            earlier += 1;
        }
    }

    fn hash(self, part: Part, field: usize, ordinal: usize, bits: u64) -> u64 {
        let place = ((ordinal as u64) << 24) | ((field as u64) << 8) | part as u64;
        xxh3_64_with_seed([place, bits].map(u64::to_le_bytes).as_flattened(), self.seed)
    }
}
