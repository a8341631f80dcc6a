//! The commands that modify numbers, booleans, strings and arrays in place. A legacy path also
//! modifies every match of the right type, but the reply covers only the last one.
//!
//! A *legacy path* is one that does not start with `$`.

use base::budget::Budget;
use base::resp::cursor::parse_i64;
use base::resp::{Error, Protocol, Reply};
use engine::module::Context;
use engine::module::values::write;

use super::auto_create::{creator_for, propagate_creation};
use super::set::{Editor, room_for};
use super::{PathArg, check_args_max, from_start, no_key, open, reply_number, wrong_type};
use crate::document::{
    Change, Document, EditBatch, JsonPrinter, JsonRef, JsonView, Location, Number, WriteTarget,
};

/// The result for one match.
#[derive(Clone)]
enum Outcome {
    WrongType,
    Null,
    Number(Number),
    Text(Vec<u8>),
}

impl Outcome {
    fn count(count: usize) -> Self {
        Outcome::Number(Number::Int(count as i128))
    }

    fn write(self, reply: &mut Reply) {
        match self {
            Outcome::WrongType | Outcome::Null => reply.null(),
            Outcome::Number(number) => reply_number(reply, number),
            Outcome::Text(text) => reply.bulk_owned(text),
        }
    }
}

/// A callback that adds the edits for one match and returns its result.
type Plan<'p, 'v> =
    &'p dyn Fn(&mut EditBatch<'v>, Location, JsonRef<'_>, &mut Budget) -> Result<Outcome, Error>;

/// Suffixes of the error for a legacy path with no match of the right type, worded as in Redis.
const NO_ARRAY: &str = " or not an array";
const NO_BOOLEAN: &str = " or not a bool";
const NO_NUMBER: &str = " or does not contains a number";
const NO_STRING: &str = " or not a string";

/// Plans the edits for every match of `target`, applies them, and returns the outcome of each.
/// `initial` is the JSON text with which a missing member starts, if the command may create one.
fn edit(
    ctx: &mut Context<'_>,
    target: &PathArg<'_>,
    budget: &mut Budget,
    initial: Option<&str>,
    plan: Plan<'_, '_>,
) -> Result<Vec<Outcome>, Error> {
    let key = ctx.key(1);
    let mut editor = Editor::new(ctx, room_for(ctx, &target.path));
    let creator = creator_for(ctx, 2, &target.path);
    let document: &mut Document =
        write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(no_key)?;
    let root = open(document, budget);

    let mut edits = EditBatch::default();
    let mut outcomes = Vec::new();
    let mut additions = EditBatch::default();
    if let Some((creator, initial)) = creator.as_ref().zip(initial) {
        let (value, outcome) = edited_initial(initial, budget, plan)?;
        for target in creator.targets(root, budget)? {
            outcomes.push(match target {
                WriteTarget::Existing(location, node) => plan(&mut edits, location, node, budget)?,
                WriteTarget::Missing(missing) => {
                    creator.create(missing, value.root(), &mut additions)?;
                    outcome.clone()
                }
            });
        }
    } else {
        for (location, node) in target.path.locations(root, budget)? {
            outcomes.push(plan(&mut edits, location, node, budget)?);
        }
    }

    if editor.apply(edits.joined(additions), document, budget)? {
        editor.report(ctx, &key, ctx.command.full_name);
        propagate_creation(ctx, creator.as_ref());
    }
    Ok(outcomes)
}

/// Returns what the command makes of a new member that starts as the JSON text `initial`.
fn edited_initial(
    initial: &str,
    budget: &mut Budget,
    plan: Plan<'_, '_>,
) -> Result<(Document, Outcome), Error> {
    let mut value = Document::parse(initial.as_bytes())?;
    let mut edits = EditBatch::default();
    let outcome = plan(&mut edits, Location::new(), value.root(), budget)?;
    edits.check(budget)?;
    edits.apply(&mut value);
    Ok((value, outcome))
}

/// Returns the outcome of the last match of the right type, which is the reply for a legacy path.
fn last(
    outcomes: Vec<Outcome>,
    target: &PathArg<'_>,
    error_suffix: &str,
) -> Result<Outcome, Error> {
    outcomes
        .into_iter()
        .rfind(|outcome| !matches!(outcome, Outcome::WrongType))
        .ok_or_else(|| target.missing(error_suffix))
}

fn write_all(outcomes: Vec<Outcome>, reply: &mut Reply) {
    reply.array(outcomes.len());
    for outcome in outcomes {
        outcome.write(reply);
    }
}

/// Runs [`edit`] and writes the reply in the form that the syntax of the path calls for.
fn update(
    ctx: &mut Context<'_>,
    target: &PathArg<'_>,
    error_suffix: &str,
    budget: &mut Budget,
    initial: Option<&str>,
    plan: Plan<'_, '_>,
) -> Result<(), Error> {
    let outcomes = edit(ctx, target, budget, initial, plan)?;
    if target.path.is_legacy() {
        last(outcomes, target, error_suffix)?.write(&mut ctx.client.reply);
    } else {
        write_all(outcomes, &mut ctx.client.reply);
    }
    Ok(())
}

