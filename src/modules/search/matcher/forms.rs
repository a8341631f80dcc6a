//! The terms that match a word or a pattern of a query, and which of their postings count.

use base::sort::CompactSort;
use roaring::RoaringBitmap;

use super::scoring::Scoring;
use crate::postings::{Posting, Postings, TermDictionary, TermId, TextField};
use crate::query::{FieldScope, Word};
use crate::schema::text::{Language, Languages};

/// A term that matches a clause of the query.
#[derive(Clone, Copy)]
pub struct Form {
    pub term: TermId,
    /// `None` if the term matches wherever it occurs. Otherwise it only shares a stem with the
    /// word, and matches in the fields that are stemmed in one of these languages.
    pub languages: Option<Languages>,
}

impl Form {
    pub fn literal(term: TermId) -> Form {
        Form { term, languages: None }
    }

    /// Returns true if the form matches in this field of a document in this language.
    #[inline]
    pub fn matches_in(self, field: &TextField, language: Language) -> bool {
        self.languages.is_none_or(|languages| languages & field.stem_languages(language) != 0)
    }
}

/// The terms that match one word of the query: the word itself, and its other inflected forms.
#[derive(Default)]
pub struct WordForms {
    pub literal: Option<Form>,
    /// The other terms that share the word's stem. They are sorted by text, not by ID: a
    /// floating-point sum depends on the order of its terms, and a replica may have other IDs.
    pub others: Vec<Form>,
    /// The inverse document frequencies are fixed when the query starts, so that all of its scores
    /// are comparable.
    pub literal_idf: f64,
    pub others_idf: f64,
}

impl WordForms {
    pub fn new(word: &Word, terms: &TermDictionary, scoring: Option<Scoring>) -> WordForms {
        let mut forms = WordForms::default();
        forms.find(word, terms);
        if let Some(scoring) = scoring {
            let docs = |form: Form| terms.term(form.term).docs.len();
            let literal_docs = forms.literal.map_or(0, docs);
            let other_docs: usize = forms.others.iter().copied().map(docs).sum();
            forms.literal_idf = scoring.idf(literal_docs);
            // A rare form of a frequent word must not count more than the word itself.
            forms.others_idf = scoring.idf(literal_docs + other_docs);
        }
        forms
    }

    /// Looks up the term IDs of the word and its other forms. The IDF values are left unchanged.
    pub fn find(&mut self, word: &Word, terms: &TermDictionary) {
        let literal = terms.find(&word.term);
        self.literal = literal.map(Form::literal);
        self.others.clear();
        let Some(stem) = &word.stem else { return };

        let stem_itself = terms.find(stem).map(|term| (term, !Language::PHONETIC.bit()));
        let inflected = terms.forms(stem).map(|(term, language)| (term, language.bit()));
        for (term, languages) in stem_itself.into_iter().chain(inflected) {
            match self.others.last_mut() {
                _ if Some(term) == literal => {}
                // A term is listed once for each language in which it has this stem.
                Some(Form { term: last, languages: Some(known) }) if *last == term => {
                    *known |= languages;
                }
                _ => self.others.push(Form { term, languages: Some(languages) }),
            }
        }
        self.others.compact_sort_by_key(|form| terms.term(form.term).text);
    }

    pub fn all(&self) -> impl Iterator<Item = Form> {
        self.literal.into_iter().chain(self.others.iter().copied())
    }
}

/// All terms that match a pattern in one version of the dictionary.
///
/// A term keeps its ID for as long as some document has it. So even when the version is outdated,
/// the expansion remains correct for the documents that have not changed since.
#[derive(Clone, Default)]
pub struct Expansion {
    /// In the order of their texts.
    pub forms: Vec<Form>,
    pub terms: RoaringBitmap,
    pub version: u64,
}

/// Decides which occurrences of a form count, given the fields to which the query restricts it.
#[derive(Clone, Copy)]
pub struct PostingFilter<'a> {
    postings: &'a Postings,
    scope: &'a FieldScope,
    form: Form,
    /// True if all occurrences are known to count.
    accepts_all: bool,
}

impl<'a> PostingFilter<'a> {
    /// An index with more TEXT fields is not checked for whether all occurrences count.
    const CHECKED_FIELDS_MAX: usize = 8;

    pub fn new(postings: &'a Postings, scope: &'a FieldScope, form: Form) -> Self {
        let fields = postings.text_fields();
        let accepts_all = match (scope, form.languages, postings.common_language()) {
            (FieldScope::All, None, _) => true,
            (_, _, Some(language)) if fields.len() <= Self::CHECKED_FIELDS_MAX => {
                let counts =
                    |field| form.matches_in(field, language) && scope.contains(field.position);
                fields.iter().all(counts)
            }
            _ => false,
        };
        PostingFilter { postings, scope, form, accepts_all }
    }

    #[inline]
    pub fn accepts(&self, posting: Posting<'_>) -> bool {
        self.accepts_all || self.frequency(posting).is_some()
    }

    /// Returns the weighted number of the occurrences that count, or `None` if there are none.
    #[inline(always)]
    pub fn frequency(&self, posting: Posting<'_>) -> Option<f64> {
        if self.accepts_all && posting.occurrences.is_default() {
            return Some(self.postings.text_fields()[0].weight);
        }
        self.sum_occurrences(posting)
    }

    fn sum_occurrences(&self, posting: Posting<'_>) -> Option<f64> {
        let mut frequency = None;
        posting.occurrences.for_each(|ordinal, count| {
            let field = &self.postings.text_fields()[ordinal];
            if self.accepts_all || self.counts_in(field, posting) {
                *frequency.get_or_insert(0.0) += f64::from(count) * field.weight;
            }
        });
        frequency
    }

    fn counts_in(&self, field: &TextField, posting: Posting<'_>) -> bool {
        self.scope.contains(field.position)
            && self.form.matches_in(field, self.postings.language(posting.doc))
    }
}
