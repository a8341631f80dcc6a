//! Sorted sets.
//!
//! A small sorted set is a listpack of alternating members and scores, in order. One that exceeds
//! the limits passed by the caller becomes a hash table with a sorted index ([`Scores`]), which
//! OBJECT ENCODING reports as `skiplist`.

pub mod algebra;
mod packed;
mod random;
pub mod range;

#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;

use base::alloc::{self, Mover};
use packed::Packed;
pub use packed::{InvalidZset, PackedPairs};
pub use range::{LexRange, ScoreRange};

use super::Encoding;
use super::frozen::Freezable;
pub use super::scored::ScoreChange;
use super::scored::{self, Scores};
use crate::data::hashtable::TableStats;
use crate::data::listpack::{Element, Listpack};

/// A scan visits at most this many buckets per requested member (Redis: maxiterations).
const SCAN_BUCKETS_PER_MEMBER: usize = 10;

/// The limits up to which a sorted set is a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZsetLimits {
    /// The maximum number of members (zset-max-listpack-entries).
    pub entries: usize,
    /// The maximum length of a member in bytes (zset-max-listpack-value).
    pub value_bytes: usize,
}

impl ZsetLimits {
    pub const DEFAULT: ZsetLimits = ZsetLimits { entries: 128, value_bytes: 64 };
    /// Limits that force the table encoding. Unlike a listpack, a table keeps the sign of -0.
    pub const NONE: ZsetLimits = ZsetLimits { entries: 0, value_bytes: 0 };
}

