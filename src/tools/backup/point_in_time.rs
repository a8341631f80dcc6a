//! Starts a snapshot on every primary such that all snapshots show the same point in time.
//!
//! All primaries must confirm each step before the next one is sent:
//!
//! 1. RESERVE: no other snapshot is running, and the node starts none on its own.
//! 2. PAUSE: writes are paused. The backup shows the data at the time of the last confirmation.
//! 3. PSYNC: the snapshot starts. It is a fresh one, because PAUSE is refused while one is running.
//! 4. RESUME: the node confirms that its pause has lasted until now, so no clocks are involved.
//! 5. DBSIZE: the node holds this reply until all its changes are committed. With
//!    `min-replicas-to-ack`, no snapshot therefore contains a write that a failover could undo.
//!
//! A single primary needs only steps 3 and 5, which also work with Redis and Valkey.

use std::io::BufRead;

use persistence::replication::{OWN_CAPABILITY, VALKEY_VERSION};

use super::{Result, ToolError};
use crate::link::lost;
use crate::options::CliOptions;
use crate::tool::{Address, NodeConnection, field};

/// The connections to all primaries of a backup. Both lists have the same order.
pub(super) struct Primaries {
    /// One connection to each primary, for all steps except PSYNC.
    controls: Vec<NodeConnection>,
    /// A second connection to each primary, for its snapshot.
    streams: Vec<NodeConnection>,
}

impl Primaries {
    /// Connects, and fails unless all primaries could start a snapshot now. This delays no clients.
    pub(super) fn prepare(options: &CliOptions, addresses: &[Address]) -> Result<Primaries> {
        let open =
            || addresses.iter().map(|address| NodeConnection::open(options, address.clone()));
        let mut controls = open().collect::<Result<Vec<_>>>()?;
        for node in &mut controls {
            check_slots(node)?;
        }

        if controls.len() > 1 {
            ask_all(&mut controls, "REPLCONF BACKUP RESERVE").map_err(|error| {
                if error.message().contains("Unrecognized") {
                    error.with("All primaries of the cluster must run redis-rust.")
                } else {
                    error
                }
            })?;
        }

        let mut streams = open().collect::<Result<Vec<_>>>()?;
        // Behind a Kubernetes Service, each connection to one address may reach another node. A
        // replica has its primary's replication ID, but its snapshot can lack acknowledged writes.
        for node in controls.iter_mut().chain(&mut streams) {
            if field(&node.ask("INFO replication")?.text(), "role") != "master" {
                return Err(node.transient("The connection has reached a replica"));
            }
        }

        ask_all(&mut streams, "REPLCONF capa eof rdb-only 1").map_err(with_port_advice)?;
        for node in &mut streams {
            // Valkey needs the version for its newest types, and Redis refuses it.
            let _ = node.call(&[b"REPLCONF", b"capa", OWN_CAPABILITY, b"version", VALKEY_VERSION]);
        }
        Ok(Primaries { controls, streams })
    }

    /// Starts the snapshots, and returns the connections on which they arrive.
    pub(super) fn begin(self) -> Result<Vec<NodeConnection>> {
        let Primaries { mut controls, mut streams } = self;
        let histories = if controls.len() > 1 {
            // RESUME is sent even after a failure, so that writes do not stay paused.
            let paused = ask_all(&mut controls, "REPLCONF BACKUP PAUSE");
            let begun = paused.and_then(|()| begin_snapshots(&mut streams));
            let resumed = ask_all(&mut controls, "REPLCONF BACKUP RESUME");
            begun.and_then(|histories| resumed.map(|()| histories))?
        } else {
            begin_snapshots(&mut streams)?
        };

        ask_all(&mut controls, "DBSIZE")?;
        for (node, history) in controls.iter_mut().zip(histories) {
            // After a failover, DBSIZE may have confirmed the new primary's data instead.
            let info = node.ask("INFO replication")?.text();
            if field(&info, "role") != "master" || field(&info, "master_replid") != history {
                return Err(node.transient("The primary has changed"));
            }
        }
        Ok(streams)
    }
}

/// Fails if the cluster is down, or if a slot is *open*, meaning migrating or importing. CLUSTER
/// NODES shows such slots in brackets.
fn check_slots(node: &mut NodeConnection) -> Result<()> {
    if !node.is_cluster()? {
        return Ok(());
    }
    if field(&node.ask("CLUSTER INFO")?.text(), "cluster_state") != "ok" {
        return Err(node.transient("The cluster is down"));
    }
    match node.ask("CLUSTER NODES")?.text().split_whitespace().find(|word| word.ends_with(']')) {
        Some(slot) => Err(node.transient(format_args!("A slot is open: {slot}"))),
        None => Ok(()),
    }
}

/// Sends a command to all nodes at once, and waits for every reply even if one node fails.
fn ask_all(nodes: &mut [NodeConnection], line: &str) -> Result<()> {
    let sent = Vec::from_iter(nodes.iter_mut().map(|node| node.send(line)));
    let replies = nodes.iter_mut().zip(sent).map(|(node, sent)| sent.and_then(|()| node.receive()));
    Vec::from_iter(replies).into_iter().try_for_each(|reply| reply.map(drop))
}

/// Sends PSYNC to all primaries, and returns the replication ID of each snapshot.
fn begin_snapshots(streams: &mut [NodeConnection]) -> Result<Vec<String>> {
    for node in streams.iter_mut() {
        node.send("PSYNC ? -1")?;
    }
    streams.iter_mut().map(await_snapshot).collect()
}

/// Waits for the reply to PSYNC, and returns its replication ID.
fn await_snapshot(node: &mut NodeConnection) -> Result<String> {
    // A node sends newlines as a keepalive until the snapshot can start.
    loop {
        let next_byte = node.link.fill_buf().map(|bytes| bytes[0]);
        if next_byte.map_err(|error| node.transient(lost(error)))? != b'\n' {
            break;
        }
        node.link.consume(1);
    }

    let reply = node.receive().map_err(with_port_advice)?.text();
    match Vec::from_iter(reply.split(' '))[..] {
        ["FULLRESYNC", history, _] => Ok(history.to_owned()),
        _ => Err(node.fatal(format_args!("Unexpected reply to PSYNC: {reply}"))),
    }
}

/// Adds a hint to an `ERR` reply, whose likely cause is a connection to the proxy mode port.
fn with_port_advice(error: ToolError) -> ToolError {
    if error.message().contains(": ERR ") {
        error.with("A backup needs the ordinary port of a node, not its standalone-port.")
    } else {
        error
    }
}
