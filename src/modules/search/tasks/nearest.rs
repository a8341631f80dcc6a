//! Finds the `k` nearest matches of a KNN query.
//!
//! Computing the set of documents that pass a filter takes time in proportion to its size, which
//! for a wide filter is far more than the search of the HNSW graph. So we first test a small sample
//! of the documents. If enough of them pass, we search the graph and test only the documents that
//! the search reaches. The filter is *planned*, that is, evaluated on the inverted index, only if
//! it is narrow, or if the search finds too few matches near the query vector.
//!
//! The work can take many steps, and documents can change in between. Every changed document is
//! verified and ranked again. If that leaves too few hits, another *round* collects more of them.

use base::rng::Rng;
use roaring::bitmap::IntoIter;

use super::IndexView;
use super::best::{Hit, Rank, TieBreaker, TopHits};
use super::selection::{Selection, VectorTarget};
use crate::matcher::Candidates;
use crate::query::{HybridPolicy, Knn, QueryNode};
use crate::value::Value;
use crate::vectors::{SearchProgress, VectorIndex, VectorSearch};
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// A filter is wide if this many documents pass it within the first [`FIRST_SAMPLES_MAX`].
const WIDE_SAMPLES_MIN: u32 = 3;
const FIRST_SAMPLES_MAX: u32 = 32;
/// The first estimate is rough. A search that meets many rejected documents depends on it to give
/// up in time, so it draws another sample after this many of them.
const REJECTIONS_PER_SAMPLE: u32 = 8;
/// The cost of choosing a document, or of looking it up in a set.
const PICK_UNITS: usize = 4;
/// The cost of adding a hit to the top hits.
const OFFER_UNITS: usize = 20;

enum Stage {
    /// Choosing how to begin a round.
    Starting,
    /// Estimating which share of the documents passes the filter.
    Sampling,
    /// Computing the candidates of the filter from the inverted index.
    Planning,
    SearchingGraph(Box<VectorSearch>),
    /// Ranking these candidates, and then the documents that have changed.
    Ranking(IntoIter),
}

/// A resumable KNN search. Every call must get the same selection and the same top hits.
pub struct NearestSearch {
    stage: Stage,
    /// A superset of the matches that have a vector, if the filter has been planned.
    planned: Option<Candidates>,
    sample: Sample,
    /// True once a search of the graph has cost more than a scan would have.
    has_given_up: bool,
    /// The candidates from the graph that have neither changed nor failed the filter. `None` if
    /// this round scans all matches.
    from_graph: Option<DocSet>,
    /// True if the top hits have been full in this round, so that a match may have been dropped.
    was_full: bool,
    /// The documents that have changed and still need to be ranked again.
    changed: DocSet,
}