/// Returns the existing ranks from `start` to `end`, both included. Negative ranks count from the
/// end.
pub fn ranks_between(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_end = |rank: i64| if rank < 0 { rank.saturating_add(len) } else { rank };
    let start = from_end(start).max(0);
    let end = from_end(end).min(len - 1);
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// Members with scores, ordered by score. Members with the same score are ordered by their bytes.
#[derive(Clone)]
pub struct Zset(Repr);

#[derive(Clone)]
enum Repr {
    /// A listpack.
    Packed(Packed),
    /// A hash table with a sorted index, called a *table* in this file.
    Scores(Box<Scores>),
}

impl Zset {
    /// Creates an empty sorted set. The caller must add members before clients can see it.
    pub fn new() -> Self {
        Zset(Repr::Packed(Packed::new()))
    }

    /// Creates an empty sorted set for `count` members. `first_len` is the length of the first
    /// member (Redis: zsetTypeCreate).
    pub fn for_members(count: usize, first_len: usize, limits: ZsetLimits) -> Self {
        if count <= limits.entries && first_len <= limits.value_bytes {
            Zset::new()
        } else {
            Zset(Repr::Scores(Box::default()))
        }
    }

    /// Creates a sorted set from a listpack of alternating members and scores, in order.
    pub fn from_listpack(pairs: Listpack, limits: ZsetLimits) -> Result<Self, InvalidZset> {
        let mut zset = Zset(Repr::Packed(Packed::from_listpack(pairs)?));
        zset.convert_for(zset.len(), limits);
        Ok(zset)
    }

    /// Creates a sorted set from the members of a builder. It is a listpack if the limits allow it.
    pub fn from_members(members: scored::ScoresBuilder, limits: ZsetLimits) -> Self {
        let (longest, total) = members.member_bytes();
        let fits = members.len() <= limits.entries && longest <= limits.value_bytes;
        let scores = members.finish();
        if fits && Listpack::new().would_fit(total) {
            let mut packed = Packed::new();
            for (member, score) in scores.iter(0..scores.len()) {
                packed.push(member, score);
            }
            return Zset(Repr::Packed(packed));
        }
        Zset(Repr::Scores(Box::new(scores)))
    }

    /// Performs one step of defragmentation. See [`ValueMut::relocate`](super::ValueMut::relocate).
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        match &mut self.0 {
            Repr::Packed(packed) => {
                packed.relocate(mover);
                0
            }
            Repr::Scores(scores) => {
                if cursor == 0 {
                    mover.boxed(scores);
                }
                scores.relocate(cursor, mover)
            }
        }
    }

    // ---- reading

    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.len(),
            Repr::Scores(scores) => scores.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        match &self.0 {
            Repr::Packed(packed) => packed.is_empty(),
            Repr::Scores(scores) => scores.is_empty(),
        }
    }

    pub fn encoding(&self) -> Encoding {
        match &self.0 {
            Repr::Packed(_) => Encoding::Listpack,
            Repr::Scores(_) => Encoding::Skiplist,
        }
    }

    /// Returns the heap memory in bytes. Takes constant time.
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.listpack().heap_bytes(),
            Repr::Scores(scores) => alloc::usable_size(size_of::<Scores>()) + scores.heap_bytes(),
        }
    }

    /// Returns the effort of freeing the sorted set. This is roughly the number of allocations.
    pub fn free_effort(&self) -> usize {
        match &self.0 {
            Repr::Packed(_) => 1,
            Repr::Scores(scores) => scores.len(),
        }
    }

    /// Returns the listpack of alternating members and scores. Returns `None` if the sorted set is
    /// a table.
    pub fn listpack(&self) -> Option<&Listpack> {
        match &self.0 {
            Repr::Packed(packed) => Some(packed.listpack()),
            Repr::Scores(_) => None,
        }
    }

    #[inline]
    pub(super) fn prefetch_bucket(&self, hash: u64) {
        if let Repr::Scores(scores) = &self.0 {
            scores.prefetch_bucket(hash);
        }
    }

    /// Prefetches the members that may have this hash value. Called some time after
    /// [`Zset::prefetch_bucket`].
    #[inline]
    pub(super) fn prefetch_entry(&self, hash: u64) {
        if let Repr::Scores(scores) = &self.0 {
            scores.prefetch_entry(hash);
        }
    }

    /// Returns statistics of the hash table. Takes time proportional to its size. Returns `None`
    /// for a listpack.
    pub fn table_stats(&self) -> Option<TableStats> {
        match &self.0 {
            Repr::Packed(_) => None,
            Repr::Scores(scores) => Some(scores.table_stats()),
        }
    }

    #[inline]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.0 {
            Repr::Packed(packed) => packed.score(member),
            Repr::Scores(scores) => scores.score(member),
        }
    }

    /// Returns the number of members before `member`, and its score.
    #[inline]
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match &self.0 {
            Repr::Packed(packed) => packed.rank(member),
            Repr::Scores(scores) => scores.rank(member),
        }
    }

    /// Returns the ranks of the members whose scores are in a range.
    #[inline]
    pub fn ranks_by_score(&self, range: &ScoreRange) -> Range<usize> {
        match &self.0 {
            Repr::Packed(packed) => packed.ranks_by_score(range),
            Repr::Scores(scores) => {
                let start = scores.rank_by_score(range.min.score, range.min.open);
                let end = scores.rank_by_score(range.max.score, !range.max.open);
                start..end.max(start)
            }
        }
    }

    /// Returns the ranks of the members in a range. All members should have the same score.
    /// Otherwise the result is undefined.
    pub fn ranks_by_member(&self, range: &LexRange<'_>) -> Range<usize> {
        match &self.0 {
            Repr::Packed(packed) => packed.ranks_by_member(range),
            Repr::Scores(scores) => {
                let start = scores.rank_by_member(|member| range.place(member).is_lt());
                let end = scores.rank_by_member(|member| range.place(member).is_le());
                start..end.max(start)
            }
        }
    }

    /// Iterates over the members at these ranks, which must exist, with their scores.
    #[inline]
    pub fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        Iter(match &self.0 {
            Repr::Packed(packed) => IterRepr::Packed(packed.range(ranks)),
            Repr::Scores(scores) => IterRepr::Scores(scores.iter(ranks)),
        })
    }

    /// Like [`Zset::range`], without the scores, which a listpack would have to parse.
    #[inline]
    pub fn members(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Element<'_>> {
        let mut range = self.range(ranks);
        if let IterRepr::Packed(pairs) = &mut range.0 {
            pairs.parses_scores = false;
        }
        range.map(|(member, _)| member)
    }

    /// Iterates over all members in order with their scores.
    pub fn iter(&self) -> Iter<'_> {
        self.range(0..self.len())
    }

    /// Whether the members have different scores. The members are then not ordered by their names,
    /// and the result of a search by name depends on the encoding.
    pub fn has_several_scores(&self) -> bool {
        let score = |(_, score)| score;
        self.iter().next().map(score) != self.iter().next_back().map(score)
    }

    /// Visits about `count` members and returns the next cursor, or 0 at the end. Visits nothing if
    /// the sorted set is a listpack: callers then use [`Zset::listpack`].
    pub fn scan<'a>(
        &'a self,
        mut cursor: u64,
        count: usize,
        mut visit: impl FnMut(&'a [u8], f64),
    ) -> u64 {
        let Repr::Scores(scores) = &self.0 else { return 0 };

        let mut visited = 0;
        for _ in 0..count.saturating_mul(SCAN_BUCKETS_PER_MEMBER) {
            cursor = scores.scan(cursor, |member, score| {
                visited += 1;
                visit(member, score);
            });
            if cursor == 0 || visited >= count {
                break;
            }
        }
        cursor
    }

    // ---- changing

    /// Returns the table, so that a snapshot can freeze it. Returns `None` for a listpack.
    pub(super) fn table_mut(&mut self) -> Option<&mut dyn Freezable> {
        match &mut self.0 {
            Repr::Packed(_) => None,
            Repr::Scores(scores) => Some(&mut **scores),
        }
    }

    /// Converts a listpack to a table, if `more` members exceed the limit (Redis:
    /// zsetTypeMaybeConvert).
    pub fn convert_for(&mut self, more: usize, limits: ZsetLimits) {
        if more > limits.entries {
            self.make_scores();
        }
    }

    /// Sets the score of a member. `decide` gets the old score, or `None` for a new member, and
    /// returns the new score. If it returns `None`, nothing changes. The new score must not be NaN.
    #[inline]
    pub fn update(
        &mut self,
        member: &[u8],
        limits: ZsetLimits,
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> ScoreChange {
        if let Repr::Packed(packed) = &mut self.0 {
            let at = packed.find(member);
            let old = at.map(|at| packed.score_at(at));
            let Some(score) = decide(old) else { return ScoreChange::Skipped };
            match (at, old) {
                (Some(_), Some(old)) if old == score => return ScoreChange::Kept(score),
                (Some(at), _) => {
                    packed.remove(at);
                    packed.insert(member, score);
                    return ScoreChange::Updated(score);
                }
                (None, _) if packed.admits(member, limits) => {
                    packed.insert(member, score);
                    return ScoreChange::Added(score);
                }
                (None, _) => {}
            }
            return self.make_scores().update(member, |_| Some(score));
        }
        self.make_scores().update(member, decide)
    }

    pub fn set(&mut self, member: &[u8], score: f64, limits: ZsetLimits) -> ScoreChange {
        self.update(member, limits, |_| Some(score))
    }

    /// Removes a member. Returns its score, or `None` if it did not exist.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.0 {
            Repr::Packed(packed) => {
                let at = packed.find(member)?;
                let score = packed.score_at(at);
                packed.remove(at);
                Some(score)
            }
            Repr::Scores(scores) => scores.remove(member),
        }
    }

    /// Removes the members at these ranks, which must exist.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        match &mut self.0 {
            Repr::Packed(packed) => packed.remove_range(ranks),
            Repr::Scores(scores) => scores.remove_range(ranks),
        }
    }

    /// Converts the sorted set to a table, unless it is already a table. Returns the table.
    #[inline]
    fn make_scores(&mut self) -> &mut Scores {
        if let Repr::Packed(packed) = &self.0 {
            let mut members = scored::ScoresBuilder::default();
            let mut digits = itoa::Buffer::new();
            for (member, score) in packed.range(0..packed.len()) {
                members.add(member.bytes(&mut digits), |_| score);
            }
            self.0 = Repr::Scores(Box::new(members.finish()));
        }
        match &mut self.0 {
            Repr::Scores(scores) => scores,
            Repr::Packed(_) => unreachable!("the encoding was changed above"),
        }
    }
}

