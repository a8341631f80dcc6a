//! The term dictionary, which maps terms or tags to their posting lists. A term can be looked up by
//! its text, its ID, its position in the order of all terms, or its stem.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::block::{self, BlockReader, Occurrences, Posting};
use super::lists::{LongLists, PostingList, TAIL_BYTES_MAX};
use crate::DocId;
use crate::compact::{SortedPairs, StringTable, varint};
use crate::schema::text::{Language, Languages};

/// The number of documents per block in which a snapshot stores a bitmap.
const SAVED_BITMAP_BLOCK_DOCS: usize = 1024;
/// A value of `by_stem` has a language in this many low bits, and a term ID above them.
const LANGUAGE_BITS: u32 = 6;

pub type TermId = u32;

/// The terms of all TEXT fields of an index, or the tags of one TAG field.
///
/// Invariant: every term occurs in at least one document, except between [`Self::intern`] and the
/// following [`Self::set`]. The IDs of removed terms are reused.
#[derive(Clone, Default)]
pub struct TermDictionary {
    /// The payload of a term is its [`TermHeader`], followed by the tail of its posting list.
    terms: StringTable,
    long_lists: LongLists,
    /// True if the postings have occurrences, which those of tags do not.
    has_occurrences: bool,
    /// For each term and language in which the term differs from its stem: the hash of the stem,
    /// and the term with the language. The hash has 64 bits and a random seed, so collisions are
    /// negligible and the stem itself need not be stored.
    by_stem: SortedPairs,
    stem_seed: u64,
    version: u64,
    /// The total length of all posting lists.
    postings: usize,
    /// A reusable buffer for editing blocks.
    buffer: Vec<u8>,
}

/// Stored as two varints: the languages, and one more than the ID of the long list, or 0.
#[derive(Clone, Copy, Default)]
struct TermHeader {
    /// The languages in which the term has been stemmed.
    stemmed: Languages,
    long_list: Option<u32>,
}

impl TermHeader {
    /// Splits a payload into its header and the tail.
    #[inline]
    fn parse(mut payload: &[u8]) -> (TermHeader, &[u8]) {
        let mut next = || varint::read(&mut payload).expect("a term has a header");
        let header = TermHeader { stemmed: next(), long_list: (next() as u32).checked_sub(1) };
        (header, payload)
    }

    fn write(self, out: &mut Vec<u8>) {
        varint::write(out, self.stemmed);
        varint::write(out, self.long_list.map_or(0, |id| u64::from(id) + 1));
    }
}

#[derive(Clone, Copy)]
pub struct Term<'a> {
    pub text: &'a [u8],
    pub docs: PostingList<'a>,
}

/// Reading.
impl TermDictionary {
    /// Creates the dictionary for TEXT fields. The default is a dictionary for tags.
    pub(super) fn for_text(stem_seed: u64) -> TermDictionary {
        TermDictionary { has_occurrences: true, stem_seed, ..TermDictionary::default() }
    }

    pub fn len(&self) -> usize {
        self.terms.len()
    }

    /// Returns a counter that changes whenever a term or a stem is added or removed.
    pub fn version(&self) -> u64 {
        self.version
    }

    #[inline]
    pub fn find(&self, text: &[u8]) -> Option<TermId> {
        self.terms.find(text)
    }

    /// Returns `None` if no term has this ID any more.
    #[inline]
    pub fn get(&self, id: TermId) -> Option<Term<'_>> {
        let (text, payload) = self.terms.get(id)?;
        let (header, tail) = TermHeader::parse(payload);
        Some(Term { text, docs: self.long_lists.view(header.long_list, tail) })
    }

    /// # Panics
    /// If there is no term with this ID.
    #[inline]
    pub fn term(&self, id: TermId) -> Term<'_> {
        self.get(id).expect("the term exists")
    }

    /// Returns the texts, for walking them in order.
    pub fn texts(&self) -> &StringTable {
        &self.terms
    }

    /// Iterates over the terms that have this stem in some language, ordered by ID. The stem itself
    /// is not included.
    pub fn forms(&self, stem: &[u8]) -> impl Iterator<Item = (TermId, Language)> {
        let hash = xxh3_64_with_seed(stem, self.stem_seed);
        let entries = self.by_stem.iter_from(self.by_stem.lower_bound((hash, 0)));
        let forms = entries.take_while(move |entry| entry.0 == hash).map(|(_, form)| unpack(form));
        // The hashes in a snapshot are not verified, and a wrong one would outlive its term.
        forms.filter(|&(id, _)| self.terms.get(id).is_some())
    }

    /// Returns the number of postings and the estimated memory of the dictionary.
    pub(super) fn postings_and_bytes(&self) -> (usize, usize) {
        let bytes =
            self.terms.heap_bytes() + self.long_lists.heap_bytes() + self.by_stem.heap_bytes();
        (self.postings, bytes)
    }

    /// Returns the header of an existing term, the length of that header, and the tail.
    #[inline]
    fn entry(&self, id: TermId) -> (TermHeader, usize, &[u8]) {
        let (_, payload) = self.terms.get(id).expect("the term exists");
        let (header, tail) = TermHeader::parse(payload);
        (header, payload.len() - tail.len(), tail)
    }
}

