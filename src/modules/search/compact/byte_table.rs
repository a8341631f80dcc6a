//! A map from dense IDs to byte strings.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use storage::data::prefetch::prefetch;

use super::{Page, Paged, splice};

const PAGE_IDS: usize = 32;
/// A longer string gets its own allocation. This limits the bytes that a change has to move, and
/// lets the offsets of a page fit into 16 bits.
const INLINE_BYTES_MAX: usize = 1024;
/// The estimated memory of a string with its own allocation, besides its bytes.
const LARGE_OVERHEAD_BYTES: usize = 72;

/// Stores a byte string for each ID, with an overhead of three bytes. An ID that is not in use has
/// the empty string.
#[derive(Clone, Default)]
pub struct ByteTable(Paged<BytePage>);

#[derive(Clone, Default)]
struct BytePage {
    /// The offset in `bytes` at which the string of each slot ends.
    ends: [u16; PAGE_IDS],
    bytes: Vec<u8>,
    large: Option<Box<LargeStrings>>,
}

/// The strings of a page that have their own allocation. They are empty in the page itself.
#[derive(Clone, Default)]
struct LargeStrings {
    by_slot: BTreeMap<usize, Arc<Vec<u8>>>,
    heap_bytes: usize,
}

impl Page for BytePage {
    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.large.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes.len() + self.large.as_ref().map_or(0, |large| large.heap_bytes)
    }
}

impl BytePage {
    #[inline]
    fn inline_range(&self, slot: usize) -> Range<usize> {
        let start = if slot == 0 { 0 } else { self.ends[slot - 1] };
        start.into()..self.ends[slot].into()
    }

    #[inline]
    fn get(&self, slot: usize) -> &[u8] {
        let range = self.inline_range(slot);
        if range.is_empty() { self.get_large(slot) } else { &self.bytes[range] }
    }

    fn get_large(&self, slot: usize) -> &[u8] {
        let string = self.large.as_ref().and_then(|large| large.by_slot.get(&slot));
        string.map_or(&[], |string| string)
    }

    fn splice(&mut self, slot: usize, range: Range<usize>, replacement: &[u8]) {
        let old_len = self.get(slot).len();
        assert!(range.end <= old_len, "the range is within the string");
        let new_len = old_len - range.len() + replacement.len();
        if old_len.max(new_len) <= INLINE_BYTES_MAX {
            self.splice_inline(slot, range, replacement);
            return;
        }

        // Take the string out of the page, change it, and put it where its new length belongs.
        let mut large = self.large.take().unwrap_or_default();
        let mut string = match large.by_slot.remove(&slot) {
            Some(string) => {
                large.heap_bytes -= LARGE_OVERHEAD_BYTES + old_len;
                string
            }
            None => {
                let string = Arc::new(self.get(slot).to_vec());
                self.splice_inline(slot, 0..old_len, &[]);
                string
            }
        };
        splice(Arc::make_mut(&mut string), range, replacement);

        if new_len <= INLINE_BYTES_MAX {
            self.splice_inline(slot, 0..0, &string);
        } else {
            large.heap_bytes += LARGE_OVERHEAD_BYTES + new_len;
            large.by_slot.insert(slot, string);
        }
        if !large.by_slot.is_empty() {
            self.large = Some(large);
        }
    }

    fn splice_inline(&mut self, slot: usize, range: Range<usize>, replacement: &[u8]) {
        let start = self.inline_range(slot).start;
        let growth = replacement.len().wrapping_sub(range.len()) as u16;
        splice(&mut self.bytes, start + range.start..start + range.end, replacement);
        for end in &mut self.ends[slot..] {
            *end = end.wrapping_add(growth);
        }
    }
}

impl ByteTable {
    #[inline]
    pub fn get(&self, id: u32) -> &[u8] {
        match self.0.get(id as usize / PAGE_IDS) {
            Some(page) => page.get(id as usize % PAGE_IDS),
            None => &[],
        }
    }

    /// Starts loading the strings of these IDs into the CPU cache. The cache misses then overlap,
    /// instead of stalling each lookup twice.
    #[inline]
    pub fn prefetch(&self, ids: impl Iterator<Item = u32> + Clone) {
        let places = ids
            .filter_map(|id| Some((self.0.get(id as usize / PAGE_IDS)?, id as usize % PAGE_IDS)));
        for (page, slot) in places.clone() {
            prefetch(&page.ends[slot]);
            prefetch(&page.bytes);
        }
        for (page, slot) in places {
            prefetch(page.bytes.as_ptr().wrapping_add(page.inline_range(slot).start));
        }
    }

    pub fn set(&mut self, id: u32, bytes: &[u8]) {
        let old = self.get(id);
        if old != bytes {
            self.splice(id, 0..old.len(), bytes);
        }
    }

    /// Replaces a range of the string of an ID.
    pub fn splice(&mut self, id: u32, range: Range<usize>, replacement: &[u8]) {
        let slot = id as usize % PAGE_IDS;
        self.0.edit(id as usize / PAGE_IDS, |page| page.splice(slot, range, replacement));
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}
