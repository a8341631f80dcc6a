//! What commands and the cluster need of replication together with other subjects.

use super::group::asker;
use super::{Core, Task};
use crate::clients::client::{Acks, Client, ClientFlags};
use crate::config::ReplicaOf;
use crate::keyspace::ExpireMode;
use crate::log::{Follower, Position};
use crate::replication::NewRole;
use crate::resp::Error;

impl Core {
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.replication.is_replica()
    }

    /// Makes this node a replica of `primary`, or a primary. Commands see the new role at once. The
    /// connections change in a task.
    pub fn follow(&mut self, primary: Option<ReplicaOf>) {
        match primary {
            Some(_) => {
                let db = self.log.selected_db().unwrap_or(0);
                self.set_role(NewRole::Replica { db }, primary);
            }
            None if self.is_replica() => self.set_role(NewRole::Primary, None),
            None => {}
        }
    }

    /// Returns the error REDIRECT, if this node is a replica outside of a cluster and the client
    /// understands the error.
    pub fn redirect_to_primary(&self, client: &Client) -> Option<Error> {
        let is_wanted = client.is(ClientFlags::FOLLOWS_REDIRECT) && !self.config.cluster_enabled;
        if is_wanted && self.cluster.is_some() {
            let (host, port) = self.group_view()?.current_address(asker(client))?;
            return Some(Error::ToPrimary(format!("{host}:{port}").into()));
        }
        let primary = self.config.replicaof.as_ref().filter(|_| is_wanted)?;
        let host = String::from_utf8_lossy(&primary.host);
        Some(Error::ToPrimary(format!("{host}:{}", primary.port).into()))
    }

    /// The role of a replica that waits for a primary.
    pub fn waiting_role(&self) -> NewRole {
        let db = self.log.selected_db().unwrap_or(0);
        if self.is_replica() { NewRole::ReplicaAgain } else { NewRole::Replica { db } }
    }

    pub fn set_role(&mut self, role: NewRole, primary: Option<ReplicaOf>) {
        self.tasks.push(Task::ChangeRole { was_replica: self.is_replica() });
        self.replication.set_role(role, self.now.ms());
        self.config.replicaof = primary;
    }

    /// Adapts the log, the expiry and the gates to the role.
    pub fn apply_role(&mut self) {
        self.log.copy_primary(self.is_replica());
        self.keyspace.note_deletions(self.log.is_wanted());
        self.update_expire_mode();
        self.update_gates();
    }

    /// Whether this node is a primary that must win an election before it changes its keys.
    pub fn lacks_term(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.me().is_primary() && !cluster.leads())
    }

    /// Updates what lookups do with expired keys. This depends on pauses, loading, the role and the
    /// configuration. Call this after one of them has changed.
    pub fn update_expire_mode(&mut self) {
        let mode = if self.is_loading() {
            ExpireMode::Ignore
        } else if self.clients.pause().mode().is_some() || self.lacks_term() {
            // The data must not change.
            ExpireMode::Hide
        } else if !self.is_replica() && self.config.import_mode {
            ExpireMode::Import
        } else if !self.is_replica() {
            ExpireMode::Remove
        } else if self.config.replica_read_only {
            ExpireMode::Hide
        } else {
            ExpireMode::RemoveOnWrite
        };
        self.keyspace.set_expire_mode(mode);
    }

    /// Call this after the role or the configuration has changed.
    pub fn update_gates(&mut self) {
        let is_governed = self.cluster.as_ref().is_some_and(|cluster| cluster.is_governed());
        self.replication.update_gates(&self.config, is_governed);
        self.configure_durability();
    }

    /// Continues the replication history of a file that a starting node loads.
    pub fn continue_history(&mut self, position: Position, db: usize) {
        self.log.reset(position.offset);
        self.replication.continue_history(position, db, self.now.ms());
        self.follow_changes(Follower::Replicas, true);
    }

    /// Frees the part of the log that the replicas, the backlog and the append-only file no longer
    /// need. The append-only file has all bytes up to `aof_offset`.
    #[inline]
    pub fn release_log(&mut self, aof_offset: u64) {
        let needed = match self.log.has_backlog() {
            true => self.replication.oldest_needed(&self.log, &self.config),
            false => self.log.end(),
        };
        let exported = self.migration.slots.needed_offset().unwrap_or(u64::MAX);
        self.log.release(needed.min(aof_offset).min(exported));
    }

    /// The memory of the log in bytes, or 0 if the log is not kept for replicas.
    pub(super) fn log_bytes(&self) -> u64 {
        if self.log.has_backlog() { self.log.memory() } else { 0 }
    }

    /// The memory of the log beyond the size of the backlog, in bytes. This memory is freed when
    /// replicas have read the log, so no key is evicted because of it.
    pub(super) fn log_surplus_bytes(&self) -> u64 {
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
