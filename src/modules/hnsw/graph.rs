//! Insertion and removal of nodes.
//!
//! Links are directed, but most have a reverse link. The remaining one-way links are also recorded
//! at their destination. A removal can therefore find every link to a node, which needs no
//! tombstone and makes its ID available for reuse immediately.
//!
//! Choosing good links takes time that grows with the third power of M if many distances are equal.
//! A change cannot fail halfway, and replicas may have different graphs, so it cannot be refused
//! for its cost. It settles for simpler links instead, once its [`Effort`] is used up.

use std::collections::BTreeSet;

use super::search::{GraphSearch, Near, SearchTarget};
use super::{LAYERS_MAX, Links, NodeId, PagedArray};

/// The number of destination nodes that share one set of one-way links.
const GROUP_NODES: u32 = 32;
/// The average memory usage of an entry in such a set.
const ONE_WAY_BYTES: usize = 15;

/// The [`Effort`] for one layer of one change, in computed distances. With the usual M of 16, a
/// change needs at most an eighth of it.
const EFFORT_MAX: usize = 100_000;
/// Searching or copying this many links takes about as long as computing a distance.
const LINKS_PER_DISTANCE: usize = 32;
/// How many candidates a node that has lost a link looks at if no effort is left.
const SIMPLE_CANDIDATES: usize = 8;

/// The work that a change may still put into the quality of links. In the first half, it selects
/// links that lead in different directions. In the second half, it selects the nearest ones. After
/// that, it makes only the changes that keep the graph valid.
struct Effort(usize);

impl Effort {
    fn new() -> Effort {
        Effort(EFFORT_MAX)
    }

    fn spend(&mut self, distances: usize) {
        self.0 = self.0.saturating_sub(distances);
    }

    fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// Returns true if one of `links` is closer to `candidate` than the node itself is, so that a
    /// direct link would add little. Only the first half of the effort is used to find out.
    fn is_covered(&mut self, space: &impl VectorSpace, candidate: Near, links: &[NodeId]) -> bool {
        if self.0 < EFFORT_MAX / 2 {
            return false;
        }
        let is_closer =
            |&link: &NodeId| space.distance(candidate.node(), link) < candidate.distance();
        let closer = links.iter().position(is_closer);
        self.spend(closer.map_or(links.len(), |position| position + 1));
        closer.is_some()
    }
}

/// Provides the distances between the nodes of a graph.
pub trait VectorSpace {
    /// Must be symmetric and never NaN. The distance to a node without a vector is infinite.
    fn distance(&self, a: NodeId, b: NodeId) -> f64;
    /// Like [`SearchTarget::measure`], for the distances from the node `from`.
    fn measure(&self, from: NodeId, nodes: &[NodeId], distances: &mut Vec<f64>);
}

/// The parameters of HNSW.
#[derive(Clone, Copy)]
pub struct GraphParams {
    /// The maximum number of links that a new node gets in each layer. Must be at least 2.
    pub m: usize,
    /// The number of candidates from which these links are chosen.
    pub ef_construction: usize,
}

impl GraphParams {
    pub fn links_max(self, layer: usize) -> usize {
        if layer == 0 { 2 * self.m } else { self.m }
    }

    /// Derives a node's number of layers from `random`, so that one in `m` nodes of each layer also
    /// appears in the layer above.
    fn height(self, random: u64) -> usize {
        LAYERS_MAX.min(1 + (u64::MAX / random.max(1)).ilog(self.m as u64) as usize)
    }
}

/// The links in one layer between a node and the nodes with lower IDs. Both lists are sorted.
pub struct EarlierLinks {
    pub targets: Vec<NodeId>,
    pub sources: Vec<NodeId>,
}

/// A mutable HNSW graph.
#[derive(Clone)]
pub struct Graph {
    params: GraphParams,
    links: Links,
    one_way: OneWay,
}

impl Graph {
    /// If `links` is not empty, call [`Graph::adopt`] for each of its nodes before making changes.
    pub fn new(params: GraphParams, links: Links) -> Graph {
        Graph { params, links, one_way: OneWay::default() }
    }

