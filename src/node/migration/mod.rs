//! Moves keys to other nodes. `slots` moves whole slots in the background. `libraries.rs` gives a
//! new shard the function libraries. `handshake.rs` logs in to another node.
//!
//! This file sends keys for MIGRATE, and keeps the connections for later calls. The event
//! loop is blocked until the target has replied.
//!
//! - Only the replies decide which keys the target has accepted. MIGRATE removes no other key.
//! - A kept connection has no unsent or unanswered request. So a reply never counts for a request
//!   of a later call.
//!
//! `transfer.rs` sends the requests of one call and reads their replies.

pub mod handshake;
pub mod libraries;
pub mod slots;
mod transfer;

use std::time::Duration;

use base::io::net::{Connector, Destination};
use base::limits::{MIGRATE_SOCKET_IDLE_S, MIGRATE_SOCKETS_MAX};
use base::resp::Outgoing;
use cluster::{IdentityCheck, NodeId};

use self::slots::SlotMigrations;
use self::transfer::Transfer;

/// The parameters of a transfer.
#[derive(Debug)]
pub struct Order<'a> {
    /// The node that gets the keys.
    pub target: Destination,
    /// The check that precedes the keys, if the target must be a certain node.
    pub identity: Option<IdentityCheck>,
    /// The longest time without progress.
    pub timeout: Duration,
    /// Arguments of AUTH, if the target needs it.
    pub login: Option<&'a [&'a [u8]]>,
    /// The database to select on the target.
    pub db: i64,
    /// Whether the keys are sent only after AUTH and SELECT have succeeded. A target with fewer
    /// databases refuses SELECT, and would replace the keys of another database.
    pub awaits_preface: bool,
    /// Number of keys.
    pub keys: usize,
    /// Whether a key may be sent twice. The first request may reach the target after the second.
    pub may_repeat: bool,
}

/// The result of a transfer.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The indexes of the keys that the target has accepted. Only these keys may be deleted.
    pub taken: Vec<usize>,
    /// The first error reply of the target, without the `-`.
    pub refusal: Option<Vec<u8>>,
    /// Whether the target has given up waiting for a commit. It may have the key nevertheless.
    pub is_uncommitted: bool,
    /// Whether the connection has never been open, so that the target has got nothing.
    pub is_unreached: bool,
    /// The stage at which an error ended the transfer.
    pub failure: Option<Stage>,
}

/// A stage of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Opening the connection.
    Connecting,
    /// Sending requests.
    Writing,
    /// Reading the last replies.
    Reading,
}

#[derive(Default)]
pub struct Migration {
    pub slots: SlotMigrations,
    pub libraries: libraries::CopiedLibraries,
    /// The `SlotStates::version` for which the keyspace hides slots.
    pub slots_version: u64,
    /// The connections of MIGRATE between its calls. At most one per target. The connection that
    /// was used last is at the end.
    kept: Vec<Kept>,
}

struct Kept {
    host: Vec<u8>,
    port: u16,
    connection: Outgoing,
    /// The selected database, if known.
    db: Option<i64>,
    /// The node that the last call has checked.
    node: Option<NodeId>,
    since_s: u64,
}

