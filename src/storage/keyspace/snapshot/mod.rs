//! Snapshots: a [`Recorder`] receives all keys as they were at one point in time. It receives them
//! in steps, while commands continue to run.
//!
//! A walk visits every bucket of every table. Before a record changes or leaves its table, the
//! recorder gets the old record, unless the snapshot has it already. A mark in each record shows
//! whether the snapshot has it. There are four marks. Each snapshot uses the next mark, so the
//! marks need not be reset.
//!
//! Small values are copied. A large value is not: a write to it never waits, and saves only the
//! part that it changes.
//! - A large string, list or stream is *lent*. The recorder's thread reads the same memory. A write
//!   copies the page of the string (`value/loan.rs`), or the node, that it changes.
//! - A large hash, set or sorted set is *frozen* (`frozen.rs`), and later steps read it. A write
//!   keeps the old state of the element that it changes. Sharing would not do here: scattered
//!   writes would soon copy all buckets.
//!
//! The walk copies a value of medium size, because that is the least work in total. A write treats
//! it as large, because a client waits.
//!
//! A snapshot of some slots visits only their tables. Their records get the next mark, and a second
//! walk gives them the current mark again. So the cost does not depend on the other slots.
//!
//! SWAPDB changes the number of a database. So each database also has a label: its number when the
//! snapshot began.

mod frozen;

use std::sync::Arc;

use base::slots::SlotSet;

use self::frozen::FrozenTables;
use super::access::Access;
use super::effects::garbage::{Bin, Garbage};
use super::tables::db::Db;
use super::tables::slot_table::Marked;
use super::{Keyspace, Sharding, Slot};
use crate::data::hashtable::SCAN_BATCH;
use crate::value::Record;
use crate::value::frozen::{Batch, Meter, Outline};
use crate::value::record::{Lent, Mark};

/// A step visits further buckets or slots only until it has met this many records.
const STEP_RECORDS: usize = 64;

/// Which access data a snapshot contains. It depends on maxmemory-policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Accesses {
    #[default]
    None,
    /// Idle times (LRU policies).
    Idle,
    /// Access frequencies (LFU policies).
    Frequency,
}

/// The access data of a key in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Used {
    None,
    /// Seconds since the last access.
    Idle(u64),
    /// The LFU counter.
    Frequency(u8),
}

/// How much data the recorder can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Free,
    /// The walk must pause.
    Scarce,
    /// The walk must pause. Clients that want to change a key must wait if the key would be copied
    /// for that.
    None,
}

/// Decides whether a value that could be lent or frozen is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Small,
    /// The walk copies the value, but a write does not.
    Medium,
    Large,
}

/// The record of a frozen table, without its elements.
#[derive(Clone, Debug)]
pub struct Head {
    pub key: Box<[u8]>,
    pub expire_at: Option<i64>,
    pub used: Used,
    pub outline: Outline,
}

/// Receives each record of a snapshot once. `db` is the label of its database.
pub trait Recorder: Send {
    fn copy(&mut self, db: usize, record: &Record, used: Used);

    fn borrow(&mut self, db: usize, lent: Lent, used: Used);

    /// Begins a frozen table. Until its last batch, other records may come, but no other table.
    fn begin_table(&mut self, db: usize, head: Head);

    fn continue_table(&mut self, batch: Batch);

    /// Precedes a cancel. Returns the records that wait for the end of a table, so that another
    /// thread frees them.
    fn cancel_table(&mut self) -> Option<Box<dyn Send>>;

    /// Takes tables that the keyspace has removed, and frees them.
    fn adopt(&mut self, db: usize, remains: Remains);

    /// How much data the recorder can take now.
    fn room(&self) -> Room;

    /// Whether the recorder can take a batch now. Records that wait for the end of the table do not
    /// count.
    fn has_room_for_batch(&self) -> bool;

    /// Counts the memory that frozen tables and lent values keep for the recorder.
    fn meter(&self) -> Meter;

    fn size(&self, record: &Record) -> Size;

    /// Notes that all records were sent.
    fn end(&mut self);
}

/// Tables that were removed before the walk had visited all of their records.
pub struct Remains {
    tables: Garbage,
    access_reader: AccessReader,
    mark: Mark,
}

