//! Finds the words of a text that match a query, for HIGHLIGHT, SUMMARIZE and `matched_terms()`.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Matcher;
use crate::query::{Pattern, Query, QueryNode};
use crate::schema::{FieldFlags, IndexDefinition, text};
use crate::work::WorkBudget;

impl Matcher {
    /// Returns the byte ranges of the matching words in a value of a TEXT field, in ascending
    /// order. The words of a phrase also match where they occur outside of that phrase.
    pub fn matching_words(
        &self,
        definition: &IndexDefinition,
        field: usize,
        text: &[u8],
    ) -> Vec<Range<usize>> {
        let mut query_terms = QueryTerms::default();
        query_terms.add(&self.query, &self.query.root, field);
        if definition.fields[field].flags.contains(FieldFlags::NOSTEM) {
            query_terms.stems.clear();
        }

        let is_match = |word: &Range<usize>| {
            let term = text::term_of(&text[word.clone()]);
            !definition.stop_words.contains(&term)
                && query_terms.contains(&term, self.query.language)
        };
        text::words(text).filter(is_match).collect()
    }
}

/// The terms, stems and patterns that a query searches for in one field. Negated clauses are left
/// out.
#[derive(Default)]
struct QueryTerms<'a> {
    terms: BTreeSet<&'a [u8]>,
    stems: BTreeSet<&'a [u8]>,
    patterns: Vec<&'a Pattern>,
}

impl<'a> QueryTerms<'a> {
    fn add(&mut self, query: &'a Query, node: &QueryNode, field: usize) {
        match node {
            QueryNode::Word(nth) if query.words[*nth].scope.contains(field) => {
                self.terms.insert(&query.words[*nth].term);
                self.stems.extend(query.words[*nth].stem.as_deref());
            }
            QueryNode::Pattern(nth) if query.patterns[*nth].1.contains(field) => {
                self.patterns.push(&query.patterns[*nth].0);
            }
            QueryNode::And(operands, _) | QueryNode::Or(operands) => {
                for operand in operands {
                    self.add(query, operand, field);
                }
            }
            QueryNode::Optional(operand) | QueryNode::Weighted(operand, _) => {
                self.add(query, operand, field)
            }
            _ => {}
        }
    }

    fn contains(&self, term: &[u8], language: text::Language) -> bool {
        self.terms.contains(term)
            || self.stems.contains(term)
            || self.patterns.iter().any(|pattern| pattern.matches(term, &mut WorkBudget::new(0)))
            || (!self.stems.is_empty()
                && language.stem(term).is_some_and(|stem| self.stems.contains(&stem[..])))
    }
}
