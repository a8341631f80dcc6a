//! FT.INFO. The entries are in the same order as in Redis, because some client libraries read them
//! by position.
//!
//! Each shard reports its statistics as named sums, which the coordinator adds up (see `tally.rs`).
//! [`METRICS`] then derives the entries of the reply from those sums.

use base::resp::{Cursor, Error, Reply};

use super::tally::{self, Sums, TallyCommand};
use super::{IndexView, QueryTask, TaskSetup};
use crate::vectors::VectorIndex;
use crate::work::WorkBudget;

/// The maximum number of cursors per index and user on one node. Redis has this limit per index.
pub const CURSORS_MAX: usize = 128;
const MEGABYTE: f64 = (1 << 20) as f64;
/// Lets a shard report its last indexing error as the name of a sum. The name consists of this
/// prefix, the error message, a zero byte and the key.
const FAILURE: &[u8] = b"failure ";

/// How a value in the reply is derived from the named sums.
enum InfoMetric {
    Count(&'static str),
    Megabytes(&'static str),
    Ratio(&'static str, &'static str),
    Flag(&'static str),
}

/// Word positions are stored in the forward index, so that is what the `offset_*` entries describe.
const METRICS: &[(&str, InfoMetric)] = &[
    ("num_docs", InfoMetric::Count("docs")),
    ("max_doc_id", InfoMetric::Count("ids")),
    ("num_terms", InfoMetric::Count("terms")),
    ("num_records", InfoMetric::Count("records")),
    ("inverted_sz_mb", InfoMetric::Megabytes("inverted")),
    ("vector_index_sz_mb", InfoMetric::Megabytes("vectors")),
    ("offset_vectors_sz_mb", InfoMetric::Megabytes("forward")),
    ("doc_table_size_mb", InfoMetric::Megabytes("documents")),
    ("sortable_values_size_mb", InfoMetric::Megabytes("sortable")),
    ("key_table_size_mb", InfoMetric::Megabytes("keys")),
    ("geoshapes_sz_mb", InfoMetric::Megabytes("shapes")),
    ("total_index_memory_sz_mb", InfoMetric::Megabytes("all")),
    ("records_per_doc_avg", InfoMetric::Ratio("records", "docs")),
    ("bytes_per_record_avg", InfoMetric::Ratio("inverted", "records")),
    ("offsets_per_term_avg", InfoMetric::Ratio("words", "records")),
    ("offset_bits_per_record_avg", InfoMetric::Ratio("forward bits", "records")),
    ("hash_indexing_failures", InfoMetric::Count("failures")),
    ("indexing", InfoMetric::Flag("scanning")),
    ("percent_indexed", InfoMetric::Ratio("scanned", "shards")),
    ("vector_backlog", InfoMetric::Count("backlog")),
];

/// The number of open cursors on this node.
struct Info {
    all_cursors: usize,
    index_cursors: usize,
}

pub fn begin(
    args: Cursor<'_>,
    setup: TaskSetup<'_>,
    _: &mut WorkBudget,
) -> Result<Box<dyn QueryTask>, Error> {
    args.end()?;
    let info = Info {
        all_cursors: setup.queries.cursor_count(),
        index_cursors: setup.queries.cursors_of(setup.index.serial),
    };
    Ok(tally::begin(Box::new(info), setup.role))
}

impl TallyCommand for Info {
    fn count(
        &mut self,
        IndexView { indexes, index, keyspace, .. }: IndexView,
        sums: &mut Sums,
        _: &mut WorkBudget,
    ) -> bool {
        let stats = index.postings.stats();
        let documents = &index.documents;
        for (name, number) in [
            ("docs", index.visible_count()),
            ("ids", index.postings.id_end()),
            ("terms", stats.terms),
            ("records", stats.records),
            ("words", (index.postings.mean_length() * documents.len() as f64) as usize),
            ("inverted", stats.inverted_bytes),
            ("vectors", index.vectors.iter().map(VectorIndex::heap_bytes).sum()),
            ("forward", stats.forward_bytes),
            ("forward bits", 8 * stats.forward_bytes),
            ("documents", documents.heap_bytes() - documents.key_bytes()),
            ("sortable", stats.column_bytes),
            ("keys", documents.key_bytes()),
            ("shapes", index.shapes.heap_bytes()),
            ("all", index.heap_bytes()),
            ("failures", index.failures.count as usize),
            ("scanning", index.is_backfilling().into()),
            ("shards", 1),
            ("backlog", index.vectors.backlog()),
        ] {
            sums.add(name.as_bytes(), number as f64);
        }
        sums.add(b"scanned", indexes.backfill_progress(index, keyspace));

        if let Some((key, error)) = &index.failures.last {
            let error = error.to_string().replace('\0', " ");
            sums.add(&[FAILURE, error.as_bytes(), b"\0", key].concat(), 1.0);
        }
        true
    }

    fn write(&self, view: IndexView<'_>, sums: &Sums, out: &mut Reply) {
        let map = out.map_deferred();
        out.simple("index_name");
        out.bulk(&view.index.name.bytes);
        let definition_entries = view.index.layout().definition.write_info(out);

        let sum = |name: &str| sums.get(name.as_bytes());
        for (name, metric) in METRICS {
            out.simple(name);
            match *metric {
                InfoMetric::Count(of) => out.int(sum(of) as i64),
                InfoMetric::Megabytes(of) => out.double(sum(of) / MEGABYTE),
                InfoMetric::Ratio(of, to) => out.double(sum(of) / sum(to).max(1.0)),
                InfoMetric::Flag(of) => out.int((sum(of) > 0.0).into()),
            }
        }

        self.write_cursors(out);
        write_errors(sums, out);
        // The extra entries are `index_name`, and the two for cursors and errors.
        out.end(map, 1 + definition_entries + METRICS.len() + 2);
    }

    fn awaits_backfill(&self) -> bool {
        false
    }
}

impl Info {
    fn write_cursors(&self, out: &mut Reply) {
        let entries = [
            ("global_idle", self.all_cursors),
            ("global_total", self.all_cursors),
            ("index_capacity", CURSORS_MAX),
            ("index_total", self.index_cursors),
        ];
        out.simple("cursor_stats");
        out.map(entries.len());
        for (name, count) in entries {
            out.simple(name);
            out.int(count as i64);
        }
    }
}

fn write_errors(sums: &Sums, out: &mut Reply) {
    let last = sums.under(FAILURE).take(1);
    let mut texts = last.flat_map(|(name, _)| name.splitn(2, |&byte| byte == 0));

    out.simple("Index Errors");
    out.map(3);
    out.simple("indexing failures");
    out.int(sums.get(b"failures") as i64);
    for name in ["last indexing error", "last indexing error key"] {
        out.simple(name);
        out.bulk(texts.next().unwrap_or(b"N/A"));
    }
}
