//! EVAL, EVALSHA and SCRIPT.
//!
//! The Lua engine is taken out of the node's state while it compiles or runs a script, and put back
//! afterwards, so that the script can borrow the node to run commands.

use base::resp::Error;
use base::slots::Slot;
use base::text::error_text;
use clients::client::DebugMode;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use engine::dispatch::execute::show_to_monitors;
use engine::dispatch::scripts::{self, ScriptJob, debugging};
use scripting::digest::{self, ScriptSha};
use scripting::{Engine, ScriptArgs};

/// Checks and returns the number of keys. `number` is the parsed argument at index 2.
pub(super) fn key_count(ctx: &Context<'_>, number: i64) -> Result<usize, Error> {
    match usize::try_from(number) {
        Err(_) => Err(Error::err("Number of keys can't be negative")),
        Ok(count) if count > ctx.args.len() - 3 => {
            Err(Error::err("Number of keys can't be greater than number of args"))
        }
        Ok(count) => Ok(count),
    }
}

/// Returns the slot of the declared keys. Returns `None` if there are no keys or no cluster.
pub(super) fn slot_of(ctx: &Context<'_>, keys: usize) -> Option<Slot> {
    let routed = keys > 0 && ctx.core.config.cluster_enabled;
    routed.then(|| ctx.core.keyspace.sharding().slot_of(ctx.client.db, ctx.args.at(3)))
}

/// Shows the script to MONITOR clients. They must see the script before its commands.
pub(super) fn show(ctx: &mut Context<'_>) {
    if ctx.core.clients.has_monitors() {
        show_to_monitors(ctx.core, ctx.client, ctx.unit, ctx.args);
    }
}

/// EVAL script numkeys [key …] [arg …]
fn eval(ctx: &mut Context<'_>) -> Result<(), Error> {
    evaluate(ctx, false, false)
}

/// EVAL_RO script numkeys [key …] [arg …]
fn eval_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    evaluate(ctx, false, true)
}

/// EVALSHA sha1 numkeys [key …] [arg …]
fn evalsha(ctx: &mut Context<'_>) -> Result<(), Error> {
    evaluate(ctx, true, false)
}

/// EVALSHA_RO sha1 numkeys [key …] [arg …]
fn evalsha_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    evaluate(ctx, true, true)
}

/// Runs EVAL or one of its variants. `by_name` is true if the first argument is a SHA-1.
fn evaluate(ctx: &mut Context<'_>, by_name: bool, read_only: bool) -> Result<(), Error> {
    show(ctx);
    let named =
        if by_name { Some(digest::parse(ctx.args.at(1)).ok_or(Error::NoScript)?) } else { None };
    let keys = key_count(ctx, base::resp::cursor::parse_i64(ctx.args.at(2))?)?;

    if let Some(mode) = ctx.client.debug_mode {
        if by_name {
            return Err(Error::err("Please use EVAL instead of EVALSHA for debugging"));
        }
        let call = debugging::DebuggedCall { keys, slot: slot_of(ctx, keys), read_only };
        return debugging::run(ctx, mode, call);
    }

    let mut engine = ctx.core.scripts.take_engine().map_err(Error::err)?;
    engine.limit_memory(scripts::memory_limits(ctx));
    let outcome = run(ctx, &mut engine, named, keys, read_only);
    ctx.core.scripts.put_engine(engine);
    outcome
}

/// Runs the cached script `named`, or the script text in the request if `named` is `None`.
fn run(
    ctx: &mut Context<'_>,
    engine: &mut Engine,
    named: Option<ScriptSha>,
    keys: usize,
    read_only: bool,
) -> Result<(), Error> {
    let script_index = match named {
        Some(name) => engine.index_of(&name).ok_or(Error::NoScript)?,
        None => engine.define(ctx.args.at(1)).map_err(Error::err)?,
    };

    let script = engine.script(script_index);
    let slot = slot_of(ctx, keys);
    let job = ScriptJob { name: &script.name, flags: script.flags, read_only, is_eval: true, slot };
    let args = ScriptArgs { args: ctx.args, first: 3, keys };
    scripts::run(ctx, job, |host, reply| engine.run(script_index, args, host, reply))
}

