//! The read-only commands. For a legacy path (one without `$`), they use the first match.

use std::collections::BTreeSet;
use std::ops::Range;

use base::budget::{Budget, OverBudget};
use base::resp::cursor::parse_i64;
use base::resp::{Error, Protocol, Reply};
use engine::module::Context;
use engine::module::values::read;
use storage::value::Extension;

use super::{
    PathArg, check_args_max, from_start, no_key, open, reply_number, type_name, wrong_type,
};
use crate::document::{
    self, Container, Document, JsonPrinter, JsonRef, JsonView, PathExpression, Projection,
    Whitespace,
};

/// The cost of replying with one short element.
const ELEMENT_UNITS: usize = 4;

/// The path argument of a command that also accepts a projection.
enum ReadArg<'a> {
    Path(PathArg<'a>),
    Projection(Projection, &'a [u8]),
}

impl<'a> ReadArg<'a> {
    /// Works like [`PathArg::at`].
    fn at(ctx: &Context<'a>, index: usize, budget: &mut Budget) -> Result<Self, Error> {
        let text = ctx.args.get(index).unwrap_or(b".");
        Ok(match PathExpression::parse(text, budget)? {
            PathExpression::Path(path) => ReadArg::Path(PathArg { path, text }),
            PathExpression::Projection(projection) => ReadArg::Projection(projection, text),
        })
    }

    fn text(&self) -> &'a [u8] {
        let (ReadArg::Path(PathArg { text, .. }) | ReadArg::Projection(_, text)) = self;
        text
    }

    fn is_legacy(&self) -> bool {
        matches!(self, ReadArg::Path(target) if target.path.is_legacy())
    }
}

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

    let budget = &mut ctx.budget();
    let first = ReadArg::at(ctx, targets.first().copied().unwrap_or(ctx.args.len()), budget)?;
    let mut seen = BTreeSet::new();
    let mut others = Vec::new();
    for &index in targets.iter().skip(1) {
        let text = ctx.args.at(index);
        if text != first.text() && seen.insert(text) {
            others.push(ReadArg::at(ctx, index, budget)?);
        }
    }

    let key = ctx.key(1);
    let Some(document) = read::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key)? else {
        ctx.client.reply.null();
        return Ok(());
    };
    let root = open(document, budget);
    let text = if targets.len() <= 1 {
        text_of(root, &first, layout, budget)?
    } else {
        others.insert(0, first);
        text_of_several(root, &others, layout, budget)?
    };
    ctx.client.reply.bulk_owned(text);
    Ok(())
}

/// Returns the JSON text for one path: an array of all matches, or the first for a legacy path.
fn text_of(
    root: JsonRef<'_>,
    target: &ReadArg<'_>,
    layout: Option<Whitespace<'_>>,
    budget: &mut Budget,
) -> Result<Vec<u8>, Error> {
    let is_root = matches!(target, ReadArg::Path(target) if target.path.is_root());
    let mut text = Vec::with_capacity(if is_root { root.bytes() * 3 / 2 } else { 64 });
    let mut printer = JsonPrinter::new(&mut text, layout, budget);
    print(&mut printer, root, target, target.is_legacy())?;
    Ok(text)
}

