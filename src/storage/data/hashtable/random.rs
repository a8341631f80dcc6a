//! Uniform random selection of entries, however they are distributed over the buckets.
//!
//! A good hash function does not guarantee short chains: a scan returns entries in hash order, so a
//! client that adds or removes entries in scan order leaves a few long chains and many empty
//! buckets.
//!
//! Selection therefore uses rejection sampling. Think of the table as a rectangle with one row per
//! bucket, as wide as the longest chain. A *try* picks a random cell and succeeds if it holds an
//! entry. The number of tries is bounded, after which a linear walk over the table makes the
//! choice.

#![allow(unsafe_code)]

use std::collections::HashSet;

use base::rng::{Rng, SAMPLED_SHARE, Selection};

use super::chain::BUCKET_SLOTS;
use super::{Entry, Table};

/// The number of buckets that are chosen and prefetched together.
const TRIES_PER_BATCH: usize = 8;
/// The minimum number of tries before falling back to a walk. A larger table gets one try per
/// bucket.
const TRIES_MIN: usize = 64;
/// A sample reads at most this many neighbouring buckets for each entry that it needs.
const BUCKETS_PER_SAMPLE: usize = 10;

/// An upper bound for the length of the chains of a table.
///
/// Under linear hashing, a bucket is selected by either `n` or `n + 1` bits of the hash, and each
/// of the two kinds has its own bound. After a full round of splits or merges, one kind has no
/// buckets left and its bound is reset. A long chain is thus forgotten once the size of the table
/// has changed by a factor of four.
#[derive(Clone, Copy)]
pub(super) struct LongestChain {
    /// Indexed by the parity of the number of bits. `u16::MAX` stands for any greater length.
    bounds: [u16; 2],
}

impl LongestChain {
    pub(super) const NONE: Self = LongestChain { bounds: [0; 2] };

    /// Notes that the bucket at `index` of `buckets` can hold `room` entries without another node.
    pub(super) fn note(&mut self, index: u32, buckets: u32, room: usize) {
        let bits = buckets.ilog2();
        let is_split = (index & ((1 << bits) - 1)) < buckets - (1 << bits);
        let bound = &mut self.bounds[(bits + u32::from(is_split)) as usize % 2];
        *bound = (*bound).max(u16::try_from(room).unwrap_or(u16::MAX));
    }

    /// Called after a split or a merge, once the changed chains have been passed to `note`.
    pub(super) fn end_round(&mut self, buckets: u32) {
        if buckets.is_power_of_two() {
            self.bounds[(buckets.ilog2() + 1) as usize % 2] = 0;
        }
    }

    /// Gives both kinds the larger bound. Called when buckets change their kind without a call of
    /// `note`.
    pub(super) fn mix_kinds(&mut self) {
        self.bounds = [self.bounds[0].max(self.bounds[1]); 2];
    }

    /// Returns the bound for a table of `entries` entries.
    pub(super) fn at_most(self, entries: usize) -> usize {
        match self.bounds[0].max(self.bounds[1]) {
            u16::MAX => entries,
            bound => usize::from(bound).max(BUCKET_SLOTS).min(entries),
        }
    }
}

/// The place of an entry: its bucket, and its position in the chain.
#[derive(Clone, Copy)]
struct Location<'t, E> {
    bucket: u32,
    position: usize,
    entry: &'t E,
}

impl<E: Entry> Table<E> {
    /// Returns a random entry, or `None` if the table is empty.
    pub fn random(&self, rng: &mut Rng) -> Option<&E> {
        self.random_location(rng).map(|location| location.entry)
    }

    /// Chooses `count` random entries. An entry can be chosen several times.
    pub fn pick<'t>(&'t self, rng: &mut Rng, count: usize, mut visit: impl FnMut(&'t E)) {
        if self.is_empty() {
            return;
        }
        if count == 1 || self.are_tries_cheaper(count) {
            for entry in (0..count).map_while(|_| self.random(rng)) {
                visit(entry);
            }
            return;
        }

        let entries: Vec<&E> = self.iter().collect();
        for _ in 0..count {
            visit(entries[rng.below(entries.len() as u64) as usize]);
        }
    }

