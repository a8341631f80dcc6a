//! Sentinel client libraries write to a failover group of three nodes while those nodes fail.
//!
//! Each `NAME=COMMAND` operand is a shell command that starts a writer. The writer receives the
//! name of the group, a key, and the hosts of the Sentinels. It appends increasing numbers to that
//! list in database 3, and prints each number that was acknowledged. All writers must continue
//! after each fault, and no printed number may be lost.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use crate::support::arguments::Arguments;
use crate::support::network::{Host, Partitions, enter_namespace};
use crate::support::process::{ChildProcess, child_command, with_scratch_dir};
use crate::support::sentinel::{GROUP_NAME, SENTINEL_PORT, discover_primary};
use crate::support::sequence_writer::{lost_numbers, read_numbers};
use crate::support::server::{PORT, Server};
use crate::support::wait::{eventually, now};

const NODES: usize = 3;
const DIRECTIVES: &str = "--cluster-bootstrap-nodes 3 --cluster-node-timeout 1000 \
    --min-replicas-to-ack 1 --appendonly yes --repl-diskless-sync-delay 0 --protected-mode no";
const DATABASE: &str = "3";
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(2);
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A writer has recovered after this many acknowledgements.
const WRITES_TO_RECOVER: usize = 20;
/// The fields of INFO replication on a node of a healthy group.
const HEALTHY_FIELDS: &[(&str, &str)] = &[
    ("shard_members", "3"),
    ("shard_members_changing", "0"),
    ("shard_data_complete", "1"),
    ("failover_group_state", "ok"),
    ("failover_group_nodes_reachable", "3"),
];

/// The process of one client library. Its name is also the key of its list.
struct LibraryWriter {
    name: String,
    output: PathBuf,
    process: Option<ChildProcess>,
}

impl LibraryWriter {
    fn start(name: &str, script: &str, ips: &[Ipv4Addr], dir: &Path) -> Result<LibraryWriter> {
        let output = dir.join(format!("{name}.out"));

        let mut command = child_command("sh");
        command.args(["-c", &format!("exec {script} \"$@\""), "sh", GROUP_NAME, name]);
        command.args(ips.iter().map(Ipv4Addr::to_string));
        command.stdout(File::create(&output)?);
        command.stderr(File::create(dir.join(format!("{name}.log")))?);

        let process = Some(ChildProcess::spawn_group(&mut command)?);
        Ok(LibraryWriter { name: name.into(), output, process })
    }

    fn acknowledged(&self) -> Result<Vec<u64>> {
        let output = fs::read_to_string(&self.output)?;

        // The last line may be incomplete.
        let (complete_lines, _) = output.rsplit_once('\n').unwrap_or_default();
        let numbers = complete_lines.lines().map(str::parse).collect::<Result<_, _>>();
        numbers.with_context(|| format!("{} printed something other than a number", self.name))
    }
}

struct Group {
    writers: Vec<LibraryWriter>,
    nodes: Vec<Server>,
    hosts: Vec<Host>,
}

impl Group {
    fn start(binary: &Path, dir: &Path) -> Result<Group> {
        let hosts = (0..NODES).map(|_| Host::create()).collect::<Result<Vec<_>>>()?;
        let seeds = hosts.iter().map(|host| host.ip.to_string()).collect::<Vec<_>>().join(",");

        let mut nodes = Vec::new();
        for host in &hosts {
            let mut node = Server::on_host(binary, host, dir.join(host.ip.to_string()));
            node.add_directives(&format!(
                "--failover-group {GROUP_NAME} --sentinel-port {SENTINEL_PORT} \
                 --cluster-seeds {seeds} {DIRECTIVES}"
            ));
            node.start()?;
            nodes.push(node);
        }

        let group = Group { writers: Vec::new(), nodes, hosts };
        group.wait_until_healthy()?;
        Ok(group)
    }

    fn ips(&self) -> Vec<Ipv4Addr> {
        self.hosts.iter().map(|host| host.ip).collect()
    }

    /// Waits until the group is healthy and all Sentinels name the same primary. Returns its index.
    fn wait_until_healthy(&self) -> Result<usize> {
        eventually(|| {
            for node in &self.nodes {
                let info = node.info("replication")?;
                info.require(HEALTHY_FIELDS)?;
                ensure!(info.get("master_link_status") != "down", "{node} has no primary");
            }

            let ips = self.ips();
            let primary = discover_primary(ips[0], SENTINEL_TIMEOUT)?;
            for &ip in &ips[1..] {
                ensure!(discover_primary(ip, SENTINEL_TIMEOUT)? == primary, "Sentinels disagree");
            }
            ips.iter().position(|&ip| ip == primary).context("the primary is not in the group")
        })
    }

