//! The table of known nodes, including this one, with lookup by index and by ID.

use std::collections::HashMap;

use base::io::clock::ClockSkew;
use base::rng::Rng;
use slab::Slab;

use crate::protocol::{
    AdminError, ChangeCount, ClusterNode, Epoch, NodeFlags, NodeId, NodeProfile, Outbox,
    SaveUrgency, ShardId, Todo,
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

/// Maximum number of nodes in the table. Redis recommends at most 1000; this limit only guards
/// against forged gossip.
pub const NODES_MAX: usize = u16::MAX as usize;

/// The node table. It counts every change that must be saved to nodes.conf.
#[derive(Debug, Default)]
pub struct Nodes {
    /// Converts the nodes' timestamps to wall-clock time for gossip and for clients.
    pub skew: ClockSkew,
    slab: Slab<ClusterNode>,
    myself: NodeIndex,
    /// The index of each node in `slab`.
    by_id: HashMap<NodeId, NodeIndex>,
    /// All indexes without gaps, in any order. Used for random choices.
    dense: Vec<NodeIndex>,
    /// The position of each index in `dense`.
    dense_positions: Vec<u16>,
    /// The changes that nodes.conf must reflect, which the store compares with its last save.
    count: ChangeCount,
}

impl Nodes {
    /// Converts a reading of the timer clock to wall-clock time.
    pub fn unix_ms(&self, timer_ms: u64) -> u64 {
        self.skew.to_unix_ms(timer_ms)
    }

    /// Adds a node whose id is not in the table. Returns `None` if the table is full.
    pub fn insert(&mut self, node: ClusterNode) -> Option<NodeIndex> {
        debug_assert!(!self.by_id.contains_key(&node.id));
        if self.slab.len() >= NODES_MAX {
            return None;
        }
        if !node.in_handshake() {
            self.count.note(SaveUrgency::Write);
        }

        let id = node.id;
        let index = NodeIndex(self.slab.insert(node) as u16);
        self.by_id.insert(id, index);

        if self.dense_positions.len() <= index.get() {
            self.dense_positions.resize(index.get() + 1, 0);
        }
        self.dense_positions[index.get()] = self.dense.len() as u16;
        self.dense.push(index);
        Some(index)
    }

    /// Removes a node. The caller removes all references to it.
    pub(super) fn remove(&mut self, index: NodeIndex) -> ClusterNode {
        let node = self.slab.remove(index.get());
        if !node.in_handshake() {
            self.count.note(SaveUrgency::Write);
        }
        self.by_id.remove(&node.id);

        let position = usize::from(self.dense_positions[index.get()]);
        self.dense.swap_remove(position);
        if let Some(moved) = self.dense.get(position) {
            self.dense_positions[moved.get()] = position as u16;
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

    /// Changes a node's persisted profile. This clones the profile, so per-packet code should check
    /// for a difference first.
    pub fn edit(&mut self, index: NodeIndex, change: impl FnOnce(&mut NodeProfile)) {
        self.slab[index.get()].edit(&mut self.count, change);
    }

    pub(crate) fn edit_me(&mut self, change: impl FnOnce(&mut NodeProfile)) {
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

    /// Sets a node's shard, and returns whether that changed it.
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

    pub fn with_id(&self, id: &NodeId) -> Option<&ClusterNode> {
        self.find(id).map(|index| &self[index])
    }

    /// Finds a node. Returns `None` if it was removed.
    pub fn get(&self, index: NodeIndex) -> Option<&ClusterNode> {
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
    pub fn iter(&self) -> impl Iterator<Item = (NodeIndex, &ClusterNode)> {
        self.slab.iter().map(|(index, node)| (NodeIndex(index as u16), node))
    }

    /// Like [`Nodes::iter`], without the indexes.
    pub fn values(&self) -> impl Iterator<Item = &ClusterNode> {
        self.slab.iter().map(|(_, node)| node)
    }

    /// The indexes of all nodes, for loops that add or remove nodes.
    pub fn indexes(&self) -> Vec<NodeIndex> {
        self.iter().map(|(index, _)| index).collect()
    }

    // ---- this node

    /// Call this once, after building the table. Changes are counted from here on.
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
    pub fn me(&self) -> &ClusterNode {
        &self[self.myself]
    }

    pub(crate) fn me_mut(&mut self) -> &mut ClusterNode {
        &mut self.slab[self.myself.get()]
    }

    /// The primary of this node, if this node is a replica and knows its primary.
    #[inline]
    pub fn my_primary(&self) -> Option<&ClusterNode> {
        self.me().replica_of.map(|primary| &self[primary])
    }

    // ---- queries

    /// Finds a node by an ID given in a command.
    pub fn find_node(&self, id: &[u8]) -> Option<NodeIndex> {
        NodeId::parse(id).ok().and_then(|id| self.find(&id))
    }

    /// Finds a node by an ID given in a command, or returns Redis's error.
    pub fn expect_node(&self, id: &[u8]) -> Result<NodeIndex, AdminError> {
        self.find_node(id).ok_or_else(|| AdminError::UnknownNode(id.into()))
    }

    /// Finds a primary by an ID given in a command, in order to list its replicas.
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
        let replicas = self.iter().filter(move |(_, node)| node.replica_of == Some(primary));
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
    type Output = ClusterNode;

    #[inline]
    fn index(&self, index: NodeIndex) -> &ClusterNode {
        &self.slab[index.get()]
    }
}

impl std::ops::IndexMut<NodeIndex> for Nodes {
    #[inline]
    fn index_mut(&mut self, index: NodeIndex) -> &mut ClusterNode {
        &mut self.slab[index.get()]
    }
}
