//! Connects the held replies with the append-only file and the replicas.

use super::Core;
use crate::clients::Clients;
use crate::cluster::NodeFlags;
use crate::durability::{Durability, Quorum};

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
        self.aof.configure_waiting(&self.config, self.is_replica());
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

    /// Call this after a start. The files may have changes that were never committed.
    pub fn distrust_data(&mut self) {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.is_governed()) {
            self.durability.note_own_change();
        }
    }

    /// Tells the shard protocol how much of the log each member has.
    fn commit_in_shard(&mut self) {
        let (now_ms, copied) = (self.now.ms(), self.copied());
        let own = self.aof.kept_offset(&self.config, now_ms).min(self.log.end());
        let replicas = self.replication.sessions().iter().filter_map(|session| {
            Some((session.options().node?, session.options().term?, session.confirmed()))
        });
        self.cluster.as_mut().expect("the shard has members").commit(own, replicas, copied);
    }

    /// Whether the replicas have the log up to `offset`, as far as CLUSTER SETSLOT waits for them.
    /// Without members, these are the working replicas that understand the entries of slots.
    pub fn has_replicated(&self, offset: u64) -> bool {
        let Some(cluster) = self.cluster.as_deref() else { return true };
        if cluster.has_members() {
            return cluster.is_committed(offset);
        }
        let works = |id| {
            cluster.nodes.find(&id).is_some_and(|it| !cluster.nodes[it].is(NodeFlags::FAILING))
        };
        let mut sessions = self.replication.online_sessions();
        sessions.all(|it| it.acked() >= offset || !it.options().node.is_some_and(works))
    }

    /// Moves the commit point.
    #[inline]
    pub fn commit(&mut self) {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.has_members()) {
            self.commit_in_shard();
        }
        if self.durability.has_uncommitted_turns() {
            let quorum = quorum!(self);
            self.durability.commit(&self.aof, &quorum, &mut self.clients);
        }
    }
}
