//! The `redis` table (also available as `server`) and the `os` table that scripts see.
//!
//! The functions here reach the node only through the script's `Host`. Like all library functions,
//! they report CPU work with `spend`, so that the script stays killable, and ask for memory with
//! `admit`, so that it stays within its limit.

use std::cell::RefCell;
use std::rc::Rc;

use base::io::clock;
use base::resp::{self, Output};
use mlua::{Lua, Table};
use storage::log::Targets;

use super::arguments::Arguments;
use super::engine::{EngineKind, RedisVersion};
use super::from_reply::read_reply;
use super::host::with_host;
use super::raise::{self, Raised, error_line};
use super::stack::{self, Args, Results, StackValue};
use super::{debugger, digest};

/// The levels of `redis.log`, lowest first.
const LOG_LEVELS: &[(&str, log::Level)] = &[
    ("LOG_DEBUG", log::Level::Trace),
    ("LOG_VERBOSE", log::Level::Debug),
    ("LOG_NOTICE", log::Level::Info),
    ("LOG_WARNING", log::Level::Warn),
];

/// The arguments of `redis.set_repl`, as bits.
const REPLICATION: &[(&str, i64)] =
    &[("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

type Outcome = Result<(), Raised>;
/// The request and reply buffers that `redis.call`, `redis.pcall` and `redis.acl_check_cmd` share.
type SharedArguments = Rc<RefCell<Arguments>>;

/// Creates the `redis` table.
pub(super) fn redis_table(
    lua: &Lua,
    kind: EngineKind,
    version: RedisVersion,
) -> mlua::Result<Table> {
    let arguments = SharedArguments::default();
    let table = lua.create_table()?;
    add_log(lua, &table)?;
    add_version(&table, version)?;
    add_commands(lua, &table, &arguments)?;

    table.raw_set("sha1hex", stack::function(lua, sha1hex)?)?;
    table.raw_set("error_reply", stack::function(lua, error_reply)?)?;
    table.raw_set("status_reply", stack::function(lua, status_reply)?)?;
    table.raw_set("setresp", stack::function(lua, setresp)?)?;
    table.raw_set("set_repl", stack::function(lua, set_repl)?)?;
    for &(name, bits) in REPLICATION {
        table.raw_set(name, bits)?;
    }

    if kind == EngineKind::Scripts {
        table.raw_set("breakpoint", stack::function(lua, debugger::breakpoint)?)?;
        table.raw_set("debug", stack::function(lua, debugger::debug)?)?;
        // A no-op kept for old scripts: only the effects of scripts are ever replicated.
        let always = |_: Args<'_>, results: &mut Results<'_>| {
            results.boolean(true);
            Ok(())
        };
        table.raw_set("replicate_commands", stack::function(lua, always)?)?;
    }
    Ok(table)
}

/// Creates the `os` table. Its only function is `clock`, which returns the CPU time of the process
/// in seconds.
pub(super) fn os_table(lua: &Lua) -> mlua::Result<Table> {
    let seconds = stack::function(lua, |_, results| {
        results.number(clock::cpu_time_us() as f64 / 1e6);
        Ok(())
    })?;
    let table = lua.create_table()?;
    table.raw_set("clock", seconds)?;
    Ok(table)
}

/// Adds `redis.log` and the constants for its levels.
pub(super) fn add_log(lua: &Lua, table: &Table) -> mlua::Result<()> {
    for (level, (name, _)) in LOG_LEVELS.iter().enumerate() {
        table.raw_set(*name, level)?;
    }
    table.raw_set("log", stack::function(lua, log_line)?)
}

/// Adds the server name and the Redis version that scripts see.
pub(super) fn add_version(table: &Table, version: RedisVersion) -> mlua::Result<()> {
    table.raw_set("SERVER_NAME", "redis-rust")?;
    table.raw_set("REDIS_VERSION", version.to_string())?;
    table.raw_set("REDIS_VERSION_NUM", version.number())
}

/// Adds `redis.call`, `redis.pcall` and `redis.acl_check_cmd`.
fn add_commands(lua: &Lua, table: &Table, arguments: &SharedArguments) -> mlua::Result<()> {
    let shared = arguments.clone();
    let call = stack::function(lua, move |args, results| command(args, results, &shared));

    let shared = arguments.clone();
    // `redis.pcall` returns an error table that `redis.call` would raise. Other errors, such as the
    // memory limit, are still raised.
    let pcall = stack::function(lua, move |args, results| {
        command(args, results, &shared).or_else(|raised| match &*raised.0 {
            raise::RaisedKind::Table { line, counted } => {
                results.error_table(line, *counted);
                Ok(())
            }
            _ => Err(raised),
        })
    });

    let shared = arguments.clone();
    let check = stack::function(lua, move |args, results| {
        let allowed = with_request(args, results, &shared, |_, request, _| {
            with_host(|host| host.may_run(request))
        })?;
        let unknown = || Raised::redis("Invalid command passed to redis.acl_check_cmd()");
        results.boolean(allowed.ok_or_else(unknown)?);
        Ok(())
    });

    table.raw_set("call", call?)?;
    table.raw_set("pcall", pcall?)?;
    table.raw_set("acl_check_cmd", check?)
}

/// Runs a command and pushes its reply. An error reply is returned as an error.
fn command(args: Args<'_>, results: &mut Results<'_>, arguments: &RefCell<Arguments>) -> Outcome {
    with_request(args, results, arguments, |results, request, reply| {
        // The host is released before the reply is converted, so that the script stays killable.
        Some(match with_host(|host| host.call(request, reply))? {
            Ok(()) => push_reply(results, reply),
            Err(message) => Err(Raised::table(error_line(message.as_bytes()), true)),
        })
    })?
}

/// Pushes a reply as a Lua value. An error reply is returned as an error instead.
fn push_reply(results: &mut Results<'_>, reply: &Output) -> Outcome {
    let first = reply.chunk(0).unwrap_or_default();
    if let Some(line) = first.strip_prefix(b"-") {
        let line = line.strip_suffix(b"\r\n").unwrap_or(line).to_vec();
        return Err(Raised::table(line, true));
    }
    read_reply(results, reply);
    Ok(())
}

/// Converts the arguments of a Lua call to a request, passes it to `handle`, and then frees long
/// arguments. `handle` returns `None` if no script is running.
fn with_request<T>(
    args: Args<'_>,
    results: &mut Results<'_>,
    arguments: &RefCell<Arguments>,
    handle: impl FnOnce(&mut Results<'_>, resp::Args<'_>, &mut Output) -> Option<T>,
) -> Result<T, Raised> {
    let mut request = arguments.try_borrow_mut().map_err(|_| recursion_error())?;
    let result = request.fill(&results.walk(), args).map(|()| {
        let (request, reply) = request.parts();
        handle(results, request, reply)
    });
    request.release();
    result?.ok_or_else(recursion_error)
}

/// The error of `redis.call` if no script runs, or if another command of the script is running.
fn recursion_error() -> Raised {
    Raised::redis("redis.call/pcall can only be called inside a script, and not by itself")
}

fn sha1hex(args: Args<'_>, results: &mut Results<'_>) -> Outcome {
    if args.len() != 1 {
        return Err(Raised::redis("wrong number of arguments"));
    }

    let text = args.get(1).to_bytes().unwrap_or_default();
    results.walk().spend(text.len() / 16)?;
    results.text(&digest::name_of(&text));
    Ok(())
}

/// Returns the argument if it is a string and there are no others.
fn one_string(args: Args<'_>) -> Option<&[u8]> {
    match args.get(1) {
        StackValue::Text(text) if args.len() == 1 => Some(text),
        _ => None,
    }
}

/// Pushes the error for wrong arguments. Used by functions that return errors instead of raising
/// them.
fn wrong_arguments(results: &mut Results<'_>) {
    results.error_table(b"ERR wrong number or type of arguments", false);
}

fn error_reply(args: Args<'_>, results: &mut Results<'_>) -> Outcome {
    match one_string(args) {
        Some(text) => {
            results.walk().admit(4 * text.len())?;
            let message = text.strip_prefix(b"-").unwrap_or(text);
            results.error_table(&error_line(&[b"-", message].concat()), false);
        }
        None => wrong_arguments(results),
    }
    Ok(())
}

fn status_reply(args: Args<'_>, results: &mut Results<'_>) -> Outcome {
    match one_string(args) {
        Some(text) => {
            results.table(0, 1);
            results.text(text);
            results.put_field("ok");
        }
        None => wrong_arguments(results),
    }
    Ok(())
}

fn setresp(args: Args<'_>, _: &mut Results<'_>) -> Outcome {
    if args.len() != 1 {
        return Err(Raised::redis("redis.setresp() requires one argument."));
    }

    let version = args.to_number(1).unwrap_or(0.0) as i64;
    if version != 2 && version != 3 {
        return Err(Raised::redis("RESP version must be 2 or 3."));
    }
    with_host(|host| host.set_resp3(version == 3)).ok_or_else(recursion_error)
}

fn set_repl(args: Args<'_>, _: &mut Results<'_>) -> Outcome {
    if args.len() != 1 {
        return Err(Raised::redis("redis.set_repl() requires one argument."));
    }

    let bits = args.to_number(1).unwrap_or(0.0) as i64;
    let Some(targets) = u8::try_from(bits).ok().and_then(Targets::from_bits) else {
        let message =
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        return Err(Raised::redis(message));
    };
    with_host(|host| host.set_targets(targets)).ok_or_else(recursion_error)
}

fn log_line(args: Args<'_>, results: &mut Results<'_>) -> Outcome {
    if args.len() < 2 {
        return Err(Raised::redis("redis.log() requires two arguments or more."));
    }
    let Some(level) = args.to_number(1) else {
        return Err(Raised::redis("First argument must be a number (log level)."));
    };
    let level = usize::try_from(level as i64).ok().and_then(|level| LOG_LEVELS.get(level));
    let Some(&(_, level)) = level else { return Err(Raised::redis("Invalid debug level.")) };

    if log::log_enabled!(level) {
        let words: Vec<_> = args.iter().skip(1).filter_map(StackValue::to_bytes).collect();
        // The line is copied on its way to the log, and invalid UTF-8 makes it longer.
        results.walk().admit(words.iter().map(|word| 8 * word.len()).sum())?;
        log::log!(level, "{}", String::from_utf8_lossy(&words.join(&b' ')));
    }
    Ok(())
}
