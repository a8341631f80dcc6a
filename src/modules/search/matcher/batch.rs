//! Scores a batch of matching documents from the posting lists, one term at a time.
//!
//! The documents are known to match the query, so a node only has to report its *contributions*:
//! the documents to whose score it adds something. Filters and negations have none. The arithmetic
//! happens in the same order as in `evaluator.rs`, so that both give exactly the same scores, and
//! it does not matter which of them scores a document.

use super::Matcher;
use super::evaluator::{Evaluator, RangeTest};
use super::forms::{Form, PostingFilter};
use super::scoring::Scoring;
use crate::DocId;
use crate::postings::{DATA_BYTES_PER_RECORD_BYTE, Postings};
use crate::query::{FieldScope, Proximity, QueryNode};
use crate::work::WorkBudget;

/// The IDs of a batch are less than this far apart, so that a small table maps them to their slots.
pub const BATCH_SPAN: DocId = 1 << 14;
const BATCH_DOCS_MAX: usize = 4096;
/// Limits the product of the documents of a batch and the clauses of its query, because a batch
/// cannot pause.
const BATCH_CLAUSES_MAX: usize = 1 << 17;
/// Limits the bytes of the records of a batch, times the [`BatchLimits::record_passes`].
const BATCH_RECORD_BYTES_MAX: usize = 256 << 10;
/// The cost of seeking in the posting list of one term.
const SEEK_UNITS: usize = 15;
/// What the evaluator spends on a document, and on each of the query's words in it.
const EVALUATED_DOC_UNITS: usize = 20;
const EVALUATED_WORD_UNITS: usize = 8;

/// The position of a document in its batch.
type Slot = u16;
type Contributions = Vec<(Slot, f64)>;

/// Memory that is reused from one batch to the next. All numbers in it are 0 between uses.
#[derive(Default)]
pub struct BatchBuffers {
    /// For each ID from the first one of the batch, one more than its slot.
    slots: Vec<Slot>,
    accumulators: Vec<Accumulator>,
}

/// Combines the contributions of several operands.
#[derive(Default)]
struct Accumulator {
    /// For each slot, the combined score and the number of contributions.
    totals: Vec<(f64, u32)>,
    /// The slots that have contributions.
    touched: Vec<Slot>,
    /// A buffer for the contributions of the current operand.
    operand: Contributions,
}

impl Accumulator {
    /// Moves the contributions of the current operand into the totals.
    fn add_operand(&mut self, combine: impl Fn(f64, f64) -> f64) {
        for (slot, score) in self.operand.drain(..) {
            let (total, count) = &mut self.totals[usize::from(slot)];
            if *count == 0 {
                self.touched.push(slot);
            }
            *total = combine(*total, score);
            *count += 1;
        }
    }

    /// Takes the totals of the slots that have at least `count_min` contributions.
    fn drain(&mut self, count_min: usize, out: &mut Contributions) {
        for slot in self.touched.drain(..) {
            let (total, count) = std::mem::take(&mut self.totals[usize::from(slot)]);
            if count as usize >= count_min {
                out.push((slot, total));
            }
        }
    }
}

/// What the work on a batch is proportional to.
pub struct BatchLimits {
    /// The size of the query.
    clauses: usize,
    /// The number of clauses whose cost grows with the length of a document: patterns, and those
    /// that the evaluator has to test.
    record_passes: usize,
}

impl BatchLimits {
    pub fn of(root: &QueryNode) -> BatchLimits {
        BatchLimits { clauses: root.size(), record_passes: record_passes(root, true) }
    }

    /// Returns the number of documents that a batch may have at most.
    pub fn docs_max(&self) -> usize {
        (BATCH_CLAUSES_MAX / self.clauses).clamp(1, BATCH_DOCS_MAX)
    }

