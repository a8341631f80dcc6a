//! Hash commands. The encoding is chosen by `value::hash`, from the limits that are passed to it.

use std::iter::once;

use base::long_double::LongDouble;
use base::numbers;
use base::resp::cursor::parse_i64;
use base::resp::draws::{self, Draw};
use base::resp::{Args, Error, Reply};
use engine::core::value_limits::of_hashes as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::listpack::Element;
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key, Keyspace, RecordMut};
use storage::value::hash::{HashLimits, LiveHash};
use storage::value::{Hash, NewValue, Value, ValueType};

use super::scan::{ElementOptions, parse_cursor};
use super::typed::{self, reply_element};

// ---- shared by several commands

/// Returns the hash at a key, for reading. The view hides fields that have expired.
#[inline]
pub(super) fn read_hash<'k>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<LiveHash<'k>>, Error> {
    keyspace.expire_fields_to_read(db, key);
    let clock = keyspace.field_clock();
    Ok(typed::read(keyspace, db, key)?.map(|hash| LiveHash::new(hash, clock)))
}

/// Returns the hash at a key, for writing. First removes any of the given fields that have expired.
#[inline]
pub(super) fn write_hash<'k, 'f>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
    fields: impl Iterator<Item = &'f [u8]>,
) -> Result<Option<&'k mut Hash>, Error> {
    keyspace.expire_fields_to_write(db, key, fields);
    keyspace.lookup_write(db, key).map(hash_mut).transpose()
}

#[inline]
fn hash_mut(record: RecordMut<'_>) -> Result<&mut Hash, Error> {
    typed::of_record_mut(record)
}

/// Calls `change` with the hash at the command's key. Creates the hash if the key is missing. For a
/// new hash, `change` must set a field or fail, because a hash is never empty.
#[inline]
pub(super) fn edit_hash<R>(
    ctx: &mut Context<'_>,
    change: impl FnOnce(&mut Hash, HashLimits) -> Result<R, Error>,
) -> Result<R, Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let keyspace = &mut ctx.core.keyspace;
    // `write_hash` treats all these arguments as field names, although some are values. This is
    // harmless, because `write_hash` only removes fields that have expired.
    if let Some(hash) = write_hash(keyspace, db, &key, ctx.args.iter_from(2))? {
        return change(hash, limits);
    }
    let mut hash = Hash::new();
    let result = change(&mut hash, limits)?;
    keyspace.insert(db, &key, NewValue::Owned(Value::Hash(hash)), None);
    Ok(result)
}

/// Reports the key as changed, counts `count` changes, and sends the keyspace event.
#[inline]
fn changed<'f>(
    ctx: &mut Context<'_>,
    event: &'static str,
    count: usize,
    fields: impl Iterator<Item = &'f [u8]> + Clone,
) {
    let key = ctx.key(1);
    let db = ctx.client.db;
    ctx.core.keyspace.report_hash_edit(db, &key, event, fields, count as u64);
}

pub(super) fn reply_value(reply: &mut Reply, value: Option<Element<'_>>) {
    match value {
        Some(value) => reply_element(reply, value),
        None => reply.null(),
    }
}

// ---- setting

/// HSET key field value [field value …]
pub(super) fn hset(ctx: &mut Context<'_>) -> Result<(), Error> {
    let added = set_pairs(ctx)?;
    ctx.client.reply.int(added as i64);
    Ok(())
}

/// HMSET key field value [field value …]
pub(super) fn hmset(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_pairs(ctx)?;
    ctx.client.reply.ok();
    Ok(())
}

/// Sets all fields of the command. Returns the number of new fields.
fn set_pairs(ctx: &mut Context<'_>) -> Result<usize, Error> {
    let args = ctx.args;
    if !args.len().is_multiple_of(2) {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }

    let added = edit_hash(ctx, |hash, limits| {
        hash.convert_for(args.iter_from(2), limits);
        let pairs = (2..args.len()).step_by(2);
        Ok(pairs.filter(|&at| hash.set(args.at(at), args.arg(at + 1), limits)).count())
    })?;
    changed(ctx, "hset", (args.len() - 2) / 2, (2..args.len()).step_by(2).map(|at| args.at(at)));
    Ok(added)
}