/// Prints an object with one member per path.
fn text_of_several(
    root: JsonRef<'_>,
    targets: &[ReadArg<'_>],
    layout: Option<Whitespace<'_>>,
    budget: &mut Budget,
) -> Result<Vec<u8>, Error> {
    let is_legacy = targets.iter().all(ReadArg::is_legacy);

    let mut text = Vec::new();
    let mut printer = JsonPrinter::new(&mut text, layout, budget);
    printer.open(b'{');
    for target in targets {
        printer.name(target.text());
        print(&mut printer, root, target, is_legacy)?;
    }
    printer.close(b'}');
    budget.check()?;
    Ok(text)
}

fn print(
    printer: &mut JsonPrinter<'_>,
    root: JsonRef<'_>,
    target: &ReadArg<'_>,
    is_legacy: bool,
) -> Result<(), Error> {
    let target = match target {
        ReadArg::Path(target) => target,
        ReadArg::Projection(projection, _) => {
            let results = projection.evaluate(root, printer.budget)?;
            printer.value(results.root());
            return Ok(printer.budget.check()?);
        }
    };

    let matches = target.path.select(root, printer.budget)?;
    if is_legacy {
        printer.value(*matches.first().ok_or_else(|| target.missing(""))?);
    } else {
        printer.array(matches);
    }
    Ok(printer.budget.check()?)
}

/// JSON.MGET key [key ...] path
pub fn mget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let last = ctx.args.len() - 1;
    let budget = &mut ctx.budget();
    let target = ReadArg::at(ctx, last, budget)?;

    let mut seen = BTreeSet::new();
    let mut texts = Vec::with_capacity(last - 1);
    for index in 1..last {
        let key = ctx.key(index);
        let document =
            read::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key).ok().flatten();
        texts.push(document.and_then(|document| {
            let is_new = seen.insert(key.bytes());
            let root = if is_new { open(document, budget) } else { document.root() };
            // Apart from the budget, the only error is a legacy path without a match.
            text_of(root, &target, None, budget).ok()
        }));
        budget.check()?;
    }

    let reply = &mut ctx.client.reply;
    reply.array(texts.len());
    for text in texts {
        match text {
            Some(text) => reply.bulk_owned(text),
            None => reply.null(),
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
    budget: Budget,
}

impl<'a> Found<'a> {
    /// Evaluates a command of the form `COMMAND key [path ...]`.
    fn new(ctx: &'a mut Context<'_>, args_max: usize) -> Result<Self, Error> {
        check_args_max(ctx, args_max)?;
        let mut budget = ctx.budget();
        let target = PathArg::at(ctx, 2, &mut budget)?;
        Found::select(ctx, target, budget)
    }

    fn select(
        ctx: &'a mut Context<'_>,
        target: PathArg<'a>,
        mut budget: Budget,
    ) -> Result<Self, Error> {
        let key = ctx.key(1);
        let matches = match read::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
            Some(document) => Some(target.path.select(open(document, &mut budget), &mut budget)?),
            None => None,
        };
        Ok(Found { matches, target, reply: &mut ctx.client.reply, budget })
    }

    /// Calls `charge` for each match that the reply will cover. An error has to be the whole reply,
    /// so this must precede the first output.
    fn charge(
        mut self,
        mut charge: impl FnMut(JsonRef<'a>, &mut Budget) -> Result<(), OverBudget>,
    ) -> Result<Self, Error> {
        let count = if self.target.path.is_legacy() { 1 } else { usize::MAX };
        for &node in self.matches.iter().flatten().take(count) {
            self.budget.spend(ELEMENT_UNITS + node.view_units())?;
            charge(node, &mut self.budget)?;
        }
        Ok(self)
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
        write: &mut dyn FnMut(&mut Reply, T),
    ) -> Result<(), Error> {
        let Found { matches, target, reply, .. } = self;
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
        self.answer("", Some, &mut |reply, node| write(reply, node))
    }
}

/// JSON.TYPE key [path]
pub fn kind(ctx: &mut Context<'_>) -> Result<(), Error> {
    let found = Found::new(ctx, 3)?.or_null().charge(|_, _| Ok(()))?;
    if found.reply.protocol == Protocol::Resp3 {
        found.reply.array(1);
    }
    found.answer_any(&|reply, node| reply.bulk(type_name(node).as_bytes()))
}

pub fn strlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    let found = Found::new(ctx, 3)?.charge(|_, _| Ok(()))?;
    found.answer("string", JsonRef::as_string, &mut |reply, text| reply.int(text.len() as i64))
}

pub fn arrlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    Found::new(ctx, 3)?.charge(charge_len)?.answer("array", JsonRef::as_array, &mut reply_len)
}

pub fn objlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    let found = Found::new(ctx, 3)?.or_null().charge(charge_len)?;
    found.answer("object", JsonRef::as_object, &mut reply_len)
}

