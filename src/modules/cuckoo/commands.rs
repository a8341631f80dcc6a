//! The `CF.*` command handlers.
//!
//! A replica may have another configuration than its primary. The creation of a filter is therefore
//! propagated with all of its parameters, and an insertion with only the items that were added.

use base::numbers::parse_i64;
use base::resp::{Error, Protocol};
use config::Config;
use engine::module::Context;
use engine::module::values::{changed, read, store, write};
use sketch::chunks::{self, HEADER_CURSOR, SCANDUMP_BYTES};
use sketch::{
    ITEM_UNITS, bare_error, parse_positive, parse_unsigned, reply_fields, size_limit, wrong_arity,
};
use storage::value::Extension;

use super::insertion::{GrowthLimits, InsertOutcome, Insertion};
use super::layer::Probe;
use super::{
    BUCKET_SIZE_MAX, CuckooFilter, EXPANSION_MAX, FilterShape, ITERATIONS_MAX, LAYERS_MAX,
    directives, file,
};

/// The overhead that Redis includes in the size of CF.INFO, for a filter and for each layer.
const REPORTED_FILTER_BYTES: u64 = 40;
const REPORTED_LAYER_BYTES: u64 = 16;

fn not_found() -> Error {
    Error::err("not found")
}

fn too_big() -> Error {
    Error::err("Insufficient memory to create filter")
}

fn invalid_position() -> Error {
    bare_error("Invalid position")
}

/// The options for a new filter. The configuration supplies the missing ones.
#[derive(Clone, Copy, Default)]
struct FilterOptions {
    capacity: Option<u64>,
    bucket_size: Option<u64>,
    iterations: Option<u64>,
    expansion: Option<u64>,
}

impl FilterOptions {
    fn shape(self, config: &Config) -> Result<FilterShape, Error> {
        let bucket_size = self.bucket_size.unwrap_or(directives::BUCKET_SIZE.value(config) as u64);
        let iterations = self.iterations.unwrap_or(directives::MAX_ITERATIONS.value(config) as u64);
        let expansion = self.expansion.unwrap_or(directives::EXPANSION_FACTOR.value(config) as u64);

        let capacity_min = 2 * bucket_size;
        let default_capacity = capacity_min.max(directives::INITIAL_SIZE.value(config) as u64);
        let capacity = self.capacity.unwrap_or(default_capacity);
        if capacity < capacity_min {
            return Err(bare_error("Capacity must be at least (BucketSize * 2)"));
        }

        Ok(FilterShape {
            buckets: (capacity / bucket_size).next_power_of_two(),
            bucket_size,
            iterations,
            expansion: if expansion == 0 { 0 } else { expansion.next_power_of_two() },
        })
    }
}

/// A negative capacity becomes 0, and is then refused like any other that is too small.
fn parse_capacity(arg: &[u8]) -> Result<u64, Error> {
    let capacity = parse_i64(arg).ok_or_else(|| bare_error("Bad capacity"))?;
    Ok(capacity.max(0) as u64)
}

/// Parses the first occurrence of an option of CF.RESERVE. As in Redis, unknown options are
/// ignored.
fn parse_option(ctx: &Context<'_>, name: &str, min: u64, max: u64) -> Result<Option<u64>, Error> {
    let mut indexes = (3..ctx.args.len()).step_by(2);
    let is_wanted = |index: &usize| ctx.args.at(*index).eq_ignore_ascii_case(name.as_bytes());
    let Some(index) = indexes.find(is_wanted) else { return Ok(None) };

    let message = match parse_i64(ctx.args.at(index + 1)).map(i64::cast_unsigned) {
        Some(value) if (min..=max).contains(&value) => return Ok(Some(value)),
        Some(_) => format!("{name}: value must be an integer between {min} and {max}, inclusive."),
        None => format!("Couldn't parse {name}"),
    };
    Err(Error::Custom(message.into()))
}

fn new_filter(shape: FilterShape, size_limit: u64) -> Result<Box<CuckooFilter>, Error> {
    let mut filter = CuckooFilter::without_layers(shape);
    filter.grow(size_limit).ok_or_else(too_big)?;
    Ok(Box::new(filter))
}

fn propagate_creation(ctx: &mut Context<'_>, shape: FilterShape) {
    ctx.propagate(&[
        b"CF.RESERVE",
        ctx.args.at(1),
        (shape.buckets * shape.bucket_size).to_string().as_bytes(),
        b"BUCKETSIZE",
        shape.bucket_size.to_string().as_bytes(),
        b"MAXITERATIONS",
        shape.iterations.to_string().as_bytes(),
        b"EXPANSION",
        shape.expansion.to_string().as_bytes(),
    ]);
}

