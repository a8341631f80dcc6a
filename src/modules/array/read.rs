//! The commands that return elements by index. Each checks its arguments and its key in the same
//! order as Redis, because that decides which error a client gets.

use std::ops::ControlFlow;

use base::numbers::parse_i64;
use base::resp::{Error, Reply};
use engine::module::Context;

use crate::Array;
use crate::protocol::{
    open, parse_index, parse_indexes, parse_limit, parse_span, reply_element, reply_unsigned,
    wrong_arity,
};
use crate::tree::Span;

/// The longest reply of ARGETRANGE, which has a null for each gap.
const RANGE_ITEMS_MAX: u64 = 1_000_000;

/// ARCOUNT key
pub fn count(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (array, reply) = open(ctx)?;
    reply_unsigned(reply, array.map_or(0, |array| array.elements.count()));
    Ok(())
}

/// ARLEN key
pub fn len(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (array, reply) = open(ctx)?;
    reply_unsigned(reply, array.map_or(0, |array| array.elements.end()));
    Ok(())
}

/// ARNEXT key
pub fn next(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (array, reply) = open(ctx)?;
    match array.map_or(Some(0), Array::next_index) {
        Some(index) => reply_unsigned(reply, index),
        None => reply.null(),
    }
    Ok(())
}

/// ARGET key index
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let (array, reply) = open(ctx)?;
    let index = parse_index(args.at(2))?;

    reply_element(reply, array.and_then(|array| array.elements.get(index)));
    Ok(())
}

/// ARMGET key index [index ...]
pub fn get_many(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let (array, reply) = open(ctx)?;
    let indexes = parse_indexes(args, 1)?;

    reply.array(indexes.len());
    for index in indexes {
        reply_element(reply, array.and_then(|array| array.elements.get(index)));
    }
    Ok(())
}

/// ARGETRANGE key start end
pub fn get_range(ctx: &mut Context<'_>) -> Result<(), Error> {
    let span = parse_span(ctx.args)?;
    let (array, reply) = open(ctx)?;
    if span.len() > RANGE_ITEMS_MAX {
        return Err(Error::err(format_args!("range exceeds maximum of {RANGE_ITEMS_MAX} items")));
    }

    reply.array(span.len() as usize);
    match array {
        Some(array) => reply_with_gaps(reply, array, span),
        None => reply_nulls(reply, span.len()),
    }
    Ok(())
}

/// Writes an element or a null for each index of a span.
fn reply_with_gaps(reply: &mut Reply, array: &Array, span: Span) {
    let mut left = span.len();
    array.elements.visit_all(span, |index, element| {
        let rest = span.rest_from(index).len();
        reply_nulls(reply, left - rest);
        reply_element(reply, Some(element));
        left = rest - 1;
    });
    reply_nulls(reply, left);
}

fn reply_nulls(reply: &mut Reply, count: u64) {
    for _ in 0..count {
        reply.null();
    }
}

/// ARSCAN key start end [LIMIT limit]
pub fn scan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let span = parse_span(ctx.args)?;
    let limit = match ctx.args.len() {
        4 => u64::MAX,
        6 if ctx.args.at(4).eq_ignore_ascii_case(b"LIMIT") => parse_limit(ctx.args.at(5))?,
        6 => return Err(Error::Syntax),
        _ => return Err(wrong_arity(ctx)),
    };
    let (array, reply) = open(ctx)?;
    let Some(array) = array else {
        reply.array(0);
        return Ok(());
    };

    let mut left = array.elements.count_in(span).min(limit);
    reply.array(left as usize);
    _ = array.elements.visit(span, &mut |index, element| {
        reply.array(2);
        reply_unsigned(reply, index);
        reply_element(reply, Some(element));
        left -= 1;
        if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    Ok(())
}

/// `ARLASTITEMS key count [REV]`. It walks back from the newest index, and continues at the end of
/// the array after index 0. As in Redis, gaps count as items.
pub fn last_items(ctx: &mut Context<'_>) -> Result<(), Error> {
    let count = parse_i64(ctx.args.at(2)).ok_or_else(|| Error::err("invalid COUNT"))?;
    if count <= 0 {
        ctx.client.reply.array(0);
        return Ok(());
    }
    let is_reversed = match ctx.args.len() {
        3 => false,
        4 if ctx.args.at(3).eq_ignore_ascii_case(b"REV") => true,
        4 => return Err(Error::Syntax),
        _ => return Err(wrong_arity(ctx)),
    };
    let (array, reply) = open(ctx)?;
    let Some(array) = array else {
        reply.array(0);
        return Ok(());
    };

    let count = array.elements.count().min(count as u64);
    let mut spans = array.spans_ending_at(array.newest_index(), count);
    if is_reversed {
        spans.reverse();
    }

    reply.array(count as usize);
    for span in spans.into_iter().flatten() {
        reply_with_gaps(reply, array, Span { is_reversed, ..span });
    }
    Ok(())
}
