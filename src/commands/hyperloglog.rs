//! HyperLogLog commands. A HyperLogLog is a string. `data::hyperloglog` defines its format.

use base::resp::Error;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::hyperloglog::{self as hll, Corrupt, HllEncoding, REGISTERS, Union};
use storage::keyspace::events::EventClass;
use storage::keyspace::{ExpireMode, Key, RecordMut};
use storage::value::{Encoding, NewValue, Record, Value, ValueRef};

/// Returns the string of a record, and whether it is sparse or dense. Fails if the string has no
/// HyperLogLog header.
fn read_hll(record: &Record) -> Result<(&[u8], HllEncoding), Error> {
    let message = "WRONGTYPE Key is not a valid HyperLogLog string value.";
    let invalid = || Error::Custom(message.into());
    match record.value() {
        ValueRef::String(string) => {
            hll::form(string).map(|form| (string, form)).ok_or_else(invalid)
        }
        ValueRef::Int(_) => Err(invalid()),
        _ => Err(Error::WrongType),
    }
}

fn corrupt(_: Corrupt) -> Error {
    Error::Custom("INVALIDOBJ Corrupted HLL object detected".into())
}

/// Returns the string of a record for editing. The caller must first check that the record is a
/// HyperLogLog.
fn hll_mut(record: RecordMut<'_>) -> Result<&mut Vec<u8>, Error> {
    record.string_mut().ok_or(Error::WrongType)
}

/// Reports the key as changed, counts `count` changes, and sends the keyspace event.
fn added(ctx: &mut Context<'_>, key: &Key<'_>, count: u64) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    keyspace.report_edit(db, key, Some((EventClass::STRING, "pfadd")), count);
}

/// PFADD key [element …]
pub(super) fn pfadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let sparse_bytes_max = ctx.core.config.hll_sparse_max_bytes;
    let args = ctx.args;
    // `next_arg` is the index of the first element that has not been added yet.
    let mut changes = 0;
    let mut next_arg = 2;

    let mut add_all = |string: &mut Vec<u8>| {
        args.iter_from(2).try_for_each(|element| {
            changes += u64::from(hll::add(string, element, sparse_bytes_max).map_err(corrupt)?);
            next_arg += 1;
            Ok(())
        })
    };

    let keyspace = &mut ctx.core.keyspace;
    let result = if let Some(record) = keyspace.lookup_write(db, &key) {
        read_hll(&record)?;
        add_all(hll_mut(record)?)
    } else {
        let mut string = hll::empty();
        add_all(&mut string)?;
        hll::invalidate(&mut string);
        keyspace.insert(db, &key, NewValue::Owned(Value::String(string.into())), None);
        changes += 1;
        Ok(())
    };

    if changes > 0 {
        added(ctx, &key, changes);
        // The elements before the corrupt register were added, so propagate those.
        if result.is_err() {
            ctx.propagate(&args.iter_from(0).take(next_arg).collect::<Vec<_>>());
        }
    }
    result.map(|()| ctx.client.reply.int(i64::from(changes > 0)))
}

/// PFCOUNT key [key …]
pub(super) fn pfcount(ctx: &mut Context<'_>) -> Result<(), Error> {
    let estimate = if ctx.args.len() == 2 { estimate_one(ctx)? } else { estimate_union(ctx)? };
    ctx.client.reply.int(estimate as i64);
    Ok(())
}

/// Returns the cached estimate if it is valid. Otherwise computes the estimate and caches it in the
/// string, which means that this read can change the key.
fn estimate_one(ctx: &mut Context<'_>) -> Result<u64, Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let is_standby_read = ctx.core.is_standby() && !ctx.client.replays();
    let keyspace = &mut ctx.core.keyspace;
    let Some(record) = keyspace.lookup_read(db, &key) else { return Ok(0) };
    let (string, _) = read_hll(record)?;
    if let Some(estimate) = hll::last_estimate(string) {
        // As in Redis, this changes the encoding to raw, although the string stays the same.
        if record.encoding() != Encoding::Raw {
            keyspace.lookup_again(db, &key).and_then(RecordMut::string_mut);
        }
        return Ok(estimate);
    }

    let estimate = hll::estimate(string).map_err(corrupt);
    if keyspace.expire_mode() == ExpireMode::Await || is_standby_read {
        // This node may not propagate writes right now, so the estimate is not cached.
        return estimate;
    }

    let Some(string) = keyspace.lookup_again(db, &key).and_then(RecordMut::string_mut) else {
        return estimate;
    };
    let estimate = estimate?;
    hll::keep_estimate(string, estimate);
    keyspace.report_edit(db, &key, None, 1);
    Ok(estimate)
}

fn estimate_union(ctx: &mut Context<'_>) -> Result<u64, Error> {
    read_union(ctx).map(|union| union.estimate())
}

/// Returns the union of all keys of the command.
fn read_union(ctx: &mut Context<'_>) -> Result<Union, Error> {
    let mut union = Union::default();
    for index in 1..ctx.args.len() {
        let key = ctx.key(index);
        if let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
            let (string, _) = read_hll(record)?;
            union.add(string).map_err(corrupt)?;
        }
    }
    Ok(union)
}

