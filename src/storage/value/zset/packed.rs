//! The small encoding of sorted sets: a listpack of alternating members and scores, in order,
//! byte-compatible with Redis. The caller enforces the size limits.

use std::cmp::Ordering;
use std::ops::Range;

use arrayvec::ArrayVec;
use base::alloc::Mover;
use base::numbers;

use super::{LexRange, ScoreRange, ZsetLimits};
use crate::data::listpack::{Cursor, Element, Listpack, Needle};

/// A search by score tests only the last member of each block of this many, until it has found the
/// right block.
const BLOCK_MEMBERS: usize = 16;

/// The listpack is not a valid sorted set: a member has no score or occurs twice, a score is not a
/// number, or the order is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidZset;

/// A listpack of alternating members and scores.
///
/// Invariant: each member has a valid score, no member occurs twice, and the members are in order.
#[derive(Clone)]
pub(super) struct Packed(Listpack);

/// Returns the score that an element contains. Returns `None` if it is not a number.
fn score_of(element: Element<'_>) -> Option<f64> {
    match element {
        Element::Int(n) => Some(n as f64),
        Element::Bytes(text) => numbers::parse_f64(text),
        Element::Blob(_) => None,
    }
}

/// Whether the first member with its score comes before the second one.
fn precedes((a, a_score): (Element<'_>, f64), (b, b_score): (Element<'_>, f64)) -> bool {
    a_score < b_score
        || (a_score == b_score
            && a.bytes(&mut itoa::Buffer::new()) < b.bytes(&mut itoa::Buffer::new()))
}

/// Appends a score in its stored form.
pub fn write_score(out: &mut Vec<u8>, score: f64) {
    // Redis stores zero as an integer, so the sign of -0 is lost.
    numbers::write_double(out, if score == 0.0 { 0.0 } else { score });
}

impl Packed {
    pub(super) fn new() -> Self {
        Packed(Listpack::new())
    }

    pub(super) fn from_listpack(pairs: Listpack) -> Result<Self, InvalidZset> {
        if !pairs.is_unique(2) {
            return Err(InvalidZset);
        }

        let mut last: Option<(Element<'_>, f64)> = None;
        let mut elements = pairs.iter();
        while let (Some(member), Some(score)) = (elements.next(), elements.next()) {
            let score = score_of(score).ok_or(InvalidZset)?;
            if last.is_some_and(|last| precedes((member, score), last)) {
                return Err(InvalidZset);
            }
            last = Some((member, score));
        }
        Ok(Packed(pairs))
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover) {
        self.0.relocate(mover);
    }

    pub(super) fn listpack(&self) -> &Listpack {
        &self.0
    }

    pub(super) fn len(&self) -> usize {
        self.0.len() / 2
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the cursor of a member. Skipping 1 element after each comparison ignores the scores.
    pub(super) fn find(&self, member: &[u8]) -> Option<Cursor> {
        self.0.find(member, 1)
    }

    pub(super) fn score_at(&self, member: Cursor) -> f64 {
        let score = member.next(&self.0).and_then(|at| score_of(self.0.at(at)));
        score.unwrap_or_default()
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        self.find(member).map(|at| self.score_at(at))
    }

    pub(super) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let (rank, at) = self.0.position(self.0.first()?, Needle::new(member), 1)?;
        Some((rank, self.score_at(at)))
    }

    /// Finds the first member at or after `from` for which `is_before` is false. Returns its
    /// distance from `from`, and its cursor unless it is the end.
    ///
    /// Parsing a score costs as much as skipping several members, so only a few members of each
    /// block are tested.
    fn partition_point(
        &self,
        mut from: Option<Cursor>,
        is_before: impl Fn(Cursor) -> bool,
    ) -> (usize, Option<Cursor>) {
        let mut passed = 0;
        loop {
            let mut block = ArrayVec::<Cursor, BLOCK_MEMBERS>::new();
            while let Some(at) = from
                && block.try_push(at).is_ok()
            {
                from = at.skip(&self.0, 2);
            }

            let Some((&last, others)) = block.split_last() else { return (passed, None) };
            if !is_before(last) {
                let index = others.partition_point(|&at| is_before(at));
                return (passed + index, Some(block[index]));
            }
            passed += block.len();
        }
    }

    pub(super) fn ranks_by_score(&self, range: &ScoreRange) -> Range<usize> {
        let place = |at| range.place(self.score_at(at));
        let (start, first) = self.partition_point(self.0.first(), |at| place(at).is_lt());
        // A range that includes +inf reaches to the end, so the second search is not needed.
        if range.place(f64::INFINITY).is_eq() {
            return start..self.len();
        }
        start..start + self.partition_point(first, |at| place(at).is_le()).0
    }

    /// Tests each member, because members with different scores are not ordered by their names.
    pub(super) fn ranks_by_member(&self, range: &LexRange<'_>) -> Range<usize> {
        let mut digits = itoa::Buffer::new();
        let mut start = None;
        for (rank, member) in self.0.iter().step_by(2).enumerate() {
            match range.place(member.bytes(&mut digits)) {
                Ordering::Less => {}
                Ordering::Equal => _ = start.get_or_insert(rank),
                Ordering::Greater => return start.unwrap_or(rank)..rank,
            }
        }
        start.unwrap_or(self.len())..self.len()
    }

    pub(super) fn range(&self, ranks: Range<usize>) -> PackedPairs<'_> {
        let at = |rank: usize| self.0.get(2 * rank as isize);
        PackedPairs {
            packed: self,
            front: if ranks.is_empty() { None } else { at(ranks.start) },
            back: None,
            left: ranks,
            parses_scores: true,
        }
    }

