//! The JSON module: documents as values of keys, and the JSON.* commands.
//!
//! - [`document`]: the documents and JSONPath. The search module indexes them, too.
//! - `file`: a document in a snapshot, and as commands.
//! - `table`: declares the commands. `read`, `set` and `update` have their handlers.
//!
//! With a path that begins with `$`, most commands reply with an array that has an element for
//! each match, and null for a match of the wrong type. With a legacy path, they reply for one
//! match, and fail without one. A command that fails changes nothing.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod document;
mod file;
mod read;
mod set;
mod table;
mod update;

use base::alloc::Mover;
use base::resp::{Error, Reply};
use node::dispatch::Context;
use node::module::Module;
use storage::value::extension::{Extension, Field, Kind};

use crate::document::{Document, Node, Number, Path, View};

/// What the module adds to a node.
pub static MODULE: Module = Module {
    name: "ReJSON",
    version: 80_800,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[],
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "json";

const KIND: &Kind = &Kind { name: "ReJSON-RL", version: 3, load: file::load };

impl Extension for Document {
    fn kind(&self) -> &'static Kind {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Document>() + Document::heap_bytes(self)
    }

    fn free_effort(&self) -> usize {
        1 + Document::heap_bytes(self) / 1024
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        self.duplicate()
    }

    fn save(&self, out: &mut dyn FnMut(Field<'_>)) {
        out(Field::String(&self.root().to_text()));
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self.root(), key, bytes_max, out);
    }

    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        Document::relocate(self, cursor, mover)
    }
}

/// The path of a command.
struct Target<'a> {
    path: Path,
    text: &'a [u8],
}

impl<'a> Target<'a> {
    /// If the argument is missing, the path is the root in the legacy syntax.
    fn at(ctx: &Context<'a>, index: usize) -> Result<Self, Error> {
        let text = ctx.args.get(index).unwrap_or(b".");
        let path = Path::parse(text)?;
        Ok(Target { path: if ctx.client.replays() { path.without_limits() } else { path }, text })
    }

    /// Redis shows a legacy path in the other syntax.
    fn missing(&self, suffix: &str) -> Error {
        let (root, rest) = match self.text {
            b"." => ("$", &[][..]),
            [b'.', ..] => ("$", self.text),
            _ => ("$.", self.text),
        };
        let rest = String::from_utf8_lossy(&rest[..rest.len().min(256)]);
        Error::err(format_args!("Path '{root}{rest}' does not exist{suffix}"))
    }
}

fn check_args_max(ctx: &Context<'_>, max: usize) -> Result<(), Error> {
    if ctx.args.len() <= max {
        Ok(())
    } else {
        Err(Error::WrongArity(ctx.command.full_name.into()))
    }
}

fn no_key() -> Error {
    Error::err("could not perform this operation on a key that doesn't exist")
}

fn wrong_type(expected: &str, found: Node<'_>) -> Error {
    let (text, found) = ("WRONGTYPE wrong type of path value", type_name(found));
    Error::Custom(format!("{text} - expected {expected} but found {found}").into())
}

fn type_name(node: Node<'_>) -> &'static str {
    match node.view() {
        View::Null => "null",
        View::Bool(_) => "boolean",
        View::Number(Number::Int(_)) => "integer",
        View::Number(Number::Float(_)) => "number",
        View::String(_) => "string",
        View::Array(_) => "array",
        View::Object(_) => "object",
    }
}

fn reply_number(reply: &mut Reply, number: Number) {
    match number {
        Number::Int(int) if int <= i64::MAX.into() => reply.int(int as i64),
        _ => reply.double(number.as_f64()),
    }
}

/// A negative index counts from the end. The result may be outside of the array.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}