/// Iterates over members in order with their scores, from both ends.
pub struct Iter<'a>(IterRepr<'a>);

enum IterRepr<'a> {
    Packed(PackedPairs<'a>),
    Scores(scored::Iter<'a>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = (Element<'a>, f64);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            IterRepr::Packed(pairs) => pairs.next(),
            IterRepr::Scores(scores) => {
                let (member, score) = scores.next()?;
                Some((Element::Bytes(member), score))
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            IterRepr::Packed(pairs) => pairs.size_hint(),
            IterRepr::Scores(scores) => scores.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline(always)]
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            IterRepr::Packed(pairs) => pairs.next_back(),
            IterRepr::Scores(scores) => {
                let (member, score) = scores.next_back()?;
                Some((Element::Bytes(member), score))
            }
        }
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl Default for Zset {
    fn default() -> Self {
        Self::new()
    }
}

/// Whether both sorted sets have the same members with the same scores. The encoding may differ.
impl PartialEq for Zset {
    fn eq(&self, other: &Self) -> bool {
        let mut mine = itoa::Buffer::new();
        let mut theirs = itoa::Buffer::new();
        self.len() == other.len()
            && self.iter().zip(other.iter()).all(|((a, score), (b, other_score))| {
                score == other_score && a.bytes(&mut mine) == b.bytes(&mut theirs)
            })
    }
}

impl fmt::Debug for Zset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Zset({}, {} members)", self.encoding().name(), self.len())
    }
}
