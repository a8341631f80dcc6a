//! The `CMS.*` command handlers.

use std::collections::BTreeMap;

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Args, Error};
use engine::module::Context;
use engine::module::values::{changed, of_record, read, store, write};
use sketch::chunks::bad_data;
use sketch::{
    BYTES_MAX, Grid, bare_error, parse_positive, reply_count, reply_fields, size_limit, wrong_arity,
};

use super::{CELL_SIZES, CountMinSketch, DEFAULT_CELL_BYTES, file};

/// The version of Redis that added `cell_size` to CMS.INFO.
const CELL_SIZE_SINCE: [u8; 3] = [8, 12, 0];

fn not_found() -> Error {
    bare_error("CMS: key does not exist")
}

fn merge_overflow() -> Error {
    bare_error("CMS: MERGE overflow")
}

/// CMS.INITBYDIM key width depth [CELL_SIZE bytes]
pub fn initbydim(ctx: &mut Context<'_>) -> Result<(), Error> {
    let width = parse_positive(ctx.args.at(2)).ok_or_else(|| bare_error("CMS: invalid width"))?;
    let depth = parse_positive(ctx.args.at(3)).ok_or_else(|| bare_error("CMS: invalid depth"))?;
    create(ctx, width, depth)
}

/// CMS.INITBYPROB key error probability [CELL_SIZE bytes]
pub fn initbyprob(ctx: &mut Context<'_>) -> Result<(), Error> {
    let fraction =
        |index| parse_f64(ctx.args.at(index)).filter(|&share| share > 0.0 && share < 1.0);
    let error = fraction(2).ok_or_else(|| bare_error("CMS: invalid overestimation value"))?;
    let probability = fraction(3).ok_or_else(|| bare_error("CMS: invalid prob value"))?;

    // Each row halves the probability that an estimate exceeds the error. Unlike a logarithm,
    // halving is exact, so all nodes arrive at the same depth.
    let mut depth = 0;
    let mut reached = 1.0;
    while reached > probability {
        reached /= 2.0;
        depth += 1;
    }
    create(ctx, (2.0 / error).ceil() as u64, depth)
}

fn parse_cell_size(ctx: &Context<'_>) -> Result<usize, Error> {
    let mut cursor = ctx.cursor(4);
    match cursor.remaining() {
        0 => return Ok(DEFAULT_CELL_BYTES),
        2 => {}
        _ => return Err(wrong_arity(ctx)),
    }
    if !cursor.take_word("CELL_SIZE") {
        return Err(bare_error("CMS: unknown argument"));
    }

    match parse_positive(cursor.required()?) {
        Some(bytes) if CELL_SIZES.contains(&(bytes as usize)) => Ok(bytes as usize),
        _ => Err(bare_error("CMS: CELL_SIZE must be 1, 2, 4 or 8")),
    }
}

fn create(ctx: &mut Context<'_>, width: u64, depth: u64) -> Result<(), Error> {
    let key = ctx.key(1);
    let grid = Grid { width, depth, cell_bytes: parse_cell_size(ctx)? };
    if ctx.core.keyspace_mut().lookup_write(ctx.client.db, &key).is_some() {
        return Err(bare_error("CMS: key already exists"));
    }

    let sketch = CountMinSketch::new(grid, size_limit(ctx))
        .ok_or_else(|| bare_error("CMS: Insufficient memory to create the key"))?;
    store(ctx, &key, Box::new(sketch));
    changed(ctx, &key, "cms.init");
    ctx.client.reply.ok();
    Ok(())
}

/// CMS.INCRBY key item increment [item increment ...]. An increment that does not fit has an error
/// as its element of the reply, and the others are still applied.
pub fn incrby(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity(ctx));
    }
    let key = ctx.key(1);
    let mut budget = ctx.budget();
    let sketch: &mut CountMinSketch =
        write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;

    let mut increments = Vec::new();
    for index in (2..args.len()).step_by(2) {
        let amount = parse_i64(args.at(index + 1));
        increments.push((index, amount.ok_or_else(|| bare_error("CMS: Cannot parse number"))?));
        sketch.grid.charge(args.at(index), &mut budget)?;
    }

    let reply = &mut ctx.client.reply;
    let mut applied = Vec::new();
    reply.array(increments.len());
    for &(index, amount) in &increments {
        match sketch.increment(args.at(index), amount) {
            Some(estimate) => {
                reply_count(reply, estimate);
                applied.extend([args.at(index), args.at(index + 1)]);
            }
            None if amount < 0 => reply.error(&bare_error("CMS: INCRBY underflow")),
            None => reply.error(&bare_error("CMS: INCRBY overflow")),
        }
    }

    if !applied.is_empty() {
        changed(ctx, &key, "cms.incrby");
        if applied.len() < 2 * increments.len() {
            ctx.propagate(&[&[args.at(0), args.at(1)], &applied[..]].concat());
        }
    }
    Ok(())
}

