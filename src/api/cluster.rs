//! A whole cluster inside one process, for the tests of a program and for `--local-cluster`.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use base::io::clock;
use base::io::net::{Connector, Destination};
use base::limits::FOUNDERS_MAX;
use base::resp::Outgoing;
use base::rng;
use node::config::{Config, LogLevel, Seed};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::TempDir;

use super::{Handle, Server};

/// The longest time to wait for a reply.
const PATIENCE: Duration = Duration::from_secs(10);
/// The longest time to wait for the cluster. It includes a failover with the usual node timeout.
const SETTLE_PATIENCE: Duration = Duration::from_secs(120);

/// A cluster of embedded nodes on free ports. It forms, grows and heals by itself, like any cluster
/// with `cluster-seeds`. When it is dropped, its nodes stop and their files are deleted.
///
/// ```
/// let cluster = redis_rust::Cluster::start(3)?;
/// println!("connect a cluster client to one of {:?}", cluster.urls());
/// println!("or any other client to one of {:?}", cluster.standalone_urls());
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct Cluster {
    nodes: Vec<Handle>,
    /// The settings of nodes that are added.
    config: Config,
    /// Closes the bus of nodes that have a password.
    secret: String,
    /// Dropped after the nodes.
    directories: Vec<TempDir>,
}

impl Cluster {
    /// Starts a cluster with this number of primaries. They share the slots equally, and accept
    /// commands when this function returns.
    pub fn start(primaries: usize) -> io::Result<Cluster> {
        Cluster::with(primaries, 0, &super::Config::default())
    }

    /// Like [`Cluster::start`], with this number of replicas for each primary, and with further
    /// settings for every node. All replicas are in sync when this function returns. Snapshots are
    /// always off.
    pub fn with(primaries: usize, replicas: usize, config: &super::Config) -> io::Result<Cluster> {
        Cluster::of(primaries, replicas, |_| config.0.clone().port(0).standalone_port(0))
    }

