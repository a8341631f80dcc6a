//! Finds the candidates for a KNN or VECTOR_RANGE query.
//!
//! If there is no graph, or searching it would not pay off, we fall back to a scan: all documents
//! become candidates, and the result is exact.

use std::mem::take;

use hnsw::{GraphSearch, NodeId, SearchTarget};

use super::index::GRAPH_NODES_MIN;
use super::{NodeSet, QueryVector, VectorIndex};
use crate::DocSet;
use crate::work::WorkBudget;

/// Quantization can reorder nodes with similar distances, so a search collects a few more than it
/// needs.
const SPARE_NODES: usize = 3;
/// A range search also follows at least this many nodes outside of its radius.
const RANGE_EF_MIN: usize = 48;
/// Visiting a node in the graph costs about as much as scanning this many.
const SCANS_PER_VISIT: u64 = 2;

/// A resumable search for candidates. The index may change between calls, and documents that change
/// may be missed, so the caller must check those separately.
pub struct VectorSearch {
    /// The minimum number of candidates. If the graph yields fewer, we fall back to a scan.
    k: usize,
    /// How many of the `ef` nearest nodes become candidates.
    wanted: usize,
    /// The number of nearest nodes that the graph search keeps while it explores.
    ef: usize,
    radius: Option<f64>,
    phase: Phase,
    /// The nodes that were not in the graph when the search began.
    unlinked: roaring::bitmap::IntoIter,
    found: DocSet,
}

enum Phase {
    New,
    /// Searching the graph. We give up after `visits_left` more nodes, because a scan would then
    /// have been cheaper.
    Searching {
        search: GraphSearch,
        /// The index's count of dropped graphs at the start. If it changes, our graph is gone.
        graph: u64,
        visits_left: u64,
    },
    /// Collecting the documents of `nodes`, and then those of the unlinked nodes that may be within
    /// the distance `horizon`.
    Collecting {
        nodes: Vec<NodeId>,
        horizon: f64,
    },
    Done,
}

impl VectorSearch {
    /// Creates a KNN search. `ef` overrides the EF_RUNTIME of the field.
    pub fn nearest(index: &VectorIndex, k: usize, ef: Option<usize>) -> VectorSearch {
        // If documents have several vectors, the nearest ones often belong to the same document, so
        // we need more than `k` nodes to get `k` documents.
        let per_doc = index.regular.len().div_ceil(index.docs().len().max(1)) as usize;
        VectorSearch::new(k, k.saturating_mul(per_doc), ef.unwrap_or(index.spec.ef_runtime), None)
    }

    /// Creates a VECTOR_RANGE search. `epsilon` overrides the EPSILON of the field, which is the
    /// fraction by which the search widens the radius.
    pub fn within(index: &VectorIndex, radius: f64, epsilon: Option<f64>) -> VectorSearch {
        let margin = (radius.abs() * epsilon.unwrap_or(index.spec.epsilon)).max(0.0);
        VectorSearch::new(0, RANGE_EF_MIN, index.spec.ef_runtime, Some(radius + margin))
    }

    fn new(k: usize, needed: usize, ef: usize, radius: Option<f64>) -> VectorSearch {
        let wanted = needed.saturating_add(SPARE_NODES + ef.max(needed) / 16);
        VectorSearch {
            k,
            wanted,
            ef: ef.max(wanted),
            radius,
            phase: Phase::New,
            unlinked: NodeSet::new().into_iter(),
            found: DocSet::new(),
        }
    }

    /// Returns the candidates, or `None` if the budget runs out first. Every candidate passes the
    /// filter and has a vector. There are at least `k` candidates if that many such documents
    /// exist.
    pub fn advance(
        &mut self,
        index: &VectorIndex,
        query_vector: &QueryVector,
        filter: Option<&DocSet>,
        budget: &mut WorkBudget,
    ) -> Option<DocSet> {
        let query = Query { index, query_vector, filter };
        while !budget.is_spent() {
            let Some(visits) = self.step(&query) else { return Some(query.restrict(index.docs())) };
            budget.spend((1 + visits) * query_vector.units());

            if matches!(self.phase, Phase::Done) {
                let found = query.restrict(&(take(&mut self.found) & index.docs()));
                let is_short = found.len() < self.k as u64;
                return Some(if is_short { query.restrict(index.docs()) } else { found });
            }
        }
        None
    }

    /// Returns the number of nodes visited, or `None` to fall back to a scan.
    fn step(&mut self, query: &Query<'_>) -> Option<usize> {
        let index = query.index;
        match &mut self.phase {
            Phase::New => self.phase = self.begin(query)?,
            Phase::Searching { graph, .. } if *graph != index.dropped_graphs => return None,
            Phase::Searching { search, visits_left, .. } => {
                if let Some(visits) = search.step(index.live_graph()?.links(), query) {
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
                    if query.accepts(node) && query.query_vector.node_bound(index, node) <= *horizon
                    {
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

    /// Starts the graph search, or returns `None` if a scan is expected to be cheaper.
    fn begin(&mut self, query: &Query<'_>) -> Option<Phase> {
        let index = query.index;
        let docs = index.docs();
        let live_graph = index.live_graph()?;

        // The more selective the filter, the fewer vectors a scan has to check, and the more nodes
        // a graph search must visit to find enough that pass.
        let accepted = query.filter.map_or(docs.len(), |filter| filter.intersection_len(docs));
        let selectivity = accepted as f64 / docs.len().max(1) as f64;
        let scan_size = (docs.len().max(index.regular.len()) as f64 * selectivity) as u64;
        let visits_left = scan_size.saturating_sub(live_graph.fresh().len()) / SCANS_PER_VISIT;
        let expected_visits = self.ef as f64 * index.spec.m as f64 / selectivity;
        if scan_size < GRAPH_NODES_MIN
            || expected_visits > visits_left as f64
            || !query.query_vector.is_regular()
        {
            return None;
        }

        self.unlinked = (live_graph.fresh() | &index.irregular).into_iter();
        let search = GraphSearch::new(live_graph.links(), query, self.ef, self.radius);
        Some(Phase::Searching { search, graph: index.dropped_graphs, visits_left })
    }
}

/// The inputs of one call of [`VectorSearch::advance`], in the form that a graph search needs.
struct Query<'a> {
    index: &'a VectorIndex,
    query_vector: &'a QueryVector,
    filter: Option<&'a DocSet>,
}

impl Query<'_> {
    fn restrict(&self, docs: &DocSet) -> DocSet {
        self.filter.map_or_else(|| docs.clone(), |filter| docs & filter)
    }
}

impl SearchTarget for Query<'_> {
    fn measure(&self, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.query_vector.estimate(self.index, nodes, distances);
    }

    fn accepts(&self, node: NodeId) -> bool {
        match self.filter {
            Some(filter) => self.index.docs_of_node.intersects(node, filter),
            None => self.index.regular.contains(node) || self.index.irregular.contains(node),
        }
    }
}
