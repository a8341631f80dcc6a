//! Changes large values of all types during snapshots. Each snapshot must show the values of its
//! beginning. A second keyspace gets the same changes without snapshots, and must stay equal.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};

use base::alloc::Mover;
use base::io::budget::TimeSlice;
use base::rng::Rng;
use proptest::prelude::*;

use super::snapshot::{Part, ToThread, Unfinished};
use super::*;
use crate::keyspace::snapshot::WalkProgress;
use crate::value::frozen::MemoryMeter;
use crate::value::list::{Direction, End, Side};
use crate::value::stream::{
    self, ConsumerGroup, Id, IdempotencyWindow, Keep, MessageKey, PendingEntry, ReferencePolicy,
    Trim,
};
use crate::value::{Hash, List, Set, Stream, Text, ValueMut, Zset, hash, list, set, zset};

const KEYS: u64 = 7;
const NAMES: u64 = 300;
const HASH: hash::HashLimits = hash::HashLimits { entries: 0, value_bytes: 0 };
const SET: set::SetLimits =
    set::SetLimits { intset_entries: 0, listpack_entries: 0, listpack_value: 0 };
const LIST: list::Limits = list::Limits { fill: 4, compress_depth: 2, large_bytes: 200 };
const STREAM: stream::Limits = stream::Limits { node_bytes: 0, node_entries: 2 };
const SCORES: [f64; 8] = [f64::NEG_INFINITY, -2.5, -1.0, -0.0, 0.0, 1.0, 1e300, f64::INFINITY];

fn name(rng: &mut Rng) -> Vec<u8> {
    match rng.below(NAMES) {
        0 => Vec::new(),
        n if n % 3 == 0 => n.to_string().into_bytes(),
        n => format!("{n}{}", "x".repeat(n as usize % 7 * 40)).into_bytes(),
    }
}

fn edit_string(text: &mut Text, rng: &mut Rng) {
    let (part, start) = (name(rng), rng.below(text.len() as u64 + 100) as usize);
    match rng.below(10) {
        0 => text.edit().push(1),
        1..4 => text.append(&part),
        _ => text.part_mut(start..start + part.len()).copy_from_slice(&part),
    }
}

fn edit_hash(hash: &mut Hash, rng: &mut Rng, grows: bool) {
    let field = name(rng);
    match rng.below(if grows { 3 } else { 8 }) {
        0 if rng.below(100) == 0 => _ = hash.set(&field, &vec![7; 70_000], HASH),
        0 | 1 => _ = hash.set(&field, &name(rng), HASH),
        2 => _ = hash.set_expiry(&field, Some(rng.below(100) as i64).filter(|at| at % 4 != 0)),
        3 => _ = hash.set_keeping(&field, &name(rng), HASH),
        4 => _ = hash.remove_due(rng.below(100) as i64, 3),
        _ => _ = hash.remove(&field),
    }
}

fn edit_expiring_set(set: &mut Set, rng: &mut Rng, grows: bool) {
    let member = name(rng);
    match rng.below(if grows { 3 } else { 6 }) {
        0 => _ = set.add(&member, SET),
        1 | 2 => _ = set.set_expiry(&member, Some(rng.below(100) as i64).filter(|at| at % 4 != 0)),
        3 => _ = set.remove_due(rng.below(100) as i64, 3),
        _ => _ = set.remove(&member),
    }
}

fn edit_set(set: &mut Set, rng: &mut Rng, grows: bool) {
    // Sets get their first expiry late, so that some are frozen by then.
    if set.has_expiries() || rng.below(200) == 0 {
        edit_expiring_set(set, rng, grows);
        return;
    }
    match rng.below(if grows { 1 } else { 4 }) {
        0 => _ = set.add(&name(rng), SET),
        1 => set.pop(rng, |_| {}),
        _ => _ = set.remove(&name(rng)),
    }
}

