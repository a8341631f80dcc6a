//! Finds the elements that are nearest to a vector, by a walk in the graph or by a scan.

use std::collections::BinaryHeap;

use hnsw::{Node, Search, Target};

use super::filter::Filter;
use super::set::{Elements, VectorSet};
use super::vector::Vector;

/// A step of a walk costs about as much as a scan of this many elements.
const ELEMENTS_PER_STEP: usize = 16;
/// Redis takes one step for each unit of FILTER-EF after the first. Its steps meet other elements
/// than ours, so a walk needs more steps to cover those.
const STEPS_PER_EFFORT: usize = 8;

pub struct Query<'a> {
    pub vector: Vector<'a>,
    pub count: usize,
    pub ef: usize,
    pub filter: Option<Filter<'a>>,
    /// FILTER-EF, at least 1. Without it, a reply is short only if no further element matches.
    pub effort: Option<usize>,
    pub is_exact: bool,
}

impl<'a> Query<'a> {
    /// A query with the defaults of VSIM.
    pub fn new(vector: Vector<'a>) -> Self {
        Query { vector, count: 10, ef: 100, filter: None, effort: None, is_exact: false }
    }

    /// Returns the distances and the nodes, ordered by distance and then by name.
    pub fn run(&self, set: &VectorSet) -> Vec<(f64, Node)> {
        let target = Candidates { query: self, elements: set.elements() };
        match self.walk(set, &target) {
            Some(nodes) => self.best(set, &mut nodes.into_iter()),
            None => self.best(set, &mut set.elements().nodes().filter(|&it| target.accepts(it))),
        }
    }

    /// Returns matching nodes, or `None` if a scan is needed or cheaper.
    fn walk(&self, set: &VectorSet, target: &Candidates<'_>) -> Option<Vec<Node>> {
        let (links, ef) = (set.graph().links(), self.ef.max(self.count));
        let scan_steps = set.len() / ELEMENTS_PER_STEP;
        let allowed_steps = match (&self.filter, self.effort) {
            (Some(_), Some(effort)) => (effort - 1).saturating_mul(STEPS_PER_EFFORT),
            _ => usize::MAX,
        };
        let may_scan = scan_steps <= allowed_steps;
        if self.is_exact || may_scan && scan_steps <= ef {
            return None;
        }
        let mut search = Search::new(links, target, ef, None);
        let mut steps = 0..scan_steps.min(allowed_steps);
        let has_ended = steps.any(|_| search.step(links, target).is_none());
        let (nodes, _) = search.take_results(self.count);
        (has_ended && nodes.len() == self.count || !may_scan).then_some(nodes)
    }

    fn best(&self, set: &VectorSet, nodes: &mut dyn Iterator<Item = Node>) -> Vec<(f64, Node)> {
        let mut best = BinaryHeap::new();
        for node in nodes {
            let element = set.elements().at(node);
            // No distance is negative, so the bits have the order of the values.
            let distance = set.settings().format.distance(self.vector, element.vector).to_bits();
            let entry = (distance, element.name, node);
            if best.len() < self.count {
                best.push(entry);
            } else if let Some(mut worst) = best.peek_mut()
                && entry < *worst
            {
                *worst = entry;
            }
        }
        best.into_sorted_vec().iter().map(|&(bits, _, node)| (f64::from_bits(bits), node)).collect()
    }
}

struct Candidates<'a> {
    query: &'a Query<'a>,
    elements: &'a Elements,
}

impl Target for Candidates<'_> {
    fn measure(&self, nodes: &[Node], distances: &mut Vec<f64>) {
        self.elements.measure_from(self.query.vector, nodes, distances);
    }

    fn accepts(&self, node: Node) -> bool {
        self.query.filter.as_ref().is_none_or(|it| it.matches(self.elements.at(node).attributes))
    }
}
