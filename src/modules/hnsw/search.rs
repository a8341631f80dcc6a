//! A best-first search from the top layer down. It borrows the links only during a step, and they
//! may change between steps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::mem::take;

use super::{LAYERS_MAX, Links, Node};

/// Limits the time of the descent, which is a single step.
const UPPER_EF_MAX: usize = 24;
/// The highest layers may lack a large cluster, and few links lead into it. Some arbitrary nodes
/// are further ways in.
const EXTRA_STARTS: u32 = 8;

/// What a search looks for.
pub trait Target {
    /// Appends the distance of each node to `distances`. It is never NaN, and infinite for a node
    /// without a vector. A batch lets the memory accesses overlap.
    fn measure(&self, nodes: &[Node], distances: &mut Vec<f64>);
    /// Whether `node` may be a result. The search passes through the other nodes.
    fn accepts(&self, node: Node) -> bool;
}

/// A node with its distance. The nearer one is less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Near(i128);

impl Near {
    #[inline]
    pub fn new(distance: f64, node: Node) -> Near {
        Near(i128::from(flip_negative(distance.to_bits() as i64)) << 64 | i128::from(node))
    }

    #[inline]
    pub fn distance(self) -> f64 {
        f64::from_bits(flip_negative((self.0 >> 64) as i64) as u64)
    }

    #[inline]
    pub fn node(self) -> Node {
        self.0 as Node
    }
}

/// Turns the bits of a float into an integer with the same order, and back.
#[inline]
fn flip_negative(bits: i64) -> i64 {
    bits ^ (bits >> 63 & i64::MAX)
}

/// Finds the accepted nodes within a radius, and the `ef` nearest ones outside of it.
pub struct Search {
    layer: usize,
    ef: usize,
    radius: f64,
    /// The greatest distance in `best`, once it is full.
    horizon: f64,
    inside: Vec<Node>,
    best: BinaryHeap<Near>,
    /// The nodes whose links are not followed yet.
    frontier: BinaryHeap<Reverse<Near>>,
    /// A bit for each node. Nodes beyond its end are newer than the search, and are skipped.
    seen: Vec<u64>,
    /// The nodes seen above layer 0. Each layer begins with all of them.
    upper: Vec<Near>,
    batch: Vec<Node>,
    distances: Vec<f64>,
}

impl Search {
    /// Descends to layer 0. `ef` is at least 1.
    pub fn new(links: &Links, target: &impl Target, ef: usize, radius: Option<f64>) -> Search {
        let mut search = Search::above(links, target, 0, ef);
        search.radius = radius.unwrap_or(search.radius);
        search.enter(target, 0, ef);
        search
    }

    /// Searches the layers above `lowest`. Unlike in the paper, a greater `ef` also widens this
    /// part. Otherwise no `ef` would help a search that has entered the wrong cluster.
    pub(super) fn above(links: &Links, target: &impl Target, lowest: usize, ef: usize) -> Search {
        let mut search = Search {
            layer: LAYERS_MAX,
            ef: 1,
            radius: f64::NEG_INFINITY,
            horizon: f64::INFINITY,
            inside: Vec::new(),
            best: BinaryHeap::with_capacity(ef.min(256)),
            frontier: BinaryHeap::with_capacity(256),
            seen: vec![0; links.end().div_ceil(64) as usize],
            upper: Vec::with_capacity(256),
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

    /// Searches the next lower layer to the end. The nearest node comes first.
    pub(super) fn run(
        &mut self,
        links: &Links,
        target: &impl Target,
        layer: usize,
        ef: usize,
    ) -> Vec<Near> {
        self.enter(target, layer, ef);
        while self.step(links, target).is_some() {}
        let mut best = Vec::from_iter(self.best.drain());
        best.sort_unstable();
        best
    }

    fn enter(&mut self, target: &impl Target, layer: usize, ef: usize) {
        (self.layer, self.ef, self.horizon) = (layer, ef, f64::INFINITY);
        self.best.clear();
        self.frontier.clear();
        // The last nodes tend to be the nearest, and then keep the others out of the heaps.
        for at in (0..self.upper.len()).rev() {
            self.consider(target, self.upper[at]);
        }
    }

    /// Follows the links of one node. Returns the number of computed distances, or `None` at the
    /// end of the search.
    pub fn step(&mut self, links: &Links, target: &impl Target) -> Option<usize> {
        let Reverse(nearest) = self.frontier.pop()?;
        if nearest.distance() > self.horizon {
            return None;
        }
        if let Some(Reverse(next)) = self.frontier.peek() {
            links.prefetch(self.layer, next.node());
        }
        Some(self.visit(target, links.of(self.layer, nearest.node())))
    }

    fn visit(&mut self, target: &impl Target, nodes: &[Node]) -> usize {
        self.batch.resize(self.batch.len().max(nodes.len()), 0);
        let (batch, seen, mut count) = (&mut self.batch[..], &mut self.seen[..], 0);
        for &node in nodes {
            // A branch on the bit would be mispredicted half of the time.
            if let Some(word) = seen.get_mut(node as usize / 64) {
                batch[count] = node;
                count += (!*word >> (node % 64) & 1) as usize;
                *word |= 1 << (node % 64);
            }
        }
        self.distances.clear();
        target.measure(&batch[..count], &mut self.distances);
        for at in 0..count {
            let near = Near::new(self.distances[at], self.batch[at]);
            if self.layer > 0 {
                self.upper.push(near);
            }
            self.consider(target, near);
        }
        count
    }

    #[inline]
    fn consider(&mut self, target: &impl Target, near: Near) {
        if near.distance() < self.horizon || self.best.len() < self.ef {
            self.frontier.push(Reverse(near));
            if self.layer > 0 || target.accepts(near.node()) {
                self.keep(near);
            }
        }
    }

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
    /// Also returns the distance of the farthest one, which is infinite if there are fewer.
    pub fn take_results(&mut self, count: usize) -> (Vec<Node>, f64) {
        let (mut nodes, mut best) = (take(&mut self.inside), take(&mut self.best).into_vec());
        let mut farthest = f64::INFINITY;
        if (1..=best.len()).contains(&count) {
            farthest = best.select_nth_unstable(count - 1).1.distance();
        }
        nodes.extend(best.into_iter().take(count).map(Near::node));
        (nodes, farthest)
    }
}
