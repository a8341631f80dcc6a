//! One database, with one hash table per slot: a single one on a standalone node, and 16,384 in
//! cluster mode. The cost of counting, listing or deleting a slot thus depends only on the keys in
//! it.
//!
//! This is plain storage that knows nothing of clocks, clients or events. The keyspace adds all
//! side effects.
//!
//! A *hidden* slot holds keys that are stored here but not served, because of a slot migration
//! (`keyspace/hidden.rs`). Scans, counts and sampling skip it unless they say otherwise.

use std::sync::Arc;

use base::alloc::Mover;
use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;
use base::slots::SlotSet;

use super::blessed::{KeyHint, KeyHints, SCARCE_VICTIMS_RATIO, VictimList};
use super::key_indexes::KeyIndexes;
use super::slot_counts::SlotCounts;
use super::slot_table::{Counts, Marked, Probe, Removable, SlotTable, TableKind};
use crate::data::deadlines::Deadline;
use crate::data::hashtable::TableStats;
use crate::data::prefetch::prefetch;
use crate::keyspace::Key;
use crate::keyspace::effects::audit::{self, KeyAccess};
use crate::keyspace::expiry::fields::{ExpiringValues, next_expiry};
use crate::keyspace::expiry::streams::StreamIndex;
use crate::keyspace::snapshot::Snapshot;
use crate::value::Record;
use crate::value::extension::KeyIndex;

const SLOT_BITS: u32 = SLOTS.trailing_zeros();
/// The number of buckets that one step of the search for evictable keys visits.
const VICTIM_SEARCH_BUCKETS: usize = 16;
/// Eviction waits until that search has found this many keys, or half of all. It would otherwise
/// evict the newest keys first, because they are listed without a search.
const LISTED_VICTIMS_MIN: usize = 256;

const _: () = assert!(SLOTS.is_power_of_two());

/// The tables of a database, in the order of the slots.
pub(crate) type Tables = Vec<SlotTable>;

/// One database: its tables, and the counts and indexes that span them.
pub struct Db {
    /// The number of slots: 1 or `SLOTS`.
    slots: usize,
    /// The slot of all keys, if the database is unsharded (`keyspace/sharding.rs`).
    only_slot: Option<Slot>,
    /// Empty until the first key arrives.
    tables: Tables,
    counts: Counts,
    /// The hidden slots, remembered because `counts` is only set up when the first key arrives.
    hidden: Option<Arc<SlotSet>>,
    /// The moving average of the keys' time to live, in milliseconds (INFO: avg_ttl).
    pub(in crate::keyspace) avg_ttl: i64,
    expiry_walk: ExpiryWalk,
}

/// The slots that a cursor iterates over.
#[derive(Clone, Copy)]
enum SlotFilter<'a> {
    /// The slots that are not hidden and have entries in this kind of table.
    Visible(TableKind),
    /// Visible and hidden slots, optionally restricted to a set.
    Stored(Option<&'a SlotSet>),
}

/// The position of the active expiry, which visits the buckets in the order of their indexes. The
/// order of SCAN is unsuitable here, because it visits all even indexes first. If the expiry did
/// the same, it would first remove keys from the even buckets. Then the table would shrink while
/// the odd buckets are still full.
#[derive(Debug, Default)]
struct ExpiryWalk {
    slot: Slot,
    bucket: u64,
    /// The number of buckets to visit before the next slot.
    left: usize,
}

impl Db {
    pub(crate) fn new(slots: usize, only_slot: Option<Slot>) -> Self {
        Db {
            slots,
            only_slot,
            tables: Vec::new(),
            counts: Counts::default(),
            hidden: None,
            avg_ttl: 0,
            expiry_walk: ExpiryWalk::default(),
        }
    }

    /// Creates an empty database with the same slot layout.
    pub(crate) fn new_alike(&self) -> Db {
        Db::new(self.slots, self.only_slot)
    }

    /// Whether the name of a key decides its slot.
    pub(super) fn is_sharded(&self) -> bool {
        self.slots > 1 && self.only_slot.is_none()
    }

    pub(super) fn is_hidden(&self, slot: Slot) -> bool {
        self.hidden.as_ref().is_some_and(|hidden| hidden.contains(slot))
    }

