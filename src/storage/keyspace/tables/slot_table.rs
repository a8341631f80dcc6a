//! The keys of one slot: a table of records, and a table of the records that expire. The second
//! table points to records that the first one owns. Only this file may move or drop a record in a
//! table, so that both tables always agree. Only `db` looks up keys here. Handlers change a record
//! through [`RecordMut`].

#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::ops::Deref;

use base::alloc::Mover;
use base::hash::hash;
use base::resp::Blob;
use base::rng::Rng;
use base::slots::Slot;

use super::slot_counts::SlotCounts;
use crate::data::hashtable::{Entry, Found, Iter, Lookup, Stats, Table};
use crate::data::prefetch::prefetch;
use crate::keyspace::Key;
use crate::keyspace::expiry::fields::ExpiringHashes;
use crate::keyspace::expiry::streams::StreamIndex;
use crate::keyspace::snapshot::Snapshot;
use crate::value::record::Mark;
use crate::value::{NewValue, Record, Text, Type, Value, ValueMut, ValueRef};

impl Entry for Record {
    #[inline]
    fn key(&self) -> &[u8] {
        Record::key(self)
    }
}

/// A second pointer to a record of the same slot.
struct Alias(ManuallyDrop<Record>);

impl Alias {
    fn of(record: &Record) -> Self {
        // SAFETY: aliases exist only in `SlotTable::expires`, and are only read. Before a record
        // with an expiry leaves its table, `Alias::take` removes its alias. Before such a record
        // moves, `Alias::find` finds its alias, and the caller replaces the alias after the move.
        // Both tables are borrowed together, so no alias is read while its record is borrowed
        // mutably.
        Alias(unsafe { record.alias() })
    }

    /// Finds the alias of a record.
    ///
    /// # Panics
    /// If there is no alias. Without this check, an alias could outlive its record.
    fn find<'t>(expires: &'t mut Table<Alias>, hash: u64, record: &Record) -> &'t mut Alias {
        let alias = expires.get_mut(hash, record.key());
        alias.filter(|alias| alias.0.same(record)).expect("a record that expires has an alias")
    }

    /// Removes the alias of a record. Panics if there is none, like [`Alias::find`].
    fn take(expires: &mut Table<Alias>, hash: u64, record: &Record) {
        let alias = expires.remove(hash, record.key());
        assert!(
            alias.is_some_and(|alias| alias.0.same(record)),
            "a record that expires has an alias"
        );
    }
}

impl Entry for Alias {
    #[inline]
    fn key(&self) -> &[u8] {
        self.0.key()
    }
}

/// What the lists of a database have about a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listing {
    None,
    /// A hash is listed with this time.
    Hash(i64),
    /// A stream may be listed with its key.
    Stream,
}

impl Listing {
    #[inline]
    fn of(record: &Record) -> Listing {
        if is_listable(record) { Listing::of_value(record) } else { Listing::None }
    }

    #[inline(never)]
    fn of_value(record: &Record) -> Listing {
        match record.value() {
            ValueRef::Hash(hash) => hash.listed_at().map_or(Listing::None, Listing::Hash),
            ValueRef::Stream(_) => Listing::Stream,
            _ => Listing::None,
        }
    }
}

/// This check runs for every changed record, and most records have other types.
#[inline]
fn is_listable(record: &Record) -> bool {
    matches!(record.kind(), Type::Hash | Type::Stream)
}

/// Counts of a database: its keys, the keys that expire, and the hashes with fields that expire.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) keys: SlotCounts,
    pub(crate) expires: SlotCounts,
    /// The hashes with fields that expire, in all slots.
    pub(crate) fields: ExpiringHashes,
    pub(crate) streams: StreamIndex,
    /// The number that the database had when the last snapshot began. SWAPDB does not change it.
    pub(crate) label: usize,
}

impl Counts {
    pub(crate) fn new(slots: usize, label: usize) -> Self {
        Counts {
            keys: SlotCounts::new(slots),
            expires: SlotCounts::new(slots),
            label,
            ..Counts::default()
        }
    }

    /// Updates the lists of hashes and streams for a new or changed record. `old` is from before
    /// the change. Never moves the record.
    #[inline]
    fn note(&mut self, slot: Slot, hash: u64, old: Listing, record: &mut Record) {
        if old != Listing::None || is_listable(record) {
            self.note_in_lists(slot, hash, old, record);
        }
    }