    /// Whether the listpack stays within the limits if `member` is added.
    pub(super) fn admits(&self, member: &[u8], limits: ZsetLimits) -> bool {
        self.len() < limits.entries
            && member.len() <= limits.value_bytes
            && self.0.would_fit(member.len())
    }

    /// Appends a member that comes after all others in the order.
    pub(super) fn push(&mut self, member: &[u8], score: f64) {
        self.0.push_back(member);
        self.0.push_back(&score_text(score));
    }

    /// Inserts a new member at its place in the order.
    pub(super) fn insert(&mut self, member: &[u8], score: f64) {
        let (_, next) = self.partition_point(self.0.first(), |at| {
            precedes((self.0.at(at), self.score_at(at)), (Element::Bytes(member), score))
        });
        let Some(next) = next else {
            self.push(member, score);
            return;
        };
        let at = self.0.insert_before(next, member);
        self.0.insert_after(at, &score_text(score));
    }

    pub(super) fn remove(&mut self, member: Cursor) {
        self.0.remove(member, 2);
    }

    pub(super) fn remove_range(&mut self, ranks: Range<usize>) {
        if let Some(at) = self.0.get(2 * ranks.start as isize) {
            self.0.remove(at, 2 * ranks.len());
        }
    }
}

fn score_text(score: f64) -> Vec<u8> {
    let mut text = Vec::with_capacity(24);
    write_score(&mut text, score);
    text
}

/// Iterates over members in order with their scores, from both ends.
pub struct PackedPairs<'a> {
    packed: &'a Packed,
    /// The ranks that neither end has returned yet.
    left: Range<usize>,
    /// The cursor of the next member from the front.
    front: Option<Cursor>,
    /// The cursor of the next member from the back. `None` before the first call of `next_back`.
    back: Option<Cursor>,
    /// If false, each score is 0.
    pub(super) parses_scores: bool,
}

impl<'a> PackedPairs<'a> {
    #[inline(always)]
    fn read(&self, member: Cursor) -> (Element<'a>, f64) {
        let score = if self.parses_scores { self.packed.score_at(member) } else { 0.0 };
        (self.packed.0.at(member), score)
    }
}

impl<'a> Iterator for PackedPairs<'a> {
    type Item = (Element<'a>, f64);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left.next()?;
        let at = self.front?;
        self.front = at.skip(&self.packed.0, 2);
        Some(self.read(at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.left.size_hint()
    }
}

impl DoubleEndedIterator for PackedPairs<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.left.next_back()?;
        let list = &self.packed.0;
        let at = self.back.or_else(|| list.get(2 * rank as isize))?;
        self.back = at.prev(list).and_then(|score| score.prev(list));
        Some(self.read(at))
    }
}

impl ExactSizeIterator for PackedPairs<'_> {}
