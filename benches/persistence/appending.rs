//! Measures writes with an append-only file. A responder without keys (`floor`) shows which part of
//! the cost belongs to the system. The servers take turns, because the speed of a machine changes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::common::{Result, Sample, Spec, median};
use crate::measure::{Rows, percentile, print_table, probe, start};
use crate::{Options, floor};

/// The loads for `everysec`: clients, requests in a pipeline, and requests in a run.
const LOADS: [(u64, u64, u64); 3] = [(50, 1, 20_000), (50, 16, 300_000), (1, 512, 1_500_000)];
/// The number of writes in a run with `always`, if a sync takes a millisecond.
const SYNCED_WRITES: u64 = 30_000;
const VALUE: &str = "valuevaluevaluevaluevaluevaluevaluevaluevaluevalue";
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

/// Measures our server, their server and the responder in each round.
fn rounds<T>(
    [ours, theirs]: &[Spec; 2],
    options: &Options,
    measure: impl Fn(&Spec) -> Result<T>,
) -> Result<Vec<[T; 3]>> {
    let responder = floor::spec(&SET, "+OK\r\n")?;
    let round = |_| Ok([measure(ours)?, measure(theirs)?, measure(&responder)?]);
    (0..options.rounds).map(round).collect()
}

/// A row of a table: its name, its value for a server and the responder, and its unit.
type Row<T> = (&'static str, fn(&T, &T) -> f64, &'static str);

/// Prints the medians of all rounds.
fn print_rounds<T>(title: &str, rounds: &[[T; 3]], rows: &[Row<T>]) {
    let column = |server: usize| -> Rows {
        let middle = |of: fn(&T, &T) -> f64| {
            median(rounds.iter().map(|round| of(&round[server], &round[2])).collect())
        };
        rows.iter().map(|&(name, of, unit)| (name, middle(of), unit)).collect()
    };
    print_table(title, &column(0), &column(1));
}

/// The processor time of a write in nanoseconds, without and with the file.
struct Cost {
    off: f64,
    on: f64,
}

impl Cost {
    /// The server's cost without the file, plus the responder's extra cost for the file.
    fn least(&self, responder: &Cost) -> f64 {
        self.off + (responder.on - responder.off).max(0.0)
    }
}

/// Compares the processor time with `appendfsync everysec` and without a file.
pub fn everysec(specs: &[Spec; 2], options: &Options) -> Result<()> {
    for (clients, pipeline, requests) in LOADS {
        let cost = |spec: &Spec, more: &[&str]| -> Result<f64> {
            let home = tempfile::tempdir_in(&options.dir)?;
            let server = start(spec, home.path(), more)?;
            server.benchmark(200_000, &writes(1, 512))?;
            Ok(server.benchmark(requests, &writes(clients, pipeline))?.cpu_us * 1e3)
        };
        let both = |spec: &Spec| {
            Ok(Cost { off: cost(spec, &[])?, on: cost(spec, &with_file("everysec"))? })
        };
        let rows: [Row<Cost>; 5] = [
            ("processor time, off", |cost, _| cost.off, "ns"),
            ("processor time, everysec", |cost, _| cost.on, "ns"),
            ("everysec / off", |cost, _| cost.on / cost.off, ""),
            ("the file adds for the responder", |_, floor| floor.on - floor.off, "ns"),
            ("everysec / off, lower limit", |cost, floor| cost.least(floor) / cost.off, ""),
        ];
        let title = format!("SET, clients: {clients}, pipeline: {pipeline}");
        print_rounds(&title, &rounds(specs, options, both)?, &rows);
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
            scope.spawn(|| probe(reader, &stop, &["GET", "other"]).map_err(|e| e.to_string()));
        let sample: Result<Sample> = server.benchmark(requests, &writes(50, 1));
        stop.store(true, Ordering::Relaxed);
        let mut gets = gets.join().map_err(|_| "a thread panicked")??;
        Ok(Synced { writes: sample?.requests_per_s, get_ms: percentile(&mut gets, 0.99) })
    })
}

/// Measures `appendfsync always`. A client waits for a sync before its next write. So one sync
/// serves at most 50 writes. The responder reaches this number.
pub fn always(specs: &[Spec; 2], options: &Options) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let preload = Some(build_slow_sync(dir.path(), options.sync_us)?);
    let measure =
        |spec: &Spec| write_and_read(&Spec { preload: preload.clone(), ..spec.clone() }, options);
    let rows: [Row<Synced>; 5] = [
        ("writes per second", |server, _| server.writes, ""),
        ("writes per second of the responder", |_, floor| floor.writes, ""),
        ("writes / writes of the responder", |server, floor| server.writes / floor.writes, ""),
        ("GET p99", |server, _| server.get_ms, "ms"),
        ("GET p99 of the responder", |_, floor| floor.get_ms, "ms"),
    ];
    let title = format!("always, 50 clients, syncs of {} µs", options.sync_us);
    print_rounds(&title, &rounds(specs, options, measure)?, &rows);
    Ok(())
}
