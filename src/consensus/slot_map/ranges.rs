//! A map from slots to values, stored as ranges. Adjacent slots with equal values are always merged
//! into one range, so two [`RangeMap`]s are equal exactly if they map every slot to the same value.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::iter::{from_fn, once};

use base::sort::CompactSort;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The number of hash slots.
pub const SLOTS: u16 = 16_384;

/// How many ranges are scanned linearly before falling back to a binary search.
const FEW_RANGES: usize = 4;
/// How many recently added values are checked for a duplicate when a value is added.
const SHARED_VALUES: usize = 16;

/// One or more consecutive slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SlotSpan {
    first: u16,
    last: u16,
}

impl SlotSpan {
    /// All slots.
    pub const ALL: SlotSpan = SlotSpan { first: 0, last: SLOTS - 1 };

    /// Returns `None` unless `first` and `last` are valid slots and `first <= last`.
    pub fn new(first: u16, last: u16) -> Option<SlotSpan> {
        (first <= last && last < SLOTS).then_some(SlotSpan { first, last })
    }

    /// The lowest slot.
    pub fn first(self) -> u16 {
        self.first
    }

    /// The number of slots.
    pub fn count(self) -> usize {
        usize::from(self.last - self.first) + 1
    }

    /// The highest slot.
    pub fn last(self) -> u16 {
        self.last
    }
}

/// A partial map from slots to values.
///
/// Scattered slots produce thousands of ranges but few distinct values, and a value can take
/// hundreds of bytes, so ranges share their values.
#[derive(Clone)]
pub struct RangeMap<T> {
    /// Each range with the index of its value.
    spans: Vec<(SlotSpan, usize)>,
    /// May contain duplicates, and values that no range uses any more.
    values: Vec<T>,
}

/// A set of slots.
pub type Slots = RangeMap<()>;

impl<T> Default for RangeMap<T> {
    fn default() -> Self {
        RangeMap { spans: Vec::new(), values: Vec::new() }
    }
}

impl Slots {
    /// The set of all slots.
    pub fn all() -> Slots {
        SlotSpan::ALL.into()
    }
}

impl From<SlotSpan> for Slots {
    fn from(span: SlotSpan) -> Slots {
        RangeMap::of(span, ())
    }
}

impl<T: PartialEq> PartialEq for RangeMap<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for RangeMap<T> {}

impl<T: Hash> Hash for RangeMap<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.len().hash(hasher);
        for range in self.iter() {
            range.hash(hasher);
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for RangeMap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<T> RangeMap<T> {
    /// Creates a map in which all slots of `span` have the same value.
    pub fn of(span: SlotSpan, value: T) -> Self {
        RangeMap { spans: vec![(span, 0)], values: vec![value] }
    }

    /// Whether no slot has a value.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The number of ranges.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Looks up the value of one slot with a binary search.
    pub fn get(&self, slot: u16) -> Option<&T> {
        let &(span, index) = skip_to(&self.spans, slot).first()?;
        (span.first <= slot).then(|| &self.values[index])
    }

    /// The ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (SlotSpan, &T)> {
        self.spans.iter().map(|&(span, index)| (span, &self.values[index]))
    }

    /// The slots that have a value in both maps, with both values.
    pub fn zip<'a, U>(
        &'a self,
        other: &'a RangeMap<U>,
    ) -> impl Iterator<Item = (SlotSpan, &'a T, &'a U)> {
        overlaps(&self.spans, &other.spans)
            .map(|(span, (left, right))| (span, &self.values[left], &other.values[right]))
    }

    /// Combines the values of the slots that are in both maps, omitting those for which `combine`
    /// returns `None`. `combine` is called only once for ranges that share both of their values.
    pub fn zip_map<U, V: PartialEq>(
        &self,
        other: &RangeMap<U>,
        mut combine: impl FnMut(&T, &U) -> Option<V>,
    ) -> RangeMap<V> {
        let mut result = RangeMap::default();
        // Caches the index of the result for each pair of input indexes.
        let mut indexes = BTreeMap::new();
        for (span, (left, right)) in overlaps(&self.spans, &other.spans) {
            let index = indexes.entry((left, right)).or_insert_with(|| {
                Some(result.share(combine(&self.values[left], &other.values[right])?))
            });
            if let Some(index) = *index {
                append(&mut result.spans, span, index, &result.values);
            }
        }
        result
    }

    /// Converts each value, omitting the slots for which `convert` returns `None`.
    pub fn filter_map<U: PartialEq>(&self, convert: impl Fn(&T) -> Option<U>) -> RangeMap<U> {
        let mut result = RangeMap::default();
        // Caches the index of the result for each input index.
        let mut indexes = vec![None; self.values.len()];
        for &(span, old) in &self.spans {
            let new = || Some(result.share(convert(&self.values[old])?));
            if let Some(index) = *indexes[old].get_or_insert_with(new) {
                append(&mut result.spans, span, index, &result.values);
            }
        }
        result
    }

    /// The slots whose values pass `test`.
    pub fn select(&self, test: impl Fn(&T) -> bool) -> Slots {
        self.filter_map(|value| test(value).then_some(()))
    }

    /// The slots that have no value.
    pub fn complement(&self) -> Slots {
        // A gap starts at slot 0 or after a range, and ends before the next range or at `SLOTS`.
        let firsts = once(0).chain(self.spans.iter().map(|(span, _)| span.last + 1));
        let ends = self.spans.iter().map(|(span, _)| span.first).chain([SLOTS]);
        let gaps = firsts.zip(ends).filter(|(first, end)| first < end);
        gaps.map(|(first, end)| (SlotSpan { first, last: end - 1 }, ())).collect()
    }
}

