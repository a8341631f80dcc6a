//! Declares the commands for t-digests.

use engine::dispatch::declare::*;
use sketch::CommandFamily;

use super::commands::RankOrder::{Ascending, Descending};
use super::{GROUP_NAME, commands};

const TDIGEST: CommandFamily = CommandFamily {
    group: GROUP_NAME,
    since: "2.4.0",
    complexity: "O((C+N)*log(C)) for N arguments, with compression C",
};

pub const COMMANDS: &[Command] = &[
    TDIGEST
        .writes("tdigest.add", -3, commands::add)
        .summary("Adds observations to a t-digest.")
        .syntax("key value:double...")
        .complexity("O(log(C)) amortized for each value, with compression C"),
    TDIGEST
        .reads("tdigest.byrank", -3, |ctx| commands::byrank(ctx, Ascending))
        .summary("Estimates the values at ranks, counted from the lowest.")
        .syntax("key rank:integer..."),
    TDIGEST
        .reads("tdigest.byrevrank", -3, |ctx| commands::byrank(ctx, Descending))
        .summary("Estimates the values at ranks, counted from the highest.")
        .syntax("key rank:integer..."),
    TDIGEST
        .reads("tdigest.cdf", -3, commands::cdf)
        .summary("Estimates the fraction of observations below each value.")
        .syntax("key value:double..."),
    TDIGEST
        .writes("tdigest.create", -2, commands::create)
        .summary("Creates an empty t-digest.")
        .syntax("key [COMPRESSION compression:integer]")
        .complexity("O(1)"),
    TDIGEST
        .reads("tdigest.info", 2, commands::info)
        .summary("Describes a t-digest.")
        .syntax("key")
        .complexity("O(C) with compression C"),
    TDIGEST
        .writes("tdigest.loadchunk", 3, commands::loadchunk)
        .summary("Restores centroids of a t-digest, for slot migration and the AOF.")
        .syntax("key chunk")
        .complexity("O(N) for N bytes")
        .internal(),
    TDIGEST
        .reads("tdigest.max", 2, |ctx| commands::extreme(ctx, Descending))
        .summary("Returns the highest observation of a t-digest.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    TDIGEST
        .merges("tdigest.merge", commands::merge)
        .summary("Merges t-digests into one.")
        .syntax("destination numkeys source... [COMPRESSION compression:integer] [OVERRIDE]")
        .complexity("O(N*C*log(C)) for N keys, with compression C"),
    TDIGEST
        .reads("tdigest.min", 2, |ctx| commands::extreme(ctx, Ascending))
        .summary("Returns the lowest observation of a t-digest.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    TDIGEST
        .reads("tdigest.quantile", -3, commands::quantile)
        .summary("Estimates the values at quantiles.")
        .syntax("key quantile:double..."),
    TDIGEST
        .reads("tdigest.rank", -3, |ctx| commands::rank(ctx, Ascending))
        .summary("Estimates the number of observations below each value.")
        .syntax("key value:double..."),
    TDIGEST
        .shrinks("tdigest.reset", 2, commands::reset)
        .summary("Removes all observations from a t-digest.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    TDIGEST
        .reads("tdigest.revrank", -3, |ctx| commands::rank(ctx, Descending))
        .summary("Estimates the number of observations above each value.")
        .syntax("key value:double..."),
    TDIGEST
        .reads("tdigest.trimmed_mean", 4, commands::trimmed_mean)
        .summary("Estimates the mean of the observations between two quantiles.")
        .syntax("key low-quantile:double high-quantile:double"),
];
