//! Runs that come from a seed alone. The seed chooses the nodes and their settings, the network,
//! a few kinds of faults, and every later step. Buffers, backlogs and timeouts are tiny in most
//! runs, so that rare paths are common.

use std::rc::Rc;
use std::time::Duration;

use super::faults::{Fault, Faults};
use super::history::{Anomaly, Finding, Outcome};
use super::workload::{Client, History};
use super::{Nodes, PORT, Simulation, for_each_seed, healing, ms, sleep, spawn};
use crate::base::rng::Rng;
use crate::io::simulated::net::{self, Conditions};
use crate::io::simulated::{self, HostId};

/// The time in which clients work and faults begin, in node timeouts.
const RUN_TIMEOUTS: u32 = 20;
const CLIENTS: u64 = 3;
const SHARDS: usize = 3;

/// Each node gets one value of each directive.
const CHOICES: &[(&str, &[&str])] = &[
    ("repl-backlog-size", &["16kb", "16kb", "1mb"]),
    ("repl-diskless-sync", &["yes", "no"]),
    ("repl-diskless-load", &["disabled", "swapdb", "on-empty-db"]),
    ("repl-timeout", &["3", "5", "20"]),
    ("repl-ping-replica-period", &["1"]),
    ("client-output-buffer-limit", &["replica 32kb 0 0", "replica 256mb 64mb 60"]),
    ("aof-use-rdb-preamble", &["yes", "no"]),
    ("auto-aof-rewrite-min-size", &["2kb", "16kb", "64mb"]),
    ("aof-timestamp-enabled", &["yes", "no"]),
    ("rdb-key-save-delay", &["0", "0", "200"]),
    ("loading-process-events-interval-bytes", &["1024", "2097152"]),
    ("shutdown-timeout", &["1", "10"]),
    ("busy-reply-threshold", &["1", "1", "5000"]),
    ("list-max-listpack-size", &["2", "-2"]),
    ("hash-max-listpack-entries", &["1", "128"]),
    ("set-max-listpack-entries", &["1", "128"]),
    ("zset-max-listpack-entries", &["1", "128"]),
    ("snapshot-limits-divisor", &["16384", "16384", "1024", "1"]),
    ("lazyfree-lazy-server-del", &["yes", "no"]),
    ("cluster-slot-migration-max-bandwidth", &["0", "0", "10kb"]),
    ("cluster-slot-migration-handoff-max-lag-bytes", &["200", "1mb"]),
    ("hz", &["10", "10", "3"]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Single,
    /// A primary with replicas, without failover.
    Replicas,
    Cluster,
    /// A cluster with `min-replicas-to-ack 1`.
    Quorum,
    /// A failover group of three or five nodes.
    Group,
    /// The same with `min-replicas-to-ack 1`.
    QuorumGroup,
}

impl Topology {
    /// Whether the nodes have the cluster bus.
    pub fn is_cluster(self) -> bool {
        !matches!(self, Topology::Single | Topology::Replicas)
    }

    pub fn is_group(self) -> bool {
        matches!(self, Topology::Group | Topology::QuorumGroup)
    }

    fn has_quorum(self) -> bool {
        matches!(self, Topology::Quorum | Topology::QuorumGroup)
    }
}

/// The files of a node. Each variant survives more faults than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Persistence {
    Nothing,
    Snapshots,
    Log,
    SyncedLog,
}

#[derive(Debug)]
pub struct Member {
    /// The shard in which the node begins. The primary of shard `n` is node `n`.
    pub shard: usize,
    pub persistence: Persistence,
    /// Whether the node also gets the faults that its files do not survive.
    pub may_lose_data: bool,
}

/// What the seed decides before the run.
#[derive(Debug)]
pub struct Plan {
    pub topology: Topology,
    pub nodes: Vec<Member>,
    /// `cluster-node-timeout`. The lengths of faults are measured by it in all topologies.
    pub timeout: Duration,
    pub faults: Vec<Fault>,
    /// The usual time between two faults.
    pub fault_interval: Duration,
    /// The longest pause of a client between two operations.
    client_pause: Duration,
    network: Conditions,
    /// Whether a shard that has given its last slot away stays, and does not join the new owner.
    keeps_empty_shard: bool,
}

pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl Plan {
    /// The run has the faults `wanted` besides those of the seed.
    fn new(topology: Topology, wanted: &[Fault], rng: &mut Rng) -> Plan {
        let mut faults = [&Fault::choose(topology, rng), wanted].concat();
        if topology == Topology::Cluster && faults.contains(&Fault::Migration) {
            // As in Redis, old files reopen a slot that has moved key by key. Until an operator
            // closes it, the node refuses atomic migrations.
            faults.retain(|&fault| fault != Fault::Reshard);
        }
        if faults.contains(&Fault::Scale) {
            // These need a slot that stays in the first shard.
            faults.retain(|fault| !matches!(fault, Fault::Reshard | Fault::Migration));
        }
        let mut shards = match topology {
            Topology::Single => vec![0],
            Topology::Replicas => vec![0; 2 + rng.below(2) as usize],
            Topology::Group | Topology::QuorumGroup => vec![0; pick(rng, &[3, 3, 5])],
            _ => [0, 1, 2, 0, 1, 2, 0][..pick(rng, &[6, 7, 7])].to_vec(),
        };
        let has_spare = faults.iter().any(|fault| fault.needs_spare()) && !topology.is_group();
        shards.extend(has_spare.then_some(0));
        // `min-replicas-to-ack 1` promises to survive the loss of one copy.
        let spare_loses =
            faults.contains(&Fault::MoveReplica) || faults.contains(&Fault::EmptyFolder);
        let replica = if topology.is_group() { 1 } else { SHARDS };
        let weak = pick(rng, &[None, Some(0), Some(replica)]).filter(|_| !spare_loses);
        let member = |(node, shard)| {
            let may_lose_data = match topology {
                Topology::Single | Topology::Replicas => node > 0 || rng.below(4) == 0,
                Topology::Cluster | Topology::Group => true,
                Topology::Quorum | Topology::QuorumGroup => Some(node) == weak,
            };
            use Persistence::*;
            let persistence = match may_lose_data {
                true => pick(rng, &[Nothing, Snapshots, Log, SyncedLog]),
                false => pick(rng, &[Snapshots, Log, Log, SyncedLog, SyncedLog, SyncedLog]),
            };
            Member { shard, persistence, may_lose_data }
        };
        let nodes = shards.into_iter().enumerate().map(member).collect();
        let timeout = ms(if topology.is_cluster() { pick(rng, &[600, 1000]) } else { 500 });
        let network = Conditions {
            delay: Duration::from_micros(pick(rng, &[100, 2000, 20_000])),
            window_bytes: pick(rng, &[3000, 20_000, 1 << 20]),
            segment_bytes: pick(
                rng,
                &[if topology.is_cluster() { 1400 } else { 20 }, 1400, 1 << 16],
            ),
            retry_max: ms(pick(rng, &[200, 1600, 6400])),
        };
        let fault_interval = timeout * pick(rng, &[1, 2, 3]);
        let client_pause = ms(pick(rng, &[50, 100, 200]));
        let keeps_empty_shard = faults.contains(&Fault::Scale) && rng.below(3) > 0;
        Plan {
            topology,
            nodes,
            timeout,
            faults,
            fault_interval,
            client_pause,
            network,
            keeps_empty_shard,
        }
    }

    /// Whether the settings promise that this anomaly does not occur.
    fn forbids(&self, anomaly: Anomaly) -> bool {
        let keeps_writes = match self.topology {
            Topology::Single | Topology::Replicas => !self.nodes[0].may_lose_data,
            Topology::Cluster | Topology::Group => false,
            Topology::Quorum | Topology::QuorumGroup => true,
        };
        match anomaly {
            Anomaly::LostWrite | Anomaly::VanishedWrite | Anomaly::StaleRead => keeps_writes,
            // The keys of a transaction move one by one, and each shard can lose its part.
            Anomaly::PartialTransaction => keeps_writes || !self.faults.contains(&Fault::Reshard),
            Anomaly::BrokenIsolation
            | Anomaly::Phantom
            | Anomaly::CopiesDiffer
            | Anomaly::NotHealed => true,
        }
    }

    fn directives(&self, node: HostId, rng: &mut Rng) -> String {
        let choose = |(name, values): &(&str, &[&str])| format!("{name} {}", pick(rng, values));
        let mut lines: Vec<String> = CHOICES.iter().map(choose).collect();
        lines.push(match self.nodes[node].persistence {
            Persistence::Nothing => "appendonly no".into(),
            // After a failed save, writes would wait for the next save point.
            Persistence::Snapshots => {
                pick(rng, &["save 1 1", "save 3600 1\nstop-writes-on-bgsave-error no"]).into()
            }
            Persistence::Log => {
                format!("appendonly yes\nappendfsync {}", pick(rng, &["everysec", "no"]))
            }
            Persistence::SyncedLog => "appendonly yes\nappendfsync always".into(),
        });
        if self.topology.is_cluster() {
            lines.push(format!("cluster-node-timeout {}", self.timeout.as_millis()));
            lines
                .push("cluster-replica-validity-factor 0\ncluster-require-full-coverage no".into());
        } else if node > 0 {
            lines.push(format!("replicaof host-0 {PORT}"));
        }
        if self.keeps_empty_shard {
            lines.push("cluster-allow-replica-migration no".into());
        }
        lines.extend(self.topology.has_quorum().then(|| "min-replicas-to-ack 1".into()));
        lines.join("\n")
    }

    fn start(&self, nodes: &Nodes, rng: &mut Rng) {
        simulated::trace(format_args!("{self:?}"));
        net::set_conditions(self.network);
        for node in 0..self.nodes.len() {
            let directives = self.directives(node, rng);
            simulated::trace(format_args!("node {node}: {}", directives.replace('\n', "; ")));
            simulated::host(nodes.add(&directives), |host| {
                // Leases allow two clocks to differ in their speed by almost a tenth.
                let drift_ppm = pick(rng, &[1000, 1000, 40_000]);
                host.drift_ppm = rng.below(2 * drift_ppm) as i64 - drift_ppm as i64;
                host.clock_offset_us = rng.below(100_000) as i64;
                host.loop_lag = Duration::from_micros(pick(rng, &[50, 50, 3000]));
                host.worker_lag = Duration::from_micros(pick(rng, &[100, 3000, 30_000]));
            });
        }
        if !self.topology.is_cluster() {
            return (0..nodes.count()).for_each(|node| nodes.start(node));
        }
        if self.topology.is_group() {
            return nodes.start_group();
        }
        let spare = self.faults.iter().any(|it| it.needs_spare()).then(|| nodes.count() - 1);
        nodes.start_cluster(SHARDS, |node| (Some(node) != spare).then_some(self.nodes[node].shard));
    }
}

