//! String commands. LCS and INCREX have their own files, `lcs` and `increx`. `string_options`
//! parses the options of SET and its relatives.

use std::ops::Range;

use base::limits::SHARED_STRING_BYTES_MIN;
use base::long_double::LongDouble;
use base::resp::cursor::{parse_i32, parse_i64};
use base::resp::{Error, Reply};
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::events::EventClass;
use storage::keyspace::{self, FreeMode, Key};
use storage::value::{NewValue, Record, Value, ValueRef, ValueType};

use super::expire::{delete_as_expired, is_past};
use super::increx::increx;
use super::key_batches::for_each_key;
use super::lcs::lcs;
use super::string_options::{
    Clock, Comparison, Condition, Deadline, ExpiryOption, SetOptions, digest_of, parse_getex,
};

/// GETRANGE replies without copying only if the range is at least 1/N of the string, because a
/// write would have to copy the whole string while the unsent reply still refers to it.
const SHARED_FRACTION: usize = 8;

// ---- shared by several commands

fn require_string(record: &Record) -> Result<(), Error> {
    if record.kind() == ValueType::String { Ok(()) } else { Err(Error::WrongType) }
}

fn string_len(record: &Record) -> Result<usize, Error> {
    let mut digits = itoa::Buffer::new();
    record.value().string(&mut digits).map(<[u8]>::len).ok_or(Error::WrongType)
}

pub(super) fn string_i64(record: &Record) -> Result<i64, Error> {
    if let ValueRef::Int(n) = record.value() {
        return Ok(n);
    }
    let mut digits = itoa::Buffer::new();
    parse_i64(record.value().string(&mut digits).ok_or(Error::WrongType)?)
}

pub(super) fn string_float(record: &Record) -> Result<LongDouble, Error> {
    if let ValueRef::Int(n) = record.value() {
        return Ok(LongDouble::from_i64(n));
    }
    let mut digits = itoa::Buffer::new();
    parse_float(record.value().string(&mut digits).ok_or(Error::WrongType)?)
}

/// Returns a copy of the string at a key, or an empty string if the key is missing. Counts as a
/// read.
pub(super) fn string_bytes(ctx: &mut Context<'_>, index: usize) -> Result<Vec<u8>, Error> {
    let key = ctx.key(index);
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, &key) else {
        return Ok(Vec::new());
    };
    let mut digits = itoa::Buffer::new();
    record.value().string(&mut digits).map(<[u8]>::to_vec).ok_or(Error::WrongType)
}

/// Replies with the string at a key, or null. Counts as a read.
#[inline]
fn reply_stored(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<(), Error> {
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, key) else {
        ctx.client.reply.null();
        return Ok(());
    };
    if let Some(len) = reply_short(&mut ctx.client.reply, record)? {
        reply_shared(ctx, key, 0..len);
    }
    Ok(())
}

/// Replies with a short string. For a long string, writes nothing and returns the length. The
/// caller must then call [`reply_shared`]. Fails for other types.
#[inline]
fn reply_short(reply: &mut Reply, record: &Record) -> Result<Option<usize>, Error> {
    let mut digits = itoa::Buffer::new();
    let Some(text) = record.value().string(&mut digits) else { return Err(Error::WrongType) };
    if text.len() >= SHARED_STRING_BYTES_MIN {
        return Ok(Some(text.len()));
    }
    reply.bulk(text);
    Ok(None)
}

/// Replies with a part of the long string at a key, without copying it.
#[cold]
fn reply_shared(ctx: &mut Context<'_>, key: &Key<'_>, part: Range<usize>) {
    if let Some(blob) = ctx.core.keyspace.share_string(ctx.client.db, key) {
        ctx.client.reply.bulk_blob(&blob, part);
    }
}

/// Counts a change of a string, and sends the keyspace event.
#[inline]
pub(super) fn changed(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>) {
    ctx.core.keyspace.report_change(ctx.client.db, key, (EventClass::STRING, event), 1);
}

