//! Inserts and removes nodes.
//!
//! A link has a direction, but most links have an opposite one. The others are noted at their
//! destination. So a removal finds all links to a node, and its number can be used again at once.

use std::collections::BTreeSet;

use super::search::{Near, Search, Target};
use super::{LAYERS_MAX, Links, Node, Pages};

/// So many nodes share a set of one-way links.
const GROUP_NODES: u32 = 32;
/// The average size of an entry in such a set.
const ONE_WAY_BYTES: usize = 15;

/// The vectors of the nodes.
pub trait Space {
    /// Symmetric, and never NaN. It is infinite for a node without a vector.
    fn distance(&self, a: Node, b: Node) -> f64;
    /// Like [`Target::measure`], for the distances from the node `from`.
    fn measure(&self, from: Node, nodes: &[Node], distances: &mut Vec<f64>);
}

/// The parameters of HNSW.
#[derive(Clone, Copy)]
pub struct Shape {
    /// The most links of a new node in each layer. At least 2.
    pub m: usize,
    /// The number of candidates for these links.
    pub ef_construction: usize,
}

impl Shape {
    pub fn links_max(self, layer: usize) -> usize {
        if layer == 0 { 2 * self.m } else { self.m }
    }

    /// One in `m` nodes of a layer is also in the next one.
    fn height(self, random: u64) -> usize {
        LAYERS_MAX.min(1 + (u64::MAX / random.max(1)).ilog(self.m as u64) as usize)
    }
}

/// A graph that can change.
#[derive(Clone)]
pub struct Graph {
    shape: Shape,
    links: Links,
    one_way: OneWay,
}

impl Graph {
    /// If `links` is not empty, each of its nodes must pass [`Graph::adopt`] before any change.
    pub fn new(shape: Shape, links: Links) -> Graph {
        Graph { shape, links, one_way: OneWay::default() }
    }

