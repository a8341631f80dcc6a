//! Measurements and tables that several benches share. This code must treat both servers in the
//! same way.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::common::{Client, Result, Server, Spec, median};

/// Pause between two commands of `probe`.
const PROBE_EVERY: Duration = Duration::from_micros(200);
/// The sleep between two samples of `pauses`. Each sample interrupts the server, so more frequent
/// samples would change the durations that `probe` measures.
const WATCH_EVERY: Duration = Duration::from_millis(2);

/// Rows of a table: a name, and a value with its unit.
pub type Rows = Vec<(&'static str, f64, &'static str)>;

/// Prints the rows of both servers side by side.
pub fn print_table(title: &str, ours: &Rows, theirs: &Rows) {
    println!("\n{:<40}{:>14}{:>14}{:>14}", title, "ours", "theirs", "ours / theirs");
    for (&(row, ours, unit), &(_, theirs, _)) in ours.iter().zip(theirs) {
        let row = if unit.is_empty() { row.to_string() } else { format!("{row} ({unit})") };
        println!("{row:<40}{ours:>14.2}{theirs:>14.2}{:>14.2}", ours / theirs);
    }
}

/// Measures both servers `rounds` times, and returns the median of each row. The servers take
/// turns, because the speed of the machine changes. Each measurement gets a new directory in `dir`.
pub fn in_turns(
    specs: &[Spec; 2],
    (dir, rounds): (&Path, usize),
    measure: impl Fn(&Spec, &Path) -> Result<Rows>,
) -> Result<[Rows; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for _ in 0..rounds.max(1) {
        for (spec, results) in specs.iter().zip(&mut results) {
            results.push(measure(spec, tempfile::tempdir_in(dir)?.path())?);
        }
    }
    Ok(results.map(|results| {
        let middle = |row: usize| median(results.iter().map(|rows| rows[row].1).collect());
        let rows = results[0].iter().enumerate();
        rows.map(|(row, &(name, _, unit))| (name, middle(row), unit)).collect()
    }))
}

/// Starts a server that keeps its files in `dir`. `more` contains additional options.
pub fn start(spec: &Spec, dir: &Path, more: &[&str]) -> Result<Server> {
    let mut spec = spec.clone();
    let dir = dir.to_str().ok_or("a path that is not text")?;
    spec.options.extend(["--dir", dir].iter().chain(more).map(|word| word.to_string()));
    spec.launch()
}

/// Returns the percentile `share` of the samples, in milliseconds. `share` is between 0 and 1.
pub fn percentile(samples: &mut [Duration], share: f64) -> f64 {
    samples.sort_unstable();
    let index = ((samples.len() as f64 * share) as usize).min(samples.len().saturating_sub(1));
    samples.get(index).map_or(0.0, Duration::as_secs_f64) * 1e3
}

/// Runs `program` with `args` and the id of the calling thread. Prints a warning if that fails.
fn tune_thread(program: &str, args: &[&str]) {
    let thread = fs::read_link("/proc/thread-self").unwrap_or_default();
    let id = thread.file_name().unwrap_or_default();
    let tuned = Command::new(program).args(args).arg(id).output();
    if !tuned.is_ok_and(|output| output.status.success()) {
        eprintln!("{program} has failed. Without the rights of root, durations may be too long.");
    }
}

/// Gives the calling thread priority over all usual threads of the machine. Without priority, the
/// thread may wait for a processor. The wait would make the measured durations longer.
fn raise_priority() {
    tune_thread("chrt", &["--fifo", "--pid", "1"]);
}

/// Measures how long the machine pauses a processor core, until `stop` is set. During a pause, no
/// server can answer on this core. To find the pauses, a thread with the highest priority sleeps
/// for [`WATCH_EVERY`] again and again. Each sample shows how late the thread woke up.
pub fn pauses(core: usize, stop: &AtomicBool) -> Vec<Duration> {
    tune_thread("taskset", &["--cpu-list", "--pid", &core.to_string()]);
    raise_priority();
    let mut samples = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        thread::sleep(WATCH_EVERY);
        samples.push(started.elapsed() - WATCH_EVERY);
    }
    samples
}

/// Repeats `command` while `goes_on` returns true. Returns the duration of each command, from the
/// request to the reply.
pub fn probe(
    mut client: Client,
    command: &[&str],
    goes_on: impl Fn() -> bool,
) -> io::Result<Vec<Duration>> {
    raise_priority();
    let mut samples = Vec::new();
    while goes_on() {
        let started = Instant::now();
        client.query(command)?;
        samples.push(started.elapsed());
        thread::sleep(PROBE_EVERY);
    }
    Ok(samples)
}

/// Returns the memory that the servers have allocated, in bytes. This is the memory of the whole
/// machine without this process and without the processes `others`. If a server shares pages with
/// its child process, each page counts once.
///
/// The file `smaps_rollup` contains the memory of a single process. But reading this file takes
/// 50 ms for each gigabyte of memory, and delays the process.
pub fn memory(others: &[u32]) -> u64 {
    let value = |file: &str, field: &str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(field));
        line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok()).unwrap_or(0)
    };
    let of = |pid: &u32| value(&format!("/proc/{pid}/status"), "RssAnon:");
    let excluded = of(&std::process::id()) + others.iter().map(of).sum::<u64>();
    1024 * value("/proc/meminfo", "AnonPages:").saturating_sub(excluded)
}
