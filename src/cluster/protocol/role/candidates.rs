//! The order in which replicas ask for votes. All replicas of a failed primary exchange their
//! offsets. The replica with the most data asks first. If several primaries fail together in a
//! cluster with nodes of another program, their replicas ask one shard after the other, because a
//! primary there votes only once in an epoch.

use crate::protocol::{Copied, Node, NodeFlags, NodeIndex, Nodes, Routing, Settings};

/// The delay before a replica asks for votes if another replica may have more data (Redis: the
/// fixed delay in clusterHandleSlaveFailover).
const UNSURE_MS: u64 = 500;
/// Further delay for each replica that has more data.
const RANK_MS: u64 = 1000;
/// The delay between the vote requests of replicas with the same offset.
const TIE_MS: u64 = 100;
/// The delay between the elections of different failed shards.
const SHARD_MS: u64 = 250;

/// The start of this replica's attempt to replace its primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) at_ms: u64,
    /// A random delay, so that replicas with unknown offsets do not ask at the same time.
    pub(super) spread_ms: u64,
    /// Number of shards whose replicas ask for votes before this replica.
    pub(super) shards: usize,
    /// The start of this replica's delay. The initial value is `at_ms`. The delay starts again when
    /// `shards` becomes smaller, and after this replica has waited for a rival.
    pub(super) turn_ms: u64,
}

impl Start {
    /// Notes the number of shards whose replicas ask first.
    pub(super) fn note_shards(&mut self, shards: usize, now_ms: u64) {
        if shards < self.shards {
            self.turn_ms = self.turn_ms.max(now_ms);
        }
        self.shards = shards;
    }
}

/// The replicas that may ask for votes, as this node sees them at one moment.
pub(super) struct Candidates<'a> {
    pub settings: &'a Settings,
    pub nodes: &'a Nodes,
    pub routing: &'a Routing,
}

impl Candidates<'_> {
    /// The other replicas of a primary, except those that are failing or never start a failover.
    pub(super) fn rivals(&self, primary: NodeIndex) -> Vec<NodeIndex> {
        let competes = |node: &Node| !node.is(NodeFlags::FAILING | NodeFlags::NOFAILOVER);
        let replicas = self.nodes.replicas_of(primary).filter(|&node| node != self.nodes.myself());
        replicas.filter(|&node| competes(&self.nodes[node])).collect()
    }

    /// Whether this replica and its rivals all have a whole copy. A node that loads has offset 0.
    pub(super) fn have_offsets(&self, primary: NodeIndex) -> bool {
        let mut replicas = self.rivals(primary).into_iter().chain([self.nodes.myself()]);
        replicas.all(|replica| self.nodes[replica].replication_offset > 0)
    }

    /// The number of rivals that have more data than this replica.
    pub fn rank(&self, primary: NodeIndex, copied: Copied) -> usize {
        let offsets = self.rivals(primary).into_iter().map(|at| self.nodes[at].replication_offset);
        offsets.filter(|&offset| offset > copied.offset).count()
    }

    /// How long after `start.turn_ms` this replica asks for votes.
    pub(super) fn delay_ms(&self, primary: NodeIndex, start: Start, copied: Copied) -> u64 {
        let shards = start.shards as u64 * SHARD_MS;
        let rivals: Vec<&Node> =
            self.rivals(primary).into_iter().map(|node| &self.nodes[node]).collect();
        let ahead = self.rank(primary, copied);
        let known = rivals.iter().all(|node| node.replication_offset_ms >= start.at_ms);
        if ahead > 0 || !known {
            return shards + UNSURE_MS + start.spread_ms + ahead as u64 * RANK_MS;
        }
        let equal = rivals.iter().filter(|node| node.replication_offset == copied.offset);
        shards + equal.filter(|node| node.id < self.nodes.me().id).count() as u64 * TIE_MS
    }

    /// Number of other primaries whose replicas ask for votes before the replicas of `primary`.
    /// These primaries have failed, or do not answer and may soon be marked as failed.
    pub(super) fn shards_before(&self, primary: NodeIndex, now_ms: u64) -> usize {
        if !self.nodes.need_redis_rules() {
            return 0;
        }
        let id = self.nodes[primary].id;
        let patience_ms = self.settings.node_timeout_ms / 4;
        let is_silent = |node: &Node| {
            let waits = node.ping_sent_ms != 0;
            node.is(NodeFlags::FAILING)
                || waits && now_ms.saturating_sub(node.ping_sent_ms) > patience_ms
        };
        let silent = self.nodes.iter().filter(|(_, node)| node.is_primary() && is_silent(node));
        let earlier = silent.filter(|(_, node)| node.id < id);
        let waiting = earlier.filter(|&(index, _)| self.routing.owns_slots(index));
        waiting.filter(|&(index, _)| !self.rivals(index).is_empty()).count()
    }
}
