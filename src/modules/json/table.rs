//! Declares the commands for JSON.

use engine::dispatch::declare::*;
use engine::module::Handler;

use super::update::{self, calculate};
use super::{GROUP_NAME, read, set};
use crate::document::Number;

const GROUP: Group = Group::Extension(GROUP_NAME);
const COMPLEXITY: &str = "O(N) for N values that the command visits";
const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
const EDITED_KEY: &[KeySpec] = &[KeySpec::key(1, &[RW, ACCESS, UPDATE])];

/// `since` is the RedisJSON version that introduced the command.
const fn reads(name: &'static str, arity: i32, handler: Handler, since: &'static str) -> Command {
    let command =
        Command::of_module(name, arity, handler).since(since, GROUP).complexity(COMPLEXITY);
    command.flags(&[READONLY]).keys(READ_KEY)
}

const fn writes(name: &'static str, arity: i32, handler: Handler, since: &'static str) -> Command {
    let command =
        Command::of_module(name, arity, handler).since(since, GROUP).complexity(COMPLEXITY);
    command.flags(&[WRITE]).keys(EDITED_KEY)
}

const DEBUG_SUBCOMMANDS: &[Command] = &[
    Command::of_module("json.debug|help", 2, read::debug_help)
        .summary("Describes the subcommands.")
        .since("1.0.0", GROUP)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    reads("json.debug|memory", -3, read::debug_memory, "1.0.0")
        .summary("Returns the sizes of values in bytes.")
        .syntax("key [path]")
        .keys(&[KeySpec::key(2, &[RO, ACCESS])]),
];

pub const COMMANDS: &[Command] = &[
    Command::container("json.debug", DEBUG_SUBCOMMANDS)
        .summary("Container of commands that inspect documents.")
        .since("1.0.0", GROUP)
        .complexity("Depends on the subcommand"),
    writes("json.arrappend", -4, update::arrappend, "1.0.0")
        .summary("Appends values to arrays.")
        .syntax("key path json...")
        .flags(&[DENYOOM]),
    reads("json.arrindex", -4, read::arrindex, "1.0.0")
        .summary("Returns the first position of a value in arrays.")
        .syntax("key path json [start:integer [stop:integer]]:range"),
    writes("json.arrinsert", -5, update::arrinsert, "1.0.0")
        .summary("Inserts values into arrays.")
        .syntax("key path index:integer json...")
        .flags(&[DENYOOM]),
    reads("json.arrlen", -2, read::arrlen, "1.0.0")
        .summary("Returns the lengths of arrays.")
        .syntax("key [path]"),
    writes("json.arrpop", -2, update::arrpop, "1.0.0")
        .summary("Removes an element from arrays, and returns it.")
        .syntax("key [path [index:integer]]:place"),
    writes("json.arrtrim", 5, update::arrtrim, "1.0.0")
        .summary("Keeps only a range of the elements of arrays.")
        .syntax("key path start:integer stop:integer"),
    writes("json.clear", -2, set::clear, "2.0.0")
        .summary("Empties arrays and objects, and sets numbers to 0.")
        .syntax("key [path]"),
    writes("json.del", -2, set::del, "1.0.0")
        .summary("Removes values, or the whole key.")
        .syntax("key [path]"),
    writes("json.forget", -2, set::del, "1.0.0")
        .summary("Another name for JSON.DEL.")
        .syntax("key [path]"),
    reads("json.get", -2, read::get, "1.0.0")
        .summary("Returns values as JSON text.")
        .syntax("key [INDENT indent] [NEWLINE newline] [SPACE space] [path...]"),
    writes("json.merge", 4, set::merge, "2.6.0")
        .summary("Applies a merge patch to values.")
        .syntax("key path json")
        .flags(&[DENYOOM]),
    reads("json.mget", -3, read::mget, "1.0.0")
        .summary("Returns values of several documents as JSON text.")
        .syntax("key... path")
        .policy(Policy::SplitElements)
        .keys(&[KeySpec::range(1, -2, 1, &[RO, ACCESS])]),
    writes("json.mset", -4, set::mset, "2.6.0")
        .summary("Sets values in several documents.")
        .syntax("<key path json>...")
        .flags(&[DENYOOM])
        .policy(Policy::Split(Merge::AllSucceeded))
        .keys(&[KeySpec::range(1, -1, 3, &[RW, ACCESS, UPDATE])]),
    writes("json.numincrby", 4, |ctx| calculate(ctx, Number::checked_add, Some("0")), "1.0.0")
        .summary("Adds to numbers.")
        .syntax("key path increment:double"),
    writes("json.nummultby", 4, |ctx| calculate(ctx, Number::checked_mul, None), "1.0.0")
        .summary("Multiplies numbers.")
        .syntax("key path factor:double"),
    writes("json.numpowby", 4, |ctx| calculate(ctx, Number::checked_pow, None), "2.0.0")
        .summary("Raises numbers to a power.")
        .syntax("key path exponent:double"),
    reads("json.objkeys", -2, read::objkeys, "1.0.0")
        .summary("Returns the names in objects.")
        .syntax("key [path]"),
    reads("json.objlen", -2, read::objlen, "1.0.0")
        .summary("Returns the numbers of members of objects.")
        .syntax("key [path]"),
    reads("json.resp", -2, read::resp, "1.0.0")
        .summary("Returns values as nested replies.")
        .syntax("key [path]"),
    writes("json.set", -4, set::set, "1.0.0")
        .summary("Sets a document, or values in it.")
        .syntax("key path json [NX | XX]:condition [FPHA <BF16 | FP16 | FP32 | FP64>]")
        .flags(&[DENYOOM]),
    writes("json.strappend", -3, update::strappend, "1.0.0")
        .summary("Appends to strings.")
        .syntax("key [path] json")
        .flags(&[DENYOOM]),
    reads("json.strlen", -2, read::strlen, "1.0.0")
        .summary("Returns the lengths of strings in bytes.")
        .syntax("key [path]"),
    writes("json.toggle", -2, update::toggle, "2.0.0")
        .summary("Negates booleans.")
        .syntax("key [path]"),
    reads("json.type", -2, read::kind, "1.0.0")
        .summary("Returns the types of values.")
        .syntax("key [path]"),
];
