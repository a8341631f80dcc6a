//! All databases of a node.
//!
//! Every access to a key goes through [`Keyspace`], which also takes care of the side effects: lazy
//! expiry, statistics, access times, keyspace events, WATCH invalidation and freeing memory. It
//! reads no clock (see [`Keyspace::set_now`]) and knows clients only as IDs that watch keys or
//! block on them.
//!
//! A database is a single hash table, or one table per slot in cluster mode, so that the cost of an
//! operation on a slot depends only on the keys in that slot. Keys with an expiry are also in a
//! second table, and hashes and sets with expiring elements are indexed by their next expiry
//! (`expiry/fields.rs`).
//!
//! Callers must validate database indexes, because an index out of range panics.
//!
//! [`Keyspace`] itself has the lookups and changes of single keys. Each other subject has a type:
//!
//! - [`Db`] and [`Databases`] (`tables/`) store, count and scan the records. A *record* is a key
//!   together with its value.
//! - [`Effects`] (`effects/`) collects the side effects of accesses until the node drains them. To
//!   *report a key as changed* is to invalidate its watches and tell client-side caches and search
//!   indexes.
//! - [`Access`] maintains the LRU times and LFU counters, and [`HiddenSlots`] knows which slots are
//!   stored but not served.
//! - [`expiry::ActiveExpiry`] removes expired keys and fields that no command looks up.
//! - `snapshot/` preserves the old state of a key before a command changes it: as a full copy, or
//!   as shared nodes, pages or single elements.
//!
//! Work on many keys at once has types that borrow only the fields that they need: [`BulkEditor`],
//! [`Snapshotter`], [`Eviction`] and [`Defragmenter`].

mod access;
mod bulk;
mod defrag;
mod effects;
pub mod eviction;
pub mod expiry;
mod hidden;
mod key;
pub mod policy;
mod sharding;
pub mod snapshot;
mod tables;

#[cfg(test)]
mod tests;

pub use access::{Access, LfuSettings};
use base::hash::hash;
use base::resp::Blob;
use base::rng::Rng;
use base::slots::{Slot, SlotFinder, SlotKeys, SlotSet};
use bitflags::bitflags;
pub use bulk::{BulkEditor, FlushCounts};
use defrag::Defrag;
pub use defrag::{DefragStats, Defragmenter};
pub use effects::garbage::{FreeMode, Garbage, GarbageBin};
pub use effects::{Effects, KeyspaceStats, LazyFree, RemovalTimer, SlowestRemovals};
pub use effects::{audit, deletions, events, journal, waiting, watched};
use events::{EventClass, KeyspaceEvent};
use eviction::{EvictableKeys, Eviction};
pub use expiry::mode::ExpireMode;
pub use hidden::HiddenSlots;
pub use journal::Listeners;
use journal::{ChangeCause, KeyChange, PartKind};
pub use key::Key;
pub use sharding::{Conversion, Sharding};
use snapshot::{Snapshot, Snapshotter};
pub use tables::databases::Databases;
pub use tables::db::Db;
pub use tables::slot_table::RecordMut;
use tables::slot_table::{Probe, TableKind};
use waiting::{ReadyKey, WaiterCursor, WaiterId};
use watched::WatcherId;

use crate::value::{NewValue, Record, Text, Value, ValueType};

/// If RANDOMKEY cannot remove expired keys, it returns an expired key after this many tries (Redis:
/// maxtries).
const HIDDEN_TRIES: usize = 100;
/// Number of expired keys that RANDOMKEY removes before it replies that there is no key.
const REMOVED_TRIES: usize = 5000;

bitflags! {
    /// Side effects that a lookup must not have.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Lookup: u8 {
        /// Do not update the access time and counter.
        const NOTOUCH = 1;
        /// Count neither a hit nor a miss.
        const NOSTATS = 1 << 1;
        /// Do not report a `keymiss` event.
        const NONOTIFY = 1 << 2;
        /// Hide an expired key, but do not remove it.
        const NOEXPIRE = 1 << 3;
    }
}

