//! The event loop of a node.
//!
//! A [`Node`] consists of a [`Core`], which holds the data and the state of all subsystems, and an
//! `EventLoop`, which owns the sockets and connects the subsystems to them and to each other. The
//! loop's methods take the core as an argument. This lets a running request hold the core while it
//! lends the loop to a busy script.
//!
//! Code that may run a request or close a client needs the whole loop, so it is a method of
//! `EventLoop`. All other code either belongs to a component with its own state (`Connections`,
//! `Handshakes`, `HttpServer`, `Cron`, `HostProcess`) or receives only the fields that it uses.
//!
//! A request passes through these files:
//!
//! - `turn`: the phases of one event-loop iteration (a *turn* in identifiers). Start reading here.
//!   `subsystems` lists what runs in each phase.
//! - `listeners`, `handshakes` (TLS) and `clients` bind ports, and accept and close connections.
//!   `connections` holds the connection table, and `connection` reads from one socket.
//! - `requests` parses requests, passes them to `dispatch`, and writes the replies, including those
//!   that were held back for the AOF or for replicas.
//! - `tasks` performs the work that a command defers to the loop. `reconfigure` does so for
//!   CONFIG SET.
//!
//! A write command appends to the write log, which is consumed here:
//!
//! - `aof` feeds the log to the AOF.
//! - `replicas` sends the log to replicas, and `primary_link` applies it on a replica.
//!   `replication` performs the actions that the replication subsystem requests.
//! - `durability` fails the held replies whose writes cannot be committed.
//!
//! The remaining files are `start` (creates a node), `users` (loads ACL users at startup), `load`,
//! `snapshot` (RDB saves), `migration`, `cron`, `http`, `process` (system metrics and supervisor
//! notifications) and `shutdown` (including signals and restarts).
//!
//! Two terms recur in these files. A *busy script* is a script that has run for so long that the
//! loop runs from inside it (see `Turn`). A reply is *held* until the writes that it reveals are
//! committed to the AOF and to enough replicas (see `persistence::durability`).

mod aof;
mod clients;
mod connection;
mod connections;
mod cron;
mod durability;
mod handshakes;
mod http;
mod listeners;
mod load;
mod migration;
mod primary_link;
mod process;
mod reconfigure;
mod replicas;
mod replication;
mod requests;
mod shutdown;
mod snapshot;
mod start;
mod subsystems;
mod tasks;
mod turn;
mod users;

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use base::alloc::Account;
use base::io::clock::CycleClock;
use base::io::net::{Event, Listeners, Poll, Registry, Waker};
use base::resp::request::RequestBatch;
use engine::core::{Core, Lifecycle};
use engine::dispatch::Table;
pub use start::{ListenAddresses, NodeThread};

use self::connections::Connections;
use self::cron::Cron;
use self::handshakes::Handshakes;
use self::http::HttpServer;
use self::process::HostProcess;
use crate::bus::Bus;
use crate::process::logging;

/// A node with its event loop.
pub struct Node {
    /// Boxed because it is large. It must not move while the loop runs, because the crash reporter
    /// holds its address.
    pub core: Box<Core>,
    event_loop: EventLoop,
}

/// The sockets and timers of a node. Its methods are spread over the files of this module.
struct EventLoop {
    /// The command table.
    table: &'static Table,
    poll: Poll,
    registry: Registry,
    /// The events that the last poll has returned.
    events: Vec<Event>,
    /// The time at which the poll of the current iteration returned.
    turn_started: CycleClock,
    connections: Connections,
    listeners: Listeners,
    handshakes: Handshakes,
    /// Reusable storage for one client's parsed requests. It is taken out while they run.
    batch: Option<Box<RequestBatch>>,
    /// The number of iterations for which push messages have been delayed.
    pushes_waited: u32,
    /// The cluster bus, or `None` if cluster mode is disabled.
    bus: Option<Box<Bus>>,
    /// The listeners and connections of `http-port`.
    http: HttpServer,
    cron: Cron,
    /// Attributes the allocations of the node's threads to this node.
    memory: Account,
    process: HostProcess,
    /// Other threads use it to wake the loop.
    waker: Waker,
    /// Set when the embedding application's handle asks the node to stop. It also wakes the loop.
    stop: Arc<AtomicBool>,
}

impl Node {
    #[cfg(testing)]
    pub fn core_and_bus(&mut self) -> (&mut Core, &mut Bus) {
        (&mut self.core, self.event_loop.bus.as_mut().expect("a cluster node"))
    }

    /// Runs the event loop until the node shuts down, and returns the exit code.
    pub fn run(&mut self) -> io::Result<i32> {
        let _counted = self.event_loop.memory.register_thread();
        let has_siblings = self.core.config.startup.has_siblings;
        let _prefix = has_siblings.then(|| logging::enter_node(self.core.ports().client));
        let _entered = self.event_loop.process.get().map(|process| process.enter_loop(&self.core));
        self.run_turns().inspect_err(|_| self.remove_unused_nodes_file())
    }

    fn run_turns(&mut self) -> io::Result<i32> {
        self.start()?;
        loop {
            match self.next_wait() {
                ControlFlow::Continue(timeout) => self.turn(timeout)?,
                ControlFlow::Break(code) => return Ok(code),
            }
        }
    }

    /// Starts loading the dataset. Loading continues in the following iterations.
    pub fn start(&mut self) -> io::Result<()> {
        self.event_loop.start(&mut self.core)
    }

    /// Call this between iterations. Returns how long the next one may sleep, or the exit code.
    pub fn next_wait(&mut self) -> ControlFlow<i32, Duration> {
        if let Lifecycle::Exited(code) = *self.core.lifecycle() {
            return ControlFlow::Break(code);
        }
        self.core.stats.note_turn(self.event_loop.turn_started.elapsed_ns());
        ControlFlow::Continue(self.event_loop.timeout(&self.core))
    }

    /// Waits up to `timeout` for events, and runs one iteration.
    pub fn turn(&mut self, timeout: Duration) -> io::Result<()> {
        self.event_loop.turn(&mut self.core, timeout)
    }

    /// Removes a newly created nodes.conf if the node has neither peers nor slots, so that a start
    /// that fails to load the dataset leaves no file behind.
    fn remove_unused_nodes_file(&mut self) {
        if let (Some(bus), Some(cluster)) = (&mut self.event_loop.bus, &self.core.cluster)
            && cluster.nodes().len() == 1
            && cluster.slots().assigned() == 0
        {
            bus.file().remove_if_new();
        }
    }
}
