//! Evaluates a query on the inverted index to produce candidates.
//!
//! Planning is resumable. A method returns `None` when the budget is spent, and its
//! [`PlanProgress`] records where to continue. Every call does some work before it checks the
//! budget, which guarantees progress. Because the index can change between calls, a scan remembers
//! its position as a text or a numeric key, never as a term ID.
//!
//! *Candidates* are a superset of the matches, which the matcher later verifies one by one. A
//! *scan* walks a range of terms or numbers. It may give up at a visit `limit`, because verifying
//! more candidates is then cheaper than finishing the scan.

use std::mem::take;
use std::ops::Range;

use roaring::RoaringBitmap;

use super::{Candidates, Expansion, TermScan, WordForms, scan};
use crate::postings::{Postings, TermDictionary};
use crate::query::{Circle, FieldFilter, Pattern, Proximity, Query, QueryNode};
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// Verifying one candidate costs about as much as visiting this many entries in a scan.
const VISITS_PER_DOC: u64 = 4;
/// An intersection first tries each of its scans with this limit, hoping to find a selective one.
const TRIAL_VISITS: u64 = 1024;

/// The inputs of one planning call. What must survive a pause is in [`PlanProgress`].
pub struct Planner<'a> {
    pub query: &'a Query,
    pub forms: &'a [WordForms],
    pub expansions: &'a mut [Option<Expansion>],
    pub postings: &'a Postings,
    pub ranges: &'a [DocSet],
    pub budget: &'a mut WorkBudget,
}

/// The saved state of the evaluation of one query node.
#[derive(Default)]
pub struct PlanProgress {
    /// The number of operands, tags or key ranges that are finished. `docs` is their combined
    /// result.
    done: usize,
    docs: DocSet,
    /// Whether `docs` may contain false positives.
    is_inexact: bool,
    /// The state of the operand that is being evaluated.
    operand: Option<Box<PlanProgress>>,
    /// The operands of an intersection, cheapest first. An operand that exceeds [`TRIAL_VISITS`] is
    /// appended again, to be retried after the others.
    order: Vec<usize>,
    /// Whether an operand of the intersection has initialized `docs`.
    is_narrowed: bool,
    /// The position of a dictionary scan.
    terms: TermScan,
    /// The terms that the scan for a TEXT pattern has found so far.
    expansion: Option<Expansion>,
    /// The entry at which a scan of a NUMERIC or GEO field continues.
    next_key: (u64, DocId),
    visited_keys: u64,
}

enum Outcome {
    Found(Candidates),
    /// The node does not restrict the candidates: any document may match.
    Unknown,
}

fn found(docs: DocSet, is_exact: bool) -> Outcome {
    Outcome::Found(Candidates { docs, is_exact })
}