/// The expiry of a key after its value is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The old expiry stays.
    Keep,
    /// The key does not expire.
    None,
    /// The key expires at this time, in milliseconds since the Unix epoch.
    At(i64),
}

/// All databases of a node.
pub struct Keyspace {
    dbs: Databases,
    cluster: bool,
    sharding: Sharding,
    now_ms: i64,
    expire_mode: ExpireMode,
    /// See [`Keyspace::logs_shown_expiry`].
    logs_shown_expiry: bool,
    pub access: Access,
    pub effects: Effects,
    snapshot: Snapshot,
    defrag: Defrag,
    evictors: eviction::Evictors,
    rng: Rng,
    pub hidden: HiddenSlots,
    pub flushes: FlushCounts,
    /// Changes since the last save (Redis: server.dirty), mostly counted by command handlers.
    pub dirty: u64,
    pub conversion: Conversion,
}

impl Keyspace {
    #[cfg(testing)]
    pub fn new(databases: usize, cluster: bool) -> Self {
        Keyspace::with_sharding(databases, cluster.then(Sharding::default))
    }

    /// `sharding` is `None` without cluster mode.
    pub fn with_sharding(databases: usize, sharding: Option<Sharding>) -> Self {
        Keyspace {
            dbs: Databases::new(databases, sharding),
            cluster: sharding.is_some(),
            sharding: sharding.unwrap_or_default(),
            now_ms: 0,
            expire_mode: ExpireMode::default(),
            logs_shown_expiry: false,
            access: Access::new(),
            effects: Effects::new(databases),
            snapshot: Snapshot::default(),
            defrag: Defrag::default(),
            evictors: eviction::Evictors::default(),
            rng: Rng::from_entropy(),
            hidden: HiddenSlots::default(),
            flushes: FlushCounts::default(),
            dirty: 0,
            conversion: Conversion::Forbidden,
        }
    }

    /// Sets the seed for random keys and samples.
    pub fn seed(&mut self, seed: u64) {
        self.rng = Rng::seeded(seed);
    }

    /// Sets the time for all lookups, in milliseconds since the Unix epoch. The time must not
    /// change during a command, transaction or script, so that no key expires in the middle of it.
    #[inline]
    pub fn set_now(&mut self, now_ms: u64) {
        self.now_ms = now_ms as i64;
        self.access.set_now(self.now_ms);
        if self.snapshot.is_active() {
            self.snapshot.set_clock(self.now_ms);
        }
    }

    pub fn databases(&self) -> usize {
        self.dbs.len()
    }

    /// Returns one database, for counting, scanning and prefetching.
    #[inline]
    pub fn db(&self, db: usize) -> &Db {
        &self.dbs[db]
    }

    #[inline]
    pub fn dbs(&self) -> &Databases {
        &self.dbs
    }

    /// Whether each slot has its own table.
    #[inline]
    pub fn is_cluster(&self) -> bool {
        self.cluster
    }

    #[inline]
    pub fn sharding(&self) -> Sharding {
        self.sharding
    }

    /// Returns the number of databases that can be selected on the regular client port: the sharded
    /// ones, or else database 0, in which every connection starts.
    pub fn ordinary_databases(&self) -> usize {
        self.sharded_databases().max(1)
    }

    pub fn sharded_databases(&self) -> usize {
        self.sharding.count_sharded(self.dbs.len())
    }

    /// Returns the slot shared by all keys of a database, or `None` if the database is sharded.
    /// Outside cluster mode, this is always slot 0.
    #[inline]
    pub fn slot_of_db(&self, db: usize) -> Option<Slot> {
        if self.cluster { self.sharding.slot_of_db(db) } else { Some(Slot(0)) }
    }

    /// The slot of a key. Always 0 without cluster mode.
    #[inline]
    pub fn slot_of(&self, db: usize, key: &Key<'_>) -> Slot {
        self.sharding.slot_of_db(db).unwrap_or(key.slot)
    }

