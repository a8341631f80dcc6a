//! A deterministic simulator. It runs real nodes in a single thread, on the simulated sockets,
//! disks, threads and clocks of `io/simulated`. Nothing inside a node is mocked, from parsing a
//! request to writing a file.
//!
//! - `random` generates a run from a seed: the settings (`plan`), the clients (`workload`), the
//!   `faults`, and the `platform` that assigns addresses and DNS names. `invariants` checks the
//!   nodes after every event-loop iteration, and `service` checks `availability` during a single
//!   fault. At the end, `history` checks what the clients observed and `healing` checks what the
//!   nodes store.
//! - `scenarios` puts clusters into specific situations, and `agreement` compares the nodes' views.
//! - `change_feed` adds a consumer and a standby to some random runs.
//! - `group` tests what the clients of a failover group observe.
//! - `bus` tests individual rules of the cluster bus with forged packets.
//! - `short` is the only simulation that plain `cargo test` runs.
//! - The remaining tests drive a [`Simulation`] by hand.
//!
//! In these modules, *simulated time* is the global time of the simulation (`simulated::now`). The
//! clock of each host has its own offset and drift relative to it.
//!
//! A test lists its `variants` in a table, and every row runs. The seed supplies only randomness.
//!
//! ```text
//! SEEDS=0..1000 cargo test-long simulation::random
//! VARIANT=1 SEED=42 cargo test-long simulation::random::cluster -- --nocapture
//! ```
//!
//! A seed reproduces a run byte for byte as long as the code is unchanged. TLS and process metrics
//! are not simulated: `used_memory` is 0, and `maxmemory` counts only the keys.

mod agreement;
mod applications;
mod availability;
mod change_feed;
mod client;
mod faults;
mod healing;
mod history;
mod invariants;
mod listeners;
mod losses;
mod operator;
mod plan;
mod platform;
mod searches;
mod server_log;
mod service;
mod short;
mod tasks;
mod variants;
mod workload;

#[cfg(feature = "long-tests")]
mod bus;
#[cfg(feature = "long-tests")]
mod confirmations;
#[cfg(feature = "long-tests")]
mod group;
#[cfg(feature = "long-tests")]
mod outdated_aof;
#[cfg(feature = "long-tests")]
mod power_loss;
#[cfg(feature = "long-tests")]
mod random;
#[cfg(feature = "long-tests")]
mod scenarios;
#[cfg(feature = "long-tests")]
mod snapshots;

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::{ControlFlow, Deref, Range};
use std::rc::{Rc, Weak};
use std::time::Duration;

use base::io::clock;
use base::io::net::PollSource;
use base::io::simulated::disk::{self, Volume};
use base::io::simulated::{self, Crash, HostId, TaskId, World};
use base::io::worker::Step;
use base::limits::SLOTS;
use cluster::{BootstrapNode, Cluster, NodeAddress};
use config::Config;
use server::Node;
use storage::keyspace::audit;

pub use self::client::{Connection, Reply, ask, ask_sentinel};
use self::invariants::InvariantChecker;
pub use self::tasks::{sleep, spawn};
pub use self::variants::{combinations, for_each_seed, for_each_variant};

/// The port on which every node accepts clients and replicas.
pub const PORT: u16 = 6379;
/// The cluster bus port of every node.
pub const BUS_PORT: u16 = PORT + 10_000;
/// `sentinel-port` of every node in a failover group.
pub const SENTINEL_PORT: u16 = 26_379;
/// `standalone-port` of the nodes that have one.
pub const STANDALONE_PORT: u16 = 6380;
/// The name of every failover group.
pub const GROUP: &str = "group";
/// The host on which the operator and the clients run. Nodes are numbered from 0.
pub const OPERATOR: HostId = 9999;
/// The host IDs of namespace `n` start at `n * NAMESPACE_HOSTS`.
const NAMESPACE_HOSTS: usize = 100;
/// The file in which a node keeps its view of the cluster.
pub const NODES_CONF: &str = "/data/nodes.conf";

/// Default directives, which are prepended to the configuration of every node.
const DIRECTIVES: &str = "bind *\nprotected-mode no\nenable-debug-command yes\nsave ''\n\
                          repl-diskless-sync-delay 0\n";

pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// A simulated world and its nodes. The methods of this type advance simulated time. Those of
/// [`Nodes`] do not, so they can also be called from within a task.
pub struct Simulation {
    nodes: Nodes,
    _world: World,
}

impl Deref for Simulation {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Simulation {
    pub fn new(seed: u64) -> Simulation {
        let world = World::new(seed, std::env::var_os("SEED").is_some());
        server_log::begin();
        simulated::add_host(OPERATOR);
        Simulation { nodes: Nodes::default(), _world: world }
    }

    pub fn run_for(&self, time: Duration) {
        simulated::run_until(simulated::now() + time, || false);
    }

    /// Runs until `is_met` returns true, and panics if that takes longer than `within`. The
    /// condition is polled every 10 ms and may itself advance the simulation.
    #[track_caller]
    pub fn run_until(&self, what: &str, within: Duration, mut is_met: impl FnMut() -> bool) {
        let deadline = simulated::now() + within;
        while !is_met() {
            assert!(simulated::now() < deadline, "not within {within:?}: {what}");
            self.run_for(ms(10));
        }
    }

    /// Runs `work` as a task on the operator's host and returns its result.
    pub fn block_on<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> T {
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        spawn(async move { *slot.borrow_mut() = Some(work.await) });

        let deadline = simulated::now() + Duration::from_secs(3600);
        simulated::run_until(deadline, || result.borrow().is_some());
        result.take().expect("the task ends within an hour")
    }

    /// Starts a node, and runs until it has loaded its files.
    pub fn start_and_load(&self, node: HostId) {
        self.start(node);
        let has_loaded = || self.call(node, "INFO persistence").field("loading") == "0";
        self.run_until("the node loads its files", ms(10_000), has_loaded);
    }

    /// Sends one request over a new connection, as redis-cli does.
    #[track_caller]
    pub fn call(&self, node: HostId, request: &str) -> Reply {
        let line = request.to_owned();
        let reply = self.block_on(async move { ask(node, &line).await });
        reply.unwrap_or_else(|error| panic!("node {node}, {request}: {error}"))
    }
}

/// The nodes of one deployment. Node `n` is the process of host `n`.
#[derive(Clone, Default)]
pub struct Nodes {
    installed: Rc<RefCell<BTreeMap<HostId, Installation>>>,
    /// The first deployment has the namespace 0.
    namespace: usize,
    checker: Option<Rc<InvariantChecker>>,
}

struct Installation {
    /// The text of redis.conf.
    directives: String,
    /// False for a node that is planned for later, or has been removed.
    is_deployed: bool,
    process: Option<(TaskId, Weak<RefCell<Option<Node>>>)>,
}

impl Nodes {
    /// Creates an empty deployment whose nodes are checked after every event-loop iteration.
    fn checked(namespace: usize, checker: &Rc<InvariantChecker>) -> Nodes {
        Nodes { namespace, checker: Some(Rc::clone(checker)), ..Nodes::default() }
    }

    /// Adds a host with an empty disk. `directives` is the text of its configuration file.
    pub fn add(&self, directives: &str) -> HostId {
        let node = self.hosts().end;
        simulated::add_host(node);
        simulated::host(node, |host| host.namespace = self.namespace);
        let installed =
            Installation { directives: directives.into(), is_deployed: true, process: None };
        self.installed.borrow_mut().insert(node, installed);
        node
    }

    pub fn count(&self) -> usize {
        self.installed.borrow().len()
    }

    /// All nodes, whether or not they are deployed.
    pub fn hosts(&self) -> Range<HostId> {
        let first = self.namespace * NAMESPACE_HOSTS;
        first..first + self.count()
    }

    fn installed(&self, node: HostId) -> RefMut<'_, Installation> {
        RefMut::map(self.installed.borrow_mut(), |all| all.get_mut(&node).expect("a node"))
    }

    /// The nodes that are supposed to be running, including those that are currently down.
    pub fn deployed(&self) -> Vec<HostId> {
        let installed = self.installed.borrow();
        installed.iter().filter(|(_, node)| node.is_deployed).map(|(&host, _)| host).collect()
    }

    pub fn is_deployed(&self, node: HostId) -> bool {
        self.installed(node).is_deployed
    }

