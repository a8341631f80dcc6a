//! A best-first search from the top layer down. It runs in steps and borrows the links only during
//! a step, so the graph may change between steps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::mem::take;

use super::visited::VisitedSet;
use super::{LAYERS_MAX, Links, NodeId};

/// Limits `ef` in the upper layers, because the descent through them cannot be interrupted.
const UPPER_EF_MAX: usize = 24;
/// The number of additional, arbitrary entry points in layer 1. They help to reach a large cluster
/// of vectors that is missing from the highest layers and has few incoming links.
const EXTRA_STARTS: u32 = 8;
/// The initial capacity of the heaps and lists of a search.
const INITIAL_CAPACITY: usize = 256;

/// The query of a search: supplies distances and filters results.
pub trait SearchTarget {
    /// Appends the distance of each node to `distances`: never NaN, and infinite for a node without
    /// a vector. Nodes come in batches so that their memory accesses can overlap.
    fn measure(&self, nodes: &[NodeId], distances: &mut Vec<f64>);
    /// Whether `node` may be a result. The search still traverses nodes that are not accepted.
    fn accepts(&self, node: NodeId) -> bool;
}

/// A node and its distance, packed into one integer that sorts by distance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Near(i128);

impl Near {
    #[inline]
    pub fn new(distance: f64, node: NodeId) -> Near {
        Near((i128::from(flip_negative(distance.to_bits() as i64)) << 64) | i128::from(node))
    }

    #[inline]
    pub fn distance(self) -> f64 {
        f64::from_bits(flip_negative((self.0 >> 64) as i64) as u64)
    }

    #[inline]
    pub fn node(self) -> NodeId {
        self.0 as NodeId
    }
}

/// Maps the bits of a float to an integer with the same ordering. It is its own inverse.
#[inline]
fn flip_negative(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}

/// Finds the accepted nodes within a radius, and the `ef` nearest ones outside of it.
pub struct GraphSearch {
    layer: usize,
    ef: usize,
    radius: f64,
    /// The greatest distance in `best`, once it is full.
    horizon: f64,
    /// The accepted nodes within the radius.
    inside: Vec<NodeId>,
    /// The `ef` nearest accepted nodes outside of the radius, with the farthest on top.
    best: BinaryHeap<Near>,
    /// The nodes whose links have not been followed yet.
    frontier: BinaryHeap<Reverse<Near>>,
    seen: VisitedSet,
    /// The nodes visited above layer 0. All of them serve as entry points for each lower layer.
    upper: Vec<Near>,
    /// Reusable buffers for the unvisited neighbours of a node, and for their distances.
    batch: Vec<NodeId>,
    distances: Vec<f64>,
}

impl GraphSearch {
    /// Starts a search and descends to layer 0. `ef` must be at least 1.
    pub fn new(
        links: &Links,
        target: &impl SearchTarget,
        ef: usize,
        radius: Option<f64>,
    ) -> GraphSearch {
        let mut search = GraphSearch::above(links, target, 0, ef);
        search.radius = radius.unwrap_or(search.radius);
        search.enter(target, 0, ef);
        search
    }

    /// Searches the layers above `lowest`. Unlike in the paper, a larger `ef` also widens the
    /// search in these layers. Otherwise, raising `ef` would not help once it is in the wrong
    /// cluster.
    pub(super) fn above(
        links: &Links,
        target: &impl SearchTarget,
        lowest: usize,
        ef: usize,
    ) -> GraphSearch {
        let mut search = GraphSearch {
            layer: LAYERS_MAX,
            ef: 1,
            radius: f64::NEG_INFINITY,
            horizon: f64::INFINITY,
            inside: Vec::new(),
            best: BinaryHeap::with_capacity(ef.min(INITIAL_CAPACITY)),
            frontier: BinaryHeap::with_capacity(INITIAL_CAPACITY),
            seen: VisitedSet::new(links.end()),
            upper: Vec::with_capacity(INITIAL_CAPACITY),
            batch: Vec::new(),
            distances: Vec::new(),
        };

        if let Some((top, entry)) = links.entry() {
            search.visit(target, &[entry]);
            for layer in (lowest + 1..=top).rev() {
                if layer == 1 {
                    search.visit(target, &links.sample(layer, EXTRA_STARTS));
                }
                search.run(links, target, layer, (ef / 8).clamp(2, UPPER_EF_MAX));
            }
        }
        search
    }

