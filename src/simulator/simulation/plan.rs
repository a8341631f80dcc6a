//! The plan of a random run: the nodes and their settings, the network, the platform and a few
//! kinds of faults, all chosen from the seed. Buffers, backlogs and timeouts are tiny in most runs
//! so that rare code paths are hit often. The plan also determines which guarantees the run must
//! uphold.

use std::time::Duration;

use base::io::simulated::net::{self, Conditions};
use base::io::simulated::{self, HostId};
use base::rng::Rng;

use super::change_feed::FeedPlan;
use super::faults::Fault;
use super::history::Anomaly;
use super::platform::{Neighbor, PlatformPlan};
use super::workload::{SPREAD_TAGS, TAGS};
use super::{GROUP, Nodes, PORT, SENTINEL_PORT, STANDALONE_PORT, ms};

/// The number of shards in a cluster that is created without the autopilot.
const SHARDS: usize = 3;

/// For each directive, every node gets one of these values at random.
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
    ("search-slice-us", &["1", "10", "1000"]),
    ("lazyfree-lazy-server-del", &["yes", "no"]),
    ("cluster-slot-migration-max-bandwidth", &["0", "0", "10kb"]),
    ("cluster-slot-migration-handoff-max-lag-bytes", &["200", "1mb"]),
    ("maxmemory-policy", &["volatile-lru", "volatile-random", "volatile-ttl"]),
    ("cluster-quorum-reads", &["no", "no", "yes"]),
    ("hz", &["10", "10", "3"]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Single,
    /// A primary with replicas, without failover.
    Replicas,
    Cluster,
    /// A cluster with `min-replicas-to-ack`.
    Quorum,
    /// A failover group of three or five nodes.
    Group,
    /// The same with `min-replicas-to-ack`.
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

    pub fn has_quorum(self) -> bool {
        matches!(self, Topology::Quorum | Topology::QuorumGroup)
    }
}

/// How a node persists its data. Each variant survives more faults than the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Persistence {
    Nothing,
    Snapshots,
    Aof,
    SyncedAof,
}

#[derive(Debug)]
pub struct NodePlan {
    /// The shard in which the node begins, if an operator creates the cluster. The primary of shard
    /// `n` is node `n`.
    pub shard: usize,
    pub persistence: Persistence,
    /// Whether the node is also exposed to faults that its persistence settings do not survive.
    pub may_lose_data: bool,
}

/// The settings of nodes that find each other through `cluster-seeds`, as in the files of
/// `.docker/`.
#[derive(Clone, Copy, Debug)]
pub struct AutopilotPlan {
    /// The number of nodes that run from the start. [`Fault::Resize`] adds the others.
    pub bootstrap_nodes: usize,
    replicas: usize,
    zones: usize,
    balances: bool,
}

#[derive(Debug)]
pub struct Plan {
    pub topology: Topology,
    /// `None` if an operator gives the nodes their roles.
    pub autopilot: Option<AutopilotPlan>,
    pub nodes: Vec<NodePlan>,
    /// The only node that may lose its volume or its nodes.conf. With `min-replicas-to-ack 1`, it
    /// is also the only node that may lose data.
    pub weak: Option<HostId>,
    /// `cluster-node-timeout`. The lengths of faults are measured by it in all topologies.
    pub timeout: Duration,
    pub faults: Vec<Fault>,
    /// The usual time between two faults.
    pub fault_interval: Duration,
    /// The longest pause of a client between two operations.
    pub client_pause: Duration,
    pub surroundings: PlatformPlan,
    /// Whether the nodes have `cluster-databases 0`, so that all clients need the standalone port.
    pub is_unsharded: bool,
    /// `None` if the change feed is off.
    pub feed: Option<FeedPlan>,
    network: Conditions,
    /// Whether a shard that has given its last slot away stays, and does not join the new owner.
    keeps_empty_shard: bool,
    /// `min-replicas-to-ack`
    acks: &'static str,
    /// A node of a group with `replica-priority 0`.
    backup: Option<HostId>,
}

pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl AutopilotPlan {
    /// Groups always have the autopilot, and most clusters have it.
    fn choose(topology: Topology, wanted: &[Fault], rng: &mut Rng) -> Option<AutopilotPlan> {
        let (bootstrap_nodes, replicas) = match topology {
            Topology::Single | Topology::Replicas => return None,
            Topology::Group | Topology::QuorumGroup => (pick(rng, &[3, 3, 5]), 1),
            _ if wanted.iter().any(|fault| fault.needs_fixed_shards()) => return None,
            _ if wanted.is_empty() && rng.below(3) == 0 => return None,
            _ => pick(rng, &[(3, 2), (3, 2), (6, 2), (6, 1), (6, 1), (9, 2)]),
        };
        let zones = pick(rng, &[0, 0, 2, 3]);
        let balances = rng.below(2) == 0;
        Some(AutopilotPlan { bootstrap_nodes, replicas, zones, balances })
    }

    fn directives(self, topology: Topology, node: HostId) -> String {
        let AutopilotPlan { bootstrap_nodes, replicas, zones, balances } = self;
        let mut lines =
            vec![format!("cluster-seeds service\ncluster-bootstrap-nodes {bootstrap_nodes}")];
        if topology.is_group() {
            lines.push(format!("failover-group {GROUP}\nsentinel-port {SENTINEL_PORT}"));
        } else {
            lines.push(format!("cluster-enabled yes\ncluster-replicas-per-shard {replicas}"));
            if balances {
                lines.push("cluster-auto-balance yes".into());
            }
        }
        lines.extend(node.checked_rem(zones).map(|zone| format!("availability-zone zone-{zone}")));
        lines.join("\n")
    }
}

