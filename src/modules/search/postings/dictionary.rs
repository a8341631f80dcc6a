//! Terms or tags with their documents. A term is found by its text, its number, its beginning or
//! its stem.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::hash::hash;
use roaring::RoaringBitmap;
use storage::data::hashtable::{Entry, Table};

use super::Docs;
use super::slots::Slots;
use crate::DocId;
use crate::schema::text::{Language, Languages};

/// Estimates with the allocator's rounding: a name with its places in the table and the tree, an
/// entry for a stem, and a document in the postings.
const NAME_BYTES: usize = 88;
const STEM_BYTES: usize = 28;
const PAIR_BYTES: usize = 4;

pub type TermId = u32;

#[derive(Default)]
pub struct Dictionary {
    terms: Slots<Term>,
    by_text: Table<Arc<Name>>,
    sorted: BTreeSet<Arc<Name>>,
    /// The terms that differ from their stem, by the hash of the stem. The hash has a secret seed
    /// and 64 bits, so it can stand for the stem.
    by_stem: BTreeSet<(u64, TermId, Language)>,
    /// These numbers and the used ones together have no gap.
    free_ids: RoaringBitmap,
    version: u64,
    text_bytes: usize,
    pairs: usize,
}

pub struct Term {
    name: Arc<Name>,
    pub docs: Docs,
    /// The languages in which the term has been stemmed.
    stemmed: Languages,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    text: Box<[u8]>,
    id: TermId,
}

impl Entry for Name {
    fn key(&self) -> &[u8] {
        &self.text
    }
}

impl Term {
    pub fn text(&self) -> &[u8] {
        &self.name.text
    }
}

impl Dictionary {
    pub fn len(&self) -> usize {
        self.by_text.len()
    }

    /// Changes whenever a term or a stem comes or goes.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn find(&self, text: &[u8]) -> Option<TermId> {
        self.by_text.get(hash(text), text).map(|name| name.id)
    }

    /// The term must exist.
    pub fn term(&self, id: TermId) -> &Term {
        self.terms.get(id).expect("the term exists")
    }

    /// Yields the terms from `first` on, sorted.
    pub fn iter_from<'a>(
        &'a self,
        first: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], TermId)> + use<'a> {
        let names = self.sorted.range(Name { text: first.into(), id: 0 }..);
        names.map(|name| (&name.text[..], name.id))
    }

    /// Yields the other terms that have this stem in some language, ordered by their numbers.
    pub fn forms(&self, stem: &[u8]) -> impl Iterator<Item = (TermId, Language)> {
        let hash = hash(stem);
        let entries = self.by_stem.range((hash, 0, Language(0))..);
        entries.take_while(move |entry| entry.0 == hash).map(|&(_, id, language)| (id, language))
    }

    /// Finds or adds a term. The caller must then give a document to a new term.
    pub(super) fn intern(&mut self, text: &[u8]) -> TermId {
        if let Some(id) = self.find(text) {
            return id;
        }
        let id = self.free_ids.min().unwrap_or(self.len() as TermId);
        self.free_ids.remove(id);
        let name = Arc::new(Name { text: text.into(), id });
        self.by_text.insert(hash(text), name.clone());
        self.sorted.insert(name.clone());
        self.terms.insert(id, Term { name, docs: Docs::of(&[]), stemmed: 0 });
        self.text_bytes += text.len();
        self.version += 1;
        id
    }

    pub(super) fn add_stem(&mut self, id: TermId, language: Language) {
        let term = self.terms.get_mut(id).expect("the term exists");
        if term.stemmed & language.bit() != 0 {
            return;
        }
        term.stemmed |= language.bit();
        if let Some(stem) = language.stem(term.text()) {
            self.by_stem.insert((hash(&stem), id, language));
            self.version += 1;
        }
    }

    /// Notes that a document has gained or lost a term. A term goes with its last document.
    pub(super) fn set(&mut self, id: TermId, doc: DocId, has_term: bool) {
        let docs = &mut self.terms.get_mut(id).expect("the term exists").docs;
        if has_term {
            docs.insert(doc);
            self.pairs += 1;
        } else {
            docs.remove(doc);
            self.pairs -= 1;
            if docs.len() == 0 {
                self.remove(id);
            }
        }
    }

    fn remove(&mut self, id: TermId) {
        let term = self.terms.remove(id).expect("the term exists");
        for language in Language::all().filter(|language| term.stemmed & language.bit() != 0) {
            if let Some(stem) = language.stem(term.text()) {
                self.by_stem.remove(&(hash(&stem), id, language));
            }
        }
        self.by_text.remove(hash(term.text()), term.text());
        self.sorted.remove(&term.name);
        self.free_ids.insert(id);
        self.text_bytes -= term.text().len();
        self.version += 1;
        if self.sorted.is_empty() {
            *self = Dictionary { version: self.version, ..Dictionary::default() };
        }
    }

    pub(super) fn pairs_and_bytes(&self) -> (usize, usize) {
        let names = self.text_bytes + self.len() * NAME_BYTES + self.by_stem.len() * STEM_BYTES;
        (self.pairs, names + self.terms.heap_bytes() + self.pairs * PAIR_BYTES)
    }
}
