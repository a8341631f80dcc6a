//! The `TDIGEST.*` command handlers.

use std::collections::BTreeSet;

use base::numbers::{parse_f64, parse_i64};
use base::resp::Error;
use engine::module::Context;
use engine::module::values::{changed, of_record, read, store, write};
use sketch::chunks::bad_data;
use sketch::{reply_fields, wrong_arity};
use storage::value::Extension;

use super::centroids::Centroid;
use super::distribution::Distribution;
use super::{COMPRESSION_MAX, TDigest, file};

const DEFAULT_COMPRESSION: u64 = 100;
/// The cost of sorting and merging one centroid, in the units of a budget.
const CENTROID_UNITS: usize = 4;
/// The units that each centroid of its keys adds to the budget of TDIGEST.MERGE.
const ALLOWANCE_PER_CENTROID: usize = 8 * CENTROID_UNITS;

/// The replies of TDIGEST.RANK for an empty digest, and for a value before the first observation.
const RANK_IF_EMPTY: i64 = -2;
const RANK_BEFORE_FIRST: i64 = -1;

/// The direction in which ranks are counted.
#[derive(Clone, Copy)]
pub enum RankOrder {
    Ascending,
    Descending,
}

fn error(text: &str) -> Error {
    Error::err(format_args!("T-Digest: {text}"))
}

fn not_found() -> Error {
    error("key does not exist")
}

fn overflow() -> Error {
    error("overflow detected")
}

fn parse_number(arg: &[u8], name: &str) -> Result<f64, Error> {
    parse_f64(arg).ok_or_else(|| error(&format!("error parsing {name}")))
}

/// Parses all arguments after the key.
fn parse_numbers(ctx: &Context<'_>, name: &str) -> Result<Vec<f64>, Error> {
    ctx.args.iter_from(2).map(|arg| parse_number(arg, name)).collect()
}

fn parse_count(arg: &[u8], name: &str) -> Result<u64, Error> {
    match parse_i64(arg) {
        Some(count @ 1..) => Ok(count as u64),
        Some(_) => Err(error(&format!("{name} needs to be a positive integer"))),
        None => Err(error(&format!("error parsing {name}"))),
    }
}

fn parse_compression(arg: &[u8]) -> Result<u64, Error> {
    match parse_count(arg, "compression parameter")? {
        compression @ ..=COMPRESSION_MAX => Ok(compression),
        _ => Err(error("compression parameter is too large")),
    }
}

/// Looks up the digest whose key is the argument at `index`.
fn read_digest<'c>(ctx: &'c mut Context<'_>, index: usize) -> Result<&'c TDigest, Error> {
    let key = ctx.key(index);
    read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)
}

fn write_digest<'c>(ctx: &'c mut Context<'_>) -> Result<Option<&'c mut TDigest>, Error> {
    let key = ctx.key(1);
    write(ctx.core.keyspace_mut(), ctx.client.db, &key)
}

/// Reports the change of the command's first key, and replies with OK.
fn finish_write(ctx: &mut Context<'_>, event: &'static str) -> Result<(), Error> {
    let key = ctx.key(1);
    changed(ctx, &key, event);
    ctx.client.reply.ok();
    Ok(())
}

/// TDIGEST.CREATE key [COMPRESSION compression]
pub fn create(ctx: &mut Context<'_>) -> Result<(), Error> {
    let compression = match ctx.args.len() {
        2 => DEFAULT_COMPRESSION,
        4 if ctx.cursor(2).take_word("COMPRESSION") => parse_compression(ctx.args.at(3))?,
        4 => return Err(error("wrong keyword")),
        _ => return Err(wrong_arity(ctx)),
    };
    if write_digest(ctx)?.is_some() {
        return Err(error("key already exists"));
    }

    let key = ctx.key(1);
    store(ctx, &key, Box::new(TDigest::new(compression)));
    finish_write(ctx, "tdigest.create")
}

pub fn reset(ctx: &mut Context<'_>) -> Result<(), Error> {
    let digest = write_digest(ctx)?.ok_or_else(not_found)?;
    *digest = TDigest::new(digest.compression);
    finish_write(ctx, "tdigest.reset")
}

