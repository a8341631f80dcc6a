//! Reads values from a hash or a JSON document, for the index and for results.

use std::borrow::Cow;
use std::sync::Arc;

use base::numbers::parse_f64;
use base::resp::Error;
use json::document::{self, Node, Path, View};
use storage::data::listpack::Element;
use storage::value::hash::Live;
use storage::value::{Record, ValueRef};

use super::Layout;
use crate::postings::{Content, Input};
use crate::schema::arguments::{error, shown};
use crate::schema::{Field, KeyType, Kind, Language};
use crate::value::Value;
use crate::vectors::Spec;
use crate::work::Allowance;

const ROW_BYTES_MAX: usize = 64 << 20;
/// For all JSON paths of a row, in a small document.
const ROW_STEPS_MAX: usize = 100_000;

/// Where a key has a value.
#[derive(Clone)]
pub(super) enum Locator {
    Nothing,
    Key,
    Field(Arc<[u8]>),
    Path(Arc<Path>),
}

/// Something that a query can show or sort by ([`Layout::property`]).
#[derive(Clone)]
pub struct Property {
    pub(super) locator: Locator,
    pub(super) is_numeric: bool,
}

/// How [`Source::load`] presents a value. Of several JSON values, the first two forms take the
/// first. An array or an object is its JSON text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Numbers keep their digits.
    Text,
    /// JSON numbers and NUMERIC fields are numbers.
    Typed,
    /// Dialect 3: the text of a JSON array with all values.
    Array,
}

/// The vectors of one field of a document.
pub type Blobs<'a> = Vec<Cow<'a, [u8]>>;

/// A key with the type of an index.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub key: &'a [u8],
    body: Body<'a>,
}

#[derive(Clone, Copy)]
enum Body<'a> {
    Hash(Live<'a>),
    Json(Node<'a>),
}

impl<'a> Source<'a> {
    /// Leaves out all that expires before `clock_ms`.
    pub(super) fn new(record: &'a Record, key_type: KeyType, clock_ms: i64) -> Option<Self> {
        let body = match (key_type, record.value()) {
            _ if record.is_expired(clock_ms) => return None,
            (KeyType::Hash, ValueRef::Hash(hash)) => {
                Body::Hash(Some(Live::new(hash, clock_ms)).filter(|hash| !hash.is_empty())?)
            }
            (KeyType::Hash, _) => return None,
            (KeyType::Json, value) => Body::Json(value.extension::<document::Document>()?.root()),
        };
        Some(Source { key: record.key(), body })
    }

    /// For a property that the definition names. Those of a request need a [`Loader`].
    pub fn load(self, property: &Property, form: Form) -> Value {
        match (&property.locator, self.body) {
            (Locator::Key, _) => Value::Text(self.key.into()),
            (Locator::Field(name), Body::Hash(hash)) => {
                let Some(text) = hash.get(name).map(bytes_of) else { return Value::Missing };
                let number = (property.is_numeric && form == Form::Typed).then(|| parse_f64(&text));
                number.flatten().map_or_else(|| Value::Text(text.into()), Value::Number)
            }
            (Locator::Path(path), Body::Json(root)) => {
                json_value(&path.select(root).unwrap_or_default(), form)
            }
            _ => Value::Missing,
        }
    }

    /// The fields of a hash with their values, or `$` with the text of a JSON document.
    pub fn for_each_pair(self, form: Form, visit: &mut dyn FnMut(&[u8], &[u8])) {
        match self.body {
            Body::Hash(hash) => hash.iter().for_each(|it| visit(&bytes_of(it.0), &bytes_of(it.1))),
            Body::Json(root) => visit(b"$", &json_text(&[root], form)),
        }
    }

    /// Returns what the postings need, and the vectors of each VECTOR field. Fails if a value does
    /// not fit its field.
    pub(super) fn content(self, layout: &Layout) -> Result<(Content<'a>, Vec<Blobs<'a>>), Error> {
        let fields = &layout.definition.fields;
        let (mut values, mut vectors) = (Vec::with_capacity(fields.len()), Vec::new());
        for (at, (field, locator)) in fields.iter().zip(&layout.locators).enumerate() {
            if let Kind::Vector(spec) = &field.kind {
                let blobs = self.blobs(locator, spec)?;
                values.extend(blobs.first().map(|_| (at, Input::Present)));
                vectors.push(blobs);
            } else {
                self.read_field(field, locator, &mut |input| values.push((at, input)))?;
            }
        }
        let text = |property: &Option<Property>| match self.load(property.as_ref()?, Form::Text) {
            Value::Text(text) => Some(text),
            _ => None,
        };
        let score = text(&layout.score).and_then(|it| parse_f64(&it)).filter(|it| it.is_finite());
        let language = text(&layout.language).and_then(|name| Language::named(&name));
        Ok((Content { score: score.unwrap_or(layout.definition.score), language, values }, vectors))
    }

    fn read_field(
        self,
        field: &Field,
        locator: &Locator,
        add: &mut dyn FnMut(Input<'a>),
    ) -> Result<(), Error> {
        match (locator, self.body) {
            (Locator::Field(name), Body::Hash(hash)) => {
                hash.get(name).into_iter().for_each(|value| add(Input::Text(bytes_of(value))));
            }
            (Locator::Path(path), Body::Json(root)) => {
                for node in path.select(root)? {
                    match node.view() {
                        View::Array(array) if array.is_empty() => add(Input::Present),
                        View::Array(array) => {
                            array
                                .iter()
                                .try_for_each(|element| read_scalar(element, field, add))?;
                        }
                        _ => read_scalar(node, field, add)?,
                    }
                }
            }
            _ => unreachable!("the locator of a field fits the type of the index"),
        }
        Ok(())
    }

    /// The vectors of a VECTOR field of an indexed document.
    pub fn vectors(self, layout: &Layout, field: usize) -> Blobs<'a> {
        let Kind::Vector(spec) = &layout.definition.fields[field].kind else {
            unreachable!("the parser of queries checks the kind of the field")
        };
        self.blobs(&layout.locators[field], spec).unwrap_or_default()
    }

    fn blobs(self, locator: &Locator, spec: &Spec) -> Result<Blobs<'a>, Error> {
        let mut blobs = Vec::new();
        match (locator, self.body) {
            (Locator::Field(name), Body::Hash(hash)) => blobs.extend(hash.get(name).map(bytes_of)),
            (Locator::Path(path), Body::Json(root)) => {
                path.select(root)?
                    .into_iter()
                    .try_for_each(|it| add_blobs(it, spec, &mut blobs))?;
            }
            _ => unreachable!("the locator of a field fits the type of the index"),
        }
        blobs.iter().try_for_each(|blob| spec.check(blob)).map(|()| blobs)
    }
}

