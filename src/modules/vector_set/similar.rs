//! Finds the elements nearest to a vector, either by a graph search or by a linear scan.
//!
//! A scan takes time in proportion to the set, so the work can be split into slices. Every slice
//! must see the same set and the same query.

use std::cell::{Cell, RefCell};
use std::collections::BinaryHeap;

use base::budget::{Budget, OverBudget};
use hnsw::{GraphSearch, NodeId, SearchTarget};

use super::filter::FilterExpression;
use super::set::{Elements, VectorSet};
use super::vector::Vector;

/// One step of a graph search costs about as much as scanning this many elements.
const ELEMENTS_PER_STEP: usize = 16;
/// Redis takes one step per unit of FILTER-EF after the first. Its graph differs from ours, so we
/// need more steps to cover the elements that it would visit.
const STEPS_PER_EFFORT: usize = 8;
/// Visiting an element in the graph costs about as much as scanning this many.
const SCANS_PER_VISIT: usize = 4;
/// A graph search judges how rare its filter is once it has tested one in this many elements.
const TRIAL_DIVISOR: usize = 32;
/// A scan prefetches the element that is this far ahead.
const PREFETCH_DISTANCE: NodeId = 8;
/// The cost of reaching an element, in the units of a [`Budget`].
const ELEMENT_UNITS: usize = 6;
/// Comparing this many bytes of two vectors costs one unit.
const VECTOR_BYTES_PER_UNIT: usize = 32;

/// The parameters of VSIM.
pub struct SimilarityQuery<'a> {
    pub vector: Vector<'a>,
    pub count: usize,
    pub ef: usize,
    pub filter: Option<FilterExpression<'a>>,
    /// FILTER-EF, at least 1. If unset, a reply has fewer than `count` elements only if no others
    /// match.
    pub effort: Option<usize>,
    /// Set by TRUTH, which always scans all elements.
    pub is_exact: bool,
}

impl<'a> SimilarityQuery<'a> {
    /// A query with the defaults of VSIM.
    pub fn new(vector: Vector<'a>) -> Self {
        SimilarityQuery { vector, count: 10, ef: 100, filter: None, effort: None, is_exact: false }
    }

    fn ef(&self) -> usize {
        self.ef.max(self.count)
    }

    /// Returns the number of steps that FILTER-EF allows.
    fn allowed_steps(&self) -> usize {
        match (&self.filter, self.effort) {
            (Some(_), Some(effort)) => (effort - 1).saturating_mul(STEPS_PER_EFFORT),
            _ => usize::MAX,
        }
    }
}

/// The progress of a [`SimilarityQuery`].
#[derive(Default)]
pub struct SimilaritySearch {
    stage: Stage,
    /// The nearest matches so far, with the farthest on top. Each has the bits of its distance, its
    /// name and its node. Distances are never negative, so their bits sort like their values.
    best: BinaryHeap<(u64, Box<[u8]>, NodeId)>,
    counts: FilterCounts,
}

#[derive(Default)]
enum Stage {
    #[default]
    New,
    Searching {
        search: Box<GraphSearch>,
        steps: usize,
    },
    /// Ranking the matches that the graph search has found.
    Ranking(Vec<NodeId>),
    /// Testing and ranking all elements from this one on.
    Scanning(NodeId),
    Done,
}

#[derive(Default)]
struct FilterCounts {
    tested: Cell<usize>,
    passed: Cell<usize>,
}

impl SimilaritySearch {
    /// Works for about `units`. At the end of the search, returns the distances and the nodes,
    /// ordered by distance and then by name.
    ///
    /// Only the filter is charged to `budget`, because all other work is at most proportional to
    /// the set.
    pub fn advance(
        &mut self,
        query: &SimilarityQuery<'_>,
        set: &VectorSet,
        budget: &mut Budget,
        units: usize,
    ) -> Result<Option<Vec<(f64, NodeId)>>, OverBudget> {
        let pause_at = budget.spent().saturating_add(units);
        let SimilaritySearch { stage, best, counts } = self;
        let target = Candidates {
            query,
            elements: set.elements(),
            counts,
            budget: RefCell::new(budget),
            free_units: Cell::new(0),
        };

        while target.spent()? < pause_at {
            match stage {
                Stage::New => *stage = target.begin(set),
                Stage::Searching { search, steps } => {
                    if let Some(next) = target.step(set, search, steps) {
                        *stage = next;
                    }
                }
                Stage::Ranking(nodes) => match nodes.pop() {
                    Some(node) => target.rank(set, node, best),
                    None => *stage = Stage::Done,
                },
                Stage::Scanning(next) if *next as usize == set.len() => *stage = Stage::Done,
                Stage::Scanning(next) => {
                    set.elements().prefetch_attributes(next.saturating_add(PREFETCH_DISTANCE));
                    if target.accepts(*next) {
                        target.rank(set, *next, best);
                    }
                    *next += 1;
                }
                Stage::Done => {
                    let sorted = std::mem::take(best).into_sorted_vec();
                    let rows = sorted.iter().map(|&(bits, _, node)| (f64::from_bits(bits), node));
                    return Ok(Some(rows.collect()));
                }
            }
        }
        Ok(None)
    }
}

