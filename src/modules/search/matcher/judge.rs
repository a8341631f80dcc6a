//! Evaluates a query on the record of one document. Each function returns the score of a match, or
//! `None`.

use std::ops::RangeBounds;

use super::Matcher;
use super::nearness::{self, Windows};
use crate::postings::{Header, Postings, Record, TermId, unpack_number};
use crate::query::{Filter, Nearness, Node};
use crate::work::Allowance;

/// If the caller needs them, a match merges the positions of its words into this sorted list.
type Positions<'p> = Option<&'p mut Vec<u32>>;

pub struct Judge<'a> {
    pub matcher: &'a Matcher,
    pub postings: &'a Postings,
    pub record: Record<'a>,
    pub header: Header,
    pub allowance: &'a mut Allowance,
    pub in_range: &'a mut dyn FnMut(usize, &mut Allowance) -> bool,
}

impl Judge<'_> {
    pub fn score(&mut self) -> Option<f64> {
        let root = &self.matcher.query.root;
        let mut score = self.node(root, None)?;
        let Some(scoring) = &self.matcher.scoring else { return Some(0.0) };
        if scoring.has_distance_penalty() {
            score /= self.squared_distances(root).sqrt().max(1.0);
        }
        Some(scoring.of_document(score, &self.header))
    }

    fn node(&mut self, node: &Node, positions: Positions<'_>) -> Option<f64> {
        self.allowance.spend(1);
        match node {
            Node::All => Some(0.0),
            Node::Nothing => None,
            Node::Word(nth) => self.word(*nth, positions),
            Node::Pattern(nth) => self.pattern(*nth, positions),
            Node::VectorRange(nth) => (self.in_range)(*nth, self.allowance).then_some(0.0),
            Node::Field(field, filter) => self.passes(*field, filter).then_some(0.0),
            Node::And(operands, nearness) => self.intersection(operands, *nearness, positions),
            Node::Or(operands) => self.union(operands, positions),
            Node::Not(operand) => self.node(operand, None).is_none().then_some(0.0),
            Node::Optional(operand) => self.node(operand, positions).or(Some(0.0)),
            Node::Weighted(operand, weight) => Some(self.node(operand, positions)? * weight),
        }
    }

    fn intersection(
        &mut self,
        operands: &[Node],
        nearness: Nearness,
        positions: Positions<'_>,
    ) -> Option<f64> {
        let needs_positions = positions.is_some() || nearness != Nearness::default();
        let (mut score, mut windows) = (0.0, Windows::new(nearness));
        let (mut of_operand, mut of_all) = (Vec::new(), Vec::new());
        for operand in operands {
            of_operand.clear();
            score += self.node(operand, needs_positions.then_some(&mut of_operand))?;
            if of_operand.is_empty() {
                continue;
            }
            self.allowance.spend(12 + 2 * windows.len() + of_all.len());
            windows.add(&of_operand);
            // Without an order, a later operand may still fill a gap.
            if nearness.in_order && !windows.are_near() {
                return None;
            }
            if positions.is_some() {
                nearness::merge(&mut of_all, &of_operand);
            }
        }
        if !windows.are_near() {
            return None;
        }
        if let Some(positions) = positions {
            nearness::merge(positions, &of_all);
        }
        Some(score)
    }

    fn union(&mut self, operands: &[Node], mut positions: Positions<'_>) -> Option<f64> {
        let mut total = None;
        for operand in operands {
            let Some(score) = self.node(operand, positions.as_deref_mut()) else { continue };
            total = Some(self.unite(total, score));
            if self.matcher.scoring.is_none() && positions.is_none() {
                break;
            }
        }
        total
    }

    fn word(&mut self, nth: usize, mut positions: Positions<'_>) -> Option<f64> {
        let (forms, scope) = (&self.matcher.forms[nth], &self.matcher.query.words[nth].scope);
        let (mut literal, mut others) = (None, None);
        for (section, field) in self.postings.texts(self.record) {
            self.allowance.spend(2);
            if !scope.contains(section.field) {
                continue;
            }
            self.allowance.spend(4 + 2 * forms.others.len());
            let language = if field.is_stemmed { self.header.language.bit() } else { 0 };
            forms.search(&section, language, |term, found| {
                self.allowance.spend(1 + found.len() / 4);
                let sum = if Some(term) == forms.literal { &mut literal } else { &mut others };
                *sum.get_or_insert(0.0) += found.len() as f64 * field.weight;
                if let Some(positions) = &mut positions {
                    positions.extend(found.map(|index| section.position(index)));
                }
            });
        }
        let literal = literal.map(|frequency| self.of_term(frequency, forms.literal_idf));
        let score = match others {
            Some(frequency) => self.unite(literal, self.of_term(frequency, forms.others_idf)),
            None => literal?,
        };
        self.tidy(positions);
        Some(score)
    }

    fn pattern(&mut self, nth: usize, mut positions: Positions<'_>) -> Option<f64> {
        let scope = &self.matcher.query.patterns[nth].1;
        let mut hits = Vec::new();
        for (section, field) in self.postings.texts(self.record) {
            if !scope.contains(section.field) {
                continue;
            }
            self.allowance.spend(4 + 4 * section.len());
            let mut before = None;
            for term in section.terms() {
                let is_first = before.replace(term) != Some(term);
                if is_first && self.fits(nth, term) {
                    let found = section.occurrences(term);
                    hits.push((term, found.len() as f64 * field.weight));
                    if let Some(positions) = &mut positions {
                        positions.extend(found.map(|index| section.position(index)));
                    }
                }
            }
        }
        self.tidy(positions);
        self.of_hits(hits)
    }

    fn fits(&mut self, nth_pattern: usize, term: TermId) -> bool {
        let terms = self.postings.terms();
        match &self.matcher.expansions[nth_pattern] {
            Some(known) if known.version == terms.version() => known.terms.contains(term),
            _ => {
                let (pattern, _) = &self.matcher.query.patterns[nth_pattern];
                pattern.matches(terms.term(term).text(), self.allowance)
            }
        }
    }

    /// Takes the terms that fit a pattern, with their frequencies in single fields.
    fn of_hits(&mut self, mut hits: Vec<(TermId, f64)>) -> Option<f64> {
        let Some(scoring) = &self.matcher.scoring else { return hits.first().map(|_| 0.0) };
        let terms = self.postings.terms();
        self.allowance.spend(30 * hits.len());
        hits.sort_by_key(|&(term, _)| terms.term(term).text());
        hits.chunk_by(|a, b| a.0 == b.0).fold(None, |total, run| {
            let idf = scoring.idf(terms.term(run[0].0).docs.len());
            Some(self.unite(total, self.of_term(run.iter().map(|hit| hit.1).sum(), idf)))
        })
    }

    fn passes(&mut self, field: usize, filter: &Filter) -> bool {
        self.allowance.spend(1 + field / 2);
        let Some(section) = self.record.section(field) else {
            return matches!(filter, Filter::Missing);
        };
        let mut values = section.values();
        match filter {
            Filter::Missing => false,
            Filter::Numbers(interval) => {
                self.allowance.spend(section.len());
                values.any(|value| interval.contains(&unpack_number(value)))
            }
            Filter::Area(circle) => {
                self.allowance.spend(10 * section.len());
                values.any(|geohash| circle.contains(geohash))
            }
            Filter::Tags { exact, patterns } => {
                self.allowance.spend((10 + 4 * (exact.len() + 1).ilog2() as usize) * section.len());
                let tags = self.postings.tag_dictionary(field).expect("the parser checks fields");
                values.map(|id| tags.term(id as TermId).text()).any(|tag| {
                    exact.binary_search_by_key(&tag, Vec::as_slice).is_ok()
                        || patterns.iter().any(|pattern| pattern.matches(tag, self.allowance))
                })
            }
        }
    }

    /// Sums the squares of the least distances between neighbours in the outermost intersection.
    fn squared_distances(&mut self, root: &Node) -> f64 {
        let operands = match root {
            Node::And(operands, _) => operands,
            Node::Weighted(operand, _) => return self.squared_distances(operand),
            _ => return 0.0,
        };
        let (mut sum, mut before) = (0.0, Vec::new());
        for operand in operands {
            let mut positions = Vec::new();
            self.node(operand, Some(&mut positions));
            if !positions.is_empty() {
                sum += f64::from(nearness::distance(&before, &positions).unwrap_or(0)).powi(2);
                before = positions;
            }
        }
        sum
    }

    fn of_term(&self, frequency: f64, idf: f64) -> f64 {
        self.matcher.scoring.map_or(0.0, |scoring| scoring.of_term(frequency, idf, &self.header))
    }

    fn unite(&self, total: Option<f64>, score: f64) -> f64 {
        self.matcher.scoring.map_or(0.0, |scoring| scoring.of_union(total.unwrap_or(0.0), score))
    }

    fn tidy(&mut self, positions: Positions<'_>) {
        if let Some(positions) = positions {
            self.allowance.spend(positions.len());
            nearness::tidy(positions);
        }
    }
}
