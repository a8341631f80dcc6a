//! Parses the arguments of FT.CREATE and FT.ALTER.

use base::resp::{Cursor, Error};

use super::arguments::{bad_value, error, keyword, list, parse_up_to, shown, value};
use super::{
    FIELDS_MAX, Field, FieldFlags, FieldType, IndexDefinition, IndexFlags, KeyType, Language,
    StopWords,
};
use crate::shapes::Space;
use crate::vectors::VectorSpec;

/// The maximum WEIGHT of a TEXT field, which keeps the weighted length of a document finite.
const WEIGHT_MAX: f64 = 1e12;

impl IndexDefinition {
    /// Reads all arguments of FT.CREATE after the name of the index.
    pub fn parse(cursor: &mut Cursor<'_>) -> Result<IndexDefinition, Error> {
        let mut definition = IndexDefinition { score: 1.0, ..IndexDefinition::default() };
        while !cursor.take_word("SCHEMA") {
            definition.parse_option(cursor)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        definition.add_fields(cursor)?;
        Ok(definition)
    }

    fn parse_option(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Error> {
        let word = cursor.next().ok_or_else(|| error("No schema found"))?;
        let option = &keyword(word)[..];
        match option {
            "ON" if cursor.take_word("HASH") => self.key_type = KeyType::Hash,
            "ON" if cursor.take_word("JSON") => self.key_type = KeyType::Json,
            "ON" => return Err(error("Invalid rule type: expected HASH or JSON")),
            "PREFIX" => self.prefixes = list(cursor, option)?.into_iter().map(Vec::from).collect(),
            "FILTER" => self.filter = Some(value(cursor, option)?.into()),
            "LANGUAGE" => self.language = Language::parse(value(cursor, option)?)?,
            "LANGUAGE_FIELD" => self.language_field = Some(value(cursor, option)?.into()),
            "SCORE" => {
                let score = parse_up_to(value(cursor, option)?, 1.0);
                self.score = score.ok_or_else(|| error("Invalid score"))?;
            }
            "SCORE_FIELD" => self.score_field = Some(value(cursor, option)?.into()),
            "PAYLOAD_FIELD" => self.payload_field = Some(value(cursor, option)?.into()),
            "TEMPORARY" => return Err(error("TEMPORARY indexes are not supported")),
            "STOPWORDS" => self.stop_words = StopWords::of(&list(cursor, option)?),
            "INDEXALL" if cursor.take_word("ENABLE") => self.flags |= IndexFlags::INDEXALL,
            "INDEXALL" if cursor.take_word("DISABLE") => self.flags -= IndexFlags::INDEXALL,
            "INDEXALL" => return Err(bad_value(option)),
            _ => match IndexFlags::from_name(option) {
                Some(flag) => self.flags |= flag,
                None => return Err(error(format_args!("Unknown argument `{}`", shown(word)))),
            },
        }
        Ok(())
    }

    /// Parses the remaining arguments as field definitions and appends them. On error, the
    /// definition is unchanged.
    pub fn add_fields(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Error> {
        if cursor.remaining() == 0 {
            return Err(error("Fields arguments are missing"));
        }

        let mut added = Vec::new();
        while let Some(identifier) = cursor.next() {
            let field = Field::parse(identifier, cursor, self.key_type)?;
            if self.fields.iter().chain(&added).any(|other| other.name == field.name) {
                let name = shown(&field.name);
                return Err(error(format_args!("Duplicate field in schema - {name}")));
            }
            if self.fields.len() + added.len() == FIELDS_MAX {
                return Err(error(format_args!("Schema is limited to {FIELDS_MAX} fields")));
            }
            added.push(field);
        }

        self.fields.append(&mut added);
        Ok(())
    }
}

impl Field {
    fn parse(identifier: &[u8], cursor: &mut Cursor<'_>, on: KeyType) -> Result<Field, Error> {
        let name = if cursor.take_word("AS") { value(cursor, "AS")? } else { identifier };
        let Some(kind) = cursor.next() else {
            return Err(error(format_args!("Field `{}` does not have a type", shown(name))));
        };
        let kind = match &keyword(kind)[..] {
            "TEXT" => FieldType::Text { weight: 1.0, phonetic: None },
            "TAG" => FieldType::Tag { separator: (on == KeyType::Hash).then_some(b',') },
            "NUMERIC" => FieldType::Numeric,
            "GEO" => FieldType::Geo,
            "VECTOR" => FieldType::Vector(VectorSpec::parse(cursor)?),
            "GEOSHAPE" if cursor.take_word("FLAT") => FieldType::GeoShape(Space::Flat),
            "GEOSHAPE" => {
                cursor.take_word("SPHERICAL");
                FieldType::GeoShape(Space::Spherical)
            }
            _ => return Err(error(format_args!("Invalid field type for field `{}`", shown(name)))),
        };

        let flags = FieldFlags::empty();
        let mut field = Field { identifier: identifier.into(), name: name.into(), kind, flags };
        while field.parse_option(cursor)? {}

        // Values that are never normalized are implicitly UNF ("un-normalized form").
        let keeps_case =
            field.kind == FieldType::Numeric || field.flags.contains(FieldFlags::CASESENSITIVE);
        if keeps_case && field.flags.contains(FieldFlags::SORTABLE) {
            field.flags |= FieldFlags::UNF;
        }
        Ok(field)
    }

    /// Consumes one option of the field. Returns false if the next field starts here instead.
    fn parse_option(&mut self, cursor: &mut Cursor<'_>) -> Result<bool, Error> {
        let mut ahead = *cursor;
        let option = &keyword(ahead.next().unwrap_or_default())[..];
        // In `title TEXT weight NUMERIC`, `weight` is the name of the next field, not an option.
        let following = keyword(ahead.peek().unwrap_or_default());
        let is_name = matches!(
            following.as_str(),
            "AS" | "TEXT" | "TAG" | "NUMERIC" | "GEO" | "GEOSHAPE" | "VECTOR"
        );

        match (option, &mut self.kind) {
            ("WEIGHT" | "SEPARATOR" | "PHONETIC", _) if is_name => return Ok(false),
            ("WEIGHT", FieldType::Text { weight, .. }) => {
                let number = parse_up_to(value(&mut ahead, option)?, WEIGHT_MAX);
                *weight = number.ok_or_else(|| bad_value(option))?;
            }
            ("PHONETIC", FieldType::Text { phonetic, .. }) => {
                *phonetic = Some(parse_phonetic_matcher(&mut ahead)?);
            }
            ("SEPARATOR", FieldType::Tag { separator }) => match value(&mut ahead, option)? {
                // FT.INFO shows a missing separator as an empty string, and RedisVL sends that
                // back.
                [] => *separator = None,
                &[byte] => *separator = Some(byte),
                _ => return Err(error("Tag separator must be a single character")),
            },
            (_, kind) => match FieldFlags::from_name(option) {
                Some(flag) if allowed_flags(kind).contains(flag) => self.flags |= flag,
                _ => return Ok(false),
            },
        }

        *cursor = ahead;
        Ok(true)
    }
}

fn parse_phonetic_matcher(cursor: &mut Cursor<'_>) -> Result<&'static str, Error> {
    let name = cursor.next().ok_or_else(|| error("PHONETIC requires an argument"))?;
    let matchers = ["dm:en", "dm:fr", "dm:pt", "dm:es"];
    matchers.into_iter().find(|matcher| matcher.as_bytes() == name).ok_or_else(|| {
        error(
            "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double \
             metaphone (dm). Supported languages: English (en), French (fr), Portuguese (pt) and \
             Spanish (es)",
        )
    })
}

fn allowed_flags(kind: &FieldType) -> FieldFlags {
    match kind {
        FieldType::Text { .. } => !FieldFlags::CASESENSITIVE,
        FieldType::Tag { .. } => !FieldFlags::NOSTEM,
        FieldType::Numeric | FieldType::Geo | FieldType::GeoShape(_) => {
            FieldFlags::SORTABLE | FieldFlags::UNF | FieldFlags::NOINDEX | FieldFlags::INDEXMISSING
        }
        FieldType::Vector(_) => FieldFlags::INDEXMISSING,
    }
}
