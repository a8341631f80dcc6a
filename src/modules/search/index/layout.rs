//! The compiled form of an index definition, with its JSON paths and its FILTER expression parsed.

use base::resp::{Cursor, Error};
use json::document::JsonPath;
use storage::value::Record;

use super::source::{DocumentSource, Locator, Property, ValueForm};
use crate::catalog::{self, CatalogName};
use crate::expression::{Expression, Params};
use crate::schema::arguments::{error, shown};
use crate::schema::{FieldType, IndexDefinition, KeyType};
use crate::value::Value;

/// The maximum number of fields in a FILTER. It is low because every write copies their values.
const FILTER_INPUTS_MAX: usize = 32;

pub struct IndexLayout {
    pub definition: IndexDefinition,
    /// A hash of the catalog entry's text. A coordinator compares the fingerprints of all shards
    /// before merging their results, to ensure that they used the same definition.
    pub fingerprint: i64,
    /// Where to find the value of each field of the schema.
    pub(super) locators: Vec<Locator>,
    /// Where to find the values of LANGUAGE_FIELD, SCORE_FIELD and PAYLOAD_FIELD.
    pub(super) language: Option<Property>,
    pub(super) score: Option<Property>,
    pub payload: Option<Property>,
    /// The FILTER expression and the properties that it reads.
    filter: Option<(Expression, Vec<Property>)>,
}

impl IndexLayout {
    /// Validates the text of a catalog entry of any kind, and returns the layout if the entry is an
    /// index.
    pub fn of_entry(name: &CatalogName, text: &[u8]) -> Result<Option<IndexLayout>, Error> {
        let commands = name.commands(text)?;
        if name.kind != catalog::CatalogKind::Index {
            return Ok(None);
        }

        let mut definition = IndexDefinition::parse(&mut Cursor::new(commands[0].args(), 2))?;
        for update in commands[1..].iter().map(|command| command.args()) {
            // FT.SYNUPDATE index group term...
            for word in update.iter_from(3) {
                definition.synonyms.add(update.at(2), word);
            }
        }
        IndexLayout::new(definition, xxhash_rust::xxh3::xxh3_64(text) as i64).map(Some)
    }

    fn new(definition: IndexDefinition, fingerprint: i64) -> Result<IndexLayout, Error> {
        let locators = definition
            .fields
            .iter()
            .map(|field| locator(definition.key_type, &field.identifier))
            .collect::<Result<_, _>>()?;
        let partial = IndexLayout {
            definition,
            fingerprint,
            locators,
            language: None,
            score: None,
            payload: None,
            filter: None,
        };

        // The remaining parts can name fields of the schema, so resolving them needs the locators.
        let property = |name: &Option<Vec<u8>>| name.as_ref().map(|name| partial.property(name));
        let IndexDefinition { language_field, score_field, payload_field, filter, .. } =
            &partial.definition;
        Ok(IndexLayout {
            language: property(language_field),
            score: property(score_field),
            payload: property(payload_field),
            filter: filter.as_ref().map(|text| partial.parse_filter(text)).transpose()?,
            ..partial
        })
    }

    fn parse_filter(&self, text: &[u8]) -> Result<(Expression, Vec<Property>), Error> {
        let mut names: Vec<Vec<u8>> = Vec::new();
        let mut resolve = |name: &[u8]| {
            if let Some(position) = names.iter().position(|known| known == name) {
                return Ok(position);
            }
            if names.len() == FILTER_INPUTS_MAX {
                return Err(error("Too many fields in FILTER"));
            }
            names.push(name.to_vec());
            Ok(names.len() - 1)
        };

        let expression = Expression::parse(text, &Params::new(), &mut resolve)?;
        Ok((expression, names.iter().map(|name| self.property(name)).collect()))
    }

    pub fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.definition.prefixes.iter().map(Vec::as_slice)
    }

    /// Returns true if this layout differs from `old` only in its synonyms or by additional fields.
    pub fn extends(&self, old: &IndexLayout) -> bool {
        let old = &old.definition;
        let mut new = self.definition.clone();
        new.fields.truncate(old.fields.len());
        new.synonyms = old.synonyms.clone();
        new == *old
    }

    /// Resolves a name that a query wants to return or sort by: a field of the schema, `__key`, a
    /// hash field or a JSON path. Any other name yields a property that is missing in all
    /// documents.
    pub fn property(&self, name: &[u8]) -> Property {
        let IndexDefinition { fields, key_type, .. } = &self.definition;
        let field = self.definition.field_named(name);
        let locator = match field {
            Some(field) => self.locators[field].clone(),
            None if name == b"__key" => Locator::Key,
            None if *key_type == KeyType::Json && !name.starts_with(b"$") => Locator::Nothing,
            None => locator(*key_type, name).unwrap_or(Locator::Nothing),
        };
        let is_numeric = field.is_some_and(|field| fields[field].kind == FieldType::Numeric);
        Property { locator, is_numeric }
    }

    pub fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefixes().any(|prefix| key.starts_with(prefix))
    }

    /// Returns the contents of a key at the time `clock_ms`, if it has the right type and passes
    /// the FILTER.
    pub fn admit<'r>(&self, record: &'r Record, clock_ms: i64) -> Option<DocumentSource<'r>> {
        let source = DocumentSource::new(record, self.definition.key_type, clock_ms)?;
        if self.passes_filter(source) { Some(source) } else { None }
    }

    /// Returns true if there is no FILTER or the document satisfies it. An error during evaluation
    /// rejects the document.
    fn passes_filter(&self, source: DocumentSource<'_>) -> bool {
        self.filter.as_ref().is_none_or(|(expression, inputs)| {
            let values: Vec<Value> =
                inputs.iter().map(|input| source.load(input, ValueForm::Typed)).collect();
            expression.eval(&values).is_ok_and(|value| value.is_true())
        })
    }
}

fn locator(key_type: KeyType, identifier: &[u8]) -> Result<Locator, Error> {
    match key_type {
        KeyType::Hash => Ok(Locator::Field(identifier.into())),
        KeyType::Json => JsonPath::parse(identifier)
            .map(|path| Locator::Path(path.into()))
            .map_err(|_| error(format_args!("Invalid JSONPath '{}'", shown(identifier)))),
    }
}