    /// `config_of` returns the settings of a node. Its argument is an index of [`Cluster::nodes`].
    fn of(
        primaries: usize,
        replicas: usize,
        config_of: impl Fn(usize) -> Config,
    ) -> io::Result<Cluster> {
        let count = primaries.saturating_mul(replicas.saturating_add(1));
        if !(1..=FOUNDERS_MAX as usize).contains(&count) {
            let words = format!("a cluster must have between 1 and {FOUNDERS_MAX} nodes");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, words));
        }
        let config_of =
            |index| Config { cluster_replicas_per_shard: replicas as u32, ..config_of(index) };
        let mut cluster = Cluster {
            nodes: Vec::new(),
            config: config_of(count).port(0).standalone_port(0),
            secret: rng::secret_digits(64),
            directories: Vec::new(),
        };
        cluster.launch((0..count).map(config_of))?;
        cluster.wait_for_all(is_connected)?;
        let mut places = Vec::with_capacity(count);
        for node in std::mem::take(&mut cluster.nodes) {
            let table = cluster.probe(&node)?.text(&[b"CLUSTER", b"NODES"])?;
            places.push((place(&table), node));
        }
        places.sort_by_key(|&(place, _)| place);
        cluster.nodes = places.into_iter().map(|(_, node)| node).collect();
        Ok(cluster)
    }

    /// Starts nodes whose seeds are all nodes.
    fn launch(&mut self, configs: impl Iterator<Item = Config>) -> io::Result<()> {
        let mut servers = Vec::new();
        for mut config in configs {
            // All nodes have the same password. The replicas use it to log in.
            if config.masterauth.is_none() {
                config.masterauth = config.requirepass.plain().map(<[u8]>::to_vec);
            }
            let has_users = !config.startup.users.is_empty() || !config.aclfile.is_empty();
            if has_users || config.requirepass.plain().is_some() {
                config.cluster_secret.get_or_insert_with(|| self.secret.clone().into());
            }
            // A test may set a password later.
            config.cluster_allow_open_bus = true;
            let directory = tempfile::tempdir()?;
            let config = config.cluster(directory.path());
            let config = config.and_then(|config| config.set("save", ""));
            self.directories.push(directory);
            servers.push(Server::bind(super::Config(config.map_err(io::Error::other)?))?);
        }
        let running = self.nodes.iter().map(|node| seed(node.addresses(), node.bus_port()));
        let new = servers.iter().map(|server| seed(&server.addresses(), server.bus_port()));
        let seeds: Vec<Seed> = running.chain(new).flatten().collect();
        let founders = if self.nodes.is_empty() { servers.len() as u32 } else { 0 };
        for mut server in servers {
            let config = &mut server.node.core.config;
            (config.cluster_seeds, config.cluster_bootstrap_nodes) = (seeds.clone(), founders);
            server.node.core.configure_cluster();
            self.nodes.push(server.spawn());
        }
        Ok(())
    }

    /// The running nodes. At the start, all primaries come first, and then their replicas.
    pub fn nodes(&self) -> &[Handle] {
        &self.nodes
    }

    /// Starts further nodes, and [settles](Cluster::settle). A node becomes a replica where one is
    /// missing. Enough spare nodes become a new shard, which gets its share of the keys.
    pub fn add(&mut self, count: usize) -> io::Result<()> {
        let config = self.config.clone();
        self.launch(std::iter::repeat_n(config, count))?;
        self.settle()
    }

    /// Ends the node at an index of [`Cluster::nodes`] as in a crash. A replica takes over after
    /// `cluster-node-timeout`.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn kill(&mut self, index: usize) -> io::Result<()> {
        self.nodes.remove(index).stop().map(drop)
    }

    /// Lets the node at an index of [`Cluster::nodes`] leave, so that no key is lost. Then stops
    /// it, and [settles](Cluster::settle). Fails if CLUSTER LEAVE refuses.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn remove(&mut self, index: usize) -> io::Result<()> {
        let mut probe = self.probe(&self.nodes[index])?;
        probe.order(&[b"CLUSTER", b"LEAVE"])?;
        wait_until(|| Ok(probe.text(&[b"CLUSTER", b"INFO"])?.contains("autopilot_state:left")))?;
        self.kill(index)?;
        self.settle()
    }

    /// Waits until all slots are served, all replicas are in sync, the cluster knows which nodes
    /// have ended, and it has nothing left to do. Fails with `TimedOut` after two minutes.
    pub fn settle(&self) -> io::Result<()> {
        self.wait_for_all(is_connected)?;
        self.wait_for_all(|probe, _| {
            Ok(probe.text(&[b"CLUSTER", b"INFO"])?.contains("autopilot_state:idle"))
        })?;
        self.wait_for_all(is_connected)
    }

    /// Waits until `is_met` accepts each node. Its second argument is the number of nodes.
    fn wait_for_all(
        &self,
        is_met: impl Fn(&mut Probe, usize) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.nodes.iter().try_for_each(|node| {
            let mut probe = self.probe(node)?;
            wait_until(|| is_met(&mut probe, self.nodes.len()))
        })
    }

    fn probe(&self, node: &Handle) -> io::Result<Probe> {
        Probe::connect(node.addresses()[0], self.config.requirepass.plain())
    }

    /// The addresses of all nodes, as client libraries expect them: `redis://127.0.0.1:7000`.
    pub fn urls(&self) -> Vec<String> {
        let addresses = self.nodes.iter().filter_map(|node| node.addresses().first());
        addresses.map(|address| format!("redis://{address}")).collect()
    }

    /// The addresses of the standalone ports of all nodes. At each of them, the whole cluster looks
    /// like one server, for clients that know no cluster.
    pub fn standalone_urls(&self) -> Vec<String> {
        let addresses = self.nodes.iter().filter_map(Handle::standalone_address);
        addresses.map(|address| format!("redis://{address}")).collect()
    }
}

/// The settings of `--local-cluster` before the user's directives.
pub fn defaults() -> Config {
    let config =
        Config::default().bind(["127.0.0.1"]).port(7000).http_port(8080).standalone_port(6380);
    // With six nodes, the usual messages would hide the instructions.
    Config { loglevel: LogLevel::Warning, ..config }
}