    /// Validates the links of a node that was loaded from a file, and records its one-way links.
    /// Returns false if they are invalid, in which case the graph must be discarded.
    pub fn adopt(&mut self, node: NodeId) -> bool {
        for layer in 0..self.links.height(node) {
            let list = self.links.of(layer, node);
            for &to in list {
                self.links.prefetch(layer, to);
            }
            for &to in list {
                self.links.prefetch_list(layer, to);
            }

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

    /// Returns a copy that, unlike a clone, shares no memory with this graph.
    pub fn deep_copy(&self) -> Graph {
        let groups = self.one_way.groups.copy_with(BTreeSet::clone);
        let one_way = OneWay { groups, len: self.one_way.len };
        Graph { params: self.params, links: self.links.deep_copy(), one_way }
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    pub fn heap_bytes(&self) -> usize {
        self.links.heap_bytes() + self.one_way.heap_bytes()
    }

    pub fn set_ef_construction(&mut self, ef: usize) {
        self.params.ef_construction = ef;
    }

    /// Returns the nodes that link to `node` without a link back from it.
    pub fn one_way_sources(&self, layer: usize, node: NodeId) -> impl Iterator<Item = NodeId> {
        self.one_way.sources(layer, node)
    }

    /// Adds a node whose vector is in `space`. `random` determines how many layers it appears in.
    pub fn insert(&mut self, space: &impl VectorSpace, node: NodeId, random: u64) {
        assert!(!self.links.contains(0, node));
        let height = self.params.height(random);
        let target = Around { space, node };
        let ef = self.params.ef_construction.max(self.params.m);
        let top = self.links.entry().map(|(top, _)| top);

        let mut search = GraphSearch::above(&self.links, &target, height - 1, ef);
        for layer in (0..height).rev() {
            if top.is_none_or(|top| layer > top) {
                self.links.set(layer, node, Some(&[]));
                continue;
            }

            let candidates = search.run(&self.links, &target, layer, ef);
            let effort = &mut Effort::new();
            let chosen = self.select(space, &candidates, self.params.m, effort);
            self.relink(layer, node, &chosen);
            for neighbour in chosen {
                self.offer(space, layer, neighbour, node, effort);
            }

            let nearby = Vec::from_iter(candidates.into_iter().map(Near::node));
            self.keep_reachable(space, layer, node, &nearby, &mut Effort::new());
        }
    }

    /// Returns the links between `node` and the nodes with lower IDs, for each of its layers.
    /// Passing them to [`Graph::insert_linked`] in the order of the IDs copies the graph.
    pub fn earlier_links(&self, node: NodeId) -> Vec<EarlierLinks> {
        let sorted_earlier = |mut nodes: Vec<NodeId>| {
            nodes.retain(|&other| other < node);
            nodes.sort_unstable();
            nodes
        };
        let of_layer = |layer| EarlierLinks {
            targets: sorted_earlier(self.links.of(layer, node).to_vec()),
            sources: sorted_earlier(self.sources(layer, node).collect()),
        };
        (0..self.links.height(node)).map(of_layer).collect()
    }

    /// Adds a node with the given links, without measuring any distance. Returns false, and changes
    /// nothing, if the links do not fit this graph or would make a list longer than `links_max`.
    pub fn insert_linked(
        &mut self,
        node: NodeId,
        layers: &[EarlierLinks],
        links_max: usize,
    ) -> bool {
        assert!(!self.links.contains(0, node));
        let fits = |(layer, EarlierLinks { targets, sources }): (usize, &EarlierLinks)| {
            let are_nodes = |list: &[NodeId]| {
                list.is_sorted_by(|a, b| a < b)
                    && list.iter().all(|&other| self.links.contains(layer, other))
            };
            are_nodes(targets)
                && are_nodes(sources)
                && targets.len() <= links_max
                && sources.iter().all(|&source| self.links.of(layer, source).len() < links_max)
        };
        if !(1..=LAYERS_MAX).contains(&layers.len()) || !layers.iter().enumerate().all(fits) {
            return false;
        }

        for (layer, EarlierLinks { targets, sources }) in layers.iter().enumerate() {
            self.links.set(layer, node, Some(targets));
            for &target in targets {
                if sources.binary_search(&target).is_err() {
                    self.one_way.insert(layer, node, target);
                }
            }

            for &source in sources {
                let list = [self.links.of(layer, source), &[node]].concat();
                self.links.set(layer, source, Some(&list));
                if targets.binary_search(&source).is_err() {
                    self.one_way.insert(layer, source, node);
                }
            }
        }
        true
    }

    /// Removes a node and reconnects its neighbours to each other. The node's vector is not needed.
    /// Takes time proportional to the number of links to the node.
    pub fn remove(&mut self, space: &impl VectorSpace, node: NodeId) {
        for layer in (0..self.links.height(node)).rev() {
            let neighbours = self.links.of(layer, node).to_vec();
            let effort = &mut Effort::new();
            for source in Vec::from_iter(self.sources(layer, node)) {
                let mut list = self.links.of(layer, source).to_vec();
                list.retain(|&to| to != node);
                list.extend(self.replacement(space, source, &list, &neighbours, effort));
                self.relink(layer, source, &list);
            }

            self.relink(layer, node, &[]);
            self.links.set(layer, node, None);
            let effort = &mut Effort::new();
            for &neighbour in &neighbours {
                self.keep_reachable(space, layer, neighbour, &neighbours, effort);
            }
        }
    }

    /// Changes the ID of the node `old` to the unused ID `new`.
    pub fn renumber(&mut self, old: NodeId, new: NodeId) {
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

    /// Selects up to `count` neighbours from candidates sorted by distance, preferring ones that
    /// lie in different directions (the neighbour selection heuristic of the paper).
    fn select(
        &self,
        space: &impl VectorSpace,
        candidates: &[Near],
        count: usize,
        effort: &mut Effort,
    ) -> Vec<NodeId> {
        let mut chosen = Vec::with_capacity(count);
        for &candidate in candidates {
            if chosen.len() < count && !effort.is_covered(space, candidate, &chosen) {
                chosen.push(candidate.node());
            }
        }

        // One neighbour in the middle of the others could rule them all out, so enforce a minimum.
        for candidate in candidates {
            if chosen.len() < self.params.m / 2 && !chosen.contains(&candidate.node()) {
                chosen.push(candidate.node());
            }
        }
        chosen
    }

    /// Adds a link. If the list overflows, its links are selected again.
    fn offer(
        &mut self,
        space: &impl VectorSpace,
        layer: usize,
        from: NodeId,
        to: NodeId,
        effort: &mut Effort,
    ) {
        if effort.is_spent() {
            return;
        }

        let mut list = self.links.of(layer, from).to_vec();
        // A change copies the lists of several nodes.
        effort.spend(8 * list.len() / LINKS_PER_DISTANCE);
        if list.contains(&to) {
            return;
        }

        list.push(to);
        if list.len() <= self.params.links_max(layer) {
            self.relink(layer, from, &list);
            return;
        }

        effort.spend(list.len() + list.len().pow(2) / LINKS_PER_DISTANCE.pow(2));
        let candidates = ranked(space, from, &list);
        let chosen = self.select(space, &candidates, self.params.links_max(layer), effort);
        self.relink(layer, from, &chosen);
        for &dropped in list.iter().filter(|&&node| node != to && !chosen.contains(&node)) {
            self.keep_reachable(space, layer, dropped, &list, effort);
        }
    }

    /// Picks a new neighbour from `offered` for `node`, which has lost a link. `list` holds its
    /// remaining links.
    fn replacement(
        &self,
        space: &impl VectorSpace,
        node: NodeId,
        list: &[NodeId],
        offered: &[NodeId],
        effort: &mut Effort,
    ) -> Option<NodeId> {
        let is_new = |to: &NodeId| *to != node && !list.contains(to);
        if effort.is_spent() {
            let count = if list.len() < self.params.m { SIMPLE_CANDIDATES } else { 0 };
            return offered.iter().copied().take(count).find(is_new);
        }

        effort.spend(offered.len() * (1 + list.len() / LINKS_PER_DISTANCE) + list.len());
        let mut offered = offered.to_vec();
        offered.retain(is_new);
        let candidates = ranked(space, node, &offered);
        let kept = ranked(space, node, list);

        let sorted = Vec::from_iter(kept.iter().map(|near| near.node()));
        // Prefer the nearest candidate to which no shorter remaining link already leads.
        let replacement = candidates.iter().find(|&&candidate| {
            !effort.is_covered(
                space,
                candidate,
                &sorted[..kept.partition_point(|&link| link < candidate)],
            )
        });
        let fallback = if list.len() < self.params.m { candidates.first() } else { None };
        Some(replacement.or(fallback)?.node())
    }

    /// If `node` has few incoming links, adds one from the nearest node that has room for it, among
    /// `others` and its own neighbours.
    fn keep_reachable(
        &mut self,
        space: &impl VectorSpace,
        layer: usize,
        node: NodeId,
        others: &[NodeId],
        effort: &mut Effort,
    ) {
        if effort.is_spent() {
            return;
        }

        let search_cost = 1 + self.params.links_max(layer) / LINKS_PER_DISTANCE;
        effort.spend(self.links.of(layer, node).len() * search_cost / 4);
        if self.sources(layer, node).nth(self.params.m / 4).is_some() {
            return;
        }

        let mut others = [others, self.links.of(layer, node)].concat();
        effort.spend(others.len() * search_cost);
        others.retain(|&other| {
            let list = self.links.of(layer, other);
            other != node && list.len() < self.params.links_max(layer) && !list.contains(&node)
        });
        if let Some(nearest) = ranked(space, node, &others).first() {
            self.offer(space, layer, nearest.node(), node, &mut Effort::new());
        }
    }

    fn has_link(&self, layer: usize, from: NodeId, to: NodeId) -> bool {
        self.links.of(layer, from).contains(&to)
    }

    /// The nodes that link to `node`.
    fn sources(&self, layer: usize, node: NodeId) -> impl Iterator<Item = NodeId> {
        let neighbours = self.links.of(layer, node).iter().copied();
        let mutual = neighbours.filter(move |&other| self.has_link(layer, other, node));
        mutual.chain(self.one_way.sources(layer, node))
    }

    /// Replaces the links of `node` and updates `one_way` accordingly.
    fn relink(&mut self, layer: usize, node: NodeId, new: &[NodeId]) {
        let (old, changed) = without_common_links(self.links.of(layer, node), new);
        for &lost in old.iter().filter(|to| !changed.contains(to)) {
            if self.has_link(layer, lost, node) {
                self.one_way.insert(layer, lost, node);
            } else {
                self.one_way.remove(layer, node, lost);
            }
        }

        for &gained in changed.iter().filter(|to| !old.contains(to)) {
            if self.has_link(layer, gained, node) {
                self.one_way.remove(layer, gained, node);
            } else {
                self.one_way.insert(layer, node, gained);
            }
        }
        self.links.set(layer, node, Some(new));
    }
}

/// Leaves out links that two lists have in common. It takes linear time, and leaves little if one
/// link was added, removed or replaced.
fn without_common_links<'a>(old: &[NodeId], new: &'a [NodeId]) -> (Vec<NodeId>, &'a [NodeId]) {
    let suffix = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let mut new = &new[..new.len() - suffix];

    let mut old_rest = Vec::new();
    for link in &old[..old.len() - suffix] {
        match new.split_first() {
            Some((first, rest)) if first == link => new = rest,
            _ => old_rest.push(*link),
        }
    }
    (old_rest, new)
}

/// Returns `nodes` sorted by their distance from `from`.
fn ranked(space: &impl VectorSpace, from: NodeId, nodes: &[NodeId]) -> Vec<Near> {
    let mut distances = Vec::with_capacity(nodes.len());
    space.measure(from, nodes, &mut distances);
    let mut by_distance =
        Vec::from_iter(nodes.iter().zip(distances).map(|(&to, distance)| Near::new(distance, to)));
    by_distance.sort_unstable();
    by_distance
}

/// The search target used to find the neighbours of a new node.
struct Around<'a, S> {
    space: &'a S,
    node: NodeId,
}

impl<S: VectorSpace> SearchTarget for Around<'_, S> {
    fn measure(&self, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.space.measure(self.node, nodes, distances);
    }

    fn accepts(&self, _: NodeId) -> bool {
        true
    }
}

/// The links that have no reverse link, sorted by destination. A hub can have very many of them.
#[derive(Clone, Default)]
struct OneWay {
    /// One set of [`Self::key`]s for every [`GROUP_NODES`] destinations.
    groups: PagedArray<BTreeSet<u64>>,
    len: usize,
}

impl OneWay {
    /// Packs a link so that the links to one node in one layer form a contiguous range.
    fn key(layer: usize, from: NodeId, to: NodeId) -> u64 {
        (u64::from(to % GROUP_NODES) << 40) | ((layer as u64) << 32) | u64::from(from)
    }