    #[inline(never)]
    fn note_in_lists(&mut self, slot: Slot, hash: u64, old: Listing, record: &mut Record) {
        let old_ms = if let Listing::Hash(at_ms) = old { Some(at_ms) } else { None };
        let new_ms = match record.boxed_mut() {
            Some(ValueMut::Hash(fields)) => fields.relist(),
            _ => None,
        };
        self.fields.change((slot, hash as u32), old_ms, new_ms);
        if old == Listing::Stream || record.kind() == Type::Stream {
            self.streams.note(record);
        }
    }

    /// Removes a record from the lists of hashes and streams, before it leaves the database.
    #[inline]
    fn forget(&mut self, slot: Slot, record: &Record) {
        match Listing::of(record) {
            Listing::None => {}
            Listing::Hash(at_ms) => {
                self.fields.change((slot, hash(record.key()) as u32), Some(at_ms), None);
            }
            Listing::Stream => self.streams.forget(record.key()),
        }
    }

    /// Removes all records of a slot from the lists of hashes and streams.
    pub(crate) fn forget_table(&mut self, slot: Slot, table: &SlotTable) {
        if !self.fields.is_empty() || !self.streams.is_empty() {
            table.iter().for_each(|record| self.forget(slot, record));
        }
    }

    #[inline]
    pub(crate) fn of(&self, which: TableKind) -> &SlotCounts {
        match which {
            TableKind::Keys => &self.keys,
            TableKind::Expires => &self.expires,
        }
    }
}

/// Selects one of the two tables of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableKind {
    Keys,
    /// Keys with an expiry.
    Expires,
}

/// The keys of one slot.
///
/// Invariant: `expires` contains an alias for every record in `keys` with an expiry, and no other
/// aliases.
#[derive(Default)]
pub(crate) struct SlotTable {
    // This field is dropped first, while the records still exist.
    expires: Table<Alias>,
    keys: Table<Record>,
}

const _: () = assert!(size_of::<SlotTable>() == 64);