/// CF.RESERVE key capacity [BUCKETSIZE size] [MAXITERATIONS count] [EXPANSION factor]
pub fn reserve(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len().is_multiple_of(2) {
        return Err(wrong_arity(ctx));
    }
    let options = FilterOptions {
        capacity: Some(parse_capacity(ctx.args.at(2))?),
        iterations: parse_option(ctx, "MAXITERATIONS", 1, ITERATIONS_MAX)?,
        bucket_size: parse_option(ctx, "BUCKETSIZE", 1, BUCKET_SIZE_MAX)?,
        expansion: parse_option(ctx, "EXPANSION", 0, EXPANSION_MAX)?,
    };
    let shape = options.shape(ctx.core.config())?;

    let key = ctx.key(1);
    if write::<CuckooFilter>(ctx.core.keyspace_mut(), ctx.client.db, &key)?.is_some() {
        return Err(Error::err("item exists"));
    }

    store(ctx, &key, new_filter(shape, size_limit(ctx))?);
    changed(ctx, &key, "cf.reserve");
    propagate_creation(ctx, shape);
    ctx.client.reply.ok();
    Ok(())
}

/// CF.ADD key item, or CF.ADDNX if `only_new` is set.
pub fn add(ctx: &mut Context<'_>, only_new: bool) -> Result<(), Error> {
    let outcome = insert_items(ctx, 2, Some(FilterOptions::default()), only_new)?[0];
    if outcome == InsertOutcome::Full {
        return Err(bare_error("Filter is full"));
    }
    ctx.client.reply.boolean(outcome == InsertOutcome::Added);
    Ok(())
}

/// `CF.INSERT key [CAPACITY capacity] [NOCREATE] ITEMS item...`, or CF.INSERTNX if `only_new` is
/// set.
pub fn insert(ctx: &mut Context<'_>, only_new: bool) -> Result<(), Error> {
    let mut cursor = ctx.cursor(2);
    let mut options = FilterOptions::default();
    let mut creates = true;
    while cursor.remaining() > 0 && !cursor.take_word("ITEMS") {
        if cursor.take_word("CAPACITY") {
            options.capacity = Some(parse_capacity(cursor.required()?)?);
        } else if cursor.take_word("NOCREATE") {
            creates = false;
        } else {
            return Err(bare_error("Unknown argument received"));
        }
    }
    if cursor.remaining() == 0 {
        return Err(wrong_arity(ctx));
    }

    let outcomes = insert_items(ctx, cursor.position(), creates.then_some(options), only_new)?;

    let reply = &mut ctx.client.reply;
    let has_booleans = reply.protocol == Protocol::Resp3 && !only_new;
    reply.array(outcomes.len());
    for outcome in outcomes {
        match outcome {
            _ if has_booleans => reply.boolean(outcome == InsertOutcome::Added),
            InsertOutcome::Added => reply.int(1),
            InsertOutcome::Present => reply.int(0),
            InsertOutcome::Full => reply.int(-1),
        }
    }
    Ok(())
}

fn growth_limits(ctx: &Context<'_>) -> GrowthLimits {
    let bytes = size_limit(ctx);
    if ctx.client.replays() {
        return GrowthLimits { expansions: LAYERS_MAX, bytes, limits_repeats: false };
    }
    let expansions = directives::MAX_EXPANSIONS.value(ctx.core.config());
    GrowthLimits { expansions, bytes, limits_repeats: true }
}