/// HSETNX key field value
pub(super) fn hsetnx(ctx: &mut Context<'_>) -> Result<(), Error> {
    let field = ctx.args.at(2);
    let value = ctx.args.arg(3);
    let added =
        edit_hash(ctx, |hash, limits| Ok(!hash.contains(field) && hash.set(field, value, limits)))?;
    if added {
        changed(ctx, "hset", 1, once(field));
    }
    ctx.client.reply.int(i64::from(added));
    Ok(())
}

/// HINCRBY key field increment
pub(super) fn hincrby(ctx: &mut Context<'_>) -> Result<(), Error> {
    let increment = parse_i64(ctx.args.at(3))?;
    let field = ctx.args.at(2);
    let sum = edit_hash(ctx, |hash, limits| {
        let old = hash.get(field).map_or(Ok(0), element_i64)?;
        let sum = old.checked_add(increment).ok_or(Error::Overflow)?;
        hash.set_keeping(field, itoa::Buffer::new().format(sum).as_bytes(), limits);
        Ok(sum)
    })?;
    changed(ctx, "hincrby", 1, once(field));
    ctx.client.reply.int(sum);
    Ok(())
}

fn element_i64(element: Element<'_>) -> Result<i64, Error> {
    let parsed = match element {
        Element::Int(n) => Some(n),
        Element::Bytes(bytes) => numbers::parse_i64(bytes),
        Element::Blob(_) => None,
    };
    parsed.ok_or_else(|| Error::err("hash value is not an integer"))
}

/// HINCRBYFLOAT key field increment
pub(super) fn hincrbyfloat(ctx: &mut Context<'_>) -> Result<(), Error> {
    let increment = LongDouble::parse(ctx.args.at(3)).ok_or(Error::NotAFloat)?;
    if !increment.is_finite() {
        return Err(Error::err("value is NaN or Infinity"));
    }

    let field = ctx.args.at(2);
    let (sum, expiry) = edit_hash(ctx, |hash, limits| {
        let (old, expiry) = hash.entry(field).unzip();
        let old = old.map_or(Ok(LongDouble::from_i64(0)), element_float)?;
        let sum = old.checked_add(increment).ok_or(Error::FloatOverflow)?.to_human();
        hash.set_keeping(field, sum.as_bytes(), limits);
        Ok((sum, expiry.flatten()))
    })?;

    changed(ctx, "hincrbyfloat", 1, once(field));
    ctx.propagate_with(&[(0, b"HSET"), (3, sum.as_bytes())]);
    if let Some(at_ms) = expiry {
        // HSET removes the expiry of the field.
        let key = ctx.args.at(1);
        let mut digits = itoa::Buffer::new();
        let at = digits.format(at_ms).as_bytes();
        ctx.propagate(&[b"HPEXPIREAT", key, at, b"FIELDS", b"1", field]);
    }
    ctx.client.reply.bulk(sum.as_bytes());
    Ok(())
}

fn element_float(element: Element<'_>) -> Result<LongDouble, Error> {
    match element {
        Element::Int(n) => Ok(LongDouble::from_i64(n)),
        Element::Bytes(bytes) => {
            LongDouble::parse(bytes).ok_or_else(|| Error::err("hash value is not a float"))
        }
        Element::Blob(_) => Err(Error::err("hash value is not a float")),
    }
}

/// HDEL key field [field …]
pub(super) fn hdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let args = ctx.args;
    let keyspace = &mut ctx.core.keyspace;
    let reports_fields = keyspace.reports_fields();
    let Some(hash) = write_hash(keyspace, db, &key, args.iter_from(2))? else {
        ctx.client.reply.int(0);
        return Ok(());
    };

    let mut deleted = 0;
    let mut names = Vec::new();
    for field in args.iter_from(2) {
        if hash.remove(field) {
            deleted += 1;
            if reports_fields {
                names.push(field);
            }
        }
        if hash.is_empty() {
            break;
        }
    }

    let emptied = hash.is_empty();
    if emptied {
        keyspace.remove(db, &key, FreeMode::Now);
    }
    if deleted > 0 {
        changed(ctx, "hdel", deleted, names.iter().copied());
    }
    if emptied {
        ctx.core.keyspace.notify(EventClass::GENERIC, "del", db, &key);
    }
    ctx.client.reply.int(deleted as i64);
    Ok(())
}

