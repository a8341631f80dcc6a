//! Reads values from a hash or a JSON document, both for indexing and for query results.

use std::borrow::Cow;
use std::sync::Arc;

use base::numbers::parse_f64;
use base::resp::Error;
use json::document::{self, JsonPath, JsonRef, JsonView};
use storage::data::listpack::Element;
use storage::value::hash::LiveHash;
use storage::value::{Record, ValueRef};

use super::IndexLayout;
use crate::postings::{DocumentContent, FieldValue};
use crate::schema::arguments::{error, shown};
use crate::schema::{Field, FieldType, KeyType, Language};
use crate::value::Value;
use crate::vectors::VectorSpec;
use crate::work::WorkBudget;

/// The limit on the total size of the values that are loaded for one result row.
const ROW_BYTES_MAX: usize = 64 << 20;
/// The limit on the JSONPath evaluation steps for one result row. Large documents get more.
const ROW_STEPS_MAX: usize = 100_000;
const EXTRA_STEPS_PER_DOCUMENT_BYTE: usize = 16;

/// Where to find a value within a key.
#[derive(Clone)]
pub(super) enum Locator {
    Nothing,
    Key,
    Field(Arc<[u8]>),
    Path(Arc<JsonPath>),
}

/// A value that a query can return or sort by. See [`IndexLayout::property`].
#[derive(Clone)]
pub struct Property {
    pub(super) locator: Locator,
    pub(super) is_numeric: bool,
}

/// How [`DocumentSource::load`] represents a value. If a JSON path matches several values, `Text`
/// and `Typed` use the first one. Arrays and objects are returned as JSON text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ValueForm {
    /// Numbers are returned as text, with their original digits.
    Text,
    /// JSON numbers and NUMERIC fields are returned as numbers.
    Typed,
    /// All matching values are returned as the text of a JSON array, as in dialect 3.
    Array,
}

/// The vectors of one field of a document.
pub type Blobs<'a> = Vec<Cow<'a, [u8]>>;

/// A read-only view of a hash or a JSON key.
#[derive(Clone, Copy)]
pub struct DocumentSource<'a> {
    pub key: &'a [u8],
    body: Body<'a>,
}

