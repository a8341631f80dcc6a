//! Tests of the cluster bus protocol, one rule at a time. They inspect real nodes and inject
//! packets that no correct node would send at that moment. Rules that involve only one node are
//! tested in the `cluster` crate. `SEED=42` runs the tests with a different seed.

mod claims;
mod failover;
mod failures;
mod heartbeats;
mod hostile;
mod members;
mod names;
mod votes;

use std::cell::{Ref, RefCell, RefMut};
use std::rc::Rc;

use base::io::clock;
use base::io::net::Stream;
use base::io::simulated::net::{self, Conditions, Defect, Link};
use base::io::simulated::{self, HostId, Suspended};
use base::slots::Slot;
use cluster::wire::{
    Extension, Gossip, Heartbeat, MessageKind, PacketBody, PacketHeader, decode, encode, frame_len,
};
use cluster::{
    Cluster, ClusterAction, ClusterNode, ClusterState, Env, LinkId, NodeId, NodeIndex, SlotSet,
};
use engine::core::{Core, Now};

use super::{BUS_PORT, Connection, OPERATOR, PORT, Reply, Simulation, address, ms};

const NODE_TIMEOUT_MS: u64 = 2000;

/// A simulation of cluster nodes. Time advances only in [`Fixture::run`], [`Fixture::until`],
/// commands and new connections, so other nodes cannot interfere with a series of forged packets.
struct Fixture {
    // The first two fields must be dropped while the world exists.
    servers: Vec<Rc<RefCell<Option<server::Node>>>>,
    /// The operator's connections to bus ports.
    streams: Vec<Stream>,
    simulation: Simulation,
}

impl Fixture {
    /// Starts nodes that do not know each other.
    fn new(count: usize) -> Fixture {
        let seed = std::env::var("SEED").map_or(0, |seed| seed.parse().expect("a number"));
        let simulation = Simulation::new(seed);
        // A connection works again soon after a cut.
        net::set_conditions(Conditions { retry_max: ms(50), ..Conditions::default() });
        let mut sim = Fixture { servers: Vec::new(), streams: Vec::new(), simulation };
        for _ in 0..count {
            sim.add();
        }
        sim
    }

    /// Starts a cluster of primaries with an even share of the slots.
    fn cluster(shards: usize) -> Fixture {
        Fixture::with_replicas(shards, &[])
    }

    /// Starts a cluster with one replica for each entry of `primaries`, and runs until it is idle.
    fn with_replicas(shards: usize, primaries: &[HostId]) -> Fixture {
        let mut sim = Fixture::new(0);
        let count = shards + primaries.len();
        for _ in 0..count {
            sim.install();
        }
        sim.simulation.start_cluster(shards, |node| Some(primaries[node.checked_sub(shards)?]));
        sim.servers = (0..count).map(|node| sim.simulation.process(node).1).collect();

        // The crons of different machines do not run in the same millisecond.
        for node in 0..count {
            simulated::suspend(node, Suspended::All);
        }
        for node in 0..count {
            simulated::suspend(node, Suspended::Nothing);
            sim.run(13);
        }

        sim.until("the cluster is ready", 2000, |sim| {
            let has_copy = |at| sim.core(at).replication_progress().age_ms.is_some();
            (0..count)
                .all(|at| sim.is_linked(at) && sim.node(at).routing().state() == ClusterState::Ok)
                && (shards..count).all(has_copy)
        });
        sim.run(10);
        sim
    }

    fn install(&self) -> HostId {
        self.simulation.add(&format!(
            "cluster-enabled yes\ncluster-node-timeout {NODE_TIMEOUT_MS}\n\
             cluster-allow-replica-migration no"
        ))
    }

    /// Starts a node that knows no other node.
    fn add(&mut self) -> HostId {
        let node = self.install();
        self.simulation.start(node);
        self.servers.push(self.simulation.process(node).1);
        self.run(1);
        node
    }

    // ---- time

    fn run(&mut self, time_ms: u64) {
        self.simulation.run_for(ms(time_ms));
    }

