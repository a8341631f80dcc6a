//! Counts the matches of a query and finds the top ones.
//!
//! The work can take many steps, and documents can change in between. Every changed document is
//! verified and ranked again, so the result is exact as of the last step.
//!
//! The inverted index first yields *candidates*, a superset of the matches. Each is then *verified*
//! against the document, and offered to [`TopHits`]. [`Stage`] lists these phases.

use base::budget::OverBudget;
use roaring::bitmap::IntoIter;

use super::IndexView;
use super::best::{Hit, Rank, TieBreaker, TopHits};
use super::nearest::NearestSearch;
use super::selection::{LOOKUP_UNITS, Selection};
use crate::index::{IndexLayout, Property, ValueForm};
use crate::query::Scorer;
use crate::schema::text::fold;
use crate::schema::{Field, FieldFlags, FieldType};
use crate::value::Value;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// The maximum number of keys that [`Ranking::first_matches`] visits before it gives up.
const FIRST_KEYS_MAX: usize = 10_000;

/// What results are sorted by.
#[derive(Clone)]
pub enum SortKey {
    /// The score, negated so that ascending order puts the best result first.
    Score,
    /// A position in [`Selection::targets`].
    Distance(usize),
    /// The position of an indexed NUMERIC field.
    Number(usize),
    Property {
        property: Property,
        ignores_case: bool,
    },
}

impl SortKey {
    /// Resolves the name of a vector distance in the query, or of a field in the schema.
    pub fn named(
        name: &[u8],
        selection: &Selection,
        layout: &IndexLayout,
        budget: &mut WorkBudget,
    ) -> Result<Option<SortKey>, OverBudget> {
        budget.try_spend(selection.targets.len())?;
        if let Some(nth) = selection.target_named(name) {
            return Ok(Some(SortKey::Distance(nth)));
        }

        let Some(at) = layout.definition.field_named(name) else { return Ok(None) };
        let Field { kind, flags, .. } = &layout.definition.fields[at];
        if *kind == FieldType::Numeric && !flags.contains(FieldFlags::NOINDEX) {
            return Ok(Some(SortKey::Number(at)));
        }

        let ignores_case = flags.contains(FieldFlags::SORTABLE)
            && !flags.intersects(FieldFlags::UNF | FieldFlags::CASESENSITIVE);
        Ok(Some(SortKey::Property {
            property: layout.property(name, &mut budget.limit)?,
            ignores_case,
        }))
    }
}

#[derive(Clone)]
pub struct SortOrder {
    pub key: SortKey,
    pub is_descending: bool,
}

impl SortOrder {
    pub fn ascending(key: SortKey) -> SortOrder {
        SortOrder { key, is_descending: false }
    }

    /// Returns the value by which a hit is sorted. It is void if the budget is exceeded.
    pub fn value(
        &self,
        selection: &Selection,
        view: IndexView,
        hit: Hit,
        budget: &mut WorkBudget,
    ) -> Value {
        match &self.key {
            SortKey::Score => Value::Number(-hit.score),
            SortKey::Distance(nth) => selection.targets[*nth].distance(view, hit.id, budget),
            SortKey::Number(field) => {
                view.index.postings.number(*field, hit.id).map_or(Value::Missing, Value::Number)
            }
            SortKey::Property { property, ignores_case } => {
                budget.spend(LOOKUP_UNITS);
                let source = view.source(hit.id, budget);
                match source.load(property, ValueForm::Typed, &mut budget.limit).unwrap_or_default()
                {
                    Value::Text(text) if *ignores_case => Value::Text(fold(&text).into()),
                    value => value,
                }
            }
        }
    }

    pub fn rank(&self, value: Value, tie: TieBreaker) -> Rank {
        Rank { value, is_descending: self.is_descending, tie }
    }
}

enum Stage {
    /// Computing the candidates from the inverted index.
    Planning,
    /// Ranking these candidates, and then the documents that have changed.
    Visiting(IntoIter),
}

/// A resumable top-k search. Call [`Self::advance`] until it returns true, then read
/// [`Self::hits`].
pub struct Ranking {
    pub selection: Selection,
    pub order: SortOrder,
    /// The number of top hits that the caller needs.
    wanted: usize,
    /// Does all the work of a KNN query, which uses only `best` and `top_score` of what follows.
    nearest: Option<Box<NearestSearch>>,
    stage: Stage,
    /// The verified matches, plus the candidates that have not been verified yet.
    matches: DocSet,
    /// True if `matches` is known to have no false positives.
    is_exact: bool,
    /// The documents that have changed and still need to be ranked again.
    changed: DocSet,
    best: TopHits,
    /// The highest score seen so far, by which BM25STD.NORM divides.
    top_score: f64,
}

impl Ranking {
    /// Prepares to find the first `wanted` matches in the given order. A KNN query ignores both,
    /// and finds its `k` nearest matches instead.
    pub fn new(selection: Selection, order: SortOrder, wanted: usize) -> Ranking {
        let order =
            selection.knn().map_or(order, |nth| SortOrder::ascending(SortKey::Distance(nth)));
        let wanted = selection.query().knn.as_ref().map_or(wanted, |knn| knn.k);
        Ranking {
            nearest: selection.knn().map(|_| Box::new(NearestSearch::new())),
            selection,
            order,
            wanted,
            stage: Stage::Planning,
            matches: DocSet::new(),
            is_exact: false,
            changed: DocSet::new(),
            best: TopHits::new(wanted),
            top_score: 0.0,
        }
    }

    pub fn wanted(&self) -> usize {
        self.wanted
    }

