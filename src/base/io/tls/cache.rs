//! The server-side cache for TLS session resumption, with a configurable size and timeout.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustls::server::StoresServerSessions;

use crate::io::clock;

/// The sessions of one node. Only handshakes use it. It has a mutex, because rustls requires a type
/// that threads can share.
#[derive(Debug)]
pub(super) struct SessionCache {
    size: usize,
    timeout: Duration,
    sessions: Mutex<Sessions>,
}

#[derive(Debug, Default)]
struct Sessions {
    by_key: BTreeMap<Vec<u8>, CachedSession>,
    /// The keys, the oldest first.
    by_age: BTreeMap<u64, Vec<u8>>,
    /// The sequence number of the newest session.
    last: u64,
}

#[derive(Debug)]
struct CachedSession {
    /// The session's key in `by_age`.
    number: u64,
    expires: Instant,
    session: Vec<u8>,
}

impl SessionCache {
    pub(super) fn new(size: u32, seconds: u32) -> Self {
        let size = match size {
            0 => usize::MAX,
            limited => limited as usize,
        };
        let timeout = Duration::from_secs(seconds.into());
        SessionCache { size, timeout, sessions: Mutex::default() }
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a session, after evicting the expired ones and, if the cache is full, the oldest.
    fn put_at(&self, key: Vec<u8>, session: Vec<u8>, now: Instant) {
        let mut sessions = self.sessions();
        sessions.remove(&key);

        let oldest = |sessions: &Sessions| {
            let key = sessions.by_age.first_key_value()?.1;
            Some((key.clone(), sessions.by_key.get(key)?.expires))
        };
        while let Some((old, expires)) = oldest(&sessions)
            && (expires <= now || sessions.by_key.len() >= self.size)
        {
            sessions.remove(&old);
        }

        sessions.last += 1;
        let number = sessions.last;
        sessions.by_age.insert(number, key.clone());
        sessions.by_key.insert(key, CachedSession { number, expires: now + self.timeout, session });
    }

    fn get_at(&self, key: &[u8], now: Instant) -> Option<Vec<u8>> {
        let sessions = self.sessions();
        let entry = sessions.by_key.get(key).filter(|entry| entry.expires > now)?;
        Some(entry.session.clone())
    }
}

impl Sessions {
    fn remove(&mut self, key: &[u8]) -> Option<CachedSession> {
        let entry = self.by_key.remove(key)?;
        self.by_age.remove(&entry.number);
        Some(entry)
    }
}

impl StoresServerSessions for SessionCache {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.put_at(key, value, clock::instant());
        true
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.get_at(key, clock::instant())
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        let session = self.get(key);
        self.sessions().remove(key);
        session
    }

    fn can_cache(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_sessions_are_removed_first() {
        let cache = SessionCache::new(2, 300);
        for key in [b"a", b"b", b"c"] {
            assert!(cache.put(key.to_vec(), b"session".to_vec()));
        }
        let held = |key: &[u8]| cache.get(key).is_some();
        assert_eq!((held(b"a"), held(b"b"), held(b"c")), (false, true, true));
        assert_eq!(cache.take(b"b"), Some(b"session".to_vec()));
        assert!(!held(b"b"));
        cache.put(b"d".to_vec(), Vec::new());
        assert!(held(b"c") && held(b"d"));
    }

    #[test]
    fn sessions_expire() {
        let cache = SessionCache::new(0, 300);
        let now = clock::instant();
        cache.put_at(b"a".to_vec(), Vec::new(), now);
        assert!(cache.get_at(b"a", now + Duration::from_secs(299)).is_some());
        let later = now + Duration::from_secs(300);
        assert!(cache.get_at(b"a", later).is_none());
        cache.put_at(b"b".to_vec(), Vec::new(), later);
        assert_eq!(cache.sessions().by_key.len(), 1);
    }
}
