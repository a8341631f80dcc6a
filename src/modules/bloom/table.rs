//! Declares the commands for Bloom filters.

use engine::dispatch::declare::*;
use sketch::CommandFamily;

use super::{GROUP_NAME, commands};

const BF: CommandFamily = CommandFamily {
    group: GROUP_NAME,
    since: "1.0.0",
    complexity: "O(K) for each item, with K hash functions in all layers",
};

pub const COMMANDS: &[Command] = &[
    BF.writes("bf.add", 3, commands::add)
        .summary("Adds an item to a Bloom filter.")
        .syntax("key item"),
    BF.reads("bf.card", 2, commands::card)
        .since("2.4.4", Group::Extension(GROUP_NAME))
        .summary("Returns the number of items in a Bloom filter.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    BF.reads("bf.debug", 2, commands::debug)
        .summary("Describes the layers of a Bloom filter.")
        .syntax("key")
        .complexity("O(N) for N layers"),
    BF.reads("bf.exists", 3, |ctx| commands::exists(ctx, false))
        .summary("Returns whether a Bloom filter may have an item.")
        .syntax("key item"),
    BF.reads("bf.info", -2, commands::info)
        .summary("Describes a Bloom filter.")
        .syntax("key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]:figure")
        .complexity("O(1)")
        .flags(&[FAST]),
    BF.writes("bf.insert", -4, commands::insert)
        .summary("Adds items to a Bloom filter, with settings for a new one.")
        .syntax(
            "key [CAPACITY capacity:integer] [ERROR error-rate:double] \
             [EXPANSION expansion:integer] [NOCREATE] [NONSCALING] ITEMS item...",
        ),
    BF.writes("bf.loadchunk", 4, commands::loadchunk)
        .summary("Restores a chunk of BF.SCANDUMP.")
        .syntax("key iterator:integer chunk")
        .complexity("O(N) for N bytes"),
    BF.writes("bf.madd", -3, commands::madd)
        .summary("Adds items to a Bloom filter.")
        .syntax("key item..."),
    BF.reads("bf.mexists", -3, |ctx| commands::exists(ctx, true))
        .summary("Returns for each item whether a Bloom filter may have it.")
        .syntax("key item..."),
    BF.writes("bf.reserve", -4, commands::reserve)
        .summary("Creates an empty Bloom filter.")
        .syntax(
            "key error-rate:double capacity:integer \
             [EXPANSION expansion:integer] [NONSCALING]",
        )
        .complexity("O(1)")
        .flags(&[FAST]),
    BF.reads("bf.scandump", 3, commands::scandump)
        .summary("Returns the next chunk of a Bloom filter.")
        .syntax("key iterator:integer")
        .complexity("O(N) for N bytes"),
];