/// Writing.
impl TermDictionary {
    /// Returns the ID of a term, adding it if necessary. The caller must then add a document to a
    /// new term, because no posting list may stay empty.
    #[inline]
    pub(super) fn intern(&mut self, text: &[u8]) -> TermId {
        if let Some(id) = self.find(text) {
            return id;
        }

        self.version += 1;
        self.buffer.clear();
        TermHeader::default().write(&mut self.buffer);
        self.terms.insert(text, &self.buffer)
    }

    /// Like [`Self::intern`] for each text, but faster.
    pub(super) fn intern_all(&mut self, texts: &[&[u8]]) -> impl Iterator<Item = TermId> {
        let known = self.terms.find_all(texts);
        known.into_iter().zip(texts).map(|(id, text)| id.unwrap_or_else(|| self.intern(text)))
    }

    /// Makes a term findable by its stem in each of `languages`, unless that has been done already.
    pub(super) fn add_stems(&mut self, id: TermId, languages: Languages) {
        let (header, header_len, _) = self.entry(id);
        let missing = languages & !header.stemmed;
        if missing == 0 {
            return;
        }

        for entry in self.stem_entries(id, missing) {
            self.by_stem.add(entry);
            self.version += 1;
        }
        self.replace_start(
            id,
            header_len,
            TermHeader { stemmed: header.stemmed | missing, ..header },
        );
    }

    fn stem_entries(&self, id: TermId, mut languages: Languages) -> Vec<(u64, u64)> {
        let text = self.term(id).text;
        let mut entries = Vec::new();
        while languages != 0 {
            let language = Language(languages.trailing_zeros() as u8);
            languages &= !language.bit();
            if let Some(stem) = language.stem(text) {
                let form = (u64::from(id) << LANGUAGE_BITS) | u64::from(language.0);
                entries.push((xxh3_64_with_seed(&stem, self.stem_seed), form));
            }
        }
        entries
    }

    /// Sets the posting of a document, or removes it if `occurrences` is `None`. A term is removed
    /// along with its last document.
    pub(super) fn set(&mut self, id: TermId, doc: DocId, occurrences: Option<Occurrences<'_>>) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let (header, header_len, tail) = self.entry(id);
        let had_posting = match header.long_list {
            Some(list) if self.long_lists.is_responsible(list, doc) => {
                self.long_lists.set(list, doc, occurrences, &mut buffer)
            }
            _ => {
                let (range, had_posting) = block::edit(tail, doc, occurrences, &mut buffer);
                let range = header_len + range.start..header_len + range.end;
                self.terms.splice_payload(id, range, &buffer);
                had_posting
            }
        };
        self.buffer = buffer;
        self.postings =
            self.postings + usize::from(occurrences.is_some()) - usize::from(had_posting);

        let (_, payload) = self.terms.get(id).expect("the term exists");
        let tail = &payload[header_len..];
        if tail.len() > TAIL_BYTES_MAX {
            let list = self.long_lists.seal(header.long_list, tail, !self.has_occurrences);
            self.replace_start(id, payload.len(), TermHeader { long_list: Some(list), ..header });
        } else if occurrences.is_none() {
            let long_list = header.long_list.filter(|&list| self.long_lists.contains(list));
            if long_list.is_none() && tail.is_empty() {
                self.remove(id, header);
            } else if long_list != header.long_list {
                self.replace_start(id, header_len, TermHeader { long_list, ..header });
            }
        }
    }

    /// Replaces the first `len` bytes of a payload by a header.
    fn replace_start(&mut self, id: TermId, len: usize, header: TermHeader) {
        self.buffer.clear();
        header.write(&mut self.buffer);
        self.terms.splice_payload(id, 0..len, &self.buffer);
    }

