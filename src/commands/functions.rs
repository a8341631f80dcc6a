//! FUNCTION, FCALL and FCALL_RO.
//!
//! The libraries are taken out of the node's state while their Lua code runs, and put back
//! afterwards, so that the code can borrow the node to run commands.
//!
//! In proxy mode, where a cluster acts as one server, libraries are the same on all nodes. A
//! command then only tries its change locally, and `sharing::run` applies it on every node.

use base::glob;
use base::numbers::parse_i64;
use base::resp::Error;
use cluster::shared::{ItemKind, ItemText, ItemValue};
use engine::core::value_limits;
use engine::dispatch::declare::*;
use engine::dispatch::scripts::{self, ScriptJob};
use engine::dispatch::sharing::{self, ItemValues};
use engine::dispatch::{Context, proxy};
use scripting::ScriptArgs;
use scripting::libraries::{Function, Libraries, Library, RestorePolicy, name_of};
use storage::rdb::WriteOptions;
use storage::rdb::dump::{self, BadFooter};
use storage::rdb::library::{self, InvalidLibraries};

use super::scripting::{key_count, show, slot_of};
use super::strings::string_bytes_max;

const NOT_FOUND: &str = "Library not found";

/// FCALL function numkeys [key …] [arg …]
fn fcall(ctx: &mut Context<'_>) -> Result<(), Error> {
    call(ctx, false)
}

/// FCALL_RO function numkeys [key …] [arg …]
fn fcall_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    call(ctx, true)
}

/// Runs FCALL or FCALL_RO.
fn call(ctx: &mut Context<'_>, read_only: bool) -> Result<(), Error> {
    show(ctx);
    if ctx.core.scripts.function_flags(ctx.args.at(1)).is_none() {
        return Err(Error::err("Function not found"));
    }
    let number = parse_i64(ctx.args.at(2));
    let keys = key_count(ctx, number.ok_or_else(|| Error::err("Bad number of keys provided"))?)?;

    let libraries = ctx.core.scripts.take_libraries().map_err(Error::err)?;
    libraries.limit_memory(scripts::memory_limits(ctx));
    let outcome = run(ctx, &libraries, keys, read_only);
    ctx.core.scripts.put_libraries(libraries);
    outcome
}

/// Calls the function that the request names. `keys` is the number of key arguments.
fn run(
    ctx: &mut Context<'_>,
    libraries: &Libraries,
    keys: usize,
    read_only: bool,
) -> Result<(), Error> {
    let found = libraries.function(ctx.args.at(1));
    let (name, function) = found.ok_or_else(|| Error::err("Function not found"))?;
    let slot = slot_of(ctx, keys);
    let job = ScriptJob { name, flags: function.flags, read_only, is_eval: false, slot };
    let given = ScriptArgs { args: ctx.args, first: 3, keys };
    scripts::run(ctx, job, |host, reply| libraries.call(function, given, host, reply))
}

/// Lends the libraries to `work`, under the memory limit for scripts.
fn with_libraries<T>(
    ctx: &mut Context<'_>,
    work: impl FnOnce(&mut Libraries) -> Result<T, String>,
) -> Result<T, Error> {
    let mut libraries = ctx.core.scripts.take_libraries().map_err(Error::err)?;
    libraries.limit_memory(scripts::memory_limits(ctx));
    let outcome = work(&mut libraries);
    ctx.core.scripts.put_libraries(libraries);
    outcome.map_err(Error::err)
}

/// Like [`with_libraries`], and records a change if `change` succeeds.
fn change<T>(
    ctx: &mut Context<'_>,
    change: impl FnOnce(&mut Libraries) -> Result<T, String>,
) -> Result<T, Error> {
    let changed = with_libraries(ctx, change)?;
    note_change(ctx);
    Ok(changed)
}

/// Counts a change of the libraries, so that the command is propagated. A replayed change is also
/// checked against the cluster-wide libraries, because its origin may have been missing some.
fn note_change(ctx: &mut Context<'_>) {
    ctx.core.keyspace.dirty += 1;
    if ctx.client.replays() {
        ctx.core.schedule_library_check();
    }
}

/// Runs FUNCTION RESTORE or FLUSH for the whole cluster.
fn share_all(
    ctx: &mut Context<'_>,
    texts: Vec<Vec<u8>>,
    policy: RestorePolicy,
) -> Result<(), Error> {
    sharing::run(ctx, |ctx, reply| {
        with_libraries(ctx, |libraries| {
            libraries.try_out(|libraries| libraries.restore(&texts, policy, true))
        })?;
        let mut values = ItemValues::new();
        if policy == RestorePolicy::Flush {
            values.extend(
                known_names(ctx).map(|name| (ItemKind::Library.name(name), ItemValue::Deleted)),
            );
        }
        for text in texts {
            let name = name_of(&text).map_err(Error::err)?;
            values.insert(ItemKind::Library.name(&name), ItemValue::Set(ItemText(text)));
        }
        reply.ok();
        Ok(values)
    })
}

