//! The simulator. It runs real nodes in one thread, from the bytes of a request to the bytes of a
//! file, on the sockets, disks, threads and clocks of `io/simulated`. No part of a node is a model.
//!
//! - `random` makes a whole run from a seed: a `plan` with the settings, clients (`workload`),
//!   `faults`, and the `platform` with its addresses, names and neighbors. `watch` checks the nodes
//!   after each turn, and `service` checks that they serve during a single fault. At the end,
//!   `history` judges what the clients saw, and `healing` what the nodes hold.
//! - `scenarios` puts clusters into chosen situations, and `agreement` compares the nodes' views.
//! - `group` tests what the clients of a failover group see.
//! - `bus` tests single rules of the cluster bus, with forged packets.
//! - The other tests write their scenarios by hand, on a [`Simulation`].
//!
//! ```text
//! SEED=42 cargo test --lib simulation::random::cluster -- --nocapture      one run, with its trace
//! SEEDS=1..5000 cargo test --lib simulation::random              many runs
//! ```
//!
//! A seed repeats a run byte for byte, as long as the code is the same. Not simulated are TLS and
//! the figures of the process: `used_memory` is 0, and `maxmemory` limits only the keys.

mod agreement;
mod applications;
mod bus;
mod client;
mod confirmations;
mod faults;
mod group;
mod healing;
mod history;
mod one_moment;
mod operator;
mod plan;
mod platform;
mod power_loss;
mod random;
mod scenarios;
mod searches;
mod server_log;
mod service;
mod tasks;
mod watch;
mod workload;

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::{ControlFlow, Deref, Range};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};
use std::time::Duration;

use base::io::clock;
use base::io::net::Source;
use base::io::simulated::disk::Volume;
use base::io::simulated::{self, Crash, HostId, TaskId, World, disk};
use base::io::worker::Step;
use base::limits::SLOTS;
use cluster::Founder;
use cluster::{Address, Cluster};
use node::config::Config;
use server::Node;
use storage::keyspace::audit;

pub use self::client::{Connection, Reply, ask, ask_sentinel};
pub use self::tasks::{sleep, spawn};
use self::watch::Watch;

/// The port of every node for clients and replicas.
pub const PORT: u16 = 6379;
/// The port of every node for the cluster bus.
pub const BUS_PORT: u16 = PORT + 10_000;
/// `sentinel-port` of every node in a failover group.
pub const SENTINEL_PORT: u16 = 26_379;
/// `standalone-port` of the nodes that have one.
pub const STANDALONE_PORT: u16 = 6380;
/// The name of every failover group.
pub const GROUP: &str = "group";
/// The host of the operator and of the clients. The nodes have the numbers from 0 on.
pub const OPERATOR: HostId = 9999;
/// The hosts of a namespace have the numbers from a multiple of this number on.
const NAMESPACE_HOSTS: usize = 100;
/// The file in which a node keeps its view of the cluster.
pub const NODES_CONF: &str = "/data/nodes.conf";

/// The directives that every node has before its own.
const DIRECTIVES: &str = "bind *\nprotected-mode no\nenable-debug-command yes\nsave ''\n\
                          repl-diskless-sync-delay 0\n";

pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The seeds of `SEEDS=1..100` or `SEEDS=3,7` in the environment. `SEED=42` also prints the trace.
fn chosen_seeds() -> Option<Vec<u64>> {
    let number = |text: &str| text.trim().parse::<u64>().expect("a seed is a number");
    let text = std::env::var("SEED").or_else(|_| std::env::var("SEEDS")).ok()?;
    Some(match text.split_once("..") {
        Some((first, end)) => (number(first)..number(end)).collect(),
        None => text.split(',').map(number).collect(),
    })
}

/// Runs a test with each of its `usual` seeds, or with those of the environment.
pub fn for_each_seed(usual: Range<u64>, test: impl Fn(u64)) {
    let seeds = chosen_seeds().unwrap_or_else(|| usual.collect());
    let fails = |&seed: &u64| catch_unwind(AssertUnwindSafe(|| test(seed))).is_err();
    let failed: Vec<u64> = seeds.into_iter().filter(fails).collect();
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    if let Some(first) = failed.first() {
        panic!(
            "seeds {failed:?} fail. Replay: SEED={first} cargo test --lib {name} -- --nocapture"
        );
    }
}

/// A world with nodes. The methods of this type run the world. Those of [`Nodes`] take no time, so
/// a task may call them, too.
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

    /// Runs until `is_met` returns true. It is asked every 10 ms, and may run the world itself.
    #[track_caller]
    pub fn run_until(&self, what: &str, within: Duration, mut is_met: impl FnMut() -> bool) {
        let deadline = simulated::now() + within;
        while !is_met() {
            assert!(simulated::now() < deadline, "not within {within:?}: {what}");
            self.run_for(ms(10));
        }
    }

    /// Runs until a task of the operator has its result.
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
    installed: Rc<RefCell<BTreeMap<HostId, Installed>>>,
    /// The first deployment has the namespace 0.
    namespace: usize,
    watch: Option<Rc<Watch>>,
}

struct Installed {
    /// The text of redis.conf.
    directives: String,
    /// False for a node that is planned for later, or has been removed.
    is_deployed: bool,
    process: Option<(TaskId, Weak<RefCell<Option<Node>>>)>,
}

impl Nodes {
    /// A deployment without hosts, whose nodes `watch` checks after each turn.
    fn watched(namespace: usize, watch: &Rc<Watch>) -> Nodes {
        Nodes { namespace, watch: Some(Rc::clone(watch)), ..Nodes::default() }
    }

