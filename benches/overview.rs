//! Prints the table of the README: our server beside any number of other servers, in one run.

#[path = "common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
#[path = "common/measure.rs"]
#[allow(dead_code)]
mod measure;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use common::resp::encode_into;
use common::{Client, Result, SERVER_CORE, Server, Spec, in_path, median};

const USAGE: &str = "usage: cargo bench --bench overview -- SERVER...
  SERVER is the path of a redis-server or a valkey-server. redis-benchmark must be in PATH.";

const ROUNDS: usize = 3;
/// The data set: keys of 16 bytes with values of 64 bytes.
const KEYS: u64 = 3_000_000;
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The title of each row, and its number of decimals.
const ROWS: [(&str, usize); 6] = [
    ("processor time per GET, µs", 2),
    ("processor time per SET, µs", 2),
    ("memory per key, bytes", 0),
    ("extra memory for BGSAVE under writes, MB", 0),
    ("restart with 3 million keys, s", 1),
    ("memory of an idle node, MB", 1),
];

/// Encodes a SET whose value compresses about as well as text.
fn set(key: u64, out: &mut Vec<u8>) {
    let noise = u128::from(key).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    encode_into(out, &["SET", &format!("key:{key:012}"), &format!("{noise:064x}")]);
}

/// Returns one figure for each of [`ROWS`].
fn measure_once(spec: &Spec, dir: &Path) -> Result<[f64; ROWS.len()]> {
    let server = measure::start(spec, dir, &[])?;
    server.settled_memory()?;
    let idle = server.rss()?;
    server.client()?.load(KEYS, set)?;
    server.settled_memory()?;
    let per_key = (server.rss()? - idle) as f64 / KEYS as f64;
    let growth = growth_during_bgsave(&server)?;
    let cpu_us = |test: &str| -> Result<f64> {
        let args = ["-t", test, "-P", "16", "-d", "64", "-r", &KEYS.to_string()];
        Ok(server.benchmark(1_500_000, &args)?.cpu_us)
    };
    let (get_us, set_us) = (cpu_us("get")?, cpu_us("set")?);
    drop(server);
    // `start` returns when PING no longer gets the error LOADING.
    let started = Instant::now();
    let server = measure::start(spec, dir, &[])?;
    let restart_s = started.elapsed().as_secs_f64();
    assert_eq!(server.client()?.query(&["DBSIZE"])?.int(), KEYS as i64);
    Ok([get_us, set_us, per_key, growth as f64 / 1e6, restart_s, idle as f64 / 1e6])
}

/// Returns the peak of the additional memory in bytes, with that of child processes, while a client
/// overwrites keys as fast as it can.
fn growth_during_bgsave(server: &Server) -> Result<u64> {
    let (mut client, writer, stop) = (server.client()?, server.client()?, AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| overwrite(writer, &stop));
        let before = measure::memory(&[]);
        let peak = peak_of_bgsave(&mut client);
        stop.store(true, Ordering::Relaxed);
        Ok(peak?.saturating_sub(before))
    })
}

fn overwrite(mut client: Client, stop: &AtomicBool) {
    const BATCH: u64 = 512;
    for first in (0..).step_by(BATCH as usize).take_while(|_| !stop.load(Ordering::Relaxed)) {
        // The factor scatters consecutive writes over all keys.
        let scattered = |index: u64, out: &mut Vec<u8>| set((first + index) * 7919 % KEYS, out);
        client.load(BATCH, scattered).expect("the server accepts writes");
    }
}

fn peak_of_bgsave(client: &mut Client) -> Result<u64> {
    client.query(&["BGSAVE"])?;
    let mut peak = 0;
    while client.info("persistence", "rdb_bgsave_in_progress")? != "0" {
        peak = peak.max(measure::memory(&[]));
        thread::sleep(LOOK_EVERY);
    }
    Ok(peak)
}

fn main() -> Result<()> {
    let others: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    if others.is_empty() || others.iter().any(|arg| arg.starts_with('-')) {
        println!("{USAGE}");
        return Ok(());
    }
    let spec = |program: &str| -> Result<Spec> {
        let program = in_path(program)?;
        Ok(Spec { name: "server", program, options: Vec::new(), core: SERVER_CORE, preload: None })
    };
    let (mut specs, mut titles) =
        (vec![spec(env!("CARGO_BIN_EXE_redis-rust"))?], vec!["redis-rust".to_owned()]);
    for other in &others {
        let other = spec(other)?;
        titles.push(other.title()?);
        specs.push(other);
    }
    common::run_as_client()?;
    // The servers take turns, because the speed of a machine changes.
    let mut rounds = vec![Vec::new(); specs.len()];
    for _ in 0..ROUNDS {
        for (spec, rounds) in specs.iter().zip(&mut rounds) {
            rounds.push(measure_once(spec, tempfile::tempdir()?.path())?);
        }
    }
    println!("| | {} |\n|---|{}", titles.join(" | "), "---:|".repeat(specs.len()));
    for (row, (name, decimals)) in ROWS.into_iter().enumerate() {
        let middle =
            |rounds: &Vec<[f64; ROWS.len()]>| median(rounds.iter().map(|it| it[row]).collect());
        let cells = rounds.iter().map(|rounds| format!("{:.decimals$}", middle(rounds)));
        println!("| {name} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
    Ok(())
}
