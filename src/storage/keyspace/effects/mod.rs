//! The side effects of changing keys: statistics, keyspace events, WATCH and client-side cache
//! invalidation, waking blocked clients, and freeing memory. The keyspace collects them, and the
//! node drains them after each command.
//!
//! Each kind of effect has its own type and file. In debug builds, `audit.rs` checks that a command
//! uses only the keys that it declares and that it reports its changes.

pub mod audit;
pub mod deletions;
pub mod events;
pub(super) mod garbage;
pub mod journal;
pub mod waiting;
pub mod watched;

use self::deletions::Deletions;
use self::events::{EventClass, Events};
use self::garbage::{FreeMode, GarbageBin};
use self::journal::{ChangeCause, Journal};
use self::waiting::Waiting;
use self::watched::{Replacement, Watched};
use super::Key;
use super::expiry::local::LocalKeys;
use super::tables::db::Db;
use crate::log::LogMark;
use crate::value::{Record, ValueType};

/// The INFO counters that the keyspace maintains.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyspaceStats {
    /// Reads of existing keys.
    pub hits: u64,
    /// Reads of missing keys.
    pub misses: u64,
    pub expired_keys: u64,
    /// Fields of hashes that were removed because they had expired.
    pub expired_subkeys: u64,
    /// The part of `expired_keys` that the active expiry has removed.
    pub expired_keys_active: u64,
    /// The part of `expired_subkeys` that the active expiry has removed.
    pub expired_subkeys_active: u64,
    /// Estimated share of expired keys among the keys with an expiry, from 0 to 1.
    pub expired_stale_share: f64,
    /// How often the active expiry reached its time limit.
    pub expired_time_cap_reached: u64,
    /// Time spent in active expiry, in microseconds.
    pub expire_cycle_us: u64,
    pub evicted_keys: u64,
    /// Time spent above maxmemory in microseconds, without the current period.
    pub eviction_exceeded_us: u64,
    /// The start of the current period above maxmemory, in microseconds of the monotonic clock.
    pub eviction_exceeded_since_us: Option<u64>,
}

/// Side effects of lookups and changes. The keyspace adds to them, and the node configures and
/// drains them.
pub struct Effects {
    pub(super) stats: KeyspaceStats,
    pub events: Events,
    /// The keys that clients WATCH.
    pub watched: Watched,
    /// The changed keys, for client-side caching and search indexes.
    pub journal: Journal,
    /// The keys that clients have written to a writable replica, which must expire them itself.
    pub local: LocalKeys,
    /// The clients that are blocked on keys.
    pub waiting: Waiting,
    /// Removed data for the background thread to free.
    pub bin: GarbageBin,
    /// The server's own removals, which must be propagated to replicas and the AOF.
    pub deletions: Deletions,
    pub lazy: LazyFree,
    pub removals: RemovalTimer,
}

/// The slowest removals of single keys, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlowestRemovals {
    pub expired_us: u64,
    pub evicted_us: u64,
}

/// Measures removals of keys for the latency monitor.
#[derive(Default)]
pub struct RemovalTimer {
    /// Reads the monotonic clock. `None` while the latency monitor is off.
    clock_us: Option<fn() -> u64>,
    slowest: SlowestRemovals,
}

impl RemovalTimer {
    /// Starts timing the removal of expired and evicted keys. `clock_us` reads the monotonic clock;
    /// `None` stops the timing.
    pub fn set_clock(&mut self, clock_us: Option<fn() -> u64>) {
        self.clock_us = clock_us;
    }

    /// Returns the slowest removals since the last call.
    pub fn take_slowest(&mut self) -> SlowestRemovals {
        std::mem::take(&mut self.slowest)
    }

    fn start(&self) -> Option<u64> {
        self.clock_us.map(|clock_us| clock_us())
    }

    /// Returns the microseconds since `started_us`, or 0 while the latency monitor is off.
    fn elapsed_us(&self, started_us: Option<u64>) -> u64 {
        match (self.clock_us, started_us) {
            (Some(clock_us), Some(started_us)) => clock_us().saturating_sub(started_us),
            _ => 0,
        }
    }
}

/// Whether expired, evicted and overwritten values are freed lazily.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LazyFree {
    pub expire: FreeMode,
    pub eviction: FreeMode,
    /// lazyfree-lazy-server-del: values that a command overwrites.
    pub server_del: FreeMode,
}

