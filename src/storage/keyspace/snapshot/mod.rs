//! Point-in-time snapshots without fork. A [`SnapshotRecorder`] receives every key as it was when
//! the snapshot began, in small steps, while commands continue to run.
//!
//! A *walk* visits every bucket of every table. If a command is about to change or remove a record
//! that the walk has not reached, the recorder gets the old record first. A two-bit *mark* in each
//! record shows whether the snapshot already has it. Each snapshot uses the next of the four marks,
//! so that they never need to be reset.
//!
//! Small values are simply copied. Large values are not, so that a write to one never has to wait
//! and preserves only the part that it changes:
//! - A large string, list or stream is *lent*: the recorder's thread reads the same memory, and a
//!   write copies only the string page (`value/loan.rs`) or the node that it changes.
//! - A large hash, set or sorted set is *frozen* (`frozen.rs`) and read by later steps. A write
//!   preserves the old state of the element that it changes. Copy-on-write would not help here,
//!   because scattered writes would soon copy all buckets.
//!
//! A medium-sized value is copied by the walk, because that is the least work overall, but is
//! treated as large by a write, because a client is waiting.
//!
//! A snapshot of only some slots visits only their tables and gives their records the next mark. A
//! second walk then restores the current mark, so the cost is independent of the other slots.
//!
//! Because SWAPDB changes the number of a database, each database also has a *label*: the number
//! that it had when the snapshot began.

mod frozen;

use std::sync::Arc;

use base::slots::SlotSet;

use self::frozen::FrozenTables;
use super::access::Access;
use super::effects::garbage::{Garbage, GarbageBin};
use super::policy::EvictionOrder;
use super::tables::db::Db;
use super::tables::slot_table::Marked;
use super::{Keyspace, Sharding, Slot};
use crate::data::hashtable::SCAN_BATCH;
use crate::value::Record;
use crate::value::frozen::{FrozenBatch, MemoryMeter, TableOutline};
use crate::value::record::{LentRecord, SnapshotMark};

/// A step stops visiting further buckets or slots once it has seen this many records.
const STEP_RECORDS: usize = 64;

/// The access data of a key in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessData {
    None,
    /// Seconds since the last access.
    Idle(u64),
    /// The LFU counter.
    Frequency(u8),
}

/// The backpressure that the recorder applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecorderRoom {
    /// The recorder can take more records.
    Free,
    /// The walk must pause.
    Scarce,
    /// The walk must pause, and so must writes that would cause a key to be copied.
    None,
}

/// The size class of a value, which decides whether it is copied rather than lent or frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeClass {
    Small,
    /// The walk copies the value, but a write does not.
    Medium,
    Large,
}

/// The record of a frozen table, without its elements.
#[derive(Clone, Debug)]
pub struct TableHeader {
    pub key: Box<[u8]>,
    pub expire_at: Option<i64>,
    pub is_blessed: bool,
    pub used: AccessData,
    pub outline: TableOutline,
}

/// Receives each record of a snapshot once. `db` is the label of its database.
pub trait SnapshotRecorder: Send {
    /// Copies a record, which may change as soon as the call returns.
    fn copy(&mut self, db: usize, record: &Record, used: AccessData);

    /// Takes a record that shares its value's memory with the keyspace.
    fn borrow(&mut self, db: usize, lent: LentRecord, used: AccessData);

    /// Begins a frozen table. Other records may arrive before its last batch, but no other table.
    fn begin_table(&mut self, db: usize, head: TableHeader);

    fn continue_table(&mut self, batch: FrozenBatch);

    /// Called before the snapshot is cancelled. Returns the records that were held back until the
    /// end of the current table, so that they can be freed in the background.
    fn cancel_table(&mut self) -> Option<Box<dyn Send>>;

    /// Takes tables that the keyspace has removed, and frees them.
    fn adopt(&mut self, db: usize, tables: DetachedTables);

    /// How much data the recorder can take now.
    fn room(&self) -> RecorderRoom;

    /// Whether the recorder can take a batch now. Records that wait for the end of the table do not
    /// count.
    fn has_room_for_batch(&self) -> bool;

    /// Counts the memory that frozen tables and lent values keep for the recorder.
    fn meter(&self) -> MemoryMeter;

