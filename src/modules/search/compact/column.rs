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
    #[inline]
    pub fn get(&self, id: u32) -> Option<u64> {
        let page = self.0.get(id as usize / PAGE_IDS)?;
        let slot = id as usize % PAGE_IDS;
        if page.values.len() == PAGE_IDS {
            Some(page.values.get(slot))
        } else if page.contains(slot) {
            Some(page.values.get(page.rank(slot)))
        } else {
            None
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
