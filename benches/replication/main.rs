//! Compares the cost of replication for a primary: our release binary and a real redis-server. The
//! first part measures the processor time of writes, with and without a replica. The second part
//! measures a full synchronization while a client writes.
//!
//! Run by hand: `cargo bench --bench replication -- --help`. Not part of `cargo test`.

#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
#[path = "../common/measure.rs"]
mod measure;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use common::resp::encode_into;
use common::{CLIENT_CORE, Client, Result, SERVER_CORE, Server, Spec, median};
use measure::{Rows, in_turns, memory, pauses, percentile, print_table, probe, start};

const USAGE: &str = "\
usage: cargo bench --bench replication -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --mb N             megabytes of keys and values in a full synchronization (1000)
  --writes N         writes per second during the synchronization (20000)
  --rounds N         measurements of each server; the table shows the medians (5)
  --dir PATH         directory of all files (the temporary directory)
  --only PART        parts whose name contains PART: writes, sync
  Primary and replica are the same program, on two processor cores. The clients share the core of
  the replica, and have priority over it.";

/// Number of writes in each run of redis-benchmark.
const WRITES: u64 = 2_000_000;
/// Length of the values of a full synchronization.
const VALUE_BYTES: usize = 200;
const KEY_BYTES: usize = 16;
/// Number of requests in one pipeline of the writer or of redis-benchmark.
const PIPELINE: u64 = 16;
/// Duration of the measurement before the synchronization.
const REST: Duration = Duration::from_secs(5);
/// The interval at which the memory and the progress are read.
const LOOK: Duration = Duration::from_millis(50);

struct Options {
    mb: u64,
    writes: u64,
    rounds: usize,
    dir: PathBuf,
    only: String,
}

fn options(given: Vec<(String, String)>) -> Result<Options> {
    let (dir, only) = (std::env::temp_dir(), String::new());
    let mut options = Options { mb: 1000, writes: 20_000, rounds: 5, dir, only };
    for (name, value) in given {
        match name.as_str() {
            "--mb" => options.mb = value.parse()?,
            "--writes" => options.writes = value.parse()?,
            "--rounds" => options.rounds = value.parse()?,
            "--dir" => options.dir = value.into(),
            _ => options.only = value,
        }
    }
    Ok(options)
}

/// A primary and an empty server that can become its replica.
fn start_both(spec: &Spec, dir: &Path) -> Result<[Server; 2]> {
    let other = Spec { core: CLIENT_CORE, ..spec.clone() };
    let launch = |spec: &Spec, name: &str| -> Result<Server> {
        let home = dir.join(spec.name).join(name);
        std::fs::create_dir_all(&home)?;
        start(spec, &home, &["--repl-diskless-sync-delay", "0"])
    };
    let [primary, replica] = [launch(spec, "primary")?, launch(&other, "replica")?];
    // The clients and the replica run on the same processor core. With a low priority, the replica
    // does not delay the clients. So the clients measure only the delays of the primary.
    let id = replica.pid().to_string();
    let reniced = Command::new("renice").args(["-n", "19", "-p", &id]).output()?;
    if !reniced.status.success() {
        return Err(String::from_utf8_lossy(&reniced.stderr).into());
    }
    Ok([primary, replica])
}

/// Makes `replica` a replica of `primary`, and waits until the replica has all data. The replica
/// has all data when it reaches the offset that the primary had at the end of the full
/// synchronization. Returns the time from REPLICAOF to this moment.
fn synchronize(primary: &mut Client, port: u16, replica: &mut Client) -> Result<Duration> {
    let started = Instant::now();
    replica.query(&["REPLICAOF", "127.0.0.1", &port.to_string()])?;
    let mut wanted = None;
    loop {
        // If INFO fails, the link counts as down.
        let link = replica.info("replication", "master_link_status").unwrap_or_default();
        if link == "up" {
            let offset: u64 = replica.info("replication", "slave_repl_offset")?.parse()?;
            let end: u64 = match wanted {
                Some(end) => end,
                None => primary.info("replication", "master_repl_offset")?.parse()?,
            };
            if offset >= end {
                return Ok(started.elapsed());
            }
            wanted = Some(end);
        }
        thread::sleep(LOOK);
    }
}

/// The processor time of the primary for each write, in nanoseconds.
fn cost_of_write(primary: &Server) -> Result<f64> {
    let args = ["-t", "set", "-P", &PIPELINE.to_string(), "-r", "100000", "-d", "64"];
    Ok(primary.benchmark(WRITES, &args)?.cpu_us * 1e3)
}

/// The median cost of a write for both primaries. The primaries take turns, because the speed of
/// the machine changes. The first round is a warm-up.
fn costs_of_write(pairs: &[[Server; 2]; 2], rounds: usize) -> Result<[f64; 2]> {
    let mut costs = [Vec::new(), Vec::new()];
    for round in 0..=rounds {
        for (costs, [primary, _]) in costs.iter_mut().zip(pairs) {
            let cost = cost_of_write(primary)?;
            if round > 0 {
                costs.push(cost);
            }
        }
    }
    Ok(costs.map(median))
}

fn writes(specs: &[Spec; 2], dir: &Path, options: &Options) -> Result<[Rows; 2]> {
    let [ours, theirs] = specs;
    let pairs = [start_both(ours, dir)?, start_both(theirs, dir)?];
    let alone = costs_of_write(&pairs, options.rounds)?;
    for [primary, replica] in &pairs {
        synchronize(&mut primary.client()?, primary.port, &mut replica.client()?)?;
    }
    let with_replica = costs_of_write(&pairs, options.rounds)?;
    Ok([0, 1].map(|server| {
        vec![
            ("processor time of a write, no replica", alone[server], "ns"),
            ("processor time of a write, one replica", with_replica[server], "ns"),
        ]
    }))
}

