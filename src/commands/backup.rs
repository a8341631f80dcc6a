//! BACKUP: writes a backup of this node to its own disk (`persistence::aof::backup`).

use std::os::unix::ffi::OsStrExt;

use base::resp::Error;
use clients::client::{Awaited, Deadline};
use engine::dispatch::Context;
use engine::dispatch::command::Handler;
use engine::dispatch::declare::*;
use persistence::aof::backup::Backup;

fn start(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.core.lacks_data() {
        return Err(Error::Loading);
    }
    ctx.core.aof.backup.start(&ctx.core.config, ctx.unit.now)?;
    ctx.client.reply.ok();
    Ok(())
}

fn seal(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.may_block() {
        return Err(Error::err("BACKUP SEAL is not allowed inside a transaction"));
    }
    ctx.core.aof.backup.request_seal()?;
    ctx.block_on_shard(Awaited::Backup, Deadline::Never);
    Ok(())
}

fn abort(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.with_backup(|backup, _, reclaimer| backup.abort(reclaimer))?;
    ctx.client.reply.ok();
    Ok(())
}

fn cleanup(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.with_backup(Backup::clean_up)?;
    ctx.client.reply.ok();
    Ok(())
}

fn list(ctx: &mut Context<'_>) -> Result<(), Error> {
    let paths = ctx.core.aof.backup.complete_files();
    ctx.client.reply.array(paths.len());
    for path in paths {
        ctx.client.reply.bulk(path.as_os_str().as_bytes());
    }
    Ok(())
}

fn status(ctx: &mut Context<'_>) -> Result<(), Error> {
    let status = ctx.core.aof.backup.status();
    let reply = &mut ctx.client.reply;
    reply.map(4);
    for (name, text) in [("state", status.state), ("error", status.error)] {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
    for (name, unix_s) in [("start_time", status.start_time), ("end_time", status.end_time)] {
        reply.bulk(name.as_bytes());
        reply.int(unix_s as i64);
    }
    Ok(())
}

fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "BACKUP",
        &[
            "START",
            "    Write a snapshot to the backup directory, and record all later writes.",
            "SEAL",
            "    Stop recording, and make the files complete and durable.",
            "STATUS",
            "    Return the state of the backup, its error, and its start and end times.",
            "LIST",
            "    Return the paths of the files that are ready to be copied.",
            "ABORT",
            "    Cancel a backup that is not sealed.",
            "CLEANUP",
            "    Delete the files of the last backup.",
        ],
    );
    Ok(())
}

/// On the standalone port, the backup of one node would pass for a backup of all keys.
const fn subcommand(name: &'static str, handler: Handler) -> Command {
    Command::new(name, 2, handler)
        .since("8.10.0", Group::Server)
        .complexity("O(1)")
        .policy(Policy::Refused)
}

const SUBCOMMANDS: &[Command] = &[
    subcommand("backup|abort", abort)
        .summary("Cancels a backup that is not sealed.")
        .flags(&[ADMIN, NOSCRIPT]),
    subcommand("backup|cleanup", cleanup)
        .audited(Audit::ALL)
        .summary("Deletes the files of the last backup.")
        .flags(&[ADMIN, NOSCRIPT]),
    subcommand("backup|help", help).summary("Describes the subcommands.").flags(&[LOADING, STALE]),
    subcommand("backup|list", list)
        .summary("Returns the paths of the backup files that are complete.")
        .flags(&[ADMIN, STALE]),
    subcommand("backup|seal", seal)
        .summary("Ends a backup, and waits until its files are durable.")
        .flags(&[ADMIN, NOSCRIPT]),
    subcommand("backup|start", start)
        .summary("Starts a backup of this node: a snapshot and the writes that follow it.")
        .flags(&[ADMIN, NOSCRIPT, NO_ASYNC_LOADING]),
    subcommand("backup|status", status)
        .summary("Returns the state of the backup.")
        .flags(&[ADMIN, STALE]),
];

pub const COMMANDS: &[Command] = &[Command::container("backup", SUBCOMMANDS)
    .summary("Container of commands that back up this node.")
    .since("8.10.0", Group::Server)
    .complexity("Depends on the subcommand")];
