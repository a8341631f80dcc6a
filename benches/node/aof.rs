//! The column `floor` is a responder that only writes the file and replies. It shows the cost of
//! the system calls.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use bench::measure::{probed, rest, timed};
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::resp::encode_line;

use crate::data::{VALUE, key};
use crate::floor;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "aof",
    about: "Writes with an append-only file, and loading it.",
    options: &[
        rounds("5"),
        ("percent N", "100", "of the usual number of writes"),
        ("sync-us N", "1000", "the least duration of a sync with appendfsync always"),
        ("mb N", "1024", "the size of the file that is loaded"),
    ],
    run,
};

/// The loads for `everysec`: clients, requests in a pipeline, and requests in a run.
const LOADS: [(u64, u64, u64); 3] = [(50, 1, 5120), (50, 16, 61_440), (1, 512, 102_400)];
/// The servers with and without a file take this many turns in a round.
const RUNS: u64 = 8;
const WITH_FILE: &str = "--appendonly yes --auto-aof-rewrite-percentage 0 --appendfsync";

fn run(options: &Options) -> Result {
    let (percent, sync_us): (u64, u64) = (options.get("percent")?, options.get("sync-us")?);
    let set = format!("SET key:__rand_int__ {VALUE}");
    let args = |clients, pipeline| format!("-r 200000 -c {clients} -P {pipeline} {set}");
    let responder = floor::answering(floor::column(options)?, &set, "+OK\r\n")?;
    let table = Table::new("SET", options).and(responder);
    for (clients, pipeline, requests) in LOADS {
        table.measure(&format!("everysec -c {clients} -P {pipeline}"), |spec| {
            let servers = [spec.launch()?, spec.with(&format!("{WITH_FILE} everysec")).launch()?];
            for server in &servers {
                server.benchmark(5000 * percent, &args(1, 512))?;
            }
            costs(&servers, Server::rounded(requests * percent / 100), &args(clients, pipeline))
        })?;
    }
    // Each client waits for a sync before its next write. So one sync covers at most 50 writes.
    table.measure("always -c 50", |spec| {
        let dir = tempfile::tempdir()?;
        let preload = Some(build_slow_sync(dir.path(), sync_us)?);
        let server = Spec { preload, ..spec.with(&format!("{WITH_FILE} always")) }.launch()?;
        let write = || server.benchmark(300_000 * percent / sync_us.max(1000), &args(50, 1));
        let (writes, gets) = probed(&server, "GET other", write)?;
        Ok(vec![("writes per second", writes.per_second), ("GET p99, ms", gets.ms(0.99))])
    })?;
    Table::new("load", options).measure("", |spec| {
        let dir = spec.new_dir()?;
        write_log(&dir.path().join("appendonlydir"), options.get("mb")?)?;
        let (server, seconds) = timed(|| spec.with("--appendonly yes").launch_in(dir))?;
        Ok(vec![("duration, s", seconds), ("processor time, s", server.cpu_seconds()?)])
    })
}

/// Compares the CPU time of a write without and with a file.
fn costs(servers: &[Server; 2], requests: u64, args: &str) -> Result<Rows> {
    let times = || -> Result<_> {
        // A server syncs its file later.
        rest(1000)?;
        Ok([servers[0].cpu_seconds()?, servers[1].cpu_seconds()?])
    };
    let before = times()?;
    for server in (0..RUNS).flat_map(|_| servers) {
        server.benchmark(requests, args)?;
    }
    let after = times()?;
    let [off, on] = [0, 1].map(|at| (after[at] - before[at]) * 1e9 / (RUNS * requests) as f64);
    Ok(vec![
        ("processor time, ns", on),
        ("without a file, ns", off),
        ("the file adds, ns", on - off),
    ])
}

/// Builds the library that makes each sync take at least `sync_us` microseconds.
fn build_slow_sync(dir: &Path, sync_us: u64) -> Result<PathBuf> {
    let (source, library) = (dir.join("slow_sync.c"), dir.join("slow_sync.so"));
    fs::write(&source, include_str!("slow_sync.c"))?;
    let options = ["-shared", "-fPIC", &format!("-DSYNC_US={sync_us}"), "-o"];
    let status = Command::new("cc").args(options).arg(&library).arg(&source).status()?;
    if status.success() { Ok(library) } else { Err("cc has failed".into()) }
}

/// Writes an AOF with small commands for strings, hashes, lists and sorted sets.
fn write_log(dir: &Path, mb: usize) -> Result {
    fs::create_dir(dir)?;
    let name = "appendonly.aof.1.incr.aof";
    fs::write(dir.join("appendonly.aof.manifest"), format!("file {name} seq 1 type i\n"))?;
    let mut file = BufWriter::new(File::create(dir.join(name))?);
    let (mut written, mut rng) = (0, fastrand::Rng::with_seed(1));
    while written < mb * 1_000_000 {
        let number = rng.u64(..3_000_000);
        let group = number / 20;
        let bytes = encode_line(&match rng.u8(..10) {
            0..6 => format!("SET {} {VALUE}", key(number)),
            6 => format!("INCR number:{group}"),
            7 => format!("HSET hash:{group} value:{number:012} x"),
            8 => format!("RPUSH list:{group} value:{number:012}"),
            _ => format!("ZADD zset:{group} 1.5 value:{number:012}"),
        });
        file.write_all(&bytes)?;
        written += bytes.len();
    }
    Ok(file.into_inner()?.sync_all()?)
}
