//! The definition of an index, with its paths and its filter parsed.

use base::resp::{Cursor, Error};
use json::document::Path;
use storage::value::Record;

use super::source::{Form, Locator, Property, Source};
use crate::catalog::{self, Name};
use crate::expression::{Expression, Params};
use crate::schema::arguments::{error, shown};
use crate::schema::{Definition, KeyType, Kind};
use crate::value::Value;

/// Each write copies the values of these fields.
const FILTER_INPUTS_MAX: usize = 32;

pub struct Layout {
    pub definition: Definition,
    /// The hash of the entry's text. Nodes compare it before they merge their results.
    pub fingerprint: i64,
    /// One for each field.
    pub(super) locators: Vec<Locator>,
    pub(super) language: Option<Property>,
    pub(super) score: Option<Property>,
    pub payload: Option<Property>,
    /// FILTER and its inputs.
    filter: Option<(Expression, Vec<Property>)>,
}

impl Layout {
    /// Checks the text of any entry of the catalog. Returns the layout if the entry is an index.
    pub fn of_entry(name: &Name, text: &[u8]) -> Result<Option<Layout>, Error> {
        let commands = name.commands(text)?;
        if name.kind != catalog::Kind::Index {
            return Ok(None);
        }
        let mut definition = Definition::parse(&mut Cursor::new(commands[0].args(), 2))?;
        for update in commands[1..].iter().map(|command| command.args()) {
            update.iter_from(3).for_each(|word| definition.synonyms.add(update.at(2), word));
        }
        Layout::new(definition, xxhash_rust::xxh3::xxh3_64(text) as i64).map(Some)
    }

    fn new(definition: Definition, fingerprint: i64) -> Result<Layout, Error> {
        let identifiers = definition.fields.iter().map(|field| &field.identifier);
        let locators = identifiers.map(|it| locator(definition.key_type, it));
        let locators = locators.collect::<Result<_, _>>()?;
        let (language, score, payload, filter) = Default::default();
        let plain = Layout { definition, fingerprint, locators, language, score, payload, filter };
        let property = |name: &Option<Vec<u8>>| name.as_ref().map(|name| plain.property(name));
        let Definition { language_field, score_field, payload_field, filter, .. } =
            &plain.definition;
        Ok(Layout {
            language: property(language_field),
            score: property(score_field),
            payload: property(payload_field),
            filter: filter.as_ref().map(|text| plain.parse_filter(text)).transpose()?,
            ..plain
        })
    }

    fn parse_filter(&self, text: &[u8]) -> Result<(Expression, Vec<Property>), Error> {
        let mut names: Vec<Vec<u8>> = Vec::new();
        let expression = Expression::parse(text, &Params::new(), &mut |name| match names
            .iter()
            .position(|known| known == name)
        {
            Some(at) => Ok(at),
            None if names.len() == FILTER_INPUTS_MAX => Err(error("Too many fields in FILTER")),
            None => {
                names.push(name.to_vec());
                Ok(names.len() - 1)
            }
        })?;
        Ok((expression, names.iter().map(|name| self.property(name)).collect()))
    }

    pub fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.definition.prefixes.iter().map(Vec::as_slice)
    }

    /// Whether this layout differs from `old` only by further fields, or by its synonyms.
    pub fn extends(&self, old: &Layout) -> bool {
        let (mut new, old) = (self.definition.clone(), &old.definition);
        new.fields.truncate(old.fields.len());
        new.synonyms = old.synonyms.clone();
        new == *old
    }

    /// `name` is a field of the schema, `__key`, a field of a hash, or a JSON path. Any other name
    /// is missing in all documents.
    pub fn property(&self, name: &[u8]) -> Property {
        let Definition { fields, key_type, .. } = &self.definition;
        let field = self.definition.field_named(name);
        let locator = match field {
            Some(field) => self.locators[field].clone(),
            None if name == b"__key" => Locator::Key,
            None if *key_type == KeyType::Json && !name.starts_with(b"$") => Locator::Nothing,
            None => locator(*key_type, name).unwrap_or(Locator::Nothing),
        };
        Property { locator, is_numeric: field.is_some_and(|it| fields[it].kind == Kind::Numeric) }
    }

    pub fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefixes().any(|prefix| key.starts_with(prefix))
    }

    /// Returns a key as it is at `clock_ms`, if it has the right type and passes FILTER.
    pub fn admit<'r>(&self, record: &'r Record, clock_ms: i64) -> Option<Source<'r>> {
        Source::new(record, self.definition.key_type, clock_ms).filter(|&it| self.passes_filter(it))
    }

    /// An error counts as false.
    fn passes_filter(&self, source: Source<'_>) -> bool {
        self.filter.as_ref().is_none_or(|(expression, inputs)| {
            let values: Vec<Value> = inputs.iter().map(|it| source.load(it, Form::Typed)).collect();
            expression.eval(&values).is_ok_and(|value| value.is_true())
        })
    }
}

fn locator(key_type: KeyType, identifier: &[u8]) -> Result<Locator, Error> {
    match key_type {
        KeyType::Hash => Ok(Locator::Field(identifier.into())),
        KeyType::Json => Path::parse(identifier)
            .map(|path| Locator::Path(path.into()))
            .map_err(|_| error(format_args!("Invalid JSONPath '{}'", shown(identifier)))),
    }
}