    /// Takes in the links of a node from a file. Returns false if they are invalid. The graph is
    /// useless then.
    pub fn adopt(&mut self, node: Node) -> bool {
        for layer in 0..self.links.height(node) {
            let list = self.links.of(layer, node);
            list.iter().for_each(|&to| self.links.prefetch(layer, to));
            list.iter().for_each(|&to| self.links.prefetch_list(layer, to));
            for (at, &to) in list.iter().enumerate() {
                if to == node || !self.links.contains(layer, to) || list[..at].contains(&to) {
                    return false;
                }
                if !self.has_link(layer, to, node) {
                    self.one_way.insert(layer, node, to);
                }
            }
        }
        true
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    pub fn heap_bytes(&self) -> usize {
        self.links.heap_bytes() + self.one_way.heap_bytes()
    }

    pub fn set_ef_construction(&mut self, ef: usize) {
        self.shape.ef_construction = ef;
    }

    /// The nodes that link to `node`, and to which it has no link.
    pub fn one_way_sources(&self, layer: usize, node: Node) -> impl Iterator<Item = Node> {
        self.one_way.sources(layer, node)
    }

    /// Adds a node whose vector is in `space`. The bits of `random` choose its layers.
    pub fn insert(&mut self, space: &impl Space, node: Node, random: u64) {
        assert!(!self.links.contains(0, node));
        let (height, target) = (self.shape.height(random), Around { space, node });
        let ef = self.shape.ef_construction.max(self.shape.m);
        let top = self.links.entry().map(|(top, _)| top);
        let mut search = Search::above(&self.links, &target, height - 1, ef);
        for layer in (0..height).rev() {
            if top.is_none_or(|top| layer > top) {
                self.links.set(layer, node, Some(&[]));
                continue;
            }
            let candidates = search.run(&self.links, &target, layer, ef);
            let chosen = self.select(space, &candidates, self.shape.m);
            self.relink(layer, node, &chosen);
            for neighbour in chosen {
                self.offer(space, layer, neighbour, node);
            }
            let others = Vec::from_iter(candidates.into_iter().map(Near::node));
            self.keep_reachable(space, layer, node, &others);
        }
    }

    /// Removes a node, and links its neighbours with each other. Its vector is not needed. The time
    /// is proportional to the number of links to the node.
    pub fn remove(&mut self, space: &impl Space, node: Node) {
        for layer in (0..self.links.height(node)).rev() {
            let neighbours = self.links.of(layer, node).to_vec();
            for source in Vec::from_iter(self.sources(layer, node)) {
                let mut list = self.links.of(layer, source).to_vec();
                list.retain(|&to| to != node);
                list.extend(self.replacement(space, source, &list, &neighbours));
                self.relink(layer, source, &list);
            }
            self.relink(layer, node, &[]);
            self.links.set(layer, node, None);
            for &neighbour in &neighbours {
                self.keep_reachable(space, layer, neighbour, &neighbours);
            }
        }
    }

    /// Gives the node `old` the unused number `new`.
    pub fn renumber(&mut self, old: Node, new: Node) {
        assert!(!self.links.contains(0, new));
        for layer in (0..self.links.height(old)).rev() {
            let neighbours = self.links.of(layer, old).to_vec();
            self.relink(layer, new, &neighbours);
            for source in Vec::from_iter(self.sources(layer, old)) {
                let list = self.links.of(layer, source).iter();
                let list = Vec::from_iter(list.map(|&to| if to == old { new } else { to }));
                self.relink(layer, source, &list);
            }
            self.relink(layer, old, &[]);
            self.links.set(layer, old, None);
        }
    }

    /// Chooses links in different directions from sorted candidates.
    fn select(&self, space: &impl Space, candidates: &[Near], count: usize) -> Vec<Node> {
        let mut chosen = Vec::with_capacity(count);
        for &candidate in candidates {
            if chosen.len() < count && !is_covered(space, candidate, &chosen) {
                chosen.push(candidate.node());
            }
        }
        // One vector in the middle of all others would cover them all.
        for candidate in candidates {
            if chosen.len() < self.shape.m / 2 && !chosen.contains(&candidate.node()) {
                chosen.push(candidate.node());
            }
        }
        chosen
    }

    /// Adds a link. If the list overflows, its links are chosen again.
    fn offer(&mut self, space: &impl Space, layer: usize, from: Node, to: Node) {
        let mut list = self.links.of(layer, from).to_vec();
        if list.contains(&to) {
            return;
        }
        list.push(to);
        if list.len() <= self.shape.links_max(layer) {
            return self.relink(layer, from, &list);
        }
        let chosen = self.select(space, &ranked(space, from, &list), self.shape.links_max(layer));
        self.relink(layer, from, &chosen);
        for &dropped in list.iter().filter(|&&node| node != to && !chosen.contains(&node)) {
            self.keep_reachable(space, layer, dropped, &list);
        }
    }

    /// Chooses one of `offered` for `node`, which has lost a link and still has those of `list`.
    fn replacement(
        &self,
        space: &impl Space,
        node: Node,
        list: &[Node],
        offered: &[Node],
    ) -> Option<Node> {
        let mut offered = offered.to_vec();
        offered.retain(|to| *to != node && !list.contains(to));
        let (candidates, kept) = (ranked(space, node, &offered), ranked(space, node, list));
        let sorted = Vec::from_iter(kept.iter().map(|near| near.node()));
        let replacement = candidates.iter().find(|&&candidate| {
            !is_covered(space, candidate, &sorted[..kept.partition_point(|&link| link < candidate)])
        });
        let fallback = if list.len() < self.shape.m { candidates.first() } else { None };
        Some(replacement.or(fallback)?.node())
    }

    /// If few links lead to `node`, adds one from the nearest of `others` that has room.
    fn keep_reachable(&mut self, space: &impl Space, layer: usize, node: Node, others: &[Node]) {
        if self.sources(layer, node).nth(self.shape.m / 4).is_some() {
            return;
        }
        let mut others = [others, self.links.of(layer, node)].concat();
        others.retain(|&other| {
            let list = self.links.of(layer, other);
            other != node && list.len() < self.shape.links_max(layer) && !list.contains(&node)
        });
        if let Some(nearest) = ranked(space, node, &others).first() {
            self.offer(space, layer, nearest.node(), node);
        }
    }

    fn has_link(&self, layer: usize, from: Node, to: Node) -> bool {
        self.links.of(layer, from).contains(&to)
    }

    /// The nodes that link to `node`.
    fn sources(&self, layer: usize, node: Node) -> impl Iterator<Item = Node> {
        let neighbours = self.links.of(layer, node).iter().copied();
        let mutual = neighbours.filter(move |&other| self.has_link(layer, other, node));
        mutual.chain(self.one_way.sources(layer, node))
    }

    /// Replaces the links of `node`, and keeps `one_way` right.
    fn relink(&mut self, layer: usize, node: Node, new: &[Node]) {
        let old = self.links.of(layer, node);
        let same = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        for &lost in old[same..].iter().filter(|to| !new.contains(to)) {
            if self.has_link(layer, lost, node) {
                self.one_way.insert(layer, lost, node);
            } else {
                self.one_way.remove(layer, node, lost);
            }
        }
        for &gained in new[same..].iter().filter(|to| !old.contains(to)) {
            if self.has_link(layer, gained, node) {
                self.one_way.remove(layer, gained, node);
            } else {
                self.one_way.insert(layer, node, gained);
            }
        }
        self.links.set(layer, node, Some(new));
    }
}

/// Whether a search gets closer to `candidate` through one of `links`.
fn is_covered(space: &impl Space, candidate: Near, links: &[Node]) -> bool {
    links.iter().any(|&link| space.distance(candidate.node(), link) < candidate.distance())
}

fn ranked(space: &impl Space, from: Node, nodes: &[Node]) -> Vec<Near> {
    let mut distances = Vec::with_capacity(nodes.len());
    space.measure(from, nodes, &mut distances);
    let mut all = Vec::from_iter(nodes.iter().zip(distances).map(|(&to, it)| Near::new(it, to)));
    all.sort_unstable();
    all
}

/// The search for the neighbours of a new node.
struct Around<'a, S> {
    space: &'a S,
    node: Node,
}

