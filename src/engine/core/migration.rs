//! Connects atomic slot migration to the rest of the node, and keeps the write pause, the log and
//! the hidden slots in step with it. Also synchronizes function libraries between shards.
//!
//! An *export* sends slots to another shard, and an *import* receives them. A *hidden* slot has
//! keys on this node that clients must not see, because they are still being imported or because a
//! migration has left them behind. Leftover (*stale*) keys are deleted in time slices, which is
//! called *trimming*. *Cluster-wide items* are values, such as libraries, that all nodes share.

use clients::pause::{PauseBy, PauseMode};
use clients::{Client, ClientId};
use cluster::{LibraryTexts, NodeId};
use config::AppendFsync;
use persistence::migration::libraries;
use persistence::migration::slots::{MigrationAction, MigrationEnv, SlotMigrations};
use persistence::snapshot::section::Sections;
use storage::log::LogConsumer;

use super::plugin::EngineEvent;
use super::{Core, Task, propagation};

/// An export ends its write pause itself. The pause lasts this much longer than the export's
/// deadline, so that it never expires first.
const PAUSE_MARGIN_MS: u64 = 1000;

impl Core {
    /// Calls into the slot migrations of a cluster node, and performs the actions that they
    /// request.
    pub fn with_migrations<R>(
        &mut self,
        call: impl FnOnce(&mut SlotMigrations, &mut MigrationEnv<'_>) -> R,
    ) -> R {
        let copied = self.replication_progress();
        let replicated = self.replicated_offset();
        let is_synced = self.config.appendfsync != AppendFsync::No;
        let mut env = MigrationEnv {
            config: &self.config,
            now: self.now.with_fresh_timers(),
            cluster: self.cluster.as_deref_mut().expect("only a cluster node migrates slots"),
            copied,
            keyspace: &mut self.keyspace,
            scripts: &mut self.scripts,
            sections: Sections([&mut self.indexes, &mut self.plugins]),
            snapshots: &mut self.snapshots,
            log: &mut self.log,
            clients: &mut self.clients,
            connector: &self.connector,
            tls: self.certificates.for_primary(),
            replicated,
            synced: if is_synced { self.aof.synced_offset() } else { None },
            holds: self.debug.migration_holds,
            actions: Vec::new(),
        };
        let result = call(&mut self.migration.slots, &mut env);

        for action in env.actions {
            match action {
                MigrationAction::Close(client) => self.tasks.push(Task::Close(client)),
                MigrationAction::Resume(client) => self.tasks.push(Task::Unblocked(client)),
                MigrationAction::RequestAcks => self.replication.request_acks(),
            }
        }

        self.pause_for_exports();
        let has_exports = self.migration.slots.needed_offset().is_some();
        if has_exports != self.log.has_exports() {
            propagation::set_consumer(
                &mut self.log,
                &mut self.keyspace,
                LogConsumer::Exports,
                has_exports,
            );
        }
        result
    }

    /// Starts or ends the write pause that an export needs for its final step.
    fn pause_for_exports(&mut self) {
        let pause = self.clients.pause_mut();
        if let Some(until_ms) = self.migration.slots.paused_until_ms() {
            pause.start(PauseBy::Migration, PauseMode::Write, until_ms + PAUSE_MARGIN_MS);
            self.update_expire_mode();
        } else if pause.end(PauseBy::Migration) {
            self.tasks.push(Task::Unpaused);
        }
    }

    /// Answers a new shard that asks for the function libraries.
    pub fn send_libraries(&mut self, to: NodeId) {
        if self.has_consistent_data()
            && let Some(cluster) = &mut self.cluster
        {
            cluster::Libraries::send_libraries(
                to,
                libraries::texts_of(&self.scripts),
                cluster.peers_mut(),
            );
        }
    }

    /// Installs the function libraries received from another shard. During a pause they are
    /// ignored, and the cluster will request them again.
    pub fn copy_libraries(&mut self, texts: &LibraryTexts) {
        if !self.has_consistent_data() || self.clients.pause().mode().is_some() {
            return;
        }

        let before = libraries::texts_of(&self.scripts);
        self.run_own_unit("command", None, |core| {
            core.migration.libraries.follow(texts, &mut core.scripts, &mut core.log);
        });
        if libraries::texts_of(&self.scripts) != before {
            self.keyspace.dirty += 1;
            self.durability.note_own_change();
            self.schedule_library_check();
        }

        if self.cluster.as_mut().is_some_and(|cluster| cluster.slot_admin().note_libraries_copied())
        {
            self.migration.libraries = Default::default();
        }
    }

    /// Schedules a check of the libraries against the cluster-wide items. Call this when another
    /// node has changed the libraries, because it may have been missing some items.
    pub fn schedule_library_check(&mut self) {
        if let Some(cluster) = &mut self.cluster {
            cluster.shared_mut().has_checked_libraries = false;
        }
    }

    /// Brings the libraries in line with the cluster-wide items, if this is a primary that may
    /// write.
    pub fn load_shared_libraries(&mut self) {
        if self.is_replica() || self.is_loading() || self.log.is_mirroring() {
            self.schedule_library_check();
            return;
        }

        let is_paused = self.clients.pause().mode().is_some();
        let is_due = self.cluster_and_env().is_some_and(|(cluster, env)| {
            !cluster.shared().has_checked_libraries
                && cluster.moves().may_move_slots(env)
                && !cluster.shared().is_behind(cluster.nodes())
        });
        if is_paused || !is_due {
            return;
        }

        self.run_own_unit("command", None, |core| {
            if let Some(cluster) = &mut core.cluster
                && libraries::follow_items(cluster.shared_mut(), &mut core.scripts, &mut core.log)
            {
                core.keyspace.dirty += 1;
                core.aof.on_repeatable_change();
                core.durability.note_own_change();
                core.replication.request_acks();
            }
        });
    }

    /// Ends the import whose source is `client`.
    #[cold]
    pub fn fail_import(&mut self, client: ClientId, reason: &str) {
        self.with_migrations(|migrations, env| migrations.fail_import(client, reason, env));
    }

    /// Hides the slots that the cluster names, if they may have changed.
    #[inline]
    pub fn follow_hidden_slots(&mut self) {
        let version = self.cluster.as_ref().map_or(0, |cluster| cluster.slot_states().version());
        if std::mem::replace(&mut self.migration.slots_version, version) != version {
            self.update_hidden_slots();
        }
    }

    /// Updates the hidden slots. The cron also calls this, because a role change or a load can
    /// leave stale keys too.
    pub fn update_hidden_slots(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        let follows = cluster.me().is_replica() && !cluster.slot_states().imports().is_empty();
        self.keyspace.set_hidden(cluster.slot_states().hidden_slots());
        if self.keyspace.dbs().hidden_keys() > 0 {
            self.migration.slots.look_for_stale_keys();
        }
        if follows {
            self.with_migrations(|migrations, env| migrations.follow_imports(env));
        }
    }

    /// Removes a slice of the keys that migrations have left behind.
    #[inline]
    pub fn trim_slots(&mut self) {
        self.follow_hidden_slots();
        if self.migration.slots.is_trimming() {
            self.trim_slice(None);
        }
    }

    /// Deletes stale keys for one time slice.
    pub(super) fn trim_slice(&mut self, running: Option<&mut Client>) {
        self.notify_plugins(EngineEvent::Trimming);
        let log_end_before = self.log.end();
        self.run_own_unit("slot-del", running, |core| core.with_migrations(SlotMigrations::trim));
        // Readers on replicas wait for the commit of these deletions.
        if self.log.end() > log_end_before && self.quorum().is_required() {
            self.replication.request_acks();
        }
    }
}
