//! Measures how long a slot is unavailable after SIGKILL of its primary.
//!
//! Each binary runs a cluster of three primaries with one replica each. With `--ack N`, which Redis
//! does not support, each primary has N + 1 replicas, so that its successor can accept writes. The
//! binaries take turns, and the result is the median for each.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::cli_cluster::CliCluster;
use crate::support::process::with_scratch_dir;
use crate::support::server::{Server, query_at};
use crate::support::stats::median;
use crate::support::wait::{DEFAULT_TIMEOUT, now, sleep};

const OPTIONS: &[OptionSpec] = &[
    ("rounds", "20", "failovers for each binary"),
    ("timeout", "2000", "cluster-node-timeout"),
    ("ack", "0", "min-replicas-to-ack"),
];

const PROBE_INTERVAL: Duration = Duration::from_millis(2);
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the index of the node that accepts a write to the test key.
fn find_writable_node(cluster: &CliCluster) -> Option<usize> {
    let accepts_write =
        |node: &Server| query_at(node.address, PROBE_TIMEOUT, &["SET", "key", "value"]).is_ok();
    cluster.nodes.iter().position(accepts_write)
}

/// Kills the primary of the test key, and returns the time until another node serves that key.
fn measure_outage(cluster: &mut CliCluster) -> Result<Duration> {
    let victim = find_writable_node(cluster).context("no node accepts writes")?;

    let killed_at = now();
    cluster.nodes[victim].kill();
    while find_writable_node(cluster).is_none() {
        ensure!(now() - killed_at < DEFAULT_TIMEOUT, "no replica takes over");
        sleep(PROBE_INTERVAL)?;
    }
    let outage = now() - killed_at;

    cluster.nodes[victim].start_and_wait()?;
    cluster.wait_until_settled()?;
    Ok(outage)
}

/// Runs the subcommand `failover-time`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER...", OPTIONS);
    let binaries = arguments.binaries();
    let rounds: usize = arguments.get("rounds");
    let node_timeout = Duration::from_millis(arguments.get("timeout"));
    let acks: usize = arguments.get("ack");
    let directives = if acks > 0 { format!("--min-replicas-to-ack {acks}") } else { String::new() };

    with_scratch_dir("failover_time", |dir| {
        let mut results = Vec::new();
        for binary in &binaries {
            let cluster =
                CliCluster::on_loopback(binary, acks + 1, node_timeout, &directives, dir)?;
            results.push((binary.display(), cluster, Vec::new()));
        }

        for _ in 0..rounds {
            for (name, cluster, outages) in &mut results {
                outages.push(measure_outage(cluster).with_context(|| name.to_string())?);
            }
        }

        for (name, _, outages) in &mut results {
            outages.sort();
            let median_ms = median(outages).unwrap_or_default().as_millis();
            let outages_ms: Vec<_> = outages.iter().map(Duration::as_millis).collect();
            println!("{name}: median {median_ms} ms of {outages_ms:?}");
        }
        Ok(())
    })
}
