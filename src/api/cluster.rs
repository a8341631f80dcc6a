//! A whole cluster inside one process, for the tests of an application and for `--local-cluster`.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use base::io::clock;
use base::io::net::{Connector, Destination};
use base::limits::BOOTSTRAP_NODES_MAX;
use base::resp::Outgoing;
use base::rng;
use base::sort::CompactSort;
use config::{Config, LogLevel, Seed};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::TempDir;

use super::{Handle, Server};

/// How long to wait for a reply from a node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the cluster to settle. This covers a failover with the default node
/// timeout.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const SECRET_DIGITS: usize = 64;
/// The number of shards of `--local-cluster`.
const LOCAL_PRIMARIES: usize = 3;

/// A cluster of embedded nodes on free ports. The autopilot manages it, like any cluster with
/// `cluster-seeds`. Dropping it stops its nodes and deletes their files.
///
/// ```
/// let cluster = redis_rust::Cluster::start(3)?;
/// println!("connect a cluster client to one of {:?}", cluster.urls());
/// println!("or any other client to one of {:?}", cluster.standalone_urls());
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct Cluster {
    nodes: Vec<Handle>,
    /// The configuration of nodes that are added later.
    config: Config,
    /// The `cluster-secret` for nodes that have a password or ACL users. It is never stored.
    secret: String,
    directories: Vec<TempDir>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // All nodes stop at the same time, so that none takes the end of another for a failure.
        // Dropping `nodes` then waits for their threads, before `directories` is deleted.
        for node in &self.nodes {
            node.thread.request_stop();
        }
    }
}

impl Cluster {
    /// Starts a cluster with this number of primaries. They share the slots equally, and accept
    /// commands when this function returns.
    pub fn start(primaries: usize) -> io::Result<Cluster> {
        Cluster::with(primaries, 0, &super::Config::default())
    }

    /// Like [`Cluster::start`], with `replicas` replicas per primary, and with `config` applied to
    /// every node. All replicas are in sync when this function returns. Snapshots are always
    /// disabled.
    pub fn with(primaries: usize, replicas: usize, config: &super::Config) -> io::Result<Cluster> {
        Cluster::start_with_configs(primaries, replicas, |_| {
            config.0.clone().port(0).standalone_port(0)
        })
    }

    /// Starts a cluster in which `config_of(i)` configures the i-th node that is launched.
    fn start_with_configs(
        primaries: usize,
        replicas: usize,
        config_of: impl Fn(usize) -> Config,
    ) -> io::Result<Cluster> {
        let count = primaries.saturating_mul(replicas.saturating_add(1));
        if !(1..=BOOTSTRAP_NODES_MAX as usize).contains(&count) {
            let message = format!("a cluster must have between 1 and {BOOTSTRAP_NODES_MAX} nodes");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }

        let config_of =
            |index| Config { cluster_replicas_per_shard: replicas as u32, ..config_of(index) };
        let mut cluster = Cluster {
            nodes: Vec::new(),
            config: config_of(count).port(0).standalone_port(0),
            secret: rng::secret_digits(SECRET_DIGITS),
            directories: Vec::new(),
        };
        cluster.launch((0..count).map(config_of))?;
        cluster.wait_for_all(is_connected)?;

        // The autopilot has assigned the roles. Put primaries before replicas, each in slot order.
        let mut keyed_nodes = Vec::with_capacity(count);
        for node in std::mem::take(&mut cluster.nodes) {
            let cluster_nodes = cluster.connect(&node)?.query_text(&[b"CLUSTER", b"NODES"])?;
            keyed_nodes.push((role_and_first_slot(&cluster_nodes), node));
        }
        keyed_nodes.compact_sort_by_key(|&(key, _)| key);
        cluster.nodes = keyed_nodes.into_iter().map(|(_, node)| node).collect();

        Ok(cluster)
    }