    /// Hashes a key for a lookup in this database.
    pub(crate) fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        Key::new(bytes, self.slots > 1)
    }

    /// Returns the key with the slot that it has in this database.
    #[inline(always)]
    fn with_local_slot<'a>(&self, key: &Key<'a>) -> Key<'a> {
        Key { slot: self.only_slot.unwrap_or(key.slot), ..*key }
    }

    #[inline]
    fn table(&self, slot: Slot) -> Option<&SlotTable> {
        self.tables.get(slot.index())
    }

    #[inline]
    pub(crate) fn counts(&self, of: TableKind) -> &SlotCounts {
        self.counts.of(of)
    }

    /// Returns the number of keys that have an expiry.
    #[inline]
    pub fn expires_len(&self) -> usize {
        self.counts.expires.total()
    }

    /// Returns the number of keys in a slot, even if it is hidden.
    pub fn count_in_slot(&self, slot: Slot) -> usize {
        self.counts.keys.in_slot(slot)
    }

    /// Returns how many values have fields that expire (INFO: subexpiry).
    pub fn field_expiring_len(&self) -> usize {
        self.counts.fields.len()
    }

    /// Returns the moving average of the keys' time to live (INFO: avg_ttl).
    pub fn avg_ttl_ms(&self) -> i64 {
        self.avg_ttl
    }

    /// The hashes and sets with elements that expire.
    #[inline]
    pub(crate) fn field_expiries(&self) -> &ExpiringValues {
        &self.counts.fields
    }

    /// The number of sets in [`Db::field_expiries`].
    pub(crate) fn expiring_sets(&self) -> usize {
        self.counts.expiring_sets
    }

    #[inline]
    pub(crate) fn streams(&self) -> &StreamIndex {
        &self.counts.streams
    }

    /// Returns the RDB version that the values of native module types need, if there are any.
    pub(crate) fn native_version(&self) -> Option<u16> {
        self.counts.native.keys().next_back().copied()
    }

    /// Whether a key has a field or member that expires before `now_ms`.
    #[inline]
    pub(crate) fn has_due_fields(&self, key: &Key<'_>, now_ms: i64) -> bool {
        self.counts.fields.get(0).is_some_and(|first| first.at_ms < now_ms)
            && self.get(key).and_then(next_expiry).is_some_and(|at_ms| at_ms < now_ms)
    }

    /// Returns the record that an entry of [`Db::field_expiries`] refers to.
    pub(crate) fn listed_value(&self, deadline: Deadline<(Slot, u32)>) -> &Record {
        let (slot, low_bits) = deadline.hint;
        let found = self.tables[slot.index()].listed_value(low_bits, deadline.at_ms);
        found.expect("each deadline has a record")
    }

    #[inline]
    pub(crate) fn get(&self, key: &Key<'_>) -> Option<&Record> {
        audit::key(key.bytes, KeyAccess::Read);
        self.table(self.with_local_slot(key).slot)?.get(key)
    }

    /// Looks up a key for a change or a removal. A key with an expiry before `now_ms` is reported
    /// as expired.
    #[inline]
    pub(crate) fn probe<'t>(
        &'t mut self,
        key: &Key<'_>,
        now_ms: i64,
        snapshot: &'t mut Snapshot,
    ) -> Probe<'t> {
        audit::key(key.bytes, KeyAccess::Read);
        let key = &self.with_local_slot(key);
        match self.tables.get_mut(key.slot.index()) {
            Some(table) => table.probe(key, now_ms, (&mut self.counts, snapshot)),
            None => Probe::Vacant,
        }
    }

    /// Allocates the tables, unless they exist already.
    fn make_tables(&mut self) {
        if self.tables.is_empty() {
            self.tables.resize_with(self.slots, SlotTable::default);
            self.counts = Counts::new(self.slots, self.counts.label);
            if self.hidden.is_some() {
                self.set_hidden(self.hidden.clone());
            }
        }
    }

    pub(crate) fn set_hidden(&mut self, hidden: Option<Arc<SlotSet>>) {
        for slot in self.hidden.iter().chain(&hidden).flat_map(|slots| slots.iter()) {
            let is_hidden = hidden.as_ref().is_some_and(|hidden| hidden.contains(slot));
            self.counts.keys.set_hidden(slot, is_hidden);
            self.counts.expires.set_hidden(slot, is_hidden);
            if let Some(blessed) = &mut self.counts.blessed {
                blessed.set_hidden(slot, is_hidden);
            }
        }
        self.hidden = hidden;
    }

    /// The number of keys, including hidden ones.
    pub(crate) fn stored_keys(&self) -> usize {
        self.counts.keys.total() + self.counts.keys.hidden_total()
    }

    /// Reserves space for `keys` keys, `expires` of which expire. Does this only for an empty
    /// database of a standalone node. In cluster mode, the number of keys per slot is not known.
    pub(crate) fn reserve(&mut self, keys: usize, expires: usize) {
        if self.slots == 1 && self.counts.keys.total() == 0 && keys > 0 {
            self.make_tables();
            self.tables[0].reserve(keys, expires);
        }
    }

    /// Stores a record. Returns the old record of the key.
    pub(crate) fn insert(
        &mut self,
        key: &Key<'_>,
        record: Record,
        snapshot: &mut Snapshot,
    ) -> Option<Record> {
        audit::key(key.bytes, KeyAccess::Change);
        self.make_tables();
        let key = &self.with_local_slot(key);
        self.tables[key.slot.index()].insert(key, record, (&mut self.counts, snapshot))
    }

    /// Looks up `key` for removal, even if it has expired.
    pub(crate) fn removable<'t>(
        &'t mut self,
        key: &Key<'_>,
        snapshot: &'t mut Snapshot,
    ) -> Option<Removable<'t>> {
        audit::key(key.bytes, KeyAccess::Read);
        let key = &self.with_local_slot(key);
        self.tables.get_mut(key.slot.index())?.removable(key, (&mut self.counts, snapshot))
    }

    /// Returns a module's index, or `None` if it is empty. It also lists keys that have expired but
    /// are still stored, and those of hidden slots.
    pub fn key_index<T: KeyIndex>(&self) -> Option<&T> {
        self.counts.key_indexes.get()
    }

    /// Takes out the indexes of the module types, so that [`Db::take_tables`] need not free them.
    pub(crate) fn take_key_indexes(&mut self) -> KeyIndexes {
        std::mem::take(&mut self.counts.key_indexes)
    }

    /// Takes out all tables. The database is empty afterwards.
    pub(crate) fn take_tables(&mut self) -> Tables {
        audit::any_key(KeyAccess::Change);
        let mut emptied = Db { hidden: self.hidden.take(), ..self.new_alike() };
        emptied.set_label(self.label());
        std::mem::replace(self, emptied).tables
    }

    /// Returns the index of this database at the start of the last snapshot. SWAPDB may have
    /// changed the index since then.
    pub(crate) fn label(&self) -> usize {
        self.counts.label
    }

    pub(crate) fn set_label(&mut self, label: usize) {
        self.counts.label = label;
    }

    /// Takes out the table of a slot. The slot is empty afterwards.
    pub(crate) fn take_slot(&mut self, slot: Slot) -> Option<SlotTable> {
        audit::any_key(KeyAccess::Change);
        let table = std::mem::take(self.tables.get_mut(slot.index())?);
        self.counts.keys.clear_slot(slot);
        self.counts.expires.clear_slot(slot);
        if let Some(blessed) = &mut self.counts.blessed {
            blessed.clear_slot(slot);
        }
        self.counts.forget_table(slot, &table);
        Some(table)
    }

    /// Iterates over all keys, including expired keys.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        audit::any_key(KeyAccess::Read);
        let next = |from| self.counts.keys.next_used(from);
        let slots = std::iter::successors(next(Slot(0)), move |slot| next(Slot(slot.0 + 1)));
        slots.flat_map(|slot| self.tables[slot.index()].iter())
    }

    pub fn iter_slot(&self, slot: Slot) -> impl Iterator<Item = &Record> {
        audit::any_key(KeyAccess::Read);
        self.table(slot).into_iter().flat_map(SlotTable::iter)
    }

    /// Visits one bucket and returns the cursor of the next one. A scan begins with the cursor 0
    /// and has ended when 0 is returned. In cluster mode, the low bits of a cursor are the slot.
    /// Any cursor is valid.
    pub(crate) fn scan_bucket(
        &self,
        of: TableKind,
        cursor: u64,
        visit: impl FnMut(&Record),
    ) -> u64 {
        audit::any_key(KeyAccess::Read);
        let Some((slot, position)) = self.split_cursor(SlotFilter::Visible(of), cursor) else {
            return 0;
        };
        let next = self.table(slot).map_or(0, |table| table.scan(of, position, visit));
        self.join_cursor(SlotFilter::Visible(of), slot, next)
    }

    /// Works like [`Db::scan`] for one bucket, but also visits hidden keys.
    pub fn scan_stored(&self, cursor: u64, visit: impl FnMut(&Record)) -> u64 {
        let Some((slot, position)) = self.split_cursor(SlotFilter::Stored(None), cursor) else {
            return 0;
        };
        self.join_cursor(
            SlotFilter::Stored(None),
            slot,
            self.scan_slot_bucket(slot, position, visit),
        )
    }

    /// Visits one bucket of the keys of a slot. Returns the next cursor in this slot, or 0.
    pub(crate) fn scan_slot_bucket(
        &self,
        slot: Slot,
        cursor: u64,
        visit: impl FnMut(&Record),
    ) -> u64 {
        audit::any_key(KeyAccess::Read);
        self.table(slot).map_or(0, |table| table.scan(TableKind::Keys, cursor, visit))
    }

    /// Prefetches the memory that the next calls of [`Db::relocate_bucket`] read. Stops at the end
    /// of a slot.
    pub(crate) fn prefetch_visits(&self, cursor: u64) {
        if let Some((slot, position)) = self.split_cursor(SlotFilter::Stored(None), cursor)
            && let Some(table) = self.table(slot)
        {
            table.prefetch_visits(position);
        }
    }

    /// Visits some buckets of one slot like [`Db::scan_bucket`], in `slots` or in all slots, even
    /// if they are hidden. `visit` may also set the snapshot marks of the records.
    pub(crate) fn visit_buckets(
        &mut self,
        slots: Option<&SlotSet>,
        cursor: u64,
        visit: impl FnOnce(Vec<Marked<'_>>),
    ) -> u64 {
        let Some((slot, position)) = self.split_cursor(SlotFilter::Stored(slots), cursor) else {
            return 0;
        };
        let table = self.tables.get_mut(slot.index());
        let (records, next) = table.map(|table| table.records_at(position)).unwrap_or_default();
        visit(records);
        self.join_cursor(SlotFilter::Stored(slots), slot, next)
    }

    /// Defragments one bucket: see [`SlotTable::relocate`]. Cursors are those of
    /// [`Db::scan_bucket`].
    pub(crate) fn relocate_bucket(
        &mut self,
        of: TableKind,
        cursor: u64,
        mover: &mut Mover,
        visit: impl FnMut(Marked<'_>, bool, &mut Mover),
    ) -> u64 {
        let Some((slot, position)) = self.split_cursor(SlotFilter::Visible(of), cursor) else {
            return 0;
        };
        let table = self.tables.get_mut(slot.index());
        let next = table.map_or(0, |table| table.relocate(of, position, mover, visit));
        self.join_cursor(SlotFilter::Visible(of), slot, next)
    }

    /// The first slot with keys at or after `from`.
    #[inline]
    fn next_slot(&self, filter: SlotFilter<'_>, from: Slot) -> Option<Slot> {
        let keys = &self.counts.keys;
        match filter {
            SlotFilter::Visible(of) => self.counts.of(of).next_used(from),
            SlotFilter::Stored(None) => keys.next_stored(from),
            SlotFilter::Stored(Some(slots)) => {
                let after = |slot: &Slot| slots.next_from(Slot(slot.0 + 1));
                std::iter::successors(slots.next_from(from), after)
                    .find(|&slot| keys.in_slot(slot) > 0)
            }
        }
    }

    /// Splits a cursor into its slot and the cursor of that slot's table.
    fn split_cursor(&self, filter: SlotFilter<'_>, cursor: u64) -> Option<(Slot, u64)> {
        let slot_bits = self.slot_bits();
        let from = Slot((cursor & ((1 << slot_bits) - 1)) as u16);
        let slot = self.next_slot(filter, from)?;
        Some((slot, if slot == from { cursor >> slot_bits } else { 0 }))
    }

    /// Builds a cursor from a slot and the cursor `next` of its table.
    fn join_cursor(&self, filter: SlotFilter<'_>, slot: Slot, next: u64) -> u64 {
        if next != 0 {
            return (next << self.slot_bits()) | u64::from(slot.0);
        }
        // After the end of a slot, the scan continues with the next slot.
        self.next_slot(filter, Slot(slot.0 + 1)).map_or(0, |slot| u64::from(slot.0))
    }

    /// The number of low bits of a cursor that name its slot: 0 without cluster mode.
    pub(crate) fn slot_bits(&self) -> u32 {
        if self.slots > 1 { SLOT_BITS } else { 0 }
    }

    /// Visits the next bucket of the keys that expire. Repeated calls visit all of them.
    pub(crate) fn visit_expiring(&mut self, visit: impl FnMut(&Record)) {
        let counts = &self.counts.expires;
        let walk = &mut self.expiry_walk;
        // When this slot is finished, move on to the next one with expiring keys, wrapping around.
        if walk.left == 0 || counts.in_slot(walk.slot) == 0 || counts.is_hidden(walk.slot) {
            let next = counts.next_used(Slot(walk.slot.0 + 1));
            let Some(slot) = next.or_else(|| counts.next_used(Slot(0))) else { return };
            let left = self.tables[slot.index()].expiring_buckets();
            *walk = ExpiryWalk { slot, bucket: 0, left };
        }

        let ExpiryWalk { slot, bucket, .. } = *walk;
        walk.bucket += 1;
        walk.left -= 1;
        let table = &mut self.tables[slot.index()];
        // Loading a snapshot may have reserved room for keys that had already expired. Without
        // shrinking, their empty buckets would use up the time of each cycle.
        table.shrink_step();
        table.scan(TableKind::Expires, bucket, visit);
    }

    /// Returns a random record. All records are equally likely.
    pub(crate) fn random(&self, of: TableKind, rng: &mut Rng) -> Option<&Record> {
        audit::any_key(KeyAccess::Read);
        self.table(self.random_slot(of, rng)?)?.random(of, rng)
    }

    /// Visits up to `count` records from random places.
    pub(crate) fn sample(
        &self,
        of: TableKind,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) {
        let mut left = count;
        // A slot may have too few keys, so this loop may need several slots. It never needs more
        // than `count`.
        for _ in 0..count {
            let Some(table) = self.random_slot(of, rng).and_then(|slot| self.table(slot)) else {
                return;
            };
            table.sample(of, rng, left, |record| {
                left = left.saturating_sub(1);
                visit(record);
            });
            if left == 0 || self.slots == 1 {
                return;
            }
        }
    }

    /// The blessed keys, including the hidden ones.
    pub(crate) fn blessed_hints(&self) -> Option<&KeyHints> {
        self.counts.blessed.as_ref().map(|blessed| &blessed.hints)
    }

    /// Iterates over the records that a hint may refer to.
    pub(crate) fn hinted(&self, hint: KeyHint) -> impl Iterator<Item = &Record> {
        self.tables[hint.slot.index()].with_low_bits(hint.low_bits)
    }

    pub(crate) fn blessed_len(&self, of: TableKind) -> usize {
        self.counts.blessed.as_ref().map_or(0, |blessed| blessed.count(of))
    }

    pub(crate) fn unblessed_len(&self, of: TableKind) -> usize {
        self.counts(of).total() - self.blessed_len(of)
    }

    /// Visits about `count` random records that are not blessed, of which there must be at least
    /// one. The time is bounded, so a call may find none, but repeated calls will.
    pub(crate) fn sample_unblessed(
        &mut self,
        of: TableKind,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) {
        let ratio = self.blessed_len(of) / self.unblessed_len(of);
        if ratio > SCARCE_VICTIMS_RATIO {
            self.sample_victim_list(of, rng, count, &mut visit);
            return;
        }

        self.sample(of, rng, count.saturating_mul(1 + ratio), |record| {
            if !record.is_blessed() {
                visit(record);
            }
        });
    }

    #[cold]
    fn sample_victim_list(
        &mut self,
        of: TableKind,
        rng: &mut Rng,
        count: usize,
        visit: &mut dyn FnMut(&Record),
    ) {
        let unblessed = self.unblessed_len(of);
        let mut list = self.victim_list(of).take().unwrap_or_default();
        if list.hints.len() < unblessed {
            self.search_victims(of, &mut list);
        }

        if list.hints.len() >= LISTED_VICTIMS_MIN.min(unblessed / 2) {
            let hints = (0..count.min(unblessed)).map_while(|_| list.hints.random(rng));
            for record in hints.flat_map(|hint| self.hinted(hint)) {
                if !record.is_blessed() && (of == TableKind::Keys || record.has_expire()) {
                    visit(record);
                }
            }
        }
        *self.victim_list(of) = Some(list);
    }

    fn victim_list(&mut self, of: TableKind) -> &mut Option<VictimList> {
        &mut self.counts.blessed.as_mut().expect("some keys are blessed").victims[of as usize]
    }

    /// Adds the evictable keys of the next few buckets to the list. Starts over at the end.
    fn search_victims(&self, of: TableKind, list: &mut VictimList) {
        let filter = SlotFilter::Visible(of);
        for _ in 0..VICTIM_SEARCH_BUCKETS {
            let Some((slot, position)) = self.split_cursor(filter, list.cursor) else {
                list.cursor = 0;
                continue;
            };
            let next = self.tables[slot.index()].scan(of, position, |record| {
                if !record.is_blessed() {
                    list.hints.insert_if_absent(KeyHint::of(slot, record));
                }
            });
            list.cursor = self.join_cursor(filter, slot, next);
        }
    }

    /// Returns a random slot. The probability of a slot is proportional to its number of keys.
    fn random_slot(&self, of: TableKind, rng: &mut Rng) -> Option<Slot> {
        let counts = self.counts.of(of);
        let total = counts.total() as u64;
        (total > 0).then(|| counts.slot_of_nth(rng.below(total) as usize))
    }

    /// First step of prefetching, which only saves time in cluster mode: prefetches the table of a
    /// key. All three steps ignore `only_slot`. That makes them useless in an unsharded database,
    /// but costs the other databases nothing.
    #[inline]
    pub fn prefetch_table(&self, key: &Key<'_>) {
        if let Some(table) = self.table(key.slot) {
            prefetch(&raw const *table);
        }
    }

    /// Second step: prefetches the bucket of the key.
    #[inline]
    pub fn prefetch_bucket(&self, key: &Key<'_>) {
        if let Some(table) = self.table(key.slot) {
            table.prefetch_bucket(key.hash);
        }
    }

    /// Last step, some time later: prefetches the record of the key.
    #[inline]
    pub fn prefetch_record(&self, key: &Key<'_>) {
        if let Some(table) = self.table(key.slot) {
            table.prefetch_record(key.hash);
        }
    }

    /// Returns the statistics of each slot's table (DEBUG HTSTATS): first for all keys, then for
    /// keys with an expiry.
    pub fn table_stats(&self) -> [Vec<TableStats>; 2] {
        let stats = |of| self.tables.iter().map(|table| table.stats(of)).collect();
        [TableKind::Keys, TableKind::Expires].map(stats)
    }

    /// Returns the size in bytes of the key tables and of the expiry tables. The records do not
    /// count. The loop skips slots without keys, because their tables are empty.
    pub fn table_bytes(&self) -> [usize; 2] {
        let Counts { keys, expires, .. } = &self.counts;
        // Each `SlotTable` holds both tables, so half of the vector counts for each.
        let vector_bytes = self.tables.capacity() * size_of::<SlotTable>() / 2;
        let mut bytes = [vector_bytes + keys.heap_bytes(), vector_bytes + expires.heap_bytes()];
        bytes[0] += self.counts.blessed.as_ref().map_or(0, |blessed| blessed.heap_bytes());

        let mut next = keys.next_stored(Slot(0));
        while let Some(slot) = next {
            let table = &self.tables[slot.index()];
            bytes[0] += table.bytes(TableKind::Keys);
            bytes[1] += table.bytes(TableKind::Expires);
            next = keys.next_stored(Slot(slot.0 + 1));
        }
        bytes
    }
}
