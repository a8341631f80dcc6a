//! The hash table of the keyspace and of large sets, hashes and sorted sets.
//!
//! The table uses linear hashing with buckets of one cache line. Every few insertions split one
//! bucket, and every few removals merge two, so unlike Redis's `dict` it never rehashes into a
//! second table: an operation moves the entries of at most one bucket. Buckets are stored in
//! segments (`segments`), and a bucket with its overflow nodes forms a chain (`chain`).
//!
//! The low bits of the hash select the bucket. The high bits are stored as a tag next to the slot.
//!
//! Read with its bits reversed, a hash is a position in a space of which each bucket covers one
//! interval. A split divides an interval and a merge joins two. A scan cursor is such a position,
//! which is why it stays valid while the table resizes (`walk`). Random selection is uniform even
//! if the entries are unevenly distributed over the buckets (`random`).
//!
//! Callers pass the hash of the key, computed once by [`base::hash::hash`]. The table never
//! reads the time and never blocks. [`Table::clear`], [`Table::stats`] and dropping the table take
//! time proportional to its size. Large tables are emptied by [`Table::drain_step`] or dropped on
//! another thread.

#![allow(unsafe_code)]

mod chain;
mod map;
mod random;
mod relocate;
mod segments;
mod walk;

#[cfg(test)]
mod tests;

use std::ptr::NonNull;

use arrayvec::ArrayVec;
use chain::{BUCKET_SLOTS, Chain, Tag, hash_of};
pub use map::Map;
use segments::{BUCKETS_MAX, Segments};
pub use walk::{Iter, SCAN_BATCH, TableStats, position_of};

/// The maximum number of entries for which [`Table::with_capacity`] preallocates.
const PREALLOCATED_MAX: usize = 1 << 20;
/// [`Table::of_distinct`] prefetches the memory for this many insertions at once.
const FILL_BATCH: usize = 32;

/// Returns the index of the bucket for a hash. `buckets` is the number of buckets, at least 1.
///
/// The low bits of the hash select a bucket. If this bucket does not exist yet, an earlier bucket
/// still has its entries. The index of the earlier bucket is the same number without its highest
/// bit.
#[inline(always)]
fn bucket_of(hash: u64, buckets: u32) -> u32 {
    let mask = mask(buckets);
    let index = hash as u32 & mask;
    if index < buckets { index } else { index & (mask >> 1) }
}

/// Returns the mask of the hash bits that select a bucket. A round of splits doubles the number of
/// buckets. Buckets not yet split in the current round use one bit fewer.
#[inline(always)]
fn mask(buckets: u32) -> u32 {
    u32::MAX >> ((buckets - 1) | 1).leading_zeros()
}

/// Returns the bucket from which the bucket at `index` was split. A merge joins these two again.
/// `index` must not be 0.
fn sibling(index: u32) -> u32 {
    index & (mask(index + 1) >> 1)
}

/// Returns the maximum number of entries for this number of buckets: six and a half per bucket, or
/// seven for a single bucket. A higher load factor saves memory and makes chains longer.
#[inline(always)]
fn entries_max(buckets: u32) -> usize {
    if buckets <= 1 { BUCKET_SLOTS } else { buckets as usize * 13 / 2 }
}

/// Returns the number of entries below which two buckets are merged. After the merge there is still
/// room for new entries, so the next insertion does not split a bucket again.
#[inline(always)]
fn entries_min(buckets: u32) -> usize {
    (buckets as usize - 1) * 25 / 4
}

/// An entry of the table: a pointer to a record that contains the key. The pointer may own the
/// record.
///
/// The key must not change while the entry is in a table.
pub trait Entry {
    /// Returns the key. Callers pass its hash together with the entry.
    fn key(&self) -> &[u8];
}

/// A hash table whose entries contain their keys.
pub struct Table<E: Entry> {
    segments: Segments<E>,
    len: usize,
}

// SAFETY: the table is the only owner of its memory and its entries.
unsafe impl<E: Entry + Send> Send for Table<E> {}
// SAFETY: methods that take `&self` only read the table.
unsafe impl<E: Entry + Sync> Sync for Table<E> {}

const _: () =
    assert!(size_of::<Table<&'static Probe>>() <= 32, "a cluster has many tables, one per slot");

/// An entry type that is used only to check the size of a table.
struct Probe;

impl Entry for &'static Probe {
    fn key(&self) -> &[u8] {
        &[]
    }
}

