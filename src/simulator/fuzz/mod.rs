//! The fuzz targets. Each target feeds arbitrary bytes to one part of the node and panics if an
//! invariant is violated. `.ci/fuzz` runs the targets under libFuzzer. `cargo test-long` runs
//! each target on its seed inputs, which include the past findings in `tests/data/fuzz/TARGET`.
//!
//! A target repairs lengths, checksums and signatures, so that the fuzzer gets past them. A module
//! command that takes too much time or memory is a finding in every target (`bench.rs`).

mod amplified;
mod aof;
mod backup;
mod bench;
mod bus;
mod certificates;
mod change_feed;
mod forger;
mod graphs;
mod lua;
mod postings;
mod rdb;
mod replies;
mod requests;
mod search;
mod shared;
mod time_series;
mod traffic;
mod types;

use std::fs;
use std::path::{Path, PathBuf};

use redis_rust::testing::register_modules;

type Seeds = Vec<Vec<u8>>;

/// A fuzz target and its seed corpus.
pub struct Target {
    /// The argument of `.ci/fuzz`.
    pub name: &'static str,
    /// Returns whether the node has accepted the input.
    pub run: fn(&[u8]) -> bool,
    seeds: fn() -> Seeds,
}

impl Target {
    /// Returns the seed corpus: valid inputs and past findings.
    pub fn seeds(&self) -> Seeds {
        register_modules();
        let kept = format!("fuzz/{}", self.name);
        [(self.seeds)(), if data(&kept).exists() { files(&kept) } else { Vec::new() }].concat()
    }
}

macro_rules! targets {
    ($($file:ident::$name:ident from $seeds:path,)*) => {
        /// All targets.
        pub const TARGETS: &[Target] = &[$(Target {
            name: stringify!($name),
            run: |input| {
                register_modules();
                $file::$name(input)
            },
            seeds: $seeds,
        }),*];

        $(#[test]
        fn $name() {
            run_seeds(stringify!($name));
        })*
    };
}

targets! {
    requests::requests from requests::request_seeds,
    requests::commands from requests::command_seeds,
    replies::replies from replies::seeds,
    rdb::restore from rdb::restore_seeds,
    rdb::rdb from rdb::file_seeds,
    aof::aof from aof::seeds,
    backup::backup from backup::seeds,
    backup::chunk from backup::chunk_seeds,
    change_feed::feed_cursors from change_feed::cursor_seeds,
    change_feed::feed_sections from change_feed::section_seeds,
    change_feed::feed_entries from change_feed::entry_seeds,
    change_feed::feed_units from change_feed::unit_seeds,
    bus::packets from bus::packet_seeds,
    bus::cluster from bus::cluster_seeds,
    bus::nodes_conf from bus::file_seeds,
    shared::shared_items from shared::seeds,
    amplified::modules from amplified::seeds,
    search::search from search::seeds,
    search::search_rounds from search::round_seeds,
    graphs::graphs from graphs::seeds,
    postings::postings from postings::seeds,
    certificates::certificates from Vec::new,
    lua::cjson from lua::cjson_seeds,
    lua::cmsgpack from lua::cmsgpack_seeds,
    lua::patterns from lua::pattern_seeds,
    types::array_patterns from types::array_pattern_seeds,
    time_series::series_chunks from time_series::chunk_seeds,
    types::json_text from types::text_seeds,
    types::json_paths from types::path_seeds,
    types::bloom_chunks from types::chunk_seeds,
    types::sketch_chunks from types::sketch_seeds,
    types::vector_filters from types::filter_seeds,
}

#[cfg(test)]
fn run_seeds(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("a target");
    let seeds = target.seeds();
    let mut accepted = 0;
    for seed in &seeds {
        let outcome = std::panic::catch_unwind(|| (target.run)(seed));
        accepted += usize::from(outcome.unwrap_or_else(|_| panic!("{}", seed.escape_ascii())));
    }
    // If most seeds were rejected, the fuzzer would never get past input validation.
    assert!(accepted * 3 > seeds.len() * 2, "{accepted} of {} seeds are accepted", seeds.len());
}

fn data(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data").join(path)
}

/// Reads a file of `tests/data`.
fn file(path: &str) -> Vec<u8> {
    fs::read(data(path)).expect(path)
}

fn text(path: &str) -> String {
    fs::read_to_string(data(path)).expect(path)
}

/// Reads all files in a directory of `tests/data`.
fn files(directory: &str) -> Seeds {
    let entries = fs::read_dir(data(directory)).expect(directory);
    entries.map(|entry| fs::read(entry.unwrap().path()).unwrap()).collect()
}

/// Splits an input into `COUNT` parts at the first occurrences of `separator`. Missing parts are
/// empty.
fn parts<'a, const COUNT: usize>(mut input: &'a [u8], separator: &[u8]) -> [&'a [u8]; COUNT] {
    std::array::from_fn(|index| match memchr::memmem::find(input, separator) {
        Some(at) if index + 1 < COUNT => &input.split_off(..at + separator.len()).unwrap()[..at],
        _ => std::mem::take(&mut input),
    })
}