/// The inputs of one slice, in the form that a graph search needs.
struct Candidates<'a, 'b> {
    query: &'a SimilarityQuery<'a>,
    elements: &'a Elements,
    counts: &'a FilterCounts,
    budget: RefCell<&'b mut Budget>,
    /// The work of this slice that is not charged to the budget.
    free_units: Cell<usize>,
}

impl Candidates<'_, '_> {
    fn spent(&self) -> Result<usize, OverBudget> {
        let budget = self.budget.borrow();
        budget.check()?;
        Ok(budget.spent() + self.free_units.get())
    }

    fn count_distances(&self, count: usize) {
        let units = ELEMENT_UNITS + self.query.vector.0.len() / VECTOR_BYTES_PER_UNIT;
        self.free_units.update(|spent| spent + count * units);
    }

    /// Returns false if FILTER-EF allows less work than a scan takes.
    fn may_scan(&self, set: &VectorSet) -> bool {
        set.len() / ELEMENTS_PER_STEP <= self.query.allowed_steps()
    }

    /// Enters the graph, unless a scan is required or cheaper.
    fn begin(&self, set: &VectorSet) -> Stage {
        let ef = self.query.ef();
        if self.query.is_exact || (self.may_scan(set) && set.len() / ELEMENTS_PER_STEP <= ef) {
            return Stage::Scanning(0);
        }

        let search = GraphSearch::new(set.graph().links(), self, ef, None);
        Stage::Searching { search: Box::new(search), steps: 0 }
    }

    /// Takes one step in the graph. Returns the next stage if that was the last one.
    fn step(&self, set: &VectorSet, search: &mut GraphSearch, steps: &mut usize) -> Option<Stage> {
        let may_scan = self.may_scan(set);
        if may_scan && self.is_filter_rare(set) {
            return Some(Stage::Scanning(0));
        }

        let steps_max = self.query.allowed_steps().min(set.len() / ELEMENTS_PER_STEP);
        let may_continue = *steps < steps_max;
        *steps += 1;
        if may_continue && search.step(set.graph().links(), self).is_some() {
            return None;
        }

        // An unfinished or short result is replaced by a scan, unless FILTER-EF rules that out.
        let (nodes, _) = search.take_results(self.query.count);
        let is_complete = may_continue && nodes.len() == self.query.count;
        Some(if is_complete || !may_scan { Stage::Ranking(nodes) } else { Stage::Scanning(0) })
    }

    /// Returns true if, at the rate seen so far, finding `ef` matches in the graph would cost more
    /// than a scan.
    fn is_filter_rare(&self, set: &VectorSet) -> bool {
        let tested = self.counts.tested.get();
        let passed = self.counts.passed.get();
        let expected_visits = self.query.ef().saturating_mul(tested) / passed.max(1);
        tested >= set.len() / TRIAL_DIVISOR
            && passed < self.query.ef()
            && expected_visits > set.len() / SCANS_PER_VISIT
    }

    /// Adds a match to `best` if it is among the `count` nearest so far.
    fn rank(&self, set: &VectorSet, node: NodeId, best: &mut BinaryHeap<(u64, Box<[u8]>, NodeId)>) {
        self.count_distances(1);
        let element = self.elements.at(node);
        let distance = set.settings().format.distance(self.query.vector, element.vector).to_bits();

        if best.len() < self.query.count {
            best.push((distance, element.name.into(), node));
        } else if let Some(mut worst) = best.peek_mut()
            && (distance, element.name) < (worst.0, &worst.1[..])
        {
            *worst = (distance, element.name.into(), node);
        }
    }
}

impl SearchTarget for Candidates<'_, '_> {
    fn measure(&self, nodes: &[NodeId], distances: &mut Vec<f64>) {
        self.count_distances(nodes.len());
        self.elements.measure_from(self.query.vector, nodes, distances);
    }

    fn accepts(&self, node: NodeId) -> bool {
        let Some(filter) = &self.query.filter else { return true };
        let attributes = self.elements.at(node).attributes;
        let passes = filter.matches(attributes, &mut self.budget.borrow_mut()) == Ok(true);

        self.free_units.update(|spent| spent + ELEMENT_UNITS);
        self.counts.tested.update(|tested| tested + 1);
        self.counts.passed.update(|passed| passed + usize::from(passes));
        passes
    }
}