    fn size(&self, record: &Record) -> SizeClass;

    /// Called after the last record.
    fn end(&mut self);
}

/// Tables that were removed before the walk had visited all of their records.
pub struct DetachedTables {
    tables: Garbage,
    label: usize,
    access_reader: AccessReader,
    mark: SnapshotMark,
}

impl DetachedTables {
    /// Visits the records that the snapshot does not have yet.
    pub fn for_each(&self, mut visit: impl FnMut(&Record, AccessData)) {
        let tables = self.tables.tables().iter();
        for record in tables.flat_map(|table| table.iter()) {
            if record.mark() != self.mark {
                visit(record, self.access_reader.used(self.label, record));
            }
        }
    }
}

/// Computes the access data that a record needs under the eviction policy that its database had
/// when the snapshot began. `None` if the snapshot contains no access data.
#[derive(Clone, Debug)]
struct AccessReader(Option<Access>);

impl AccessReader {
    fn used(&self, label: usize, record: &Record) -> AccessData {
        let Some(access) = &self.0 else { return AccessData::None };
        match access.policies().of(label).order() {
            Some(EvictionOrder::Lru | EvictionOrder::Lrm) => {
                AccessData::Idle(access.idle_ms(record) / 1000)
            }
            Some(EvictionOrder::Lfu) => AccessData::Frequency(access.frequency(record)),
            Some(EvictionOrder::Ttl | EvictionOrder::Random) | None => AccessData::None,
        }
    }
}

/// The result of [`Snapshotter::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkProgress {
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
    recorder: Option<Box<dyn SnapshotRecorder>>,
    /// `None` for a snapshot of all slots.
    slots: Option<Arc<SlotSet>>,
    /// The mark that the walk sets.
    mark: SnapshotMark,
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
pub(crate) struct Snapshot {
    /// The mark of new records and of records that the snapshot has. After a complete walk, all
    /// records have it.
    mark: SnapshotMark,
    /// The number of consecutive walks that were interrupted by the next snapshot. While it is not
    /// 0, some records may still have the mark of an earlier snapshot.
    unfinished: u32,
    /// `None` while no snapshot is running.
    walk: Option<Walk>,
    /// The frozen tables that are still to be read. Empty unless the walk has a recorder.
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
    pub(super) fn mark(&self, slot: Slot) -> SnapshotMark {
        if self.is_active() { self.walked_mark(slot).unwrap_or(self.mark) } else { self.mark }
    }

    /// The mark that the running walk sets in a slot.
    #[cold]
    fn walked_mark(&self, slot: Slot) -> Option<SnapshotMark> {
        let covers = |walk: &&Walk| walk.slots.as_ref().is_none_or(|slots| slots.contains(slot));
        self.walk.as_ref().filter(covers).map(|walk| walk.mark)
    }

    /// Whether the running walk still needs this record.
    pub(super) fn lacks(&self, record: &Record, slot: Slot) -> bool {
        self.walked_mark(slot).is_some_and(|mark| mark != record.mark())
    }

    /// Whether the running snapshot is restricted to a set of slots that includes this one.
    pub(super) fn is_limited_to(&self, slot: Slot) -> bool {
        self.walk
            .as_ref()
            .and_then(|walk| walk.slots.as_ref())
            .is_some_and(|slots| slots.contains(slot))
    }

    /// Sets the time from which idle times are computed.
    pub(super) fn set_clock(&mut self, now_ms: i64) {
        if let Some(Walk { access_reader: AccessReader(Some(access)), .. }) = &mut self.walk {
            access.set_now(now_ms);
        }
    }

