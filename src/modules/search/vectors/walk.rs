//! Finds the candidates of a query. Whenever the graph does not help, all documents are
//! candidates, and the answer is exact.

use std::mem::take;

use hnsw::{Node, Search, Target};

use super::index::GRAPH_NODES_MIN;
use super::{NodeSet, Probe, VectorIndex};
use crate::DocSet;
use crate::work::Allowance;

/// Codes may swap nodes with similar distances, so a walk finds some more than it needs.
const SPARE_NODES: usize = 3;
/// A walk within a radius also follows at least so many nodes outside of it.
const RANGE_EF_MIN: usize = 48;
/// A node in a walk costs about as much as so many in a scan.
const SCANS_PER_VISIT: u64 = 2;

/// The index may change between the calls. Documents that have changed may be missed.
pub struct Walk {
    k: usize,
    /// So many of the `ef` nearest nodes become candidates.
    wanted: usize,
    ef: usize,
    radius: Option<f64>,
    phase: Phase,
    /// The nodes that were not in the graph when the search began.
    unlinked: roaring::bitmap::IntoIter,
    found: DocSet,
}

enum Phase {
    New,
    /// After `visits_left` more nodes, a scan would have been cheaper.
    Searching {
        search: Search,
        graph: u64,
        visits_left: u64,
    },
    /// Takes the documents of `nodes`, and then those of unlinked nodes within the horizon.
    Collecting {
        nodes: Vec<Node>,
        horizon: f64,
    },
    Done,
}

impl Walk {
    /// For KNN. `ef` replaces the EF_RUNTIME of the field.
    pub fn nearest(index: &VectorIndex, k: usize, ef: Option<usize>) -> Walk {
        // The nearest vectors often belong to the same documents.
        let per_doc = index.regular.len().div_ceil(index.docs().len().max(1)) as usize;
        Walk::new(k, k.saturating_mul(per_doc), ef.unwrap_or(index.spec.ef_runtime), None)
    }

    /// For VECTOR_RANGE. `epsilon` replaces the EPSILON of the field: the share by which the walk
    /// widens the radius.
    pub fn within(index: &VectorIndex, radius: f64, epsilon: Option<f64>) -> Walk {
        let margin = (radius.abs() * epsilon.unwrap_or(index.spec.epsilon)).max(0.0);
        Walk::new(0, RANGE_EF_MIN, index.spec.ef_runtime, Some(radius + margin))
    }

    fn new(k: usize, needed: usize, ef: usize, radius: Option<f64>) -> Walk {
        let wanted = needed.saturating_add(SPARE_NODES + ef.max(needed) / 16);
        Walk {
            k,
            wanted,
            ef: ef.max(wanted),
            radius,
            phase: Phase::New,
            unlinked: NodeSet::new().into_iter(),
            found: DocSet::new(),
        }
    }

    /// Returns the candidates, or `None` if the allowance is spent first. All candidates pass the
    /// filter and have a vector. There are at least `k`, if so many exist.
    pub fn advance(
        &mut self,
        index: &VectorIndex,
        probe: &Probe,
        filter: Option<&DocSet>,
        allowance: &mut Allowance,
    ) -> Option<DocSet> {
        let query = Query { index, probe, filter };
        while !allowance.is_spent() {
            let Some(visits) = self.step(&query) else { return Some(query.restrict(index.docs())) };
            allowance.spend((1 + visits) * probe.units());
            if matches!(self.phase, Phase::Done) {
                let found = query.restrict(&(take(&mut self.found) & index.docs()));
                let is_short = found.len() < self.k as u64;
                return Some(if is_short { query.restrict(index.docs()) } else { found });
            }
        }
        None
    }

    /// Returns the number of visited nodes, or `None` to give up for a scan.
    fn step(&mut self, query: &Query<'_>) -> Option<usize> {
        let index = query.index;
        match &mut self.phase {
            Phase::New => self.phase = self.begin(query)?,
            Phase::Searching { graph, .. } if *graph != index.dropped_graphs => return None,
            Phase::Searching { search, visits_left, .. } => {
                if let Some(visits) = search.step(index.linking()?.links(), query) {
                    *visits_left = visits_left.checked_sub(visits as u64)?;
                    return Some(visits);
                }
                let (nodes, farthest) = search.take_results(self.wanted);
                if farthest.is_infinite() {
                    return None;
                }
                // Rounding can make the estimate for a very near node negative.
                self.phase = Phase::Collecting { nodes, horizon: farthest.max(0.0) };
            }
            Phase::Collecting { nodes, horizon } => {
                if let Some(node) = nodes.pop() {
                    index.docs_of_node.add_to(node, &mut self.found);
                } else if let Some(node) = self.unlinked.next() {
                    if query.accepts(node) && query.probe.node_bound(index, node) <= *horizon {
                        index.docs_of_node.add_to(node, &mut self.found);
                    }
                } else {
                    self.phase = Phase::Done;
                }
            }
            Phase::Done => return None,
        }
        Some(0)
    }

    fn begin(&mut self, query: &Query<'_>) -> Option<Phase> {
        let (index, docs) = (query.index, query.index.docs());
        let linking = index.linking()?;
        let accepted = query.filter.map_or(docs.len(), |filter| filter.intersection_len(docs));
        let share = accepted as f64 / docs.len().max(1) as f64;
        let scanned = (docs.len().max(index.regular.len()) as f64 * share) as u64;
        let visits_left = scanned.saturating_sub(linking.fresh().len()) / SCANS_PER_VISIT;
        let expected = self.ef as f64 * index.spec.m as f64 / share;
        if scanned < GRAPH_NODES_MIN || expected > visits_left as f64 || !query.probe.is_regular() {
            return None;
        }
        self.unlinked = (linking.fresh() | &index.irregular).into_iter();
        let search = Search::new(linking.links(), query, self.ef, self.radius);
        Some(Phase::Searching { search, graph: index.dropped_graphs, visits_left })
    }
}

struct Query<'a> {
    index: &'a VectorIndex,
    probe: &'a Probe,
    filter: Option<&'a DocSet>,
}

impl Query<'_> {
    fn restrict(&self, docs: &DocSet) -> DocSet {
        self.filter.map_or_else(|| docs.clone(), |filter| docs & filter)
    }
}

impl Target for Query<'_> {
    fn measure(&self, nodes: &[Node], distances: &mut Vec<f64>) {
        self.probe.estimate(self.index, nodes, distances);
    }

    fn accepts(&self, node: Node) -> bool {
        match self.filter {
            Some(filter) => self.index.docs_of_node.intersects(node, filter),
            None => self.index.regular.contains(node) || self.index.irregular.contains(node),
        }
    }
}
