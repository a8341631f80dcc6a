//! An embedded node: bind it, then run it on this thread or on another one.

use std::io;
use std::net::SocketAddr;

use server::{ListenAddresses, Node, NodeThread};

use super::Config;

/// A node that is bound to its addresses but is not serving clients yet.
pub struct Server {
    pub(crate) node: Node,
}

impl Server {
    /// Creates a node and binds all its addresses. Returns an error if the configuration is invalid
    /// or if a mandatory address cannot be bound.
    pub fn bind(config: Config) -> io::Result<Self> {
        Ok(Server { node: Node::bind(config.0)? })
    }

    /// Makes SIGTERM and SIGINT shut the node down, and enables crash reports, as in the binary.
    /// Both affect the whole process, which is why they are opt-in.
    pub fn handle_signals(mut self) -> io::Result<Self> {
        self.node.handle_signals()?;
        Ok(self)
    }

    /// The bound client addresses, excluding those of `sentinel-port` and `standalone-port`.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.node.addresses().clients
    }

    /// The first TCP address of `sentinel-port`, or else of `sentinel-tls-port`.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        self.node.addresses().sentinel
    }

    /// The first TCP address of `standalone-port`, or else of `standalone-tls-port`.
    pub fn standalone_address(&self) -> Option<SocketAddr> {
        self.node.addresses().standalone
    }

    /// The port of the cluster bus. `None` without cluster mode.
    pub fn bus_port(&self) -> Option<u16> {
        self.node.addresses().bus_port
    }

    /// The first TCP address for HTTP. `None` unless `http-port` is set.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.node.addresses().http
    }

    /// Serves clients on this thread until a signal or SHUTDOWN. Returns the exit code.
    pub fn run(mut self) -> io::Result<i32> {
        self.node.run()
    }

    /// Like [`Server::run`], for a process that exits afterwards. It leaks the keys, because
    /// freeing them would delay the exit.
    pub(crate) fn run_to_exit(mut self) -> io::Result<i32> {
        let result = self.node.run();
        self.node.core.keyspace.bulk().leak_all();
        result
    }

    /// Serves clients on a new thread.
    ///
    /// # Panics
    ///
    /// Like [`std::thread::spawn`], if the system cannot start a thread.
    pub fn spawn(self) -> Handle {
        let addresses = self.node.addresses();
        let thread = NodeThread::spawn(self.node).expect("the system starts a thread");

        Handle { addresses, thread }
    }
}

/// A running node. It stops when this value is dropped.
pub struct Handle {
    addresses: ListenAddresses,
    pub(super) thread: NodeThread,
}

impl Handle {
    /// The bound client addresses.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses.clients
    }

    /// The first TCP address of `sentinel-port`, or else of `sentinel-tls-port`.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        self.addresses.sentinel
    }

    /// The first TCP address of `standalone-port`, or else of `standalone-tls-port`.
    pub fn standalone_address(&self) -> Option<SocketAddr> {
        self.addresses.standalone
    }

    /// The port of the cluster bus. `None` without cluster mode.
    pub fn bus_port(&self) -> Option<u16> {
        self.addresses.bus_port
    }

    /// The first TCP address for HTTP. `None` unless `http-port` is set.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.addresses.http
    }

    /// Stops the node, waits for its thread to finish and returns the exit code.
    pub fn stop(mut self) -> io::Result<i32> {
        self.thread.stop()
    }
}
