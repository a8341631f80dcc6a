//! The handlers of the commands that begin with `BF.`.

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error, Protocol};
use node::dispatch::Context;
use node::module::values::{changed, read, store, write};

use super::layer::{Hash, Shape};
use super::{Filter, file, too_big};

/// The limits of Redis 8. A higher error rate is lowered.
const ERROR_RATE_MAX: f64 = 0.25;
const CAPACITY_MAX: i64 = 1 << 30;
const EXPANSION_MAX: i64 = 1 << 15;
/// The smallest `proto-max-bulk-len`.
const CHUNK_BYTES: usize = 1 << 20;

/// The settings for a new filter.
#[derive(Clone, Copy)]
struct Settings {
    error_rate: f64,
    capacity: u64,
    expansion: Option<u32>,
    scales: bool,
}

impl Settings {
    const DEFAULT: Settings =
        Settings { error_rate: 0.01, capacity: 100, expansion: None, scales: true };

    /// Takes EXPANSION or NONSCALING.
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

    fn filter(self, room: u64) -> Result<Box<Filter>, Error> {
        let expansion = self.expansion.unwrap_or(2);
        let mut filter =
            Filter { layers: Vec::new(), expansion, scales: self.scales && expansion > 0 };
        filter.grow(self.capacity, self.error_rate, room)?;
        Ok(Box::new(filter))
    }
}

fn parse_error_rate(arg: &[u8]) -> Result<f64, Error> {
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

/// The most bytes of a new layer. As for SETBIT, a short request must not take any amount of
/// memory. A replica follows its primary, whose limits may be higher.
fn room(ctx: &Context<'_>) -> u64 {
    let limit = ctx.core.config.proto_max_bulk_len as u64;
    match ctx.core.memory.limits().maxmemory_bytes {
        _ if ctx.client.replays() => u64::MAX,
        0 => limit,
        maxmemory => limit.min(maxmemory),
    }
}

fn not_found() -> Error {
    Error::err("not found")
}

/// BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]
pub fn reserve(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (key, mut cursor) = (ctx.key(1), ctx.cursor(4));
    let error_rate = parse_error_rate(ctx.args.at(2))?;
    let capacity = parse_count(ctx.args.at(3), "capacity", 1, CAPACITY_MAX)?;
    let mut settings = Settings { error_rate, capacity, ..Settings::DEFAULT };
    while cursor.remaining() > 0 {
        settings.parse_scaling(&mut cursor)?;
    }
    if !settings.scales && settings.expansion > Some(0) {
        return Err(Error::Custom("Nonscaling filters cannot expand".into()));
    }
    if write::<Filter>(&mut ctx.core.keyspace, ctx.client.db, &key)?.is_some() {
        return Err(Error::err("item exists"));
    }
    store(ctx, &key, settings.filter(room(ctx))?);
    changed(ctx, &key, "bf.reserve");
    ctx.client.reply.ok();
    Ok(())
}

pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (are_new, end) = add_items(ctx, 2, Some(Settings::DEFAULT))?;
    end.map(|()| ctx.client.reply.boolean(are_new[0]))
}

pub fn madd(ctx: &mut Context<'_>) -> Result<(), Error> {
    add_and_list(ctx, 2, Some(Settings::DEFAULT))
}

/// BF.INSERT key [option ...] ITEMS item [item ...]
pub fn insert(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (mut cursor, mut settings, mut creates) = (ctx.cursor(2), Settings::DEFAULT, true);
    while cursor.remaining() > 0 && !cursor.take_word("ITEMS") {
        if cursor.take_word("CAPACITY") {
            settings.capacity = parse_count(cursor.required()?, "capacity", 1, CAPACITY_MAX)?;
        } else if cursor.take_word("ERROR") {
            settings.error_rate = parse_error_rate(cursor.required()?)?;
        } else if cursor.take_word("NOCREATE") {
            creates = false;
        } else {
            settings.parse_scaling(&mut cursor)?;
        }
    }
    if cursor.remaining() == 0 {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }
    add_and_list(ctx, cursor.position(), creates.then_some(settings))
}

/// If an item does not fit, its error is the last element of the reply.
fn add_and_list(
    ctx: &mut Context<'_>,
    first: usize,
    settings: Option<Settings>,
) -> Result<(), Error> {
    let ((are_new, end), reply) = (add_items(ctx, first, settings)?, &mut ctx.client.reply);
    reply.array(are_new.len() + usize::from(end.is_err()));
    are_new.into_iter().for_each(|is_new| reply.boolean(is_new));
    if let Err(error) = end {
        reply.error(&error);
    }
    Ok(())
}

/// For each added item whether it was new, and whether all items were added.
type Added = (Vec<bool>, Result<(), Error>);

