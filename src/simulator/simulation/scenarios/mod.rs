//! Hand-written cluster scenarios whose timing is chosen from the seed. Most end with
//! [`Scenario::finish`], which checks that all nodes agree and that no acknowledged write is lost.

mod access;
mod autopilot;
mod corruption;
mod databases;
mod durability;
mod epochs;
mod failover;
mod handover;
mod lineage;
mod links;
mod losses;
mod membership;
mod migration;
mod partition;
mod pauses;
mod proxy_mode;
mod reshard;
mod restart;
mod scale;
mod search;
mod service;
mod shard;
mod small;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::disk::Volume;
use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};
use base::rng::Rng;
use base::slots::Slot;
use cluster::{Cluster, NodeId};

use super::history::Anomaly;
use super::workload::{Client, History, TAGS};
use super::{
    PORT, Simulation, address, agreement, first_slot, healing, ms, operator, sleep, spawn,
};

/// `cluster-node-timeout`, unless a scenario sets another one.
const TIMEOUT: Duration = ms(1000);
/// The timeout for anything that must eventually happen.
const MAX_WAIT: Duration = ms(60_000);
/// With this directive, a write is acknowledged only when a replica has it.
const QUORUM: &str = "min-replicas-to-ack 1";
/// Without a directive, replication is asynchronous.
const ASYNC: &str = "";
/// The variants of a scenario that applies to both modes of replication.
const MODES: [&str; 2] = [ASYNC, QUORUM];
/// The variants of a scenario that depends on how a node crashes.
const CRASHES: [Crash; 2] = [Crash::Kill, Crash::PowerLoss];

/// A simulation with an operator and clients. Every node runs with `appendfsync always`.
struct Scenario {
    simulation: Simulation,
    rng: RefCell<Rng>,
    history: History,
    clients: Cell<u64>,
    /// Each unfinished task of [`Scenario::begin`] has a clone.
    tasks: Rc<()>,
    has_resets: Rc<Cell<bool>>,
}

impl Deref for Scenario {
    type Target = Simulation;

    fn deref(&self) -> &Simulation {
        &self.simulation
    }
}

fn slot_of(tag: &str) -> Slot {
    Slot::of_key(tag.as_bytes())
}

impl Scenario {
    /// Creates hosts on which no node runs yet.
    fn new(seed: u64, hosts: usize, directives: &str) -> Scenario {
        let scenario = Scenario {
            simulation: Simulation::new(seed),
            rng: Rng::seeded(!seed).into(),
            history: History::default(),
            clients: Cell::new(0),
            tasks: Rc::new(()),
            has_resets: Rc::default(),
        };
        for _ in 0..hosts {
            scenario.add_host(directives);
        }
        scenario
    }

    fn add_host(&self, directives: &str) -> HostId {
        self.add(&format!(
            "cluster-enabled yes\ncluster-node-timeout {}\nappendonly yes\nappendfsync always\n\
             {directives}",
            TIMEOUT.as_millis()
        ))
    }

    /// Starts a working cluster with some keys. Node `n` belongs to the shard `n % shards`.
    fn formed(seed: u64, shards: usize, replicas: usize, directives: &str) -> Scenario {
        let scenario = Scenario::new(seed, shards * (1 + replicas), directives);
        scenario.start_cluster(shards, |node| Some(node % shards));
        scenario.converge();
        scenario.run_client(ms(500));
        scenario
    }

    // ---- randomness