impl Remains {
    /// Visits the records that the snapshot does not have yet.
    pub fn for_each(&self, mut visit: impl FnMut(&Record, Used)) {
        let tables = self.tables.tables().iter();
        for record in tables.flat_map(|table| table.iter()) {
            if record.mark() != self.mark {
                visit(record, self.access_reader.used(record));
            }
        }
    }
}

/// Computes the access data of records.
#[derive(Clone, Debug)]
struct AccessReader {
    accesses: Accesses,
    access: Access,
}

impl AccessReader {
    fn used(&self, record: &Record) -> Used {
        match self.accesses {
            Accesses::None => Used::None,
            Accesses::Idle => Used::Idle(self.access.idle_ms(record) / 1000),
            Accesses::Frequency => Used::Frequency(self.access.frequency(record)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The next step can follow at once.
    More,
    /// The next step must wait for the recorder.
    Waits,
    /// The walk has ended. The snapshot is complete, or was cancelled.
    Done,
}

/// The walk of a snapshot over all tables.
struct Walk {
    /// `None` if the snapshot was cancelled. Then the walk only sets marks.
    recorder: Option<Box<dyn Recorder>>,
    /// `None` for a snapshot of all slots.
    slots: Option<Arc<SlotSet>>,
    /// The mark that the walk sets.
    mark: Mark,
    access_reader: AccessReader,
    /// The label of the current database.
    db: usize,
    /// The cursor in the current database.
    cursor: u64,
    /// The number of bytes that this step may still copy.
    left: usize,
}

/// The state of the running snapshot, and the marks.
#[derive(Default)]
pub(super) struct Snapshot {
    /// The mark of new records and of records that the snapshot has. After a complete walk, all
    /// records have it.
    mark: Mark,
    /// The number of walks in a row that were interrupted by the next snapshot. If the number is
    /// not 0, some records still have the mark of an earlier snapshot.
    unfinished: u32,
    walk: Option<Walk>,
    /// Empty unless the walk has a recorder.
    pub(super) frozen: FrozenTables,
}

impl Snapshot {
    /// Whether a walk runs. If so, `RecordMut::keep` must run before a record changes.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.walk.is_some()
    }

    /// The mark of new records in a slot.
    #[inline]
    pub(super) fn mark(&self, slot: Slot) -> Mark {
        if self.is_active() { self.walked_mark(slot).unwrap_or(self.mark) } else { self.mark }
    }

    /// The mark that the running walk sets in a slot.
    #[cold]
    fn walked_mark(&self, slot: Slot) -> Option<Mark> {
        let covers = |walk: &&Walk| walk.slots.as_ref().is_none_or(|slots| slots.contains(slot));
        self.walk.as_ref().filter(covers).map(|walk| walk.mark)
    }

    /// Whether the running walk has yet to handle a record.
    pub(super) fn lacks(&self, record: &Record, slot: Slot) -> bool {
        self.walked_mark(slot).is_some_and(|mark| mark != record.mark())
    }

    /// Whether a snapshot of only some slots runs, and has this slot.
    pub(super) fn is_limited_to(&self, slot: Slot) -> bool {
        self.walk.as_ref().and_then(|walk| walk.slots.as_ref()).is_some_and(|it| it.contains(slot))
    }

    /// Sets the time from which idle times are computed.
    pub(super) fn set_clock(&mut self, access: &Access) {
        if let Some(walk) = &mut self.walk {
            walk.access_reader.access = access.clone();
        }
    }

    /// Whether writes to records that are not copied yet must wait.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        let recorder = self.walk.as_ref().and_then(|walk| walk.recorder.as_ref());
        recorder.is_some_and(|recorder| recorder.room() == Room::None)
    }

    /// Whether a write would lend or freeze a record instead of copying it.
    pub(super) fn avoids_copy(&self, record: &Record) -> bool {
        let recorder = self.walk.as_ref().and_then(|walk| walk.recorder.as_ref());
        record.can_avoid_copy()
            && recorder.is_some_and(|recorder| match recorder.size(record) {
                Size::Small => false,
                Size::Medium => !self.frozen.is_long(),
                Size::Large => true,
            })
    }

    pub(super) fn recorder(&mut self) -> Option<&mut Box<dyn Recorder>> {
        self.walk.as_mut()?.recorder.as_mut()
    }

    /// Copies, lends or freezes a record. `label` is the label of its database. `is_leaving` is
    /// true if the value is replaced or removed next. Never moves the record.
    pub(super) fn keep(&mut self, label: usize, record: &mut Record, is_leaving: bool) {
        let avoids_copy = self.avoids_copy(record);
        let Some(Walk { recorder: Some(recorder), access_reader, .. }) = &mut self.walk else {
            return;
        };
        let used = access_reader.used(record);
        if !avoids_copy {
            recorder.copy(label, record, used);
        } else if let Some(lent) = record.lend(&self.frozen.meter, is_leaving) {
            recorder.borrow(label, lent, used);
        } else {
            let outline = record.boxed_mut().and_then(|value| value.freeze(&self.frozen.meter));
            let outline = outline.expect("a large value can be lent or frozen");
            let (key, expire_at) = (record.key().into(), record.expire_at());
            self.frozen.push(label, Head { key, expire_at, used, outline });
        }
    }

    /// Gives the recorder the records that it lacks. Returns false if some are left for the next
    /// step. Each pass prefetches for the next one, so that the cache misses overlap.
    fn visit(&mut self, mut records: Vec<Marked<'_>>) -> bool {
        let Some(walk) = &mut self.walk else { return true };
        let (mark, label) = (walk.mark, walk.db);
        records.retain(|record| record.mark() != mark);
        let Some(recorder) = &mut walk.recorder else {
            records.iter_mut().for_each(|record| record.set_mark(mark));
            return true;
        };
        records.iter().for_each(|record| record.prefetch_value());
        let (mut count, len) = (0, records.len());
        while count < len && walk.left > 0 {
            walk.left = walk.left.saturating_sub(records[count].prefetch_rest());
            count += 1;
        }
        for (index, record) in records[..count].iter_mut().enumerate() {
            record.set_mark(mark);
            if record.can_avoid_copy() && recorder.size(record) == Size::Large {
                walk.left = 0;
                record.keep(self, label);
                return index + 1 == len;
            }
            recorder.copy(label, record, walk.access_reader.used(record));
        }
        count == len
    }

    /// Visits some buckets of the current database.
    fn walk_in(&mut self, db: &mut Db) {
        let Some(walk) = &self.walk else { return };
        let (slots, mut cursor, mut met) = (walk.slots.clone(), walk.cursor, 0);
        for _ in 0..SCAN_BATCH {
            let mut has_all = true;
            cursor = db.visit_buckets(slots.as_deref(), cursor, |records| {
                met += records.len();
                has_all = self.visit(records);
            });
            let (Some(walk), true) = (&mut self.walk, has_all) else { return };
            walk.cursor = cursor;
            walk.db += usize::from(cursor == 0);
            if cursor == 0 || walk.left == 0 || met >= STEP_RECORDS {
                return;
            }
        }
    }

    /// Whether removed tables may contain records that the snapshot does not have. `label` is the
    /// label of their database.
    pub(super) fn wants_tables(&self, label: usize) -> bool {
        let wants = |walk: &Walk| walk.recorder.is_some() && walk.slots.is_none();
        self.walk.as_ref().is_some_and(|walk| wants(walk) && walk.db <= label)
    }

    /// Gives removed tables to the recorder, which frees them.
    pub(super) fn adopt(&mut self, label: usize, tables: Garbage) {
        if let Some(Walk { recorder: Some(recorder), access_reader, .. }) = &mut self.walk {
            let (mark, access_reader) = (self.mark, access_reader.clone());
            recorder.adopt(label, Remains { tables, access_reader, mark });
        }
    }

    fn end_walk(&mut self) {
        let Some(walk) = &mut self.walk else { return };
        walk.recorder.iter_mut().for_each(|recorder| recorder.end());
        if walk.mark != self.mark {
            return self.cancel();
        }
        if walk.slots.is_none() {
            self.unfinished = 0;
        }
        self.walk = None;
    }

    /// Drops the recorder. A walk over some slots begins again, to set the current mark.
    fn cancel(&mut self) {
        if let Some(walk) = &mut self.walk {
            walk.recorder = None;
            if walk.mark != self.mark {
                (walk.mark, walk.db, walk.cursor) = (self.mark, 0, 0);
            }
        }
    }
}

/// Finds the database that had the number `label` when the snapshot began. Only SWAPDB changes
/// these numbers, so a search through all databases is rarely needed.
fn with_label(dbs: &mut [Db], label: usize) -> Option<&mut Db> {
    match dbs.get(label)?.label() == label {
        true => dbs.get_mut(label),
        false => dbs.iter_mut().find(|db| db.label() == label),
    }
}

/// Begins, continues and cancels snapshots. It borrows the tables that the walk reads, and the bin
/// that frees what frozen tables have kept.
pub struct Snapshotter<'a> {
    snapshot: &'a mut Snapshot,
    dbs: &'a mut [Db],
    bin: &'a mut Bin,
    access: &'a Access,
    cluster: bool,
    sharding: Sharding,
}

