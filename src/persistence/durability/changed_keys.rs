//! Tracks, by hash, the keys whose last change is not committed yet.
//!
//! A write only appends to a list, and the next read indexes the new entries. This way, a node
//! whose clients only write never pays for the index.
//!
//! Changes are committed per *turn* (event-loop iteration), so a read of a key only needs to know
//! the turn of its last change. A hash collision is harmless: it can only make a read wait longer.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use base::alloc::fitted_capacity;
use nohash_hasher::IntMap;

/// The capacity, in keys, below which the list and the index are not shrunk.
const KEPT_KEYS: usize = 4096;

/// Maps keys to the turn in which they last changed.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// The changes, oldest first.
    list: VecDeque<Change>,
    /// The number of changes at the front of `list` that `index` contains.
    indexed: usize,
    /// Maps the hash of a key to the turn of its last change.
    index: IntMap<u64, u64>,
}

#[derive(Debug)]
struct Change {
    hash: u64,
    turn: u64,
}

impl ChangedKeys {
    /// Notes a change. `turn` must not be less than in earlier calls.
    #[inline]
    pub fn add(&mut self, hash: u64, turn: u64) {
        self.list.push_back(Change { hash, turn });
    }

    /// Returns the turn of the key's last change, unless that turn has been forgotten.
    #[inline(never)]
    pub fn turn_of(&mut self, hash: u64) -> Option<u64> {
        for change in self.list.range(self.indexed..) {
            self.index.insert(change.hash, change.turn);
        }
        self.indexed = self.list.len();
        self.index.get(&hash).copied()
    }

    /// The turns of the oldest change and of the newest change.
    pub fn outer_turns(&self) -> impl Iterator<Item = u64> {
        self.list.front().into_iter().chain(self.list.back()).map(|change| change.turn)
    }

    /// Forgets the changes of all turns up to `turn`.
    pub fn forget_up_to(&mut self, turn: u64) {
        let count = self.list.partition_point(|change| change.turn <= turn);
        for change in self.list.range(..count.min(self.indexed)) {
            // Keep the entry if the key has changed again in a later turn.
            if let Entry::Occupied(last) = self.index.entry(change.hash)
                && *last.get() <= turn
            {
                last.remove();
            }
        }

        self.list.drain(..count);
        self.indexed = self.indexed.saturating_sub(count);

        let kept = fitted_capacity(self.list.len(), self.list.capacity()).max(KEPT_KEYS);
        if kept < self.list.capacity() {
            self.list.shrink_to(kept);
            self.index.shrink_to(kept);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_turns_are_those_of_a_map(steps in prop::collection::vec((0..4, 0..6u64), 0..200)) {
            let (mut keys, mut model, mut turn) = (ChangedKeys::default(), BTreeMap::new(), 6);
            for (step, number) in steps {
                match step {
                    0 => turn += 1,
                    1 => {
                        keys.add(number, turn);
                        model.insert(number, turn);
                    }
                    2 => {
                        keys.forget_up_to(turn - number);
                        model.retain(|_, last| *last > turn - number);
                    }
                    _ => prop_assert_eq!(keys.turn_of(number), model.get(&number).copied()),
                }
            }
        }
    }
}
