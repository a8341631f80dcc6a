//! Compares our release binary with real servers: throughput and processor time per request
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
  --also PATH        one more of their servers. Each load is compared with the best of them
  --ours-options, --theirs-options 'OPTIONS'
                     options of one of the servers
  --rounds N         rounds of every load; each round begins with another server (5)
  --scale N          number of requests, in percent of the usual number (100)
  --load NAME=ARGS   an additional load: arguments of redis-benchmark, such as 'x=-P 16 lpush l v'
  --setup COMMAND    a command sent to all servers before the loads
  --ours-client, --theirs-client 'OPTIONS'
                     options of redis-benchmark for one of the servers: --user, --tls, -p
  --only PART,...    loads and tables whose name contains a PART; ^ is the start of the name
  --floor PART       loads whose name contains PART also run against a responder that
                     only reads and writes. No server can be faster
  All pipelined loads, against three servers and the floor:
    --theirs 7.2/redis-server --also 8/redis-server --also valkey-server --only 'P 16' --floor P
  --theirs and --ours may be the same program, to measure the noise or the cost of an option:
    --theirs target/release/redis-rust --ours-options '--cluster-enabled yes' --only 'get -P 16'
  A cluster node gets all slots.
  The cost of a user with three rules, with one program as --ours and --theirs:
    --setup 'ACL SETUSER app on >pw ~* +@all -debug' --ours-client '--user app -a pw'";

const START_UPS: usize = 11;
/// The servers are started again after this many rounds. Each process gets a random memory layout,
/// which can change its speed by a few percent.
const ROUNDS_PER_PROCESS: usize = 6;
/// The responder gets its reply as an argument, and Linux limits the length of an argument.
const FLOOR_REPLY_BYTES_MAX: usize = 128 << 10;

struct Plan {
    /// Our server, then theirs.
    specs: Vec<Spec>,
    rounds: usize,
    scale: u64,
    only: String,
    floor: Option<String>,
    extra: Vec<Load>,
    setup: Vec<String>,
    /// Additional arguments of redis-benchmark for our server, and for theirs.
    clients: [Vec<String>; 2],
}

