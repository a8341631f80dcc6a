//! Compares two idle clusters, one of our release binary and one of a real redis-server: processor
//! time and traffic of the cluster bus, per node and second, with the same node timeout. Run by
//! hand: `cargo bench --bench cluster -- --help`. Not part of `cargo test`.

#[path = "../common/mod.rs"]
#[allow(dead_code)] // other benches use the other functions
mod common;

use std::collections::{BTreeMap, HashSet};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use common::{Result, Server, Spec};

const USAGE: &str = "\
usage: cargo bench --bench cluster -- [options] [-- server options]
  --ours PATH        the first server (the release binary)
  --theirs PATH      the second server (redis-server in PATH)
  --nodes N          nodes of each cluster (30)
  --seconds N        seconds of each round (30)
  --rounds N         rounds; each one measures both clusters (2)
  --node-timeout MS  cluster-node-timeout of all nodes (15000)
  Counting bytes needs ss (apt-get install iproute2).";

/// The bus port of a node is its port plus this number.
const BUS_OFFSET: u16 = 10_000;
/// After this time, the traffic of the handshakes has ended.
const SETTLE: Duration = Duration::from_secs(10);

struct Plan {
    specs: [Spec; 2],
    nodes: usize,
    seconds: u64,
    rounds: usize,
}

impl Plan {
    fn from_arguments() -> Result<Plan> {
        let keys = ["--nodes", "--seconds", "--rounds", "--node-timeout"];
        let given = common::arguments(env!("CARGO_BIN_EXE_redis-rust"), &keys, USAGE)?;
        let mut plan = Plan { specs: given.specs, nodes: 30, seconds: 30, rounds: 2 };
        let mut node_timeout_ms = 15_000u64;
        for (key, value) in given.own {
            match key.as_str() {
                "--nodes" => plan.nodes = value.parse()?,
                "--seconds" => plan.seconds = value.parse()?,
                "--rounds" => plan.rounds = value.parse()?,
                _ => node_timeout_ms = value.parse()?,
            }
        }
        if plan.nodes < 2 || plan.seconds == 0 || plan.rounds == 0 {
            return Err(USAGE.into());
        }
        for spec in &mut plan.specs {
            let timeout = node_timeout_ms.to_string();
            let ours = ["--cluster-enabled", "yes", "--cluster-node-timeout", &timeout];
            spec.options.extend(ours.map(String::from));
        }
        Ok(plan)
    }
}

/// A formed cluster without clients.
struct Cluster {
    name: &'static str,
    nodes: Vec<Server>,
}

/// The processor time and the bus traffic of a cluster up to one moment.
struct Usage {
    at: Instant,
    cpu_s: f64,
    /// Bytes sent by each end of each bus connection.
    sent: BTreeMap<(u16, u16), u64>,
    messages: u64,
}

/// The result of one round, per node and second.
#[derive(Clone, Copy)]
struct Sample {
    cpu_us: f64,
    bytes: f64,
    messages: f64,
}

impl Cluster {
    fn start(spec: &Spec, count: usize) -> Result<Cluster> {
        let mut nodes = Vec::with_capacity(count);
        for _ in 0..count {
            nodes.push(spec.launch()?);
        }
        let started = Instant::now();
        common::cluster::form(&nodes, count)?;
        println!("{}: {count} nodes formed after {:.1?}", spec.name, started.elapsed());
        Ok(Cluster { name: spec.name, nodes })
    }

    fn usage(&self) -> Result<Usage> {
        let mut usage = Usage {
            at: Instant::now(),
            cpu_s: 0.0,
            sent: bus_bytes_sent(&self.bus_ports())?,
            messages: 0,
        };
        for node in &self.nodes {
            usage.cpu_s += node.cpu_seconds()?;
            let info = node.client()?.query(&["CLUSTER", "INFO"])?.text();
            usage.messages += field(&info, "cluster_stats_messages_sent").unwrap_or(0);
        }
        Ok(usage)
    }

    fn bus_ports(&self) -> HashSet<u16> {
        self.nodes.iter().map(|node| node.port + BUS_OFFSET).collect()
    }

