//! Fuzz test of RESTORE and of snapshot files. It randomly changes payloads and files of every type
//! and encoding. Then it corrects the checksum, so that the content is parsed. The node must refuse
//! the damaged bytes, or create values that can be read, edited, saved and loaded again. Memory use
//! must stay in proportion to the size of the bytes.
//!
//! The test is part of `cargo test`. `FUZZ_MUTATIONS` sets the number of mutations, and `FUZZ_SEED`
//! the first seed:
//!
//! ```text
//! FUZZ_MUTATIONS=10000000 cargo test --release --lib restore_fuzz
//! RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address ASAN_OPTIONS=max_allocation_size_mb=256 \
//!     cargo test --no-default-features --target x86_64-unknown-linux-gnu --lib restore_fuzz
//! ```

mod mutate;
mod traffic;

use std::env;
use std::io;

use crate::base::rng::Rng;
use crate::base::text::from_hex;
use crate::base::{alloc, crc64};
use crate::clients::client::ClientFlags;
use crate::clients::{Client, ClientId};
use crate::config::Config;
use crate::core::{Core, Now};
use crate::dispatch::{Table, execute};
use crate::keyspace::Free;
use crate::rdb::{VERSION_VALKEY, check};
use crate::resp::OwnedArgs;
use crate::snapshot::{LoadOptions, Loaded, Loader};

const VECTORS: [&str; 6] = [
    include_str!("../../tests/data/dump-strings-7.2.tsv"),
    include_str!("../../tests/data/dump-lists-7.2.tsv"),
    include_str!("../../tests/data/dump-sets-7.2.tsv"),
    include_str!("../../tests/data/dump-hashes-7.2.tsv"),
    include_str!("../../tests/data/dump-streams-8.tsv"),
    include_str!("../../tests/data/dump-others-7.2.tsv"),
];
const NEWER_VECTORS: [&str; 2] = [
    include_str!("../../tests/data/moving/valkey-9.1/payloads.tsv"),
    include_str!("../../tests/data/moving/unsupported/payloads.tsv"),
];
const FILES: [&[u8]; 6] = [
    include_bytes!("../../tests/data/moving/redis-8.8/dump.rdb"),
    include_bytes!("../../tests/data/moving/valkey-9.1/dump.rdb"),
    include_bytes!("../../tests/data/moving/unsupported/dump.rdb"),
    include_bytes!("../../tests/data/rdb/strings-7.2.rdb"),
    include_bytes!("../../tests/data/rdb/strings-7.2-lfu.rdb"),
    include_bytes!("../../tests/data/rdb/strings-7.0.rdb"),
];
const FIXTURES: [&[u8]; 2] = [
    include_bytes!("../../tests/data/fixtures/redis-7.2/all-types.rdb"),
    include_bytes!("../../tests/data/fixtures/redis-7.4/all-types.rdb"),
];

/// The number of mutations in an ordinary run, for all parts of the test together.
const MUTATIONS: u64 = 24_000;
/// The test is split into this many parts. The mutations are divided among them.
const SHARES: u64 = 4;
/// One in `PAYLOADS_PER_FILE` mutations is applied to a whole file. Testing one file takes about as
/// long as testing `PAYLOADS_PER_FILE` payloads.
const PAYLOADS_PER_FILE: u64 = 40;
/// The test replaces its `Core` after this many mutations, because it never drains the core's
/// queues.
const MUTATIONS_PER_CORE: u64 = 2000;
/// The maximum size of a payload. Longer payloads are only tested in files.
const PAYLOAD_BYTES_MAX: usize = 3000;
/// The number of bytes after the value in a payload.
const FOOTER_BYTES: usize = 10;
/// The type byte that only a payload with the version of Valkey may have.
const VALKEY_HASH: u8 = 22;
/// The maximum memory for a value, per byte of its payload. Three compressed bytes can expand to
/// 264 bytes. Each of these bytes can become an entry of a table.
const COST_PER_BYTE: u64 = 4000;
const COST_MIN: u64 = 512 << 10;

