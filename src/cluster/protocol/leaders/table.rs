//! The primary of each shard, derived from the table of nodes and from the terms.

use std::collections::BTreeMap;

use consensus::slot_map::End;

use crate::protocol::{Leaders, Node, NodeId, NodeIndex, Nodes, Program, Routing, ShardId};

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

/// The facts that decide which of two nodes leads their shard.
#[derive(Clone, Copy)]
struct Title<'a> {
    node: &'a Node,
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

    /// Like [`Title::replaces`]. If neither node has a proof, the primary with slots stays.
    fn beats(&self, other: &Title<'_>) -> bool {
        let rank = |it: &Title<'_>| (it.node.is_primary(), it.has_slots, it.node.config_epoch);
        self.replaces(other) || !other.replaces(self) && rank(self) > rank(other)
    }
}

impl Leaders {
    fn title<'a>(&self, index: NodeIndex, nodes: &'a Nodes, has_slots: bool) -> Title<'a> {
        Title { node: &nodes[index], term_epoch: self.term_epoch_of(index, nodes), has_slots }
    }

    /// The node that has replaced this node or its primary, if there is one.
    pub fn successor(&self, nodes: &Nodes, routing: &Routing) -> Option<NodeIndex> {
        let title = |index| self.title(index, nodes, routing.owns_slots(index));
        let present = nodes.primary_of(nodes.myself()).unwrap_or(nodes.myself());
        let others = nodes.iter().filter(|&(index, node)| {
            index != nodes.myself() && node.shard == nodes.me().shard && !node.in_handshake()
        });
        let newest = others.fold(present, |newest, (index, _)| {
            if title(index).replaces(&title(newest)) { index } else { newest }
        });
        (newest != present).then_some(newest)
    }

    /// Finds the leaders again. If any has changed, returns the shards that have lost their last
    /// node. `has_slots` says which nodes have had slots so far.
    pub fn update(
        &mut self,
        nodes: &Nodes,
        has_slots: impl Fn(NodeIndex) -> bool,
    ) -> Option<Vec<(ShardId, End)>> {
        let title = |index| self.title(index, nodes, has_slots(index));
        let mut best = BTreeMap::new();
        for (index, node) in nodes.iter().filter(|(_, node)| !node.in_handshake()) {
            let rival = best.entry(node.shard).or_insert(index);
            if *rival != index && title(index).beats(&title(*rival)) {
                *rival = index;
            }
        }
        // This node sends its clients only to the primary that it follows, whatever the titles say.
        best.insert(nodes.me().shard, nodes.primary_of(nodes.myself()).unwrap_or(nodes.myself()));
        let leader = |index| {
            let node: &Node = &nodes[index];
            Leader { index, id: node.id, is_primary: node.is_primary(), program: node.program }
        };
        let table = LeaderTable {
            shards: best.into_iter().map(|(shard, index)| (shard, leader(index))).collect(),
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

    /// Whether some node runs another program.
    pub fn is_mixed(&self) -> bool {
        self.table.is_mixed
    }
}

impl LeaderTable {
    /// The shards that have lost their last node between `self` and `next`.
    pub(crate) fn ends_before(&self, next: &LeaderTable, nodes: &Nodes) -> Vec<(ShardId, End)> {
        let ended = self.shards.iter().filter(|(shard, _)| !next.shards.contains_key(shard));
        let end = |leader: &Leader| match nodes.find(&leader.id) {
            Some(node) if leader.is_primary && nodes[node].is_replica() => End::Dissolved,
            _ => End::Forgotten,
        };
        ended.map(|(&shard, leader)| (shard, end(leader))).collect()
    }
}