    /// Returns how many of the first `docs` make a batch, given their lengths. That is at least
    /// one.
    pub fn fitting_docs(&self, postings: &Postings, docs: &[DocId]) -> usize {
        let Some(bytes_max) = BATCH_RECORD_BYTES_MAX.checked_div(self.record_passes) else {
            return docs.len();
        };

        let mut bytes = 0;
        for (position, &id) in docs.iter().enumerate() {
            bytes += postings.record(id).bytes();
            if bytes > bytes_max {
                return position.max(1);
            }
        }
        docs.len()
    }

    /// Returns the size of the records on which the cost of a batch depends.
    fn record_bytes(&self, postings: &Postings, docs: &[DocId]) -> usize {
        if self.record_passes == 0 {
            return 0;
        }
        docs.iter().map(|&id| postings.record(id).bytes()).sum()
    }
}

/// See [`BatchLimits::record_passes`], and [`BatchScorer::node`] for `is_required`.
fn record_passes(node: &QueryNode, is_required: bool) -> usize {
    let sum = |operands: &[QueryNode], is_required| -> usize {
        operands.iter().map(|operand| record_passes(operand, is_required)).sum()
    };
    match node {
        QueryNode::Pattern(_) => 1,
        QueryNode::And(operands, proximity)
            if !is_required && needs_evaluator(operands, *proximity) =>
        {
            node.size() + sum(operands, false)
        }
        QueryNode::And(operands, _) => sum(operands, is_required),
        QueryNode::Or(operands) => sum(operands, false),
        QueryNode::Optional(operand) => record_passes(operand, false),
        QueryNode::Weighted(operand, _) => record_passes(operand, is_required),
        _ => 0,
    }
}

/// A word or a pattern contributes to exactly the documents that match it.
fn is_text(node: &QueryNode) -> bool {
    matches!(node.unweighted(), QueryNode::Word(_) | QueryNode::Pattern(_))
}

/// Returns true if the contributions of its operands do not tell whether an intersection matches.
fn needs_evaluator(operands: &[QueryNode], proximity: Proximity) -> bool {
    proximity != Proximity::default() || !operands.iter().all(is_text)
}

impl Matcher {
    pub fn batch_limits(&self) -> &BatchLimits {
        &self.batch_limits
    }

    /// Returns the scores of documents that are known to match, and have not changed since
    /// [`Self::plan`] was first called. Their IDs must be ascending and within [`BATCH_SPAN`], and
    /// they should observe the [`BatchLimits`].
    ///
    /// Returns `None` if the postings do not suffice for this query, or if reading the records of
    /// the documents is cheaper. The caller must then use [`Self::match_and_score`].
    pub fn score_batch(
        &mut self,
        postings: &Postings,
        docs: &[DocId],
        budget: &mut WorkBudget,
        in_range: RangeTest<'_>,
    ) -> Option<Vec<f64>> {
        let scoring = self.scoring?;
        let span = docs.last()? - docs[0];
        assert!(span < BATCH_SPAN && docs.len() <= BATCH_DOCS_MAX);
        self.refresh(postings);
        let record_bytes = self.batch_limits.record_bytes(postings, docs);
        if !self.should_score_from_postings(scoring, docs.len(), record_bytes) {
            return None;
        }

        let mut buffers = std::mem::take(&mut self.batch_buffers);
        buffers.slots.resize(buffers.slots.len().max(span as usize + 1), 0);
        for (number, &id) in (1..).zip(docs) {
            buffers.slots[(id - docs[0]) as usize] = number;
        }
        let lengths = postings.lengths(docs);
        let length_norms = lengths.into_iter().map(|length| scoring.length_norm(length)).collect();

        budget.begin_item(
            docs.len() * self.batch_limits.clauses + DATA_BYTES_PER_RECORD_BYTE * record_bytes,
        );
        budget.spend(2 * docs.len());
        let mut contributions = Vec::with_capacity(docs.len());
        let matcher = &*self;
        let mut scorer = BatchScorer {
            matcher,
            scoring,
            postings,
            docs,
            length_norms,
            buffers,
            budget,
            in_range,
        };
        scorer.node(&matcher.query.root, true, &mut contributions);

        let mut buffers = scorer.buffers;
        let mut scores = vec![0.0; docs.len()];
        for (slot, score) in contributions {
            scores[usize::from(slot)] = score;
        }
        scoring.document_scores(&mut scores, postings, docs);

        for &id in docs {
            buffers.slots[(id - docs[0]) as usize] = 0;
        }
        self.batch_buffers = buffers;
        Some(scores)
    }