impl Plan {
    /// Chooses a plan that includes the `wanted` faults in addition to random ones.
    pub fn new(topology: Topology, wanted: &[Fault], rng: &mut Rng) -> Plan {
        let autopilot = AutopilotPlan::choose(topology, wanted, rng);
        let mut faults = Fault::choose(topology, autopilot.is_some(), wanted, rng);
        let surroundings = PlatformPlan::choose(topology, autopilot.is_some(), rng);
        if surroundings.changes_addresses {
            faults.push(pick(rng, &[Fault::Kill, Fault::Terminate]));
        }

        let shards = first_shards(topology, autopilot, &faults, rng);
        let weak = choose_weak(autopilot, &faults, shards.len(), rng);
        let plan_node = |(node, shard)| {
            let may_lose_data = match topology {
                Topology::Single | Topology::Replicas => node > 0 || rng.below(4) == 0,
                Topology::Cluster | Topology::Group => true,
                Topology::Quorum | Topology::QuorumGroup => Some(node) == weak,
            };
            use Persistence::*;
            let persistence = if may_lose_data {
                pick(rng, &[Nothing, Snapshots, Aof, SyncedAof])
            } else if faults.contains(&Fault::AbsentVolume) {
                // Every acknowledged write is then in some file, even if it is given up.
                SyncedAof
            } else {
                pick(rng, &[Snapshots, Aof, Aof, SyncedAof, SyncedAof, SyncedAof])
            };
            NodePlan { shard, persistence, may_lose_data }
        };
        let nodes = shards.into_iter().enumerate().map(plan_node).collect();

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

        Plan {
            topology,
            autopilot,
            nodes,
            weak,
            timeout,
            fault_interval: timeout * pick(rng, &[1, 2, 3]),
            client_pause: ms(pick(rng, &[50, 100, 200])),
            surroundings,
            is_unsharded: false,
            feed: None,
            network,
            keeps_empty_shard: faults.contains(&Fault::Scale) && rng.below(3) > 0,
            acks: if topology.has_quorum() { pick(rng, &["1", "majority"]) } else { "0" },
            backup: (topology == Topology::QuorumGroup && rng.below(4) == 0).then_some(1),
            faults,
        }
    }

    /// Whether the settings guarantee that this anomaly cannot occur.
    pub fn forbids(&self, anomaly: Anomaly) -> bool {
        let keeps_writes = match self.topology {
            Topology::Single | Topology::Replicas => !self.nodes[0].may_lose_data,
            Topology::Cluster | Topology::Group => false,
            Topology::Quorum | Topology::QuorumGroup => true,
        };
        match anomaly {
            Anomaly::LostWrite | Anomaly::VanishedWrite | Anomaly::StaleRead => keeps_writes,
            // The keys of a transaction move one by one, and each shard can lose its part.
            Anomaly::PartialTransaction => {
                keeps_writes
                    || !self
                        .faults
                        .iter()
                        .any(|fault| matches!(fault, Fault::Reshard | Fault::HalfReshard))
            }
            Anomaly::TwoOwners
            | Anomaly::LostPromise
            | Anomaly::ReturnedKey
            | Anomaly::DestroyedFiles
            | Anomaly::NeedlessReset
            | Anomaly::LostLibrary => self.topology.has_quorum(),
            Anomaly::BrokenIsolation
            | Anomaly::Phantom
            | Anomaly::Reordered
            | Anomaly::MissedNotification
            | Anomaly::CopiesDiffer
            | Anomaly::NotHealed
            | Anomaly::NoService
            | Anomaly::WrongFeed
            | Anomaly::WrongStandby
            | Anomaly::ForeignKey => true,
        }
    }

    /// See [`FeedPlan::is_focused`].
    pub fn tests_only_feed(&self) -> bool {
        self.feed.is_some_and(|feed| feed.is_focused)
    }

