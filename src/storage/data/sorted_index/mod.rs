//! An order-statistic B+tree, which takes the place of Redis's skiplist in large sorted sets. Inner
//! nodes store the number of items below each child, so finding the rank of an item, the item at a
//! rank, or the start of a range takes logarithmic time.
//!
//! Items are small `Copy` values whose meaning is up to the owner. Inner nodes cache the score of
//! each child's first item, and leaves cache the rounded score of each item, so a search does not
//! dereference items until it reaches those with the same score. Callers describe a position in the
//! order with a [`Cut`].
//!
//! Used by `value::scored` and by `deadlines`.

mod edges;
mod leaf;

#[cfg(test)]
mod tests;

use std::ops::Range;

use arrayvec::ArrayVec;
use base::alloc::{self, Mover};
use edges::Inner;
use leaf::Leaf;

/// Items per leaf. A leaf takes six cache lines.
const LEAF_ITEMS: usize = 31;
/// Children per inner node. An inner node takes 1024 bytes.
const FANOUT: usize = 31;

/// An item of a [`SortedIndex`].
pub trait Item: Copy + PartialEq {
    /// Returns the score, by which items are ordered first. It must not be NaN, and must not change
    /// while the item is in an index.
    fn score(self) -> f64;

    /// Prefetches the item, which will be read soon.
    fn prefetch(self) {}
}

/// A position in the order. The items before it are called the prefix.
#[derive(Clone, Copy)]
pub struct Cut<F> {
    /// Items with a lower score are in the prefix, and items with a higher score are not.
    pub score: f64,
    /// Whether an item with exactly this score is in the prefix.
    pub has: F,
}

impl<F> Cut<F> {
    /// Whether this position is after an item, so that the item is in the prefix.
    #[inline]
    fn is_after<T>(&self, score: f64, item: T) -> bool
    where
        F: Fn(T) -> bool,
    {
        score < self.score || (score == self.score && (self.has)(item))
    }
}

/// The memory of all nodes in bytes, updated when nodes are created and freed.
type Bytes = usize;

/// The interface that leaves and inner nodes share.
trait Node: Sized {
    type Item: Item;

    /// The capacity: items or children.
    const CAPACITY: usize;

    /// Returns the number of items in a leaf, or of children in an inner node.
    fn width(&self) -> usize;
    /// Returns the number of items in this node and in all nodes below it.
    fn len(&self) -> usize;
    /// Returns the first item. The node must not be empty.
    fn first(&self) -> Self::Item;
    /// Returns the last item. The node must not be empty.
    fn last(&self) -> Self::Item;
    /// Returns the number of items in the prefix.
    fn rank(&self, cut: &Cut<impl Fn(Self::Item) -> bool>) -> usize;
    /// Returns all items of the leaf that contains the item at `rank`, and the position of this
    /// item in the leaf.
    fn leaf_at(&self, rank: usize) -> (&[Self::Item], usize);
    /// Inserts an item directly after the prefix. The node must not be full.
    fn insert(
        &mut self,
        item: Self::Item,
        cut: &Cut<impl Fn(Self::Item) -> bool>,
        bytes: &mut Bytes,
    );
    /// Removes the last item of the prefix and returns it.
    fn remove(
        &mut self,
        cut: &Cut<impl Fn(Self::Item) -> bool>,
        bytes: &mut Bytes,
    ) -> Option<Self::Item>;
    /// Removes the items at these ranks and passes each item to `visit`.
    fn remove_range(
        &mut self,
        ranks: Range<usize>,
        bytes: &mut Bytes,
        visit: &mut impl FnMut(Self::Item),
    );
    /// Moves all items or children from index `at` on to a new node.
    fn split_off(&mut self, at: usize) -> Self;
    /// Moves items or children between two neighbours, so that `self` has `width` items or
    /// children.
    fn redistribute(&mut self, next: &mut Self, width: usize);

    /// Descends to the leaf that contains the item at `rank`. On the way, defragments the nodes.
    /// Returns the number of items from this rank to the end of the leaf.
    fn relocate_below(&mut self, rank: usize, mover: &mut Mover) -> usize;

    fn is_full(&self) -> bool {
        self.width() == Self::CAPACITY
    }

    fn is_sparse(&self) -> bool {
        self.width() < Self::CAPACITY / 3
    }

    fn node_bytes() -> usize {
        alloc::usable_size(size_of::<Self>())
    }
}

/// Moves elements between two neighbours, so that `left` has `width` elements.
fn redistribute<T, const N: usize>(
    left: &mut ArrayVec<T, N>,
    right: &mut ArrayVec<T, N>,
    width: usize,
) {
    if left.len() > width {
        let mut moved: ArrayVec<T, N> = left.drain(width..).collect();
        moved.extend(right.drain(..));
        *right = moved;
    } else {
        left.extend(right.drain(..width - left.len()));
    }
}

/// An index of items. The owner defines the order.
pub struct SortedIndex<T: Item> {
    root: Root<T>,
    bytes: Bytes,
}

enum Root<T: Item> {
    Leaf(Box<Leaf<T>>),
    Inner(Box<Inner<T>>),
}

impl<T: Item> SortedIndex<T> {
    pub fn new() -> Self {
        SortedIndex { root: Root::Leaf(Box::default()), bytes: Leaf::<T>::node_bytes() }
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        match &self.root {
            Root::Leaf(leaf) => leaf.len(),
            Root::Inner(inner) => inner.len(),
        }
    }

