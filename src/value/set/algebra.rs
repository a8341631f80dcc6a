//! Union, difference and intersection of sets. `None` stands for a missing set. References with the
//! same address are treated as the same set. The encoding of the result depends on the order in
//! which members are added, so this order is the same as in Redis.

use super::{Limits, Set};
use crate::data::listpack::Element;

pub fn union(sets: &[Option<&Set>], limits: Limits) -> Set {
    let mut result = Set::new();
    for set in sets.iter().flatten() {
        add_all(&mut result, set, limits);
    }
    result
}

fn add_all(result: &mut Set, set: &Set, limits: Limits) {
    for member in set.iter() {
        result.add_element(member, limits);
    }
}

/// Returns the members of the first set that are in no other set.
pub fn difference(sets: &[Option<&Set>], limits: Limits) -> Set {
    let mut result = Set::new();
    let Some((Some(first), others)) = sets.split_first() else { return result };
    let mut others: Vec<&Set> = others.iter().copied().flatten().collect();
    if others.iter().any(|other| std::ptr::eq(*other, *first)) {
        return result;
    }
    // Chooses one of two algorithms, as in Redis. The first looks up each member of the first set
    // in all others. The second removes the members of all others from a copy of the first set.
    let asking = first.len().saturating_mul(1 + others.len()) / 2;
    let removing = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    if asking <= removing {
        // Large sets are checked first, because they are more likely to contain a member.
        others.sort_by_key(|set| std::cmp::Reverse(set.len()));
        let is_only_in_first =
            |member: &Element<'_>| !others.iter().any(|set| set.contains_element(*member));
        for member in first.iter().filter(is_only_in_first) {
            result.add_element(member, limits);
        }
        return result;
    }
    add_all(&mut result, first, limits);
    for other in others {
        if result.is_empty() {
            break;
        }
        for member in other.iter() {
            result.remove_element(member);
        }
    }
    result
}

/// Iterates over the intersection of all sets, in the order of the smallest set. There must be at
/// least one set.
pub fn intersection<'a>(mut sets: Vec<&'a Set>) -> impl Iterator<Item = Element<'a>> {
    sets.sort_by_key(|set| set.len());
    let mut sets = sets.into_iter();
    let smallest = sets.next();
    let others: Vec<&Set> =
        sets.filter(|set| !smallest.is_some_and(|first| std::ptr::eq(first, *set))).collect();
    smallest
        .into_iter()
        .flat_map(Set::iter)
        .filter(move |member| others.iter().all(|set| set.contains_element(*member)))
}

/// Creates a set with the intersection of all sets. There must be at least one set.
pub fn stored_intersection(sets: Vec<&Set>, limits: Limits) -> Set {
    let smallest_is_intset = sets
        .iter()
        .min_by_key(|set| set.len())
        .is_some_and(|set| set.encoding() == super::Encoding::Intset);
    let mut result = if smallest_is_intset { Set::new() } else { Set::empty_listpack() };
    for member in intersection(sets) {
        result.add_element(member, limits);
    }
    if !result.is_empty() {
        result.try_make_intset(limits);
    }
    result
}