/// Sets a key to the argument at `index`, whatever value the key has. Sends the keyspace events.
#[inline]
fn overwrite(ctx: &mut Context<'_>, key: &Key<'_>, index: usize, expiry: keyspace::Expiry) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    let old_type = keyspace.set(db, key, NewValue::from_arg(&ctx.args, index), expiry);
    keyspace.notify_overwrite(db, key, old_type, ValueType::String);
    changed(ctx, "set", key);
    if let keyspace::Expiry::At(_) = expiry {
        ctx.core.keyspace.notify(EventClass::GENERIC, "expire", db, key);
    }
}

/// Propagates a plain SET with an absolute expiry and no conditions, so that every version of Redis
/// can replay it.
pub(super) fn propagate_set(
    ctx: &mut Context<'_>,
    key: &[u8],
    value: &[u8],
    expiry: keyspace::Expiry,
) {
    match expiry {
        keyspace::Expiry::None => ctx.propagate(&[b"SET", key, value]),
        keyspace::Expiry::Keep => ctx.propagate(&[b"SET", key, value, b"KEEPTTL"]),
        keyspace::Expiry::At(at_ms) if ctx.propagates() => {
            let mut digits = itoa::Buffer::new();
            ctx.propagate(&[b"SET", key, value, b"PXAT", digits.format(at_ms).as_bytes()]);
        }
        keyspace::Expiry::At(_) => {}
    }
}

/// The maximum length of a string (proto-max-bulk-len). Commands from the primary or the AOF were
/// already accepted once, perhaps under a higher limit, so they may create strings of up to 4 GiB
/// even if the limit of this node is lower (Redis: mustObeyClient).
pub(super) fn string_bytes_max(ctx: &Context<'_>) -> usize {
    let bytes_max = ctx.core.config.proto_max_bulk_len;
    if ctx.client.replays() { bytes_max.max(u32::MAX as usize) } else { bytes_max }
}

/// Returns an error if a string of `offset + more` bytes is too long.
fn check_length(ctx: &Context<'_>, offset: usize, more: usize) -> Result<(), Error> {
    let fits = |total: &usize| *total <= string_bytes_max(ctx);
    offset.checked_add(more).filter(fits).map(|_| ()).ok_or(Error::StringTooLong)
}

// ---- GET and SET

/// GET key
pub(super) fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    reply_stored(ctx, &key)
}

/// SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX s | PX
/// ms | EXAT s | PXAT ms | KEEPTTL]
pub(super) fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Most calls have no options.
    if ctx.args.len() == 3 {
        let key = ctx.key(1);
        overwrite(ctx, &key, 2, keyspace::Expiry::None);
        ctx.client.reply.ok();
        return Ok(());
    }

    let options = SetOptions::parse(ctx.cursor(3))?;
    // Redis 8 accepts NX or XX after a comparison, and sends both to its replicas.
    let has_both = options.comparison.is_some() && options.condition != Condition::Always;
    if has_both && !ctx.client.replays() {
        return Err(Error::Syntax);
    }

    let written = set_with(ctx, 2, options)?;
    match (options.get, written) {
        // With GET, the reply is the old value, which `set_with` has already written.
        (true, _) => {}
        (false, true) => ctx.client.reply.ok(),
        (false, false) => ctx.client.reply.null(),
    }
    Ok(())
}

/// SETNX key value
pub(super) fn setnx(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = SetOptions { condition: Condition::Absent, ..SetOptions::default() };
    let written = set_with(ctx, 2, options)?;
    ctx.client.reply.int(i64::from(written));
    Ok(())
}

/// SETEX key seconds value
pub(super) fn setex(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_expiring(ctx, Clock::SecondsFromNow)
}

/// PSETEX key milliseconds value
pub(super) fn psetex(ctx: &mut Context<'_>) -> Result<(), Error> {
    set_expiring(ctx, Clock::MillisFromNow)
}

fn set_expiring(ctx: &mut Context<'_>, clock: Clock) -> Result<(), Error> {
    let expiry = ExpiryOption::At(Deadline { clock, text: ctx.args.at(2) });
    set_with(ctx, 3, SetOptions { expiry, ..SetOptions::default() })?;
    ctx.client.reply.ok();
    Ok(())
}

