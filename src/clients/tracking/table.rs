//! The table of keys that clients have read (Redis: `TrackingTable`). Keys with the same name in
//! different databases share an entry. Disconnected clients stay in the table until the key changes
//! or has too many clients.
//!
//! It is a linear hash table: it grows and shrinks by one bucket at a time. A bucket (`bucket`)
//! packs several keys into one allocation to keep the overhead per key low. Long keys and keys with
//! many clients go to a second, overflow table with one allocation per key.

use std::collections::BTreeSet;

use base::alloc::fitted_capacity;
use base::hash::hash;
use base::rng::Rng;
use storage::data::hashtable::{Entry, Lookup, Table};

use super::bucket::{Added, Bucket, KEY_BYTES_MAX};
use crate::ClientId;

/// If the mean size of the buckets exceeds this number of bytes, the table grows by one bucket.
const BUCKET_BYTES: usize = 384;
/// If the mean size of the buckets is below this number of bytes, the table shrinks by one bucket.
const BUCKET_BYTES_MIN: usize = BUCKET_BYTES / 2;
/// How many random buckets are tried. If all of them are empty, the first bucket with a key is
/// used.
const RANDOM_TRIES: usize = 8;

/// A key that does not fit into a bucket, with its clients.
struct OverflowKey {
    key: Box<[u8]>,
    clients: BTreeSet<ClientId>,
    /// Disconnected clients are removed when `clients` reaches this length.
    purge_at: usize,
}

/// The smallest value of `OverflowKey::purge_at`.
const PURGE_AT_MIN: usize = 128;

struct OverflowEntry(Box<OverflowKey>);

impl Entry for OverflowEntry {
    fn key(&self) -> &[u8] {
        &self.0.key
    }
}

/// Maps each tracked key to the clients that have read it.
///
/// Invariant: every key is either in its bucket or in `overflow`, and has at least one client.
#[derive(Default)]
pub struct TrackingTable {
    buckets: Vec<Option<Bucket>>,
    /// Total length of all entries in buckets.
    bytes: usize,
    /// Number of keys in buckets.
    packed: usize,
    overflow: Table<OverflowEntry>,
    /// Total length of the keys that are too long for a bucket.
    long_key_bytes: usize,
    /// Total number of clients of all keys.
    items: usize,
}

/// Returns the bucket for a hash. Some bits of the hash are the bucket number. If this bucket does
/// not exist yet, one bit less is used.
///
/// The lowest bits decide the order of SCAN, so they are not used. Otherwise a client that reads
/// the keys of a scan would fill only a few buckets.
fn bucket_of(hash: u64, buckets: usize) -> usize {
    let mask = buckets.next_power_of_two() - 1;
    let index = (hash >> 28) as usize & mask;
    if index < buckets { index } else { index & (mask >> 1) }
}

/// Returns the bucket that was split to create the last bucket. `buckets` is the number of buckets.
fn parent_of_last(buckets: usize) -> usize {
    let last = buckets - 1;
    // The two indexes differ only in the highest bit of `last`.
    last ^ (1 << last.ilog2())
}

/// Returns the byte of the hash that a bucket stores with a key, to rule out most mismatches.
fn tag_of(hash: u64) -> u8 {
    (hash >> 56) as u8
}

