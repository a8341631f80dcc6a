//! The metrics and the INFO section of the search module. In a cluster, they cover only this node's
//! share of each index.

use std::cmp::Reverse;

use base::sort::CompactSort;
use clients::observe::fields::Fields;
use clients::observe::prometheus::{MetricKind, MetricsText};
use storage::keyspace::Keyspace;

use crate::index::Index;
use crate::state::SearchState;
use crate::vectors::VectorIndex;

/// Only this many indexes, the largest ones, get per-index metrics, because some applications
/// create thousands.
const NAMED_MAX: usize = 100;

/// Writes the totals and, if `shows_names` is set, the metrics that are labelled with index names.
pub fn write(state: &SearchState, keyspace: &Keyspace, shows_names: bool, sheet: &mut MetricsText) {
    let mut indexes: Vec<_> =
        state.indexes.iter().map(|index| (index, index.heap_bytes())).collect();
    let bytes: usize = indexes.iter().map(|(_, bytes)| bytes).sum();
    let queries = &state.queries;
    for (name, help, value) in [
        ("search_indexes", "Indexes in all databases", indexes.len()),
        ("search_memory_bytes", "Estimated memory of all indexes", bytes),
        ("search_waiting_queries", "Queries waiting for their next time slice", queries.waiting()),
        ("search_cursors", "Open cursors", queries.cursor_count()),
        ("search_shard_cursors", "Cursors kept for coordinators", queries.shard_cursor_count()),
        (
            "search_query_memory_bytes",
            "Memory of waiting queries and cursors",
            queries.heap_bytes(),
        ),
    ] {
        sheet.single(name, MetricKind::Gauge, help, value);
    }

    if !shows_names || indexes.is_empty() {
        return;
    }
    indexes.compact_sort_by_key(|&(_, bytes)| Reverse(bytes));
    let mut family = |name: &str, kind, help: &str, value_of: &dyn Fn(&Index) -> f64| {
        let name = format!("search_index_{name}");
        sheet.begin(&name, kind, help);
        for (index, _) in indexes.iter().take(NAMED_MAX) {
            let db = format!("db{}", index.name.db);
            let index_name = index.name.bytes.escape_ascii().to_string();
            sheet.labelled(
                &name,
                &[("db", &db), ("index", &index_name)],
                &value_of(index).to_string(),
            );
        }
    };
    family("documents", MetricKind::Gauge, "Indexed keys", &|index| index.visible_count() as f64);
    family("memory_bytes", MetricKind::Gauge, "Estimated memory", &|index| {
        index.heap_bytes() as f64
    });
    family(
        "scanned_ratio",
        MetricKind::Gauge,
        "Backfill progress; queries wait until it is 1",
        &|index| state.indexes.backfill_progress(index, keyspace),
    );
    family(
        "vector_backlog",
        MetricKind::Gauge,
        "Changes not yet applied to the HNSW graphs",
        &|index| index.vectors.backlog() as f64,
    );
    family(
        "failures_total",
        MetricKind::Counter,
        "Keys not indexed because of an invalid value",
        &|index| index.failures.count as f64,
    );
}

/// Adds the fields of `INFO search`, under the names that Redis gives them.
pub fn add_info(state: &SearchState, fields: &mut Fields) {
    let indexes = || state.indexes.iter();
    let sizes: Vec<usize> = indexes().map(Index::heap_bytes).collect();
    let failures = || indexes().map(|index| index.failures.count as usize);
    let vectors = indexes().flat_map(|index| index.vectors.iter());
    let is_indexing = |index: &&Index| index.is_backfilling() || index.vectors.backlog() > 0;

    for (name, value) in [
        ("search_number_of_indexes", sizes.len()),
        ("search_number_of_active_indexes_indexing", indexes().filter(is_indexing).count()),
        ("search_total_num_docs_in_indexes", indexes().map(Index::visible_count).sum()),
        ("search_used_memory_indexes", sizes.iter().sum()),
        ("search_smallest_memory_index", sizes.iter().copied().min().unwrap_or(0)),
        ("search_largest_memory_index", sizes.iter().copied().max().unwrap_or(0)),
        ("search_used_memory_vector_index", vectors.map(VectorIndex::heap_bytes).sum()),
        ("search_total_active_queries", state.queries.waiting()),
        ("search_cursors_user_idle", state.queries.cursor_count()),
        ("search_errors_indexing_failures", failures().sum()),
        ("search_errors_for_index_with_max_failures", failures().max().unwrap_or(0)),
    ] {
        fields.add(name, value);
    }
}
