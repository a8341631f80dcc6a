//! Compares the keyspace with a map through random operations, in every expiry mode, with and
//! without slots. Under AddressSanitizer, this test shows that no alias outlives its record.

use std::collections::BTreeMap;

use base::alloc::Mover;
use base::io::budget::TimeSlice;
use proptest::prelude::*;

use super::START_MS;
use crate::keyspace::eviction::EvictionConfig;
use crate::keyspace::policy::{EvictionOrder, EvictionPolicies, EvictionPolicy, EvictionScope};
use crate::keyspace::*;
use crate::value::hash::HashLimits;
use crate::value::{Hash, Value, ValueMut, ValueRef};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Content {
    Text(Vec<u8>),
    /// The fields of a hash with their expiries.
    Fields(BTreeMap<Vec<u8>, Option<i64>>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Stored {
    pub(super) content: Content,
    pub(super) expire_at: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) enum Op {
    Set(u8, Vec<u8>, Option<i64>),
    SetKeep(u8, Vec<u8>),
    SetInt(u8, i64),
    /// Appends to a string, or creates it if the lookup does not find it.
    Append(u8, Vec<u8>),
    /// Sets a field of a hash and its remaining time.
    SetField(u8, u8, Option<i64>),
    Expire(u8, Option<i64>),
    Load(u8, Vec<u8>, Option<i64>),
    Remove(u8),
    Rename(u8, u8),
    Move(u8),
    Copy(u8, u8),
    Read(u8),
    ExpireIfNeeded(u8),
    RandomKey,
    Wait(u16),
    Mode(ExpireMode),
    ActiveExpire,
    Evict,
    Flush(bool),
    FlushSlot(u8),
    Swap,
    /// A slice of defragmentation, in which values with more elements than this are large.
    Defrag(u8),
}

pub(super) fn some_op() -> impl Strategy<Value = Op> {
    let key = 0..40u8;
    let value = prop_oneof![
        Just(b"7".to_vec()),
        prop::collection::vec(any::<u8>(), 0..90),
        Just(vec![b'x'; 700]),
    ];
    let ttl = prop::option::of(1..400i64);
    let mode = prop::sample::select(vec![
        ExpireMode::Remove,
        ExpireMode::Hide,
        ExpireMode::RemoveOnWrite,
        ExpireMode::Ignore,
    ]);
    let changes = prop_oneof![
        8 => (key.clone(), value.clone(), ttl.clone()).prop_map(|(k, v, t)| Op::Set(k, v, t)),
        2 => (key.clone(), value.clone()).prop_map(|(k, v)| Op::SetKeep(k, v)),
        2 => (key.clone(), any::<i64>()).prop_map(|(k, n)| Op::SetInt(k, n)),
        5 => (key.clone(), value.clone()).prop_map(|(k, v)| Op::Append(k, v)),
        4 => (key.clone(), 0..5u8, ttl.clone()).prop_map(|(k, f, t)| Op::SetField(k, f, t)),
        4 => (key.clone(), ttl.clone()).prop_map(|(k, t)| Op::Expire(k, t)),
        1 => (key.clone(), value, ttl).prop_map(|(k, v, t)| Op::Load(k, v, t)),
        3 => key.clone().prop_map(Op::Remove),
        3 => (key.clone(), key.clone()).prop_map(|(a, b)| Op::Rename(a, b)),
        2 => key.clone().prop_map(Op::Move),
        2 => (key.clone(), key.clone()).prop_map(|(a, b)| Op::Copy(a, b)),
    ];
    let others = prop_oneof![
        4 => key.clone().prop_map(Op::Read),
        2 => key.clone().prop_map(Op::ExpireIfNeeded),
        1 => Just(Op::RandomKey),
        4 => (0..200u16).prop_map(Op::Wait),
        3 => mode.prop_map(Op::Mode),
        2 => Just(Op::ActiveExpire),
        1 => Just(Op::Evict),
        1 => prop::bool::weighted(0.2).prop_map(Op::Flush),
        1 => key.prop_map(Op::FlushSlot),
        1 => Just(Op::Swap),
        4 => (0..3u8).prop_map(Op::Defrag),
    ];
    prop_oneof![2 => changes, 1 => others]
}

/// A keyspace with two databases, and the expected contents.
pub(super) struct Pair {
    pub(super) keyspace: Keyspace,
    now: i64,
    mode: ExpireMode,
    pub(super) dbs: [BTreeMap<Vec<u8>, Stored>; 2],
}

fn name(key: u8) -> Vec<u8> {
    let tag = key % 5;
    format!("{{{tag}}}{}", "k".repeat(usize::from(key) * 20 + 1)).into_bytes()
}

impl Pair {
    pub(super) fn new(cluster: bool) -> Self {
        let mut keyspace = Keyspace::new(2, cluster);
        keyspace.seed(3);
        keyspace.set_now(START_MS);
        let (now, mode) = (START_MS as i64, ExpireMode::Remove);
        Pair { keyspace, now, mode, dbs: Default::default() }
    }

    fn is_expired(&self, db: usize, key: &[u8]) -> bool {
        let expire_at = self.dbs[db].get(key).and_then(|stored| stored.expire_at);
        self.mode != ExpireMode::Ignore && expire_at.is_some_and(|at| self.now > at)
    }

    /// Reads a key of the model. Removes it if a read would remove it.
    fn read(&mut self, db: usize, key: &[u8]) -> Option<&mut Stored> {
        let expired = self.is_expired(db, key);
        if expired && self.mode == ExpireMode::Remove {
            self.dbs[db].remove(key);
        }
        if expired { None } else { self.dbs[db].get_mut(key) }
    }

    /// Looks up a key of the model for writing. Removes it if a write would remove it.
    fn write(&mut self, db: usize, key: &[u8]) -> Option<&mut Stored> {
        let expired = self.is_expired(db, key);
        if expired && matches!(self.mode, ExpireMode::Remove | ExpireMode::RemoveOnWrite) {
            self.dbs[db].remove(key);
        }
        if expired { None } else { self.dbs[db].get_mut(key) }
    }

    pub(super) fn apply(&mut self, op: Op) {
        let later = |ttl: Option<i64>| ttl.map(|ttl| self.now + ttl);
        match op {
            Op::Set(key, value, ttl) => {
                let expiry = later(ttl).map_or(Expiry::None, Expiry::At);
                self.set(&name(key), value, expiry);
            }
            Op::SetKeep(key, value) => self.set(&name(key), value, Expiry::Keep),
            Op::SetInt(key, n) => self.set_int(&name(key), n),
            Op::Append(key, more) => self.append(&name(key), &more),
            Op::SetField(key, field, ttl) => self.set_field(&name(key), &[field], later(ttl)),
            Op::Expire(key, ttl) => self.expire(&name(key), later(ttl)),
            Op::Load(key, value, ttl) => self.load(&name(key), value, later(ttl)),
            Op::Remove(key) => {
                let bytes = name(key);
                let expected = self.write(0, &bytes).is_some();
                let key = self.keyspace.key(&bytes);
                assert_eq!(self.keyspace.remove(0, &key, FreeMode::Lazily), expected);
                if expected {
                    self.dbs[0].remove(&bytes);
                }
            }
            Op::Rename(from, to) => self.rename((0, &name(from)), (0, &name(to))),
            Op::Move(key) => self.rename((0, &name(key)), (1, &name(key))),
            Op::Copy(from, to) => self.copy(&name(from), &name(to)),
            _ => self.apply_other(op),
        }
    }

    fn apply_other(&mut self, op: Op) {
        match op {
            Op::Read(key) => {
                let bytes = name(key);
                let expected = self.read(0, &bytes).cloned();
                let key = self.keyspace.key(&bytes);
                assert_eq!(self.keyspace.lookup_read(0, &key).map(stored), expected);
            }
            Op::ExpireIfNeeded(key) => {
                let bytes = name(key);
                let expected = self.is_expired(0, &bytes);
                self.read(0, &bytes);
                let key = self.keyspace.key(&bytes);
                assert_eq!(self.keyspace.expire_if_needed(0, &key), expected);
            }
            Op::RandomKey => _ = self.keyspace.random_key(0),
            Op::Wait(ms) => {
                self.now += i64::from(ms);
                self.keyspace.set_now(self.now as u64);
            }
            Op::Mode(mode) => {
                self.mode = mode;
                self.keyspace.set_expire_mode(mode);
            }
            Op::ActiveExpire => {
                let effort = expiry::ExpireEffort::new(10);
                let mut expiry = expiry::ActiveExpiry::default();
                for _ in 0..3 {
                    expiry.begin_cycle(&mut self.keyspace, effort, 10, || 0, &mut |_| {});
                }
            }
            Op::Evict => self.evict(),
            Op::Flush(true) => {
                self.keyspace.bulk().flush(None, FreeMode::Lazily);
                self.dbs = Default::default();
            }
            Op::FlushSlot(key) if self.keyspace.is_cluster() => {
                let slot = Slot::of_key(&name(key));
                let before = self.dbs[0].len();
                self.dbs[0].retain(|key, _| Slot::of_key(key) != slot);
                let flushed = self.keyspace.bulk().flush_slot(0, slot, FreeMode::Now);
                assert_eq!(flushed, before - self.dbs[0].len());
            }
            Op::Swap => {
                self.keyspace.bulk().swap(0, 1);
                self.dbs.swap(0, 1);
            }
            Op::Defrag(elements_max) => {
                self.keyspace.defragmenter().run_slice(
                    Mover::of_everything(),
                    TimeSlice::begin(0),
                    elements_max.into(),
                );
            }
            _ => {}
        }
        self.forget_removed();
    }

    fn set(&mut self, bytes: &[u8], value: Vec<u8>, expiry: Expiry) {
        let before = self.write(0, bytes).map(|stored| stored.expire_at);
        let key = self.keyspace.key(bytes);
        let existed = self.keyspace.set(0, &key, NewValue::from_bytes(&value), expiry).is_some();
        assert_eq!(existed, before.is_some());
        let expire_at = match expiry {
            Expiry::Keep => before.flatten(),
            Expiry::None => None,
            Expiry::At(at) => Some(at),
        };
        self.dbs[0].insert(bytes.to_vec(), Stored { content: Content::Text(value), expire_at });
    }

    fn set_int(&mut self, bytes: &[u8], n: i64) {
        let value = n.to_string().into_bytes();
        match self.write(0, bytes) {
            Some(stored) => stored.content = Content::Text(value),
            None => return self.set(bytes, value, Expiry::Keep),
        }
        let key = self.keyspace.key(bytes);
        self.keyspace.lookup_write(0, &key).unwrap().set_int(n);
    }

    fn append(&mut self, bytes: &[u8], more: &[u8]) {
        let key = self.keyspace.key(bytes);
        let found = self.keyspace.lookup_write(0, &key).is_some();
        let Some(expected) = self.write(0, bytes) else {
            assert!(!found);
            self.keyspace.insert(0, &key, NewValue::Raw(more), None);
            let content = Content::Text(more.to_vec());
            self.dbs[0].insert(bytes.to_vec(), Stored { content, expire_at: None });
            return;
        };
        assert!(found);
        if let Content::Text(text) = &mut expected.content {
            text.extend_from_slice(more);
            self.keyspace.text_mut(0, &key).unwrap().append(more);
        }
    }

    fn set_field(&mut self, bytes: &[u8], field: &[u8], expire_at: Option<i64>) {
        let key = self.keyspace.key(bytes);
        self.keyspace.lookup_write(0, &key);
        self.keyspace.expire_fields_to_write(0, &key, std::iter::empty());
        self.write(0, bytes);
        self.forget_removed();
        let Some(expected) = self.write(0, bytes) else {
            let mut hash = Hash::new();
            // Half of the hashes are tables.
            let entries = usize::from(field[0] % 2) * 100;
            hash.set(field, b"v", HashLimits { entries, ..HashLimits::DEFAULT });
            hash.set_expiry(field, expire_at);
            self.keyspace.insert(0, &key, NewValue::Owned(Value::Hash(hash)), None);
            let content = Content::Fields([(field.to_vec(), expire_at)].into());
            self.dbs[0].insert(bytes.to_vec(), Stored { content, expire_at: None });
            return;
        };
        if let Content::Fields(fields) = &mut expected.content {
            fields.insert(field.to_vec(), expire_at);
            let record = self.keyspace.lookup_again(0, &key).unwrap();
            let Some(ValueMut::Hash(hash)) = record.into_boxed_mut() else { panic!("a hash") };
            hash.set(field, b"v", HashLimits::DEFAULT);
            hash.set_expiry(field, expire_at);
            self.keyspace.reindex(0, &key);
        }
    }

    fn expire(&mut self, bytes: &[u8], expire_at: Option<i64>) {
        let expected = self.write(0, bytes).map(|stored| stored.expire_at = expire_at);
        let key = self.keyspace.key(bytes);
        self.keyspace.lookup_write(0, &key);
        assert_eq!(self.keyspace.set_expire(0, &key, expire_at), expected.is_some());
    }

    fn load(&mut self, bytes: &[u8], value: Vec<u8>, expire_at: Option<i64>) {
        let key = self.keyspace.key(bytes);
        let loaded = self.keyspace.load(0, &key, NewValue::from_bytes(&value), expire_at, 0);
        assert_eq!(loaded, !self.dbs[0].contains_key(bytes));
        if loaded {
            let content = Content::Text(value);
            self.dbs[0].insert(bytes.to_vec(), Stored { content, expire_at });
        }
    }

    fn rename(&mut self, from: (usize, &[u8]), to: (usize, &[u8])) {
        let (from_key, to_key) = (self.keyspace.key(from.1), self.keyspace.key(to.1));
        let moved = self.keyspace.move_key((from.0, &from_key), (to.0, &to_key));
        let found = self.write(from.0, from.1).is_some();
        assert_eq!(moved.is_some(), found);
        if found {
            let expected = self.dbs[from.0].remove(from.1).unwrap();
            self.dbs[to.0].insert(to.1.to_vec(), expected);
        }
    }

    fn copy(&mut self, from: &[u8], to: &[u8]) {
        let expected = self.read(0, from).cloned();
        let (from, to_key) = (self.keyspace.key(from), self.keyspace.key(to));
        let copy = self.keyspace.lookup_read(0, &from).map(|record| record.duplicate(to));
        assert_eq!(copy.as_ref().map(stored), expected);
        if let (Some(copy), Some(expected)) = (copy, expected) {
            self.keyspace.insert_record(0, 0, &to_key, copy);
            self.dbs[0].insert(to.to_vec(), expected);
        }
    }

    fn evict(&mut self) {
        let policy = EvictionPolicy::Evict(EvictionScope::AllKeys, EvictionOrder::Lru);
        self.keyspace.access.configure(EvictionPolicies::new(policy, []), LfuSettings::default());
        let config =
            EvictionConfig { maxmemory: 1, keeps_all_keys: false, samples: 5, tenacity: 0 };
        let before = self.dbs.each_ref().map(BTreeMap::len).iter().sum::<usize>();
        // Garbage counts as free memory, so it would prevent the eviction.
        drop(self.keyspace.effects.bin.take());
        self.keyspace.eviction().run(&config, 2, || 0);
        let Pair { keyspace, dbs, .. } = self;
        for (db, model) in dbs.iter_mut().enumerate() {
            model.retain(|bytes, _| keyspace.peek_stored(db, &keyspace.key(bytes)).is_some());
        }
        let after = dbs.each_ref().map(BTreeMap::len).iter().sum::<usize>();
        assert_eq!(after, before.saturating_sub(1));
    }

    /// Removes keys and fields from the model that the keyspace has removed. All of them must have
    /// expired. The keyspace decides when it removes expired keys.
    fn forget_removed(&mut self) {
        let Pair { keyspace, dbs, now, mode } = self;
        let is_over =
            |at: Option<i64>| *mode != ExpireMode::Ignore && at.is_some_and(|at| *now > at);
        for (db, model) in dbs.iter_mut().enumerate() {
            model.retain(|bytes, expected| {
                let Some(found) = keyspace.peek_stored(db, &keyspace.key(bytes)) else {
                    let has_no_field = match &expected.content {
                        Content::Text(_) => false,
                        Content::Fields(fields) => fields.values().all(|at| is_over(*at)),
                    };
                    assert!(has_no_field || is_over(expected.expire_at));
                    return false;
                };
                if let (Content::Fields(fields), Content::Fields(left)) =
                    (&mut expected.content, stored(found).content)
                {
                    fields.retain(|field, at| left.contains_key(field) || !is_over(*at));
                }
                true
            });
        }
    }

    /// Checks that the tables, the counts and random keys agree with the model.
    pub(super) fn check(&mut self) {
        for (db, model) in self.dbs.iter().enumerate() {
            let expiring = model.values().filter(|stored| stored.expire_at.is_some()).count();
            assert_eq!(self.keyspace.dbsize(db), model.len());
            assert_eq!(self.keyspace.db(db).expires_len(), expiring);
            let has_expiring = |stored: &&Stored| match &stored.content {
                Content::Text(_) => false,
                Content::Fields(fields) => fields.values().any(Option::is_some),
            };
            let hashes = model.values().filter(has_expiring).count();
            assert_eq!(self.keyspace.db(db).field_expiring_len(), hashes);
            for (of, expected) in [(TableKind::Keys, model.len()), (TableKind::Expires, expiring)] {
                let mut seen = 0;
                let mut cursor = 0;
                loop {
                    cursor = self.keyspace.dbs[db].scan_bucket(of, cursor, |record| {
                        seen += 1;
                        assert_eq!(model.get(record.key()), Some(&stored(record)));
                        let key = self.keyspace.key(record.key());
                        let found = self.keyspace.peek_stored(db, &key);
                        assert!(found.is_some_and(|found| found.same(record)));
                    });
                    if cursor == 0 {
                        break;
                    }
                }
                assert_eq!(seen, expected);
                let random = self.keyspace.dbs[db].random(of, &mut self.keyspace.rng);
                assert_eq!(random.is_some(), expected > 0);
            }
        }
    }
}

pub(super) fn stored(record: &Record) -> Stored {
    let content = match record.value() {
        ValueRef::Hash(hash) => {
            let field =
                |(field, _, at): (crate::data::listpack::Element<'_>, _, _)| (field.to_vec(), at);
            Content::Fields(hash.entries().map(field).collect())
        }
        text => Content::Text(text.string(&mut itoa::Buffer::new()).unwrap().to_vec()),
    };
    Stored { content, expire_at: record.expire_at() }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn behaves_as_the_model(
        cluster in any::<bool>(),
        ops in prop::collection::vec(some_op(), 0..200),
    ) {
        let mut pair = Pair::new(cluster);
        for op in ops {
            pair.apply(op);
            pair.check();
        }
    }
}

#[test]
fn the_model_agrees_about_a_long_value() {
    let mut pair = Pair::new(false);
    let key = pair.keyspace.key(b"k");
    pair.keyspace.insert(0, &key, NewValue::Owned(Value::String(vec![1; 5000].into())), None);
    let content = Content::Text(vec![1; 5000]);
    pair.dbs[0].insert(b"k".to_vec(), Stored { content, expire_at: None });
    pair.check();
}
