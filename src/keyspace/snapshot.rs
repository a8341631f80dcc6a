//! Snapshots: a [`Recorder`] receives all keys as they were at one point in time. It receives them
//! in steps, while commands continue to run.
//!
//! A walk visits every bucket of every table. Before a record changes or leaves its table, the
//! recorder gets the old record, unless the snapshot has it already. A mark in each record shows
//! whether the snapshot has it. There are four marks. Each snapshot uses the next mark, so the
//! marks need not be reset.
//!
//! Small values are copied. A large value is lent: the recorder's thread reads it in place. Until
//! the thread has finished, commands can read and remove the value, but not edit it. A client that
//! wants to edit a lent collection waits ([`Keyspace::prepare_write`]), and other clients are
//! served. So does a script that declares the key. If a script edits the collection without
//! declaring the key, the whole loop waits. A command that edits a lent string works on a copy.
//!
//! A snapshot of some slots visits only their tables. Their records get the next mark, and a second
//! walk gives them the current mark again. So the cost does not depend on the other slots.
//!
//! SWAPDB changes the number of a database. So each database also has a label: its number when the
//! snapshot began.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::access::Access;
use super::db::Db;
use super::garbage::Garbage;
use super::slot_table::{Marked, Probe};
use super::{Key, Keyspace, Slot, SlotSet};
use crate::base::limits::{COPIED_BYTES_MAX, COPIED_EFFORT_MAX};
use crate::data::hashtable::SCAN_BATCH;
use crate::value::Record;
use crate::value::record::Mark;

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
    /// The walk must pause. Clients that want to change a key must wait if the key is not copied
    /// yet.
    None,
}

/// Receives each record of a snapshot once. `db` is the label of its database.
pub trait Recorder: Send {
    fn copy(&mut self, db: usize, record: &Record, used: Used);

    /// Takes a lent value: a second record that shares the value. The recorder gives it back by
    /// dropping this record.
    fn borrow(&mut self, db: usize, lent: Record, used: Used);

    /// Takes tables that the keyspace has removed, and frees them.
    fn adopt(&mut self, db: usize, remains: Remains);

    /// How much data the recorder can take now.
    fn room(&self) -> Room;

    /// Whether a value is too large to copy.
    fn is_large(&self, record: &Record) -> bool {
        record.heap_bytes() > COPIED_BYTES_MAX || record.free_effort() > COPIED_EFFORT_MAX
    }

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
    /// The keys of lent values, with the labels of their databases.
    lent: Vec<(usize, Box<[u8]>)>,
    /// Whether a walk is running or a value is lent.
    is_active: bool,
    /// Whether a command waits for a lent value. If so, the thread that reads the value must not
    /// wait for the event loop, or the two would deadlock.
    pub(super) is_awaited: Arc<AtomicBool>,
}

