//! Finds the candidates for a KNN or VECTOR_RANGE query.
//!
//! If there is no graph, or searching it would not pay off, we fall back to a scan: all documents
//! become candidates, and the result is exact.
//!
//! The search does not know the filter of a query. It asks its caller about one document at a time,
//! and only about those of the nodes whose links it follows.

use std::mem::take;

use hnsw::{GraphSearch, NodeId, SearchTarget};

use super::index::GRAPH_NODES_MIN;
use super::{NodeSet, QueryVector, VectorIndex};
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// Quantization can reorder nodes with similar distances, so a search collects a few more than it
/// needs.
const SPARE_NODES: usize = 3;
/// A range search also follows at least this many nodes outside of its radius.
const RANGE_EF_MIN: usize = 48;
/// Visiting a node in the graph costs about as much as scanning this many.
const SCANS_PER_VISIT: f64 = 2.0;

/// Why [`VectorSearch::advance`] has returned.
pub enum SearchProgress {
    /// The budget is spent.
    Paused,
    /// The search needs to know whether this document passes the filter. Call
    /// [`VectorSearch::answer`] before the index changes.
    Test(DocId),
    /// The search has ended with these candidates. They include documents that it has not tested,
    /// and if documents have several vectors, there may be fewer than were asked for.
    Found(DocSet),
    /// The search has ended without a result, so all documents are candidates.
    Scan,
}

/// A resumable search for candidates. The index may change between calls, and documents that change
/// may be missed, so the caller must check those separately.
pub struct VectorSearch {
    /// How many of the `ef` nearest nodes become candidates.
    wanted: usize,
    /// The number of nearest nodes that the graph search keeps while it explores.
    ef: usize,
    radius: Option<f64>,
    /// The share of the documents that are expected to pass the filter, if there is one.
    selectivity: Option<f64>,
    phase: Phase,
    /// How far the filter has been tested on the next node of the graph search.
    verdict: Verdict,
    /// The nodes that were not in the graph when the search began.
    unlinked: roaring::bitmap::IntoIter,
    found: DocSet,
}

enum Verdict {
    /// The documents of the node with IDs below this one do not pass.
    Open(DocId),
    Accepted,
}

enum Phase {
    New,
    /// Searching the graph. We give up once a scan would have been cheaper.
    Searching {
        search: GraphSearch,
        /// The index's count of dropped graphs at the start. If it changes, our graph is gone.
        graph: u64,
        visits: usize,
    },
    /// Collecting the documents of `nodes`, and then those of the unlinked nodes that may be within
    /// the distance `horizon`.
    Collecting {
        nodes: Vec<NodeId>,
        horizon: f64,
    },
}

impl VectorSearch {
    /// Creates a KNN search. `ef` overrides the EF_RUNTIME of the field.
    pub fn nearest(index: &VectorIndex, k: usize, ef: Option<usize>) -> VectorSearch {
        // If documents have several vectors, the nearest ones often belong to the same document, so
        // we need more than `k` nodes to get `k` documents.
        let per_doc = index.regular.len().div_ceil(index.docs().len().max(1)) as usize;
        VectorSearch::new(k.saturating_mul(per_doc), ef.unwrap_or(index.spec.ef_runtime), None)
    }

    /// Creates a VECTOR_RANGE search. `epsilon` overrides the EPSILON of the field, which is the
    /// fraction by which the search widens the radius.
    pub fn within(index: &VectorIndex, radius: f64, epsilon: Option<f64>) -> VectorSearch {
        let margin = (radius.abs() * epsilon.unwrap_or(index.spec.epsilon)).max(0.0);
        VectorSearch::new(RANGE_EF_MIN, index.spec.ef_runtime, Some(radius + margin))
    }

    fn new(needed: usize, ef: usize, radius: Option<f64>) -> VectorSearch {
        let wanted = needed.saturating_add(SPARE_NODES + ef.max(needed) / 16);
        VectorSearch {
            wanted,
            ef: ef.max(wanted),
            radius,
            selectivity: None,
            phase: Phase::New,
            verdict: Verdict::Open(0),
            unlinked: NodeSet::new().into_iter(),
            found: DocSet::new(),
        }
    }

    /// Gives the search a filter, which about this share of the documents pass. Call it before the
    /// search begins. Later calls correct the estimate.
    pub fn set_selectivity(&mut self, share: f64) {
        assert!(self.selectivity.is_some() || !self.has_begun());
        self.selectivity = Some(share);
    }

    /// Returns true if the search has entered the graph.
    pub fn has_begun(&self) -> bool {
        !matches!(self.phase, Phase::New)
    }

    /// Answers [`SearchProgress::Test`].
    pub fn answer(&mut self, id: DocId, passes: bool) {
        self.verdict = if passes { Verdict::Accepted } else { Verdict::Open(id + 1) };
    }

    /// Continues a search without a filter. Returns the candidates, all of which have a vector, or
    /// `None` if the budget runs out first.
    pub fn candidates(
        &mut self,
        index: &VectorIndex,
        query_vector: &QueryVector,
        budget: &mut WorkBudget,
    ) -> Option<DocSet> {
        match self.advance(index, query_vector, budget) {
            SearchProgress::Paused => None,
            SearchProgress::Test(_) => unreachable!("the search has no filter"),
            SearchProgress::Found(candidates) => Some(candidates),
            SearchProgress::Scan => Some(index.docs().clone()),
        }
    }

