//! Connects held replies with the AOF and the replicas, and maintains the durability marker.
//!
//! A reply is *held* until the changes that it reveals are committed, which means that the AOF and
//! enough replicas have them ([`persistence::durability`]). In *quorum mode*, the nodes of a shard
//! are *members*, whose quorum commits writes and elects the primary. The *durability marker* is a
//! file with which a member proves after a restart that its data files contain every write that it
//! has acknowledged.

use std::io;

use base::io::clock;
use base::io::net::Waker;
use base::io::reclaimer::Reclaimer;
use clients::Clients;
use cluster::{
    DiskHealth, HealthFacts, LogProgress, NodeFlags, NodeId, StallReason, WriteProgress,
};
use config::AppendFsync;
use config::Config;
use persistence::aof::backup::Backup;
use persistence::aof::{Aof, AofEnv, AofStatus};
use persistence::durability::{
    AofProgress, CoveredFile, Durability, DurabilityMarker, LoadedFrom, Quorum,
};
use persistence::snapshot::section::Sections;

use super::Core;

/// Borrows only the fields of a [`Quorum`], so that the caller may change the other fields.
macro_rules! quorum {
    ($core:expr) => {
        Quorum {
            config: &$core.config,
            replication: &$core.replication,
            cluster: $core.cluster.as_deref(),
            is_replica: $core.is_replica(),
            now_ms: $core.now.ms(),
        }
    };
}

impl Core {
    /// Calls a method of the [`Backup`] that may delete its files.
    pub fn with_backup<R>(
        &mut self,
        call: impl FnOnce(&mut Backup, &Config, &Reclaimer) -> R,
    ) -> R {
        call(&mut self.aof.backup, &self.config, &self.reclaimer)
    }

    /// Calls a method of [`Aof`] that needs an [`AofEnv`]. Afterwards it updates the durability
    /// settings, because such a method may change whether replies wait for the AOF.
    pub fn with_aof<R>(
        &mut self,
        waker: &Waker,
        call: impl FnOnce(&mut Aof, &mut AofEnv<'_>) -> R,
    ) -> R {
        let replication = &self.replication;
        let mut env = AofEnv {
            history: replication.has_history(&self.log).then_some(&replication.history().id),
            stream_db: replication.stream_db(),
            config: &self.config,
            log: &mut self.log,
            keyspace: &mut self.keyspace,
            scripts: &mut self.scripts,
            sections: Sections([&mut self.indexes, &mut self.plugins]),
            snapshots: &mut self.snapshots,
            cluster: self.cluster.as_deref_mut(),
            reclaimer: &self.reclaimer,
            waker,
            now: self.now,
            flush_sleep_us: self.debug.aof_flush_sleep_us,
        };

        let result = call(&mut self.aof, &mut env);
        self.configure_durability();
        result
    }

    /// Returns a view that says how many replicas a write needs, and whether they are available.
    pub fn quorum(&self) -> Quorum<'_> {
        quorum!(self)
    }