impl NearestSearch {
    pub fn new() -> NearestSearch {
        NearestSearch {
            stage: Stage::Starting,
            planned: None,
            sample: Sample::new(),
            has_given_up: false,
            from_graph: None,
            was_full: false,
            changed: DocSet::new(),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        let planned = self.planned.iter().map(|planned| &planned.docs);
        // The queue of candidates is a copy of one of these sets.
        planned.chain(&self.from_graph).map(|docs| 2 * docs.serialized_size()).sum()
    }

    /// Continues the work, and returns true when `best` begins with the `k` nearest matches, or has
    /// all matches. If more documents change after that, another call brings it up to date.
    pub fn advance(
        &mut self,
        selection: &mut Selection,
        best: &mut TopHits,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) -> bool {
        let k = knn(selection).k;
        if k == 0 {
            return true;
        }
        self.changed |= view.changed;

        loop {
            match &self.stage {
                Stage::Ranking(queue) if queue.len() == 0 && self.changed.is_empty() => {
                    if self.is_complete(best, k) {
                        return true;
                    }
                    // The spare capacity makes yet another round less likely.
                    best.widen();
                    self.was_full = false;
                    self.stage = Stage::Starting;
                }
                _ if budget.is_spent() => return false,
                Stage::Starting => self.start(selection, best, view),
                Stage::Sampling => self.sample_filter(selection, best, view, budget),
                Stage::Planning => self.plan(selection, view, budget),
                Stage::SearchingGraph(_) => self.search_graph(selection, view, budget),
                Stage::Ranking(_) => self.rank_some(selection, best, view, budget),
            }
        }
    }

    fn is_complete(&self, best: &TopHits, k: usize) -> bool {
        let has_enough = best.iter().len() >= k;
        match &self.from_graph {
            // A changed document may be anywhere, so it cannot stand in for a lost candidate.
            Some(candidates) => has_enough && candidates.len() >= k as u64,
            None => has_enough || !self.was_full,
        }
    }

    fn start(&mut self, selection: &Selection, best: &TopHits, view: IndexView<'_>) {
        let may_search = knn(selection).policy != Some(HybridPolicy::Exact)
            && vectors(selection, view).has_graph()
            && !self.has_given_up;
        let is_share_known = match &self.planned {
            Some(planned) => planned.is_exact,
            None => is_unfiltered(selection, view),
        };

        // INKEYS lists its documents, so planning it costs no more than parsing it did.
        if !may_search || (selection.keys.is_some() && self.planned.is_none()) {
            self.fall_back();
        } else if is_share_known {
            self.begin_search(selection, best, view);
        } else {
            self.stage = Stage::Sampling;
        }
    }

    /// Plans the filter, or scans its candidates if it has been planned already.
    fn fall_back(&mut self) {
        self.from_graph = None;
        self.stage = match &self.planned {
            Some(planned) => Stage::Ranking(planned.docs.clone().into_iter()),
            None => Stage::Planning,
        };
    }

    fn plan(&mut self, selection: &mut Selection, view: IndexView<'_>, budget: &mut WorkBudget) {
        let Some(mut planned) = selection.plan(view, budget) else { return };
        planned.docs &= vectors(selection, view).docs();

        self.planned = Some(planned);
        self.sample = Sample::new();
        self.stage = Stage::Starting;
    }

    fn sample_filter(
        &mut self,
        selection: &mut Selection,
        best: &TopHits,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) {
        if self.sample.passed >= WIDE_SAMPLES_MIN {
            self.begin_search(selection, best, view);
        } else if self.sample.tested >= FIRST_SAMPLES_MAX {
            self.fall_back();
        } else {
            self.draw_sample(selection, view, budget);
        }
    }

    fn draw_sample(
        &mut self,
        selection: &mut Selection,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) {
        let population = match &self.planned {
            Some(planned) => &planned.docs,
            None => vectors(selection, view).docs(),
        };
        let picked = self.sample.pick(population);

        let passes = picked.is_some_and(|id| self.passes(selection, view, id, budget));
        self.sample.tested += 1;
        self.sample.passed += u32::from(passes);
    }

    /// Tests the filter on one document. The answer may be wrong for one that has changed.
    fn passes(
        &self,
        selection: &mut Selection,
        view: IndexView<'_>,
        id: DocId,
        budget: &mut WorkBudget,
    ) -> bool {
        budget.spend(PICK_UNITS);
        match &self.planned {
            Some(planned) if !planned.docs.contains(id) => false,
            Some(planned) if planned.is_exact => true,
            _ => selection.matches(view, id, budget),
        }
    }

    /// Estimates the share of the documents with a vector that pass the filter.
    fn selectivity(&self, vectors: &VectorIndex) -> f64 {
        let Some(planned) = &self.planned else { return self.sample.share() };
        let share = planned.docs.len() as f64 / vectors.docs().len().max(1) as f64;
        share.min(1.0) * self.sample.share()
    }

    fn begin_search(&mut self, selection: &Selection, best: &TopHits, view: IndexView<'_>) {
        let vectors = vectors(selection, view);
        let mut search = VectorSearch::nearest(vectors, best.capacity(), knn(selection).ef_runtime);
        if !is_unfiltered(selection, view) {
            search.set_selectivity(self.selectivity(vectors));
        }
        self.stage = Stage::SearchingGraph(Box::new(search));
    }

    fn search_graph(
        &mut self,
        selection: &mut Selection,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) {
        let vectors = vectors(selection, view);
        match self.graph_search().advance(vectors, &target(selection).query_vector, budget) {
            SearchProgress::Paused => {}
            SearchProgress::Test(id) => self.test_for_search(selection, view, id, budget),
            SearchProgress::Found(candidates) => {
                self.stage = Stage::Ranking(candidates.clone().into_iter());
                self.from_graph = Some(candidates);
            }
            SearchProgress::Scan => {
                // With a planned filter, the search would take the same path again.
                self.has_given_up |= self.graph_search().has_begun();
                self.fall_back();
            }
        }
    }

    fn test_for_search(
        &mut self,
        selection: &mut Selection,
        view: IndexView<'_>,
        id: DocId,
        budget: &mut WorkBudget,
    ) {
        let passes = self.passes(selection, view, id, budget);
        self.graph_search().answer(id, passes);
        if passes || self.planned.as_ref().is_some_and(|planned| planned.is_exact) {
            return;
        }

        self.sample.rejections += 1;
        if self.sample.rejections == REJECTIONS_PER_SAMPLE {
            self.sample.rejections = 0;
            self.draw_sample(selection, view, budget);
            let selectivity = self.selectivity(vectors(selection, view));
            self.graph_search().set_selectivity(selectivity);
        }
    }

    fn graph_search(&mut self) -> &mut VectorSearch {
        let Stage::SearchingGraph(search) = &mut self.stage else {
            unreachable!("the search is used only in its stage")
        };
        search
    }

    /// Ranks candidates, and then changed documents, until the budget is spent.
    fn rank_some(
        &mut self,
        selection: &mut Selection,
        best: &mut TopHits,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) {
        while !budget.is_spent()
            && let Stage::Ranking(queue) = &mut self.stage
            && let Some(id) = queue.next().or_else(|| self.take_changed(best))
        {
            budget.begin_item(0);
            budget.spend(PICK_UNITS);
            let may_match = offer(selection, best, view, id, budget);
            self.was_full |= best.iter().len() == best.capacity();

            if !may_match && let Some(candidates) = &mut self.from_graph {
                candidates.remove(id);
            }
        }
    }

    /// Takes one changed document, discards its old rank and makes it a candidate again.
    fn take_changed(&mut self, best: &mut TopHits) -> Option<DocId> {
        let id = self.changed.max()?;
        self.changed.remove(id);
        best.remove(id);

        if let Some(candidates) = &mut self.from_graph {
            candidates.remove(id);
        }
        if let Some(planned) = &mut self.planned {
            planned.docs.insert(id);
            planned.is_exact = false;
        }
        Some(id)
    }
}

/// Offers a document to `best` if it matches. Returns false if it is known not to match.
fn offer(
    selection: &mut Selection,
    best: &mut TopHits,
    view: IndexView<'_>,
    id: DocId,
    budget: &mut WorkBudget,
) -> bool {
    // The exact distance requires reading the key, so first try to reject the document by a lower
    // bound. In a scan, this also saves most tests of the filter.
    let Some(bound) = target(selection).lower_bound(view, id, budget) else { return false };
    if best.excludes(&Value::Number(bound)) {
        return true;
    }

    let Some(score) = selection.match_and_score(view, id, budget) else { return false };
    let value = target(selection).distance(view, id, budget);
    if !best.excludes(&value) {
        budget.spend(OFFER_UNITS);
        let tie = if view.is_sharded() {
            TieBreaker::Key(view.key(id).into())
        } else {
            TieBreaker::DocId(id)
        };
        best.offer(Rank { value, is_descending: false, tie }, Hit { id, score });
    }
    true
}

fn knn(selection: &Selection) -> &Knn {
    selection.query().knn.as_ref().expect("the query has a KNN clause")
}

fn target(selection: &Selection) -> &VectorTarget {
    &selection.targets[selection.knn().expect("the query has a KNN clause")]
}

fn vectors<'a>(selection: &Selection, view: IndexView<'a>) -> &'a VectorIndex {
    view.index.vectors.of(knn(selection).field)
}

