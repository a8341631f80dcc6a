//! FT.INFO. Libraries read some entries by their position, so the order is that of Redis.

use base::resp::{Cursor, Error, Reply};

use super::tally::{self, Census, Sums};
use super::{Setup, Task, View};
use crate::vectors::VectorIndex;
use crate::work::Allowance;

/// The most cursors of one index on one node, as in Redis.
pub const CURSORS_MAX: usize = 128;
const MEGABYTE: f64 = (1 << 20) as f64;
/// Begins the name of a sum that has the last error of a shard, a zero byte, and its key.
const FAILURE: &[u8] = b"failure ";

/// How a figure follows from the sums.
enum Figure {
    Count(&'static str),
    Megabytes(&'static str),
    Ratio(&'static str, &'static str),
    Flag(&'static str),
}

/// Positions are a part of the forward index. Values for SORTBY come from the keys, and have no
/// sum.
const FIGURES: &[(&str, Figure)] = &[
    ("num_docs", Figure::Count("docs")),
    ("max_doc_id", Figure::Count("ids")),
    ("num_terms", Figure::Count("terms")),
    ("num_records", Figure::Count("records")),
    ("inverted_sz_mb", Figure::Megabytes("inverted")),
    ("vector_index_sz_mb", Figure::Megabytes("vectors")),
    ("offset_vectors_sz_mb", Figure::Megabytes("forward")),
    ("doc_table_size_mb", Figure::Megabytes("documents")),
    ("sortable_values_size_mb", Figure::Megabytes("sortable")),
    ("key_table_size_mb", Figure::Megabytes("keys")),
    ("total_index_memory_sz_mb", Figure::Megabytes("all")),
    ("records_per_doc_avg", Figure::Ratio("records", "docs")),
    ("bytes_per_record_avg", Figure::Ratio("inverted", "records")),
    ("offsets_per_term_avg", Figure::Ratio("words", "records")),
    ("offset_bits_per_record_avg", Figure::Ratio("forward bits", "records")),
    ("hash_indexing_failures", Figure::Count("failures")),
    ("indexing", Figure::Flag("scanning")),
    ("percent_indexed", Figure::Ratio("scanned", "shards")),
    ("vector_backlog", Figure::Count("backlog")),
];

/// The cursors of this node: all, and those of the index.
struct Info([usize; 2]);

pub fn begin(args: Cursor<'_>, setup: Setup<'_>) -> Result<Box<dyn Task>, Error> {
    args.end()?;
    let cursors = [setup.queries.cursor_count(), setup.queries.cursors_of(setup.index.serial)];
    Ok(tally::begin(Box::new(Info(cursors)), setup.role))
}

impl Census for Info {
    fn count(
        &mut self,
        View { indexes, index, keyspace, .. }: View,
        sums: &mut Sums,
        _: &mut Allowance,
    ) -> bool {
        let (stats, documents) = (index.postings.stats(), &index.documents);
        for (name, number) in [
            ("docs", index.visible_count()),
            ("ids", index.postings.all().max().map_or(0, |id| id as usize + 1)),
            ("terms", stats.terms),
            ("records", stats.records),
            ("words", (index.postings.mean_length() * documents.len() as f64) as usize),
            ("inverted", stats.inverted_bytes),
            ("vectors", index.vectors.iter().map(VectorIndex::heap_bytes).sum()),
            ("forward", stats.forward_bytes),
            ("forward bits", 8 * stats.forward_bytes),
            ("documents", documents.heap_bytes() - documents.key_bytes()),
            ("keys", documents.key_bytes()),
            ("all", index.heap_bytes()),
            ("failures", index.failures.count as usize),
            ("scanning", index.is_scanning().into()),
            ("shards", 1),
            ("backlog", index.vectors.backlog()),
        ] {
            sums.add(name.as_bytes(), number as f64);
        }
        sums.add(b"scanned", indexes.scanned_share(index, keyspace));
        if let Some((key, error)) = &index.failures.last {
            let error = error.to_string().replace('\0', " ");
            sums.add(&[FAILURE, error.as_bytes(), b"\0", key].concat(), 1.0);
        }
        true
    }

    fn write(&self, view: View<'_>, sums: &Sums, out: &mut Reply) {
        let (map, sum) = (out.map_deferred(), |name: &str| sums.get(name.as_bytes()));
        out.simple("index_name");
        out.bulk(&view.index.name.bytes);
        let described = view.index.layout().definition.write_info(out);
        for (name, figure) in FIGURES {
            out.simple(name);
            match *figure {
                Figure::Count(of) => out.int(sum(of) as i64),
                Figure::Megabytes(of) => out.double(sum(of) / MEGABYTE),
                Figure::Ratio(of, to) => out.double(sum(of) / sum(to).max(1.0)),
                Figure::Flag(of) => out.int((sum(of) > 0.0).into()),
            }
        }
        self.write_cursors(out);
        write_errors(sums, out);
        out.end(map, 1 + described + FIGURES.len() + 2);
    }

    fn awaits_scan(&self) -> bool {
        false
    }
}

impl Info {
    fn write_cursors(&self, out: &mut Reply) {
        let names = ["global_idle", "global_total", "index_capacity", "index_total"];
        out.simple("cursor_stats");
        out.map(names.len());
        for (name, count) in names.into_iter().zip([self.0[0], self.0[0], CURSORS_MAX, self.0[1]]) {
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