    fn should_score_from_postings(
        &self,
        scoring: Scoring,
        docs: usize,
        record_bytes: usize,
    ) -> bool {
        // The distance between words requires their positions.
        if scoring.has_distance_penalty()
            && matches!(self.query.root.unweighted(), QueryNode::And(..))
        {
            return false;
        }

        let mut word_terms = 0;
        for forms in &self.forms {
            word_terms += 1 + forms.others.len();
        }
        let mut pattern_terms = 0;
        for expansion in &self.expansions {
            let Some(expansion) = expansion else { return false };
            pattern_terms += expansion.forms.len();
        }

        // The evaluator tests each word of a document against each pattern.
        let evaluator_units = docs * (EVALUATED_DOC_UNITS + EVALUATED_WORD_UNITS * word_terms)
            + self.expansions.len() * record_bytes / 2;
        SEEK_UNITS * (word_terms + pattern_terms) <= evaluator_units
    }
}

struct BatchScorer<'a, 'r> {
    matcher: &'a Matcher,
    scoring: Scoring,
    postings: &'a Postings,
    docs: &'a [DocId],
    /// The result of [`Scoring::length_norm`] for each slot.
    length_norms: Vec<f64>,
    buffers: BatchBuffers,
    budget: &'a mut WorkBudget,
    in_range: RangeTest<'r>,
}

impl BatchScorer<'_, '_> {
    /// Appends the contributions of a node to `out`, which must be empty. `is_required` means that
    /// all documents are known to match the node.
    fn node(&mut self, node: &QueryNode, is_required: bool, out: &mut Contributions) {
        if self.budget.try_spend(2).is_err() {
            return;
        }

        match node {
            QueryNode::Word(nth) => self.word(*nth, out),
            QueryNode::Pattern(nth) => self.pattern(*nth, out),
            QueryNode::And(operands, proximity) => {
                self.intersection(node, operands, *proximity, is_required, out);
            }
            QueryNode::Or(operands) => {
                let mut union = self.take_accumulator();
                for operand in operands {
                    self.node(operand, false, &mut union.operand);
                    self.add_to_union(&mut union);
                }
                self.finish(union, 1, out);
            }
            QueryNode::Optional(operand) => self.node(operand, false, out),
            QueryNode::Weighted(operand, weight) => {
                self.node(operand, is_required, out);
                for (_, score) in out {
                    *score *= weight;
                }
            }
            QueryNode::All
            | QueryNode::Nothing
            | QueryNode::VectorRange(_)
            | QueryNode::Shape(_)
            | QueryNode::Field(..)
            | QueryNode::Not(_) => {}
        }
    }

    fn intersection(
        &mut self,
        node: &QueryNode,
        operands: &[QueryNode],
        proximity: Proximity,
        is_required: bool,
        out: &mut Contributions,
    ) {
        let mut sum = self.take_accumulator();
        for operand in operands {
            self.node(operand, is_required, &mut sum.operand);
            sum.add_operand(|total, score| total + score);
        }
        if is_required {
            self.finish(sum, 1, out);
            return;
        }

        self.finish(sum, operands.iter().filter(|operand| is_text(operand)).count(), out);
        if needs_evaluator(operands, proximity) {
            let BatchScorer { matcher, postings, budget, in_range, .. } = self;
            out.retain(|&(slot, _)| {
                let id = self.docs[usize::from(slot)];
                let mut evaluator = Evaluator::new(matcher, None, postings, id, budget, *in_range);
                evaluator.node(node, None).is_some()
            });
        }
    }

