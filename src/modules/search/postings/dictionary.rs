//! The term dictionary, which maps terms or tags to their posting lists. A term can be looked up by
//! its text, its ID, a prefix or its stem.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::hash::hash;
use roaring::RoaringBitmap;
use storage::data::hashtable::{Entry, Table};

use super::PostingList;
use super::dense_map::DenseMap;
use crate::DocId;
use crate::schema::text::{Language, Languages};

/// The estimated size of a term's name and its entries in the hash table and the tree, including
/// the allocator's rounding.
const NAME_BYTES: usize = 88;
/// The estimated size of an entry of `by_stem`.
const STEM_BYTES: usize = 28;
/// The estimated size of one document in a posting list.
const PAIR_BYTES: usize = 4;

pub type TermId = u32;

/// The terms of all TEXT fields of an index, or the tags of one TAG field.
#[derive(Default)]
pub struct TermDictionary {
    terms: DenseMap<Term>,
    /// For exact lookups. `sorted` has the same names, for prefix scans.
    by_text: Table<Arc<Name>>,
    sorted: BTreeSet<Arc<Name>>,
    /// The terms that differ from their stem, ordered by the hash of the stem. The hash has 64 bits
    /// and a secret seed, so collisions are negligible and the stem itself need not be stored.
    by_stem: BTreeSet<(u64, TermId, Language)>,
    /// IDs that can be reused. Together with the IDs in use, they form a contiguous range from 0.
    free_ids: RoaringBitmap,
    version: u64,
    text_bytes: usize,
    /// The total length of all posting lists.
    pairs: usize,
}

pub struct Term {
    name: Arc<Name>,
    pub docs: PostingList,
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

impl TermDictionary {
    pub fn len(&self) -> usize {
        self.by_text.len()
    }

    /// Returns a counter that changes whenever a term or a stem is added or removed.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn find(&self, text: &[u8]) -> Option<TermId> {
        self.by_text.get(hash(text), text).map(|name| name.id)
    }

    /// # Panics
    /// If there is no term with this ID.
    pub fn term(&self, id: TermId) -> &Term {
        self.terms.get(id).expect("the term exists")
    }

    /// Iterates in order over the terms that are greater than or equal to `first`.
    pub fn iter_from<'a>(
        &'a self,
        first: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], TermId)> + use<'a> {
        let names = self.sorted.range(Name { text: first.into(), id: 0 }..);
        names.map(|name| (&name.text[..], name.id))
    }

    /// Iterates over the terms that have this stem in some language, ordered by ID. The stem itself
    /// is not included.
    pub fn forms(&self, stem: &[u8]) -> impl Iterator<Item = (TermId, Language)> {
        let hash = hash(stem);
        let entries = self.by_stem.range((hash, 0, Language(0))..);
        entries.take_while(move |entry| entry.0 == hash).map(|&(_, id, language)| (id, language))
    }

    /// Returns the ID of a term, adding it if necessary. The caller must then add a document to a
    /// new term, because no posting list may stay empty.
    pub(super) fn intern(&mut self, text: &[u8]) -> TermId {
        if let Some(id) = self.find(text) {
            return id;
        }

        let id = self.free_ids.min().unwrap_or(self.len() as TermId);
        self.free_ids.remove(id);

        let name = Arc::new(Name { text: text.into(), id });
        self.by_text.insert(hash(text), name.clone());
        self.sorted.insert(name.clone());
        self.terms.insert(id, Term { name, docs: PostingList::of(&[]), stemmed: 0 });
        self.text_bytes += text.len();
        self.version += 1;
        id
    }

    /// Makes a term findable by its stem in `language`, unless that has been done already.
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

    /// Adds a document to the posting list of a term, or removes it. A term is removed along with
    /// its last document.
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

        // Release all memory when the last term is gone.
        if self.sorted.is_empty() {
            *self = TermDictionary { version: self.version, ..TermDictionary::default() };
        }
    }

    /// Returns the number of postings and the estimated memory of the dictionary.
    pub(super) fn pairs_and_bytes(&self) -> (usize, usize) {
        let names = self.text_bytes + self.len() * NAME_BYTES + self.by_stem.len() * STEM_BYTES;
        (self.pairs, names + self.terms.heap_bytes() + self.pairs * PAIR_BYTES)
    }
}
