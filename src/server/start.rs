//! The public interface of a node: bind it, then run it on this thread or another one.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use slab::Slab;

use super::cron::Cron;
use super::handshakes::Handshakes;
use super::http::Http;
use super::{EventLoop, Node, listeners, users};
use crate::base::alloc::Account;
use crate::base::hash;
use crate::bus::SavedState;
use crate::config::Config;
use crate::core::{Core, Now};
use crate::dispatch::sharing::apply;
use crate::io::net::{Connector, Listener, Listeners, Poll, Source, Waker};
use crate::io::reclaimer::Reclaimer;
use crate::io::{clock, worker};
use crate::process::Process;

/// A node that is bound to its addresses and does not serve clients yet.
pub struct Server {
    pub(crate) node: Node,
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
/// cluster. So clients see the right role while the data is loading.
fn begin_role(core: &mut Core) {
    let follows = match &core.cluster {
        Some(cluster) => cluster.me().is_replica() || cluster.role.is_recovering(),
        None => core.config.replicaof.is_some(),
    };
    if follows {
        core.replication.start_as_replica();
        core.apply_role();
    }
}

impl Server {
    /// Creates a node and binds all its addresses. Returns an error if the configuration is invalid
    /// or if a mandatory address cannot be bound.
    pub fn bind(config: Config) -> io::Result<Self> {
        Server::create(config, |config| Process::open(config).map(Some))
    }