impl<E: Entry> Table<E> {
    const LAYOUT: () = chain::assert_layout::<E>();

    pub const fn new() -> Self {
        let () = Self::LAYOUT;
        Table { segments: Segments::new(), len: 0 }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn buckets(&self) -> usize {
        self.segments.len() as usize
    }

    /// Returns the number of bytes that the table has allocated, without the records of the
    /// entries.
    pub fn heap_bytes(&self) -> usize {
        self.segments.heap_bytes()
    }

    /// Returns the chain for this hash. The table must have a bucket.
    #[inline(always)]
    fn chain(&self, hash: u64) -> Chain<E> {
        self.segments.chain(bucket_of(hash, self.segments.len()))
    }

    #[inline(always)]
    fn find(&self, hash: u64, key: &[u8]) -> Option<NonNull<E>> {
        if self.segments.len() == 0 {
            return None;
        }
        self.chain(hash).find(Tag::of(hash), key)
    }

    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<&E> {
        // SAFETY: `slot` holds an entry, and the table is borrowed for as long as the reference.
        self.find(hash, key).map(|slot| unsafe { slot.as_ref() })
    }

    /// Returns the entry with this key. The caller may replace it, but only with an entry that has
    /// the same key.
    #[inline]
    pub fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut E> {
        // SAFETY: as in `get`. The table is borrowed exclusively.
        self.find(hash, key).map(|mut slot| unsafe { slot.as_mut() })
    }

    #[inline]
    pub fn contains(&self, hash: u64, key: &[u8]) -> bool {
        self.find(hash, key).is_some()
    }

    /// Inserts an entry whose key is not in the table yet. `hash` must be the hash of that key.
    #[inline]
    pub fn insert(&mut self, hash: u64, entry: E) {
        debug_assert_eq!(hash, hash_of(&entry), "the hash is the hash of the entry's key");
        debug_assert!(!self.contains(hash, entry.key()), "the key is not in the table yet");
        if self.segments.len() == 0 {
            self.segments.push();
        }
        if self.chain(hash).push(Tag::of(hash), entry) {
            self.segments.nodes += 1;
            self.update_chain_bound(bucket_of(hash, self.segments.len()));
        }
        self.len += 1;
        self.grow();
    }

    /// Updates the bound on chain lengths after a chain has gained a node, or was split or merged.
    #[inline(never)]
    fn update_chain_bound(&mut self, index: u32) {
        let buckets = self.segments.len();
        let room = self.segments.chain(index).room();
        self.segments.longest.note(index, buckets, room);
    }

    #[inline]
    pub fn remove(&mut self, hash: u64, key: &[u8]) -> Option<E> {
        if self.segments.len() != 0 {
            // The gap will be filled by the chain's last entry, which may be in the first overflow
            // node.
            self.chain(hash).prefetch_node();
        }
        self.find(hash, key).map(|slot| self.take(hash, slot))
    }

    fn take(&mut self, hash: u64, slot: NonNull<E>) -> E {
        let (entry, freed) = self.chain(hash).take(slot);
        self.segments.nodes -= u32::from(freed);
        self.len -= 1;
        self.shrink();
        entry
    }

    /// Looks up a key once. The caller can then replace, remove or insert the entry.
    #[inline(always)] // so that the result is not copied through memory
    pub fn lookup(&mut self, hash: u64, key: &[u8]) -> Lookup<'_, E> {
        match self.find_out_of_line(hash, key) {
            Some(slot) => Lookup::Found(Found { table: self, hash, slot }),
            None => Lookup::Vacant(Vacant { table: self, hash }),
        }
    }

    #[inline(never)]
    fn find_out_of_line(&self, hash: u64, key: &[u8]) -> Option<NonNull<E>> {
        self.find(hash, key)
    }

    /// Prefetches the bucket of this hash. The caller does other work before
    /// [`Table::prefetch_entry`].
    #[inline]
    pub fn prefetch_bucket(&self, hash: u64) {
        if self.segments.len() != 0 {
            self.chain(hash).prefetch();
        }
    }

    /// Reads the bucket and prefetches the records that may have this hash.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64) {
        if self.segments.len() != 0 {
            self.chain(hash).prefetch_matches(Tag::of(hash));
        }
    }
}

