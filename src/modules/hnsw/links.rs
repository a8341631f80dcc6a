//! The links of a graph, in layers. Layer 0 has all nodes, and each higher layer has a sample of
//! the layer below it.
//!
//! The lists of a few nodes are packed into a *block*, which never changes. An update makes a new
//! block. Updates are scattered, so most of them would have to copy a shared block anyway.

use std::sync::Arc;

use base::alloc::usable_size;
use storage::data::prefetch::prefetch;

use super::{Node, Pages};

pub const LAYERS_MAX: usize = 16;
const BLOCK_NODES: u32 = 8;
/// The index of the word with a bit for each existing node. The words of a block are:
/// `[offset of each list..., length of the block, these bits, lists...]`.
const PRESENT: usize = BLOCK_NODES as usize + 1;
const EMPTY_BLOCK: [u32; PRESENT + 1] = {
    let mut block = [PRESENT as u32 + 1; PRESENT + 1];
    block[PRESENT] = 0;
    block
};

/// A clone copies one pointer for each 256 nodes of a layer.
#[derive(Clone, Default)]
pub struct Links {
    /// The last layer is not empty.
    layers: Vec<Pages<Arc<[u32]>>>,
    block_bytes: usize,
}

impl Links {
    /// All nodes are less than this.
    pub fn end(&self) -> Node {
        self.layers.first().map_or(0, |blocks| blocks.end() * BLOCK_NODES)
    }

    pub fn heap_bytes(&self) -> usize {
        self.block_bytes + self.layers.iter().map(Pages::heap_bytes).sum::<usize>()
    }

    /// The highest layer and its last node. Searches begin there.
    pub fn entry(&self) -> Option<(usize, Node)> {
        let top = self.layers.len().checked_sub(1)?;
        Some((top, (0..self.layers[top].end()).rev().find_map(|block| self.last_in(top, block))?))
    }

    /// At most `count` nodes of an existing layer, with evenly spread numbers.
    pub(super) fn sample(&self, layer: usize, count: u32) -> Vec<Node> {
        let stride = self.layers[layer].end().div_ceil(count);
        let parts = (0..count).map(|part| part * stride..part * stride + stride.min(64));
        parts.filter_map(|mut part| part.find_map(|number| self.last_in(layer, number))).collect()
    }

    fn last_in(&self, layer: usize, block: u32) -> Option<Node> {
        Some(block * BLOCK_NODES + self.layers[layer].get(block)?[PRESENT].ilog2())
    }

    #[inline]
    fn block(&self, layer: usize, node: Node) -> &[u32] {
        match self.layers.get(layer).and_then(|blocks| blocks.get(node / BLOCK_NODES)) {
            Some(block) => block,
            None => &EMPTY_BLOCK,
        }
    }

    pub fn contains(&self, layer: usize, node: Node) -> bool {
        self.block(layer, node)[PRESENT] >> (node % BLOCK_NODES) & 1 == 1
    }

    /// The number of layers that have `node`.
    pub fn height(&self, node: Node) -> usize {
        (0..LAYERS_MAX).take_while(|&layer| self.contains(layer, node)).count()
    }

    /// The nodes to which `node` links. A node that does not exist has none.
    #[inline]
    pub fn of(&self, layer: usize, node: Node) -> &[Node] {
        let (block, place) = (self.block(layer, node), (node % BLOCK_NODES) as usize);
        &block[block[place] as usize..block[place + 1] as usize]
    }

    #[inline]
    pub(super) fn prefetch(&self, layer: usize, node: Node) {
        prefetch(self.block(layer, node).as_ptr());
    }

    /// Reads the offsets, which an earlier `prefetch` should have loaded.
    #[inline]
    pub(super) fn prefetch_list(&self, layer: usize, node: Node) {
        let list = self.of(layer, node).as_ptr();
        prefetch(list);
        prefetch(list.wrapping_add(16));
    }

    /// Adds `node` to the layer or replaces its list. `None` removes the node from the layer.
    pub fn set(&mut self, layer: usize, node: Node, list: Option<&[Node]>) {
        let (old, place) = (self.block(layer, node), (node % BLOCK_NODES) as usize);
        let (before, after) = (&old[..old[place] as usize], &old[old[place + 1] as usize..]);
        let mut block = [before, list.unwrap_or_default(), after].concat();
        let len = block.len() as u32;
        for offset in &mut block[place + 1..PRESENT] {
            *offset = *offset + len - old.len() as u32;
        }
        block[PRESENT] = block[PRESENT] & !(1 << place) | u32::from(list.is_some()) << place;

        if layer >= self.layers.len() {
            self.layers.resize_with(layer + 1, Pages::default);
        }
        let bytes = |block: &[u32]| usable_size(2 * size_of::<usize>() + size_of_val(block));
        let replaced = if block[PRESENT] == 0 {
            self.layers[layer].remove(node / BLOCK_NODES)
        } else {
            self.block_bytes += bytes(&block);
            self.layers[layer].insert(node / BLOCK_NODES, block.into())
        };
        self.block_bytes -= replaced.as_deref().map_or(0, bytes);
        while self.layers.pop_if(|blocks| blocks.end() == 0).is_some() {}
    }
}