    /// Whether writes to records that are not copied yet must wait.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        let recorder = self.walk.as_ref().and_then(|walk| walk.recorder.as_ref());
        recorder.is_some_and(|recorder| recorder.room() == RecorderRoom::None)
    }

    /// Whether a write would lend or freeze a record instead of copying it.
    pub(super) fn avoids_copy(&self, record: &Record) -> bool {
        let recorder = self.walk.as_ref().and_then(|walk| walk.recorder.as_ref());
        record.can_avoid_copy()
            && recorder.is_some_and(|recorder| match recorder.size(record) {
                SizeClass::Small => false,
                SizeClass::Medium => !self.frozen.is_long(),
                SizeClass::Large => true,
            })
    }

    pub(super) fn recorder(&mut self) -> Option<&mut Box<dyn SnapshotRecorder>> {
        self.walk.as_mut()?.recorder.as_mut()
    }

    /// Preserves a record for the snapshot by copying, lending or freezing it. `label` is the label
    /// of its database. `is_leaving` is true if the value is about to be replaced or removed. Never
    /// moves the record.
    pub(super) fn keep(&mut self, label: usize, record: &mut Record, is_leaving: bool) {
        let avoids_copy = self.avoids_copy(record);
        let Some(Walk { recorder: Some(recorder), access_reader, .. }) = &mut self.walk else {
            return;
        };

        let used = access_reader.used(label, record);
        if !avoids_copy {
            recorder.copy(label, record, used);
        } else if let Some(lent) = record.lend(&self.frozen.meter, is_leaving) {
            recorder.borrow(label, lent, used);
        } else {
            let outline = record.boxed_mut().and_then(|value| value.freeze(&self.frozen.meter));
            let outline = outline.expect("a large value can be lent or frozen");
            let key = record.key().into();
            let expire_at = record.expire_at();
            let is_blessed = record.is_blessed();
            self.frozen.push(label, TableHeader { key, expire_at, is_blessed, used, outline });
        }
    }

    /// Passes the records that the snapshot still needs to the recorder. Returns false if some are
    /// left for the next step. Each loop prefetches for the next one, so that cache misses overlap.
    fn visit(&mut self, mut records: Vec<Marked<'_>>) -> bool {
        let Some(walk) = &mut self.walk else { return true };
        let mark = walk.mark;
        let label = walk.db;
        records.retain(|record| record.mark() != mark);
        // After a cancellation, the walk only sets marks.
        let Some(recorder) = &mut walk.recorder else {
            for record in &mut records {
                record.set_mark(mark);
            }
            return true;
        };

        for record in &records {
            record.prefetch_value();
        }

        // Take as many records as fit into the byte budget of this step.
        let len = records.len();
        let mut count = 0;
        while count < len && walk.left > 0 {
            walk.left = walk.left.saturating_sub(records[count].prefetch_rest());
            count += 1;
        }

        for (index, record) in records[..count].iter_mut().enumerate() {
            record.set_mark(mark);
            if record.can_avoid_copy() && recorder.size(record) == SizeClass::Large {
                // Lending or freezing a large value ends the step.
                walk.left = 0;
                record.keep(self, label);
                return index + 1 == len;
            }
            recorder.copy(label, record, walk.access_reader.used(label, record));
        }
        count == len
    }

    /// Visits some buckets of the current database.
    fn walk_in(&mut self, db: &mut Db) {
        let Some(walk) = &self.walk else { return };
        let slots = walk.slots.clone();
        let mut cursor = walk.cursor;
        let mut seen = 0;
        for _ in 0..SCAN_BATCH {
            let mut is_complete = true;
            cursor = db.visit_buckets(slots.as_deref(), cursor, |records| {
                seen += records.len();
                is_complete = self.visit(records);
            });
            // The cursor has not advanced, so the next step visits these buckets again and skips
            // the records that are marked by then.
            if !is_complete {
                return;
            }

            let Some(walk) = &mut self.walk else { return };
            walk.cursor = cursor;
            walk.db += usize::from(cursor == 0);
            if cursor == 0 || walk.left == 0 || seen >= STEP_RECORDS {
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
            let mark = self.mark;
            let access_reader = access_reader.clone();
            recorder.adopt(label, DetachedTables { tables, label, access_reader, mark });
        }
    }

    /// Completes the snapshot after the walk has passed the last database.
    fn end_walk(&mut self) {
        let Some(walk) = &mut self.walk else { return };
        if let Some(recorder) = &mut walk.recorder {
            recorder.end();
        }

        if walk.mark != self.mark {
            // A snapshot of some slots still needs its second walk.
            self.cancel();
            return;
        }
        if walk.slots.is_none() {
            self.unfinished = 0;
        }
        self.walk = None;
    }

    /// Drops the recorder. A walk over only some slots restarts in order to restore the current
    /// mark.
    fn cancel(&mut self) {
        if let Some(walk) = &mut self.walk {
            walk.recorder = None;
            if walk.mark != self.mark {
                walk.mark = self.mark;
                walk.db = 0;
                walk.cursor = 0;
            }
        }
    }
}

