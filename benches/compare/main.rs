//! Compares our release binary with a real redis-server: throughput and processor time per request
//! under the same redis-benchmark loads, bytes per key, start time, idle memory, and size. Run by
//! hand: `cargo bench --bench compare -- --help`. Not part of `cargo test`.

#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;
#[path = "../common/floor.rs"]
mod floor;
mod loads;
mod memory;
mod publish;
mod transactions;

use std::fs;
use std::process::Command;
use std::time::Instant;

use common::{Result, Sample, Server, Spec, median};
use loads::{KEYSPACE, Load, VALUE_BYTES};

const USAGE: &str = "\
usage: cargo bench --bench compare -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --ours-options, --theirs-options 'OPTIONS'
                     options of one of the servers
  --rounds N         rounds of every load; each round begins with the other server (5)
  --scale N          number of requests, in percent of the usual number (100)
  --load NAME=ARGS   an additional load: arguments of redis-benchmark, such as 'x=-P 16 lpush l v'
  --setup COMMAND    a command sent to both servers before the loads
  --ours-client, --theirs-client 'OPTIONS'
                     options of redis-benchmark for one of the servers: --user, --tls, -p
  --only PART,...    loads and tables whose name contains a PART; ^ is the start of the name
  --floor PART       loads whose name contains PART also run against a responder that
                     only reads and writes. No server can be faster. The ratio is to theirs
  --theirs and --ours may be the same program, to measure the noise or the cost of an option:
    --theirs target/release/redis-rust --ours-options '--cluster-enabled yes' --only 'get -P 16'
  A cluster node gets all slots.
  The cost of a user with three rules, with one program as --ours and --theirs:
    --setup 'ACL SETUSER app on >pw ~* +@all -debug' --ours-client '--user app -a pw'";

const START_UPS: usize = 11;
/// The servers are started again after this many rounds. Each process gets a random memory layout,
/// which can change its speed by a few percent.
const ROUNDS_PER_PROCESS: usize = 6;

struct Plan {
    specs: [Spec; 2],
    rounds: usize,
    scale: u64,
    only: String,
    floor: Option<String>,
    extra: Vec<Load>,
    setup: Vec<String>,
    /// Additional arguments of redis-benchmark for each server.
    clients: [Vec<String>; 2],
}

impl Plan {
    fn from_arguments() -> Result<Plan> {
        let keys = [
            "--rounds",
            "--scale",
            "--load",
            "--setup",
            "--only",
            "--floor",
            "--ours-client",
            "--theirs-client",
        ];
        let given = common::arguments(env!("CARGO_BIN_EXE_redis-rust"), &keys, USAGE)?;
        let mut plan = Plan {
            specs: given.specs,
            rounds: 5,
            scale: 100,
            only: String::new(),
            floor: None,
            extra: Vec::new(),
            setup: Vec::new(),
            clients: Default::default(),
        };
        for (key, value) in given.own {
            match key.as_str() {
                "--rounds" => plan.rounds = value.parse()?,
                "--scale" => plan.scale = value.parse()?,
                "--only" => plan.only = value,
                "--floor" => plan.floor = Some(value),
                "--setup" => plan.setup.push(value),
                "--ours-client" => plan.clients[0] = words(&value),
                "--theirs-client" => plan.clients[1] = words(&value),
                _ => plan.extra.push(loads::extra(&value)?),
            }
        }
        Ok(plan)
    }

    fn wants(&self, name: &str) -> bool {
        self.only.split(',').any(|part| format!("^{name}").contains(part))
    }

    fn requests(&self, load: &Load) -> u64 {
        (load.requests * self.scale / 100).max(1)
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_string).collect()
}

/// Starts a server with the data that a load needs.
fn start_for(load: &Load, spec: &Spec, plan: &Plan) -> Result<Server> {
    let server = spec.start()?;
    let mut client = server.client()?;
    loads::fill(&mut client, server.is_cluster()?, load)?;
    for command in &plan.setup {
        client.query(&command.split_whitespace().collect::<Vec<_>>())?;
    }
    Ok(server)
}

fn run_load(server: &Server, load: &Load, requests: u64) -> Result<Sample> {
    let sizes = words(&format!("-r {KEYSPACE} -d {VALUE_BYTES}"));
    if let Some(args) = &load.before {
        server.benchmark(requests, &[&sizes[..], args].concat())?;
    }
    server.benchmark(requests, &[&sizes[..], &load.args].concat())
}

/// Measures both servers in each round. `start` and `run` get the index of a server.
fn take_turns<S>(
    plan: &Plan,
    start: impl Fn(usize) -> Result<S>,
    run: impl Fn(usize, &mut S) -> Result<Sample>,
) -> Result<[Vec<Sample>; 2]> {
    let mut samples = [Vec::new(), Vec::new()];
    for first in (0..plan.rounds).step_by(ROUNDS_PER_PROCESS) {
        let mut servers = [start(0)?, start(1)?];
        for round in first..plan.rounds.min(first + ROUNDS_PER_PROCESS) {
            for which in [round % 2, 1 - round % 2] {
                samples[which].push(run(which, &mut servers[which])?);
            }
        }
    }
    Ok(samples)
}