/// Encodes a write. The value looks like text with some random parts.
fn set(out: &mut Vec<u8>, key: u64, version: u64) {
    let mut state = key.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ version | 1;
    let mut value = String::with_capacity(VALUE_BYTES + 32);
    while value.len() < VALUE_BYTES {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        value.push_str(&format!("{:x} status=ok ", state >> 24));
    }
    encode_into(out, &["SET", &format!("key:{key:012}"), &value[..VALUE_BYTES]]);
}

/// Writes random keys at a constant rate until `stop` is set. Returns the number of writes.
fn write_on(mut client: Client, (keys, per_second): (u64, u64), stop: &AtomicBool) -> u64 {
    let (started, mut written) = (Instant::now(), 0);
    while !stop.load(Ordering::Relaxed) {
        let due = Duration::from_secs_f64(written as f64 / per_second as f64);
        thread::sleep(due.saturating_sub(started.elapsed()));
        let random = |i: u64| (written + i + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        // If the server has failed, `probe` returns the error.
        if client.load(PIPELINE, |i, out| set(out, random(i) % keys, written)).is_err() {
            break;
        }
        written += PIPELINE;
    }
    written
}

/// The results of a measurement while a client writes.
struct Phase {
    took: Duration,
    writes: u64,
    pings: Vec<Duration>,
    pauses: Vec<Duration>,
    memory_peak: u64,
}

/// Runs `step` while a client writes. Measures the memory of the primary and the duration of each
/// PING.
fn phase(
    [primary, replica]: [&Server; 2],
    load: (u64, u64),
    step: impl FnOnce() -> Result<Duration> + Send,
) -> Result<Phase> {
    let stop = &AtomicBool::new(false);
    let (writer, pinger) = (primary.client()?, primary.client()?);
    thread::scope(|scope| {
        let writes = scope.spawn(move || write_on(writer, load, stop));
        let pings = scope.spawn(move || probe(pinger, &["PING"], || !stop.load(Ordering::Relaxed)));
        let pauses = scope.spawn(move || pauses(SERVER_CORE, stop));
        let step = scope.spawn(move || step().map_err(|e| e.to_string()));
        let mut memory_peak = 0;
        while !step.is_finished() {
            memory_peak = memory_peak.max(memory(&[replica.pid()]));
            thread::sleep(LOOK);
        }
        stop.store(true, Ordering::Relaxed);
        let panicked = |_| "a thread panicked";
        Ok(Phase {
            took: step.join().map_err(panicked)??,
            writes: writes.join().map_err(panicked)?,
            pings: pings.join().map_err(panicked)??,
            pauses: pauses.join().map_err(panicked)?,
            memory_peak,
        })
    })
}

fn sync(specs: &[Spec; 2], dir: &Path, options: &Options) -> Result<[Rows; 2]> {
    in_turns(specs, (dir, options.rounds), |spec, dir| sync_one(spec, dir, options))
}

fn sync_one(spec: &Spec, dir: &Path, options: &Options) -> Result<Rows> {
    let [primary, replica] = start_both(spec, dir)?;
    let keys = options.mb * 1_000_000 / (KEY_BYTES + VALUE_BYTES) as u64;
    let mut client = primary.client()?;
    client.load(keys, |key, out| set(out, key, 0))?;
    primary.settled_memory()?;
    let before = primary.rss()?;
    let load = (keys, options.writes);
    let mut rest = phase([&primary, &replica], load, || {
        thread::sleep(REST);
        Ok(REST)
    })?;
    let mut follower = replica.client()?;
    let port = primary.port;
    let mut synced =
        phase([&primary, &replica], load, move || synchronize(&mut client, port, &mut follower))?;
    let grown = synced.memory_peak.saturating_sub(rest.memory_peak);
    let seconds = synced.took.as_secs_f64();
    Ok(vec![
        ("duration", seconds, "s"),
        ("writes per second", synced.writes as f64 / seconds, ""),
        ("memory of the primary before", before as f64 / 1e6, "MB"),
        ("memory growth of the primary", grown as f64 / 1e6, "MB"),
        ("PING p99.9 at rest", percentile(&mut rest.pings, 0.999), "ms"),
        ("PING p99 meanwhile", percentile(&mut synced.pings, 0.99), "ms"),
        ("PING p99.9 meanwhile", percentile(&mut synced.pings, 0.999), "ms"),
        ("longest PING meanwhile", percentile(&mut synced.pings, 1.0), "ms"),
        ("longest pause of the core", percentile(&mut synced.pauses, 1.0), "ms"),
    ])
}

type Part = fn(&[Spec; 2], &Path, &Options) -> Result<[Rows; 2]>;

const PARTS: [(&str, &str, Part); 2] = [
    ("writes", "SET with pipelines of 16", writes),
    ("sync", "full synchronization under writes", sync),
];

fn main() -> Result<()> {
    let own = ["--mb", "--writes", "--rounds", "--dir", "--only"];
    let arguments = common::arguments(env!("CARGO_BIN_EXE_redis-rust"), &own, USAGE)?;
    let options = options(arguments.own)?;
    common::run_as_client()?;
    for (name, title, part) in PARTS {
        if !name.contains(&options.only) {
            continue;
        }
        let dir = tempfile::tempdir_in(&options.dir)?;
        let [ours, theirs] = part(&arguments.specs, dir.path(), &options)?;
        print_table(title, &ours, &theirs);
    }
    Ok(())
}