    pub fn heap_bytes(&self) -> usize {
        let nearest = self.nearest.as_ref().map_or(0, |nearest| nearest.heap_bytes());
        self.best.heap_bytes() + nearest + 2 * self.matches.serialized_size()
    }

    /// Returns the number of matches. For KNN, this is the number of hits.
    pub fn count(&self) -> usize {
        if self.nearest.is_some() { self.hits().len() } else { self.matches.len() as usize }
    }

    pub fn hits(&self) -> impl ExactSizeIterator<Item = (&Rank, &Hit)> {
        self.best.iter().take(self.wanted)
    }

    /// Returns `None` unless the document is among the top hits.
    pub fn hit(&self, id: DocId) -> Option<(&Rank, Hit)> {
        self.best.get(id)
    }

    /// Converts a raw score to the one that the client sees, which BM25STD.NORM scales to at most
    /// 1.
    pub fn shown_score(&self, score: f64) -> f64 {
        let is_relative = self.selection.query().scorer == Scorer::Bm25StdNorm;
        let top_score = self.selection.matcher.top_score().unwrap_or(self.top_score);
        // A document may have exceeded the top score since that was determined.
        if is_relative && top_score > 0.0 { (score / top_score).min(1.0) } else { score }
    }

    /// Continues the work, and returns true when the result is complete. If more documents change
    /// after that, another call brings the result up to date.
    pub fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> bool {
        if let Some(nearest) = &mut self.nearest {
            let is_complete = nearest.advance(&mut self.selection, &mut self.best, view, budget);
            if is_complete && self.selection.query().scorer == Scorer::Bm25StdNorm {
                self.top_score = self.hits().map(|(_, hit)| hit.score).fold(0.0, f64::max);
            }
            return is_complete;
        }

        self.changed |= view.changed;
        self.is_exact &= self.changed.is_empty();

        loop {
            match &mut self.stage {
                Stage::Visiting(queue) if queue.len() == 0 && self.changed.is_empty() => {
                    if self.best.iter().len() >= self.wanted.min(self.count()) {
                        return true;
                    }
                    // So many top hits have changed that too few are left. Rank all matches again,
                    // with spare capacity to make a repetition less likely.
                    self.best.widen();
                    self.stage = self.begin_ranking(view);
                }
                _ if budget.is_spent() => return false,
                Stage::Planning => self.plan(view, budget),
                Stage::Visiting(_) => self.visit_some(view, budget),
            }
        }
    }

    fn plan(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) {
        let Some(candidates) = self.selection.plan(view, budget) else { return };
        self.matches = candidates.docs;
        self.is_exact = candidates.is_exact && self.changed.is_empty();
        self.stage = self.begin_ranking(view);
    }

    /// Returns the stage that visits the documents to rank.
    fn begin_ranking(&self, view: IndexView<'_>) -> Stage {
        let candidates = self.first_matches(view).unwrap_or_else(|| self.matches.clone());
        Stage::Visiting(candidates.into_iter())
    }

    /// A shortcut for queries in which all matches have the same score, so that only the
    /// tie-breaker determines the order. Returns just enough matches to fill `best` and set its
    /// cutoff, or `None` if the shortcut does not apply.
    fn first_matches(&self, view: IndexView<'_>) -> Option<DocSet> {
        let all_tied =
            matches!(self.order.key, SortKey::Score) && self.selection.common_score(view).is_some();
        let count = self.best.capacity().saturating_add(1);
        if !self.is_exact || !all_tied || count > FIRST_KEYS_MAX {
            return None;
        }
        if !view.is_sharded() {
            return Some(self.matches.iter().take(count).collect());
        }

        // In a sharded database, ties are broken by key instead of by document ID.
        let ids = view.index.documents.in_order_of_keys().take(FIRST_KEYS_MAX.min(self.count()));
        let first: DocSet = ids.filter(|&id| self.matches.contains(id)).take(count).collect();
        if first.len() == count as u64 { Some(first) } else { None }
    }

    /// Verifies and ranks candidates, and then changed documents, until the budget is spent.
    fn visit_some(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) {
        let known_score = if self.is_exact { self.selection.common_score(view) } else { None };
        while !budget.is_spent()
            && let Stage::Visiting(queue) = &mut self.stage
            && let Some(id) = queue.next().or_else(|| self.take_changed())
        {
            budget.begin_item(0);
            budget.spend(4);
            if let Some(score) = known_score.or_else(|| self.match_and_score(view, id, budget)) {
                self.top_score = self.top_score.max(score);
                self.offer(view, Hit { id, score }, budget);
            }
        }
    }

    /// Takes one changed document, discards its old rank and makes it a candidate again.
    fn take_changed(&mut self) -> Option<DocId> {
        let id = self.changed.max()?;
        self.changed.remove(id);
        self.best.remove(id);
        self.matches.insert(id);
        Some(id)
    }

    /// Returns the score of a candidate, or removes it from `matches` if it does not match.
    fn match_and_score(
        &mut self,
        view: IndexView<'_>,
        id: DocId,
        budget: &mut WorkBudget,
    ) -> Option<f64> {
        let score = self.selection.match_and_score(view, id, budget);
        if score.is_none() {
            budget.spend(10);
            self.matches.remove(id);
        }
        score
    }

    fn offer(&mut self, view: IndexView<'_>, hit: Hit, budget: &mut WorkBudget) {
        let value = self.order.value(&self.selection, view, hit, budget);
        if !self.best.excludes(&value) {
            budget.spend(20);
            let tie = if view.is_sharded() {
                TieBreaker::Key(view.key(hit.id).clone())
            } else {
                TieBreaker::DocId(hit.id)
            };
            self.best.offer(self.order.rank(value, tie), hit);
        }
    }
}