/// Sets the command's key to the argument at `value_index`, if the condition is met. Returns
/// whether the key was set. Replies only if GET is given.
fn set_with(
    ctx: &mut Context<'_>,
    value_index: usize,
    options: SetOptions<'_>,
) -> Result<bool, Error> {
    let expiry = expiry_of_set(ctx, options.expiry)?;
    let key = ctx.key(1);
    let permitted = meets_condition(ctx, &key, options.condition)
        && options.comparison.map_or(Ok(true), |comparison| compare(ctx, &key, comparison))?;
    if options.get {
        reply_stored(ctx, &key)?;
    }
    if !permitted {
        return Ok(false);
    }

    overwrite(ctx, &key, value_index, expiry);

    // Replicas get a plain SET instead of a comparison, and PXAT instead of any other expiry.
    let clock = match options.expiry {
        ExpiryOption::At(deadline) => Some(deadline.clock),
        ExpiryOption::Unspecified | ExpiryOption::Keep | ExpiryOption::Persist => None,
    };
    if options.comparison.is_some() || clock.is_some_and(|clock| clock != Clock::UnixMillis) {
        propagate_set(ctx, key.bytes(), ctx.args.at(value_index), expiry);
    } else if options.get && clock.is_none() && ctx.propagates() {
        // The option GET has no effect on data, so it is not propagated.
        let is_get = |&(at, arg): &(usize, &[u8])| at > 2 && arg.eq_ignore_ascii_case(b"GET");
        let args = ctx.args.iter_from(0).enumerate().filter(|arg| !is_get(arg));
        let args: Vec<&[u8]> = args.map(|(_, arg)| arg).collect();
        ctx.propagate(&args);
    }
    Ok(true)
}

fn expiry_of_set(ctx: &Context<'_>, option: ExpiryOption<'_>) -> Result<keyspace::Expiry, Error> {
    Ok(match option {
        ExpiryOption::Unspecified | ExpiryOption::Persist => keyspace::Expiry::None,
        ExpiryOption::Keep => keyspace::Expiry::Keep,
        ExpiryOption::At(deadline) => keyspace::Expiry::At(resolve(ctx, deadline)?),
    })
}

/// Whether the key satisfies NX or XX. A missing key satisfies XX if `skip-unsupported-keys` may
/// have skipped it, because it then existed where the command first ran.
#[inline]
fn meets_condition(ctx: &mut Context<'_>, key: &Key<'_>, condition: Condition) -> bool {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    match condition {
        Condition::Always => true,
        Condition::Absent => keyspace.lookup_write(db, key).is_none(),
        Condition::Present => {
            keyspace.lookup_write(db, key).is_some() || ctx.may_lack_skipped_keys()
        }
    }
}

/// Whether the string at a key satisfies a comparison such as IFEQ. Fails for other types.
fn compare(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    comparison: Comparison<'_>,
) -> Result<bool, Error> {
    let Some(record) = ctx.core.keyspace.lookup_write(ctx.client.db, key) else {
        return comparison.holds(None);
    };
    let mut digits = itoa::Buffer::new();
    comparison.holds(Some(record.value().string(&mut digits).ok_or(Error::WrongType)?))
}

/// Converts an expiry argument to milliseconds since the epoch.
pub(super) fn resolve(ctx: &Context<'_>, deadline: Deadline<'_>) -> Result<i64, Error> {
    deadline.resolve(ctx.unix_ms() as i64, ctx.command.full_name)
}

/// GETSET key value
pub(super) fn getset(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    reply_stored(ctx, &key)?;
    overwrite(ctx, &key, 2, keyspace::Expiry::None);
    ctx.propagate_with(&[(0, b"SET")]);
    Ok(())
}

/// GETDEL key
pub(super) fn getdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    reply_stored(ctx, &key)?;
    delete(ctx, &key, FreeMode::Now);
    Ok(())
}

/// Deletes a key, and propagates DEL. Returns whether the key existed.
pub(super) fn delete(ctx: &mut Context<'_>, key: &Key<'_>, free: FreeMode) -> bool {
    let db = ctx.client.db;
    let existed = ctx.core.keyspace.remove(db, key, free);
    if existed {
        ctx.core.keyspace.report_change(db, key, (EventClass::GENERIC, "del"), 1);
        ctx.propagate(&[b"DEL", key.bytes()]);
    }
    existed
}

/// DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
pub(super) fn delex(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ![2, 4].contains(&ctx.args.len()) {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }
    let key = ctx.key(1);
    let kind = ctx.core.keyspace.lookup_write(ctx.client.db, &key).map(|record| record.kind());
    // As in Redis, the condition is not checked if the key is missing.
    let comparison = match kind {
        Some(ValueType::String) if ctx.args.len() > 2 => {
            let invalid = || Error::err("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
            Some(Comparison::take(&mut ctx.cursor(2))?.ok_or_else(invalid)?)
        }
        Some(_) if ctx.args.len() > 2 => {
            return Err(Error::err("Key should be of string type if conditions are specified"));
        }
        Some(_) | None => None,
    };
    delete_if(ctx, &key, comparison)
}

/// DELIFEQ key value
pub(super) fn delifeq(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let value = ctx.args.at(2);
    delete_if(ctx, &key, Some(Comparison::equal_to(value)))
}

fn delete_if(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    comparison: Option<Comparison<'_>>,
) -> Result<(), Error> {
    let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_user_del);
    let permitted = comparison.map_or(Ok(true), |comparison| compare(ctx, key, comparison))?;
    let deleted = permitted && delete(ctx, key, free);
    ctx.client.reply.int(i64::from(deleted));
    Ok(())
}

/// DIGEST key
pub(super) fn digest(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let mut digits = itoa::Buffer::new();
    match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => {
            let string = record.value().string(&mut digits).ok_or(Error::WrongType)?;
            ctx.client.reply.bulk(digest_of(string).as_bytes());
        }
        None => ctx.client.reply.null(),
    }
    Ok(())
}

/// GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]
pub(super) fn getex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let expiry = parse_getex(ctx.cursor(2))?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let now_ms = ctx.unix_ms() as i64;
    let Some(record) = ctx.core.keyspace.lookup_read(db, &key) else {
        ctx.client.reply.null();
        return Ok(());
    };
    require_string(record)?;

    let expires = record.has_expire();
    let deadline = match expiry {
        ExpiryOption::At(deadline) => Some(deadline.resolve(now_ms, ctx.command.full_name)?),
        ExpiryOption::Unspecified | ExpiryOption::Keep | ExpiryOption::Persist => None,
    };

    if let Some(len) = reply_short(&mut ctx.client.reply, record)? {
        reply_shared(ctx, &key, 0..len);
    }

    match deadline {
        Some(at) if is_past(ctx, at) => delete_as_expired(ctx, &key),
        Some(at) => set_expiry(ctx, &key, Some(at), "expire"),
        None if expiry == ExpiryOption::Persist && expires => {
            set_expiry(ctx, &key, None, "persist")
        }
        None => {}
    }
    Ok(())
}

/// Sets or removes the expiry for GETEX, and propagates that as PEXPIREAT or PERSIST.
fn set_expiry(ctx: &mut Context<'_>, key: &Key<'_>, at: Option<i64>, event: &'static str) {
    ctx.core.keyspace.set_expire(ctx.client.db, key, at);
    ctx.core.keyspace.report_change(ctx.client.db, key, (EventClass::GENERIC, event), 1);
    match at {
        Some(at_ms) => {
            let mut digits = itoa::Buffer::new();
            ctx.propagate(&[b"PEXPIREAT", key.bytes(), digits.format(at_ms).as_bytes()]);
        }
        None => ctx.propagate(&[b"PERSIST", key.bytes()]),
    }
}

// ---- several keys

/// MGET key [key …]
pub(super) fn mget(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.array(ctx.args.len() - 1);
    for_each_key(ctx, 1, |ctx, _, key| {
        // A key of another type counts as missing.
        if reply_stored(ctx, key).is_err() {
            ctx.client.reply.null();
        }
    });
    Ok(())
}

/// MSET key value [key value …]
pub(super) fn mset(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_pairs(ctx)?;
    set_pairs(ctx);
    ctx.client.reply.ok();
    Ok(())
}