    pub fn set_deployed(&self, node: HostId, is_deployed: bool) {
        self.installed(node).is_deployed = is_deployed;
    }

    /// The text of the configuration file.
    pub fn directives(&self, node: HostId) -> String {
        self.installed(node).directives.clone()
    }

    /// Adds lines to the configuration file. They apply from the next start on.
    pub fn configure(&self, node: HostId, directives: &str) {
        self.installed(node).directives += &format!("\n{directives}");
    }

    /// Starts the process of a node, whose previous process must have exited. The node binds its
    /// ports immediately and loads its data during its first steps.
    pub fn start(&self, node: HostId) {
        let server = Rc::new(RefCell::new(None));
        let task =
            simulated::spawn(node, event_loop(node, Rc::clone(&server), self.checker.clone()));

        let mut installed = self.installed(node);
        installed.process = Some((task, Rc::downgrade(&server)));
        simulated::inside(task, || match bind(&installed.directives) {
            Ok(bound) => *server.borrow_mut() = Some(bound),
            Err(error) => exit(node, Err(error)),
        });
    }

    pub fn is_running(&self, node: HostId) -> bool {
        simulated::host(node, |host| host.is_running())
    }

    pub fn running(&self) -> Vec<HostId> {
        self.deployed().into_iter().filter(|&node| self.is_running(node)).collect()
    }

    pub fn has_ended(&self, node: HostId) -> bool {
        simulated::host(node, |host| host.has_ended())
    }

    /// Gives mutable access to a running node between two event-loop iterations, and wakes the node
    /// afterwards.
    pub fn inside<R>(&self, node: HostId, work: impl FnOnce(&mut Node) -> R) -> R {
        let (task, server) = self.process(node);
        let mut server = server.borrow_mut();
        simulated::unpark(task);
        simulated::inside(task, || work(server.as_mut().expect("the node runs")))
    }

    /// Inspects a node without waking it. Returns `None` if the node is not running or is in the
    /// middle of an event-loop iteration.
    pub fn look<R>(&self, node: HostId, read: impl FnOnce(&Node) -> R) -> Option<R> {
        if !self.is_running(node) {
            return None;
        }

        let (task, server) = self.process(node);
        let server = server.try_borrow().ok()?;
        // Another node may be in the middle of a MIGRATE.
        let _any_keys = audit::AuditScope::unlimited();
        simulated::inside(task, || server.as_ref().map(read))
    }

    /// Sends SIGTERM to a node, if it runs.
    pub fn terminate(&self, node: HostId) {
        if self.is_running(node) {
            simulated::wake(self.process(node).0, PollSource::Signals.token());
        }
    }

    /// Reads a running node's view of the cluster.
    pub fn cluster<R>(&self, node: HostId, read: impl FnOnce(&Cluster) -> R) -> R {
        self.inside(node, |node| read(node.core.cluster.as_ref().expect("a cluster node")))
    }

    /// Replaces the files of a stopped node with a backup. The node keeps its current nodes.conf,
    /// because without that file it would start as a new node.
    pub fn restore_data_files(&self, node: HostId, backup: Volume) {
        simulated::host(node, |host| {
            let old = std::mem::replace(&mut host.disk, backup.without_open_files());
            host.disk.repair();
            host.disk.generation = host.disk.generation.max(old.generation) + 1;

            // The second copy goes along, because the original may have flipped bits.
            for path in [NODES_CONF.to_owned(), format!("{NODES_CONF}.copy")] {
                if let Some(text) = old.read(&path) {
                    host.disk.write(&path, text);
                }
            }
        });
    }

    /// Returns the task and the state of a running node. The caller must drop the returned `Rc`
    /// before the process exits.
    fn process(&self, node: HostId) -> (TaskId, Rc<RefCell<Option<Node>>>) {
        let (task, server) = self.installed(node).process.clone().expect("the node was started");
        (task, server.upgrade().expect("the node runs"))
    }

    /// The lines that all processes of a node have written to the server log.
    pub fn server_log(&self, node: HostId) -> Vec<String> {
        server_log::lines(node)
    }