fn compare_loads(plan: &Plan) -> Result<()> {
    let mut loads = loads::standard(plan.specs[0].start()?.is_cluster()?);
    loads.retain(|load| plan.wants(&load.name));
    print_header("load", "req/s");
    for load in loads.iter().chain(&plan.extra) {
        let start = |which: usize| start_for(load, &plan.specs[which], plan);
        let run = |which: usize, server: &mut Server| {
            let mut own = load.clone();
            own.args.splice(0..0, plan.clients[which].iter().cloned());
            run_load(server, &own, plan.requests(load))
        };
        print_load(&load.name, &take_turns(plan, start, run)?);
        if plan.floor.as_ref().is_some_and(|part| load.name.contains(part)) {
            compare_floor(plan, load, &start(1)?)?;
        }
    }
    println!("µs: processor time of the server per request. Medians of {} rounds.", plan.rounds);
    Ok(())
}

/// Returns the encoded reply of a server to a command.
fn reply_to(command: &[&str], server: &Server) -> Result<String> {
    let mut client = server.client()?;
    client.send(command);
    Ok(String::from_utf8(client.read_raw().1)?)
}

/// Runs a load against the responder and against their server, in the same rounds.
fn compare_floor(plan: &Plan, load: &Load, theirs: &Server) -> Result<()> {
    let Some(command) = load.command() else { return Ok(()) };
    let responder = floor::spec(&command, &reply_to(&command, theirs)?)?.launch()?;
    let requests = plan.requests(load);
    let mut bare = load.clone();
    bare.before = None;
    let mut samples = [Vec::new(), Vec::new()];
    for _ in 0..plan.rounds {
        samples[0].push(run_load(&responder, &bare, requests)?);
        samples[1].push(run_load(theirs, load, requests)?);
    }
    print_load("  the lower limit", &samples);
    Ok(())
}

/// Prints the names of the columns of `print_load`.
fn print_header(of: &str, rate: &str) {
    println!(
        "\n{of:<20} {:>11} {:>11} {:>7}   {:>9} {:>9} {:>7}",
        format!("ours {rate}"),
        "theirs",
        "ratio",
        "ours µs",
        "theirs",
        "ratio"
    );
}

fn print_load(name: &str, [ours, theirs]: &[Vec<Sample>; 2]) {
    let middle =
        |samples: &[Sample], of: fn(&Sample) -> f64| median(samples.iter().map(of).collect());
    let ratio = |of: fn(&Sample) -> f64| {
        median(ours.iter().zip(theirs).map(|(o, t)| of(o) / of(t)).collect())
    };
    let (rate, cpu) = (|s: &Sample| s.requests_per_s, |s: &Sample| s.cpu_us);
    println!(
        "{name:<20} {:>11.0} {:>11.0} {:>7.3}   {:>9.3} {:>9.3} {:>7.3}",
        middle(ours, rate),
        middle(theirs, rate),
        ratio(rate),
        middle(ours, cpu),
        middle(theirs, cpu),
        ratio(cpu)
    );
}

/// Returns the milliseconds until the first reply, and the resident memory after it in MiB.
fn start_up(spec: &Spec) -> Result<[f64; 2]> {
    let (mut times, mut sizes) = (Vec::new(), Vec::new());
    for _ in 0..START_UPS {
        let started = Instant::now();
        let server = spec.launch()?;
        times.push(started.elapsed().as_secs_f64() * 1000.0);
        sizes.push(server.rss()? as f64 / (1 << 20) as f64);
    }
    Ok([median(times), median(sizes)])
}

/// Returns the size of the program without symbols, in MiB.
fn stripped_size(spec: &Spec) -> Result<f64> {
    let dir = tempfile::tempdir()?;
    let copy = dir.path().join("stripped");
    fs::copy(&spec.program, &copy)?;
    if !Command::new("strip").arg(&copy).status()?.success() {
        return Err(format!("strip {} failed", spec.program.display()).into());
    }
    Ok(fs::metadata(&copy)?.len() as f64 / (1 << 20) as f64)
}

fn compare_footprint(plan: &Plan) -> Result<()> {
    println!("\n{:<24} {:>8} {:>8} {:>7}", "footprint", "ours", "theirs", "ratio");
    let row = |name: &str, ours: f64, theirs: f64| {
        println!("{name:<24} {ours:>8.2} {theirs:>8.2} {:>7.2}", ours / theirs);
    };
    let (ours, theirs) = (start_up(&plan.specs[0])?, start_up(&plan.specs[1])?);
    row("start to reply, ms", ours[0], theirs[0]);
    row("idle RSS, MiB", ours[1], theirs[1]);
    row("stripped binary, MiB", stripped_size(&plan.specs[0])?, stripped_size(&plan.specs[1])?);
    Ok(())
}

fn version(spec: &Spec) -> Result<String> {
    Ok(spec.start()?.client()?.info("server", "redis_version")?)
}

fn main() -> Result<()> {
    if floor::is_wanted() {
        return floor::respond();
    }
    let plan = Plan::from_arguments()?;
    common::run_as_client()?;
    for spec in &plan.specs {
        println!("{:<7} {} ({})", spec.name, spec.program.display(), version(spec)?);
    }
    let has_loads =
        !plan.extra.is_empty() || loads::standard(false).iter().any(|load| plan.wants(&load.name));
    if has_loads {
        compare_loads(&plan)?;
    }
    transactions::compare(&plan)?;
    publish::compare(&plan)?;
    memory::compare(&plan.specs, |name| plan.wants(name))?;
    if plan.wants("footprint") {
        compare_footprint(&plan)?;
    }
    Ok(())
}