impl<'a> Snapshotter<'a> {
    #[inline]
    pub(super) fn new(keyspace: &'a mut Keyspace) -> Self {
        Snapshotter {
            snapshot: &mut keyspace.snapshot,
            dbs: &mut keyspace.dbs,
            bin: &mut keyspace.effects.bin,
            access: &keyspace.access,
            cluster: keyspace.cluster,
            sharding: keyspace.sharding,
        }
    }

    /// Begins a snapshot of the current keys. Cancels a running snapshot.
    pub fn begin(&mut self, recorder: Box<dyn Recorder>, accesses: Accesses) {
        self.begin_walk(recorder, accesses, None);
    }

    /// Works like [`Snapshotter::begin`] for the keys of some slots. If their tables are
    /// removed as a whole, the snapshot is cancelled.
    pub fn begin_slots(&mut self, recorder: Box<dyn Recorder>, slots: SlotSet) {
        self.begin_walk(recorder, Accesses::None, Some(Arc::new(slots)));
    }

    fn begin_walk(
        &mut self,
        recorder: Box<dyn Recorder>,
        accesses: Accesses,
        slots: Option<Arc<SlotSet>>,
    ) {
        self.thaw_tables();
        if let Some(walk) = &mut self.snapshot.walk {
            self.snapshot.unfinished += 1;
            if walk.slots.take().is_some() {
                // Some records have the next mark, so this counts as a walk that has just begun.
                self.snapshot.mark = self.snapshot.mark.next();
                (walk.mark, walk.db, walk.cursor) = (self.snapshot.mark, 0, 0);
            }
        }
        if self.snapshot.unfinished == Mark::COUNT - 1 {
            // Marks are reused in a cycle. A record with an old mark could count as already copied.
            // So the old walk must first give the current mark to all records.
            self.cancel();
            while self.snapshot.walk.is_some() {
                self.step(usize::MAX);
            }
        }
        let Snapshotter { snapshot, dbs, .. } = self;
        snapshot.frozen.meter = recorder.meter();
        dbs.iter_mut().enumerate().for_each(|(index, db)| db.set_label(index));
        let access_reader = AccessReader { accesses, access: self.access.clone() };
        let (mark, recorder) = (snapshot.mark.next(), Some(recorder));
        if slots.is_none() {
            snapshot.mark = mark;
        }
        snapshot.walk =
            Some(Walk { recorder, slots, mark, access_reader, db: 0, cursor: 0, left: 0 });
    }