impl<S: Space> Target for Around<'_, S> {
    fn measure(&self, nodes: &[Node], distances: &mut Vec<f64>) {
        self.space.measure(self.node, nodes, distances);
    }

    fn accepts(&self, _: Node) -> bool {
        true
    }
}

/// The links without an opposite one, sorted by destination. A hub can have very many.
#[derive(Clone, Default)]
struct OneWay {
    groups: Pages<BTreeSet<u64>>,
    len: usize,
}

impl OneWay {
    fn key(layer: usize, from: Node, to: Node) -> u64 {
        u64::from(to % GROUP_NODES) << 40 | (layer as u64) << 32 | u64::from(from)
    }

    fn heap_bytes(&self) -> usize {
        self.groups.heap_bytes() + self.len * ONE_WAY_BYTES
    }

    fn insert(&mut self, layer: usize, from: Node, to: Node) {
        let key = OneWay::key(layer, from, to);
        match self.groups.get_mut(to / GROUP_NODES) {
            Some(group) => assert!(group.insert(key)),
            None => _ = self.groups.insert(to / GROUP_NODES, BTreeSet::from([key])),
        }
        self.len += 1;
    }

    fn remove(&mut self, layer: usize, from: Node, to: Node) {
        let group = self.groups.get_mut(to / GROUP_NODES).expect("the link was noted");
        assert!(group.remove(&OneWay::key(layer, from, to)));
        if group.is_empty() {
            self.groups.remove(to / GROUP_NODES);
        }
        self.len -= 1;
    }

    fn sources(&self, layer: usize, to: Node) -> impl Iterator<Item = Node> {
        let keys = OneWay::key(layer, 0, to)..=OneWay::key(layer, Node::MAX, to);
        let group = self.groups.get(to / GROUP_NODES).into_iter();
        group.flat_map(move |group| group.range(keys.clone())).map(|&key| key as Node)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Has many equal distances, and some nodes without a vector.
    struct Bits;

    impl Space for Bits {
        fn distance(&self, a: Node, b: Node) -> f64 {
            if a.min(b) < 4 { f64::INFINITY } else { f64::from((a ^ b).count_ones()) }
        }

        fn measure(&self, from: Node, nodes: &[Node], distances: &mut Vec<f64>) {
            distances.extend(nodes.iter().map(|&to| self.distance(from, to)));
        }
    }

    fn check(graph: &Graph, nodes: &BTreeSet<Node>) {
        let present = (0..graph.links.end()).filter(|&node| graph.links.contains(0, node));
        assert_eq!(&BTreeSet::from_iter(present), nodes);
        let mut loaded = Graph::new(graph.shape, graph.links.clone());
        assert!(nodes.iter().all(|&node| loaded.adopt(node)));
        assert_eq!(loaded.one_way.len, graph.one_way.len);
        for &node in nodes {
            for layer in 0..graph.links.height(node) {
                assert!(graph.links.of(layer, node).len() <= graph.shape.links_max(layer));
                assert!(graph.sources(layer, node).eq(loaded.sources(layer, node)));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn changes_keep_a_graph_and_its_clones_valid(
            m in 2..5_usize,
            changes in prop::collection::vec((0..70_u32, any::<u64>()), 0..200),
        ) {
            let mut graph = Graph::new(Shape { m, ef_construction: 8 }, Links::default());
            let (mut nodes, mut clones) = (BTreeSet::new(), Vec::new());
            for (node, random) in changes {
                if nodes.remove(&node) {
                    graph.remove(&Bits, node);
                } else {
                    nodes.insert(node);
                    graph.insert(&Bits, node, random);
                }
                if random % 16 == 0 {
                    clones.push((graph.clone(), nodes.clone()));
                }
            }
            nodes.iter().for_each(|&node| graph.remove(&Bits, node));
            assert_eq!((graph.links.heap_bytes(), graph.one_way.len), (0, 0));
            clones.iter().for_each(|(graph, nodes)| check(graph, nodes));
        }
    }
}