    fn heap_bytes(&self) -> usize {
        self.groups.heap_bytes() + self.len * ONE_WAY_BYTES
    }

    fn insert(&mut self, layer: usize, from: NodeId, to: NodeId) {
        let key = OneWay::key(layer, from, to);
        match self.groups.get_mut(to / GROUP_NODES) {
            Some(group) => assert!(group.insert(key)),
            None => _ = self.groups.insert(to / GROUP_NODES, BTreeSet::from([key])),
        }
        self.len += 1;
    }

    fn remove(&mut self, layer: usize, from: NodeId, to: NodeId) {
        let group = self.groups.get_mut(to / GROUP_NODES).expect("the link was recorded");
        assert!(group.remove(&OneWay::key(layer, from, to)));
        if group.is_empty() {
            self.groups.remove(to / GROUP_NODES);
        }
        self.len -= 1;
    }

    fn sources(&self, layer: usize, to: NodeId) -> impl Iterator<Item = NodeId> {
        let keys = OneWay::key(layer, 0, to)..=OneWay::key(layer, NodeId::MAX, to);
        let group = self.groups.get(to / GROUP_NODES).into_iter();
        group.flat_map(move |group| group.range(keys.clone())).map(|&key| key as NodeId)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Has many equal distances, and some nodes without a vector.
    struct Bits;

    impl VectorSpace for Bits {
        fn distance(&self, a: NodeId, b: NodeId) -> f64 {
            if a.min(b) < 4 { f64::INFINITY } else { f64::from((a ^ b).count_ones()) }
        }

        fn measure(&self, from: NodeId, nodes: &[NodeId], distances: &mut Vec<f64>) {
            distances.extend(nodes.iter().map(|&to| self.distance(from, to)));
        }
    }

    fn check(graph: &Graph, nodes: &BTreeSet<NodeId>) {
        let present = (0..graph.links.end()).filter(|&node| graph.links.contains(0, node));
        assert_eq!(&BTreeSet::from_iter(present), nodes);
        let mut loaded = Graph::new(graph.params, graph.links.clone());
        assert!(nodes.iter().all(|&node| loaded.adopt(node)));
        assert_eq!(loaded.one_way.len, graph.one_way.len);
        for &node in nodes {
            for layer in 0..graph.links.height(node) {
                assert!(graph.links.of(layer, node).len() <= graph.params.links_max(layer));
                assert!(graph.sources(layer, node).eq(loaded.sources(layer, node)));
            }
        }
    }

    /// All distances are equal. Counts how many are computed.
    struct Equidistant(std::cell::Cell<usize>);

    impl VectorSpace for Equidistant {
        fn distance(&self, _: NodeId, _: NodeId) -> f64 {
            self.0.set(self.0.get() + 1);
            1.0
        }

        fn measure(&self, from: NodeId, nodes: &[NodeId], distances: &mut Vec<f64>) {
            distances.extend(nodes.iter().map(|&to| self.distance(from, to)));
        }
    }

    #[test]
    fn equal_distances_cost_a_bounded_effort() {
        let space = Equidistant(0.into());
        let mut graph = Graph::new(GraphParams { m: 64, ef_construction: 8 }, Links::default());
        for node in 0..140 {
            graph.insert(&space, node, u64::MAX);
            assert!(space.0.take() < EFFORT_MAX + 1000);
        }

        graph.remove(&space, 0);
        assert!(space.0.take() < 2 * EFFORT_MAX);
        check(&graph, &(1..140).collect());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn changes_keep_a_graph_and_its_clones_valid(
            m in 2..5_usize,
            changes in prop::collection::vec((0..70_u32, any::<u64>()), 0..200),
        ) {
            let mut graph = Graph::new(GraphParams { m, ef_construction: 8 }, Links::default());
            let mut nodes = BTreeSet::new();
            let mut clones = Vec::new();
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
            for &node in &nodes {
                graph.remove(&Bits, node);
            }
            assert_eq!((graph.links.heap_bytes(), graph.one_way.len), (0, 0));
            for (graph, nodes) in &clones {
                check(graph, nodes);
            }
        }
    }
}