fn is_unfiltered(selection: &Selection, view: IndexView<'_>) -> bool {
    matches!(selection.query().root, QueryNode::All)
        && selection.keys.is_none()
        && view.index.hidden().is_empty()
}

/// The outcome of testing the filter on randomly chosen documents.
struct Sample {
    /// The seed is fixed, so that a repeated query takes the same path and gets the same result.
    rng: Rng,
    tested: u32,
    passed: u32,
    /// The number of documents that the graph search has rejected since the last sample.
    rejections: u32,
}

impl Sample {
    fn new() -> Sample {
        Sample { rng: Rng::seeded(0), tested: 0, passed: 0, rejections: 0 }
    }

    /// Chooses each of `docs` with the same probability.
    fn pick(&mut self, docs: &DocSet) -> Option<DocId> {
        // IDs are usually dense, and a lookup is much cheaper than counting to the nth member.
        let guess = self.rng.below(u64::from(docs.max()?) + 1) as DocId;
        if docs.contains(guess) {
            return Some(guess);
        }
        docs.select(self.rng.below(docs.len()) as u32)
    }

    /// Returns the share of the tested documents that have passed, or 1 if none were tested.
    fn share(&self) -> f64 {
        if self.tested == 0 { 1.0 } else { f64::from(self.passed) / f64::from(self.tested) }
    }
}
