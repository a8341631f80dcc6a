//! A whole cluster inside one process, for the tests of a program and for `--local-cluster`.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::TempDir;

use super::{Handle, Server};
use crate::base::limits::SLOTS;
use crate::cluster::Address;
use crate::cluster::found::Founder;
use crate::config::{Config, LogLevel};
use crate::io::clock;
use crate::io::net::{Connector, Destination};
use crate::resp::Outgoing;

/// The longest time to wait for a node after its start.
const PATIENCE: Duration = Duration::from_secs(10);

/// A cluster of embedded nodes on free ports. When it is dropped, its nodes stop and their files
/// are deleted.
///
/// ```
/// let cluster = redis_rust::Cluster::start(3)?;
/// println!("connect a cluster client to one of {:?}", cluster.urls());
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct Cluster {
    nodes: Vec<Handle>,
    /// Dropped after the nodes.
    _directories: Vec<TempDir>,
}

impl Cluster {
    /// Starts a cluster with this number of primaries. They share the slots equally, and accept
    /// commands when this function returns.
    pub fn start(primaries: usize) -> io::Result<Cluster> {
        Cluster::with(primaries, 0, &Config::default())
    }

    /// Like [`Cluster::start`], with this number of replicas for each primary, and with further
    /// settings for every node. All replicas are in sync when this function returns. Snapshots are
    /// always off.
    pub fn with(primaries: usize, replicas: usize, config: &Config) -> io::Result<Cluster> {
        Cluster::of(primaries, replicas, |_| config.clone().port(0))
    }

    /// `config_of` returns the settings of a node. Its argument is an index of [`Cluster::nodes`].
    fn of(
        primaries: usize,
        replicas: usize,
        config_of: impl Fn(usize) -> Config,
    ) -> io::Result<Cluster> {
        let count = primaries.saturating_mul(replicas.saturating_add(1));
        if !(1..=SLOTS).contains(&count) {
            let words = "a cluster must have between 1 and 16384 nodes";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, words));
        }
        let directories: Vec<TempDir> =
            (0..count).map(|_| tempfile::tempdir()).collect::<Result<_, _>>()?;
        let requirepass = config_of(0).requirepass;
        let password = requirepass.plain();
        let bind = |(index, directory): (usize, &TempDir)| {
            let mut config = config_of(index);
            // All nodes have the same password. The replicas use it to log in.
            if config.masterauth.is_none() {
                config.masterauth = password.map(<[u8]>::to_vec);
            }
            let config = config.cluster(directory.path());
            let config = config.and_then(|config| config.set("save", ""));
            let config = config.and_then(|config| config.set("repl-diskless-sync-delay", "0"));
            Server::bind(config.map_err(io::Error::other)?)
        };
        let mut servers: Vec<Server> =
            directories.iter().enumerate().map(bind).collect::<Result<_, _>>()?;
        let founders: Vec<Founder> = servers
            .iter()
            .enumerate()
            .filter_map(|(index, server)| founder(server, index, primaries))
            .collect();
        for server in &mut servers {
            let now_ms = clock::unix_ms();
            if let Some(cluster) = server.node.core.cluster.as_deref_mut() {
                cluster.found(&founders, now_ms);
            }
        }
        let nodes: Vec<Handle> = servers.into_iter().map(Server::spawn).collect();
        for (index, node) in nodes.iter().enumerate() {
            let mut probe = Probe::connect(node.addresses()[0], password)?;
            // Messages and failure detection need links between all nodes.
            probe.wait_for(&[b"CLUSTER", b"NODES"], " connected", count)?;
            if index >= primaries {
                probe.wait_for(&[b"INFO", b"replication"], "master_link_status:up", 1)?;
            }
        }
        Ok(Cluster { nodes, _directories: directories })
    }

    /// The nodes: first all primaries, then their replicas.
    pub fn nodes(&self) -> &[Handle] {
        &self.nodes
    }

    /// The addresses of all nodes, as client libraries expect them: `redis://127.0.0.1:7000`.
    pub fn urls(&self) -> Vec<String> {
        let addresses = self.nodes.iter().filter_map(|node| node.addresses().first());
        addresses.map(|address| format!("redis://{address}")).collect()
    }
}

/// The settings of `--local-cluster` before the user's directives.
pub fn defaults() -> Config {
    let config = Config::default().bind(["127.0.0.1"]).port(7000).http_port(8080);
    // With six nodes, the usual messages would hide the instructions.
    Config { loglevel: LogLevel::Warning, ..config }
}

