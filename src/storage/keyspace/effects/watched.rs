//! WATCH: tracks the keys that each client watches, and which clients' transactions must fail.
//!
//! The keyspace reports every changed key here, which costs a single comparison if nothing is
//! watched. Before EXEC, it also checks whether a watched key has expired.

use std::collections::BTreeMap;

/// Identifies a client that watches keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId(pub u64);

/// The state of a key at the time of WATCH.
#[derive(Clone, Copy, Debug)]
struct Watch {
    /// Whether the key had already expired. If so, its removal does not count as a change.
    expired: bool,
}

/// The state of a key before and after its database was emptied or swapped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replacement {
    pub(crate) existed: bool,
    pub(crate) exists: bool,
    /// Whether the new key has expired.
    pub(crate) expired: bool,
}

/// The clients that watch a key.
type Watches = BTreeMap<WatcherId, Watch>;

/// The WATCH state of one client.
#[derive(Debug, Default)]
struct Watcher {
    /// The watched keys with their databases. Empty once the watcher is dirty.
    keys: Vec<(usize, Box<[u8]>)>,
    /// Whether a watched key has changed, so that EXEC must fail.
    dirty: bool,
}

/// All watched keys and their watchers.
///
/// Invariant: `watches[db][key]` has an entry for a client exactly if `watchers[client].keys`
/// contains `(db, key)`. No inner map is empty.
#[derive(Debug)]
pub struct Watched {
    /// For each database, the clients that watch each key.
    watches: Vec<BTreeMap<Box<[u8]>, Watches>>,
    watchers: BTreeMap<WatcherId, Watcher>,
    /// The number of dirty watchers.
    dirty: usize,
}

