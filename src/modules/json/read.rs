//! The read-only commands. For a legacy path (one without `$`), they use the first match.

use std::collections::BTreeSet;

use base::resp::cursor::parse_i64;
use base::resp::{Error, Protocol, Reply};
use node::dispatch::Context;
use node::module::values::read;
use storage::value::Extension;

use super::{PathArg, check_args_max, from_start, no_key, reply_number, type_name, wrong_type};
use crate::document::{self, Container, Document, JsonPrinter, JsonRef, JsonView, Whitespace};

/// Paths and whitespace can make a reply far larger than its document, so its size is limited to
/// this many bytes plus [`TEXT_BYTES_PER_BYTE`] per byte of the document.
const TEXT_BYTES_GRANTED: usize = 64 << 20;
const TEXT_BYTES_PER_BYTE: usize = 16;

/// JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path ...]
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut cursor = ctx.cursor(2);
    let mut layout: Option<Whitespace> = None;
    let mut targets = Vec::new();
    while cursor.remaining() > 0 {
        if cursor.take_word("INDENT") {
            layout.get_or_insert_default().indent = cursor.required()?;
        } else if cursor.take_word("NEWLINE") {
            layout.get_or_insert_default().newline = cursor.required()?;
        } else if cursor.take_word("SPACE") {
            layout.get_or_insert_default().space = cursor.required()?;
        } else if !cursor.take_word("NOESCAPE") {
            targets.push(cursor.position());
            cursor.next();
        }
    }

    let first = PathArg::at(ctx, targets.first().copied().unwrap_or(ctx.args.len()))?;
    let key = ctx.key(1);
    let args = ctx.args;
    match read::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key)?.map(Document::root) {
        None => ctx.client.reply.null(),
        Some(root) if targets.len() <= 1 => {
            ctx.client.reply.bulk_owned(text_of(root, &first, layout)?)
        }
        Some(root) => {
            let paths = Vec::from_iter(targets.into_iter().map(|index| args.at(index)));
            ctx.client.reply.bulk_owned(text_of_several(root, &paths, layout)?);
        }
    }
    Ok(())
}

fn text_bytes_max(root: JsonRef<'_>) -> usize {
    TEXT_BYTES_GRANTED + root.bytes() * TEXT_BYTES_PER_BYTE
}

/// Returns the JSON text for one path: an array of all matches, or the first for a legacy path.
fn text_of(
    root: JsonRef<'_>,
    target: &PathArg<'_>,
    layout: Option<Whitespace<'_>>,
) -> Result<Vec<u8>, Error> {
    let mut text =
        Vec::with_capacity(if target.path.is_root() { root.bytes() * 3 / 2 } else { 64 });
    let mut printer = JsonPrinter::new(&mut text, layout, text_bytes_max(root));
    print(&mut printer, root, target, target.path.is_legacy())?;
    Ok(text)
}

/// Prints an object with one member per path. Paths are parsed one at a time, because their
/// compiled patterns can use a lot of memory.
fn text_of_several(
    root: JsonRef<'_>,
    paths: &[&[u8]],
    layout: Option<Whitespace<'_>>,
) -> Result<Vec<u8>, Error> {
    let is_legacy =
        paths.iter().all(|text| document::JsonPath::parse(text).is_ok_and(|path| path.is_legacy()));

    let mut text = Vec::new();
    let mut seen = BTreeSet::new();
    let mut printer = JsonPrinter::new(&mut text, layout, text_bytes_max(root));
    printer.open(b'{');
    for &text in paths.iter().filter(|&text| seen.insert(text)) {
        printer.name(text);
        print(
            &mut printer,
            root,
            &PathArg { path: document::JsonPath::parse(text)?, text },
            is_legacy,
        )?;
    }
    printer.close(b'}');
    Ok(text)
}

fn print(
    printer: &mut JsonPrinter<'_>,
    root: JsonRef<'_>,
    target: &PathArg<'_>,
    is_legacy: bool,
) -> Result<(), Error> {
    let matches = target.path.select(root)?;
    if is_legacy {
        printer.value(*matches.first().ok_or_else(|| target.missing(""))?);
    } else {
        printer.array(matches);
    }
    if printer.is_full() { Err(document::JsonError::TooCostly.into()) } else { Ok(()) }
}

/// JSON.MGET key [key ...] path
pub fn mget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let last = ctx.args.len() - 1;
    let target = PathArg::at(ctx, last)?;

    ctx.client.reply.array(last - 1);
    for index in 1..last {
        let key = ctx.key(index);
        let reply = &mut ctx.client.reply;
        let document = read::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key).ok().flatten();
        match document.map(|document| text_of(document.root(), &target, None)) {
            Some(Ok(text)) => reply.bulk_owned(text),
            Some(Err(error)) if error != target.missing("") => reply.error(&error),
            _ => reply.null(),
        }
    }
    Ok(())
}

/// The matches of a command's path.
struct Found<'a> {
    /// `None` if the key is missing.
    matches: Option<Vec<JsonRef<'a>>>,
    target: PathArg<'a>,
    reply: &'a mut Reply,
}