/// `--local-cluster`: runs three primaries with one replica each, until SIGINT, SIGTERM or SIGHUP.
/// The nodes use consecutive ports from `config.port` on, and the first node serves the page. If
/// one of these ports is taken, all nodes use free ports. Prints the addresses to standard output.
pub fn run(config: &Config) -> io::Result<()> {
    const PRIMARIES: usize = 3;
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let start = |first_port: u16, http_port: u16| {
        Cluster::of(PRIMARIES, 1, |index| {
            let port = first_port.checked_add(index as u16).filter(|_| first_port != 0);
            let mut config = config.clone().port(port.unwrap_or(0)).http_port(http_port);
            if index > 0 {
                (config.http_port, config.startup.any_http_port) = (0, false);
            }
            config
        })
    };
    let cluster = start(config.port, config.http_port).or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => start(0, 0),
        _ => Err(error),
    })?;
    io::stdout().write_all(instructions(cluster.nodes().split_at(PRIMARIES)).as_bytes())?;
    signals.forever().next();
    Ok(())
}

fn instructions((primaries, replicas): (&[Handle], &[Handle])) -> String {
    let ports = |nodes: &[Handle]| {
        let ports = nodes.iter().map(|node| node.addresses()[0].port().to_string());
        ports.collect::<Vec<_>>().join(", ")
    };
    let first = primaries[0].addresses()[0];
    let host = if first.ip() == Ipv4Addr::LOCALHOST {
        String::new()
    } else {
        format!(" -h {}", first.ip())
    };
    let page = primaries[0].http_address().map(|address| format!("  Watch:    http://{address}\n"));
    format!(
        "A cluster is running: primaries on ports {}, and their replicas on {}.\n\n  \
         Connect:  redis-cli -c{host} -p {}\n{}\n\
         Ctrl-C ends the cluster and deletes its data.\n",
        ports(primaries),
        ports(replicas),
        first.port(),
        page.unwrap_or_default(),
    )
}

/// The entry of a node in the list that all nodes get. `primaries` is the number of primaries.
fn founder(server: &Server, index: usize, primaries: usize) -> Option<Founder> {
    let me = server.node.core.cluster.as_deref()?.me();
    let first = server.addresses().into_iter().next()?;
    let ip = if first.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { first.ip() };
    let address = Address { ip: ip.to_string().into(), ..me.address.clone() };
    let replica_of = (index >= primaries).then_some(index % primaries);
    let slots = match replica_of {
        Some(_) => 0..0,
        None => (index * SLOTS / primaries) as u16..((index + 1) * SLOTS / primaries) as u16,
    };
    Some(Founder { id: me.id, shard: me.shard, address, slots, replica_of })
}

/// A client that waits for the state of a node.
struct Probe(Outgoing);

impl Probe {
    fn connect(address: SocketAddr, password: Option<&[u8]>) -> io::Result<Probe> {
        let (host, port) = (address.ip().to_string().into(), address.port());
        let destination = Destination { host, port, ..Destination::default() };
        let mut probe = Probe(Outgoing::new(Connector::default().connect(destination, None)));
        if let Some(password) = password {
            probe.ask(&[b"AUTH", password], |replies| Ok(replies.next_line()?.map(drop)))?;
        }
        Ok(probe)
    }

    /// Repeats a request until its reply has `count` occurrences of `words`.
    fn wait_for(&mut self, request: &[&[u8]], words: &str, count: usize) -> io::Result<()> {
        let started = clock::instant();
        let count_in = |text: &[u8]| memchr::memmem::find_iter(text, words).count();
        while clock::instant() - started < PATIENCE {
            if self.ask(request, |replies| Ok(replies.next_bulk()?.map(count_in)))? == count {
                return Ok(());
            }
            clock::sleep(Duration::from_millis(2));
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "the nodes do not reach each other"))
    }

    /// Sends a request, and blocks until `take` finds its reply.
    fn ask<T>(
        &mut self,
        request: &[&[u8]],
        take: impl Fn(&mut Outgoing) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        self.0.request(request);
        let started = clock::instant();
        while let Some(time_left) = PATIENCE.checked_sub(clock::instant() - started) {
            if self.0.poll()?.is_none() {
                self.0.wait(time_left)?;
            } else if let Some(reply) = take(&mut self.0)? {
                return Ok(reply);
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}