// ---- reading

/// HGET key field
pub(super) fn hget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    reply_value(&mut ctx.client.reply, hash.and_then(|hash| hash.get(ctx.args.at(2))));
    Ok(())
}

/// HMGET key field [field …]
pub(super) fn hmget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let fields = ctx.args.iter_from(2);
    ctx.client.reply.array(fields.len());
    for field in fields {
        reply_value(&mut ctx.client.reply, hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

/// HEXISTS key field
pub(super) fn hexists(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_number(ctx, |hash, args| i64::from(hash.contains(args.at(2))))
}

/// HLEN key
pub(super) fn hlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_number(ctx, |hash, _| hash.stored() as i64)
}

/// HSTRLEN key field
pub(super) fn hstrlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_number(ctx, |hash, args| hash.get(args.at(2)).map_or(0, |value| value.len() as i64))
}

/// Replies with the result of `number`, or with 0 if there is no hash.
fn reply_number(
    ctx: &mut Context<'_>,
    number: impl FnOnce(LiveHash<'_>, &Args<'_>) -> i64,
) -> Result<(), Error> {
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    ctx.client.reply.int(hash.map_or(0, |hash| number(hash, &ctx.args)));
    Ok(())
}

/// HGETALL key
pub(super) fn hgetall(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    reply.map(hash.map_or(0, LiveHash::len));
    hash.into_iter().flat_map(LiveHash::iter).for_each(|(field, value)| {
        reply_element(reply, field);
        reply_element(reply, value);
    });
    Ok(())
}

/// HKEYS key
pub(super) fn hkeys(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_all(ctx, |field, _| field)
}

/// HVALS key
pub(super) fn hvals(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_all(ctx, |_, value| value)
}

/// Replies with one part of each field: its name or its value.
fn reply_all(
    ctx: &mut Context<'_>,
    part: impl for<'e> Fn(Element<'e>, Element<'e>) -> Element<'e>,
) -> Result<(), Error> {
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    reply.array(hash.map_or(0, LiveHash::len));
    let fields = hash.into_iter().flat_map(LiveHash::iter);
    fields.for_each(|(field, value)| reply_element(reply, part(field, value)));
    Ok(())
}

/// HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]
pub(super) fn hscan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cursor = parse_cursor(ctx.args.at(2))?;
    let key = ctx.key(1);
    let options = ctx.cursor(3);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;

    let mut found = Vec::new();
    let mut next = 0;
    // As in Redis, options are not checked if the hash does not exist.
    if let Some(hash) = hash {
        let options = ElementOptions::parse(options, ValueType::Hash)?;
        let mut digits = itoa::Buffer::new();
        next = hash.scan(cursor, options.count, |field, value| {
            if options.admit(field.bytes(&mut digits)) {
                found.push(field);
                if !options.names_only {
                    found.push(value);
                }
            }
        });
    }

    let reply = &mut ctx.client.reply;
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next).as_bytes());
    reply.array(found.len());
    for element in found {
        reply_element(reply, element);
    }
    Ok(())
}

// ---- random fields

