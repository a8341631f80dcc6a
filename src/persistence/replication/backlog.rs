//! How much of the log (the replication stream) is kept for replicas, and how far a replica may
//! fall behind.
//!
//! The backlog is the newest part of the log, kept for replicas that reconnect. Older bytes are
//! retained as long as a connected replica needs them. Clients never wait for a slow replica.
//! Instead, its part of the log is spooled to a temporary file, until sending a new snapshot would
//! be cheaper.

use std::ops::{Range, RangeInclusive};

use base::alloc;
use base::limits::{LOG_BEHIND_BYTES_MAX, SPOOL_BYTES_MIN};
use clients::ClientId;
use config::{Config, MaxMemory, OutputClass, OutputLimit};
use storage::log::Log;

use super::session::ReplicaSession;
use super::{Replication, ReplicationEnv};
use crate::spool::Spool;

/// The backlog's idle timer and its temporary file. The bytes in memory belong to the `Log`.
#[derive(Default)]
pub(super) struct Backlog {
    /// When the last replica left, or when this node became a primary.
    pub(super) used_ms: u64,
    /// The file for replicas that are far behind.
    spool: Option<Spool>,
    /// The offsets that can be read from `spool`.
    spooled: Range<u64>,
}

impl Backlog {
    pub(super) fn spool(&self) -> Option<&Spool> {
        self.spool.as_ref()
    }

    /// The oldest offset that must stay in memory for a replica at the offset `next`.
    fn needed_from(&self, next: u64) -> u64 {
        if self.spooled.contains(&next) { self.spooled.end } else { next }
    }
}

/// How the unsent bytes of the log count against `client-output-buffer-limit`.
pub struct OutputBudget {
    pub unsent_bytes: u64,
    pub limit: OutputLimit,
    /// Whether the replica must be closed even if it is within `limit`.
    pub is_too_far_behind: bool,
}

/// The size of the log's blocks that suits `repl-backlog-size`.
pub fn log_block_bytes(config: &Config) -> u64 {
    config.repl_backlog_size / 16
}

/// `client-output-buffer-limit` for replicas.
pub fn replica_output_limit(config: &Config) -> OutputLimit {
    let mut limit = config.client_output_buffer_limit[OutputClass::Replica];
    if limit.hard_bytes > 0 {
        // The backlog needs this memory anyway.
        limit.hard_bytes = limit.hard_bytes.max(config.repl_backlog_size);
    }
    limit
}

impl Replication {
    /// Starts to keep the log for replicas, unless it is already kept.
    pub fn open_backlog(&mut self, env: &mut ReplicationEnv<'_>) {
        if !env.log.has_backlog() {
            // The log lacks earlier changes, so a new history begins.
            self.history.restart();
            env.log.set_block_bytes(log_block_bytes(env.config));
            env.keep_backlog(true);
            log::info!(
                "Replication backlog created, my new replication IDs are '{}' and '{}'",
                self.history.id,
                self.history.previous_id()
            );
        }
    }

    /// Frees the backlog of a primary that has had no replicas for `repl-backlog-ttl` seconds.
    pub(super) fn close_unused_backlog(&mut self, env: &mut ReplicationEnv<'_>) {
        let ttl_s = env.config.repl_backlog_ttl;
        let idle_s = env.now.ms().saturating_sub(self.backlog.used_ms) / 1000;
        // The members of a shard, and clients that read the log, rely on the offsets.
        let is_needed = self.is_replica()
            || env.sections.rules().needs_complete_log
            || env.cluster.as_ref().is_some_and(|cluster| cluster.role().has_members());
        if !is_needed && env.log.has_backlog() && ttl_s > 0 && idle_s > ttl_s {
            // Later changes are missing in the log, so a new history begins.
            self.history.restart();
            env.keep_backlog(false);
            log::info!(
                "Replication backlog freed after {ttl_s} seconds without connected replicas."
            );
        }
    }

    /// The oldest offset that must stay in memory while there is a backlog.
    #[inline]
    pub fn oldest_needed(&self, log: &Log, config: &Config) -> u64 {
        let needed = self
            .sessions
            .iter()
            .filter_map(|session| Some(self.backlog.needed_from(session.next?)));
        needed.fold(log.end().saturating_sub(config.repl_backlog_size), u64::min)
    }

