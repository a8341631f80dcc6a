//! The `search-*` directives.

use node::config::{Directive, memory, plain, row};

const INT_MAX: i128 = i32::MAX as i128;

/// The dialect of a query without the option DIALECT.
pub static DEFAULT_DIALECT: Directive =
    Directive::of_module(row("search-default-dialect", plain(1, 4)).hidden().sharable(), 1);

/// Milliseconds after which a query without the option TIMEOUT fails. 0 means no limit.
pub static TIMEOUT_MS: Directive =
    Directive::of_module(row("search-timeout", plain(0, INT_MAX)).hidden().sharable(), 30_000);

/// The greatest offset and count in the LIMIT of FT.SEARCH.
pub static MAX_SEARCH_RESULTS: Directive = Directive::of_module(
    row("search-max-search-results", plain(0, INT_MAX)).hidden().sharable(),
    1_000_000,
);

/// The bytes that all running queries and cursors may keep together.
pub static MAX_QUERY_MEMORY: Directive = Directive::of_module(
    row("search-max-query-memory", memory(1 << 20, i64::MAX as i128)).hidden().sharable(),
    512 << 20,
);

/// Microseconds that a query may take in one turn of the event loop.
pub static SLICE_US: Directive =
    Directive::of_module(row("search-slice-us", plain(1, 100_000)).hidden(), 1000);

pub(crate) const ALL: &[&Directive] =
    &[&DEFAULT_DIALECT, &TIMEOUT_MS, &MAX_SEARCH_RESULTS, &MAX_QUERY_MEMORY, &SLICE_US];