    /// Like [`Server::bind`]. `open_process` gets the checked configuration, and returns `None` for
    /// a simulated node.
    pub(crate) fn create(
        mut config: Config,
        open_process: fn(&mut Config) -> io::Result<Option<Process>>,
    ) -> io::Result<Self> {
        let memory = Account::open();
        let _counted = memory.register_thread();
        config.validate().map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
        if !hash::choose_seed(config.hash_seed.as_deref()) {
            return Err(io::Error::other("hash-seed: this process already uses another seed"));
        }
        let process = open_process(&mut config)?;
        let (poll, registry, waker) = Poll::open(Source::Waker.token())?;
        let table = crate::commands::table(&config)?;
        let now = Now::read();
        let mut config = with_defaults(config);
        let saved = config.has_bus().then(|| SavedState::load(&config)).transpose()?;
        let items = saved.as_ref().map(|saved| &saved.items);
        items.iter().for_each(|items| apply::directives_at_start(items, &mut config));
        let mut bound = listeners::bind_all(&config)?;
        if bound.is_empty() {
            return Err(io::Error::other("Configured to not listen anywhere, exiting."));
        }
        let http = Http::listen(listeners::bind_http(&config)?, &registry)?;
        let mut core = Core::new(config, table.full_names(), now);
        users::create(&mut core, table, items)?;
        core.identity.executable = process.as_ref().map(Process::executable).unwrap_or_default();
        core.connector = Connector::new(registry.clone(), waker.clone());
        bound.append(&mut listeners::bind_special(&mut core)?);
        listeners::publish(&bound, &mut core);
        let listeners = Listeners::new(bound, &registry, Source::Listener)?;
        let join = |saved: SavedState| {
            let bound = listeners::bind_bus(&core.config, core.ports)?;
            saved.join(&mut core, bound, &registry)
        };
        let bus = saved.map(join).transpose()?;
        core.certificates.configure(&core.config.tls_settings()).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("Failed to configure TLS: {error}"))
        })?;
        begin_role(&mut core);
        core.snapshots.set_waker(waker.clone());
        core.reclaimer = Reclaimer::start(core.config.bio_cpulist.clone())?;
        let event_loop = EventLoop {
            cron: Cron::new(&core),
            table,
            poll,
            registry,
            events: Vec::new(),
            turn_started: clock::CycleClock::now(),
            connections: Slab::new(),
            listeners,
            handshakes: Handshakes::default(),
            ready: VecDeque::new(),
            batch: None,
            pushes_waited: 0,
            bus,
            http,
            memory,
            waker,
            process,
            stop: Arc::new(AtomicBool::new(false)),
        };
        Ok(Server { node: Node { core: Box::new(core), event_loop } })
    }

    /// Lets SIGTERM and SIGINT shut the node down, as in the program. Also enables crash reports.
    /// Both affect the whole process, so an embedding program must ask for them.
    pub fn handle_signals(mut self) -> io::Result<Self> {
        let Node { core, event_loop } = &mut self.node;
        if let Some(process) = &mut event_loop.process {
            process.handle_signals(&event_loop.registry, Source::Signals.token(), &core.config)?;
        }
        Ok(self)
    }

    /// The TCP addresses that are bound, without those of `sentinel-port` and `standalone-port`.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.bound().filter(|&address| self.node.core.ports.is_ordinary(address)).collect()
    }

    /// The first TCP address of `sentinel-port`, or else of `sentinel-tls-port`.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        self.bound().find(|&address| self.node.core.ports.is_sentinel(address))
    }

    /// The first TCP address of `standalone-port`, or else of `standalone-tls-port`.
    pub fn standalone_address(&self) -> Option<SocketAddr> {
        self.bound().find(|&address| self.node.core.ports.is_standalone(address))
    }

    fn bound(&self) -> impl Iterator<Item = SocketAddr> {
        self.node.event_loop.listeners.all().iter().filter_map(Listener::address)
    }

    /// The port of the cluster bus. `None` without cluster mode.
    pub fn bus_port(&self) -> Option<u16> {
        self.node.core.cluster.is_some().then_some(self.node.core.ports.bus)
    }

    /// The first TCP address for HTTP. None without `http-port`.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.node.event_loop.http.address()
    }

    /// Serves clients on this thread until a signal or SHUTDOWN. Returns the exit code.
    pub fn run(mut self) -> io::Result<i32> {
        self.node.run()
    }

    /// Like [`Server::run`], for a process that ends afterwards. To save time, the keys are not
    /// freed.
    pub(crate) fn run_to_exit(mut self) -> io::Result<i32> {
        let ended = self.node.run();
        self.node.core.keyspace.leak_all();
        ended
    }

    /// Serves clients on a new thread.
    ///
    /// # Panics
    ///
    /// Like [`std::thread::spawn`], if the system cannot start a thread.
    pub fn spawn(self) -> Handle {
        let (addresses, sentinel_address) = (self.addresses(), self.sentinel_address());
        let (bus_port, http_address) = (self.bus_port(), self.http_address());
        let standalone_address = self.standalone_address();
        let stop = self.node.event_loop.stop.clone();
        let waker = self.node.event_loop.waker.clone();
        let thread = worker::spawn_loop(move || self.run()).expect("the system starts a thread");
        Handle {
            addresses,
            sentinel_address,
            standalone_address,
            bus_port,
            http_address,
            stop,
            waker,
            thread: Some(thread),
        }
    }
}

/// A running node. It stops when this value is dropped.
pub struct Handle {
    addresses: Vec<SocketAddr>,
    sentinel_address: Option<SocketAddr>,
    standalone_address: Option<SocketAddr>,
    bus_port: Option<u16>,
    http_address: Option<SocketAddr>,
    stop: Arc<AtomicBool>,
    waker: Waker,
    thread: Option<JoinHandle<io::Result<i32>>>,
}

impl Handle {
    /// The TCP addresses that are bound.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The first TCP address of `sentinel-port`, or else of `sentinel-tls-port`.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        self.sentinel_address
    }

    /// The first TCP address of `standalone-port`, or else of `standalone-tls-port`.
    pub fn standalone_address(&self) -> Option<SocketAddr> {
        self.standalone_address
    }

    /// The port of the cluster bus. `None` without cluster mode.
    pub fn bus_port(&self) -> Option<u16> {
        self.bus_port
    }

    /// The first TCP address for HTTP. None without `http-port`.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Stops the node, waits for its end and returns the exit code.
    pub fn stop(mut self) -> io::Result<i32> {
        self.end()
    }

    fn end(&mut self) -> io::Result<i32> {
        let Some(thread) = self.thread.take() else { return Ok(0) };
        self.stop.store(true, Ordering::Release);
        self.waker.wake();
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the node's thread panicked")))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _ = self.end();
    }
}
