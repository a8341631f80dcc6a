//! Measures how long `redis-cli --cluster reshard` takes, which moves slots key by key.
//!
//! Each binary runs a cluster of three primaries. The binaries take turns, and move a fifth of the
//! slots in each turn.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::resp::encode;

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::cli_cluster::CliCluster;
use crate::support::process::with_scratch_dir;
use crate::support::server::Server;
use crate::support::wait::{DEFAULT_TIMEOUT, eventually, now};

const OPTIONS: &[OptionSpec] = &[
    ("slots", "5000", "slots to move"),
    ("keys", "100000", "keys in all slots together"),
    ("replicas", "1", "replicas of each primary"),
];

const TURNS: usize = 5;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const RESHARD_TIMEOUT: Duration = Duration::from_secs(3600);
const VALUE_BYTES: usize = 100;
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Writes those of the keys that belong to this primary. It answers the others with MOVED.
fn fill(primary: &Server, keys: usize) -> Result<()> {
    let value = "x".repeat(VALUE_BYTES);
    let mut client = primary.connect()?;

    for number in 0..keys {
        client.try_send(&encode(&["SET", &format!("key:{number}"), &value]))?;
        client.try_read()?;
    }
    Ok(())
}

fn count_keys(cluster: &CliCluster) -> Result<i64> {
    let count = |node: usize| cluster.nodes[node].query("DBSIZE").map(|reply| reply.int());
    Ok(count(SOURCE)? + count(TARGET)?)
}

fn measure_reshard(cluster: &CliCluster, slots: usize) -> Result<Duration> {
    let check = format!("check {}", cluster.nodes[SOURCE].address);
    eventually(|| cluster.run_cli(&check, DEFAULT_TIMEOUT))?;
    let reshard = cluster.reshard_arguments(SOURCE, TARGET, slots)?;
    let keys_before = count_keys(cluster)?;

    let started = now();
    cluster.run_cli(&reshard, RESHARD_TIMEOUT)?;
    let elapsed = now() - started;

    ensure!(count_keys(cluster)? == keys_before, "the reshard has lost keys");
    Ok(elapsed)
}

/// Runs the subcommand `reshard-time`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER...", OPTIONS);
    let binaries = arguments.binaries();
    let slots: usize = arguments.get("slots");
    let keys = arguments.get("keys");
    let replicas = arguments.get("replicas");

    with_scratch_dir("reshard_time", |dir| {
        let mut results = Vec::new();
        for binary in &binaries {
            let mut cluster = CliCluster::on_loopback(binary, replicas, NODE_TIMEOUT, "", dir)?;
            for node in &mut cluster.nodes {
                node.reply_timeout = DEFAULT_TIMEOUT;
            }
            fill(&cluster.nodes[SOURCE], keys)?;
            results.push((binary.display(), cluster, Duration::ZERO));
        }

        for _ in 0..TURNS {
            for (name, cluster, total) in &mut results {
                *total +=
                    measure_reshard(cluster, slots / TURNS).with_context(|| name.to_string())?;
            }
        }

        for (name, _, total) in &results {
            println!("{name}: {:.1} s", total.as_secs_f64());
        }
        Ok(())
    })
}