fn edit_zset(zset: &mut Zset, rng: &mut Rng, grows: bool) {
    match rng.below(if grows { 1 } else { 4 }) {
        0 | 1 => _ = zset.set(&name(rng), SCORES[rng.below(8) as usize], zset::ZsetLimits::NONE),
        2 => _ = zset.remove(&name(rng)),
        _ => {
            let start = rng.below(zset.len() as u64) as usize;
            zset.remove_range(start..zset.len().min(start + 3));
        }
    }
}

fn edit_list(list: &mut List, rng: &mut Rng, grows: bool) {
    let (element, end) = (name(rng), [End::Head, End::Tail][rng.below(2) as usize]);
    let index = rng.below(list.len().max(1) as u64) as usize;
    list.grow([&element[..]].into_iter(), &LIST);
    match rng.below(if grows { 1 } else { 6 }) {
        0 => list.push(end, &element, &LIST),
        1 => _ = list.pop(end, |_| {}),
        2 => _ = list.replace(index, &element, &LIST),
        3 => _ = list.insert(&name(rng), Side::After, &element, &LIST),
        4 => _ = list.remove_equal(&element, Direction::Forward, 2),
        _ => _ = list.remove_range(index, 5.min(list.len() - index)),
    }
}

fn edit_stream(stream: &mut Stream, rng: &mut Rng, grows: bool) {
    let last = stream.counters().last_id.ms;
    let (id, next) = (Id { ms: rng.below(last + 1), seq: 0 }, Id { ms: last + 1, seq: 0 });
    let (group, consumer) = ([rng.below(2) as u8], [rng.below(3) as u8]);
    stream.create_group(&group, ConsumerGroup::new(Id::MIN, None));
    let (members, ..) = stream.group_mut(&group).expect("it was created");
    match rng.below(if grows { 5 } else { 11 }) {
        0..3 => stream.append(next, [&b"field"[..], &name(rng)].into_iter(), STREAM),
        3 => {
            let owner = members.find_consumer(&consumer);
            let owner = owner.or_else(|| members.create_consumer(&consumer, 0)).expect("one");
            members.set_pending(id, PendingEntry::new(owner, 1, rng.below(9)));
        }
        4 => {
            let message = MessageKey { producer: &consumer, idempotent_id: &name(rng) };
            stream.idempotency_mut(IdempotencyWindow::DEFAULT).record(message, id, 0);
        }
        5 => members.set_pending(id, PendingEntry::released(1)),
        6 => _ = members.remove_pending(id),
        7 if rng.below(5) == 0 => _ = members.remove_consumer(&consumer),
        8 if rng.below(5) == 0 => _ = stream.remove_group(&group),
        9 => {
            let trim = Trim { keep: Keep::From(id), by_node: false, limit: 5 };
            stream.trim(
                trim,
                [ReferencePolicy::Keep, ReferencePolicy::Delete][rng.below(2) as usize],
            );
        }
        _ => _ = stream.remove(&[id]),
    }
}

/// Returns whether the value is empty afterwards. A stream may be empty.
fn edit(mut value: ValueMut<'_>, rng: &mut Rng, times: u64, grows: bool) -> bool {
    (0..times).any(|_| match &mut value {
        ValueMut::Hash(hash) => (edit_hash(hash, rng, grows), hash.is_empty()).1,
        ValueMut::Set(set) => (edit_set(set, rng, grows), set.is_empty()).1,
        ValueMut::Zset(zset) => (edit_zset(zset, rng, grows), zset.is_empty()).1,
        ValueMut::List(list) => (edit_list(list, rng, grows), list.is_empty()).1,
        ValueMut::Stream(stream) => (edit_stream(stream, rng, grows), false).1,
        ValueMut::Extension(_) => unreachable!("this test makes only built-in types"),
        ValueMut::String(text) => (edit_string(text, rng), false).1,
    })
}

fn new_value(rng: &mut Rng) -> Value {
    let mut value = match rng.below(9) {
        0 | 1 => Value::Hash(Hash::new()),
        2 | 3 => Value::Set(Set::new()),
        4 | 5 => Value::Zset(Zset::new()),
        6 => Value::List(List::new()),
        7 => Value::Stream(Box::default()),
        _ => Value::String(Vec::new().into()),
    };
    while edit((&mut value).into(), rng, 400, true) {}
    value
}