fn charge_len(node: JsonRef<'_>, budget: &mut Budget) -> Result<(), OverBudget> {
    if let Some(container) = node.as_array().or(node.as_object()) {
        // The reply counts the entries again.
        let len = container.len_within(budget)?;
        budget.spend(document::skip_units(len))?;
    }
    Ok(())
}

fn reply_len(reply: &mut Reply, container: Container<'_>) {
    reply.int(container.len() as i64);
}

pub fn objkeys(ctx: &mut Context<'_>) -> Result<(), Error> {
    let found = Found::new(ctx, 3)?.or_null().charge(|node, budget| {
        for (name, _) in node.as_object().into_iter().flat_map(Container::entries) {
            budget.spend(ELEMENT_UNITS)?;
            budget.hold(name.len())?;
        }
        Ok(())
    })?;

    found.answer("object", JsonRef::as_object, &mut |reply, object| {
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

    let mut positions = Vec::new();
    let found = found.charge(|node, budget| {
        if let Some(array) = node.as_array() {
            positions.push(position_in(array, wanted.root(), start..stop, budget)?);
        }
        Ok(())
    })?;

    let mut positions = positions.into_iter();
    found.answer("array", JsonRef::as_array, &mut |reply, _| {
        reply.int(positions.next().expect("each array was searched"));
    })
}

/// Returns the first position of `wanted` within the range of JSON.ARRINDEX, or -1.
fn position_in(
    array: Container<'_>,
    wanted: JsonRef<'_>,
    range: Range<i64>,
    budget: &mut Budget,
) -> Result<i64, OverBudget> {
    let len = array.len_within(budget)?;
    let start = from_start(range.start, len).min(len as i64 - 1).max(0);
    let stop = if range.end == 0 { len as i64 } else { from_start(range.end, len) };

    budget.spend(document::skip_units(start as usize))?;
    for (position, (_, element)) in (start..stop).zip(array.entries_from(start as usize)) {
        if element.equals(wanted, |a, b| a == b, budget)? {
            return Ok(position);
        }
    }
    Ok(-1)
}

pub fn resp(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 3)?;
    let mut budget = ctx.budget();
    let projection = match ReadArg::at(ctx, 2, &mut budget)? {
        ReadArg::Projection(projection, _) => projection,
        ReadArg::Path(target) => {
            let found = Found::select(ctx, target, budget)?;
            return found.charge(JsonRef::charge_reply)?.answer_any(&reply_tree);
        }
    };

    let key = ctx.key(1);
    let Some(document) = read::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key)? else {
        ctx.client.reply.null();
        return Ok(());
    };
    let results = projection.evaluate(open(document, &mut budget), &mut budget)?;
    results.root().charge_reply(&mut budget)?;

    let results = results.root().as_array().expect("the results are an array");
    ctx.client.reply.array(results.len());
    for result in results.iter() {
        reply_tree(&mut ctx.client.reply, result);
    }
    Ok(())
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
    let mut budget = ctx.budget();
    let target = PathArg::at(ctx, 3, &mut budget)?;
    let reply = &mut ctx.client.reply;
    let Some(document) = read::<Document>(ctx.core.keyspace_mut(), ctx.client.db, &key)? else {
        if target.path.is_legacy() {
            reply.int(0)
        } else {
            reply.array(0)
        }
        return Ok(());
    };

    let whole = target.path.is_root().then(|| Extension::heap_bytes(document));
    let matches = target.path.select(open(document, &mut budget), &mut budget)?;
    let found = Found { matches: Some(matches), target, reply, budget }.charge(|_, _| Ok(()))?;
    found.answer_any(&|reply, node| reply.int(whole.unwrap_or(node.bytes()) as i64))
}

pub fn debug_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    let lines = ["MEMORY <key> [<path>]", "    Return the size of a value in bytes."];
    ctx.client.reply.help("JSON.DEBUG", &lines);
    Ok(())
}
