//! Runs the shards of one process (the directive `shards`).
//!
//! Each shard is a cluster node on a thread of its own; `node::shards` describes what they share.
//! The main thread brings the data directory into shape (`directory`, `reshard`), starts the
//! shards, and then hands each new connection to the shard that has the fewest. `SO_REUSEPORT`
//! would spread a small connection pool unevenly, and does not balance at all on macOS.
//!
//! The first shard also handles signals and serves HTTP. If any event loop ends outside of a common
//! shutdown, the whole process exits, so that it never serves only a part of the keys.

mod directory;
mod placeholder;
mod reshard;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::io::net::{Address, Listener, Listeners, Poll, PollSource, Waker};
use cluster::NodeAddress;
use node::config::{Config, Supervised};
use node::shards::config::{SHARDS_MAX, ShardCount, conflict, fit_descriptors};
use node::shards::{Arrival, LocalShard, ShardSet};

pub(crate) use self::directory::refuse_if_sharded;
use self::directory::{DataDirectory, Layout};
use crate::event_loop::listeners;
use crate::process::daemon;
use crate::{Node, NodeThread, siblings};

/// How often the main thread looks at the shards while they load, and afterwards.
const LOADING_POLL: Duration = Duration::from_millis(5);
const SERVING_POLL: Duration = Duration::from_millis(250);

/// Returns the number of shards that `config` asks for, or `None` if `shards` is off. `auto`
/// follows the CPU affinity and the cgroup's CPU quota.
pub fn count(config: &Config) -> Option<usize> {
    match config.shards {
        ShardCount::Off => None,
        ShardCount::Exactly(count) => Some(count),
        ShardCount::Auto => {
            Some(std::thread::available_parallelism().map_or(1, usize::from).min(SHARDS_MAX))
        }
    }
}

/// Fails if other directives rule out `shards`. The result is the same on every machine.
pub fn validate(config: &Config) -> io::Result<()> {
    match conflict(config) {
        Some(conflict) if config.shards.may_be_several() => Err(io::Error::other(conflict)),
        _ => Ok(()),
    }
}

/// Turns a sharded data directory into that of a single node. Leaves any other one alone.
pub fn merge(config: &Config) -> io::Result<()> {
    if !directory::is_sharded(config) {
        return Ok(());
    }
    if let Some(conflict) = conflict(config) {
        return Err(io::Error::other(format!("Can't merge the shards, because {conflict}")));
    }
    reshard::prepare(&DataDirectory::lock(config)?, 1).map(drop)
}

/// Lowers `maxclients` if the limit of file descriptors cannot be raised for it.
fn fit_maxclients(config: &mut Config, count: usize) -> io::Result<()> {
    let Err(allowed) = fit_descriptors(config.maxclients, count) else { return Ok(()) };
    if allowed == 0 {
        let message = format!("'ulimit -n' is too low for {count} shards. Please increase it.");
        return Err(io::Error::other(message));
    }

    log::warn!("maxclients has been reduced to {allowed}, because 'ulimit -n' is too low.");
    config.maxclients = allowed as u32;
    Ok(())
}

/// Creates the nodes for the files in `directory`, and tells them each other's addresses.
fn create_nodes(
    mut config: Config,
    directory: &DataDirectory,
    layout: &Layout,
    listeners: &[Listener],
) -> io::Result<(Arc<ShardSet>, Vec<Node>)> {
    directory.check_files(layout)?;
    fit_maxclients(&mut config, layout.shards)?;
    let set = ShardSet::new(layout.shards, config, directory.current());

    let mut nodes = Vec::new();
    let mut addresses = Vec::new();
    for index in 0..layout.shards {
        let config = LocalShard { index, set: set.clone() }.config(siblings::secret());
        let _prefix = siblings::enter_log(&config, 0);
        let node = Node::bind(config)?;
        let id = layout.node_id(index);
        if node.core.cluster.as_ref().is_none_or(|cluster| cluster.me().id != id) {
            return Err(directory.incomplete(index, "its nodes.conf belongs to another shard"));
        }

        let bus_port = node.core.ports.bus;
        let tls_port = node.core.config.tls_port;
        let ip = "127.0.0.1".into();
        addresses.push((id, NodeAddress { ip, port: bus_port, tls_port, bus_port }));
        nodes.push(node);
    }

    for node in &mut nodes {
        node.join_shards(&addresses, listeners);
    }
    Ok((set, nodes))
}