pub(crate) enum Probe<'t> {
    Live(RecordMut<'t>),
    Expired(Removable<'t>),
    Vacant,
}

impl SlotTable {
    /// Reserves space in an empty slot for `keys` keys, `expires` of which expire.
    pub(crate) fn reserve(&mut self, keys: usize, expires: usize) {
        self.keys.reserve(keys);
        self.expires.reserve(expires);
    }

    #[inline]
    pub(crate) fn get(&self, key: &Key<'_>) -> Option<&Record> {
        self.keys.get(key.hash, key.bytes)
    }

    /// Finds a hash that is listed with this time, by the low bits of its key's hash.
    pub(crate) fn listed_hash(&self, low_bits: u32, at_ms: i64) -> Option<&Record> {
        self.keys.bucket(low_bits).find(|record| {
            hash(record.key()) as u32 == low_bits && Listing::of(record) == Listing::Hash(at_ms)
        })
    }

    /// Looks up `key`. The result can change or remove the record.
    #[inline]
    pub(crate) fn probe<'t>(
        &'t mut self,
        key: &Key<'_>,
        now_ms: i64,
        bookkeeping: Bookkeeping<'t>,
    ) -> Probe<'t> {
        let Lookup::Found(found) = self.keys.lookup(key.hash, key.bytes) else {
            return Probe::Vacant;
        };
        let place = Place::new(key, &mut self.expires, bookkeeping);
        if found.get().is_expired(now_ms) {
            return Probe::Expired(Removable { found, place });
        }
        Probe::Live(RecordMut { record: found.into_mut(), place })
    }

    /// Stores a record. Returns the old record of the key.
    pub(crate) fn insert(
        &mut self,
        key: &Key<'_>,
        mut record: Record,
        (counts, snapshot): Bookkeeping<'_>,
    ) -> Option<Record> {
        let displaced = self.removable(key, (counts, snapshot)).map(Removable::remove);
        record.set_mark(snapshot.mark(key.slot));
        if record.has_expire() {
            self.expires.insert(key.hash, Alias::of(&record));
            counts.expires.increment(key.slot);
        }
        counts.note(key.slot, key.hash, Listing::None, &mut record);
        self.keys.insert(key.hash, record);
        counts.keys.increment(key.slot);
        displaced
    }

    /// Looks up `key` for removal, even if it has expired.
    pub(crate) fn removable<'t>(
        &'t mut self,
        key: &Key<'_>,
        bookkeeping: Bookkeeping<'t>,
    ) -> Option<Removable<'t>> {
        let Lookup::Found(found) = self.keys.lookup(key.hash, key.bytes) else {
            return None;
        };
        let place = Place::new(key, &mut self.expires, bookkeeping);
        Some(Removable { found, place })
    }

    /// Gives back a little of the room that `reserve` has made in vain.
    pub(crate) fn shrink_step(&mut self) {
        self.keys.shrink_step();
        self.expires.shrink_step();
    }

    pub(crate) fn expiring_buckets(&self) -> usize {
        self.expires.buckets()
    }

    pub(crate) fn iter(&self) -> Iter<'_, Record> {
        self.keys.iter()
    }

    /// Visits one bucket of a table. Returns the cursor of the next bucket.
    pub(crate) fn scan(&self, of: TableKind, cursor: u64, mut visit: impl FnMut(&Record)) -> u64 {
        match of {
            TableKind::Keys => self.keys.scan(cursor, visit),
            TableKind::Expires => self.expires.scan(cursor, |alias| visit(&alias.0)),
        }
    }

    /// Prefetches the memory that the next calls of [`SlotTable::relocate`] read.
    pub(crate) fn prefetch_visits(&self, cursor: u64) {
        self.keys.prefetch_scan(cursor);
    }

    /// Returns the prefetched records of some buckets, and the cursor of the next bucket.
    pub(crate) fn records_at(&mut self, cursor: u64) -> (Vec<Marked<'_>>, u64) {
        let (records, next) = self.keys.scan_many_mut(cursor);
        for record in &records {
            prefetch(record.address());
            prefetch(record.address().wrapping_add(63));
        }
        (records.into_iter().map(Marked).collect(), next)
    }

    /// Moves the memory of one bucket out of sparse pages. Passes each record to `visit`, together
    /// with whether the record has moved. `visit` may move the value, but not the record. Returns
    /// the cursor of the next bucket.
    pub(crate) fn relocate(
        &mut self,
        of: TableKind,
        cursor: u64,
        mover: &mut Mover,
        mut visit: impl FnMut(Marked<'_>, bool, &mut Mover),
    ) -> u64 {
        let SlotTable { keys, expires } = self;
        if of == TableKind::Expires {
            return expires.relocate(cursor, mover, |_, _| {});
        }
        keys.relocate(cursor, mover, |record, mover| {
            let must_move = record.must_move(mover);
            if must_move && record.has_expire() {
                let alias = Alias::find(expires, hash(record.key()), record);
                record.relocate();
                *alias = Alias::of(record);
            } else if must_move {
                record.relocate();
            }
            visit(Marked(record), must_move, mover);
        })
    }

    pub(crate) fn random(&self, of: TableKind, rng: &mut Rng) -> Option<&Record> {
        match of {
            TableKind::Keys => self.keys.random(rng),
            TableKind::Expires => self.expires.random(rng).map(|alias| &*alias.0),
        }
    }

    pub(crate) fn sample(
        &self,
        of: TableKind,
        rng: &mut Rng,
        count: usize,
        mut visit: impl FnMut(&Record),
    ) {
        match of {
            TableKind::Keys => self.keys.sample(rng, count, visit),
            TableKind::Expires => self.expires.sample(rng, count, |alias| visit(&alias.0)),
        }
    }

    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        self.keys.prefetch_bucket(hash);
    }

    #[inline]
    pub(crate) fn prefetch_record(&self, hash: u64) {
        self.keys.prefetch_entry(hash);
    }

    pub(crate) fn stats(&self, of: TableKind) -> Stats {
        match of {
            TableKind::Keys => self.keys.stats(),
            TableKind::Expires => self.expires.stats(),
        }
    }

    /// Returns the memory of a table in bytes, without the records.
    pub(crate) fn bytes(&self, of: TableKind) -> usize {
        match of {
            TableKind::Keys => self.keys.heap_bytes(),
            TableKind::Expires => self.expires.heap_bytes(),
        }
    }
}

/// The database's counts and the snapshot. Changing a record may affect both.
pub(crate) type Bookkeeping<'t> = (&'t mut Counts, &'t mut Snapshot);

/// Everything outside a record that a change of the record may affect.
struct Place<'t> {
    expires: &'t mut Table<Alias>,
    counts: &'t mut Counts,
    snapshot: &'t mut Snapshot,
    hash: u64,
    slot: Slot,
}