/// Iterates over the intersection of two lists of ranges, with the value index from each list.
fn overlaps<'a>(
    mut left: &'a [(SlotSpan, usize)],
    mut right: &'a [(SlotSpan, usize)],
) -> impl Iterator<Item = (SlotSpan, (usize, usize))> {
    from_fn(move || {
        loop {
            let &(a, a_index) = left.first()?;
            let &(b, b_index) = right.first()?;
            let first = a.first.max(b.first);
            let last = a.last.min(b.last);

            // Continue after the overlap or, if there is none, at the start of the later range.
            let next = first.max(last + 1);
            left = skip_to(left, next);
            right = skip_to(right, next);
            if first <= last {
                return Some((SlotSpan { first, last }, (a_index, b_index)));
            }
        }
    })
}

/// Returns the ranges that end at or after `slot`. The first of them is usually near the front.
fn skip_to(spans: &[(SlotSpan, usize)], slot: u16) -> &[(SlotSpan, usize)] {
    let near = spans.iter().take(FEW_RANGES).position(|(span, _)| span.last >= slot);
    &spans[near.unwrap_or_else(|| spans.partition_point(|(span, _)| span.last < slot))..]
}

/// Not a method of the generic [`RangeMap`], so that the sort is compiled only once.
fn sort_spans(spans: &mut [(SlotSpan, usize)]) {
    spans.sort_by_key(|(span, _)| span.first);
}

/// Adds a range with the value `values[index]`, or extends the last range if it has that value.
fn append<T: PartialEq>(
    spans: &mut Vec<(SlotSpan, usize)>,
    span: SlotSpan,
    index: usize,
    values: &[T],
) {
    match spans.last_mut() {
        Some((end, old)) if end.last + 1 == span.first && values[*old] == values[index] => {
            end.last = span.last;
        }
        _ => spans.push((span, index)),
    }
}

impl<T: PartialEq> RangeMap<T> {
    /// Builds a map from untrusted ranges. Returns `None` unless they are ascending and disjoint.
    pub fn parse(ranges: impl IntoIterator<Item = (SlotSpan, T)>) -> Option<Self> {
        let mut parsed = RangeMap::default();
        for (span, value) in ranges {
            if !parsed.ends_before(span) {
                return None;
            }
            parsed.push(span, value);
        }
        Some(parsed)
    }

    /// Appends a range. Panics unless it lies after all existing ones.
    pub fn push(&mut self, span: SlotSpan, value: T) {
        assert!(self.ends_before(span), "ranges must ascend");
        let index = self.share(value);
        append(&mut self.spans, span, index, &self.values);
    }

    /// Whether all ranges of this map lie before `span`.
    fn ends_before(&self, span: SlotSpan) -> bool {
        self.spans.last().is_none_or(|(end, _)| end.last < span.first)
    }