/// CMS.QUERY key item [item ...]
pub fn query(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let items = ctx.args.iter_from(2);
    let mut budget = ctx.budget();
    let sketch: &CountMinSketch =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    for item in items.clone() {
        sketch.grid.charge(item, &mut budget)?;
    }

    ctx.client.reply.array(items.len());
    for item in items {
        reply_count(&mut ctx.client.reply, sketch.estimate(item));
    }
    Ok(())
}

/// Returns the argument index and the weight of each source of CMS.MERGE. The weights of a repeated
/// key are added up, so that the work stays linear in the size of the data.
fn parse_sources(args: Args<'_>) -> Result<Vec<(usize, i64)>, Error> {
    let count = match parse_i64(args.at(2)) {
        Some(count @ 1..) => count as usize,
        Some(_) => return Err(bare_error("CMS: Number of keys must be positive")),
        None => return Err(bare_error("CMS: invalid numkeys")),
    };
    let keys = 3..3 + count;
    let has_weights = args.get(keys.end).is_some_and(|word| word.eq_ignore_ascii_case(b"WEIGHTS"));
    if has_weights && args.len() != keys.end + 1 + count {
        return Err(bare_error("CMS: wrong number of keys/weights"));
    }
    if !has_weights && args.len() != keys.end {
        return Err(bare_error("CMS: wrong number of keys"));
    }

    let mut sources = BTreeMap::new();
    for index in keys {
        let weight = if has_weights { parse_i64(args.at(index + 1 + count)) } else { Some(1) };
        let weight = weight.ok_or_else(|| bare_error("CMS: invalid weight value"))?;
        let (_, sum) = sources.entry(args.at(index)).or_insert((index, 0));
        *sum = weight.checked_add(*sum).ok_or_else(merge_overflow)?;
    }
    Ok(sources.into_values().collect())
}

/// CMS.MERGE destination numkeys source... [WEIGHTS weight...]. The sum replaces the counts of the
/// destination, which may also be a source.
pub fn merge(ctx: &mut Context<'_>) -> Result<(), Error> {
    let weights = parse_sources(ctx.args)?;
    let db = ctx.client.db;
    let key = ctx.key(1);
    let destination: &mut CountMinSketch =
        write(ctx.core.keyspace_mut(), db, &key)?.ok_or_else(not_found)?;
    let grid = destination.grid;
    let size = destination.counters.size();

    for &(index, _) in &weights {
        let source_key = ctx.key(index);
        let source: &CountMinSketch =
            read(ctx.core.keyspace_mut(), db, &source_key)?.ok_or_else(not_found)?;
        if source.grid.width != grid.width || source.grid.depth != grid.depth {
            return Err(bare_error("CMS: width/depth is not equal"));
        }
        if source.grid.cell_bytes != grid.cell_bytes {
            return Err(bare_error("CMS: cell size is not equal"));
        }
    }

    // A lookup may delete an expired key, so the sources can only now be borrowed together.
    let mut sources = Vec::new();
    for (index, weight) in weights {
        let record = ctx.core.keyspace().peek_stored(db, &ctx.key(index)).ok_or_else(not_found)?;
        sources.push((of_record(record)?, weight));
    }

    // The sum is built next to the destination, so that an overflow changes nothing.
    ctx.check_room(size)?;
    let empty = CountMinSketch::new(grid, BYTES_MAX).expect("the destination has this grid");
    let sum = empty.with_sum_of(&sources).ok_or_else(merge_overflow)?;

    store(ctx, &key, Box::new(sum));
    changed(ctx, &key, "cms.merge");
    ctx.client.reply.ok();
    Ok(())
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let sketch: &CountMinSketch =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    let Grid { width, depth, cell_bytes } = sketch.grid;

    // Older releases of go-redis fail on a field that they do not know.
    let mut fields = vec![("width", width), ("depth", depth), ("count", sketch.total)];
    if ctx.core.config().redis_version.is_set_to_at_least(CELL_SIZE_SINCE)
        || cell_bytes != DEFAULT_CELL_BYTES
    {
        fields.push(("cell_size", cell_bytes as u64));
    }

    ctx.client.reply.map(fields.len());
    reply_fields(&mut ctx.client.reply, &fields);
    Ok(())
}

/// CMS.LOADCHUNK key iterator data
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_positive(ctx.args.at(2)).ok_or_else(bad_data)?;
    let sketch = write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    file::put_chunk(sketch, cursor, ctx.args.at(3))?;

    changed(ctx, &key, "cms.loadchunk");
    ctx.client.reply.ok();
    Ok(())
}
