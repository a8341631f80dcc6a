//! A set of strings with dense IDs: the terms of a dictionary, or the keys of an index.

use std::ops::Range;

use base::hash::hash;

use super::id_table::IdTable;
use super::{ByteTable, IdPool, Pair, Position, SortedPairs, varint};

/// The number of strings to prefetch at a time when many are read in their order.
pub const PREFETCHED_STRINGS: usize = 32;

/// Finds a string by its ID, by its text, or by its position in the bytewise order. Each string is
/// followed by a *payload*, which belongs to the owner of the table. Keeping the two together saves
/// a cache miss.
#[derive(Clone, Default)]
pub struct StringTable {
    /// For each ID, the length of the text as a varint, the text and the payload.
    entries: ByteTable,
    ids: IdPool,
    by_text: IdTable,
    /// The values are the IDs in the order of their texts. All keys are 0, which takes no memory.
    sorted: SortedPairs,
}

#[inline]
fn text_in(entries: &ByteTable, id: u32) -> &[u8] {
    varint::read_bytes(&mut entries.get(id)).expect("the ID is in use")
}

impl StringTable {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.entries.heap_bytes() + self.by_text.heap_bytes() + self.sorted.heap_bytes()
    }

    /// Returns the text and the payload, or `None` if the ID is not in use.
    #[inline]
    pub fn get(&self, id: u32) -> Option<(&[u8], &[u8])> {
        let mut entry = self.entries.get(id);
        let text = varint::read_bytes(&mut entry)?;
        Some((text, entry))
    }

    /// Returns the lowest ID in use that is not below `first`.
    pub fn next_id(&self, first: u32) -> Option<u32> {
        (first..self.ids.end()).find(|&id| !self.entries.get(id).is_empty())
    }

    #[inline]
    pub fn find(&self, text: &[u8]) -> Option<u32> {
        self.by_text.find(hash(text), |id| text_in(&self.entries, id) == text)
    }

    /// Like [`Self::find`] for each text, but faster, because the cache misses overlap.
    pub fn find_all(&self, texts: &[&[u8]]) -> Vec<Option<u32>> {
        let hashes = Vec::from_iter(texts.iter().map(|text| hash(text)));
        let mut ids = Vec::from_iter(hashes.iter().map(|&hash| self.by_text.find(hash, |_| true)));
        self.entries.prefetch(ids.iter().flatten().copied());

        // The first entry with similar hash bits is nearly always the right one.
        for ((id, &text), hash) in ids.iter_mut().zip(texts).zip(hashes) {
            let has_text = |id| text_in(&self.entries, id) == text;
            if id.is_some_and(|id| !has_text(id)) {
                *id = self.by_text.find(hash, has_text);
            }
        }
        ids
    }

    /// See [`ByteTable::prefetch`].
    #[inline]
    pub fn prefetch(&self, ids: impl Iterator<Item = u32> + Clone) {
        self.entries.prefetch(ids);
    }

    /// Adds a string that is not in the table, and returns its ID.
    pub fn insert(&mut self, text: &[u8], payload: &[u8]) -> u32 {
        let position = self.lower_bound(text);
        let id = self.ids.allocate();
        self.store(id, text, payload);
        self.by_text.insert(hash(text), id, &|other| hash(text_in(&self.entries, other)));
        self.sorted.insert(position, (0, id.into()));
        id
    }

    fn store(&mut self, id: u32, text: &[u8], payload: &[u8]) {
        self.entries.set(id, &[&varint::encode(text.len() as u64), text, payload].concat());
    }

    /// # Panics
    /// If the ID is not in use.
    pub fn remove(&mut self, id: u32) {
        let text = text_in(&self.entries, id);
        self.sorted.remove(self.lower_bound(text));
        self.by_text.remove(hash(text), id, &|other| hash(text_in(&self.entries, other)));
        self.entries.set(id, &[]);
        self.ids.release(id);
    }

    /// Replaces a range of the payload of a string.
    pub fn splice_payload(&mut self, id: u32, range: Range<usize>, replacement: &[u8]) {
        let (_, payload) = self.get(id).expect("the ID is in use");
        let start = self.entries.get(id).len() - payload.len();
        self.entries.splice(id, start + range.start..start + range.end, replacement);
    }
}

/// Access in the order of the texts.
impl StringTable {
    /// Returns the position of the first string that is not less than `text`.
    pub fn lower_bound(&self, text: &[u8]) -> Position {
        self.sorted.partition_point(|pair| self.text_of(pair) < text)
    }

    /// Like [`Self::lower_bound`], for a result that is expected shortly after `start`.
    pub fn lower_bound_from(&self, start: Position, text: &[u8]) -> Position {
        self.sorted.gallop(start, |pair| self.text_of(pair) < text)
    }

    /// Returns the ID and the text at a position, or `None` at the end.
    #[inline]
    pub fn at(&self, position: Position) -> Option<(u32, &[u8])> {
        let pair = self.sorted.get(position)?;
        Some((pair.1 as u32, self.text_of(pair)))
    }

    /// Returns the list to which positions refer. Its values are the IDs.
    pub fn order(&self) -> &SortedPairs {
        &self.sorted
    }

    #[inline]
    fn text_of(&self, (_, id): Pair) -> &[u8] {
        text_in(&self.entries, id as u32)
    }
}

/// Loading from a snapshot: first the strings in the order of their IDs, and then the buckets of
/// [`Self::order`]. The methods return `None` if their input is corrupt.
impl StringTable {
    pub fn load_string(&mut self, id: u32, text: &[u8], payload: &[u8]) -> Option<()> {
        self.ids.allocate_above_all(id)?;
        self.store(id, text, payload);
        Some(())
    }

    /// Also fills the hash table, whose size is known by now.
    pub fn load_order(&mut self, input: &mut &[u8]) -> Option<()> {
        if self.sorted.len() == 0 {
            self.by_text = IdTable::with_capacity(self.len());
        }

        let pairs = SortedPairs::read_bucket(input)?;
        let last = self.sorted.before(self.sorted.end()).and_then(|last| self.at(last));
        let mut previous_id = last.map(|(id, _)| id);
        let entries = &self.entries;
        let mut hashes = Vec::with_capacity(pairs.len());
        for batch in pairs.chunks(PREFETCHED_STRINGS) {
            entries.prefetch(batch.iter().map(|&(_, id)| id as u32));
            for &(_, id) in batch {
                let id = u32::try_from(id).ok()?;
                let text = varint::read_bytes(&mut entries.get(id))?;
                if previous_id.replace(id).is_some_and(|other| text_in(entries, other) >= text) {
                    return None;
                }
                hashes.push(hash(text));
            }
        }

        for (hash_of_text, &(_, id)) in hashes.into_iter().zip(&pairs) {
            self.by_text.insert(hash_of_text, id as u32, &|other| hash(text_in(entries, other)));
        }
        self.sorted.push_bucket(&pairs);
        Some(())
    }

    /// Returns true if the order lists every string. As it is strictly ascending, this also proves
    /// that the strings are distinct.
    pub fn is_loaded(&self) -> bool {
        self.sorted.len() == self.len()
    }
}
