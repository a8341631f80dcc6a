//! Commands for the whole server: INFO, databases, shutdown and others.

use base::resp::Error;
use base::resp::cursor::parse_i64;
use base::slots::Slot;
use clients::client::{Awaited, ClientFlags, Deadline};
use cluster::{AdminError, SlotKeys};
use engine::core::info::{self, Sections};
use engine::core::{ShutdownOptions, Task};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, proxy, scripts};
use engine::module::flush_with_definitions;
use storage::keyspace::FreeMode;

use super::lolwut::lolwut;

pub fn dbsize(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.int(ctx.core.keyspace.dbsize(ctx.client.db) as i64);
    Ok(())
}

/// FLUSHALL [ASYNC | SYNC]
pub fn flushall(ctx: &mut Context<'_>) -> Result<(), Error> {
    let free = parse_flush(ctx, 1)?;
    if block_until_transfer_accepted(ctx, None)? {
        return Ok(());
    }
    flush_with_definitions(ctx, None, |ctx| {
        flush(ctx, None, free);
        let loads = ctx.core.is_loading();
        if !loads && (ctx.core.snapshots.is_saving() || !ctx.core.config.save.is_empty()) {
            ctx.core.defer(Task::AllFlushed);
        }
    })
}

/// FLUSHDB [ASYNC | SYNC]
pub fn flushdb(ctx: &mut Context<'_>) -> Result<(), Error> {
    let free = parse_flush(ctx, 1)?;
    if block_until_transfer_accepted(ctx, ctx.core.keyspace.sharding().slot_of_db(ctx.client.db))? {
        return Ok(());
    }
    let db = Some(ctx.client.db);
    flush_with_definitions(ctx, db, |ctx| flush(ctx, db, free))
}

/// Parses the optional ASYNC or SYNC at the index `first`, which must be the last argument.
pub(super) fn parse_flush(ctx: &Context<'_>, first: usize) -> Result<FreeMode, Error> {
    let mut options = ctx.cursor(first);
    let free = if options.take_word("SYNC") {
        FreeMode::Now
    } else if options.take_word("ASYNC") {
        FreeMode::Lazily
    } else {
        FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_user_flush)
    };
    options.end()?;
    Ok(free)
}

/// Blocks a flush of all slots, or of the slot `only`, while the ownership of such a slot is being
/// transferred. This node has offered the slot to another shard, but has not seen it accepted, so
/// it may have the only copy of that shard's keys. Returns whether the client was blocked.
pub(super) fn block_until_transfer_accepted(
    ctx: &mut Context<'_>,
    only: Option<Slot>,
) -> Result<bool, Error> {
    const WAIT_MS: u64 = 2000;
    let cluster = if ctx.client.must_obey() { None } else { ctx.core.cluster.as_deref() };
    let Some(cluster) = cluster else { return Ok(false) };

    let has_keys = |&slot: &Slot| {
        only.is_none_or(|only| only == slot) && ctx.core.keyspace.keys_in_slot(slot) > 0
    };
    let Some(slot) = cluster.slot_states().offered_slots().iter().find(has_keys) else {
        return Ok(false);
    };

    if !ctx.may_block() {
        return Err(Error::err(AdminError::Unsettled(slot)));
    }
    let awaited = Awaited::Settled(slot, cluster.slot_states().version());
    ctx.block_on_shard(awaited, Deadline::At(ctx.now_ms() + WAIT_MS));
    Ok(true)
}

/// Empties a database, or all of them for `None`. The command is propagated even without any keys.
fn flush(ctx: &mut Context<'_>, db: Option<usize>, free: FreeMode) {
    let only = db.and_then(|db| ctx.core.keyspace.sharding().slot_of_db(db));
    let slots = only.map(|slot| [slot].into_iter().collect());
    change_feed::lineage::before_flush(ctx.core, slots.as_ref());

    ctx.core.keyspace.dirty += ctx.core.keyspace.bulk().flush(db, free) as u64;
    ctx.propagate_anyway();
}

/// INFO [section ...]
pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.client.is_sentinel() {
        super::sentinel::info(ctx);
        return Ok(());
    }

    let sections = Sections::parse(ctx.args.iter_from(1));
    if sections.contains(Sections::MEMORY) {
        ctx.core.memory.update_peak(ctx.core.now().unix_s());
    }

    if ctx.client.is_standalone() && ctx.is_alone() && proxy::forward_info(ctx, sections) {
        return Ok(());
    }

    let text = info::text(ctx.core, sections, Some(ctx.client));
    ctx.client.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

