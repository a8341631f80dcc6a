//! Checks the durability guarantee of `min-replicas-to-ack` under random faults.
//!
//! Nine nodes run in network namespaces while clients append to lists and read them. The cluster
//! must heal after each round of faults. At the end, the history checker looks for anomalies in
//! what the clients saw. A seed reproduces the choice of faults, but not their timing.

mod reshard;
mod round;

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use rustix::process::Signal;

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::cli_cluster::CliCluster;
use crate::support::list_workload::ListWorkload;
use crate::support::network::{Host, Partitions, Requirement, enter_namespace};
use crate::support::process::{ChildProcess, wait_for_exit, with_scratch_dir};
use crate::support::server::Server;
use crate::support::wait::{log_event, now, retry};

const OPTIONS: &[OptionSpec] = &[
    ("seed", "1", "chooses the faults"),
    ("seconds", "25", "no round of faults begins after this time"),
];

const NODES: usize = 9;
/// The lowest slots of each shard, as redis-cli assigns them. A reshard moves these slots first.
const SLOTS: [u16; 9] = [0, 1, 2, 5461, 5462, 5463, 10_923, 10_924, 10_925];
const NODE_TIMEOUT_MS: u64 = 1000;
const HEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest run of redis-cli after all faults have ended.
const CLI_TIMEOUT: Duration = Duration::from_secs(10);
const DIRECTIVES: &str = "--min-replicas-to-ack 1 --appendonly yes --protected-mode no \
    --cluster-require-full-coverage no --cluster-allow-replica-migration no \
    --enable-debug-command yes";

/// A `redis-cli --cluster reshard` that runs during a round of faults.
struct RunningReshard {
    cli: ChildProcess,
    source: usize,
    target: usize,
}

/// A cluster, and the faults that currently affect it.
struct FaultyCluster {
    cluster: CliCluster,
    hosts: Vec<Host>,
    partitions: Partitions,
    /// The nodes that have been sent SIGKILL or SIGTERM.
    stopped: Vec<usize>,
    reshard: Option<RunningReshard>,
}

impl FaultyCluster {
    fn create(binary: &Path, extra_args: &[String], dir: &Path) -> Result<FaultyCluster> {
        let node_timeout = Duration::from_millis(NODE_TIMEOUT_MS);
        let mut hosts = Vec::new();
        let mut nodes = Vec::new();
        for index in 0..NODES {
            let host = Host::create()?;
            let mut node = Server::on_host(binary, &host, dir.join(index.to_string()));
            node.add_directives(&CliCluster::directives(node_timeout));
            node.add_directives(DIRECTIVES);
            node.add_args(extra_args);
            hosts.push(host);
            nodes.push(node);
        }

        let mut faulty = FaultyCluster {
            cluster: CliCluster::create(nodes, node_timeout, dir)?,
            hosts,
            partitions: Partitions::default(),
            stopped: Vec::new(),
            reshard: None,
        };
        faulty.heal()?;
        Ok(faulty)
    }

    fn ips(&self, nodes: &[usize]) -> Vec<Ipv4Addr> {
        nodes.iter().map(|&node| self.hosts[node].ip).collect()
    }

    /// Starts moving the lowest slots of one primary to another primary, one key at a time.
    fn begin_reshard(&mut self, source: usize, target: usize, slots: usize) -> Result<()> {
        let arguments = self.cluster.reshard_arguments(source, target, slots)?;
        let cli = self.cluster.spawn_cli(&format!(
            "{arguments} --cluster-pipeline 1 --cluster-timeout {NODE_TIMEOUT_MS}"
        ))?;
        self.reshard = Some(RunningReshard { cli, source, target });
        Ok(())
    }

    fn signal(&mut self, node: usize, signal: Signal) -> Result<()> {
        if self.stopped.contains(&node) {
            return Ok(());
        }

        self.cluster.nodes[node].signal(signal)?;
        if signal == Signal::KILL || signal == Signal::TERM {
            self.stopped.push(node);
        }
        Ok(())
    }

    /// Resumes the paused nodes, and restarts the stopped ones. No other node may have exited.
    fn revive_nodes(&mut self) -> Result<()> {
        for (index, node) in self.cluster.nodes.iter_mut().enumerate() {
            if node.exit_status().is_none() {
                node.signal(Signal::CONT)?;
            } else if !self.stopped.contains(&index) {
                node.check_running()?;
            }
        }

        for index in self.stopped.drain(..) {
            let node = &mut self.cluster.nodes[index];
            node.wait_for_exit(HEAL_TIMEOUT)?;
            node.start()?;
        }
        Ok(())
    }

    /// Ends all faults, and waits until the cluster is healthy. The nodes must heal by themselves.
    /// Only an interrupted reshard needs an operator.
    fn heal(&mut self) -> Result<()> {
        self.partitions.heal()?;
        self.revive_nodes()?;

        let mut reshard_succeeded = false;
        let mut reshard_ends = None;
        if let Some(RunningReshard { mut cli, source, target }) = self.reshard.take() {
            reshard_succeeded =
                wait_for_exit(&mut cli, CLI_TIMEOUT).is_ok_and(|status| status.success());
            reshard_ends = Some((source, target));
        }

        let cluster = &self.cluster;
        retry(HEAL_TIMEOUT, || {
            cluster.check_healthy()?;
            if let Some((source, target)) = reshard_ends {
                reshard::finish(cluster, source, target)?;
            }
            cluster.run_cli(&format!("check {}", cluster.nodes[0].address), CLI_TIMEOUT)
        })?;

        if reshard_succeeded {
            log_event("the cluster is healthy, and redis-cli has moved the slots");
        } else {
            log_event("the cluster is healthy");
        }
        Ok(())
    }

    /// Checks that each replica has the data of its primary. No client may write meanwhile.
    fn compare_replicas(&self) -> Result<()> {
        let nodes = &self.cluster.nodes;
        for (index, node) in nodes.iter().enumerate() {
            let primary = &nodes[self.cluster.primary_of(index)?];
            let is_equal = node.query("DEBUG DIGEST")? == primary.query("DEBUG DIGEST")?;
            ensure!(is_equal, "{node} differs from its primary, {primary}");
        }
        Ok(())
    }
}

fn run_rounds(mut faulty: FaultyCluster, seed: u64, duration: Duration, dir: &Path) -> Result<()> {
    let addresses: Vec<_> = faulty.cluster.nodes.iter().map(|node| node.address).collect();
    let workload = ListWorkload::new(SLOTS, move || addresses.clone());
    workload.fill_slots()?;

    let mut rng = Rng::with_seed(seed);
    let history = workload.record(rng.u64(..), dir, || {
        let end = now() + duration;
        while now() < end {
            round::run(&mut faulty, &mut Rng::with_seed(rng.u64(..)))?;
        }
        Ok(())
    })?;

    workload.check(&history, seed)?;
    retry(HEAL_TIMEOUT, || faulty.compare_replicas())
}

/// Runs the subcommand `cluster`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER [-- DIRECTIVE...]", OPTIONS);
    let binary = arguments.binary(0);
    let seed = arguments.get("seed");
    let duration = Duration::from_secs(arguments.get("seconds"));

    enter_namespace(&[Requirement::RedisCli])?;
    with_scratch_dir("cluster_faults", |dir| {
        let faulty = FaultyCluster::create(&binary, arguments.operands_from(1), dir)?;
        run_rounds(faulty, seed, duration, dir)
    })
    .with_context(|| format!("seed {seed}"))
}
