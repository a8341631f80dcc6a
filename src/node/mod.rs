//! The event loop of a node, with its sockets, data files, signals, cron and helper threads.
//! `dispatch` and the folders below it process the requests.

mod allowance;
mod aof;
mod aof_closing;
mod aof_files;
mod aof_loading;
mod aof_rewrite;
mod aof_unsynced;
mod aof_writer;
mod applying;
mod banner;
mod bus;
mod bus_link;
mod busy;
mod certificates;
pub mod checks;
mod clients;
pub mod connection;
pub mod crash;
mod cron;
mod dial;
mod disk;
mod ending;
mod failover;
mod files;
mod handshakes;
mod held;
mod helper;
mod http;
mod incoming;
mod joining;
mod listeners;
mod loading;
pub mod local_cluster;
pub mod logging;
mod lost;
mod names;
mod nodes_file;
pub mod process;
mod replicas;
mod requests;
mod restart;
mod saving;
mod server;
mod signals;
mod snapshot_file;
mod socket;
mod socket_memory;
mod space;
mod spool;
mod system;
mod tasks;
#[cfg(test)]
mod tests;
mod threads;
pub mod title;
mod tls;
mod tokens;
mod transfer;
mod tuning;
mod turn;
mod upstream;
mod users;
mod writeback;
mod yielding;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mio::{Events, Poll, Waker};
use slab::Slab;

use self::aof::Aof;
use self::aof_loading::AofLoading;
use self::aof_rewrite::Rewriter;
use self::bus::Bus;
use self::certificates::Certificates;
use self::connection::Connection;
use self::cron::Cron;
use self::handshakes::Handshakes;
use self::held::Held;
use self::helper::Helper;
use self::http::Http;
use self::listeners::Listener;
use self::loading::Loading;
use self::replicas::Feeds;
use self::saving::Saver;
use self::signals::Signals;
use self::turn::Phase;
use self::upstream::UpstreamLink;
use crate::base::alloc::Account;
use crate::base::clock::CycleClock;
use crate::core::Core;
use crate::dispatch::Table;
use crate::resp::request::Batch;

pub use local_cluster::Cluster;
pub use server::{Handle, Server};

/// A node: the core and its connections.
pub struct Node {
    /// Boxed, so that it can be taken out for a request that runs a script.
    core: Box<Core>,
    /// An empty core, which replaces `core` while that is taken out. Created for the first script.
    stand_in: Option<Box<Core>>,
    table: &'static Table,
    poll: Poll,
    events: Events,
    /// The time at which this turn's poll returned.
    turn_started: CycleClock,
    /// The connections of clients. The index is the client's token.
    connections: Slab<Connection>,
    draining: socket_memory::Draining,
    listeners: Vec<Listener>,
    /// Listeners that may have more connections to accept.
    accepting: Vec<usize>,
    certificates: Certificates,
    handshakes: Handshakes,
    /// The tokens of clients that the next call of `serve_clients` serves.
    ready: VecDeque<usize>,
    /// The parsed requests of one client. Taken out while they run.
    batch: Option<Box<Batch>>,
    /// Number of turns for which push messages have been delayed.
    pushes_waited: u32,
    /// The cluster bus. `None` without cluster mode.
    bus: Option<Box<Bus>>,
    /// The link to the primary. Only a replica has it.
    upstream: Option<Box<UpstreamLink>>,
    /// The connections of http-port.
    http: Http,
    cron: Cron,
    /// The snapshot that is being saved.
    saver: Saver,
    /// The state for sending data to replicas.
    feeds: Feeds,
    /// Replies that wait until their changes are safe.
    held: Held,
    /// The snapshot that is being loaded.
    loading: Option<Box<Loading>>,
    /// The append-only file that is being loaded.
    aof_loading: Option<Box<AofLoading>>,
    /// The append-only file that is being written.
    aof: Option<Box<Aof>>,
    aof_closing: aof_closing::Closing,
    rewriter: Rewriter,
    helper: Helper,
    /// The sockets that have grown in the kernel since the last sample of the system.
    unsampled_sockets: u32,
    /// Counts the memory of the node's threads.
    memory: Account,
    signals: Option<Signals>,
    /// Other threads use it to wake the loop.
    waker: Arc<Waker>,
    /// Whether the handle has asked the node to stop. The handle also wakes the loop.
    stop: Arc<AtomicBool>,
    phase: Phase,
}

impl Node {
    fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(Listener::address).collect()
    }
}
