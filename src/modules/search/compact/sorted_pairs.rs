//! An ordered list of integer pairs, divided into buckets.

use std::ops::Range;
use std::sync::Arc;

use super::packed_ints::PackedInts;
use super::{ARC_BYTES, varint};

const BUCKET_PAIRS_MAX: usize = if cfg!(test) { 8 } else { 512 };

/// A key and a value.
pub type Pair = (u64, u64);

/// The place of a pair in a list, or the end of the list. Any change invalidates it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    bucket: usize,
    offset: usize,
}

/// A list of pairs. [`Self::add`], [`Self::discard`] and [`Self::lower_bound`] keep it in ascending
/// order. A caller that uses only the other methods can define the order itself.
///
/// Keys that are neighbours in the order are close to each other, so they compress well.
#[derive(Clone, Default)]
pub struct SortedPairs {
    /// No bucket is empty.
    buckets: Vec<Arc<Bucket>>,
    len: usize,
    bucket_bytes: usize,
}

#[derive(Clone)]
struct Bucket {
    keys: PackedInts,
    values: PackedInts,
}

impl Bucket {
    fn new(pairs: &[Pair]) -> Bucket {
        let (keys, values): (Vec<u64>, Vec<u64>) = pairs.iter().copied().unzip();
        Bucket { keys: PackedInts::new(&keys), values: PackedInts::new(&values) }
    }

    #[inline]
    fn len(&self) -> usize {
        self.values.len()
    }

    #[inline]
    fn get(&self, offset: usize) -> Pair {
        (self.keys.get(offset), self.values.get(offset))
    }

    fn pairs(&self) -> impl Iterator<Item = Pair> {
        self.keys.iter().zip(self.values.iter())
    }

    /// Returns the first offset in `range` whose pair is not before the wanted one.
    fn partition_point(&self, mut range: Range<usize>, is_before: &impl Fn(Pair) -> bool) -> usize {
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            if is_before(self.get(middle)) {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        range.start
    }

    fn heap_bytes(&self) -> usize {
        ARC_BYTES + size_of::<Bucket>() + self.keys.heap_bytes() + self.values.heap_bytes()
    }
}

/// Reading.
impl SortedPairs {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn heap_bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<Arc<Bucket>>() + self.bucket_bytes
    }

    pub fn end(&self) -> Position {
        Position { bucket: self.buckets.len(), offset: 0 }
    }

    /// Returns `None` at the end.
    #[inline]
    pub fn get(&self, position: Position) -> Option<Pair> {
        Some(self.buckets.get(position.bucket)?.get(position.offset))
    }

    /// Returns the position that follows that of a pair.
    #[inline]
    pub fn after(&self, position: Position) -> Position {
        self.position(position.bucket, position.offset + 1)
    }

    /// Returns `None` at the start.
    #[inline]
    pub fn before(&self, Position { bucket, offset }: Position) -> Option<Position> {
        if offset > 0 {
            return Some(Position { bucket, offset: offset - 1 });
        }
        let bucket = bucket.checked_sub(1)?;
        Some(Position { bucket, offset: self.buckets[bucket].len() - 1 })
    }

    /// The end of a bucket is represented as the start of the next one.
    #[inline]
    fn position(&self, bucket: usize, offset: usize) -> Position {
        if offset == self.buckets[bucket].len() {
            Position { bucket: bucket + 1, offset: 0 }
        } else {
            Position { bucket, offset }
        }
    }

    pub fn iter_from(&self, mut position: Position) -> impl Iterator<Item = Pair> + Clone {
        std::iter::from_fn(move || {
            let pair = self.get(position)?;
            position = self.after(position);
            Some(pair)
        })
    }

    /// Returns the position of the first pair for which `is_before` is false. It must be true for
    /// all pairs before that one, and for none after it.
    pub fn partition_point(&self, is_before: impl Fn(Pair) -> bool) -> Position {
        let started = self.buckets.partition_point(|bucket| is_before(bucket.get(0)));
        let Some(number) = started.checked_sub(1) else { return Position::default() };

        let bucket = &self.buckets[number];
        self.position(number, bucket.partition_point(1..bucket.len(), &is_before))
    }

    /// Like [`Self::partition_point`], but faster if the result is shortly after `start`. All pairs
    /// before `start` must satisfy `is_before`.
    pub fn gallop(&self, start: Position, is_before: impl Fn(Pair) -> bool) -> Position {
        let Some(bucket) = self.buckets.get(start.bucket) else { return start };

        let mut low = start.offset;
        let mut step = 1;
        while low < bucket.len() {
            let probe = (low + step).min(bucket.len()) - 1;
            if !is_before(bucket.get(probe)) {
                return self.position(start.bucket, bucket.partition_point(low..probe, &is_before));
            }
            low = probe + 1;
            step *= 4;
        }
        self.partition_point(is_before)
    }

    /// Returns the position of the first pair that is not less than `pair`.
    pub fn lower_bound(&self, pair: Pair) -> Position {
        self.partition_point(|other| other < pair)
    }

    /// Estimates the number of pairs in a range, in constant time. The result is exact if the range
    /// covers at most two buckets.
    pub fn estimate_len(&self, Range { start, end }: Range<Position>) -> usize {
        if start.bucket >= end.bucket {
            return if start < end { end.offset - start.offset } else { 0 };
        }

        let in_first_bucket = self.buckets[start.bucket].len() - start.offset;
        let whole_buckets = end.bucket - start.bucket - 1;
        in_first_bucket + whole_buckets * self.len / self.buckets.len() + end.offset
    }

