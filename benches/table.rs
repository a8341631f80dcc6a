//! Measures the hash table: lookups, insertions, removals and random entries. Each record has its
//! own allocation, as keys have. 100,000 entries fit into the cache, 5,000,000 do not.

#[path = "common/timing.rs"]
mod timing;

use std::time::Instant;

use redis_rust::base::{hash::hash, rng::Rng};
use redis_rust::data::hashtable::{Entry, Table};
use timing::{measure, measure_samples};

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

fn lookups(table: &Table<Owned>, entries: u64) {
    for (name, from) in [("get hit", 0), ("get miss", entries)] {
        let queries = queries(from, entries);
        let mut at = 0;
        measure(name, 1, || {
            at = (at + 1) % QUERIES;
            let (hash, key) = &queries[at];
            table.get(*hash, key).is_some()
        });
    }
    let queries = queries(0, entries);
    let mut at = 0;
    measure("get 16 hits, prefetched", 1, || {
        at = (at + BATCH) % QUERIES;
        let batch = &queries[at..at + BATCH];
        batch.iter().for_each(|(hash, _)| table.prefetch_bucket(*hash));
        batch.iter().for_each(|(hash, _)| table.prefetch_entry(*hash));
        batch.iter().filter(|(hash, key)| table.get(*hash, key).is_some()).count()
    });
    let mut rng = Rng::seeded(2);
    measure("random", 1, || table.random(&mut rng).is_some());
    measure("sample 5", 1, || {
        let mut bytes = 0;
        table.sample(&mut rng, 5, |e| bytes += e.key().len());
        bytes
    });
}

fn changes(mut table: Table<Owned>, entries: u64) {
    let queries = queries(0, entries);
    let mut at = 0;
    measure("remove and insert", 1, || {
        at = (at + 1) % QUERIES;
        let (hash, key) = &queries[at];
        if let Some(entry) = table.remove(*hash, key) {
            table.insert(*hash, entry);
        }
    });
    drop(table);
    measure_samples("insert, growing from nothing", entries, || {
        let records = records(entries);
        let mut table = Table::new();
        let start = Instant::now();
        fill(&mut table, records);
        start.elapsed()
    });
    measure_samples("remove, shrinking to nothing", entries, || {
        let mut table = Table::new();
        fill(&mut table, records(entries));
        let keys: Vec<_> = (0..entries).map(key).map(|key| (hash(&key), key)).collect();
        let mut removed = Vec::with_capacity(keys.len());
        let start = Instant::now();
        removed.extend(keys.iter().filter_map(|(hash, key)| table.remove(*hash, key)));
        start.elapsed()
    });
}

fn main() {
    for entries in [100_000, 5_000_000] {
        let mut table = Table::new();
        fill(&mut table, records(entries));
        let bytes = table.heap_bytes() as f64 / entries as f64;
        println!("table of {entries}: {bytes:.2} bytes per entry");
        lookups(&table, entries);
        changes(table, entries);
    }
}
