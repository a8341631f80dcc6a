//! HIMPORT creates many hashes with the same fields, whose names the client sends only once
//! (`clients::fieldsets`). The hashes are ordinary ones, and are propagated with HSET.

use base::resp::{Args, Error};
use clients::fieldsets::NAME_INDEX;
use engine::core::value_limits::of_hashes as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::{Expiry, FreeMode};
use storage::value::{Hash, NewValue, Value, ValueType};

use super::computed::propagate_blessing;
use super::expire::removal;

fn prepare(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.fieldsets.apply(ctx.args)?;
    ctx.client.reply.ok();
    Ok(())
}

fn discard(ctx: &mut Context<'_>) -> Result<(), Error> {
    let discarded = ctx.client.fieldsets.apply(ctx.args)?;
    ctx.client.reply.int(discarded as i64);
    Ok(())
}

fn set(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Propagation needs the whole context, so the fieldsets cannot stay borrowed from it.
    let fieldsets = std::mem::take(&mut ctx.client.fieldsets);
    let outcome = match fieldsets.get(ctx.args.at(NAME_INDEX)) {
        Some(fields) => replace_hash(ctx, fields),
        None => Err(Error::err("no such fieldset")),
    };
    ctx.client.fieldsets = fieldsets;
    outcome
}

fn replace_hash(ctx: &mut Context<'_>, fields: Args<'_>) -> Result<(), Error> {
    let values = ctx.args.skip(NAME_INDEX + 1);
    if values.len() != fields.len() {
        return Err(Error::err("value count does not match fieldset field count"));
    }
    ctx.check_room(fields.iter_from(0).map(<[u8]>::len).sum())?;

    let key = ctx.key(2);
    let db = ctx.client.db;
    let old_type = ctx.core.keyspace.lookup_write(db, &key).map(|record| record.kind());
    if old_type.is_some_and(|kind| kind != ValueType::Hash) {
        return Err(Error::WrongType);
    }

    let mut hset = Vec::with_capacity(2 + 2 * fields.len());
    hset.extend([&b"HSET"[..], key.bytes()]);
    for index in 0..fields.len() {
        hset.extend([fields.at(index), values.at(index)]);
    }

    let limits = limits(ctx.core);
    let mut hash = Hash::new();
    hash.convert_for(hset[2..].iter().copied(), limits);
    for index in 0..fields.len() {
        hash.set(fields.at(index), values.arg(index), limits);
    }

    let keyspace = &mut ctx.core.keyspace;
    keyspace.set(db, &key, NewValue::Owned(Value::Hash(hash)), Expiry::None);
    keyspace.notify_overwrite(db, &key, old_type, ValueType::Hash);
    keyspace.report_hash_edit(db, &key, "hset", fields.iter_from(0), fields.len() as u64);

    if old_type.is_some() {
        let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
        ctx.propagate(&[removal(free), key.bytes()]);
    }
    ctx.propagate(&hset);
    propagate_blessing(ctx, 2);
    ctx.client.reply.ok();
    Ok(())
}

const SUBCOMMANDS: &[Command] = &[
    Command::new("himport|discard", 3, discard)
        .summary("Removes a fieldset of the connection.")
        .syntax("fieldset-name")
        .since("8.10.0", Group::Hash)
        .policy(Policy::ChangesFieldsets)
        .complexity("O(N) for N fields")
        .categories(&[HASH])
        .tips(&["request_policy:all_shards"]),
    Command::new("himport|discardall", 2, discard)
        .summary("Removes all fieldsets of the connection.")
        .since("8.10.0", Group::Hash)
        .policy(Policy::ChangesFieldsets)
        .complexity("O(N) for N fieldsets")
        .categories(&[HASH])
        .tips(&["request_policy:all_shards"]),
    Command::new("himport|prepare", -4, prepare)
        .summary("Defines a fieldset: a named list of hash fields for this connection.")
        .syntax("fieldset-name field...")
        .since("8.10.0", Group::Hash)
        .policy(Policy::ChangesFieldsets)
        .complexity("O(N*log(N)) for N fields")
        .flags(&[DENYOOM])
        .categories(&[HASH])
        .tips(&["request_policy:all_shards"]),
    Command::new("himport|set", -5, set)
        .summary("Creates or replaces a hash, with a value for each field of a fieldset.")
        .syntax("key fieldset-name value...")
        .since("8.10.0", Group::Hash)
        .policy(Policy::UsesFieldset)
        .complexity("O(N) for N fields")
        .flags(&[WRITE, DENYOOM])
        .categories(&[HASH])
        .keys(&[KeySpec::key(2, &[OW, UPDATE])]),
];

pub const COMMANDS: &[Command] = &[Command::container("himport", SUBCOMMANDS)
    .summary("Container of commands that import many hashes with the same fields.")
    .since("8.10.0", Group::Hash)
    .complexity("Depends on the subcommand")
    .categories(&[HASH])];
