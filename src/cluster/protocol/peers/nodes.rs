//! The table of known nodes, by index and by ID. This node is in the table, too.

use std::collections::HashMap;

use base::io::clock::Skew;
use base::rng::Rng;
use slab::Slab;

use crate::protocol::{
    AdminError, ChangeCount, Epoch, Node, NodeFlags, NodeId, Outbox, Profile, ShardId, Todo,
    Urgency,
};

/// The index of a node, valid as long as the node is in the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeIndex(u16);

impl NodeIndex {
    /// The index as a number, for arrays with one element per node.
    #[inline]
    pub fn get(self) -> usize {
        usize::from(self.0)
    }
}

/// Largest number of nodes in the table. Redis recommends at most 1000 nodes. The limit protects
/// against nodes that send invented gossip.
pub const NODES_MAX: usize = u16::MAX as usize;

/// The table of nodes. The table counts each change that nodes.conf needs.
#[derive(Debug, Default)]
pub struct Nodes {
    /// Converts the times of the nodes for gossip and for clients.
    pub skew: Skew,
    slab: Slab<Node>,
    myself: NodeIndex,
    by_id: HashMap<NodeId, NodeIndex>,
    /// All indexes without gaps, in any order. Used for random choices.
    dense: Vec<NodeIndex>,
    /// The position of each index in `dense`.
    places: Vec<u16>,
    count: ChangeCount,
}

impl Nodes {
    /// Adds a node whose id is not in the table. Returns `None` if the table is full.
    pub fn insert(&mut self, node: Node) -> Option<NodeIndex> {
        debug_assert!(!self.by_id.contains_key(&node.id));
        if self.slab.len() >= NODES_MAX {
            return None;
        }
        if !node.in_handshake() {
            self.count.note(Urgency::Write);
        }
        let id = node.id;
        let index = NodeIndex(self.slab.insert(node) as u16);
        self.by_id.insert(id, index);
        if self.places.len() <= index.get() {
            self.places.resize(index.get() + 1, 0);
        }
        self.places[index.get()] = self.dense.len() as u16;
        self.dense.push(index);
        Some(index)
    }

    /// Removes a node. The caller removes all references to it.
    pub(super) fn remove(&mut self, index: NodeIndex) -> Node {
        let node = self.slab.remove(index.get());
        if !node.in_handshake() {
            self.count.note(Urgency::Write);
        }
        self.by_id.remove(&node.id);
        let place = usize::from(self.places[index.get()]);
        self.dense.swap_remove(place);
        if let Some(moved) = self.dense.get(place) {
            self.places[moved.get()] = place as u16;
        }
        node
    }

    /// Changes the id of a node, after a handshake or by CLUSTER RESET HARD. No other node may have
    /// the new id.
    pub fn rename(&mut self, index: NodeIndex, id: NodeId) {
        debug_assert!(!self.by_id.contains_key(&id));
        self.by_id.remove(&self.slab[index.get()].id);
        self.by_id.insert(id, index);
        self.edit(index, |node| node.id = id);
    }

    /// Changes what nodes.conf keeps of a node. This copies the profile, so code that runs for each
    /// packet first checks for a difference.
    pub fn edit(&mut self, index: NodeIndex, change: impl FnOnce(&mut Profile)) {
        self.slab[index.get()].edit(&mut self.count, change);
    }

    pub(crate) fn edit_me(&mut self, change: impl FnOnce(&mut Profile)) {
        self.edit(self.myself, change);
    }

    /// Sets or clears some flags of a node.
    pub(crate) fn set_flags(&mut self, index: NodeIndex, flags: NodeFlags, are_set: bool) {
        let old = self[index].flags;
        let new = if are_set { old | flags } else { old - flags };
        if new != old {
            self.edit(index, |node| node.flags = new);
        }
    }

