//! CHANGES: reads the change feed, and applies it on a standby (`change_feed`).

mod read;
mod standby;

use base::resp::cursor::parse_i64;
use base::resp::{Error, OwnedArgs};
use engine::core::health::BackupKind;
use engine::dispatch::declare::*;
use engine::dispatch::{Context, permissions};

/// The version that COMMAND DOCS reports for these commands, which Redis does not have.
const SINCE: &str = "7.2.0";

const HELP: &[&str] = &[
    "READ <cursor> [BLOCK <ms>] [COUNT <n>] [SLOTS <first> <last>] [DB <n>] [MATCH <pattern>]",
    "     [KEYSONLY] [RESYNC] [PACKED]",
    "    Return the next cursor, the resolved time, and the changes after <cursor>.",
    "    The cursor $ starts now, and 0 starts with a snapshot.",
    "ITEMS",
    "    Return the users, directives, function libraries and index definitions.",
    "ARCHIVED <unix-time-milliseconds>",
    "    Record that an archive can restore this time, for INFO and the alerts.",
    "DEMOTE",
    "    Turn the slots of this primary into standby slots, which refuse client writes.",
    "APPLY <section> [RESYNC] [MORE <part> [<part> ...]]",
    "    Apply a section of the source's feed. RESYNC allows it to overwrite diverged data.",
    "STATE [PACKED]",
    "    Return the role of each slot, and how far it has followed its source.",
    "PROMOTE [FORCE]",
    "    Make the standby slots writable. FORCE does so even if some are incomplete.",
];

fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("CHANGES", HELP);
    Ok(())
}

/// Whether the client may run a subcommand such as `acl|list`.
fn may_run(ctx: &Context<'_>, full_name: &str) -> bool {
    let entry = ctx.table.by_declared_name(full_name.as_bytes()).expect("a declared command");
    let args = OwnedArgs::from_parts(full_name.split('|').map(str::as_bytes));
    entry.is_reachable() && permissions::may_run(ctx.core, ctx.client, entry, args.args())
}

/// CHANGES ARCHIVED unix-time-milliseconds
fn archived(ctx: &mut Context<'_>) -> Result<(), Error> {
    let time_ms = u64::try_from(parse_i64(ctx.args.at(2))?).map_err(|_| Error::Syntax)?;
    BackupKind::Archive.record(ctx.core, time_ms / 1000);
    ctx.client.reply.ok();
    Ok(())
}

/// All but HELP have the flag ADMIN, which puts them into `@admin` and `@dangerous`.
const SUBCOMMANDS: &[Command] = &[
    read::READ,
    read::FETCH,
    read::ITEMS,
    standby::APPLY,
    standby::DEMOTE,
    standby::PROMOTE,
    standby::STATE,
    Command::new("changes|archived", 3, archived)
        .summary("Records the latest time that an archive can restore.")
        .since(SINCE, Group::Server)
        .complexity("O(1)")
        .syntax("unix-time-milliseconds")
        .flags(&[ADMIN, NOSCRIPT, LOADING, STALE]),
    Command::new("changes|help", 2, help)
        .summary("Describes the subcommands.")
        .since(SINCE, Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
];

pub const COMMANDS: &[Command] = &[Command::container("changes", SUBCOMMANDS)
    .summary("Container of commands for the change feed and for standbys.")
    .since(SINCE, Group::Server)
    .complexity("Depends on the subcommand")];