    /// Starts one node per configuration, with all existing and new nodes as its `cluster-seeds`.
    fn launch(&mut self, configs: impl Iterator<Item = Config>) -> io::Result<()> {
        // Bind all nodes first, because the seeds need the ports that the kernel chooses.
        let mut servers = Vec::new();
        for config in configs {
            servers.push(self.bind_node(config)?);
        }

        let running = self.nodes.iter().map(|node| seed(node.addresses(), node.bus_port()));
        let new = servers.iter().map(|server| seed(&server.addresses(), server.bus_port()));
        let seeds: Vec<Seed> = running.chain(new).flatten().collect();
        let bootstrap_nodes = if self.nodes.is_empty() { servers.len() as u32 } else { 0 };

        for mut server in servers {
            let config = &mut server.node.core.config;
            config.cluster_seeds = seeds.clone();
            config.cluster_bootstrap_nodes = bootstrap_nodes;
            server.node.core.configure_cluster();
            self.nodes.push(server.spawn());
        }
        Ok(())
    }

    /// Creates a cluster node with a temporary directory, and binds its ports.
    fn bind_node(&mut self, mut config: Config) -> io::Result<Server> {
        // All nodes have the same password, so replicas can authenticate with their own.
        if config.masterauth.is_none() {
            config.masterauth = config.requirepass.plain().map(<[u8]>::to_vec);
        }
        let has_users = !config.startup.users.is_empty() || !config.aclfile.is_empty();
        if has_users || config.requirepass.plain().is_some() {
            config.cluster_secret.get_or_insert_with(|| self.secret.clone().into());
        }
        // A test may set a password later, on a cluster that has no secret.
        config.cluster_allow_open_bus = true;
        config.startup.has_siblings = true;

        let directory = tempfile::tempdir()?;
        let config = config.cluster(directory.path()).and_then(|config| config.set("save", ""));
        self.directories.push(directory);

        Server::bind(super::Config(config.map_err(io::Error::other)?))
    }

    /// The running nodes. At the start, all primaries come first, and then their replicas.
    pub fn nodes(&self) -> &[Handle] {
        &self.nodes
    }

    /// Starts `count` more nodes and waits for the cluster to [settle](Cluster::settle). New nodes
    /// first replace missing replicas. If enough remain, they form a new shard, which receives its
    /// share of the slots.
    pub fn add(&mut self, count: usize) -> io::Result<()> {
        let config = self.config.clone();
        self.launch(std::iter::repeat_n(config, count))?;
        self.settle()
    }

    /// Stops the node at `index` in [`Cluster::nodes`] as if it had crashed. A replica takes over
    /// after `cluster-node-timeout`.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn kill(&mut self, index: usize) -> io::Result<()> {
        self.nodes.remove(index).stop().map(drop)
    }

    /// Removes the node at `index` in [`Cluster::nodes`] without losing keys, stops it, and waits
    /// for the cluster to [settle](Cluster::settle). Fails if `CLUSTER LEAVE` returns an error.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn remove(&mut self, index: usize) -> io::Result<()> {
        let mut client = self.connect(&self.nodes[index])?;
        client.execute(&[b"CLUSTER", b"LEAVE"])?;
        wait_until(|| {
            Ok(client.query_text(&[b"CLUSTER", b"INFO"])?.contains("autopilot_state:left"))
        })?;
        self.kill(index)?;
        self.settle()
    }

    /// Waits until all slots are served, all replicas are in sync, stopped nodes have been marked
    /// as failed, and the autopilot is idle. Fails with `TimedOut` after two minutes.
    pub fn settle(&self) -> io::Result<()> {
        self.wait_for_all(is_connected)?;
        self.wait_for_all(|client, _| {
            Ok(client.query_text(&[b"CLUSTER", b"INFO"])?.contains("autopilot_state:idle"))
        })?;
        self.wait_for_all(is_connected)
    }

    /// Waits until `is_met` holds for every node. Its second argument is the number of nodes.
    fn wait_for_all(
        &self,
        is_met: impl Fn(&mut AdminClient, usize) -> io::Result<bool>,
    ) -> io::Result<()> {
        for node in &self.nodes {
            let mut client = self.connect(node)?;
            wait_until(|| is_met(&mut client, self.nodes.len()))?;
        }
        Ok(())
    }

    fn connect(&self, node: &Handle) -> io::Result<AdminClient> {
        AdminClient::connect(node.addresses()[0], self.config.requirepass.plain())
    }

    /// The addresses of all nodes, as client libraries expect them: `redis://127.0.0.1:7000`.
    /// With `cluster-databases 0`, keys are available only at [`Cluster::standalone_urls`].
    pub fn urls(&self) -> Vec<String> {
        let addresses = self.nodes.iter().filter_map(|node| node.addresses().first());
        addresses.map(|address| format!("redis://{address}")).collect()
    }

    /// The proxy-mode addresses of all nodes. At each of them, the whole cluster looks like a
    /// single server, for clients that do not support cluster mode.
    pub fn standalone_urls(&self) -> Vec<String> {
        let addresses = self.nodes.iter().filter_map(Handle::standalone_address);
        addresses.map(|address| format!("redis://{address}")).collect()
    }
}

