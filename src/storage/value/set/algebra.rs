//! Union, difference and intersection of sets.
//!
//! `None` stands for a missing key. The encoding of a result depends on the order in which its
//! members are added, so that order is the same as in Redis. A result has no expiries until the
//! caller applies [`inherit_expiries`].

use std::collections::HashSet;

use base::sort::CompactSort;

use super::{LiveSet, Member, Set, SetLimits};
use crate::data::hyperloglog;
use crate::data::intset::Intset;
use crate::data::listpack::{Element, Listpack};

/// Returns the distinct members of all sets.
pub fn union<'a>(sets: &[Option<LiveSet<'a>>], limits: SetLimits) -> Vec<Element<'a>> {
    let lens = || sets.iter().flatten().map(|set| set.len());
    // The sets may overlap, so reserve room for at most twice the largest one.
    let expected = lens().sum::<usize>().min(2 * lens().max().unwrap_or(0));

    let mut seen = HashSet::with_capacity(expected);
    let mut members = Vec::with_capacity(expected);
    for set in sets.iter().flatten() {
        members.extend(set.iter().filter(|member| seen.insert(member.canonical())));
    }

    sort_leading_integers(&mut members, limits);
    members
}

/// Creates a set with the union of all sets.
pub fn stored_union(sets: &[Option<LiveSet<'_>>], limits: SetLimits) -> Set {
    grown_from_intset(union(sets, limits), limits)
}

/// Sorts the integers at the start of `members`, because Redis collects them in an intset until the
/// first non-integer arrives. Returns false if there are too many for an intset.
fn sort_leading_integers(members: &mut [Element<'_>], limits: SetLimits) -> bool {
    let mut len = 0;
    while let Some(n) = members.get(len).and_then(Element::as_int) {
        if len == limits.intset_entries_max() {
            return false;
        }
        members[len] = Element::Int(n);
        len += 1;
    }
    members[..len].sort_by_key(Element::as_int);
    true
}

/// Creates the set that results from adding distinct members to an empty intset.
fn grown_from_intset(mut members: Vec<Element<'_>>, limits: SetLimits) -> Set {
    if sort_leading_integers(&mut members, limits) {
        smallest_set(&members, limits)
    } else {
        table_of(&members)
    }
}

/// Creates a set of distinct members in its most compact encoding. Inserting them one by one would
/// search the listpack each time.
fn smallest_set(members: &[Element<'_>], limits: SetLimits) -> Set {
    let packed = intset_of(members, limits).or_else(|| listpack_of(members, limits));
    packed.unwrap_or_else(|| table_of(members))
}

/// Returns `None` if there are too many members, or if one is not an integer.
fn intset_of(members: &[Element<'_>], limits: SetLimits) -> Option<Set> {
    if members.len() > limits.intset_entries_max() {
        return None;
    }
    let mut integers: Vec<i64> = members.iter().map(Element::as_int).collect::<Option<_>>()?;
    // In ascending order, an insertion never has to move other integers.
    integers.sort_unstable();

    let mut intset = Intset::new();
    for n in integers {
        intset.insert(n);
    }
    Some(Set::of_intset(intset))
}

/// Returns `None` if the members exceed the limits of a listpack.
fn listpack_of(members: &[Element<'_>], limits: SetLimits) -> Option<Set> {
    if members.len() > limits.listpack_entries {
        return None;
    }
    let mut listpack = Listpack::new();
    let mut digits = itoa::Buffer::new();
    for member in members {
        let member = member.bytes(&mut digits);
        if member.len() > limits.listpack_value || !listpack.would_fit(member.len()) {
            return None;
        }
        listpack.push_back(member);
    }
    Set::from_listpack(listpack, limits).ok()
}

fn table_of(members: &[Element<'_>]) -> Set {
    let mut digits = itoa::Buffer::new();
    let copies = members.iter().map(|member| Member::new(member.bytes(&mut digits))).collect();
    // Duplicates can only come from a source created by `Set::from_repeating`.
    Set::from_members(copies).unwrap_or_else(|_| {
        let mut seen = HashSet::new();
        let once = members.iter().filter(|member| seen.insert(member.canonical()));
        table_of(&once.copied().collect::<Vec<_>>())
    })
}

/// Returns the members of the first set that are in no other set.
pub fn difference(sets: &[Option<LiveSet<'_>>], limits: SetLimits) -> Set {
    let Some((Some(first), others)) = sets.split_first() else { return Set::new() };
    let mut others: Vec<LiveSet<'_>> = others.iter().copied().flatten().collect();
    if others.iter().any(|other| other.is_same(*first)) {
        return Set::new();
    }

    // Chooses one of two algorithms, as in Redis. The first looks up each member of the first set
    // in all others. The second removes the members of all others from a copy of the first set.
    let lookup_cost = first.len().saturating_mul(1 + others.len()) / 2;
    let removal_cost = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    if lookup_cost <= removal_cost {
        // Large sets are checked first, because they are more likely to contain a member.
        others.compact_sort_by_key(|set| std::cmp::Reverse(set.len()));
        let is_only_in_first =
            |member: &Element<'_>| !others.iter().any(|set| set.contains_element(*member));
        return grown_from_intset(first.iter().filter(is_only_in_first).collect(), limits);
    }

    let mut result = grown_from_intset(first.iter().collect(), limits);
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
pub fn intersection<'a>(mut sets: Vec<LiveSet<'a>>) -> impl Iterator<Item = Element<'a>> {
    sets.compact_sort_by_key(|set| set.len());
    let mut sets = sets.into_iter();
    let smallest = sets.next();
    let others: Vec<LiveSet<'_>> =
        sets.filter(|set| !smallest.is_some_and(|first| first.is_same(*set))).collect();
    smallest
        .into_iter()
        .flat_map(LiveSet::iter)
        .filter(move |member| others.iter().all(|set| set.contains_element(*member)))
}

/// Creates a set with the intersection of all sets. There must be at least one set.
pub fn stored_intersection(sets: Vec<LiveSet<'_>>, limits: SetLimits) -> Set {
    let smallest_is_intset = sets
        .iter()
        .min_by_key(|set| set.len())
        .is_some_and(|set| set.stored().encoding() == super::Encoding::Intset);
    let members: Vec<_> = intersection(sets).collect();
    if smallest_is_intset {
        grown_from_intset(members, limits)
    } else {
        smallest_set(&members, limits)
    }
}

/// Counts the distinct members of all sets, up to `limit`.
pub fn union_len(sets: &[Option<LiveSet<'_>>], limit: usize) -> usize {
    let mut sets: Vec<_> = sets.iter().flatten().collect();
    sets.compact_sort_by_key(|set| set.len());

    // The members of the largest set need neither be visited nor remembered.
    let Some(largest) = sets.pop() else { return 0 };
    let largest_len = largest.len();
    let mut others = HashSet::new();
    for member in sets.into_iter().flat_map(|set| set.iter()) {
        if largest_len + others.len() >= limit {
            break;
        }
        if !largest.contains_element(member) {
            others.insert(member.canonical());
        }
    }
    limit.min(largest_len + others.len())
}

/// Estimates [`union_len`] in constant memory, with a HyperLogLog.
pub fn estimated_union_len(sets: &[Option<LiveSet<'_>>], limit: usize) -> usize {
    /// An estimate reads all registers, which costs about as much as adding this many members.
    const MEMBERS_PER_ESTIMATE: usize = 4096;
    const VALID: &str = "the HyperLogLog is our own";

    let total: usize = sets.iter().flatten().map(|set| set.len()).sum();
    if total.min(limit) <= MEMBERS_PER_ESTIMATE {
        return union_len(sets, limit);
    }

    let mut sketch = hyperloglog::empty();
    hyperloglog::make_dense(&mut sketch).expect(VALID);
    let estimate = |sketch: &[u8]| hyperloglog::estimate(sketch).expect(VALID) as usize;
    let mut digits = itoa::Buffer::new();
    for (added, member) in sets.iter().flatten().flat_map(|set| set.iter()).enumerate() {
        let is_check_due = added >= limit && added.is_multiple_of(MEMBERS_PER_ESTIMATE);
        if is_check_due && estimate(&sketch) >= limit {
            break;
        }
        hyperloglog::add(&mut sketch, member.bytes(&mut digits), 0).expect(VALID);
    }
    estimate(&sketch).min(limit)
}

/// Counts the members of the first set that are in no other set, up to `limit`.
pub fn difference_len(sets: &[Option<LiveSet<'_>>], limit: usize, limits: SetLimits) -> usize {
    /// Copying a member costs about as much as this many lookups.
    const LOOKUPS_PER_COPY: usize = 8;

    let Some((Some(first), others)) = sets.split_first() else { return 0 };
    let others: Vec<_> = others.iter().flatten().collect();

    // Looking up each member in many small sets would take quadratic time.
    let total: usize = sets.iter().flatten().map(|set| set.len()).sum();
    if first.len().saturating_mul(others.len()) / LOOKUPS_PER_COPY > total {
        return difference(sets, limits).len().min(limit);
    }

    let is_only_in_first =
        |member: &Element<'_>| !others.iter().any(|set| set.contains_element(*member));
    first.iter().filter(is_only_in_first).take(limit).count()
}

/// Gives the members of `result` the expiries that they have in `sources`. If a member has several,
/// `choose` selects one of two. A source in which the member does not expire has no influence.
pub fn inherit_expiries(
    result: &mut Set,
    sources: &[Option<LiveSet<'_>>],
    choose: fn(i64, i64) -> i64,
) {
    let mut digits = itoa::Buffer::new();
    for source in sources.iter().flatten().map(|source| source.stored()) {
        let Some(expiring) = source.expiring() else { continue };
        let mut inherit = |result: &mut Set, member: Element<'_>, expiry: Option<i64>| {
            if let Some(at_ms) = expiry {
                let at_ms = result.expiry_of(member).map_or(at_ms, |other| choose(other, at_ms));
                result.set_expiry(member.bytes(&mut digits), Some(at_ms));
            }
        };

        // Iterate over the smaller side, so that an intersection with a huge set stays cheap.
        if expiring.expiries.len() <= result.len() {
            for (member, _, expiry) in expiring.expiries.entries() {
                inherit(result, member, expiry);
            }
        } else {
            let members: Vec<_> = result.iter().map(|member| member.to_vec()).collect();
            for member in members.iter().map(|member| Element::Bytes(member)) {
                inherit(result, member, source.expiry_of(member));
            }
        }
    }
}