    fn remove(&mut self, id: TermId, header: TermHeader) {
        for entry in self.stem_entries(id, header.stemmed) {
            self.by_stem.discard(entry);
        }
        self.terms.remove(id);
        self.version += 1;
    }
}

fn unpack(form: u64) -> (TermId, Language) {
    ((form >> LANGUAGE_BITS) as TermId, Language((form % (1 << LANGUAGE_BITS)) as u8))
}

/// The sections in which a snapshot stores a dictionary, in their order.
#[derive(Clone, Copy)]
pub(super) enum DictionarySection {
    /// An item is a term: its ID, its text, its languages, the number of its sealed blocks, those
    /// blocks and its tail.
    Terms,
    /// An item is a bucket of the order of the terms.
    Order,
    /// An item is a bucket of the stems.
    Stems,
}

/// Snapshots. See `saving.rs` for the conventions.
impl TermDictionary {
    pub(super) fn save_item(
        &self,
        section: DictionarySection,
        position: u32,
        out: &mut Vec<u8>,
    ) -> Option<u32> {
        match section {
            DictionarySection::Terms => self.save_term(position, out),
            DictionarySection::Order => self.terms.order().save_bucket(position, out),
            DictionarySection::Stems => self.by_stem.save_bucket(position, out),
        }
    }

    fn save_term(&self, position: u32, out: &mut Vec<u8>) -> Option<u32> {
        let id = self.terms.next_id(position)?;
        let Term { text, docs } = self.term(id);
        varint::write(out, id.into());
        varint::write_bytes(out, text);
        varint::write(out, self.entry(id).0.stemmed);

        let bitmap = Vec::from_iter(docs.bitmap().into_iter().flatten());
        let bitmap_blocks = bitmap.chunks(SAVED_BITMAP_BLOCK_DOCS);
        varint::write(out, (bitmap_blocks.len() + docs.encoded_blocks().count() - 1) as u64);
        for docs in bitmap_blocks {
            let posting = |&doc| Posting { doc, occurrences: Occurrences::default() };
            varint::write_bytes(out, &block::encode(docs.iter().rev().map(posting)));
        }
        for block in docs.encoded_blocks() {
            varint::write_bytes(out, block);
        }
        Some(id + 1)
    }

    /// Passes each posting of a loaded term to `visit`.
    pub(super) fn load_item(
        &mut self,
        section: DictionarySection,
        input: &mut &[u8],
        visit: impl FnMut(TermId, Posting<'_>),
    ) -> Option<()> {
        match section {
            DictionarySection::Terms => self.load_term(input, visit),
            DictionarySection::Order => self.terms.load_order(input),
            DictionarySection::Stems => self.by_stem.load_bucket(input).map(drop),
        }
    }

    fn load_term(
        &mut self,
        input: &mut &[u8],
        mut visit: impl FnMut(TermId, Posting<'_>),
    ) -> Option<()> {
        let id = varint::read_as(input)?;
        let text = varint::read_bytes(input)?;
        let stemmed = varint::read(input).filter(|&bits| Language::are_known(bits))?;

        // Checks that a block is well-formed, and that it continues the previous one.
        let mut highest = None;
        let mut check = |block| {
            let mut reader = BlockReader::new(block);
            let limit = reader.clone().next().map(|posting| posting.doc);
            let mut is_in_order = true;
            for posting in &mut reader {
                is_in_order &= Some(posting.doc) > highest;
                self.postings += 1;
                visit(id, posting);
            }
            highest = limit.or(highest);
            if reader.bytes() == 0 && is_in_order { Some(block) } else { None }
        };

        let mut long_list = None;
        for _ in 0..varint::read(input)? {
            let block = check(varint::read_bytes(input)?).filter(|block| !block.is_empty())?;
            long_list = Some(self.long_lists.seal(long_list, block, !self.has_occurrences));
        }

        let tail = check(varint::read_bytes(input)?)?;
        let is_bitmap = long_list.is_some() && !self.has_occurrences;
        if (is_bitmap && !tail.is_empty()) || (long_list.is_none() && tail.is_empty()) {
            return None;
        }

        self.buffer.clear();
        TermHeader { stemmed, long_list }.write(&mut self.buffer);
        self.buffer.extend_from_slice(tail);
        self.terms.load_string(id, text, &self.buffer)
    }
}