    /// Returns whether the node was in another shard.
    pub(crate) fn set_shard(&mut self, index: NodeIndex, shard: ShardId) -> bool {
        let is_new = self[index].shard != shard;
        if is_new {
            self.edit(index, |node| node.shard = shard);
        }
        is_new
    }

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.count
    }

    pub fn find(&self, id: &NodeId) -> Option<NodeIndex> {
        self.by_id.get(id).copied()
    }

    /// Like [`Nodes::find`], but never finds this node.
    pub(crate) fn find_other(&self, id: &NodeId) -> Option<NodeIndex> {
        self.find(id).filter(|&index| index != self.myself)
    }

    pub fn with_id(&self, id: &NodeId) -> Option<&Node> {
        self.find(id).map(|index| &self[index])
    }

    /// Finds a node. Returns `None` if it was removed.
    pub fn get(&self, index: NodeIndex) -> Option<&Node> {
        self.slab.get(index.get())
    }

    /// Chooses a random node, all with equal chance. Returns `None` if there is no node.
    pub fn random(&self, rng: &mut Rng) -> Option<NodeIndex> {
        self.dense.get(rng.below(self.dense.len() as u64) as usize).copied()
    }

    pub fn len(&self) -> usize {
        self.slab.len()
    }

    /// All nodes, in order of their index.
    pub fn iter(&self) -> impl Iterator<Item = (NodeIndex, &Node)> {
        self.slab.iter().map(|(index, node)| (NodeIndex(index as u16), node))
    }

    /// Like [`Nodes::iter`], without the indexes.
    pub fn values(&self) -> impl Iterator<Item = &Node> {
        self.slab.iter().map(|(_, it)| it)
    }

    /// The indexes of all nodes, for loops that add or remove nodes.
    pub fn indexes(&self) -> Vec<NodeIndex> {
        self.iter().map(|(index, _)| index).collect()
    }

    // ---- this node

    /// Call this once, when the table is built. Changes count from here on.
    pub(crate) fn set_myself(&mut self, myself: NodeIndex) {
        assert!(self[myself].is(NodeFlags::MYSELF), "the flag and the index name one node");
        self.myself = myself;
        self.count = ChangeCount::default();
    }

    #[inline]
    pub fn myself(&self) -> NodeIndex {
        self.myself
    }

    #[inline]
    pub fn me(&self) -> &Node {
        &self[self.myself]
    }

    pub(crate) fn me_mut(&mut self) -> &mut Node {
        &mut self.slab[self.myself.get()]
    }

    /// The primary of this node, if this node is a replica and knows its primary.
    #[inline]
    pub fn my_primary(&self) -> Option<&Node> {
        self.me().replica_of.map(|primary| &self[primary])
    }

    // ---- questions

    /// Finds a node by the id that a user wrote.
    pub fn find_node(&self, id: &[u8]) -> Option<NodeIndex> {
        NodeId::parse(id).ok().and_then(|id| self.find(&id))
    }

    /// Finds a node by the id that a user wrote, or returns Redis's error.
    pub fn expect_node(&self, id: &[u8]) -> Result<NodeIndex, AdminError> {
        self.find_node(id).ok_or_else(|| AdminError::UnknownNode(id.into()))
    }

    /// Finds a primary by the id that a user wrote, to list its replicas.
    pub fn expect_primary(&self, id: &[u8]) -> Result<NodeIndex, AdminError> {
        let node = self.expect_node(id)?;
        if self[node].is_replica() { Err(AdminError::NotAPrimary) } else { Ok(node) }
    }

    /// Finds the shard at the other end of a slot migration.
    pub(crate) fn shard_of_peer(&self, id: &[u8]) -> Result<ShardId, AdminError> {
        let node = self.find_node(id).ok_or_else(|| AdminError::UnknownPeer(id.into()))?;
        match &self[node] {
            node if node.is_replica() => Err(AdminError::TargetNotPrimary),
            node if node.shard == self.me().shard => Err(AdminError::TargetIsMyself),
            node => Ok(node.shard),
        }
    }

    /// The primary of a node. For a primary, the node itself.
    pub fn primary_of(&self, node: NodeIndex) -> Option<NodeIndex> {
        let known = &self[node];
        if known.is_replica() { known.replica_of } else { Some(node) }
    }

    /// The replicas of a node, in order of their index.
    pub fn replicas_of(&self, primary: NodeIndex) -> impl Iterator<Item = NodeIndex> + '_ {
        let replicas = self.iter().filter(move |(_, n)| n.replica_of == Some(primary));
        replicas.map(|(index, _)| index)
    }

    /// Whether any primary has a replica (Redis: clusterMastersHaveSlaves).
    pub(crate) fn any_replicas(&self) -> bool {
        self.iter().any(|(_, node)| node.replica_of.is_some())
    }

    // ---- roles and epochs

    /// Marks a node as a primary (Redis: clusterSetNodeAsMaster).
    pub(crate) fn set_as_primary(&mut self, index: NodeIndex, out: &mut Outbox) {
        if self[index].is_primary() {
            return;
        }
        let had_primary = self[index].replica_of.is_some();
        self.set_primary_of(index, None, out);
        if had_primary && index != self.myself {
            // The node has most likely taken over from a primary with other replicas.
            self.set_flags(index, NodeFlags::MIGRATE_TO, true);
        }
        self.set_flags(index, NodeFlags::REPLICA, false);
        self.set_flags(index, NodeFlags::PRIMARY, true);
        out.mark(Todo::UPDATE_STATE | Todo::LEADERS);
    }

    /// Sets or removes the primary of a node. Replicas of other shards may migrate to the new
    /// primary from now on. They may no longer migrate to the old primary if it has no replica left
    /// (Redis: clusterNodeAddSlave, clusterNodeRemoveSlave).
    pub(crate) fn set_primary_of(
        &mut self,
        replica: NodeIndex,
        primary: Option<NodeIndex>,
        out: &mut Outbox,
    ) {
        let before = self[replica].replica_of;
        self.edit(replica, |node| node.replica_of = primary);
        out.mark(Todo::LEADERS);
        if before != primary
            && let Some(before) = before
            && self.replicas_of(before).next().is_none()
        {
            self.set_flags(before, NodeFlags::MIGRATE_TO, false);
        }
        if let Some(primary) = primary {
            self.set_flags(primary, NodeFlags::MIGRATE_TO, true);
        }
    }

    pub(crate) fn raise_config_epoch(&mut self, node: NodeIndex, epoch: Epoch, out: &mut Outbox) {
        if epoch > self[node].config_epoch {
            self.edit(node, |node| node.config_epoch = epoch);
            out.mark(Todo::LEADERS);
        }
    }

    /// Marks a node as a replica. Its primary may still be unknown.
    pub(crate) fn set_as_replica(&mut self, index: NodeIndex, out: &mut Outbox) {
        self.set_flags(index, NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO, false);
        self.set_flags(index, NodeFlags::REPLICA, true);
        out.mark(Todo::UPDATE_STATE | Todo::LEADERS);
    }
}

/// Gets a node that is in the table. Panics if the node was removed.
impl std::ops::Index<NodeIndex> for Nodes {
    type Output = Node;

    #[inline]
    fn index(&self, index: NodeIndex) -> &Node {
        &self.slab[index.get()]
    }
}

impl std::ops::IndexMut<NodeIndex> for Nodes {
    #[inline]
    fn index_mut(&mut self, index: NodeIndex) -> &mut Node {
        &mut self.slab[index.get()]
    }
}
