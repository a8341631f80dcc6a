//! Measures availability as clients experience it. One client per shard writes continuously, and
//! each long gap between two acknowledged writes counts as downtime.
//!
//! The clients also check that no outage looks healthy: while one of them is refused for long, some
//! node must report a health issue that explains the refusal.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, HostId};
use base::slots::Slot;
use cluster::Cluster;
use server::Node;

use super::operator::node_at;
use super::{Connection, Nodes, Reply, address, ms, sleep, spawn, tasks};

/// The number of writes that a client attempts per node timeout.
const WRITES_PER_TIMEOUT: u32 = 10;
/// A refusal may lack a health issue for two node timeouts and this time, for which nodes do not
/// report the conditions that every election causes.
const SILENT_MAX: Duration = ms(4000);

/// What the client of one shard has seen.
#[derive(Debug)]
pub struct ServiceRecord {
    pub key: String,
    /// The start of the measurement, the time of each acknowledged write, and the end.
    times: Vec<Duration>,
    /// The first long refusal for which no node had a matching health issue.
    pub unexplained: Option<String>,
}

impl ServiceRecord {
    /// The periods without an acknowledged write that are longer than `tolerated`.
    pub fn outages(&self, tolerated: Duration) -> Vec<Duration> {
        let gaps = self.times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.filter(|&gap| gap > tolerated).collect()
    }
}

/// A key in one of the slots that this node owns.
pub fn key_of_shard(cluster: &Cluster) -> Option<String> {
    let slots = cluster.slots().owned_by(cluster.myself()).filter(|slots| !slots.is_empty())?;
    let mut keys = (0..).map(|number| format!("probe{number}"));
    keys.find(|key| slots.contains(Slot::of_key(key.as_bytes())))
}

/// Writes to each of `keys` for `time`. `timeout` is the node timeout.
pub async fn measure(
    nodes: &Nodes,
    keys: Vec<String>,
    timeout: Duration,
    time: Duration,
) -> Vec<ServiceRecord> {
    let end = simulated::now() + time;
    let count = keys.len();
    let records = Rc::new(RefCell::new(Vec::new()));
    for key in keys {
        let writer = Writer { nodes: nodes.clone(), timeout, node: 0, connection: None };
        let records = Rc::clone(&records);
        spawn(async move {
            let record = writer.run(key, end).await;
            records.borrow_mut().push(record);
        });
    }

    sleep(time).await;
    tasks::until(|| records.borrow().len() == count).await;
    records.take()
}

/// The kinds of health issues that explain an error reply, or the lack of a reply.
fn explanations(refusal: &str) -> &'static [&'static str] {
    match refusal.split(' ').next() {
        Some("MISCONF") => &["disk_failure"],
        Some("OOM" | "LOADING" | "MASTERDOWN") => &["requests_refused", "shard_unavailable"],
        Some("BUSY") => &["busy_script"],
        Some("CLUSTERDOWN" | "NOREPLICAS") => {
            &["shard_unavailable", "lost_slots", "requests_refused"]
        }
        // `disk_failure` includes a disk that hangs, for which replies wait.
        _ => &["shard_unavailable", "node_unreachable", "slow_disk", "disk_failure", "lost_slots"],
    }
}

/// A client that follows redirects, and tries the next node after any other failure.
struct Writer {
    nodes: Nodes,
    timeout: Duration,
    node: HostId,
    connection: Option<Connection>,
}

impl Writer {
    async fn run(mut self, key: String, end: Duration) -> ServiceRecord {
        let mut times = vec![simulated::now()];
        let mut unexplained = None;
        // The last time at which the client was served, or an operator could see why it was not.
        let mut explained_at = simulated::now();

        while simulated::now() < end {
            match self.write(&key).await {
                Ok(()) => {
                    explained_at = simulated::now();
                    times.push(explained_at.min(end));
                }
                Err(refusal) if self.is_explained(&refusal) => explained_at = simulated::now(),
                Err(refusal) if simulated::now() - explained_at > 2 * self.timeout + SILENT_MAX => {
                    unexplained.get_or_insert(refusal);
                }
                Err(_) => {}
            }
            sleep(self.timeout / WRITES_PER_TIMEOUT).await;
        }

        times.push(end);
        ServiceRecord { key, times, unexplained }
    }

    /// Sends one write, and follows at most one redirect per node.
    async fn write(&mut self, key: &str) -> Result<(), String> {
        let deployed = self.nodes.deployed();
        let mut refusal = String::new();
        for _ in 0..deployed.len() {
            refusal = match self.call(&format!("SET {key} 1")).await {
                Ok(Reply::Error(error)) => error,
                Ok(_) => return Ok(()),
                Err(error) => error.to_string(),
            };
            self.connection = None;

            let owner = refusal.strip_prefix("MOVED ").and_then(|redirect| {
                let (host, _) = redirect.split_once(' ')?.1.rsplit_once(':')?;
                node_at(&self.nodes, host)
            });
            let next = deployed.iter().copied().find(|&node| node > self.node);
            self.node = owner.or(next).unwrap_or(deployed[0]);
            // The replicas of a failover group send no redirects.
            if owner.is_none() && !refusal.starts_with("READONLY") {
                break;
            }
        }
        Err(refusal)
    }

    async fn call(&mut self, request: &str) -> std::io::Result<Reply> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(address(self.node), self.timeout / 2).await?,
        };
        self.connection.insert(connection).call(request).await
    }

    fn is_explained(&self, refusal: &str) -> bool {
        let explains =
            |&(kind, count): &(&str, usize)| count > 0 && explanations(refusal).contains(&kind);
        let reports = |server: &Node| {
            let autopilot = server.core.autopilot();
            autopilot.is_some_and(|pilot| pilot.health_issues().counts().iter().any(explains))
        };
        self.nodes.deployed().into_iter().any(|node| self.nodes.look(node, reports) == Some(true))
    }
}