    /// Returns the number of items in the prefix.
    #[inline]
    pub fn rank(&self, cut: Cut<impl Fn(T) -> bool>) -> usize {
        match &self.root {
            Root::Leaf(leaf) => leaf.rank(&cut),
            Root::Inner(inner) => inner.rank(&cut),
        }
    }

    /// Inserts an item directly after the prefix.
    #[inline]
    pub fn insert(&mut self, item: T, cut: Cut<impl Fn(T) -> bool>) {
        let bytes = &mut self.bytes;
        match &mut self.root {
            Root::Leaf(leaf) if !leaf.is_full() => leaf.insert(item, &cut, bytes),
            Root::Inner(inner) if !inner.is_full() => inner.insert(item, &cut, bytes),
            _ => {
                self.grow();
                self.insert(item, cut);
            }
        }
    }

    pub fn push_back(&mut self, item: T) {
        self.insert(item, Cut { score: f64::INFINITY, has: |_| true });
    }

    /// Removes the last item of the prefix and returns it.
    #[inline]
    pub fn remove(&mut self, cut: Cut<impl Fn(T) -> bool>) -> Option<T> {
        let bytes = &mut self.bytes;
        let removed = match &mut self.root {
            Root::Leaf(leaf) => leaf.remove(&cut, bytes),
            Root::Inner(inner) => inner.remove(&cut, bytes),
        };
        self.shrink();
        removed
    }

    /// Removes the items at these ranks, which must exist. Passes each item to `visit`.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut visit: impl FnMut(T)) {
        let bytes = &mut self.bytes;
        match &mut self.root {
            Root::Leaf(leaf) => leaf.remove_range(ranks, bytes, &mut visit),
            Root::Inner(inner) => inner.remove_range(ranks, bytes, &mut visit),
        }
        self.shrink();
    }

    /// Iterates over the items at these ranks, which must exist.
    #[inline]
    pub fn iter(&self, ranks: Range<usize>) -> Iter<'_, T> {
        Iter { index: self, left: ranks, front: &[], back: &[] }
    }

    #[inline]
    fn leaf_at(&self, rank: usize) -> (&[T], usize) {
        match &self.root {
            Root::Leaf(leaf) => leaf.leaf_at(rank),
            Root::Inner(inner) => inner.leaf_at(rank),
        }
    }

    /// Defragments the leaf that contains the item at `rank`, and the nodes above it. Returns the
    /// rank of the next leaf's first item, or 0 after the last leaf.
    pub fn relocate(&mut self, rank: usize, mover: &mut Mover) -> usize {
        let (passed, len) = match &mut self.root {
            Root::Leaf(leaf) => {
                mover.boxed(leaf);
                (0, 0)
            }
            Root::Inner(inner) => {
                if rank == 0 {
                    mover.boxed(inner);
                }
                (inner.relocate_below(rank, mover), inner.len())
            }
        };
        if passed == 0 || rank + passed >= len { 0 } else { rank + passed }
    }

    /// Adds a level: the old root becomes the only child of a new root.
    fn grow(&mut self) {
        self.bytes += Inner::<T>::node_bytes();
        let old = std::mem::replace(&mut self.root, Root::Leaf(Box::default()));
        self.root = Root::Inner(Box::new(match old {
            Root::Leaf(leaf) => Inner::of_leaf(leaf),
            Root::Inner(inner) => Inner::of_inner(inner),
        }));
    }

    /// Removes the root as long as it has at most one child. The child becomes the new root.
    fn shrink(&mut self) {
        while let Root::Inner(inner) = &mut self.root {
            let Some(only) = inner.take_only() else { return };
            self.bytes -= Inner::<T>::node_bytes();
            self.root = match only {
                edges::OnlyChild::Leaf(leaf) => Root::Leaf(leaf),
                edges::OnlyChild::Inner(inner) => Root::Inner(inner),
                edges::OnlyChild::Nothing => {
                    self.bytes += Leaf::<T>::node_bytes();
                    Root::Leaf(Box::default())
                }
            };
        }
    }
}

impl<T: Item> Default for SortedIndex<T> {
    fn default() -> Self {
        Self::new()
    }
}

pub struct Iter<'a, T: Item> {
    index: &'a SortedIndex<T>,
    /// The ranks of the items that are neither in `front` nor in `back`.
    left: Range<usize>,
    front: &'a [T],
    back: &'a [T],
}

impl<T: Item> Iterator for Iter<'_, T> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        if self.front.is_empty() {
            if self.left.is_empty() {
                self.front = std::mem::take(&mut self.back);
            } else {
                let (items, at) = self.index.leaf_at(self.left.start);
                let end = items.len().min(at + self.left.len());
                self.front = &items[at..end];
                self.left.start += self.front.len();
                for item in self.front {
                    item.prefetch();
                }
            }
        }

        let (first, rest) = self.front.split_first()?;
        self.front = rest;
        Some(*first)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.front.len() + self.left.len() + self.back.len();
        (left, Some(left))
    }
}

impl<T: Item> DoubleEndedIterator for Iter<'_, T> {
    #[inline]
    fn next_back(&mut self) -> Option<T> {
        if self.back.is_empty() {
            if self.left.is_empty() {
                self.back = std::mem::take(&mut self.front);
            } else {
                let (items, at) = self.index.leaf_at(self.left.end - 1);
                let begin = (at + 1).saturating_sub(self.left.len());
                self.back = &items[begin..=at];
                self.left.end -= self.back.len();
                for item in self.back.iter().rev() {
                    item.prefetch();
                }
            }
        }

        let (last, rest) = self.back.split_last()?;
        self.back = rest;
        Some(*last)
    }
}

impl<T: Item> ExactSizeIterator for Iter<'_, T> {}
