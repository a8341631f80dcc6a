//! Helpers for the black-box tests: a node in this process or as a child process, a client, and
//! waits. The parts that work with any server come from `tests/harness`.

pub mod cluster;
pub mod program;
pub mod replica;
pub mod search;
pub mod tls;
pub mod values;

use std::net::SocketAddr;
use std::path::Path;

pub use harness::resp::{Reply, encode, encode_line, find_field};
pub use harness::wait::{PATIENCE, poll, wait_for, wait_until};
pub use harness::{Client, connect_stream};
use redis_rust::{Config, Handle, Server};

/// A running node. Dropping this value stops the node.
pub struct Node {
    handle: Handle,
}

impl Node {
    /// Starts a node with the default configuration, on a free port of the loopback interface.
    pub fn start() -> Node {
        Node::with(Config::default())
    }

    /// Like `start`, with these directives.
    pub fn configured(directives: &[(&str, &str)]) -> Node {
        Node::with(configure(Config::default(), directives))
    }

    /// Starts a node with this configuration, on a free port of the loopback interface.
    pub fn with(config: Config) -> Node {
        let server = Server::bind(config.port(0).bind(["127.0.0.1"])).expect("a port is free");
        Node { handle: server.spawn() }
    }

    /// The node's address.
    pub fn address(&self) -> SocketAddr {
        self.handle.addresses()[0]
    }

    /// The node's address for HTTP.
    pub fn http_address(&self) -> SocketAddr {
        self.handle.http_address().expect("an address for HTTP")
    }

    /// A new RESP2 connection.
    pub fn connect(&self) -> Client {
        Client::connect(self.address())
    }

    /// Like `connect`, and waits until the node has loaded its files.
    pub fn connect_loaded(&self) -> Client {
        let mut client = self.connect();
        wait_until("the load ends", || field(&mut client, "loading") == "0");
        client
    }

    /// A new RESP3 connection.
    pub fn connect_resp3(&self) -> Client {
        self.connect().resp3()
    }

    /// Stops the node and waits until it has ended.
    pub fn stop(self) {
        self.handle.stop().expect("the node stops without an error");
    }
}

/// Sets directives, in their order.
#[track_caller]
pub fn configure(config: Config, directives: &[(&str, impl AsRef<[u8]>)]) -> Config {
    let set = |config: Config, (name, value): &(&str, _)| config.set(name, value);
    directives.iter().try_fold(config, set).expect("directives")
}

/// The configuration of a node with these directives, and with its files in `dir`.
#[track_caller]
pub fn config_in(dir: &Path, directives: &[(&str, &str)]) -> Config {
    configure(Config::default().dir(dir).expect("a directory"), directives)
}

/// Returns the value of a field of INFO.
#[track_caller]
pub fn field(client: &mut Client, name: &str) -> String {
    client.info("everything", name).expect("a field")
}

/// Like `field`, for a number.
#[track_caller]
pub fn number(client: &mut Client, name: &str) -> u64 {
    field(client, name).parse().expect("a number")
}

/// Waits until no rewrite of the AOF runs or is scheduled.
#[track_caller]
pub fn wait_for_rewrite(client: &mut Client) {
    // A scheduled rewrite may begin between two requests, so one reply must show both fields.
    wait_until("the rewrite ends", || {
        let text = client.run("INFO persistence").text();
        let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        fields.iter().all(|name| find_field(&text, name) == Some("0"))
    });
}
