//! The event loop of a node, with its sockets, data files, signals, cron and helper threads.
//! `dispatch` and the folders below it process the requests.

mod aof;
pub(crate) mod busy;
pub(crate) mod clients;
pub mod connection;
pub(crate) mod cron;
mod durability;
pub(crate) mod handshakes;
pub(crate) mod http;
pub(crate) mod listeners;
pub mod local_cluster;
mod primary_link;
mod process;
mod replicas;
mod replication;
pub(crate) mod requests;
pub mod shutdown;
mod snapshot;
pub mod start;
pub(crate) mod tasks;
pub(crate) mod turn;
pub(crate) mod users;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::io::net::{Event, Listener, Listeners, Poll, Registry, Waker};
use slab::Slab;

use self::connection::Connection;
use self::cron::Cron;
use self::handshakes::Handshakes;
use self::http::Http;
use crate::base::alloc::Account;
use crate::bus::Bus;
use crate::core::Core;
use crate::dispatch::Table;
use crate::io::clock::CycleClock;
use crate::process::Process;
use crate::resp::request::Batch;

pub use local_cluster::Cluster;
pub use start::{Handle, Server};

/// A node: the core and its connections.
pub struct Node {
    /// Boxed, so that it can be taken out for a request that runs a script.
    pub(crate) core: Box<Core>,
    /// An empty core, which replaces `core` while that is taken out. Created for the first script.
    pub(crate) stand_in: Option<Box<Core>>,
    pub(crate) table: &'static Table,
    pub(crate) poll: Poll,
    pub(crate) registry: Registry,
    pub(crate) events: Vec<Event>,
    /// The time at which this turn's poll returned.
    pub(crate) turn_started: CycleClock,
    /// The connections of clients. The index is the client's token.
    pub(crate) connections: Slab<Connection>,
    pub(crate) listeners: Listeners,
    pub(crate) handshakes: Handshakes,
    /// The tokens of clients that the next call of `serve_clients` serves.
    pub(crate) ready: VecDeque<usize>,
    /// The parsed requests of one client. Taken out while they run.
    pub(crate) batch: Option<Box<Batch>>,
    /// Number of turns for which push messages have been delayed.
    pub(crate) pushes_waited: u32,
    /// The cluster bus. `None` without cluster mode.
    pub(crate) bus: Option<Box<Bus>>,
    /// The connections of http-port.
    pub(crate) http: Http,
    pub(crate) cron: Cron,
    /// Counts the memory of the node's threads.
    pub(crate) memory: Account,
    /// `None` for a simulated node.
    pub(crate) process: Option<Process>,
    /// Other threads use it to wake the loop.
    pub(crate) waker: Waker,
    /// Whether the handle has asked the node to stop. The handle also wakes the loop.
    pub(crate) stop: Arc<AtomicBool>,
}

impl Node {
    fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.all().iter().filter_map(Listener::address).collect()
    }
}
