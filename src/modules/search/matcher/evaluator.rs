//! Evaluates a query on the forward record of one document.
//!
//! The methods that evaluate a query node return its score if the document matches it, and `None`
//! otherwise.
//!
//! A *forward record* lists the values of a document, with one *section* for each field. The
//! *forms* of a query word are the word itself and the other terms with the same stem. The
//! evaluation of a document never pauses, but it gives up if the request exceeds its budget.

use std::ops::RangeBounds;

use super::Matcher;
use super::proximity::{self, Windows};
use crate::postings::{ForwardRecord, Postings, RecordHeader, TermId, unpack_number};
use crate::query::{FieldFilter, Proximity, QueryNode};
use crate::schema::Language;
use crate::work::WorkBudget;

/// An optional output parameter. If present, a matching node merges the positions of its words into
/// this sorted list, so that an enclosing intersection can check their proximity.
type Positions<'p> = Option<&'p mut Vec<u32>>;

pub struct Evaluator<'a> {
    pub matcher: &'a Matcher,
    pub postings: &'a Postings,
    pub record: ForwardRecord<'a>,
    pub header: RecordHeader,
    pub budget: &'a mut WorkBudget,
    /// Tells whether the document satisfies the VECTOR_RANGE clause with the given number.
    pub in_range: &'a mut dyn FnMut(usize, &mut WorkBudget) -> bool,
}