impl TrackingTable {
    /// Number of keys.
    pub fn len(&self) -> usize {
        self.packed + self.overflow.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Total number of clients of all keys, including disconnected clients.
    pub fn items(&self) -> usize {
        self.items
    }

    /// Total length of the keys that are too long for a bucket.
    pub fn long_key_bytes(&self) -> usize {
        self.long_key_bytes
    }

    /// Adds a client to a key. `is_connected` returns whether a client still exists.
    pub fn remember(
        &mut self,
        key: &[u8],
        client: ClientId,
        is_connected: impl Fn(ClientId) -> bool,
    ) {
        let hash = hash(key);
        if key.len() > KEY_BYTES_MAX {
            if !self.overflow.contains(hash, key) {
                self.long_key_bytes += key.len();
            }
            self.add_to_overflow(hash, key, client, is_connected);
            return;
        }

        if self.buckets.is_empty() {
            self.buckets.push(None);
        }
        let index = bucket_of(hash, self.buckets.len());
        let bucket = &mut self.buckets[index];
        let found = bucket
            .as_mut()
            .and_then(|bucket| bucket.find(tag_of(hash), key).map(|at| (bucket, at)));
        match found.map(|(bucket, at)| (at, bucket.add_client(at, client))) {
            Some((_, Added::Already)) => {}
            Some((_, Added::New(bytes))) => {
                self.bytes += bytes;
                self.items += 1;
            }
            Some((at, Added::Full)) => {
                self.move_to_overflow(hash, index, at);
                self.add_to_overflow(hash, key, client, is_connected);
            }
            None if self.overflow.contains(hash, key) => {
                self.add_to_overflow(hash, key, client, is_connected);
            }
            None => {
                self.bytes += Bucket::insert(bucket, tag_of(hash), key, client);
                self.packed += 1;
                self.items += 1;
                self.grow();
            }
        }
    }

    /// Removes a key and appends its clients to `clients`.
    pub fn take(&mut self, key: &[u8], clients: &mut Vec<ClientId>) {
        if self.is_empty() {
            return;
        }

        let hash = hash(key);
        if let Some((index, at)) = self.find(hash, key) {
            let known = clients.len();
            if let Some(bucket) = &self.buckets[index] {
                clients.extend(bucket.entry(at).clients());
            }
            self.items -= clients.len() - known;
            self.remove(index, at);
        } else if let Some(OverflowEntry(large)) = self.overflow.remove(hash, key) {
            if key.len() > KEY_BYTES_MAX {
                self.long_key_bytes -= key.len();
            }
            self.items -= large.clients.len();
            clients.extend(large.clients);
        }
    }

    /// Returns a random key, or `None` if the table is empty.
    pub fn random_key(&self, rng: &mut Rng) -> Option<Vec<u8>> {
        let nth = rng.below(self.len() as u64) as usize;
        if nth >= self.packed {
            return self.overflow.random(rng).map(|entry| entry.key().to_vec());
        }

        let count = self.buckets.len();
        let mut draw = || self.buckets[rng.below(count as u64) as usize].as_ref();
        let drawn = (0..RANDOM_TRIES).find_map(|_| draw());
        let bucket = drawn.or_else(|| self.buckets.iter().flatten().next())?;
        let nth = rng.below(bucket.entries().count() as u64) as usize;
        bucket.entries().nth(nth).map(|entry| entry.key().to_vec())
    }

    /// Frees a part of an unused table: at most `buckets` buckets, and about as many keys of the
    /// second table. Returns whether anything is left.
    pub fn free_step(&mut self, buckets: usize) -> bool {
        let left = self.buckets.len().saturating_sub(buckets);
        self.buckets.truncate(left);
        if left == 0 {
            self.buckets = Vec::new();
        }
        let has_overflow_left = self.overflow.drain_step(buckets, drop);
        left > 0 || has_overflow_left
    }

    /// Returns the index of the key's bucket, and the offset of its entry in that bucket.
    fn find(&self, hash: u64, key: &[u8]) -> Option<(usize, usize)> {
        if self.packed == 0 {
            return None;
        }
        let index = bucket_of(hash, self.buckets.len());
        let at = self.buckets[index].as_ref()?.find(tag_of(hash), key)?;
        Some((index, at))
    }

    fn remove(&mut self, index: usize, at: usize) {
        self.bytes -= Bucket::remove(&mut self.buckets[index], at);
        self.packed -= 1;
        self.shrink();
    }

    /// Moves a key to the second table, because its bucket has no room for more clients.
    fn move_to_overflow(&mut self, hash: u64, index: usize, at: usize) {
        let Some(bucket) = &self.buckets[index] else { return };
        let entry = bucket.entry(at);
        let large = OverflowKey {
            key: entry.key().into(),
            clients: entry.clients().collect(),
            purge_at: PURGE_AT_MIN,
        };
        self.remove(index, at);
        self.overflow.insert(hash, OverflowEntry(Box::new(large)));
    }

    /// Adds a client to a key in the overflow table, creating the key if necessary.
    fn add_to_overflow(
        &mut self,
        hash: u64,
        key: &[u8],
        client: ClientId,
        is_connected: impl Fn(ClientId) -> bool,
    ) {
        match self.overflow.lookup(hash, key) {
            Lookup::Found(found) => {
                let OverflowEntry(large) = found.into_mut();
                let known = large.clients.len();
                large.clients.insert(client);
                // Doubling the threshold keeps the amortized cost of the purges constant.
                if large.clients.len() >= large.purge_at {
                    large.clients.retain(|&id| id == client || is_connected(id));
                    large.purge_at = PURGE_AT_MIN.max(2 * large.clients.len());
                }
                self.items += large.clients.len();
                self.items -= known;
            }
            Lookup::Vacant(vacant) => {
                let clients = BTreeSet::from([client]);
                let large = OverflowKey { key: key.into(), clients, purge_at: PURGE_AT_MIN };
                vacant.insert(OverflowEntry(Box::new(large)));
                self.items += 1;
            }
        }
    }

    /// Splits a bucket if the mean size of the buckets is too large.
    fn grow(&mut self) {
        if self.bytes <= self.buckets.len() * BUCKET_BYTES {
            return;
        }

        self.buckets.push(None);
        let count = self.buckets.len();
        let last = count - 1;
        let parent = parent_of_last(count);
        let Some(bucket) = self.buckets[parent].take() else { return };

        let mut halves = [Vec::with_capacity(bucket.len()), Vec::with_capacity(bucket.len())];
        for entry in bucket.entries() {
            let moves = bucket_of(hash(entry.key()), count) == last;
            halves[usize::from(moves)].extend_from_slice(entry.bytes());
        }
        let [stay, moved] = halves;
        self.buckets[parent] = Bucket::of_entries(&stay);
        self.buckets[last] = Bucket::of_entries(&moved);
    }

    /// Merges the last bucket into another one if the mean size of the buckets is too small.
    fn shrink(&mut self) {
        let count = self.buckets.len();
        if count < 2 || self.bytes >= count * BUCKET_BYTES_MIN {
            return;
        }

        let parent = parent_of_last(count);
        if let Some(last) = self.buckets.pop().flatten() {
            Bucket::append(&mut self.buckets[parent], last.encoded());
        }
        self.buckets.shrink_to(fitted_capacity(self.buckets.len(), self.buckets.capacity()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use base::rng::Rng;
    use proptest::prelude::*;

    use super::*;

    fn everybody(_: ClientId) -> bool {
        true
    }

    fn taken(table: &mut TrackingTable, key: &[u8]) -> Vec<u64> {
        let mut clients = Vec::new();
        table.take(key, &mut clients);
        let mut ids: Vec<u64> = clients.iter().map(|id| id.0).collect();
        ids.sort_unstable();
        ids
    }

    #[test]
    fn keys_and_their_clients() {
        let mut table = TrackingTable::default();
        let ids = [1, 127, 128, 16_383, 16_384, u64::MAX];
        for id in ids.into_iter().chain(ids) {
            table.remember(b"k", ClientId(id), everybody);
            table.remember(b"", ClientId(id), everybody);
        }
        assert_eq!((table.len(), table.items()), (2, 2 * ids.len()));
        assert_eq!(taken(&mut table, b"k"), ids);
        assert_eq!(taken(&mut table, b"k"), [0; 0]);
        assert_eq!(taken(&mut table, b""), ids);
        assert!(table.is_empty() && table.items() == 0);
        assert_eq!(table.random_key(&mut Rng::seeded(1)), None);
    }

    #[test]
    fn long_keys_and_keys_with_many_clients_are_stored() {
        let mut table = TrackingTable::default();
        let long = vec![b'x'; 1000];
        table.remember(&long, ClientId(7), everybody);
        for id in 0..10_000 {
            table.remember(b"hot", ClientId(id), everybody);
            table.remember(b"hot", ClientId(id / 2), everybody);
        }
        assert_eq!((table.len(), table.items(), table.overflow.len()), (2, 10_001, 2));
        assert_eq!(taken(&mut table, b"hot"), (0..10_000).collect::<Vec<u64>>());
        assert_eq!(taken(&mut table, &long), [7]);
        assert_eq!((table.len(), table.items()), (0, 0));
    }

    #[test]
    fn disconnected_clients_are_removed() {
        let mut table = TrackingTable::default();
        for id in 0..100_000 {
            table.remember(b"hot", ClientId(id), |ClientId(other)| other == 5 || other == id);
        }
        assert!(table.items() <= 2 * PURGE_AT_MIN, "{}", table.items());
        let left = taken(&mut table, b"hot");
        assert!(left.contains(&5) && left.contains(&99_999));
        assert_eq!(table.items(), 0);
    }

    #[test]
    fn the_table_grows_and_shrinks() {
        let mut table = TrackingTable::default();
        let key = |n: usize| format!("key:{n:012}").into_bytes();
        for n in 0..20_000 {
            table.remember(&key(n), ClientId(1000), everybody);
        }
        let bytes: usize = table.buckets.iter().flatten().map(|b| b.len()).sum();
        assert_eq!(bytes, table.bytes);
        // The header, the key and the id.
        assert_eq!(bytes, 20_000 * (3 + 16 + 2));
        assert!(bytes / table.buckets.len() > BUCKET_BYTES * 9 / 10);
        assert!(table.buckets.iter().flatten().all(|b| b.len() < 4 * BUCKET_BYTES));
        let mut rng = Rng::seeded(3);
        while let Some(random) = table.random_key(&mut rng) {
            assert_eq!(taken(&mut table, &random), [1000]);
        }
        assert_eq!((table.items(), table.bytes, table.buckets.len()), (0, 0, 1));
    }

    #[test]
    fn the_table_is_freed_in_steps() {
        let mut table = TrackingTable::default();
        for n in 0..5000u32 {
            table.remember(&n.to_le_bytes(), ClientId(1), everybody);
            table.remember(&[n as u8; 300], ClientId(1), everybody);
        }
        let steps = std::iter::repeat_with(|| table.free_step(10)).take_while(|left| *left);
        assert!(steps.count() > 10);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Remember(u16, u64),
        Take(u16),
        TakeRandom,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            6 => (0..400u16, 0..300u64).prop_map(|(key, id)| Step::Remember(key, id * id * id)),
            1 => (0..3u16, 0..300u64).prop_map(|(key, id)| Step::Remember(key, id)),
            2 => (0..400u16).prop_map(Step::Take),
            1 => Just(Step::TakeRandom),
        ];
        prop::collection::vec(step, 0..3000)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn behaves_like_a_map_of_sets(steps in steps(), seed: u64) {
            let mut table = TrackingTable::default();
            let mut model: BTreeMap<Vec<u8>, BTreeSet<u64>> = BTreeMap::new();
            let mut rng = Rng::seeded(seed);
            let name = |key: u16| vec![key as u8; usize::from(key) * 2 / 3];
            for step in steps {
                let key = match step {
                    Step::Remember(key, id) => {
                        table.remember(&name(key), ClientId(id), everybody);
                        model.entry(name(key)).or_default().insert(id);
                        continue;
                    }
                    Step::Take(key) => name(key),
                    Step::TakeRandom => match table.random_key(&mut rng) {
                        Some(key) => key,
                        None => continue,
                    },
                };
                let expected = model.remove(&key).unwrap_or_default();
                prop_assert_eq!(taken(&mut table, &key), Vec::from_iter(expected));
                prop_assert_eq!(table.len(), model.len());
                prop_assert_eq!(table.items(), model.values().map(BTreeSet::len).sum::<usize>());
            }
        }
    }
}
