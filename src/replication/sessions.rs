//! The replicas of this node, their progress, and their options from REPLCONF. Commands, gates and
//! INFO read this state. `replication/feed.rs` owns the connections and updates the state.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use bitflags::bitflags;

use crate::base::alloc;
use crate::base::limits::{LOG_BEHIND_BYTES_MAX, SPOOL_BYTES_MIN};
use crate::clients::client::Acks;
use crate::clients::{Client, ClientId};
use crate::cluster::NodeId;
use crate::config::{MaxMemory, OutputClass, OutputLimit, ReplicaOf};
use crate::core::Core;
use crate::log::Follower;
use crate::observe::fields::Fields;

bitflags! {
    /// Parts of the protocol that a replica supports (Redis: SLAVE_CAPA).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Capabilities: u8 {
        /// A snapshot of unknown length that ends with a mark.
        const EOF = 1 << 0;
        /// A new replication id in the reply to PSYNC.
        const PSYNC2 = 1 << 1;
    }
}

/// The parts of the data set that a snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    /// All keys.
    pub keys: bool,
    /// All function libraries.
    pub functions: bool,
}

impl Contents {
    /// The whole data set.
    pub const ALL: Contents = Contents { keys: true, functions: true };
}

/// The options that a client sets with REPLCONF.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The port that the replica listens on, or 0.
    pub port: i64,
    /// The address that the replica announces, if it differs from its real address.
    pub address: Option<Box<str>>,
    /// The node ID of a replica in cluster mode. Replicas that run Redis do not send it.
    pub node: Option<NodeId>,
    /// The parts of the protocol that the replica supports.
    pub capabilities: Capabilities,
    /// Whether the client wants only a snapshot, without the changes after it.
    pub snapshot_only: bool,
    /// The parts of the snapshot that the client wants.
    pub contents: Contents,
}

impl Default for Introduction {
    fn default() -> Self {
        Introduction {
            port: 0,
            address: None,
            node: None,
            capabilities: Capabilities::empty(),
            snapshot_only: false,
            contents: Contents::ALL,
        }
    }
}

/// The progress of a replica's synchronization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The replica waits, and its snapshot has not begun (Redis: WAIT_BGSAVE_START).
    Waits,
    /// The snapshot for the replica is being made (Redis: WAIT_BGSAVE_END).
    Joined,
    /// The snapshot is complete, and the replica is still receiving it (Redis: SEND_BULK).
    Receives,
    /// The replica gets the changes from the log.
    Online,
}

impl Stage {
    /// The word in INFO.
    pub fn word(self) -> &'static str {
        match self {
            Stage::Waits | Stage::Joined => "wait_bgsave",
            Stage::Receives => "send_bulk",
            Stage::Online => "online",
        }
    }
}

/// One replica. All offsets are offsets in the log.
#[derive(Debug)]
pub struct Replica {
    /// The client of the replica's connection.
    pub client: ClientId,
    /// The options from REPLCONF.
    pub introduction: Introduction,
    /// The real address of the replica.
    pub ip: Box<str>,
    /// The progress of the synchronization.
    pub stage: Stage,
    /// Whether the replica has used SYNC instead of PSYNC. Then it sends no acknowledgements.
    pub uses_sync: bool,
    /// The offset of the next byte to send. `None` before the snapshot begins, and for clients that
    /// want only a snapshot.
    pub next: Option<u64>,
    /// The offset up to which the replica has processed the log.
    pub acked: u64,
    /// The offset up to which the replica has the log on disk.
    pub synced: u64,
    /// When the replica last showed that it is alive, in ms since the epoch. It does so with an
    /// acknowledgement, or with an empty line while it loads its snapshot.
    pub acked_ms: u64,
    /// Whether the replica has sent an acknowledgement, which shows that its snapshot is loaded.
    /// Also true if the replica continues without a snapshot.
    pub answers: bool,
    /// Whether the replica was sent the whole log at least once. Until then, its synchronization
    /// continues.
    pub has_caught_up: bool,
    /// The number of unsent bytes of the log when the replica finished loading its snapshot.
    /// `None` before that, and 0 after the replica has caught up.
    pub first_gap_bytes: Option<u64>,
    /// When the replica last accepted bytes or had nothing left to accept, in ms since the epoch.
    pub fed_ms: u64,
}

