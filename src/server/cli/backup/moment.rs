//! Begins a snapshot on each primary, so that all snapshots show one moment.
//!
//! Each step is confirmed by all primaries before the next one is sent:
//!
//! 1. RESERVE: no other snapshot runs, and none begins by itself.
//! 2. PAUSE: writes wait. The last confirmation is the moment of the backup.
//! 3. PSYNC: the snapshot has begun. It is a new one, because PAUSE is refused while one runs.
//! 4. RESUME: the node confirms that its pause has lasted until now. No clock is involved.
//! 5. DBSIZE: the node holds this reply until all its changes are committed. So with
//!    `min-replicas-to-ack`, no snapshot has a write that a failover could undo.
//!
//! A single primary needs only steps 3 and 5, which Redis and Valkey know, too.

use std::io::BufRead;

use node::replication::{OWN_CAPABILITY, VALKEY_VERSION};

use super::connection::{Address, Connection, field};
use super::{Error, Result};
use crate::cli::link::lost;
use crate::cli::options::Options;

pub(super) struct Primaries {
    controls: Vec<Connection>,
    /// A second connection to each primary, for its snapshot.
    streams: Vec<Connection>,
}

impl Primaries {
    /// Connects, and fails unless all primaries could begin now. No client is delayed.
    pub(super) fn prepare(options: &Options, addresses: &[Address]) -> Result<Primaries> {
        let open = || addresses.iter().map(|address| Connection::open(options, address.clone()));
        let mut controls = open().collect::<Result<Vec<_>>>()?;
        controls.iter_mut().try_for_each(check_slots)?;
        if controls.len() > 1 {
            ask_all(&mut controls, "REPLCONF BACKUP RESERVE").map_err(|error| {
                match error.words().contains("Unrecognized") {
                    true => error.with("All primaries of the cluster must run this program."),
                    false => error,
                }
            })?;
        }
        let mut streams = open().collect::<Result<Vec<_>>>()?;
        ask_all(&mut streams, "REPLCONF capa eof rdb-only 1").map_err(with_port_advice)?;
        for node in &mut streams {
            // Valkey needs the version for its newest types, and Redis refuses it.
            let _ = node.call(&[b"REPLCONF", b"capa", OWN_CAPABILITY, b"version", VALKEY_VERSION]);
        }
        Ok(Primaries { controls, streams })
    }

    /// Returns the connections on which the snapshots arrive.
    pub(super) fn begin(self) -> Result<Vec<Connection>> {
        let Primaries { mut controls, mut streams } = self;
        let histories = if controls.len() > 1 {
            let paused = ask_all(&mut controls, "REPLCONF BACKUP PAUSE");
            let begun = paused.and_then(|()| begin_snapshots(&mut streams));
            let resumed = ask_all(&mut controls, "REPLCONF BACKUP RESUME");
            begun.and_then(|histories| resumed.map(|()| histories))?
        } else {
            begin_snapshots(&mut streams)?
        };
        ask_all(&mut controls, "DBSIZE")?;
        for (node, history) in controls.iter_mut().zip(histories) {
            // Otherwise DBSIZE may have confirmed the data of a successor.
            let info = node.ask("INFO replication")?.text();
            if field(&info, "role") != "master" || field(&info, "master_replid") != history {
                return Err(node.transient("The primary has changed"));
            }
        }
        Ok(streams)
    }
}

fn check_slots(node: &mut Connection) -> Result<()> {
    if !node.is_cluster()? {
        return Ok(());
    }
    if field(&node.ask("CLUSTER INFO")?.text(), "cluster_state") != "ok" {
        return Err(node.transient("The cluster is down"));
    }
    match node.ask("CLUSTER NODES")?.text().split_whitespace().find(|it| it.ends_with(']')) {
        Some(slot) => Err(node.transient(format_args!("A slot is open: {slot}"))),
        None => Ok(()),
    }
}

/// All nodes get the command at once, even if one of them fails.
fn ask_all(nodes: &mut [Connection], line: &str) -> Result<()> {
    let sent = Vec::from_iter(nodes.iter_mut().map(|node| node.send(line)));
    let replies = nodes.iter_mut().zip(sent).map(|(node, sent)| sent.and_then(|()| node.receive()));
    Vec::from_iter(replies).into_iter().try_for_each(|reply| reply.map(drop))
}

/// Returns the replication ID of each snapshot.
fn begin_snapshots(streams: &mut [Connection]) -> Result<Vec<String>> {
    streams.iter_mut().try_for_each(|node| node.send("PSYNC ? -1"))?;
    streams.iter_mut().map(await_snapshot).collect()
}

fn await_snapshot(node: &mut Connection) -> Result<String> {
    // A node sends empty lines while the snapshot cannot begin.
    while node.link.fill_buf().map(|it| it[0]).map_err(|it| node.transient(lost(it)))? == b'\n' {
        node.link.consume(1);
    }
    let reply = node.receive().map_err(with_port_advice)?.text();
    match Vec::from_iter(reply.split(' '))[..] {
        ["FULLRESYNC", history, _] => Ok(history.to_owned()),
        _ => Err(node.fatal(format_args!("Unexpected reply to PSYNC: {reply}"))),
    }
}

fn with_port_advice(error: Error) -> Error {
    match error.words().contains(": ERR ") {
        true => error.with("A backup needs the ordinary port of a node, not its standalone-port."),
        false => error,
    }
}
