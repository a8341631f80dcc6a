//! The JSON module: a data type for JSON documents, and the `JSON.*` commands.
//!
//! - [`document`]: documents and JSONPath. The search module uses them too.
//! - `auto_create`: when a write creates missing objects, and how that is logged.
//! - `file`: RDB loading and AOF rewriting.
//! - `table`: the command declarations. The handlers are in `read`, `set` and `update`.
//!
//! For a path that starts with `$`, most commands reply with an array that has one element per
//! match, which is null for a match of the wrong type. For a legacy path, they reply for a single
//! match and fail if there is none. A command that fails changes nothing.
//!
//! Each command has one [`Budget`] for all of its paths, keys and edits.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod auto_create;
pub mod document;
mod file;
mod read;
mod set;
mod table;
mod update;

use base::alloc::Mover;
use base::budget::Budget;
use base::resp::{Error, Reply};
use config::{Directive, TextRule, row};
use engine::module::{Context, Module};
use storage::value::extension::{Extension, ModuleField, ModuleType};

use crate::document::{Document, JsonPath, JsonRef, JsonView, Number};

/// The module's descriptor, which registers its commands and data type.
pub static MODULE: Module = Module {
    name: "ReJSON",
    version: 81_200,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[&AUTO_CREATE],
    index: None,
};

static AUTO_CREATE: Directive = Directive::text_of_module(
    row("json-auto-create-deep-paths", TextRule::YES_OR_NO).immutable().hidden(),
    "no",
    "Whether JSON writes [create the missing objects](json.md#creating-missing-objects) in their \
     path.",
);

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "json";

const KIND: &ModuleType =
    &ModuleType { name: "ReJSON-RL", versions: 0..=3, load: file::load, native: None };

impl Extension for Document {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Document>() + Document::heap_bytes(self)
    }

    fn free_effort(&self) -> usize {
        1 + Document::heap_bytes(self) / 1024
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.root().copy())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        out(ModuleField::String(&self.root().to_text()));
    }

    fn rewrite(&self, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self.root(), key, bytes_max, out);
    }

    fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        Document::relocate(self, cursor, mover)
    }
}

/// Returns the root of a document, after enlarging the budget for the work on it. A command may do
/// this only once for each key.
fn open<'d>(document: &'d Document, budget: &mut Budget) -> JsonRef<'d> {
    budget.allow_for_data(document.root().bytes());
    document.root()
}

/// The path argument of a command, with its original text for error messages.
struct PathArg<'a> {
    path: JsonPath,
    text: &'a [u8],
}

impl<'a> PathArg<'a> {
    /// Parses the argument at `index`. A missing argument means the root, in legacy syntax.
    fn at(ctx: &Context<'a>, index: usize, budget: &mut Budget) -> Result<Self, Error> {
        let text = ctx.args.get(index).unwrap_or(b".");
        let text = text.strip_prefix(auto_create::MARKER).unwrap_or(text);
        let parse = if ctx.client.replays() { JsonPath::parse_replayed } else { JsonPath::parse };
        Ok(PathArg { path: parse(text, budget)?, text })
    }

    /// Builds the error for a legacy path with no match. Like Redis, it shows the path in `$`
    /// syntax.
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

fn wrong_type(expected: &str, found: JsonRef<'_>) -> Error {
    let text = "WRONGTYPE wrong type of path value";
    let found = type_name(found);
    Error::Custom(format!("{text} - expected {expected} but found {found}").into())
}

fn type_name(node: JsonRef<'_>) -> &'static str {
    match node.view() {
        JsonView::Null => "null",
        JsonView::Bool(_) => "boolean",
        JsonView::Number(Number::Int(_)) => "integer",
        JsonView::Number(Number::Float(_)) => "number",
        JsonView::String(_) => "string",
        JsonView::Array(_) => "array",
        JsonView::Object(_) => "object",
    }
}

fn reply_number(reply: &mut Reply, number: Number) {
    match number {
        Number::Int(int) if int <= i64::MAX.into() => reply.int(int as i64),
        _ => reply.double(number.as_f64()),
    }
}

/// Resolves a negative index, which counts from the end. The result may be out of bounds.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}
