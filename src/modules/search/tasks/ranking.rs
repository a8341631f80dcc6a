//! Counts the matches of a query, and finds the best ones. The work may take many steps, while
//! documents change. Each changed document is judged again, so the result is exact at the moment
//! of the last step.

use roaring::bitmap::IntoIter;

use super::View;
use super::best::{Best, Hit, Rank, Tie};
use super::selection::{LOOKUP_UNITS, Selection};
use crate::index::{Form, Layout, Loader, Property};
use crate::query::{Policy, Scorer};
use crate::schema::text::fold;
use crate::schema::{Field, FieldFlags, Kind};
use crate::value::Value;
use crate::vectors::Walk;
use crate::work::Allowance;
use crate::{DocId, DocSet};

/// The most keys that a search for the first matches in the order of keys visits.
const FIRST_KEYS_MAX: usize = 10_000;

/// What results are sorted by.
#[derive(Clone)]
pub enum SortKey {
    /// The negative score, so that the ascending order has the best result first.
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
    /// Finds a distance of the query, or a field of the schema.
    pub fn named(name: &[u8], selection: &Selection, layout: &Layout) -> Option<SortKey> {
        if let Some(nth) = selection.target_named(name) {
            return Some(SortKey::Distance(nth));
        }
        let at = layout.definition.field_named(name)?;
        let Field { kind, flags, .. } = &layout.definition.fields[at];
        if *kind == Kind::Numeric && !flags.contains(FieldFlags::NOINDEX) {
            return Some(SortKey::Number(at));
        }
        let ignores_case = flags.contains(FieldFlags::SORTABLE)
            && !flags.intersects(FieldFlags::UNF | FieldFlags::CASESENSITIVE);
        Some(SortKey::Property { property: layout.property(name), ignores_case })
    }
}

#[derive(Clone)]
pub struct Order {
    pub key: SortKey,
    pub is_descending: bool,
}

impl Order {
    pub fn ascending(key: SortKey) -> Order {
        Order { key, is_descending: false }
    }

    pub fn value(&self, of: &Selection, view: View, hit: Hit, allowance: &mut Allowance) -> Value {
        match &self.key {
            SortKey::Score => Value::Number(-hit.score),
            SortKey::Distance(nth) => of.targets[*nth].distance(view, hit.id, allowance),
            SortKey::Number(field) => {
                view.index.postings.number(*field, hit.id).map_or(Value::Missing, Value::Number)
            }
            SortKey::Property { property, ignores_case } => {
                allowance.spend(LOOKUP_UNITS);
                let source = view.source(hit.id);
                // The index has accepted this value, so the limits of a row do not apply.
                let charged = Loader::new(source).load(property, Form::Typed, allowance);
                let value = charged.unwrap_or_else(|_| source.load(property, Form::Typed));
                match value {
                    Value::Text(text) if *ignores_case => Value::Text(fold(&text).into()),
                    value => value,
                }
            }
        }
    }

    pub fn rank(&self, value: Value, tie: Tie) -> Rank {
        Rank { value, is_descending: self.is_descending, tie }
    }
}

enum Stage {
    Plans,
    /// KNN: judges these candidates, so that the walk gets an exact filter.
    Filters(IntoIter),
    Walks(Box<Walk>),
    /// Visits these candidates, and then the changed documents.
    Visits(IntoIter),
}

pub struct Ranking {
    pub selection: Selection,
    pub order: Order,
    wanted: usize,
    stage: Stage,
    /// The matches, and the candidates that are not judged yet.
    matches: DocSet,
    /// Whether all candidates are known to match.
    is_exact: bool,
    changed: DocSet,
    best: Best,
    top_score: f64,
}

impl Ranking {
    /// Finds the first `wanted` matches in an order. KNN has its own order and number.
    pub fn new(selection: Selection, order: Order, wanted: usize) -> Ranking {
        let order = selection.knn().map_or(order, |nth| Order::ascending(SortKey::Distance(nth)));
        let wanted = selection.query().knn.as_ref().map_or(wanted, |knn| knn.k);
        let (matches, is_exact, changed, top_score) = Default::default();
        let (stage, best) = (Stage::Plans, Best::new(wanted));
        Ranking { selection, order, wanted, stage, matches, is_exact, changed, best, top_score }
    }

    pub fn wanted(&self) -> usize {
        self.wanted
    }

    pub fn heap_bytes(&self) -> usize {
        self.best.heap_bytes() + 2 * self.matches.serialized_size()
    }

    /// The number of matches, without regard to the `k` of KNN.
    pub fn count(&self) -> usize {
        self.matches.len() as usize
    }

    pub fn hits(&self) -> impl ExactSizeIterator<Item = (&Rank, &Hit)> {
        self.best.iter().take(self.wanted)
    }

    /// Returns `None` unless the document is among the best.
    pub fn hit(&self, id: DocId) -> Option<(&Rank, Hit)> {
        self.best.get(id)
    }

    /// The score as a client sees it.
    pub fn shown_score(&self, score: f64) -> f64 {
        let is_relative = self.selection.query().scorer == Scorer::Bm25StdNorm;
        if is_relative && self.top_score > 0.0 { score / self.top_score } else { score }
    }

