//! WATCH: the watched keys of each client, and the clients whose transaction must fail. The
//! keyspace reports every changed key. If no client watches keys, a report costs one comparison.
//! Before EXEC, the keyspace checks for expired keys, too.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId(pub u64);

/// The state of a key at the time of WATCH.
#[derive(Clone, Copy, Debug)]
struct Mark {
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
type Marks = BTreeMap<WatcherId, Mark>;

#[derive(Debug, Default)]
struct Watcher {
    keys: Vec<(usize, Box<[u8]>)>,
    dirty: bool,
}

/// All watched keys and their watchers.
///
/// Invariant: `marks[db][key]` has an entry for a client exactly if `watchers[client].keys`
/// contains `(db, key)`. No inner map is empty.
#[derive(Debug)]
pub(crate) struct Watched {
    marks: Vec<BTreeMap<Box<[u8]>, Marks>>,
    watchers: BTreeMap<WatcherId, Watcher>,
    /// The number of dirty watchers.
    dirty: usize,
}

impl Watched {
    pub(crate) fn new(databases: usize) -> Self {
        Watched { marks: vec![BTreeMap::new(); databases], watchers: BTreeMap::new(), dirty: 0 }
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
        let marks = self.marks[db].entry(key.into()).or_default();
        if marks.contains_key(&client) {
            return;
        }
        marks.insert(client, Mark { expired });
        watcher.keys.push((db, key.into()));
    }

    /// Ends all watches of a client. Its next transaction can succeed again.
    pub(crate) fn unwatch_all(&mut self, client: WatcherId) {
        if let Some(watcher) = self.watchers.remove(&client) {
            self.dirty -= usize::from(watcher.dirty);
            self.forget_marks(client, &watcher.keys);
        }
    }

    fn forget_marks(&mut self, client: WatcherId, keys: &[(usize, Box<[u8]>)]) {
        for (db, key) in keys {
            if let Some(marks) = self.marks[*db].get_mut(key) {
                marks.remove(&client);
                if marks.is_empty() {
                    self.marks[*db].remove(key);
                }
            }
        }
    }

    /// Whether the client's transaction must fail because of a change since WATCH.
    pub(crate) fn is_dirty(&self, client: WatcherId) -> bool {
        self.watchers.get(&client).is_some_and(|watcher| watcher.dirty)
    }

    /// Iterates over the watched keys of a client that had not expired at the time of WATCH.
    pub(crate) fn fresh_keys(&self, client: WatcherId) -> impl Iterator<Item = (usize, &[u8])> {
        let keys = self.watchers.get(&client).map_or(&[][..], |watcher| &watcher.keys[..]);
        keys.iter().map(|(db, key)| (*db, &**key)).filter(move |(db, key)| {
            let marks = self.marks[*db].get(*key);
            marks.and_then(|marks| marks.get(&client)).is_some_and(|mark| !mark.expired)
        })
    }

    pub(crate) fn count(&self, client: WatcherId) -> usize {
        self.watchers.get(&client).map_or(0, |watcher| watcher.keys.len())
    }

    /// Notes that a key has changed. `exists` means that the key still exists (Redis:
    /// touchWatchedKey).
    #[inline]
    pub(crate) fn touch(&mut self, db: usize, key: &[u8], exists: bool) {
        if !self.watchers.is_empty() {
            self.touch_marks(db, key, exists);
        }
    }

    fn touch_marks(&mut self, db: usize, key: &[u8], exists: bool) {
        let Some(marks) = self.marks[db].get_mut(key) else { return };
        let mut dirty = Vec::new();
        for (client, mark) in marks {
            if !mark.expired {
                dirty.push(*client);
            } else if !exists {
                // The key had already expired when the client called WATCH. So its removal is not a
                // change, but creating the key again is one.
                mark.expired = false;
            }
        }
        self.break_transactions(&dirty);
    }

    /// Notes that a database is emptied or swapped (Redis: touchAllWatchedKeysInDb). `look` returns
    /// the old and the new state of a key.
    pub(crate) fn touch_all(&mut self, db: usize, mut look: impl FnMut(&[u8]) -> Replacement) {
        let mut dirty = Vec::new();
        for (key, marks) in &mut self.marks[db] {
            let key = look(key);
            if !key.existed && !key.exists {
                continue;
            }
            for (client, mark) in marks {
                match (mark.expired, key.exists) {
                    (true, false) => mark.expired = false,
                    (true, true) if key.expired => {}
                    (false, true) if !key.existed && key.expired => mark.expired = true,
                    _ => dirty.push(*client),
                }
            }
        }
        self.break_transactions(&dirty);
    }

    pub(crate) fn totals(&self) -> (usize, usize) {
        (self.watchers.len() - self.dirty, self.marks.iter().map(BTreeMap::len).sum())
    }

    /// Makes the transactions of these clients fail. Their watches are no longer needed.
    fn break_transactions(&mut self, clients: &[WatcherId]) {
        for client in clients {
            let Some(watcher) = self.watchers.get_mut(client) else { continue };
            self.dirty += usize::from(!watcher.dirty);
            watcher.dirty = true;
            let keys = std::mem::take(&mut watcher.keys);
            self.forget_marks(*client, &keys);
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
        assert!(watched.marks[0].is_empty() && watched.count(A) == 0);
        watched.watch(A, 0, b"z", false);
        assert_eq!(watched.count(A), 0);
        assert_eq!(watched.totals(), (1, 1));
        watched.unwatch_all(A);
        assert_eq!(watched.totals(), (1, 1));
        watched.unwatch_all(B);
        assert!(watched.is_empty() && watched.marks.iter().all(BTreeMap::is_empty));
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
