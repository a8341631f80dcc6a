//! The life cycle of a cluster with `cluster-seeds`, as in Kubernetes.
//!
//! The cluster forms, grows, loses a volume, restarts and shrinks, while the history checker's
//! clients work. A node keeps its host name, but gets a new address at each start. The only command
//! that the operator sends is CLUSTER LEAVE.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::resp::Reply;
use harness::router::Router;
use rustix::process::Signal;

use crate::support::arguments::{Arguments, OptionSpec};
use crate::support::list_workload::{ListWorkload, call_until_success};
use crate::support::network::{Host, HostsFile, Requirement, enter_namespace};
use crate::support::process::with_scratch_dir;
use crate::support::server::{PORT, Server};
use crate::support::wait::{log_event, now, retry};

const OPTIONS: &[OptionSpec] = &[("seed", "1", "chooses the operations of the clients")];

/// The DNS name that resolves to all nodes.
const SERVICE: &str = "redis.test";
const BOOTSTRAP_NODES: Range<usize> = 0..9;
const ADDED_NODES: Range<usize> = 9..15;
const SHARD_SIZE: usize = 3;
const DIRECTIVES: &str = "--cluster-enabled yes --cluster-bootstrap-nodes 9 \
    --cluster-replicas-per-shard 2 --min-replicas-to-ack 1 --appendonly yes \
    --cluster-node-timeout 2000 --protected-mode no";
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The clients use every slot whose number is a multiple of this.
const SLOT_STRIDE: usize = 1024;
const SLOT_COUNT: u16 = 16_384;

/// The ballast is 60 MB of strings, which gives the autopilot something to balance.
const BALLAST_KEYS: usize = 3000;
const BALLAST_VALUE_BYTES: usize = 20_000;
const BALLAST_CLIENTS: usize = 8;
const BALLAST_REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_IMBALANCE_PERCENT: f64 = 10.0;

/// A running node. Its address disappears together with its host.
struct Pod {
    server: Server,
    _host: Host,
}

struct Deployment<'a> {
    binary: &'a Path,
    extra_args: &'a [String],
    dir: &'a Path,
    hosts_file: HostsFile,
    pods: BTreeMap<usize, Pod>,
}

fn resolve_service() -> Vec<SocketAddr> {
    (SERVICE, PORT).to_socket_addrs().map(Iterator::collect).unwrap_or_default()
}

impl Deployment<'_> {
    fn server(&self, node: usize) -> &Server {
        &self.pods[&node].server
    }

    fn start(&mut self, node: usize) -> Result<()> {
        let host = Host::create()?;
        let name = format!("node-{node}.{SERVICE}");
        self.hosts_file.set_line(node, &format!("{} {name} {SERVICE}", host.ip))?;

        let mut server = Server::on_host(self.binary, &host, self.dir.join(node.to_string()));
        server.add_directives(DIRECTIVES);
        server.add_args(["--cluster-seeds", SERVICE, "--cluster-announce-hostname", &name]);
        server.add_args(self.extra_args);
        server.start()?;

        self.pods.insert(node, Pod { server, _host: host });
        Ok(())
    }

    /// Stops a node, and removes its address and its DNS record.
    fn stop(&mut self, node: usize, signal: Signal) -> Result<()> {
        let mut pod = self.pods.remove(&node).expect("the node runs");
        pod.server.stop(signal)?;
        drop(pod);
        self.hosts_file.set_line(node, "")
    }

    /// Checks that all nodes serve, and that each shard has its replicas. Returns the primaries.
    fn check_healthy(&self) -> Result<Vec<usize>> {
        let node_count = self.pods.len().to_string();
        let shard_count = (self.pods.len() / SHARD_SIZE).to_string();

        let mut primaries = Vec::new();
        for (&node, Pod { server, .. }) in &self.pods {
            server.cluster_info()?.require(&[
                ("cluster_state", "ok"),
                ("cluster_known_nodes", &node_count),
                ("cluster_size", &shard_count),
            ])?;

            let replication = server.info("replication")?;
            if replication.get("role") == "master" {
                replication.require(&[("connected_slaves", "2")])?;
                primaries.push(node);
            } else {
                replication.require(&[("master_link_status", "up")])?;
            }
        }
        Ok(primaries)
    }

    /// Checks that the autopilot is idle and that memory is balanced. Returns a summary.
    fn check_balanced(&self, primaries: &[usize]) -> Result<String> {
        let mut sizes_mb = Vec::new();
        for &node in primaries {
            let server = self.server(node);
            server.cluster_info()?.require(&[("cluster_autopilot_state", "idle")])?;
            sizes_mb.push(server.info("memory")?.get("used_memory").parse::<f64>()? / 1e6);
        }

        let mean = sizes_mb.iter().sum::<f64>() / sizes_mb.len() as f64;
        let deviations = sizes_mb.iter().map(|size| (size / mean - 1.0).abs() * 100.0);
        let imbalance = deviations.fold(0.0, f64::max);

        let summary =
            format!("the shards have {sizes_mb:.1?} MB, at most {imbalance:.1} % off the mean");
        ensure!(imbalance <= MAX_IMBALANCE_PERCENT, summary);
        Ok(summary)
    }

    /// Waits until the cluster is healthy and balanced, and returns the primaries. That can take
    /// longer than the migrations, because a source frees its keys in the background.
    fn settle(&self, step: &'static str) -> Result<Vec<usize>> {
        let settled = retry(STEP_TIMEOUT, || {
            let primaries = self.check_healthy()?;
            let summary = self.check_balanced(&primaries)?;
            log_event(format_args!("{step}: {summary}"));
            Ok(primaries)
        });
        settled.context(step)
    }

    fn bootstrap(&mut self) -> Result<()> {
        for node in BOOTSTRAP_NODES {
            self.start(node)?;
        }

        let started = now();
        retry(STEP_TIMEOUT, || self.check_healthy())?;
        log_event(format_args!("formed {:.2?} after the last start", now() - started));
        Ok(())
    }

    fn run_life_cycle(&mut self) -> Result<()> {
        for node in ADDED_NODES {
            self.start(node)?;
        }
        let victim = self.settle("grown")?[0];

        self.stop(victim, Signal::KILL)?;
        fs::remove_dir_all(self.dir.join(victim.to_string()))?;
        self.start(victim)?;
        self.settle("a primary has lost its volume")?;

        for node in BOOTSTRAP_NODES.chain(ADDED_NODES).rev() {
            self.stop(node, Signal::TERM)?;
            self.start(node)?;
            retry(STEP_TIMEOUT, || self.check_healthy())?;
        }
        self.settle("restarted")?;

        for node in ADDED_NODES {
            retry(LEAVE_TIMEOUT, || self.server(node).query("CLUSTER LEAVE"))?;
        }
        for node in ADDED_NODES {
            let has_left = [("cluster_autopilot_state", "left")];
            retry(STEP_TIMEOUT, || self.server(node).cluster_info()?.require(&has_left))?;
            self.stop(node, Signal::TERM)?;
        }
        self.settle("shrunk")?;
        Ok(())
    }
}

