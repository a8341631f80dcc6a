//! Sends the remaining keys of a slot that somebody has left half-moved. The node is its own client
//! for this, and sends MIGRATE as redis-cli would. So the keys take the one way that is safe in a
//! failover (`protocol/leaving.rs`).

use std::io;

use base::resp::Outgoing;
use base::slots::Slot;
use cluster::NodeId;

use super::handshake::connect;
use super::{Env, SlotMigrations};
use crate::migration::handshake::login;

/// The keys of one MIGRATE.
const BATCH_KEYS: usize = 100;
const MIGRATE_TIMEOUT: &[u8] = b"5000";
/// The longest wait for a reply.
const PATIENCE_MS: u64 = 60_000;

pub(super) struct Remainder {
    slot: Slot,
    target: NodeId,
    connection: Outgoing,
    /// The number of requests without a reply, and when the last was sent.
    awaited: (usize, u64),
    /// Whether the running batch is the last one.
    is_stopped: bool,
}

impl SlotMigrations {
    /// Begins to send all keys of a migrating slot, unless other keys are on their way.
    pub fn send_keys(&mut self, slot: Slot, target: NodeId, env: &mut Env<'_>) {
        if self.is_idle() {
            let mut connection = connect(&env.cluster.me().address, env);
            let login = login(env.config);
            let awaited = (login.is_some().into(), env.now.ms());
            connection.output().extend(login.unwrap_or_default());
            self.remainder =
                Some(Remainder { slot, target, connection, awaited, is_stopped: false });
        }
    }

    /// Ends what [`SlotMigrations::send_keys`] has begun, after the running batch.
    pub fn stop_sending_keys(&mut self) {
        if let Some(remainder) = &mut self.remainder {
            remainder.is_stopped = true;
        }
    }

    pub(super) fn poll_remainder(&mut self, env: &Env<'_>) {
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
    fn poll(&mut self, env: &Env<'_>) -> io::Result<bool> {
        loop {
            if self.awaited.0 == 0 && !self.request_batch(env) {
                return Ok(false);
            }
            let traffic = self.connection.poll()?;
            match self.connection.next_line()? {
                Some([b'+', ..]) => self.awaited.0 -= 1,
                Some(line) => return Err(io::Error::other(String::from_utf8_lossy(line))),
                None if env.now.ms() - self.awaited.1 > PATIENCE_MS => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                None if traffic.is_none() => return Ok(true),
                None => {}
            }
        }
    }

    /// Returns false if no key is left, or if the slot no longer moves to the target.
    fn request_batch(&mut self, env: &Env<'_>) -> bool {
        let (cluster, keyspace, config) = (&*env.cluster, &*env.keyspace, env.config);
        let target = cluster.slots().migrating_to(self.slot).map(|node| &cluster.nodes()[node]);
        let target = target.filter(|node| node.id == self.target && !self.is_stopped);
        let db = (0..keyspace.databases()).find(|&db| keyspace.count_in_slot(db, self.slot) > 0);
        let (Some(target), Some(db)) = (target, db) else { return false };
        let port = if config.tls_cluster { target.address.tls_port } else { target.address.port };
        let (ip, port, number) = (target.address.ip.as_bytes(), port.to_string(), db.to_string());
        // The source serves a key as long as it has one. So its copy is the newer one.
        let mut request: Vec<&[u8]> = vec![
            b"MIGRATE",
            ip,
            port.as_bytes(),
            b"",
            number.as_bytes(),
            MIGRATE_TIMEOUT,
            b"REPLACE",
        ];
        match (&config.masteruser, &config.masterauth) {
            (Some(user), Some(password)) => request.extend([&b"AUTH2"[..], user, password]),
            (None, Some(password)) => request.extend([&b"AUTH"[..], password]),
            (_, None) => {}
        }
        request.push(b"KEYS");
        request
            .extend(keyspace.iter_slot(db, self.slot).take(BATCH_KEYS).map(|record| record.key()));
        self.connection.request(&[b"SELECT", number.as_bytes()]);
        self.connection.request(&request);
        self.awaited = (2, env.now.ms());
        true
    }
}