/// MSETNX key value [key value …]
pub(super) fn msetnx(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_pairs(ctx)?;
    let mut found = false;
    for_each_key(ctx, 2, |ctx, _, key| {
        found = found || ctx.core.keyspace.lookup_write(ctx.client.db, key).is_some();
    });
    if !found {
        set_pairs(ctx);
    }
    ctx.client.reply.int(i64::from(!found));
    Ok(())
}

fn check_pairs(ctx: &Context<'_>) -> Result<(), Error> {
    let paired = ctx.args.len() % 2 == 1;
    if paired { Ok(()) } else { Err(Error::WrongArity(ctx.command.full_name.into())) }
}

fn set_pairs(ctx: &mut Context<'_>) {
    for_each_key(ctx, 2, |ctx, index, key| {
        overwrite(ctx, key, index + 1, keyspace::Expiry::None);
    });
}

/// MSETEX numkeys key value [key value …] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]
pub(super) fn msetex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let count = parse_i32(args.at(1)).ok().filter(|&count| count > 0);
    let pairs_end = 2 + 2 * count.ok_or_else(|| Error::err("invalid numkeys value"))? as usize;
    if pairs_end > args.len() {
        return Err(Error::err("wrong number of key-value pairs"));
    }

    let options = SetOptions::parse(ctx.cursor(pairs_end))?;
    if options.get || options.comparison.is_some() {
        return Err(Error::Syntax);
    }
    let expiry = expiry_of_set(ctx, options.expiry)?;

    let keys: Vec<_> = (2..pairs_end).step_by(2).map(|index| (index, ctx.key(index))).collect();
    let permitted = keys.iter().all(|(_, key)| meets_condition(ctx, key, options.condition));
    if permitted {
        for (index, key) in &keys {
            overwrite(ctx, key, index + 1, expiry);
            propagate_set(ctx, key.bytes(), args.at(index + 1), expiry);
        }
    }
    ctx.client.reply.int(i64::from(permitted));
    Ok(())
}

// ---- counters

/// INCR key
pub(super) fn incr(ctx: &mut Context<'_>) -> Result<(), Error> {
    add(ctx, 1)
}

/// DECR key
pub(super) fn decr(ctx: &mut Context<'_>) -> Result<(), Error> {
    add(ctx, -1)
}

/// INCRBY key increment
pub(super) fn incrby(ctx: &mut Context<'_>) -> Result<(), Error> {
    add(ctx, parse_i64(ctx.args.at(2))?)
}

/// DECRBY key decrement
pub(super) fn decrby(ctx: &mut Context<'_>) -> Result<(), Error> {
    let decrement = parse_i64(ctx.args.at(2))?;
    let overflow = || Error::err("decrement would overflow");
    add(ctx, decrement.checked_neg().ok_or_else(overflow)?)
}

/// Adds `increment` to the integer at the command's key, and replies with the sum.
fn add(ctx: &mut Context<'_>, increment: i64) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let sum = match ctx.core.keyspace.lookup_write(db, &key) {
        Some(mut record) => {
            let old = string_i64(&record)?;
            let sum = old.checked_add(increment).ok_or(Error::Overflow)?;
            // The old value was a number, so its string is short enough to free here instead of in
            // the background.
            drop(record.set_int(sum));
            sum
        }
        None => {
            ctx.core.keyspace.insert(db, &key, NewValue::Int(increment), None);
            increment
        }
    };

    ctx.core.keyspace.report_edit(db, &key, Some((EventClass::STRING, "incrby")), 1);
    ctx.client.reply.int(sum);
    Ok(())
}

/// INCRBYFLOAT key increment
pub(super) fn incrbyfloat(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let old = match ctx.core.keyspace.lookup_write(db, &key) {
        Some(record) => string_float(&record)?,
        None => LongDouble::from_i64(0),
    };

    let increment = parse_float(ctx.args.at(2))?;
    let sum = old.checked_add(increment).ok_or(Error::FloatOverflow)?.to_human();

    let value = NewValue::Bytes(sum.as_bytes());
    ctx.core.keyspace.set(db, &key, value, keyspace::Expiry::Keep);
    changed(ctx, "incrbyfloat", &key);
    // Propagate the result, so that replicas do not depend on floating-point rounding.
    ctx.propagate_with(&[(0, b"SET"), (2, sum.as_bytes()), (3, b"KEEPTTL")]);
    ctx.client.reply.bulk(sum.as_bytes());
    Ok(())
}

