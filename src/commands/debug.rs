//! DEBUG: commands for tests and debugging. As in Redis, the subcommands are not in the command
//! table.
//!
//! Subcommands that crash, restart or reload the node mostly queue a `Task`, which the event loop
//! runs after the handler has returned.

mod digest;
mod inspect;
mod protocol;
mod settings;

use std::alloc::{Layout, handle_alloc_error};
use std::ops::RangeInclusive;
use std::time::Duration;

use base::glob;
use base::io::clock;
use base::resp::Error;
use base::resp::cursor::parse_i64;
use engine::core::Task;
use engine::core::tasks::Reload;
use engine::dispatch::declare::*;
use engine::dispatch::{Context, standby};
use storage::keyspace::{ExpireMode, Lookup};
use storage::value::NewValue;

pub use self::digest::value_digest;

type Subcommand = fn(&mut Context<'_>) -> Result<(), Error>;

/// The name of each subcommand, its number of arguments (with DEBUG and the name), and its handler.
const SUBCOMMANDS: &[(&str, RangeInclusive<usize>, Subcommand)] = &[
    ("AOF-FLUSH-SLEEP", 3..=3, settings::aof_flush_sleep),
    ("ASSERT", ANY_ARGS, assert),
    ("CLIENT-EVICTION", 2..=2, inspect::client_eviction),
    ("CLOSE-CLUSTER-LINK-ON-PACKET-DROP", 3..=3, settings::close_link_on_drop),
    ("CLUSTERLINK", 5..=5, settings::clusterlink),
    ("CONFIG-REWRITE-FORCE-ALL", 2..=2, settings::config_rewrite_force_all),
    ("CRASH-AND-RECOVER", ANY_ARGS, restart),
    ("DIGEST", 2..=2, digest::digest),
    ("DIGEST-VALUE", ANY_ARGS, digest::digest_value),
    ("DISABLE-CLUSTER-RANDOM-PING", 3..=3, settings::disable_random_ping),
    ("DISABLE-CLUSTER-RECONNECTION", 3..=3, settings::disable_reconnection),
    ("DROP-CLUSTER-PACKET-FILTER", 3..=3, settings::drop_cluster_packet_filter),
    ("ERROR", 3..=3, protocol::error),
    ("HELP", 2..=2, help),
    ("HTSTATS", 3..=usize::MAX, inspect::htstats),
    ("HTSTATS-KEY", 3..=usize::MAX, inspect::htstats_key),
    ("LEAK", 3..=3, leak),
    ("LISTPACK", 3..=3, inspect::listpack),
    ("LOADAOF", 2..=2, load_aof),
    ("LOG", 3..=3, log_line),
    ("MALLCTL", 3..=usize::MAX, settings::mallctl),
    ("MALLCTL-STR", 3..=usize::MAX, settings::mallctl_str),
    ("OBJECT", 3..=3, inspect::object),
    ("OOM", ANY_ARGS, oom),
    ("PANIC", ANY_ARGS, panic),
    ("PAUSE-CRON", 3..=3, settings::pause_cron),
    ("POPULATE", 3..=5, populate),
    ("PROTOCOL", 3..=3, protocol::protocol),
    ("QUICKLIST", 3..=4, inspect::quicklist),
    ("QUICKLIST-PACKED-THRESHOLD", 3..=3, settings::quicklist_packed_threshold),
    ("RELOAD", ANY_ARGS, reload),
    ("REPLICATE", 3..=usize::MAX, replicate),
    ("REPLYBUFFER", 4..=4, settings::replybuffer),
    ("RESTART", ANY_ARGS, restart),
    ("SDSLEN", 3..=3, inspect::sdslen),
    ("SEGFAULT", ANY_ARGS, segfault),
    ("SET-ACTIVE-EXPIRE", 3..=3, settings::set_active_expire),
    ("SET-DISABLE-DENY-SCRIPTS", 3..=3, settings::set_disable_deny_scripts),
    ("SET-SKIP-CHECKSUM-VALIDATION", 3..=3, settings::set_skip_checksum_validation),
    ("SLEEP", 3..=3, sleep),
    ("SLOTMIGRATION", 4..=4, settings::slot_migration),
    ("STOP-SAVING", 2..=2, stop_saving),
    ("STRINGMATCH-TEST", 2..=2, stringmatch_test),
    ("STRUCTSIZE", 2..=2, inspect::structsize),
];

/// The arity of a subcommand that accepts any number of arguments.
const ANY_ARGS: RangeInclusive<usize> = 2..=usize::MAX;

/// DEBUG subcommand [argument ...]
pub fn debug(ctx: &mut Context<'_>) -> Result<(), Error> {
    let word = ctx.args.at(1);
    let found = SUBCOMMANDS.iter().find(|(name, args, _)| {
        word.eq_ignore_ascii_case(name.as_bytes()) && args.contains(&ctx.args.len())
    });
    match found {
        Some((_, _, run)) => run(ctx),
        None => Err(unknown(word)),
    }
}

/// Returns Redis's error for an unknown subcommand and for a wrong number of arguments.
fn unknown(word: &[u8]) -> Error {
    let shown = String::from_utf8_lossy(&word[..word.len().min(128)]);
    Error::err(format_args!(
        "unknown subcommand or wrong number of arguments for '{shown}'. Try DEBUG HELP."
    ))
}

/// Whether an argument is an integer other than 0. As with C's `atoi`, text without digits is 0.
fn is_nonzero(arg: &[u8]) -> bool {
    let digits = arg.trim_ascii_start();
    let digits = digits.strip_prefix(b"-").or(digits.strip_prefix(b"+")).unwrap_or(digits);
    let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
    digits.into_iter().any(|&byte| byte != b'0')
}

fn parse_positive(arg: &[u8]) -> Result<u64, Error> {
    let parsed = parse_i64(arg).ok().and_then(|n| u64::try_from(n).ok());
    parsed.ok_or_else(|| Error::err("value is out of range, must be positive"))
}

fn assert(_: &mut Context<'_>) -> Result<(), Error> {
    let one = 1;
    let two = 2;
    assert_eq!(one, two, "DEBUG ASSERT called");
    Ok(())
}

fn panic(ctx: &mut Context<'_>) -> Result<(), Error> {
    panic!("DEBUG PANIC called at Unix time {}", ctx.core.now().unix_s());
}

/// Asks for more memory than any machine has. This ends the process.
fn oom(ctx: &mut Context<'_>) -> Result<(), Error> {
    const TOO_MUCH: usize = isize::MAX as usize - 4095;
    let layout = Layout::array::<u8>(TOO_MUCH).map_err(|_| Error::OutOfMemory)?;
    let mut bytes: Vec<u8> = Vec::new();
    if bytes.try_reserve_exact(TOO_MUCH).is_err() {
        log::error!("Out Of Memory allocating {TOO_MUCH} bytes!");
        handle_alloc_error(layout);
    }
    // Not reached, because the allocation always fails.
    ctx.client.reply.ok();
    Ok(())
}

fn segfault(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args.to_owned();
    ctx.core.defer(Task::Segfault { client: ctx.client.id, args });
    Ok(())
}

/// RESTART first runs a normal shutdown. CRASH-AND-RECOVER does not.
fn restart(ctx: &mut Context<'_>) -> Result<(), Error> {
    let delay_ms = ctx.args.get(2).map_or(Ok(0), parse_i64)?;
    ctx.core.defer(Task::Restart {
        client: ctx.client.id,
        graceful: ctx.args.at(1).eq_ignore_ascii_case(b"RESTART"),
        delay_ms: u64::try_from(delay_ms).unwrap_or(0),
    });
    Ok(())
}

/// Returns an error while the dataset is loading. Saving during the load would overwrite the
/// snapshot file with an incomplete dataset.
fn check_loaded(ctx: &Context<'_>) -> Result<(), Error> {
    if ctx.core.is_loading() { Err(Error::Loading) } else { Ok(()) }
}

/// Refuses, in quorum mode, a subcommand that would change data without replicating the change.
fn check_not_quorum_mode(ctx: &Context<'_>, name: &str) -> Result<(), Error> {
    if ctx.core.is_quorum_mode() {
        return Err(Error::err(format_args!(
            "DEBUG {name} is not allowed in quorum mode (min-replicas-to-ack)"
        )));
    }
    Ok(())
}

/// DEBUG LOADAOF
fn load_aof(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.is_alone() {
        return Err(Error::err("DEBUG LOADAOF is not allowed in a transaction or a script"));
    }
    check_not_quorum_mode(ctx, "LOADAOF")?;
    ctx.core.defer(Task::LoadAof { client: ctx.client.id });
    Ok(())
}

/// DEBUG STOP-SAVING: makes the background save or rewrite fail. Redis's tests cause this failure
/// by killing the child process. This server has no such process.
fn stop_saving(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.defer(Task::StopSaving);
    ctx.client.reply.ok();
    Ok(())
}

/// DEBUG RELOAD: saves an RDB file and loads it again.
fn reload(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_loaded(ctx)?;
    let mut how = Reload::default();
    let mut options = ctx.cursor(2);
    while options.remaining() > 0 {
        match () {
            () if options.take_word("MERGE") => how.merge = true,
            () if options.take_word("NOFLUSH") => how.noflush = true,
            () if options.take_word("NOSAVE") => how.nosave = true,
            () => {
                let message = "DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.";
                return Err(Error::err(message));
            }
        }
    }

    if how.nosave {
        check_not_quorum_mode(ctx, "RELOAD NOSAVE")?;
    }
    if how.noflush {
        // A standby would keep its newer keys, but return to the position in the file.
        standby::check_writable(ctx.core)?;
    }

    let in_exec = !ctx.is_alone();
    if in_exec {
        // In a transaction, OK is sent at once to keep the order of replies. A failure is only
        // logged.
        ctx.client.reply.ok();
    }
    let client = (!in_exec).then_some(ctx.client.id);
    ctx.core.defer(Task::Reload { client, how });
    Ok(())
}

/// DEBUG REPLICATE command [argument ...]. Only the replicas run the command.
fn replicate(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_not_quorum_mode(ctx, "REPLICATE")?;
    if ctx.core.must_match_log() {
        return Err(Error::err("DEBUG REPLICATE is not allowed while the change feed is on"));
    }
    ctx.propagate_to_replicas(2);
    ctx.client.reply.ok();
    Ok(())
}

fn leak(ctx: &mut Context<'_>) -> Result<(), Error> {
    Box::leak(ctx.args.at(2).to_vec().into_boxed_slice());
    ctx.client.reply.ok();
    Ok(())
}

fn log_line(ctx: &mut Context<'_>) -> Result<(), Error> {
    log::warn!("DEBUG LOG: {}", String::from_utf8_lossy(ctx.args.at(2)));
    ctx.client.reply.ok();
    Ok(())
}

fn sleep(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Text that is not a number means 0 seconds.
    let text = std::str::from_utf8(ctx.args.at(2)).unwrap_or_default();
    let seconds = text.trim_start().parse::<f64>().unwrap_or(0.0);
    if let Ok(duration) = Duration::try_from_secs_f64(seconds) {
        clock::sleep(duration);
    }
    ctx.client.reply.ok();
    Ok(())
}

/// POPULATE count [prefix] [size]
fn populate(ctx: &mut Context<'_>) -> Result<(), Error> {
    check_loaded(ctx)?;
    standby::check_writable(ctx.core)?;
    let count = parse_positive(ctx.args.at(2))?;
    let prefix = ctx.args.get(3).unwrap_or(b"key");
    let size = ctx.args.get(4).map_or(Ok(0), parse_positive)?;
    if size > ctx.core.config.proto_max_bulk_len as u64 {
        return Err(Error::StringTooLong);
    }

    let db = ctx.client.db;
    // As in Redis, the keys are normally not propagated. If writes need the acknowledgement of
    // replicas (`min-replicas-to-ack`), or with a change feed, each one is propagated as a SET.
    let is_logged = ctx.core.quorum().is_required() || ctx.core.must_match_log();
    let is_frozen = matches!(ctx.core.keyspace.expire_mode(), ExpireMode::Await | ExpireMode::Hide);
    if is_logged && is_frozen {
        return Err(Error::Custom("READONLY This node may not change its data now.".into()));
    }

    ctx.core.replication.note_own_change();
    // The keys may fall into any slot, even a hidden one.
    change_feed::lineage::forget_hidden(ctx.core);
    let mut name = Vec::new();
    let mut value = Vec::new();
    for index in 0..count {
        name.clear();
        name.extend_from_slice(prefix);
        name.extend_from_slice(format!(":{index}").as_bytes());
        value.clear();
        value.extend_from_slice(format!("value:{index}").as_bytes());
        if size > 0 {
            value.resize(size as usize, 0);
        }

        let keyspace = &mut ctx.core.keyspace;
        let key = keyspace.key(&name);
        if keyspace.lookup_read_with(db, &key, Lookup::all()).is_none() {
            // The key may still be stored although it has expired.
            keyspace.remove(db, &key, storage::keyspace::FreeMode::Now);
            keyspace.insert(db, &key, NewValue::from_bytes(&value), None);
            if is_logged {
                ctx.propagate(&[b"SET", &name, &value]);
            }
        }
    }

    ctx.client.reply.ok();
    Ok(())
}

/// Matches random patterns with random texts, to test that matching always ends.
fn stringmatch_test(ctx: &mut Context<'_>) -> Result<(), Error> {
    const ROUNDS: usize = 100_000;
    const ALPHABET: &[u8] = b"ab*?[]^-\\\0\xff";
    let rng = &mut ctx.core.rng;
    let mut random = || {
        let length = rng.below(32);
        let bytes = (0..length).map(|_| ALPHABET[rng.below(ALPHABET.len() as u64) as usize]);
        bytes.collect::<Vec<u8>>()
    };

    let mut matched = 0usize;
    for _ in 0..ROUNDS {
        let pattern = random();
        let text = random();
        matched += usize::from(glob::matches(&pattern, &text));
    }
    log::debug!("{matched} of {ROUNDS} random patterns matched");
    ctx.client.reply.simple("Apparently Redis did not crash: test passed");
    Ok(())
}

fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("DEBUG", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "AOF-FLUSH-SLEEP <microsec>",
    "    Server will sleep before flushing the AOF, this is used for testing.",
    "ASSERT",
    "    Crash by assertion failed.",
    "CONFIG-REWRITE-FORCE-ALL",
    "    Like CONFIG REWRITE but writes all configuration options, including",
    "    keywords not listed in original configuration file or default values.",
    "CRASH-AND-RECOVER [<milliseconds>]",
    "    Hard crash and restart after a <milliseconds> delay (default 0).",
    "DIGEST",
    "    Output a hex signature representing the current DB content.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Output a hex signature of the values of all the specified keys.",
    "ERROR <string>",
    "    Return a Redis protocol error with <string> as message. Useful for clients",
    "    unit tests to simulate Redis errors.",
    "LEAK <string>",
    "    Create a memory leak of the input string.",
    "LOADAOF",
    "    Flush the AOF buffers on disk and reload the AOF in memory.",
    "LOG <message>",
    "    Write <message> to the server log.",
    "HTSTATS <dbid> [full]",
    "    Return hash table statistics of the specified Redis database.",
    "HTSTATS-KEY <key> [full]",
    "    Like HTSTATS but for the hash table stored at <key>'s value.",
    "MALLCTL <key> [<val>]",
    "    Get or set a malloc tuning integer.",
    "MALLCTL-STR <key> [<val>]",
    "    Get or set a malloc tuning string.",
    "OBJECT <key>",
    "    Show low level info about `key` and associated value.",
    "DROP-CLUSTER-PACKET-FILTER <packet-type>",
    "    Drop all packets that match the filtered type. Set to -1 allow all packets.",
    "    The type -2 drops every packet.",
    "CLOSE-CLUSTER-LINK-ON-PACKET-DROP <0|1>",
    "    With 1, a dropped packet also closes its link.",
    "DISABLE-CLUSTER-RANDOM-PING <0|1>",
    "    With 1, this node pings other nodes only when they are silent.",
    "DISABLE-CLUSTER-RECONNECTION <0|1>",
    "    With 1, this node opens no links to other nodes.",
    "OOM",
    "    Crash the server simulating an out-of-memory error.",
    "PANIC",
    "    Crash the server simulating a panic.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Create <count> string keys named key:<num>. If <prefix> is specified then",
    "    it is used instead of the 'key' prefix. Replicas get them only with",
    "    min-replicas-to-ack. Cluster slots are not respected so keys not belonging",
    "    to the current node can be created in cluster mode.",
    "PROTOCOL <type>",
    "    Reply with a test value of the specified type. <type> can be: string,",
    "    integer, double, bignum, null, array, set, map, attrib, push, verbatim,",
    "    true, false.",
    "RELOAD [option ...]",
    "    Save the RDB on disk and reload it back to memory. Valid <option> values:",
    "    * MERGE: conflicting keys will be loaded from RDB.",
    "    * NOFLUSH: the existing database will not be removed before load, but",
    "      conflicting keys will generate an exception and kill the server.",
    "    * NOSAVE: the database will be loaded from an existing RDB file.",
    "    Examples:",
    "    * DEBUG RELOAD: verify that the server is able to persist, flush and reload",
    "      the database.",
    "    * DEBUG RELOAD NOSAVE: replace the current database with the contents of an",
    "      existing RDB file.",
    "    * DEBUG RELOAD NOSAVE NOFLUSH MERGE: add the contents of an existing RDB",
    "      file to the database.",
    "REPLICATE <command> [<argument> ...]",
    "    Send a command to the replicas without running it here. Data may diverge.",
    "RESTART [<milliseconds>]",
    "    Graceful restart: save config, db, restart after a <milliseconds> delay (default 0).",
    "SDSLEN <key>",
    "    Show low level SDS string info representing `key` and value.",
    "SEGFAULT",
    "    Crash the server with sigsegv.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Setting it to 0 disables expiring keys in background when they are not",
    "    accessed (otherwise the Redis behavior). Setting it to 1 reenables back the",
    "    default.",
    "QUICKLIST-PACKED-THRESHOLD <size>",
    "    Sets the threshold for elements to be inserted as plain vs packed nodes",
    "    Default value is 1GB, allows values up to 4GB. Setting to 0 restores to default.",
    "SET-SKIP-CHECKSUM-VALIDATION <0|1>",
    "    Enables or disables checksum checks for RDB files and RESTORE's payload.",
    "SLEEP <seconds>",
    "    Stop the server for <seconds>. Decimals allowed.",
    "STRINGMATCH-TEST",
    "    Run a fuzz tester against the stringmatchlen() function.",
    "STRUCTSIZE",
    "    Return the size of different Redis core C structures.",
    "LISTPACK <key>",
    "    Show low level info about the listpack encoding of <key>.",
    "QUICKLIST <key> [<0|1>]",
    "    Show low level info about the quicklist encoding of <key>.",
    "    The optional argument (0 by default) sets the level of detail",
    "CLIENT-EVICTION",
    "    Show low level client eviction pools info (maxmemory-clients).",
    "SLOTMIGRATION (PREVENT-PAUSE|PREVENT-FAILOVER) <0|1>",
    "    Make atomic slot migrations wait before this step.",
    "PAUSE-CRON <0|1>",
    "    Stop periodic cron job processing.",
    "REPLYBUFFER PEAK-RESET-TIME <NEVER||RESET|time>",
    "    Sets the time (in milliseconds) to wait between client reply buffer peak resets.",
    "    In case NEVER is provided the last observed peak will never be reset",
    "    In case RESET is provided the peak reset time will be restored to the default value",
    "REPLYBUFFER RESIZING <0|1>",
    "    Enable or disable the reply buffer resize cron job",
    "CLUSTERLINK KILL <to|from|all> <node-id>",
    "    Kills the link based on the direction to/from (both) with the provided node.",
];

pub const COMMANDS: &[Command] = &[Command::new("debug", -2, debug)
    .audited(Audit::showing(|_, index| index == 1))
    .summary("Container of commands for tests and debugging.")
    .since("1.0.0", Group::Server)
    .complexity("Depends on the subcommand")
    .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, PROTECTED, CHANGES_OTHER_KEYS])
    .internal()];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switches_are_parsed_like_atoi() {
        for on in ["1", "-1", " 5x", "007", "+2"] {
            assert!(is_nonzero(on.as_bytes()), "{on}");
        }
        for off in ["", "0", "x1", "-0", "yes", "00"] {
            assert!(!is_nonzero(off.as_bytes()), "{off}");
        }
    }
}