fn write_ballast_key(router: &mut Router, key: String, value: String) -> Result<()> {
    let reply = call_until_success(router, &["SET".into(), key.clone(), value])?;
    ensure!(reply == Reply::ok(), "SET {key} returned {reply}");
    Ok(())
}

fn check_ballast_key(router: &mut Router, key: String, value: String) -> Result<()> {
    let reply = call_until_success(router, &["GET".into(), key.clone()])?;
    ensure!(reply == Reply::Bulk(value.into()), "{key} has another value");
    Ok(())
}

/// Calls `visit` with each key of the ballast and its value, from several threads.
fn visit_ballast(
    workload: &ListWorkload,
    visit: fn(&mut Router, String, String) -> Result<()>,
) -> Result<()> {
    const NUMBER_WIDTH: usize = 10;

    let visit_share = |first: usize| {
        let mut router = workload.router(BALLAST_REPLY_TIMEOUT);
        for number in (first..BALLAST_KEYS).step_by(BALLAST_CLIENTS) {
            let value =
                format!("{number:NUMBER_WIDTH$}").repeat(BALLAST_VALUE_BYTES / NUMBER_WIDTH);
            visit(&mut router, format!("ballast{number}"), value)?;
        }
        Ok(())
    };

    thread::scope(|scope| {
        let clients: Vec<_> =
            (0..BALLAST_CLIENTS).map(|first| scope.spawn(move || visit_share(first))).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })
}

/// Runs the subcommand `autopilot`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER [-- DIRECTIVE...]", OPTIONS);
    let binary = &arguments.binary(0);
    let extra_args = arguments.operands_from(1);
    let seed = arguments.get("seed");

    enter_namespace(&[Requirement::Mounts])?;
    with_scratch_dir("autopilot", |dir| {
        let hosts_file = HostsFile::mount(&dir.join("hosts"))?;
        let mut deployment =
            Deployment { binary, extra_args, dir, hosts_file, pods: BTreeMap::new() };
        deployment.bootstrap()?;

        let workload = ListWorkload::new((0..SLOT_COUNT).step_by(SLOT_STRIDE), resolve_service);
        visit_ballast(&workload, write_ballast_key)?;
        deployment.settle("filled")?;

        let history = workload.record(seed, dir, || deployment.run_life_cycle())?;
        visit_ballast(&workload, check_ballast_key)?;
        workload.check(&history, seed)
    })
    .with_context(|| format!("seed {seed}"))
}
