//! Counts the matches of a query and finds the top ones.
//!
//! The work can take many steps, and documents can change in between. Every changed document is
//! verified and ranked again, so the result is exact as of the last step.
//!
//! The inverted index first yields the matches, which are then offered to [`TopHits`]. Where
//! possible, that reads no forward records: the matches are scored in batches from the postings, or
//! only the first ones in the order of a field are visited. The other documents are *verified* one
//! by one. These are the changed ones, and all *candidates* of a query that the inverted index can
//! only narrow down to a superset of its matches.

use base::budget::OverBudget;

use super::IndexView;
use super::best::{Hit, Rank, TieBreaker, TopHits};
use super::doc_queue::DocQueue;
use super::nearest::NearestSearch;
use super::selection::{LOOKUP_UNITS, Selection};
use super::sorted_walk::{SortedWalk, WalkOutcome};
use crate::index::{IndexLayout, Property, ValueForm};
use crate::matcher::BATCH_SPAN;
use crate::query::Scorer;
use crate::schema::text::fold;
use crate::schema::{Field, FieldFlags, FieldType};
use crate::value::Value;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// The maximum number of keys that [`Ranking::first_matches`] visits before it gives up.
const FIRST_KEYS_MAX: usize = 10_000;
/// The cost of copying a text from a column, and of adding a hit to the top hits.
const COLUMN_UNITS: usize = 6;
const OFFER_UNITS: usize = 20;

