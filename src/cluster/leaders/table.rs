//! The primary of each shard, derived from the table of nodes and from the terms.

use std::collections::BTreeMap;

use crate::cluster::{Node, NodeId, NodeIndex, Nodes, Program, ShardId};
use crate::slot_map::End;

/// The node that stands for each known shard. This is derived from the table of nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderTable {
    shards: BTreeMap<ShardId, Leader>,
    is_mixed: bool,
}

/// The primary of a shard. If the shard has none, any of its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leader {
    index: NodeIndex,
    id: NodeId,
    is_primary: bool,
    /// Only compared: the slot map treats a shard differently when the program changes.
    program: Program,
}

/// What a node can show for its claim to lead its shard.
#[derive(Clone, Copy)]
pub(crate) struct Title<'a> {
    pub node: &'a Node,
    /// The epoch of the shard's newest term if the node has won that term, and otherwise 0.
    pub term_epoch: u64,
    pub has_slots: bool,
}

impl Title<'_> {
    /// Whether this node is a primary that has provably replaced the node of `other`.
    pub(crate) fn replaces(&self, other: &Title<'_>) -> bool {
        let by_epoch = self.node.is_newer_by_epoch(other.node);
        self.node.is_primary() && by_epoch.unwrap_or(self.term_epoch > other.term_epoch)
    }

    /// Without a proof, the shard keeps the primary that it has.
    fn beats(&self, other: &Title<'_>) -> bool {
        let rank = |it: &Title<'_>| (it.node.is_primary(), it.has_slots, it.node.config_epoch);
        self.replaces(other) || !other.replaces(self) && rank(self) > rank(other)
    }
}

impl LeaderTable {
    /// Finds the leaders among `nodes`. `own` leads this node's shard, whatever the titles say: a
    /// node sends its clients only to the primary that it follows.
    pub(super) fn find<'a>(
        nodes: &'a Nodes,
        own: (ShardId, NodeIndex),
        title: impl Fn(NodeIndex) -> Title<'a>,
    ) -> LeaderTable {
        let mut best = BTreeMap::new();
        for (index, node) in nodes.iter().filter(|(_, node)| !node.in_handshake()) {
            let rival = best.entry(node.shard).or_insert(index);
            if *rival != index && title(index).beats(&title(*rival)) {
                *rival = index;
            }
        }
        best.insert(own.0, own.1);
        let leader = |index| {
            let node: &Node = &nodes[index];
            Leader { index, id: node.id, is_primary: node.is_primary(), program: node.program }
        };
        LeaderTable {
            shards: best.into_iter().map(|(shard, index)| (shard, leader(index))).collect(),
            is_mixed: nodes.need_redis_rules(),
        }
    }

    /// The primary of a shard.
    pub(super) fn primary(&self, shard: ShardId) -> Option<NodeIndex> {
        self.shards.get(&shard).filter(|leader| leader.is_primary).map(|leader| leader.index)
    }

    /// The primary of a shard, or else one of its replicas.
    pub(super) fn any_node(&self, shard: ShardId) -> Option<NodeIndex> {
        self.shards.get(&shard).map(|leader| leader.index)
    }

    /// Each shard that has a primary, with that primary.
    pub(super) fn primaries(&self) -> impl Iterator<Item = (ShardId, NodeIndex)> {
        let led = self.shards.iter().filter(|(_, leader)| leader.is_primary);
        led.map(|(&shard, leader)| (shard, leader.index))
    }

    /// Whether some node runs another program.
    pub(super) fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// The shards that have lost their last node between `self` and `next`.
    pub(super) fn ends_before(&self, next: &LeaderTable, nodes: &Nodes) -> Vec<(ShardId, End)> {
        let ended = self.shards.iter().filter(|(shard, _)| !next.shards.contains_key(shard));
        let end = |leader: &Leader| match nodes.find(&leader.id) {
            Some(node) if leader.is_primary && nodes[node].is_replica() => End::Dissolved,
            _ => End::Forgotten,
        };
        ended.map(|(&shard, leader)| (shard, end(leader))).collect()
    }
}