    fn measure(&self, time: Duration) -> Result<Sample> {
        let before = self.usage()?;
        thread::sleep(time);
        let after = self.usage()?;
        let node_seconds = (after.at - before.at).as_secs_f64() * self.nodes.len() as f64;
        // All bytes of a new connection are included. Closed connections are left out.
        let bytes: u64 = (after.sent.iter())
            .map(|(ends, &sent)| sent.saturating_sub(before.sent.get(ends).copied().unwrap_or(0)))
            .sum();
        Ok(Sample {
            cpu_us: (after.cpu_s - before.cpu_s) * 1e6 / node_seconds,
            bytes: bytes as f64 / node_seconds,
            messages: (after.messages - before.messages) as f64 / node_seconds,
        })
    }
}

/// Returns a number from `name:value` lines.
fn field(info: &str, name: &str) -> Option<u64> {
    let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim().to_string());
    info.lines().find_map(value)?.parse().ok()
}

/// Returns the bytes that each end of each bus connection has sent. The map's key is the sender's
/// port and the receiver's port. Every byte is counted once, at the end that sent it.
fn bus_bytes_sent(bus_ports: &HashSet<u16>) -> Result<BTreeMap<(u16, u16), u64>> {
    let output = Command::new("ss")
        .args(["--tcp", "--info", "--numeric", "--no-header", "--oneline", "state", "established"])
        .output()
        .map_err(|e| format!("ss: {e}; apt-get install iproute2"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let mut sent = BTreeMap::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let port = |at: usize| words.get(at)?.rsplit_once(':')?.1.parse::<u16>().ok();
        let (Some(own), Some(other)) = (port(2), port(3)) else { continue };
        if bus_ports.contains(&own) || bus_ports.contains(&other) {
            let bytes = words.iter().find_map(|word| word.strip_prefix("bytes_sent:"));
            sent.insert((own, other), bytes.map_or(Ok(0), str::parse)?);
        }
    }
    Ok(sent)
}

fn print_row(round: &str, name: &str, sample: Sample) {
    println!(
        "{round:<8} {name:<8} {:>14.0} {:>14.0} {:>14.2} {:>12.0}",
        sample.cpu_us,
        sample.bytes,
        sample.messages,
        sample.bytes / sample.messages.max(f64::MIN_POSITIVE),
    );
}

fn mean(samples: &[Sample]) -> Sample {
    let of =
        |part: fn(&Sample) -> f64| samples.iter().map(part).sum::<f64>() / samples.len() as f64;
    Sample { cpu_us: of(|s| s.cpu_us), bytes: of(|s| s.bytes), messages: of(|s| s.messages) }
}

fn main() -> Result<()> {
    let plan = Plan::from_arguments()?;
    // Both clusters run all the time, so that both are measured under the same conditions.
    let mut clusters = Vec::new();
    for spec in &plan.specs {
        clusters.push(Cluster::start(spec, plan.nodes)?);
    }
    thread::sleep(SETTLE);
    println!(
        "\n{:<8} {:<8} {:>14} {:>14} {:>14} {:>12}",
        "round", "server", "CPU µs/node/s", "bus B/node/s", "messages/n/s", "B/message"
    );
    let mut samples = [Vec::new(), Vec::new()];
    for round in 1..=plan.rounds {
        for turn in 0..2 {
            let at = (round + turn) % 2;
            let sample = clusters[at].measure(Duration::from_secs(plan.seconds))?;
            print_row(&round.to_string(), clusters[at].name, sample);
            samples[at].push(sample);
        }
    }
    let [ours, theirs] = [mean(&samples[0]), mean(&samples[1])];
    print_row("mean", clusters[0].name, ours);
    print_row("mean", clusters[1].name, theirs);
    println!(
        "{:<8} {:<8} {:>14.3} {:>14.3} {:>14.3}",
        "ratio",
        "",
        ours.cpu_us / theirs.cpu_us,
        ours.bytes / theirs.bytes,
        ours.messages / theirs.messages
    );
    println!(
        "{} nodes each, idle, {} rounds of {} s; a ratio below 1 means that ours needs less.",
        plan.nodes, plan.rounds, plan.seconds
    );
    Ok(())
}