/// `--local-cluster`: runs three primaries with one replica each, until SIGINT, SIGTERM or SIGHUP.
/// The nodes use consecutive ports from `port` and `cluster-port` on. The first node serves the
/// page and the standalone port. If one of these ports is taken, all nodes use free ports.
/// Prints the addresses to standard output.
pub fn run(config: &Config) -> io::Result<()> {
    const PRIMARIES: usize = 3;
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    server::process::Signals::unblock()?;
    let start = |[first_port, first_bus_port, http_port, standalone_port]: [u16; 4]| {
        Cluster::of(PRIMARIES, 1, |index| {
            let nth = |first: u16| match first {
                0 => 0,
                _ => first.checked_add(index as u16).unwrap_or(0),
            };
            let mut config = config.clone().port(nth(first_port)).http_port(http_port);
            config = config.standalone_port(standalone_port);
            config.cluster_port = nth(first_bus_port);
            if index > 0 {
                (config.standalone_port, config.startup.any_standalone_port) = (0, false);
                (config.http_port, config.startup.any_http_port) = (0, false);
            }
            config
        })
    };
    let started =
        start([config.port, config.cluster_port, config.http_port, config.standalone_port]);
    let cluster = started.or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => start([0; 4]),
        _ => Err(error),
    })?;
    let (primaries, replicas) = cluster.nodes().split_at(PRIMARIES);
    io::stdout().write_all(instructions(primaries, replicas).as_bytes())?;
    signals.forever().next();
    Ok(())
}

fn instructions(primaries: &[Handle], replicas: &[Handle]) -> String {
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
    let page = primaries
        .iter()
        .chain(replicas)
        .find_map(Handle::http_address)
        .map(|address| format!("  Watch:    http://{address}\n"));
    let plain = primaries.iter().chain(replicas).find_map(Handle::standalone_address);
    let plain = plain.map(|at| format!("  Or as one server, with any client:  redis://{at}\n"));
    format!(
        "A cluster is running: primaries on ports {}, and their replicas on {}.\n\n  \
         Connect:  redis-cli -c{host} -p {}\n{}{}\n\
         Ctrl-C ends the cluster and deletes its data.\n",
        ports(primaries),
        ports(replicas),
        first.port(),
        plain.unwrap_or_default(),
        page.unwrap_or_default(),
    )
}

/// `None` if the node has no TCP address.
fn seed(addresses: &[SocketAddr], bus_port: Option<u16>) -> Option<Seed> {
    let first = addresses.first()?;
    let ip = if first.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { first.ip() };
    Some(Seed { host: ip.to_string(), port: Some(first.port()), bus_port })
}

/// Whether the node that has written this reply to CLUSTER NODES is a replica, and the first slot
/// of its shard.
fn place(table: &str) -> Option<(bool, u16)> {
    let primary = table.lines().find(|line| line.contains("myself"))?.split(' ').nth(3)?;
    let is_owner = |line: &&str| {
        if primary == "-" { line.contains("myself") } else { line.starts_with(primary) }
    };
    let range = table.lines().find(is_owner)?.split(' ').nth(8)?;
    Some((primary != "-", range.split('-').next()?.parse().ok()?))
}

/// Whether a node serves, has links to exactly `count` nodes, and has marked all others as failed.
/// Messages and failure detection need these links.
fn is_connected(probe: &mut Probe, count: usize) -> io::Result<bool> {
    let table = probe.text(&[b"CLUSTER", b"NODES"])?;
    let working: Vec<&str> = table.lines().filter(|line| !line.contains(",fail ")).collect();
    let is_linked = |line: &&str| line.contains(" connected") && !line.contains("handshake");
    Ok(working.len() == count
        && working.iter().all(is_linked)
        && probe.text(&[b"CLUSTER", b"INFO"])?.contains("cluster_state:ok")
        && !probe.text(&[b"INFO", b"replication"])?.contains("master_link_status:down"))
}

fn wait_until(mut is_met: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let started = clock::instant();
    while !is_met()? {
        if clock::instant() - started > SETTLE_PATIENCE {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the cluster does not settle"));
        }
        clock::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// A client that asks for the state of a node.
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

    /// Sends a request whose reply is OK or an error.
    fn order(&mut self, request: &[&[u8]]) -> io::Result<()> {
        let line = self.ask(request, |replies| Ok(replies.next_line()?.map(<[u8]>::to_vec)))?;
        line.strip_prefix(b"-")
            .map_or(Ok(()), |words| Err(io::Error::other(String::from_utf8_lossy(words))))
    }

    /// Sends a request whose reply is a text.
    fn text(&mut self, request: &[&[u8]]) -> io::Result<String> {
        self.ask(request, |replies| {
            Ok(replies.next_bulk()?.map(|it| String::from_utf8_lossy(it).into()))
        })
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