/// Returns the names of this node's libraries and of the cluster-wide ones, possibly with
/// duplicates.
fn known_names<'c>(ctx: &'c Context<'_>) -> impl Iterator<Item = &'c [u8]> {
    let own = ctx.core.scripts.libraries().into_iter().flat_map(Libraries::iter);
    let items = ctx.core.cluster.iter().flat_map(|cluster| cluster.shared().items().in_force());
    let shared = items.filter_map(|item| item.value.text().and(item.subject(ItemKind::Library)));
    own.map(|(name, _)| name).chain(shared)
}

/// Whether loading a library has a time limit. A library from another node or from the AOF has
/// none, because it was already accepted, perhaps on a faster machine.
fn is_timed(ctx: &Context<'_>) -> bool {
    !ctx.client.replays()
}

/// Refuses libraries until the node has joined its cluster, because a node with `cluster-seeds`
/// joins only while it has no data.
fn check_joined(ctx: &Context<'_>) -> Result<(), Error> {
    let is_new = ctx.core.cluster.as_ref().is_some_and(|cluster| cluster.is_new());
    if is_new && !ctx.client.replays() { Err(Error::ClusterDown) } else { Ok(()) }
}

/// FUNCTION LOAD [REPLACE] function-code
fn load(ctx: &mut Context<'_>) -> Result<(), Error> {
    let last = ctx.args.len() - 1;
    for option in ctx.args.iter_from(2).take(last - 2) {
        if !option.eq_ignore_ascii_case(b"replace") {
            let shown = String::from_utf8_lossy(option);
            return Err(Error::err(format_args!("Unknown option given: {shown}")));
        }
    }

    check_joined(ctx)?;
    let text = ctx.args.at(last);
    let replace = last > 2;
    let timed = is_timed(ctx);
    if sharing::is_wanted(ctx) {
        return sharing::run(ctx, |ctx, reply| {
            let name = with_libraries(ctx, |libraries| {
                libraries.try_out(|libraries| libraries.load(text, replace, timed))
            })?;
            reply.bulk(&name);
            Ok([(ItemKind::Library.name(&name), ItemValue::Set(ItemText(text.to_vec())))].into())
        });
    }

    let name = change(ctx, |libraries| libraries.load(text, replace, timed))?;
    ctx.client.reply.bulk(&name);
    Ok(())
}

/// FUNCTION DELETE library-name
fn delete(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = ctx.args.at(2);
    if sharing::is_wanted(ctx) {
        return sharing::run(ctx, |ctx, reply| {
            if known_names(ctx).all(|known| known != name) {
                return Err(Error::err(NOT_FOUND));
            }
            reply.ok();
            Ok([(ItemKind::Library.name(name), ItemValue::Deleted)].into())
        });
    }

    let mut libraries = ctx.core.scripts.libraries().into_iter().flat_map(Libraries::iter);
    if ctx.client.is_importer() && libraries.all(|(known, _)| known != name) {
        // Another migration source has already sent the same deletion.
        return Ok(());
    }
    drop(libraries);

    change(ctx, |libraries| if libraries.delete(name) { Ok(()) } else { Err(NOT_FOUND.into()) })?;
    ctx.client.reply.ok();
    Ok(())
}