#[derive(Clone, Copy)]
enum Body<'a> {
    Hash(LiveHash<'a>),
    Json(JsonRef<'a>),
}

impl<'a> DocumentSource<'a> {
    /// Returns `None` if the key has expired by `clock_ms` or is not of the given type. Hash fields
    /// that have expired by then are invisible.
    pub(super) fn new(record: &'a Record, key_type: KeyType, clock_ms: i64) -> Option<Self> {
        let body = match (key_type, record.value()) {
            _ if record.is_expired(clock_ms) => return None,
            (KeyType::Hash, ValueRef::Hash(hash)) => {
                let live = LiveHash::new(hash, clock_ms);
                if live.is_empty() {
                    return None;
                }
                Body::Hash(live)
            }
            (KeyType::Hash, _) => return None,
            (KeyType::Json, value) => Body::Json(value.extension::<document::Document>()?.root()),
        };
        Some(DocumentSource { key: record.key(), body })
    }

    /// Loads a property that the index definition names. Properties that come from a request must
    /// go through a [`RowLoader`], which enforces limits.
    pub fn load(self, property: &Property, form: ValueForm) -> Value {
        match (&property.locator, self.body) {
            (Locator::Key, _) => Value::Text(self.key.into()),
            (Locator::Field(name), Body::Hash(hash)) => {
                let Some(text) = hash.get(name).map(bytes_of) else { return Value::Missing };
                if property.is_numeric
                    && form == ValueForm::Typed
                    && let Some(number) = parse_f64(&text)
                {
                    Value::Number(number)
                } else {
                    Value::Text(text.into())
                }
            }
            (Locator::Path(path), Body::Json(root)) => {
                json_value(&path.select(root).unwrap_or_default(), form)
            }
            _ => Value::Missing,
        }
    }

    /// Visits each field of a hash with its value. For a JSON document, visits `$` with its text.
    pub fn for_each_pair(self, form: ValueForm, visit: &mut dyn FnMut(&[u8], &[u8])) {
        match self.body {
            Body::Hash(hash) => {
                for (name, value, ..) in hash.iter() {
                    visit(&bytes_of(name), &bytes_of(value));
                }
            }
            Body::Json(root) => visit(b"$", &json_text(&[root], form)),
        }
    }

    /// Extracts the values for the postings, and the vectors of each VECTOR field. Fails if a value
    /// is invalid for its field.
    pub(super) fn content(
        self,
        layout: &IndexLayout,
    ) -> Result<(DocumentContent<'a>, Vec<Blobs<'a>>), Error> {
        let fields = &layout.definition.fields;
        let mut values = Vec::with_capacity(fields.len());
        let mut vectors = Vec::new();
        for (at, (field, locator)) in fields.iter().zip(&layout.locators).enumerate() {
            if let FieldType::Vector(spec) = &field.kind {
                let blobs = self.blobs(locator, spec)?;
                if !blobs.is_empty() {
                    values.push((at, FieldValue::Present));
                }
                vectors.push(blobs);
            } else {
                self.read_field(field, locator, &mut |input| values.push((at, input)))?;
            }
        }

        let text =
            |property: &Option<Property>| match self.load(property.as_ref()?, ValueForm::Text) {
                Value::Text(text) => Some(text),
                _ => None,
            };
        let score = text(&layout.score)
            .and_then(|score| parse_f64(&score))
            .filter(|score| score.is_finite())
            .unwrap_or(layout.definition.score);
        let language = text(&layout.language).and_then(|name| Language::named(&name));
        Ok((DocumentContent { score, language, values }, vectors))
    }

    /// Passes each value of a non-vector field to `add`. A JSON array yields one value per element.
    fn read_field(
        self,
        field: &Field,
        locator: &Locator,
        add: &mut dyn FnMut(FieldValue<'a>),
    ) -> Result<(), Error> {
        match (locator, self.body) {
            (Locator::Field(name), Body::Hash(hash)) => {
                if let Some(value) = hash.get(name) {
                    add(FieldValue::Text(bytes_of(value)));
                }
            }
            (Locator::Path(path), Body::Json(root)) => {
                for node in path.select(root)? {
                    match node.view() {
                        JsonView::Array(array) if array.is_empty() => add(FieldValue::Present),
                        JsonView::Array(array) => {
                            for element in array.iter() {
                                read_scalar(element, field, add)?;
                            }
                        }
                        _ => read_scalar(node, field, add)?,
                    }
                }
            }
            _ => unreachable!("the locator of a field fits the type of the index"),
        }
        Ok(())
    }

    /// Returns the vectors of an indexed document in the VECTOR field at position `field`.
    pub fn vectors(self, layout: &IndexLayout, field: usize) -> Blobs<'a> {
        let FieldType::Vector(spec) = &layout.definition.fields[field].kind else {
            unreachable!("the parser of queries checks the kind of the field")
        };
        self.blobs(&layout.locators[field], spec).unwrap_or_default()
    }

    /// Returns the vectors of a field in binary form. Fails if one has the wrong type or length.
    fn blobs(self, locator: &Locator, spec: &VectorSpec) -> Result<Blobs<'a>, Error> {
        let mut blobs = Vec::new();
        match (locator, self.body) {
            (Locator::Field(name), Body::Hash(hash)) => blobs.extend(hash.get(name).map(bytes_of)),
            (Locator::Path(path), Body::Json(root)) => {
                for node in path.select(root)? {
                    add_blobs(node, spec, &mut blobs)?;
                }
            }
            _ => unreachable!("the locator of a field fits the type of the index"),
        }

        for blob in &blobs {
            spec.check(blob)?;
        }
        Ok(blobs)
    }
}

/// Loads the values of one result row, and limits their total size and cost. Without the limits, a
/// short request could name the same long value or expensive JSON path many times.
pub struct RowLoader<'a> {
    pub source: DocumentSource<'a>,
    bytes: usize,
    steps: usize,
}

impl<'a> RowLoader<'a> {
    pub fn new(source: DocumentSource<'a>) -> Self {
        RowLoader { source, bytes: 0, steps: 0 }
    }