    /// The offsets from which a replica can continue. The oldest bytes may be in a file.
    pub fn kept_log(&self, log: &Log) -> RangeInclusive<u64> {
        let spooled = &self.backlog.spooled;
        // The file only extends the range if there is no gap between it and the bytes in memory.
        let is_joined = (spooled.start..=spooled.end).contains(&log.start());
        let start = if is_joined { spooled.start } else { log.start() };
        start..=log.end()
    }

    /// Works out which output buffer limit applies to a replica, and whether it has fallen too far
    /// behind. Returns `None` if the client is not a replica.
    ///
    /// `memory_max` limits how many bytes of the log a replica may pin in memory. It is set when
    /// `maxmemory` is a percentage, where a growing log would evict keys or get the process killed.
    pub fn output_budget(
        &self,
        client: ClientId,
        log: &Log,
        config: &Config,
        memory_max: Option<u64>,
        now_ms: u64,
    ) -> Option<OutputBudget> {
        let session = self.sessions.iter().find(|session| session.client == client)?;
        let configured = replica_output_limit(config);
        let unsent_bytes = session.unsent_bytes(log);

        // A replica that makes progress gets more room, because closing it forces a new snapshot.
        let limit = match (session.makes_progress(now_ms), session.has_caught_up) {
            (false, _) => configured,
            (true, false) => OutputLimit { hard_bytes: 0, soft_bytes: 0, ..configured },
            (true, true) => OutputLimit { hard_bytes: 0, ..configured },
        };

        let in_memory = session.next.map_or(0, |next| log.end() - self.backlog.needed_from(next));
        let hard_bytes = configured.hard_bytes;
        let is_too_far_behind = if memory_max.is_some_and(|max| in_memory > max) {
            true
        } else if hard_bytes == 0 || unsent_bytes < hard_bytes {
            false
        } else if self.spools.have_failed(now_ms) {
            in_memory >= hard_bytes
        } else {
            // Tolerate a lag of up to the size of a new snapshot. Changes made during the replica's
            // own snapshot do not count, unless they are still in memory.
            let behind = session.first_gap_bytes.map_or(0, |gap| unsent_bytes.saturating_sub(gap));
            let log_only_bytes = log.memory() - log.shared_memory();
            let snapshot_bytes = (alloc::used_memory() as u64).saturating_sub(log_only_bytes);
            behind.max(in_memory) >= hard_bytes + snapshot_bytes + LOG_BEHIND_BYTES_MAX
        };

        Some(OutputBudget { unsent_bytes, limit, is_too_far_behind })
    }

    /// Appends new log blocks to the temporary file. The file is created when a replica falls far
    /// behind, and closed when no replica needs it any more.
    pub(super) fn spool_log(&mut self, env: &mut ReplicationEnv<'_>) {
        let log = &*env.log;
        let oldest =
            self.sessions.iter().filter_map(|session| session.next).min().unwrap_or(log.end());

        match &mut self.backlog.spool {
            Some(spool) if spool.has_failed() => {
                self.spools.note_failure(env.now.ms());
                self.close_log_spool(env);
            }
            Some(spool) if oldest < log.start() || log.end() - oldest > SPOOL_BYTES_MIN => {
                for block in log.sealed_blocks(spool.end()) {
                    spool.push(block);
                }
                self.backlog.spooled = spool.release(oldest)..spool.written();
            }
            Some(_) => self.close_log_spool(env),
            None if self.sessions.iter().any(|session| needs_spool(session, env)) => {
                self.backlog.spool =
                    self.spools.create(oldest, env.config, env.waker, env.now.ms());
            }
            None => {}
        }
    }

    /// Closes the temporary file, and disconnects the replicas that still need it.
    fn close_log_spool(&mut self, env: &mut ReplicationEnv<'_>) {
        self.backlog.spool = None;
        self.backlog.spooled = 0..0;

        let start = env.log.start();
        self.close_sessions(env, |session| session.next.is_some_and(|next| next < start));
    }
}

/// Whether a replica is far enough behind to need the temporary file. As in Redis, a replica that
/// has caught up once may use memory up to its hard limit, unless `maxmemory` is a percentage and
/// that memory would evict keys.
fn needs_spool(session: &ReplicaSession, env: &ReplicationEnv<'_>) -> bool {
    let threshold = SPOOL_BYTES_MIN + env.config.repl_backlog_size;
    let memory_max = match env.config.maxmemory {
        MaxMemory::Bytes(_) if session.has_caught_up => replica_output_limit(env.config).hard_bytes,
        MaxMemory::Bytes(_) | MaxMemory::Share(_) => 0,
    };
    session.unsent_bytes(env.log) > threshold.max(memory_max)
}