/// FUNCTION FLUSH [ASYNC | SYNC]
fn flush(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(Error::subcommand_syntax("FUNCTION", ctx.args.at(1)));
    }
    let known = ctx.args.get(2).is_none_or(|word| {
        word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async")
    });
    if !known {
        return Err(Error::err("FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }

    if sharing::is_wanted(ctx) {
        return share_all(ctx, Vec::new(), RestorePolicy::Flush);
    }
    ctx.core.scripts.flush_libraries();
    note_change(ctx);
    ctx.client.reply.ok();
    Ok(())
}

/// FUNCTION KILL
fn kill(ctx: &mut Context<'_>) -> Result<(), Error> {
    scripts::kill(ctx.core, false)?;
    ctx.client.reply.ok();
    Ok(())
}

/// FUNCTION DUMP
fn dump_all(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = WriteOptions { compress: ctx.core.config.rdbcompression };
    let texts = ctx.core.scripts.library_texts();
    let mut payload = Vec::new();
    dump::write_libraries(&mut payload, texts.into_iter(), options);
    ctx.client.reply.bulk(&payload);
    Ok(())
}

/// FUNCTION RESTORE serialized-value [FLUSH | APPEND | REPLACE]
fn restore(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 4 {
        return Err(Error::subcommand_syntax("FUNCTION", ctx.args.at(1)));
    }

    let policy = match ctx.args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"append") => RestorePolicy::Append,
        Some(b"replace") => RestorePolicy::Replace,
        Some(b"flush") => RestorePolicy::Flush,
        Some(_) => {
            return Err(Error::err(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };

    check_joined(ctx)?;
    let limits = value_limits::of_reading(ctx.core, string_bytes_max(ctx), true);
    let (body, limits) = dump::open(ctx.args.at(2), ctx.core.debug.payload_checksum, limits)
        .map_err(|BadFooter| Error::err("DUMP payload version or checksum are wrong"))?;
    let texts = library::read_all(body, limits).map_err(|invalid| {
        Error::err(match invalid {
            InvalidLibraries::PreGa => "Pre-GA function format not supported",
            InvalidLibraries::OtherType => "given type is not a function",
            InvalidLibraries::Text => "Failed loading library code",
        })
    })?;

    if sharing::is_wanted(ctx) {
        return share_all(ctx, texts, policy);
    }

    let timed = is_timed(ctx);
    change(ctx, |libraries| libraries.restore(&texts, policy, timed))?;
    if dump::is_of_one_family(ctx.args.at(2)) {
        // Rewrite the payload in a version that both Redis and Valkey replicas can read.
        let options = WriteOptions { compress: ctx.core.config.rdbcompression };
        let mut payload = Vec::new();
        dump::write_libraries(&mut payload, texts.into_iter(), options);
        ctx.propagate_with(&[(2, &payload)]);
    }
    ctx.client.reply.ok();
    Ok(())
}

/// FUNCTION LIST [LIBRARYNAME library-name-pattern] [WITHCODE]
fn list(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut pattern = None;
    let mut with_code = false;
    let mut options = ctx.cursor(2);
    while options.remaining() > 0 {
        if !with_code && options.take_word("WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && options.take_word("LIBRARYNAME") {
            let given = options.next();
            pattern = Some(given.ok_or_else(|| Error::err("library name argument was not given"))?);
        } else {
            let shown = String::from_utf8_lossy(options.required()?);
            return Err(Error::err(format_args!("Unknown argument {shown}")));
        }
    }

    let reply = &mut ctx.client.reply;
    let array = reply.array_deferred();
    let mut count = 0;
    for (name, library) in ctx.core.scripts.libraries().into_iter().flat_map(Libraries::iter) {
        if pattern.is_none_or(|pattern| glob::matches_nocase(pattern, name)) {
            describe(reply, name, library, with_code);
            count += 1;
        }
    }
    reply.end(array, count);
    Ok(())
}

/// Writes one library in the format of FUNCTION LIST.
fn describe(reply: &mut base::resp::Reply, name: &[u8], library: &Library, with_code: bool) {
    reply.map(if with_code { 4 } else { 3 });
    reply.bulk(b"library_name");
    reply.bulk(name);
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for (name, Function { flags, description, .. }) in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(name);
        reply.bulk(b"description");
        match description {
            Some(message) => reply.bulk(message),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        reply.set(flags.names().count());
        for name in flags.names() {
            reply.simple(name);
        }
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.text);
    }
}

/// FUNCTION STATS
fn stats(ctx: &mut Context<'_>) -> Result<(), Error> {
    let scripts = &ctx.core.scripts;
    let running = scripts.running.as_ref();
    if running.is_some_and(|running| running.is_eval) {
        return Err(Error::BusyScript);
    }

    let reply = &mut ctx.client.reply;
    reply.map(2);
    reply.bulk(b"running_script");
    // `busy` is set when the script has run so long that other clients are served.
    match running.and_then(|running| Some((running, running.busy.as_ref()?))) {
        None => reply.null(),
        Some((running, busy)) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(&busy.name);
            reply.bulk(b"command");
            let args = busy.args.args();
            reply.array(args.len());
            for arg in args.iter_from(0) {
                reply.bulk(arg);
            }
            reply.bulk(b"duration_ms");
            reply.int(running.elapsed_ms() as i64);
        }
    }

    let stats = scripts.stats();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.int(stats.libraries as i64);
    reply.bulk(b"functions_count");
    reply.int(stats.functions as i64);
    Ok(())
}

/// FUNCTION HELP
fn help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "FUNCTION",
        &[
            "DELETE <LIBRARY NAME>",
            "    Delete a library with its functions.",
            "DUMP",
            "    Return all libraries as a payload for FUNCTION RESTORE.",
            "FLUSH [ASYNC|SYNC]",
            "    Delete all libraries.",
            "KILL",
            "    Kill the running function.",
            "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
            "    Describe libraries and their functions.",
            "LOAD [REPLACE] <FUNCTION CODE>",
            "    Load a library.",
            "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
            "    Load the libraries of a payload. By default, existing libraries are kept.",
            "STATS",
            "    Return the running function and the numbers of libraries and functions.",
        ],
    );
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("fcall", -3, fcall)
        .summary("Calls a function.")
        .syntax("function numkeys [key]... [arg]...")
        .since("7.0.0", Group::Scripting)
        .complexity("Depends on the function")
        .flags(&[NOSCRIPT, STALE, SKIP_MONITOR, MAY_REPLICATE, NO_MANDATORY_KEYS, RUNS_FUNCTION])
        .categories(&[SCRIPTING])
        .keys(&[KeySpec::counted(2, &[RW, ACCESS, UPDATE])
            .note("A function may access its keys in any way.")]),
    Command::new("fcall_ro", -3, fcall_ro)
        .summary("Calls a read-only function.")
        .syntax("function numkeys [key]... [arg]...")
        .since("7.0.0", Group::Scripting)
        .complexity("Depends on the function")
        .flags(&[READONLY, NOSCRIPT, STALE, SKIP_MONITOR, NO_MANDATORY_KEYS, RUNS_FUNCTION])
        .categories(&[SCRIPTING])
        .keys(&[
            KeySpec::counted(2, &[RO, ACCESS]).note("A function may read its keys in any way.")
        ]),
    Command::container("function", FUNCTION)
        .summary("Manages function libraries.")
        .since("7.0.0", Group::Scripting),
];

