//! The `BF.*` command handlers.
//!
//! A filter is a chain of *layers* (sub-filters); a new one is appended when the last is full.
//!
//! A replica may have other `bf-*` directives than its primary, so the creation of a filter is
//! propagated with all of its settings.

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error, Protocol};
use config::Config;
use engine::module::Context;
use engine::module::values::{changed, read, store, write};
use sketch::chunks::{self, HEADER_CURSOR, SCANDUMP_BYTES};
use sketch::{bare_error, size_limit, wrong_arity};

use super::layer::{ItemHash, LayerShape};
use super::{Filter, directives, file, too_big};

/// The same limits as in Redis 8. A higher error rate is capped rather than refused.
const ERROR_RATE_MAX: f64 = 0.25;
const CAPACITY_MAX: i64 = 1 << 30;
pub const EXPANSION_MAX: i64 = 1 << 15;
/// The expansion that is saved with a NONSCALING filter, where it has no meaning.
const UNUSED_EXPANSION: u32 = 2;

/// The settings for a new filter. The configuration supplies the missing ones.
#[derive(Clone, Copy)]
struct Settings {
    error_rate: Option<f64>,
    capacity: Option<u64>,
    expansion: Option<u32>,
    /// False with NONSCALING: a full filter then refuses items instead of growing.
    scales: bool,
}

impl Settings {
    const DEFAULT: Settings =
        Settings { error_rate: None, capacity: None, expansion: None, scales: true };

    /// Parses one EXPANSION or NONSCALING option.
    fn parse_scaling(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Error> {
        if cursor.take_word("EXPANSION") {
            self.expansion =
                Some(parse_count(cursor.required()?, "expansion", 0, EXPANSION_MAX)? as u32);
        } else if cursor.take_word("NONSCALING") {
            self.scales = false;
        } else {
            return Err(Error::err("Unknown argument received"));
        }
        Ok(())
    }

    fn error_rate(self, config: &Config) -> f64 {
        self.error_rate.unwrap_or_else(|| directives::error_rate(config))
    }

    fn capacity(self, config: &Config) -> u64 {
        self.capacity.unwrap_or(directives::INITIAL_SIZE.value(config) as u64)
    }

    fn expansion(self, config: &Config) -> u32 {
        self.expansion.unwrap_or(directives::EXPANSION_FACTOR.value(config) as u32)
    }

    /// Creates an empty filter whose first layer takes at most `size_limit` bytes.
    fn filter(self, config: &Config, size_limit: u64) -> Result<Box<Filter>, Error> {
        let expansion = if self.scales { self.expansion(config) } else { UNUSED_EXPANSION };
        let mut filter =
            Filter { layers: Vec::new(), expansion, scales: self.scales && expansion > 0 };
        filter.grow(self.capacity(config), self.error_rate(config), size_limit)?;
        Ok(Box::new(filter))
    }

    /// Propagates the BF.RESERVE that creates the same filter under any configuration.
    fn propagate_creation(self, ctx: &mut Context<'_>) {
        let config = ctx.core.config();
        let error_rate = format!("{:?}", self.error_rate(config));
        let capacity = self.capacity(config).to_string();
        let expansion = self.expansion(config).to_string();

        let mut command: Vec<&[u8]> =
            vec![b"BF.RESERVE", ctx.args.at(1), error_rate.as_bytes(), capacity.as_bytes()];
        if self.scales {
            command.extend([&b"EXPANSION"[..], expansion.as_bytes()]);
        } else {
            command.push(b"NONSCALING");
        }
        ctx.propagate(&command);
    }
}

pub fn parse_error_rate(arg: &[u8]) -> Result<f64, Error> {
    match parse_f64(arg).ok_or_else(|| Error::err("bad error rate"))? {
        rate if rate > 0.0 && rate < 1.0 => Ok(rate.min(ERROR_RATE_MAX)),
        _ => Err(Error::err("error rate must be in the range (0.000000, 1.000000)")),
    }
}

fn parse_count(arg: &[u8], name: &str, min: i64, max: i64) -> Result<u64, Error> {
    match parse_i64(arg).ok_or_else(|| Error::err(format_args!("bad {name}")))? {
        count if (min..=max).contains(&count) => Ok(count as u64),
        _ => Err(Error::err(format_args!("{name} must be in the range [{min}, {max}]"))),
    }
}

fn not_found() -> Error {
    Error::err("not found")
}

/// BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]
pub fn reserve(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let mut cursor = ctx.cursor(4);
    let error_rate = Some(parse_error_rate(ctx.args.at(2))?);
    let capacity = Some(parse_count(ctx.args.at(3), "capacity", 1, CAPACITY_MAX)?);
    let mut settings = Settings { error_rate, capacity, ..Settings::DEFAULT };
    while cursor.remaining() > 0 {
        settings.parse_scaling(&mut cursor)?;
    }
    if !settings.scales && settings.expansion > Some(0) {
        return Err(bare_error("Nonscaling filters cannot expand"));
    }

    if write::<Filter>(ctx.core.keyspace_mut(), ctx.client.db, &key)?.is_some() {
        return Err(Error::err("item exists"));
    }
    store(ctx, &key, settings.filter(ctx.core.config(), size_limit(ctx))?);
    changed(ctx, &key, "bf.reserve");
    settings.propagate_creation(ctx);
    ctx.client.reply.ok();
    Ok(())
}

pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (are_new, outcome) = add_items(ctx, 2, Some(Settings::DEFAULT))?;
    outcome?;
    ctx.client.reply.boolean(are_new[0]);
    Ok(())
}