/// Makes one change, which depends only on the seed and on the keys.
fn change(keyspace: &mut Keyspace, seed: u64) {
    let rng = &mut Rng::seeded(seed);
    let names = [rng.below(KEYS), rng.below(KEYS)].map(|key| format!("{{{}}}{key}", key % 2));
    let [key, other] = names.each_ref().map(|name| keyspace.key(name.as_bytes()));
    let (db, other_db) = (rng.below(2) as usize, rng.below(2) as usize);
    if keyspace.lookup_write(db, &key).is_none() {
        return keyspace.insert(db, &key, NewValue::Owned(new_value(rng)), None);
    }
    match rng.below(60) {
        0 => _ = keyspace.remove(db, &key, FreeMode::Lazily),
        1 => _ = keyspace.set(db, &key, NewValue::Owned(new_value(rng)), Expiry::None),
        2 => _ = keyspace.lookup_write(db, &key).expect("it exists").set_int(1),
        3..8 => _ = keyspace.move_key((db, &key), (other_db, &other)),
        8 => _ = keyspace.set_expire(db, &key, Some(START_MS as i64 + 1)),
        9 => _ = keyspace.set_expire(db, &key, Some(START_MS as i64 - 1)),
        10 => keyspace.bulk().swap(0, 1),
        11 if rng.below(3) == 0 => _ = keyspace.bulk().flush(Some(db), FreeMode::Now),
        12 if keyspace.is_cluster() => _ = keyspace.bulk().flush_slot(db, key.slot, FreeMode::Now),
        13 => {
            _ = keyspace.defragmenter().run_slice(Mover::of_everything(), TimeSlice::begin(0), 1000)
        }
        14 => {
            let copy = keyspace.peek(db, &key).expect("it exists").duplicate(other.bytes());
            keyspace.insert_record(db, other_db, &other, copy);
        }
        _ if keyspace.peek(db, &key).is_some_and(|it| it.kind() == ValueType::String) => {
            edit_string(keyspace.text_mut(db, &key).expect("a string"), rng);
        }
        _ => {
            let (times, grows) = ([1, 10, 300][rng.below(3) as usize], rng.below(3) == 0);
            let value = keyspace.lookup_write(db, &key).and_then(RecordMut::into_boxed_mut);
            if edit(value.expect("a collection"), rng, times, grows) {
                keyspace.remove(db, &key, FreeMode::Now);
            }
            keyspace.reindex(db, &key);
        }
    }
}

type Records = BTreeMap<(usize, Vec<u8>), Record>;

fn records(keyspace: &Keyspace) -> Records {
    for db in 0..2 {
        let expiring =
            keyspace.db(db).iter().filter_map(crate::keyspace::expiry::fields::next_expiry);
        assert_eq!(keyspace.db(db).field_expiring_len(), expiring.count());
    }
    let all = (0..2).flat_map(|db| keyspace.db(db).iter().map(move |record| (db, record)));
    all.map(|(db, it)| ((db, it.key().to_vec()), it.duplicate(it.key()))).collect()
}

#[track_caller]
fn assert_equal(found: &Records, expected: &Records) {
    assert!(found.keys().eq(expected.keys()), "{found:?} {expected:?}");
    for (found, expected) in found.values().zip(expected.values()) {
        assert_eq!((found.value(), found.expire_at()), (expected.value(), expected.expire_at()));
    }
}

/// Reads the parts only now, so lent values were shared during all changes.
fn received(parts: &Receiver<Part>) -> Records {
    let (mut found, mut table) = (Records::new(), Unfinished::default());
    for part in parts.try_iter() {
        table.take(part, |db, record| {
            let copy = record.duplicate(record.key());
            assert!(found.insert((db, record.key().to_vec()), copy).is_none());
        });
    }
    found
}