impl Snapshot {
    /// Whether a walk runs or a value is lent. If so, `RecordMut::keep` must run before a record
    /// changes.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    /// The mark of new records in a slot.
    #[inline]
    pub(super) fn mark(&self, slot: Slot) -> Mark {
        if self.is_active { self.walked_mark(slot).unwrap_or(self.mark) } else { self.mark }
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
    pub(super) fn is_full(&self) -> bool {
        let recorder = self.walk.as_ref().and_then(|walk| walk.recorder.as_ref());
        recorder.is_some_and(|recorder| recorder.room() == Room::None)
    }

    /// Whether a record would be lent instead of copied.
    pub(super) fn would_lend(&self, record: &Record) -> bool {
        let recorder = self.walk.as_ref().and_then(|walk| walk.recorder.as_ref());
        record.is_boxed() && recorder.is_some_and(|recorder| recorder.is_large(record))
    }

    /// Copies a record to the recorder. `label` is the label of its database.
    pub(super) fn copy(&mut self, label: usize, record: &Record) {
        if let Some(Walk { recorder: Some(recorder), access_reader, .. }) = &mut self.walk {
            recorder.copy(label, record, access_reader.used(record));
        }
    }

    /// Lends a large value: gives the recorder a second record that shares the value. `label` is
    /// the label of its database.
    pub(super) fn lend(&mut self, label: usize, lent: Record) {
        self.lent.push((label, lent.key().into()));
        if let Some(Walk { recorder: Some(recorder), access_reader, .. }) = &mut self.walk {
            let used = access_reader.used(&lent);
            recorder.borrow(label, lent, used);
        }
    }

    /// Copies a small record to the recorder, unless the snapshot has it already.
    #[inline]
    fn visit(&mut self, record: &mut Marked<'_>) -> Visited {
        let Some(walk) = &mut self.walk else { return Visited::Done };
        if record.mark() == walk.mark {
            return Visited::Done;
        }
        if let Some(recorder) = &mut walk.recorder {
            if walk.left == 0 {
                return Visited::Left;
            }
            if record.is_boxed() && recorder.is_large(record) {
                return Visited::Large;
            }
            recorder.copy(walk.db, record, walk.access_reader.used(record));
            walk.left = walk.left.saturating_sub(record.heap_bytes());
        }
        record.set_mark(walk.mark);
        Visited::Done
    }

    /// Visits some buckets of the current database.
    fn walk_in(&mut self, db: &mut Db, cluster: bool) {
        let Some(Walk { slots, cursor, .. }) = &self.walk else { return };
        let slots = slots.clone();
        db.prefetch_visits(slots.as_deref(), *cursor);
        for _ in 0..SCAN_BATCH {
            if !self.walk_bucket(db, slots.as_deref(), cluster) {
                return;
            }
        }
    }

    /// Copies the small records of the next bucket, then lends the large ones. Returns false after
    /// the last bucket, or if this step has copied enough.
    fn walk_bucket(&mut self, db: &mut Db, slots: Option<&SlotSet>, cluster: bool) -> bool {
        let Some(cursor) = self.walk.as_ref().map(|walk| walk.cursor) else { return false };
        let (mut large, mut is_left) = (Vec::new(), false);
        let next = db.visit_bucket(slots, cursor, |mut record| match self.visit(&mut record) {
            Visited::Done => {}
            Visited::Large => large.push(record.key().to_vec()),
            Visited::Left => is_left = true,
        });
        for bytes in large {
            // `RecordMut::keep` finds that the value is large, and calls `Snapshot::lend`. With the
            // time `i64::MIN`, no key counts as expired.
            if let Probe::Live(mut record) = db.probe(&Key::new(&bytes, cluster), i64::MIN, self) {
                record.keep();
            }
        }
        if let Some(walk) = &mut self.walk
            && !is_left
        {
            walk.cursor = next;
            walk.db += usize::from(next == 0);
        }
        next != 0 && !is_left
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
        self.is_active = !self.lent.is_empty();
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Visited {
    /// The snapshot has the record.
    Done,
    /// The record must be lent.
    Large,
    /// The record is left for the next step, because this step has copied enough.
    Left,
}

/// Finds the database that had the number `label` when the snapshot began. Only SWAPDB changes
/// these numbers, so a search through all databases is rarely needed.
fn with_label(dbs: &mut [Db], label: usize) -> Option<&mut Db> {
    match dbs.get(label)?.label() == label {
        true => dbs.get_mut(label),
        false => dbs.iter_mut().find(|db| db.label() == label),
    }
}

impl Keyspace {
    /// A flag that is set while the event loop waits for the thread of a snapshot.
    pub fn snapshot_is_awaited(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.snapshot.is_awaited)
    }

    /// Begins a snapshot of the current keys. Cancels a running snapshot.
    pub fn begin_snapshot(&mut self, recorder: Box<dyn Recorder>, accesses: Accesses) {
        self.begin_walk(recorder, accesses, None);
    }

    /// Works like [`Keyspace::begin_snapshot`] for the keys of some slots. If their tables are
    /// removed as a whole, the snapshot is cancelled.
    pub fn begin_slot_snapshot(&mut self, recorder: Box<dyn Recorder>, slots: SlotSet) {
        self.begin_walk(recorder, Accesses::None, Some(Arc::new(slots)));
    }

    fn begin_walk(
        &mut self,
        recorder: Box<dyn Recorder>,
        accesses: Accesses,
        slots: Option<Arc<SlotSet>>,
    ) {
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
            self.cancel_snapshot();
            while self.snapshot.walk.is_some() {
                self.snapshot_step(usize::MAX);
            }
        }
        let Keyspace { snapshot, dbs, access, .. } = self;
        for (label, _) in &mut snapshot.lent {
            *label = dbs.iter().position(|db| db.label() == *label).unwrap_or(*label);
        }
        dbs.iter_mut().enumerate().for_each(|(index, db)| db.set_label(index));
        let access_reader = AccessReader { accesses, access: access.clone() };
        let (mark, recorder) = (snapshot.mark.next(), Some(recorder));
        if slots.is_none() {
            snapshot.mark = mark;
        }
        snapshot.walk =
            Some(Walk { recorder, slots, mark, access_reader, db: 0, cursor: 0, left: 0 });
        snapshot.is_active = true;
    }

    /// Cancels the running snapshot and drops the recorder.
    pub fn cancel_snapshot(&mut self) {
        self.snapshot.cancel();
    }

    pub(super) fn cancel_slot_snapshot(&mut self) {
        if self.snapshot.walk.as_ref().is_some_and(|walk| walk.slots.is_some()) {
            self.snapshot.cancel();
        }
    }

    /// Whether the node must call [`Keyspace::snapshot_step`], and clients may have to wait.
    #[inline]
    pub fn is_in_snapshot(&self) -> bool {
        self.snapshot.is_active
    }

    /// Whether the walk over the records still runs. The walk also continues after a cancel.
    pub fn is_walking(&self) -> bool {
        self.snapshot.walk.is_some()
    }

    pub fn lent_values(&self) -> usize {
        self.snapshot.lent.len()
    }

    /// Copies the keys of the next few hash table buckets to the snapshot. Stops early after
    /// copying about `bytes` bytes.
    pub fn snapshot_step(&mut self, bytes: usize) -> Step {
        self.reclaim_lent();
        let Keyspace { dbs, snapshot, cluster, .. } = self;
        let Some(walk) = &mut snapshot.walk else {
            return if snapshot.lent.is_empty() { Step::Done } else { Step::Waits };
        };
        if walk.recorder.as_ref().is_some_and(|recorder| recorder.room() != Room::Free) {
            return Step::Waits;
        }
        walk.left = bytes;
        match with_label(dbs, walk.db) {
            Some(db) => snapshot.walk_in(db, *cluster),
            None => snapshot.end_walk(),
        }
        Step::More
    }

    /// Ends the sharing of lent values that the recorder's thread has finished reading.
    fn reclaim_lent(&mut self) {
        let Keyspace { dbs, snapshot, cluster, .. } = self;
        if snapshot.lent.is_empty() {
            return;
        }
        let mut lent = std::mem::take(&mut snapshot.lent);
        lent.retain(|(label, bytes)| {
            let Some(db) = with_label(dbs, *label) else { return false };
            match db.probe(&Key::new(bytes, *cluster), i64::MIN, snapshot) {
                Probe::Live(mut record) => !record.reclaim(),
                Probe::Expired(_) | Probe::Vacant => false,
            }
        });
        snapshot.lent = lent;
        snapshot.is_active = snapshot.walk.is_some() || !snapshot.lent.is_empty();
    }

    /// Prepares a key for a command that writes to it. Returns whether the client must wait and try
    /// again later. If the command edits a large value, the value is lent at once, so that the wait
    /// is short. `edits` is false if the command only replaces or removes the value.
    pub fn prepare_write(&mut self, db: usize, key: &Key<'_>, edits: bool) -> bool {
        let Keyspace { dbs, snapshot, .. } = self;
        let is_full = snapshot.is_full();
        let Probe::Live(mut record) = dbs[db].probe(key, i64::MIN, snapshot) else { return false };
        if edits && record.edit_may_wait() {
            // This lends the value.
            record.keep();
            return record.is_lent();
        }
        is_full && !record.is_kept()
    }
}
