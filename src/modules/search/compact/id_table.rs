//! A hash set of IDs whose keys are stored elsewhere.
//!
//! The keyspace's `Table` holds a pointer for each entry, which is more than many entries of an
//! index take altogether. This set needs five bytes per slot. It is divided into small hash tables
//! by linear hashing (Litwin, 1980), so that growing never rehashes more than one of them.

use std::sync::Arc;

use hashbrown::HashTable;

/// The average number of IDs per shard at which another shard is added.
const SHARD_IDS: usize = 1024;
/// A `HashTable` uses the lowest and the highest bits of a hash, so the shard comes from between.
const SHARD_BITS_START: u32 = 24;
/// The memory of a shard besides its slots, and of one slot with its control byte.
const SHARD_BYTES: usize = 72;
const SLOT_BYTES: usize = 5;

/// Methods that may move entries take `hash_of`, which must return the hash of any ID in the set.
#[derive(Clone, Default)]
pub struct IdTable {
    shards: Vec<Arc<HashTable<u32>>>,
    len: usize,
    /// The total number of slots in all shards.
    slots: usize,
}

impl IdTable {
    /// Creates a set that takes about `len` IDs without moving them.
    pub fn with_capacity(len: usize) -> IdTable {
        let count = len.div_ceil(SHARD_IDS);
        let mut table = IdTable::default();
        let range = count.next_power_of_two();
        for number in 0..count {
            // A shard that has not been split in this round gets twice as many IDs as the others.
            let is_split = number >= range / 2 || number + range / 2 < count;
            let share = if is_split { len / range } else { 2 * len / range };
            table.push_shard(HashTable::with_capacity(share + share / 16));
        }
        table
    }

    #[inline]
    fn shard_of(&self, hash: u64) -> usize {
        let range = self.shards.len().next_power_of_two();
        let number = (hash >> SHARD_BITS_START) as usize & (range - 1);
        if number < self.shards.len() { number } else { number - range / 2 }
    }

    #[inline]
    pub fn find(&self, hash: u64, is_wanted: impl Fn(u32) -> bool) -> Option<u32> {
        self.shards.get(self.shard_of(hash))?.find(hash, |&id| is_wanted(id)).copied()
    }

    /// Adds an ID that is not in the set.
    pub fn insert(&mut self, hash: u64, id: u32, hash_of: &dyn Fn(u32) -> u64) {
        if self.len >= self.shards.len() * SHARD_IDS {
            self.split_next_shard(hash_of);
        }

        self.edit_shard(self.shard_of(hash), |shard| {
            shard.insert_unique(hash, id, |&other| hash_of(other));
        });
        self.len += 1;
    }

    /// Removes an ID that is in the set.
    pub fn remove(&mut self, hash: u64, id: u32, hash_of: &dyn Fn(u32) -> u64) {
        self.edit_shard(self.shard_of(hash), |shard| {
            let entry = shard.find_entry(hash, |&other| other == id);
            entry.expect("the ID is in the set").remove();
            if shard.len() < shard.num_buckets() / 8 {
                shard.shrink_to_fit(|&other| hash_of(other));
            }
        });

        self.len -= 1;
        if self.len == 0 {
            *self = IdTable::default();
        }
    }

    /// Adds a shard, which takes over half of the hashes of an existing one.
    fn split_next_shard(&mut self, hash_of: &dyn Fn(u32) -> u64) {
        let added = self.shards.len();
        self.push_shard(HashTable::new());
        if added == 0 {
            return;
        }

        let source = added - self.shards.len().next_power_of_two() / 2;
        let old = self.edit_shard(source, std::mem::take);
        for number in [source, added] {
            self.edit_shard(number, |shard| *shard = HashTable::with_capacity(old.len() / 2));
        }
        for id in old {
            let hash = hash_of(id);
            self.edit_shard(self.shard_of(hash), |shard| {
                shard.insert_unique(hash, id, |&other| hash_of(other));
            });
        }
    }

    fn push_shard(&mut self, shard: HashTable<u32>) {
        self.slots += shard.num_buckets();
        self.shards.push(Arc::new(shard));
    }

    fn edit_shard<R>(&mut self, number: usize, change: impl FnOnce(&mut HashTable<u32>) -> R) -> R {
        let shard = Arc::make_mut(&mut self.shards[number]);
        self.slots -= shard.num_buckets();
        let result = change(shard);
        self.slots += shard.num_buckets();
        result
    }

    pub fn heap_bytes(&self) -> usize {
        self.shards.len() * SHARD_BYTES + self.slots * SLOT_BYTES
    }
}
