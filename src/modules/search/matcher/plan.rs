//! Evaluates a query on the inverted index to find the documents that match it.
//!
//! The operands of an intersection are evaluated from the rarest to the most frequent, and each
//! only *within* the documents that are left. Its result may be wrong outside of them. That lets a
//! posting list seek past the blocks that have none of these documents, and lets a wide range or
//! pattern test them one by one instead of collecting all of its own. Word positions are only in
//! the forward index, so a phrase is tested like that too, on the documents that have all of its
//! words.
//!
//! Planning is resumable. A method returns `None` when the budget is spent, and its
//! [`PlanProgress`] records where to continue. Every call does some work before it checks the
//! budget, which guarantees progress. The index can change between calls, but the result only has
//! to be right for unchanged documents, and their terms keep their IDs.

use std::mem::take;
use std::ops::Range;

use super::doc_set_builder::DocSetBuilder;
use super::evaluator::Evaluator;
use super::forms::{Expansion, Form, PostingFilter};
use super::{Candidates, Matcher, TermScan, estimate, scan};
use crate::compact::{PREFETCHED_STRINGS, Pair};
use crate::postings::{Postings, TermDictionary};
use crate::query::{Circle, FieldFilter, FieldScope, Pattern, Proximity, QueryNode};
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// Testing a document against a pattern costs about as much as visiting this many terms in a scan,
/// for each [`WORDS_PER_VISIT_GROUP`] words that it has.
const VISITS_PER_DOC: u64 = 4;
const WORDS_PER_VISIT_GROUP: f64 = 8.0;
/// Reading a document's number from its column costs as much as collecting this many from a range.
const RANGE_ENTRIES_PER_LOOKUP: u64 = 6;
/// A posting list seeks only if it has this many postings for each document that is left. Otherwise
/// it would skip hardly any blocks.
const POSTINGS_PER_SEEK: u64 = 32;
/// The cost of looking up a term, and of seeking to a block.
const TERM_UNITS: usize = 15;
const BLOCK_UNITS: usize = 8;
/// The number of postings, or of entries of a range, that cost one unit.
const ENTRIES_PER_UNIT: usize = 2;
const DISTANCE_UNITS: usize = 15;

/// The documents that are left in an intersection. `None` means all.
type Within<'a> = Option<&'a DocSet>;

/// The inputs of one planning call. What must survive a pause is in [`PlanProgress`].
pub struct Planner<'a> {
    pub matcher: &'a Matcher,
    pub postings: &'a Postings,
    pub ranges: &'a [DocSet],
    pub budget: &'a mut WorkBudget,
    /// Receives the terms of each TEXT pattern, with the position of the pattern in the query.
    pub expansions: Vec<(usize, Expansion)>,
}

/// The saved state of the evaluation of one query node.
#[derive(Default)]
pub struct PlanProgress {
    /// The number of operands, tags, patterns or key ranges that are finished.
    done: usize,
    /// The documents that have been found so far.
    found: DocSetBuilder,
    /// Whether the result may contain false positives.
    is_inexact: bool,
    /// The state of the operand that is being evaluated.
    operand: Option<Box<PlanProgress>>,

    /// The operands of an intersection, rarest first.
    order: Option<Vec<usize>>,
    /// The intersection of the finished operands.
    narrowed: Option<DocSet>,

    /// The position of a dictionary scan.
    scan: TermScan,
    /// The terms whose posting lists are to be added, and how many of them are finished.
    terms: Expansion,
    lists_done: usize,
    /// The highest document that is left to read from the current list, if it has been started.
    list_resume: Option<DocId>,

    /// The pair at which the scan of a range of keys continues.
    next_pair: Pair,
    /// The next document to test, once the node has chosen to test documents one by one.
    next_tested: Option<DocId>,
}

fn exact(docs: DocSet) -> Candidates {
    Candidates { docs, is_exact: true }
}

