//! Inner nodes of the index. The children of an inner node are either all leaves or all inner
//! nodes. On the way down, an insertion makes room in every full node, so it never has to go back
//! up.
//!
//! A [`Cut`] is a position in the order, and its *prefix* is all items before it. A node's `width`
//! is its number of children (or items, for a leaf), and its `len` the number of items below it.
//! `bytes` is the index's running total of node memory.

use std::ops::Range;

use arrayvec::ArrayVec;
use base::alloc::Mover;

use super::leaf::Leaf;
use super::{Bytes, Cut, FANOUT, Item, Node, redistribute};

/// A child, with the score and the count that the parent stores for it.
struct Edge<N: Node> {
    /// The score of the child's first item.
    score: f64,
    /// The number of items below the child.
    len: usize,
    child: Child<N>,
}

/// A child node, with a copy of its first item for comparisons.
struct Child<N: Node> {
    first: N::Item,
    node: Box<N>,
}

impl<N: Node> Edge<N> {
    fn to(node: Box<N>) -> Self {
        let first = node.first();
        Edge { score: first.score(), len: node.len(), child: Child { first, node } }
    }
}

/// The children of an inner node. None of them is empty.
///
/// Scores and counts are stored in separate arrays, so that a search reads few cache lines and only
/// one child.
///
/// Invariant: all three arrays have the same length.
pub(super) struct Edges<N: Node> {
    scores: ArrayVec<f64, FANOUT>,
    lens: ArrayVec<usize, FANOUT>,
    children: ArrayVec<Child<N>, FANOUT>,
}

impl<N: Node> Edges<N> {
    fn new() -> Self {
        Edges { scores: ArrayVec::new(), lens: ArrayVec::new(), children: ArrayVec::new() }
    }

    fn of_one(node: Box<N>) -> Self {
        let mut edges = Edges::new();
        edges.put(0, Edge::to(node));
        edges
    }

    fn put(&mut self, at: usize, edge: Edge<N>) {
        self.scores.insert(at, edge.score);
        self.lens.insert(at, edge.len);
        self.children.insert(at, edge.child);
    }

    fn take(&mut self, at: usize) -> Edge<N> {
        let score = self.scores.remove(at);
        let len = self.lens.remove(at);
        Edge { score, len, child: self.children.remove(at) }
    }

    fn pop(&mut self) -> Option<Box<N>> {
        self.width().checked_sub(1).map(|last| self.take(last).child.node)
    }

    fn split_off(&mut self, at: usize) -> Self {
        Edges {
            scores: self.scores.drain(at..).collect(),
            lens: self.lens.drain(at..).collect(),
            children: self.children.drain(at..).collect(),
        }
    }

    fn redistribute(&mut self, next: &mut Self, width: usize) {
        redistribute(&mut self.scores, &mut next.scores, width);
        redistribute(&mut self.lens, &mut next.lens, width);
        redistribute(&mut self.children, &mut next.children, width);
    }

    #[inline]
    fn width(&self) -> usize {
        self.children.len()
    }

    /// Updates the stored score and count of a child after its items have changed.
    fn refresh(&mut self, at: usize) {
        self.refresh_first(at);
        self.lens[at] = self.children[at].node.len();
    }

    /// Updates the stored first item of a child and its score. The stored count must already be
    /// correct.
    #[inline]
    fn refresh_first(&mut self, at: usize) {
        let child = &mut self.children[at];
        let first = child.node.first();
        if first != child.first {
            child.first = first;
            self.scores[at] = first.score();
        }
    }

    /// Returns the number of children whose first item is in the prefix.
    #[inline]
    fn children_before(&self, cut: &Cut<impl Fn(N::Item) -> bool>) -> usize {
        let mut low = 0;
        let mut size = self.width();
        while size > 0 {
            let middle = low + size / 2;
            if cut.is_after(self.scores[middle], self.children[middle].first) {
                low = middle + 1;
                size -= size / 2 + 1;
            } else {
                size /= 2;
            }
        }
        low
    }

    fn len(&self) -> usize {
        self.lens.iter().sum()
    }

    fn relocate_below(&mut self, mut rank: usize, mover: &mut Mover) -> usize {
        for (len, child) in self.lens.iter().zip(&mut self.children) {
            if rank < *len {
                // A child is moved only when the walk reaches its first leaf.
                if rank == 0 {
                    mover.boxed(&mut child.node);
                }
                return child.node.relocate_below(rank, mover);
            }
            rank -= len;
        }
        0
    }

