//! Declares the commands for count-min sketches.

use engine::dispatch::declare::*;
use sketch::CommandFamily;

use super::{GROUP_NAME, commands};

const CMS: CommandFamily = CommandFamily {
    group: GROUP_NAME,
    since: "2.0.0",
    complexity: "O(D) for each item, with depth D",
};

pub const COMMANDS: &[Command] = &[
    CMS.writes("cms.incrby", -4, commands::incrby)
        .summary("Changes the counts of items in a count-min sketch.")
        .syntax("key <item increment:integer>..."),
    CMS.reads("cms.info", 2, commands::info)
        .summary("Describes a count-min sketch.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    CMS.writes("cms.initbydim", -4, commands::initbydim)
        .summary("Creates a count-min sketch with the given dimensions.")
        .syntax("key width:integer depth:integer [CELL_SIZE cell-size:integer]")
        .complexity("O(1)")
        .flags(&[FAST]),
    CMS.writes("cms.initbyprob", -4, commands::initbyprob)
        .summary("Creates a count-min sketch with the given accuracy.")
        .syntax("key error:double probability:double [CELL_SIZE cell-size:integer]")
        .complexity("O(1)")
        .flags(&[FAST]),
    CMS.writes("cms.loadchunk", 4, commands::loadchunk)
        .summary("Restores counters of a count-min sketch, for slot migration and the AOF.")
        .syntax("key iterator:integer chunk")
        .complexity("O(N) for N bytes")
        .internal(),
    CMS.merges("cms.merge", commands::merge)
        .summary("Stores the weighted sum of count-min sketches.")
        .syntax("destination numkeys source... [WEIGHTS weight:integer...]")
        .complexity("O(N) for N counters in all sketches"),
    CMS.reads("cms.query", -3, commands::query)
        .summary("Estimates the counts of items in a count-min sketch.")
        .syntax("key item..."),
];
