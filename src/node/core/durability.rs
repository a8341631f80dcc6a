//! Connects the held replies with the append-only file and the replicas.

use base::io::clock;
use base::io::net::Waker;
use cluster::{LogProgress, NodeFlags, NodeId, Obstacle, Writes};

use super::Core;
use crate::clients::Clients;
use crate::config::AppendFsync;
use crate::durability::{Cover, Durability, Loaded, Quorum};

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

    /// Call this after the append-only file, the role or the configuration has changed.
    pub fn configure_durability(&mut self) {
        let has_promise = self.config.min_replicas_to_ack.is_on() || self.is_governed();
        self.aof.configure_waiting(&self.config, has_promise, self.is_replica());
        self.durability.set_active(self.aof.holds_replies() || self.quorum().is_required());
    }

    /// Ends a turn, after the append-only file got its changes.
    #[inline]
    pub fn end_durability_turn(&mut self) {
        let is_awaited = self.durability.end_turn(&self.log, !self.aof.is_collecting());
        if is_awaited && self.quorum().is_required() && !self.is_replica() {
            self.replication.request_acks();
        }
        // Replicas may have acknowledged changes during this turn.
        self.commit();
    }

    /// Tells the cluster whether this node can commit writes. Does nothing without a cluster.
    pub fn report_writes(&mut self) {
        let writes = self.writes();
        if let Some((cluster, env)) = self.cluster_and_env() {
            cluster.note_writes(writes, env);
        }
    }

    /// `maxmemory` and `min-replicas-to-write` are left out, because a replica has the same limits.
    fn writes(&self) -> Writes {
        if self.aof.error().is_some() || self.snapshots.refuses_writes(&self.config) {
            return Writes::Fail;
        }
        if let Some(script) = &self.scripts.running {
            return Writes::Busy { for_ms: script.elapsed_ms() };
        }
        let copies = self.copied().is_loading
            || self.lacks_data()
            || self.is_replica() && self.aof.expects_base();
        if copies || self.clients.pause().mode().is_some() {
            return Writes::Paused;
        }
        let kept = self.confirmable_offset();
        let (awaited, progress) = match self.is_replica() {
            true => (Some(self.log.end()).filter(|&end| end > kept), kept),
            false => (self.durability.next_commit_offset(), self.durability.committed_turn()),
        };
        let lacks_peers = self.cluster.as_deref().is_some_and(|cluster| {
            let serves = || cluster.role().has_lease(self.now.ms()) && self.quorum().is_reached();
            let is_cut_off = cluster.has_slots() && !cluster.electorate().reaches_majority();
            cluster.role().leads() && (is_cut_off || cluster.role().has_members() && !serves())
        });
        match awaited {
            Some(end) if end > kept => Writes::Wait { obstacle: Obstacle::Disk, progress },
            None if !lacks_peers => Writes::Commit,
            _ => Writes::Wait { obstacle: Obstacle::Peers, progress },
        }
    }

    /// Call this after a start. The files may have changes that were never committed.
    pub fn distrust_data(&mut self) {
        if self.is_governed() {
            self.durability.note_own_change();
        }
    }

    /// The offset up to which this node has the log as safely as its settings and its voucher say.
    pub fn confirmable_offset(&self) -> u64 {
        self.aof.kept_offset(&self.config, self.now.ms()).min(self.voucher.limit(&self.aof))
    }

    /// This node, if it is a member whose data is exactly a log of its shard. A load ends without
    /// a history if the files are not as the node has written them.
    fn member_with_log(&self) -> Option<NodeId> {
        let cluster = self.cluster.as_deref().filter(|it| it.role().has_members())?;
        let has_mark = cluster.role().shard().position()?.term.is_some();
        (has_mark && self.replication.has_history(&self.log)).then_some(cluster.me().id)
    }

    fn vouching_member(&self) -> Option<NodeId> {
        let node = self.member_with_log()?;
        self.cluster.as_ref()?.role().shard().may_vouch().then_some(node)
    }

    fn cover_of_aof(&self) -> Option<Cover> {
        Cover::of_aof(self.vouching_member()?, &self.aof)
    }

    /// Call this after the load at the start, when the cluster knows the position of the data.
    pub fn redeem_voucher(&mut self, loaded: Loaded) {
        let is_covered = self.member_with_log().is_some_and(|node| match loaded {
            Loaded::Snapshot => self.voucher.covers_snapshot(node, &self.config, self.log.end()),
            Loaded::Aof => self.voucher.covers_aof(node, &self.aof),
        });
        if is_covered && let Some(cluster) = &mut self.cluster {
            log::info!("The files have all writes that this member has confirmed.");
            cluster.note_complete_files(self.voucher.started_ms());
        }
    }

    /// Lets the voucher follow the append-only file. Call this once per turn.
    #[inline]
    pub fn poll_voucher(&mut self, waker: &Waker) {
        // A load still needs the old voucher, and an exit must keep the final one.
        if self.cluster.is_some() && !self.is_loading() && self.lifecycle.is_serving() {
            self.voucher.poll(self.cover_of_aof(), &self.aof, self.log.end(), waker);
        }
    }

    /// Call this right after the last save of a run.
    pub fn vouch_for_snapshot(&mut self) {
        if !self.config.appendonly
            && let Some(node) = self.vouching_member()
        {
            self.voucher.finish(Cover::of_snapshot(node, &self.config, self.log.end()));
        }
    }

    /// Call this at the end of a run, after the append-only file is finished.
    pub fn finish_voucher(&mut self) {
        self.voucher.finish(self.cover_of_aof());
    }

    /// Tells the shard protocol how much of the log each member has.
    fn commit_in_shard(&mut self) {
        let (own, copied) = (self.confirmable_offset().min(self.log.end()), self.copied());
        let replicas = self.replication.sessions().iter().filter_map(|session| {
            Some((session.options().node?, session.options().term?, session.confirmed()))
        });
        self.cluster
            .as_mut()
            .expect("the shard has members")
            .advance_commit_point(own, replicas, copied);
    }

    /// The offset up to which the replicas have the log, as far as changes of slots wait for them.
    /// Without members, these are the working replicas that understand the entries of slots.
    pub fn replicated_offset(&self) -> u64 {
        let Some(cluster) = self.cluster.as_deref() else { return u64::MAX };
        if cluster.role().has_members() {
            return cluster.role().committed_offset().unwrap_or(0);
        }
        let works = |id| {
            cluster.nodes().find(&id).is_some_and(|it| !cluster.nodes()[it].is(NodeFlags::FAILING))
        };
        let sessions = self.replication.online_sessions();
        let awaited = sessions.filter(|it| it.options().node.is_some_and(works));
        awaited.map(|it| it.acked()).min().unwrap_or(u64::MAX)
    }

    pub fn has_replicated(&self, offset: u64) -> bool {
        self.replicated_offset() >= offset
    }

    /// Tells the slot map how far its entries have come.
    fn commit_slot_entries(&mut self) {
        let (end, replicated) = (self.log.end(), self.replicated_offset());
        let kept = self.aof.kept_offset(&self.config, self.now.ms());
        let is_synced = self.config.appendfsync != AppendFsync::No;
        let stored = self.aof.synced_offset().filter(|&synced| is_synced && synced < kept);
        let cluster = self.cluster.as_mut().expect("the node has a slot map");
        let (stored, has_members) = (stored.unwrap_or(kept), cluster.role().has_members());
        let progress = LogProgress { end, replicated, stored, has_members };
        cluster.note_log_progress(progress, clock::now_ms());
    }

    /// Moves the commit point.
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
