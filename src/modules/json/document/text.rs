//! Reads and writes JSON text (RFC 8259).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64;

use super::builder::{self, Builder, Built, FLOATS_MAX, PACKED_BYTES_MAX};
use super::packed::{self, ARRAY, OBJECT};
use super::values::Borrowed;
use super::{Document, Error, Node, Number, View};

impl Document {
    /// Of members with the same name, the first gives the position, and the last the value.
    pub fn parse(text: &[u8]) -> Result<Document, Error> {
        let text = str::from_utf8(text).map_err(|error| Error::Text(error.to_string()))?;
        let mut bytes = Vec::with_capacity(text.len().min(PACKED_BYTES_MAX) + 16);
        let mut source = serde_json::Deserializer::from_str(text);
        let built = Reader { bytes: &mut bytes, hashes: &mut Vec::new() }.deserialize(&mut source);
        match built.and_then(|built| source.end().map(|()| built)) {
            Ok(built) => Ok(built.into_document(&bytes)),
            Err(error) => Err(Error::Text(error.to_string())),
        }
    }
}

/// Reads one value into the buffer of the builders.
struct Reader<'a> {
    bytes: &'a mut Vec<u8>,
    /// Those of the names in all open objects. A collision only costs a copy of its object.
    hashes: &'a mut Vec<u64>,
}

/// A plain `Cow` would always copy.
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
        Ok(Built::node(self.bytes, Node::boolean(value)))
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
        let (mut out, hashes) = (Builder::new(self.bytes, ARRAY), self.hashes);
        while let Some(value) = source.next_element_seed(Reader { bytes: out.bytes, hashes })? {
            out.end_entry(&[], value);
        }
        Ok(out.finish(FLOATS_MAX))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Built, A::Error> {
        let Reader { bytes, hashes } = self;
        let (start, first_hash) = (bytes.len(), hashes.len());
        let mut out = Builder::new(bytes, OBJECT);
        hashes.reserve(32);
        while let Some(Name(name)) = source.next_key()? {
            hashes.push(xxh3_64(name.as_bytes()));
            packed::write_name(out.bytes, name.as_bytes());
            let value = source.next_value_seed(Reader { bytes: out.bytes, hashes })?;
            out.end_entry(name.as_bytes(), value);
        }
        let mut built = out.finish(FLOATS_MAX);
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

fn without_repeats(object: &Document) -> Document {
    let entries = object.root().as_object().expect("an object").entries();
    let mut last = BTreeMap::new();
    last.extend(entries.clone());
    builder::collect(
        OBJECT,
        &mut entries.filter_map(|(name, _)| Some((name, last.remove(name)?.share()))),
    )
}

impl<'a> Node<'a> {
    /// Appends the text without any white space.
    pub fn write(self, out: &mut Vec<u8>) {
        Printer::new(out, None, usize::MAX).value(self);
    }

    pub fn to_text(self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.bytes() + self.bytes() / 2);
        self.write(&mut text);
        text
    }
}

/// The white space of a text.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout<'a> {
    /// At the start of a line, once for each level.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// After the colon of a member.
    pub space: &'a [u8],
}

/// Writes values, and containers around them that are in no document.
pub struct Printer<'a> {
    out: &'a mut Vec<u8>,
    layout: Option<Layout<'a>>,
    bytes_max: usize,
    level: usize,
    /// Whether the innermost open container has no entry yet.
    is_first: bool,
}

impl<'a> Printer<'a> {
    pub fn new(out: &'a mut Vec<u8>, layout: Option<Layout<'a>>, bytes_max: usize) -> Self {
        Printer { out, layout, bytes_max, level: 0, is_first: true }
    }

    /// Whether the text has exceeded its limit. Then parts of it may be missing.
    pub fn is_full(&self) -> bool {
        self.out.len() > self.bytes_max
    }

    pub fn value(&mut self, node: Node<'_>) {
        // In this range, neither kind of float is written with an exponent.
        if let Borrowed::Packed(item) = node.0
            && item.tag == packed::F32_TEXT
            && (1e-4..1e12).contains(&item.f32().abs())
        {
            return self.out.extend(ryu::Buffer::new().format_finite(item.f32()).as_bytes());
        }
        match node.view() {
            View::Null => self.out.extend(b"null"),
            View::Bool(true) => self.out.extend(b"true"),
            View::Bool(false) => self.out.extend(b"false"),
            View::Number(number) => number.write(self.out),
            View::String(text) => write_string(self.out, text),
            View::Array(array) => self.array(array.iter()),
            View::Object(object) => {
                self.open(b'{');
                for (name, value) in object.entries() {
                    if self.is_full() {
                        break;
                    }
                    self.name(name);
                    self.value(value);
                }
                self.close(b'}');
            }
        }
    }

    pub fn array<'n>(&mut self, elements: impl IntoIterator<Item = Node<'n>>) {
        self.open(b'[');
        for element in elements {
            if self.is_full() {
                break;
            }
            self.begin_entry();
            self.value(element);
        }
        self.close(b']');
    }

    pub fn open(&mut self, bracket: u8) {
        self.out.push(bracket);
        (self.level, self.is_first) = (self.level + 1, true);
    }

    /// Begins a member.
    pub fn name(&mut self, name: &[u8]) {
        self.begin_entry();
        write_string(self.out, name);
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
        let Some(Layout { indent, newline, .. }) = self.layout else { return };
        for space in std::iter::once(newline).chain(std::iter::repeat_n(indent, self.level)) {
            if !self.is_full() {
                self.out.extend(space);
            }
        }
    }
}

/// Appends a string in quotes. Unlike Lua's `cjson`, this escapes only what JSON demands.
pub fn write_string(out: &mut Vec<u8>, mut text: &[u8]) {
    let is_special = |&byte: &u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    // Without an early exit, the compiler checks a whole block at once.
    let is_plain = |block: &&[u8; 16]| !block.iter().fold(false, |any, it| any | is_special(it));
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