    #[track_caller]
    fn until(&mut self, what: &str, within_ms: u64, is_met: impl Fn(&Fixture) -> bool) {
        self.simulation.run_until(what, ms(within_ms), || is_met(self));
    }

    /// Sets the clocks of a node forward.
    fn skip(&mut self, at: HostId, time_ms: u64) {
        simulated::host(at, |host| host.skipped_ms += time_ms);
    }

    /// The current time on the clock that the node uses for timers.
    fn now_ms(&self, at: HostId) -> u64 {
        simulated::inside(self.simulation.process(at).0, clock::now_ms)
    }

    // ---- commands

    /// Sends a request that must succeed.
    #[track_caller]
    fn call(&mut self, at: HostId, request: &str) -> Reply {
        let reply = self.simulation.call(at, request);
        assert!(!reply.is_error(), "node {at}, {request}: {reply}");
        reply
    }

    fn meet(&mut self, at: HostId, other: HostId) {
        self.call(at, &format!("CLUSTER MEET {} {PORT}", ip(other)));
    }

    /// Writes a key of a slot that the node owns or imports.
    fn write_key(&mut self, at: HostId, slot: Slot) {
        let mut keys = (0u32..).map(|number| number.to_string());
        let key = keys.find(|key| Slot::of_key(key.as_bytes()) == slot).unwrap();
        let replies = self.simulation.block_on(async move {
            let mut connection = Connection::open(address(at), ms(1000)).await?;
            connection.pipeline(&["ASKING", &format!("SET {key} value")]).await
        });
        assert_eq!(replies.unwrap()[1].to_string(), "OK");
    }

    // ---- node internals

    fn core(&self, at: HostId) -> Ref<'_, Core> {
        Ref::map(self.servers[at].borrow(), |server| &*server.as_ref().unwrap().core)
    }

    fn node(&self, at: HostId) -> Ref<'_, Cluster> {
        Ref::map(self.core(at), |core| core.cluster.as_deref().unwrap())
    }

    fn node_mut(&mut self, at: HostId) -> RefMut<'_, Cluster> {
        RefMut::map(self.servers[at].borrow_mut(), |server| {
            server.as_mut().unwrap().core.cluster.as_deref_mut().unwrap()
        })
    }

    /// Applies an event to a node, and then lets it save and send as at the end of an event-loop
    /// iteration.
    fn with<R>(&mut self, at: HostId, event: impl FnOnce(&mut Cluster, Env<'_>) -> R) -> R {
        self.simulation.inside(at, |node| {
            let (core, bus) = node.core_and_bus();
            core.set_now(Now::read());
            let (cluster, env) = core.cluster_and_env().unwrap();
            let result = event(cluster, env);
            bus.before_sleep(core);
            bus.flush(core);
            result
        })
    }

    fn id(&self, at: HostId) -> NodeId {
        self.node(at).me().id
    }

    /// The index of node `other` in the table of node `at`.
    fn index(&self, at: HostId, other: HostId) -> NodeIndex {
        self.node(at).nodes().find(&self.id(other)).expect("a known node")
    }

    /// What node `at` knows about node `other`.
    fn view(&self, at: HostId, other: HostId) -> ClusterNode {
        self.node(at).nodes()[self.index(at, other)].clone()
    }

    fn view_mut(&mut self, at: HostId, other: HostId) -> RefMut<'_, ClusterNode> {
        let index = self.index(at, other);
        RefMut::map(self.node_mut(at), |node| &mut node.peers_mut().nodes[index])
    }

    /// Whether a node has both links with each node that it knows, and waits for no pong.
    fn is_linked(&self, at: HostId) -> bool {
        let cluster = self.node(at);
        let is_open = |link| cluster.peers().links().get(link).is_some_and(|link| link.connected);
        let mut others = cluster.nodes().iter().filter(|&(index, _)| index != cluster.myself());
        others.all(|(_, node)| {
            node.link.is_some_and(is_open) && node.inbound.is_some() && node.ping_sent_ms == 0
        })
    }

    /// Whether a slot has keys that are not about to be removed.
    fn has_keys(&self, at: HostId, slot: Slot) -> bool {
        self.core(at).keyspace.db(0).count_in_slot(slot) > 0
            && !self.node(at).slot_states().stale_slots().contains(slot)
    }

    /// The first slot that a primary owns.
    fn first_slot(&self, of: HostId) -> Slot {
        self.header(of).slots.iter().next().expect("a slot")
    }

    // ---- packets

    /// The header of a node's packets.
    fn header(&self, at: HostId) -> PacketHeader {
        self.node(at).header()
    }

    /// The link on which a node receives packets from another node.
    fn inbound(&self, at: HostId, from: HostId) -> LinkId {
        self.view(at, from).inbound.expect("a link")
    }

    /// Connects the operator's host to the bus port of a node.
    fn connect(&mut self, at: HostId) -> LinkId {
        let before = self.node(at).peers().links().iter().map(|(id, _)| id).max();
        let to = (address(at).ip(), BUS_PORT).into();
        let connect = async move { base::io::net::net().connect(to, None) };
        self.streams.push(self.simulation.block_on(connect).unwrap());

        let accepted = || {
            let node = self.node(at);
            let mut new = node.peers().links().iter().filter(|&(id, _)| Some(id) > before);
            new.find(|(_, link)| link.peer_ip == ip(OPERATOR)).map(|(id, _)| id)
        };
        simulated::run_until(simulated::now() + ms(100), || accepted().is_some());
        accepted().expect("the node accepts the connection")
    }

    /// Gives a node a packet on a new link from the operator's host. Returns the link.
    fn inject(&mut self, at: HostId, header: &PacketHeader, body: &PacketBody<'_>) -> LinkId {
        let link = self.connect(at);
        self.inject_on(at, link, header, body);
        link
    }

    fn inject_on(
        &mut self,
        at: HostId,
        link: LinkId,
        header: &PacketHeader,
        body: &PacketBody<'_>,
    ) {
        self.with(at, |node, env| node.receive(link, &encode(header, body), env));
    }

    /// Like [`Fixture::inject_on`], but returns the node's actions instead of performing them.
    fn actions_for(&mut self, at: HostId, link: LinkId, packet: &[u8]) -> Vec<ClusterAction> {
        self.with(at, |node, env| {
            node.receive(link, packet, env);
            node.before_sleep(env);
            node.take_actions()
        })
    }
}