    pub fn advance(
        &mut self,
        index: &VectorIndex,
        query_vector: &QueryVector,
        budget: &mut WorkBudget,
    ) -> SearchProgress {
        let query = Query { index, query_vector, is_filtered: self.selectivity.is_some() };
        let visits_max = self.visits_max(index);
        while !budget.is_spent() {
            let progress = match self.phase {
                Phase::New => self.begin(&query, visits_max),
                Phase::Searching { .. } => self.step(&query, visits_max, budget),
                Phase::Collecting { .. } => self.collect(&query),
            };
            budget.spend(query_vector.units());

            if let Some(progress) = progress {
                return progress;
            }
        }
        SearchProgress::Paused
    }

    /// Returns the number of nodes that the search may visit before a scan is cheaper. The more
    /// selective the filter, the fewer vectors a scan has to check.
    fn visits_max(&self, index: &VectorIndex) -> f64 {
        let vectors = index.docs().len().max(index.regular.len());
        let scan_size = vectors as f64 * self.selectivity.unwrap_or(1.0);
        match index.live_graph() {
            Some(live_graph) if scan_size >= GRAPH_NODES_MIN as f64 => {
                (scan_size - live_graph.fresh().len() as f64) / SCANS_PER_VISIT
            }
            _ => 0.0,
        }
    }

    /// Enters the graph, unless a scan is expected to be cheaper. Like the other phases, it returns
    /// `None` if the work can continue.
    fn begin(&mut self, query: &Query<'_>, visits_max: f64) -> Option<SearchProgress> {
        let index = query.index;
        let Some(live_graph) = index.live_graph() else { return Some(SearchProgress::Scan) };

        // The more selective the filter, the more nodes we must visit to find enough that pass.
        let visits = self.ef as f64 * index.spec.m as f64 / self.selectivity.unwrap_or(1.0);
        if visits > visits_max || !query.query_vector.is_regular() {
            return Some(SearchProgress::Scan);
        }

        self.unlinked = (live_graph.fresh() | &index.irregular).into_iter();
        let search = GraphSearch::new(live_graph.links(), query, self.ef, self.radius);
        self.phase = Phase::Searching { search, graph: index.dropped_graphs, visits: 0 };
        None
    }

    /// Follows the links of the next node, once it is known whether that node passes the filter.
    fn step(
        &mut self,
        query: &Query<'_>,
        visits_max: f64,
        budget: &mut WorkBudget,
    ) -> Option<SearchProgress> {
        let index = query.index;
        let Phase::Searching { search, graph, visits } = &mut self.phase else {
            unreachable!("the search is in the graph")
        };
        let live_graph = match index.live_graph() {
            Some(live_graph) if *graph == index.dropped_graphs => live_graph,
            _ => return Some(SearchProgress::Scan),
        };

        let Some(node) = search.next_node() else {
            let (nodes, farthest) = search.take_results(self.wanted);
            if farthest.is_infinite() {
                return Some(SearchProgress::Scan);
            }
            // Rounding can make the estimate for a very near node negative.
            self.phase = Phase::Collecting { nodes, horizon: farthest.max(0.0) };
            return None;
        };
        if *visits as f64 > visits_max {
            return Some(SearchProgress::Scan);
        }

        if query.is_filtered {
            match self.verdict {
                Verdict::Accepted => search.accept_next_node(),
                Verdict::Open(from) => {
                    if let Some(id) = index.docs_of_node.first_from(node, from) {
                        return Some(SearchProgress::Test(id));
                    }
                }
            }
            self.verdict = Verdict::Open(0);
        }

        let measured = search.step(live_graph.links(), query).unwrap_or(0);
        *visits += measured;
        budget.spend(measured * query.query_vector.units());
        None
    }

    /// Adds the documents of one node to the candidates.
    fn collect(&mut self, query: &Query<'_>) -> Option<SearchProgress> {
        let index = query.index;
        let Phase::Collecting { nodes, horizon } = &mut self.phase else {
            unreachable!("the search has left the graph")
        };

        if let Some(node) = nodes.pop() {
            index.docs_of_node.add_to(node, &mut self.found);
        } else if let Some(node) = self.unlinked.next() {
            if query.query_vector.node_bound(index, node) <= *horizon {
                index.docs_of_node.add_to(node, &mut self.found);
            }
        } else {
            return Some(SearchProgress::Found(take(&mut self.found) & index.docs()));
        }
        None
    }
}

/// The inputs of one call of [`VectorSearch::advance`], in the form that a graph search needs.
struct Query<'a> {
    index: &'a VectorIndex,
    query_vector: &'a QueryVector,
    is_filtered: bool,
}

impl SearchTarget for Query<'_> {
    fn measure(&self, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.query_vector.estimate(self.index, nodes, distances);
    }

    /// With a filter, nodes are accepted later, through [`GraphSearch::accept_next_node`].
    fn accepts(&self, node: NodeId) -> bool {
        !self.is_filtered
            && (self.index.regular.contains(node) || self.index.irregular.contains(node))
    }
}