/// The result of a run.
struct Report {
    /// The findings that the settings forbid.
    findings: Vec<Finding>,
    acknowledged: usize,
    digest: u64,
}

fn run(topology: Topology, wanted: &[Fault], seed: u64) -> Report {
    let (simulation, mut rng) = (Simulation::new(seed), Rng::seeded(!seed));
    let (plan, history) = (Rc::new(Plan::new(topology, wanted, &mut rng)), History::default());
    plan.start(&simulation, &mut rng);
    let mut findings =
        simulation.block_on(exercise(simulation.clone(), Rc::clone(&plan), rng, history.clone()));
    findings.retain(|finding| plan.forbids(finding.anomaly));
    // Without members, old files or a replica that was down may have a part of an import.
    let mut lines = (0..simulation.count()).flat_map(|node| simulation.server_log(node));
    if !plan.forbids(Anomaly::LostWrite)
        && lines.any(|it| it.contains("lacks the end of an import"))
    {
        findings.retain(|finding| finding.anomaly != Anomaly::PartialTransaction);
    }
    let history = history.borrow();
    let acknowledged = history.iter().filter(|op| matches!(op.outcome, Outcome::Done(_))).count();
    Report { findings, acknowledged, digest: simulated::digest() }
}

/// Runs clients and faults, lets the nodes heal, and returns all findings.
async fn exercise(nodes: Nodes, plan: Rc<Plan>, mut rng: Rng, history: History) -> Vec<Finding> {
    let seeds: Vec<HostId> =
        (0..if plan.topology.is_cluster() { nodes.count() } else { 1 }).collect();
    let faults = Faults::new(nodes.clone(), Rc::clone(&plan), &mut rng);
    let mut client = |n| {
        Client::new(n, Rng::seeded(rng.next_u64()), seeds.clone(), history.clone())
            .in_group(plan.topology.is_group())
    };
    let mut reader = client(0);
    if let Err(finding) = healing::heal(&nodes, &faults, &mut reader).await {
        return vec![finding];
    }
    let end = simulated::now() + plan.timeout * RUN_TIMEOUTS;
    (1..=CLIENTS).for_each(|number| spawn(client(number).run(end, plan.client_pause)));
    if plan.topology.has_quorum() {
        spawn(client(CLIENTS + 1).read_anywhere(end, plan.client_pause));
    }
    Rc::clone(&faults).run(rng, end).await;
    // The last operations of the clients end.
    sleep(ms(3000)).await;
    let mut findings = Vec::from_iter(healing::heal(&nodes, &faults, &mut reader).await.err());
    findings.extend(healing::judge(&mut reader, &history).await);
    if findings.iter().all(|finding| finding.anomaly != Anomaly::NotHealed) {
        faults.stop_restarts();
        findings.extend(healing::compare_with_files(&nodes, &plan).await.err());
    }
    findings
}

