//! Unions, intersections and differences of sorted sets and sets. A missing key is treated as an
//! empty set. Each member of a set has the score 1.

use std::collections::HashSet;

use super::{Limits, Zset};
use crate::data::listpack::Element;
use crate::value::Set;
use crate::value::scored::Builder;

#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A missing key.
    Empty,
    Set(&'a Set),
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
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { score * weight }
    }

    fn of(self, left: f64, right: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number(left + right),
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
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl<'a> Source<'a> {
    pub fn len(&self) -> usize {
        match self {
            Source::Empty => 0,
            Source::Set(set) => set.len(),
            Source::Zset(zset) => zset.len(),
        }
    }

    fn iter(self) -> impl Iterator<Item = (Element<'a>, f64)> {
        let (set, zset) = match self {
            Source::Empty => (None, None),
            Source::Set(set) => (Some(set), None),
            Source::Zset(zset) => (None, Some(zset)),
        };
        let members = set.into_iter().flat_map(|set| set.iter().map(|member| (member, 1.0)));
        members.chain(zset.into_iter().flat_map(Zset::iter))
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Empty => None,
            Source::Set(set) => set.contains(member).then_some(1.0),
            Source::Zset(zset) => zset.score(member),
        }
    }
}

pub type Weighted<'a> = (Source<'a>, f64);

/// Sorts the sources by size, the smallest first. Sums with infinities depend on this order.
/// Sources with equal size keep their order. In Redis, this is also true if there are few sources.
fn by_size<'a>(sources: &[Weighted<'a>]) -> Vec<Weighted<'a>> {
    let mut sorted = sources.to_vec();
    sorted.sort_by_key(|(source, _)| source.len());
    sorted
}

pub fn union(sources: &[Weighted<'_>], aggregate: Aggregate, limits: Limits) -> Zset {
    let mut result = Builder::default();
    let mut digits = itoa::Buffer::new();
    for (source, weight) in by_size(sources) {
        for (member, score) in source.iter() {
            let score = number(aggregate.weigh(score, weight));
            result.add(member.bytes(&mut digits), |old| {
                old.map_or(score, |old| aggregate.of(old, score))
            });
        }
    }
    Zset::from_members(result, limits)
}

pub fn intersection(sources: &[Weighted<'_>], aggregate: Aggregate, limits: Limits) -> Zset {
    let sorted = by_size(sources);
    let mut result = Builder::default();
    let mut digits = itoa::Buffer::new();
    if let Some(((smallest, weight), others)) = sorted.split_first() {
        for (member, score) in smallest.iter() {
            let member = member.bytes(&mut digits);
            let first = number(aggregate.weigh(score, *weight));
            let score = others.iter().try_fold(first, |sum, (source, weight)| {
                // As in Redis, NaN does not affect the minimum and the maximum.
                source.score(member).map(|score| aggregate.of(sum, aggregate.weigh(score, *weight)))
            });
            if let Some(score) = score {
                result.add(member, |_| score);
            }
        }
    }
    Zset::from_members(result, limits)
}

/// Returns the size of the intersection. Stops counting at `limit`.
pub fn intersection_len(sources: &[Source<'_>], limit: usize) -> usize {
    let mut sorted = sources.to_vec();
    sorted.sort_by_key(Source::len);
    let Some((smallest, others)) = sorted.split_first() else { return 0 };
    let mut digits = itoa::Buffer::new();
    let everywhere = smallest.iter().filter(|(member, _)| {
        let member = member.bytes(&mut digits);
        others.iter().all(|source| source.score(member).is_some())
    });
    everywhere.take(limit).count()
}

/// Returns the members of the first source that are in no other source.
pub fn difference(sources: &[Source<'_>], limits: Limits) -> Zset {
    let mut result = Builder::default();
    let mut digits = itoa::Buffer::new();
    if let Some((first, others)) = sources.split_first() {
        // One lookup serves for all small sources. So no source costs more than twice its size.
        let (small, mut large): (Vec<_>, Vec<Source<'_>>) =
            others.iter().partition(|source| source.len() < first.len() / 2);
        let in_small: HashSet<_> =
            small.into_iter().flat_map(Source::iter).map(|(it, _)| it.canonical()).collect();
        // The largest sources are the most likely to contain a member.
        large.sort_by_key(|source| std::cmp::Reverse(source.len()));
        for (member, score) in first.iter().filter(|(it, _)| !in_small.contains(&it.canonical())) {
            let member = member.bytes(&mut digits);
            if large.iter().all(|source| source.score(member).is_none()) {
                result.add(member, |_| score);
            }
        }
    }
    Zset::from_members(result, limits)
}