/// TDIGEST.ADD key value [value ...]
pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let values = parse_numbers(ctx, "val parameter")?;
    if !values.iter().all(|value| value.is_finite()) {
        return Err(error("val parameter needs to be a finite number"));
    }
    let digest = write_digest(ctx)?.ok_or_else(not_found)?;
    if !digest.has_room_for(values.len() as u64) {
        return Err(overflow());
    }

    for mean in values {
        digest.add(Centroid { mean, weight: 1 });
    }
    finish_write(ctx, "tdigest.add")
}

/// TDIGEST.LOADCHUNK key data
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let chunk = ctx.args.at(2);
    let digest = write_digest(ctx)?.ok_or_else(not_found)?;
    file::put_chunk(digest, chunk).ok_or_else(bad_data)?;
    finish_write(ctx, "tdigest.loadchunk")
}

/// `TDIGEST.MERGE destination numkeys source... [COMPRESSION compression] [OVERRIDE]`
pub fn merge(ctx: &mut Context<'_>) -> Result<(), Error> {
    let sources = 3..3 + parse_count(ctx.args.at(2), "numkeys")? as usize;
    if sources.end > ctx.args.len() {
        return Err(wrong_arity(ctx));
    }

    let mut cursor = ctx.cursor(sources.end);
    let mut compression = None;
    let mut overrides = false;
    while cursor.remaining() > 0 {
        if cursor.take_word("COMPRESSION") {
            let arg = cursor.required().map_err(|_| wrong_arity(ctx))?;
            compression = Some(parse_compression(arg)?);
        } else if cursor.take_word("OVERRIDE") {
            overrides = true;
        } else {
            return Err(error("wrong keyword"));
        }
    }

    let mut inputs = Vec::new();
    if let Some(destination) = write_digest(ctx)?
        && !overrides
    {
        compression = compression.or(Some(destination.compression));
        inputs.push(1);
    }
    let mut highest_compression = 0;
    for index in sources {
        highest_compression = highest_compression.max(read_digest(ctx, index)?.compression);
        inputs.push(index);
    }

    let union = union_of(ctx, &inputs, compression.unwrap_or(highest_compression))?;
    let key = ctx.key(1);
    store(ctx, &key, Box::new(union));
    finish_write(ctx, "tdigest.merge")
}

/// Builds a digest from the keys at the argument indexes `inputs`, which have been looked up.
fn union_of(ctx: &Context<'_>, inputs: &[usize], compression: u64) -> Result<TDigest, Error> {
    let room_bytes = ctx.room_bytes();
    let mut budget = ctx.budget();
    let mut seen_keys = BTreeSet::new();
    let mut union = TDigest::new(compression);

    for &index in inputs {
        let record = ctx.core.keyspace().peek_stored(ctx.client.db, &ctx.key(index));
        let input: &TDigest = of_record(record.ok_or_else(not_found)?)?;
        if !union.has_room_for(input.weight) {
            return Err(overflow());
        }

        // Any number of similar digests fits the budget, unless the request repeats their keys.
        if seen_keys.insert(ctx.args.at(index)) {
            budget.allow(ALLOWANCE_PER_CENTROID * input.centroids.len() + sketch::ITEM_UNITS, 0);
        }
        budget.spend(CENTROID_UNITS * (union.centroids.len() + input.centroids.len()))?;

        union.absorb(input);
        if union.heap_bytes() > room_bytes {
            return Err(Error::OutOfMemory);
        }
    }
    Ok(union)
}

/// TDIGEST.MIN key, or TDIGEST.MAX key
pub fn extreme(ctx: &mut Context<'_>, order: RankOrder) -> Result<(), Error> {
    let digest = read_digest(ctx, 1)?;
    let value = match order {
        _ if digest.weight == 0 => f64::NAN,
        RankOrder::Ascending => digest.min,
        RankOrder::Descending => digest.max,
    };
    ctx.client.reply.double(value);
    Ok(())
}

/// Replies with an estimate for each input, or with NaN if the digest is empty.
fn reply_estimates(
    ctx: &mut Context<'_>,
    inputs: &[f64],
    estimate: &dyn Fn(&Distribution, f64) -> f64,
) -> Result<(), Error> {
    let distribution = Distribution::of(read_digest(ctx, 1)?);

    let reply = &mut ctx.client.reply;
    reply.array(inputs.len());
    for &input in inputs {
        reply.double(distribution.as_ref().map_or(f64::NAN, |view| estimate(view, input)));
    }
    Ok(())
}

fn is_quantile(number: &f64) -> bool {
    (0.0..=1.0).contains(number)
}