/// Loads the values of one row. A request can name one long value or one costly path many times, so
/// the row has limits.
pub struct Loader<'a> {
    pub source: Source<'a>,
    bytes: usize,
    steps: usize,
}

impl<'a> Loader<'a> {
    pub fn new(source: Source<'a>) -> Self {
        Loader { source, bytes: 0, steps: 0 }
    }

    pub fn load(
        &mut self,
        property: &Property,
        form: Form,
        allowance: &mut Allowance,
    ) -> Result<Value, Error> {
        let value = match (&property.locator, self.source.body) {
            (Locator::Path(path), Body::Json(root)) => {
                let (nodes, steps) = path.select_counting(root)?;
                allowance.spend(4 * steps);
                self.steps += steps;
                if self.steps > ROW_STEPS_MAX + 16 * root.bytes() {
                    return Err(document::Error::TooCostly.into());
                }
                json_value(&nodes, form)
            }
            _ => self.source.load(property, form),
        };
        allowance.spend(20 + value.heap_bytes() / 8);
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

fn read_scalar<'a>(
    node: Node<'a>,
    field: &Field,
    add: &mut dyn FnMut(Input<'a>),
) -> Result<(), Error> {
    match (node.view(), &field.kind) {
        (View::Null, _) => {}
        (View::Number(number), Kind::Numeric) => add(Input::Number(number.as_f64())),
        (View::String(text), Kind::Text { .. } | Kind::Tag { .. } | Kind::Geo) => {
            add(Input::Text(text.into()));
        }
        (View::Bool(is_true), Kind::Tag { .. }) => {
            add(Input::Text(if is_true { "true" } else { "false" }.as_bytes().into()));
        }
        (_, kind) => {
            let (kind, name) = (kind.keyword(), shown(&field.name));
            return Err(error(format_args!("Invalid JSON type for the {kind} field '{name}'")));
        }
    }
    Ok(())
}

/// A node is a vector, an array of vectors, or null.
fn add_blobs<'a>(node: Node<'a>, spec: &Spec, blobs: &mut Blobs<'a>) -> Result<(), Error> {
    let wrong_type = || error("Invalid JSON type: a vector is an array of numbers");
    let number = |node: Node<'_>| Some(node.as_number()?.as_f64());
    if spec.element == hnsw::Element::F32
        && let Some(blob) = node.as_array().and_then(|array| array.packed_f32s())
    {
        blobs.push(blob.into());
        return Ok(());
    }
    match node.view() {
        View::Null => {}
        View::Array(array) if array.iter().next().and_then(number).is_some() => {
            let numbers: Option<Vec<f64>> = array.iter().map(number).collect();
            blobs.push(spec.encode(numbers.ok_or_else(wrong_type)?.into_iter())?.into());
        }
        View::Array(array) => array.iter().try_for_each(|it| add_blobs(it, spec, blobs))?,
        _ => return Err(wrong_type()),
    }
    Ok(())
}

fn json_value(nodes: &[Node<'_>], form: Form) -> Value {
    match (nodes.first().map(|node| node.view()), form) {
        (None, _) => Value::Missing,
        (Some(View::Null), Form::Text | Form::Typed) => Value::Null,
        (Some(View::String(text)), Form::Text | Form::Typed) => Value::Text(text.into()),
        (Some(View::Bool(is_true)), Form::Text | Form::Typed) => Value::Number(is_true.into()),
        (Some(View::Number(number)), Form::Typed) => Value::Number(number.as_f64()),
        _ => Value::Text(json_text(nodes, form).into()),
    }
}

fn json_text(nodes: &[Node<'_>], form: Form) -> Vec<u8> {
    let mut text = Vec::new();
    if form != Form::Array {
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
