//! Finds and scores the documents that match a query.
//!
//! [`Matcher::plan`] uses the inverted index to narrow the search down to a set of candidates.
//! [`Matcher::match_and_score`] then decides whether one document matches, using only its current
//! forward record. The index may change between any two calls. A plan then says nothing about the
//! changed documents, but remains correct for all others.
//!
//! | file | contents |
//! |---|---|
//! | `plan.rs` | incremental evaluation of a query on the inverted index |
//! | `scan.rs` | range scans over terms, numbers and geohashes |
//! | `evaluator.rs` | evaluation of a query on one forward record |
//! | `proximity.rs` | phrases, SLOP and INORDER |
//! | `scoring.rs` | the scoring formulas |
//! | `statistics.rs` | the inputs of these formulas, summed over all shards |
//! | `matching_words.rs` | the words that HIGHLIGHT marks |

mod evaluator;
mod matching_words;
mod plan;
mod proximity;
mod scan;
mod scoring;
mod statistics;
#[cfg(test)]
mod tests;

use std::ops::Range;

use base::budget::OverBudget;
use evaluator::Evaluator;
use plan::{PlanProgress, Planner};
use roaring::RoaringBitmap;
pub use scan::TermScan;
use scoring::Scoring;
pub use statistics::{Statistics, StatisticsCounter, StatisticsMerger};

use crate::postings::{FieldSection, Postings, TermDictionary, TermId};
use crate::query::{Query, Word};
use crate::schema::text::{Language, Languages};
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// For texts of up to this many words, a linear scan is faster than one binary search per word
/// form.
const SHORT_TEXT_WORDS: usize = 24;
/// The cost of finding and sorting one form of a word.
const FORM_UNITS: usize = 15;

/// A query whose words have been resolved against the term dictionary of an index.
pub struct Matcher {
    query: Query,
    scoring: Option<Scoring>,
    /// On a shard, the statistics of the whole cluster.
    statistics: Option<Statistics>,
    /// The matching terms for each entry of [`Query::words`].
    forms: Vec<WordForms>,
    /// The version of the term dictionary in which `forms` was looked up.
    version: u64,
    /// The matching terms for each entry of [`Query::patterns`], if the planner has found them all.
    expansions: Vec<Option<Expansion>>,
    /// Where [`Self::plan`] continues after it has paused.
    progress: PlanProgress,
}

#[derive(Debug)]
pub struct Candidates {
    /// A superset of the matching documents.
    pub docs: DocSet,
    /// True if there are no false positives, so that the documents need no verification.
    pub is_exact: bool,
}

/// The terms that match one word of the query: the word itself, and its other inflected forms.
#[derive(Default)]
struct WordForms {
    literal: Option<TermId>,
    /// The other terms that share the word's stem, each with the languages in which it does. They
    /// match only in stemmed fields of documents in those languages.
    others: Vec<(TermId, Languages)>,
    /// A Bloom filter over `others`, in which each term sets the bit `term % 64`.
    others_filter: u64,
    /// The inverse document frequencies are fixed when the query starts, so that all of its scores
    /// are comparable.
    literal_idf: f64,
    others_idf: f64,
}

/// All terms that match a pattern in one version of the dictionary. While that version is current,
/// a lookup here replaces matching the pattern against the text of a term.
#[derive(Clone)]
struct Expansion {
    terms: RoaringBitmap,
    version: u64,
}

impl Matcher {
    /// If `with_scores` is false, scoring is skipped and every match has the score 0.
    pub fn new(
        query: Query,
        postings: &Postings,
        with_scores: bool,
        budget: &mut WorkBudget,
    ) -> Result<Matcher, OverBudget> {
        let scoring = if with_scores { Some(Scoring::new(&query, postings)) } else { None };
        let terms = postings.terms();
        let mut forms = Vec::with_capacity(query.words.len());
        for word in &query.words {
            let found = WordForms::new(word, terms, scoring);
            budget.spend(FORM_UNITS * found.others.len());
            budget.hold(size_of_val(&found.others[..]))?;
            forms.push(found);
        }

        let expansions = vec![None; query.patterns.len()];
        let version = terms.version();
        Ok(Matcher {
            query,
            scoring,
            statistics: None,
            forms,
            version,
            expansions,
            progress: PlanProgress::default(),
        })
    }

    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Returns the score of a match if it is the same for all documents that are now in the index.
    pub fn common_score(&self, postings: &Postings) -> Option<f64> {
        self.scoring.map_or(Some(0.0), |scoring| scoring.common(postings))
    }