/// Inserts the arguments from index `first` on. If `options` is `None`, the filter must exist.
fn insert_items(
    ctx: &mut Context<'_>,
    first: usize,
    options: Option<FilterOptions>,
    only_new: bool,
) -> Result<Vec<InsertOutcome>, Error> {
    let key = ctx.key(1);
    let items = ctx.args.iter_from(first);
    let budget = ctx.budget();
    let mut limits = growth_limits(ctx);

    let stored = write::<CuckooFilter>(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    let is_created = stored.is_none();
    let outcomes = match stored {
        Some(filter) => Insertion::new(filter, limits, budget).run(items.clone(), only_new)?,
        None => {
            let shape = options.ok_or_else(not_found)?.shape(ctx.core.config())?;
            let mut filter = new_filter(shape, limits.bytes)?;
            limits.bytes -= filter.bytes;
            let outcomes =
                Insertion::new(&mut filter, limits, budget).run(items.clone(), only_new)?;
            store(ctx, &key, filter);
            propagate_creation(ctx, shape);
            outcomes
        }
    };
    if !outcomes.contains(&InsertOutcome::Added) {
        return Ok(outcomes);
    }

    changed(ctx, &key, "cf.add");
    if is_created || outcomes.contains(&InsertOutcome::Full) {
        let mut command: Vec<&[u8]> = vec![b"CF.INSERT", ctx.args.at(1), b"ITEMS"];
        for (item, &outcome) in items.zip(&outcomes) {
            if outcome == InsertOutcome::Added {
                command.push(item);
            }
        }
        ctx.propagate(&command);
    }
    Ok(outcomes)
}

/// CF.EXISTS key item, or CF.MEXISTS key item... if `is_list` is set. As in Redis, this command,
/// CF.COUNT and CF.DEL treat a key of another type as missing.
pub fn exists(ctx: &mut Context<'_>, is_list: bool) -> Result<(), Error> {
    let key = ctx.key(1);
    let items = ctx.args.iter_from(2);
    let mut budget = ctx.budget();
    let filter = read(ctx.core.keyspace_mut(), ctx.client.db, &key).unwrap_or(None);
    budget.allow(items.len() * ITEM_UNITS, 0);
    budget.spend(items.len() * filter.map_or(0, CuckooFilter::lookup_units))?;

    let reply = &mut ctx.client.reply;
    if is_list {
        reply.array(items.len());
    }
    for item in items {
        reply.boolean(filter.is_some_and(|filter| filter.contains(Probe::of(item))));
    }
    Ok(())
}

pub fn count(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let probe = Probe::of(ctx.args.at(2));

    let mut copies = 0;
    if let Ok(Some(filter)) = read::<CuckooFilter>(ctx.core.keyspace_mut(), ctx.client.db, &key) {
        for layer in &filter.layers {
            copies += layer.candidates(probe).filter(|&slot| slot == probe.fingerprint).count();
        }
    }
    ctx.client.reply.int(copies as i64);
    Ok(())
}

pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let Ok(Some(filter)) = write::<CuckooFilter>(ctx.core.keyspace_mut(), ctx.client.db, &key)
    else {
        return Err(bare_error("Not found"));
    };

    let is_deleted = filter.delete(Probe::of(ctx.args.at(2)));
    if is_deleted {
        changed(ctx, &key, "cf.del");
    }
    ctx.client.reply.boolean(is_deleted);
    Ok(())
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let filter: &CuckooFilter =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;

    let layers = filter.layers.len() as u64;
    let fields = [
        ("Size", filter.bytes + REPORTED_FILTER_BYTES + REPORTED_LAYER_BYTES * layers),
        ("Number of buckets", filter.shape.buckets),
        ("Number of filters", layers),
        ("Number of items inserted", filter.items),
        ("Number of items deleted", filter.deletions),
        ("Bucket size", filter.shape.bucket_size),
        ("Expansion rate", filter.shape.expansion),
        ("Max iterations", filter.shape.iterations),
    ];
    ctx.client.reply.map(fields.len());
    reply_fields(&mut ctx.client.reply, &fields);
    Ok(())
}

/// CF.SCANDUMP key iterator. After the last chunk, it replies with 0 and a null. As in Redis, an
/// empty filter has no chunks at all.
pub fn scandump(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_unsigned(ctx.args.at(2)).ok_or_else(invalid_position)?;
    let filter: &CuckooFilter =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    let chunk = match cursor {
        _ if filter.items == 0 => None,
        0 => Some((HEADER_CURSOR, file::header(filter))),
        _ => chunks::read(&filter.arrays(), cursor, SCANDUMP_BYTES),
    };

    let reply = &mut ctx.client.reply;
    reply.array(2);
    if let Some((next, bytes)) = chunk {
        reply.int(next as i64);
        reply.bulk_owned(bytes);
    } else {
        reply.int(0);
        reply.null();
    }
    Ok(())
}

/// CF.LOADCHUNK key iterator data. Loading the header chunk replaces an existing filter.
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_positive(ctx.args.at(2)).ok_or_else(invalid_position)?;
    let data = ctx.args.at(3);

    let stored = write::<CuckooFilter>(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    if cursor == HEADER_CURSOR {
        let filter = filter_from_header(ctx, data)?;
        store(ctx, &key, filter);
    } else {
        let filter = stored.ok_or_else(not_found)?;
        let (layer, start) = chunks::place(&filter.arrays(), cursor, data)?;
        filter.layers[layer].write(start, data);
    }

    changed(ctx, &key, "cf.loadchunk");
    ctx.client.reply.ok();
    Ok(())
}

/// As for Bloom filters, the size limit applies to each layer and to half of their total.
fn filter_from_header(ctx: &Context<'_>, header: &[u8]) -> Result<Box<CuckooFilter>, Error> {
    let size_limit = size_limit(ctx);
    let room_bytes = ctx.room_bytes();
    let (mut filter, layers) =
        file::from_header(header).ok_or_else(|| bare_error("Invalid header"))?;

    filter.layers.reserve_exact(layers);
    for _ in 0..layers {
        filter.grow(size_limit.min(2 * size_limit - filter.bytes)).ok_or_else(too_big)?;
    }
    if filter.heap_bytes() > room_bytes {
        return Err(too_big());
    }
    Ok(Box::new(filter))
}
