//! The items with the highest counts, in a binary min-heap of fixed size.
//!
//! Client libraries test which of several items with equal counts is expelled, and in which order
//! they are listed. The handling of ties therefore follows the replies of Redis.

use std::cmp::Reverse;

use base::alloc::{Mover, size_class};
use base::budget::{Budget, OverBudget};
use base::sort::CompactSort;
use sketch::ITEM_UNITS;
use storage::data::shareable::Shareable;

use super::fingerprint_of;

/// The number of entries that a write has to copy if a snapshot shares them.
const PAGE_ENTRIES: usize = 256;
const SEARCHED_ENTRIES_PER_UNIT: usize = 16;

pub type ItemName = Box<[u8]>;

/// The default value is an unused entry. It differs from the empty item, whose fingerprint is not
/// 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeapEntry {
    pub fingerprint: u32,
    pub count: u32,
    pub name: ItemName,
}

impl HeapEntry {
    pub fn is_used(&self) -> bool {
        *self != HeapEntry::default()
    }

    fn name_bytes(&self) -> usize {
        if self.name.is_empty() { 0 } else { size_class(self.name.len()) }
    }
}

#[derive(Clone, Debug)]
pub struct TopHeap {
    pages: Vec<Shareable<Vec<HeapEntry>>>,
    size: usize,
    /// The memory of all names.
    name_bytes: usize,
}

impl TopHeap {
    /// Creates a heap of unused entries. The caller must limit `size`, which must not be 0.
    pub fn new(size: usize) -> TopHeap {
        let page = |start: usize| vec![HeapEntry::default(); PAGE_ENTRIES.min(size - start)].into();
        TopHeap { pages: (0..size).step_by(PAGE_ENTRIES).map(page).collect(), size, name_bytes: 0 }
    }

    /// Returns k, the number of used and unused entries.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Yields all entries in the order of their positions.
    pub fn entries(&self) -> impl Iterator<Item = &HeapEntry> {
        self.pages.iter().flat_map(|page| page.iter())
    }

    /// Returns the entries that have a count, with the highest first.
    pub fn ranking(&self) -> Vec<&HeapEntry> {
        let mut entries = Vec::from_iter(self.entries().filter(|entry| entry.count > 0));
        entries.compact_sort_by_key(|entry| Reverse(entry.count));
        entries
    }

    pub fn lowest_count(&self) -> u32 {
        self.count_at(0)
    }

    pub fn position(&self, item: &[u8]) -> Option<usize> {
        let fingerprint = fingerprint_of(item);
        self.entries().position(|entry| entry.fingerprint == fingerprint && *entry.name == *item)
    }

    /// Charges `count` calls of [`TopHeap::position`].
    pub fn charge_searches(&self, count: usize, budget: &mut Budget) -> Result<(), OverBudget> {
        budget.allow(count * ITEM_UNITS + self.size, 0);
        budget.spend(count.saturating_mul(self.size / SEARCHED_ENTRIES_PER_UNIT))
    }

    /// Records the new count of an item if it is among the highest. Returns the item that had to
    /// leave for it.
    pub fn offer(&mut self, item: &[u8], count: u32) -> Option<ItemName> {
        if count < self.lowest_count() {
            return None;
        }

        if let Some(position) = self.position(item) {
            // Decay may have lowered the count, so the entry can move in either direction.
            self.entry_mut(position).count = count;
            let position = self.sift_up(position);
            self.sift_down(position);
            return None;
        }

        let entry = HeapEntry { fingerprint: fingerprint_of(item), count, name: item.into() };
        let expelled = self.replace(0, entry);
        self.sift_down(0);
        expelled.is_used().then_some(expelled.name)
    }

    /// Sets an entry without restoring the order of the heap, and returns the previous one.
    pub fn replace(&mut self, position: usize, entry: HeapEntry) -> HeapEntry {
        self.name_bytes += entry.name_bytes();
        let previous = std::mem::replace(self.entry_mut(position), entry);
        self.name_bytes -= previous.name_bytes();
        previous
    }

    fn sift_up(&mut self, mut position: usize) -> usize {
        while position > 0 {
            let parent = (position - 1) / 2;
            if self.count_at(parent) <= self.count_at(position) {
                break;
            }
            self.swap(parent, position);
            position = parent;
        }
        position
    }

    /// An entry passes a child with an equal count only in its first step.
    fn sift_down(&mut self, start: usize) {
        let count = self.count_at(start);
        let mut position = start;
        loop {
            let children = 2 * position + 1..self.size.min(2 * position + 3);
            let Some(child) = children.min_by_key(|&child| self.count_at(child)) else { return };
            let child_count = self.count_at(child);
            if child_count > count || (child_count == count && position != start) {
                return;
            }

            self.swap(position, child);
            position = child;
        }
    }

    fn count_at(&self, position: usize) -> u32 {
        self.pages[position / PAGE_ENTRIES][position % PAGE_ENTRIES].count
    }

    fn entry_mut(&mut self, position: usize) -> &mut HeapEntry {
        &mut self.pages[position / PAGE_ENTRIES].edit()[position % PAGE_ENTRIES]
    }

    fn swap(&mut self, first: usize, second: usize) {
        let entry = std::mem::take(self.entry_mut(first));
        *self.entry_mut(first) = std::mem::replace(self.entry_mut(second), entry);
    }

    pub fn heap_bytes(&self) -> usize {
        size_of_val(&self.pages[..]) + self.size * size_of::<HeapEntry>() + self.name_bytes
    }

    pub fn share(&mut self) -> TopHeap {
        TopHeap { pages: self.pages.iter_mut().map(Shareable::share).collect(), ..*self }
    }

    /// Defragments the page at `index`. Returns the next index, or 0 after the last page.
    pub fn relocate(&mut self, index: usize, mover: &mut Mover) -> usize {
        if index == 0 {
            mover.vec(&mut self.pages);
        }
        if let Some(page) = self.pages.get_mut(index).and_then(Shareable::edit_alone) {
            mover.vec(page);
            for entry in page {
                mover.bytes(&mut entry.name);
            }
        }
        if index < self.pages.len() - 1 { index + 1 } else { 0 }
    }
}
