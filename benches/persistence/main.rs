//! Compares the cost of persistence in our release binary and in a real redis-server. Measures a
//! snapshot under load, and the writing and loading of an append-only file. Run by hand: `cargo
//! bench --bench persistence -- --help`. Not part of `cargo test`.

mod appending;
#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
#[path = "../common/floor.rs"]
mod floor;
#[path = "../common/measure.rs"]
mod measure;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use common::{Client, Result, SERVER_CORE, Server, Spec, encode};
use measure::{Rows, in_turns, memory, pauses, percentile, print_table, probe, start};

const USAGE: &str = "\
usage: cargo bench --bench persistence -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --keys N           keys of the snapshot (5000000)
  --members N        members of one sorted set among these keys (5000000)
  --mb N             megabytes of the append-only file that is loaded (1024)
  --dir PATH         directory of all files (the temporary directory)
  --rounds N         measurements of each server (5)
  --sync-us N        always: the least duration of a sync, in microseconds (1000)
  --only PART        parts whose name contains PART: snapshot, everysec, always, load";

/// Connections that load the server while it saves.
const LOADERS: u64 = 4;
/// Requests in one pipeline of a loader.
const PIPELINE: u64 = 16;
/// The duration of the measurement before the snapshot. The snapshot takes about as long.
const REST: Duration = Duration::from_secs(10);

struct Options {
    keys: u64,
    members: u64,
    mb: u64,
    rounds: usize,
    sync_us: u64,
    dir: PathBuf,
    only: String,
}

fn options(given: Vec<(String, String)>) -> Result<Options> {
    let mut options = Options {
        keys: 5_000_000,
        members: 5_000_000,
        mb: 1024,
        rounds: 5,
        sync_us: 1000,
        dir: std::env::temp_dir(),
        only: String::new(),
    };
    for (name, value) in given {
        match name.as_str() {
            "--keys" => options.keys = value.parse()?,
            "--members" => options.members = value.parse()?,
            "--mb" => options.mb = value.parse()?,
            "--rounds" => options.rounds = value.parse()?,
            "--sync-us" => options.sync_us = value.parse()?,
            "--dir" => options.dir = value.into(),
            _ => options.only = value,
        }
    }
    Ok(options)
}

fn set(out: &mut Vec<u8>, key: u64) {
    encode(out, &["SET", &format!("key:{key:012}"), &"value".repeat(10)]);
}

/// The next number of a sequence that looks random.
fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
    *state >> 20
}

/// Sends as many writes as reads until `stop` is set.
fn load(mut client: Client, (keys, seed): (u64, u64), stop: &AtomicBool, count: &AtomicU64) {
    let mut state = seed;
    while !stop.load(Ordering::Relaxed) {
        let base = next(&mut state);
        let request = |i: u64, out: &mut Vec<u8>| {
            let key = base.wrapping_mul(i + 1) % keys;
            match i % 2 {
                0 => set(out, key),
                _ => encode(out, &["GET", &format!("key:{key:012}")]),
            }
        };
        // If the server has failed, `probe` returns the error.
        if client.load(PIPELINE, request).is_err() {
            return;
        }
        count.fetch_add(PIPELINE, Ordering::Relaxed);
    }
}

/// The figures of a phase under load.
struct Phase {
    per_second: f64,
    pings: Vec<Duration>,
    pauses: Vec<Duration>,
    memory_peak: u64,
}

/// Measures under load until `is_over` returns true.
fn phase(server: &Server, keys: u64, mut is_over: impl FnMut() -> Result<bool>) -> Result<Phase> {
    let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
    let clients: Result<Vec<Client>> = (0..=LOADERS).map(|_| server.client()).collect();
    let mut clients = clients?;
    let pinger = clients.pop().ok_or("no client")?;
    thread::scope(|scope| {
        for (seed, client) in clients.into_iter().enumerate() {
            let (stop, count) = (&stop, &count);
            scope.spawn(move || load(client, (keys, seed as u64 + 1), stop, count));
        }
        let pings = scope.spawn(|| probe(pinger, &stop, &["PING"]).map_err(|e| e.to_string()));
        let pauses = scope.spawn(|| pauses(SERVER_CORE, &stop));
        let (started, mut memory_peak) = (Instant::now(), 0);
        let over = loop {
            memory_peak = memory_peak.max(memory(&[]));
            match is_over() {
                Ok(false) => thread::sleep(Duration::from_millis(50)),
                over => break over,
            }
        };
        let per_second = count.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64();
        stop.store(true, Ordering::Relaxed);
        let pings = pings.join().map_err(|_| "a thread panicked")??;
        let pauses = pauses.join().map_err(|_| "a thread panicked")?;
        over?;
        Ok(Phase { per_second, pings, pauses, memory_peak })
    })
}

/// Returns the longest turn of the server's event loop since the last call, in milliseconds. Redis
/// 7.0 does not measure its turns.
fn take_longest_turn(client: &mut Client) -> Result<f64> {
    let us =
        client.info("debug", "eventloop_duration_max").map_or(Ok(f64::NAN), |us| us.parse())?;
    client.ask(&["CONFIG", "RESETSTAT"])?;
    Ok(us / 1e3)
}

