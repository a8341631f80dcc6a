//! Sends the remaining keys of a slot whose key-by-key migration was abandoned halfway.
//!
//! The node connects to itself and sends MIGRATE as redis-cli would, so that the keys take the only
//! path that is safe during a failover (`protocol/in_flight.rs`).

use std::io;

use base::resp::Outgoing;
use base::slots::Slot;
use clients::handshake::login;
use cluster::NodeId;

use super::handshake::connect;
use super::{MigrationEnv, SlotMigrations};

/// The number of keys per MIGRATE.
const BATCH_KEYS: usize = 100;
/// The timeout argument of MIGRATE, in milliseconds.
const MIGRATE_TIMEOUT: &[u8] = b"5000";
/// The longest wait for a reply.
const REPLY_TIMEOUT_MS: u64 = 60_000;

/// The task of moving the remaining keys of `slot` to `target`, one MIGRATE at a time.
pub(super) struct Remainder {
    slot: Slot,
    target: NodeId,
    connection: Outgoing,
    /// The number of unanswered requests.
    pending_replies: usize,
    /// When the last request was sent.
    requested_ms: u64,
    /// Whether the running batch is the last one.
    is_stopped: bool,
}

impl SlotMigrations {
    /// Starts sending all keys of a migrating slot, unless another migration is running.
    pub fn send_keys(&mut self, slot: Slot, target: NodeId, env: &mut MigrationEnv<'_>) {
        if !self.is_idle() {
            return;
        }

        let mut connection = connect(&env.cluster.me().address, env);
        let login = login(env.config);
        let pending_replies = usize::from(login.is_some());
        connection.output().extend(login.unwrap_or_default());
        self.remainder = Some(Remainder {
            slot,
            target,
            connection,
            pending_replies,
            requested_ms: env.now.ms(),
            is_stopped: false,
        });
    }

    /// Ends what [`SlotMigrations::send_keys`] has begun, after the running batch.
    pub fn stop_sending_keys(&mut self) {
        if let Some(remainder) = &mut self.remainder {
            remainder.is_stopped = true;
        }
    }

    pub(super) fn poll_remainder(&mut self, env: &MigrationEnv<'_>) {
        let Some(remainder) = &mut self.remainder else { return };
        match remainder.poll(env) {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                let reason = format!("Slot {} cannot be completed: {error}", remainder.slot.0);
                self.failure = Some((reason, env.now.ms()));
            }
        }
        self.remainder = None;
    }
}

impl Remainder {
    /// Returns whether there is more to do.
    fn poll(&mut self, env: &MigrationEnv<'_>) -> io::Result<bool> {
        loop {
            if self.pending_replies == 0 && !self.request_batch(env) {
                return Ok(false);
            }

            let traffic = self.connection.poll()?;
            match self.connection.next_line()? {
                Some([b'+', ..]) => self.pending_replies -= 1,
                Some(line) => return Err(io::Error::other(String::from_utf8_lossy(line))),
                None if env.now.ms() - self.requested_ms > REPLY_TIMEOUT_MS => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                None if traffic.is_none() => return Ok(true),
                None => {}
            }
        }
    }

    /// Queues SELECT and MIGRATE for the next keys. Returns false if no key is left, or if the slot
    /// no longer moves to the target.
    fn request_batch(&mut self, env: &MigrationEnv<'_>) -> bool {
        let cluster = &*env.cluster;
        let keyspace = &*env.keyspace;
        let config = env.config;
        let target = cluster.slots().migrating_to(self.slot).map(|node| &cluster.nodes()[node]);
        let target = target.filter(|node| node.id == self.target && !self.is_stopped);
        let db = (0..keyspace.databases()).find(|&db| keyspace.db(db).count_in_slot(self.slot) > 0);
        let (Some(target), Some(db)) = (target, db) else { return false };

        let port = if config.tls_cluster { target.address.tls_port } else { target.address.port };
        let ip = target.address.ip.as_bytes();
        let port = port.to_string();
        let db_arg = db.to_string();
        // REPLACE is safe: the source serves a key as long as it has it, so its copy is newer.
        let mut request: Vec<&[u8]> = vec![
            b"MIGRATE",
            ip,
            port.as_bytes(),
            b"",
            db_arg.as_bytes(),
            MIGRATE_TIMEOUT,
            b"REPLACE",
        ];
        match (&config.masteruser, &config.masterauth) {
            (Some(user), Some(password)) => request.extend([&b"AUTH2"[..], user, password]),
            (None, Some(password)) => request.extend([&b"AUTH"[..], password]),
            (_, None) => {}
        }
        request.push(b"KEYS");
        request.extend(
            keyspace.db(db).iter_slot(self.slot).take(BATCH_KEYS).map(|record| record.key()),
        );

        self.connection.request(&[b"SELECT", db_arg.as_bytes()]);
        self.connection.request(&request);
        self.pending_replies = 2;
        self.requested_ms = env.now.ms();
        true
    }
}
