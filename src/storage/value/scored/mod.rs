//! The large encoding of sorted sets: a hash table to find members by name, and an index that keeps
//! them in order. Both point to the same allocation for each member (`entry.rs`).
//!
//! Memory safety depends on one rule: the index contains exactly one handle for each entry of the
//! table. A handle is inserted after its entry is created, and removed before the entry leaves the
//! table or gets another score. Scores are never NaN, because NaN cannot be ordered.

#![allow(unsafe_code)]

mod entry;

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::ops::Range;

use base::alloc::Mover;
use base::hash::hash;
use base::rng::Rng;
use entry::{Handle, Scored};

use super::ValueType;
use super::frozen::{Freezable, Frozen, FrozenBatch, TableElement, TableOutline};
use crate::data::hashtable::{Lookup, Table, TableStats};
use crate::data::sorted_index::{self, Cut, SortedIndex};

/// The result of setting a score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ScoreChange {
    /// The member is new. This is its score.
    Added(f64),
    /// The member had another score before. This is the new score.
    Updated(f64),
    /// The member already had this score.
    Kept(f64),
    /// Nothing was changed.
    Skipped,
}

/// [`Scores::relocate`] sets this cursor bit after it has visited the whole table. The other bits
/// are then a rank in the index.
const IN_INDEX: u64 = 1 << 63;

/// Removes the handle of an entry from the index.
///
/// # Panics
/// If the index does not contain the handle. Without this check, a handle could outlive its entry.
#[inline]
fn unlink(index: &mut SortedIndex<Handle>, entry: &Scored) {
    let removed = index.remove(upto(entry.score(), entry.member()));
    assert!(removed == Some(entry.handle()), "the index contains a handle of every member");
}

/// Members with their scores. They can be found by name and by rank.
pub struct Scores {
    table: Table<Scored>,
    index: SortedIndex<Handle>,
    /// The heap memory of all entries.
    bytes: usize,
    /// The old state of changed members, while a snapshot is reading the set (`value/frozen.rs`).
    frozen: Option<Box<Frozen>>,
}

/// The sign bit of an `f64`.
const SIGN: u64 = 1 << 63;

