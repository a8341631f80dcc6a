//! The `search-*` directives.

use node::config::{Directive, memory, plain, row};

const INT_MAX: i128 = i32::MAX as i128;

/// The dialect of queries that have no DIALECT option.
pub static DEFAULT_DIALECT: Directive = Directive::of_module(
    row("search-default-dialect", plain(1, 4)).hidden().sharable(),
    1,
    "The dialect of a query that has no `DIALECT` option.",
);

/// The timeout, in milliseconds, of queries that have no TIMEOUT option. 0 means no limit.
pub static TIMEOUT_MS: Directive = Directive::of_module(
    row("search-timeout", plain(0, INT_MAX)).hidden().sharable(),
    30_000,
    "The timeout in milliseconds of a query that has no `TIMEOUT` option. 0 means no limit.",
);

/// The maximum offset and the maximum count in the LIMIT of FT.SEARCH.
pub static MAX_SEARCH_RESULTS: Directive = Directive::of_module(
    row("search-max-search-results", plain(0, INT_MAX)).hidden().sharable(),
    1_000_000,
    "The largest offset and count allowed in the `LIMIT` clause of `FT.SEARCH`.",
);

/// The limit on the total memory of all running queries and cursors, in bytes.
pub static MAX_QUERY_MEMORY: Directive = Directive::of_module(
    row("search-max-query-memory", memory(1 << 20, i64::MAX as i128)).hidden().sharable(),
    512 << 20,
    "The memory limit for all running queries and cursors on a node. It is capped at one eighth \
     of `maxmemory`.",
);

/// How long a query may run in one event-loop iteration, in microseconds.
pub static SLICE_US: Directive = Directive::of_module(
    row("search-slice-us", plain(1, 100_000)).hidden(),
    1000,
    "The number of microseconds for which a query may run before it yields to the event loop.",
);

pub(crate) const ALL: &[&Directive] =
    &[&DEFAULT_DIALECT, &TIMEOUT_MS, &MAX_SEARCH_RESULTS, &MAX_QUERY_MEMORY, &SLICE_US];