/// SCRIPT LOAD script
fn load(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut engine = ctx.core.scripts.take_engine().map_err(Error::err)?;
    engine.limit_memory(scripts::memory_limits(ctx));
    let outcome = engine.load(ctx.args.at(2)).map(|script_index| engine.script(script_index).name);
    ctx.core.scripts.put_engine(engine);
    ctx.client.reply.bulk(&outcome.map_err(Error::err)?);
    Ok(())
}

/// SCRIPT EXISTS sha1 [sha1 …]
fn exists(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.array(ctx.args.len() - 2);
    for name in ctx.args.iter_from(2) {
        let found =
            digest::parse(name).is_some_and(|name| ctx.core.scripts.script(&name).is_some());
        ctx.client.reply.int(i64::from(found));
    }
    Ok(())
}

/// SCRIPT FLUSH [ASYNC | SYNC]
fn flush(ctx: &mut Context<'_>) -> Result<(), Error> {
    let how = ctx.args.get(2);
    let known = how.is_none_or(|word| {
        word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async")
    });
    if !known || ctx.args.len() > 3 {
        return Err(Error::err("SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    ctx.core.scripts.flush_scripts();
    ctx.client.reply.ok();
    Ok(())
}

/// SCRIPT KILL
fn kill(ctx: &mut Context<'_>) -> Result<(), Error> {
    scripts::kill(ctx.core, true)?;
    ctx.client.reply.ok();
    Ok(())
}

/// SCRIPT SHOW sha1
fn show_text(ctx: &mut Context<'_>) -> Result<(), Error> {
    let script = digest::parse(ctx.args.at(2)).and_then(|name| ctx.core.scripts.script(&name));
    let script = script.ok_or_else(|| Error::Custom("NOSCRIPT No matching script.".into()))?;
    ctx.client.reply.bulk(&script.text);
    Ok(())
}

/// SCRIPT DEBUG YES | SYNC | NO [engine]
fn debug(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 4 {
        return Err(Error::WrongArity("script|debug".into()));
    }
    if !debugging::may_begin(ctx) {
        return Err(Error::err("SCRIPT DEBUG must be called outside a pipeline"));
    }
    if let Some(engine) = ctx.args.get(3).filter(|name| !name.eq_ignore_ascii_case(b"lua")) {
        let name = error_text(&engine[..engine.len().min(128)]);
        let message = format!("No scripting engine found with name '{name}' to enable debug");
        return Err(Error::err(message));
    }

    ctx.client.debug_mode = match ctx.args.at(2).to_ascii_lowercase().as_slice() {
        b"no" => None,
        b"yes" => Some(DebugMode::Overlay),
        b"sync" => Some(DebugMode::Sync),
        _ => return Err(Error::err("Use SCRIPT DEBUG YES/SYNC/NO")),
    };
    ctx.client.reply.ok();
    Ok(())
}

/// SCRIPT HELP
fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "SCRIPT",
        &[
            "DEBUG (YES|SYNC|NO) [<engine>]",
            "    Debug the next EVAL of this connection. With YES, its changes do not stay.",
            "EXISTS <sha1> [<sha1> ...]",
            "    Return which scripts are cached.",
            "FLUSH [ASYNC|SYNC]",
            "    Delete all cached scripts.",
            "KILL",
            "    Kill the running script.",
            "LOAD <script>",
            "    Cache a script without running it.",
            "SHOW <sha1>",
            "    Return the text of a cached script.",
        ],
    );
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("eval", -3, eval)
        .summary("Runs a script.")
        .syntax("script numkeys [key]... [arg]...")
        .since("2.6.0", Group::Scripting)
        .complexity("Depends on the script")
        .flags(&[NOSCRIPT, STALE, SKIP_MONITOR, MAY_REPLICATE, NO_MANDATORY_KEYS, RUNS_TEXT])
        .categories(&[SCRIPTING])
        .keys(&[KeySpec::counted(2, &[RW, ACCESS, UPDATE]).note(ANY_USE)]),
    Command::new("eval_ro", -3, eval_ro)
        .summary("Runs a read-only script.")
        .syntax("script numkeys [key]... [arg]...")
        .since("7.0.0", Group::Scripting)
        .complexity("Depends on the script")
        .flags(&[READONLY, NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, RUNS_TEXT])
        .categories(&[SCRIPTING])
        .keys(&[KeySpec::counted(2, &[RO, ACCESS]).note(ANY_READ)]),
    Command::new("evalsha", -3, evalsha)
        .summary("Runs a cached script by its SHA-1.")
        .syntax("sha1 numkeys [key]... [arg]...")
        .since("2.6.0", Group::Scripting)
        .complexity("Depends on the script")
        .flags(&[NOSCRIPT, STALE, SKIP_MONITOR, MAY_REPLICATE, NO_MANDATORY_KEYS, RUNS_NAMED])
        .categories(&[SCRIPTING])
        .keys(&[KeySpec::counted(2, &[RW, ACCESS, UPDATE])]),
    Command::new("evalsha_ro", -3, evalsha_ro)
        .summary("Runs a cached read-only script by its SHA-1.")
        .syntax("sha1 numkeys [key]... [arg]...")
        .since("7.0.0", Group::Scripting)
        .complexity("Depends on the script")
        .flags(&[READONLY, NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, RUNS_NAMED])
        .categories(&[SCRIPTING])
        .keys(&[KeySpec::counted(2, &[RO, ACCESS])]),
    Command::container("script", SCRIPT)
        .summary("Manages cached scripts.")
        .since("2.6.0", Group::Scripting),
];

const ANY_USE: &str = "A script may access its keys in any way.";
const ANY_READ: &str = "A script may read its keys in any way.";

const SCRIPT: &[Command] = &[
    Command::new("script|debug", -3, debug)
        .summary("Turns the Lua debugger on or off for this connection.")
        .syntax("<YES | SYNC | NO>:mode [engine@9.1.0]")
        .since("3.2.0", Group::Scripting)
        .policy(Policy::Refused)
        .complexity("O(1)")
        .flags(&[NOSCRIPT])
        .categories(&[SCRIPTING]),
    Command::new("script|exists", -3, exists)
        .summary("Returns which scripts are cached.")
        .syntax("sha1...")
        .since("2.6.0", Group::Scripting)
        .complexity("O(N) for N given scripts")
        .flags(&[NOSCRIPT])
        .categories(&[SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"]),
    Command::new("script|flush", -2, flush)
        .audited(Audit::ALL)
        .summary("Deletes all cached scripts.")
        .syntax("[ASYNC | SYNC]:flush-type@6.2.0")
        .since("2.6.0", Group::Scripting)
        .policy(Policy::Everywhere(NodeSet::Running, Merge::AllSucceeded))
        .complexity("O(N) for N cached scripts")
        .flags(&[NOSCRIPT])
        .categories(&[SCRIPTING])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("script|help", 2, help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Scripting)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[SCRIPTING]),
    Command::new("script|kill", 2, kill)
        .audited(Audit::ALL)
        .summary("Stops the running script, unless it has changed data.")
        .since("2.6.0", Group::Scripting)
        .policy(Policy::AllPrimaries(Merge::OneSucceeded))
        .complexity("O(1)")
        .flags(&[NOSCRIPT, ALLOW_BUSY])
        .categories(&[SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Command::new("script|load", 3, load)
        .summary("Caches a script.")
        .syntax("script")
        .since("2.6.0", Group::Scripting)
        .policy(Policy::LoadsScript)
        .complexity("O(N) for N bytes of the script")
        .flags(&[NOSCRIPT, STALE])
        .categories(&[SCRIPTING])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    Command::new("script|show", 3, show_text)
        .summary("Returns the text of a cached script.")
        .syntax("sha1")
        .since("8.0.0", Group::Scripting)
        .complexity("O(N) for N bytes of the script")
        .flags(&[NOSCRIPT, STALE])
        .categories(&[SCRIPTING]),
];
