//! Estimates how many documents a query node matches, so that an intersection can start with its
//! rarest operand. The estimates only affect the speed of a query.

use std::ops::Range;

use base::sort::CompactSort;

use super::{Matcher, scan};
use crate::postings::{Postings, TermDictionary};
use crate::query::{FieldFilter, Pattern, QueryNode};
use crate::work::WorkBudget;

/// Each intersection estimates its own operands, so looking deeper would take quadratic time.
const DEPTH_MAX: usize = 3;
/// The number of terms that are looked up for one pattern or list of tags.
const TERMS_MAX: usize = 32;
const TERM_UNITS: usize = 15;
/// The estimate for a node about which nothing is known.
const UNKNOWN: u64 = u64::MAX - 1;

/// Returns the positions of the operands of an intersection in the order in which they should be
/// evaluated. Those that match all documents are left out.
pub fn rarest_first(
    operands: &[QueryNode],
    matcher: &Matcher,
    postings: &Postings,
    budget: &mut WorkBudget,
) -> Vec<usize> {
    let mut estimator = Estimator { matcher, postings, budget };
    let restricts = |&nth: &usize| {
        !matches!(operands[nth].unweighted(), QueryNode::All | QueryNode::Optional(_))
    };
    let mut order: Vec<usize> = (0..operands.len()).filter(restricts).collect();
    order.compact_sort_by_cached_key(|&nth| estimator.node(&operands[nth], DEPTH_MAX));
    order
}

/// Estimates the number of entries of a NUMERIC or GEO field whose keys are in `ranges`.
pub fn keys(postings: &Postings, field: usize, ranges: &[Range<u64>]) -> u64 {
    let pairs = postings.field(field).ordered().expect("the parser checks fields");
    let count = |keys: &Range<u64>| {
        pairs.estimate_len(pairs.lower_bound((keys.start, 0))..pairs.lower_bound((keys.end, 0)))
    };
    ranges.iter().map(count).sum::<usize>() as u64
}

struct Estimator<'a> {
    matcher: &'a Matcher,
    postings: &'a Postings,
    budget: &'a mut WorkBudget,
}

impl Estimator<'_> {
    fn node(&mut self, node: &QueryNode, depth: usize) -> u64 {
        let terms = self.postings.terms();
        match node {
            QueryNode::Nothing | QueryNode::VectorRange(_) | QueryNode::Shape(_) => 0,
            QueryNode::Word(nth) => {
                let forms = self.matcher.forms[*nth].all().take(TERMS_MAX);
                forms.map(|form| self.term(terms, form.term)).sum()
            }
            QueryNode::Pattern(nth) => self.pattern(terms, &self.matcher.query.patterns[*nth].0),
            QueryNode::Field(field, filter) => self.filter(*field, filter),
            QueryNode::Weighted(operand, _) => self.node(operand, depth),
            QueryNode::And(operands, _) if depth > 0 => {
                let estimates = operands.iter().map(|operand| self.node(operand, depth - 1));
                estimates.min().unwrap_or(UNKNOWN)
            }
            QueryNode::Or(operands) if depth > 0 => {
                let estimates = operands.iter().map(|operand| self.node(operand, depth - 1));
                estimates.fold(0, u64::saturating_add)
            }
            QueryNode::And(..) | QueryNode::Or(_) => UNKNOWN,
            QueryNode::All | QueryNode::Optional(_) | QueryNode::Not(_) => u64::MAX,
        }
    }

    fn filter(&mut self, position: usize, filter: &FieldFilter) -> u64 {
        let postings = self.postings;
        let field = postings.field(position);
        self.budget.spend(2 * TERM_UNITS);
        match filter {
            FieldFilter::Missing => {
                postings.all().len() - field.present().map_or(0, |present| present.len())
            }
            FieldFilter::Numbers(interval) => {
                keys(postings, position, &[scan::number_keys(*interval)])
            }
            FieldFilter::Area(circle) => keys(postings, position, &scan::geohashes(*circle)),
            FieldFilter::Tags { exact, patterns } => {
                let tags = field.tags().expect("the parser checks fields");
                let sample = exact.iter().take(TERMS_MAX).filter_map(|tag| tags.find(tag));
                let in_sample: u64 = sample.map(|tag| self.term(tags, tag)).sum();
                let in_exact = in_sample * exact.len().div_ceil(TERMS_MAX) as u64;

                let estimates = patterns.iter().map(|pattern| self.pattern(tags, pattern));
                estimates.fold(in_exact, u64::saturating_add)
            }
        }
    }

    /// Only a pattern whose prefix is shared by few terms has an estimate.
    fn pattern(&mut self, terms: &TermDictionary, pattern: &Pattern) -> u64 {
        let prefix = pattern.prefix();
        if prefix.is_empty() {
            return UNKNOWN;
        }

        let texts = terms.texts();
        let mut position = texts.lower_bound(prefix);
        let mut docs = 0;
        for _ in 0..TERMS_MAX {
            match texts.at(position) {
                Some((term, text)) if text.starts_with(prefix) => docs += self.term(terms, term),
                _ => return docs,
            }
            position = texts.order().after(position);
        }
        UNKNOWN
    }

    fn term(&mut self, terms: &TermDictionary, term: u32) -> u64 {
        self.budget.spend(TERM_UNITS);
        terms.term(term).docs.len() as u64
    }
}
