//! The life of a cluster with `cluster-seeds`, as in Kubernetes: it forms, grows, loses a volume,
//! restarts and shrinks. A node keeps its name, but has a new address after each start. The only
//! command of the operator is CLUSTER LEAVE.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::thread;
use std::time::Duration;

use harness::resp::{Reply, find_field};
use harness::wait::poll;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{PORT, ask, eventually, within};
use crate::network::{Hosts, Network, end, ip_of};
use crate::workload::{Target, insist};
use crate::{Options, Result, judge, now, report, with_clients};

/// The name of all nodes.
const SERVICE: &str = "redis.test";
const FOUNDERS: Range<usize> = 0..9;
const NEWCOMERS: Range<usize> = 9..15;
const SHARD_SIZE: usize = 3;
const DIRECTIVES: &str = "--cluster-enabled yes --cluster-bootstrap-nodes 9 \
    --cluster-replicas-per-shard 2 --min-replicas-to-ack 1 --appendonly yes \
    --cluster-node-timeout 2000 --protected-mode no";
/// The longest wait for the end of a step.
const PATIENCE: Duration = Duration::from_secs(120);
/// The data is 60 MB: this many keys of this length.
const BALLAST: (usize, usize) = (3000, 20_000);
const DEVIATION_PERCENT_MAX: f64 = 10.0;

struct Node {
    process: Child,
    /// The number of its namespace, which gives it its address.
    place: usize,
}

struct Cluster<'a> {
    options: &'a Options,
    dir: PathBuf,
    network: Network,
    hosts: Hosts,
    nodes: BTreeMap<usize, Node>,
}

fn name(node: usize) -> String {
    format!("node-{node}.{SERVICE}")
}

fn look_up_service() -> Vec<SocketAddr> {
    (SERVICE, PORT).to_socket_addrs().map(Iterator::collect).unwrap_or_default()
}

