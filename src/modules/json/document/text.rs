//! Reads and writes JSON text (RFC 8259).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base::budget::Budget;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64;

use super::builder::{self, Built, ContainerBuilder, FLOATS_MAX, PACKED_BYTES_MAX};
use super::packed::{self, ARRAY, OBJECT};
use super::values::Borrowed;
use super::{Document, JsonError, JsonRef, JsonView, Number};

/// The cost of visiting and printing a value, without the bytes of its text.
const PRINT_UNITS: usize = 4;

impl Document {
    /// Parses JSON text. If an object repeats a name, the member gets the position of the first
    /// occurrence and the value of the last.
    pub fn parse(text: &[u8]) -> Result<Document, JsonError> {
        let text = str::from_utf8(text).map_err(|error| JsonError::Text(error.to_string()))?;
        let mut bytes = Vec::with_capacity(text.len().min(PACKED_BYTES_MAX) + 16);
        let mut source = serde_json::Deserializer::from_str(text);
        let built = Reader { bytes: &mut bytes, hashes: &mut Vec::new() }.deserialize(&mut source);
        match built.and_then(|built| source.end().map(|()| built)) {
            Ok(built) => Ok(built.into_document(&bytes)),
            Err(error) => Err(JsonError::Text(error.to_string())),
        }
    }
}

/// A serde visitor that appends one value to the builders' shared buffer.
struct Reader<'a> {
    bytes: &'a mut Vec<u8>,
    /// The hashes of the member names of all open objects, used to detect duplicates. A collision
    /// only costs an extra copy of the object.
    hashes: &'a mut Vec<u64>,
}

