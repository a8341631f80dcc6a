//! Turns text into terms. A term is a token that has been unescaped and normalized (see
//! `tokenizer.rs`). Documents and queries are tokenized by the same rules, and need not be valid
//! UTF-8.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use base::budget::{Budget, OverBudget};
use base::resp::Error;
use frostem::{Algorithm, Stemmer};

use super::arguments::error;
use super::phonetic;
pub use super::tokenizer::{
    Token, TokenKind, escape, first_char, is_ideograph, is_word_byte, normalize, term_in, tokens,
    unescape,
};

/// Increase this whenever the terms or the stems of some text may change, which includes a new
/// version of the stemmers and a change to the list of languages.
const TOKENIZER_REVISION: u8 = 1;
/// Identifies the rules by which text becomes terms and stems. Postings that were saved under
/// another version must be discarded. Besides [`TOKENIZER_REVISION`], it covers the Unicode version
/// of each table that we use, so it changes by itself when a crate or the toolchain updates those.
pub const TOKENIZER_VERSION: u64 = {
    const fn packed(major: u64, minor: u64) -> u64 {
        major * 16 + minor
    }
    let case = char::UNICODE_VERSION;
    let forms = unicode_normalization::UNICODE_VERSION;
    let categories = unicode_properties::UNICODE_VERSION;
    let graphemes = unicode_segmentation::UNICODE_VERSION;

    ((TOKENIZER_REVISION as u64) << 48)
        | (packed(case.0 as u64, case.1 as u64) << 36)
        | (packed(forms.0 as u64, forms.1 as u64) << 24)
        | (packed(categories.0, categories.1) << 12)
        | packed(graphemes.0, graphemes.1)
};

/// Only terms of these lengths are stemmed. The minimum is the default of Redis's MINSTEMLEN.
const STEMMED_BYTES: RangeInclusive<usize> = 4..=128;
/// Only terms of these lengths are found by their sound. The minimum is the default of Redis's
/// MINPHONETICTERMLEN.
const PHONETIC_BYTES: RangeInclusive<usize> = 3..=128;
/// The cost of [`Language::stem`] in work units.
pub const STEM_UNITS: usize = 40;

/// Calls `visit` with each term of a text, in order. Each term takes one position, and none is
/// empty. Stop words are included. Allocates at most one buffer, for the terms that differ from
/// their text.
#[inline]
pub fn for_each_term(text: &[u8], mut visit: impl FnMut(&[u8])) {
    let mut buffer = Vec::new();
    for token in tokens(text) {
        let term = term_in(&text[token.range], &mut buffer);
        if !term.is_empty() {
            visit(term);
        }
    }
}

/// Unescapes and normalizes the text of a token.
pub fn term_of(token: &[u8]) -> Vec<u8> {
    term_in(token, &mut Vec::new()).to_vec()
}

/// Converts a tag or a sort key to lower case by the Unicode rules. Unlike terms, these are not
/// normalized. Invalid UTF-8 is copied unchanged.
pub fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text.is_ascii() {
        let has_capitals = text.iter().any(u8::is_ascii_uppercase);
        return if has_capitals { text.to_ascii_lowercase().into() } else { text.into() };
    }

    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        folded.extend_from_slice(chunk.valid().to_lowercase().as_bytes());
        folded.extend_from_slice(chunk.invalid());
    }
    folded.into()
}

/// The languages that have no stemmer of their own, each with the one that it uses instead. Chinese
/// text often includes English words.
const OTHER_LANGUAGES: [(&str, Option<Algorithm>); 3] = [
    ("chinese", Some(Algorithm::English)),
    ("malay", Some(Algorithm::Indonesian)),
    ("tagalog", None),
];

/// An index into [`Algorithm::all`], followed by [`OTHER_LANGUAGES`]. It may only be persisted
/// together with [`TOKENIZER_VERSION`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Language(pub(crate) u8);

/// A set of languages, with one [`Language::bit`] for each.
pub type Languages = u64;

impl Default for Language {
    fn default() -> Self {
        Language::named(b"english").expect("the build has the English stemmer")
    }
}

impl Language {
    /// A pseudo-language in which the stem of a term is its phonetic code. The terms of PHONETIC
    /// fields are also stemmed in this language. No document or query has it.
    pub const PHONETIC: Language = Language(Languages::BITS as u8 - 1);

    /// Iterates over all languages, including [`Self::PHONETIC`].
    pub fn all() -> impl Iterator<Item = Language> {
        Language::natural().chain([Language::PHONETIC])
    }

    fn natural() -> impl Iterator<Item = Language> {
        (0..(Algorithm::all().len() + OTHER_LANGUAGES.len()) as u8).map(Language)
    }

    pub fn is_natural(self) -> bool {
        Language::natural().any(|language| language == self)
    }

