//! The queue of frozen tables that a snapshot still has to read. A *table* here is a large hash,
//! set or sorted set. While it is *frozen*, it saves the old state of each element that changes, so
//! that the snapshot can read it in steps (see `value/frozen.rs`). *Thawing* ends that.
//!
//! The tables are read one at a time, because an RDB file needs the elements of a value to be
//! contiguous. The queue tracks a table when RENAME or MOVE gives it another key, and takes
//! ownership of a table that is removed from the keyspace.
//!
//! Invariant: a table is frozen exactly while it is in the queue.

use std::collections::{BTreeMap, VecDeque};

use super::{Snapshotter, TableHeader, with_label};
use crate::keyspace::effects::audit::AuditScope;
use crate::keyspace::tables::slot_table::Probe;
use crate::keyspace::{Key, Slot};
use crate::value::frozen::{MemoryCharge, MemoryMeter};
use crate::value::{Value, ValueMut};

/// A flush or a cancellation visits all frozen tables at once. To bound that work, only large
/// tables may join the queue once it has this length.
const LONG_QUEUE: usize = 8192;

/// Where a frozen table is now.
enum TableLocation {
    /// In the keyspace, under this key. The number is the *label* of its database: the index that
    /// the database had when the snapshot began.
    Key(usize, Box<[u8]>),
    /// Between two keys, inside `Keyspace::move_key`.
    Moving,
    /// No longer in the keyspace. The queue owns it, and its memory counts toward the snapshot.
    Removed { value: Value, _charge: MemoryCharge },
}

/// A frozen table in the queue.
struct Queued {
    /// The label of the database that held the table when the snapshot began, and the header of its
    /// record. `None` once the recorder has received them.
    header: Option<(usize, TableHeader)>,
    location: TableLocation,
}

/// The frozen tables in the order in which they are read, with an index by key.
#[derive(Default)]
pub(crate) struct FrozenTables {
    queue: VecDeque<Queued>,
    /// The number of tables that have left the queue. A table's *ticket* is this plus its index.
    passed: usize,
    /// The ticket for each [`TableLocation::Key`].
    tickets: BTreeMap<(usize, Box<[u8]>), usize>,
    /// The ticket for [`TableLocation::Moving`].
    moving: Option<usize>,
    /// Counts the memory that is retained for the running snapshot.
    pub(crate) meter: MemoryMeter,
}

impl FrozenTables {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn is_long(&self) -> bool {
        self.queue.len() >= LONG_QUEUE
    }

    pub(crate) fn push(&mut self, label: usize, header: TableHeader) {
        let location = TableLocation::Key(label, header.key.clone());
        self.tickets.insert((label, header.key.clone()), self.passed + self.queue.len());
        self.queue.push_back(Queued { header: Some((label, header)), location });
    }

    fn set_location(&mut self, ticket: usize, location: TableLocation) {
        self.queue[ticket - self.passed].location = location;
    }

    /// Takes over the frozen table of a key that is removed or overwritten, unless the table moves
    /// to another key. `take` takes the table out of its record.
    pub(crate) fn adopt(&mut self, label: usize, key: &[u8], take: impl FnOnce() -> Value) {
        if let Some(ticket) = self.tickets.remove(&(label, key.into())) {
            let value = take();
            let _charge = self.meter.charge(value.heap_bytes());
            self.set_location(ticket, TableLocation::Removed { value, _charge });
        }
    }

    /// Records that the frozen table of this key, if there is one, is about to move to another key.
    pub(crate) fn begin_move(&mut self, label: usize, key: &[u8]) {
        self.moving = self.tickets.remove(&(label, key.into()));
        if let Some(ticket) = self.moving {
            self.set_location(ticket, TableLocation::Moving);
        }
    }