impl Replica {
    /// Creates a replica that waits for a snapshot.
    pub fn new(client: &mut Client, uses_sync: bool, now_ms: u64) -> Replica {
        let ip = client.peer.rsplit_once(':').map_or("", |(ip, _)| ip);
        Replica {
            client: client.id,
            ip: ip.trim_matches(['[', ']']).into(),
            introduction: client.introduction.take().map_or_else(Introduction::default, |it| *it),
            stage: Stage::Waits,
            uses_sync,
            next: None,
            acked: 0,
            synced: 0,
            acked_ms: now_ms,
            answers: false,
            has_caught_up: false,
            first_gap_bytes: None,
            fed_ms: now_ms,
        }
    }

    /// The announced address of the replica, or else its real address.
    pub fn address(&self) -> &str {
        self.introduction.address.as_deref().unwrap_or(&self.ip)
    }

    /// The address at which the replica listens.
    pub fn listens_at(&self) -> ReplicaOf {
        ReplicaOf {
            host: self.address().as_bytes().to_vec(),
            port: u16::try_from(self.introduction.port).unwrap_or(0),
        }
    }

    /// The name of the replica in the server log (Redis: replicationGetSlaveName).
    pub fn name(&self) -> String {
        match self.introduction.port {
            0 => format!("{}:<unknown-replica-port>", self.address()),
            port => format!("{}:{port}", self.address()),
        }
    }

    /// Whether the replica has recently accepted bytes, or has reported that it loads its snapshot.
    pub fn makes_progress(&self, now_ms: u64) -> bool {
        // A replica that loads its snapshot reports less regularly.
        let silence_ms_max = if self.has_caught_up { 3000 } else { 8000 };
        let last_ms = if self.answers { self.fed_ms } else { self.fed_ms.max(self.acked_ms) };
        now_ms.abs_diff(last_ms) < silence_ms_max
    }

    /// Returns the seconds since the replica last showed that it is alive.
    pub fn lag_s(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.acked_ms) / 1000
    }
}

/// The largest number of names in `Replicas::older`.
const OLDER_MAX: usize = 1000;

/// All replicas of a node, in the order of their synchronization.
#[derive(Debug, Default)]
pub struct Replicas {
    list: Vec<Replica>,
    /// When the last replica left, in ms since the epoch. Valid only while there are no replicas.
    pub none_since_ms: u64,
    /// Whether this node has had a replica since it became a primary.
    pub know_current_id: bool,
    /// The names of replicas that have left during or after a snapshot, without an acknowledgement.
    /// They may need an older format.
    older: BTreeSet<String>,
    /// The range of log offsets that a temporary file keeps for replicas that are far behind.
    pub spooled: Range<u64>,
    /// After a failure of a temporary file, no new one is created before this time, in seconds
    /// since the epoch.
    pub spool_after_s: u64,
}

impl Replicas {
    /// Adds a replica.
    pub fn add(&mut self, replica: Replica) {
        self.know_current_id = true;
        self.list.push(replica);
    }

    /// Iterates over all replicas.
    pub fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.list.iter()
    }

    /// Iterates over all replicas.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.list.iter_mut()
    }

    /// Number of replicas, including those that are not synchronized yet.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether there are no replicas.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the replica of a client connection.
    pub fn get(&self, client: ClientId) -> Option<&Replica> {
        self.list.iter().find(|replica| replica.client == client)
    }

    /// Returns the replica of a client connection.
    pub fn get_mut(&mut self, client: ClientId) -> Option<&mut Replica> {
        self.list.iter_mut().find(|replica| replica.client == client)
    }

    /// Removes the replica of a client connection.
    pub fn remove(&mut self, client: ClientId, now_ms: u64) -> Option<Replica> {
        let index = self.list.iter().position(|replica| replica.client == client)?;
        self.none_since_ms = now_ms;
        let replica = self.list.remove(index);
        // Redis 7.0 closes the connection if it does not know the version of the snapshot.
        let has_left_early =
            replica.stage != Stage::Waits && !replica.answers && !replica.uses_sync;
        if has_left_early && !replica.introduction.snapshot_only && self.older.len() < OLDER_MAX {
            self.older.insert(replica.name());
        }
        Some(replica)
    }

    /// Whether a replica may need a snapshot that Redis 7.0 can read.
    pub fn needs_older_format(&self, replica: &Replica) -> bool {
        self.older.contains(&replica.name())
    }

    /// Iterates over the replicas that get the changes.
    pub fn online(&self) -> impl Iterator<Item = &Replica> {
        self.iter().filter(|replica| replica.stage == Stage::Online)
    }

    /// Returns the offset of the oldest byte that a replica needs in memory.
    fn oldest_needed(&self) -> Option<u64> {
        self.iter().filter_map(|replica| Some(self.needed_from(replica.next?))).min()
    }

    /// Returns the oldest log offset that must stay in memory for a replica at offset `next`.
    fn needed_from(&self, next: u64) -> u64 {
        if self.spooled.contains(&next) { self.spooled.end } else { next }
    }

    /// Returns the offset of the oldest byte that a replica still has to get.
    pub fn oldest_unsent(&self) -> Option<u64> {
        self.iter().filter_map(|replica| replica.next).min()
    }
}

