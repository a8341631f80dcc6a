//! Creates a node from its configuration, and binds its addresses.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use base::alloc::Account;
use base::hash;
use base::io::net::{Listener, Listeners, Poll, PollSource, Waker};
use base::io::{clock, worker};
use config::Config;
use engine::core::{Core, Now};
use engine::dispatch::sharing::apply;

use super::connections::Connections;
use super::cron::Cron;
use super::handshakes::Handshakes;
use super::http::HttpServer;
use super::process::HostProcess;
use super::subsystems::PLUGINS;
use super::{EventLoop, Node, listeners, users};
use crate::bus::SavedState;
use crate::process::Process;

/// The TCP addresses that a node has bound.
#[derive(Clone, Debug)]
pub struct ListenAddresses {
    /// The addresses for ordinary clients, without those of `sentinel-port` and `standalone-port`.
    pub clients: Vec<SocketAddr>,
    /// The first address of `sentinel-port`, or else of `sentinel-tls-port`.
    pub sentinel: Option<SocketAddr>,
    /// The first address of `standalone-port`, or else of `standalone-tls-port`.
    pub standalone: Option<SocketAddr>,
    /// The first address of `http-port`.
    pub http: Option<SocketAddr>,
    /// The port of the cluster bus. `None` without cluster mode.
    pub bus_port: Option<u16>,
}

/// A node that runs on a thread of its own. It stops when this value is dropped.
pub struct NodeThread {
    is_stop_requested: Arc<AtomicBool>,
    waker: Waker,
    thread: Option<JoinHandle<io::Result<i32>>>,
}

impl NodeThread {
    /// Runs the event loop of `node` on a new thread.
    pub fn spawn(mut node: Node) -> io::Result<NodeThread> {
        let is_stop_requested = node.event_loop.stop.clone();
        let waker = node.event_loop.waker.clone();
        let thread = worker::spawn_loop(move || node.run())?;
        Ok(NodeThread { is_stop_requested, waker, thread: Some(thread) })
    }

    /// Asks the node to stop, without waiting for it.
    pub fn request_stop(&self) {
        self.is_stop_requested.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Stops the node, waits for its thread and returns the exit code.
    pub fn stop(&mut self) -> io::Result<i32> {
        let Some(thread) = self.thread.take() else { return Ok(0) };
        self.request_stop();
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the node's thread panicked")))
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// Applies the defaults that depend on other directives, and on whether the node is embedded.
fn with_defaults(mut config: Config) -> Config {
    if !config.startup.keeps_snapshots {
        config.save.clear();
    }
    if !config.startup.bind_is_set {
        config = config.bind(["127.0.0.1"]);
    }
    config.databases = config.databases_in_use();
    config
}

/// Makes the node a replica if its configuration names a primary, or if it was a replica in its
/// cluster, so that clients see the right role while the data is loading.
fn begin_role(core: &mut Core) {
    let follows = match &core.cluster {
        Some(cluster) => cluster.me().is_replica() || cluster.role().is_recovering(),
        None => core.config.replicaof.is_some(),
    };
    if follows {
        core.replication.start_as_replica();
        core.apply_role();
    }
}

impl Node {
    /// Creates a node and binds all its addresses. Returns an error if the configuration is invalid
    /// or if a mandatory address cannot be bound.
    pub fn bind(config: Config) -> io::Result<Self> {
        Node::create(config, |config| {
            if !hash::choose_seed(config.hash_seed.as_deref()) {
                return Err(io::Error::other("hash-seed: this process already uses another seed"));
            }
            Process::open(config).map(Some)
        })
    }

    /// Like [`Node::bind`]. `open_process` receives the validated configuration, and returns `None`
    /// for a simulated node.
    pub fn create(
        mut config: Config,
        open_process: fn(&mut Config) -> io::Result<Option<Process>>,
    ) -> io::Result<Self> {
        let memory = Account::open();
        let _counted = memory.register_thread();

        config.validate().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let process = open_process(&mut config)?;
        let (poll, registry, waker) = Poll::open(PollSource::Waker.token())?;
        let table = commands::table(&config)?;
        let now = Now::read();

        let mut config = with_defaults(config);
        let saved = if config.has_bus() { Some(SavedState::load(&config)?) } else { None };
        let items = saved.as_ref().map(|saved| &saved.items);
        if let Some(items) = items {
            apply::directives_at_start(items, &mut config, |change, config| {
                process.as_ref().is_none_or(|process| process.apply(change, config))
            });
        }

        let mut bound = listeners::bind_all(&config)?;
        if bound.is_empty() {
            return Err(io::Error::other("Configured to not listen anywhere, exiting."));
        }
        let http = HttpServer::listen(listeners::bind_http(&config)?, &registry)?;

        let mut core = Core::new(config, table.full_names(), PLUGINS, now);
        users::create(&mut core, table, items)?;
        let executable = process.as_ref().map(Process::executable).unwrap_or_default();
        core.attach(registry.clone(), waker.clone(), executable)?;

        bound.append(&mut listeners::bind_special(&mut core)?);
        listeners::publish(&bound, &mut core);
        let listeners = Listeners::new(bound, &registry, PollSource::Listener)?;
        let join = |saved: SavedState| {
            let bound = listeners::bind_bus(&core.config, *core.ports())?;
            saved.join(&mut core, bound, &registry)
        };
        let bus = saved.map(join).transpose()?;

        core.load_certificates().map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("Failed to configure TLS: {error}"))
        })?;
        begin_role(&mut core);

        let event_loop = EventLoop {
            cron: Cron::new(&core),
            table,
            poll,
            registry,
            events: Vec::new(),
            turn_started: clock::CycleClock::now(),
            connections: Connections::default(),
            listeners,
            handshakes: Handshakes::default(),
            batch: None,
            pushes_waited: 0,
            bus,
            http,
            memory,
            waker,
            process: HostProcess::new(process),
            stop: Arc::new(AtomicBool::new(false)),
        };
        Ok(Node { core: Box::new(core), event_loop })
    }

    /// Lets SIGTERM and SIGINT shut the node down, and enables crash reports. Both affect the whole
    /// process.
    pub fn handle_signals(&mut self) -> io::Result<()> {
        let Node { core, event_loop } = self;
        if let Some(process) = event_loop.process.get_mut() {
            process.handle_signals(
                &event_loop.registry,
                PollSource::Signals.token(),
                &core.config,
            )?;
        }
        Ok(())
    }

    /// Returns the addresses that are bound now.
    pub fn addresses(&self) -> ListenAddresses {
        let ports = self.core.ports();
        let bound = || self.event_loop.listeners.all().iter().filter_map(Listener::address);

        ListenAddresses {
            clients: bound().filter(|&address| ports.is_ordinary(address)).collect(),
            sentinel: bound().find(|&address| ports.is_sentinel(address)),
            standalone: bound().find(|&address| ports.is_standalone(address)),
            http: self.event_loop.http.address(),
            bus_port: self.core.cluster.is_some().then_some(ports.bus),
        }
    }
}