    /// Chooses `count` different random entries, or all entries if there are fewer.
    pub fn pick_distinct<'t>(&'t self, rng: &mut Rng, count: usize, mut visit: impl FnMut(&'t E)) {
        let mut chosen = HashSet::new();
        if count < self.len / SAMPLED_SHARE && self.are_tries_cheaper(count) {
            chosen.reserve(count);
            // At least two thirds of the picks are new, so the walk below is almost never needed.
            for entry in (0..2 * count + TRIES_MIN).map_while(|_| self.random(rng)) {
                if chosen.len() < count && chosen.insert(std::ptr::from_ref(entry)) {
                    visit(entry);
                }
                if chosen.len() == count {
                    return;
                }
            }
        }

        let unchosen = self.iter().filter(|&entry| !chosen.contains(&std::ptr::from_ref(entry)));
        Selection::new(count - chosen.len(), self.len - chosen.len()).visit(rng, unchosen, visit);
    }

    /// Visits a random entry and the entries after it: `count` together, or all entries if there
    /// are fewer. Neighbours are fast to visit, and random enough for eviction. The time is
    /// bounded, so fewer entries may be visited if most buckets are empty.
    pub fn sample(&self, rng: &mut Rng, count: usize, mut visit: impl FnMut(&E)) {
        let Some(Location { bucket, position, .. }) = self.random_location(rng) else { return };
        let buckets = self.segments.len() as usize;
        let mut left = count.min(self.len);

        // The skipped entries of the first bucket are visited last, if they are needed.
        for step in 0..=buckets.min(count.saturating_mul(BUCKETS_PER_SAMPLE)) {
            let chain = self.segments.chain(((bucket as usize + step) % buckets) as u32);
            chain.prefetch_here();
            for slot in chain.slots().skip(if step == 0 { position } else { 0 }).take(left) {
                left -= 1;
                // SAFETY: `slot` holds an entry. The table is borrowed.
                visit(unsafe { &*slot });
            }
            if left == 0 {
                return;
            }
        }
    }

    /// Whether the tries for `count` picks take less time than a walk over all entries.
    fn are_tries_cheaper(&self, count: usize) -> bool {
        // A pick takes `cells / len` tries on average, and a walk takes `len` steps. The comparison
        // is multiplied out, and allows two tries per step.
        let cells = u128::from(self.segments.len()) * self.longest_chain() as u128;
        (count as u128).saturating_mul(cells) <= 2 * (self.len as u128).pow(2)
    }

    pub(super) fn longest_chain(&self) -> usize {
        self.segments.longest.at_most(self.len)
    }

    /// Chooses a random entry by rejection sampling, or by a walk if all tries fail.
    fn random_location(&self, rng: &mut Rng) -> Option<Location<'_, E>> {
        if self.is_empty() {
            return None;
        }

        let buckets = self.segments.len();
        let positions = self.longest_chain() as u64;
        for _ in 0..TRIES_MIN.max(buckets as usize) / TRIES_PER_BATCH {
            let batch: [u32; TRIES_PER_BATCH] =
                std::array::from_fn(|_| rng.below(u64::from(buckets)) as u32);
            for &bucket in &batch {
                self.segments.chain(bucket).prefetch();
            }
            for bucket in batch {
                if let Some(location) = self.location(bucket, rng.below(positions) as usize) {
                    return Some(location);
                }
            }
        }

        self.nth_location(rng.below(self.len as u64) as usize)
    }

    #[inline]
    fn location(&self, bucket: u32, position: usize) -> Option<Location<'_, E>> {
        let slot = self.segments.chain(bucket).slots().nth(position)?;
        // SAFETY: `slot` holds an entry. The table is borrowed for as long as the reference.
        Some(Location { bucket, position, entry: unsafe { &*slot } })
    }

    /// Finds the entry that comes after `skipped` others. Reads no records.
    #[cold]
    fn nth_location(&self, mut skipped: usize) -> Option<Location<'_, E>> {
        for bucket in 0..self.segments.len() {
            match skipped.checked_sub(self.segments.chain(bucket).len()) {
                Some(rest) => skipped = rest,
                None => return self.location(bucket, skipped),
            }
        }
        None
    }
}
