//! Changes in the middle of a quicklist. Nodes are split, merged and created in the same cases as
//! in Redis, so that OBJECT ENCODING and node sizes are the same.

use std::collections::VecDeque;

use base::resp::Arg;

use super::node::Node;
use super::{Direction, Needle, Quicklist, has_room, new_node};

/// The maximum number of nodes to free inline. If more are removed, they are returned so that the
/// caller can free them in the background.
const FREED_NODES_MAX: usize = 64;

/// The side of the pivot on which an element is inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Before,
    After,
}

impl Quicklist {
    /// Inserts an element next to the first match of `pivot`. Returns whether there is a match.
    pub fn insert(
        &mut self,
        pivot: Needle<'_>,
        side: Side,
        element: Arg<'_>,
        large_bytes: usize,
    ) -> bool {
        let Some((at, offset)) = self.position(pivot) else { return false };
        self.insert_beside(at, offset, side, element, large_bytes);
        true
    }

    /// Inserts an element next to the element at `offset` in the node `at` (Redis:
    /// _quicklistInsert).
    fn insert_beside(
        &mut self,
        at: usize,
        offset: usize,
        side: Side,
        element: Arg<'_>,
        large_bytes: usize,
    ) {
        self.len += 1;
        let bytes = element.bytes();
        let fits_in = |node: &Node| has_room(node, self.limit, bytes.len(), large_bytes);
        let entries = self.nodes[at].entries();
        let index = offset + usize::from(side == Side::After);
        if fits_in(&self.nodes[at]) {
            self.nodes[at].insert(index, bytes);
            self.recompress(at);
            return;
        }

        // `Some` if the new element would be at the edge of this node. The inner option is the
        // index of the neighbour on that side, which need not exist.
        let beyond = match side {
            Side::Before if index == 0 => Some(at.checked_sub(1)),
            Side::After if index == entries => Some(Some(at + 1)),
            Side::Before | Side::After => None,
        };
        match beyond {
            Some(neighbour) => {
                let open = neighbour.filter(|&n| self.nodes.get(n).is_some_and(fits_in));
                match (open, side) {
                    (Some(neighbour), Side::Before) => {
                        let entries = self.nodes[neighbour].entries();
                        self.nodes[neighbour].insert(entries, bytes);
                        self.recompress(neighbour);
                    }
                    (Some(neighbour), Side::After) => {
                        self.nodes[neighbour].insert(0, bytes);
                        self.recompress(neighbour);
                    }
                    (None, _) => {
                        let new = at + usize::from(side == Side::After);
                        self.insert_node(new, new_node(element, large_bytes));
                        self.recompress_near(new);
                    }
                }
            }
            None if bytes.len() >= large_bytes => {
                self.split(at, index);
                self.insert_node(at + 1, new_node(element, large_bytes));
                self.recompress_near(at + 1);
            }
            None => {
                self.split(at, index);
                // The element goes to the part that does not contain the pivot.
                let (part, place, center) = match side {
                    Side::After => (at + 1, 0, at),
                    Side::Before => (at, index, at + 1),
                };
                self.nodes[part].insert(place, bytes);
                let center = self.merge_around(center);
                self.recompress_near(center);
            }
        }
    }

    /// Replaces the element at an index. Returns whether the index exists (Redis:
    /// quicklistReplaceEntry).
    pub fn replace(&mut self, index: usize, element: Arg<'_>, large_bytes: usize) -> bool {
        let Some((at, offset)) = self.locate(index) else { return false };
        let bytes = element.bytes();
        let is_large = bytes.len() >= large_bytes;
        let node = &mut self.nodes[at];
        if node.is_plain() {
            if is_large {
                *node = Node::plain(element.to_blob());
                self.recompress(at);
            } else {
                self.insert_beside(at, 0, Side::After, element, large_bytes);
                self.remove_node(at);
            }
        } else if !is_large && node.could_hold(bytes.len()) {
            node.replace(offset, bytes);
            self.recompress(at);
        } else {
            self.replace_by_node(at, offset, new_node(element, large_bytes));
        }
        true
    }

    /// Replaces an element with a new node.
    fn replace_by_node(&mut self, at: usize, offset: usize, new: Node) {
        let entries = self.nodes[at].entries();
        if offset + 1 < entries {
            self.split(at, offset + 1);
        }
        if offset == 0 {
            self.nodes[at] = new;
            self.recompress_near(at);
            return;
        }
        self.nodes[at].remove(offset, 1);
        self.insert_node(at + 1, new);
        let center = self.merge_around(at + 1);
        self.recompress_near(center);
    }

