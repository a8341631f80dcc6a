//! Reads values from a hash or a JSON document, both for indexing and for query results.

use std::borrow::Cow;
use std::sync::Arc;

use base::budget::{Budget, OverBudget};
use base::numbers::parse_f64;
use base::resp::Error;
use json::document::{self, Appended, ChangedPath, JsonPath, JsonPrinter, JsonRef, JsonView};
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

/// Receives the name and the value of a field, and charges its work to the budget.
type PairVisitor<'a> = dyn FnMut(&[u8], &[u8], &mut WorkBudget) -> Result<(), OverBudget> + 'a;

/// The cost of looking up a value and copying it, without its length.
const LOAD_UNITS: usize = 20;
/// The time and the memory of indexing one value, without its text.
const VALUE_UNITS: usize = 25;
const VALUE_BYTES: usize = 64;
/// The time and the memory of indexing one byte of text.
const TEXT_UNITS: usize = 4;
const TEXT_BYTES: usize = 4;
/// The time and the memory of one tag. Each TAG field has its own dictionary.
const TAG_UNITS: usize = 45;
const TAG_BYTES: usize = 100;
/// The time and the memory of one vector, and the time of each of its elements.
const VECTOR_UNITS: usize = 100;
const VECTOR_BYTES: usize = 200;
const DIMENSION_UNITS: usize = 12;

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
    /// The position in the schema, if the property is a field.
    pub(super) field: Option<usize>,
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
    /// The memory of the key. It depends on the encoding.
    pub bytes: usize,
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
    pub fn new(record: &'a Record, key_type: KeyType, clock_ms: i64) -> Option<Self> {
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
        Some(DocumentSource { key: record.key(), bytes: record.heap_bytes(), body })
    }

    /// Returns a size that is the same on all nodes, whatever the encoding. Stops counting at
    /// `limit`.
    pub(super) fn content_bytes(self, limit: usize) -> usize {
        const FIELD_BYTES: usize = 4;

        let hash = match self.body {
            Body::Hash(hash) => hash,
            Body::Json(root) => return root.content_bytes(limit),
        };
        let mut bytes = 0;
        for (name, value, ..) in hash.iter() {
            if bytes >= limit {
                break;
            }
            bytes += FIELD_BYTES + bytes_of(name).len() + bytes_of(value).len();
        }
        bytes.min(limit)
    }

    /// Loads a property. A request or a definition can name the same long value or expensive path
    /// many times, so each load is charged.
    pub fn load(
        self,
        property: &Property,
        form: ValueForm,
        budget: &mut Budget,
    ) -> Result<Value, OverBudget> {
        budget.spend(LOAD_UNITS)?;
        match (&property.locator, self.body) {
            (Locator::Key, _) => text_value(self.key, budget),
            (Locator::Field(name), Body::Hash(hash)) => {
                let Some(text) = hash.get(name).map(bytes_of) else { return Ok(Value::Missing) };
                if property.is_numeric && form == ValueForm::Typed {
                    budget.spend(text.len() / 4)?;
                    if let Some(number) = parse_f64(&text) {
                        return Ok(Value::Number(number));
                    }
                }
                text_value(&text, budget)
            }
            (Locator::Path(path), Body::Json(root)) => {
                json_value(&path.select(root, budget)?, form, budget)
            }
            _ => Ok(Value::Missing),
        }
    }

    /// Visits each field of a hash with its value. For a JSON document, visits `$` with its text.
    pub fn for_each_pair(
        self,
        form: ValueForm,
        budget: &mut WorkBudget,
        visit: &mut PairVisitor<'_>,
    ) -> Result<(), OverBudget> {
        match self.body {
            Body::Hash(hash) => {
                for (name, value, ..) in hash.iter() {
                    let name = bytes_of(name);
                    let value = bytes_of(value);
                    budget.spend(LOAD_UNITS);
                    budget.hold(name.len() + value.len())?;
                    visit(&name, &value, budget)?;
                }
                Ok(())
            }
            Body::Json(root) => visit(b"$", &json_text(&[root], form, &mut budget.limit)?, budget),
        }
    }

    /// Extracts the values for the postings, and the vectors of each VECTOR field. It also charges
    /// their indexing, which cannot stop halfway. Fails if a value is invalid for its field.
    pub(super) fn content(
        self,
        layout: &IndexLayout,
        budget: &mut Budget,
    ) -> Result<(DocumentContent<'a>, Vec<Blobs<'a>>), Error> {
        let fields = &layout.definition.fields;
        let mut values = Vec::with_capacity(fields.len());
        let mut vectors = Vec::new();
        let mut composite_fields = Vec::new();
        for (at, (field, locator)) in fields.iter().zip(&layout.locators).enumerate() {
            budget.spend(LOAD_UNITS)?;
            if let FieldType::Vector(spec) = &field.kind {
                let blobs = self.blobs(locator, spec, budget)?;
                if !blobs.is_empty() {
                    values.push((at, FieldValue::Present));
                }
                vectors.push(blobs);
            } else if self
                .read_field(field, locator, budget, &mut |input| values.push((at, input)))?
            {
                composite_fields.push(at);
            }
        }

        let mut text = |property: &Option<Property>| match property {
            Some(property) => {
                self.load(property, ValueForm::Text, budget).map(|value| match value {
                    Value::Text(text) => Some(text),
                    _ => None,
                })
            }
            None => Ok(None),
        };
        let score = text(&layout.score)?
            .and_then(|score| parse_f64(&score))
            .filter(|score| score.is_finite())
            .unwrap_or(layout.definition.score);
        let language = text(&layout.language)?.and_then(|name| Language::named(&name));
        Ok((DocumentContent { score, language, values, composite_fields }, vectors))
    }

    /// Passes each value of a non-vector field to `add`. A JSON array yields one value per element.
    /// Returns true if the field is one of the [`DocumentContent::composite_fields`].
    fn read_field(
        self,
        field: &Field,
        locator: &Locator,
        budget: &mut Budget,
        add: &mut dyn FnMut(FieldValue<'a>),
    ) -> Result<bool, Error> {
        match (locator, self.body) {
            (Locator::Field(name), Body::Hash(hash)) => {
                let value = hash.get(name).map(|value| FieldValue::Text(bytes_of(value)));
                add_value(field, value, budget, add)?;
                Ok(false)
            }
            (Locator::Path(path), Body::Json(root)) => {
                let nodes = path.select(root, budget)?;
                let is_composite = match nodes[..] {
                    [] => false,
                    [node] => !matches!(node.view(), JsonView::String(_) | JsonView::Number(_)),
                    _ => true,
                };
                for node in nodes {
                    add_node(field, node, budget, add)?;
                }
                Ok(is_composite)
            }
            _ => unreachable!("the locator of a field fits the type of the index"),
        }
    }

    /// Returns the values that an edit has appended to the field at `position`, and charges what
    /// they add to [`Self::content`]. Returns `None` if the field may have changed in another way,
    /// or if a value is invalid or over the budget.
    pub(super) fn appended_values(
        self,
        layout: &IndexLayout,
        position: usize,
        changed: ChangedPath<'_>,
        budget: &mut Budget,
    ) -> Option<Vec<(usize, FieldValue<'a>)>> {
        let (Locator::Path(path), Body::Json(root)) = (&layout.locators[position], self.body)
        else {
            return None;
        };
        let mut values = Vec::new();
        if !path.is_affected_by(changed) {
            return Some(values);
        }

        let field = &layout.definition.fields[position];
        let add = &mut |value| values.push((position, value));
        match path.select_appended(root, changed, budget).ok()?? {
            Appended::Selected(nodes) if nodes.is_empty() => return Some(Vec::new()),
            Appended::Selected(nodes) => {
                for node in nodes {
                    add_node(field, node, budget, add).ok()?;
                }
            }
            Appended::Elements(elements) => {
                for element in elements {
                    add_value(field, read_scalar(element, field).ok()?, budget, add).ok()?;
                }
            }
        }

        // Even a null can make the field composite, which only a full read finds out.
        if values.is_empty() { None } else { Some(values) }
    }

    /// Returns the vectors of an indexed document in the VECTOR field at position `field`. The
    /// result is void if the budget is exceeded.
    pub fn vectors(self, layout: &IndexLayout, field: usize, budget: &mut Budget) -> Blobs<'a> {
        let FieldType::Vector(spec) = &layout.definition.fields[field].kind else {
            unreachable!("the parser of queries checks the kind of the field")
        };
        self.read_blobs(&layout.locators[field], spec, budget).unwrap_or_default()
    }

    /// Like [`Self::read_blobs`], and charges the indexing of the vectors.
    fn blobs(
        self,
        locator: &Locator,
        spec: &VectorSpec,
        budget: &mut Budget,
    ) -> Result<Blobs<'a>, Error> {
        let blobs = self.read_blobs(locator, spec, budget)?;
        budget.spend(blobs.len() * (VECTOR_UNITS + spec.dimensions * DIMENSION_UNITS))?;
        budget.hold(blobs.len() * (VECTOR_BYTES + spec.dimensions * size_of::<f32>()))?;
        Ok(blobs)
    }

    /// Returns the vectors of a field in binary form. Fails if one has the wrong type or length.
    fn read_blobs(
        self,
        locator: &Locator,
        spec: &VectorSpec,
        budget: &mut Budget,
    ) -> Result<Blobs<'a>, Error> {
        let mut blobs = Vec::new();
        match (locator, self.body) {
            (Locator::Field(name), Body::Hash(hash)) => blobs.extend(hash.get(name).map(bytes_of)),
            (Locator::Path(path), Body::Json(root)) => {
                for node in path.select(root, budget)? {
                    add_blobs(node, spec, &mut blobs, budget)?;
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

/// Passes a selected JSON value to `add`, or each of its elements if it is an array.
fn add_node<'a>(
    field: &Field,
    node: JsonRef<'a>,
    budget: &mut Budget,
    add: &mut dyn FnMut(FieldValue<'a>),
) -> Result<(), Error> {
    match node.as_array() {
        Some(array) if array.is_empty() => {
            add_value(field, Some(FieldValue::Present), budget, add)?
        }
        Some(array) => {
            for element in array.iter() {
                add_value(field, read_scalar(element, field)?, budget, add)?;
            }
        }
        None => add_value(field, read_scalar(node, field)?, budget, add)?,
    }
    Ok(())
}

fn add_value<'a>(
    field: &Field,
    value: Option<FieldValue<'a>>,
    budget: &mut Budget,
    add: &mut dyn FnMut(FieldValue<'a>),
) -> Result<(), OverBudget> {
    budget.spend(VALUE_UNITS)?;
    if let Some(value) = value {
        charge_value(field, &value, budget)?;
        add(value);
    }
    Ok(())
}

/// Charges the indexing of one value.
fn charge_value(
    field: &Field,
    value: &FieldValue<'_>,
    budget: &mut Budget,
) -> Result<(), OverBudget> {
    budget.hold(VALUE_BYTES)?;
    let FieldValue::Text(text) = value else { return Ok(()) };

    if let FieldType::Tag { separator } = field.kind {
        let tags = 1 + separator.map_or(0, |byte| memchr::memchr_iter(byte, text).count());
        budget.spend(tags * TAG_UNITS + text.len())?;
        return budget.hold(tags * TAG_BYTES + text.len());
    }
    budget.spend(text.len() * TEXT_UNITS)?;
    budget.hold(text.len() * TEXT_BYTES)
}

fn text_value(text: &[u8], budget: &mut Budget) -> Result<Value, OverBudget> {
    budget.hold(text.len())?;
    Ok(Value::text(text))
}

fn bytes_of(element: Element<'_>) -> Cow<'_, [u8]> {
    match element {
        Element::Int(number) => itoa::Buffer::new().format(number).as_bytes().to_vec().into(),
        Element::Bytes(bytes) => bytes.into(),
        Element::Blob(blob) => blob[..].into(),
    }
}

/// Converts one JSON value. Null is skipped, and a type that the field cannot index fails.
fn read_scalar<'a>(node: JsonRef<'a>, field: &Field) -> Result<Option<FieldValue<'a>>, Error> {
    Ok(Some(match (node.view(), &field.kind) {
        (JsonView::Null, _) => return Ok(None),
        (JsonView::Number(number), FieldType::Numeric) => FieldValue::Number(number.as_f64()),
        (
            JsonView::String(text),
            FieldType::Text { .. }
            | FieldType::Tag { .. }
            | FieldType::Geo
            | FieldType::GeoShape(_),
        ) => FieldValue::Text(text.into()),
        (JsonView::Bool(is_true), FieldType::Tag { .. }) => {
            FieldValue::Text(if is_true { "true" } else { "false" }.as_bytes().into())
        }
        (_, kind) => {
            let kind = kind.keyword();
            let name = shown(&field.name);
            return Err(error(format_args!("Invalid JSON type for the {kind} field '{name}'")));
        }
    }))
}

/// Appends the vectors in a JSON value, which must be a vector, an array of vectors, or null.
fn add_blobs<'a>(
    node: JsonRef<'a>,
    spec: &VectorSpec,
    blobs: &mut Blobs<'a>,
    budget: &mut Budget,
) -> Result<(), Error> {
    let wrong_type = || error("Invalid JSON type: a vector is an array of numbers");
    let number = |node: JsonRef<'_>| Some(node.as_number()?.as_f64());

    // The charge must not depend on whether the numbers have to be converted.
    let first = node.as_array().and_then(|array| array.iter().next());
    let is_vector = first.and_then(number).is_some();
    budget.spend(VALUE_UNITS)?;
    if is_vector {
        budget.spend(spec.dimensions * DIMENSION_UNITS)?;
        budget.hold(spec.blob_bytes())?;
    }

    // An array that is already stored as packed `f32`s can be borrowed without conversion.
    if spec.element == hnsw::ElementType::F32
        && let Some(blob) = node.as_array().and_then(|array| array.packed_f32s())
    {
        spec.check(blob)?;
        blobs.push(blob.into());
        return Ok(());
    }

    match node.view() {
        JsonView::Null => {}
        JsonView::Array(array) if is_vector => {
            let numbers: Option<Vec<f64>> = array.iter().map(number).collect();
            blobs.push(spec.encode(numbers.ok_or_else(wrong_type)?.into_iter())?.into());
        }
        JsonView::Array(array) => {
            for element in array.iter() {
                add_blobs(element, spec, blobs, budget)?;
            }
        }
        _ => return Err(wrong_type()),
    }
    Ok(())
}

fn json_value(
    nodes: &[JsonRef<'_>],
    form: ValueForm,
    budget: &mut Budget,
) -> Result<Value, OverBudget> {
    Ok(match (nodes.first().map(|node| node.view()), form) {
        (None, _) => Value::Missing,
        (Some(JsonView::Null), ValueForm::Text | ValueForm::Typed) => Value::Null,
        (Some(JsonView::String(text)), ValueForm::Text | ValueForm::Typed) => {
            text_value(text, budget)?
        }
        (Some(JsonView::Bool(is_true)), ValueForm::Text | ValueForm::Typed) => {
            Value::Number(is_true.into())
        }
        (Some(JsonView::Number(number)), ValueForm::Typed) => Value::Number(number.as_f64()),
        _ => text_value(&json_text(nodes, form, budget)?, budget)?,
    })
}

/// Serializes all `nodes` as an array for [`ValueForm::Array`], and otherwise only the first.
/// `nodes` must not be empty.
fn json_text(
    nodes: &[JsonRef<'_>],
    form: ValueForm,
    budget: &mut Budget,
) -> Result<Vec<u8>, OverBudget> {
    let mut text = Vec::new();
    let mut printer = JsonPrinter::new(&mut text, None, budget);
    if form == ValueForm::Array {
        printer.array(nodes.iter().copied());
    } else {
        printer.value(nodes[0]);
    }
    budget.check().map(|()| text)
}