const EVERYWHERE: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

const FUNCTION: &[Command] = &[
    Command::new("function|delete", 3, delete)
        .audited(Audit::ALL)
        .summary("Deletes a library with its functions.")
        .syntax("library-name")
        .since("7.0.0", Group::Scripting)
        .complexity("O(1)")
        .flags(&[WRITE, NOSCRIPT, SHARES])
        .categories(&[SCRIPTING])
        .tips(EVERYWHERE),
    Command::new("function|dump", 2, dump_all)
        .summary("Returns all libraries as a payload.")
        .since("7.0.0", Group::Scripting)
        .policy(proxy::Policy::AnyPrimary)
        .complexity("O(N) for N functions")
        .flags(&[NOSCRIPT])
        .categories(&[SCRIPTING]),
    Command::new("function|flush", -2, flush)
        .audited(Audit::ALL)
        .summary("Deletes all libraries.")
        .syntax("[ASYNC | SYNC]:flush-type")
        .since("7.0.0", Group::Scripting)
        .complexity("O(N) for N functions")
        .flags(&[WRITE, NOSCRIPT, SHARES])
        .categories(&[SCRIPTING])
        .tips(EVERYWHERE),
    Command::new("function|help", 2, help)
        .summary("Describes the subcommands.")
        .since("7.0.0", Group::Scripting)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[SCRIPTING]),
    Command::new("function|kill", 2, kill)
        .audited(Audit::ALL)
        .summary("Stops the running function, unless it has changed data.")
        .since("7.0.0", Group::Scripting)
        .policy(proxy::Policy::AllPrimaries(Merge::OneSucceeded))
        .complexity("O(1)")
        .flags(&[NOSCRIPT, ALLOW_BUSY])
        .categories(&[SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Command::new("function|list", -2, list)
        .summary("Describes the function libraries.")
        .syntax("[LIBRARYNAME library-name-pattern] [WITHCODE]")
        .since("7.0.0", Group::Scripting)
        .policy(proxy::Policy::AnyPrimary)
        .complexity("O(N) for N functions")
        .flags(&[NOSCRIPT])
        .categories(&[SCRIPTING])
        .tips(&["nondeterministic_output_order"]),
    Command::new("function|load", -3, load)
        .audited(Audit::NAME_ONLY)
        .summary("Loads a function library.")
        .syntax("[REPLACE] function-code")
        .since("7.0.0", Group::Scripting)
        .complexity("O(1), plus the run time of the library's code")
        .flags(&[WRITE, DENYOOM, NOSCRIPT, SHARES])
        .categories(&[SCRIPTING])
        .tips(EVERYWHERE),
    Command::new("function|restore", -3, restore)
        .audited(Audit::NAME_ONLY)
        .summary("Loads all libraries of a payload.")
        .syntax("serialized-value [FLUSH | APPEND | REPLACE]:policy")
        .since("7.0.0", Group::Scripting)
        .complexity("O(N) for N functions of the payload")
        .flags(&[WRITE, DENYOOM, NOSCRIPT, SHARES])
        .categories(&[SCRIPTING])
        .tips(EVERYWHERE),
    Command::new("function|stats", 2, stats)
        .summary("Returns the running function and the numbers of libraries and functions.")
        .since("7.0.0", Group::Scripting)
        .policy(proxy::Policy::AnyPrimary)
        .complexity("O(1)")
        .flags(&[NOSCRIPT, ALLOW_BUSY])
        .categories(&[SCRIPTING])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
];