fn snapshot(spec: &Spec, dir: &Path, options: &Options) -> Result<Rows> {
    let server = start(spec, dir, &[])?;
    let mut client = server.client()?;
    client.load(options.keys, |key, out| set(out, key))?;
    client.load(options.members, |member, out| {
        encode(out, &["ZADD", "zset", &member.to_string(), &format!("member:{member}")]);
    })?;
    server.settled_memory()?;
    let before = server.rss()?;
    take_longest_turn(&mut client)?;
    let started = Instant::now();
    let mut rest = phase(&server, options.keys, || Ok(started.elapsed() > REST))?;
    let turn_at_rest = take_longest_turn(&mut client)?;
    client.ask(&["BGSAVE"])?;
    let saving = Instant::now();
    let mut saved = phase(&server, options.keys, || {
        Ok(client.info("persistence", "rdb_bgsave_in_progress")? == "0")
    })?;
    let seconds = saving.elapsed().as_secs_f64();
    let grown = saved.memory_peak.saturating_sub(rest.memory_peak);
    Ok(vec![
        ("duration", seconds, "s"),
        ("memory before", before as f64 / 1e6, "MB"),
        ("memory growth", grown as f64 / 1e6, "MB"),
        ("requests per second at rest", rest.per_second, ""),
        ("requests per second meanwhile", saved.per_second, ""),
        ("meanwhile / at rest", saved.per_second / rest.per_second, ""),
        ("PING p99 at rest", percentile(&mut rest.pings, 0.99), "ms"),
        ("PING p99 meanwhile", percentile(&mut saved.pings, 0.99), "ms"),
        ("PING p99.9 at rest", percentile(&mut rest.pings, 0.999), "ms"),
        ("PING p99.9 meanwhile", percentile(&mut saved.pings, 0.999), "ms"),
        ("longest PING meanwhile", percentile(&mut saved.pings, 1.0), "ms"),
        ("longest turn at rest", turn_at_rest, "ms"),
        ("longest turn meanwhile", take_longest_turn(&mut client)?, "ms"),
        ("longest pause of the core", percentile(&mut saved.pauses, 1.0), "ms"),
    ])
}

/// Writes an append-only file of at least `mb` megabytes, with small commands for strings, hashes,
/// lists and sorted sets.
fn write_log(dir: &Path, mb: u64) -> Result<()> {
    let dir = dir.join("appendonlydir");
    fs::create_dir(&dir)?;
    let name = "appendonly.aof.1.incr.aof";
    fs::write(dir.join("appendonly.aof.manifest"), format!("file {name} seq 1 type i\n"))?;
    let mut file = File::create(dir.join(name))?;
    let (mut bytes, mut written, mut state) = (Vec::new(), 0, 1);
    encode(&mut bytes, &["SELECT", "0"]);
    while written < mb * 1_000_000 {
        for _ in 0..10_000 {
            let number = next(&mut state) % 3_000_000;
            let (group, text) = (number / 20, format!("value:{number:012}"));
            match next(&mut state) % 10 {
                0..6 => set(&mut bytes, number),
                6 => encode(&mut bytes, &["INCR", &format!("number:{group}")]),
                7 => encode(&mut bytes, &["HSET", &format!("hash:{group}"), &text, "x"]),
                8 => encode(&mut bytes, &["RPUSH", &format!("list:{group}"), &text]),
                _ => encode(&mut bytes, &["ZADD", &format!("zset:{group}"), "1.5", &text]),
            }
        }
        file.write_all(&bytes)?;
        written += bytes.len() as u64;
        bytes.clear();
    }
    file.sync_all()?;
    Ok(())
}

fn load_log(spec: &Spec, dir: &Path, options: &Options) -> Result<Rows> {
    write_log(dir, options.mb)?;
    let started = Instant::now();
    let server = start(spec, dir, &["--appendonly", "yes"])?;
    let mut client = server.client()?;
    while client.info("persistence", "loading")? != "0" {
        thread::sleep(Duration::from_millis(10));
    }
    let seconds = started.elapsed().as_secs_f64();
    Ok(vec![
        ("duration", seconds, "s"),
        ("processor time", server.cpu_seconds()?, "s"),
        ("megabytes per second", options.mb as f64 / seconds, ""),
    ])
}

/// Measures both servers and prints the medians.
fn side_by_side(
    title: &str,
    measure: fn(&Spec, &Path, &Options) -> Result<Rows>,
    specs: &[Spec; 2],
    options: &Options,
) -> Result<()> {
    let [ours, theirs] =
        in_turns(specs, (&options.dir, options.rounds), |spec, dir| measure(spec, dir, options))?;
    print_table(title, &ours, &theirs);
    Ok(())
}

fn main() -> Result<()> {
    if floor::is_wanted() {
        return floor::respond();
    }
    let own = ["--keys", "--members", "--mb", "--rounds", "--sync-us", "--dir", "--only"];
    let arguments = common::arguments(env!("CARGO_BIN_EXE_redis-rust"), &own, USAGE)?;
    let (specs, options) = (&arguments.specs, &options(arguments.own)?);
    let wants = |part: &str| part.contains(&options.only);
    common::run_as_client()?;
    if wants("snapshot") {
        side_by_side("BGSAVE under a load of 50 % writes", snapshot, specs, options)?;
    }
    if wants("everysec") {
        appending::everysec(specs, options)?;
    }
    if wants("always") {
        appending::always(specs, options)?;
    }
    if wants("load") {
        side_by_side("loading an append-only file", load_log, specs, options)?;
    }
    Ok(())
}