impl Watched {
    pub(crate) fn new(databases: usize) -> Self {
        Watched { watches: vec![BTreeMap::new(); databases], watchers: BTreeMap::new(), dirty: 0 }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Makes a client watch a key. Does nothing if the client's transaction must fail anyway.
    pub(crate) fn watch(&mut self, client: WatcherId, db: usize, key: &[u8], expired: bool) {
        let watcher = self.watchers.entry(client).or_default();
        if watcher.dirty {
            return;
        }

        let watches = self.watches[db].entry(key.into()).or_default();
        if watches.contains_key(&client) {
            return;
        }
        watches.insert(client, Watch { expired });
        watcher.keys.push((db, key.into()));
    }

    /// Ends all watches of a client (UNWATCH, EXEC, DISCARD, close). Its next transaction can
    /// succeed again.
    #[inline]
    pub fn unwatch_all(&mut self, client: WatcherId) {
        if !self.is_empty() {
            self.remove_watcher(client);
        }
    }

    fn remove_watcher(&mut self, client: WatcherId) {
        if let Some(watcher) = self.watchers.remove(&client) {
            self.dirty -= usize::from(watcher.dirty);
            self.remove_watches(client, &watcher.keys);
        }
    }

    fn remove_watches(&mut self, client: WatcherId, keys: &[(usize, Box<[u8]>)]) {
        for (db, key) in keys {
            if let Some(watches) = self.watches[*db].get_mut(key) {
                watches.remove(&client);
                if watches.is_empty() {
                    self.watches[*db].remove(key);
                }
            }
        }
    }

    /// Whether the client's transaction must fail because of a change since WATCH. Does not check
    /// whether keys have expired.
    #[inline]
    pub fn is_dirty(&self, client: WatcherId) -> bool {
        self.watchers.get(&client).is_some_and(|watcher| watcher.dirty)
    }

    /// Iterates over the watched keys of a client that had not expired at the time of WATCH.
    pub(crate) fn fresh_keys(&self, client: WatcherId) -> impl Iterator<Item = (usize, &[u8])> {
        let keys = self.watchers.get(&client).map_or(&[][..], |watcher| &watcher.keys[..]);
        keys.iter().map(|(db, key)| (*db, &**key)).filter(move |(db, key)| {
            let watches = self.watches[*db].get(*key);
            watches.and_then(|watches| watches.get(&client)).is_some_and(|watch| !watch.expired)
        })
    }

    /// Returns the number of keys that a client watches.
    pub fn count(&self, client: WatcherId) -> usize {
        self.watchers.get(&client).map_or(0, |watcher| watcher.keys.len())
    }

    /// Notes that a key has changed. `exists` means that the key still exists (Redis:
    /// touchWatchedKey).
    #[inline]
    pub(crate) fn touch(&mut self, db: usize, key: &[u8], exists: bool) {
        if !self.watchers.is_empty() {
            self.touch_watches(db, key, exists);
        }
    }

    fn touch_watches(&mut self, db: usize, key: &[u8], exists: bool) {
        let Some(watches) = self.watches[db].get_mut(key) else { return };
        let mut dirty = Vec::new();
        for (client, watch) in watches {
            if !watch.expired {
                dirty.push(*client);
            } else if !exists {
                // The key had already expired when the client called WATCH. So its removal is not a
                // change, but creating the key again is one.
                watch.expired = false;
            }
        }
        self.break_transactions(&dirty);
    }

    /// Handles a database being emptied or swapped (Redis: touchAllWatchedKeysInDb). `state_of`
    /// returns the old and the new state of a key.
    pub(crate) fn touch_all(&mut self, db: usize, mut state_of: impl FnMut(&[u8]) -> Replacement) {
        let mut dirty = Vec::new();
        for (key, watches) in &mut self.watches[db] {
            let key = state_of(key);
            if !key.existed && !key.exists {
                continue;
            }
            for (client, watch) in watches {
                // Replacing one logically missing key (absent or expired) by another is not a
                // change.
                match (watch.expired, key.exists) {
                    (true, false) => watch.expired = false,
                    (true, true) if key.expired => {}
                    (false, true) if !key.existed && key.expired => watch.expired = true,
                    _ => dirty.push(*client),
                }
            }
        }
        self.break_transactions(&dirty);
    }

    /// Returns the number of clients that still watch keys, and the number of watched keys.
    pub fn totals(&self) -> (usize, usize) {
        (self.watchers.len() - self.dirty, self.watches.iter().map(BTreeMap::len).sum())
    }

    /// Makes the transactions of these clients fail. Their watches are no longer needed.
    fn break_transactions(&mut self, clients: &[WatcherId]) {
        for client in clients {
            let Some(watcher) = self.watchers.get_mut(client) else { continue };
            self.dirty += usize::from(!watcher.dirty);
            watcher.dirty = true;
            let keys = std::mem::take(&mut watcher.keys);
            self.remove_watches(*client, &keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: WatcherId = WatcherId(1);
    const B: WatcherId = WatcherId(2);

    #[test]
    fn a_change_breaks_the_transactions_of_all_watchers() {
        let mut watched = Watched::new(2);
        assert!(watched.is_empty());
        watched.watch(A, 0, b"k", false);
        watched.watch(A, 0, b"k", false);
        watched.watch(B, 1, b"k", false);
        assert_eq!((watched.count(A), watched.fresh_keys(A).count()), (1, 1));
        watched.touch(0, b"other", true);
        assert!(!watched.is_dirty(A));
        watched.touch(0, b"k", true);
        assert!(watched.is_dirty(A) && !watched.is_dirty(B));
        assert!(watched.watches[0].is_empty() && watched.count(A) == 0);
        watched.watch(A, 0, b"z", false);
        assert_eq!(watched.count(A), 0);
        assert_eq!(watched.totals(), (1, 1));
        watched.unwatch_all(A);
        assert_eq!(watched.totals(), (1, 1));
        watched.unwatch_all(B);
        assert!(watched.is_empty() && watched.watches.iter().all(BTreeMap::is_empty));
    }

    #[test]
    fn an_expired_key_may_be_removed_once() {
        let mut watched = Watched::new(1);
        watched.watch(A, 0, b"k", true);
        assert_eq!(watched.fresh_keys(A).count(), 0);
        watched.touch(0, b"k", false);
        assert!(!watched.is_dirty(A));
        watched.touch(0, b"k", true);
        assert!(watched.is_dirty(A));
    }

    #[test]
    fn replaced_databases() {
        // Each case: expired at WATCH, existed before, exists after, expired after, transaction
        // fails.
        let cases = [
            (false, false, false, false, false),
            (false, true, false, false, true),
            (false, false, true, false, true),
            (false, false, true, true, false),
            (true, true, false, false, false),
            (true, true, true, true, false),
            (true, true, true, false, true),
        ];
        for (watched_expired, existed, exists, expired, dirty) in cases {
            let mut watched = Watched::new(1);
            watched.watch(A, 0, b"k", watched_expired);
            watched.touch_all(0, |_| Replacement { existed, exists, expired });
            assert_eq!(watched.is_dirty(A), dirty, "{existed} {exists} {expired}");
        }
    }
}