/// The default configuration of `--local-cluster`, which the user's options override.
pub fn defaults() -> Config {
    let config =
        Config::default().bind(["127.0.0.1"]).port(7000).http_port(8080).standalone_port(6380);
    // With six nodes, the normal log output would bury the banner.
    Config { loglevel: LogLevel::Warning, ..config }
}

/// The ports of a local cluster. 0 means any free port.
#[derive(Clone, Copy, Default)]
struct LocalPorts {
    first_client: u16,
    first_bus: u16,
    http: u16,
    standalone: u16,
}

/// Implements `--local-cluster`: runs three primaries with one replica each until SIGINT, SIGTERM
/// or SIGHUP arrives, and prints their addresses to standard output. If one of the configured ports
/// is in use, the nodes fall back to free ports, and if necessary also proxy mode and HTTP.
pub fn run(config: &Config) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    server::process::Signals::unblock()?;

    let ports = LocalPorts {
        first_client: config.port,
        first_bus: config.cluster_port,
        http: config.http_port,
        standalone: config.standalone_port,
    };
    let mut started = start_local(config, ports);
    for fallback in [LocalPorts { first_client: 0, first_bus: 0, ..ports }, LocalPorts::default()] {
        if started.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            started = start_local(config, fallback);
        }
    }
    let cluster = started?;

    let (primaries, replicas) = cluster.nodes().split_at(LOCAL_PRIMARIES);
    io::stdout().write_all(banner(primaries, replicas, config).as_bytes())?;

    signals.forever().next();
    Ok(())
}

/// Starts the nodes on consecutive ports. Only the first node serves the dashboard and proxy mode.
fn start_local(config: &Config, ports: LocalPorts) -> io::Result<Cluster> {
    Cluster::start_with_configs(LOCAL_PRIMARIES, 1, |index| {
        let nth_port = |first: u16| match first {
            0 => 0,
            _ => first.checked_add(index as u16).unwrap_or(0),
        };
        let mut config = config
            .clone()
            .port(nth_port(ports.first_client))
            .http_port(ports.http)
            .standalone_port(ports.standalone);
        config.cluster_port = nth_port(ports.first_bus);

        if index > 0 {
            config.standalone_port = 0;
            config.startup.any_standalone_port = false;
            config.http_port = 0;
            config.http_tls_port = 0;
            config.startup.any_http_port = false;
        }
        config
    })
}

/// The text that tells the user how to connect to a local cluster.
fn banner(primaries: &[Handle], replicas: &[Handle], config: &Config) -> String {
    let list_ports = |nodes: &[Handle]| {
        let ports = nodes.iter().map(|node| node.addresses()[0].port().to_string());
        ports.collect::<Vec<_>>().join(", ")
    };
    let mut text = format!(
        "A local cluster is running, with primaries on ports {} and replicas on {}.\n\n",
        list_ports(primaries),
        list_ports(replicas),
    );

    let first = primaries[0].addresses()[0];
    let host_option = if first.ip() == Ipv4Addr::LOCALHOST {
        String::new()
    } else {
        format!(" -h {}", first.ip())
    };
    if config.cluster_databases > 0 {
        let port = first.port();
        text += &format!("  Cluster client:           redis-cli -c{host_option} -p {port}\n");
    }

    if let Some(address) = primaries.iter().chain(replicas).find_map(Handle::standalone_address) {
        text += &format!("  Any client (proxy mode):  redis://{address}\n");
    }
    if let Some(address) = primaries.iter().chain(replicas).find_map(Handle::http_address) {
        text += &format!("  Dashboard:                http://{address}\n");
    }

    text + "\nPress Ctrl-C to stop the cluster and delete its data.\n"
}

