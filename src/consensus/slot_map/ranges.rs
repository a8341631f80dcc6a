//! Values for slots, stored as ranges. Neighbors with equal values always share one range, so two
//! [`Ranges`] are equal exactly if they give each slot the same value.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::iter::{from_fn, once};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The number of hash slots.
pub const SLOTS: u16 = 16_384;

/// This many ranges are searched one by one before a binary search begins.
const FEW_RANGES: usize = 4;
/// A new value is compared with this many older ones.
const SHARED_VALUES: usize = 16;

/// One or more consecutive slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Span {
    first: u16,
    last: u16,
}

impl Span {
    /// All slots.
    pub const ALL: Span = Span { first: 0, last: SLOTS - 1 };

    /// `None` unless `first` and `last` are slots, in this order.
    pub fn new(first: u16, last: u16) -> Option<Span> {
        (first <= last && last < SLOTS).then_some(Span { first, last })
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

/// A map from some slots to values. Scattered slots make thousands of ranges with few different
/// values, and a value has hundreds of bytes. So ranges share their values.
#[derive(Clone)]
pub struct Ranges<T> {
    /// Each range with the index of its value.
    spans: Vec<(Span, usize)>,
    /// A value may be here twice, or without a range.
    values: Vec<T>,
}

/// A set of slots.
pub type Slots = Ranges<()>;

impl<T> Default for Ranges<T> {
    fn default() -> Self {
        Ranges { spans: Vec::new(), values: Vec::new() }
    }
}

impl Slots {
    /// The set of all slots.
    pub fn all() -> Slots {
        Span::ALL.into()
    }
}

impl From<Span> for Slots {
    fn from(span: Span) -> Slots {
        Ranges::of(span, ())
    }
}

impl<T: PartialEq> PartialEq for Ranges<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for Ranges<T> {}

impl<T: Hash> Hash for Ranges<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.len().hash(hasher);
        self.iter().for_each(|range| range.hash(hasher));
    }
}

impl<T: fmt::Debug> fmt::Debug for Ranges<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<T> Ranges<T> {
    /// Gives all slots of `span` the same value.
    pub fn of(span: Span, value: T) -> Self {
        Ranges { spans: vec![(span, 0)], values: vec![value] }
    }

    /// Whether no slot has a value.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The number of ranges.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// The value of one slot. This is a binary search.
    pub fn get(&self, slot: u16) -> Option<&T> {
        let &(span, index) = skip_to(&self.spans, slot).first()?;
        (span.first <= slot).then(|| &self.values[index])
    }

    /// The ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (Span, &T)> {
        self.spans.iter().map(|&(span, index)| (span, &self.values[index]))
    }

    /// The slots that have a value in both maps, with both values.
    pub fn zip<'a, U>(
        &'a self,
        other: &'a Ranges<U>,
    ) -> impl Iterator<Item = (Span, &'a T, &'a U)> {
        overlaps(&self.spans, &other.spans)
            .map(|(span, (left, right))| (span, &self.values[left], &other.values[right]))
    }

    /// Combines the values of the slots that are in both maps. Leaves out the slots for which
    /// `combine` returns `None`. Ranges that share both values share one call.
    pub fn zip_map<U, V: PartialEq>(
        &self,
        other: &Ranges<U>,
        mut combine: impl FnMut(&T, &U) -> Option<V>,
    ) -> Ranges<V> {
        let (mut result, mut indexes) = (Ranges::default(), BTreeMap::new());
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

    /// Converts each value, and leaves out the slots for which `convert` returns `None`.
    pub fn filter_map<U: PartialEq>(&self, convert: impl Fn(&T) -> Option<U>) -> Ranges<U> {
        let (mut result, mut indexes) = (Ranges::default(), vec![None; self.values.len()]);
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
        let firsts = once(0).chain(self.spans.iter().map(|(span, _)| span.last + 1));
        let ends = self.spans.iter().map(|(span, _)| span.first).chain([SLOTS]);
        let gaps = firsts.zip(ends).filter(|(first, end)| first < end);
        gaps.map(|(first, end)| (Span { first, last: end - 1 }, ())).collect()
    }
}

/// The slots that are in both lists of ranges, with both indexes.
fn overlaps<'a>(
    mut left: &'a [(Span, usize)],
    mut right: &'a [(Span, usize)],
) -> impl Iterator<Item = (Span, (usize, usize))> {
    from_fn(move || {
        loop {
            let (&(a, a_index), &(b, b_index)) = (left.first()?, right.first()?);
            let (first, last) = (a.first.max(b.first), a.last.min(b.last));
            let next = first.max(last + 1);
            (left, right) = (skip_to(left, next), skip_to(right, next));
            if first <= last {
                return Some((Span { first, last }, (a_index, b_index)));
            }
        }
    })
}

/// The ranges that end at `slot` or later. The first of them is mostly near the front.
fn skip_to(spans: &[(Span, usize)], slot: u16) -> &[(Span, usize)] {
    let near = spans.iter().take(FEW_RANGES).position(|(span, _)| span.last >= slot);
    &spans[near.unwrap_or_else(|| spans.partition_point(|(span, _)| span.last < slot))..]
}

