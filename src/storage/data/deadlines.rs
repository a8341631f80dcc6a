//! The order in which the entries of a hash table expire. It has no copies of their names, and no
//! pointers to them. A *hint*, such as a part of the hash value, tells the owner in which bucket to
//! look. Two entries can have the same time and hint, so a deadline can occur several times.

use base::alloc::usable_size;

use super::sorted_index::{Cut, Item, SortedIndex};

/// The most deadlines in an array. The nodes of a tree would waste much memory on so few.
const FEW_MAX: usize = 64;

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
    Few(Box<[T]>),
    Many(Box<Tree<T>>),
}

struct Tree<T: Item> {
    index: SortedIndex<T>,
    len: usize,
}

impl<H: Copy + Ord> Deadlines<H> {
    fn of_sorted(all: Vec<Deadline<H>>) -> Self {
        if all.len() <= FEW_MAX {
            return Deadlines(Repr::Few(all.into()));
        }
        let mut tree = Tree { index: SortedIndex::new(), len: all.len() };
        all.into_iter().for_each(|deadline| tree.index.push_back(deadline));
        Deadlines(Repr::Many(Box::new(tree)))
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Few(all) => all.len(),
            Repr::Many(tree) => tree.len,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Repr::Few(all) if all.is_empty() => 0,
            Repr::Few(all) => usable_size(size_of_val(&**all)),
            Repr::Many(tree) => size_of_val(&**tree) + tree.index.heap_bytes(),
        }
    }

    /// Returns the deadline that has `rank` others before it.
    #[inline]
    pub fn get(&self, rank: usize) -> Option<Deadline<H>> {
        match &self.0 {
            Repr::Few(all) => all.get(rank).copied(),
            Repr::Many(tree) => tree.index.iter(rank..tree.len).next(),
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

    fn count(&self, at_ms: i64, has: impl Fn(Deadline<H>) -> bool) -> usize {
        match &self.0 {
            Repr::Few(all) => all.partition_point(|&other| has(other)),
            Repr::Many(tree) => tree.index.rank(Cut { score: at_ms as f64, has }),
        }
    }

    /// Changes the time of an entry. `None` stands for an entry that does not expire.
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
            Repr::Few(all) => {
                let (before, after) = all.split_at(all.partition_point(|&other| other <= new));
                *self = Self::of_sorted([before, &[new], after].concat());
            }
            Repr::Many(tree) => {
                tree.index.insert(new, Cut { score: new.score(), has: |other| other <= new });
                tree.len += 1;
            }
        }
    }

    fn remove(&mut self, old: Deadline<H>) {
        match &mut self.0 {
            Repr::Few(all) => {
                let at = all.binary_search(&old).expect("the deadline was inserted");
                *all = [&all[..at], &all[at + 1..]].concat().into();
            }
            Repr::Many(tree) => {
                let removed = tree.index.remove(Cut { score: old.score(), has: |it| it <= old });
                assert!(removed == Some(old), "the deadline was inserted");
                tree.len -= 1;
                if tree.len <= FEW_MAX / 2 {
                    *self = Self::of_sorted(self.to_vec());
                }
            }
        }
    }

    fn to_vec(&self) -> Vec<Deadline<H>> {
        match &self.0 {
            Repr::Few(all) => all.to_vec(),
            Repr::Many(tree) => tree.index.iter(0..tree.len).collect(),
        }
    }
}

impl<H: Copy + Ord> Default for Deadlines<H> {
    fn default() -> Self {
        Self::of_sorted(Vec::new())
    }
}

impl<H: Copy + Ord> Clone for Deadlines<H> {
    fn clone(&self) -> Self {
        Self::of_sorted(self.to_vec())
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