    /// The hash tags of the clients' keys.
    pub fn tags(&self) -> &'static [&'static str] {
        if self.autopilot.is_some() && !self.topology.is_group() { &SPREAD_TAGS } else { &TAGS }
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
            Persistence::Aof => {
                format!("appendonly yes\nappendfsync {}", pick(rng, &["everysec", "no"]))
            }
            Persistence::SyncedAof => "appendonly yes\nappendfsync always".into(),
        });

        if self.topology.is_cluster() {
            lines.push(self.cluster_directives());
        } else if node > 0 {
            lines.push(format!("replicaof host-0 {PORT}"));
        }
        lines.extend(self.autopilot.map(|autopilot| autopilot.directives(self.topology, node)));
        if self.backup == Some(node) {
            lines.push("replica-priority 0".into());
        }
        if self.is_unsharded {
            lines.push("cluster-databases 0".into());
        }
        if let Some(feed) = self.feed {
            lines.push(format!("change-feed-size {}", feed.retention));
        }
        if self.keeps_empty_shard {
            lines.push("cluster-allow-replica-migration no".into());
        }
        if self.faults.contains(&Fault::ReplicaWrite) {
            lines.push("replica-read-only no".into());
        }
        lines.join("\n")
    }

    fn cluster_directives(&self) -> String {
        format!(
            "cluster-node-timeout {}\nmin-replicas-to-ack {}\nstandalone-port {STANDALONE_PORT}\n\
             cluster-replica-validity-factor 0\ncluster-require-full-coverage no",
            self.timeout.as_millis(),
            self.acks
        )
    }

    /// The configuration of each node of the neighbor. Another team uses the same files, so a
    /// neighboring group has the same `failover-group`. A copy has the configuration of its source.
    pub fn neighbor_directives(&self) -> Vec<String> {
        let autopilot =
            AutopilotPlan { bootstrap_nodes: 3, replicas: 2, zones: 0, balances: false };
        let own = autopilot.directives(self.topology, 0);
        match self.surroundings.neighbor {
            None | Some(Neighbor::Copy) => Vec::new(),
            Some(Neighbor::Standalone) => vec!["appendonly yes".into()],
            Some(Neighbor::Running | Neighbor::New) => {
                vec![format!("appendonly yes\n{}\n{own}", self.cluster_directives()); 3]
            }
        }
    }

    /// Creates the hosts. No node runs yet.
    pub fn install(&self, nodes: &Nodes, rng: &mut Rng) {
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
            nodes.set_deployed(
                node,
                self.autopilot.is_none_or(|autopilot| node < autopilot.bootstrap_nodes),
            );
        }
    }

    /// Starts the nodes, and gives them their roles unless the autopilot does.
    pub fn start(&self, nodes: &Nodes) {
        if !self.topology.is_cluster() || self.autopilot.is_some() {
            for node in nodes.deployed() {
                nodes.start(node);
            }
            return;
        }

        let spare = self.faults.iter().any(|fault| fault.needs_spare()).then(|| nodes.count() - 1);
        nodes.start_cluster(SHARDS, |node| (Some(node) != spare).then_some(self.nodes[node].shard));
    }
}

/// Chooses [`NodePlan::shard`] for each node of a run.
fn first_shards(
    topology: Topology,
    autopilot: Option<AutopilotPlan>,
    faults: &[Fault],
    rng: &mut Rng,
) -> Vec<usize> {
    if let Some(AutopilotPlan { bootstrap_nodes, replicas, .. }) = autopilot {
        // The new nodes are a spare, or enough for a shard.
        let more = pick(rng, &[1, 1 + replicas, 1 + replicas, 1 + replicas]);
        return vec![0; bootstrap_nodes + if faults.contains(&Fault::Resize) { more } else { 0 }];
    }

    let mut shards = match topology {
        Topology::Single => vec![0],
        Topology::Replicas => vec![0; 2 + rng.below(2) as usize],
        _ => [0, 1, 2, 0, 1, 2, 0][..pick(rng, &[6, 7, 7])].to_vec(),
    };
    if faults.iter().any(|fault| fault.needs_spare()) {
        shards.push(0);
    }
    shards
}

/// Chooses [`Plan::weak`]. There is at most one such node, because `min-replicas-to-ack 1` only
/// guarantees to survive the loss of one copy.
fn choose_weak(
    autopilot: Option<AutopilotPlan>,
    faults: &[Fault],
    count: usize,
    rng: &mut Rng,
) -> Option<HostId> {
    let is_needed = faults.iter().any(|fault| fault.targets_weak_node());
    if faults.contains(&Fault::MoveReplica) {
        // The last node loses its copy whenever it moves.
        return is_needed.then_some(count - 1);
    }

    if faults.contains(&Fault::AbsentVolume) && !is_needed {
        return None;
    }

    let replica = autopilot.map_or(SHARDS, |autopilot| autopilot.bootstrap_nodes - 1);
    let weak = pick(rng, &[0, replica]);
    (is_needed || rng.below(3) > 0).then_some(weak)
}
