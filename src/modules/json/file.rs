//! A document in a snapshot, and as commands.
//!
//! Format 3 is the text of the document. Format 2 adds fields for indexes that no longer exist.
//! Format 0 is a tree, in which each value begins with a code.

use std::mem::take;

use storage::value::extension::{Extension, Fields};

use crate::document::{Container, DEPTH_MAX, Document, Node, Number, View, write_string};

const NULL: u64 = 0x01;
const STRING: u64 = 0x02;
const FLOAT: u64 = 0x04;
const INTEGER: u64 = 0x08;
const BOOLEAN: u64 = 0x10;
const OBJECT: u64 = 0x20;
const ARRAY: u64 = 0x40;
const MEMBER: u64 = 0x80;

pub fn load(fields: &mut dyn Fields, version: u16) -> Option<Box<dyn Extension>> {
    let mut text = Vec::new();
    let document = match version {
        0 => read_tree(fields, &mut text, DEPTH_MAX).map(|()| Document::parse(&text))?,
        _ => Document::parse(fields.string()?),
    };
    while version == 2 && fields.field().is_some() {}
    Some(Box::new(document.ok()?))
}

fn read_tree(fields: &mut dyn Fields, text: &mut Vec<u8>, levels_left: usize) -> Option<()> {
    match fields.unsigned()? {
        NULL => text.extend(b"null"),
        STRING => write_string(text, fields.string()?),
        FLOAT => Number::Float(fields.double().filter(|it| it.is_finite())?).write(text),
        INTEGER => Number::Int(fields.unsigned()?.cast_signed().into()).write(text),
        BOOLEAN => text.extend(if fields.string()? == b"1" { "true" } else { "false" }.bytes()),
        code @ (OBJECT | ARRAY) => {
            text.push(if code == OBJECT { b'{' } else { b'[' });
            for index in 0..fields.unsigned()? {
                text.extend((index > 0).then_some(b','));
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

/// A big value begins empty, and further commands add its pieces.
pub fn rewrite(root: Node<'_>, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
    // The text of a value can be seven times as long as the value.
    Rewrite { key, piece_bytes: bytes_max / 8, path: b"$".to_vec(), out }.value(root);
}

struct Rewrite<'a> {
    key: &'a [u8],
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

    fn value(&mut self, node: Node<'_>) {
        match (node.bytes() > self.piece_bytes, node.view()) {
            (true, View::String(text)) => self.string(&String::from_utf8_lossy(text)),
            (true, View::Array(array)) => self.array(array),
            (true, View::Object(object)) => self.object(object),
            _ => self.command("JSON.SET", &[node.to_text()]),
        }
    }

    fn child(&mut self, selector: &[u8], node: Node<'_>) {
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
            (name, rest) = ("JSON.STRAPPEND", after);
        }
    }

    fn array(&mut self, array: Container<'_>) {
        /// About the memory of an argument besides its text.
        const ARGUMENT_BYTES: usize = 16;
        self.value(Node::EMPTY_ARRAY);
        let (mut batch, mut bytes, len) = (Vec::new(), 0, array.len());
        for (position, element) in array.iter().enumerate() {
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

    fn object(&mut self, object: Container<'_>) {
        self.value(Node::EMPTY_OBJECT);
        let mut patch = Vec::new();
        for (name, value) in object.entries() {
            let is_apart = value.bytes() > self.piece_bytes || !survives_merge(value);
            if is_apart || patch.len() + name.len() > self.piece_bytes {
                self.merge(take(&mut patch));
            }
            if is_apart {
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

/// A patch cannot add a member whose value is null.
fn survives_merge(value: Node<'_>) -> bool {
    !value.is_null() && value.as_object().is_none_or(|object| object.iter().all(survives_merge))
}

fn quoted(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_string(&mut out, text);
    out
}