    fn below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().below(bound as u64) as usize
    }

    fn one_in(&self, number: usize) -> bool {
        self.below(number) == 0
    }

    fn new_rng(&self) -> Rng {
        Rng::seeded(self.rng.borrow_mut().next_u64())
    }

    fn any_crash(&self) -> Crash {
        CRASHES[self.below(CRASHES.len())]
    }

    fn run_up_to(&self, time: Duration) {
        self.run_for(time.mul_f64(self.below(1001) as f64 / 1000.0));
    }

    // ---- the operator and the clients

    /// Sends a request that must succeed.
    #[track_caller]
    fn order(&self, node: HostId, request: &str) {
        let line = request.to_owned();
        let reply = self.block_on(async move { operator::order(node, &line).await });
        reply.unwrap_or_else(|error| panic!("node {node}, {request}: {error}"));
    }

    fn meet(&self, node: HostId, other: HostId) {
        self.order(node, &format!("CLUSTER MEET {} {PORT}", address(other).ip()));
    }

    fn id(&self, node: HostId) -> NodeId {
        self.cluster(node, |cluster| cluster.me().id)
    }

    fn is_primary(&self, node: HostId) -> bool {
        self.cluster(node, |cluster| cluster.me().is_primary())
    }

    /// The first running node that claims a slot.
    fn owner(&self, slot: Slot) -> Option<HostId> {
        let owns = |cluster: &Cluster| cluster.slots().owner(slot) == Some(cluster.myself());
        self.running().into_iter().find(|&node| self.cluster(node, owns))
    }

    /// Starts a task for which [`Scenario::wait_for_tasks`] waits.
    fn begin(&self, work: impl Future<Output = ()> + 'static) {
        let unfinished = Rc::clone(&self.tasks);
        spawn(async move {
            work.await;
            drop(unfinished);
        });
    }

    fn has_tasks(&self) -> bool {
        Rc::strong_count(&self.tasks) > 1
    }

    fn wait_for_tasks(&self) {
        self.run_until("the clients and the operator finish", MAX_WAIT, || !self.has_tasks());
    }

    /// Begins to move the slot of a tag between two of the `shards` first shards.
    fn begin_reshard(&self, tag: &str, shards: usize, from_to: [usize; 2]) {
        let nodes = self.nodes.clone();
        let mut rng = self.new_rng();
        let slot = slot_of(tag).0;
        let anchors = from_to.map(|shard| first_slot(shard, shards));
        self.begin(async move { operator::reshard(&nodes, &mut rng, slot, anchors).await });
    }

    fn client(&self) -> Client {
        self.clients.update(|clients| clients + 1);
        Client::new(self.clients.get(), self.new_rng(), self.running(), self.history.clone())
    }

    /// Begins a client that reads and writes for some time.
    fn begin_client(&self, time: Duration) {
        self.begin(self.client().run(simulated::now() + time, time / 25));
    }

    fn run_client(&self, time: Duration) {
        self.begin_client(time);
        self.wait_for_tasks();
    }

    /// Returns whether a write to the slot of a tag is acknowledged.
    fn write(&self, tag: &'static str) -> bool {
        let mut client = self.client();
        self.block_on(async move { client.write(tag).await })
    }

    // ---- faults

    fn stop(&self, node: HostId, how: Crash) {
        simulated::trace(format_args!("!! {how:?} of node {node}"));
        simulated::crash(node, how);
        self.run_until("the end of the process", MAX_WAIT, || self.has_ended(node));
    }

    fn lose_volume(&self, node: HostId) {
        self.stop(node, Crash::Kill);
        simulated::trace(format_args!("!! node {node} loses its volume"));
        simulated::host(node, |host| host.disk = Volume::default());
    }

    /// Lets a node crash before one of its next `effects` writes to a socket or to the disk.
    fn crash_within(&self, node: HostId, effects: usize, how: Crash) {
        let effects = self.below(effects) as u64;
        simulated::host(node, |host| host.crashes_after = Some((effects, how)));
    }

    /// Stops a node, and starts it again within two node timeouts.
    fn restart(&self, node: HostId) {
        self.stop(node, self.any_crash());
        self.run_up_to(2 * TIMEOUT);
        self.start(node);
    }

    /// Cuts the links from each of some nodes to each of the others, in this direction only.
    fn cut(&self, some: &[HostId], others: &[HostId]) {
        simulated::trace(format_args!("!! nodes {some:?} do not reach {others:?}"));
        for &from in some {
            for &to in others {
                net::impair(Link { from, to, port: None }, Defect::Cut);
            }
        }
    }

    /// Chooses delays, and perhaps resets of connections. A cluster must work in spite of them.
    fn disturb_network(&self) {
        let delay = ms([1, 15, 60][self.below(3)]);
        let segment_bytes = 1400;
        net::set_conditions(Conditions { delay, segment_bytes, ..Conditions::default() });
        let has_resets = Rc::clone(&self.has_resets);
        let mut rng = self.new_rng();
        let count = self.count() as u64;
        has_resets.set(self.one_in(2));
        spawn(async move {
            while has_resets.get() {
                let [from, to] = [(); 2].map(|()| rng.below(count) as HostId);
                net::reset(Link { from, to, port: None });
                sleep(ms(rng.below(500))).await;
            }
        });
    }

    fn repair_network(&self) {
        simulated::trace("!! the network is repaired");
        self.has_resets.set(false);
        net::set_conditions(Conditions::default());
        net::repair_all();
    }

    /// Ends all faults, and starts the nodes that do not run.
    fn repair(&self) {
        self.repair_network();
        for node in 0..self.count() {
            simulated::host(node, |host| host.crashes_after = None);
            simulated::suspend(node, Suspended::Nothing);
            if !self.is_running(node) {
                self.stop(node, Crash::Kill);
                self.start(node);
            }
        }
    }

    // ---- checks

    /// Runs until the running nodes agree, and still agree after two node timeouts.
    #[track_caller]
    fn wait_for_agreement(&self) {
        let timeout = ms(self.cluster(self.running()[0], |c| c.settings().node_timeout_ms));
        let deadline = simulated::now() + MAX_WAIT + 4 * timeout;
        let lasts = |()| {
            self.run_for(2 * timeout);
            agreement::check(self)
        };
        while let Err(difference) = agreement::check(self).and_then(lasts) {
            assert!(simulated::now() < deadline, "{difference}\n{}", self.views());
            self.run_for(timeout / 4);
        }
    }

    fn views(&self) -> String {
        let view = |node| format!("node {node}:\n{}", self.cluster(node, Cluster::to_nodes_conf));
        self.running().into_iter().map(view).collect()
    }

    /// Runs until all shards take writes, and all replicas equal their primaries.
    #[track_caller]
    fn converge(&self) {
        let nodes = self.nodes.clone();
        let mut client = self.client();
        let result = self.block_on(async move { healing::converge(&nodes, &mut client).await });
        result.unwrap_or_else(|finding| panic!("{finding:?}\n{}", self.views()));
    }

    /// Ends all faults, and checks the nodes and all that the clients have seen.
    #[track_caller]
    fn finish(&self) {
        self.finish_with(&[]);
    }

    /// Like [`Scenario::finish`], but the clients may have seen some anomalies.
    #[track_caller]
    fn finish_with(&self, allowed: &[Anomaly]) {
        self.repair();
        self.wait_for_tasks();
        self.wait_for_agreement();
        self.converge();
        let mut client = self.client();
        let history = self.history.clone();
        let mut findings =
            self.block_on(async move { healing::check_history(&mut client, &history).await });
        findings.retain(|finding| !allowed.contains(&finding.anomaly));
        assert!(findings.is_empty(), "{findings:#?}");
        for node in 0..self.count() {
            self.assert_no_stray_keys(node);
            self.assert_one_vote_per_epoch(node);
        }
    }

    /// A primary has no open slot, and has keys only in its own slots.
    fn assert_no_stray_keys(&self, node: HostId) {
        if !self.is_primary(node) {
            return;
        }
        let open =
            self.cluster(node, |c| c.slots().migrating().chain(c.slots().importing()).count());
        assert_eq!(open, 0, "node {node} has open slots");
        for slot in TAGS.map(slot_of).into_iter().filter(|&slot| self.owner(slot) != Some(node)) {
            assert_eq!(self.keys_in(node, slot), 0, "node {node} has keys of slot {}", slot.0);
        }
    }

    /// Counts hidden keys, too.
    fn keys_in(&self, node: HostId, slot: Slot) -> usize {
        self.inside(node, |node| node.core.keyspace.db(0).count_in_slot(slot))
    }

    /// Each shard gets one vote in an epoch.
    fn assert_one_vote_per_epoch(&self, node: HostId) {
        let log = self.server_log(node);
        let mut votes = BTreeSet::new();
        for vote in log.iter().filter_map(|line| line.strip_prefix("Failover auth granted to ")) {
            let is_candidate = |&other: &HostId| vote.starts_with(self.id(other).as_str());
            let candidate = (0..self.count()).find(is_candidate);
            let shard =
                candidate.map(|candidate| self.cluster(candidate, |cluster| cluster.me().shard));
            let epoch = vote.rsplit(' ').next();
            assert!(votes.insert((shard, epoch)), "node {node} votes again: {vote}");
        }
    }
}