/// What results are sorted by.
#[derive(Clone)]
pub enum SortKey {
    /// The score, negated so that ascending order puts the best result first.
    Score,
    /// A position in [`Selection::targets`].
    Distance(usize),
    /// The position of an indexed NUMERIC field.
    Number(usize),
    /// Any other field. Its value comes from its column if possible, and otherwise from the key.
    Field { position: usize, property: Property, ignores_case: bool },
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
        Ok(Some(SortKey::Field {
            position: at,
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
            SortKey::Field { position, property, ignores_case } => {
                if let Some(value) = view.index.postings.field(*position).read(hit.id) {
                    budget.spend(COLUMN_UNITS);
                    return value;
                }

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
    /// Walking the values of the sort field.
    Walking(Box<SortedWalk>),
    /// Ranking these candidates.
    Visiting(DocQueue),
    /// Only changed documents are left to rank.
    Finished,
}

impl Stage {
    fn visiting(candidates: DocSet) -> Stage {
        Stage::Visiting(DocQueue::new(candidates))
    }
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
    /// Documents that the stage has produced, and that are to be ranked one by one.
    pending: Vec<DocId>,
    /// The verified matches, plus the candidates that have not been verified yet.
    matches: DocSet,
    /// True if `matches` has no false positives, except among the documents in `changed`.
    is_exact: bool,
    /// The documents that have changed and still need to be ranked again.
    changed: DocSet,
    /// All documents that have changed since the query started. The plan says nothing about them.
    unplanned: DocSet,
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
            pending: Vec::new(),
            matches: DocSet::new(),
            is_exact: false,
            changed: DocSet::new(),
            unplanned: DocSet::new(),
            best: TopHits::new(wanted),
            top_score: 0.0,
        }
    }

    /// Changes the number of hits to find, in a ranking without KNN that has not run yet.
    pub fn set_wanted(&mut self, wanted: usize) {
        self.wanted = wanted;
        self.best = TopHits::new(wanted);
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
        self.unplanned |= view.changed;

        loop {
            let is_idle = self.pending.is_empty() && self.changed.is_empty();
            if is_idle && matches!(self.stage, Stage::Finished) {
                if self.best.iter().len() >= self.wanted.min(self.count()) {
                    return true;
                }
                // So many top hits have changed that too few are left. Rank all matches again,
                // with spare capacity to make a repetition less likely.
                self.best.widen();
                self.begin_ranking(view);
            }
            if budget.is_spent() {
                return false;
            }

            if let Some(id) = self.pending.pop() {
                self.rank(view, id, budget);
                continue;
            }
            match self.stage {
                Stage::Planning => self.plan(view, budget),
                Stage::Walking(_) => self.walk(view, budget),
                Stage::Visiting(_) => self.visit_batch(view, budget),
                Stage::Finished => self.take_changed(),
            }
        }
    }

    fn plan(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) {
        let Some(candidates) = self.selection.plan(view, budget) else { return };
        self.matches = candidates.docs;
        self.is_exact = candidates.is_exact;
        self.begin_ranking(view);
    }

    /// Chooses how to find the top hits among the candidates.
    fn begin_ranking(&mut self, view: IndexView<'_>) {
        self.stage = if let Some(first) = self.first_matches(view) {
            Stage::visiting(first)
        } else if let Some(walk) = self.sorted_walk(view) {
            Stage::Walking(Box::new(walk))
        } else {
            Stage::visiting(self.matches.clone())
        };
    }

    /// Returns true if every match must be scored, even one that is not among the top hits.
    fn needs_all_scores(&self) -> bool {
        matches!(self.order.key, SortKey::Score) || self.selection.matcher.needs_top_score()
    }

    fn sorted_walk(&self, view: IndexView<'_>) -> Option<SortedWalk> {
        let (SortKey::Number(position) | SortKey::Field { position, .. }) = self.order.key else {
            return None;
        };
        let postings = &view.index.postings;
        let field = postings.field(position);
        if !self.is_exact || self.needs_all_scores() || !field.has_column() {
            return None;
        }

        let wanted = self.best.capacity().saturating_add(1);
        let is_descending = self.order.is_descending;
        SortedWalk::new(
            (position, field),
            is_descending,
            wanted,
            self.matches.len(),
            postings.all().len(),
        )
    }

    fn walk(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) {
        let Stage::Walking(walk) = &mut self.stage else { unreachable!("the caller has checked") };
        let field = view.index.postings.field(walk.field);
        budget.begin_item(0);

        match walk.step(field, &self.matches, &self.best, budget) {
            WalkOutcome::Docs(docs) => self.pending.extend(docs.into_iter().rev()),
            // A NUMERIC field is sorted by its first number, which the walk always sees.
            WalkOutcome::Complete if matches!(self.order.key, SortKey::Number(_)) => {
                self.stage = Stage::Finished;
            }
            WalkOutcome::Complete => {
                self.stage = Stage::visiting(&self.matches & field.not_in_column());
            }
            WalkOutcome::GaveUp => self.stage = Stage::visiting(self.matches.clone()),
        }
    }

    /// A shortcut for queries in which all matches have the same score, so that only the
    /// tie-breaker determines the order. Returns just enough matches to fill `best` and set its
    /// cutoff, or `None` if the shortcut does not apply.
    fn first_matches(&self, view: IndexView<'_>) -> Option<DocSet> {
        let all_tied =
            matches!(self.order.key, SortKey::Score) && self.selection.common_score(view).is_some();
        let count = self.best.capacity().saturating_add(1);
        if !self.is_exact || !self.changed.is_empty() || !all_tied || count > FIRST_KEYS_MAX {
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

    /// Takes the next candidates, and either ranks them together or makes them pending.
    fn visit_batch(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) {
        let Stage::Visiting(queue) = &mut self.stage else {
            unreachable!("the caller has checked")
        };
        let is_scored = self.is_exact && matches!(self.order.key, SortKey::Score);
        let limits = self.selection.matcher.batch_limits();
        let next = queue.peek(BATCH_SPAN, limits.docs_max());
        let len =
            if is_scored { limits.fitting_docs(&view.index.postings, next) } else { next.len() };
        let mut batch = next[..len].to_vec();
        queue.consume(batch.len());
        if batch.is_empty() {
            self.stage = Stage::Finished;
            return;
        }
        budget.spend(1 + batch.len() / 2);

        if is_scored {
            if !self.unplanned.is_empty() {
                self.pending.extend(batch.extract_if(.., |id| self.unplanned.contains(*id)));
            }
            if let Some(scores) = self.selection.score_batch(view, &batch, budget) {
                self.offer_batch(view, &batch, &scores, budget);
                return;
            }
        }
        self.pending.extend(batch.into_iter().rev());
    }

    /// Offers documents that are ranked by their scores.
    fn offer_batch(
        &mut self,
        view: IndexView<'_>,
        docs: &[DocId],
        scores: &[f64],
        budget: &mut WorkBudget,
    ) {
        // Most documents that would enter the top hits would soon be displaced again. So first find
        // the score that a document needs to be among the best of this batch, or to set the cutoff.
        let mut score_min = match self.best.cutoff_value() {
            Some(Value::Number(negated_score)) => -negated_score,
            _ => f64::NEG_INFINITY,
        };
        let mut high: Vec<f64> =
            scores.iter().copied().filter(|&score| score >= score_min).collect();
        if high.len() > self.best.capacity() {
            score_min = *high.select_nth_unstable_by(self.best.capacity(), |a, b| b.total_cmp(a)).1;
        }

        for (&id, &score) in docs.iter().zip(scores) {
            if score >= score_min {
                self.top_score = self.top_score.max(score);
                self.offer(view, Hit { id, score }, Value::Number(-score), budget);
            }
        }
    }

    /// Takes one changed document, discards its old rank and makes it a candidate again.
    fn take_changed(&mut self) {
        let id = self.changed.max().expect("the ranking is not idle");
        self.changed.remove(id);
        self.best.remove(id);
        self.matches.insert(id);
        self.pending.push(id);
    }

    /// Ranks a single candidate, or removes it from `matches` if it does not match.
    fn rank(&mut self, view: IndexView<'_>, id: DocId, budget: &mut WorkBudget) {
        budget.begin_item(0);
        budget.spend(4);

        let is_known_match = self.is_exact && !self.unplanned.contains(id);
        let mut value = None;
        if is_known_match && !self.needs_all_scores() {
            let sort_value =
                self.order.value(&self.selection, view, Hit { id, score: 0.0 }, budget);
            if self.best.excludes(&sort_value) {
                return;
            }
            value = Some(sort_value);
        }

        let known_score = if is_known_match { self.selection.common_score(view) } else { None };
        let Some(score) = known_score.or_else(|| self.selection.match_and_score(view, id, budget))
        else {
            budget.spend(10);
            self.matches.remove(id);
            return;
        };

        self.top_score = self.top_score.max(score);
        let hit = Hit { id, score };
        let value = value.unwrap_or_else(|| self.order.value(&self.selection, view, hit, budget));
        self.offer(view, hit, value, budget);
    }

    fn offer(&mut self, view: IndexView<'_>, hit: Hit, value: Value, budget: &mut WorkBudget) {
        if self.best.excludes_from(&value, hit.id) {
            return;
        }

        budget.spend(OFFER_UNITS);
        let tie = if view.is_sharded() {
            TieBreaker::Key(view.key(hit.id).into())
        } else {
            TieBreaker::DocId(hit.id)
        };
        self.best.offer(self.order.rank(value, tie), hit);
    }
}
