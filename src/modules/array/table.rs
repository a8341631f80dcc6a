//! Declares the commands for arrays. In the complexities, N is the number of elements.

use engine::dispatch::declare::*;
use engine::module::Handler;

use crate::scans::{self, aggregate, grep, info};
use crate::{GROUP_NAME, read, write};

const GROUP: Group = Group::Extension(GROUP_NAME);
const SINCE: &str = "8.8.0";
const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
const UPDATED_KEY: &[KeySpec] = &[KeySpec::key(1, &[RW, UPDATE])];
const SHRUNK_KEY: &[KeySpec] = &[KeySpec::key(1, &[RW, DELETE])];

const fn reads(name: &'static str, arity: i32, handler: Handler) -> Command {
    Command::of_module(name, arity, handler).since(SINCE, GROUP).flags(&[READONLY]).keys(READ_KEY)
}

const fn updates(name: &'static str, arity: i32, handler: Handler) -> Command {
    Command::of_module(name, arity, handler).since(SINCE, GROUP).flags(&[WRITE]).keys(UPDATED_KEY)
}

const fn adds(name: &'static str, arity: i32, handler: Handler) -> Command {
    updates(name, arity, handler).flags(&[DENYOOM])
}

const fn deletes(name: &'static str, arity: i32, handler: Handler) -> Command {
    Command::of_module(name, arity, handler).since(SINCE, GROUP).flags(&[WRITE]).keys(SHRUNK_KEY)
}

pub const COMMANDS: &[Command] = &[
    reads("arcount", 2, read::count)
        .summary("Returns the number of elements in an array.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    deletes("ardel", -3, write::delete)
        .summary("Deletes elements of an array by index.")
        .syntax("key index...")
        .complexity("O(M log N) for M indexes")
        .flags(&[FAST]),
    deletes("ardelrange", -4, write::delete_ranges)
        .summary("Deletes the elements of an array in ranges of indexes.")
        .syntax("key <start end>:range...")
        .complexity("O(M log N) for M ranges"),
    reads("arget", 3, read::get)
        .summary("Returns the element of an array at an index.")
        .syntax("key index")
        .complexity("O(log N)")
        .flags(&[FAST]),
    reads("argetrange", 4, read::get_range)
        .summary("Returns a range of an array, with nulls for its gaps.")
        .syntax("key start end")
        .complexity("O(log N + M) for M indexes"),
    reads("argrep", -6, |ctx| scans::run(ctx, grep::parse))
        .summary("Finds the elements of an array that match strings or patterns.")
        .syntax(
            "key start:string end:string \
             <<EXACT:exact string>:exact | <MATCH:match string>:match \
             | <GLOB:glob pattern:string>:glob | <RE:re pattern:string>:re>:predicate... \
             [AND | OR | LIMIT limit | WITHVALUES | NOCASE]:options...",
        )
        .complexity("O(M * P) for M elements in the range and P predicates"),
    reads("arinfo", -2, |ctx| scans::run(ctx, info::parse))
        .summary("Describes an array.")
        .syntax("key [FULL]")
        .complexity("O(M log N) for M slices"),
    adds("arinsert", -3, write::insert)
        .summary("Writes values at the cursor of an array, and advances the cursor.")
        .syntax("key value...")
        .complexity("O(M log N) for M values")
        .flags(&[FAST]),
    reads("arlastitems", -3, read::last_items)
        .summary("Returns the elements before the cursor of an array.")
        .syntax("key count [REV]")
        .complexity("O(log N + M) for M elements"),
    reads("arlen", 2, read::len)
        .summary("Returns the highest index of an array plus one.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("armget", -3, read::get_many)
        .summary("Returns the elements of an array at several indexes.")
        .syntax("key index...")
        .complexity("O(M log N) for M indexes")
        .flags(&[FAST]),
    adds("armset", -4, write::set_many)
        .summary("Sets the elements of an array at several indexes.")
        .syntax("key <index value>...")
        .complexity("O(M log N) for M values")
        .flags(&[FAST]),
    reads("arnext", 2, read::next)
        .summary("Returns the cursor of an array.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("arop", -5, |ctx| scans::run(ctx, aggregate::parse))
        .summary("Reduces a range of an array to one number.")
        .syntax(
            "key start end \
             <SUM | MIN | MAX | AND | OR | XOR | <MATCH:match value>:match | USED>:operation",
        )
        .complexity("O(log N + M) for M elements in the range"),
    adds("arring", -4, write::ring)
        .summary("Appends values to an array that serves as a ring buffer.")
        .syntax("key size:integer value...")
        .complexity("O(M log N) for M values, and O(N) if the size changes"),
    reads("arscan", -4, read::scan)
        .summary("Returns the elements in a range of an array, with their indexes.")
        .syntax("key start end [LIMIT limit]")
        .complexity("O(log N + M) for M returned elements"),
    updates("arseek", 3, write::seek)
        .summary("Moves the cursor of an array.")
        .syntax("key index")
        .complexity("O(1)")
        .flags(&[FAST]),
    adds("arset", -4, write::set)
        .summary("Sets consecutive elements of an array.")
        .syntax("key index value...")
        .complexity("O(M log N) for M values")
        .flags(&[FAST]),
];