/// Operators.
impl Planner<'_> {
    pub fn plan(&mut self, progress: &mut PlanProgress) -> Option<Candidates> {
        self.operand(&self.matcher.query.root, &mut progress.operand, None)
    }

    /// Evaluates a child node, whose progress is kept in `slot` while it is paused.
    fn operand(
        &mut self,
        node: &QueryNode,
        slot: &mut Option<Box<PlanProgress>>,
        within: Within<'_>,
    ) -> Option<Candidates> {
        let progress = slot.get_or_insert_with(|| {
            let found = DocSetBuilder::new(self.postings.id_end());
            Box::new(PlanProgress { found, ..PlanProgress::default() })
        });
        let candidates = self.node(node, progress, within)?;
        *slot = None;

        // Charge in advance for the parent's work of combining the sets.
        self.budget.spend(20 + candidates.docs.serialized_size() / 16);
        Some(candidates)
    }

    fn node(
        &mut self,
        node: &QueryNode,
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<Candidates> {
        let universe = within.unwrap_or(self.postings.all());
        match node {
            QueryNode::All | QueryNode::Optional(_) => Some(exact(universe.clone())),
            QueryNode::Nothing => Some(exact(DocSet::new())),
            QueryNode::Word(nth) => {
                self.add_word(*nth, progress, within)?;
                Some(self.finish(progress))
            }
            QueryNode::Pattern(nth) => self.pattern(node, *nth, progress, within),
            QueryNode::VectorRange(nth) => {
                Some(Candidates { docs: &self.ranges[*nth] & universe, is_exact: false })
            }
            QueryNode::Shape(nth) => {
                let docs = &self.ranges[self.matcher.query.ranges.len() + nth] & universe;
                Some(Candidates { docs, is_exact: false })
            }
            QueryNode::Field(field, filter) => self.filter(node, *field, filter, progress, within),
            QueryNode::And(operands, proximity) => {
                self.intersect(operands, progress, within)?;
                self.check_proximity(node, *proximity, progress, universe)
            }
            QueryNode::Or(operands) => self.union(operands, progress, within),
            QueryNode::Not(operand) => {
                let excluded = self.operand(operand, &mut progress.operand, within)?;
                self.budget.spend(universe.serialized_size() / 16);
                // The complement of a superset would miss matches.
                let docs =
                    if excluded.is_exact { universe - excluded.docs } else { universe.clone() };
                Some(Candidates { docs, is_exact: excluded.is_exact })
            }
            QueryNode::Weighted(operand, _) => self.node(operand, progress, within),
        }
    }

    /// Leaves the intersection in `progress.narrowed`, or `None` if no operand restricts it.
    fn intersect(
        &mut self,
        operands: &[QueryNode],
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<()> {
        let order = progress.order.get_or_insert_with(|| {
            estimate::rarest_first(operands, self.matcher, self.postings, self.budget)
        });

        while let Some(&nth) = order.get(progress.done) {
            let left = progress.narrowed.as_ref().or(within);
            let mut candidates = self.operand(&operands[nth], &mut progress.operand, left)?;
            if let Some(left) = left {
                self.budget.spend(left.serialized_size() / 16);
                candidates.docs &= left;
            }

            progress.is_inexact |= !candidates.is_exact;
            progress.done += 1;
            if candidates.docs.is_empty() {
                progress.is_inexact = false;
                progress.done = order.len();
            }
            progress.narrowed = Some(candidates.docs);
            self.check_budget()?;
        }
        Some(())
    }

    /// Finishes an intersection whose operands have been evaluated.
    fn check_proximity(
        &mut self,
        node: &QueryNode,
        proximity: Proximity,
        progress: &mut PlanProgress,
        universe: &DocSet,
    ) -> Option<Candidates> {
        let docs = progress.narrowed.take().unwrap_or_else(|| universe.clone());
        if proximity == Proximity::default() {
            return Some(Candidates { docs, is_exact: !progress.is_inexact });
        }
        // Only the caller can test the clauses of `ranges`.
        if !self.ranges.is_empty() {
            return Some(Candidates { docs, is_exact: false });
        }

        let candidates = self.evaluate_each(node, &docs, progress);
        progress.narrowed = Some(docs);
        candidates
    }

    fn union(
        &mut self,
        operands: &[QueryNode],
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<Candidates> {
        while let Some(operand) = operands.get(progress.done) {
            // Long unions usually consist of words, which need no set of their own.
            if let QueryNode::Word(nth) = operand.unweighted() {
                self.add_word(*nth, progress, within)?;
            } else {
                let candidates = self.operand(operand, &mut progress.operand, within)?;
                self.budget.spend(progress.found.add_set(&candidates.docs));
                progress.is_inexact |= !candidates.is_exact;
            }
            self.finish_item(progress)?;
        }
        Some(self.finish(progress))
    }
}

/// Terms.
impl Planner<'_> {
    /// Adds the documents of all forms of a word to `progress.found`.
    fn add_word(
        &mut self,
        nth: usize,
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<()> {
        // The matcher looks the forms up again if the dictionary changes, so we need a copy.
        if progress.terms.forms.is_empty() {
            progress.terms.forms.extend(self.matcher.forms[nth].all());
        }

        let scope = &self.matcher.query.words[nth].scope;
        self.add_lists(self.postings.terms(), scope, progress, within)?;
        progress.terms.forms.clear();
        progress.lists_done = 0;
        Some(())
    }

    fn pattern(
        &mut self,
        node: &QueryNode,
        nth: usize,
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<Candidates> {
        let (pattern, scope) = &self.matcher.query.patterns[nth];
        let terms = self.postings.terms();
        if progress.done == 0 && progress.scan.visited == 0 {
            progress.terms.version = terms.version();
        }

        // Testing a document means visiting each of its words, so the longer the documents are, the
        // longer a dictionary scan remains the cheaper option.
        let groups = 1 + (self.postings.mean_length() / WORDS_PER_VISIT_GROUP) as u32;
        let visits_per_doc = VISITS_PER_DOC * u64::from(groups);
        let patterns = std::slice::from_ref(pattern);
        if let Some(docs) = self.expand(terms, patterns, visits_per_doc, progress, within)? {
            return self.evaluate_each(node, docs, progress);
        }

        self.add_lists(terms, scope, progress, within)?;
        self.expansions.push((nth, take(&mut progress.terms)));
        Some(self.finish(progress))
    }

    fn tags(
        &mut self,
        node: &QueryNode,
        tags: &TermDictionary,
        (exact, patterns): (&[Vec<u8>], &[Pattern]),
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<Candidates> {
        if let Some(docs) = self.expand(tags, patterns, VISITS_PER_DOC, progress, within)? {
            return self.evaluate_each(node, docs, progress);
        }

        while let Some(tag) = exact.get(progress.done - patterns.len()) {
            progress.terms.forms.extend(tags.find(tag).map(Form::literal));
            self.budget.spend(2 * TERM_UNITS);
            self.finish_item(progress)?;
        }
        self.add_lists(tags, &FieldScope::All, progress, within)?;
        Some(self.finish(progress))
    }

    /// Collects the terms that match `patterns` in `progress.terms`, and counts the patterns as
    /// done. If testing the documents of `within` turns out to be cheaper, it gives up and returns
    /// them.
    fn expand<'w>(
        &mut self,
        terms: &TermDictionary,
        patterns: &[Pattern],
        visits_per_doc: u64,
        progress: &mut PlanProgress,
        within: Within<'w>,
    ) -> Option<Within<'w>> {
        let visits_max = within.map_or(u64::MAX, |docs| docs.len().saturating_mul(visits_per_doc));
        while let Some(pattern) = patterns.get(progress.done) {
            if progress.next_tested.is_some() || progress.scan.visited > visits_max {
                return Some(within);
            }

            let mut add = |term| {
                if progress.terms.terms.insert(term) {
                    progress.terms.forms.push(Form::literal(term));
                }
                TERM_UNITS
            };
            if progress.scan.step(terms, pattern, self.budget, &mut add) {
                progress.scan.rewind();
                progress.done += 1;
            }
            self.check_budget()?;
        }
        Some(None)
    }

    /// Adds the documents of the terms in `progress.terms` to `progress.found`.
    fn add_lists(
        &mut self,
        terms: &TermDictionary,
        scope: &FieldScope,
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<()> {
        let seeks_from_len = within.map_or(u64::MAX, |docs| docs.len() * POSTINGS_PER_SEEK);
        while let Some(&form) = progress.terms.forms.get(progress.lists_done) {
            self.budget.spend(TERM_UNITS);
            let list = terms.get(form.term).map(|term| term.docs);
            let mut next = list.map(|_| progress.list_resume.take().unwrap_or(DocId::MAX));
            if let Some(bitmap) = list.and_then(|list| list.bitmap()) {
                self.budget.spend(progress.found.add_set(bitmap));
                next = None;
            }

            let filter = PostingFilter::new(self.postings, scope, form);
            while let (Some(list), Some(mut wanted)) = (list, next) {
                if let Some(docs) = within
                    && list.sealed_len() as u64 > seeks_from_len
                {
                    let Some(doc) = docs.range(..=wanted).next_back() else { break };
                    wanted = doc;
                }

                let (block, earlier) = list.block_of(wanted);
                self.budget.spend(BLOCK_UNITS + block.bytes() / ENTRIES_PER_UNIT);
                for posting in block {
                    if filter.accepts(posting) {
                        progress.found.add(posting.doc);
                    }
                }

                next = earlier;
                if next.is_some() && self.budget.is_spent() {
                    progress.list_resume = next;
                    return None;
                }
            }

            progress.list_resume = None;
            progress.lists_done += 1;
            if progress.lists_done < progress.terms.forms.len() {
                self.check_budget()?;
            }
        }
        Some(())
    }
}

/// Filters.
impl Planner<'_> {
    fn filter(
        &mut self,
        node: &QueryNode,
        position: usize,
        filter: &FieldFilter,
        progress: &mut PlanProgress,
        within: Within<'_>,
    ) -> Option<Candidates> {
        let postings = self.postings;
        let field = postings.field(position);
        match filter {
            FieldFilter::Missing => {
                let present = field.present().expect("the parser checks fields");
                Some(exact(within.unwrap_or(postings.all()) - present))
            }
            FieldFilter::Tags { exact, patterns } => {
                let tags = field.tags().expect("the parser checks fields");
                self.tags(node, tags, (exact, patterns), progress, within)
            }
            FieldFilter::Numbers(interval) => {
                let keys = [scan::number_keys(*interval)];
                match self.docs_to_test(position, &keys, RANGE_ENTRIES_PER_LOOKUP, progress, within)
                {
                    Some(docs) => self.test_each(docs, progress, |id, budget| {
                        postings.has_value(position, id, |key| {
                            budget.spend(1);
                            keys[0].contains(&key)
                        })
                    }),
                    None => self.scan_keys(position, &keys, None, progress),
                }
            }
            FieldFilter::Area(circle) => {
                let cells = scan::geohashes(*circle);
                match self.docs_to_test(position, &cells, 1, progress, within) {
                    Some(docs) => self.evaluate_each(node, docs, progress),
                    None => self.scan_keys(position, &cells, Some(circle), progress),
                }
            }
        }
    }

    /// Returns the documents of `within` if testing them is cheaper than scanning the key ranges.
    fn docs_to_test<'w>(
        &self,
        field: usize,
        ranges: &[Range<u64>],
        entries_per_test: u64,
        progress: &PlanProgress,
        within: Within<'w>,
    ) -> Within<'w> {
        within.filter(|docs| {
            progress.next_tested.is_some()
                || docs.len() * entries_per_test < estimate::keys(self.postings, field, ranges)
        })
    }

    /// Collects the documents whose numeric key or geohash is in one of `ranges`, and within
    /// `circle` if that is given.
    fn scan_keys(
        &mut self,
        field: usize,
        ranges: &[Range<u64>],
        circle: Option<&Circle>,
        progress: &mut PlanProgress,
    ) -> Option<Candidates> {
        let pairs = self.postings.field(field).ordered().expect("the parser checks fields");
        while let Some(range) = ranges.get(progress.done) {
            self.budget.spend(2 * TERM_UNITS);
            let mut position = pairs.lower_bound(progress.next_pair.max((range.start, 0)));
            let end = pairs.lower_bound((range.end, 0));
            while position < end {
                let start = position;
                let found = &mut progress.found;
                position = match circle {
                    None => pairs.visit_bucket(start..end, |(_, id)| found.add(id as DocId)),
                    Some(circle) => pairs.visit_bucket(start..end, |(geohash, id)| {
                        self.budget.spend(DISTANCE_UNITS);
                        if circle.contains(geohash) {
                            found.add(id as DocId);
                        }
                    }),
                };

                self.budget.spend(1 + pairs.estimate_len(start..position) / ENTRIES_PER_UNIT);
                if let Some(pair) = pairs.get(position)
                    && self.budget.is_spent()
                {
                    progress.next_pair = pair;
                    return None;
                }
            }

            progress.next_pair = (0, 0);
            self.finish_item(progress)?;
        }
        Some(self.finish(progress))
    }
}

