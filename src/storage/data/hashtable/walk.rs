//! Traversal of a table: iteration, cursor-based scans and statistics.
//!
//! Called by SCAN and similar commands, expiry, snapshots and DEBUG HTSTATS.
//! Nothing here adds, removes or moves entries.

#![allow(unsafe_code)]

use arrayvec::ArrayVec;

use super::chain::{BUCKET_SLOTS, Slots, hash_of};
use super::{Entry, Table};
use super::{bucket_of, mask};

/// Buckets that are prefetched together for a scan.
pub const SCAN_BATCH: usize = 8;
/// The maximum number of buckets that one call of [`Table::scan_many_mut`] visits.
const MANY_BUCKETS: usize = 24;

/// Returns the position of an entry for [`Table::descend_from`]. Positions order the entries
/// independently of the table's size, so that a snapshot can read a changing table in steps. A scan
/// meets high positions first.
pub fn position_of(hash: u64) -> u64 {
    !hash.reverse_bits()
}

impl<E: Entry> Table<E> {
    /// Iterates over the entries and their positions, starting at the bucket of `position`, in
    /// descending order of position and then key. This order does not depend on the number of
    /// buckets.
    pub fn descend_from(&self, position: u64) -> impl Iterator<Item = (u64, &E)> {
        let mut cursor = Some((!position).reverse_bits());
        let mut buckets = 0;
        let mut bucket: Vec<(u64, &E)> = Vec::new();
        std::iter::from_fn(move || {
            while bucket.is_empty() {
                let at = cursor?;
                if buckets % SCAN_BATCH == 0 {
                    self.prefetch_scan(at);
                }
                let next = self.scan(at, |entry| bucket.push((position_of(hash_of(entry)), entry)));
                cursor = (next != 0).then_some(next);
                buckets += 1;
                bucket
                    .sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key())));
            }
            bucket.pop()
        })
    }

    /// Iterates over the bucket of the hashes that have these low bits.
    pub fn bucket(&self, low_bits: u32) -> impl Iterator<Item = &E> {
        let mut slots = Slots::none();
        if self.segments.len() != 0 {
            let chain = self.chain(low_bits.into());
            chain.prefetch_here();
            slots = chain.slots();
        }
        // SAFETY: each `slot` holds an entry, and the table is borrowed for as long as the
        // references.
        slots.map(|slot| unsafe { &*slot })
    }

    /// Iterates over all entries, in no particular order.
    pub fn iter(&self) -> Iter<'_, E> {
        Iter { table: self, bucket: 0, slots: Slots::none(), left: self.len }
    }

    /// Visits the entries of one bucket and returns the next cursor, or 0 at the end. A scan starts
    /// with cursor 0. An entry that is in the table during the whole scan is visited at least once,
    /// even if the table grows or shrinks. Every number is a valid cursor. The returned cursor fits
    /// into 32 bits.
    ///
    /// A cursor with its bits reversed is a position in the hash space. Each bucket covers one
    /// interval of this space. The next cursor is the position after the interval of the visited
    /// bucket.
    pub fn scan<'t>(&'t self, cursor: u64, mut visit: impl FnMut(&'t E)) -> u64 {
        if self.segments.len() == 0 {
            return 0;
        }
        self.visit_bucket(bucket_of(cursor, self.segments.len()), &mut visit);
        self.cursor_after(cursor)
    }

    /// Like [`Table::scan`]. The entries may be changed, except for their keys.
    pub fn scan_mut(&mut self, cursor: u64, mut visit: impl FnMut(&mut E)) -> u64 {
        if self.segments.len() == 0 {
            return 0;
        }
        let chain = self.segments.chain(bucket_of(cursor, self.segments.len()));
        // SAFETY: each `slot` holds an entry, and the table is borrowed exclusively during the
        // visit.
        chain.for_each_slot(|slot| visit(unsafe { &mut *slot }));
        self.cursor_after(cursor)
    }

    /// Like [`Table::scan_mut`], but returns the entries of several buckets. It reads no records,
    /// so the caller can prefetch them all at once.
    pub fn scan_many_mut(&mut self, mut cursor: u64) -> (Vec<&mut E>, u64) {
        if self.segments.len() == 0 {
            return (Vec::new(), 0);
        }

        let mut chains = ArrayVec::<_, MANY_BUCKETS>::new();
        while chains.is_empty() || (cursor != 0 && !chains.is_full()) {
            chains.push(self.chain(cursor));
            cursor = self.cursor_after(cursor);
        }

        // Two passes, because finding a bucket's overflow node requires reading the bucket.
        for chain in &chains {
            chain.prefetch();
        }
        for chain in &chains {
            chain.prefetch_node();
        }

        let mut entries = Vec::with_capacity(2 * BUCKET_SLOTS * chains.len());
        for chain in chains {
            // SAFETY: each `slot` holds an entry, and the table is borrowed exclusively for as long
            // as the references. A scan of an unchanged table meets no bucket twice.
            chain.for_each_slot(|slot| entries.push(unsafe { &mut *slot }));
        }
        (entries, cursor)
    }

    /// Prefetches the entries of the next [`SCAN_BATCH`] buckets of a scan, from this cursor on.
    pub fn prefetch_scan(&self, cursor: u64) {
        if self.segments.len() == 0 {
            return;
        }
        let mut next = cursor;
        let chains: [_; SCAN_BATCH] = std::array::from_fn(|_| {
            let chain = self.segments.chain(bucket_of(next, self.segments.len()));
            next = self.cursor_after(next);
            chain.prefetch();
            chain
        });

        for chain in &chains {
            chain.prefetch_whole();
        }
        for chain in &chains {
            chain.prefetch_nodes();
        }
    }

    /// Returns the cursor of the bucket after the bucket of `cursor`, or 0 after the last bucket.
    fn cursor_after(&self, cursor: u64) -> u64 {
        let buckets = self.segments.len();
        let index = bucket_of(cursor, buckets);
        let split_mask = mask(buckets);
        let half = split_mask ^ (split_mask >> 1);
        // A bucket that is not yet split in this round is selected by one bit fewer.
        let unsplit = index < half && index + half >= buckets;
        let bits = u64::from(if unsplit { split_mask >> 1 } else { split_mask });

        // Increment the bit-reversed cursor within the bits that select this bucket (Redis:
        // dictScan).
        (cursor | !bits).reverse_bits().wrapping_add(1).reverse_bits()
    }

    fn visit_bucket<'t>(&'t self, index: u32, mut visit: impl FnMut(&'t E)) {
        let chain = self.segments.chain(index);
        chain.prefetch_here();
        // SAFETY: each `slot` holds an entry, and the table is borrowed for as long as the
        // references.
        chain.for_each_slot(|slot| visit(unsafe { &*slot }));
    }

    /// Returns the statistics of all chains. Takes time proportional to the number of buckets.
    pub fn stats(&self) -> TableStats {
        let mut stats = TableStats {
            buckets: self.segments.len() as usize,
            entries: self.len,
            overflow_nodes: self.segments.nodes as usize,
            chain_max: 0,
            chains: [0; TableStats::CHAIN_LENGTHS],
        };
        for index in 0..self.segments.len() {
            let length = self.segments.chain(index).len();
            stats.chain_max = stats.chain_max.max(length);
            stats.chains[length.min(TableStats::CHAIN_LENGTHS - 1)] += 1;
        }
        stats
    }
}