    fn word(&mut self, nth: usize, out: &mut Contributions) {
        let forms = &self.matcher.forms[nth];
        let scope = &self.matcher.query.words[nth].scope;
        if let Some(literal) = forms.literal {
            self.read_frequencies(literal, scope, out);
            self.score_frequencies(forms.literal_idf, out);
        }
        if forms.others.is_empty() {
            return;
        }

        // The other forms count as one term.
        let mut sum = self.take_accumulator();
        for &form in &forms.others {
            self.read_frequencies(form, scope, &mut sum.operand);
            sum.add_operand(|total, frequency| total + frequency);
        }
        let mut others = Vec::new();
        sum.drain(1, &mut others);
        self.score_frequencies(forms.others_idf, &mut others);

        for contributions in [&mut *out, &mut others] {
            sum.operand.append(contributions);
            self.add_to_union(&mut sum);
        }
        self.finish(sum, 1, out);
    }

    fn pattern(&mut self, nth: usize, out: &mut Contributions) {
        let expansion = self.matcher.expansions[nth].as_ref().expect("the caller has checked");
        let scope = &self.matcher.query.patterns[nth].1;
        let mut union = self.take_accumulator();
        for &form in &expansion.forms {
            self.read_frequencies(form, scope, &mut union.operand);
            if !union.operand.is_empty() {
                let term = self.postings.terms().term(form.term);
                let idf = self.matcher.pattern_idf(term.text, term.docs.len());
                self.score_frequencies(idf, &mut union.operand);
                self.add_to_union(&mut union);
            }
        }
        self.finish(union, 1, out);
    }

    /// Appends the weighted frequency of a term in each document of the batch that has it.
    fn read_frequencies(&mut self, form: Form, scope: &FieldScope, out: &mut Contributions) {
        self.budget.spend(SEEK_UNITS);
        let Some(term) = self.postings.terms().get(form.term) else { return };
        let filter = PostingFilter::new(self.postings, scope, form);
        let first = self.docs[0];

        // Read the block of the highest document that is left, until none is.
        let mut left = self.docs;
        while let Some(&highest) = left.last() {
            let (block, earlier) = term.docs.block_of(highest);
            self.budget.spend(block.bytes());
            for posting in block {
                let Some(offset) = posting.doc.checked_sub(first) else { return };
                if let Some(&number @ 1..) = self.buffers.slots.get(offset as usize)
                    && let Some(frequency) = filter.frequency(posting)
                {
                    out.push((number - 1, frequency));
                }
            }

            let Some(limit) = earlier else { return };
            left = &left[..left.partition_point(|&doc| doc <= limit)];
        }
    }

    /// Turns the frequencies of one term into scores.
    fn score_frequencies(&self, idf: f64, contributions: &mut Contributions) {
        for (slot, value) in contributions {
            *value = self.scoring.term_score(*value, idf, self.length_norms[usize::from(*slot)]);
        }
    }

    fn add_to_union(&self, union: &mut Accumulator) {
        union.add_operand(|total, score| self.scoring.union_score(total, score));
    }

    fn take_accumulator(&mut self) -> Accumulator {
        let mut accumulator = self.buffers.accumulators.pop().unwrap_or_default();
        if accumulator.totals.len() < self.docs.len() {
            self.budget.spend(self.docs.len() / 4);
            accumulator.totals.resize(self.docs.len(), (0.0, 0));
        }
        accumulator
    }

    fn finish(&mut self, mut accumulator: Accumulator, count_min: usize, out: &mut Contributions) {
        self.budget.spend(accumulator.touched.len() / 2);
        accumulator.drain(count_min, out);
        self.buffers.accumulators.push(accumulator);
    }
}
