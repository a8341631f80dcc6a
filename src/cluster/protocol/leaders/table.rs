//! The primary of each shard, derived from the table of nodes and from the terms.
//!
//! Several nodes of a shard can be flagged as primaries at once, for example until a replaced
//! primary hears of its successor. The one that has won the newest *term* (election) of the shard
//! is its leader. Redis and Valkey nodes have no terms, so their config epochs are compared
//! instead.

use std::collections::BTreeMap;

use base::sort::CollectByInserting;
use consensus::slot_map::ShardEnd;

use crate::protocol::{
    ClusterNode, Leaders, NodeId, NodeIndex, Nodes, PeerSoftware, Routing, ShardId,
};

/// The representative node of each known shard, derived from the node table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderTable {
    shards: BTreeMap<ShardId, Leader>,
    /// Whether any node runs Redis or Valkey.
    is_mixed: bool,
}

/// The primary of a shard. If the shard has none, any of its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leader {
    index: NodeIndex,
    id: NodeId,
    is_primary: bool,
    /// Only used to detect changes, because the slot map treats a shard differently depending on
    /// its software.
    software: PeerSoftware,
}

/// The facts that decide which of two nodes leads their shard.
#[derive(Clone, Copy)]
struct Title<'a> {
    node: &'a ClusterNode,
    /// The epoch of the shard's newest term if the node has won that term, and otherwise 0.
    term_epoch: u64,
    has_slots: bool,
}

impl Title<'_> {
    /// Whether `self.node` is a primary that has provably replaced `other.node`.
    fn replaces(&self, other: &Title<'_>) -> bool {
        let by_epoch = self.node.is_newer_by_epoch(other.node);
        self.node.is_primary() && by_epoch.unwrap_or(self.term_epoch > other.term_epoch)
    }

    /// Like [`Title::replaces`], but if neither provably replaced the other, the primary with slots
    /// wins.
    fn beats(&self, other: &Title<'_>) -> bool {
        let rank =
            |title: &Title<'_>| (title.node.is_primary(), title.has_slots, title.node.config_epoch);
        self.replaces(other) || (!other.replaces(self) && rank(self) > rank(other))
    }
}

impl Leaders {
    fn title<'a>(&self, index: NodeIndex, nodes: &'a Nodes, has_slots: bool) -> Title<'a> {
        Title { node: &nodes[index], term_epoch: self.term_epoch_of(index, nodes), has_slots }
    }

    /// The node that has replaced this node or its primary, if there is one.
    pub fn successor(&self, nodes: &Nodes, routing: &Routing) -> Option<NodeIndex> {
        let title = |index| self.title(index, nodes, routing.owns_slots(index));
        let current_primary = nodes.primary_of(nodes.myself()).unwrap_or(nodes.myself());
        let shard_nodes = nodes.iter().filter(|&(index, node)| {
            index != nodes.myself() && node.shard == nodes.me().shard && !node.in_handshake()
        });
        let newest = shard_nodes.fold(current_primary, |newest, (index, _)| {
            if title(index).replaces(&title(newest)) { index } else { newest }
        });
        (newest != current_primary).then_some(newest)
    }

    /// Recomputes the table. Returns `None` if nothing changed, and otherwise the shards that have
    /// lost their last node. `has_slots` tells which nodes owned slots until now.
    pub fn update(
        &mut self,
        nodes: &Nodes,
        has_slots: impl Fn(NodeIndex) -> bool,
    ) -> Option<Vec<(ShardId, ShardEnd)>> {
        let title = |index| self.title(index, nodes, has_slots(index));
        let mut best = BTreeMap::new();
        for (index, node) in nodes.iter().filter(|(_, node)| !node.in_handshake()) {
            let rival = best.entry(node.shard).or_insert(index);
            if *rival != index && title(index).beats(&title(*rival)) {
                *rival = index;
            }
        }
        // For its own shard, this node only ever redirects clients to the primary that it follows.
        best.insert(nodes.me().shard, nodes.primary_of(nodes.myself()).unwrap_or(nodes.myself()));

        let leader = |index| {
            let node: &ClusterNode = &nodes[index];
            Leader { index, id: node.id, is_primary: node.is_primary(), software: node.software }
        };
        let table = LeaderTable {
            shards: best
                .into_iter()
                .map(|(shard, index)| (shard, leader(index)))
                .collect_by_inserting(),
            is_mixed: nodes.need_redis_rules(),
        };
        let before = std::mem::replace(&mut self.table, table);
        (before != self.table).then(|| before.ends_before(&self.table, nodes))
    }

    /// The last known primary of the shard of `node`. Returns `node` if no primary is known.
    pub fn leader_of(&self, node: NodeIndex, nodes: &Nodes) -> NodeIndex {
        self.primary(nodes[node].shard).or(nodes.primary_of(node)).unwrap_or(node)
    }

    /// The primary of a shard.
    pub fn primary(&self, shard: ShardId) -> Option<NodeIndex> {
        self.table.shards.get(&shard).filter(|leader| leader.is_primary).map(|leader| leader.index)
    }

    /// The primary of a shard, or else one of its replicas.
    pub fn any_node(&self, shard: ShardId) -> Option<NodeIndex> {
        self.table.shards.get(&shard).map(|leader| leader.index)
    }

    /// Each shard that has a primary, with that primary.
    pub fn primaries(&self) -> impl Iterator<Item = (ShardId, NodeIndex)> {
        let led = self.table.shards.iter().filter(|(_, leader)| leader.is_primary);
        led.map(|(&shard, leader)| (shard, leader.index))
    }

    /// Whether any node runs Redis or Valkey.
    pub fn is_mixed(&self) -> bool {
        self.table.is_mixed
    }
}

impl LeaderTable {
    /// The shards that have lost their last node between `self` and `next`.
    ///
    /// A shard is dissolved if its primary has become a replica elsewhere, and otherwise forgotten.
    pub(crate) fn ends_before(
        &self,
        next: &LeaderTable,
        nodes: &Nodes,
    ) -> Vec<(ShardId, ShardEnd)> {
        let ended = self.shards.iter().filter(|(shard, _)| !next.shards.contains_key(shard));
        let reason_for_end = |leader: &Leader| match nodes.find(&leader.id) {
            Some(node) if leader.is_primary && nodes[node].is_replica() => ShardEnd::Dissolved,
            _ => ShardEnd::Forgotten,
        };
        ended.map(|(&shard, leader)| (shard, reason_for_end(leader))).collect()
    }
}