impl<'a> Found<'a> {
    /// Evaluates a command of the form `COMMAND key [path ...]`.
    fn new(ctx: &'a mut Context<'_>, args_max: usize) -> Result<Self, Error> {
        check_args_max(ctx, args_max)?;
        let key = ctx.key(1);
        let target = PathArg::at(ctx, 2)?;
        let document = read::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key)?;
        let matches = document.map(|document| target.path.select(document.root())).transpose()?;
        Ok(Found { matches, target, reply: &mut ctx.client.reply })
    }

    /// Treats a legacy path without a match like a missing key.
    fn or_null(mut self) -> Self {
        self.matches.take_if(|matches| matches.is_empty() && self.target.path.is_legacy());
        self
    }

    /// Writes the reply. `cast` converts a match if it has the type named by `expected`, and
    /// `write` replies for one converted match.
    fn answer<T>(
        self,
        expected: &str,
        cast: fn(JsonRef<'a>) -> Option<T>,
        write: &dyn Fn(&mut Reply, T),
    ) -> Result<(), Error> {
        let Found { matches, target, reply } = self;
        match (matches.as_deref(), target.path.is_legacy()) {
            (None, true) => reply.null(),
            (None, false) => return Err(no_key()),
            (Some([]), true) => return Err(target.missing("")),
            (Some(&[first, ..]), true) => {
                write(reply, cast(first).ok_or_else(|| wrong_type(expected, first))?)
            }
            (Some(matches), false) => {
                reply.array(matches.len());
                for &node in matches {
                    match cast(node) {
                        Some(value) => write(reply, value),
                        None => reply.null(),
                    }
                }
            }
        }
        Ok(())
    }

    /// Like `answer`, for commands that accept any type. A missing key is null in both syntaxes.
    fn answer_any(self, write: &dyn Fn(&mut Reply, JsonRef<'a>)) -> Result<(), Error> {
        if self.matches.is_none() {
            self.reply.null();
            return Ok(());
        }
        self.answer("", Some, write)
    }
}

/// JSON.TYPE key [path]
pub fn kind(ctx: &mut Context<'_>) -> Result<(), Error> {
    let found = Found::new(ctx, 3)?.or_null();
    if found.reply.protocol == Protocol::Resp3 {
        found.reply.array(1);
    }
    found.answer_any(&|reply, node| reply.bulk(type_name(node).as_bytes()))
}

pub fn strlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    Found::new(ctx, 3)?
        .answer("string", JsonRef::as_string, &|reply, text| reply.int(text.len() as i64))
}

pub fn arrlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    Found::new(ctx, 3)?.answer("array", JsonRef::as_array, &reply_len)
}

pub fn objlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    Found::new(ctx, 3)?.or_null().answer("object", JsonRef::as_object, &reply_len)
}

fn reply_len(reply: &mut Reply, container: Container<'_>) {
    reply.int(container.len() as i64);
}

pub fn objkeys(ctx: &mut Context<'_>) -> Result<(), Error> {
    Found::new(ctx, 3)?.or_null().answer("object", JsonRef::as_object, &|reply, object| {
        reply.array(object.len());
        for (name, _) in object.entries() {
            reply.bulk(name);
        }
    })
}

/// JSON.ARRINDEX key path value [start [stop]]. The range excludes `stop`, and 0 means the end.
pub fn arrindex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let wanted = Document::parse(ctx.args.at(3))?;
    let bound = |index| ctx.args.get(index).map_or(Ok(0), parse_i64);
    let start = bound(4)?;
    let stop = bound(5)?;
    let found = Found::new(ctx, 6)?;
    if found.matches.is_none() {
        return Err(no_key());
    }

    found.answer("array", JsonRef::as_array, &|reply, array| {
        let len = array.len();
        let start = from_start(start, len).min(len as i64 - 1).max(0);
        let stop = if stop == 0 { len as i64 } else { from_start(stop, len) };
        let mut range = (start..stop).zip(array.entries_from(start as usize));
        let hit = range.find(|(_, (_, element))| element.equals(wanted.root(), |a, b| a == b));
        reply.int(hit.map_or(-1, |(position, _)| position));
    })
}

pub fn resp(ctx: &mut Context<'_>) -> Result<(), Error> {
    Found::new(ctx, 3)?.answer_any(&reply_tree)
}

/// Writes a value in the format of JSON.RESP, where a container starts with `[` or `{`.
fn reply_tree(reply: &mut Reply, node: JsonRef<'_>) {
    match node.view() {
        JsonView::Null => reply.null(),
        JsonView::Bool(value) => reply.simple(if value { "true" } else { "false" }),
        JsonView::Number(number) => reply_number(reply, number),
        JsonView::String(text) => reply.bulk(text),
        JsonView::Array(array) => {
            reply.array(1 + array.len());
            reply.simple("[");
            for element in array.iter() {
                reply_tree(reply, element);
            }
        }
        JsonView::Object(object) => {
            reply.array(1 + 2 * object.len());
            reply.simple("{");
            for (name, value) in object.entries() {
                reply.bulk(name);
                reply_tree(reply, value);
            }
        }
    }
}

/// JSON.DEBUG MEMORY key [path]
pub fn debug_memory(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 4)?;
    let key = ctx.key(2);
    let target = PathArg::at(ctx, 3)?;
    let reply = &mut ctx.client.reply;
    let Some(document) = read::<Document>(&mut ctx.core.keyspace, ctx.client.db, &key)? else {
        if target.path.is_legacy() {
            reply.int(0)
        } else {
            reply.array(0)
        }
        return Ok(());
    };

    let whole = target.path.is_root().then(|| Extension::heap_bytes(document));
    let found = Found { matches: Some(target.path.select(document.root())?), target, reply };
    found.answer_any(&|reply, node| reply.int(whole.unwrap_or(node.bytes()) as i64))
}

pub fn debug_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    let lines = ["MEMORY <key> [<path>]", "    Return the size of a value in bytes."];
    ctx.client.reply.help("JSON.DEBUG", &lines);
    Ok(())
}
