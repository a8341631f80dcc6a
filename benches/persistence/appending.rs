//! Measures writes with an append-only file. For comparison, a minimal server only writes the file
//! and replies. This server, the responder (`floor`), shows the cost of the system calls. The
//! servers take turns, because the speed of a machine changes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::common::{Result, Sample, Server, Spec, cpu_seconds_of, median};
use crate::measure::{Rows, percentile, print_table, probe, start};
use crate::{Options, VALUE, floor};

/// The loads for `everysec`: clients, requests in a pipeline, and requests in a run.
const LOADS: [(u64, u64, u64); 3] = [(50, 1, 5120), (50, 16, 61_440), (1, 512, 102_400)];
/// The number of runs in a round of `everysec`. Runs are short, so that changes in the machine's
/// speed affect all servers equally.
const RUNS_PER_ROUND: usize = 8;
/// The number of writes in a run with `always`. The number is reduced if syncs take more than 1 ms.
const SYNCED_WRITES: u64 = 30_000;
const SET: [&str; 3] = ["SET", "key:__rand_int__", VALUE];

/// The arguments of redis-benchmark.
fn writes(clients: u64, pipeline: u64) -> Vec<String> {
    let line = format!("-r 200000 -c {clients} -P {pipeline} {}", SET.join(" "));
    line.split(' ').map(str::to_string).collect()
}

/// The options of a server with an append-only file.
fn with_file(policy: &str) -> [&str; 6] {
    ["--appendonly", "yes", "--appendfsync", policy, "--auto-aof-rewrite-percentage", "0"]
}

/// Our server, their server and the responder.
fn with_responder([ours, theirs]: &[Spec; 2]) -> Result<[Spec; 3]> {
    Ok([ours.clone(), theirs.clone(), floor::spec(&SET, "+OK\r\n")?])
}

/// Processor times of the servers of a round.
struct Times {
    servers: Vec<f64>,
    /// The time of the threads that write and sync the last server's file.
    file_threads: f64,
}

/// Returns the times so far, in seconds. Waits first, because a server syncs its file later.
fn times(servers: &[Server]) -> Result<Times> {
    thread::sleep(Duration::from_secs(1));
    let last = servers.last().ok_or("no servers")?.pid();
    Ok(Times {
        servers: servers.iter().map(Server::cpu_seconds).collect::<Result<_>>()?,
        file_threads: cpu_seconds_of(last, |thread| thread != last)?,
    })
}

/// Returns the times of one write, in nanoseconds.
fn costs(servers: &[Server], load: (u64, u64, u64), runs: usize) -> Result<Times> {
    let (clients, pipeline, requests) = load;
    let before = times(servers)?;
    for server in servers.iter().cycle().take(runs * servers.len()) {
        server.benchmark(requests, &writes(clients, pipeline))?;
    }
    let after = times(servers)?;
    let per_write = |(after, before)| (after - before) * 1e9 / (runs as u64 * requests) as f64;
    Ok(Times {
        servers: after.servers.into_iter().zip(before.servers).map(per_write).collect(),
        file_threads: per_write((after.file_threads, before.file_threads)),
    })
}

/// Starts each server without and with a file. Returns the [`costs`] of each load. Each round has
/// new processes, because two processes of the same program can differ in speed.
fn round_of_costs(specs: &[Spec; 2], options: &Options) -> Result<Vec<Times>> {
    let (mut homes, mut servers) = (Vec::new(), Vec::new());
    for spec in with_responder(specs)? {
        for more in [&[][..], &with_file("everysec")] {
            let home = tempfile::tempdir_in(&options.dir)?;
            let server = start(&spec, home.path(), more)?;
            server.benchmark(500_000, &writes(1, 512))?;
            homes.push(home);
            servers.push(server);
        }
    }
    LOADS.iter().map(|&load| costs(&servers, load, RUNS_PER_ROUND)).collect()
}

