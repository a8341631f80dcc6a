//! Connects replication with the log, the memory limits and the append-only file.

use super::Core;
use crate::clients::client::Acks;
use crate::log::{Follower, Position};

impl Core {
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.replication.is_replica()
    }

    /// Continues the replication history of a file that a starting node loads.
    pub fn continue_history(&mut self, position: Position, db: usize) {
        self.log.reset(position.offset);
        self.replication.continue_history(position, db, self.now.ms());
        self.follow_changes(Follower::Replicas, true);
    }

    /// Frees the part of the log that the replicas, the backlog and the append-only file no longer
    /// need. The append-only file has all bytes up to `filed`.
    #[inline]
    pub fn release_log(&mut self, filed: u64) {
        let needed = match self.log.has_backlog() {
            true => self.replication.oldest_needed(&self.log, &self.config),
            false => self.log.end(),
        };
        self.log.release(needed.min(filed));
    }

    /// The memory of the log in bytes, or 0 if the log is not kept for replicas.
    pub fn log_bytes(&self) -> u64 {
        if self.log.has_backlog() { self.log.memory() } else { 0 }
    }

    /// The memory of the log beyond the size of the backlog, in bytes. This memory is freed when
    /// replicas have read the log, so no key is evicted because of it.
    pub fn log_surplus_bytes(&self) -> u64 {
        self.log_bytes().saturating_sub(self.config.repl_backlog_size)
    }

    /// Returns whether this node has a change on disk, and the number of replicas that have the
    /// change. For WAITAOF, replicas count only if they have the change on disk.
    pub fn copies_of(&self, acks: &Acks) -> (bool, i64) {
        let is_synced = self.aof.synced_offset().is_some_and(|synced| synced >= acks.offset);
        (is_synced, self.replication.copies_of(acks.offset, acks.on_disk.is_some()) as i64)
    }

    /// Whether a change has enough acknowledgements for WAIT or WAITAOF.
    pub fn has_copies(&self, acks: &Acks) -> bool {
        let (is_synced, replicas) = self.copies_of(acks);
        replicas >= acks.replicas && (is_synced || acks.on_disk != Some(true))
    }
}
