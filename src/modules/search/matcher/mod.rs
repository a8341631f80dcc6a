//! Finds and scores the documents that match a query.
//!
//! [`Matcher::judge`] decides about one document, from its present record. [`Matcher::plan`] only
//! narrows down the documents that are worth judging. The index may change between any two calls.
//! The plan then says nothing about the changed documents, but stays right for all others.
//!
//! - `judge`: evaluates the query on a record. `nearness`: phrases and slop. `scoring`: formulas.
//! - `plan`: evaluates the query on the postings, in steps. `scan`: walks over terms and numbers.
//! - `marks`: the words that HIGHLIGHT shows.

mod judge;
mod marks;
mod nearness;
mod plan;
mod scan;
mod scoring;
#[cfg(test)]
mod tests;

use std::ops::Range;

use judge::Judge;
use plan::{Planner, Task};
use roaring::RoaringBitmap;
pub use scan::TermScan;
use scoring::Scoring;

use crate::postings::{Dictionary, Postings, Section, TermId};
use crate::query::{Query, Word};
use crate::schema::text::Languages;
use crate::work::Allowance;
use crate::{DocId, DocSet};

/// Up to this many words, reading all is faster than a binary search for each form of a word.
const SHORT_TEXT_WORDS: usize = 24;

pub struct Matcher {
    query: Query,
    scoring: Option<Scoring>,
    /// One for each word of the query.
    forms: Vec<Forms>,
    /// The version of the dictionary to which `forms` belongs.
    version: u64,
    /// One for each pattern of the query.
    expansions: Vec<Option<Expansion>>,
    task: Task,
}

#[derive(Debug)]
pub struct Candidates {
    /// At least the matching documents.
    pub docs: DocSet,
    /// Whether all of them match.
    pub is_exact: bool,
}

/// The terms that match a word.
#[derive(Default)]
struct Forms {
    literal: Option<TermId>,
    /// The other terms with the stem of the word. They match only in fields with stems, and in
    /// documents of these languages.
    others: Vec<(TermId, Languages)>,
    /// A Bloom filter of `others`, with the bit `term % 64` for each.
    others_filter: u64,
    /// The inverse document frequencies stay as they were at first, so all scores are comparable.
    literal_idf: f64,
    others_idf: f64,
}

/// All terms that match a pattern in one version of the dictionary. It spares comparisons of text.
#[derive(Clone)]
struct Expansion {
    terms: RoaringBitmap,
    version: u64,
}

impl Matcher {
    /// Without `with_scores`, each match has the score 0.
    pub fn new(query: Query, postings: &Postings, with_scores: bool) -> Matcher {
        let scoring = with_scores.then(|| Scoring::new(&query, postings));
        let terms = postings.terms();
        let forms = query.words.iter().map(|word| Forms::new(word, terms, scoring)).collect();
        let expansions = vec![None; query.patterns.len()];
        let version = terms.version();
        Matcher { query, scoring, forms, version, expansions, task: Task::default() }
    }

    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Returns the score of each match, if it is the same for all present documents.
    pub fn common_score(&self, postings: &Postings) -> Option<f64> {
        self.scoring.map_or(Some(0.0), |scoring| scoring.common(postings))
    }

    /// Returns `None` if the allowance is spent. The next call then goes on. `ranges` has at least
    /// the documents in each vector range of the query.
    pub fn plan(
        &mut self,
        postings: &Postings,
        ranges: &[DocSet],
        allowance: &mut Allowance,
    ) -> Option<Candidates> {
        self.refresh(postings);
        let Matcher { query, forms, expansions, task, .. } = self;
        Planner { query, forms, expansions, postings, ranges, allowance }.plan(task)
    }

    /// Returns the score if the document exists and matches. A score is never NaN. `in_range` says
    /// whether the document is in the nth vector range. It is asked only if that can matter.
    pub fn judge(
        &mut self,
        postings: &Postings,
        id: DocId,
        allowance: &mut Allowance,
        in_range: &mut dyn FnMut(usize, &mut Allowance) -> bool,
    ) -> Option<f64> {
        self.refresh(postings);
        allowance.spend(10);
        let record = postings.record(id)?;
        let header = record.header();
        Judge { matcher: self, postings, record, header, allowance, in_range }.score()
    }

    fn refresh(&mut self, postings: &Postings) {
        let terms = postings.terms();
        if self.version != terms.version() {
            self.version = terms.version();
            for (forms, word) in self.forms.iter_mut().zip(&self.query.words) {
                forms.find(word, terms);
            }
        }
    }
}

impl Forms {
    fn new(word: &Word, terms: &Dictionary, scoring: Option<Scoring>) -> Forms {
        let mut forms = Forms::default();
        forms.find(word, terms);
        if let Some(scoring) = scoring {
            let docs = |id| terms.term(id).docs.len();
            forms.literal_idf = scoring.idf(forms.literal.map_or(0, docs));
            // A rare form of a frequent word must not count more than the word itself.
            forms.others_idf = scoring.idf(forms.all().map(docs).sum());
        }
        forms
    }

    fn find(&mut self, word: &Word, terms: &Dictionary) {
        self.literal = terms.find(&word.term);
        self.others.clear();
        let Some(stem) = &word.stem else { return };
        self.others.extend(terms.find(stem).map(|id| (id, Languages::MAX)));
        self.others.extend(terms.forms(stem).map(|(id, language)| (id, language.bit())));
        self.others.retain(|&(id, _)| Some(id) != self.literal);
        // A sum of floats depends on its order, and a replica may have other numbers for its terms.
        self.others.sort_by_key(|&(id, _)| terms.term(id).text());
        self.others_filter = self.others.iter().fold(0, |bits, (id, _)| bits | 1 << (id % 64));
    }

    /// Passes each form in a text to `found`, with indexes at which it occurs. `language` is that
    /// of the text, or 0 if the text has no stems.
    fn search(
        &self,
        text: &Section<'_>,
        language: Languages,
        mut found: impl FnMut(TermId, Range<usize>),
    ) {
        let others = || self.others.iter().filter(|form| form.1 & language != 0).map(|form| form.0);
        if text.len() <= SHORT_TEXT_WORDS {
            for (index, term) in text.terms().enumerate() {
                let may_be_other = self.others_filter >> (term % 64) & 1 != 0;
                if Some(term) == self.literal || may_be_other && others().any(|id| id == term) {
                    found(term, index..index + 1);
                }
            }
        } else {
            for term in self.literal.into_iter().chain(others()) {
                let indexes = text.occurrences(term);
                if !indexes.is_empty() {
                    found(term, indexes);
                }
            }
        }
    }

    fn all(&self) -> impl Iterator<Item = TermId> {
        self.literal.into_iter().chain(self.others.iter().map(|&(id, _)| id))
    }
}