/// Compares the processor time with `appendfsync everysec` and without a file. Prints the means of
/// all rounds.
pub fn everysec(specs: &[Spec; 2], options: &Options) -> Result<()> {
    let rounds = (0..options.rounds).map(|_| round_of_costs(specs, options));
    let rounds = rounds.collect::<Result<Vec<_>>>()?;
    for (load, (clients, pipeline, _)) in LOADS.into_iter().enumerate() {
        let mean = |of: &dyn Fn(&Times) -> f64| {
            rounds.iter().map(|round| of(&round[load])).sum::<f64>() / rounds.len() as f64
        };
        let [our_off, our_on, their_off, their_on, bare_off, bare_on] =
            std::array::from_fn(|server| mean(&|times| times.servers[server]));
        let file_threads = mean(&|times| times.file_threads);
        let column = |off: f64, on: f64| -> Rows {
            vec![
                ("processor time, off", off, "ns"),
                ("processor time, everysec", on, "ns"),
                ("everysec / off", on / off, ""),
                ("the file adds for the responder", bare_on - bare_off, "ns"),
                ("everysec / off with only that addition", 1.0 + (bare_on - bare_off) / off, ""),
                ("the responder's file threads alone", file_threads, "ns"),
                ("everysec / off with only these threads", 1.0 + file_threads / off, ""),
            ]
        };
        let title = format!("SET, clients: {clients}, pipeline: {pipeline}");
        print_table(&title, &column(our_off, our_on), &column(their_off, their_on));
    }
    Ok(())
}

/// Builds the library that makes each sync take at least `sync_us` microseconds.
fn build_slow_sync(dir: &Path, sync_us: u64) -> Result<PathBuf> {
    let (source, library) = (dir.join("slow_sync.c"), dir.join("slow_sync.so"));
    std::fs::write(&source, include_str!("slow_sync.c"))?;
    let options = ["-shared", "-fPIC", &format!("-DSYNC_US={sync_us}"), "-o"];
    let status = Command::new("cc").args(options).arg(&library).arg(&source).status()?;
    if status.success() { Ok(library) } else { Err("cc has failed".into()) }
}

/// The figures of 50 clients that write, and of one client that reads.
struct Synced {
    writes: f64,
    get_ms: f64,
}

fn write_and_read(spec: &Spec, options: &Options) -> Result<Synced> {
    let home = tempfile::tempdir_in(&options.dir)?;
    let server = start(spec, home.path(), &with_file("always"))?;
    let (stop, reader) = (AtomicBool::new(false), server.client()?);
    let requests = SYNCED_WRITES * 1000 / options.sync_us.max(1000);
    thread::scope(|scope| {
        let gets =
            scope.spawn(|| probe(reader, &["GET", "other"], || !stop.load(Ordering::Relaxed)));
        let sample: Result<Sample> = server.benchmark(requests, &writes(50, 1));
        stop.store(true, Ordering::Relaxed);
        let mut gets = gets.join().map_err(|_| "a thread panicked")??;
        Ok(Synced { writes: sample?.requests_per_s, get_ms: percentile(&mut gets, 0.99) })
    })
}

/// Measures `appendfsync always`. Each of the 50 clients waits for a sync before its next write. So
/// one sync covers at most 50 writes. The responder reaches this maximum.
pub fn always(specs: &[Spec; 2], options: &Options) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let preload = Some(build_slow_sync(dir.path(), options.sync_us)?);
    let measure =
        |spec: &Spec| write_and_read(&Spec { preload: preload.clone(), ..spec.clone() }, options);
    let [ours, theirs, responder] = with_responder(specs)?;
    let round = |_| Ok([measure(&ours)?, measure(&theirs)?, measure(&responder)?]);
    let rounds: Vec<[Synced; 3]> = (0..options.rounds).map(round).collect::<Result<_>>()?;
    let middle = |server: usize, of: fn(&Synced) -> f64| {
        median(rounds.iter().map(|round| of(&round[server])).collect())
    };
    let column = |server| -> Rows {
        vec![
            ("writes per second", middle(server, |it| it.writes), ""),
            ("writes per second of the responder", middle(2, |it| it.writes), ""),
            ("GET p99", middle(server, |it| it.get_ms), "ms"),
        ]
    };
    let title = format!("always, 50 clients, syncs of {} µs", options.sync_us);
    print_table(&title, &column(0), &column(1));
    Ok(())
}