/// Several shards that are ready to load their files, with the listeners that they share.
pub struct ShardedServer {
    directory: DataDirectory,
    set: Arc<ShardSet>,
    nodes: Vec<Node>,
    listeners: Listeners,
    poll: Poll,
    waker: Waker,
    /// The shard that has got the latest connection.
    last_shard: usize,
}

impl ShardedServer {
    /// Binds the client ports, divides the existing data among `count` shards if that has not been
    /// done yet, and takes over the signals of the process.
    pub fn bind(config: Config, count: usize) -> io::Result<ShardedServer> {
        let directory = DataDirectory::lock(&config)?;

        // If the port is taken, a single node may still be writing to the files.
        drop(listeners::bind_at_start(&config)?);

        let layout = reshard::prepare(&directory, count)?;
        let bound = listeners::bind_at_start(&config)?;
        let (set, mut nodes) = create_nodes(config, &directory, &layout, &bound)?;
        nodes[0].handle_signals()?;

        let (poll, registry, waker) = Poll::open(PollSource::Waker.token())?;
        let listeners = Listeners::new(bound, &registry, PollSource::Listener)?;
        Ok(ShardedServer { directory, set, nodes, listeners, poll, waker, last_shard: 0 })
    }

    /// Serves clients until all shards have shut down, or one has failed. The keys are leaked,
    /// because the process exits next.
    pub fn run(mut self) -> io::Result<()> {
        let mut threads = Vec::new();
        for (index, node) in std::mem::take(&mut self.nodes).into_iter().enumerate() {
            let waker = self.waker.clone();
            threads.push(NodeThread::spawn(format!("shard-{index}"), node, move |node| {
                node.core.keyspace.leak_all();
                waker.wake();
            })?);
        }

        let mut outcome = self.supervise(&threads);
        self.listeners.take();
        if !self.set.shutdown_round().is_complete() {
            log::warn!("A shard has failed. Stopping all shards.");
        }

        if let Err((index, error)) = siblings::stop_all(&mut Vec::from_iter(&mut threads)) {
            outcome = outcome.and(Err(io::Error::other(format!("Shard {index} failed: {error}"))));
        }

        if outcome.is_ok() {
            log::warn!("Redis is now ready to exit, bye bye...");
        }
        outcome
    }

    /// Distributes connections until an event loop ends.
    fn supervise(&mut self, threads: &[NodeThread]) -> io::Result<()> {
        let mut events = Vec::new();
        let mut has_aofs = false;
        while !self.set.shutdown_round().is_complete()
            && !threads.iter().any(NodeThread::is_finished)
        {
            // A shard reports its AOF before it reports that it serves. Reading the two in the
            // opposite order ensures that `no-aof-yet` is removed before clients can write.
            let is_serving = self.set.are_all_serving();
            if !has_aofs && self.set.have_all_had_aof() {
                has_aofs = true;
                if let Err(error) = self.directory.on_aofs_complete() {
                    log::warn!("{error}");
                }
            }
            if is_serving && !self.set.is_ready() {
                self.set.set_ready();
                self.announce_ready();
            }

            let timeout = if self.set.is_ready() { SERVING_POLL } else { LOADING_POLL };
            self.poll.wait(&mut events, timeout)?;
            for event in &events {
                if let PollSource::Listener(index) = PollSource::of(event.token) {
                    self.listeners.on_event(index);
                }
            }
            self.distribute_connections();
        }
        Ok(())
    }

    fn distribute_connections(&mut self) {
        self.listeners.retry();

        // The shard enables TCP keepalive, because it knows the current configuration.
        while let Some(accepted) = self.listeners.accept(0) {
            match accepted {
                Ok(mut new) => {
                    if let Address::Unix(_) = new.local {
                        new.local = Address::Unix(PathBuf::new());
                        new.peer = new.local.clone();
                    }
                    self.last_shard = self.set.least_connected(self.last_shard);
                    self.set.deliver(self.last_shard, Arrival::Client(new));
                }
                Err(error) => log::warn!("Accepting client connection: {error}"),
            }
        }
    }

    fn announce_ready(&self) {
        let mut kinds =
            Vec::from_iter(self.listeners.all().iter().map(|listener| match listener {
                Listener::Tcp(_) => "tcp",
                Listener::Tls(_) => "tls",
                Listener::Unix(..) => "unix",
            }));
        kinds.dedup();

        log::info!("All {} shards have loaded their data.", self.set.len());
        for kind in kinds {
            log::info!("Ready to accept connections {kind}");
        }
        if self.directory.config.supervised == Supervised::Systemd {
            daemon::notify_systemd("STATUS=Ready to accept connections\nREADY=1\n");
        }
    }
}