fn begin(keyspace: &mut Keyspace, meter: &MemoryMeter) -> Receiver<Part> {
    let (sender, parts) = channel();
    keyspace.snapshotter().begin(Box::new(ToThread(sender, meter.clone())));
    parts
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]
    #[test]
    fn large_values_are_of_one_moment(cluster: bool, seed: u64) {
        let (rng, meter) = (&mut Rng::seeded(seed), MemoryMeter::default());
        let mut pair = [0, 1].map(|_| Keyspace::new(2, cluster));
        for keyspace in pair.iter_mut() { keyspace.set_now(START_MS); }
        let change_both = |pair: &mut [Keyspace; 2], seed| {
            for keyspace in pair.iter_mut() { change(keyspace, seed); }
        };
        for _ in 0..20 { change_both(&mut pair, rng.next_u64()); }
        for _ in 0..3 {
            let (expected, parts) = (records(&pair[1]), begin(&mut pair[0], &meter));
            let changes = [10, 60, 60][rng.below(3) as usize];
            for _ in 0..changes {
                change_both(&mut pair, rng.next_u64());
                for _ in 0..rng.below(3) {
                    pair[0].snapshotter().step([0, 300, 10_000][rng.below(3) as usize]);
                }
            }
            match rng.below(8) {
                0 => pair[0].snapshotter().cancel(),
                // The next snapshot cancels this one.
                1 => continue,
                _ => {
                    while pair[0].snapshotter().step(1000) != WalkProgress::Done {}
                    assert_equal(&received(&parts), &expected);
                }
            }
            assert_equal(&records(&pair[0]), &records(&pair[1]));
            drop((parts, pair[0].effects.bin.take()));
            prop_assert_eq!(meter.bytes(), 0);
        }
    }
}

#[test]
fn a_frozen_table_keeps_only_the_elements_that_have_changed() {
    let (mut keyspace, meter, mut queue) = (standalone(), MemoryMeter::default(), Zset::new());
    let push =
        |queue: &mut Zset, n: u32| queue.set(&n.to_be_bytes(), n.into(), zset::ZsetLimits::NONE);
    for n in 0..1000 {
        push(&mut queue, n);
    }
    let key = keyspace.key(b"queue");
    keyspace.insert(0, &key, NewValue::Owned(Value::Zset(queue)), None);
    let (expected, parts) = (records(&keyspace), begin(&mut keyspace, &meter));
    assert!(!keyspace.write_needs_copy(0, &key));
    let mut kept = Vec::new();
    for n in 1000..5000 {
        let value = keyspace.lookup_write(0, &key).and_then(RecordMut::into_boxed_mut);
        let Some(ValueMut::Zset(queue)) = value else { panic!("a sorted set") };
        push(queue, n);
        queue.remove_range(0..1);
        kept.push(meter.bytes());
    }
    assert!((1..200).contains(&kept[0]), "{}", kept[0]);
    assert_eq!((kept[999], kept[3999]), (1000 * kept[0], 1000 * kept[0]));
    while keyspace.snapshotter().step(1000) != WalkProgress::Done {}
    assert_equal(&received(&parts), &expected);
}

#[test]
fn the_walk_misses_no_key_of_a_table_that_grows_and_shrinks() {
    let (mut keyspace, mut rng) = (standalone(), Rng::seeded(1));
    let mut change = |keyspace: &mut Keyspace, grows: bool| {
        let name = rng.below(2000).to_string();
        let (key, value) = (keyspace.key(name.as_bytes()), vec![7; rng.below(520) as usize]);
        match grows {
            true => _ = keyspace.set(0, &key, NewValue::Bytes(&value), Expiry::None),
            false => _ = keyspace.remove(0, &key, FreeMode::Now),
        }
    };
    for _ in 0..1000 {
        change(&mut keyspace, true);
    }
    for grows in [true, false, false] {
        let (expected, parts) = (records(&keyspace), begin(&mut keyspace, &MemoryMeter::default()));
        while keyspace.snapshotter().step(10_000) != WalkProgress::Done {
            for _ in 0..20 {
                change(&mut keyspace, grows);
            }
        }
        assert_equal(&received(&parts), &expected);
    }
}