impl Planner<'_> {
    pub fn plan(&mut self, progress: &mut PlanProgress) -> Option<Candidates> {
        Some(match self.operand(&self.query.root, progress, u64::MAX)? {
            Outcome::Found(candidates) => candidates,
            Outcome::Unknown => Candidates { docs: self.postings.all().clone(), is_exact: false },
        })
    }

    /// Evaluates a child node. A scan within it gives up after about `limit` visits.
    fn operand(
        &mut self,
        node: &QueryNode,
        parent: &mut PlanProgress,
        limit: u64,
    ) -> Option<Outcome> {
        let outcome = self.node(node, parent.operand.get_or_insert_default(), limit)?;
        parent.operand = None;

        self.budget.spend(20);
        if let Outcome::Found(Candidates { docs, .. }) = &outcome {
            // Charge in advance for the parent's work of combining the two sets.
            self.budget.spend((docs.serialized_size() + parent.docs.serialized_size()) / 16);
        }
        Some(outcome)
    }

    fn node(
        &mut self,
        node: &QueryNode,
        progress: &mut PlanProgress,
        limit: u64,
    ) -> Option<Outcome> {
        let all_docs = self.postings.all();
        match node {
            QueryNode::All | QueryNode::Optional(_) => Some(found(all_docs.clone(), true)),
            QueryNode::Nothing => Some(found(DocSet::new(), true)),
            QueryNode::Word(nth) => Some(self.word(*nth)),
            QueryNode::Pattern(nth) => self.pattern(*nth, progress, limit),
            QueryNode::VectorRange(nth) => Some(found(&self.ranges[*nth] & all_docs, false)),
            QueryNode::Field(field, filter) => self.filter(*field, filter, progress, limit),
            QueryNode::And(operands, proximity) => {
                progress.is_inexact |= *proximity != Proximity::default();
                self.intersection(operands, progress, limit)
            }
            QueryNode::Or(operands) => self.union(operands, progress, limit),
            // The complement of a superset would miss matches, so only an exact set can be negated.
            QueryNode::Not(operand) => Some(match self.operand(operand, progress, limit)? {
                Outcome::Found(Candidates { docs, is_exact: true }) => found(all_docs - docs, true),
                _ => Outcome::Unknown,
            }),
            QueryNode::Weighted(operand, _) => self.node(operand, progress, limit),
        }
    }

    fn intersection(
        &mut self,
        operands: &[QueryNode],
        progress: &mut PlanProgress,
        limit: u64,
    ) -> Option<Outcome> {
        if progress.order.is_empty() {
            progress.order.extend(0..operands.len());
            progress.order.sort_by_key(|&nth| Effort::of(&operands[nth]));
        }

        while let Some(&nth) = progress.order.get(progress.done) {
            // Do not spend more on a scan than it would cost to verify the remaining candidates.
            let limit = if progress.is_narrowed {
                limit.min(progress.docs.len() * VISITS_PER_DOC)
            } else {
                limit
            };
            let is_trial = progress.done < operands.len()
                && limit > TRIAL_VISITS
                && Effort::of(&operands[nth]) == Effort::Scan;
            let operand_limit = if is_trial { TRIAL_VISITS } else { limit };

            match self.operand(&operands[nth], progress, operand_limit)? {
                Outcome::Unknown if is_trial => progress.order.push(nth),
                Outcome::Unknown => progress.is_inexact = true,
                Outcome::Found(Candidates { docs, is_exact }) => {
                    progress.docs =
                        if progress.is_narrowed { take(&mut progress.docs) & docs } else { docs };
                    progress.is_narrowed = true;
                    progress.is_inexact |= !is_exact;
                    if progress.docs.is_empty() {
                        return Some(found(DocSet::new(), true));
                    }
                }
            }
            self.finish_item(progress)?;
        }
        Some(if progress.is_narrowed { progress.finish() } else { Outcome::Unknown })
    }

    fn union(
        &mut self,
        operands: &[QueryNode],
        progress: &mut PlanProgress,
        limit: u64,
    ) -> Option<Outcome> {
        while let Some(operand) = operands.get(progress.done) {
            let Outcome::Found(candidates) = self.operand(operand, progress, limit)? else {
                return Some(Outcome::Unknown);
            };
            progress.docs |= candidates.docs;
            progress.is_inexact |= !candidates.is_exact;
            self.finish_item(progress)?;
        }
        Some(progress.finish())
    }

    /// Unites the posting lists of all forms of a word. Posting lists record neither fields nor
    /// languages, so the result is exact only if neither affects the match.
    fn word(&mut self, nth: usize) -> Outcome {
        let forms = &self.forms[nth];
        let scope = &self.query.words[nth].scope;
        let mut docs = DocSet::new();
        for term in forms.all() {
            self.budget.spend(self.postings.terms().term(term).docs.add_to(&mut docs));
        }

        let in_each_field = self.postings.text_fields().all(|(field, text)| {
            self.budget.spend(1);
            scope.contains(field) && (text.is_stemmed || forms.others.is_empty())
        });
        let languages = self.postings.languages();
        let in_each_language =
            forms.others.iter().all(|(_, form_languages)| languages & !form_languages == 0);
        found(docs, in_each_field && in_each_language)
    }

    fn pattern(&mut self, nth: usize, progress: &mut PlanProgress, limit: u64) -> Option<Outcome> {
        let (pattern, scope) = &self.query.patterns[nth];
        let terms = self.postings.terms();
        let version = terms.version();
        progress.expansion.get_or_insert(Expansion { terms: RoaringBitmap::new(), version });

        // Verifying a pattern means visiting every term of the document, so the longer the
        // documents are, the longer a dictionary scan remains the cheaper option.
        let limit = limit.saturating_mul(1 + (self.postings.mean_length() as u32 / 8) as u64);
        if !self.scan_terms(terms, pattern, progress, limit)? {
            return Some(Outcome::Unknown);
        }

        self.expansions[nth] = progress.expansion.take();
        progress.is_inexact = !self.postings.text_fields().all(|(field, _)| scope.contains(field));
        Some(progress.finish())
    }

    fn filter(
        &mut self,
        field: usize,
        filter: &FieldFilter,
        progress: &mut PlanProgress,
        limit: u64,
    ) -> Option<Outcome> {
        match filter {
            FieldFilter::Missing => {
                let present = self.postings.present(field).expect("the parser checks fields");
                Some(found(self.postings.all() - present, true))
            }
            FieldFilter::Numbers(interval) => {
                self.scan_keys(field, &[scan::number_keys(*interval)], None, progress, limit)
            }
            FieldFilter::Area(circle) => {
                self.scan_keys(field, &scan::geohashes(*circle), Some(circle), progress, limit)
            }
            FieldFilter::Tags { exact, patterns } => {
                let tags = self.postings.tag_dictionary(field).expect("the parser checks fields");
                while let Some(tag) = exact.get(progress.done) {
                    let cost =
                        tags.find(tag).map(|id| tags.term(id).docs.add_to(&mut progress.docs));
                    self.budget.spend(50 + cost.unwrap_or(0));
                    self.finish_item(progress)?;
                }
                while let Some(pattern) = patterns.get(progress.done - exact.len()) {
                    if !self.scan_terms(tags, pattern, progress, limit)? {
                        return Some(Outcome::Unknown);
                    }
                    progress.terms = TermScan::default();
                    self.finish_item(progress)?;
                }
                Some(progress.finish())
            }
        }
    }

    /// Adds the documents of all terms that match a pattern. Returns `Some(false)` if the scan
    /// gives up because it has exceeded `limit`.
    fn scan_terms(
        &mut self,
        terms: &TermDictionary,
        pattern: &Pattern,
        progress: &mut PlanProgress,
        limit: u64,
    ) -> Option<bool> {
        let mut add = |id| {
            if let Some(expansion) = &mut progress.expansion {
                expansion.terms.insert(id);
            }
            30 + terms.term(id).docs.add_to(&mut progress.docs)
        };

        while !progress.terms.step(terms, pattern, self.budget, &mut add) {
            if progress.terms.visited > limit {
                return Some(false);
            }
            self.check_budget()?;
        }
        Some(true)
    }

    /// Collects the documents whose numeric key or geohash is in one of `ranges`, and within
    /// `circle` if that is given.
    fn scan_keys(
        &mut self,
        field: usize,
        ranges: &[Range<u64>],
        circle: Option<&Circle>,
        progress: &mut PlanProgress,
        limit: u64,
    ) -> Option<Outcome> {
        let keys = self.postings.ordered(field).expect("the parser checks fields");
        while let Some(range) = ranges.get(progress.done) {
            self.budget.spend(30);
            let rest = keys.iter_from(progress.next_key.max((range.start, 0)));
            for (key, id) in rest.take_while(|&(key, _)| key < range.end) {
                progress.visited_keys += 1;
                if progress.visited_keys > limit {
                    return Some(Outcome::Unknown);
                }
                if circle.is_none_or(|circle| circle.contains(key)) {
                    progress.docs.insert(id);
                }
                progress.next_key = (key, id + 1);
                self.budget.spend(if circle.is_some() { 20 } else { 6 });
                self.check_budget()?;
            }

            progress.next_key = (0, 0);
            self.finish_item(progress)?;
        }
        Some(progress.finish())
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
}

impl PlanProgress {
    fn finish(&mut self) -> Outcome {
        found(take(&mut self.docs), !self.is_inexact)
    }
}

/// A rough cost class, by which an intersection orders its operands.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Effort {
    Lookup,
    Scan,
    Compound,
    /// The operand rarely excludes many documents.
    Wide,
}

impl Effort {
    fn of(node: &QueryNode) -> Effort {
        match node {
            QueryNode::Nothing | QueryNode::Word(_) | QueryNode::VectorRange(_) => Effort::Lookup,
            QueryNode::Field(_, filter) => match &**filter {
                FieldFilter::Missing => Effort::Lookup,
                FieldFilter::Tags { patterns, .. } if patterns.is_empty() => Effort::Lookup,
                FieldFilter::Tags { .. } | FieldFilter::Numbers(_) | FieldFilter::Area(_) => {
                    Effort::Scan
                }
            },
            QueryNode::Pattern(_) => Effort::Scan,
            QueryNode::And(..) | QueryNode::Or(_) | QueryNode::Weighted(..) => Effort::Compound,
            QueryNode::All | QueryNode::Optional(_) | QueryNode::Not(_) => Effort::Wide,
        }
    }
}