    #[inline]
    fn rank(&self, cut: &Cut<impl Fn(N::Item) -> bool>) -> usize {
        let Some(at) = self.children_before(cut).checked_sub(1) else { return 0 };
        let passed: usize = self.lens[..at].iter().sum();
        passed + self.children[at].node.rank(cut)
    }

    #[inline]
    fn leaf_at(&self, mut rank: usize) -> (&[N::Item], usize) {
        for (len, child) in self.lens.iter().zip(&self.children) {
            if rank < *len {
                return child.node.leaf_at(rank);
            }
            rank -= len;
        }
        (&[], 0)
    }

    #[inline]
    fn insert(&mut self, item: N::Item, cut: &Cut<impl Fn(N::Item) -> bool>, bytes: &mut Bytes) {
        let mut at = self.children_before(cut).saturating_sub(1);
        if self.children[at].node.is_full() {
            self.make_room(at, cut, bytes);
            at = self.children_before(cut).saturating_sub(1);
        }
        self.children[at].node.insert(item, cut, bytes);
        self.lens[at] += 1;
        self.refresh_first(at);
    }

    /// Makes room in a full child by moving items to a neighbour, or else by splitting it. If the
    /// new item belongs at either end of the order, the split is uneven: more items will probably
    /// arrive at the same end, so that node starts nearly empty and the other stays nearly full.
    fn make_room(&mut self, at: usize, cut: &Cut<impl Fn(N::Item) -> bool>, bytes: &mut Bytes) {
        let has_room = |child: &Child<N>| child.node.width() <= N::CAPACITY * 10 / 11;
        if at > 0 && has_room(&self.children[at - 1]) {
            self.balance_with_next(at - 1);
            return;
        }
        if self.children.get(at + 1).is_some_and(has_room) {
            self.balance_with_next(at);
            return;
        }

        let last = self.children[at].node.last();
        let width = if cut.is_after(last.score(), last) && at + 1 == self.width() {
            N::CAPACITY - 2
        } else if at == 0 && !cut.is_after(self.scores[0], self.children[0].first) {
            2
        } else {
            N::CAPACITY / 2
        };

        let next = Box::new(self.children[at].node.split_off(width));
        *bytes += N::node_bytes();
        self.refresh(at);
        self.put(at + 1, Edge::to(next));
    }

    /// Distributes the items evenly between the child at index `at` and the next child.
    fn balance_with_next(&mut self, at: usize) {
        let Some([left, right]) = self.children[at..].first_chunk_mut::<2>() else { return };
        let width = (left.node.width() + right.node.width()) / 2;
        left.node.redistribute(&mut right.node, width);
        self.refresh(at);
        self.refresh(at + 1);
    }

    #[inline]
    fn remove(
        &mut self,
        cut: &Cut<impl Fn(N::Item) -> bool>,
        bytes: &mut Bytes,
    ) -> Option<N::Item> {
        let at = self.children_before(cut).checked_sub(1)?;
        let removed = self.children[at].node.remove(cut, bytes);
        self.lens[at] -= usize::from(removed.is_some());
        self.rebalance(at, bytes);
        removed
    }

    /// Cleans up after a child lost items. Removes the child if it is empty. If the child has few
    /// items, merges it with a neighbour or moves items from the neighbour to it.
    fn rebalance(&mut self, at: usize, bytes: &mut Bytes) {
        let Some(child) = self.children.get(at) else { return };
        if child.node.width() == 0 {
            self.take(at);
            *bytes -= N::node_bytes();
            return;
        }

        let is_sparse = child.node.is_sparse();
        self.refresh_first(at);
        if is_sparse && self.width() > 1 {
            let left = at.min(self.width() - 2);
            let together = self.children[left].node.width() + self.children[left + 1].node.width();
            if together > N::CAPACITY {
                self.balance_with_next(left);
                return;
            }

            let mut right = self.take(left + 1).child.node;
            self.children[left].node.redistribute(&mut right, together);
            self.refresh(left);
            *bytes -= N::node_bytes();
        }
    }