fn parse_float(text: &[u8]) -> Result<LongDouble, Error> {
    LongDouble::parse(text).ok_or(Error::NotAFloat)
}

// ---- parts of strings

/// APPEND key value
pub(super) fn append(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let tail = ctx.args.at(2);
    let old_len = match ctx.core.keyspace.lookup_write(db, &key) {
        Some(record) => Some(string_len(&record)?),
        None => None,
    };

    let len = old_len.unwrap_or(0) + tail.len();
    if let Some(old_len) = old_len {
        check_length(ctx, old_len, tail.len())?;
        if let Some(text) = ctx.core.keyspace.text_mut(db, &key) {
            text.append(tail);
        }
    } else {
        let value = NewValue::from_arg(&ctx.args, 2);
        ctx.core.keyspace.insert(db, &key, value, None);
    }

    changed(ctx, "append", &key);
    ctx.client.reply.int(len as i64);
    Ok(())
}

/// SETRANGE key offset value
pub(super) fn setrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    let offset = parse_i64(ctx.args.at(2))?;
    let offset = usize::try_from(offset).map_err(|_| Error::err("offset is out of range"))?;

    let key = ctx.key(1);
    let db = ctx.client.db;
    let part = ctx.args.at(3);
    let old_len = match ctx.core.keyspace.lookup_write(db, &key) {
        Some(record) => Some(string_len(&record)?),
        None => None,
    };
    if part.is_empty() {
        ctx.client.reply.int(old_len.unwrap_or(0) as i64);
        return Ok(());
    }

    check_length(ctx, offset, part.len())?;
    ctx.check_room(offset.saturating_sub(old_len.unwrap_or(0)))?;

    let end = offset + part.len();
    // If a large argument replaces the whole string, its buffer can be stored without a copy.
    if offset == 0 && part.len() >= old_len.unwrap_or(0) && ctx.args.blob(3).is_some() {
        let value = NewValue::from_arg(&ctx.args, 3);
        ctx.core.keyspace.set(db, &key, value, keyspace::Expiry::Keep);
    } else if old_len.is_none() {
        // Allocate the full length at once, so that a long string gets zeroed pages from the
        // kernel.
        let mut bytes = vec![0; end];
        bytes[offset..].copy_from_slice(part);
        let value = NewValue::Owned(Value::String(bytes.into()));
        ctx.core.keyspace.insert(db, &key, value, None);
    } else if let Some(text) = ctx.core.keyspace.text_mut(db, &key) {
        text.part_mut(offset..end).copy_from_slice(part);
    }

    changed(ctx, "setrange", &key);
    ctx.client.reply.int(end.max(old_len.unwrap_or(0)) as i64);
    Ok(())
}

/// GETRANGE key start end
pub(super) fn getrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = parse_i64(ctx.args.at(2))?;
    let end = parse_i64(ctx.args.at(3))?;
    let key = ctx.key(1);
    let mut digits = itoa::Buffer::new();
    let text = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => record.value().string(&mut digits).ok_or(Error::WrongType)?,
        None => &[],
    };

    let part = resolve_range(text.len(), start, end);
    if part.len() >= SHARED_STRING_BYTES_MIN.max(text.len() / SHARED_FRACTION) {
        reply_shared(ctx, &key, part);
    } else {
        ctx.client.reply.bulk(&text[part]);
    }
    Ok(())
}

/// SUBSTR key start end
pub(super) fn substr(ctx: &mut Context<'_>) -> Result<(), Error> {
    getrange(ctx)
}

/// Returns the range from `start` to `end` in a string of `len` bytes, both included. Negative
/// indexes count from the end.
fn resolve_range(len: usize, start: i64, end: i64) -> Range<usize> {
    // Without this check, both indexes could become 0, and the first byte would be returned.
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let len = len as i64;
    let from_front = |index: i64| if index < 0 { (len + index).max(0) } else { index };
    let start = from_front(start);
    let end = from_front(end).min(len - 1);
    if start <= end { start as usize..(end + 1) as usize } else { 0..0 }
}

