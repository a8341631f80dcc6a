//! Compares the cost of persistence in our release binary and in a real redis-server. Measures a
//! snapshot under load, and the writing and loading of an append-only file. Run by hand: `cargo
//! bench --bench persistence -- --help`. Not part of `cargo test`.

mod appending;
mod collections;
#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
#[path = "../common/floor.rs"]
mod floor;
#[path = "../common/measure.rs"]
mod measure;
mod snapshot;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use common::resp::encode_into;
use common::{Result, Spec};
use measure::{Rows, in_turns, print_table, start};

const USAGE: &str = "\
usage: cargo bench --bench persistence -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --keys N           keys of the snapshot (5000000)
  --members N        members of one sorted set among these keys (5000000)
  --elements N       collections: elements of each of the five (2000000)
  --clients N        snapshot: clients that send pipelines of 8 SET and 8 GET (4)
  --break-ms N       snapshot: all clients take a break of N ms in every 100 ms (0)
  --mb N             megabytes of the append-only file that is loaded (1024)
  --dir PATH         directory of all files (the temporary directory)
  --rounds N         measurements of each server (5)
  --sync-us N        always: the least duration of a sync, in microseconds (1000)
  --only PART        parts whose name contains PART: snapshot, collections, everysec, always, load";

const VALUE: &str = "valuevaluevaluevaluevaluevaluevaluevaluevaluevalue";

struct Options {
    keys: u64,
    members: u64,
    elements: u64,
    clients: u64,
    break_ms: u64,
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
        elements: 2_000_000,
        clients: 4,
        break_ms: 0,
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
            "--elements" => options.elements = value.parse()?,
            "--clients" => options.clients = value.parse()?,
            "--break-ms" => options.break_ms = value.parse()?,
            "--mb" => options.mb = value.parse()?,
            "--rounds" => options.rounds = value.parse()?,
            "--sync-us" => options.sync_us = value.parse()?,
            "--dir" => options.dir = value.into(),
            _ => options.only = value,
        }
    }
    if options.rounds == 0 || options.break_ms >= 100 {
        return Err("--rounds must be above 0, and --break-ms below 100".into());
    }
    Ok(options)
}

fn key_name(key: u64) -> String {
    format!("key:{key:012}")
}

fn set(out: &mut Vec<u8>, key: u64) {
    encode_into(out, &["SET", &key_name(key), VALUE]);
}

/// The next number of a sequence that looks random.
fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
    *state >> 20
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
    encode_into(&mut bytes, &["SELECT", "0"]);
    while written < mb * 1_000_000 {
        for _ in 0..10_000 {
            let number = next(&mut state) % 3_000_000;
            let (group, text) = (number / 20, format!("value:{number:012}"));
            match next(&mut state) % 10 {
                0..6 => set(&mut bytes, number),
                6 => encode_into(&mut bytes, &["INCR", &format!("number:{group}")]),
                7 => encode_into(&mut bytes, &["HSET", &format!("hash:{group}"), &text, "x"]),
                8 => encode_into(&mut bytes, &["RPUSH", &format!("list:{group}"), &text]),
                _ => encode_into(&mut bytes, &["ZADD", &format!("zset:{group}"), "1.5", &text]),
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
    let own = [
        "--keys",
        "--members",
        "--elements",
        "--clients",
        "--break-ms",
        "--mb",
        "--rounds",
        "--sync-us",
        "--dir",
        "--only",
    ];
    let arguments = common::arguments(env!("CARGO_BIN_EXE_redis-rust"), &own, USAGE)?;
    let (specs, options) = (&arguments.specs, &options(arguments.own)?);
    let wants = |part: &str| part.contains(&options.only);
    common::run_as_client()?;
    if wants("snapshot") {
        let title = format!("BGSAVE, 50 % writes, breaks of {} ms", options.break_ms);
        side_by_side(&title, snapshot::measure, specs, options)?;
    }
    if wants("collections") {
        side_by_side("BGSAVE of five large collections", collections::measure, specs, options)?;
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