impl<'t> Place<'t> {
    #[inline]
    fn new(
        key: &Key<'_>,
        expires: &'t mut Table<Alias>,
        (counts, snapshot): Bookkeeping<'t>,
    ) -> Self {
        Place { expires, counts, snapshot, hash: key.hash, slot: key.slot }
    }
}

/// A record in its table. Only its mark may change, and its value may move to other memory.
pub(crate) struct Marked<'t>(&'t mut Record);

impl Deref for Marked<'_> {
    type Target = Record;

    #[inline]
    fn deref(&self) -> &Record {
        self.0
    }
}

impl Marked<'_> {
    #[inline]
    pub(crate) fn set_mark(&mut self, mark: Mark) {
        self.0.set_mark(mark);
    }

    /// Calls [`Snapshot::keep`], which never moves the record.
    pub(crate) fn keep(&mut self, snapshot: &mut Snapshot, label: usize) {
        snapshot.keep(label, self.0, false);
    }

    /// Moves some allocations of the value: see [`Record::relocate_value`].
    pub(crate) fn relocate_value(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        self.0.relocate_value(cursor, mover)
    }
}

/// A record in its table. Everything except its key may change.
pub struct RecordMut<'t> {
    record: &'t mut Record,
    place: Place<'t>,
}

impl Deref for RecordMut<'_> {
    type Target = Record;

    #[inline]
    fn deref(&self) -> &Record {
        self.record
    }
}