impl Cluster<'_> {
    fn start(&mut self, node: usize) -> Result<()> {
        let (place, dir) = (self.network.add()?, self.dir.join(node.to_string()));
        fs::create_dir_all(&dir)?;
        self.hosts.set(node, Some((ip_of(place), &format!("{} {SERVICE}", name(node)))))?;
        let log = File::options().create(true).append(true).open(dir.with_extension("log"))?;
        let mut command = self.network.enter(place);
        command.arg(&self.options.server).args(DIRECTIVES.split(' '));
        command.args(["--cluster-seeds", SERVICE, "--cluster-announce-hostname", &name(node)]);
        command.args(&self.options.server_options).current_dir(dir);
        let process = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.nodes.insert(node, Node { process, place });
        Ok(())
    }

    /// The name and the address of the node end with its process.
    fn stop(&mut self, node: usize, signal: Signal) -> Result<()> {
        let Node { mut process, place } = self.nodes.remove(&node).expect("a running node");
        kill(Pid::from_raw(process.id() as i32), signal)?;
        let status = poll(PATIENCE, || process.try_wait().ok()?);
        end(&mut process);
        status.ok_or_else(|| format!("node {node} does not shut down"))?;
        self.network.remove(place);
        self.hosts.set(node, None)
    }

    fn field(&self, node: usize, command: &str, name: &str) -> Result<String> {
        let text = ask(self.nodes[&node].place, command)?;
        Ok(find_field(&text, name).unwrap_or_default().into())
    }

    fn expect(&self, node: usize, command: &str, fields: &[(&str, &str)]) -> Result<()> {
        let text = ask(self.nodes[&node].place, command)?;
        match fields.iter().find(|&&(name, value)| find_field(&text, name) != Some(value)) {
            Some((name, value)) => Err(format!("node {node} lacks {name}:{value}\n{text}").into()),
            None => Ok(()),
        }
    }

    /// Checks that all nodes serve, and that each shard has its replicas. Returns the primaries.
    fn check_nodes(&self) -> Result<Vec<usize>> {
        let (count, mut primaries) = (self.nodes.len(), Vec::new());
        let (known, size) = (count.to_string(), (count / SHARD_SIZE).to_string());
        let whole =
            [("cluster_state", "ok"), ("cluster_known_nodes", &known), ("cluster_size", &size)];
        for &node in self.nodes.keys() {
            self.expect(node, "CLUSTER INFO", &whole)?;
            if self.field(node, "INFO replication", "role")? == "master" {
                self.expect(node, "INFO replication", &[("connected_slaves", "2")])?;
                primaries.push(node);
            } else {
                self.expect(node, "INFO replication", &[("master_link_status", "up")])?;
            }
        }
        Ok(primaries)
    }

    /// Waits until the autopilot has nothing more to do, and the memory is even. The former owners
    /// of slots free their keys in the background. Returns the primaries.
    fn settle(&self, step: &str) -> Result<Vec<usize>> {
        let even = || {
            let primaries = self.check_nodes()?;
            let mut sizes = Vec::new();
            for &node in &primaries {
                self.expect(node, "CLUSTER INFO", &[("cluster_autopilot_state", "idle")])?;
                sizes.push(self.field(node, "INFO memory", "used_memory")?.parse::<f64>()? / 1e6);
            }
            let mean = sizes.iter().sum::<f64>() / sizes.len() as f64;
            let off = sizes.iter().map(|it| (it / mean - 1.0).abs() * 100.0).fold(0.0, f64::max);
            let words = format!("the shards have {sizes:.1?} MB, at most {off:.1} % off the mean");
            if off <= DEVIATION_PERCENT_MAX { Ok((primaries, words)) } else { Err(words.into()) }
        };
        let (primaries, words) = within(PATIENCE, even).map_err(|it| format!("{step}: {it}"))?;
        report(format_args!("{step}: {words}"));
        Ok(primaries)
    }

    fn form(&mut self) -> Result<()> {
        for node in FOUNDERS {
            self.start(node)?;
        }
        let started = now();
        within(PATIENCE, || self.check_nodes())?;
        report(format_args!("formed {:.2?} after the last start", now() - started));
        Ok(())
    }

    fn change(&mut self) -> Result<()> {
        for node in NEWCOMERS {
            self.start(node)?;
        }
        let victim = self.settle("grown")?[0];
        self.stop(victim, Signal::SIGKILL)?;
        fs::remove_dir_all(self.dir.join(victim.to_string()))?;
        self.start(victim)?;
        self.settle("a primary has lost its volume")?;
        for node in FOUNDERS.chain(NEWCOMERS).rev() {
            self.stop(node, Signal::SIGTERM)?;
            self.start(node)?;
            within(PATIENCE, || self.check_nodes())?;
        }
        self.settle("restarted")?;
        for node in NEWCOMERS {
            eventually(|| Ok(ask(self.nodes[&node].place, "CLUSTER LEAVE")?))?;
        }
        for node in NEWCOMERS {
            let left = [("cluster_autopilot_state", "left")];
            within(PATIENCE, || self.expect(node, "CLUSTER INFO", &left))?;
            self.stop(node, Signal::SIGTERM)?;
        }
        self.settle("shrunk").map(drop)
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        self.nodes.values_mut().for_each(|node| end(&mut node.process));
    }
}

/// Calls a command for each key of the ballast, from several clients. `call` gets the key and its
/// value, and returns the command and its reply.
fn visit_ballast(target: &Target, call: fn(String, String) -> (Vec<String>, String)) -> Result<()> {
    const CLIENTS: usize = 8;
    let visit = |first: usize| {
        let mut router = target.router(Duration::from_secs(2));
        (first..BALLAST.0).step_by(CLIENTS).try_for_each(|number| {
            let value = format!("{number:10}").repeat(BALLAST.1 / 10);
            let (command, expected) = call(format!("ballast{number}"), value);
            let reply = insist(&mut router, &command).map_err(|error| error.to_string())?;
            let is_right =
                matches!(reply, Reply::Bulk(_) | Reply::Simple(_)) && reply.text() == expected;
            is_right.then_some(()).ok_or_else(|| format!("ballast{number} has another value"))
        })
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|first| scope.spawn(move || visit(first))).collect();
        clients.into_iter().try_for_each(|client| Ok(client.join().expect("a result")?))
    })
}

pub fn run(options: &Options, dir: &Path) -> Result<()> {
    let (network, hosts) = (Network::new(0)?, Hosts::mount(&dir.join("hosts"))?);
    let mut cluster = Cluster { options, dir: dir.into(), network, hosts, nodes: BTreeMap::new() };
    cluster.form()?;
    let target = Target::new((0..16).map(|sixteenth| sixteenth * 1024), look_up_service);
    visit_ballast(&target, |key, value| (vec!["SET".into(), key, value], "OK".into()))?;
    cluster.settle("filled")?;
    let history = with_clients(&target, options.seed, dir, || cluster.change())?;
    visit_ballast(&target, |key, value| (vec!["GET".into(), key], value))?;
    judge(&target, &history, options.seed)
}