    /// Returns whether the result is complete. After further changes, it can be completed again.
    pub fn advance(&mut self, view: View<'_>, allowance: &mut Allowance) -> bool {
        self.changed |= view.changed;
        self.is_exact &= self.changed.is_empty();
        loop {
            match &mut self.stage {
                Stage::Visits(queue) if queue.len() == 0 && self.changed.is_empty() => {
                    if self.best.iter().len() >= self.wanted.min(self.count()) {
                        return true;
                    }
                    // Changes have taken too many of the best.
                    self.best.widen();
                    self.stage = self.begin_ranking(view);
                }
                _ if allowance.is_spent() => return false,
                Stage::Plans => self.plan(view, allowance),
                Stage::Filters(queue) => match queue.next() {
                    Some(id) => _ = self.judge(view, id, allowance),
                    None => {
                        self.is_exact = self.changed.is_empty();
                        self.stage = self.begin_ranking(view);
                    }
                },
                Stage::Walks(_) => self.walk(view, allowance),
                Stage::Visits(_) => self.visit_some(view, allowance),
            }
        }
    }

    fn plan(&mut self, view: View<'_>, allowance: &mut Allowance) {
        let Some(candidates) = self.selection.plan(view, allowance) else { return };
        self.matches = candidates.docs;
        self.is_exact = candidates.is_exact && self.changed.is_empty();
        let Some(knn) = &self.selection.query().knn else {
            return self.stage = self.begin_ranking(view);
        };
        self.matches &= view.index.vectors.of(knn.field).docs();
        let unjudged = if candidates.is_exact { DocSet::new() } else { self.matches.clone() };
        self.stage = Stage::Filters(unjudged.into_iter());
    }

    fn begin_ranking(&self, view: View<'_>) -> Stage {
        match &self.selection.query().knn {
            Some(knn) if knn.policy != Some(Policy::Exact) => {
                let vectors = view.index.vectors.of(knn.field);
                Stage::Walks(Walk::nearest(vectors, self.best.capacity(), knn.ef_runtime).into())
            }
            _ => Stage::Visits(
                self.first_matches(view).unwrap_or_else(|| self.matches.clone()).into_iter(),
            ),
        }
    }

    /// If only ties decide, returns the matches that fill `best` and give it its cutoff.
    fn first_matches(&self, view: View<'_>) -> Option<DocSet> {
        let is_level =
            matches!(self.order.key, SortKey::Score) && self.selection.common_score(view).is_some();
        let count = self.best.capacity().saturating_add(1);
        if !self.is_exact || !is_level || count > FIRST_KEYS_MAX {
            None
        } else if !view.is_sharded() {
            Some(self.matches.iter().take(count).collect())
        } else {
            let ids =
                view.index.documents.in_order_of_keys().take(FIRST_KEYS_MAX.min(self.count()));
            let first: DocSet = ids.filter(|&id| self.matches.contains(id)).take(count).collect();
            (first.len() == count as u64).then_some(first)
        }
    }

    fn walk(&mut self, view: View<'_>, allowance: &mut Allowance) {
        let (Stage::Walks(walk), Some(target)) = (&mut self.stage, self.selection.targets.last())
        else {
            unreachable!("only KNN walks")
        };
        let vectors = view.index.vectors.of(target.field);
        let filter =
            (self.matches.len() != vectors.docs().len() || !self.is_exact).then_some(&self.matches);
        if let Some(candidates) = walk.advance(vectors, &target.probe, filter, allowance) {
            self.stage = Stage::Visits(candidates.into_iter());
        }
    }

    fn visit_some(&mut self, view: View<'_>, allowance: &mut Allowance) {
        let known_score = if self.is_exact { self.selection.common_score(view) } else { None };
        while !allowance.is_spent()
            && let Stage::Visits(queue) = &mut self.stage
            && let Some(id) = queue.next().or_else(|| self.take_changed())
        {
            allowance.spend(4);
            if let Some(score) = known_score.or_else(|| self.judge(view, id, allowance)) {
                self.top_score = self.top_score.max(score);
                self.offer(view, Hit { id, score }, allowance);
            }
        }
    }

    /// Makes a candidate of a changed document.
    fn take_changed(&mut self) -> Option<DocId> {
        let id = self.changed.max()?;
        self.changed.remove(id);
        self.best.remove(id);
        self.matches.insert(id);
        Some(id)
    }

    fn judge(&mut self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> Option<f64> {
        let score = self.selection.judge(view, id, allowance);
        if score.is_none() {
            allowance.spend(10);
            self.matches.remove(id);
        }
        score
    }

    fn offer(&mut self, view: View<'_>, hit: Hit, allowance: &mut Allowance) {
        if let Some(nth) = self.selection.knn() {
            match self.selection.targets[nth].lower_bound(view, hit.id, allowance) {
                None => {
                    self.matches.remove(hit.id);
                    return;
                }
                Some(bound) if self.best.excludes(&Value::Number(bound)) => return,
                Some(_) => {}
            }
        }
        let value = self.order.value(&self.selection, view, hit, allowance);
        if !self.best.excludes(&value) {
            allowance.spend(20);
            let tie = if view.is_sharded() {
                Tie::Key(view.key(hit.id).clone())
            } else {
                Tie::Number(hit.id)
            };
            self.best.offer(self.order.rank(value, tie), hit);
        }
    }
}