    pub fn load(
        &mut self,
        property: &Property,
        form: ValueForm,
        budget: &mut WorkBudget,
    ) -> Result<Value, Error> {
        let value = match (&property.locator, self.source.body) {
            (Locator::Path(path), Body::Json(root)) => {
                let (nodes, steps) = path.select_counting(root)?;
                budget.spend(4 * steps);
                self.steps += steps;
                if self.steps > ROW_STEPS_MAX + EXTRA_STEPS_PER_DOCUMENT_BYTE * root.bytes() {
                    return Err(document::JsonError::TooCostly.into());
                }
                json_value(&nodes, form)
            }
            _ => self.source.load(property, form),
        };

        budget.spend(20 + value.heap_bytes() / 8);
        self.bytes += value.heap_bytes();
        if self.bytes > ROW_BYTES_MAX { Err(Error::err("A row is too large")) } else { Ok(value) }
    }
}

fn bytes_of(element: Element<'_>) -> Cow<'_, [u8]> {
    match element {
        Element::Int(number) => itoa::Buffer::new().format(number).as_bytes().to_vec().into(),
        Element::Bytes(bytes) => bytes.into(),
        Element::Blob(blob) => blob[..].into(),
    }
}

/// Passes one JSON value to `add`. Null is skipped, and a type that the field cannot index fails.
fn read_scalar<'a>(
    node: JsonRef<'a>,
    field: &Field,
    add: &mut dyn FnMut(FieldValue<'a>),
) -> Result<(), Error> {
    match (node.view(), &field.kind) {
        (JsonView::Null, _) => {}
        (JsonView::Number(number), FieldType::Numeric) => add(FieldValue::Number(number.as_f64())),
        (
            JsonView::String(text),
            FieldType::Text { .. } | FieldType::Tag { .. } | FieldType::Geo,
        ) => {
            add(FieldValue::Text(text.into()));
        }
        (JsonView::Bool(is_true), FieldType::Tag { .. }) => {
            add(FieldValue::Text(if is_true { "true" } else { "false" }.as_bytes().into()));
        }
        (_, kind) => {
            let kind = kind.keyword();
            let name = shown(&field.name);
            return Err(error(format_args!("Invalid JSON type for the {kind} field '{name}'")));
        }
    }
    Ok(())
}

/// Appends the vectors in a JSON value, which must be a vector, an array of vectors, or null.
fn add_blobs<'a>(node: JsonRef<'a>, spec: &VectorSpec, blobs: &mut Blobs<'a>) -> Result<(), Error> {
    let wrong_type = || error("Invalid JSON type: a vector is an array of numbers");
    let number = |node: JsonRef<'_>| Some(node.as_number()?.as_f64());

    // An array that is already stored as packed `f32`s can be borrowed without conversion.
    if spec.element == hnsw::ElementType::F32
        && let Some(blob) = node.as_array().and_then(|array| array.packed_f32s())
    {
        blobs.push(blob.into());
        return Ok(());
    }

    match node.view() {
        JsonView::Null => {}
        JsonView::Array(array) if array.iter().next().and_then(number).is_some() => {
            let numbers: Option<Vec<f64>> = array.iter().map(number).collect();
            blobs.push(spec.encode(numbers.ok_or_else(wrong_type)?.into_iter())?.into());
        }
        JsonView::Array(array) => {
            for element in array.iter() {
                add_blobs(element, spec, blobs)?;
            }
        }
        _ => return Err(wrong_type()),
    }
    Ok(())
}

fn json_value(nodes: &[JsonRef<'_>], form: ValueForm) -> Value {
    match (nodes.first().map(|node| node.view()), form) {
        (None, _) => Value::Missing,
        (Some(JsonView::Null), ValueForm::Text | ValueForm::Typed) => Value::Null,
        (Some(JsonView::String(text)), ValueForm::Text | ValueForm::Typed) => {
            Value::Text(text.into())
        }
        (Some(JsonView::Bool(is_true)), ValueForm::Text | ValueForm::Typed) => {
            Value::Number(is_true.into())
        }
        (Some(JsonView::Number(number)), ValueForm::Typed) => Value::Number(number.as_f64()),
        _ => Value::Text(json_text(nodes, form).into()),
    }
}

/// Serializes all `nodes` as an array for [`ValueForm::Array`], and otherwise only the first.
/// `nodes` must not be empty.
fn json_text(nodes: &[JsonRef<'_>], form: ValueForm) -> Vec<u8> {
    let mut text = Vec::new();
    if form != ValueForm::Array {
        nodes[0].write(&mut text);
        return text;
    }

    for node in nodes {
        text.push(if text.is_empty() { b'[' } else { b',' });
        node.write(&mut text);
    }
    text.push(b']');
    text
}