/// A member name that borrows from the input if possible. A plain `Cow` would always copy.
#[derive(serde::Deserialize)]
#[serde(transparent)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl Reader<'_> {
    fn number(self, number: Number) -> Built {
        packed::write_number(self.bytes, number);
        Built::Packed
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Built;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Built, D::Error> {
        source.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Built;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Built, E> {
        self.bytes.push(packed::NULL);
        Ok(Built::Packed)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Built, E> {
        Ok(Built::node(self.bytes, JsonRef::boolean(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Built, E> {
        Ok(self.number(Number::Int(value.into())))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Built, E> {
        Ok(self.number(Number::Int(value.into())))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Built, E> {
        Ok(self.number(Number::Float(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<Built, E> {
        Ok(Built::string(self.bytes, value.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Built, A::Error> {
        let hashes = self.hashes;
        let mut out = ContainerBuilder::new(self.bytes, ARRAY);
        while let Some(value) = source.next_element_seed(Reader { bytes: out.bytes, hashes })? {
            out.end_entry(&[], value);
        }
        Ok(out.finish(FLOATS_MAX))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Built, A::Error> {
        let Reader { bytes, hashes } = self;
        let start = bytes.len();
        let first_hash = hashes.len();

        let mut out = ContainerBuilder::new(bytes, OBJECT);
        hashes.reserve(32);
        while let Some(Name(name)) = source.next_key()? {
            hashes.push(xxh3_64(name.as_bytes()));
            packed::write_name(out.bytes, name.as_bytes());
            let value = source.next_value_seed(Reader { bytes: out.bytes, hashes })?;
            out.end_entry(name.as_bytes(), value);
        }
        let mut built = out.finish(FLOATS_MAX);

        // Duplicate names are rare, so they are removed afterwards by rebuilding the object.
        hashes[first_hash..].sort_unstable();
        if hashes[first_hash..].windows(2).any(|pair| pair[0] == pair[1]) {
            let object = without_repeats(&built.into_document(&bytes[start..]));
            bytes.truncate(start);
            built = Built::node(bytes, object.root());
        }
        hashes.truncate(first_hash);
        Ok(built)
    }
}

/// Keeps one member for each name, with the position of the first and the value of the last.
fn without_repeats(object: &Document) -> Document {
    let entries = object.root().as_object().expect("an object").entries();
    let mut last = BTreeMap::new();
    last.extend(entries.clone());
    builder::collect(
        OBJECT,
        &mut entries.filter_map(|(name, _)| Some((name, last.remove(name)?.share()))),
    )
}

impl<'a> JsonRef<'a> {
    /// Appends the compact JSON text of the value.
    pub fn write(self, out: &mut Vec<u8>) {
        JsonPrinter::new(out, None, &mut Budget::unlimited()).value(self);
    }

    pub fn to_text(self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.bytes() + self.bytes() / 2);
        self.write(&mut text);
        text
    }
}

/// The whitespace used for pretty-printing (the INDENT, NEWLINE and SPACE options of JSON.GET).
#[derive(Clone, Copy, Debug, Default)]
pub struct Whitespace<'a> {
    /// At the start of a line, once for each level.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// After the colon of a member.
    pub space: &'a [u8],
}

/// Prints values as JSON text. It can also wrap them in containers that belong to no document.
///
/// Paths and whitespace can make a text far larger than its document. The printer stops when its
/// budget is exceeded, so the caller must check the budget before it uses the text.
pub struct JsonPrinter<'a> {
    out: &'a mut Vec<u8>,
    layout: Option<Whitespace<'a>>,
    pub budget: &'a mut Budget,
    /// The length of the output that has been charged.
    charged: usize,
    level: usize,
    /// Whether the innermost open container has no entry yet.
    is_first: bool,
}

impl<'a> JsonPrinter<'a> {
    pub fn new(
        out: &'a mut Vec<u8>,
        layout: Option<Whitespace<'a>>,
        budget: &'a mut Budget,
    ) -> Self {
        JsonPrinter { charged: out.len(), out, layout, budget, level: 0, is_first: true }
    }

    /// Charges `units`, the output so far, and `bytes` that are about to be written. Returns false
    /// if the budget is exceeded.
    #[inline]
    fn charge(&mut self, units: usize, bytes: usize) -> bool {
        let uncharged = (self.out.len() + bytes).saturating_sub(self.charged);
        self.charged += uncharged;
        self.budget.spend(units).is_ok() && self.budget.hold(uncharged).is_ok()
    }

    fn string(&mut self, text: &[u8]) {
        if self.charge(0, text.len()) {
            let start = self.out.len();
            write_string(self.out, text);
            // Each escape makes the text longer, and is slow.
            self.charge(self.out.len() - start - text.len(), 0);
        }
    }

    pub fn value(&mut self, node: JsonRef<'_>) {
        if !self.charge(PRINT_UNITS + node.view_units(), 0) {
            return;
        }

        // Print an `f32` directly. In this range, neither `f32` nor `f64` uses an exponent, so the
        // text is the same.
        if let Borrowed::Packed(item) = node.0
            && item.tag == packed::F32_TEXT
            && (1e-4..1e12).contains(&item.f32().abs())
        {
            self.out.extend(ryu::Buffer::new().format_finite(item.f32()).as_bytes());
            return;
        }

        match node.view() {
            JsonView::Null => self.out.extend(b"null"),
            JsonView::Bool(true) => self.out.extend(b"true"),
            JsonView::Bool(false) => self.out.extend(b"false"),
            JsonView::Number(number) => number.write(self.out),
            JsonView::String(text) => self.string(text),
            JsonView::Array(array) => self.array(array.iter()),
            JsonView::Object(object) => {
                self.open(b'{');
                for (name, value) in object.entries() {
                    if self.budget.check().is_err() {
                        break;
                    }
                    self.name(name);
                    self.value(value);
                }
                self.close(b'}');
            }
        }
    }

    pub fn array<'n>(&mut self, elements: impl IntoIterator<Item = JsonRef<'n>>) {
        self.open(b'[');
        for element in elements {
            if self.budget.check().is_err() {
                break;
            }
            self.begin_entry();
            self.value(element);
        }
        self.close(b']');
    }

    pub fn open(&mut self, bracket: u8) {
        self.out.push(bracket);
        self.level += 1;
        self.is_first = true;
    }

    /// Starts an object member. The caller prints its value next.
    pub fn name(&mut self, name: &[u8]) {
        self.begin_entry();
        self.string(name);
        self.out.push(b':');
        if let Some(layout) = &self.layout {
            self.out.extend(layout.space);
        }
    }

    pub fn close(&mut self, bracket: u8) {
        self.level -= 1;
        if !std::mem::take(&mut self.is_first) {
            self.break_line();
        }
        self.out.push(bracket);
    }

    fn begin_entry(&mut self) {
        if !std::mem::take(&mut self.is_first) {
            self.out.push(b',');
        }
        self.break_line();
    }

    #[inline]
    fn break_line(&mut self) {
        let Some(Whitespace { indent, newline, .. }) = self.layout else { return };
        if self.charge(self.level / 2, newline.len() + self.level * indent.len()) {
            self.out.extend(newline);
            for _ in 0..self.level {
                self.out.extend(indent);
            }
        }
    }
}

/// Appends a quoted string. Unlike Lua's `cjson`, this escapes only what JSON requires.
pub fn write_string(out: &mut Vec<u8>, mut text: &[u8]) {
    let is_special = |&byte: &u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    // The fold has no early exit, so that the compiler can vectorize it.
    let is_plain =
        |block: &&[u8; 16]| !block.iter().fold(false, |any, byte| any | is_special(byte));

    out.reserve(text.len() + 2);
    out.push(b'"');
    loop {
        let plain = 16 * text.as_chunks().0.iter().take_while(is_plain).count();
        let Some(at) = text[plain..].iter().position(is_special).map(|at| plain + at) else {
            break;
        };
        out.extend(&text[..at]);
        match text[at] {
            0x08 => out.extend(b"\\b"),
            b'\t' => out.extend(b"\\t"),
            b'\n' => out.extend(b"\\n"),
            0x0c => out.extend(b"\\f"),
            b'\r' => out.extend(b"\\r"),
            byte @ ..b' ' => out.extend(format!("\\u{byte:04x}").as_bytes()),
            byte => out.extend([b'\\', byte]),
        }
        text = &text[at + 1..];
    }
    out.extend(text);
    out.push(b'"');
}
