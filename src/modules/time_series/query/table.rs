//! Declares the commands that query time series.

use engine::dispatch::declare::*;
use engine::module::Handler;

use super::task::resume_or;
use super::{keyed, labelled, read};
use crate::{GROUP_NAME, rules};

const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
const READ_KEYS: &[KeySpec] = &[KeySpec::counted(1, &[RO, ACCESS])];

/// Builds the syntax of a range command from the parts in which these commands differ.
macro_rules! range_syntax {
    ($keys:literal, $labels:literal, $aggregators:literal, $filter:literal) => {
        concat!(
            $keys,
            "from-timestamp to-timestamp [LATEST] [FILTER_BY_TS timestamp:integer...] ",
            "[FILTER_BY_VALUE <min:double max:double>] ",
            $labels,
            "[COUNT count] [[ALIGN align] AGGREGATION ",
            $aggregators,
            " bucket-duration:integer [BUCKETTIMESTAMP <START | END | MID>] [EMPTY]]:aggregation",
            $filter
        )
    };
}

/// `since` is the version of RedisTimeSeries that introduced the command.
const fn reads(name: &'static str, arity: i32, handler: Handler, since: &'static str) -> Command {
    Command::of_module(name, arity, handler)
        .since(since, Group::Extension(GROUP_NAME))
        .flags(&[READONLY])
}

const fn by_labels(command: Command) -> Command {
    command
        .flags(&[TOUCHES_ARBITRARY_KEYS])
        .policy(Policy::Query)
        .tips(&["dont_cache"])
        .complexity("O(N log N) for N series that match the most selective expression")
}

const fn range(name: &'static str, since: &'static str, handler: Handler) -> Command {
    reads(name, -4, handler, since)
        .keys(READ_KEY)
        .linked_keys(rules::sources)
        .syntax(range_syntax!("key ", "", "aggregators", ""))
        .complexity("O(N) for N samples in the range")
}

const fn joined_range(name: &'static str, handler: Handler) -> Command {
    reads(name, -5, handler, "8.10.0")
        .keys(READ_KEYS)
        .linked_keys(rules::sources)
        .syntax(range_syntax!("numkeys key... ", "", "aggregators...", ""))
        .complexity("O(N * K) for N timestamps in the range and K keys")
}

const fn multi_range(name: &'static str, since: &'static str, handler: Handler) -> Command {
    by_labels(reads(name, -4, handler, since))
        .syntax(range_syntax!(
            "",
            "[WITHLABELS | SELECTED_LABELS label...]:labels ",
            "aggregators",
            " [EXCLUDEEMPTY] FILTER filter-expression... [GROUPBY label REDUCE reducer]:groupby"
        ))
        .complexity("O(N log K) for N samples in the range of K matching series")
}

pub const GET: Command = reads("ts.get", -2, keyed::get, "1.0.0")
    .summary("Returns the newest sample of a time series.")
    .syntax("key [LATEST]")
    .complexity("O(1)")
    .keys(READ_KEY)
    .linked_keys(rules::sources)
    .flags(&[FAST]);

pub const RANGE: Command =
    range("ts.range", "1.0.0", |ctx| resume_or(ctx, |ctx| keyed::range(ctx, false)))
        .summary("Returns the samples or buckets of a time series in a range.");

pub const REVRANGE: Command =
    range("ts.revrange", "1.4.0", |ctx| resume_or(ctx, |ctx| keyed::range(ctx, true)))
        .summary("Returns the samples or buckets of a time series in a range, newest first.");

pub const NRANGE: Command =
    joined_range("ts.nrange", |ctx| resume_or(ctx, |ctx| keyed::joined_range(ctx, false)))
        .summary("Joins a range of several time series by timestamp.");

pub const NREVRANGE: Command =
    joined_range("ts.nrevrange", |ctx| resume_or(ctx, |ctx| keyed::joined_range(ctx, true)))
        .summary("Joins a range of several time series by timestamp, newest first.");

pub const READ: Command = reads("ts.read", -3, |ctx| resume_or(ctx, read::read), "8.10.0")
    .tips(&["dont_cache"])
    .summary("Returns the samples from a timestamp on, and can wait for them.")
    .syntax(
        "key from-timestamp [BLOCK <milliseconds:integer min-count:integer>] \
         [MAX_COUNT max-count:integer]",
    )
    .complexity("O(N) for N returned samples")
    .keys(READ_KEY)
    .flags(&[BLOCKING]);

pub const MRANGE: Command =
    multi_range("ts.mrange", "1.0.0", |ctx| resume_or(ctx, |ctx| labelled::range(ctx, false)))
        .summary("Returns a range of all time series that match a filter.");

pub const MREVRANGE: Command =
    multi_range("ts.mrevrange", "1.4.0", |ctx| resume_or(ctx, |ctx| labelled::range(ctx, true)))
        .summary("Returns a range of all time series that match a filter, newest first.");

pub const MGET: Command =
    by_labels(reads("ts.mget", -3, |ctx| resume_or(ctx, labelled::get), "1.0.0"))
        .summary("Returns the newest sample of all time series that match a filter.")
        .syntax(
            "[LATEST] [WITHLABELS | SELECTED_LABELS label...]:labels FILTER filter-expression...",
        );

pub const QUERYINDEX: Command =
    by_labels(reads("ts.queryindex", -2, |ctx| resume_or(ctx, labelled::keys), "1.0.0"))
        .summary("Returns the keys of all time series that match a filter.")
        .syntax("filter-expression...");

pub const QUERYLABELS: Command =
    by_labels(reads("ts.querylabels", -2, |ctx| resume_or(ctx, labelled::labels), "8.10.0"))
        .summary("Returns the label names of time series, or the values of one label.")
        .syntax("<LABELS | VALUES label>:subtype [FILTER filter-expression...]");
