//! Clusters that are managed by the autopilot and get no command other than CLUSTER LEAVE. All
//! nodes use the seed `service`, whose addresses change like those of a Kubernetes headless
//! service.

mod availability;
mod cases;
mod differences;
mod eviction;
mod growth;
mod health;
mod identity;
mod leaving;
mod node_health;
mod shared;
mod silence;
mod volumes;

use std::collections::BTreeSet;

use base::io::simulated::{self, HostId};
use base::slots::Slot;
use cluster::autopilot::AutopilotActivity;
use cluster::{Cluster, ClusterState};

use super::{MAX_WAIT, Scenario};
use crate::simulation::{Connection, address, ms};

/// The key `{b}…` is in the first of three shards.
const SLOT: Slot = Slot(3300);
/// The length of the values that [`Scenario::fill`] writes.
const VALUE_BYTES: usize = 1000;

fn directives(bootstrap_nodes: usize, replicas: usize, acks: usize) -> String {
    format!(
        "cluster-seeds service\ncluster-bootstrap-nodes {bootstrap_nodes}\n\
         cluster-replicas-per-shard {replicas}\nmin-replicas-to-ack {acks}\n\
         repl-diskless-sync-delay 5\n"
    )
}

impl Scenario {
    /// Starts nodes and waits until they have bootstrapped a cluster.
    fn bootstrapped(seed: u64, shards: usize, replicas: usize, more: &str) -> Scenario {
        let scenario = Scenario::new(seed, 0, "");
        let nodes = shards * (1 + replicas);
        for _ in 0..nodes {
            scenario.launch(&(directives(nodes, replicas, 0) + more));
        }
        scenario.wait_until_settled(shards);
        scenario
    }

    /// Adds a host to the seeds, without starting its node.
    fn deploy(&self, directives: &str) -> HostId {
        let name = format!("cluster-announce-hostname host-{}\n", self.count());
        let node = self.add_host(&(name + directives));
        simulated::host(node, |host| host.is_in_service = true);
        node
    }

    fn launch(&self, directives: &str) -> HostId {
        let node = self.deploy(directives);
        self.start(node);
        node
    }

    /// Starts nodes with the configuration of the first node.
    fn grow(&self, count: usize) {
        let directives = self.directives(0);
        for _ in 0..count {
            let name = format!("\ncluster-announce-hostname host-{}", self.count());
            self.launch(&(directives.clone() + &name));
        }
    }

    /// The running nodes that have not left.
    fn members(&self) -> Vec<HostId> {
        self.running()
            .into_iter()
            .filter(|&node| !self.cluster(node, |cluster| cluster.peers().has_left_cluster()))
            .collect()
    }

    fn primaries(&self) -> Vec<HostId> {
        self.members().into_iter().filter(|&node| self.cluster(node, Cluster::has_slots)).collect()
    }

    fn shard_of(&self, slot: Slot) -> Vec<HostId> {
        let mut members = self.members();
        members.retain(|&node| self.cluster(node, |cluster| cluster.router().is_in_shard(slot)));
        members
    }

    fn activity(&self, node: HostId) -> AutopilotActivity {
        self.inside(node, |server| server.core.autopilot_status().activity)
    }

    pub(in crate::simulation::scenarios) fn has_logged(&self, words: &str) -> bool {
        (0..self.count()).any(|node| self.server_log(node).iter().any(|line| line.contains(words)))
    }

    fn assert_one_cluster(&self) {
        let ids = self
            .running()
            .into_iter()
            .filter_map(|node| self.cluster(node, |cluster| cluster.peers().cluster_id()));
        assert!(ids.collect::<BTreeSet<_>>().len() <= 1, "two clusters\n{}", self.views());
    }

    /// Whether all members know exactly each other, and have nothing to do.
    fn is_settled(&self, shards: usize) -> bool {
        let members = self.members();
        let is_fine = |cluster: &Cluster| {
            let is_complete =
                cluster.nodes().len() == members.len() && cluster.routing().size() == shards;
            is_complete
                && cluster.routing().state() == ClusterState::Ok
                && !cluster.peers().is_leaving_cluster()
        };
        let has_synced = |node| {
            self.is_primary(node)
                || self.inside(node, |server| !server.core.replication.lacks_primary())
        };
        members.iter().all(|&node| {
            self.cluster(node, is_fine)
                && self.activity(node) == AutopilotActivity::Idle
                && has_synced(node)
        })
    }

    #[track_caller]
    fn wait_until_settled(&self, shards: usize) {
        let deadline = simulated::now() + 4 * MAX_WAIT;
        let mut calm_steps = 0;
        while calm_steps < 12 {
            self.run_for(ms(200));
            calm_steps = if self.is_settled(shards) { calm_steps + 1 } else { 0 };
            assert!(simulated::now() < deadline, "not settled:\n{}", self.statuses());
        }
    }

    fn statuses(&self) -> String {
        let status = |node| self.inside(node, |server| server.core.autopilot_status());
        let lines =
            self.members().into_iter().map(|node| format!("node {node}: {:?}\n", status(node)));
        lines.collect::<String>() + &self.cluster(self.members()[0], Cluster::to_nodes_conf)
    }

    /// Writes the keys `{prefix}0`, `{prefix}1` and so on.
    fn fill(&self, prefix: &str, count: usize) {
        let value = "v".repeat(VALUE_BYTES);
        for primary in self.primaries() {
            let owns = |cluster: &Cluster, key: &str| {
                cluster.slots().owner(Slot::of_key(key.as_bytes())) == Some(cluster.myself())
            };
            let keys = (0..count).map(|number| format!("{prefix}{number}"));
            let keys: Vec<String> =
                self.cluster(primary, |cluster| keys.filter(|key| owns(cluster, key)).collect());
            if keys.is_empty() {
                continue;
            }
            let requests: Vec<String> =
                keys.iter().map(|key| format!("SET {key} {value}")).collect();
            let replies = self.block_on(async move {
                Connection::open(address(primary), ms(20_000)).await?.pipeline(&requests).await
            });
            assert!(replies.unwrap().iter().all(|reply| !reply.is_error()));
        }
    }

    /// The number of keys on all primaries that begin with `prefix`.
    fn count_keys(&self, prefix: &str) -> usize {
        let count = |node| self.call(node, &format!("KEYS {prefix}*")).elements().len();
        self.primaries().into_iter().map(count).sum()
    }

    /// The bytes of the keys of each shard.
    fn sizes(&self) -> Vec<usize> {
        let size = |node| {
            self.inside(node, |server| {
                server.core.keyspace.db(0).iter().map(|record| record.total_bytes()).sum()
            })
        };
        self.primaries().into_iter().map(size).collect()
    }

    #[track_caller]
    fn assert_even(&self) {
        let sizes = self.sizes();
        let mean = sizes.iter().sum::<usize>() / sizes.len();
        assert!(sizes.iter().all(|size| size.abs_diff(mean) <= mean / 10), "uneven: {sizes:?}");
    }

    /// The slots of all finished migrations, one entry for each time that a slot has moved.
    fn moved_slots(&self) -> Vec<u16> {
        let lines = (0..self.count()).flat_map(|node| self.server_log(node));
        let mut slots = Vec::new();
        for line in lines.filter(|line| line.starts_with("Node ")) {
            let ranges = line.split_once(" has taken the slots ").map_or("", |(_, ranges)| ranges);
            for (first, last) in
                ranges.trim_end_matches('.').split(' ').filter_map(|range| range.split_once('-'))
            {
                slots.extend(first.parse::<u16>().unwrap()..=last.parse().unwrap());
            }
        }
        slots
    }
}