fn check(topology: Topology, wanted: &[Fault], seed: u64) {
    let Report { findings, acknowledged, .. } = run(topology, wanted, seed);
    let line = |finding: &Finding| format!("\n  {:?}: {}", finding.anomaly, finding.evidence);
    let lines: String = findings.iter().map(line).collect();
    assert!(findings.is_empty(), "{topology:?} {seed}, {acknowledged} acknowledged:{lines}");
}

#[test]
fn single() {
    for_each_seed(0..8, |seed| check(Topology::Single, &[], seed));
}

#[test]
fn replicas() {
    for_each_seed(0..6, |seed| check(Topology::Replicas, &[], seed));
}

#[test]
fn cluster() {
    for_each_seed(0..2, |seed| check(Topology::Cluster, &[], seed));
}

#[test]
fn quorum() {
    for_each_seed(0..2, |seed| check(Topology::Quorum, &[], seed));
}

/// Each fourth group has no `min-replicas-to-ack`.
#[test]
fn groups() {
    for_each_seed(0..3, |seed| {
        check(if seed % 4 == 1 { Topology::Group } else { Topology::QuorumGroup }, &[], seed);
    });
}

/// Each fourth cluster has no `min-replicas-to-ack`.
#[test]
fn migrations() {
    for_each_seed(0..2, |seed| {
        let topology = if seed % 4 == 1 { Topology::Cluster } else { Topology::Quorum };
        check(topology, &[Fault::Migration; 2], seed);
    });
}

/// A shard gives its last slot away, and gets its first.
#[test]
fn scaling() {
    for_each_seed(0..2, |seed| {
        let topology = if seed % 4 == 1 { Topology::Cluster } else { Topology::Quorum };
        check(topology, &[Fault::Scale], seed);
    });
}

#[test]
fn a_seed_repeats_every_byte() {
    for_each_seed(0..1, |seed| {
        for topology in [Topology::Replicas, Topology::Quorum] {
            let first = run(topology, &[], seed);
            // Another thread has other addresses, and other seeds in the standard hash tables.
            let second =
                std::thread::scope(|scope| scope.spawn(|| run(topology, &[], seed)).join());
            assert_eq!(second.expect("no panic").digest, first.digest, "{topology:?}");
            assert!(first.acknowledged > 20, "{topology:?}: the run has done too little");
        }
        assert_ne!(
            run(Topology::Single, &[], seed).digest,
            run(Topology::Single, &[], seed + 1).digest
        );
    });
}