    /// Returns true if each bit of the set stands for a language.
    pub fn are_known(languages: Languages) -> bool {
        let natural: Languages = (1 << Language::natural().count()) - 1;
        languages & !(natural | Language::PHONETIC.bit()) == 0
    }

    /// Finds a natural language by its English name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Language> {
        Language::natural().find(|language| name.eq_ignore_ascii_case(language.name().as_bytes()))
    }

    pub fn parse(name: &[u8]) -> Result<Language, Error> {
        Language::named(name).ok_or_else(|| error("Invalid language"))
    }

    pub fn name(self) -> &'static str {
        self.name_and_stemmer().0
    }

    fn name_and_stemmer(self) -> (&'static str, Option<Algorithm>) {
        let index = usize::from(self.0);
        match Algorithm::all().get(index) {
            Some(&algorithm) => (algorithm.name(), Some(algorithm)),
            None if self == Language::PHONETIC => ("phonetic", None),
            None => OTHER_LANGUAGES[index - Algorithm::all().len()],
        }
    }

    pub fn bit(self) -> Languages {
        1 << self.0
    }

    /// Returns the stem of a term, or `None` if the term cannot be stemmed or is its own stem.
    pub fn stem(self, term: &[u8]) -> Option<Vec<u8>> {
        if self == Language::PHONETIC {
            return if PHONETIC_BYTES.contains(&term.len()) { phonetic::code(term) } else { None };
        }
        if !STEMMED_BYTES.contains(&term.len()) {
            return None;
        }

        let term = str::from_utf8(term).ok()?;
        let stem = Stemmer::new(self.name_and_stemmer().1?).stem(term);
        if stem == term || stem.is_empty() {
            return None;
        }
        Some(stem.into_owned().into_bytes())
    }
}

/// Terms that are skipped in both documents and queries. They do not occupy a position in a phrase.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum StopWords {
    #[default]
    English,
    Own(BTreeSet<Vec<u8>>),
}

impl StopWords {
    pub fn of(words: &[&[u8]]) -> StopWords {
        StopWords::Own(words.iter().map(|word| normalize(word)).collect())
    }

    #[rustfmt::skip]
    pub fn contains(&self, term: &[u8]) -> bool {
        match self {
            StopWords::English => matches!(
                term,
                b"a" | b"an" | b"and" | b"are" | b"as" | b"at" | b"be" | b"but" | b"by" | b"for"
                | b"if" | b"in" | b"into" | b"is" | b"it" | b"no" | b"not" | b"of" | b"on" | b"or"
                | b"such" | b"that" | b"the" | b"their" | b"then" | b"there" | b"these" | b"they"
                | b"this" | b"to" | b"was" | b"will" | b"with"
            ),
            StopWords::Own(words) => words.contains(term),
        }
    }
}

/// The name of a group of synonyms, and its terms.
type SynonymGroup = (Arc<[u8]>, BTreeSet<Arc<[u8]>>);

/// Named groups of equivalent terms. Synonyms are expanded at query time, so changing them requires
/// no reindexing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Synonyms {
    /// Groups are referred to by position, because their names may be long.
    groups: Vec<SynonymGroup>,
    group_by_name: BTreeMap<Arc<[u8]>, usize>,
    groups_by_term: BTreeMap<Arc<[u8]>, Vec<usize>>,
}

impl Synonyms {
    pub fn add<'w>(&mut self, group: &[u8], words: impl IntoIterator<Item = &'w [u8]>) {
        let position = *self.group_by_name.entry(group.into()).or_insert_with_key(|name| {
            self.groups.push((name.clone(), BTreeSet::new()));
            self.groups.len() - 1
        });

        for word in words {
            let term: Arc<[u8]> = normalize(word).into();
            if self.groups[position].1.insert(term.clone()) {
                self.groups_by_term.entry(term).or_default().push(position);
            }
        }
    }

    /// Iterates in order over all terms, each with the sorted names of its groups.
    pub fn groups_by_term(&self) -> impl ExactSizeIterator<Item = (&[u8], Vec<&[u8]>)> {
        self.groups_by_term.iter().map(|(term, groups)| {
            let mut names = Vec::from_iter(groups.iter().map(|&group| &self.groups[group].0[..]));
            names.sort_unstable();
            (&term[..], names)
        })
    }

    /// Returns the other terms in the groups of `term`.
    pub fn of(&self, term: &[u8], budget: &mut Budget) -> Result<BTreeSet<&[u8]>, OverBudget> {
        const INSERT_UNITS: usize = 10;

        let mut others = BTreeSet::new();
        for &group in self.groups_by_term.get(term).into_iter().flatten() {
            for other in &self.groups[group].1 {
                budget.spend(INSERT_UNITS + other.len() / 16)?;
                others.insert(&other[..]);
            }
        }
        others.remove(term);
        Ok(others)
    }
}
