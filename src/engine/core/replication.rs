//! Connects replication with the keyspace, the log, the clients and the cluster.
//!
//! The *log* is the stream of all changes, which replicas and the AOF read. In *quorum mode*, the
//! nodes of a shard (its *members*) commit writes by quorum and elect their primary. The *gates*
//! are the checks that precede a command (`dispatch/gates.rs`).

use base::io::net::Waker;
use base::resp::{Error, write_command};
use clients::client::{Acks, Client, ClientFlags};
use config::ReplicaOf;
use persistence::replication::{NewRole, Replication, ReplicationAction, ReplicationEnv};
use persistence::snapshot::section::Sections;
use storage::keyspace::ExpireMode;
use storage::log::{LogConsumer, LogPosition};

use super::group::sentinel_caller;
use super::plugin::EngineEvent;
use super::{Core, Task, propagation};

impl Core {
    /// Calls a method of [`Replication`]. Also returns the actions that it has requested, which the
    /// event loop must perform.
    pub fn with_replication<R>(
        &mut self,
        waker: &Waker,
        call: impl FnOnce(&mut Replication, &mut ReplicationEnv<'_>) -> R,
    ) -> (R, Vec<ReplicationAction>) {
        let mut env = ReplicationEnv {
            aof_kept: self.confirmable_offset(),
            config: &self.config,
            now: self.now,
            log: &mut self.log,
            keyspace: &mut self.keyspace,
            scripts: &mut self.scripts,
            sections: Sections([&mut self.indexes, &mut self.plugins]),
            snapshots: &mut self.snapshots,
            cluster: self.cluster.as_deref_mut(),
            stats: &mut self.stats,
            pause: self.clients.pause(),
            aof_synced: self.aof.synced_offset(),
            port: self.ports.client,
            tls_port: self.ports.tls,
            connector: &self.connector,
            tls: self.certificates.for_primary(),
            reclaimer: &self.reclaimer,
            waker,
            actions: Vec::new(),
        };

        let result = call(&mut self.replication, &mut env);
        (result, env.actions)
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        self.replication.is_replica()
    }

    /// Returns true if this node's shard uses quorum replication, in which case every change to its
    /// data must go through the log.
    #[inline]
    pub fn is_quorum_mode(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.members().is_quorum_mode())
    }

    /// Returns true if this node is a replica that refuses writes. `replica-read-only no` is
    /// ignored in quorum mode, because a member may be elected on the strength of its offset alone.
    /// It is also ignored with a change feed, whose readers would miss the local writes.
    pub fn is_read_only_replica(&self) -> bool {
        self.is_replica() && (self.config.replica_read_only || self.must_match_log())
    }

    /// Whether an offset must identify this node's data, so that no change may bypass the log.
    pub fn must_match_log(&self) -> bool {
        self.is_quorum_mode() || self.data_rules().needs_complete_log
    }

    /// Makes this node a replica of `primary`, or a primary if that is `None`. Commands see the new
    /// role immediately, while the connections are updated by a task.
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
            let (host, port) = self.group_view()?.current_address(sentinel_caller(client))?;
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

    /// Changes the role immediately, and schedules the task that updates the connections.
    pub fn set_role(&mut self, role: NewRole, primary: Option<ReplicaOf>) {
        self.tasks.push(Task::ChangeRole { was_replica: self.is_replica() });
        self.notify_plugins(EngineEvent::RoleChanging);
        self.replication.set_role(role, self.now.ms());
        self.config.replicaof = primary;
    }