    /// Computes the candidates. Returns `None` if the budget runs out; call it again to continue.
    ///
    /// `ranges` contains, for each VECTOR_RANGE clause, a superset of the documents within that
    /// range.
    pub fn plan(
        &mut self,
        postings: &Postings,
        ranges: &[DocSet],
        budget: &mut WorkBudget,
    ) -> Option<Candidates> {
        self.refresh(postings);
        let Matcher { query, forms, expansions, progress, .. } = self;
        Planner { query, forms, expansions, postings, ranges, budget }.plan(progress)
    }

    /// Returns the score of a document, or `None` if it does not exist or does not match. The score
    /// is never NaN. The result is void if the budget is exceeded.
    ///
    /// `in_range(n, ..)` must tell whether the document satisfies the `n`th VECTOR_RANGE clause. It
    /// is called only if the answer can affect the result.
    pub fn match_and_score(
        &mut self,
        postings: &Postings,
        id: DocId,
        budget: &mut WorkBudget,
        in_range: &mut dyn FnMut(usize, &mut WorkBudget) -> bool,
    ) -> Option<f64> {
        self.refresh(postings);
        budget.spend(10);
        let record = postings.record(id)?;
        budget.begin_item(record.bytes());

        let header = record.header();
        Evaluator { matcher: self, postings, record, header, budget, in_range }.score()
    }

    /// Looks up the words again if the dictionary has changed, because term IDs are reused.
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

impl WordForms {
    fn new(word: &Word, terms: &TermDictionary, scoring: Option<Scoring>) -> WordForms {
        let mut forms = WordForms::default();
        forms.find(word, terms);
        if let Some(scoring) = scoring {
            let docs = |id| terms.term(id).docs.len();
            forms.literal_idf = scoring.idf(forms.literal.map_or(0, docs));
            // A rare form of a frequent word must not count more than the word itself.
            forms.others_idf = scoring.idf(forms.all().map(docs).sum());
        }
        forms
    }

    /// Looks up the term IDs of the word and its other forms. The IDF values are left unchanged.
    fn find(&mut self, word: &Word, terms: &TermDictionary) {
        self.literal = terms.find(&word.term);
        self.others.clear();
        let Some(stem) = &word.stem else { return };

        self.others.extend(terms.find(stem).map(|id| (id, !Language::PHONETIC.bit())));
        self.others.extend(terms.forms(stem).map(|(id, language)| (id, language.bit())));
        self.others.retain(|&(id, _)| Some(id) != self.literal);

        // Sort by text, not by ID: a floating-point sum depends on the order of its terms, and a
        // replica may have assigned different IDs.
        self.others.sort_by_key(|&(id, _)| terms.term(id).text());
        self.others_filter = self.others.iter().fold(0, |bits, (id, _)| bits | (1 << (id % 64)));
    }

    /// Calls `found` for each form of the word that occurs in `text`, with a range of indexes at
    /// which it occurs. `language` is the language bit of the text, or 0 if the field is not
    /// stemmed.
    fn search(
        &self,
        text: &FieldSection<'_>,
        language: Languages,
        mut found: impl FnMut(TermId, Range<usize>),
    ) {
        let other_forms = || {
            self.others.iter().filter(|(_, languages)| languages & language != 0).map(|&(id, _)| id)
        };

        if text.len() <= SHORT_TEXT_WORDS {
            for (index, term) in text.terms().enumerate() {
                let may_be_other = (self.others_filter >> (term % 64)) & 1 != 0;
                if Some(term) == self.literal
                    || (may_be_other && other_forms().any(|id| id == term))
                {
                    found(term, index..index + 1);
                }
            }
        } else {
            for term in self.literal.into_iter().chain(other_forms()) {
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