/// Keeps the number of buckets in proportion to the number of entries. Every few insertions split a
/// bucket, and every few removals merge two buckets. The cron and bulk deletions work in bounded
/// steps.
impl<E: Entry> Table<E> {
    /// Creates a table with room for `entries` entries, up to `PREALLOCATED_MAX`.
    pub fn with_capacity(entries: usize) -> Self {
        let mut table = Self::new();
        table.reserve(entries.min(PREALLOCATED_MAX));
        table
    }

    /// Creates a table of these entries. Returns `None` if two entries have the same key. For a
    /// large table, this is several times faster than single insertions: no bucket is split, and
    /// the cache misses of a batch overlap.
    pub fn of_distinct(entries: Vec<E>) -> Option<Self> {
        let mut table = Self::new();
        table.reserve(entries.len());
        let mut entries = entries.into_iter();

        while entries.len() > 0 {
            let batch = entries.as_slice().iter().take(FILL_BATCH);
            let hashes: ArrayVec<u64, FILL_BATCH> = batch.map(hash_of).collect();

            for &hash in &hashes {
                table.prefetch_bucket(hash);
            }
            for &hash in &hashes {
                table.prefetch_entry(hash);
                table.chain(hash).prefetch_node();
            }

            for (hash, entry) in hashes.into_iter().zip(&mut entries) {
                if table.contains(hash, entry.key()) {
                    return None;
                }
                table.insert(hash, entry);
            }
        }
        Some(table)
    }

    /// Makes room in an empty table, so that the next `entries` insertions do not split buckets.
    /// The caller must limit `entries`. Unneeded buckets are merged later.
    pub fn reserve(&mut self, entries: usize) {
        if self.len > 0 {
            return;
        }
        while entries > 0
            && self.segments.len() < BUCKETS_MAX
            && (self.segments.len() == 0 || entries_max(self.segments.len()) < entries)
        {
            self.segments.push();
        }
    }

    /// Merges two buckets if the table has too many, which happens when fewer entries were inserted
    /// than [`Table::reserve`] made room for.
    pub fn shrink_step(&mut self) {
        if self.segments.len() > 1 && self.len < entries_min(self.segments.len()) {
            self.merge();
        }
    }

    /// Called after an insertion. Splits a bucket if there are too many entries. A split hashes the
    /// keys of the bucket, so the two insertions before a split prefetch the bucket's records.
    #[inline]
    fn grow(&mut self) {
        let threshold = entries_max(self.segments.len());
        if self.len + 1 >= threshold {
            self.grow_now(threshold);
        }
    }

    fn grow_now(&mut self, threshold: usize) {
        let buckets = self.segments.len();
        if buckets == BUCKETS_MAX {
            return;
        }

        let next = self.segments.chain(sibling(buckets));
        if self.len > threshold {
            self.split();
        } else if self.len == threshold {
            next.prefetch_nodes();
        } else {
            next.prefetch_here();
        }
    }

    /// Appends a bucket, and moves to it those entries of its sibling whose next hash bit is set.
    fn split(&mut self) {
        let index = self.segments.len();
        self.segments.push();
        let source = self.segments.chain(sibling(index));
        let target = self.segments.chain(index);

        let split_bit = u64::from(mask(index + 1) ^ (mask(index + 1) >> 1));
        let mut new_nodes = 0;
        let freed = source.drain(|_, entry| {
            let hash = hash_of(&entry);
            let chain = if hash & split_bit == 0 { source } else { target };
            new_nodes += u32::from(chain.push(Tag::of(hash), entry));
        });
        self.segments.nodes = self.segments.nodes + new_nodes - freed;

        if new_nodes > 0 {
            self.update_chain_bound(sibling(index));
            self.update_chain_bound(index);
        }
        self.segments.longest.end_round(index + 1);

        // Prefetch the bucket that will be split next.
        self.segments.chain(sibling(index + 1)).prefetch();
    }

    /// Called after a removal. Merges two buckets if there are too few entries. Frees the last
    /// bucket when the table becomes empty. The last removal before a merge prefetches the memory
    /// for the merge.
    #[inline]
    fn shrink(&mut self) {
        let buckets = self.segments.len();
        if (buckets > 1 && self.len <= entries_min(buckets)) || self.len == 0 {
            self.shrink_now(buckets);
        }
    }

    fn shrink_now(&mut self, buckets: u32) {
        if self.len < entries_min(buckets) || self.len == 0 {
            self.merge();
        } else {
            self.segments.chain(buckets - 1).prefetch_node();
            self.segments.chain(sibling(buckets - 1)).prefetch_node();
        }
    }

