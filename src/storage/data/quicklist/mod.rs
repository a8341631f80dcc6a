//! Quicklist: a long list stored as a deque of nodes, each of which is a size-limited listpack or a
//! single large element. Nodes in the middle can be compressed, but those at the ends never are.
//! Both ends are accessed in constant time, and a lookup by index skips whole nodes.
//!
//! Used by `value::list`, which stores short lists as plain listpacks. Reading does not change the
//! list: a compressed node is decompressed to a copy. Nodes are never empty. The caller passes the
//! configured limits.

mod edit;
mod node;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use base::alloc::{self, Mover};
use base::limits::SHARED_STRING_BYTES_MIN;
use base::resp::{Arg, Blob};
pub use edit::Side;
use node::Node;
pub use node::{NodeRef, remove_equal, walk_listpack};

use super::listpack::{Element, Listpack, Needle};

/// A node's limit in bytes when list-max-listpack-size counts elements (Redis: SIZE_SAFETY_LIMIT).
/// A node with one element may be larger.
const COUNTED_BYTES_MAX: usize = 8192;
/// Node sizes for the values -1 to -5 of list-max-listpack-size (Redis: optimization_level).
const SIZES: [usize; 5] = [4096, 8192, 16_384, 32_768, 65_536];
/// The assumed overhead of an entry in bytes (Redis: SIZE_ESTIMATE_OVERHEAD).
const ENTRY_OVERHEAD_BYTES: usize = 8;
/// The upper limit for the number of elements per node (Redis: FILL_MAX).
const FILL_MAX: i32 = (1 << 15) - 1;
/// The upper limit for the number of uncompressed nodes at each end (Redis: COMPRESS_MAX).
const DEPTH_MAX: u32 = (1 << 16) - 1;
/// The number of nodes that are sampled to estimate the memory of a list.
const SAMPLES: usize = 1024;

/// The number of nodes in one step of defragmentation.
const RELOCATED_NODES: usize = 16;

/// An element of at least this size has its own node, so that replies and other lists can share the
/// element. DEBUG QUICKLIST-PACKED-THRESHOLD changes the limit (Redis: packed_threshold, which is
/// greater).
pub const LARGE_BYTES: usize = SHARED_STRING_BYTES_MIN;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Head,
    Tail,
}

/// The direction of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

/// The configuration that determines the node sizes and compression of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// list-max-listpack-size: the number of elements per node. A negative number selects one of
    /// the fixed sizes.
    pub fill: i32,
    /// list-compress-depth: the number of uncompressed nodes at each end. 0 turns compression off.
    pub compress_depth: u32,
    /// Elements of at least this size in bytes have their own node.
    pub large_bytes: usize,
}

impl Limits {
    pub const DEFAULT: Limits = Limits { fill: -2, compress_depth: 0, large_bytes: LARGE_BYTES };
}

/// The effective limit of a node (Redis: quicklistNodeLimit).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeLimit {
    Bytes(usize),
    Entries(usize),
}

impl NodeLimit {
    /// Returns the limit for a value of list-max-listpack-size.
    pub fn new(fill: i32) -> Self {
        match usize::try_from(fill) {
            Ok(entries) => NodeLimit::Entries(entries.max(1)),
            Err(_) => {
                let level = fill.unsigned_abs() as usize - 1;
                NodeLimit::Bytes(SIZES[level.min(SIZES.len() - 1)])
            }
        }
    }

    /// Whether a node with this many bytes and elements is too large (Redis:
    /// quicklistNodeExceedsLimit).
    #[inline]
    pub fn is_exceeded(self, bytes: usize, entries: usize) -> bool {
        match self {
            NodeLimit::Bytes(max) => bytes > max,
            NodeLimit::Entries(max) => bytes > COUNTED_BYTES_MAX || entries > max,
        }
    }
}

/// A long list.
///
/// Invariants: `len` is the number of elements of all nodes. Nodes are never empty. At each end,
/// `depth` nodes are uncompressed. Only the first and the last node have spare capacity.
#[derive(Clone, Debug, PartialEq)]
pub struct Quicklist {
    nodes: VecDeque<Node>,
    len: usize,
    limit: NodeLimit,
    fill: i32,
    /// The number of uncompressed nodes at each end. 0 turns compression off.
    depth: usize,
}

