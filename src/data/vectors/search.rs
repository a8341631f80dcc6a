//! A best-first search in one layer of a graph. It borrows the links only during a step, and they
//! may change between steps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Links, Node};

/// What a search looks for.
pub trait Target {
    /// Never NaN. It is infinite for a node without a vector.
    fn distance(&self, node: Node) -> f64;
    /// Announces calls of `distance`.
    fn prefetch(&self, nodes: &[Node]);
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
    horizon: f64,
    inside: Vec<Node>,
    best: BinaryHeap<Near>,
    /// The nodes whose links are not followed yet.
    frontier: BinaryHeap<Reverse<Near>>,
    /// A bit for each node. Nodes beyond its end are newer than the search, and are skipped.
    seen: Vec<u64>,
    batch: Vec<Node>,
}

impl Search {
    /// Descends to layer 0. `ef` is at least 1.
    pub fn new(links: &Links, target: &impl Target, ef: usize, radius: Option<f64>) -> Search {
        let mut search = Search::in_layer(links, 0, ef);
        search.radius = radius.unwrap_or(search.radius);
        search.visit(links, target, descend(links, target, 0).as_slice());
        search
    }

    /// The whole search in one layer. The nearest node comes first.
    pub(super) fn run(
        links: &Links,
        target: &impl Target,
        layer: usize,
        ef: usize,
        starts: &[Node],
    ) -> Vec<Near> {
        let mut search = Search::in_layer(links, layer, ef);
        search.visit(links, target, starts);
        while search.step(links, target).is_some() {}
        let mut best = search.best.into_vec();
        best.sort_unstable();
        best
    }

    fn in_layer(links: &Links, layer: usize, ef: usize) -> Search {
        Search {
            layer,
            ef,
            radius: f64::NEG_INFINITY,
            horizon: f64::INFINITY,
            inside: Vec::new(),
            best: BinaryHeap::with_capacity(ef.min(256)),
            frontier: BinaryHeap::with_capacity(256),
            seen: vec![0; links.end().div_ceil(64) as usize],
            batch: Vec::new(),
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
            links.prefetch_list(self.layer, next.node());
        }
        Some(self.visit(links, target, links.of(self.layer, nearest.node())))
    }

    fn visit(&mut self, links: &Links, target: &impl Target, nodes: &[Node]) -> usize {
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
        target.prefetch(&batch[..count]);
        for at in 0..count {
            let node = self.batch[at];
            let distance = target.distance(node);
            if distance < self.horizon || self.best.len() < self.ef {
                links.prefetch(self.layer, node);
                self.frontier.push(Reverse(Near::new(distance, node)));
                if target.accepts(node) {
                    self.keep(Near::new(distance, node));
                }
            }
        }
        count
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

    /// The distance of the farthest result. It is infinite until there are `ef` results outside
    /// the radius.
    pub fn horizon(&self) -> f64 {
        self.horizon
    }

    /// Takes the results, in no particular order.
    pub fn take_nodes(&mut self) -> Vec<Node> {
        self.inside.extend(self.best.drain().map(Near::node));
        std::mem::take(&mut self.inside)
    }
}

/// Walks greedily through all layers above `lowest`. Returns `None` for an empty graph.
pub(super) fn descend(links: &Links, target: &impl Target, lowest: usize) -> Option<Node> {
    let (mut layer, entry) = links.entry()?;
    let measure = |&node: &Node| Near::new(target.distance(node), node);
    let mut nearest = measure(&entry);
    while layer > lowest {
        let nodes = links.of(layer, nearest.node());
        target.prefetch(nodes);
        match nodes.iter().map(measure).min() {
            Some(next) if next < nearest => nearest = next,
            _ => layer -= 1,
        }
    }
    Some(nearest.node())
}