/// Returns the `cluster-seeds` entry for a node, or `None` if it has no TCP address.
fn seed(addresses: &[SocketAddr], bus_port: Option<u16>) -> Option<Seed> {
    let first = addresses.first()?;
    let ip = if first.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { first.ip() };
    Some(Seed { host: ip.to_string(), port: Some(first.port()), bus_port })
}

/// Parses a node's reply to CLUSTER NODES. Returns whether that node is a replica, and the first
/// slot of its shard.
fn role_and_first_slot(cluster_nodes: &str) -> Option<(bool, u16)> {
    const PRIMARY_ID_FIELD: usize = 3;
    const FIRST_SLOT_RANGE_FIELD: usize = 8;

    let own_line = cluster_nodes.lines().find(|line| line.contains("myself"))?;
    let primary_id = own_line.split(' ').nth(PRIMARY_ID_FIELD)?;
    let is_replica = primary_id != "-";

    let primary_line = if is_replica {
        cluster_nodes.lines().find(|line| line.starts_with(primary_id))?
    } else {
        own_line
    };
    let range = primary_line.split(' ').nth(FIRST_SLOT_RANGE_FIELD)?;
    let first_slot = range.split('-').next()?.parse().ok()?;

    Some((is_replica, first_slot))
}

/// Whether a node is serving requests, has bus links to exactly `count` nodes including itself, and
/// has marked all other nodes as failed. Pub/Sub and failure detection depend on these links.
fn is_connected(client: &mut AdminClient, count: usize) -> io::Result<bool> {
    let cluster_nodes = client.query_text(&[b"CLUSTER", b"NODES"])?;
    let live_nodes: Vec<&str> =
        cluster_nodes.lines().filter(|line| !line.contains(",fail ")).collect();
    let is_linked = |line: &&str| line.contains(" connected") && !line.contains("handshake");

    Ok(live_nodes.len() == count
        && live_nodes.iter().all(is_linked)
        && client.query_text(&[b"CLUSTER", b"INFO"])?.contains("cluster_state:ok")
        && !client.query_text(&[b"INFO", b"replication"])?.contains("master_link_status:down"))
}

fn wait_until(mut is_met: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let started = clock::instant();
    while !is_met()? {
        if clock::instant() - started > SETTLE_TIMEOUT {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the cluster did not settle in time",
            ));
        }
        clock::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// A minimal blocking client, used to inspect and control the nodes.
struct AdminClient(Outgoing);

impl AdminClient {
    fn connect(address: SocketAddr, password: Option<&[u8]>) -> io::Result<AdminClient> {
        let host = address.ip().to_string().into();
        let destination = Destination { host, port: address.port(), ..Destination::default() };
        let mut client =
            AdminClient(Outgoing::new(Connector::default().connect(destination, None)));
        if let Some(password) = password {
            client
                .round_trip(&[b"AUTH", password], |replies| Ok(replies.next_line()?.map(drop)))?;
        }
        Ok(client)
    }

    /// Sends a request whose reply is OK or an error.
    fn execute(&mut self, request: &[&[u8]]) -> io::Result<()> {
        let line =
            self.round_trip(request, |replies| Ok(replies.next_line()?.map(<[u8]>::to_vec)))?;
        match line.strip_prefix(b"-") {
            Some(message) => Err(io::Error::other(String::from_utf8_lossy(message))),
            None => Ok(()),
        }
    }

    /// Sends a request whose reply is a bulk string.
    fn query_text(&mut self, request: &[&[u8]]) -> io::Result<String> {
        self.round_trip(request, |replies| {
            Ok(replies.next_bulk()?.map(|bulk| String::from_utf8_lossy(bulk).into()))
        })
    }

    /// Sends a request, and blocks until `parse_reply` finds a complete reply.
    fn round_trip<T>(
        &mut self,
        request: &[&[u8]],
        parse_reply: impl Fn(&mut Outgoing) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        self.0.request(request);

        let started = clock::instant();
        while let Some(time_left) = REPLY_TIMEOUT.checked_sub(clock::instant() - started) {
            if self.0.poll()?.is_none() {
                self.0.wait(time_left)?;
            } else if let Some(reply) = parse_reply(&mut self.0)? {
                return Ok(reply);
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}