    /// Whether this node can store database `db` from a file or another node whose sharding is
    /// `theirs`.
    pub fn can_hold(&self, db: usize, theirs: Sharding) -> bool {
        let is_same = self.sharding.is_unsharded(db) == theirs.is_unsharded(db);
        db < self.dbs.len() && (is_same || !self.cluster)
    }

    /// Hashes a key. Call this once for each key of a request.
    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        Key::new(bytes, self.cluster)
    }

    /// Like [`Keyspace::key`], for a series of keys that share a [`SlotFinder`].
    #[inline(always)]
    pub fn next_key<'a>(&self, bytes: &'a [u8], slots: &mut SlotFinder<'a>) -> Key<'a> {
        let slot = if self.cluster { slots.slot_of(bytes) } else { Slot(0) };
        Key { bytes, hash: hash(bytes), slot }
    }

    // ---- settings

    pub fn expire_mode(&self) -> ExpireMode {
        self.expire_mode
    }

    pub fn set_expire_mode(&mut self, mode: ExpireMode) {
        self.expire_mode = mode;
        self.effects.local.is_recording = mode == ExpireMode::RemoveOnWrite;
    }

    /// Whether a command must remove (and thereby log) each expired key or field that it treats as
    /// missing. Just skipping it is faster, but a node with a different clock could then make it
    /// reappear.
    pub fn logs_shown_expiry(&self) -> bool {
        self.logs_shown_expiry
    }

    pub fn set_logs_shown_expiry(&mut self, logs: bool) {
        self.logs_shown_expiry = logs;
    }

    /// Replaces the set of hidden slots. Only valid in cluster mode.
    pub fn set_hidden(&mut self, slots: SlotSet) {
        if self.hidden.replace(slots, &mut self.dbs) {
            self.effects.journal.note(KeyChange::Hidden);
        }
    }

    /// Counts the keys that have become visible as unsaved changes. A snapshot from before may have
    /// them, but a restart would delete them as the remains of an unfinished import.
    ///
    /// Call this outside of commands, because a command that increases `dirty` is propagated.
    pub fn mark_revealed_keys_dirty(&mut self) {
        self.dirty += self.hidden.take_revealed_keys();
    }

    // ---- lookups

    /// Returns the cutoff time: a key with an earlier expiry counts as expired.
    #[inline]
    fn expiry_clock(&self) -> i64 {
        let ignores_expiry = matches!(self.expire_mode, ExpireMode::Ignore | ExpireMode::Await);
        if ignores_expiry { i64::MIN } else { self.now_ms }
    }

    /// Looks up a key for reading. An expired key counts as missing, and [`ExpireMode`] decides
    /// whether it is removed. Counts a hit or a miss, reports `keymiss`, and updates the access
    /// time.
    #[inline]
    pub fn lookup_read(&mut self, db: usize, key: &Key<'_>) -> Option<&Record> {
        self.lookup_read_with(db, key, Lookup::empty())
    }

    /// Does the same as [`Keyspace::lookup_read`], but `flags` switches side effects off. TTL, TYPE
    /// and EXISTS use NOTOUCH. OBJECT uses NOTOUCH and NONOTIFY.
    #[inline]
    pub fn lookup_read_with(&mut self, db: usize, key: &Key<'_>, flags: Lookup) -> Option<&Record> {
        let clock = self.expiry_clock();
        let Keyspace { dbs, effects, access, rng, snapshot, .. } = self;
        match dbs[db].probe(key, clock, snapshot) {
            Probe::Live(mut record) => {
                if !flags.contains(Lookup::NOTOUCH) {
                    access.touch(db, &mut record, rng);
                }
                if !flags.contains(Lookup::NOSTATS) {
                    effects.stats.hits += 1;
                }
                return Some(record.into_ref());
            }
            Probe::Expired(removable) => {
                if self.expire_mode == ExpireMode::Remove && !flags.contains(Lookup::NOEXPIRE) {
                    effects.expired(db, key, removable.remove());
                }
            }
            Probe::Vacant => {}
        }

        if !flags.contains(Lookup::NONOTIFY) {
            effects.events.notify(EventClass::KEY_MISS, "keymiss", db, key.bytes);
        }
        if !flags.contains(Lookup::NOSTATS) {
            effects.stats.misses += 1;
        }
        None
    }

    /// Looks up a key for writing. An expired key counts as missing, and [`ExpireMode`] decides
    /// whether it is removed. Updates the access time. After a change of the value, the caller must
    /// call [`Keyspace::report_edit`].
    #[inline]
    pub fn lookup_write(&mut self, db: usize, key: &Key<'_>) -> Option<RecordMut<'_>> {
        let clock = self.expiry_clock();
        let Keyspace { dbs, effects, access, rng, snapshot, .. } = self;
        match dbs[db].probe(key, clock, snapshot) {
            Probe::Live(mut record) => {
                access.touch(db, &mut record, rng);
                return Some(record);
            }
            Probe::Expired(removable) => {
                if self.expire_mode.removes_on_write() {
                    effects.expired(db, key, removable.remove());
                }
            }
            Probe::Vacant => {}
        }
        None
    }

    /// Looks up a key for writing, without side effects. For keys that the same command has already
    /// looked up.
    #[inline]
    pub fn lookup_again(&mut self, db: usize, key: &Key<'_>) -> Option<RecordMut<'_>> {
        let clock = self.expiry_clock();
        match self.dbs[db].probe(key, clock, &mut self.snapshot) {
            Probe::Live(record) => Some(record),
            Probe::Expired(_) | Probe::Vacant => None,
        }
    }

    /// Returns the record of a key, unless it has expired. No side effects.
    #[inline]
    pub fn peek(&self, db: usize, key: &Key<'_>) -> Option<&Record> {
        self.peek_stored(db, key).filter(|record| !self.is_expired(record))
    }

    /// Returns the record of a key, even if it has expired. No side effects.
    pub fn peek_stored(&self, db: usize, key: &Key<'_>) -> Option<&Record> {
        self.dbs[db].get(key)
    }

    /// Whether a key exists. No side effects. For EXISTS, use [`Keyspace::lookup_read_with`].
    pub fn exists(&self, db: usize, key: &Key<'_>) -> bool {
        self.peek(db, key).is_some()
    }

    /// Whether a record has expired and counts as missing. For callers that visit many records.
    pub fn is_expired(&self, record: &Record) -> bool {
        record.is_expired(self.expiry_clock())
    }

    /// Whether a key has expired and counts as missing. Removes it if a read may do that (Redis:
    /// expireIfNeeded).
    pub fn expire_if_needed(&mut self, db: usize, key: &Key<'_>) -> bool {
        let clock = self.expiry_clock();
        let Probe::Expired(removable) = self.dbs[db].probe(key, clock, &mut self.snapshot) else {
            return false;
        };
        if self.expire_mode == ExpireMode::Remove {
            self.effects.expired(db, key, removable.remove());
        }
        true
    }

    /// Whether a stored key, or one of its fields or members, has an expiry before `time_ms`.
    pub fn is_due(&self, db: usize, key: &Key<'_>, time_ms: i64) -> bool {
        self.peek_stored(db, key).is_some_and(|record| record.is_expired(time_ms))
            || self.dbs[db].has_due_fields(key, time_ms)
    }

    /// Returns a random key that has not expired. All keys are equally likely. Removes the expired
    /// keys that it draws, if a read may do that. Otherwise, it returns an expired key after many
    /// tries, as in Redis.
    pub fn random_key(&mut self, db: usize) -> Option<Vec<u8>> {
        let removes = self.expire_mode == ExpireMode::Remove;
        let tries = if removes { REMOVED_TRIES } else { HIDDEN_TRIES };
        for tried in 1..=tries {
            let record = self.dbs[db].random(TableKind::Keys, &mut self.rng)?;
            let expired = record.is_expired(self.expiry_clock());
            let bytes = record.key().to_vec();
            if !expired || (!removes && tried == tries) {
                return Some(bytes);
            }
            let key = self.key(&bytes);
            self.expire_if_needed(db, &key);
        }
        None
    }

    // ---- changes

    /// Sets a key to a value and returns the type of the old value. An expired key counts as
    /// missing.
    ///
    /// Updates the access time, reports the key as changed, and emits the `new` event if the key
    /// did not exist. Clients blocked on this key are served after the command if the value has the
    /// type that they wait for.
    pub fn set(
        &mut self,
        db: usize,
        key: &Key<'_>,
        value: NewValue<'_>,
        expiry: Expiry,
    ) -> Option<ValueType> {
        let clock = self.expiry_clock();
        let Keyspace { dbs, effects, access, rng, snapshot, .. } = self;
        match dbs[db].probe(key, clock, snapshot) {
            Probe::Live(mut record) => {
                let expire_at = match expiry {
                    Expiry::Keep => record.expire_at(),
                    Expiry::None => None,
                    Expiry::At(ms) => Some(ms),
                };
                access.touch_changed(db, &mut record, rng);

                let old_type = record.kind();
                if !effects.waiting.is_empty() {
                    effects.retyped(db, key, old_type, value.kind());
                }

                if let Some(value) = record.assign(value, expire_at) {
                    effects.bin.discard_value(value, effects.lazy.server_del);
                }
                effects.touch(db, key.bytes, true);
                return Some(old_type);
            }
            Probe::Expired(removable) => {
                if self.expire_mode.removes_on_write() {
                    effects.expired(db, key, removable.remove());
                }
            }
            Probe::Vacant => {}
        }

        let expire_at = match expiry {
            Expiry::At(ms) => Some(ms),
            Expiry::Keep | Expiry::None => None,
        };
        self.insert(db, key, value, expire_at);
        None
    }

    /// Stores a key that a previous lookup did not find, overwriting an expired key that was hidden
    /// from that lookup. Emits the `new` event and reports the key as changed.
    pub fn insert(
        &mut self,
        db: usize,
        key: &Key<'_>,
        value: NewValue<'_>,
        expire_at: Option<i64>,
    ) {
        let mut record = Record::new(key.bytes, value, expire_at);
        record.set_lru(self.access.fresh(db));
        self.store(db, key, record);
    }

    /// Stores a record from database `from` in `db`, replacing any other. Its key must be `key`.
    /// Reports the event `new`, and reports the key as changed. Used by COPY.
    pub fn insert_record(&mut self, from: usize, db: usize, key: &Key<'_>, mut record: Record) {
        debug_assert_eq!(key.bytes, record.key());
        self.access.transfer(&mut record, from, db);
        self.store(db, key, record);
        self.record_change_time(db, key);
    }

    fn store(&mut self, db: usize, key: &Key<'_>, record: Record) {
        let kind = record.kind();
        if let Some(displaced) = self.dbs[db].insert(key, record, &mut self.snapshot) {
            self.effects.displaced(db, key, displaced);
        }

        self.effects.waiting.key_is(db, key.bytes, kind);
        self.effects.events.notify(EventClass::NEW, "new", db, key.bytes);
        self.effects.touch(db, key.bytes, true);
    }

    /// Stores a key from a file that is being loaded. Returns false if the key exists already. No
    /// side effects.
    pub fn load(
        &mut self,
        db: usize,
        key: &Key<'_>,
        value: NewValue<'_>,
        expire_at: Option<i64>,
        lru: u32,
    ) -> bool {
        let absent = self.dbs[db].get(key).is_none();
        if absent {
            let mut record = Record::new(key.bytes, value, expire_at);
            record.set_lru(lru);
            self.dbs[db].insert(key, record, &mut self.snapshot);
        }
        absent
    }

    /// Reserves space in an empty database before `keys` keys are loaded, `expires` of which
    /// expire. The caller must limit both numbers.
    pub fn reserve_keys(&mut self, db: usize, keys: usize, expires: usize) {
        self.dbs[db].reserve(keys, expires);
    }

    /// Removes a key. Returns whether it existed and had not expired. Reports the key as changed.
    pub fn remove(&mut self, db: usize, key: &Key<'_>, free: FreeMode) -> bool {
        let taken = self.extract(db, key, ChangeCause::Command);
        let existed = taken.is_some();
        if let Some(record) = taken {
            self.effects.bin.discard_record(record, free);
        }
        existed
    }

    /// Frees a value that was taken out of a record, in the background if it is very large.
    pub fn discard(&mut self, value: Value) {
        self.effects.bin.discard_value(value, FreeMode::Now);
    }

    /// Moves a record to another key or database (RENAME, MOVE), discarding any record there.
    /// `from` and `to` are pairs of database and key. Reports both keys as changed.
    ///
    /// Returns the type of the value, or `None` if the source key is missing or has expired.
    pub fn move_key(
        &mut self,
        from: (usize, &Key<'_>),
        to: (usize, &Key<'_>),
    ) -> Option<ValueType> {
        let (from_db, from_key) = from;
        let (to_db, to_key) = to;

        if self.snapshot.is_active()
            && let Some(mut record) = self.lookup_again(from_db, from_key)
        {
            record.keep();
            self.snapshot.frozen.begin_move(self.dbs[from_db].label(), from_key.bytes);
        }

        let record = self.extract(from_db, from_key, ChangeCause::Command)?;
        let kind = record.kind();
        let record =
            if record.key() == to_key.bytes { record } else { record.renamed(to_key.bytes) };
        self.insert_record(from_db, to_db, to_key, record);
        self.snapshot.frozen.end_move(self.dbs[to_db].label(), to_key.bytes);

        Some(kind)
    }

    /// Removes and returns a record, unless it has expired. See
    /// [`tables::slot_table::Removable::remove`].
    fn extract(&mut self, db: usize, key: &Key<'_>, cause: ChangeCause) -> Option<Record> {
        let clock = self.expiry_clock();
        let removable = self.dbs[db].removable(key, &mut self.snapshot)?;
        if !removable.is_expired(clock) {
            let record = removable.remove();
            self.effects.touch_by(cause, db, key.bytes, false);
            self.effects.waiting.key_was(db, key.bytes, record.kind());
            return Some(record);
        }

        if self.expire_mode.removes_on_write() {
            self.effects.expired(db, key, removable.remove());
        }
        None
    }

    /// Sets, changes or removes the expiry of a key. Returns whether the key exists. Reports the
    /// key as changed.
    pub fn set_expire(&mut self, db: usize, key: &Key<'_>, expire_at: Option<i64>) -> bool {
        let Some(mut record) = self.lookup_again(db, key) else { return false };
        let is_later = expire_at.unwrap_or(i64::MAX) >= record.expire_at().unwrap_or(i64::MAX);
        record.set_expire(expire_at);
        self.record_change_time(db, key);
        self.effects.touch(db, key.bytes, true);
        let part = if is_later { PartKind::LaterExpiry } else { PartKind::Expiry };
        self.effects.journal.narrow(part, std::iter::empty());
        true
    }

    /// Protects a stored key from eviction, or ends that. The caller must report the change.
    pub fn set_blessed(&mut self, db: usize, key: &Key<'_>, is_blessed: bool) {
        if let Probe::Live(mut record) = self.dbs[db].probe(key, i64::MIN, &mut self.snapshot) {
            record.set_blessed(is_blessed);
        }
    }

    /// Returns the bytes of a string for editing. The command must have looked up the key. The
    /// encoding becomes `raw`. Returns `None` if the key has no string. Reports the key as changed.
    pub fn text_mut(&mut self, db: usize, key: &Key<'_>) -> Option<&mut Text> {
        self.effects.touch(db, key.bytes, true);
        self.record_change_time(db, key);
        self.lookup_again(db, key)?.text_mut()
    }

    /// Returns a shared reference to the bytes of a long string. The command must have looked up
    /// the key. No side effects.
    pub fn share_string(&mut self, db: usize, key: &Key<'_>) -> Option<Blob> {
        self.lookup_again(db, key)?.share_string()
    }

    /// Sets a key to an integer and keeps its expiry. Returns whether the key existed. Otherwise
    /// like [`Keyspace::set`].
    #[cfg(testing)]
    pub fn set_int(&mut self, db: usize, key: &Key<'_>, n: i64) -> bool {
        self.set(db, key, NewValue::Int(n), Expiry::Keep).is_some()
    }

    /// Updates the indexes of a database after a value was edited through a reference. Call this if
    /// the edit concerns fields or members that may expire, a stream's idempotent XADD state or its
    /// released entries, or the part of a module value that its `KeyIndex` covers.
    pub fn reindex(&mut self, db: usize, key: &Key<'_>) {
        if let Some(mut record) = self.lookup_again(db, key) {
            record.update_lists();
        }
    }

    /// Stores the modification time in the record if an LRM eviction policy needs it.
    #[inline]
    fn record_change_time(&mut self, db: usize, key: &Key<'_>) {
        if self.access.tracks_changes(db) {
            self.set_lru(db, key, Some(self.access.fresh(db)));
        }
    }

    /// Emits a keyspace event, which is published if notify-keyspace-events includes its class.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &'static str, db: usize, key: &Key<'_>) {
        self.effects.events.notify(class, name, db, key.bytes);
    }

    /// Whether [`Keyspace::report_hash_edit`] needs the field names, for events or for indexes.
    #[inline]
    pub fn reports_fields(&self) -> bool {
        self.effects.events.reports_elements(EventClass::HASH) || self.effects.journal.has_indexes()
    }

    /// Emits `overwritten` and, if applicable, `type_changed` after a value was replaced.
    /// `old_type` is `None` if the key did not exist.
    #[inline]
    pub fn notify_overwrite(
        &mut self,
        db: usize,
        key: &Key<'_>,
        old_type: Option<ValueType>,
        new_type: ValueType,
    ) {
        let classes = EventClass::OVERWRITTEN | EventClass::TYPE_CHANGED;
        if self.effects.events.enabled.intersects(classes)
            && let Some(old_type) = old_type
        {
            self.notify(EventClass::OVERWRITTEN, "overwritten", db, key);
            if old_type != new_type {
                self.notify(EventClass::TYPE_CHANGED, "type_changed", db, key);
            }
        }
    }

    // ---- sizes

    /// Returns the number of keys in all databases. Hidden keys are excluded, as they are in
    /// [`Keyspace::dbsize`] and [`Db::expires_len`].
    pub fn total_keys(&self) -> u64 {
        (0..self.dbs.len()).map(|db| self.dbsize(db) as u64).sum()
    }

    /// Returns the number of keys in a database, including expired keys that are not removed yet.
    #[inline]
    pub fn dbsize(&self, db: usize) -> usize {
        self.dbs[db].counts(TableKind::Keys).total()
    }

    // ---- transactions

    /// Makes a client watch a key (WATCH). If the key changes, the client's next transaction fails.
    pub fn watch(&mut self, db: usize, key: &Key<'_>, client: WatcherId) {
        let expired = self.peek_stored(db, key).is_some_and(|record| self.is_expired(record));
        self.effects.watched.watch(client, db, key.bytes, expired);
    }

    /// Whether EXEC must fail because a watched key has changed or has expired since WATCH.
    pub fn is_watch_broken(&self, client: WatcherId) -> bool {
        let watched = &self.effects.watched;
        watched.is_dirty(client)
            || watched.fresh_keys(client).any(|(db, bytes)| {
                let stored = self.peek_stored(db, &self.key(bytes));
                stored.is_some_and(|record| self.is_expired(record))
            })
    }

    // ---- clients that wait for keys

    /// Marks a key as ready for its waiting clients. Creating or removing a key marks it
    /// automatically, but editing its value does not. So XADD and XGROUP DESTROY must call this
    /// function.
    #[inline]
    pub fn signal_ready(&mut self, db: usize, key: &Key<'_>, kind: ValueType) {
        self.effects.waiting.key_is(db, key.bytes, kind);
    }

    /// Like [`Keyspace::signal_ready`], for a module value that has grown.
    #[inline]
    pub fn signal_module_ready(&mut self, db: usize, key: &Key<'_>) {
        if self.effects.waiting.has_module_waiters()
            && let Some(kind) = self.peek(db, key).map(Record::kind)
        {
            self.signal_ready(db, key, kind);
        }
    }

    /// Returns the next client that waits for a ready key. Skips clients that need another type of
    /// value, except for XREADGROUP. Clients are served in the order in which they began to wait.
    pub fn next_waiter(&self, ready: &ReadyKey, cursor: &mut WaiterCursor) -> Option<WaiterId> {
        let kind = self.peek(ready.db, &self.key(&ready.key)).map(Record::kind);
        self.effects.waiting.next(ready, cursor, kind)
    }

    /// Returns the first key that a client waits for.
    pub fn first_awaited_key(&self, client: WaiterId) -> Option<Key<'_>> {
        self.effects.waiting.first_key(client).map(|bytes| self.key(bytes))
    }

    // ---- results for the core

    pub fn stats(&self) -> &KeyspaceStats {
        &self.effects.stats
    }

    /// Returns the events to publish, oldest first.
    pub fn take_events(&mut self) -> Vec<KeyspaceEvent> {
        let mut events = std::mem::take(&mut self.effects.events.queue);
        if !self.hidden.is_empty() {
            events
                .retain(|event| !self.hidden.contains(self.sharding.slot_of(event.db, &event.key)));
        }
        events
    }

    // ---- accesses

    /// Sets the last access of a key to `seconds` ago (RESTORE). Does nothing in LFU mode.
    pub fn set_idle(&mut self, db: usize, key: &Key<'_>, seconds: u64) {
        self.set_lru(db, key, self.access.of_idle(db, seconds));
    }

    /// Sets the LFU counter of a key (RESTORE). Does nothing in LRU mode.
    pub fn set_frequency(&mut self, db: usize, key: &Key<'_>, counter: u8) {
        self.set_lru(db, key, self.access.of_frequency(db, counter));
    }

    fn set_lru(&mut self, db: usize, key: &Key<'_>, lru: Option<u32>) {
        if let (Some(lru), Some(mut record)) = (lru, self.lookup_again(db, key)) {
            record.set_lru(lru);
        }
    }

    // ---- work on many keys

    pub fn bulk(&mut self) -> BulkEditor<'_> {
        BulkEditor::new(self)
    }

    #[inline]
    pub fn snapshotter(&mut self) -> Snapshotter<'_> {
        Snapshotter::new(self)
    }

    /// Whether a snapshot walk is in progress, in which case the node must keep calling
    /// [`Snapshotter::step`]. The walk continues even after the snapshot is cancelled.
    #[inline]
    pub fn is_in_snapshot(&self) -> bool {
        self.snapshot.is_active()
    }

    /// Whether the snapshot has no room for more copies.
    #[inline]
    pub fn is_snapshot_full(&self) -> bool {
        self.snapshot.is_full()
    }

    /// Whether a write to this key would make the snapshot copy the key.
    pub fn write_needs_copy(&mut self, db: usize, key: &Key<'_>) -> bool {
        let found = self.dbs[db].probe(key, i64::MIN, &mut self.snapshot);
        matches!(found, Probe::Live(record) if record.needs_copy())
    }

    #[inline]
    pub fn eviction(&mut self) -> Eviction<'_> {
        Eviction::new(self)
    }

    pub fn evictable(&self) -> EvictableKeys<'_> {
        EvictableKeys { dbs: &self.dbs, policies: self.access.policies() }
    }

    pub fn defragmenter(&mut self) -> Defragmenter<'_> {
        Defragmenter::new(self)
    }
}

impl SlotKeys for Keyspace {
    fn keys_in_slot(&self, slot: Slot) -> usize {
        self.dbs.keys_in_slot(slot)
    }

    fn is_empty(&self) -> bool {
        self.total_keys() == 0
    }
}