impl Evaluator<'_> {
    pub fn score(&mut self) -> Option<f64> {
        let root = &self.matcher.query.root;
        let mut score = self.node(root, None)?;
        let Some(scoring) = &self.matcher.scoring else { return Some(0.0) };
        if scoring.has_distance_penalty() {
            score /= self.squared_distances(root).sqrt().max(1.0);
        }
        Some(scoring.document_score(score, &self.header))
    }

    fn node(&mut self, node: &QueryNode, positions: Positions<'_>) -> Option<f64> {
        self.budget.try_spend(1).ok()?;
        match node {
            QueryNode::All => Some(0.0),
            QueryNode::Nothing => None,
            QueryNode::Word(nth) => self.word(*nth, positions),
            QueryNode::Pattern(nth) => self.pattern(*nth, positions),
            QueryNode::VectorRange(nth) => (self.in_range)(*nth, self.budget).then_some(0.0),
            QueryNode::Field(field, filter) => self.matches_filter(*field, filter).then_some(0.0),
            QueryNode::And(operands, proximity) => {
                self.intersection(operands, *proximity, positions)
            }
            QueryNode::Or(operands) => self.union(operands, positions),
            QueryNode::Not(operand) => self.node(operand, None).is_none().then_some(0.0),
            QueryNode::Optional(operand) => self.node(operand, positions).or(Some(0.0)),
            QueryNode::Weighted(operand, weight) => Some(self.node(operand, positions)? * weight),
        }
    }

    fn intersection(
        &mut self,
        operands: &[QueryNode],
        proximity: Proximity,
        positions: Positions<'_>,
    ) -> Option<f64> {
        let needs_positions = positions.is_some() || proximity != Proximity::default();
        let mut score = 0.0;
        let mut windows = Windows::new(proximity);
        let mut operand_positions = Vec::new();
        let mut all_positions = Vec::new();

        for operand in operands {
            operand_positions.clear();
            let output = if needs_positions { Some(&mut operand_positions) } else { None };
            score += self.node(operand, output)?;
            if operand_positions.is_empty() {
                continue;
            }

            let merged = windows.len() + operand_positions.len();
            self.budget.try_spend(12 + 3 * merged + all_positions.len()).ok()?;
            windows.add(&operand_positions);
            // Only an ordered match can fail early. Otherwise, a later operand may still fill a gap
            // between the earlier ones.
            if proximity.in_order && !windows.are_near() {
                return None;
            }
            if positions.is_some() {
                proximity::merge(&mut all_positions, &operand_positions);
            }
        }

        if !windows.are_near() {
            return None;
        }
        if let Some(positions) = positions {
            self.budget.spend(positions.len());
            proximity::merge(positions, &all_positions);
        }
        Some(score)
    }

    fn union(&mut self, operands: &[QueryNode], mut positions: Positions<'_>) -> Option<f64> {
        let mut total = None;
        for operand in operands {
            let Some(score) = self.node(operand, positions.as_deref_mut()) else { continue };
            total = Some(self.add_to_union(total, score));

            // The remaining operands could only add to the score and the positions.
            if self.matcher.scoring.is_none() && positions.is_none() {
                break;
            }
        }
        total
    }

    fn word(&mut self, nth: usize, mut positions: Positions<'_>) -> Option<f64> {
        let forms = &self.matcher.forms[nth];
        let scope = &self.matcher.query.words[nth].scope;

        // Sum the weighted frequencies of the word itself and of its other forms separately,
        // because they have different inverse document frequencies.
        let mut literal = None;
        let mut other_forms = None;
        for section in self.record.sections() {
            self.budget.spend(2);
            let Some(field) = self.postings.text_field(section.field) else { continue };
            if !scope.contains(section.field) {
                continue;
            }

            self.budget.spend(4 + 2 * forms.others.len());
            let language = if field.is_stemmed { self.header.language.bit() } else { 0 };
            // The scope of a phonetic code has only PHONETIC fields.
            forms.search(&section, language | Language::PHONETIC.bit(), |term, found| {
                self.budget.spend(1 + found.len() / 4);
                let sum = if Some(term) == forms.literal { &mut literal } else { &mut other_forms };
                *sum.get_or_insert(0.0) += found.len() as f64 * field.weight;
                if let Some(positions) = &mut positions {
                    positions.extend(found.map(|index| section.position(index)));
                }
            });
        }

        let literal = literal.map(|frequency| self.term_score(frequency, forms.literal_idf));
        let score = match other_forms {
            Some(frequency) => {
                self.add_to_union(literal, self.term_score(frequency, forms.others_idf))
            }
            None => literal?,
        };
        self.sort_and_dedup(positions);
        Some(score)
    }

    fn pattern(&mut self, nth: usize, mut positions: Positions<'_>) -> Option<f64> {
        let scope = &self.matcher.query.patterns[nth].1;
        let mut hits = Vec::new();
        for section in self.record.sections() {
            self.budget.spend(2);
            let Some(field) = self.postings.text_field(section.field) else { continue };
            if !scope.contains(section.field) {
                continue;
            }

            self.budget.spend(4 + 4 * section.len());
            // The terms of a section are sorted, so the occurrences of a term are adjacent.
            let mut previous = None;
            for term in section.terms() {
                let is_first = previous.replace(term) != Some(term);
                if is_first && self.term_matches_pattern(nth, term) {
                    let found = section.occurrences(term);
                    hits.push((term, found.len() as f64 * field.weight));
                    if let Some(positions) = &mut positions {
                        positions.extend(found.map(|index| section.position(index)));
                    }
                }
            }
        }

        self.sort_and_dedup(positions);
        self.pattern_score(hits)
    }

    /// Uses the planner's set of matching terms if the dictionary has not changed since it was
    /// computed, and otherwise matches the text of the term.
    fn term_matches_pattern(&mut self, nth_pattern: usize, term: TermId) -> bool {
        let terms = self.postings.terms();
        match &self.matcher.expansions[nth_pattern] {
            Some(known) if known.version == terms.version() => known.terms.contains(term),
            _ => {
                let (pattern, _) = &self.matcher.query.patterns[nth_pattern];
                pattern.matches(terms.term(term).text(), self.budget)
            }
        }
    }

    /// Scores the terms that match a pattern. `hits` has the weighted frequency of each term, once
    /// per field in which it occurs.
    fn pattern_score(&mut self, mut hits: Vec<(TermId, f64)>) -> Option<f64> {
        if self.matcher.scoring.is_none() {
            return if hits.is_empty() { None } else { Some(0.0) };
        }
        let terms = self.postings.terms();
        self.budget.spend(30 * hits.len());

        // Sort by text, so that the floating-point sum does not depend on the term IDs.
        hits.sort_by_key(|&(term, _)| terms.term(term).text());
        let mut total = None;
        for same_term in hits.chunk_by(|a, b| a.0 == b.0) {
            let term = terms.term(same_term[0].0);
            let idf = self.matcher.pattern_idf(term.text(), term.docs.len());
            let frequency = same_term.iter().map(|&(_, frequency)| frequency).sum();
            total = Some(self.add_to_union(total, self.term_score(frequency, idf)));
        }
        total
    }

    fn matches_filter(&mut self, field: usize, filter: &FieldFilter) -> bool {
        self.budget.spend(1 + field / 2);
        let Some(section) = self.record.section(field) else {
            return matches!(filter, FieldFilter::Missing);
        };

        let mut values = section.values();
        match filter {
            FieldFilter::Missing => false,
            FieldFilter::Numbers(interval) => {
                self.budget.spend(section.len());
                values.any(|value| interval.contains(&unpack_number(value)))
            }
            FieldFilter::Area(circle) => {
                self.budget.spend(10 * section.len());
                values.any(|geohash| circle.contains(geohash))
            }
            FieldFilter::Tags { exact, patterns } => {
                self.budget.spend((10 + 4 * (exact.len() + 1).ilog2() as usize) * section.len());
                let tags = self.postings.tag_dictionary(field).expect("the parser checks fields");
                values.map(|id| tags.term(id as TermId).text()).any(|tag| {
                    self.budget.has_failed()
                        || exact.binary_search_by_key(&tag, Vec::as_slice).is_ok()
                        || patterns.iter().any(|pattern| pattern.matches(tag, self.budget))
                })
            }
        }
    }

    /// Sums the squares of the minimum distances between consecutive operands of the top-level
    /// intersection. Some scorers use this to penalize matches whose words are far apart.
    fn squared_distances(&mut self, root: &QueryNode) -> f64 {
        let operands = match root {
            QueryNode::And(operands, _) => operands,
            QueryNode::Weighted(operand, _) => return self.squared_distances(operand),
            _ => return 0.0,
        };

        let mut sum = 0.0;
        let mut previous = Vec::new();
        for operand in operands {
            let mut positions = Vec::new();
            self.node(operand, Some(&mut positions));
            if !positions.is_empty() {
                self.budget.spend(3 * previous.len());
                sum += f64::from(proximity::distance(&previous, &positions).unwrap_or(0)).powi(2);
                previous = positions;
            }
        }
        sum
    }

    fn term_score(&self, frequency: f64, idf: f64) -> f64 {
        self.matcher.scoring.map_or(0.0, |scoring| scoring.term_score(frequency, idf, &self.header))
    }

    fn add_to_union(&self, total: Option<f64>, score: f64) -> f64 {
        self.matcher.scoring.map_or(0.0, |scoring| scoring.union_score(total.unwrap_or(0.0), score))
    }

    fn sort_and_dedup(&mut self, positions: Positions<'_>) {
        if let Some(positions) = positions {
            self.budget.spend(positions.len());
            proximity::sort_and_dedup(positions);
        }
    }
}
