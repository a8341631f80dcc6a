//! Gives atomic slot migrations the parts of the node that they need, and follows their state with
//! the pause of writes, the log and the hidden slots.

use cluster::{LibraryTexts, NodeId};
use storage::log::Follower;

use super::{Core, Task, propagation};
use crate::clients::pause::{PauseBy, PauseMode};
use crate::clients::{Client, ClientId};
use crate::config::AppendFsync;
use crate::migration::libraries;
use crate::migration::slots::{Action, Env, SlotMigrations};

impl Core {
    /// Calls the migrations of a cluster node, and performs the actions that they ask for.
    pub fn with_migrations<R>(
        &mut self,
        call: impl FnOnce(&mut SlotMigrations, &mut Env<'_>) -> R,
    ) -> R {
        let (copied, replicated) = (self.copied(), self.replicated_offset());
        let is_synced = self.config.appendfsync != AppendFsync::No;
        let mut env = Env {
            config: &self.config,
            now: self.now.with_fresh_timers(),
            cluster: self.cluster.as_deref_mut().expect("only a cluster node migrates slots"),
            copied,
            keyspace: &mut self.keyspace,
            scripts: &mut self.scripts,
            indexes: &mut self.indexes,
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
                Action::Close(client) => self.tasks.push(Task::Close(client)),
                Action::Resume(client) => self.tasks.push(Task::Unblocked(client)),
                Action::RequestAcks => self.replication.request_acks(),
            }
        }
        self.pause_for_exports();
        let has_exports = self.migration.slots.needed_offset().is_some();
        if has_exports != self.log.has_exports() {
            propagation::set_follower(
                &mut self.log,
                &mut self.keyspace,
                Follower::Exports,
                has_exports,
            );
        }
        result
    }

    fn pause_for_exports(&mut self) {
        let pause = self.clients.pause_mut();
        if let Some(until_ms) = self.migration.slots.paused_until_ms() {
            // The export ends the pause itself. The margin lets it come first.
            pause.start(PauseBy::Migration, PauseMode::Write, until_ms + 1000);
            self.update_expire_mode();
        } else if pause.end(PauseBy::Migration) {
            self.tasks.push(Task::Unpaused);
        }
    }

    /// Answers a new shard that asks for the function libraries.
    pub fn send_libraries(&mut self, to: NodeId) {
        if self.has_whole_data()
            && let Some(cluster) = &mut self.cluster
        {
            cluster.send_libraries(to, libraries::texts_of(&self.scripts));
        }
    }

    /// Takes the function libraries of another shard. During a pause, the cluster asks again.
    pub fn copy_libraries(&mut self, texts: &LibraryTexts) {
        if !self.has_whole_data() || self.clients.pause().mode().is_some() {
            return;
        }
        let before = libraries::texts_of(&self.scripts);
        self.run_own_unit("command", None, |core| {
            core.migration.libraries.follow(texts, &mut core.scripts, &mut core.log);
        });
        if libraries::texts_of(&self.scripts) != before {
            self.keyspace.dirty += 1;
            self.durability.note_own_change();
            self.doubt_libraries();
        }
        if self.cluster.as_mut().is_some_and(|cluster| cluster.note_libraries_copied()) {
            self.migration.libraries = Default::default();
        }
    }

    /// Call this when another node has changed the libraries. That node may lack shared items.
    pub fn doubt_libraries(&mut self) {
        if let Some(cluster) = &mut self.cluster {
            cluster.shared_mut().has_checked_libraries = false;
        }
    }

    /// Makes the libraries agree with the shared items, if this is a primary that may write now.
    pub fn load_shared_libraries(&mut self) {
        if self.is_replica() || self.is_loading() || self.log.is_copy() {
            return self.doubt_libraries();
        }
        let is_paused = self.clients.pause().mode().is_some();
        let is_due = self.cluster_and_env().is_some_and(|(it, env)| {
            !it.shared().has_checked_libraries
                && it.may_move_slots(env)
                && !it.shared().is_behind(it.nodes())
        });
        if is_paused || !is_due {
            return;
        }
        self.run_own_unit("command", None, |core| {
            if let Some(cluster) = &mut core.cluster
                && libraries::follow_items(cluster.shared_mut(), &mut core.scripts, &mut core.log)
            {
                core.keyspace.dirty += 1;
                core.durability.note_own_change();
                core.replication.request_acks();
            }
        });
    }

    /// Ends the import whose source is `client`.
    #[cold]
    pub fn fail_import(&mut self, client: ClientId, reason: &str) {
        self.with_migrations(|it, env| it.fail_import(client, reason, env));
    }

    /// Hides the slots that the cluster names, if they may have changed.
    #[inline]
    pub fn follow_hidden_slots(&mut self) {
        let version = self.cluster.as_ref().map_or(0, |cluster| cluster.slot_states().version());
        if std::mem::replace(&mut self.migration.slots_version, version) != version {
            self.update_hidden_slots();
        }
    }

    /// Also runs in the cron, because a new role and a load can leave stale keys, too.
    pub fn update_hidden_slots(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        let follows = cluster.me().is_replica() && !cluster.slot_states().imports().is_empty();
        self.keyspace.set_hidden(cluster.slot_states().hidden_slots());
        if self.keyspace.hidden_keys() > 0 {
            self.migration.slots.look_for_stale_keys();
        }
        if follows {
            self.with_migrations(|it, env| it.follow_imports(env));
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

    pub(super) fn trim_slice(&mut self, running: Option<&mut Client>) {
        let end = self.log.end();
        self.run_own_unit("slot-del", running, |core| core.with_migrations(SlotMigrations::trim));
        // Readers on replicas wait for the commit of these deletions.
        if self.log.end() > end && self.quorum().is_required() {
            self.replication.request_acks();
        }
    }
}
