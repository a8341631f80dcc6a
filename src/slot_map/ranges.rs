//! Values for slots, stored as ranges. Neighbors with equal values always share one range, so two
//! [`Ranges`] are equal exactly if they give each slot the same value.

use std::collections::BTreeMap;
use std::iter::{from_fn, once};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The number of hash slots.
pub const SLOTS: u16 = 16_384;

/// Up to this number, ranges are faster handled one by one.
const FEW_RANGES: usize = 4;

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

/// A map from some slots to values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ranges<T>(Vec<(Span, T)>);

/// A set of slots.
pub type Slots = Ranges<()>;

impl<T> Default for Ranges<T> {
    fn default() -> Self {
        Ranges(Vec::new())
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

impl<T> Ranges<T> {
    /// Gives all slots of `span` the same value.
    pub fn of(span: Span, value: T) -> Self {
        Ranges(vec![(span, value)])
    }

    /// Whether no slot has a value.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The value of one slot. This is a binary search.
    pub fn get(&self, slot: u16) -> Option<&T> {
        let (span, value) = self.0.get(self.index_of(slot))?;
        (span.first <= slot).then_some(value)
    }

    /// The ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (Span, &T)> {
        self.0.iter().map(|(span, value)| (*span, value))
    }

    /// The slots that have a value in both maps, with both values.
    pub fn zip<'a, U>(
        &'a self,
        other: &'a Ranges<U>,
    ) -> impl Iterator<Item = (Span, &'a T, &'a U)> {
        let (mut left, mut right) = (&self.0[..], &other.0[..]);
        from_fn(move || {
            loop {
                let ((a, a_value), (b, b_value)) = (left.first()?, right.first()?);
                let (first, last) = (a.first.max(b.first), a.last.min(b.last));
                let next = first.max(last + 1);
                (left, right) = (skip_to(left, next), skip_to(right, next));
                if first <= last {
                    return Some((Span { first, last }, a_value, b_value));
                }
            }
        })
    }

    /// The number of ranges.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Drops the values that fail `test`.
    pub fn retain(&mut self, test: impl Fn(&T) -> bool) {
        self.0.retain(|(_, value)| test(value));
    }

    /// Converts each value, and leaves out the slots for which `convert` returns `None`.
    pub fn filter_map<U: PartialEq>(&self, convert: impl Fn(&T) -> Option<U>) -> Ranges<U> {
        self.iter().filter_map(|(span, value)| Some((span, convert(value)?))).collect()
    }

    /// The slots whose values pass `test`.
    pub fn select(&self, test: impl Fn(&T) -> bool) -> Slots {
        self.filter_map(|value| test(value).then_some(()))
    }

    /// The slots that have no value.
    pub fn complement(&self) -> Slots {
        let firsts = once(0).chain(self.0.iter().map(|(span, _)| span.last + 1));
        let ends = self.0.iter().map(|(span, _)| span.first).chain([SLOTS]);
        let gaps = firsts.zip(ends).filter(|(first, end)| first < end);
        gaps.map(|(first, end)| (Span { first, last: end - 1 }, ())).collect()
    }

    /// The index of the first range that ends at `slot` or later.
    fn index_of(&self, slot: u16) -> usize {
        self.0.partition_point(|(span, _)| span.last < slot)
    }
}

/// The ranges that end at `slot` or later. The first of them is mostly near the front.
fn skip_to<T>(ranges: &[(Span, T)], slot: u16) -> &[(Span, T)] {
    let near = ranges.iter().take(FEW_RANGES).position(|(span, _)| span.last >= slot);
    &ranges[near.unwrap_or_else(|| ranges.partition_point(|(span, _)| span.last < slot))..]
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
        match self.0.last_mut() {
            Some((end, old)) if end.last + 1 == span.first && *old == value => end.last = span.last,
            _ => self.0.push((span, value)),
        }
    }

    fn ends_before(&self, span: Span) -> bool {
        self.0.last().is_none_or(|(end, _)| end.last < span.first)
    }
}

impl<T: Clone + PartialEq> Ranges<T> {
    /// Gives all slots of `span` the same value.
    pub fn set(&mut self, span: Span, value: T) {
        // The two neighbors are rebuilt, too, because they may merge with the new range.
        let start = self.index_of(span.first.saturating_sub(1));
        let end = self.0.partition_point(|(old, _)| old.first <= span.last + 1);
        let touched = &self.0[start..end];
        let mut rebuilt = Ranges::default();
        if let Some((old, kept)) = touched.first()
            && old.first < span.first
        {
            rebuilt.push(Span { first: old.first, last: span.first - 1 }, kept.clone());
        }
        rebuilt.push(span, value);
        if let Some((old, kept)) = touched.last()
            && old.last > span.last
        {
            rebuilt.push(Span { first: span.last + 1, last: old.last }, kept.clone());
        }
        self.0.splice(start..end, rebuilt.0);
    }

    /// Takes over all values of `other`.
    pub fn set_all(&mut self, other: &Ranges<T>) {
        // Each call of `set` moves the ranges behind it. So many changes are merged in one pass.
        if other.0.len() <= FEW_RANGES {
            return other.iter().for_each(|(span, value)| self.set(span, value.clone()));
        }
        let gaps = other.complement();
        let mut merged = Ranges(Vec::with_capacity(self.0.len().max(other.0.len())));
        let mut new = other.iter().peekable();
        for (kept, (), value) in gaps.zip(self) {
            while let Some((span, value)) = new.next_if(|(span, _)| span.first < kept.first) {
                merged.push(span, value.clone());
            }
            merged.push(kept, value.clone());
        }
        new.for_each(|(span, value)| merged.push(span, value.clone()));
        *self = merged;
    }

    /// The values of `slots` alone.
    pub fn within(&self, slots: &Slots) -> Self {
        slots.zip(self).map(|(span, (), value)| (span, value.clone())).collect()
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