    /// Removes at most `max` matching elements, starting at one end. Returns the number of removed
    /// elements.
    pub fn remove_equal(&mut self, needle: Needle<'_>, direction: Direction, max: usize) -> usize {
        let nodes = self.nodes.len();
        let mut removed = 0;
        let mut emptied = 0;
        for step in 0..nodes {
            if removed == max {
                break;
            }
            let at = if direction == Direction::Forward { step } else { nodes - 1 - step };
            let count_in_node = self.nodes[at].remove_equal(needle, direction, max - removed);
            if count_in_node > 0 {
                removed += count_in_node;
                emptied += usize::from(self.nodes[at].entries() == 0);
                self.recompress(at);
            }
        }

        self.len -= removed;
        if emptied > 0 {
            self.nodes.retain(|node| node.entries() > 0);
            self.nodes_removed();
        }
        removed
    }

    /// Removes `count` elements from index `start` on, which must exist. If many nodes were
    /// removed, returns them, so that the caller can free them in the background.
    pub fn remove_range(&mut self, start: usize, count: usize) -> Option<Box<Quicklist>> {
        if count == 0 {
            return None;
        }

        let (mut at, offset) = self.locate(start)?;
        let mut left = count.min(self.len - start);
        self.len -= left;

        let entries = self.nodes[at].entries();
        // Trim the first node if the range covers only part of it.
        if offset > 0 || left < entries {
            let count_in_node = left.min(entries - offset);
            self.nodes[at].remove(offset, count_in_node);
            self.recompress(at);
            left -= count_in_node;
            at += 1;
        }

        // Find the nodes that lie entirely within the range, and count their elements.
        let first = at;
        let mut in_whole_nodes = 0;
        while left > in_whole_nodes && self.nodes[at].entries() <= left - in_whole_nodes {
            in_whole_nodes += self.nodes[at].entries();
            at += 1;
        }

        // Trim the node in which the range ends.
        if left > in_whole_nodes {
            self.nodes[at].remove(0, left - in_whole_nodes);
            self.recompress(at);
        }

        let removed = self.nodes.drain(first..at);
        let removed: Option<VecDeque<Node>> =
            (removed.len() > FREED_NODES_MAX).then(|| removed.collect());
        if at > first {
            self.nodes_removed();
        }
        let Quicklist { limit, fill, depth, .. } = *self;
        removed.map(|nodes| Box::new(Quicklist { nodes, len: in_whole_nodes, limit, fill, depth }))
    }

    // ---- nodes

    fn remove_node(&mut self, at: usize) {
        if let Some(node) = self.nodes.remove(at) {
            self.len -= node.entries();
            self.nodes_removed();
        }
    }

    /// Splits a node before the element at `index`. This element becomes the first element of the
    /// next node.
    fn split(&mut self, at: usize, index: usize) {
        let tail = self.nodes[at].split_off(index);
        self.insert_node(at + 1, tail);
    }

    /// Updates the compression of a node and its neighbours after a change.
    fn recompress_near(&mut self, at: usize) {
        for near in at.saturating_sub(1)..(at + 2).min(self.nodes.len()) {
            self.recompress(near);
        }
        self.update_compression();
    }

    /// Merges small nodes around the node `center`. Returns the new index of this node (Redis:
    /// _quicklistMergeNodes).
    fn merge_around(&mut self, center: usize) -> usize {
        let mut center = center;
        if center >= 2 && self.merge(center - 2) {
            center -= 1;
        }
        self.merge(center + 1);
        if center >= 1 && self.merge(center - 1) {
            center -= 1;
        }
        self.merge(center);
        center
    }

    /// Merges a node with the next node, if the result is not too large. Returns whether they were
    /// merged.
    fn merge(&mut self, at: usize) -> bool {
        let (Some(left), Some(right)) = (self.nodes.get(at), self.nodes.get(at + 1)) else {
            return false;
        };
        let entries = left.entries() + right.entries();
        if left.is_plain()
            || right.is_plain()
            || self.limit.is_exceeded(left.merged_bytes(right), entries)
        {
            return false;
        }

        if let Some(right) = self.nodes.remove(at + 1) {
            self.nodes[at].append(right);
            self.recompress(at);
        }
        true
    }
}
