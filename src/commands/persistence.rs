//! SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE. The handlers check whether a save or a rewrite may
//! start now. If so, the node starts it and replies.

use base::resp::Error;
use change_feed::FEED;
use engine::core::{Task, recovery};
use engine::dispatch::Context;
use engine::dispatch::command::Categories;
use engine::dispatch::declare::*;

const IN_PROGRESS: &str = "Background save already in progress";

/// Refuses to save on a cluster node, or a replica with corrupt files, that is waiting for a full
/// sync. Its only data is in its files, which must not be overwritten.
fn check_data(ctx: &Context<'_>) -> Result<(), Error> {
    let keeps_files = ctx.core.cluster.is_some() || recovery::awaits_sync(ctx.core);
    if keeps_files && ctx.core.lacks_data() { Err(Error::Loading) } else { Ok(()) }
}

pub fn save(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_data(ctx)?;

    // A snapshot for the change feed makes way, because a reader can start one at any time.
    let is_exporting =
        ctx.core.snapshots.is_exporting() && !ctx.core.plugins[FEED].reader.is_snapshotting();
    if ctx.core.snapshots.is_saving() || is_exporting {
        return Err(Error::err(IN_PROGRESS));
    }
    ctx.core.defer(Task::Save { client: ctx.client.id });
    Ok(())
}

/// `BGSAVE [SCHEDULE | CANCEL]`
pub fn bgsave(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(1);
    if options.remaining() == 1 && options.take_word("CANCEL") {
        return cancel_bgsave(ctx);
    }

    let schedules = options.take_word("SCHEDULE");
    if options.remaining() > 0 {
        return Err(Error::Syntax);
    }

    check_data(ctx)?;
    if ctx.core.snapshots.is_saving() {
        return Err(Error::err(IN_PROGRESS));
    }

    let rewrites = ctx.core.aof.is_rewriting() || ctx.core.snapshots.is_exporting();
    // A reader of the change feed can start a snapshot at any time, which must not fail a backup.
    if rewrites && !schedules && !ctx.core.plugins[FEED].reader.is_snapshotting() {
        return Err(Error::err(
            "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE \
             in order to schedule a BGSAVE whenever possible.",
        ));
    }

    if !ctx.is_alone() || rewrites {
        // The save starts after the transaction, or after the rewrite.
        ctx.core.snapshots.schedule();
        ctx.client.reply.simple("Background saving scheduled");
    } else {
        ctx.core.defer(Task::BackgroundSave { client: ctx.client.id });
    }
    Ok(())
}

fn cancel_bgsave(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.core.snapshots.is_saving() {
        log::info!("Background saving will be aborted due to user request");
        ctx.core.defer(Task::CancelSave);
        ctx.client.reply.simple("Background saving cancelled");
    } else if ctx.core.snapshots.unschedule() {
        ctx.client.reply.simple("Scheduled background saving cancelled");
    } else {
        return Err(Error::err("Background saving is currently not in progress or scheduled"));
    }
    Ok(())
}

pub fn bgrewriteaof(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_data(ctx)?;
    let must_wait =
        ctx.core.snapshots.is_saving() || ctx.core.snapshots.is_exporting() || !ctx.is_alone();
    if ctx.core.aof.is_rewriting() {
        return Err(Error::err("Background append only file rewriting already in progress"));
    }
    if must_wait {
        ctx.core.aof.schedule_rewrite();
        ctx.core.aof.forget_failures();
        ctx.client.reply.simple("Background append only file rewriting scheduled");
    } else {
        ctx.core.defer(Task::RewriteAof { client: ctx.client.id });
    }
    Ok(())
}

pub fn lastsave(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.int(ctx.core.snapshots.stats().last_save.unix_s() as i64);
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("bgrewriteaof", 1, bgrewriteaof)
        .summary("Rewrites the append-only file in the background.")
        .since("1.0.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::WithData, Merge::AllSucceeded))
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING]),
    Command::new("bgsave", -1, bgsave)
        .summary("Saves all keys to disk in the background.")
        .syntax("[SCHEDULE@3.2.2 | CANCEL@8.1.0]:operation")
        .since("1.0.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::WithData, Merge::AllSucceeded))
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING]),
    Command::new("lastsave", 1, lastsave)
        .summary("Returns the Unix time of the last successful save.")
        .since("1.0.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::Running, Merge::Min))
        .complexity("O(1)")
        .flags(&[LOADING, STALE, FAST])
        .categories(&[Categories::ADMIN, DANGEROUS])
        .tips(&["nondeterministic_output"]),
    Command::new("save", 1, save)
        .summary("Saves all keys to disk. All clients wait until the save ends.")
        .since("1.0.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::WithData, Merge::AllSucceeded))
        .complexity("O(N) for N keys of all databases")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING, NO_MULTI]),
];
