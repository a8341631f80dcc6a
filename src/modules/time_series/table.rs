//! Declares the commands for time series. `query/table.rs` has the declarations of the queries.

use engine::dispatch::declare::*;
use engine::dispatch::linked_keys;
use engine::module::Handler;

use crate::{GROUP_NAME, create, info, query, rewrite, rules, write};

const GROUP: Group = Group::Extension(GROUP_NAME);
const EDITED_KEY: &[KeySpec] = &[KeySpec::key(1, &[RW, UPDATE])];

/// Appends the options that describe a series to the syntax of a command.
macro_rules! with_settings {
    ($start:literal) => {
        concat!(
            $start,
            " [RETENTION retention:integer] [ENCODING <COMPRESSED | UNCOMPRESSED>] \
             [CHUNK_SIZE chunk-size:integer] \
             [DUPLICATE_POLICY <BLOCK | FIRST | LAST | MIN | MAX | SUM>] \
             [IGNORE <time-diff:integer value-diff:double>] [LABELS <label label-value>...]"
        )
    };
}

/// `since` is the RedisTimeSeries version that introduced the command.
const fn writes(name: &'static str, arity: i32, handler: Handler, since: &'static str) -> Command {
    let command = Command::of_module(name, arity, handler).since(since, GROUP).complexity("O(1)");
    command.flags(&[WRITE]).keys(EDITED_KEY)
}

/// Declares a command that adds a sample, and creates the series if necessary.
const fn adds(name: &'static str, arity: i32, handler: Handler) -> Command {
    writes(name, arity, handler, "1.0.0")
        .complexity("O(M) for M compaction rules")
        .flags(&[DENYOOM])
        .linked_keys(rules::new_destinations)
}

pub const COMMANDS: &[Command] = &[
    adds("ts.add", -4, write::add).summary("Adds a sample to a time series.").syntax(
        with_settings!(
            "key sample-time sample-value:double \
             [ON_DUPLICATE <BLOCK | FIRST | LAST | MIN | MAX | SUM>]"
        ),
    ),
    writes("ts.alter", -2, create::alter, "1.0.0")
        .summary("Changes the settings or the labels of a time series.")
        .syntax(with_settings!("key"))
        .flags(&[DENYOOM]),
    writes("ts.create", -2, create::create, "1.0.0")
        .summary("Creates an empty time series.")
        .syntax(with_settings!("key"))
        .flags(&[DENYOOM]),
    writes("ts.createrule", -6, rules::commands::createrule, "1.0.0")
        .summary("Creates a rule that compacts a time series into another.")
        .syntax(
            "source:key destination:key AGGREGATION aggregator bucket-duration:integer \
             [alignment:integer]",
        )
        .flags(&[DENYOOM])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE]), KeySpec::key(2, &[RW, UPDATE])])
        .linked_keys(linked_keys::read),
    adds("ts.decrby", -3, |ctx| write::increment(ctx, -1.0))
        .summary("Subtracts from the newest value of a time series.")
        .syntax(with_settings!("key subtrahend:double [TIMESTAMP sample-time]")),
    writes("ts.del", 4, write::del, "1.6.0")
        .summary("Deletes the samples of a time series between two timestamps.")
        .syntax("key first-time last-time")
        .complexity("O(N) for N deleted samples")
        .keys(&[KeySpec::key(1, &[RW, DELETE])])
        .linked_keys(rules::destinations),
    writes("ts.deleterule", 3, rules::commands::deleterule, "1.0.0")
        .summary("Deletes a compaction rule.")
        .syntax("source:key compaction")
        .linked_keys(rules::commands::deleted_destination),
    adds("ts.incrby", -3, |ctx| write::increment(ctx, 1.0))
        .summary("Adds to the newest value of a time series.")
        .syntax(with_settings!("key addend:double [TIMESTAMP sample-time]")),
    Command::of_module("ts.info", -2, info::info)
        .summary("Describes a time series.")
        .syntax("key [DEBUG]")
        .since("1.0.0", GROUP)
        .complexity("O(1)")
        .flags(&[READONLY])
        .tips(&["dont_cache"])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .linked_keys(linked_keys::read),
    writes("ts.loadchunk", -4, rewrite::loadchunk, "1.0.0")
        .summary("Restores a part of a time series, in a slot migration or from an AOF.")
        .syntax("key <HEADER | SAMPLES>:part field...")
        .stored_links(rewrite::header_links)
        .complexity("O(N) for N samples")
        .flags(&[DENYOOM])
        .internal(),
    writes("ts.madd", -4, write::madd, "1.0.0")
        .summary("Adds samples to existing time series.")
        .syntax("<key sample-time sample-value:double>...")
        .complexity("O(N*M) for N samples and M compaction rules")
        .flags(&[DENYOOM])
        .keys(&[KeySpec::range(1, -1, 3, &[RW, UPDATE])])
        .linked_keys(rules::destinations)
        .policy(Policy::SplitElements),
    query::table::GET,
    query::table::MGET,
    query::table::MRANGE,
    query::table::MREVRANGE,
    query::table::NRANGE,
    query::table::NREVRANGE,
    query::table::QUERYINDEX,
    query::table::QUERYLABELS,
    query::table::RANGE,
    query::table::READ,
    query::table::REVRANGE,
];
