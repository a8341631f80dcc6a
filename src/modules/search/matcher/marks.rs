//! Finds the words of a text that a query asks for.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Matcher;
use crate::query::{Node, Pattern, Query};
use crate::schema::{Definition, FieldFlags, text};
use crate::work::Allowance;

impl Matcher {
    /// Returns the places of the matching words in a value of a TEXT field, in ascending order. The
    /// words of a phrase match also where they stand alone.
    pub fn marks(&self, definition: &Definition, field: usize, text: &[u8]) -> Vec<Range<usize>> {
        let mut sought = Sought::default();
        sought.add(&self.query, &self.query.root, field);
        if definition.fields[field].flags.contains(FieldFlags::NOSTEM) {
            sought.stems.clear();
        }
        let is_marked = |word: &Range<usize>| {
            let term = text::term_of(&text[word.clone()]);
            !definition.stop_words.contains(&term) && sought.contains(&term, self.query.language)
        };
        text::words(text).filter(is_marked).collect()
    }
}

#[derive(Default)]
struct Sought<'a> {
    terms: BTreeSet<&'a [u8]>,
    stems: BTreeSet<&'a [u8]>,
    patterns: Vec<&'a Pattern>,
}

impl<'a> Sought<'a> {
    fn add(&mut self, query: &'a Query, node: &Node, field: usize) {
        match node {
            Node::Word(nth) if query.words[*nth].scope.contains(field) => {
                self.terms.insert(&query.words[*nth].term);
                self.stems.extend(query.words[*nth].stem.as_deref());
            }
            Node::Pattern(nth) if query.patterns[*nth].1.contains(field) => {
                self.patterns.push(&query.patterns[*nth].0);
            }
            Node::And(operands, _) | Node::Or(operands) => {
                operands.iter().for_each(|operand| self.add(query, operand, field));
            }
            Node::Optional(operand) | Node::Weighted(operand, _) => self.add(query, operand, field),
            _ => {}
        }
    }

    fn contains(&self, term: &[u8], language: text::Language) -> bool {
        self.terms.contains(term)
            || self.stems.contains(term)
            || self.patterns.iter().any(|pattern| pattern.matches(term, &mut Allowance::new(0)))
            || !self.stems.is_empty()
                && language.stem(term).is_some_and(|stem| self.stems.contains(&stem[..]))
    }
}