/// Maps a score to its position for [`Frozen`], preserving the order, so that a file gets the
/// members sorted and loads without sorting. 0.0 and -0.0 have the same position.
fn position_of(score: f64) -> u64 {
    // Adding 0.0 turns -0.0 into 0.0.
    let bits = (score + 0.0).to_bits();
    // The bits of a positive float already sort as an integer, and setting the top bit puts them
    // above all negative ones. Negative floats sort in reverse, so their bits are inverted.
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// The inverse of [`position_of`].
fn score_at(position: u64) -> f64 {
    f64::from_bits(if position & SIGN == 0 { !position } else { position & !SIGN })
}

/// Compares by score first. Members with the same score are compared by their bytes.
#[inline]
fn compare(score: f64, handle: Handle, key: (f64, &[u8])) -> Ordering {
    if score < key.0 {
        Ordering::Less
    } else if score > key.0 {
        Ordering::Greater
    } else {
        // SAFETY: `handle` belongs to an entry in the table of the [`ScoresBuilder`], which does
        // not change during this call.
        unsafe { handle.member() }.cmp(key.1)
    }
}

/// Returns the position before `member`, among the members with this score.
fn before(score: f64, member: &[u8]) -> Cut<impl Fn(Handle) -> bool> {
    // SAFETY: `handle` comes from the index, so its entry exists and does not change during the
    // search.
    Cut { score, has: move |handle: Handle| unsafe { handle.member() } < member }
}

/// Returns the position after `member`, among the members with this score.
fn upto(score: f64, member: &[u8]) -> Cut<impl Fn(Handle) -> bool> {
    // SAFETY: `handle` comes from the index, so its entry exists and does not change during the
    // search.
    Cut { score, has: move |handle: Handle| unsafe { handle.member() } <= member }
}

impl Scores {
    pub fn new() -> Self {
        Scores { table: Table::new(), index: SortedIndex::new(), bytes: 0, frozen: None }
    }

    // ---- reading

    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the heap memory of the table, the index and the members in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.table.heap_bytes() + self.index.heap_bytes() + self.bytes
    }

    #[inline]
    pub fn prefetch_bucket(&self, hash: u64) {
        self.table.prefetch_bucket(hash);
    }

    /// Prefetches the members that may have this hash value. Called some time after
    /// [`Scores::prefetch_bucket`].
    #[inline]
    pub fn prefetch_entry(&self, hash: u64) {
        self.table.prefetch_entry(hash);
    }

    /// Returns statistics of the table. Takes time proportional to its size.
    pub fn table_stats(&self) -> TableStats {
        self.table.stats()
    }

    #[inline]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.table.get(hash(member), member).map(Scored::score)
    }

    /// Returns the number of members before `member`, and its score.
    #[inline]
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        Some((self.index.rank(before(score, member)), score))
    }

    /// Returns the number of members with a lower score, or with a lower or equal one if
    /// `inclusive` is set.
    #[inline]
    pub fn rank_by_score(&self, score: f64, inclusive: bool) -> usize {
        // Fast path: all members, or none.
        if score == f64::INFINITY && inclusive {
            self.len()
        } else if score == f64::NEG_INFINITY && !inclusive {
            0
        } else {
            self.index.rank(Cut { score, has: |_| inclusive })
        }
    }

    /// Returns the number of members for which `before` returns true. These members must come first
    /// in the order. All members should have the same score.
    #[inline]
    pub fn rank_by_member(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        let Some((_, score)) = self.iter(0..self.len().min(1)).next() else { return 0 };
        // SAFETY: `handle` comes from the index, so its entry exists and does not change during the
        // search.
        self.index.rank(Cut { score, has: |handle: Handle| before(unsafe { handle.member() }) })
    }

    /// Iterates over the members at these ranks, which must exist, with their scores.
    #[inline]
    pub fn iter(&self, ranks: Range<usize>) -> Iter<'_> {
        Iter(self.index.iter(ranks))
    }

    /// Visits the members of one bucket, like [`Table::scan`].
    pub fn scan<'a>(&'a self, cursor: u64, mut visit: impl FnMut(&'a [u8], f64)) -> u64 {
        self.table.scan(cursor, |entry| visit(entry.member(), entry.score()))
    }

    /// Chooses random members, like [`Table::pick`].
    pub fn pick<'a>(&'a self, rng: &mut Rng, count: usize, mut visit: impl FnMut(&'a [u8], f64)) {
        self.table.pick(rng, count, |entry| visit(entry.member(), entry.score()));
    }

    /// Chooses different random members, like [`Table::pick_distinct`].
    pub fn sample<'a>(&'a self, rng: &mut Rng, count: usize, mut visit: impl FnMut(&'a [u8], f64)) {
        self.table.pick_distinct(rng, count, |entry| visit(entry.member(), entry.score()));
    }

    // ---- changing

    /// Sets the score of a member. `decide` gets the old score, or `None` for a new member, and
    /// returns the new score. If it returns `None`, nothing changes.
    ///
    /// # Panics
    /// If the new score is NaN.
    #[inline]
    pub fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> ScoreChange {
        match self.table.lookup(hash(member), member) {
            Lookup::Found(found) => {
                let entry = found.into_mut();
                let old = entry.score();
                let Some(score) = decide(Some(old)) else { return ScoreChange::Skipped };
                assert!(!score.is_nan(), "the caller refuses NaN");
                if score == old {
                    return ScoreChange::Kept(score);
                }

                if let Some(frozen) = &mut self.frozen {
                    frozen.before_removal(position_of(old), TableElement::Scored(member, old));
                    frozen.before_insertion(position_of(score), member);
                }

                unlink(&mut self.index, entry);
                entry.set_score(score);
                self.index.insert(entry.handle(), before(score, member));
                ScoreChange::Updated(score)
            }
            Lookup::Vacant(vacant) => {
                let Some(score) = decide(None) else { return ScoreChange::Skipped };
                assert!(!score.is_nan(), "the caller refuses NaN");

                if let Some(frozen) = &mut self.frozen {
                    frozen.before_insertion(position_of(score), member);
                }

                let entry = Scored::new(member, score);
                let handle = entry.handle();
                self.bytes += entry.heap_bytes();
                vacant.insert(entry);
                self.index.insert(handle, before(score, member));
                ScoreChange::Added(score)
            }
        }
    }

    /// Performs one step of defragmentation, on some members or on a node of the index. The first
    /// call passes the cursor 0. Returns the next cursor, or 0 at the end. Any cursor is valid.
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        let Scores { table, index, .. } = self;
        if cursor & IN_INDEX != 0 {
            let rank = index.relocate((cursor & !IN_INDEX) as usize, mover);
            return if rank == 0 { 0 } else { IN_INDEX | rank as u64 };
        }

        let next = table.relocate(cursor, mover, |entry, mover| {
            if entry.must_move(mover) {
                unlink(index, entry);
                *entry = Scored::new(entry.member(), entry.score());
                index.insert(entry.handle(), before(entry.score(), entry.member()));
            }
        });
        if next == 0 { IN_INDEX } else { next }
    }

    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let Lookup::Found(found) = self.table.lookup(hash(member), member) else { return None };
        let score = found.get().score();
        if let Some(frozen) = &mut self.frozen {
            frozen.before_removal(position_of(score), TableElement::Scored(member, score));
        }

        unlink(&mut self.index, found.get());
        self.bytes -= found.remove().heap_bytes();
        Some(score)
    }

    /// Removes the members at these ranks, which must exist.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        let Scores { table, index, bytes, frozen } = self;
        if let Some(frozen) = frozen {
            for (member, score) in Iter(index.iter(ranks.clone())) {
                frozen.before_removal(position_of(score), TableElement::Scored(member, score));
            }
        }

        index.remove_range(ranks, |handle| {
            // SAFETY: the entry of `handle` exists until `table.remove` returns it. After that,
            // nothing uses `member`.
            let member = unsafe { handle.member() };
            let removed = table.remove(hash(member), member);
            *bytes -= removed.map_or(0, |entry| entry.heap_bytes());
        });
    }
}