    /// Adapts the log, the expiry and the gates to the role.
    pub fn apply_role(&mut self) {
        self.log.set_mirroring(self.is_replica());
        self.keyspace.effects.deletions.enabled = self.log.is_wanted();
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
        let requires_quorum = self.quorum().is_required();
        // Whether this node must not delete expired keys itself.
        let is_frozen = self.clients.pause().mode().is_some()
            || self.lacks_term()
            || self.is_read_only_replica();

        let mode = if self.is_loading() {
            ExpireMode::Ignore
        } else if self.is_standby() {
            // Only the source deletes keys, and no read can wait for that.
            ExpireMode::Hide
        } else if is_frozen {
            if requires_quorum { ExpireMode::Await } else { ExpireMode::Hide }
        } else if self.is_replica() {
            ExpireMode::RemoveOnWrite
        } else if self.config.import_mode {
            if requires_quorum { ExpireMode::Ignore } else { ExpireMode::Import }
        } else {
            ExpireMode::Remove
        };

        self.keyspace.set_expire_mode(mode);
        self.keyspace.set_logs_shown_expiry(requires_quorum);
    }

    /// Asks the primary of this replica to remove a key or its fields, if they have expired.
    pub fn ask_about_due_key(&mut self, db: usize, key: &[u8]) {
        let primary = self.replication.primary_client().and_then(|id| self.clients.by_id_mut(id));
        let Some(primary) = primary else { return };

        let token = primary.token;
        let mut digits = itoa::Buffer::new();
        let words = [b"REPLCONF", &b"EXPIRE"[..], key, b"DB", digits.format(db).as_bytes()];
        let mut request = Vec::new();
        write_command(&mut request, words.into_iter());
        primary.reply.output.append(&request);
        self.clients.list_for_writing(token);
    }

    /// Answers [`Core::ask_about_due_key`], if this primary may remove keys now.
    pub fn expire_for_replica(&mut self, db: usize, key: &[u8]) {
        let may_answer = self.is_quorum_mode() && self.keyspace.expire_mode() != ExpireMode::Await;
        if may_answer && self.has_consistent_data() && !self.is_loading() {
            self.run_own_unit("expire-cycle", None, |core| {
                let key = core.keyspace.key(key);
                core.keyspace.expire_if_needed(db, &key);
                core.keyspace.expire_fields_to_read(db, &key);
            });
            self.replication.tell_time(self.now.unix_ms());
        }
    }

    /// Recomputes which replication checks requests need, and whether replies are held. Call this
    /// after the role or the configuration has changed.
    pub fn update_gates(&mut self) {
        self.replication.update_gates(&self.config, self.is_quorum_mode());
        self.configure_durability();
    }

    /// Continues the replication history of a file that a starting node loads.
    pub fn continue_history(&mut self, position: LogPosition, db: usize) {
        self.log.reset(position.offset);
        self.replication.continue_history(position, db, self.now.ms());
        propagation::set_consumer(&mut self.log, &mut self.keyspace, LogConsumer::Replicas, true);
    }

    /// Frees the part of the log that the replicas, the backlog, the plugins and the AOF no
    /// longer need. The AOF has everything up to `aof_offset`.
    #[inline]
    pub fn release_log(&mut self, aof_offset: u64) {
        let needed = if self.log.has_backlog() {
            self.replication.oldest_needed(&self.log, &self.config)
        } else {
            self.log.end()
        };
        let exported = self.migration.slots.needed_offset().unwrap_or(u64::MAX);

        let mut retained = u64::MAX;
        if self.log.index().is_enabled() {
            for plugin in self.plugins.all() {
                retained = retained.min(plugin.retain_log(self));
            }
        }

        self.log.release(needed.min(aof_offset).min(exported).min(retained));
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

    /// Returns whether a write has been fsynced locally, and how many replicas have acknowledged
    /// it. For WAITAOF, a replica counts only if it has fsynced the write too.
    pub fn copies_of(&self, acks: &Acks) -> (bool, i64) {
        let is_synced = self.aof.synced_offset().is_some_and(|synced| synced >= acks.offset);
        (is_synced, self.replication.copies_of(acks.offset, acks.on_disk.is_some()) as i64)
    }

    /// Whether a change has enough acknowledgements for WAIT or WAITAOF.
    pub fn has_enough_acks(&self, acks: &Acks) -> bool {
        let (is_synced, replicas) = self.copies_of(acks);
        replicas >= acks.replicas && (is_synced || acks.on_disk != Some(true))
    }
}
