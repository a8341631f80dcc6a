//! What commands and the cluster need of replication together with other subjects.

use base::resp::{Error, write_command};
use storage::keyspace::ExpireMode;
use storage::log::{Follower, Position};

use super::group::asker;
use super::{Core, Task, propagation};
use crate::clients::client::{Acks, Client, ClientFlags};
use crate::config::ReplicaOf;
use crate::replication::NewRole;

impl Core {
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.replication.is_replica()
    }

    /// Whether this node is in a shard with members. Then only the log may change its data.
    #[inline]
    pub fn is_governed(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.members().is_governed())
    }

    /// Whether this node is a replica that refuses writes. A member may become the primary because
    /// of its offset, so `replica-read-only no` does not apply to it.
    pub fn is_read_only_replica(&self) -> bool {
        self.is_replica() && (self.config.replica_read_only || self.is_governed())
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
        if !client.is(ClientFlags::FOLLOWS_REDIRECT) || self.config.cluster_enabled {
            return None;
        }
        if self.cluster.is_some() {
            let (host, port) = self.group_view()?.current_address(asker(client))?;
            return Some(Error::ToPrimary(format!("{host}:{port}").into()));
        }
        let primary = self.config.replicaof.as_ref()?;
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
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.me().is_primary() && !cluster.role().leads())
    }

    /// Updates what lookups do with expired keys. This depends on pauses, loading, the role and the
    /// configuration. Call this after one of them has changed.
    pub fn update_expire_mode(&mut self) {
        let has_promise = self.quorum().is_required();
        let is_frozen = self.clients.pause().mode().is_some()
            || self.lacks_term()
            || self.is_read_only_replica();
        let mode = if self.is_loading() {
            ExpireMode::Ignore
        } else if is_frozen {
            if has_promise { ExpireMode::Await } else { ExpireMode::Hide }
        } else if self.is_replica() {
            ExpireMode::RemoveOnWrite
        } else if self.config.import_mode {
            if has_promise { ExpireMode::Ignore } else { ExpireMode::Import }
        } else {
            ExpireMode::Remove
        };
        self.keyspace.set_expire_mode(mode);
        self.keyspace.set_logs_shown_expiry(has_promise);
    }

    /// Asks the primary of this replica to remove a key or its fields, if they have expired.
    pub fn ask_about_due_key(&mut self, db: usize, key: &[u8]) {
        let primary = self.replication.primary_client().and_then(|id| self.clients.by_id_mut(id));
        let Some(primary) = primary else { return };
        let (token, mut digits) = (primary.token, itoa::Buffer::new());
        let words = [b"REPLCONF", &b"EXPIRE"[..], key, b"DB", digits.format(db).as_bytes()];
        let mut request = Vec::new();
        write_command(&mut request, words.into_iter());
        primary.reply.output.append(&request);
        self.clients.list_for_writing(token);
    }

    /// Answers [`Core::ask_about_due_key`], if this primary may remove keys now.
    pub fn expire_for_replica(&mut self, db: usize, key: &[u8]) {
        let may_answer = self.is_governed() && self.keyspace.expire_mode() != ExpireMode::Await;
        if may_answer && self.has_whole_data() && !self.is_loading() {
            self.run_own_unit("expire-cycle", None, |core| {
                let key = core.keyspace.key(key);
                core.keyspace.expire_if_needed(db, &key);
                core.keyspace.expire_fields_to_read(db, &key);
            });
            self.replication.tell_time(self.now.unix_ms());
        }
    }

    /// Call this after the role or the configuration has changed.
    pub fn update_gates(&mut self) {
        self.replication.update_gates(&self.config, self.is_governed());
        self.configure_durability();
    }

    /// Continues the replication history of a file that a starting node loads.
    pub fn continue_history(&mut self, position: Position, db: usize) {
        self.log.reset(position.offset);
        self.replication.continue_history(position, db, self.now.ms());
        propagation::set_follower(&mut self.log, &mut self.keyspace, Follower::Replicas, true);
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