pub fn madd(ctx: &mut Context<'_>) -> Result<(), Error> {
    add_and_list(ctx, 2, Some(Settings::DEFAULT))
}

/// BF.INSERT key [option ...] ITEMS item [item ...]
pub fn insert(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut cursor = ctx.cursor(2);
    let mut settings = Settings::DEFAULT;
    let mut creates = true;
    while cursor.remaining() > 0 && !cursor.take_word("ITEMS") {
        if cursor.take_word("CAPACITY") {
            settings.capacity = Some(parse_count(cursor.required()?, "capacity", 1, CAPACITY_MAX)?);
        } else if cursor.take_word("ERROR") {
            settings.error_rate = Some(parse_error_rate(cursor.required()?)?);
        } else if cursor.take_word("NOCREATE") {
            creates = false;
        } else {
            settings.parse_scaling(&mut cursor)?;
        }
    }

    if cursor.remaining() == 0 {
        return Err(wrong_arity(ctx));
    }
    add_and_list(ctx, cursor.position(), creates.then_some(settings))
}

/// Adds items and replies with an array. If an item does not fit, its error ends the array.
fn add_and_list(
    ctx: &mut Context<'_>,
    first: usize,
    settings: Option<Settings>,
) -> Result<(), Error> {
    let (are_new, outcome) = add_items(ctx, first, settings)?;

    let reply = &mut ctx.client.reply;
    reply.array(are_new.len() + usize::from(outcome.is_err()));
    for is_new in are_new {
        reply.boolean(is_new);
    }
    if let Err(error) = outcome {
        reply.error(&error);
    }
    Ok(())
}

/// Whether each added item was new, and the error that stopped the command early, if any.
type Added = (Vec<bool>, Result<(), Error>);