impl Migration {
    /// Sends keys to the target. `request` appends the request for the key with this index. If the
    /// key no longer exists, `request` appends nothing and returns false. If the connection breaks
    /// before the first reply for a key, `deliver` tries once more, because the target may have
    /// closed a kept connection.
    pub fn deliver(
        &mut self,
        connector: &Connector,
        order: &Order<'_>,
        now_s: u64,
        mut request: impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> Outcome {
        let (mut is_first_try, node) =
            (order.may_repeat, order.identity.as_ref().map(|it| it.node()));
        loop {
            let (mut connection, db) = self.take(&order.target, node).unwrap_or_else(|| {
                (Outgoing::new(connector.connect(order.target.clone(), None)), None)
            });
            let (outcome, may_repeat) = Transfer::run(&mut connection, order, db, &mut request);
            if outcome.failure.is_none() {
                // After an error reply, the selected database is unknown.
                let db = outcome.refusal.is_none().then_some(order.db);
                let (host, port) = (order.target.host.clone(), order.target.port);
                self.keep(Kept { host, port, connection, db, node, since_s: now_s });
            }
            if !(may_repeat && std::mem::take(&mut is_first_try)) {
                return outcome;
            }
        }
    }

    /// Closes connections that were unused for too long.
    pub fn close_idle(&mut self, now_s: u64) {
        self.kept.retain(|kept| now_s.saturating_sub(kept.since_s) <= MIGRATE_SOCKET_IDLE_S);
    }

    /// Number of kept connections.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Removes the connection to `target`, and returns it with its database if it still works. The
    /// database counts as unknown if the connection is not checked for `node`.
    fn take(
        &mut self,
        target: &Destination,
        node: Option<NodeId>,
    ) -> Option<(Outgoing, Option<i64>)> {
        let is_wanted = |kept: &Kept| kept.host == target.host && kept.port == target.port;
        let Kept { mut connection, db, node: checked, .. } =
            self.kept.remove(self.kept.iter().position(is_wanted)?);
        let db = if node.is_none() || node == checked { db } else { None };
        // No reply is expected. So input, like the end of the input, makes the connection useless.
        connection.poll().ok()?.is_none().then_some((connection, db))
    }

    fn keep(&mut self, kept: Kept) {
        assert_eq!(kept.connection.unsent(), 0, "a later call would send the rest of a request");
        if self.kept.len() >= MIGRATE_SOCKETS_MAX {
            self.kept.remove(0);
        }
        self.kept.push(kept);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    fn loopback(port: u16) -> Destination {
        Destination { host: "127.0.0.1".into(), port, ..Destination::default() }
    }

    #[test]
    fn only_silent_connections_are_reused() {
        let silent: fn(&mut TcpStream) = |_| {};
        let ends = |other: &mut TcpStream| other.shutdown(Shutdown::Both).unwrap();
        let talks = |other: &mut TcpStream| other.write_all(b"+").unwrap();
        for (act, db) in [(silent, Some(7)), (ends, None), (talks, None)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let Destination { host, port, .. } = loopback(listener.local_addr().unwrap().port());
            let mut connection = Outgoing::new(Connector::default().connect(loopback(port), None));
            while connection.connecting().is_some() {
                connection.poll().unwrap();
            }
            let mut other = listener.accept().unwrap().0;
            act(&mut other);
            connection.wait(Duration::from_secs(if db.is_some() { 0 } else { 60 })).unwrap();
            let mut migration = Migration::default();
            migration.keep(Kept { host, port, connection, db: Some(7), node: None, since_s: 0 });
            assert_eq!(migration.take(&loopback(port), None).and_then(|(_, db)| db), db);
            assert_eq!(migration.kept(), 0);
        }
    }

    #[test]
    fn kept_connections_are_limited_in_number_and_time() {
        let mut migration = Migration::default();
        for port in 0..MIGRATE_SOCKETS_MAX as u16 + 6 {
            let connection = Outgoing::new(Connector::default().connect(loopback(port), None));
            let since_s = if port < 10 { 1 } else { 2 };
            migration.keep(Kept {
                host: Vec::new(),
                port,
                connection,
                db: None,
                node: None,
                since_s,
            });
        }
        assert_eq!(migration.kept(), MIGRATE_SOCKETS_MAX);
        for (late_s, left) in [(1, MIGRATE_SOCKETS_MAX), (2, MIGRATE_SOCKETS_MAX - 4), (3, 0)] {
            migration.close_idle(MIGRATE_SOCKET_IDLE_S + late_s);
            assert_eq!(migration.kept(), left);
        }
    }
}