/// PFMERGE destkey [sourcekey …]
pub(super) fn pfmerge(ctx: &mut Context<'_>) -> Result<(), Error> {
    let union = read_union(ctx)?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let sparse_bytes_max = ctx.core.config.hll_sparse_max_bytes;
    let keyspace = &mut ctx.core.keyspace;

    if let Some(record) = keyspace.lookup_write(db, &key) {
        union.store(hll_mut(record)?, sparse_bytes_max).map_err(corrupt)?;
    } else {
        let mut string = hll::empty();
        union.store(&mut string, sparse_bytes_max).map_err(corrupt)?;
        keyspace.insert(db, &key, NewValue::Owned(Value::String(string.into())), None);
    }

    added(ctx, &key, 1);
    ctx.client.reply.ok();
    Ok(())
}

/// PFDEBUG subcommand key
pub(super) fn pfdebug(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(2);
    let db = ctx.client.db;
    let subcommand = ctx.args.at(1);
    let core = &mut *ctx.core;
    let Some(record) = core.keyspace.lookup_write(db, &key) else {
        return Err(Error::err("The specified key does not exist"));
    };
    let (_, form) = read_hll(&record)?;
    let string = hll_mut(record)?;

    let is = |name: &str| subcommand.eq_ignore_ascii_case(name.as_bytes());
    let reply = &mut ctx.client.reply;
    let mut converted = false;
    if is("getreg") {
        converted = hll::make_dense(string).map_err(corrupt)?;
        reply.array(REGISTERS);
        for index in 0..REGISTERS {
            reply.int(hll::dense_register(string, index).into());
        }
    } else if is("decode") {
        if form != HllEncoding::Sparse {
            return Err(Error::err("HLL encoding is not sparse"));
        }
        reply.bulk(decoded(string).as_bytes());
    } else if is("encoding") {
        reply.simple(form.name());
    } else if is("todense") {
        converted = hll::make_dense(string).map_err(corrupt)?;
        reply.int(i64::from(converted));
    } else {
        let shown = String::from_utf8_lossy(subcommand);
        return Err(Error::err(format_args!("Unknown PFDEBUG subcommand '{shown}'")));
    }

    core.keyspace.dirty += u64::from(converted);
    Ok(())
}

/// Returns the runs of a sparse HyperLogLog in the format of PFDEBUG: `z` and `Z` for short and
/// long runs of zeros, `v` for values.
fn decoded(string: &[u8]) -> String {
    let words: Vec<String> = hll::runs(string)
        .map(|run| match run {
            hll::Run { value: 0, registers, bytes: 1 } => format!("z:{registers}"),
            hll::Run { value: 0, registers, .. } => format!("Z:{registers}"),
            hll::Run { value, registers, .. } => format!("v:{value},{registers}"),
        })
        .collect();
    words.join(" ")
}

pub(super) fn pfselftest(ctx: &mut Context<'_>) -> Result<(), Error> {
    let sparse_bytes_max = ctx.core.config.hll_sparse_max_bytes;
    hll::self_test(&mut ctx.core.rng, sparse_bytes_max).map_err(Error::err)?;
    ctx.client.reply.ok();
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("pfadd", -2, pfadd)
        .summary("Adds elements to a HyperLogLog. Creates it if the key is missing.")
        .syntax("key [element...]")
        .since("2.8.9", Group::HyperLogLog)
        .complexity("O(N) for N elements")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[HYPERLOGLOG])
        .keys(&[KeySpec::key(1, &[RW, INSERT])]),
    Command::new("pfcount", -2, pfcount)
        .summary("Estimates the number of different elements in HyperLogLogs.")
        .syntax("key...")
        .since("2.8.9", Group::HyperLogLog)
        .complexity("O(1) for one key, O(N) for the union of N keys")
        .flags(&[READONLY, MAY_REPLICATE, EDITS_READ_KEYS])
        .categories(&[HYPERLOGLOG])
        .keys(&[KeySpec::range(1, -1, 1, &[RW, ACCESS])
            .note("This is a write, because the command can cache the count in the key.")]),
    Command::new("pfdebug", 3, pfdebug)
        .summary("Shows or changes the encoding of a HyperLogLog.")
        .syntax("subcommand key")
        .since("2.8.9", Group::HyperLogLog)
        .complexity("N/A")
        .flags(&[WRITE, DENYOOM, ADMIN, EDITS_READ_KEYS])
        .categories(&[HYPERLOGLOG])
        .keys(&[KeySpec::key(2, &[RW, ACCESS])])
        .internal(),
    Command::new("pfmerge", -2, pfmerge)
        .summary("Stores the union of HyperLogLogs in a key.")
        .syntax("destkey [sourcekey...]")
        .since("2.8.9", Group::HyperLogLog)
        .complexity("O(N) for N keys")
        .flags(&[WRITE, DENYOOM])
        .categories(&[HYPERLOGLOG])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, INSERT]), KeySpec::range(2, -1, 1, &[RO, ACCESS])]),
    Command::new("pfselftest", 1, pfselftest)
        .summary("Tests the HyperLogLog implementation.")
        .since("2.8.9", Group::HyperLogLog)
        .complexity("N/A")
        .flags(&[ADMIN])
        .categories(&[HYPERLOGLOG])
        .internal(),
];
