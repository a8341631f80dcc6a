//! One simulation of a cluster that is quick enough for an unoptimized build.

use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId};
use base::rng::Rng;

use super::workload::{Client, History, TAGS};
use super::{Simulation, first_slot, for_each_seed, healing, ms, operator, spawn};

const SHARDS: usize = 3;
/// Node `n` belongs to shard `n % SHARDS`, and the first node of each shard starts as its primary.
const NODES: usize = 2 * SHARDS;
const DIRECTIVES: &str =
    "cluster-node-timeout 1000\nappendonly yes\nappendfsync always\nmin-replicas-to-ack 1";

/// A cluster with quorum replication, and everything that its clients have seen.
struct SimulatedCluster {
    simulation: Simulation,
    history: History,
    rng: Rng,
    clients: u64,
}

impl SimulatedCluster {
    fn begin(seed: u64) -> SimulatedCluster {
        let simulation = Simulation::new(seed);
        for _ in 0..NODES {
            simulation.add(DIRECTIVES);
        }
        simulation.start_cluster(SHARDS, |node| Some(node % SHARDS));

        let mut cluster = SimulatedCluster {
            simulation,
            history: History::default(),
            rng: Rng::seeded(!seed),
            clients: 0,
        };
        cluster.converge();
        cluster
    }

    fn new_client(&mut self) -> Client {
        self.clients += 1;
        let rng = Rng::seeded(self.rng.next_u64());
        Client::new(self.clients, rng, self.simulation.running(), self.history.clone())
    }

    /// Starts a client, and returns while it is still working, so that the next fault hits it.
    fn begin_client(&mut self) {
        spawn(self.new_client().run(simulated::now() + ms(1000), ms(40)));
        self.simulation.run_for(ms(300));
    }

    #[track_caller]
    fn wait_until_primary(&self, node: HostId) {
        let is_primary = || self.simulation.cluster(node, |view| view.me().is_primary());
        self.simulation.run_until("the replica takes over", ms(10_000), is_primary);
    }

    /// Runs until all shards take writes, and all replicas equal their primaries.
    #[track_caller]
    fn converge(&mut self) {
        let nodes = self.simulation.nodes.clone();
        let mut client = self.new_client();
        let converged = async move { healing::converge(&nodes, &mut client).await };
        self.simulation.block_on(converged).expect("the cluster converges");
    }
}

#[test]
fn a_cluster_keeps_its_writes_through_a_power_loss_a_partition_and_a_migration() {
    for_each_seed(0..1, |seed| {
        let mut cluster = SimulatedCluster::begin(seed);

        cluster.begin_client();
        simulated::crash(0, Crash::PowerLoss);
        cluster.wait_until_primary(SHARDS);
        cluster.simulation.start(0);
        cluster.converge();

        cluster.begin_client();
        for other in (0..NODES).filter(|&node| node != 1) {
            net::impair(Link { from: 1, to: other, port: None }, Defect::Cut);
            net::impair(Link { from: other, to: 1, port: None }, Defect::Cut);
        }
        cluster.wait_until_primary(SHARDS + 1);
        net::repair_all();
        cluster.converge();

        cluster.begin_client();
        let nodes = cluster.simulation.nodes.clone();
        let mut rng = Rng::seeded(cluster.rng.next_u64());
        let slot_of_last_shard = first_slot(SHARDS - 1, SHARDS);
        cluster.simulation.block_on(async move {
            operator::migrate(&nodes, &mut rng, TAGS[0], slot_of_last_shard).await
        });
        cluster.simulation.run_for(ms(1000));
        cluster.converge();

        let history = cluster.history.clone();
        let mut reader = cluster.new_client();
        let checked = async move { healing::check_history(&mut reader, &history).await };
        let findings = cluster.simulation.block_on(checked);
        assert!(findings.is_empty(), "{findings:#?}");
    });
}
