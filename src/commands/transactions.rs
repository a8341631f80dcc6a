//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.

use base::resp::Error;
use clients::client::ClientFlags;
use engine::dispatch::declare::*;
use engine::dispatch::{Context, proxy, transaction};

pub fn multi(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.client.is(ClientFlags::MULTI) {
        return Err(Error::err("MULTI calls can not be nested"));
    }
    transaction::begin(ctx.core, ctx.client);
    ctx.client.reply.ok();
    Ok(())
}

pub fn discard(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.client.is(ClientFlags::MULTI) {
        return Err(Error::err("DISCARD without MULTI"));
    }
    transaction::discard(ctx.core, ctx.client);
    ctx.client.reply.ok();
    Ok(())
}

pub fn exec(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.client.is(ClientFlags::MULTI) {
        return Err(Error::err("EXEC without MULTI"));
    }

    let has_refused_command = ctx.client.is(ClientFlags::DIRTY_EXEC);
    let is_watch_broken = ctx.client.is_watch_broken(&ctx.core.keyspace);
    // `take` ends the watches, so `is_watch_broken` must be read first.
    let open = transaction::take(ctx.core, ctx.client);
    if has_refused_command {
        return Err(Error::ExecAbort);
    }
    if is_watch_broken {
        // The null reply reveals that a watched key has changed, so it must be held back until that
        // change is committed.
        ctx.core.durability.note_any_access(ctx.client);
        ctx.client.reply.null_array();
        return Ok(());
    }
    transaction::run(ctx, open);
    Ok(())
}

/// WATCH key [key …]
pub fn watch(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.client.is(ClientFlags::MULTI) {
        return Err(Error::err(transaction::WATCH_IN_MULTI));
    }
    for index in 1..ctx.args.len() {
        let key = ctx.key(index);
        ctx.client.watch(&mut ctx.core.keyspace, &key);
    }
    proxy::watch_slot(ctx);
    ctx.client.reply.ok();
    Ok(())
}

pub fn unwatch(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.unwatch(&mut ctx.core.keyspace);
    ctx.client.reply.ok();
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("discard", 1, discard)
        .summary("Discards the open transaction.")
        .since("2.0.0", Group::Transactions)
        .complexity("O(N) for N queued commands")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, RUNS_IN_MULTI])
        .categories(&[TRANSACTION]),
    Command::new("exec", 1, exec)
        .summary("Runs all commands of the open transaction.")
        .since("1.2.0", Group::Transactions)
        .complexity("Depends on the queued commands")
        .flags(&[NOSCRIPT, LOADING, STALE, SKIP_SLOWLOG, RUNS_IN_MULTI, RUNS_QUEUE])
        .categories(&[TRANSACTION]),
    Command::new("multi", 1, multi)
        .summary("Starts a transaction.")
        .since("1.2.0", Group::Transactions)
        .policy(Policy::Multi)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, RUNS_IN_MULTI])
        .categories(&[TRANSACTION]),
    Command::new("unwatch", 1, unwatch)
        .summary("Stops watching all keys.")
        .since("2.2.0", Group::Transactions)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY])
        .categories(&[TRANSACTION]),
    Command::new("watch", -2, watch)
        .summary("Makes the next transaction fail if one of the keys changes before EXEC.")
        .syntax("key...")
        .since("2.2.0", Group::Transactions)
        .policy(Policy::Watch)
        .complexity("O(N) for N keys")
        .flags(&[NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, RUNS_IN_MULTI])
        .categories(&[TRANSACTION])
        .keys(&[KeySpec::range(1, -1, 1, &[RO])]),
];
