//! The frozen tables of a snapshot (`value/frozen.rs`). They are read one after the other, because
//! a file needs the elements of a value without a gap. The queue follows a table that RENAME or
//! MOVE gives another key. It takes over a table that leaves the keyspace.
//!
//! Invariant: a table is frozen exactly while it is in the queue.

use std::collections::{BTreeMap, VecDeque};

use super::{Head, Snapshotter, with_label};
use crate::keyspace::effects::audit::Scope;
use crate::keyspace::tables::slot_table::Probe;
use crate::keyspace::{Key, Slot};
use crate::value::frozen::{Charge, Meter};
use crate::value::{Value, ValueMut};

/// A flush or a cancel visits all frozen tables at once. So only large tables may join a queue of
/// this length.
const LONG_QUEUE: usize = 8192;

/// Where a frozen table is now.
enum Home {
    /// The label of its database, and its key.
    Key(usize, Box<[u8]>),
    /// Between two keys, inside `Keyspace::move_key`.
    Moving,
    Removed {
        value: Value,
        _charge: Charge,
    },
}

struct Queued {
    /// The label of the database that had the table when the snapshot began, and the beginning of
    /// its record. `None` after the recorder has got them.
    head: Option<(usize, Head)>,
    home: Home,
}

#[derive(Default)]
pub(crate) struct FrozenTables {
    queue: VecDeque<Queued>,
    /// The number of tables that have left the queue. A table's *ticket* is this plus its index.
    passed: usize,
    /// The ticket for each [`Home::Key`].
    tickets: BTreeMap<(usize, Box<[u8]>), usize>,
    /// The ticket for [`Home::Moving`].
    moving: Option<usize>,
    /// The meter of the running snapshot.
    pub(crate) meter: Meter,
}

impl FrozenTables {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn is_long(&self) -> bool {
        self.queue.len() >= LONG_QUEUE
    }

    pub(crate) fn push(&mut self, label: usize, head: Head) {
        let home = Home::Key(label, head.key.clone());
        self.tickets.insert((label, head.key.clone()), self.passed + self.queue.len());
        self.queue.push_back(Queued { head: Some((label, head)), home });
    }

    fn set_home(&mut self, ticket: usize, home: Home) {
        self.queue[ticket - self.passed].home = home;
    }

    /// Takes over the frozen table of a key that is removed or overwritten, unless the table moves
    /// to another key. `take` takes the table out of its record.
    pub(crate) fn adopt(&mut self, label: usize, key: &[u8], take: impl FnOnce() -> Value) {
        if let Some(ticket) = self.tickets.remove(&(label, key.into())) {
            let value = take();
            let _charge = self.meter.charge(value.heap_bytes());
            self.set_home(ticket, Home::Removed { value, _charge });
        }
    }

    /// Notes that the frozen table of this key, if there is one, begins to move.
    pub(crate) fn begin_move(&mut self, label: usize, key: &[u8]) {
        self.moving = self.tickets.remove(&(label, key.into()));
        if let Some(ticket) = self.moving {
            self.set_home(ticket, Home::Moving);
        }
    }

    pub(crate) fn end_move(&mut self, label: usize, key: &[u8]) {
        if let Some(ticket) = self.moving.take() {
            self.tickets.insert((label, key.into()), ticket);
            self.set_home(ticket, Home::Key(label, key.into()));
        }
    }
}

impl Snapshotter<'_> {
    /// Gives the recorder about `bytes` more of the first frozen table.
    pub(super) fn read_frozen_table(&mut self, bytes: usize) {
        let Some(mut table) = self.snapshot.frozen.queue.pop_front() else { return };
        let batch = self.table_at(&mut table.home).and_then(|value| value.read_frozen(bytes));
        let batch = batch.expect("the queue follows each frozen table");
        let is_last = batch.is_last;
        let recorder = self.snapshot.recorder().expect("a cancel thaws all tables");
        if let Some((label, head)) = table.head.take() {
            recorder.begin_table(label, head);
        }
        recorder.continue_table(batch);
        match is_last {
            true => self.thaw(table.home),
            false => self.snapshot.frozen.queue.push_front(table),
        }
    }

    /// Must be called before the recorder is dropped.
    pub(super) fn thaw_tables(&mut self) {
        if let Some(held) = self.snapshot.recorder().and_then(|it| it.cancel_table()) {
            self.bin.discard_kept(held, 0);
        }
        while let Some(table) = self.snapshot.frozen.queue.pop_front() {
            self.thaw(table.home);
        }
    }

    /// Thaws the table that was taken from the front of the queue.
    fn thaw(&mut self, mut home: Home) {
        if let Some(frozen) = self.table_at(&mut home).and_then(ValueMut::thaw)
            && let bytes @ 1.. = frozen.heap_bytes()
        {
            self.bin.discard_kept(frozen, bytes);
        }
        self.snapshot.frozen.passed += 1;
        match home {
            Home::Key(label, key) => _ = self.snapshot.frozen.tickets.remove(&(label, key)),
            Home::Moving => unreachable!("nothing else happens during a move"),
            Home::Removed { value, .. } => {
                let bytes = value.heap_bytes();
                self.bin.discard_kept(Box::new(value), bytes);
            }
        }
    }

    fn table_at<'a>(&'a mut self, home: &'a mut Home) -> Option<ValueMut<'a>> {
        let _own_work = Scope::unlimited();
        match home {
            Home::Key(label, name) => {
                let (db, key) = (with_label(self.dbs, *label)?, Key::new(name, self.cluster));
                // With the time `i64::MIN`, no key counts as expired.
                match db.probe(&key, i64::MIN, self.snapshot) {
                    Probe::Live(record) => record.into_boxed_mut(),
                    Probe::Expired(_) | Probe::Vacant => None,
                }
            }
            Home::Moving => unreachable!("nothing else happens during a move"),
            Home::Removed { value, .. } => Some(value.into()),
        }
    }

    /// Takes over the frozen tables of a database, or of one of its slots, before all its keys are
    /// removed at once.
    pub(in crate::keyspace) fn adopt_frozen_tables(&mut self, db: usize, slot: Option<Slot>) {
        let (_own_work, label) = (Scope::unlimited(), self.dbs[db].label());
        for index in 0..self.snapshot.frozen.queue.len() {
            let name = match &self.snapshot.frozen.queue[index].home {
                Home::Key(at, name) if *at == label => name.clone(),
                _ => continue,
            };
            let key = Key::new(&name, self.cluster);
            let key_slot = self.sharding.slot_of_db(db).unwrap_or(key.slot);
            if slot.is_none_or(|slot| slot == key_slot)
                && let Probe::Live(mut record) = self.dbs[db].probe(&key, i64::MIN, self.snapshot)
            {
                record.give_up();
            }
        }
    }
}