    /// Searches `layer` to completion and returns the results, nearest first.
    pub(super) fn run(
        &mut self,
        links: &Links,
        target: &impl SearchTarget,
        layer: usize,
        ef: usize,
    ) -> Vec<Near> {
        self.enter(target, layer, ef);
        while self.step(links, target).is_some() {}
        let mut best = Vec::from_iter(self.best.drain());
        best.sort_unstable();
        best
    }

    /// Starts the search of a layer from the nodes that were visited in the layers above.
    fn enter(&mut self, target: &impl SearchTarget, layer: usize, ef: usize) {
        self.layer = layer;
        self.ef = ef;
        self.horizon = f64::INFINITY;
        self.best.clear();
        self.frontier.clear();

        // The latest nodes tend to be the nearest. Adding them first keeps the rest out of the
        // heaps.
        for at in (0..self.upper.len()).rev() {
            self.consider(target, self.upper[at]);
        }
    }

    /// Returns the node whose links the next step follows, or `None` at the end of the search.
    pub fn next_node(&self) -> Option<NodeId> {
        let Reverse(nearest) = self.frontier.peek()?;
        if nearest.distance() > self.horizon { None } else { Some(nearest.node()) }
    }

    /// Makes [`Self::next_node`] a possible result. Call it at most once before each step.
    ///
    /// This is for costly filters. Their target accepts nothing, and the caller tests only the next
    /// node. A complete search follows the links of all its results, so it finds the same ones as
    /// with [`SearchTarget::accepts`], which is asked about several times as many nodes.
    pub fn accept_next_node(&mut self) {
        if let Some(&Reverse(nearest)) = self.frontier.peek()
            && nearest.distance() <= self.horizon
        {
            self.keep(nearest);
        }
    }

    /// Follows the links of one node. Returns the number of computed distances, or `None` at the
    /// end of the search.
    pub fn step(&mut self, links: &Links, target: &impl SearchTarget) -> Option<usize> {
        let Reverse(nearest) = self.frontier.pop()?;
        if nearest.distance() > self.horizon {
            return None;
        }
        if let Some(Reverse(next)) = self.frontier.peek() {
            links.prefetch(self.layer, next.node());
        }
        Some(self.visit(target, links.of(self.layer, nearest.node())))
    }

    /// Measures and considers those of `nodes` that have not been seen yet, and returns their
    /// number.
    fn visit(&mut self, target: &impl SearchTarget, nodes: &[NodeId]) -> usize {
        self.batch.resize(self.batch.len().max(nodes.len()), 0);
        let count = self.seen.add_all(nodes, &mut self.batch);

        self.distances.clear();
        target.measure(&self.batch[..count], &mut self.distances);
        for at in 0..count {
            let near = Near::new(self.distances[at], self.batch[at]);
            if self.layer > 0 {
                self.upper.push(near);
            }
            self.consider(target, near);
        }
        count
    }

    /// Queues a node for exploration if it is near enough, and keeps it if it may be a result.
    #[inline]
    fn consider(&mut self, target: &impl SearchTarget, near: Near) {
        if near.distance() < self.horizon || self.best.len() < self.ef {
            self.frontier.push(Reverse(near));
            if self.layer > 0 || target.accepts(near.node()) {
                self.keep(near);
            }
        }
    }

    /// Adds a node to `inside` or `best`, and updates the horizon.
    fn keep(&mut self, near: Near) {
        if near.distance() <= self.radius {
            self.inside.push(near.node());
        } else if self.best.len() < self.ef {
            self.best.push(near);
        } else if let Some(mut worst) = self.best.peek_mut() {
            *worst = near;
        }
        if self.best.len() == self.ef {
            self.horizon = self.best.peek().expect("ef is positive").distance();
        }
    }

    /// Takes the nodes within the radius and the `count` nearest others, in no particular order.
    /// Also returns the distance of the `count`th nearest, or infinity if there are fewer.
    pub fn take_results(&mut self, count: usize) -> (Vec<NodeId>, f64) {
        let mut nodes = take(&mut self.inside);
        let mut best = take(&mut self.best).into_vec();
        let mut farthest = f64::INFINITY;
        if (1..=best.len()).contains(&count) {
            farthest = best.select_nth_unstable(count - 1).1.distance();
        }
        nodes.extend(best.into_iter().take(count).map(Near::node));
        (nodes, farthest)
    }
}