impl Freezable for Scores {
    fn outline(&self) -> TableOutline {
        TableOutline { kind: ValueType::Zset, len: self.len(), next_expiry: None }
    }

    fn frozen(&mut self) -> &mut Option<Box<Frozen>> {
        &mut self.frozen
    }

    fn read(&mut self, bytes: usize) -> Option<FrozenBatch> {
        let frozen = self.frozen.as_mut()?;
        let rank = |(position, member)| self.index.rank(before(score_at(position), member));
        let unread = Iter(self.index.iter(0..frozen.cursor().map_or(self.table.len(), rank)));
        let item = |(member, score)| (position_of(score), TableElement::Scored(member, score));
        Some(frozen.read(unread.rev().map(item), bytes))
    }
}

impl Default for Scores {
    fn default() -> Self {
        Self::new()
    }
}

impl Clone for Scores {
    fn clone(&self) -> Self {
        let mut table = Table::with_capacity(self.len());
        let mut index = SortedIndex::new();
        for (member, score) in self.iter(0..self.len()) {
            let entry = Scored::new(member, score);
            index.push_back(entry.handle());
            table.insert(hash(member), entry);
        }
        Scores { table, index, bytes: self.bytes, frozen: None }
    }
}

/// Iterates over members in order with their scores, from both ends.
pub struct Iter<'a>(sorted_index::Iter<'a, Handle>);

impl<'a> Iter<'a> {
    #[inline]
    fn read(handle: Handle) -> (&'a [u8], f64) {
        // SAFETY: the entry of `handle` exists and does not change for `'a`, because the iterator
        // borrows the [`Scores`].
        (unsafe { handle.member() }, sorted_index::Item::score(handle))
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(Self::read)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(Self::read)
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// Collects members that are expected to be distinct, such as those from a file. Faster than
/// [`ScoresBuilder::add`].
#[derive(Default)]
pub struct DistinctMembers(Vec<Scored>);

impl DistinctMembers {
    /// # Panics
    /// If the score is NaN.
    pub fn push(&mut self, member: &[u8], score: f64) {
        assert!(!score.is_nan(), "the caller refuses NaN");
        self.0.push(Scored::new(member, score));
    }

    /// Returns `None` if a member was pushed twice.
    pub fn into_builder(self) -> Option<ScoresBuilder> {
        let mut builder = ScoresBuilder::default();
        for entry in &self.0 {
            builder.register(entry);
        }
        builder.table = Table::of_distinct(self.0)?;
        Some(builder)
    }
}

/// Collects members in any order. Sorts them at the end.
#[derive(Default)]
pub struct ScoresBuilder {
    table: Table<Scored>,
    /// One for each entry of the table, in the order of arrival. Members from a file arrive in
    /// descending order, which the sort detects in one pass.
    handles: Vec<Handle>,
    bytes: usize,
    /// The length of the longest member in bytes.
    longest: usize,
    /// The total length of all members in bytes.
    total: usize,
}

impl ScoresBuilder {
    /// Adds a member. `decide` gets the member's score from an earlier call, or `None` for a new
    /// member, and returns the new score.
    ///
    /// # Panics
    /// If the score is NaN.
    pub fn add(&mut self, member: &[u8], decide: impl FnOnce(Option<f64>) -> f64) {
        let decide = |before| {
            let score = decide(before);
            assert!(!score.is_nan(), "the caller refuses NaN");
            score
        };
        let hash = hash(member);
        if let Some(entry) = self.table.get_mut(hash, member) {
            entry.set_score(decide(Some(entry.score())));
            return;
        }

        let entry = Scored::new(member, decide(None));
        self.register(&entry);
        self.table.insert(hash, entry);
    }

    /// Accounts for a new entry. The caller must then insert it into the table or drop the builder.
    fn register(&mut self, entry: &Scored) {
        self.handles.push(entry.handle());
        self.bytes += entry.heap_bytes();
        self.longest = self.longest.max(entry.member().len());
        self.total += entry.member().len();
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns the length of the longest member, and the total length of all members, in bytes.
    pub fn member_bytes(&self) -> (usize, usize) {
        (self.longest, self.total)
    }

    /// Sorts the members and returns them.
    pub fn finish(self) -> Scores {
        let mut handles = self.handles;
        handles.sort_unstable_by(|&a, &b| {
            // SAFETY: `b` belongs to an entry in `self.table`, which does not change here.
            let key = unsafe { b.member() };
            compare(sorted_index::Item::score(a), a, (sorted_index::Item::score(b), key))
        });

        let mut index = SortedIndex::new();
        for handle in handles {
            index.push_back(handle);
        }
        Scores { table: self.table, index, bytes: self.bytes, frozen: None }
    }
}