    /// Starts all nodes so that they bootstrap a failover group with node 0 as its primary.
    pub fn start_group(&self) {
        let seeds: String = (0..self.count()).map(|node| format!(" host-{node}")).collect();
        let directives = format!(
            "failover-group {GROUP}\nsentinel-port {SENTINEL_PORT}\ncluster-seeds{seeds}\n\
             cluster-bootstrap-nodes {}",
            self.count()
        );
        for node in 0..self.count() {
            self.configure(node, &format!("{directives}\ncluster-announce-hostname host-{node}"));
            self.start(node);
        }
    }

    /// Starts all nodes as one new cluster. The first `shards` nodes share the slots evenly.
    /// `primary_of` returns the primary of each further node, or `None` for an empty primary. It
    /// numbers the nodes of this deployment from 0.
    pub fn start_cluster(&self, shards: usize, primary_of: impl Fn(HostId) -> Option<HostId>) {
        let start_node = |(index, node): (usize, HostId)| {
            self.configure(node, "cluster-enabled yes");
            self.start(node);

            let me = self.cluster(node, |cluster| cluster.me().clone());
            let address = NodeAddress { ip: address(node).ip().to_string().into(), ..me.address };
            let slots = first_slot(index, shards)..first_slot(index + 1, shards);
            let replica_of = if index >= shards { primary_of(index) } else { None };
            BootstrapNode { id: me.id, shard: me.shard, address, slots, replica_of }
        };

        let bootstrap_nodes: Vec<BootstrapNode> =
            self.hosts().enumerate().map(start_node).collect();
        for node in self.hosts() {
            self.inside(node, |node| {
                let cluster = node.core.cluster.as_mut().expect("a cluster node");
                cluster.bootstrap(&bootstrap_nodes, clock::now_ms());
            });
        }
    }
}

/// The first slot of a shard, if `shards` shards share the slots evenly.
pub fn first_slot(shard: usize, shards: usize) -> u16 {
    (shard.min(shards) * SLOTS / shards) as u16
}

/// The address of a node for clients.
pub fn address(node: HostId) -> SocketAddr {
    SocketAddr::new(simulated::host(node, |host| host.ip()), PORT)
}

/// The address of a node's proxy mode listener (`standalone-port`).
pub fn standalone_address(node: HostId) -> SocketAddr {
    SocketAddr::new(address(node).ip(), STANDALONE_PORT)
}

fn bind(directives: &str) -> io::Result<Node> {
    redis_rust::testing::register_modules();
    let mut config = Config::default().port(PORT).dir(disk::DATA).expect("the directory exists");
    let text = format!("{DIRECTIVES}{directives}");
    config
        .load_text(text.as_bytes())
        .unwrap_or_else(|error| panic!("{}", String::from_utf8_lossy(&error.report())));
    config.startup.bind_is_set = true;
    Node::create(config, |_| Ok(None))
}

/// Creates the task of a node. Each step of the task runs one event-loop iteration.
fn event_loop(
    host: HostId,
    server: Rc<RefCell<Option<Node>>>,
    checker: Option<Rc<InvariantChecker>>,
) -> impl FnMut() -> Step<()> {
    let mut has_started = false;
    move || {
        // This iteration may be nested inside a blocking command of another node.
        let _own_keys = audit::AuditScope::unlimited();
        let mut server = server.borrow_mut();
        let node = server.as_mut().expect("a node that is not bound has crashed");

        if let Some(checker) = &checker {
            checker.before_turn(host);
        }
        let turn = if has_started {
            node.turn(Duration::ZERO)
        } else {
            has_started = true;
            node.start()
        };
        if let Some(checker) = &checker {
            checker.after_turn(host, &node.core);
        }

        let ended = match turn.map(|()| node.next_wait()) {
            Ok(ControlFlow::Continue(timeout)) => return Step::ParkFor(timeout),
            Ok(ControlFlow::Break(code)) => Ok(code),
            Err(error) => Err(error),
        };
        *server = None;
        exit(host, ended);
        Step::Park
    }
}

fn exit(host: HostId, ended: io::Result<i32>) {
    match ended {
        Ok(code) => log::warn!("The process exits with {code}"),
        Err(error) => log::warn!("The process exits: {error}"),
    }
    simulated::crash(host, Crash::Kill);
}