/// A node without sockets.
struct Bench {
    core: Core,
    client: Client,
    table: &'static Table,
}

impl Bench {
    fn new() -> Bench {
        let config = Config::default().set("rdbchecksum", "no").expect("the directive exists");
        let config = config.set("enable-debug-command", "yes").expect("the directive exists");
        let config = config.set("skip-unsupported-keys", "yes").expect("the directive exists");
        let table = super::table(&config).expect("the default names are valid");
        let core = Core::new(config, table.full_names(), Now::at(1_700_000_000_000_000));
        let mut client = Client::new(ClientId(1), 0, 0);
        client.flags |= ClientFlags::AUTHENTICATED;
        let mut bench = Bench { core, client, table };
        bench.run(&[b"DEBUG", b"SET-SKIP-CHECKSUM-VALIDATION", b"1"]);
        bench
    }

    /// Runs a command and returns its reply in RESP. Returns `None` if the command does not exist.
    fn run(&mut self, parts: &[&[u8]]) -> Option<Vec<u8>> {
        let args = OwnedArgs::from_parts(parts.iter().copied());
        let args = args.args();
        let request = execute::Request::new(&self.core, self.table, args);
        request.entry?;
        execute::process(&mut self.core, &mut self.client, self.table, None, &request);
        self.client.blocked = None;
        self.core.tasks.clear();
        let output = &mut self.client.reply.output;
        let mut reply = Vec::with_capacity(output.pending());
        let mut slices = [&[][..]; 64];
        let count = output.slices(&mut slices);
        slices[..count].iter().for_each(|slice| reply.extend_from_slice(slice));
        output.clear();
        Some(reply)
    }

