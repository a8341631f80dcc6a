//! Measures the hash table: lookups, insertions, removals and random entries. Each record has its
//! own allocation, as keys have. 100,000 entries fit into the cache, 5,000,000 do not.

use std::time::Instant;

use base::{hash::hash, rng::Rng};
use bench::{Options, Result, Subcommand};
use storage::data::hashtable::{Entry, Table};

use crate::timing::Timer;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "table",
    about: "The hash table.",
    options: &[("entries N", "5000000", "of the large table; the small one has a fiftieth")],
    run,
};

/// Number of lookups that are prepared before a benchmark.
const QUERIES: usize = 1 << 20;
/// Number of lookups that are prefetched together, as in a pipeline.
const BATCH: usize = 16;

struct Record {
    key: [u8; 16],
    _value: u64,
}

struct Owned(Box<Record>);

impl Entry for Owned {
    #[inline]
    fn key(&self) -> &[u8] {
        &self.0.key
    }
}

fn key(n: u64) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    let mut rest = n;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

fn records(entries: u64) -> Vec<(u64, Owned)> {
    let record = |n| {
        let key = key(n);
        (hash(&key), Owned(Box::new(Record { key, _value: n })))
    };
    (0..entries).map(record).collect()
}

fn fill(table: &mut Table<Owned>, records: Vec<(u64, Owned)>) {
    for (hash, entry) in records {
        table.insert(hash, entry);
    }
}

/// Prepares lookups of random keys in `from..from + count`.
fn queries(from: u64, count: u64) -> Vec<(u64, [u8; 16])> {
    let mut rng = Rng::seeded(1);
    let query = |_| {
        let key = key(from + rng.below(count));
        (hash(&key), key)
    };
    (0..QUERIES).map(query).collect()
}

fn lookups(timer: &Timer, table: &Table<Owned>, entries: u64) {
    for (name, from) in [("get hit", 0), ("get miss", entries)] {
        let queries = queries(from, entries);
        let mut at = 0;
        timer.measure(name, 1, || {
            at = (at + 1) % QUERIES;
            let (hash, key) = &queries[at];
            table.get(*hash, key).is_some()
        });
    }
    let queries = queries(0, entries);
    let mut at = 0;
    timer.measure("get 16 hits, prefetched", 1, || {
        at = (at + BATCH) % QUERIES;
        let batch = &queries[at..at + BATCH];
        batch.iter().for_each(|(hash, _)| table.prefetch_bucket(*hash));
        batch.iter().for_each(|(hash, _)| table.prefetch_entry(*hash));
        batch.iter().filter(|(hash, key)| table.get(*hash, key).is_some()).count()
    });
    let mut rng = Rng::seeded(2);
    timer.measure("random", 1, || table.random(&mut rng).is_some());
    timer.measure("sample 5", 1, || {
        let mut bytes = 0;
        table.sample(&mut rng, 5, |e| bytes += e.key().len());
        bytes
    });
}

fn changes(timer: &Timer, mut table: Table<Owned>, entries: u64) {
    let queries = queries(0, entries);
    let mut at = 0;
    timer.measure("remove and insert", 1, || {
        at = (at + 1) % QUERIES;
        let (hash, key) = &queries[at];
        if let Some(entry) = table.remove(*hash, key) {
            table.insert(*hash, entry);
        }
    });
    drop(table);
    timer.measure_samples("insert, growing from nothing", entries, || {
        let records = records(entries);
        let mut table = Table::new();
        let start = Instant::now();
        fill(&mut table, records);
        start.elapsed()
    });
    timer.measure_samples("remove, shrinking to nothing", entries, || {
        let mut table = Table::new();
        fill(&mut table, records(entries));
        let keys: Vec<_> = (0..entries).map(key).map(|key| (hash(&key), key)).collect();
        let mut removed = Vec::with_capacity(keys.len());
        let start = Instant::now();
        removed.extend(keys.iter().filter_map(|(hash, key)| table.remove(*hash, key)));
        start.elapsed()
    });
}

fn run(options: &Options) -> Result {
    let large: u64 = options.get("entries")?;
    for entries in [large.div_ceil(50), large] {
        let mut table = Table::new();
        fill(&mut table, records(entries));
        let bytes = table.heap_bytes() as f64 / entries as f64;
        let timer = Timer::new(&format!("{entries} entries, {bytes:.2} bytes for each"), options);
        lookups(&timer, &table, entries);
        changes(&timer, table, entries);
    }
    Ok(())
}
