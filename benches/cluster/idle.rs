//! The clusters of all servers run all the time, so that they have the same conditions.

use std::collections::{BTreeMap, HashSet};
use std::process::Command;
use std::time::Instant;

use bench::measure::rest;
use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::resp::find_field;

use crate::forming::form;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "idle",
    about: "Processor time and bus traffic of a cluster without clients.\nIt needs ss.",
    options: &[
        rounds("2"),
        ("nodes N", "30", "of each cluster"),
        ("seconds N", "30", "of each round"),
    ],
    run,
};

const BUS_OFFSET: u16 = 10_000;
/// After this time, the traffic of the handshakes has ended.
const SETTLE_MS: u64 = 10_000;

fn run(options: &Options) -> Result {
    let (count, seconds) = (options.get("nodes")?, options.get("seconds")?);
    let start = |spec: &Spec| {
        let nodes = form(&vec![spec; count], count)?;
        rest(SETTLE_MS).map(|()| nodes)
    };
    Table::new("per node and second", options)
        .measure_started("", start, |_, it| measure(it, seconds))
}

/// The processor seconds and the messages of all nodes so far.
fn usage(nodes: &[Server]) -> Result<(f64, f64)> {
    nodes.iter().try_fold((0.0, 0.0), |(cpu_s, messages), node| {
        let info = node.client()?.query_line("CLUSTER INFO")?.text();
        let sent = find_field(&info, "cluster_stats_messages_sent").ok_or("no messages")?;
        Ok((cpu_s + node.cpu_seconds()?, messages + sent.parse::<f64>()?))
    })
}

fn measure(nodes: &[Server], seconds: u64) -> Result<Rows> {
    let ports = nodes.iter().map(|node| node.port + BUS_OFFSET).collect();
    let (started, old, before) = (Instant::now(), bus_bytes_sent(&ports)?, usage(nodes)?);
    rest(seconds * 1000)?;
    let node_seconds = started.elapsed().as_secs_f64() * nodes.len() as f64;
    let (new, after) = (bus_bytes_sent(&ports)?, usage(nodes)?);
    // All bytes of a new connection are included. Closed connections are left out.
    let bytes = new.iter().map(|(ends, sent)| sent.saturating_sub(*old.get(ends).unwrap_or(&0)));
    Ok(vec![
        ("processor time, µs", (after.0 - before.0) * 1e6 / node_seconds),
        ("bytes on the bus", bytes.sum::<u64>() as f64 / node_seconds),
        ("messages", (after.1 - before.1) / node_seconds),
    ])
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