    /// Visits the part of a non-empty range that lies in its first bucket, and returns the start of
    /// the rest.
    #[inline]
    pub fn visit_bucket(&self, range: Range<Position>, mut visit: impl FnMut(Pair)) -> Position {
        let number = range.start.bucket;
        let bucket = &*self.buckets[number];
        let end = if range.end.bucket == number { range.end.offset } else { bucket.len() };
        for offset in range.start.offset..end {
            visit(bucket.get(offset));
        }
        self.position(number, end)
    }
}

/// Writing.
impl SortedPairs {
    pub fn add(&mut self, pair: Pair) {
        self.insert(self.lower_bound(pair), pair);
    }

    /// Removes a pair, and returns false if it is not in the list.
    pub fn discard(&mut self, pair: Pair) -> bool {
        let position = self.lower_bound(pair);
        let is_present = self.get(position) == Some(pair);
        if is_present {
            self.remove(position);
        }
        is_present
    }

    pub fn insert(&mut self, position: Position, (key, value): Pair) {
        let Position { bucket: mut number, mut offset } = position;
        if position == self.end() {
            // Start a new bucket instead of splitting one, so that ascending input fills them all.
            match self.buckets.last() {
                Some(last) if last.len() < BUCKET_PAIRS_MAX => {
                    number -= 1;
                    offset = last.len();
                }
                _ => return self.replace_buckets(number..number, &[&[(key, value)]]),
            }
        }

        self.len += 1;
        self.edit_bucket(number, |bucket| {
            bucket.keys.insert(offset, key);
            bucket.values.insert(offset, value);
        });
        if self.buckets[number].len() > BUCKET_PAIRS_MAX {
            let pairs = Vec::from_iter(self.buckets[number].pairs());
            let (lower, upper) = pairs.split_at(pairs.len() / 2);
            self.replace_buckets(number..number + 1, &[lower, upper]);
        }
    }

    pub fn remove(&mut self, Position { bucket: number, offset }: Position) {
        self.len -= 1;
        self.edit_bucket(number, |bucket| {
            bucket.keys.remove(offset);
            bucket.values.remove(offset);
        });

        let len = self.buckets[number].len();
        if self.len == 0 {
            *self = SortedPairs::default();
        } else if len == 0 {
            self.replace_buckets(number..number + 1, &[]);
        } else if let Some(next) = self.buckets.get(number + 1)
            && len + next.len() <= BUCKET_PAIRS_MAX / 2
        {
            let pairs = Vec::from_iter(self.buckets[number].pairs().chain(next.pairs()));
            self.replace_buckets(number..number + 2, &[&pairs]);
        }
    }

    fn edit_bucket(&mut self, number: usize, change: impl FnOnce(&mut Bucket)) {
        let bucket = Arc::make_mut(&mut self.buckets[number]);
        self.bucket_bytes -= bucket.heap_bytes();
        change(bucket);
        self.bucket_bytes += bucket.heap_bytes();
    }

    fn replace_buckets(&mut self, range: Range<usize>, contents: &[&[Pair]]) {
        for old in self.buckets.drain(range.clone()) {
            self.len -= old.len();
            self.bucket_bytes -= old.heap_bytes();
        }

        for (number, pairs) in (range.start..).zip(contents) {
            let bucket = Bucket::new(pairs);
            self.len += bucket.len();
            self.bucket_bytes += bucket.heap_bytes();
            self.buckets.insert(number, Arc::new(bucket));
        }
    }
}

/// Snapshots. A bucket is saved as its number of pairs, followed by each pair as two varints: the
/// difference between its key and the previous one, and its value.
impl SortedPairs {
    /// Appends the bucket with this number to `out`, and returns the next number. Returns `None` if
    /// there is no such bucket.
    pub fn save_bucket(&self, number: u32, out: &mut Vec<u8>) -> Option<u32> {
        let bucket = self.buckets.get(number as usize)?;
        varint::write(out, bucket.len() as u64);

        let mut previous_key = 0;
        for (key, value) in bucket.pairs() {
            varint::write(out, key.wrapping_sub(previous_key));
            varint::write(out, value);
            previous_key = key;
        }
        Some(number + 1)
    }

    /// Consumes a saved bucket. Returns `None` if it is malformed.
    pub fn read_bucket(input: &mut &[u8]) -> Option<Vec<Pair>> {
        let len = varint::read_as(input).filter(|len| (1..=BUCKET_PAIRS_MAX).contains(len))?;
        let mut pairs = Vec::with_capacity(len);
        let mut key: u64 = 0;
        for _ in 0..len {
            key = key.wrapping_add(varint::read(input)?);
            pairs.push((key, varint::read(input)?));
        }
        Some(pairs)
    }

    /// Appends the result of [`Self::read_bucket`]. The caller is responsible for the order.
    pub fn push_bucket(&mut self, pairs: &[Pair]) {
        self.replace_buckets(self.buckets.len()..self.buckets.len(), &[pairs]);
    }

    /// Consumes a saved bucket of a list in ascending order, appends it and returns its pairs.
    /// Returns `None` if it is malformed or out of order.
    pub fn load_bucket(&mut self, input: &mut &[u8]) -> Option<Vec<Pair>> {
        let pairs = SortedPairs::read_bucket(input)?;
        let last = self.before(self.end()).and_then(|last| self.get(last));
        if !last.iter().chain(&pairs).is_sorted_by(|a, b| a < b) {
            return None;
        }

        self.push_bucket(&pairs);
        Some(pairs)
    }
}