    /// Records the new key of the table that `begin_move` has announced, if there is one.
    pub(crate) fn end_move(&mut self, label: usize, key: &[u8]) {
        if let Some(ticket) = self.moving.take() {
            self.tickets.insert((label, key.into()), ticket);
            self.set_location(ticket, TableLocation::Key(label, key.into()));
        }
    }
}

impl Snapshotter<'_> {
    /// Passes about `bytes` more bytes of the first frozen table to the recorder.
    pub(super) fn read_frozen_table(&mut self, bytes: usize) {
        let Some(mut table) = self.snapshot.frozen.queue.pop_front() else { return };
        let batch = self.table_at(&mut table.location).and_then(|value| value.read_frozen(bytes));
        let batch = batch.expect("the queue follows each frozen table");
        let is_last = batch.is_last;

        let recorder = self.snapshot.recorder().expect("a cancel thaws all tables");
        if let Some((label, header)) = table.header.take() {
            recorder.begin_table(label, header);
        }
        recorder.continue_table(batch);

        if is_last {
            self.thaw(table.location);
        } else {
            self.snapshot.frozen.queue.push_front(table);
        }
    }

    /// Thaws all tables without reading them. Must be called before the recorder is dropped.
    pub(super) fn thaw_tables(&mut self) {
        if let Some(held) = self.snapshot.recorder().and_then(|recorder| recorder.cancel_table()) {
            self.bin.discard_kept(held, 0);
        }
        while let Some(table) = self.snapshot.frozen.queue.pop_front() {
            self.thaw(table.location);
        }
    }

    /// Thaws the table that was taken from the front of the queue.
    fn thaw(&mut self, mut location: TableLocation) {
        if let Some(frozen) = self.table_at(&mut location).and_then(ValueMut::thaw)
            && let bytes @ 1.. = frozen.heap_bytes()
        {
            self.bin.discard_kept(frozen, bytes);
        }

        self.snapshot.frozen.passed += 1;
        match location {
            TableLocation::Key(label, key) => {
                _ = self.snapshot.frozen.tickets.remove(&(label, key))
            }
            TableLocation::Moving => unreachable!("nothing else happens during a move"),
            TableLocation::Removed { value, .. } => {
                let bytes = value.heap_bytes();
                self.bin.discard_kept(Box::new(value), bytes);
            }
        }
    }

    /// Finds a frozen table, in the keyspace or in the queue.
    fn table_at<'a>(&'a mut self, location: &'a mut TableLocation) -> Option<ValueMut<'a>> {
        let _unaudited = AuditScope::unlimited();
        match location {
            TableLocation::Key(label, name) => {
                let db = with_label(self.dbs, *label)?;
                let key = Key::new(name, self.cluster);
                // With the time `i64::MIN`, no key counts as expired.
                match db.probe(&key, i64::MIN, self.snapshot) {
                    Probe::Live(record) => record.into_boxed_mut(),
                    Probe::Expired(_) | Probe::Vacant => None,
                }
            }
            TableLocation::Moving => unreachable!("nothing else happens during a move"),
            TableLocation::Removed { value, .. } => Some(value.into()),
        }
    }

    /// Takes over the frozen tables of a database, or of one of its slots, before all its keys are
    /// removed at once.
    pub(in crate::keyspace) fn adopt_frozen_tables(&mut self, db: usize, slot: Option<Slot>) {
        let _unaudited = AuditScope::unlimited();
        let label = self.dbs[db].label();
        for index in 0..self.snapshot.frozen.queue.len() {
            let name = match &self.snapshot.frozen.queue[index].location {
                TableLocation::Key(at, name) if *at == label => name.clone(),
                _ => continue,
            };

            let key = Key::new(&name, self.cluster);
            let key_slot = self.sharding.slot_of_db(db).unwrap_or(key.slot);
            if slot.is_none_or(|slot| slot == key_slot)
                && let Probe::Live(mut record) = self.dbs[db].probe(&key, i64::MIN, self.snapshot)
            {
                record.keep_before_discard();
            }
        }
    }
}