/// Adds a range with the value `values[index]`, or extends the last range if it has that value.
fn append<T: PartialEq>(spans: &mut Vec<(Span, usize)>, span: Span, index: usize, values: &[T]) {
    match spans.last_mut() {
        Some((end, old)) if end.last + 1 == span.first && values[*old] == values[index] => {
            end.last = span.last;
        }
        _ => spans.push((span, index)),
    }
}

impl<T: PartialEq> Ranges<T> {
    /// Reads ranges from a peer or a file. `None` unless they ascend without overlap.
    pub fn parse(ranges: impl IntoIterator<Item = (Span, T)>) -> Option<Self> {
        let mut parsed = Ranges::default();
        for (span, value) in ranges {
            if !parsed.ends_before(span) {
                return None;
            }
            parsed.push(span, value);
        }
        Some(parsed)
    }

    /// Adds slots that are higher than all present ones.
    pub fn push(&mut self, span: Span, value: T) {
        assert!(self.ends_before(span), "ranges must ascend");
        let index = self.share(value);
        append(&mut self.spans, span, index, &self.values);
    }

    fn ends_before(&self, span: Span) -> bool {
        self.spans.last().is_none_or(|(end, _)| end.last < span.first)
    }

    /// Returns the index of `value`. Adds the value unless it is among the newest ones.
    fn share(&mut self, value: T) -> usize {
        let mut newest = self.values.iter().enumerate().rev().take(SHARED_VALUES);
        if let Some((index, _)) = newest.find(|&(_, old)| *old == value) {
            return index;
        }
        self.values.push(value);
        self.values.len() - 1
    }
}

impl<T: Clone + PartialEq> Ranges<T> {
    /// Gives all slots of `span` the same value.
    pub fn set(&mut self, span: Span, value: T) {
        self.set_all(&Ranges::of(span, value));
    }

    /// Takes over all values of `other`.
    pub fn set_all(&mut self, other: &Ranges<T>) {
        let (Some((low, _)), Some((high, _))) = (other.spans.first(), other.spans.last()) else {
            return;
        };
        // The two neighbors are rebuilt, too, because they may merge with a new range.
        let start = self.spans.partition_point(|(old, _)| old.last + 1 < low.first);
        let end = self.spans.partition_point(|(old, _)| old.first <= high.last + 1);
        let indexes: Vec<usize> = other.values.iter().map(|it| self.share(it.clone())).collect();
        let gaps = other.complement();
        let kept = overlaps(&self.spans[start..end], &gaps.spans);
        let mut parts: Vec<_> = kept.map(|(span, (index, _))| (span, index)).collect();
        parts.extend(other.spans.iter().map(|&(span, index)| (span, indexes[index])));
        parts.sort_by_key(|(span, _)| span.first);
        let mut rebuilt = Vec::with_capacity(parts.len());
        parts.into_iter().for_each(|(span, index)| append(&mut rebuilt, span, index, &self.values));
        self.spans.splice(start..end, rebuilt);
        if self.values.len() > 2 * self.len() {
            // A copy has no unused values.
            *self = self.filter_map(|value| Some(value.clone()));
        }
    }

    /// The values of `slots` alone.
    pub fn within(&self, slots: &Slots) -> Self {
        slots.zip_map(self, |(), value| Some(value.clone()))
    }
}

/// The ranges must ascend without overlap. See [`Ranges::parse`] for ranges from outside.
impl<T: PartialEq> FromIterator<(Span, T)> for Ranges<T> {
    fn from_iter<I: IntoIterator<Item = (Span, T)>>(ranges: I) -> Self {
        Ranges::parse(ranges).expect("ranges must ascend")
    }
}

/// The form of [`Ranges`] in files and messages is a list of groups. Scattered slots with one value
/// form one group, so they need little room.
#[derive(Serialize, Deserialize)]
struct Group<T> {
    /// The first and the last slot of each range.
    slots: Vec<(u16, u16)>,
    value: T,
}

impl<T: Serialize + Ord> Serialize for Ranges<T> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let mut groups: BTreeMap<&T, Vec<(u16, u16)>> = BTreeMap::new();
        for (span, value) in self.iter() {
            groups.entry(value).or_default().push((span.first, span.last));
        }
        output.collect_seq(groups.into_iter().map(|(value, slots)| Group { slots, value }))
    }
}

impl<'de, T: Deserialize<'de> + Clone + PartialEq> Deserialize<'de> for Ranges<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let invalid = || de::Error::custom("invalid ranges of slots");
        let groups = Vec::<Group<T>>::deserialize(input)?;
        let mut ranges = Vec::new();
        for Group { slots, value } in &groups {
            if ranges.len() + slots.len() > usize::from(SLOTS) {
                return Err(invalid());
            }
            for &(first, last) in slots {
                ranges.push((Span::new(first, last).ok_or_else(invalid)?, value));
            }
        }
        ranges.sort_by_key(|(span, _)| span.first);
        let ranges = ranges.into_iter().map(|(span, value)| (span, value.clone()));
        Ranges::parse(ranges).ok_or_else(invalid)
    }
}
