//! The `TOPK.*` command handlers.

use base::numbers::parse_f64;
use base::resp::Error;
use engine::module::Context;
use engine::module::values::{changed, read, store, write};
use sketch::chunks::bad_data;
use sketch::{
    Grid, bare_error, parse_positive, parse_unsigned, reply_fields, size_limit, wrong_arity,
};

use super::TopK;
use super::file::{self, RECORD_BYTES, parse_word};
use super::heap::{HeapEntry, TopHeap};
use super::keeper::{BUCKET_BYTES, HeavyKeeper, is_valid_decay};

const DEFAULT_GRID: Grid = Grid { width: 8, depth: 7, cell_bytes: BUCKET_BYTES };
const DEFAULT_DECAY: f64 = 0.9;

const INCREMENT_MAX: u64 = 100_000;
/// Redis's text has this run of blanks.
const BAD_INCREMENT: &str = concat!(
    "TopK: increment must be an integer greater or equal to 0",
    "                            and smaller or equal to 100,000"
);

fn not_found() -> Error {
    bare_error("TopK: key does not exist")
}

/// TOPK.RESERVE key k [width depth decay]
pub fn reserve(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    if args.len() != 3 && args.len() != 6 {
        return Err(wrong_arity(ctx));
    }

    let positive = |index, error| parse_positive(args.at(index)).ok_or_else(|| bare_error(error));
    let size = positive(2, "TopK: invalid k")?;
    let mut grid = DEFAULT_GRID;
    let mut decay = DEFAULT_DECAY;
    if args.len() > 3 {
        grid.width = positive(3, "TopK: invalid width")?;
        grid.depth = positive(4, "TopK: invalid depth")?;
        decay = parse_f64(args.at(5))
            .filter(|&decay| is_valid_decay(decay))
            .ok_or_else(|| bare_error("TopK: invalid decay value. must be '<= 1' & '> 0'"))?;
    }

    let key = ctx.key(1);
    if ctx.core.keyspace_mut().lookup_write(ctx.client.db, &key).is_some() {
        return Err(bare_error("TopK: key already exists"));
    }

    let heap_bytes = size.saturating_mul(RECORD_BYTES as u64);
    let keeper = HeavyKeeper::new(grid, decay, size_limit(ctx).saturating_sub(heap_bytes))
        .ok_or_else(|| bare_error("TopK: Insufficient memory to create the key"))?;
    // Unlike the buckets, the heap is allocated at once.
    ctx.budget().hold(heap_bytes as usize)?;

    store(ctx, &key, Box::new(TopK { keeper, heap: TopHeap::new(size as usize) }));
    changed(ctx, &key, "topk.reserve");
    ctx.client.reply.ok();
    Ok(())
}

/// TOPK.ADD key item [item ...]
pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let increments = Vec::from_iter(ctx.args.iter_from(2).map(|item| (item, 1)));
    add_and_reply(ctx, &increments, increments.len())
}

/// TOPK.INCRBY key item increment [item increment ...]. The error for an invalid increment ends the
/// array of replies, and the pairs before it are applied.
pub fn incrby(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity(ctx));
    }

    let mut increments = Vec::new();
    for index in (2..args.len()).step_by(2) {
        let Some(amount @ ..=INCREMENT_MAX) = parse_unsigned(args.at(index + 1)) else { break };
        increments.push((args.at(index), amount as u32));
    }
    let valid_args = 2 + 2 * increments.len();
    let has_error = valid_args < args.len();

    add_and_reply(ctx, &increments, increments.len() + usize::from(has_error))?;
    if has_error {
        ctx.client.reply.error(&bare_error(BAD_INCREMENT));
        if !increments.is_empty() {
            ctx.propagate(&Vec::from_iter(args.iter_from(0).take(valid_args)));
        }
    }
    Ok(())
}

/// Applies the increments, and begins an array of `reply_length` elements with one for each.
fn add_and_reply(
    ctx: &mut Context<'_>,
    increments: &[(&[u8], u32)],
    reply_length: usize,
) -> Result<(), Error> {
    let key = ctx.key(1);
    let mut budget = ctx.budget();
    let sketch: &mut TopK =
        write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;

    let expelled = sketch.add(increments, &mut budget)?;
    if !increments.is_empty() {
        changed(ctx, &key, "topk.add");
    }

    let reply = &mut ctx.client.reply;
    reply.array(reply_length);
    for name in expelled {
        match name {
            Some(name) => reply.bulk_owned(name.into()),
            None => reply.null(),
        }
    }
    Ok(())
}

/// TOPK.QUERY key item [item ...]
pub fn query(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let items = ctx.args.iter_from(2);
    let mut budget = ctx.budget();
    let sketch: &TopK =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    sketch.heap.charge_searches(items.len(), &mut budget)?;

    ctx.client.reply.array(items.len());
    for item in items {
        ctx.client.reply.boolean(sketch.heap.position(item).is_some());
    }
    Ok(())
}

/// TOPK.COUNT key item [item ...]
pub fn count(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let items = ctx.args.iter_from(2);
    let mut budget = ctx.budget();
    let sketch: &TopK =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    sketch.heap.charge_searches(items.len(), &mut budget)?;
    for item in items.clone() {
        sketch.keeper.grid.charge(item, &mut budget)?;
    }

    ctx.client.reply.array(items.len());
    for item in items {
        ctx.client.reply.int(sketch.estimate(item).into());
    }
    Ok(())
}

/// `TOPK.LIST key [WITHCOUNT]`
pub fn list(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(wrong_arity(ctx));
    }
    let mut cursor = ctx.cursor(2);
    let has_counts = cursor.take_word("WITHCOUNT");
    cursor.end().map_err(|_| bare_error("WITHCOUNT keyword expected"))?;

    let key = ctx.key(1);
    let sketch: &TopK =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    let ranking = sketch.heap.ranking();

    let reply = &mut ctx.client.reply;
    reply.array(if has_counts { 2 * ranking.len() } else { ranking.len() });
    for entry in ranking {
        reply.bulk(&entry.name);
        if has_counts {
            reply.int(entry.count.into());
        }
    }
    Ok(())
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let sketch: &TopK =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    let grid = sketch.keeper.grid;
    let fields = [("k", sketch.heap.size() as u64), ("width", grid.width), ("depth", grid.depth)];

    let reply = &mut ctx.client.reply;
    reply.map(fields.len() + 1);
    reply_fields(reply, &fields);
    reply.simple("decay");
    reply.double(sketch.keeper.decay);
    Ok(())
}

/// TOPK.LOADCHUNK key iterator data
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_positive(ctx.args.at(2)).ok_or_else(bad_data)?;
    let sketch = write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    file::put_chunk(sketch, cursor, ctx.args.at(3))?;

    changed(ctx, &key, "topk.loadchunk");
    ctx.client.reply.ok();
    Ok(())
}

/// TOPK.LOADITEM key position fingerprint count item
pub fn loaditem(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let position = parse_word(ctx.args.at(2))? as usize;
    let fingerprint = parse_word(ctx.args.at(3))?;
    let count = parse_word(ctx.args.at(4))?;
    let sketch: &mut TopK =
        write(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    if position >= sketch.heap.size() {
        return Err(bad_data());
    }

    sketch.heap.replace(position, HeapEntry { fingerprint, count, name: ctx.args.at(5).into() });
    changed(ctx, &key, "topk.loadchunk");
    ctx.client.reply.ok();
    Ok(())
}
