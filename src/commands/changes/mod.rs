//! CHANGES: reads the change feed, and applies it on a standby ([`node::change_feed`]).

use base::resp::Error;
use node::dispatch::Context;
use node::dispatch::declare::*;

/// The version that COMMAND DOCS reports for these commands, which Redis does not have.
const SINCE: &str = "7.2.0";

const HELP: &[&str] = &[];

fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("CHANGES", HELP);
    Ok(())
}

/// All but HELP have the flag ADMIN, which puts them into `@admin` and `@dangerous`.
const SUBCOMMANDS: &[Command] = &[Command::new("changes|help", 2, help)
    .summary("Describes the subcommands.")
    .since(SINCE, Group::Server)
    .complexity("O(1)")
    .flags(&[LOADING, STALE])];

pub const COMMANDS: &[Command] = &[Command::container("changes", SUBCOMMANDS)
    .summary("Container of commands for the change feed and for standbys.")
    .since(SINCE, Group::Server)
    .complexity("Depends on the subcommand")];