/// Adds the arguments from index `first` on. If `settings` is `None`, the filter must exist.
fn add_items(
    ctx: &mut Context<'_>,
    first: usize,
    settings: Option<Settings>,
) -> Result<Added, Error> {
    let key = ctx.key(1);
    let args = ctx.args;
    let size_limit = size_limit(ctx);
    let budget = &mut ctx.budget();
    let mut are_new = Vec::new();
    let mut add_to = |filter: &mut Filter| -> Result<(), Error> {
        for item in args.iter_from(first) {
            are_new.push(filter.add(ItemHash::of(item), size_limit)?);
        }
        Ok(())
    };

    let stored = write::<Filter>(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    let is_created = stored.is_none();
    let outcome = match stored {
        Some(filter) => {
            filter.charge_additions(args.iter_from(first), budget)?;
            add_to(filter)
        }
        None => {
            let settings = settings.ok_or_else(not_found)?;
            let mut filter = settings.filter(ctx.core.config(), size_limit)?;
            filter.charge_additions(args.iter_from(first), budget)?;
            let outcome = add_to(&mut filter);
            store(ctx, &key, filter);
            settings.propagate_creation(ctx);
            outcome
        }
    };

    if are_new.contains(&true) {
        changed(ctx, &key, "bf.add");
        // Propagate only the items that were added, because a replica might have room for the rest.
        if is_created || outcome.is_err() {
            ctx.propagate(&Vec::from_iter(args.iter_from(0).take(first + are_new.len())));
        }
    }
    Ok((are_new, outcome))
}

/// BF.EXISTS key item, or BF.MEXISTS key item [item ...] if `is_list` is set.
pub fn exists(ctx: &mut Context<'_>, is_list: bool) -> Result<(), Error> {
    let key = ctx.key(1);
    let items = ctx.args.iter_from(2);
    let budget = &mut ctx.budget();
    let are_present = match read::<Filter>(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
        Some(filter) => filter.contains_each(items, budget)?,
        None => vec![false; items.len()],
    };

    let reply = &mut ctx.client.reply;
    if is_list {
        reply.array(are_present.len());
    }
    for is_present in are_present {
        reply.boolean(is_present);
    }
    Ok(())
}

pub fn card(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let filter = read(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    ctx.client.reply.int(filter.map_or(0, Filter::items) as i64);
    Ok(())
}

/// BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]
pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.cursor(3).end().map_err(|_| wrong_arity(ctx))?;
    let key = ctx.key(1);
    let wanted = ctx.args.get(2);
    let reply = &mut ctx.client.reply;
    let filter: &Filter =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;

    let layers = filter.layers.len() as u64;
    let mut fields = vec![
        ("CAPACITY", "Capacity", Some(filter.sum(|layer| layer.shape.capacity))),
        // Includes the same overhead that Redis reports.
        ("SIZE", "Size", Some(filter.bytes() + 32 + 64 * layers)),
        ("FILTERS", "Number of filters", Some(layers)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", filter.scales.then_some(filter.expansion.into())),
    ];
    fields.retain(|(word, ..)| {
        wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(word.as_bytes()))
    });

    if fields.is_empty() {
        return Err(bare_error("Invalid information value"));
    }

    let has_names = wanted.is_none() || reply.protocol == Protocol::Resp3;
    if has_names {
        reply.map(fields.len())
    } else {
        reply.array(1)
    }
    for (_, name, value) in fields {
        if has_names {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.int(value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

pub fn debug(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let reply = &mut ctx.client.reply;
    let filter: &Filter =
        read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;

    reply.array(1 + filter.layers.len());
    reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for layer in &filter.layers {
        let LayerShape { bytes, bits, hashes, capacity, error_rate, .. } = layer.shape;
        let items = layer.items;
        let line = format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} \
             size:{items} ratio:{error_rate}"
        );
        reply.bulk(line.as_bytes());
    }
    Ok(())
}

fn parse_cursor(arg: &[u8]) -> Result<u64, Error> {
    parse_i64(arg)
        .map(i64::cast_unsigned)
        .ok_or_else(|| Error::err("Second argument must be numeric"))
}

/// BF.SCANDUMP key iterator. After the last chunk, it replies with 0 and an empty string.
pub fn scandump(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_cursor(ctx.args.at(2))?;
    let reply = &mut ctx.client.reply;
    let filter = read(ctx.core.keyspace_mut(), ctx.client.db, &key)?.ok_or_else(not_found)?;
    let (next, chunk) = match cursor {
        0 => (HEADER_CURSOR, file::header(filter)),
        _ => chunks::read(&filter.arrays(), cursor, SCANDUMP_BYTES).unwrap_or_default(),
    };

    reply.array(2);
    reply.int(next as i64);
    reply.bulk_owned(chunk);
    Ok(())
}

/// BF.LOADCHUNK key iterator data. Loading the header chunk replaces an existing filter.
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let cursor = parse_cursor(ctx.args.at(2))?;
    let data = ctx.args.at(3);

    // The layers of the new filter count as used memory as soon as its header is parsed.
    let size_limit = size_limit(ctx);
    let room_bytes = ctx.room_bytes() as u64;

    let stored = write(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    if cursor == HEADER_CURSOR {
        let filter = file::from_header(data).ok_or_else(chunks::bad_data)?;
        // Limit each layer, because RESTORE would refuse a larger one. Also limit half of the
        // total: with the default expansion, all earlier layers together are smaller than the last
        // one.
        let mut sizes =
            filter.layers.iter().map(|layer| layer.shape.bytes).chain([filter.bytes() / 2]);
        if sizes.any(|bytes| bytes > size_limit) || filter.bytes() > room_bytes {
            return Err(too_big());
        }
        store(ctx, &key, Box::new(filter));
    } else {
        let filter: &mut Filter = stored.ok_or_else(not_found)?;
        let (layer, offset) = chunks::place(&filter.arrays(), cursor, data)?;
        filter.layers[layer].bits.write(offset, data);
    }

    changed(ctx, &key, "bf.loadchunk");
    ctx.client.reply.ok();
    Ok(())
}