pub fn monitor(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.is_alone() {
        return Err(Error::err("MONITOR isn't allowed for DENY BLOCKING client"));
    }
    // As in Redis, there is no reply if the client already runs MONITOR.
    if !ctx.client.is(ClientFlags::MONITOR) {
        ctx.core.clients.start_monitor(ctx.client);
        ctx.core.stats.renew_triggers();
        ctx.client.reply.ok();
    }
    Ok(())
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]`
pub fn shutdown(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut how = ShutdownOptions::default();
    let mut abort = false;
    let mut options = ctx.cursor(1);
    while options.remaining() > 0 {
        match () {
            () if options.take_word("NOSAVE") => how.nosave = true,
            () if options.take_word("SAVE") => how.save = true,
            () if options.take_word("NOW") => how.now = true,
            () if options.take_word("FORCE") => how.force = true,
            () if options.take_word("SAFE") => how.safe = true,
            () if options.take_word("FAILOVER") => how.failover = true,
            () if options.take_word("ABORT") => abort = true,
            () => return Err(Error::Syntax),
        }
    }
    if (abort && how != ShutdownOptions::default()) || (how.save && how.nosave) {
        return Err(Error::Syntax);
    }

    if abort {
        let was_scheduled = ctx.core.take_scheduled_shutdown().is_some();
        let was_postponed = ctx.core.take_postponed_shutdown().is_some();
        if !was_scheduled && !was_postponed && !ctx.core.lifecycle().is_shutting_down() {
            return Err(Error::err("No shutdown in progress."));
        }
        log::info!("Shutdown manually aborted.");
        ctx.core.defer(Task::AbortShutdown);
        ctx.client.reply.ok();
        return Ok(());
    }

    if !how.now && !ctx.is_alone() {
        let message = "SHUTDOWN without NOW or ABORT isn't allowed for DENY BLOCKING client";
        return Err(Error::err(message));
    }
    if !how.nosave
        && let Some(busy) = scripts::busy_error(ctx.core)
    {
        return Err(busy);
    }

    ctx.core.defer(Task::Shutdown { client: ctx.client.id, how });
    Ok(())
}

/// SWAPDB index1 index2
pub fn swapdb(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.core.config.cluster_enabled {
        return Err(Error::err("SWAPDB is not allowed in cluster mode"));
    }
    let first = parse_db(ctx.args.at(1), "invalid first DB index")?;
    let second = parse_db(ctx.args.at(2), "invalid second DB index")?;
    let databases = ctx.core.keyspace.databases();
    let existing = |db: i32| usize::try_from(db).ok().filter(|&db| db < databases);
    let (Some(first), Some(second)) = (existing(first), existing(second)) else {
        return Err(Error::DbIndexOutOfRange);
    };

    ctx.core.keyspace.bulk().swap(first, second);
    ctx.core.keyspace.dirty += 1;
    ctx.client.reply.ok();
    Ok(())
}

fn parse_db(arg: &[u8], message: &'static str) -> Result<i32, Error> {
    let index = parse_i64(arg).ok().and_then(|n| i32::try_from(n).ok());
    index.ok_or_else(|| Error::err(message))
}

pub fn time(ctx: &mut Context<'_>) -> Result<(), Error> {
    // The node's clock advances while a script is busy. Otherwise a script that polls TIME could
    // loop forever.
    let now_us = ctx.core.now().unix_us;
    ctx.client.reply.array(2);
    ctx.client.reply.bulk_int((now_us / 1_000_000) as i64);
    ctx.client.reply.bulk_int((now_us % 1_000_000) as i64);
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("dbsize", 1, dbsize)
        .summary("Returns the number of keys in the database.")
        .since("1.0.0", Group::Server)
        .policy(Policy::AllSlots(Merge::Sum))
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"]),
    Command::new("flushall", -1, flushall)
        .audited(Audit::ALL)
        .summary("Deletes all keys of all databases.")
        .syntax("[ASYNC@4.0.0 | SYNC@6.2.0]:flush-type")
        .since("1.0.0", Group::Server)
        .policy(Policy::AllSlots(Merge::AllSucceeded))
        .complexity("O(N) for N keys of all databases")
        .flags(&[WRITE, CHANGES_OTHER_KEYS])
        .categories(&[KEYSPACE, DANGEROUS])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .reach(DbReach::All),
    Command::new("flushdb", -1, flushdb)
        .audited(Audit::ALL)
        .summary("Deletes all keys of the database.")
        .syntax("[ASYNC@4.0.0 | SYNC@6.2.0]:flush-type")
        .since("1.0.0", Group::Server)
        .policy(Policy::AllSlots(Merge::AllSucceeded))
        .complexity("O(N) for N keys of the database")
        .flags(&[WRITE, CHANGES_OTHER_KEYS])
        .categories(&[KEYSPACE, DANGEROUS])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .reach(DbReach::Selected),
    Command::new("info", -1, info)
        .summary("Returns information and statistics about the server.")
        .syntax("[section...]")
        .since("1.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[DANGEROUS])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Command::new("lolwut", -1, lolwut)
        .summary("Returns the version of the server, and a drawing on request.")
        .syntax("[VERSION version]")
        .since("5.0.0", Group::Server)
        .flags(&[READONLY, FAST]),
    Command::new("monitor", 1, monitor)
        .summary("Shows every command that the server runs.")
        .since("1.0.0", Group::Server)
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE])
        .reach(DbReach::All),
    Command::new("shutdown", -1, shutdown)
        .audited(Audit::ALL)
        .summary("Saves all keys if this is configured, and stops the server.")
        .syntax(
            "[NOSAVE | SAVE]:save-selector [NOW]@7.0.0 [FORCE]@7.0.0 [SAFE]@9.0.0 \
             [FAILOVER]@9.0.0 [ABORT]@7.0.0",
        )
        .since("1.0.0", Group::Server)
        .policy(Policy::Refused)
        .complexity("O(N) with a save, N keys of all databases. O(1) without a save")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, NO_MULTI, ALLOW_BUSY]),
    Command::new("swapdb", 3, swapdb)
        .audited(Audit::ALL)
        .summary("Exchanges the keys of two databases.")
        .syntax("index1 index2")
        .since("4.0.0", Group::Server)
        .complexity("O(N) for N clients that watch or wait for keys")
        .flags(&[WRITE, FAST, CHANGES_OTHER_KEYS])
        .categories(&[KEYSPACE, DANGEROUS])
        .reach(DbReach::Arguments),
    Command::new("time", 1, time)
        .summary("Returns the time of the server.")
        .since("2.6.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE, FAST])
        .tips(&["nondeterministic_output"]),
];
