//! The `search-*` directives.

use config::{Directive, TextRule, memory, plain, row};

const INT_MAX: i128 = i32::MAX as i128;

/// The dialect of queries that have no DIALECT option.
pub static DEFAULT_DIALECT: Directive = Directive::of_module(
    row("search-default-dialect", plain(1, 4)).sharable(),
    1,
    "The dialect of a query that has no `DIALECT` option.",
);

/// The timeout, in milliseconds, of queries that have no TIMEOUT option. 0 means no limit.
pub static TIMEOUT_MS: Directive = Directive::of_module(
    row("search-timeout", plain(0, INT_MAX)).sharable(),
    30_000,
    "The timeout in milliseconds of a query that has no `TIMEOUT` option. 0 means no limit.",
);

/// The maximum offset and the maximum count in the LIMIT of FT.SEARCH.
pub static MAX_SEARCH_RESULTS: Directive = Directive::of_module(
    row("search-max-search-results", plain(0, INT_MAX)).sharable(),
    1_000_000,
    "The largest offset and count allowed in the `LIMIT` clause of `FT.SEARCH`.",
);

/// The limit on the total memory of all running queries and cursors, in bytes.
pub static MAX_QUERY_MEMORY: Directive = Directive::of_module(
    row("search-max-query-memory", memory(1 << 20, i64::MAX as i128)).sharable(),
    512 << 20,
    "The memory limit for all running queries and cursors on a node. It is capped at one eighth \
     of `maxmemory`.",
);

/// How long a query may run in one event-loop iteration, in microseconds.
pub static SLICE_US: Directive = Directive::of_module(
    row("search-slice-us", plain(1, 100_000)),
    1000,
    "The number of microseconds for which a query may run before it yields to the event loop.",
);

/// Declares a directive that tunes something that this module does not have.
const fn unused(name: &'static str, default: usize, description: &'static str) -> Directive {
    let row = row(name, plain(0, i64::MAX as i128)).sharable().without_effect();
    Directive::of_module(row, default, description)
}

pub(crate) const ALL: &[&Directive] = &[
    &DEFAULT_DIALECT,
    &TIMEOUT_MS,
    &MAX_SEARCH_RESULTS,
    &MAX_QUERY_MEMORY,
    &SLICE_US,
    &Directive::text_of_module(
        row("search-enable-unstable-features", TextRule::YES_OR_NO).sharable().without_effect(),
        "no",
        "Whether preview features such as `COLLECT` are available. Here they always are.",
    ),
    // Other values of these directives would change the results of queries.
    &Directive::fixed(
        "search-cursor-max-idle",
        "300000",
        "The largest `MAXIDLE` of a cursor, in milliseconds.",
    ),
    &Directive::fixed(
        "search-default-scorer",
        "BM25STD",
        "The scorer of a query without `SCORER`.",
    ),
    &Directive::fixed("search-index-cursor-limit", "128", "The number of cursors per index."),
    &Directive::fixed(
        "search-max-aggregate-results",
        "-1",
        "The largest `LIMIT` of `FT.AGGREGATE`. -1 means no limit.",
    ),
    &Directive::fixed(
        "search-min-phonetic-term-len",
        "3",
        "The length from which words match phonetically.",
    ),
    &Directive::fixed("search-min-prefix", "1", "The length of the shortest prefix in a query."),
    &Directive::fixed("search-min-stem-len", "4", "The length from which words are stemmed."),
    &Directive::fixed(
        "search-multi-text-slop",
        "100",
        "The distance in words between the texts of an array.",
    ),
    &Directive::fixed(
        "search-on-oom",
        "fail",
        "Whether a query without memory returns partial results.",
    ),
    &Directive::fixed(
        "search-on-timeout",
        "fail",
        "Whether a query that times out returns partial results.",
    ),
    // These directives tune the threads, the garbage collector and the data structures of Redis.
    &unused(
        "search-bg-index-sleep-duration-us",
        1,
        "The length of a pause in background indexing.",
    ),
    &unused("search-bg-index-sleep-gap", 100, "The work between pauses in background indexing."),
    &unused("search-conn-per-shard", 0, "The number of connections to each shard."),
    &unused("search-cursor-reply-threshold", 1, "When a coordinator reads more from the shards."),
    &unused("search-fork-gc-clean-threshold", 100, "The garbage at which an index is cleaned."),
    &unused("search-fork-gc-retry-interval", 5, "The seconds before a failed cleanup is retried."),
    &unused("search-fork-gc-run-interval", 30, "The seconds between two cleanups."),
    &unused("search-fork-gc-sleep-before-exit", 0, "Delays a cleanup, for tests."),
    &unused("search-gc-scan-size", 100, "The batch size of a cleanup."),
    &unused("search-io-threads", 1, "The number of I/O threads of a coordinator."),
    &unused("search-max-doctablesize", 1_000_000, "The size of the hash table of documents."),
    &unused("search-max-expansions", 200, "Another name for `search-max-prefix-expansions`."),
    &unused(
        "search-max-prefix-expansions",
        200,
        "The number of terms that a prefix may match. redis-rust always uses all of them.",
    ),
    &unused("search-min-operation-workers", 4, "The number of threads while data is loaded."),
    &unused("search-threads", 20, "The number of threads of a coordinator."),
    &unused("search-tiered-hnsw-buffer-limit", 1024, "The vectors that may wait for the graph."),
    &unused("search-topology-validation-timeout", 30_000, "The wait for connections to shards."),
    &unused("search-union-iterator-heap", 20, "The size from which a union uses a heap."),
    &unused("search-vss-max-resize", 0, "The bytes by which a vector index may grow at once."),
    &unused("search-workers", 0, "The number of threads that run queries."),
    &unused("search-workers-priority-bias-threshold", 1, "The threads that prefer queries."),
];
