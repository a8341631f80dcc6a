//! Stable sorting with a single copy of the algorithm.
//!
//! The standard library compiles its sort anew for each element type and each closure, and every
//! copy costs compile time and several kilobytes. The methods here share one copy, which sorts
//! indexes and compares through a trait object. They produce the same order as the standard
//! methods, but allocate and are slower, so code that sorts many elements per request keeps those.

use std::cmp::Ordering;

/// Stable sorts for code in which the speed of sorting does not matter.
pub trait CompactSort<T> {
    /// Like `slice::sort_by`.
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `slice::sort`.
    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }

    /// Like `slice::sort_by_key`.
    fn compact_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.compact_sort_by(|left, right| key(left).cmp(&key(right)));
    }

    /// Like `slice::sort_by_cached_key`.
    fn compact_sort_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let order = sorted_indexes(self.len(), &mut |a, b| compare(&self[a], &self[b]));
            permute(order, &mut |a, b| self.swap(a, b));
        }
    }

    fn compact_sort_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        if self.len() > 1 {
            let keys: Vec<K> = self.iter().map(key).collect();
            let order = sorted_indexes(self.len(), &mut |a, b| keys[a].cmp(&keys[b]));
            permute(order, &mut |a, b| self.swap(a, b));
        }
    }
}

#[inline(never)]
fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|&a, &b| compare(a, b));
    order
}

/// Moves the element at `order[i]` to position `i`, by following each cycle of the permutation.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut position = start;
        loop {
            // A position that refers to itself is done.
            let source = std::mem::replace(&mut order[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

/// Collects into a `BTreeMap` or a `BTreeSet` without a sort.
pub trait CollectByInserting: Iterator + Sized {
    /// Like `Iterator::collect`, which for these collections sorts the items first, with another
    /// copy of the algorithm. As there, the last value of a repeated key wins.
    ///
    /// The bound `FromIterator` only lets the compiler infer the same item type as for `collect`.
    fn collect_by_inserting<C>(self) -> C
    where
        C: Default + Extend<Self::Item> + FromIterator<Self::Item>,
    {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectByInserting for I {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_sort(
            pairs in prop::collection::vec((0..8u8, any::<u16>()), 0..100),
        ) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|pair| pair.0);

            let mut sorted = pairs.clone();
            sorted.compact_sort_by_key(|pair| pair.0);
            prop_assert_eq!(&sorted, &expected);

            let mut sorted = pairs;
            sorted.compact_sort_by_cached_key(|pair| pair.0);
            prop_assert_eq!(&sorted, &expected);
        }
    }
}