    /// Merges the last bucket with the bucket from which it was split.
    fn merge(&mut self) {
        let index = self.segments.len() - 1;
        if index == 0 {
            self.segments.pop();
            return;
        }

        let target = self.segments.chain(sibling(index));
        let source = self.segments.chain(index);

        // `drain` passes the entries of overflow nodes last. These entries have only short tags,
        // which are not enough for a bucket. If the target has entries, its bucket is full before
        // the first short tag arrives. Otherwise, this function computes all tags from the keys.
        let can_reuse_tags = target.len() != 0;
        let mut new_nodes = 0;
        let freed = source.drain(|tag, entry| {
            let tag = if can_reuse_tags { tag } else { Tag::of(hash_of(&entry)) };
            new_nodes += u32::from(target.push(tag, entry));
        });
        self.segments.nodes = self.segments.nodes + new_nodes - freed;

        self.segments.pop();
        self.update_chain_bound(sibling(index));
        self.segments.longest.end_round(index);

        // Prefetch the two buckets that will be merged next.
        if index > 1 {
            self.segments.chain(index - 1).prefetch();
            self.segments.chain(sibling(index - 1)).prefetch();
        }
    }

    /// Removes whole chains, until at least `max_entries` entries were removed. Passes the entries
    /// to `out`. Returns true if entries or buckets are left. The table can be used between steps.
    pub fn drain_step(&mut self, max_entries: usize, mut out: impl FnMut(E)) -> bool {
        let mut taken = 0;
        self.segments.longest.mix_kinds();
        // An empty bucket counts as one entry, because freeing it takes time, too.
        while self.segments.len() > 0 && taken < max_entries.max(1) {
            let last = self.segments.chain(self.segments.len() - 1);
            let count = last.len();
            self.len -= count;
            taken += count.max(1);
            let freed = last.drain(|_, entry| out(entry));
            self.segments.nodes -= freed;
            self.segments.pop();
        }
        self.segments.len() > 0
    }

    /// Drops all entries and frees all memory. Takes time proportional to the size of the table.
    pub fn clear(&mut self) {
        self.len = 0;
        for index in 0..self.segments.len() {
            let freed = self.segments.chain(index).drain(|_, entry| drop(entry));
            self.segments.nodes -= freed;
        }
        self.segments.free();
    }
}

impl<E: Entry> Default for Table<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E: Entry> Drop for Table<E> {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The result of [`Table::lookup`].
pub enum Lookup<'a, E: Entry> {
    Found(Found<'a, E>),
    Vacant(Vacant<'a, E>),
}

/// An entry of the table, to be read, replaced or removed.
pub struct Found<'a, E: Entry> {
    table: &'a mut Table<E>,
    hash: u64,
    slot: NonNull<E>,
}

impl<'a, E: Entry> Found<'a, E> {
    #[inline]
    pub fn get(&self) -> &E {
        // SAFETY: `slot` holds an entry, and `table` borrows the table.
        unsafe { self.slot.as_ref() }
    }

    /// Returns the entry. Its key must not change.
    #[inline]
    pub fn get_mut(&mut self) -> &mut E {
        // SAFETY: as in `get`. The borrow is exclusive.
        unsafe { self.slot.as_mut() }
    }

    /// Returns the entry, for as long as the table is borrowed. As with [`Table::get_mut`], its key
    /// must not change.
    #[inline]
    pub fn into_mut(mut self) -> &'a mut E {
        // SAFETY: as in `get`. The exclusive borrow passes to the caller.
        unsafe { self.slot.as_mut() }
    }

    /// Replaces the entry with another entry with the same key. Returns the old entry.
    #[inline]
    pub fn replace(self, entry: E) -> E {
        debug_assert!(self.get().key() == entry.key(), "a replacement has the same key");
        std::mem::replace(self.into_mut(), entry)
    }

    #[inline]
    pub fn remove(self) -> E {
        self.table.take(self.hash, self.slot)
    }
}

/// A key that is not in the table. [`Vacant::insert`] inserts an entry.
pub struct Vacant<'a, E: Entry> {
    table: &'a mut Table<E>,
    hash: u64,
}

impl<E: Entry> Vacant<'_, E> {
    /// Inserts an entry with the key that was looked up.
    #[inline]
    pub fn insert(self, entry: E) {
        self.table.insert(self.hash, entry);
    }
}
