//! A debug check that a command only uses the keys declared for its request.
//!
//! ACL permissions, cluster redirection, client-side caching and replies that wait for durability
//! all rely on the declared keys being complete. `dispatch` opens an [`AuditScope`] around each
//! handler, and the databases report each access. An undeclared access panics. Without debug
//! assertions, nothing is checked.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use base::hash::hash;

/// How a key is accessed. Permission to change a key includes permission to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyAccess {
    Read,
    /// A change or a removal.
    Change,
}

/// The keys that a command may use.
#[derive(Debug)]
pub struct AllowedKeys {
    command: &'static str,
    /// The declared keys, by hash, because a key may be too large to copy.
    keys: BTreeMap<u64, KeyAccess>,
    /// The access that is allowed to any key, declared or not.
    others: Option<KeyAccess>,
    /// The hashes of those `keys` whose change has reached the journal.
    journaled: BTreeSet<u64>,
}

thread_local! {
    /// `None` while no handler runs.
    static ALLOWED: RefCell<Option<AllowedKeys>> = const { RefCell::new(None) };
}

impl AllowedKeys {
    /// `others` is the access that the command is allowed to any key, declared or not.
    pub fn new(command: &'static str, others: Option<KeyAccess>) -> Self {
        AllowedKeys { command, keys: BTreeMap::new(), others, journaled: BTreeSet::new() }
    }

    /// Declares a key. A key that is added twice keeps the stronger access.
    pub fn add(&mut self, key: &[u8], access: KeyAccess) {
        let known = self.keys.entry(hash(key)).or_insert(access);
        *known = access.max(*known);
    }
}

/// A guard that sets which keys may be accessed. Dropping it restores the previous restriction.
#[must_use]
pub struct AuditScope(Option<AllowedKeys>);

impl AuditScope {
    /// Limits the accesses of this thread.
    pub fn limited(allowed: AllowedKeys) -> Self {
        AuditScope(ALLOWED.replace(Some(allowed)))
    }

    /// Lifts the restriction for the server's own work, such as eviction.
    pub fn unlimited() -> Self {
        AuditScope(ALLOWED.take())
    }

    /// Whether a change to this declared key has reached the journal within this scope.
    pub fn has_journaled(&self, key: &[u8]) -> bool {
        ALLOWED.with_borrow(|allowed| {
            allowed.as_ref().is_some_and(|allowed| allowed.journaled.contains(&hash(key)))
        })
    }
}

impl Drop for AuditScope {
    fn drop(&mut self) {
        ALLOWED.set(self.0.take());
    }
}

/// Reports the use of one key.
#[inline(always)]
pub(crate) fn key(key: &[u8], used: KeyAccess) {
    if cfg!(debug_assertions) {
        check(Some(key), used);
    }
}

/// Reports the use of keys without their names, for example by SCAN or FLUSHDB.
#[inline(always)]
pub(crate) fn any_key(used: KeyAccess) {
    if cfg!(debug_assertions) {
        check(None, used);
    }
}

/// Reports that a change to a key has reached the journal of changes (`journal.rs`).
#[inline(always)]
pub(crate) fn note_journaled(key: &[u8]) {
    if cfg!(debug_assertions) {
        ALLOWED.with_borrow_mut(|allowed| {
            if let Some(AllowedKeys { keys, journaled, .. }) = allowed
                && keys.contains_key(&hash(key))
            {
                journaled.insert(hash(key));
            }
        });
    }
}

/// Panics if the running command may not access `key` in this way. `None` stands for unnamed keys.
fn check(key: Option<&[u8]>, used: KeyAccess) {
    // The crash report reads keys, too.
    if std::thread::panicking() {
        return;
    }
    ALLOWED.with_borrow(|allowed| {
        let Some(AllowedKeys { command, keys, others, .. }) = allowed else { return };
        let permitted = key.and_then(|key| keys.get(&hash(key)).copied()).max(*others);
        assert!(
            permitted >= Some(used),
            "{command} uses the key '{}' ({used:?}), but its request permits {permitted:?}",
            key.unwrap_or(b"*").escape_ascii()
        );
    });
}