impl Core {
    /// Starts to keep the log for replicas, unless it is already kept.
    pub fn open_backlog(&mut self) {
        if !self.log.has_backlog() {
            // The log lacks earlier changes, so a new history begins.
            self.replication.history.restart();
            self.fit_log();
            self.follow_changes(Follower::Replicas, true);
            log::info!(
                "Replication backlog created, my new replication IDs are '{}' and '{}'",
                self.replication.history.id,
                self.replication.history.previous_id()
            );
        }
    }

    /// Adapts the blocks of the log to the size of the backlog.
    pub fn fit_log(&mut self) {
        self.log.set_block_bytes(self.config.repl_backlog_size / 16);
    }

    /// Frees the part of the log that the replicas, the backlog and the append-only file no longer
    /// need. The append-only file has all bytes up to `filed`.
    #[inline]
    pub fn release_log(&mut self, filed: u64) {
        let end = self.log.end();
        let needed = if self.log.has_backlog() { self.oldest_byte_for_replicas() } else { end };
        self.log.release(needed.min(filed));
    }

    fn oldest_byte_for_replicas(&self) -> u64 {
        let backlog = self.log.end().saturating_sub(self.config.repl_backlog_size);
        self.replication.replicas.oldest_needed().map_or(backlog, |needed| needed.min(backlog))
    }

    /// Returns the part of the log that replicas can get: the offset of its oldest byte, and the
    /// offset of its end. The oldest bytes may be in a file.
    pub fn kept_log(&self) -> RangeInclusive<u64> {
        let (log, spooled) = (&self.log, &self.replication.replicas.spooled);
        let is_joined = (spooled.start..=spooled.end).contains(&log.start());
        let start = if is_joined { spooled.start.min(log.start()) } else { log.start() };
        start..=log.end()
    }

    /// Returns the number of bytes of the log that wait to be sent to a replica.
    pub(crate) fn unsent_bytes(&self, replica: &Replica) -> u64 {
        replica.next.map_or(0, |next| self.log.end() - next)
    }

    /// Returns client-output-buffer-limit for replicas.
    fn configured_replica_limit(&self) -> OutputLimit {
        let mut limit = self.config.client_output_buffer_limit[OutputClass::Replica];
        if limit.hard_bytes > 0 {
            // The backlog needs this memory anyway.
            limit.hard_bytes = limit.hard_bytes.max(self.config.repl_backlog_size);
        }
        limit
    }

    /// Returns the limit of unsent bytes at which a replica is closed. A replica that makes
    /// progress gets more room, because closing it would force a new snapshot. Its hard limit is
    /// in [`Core::is_too_far_behind`].
    pub(crate) fn replica_limit(&self, replica: &Replica) -> OutputLimit {
        let limit = self.configured_replica_limit();
        match (replica.makes_progress(self.now.ms()), replica.has_caught_up) {
            (false, _) => limit,
            (true, false) => OutputLimit { hard_bytes: 0, soft_bytes: 0, ..limit },
            (true, true) => OutputLimit { hard_bytes: 0, ..limit },
        }
    }

