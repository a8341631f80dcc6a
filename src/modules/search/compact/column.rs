//! A map from dense IDs to integers.

use super::packed_ints::PackedInts;
use super::{Page, Paged};

const PAGE_IDS: usize = 256;
const WORD_BITS: usize = 64;

/// Stores an optional integer for each ID. Neighbouring IDs with similar values need only a byte or
/// two each, and an ID without a value needs a bit at most.
#[derive(Clone, Default)]
pub struct Column(Paged<ColumnPage>);

#[derive(Clone, Default)]
struct ColumnPage {
    /// A bit for each ID that has a value.
    present: [u64; PAGE_IDS / WORD_BITS],
    /// The values, in the order of their IDs.
    values: PackedInts,
}

impl Page for ColumnPage {
    fn is_empty(&self) -> bool {
        self.values.len() == 0
    }

    fn heap_bytes(&self) -> usize {
        self.values.heap_bytes()
    }
}

impl ColumnPage {
    #[inline]
    fn contains(&self, slot: usize) -> bool {
        (self.present[slot / WORD_BITS] >> (slot % WORD_BITS)) & 1 != 0
    }

    #[inline(always)]
    fn get(&self, slot: usize) -> Option<u64> {
        if self.values.len() == PAGE_IDS {
            Some(self.values.get(slot))
        } else if self.contains(slot) {
            Some(self.values.get(self.rank(slot)))
        } else {
            None
        }
    }

    /// Returns the number of values before a slot, which is its position in `values`.
    fn rank(&self, slot: usize) -> usize {
        let word = slot / WORD_BITS;
        let in_earlier_words: u32 = self.present[..word].iter().map(|bits| bits.count_ones()).sum();
        let lower_bits = self.present[word] & ((1 << (slot % WORD_BITS)) - 1);
        (in_earlier_words + lower_bits.count_ones()) as usize
    }

    fn set(&mut self, slot: usize, value: Option<u64>) {
        let rank = self.rank(slot);
        let was_present = self.contains(slot);
        match value {
            Some(value) if was_present => self.values.set(rank, value),
            Some(value) => self.values.insert(rank, value),
            None if was_present => self.values.remove(rank),
            None => {}
        }

        if was_present != value.is_some() {
            self.present[slot / WORD_BITS] ^= 1 << (slot % WORD_BITS);
        }
    }
}

impl Column {
    #[inline(always)]
    pub fn get(&self, id: u32) -> Option<u64> {
        self.0.get(id as usize / PAGE_IDS)?.get(id as usize % PAGE_IDS)
    }

    /// Calls `visit` with the position and the value of each of `ids` that has one. This is faster
    /// than [`Self::get`] if neighbours in the list are close to each other.
    #[inline]
    pub fn gather(&self, ids: &[u32], mut visit: impl FnMut(usize, u64)) {
        if self.0.heap_bytes() == 0 {
            return;
        }

        let mut page_number = usize::MAX;
        let mut page = None;
        for (position, &id) in ids.iter().enumerate() {
            if id as usize / PAGE_IDS != page_number {
                page_number = id as usize / PAGE_IDS;
                page = self.0.get(page_number);
            }
            if let Some(value) = page.and_then(|page| page.get(id as usize % PAGE_IDS)) {
                visit(position, value);
            }
        }
    }

    /// Sets the value of an ID, or removes it if `value` is `None`.
    pub fn set(&mut self, id: u32, value: Option<u64>) {
        if self.get(id) != value {
            self.0.edit(id as usize / PAGE_IDS, |page| page.set(id as usize % PAGE_IDS, value));
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}
