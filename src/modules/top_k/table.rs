//! Declares the commands for top-k sketches.

use engine::dispatch::declare::*;
use sketch::CommandFamily;

use super::{GROUP_NAME, commands};

const TOPK: CommandFamily = CommandFamily {
    group: GROUP_NAME,
    since: "2.0.0",
    complexity: "O(K+D) for each item, with K top items and depth D",
};

pub const COMMANDS: &[Command] = &[
    TOPK.writes("topk.add", -3, commands::add)
        .summary("Adds items to a top-k sketch, and returns those that they expel.")
        .syntax("key item..."),
    TOPK.reads("topk.count", -3, commands::count)
        .summary("Estimates the counts of items in a top-k sketch.")
        .syntax("key item..."),
    TOPK.writes("topk.incrby", -4, commands::incrby)
        .summary("Increases the counts of items in a top-k sketch.")
        .syntax("key <item increment:integer>..."),
    TOPK.reads("topk.info", 2, commands::info)
        .summary("Describes a top-k sketch.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    TOPK.reads("topk.list", -2, commands::list)
        .summary("Returns the most frequent items of a top-k sketch.")
        .syntax("key [WITHCOUNT]")
        .complexity("O(K*log(K)) for K top items"),
    TOPK.writes("topk.loadchunk", 4, commands::loadchunk)
        .summary("Restores counters of a top-k sketch, for slot migration and the AOF.")
        .syntax("key iterator:integer chunk")
        .complexity("O(N) for N bytes")
        .internal(),
    TOPK.writes("topk.loaditem", 6, commands::loaditem)
        .summary("Restores an item of a top-k sketch, for slot migration and the AOF.")
        .syntax("key index:integer fingerprint:integer count item")
        .complexity("O(1)")
        .internal(),
    TOPK.reads("topk.query", -3, commands::query)
        .summary("Returns for each item whether it is among the most frequent.")
        .syntax("key item..."),
    TOPK.writes("topk.reserve", -3, commands::reserve)
        .summary("Creates an empty top-k sketch.")
        .syntax("key topk:integer [width:integer depth:integer decay:double]:params")
        .complexity("O(K) for K top items")
        .flags(&[FAST]),
];
