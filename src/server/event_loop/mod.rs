//! A `Node` is a [`Core`] and an `EventLoop`. The core has the subjects and the data. The event
//! loop has the sockets, and connects the subjects with them and with each other. Its methods take
//! the core as an argument. So a request can have the core, and give the loop to a busy script.
//!
//! Code that may run a request or close a client needs the whole loop, and is a method of
//! `EventLoop`. The other code belongs to a part that owns its state (`Connections`, `Handshakes`,
//! `Http`, `Cron`, `HostProcess`), or gets only the fields that it uses.
//!
//! A request goes through these files:
//!
//! - `turn`: the steps of one turn of the loop, in their order. Begin here.
//! - `listeners`, `handshakes` (TLS) and `clients` bind, accept and close. `connections` has the
//!   table of connections, and `connection` reads from one.
//! - `requests` parses requests, gives them to `dispatch`, and writes the replies, including those
//!   that have waited for the append-only file or for replicas.
//! - `tasks` does what a command has left to the loop. `reconfigure` is the task of CONFIG SET.
//!
//! A write then is in the log, and goes on from there:
//!
//! - `aof` gives the log to the append-only file.
//! - `replicas` sends the log, and `primary_link` runs it on the replica. `replication` performs
//!   the actions of that subject.
//! - `durability` refuses the held replies whose writes cannot be committed.
//!
//! The other files are `start` (creates a node), `users` (the users at the start), `load`,
//! `snapshot` (saves), `migration`, `cron`, `http`, `process` (samples, the supervisor) and
//! `shutdown` (also signals and restarts).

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
use base::resp::request::Batch;
use node::core::{Core, Lifecycle};
use node::dispatch::Table;
pub use start::{Addresses, StopSignal};

use self::connections::Connections;
use self::cron::Cron;
use self::handshakes::Handshakes;
use self::http::Http;
use self::process::HostProcess;
use crate::bus::Bus;

/// A node with its event loop.
pub struct Node {
    /// Boxed, because it is large. It must not move while the loop runs: the crash report has its
    /// address.
    pub core: Box<Core>,
    event_loop: EventLoop,
}

struct EventLoop {
    table: &'static Table,
    poll: Poll,
    registry: Registry,
    events: Vec<Event>,
    /// The time at which this turn's poll returned.
    turn_started: CycleClock,
    connections: Connections,
    listeners: Listeners,
    handshakes: Handshakes,
    /// The parsed requests of one client. Taken out while they run.
    batch: Option<Box<Batch>>,
    /// Number of turns for which push messages have been delayed.
    pushes_waited: u32,
    /// The cluster bus. `None` without cluster mode.
    bus: Option<Box<Bus>>,
    /// The connections of http-port.
    http: Http,
    cron: Cron,
    /// Counts the memory of the node's threads.
    memory: Account,
    process: HostProcess,
    /// Other threads use it to wake the loop.
    waker: Waker,
    /// Whether the handle has asked the node to stop. The handle also wakes the loop.
    stop: Arc<AtomicBool>,
}

impl Node {
    #[cfg(any(test, feature = "testing"))]
    pub fn core_and_bus(&mut self) -> (&mut Core, &mut Bus) {
        (&mut self.core, self.event_loop.bus.as_mut().expect("a cluster node"))
    }

    /// Runs the event loop until the node ends, and returns the exit code.
    pub fn run(&mut self) -> io::Result<i32> {
        let _counted = self.event_loop.memory.register_thread();
        let _entered = self.event_loop.process.get().map(|it| it.enter_loop(&self.core));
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

    /// Begins to load the data. Turns follow.
    pub fn start(&mut self) -> io::Result<()> {
        self.event_loop.start(&mut self.core)
    }

    /// Call this between two turns. Returns how long the next turn may wait, or the exit code.
    pub fn next_wait(&mut self) -> ControlFlow<i32, Duration> {
        if let Lifecycle::Exited(code) = self.core.lifecycle {
            return ControlFlow::Break(code);
        }
        self.core.stats.note_turn(self.event_loop.turn_started.elapsed_ns());
        ControlFlow::Continue(self.event_loop.timeout(&self.core))
    }

    /// Waits for events for at most `timeout`, and runs one turn.
    pub fn turn(&mut self, timeout: Duration) -> io::Result<()> {
        self.event_loop.turn(&mut self.core, timeout)
    }

    /// Removes a new nodes.conf of a node that has neither peers nor slots. So a start that fails
    /// to load the data leaves no file.
    fn remove_unused_nodes_file(&mut self) {
        if let (Some(bus), Some(cluster)) = (&mut self.event_loop.bus, &self.core.cluster)
            && cluster.nodes().len() == 1
            && cluster.slots().assigned() == 0
        {
            bus.file().remove_if_new();
        }
    }
}
