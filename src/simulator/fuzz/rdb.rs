//! RESTORE payloads and RDB files. The node must either reject the bytes or create values that can
//! be read, modified, saved and loaded again. Memory use must be proportional to the input size.

use std::io;

use base::crc64;
use base::text::from_hex;
use engine::core::value_limits::load_options;
use persistence::snapshot::{LoadError, LoadOptions, LoadOutcome, SnapshotLoader};
use storage::rdb::reader::RdbError;
use storage::rdb::{CorruptData, VERSION, check};

use super::bench::{Bench, OK, with_bounded_memory};
use super::{Seeds, file, files, text, traffic};

/// Tables whose last column contains DUMP payloads from real servers.
const VECTORS: &[&str] = &[
    "dump-strings-7.2.tsv",
    "dump-lists-7.2.tsv",
    "dump-sets-7.2.tsv",
    "dump-zsets-7.2.tsv",
    "dump-hashes-7.2.tsv",
    "dump-hashes-7.4.tsv",
    "dump-streams-7.2.tsv",
    "dump-streams-8.tsv",
    "dump-vector-sets-8.tsv",
    "dump-others-7.2.tsv",
    "moving/compact/payloads.tsv",
    "moving/redis-8.8/payloads.tsv",
    "moving/valkey-9.1/payloads.tsv",
    "moving/arrays/payloads.tsv",
    "moving/unsupported/payloads.tsv",
];

/// A compressed bitmap may expand to `proto-max-bulk-len`, however short the input is.
const EXPANDED_BYTES_MAX: usize = 256 << 10;

fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc64::checksum(bytes).to_le_bytes()].concat()
}

fn without_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.len() - size_of::<u64>());
    bytes
}

/// The input is one byte that selects the encoding limits, five bytes that select edits, and a
/// payload without its checksum.
pub fn restore(input: &[u8]) -> bool {
    let Some(([limits, edits @ ..], payload)) = input.split_first_chunk::<6>() else {
        return false;
    };
    let mut bench = Bench::new();
    let payload = with_checksum(payload);
    if limits % 2 == 1 {
        bench.lower_limits();
    }

    let bulk_len = std::mem::replace(&mut bench.core.config.proto_max_bulk_len, EXPANDED_BYTES_MAX);
    let reply = with_bounded_memory(input, || bench.restore(b"k", &payload));
    bench.core.config.proto_max_bulk_len = bulk_len;
    if reply == OK {
        bench.use_value(edits);
    } else {
        let errors: [&[u8]; 2] = [b"-ERR Bad data format", b"-ERR DUMP payload version"];
        assert!(errors.iter().any(|error| reply.starts_with(error)), "{}", reply.escape_ascii());
    }
    reply == OK
}

/// The input is a file without its checksum.
pub fn rdb(input: &[u8]) -> bool {
    let mut bench = Bench::new();
    let file = &with_checksum(input)[..];
    let mut options = LoadOptions { replaces: true, ..load_options(&bench.core) };
    options.limits.expanded_bytes_max = EXPANDED_BYTES_MAX;
    let loaded = with_bounded_memory(input, || {
        bench.core.with_snapshots(|snapshots, mut env| {
            snapshots.begin_load(file.len() as u64, false, &mut env);
            let mut loader = SnapshotLoader::open(file, options)?;
            while snapshots.load(&mut loader, &mut env)? != LoadOutcome::All {}
            Ok::<_, LoadError>(())
        })
    });
    bench.core.end_load();

    // The keys loaded before a corrupt section must be intact too.
    bench.line("DEBUG DIGEST");
    bench.check_all_keys();

    let is_valid = check::check("fuzz", Ok(file), 0, io::sink()).expect("a sink has no errors");
    if is_valid && let Err(error) = &loaded {
        // redis-check-rdb does not know the configuration, and compiles no functions.
        assert!(
            matches!(
                error,
                LoadError::Database { .. }
                    | LoadError::Function(_)
                    | LoadError::Rdb(RdbError::Corrupt(CorruptData::Expansion))
            ),
            "redis-check-rdb accepts the file: {error}"
        );
    }
    loaded.is_ok()
}

/// Payloads of every type and encoding, without their checksums.
fn payloads() -> Seeds {
    let mut found = Vec::new();
    let tables = Vec::from_iter(VECTORS.iter().map(|name| text(name)));
    for line in tables.iter().flat_map(|lines| lines.lines()) {
        found.push(without_checksum(from_hex(line.rsplit('\t').next().unwrap())));
    }

    for lines in traffic::MAKERS {
        let mut bench = Bench::new();
        bench.core.config.rdbcompression = false;
        for line in lines.split('|') {
            bench.line(line);
        }
        found.push(without_checksum(bench.dump(b"k").expect(lines)));
    }

    let others = traffic::OLD_ENCODINGS.iter().chain(traffic::ODD_VALUES);
    found.extend(others.map(|value| [value, &VERSION.to_le_bytes()[..]].concat()));
    found.retain(|payload| payload.len() <= 3000);
    found
}

pub fn restore_seeds() -> Seeds {
    let seed = |(at, payload)| (at..at + 6).map(|choice| choice as u8).chain(payload).collect();
    payloads().into_iter().enumerate().map(seed).collect()
}

pub fn file_seeds() -> Seeds {
    let servers = ["redis-8.6", "redis-8.8", "valkey-9.1", "arrays", "compact", "unsupported"];
    let real = files("rdb")
        .into_iter()
        .chain(servers.map(|server| file(&format!("moving/{server}/dump.rdb"))));
    let made = payloads().into_iter().filter(|payload| payload.len() < 300).map(|payload| {
        let head = b"REDIS0014\xfe\x00\xfb\x01\x01\xfc\0\0\0\0\0\0\0\x7f";
        [head, &payload[..1], b"\x01k", &payload[1..payload.len() - 2], b"\xff"].concat()
    });
    real.map(without_checksum).chain(made).collect()
}

#[test]
fn odd_values_can_be_edited_and_saved() {
    let mut rng = base::rng::Rng::seeded(1);
    for value in traffic::ODD_VALUES.repeat(200) {
        let edits = &rng.next_u64().to_le_bytes()[..5];
        assert!(restore(&[&[0], edits, value, &VERSION.to_le_bytes()].concat()), "{edits:?}");
    }
}