    /// Waits until all writers have recovered from an event, and prints how long each one took.
    fn expect_writes(&self, event: &str, event_time: Duration) -> Result<()> {
        let mut waiting = Vec::new();
        for writer in &self.writers {
            waiting.push((writer, writer.acknowledged()?.len() + WRITES_TO_RECOVER));
        }

        let mut recovery_times = Vec::new();
        eventually(|| {
            let recovered = waiting.extract_if(.., |(writer, goal)| {
                writer.acknowledged().is_ok_and(|numbers| numbers.len() >= *goal)
            });
            for (writer, _) in recovered {
                let seconds = (now() - event_time).as_secs_f64();
                recovery_times.push(format!("{} {seconds:.1} s", writer.name));
            }

            let names: Vec<_> = waiting.iter().map(|(writer, _)| &writer.name).collect();
            ensure!(names.is_empty(), "the clients {names:?} do not write after {event}");
            Ok(())
        })?;

        println!("{WRITES_TO_RECOVER} writes after {event}: {}", recovery_times.join(", "));
        Ok(())
    }

    /// Stops a node, and starts it again once all writers have recovered.
    fn restart(&mut self, node: usize, signal: Signal, event: &str) -> Result<()> {
        let stopped_at = now();
        self.nodes[node].stop(signal)?;
        self.expect_writes(event, stopped_at)?;
        self.nodes[node].start()
    }

    /// Cuts the primary off from the other nodes, and optionally from its clients as well.
    fn partition_primary(&self, mute_for_clients: bool, event: &str) -> Result<()> {
        let primary = self.wait_until_healthy()?;
        let primary_host = &self.hosts[primary];
        let observer = self.hosts[(primary + 1) % NODES].ip;

        let partitioned_at = now();
        let mut partitions = Partitions::default();
        partitions.isolate(&[primary_host.ip], &self.ips())?;

        let mut expect_failover = || {
            eventually(|| {
                let named = discover_primary(observer, SENTINEL_TIMEOUT)?;
                ensure!(named != primary_host.ip, "no failover after {event}");
                Ok(())
            })?;
            self.expect_writes(event, partitioned_at)?;
            partitions.heal()
        };

        if mute_for_clients {
            primary_host.with_muted_port(PORT, expect_failover)
        } else {
            expect_failover()
        }
    }

    /// Restarts whichever node is the primary three times, and then each replica.
    fn rolling_restart(&mut self) -> Result<()> {
        for _ in 0..NODES {
            self.restart(self.wait_until_healthy()?, Signal::TERM, "SIGTERM of the primary")?;
        }

        let primary = self.wait_until_healthy()?;
        for replica in (0..NODES).filter(|&node| node != primary) {
            self.restart(replica, Signal::TERM, "SIGTERM of a replica")?;
            self.wait_until_healthy()?;
        }
        Ok(())
    }

    fn check_lists(&mut self) -> Result<()> {
        for writer in &mut self.writers {
            drop(writer.process.take());
        }

        let primary = self.wait_until_healthy()?;
        self.nodes[primary].reply_timeout = FINAL_READ_TIMEOUT;
        let mut client = self.nodes[primary].connect()?;
        client.query(&["SELECT", DATABASE])?;

        let mut counts = Vec::new();
        for writer in &self.writers {
            let acknowledged = writer.acknowledged()?;
            let lost = lost_numbers(&acknowledged, &read_numbers(&mut client, &writer.name)?);
            ensure!(lost.is_empty(), "{} has lost the acknowledged writes {lost:?}", writer.name);
            counts.push(format!("{} {}", writer.name, acknowledged.len()));
        }

        println!("no acknowledged write is lost: {}", counts.join(", "));
        Ok(())
    }
}

/// Runs the subcommand `sentinel-clients`.
pub fn run() -> Result<()> {
    let arguments = Arguments::parse("SERVER NAME=COMMAND...", &[]);
    let binary = arguments.binary(0);
    let writers: Option<Vec<_>> =
        arguments.operands_from(1).iter().map(|operand| operand.split_once('=')).collect();
    let Some(writers) = writers.filter(|writers| !writers.is_empty()) else {
        arguments.reject("expected at least one writer, each as NAME=COMMAND");
    };

    enter_namespace(&[])?;
    with_scratch_dir("sentinel_clients", |dir| {
        let mut group = Group::start(&binary, dir)?;
        for (name, script) in writers {
            group.writers.push(LibraryWriter::start(name, script, &group.ips(), dir)?);
        }
        group.expect_writes("the start", now())?;

        group.restart(group.wait_until_healthy()?, Signal::KILL, "a kill")?;
        group.partition_primary(false, "a partition between the nodes")?;
        group.partition_primary(true, "a partition that also silences the primary for clients")?;
        group.rolling_restart()?;
        group.check_lists()
    })
}
