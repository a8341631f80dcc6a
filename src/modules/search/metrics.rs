//! The metrics of search. In a cluster, they describe this node's share of each index.

use std::cmp::Reverse;

use node::observe::sheet::{Kind, Sheet};
use storage::keyspace::Keyspace;

use crate::index::Index;
use crate::state::SearchState;

/// Only the largest indexes have their own samples. Some applications make thousands.
const NAMED_MAX: usize = 100;

pub fn write(state: &SearchState, keyspace: &Keyspace, shows_names: bool, sheet: &mut Sheet) {
    let mut indexes: Vec<_> = state.indexes.iter().map(|it| (it, it.heap_bytes())).collect();
    let (bytes, queries): (usize, _) = (indexes.iter().map(|it| it.1).sum(), &state.queries);
    for (name, help, value) in [
        ("search_indexes", "Indexes in all databases", indexes.len()),
        ("search_memory_bytes", "Estimated memory of all indexes", bytes),
        ("search_waiting_queries", "Queries that wait for their next slice", queries.waiting()),
        ("search_cursors", "Open cursors", queries.cursor_count()),
        ("search_query_memory_bytes", "Memory of these queries and cursors", queries.heap_bytes()),
    ] {
        sheet.single(name, Kind::Gauge, help, value);
    }
    if !shows_names || indexes.is_empty() {
        return;
    }
    indexes.sort_by_key(|&(_, bytes)| Reverse(bytes));
    let mut family = |name: &str, kind, help: &str, figure: &dyn Fn(&Index) -> f64| {
        let name = format!("search_index_{name}");
        sheet.begin(&name, kind, help);
        for (index, _) in indexes.iter().take(NAMED_MAX) {
            let (db, shown) =
                (format!("db{}", index.name.db), index.name.bytes.escape_ascii().to_string());
            sheet.labelled(&name, &[("db", &db), ("index", &shown)], &figure(index).to_string());
        }
    };
    family("documents", Kind::Gauge, "Indexed keys", &|it| it.visible_count() as f64);
    family("memory_bytes", Kind::Gauge, "Estimated memory", &|it| it.heap_bytes() as f64);
    family("scanned_ratio", Kind::Gauge, "Queries wait until this is 1", &|it| {
        state.indexes.scanned_share(it, keyspace)
    });
    family("vector_backlog", Kind::Gauge, "Changes that the graphs lack", &|it| {
        it.vectors.backlog() as f64
    });
    family("failures_total", Kind::Counter, "Keys with a value that does not fit", &|it| {
        it.failures.count as f64
    });
}