/// Helpers.
impl Planner<'_> {
    /// Returns those of `docs` that match a node according to the forward index.
    fn evaluate_each(
        &mut self,
        node: &QueryNode,
        docs: &DocSet,
        progress: &mut PlanProgress,
    ) -> Option<Candidates> {
        let Planner { matcher, postings, .. } = *self;
        let mut upcoming = docs.range(progress.next_tested.unwrap_or(0)..);
        let mut tested = 0;
        self.test_each(docs, progress, |id, budget| {
            if tested % PREFETCHED_STRINGS == 0 {
                postings
                    .prefetch_records(&Vec::from_iter(upcoming.by_ref().take(PREFETCHED_STRINGS)));
            }
            tested += 1;

            budget.begin_item(postings.record(id).data_bytes());
            let in_range = &mut |_, _, _: &mut WorkBudget| unreachable!("the node has no ranges");
            Evaluator::new(matcher, None, postings, id, budget, in_range).node(node, None).is_some()
        })
    }

    /// Returns those of `docs` that pass a test. `docs` must be the same in each call.
    fn test_each(
        &mut self,
        docs: &DocSet,
        progress: &mut PlanProgress,
        mut test: impl FnMut(DocId, &mut WorkBudget) -> bool,
    ) -> Option<Candidates> {
        for id in docs.range(progress.next_tested.unwrap_or(0)..) {
            self.budget.spend(1);
            if test(id, self.budget) {
                progress.found.add(id);
            }
            if self.budget.is_spent() {
                progress.next_tested = Some(id + 1);
                return None;
            }
        }
        Some(self.finish(progress))
    }

    /// Counts an operand, tag or key range as done. Returns `None` if planning must now pause.
    fn finish_item(&self, progress: &mut PlanProgress) -> Option<()> {
        progress.done += 1;
        self.check_budget()
    }

    /// Returns `None` if the budget is spent, so that `?` pauses the evaluation.
    fn check_budget(&self) -> Option<()> {
        if self.budget.is_spent() { None } else { Some(()) }
    }

    fn finish(&mut self, progress: &mut PlanProgress) -> Candidates {
        self.budget.spend(progress.found.finish_units());
        Candidates { docs: take(&mut progress.found).finish(), is_exact: !progress.is_inexact }
    }
}
