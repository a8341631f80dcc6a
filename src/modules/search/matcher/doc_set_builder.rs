//! Collects documents that arrive in any order, and possibly more than once, into a [`DocSet`].

use crate::{DocId, DocSet};

/// Sorting one ID costs about as much as clearing and scanning a bit array for this many.
const BITS_PER_LISTED_DOC: usize = 256;
/// This many documents are always listed rather than put into a bit array.
const LISTED_MIN: usize = 32;

/// Inserting into a compressed bitmap in random order is slow. So, like Lucene's DocIdSetBuilder,
/// this collects a few documents in a list and many in a plain bit array, and converts them once.
#[derive(Default)]
pub struct DocSetBuilder {
    list: Vec<DocId>,
    list_len_max: usize,
    /// A bit for each ID. Empty until the list has overflowed.
    bits: Vec<u8>,
    sets: DocSet,
}

impl DocSetBuilder {
    /// `id_end` is the expected bound of the IDs. It only affects the speed.
    pub fn new(id_end: usize) -> DocSetBuilder {
        let list_len_max = LISTED_MIN.max(id_end / BITS_PER_LISTED_DOC);
        DocSetBuilder { list_len_max, ..DocSetBuilder::default() }
    }

    #[inline]
    pub fn add(&mut self, doc: DocId) {
        if let Some(byte) = self.bits.get_mut(doc as usize / 8) {
            *byte |= 1 << (doc % 8);
        } else if self.list.len() < self.list_len_max {
            self.list.push(doc);
        } else {
            self.move_list_to_bits(doc);
        }
    }

    #[cold]
    fn move_list_to_bits(&mut self, doc: DocId) {
        self.list.push(doc);
        let highest = self.list.iter().fold(0, |highest, &doc| doc.max(highest)) as usize;
        let id_end = (highest + 1).max(self.list_len_max * BITS_PER_LISTED_DOC);
        self.bits.resize(id_end.div_ceil(8).max(self.bits.len()), 0);

        for doc in self.list.drain(..) {
            self.bits[doc as usize / 8] |= 1 << (doc % 8);
        }
    }

    /// Adds a whole set, and returns the cost in work units.
    pub fn add_set(&mut self, set: &DocSet) -> usize {
        self.sets |= set;
        self.sets.serialized_size() / 16
    }

    /// Returns the cost of [`Self::finish`] in work units.
    pub fn finish_units(&self) -> usize {
        2 * self.list.len() + self.bits.len() / 16
    }

    pub fn finish(mut self) -> DocSet {
        self.list.sort_unstable();
        self.list.dedup();
        let listed = DocSet::from_sorted_iter(self.list).expect("the list is sorted");
        listed | DocSet::from_lsb0_bytes(0, &self.bits) | self.sets
    }
}