/// TDIGEST.QUANTILE key quantile [quantile ...]
pub fn quantile(ctx: &mut Context<'_>) -> Result<(), Error> {
    let quantiles = parse_numbers(ctx, "quantile")?;
    if !quantiles.iter().all(is_quantile) {
        return Err(error("quantile should be in [0,1]"));
    }
    reply_estimates(ctx, &quantiles, &|view, quantile| view.value_at(quantile * view.total))
}

/// TDIGEST.CDF key value [value ...]
pub fn cdf(ctx: &mut Context<'_>) -> Result<(), Error> {
    let values = parse_numbers(ctx, "cdf")?;
    reply_estimates(ctx, &values, &|view, value| view.rank_of(value) / view.total)
}

/// TDIGEST.BYRANK key rank [rank ...], or TDIGEST.BYREVRANK
pub fn byrank(ctx: &mut Context<'_>, order: RankOrder) -> Result<(), Error> {
    let mut ranks = Vec::new();
    for arg in ctx.args.iter_from(2) {
        match parse_i64(arg) {
            Some(rank @ 0..) => ranks.push(rank as f64),
            Some(_) => return Err(error("rank needs to be non negative")),
            None => return Err(error("error parsing rank")),
        }
    }

    reply_estimates(ctx, &ranks, &|view, rank| match order {
        RankOrder::Ascending if rank >= view.total => f64::INFINITY,
        RankOrder::Ascending => view.value_at(rank),
        RankOrder::Descending if rank >= view.total => f64::NEG_INFINITY,
        RankOrder::Descending => view.value_at(view.total - 1.0 - rank),
    })
}

/// TDIGEST.RANK key value [value ...], or TDIGEST.REVRANK
pub fn rank(ctx: &mut Context<'_>, order: RankOrder) -> Result<(), Error> {
    let values = parse_numbers(ctx, "value")?;
    let distribution = Distribution::of(read_digest(ctx, 1)?);

    // Halves are rounded down, so that the first observation has rank 0 in either direction.
    let round = |rank: f64| (rank - 0.5).ceil() as i64;
    let reply = &mut ctx.client.reply;
    reply.array(values.len());
    for value in values {
        reply.int(match (&distribution, order) {
            (None, _) => RANK_IF_EMPTY,
            (Some(view), RankOrder::Ascending) if value < view.min => RANK_BEFORE_FIRST,
            (Some(view), RankOrder::Ascending) => round(view.rank_of(value)),
            (Some(view), RankOrder::Descending) if value > view.max => RANK_BEFORE_FIRST,
            (Some(view), RankOrder::Descending) => round(view.total - view.rank_of(value)),
        });
    }
    Ok(())
}

/// TDIGEST.TRIMMED_MEAN key low high
pub fn trimmed_mean(ctx: &mut Context<'_>) -> Result<(), Error> {
    let low = parse_number(ctx.args.at(2), "low_cut_percentile")?;
    let high = parse_number(ctx.args.at(3), "high_cut_percentile")?;
    if !is_quantile(&low) || !is_quantile(&high) {
        return Err(error("low_cut_percentile and high_cut_percentile should be in [0,1]"));
    }
    if low >= high {
        return Err(error("low_cut_percentile should be lower than high_cut_percentile"));
    }

    let distribution = Distribution::of(read_digest(ctx, 1)?);
    ctx.client.reply.double(distribution.map_or(f64::NAN, |view| view.trimmed_mean(low, high)));
    Ok(())
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let digest = read_digest(ctx, 1)?;
    let unmerged_weight = digest.unmerged_weight();
    // Spare capacity is left out, so that all copies of a digest give the same reply.
    let bytes = size_of::<TDigest>() + size_of_val(&digest.centroids[..]);
    let fields = [
        ("Compression", digest.compression),
        ("Capacity", digest.capacity() as u64),
        ("Merged nodes", digest.merged as u64),
        ("Unmerged nodes", digest.unmerged().len() as u64),
        ("Merged weight", digest.weight - unmerged_weight),
        ("Unmerged weight", unmerged_weight),
        ("Observations", digest.weight),
        ("Total compressions", digest.compressions),
        ("Memory usage", bytes as u64),
    ];

    ctx.client.reply.map(fields.len());
    reply_fields(&mut ctx.client.reply, &fields);
    Ok(())
}
