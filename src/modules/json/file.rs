//! Loads documents from RDB files, and turns them into commands for AOF rewrites.
//!
//! Encoding version 3 is the JSON text of the document. Version 2 adds fields for indexes that no
//! longer exist. Version 0 is a tree in which each value starts with a type code.

use std::mem::take;

use storage::value::extension::{Extension, ModuleFields};

use crate::document::{Container, DEPTH_MAX, Document, JsonRef, JsonView, Number, write_string};

const NULL: u64 = 0x01;
const STRING: u64 = 0x02;
const FLOAT: u64 = 0x04;
const INTEGER: u64 = 0x08;
const BOOLEAN: u64 = 0x10;
const OBJECT: u64 = 0x20;
const ARRAY: u64 = 0x40;
const MEMBER: u64 = 0x80;

pub fn load(fields: &mut dyn ModuleFields, version: u16) -> Option<Box<dyn Extension>> {
    let mut text = Vec::new();
    let document = match version {
        0 => read_tree(fields, &mut text, DEPTH_MAX).map(|()| Document::parse(&text))?,
        _ => Document::parse(fields.string()?),
    };
    while version == 2 && fields.field().is_some() {}
    Some(Box::new(document.ok()?))
}

/// Converts a value in encoding version 0 to JSON text.
fn read_tree(fields: &mut dyn ModuleFields, text: &mut Vec<u8>, levels_left: usize) -> Option<()> {
    match fields.unsigned()? {
        NULL => text.extend(b"null"),
        STRING => write_string(text, fields.string()?),
        FLOAT => Number::Float(fields.double().filter(|float| float.is_finite())?).write(text),
        INTEGER => Number::Int(fields.unsigned()?.cast_signed().into()).write(text),
        BOOLEAN => text.extend(if fields.string()? == b"1" { "true" } else { "false" }.bytes()),
        code @ (OBJECT | ARRAY) => {
            text.push(if code == OBJECT { b'{' } else { b'[' });
            for index in 0..fields.unsigned()? {
                if index > 0 {
                    text.push(b',');
                }
                if code == OBJECT {
                    fields.unsigned().filter(|&code| code == MEMBER)?;
                    write_string(text, fields.string()?);
                    text.push(b':');
                }
                read_tree(fields, text, levels_left.checked_sub(1)?)?;
            }
            text.push(if code == OBJECT { b'}' } else { b']' });
        }
        _ => return None,
    }
    Some(())
}

/// Emits the commands that recreate a document. A large value is created empty and then filled in
/// by further commands, to keep each command within about `bytes_max`.
pub fn rewrite(root: JsonRef<'_>, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
    // Most documents fit into one command, which then has the same text as a snapshot.
    if root.bytes() <= bytes_max {
        let text = root.to_text();
        if text.len() <= bytes_max {
            out(&[b"JSON.SET", key, b"$", &text]);
            return;
        }
    }

    // The text of a value can be seven times as long as the value.
    Rewrite { key, piece_bytes: bytes_max / 8, path: b"$".to_vec(), out }.value(root);
}

struct Rewrite<'a> {
    key: &'a [u8],
    /// Values above this size are split over several commands.
    piece_bytes: usize,
    /// The path of the current value.
    path: Vec<u8>,
    out: &'a mut dyn FnMut(&[&[u8]]),
}

impl Rewrite<'_> {
    fn command(&mut self, name: &str, values: &[Vec<u8>]) {
        let mut args = vec![name.as_bytes(), self.key, &self.path];
        args.extend(values.iter().map(Vec::as_slice));
        (self.out)(&args);
    }

    fn value(&mut self, node: JsonRef<'_>) {
        match (node.bytes() > self.piece_bytes, node.view()) {
            (true, JsonView::String(text)) => self.string(&String::from_utf8_lossy(text)),
            (true, JsonView::Array(array)) => self.array(array),
            (true, JsonView::Object(object)) => self.object(object),
            _ => self.command("JSON.SET", &[node.to_text()]),
        }
    }

    fn child(&mut self, selector: &[u8], node: JsonRef<'_>) {
        let len = self.path.len();
        self.path.extend([b"[", selector, b"]"].concat());
        self.value(node);
        self.path.truncate(len);
    }

    fn string(&mut self, mut rest: &str) {
        let mut name = "JSON.SET";
        while !rest.is_empty() {
            let (piece, after) = rest.split_at(rest.ceil_char_boundary(self.piece_bytes));
            self.command(name, &[quoted(piece.as_bytes())]);
            name = "JSON.STRAPPEND";
            rest = after;
        }
    }

    fn array(&mut self, array: Container<'_>) {
        /// The approximate memory overhead of an argument.
        const ARGUMENT_BYTES: usize = 16;
        self.value(JsonRef::EMPTY_ARRAY);

        let mut batch = Vec::new();
        let mut bytes = 0;
        let len = array.len();
        for (position, element) in array.iter().enumerate() {
            // A large element is appended as null, and then replaced piece by piece.
            let is_big = element.bytes() > self.piece_bytes;
            let text = if is_big { b"null".to_vec() } else { element.to_text() };
            bytes += text.len() + ARGUMENT_BYTES;
            batch.push(text);
            if is_big || bytes > self.piece_bytes || position + 1 == len {
                self.command("JSON.ARRAPPEND", &take(&mut batch));
                bytes = 0;
            }
            if is_big {
                self.child(b"-1", element);
            }
        }
    }

    /// Adds the members in batches with JSON.MERGE. Large members, and those whose nulls a merge
    /// would drop, are set individually.
    fn object(&mut self, object: Container<'_>) {
        self.value(JsonRef::EMPTY_OBJECT);
        let mut patch = Vec::new();
        for (name, value) in object.entries() {
            let is_set_separately = value.bytes() > self.piece_bytes || !survives_merge(value);
            if is_set_separately || patch.len() + name.len() > self.piece_bytes {
                self.merge(take(&mut patch));
            }
            if is_set_separately {
                self.child(&quoted(name), value);
            } else {
                patch.push(if patch.is_empty() { b'{' } else { b',' });
                write_string(&mut patch, name);
                patch.push(b':');
                value.write(&mut patch);
            }
        }
        self.merge(patch);
    }

    fn merge(&mut self, mut patch: Vec<u8>) {
        if !patch.is_empty() {
            patch.push(b'}');
            self.command("JSON.MERGE", &[patch]);
        }
    }
}

/// Returns true if JSON.MERGE can add `value` unchanged. It cannot add members that are null.
fn survives_merge(value: JsonRef<'_>) -> bool {
    !value.is_null() && value.as_object().is_none_or(|object| object.iter().all(survives_merge))
}

fn quoted(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_string(&mut out, text);
    out
}