/// STRLEN key
pub(super) fn strlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let len = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
        Some(record) => string_len(record)?,
        None => 0,
    };
    ctx.client.reply.int(len as i64);
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("append", 3, append)
        .footprint(Footprint::Tail)
        .summary("Appends bytes to a string. Creates the string if the key is missing.")
        .syntax("key value")
        .since("2.0.0", Group::String)
        .complexity("O(1) amortized")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
    Command::new("decr", 2, decr)
        .summary("Subtracts 1 from the integer value of a key.")
        .syntax("key")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("decrby", 3, decrby)
        .summary("Subtracts a number from the integer value of a key.")
        .syntax("key decrement")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("delex", -2, delex)
        .summary("Deletes a key, or a string that meets a condition.")
        .syntax(
            "key [IFEQ ifeq-value | IFNE ifne-value \
             | IFDEQ ifdeq-digest:integer | IFDNE ifdne-digest:integer]:condition",
        )
        .since("8.4.0", Group::String)
        .complexity("O(N) for N compared bytes")
        .flags(&[WRITE, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, DELETE, VARIABLE_FLAGS])])
        .find_keys(find_keys::delex),
    Command::new("delifeq", 3, delifeq)
        .summary("Deletes a string if it has a certain value.")
        .syntax("key value")
        .since("9.0.0", Group::String)
        .complexity("O(N) for N compared bytes")
        .flags(&[WRITE, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RM, DELETE])]),
    Command::new("digest", 2, digest)
        .summary("Returns the hash XXH3 of a string, in hexadecimal digits.")
        .syntax("key")
        .since("8.4.0", Group::String)
        .complexity("O(N) for N bytes")
        .flags(&[READONLY, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("get", 2, get)
        .summary("Returns the string value of a key.")
        .syntax("key")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("getdel", 2, getdel)
        .summary("Returns the string value of a key, and deletes the key.")
        .syntax("key")
        .since("6.2.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("getex", -2, getex)
        .summary("Returns the string value of a key, and sets or removes its expiry.")
        .syntax(
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds \
             | PXAT unix-time-milliseconds | PERSIST]:expiration",
        )
        .since("6.2.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])
            .note("A write, because GETEX can change the expiry.")]),
    Command::new("getrange", 4, getrange)
        .summary("Returns a part of a string.")
        .syntax("key start end")
        .since("2.4.0", Group::String)
        .complexity("O(N) for N returned bytes")
        .flags(&[READONLY])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("getset", 3, getset)
        .summary("Sets the string value of a key, and returns the old value.")
        .syntax("key value")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])])
        .deprecated("6.2.0", "`SET` with `GET`"),
    Command::new("incr", 2, incr)
        .summary("Adds 1 to the integer value of a key.")
        .syntax("key")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("incrby", 3, incrby)
        .summary("Adds a number to the integer value of a key.")
        .syntax("key increment")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("incrbyfloat", 3, incrbyfloat)
        .summary("Adds a floating point number to the value of a key.")
        .syntax("key increment:double")
        .since("2.6.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("increx", -2, increx)
        .summary("Adds a number to the value of a key within bounds, and sets its expiry.")
        .syntax(
            "key [BYFLOAT float:double | BYINT 'integer':integer]:increment [SATURATE] \
             [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX milliseconds \
             | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]:expiration [ENX]",
        )
        .since("8.8.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::new("lcs", -3, lcs)
        .summary("Finds the longest common subsequence of two strings.")
        .syntax("key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]")
        .since("7.0.0", Group::String)
        .complexity("O(N*M) for strings of N and M bytes")
        .flags(&[READONLY])
        .categories(&[STRING])
        .keys(&[KeySpec::range(1, 1, 1, &[RO, ACCESS])]),
    Command::new("mget", -2, mget)
        .summary("Returns the string values of several keys.")
        .syntax("key...")
        .since("1.0.0", Group::String)
        .policy(Policy::SplitElements)
        .complexity("O(N) for N keys")
        .flags(&[READONLY, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::range(1, -1, 1, &[RO, ACCESS])])
        .tips(&["request_policy:multi_shard"]),
    Command::new("mset", -3, mset)
        .summary("Sets the string values of several keys.")
        .syntax("<key value>...")
        .since("1.0.1", Group::String)
        .policy(Policy::Split(Merge::AllSucceeded))
        .complexity("O(N) for N keys")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::range(1, -1, 2, &[OW, UPDATE])])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"]),
    Command::new("msetex", -4, msetex)
        .summary("Sets the string values of several keys, and one expiry for all of them.")
        .syntax(
            "numkeys <key value>... [NX | XX]:condition [EX seconds | PX milliseconds \
             | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]:expiration",
        )
        .since("8.4.0", Group::String)
        .complexity("O(N) for N keys")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::counted_pairs(1, &[OW, UPDATE])])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"]),
    Command::new("msetnx", -3, msetnx)
        .summary("Sets the string values of several keys if none of the keys exists.")
        .syntax("<key value>...")
        .since("1.0.1", Group::String)
        .complexity("O(N) for N keys")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::range(1, -1, 2, &[OW, INSERT])]),
    Command::new("psetex", 4, psetex)
        .summary("Sets the string value of a key, and an expiry in milliseconds.")
        .syntax("key milliseconds value")
        .since("2.6.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[OW, UPDATE])])
        .deprecated("2.6.12", "`SET` with `PX`"),
    Command::new("set", -3, set)
        .summary("Sets the string value of a key. Replaces an old value of any type.")
        .syntax(
            "key value [NX | XX | IFEQ ifeq-value@8.4.0 | IFNE ifne-value@8.4.0 \
             | IFDEQ ifdeq-digest:integer@8.4.0 \
             | IFDNE ifdne-digest:integer@8.4.0]:condition@2.6.12 \
             [GET]@6.2.0 [EX seconds@2.6.12 \
             | PX milliseconds@2.6.12 | EXAT unix-time-seconds@6.2.0 \
             | PXAT unix-time-milliseconds@6.2.0 | KEEPTTL@6.0.0]:expiration",
        )
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE, VARIABLE_FLAGS])
            .note("Reads the key only with the option GET.")])
        .find_keys(find_keys::set),
    Command::new("setex", 4, setex)
        .summary("Sets the string value of a key, and an expiry in seconds.")
        .syntax("key seconds value")
        .since("2.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[OW, UPDATE])])
        .deprecated("2.6.12", "`SET` with `EX`"),
    Command::new("setnx", 3, setnx)
        .summary("Sets the string value of a key if the key does not exist.")
        .syntax("key value")
        .since("1.0.0", Group::String)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[OW, INSERT])])
        .deprecated("2.6.12", "`SET` with `NX`"),
    Command::new("setrange", 4, setrange)
        .footprint(Footprint::Bytes)
        .summary("Overwrites a part of a string. Adds zero bytes if the string is too short.")
        .syntax("key offset value")
        .since("2.2.0", Group::String)
        .complexity("O(1), or O(N) for N copied bytes")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("strlen", 2, strlen)
        .summary("Returns the length of a string in bytes.")
        .syntax("key")
        .since("2.2.0", Group::String)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("substr", 4, substr)
        .summary("Returns a part of a string.")
        .syntax("key start end")
        .since("1.0.0", Group::String)
        .complexity("O(N) for N returned bytes")
        .flags(&[READONLY])
        .categories(&[STRING])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("2.0.0", "`GETRANGE`"),
];

#[cfg(test)]
mod tests {
    use super::resolve_range;

    #[test]
    fn ranges_of_bytes_are_resolved() {
        let part = |start, end| &"Hello"[resolve_range(5, start, end)];
        assert_eq!(part(0, -1), "Hello");
        assert_eq!(part(-3, -2), "ll");
        assert_eq!(part(1, 1000), "ello");
        assert_eq!(part(i64::MIN, i64::MAX), "Hello");
        // As in Redis, an end before the first byte stands for the first byte.
        assert_eq!(part(0, -100), "H");
        for (start, end) in [(-1, -3), (3, 1), (5, 9), (-100, -200), (i64::MAX, i64::MAX)] {
            assert_eq!(part(start, end), "");
        }
        assert_eq!(resolve_range(0, 0, -1), 0..0);
    }
}
