//! Takes snapshots during random operations and compares them with copies of the model. Another
//! thread reads the lent values, as in a real save.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{JoinHandle, spawn};

use proptest::prelude::*;

use super::model::{Op, Pair, Stored, some_op, stored};
use super::*;
use crate::keyspace::snapshot::{Accesses, Recorder, Remains, Room, Step, Used};
use crate::value::hash::Limits;
use crate::value::{Hash, ValueMut};

type Keys = BTreeMap<(usize, Vec<u8>), Stored>;

pub(super) enum Part {
    Copy(usize, Vec<u8>, Stored),
    Lent(usize, Record),
    Tables(usize, Remains),
    End,
}

/// Sends all records to a thread. Lends values of more than about 300 bytes.
pub(super) struct ToThread(pub(super) Sender<Part>);

impl Recorder for ToThread {
    fn copy(&mut self, db: usize, record: &Record, _: Used) {
        self.0.send(Part::Copy(db, record.key().to_vec(), stored(record))).unwrap();
    }

    fn borrow(&mut self, db: usize, lent: Record, _: Used) {
        self.0.send(Part::Lent(db, lent)).unwrap();
    }

    fn adopt(&mut self, db: usize, remains: Remains) {
        self.0.send(Part::Tables(db, remains)).unwrap();
    }

    fn room(&self) -> Room {
        Room::Free
    }

    fn end(&mut self) {
        self.0.send(Part::End).unwrap();
    }

    fn is_large(&self, record: &Record) -> bool {
        record.heap_bytes() > 300
    }
}

/// Collects all keys. Returns `None` if the snapshot did not end. No key may arrive twice.
fn collect(parts: Receiver<Part>) -> Option<Keys> {
    let mut keys = Keys::new();
    let mut add = |db, key, stored| assert_eq!(keys.insert((db, key), stored), None);
    for part in parts {
        match part {
            Part::Copy(db, key, stored) => add(db, key, stored),
            Part::Lent(db, record) => add(db, record.key().to_vec(), stored(&record)),
            Part::Tables(db, remains) => {
                remains.for_each(|record, _| add(db, record.key().to_vec(), stored(record)));
            }
            Part::End => return Some(keys),
        }
    }
    None
}

#[derive(Clone, Debug)]
enum Act {
    Op(Op),
    /// Snapshot steps, each with the bytes that it may copy.
    Steps(Vec<usize>),
    /// Begins a snapshot of all keys, or of the slots of the hash tags whose bits are set.
    Begin(Option<u8>),
    Cancel,
}

fn some_act() -> impl Strategy<Value = Act> {
    prop_oneof![
        20 => some_op().prop_map(Act::Op),
        10 => prop::collection::vec(1..1000usize, 1..8).prop_map(Act::Steps),
        3 => prop::option::of(1..32u8).prop_map(Act::Begin),
        1 => Just(Act::Cancel),
    ]
}

/// A running snapshot and its expected keys.
struct Running {
    thread: JoinHandle<Option<Keys>>,
    expected: Keys,
    /// A flush may cancel a snapshot of slots.
    is_of_slots: bool,
    saw_flush: bool,
}

fn slots_of_tags(bits: u8) -> SlotSet {
    let tags = (0..5).filter(|tag| bits & (1 << tag) != 0);
    tags.map(|tag| Key::new(tag.to_string().as_bytes(), true).slot).collect()
}

impl Running {
    fn begin(pair: &mut Pair, slots: Option<SlotSet>) -> Running {
        let keys = pair.dbs.iter().enumerate().flat_map(|(db, model)| {
            model.iter().map(move |(key, stored)| ((db, key.clone()), stored.clone()))
        });
        let is_wanted =
            |key: &[u8]| slots.as_ref().is_none_or(|it| it.contains(Key::new(key, true).slot));
        let mut expected: Keys = keys.collect();
        expected.retain(|(_, key), _| is_wanted(key));
        let (sender, parts) = channel();
        let thread = spawn(|| collect(parts));
        let (recorder, is_of_slots) = (Box::new(ToThread(sender)), slots.is_some());
        match slots {
            Some(slots) => pair.keyspace.begin_slot_snapshot(recorder, slots),
            None => pair.keyspace.begin_snapshot(recorder, Accesses::None),
        }
        Running { thread, expected, is_of_slots, saw_flush: false }
    }