/// The occupancy of a table, for DEBUG HTSTATS.
#[derive(Clone, Debug)]
pub struct TableStats {
    /// The number of buckets, including empty buckets.
    pub buckets: usize,
    pub entries: usize,
    /// The number of overflow nodes.
    pub overflow_nodes: usize,
    /// The number of entries in the fullest bucket.
    pub chain_max: usize,
    /// The number of buckets with 0 entries, 1 entry, and so on. The last element also counts all
    /// buckets with more entries.
    pub chains: [usize; TableStats::CHAIN_LENGTHS],
}

impl TableStats {
    /// The number of chain lengths that are counted separately.
    pub const CHAIN_LENGTHS: usize = 32;
}

pub struct Iter<'a, E: Entry> {
    table: &'a Table<E>,
    bucket: u32,
    /// The rest of the current bucket.
    slots: Slots<E>,
    left: usize,
}

impl<'a, E: Entry> Iterator for Iter<'a, E> {
    type Item = &'a E;

    #[inline]
    fn next(&mut self) -> Option<&'a E> {
        loop {
            if let Some(slot) = self.slots.next() {
                self.left -= 1;
                // SAFETY: the slot holds an entry. The table is borrowed.
                return Some(unsafe { &*slot });
            }
            let segments = &self.table.segments;
            if self.bucket == segments.len() {
                return None;
            }
            self.slots = segments.chain(self.bucket).slots();
            self.bucket += 1;
            if self.bucket < segments.len() {
                segments.chain(self.bucket).prefetch_here();
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<E: Entry> ExactSizeIterator for Iter<'_, E> {}

impl<'a, E: Entry> IntoIterator for &'a Table<E> {
    type Item = &'a E;
    type IntoIter = Iter<'a, E>;

    fn into_iter(self) -> Iter<'a, E> {
        self.iter()
    }
}