    /// Runs a command whose arguments contain no spaces.
    fn line(&mut self, line: &str) -> Option<Vec<u8>> {
        self.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn payload(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        let reply = self.run(&[b"DUMP", key])?;
        let header = reply.windows(2).position(|pair| pair == b"\r\n")?;
        let payload = reply.get(header + 2..)?.strip_suffix(b"\r\n")?;
        (reply[0] == b'$').then(|| payload.to_vec())
    }

    fn restore(&mut self, key: &[u8], payload: &[u8]) -> Vec<u8> {
        self.run(&[b"RESTORE", key, b"0", payload, b"REPLACE"]).expect("RESTORE exists")
    }

    /// Checks that RESTORE creates the same value from the payload of DUMP.
    fn check_round_trip(&mut self, what: &dyn Fn() -> String) {
        let payload = self.payload(b"k").unwrap_or_else(|| panic!("no payload: {}", what()));
        let copied = self.restore(b"copy", &payload);
        assert_eq!(copied, b"+OK\r\n", "the copy of {}", what());
        let digests = self.line("DEBUG DIGEST-VALUE k copy").expect("DEBUG exists");
        let digests = String::from_utf8_lossy(&digests).into_owned();
        let mut lines = digests.lines().skip(1);
        assert_eq!(lines.next(), lines.next(), "{}", what());
    }
}

/// Restores a payload. The node must refuse the payload or create an intact value. Returns whether
/// the payload was accepted.
fn try_payload(bench: &mut Bench, payload: &[u8], rng: &mut Rng) -> bool {
    let what = || format!("{}", payload.escape_ascii());
    let before = alloc::thread_allocated();
    let reply = bench.restore(b"k", payload);
    let cost = alloc::thread_allocated() - before;
    let most = COST_MIN + payload.len() as u64 * COST_PER_BYTE;
    assert!(cost <= most, "{cost} bytes of memory for {}", what());
    if reply != b"+OK\r\n" {
        let message = String::from_utf8_lossy(&reply).into_owned();
        assert!(message.starts_with("-ERR Bad data format"), "{message}: {}", what());
        return false;
    }
    let kind = bench.line("TYPE k").expect("TYPE exists");
    let commands = traffic::of(&kind).unwrap_or_else(|| panic!("a new type: {kind:?}"));
    for read in commands.reads {
        bench.line(read);
    }
    if bench.line("EXISTS k").as_deref() == Some(b":0\r\n") {
        // All fields have expired.
        assert_eq!(kind, b"+hash\r\n", "{}", what());
        return true;
    }
    bench.check_round_trip(&what);
    // A wrong edit can cause damage that only a later edit detects.
    for _ in 0..=rng.below(traffic::EDITS_MAX) {
        let edit = commands.edits[rng.below(commands.edits.len() as u64) as usize];
        bench.line(edit);
    }
    if bench.line("EXISTS k").as_deref() == Some(b":1\r\n") {
        bench.check_round_trip(&what);
    }
    bench.line("DEL k copy");
    true
}

/// Loads a file. The node must refuse the file or create intact keys. Keys before the damage are
/// loaded in both cases. Returns whether the file was accepted.
fn try_file(bench: &mut Bench, file: &[u8]) -> bool {
    let before = alloc::thread_allocated();
    let options = LoadOptions { replaces: true, ..bench.core.load_options() };
    let loaded = bench.core.with_snapshots(|snapshots, mut env| {
        snapshots.begin_load(file.len() as u64, false, &mut env);
        let mut loader = Loader::open(file, options)?;
        while snapshots.load(&mut loader, &mut env)? != Loaded::All {}
        Ok::<_, crate::snapshot::LoadError>(())
    });
    bench.core.end_load();
    let cost = alloc::thread_allocated() - before;
    let most = COST_MIN + file.len() as u64 * COST_PER_BYTE;
    assert!(cost <= most, "{cost} bytes of memory for {} bytes of a file", file.len());
    bench.line("DEBUG DIGEST");
    for key in bench.line("RANDOMKEY").iter() {
        assert!(key.starts_with(b"$") || key.starts_with(b"_"));
    }
    bench.core.keyspace.flush(None, Free::Now);
    let good = check::check("fuzz", Ok(file), 0, io::sink()).expect("a sink has no errors");
    let whole = loaded.is_ok();
    // If redis-check-rdb accepts a file, the node must load it. The only exception is an invalid
    // database number, because redis-check-rdb does not check these numbers.
    assert!(
        whole || !good || matches!(loaded, Err(error) if error.to_string().contains("databases"))
    );
    whole
}

/// Returns payloads of every type and encoding, without the footer.
fn payloads(bench: &mut Bench) -> Vec<Vec<u8>> {
    let mut found: Vec<Vec<u8>> = Vec::new();
    for line in VECTORS.iter().chain(&NEWER_VECTORS).flat_map(|lines| lines.lines()) {
        let digits = line.rsplit('\t').next().expect("the line has a column");
        let bytes = from_hex(digits);
        found.push(bytes[..bytes.len() - FOOTER_BYTES].to_vec());
    }
    for compress in ["no", "yes"] {
        bench.core.config.rdbcompression = compress == "yes";
        for line in traffic::MAKERS {
            bench.line("DEL k");
            let made = line.split('|').all(|line| bench.line(line).is_some());
            if let Some(payload) = bench.payload(b"k")
                && made
            {
                found.push(payload[..payload.len() - FOOTER_BYTES].to_vec());
            }
        }
    }
    found.extend(
        traffic::OLD_ENCODINGS.iter().chain(traffic::ODD_VALUES).map(|bytes| bytes.to_vec()),
    );
    found.retain(|payload| payload.len() <= PAYLOAD_BYTES_MAX);
    bench.line("DEL k");
    found
}

/// Creates a file from all short payloads that are valid.
fn file_of(bench: &mut Bench, payloads: &[Vec<u8>]) -> Vec<u8> {
    let mut file = b"REDIS0011\xfe\x00\xfb\x20\x02".to_vec();
    for (number, payload) in payloads.iter().enumerate().filter(|(_, payload)| payload.len() < 600)
    {
        let whole = [payload.as_slice(), &[0; FOOTER_BYTES]].concat();
        if bench.restore(b"k", &whole) == b"+OK\r\n" {
            if number % 3 == 0 {
                file.extend_from_slice(b"\xfc\0\0\0\0\0\0\0\x7f");
            }
            file.extend_from_slice(&[payload[0], 3]);
            file.extend_from_slice(format!("{number:03}").as_bytes());
            file.extend_from_slice(&payload[1..]);
        }
    }
    bench.line("DEL k");
    file.push(0xff);
    let checksum = crc64::checksum(&file);
    file.extend_from_slice(&checksum.to_le_bytes());
    file
}

fn number_of(name: &str, default: u64) -> u64 {
    env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn fuzz(share: u64) {
    let mutations = number_of("FUZZ_MUTATIONS", MUTATIONS) / SHARES;
    let seed = number_of("FUZZ_SEED", 1) * SHARES + share;
    let mut rng = Rng::seeded(seed);
    let mut bench = Bench::new();
    let payloads = payloads(&mut bench);
    let made = file_of(&mut bench, &payloads);
    assert!(try_file(&mut bench, &made), "the unchanged file must be valid");
    let files: Vec<&[u8]> = FILES.iter().copied().chain([made.as_slice()]).collect();
    let (mut taken, mut tried) = (0u64, 0u64);
    for number in 0..mutations {
        if number % MUTATIONS_PER_CORE == 0 {
            bench = Bench::new();
        }
        if number % PAYLOADS_PER_FILE == 0 {
            let file = files[rng.below(files.len() as u64) as usize];
            try_file(&mut bench, &mutate::file(file, &payloads, &mut rng));
            continue;
        }
        let payload = &payloads[rng.below(payloads.len() as u64) as usize];
        let mut mutant = mutate::payload(payload, &payloads, &mut rng);
        let mut footer = [0; FOOTER_BYTES];
        footer[0] = if payload[0] == VALKEY_HASH { VERSION_VALKEY as u8 } else { 0 };
        mutant.extend_from_slice(&footer);
        taken += u64::from(try_payload(&mut bench, &mutant, &mut rng));
        tried += 1;
    }
    // The mutations are only useful if the node accepts some payloads and refuses others.
    if tried > 1000 {
        assert!(taken > tried / 50 && taken < tried * 49 / 50, "{taken} of {tried} were accepted");
    }
}

#[test]
fn damaged_payloads_are_handled_part_1() {
    fuzz(0);
}

#[test]
fn damaged_payloads_are_handled_part_2() {
    fuzz(1);
}

#[test]
fn damaged_payloads_are_handled_part_3() {
    fuzz(2);
}

#[test]
fn damaged_payloads_are_handled_part_4() {
    fuzz(3);
}

#[test]
fn odd_values_can_be_edited_and_saved() {
    let (mut bench, mut rng) = (Bench::new(), Rng::seeded(number_of("FUZZ_SEED", 1)));
    for value in traffic::ODD_VALUES {
        let payload = [value, &[0; FOOTER_BYTES][..]].concat();
        assert!((0..200).all(|_| try_payload(&mut bench, &payload, &mut rng)));
    }
}

/// Uses files that real servers have written.
#[test]
fn damaged_files_of_real_servers_are_handled() {
    let mutations = number_of("FUZZ_MUTATIONS", MUTATIONS) / 2000;
    let mut rng = Rng::seeded(number_of("FUZZ_SEED", 1));
    let mut bench = Bench::new();
    for number in 0..mutations {
        let file = FIXTURES[number as usize % FIXTURES.len()];
        try_file(&mut bench, &mutate::file(file, &[], &mut rng));
    }
}
