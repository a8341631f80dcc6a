//! The table of known nodes, by index and by id. Only [`super::Cluster::remove_node`] removes
//! nodes, because it also removes all references to them.

use std::collections::HashMap;

use slab::Slab;

use super::id::NodeId;
use super::node::Node;
use crate::base::rng::Rng;

/// The index of a node, valid as long as the node is in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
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

#[derive(Debug, Default)]
pub struct Nodes {
    slab: Slab<Node>,
    by_id: HashMap<NodeId, NodeIndex>,
    /// All indexes without gaps, in any order. Used for random choices.
    dense: Vec<NodeIndex>,
    /// The position of each index in `dense`.
    places: Vec<u16>,
}

impl Nodes {
    /// Adds a node whose id is not in the table. Returns `None` if the table is full.
    pub fn insert(&mut self, node: Node) -> Option<NodeIndex> {
        debug_assert!(!self.by_id.contains_key(&node.id));
        if self.slab.len() >= NODES_MAX {
            return None;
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

    /// Removes a node. Only for [`super::Cluster::remove_node`].
    pub(super) fn remove(&mut self, index: NodeIndex) -> Option<Node> {
        let node = self.slab.try_remove(index.get())?;
        self.by_id.remove(&node.id);
        let place = usize::from(self.places[index.get()]);
        self.dense.swap_remove(place);
        if let Some(moved) = self.dense.get(place) {
            self.places[moved.get()] = place as u16;
        }
        Some(node)
    }

    /// Changes the id of a node, after a handshake or by CLUSTER RESET HARD. No other node may have
    /// the new id.
    pub fn rename(&mut self, index: NodeIndex, id: NodeId) {
        debug_assert!(!self.by_id.contains_key(&id));
        if let Some(node) = self.slab.get_mut(index.get()) {
            self.by_id.remove(&node.id);
            node.id = id;
            self.by_id.insert(id, index);
        }
    }

    pub fn find(&self, id: &NodeId) -> Option<NodeIndex> {
        self.by_id.get(id).copied()
    }

    /// Finds a node. Returns `None` if it was removed.
    pub fn get(&self, index: NodeIndex) -> Option<&Node> {
        self.slab.get(index.get())
    }

    pub fn get_mut(&mut self, index: NodeIndex) -> Option<&mut Node> {
        self.slab.get_mut(index.get())
    }

    /// Chooses a random node, all with equal chance. Returns `None` if there is no node.
    pub fn random(&self, rng: &mut Rng) -> Option<NodeIndex> {
        self.dense.get(rng.below(self.dense.len() as u64) as usize).copied()
    }

    pub fn len(&self) -> usize {
        self.slab.len()
    }

    /// Whether the table is empty. Never true in a [`super::Cluster`], which always contains this
    /// node.
    pub fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    /// All nodes, in order of their index.
    pub fn iter(&self) -> impl Iterator<Item = (NodeIndex, &Node)> {
        self.slab.iter().map(|(index, node)| (NodeIndex(index as u16), node))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (NodeIndex, &mut Node)> {
        self.slab.iter_mut().map(|(index, node)| (NodeIndex(index as u16), node))
    }

    /// The indexes of all nodes, for loops that add or remove nodes.
    pub fn indexes(&self) -> Vec<NodeIndex> {
        self.iter().map(|(index, _)| index).collect()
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