    /// Returns the index of `value`, adding it unless it is among the most recently added values.
    ///
    /// The search is limited so that building a map takes linear time. A missed duplicate only
    /// costs memory.
    fn share(&mut self, value: T) -> usize {
        let mut newest = self.values.iter().enumerate().rev().take(SHARED_VALUES);
        if let Some((index, _)) = newest.find(|&(_, old)| *old == value) {
            return index;
        }
        self.values.push(value);
        self.values.len() - 1
    }
}

impl<T: Clone + PartialEq> RangeMap<T> {
    /// Sets all slots of `span` to the same value.
    pub fn set(&mut self, span: SlotSpan, value: T) {
        self.set_all(&RangeMap::of(span, value));
    }

    /// Copies all ranges of `other` into this map, overwriting the existing values of those slots.
    pub fn set_all(&mut self, other: &RangeMap<T>) {
        let (Some((low, _)), Some((high, _))) = (other.spans.first(), other.spans.last()) else {
            return;
        };

        // The two adjacent ranges are rebuilt as well, because they may merge with a new one.
        let start = self.spans.partition_point(|(old, _)| old.last + 1 < low.first);
        let end = self.spans.partition_point(|(old, _)| old.first <= high.last + 1);

        // Combine the new ranges with what remains of the old ones between them.
        let indexes: Vec<usize> =
            other.values.iter().map(|value| self.share(value.clone())).collect();
        let gaps = other.complement();
        let kept = overlaps(&self.spans[start..end], &gaps.spans);
        let mut parts: Vec<_> = kept.map(|(span, (index, _))| (span, index)).collect();
        parts.extend(other.spans.iter().map(|&(span, index)| (span, indexes[index])));
        sort_spans(&mut parts);

        let mut rebuilt = Vec::with_capacity(parts.len());
        for (span, index) in parts {
            append(&mut rebuilt, span, index, &self.values);
        }
        self.spans.splice(start..end, rebuilt);

        if self.values.len() > 2 * self.len() {
            // Copying the map drops the unused values.
            *self = self.filter_map(|value| Some(value.clone()));
        }
    }

    /// Returns a copy of this map that is restricted to `slots`.
    pub fn within(&self, slots: &Slots) -> Self {
        slots.zip_map(self, |(), value| Some(value.clone()))
    }
}

/// Panics unless the ranges are ascending and disjoint. Use [`RangeMap::parse`] for untrusted
/// input.
impl<T: PartialEq> FromIterator<(SlotSpan, T)> for RangeMap<T> {
    fn from_iter<I: IntoIterator<Item = (SlotSpan, T)>>(ranges: I) -> Self {
        RangeMap::parse(ranges).expect("ranges must ascend")
    }
}

/// A [`RangeMap`] is serialized as a list of groups, one per distinct value, so that scattered
/// slots with the same value take little space.
#[derive(Serialize, Deserialize)]
struct Group<T> {
    /// The first and the last slot of each range.
    slots: Vec<(u16, u16)>,
    value: T,
}

impl<T: Serialize + Ord> Serialize for RangeMap<T> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let mut groups: BTreeMap<&T, Vec<(u16, u16)>> = BTreeMap::new();
        for (span, value) in self.iter() {
            groups.entry(value).or_default().push((span.first, span.last));
        }
        output.collect_seq(groups.into_iter().map(|(value, slots)| Group { slots, value }))
    }
}

impl<'de, T: Deserialize<'de> + Clone + PartialEq> Deserialize<'de> for RangeMap<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let invalid = || de::Error::custom("invalid ranges of slots");
        let groups = Vec::<Group<T>>::deserialize(input)?;

        let mut ranges = Vec::new();
        for Group { slots, value } in &groups {
            if ranges.len() + slots.len() > usize::from(SLOTS) {
                return Err(invalid());
            }
            for &(first, last) in slots {
                ranges.push((SlotSpan::new(first, last).ok_or_else(invalid)?, value));
            }
        }

        ranges.compact_sort_by_key(|(span, _)| span.first);
        let ranges = ranges.into_iter().map(|(span, value)| (span, value.clone()));
        RangeMap::parse(ranges).ok_or_else(invalid)
    }
}