/// HRANDFIELD key [count [WITHVALUES]]
pub(super) fn hrandfield(ctx: &mut Context<'_>) -> Result<(), Error> {
    let bytes_max = ctx.client.output_bytes_max(&ctx.core.config);
    let (draw, with_values) = draws::parse(&ctx.args, b"WITHVALUES", bytes_max)?;
    let key = ctx.key(1);
    let hash = read_hash(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    let rng = &mut ctx.core.rng;

    let Some(hash) = hash else {
        if draw == Draw::One {
            reply.null()
        } else {
            reply.array(0)
        }
        return Ok(());
    };

    let reply_field = |reply: &mut Reply, field: Element<'_>, value: Element<'_>| {
        if with_values {
            reply.pair();
            reply_element(reply, field);
            reply_element(reply, value);
        } else {
            reply_element(reply, field);
        }
    };
    let begin_reply = |reply: &mut Reply, count: usize| {
        if with_values { reply.pairs(count) } else { reply.array(count) }
    };

    match draw {
        Draw::One if hash.is_empty() => reply.null(),
        Draw::One => hash.pick(rng, 1, |field, _| reply_element(reply, field)),
        Draw::Different(count) => {
            let count = count.min(hash.len());
            begin_reply(reply, count);
            hash.sample(rng, count, |field, value| reply_field(reply, field, value));
        }
        Draw::Repeated(_) if hash.is_empty() => reply.array(0),
        Draw::Repeated(count) => {
            begin_reply(reply, count as usize);
            draws::repeat(reply, count, bytes_max, |reply, batch_len| {
                hash.pick(rng, batch_len, |field, value| reply_field(reply, field, value));
            });
        }
    }
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("hdel", -3, hdel)
        .footprint(Footprint::Elements)
        .summary("Deletes fields of a hash. Deletes the hash if no field is left.")
        .syntax("key field...")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, DELETE])])
        .element(2),
    Command::new("hexists", 3, hexists)
        .summary("Returns whether a hash has a field.")
        .syntax("key field")
        .since("2.0.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO])])
        .element(2),
    Command::new("hget", 3, hget)
        .summary("Returns the value of a field.")
        .syntax("key field")
        .since("2.0.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
    Command::new("hgetall", 2, hgetall)
        .summary("Returns all fields of a hash with their values.")
        .syntax("key")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields of the hash")
        .flags(&[READONLY])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
    Command::new("hincrby", 4, hincrby)
        .footprint(Footprint::Elements)
        .summary("Adds a number to the integer value of a field.")
        .syntax("key field increment")
        .since("2.0.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])])
        .element(2),
    Command::new("hincrbyfloat", 4, hincrbyfloat)
        .footprint(Footprint::Elements)
        .summary("Adds a floating point number to the value of a field.")
        .syntax("key field increment:double")
        .since("2.6.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])])
        .element(2),
    Command::new("hkeys", 2, hkeys)
        .summary("Returns the names of all fields of a hash.")
        .syntax("key")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields of the hash")
        .flags(&[READONLY])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
    Command::new("hlen", 2, hlen)
        .summary("Returns the number of fields of a hash.")
        .syntax("key")
        .since("2.0.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("hmget", -3, hmget)
        .summary("Returns the values of several fields.")
        .syntax("key field...")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
    Command::new("hmset", -4, hmset)
        .footprint(Footprint::Elements)
        .summary("Sets several fields of a hash.")
        .syntax("key <field value>...")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])])
        .element(2)
        .deprecated("4.0.0", "`HSET` with several fields"),
    Command::new("hrandfield", -2, hrandfield)
        .summary("Returns random fields of a hash.")
        .syntax("key [count [WITHVALUES]]:options")
        .since("6.2.0", Group::Hash)
        .complexity("O(N) for N returned fields")
        .flags(&[READONLY])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("hscan", -3, hscan)
        .summary("Iterates over the fields of a hash. Each call returns some of them.")
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
        .since("2.8.0", Group::Hash)
        .complexity("O(1) per call, O(N) for all N fields")
        .flags(&[READONLY])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("hset", -4, hset)
        .footprint(Footprint::Elements)
        .summary("Sets fields of a hash. Creates the hash if the key is missing.")
        .syntax("key <field value>...")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])])
        .element(2),
    Command::new("hsetnx", 4, hsetnx)
        .footprint(Footprint::Elements)
        .summary("Sets a field of a hash if the field does not exist.")
        .syntax("key field value")
        .since("2.0.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RW, INSERT])])
        .element(2),
    Command::new("hstrlen", 3, hstrlen)
        .summary("Returns the length of a field's value in bytes.")
        .syntax("key field")
        .since("3.2.0", Group::Hash)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO])])
        .element(2),
    Command::new("hvals", 2, hvals)
        .summary("Returns all values of a hash.")
        .syntax("key")
        .since("2.0.0", Group::Hash)
        .complexity("O(N) for N fields of the hash")
        .flags(&[READONLY])
        .categories(&[HASH])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
];
