//! Unions, intersections and differences of sorted sets and sets. A missing key is treated as an
//! empty set. Each member of a set has the score 1.

use std::collections::HashSet;

use base::sort::CompactSort;

use super::{Zset, ZsetLimits};
use crate::data::listpack::Element;
use crate::value::scored::ScoresBuilder;
use crate::value::set::LiveSet;

/// An input of a set operation.
#[derive(Clone, Copy, Debug)]
pub enum ZsetSource<'a> {
    /// A missing key.
    Empty,
    Set(LiveSet<'a>),
    Zset(&'a Zset),
}

/// How the scores of a member are combined (AGGREGATE).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sources that have the member.
    Count,
}

impl Aggregate {
    /// Returns what a member with this score contributes from a source with this weight.
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { score * weight }
    }

    fn combine(self, left: f64, right: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => nan_to_zero(left + right),
            Aggregate::Min => {
                if right < left {
                    right
                } else {
                    left
                }
            }
            Aggregate::Max => {
                if right > left {
                    right
                } else {
                    left
                }
            }
        }
    }
}

/// Replaces NaN with 0. Products and sums with infinities can be NaN.
fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl<'a> ZsetSource<'a> {
    pub fn len(&self) -> usize {
        match self {
            ZsetSource::Empty => 0,
            ZsetSource::Set(set) => set.len(),
            ZsetSource::Zset(zset) => zset.len(),
        }
    }

    fn iter(self) -> impl Iterator<Item = (Element<'a>, f64)> {
        let (set, zset) = match self {
            ZsetSource::Empty => (None, None),
            ZsetSource::Set(set) => (Some(set), None),
            ZsetSource::Zset(zset) => (None, Some(zset)),
        };
        let members = set.into_iter().flat_map(|set| set.iter().map(|member| (member, 1.0)));
        members.chain(zset.into_iter().flat_map(Zset::iter))
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            ZsetSource::Empty => None,
            ZsetSource::Set(set) => set.contains(member).then_some(1.0),
            ZsetSource::Zset(zset) => zset.score(member),
        }
    }
}

/// A source and its weight (WEIGHTS).
pub type WeightedSource<'a> = (ZsetSource<'a>, f64);

/// Sorts the sources by size, the smallest first. Sums with infinities depend on this order.
/// Sources with equal size keep their order. In Redis, this is also true if there are few sources.
fn by_size<'a>(sources: &[WeightedSource<'a>]) -> Vec<WeightedSource<'a>> {
    let mut sorted = sources.to_vec();
    sorted.compact_sort_by_key(|(source, _)| source.len());
    sorted
}

pub fn union(sources: &[WeightedSource<'_>], aggregate: Aggregate, limits: ZsetLimits) -> Zset {
    let mut result = ScoresBuilder::default();
    let mut digits = itoa::Buffer::new();
    for (source, weight) in by_size(sources) {
        for (member, score) in source.iter() {
            let score = nan_to_zero(aggregate.weigh(score, weight));
            result.add(member.bytes(&mut digits), |old| {
                old.map_or(score, |old| aggregate.combine(old, score))
            });
        }
    }
    Zset::from_members(result, limits)
}

pub fn intersection(
    sources: &[WeightedSource<'_>],
    aggregate: Aggregate,
    limits: ZsetLimits,
) -> Zset {
    let sorted = by_size(sources);
    let mut result = ScoresBuilder::default();
    let mut digits = itoa::Buffer::new();
    if let Some(((smallest, weight), others)) = sorted.split_first() {
        for (member, score) in smallest.iter() {
            let member = member.bytes(&mut digits);
            let first = nan_to_zero(aggregate.weigh(score, *weight));
            let score = others.iter().try_fold(first, |sum, (source, weight)| {
                // As in Redis, NaN does not affect the minimum and the maximum.
                source
                    .score(member)
                    .map(|score| aggregate.combine(sum, aggregate.weigh(score, *weight)))
            });
            if let Some(score) = score {
                result.add(member, |_| score);
            }
        }
    }
    Zset::from_members(result, limits)
}

/// Returns the size of the intersection. Stops counting at `limit`.
pub fn intersection_len(sources: &[ZsetSource<'_>], limit: usize) -> usize {
    let mut sorted = sources.to_vec();
    sorted.compact_sort_by_key(ZsetSource::len);
    let Some((smallest, others)) = sorted.split_first() else { return 0 };
    let mut digits = itoa::Buffer::new();
    let everywhere = smallest.iter().filter(|(member, _)| {
        let member = member.bytes(&mut digits);
        others.iter().all(|source| source.score(member).is_some())
    });
    everywhere.take(limit).count()
}

/// Returns the members of the first source that are in no other source.
pub fn difference(sources: &[ZsetSource<'_>], limits: ZsetLimits) -> Zset {
    let mut result = ScoresBuilder::default();
    let mut digits = itoa::Buffer::new();
    if let Some((first, others)) = sources.split_first() {
        // Merge all small sources into one hash set, so that no source costs more than twice its
        // size.
        let (small, mut large): (Vec<_>, Vec<ZsetSource<'_>>) =
            others.iter().partition(|source| source.len() < first.len() / 2);
        let in_small: HashSet<_> = small
            .into_iter()
            .flat_map(ZsetSource::iter)
            .map(|(member, _)| member.canonical())
            .collect();

        // The largest sources are the most likely to contain a member.
        large.compact_sort_by_key(|source| std::cmp::Reverse(source.len()));
        for (member, score) in
            first.iter().filter(|(member, _)| !in_small.contains(&member.canonical()))
        {
            let member = member.bytes(&mut digits);
            if large.iter().all(|source| source.score(member).is_none()) {
                result.add(member, |_| score);
            }
        }
    }
    Zset::from_members(result, limits)
}