// ---- the network

fn ip(host: HostId) -> Box<str> {
    address(host).ip().to_string().into()
}

/// The direction of the bus between two nodes.
fn bus(from: HostId, to: HostId) -> Link {
    Link { from, to, port: Some(BUS_PORT) }
}

/// The direction in which a primary sends its changes.
fn replication(from: HostId, to: HostId) -> Link {
    Link { from, to, port: Some(PORT) }
}

impl Fixture {
    /// Breaks the connections of a node with all other nodes, and cuts it off until
    /// [`net::repair_all`]. The operator still reaches the node.
    fn isolate(&mut self, at: HostId) {
        for other in (0..self.servers.len()).filter(|&other| other != at) {
            for (from, to) in [(at, other), (other, at)] {
                net::impair(Link { from, to, port: None }, Defect::Cut);
                net::reset(Link { from, to, port: None });
            }
        }
    }
}

/// The packets of a kind that a node has sent to another since [`net::start_tap`].
fn sent(from: HostId, to: HostId, kind: MessageKind) -> Vec<Vec<u8>> {
    let bytes = net::tapped(bus(from, to));
    let mut packets = Vec::new();
    let mut rest = &bytes[..];
    while let Some(length) = frame_len(rest).expect("a packet") {
        let packet = rest.split_off(..length).expect("a whole packet");
        if decode(packet).unwrap().body.kind() == kind {
            packets.push(packet.to_vec());
        }
    }
    packets
}

fn fill_disk(at: HostId) {
    simulated::host(at, |host| host.disk.capacity = Some(0));
}

fn slots(range: std::ops::Range<u16>) -> SlotSet {
    range.map(Slot).collect()
}

/// The body of a ping.
fn ping<'a>(gossip: Vec<Gossip>, extensions: Vec<Extension>) -> PacketBody<'a> {
    PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip, extensions }
}