/// JSON.NUMINCRBY, JSON.NUMMULTBY and JSON.NUMPOWBY. The reply is JSON text in RESP2, and an array
/// in RESP3.
pub fn calculate(
    ctx: &mut Context<'_>,
    operation: fn(Number, Number) -> Option<Number>,
    initial: Option<&str>,
) -> Result<(), Error> {
    let budget = &mut ctx.budget();
    let target = PathArg::at(ctx, 2, budget)?;
    let operand = Document::parse(ctx.args.at(3))?;
    let operand = operand.root().as_number().ok_or_else(|| Error::err("bad input number"))?;

    let outcomes = edit(ctx, &target, budget, initial, &|edits, location, node, _| {
        let Some(old) = node.as_number() else { return Ok(Outcome::WrongType) };
        let new = operation(old, operand).ok_or_else(|| Error::err("result is not a number"))?;
        edits.push(location, Change::SetNumber(new));
        Ok(Outcome::Number(new))
    })?;

    let reply = &mut ctx.client.reply;
    if reply.protocol == Protocol::Resp3 {
        write_all(outcomes, reply);
    } else if target.path.is_legacy() {
        reply.bulk(&numbers_text(&[last(outcomes, &target, NO_NUMBER)?]));
    } else {
        reply.bulk_owned([b"[", &numbers_text(&outcomes)[..], b"]"].concat());
    }
    Ok(())
}

fn numbers_text(outcomes: &[Outcome]) -> Vec<u8> {
    let mut text = Vec::new();
    for outcome in outcomes {
        match outcome {
            Outcome::Number(number) => number.write(&mut text),
            _ => text.extend(b"null"),
        }
        text.push(b',');
    }
    text.pop();
    text
}

pub fn toggle(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 3)?;
    let budget = &mut ctx.budget();
    let target = PathArg::at(ctx, 2, budget)?;
    update(ctx, &target, NO_BOOLEAN, budget, None, &|edits, location, node, _| {
        let JsonView::Bool(old) = node.view() else { return Ok(Outcome::WrongType) };
        edits.push(location, Change::Replace(JsonRef::boolean(!old)));
        if target.path.is_legacy() {
            Ok(Outcome::Text(JsonRef::boolean(!old).to_text()))
        } else {
            Ok(Outcome::count(usize::from(!old)))
        }
    })
}

/// JSON.STRAPPEND key [path] value
pub fn strappend(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 4)?;
    let count = ctx.args.len();
    let budget = &mut ctx.budget();
    let target = PathArg::at(ctx, if count == 4 { 2 } else { count }, budget)?;
    let value = Document::parse(ctx.args.at(count - 1))?;
    let tail = value.root().as_string().ok_or_else(|| wrong_type("string", value.root()))?;

    update(ctx, &target, NO_STRING, budget, Some(r#""""#), &|edits, location, node, _| {
        let Some(old) = node.as_string() else { return Ok(Outcome::WrongType) };
        edits.push(location, Change::Append(tail));
        Ok(Outcome::count(old.len() + tail.len()))
    })
}

/// JSON.ARRAPPEND key path value [value ...]
pub fn arrappend(ctx: &mut Context<'_>) -> Result<(), Error> {
    insert(ctx, None, 3)
}

/// JSON.ARRINSERT key path index value [value ...]
pub fn arrinsert(ctx: &mut Context<'_>) -> Result<(), Error> {
    insert(ctx, Some(parse_i64(ctx.args.at(3))?), 4)
}

fn insert(ctx: &mut Context<'_>, index: Option<i64>, first_value: usize) -> Result<(), Error> {
    let values: Vec<_> =
        ctx.args.iter_from(first_value).map(Document::parse).collect::<Result<_, _>>()?;
    let budget = &mut ctx.budget();
    let target = PathArg::at(ctx, 2, budget)?;
    let initial = if matches!(index, None | Some(0)) { Some("[]") } else { None };

    update(ctx, &target, NO_ARRAY, budget, initial, &|edits, location, node, _| {
        let Some(len) = node.as_array().map(|array| array.len()) else {
            return Ok(Outcome::WrongType);
        };
        let position = index.map_or(len as i64, |index| from_start(index, len));
        if !(0..=len as i64).contains(&position) {
            return Err(Error::err("index out of bounds"));
        }
        edits.push_inside(&location, position as usize, Change::Insert(&values));
        Ok(Outcome::count(len + values.len()))
    })
}

/// JSON.ARRPOP key [path [index]]. An out-of-range index is clamped to the nearest end.
pub fn arrpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_args_max(ctx, 4)?;
    let index = ctx.args.get(3).map_or(Ok(-1), parse_i64)?;
    let budget = &mut ctx.budget();
    update(
        ctx,
        &PathArg::at(ctx, 2, budget)?,
        NO_ARRAY,
        budget,
        None,
        &|edits, location, node, budget| {
            let Some(array) = node.as_array() else { return Ok(Outcome::WrongType) };
            let len = array.len();
            let position = from_start(index, len).min(len as i64 - 1).max(0) as usize;
            let Some(element) = array.get(position) else { return Ok(Outcome::Null) };
            edits.push_inside(&location, position, Change::Remove(1));

            // Nested arrays can each return most of the document.
            let mut text = Vec::new();
            JsonPrinter::new(&mut text, None, budget).value(element);
            budget.check()?;
            Ok(Outcome::Text(text))
        },
    )
}

/// JSON.ARRTRIM key path start stop. The range includes `stop`.
pub fn arrtrim(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = parse_i64(ctx.args.at(3))?;
    let stop = parse_i64(ctx.args.at(4))?;
    let budget = &mut ctx.budget();
    let target = PathArg::at(ctx, 2, budget)?;
    update(ctx, &target, NO_ARRAY, budget, None, &|edits, location, node, _| {
        let Some(len) = node.as_array().map(|array| array.len()) else {
            return Ok(Outcome::WrongType);
        };
        let position = |index| from_start(index, len).clamp(0, len as i64) as usize;
        let kept = position(start)..(position(stop) + 1).clamp(position(start), len);
        for removed in [0..kept.start, kept.end..len].into_iter().filter(|range| !range.is_empty())
        {
            edits.push_inside(&location, removed.start, Change::Remove(removed.len()));
        }
        Ok(Outcome::count(kept.len()))
    })
}