    /// Cancels the running snapshot and drops the recorder.
    pub fn cancel(&mut self) {
        self.thaw_tables();
        self.snapshot.cancel();
    }

    /// Cancels the running snapshot if it covers only some slots.
    pub(super) fn cancel_slots(&mut self) {
        if self.snapshot.walk.as_ref().is_some_and(|walk| walk.slots.is_some()) {
            self.cancel();
        }
    }

    /// Gives the snapshot the next elements of a frozen table, or else the keys of the next few
    /// hash table buckets. Stops early after about `bytes` bytes. Frozen tables come first, because
    /// each write makes them keep more.
    pub fn step(&mut self, bytes: usize) -> Step {
        let Snapshotter { dbs, snapshot, .. } = self;
        let Some(walk) = &mut snapshot.walk else { return Step::Done };
        let has_room = |recorder: &dyn Recorder| match snapshot.frozen.is_empty() {
            true => recorder.room() == Room::Free,
            false => recorder.has_room_for_batch(),
        };
        if !walk.recorder.as_deref().is_none_or(has_room) {
            return Step::Waits;
        }
        walk.left = bytes;
        if !snapshot.frozen.is_empty() {
            self.read_frozen_table(bytes);
        } else if let Some(db) = with_label(dbs, walk.db) {
            snapshot.walk_in(db);
        } else {
            snapshot.end_walk();
        }
        Step::More
    }
}
