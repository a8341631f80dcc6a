//! Checks the promise of `min-replicas-to-ack` with real processes. Nine nodes run in network
//! namespaces while clients append to lists and read them. A seed chooses the faults of each round.
//! After each round, the cluster must heal. The checker of the simulator then judges what the
//! clients saw. A seed repeats the choices, but not the timing. With `--autopilot`, the clients
//! see a cluster grow and shrink instead (`autopilot.rs`).
//!
//! redis-tests/suite/cluster_faults.tcl starts this program. To start it by hand: `cargo run
//! --example cluster_faults -- --help`. The exit code is 1 after a finding, and 77 if the machine
//! lacks namespaces or tools.

mod autopilot;
mod cluster;
mod faults;
mod network;
mod reshard;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cluster::{Cluster, NODES, SLOTS, address};
use fastrand::Rng;
use harness::history::{self, Operation, Outcome};
use workload::{Client, Target};

const USAGE: &str = "usage: cluster_faults [options] SERVER [-- server options]";
const SKIPPED: u8 = 77;
const CLIENTS: u64 = 9;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The time since the start of the run.
fn now() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Prints an event. The evidence of a finding uses the same clock.
fn report(event: impl std::fmt::Display) {
    println!("{:10.6} {event}", now().as_secs_f64());
}

struct Options {
    server: PathBuf,
    server_options: Vec<String>,
    seed: u64,
    time: Duration,
    has_autopilot: bool,
}

impl Options {
    fn from_arguments() -> Result<Options> {
        let mut known = getopts::Options::new();
        known.optopt("", "seed", "chooses the faults (1)", "N");
        known.optopt("", "seconds", "no round of faults begins after this time (25)", "N");
        known.optflag("", "autopilot", "the cluster forms, grows, restarts and shrinks");
        let given = known.parse(std::env::args().skip(1)).map_err(|_| known.usage(USAGE))?;
        let (server, rest) = given.free.split_first().ok_or_else(|| known.usage(USAGE))?;
        Ok(Options {
            server: Path::new(server).canonicalize()?,
            server_options: rest.to_vec(),
            seed: given.opt_get_default("seed", 1)?,
            time: Duration::from_secs(given.opt_get_default("seconds", 25)?),
            has_autopilot: given.opt_present("autopilot"),
        })
    }
}

/// Returns what the clients saw during `work`. The history is also saved in `dir`.
fn with_clients(
    target: &Target,
    seed: u64,
    dir: &Path,
    work: impl FnOnce() -> Result<()>,
) -> Result<Vec<Operation>> {
    let (mut rng, stop) = (Rng::with_seed(seed), &AtomicBool::new(false));
    let (history, result): (Vec<Operation>, _) = thread::scope(|scope| {
        let clients = (1..=CLIENTS).map(|number| Client::new(number, rng.u64(..)));
        let clients: Vec<_> = clients.map(|it| scope.spawn(|| it.run(target, stop))).collect();
        let result = work();
        stop.store(true, Ordering::Relaxed);
        (clients.into_iter().flat_map(|it| it.join().expect("a history")).collect(), result)
    });
    let lines: String = history.iter().map(|operation| format!("{operation}\n")).collect();
    std::fs::write(dir.join("history"), lines)?;
    result.map(|()| history)
}

fn judge(target: &Target, history: &[Operation], seed: u64) -> Result<()> {
    workload::fill_slots(target)?;
    let findings = history::check(history, &workload::read_all(target, history)?);
    findings.iter().for_each(|finding| println!("{:?}: {}", finding.anomaly, finding.evidence));
    let done = history.iter().filter(|it| matches!(it.outcome, Outcome::Done(_))).count();
    if !findings.is_empty() || done == 0 {
        return Err(format!("{} kinds of findings in {done} replies", findings.len()).into());
    }
    println!("seed {seed}: no finding in {done} replies to {} operations", history.len());
    Ok(())
}

fn run_faults(options: &Options, dir: &Path) -> Result<()> {
    let mut cluster = Cluster::create(options, dir)?;
    let target = Target::new(SLOTS, || (0..NODES).map(address).collect());
    workload::fill_slots(&target)?;
    let mut rng = Rng::with_seed(options.seed);
    let history = with_clients(&target, rng.u64(..), dir, || {
        let end = now() + options.time;
        while now() < end {
            faults::run_round(&mut cluster, &mut Rng::with_seed(rng.u64(..)))?;
        }
        Ok(())
    })?;
    judge(&target, &history, options.seed)?;
    cluster.compare_copies()
}

fn enter_and_run() -> Result<ExitCode> {
    let options = Options::from_arguments()?;
    if let Err(reason) = network::enter_namespace(options.has_autopilot) {
        println!("skipped: {reason}");
        return Ok(SKIPPED.into());
    }
    let dir = tempfile::Builder::new().prefix("cluster_faults.").tempdir()?;
    let run = if options.has_autopilot { autopilot::run } else { run_faults };
    run(&options, dir.path()).map_err(|error| {
        format!("seed {}: {error}\nThe logs are in {}", options.seed, dir.keep().display())
    })?;
    Ok(ExitCode::SUCCESS)
}

fn main() -> ExitCode {
    enter_and_run().unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::FAILURE
    })
}