    pub fn with_quorum<R>(
        &mut self,
        call: impl FnOnce(&mut Durability, &Quorum<'_>, &mut Clients) -> R,
    ) -> R {
        let quorum = quorum!(self);
        call(&mut self.durability, &quorum, &mut self.clients)
    }

    /// Call this after the AOF state, the role or the configuration has changed.
    pub fn configure_durability(&mut self) {
        let requires_quorum = self.config.min_replicas_to_ack.is_on() || self.is_quorum_mode();
        self.aof.configure_waiting(&self.config, requires_quorum, self.is_replica());
        self.durability.set_active(self.aof.holds_replies() || self.quorum().is_required());
    }

    /// Finishes an event-loop iteration. Call this after its changes have been passed to the AOF.
    #[inline]
    pub fn end_durability_turn(&mut self) {
        let is_awaited = self.durability.end_turn(&self.log, !self.aof.is_collecting());
        if is_awaited && self.quorum().is_required() && !self.is_replica() {
            self.replication.request_acks();
        }
        // Replicas may have acknowledged changes during this iteration.
        self.commit();
    }

    /// Tells the cluster whether this node can commit writes. Does nothing without a cluster.
    pub fn report_writes(&mut self) {
        let writes = self.writes();
        if let Some((cluster, env)) = self.cluster_and_env() {
            cluster.with_role(|role, cx| role.note_writes(writes, env, cx));
        }
    }

    /// Measures how long changes wait for the AOF. Call this ten times a second.
    pub fn sample_disk(&mut self) {
        let now_ms = clock::now_ms();
        let mut progress = None;
        if self.aof.status() == AofStatus::On && self.aof.is_writing() {
            let stored = self.aof.kept_offset(&self.config, now_ms);
            progress = Some(AofProgress { given: self.aof.needed_offset(), stored });
        }
        self.durability.disk_monitor.sample(progress, self.config.cluster_node_timeout, now_ms);
    }

    /// Whether the disk stores this node's writes, and does so quickly.
    pub fn disk_health(&self) -> DiskHealth {
        if self.has_disk_error() {
            return DiskHealth::Failing;
        }
        self.durability.disk_monitor.health()
    }

    /// Whether writes fail with MISCONF.
    fn has_disk_error(&self) -> bool {
        self.aof.error().is_some() || self.snapshots.refuses_writes(&self.config)
    }

    /// Gives the cluster what it needs to judge the health of this node.
    pub fn report_health(&mut self) {
        let replicas = self.replication.nodes_by_offset();
        let facts = HealthFacts {
            disk: self.disk_health(),
            is_disk_fast: self.durability.disk_monitor.is_fast(),
            is_dialing_primary: self.replication.is_dialing_primary(),
            replicas: &replicas,
            // Only a save lowers `dirty`.
            changes: (self.keyspace.dirty, self.snapshots.stats().last_save.ms()),
        };
        if let Some((cluster, env)) = self.cluster_and_env() {
            cluster.with_role(|role, cx| role.watch_health(facts, env, cx));
        }
    }

    /// Determines whether writes are being committed, and if not, why. `maxmemory` and
    /// `min-replicas-to-write` are ignored, because a failover would not help: a replica has the
    /// same limits.
    fn writes(&self) -> WriteProgress {
        if self.has_disk_error() {
            return WriteProgress::Fail;
        }
        if let Some(script) = &self.scripts.running {
            return WriteProgress::Busy { for_ms: script.elapsed_ms() };
        }

        let is_syncing = self.replication_progress().is_loading
            || self.lacks_data()
            || (self.is_replica() && self.aof.expects_base());
        if is_syncing || self.clients.pause().mode().is_some() {
            return WriteProgress::Paused;
        }

        let stored_offset = self.confirmable_offset();
        // `awaited_offset` is the log offset that uncommitted changes are waiting for, if any.
        // `progress` is a counter that grows as long as commits are being made.
        let (awaited_offset, progress) = if self.is_replica() {
            (Some(self.log.end()).filter(|&end| end > stored_offset), stored_offset)
        } else {
            (self.durability.next_commit_offset(), self.durability.committed_turn())
        };
        let lacks_peers = self.cluster.as_deref().is_some_and(|cluster| {
            let serves = || cluster.role().has_lease(self.now.ms()) && self.quorum().is_reached();
            let is_cut_off = cluster.has_slots() && !cluster.electorate().reaches_majority();
            cluster.role().leads() && (is_cut_off || (cluster.role().has_members() && !serves()))
        });

        // If this node has not stored that offset itself, its disk is the obstacle. Any other wait
        // is caused by the peers.
        match awaited_offset {
            Some(end) if end > stored_offset => {
                WriteProgress::Wait { obstacle: StallReason::Disk, progress }
            }
            None if !lacks_peers => WriteProgress::Commit,
            _ => WriteProgress::Wait { obstacle: StallReason::Peers, progress },
        }
    }

    /// Call this after startup, because the loaded files may contain changes that were never
    /// committed.
    pub fn mark_loaded_data_uncommitted(&mut self) {
        if self.is_quorum_mode() {
            self.durability.note_own_change();
        }
    }

    /// Returns the log offset that this node may acknowledge, given its fsync policy and its
    /// durability marker.
    pub fn confirmable_offset(&self) -> u64 {
        self.aof
            .kept_offset(&self.config, self.now.ms())
            .min(self.durability_marker.limit(&self.aof))
    }

    /// Returns this node's ID if it is a member whose data corresponds exactly to a prefix of its
    /// shard's log. A load leaves no replication history if the files were modified externally.
    fn member_with_log(&self) -> Option<NodeId> {
        let cluster = self.cluster.as_deref().filter(|cluster| cluster.role().has_members())?;
        let has_term = cluster.role().shard().position()?.term.is_some();
        (has_term && self.replication.has_history(&self.log)).then_some(cluster.me().id)
    }

    /// Returns this node's ID if it may write a durability marker.
    fn marker_writer(&self) -> Option<NodeId> {
        let node = self.member_with_log()?;
        self.cluster.as_ref()?.role().shard().may_write_durability_marker().then_some(node)
    }

    /// Describes the AOF for a durability marker. Returns `None` if no marker may cover it.
    fn covered_aof(&self) -> Option<CoveredFile> {
        CoveredFile::of_aof(self.marker_writer()?, &self.aof)
    }

    /// Reads the durability marker that the last run has left. Only a cluster node has one.
    pub fn open_durability_marker(&mut self) -> io::Result<()> {
        self.durability_marker = DurabilityMarker::open(&self.config)?;
        Ok(())
    }

    /// Checks the loaded files against the durability marker. Call this after the load at startup,
    /// once the cluster knows the log position of the data.
    pub fn restore_durability_marker(&mut self, loaded: LoadedFrom) {
        let is_covered = self.member_with_log().is_some_and(|node| match loaded {
            LoadedFrom::Snapshot => {
                self.durability_marker.covers_snapshot(node, &self.config, self.log.end())
            }
            LoadedFrom::Aof => self.durability_marker.covers_aof(node, &self.aof),
        });
        if is_covered && let Some(cluster) = &mut self.cluster {
            log::info!("The files have all writes that this member has confirmed.");
            cluster.with_role(|role, cx| {
                role.note_complete_files(self.durability_marker.started_ms(), cx)
            });
        } else if self.durability_marker.describes_other_files(&self.aof) {
            crate::core::recovery::keep_restored_files(self);
        }
    }

    /// Keeps the durability marker in step with the AOF. Call this once per event-loop iteration.
    #[inline]
    pub fn poll_durability_marker(&mut self, waker: &Waker) {
        // A load still needs the old marker, and a shutdown must preserve the final one.
        if self.cluster.is_some() && !self.is_loading() && self.lifecycle.is_serving() {
            self.durability_marker.poll(self.covered_aof(), &self.aof, self.log.end(), waker);
        }
    }

    /// Writes the durability marker for the RDB file. Call this right after the final save.
    pub fn write_snapshot_durability_marker(&mut self) {
        if !self.config.appendonly
            && let Some(node) = self.marker_writer()
        {
            self.durability_marker.finish(CoveredFile::of_snapshot(
                node,
                &self.config,
                self.log.end(),
            ));
        }
    }

    /// Writes the durability marker for the AOF. Call this at shutdown, after the AOF is closed.
    pub fn finish_durability_marker(&mut self) {
        self.durability_marker.finish(self.covered_aof());
    }

    /// Tells the shard protocol how much of the log each member has.
    fn commit_in_shard(&mut self) {
        let own_offset = self.confirmable_offset().min(self.log.end());
        let copied = self.replication_progress();
        let replicas = self.replication.sessions().iter().filter_map(|session| {
            Some((session.options().node?, session.options().term?, session.confirmed()))
        });
        self.cluster
            .as_mut()
            .expect("the shard has members")
            .with_role(|role, cx| role.advance_commit_point(own_offset, replicas, copied, cx));
    }

    /// Returns the replicated offset, for the purposes of slot state changes. In quorum mode this
    /// is the commit offset. Otherwise it is the lowest offset acknowledged by the healthy replicas
    /// that understand slot entries.
    pub fn replicated_offset(&self) -> u64 {
        let Some(cluster) = self.cluster.as_deref() else { return u64::MAX };
        if cluster.role().has_members() {
            return cluster.role().committed_offset().unwrap_or(0);
        }

        let is_healthy = |id| {
            cluster
                .nodes()
                .find(&id)
                .is_some_and(|index| !cluster.nodes()[index].is(NodeFlags::FAILING))
        };
        let sessions = self.replication.online_sessions();
        let awaited = sessions.filter(|session| session.options().node.is_some_and(is_healthy));
        awaited.map(|session| session.acked()).min().unwrap_or(u64::MAX)
    }

    pub fn has_replicated(&self, offset: u64) -> bool {
        self.replicated_offset() >= offset
    }

    /// Tells the slot map how far the log has been replicated and stored.
    fn commit_slot_entries(&mut self) {
        let end = self.log.end();
        let replicated = self.replicated_offset();
        let kept = self.aof.kept_offset(&self.config, self.now.ms());
        let is_synced = self.config.appendfsync != AppendFsync::No;
        // Unless `appendfsync` is `no`, an entry counts as stored only once it is fsynced.
        let stored = self.aof.synced_offset().filter(|&synced| is_synced && synced < kept);
        let stored = stored.unwrap_or(kept);

        let cluster = self.cluster.as_mut().expect("the node has a slot map");
        let is_quorum_mode = cluster.role().has_members();
        let progress = LogProgress { end, replicated, stored, is_quorum_mode };
        cluster.shard_log().note_progress(progress, clock::now_ms());
    }

    /// Advances the commit point, the log offset that the AOF and enough replicas have reached, and
    /// releases the replies that were waiting for it.
    #[inline]
    pub fn commit(&mut self) {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.role().has_members()) {
            self.commit_in_shard();
        }
        if self.cluster.as_ref().is_some_and(|cluster| cluster.slot_states().awaits_log()) {
            self.commit_slot_entries();
        }
        if self.durability.has_uncommitted_turns() {
            let quorum = quorum!(self);
            self.durability.commit(&self.aof, &quorum, &mut self.clients);
        }
    }
}
