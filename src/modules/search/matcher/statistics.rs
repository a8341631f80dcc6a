//! The statistics from which scores are computed, summed over all shards, so that a document gets
//! the score that it would get on a single node.
//!
//! Each shard counts its own documents ([`StatisticsCounter`]), the coordinator adds up their
//! numbers ([`StatisticsMerger`]), and the shards then use the sums ([`Matcher::use_statistics`]).
//! Documents in hidden slots are left out, because another shard counts them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::forms::Form;
use super::{FORM_UNITS, Matcher, TermScan};
use crate::DocSet;
use crate::index::Index;
use crate::postings::{Postings, TermId};
use crate::query::Scorer;
use crate::value::{Value, decode_bytes, decode_count, encode_bytes, encode_count};
use crate::work::WorkBudget;

/// The estimated size of an entry of [`TermCounts`], excluding its text.
const TERM_BYTES: usize = 80;
/// The cost of adding a term to [`TermCounts`].
const TERM_UNITS: usize = 40;

/// The statistics for one query. Cloning them is cheap.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Statistics {
    totals: Totals,
    /// The terms that match the patterns of the query, in order, with their document frequencies.
    terms: Arc<[(Box<[u8]>, usize)]>,
    /// The score by which BM25STD.NORM divides, once it is known.
    pub top_score: Option<f64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Totals {
    docs: usize,
    /// The sum of the lengths of the documents.
    length: f64,
    /// For each word of the query, the document frequency of the word itself, and the sum of those
    /// of all its forms.
    words: Vec<[usize; 2]>,
}

/// The document frequencies of terms.
#[derive(Default)]
struct TermCounts {
    by_text: BTreeMap<Box<[u8]>, usize>,
    bytes: usize,
}

impl Statistics {
    /// Appends the top score, the totals, and then each term with its frequency.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.top_score.map_or(Value::Missing, Value::Number).encode(out);
        self.totals.encode(out);
        encode_terms(self.terms.iter().map(|(text, docs)| (&text[..], *docs)), out);
    }

    /// Returns `None` if the input is malformed.
    pub fn decode(mut input: &[u8]) -> Option<Statistics> {
        let top_score = Value::decode(&mut input)?.to_number().filter(|score| !score.is_nan());
        let totals = Totals::decode(&mut input)?;
        let mut terms = Vec::new();
        while !input.is_empty() {
            terms.push((decode_bytes(&mut input)?.into(), decode_count(&mut input)?));
        }
        Some(Statistics { totals, terms: terms.into(), top_score })
    }
}

impl Totals {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_count(self.docs, out);
        Value::Number(self.length).encode(out);
        encode_count(self.words.len(), out);
        for &docs in self.words.as_flattened() {
            encode_count(docs, out);
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Totals> {
        let docs = decode_count(input)?;
        let length = Value::decode(input)?.to_number()?;
        let mut words = Vec::new();
        for _ in 0..decode_count(input)? {
            words.push([decode_count(input)?, decode_count(input)?]);
        }
        Some(Totals { docs, length, words })
    }
}

fn encode_terms<'a>(terms: impl Iterator<Item = (&'a [u8], usize)>, out: &mut Vec<u8>) {
    for (text, docs) in terms {
        encode_bytes(text, out);
        encode_count(docs, out);
    }
}

impl TermCounts {
    fn of(&mut self, text: &[u8]) -> &mut usize {
        self.by_text.entry(text.into()).or_insert_with(|| {
            self.bytes += TERM_BYTES + text.len();
            0
        })
    }
}

impl Matcher {
    /// Returns true if the scores depend on the statistics of the index.
    pub fn needs_statistics(&self) -> bool {
        self.scoring.is_some_and(|scoring| scoring.uses_statistics())
    }

    /// Returns true if the scores that the client sees depend on the best one.
    pub fn needs_top_score(&self) -> bool {
        self.scoring.is_some() && self.query.scorer == Scorer::Bm25StdNorm
    }

    /// Returns the best score in the cluster, if that is known.
    pub fn top_score(&self) -> Option<f64> {
        self.statistics.as_ref()?.top_score
    }

    /// Makes a matcher that has not run yet score with these statistics. Returns false if they are
    /// for a query with other words.
    pub fn use_statistics(&mut self, statistics: Statistics) -> bool {
        if let Some(scoring) = &mut self.scoring
            && scoring.uses_statistics()
        {
            let Totals { docs, length, words } = &statistics.totals;
            if words.len() != self.forms.len() {
                return false;
            }

            scoring.set_totals(*docs, *length);
            for (forms, &[literal_docs, all_docs]) in self.forms.iter_mut().zip(words) {
                forms.literal_idf = scoring.idf(literal_docs);
                forms.others_idf = scoring.idf(all_docs);
            }
        }
        self.statistics = Some(statistics);
        true
    }

