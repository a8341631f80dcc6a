//! Declares the commands for cuckoo filters.

use engine::dispatch::declare::*;
use sketch::CommandFamily;

use super::{GROUP_NAME, commands};

const CF: CommandFamily = CommandFamily {
    group: GROUP_NAME,
    since: "1.0.0",
    complexity: "O(K) for each item, with K sub-filters",
};

pub const COMMANDS: &[Command] = &[
    CF.writes("cf.add", 3, |ctx| commands::add(ctx, false))
        .summary("Adds an item to a cuckoo filter.")
        .syntax("key item"),
    CF.writes("cf.addnx", 3, |ctx| commands::add(ctx, true))
        .summary("Adds an item to a cuckoo filter that does not seem to have it.")
        .syntax("key item"),
    CF.reads("cf.count", 3, commands::count)
        .summary("Estimates how many copies of an item a cuckoo filter has.")
        .syntax("key item"),
    CF.shrinks("cf.del", 3, commands::del)
        .summary("Deletes one copy of an item from a cuckoo filter.")
        .syntax("key item"),
    CF.reads("cf.exists", 3, |ctx| commands::exists(ctx, false))
        .summary("Returns whether a cuckoo filter may have an item.")
        .syntax("key item"),
    CF.reads("cf.info", 2, commands::info)
        .summary("Describes a cuckoo filter.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    CF.writes("cf.insert", -4, |ctx| commands::insert(ctx, false))
        .summary("Adds items to a cuckoo filter, with settings for a new one.")
        .syntax("key [CAPACITY capacity:integer] [NOCREATE] ITEMS item..."),
    CF.writes("cf.insertnx", -4, |ctx| commands::insert(ctx, true))
        .summary("Adds those items to a cuckoo filter that it does not seem to have.")
        .syntax("key [CAPACITY capacity:integer] [NOCREATE] ITEMS item..."),
    CF.writes("cf.loadchunk", 4, commands::loadchunk)
        .summary("Restores a chunk of CF.SCANDUMP.")
        .syntax("key iterator:integer chunk")
        .complexity("O(N) for N bytes"),
    CF.reads("cf.mexists", -3, |ctx| commands::exists(ctx, true))
        .summary("Returns for each item whether a cuckoo filter may have it.")
        .syntax("key item..."),
    CF.writes("cf.reserve", -3, commands::reserve)
        .summary("Creates an empty cuckoo filter.")
        .syntax(
            "key capacity:integer [BUCKETSIZE bucketsize:integer] \
             [MAXITERATIONS maxiterations:integer] [EXPANSION expansion:integer]",
        )
        .complexity("O(1)")
        .flags(&[FAST]),
    CF.reads("cf.scandump", 3, commands::scandump)
        .summary("Returns the next chunk of a cuckoo filter.")
        .syntax("key iterator:integer")
        .complexity("O(N) for N bytes"),
];
