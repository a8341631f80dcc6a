//! COMMANDLOG and SLOWLOG: show and clear the logs of slow and large commands. SLOWLOG is a short
//! form for the log of slow commands.

use base::resp::Error;
use base::resp::cursor::parse_i64;
use clients::observe::command_log::LogKind;
use engine::dispatch::Context;
use engine::dispatch::declare::*;

/// The default number of entries to show.
const COUNT: usize = 10;
/// The Redis version that has added the number of arguments to the entries of SLOWLOG GET.
const ARG_COUNT_SINCE: [u8; 3] = [8, 10, 0];

/// `SLOWLOG GET [count]`
pub fn slowlog_get(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(Error::unknown_subcommand("slowlog", ctx.args.at(1)));
    }
    let count = ctx.args.get(2).map_or(Ok(COUNT), parse_count)?;

    // Some older clients cannot parse longer entries, so the default version does not enable them.
    let has_arg_count = ctx.core.config.redis_version.is_set_to_at_least(ARG_COUNT_SINCE);
    get(ctx, LogKind::Slow, count, has_arg_count)
}

/// COMMANDLOG GET count type
pub fn commandlog_get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let count = parse_count(ctx.args.at(2))?;
    get(ctx, parse_kind(ctx.args.at(3))?, count, false)
}

/// Replies with up to `count` entries of a log, newest first.
fn get(
    ctx: &mut Context<'_>,
    kind: LogKind,
    count: usize,
    has_arg_count: bool,
) -> Result<(), Error> {
    let log = ctx.core.stats.command_log(kind);
    let count = count.min(log.len());
    let reply = &mut ctx.client.reply;
    reply.array(count);
    for entry in log.iter().take(count) {
        reply.array(6 + usize::from(has_arg_count));
        reply.int(entry.id as i64);
        reply.int(entry.unix_seconds as i64);
        reply.int(entry.value as i64);
        reply.array(entry.args.len());
        for arg in entry.args.iter() {
            reply.bulk(arg);
        }
        reply.bulk(entry.peer.as_bytes());
        reply.bulk(&entry.name);
        if has_arg_count {
            reply.int(entry.arg_count as i64);
        }
    }
    Ok(())
}

/// Parses the number of entries to show. -1 means all entries.
fn parse_count(arg: &[u8]) -> Result<usize, Error> {
    match parse_i64(arg) {
        Ok(-1) => Ok(usize::MAX),
        Ok(count @ 0..) => Ok(count as usize),
        _ => Err(Error::err("count should be greater than or equal to -1")),
    }
}

fn parse_kind(arg: &[u8]) -> Result<LogKind, Error> {
    match arg.to_ascii_lowercase().as_slice() {
        b"slow" => Ok(LogKind::Slow),
        b"large-request" => Ok(LogKind::LargeRequest),
        b"large-reply" => Ok(LogKind::LargeReply),
        _ => {
            Err(Error::err("type should be one of the following: slow, large-request, large-reply"))
        }
    }
}

/// Returns the log that LEN or RESET refers to. Under SLOWLOG, these subcommands have no argument
/// and mean the slow log.
fn named_kind(ctx: &Context<'_>) -> Result<LogKind, Error> {
    ctx.args.get(2).map_or(Ok(LogKind::Slow), parse_kind)
}

pub fn commandlog_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "COMMANDLOG",
        &[
            "GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)",
            "    Return the newest <count> entries of a log (-1 means all). An entry has an id,",
            "    a timestamp, microseconds or bytes, the arguments, and the client's address",
            "    and name.",
            "LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)",
            "    Return the number of entries in a log.",
            "RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)",
            "    Delete the entries of a log.",
        ],
    );
    Ok(())
}

pub fn slowlog_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "SLOWLOG",
        &[
            "GET [<count>]",
            "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
            "    Entries are made of:",
            "    id, timestamp, time in microseconds, arguments array, client IP and port,",
            "    client name",
            "LEN",
            "    Return the length of the slowlog.",
            "RESET",
            "    Reset the slowlog.",
        ],
    );
    Ok(())
}

pub fn log_len(ctx: &mut Context<'_>) -> Result<(), Error> {
    let entries = ctx.core.stats.command_log(named_kind(ctx)?).len();
    ctx.client.reply.int(entries as i64);
    Ok(())
}

pub fn log_reset(ctx: &mut Context<'_>) -> Result<(), Error> {
    let kind = named_kind(ctx)?;
    ctx.core.stats.command_log_mut(kind).clear();
    ctx.client.reply.ok();
    Ok(())
}

const SLOWLOG_SUBCOMMANDS: &[Command] = &[
    Command::new("slowlog|get", -2, slowlog_get)
        .summary("Returns the latest entries of the slow log.")
        .syntax("[count]")
        .since("2.2.12", Group::Server)
        .complexity("O(N) for N returned entries")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .reach(DbReach::All),
    Command::new("slowlog|help", 2, slowlog_help)
        .summary("Describes the subcommands.")
        .since("6.2.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("slowlog|len", 2, log_len)
        .summary("Returns the number of entries in the slow log.")
        .since("2.2.12", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]),
    Command::new("slowlog|reset", 2, log_reset)
        .summary("Deletes all entries of the slow log.")
        .since("2.2.12", Group::Server)
        .complexity("O(N) for N entries")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
];

const COMMANDLOG_SUBCOMMANDS: &[Command] = &[
    Command::new("commandlog|get", 4, commandlog_get)
        .summary("Returns the latest entries of a command log.")
        .syntax("count <SLOW | LARGE-REQUEST | LARGE-REPLY>:type")
        .since("8.1.0", Group::Server)
        .complexity("O(N) for N returned entries")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .reach(DbReach::All),
    Command::new("commandlog|help", 2, commandlog_help)
        .summary("Describes the subcommands.")
        .since("8.1.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("commandlog|len", 3, log_len)
        .summary("Returns the number of entries in a command log.")
        .syntax("<SLOW | LARGE-REQUEST | LARGE-REPLY>:type")
        .since("8.1.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]),
    Command::new("commandlog|reset", 3, log_reset)
        .summary("Deletes all entries of a command log.")
        .syntax("<SLOW | LARGE-REQUEST | LARGE-REPLY>:type")
        .since("8.1.0", Group::Server)
        .complexity("O(N) for N entries")
        .flags(&[ADMIN, LOADING, STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
];

pub const COMMANDS: &[Command] = &[
    Command::container("commandlog", COMMANDLOG_SUBCOMMANDS)
        .summary("Container of commands about the logs of slow and large commands.")
        .since("8.1.0", Group::Server)
        .complexity("Depends on the subcommand"),
    Command::container("slowlog", SLOWLOG_SUBCOMMANDS)
        .summary("Container of commands about the slow log.")
        .since("2.2.12", Group::Server)
        .complexity("Depends on the subcommand"),
];