impl Effects {
    pub(super) fn new(databases: usize) -> Self {
        Effects {
            stats: KeyspaceStats::default(),
            events: Events::default(),
            watched: Watched::new(databases),
            journal: Journal::default(),
            local: LocalKeys::default(),
            waiting: Waiting::new(databases),
            bin: GarbageBin::default(),
            deletions: Deletions::default(),
            lazy: LazyFree::default(),
            removals: RemovalTimer::default(),
        }
    }

    pub fn reset_stats(&mut self) {
        let eviction_exceeded_since_us = self.stats.eviction_exceeded_since_us;
        self.stats = KeyspaceStats { eviction_exceeded_since_us, ..KeyspaceStats::default() };
        self.bin.reset_stats();
    }

    /// Records that the running command has changed a key. `exists` says whether the key still
    /// exists (Redis: signalModifiedKey).
    #[inline]
    pub(super) fn touch(&mut self, db: usize, key: &[u8], exists: bool) {
        self.touch_by(ChangeCause::Command, db, key, exists);
        self.local.note(db, key);
    }

    /// Does the same as [`Effects::touch`] for a change with any cause.
    #[inline]
    pub(super) fn touch_by(&mut self, cause: ChangeCause, db: usize, key: &[u8], exists: bool) {
        self.watched.touch(db, key, exists);
        self.journal.note_key(db, key, cause);
    }

    /// Handles all side effects of an expired record that was removed.
    pub(super) fn expired(&mut self, db: usize, key: &Key<'_>, record: Record) {
        self.waiting.key_was(db, key.bytes, record.kind());

        let started_us = self.removals.start();
        self.bin.discard_record(record, self.lazy.expire);
        self.deletions.key(db, key.bytes, self.lazy.expire, Some(LogMark::Expired));
        let elapsed_us = self.removals.elapsed_us(started_us);
        let slowest = &mut self.removals.slowest;
        slowest.expired_us = slowest.expired_us.max(elapsed_us);

        self.events.notify(EventClass::EXPIRED, "expired", db, key.bytes);
        self.touch_by(ChangeCause::Server, db, key.bytes, false);
        self.stats.expired_keys += 1;
    }

    /// Handles all side effects of an evicted record that was removed.
    pub(super) fn evicted(&mut self, db: usize, key: &Key<'_>, record: Record) {
        self.waiting.key_was(db, key.bytes, record.kind());

        let started_us = self.removals.start();
        self.bin.discard_record(record, self.lazy.eviction);
        let elapsed_us = self.removals.elapsed_us(started_us);
        let slowest = &mut self.removals.slowest;
        slowest.evicted_us = slowest.evicted_us.max(elapsed_us);

        self.touch_by(ChangeCause::Server, db, key.bytes, false);
        self.deletions.key(db, key.bytes, self.lazy.eviction, Some(LogMark::Evicted));
        self.events.notify(EventClass::EVICTED, "evicted", db, key.bytes);
        self.stats.evicted_keys += 1;
    }

    /// Handles the side effects of a record that a new record has replaced.
    #[cold]
    pub(super) fn displaced(&mut self, db: usize, key: &Key<'_>, record: Record) {
        self.waiting.key_was(db, key.bytes, record.kind());
        self.bin.discard_record(record, self.lazy.server_del);
        // The old record may have expired before WATCH. Report its removal first, so that the watch
        // sees the new record as a newly created key.
        self.watched.touch(db, key.bytes, false);
    }

    /// Handles a key that was overwritten, possibly with another type. Wakes clients that wait for
    /// the new type, unlike Redis, where they stay blocked although the key exists.
    #[cold]
    pub(super) fn retyped(&mut self, db: usize, key: &Key<'_>, old: ValueType, new: ValueType) {
        self.waiting.key_was(db, key.bytes, old);
        // BLMOVEM may be waiting for a longer list.
        if old != new || new == ValueType::List {
            self.waiting.key_is(db, key.bytes, new);
        }
    }

    /// Updates the state of waiting and watching clients before database `index` is emptied or
    /// replaced. Keys with an expiry before `clock` count as expired.
    pub(super) fn replaced(&mut self, index: usize, old: &Db, new: Option<&Db>, clock: i64) {
        self.waiting.replaced(index, |bytes| {
            let key = old.key(bytes);
            let kind = |db: &Db| db.get(&key).map(Record::kind);
            (kind(old), new.and_then(kind))
        });

        if self.watched.is_empty() {
            return;
        }
        self.watched.touch_all(index, |bytes| {
            let key = old.key(bytes);
            let successor = new.and_then(|new| new.get(&key));
            Replacement {
                existed: old.get(&key).is_some(),
                exists: successor.is_some(),
                expired: successor.is_some_and(|record| record.is_expired(clock)),
            }
        });
    }
}