    fn remove_range(
        &mut self,
        ranks: Range<usize>,
        bytes: &mut Bytes,
        visit: &mut impl FnMut(N::Item),
    ) {
        let mut start = ranks.start;
        let mut left = ranks.len();
        let mut at = 0;
        while left > 0 && at < self.width() {
            let len = self.lens[at];
            if start >= len {
                start -= len;
                at += 1;
                continue;
            }

            let taken = left.min(len - start);
            self.children[at].node.remove_range(start..start + taken, bytes, visit);
            left -= taken;
            if taken == len {
                self.take(at);
                *bytes -= N::node_bytes();
            } else {
                self.refresh(at);
                // If this child lost its last items, the range continues in the next child.
                if left > 0 {
                    start = 0;
                    at += 1;
                }
            }
        }

        // The children on both sides of the removed range may have few items.
        for at in [at + 1, at, at.wrapping_sub(1)] {
            self.rebalance(at, bytes);
        }
    }
}

/// An inner node, whose children are either leaves or inner nodes.
pub(super) enum Inner<T: Item> {
    Leaves(Edges<Leaf<T>>),
    Inners(Edges<Inner<T>>),
}

/// The only child of a root. `Nothing` if the root has no child.
pub(super) enum OnlyChild<T: Item> {
    Leaf(Box<Leaf<T>>),
    Inner(Box<Inner<T>>),
    Nothing,
}

/// Evaluates an expression with the edges of an inner node, for both kinds of children.
macro_rules! either {
    ($node:expr, $edges:ident => $result:expr) => {
        match $node {
            Inner::Leaves($edges) => $result,
            Inner::Inners($edges) => $result,
        }
    };
}

impl<T: Item> Inner<T> {
    pub(super) fn of_leaf(leaf: Box<Leaf<T>>) -> Self {
        Inner::Leaves(Edges::of_one(leaf))
    }

    pub(super) fn of_inner(inner: Box<Inner<T>>) -> Self {
        Inner::Inners(Edges::of_one(inner))
    }

    /// Removes the only child and returns it. `None` if there are several children.
    pub(super) fn take_only(&mut self) -> Option<OnlyChild<T>> {
        if self.width() > 1 {
            return None;
        }
        Some(match self {
            Inner::Leaves(edges) => edges.pop().map_or(OnlyChild::Nothing, OnlyChild::Leaf),
            Inner::Inners(edges) => edges.pop().map_or(OnlyChild::Nothing, OnlyChild::Inner),
        })
    }
}

impl<T: Item> Node for Inner<T> {
    type Item = T;

    const CAPACITY: usize = FANOUT;

    #[inline]
    fn width(&self) -> usize {
        either!(self, edges => edges.width())
    }

    fn len(&self) -> usize {
        either!(self, edges => edges.len())
    }

    fn relocate_below(&mut self, rank: usize, mover: &mut Mover) -> usize {
        either!(self, edges => edges.relocate_below(rank, mover))
    }

    fn first(&self) -> T {
        either!(self, edges => edges.children[0].first)
    }

    fn last(&self) -> T {
        either!(self, edges => edges.children[edges.width() - 1].node.last())
    }

    fn rank(&self, cut: &Cut<impl Fn(T) -> bool>) -> usize {
        either!(self, edges => edges.rank(cut))
    }

    fn leaf_at(&self, rank: usize) -> (&[T], usize) {
        either!(self, edges => edges.leaf_at(rank))
    }

    fn insert(&mut self, item: T, cut: &Cut<impl Fn(T) -> bool>, bytes: &mut Bytes) {
        either!(self, edges => edges.insert(item, cut, bytes))
    }

    fn remove(&mut self, cut: &Cut<impl Fn(T) -> bool>, bytes: &mut Bytes) -> Option<T> {
        either!(self, edges => edges.remove(cut, bytes))
    }

    fn remove_range(&mut self, ranks: Range<usize>, bytes: &mut Bytes, visit: &mut impl FnMut(T)) {
        either!(self, edges => edges.remove_range(ranks, bytes, visit))
    }

    fn split_off(&mut self, at: usize) -> Self {
        match self {
            Inner::Leaves(edges) => Inner::Leaves(edges.split_off(at)),
            Inner::Inners(edges) => Inner::Inners(edges.split_off(at)),
        }
    }

    fn redistribute(&mut self, next: &mut Self, width: usize) {
        match (self, next) {
            (Inner::Leaves(left), Inner::Leaves(right)) => left.redistribute(right, width),
            (Inner::Inners(left), Inner::Inners(right)) => left.redistribute(right, width),
            _ => unreachable!("neighbours have the same height"),
        }
    }
}