    /// Returns the inverse document frequency of a term that matches a pattern, and that occurs in
    /// `local_docs` documents of this node. It is 0 without scoring.
    pub(super) fn pattern_idf(&self, text: &[u8], local_docs: usize) -> f64 {
        let terms = self.statistics.as_ref().map_or(&[][..], |statistics| &statistics.terms);
        let docs = match terms.binary_search_by_key(&text, |(term, _)| term) {
            Ok(at) => terms[at].1,
            // There are no other shards, or the term is newer than the statistics.
            Err(_) => local_docs,
        };
        self.scoring.map_or(0.0, |scoring| scoring.idf(docs))
    }
}

/// Computes the statistics of one shard, in steps. Documents can change in between, so each number
/// is as of the step that computes it.
#[derive(Default)]
pub struct StatisticsCounter {
    totals: Totals,
    terms: TermCounts,
    /// The number of patterns whose terms have all been found.
    patterns_done: usize,
    scan: TermScan,
}

impl StatisticsCounter {
    /// Counts until the budget is spent. Returns true when the statistics are complete.
    pub fn advance(
        &mut self,
        matcher: &mut Matcher,
        index: &Index,
        budget: &mut WorkBudget,
    ) -> bool {
        let postings = &index.postings;
        let hidden = index.hidden();
        matcher.refresh(postings);
        while let Some(forms) = matcher.forms.get(self.totals.words.len()) {
            if budget.is_spent() {
                return false;
            }
            budget.begin_item(0);
            let mut count = |form: Form| {
                let (docs, units) = visible_docs(postings, form.term, hidden);
                budget.spend(units);
                docs
            };
            let literal_docs = forms.literal.map_or(0, &mut count);
            self.totals.words.push([literal_docs, forms.all().map(count).sum()]);
        }

        while let Some((pattern, _)) = matcher.query.patterns.get(self.patterns_done) {
            if budget.is_spent() {
                return false;
            }
            let mut found = |term| {
                let (docs, units) = visible_docs(postings, term, hidden);
                *self.terms.of(postings.terms().term(term).text) = docs;
                TERM_UNITS + units
            };
            if self.scan.step(postings.terms(), pattern, budget, &mut found) {
                self.scan = TermScan::default();
                self.patterns_done += 1;
            }
        }

        self.totals.docs = index.visible_count();
        self.totals.length = index.visible_length();
        true
    }

    /// Returns the input for a [`StatisticsMerger`]: the totals, and each term with its frequency.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.totals.encode(&mut out);
        encode_terms(self.terms.by_text.iter().map(|(text, docs)| (&text[..], *docs)), &mut out);
        out
    }

    pub fn heap_bytes(&self) -> usize {
        self.terms.bytes
    }
}

/// Returns the number of documents that have a term and are not hidden, and the cost of counting.
fn visible_docs(postings: &Postings, term: TermId, hidden: &DocSet) -> (usize, usize) {
    let (docs, units) = postings.terms().term(term).docs.count_except(hidden);
    (docs, FORM_UNITS + units)
}

/// Adds up the statistics of the shards.
#[derive(Default)]
pub struct StatisticsMerger {
    totals: Totals,
    terms: TermCounts,
}

impl StatisticsMerger {
    /// Consumes the totals with which a shard's statistics start. Returns `None` if they are
    /// malformed.
    pub fn add_totals(&mut self, input: &mut &[u8]) -> Option<()> {
        let Totals { docs, length, words } = Totals::decode(input)?;
        self.totals.docs = self.totals.docs.saturating_add(docs);
        self.totals.length += length;

        self.totals.words.resize(words.len(), [0; 2]);
        let sums = self.totals.words.as_flattened_mut();
        for (sum, &docs) in sums.iter_mut().zip(words.as_flattened()) {
            *sum = sum.saturating_add(docs);
        }
        Some(())
    }

    /// Consumes one of the terms that follow the totals. Returns `None` if it is malformed.
    pub fn add_term(&mut self, input: &mut &[u8], budget: &mut WorkBudget) -> Option<()> {
        let text = decode_bytes(input)?;
        budget.begin_item(text.len());
        budget.spend(TERM_UNITS);

        let sum = self.terms.of(text);
        *sum = sum.saturating_add(decode_count(input)?);
        Some(())
    }

    /// Returns the sums. [`Self::heap_bytes`] remains an estimate of their size.
    pub fn finish(&mut self) -> Statistics {
        let terms = std::mem::take(&mut self.terms.by_text).into_iter().collect();
        Statistics { totals: std::mem::take(&mut self.totals), terms, top_score: None }
    }

    pub fn heap_bytes(&self) -> usize {
        self.terms.bytes
    }
}