/// Adds the arguments from `first` on. Without `settings`, the filter must exist.
fn add_items(
    ctx: &mut Context<'_>,
    first: usize,
    settings: Option<Settings>,
) -> Result<Added, Error> {
    let (key, args, room, mut are_new) = (ctx.key(1), ctx.args, room(ctx), Vec::new());
    let mut add_to = |filter: &mut Filter| {
        args.iter_from(first)
            .try_for_each(|item| filter.add(Hash::of(item), room).map(|it| are_new.push(it)))
    };
    let end = match write(&mut ctx.core.keyspace, ctx.client.db, &key)? {
        Some(filter) => add_to(filter),
        None => {
            let mut filter = settings.ok_or_else(not_found)?.filter(room)?;
            let end = add_to(&mut filter);
            store(ctx, &key, filter);
            end
        }
    };
    if are_new.contains(&true) {
        changed(ctx, &key, "bf.add");
        // A replica might have room for the other items.
        if end.is_err() {
            ctx.propagate(&Vec::from_iter(args.iter_from(0).take(first + are_new.len())));
        }
    }
    Ok((are_new, end))
}

/// BF.EXISTS key item, and with `is_list` BF.MEXISTS key item [item ...]
pub fn exists(ctx: &mut Context<'_>, is_list: bool) -> Result<(), Error> {
    let (key, items, reply) = (ctx.key(1), ctx.args.iter_from(2), &mut ctx.client.reply);
    let filter = read::<Filter>(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    if is_list {
        reply.array(items.len());
    }
    items.for_each(|item| reply.boolean(filter.is_some_and(|it| it.contains(Hash::of(item)))));
    Ok(())
}

pub fn card(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let filter = read(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    ctx.client.reply.int(filter.map_or(0, Filter::items) as i64);
    Ok(())
}

/// BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]
pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.cursor(3).end().map_err(|_| Error::WrongArity(ctx.command.full_name.into()))?;
    let (key, wanted, reply) = (ctx.key(1), ctx.args.get(2), &mut ctx.client.reply);
    let filter: &Filter =
        read(&mut ctx.core.keyspace, ctx.client.db, &key)?.ok_or_else(not_found)?;
    let layers = filter.layers.len() as u64;
    let mut figures = vec![
        ("CAPACITY", "Capacity", Some(filter.sum(|layer| layer.shape.capacity))),
        // With the overhead that Redis counts.
        ("SIZE", "Size", Some(filter.bytes() + 32 + 64 * layers)),
        ("FILTERS", "Number of filters", Some(layers)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", filter.scales.then_some(filter.expansion.into())),
    ];
    figures.retain(|(word, ..)| wanted.is_none_or(|it| it.eq_ignore_ascii_case(word.as_bytes())));
    if figures.is_empty() {
        return Err(Error::Custom("Invalid information value".into()));
    }
    let has_names = wanted.is_none() || reply.protocol == Protocol::Resp3;
    if has_names {
        reply.map(figures.len())
    } else {
        reply.array(1)
    }
    for (_, name, figure) in figures {
        if has_names {
            reply.simple(name);
        }
        match figure {
            Some(figure) => reply.int(figure as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

pub fn debug(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (key, reply) = (ctx.key(1), &mut ctx.client.reply);
    let filter: &Filter =
        read(&mut ctx.core.keyspace, ctx.client.db, &key)?.ok_or_else(not_found)?;
    reply.array(1 + filter.layers.len());
    reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for layer in &filter.layers {
        let (Shape { bytes, bits, hashes, capacity, error_rate, .. }, items) =
            (layer.shape, layer.items);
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

pub fn scandump(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (key, cursor, reply) = (ctx.key(1), parse_cursor(ctx.args.at(2))?, &mut ctx.client.reply);
    let filter = read(&mut ctx.core.keyspace, ctx.client.db, &key)?.ok_or_else(not_found)?;
    let (next, chunk) = file::chunk(filter, cursor, CHUNK_BYTES).unwrap_or_default();
    reply.array(2);
    reply.int(next as i64);
    reply.bulk_owned(chunk);
    Ok(())
}

/// BF.LOADCHUNK key iterator data. A header replaces an existing filter.
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (key, cursor, data) = (ctx.key(1), parse_cursor(ctx.args.at(2))?, ctx.args.at(3));
    let stored = write(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    if cursor == 1 {
        let filter = file::from_header(data).ok_or_else(file::bad_data)?;
        // RESTORE would refuse a bigger layer. With the usual expansion, the earlier layers
        // together are smaller than the last one.
        let mut sizes = filter.layers.iter().map(|it| it.shape.bytes).chain([filter.bytes() / 2]);
        if sizes.any(|bytes| bytes > room(ctx)) {
            return Err(too_big());
        }
        store(ctx, &key, Box::new(filter));
    } else {
        file::put_chunk(stored.ok_or_else(not_found)?, cursor, data)?;
    }
    changed(ctx, &key, "bf.loadchunk");
    ctx.client.reply.ok();
    Ok(())
}