    /// Whether a replica is so far behind that a temporary file must keep its part of the log. A
    /// replica that has caught up once may use memory up to its hard limit, as in Redis. But with a
    /// percentage as maxmemory, that memory would evict keys.
    pub fn needs_spool(&self) -> bool {
        let least = SPOOL_BYTES_MIN + self.config.repl_backlog_size;
        let in_sync_max = match self.config.maxmemory {
            MaxMemory::Bytes(_) => least.max(self.configured_replica_limit().hard_bytes),
            MaxMemory::Share(_) => least,
        };
        self.replication.replicas.iter().any(|replica| {
            self.unsent_bytes(replica) > if replica.has_caught_up { in_sync_max } else { least }
        })
    }

    /// Whether a replica must be closed although it makes progress. Clients never wait for a slow
    /// replica. A temporary file keeps its part of the log, until a new snapshot would be shorter.
    pub(crate) fn is_too_far_behind(&self, replica: &Replica) -> bool {
        let (hard_bytes, log) = (self.configured_replica_limit().hard_bytes, &self.log);
        let Some(next) = replica.next else { return false };
        let replicas = &self.replication.replicas;
        let in_memory = log.end() - replicas.needed_from(next);
        let limits = self.memory.limits;
        // With a percentage as maxmemory, the log would evict keys or get the process killed.
        if limits.critical_bytes > 0 && in_memory > limits.evict_bytes as u64 / 2 {
            return true;
        }
        let unsent = log.end() - next;
        if hard_bytes == 0 || unsent < hard_bytes {
            return false;
        }
        if self.now.seconds() < replicas.spool_after_s {
            return in_memory >= hard_bytes;
        }
        // The changes during the snapshot do not count, unless they are still in memory.
        let behind = replica.first_gap_bytes.map_or(0, |gap| unsent.saturating_sub(gap));
        let snapshot_bytes = (alloc::used_memory() as u64).saturating_sub(log.memory());
        behind.max(in_memory) >= hard_bytes + snapshot_bytes + LOG_BEHIND_BYTES_MAX
    }

    /// Returns the memory of the log in bytes, or 0 if the log is not kept for replicas.
    pub fn log_bytes(&self) -> u64 {
        if self.log.has_backlog() { self.log.memory() } else { 0 }
    }

    /// Returns the memory of the log beyond the size of the backlog, in bytes. This memory is freed
    /// when replicas have read the log, so no key is evicted because of it.
    pub fn log_surplus_bytes(&self) -> u64 {
        self.log_bytes().saturating_sub(self.config.repl_backlog_size)
    }

    /// Returns whether this node has a change on disk, and the number of replicas that have the
    /// change. For WAITAOF, replicas count only if they have the change on disk.
    pub fn copies_of(&self, acks: &Acks) -> (bool, i64) {
        let has_copy = |replica: &&Replica| {
            acks.offset <= if acks.on_disk.is_some() { replica.synced } else { replica.acked }
        };
        let is_synced = self.append_only.synced.is_some_and(|synced| synced >= acks.offset);
        (is_synced, self.replication.replicas.online().filter(has_copy).count() as i64)
    }

    /// Whether a change has enough acknowledgements for WAIT or WAITAOF.
    pub fn has_copies(&self, acks: &Acks) -> bool {
        let (is_synced, replicas) = self.copies_of(acks);
        replicas >= acks.replicas && (is_synced || acks.on_disk != Some(true))
    }

    /// Whether all replicas have acknowledged the log up to `offset`.
    pub fn replicas_have(&self, offset: u64) -> bool {
        self.replication.replicas.iter().all(|replica| replica.acked >= offset)
    }

    /// Adds a field of INFO for each replica.
    pub fn describe_replicas(&self, fields: &mut Fields) {
        for (index, replica) in self.replication.replicas.iter().enumerate() {
            let lag_s = match replica.stage {
                Stage::Online => replica.lag_s(self.now.ms()),
                Stage::Waits | Stage::Joined | Stage::Receives => 0,
            };
            fields.add_group("slave", index, |parts| {
                parts.add("ip", replica.address().to_string());
                parts.add("port", replica.introduction.port);
                parts.add("state", replica.stage.word());
                parts.add("offset", replica.acked);
                parts.add("lag", lag_s);
            });
        }
    }
}