    /// Adds a host with an empty disk. `directives` is the text of its configuration file.
    pub fn add(&self, directives: &str) -> HostId {
        let node = self.namespace * NAMESPACE_HOSTS + self.count();
        simulated::add_host(node);
        simulated::host(node, |host| host.namespace = self.namespace);
        let installed =
            Installed { directives: directives.into(), is_deployed: true, process: None };
        self.installed.borrow_mut().insert(node, installed);
        node
    }

    pub fn count(&self) -> usize {
        self.installed.borrow().len()
    }

    fn installed(&self, node: HostId) -> RefMut<'_, Installed> {
        RefMut::map(self.installed.borrow_mut(), |all| all.get_mut(&node).expect("a node"))
    }

    /// The nodes that ought to run.
    pub fn deployed(&self) -> Vec<HostId> {
        let installed = self.installed.borrow();
        installed.iter().filter(|(_, it)| it.is_deployed).map(|(&node, _)| node).collect()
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

    /// Starts the process of a node. It binds its ports now, and loads its data in its first steps.
    /// The last process must have ended.
    pub fn start(&self, node: HostId) {
        let server = Rc::new(RefCell::new(None));
        let task = simulated::spawn(node, event_loop(node, Rc::clone(&server), self.watch.clone()));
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

    /// Reads or changes the inside of a running node, between two of its turns. A turn follows.
    pub fn inside<R>(&self, node: HostId, work: impl FnOnce(&mut Node) -> R) -> R {
        let (task, server) = self.process(node);
        let mut server = server.borrow_mut();
        simulated::unpark(task);
        simulated::inside(task, || work(server.as_mut().expect("the node runs")))
    }

    /// Reads the inside of a node without waking it. Returns `None` if the node does not run, or is
    /// in the middle of a turn.
    pub fn look<R>(&self, node: HostId, read: impl FnOnce(&Node) -> R) -> Option<R> {
        let (task, server) = self.is_running(node).then(|| self.process(node))?;
        let server = server.try_borrow().ok()?;
        // Another node may be in the middle of a MIGRATE.
        let _any_keys = audit::Scope::unlimited();
        simulated::inside(task, || server.as_ref().map(read))
    }

    /// Sends SIGTERM to a node, if it runs.
    pub fn terminate(&self, node: HostId) {
        if self.is_running(node) {
            simulated::wake(self.process(node).0, Source::Signals.token());
        }
    }

    /// Reads a running node's view of the cluster.
    pub fn cluster<R>(&self, node: HostId, read: impl FnOnce(&Cluster) -> R) -> R {
        self.inside(node, |node| read(node.core.cluster.as_ref().expect("a cluster node")))
    }

    /// Gives an ended node the files of a backup. The node keeps its nodes.conf, because without
    /// this file it would be a new node.
    pub fn restore_data_files(&self, node: HostId, backup: Volume) {
        simulated::host(node, |host| {
            let old = std::mem::replace(&mut host.disk, backup.without_open_files());
            host.disk.repair();
            host.disk.generation = host.disk.generation.max(old.generation) + 1;
            old.read(NODES_CONF).into_iter().for_each(|text| host.disk.write(NODES_CONF, text));
        });
    }

    /// The event loop of a running node. Drop the server before the process ends.
    fn process(&self, node: HostId) -> (TaskId, Rc<RefCell<Option<Node>>>) {
        let (task, server) = self.installed(node).process.clone().expect("the node was started");
        (task, server.upgrade().expect("the node runs"))
    }

    /// The lines that all processes of a node have written to the server log.
    pub fn server_log(&self, node: HostId) -> Vec<String> {
        server_log::lines(node)
    }

    /// Starts all nodes, which then found a failover group. Node 0 becomes its primary.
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
    /// `primary_of` returns the primary of each further node, or `None` for an empty primary.
    pub fn start_cluster(&self, shards: usize, primary_of: impl Fn(HostId) -> Option<HostId>) {
        let founder = |node: HostId| {
            self.configure(node, "cluster-enabled yes");
            self.start(node);
            let me = self.cluster(node, |cluster| cluster.me().clone());
            let address = Address { ip: address(node).ip().to_string().into(), ..me.address };
            let slots = first_slot(node, shards)..first_slot(node + 1, shards);
            let replica_of = if node >= shards { primary_of(node) } else { None };
            Founder { id: me.id, shard: me.shard, address, slots, replica_of }
        };
        let founders: Vec<Founder> = (0..self.count()).map(founder).collect();
        for node in 0..self.count() {
            self.inside(node, |node| {
                let cluster = node.core.cluster.as_mut().expect("a cluster node");
                cluster.found(&founders, clock::now_ms());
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

/// The address at which a node's cluster looks like one server.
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

/// The task of a node: each step is one turn of its loop.
fn event_loop(
    host: HostId,
    server: Rc<RefCell<Option<Node>>>,
    watch: Option<Rc<Watch>>,
) -> impl FnMut() -> Step<()> {
    let mut has_started = false;
    move || {
        // This turn may run inside a command of another node, which blocks.
        let _own_keys = audit::Scope::unlimited();
        let mut server = server.borrow_mut();
        let node = server.as_mut().expect("a node that is not bound has crashed");
        watch.iter().for_each(|watch| watch.before_turn(host));
        let turn = match std::mem::replace(&mut has_started, true) {
            true => node.turn(Duration::ZERO),
            false => node.start(),
        };
        watch.iter().for_each(|watch| watch.after_turn(host, &node.core));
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