impl Quicklist {
    pub fn new(limits: &Limits) -> Self {
        let fill = limits.fill.clamp(-(SIZES.len() as i32), FILL_MAX);
        Quicklist {
            nodes: VecDeque::new(),
            len: 0,
            limit: NodeLimit::new(fill),
            fill,
            depth: limits.compress_depth.min(DEPTH_MAX) as usize,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the effective list-max-listpack-size of this list. It was fixed when the list became
    /// a quicklist.
    pub fn fill(&self) -> i32 {
        self.fill
    }

    pub fn compresses(&self) -> bool {
        self.depth > 0
    }

    /// Iterates over the nodes from head to tail.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = NodeRef<'_>> {
        self.nodes.iter().map(Node::stored)
    }

    /// Returns the heap memory in bytes. If the list has many nodes, it is estimated from some of
    /// them.
    pub fn heap_bytes(&self) -> usize {
        let stride = self.nodes.len().div_ceil(SAMPLES).max(1);
        let samples = self.nodes.iter().step_by(stride);
        let count = samples.len().max(1);
        let sampled: usize = samples.map(Node::heap_bytes).sum();
        alloc::usable_size(self.nodes.capacity() * size_of::<Node>())
            + sampled * self.nodes.len() / count
    }

    /// Defragments some nodes, from the index `from` on. Returns the index of the next node, or 0
    /// after the last node.
    pub fn relocate(&mut self, from: u64, mover: &mut Mover) -> u64 {
        if from == 0 {
            mover.queue(&mut self.nodes);
        }

        let len = self.nodes.len();
        let from = usize::try_from(from).map_or(len, |from| from.min(len));
        let end = len.min(from + RELOCATED_NODES);
        for node in self.nodes.range_mut(from..end) {
            node.relocate(mover);
        }
        if end == len { 0 } else { end as u64 }
    }

    /// Creates a copy-on-write clone that shares the nodes. A change of either list copies only the
    /// nodes that it changes.
    pub fn share(&mut self) -> Quicklist {
        Quicklist { nodes: self.nodes.iter_mut().map(Node::share).collect(), ..*self }
    }

    // ---- whole nodes, from a snapshot

    /// Appends a listpack as a new node, unless it is empty.
    pub fn push_listpack(&mut self, listpack: Listpack) {
        if !listpack.is_empty() {
            self.push_node(Node::packed(listpack));
        }
    }

    /// Appends one element as a new node.
    pub fn push_plain(&mut self, element: Blob) {
        self.push_node(Node::plain(element));
    }

    fn push_node(&mut self, node: Node) {
        self.len += node.entries();
        self.insert_node(self.nodes.len(), node);
        self.update_compression();
    }

    /// Returns the number of bytes of the only node, if it is a listpack. Returns `None` for all
    /// other lists.
    pub fn only_listpack_bytes(&self) -> Option<usize> {
        match self.nodes.front() {
            Some(node) if self.nodes.len() == 1 && !node.is_plain() => Some(node.bytes()),
            _ => None,
        }
    }

    /// Removes the only node from the list and returns its listpack. Returns `None` if there are
    /// other nodes, or if the node is a large element.
    pub fn take_listpack(&mut self) -> Option<Listpack> {
        self.only_listpack_bytes()?;
        self.len = 0;
        self.nodes.pop_front()?.into_listpack()
    }

    // ---- the ends

    /// Pushes an element to one end. An element of at least `large_bytes` bytes gets its own node.
    #[inline]
    pub fn push(&mut self, end: End, element: Arg<'_>, large_bytes: usize) {
        let bytes = element.bytes();
        self.len += 1;

        let node = match end {
            End::Head => self.nodes.front_mut(),
            End::Tail => self.nodes.back_mut(),
        };
        match node {
            Some(node) if has_room(node, self.limit, bytes.len(), large_bytes) => {
                node.push(end, bytes);
            }
            _ => {
                let at = if end == End::Head { 0 } else { self.nodes.len() };
                self.insert_node(at, new_node(element, large_bytes));
                self.update_compression();
            }
        }
    }

    /// Calls `visit` with the element at one end, and removes this element. Returns the result of
    /// `visit`.
    #[inline]
    pub fn pop<R>(&mut self, end: End, visit: impl FnOnce(Element<'_>) -> R) -> Option<R> {
        let node = match end {
            End::Head => self.nodes.front_mut(),
            End::Tail => self.nodes.back_mut(),
        }?;
        self.len -= 1;
        let result = node.pop(end, visit);

        if node.entries() == 0 {
            match end {
                End::Head => self.nodes.pop_front(),
                End::Tail => self.nodes.pop_back(),
            };
            self.nodes_removed();
        }
        result
    }

    // ---- reading

    /// Calls `visit` for each element from index `from` on, until `visit` returns true. Returns
    /// whether `visit` returned true.
    #[inline]
    pub fn walk(
        &self,
        from: usize,
        direction: Direction,
        visit: &mut impl FnMut(Element<'_>) -> bool,
    ) -> bool {
        let Some((first, offset)) = self.locate(from) else { return false };
        if self.nodes[first].walk(offset, direction, visit) {
            return true;
        }

        match direction {
            Direction::Forward => {
                self.nodes.range(first + 1..).any(|node| node.walk(0, direction, visit))
            }
            Direction::Backward => {
                let nodes = self.nodes.range(..first).rev();
                nodes.into_iter().any(|node| node.walk(node.entries() - 1, direction, visit))
            }
        }
    }

    /// Returns the index of the node with the first match, and the position of the match in the
    /// node.
    fn position(&self, needle: Needle<'_>) -> Option<(usize, usize)> {
        let found = |(at, node): (usize, &Node)| Some((at, node.position(needle)?));
        self.nodes.iter().enumerate().find_map(found)
    }

    /// Returns the index of the node that contains the element at `index`, and the element's
    /// position in the node. Counts from the nearer end.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }

        if index < self.len / 2 {
            let mut left = index;
            for (at, node) in self.nodes.iter().enumerate() {
                match left.checked_sub(node.entries()) {
                    None => return Some((at, left)),
                    Some(less) => left = less,
                }
            }
        } else {
            let mut left = self.len - index;
            for (at, node) in self.nodes.iter().enumerate().rev() {
                match node.entries().checked_sub(left) {
                    Some(offset) => return Some((at, offset)),
                    None => left -= node.entries(),
                }
            }
        }
        None
    }

    // ---- shared by all changes

    /// Inserts a node at index `at`. Neighbours lose their free room, because they may no longer be
    /// at an end.
    fn insert_node(&mut self, at: usize, node: Node) {
        for beside in at.saturating_sub(1)..(at + 1).min(self.nodes.len()) {
            self.nodes[beside].close();
        }
        self.nodes.insert(at, node);
    }

    /// Releases unused memory if few nodes are left, and updates compression.
    fn nodes_removed(&mut self) {
        if self.nodes.capacity() > 4 * self.nodes.len().max(8) {
            self.nodes.shrink_to(2 * self.nodes.len());
        }
        self.update_compression();
    }

    /// Updates the compression after nodes were added or removed. At each end, decompresses the
    /// outer `depth` nodes. Then compresses the first and the last of the remaining nodes.
    #[inline]
    fn update_compression(&mut self) {
        if self.depth > 0 {
            self.update_compression_to(self.depth);
        }
    }

    #[cold]
    fn update_compression_to(&mut self, depth: usize) {
        let nodes = self.nodes.len();
        for at in 0..depth.min(nodes) {
            self.nodes[at].decompress();
            self.nodes[nodes - 1 - at].decompress();
        }
        if nodes > 2 * depth {
            self.nodes[depth].compress();
            self.nodes[nodes - 1 - depth].compress();
        }
    }

    /// Compresses a changed node again, if it is far enough from the ends.
    #[inline]
    fn recompress(&mut self, at: usize) {
        let depth = self.depth;
        if depth > 0 && at >= depth && at + depth < self.nodes.len() {
            self.nodes[at].compress();
        }
    }
}

/// Whether a node has room for one more element of `bytes` bytes (Redis:
/// _quicklistNodeAllowInsert).
#[inline]
fn has_room(node: &Node, limit: NodeLimit, bytes: usize, large_bytes: usize) -> bool {
    !node.is_plain()
        && bytes < large_bytes
        && !limit.is_exceeded(node.bytes() + bytes + ENTRY_OVERHEAD_BYTES, node.entries() + 1)
}

/// Creates a node with one element.
fn new_node(element: Arg<'_>, large_bytes: usize) -> Node {
    let bytes = element.bytes();
    if bytes.len() < large_bytes { Node::of(bytes) } else { Node::plain(element.to_blob()) }
}