    /// Checks that the snapshot has all keys. If `is_whole` is false, it must have been cancelled.
    fn end(self, is_whole: bool) {
        let found = self.thread.join().unwrap();
        match found {
            // The walk of a snapshot of slots goes on after the last key, to restore the marks.
            Some(keys) if self.is_of_slots => assert_eq!(keys, self.expected),
            None if self.is_of_slots && self.saw_flush => {}
            found => assert_eq!(found, is_whole.then_some(self.expected)),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]
    #[test]
    fn a_snapshot_is_of_one_moment(
        cluster in any::<bool>(),
        acts in prop::collection::vec(some_act(), 0..300),
    ) {
        let mut pair = Pair::new(cluster);
        let mut running: Option<Running> = None;
        for act in acts {
            match act {
                Act::Op(op) => {
                    let flushes = matches!(op, Op::Flush(_) | Op::FlushSlot(_));
                    running.iter_mut().for_each(|snapshot| snapshot.saw_flush |= flushes);
                    pair.apply(op);
                }
                Act::Steps(steps) => {
                    steps.into_iter().for_each(|bytes| _ = pair.keyspace.snapshot_step(bytes));
                }
                Act::Begin(tags) => {
                    let slots = tags.filter(|_| cluster).map(slots_of_tags);
                    let given_up = running.replace(Running::begin(&mut pair, slots));
                    given_up.into_iter().for_each(|snapshot| snapshot.end(false));
                }
                Act::Cancel => {
                    pair.keyspace.cancel_snapshot();
                    running.take().into_iter().for_each(|snapshot| snapshot.end(false));
                }
            }
            if !pair.keyspace.is_walking() {
                running.take().into_iter().for_each(|snapshot| snapshot.end(true));
            }
            pair.check();
        }
        while pair.keyspace.snapshot_step(1000) != Step::Done {}
        running.into_iter().for_each(|snapshot| snapshot.end(true));
        pair.check();
        prop_assert!(!pair.keyspace.is_in_snapshot());
    }
}

#[test]
fn writers_wait_for_lent_values() {
    let mut keyspace = standalone();
    let (large, small) = (keyspace.key(b"large"), keyspace.key(b"small"));
    let mut hash = Hash::new();
    for n in 0..100u8 {
        hash.set(&[n; 9], b"value", Limits::DEFAULT);
    }
    keyspace.insert(0, &large, NewValue::Owned(Value::Hash(hash)), None);
    set(&mut keyspace, "small", "x", Expiry::None);
    assert!(!keyspace.prepare_write(0, &large, true));
    let (sender, parts) = channel();
    keyspace.begin_snapshot(Box::new(ToThread(sender)), Accesses::None);
    assert!(!keyspace.prepare_write(0, &small, true) && !keyspace.prepare_write(0, &large, false));
    assert!(keyspace.prepare_write(0, &large, true), "the value is lent now");
    assert_eq!(keyspace.lent_values(), 1);
    while keyspace.snapshot_step(1000) == Step::More {}
    // Reading the key or setting its expiry does not wait.
    assert_eq!(keyspace.lookup_read(0, &large).map(Record::kind), Some(Type::Hash));
    assert!(keyspace.set_expire(0, &large, Some(START_MS as i64 + 1000)));
    assert!(keyspace.prepare_write(0, &large, true));
    let keys = collect(parts).unwrap();
    assert_eq!((keys.len(), keys[&(0, b"large".to_vec())].expire_at), (2, None));
    assert_eq!(keyspace.snapshot_step(1000), Step::Done);
    assert!(!keyspace.prepare_write(0, &large, true) && !keyspace.is_in_snapshot());
    let record = keyspace.lookup_write(0, &large).unwrap();
    assert!(matches!(record.into_boxed_mut(), Some(ValueMut::Hash(hash)) if hash.len() == 100));
}
