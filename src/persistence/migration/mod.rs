//! Moves keys to other nodes.
//!
//! This file implements the sending side of MIGRATE, and caches its connections for later calls. As
//! in Redis, the event loop is blocked until the target has replied.
//!
//! - Only the target's replies decide which keys it has accepted. MIGRATE deletes no other key.
//! - A cached connection has no unsent or unanswered request, so that a reply can never be mistaken
//!   for the answer to a later call.
//!
//! `transfer.rs` sends the requests of one call and reads their replies. `slots/` is atomic slot
//! migration, which runs in the background. `libraries.rs` copies function libraries to a new
//! shard.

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
pub struct MigrateRequest<'a> {
    /// The node that gets the keys.
    pub target: Destination,
    /// The identity check to run before sending keys, if the target must be a specific node.
    pub identity: Option<IdentityCheck>,
    /// The longest time without progress.
    pub timeout: Duration,
    /// Arguments of AUTH, if the target needs it.
    pub login: Option<&'a [&'a [u8]]>,
    /// The database to select on the target.
    pub db: i64,
    /// Whether to send the keys only after AUTH and SELECT have succeeded. Otherwise, a target with
    /// fewer databases would refuse SELECT and then overwrite keys in the wrong database.
    pub awaits_preface: bool,
    /// Number of keys.
    pub keys: usize,
    /// Whether a key may be sent twice. If it is, the first request may arrive after the second.
    pub may_repeat: bool,
}

/// The result of a transfer.
#[derive(Debug, Default)]
pub struct MigrateOutcome {
    /// The indexes of the keys that the target has accepted. Only these keys may be deleted.
    pub taken: Vec<usize>,
    /// The first error reply of the target, without the `-`.
    pub refusal: Option<Vec<u8>>,
    /// Whether the target gave up waiting for a commit. It may have the key nevertheless.
    pub is_uncommitted: bool,
    /// Whether the connection was never established, so that the target has received nothing.
    pub is_unreached: bool,
    /// The stage at which an error ended the transfer.
    pub failure: Option<MigrateStage>,
}

/// A stage of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrateStage {
    /// Opening the connection.
    Connecting,
    /// Sending requests.
    Writing,
    /// Reading the last replies.
    Reading,
}

/// The node's state for MIGRATE and for atomic slot migration.
#[derive(Default)]
pub struct Migration {
    pub slots: SlotMigrations,
    pub libraries: libraries::CopiedLibraries,
    /// The `SlotStates::version` that was last used to tell the keyspace which slots to hide from
    /// clients, such as those that are still being imported.
    pub slots_version: u64,
    /// MIGRATE's cached connections, at most one per target, with the most recently used last.
    kept: Vec<CachedConnection>,
}

/// An idle connection to a MIGRATE target (Redis: migrateCachedSocket).
struct CachedConnection {
    host: Vec<u8>,
    port: u16,
    connection: Outgoing,
    /// The selected database, if known.
    db: Option<i64>,
    /// The node whose identity the last call verified.
    node: Option<NodeId>,
    /// When the connection was last used.
    since_s: u64,
}

impl Migration {
    /// Sends keys to the target.
    ///
    /// `request` appends the request for the key with the given index, or returns false if that key
    /// no longer exists. If the connection breaks before the first reply for a key, this tries once
    /// more, because the target may have closed a cached connection.
    pub fn deliver(
        &mut self,
        connector: &Connector,
        params: &MigrateRequest<'_>,
        now_s: u64,
        mut request: impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> MigrateOutcome {
        let mut has_retry_left = params.may_repeat;
        let node = params.identity.as_ref().map(IdentityCheck::node);
        loop {
            let (mut connection, db) = self.take(&params.target, node).unwrap_or_else(|| {
                (Outgoing::new(connector.connect(params.target.clone(), None)), None)
            });
            let (outcome, may_repeat) = Transfer::run(&mut connection, params, db, &mut request);

            if outcome.failure.is_none() {
                // After an error reply, the selected database is unknown.
                let db = outcome.refusal.is_none().then_some(params.db);
                let host = params.target.host.clone();
                let port = params.target.port;
                self.keep(CachedConnection { host, port, connection, db, node, since_s: now_s });
            }

            if !(may_repeat && std::mem::take(&mut has_retry_left)) {
                return outcome;
            }
        }
    }

    /// Closes connections that were unused for too long.
    pub fn close_idle(&mut self, now_s: u64) {
        self.kept.retain(|kept| now_s.saturating_sub(kept.since_s) <= MIGRATE_SOCKET_IDLE_S);
    }

    /// The number of cached connections.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Takes the connection to `target` out of the cache, and returns it with its selected database
    /// if it still works. The database is `None` unless the connection was verified for `node`.
    fn take(
        &mut self,
        target: &Destination,
        node: Option<NodeId>,
    ) -> Option<(Outgoing, Option<i64>)> {
        let is_wanted =
            |kept: &CachedConnection| kept.host == target.host && kept.port == target.port;
        let CachedConnection { mut connection, db, node: checked, .. } =
            self.kept.remove(self.kept.iter().position(is_wanted)?);
        let db = if node.is_none() || node == checked { db } else { None };

        // No reply is outstanding, so any input, including EOF, makes the connection unusable.
        connection.poll().ok()?.is_none().then_some((connection, db))
    }

    /// Adds a connection to the cache, evicting the least recently used one if the cache is full.
    fn keep(&mut self, kept: CachedConnection) {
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
            migration.keep(CachedConnection {
                host,
                port,
                connection,
                db: Some(7),
                node: None,
                since_s: 0,
            });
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
            migration.keep(CachedConnection {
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
