//! An index of the entries of a hash table, ordered by expiry time.
//!
//! To save memory, it stores neither their keys nor pointers to them. Instead, a *hint*, such as
//! part of the hash, tells the owner which bucket to search. Two entries can have the same time and
//! hint, so the index may contain duplicates.

use base::alloc::usable_size;

use super::sorted_index::{Cut, Item, SortedIndex};

/// Up to this many deadlines are kept in a sorted array, because tree nodes would waste memory.
const ARRAY_LEN_MAX: usize = 64;

/// The time at which an entry expires, and where to find the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub struct Deadline<H: Copy> {
    pub at_ms: i64,
    pub hint: H,
}

impl<H: Copy + Ord> Item for Deadline<H> {
    fn score(self) -> f64 {
        self.at_ms as f64
    }
}

/// Deadlines in ascending order.
pub struct Deadlines<H: Copy + Ord>(Repr<Deadline<H>>);

enum Repr<T: Item> {
    Array(Box<[T]>),
    Tree(Box<Tree<T>>),
}

struct Tree<T: Item> {
    index: SortedIndex<T>,
    len: usize,
}

impl<H: Copy + Ord> Deadlines<H> {
    fn from_sorted(sorted: Vec<Deadline<H>>) -> Self {
        if sorted.len() <= ARRAY_LEN_MAX {
            return Deadlines(Repr::Array(sorted.into()));
        }

        let mut tree = Tree { index: SortedIndex::new(), len: sorted.len() };
        for deadline in sorted {
            tree.index.push_back(deadline);
        }
        Deadlines(Repr::Tree(Box::new(tree)))
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Array(array) => array.len(),
            Repr::Tree(tree) => tree.len,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Repr::Array(array) if array.is_empty() => 0,
            Repr::Array(array) => usable_size(size_of_val(&**array)),
            Repr::Tree(tree) => size_of_val(&**tree) + tree.index.heap_bytes(),
        }
    }

    /// Returns the deadline at the zero-based `rank`.
    #[inline]
    pub fn get(&self, rank: usize) -> Option<Deadline<H>> {
        match &self.0 {
            Repr::Array(array) => array.get(rank).copied(),
            Repr::Tree(tree) => tree.index.iter(rank..tree.len).next(),
        }
    }

    /// Counts the deadlines before `now_ms`.
    pub fn count_due(&self, now_ms: i64) -> usize {
        self.count(now_ms, |other| other.at_ms < now_ms)
    }

    /// Counts the deadlines that are less than or equal to this one.
    pub fn count_upto(&self, deadline: Deadline<H>) -> usize {
        self.count(deadline.at_ms, |other| other <= deadline)
    }

    /// Counts the deadlines up to some position in the order, which lies at the time `at_ms`. `has`
    /// returns whether a deadline is before that position.
    fn count(&self, at_ms: i64, has: impl Fn(Deadline<H>) -> bool) -> usize {
        match &self.0 {
            Repr::Array(array) => array.partition_point(|&other| has(other)),
            Repr::Tree(tree) => tree.index.rank(Cut { score: at_ms as f64, has }),
        }
    }

    /// Changes the expiry time of an entry. `None` means that the entry does not expire.
    ///
    /// # Panics
    /// If the old deadline is missing.
    #[inline]
    pub fn change(&mut self, hint: H, old_ms: Option<i64>, new_ms: Option<i64>) {
        if old_ms == new_ms {
            return;
        }
        if let Some(at_ms) = old_ms {
            self.remove(Deadline { at_ms, hint });
        }
        if let Some(at_ms) = new_ms {
            self.insert(Deadline { at_ms, hint });
        }
    }

    fn insert(&mut self, new: Deadline<H>) {
        match &mut self.0 {
            Repr::Array(array) => {
                let (before, after) = array.split_at(array.partition_point(|&other| other <= new));
                *self = Self::from_sorted([before, &[new], after].concat());
            }
            Repr::Tree(tree) => {
                tree.index.insert(new, Cut { score: new.score(), has: |other| other <= new });
                tree.len += 1;
            }
        }
    }

    fn remove(&mut self, old: Deadline<H>) {
        match &mut self.0 {
            Repr::Array(array) => {
                let at = array.binary_search(&old).expect("the deadline was inserted");
                *array = [&array[..at], &array[at + 1..]].concat().into();
            }
            Repr::Tree(tree) => {
                let removed =
                    tree.index.remove(Cut { score: old.score(), has: |other| other <= old });
                assert!(removed == Some(old), "the deadline was inserted");
                tree.len -= 1;

                // Convert back only at half the limit, so that the representation does not flap.
                if tree.len <= ARRAY_LEN_MAX / 2 {
                    *self = Self::from_sorted(self.to_vec());
                }
            }
        }
    }

    fn to_vec(&self) -> Vec<Deadline<H>> {
        match &self.0 {
            Repr::Array(array) => array.to_vec(),
            Repr::Tree(tree) => tree.index.iter(0..tree.len).collect(),
        }
    }
}

impl<H: Copy + Ord> Default for Deadlines<H> {
    fn default() -> Self {
        Self::from_sorted(Vec::new())
    }
}

impl<H: Copy + Ord> Clone for Deadlines<H> {
    fn clone(&self) -> Self {
        Self::from_sorted(self.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]
        #[test]
        fn behaves_like_a_sorted_list(seed: u64, times in 1..50u64, first_ms in 0..1i64 << 46) {
            let (mut rng, mut deadlines) = (Rng::seeded(seed), Deadlines::default());
            let mut model: Vec<Deadline<u64>> = Vec::new();
            for len in [100, 10, 1200, 0] {
                while model.len() != len {
                    let (at_ms, hint) = (first_ms + rng.below(times) as i64, rng.below(3));
                    let new = Deadline { at_ms, hint };
                    let rank = model.partition_point(|&other| other <= new);
                    assert_eq!(deadlines.count_upto(new), rank);
                    assert_eq!(deadlines.get(rank), model.get(rank).copied());
                    let due = model.partition_point(|other| other.at_ms < at_ms);
                    assert_eq!((deadlines.count_due(at_ms), deadlines.len()), (due, model.len()));
                    if model.is_empty() || (model.len() < len) == (rng.below(5) > 0) {
                        model.insert(rank, new);
                        deadlines.change(hint, None, Some(at_ms));
                    } else {
                        let old = model.remove(rng.below(model.len() as u64) as usize);
                        deadlines.change(old.hint, Some(old.at_ms), None);
                    }
                }
                assert_eq!(deadlines.clone().to_vec(), model);
            }
            assert_eq!(deadlines.heap_bytes(), 0);
        }
    }
}
