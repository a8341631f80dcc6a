//! Finds the words of a text that match a query, for HIGHLIGHT, SUMMARIZE and `matched_terms()`.

use std::collections::BTreeSet;
use std::ops::Range;

use base::budget::OverBudget;

use super::Matcher;
use crate::query::{Pattern, Query, QueryNode};
use crate::schema::{FieldFlags, IndexDefinition, Language, text};
use crate::work::WorkBudget;

/// The cost of collecting one clause of the query, and of looking up one word of the text.
const WORD_UNITS: usize = 15;

impl Matcher {
    /// Returns the byte ranges of the matching words in a value of a TEXT field, in ascending
    /// order. The words of a phrase also match where they occur outside of that phrase. Bigrams
    /// that overlap are merged into one range.
    pub fn matching_words(
        &self,
        definition: &IndexDefinition,
        field: usize,
        text: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<Vec<Range<usize>>, OverBudget> {
        let mut query_terms = QueryTerms::default();
        budget.try_spend(WORD_UNITS * query_terms.add(&self.query, &self.query.root, field))?;
        if definition.fields[field].flags.contains(FieldFlags::NOSTEM) {
            query_terms.stems.clear();
        }

        budget.try_spend(text.len() / 2)?;
        let mut matches: Vec<Range<usize>> = Vec::new();
        let mut buffer = Vec::new();
        for token in text::tokens(text) {
            budget.try_spend(WORD_UNITS)?;
            let term = text::term_in(&text[token.range.clone()], &mut buffer);
            if term.is_empty()
                || definition.stop_words.contains(term)
                || !query_terms.contains(term, self.query.language, budget)
            {
                continue;
            }

            // A search for one character matches the bigrams that start with it.
            let mut range = token.range;
            if token.kind == text::TokenKind::Bigram && !query_terms.terms.contains(term) {
                let first = text::term_in(&text[range.start..token.own_end], &mut buffer);
                if query_terms.contains(first, self.query.language, budget) {
                    range.end = token.own_end;
                }
            }
            match matches.last_mut() {
                Some(last) if last.end > range.start => last.end = range.end,
                _ => matches.push(range),
            }
        }
        Ok(matches)
    }
}

/// The terms, stems and patterns that a query searches for in one field. Negated clauses are left
/// out.
#[derive(Default)]
struct QueryTerms<'a> {
    terms: BTreeSet<&'a [u8]>,
    stems: BTreeSet<&'a [u8]>,
    phonetic_codes: BTreeSet<&'a [u8]>,
    patterns: Vec<&'a Pattern>,
}

impl<'a> QueryTerms<'a> {
    /// Returns the number of nodes visited.
    fn add(&mut self, query: &'a Query, node: &QueryNode, field: usize) -> usize {
        let mut visited = 1;
        match node {
            QueryNode::Word(nth) if query.words[*nth].scope.contains(field) => {
                let word = &query.words[*nth];
                if word.is_phonetic() {
                    self.phonetic_codes.insert(&word.term);
                } else {
                    self.terms.insert(&word.term);
                    self.stems.extend(word.stem.as_deref());
                }
            }
            QueryNode::Pattern(nth) if query.patterns[*nth].1.contains(field) => {
                self.patterns.push(&query.patterns[*nth].0);
            }
            QueryNode::And(operands, _) | QueryNode::Or(operands) => {
                for operand in operands {
                    visited += self.add(query, operand, field);
                }
            }
            QueryNode::Optional(operand) | QueryNode::Weighted(operand, _) => {
                visited += self.add(query, operand, field);
            }
            _ => {}
        }
        visited
    }

    fn contains(&self, term: &[u8], language: Language, budget: &mut WorkBudget) -> bool {
        if self.terms.contains(term)
            || self.stems.contains(term)
            || self.patterns.iter().any(|pattern| pattern.matches(term, budget))
        {
            return true;
        }

        let by_language = [(language, &self.stems), (Language::PHONETIC, &self.phonetic_codes)];
        by_language.into_iter().any(|(language, stems)| {
            !stems.is_empty()
                && budget.try_spend(text::STEM_UNITS).is_ok()
                && language.stem(term).is_some_and(|stem| stems.contains(&stem[..]))
        })
    }
}
