//! Cluster nodes for black-box tests. Each node runs in this process, has its own directory, uses
//! free ports, and can be stopped and restarted as the same node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use redis_rust::Config;
use redis_rust::{Handle, Server};
use tempfile::TempDir;

use super::{Client, find_field, poll, wait_until};

/// cluster-node-timeout of the nodes.
const NODE_TIMEOUT_MS: &str = "2000";
/// A failover that takes longer than this fails its test.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(20);
const SLOTS: usize = 16_384;

/// One cluster node. Dropping this value stops the node and deletes its directory.
pub struct Member {
    handle: Option<Handle>,
    /// Additional directives.
    settings: Vec<(String, String)>,
    directory: TempDir,
}

impl Member {
    /// Starts a new node, which knows no other nodes.
    pub fn start(settings: &[(&str, &str)]) -> Member {
        let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let mut member = Member {
            handle: None,
            settings: settings.collect(),
            directory: tempfile::tempdir().expect("a directory"),
        };
        member.start_again().expect("the node starts");
        member
    }

    /// Starts the stopped node. It keeps its directory, so it is the same node as before. Returns
    /// the error message if the start fails.
    pub fn start_again(&mut self) -> Result<(), String> {
        let bound = Server::bind(self.config()).map_err(|error| error.to_string())?;
        self.handle = Some(bound.spawn());
        Ok(())
    }

    /// The address at which the node's cluster looks like one server.
    pub fn standalone_address(&self) -> std::net::SocketAddr {
        self.handle().standalone_address().expect("a standalone port")
    }

    /// The value of a Prometheus metric without labels. The node needs the setting `http-port 0`.
    pub fn metric(&self, name: &str) -> u64 {
        let address = self.handle().http_address().expect("an address for HTTP");
        let stream = std::net::TcpStream::connect(address).expect("a connection");
        let (_, metrics) = crate::tls::http_get(stream, "/metrics");
        let lines = metrics.lines().filter(|line| !line.starts_with('#'));
        let mut values = lines.filter_map(|line| line.split_once(&format!("{name} ")));
        values.next().expect(name).1.parse().expect("an integer")
    }

    /// The configuration of the node.
    pub fn config(&self) -> Config {
        let config = Config::default().port(0).standalone_port(0).bind(["127.0.0.1"]);
        let mut config = config.cluster(self.directory.path()).expect("a directory");
        let usual = ("cluster-node-timeout".to_string(), NODE_TIMEOUT_MS.to_string());
        for (name, value) in [&usual].into_iter().chain(&self.settings) {
            config = match name.as_str() {
                "http-port" => config.http_port(value.parse().expect("a port")),
                "rename-command" => config.lines(format!("{name} {value}")).expect("a valid line"),
                _ => config.set(name, value).expect("a directive"),
            };
        }
        config
    }

    /// Stops the node.
    pub fn stop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.stop().expect("the node stops without an error");
        }
    }

    fn handle(&self) -> &Handle {
        self.handle.as_ref().expect("the node runs")
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.handle().addresses()[0].port()
    }

    /// The port of the cluster bus.
    pub fn bus_port(&self) -> u16 {
        self.handle().bus_port().expect("a cluster node")
    }

    /// A new client connection.
    pub fn connect(&self) -> Client {
        Client::connect(self.handle().addresses()[0])
    }

    /// The directory with the node's files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Deletes the directory while the node runs.
    #[track_caller]
    pub fn remove_directory(&self) {
        // An attempt fails if the node saves nodes.conf at the same moment.
        wait_until("the directory is deleted", || {
            std::fs::remove_dir_all(self.directory()).is_ok()
        });
    }

    /// The path of nodes.conf.
    pub fn nodes_conf(&self) -> PathBuf {
        self.directory.path().join("nodes.conf")
    }

    /// The node id.
    pub fn id(&self) -> String {
        self.connect().run("CLUSTER MYID").text()
    }

    /// One field of CLUSTER INFO.
    pub fn cluster_info(&self, field: &str) -> String {
        let text = self.connect().run("CLUSTER INFO").text();
        find_field(&text, field).unwrap_or_else(|| panic!("no {field} in {text}")).to_string()
    }

    /// One field of INFO.
    pub fn info(&self, field: &str) -> String {
        super::field(&mut self.connect(), field)
    }

    /// Sends CLUSTER MEET with the address of another node.
    pub fn meet(&self, other: &Member) {
        let line = format!("CLUSTER MEET 127.0.0.1 {} {}", other.port(), other.bus_port());
        assert_eq!(self.connect().ask(&line), "OK");
    }

    /// The lines of CLUSTER NODES, split into words.
    pub fn nodes(&self) -> Vec<Vec<String>> {
        let text = self.connect().run("CLUSTER NODES").text();
        text.lines().map(|line| line.split(' ').map(str::to_string).collect()).collect()
    }

    /// Whether the node has exactly `others` peers, all healthy and linked in both directions.
    pub fn sees(&self, others: usize) -> bool {
        let nodes = self.nodes();
        let healthy = |line: &&Vec<String>| {
            let bad = ["handshake", "fail", "noaddr"];
            line[7] == "connected" && !bad.iter().any(|flag| line[2].contains(flag))
        };
        nodes.len() == others + 1
            && nodes.iter().filter(healthy).count() == others + 1
            && self.connect().run("CLUSTER LINKS").items().len() == 2 * others
    }
}

/// Starts a cluster. Each node gets an equal share of the slots, in order.
pub fn start_cluster(count: usize, settings: &[(&str, &str)]) -> Vec<Member> {
    let members: Vec<Member> = (0..count).map(|_| Member::start(settings)).collect();
    for (index, member) in members.iter().enumerate() {
        let (first, end) = (index * SLOTS / count, (index + 1) * SLOTS / count);
        let mut client = member.connect();
        assert_eq!(client.ask(&format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1)), "OK");
        assert_eq!(client.ask(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1)), "OK");
        members[0].meet(member);
    }
    wait_for_cluster(&members);
    members
}

/// Waits until a successor has taken over. Unlike `wait_until`, it also fails if that is slow.
#[track_caller]
pub fn wait_for_failover(mut has_taken_over: impl FnMut() -> bool) {
    let outcome = poll(FAILOVER_TIME_MAX, || has_taken_over().then_some(()));
    assert!(outcome.is_some(), "no failover within {FAILOVER_TIME_MAX:?}");
}

/// Waits until all nodes are linked and have loaded their files, and the cluster state is ok.
#[track_caller]
pub fn wait_for_cluster(members: &[Member]) {
    for member in members {
        wait_until("all nodes know each other", || member.sees(members.len() - 1));
        wait_until("the node has loaded its files", || member.info("loading") == "0");
        wait_until("the cluster serves", || member.cluster_info("cluster_state") == "ok");
    }
}