impl Plan {
    fn from_arguments() -> Result<Plan> {
        let keys = [
            "--also",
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
            specs: given.specs.into(),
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
                "--also" => {
                    let program = common::in_path(&value)?;
                    plan.specs.push(Spec { program, ..plan.specs[1].clone() });
                }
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
    let mut spec = spec.clone();
    if load.needs_cluster {
        spec.options.extend(words("--cluster-enabled yes"));
    }
    let server = spec.start()?;
    let mut client = server.client()?;
    loads::fill(&mut client, load)?;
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

/// Measures `count` servers in each round. `start` and `run` get the index of a server.
fn take_turns<S>(
    plan: &Plan,
    count: usize,
    start: impl Fn(usize) -> Result<S>,
    run: impl Fn(usize, &mut S) -> Result<Sample>,
) -> Result<Vec<Vec<Sample>>> {
    let mut samples = vec![Vec::new(); count];
    for first in (0..plan.rounds).step_by(ROUNDS_PER_PROCESS) {
        let mut servers = (0..count).map(&start).collect::<Result<Vec<S>>>()?;
        for round in first..plan.rounds.min(first + ROUNDS_PER_PROCESS) {
            for which in (0..count).map(|turn| (round + turn) % count) {
                samples[which].push(run(which, &mut servers[which])?);
            }
        }
    }
    Ok(samples)
}

fn compare_loads(plan: &Plan) -> Result<()> {
    let mut loads = loads::standard(plan.specs[0].start()?.is_cluster()?);
    loads.retain(|load| plan.wants(&load.name));
    print_header(plan, "load", "req/s");
    for load in loads.iter().chain(&plan.extra) {
        let floor = floor_of(plan, load)?;
        let start = |which: usize| match (plan.specs.get(which), &floor) {
            (Some(spec), _) => start_for(load, spec, plan),
            (None, floor) => floor.as_ref().ok_or("no floor")?.launch(),
        };
        let run = |which: usize, server: &mut Server| {
            let mut own = load.clone();
            if which < plan.specs.len() {
                own.args.splice(0..0, plan.clients[which.min(1)].iter().cloned());
            } else {
                own.before = None;
            }
            run_load(server, &own, plan.requests(load))
        };
        let count = plan.specs.len() + usize::from(floor.is_some());
        print_load(plan, &load.name, &take_turns(plan, count, start, run)?);
    }
    println!("µs: processor time of the server per request. Medians of {} rounds.", plan.rounds);
    Ok(())
}

/// Describes the responder for a load, if `--floor` selects the load. The responder repeats a reply
/// of their server.
fn floor_of(plan: &Plan, load: &Load) -> Result<Option<Spec>> {
    let is_wanted = plan.floor.as_ref().is_some_and(|part| load.name.contains(part));
    let Some(command) = load.command().filter(|_| is_wanted) else { return Ok(None) };
    let server = start_for(load, &plan.specs[1], plan)?;
    let mut client = server.client()?;
    if let Some(before) = &load.before {
        server.benchmark(1, before)?;
    }
    let command: Vec<&str> = command.iter().map(String::as_str).collect();
    client.send(&command);
    let reply = String::from_utf8(client.read_raw().1)?;
    (reply.len() < FLOOR_REPLY_BYTES_MAX).then(|| floor::spec(&command, &reply)).transpose()
}

/// Prints the names of the columns of `print_load`.
fn print_header(plan: &Plan, of: &str, rate: &str) {
    let ours = format!("ours {rate}");
    print!("\n{of:<26} {ours:>11} {:>11} {:>6}   {:>9}", "best", "ratio", "ours µs");
    (1..plan.specs.len()).for_each(|which| print!(" {:>9}", format!("theirs {which}")));
    println!(" {:>6}{}", "ratio", if plan.floor.is_some() { "       floor  ratio" } else { "" });
}

/// Prints a row. `samples` has the rounds of each server, and perhaps those of the responder. The
/// best of their servers is the one with the least processor time.
fn print_load(plan: &Plan, name: &str, samples: &[Vec<Sample>]) {
    let (servers, floor) = samples.split_at(plan.specs.len());
    let (ours, theirs) = (&servers[0], &servers[1..]);
    let middle =
        |samples: &[Sample], of: fn(&Sample) -> f64| median(samples.iter().map(of).collect());
    let ratio = |other: &[Sample], of: fn(&Sample) -> f64| {
        median(ours.iter().zip(other).map(|(ours, other)| of(ours) / of(other)).collect())
    };
    let (rate, cpu) = (|s: &Sample| s.requests_per_s, |s: &Sample| s.cpu_us);
    let best = theirs.iter().min_by(|a, b| middle(a, cpu).total_cmp(&middle(b, cpu)));
    let best = best.expect("a plan has two servers or more");
    let rates = (middle(ours, rate), middle(best, rate), ratio(best, rate));
    print!("{name:<26} {:>11.0} {:>11.0} {:>6.2}  ", rates.0, rates.1, rates.2);
    servers.iter().for_each(|server| print!(" {:>9.3}", middle(server, cpu)));
    print!(" {:>6.2}", ratio(best, cpu));
    floor.iter().for_each(|it| print!("   {:>9.3} {:>6.2}", middle(it, cpu), ratio(it, cpu)));
    println!();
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

fn main() -> Result<()> {
    if floor::is_wanted() {
        return floor::respond();
    }
    let plan = Plan::from_arguments()?;
    common::run_as_client()?;
    for (which, spec) in plan.specs.iter().enumerate() {
        let name = if which == 0 { spec.name.into() } else { format!("{} {which}", spec.name) };
        println!("{name:<9} {} ({})", spec.program.display(), spec.title()?);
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
