//! Declares the commands for Bloom filters.

use node::dispatch::command::Handler;
use node::dispatch::declare::*;

use super::{GROUP_NAME, commands};

const GROUP: Group = Group::Extension(GROUP_NAME);
const COMPLEXITY: &str = "O(K) for each item, with K hash functions in all layers";
const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
const EDITED_KEY: &[KeySpec] = &[KeySpec::key(1, &[RW, ACCESS, UPDATE])];

/// `since` is the RedisBloom version that introduced the command.
const fn reads(name: &'static str, arity: i32, handler: Handler, since: &'static str) -> Command {
    let command = Command::new(name, arity, handler).since(since, GROUP).complexity(COMPLEXITY);
    command.flags(&[READONLY]).keys(READ_KEY)
}

const fn writes(name: &'static str, arity: i32, handler: Handler, since: &'static str) -> Command {
    let command = Command::new(name, arity, handler).since(since, GROUP).complexity(COMPLEXITY);
    command.flags(&[WRITE, DENYOOM]).keys(EDITED_KEY)
}

pub const COMMANDS: &[Command] = &[
    writes("bf.add", 3, commands::add, "1.0.0")
        .summary("Adds an item to a Bloom filter.")
        .syntax("key item"),
    reads("bf.card", 2, commands::card, "2.4.4")
        .summary("Returns the number of items in a Bloom filter.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("bf.debug", 2, commands::debug, "1.0.0")
        .summary("Describes the layers of a Bloom filter.")
        .syntax("key")
        .complexity("O(N) for N layers"),
    reads("bf.exists", 3, |ctx| commands::exists(ctx, false), "1.0.0")
        .summary("Returns whether a Bloom filter may have an item.")
        .syntax("key item"),
    reads("bf.info", -2, commands::info, "1.0.0")
        .summary("Describes a Bloom filter.")
        .syntax("key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]:figure")
        .complexity("O(1)")
        .flags(&[FAST]),
    writes("bf.insert", -4, commands::insert, "1.0.0")
        .summary("Adds items to a Bloom filter, with settings for a new one.")
        .syntax(
            "key [CAPACITY capacity:integer] [ERROR error-rate:double] \
             [EXPANSION expansion:integer] [NOCREATE] [NONSCALING] ITEMS item...",
        ),
    writes("bf.loadchunk", 4, commands::loadchunk, "1.0.0")
        .summary("Restores a chunk of BF.SCANDUMP.")
        .syntax("key iterator:integer chunk")
        .complexity("O(N) for N bytes"),
    writes("bf.madd", -3, commands::madd, "1.0.0")
        .summary("Adds items to a Bloom filter.")
        .syntax("key item..."),
    reads("bf.mexists", -3, |ctx| commands::exists(ctx, true), "1.0.0")
        .summary("Returns for each item whether a Bloom filter may have it.")
        .syntax("key item..."),
    writes("bf.reserve", -4, commands::reserve, "1.0.0")
        .summary("Creates an empty Bloom filter.")
        .syntax(
            "key error-rate:double capacity:integer \
             [EXPANSION expansion:integer] [NONSCALING]",
        )
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("bf.scandump", 3, commands::scandump, "1.0.0")
        .summary("Returns the next chunk of a Bloom filter.")
        .syntax("key iterator:integer")
        .complexity("O(N) for N bytes"),
];
