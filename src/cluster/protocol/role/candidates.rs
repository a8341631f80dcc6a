//! Decides the order in which replicas request votes.
//!
//! The replicas of a failed primary exchange their offsets, and the most up-to-date one goes first.
//! If several primaries fail together in a cluster that contains Redis or Valkey nodes, their
//! shards also take turns, because those nodes vote only once per epoch.

use crate::protocol::{
    ClusterNode, ClusterSettings, NodeFlags, NodeIndex, Nodes, ReplicationProgress, Routing,
};

/// The delay before a replica asks for votes if another replica may have more data (Redis: the
/// fixed delay in clusterHandleSlaveFailover).
const UNSURE_MS: u64 = 500;
/// Further delay for each replica that has more data.
const RANK_MS: u64 = 1000;
/// The delay between the vote requests of replicas with the same offset.
const TIE_MS: u64 = 100;
/// The delay between the elections of different failed shards.
const SHARD_MS: u64 = 250;

/// The timing of this replica's attempt to replace its primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct ElectionStart {
    /// When the attempt began.
    pub(super) at_ms: u64,
    /// Random jitter, so that replicas with unknown offsets do not request votes simultaneously.
    pub(super) spread_ms: u64,
    /// Number of shards whose replicas ask for votes before this replica.
    pub(super) shards: usize,
    /// The time from which this replica's delay is measured, initially `at_ms`. It is reset when
    /// `shards` decreases, and after this replica has yielded to a competing replica.
    pub(super) turn_ms: u64,
}

impl ElectionStart {
    /// Updates the number of shards that go first.
    pub(super) fn note_shards(&mut self, shards: usize, now_ms: u64) {
        if shards < self.shards {
            self.turn_ms = self.turn_ms.max(now_ms);
        }
        self.shards = shards;
    }
}

/// A read-only view of the replicas that may compete in an election.
pub(super) struct Candidates<'a> {
    pub settings: &'a ClusterSettings,
    pub nodes: &'a Nodes,
    pub routing: &'a Routing,
}

impl Candidates<'_> {
    /// The other replicas of `primary` that may compete with this one. Excludes those that are
    /// failing or never start a failover.
    pub(super) fn rivals(&self, primary: NodeIndex) -> Vec<NodeIndex> {
        let competes = |node: &ClusterNode| !node.is(NodeFlags::FAILING | NodeFlags::NOFAILOVER);
        let replicas = self.nodes.replicas_of(primary).filter(|&node| node != self.nodes.myself());
        replicas.filter(|&node| competes(&self.nodes[node])).collect()
    }

    /// Whether this replica and its rivals all have a complete dataset. A loading node reports
    /// offset 0.
    pub(super) fn have_offsets(&self, primary: NodeIndex) -> bool {
        let mut replicas = self.rivals(primary).into_iter().chain([self.nodes.myself()]);
        replicas.all(|replica| self.nodes[replica].replication_offset > 0)
    }

    /// The number of rivals that have more data than this replica.
    pub fn rank(&self, primary: NodeIndex, copied: ReplicationProgress) -> usize {
        let offsets =
            self.rivals(primary).into_iter().map(|node| self.nodes[node].replication_offset);
        offsets.filter(|&offset| offset > copied.offset).count()
    }

    /// How long after `start.turn_ms` this replica asks for votes. `copied` is its own replication
    /// progress.
    ///
    /// Redis's fixed delay only applies if a rival has more data, or has not reported its offset
    /// since the attempt began.
    pub(super) fn delay_ms(
        &self,
        primary: NodeIndex,
        start: ElectionStart,
        copied: ReplicationProgress,
    ) -> u64 {
        let shard_delay_ms = start.shards as u64 * SHARD_MS;
        let rivals: Vec<&ClusterNode> =
            self.rivals(primary).into_iter().map(|node| &self.nodes[node]).collect();
        let rank = self.rank(primary, copied);
        let offsets_are_fresh = rivals.iter().all(|node| node.replication_offset_ms >= start.at_ms);
        if rank > 0 || !offsets_are_fresh {
            return shard_delay_ms + UNSURE_MS + start.spread_ms + rank as u64 * RANK_MS;
        }

        // No rival is ahead, so break ties by node ID.
        let tied = rivals.iter().filter(|node| node.replication_offset == copied.offset);
        shard_delay_ms + tied.filter(|node| node.id < self.nodes.me().id).count() as u64 * TIE_MS
    }

    /// Number of other primaries whose replicas ask for votes before the replicas of `primary`.
    /// These primaries have failed, or do not answer and may soon be marked as failed.
    pub(super) fn shards_before(&self, primary: NodeIndex, now_ms: u64) -> usize {
        if !self.nodes.need_redis_rules() {
            return 0;
        }

        let id = self.nodes[primary].id;
        let ping_timeout_ms = self.settings.node_timeout_ms / 4;
        let is_silent = |node: &ClusterNode| {
            let has_pending_ping = node.ping_sent_ms != 0;
            node.is(NodeFlags::FAILING)
                || (has_pending_ping && now_ms.saturating_sub(node.ping_sent_ms) > ping_timeout_ms)
        };

        let silent = self.nodes.iter().filter(|(_, node)| node.is_primary() && is_silent(node));
        let with_smaller_id = silent.filter(|(_, node)| node.id < id);
        let with_slots = with_smaller_id.filter(|&(index, _)| self.routing.owns_slots(index));
        with_slots.filter(|&(index, _)| !self.rivals(index).is_empty()).count()
    }
}
