//! Checks that a command uses only the keys that were found for its request. Rights, cluster
//! redirection, client-side caching and held replies all rely on these keys. `dispatch` opens a
//! [`Scope`] around each handler, and the databases report each access.
//!
//! Only builds with debug assertions check anything. A wrong access panics.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use base::hash::hash;

/// The use of a key. The right to change a key includes the right to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    Read,
    /// A change or a removal.
    Change,
}

/// The keys that a command may use.
#[derive(Debug)]
pub struct Allowed {
    command: &'static str,
    /// The hashes of the keys. Keys may be too large for a copy.
    keys: BTreeMap<u64, Use>,
    others: Option<Use>,
    /// The hashes of those `keys` whose change has reached the journal.
    journaled: BTreeSet<u64>,
}

thread_local! {
    /// `None` while no handler runs.
    static ALLOWED: RefCell<Option<Allowed>> = const { RefCell::new(None) };
}

impl Allowed {
    /// `others` is the use that the command may make of all keys.
    pub fn new(command: &'static str, others: Option<Use>) -> Self {
        Allowed { command, keys: BTreeMap::new(), others, journaled: BTreeSet::new() }
    }

    /// Adds a key. A key that is added twice keeps the greater right.
    pub fn add(&mut self, key: &[u8], right: Use) {
        let known = self.keys.entry(hash(key)).or_insert(right);
        *known = right.max(*known);
    }
}

/// The time in which a limit applies. The previous limit applies again when the scope is dropped.
#[must_use]
pub struct Scope(Option<Allowed>);

impl Scope {
    /// Limits the accesses of this thread.
    pub fn limited(allowed: Allowed) -> Self {
        Scope(ALLOWED.replace(Some(allowed)))
    }

    /// Lifts the limit for work of the node itself, such as eviction.
    pub fn unlimited() -> Self {
        Scope(ALLOWED.take())
    }

    /// Whether the journal has got a change of an allowed key in this scope.
    pub fn has_journaled(&self, key: &[u8]) -> bool {
        ALLOWED.with_borrow(|it| it.as_ref().is_some_and(|it| it.journaled.contains(&hash(key))))
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        ALLOWED.set(self.0.take());
    }
}

/// Reports the use of one key.
#[inline(always)]
pub(crate) fn key(key: &[u8], used: Use) {
    if cfg!(debug_assertions) {
        check(Some(key), used);
    }
}

/// Reports the use of keys without their names, for example by SCAN or FLUSHDB.
#[inline(always)]
pub(crate) fn any_key(used: Use) {
    if cfg!(debug_assertions) {
        check(None, used);
    }
}

#[inline(always)]
pub(crate) fn note_journaled(key: &[u8]) {
    if cfg!(debug_assertions) {
        ALLOWED.with_borrow_mut(|allowed| {
            if let Some(Allowed { keys, journaled, .. }) = allowed {
                journaled.extend(Some(hash(key)).filter(|hash| keys.contains_key(hash)));
            }
        });
    }
}

fn check(key: Option<&[u8]>, used: Use) {
    // The crash report reads keys, too.
    if std::thread::panicking() {
        return;
    }
    ALLOWED.with_borrow(|allowed| {
        let Some(Allowed { command, keys, others, .. }) = allowed else { return };
        let right = key.and_then(|key| keys.get(&hash(key)).copied()).max(*others);
        assert!(
            right >= Some(used),
            "{command} uses the key '{}' ({used:?}), but its request has the right {right:?}",
            key.unwrap_or(b"*").escape_ascii()
        );
    });
}
