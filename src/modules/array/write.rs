//! The commands that change an array. They are deterministic, and are propagated as they came.

use base::numbers::{parse_i64, parse_u64};
use base::resp::Error;
use engine::module::Context;
use engine::module::values::{store, write};
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key};
use storage::value::Value;

use crate::Array;
use crate::protocol::{invalid_index, parse_index, parse_indexes, reply_unsigned, wrong_arity};
use crate::tree::{Span, Tree};

/// Reports `count` changes, with an event that is named after the command.
fn changed(ctx: &mut Context<'_>, key: &Key<'_>, count: u64) {
    let event = (EventClass::ARRAY, ctx.command.full_name);
    ctx.core.keyspace_mut().report_edit(ctx.client.db, key, Some(event), count);
}

/// Frees removed elements, in the background if they are many.
fn discard(ctx: &mut Context<'_>, elements: Tree) {
    ctx.core.keyspace_mut().discard(Value::Extension(Box::new(Array { elements, cursor: 0 })));
}

/// Lets `edit` write `count` elements to the command's array, which is created if necessary, and
/// replies with its result. If `edit` fails, it must not have changed anything.
fn write_elements(
    ctx: &mut Context<'_>,
    count: usize,
    edit: &mut dyn FnMut(&mut Array) -> Result<u64, Error>,
) -> Result<(), Error> {
    let key = ctx.key(1);
    let result = match write(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
        Some(array) => edit(array)?,
        None => {
            let mut array = Array::default();
            let result = edit(&mut array)?;
            store(ctx, &key, Box::new(array));
            result
        }
    };

    changed(ctx, &key, count as u64);
    reply_unsigned(&mut ctx.client.reply, result);
    Ok(())
}

/// ARSET key index value [value ...]
pub fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let start = parse_index(args.at(2))?;
    let count = args.len() - 3;
    let end = start.checked_add(count as u64).ok_or_else(|| Error::err("array index overflow"))?;

    write_elements(ctx, count, &mut |array| {
        let old_count = array.elements.count();
        for (index, position) in (start..end).zip(3..) {
            array.elements.set(index, args.arg(position).into());
        }
        Ok(array.elements.count() - old_count)
    })
}

/// ARMSET key index value [index value ...]
pub fn set_many(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity(ctx));
    }
    let indexes = parse_indexes(args, 2)?;

    write_elements(ctx, indexes.len(), &mut |array| {
        let old_count = array.elements.count();
        for (&index, position) in indexes.iter().zip((3..).step_by(2)) {
            array.elements.set(index, args.arg(position).into());
        }
        Ok(array.elements.count() - old_count)
    })
}

/// ARINSERT key value [value ...]
pub fn insert(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let count = args.len() - 2;

    write_elements(ctx, count, &mut |array| {
        if array.cursor.checked_add(count as u64).is_none() {
            return Err(Error::err("insert index overflow"));
        }
        for position in 2..args.len() {
            array.elements.set(array.cursor, args.arg(position).into());
            array.cursor += 1;
        }
        Ok(array.newest_index())
    })
}

/// ARRING key size value [value ...]
pub fn ring(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let size = match parse_i64(args.at(2)) {
        Some(size @ 1..) => size as u64,
        Some(_) => return Err(Error::err("size must be positive")),
        None => return Err(Error::err("invalid size")),
    };

    let mut replaced = None;
    write_elements(ctx, args.len() - 3, &mut |array| {
        replaced = array.resize_ring(size);
        for position in 3..args.len() {
            let index = array.cursor % size;
            array.elements.set(index, args.arg(position).into());
            array.cursor = index + 1;
        }
        Ok(array.newest_index())
    })?;

    if let Some(elements) = replaced {
        discard(ctx, elements);
    }
    Ok(())
}

/// ARSEEK key index. It also accepts the number after the highest index, so that an AOF can restore
/// an exhausted cursor.
pub fn seek(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_u64(ctx.args.at(2)).ok_or_else(invalid_index)?;
    let Some(array) = write::<Array>(ctx.core.keyspace_mut(), ctx.client.db, &key)? else {
        ctx.client.reply.int(0);
        return Ok(());
    };

    array.cursor = cursor;
    changed(ctx, &key, 1);
    ctx.client.reply.int(1);
    Ok(())
}

/// ARDEL key index [index ...]
pub fn delete(ctx: &mut Context<'_>) -> Result<(), Error> {
    let indexes = parse_indexes(ctx.args, 1)?;
    delete_spans(ctx, &mut indexes.iter().map(|&index| Span::new(index, index)))
}

/// ARDELRANGE key start end [start end ...]
pub fn delete_ranges(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.args.len().is_multiple_of(2) {
        return Err(wrong_arity(ctx));
    }
    let bounds = parse_indexes(ctx.args, 1)?;
    delete_spans(ctx, &mut bounds.chunks(2).map(|pair| Span::new(pair[0], pair[1])))
}

fn delete_spans(ctx: &mut Context<'_>, spans: &mut dyn Iterator<Item = Span>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let Some(array) = write::<Array>(ctx.core.keyspace_mut(), db, &key)? else {
        ctx.client.reply.int(0);
        return Ok(());
    };

    let old_count = array.elements.count();
    let mut detached = Vec::new();
    for span in spans {
        array.elements.remove(span, &mut detached);
    }
    let deleted = old_count - array.elements.count();

    if deleted > 0 {
        changed(ctx, &key, deleted);
    }
    if deleted == old_count {
        ctx.core.keyspace_mut().remove(db, &key, FreeMode::Now);
        ctx.core.keyspace_mut().notify(EventClass::GENERIC, "del", db, &key);
    }
    for elements in detached {
        discard(ctx, elements);
    }
    reply_unsigned(&mut ctx.client.reply, deleted);
    Ok(())
}