impl<'t> RecordMut<'t> {
    /// Returns the record for reading. The keyspace cannot change meanwhile.
    #[inline]
    pub fn into_ref(self) -> &'t Record {
        self.record
    }

    #[inline]
    pub fn set_lru(&mut self, lru: u32) {
        self.record.set_lru(lru);
    }

    // ---- before a change

    /// Gives the old record to the snapshot. Must be called before the value is edited or the
    /// expiry changes.
    #[inline]
    pub(in crate::keyspace) fn keep(&mut self) {
        if self.place.snapshot.is_active() {
            self.keep_now(false);
        }
    }

    #[cold]
    fn keep_now(&mut self, is_leaving: bool) {
        if !self.is_kept() {
            self.record.set_mark(self.place.snapshot.mark(self.place.slot));
            // This never moves the record, so its alias stays valid.
            self.place.snapshot.keep(self.place.counts.label, self.record, is_leaving);
        }
    }

    /// Must be called before the value is replaced or the record is removed. Does the same as
    /// [`RecordMut::keep`]. The snapshot also takes a frozen table, and leaves an empty one.
    #[inline]
    pub(in crate::keyspace) fn give_up(&mut self) {
        if self.place.snapshot.is_active() {
            self.give_up_now();
        }
    }

    #[cold]
    fn give_up_now(&mut self) {
        self.keep_now(true);
        if self.record.boxed_mut().is_some_and(ValueMut::is_frozen) {
            let (label, key) = (self.place.counts.label, self.record.key().to_vec());
            let old = Listing::of(self.record);
            self.place.snapshot.frozen.adopt(label, &key, || self.record.take_table());
            self.place.counts.note(self.place.slot, self.place.hash, old, self.record);
        }
    }

    /// Moves some allocations of the value: see [`Record::relocate_value`].
    pub(in crate::keyspace) fn relocate_value(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        self.record.relocate_value(cursor, mover)
    }

    /// Whether the snapshot already has the record, or does not need it.
    fn is_kept(&self) -> bool {
        !self.place.snapshot.lacks(self.record, self.place.slot)
    }

    /// Whether a change would make the snapshot copy the record.
    pub(in crate::keyspace) fn needs_copy(&self) -> bool {
        !self.is_kept() && !self.place.snapshot.avoids_copy(self.record)
    }

    // ---- changes

    /// Sets the value to the integer `n`. The expiry stays.
    #[inline]
    pub fn set_int(&mut self, n: i64) -> Option<Value> {
        self.give_up();
        if matches!(self.record.value(), ValueRef::Int(_)) {
            return self.record.set_int(n);
        }
        self.edit(|record| record.set_int(n))
    }

    /// Returns the bytes of the string for editing. The encoding becomes `raw`. Returns `None` for
    /// other types.
    pub fn text_mut(mut self) -> Option<&'t mut Text> {
        self.keep();
        if !self.record.is_boxed() {
            self.edit(|record| record.text_mut().is_some());
        }
        self.record.text_mut()
    }

    /// Like [`RecordMut::text_mut`], for a change of the whole string: see [`Text::edit`].
    pub fn string_mut(self) -> Option<&'t mut Vec<u8>> {
        self.text_mut().map(Text::edit)
    }

    /// Shares the bytes of a string that has its own allocation.
    pub fn share_string(self) -> Option<Blob> {
        self.record.share_string()
    }

    /// Returns the value for editing, if it has its own allocation.
    #[inline]
    pub fn into_boxed_mut(mut self) -> Option<ValueMut<'t>> {
        self.keep();
        self.record.boxed_mut()
    }

    /// Removes at most `max` fields of a hash that expired before `now_ms`. Returns their names
    /// and whether the hash is empty now.
    pub(in crate::keyspace) fn expire_fields(
        &mut self,
        now_ms: i64,
        max: usize,
    ) -> (Vec<Box<[u8]>>, bool) {
        self.keep();
        let removed = match self.record.boxed_mut() {
            Some(ValueMut::Hash(hash)) => {
                let removed = hash.remove_due(now_ms, max);
                (removed, hash.is_empty())
            }
            _ => (Vec::new(), false),
        };
        self.update_lists();
        removed
    }

    /// Removes a field of a hash if it expired before `now_ms`. Returns whether it was removed.
    pub(in crate::keyspace) fn expire_field(&mut self, field: &[u8], now_ms: i64) -> bool {
        self.keep();
        match self.record.boxed_mut() {
            Some(ValueMut::Hash(hash)) => hash.remove_if_due(field, now_ms),
            _ => false,
        }
    }

    /// Updates the database's lists of hashes and streams.
    pub(in crate::keyspace) fn update_lists(&mut self) {
        let old = Listing::of(self.record);
        self.place.counts.note(self.place.slot, self.place.hash, old, self.record);
    }

    /// Replaces the value and the expiry.
    #[inline]
    pub(in crate::keyspace) fn assign(
        &mut self,
        value: NewValue<'_>,
        expire_at: Option<i64>,
    ) -> Option<Value> {
        self.give_up();
        // Most strings replace one of similar length.
        if let (NewValue::Bytes(bytes), None) = (&value, expire_at)
            && self.record.overwrite(bytes)
        {
            return None;
        }
        self.edit(|record| record.assign(value, expire_at))
    }

    pub(in crate::keyspace) fn set_expire(&mut self, expire_at: Option<i64>) {
        self.keep();
        self.edit(|record| record.set_expire(expire_at));
    }

    /// Runs a change that may move the record, or add or remove its expiry. Updates the alias.
    #[inline]
    fn edit<R>(&mut self, change: impl FnOnce(&mut Record) -> R) -> R {
        let Place { expires, counts, hash, slot, .. } = &mut self.place;
        let (had, old) = (self.record.has_expire(), Listing::of(self.record));
        // The alias is found before the change, while it still points to the record.
        let alias = had.then(|| Alias::find(expires, *hash, self.record));
        let result = change(self.record);
        if let Some(alias) = alias {
            *alias = Alias::of(self.record);
        }
        match (had, self.record.has_expire()) {
            (true, false) => {
                Alias::take(expires, *hash, self.record);
                counts.expires.decrement(*slot);
            }
            (false, true) => {
                expires.insert(*hash, Alias::of(self.record));
                counts.expires.increment(*slot);
            }
            (true, true) | (false, false) => {}
        }
        counts.note(*slot, *hash, old, self.record);
        result
    }
}

/// A record in its table that can only be removed.
pub(crate) struct Removable<'t> {
    found: Found<'t, Record>,
    place: Place<'t>,
}

impl Removable<'_> {
    pub(crate) fn is_expired(&self, now_ms: i64) -> bool {
        self.found.get().is_expired(now_ms)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.found.get().heap_bytes()
    }

    /// The snapshot takes a frozen table. Then the returned record has an empty one.
    pub(crate) fn remove(mut self) -> Record {
        if self.place.snapshot.is_active() {
            let Place { expires, counts, snapshot, hash, slot } = &mut self.place;
            let place = Place { expires, counts, snapshot, hash: *hash, slot: *slot };
            RecordMut { record: self.found.get_mut(), place }.give_up();
        }
        let Place { expires, counts, hash, slot, .. } = self.place;
        let record = self.found.get();
        // The alias is removed first, while the record still exists.
        if record.has_expire() {
            Alias::take(expires, hash, record);
            counts.expires.decrement(slot);
        }
        counts.forget(slot, record);
        counts.keys.decrement(slot);
        self.found.remove()
    }
}