/// Finds the database that had the number `label` when the snapshot began. Only SWAPDB changes
/// these numbers, so a search through all databases is rarely needed.
fn with_label(dbs: &mut [Db], label: usize) -> Option<&mut Db> {
    if dbs.get(label)?.label() == label {
        dbs.get_mut(label)
    } else {
        dbs.iter_mut().find(|db| db.label() == label)
    }
}

/// Begins, advances and cancels snapshots. Borrows the tables that the walk reads, and the garbage
/// bin that frees the old elements preserved by frozen tables.
pub struct Snapshotter<'a> {
    pub(super) snapshot: &'a mut Snapshot,
    pub(super) dbs: &'a mut [Db],
    pub(super) bin: &'a mut GarbageBin,
    pub(super) access: &'a Access,
    pub(super) cluster: bool,
    pub(super) sharding: Sharding,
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
    pub fn begin(&mut self, recorder: Box<dyn SnapshotRecorder>) {
        self.begin_walk(recorder, AccessReader(Some(self.access.clone())), None);
    }

    /// Works like [`Snapshotter::begin`] for the keys of some slots. If their tables are
    /// removed as a whole, the snapshot is cancelled.
    pub fn begin_slots(&mut self, recorder: Box<dyn SnapshotRecorder>, slots: SlotSet) {
        self.begin_walk(recorder, AccessReader(None), Some(Arc::new(slots)));
    }

    /// Starts a walk over `slots`, or over all slots if that is `None`, replacing any running walk.
    fn begin_walk(
        &mut self,
        recorder: Box<dyn SnapshotRecorder>,
        access_reader: AccessReader,
        slots: Option<Arc<SlotSet>>,
    ) {
        self.thaw_tables();
        if let Some(walk) = &mut self.snapshot.walk {
            self.snapshot.unfinished += 1;
            if walk.slots.take().is_some() {
                // The interrupted walk covered only some slots, and has given some records the next
                // mark. Treat it as a walk over all slots with that mark, starting from the
                // beginning.
                self.snapshot.mark = self.snapshot.mark.next();
                walk.mark = self.snapshot.mark;
                walk.db = 0;
                walk.cursor = 0;
            }
        }

        if self.snapshot.unfinished == SnapshotMark::COUNT - 1 {
            // Marks are reused in a cycle. A record with an old mark could count as already copied.
            // So the old walk must first give the current mark to all records.
            self.cancel();
            while self.snapshot.walk.is_some() {
                self.step(usize::MAX);
            }
        }

        let Snapshotter { snapshot, dbs, .. } = self;
        snapshot.frozen.meter = recorder.meter();
        for (index, db) in dbs.iter_mut().enumerate() {
            db.set_label(index);
        }
        let mark = snapshot.mark.next();
        let recorder = Some(recorder);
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

    /// Advances the snapshot by about `bytes` bytes: the next elements of a frozen table if there
    /// is one, and otherwise the keys in the next few buckets. Frozen tables come first, because
    /// every write to them costs extra memory.
    pub fn step(&mut self, bytes: usize) -> WalkProgress {
        let Snapshotter { dbs, snapshot, .. } = self;
        let Some(walk) = &mut snapshot.walk else { return WalkProgress::Done };

        let has_room = |recorder: &dyn SnapshotRecorder| {
            if snapshot.frozen.is_empty() {
                recorder.room() == RecorderRoom::Free
            } else {
                recorder.has_room_for_batch()
            }
        };
        if !walk.recorder.as_deref().is_none_or(has_room) {
            return WalkProgress::Waits;
        }

        walk.left = bytes;
        if !snapshot.frozen.is_empty() {
            self.read_frozen_table(bytes);
        } else if let Some(db) = with_label(dbs, walk.db) {
            snapshot.walk_in(db);
        } else {
            snapshot.end_walk();
        }
        WalkProgress::More
    }
}
