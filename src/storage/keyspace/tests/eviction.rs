//! Eviction with every policy. The tests choose the used memory.

use std::collections::BTreeSet;

use base::limits::FREE_NOW_BYTES_MAX;

use super::*;
use crate::keyspace::eviction::{EvictionConfig, EvictionOutcome};
use crate::keyspace::policy::EvictionOrder::{Lfu, Lrm, Lru, Random, Ttl};
use crate::keyspace::policy::EvictionPolicies;
use crate::keyspace::policy::EvictionPolicy::{self, Evict, NoEviction};
use crate::keyspace::policy::EvictionScope::{AllKeys, Volatile};

const KEYS: usize = 2000;
/// The memory of a key, with or without an expiry.
const KEY_BYTES: usize = 80;
const LIMIT: usize = 1 << 20;
const CONFIG: EvictionConfig =
    EvictionConfig { maxmemory: LIMIT, keeps_all_keys: false, samples: 10, tenacity: 100 };

/// Sets the policies of database 0 and of the other databases.
fn configure(keyspace: &mut Keyspace, [first, rest]: [EvictionPolicy; 2]) {
    let lfu = LfuSettings { log_factor: 1, decay_minutes: 1 };
    keyspace.access.configure(EvictionPolicies::new(rest, [(0, first)]), lfu);
}

fn evict_mixed(
    keyspace: &mut Keyspace,
    policies: [EvictionPolicy; 2],
    excess: usize,
) -> EvictionOutcome {
    configure(keyspace, policies);
    keyspace.eviction().run(&CONFIG, LIMIT + excess, || 0)
}

fn evict(keyspace: &mut Keyspace, policy: EvictionPolicy, excess: usize) -> EvictionOutcome {
    evict_mixed(keyspace, [policy; 2], excess)
}

/// Creates keys of [`KEY_BYTES`] bytes each. Keys with an even number expire. The higher the
/// number, the later they expire.
fn filled(mut keyspace: Keyspace) -> Keyspace {
    let value = "x".repeat(50);
    for i in 0..KEYS {
        let expiry = if i % 2 == 0 { after(1_000_000 + i as i64) } else { Expiry::None };
        set(&mut keyspace, &format!("key{i:04}"), &value, expiry);
    }
    keyspace
}

fn left(keyspace: &Keyspace) -> BTreeSet<usize> {
    let number = |record: &Record| String::from_utf8_lossy(&record.key()[3..]).parse().unwrap();
    keyspace.db(0).iter().map(number).collect()
}

fn touch(keyspace: &mut Keyspace, numbers: impl Iterator<Item = usize>) {
    for i in numbers {
        get(keyspace, &format!("key{i:04}"));
    }
}

#[test]
fn nothing_is_evicted_below_the_limit_or_without_one() {
    let mut keyspace = filled(standalone());
    configure(&mut keyspace, [Evict(AllKeys, Random); 2]);
    assert_eq!(keyspace.eviction().run(&CONFIG, LIMIT, || 0), EvictionOutcome::Enough);
    let unlimited = EvictionConfig { maxmemory: 0, ..CONFIG };
    assert_eq!(keyspace.eviction().run(&unlimited, LIMIT * 9, || 0), EvictionOutcome::Enough);
    assert_eq!((keyspace.dbsize(0), keyspace.stats().evicted_keys), (KEYS, 0));
}

#[test]
fn the_least_recently_used_go_first() {
    for keyspace in [standalone(), cluster()] {
        let mut keyspace = filled(keyspace);
        keyspace.set_now(START_MS + 60_000);
        touch(&mut keyspace, (0..KEYS).filter(|i| i % 4 < 2));
        assert_eq!(
            evict(&mut keyspace, Evict(AllKeys, Lru), 500 * KEY_BYTES),
            EvictionOutcome::Enough
        );
        let left = left(&keyspace);
        assert!((KEYS - 510..=KEYS - 480).contains(&left.len()), "{}", left.len());
        let touched = left.iter().filter(|&i| i % 4 < 2).count();
        assert!(touched >= KEYS / 2 - 10, "{touched}");
        assert_eq!(keyspace.stats().evicted_keys as usize, KEYS - left.len());
    }
}

#[test]
fn the_least_frequently_used_go_first() {
    let mut keyspace = standalone();
    configure(&mut keyspace, [Evict(AllKeys, Lfu); 2]);
    let mut keyspace = filled(keyspace);
    for _ in 0..40 {
        touch(&mut keyspace, 0..KEYS / 2);
    }
    evict(&mut keyspace, Evict(AllKeys, Lfu), 500 * KEY_BYTES);
    let often = left(&keyspace).iter().filter(|&&i| i < KEYS / 2).count();
    assert!(often >= KEYS / 2 - 10, "{often}");
}

#[test]
fn volatile_policies_spare_keys_without_expiry() {
    for policy in
        [Evict(Volatile, Lru), Evict(Volatile, Lfu), Evict(Volatile, Random), Evict(Volatile, Ttl)]
    {
        for keyspace in [standalone(), cluster()] {
            let mut keyspace = filled(keyspace);
            assert_eq!(evict(&mut keyspace, policy, LIMIT), EvictionOutcome::Failed);
            assert_eq!((keyspace.dbsize(0), keyspace.db(0).expires_len()), (KEYS / 2, 0));
        }
    }
}

#[test]
fn keys_that_expire_next_are_evicted_first() {
    let mut keyspace = filled(standalone());
    evict(&mut keyspace, Evict(Volatile, Ttl), 250 * KEY_BYTES);
    let left = left(&keyspace);
    let gone: Vec<usize> = (0..KEYS).filter(|i| !left.contains(i)).collect();
    assert!(gone.len() > 200 && gone.iter().all(|i| i % 2 == 0));
    let early = gone.iter().filter(|&&i| i < KEYS / 2).count();
    assert!(early * 10 >= gone.len() * 9, "{early} of {}", gone.len());
}

#[test]
fn random_eviction_takes_from_all_databases() {
    let mut keyspace = filled(standalone());
    let key = keyspace.key(b"other");
    keyspace.set(1, &key, NewValue::Int(1), Expiry::None);
    let policy = Evict(AllKeys, Random);
    assert_eq!(evict(&mut keyspace, policy, 200 * KEY_BYTES), EvictionOutcome::Enough);
    assert_eq!(keyspace.dbsize(1), 0);
    assert_eq!(evict(&mut keyspace, policy, usize::MAX / 2), EvictionOutcome::Failed);
    assert_eq!(keyspace.dbsize(0), 0);
}

#[test]
fn eviction_fails_with_noeviction() {
    let mut keyspace = filled(standalone());
    assert_eq!(evict(&mut keyspace, NoEviction, 1), EvictionOutcome::Failed);
    assert_eq!(keyspace.dbsize(0), KEYS);
}

#[test]
fn a_call_takes_no_longer_than_tenacity_allows() {
    let mut keyspace = filled(standalone());
    configure(&mut keyspace, [Evict(AllKeys, Lru); 2]);
    let impatient = EvictionConfig { tenacity: 0, ..CONFIG };
    let clock = std::cell::Cell::new(0);
    let read = || {
        clock.set(clock.get() + 10);
        clock.get()
    };
    let result = keyspace.eviction().run(&impatient, LIMIT * 2, read);
    assert_eq!((result, keyspace.stats().evicted_keys), (EvictionOutcome::StillRunning, 16));
    assert!(keyspace.stats().eviction_exceeded_since_us.is_some());
    let result = keyspace.eviction().run(&impatient, LIMIT, read);
    let stats = keyspace.stats();
    assert_eq!((result, stats.eviction_exceeded_since_us), (EvictionOutcome::Enough, None));
    assert!(stats.eviction_exceeded_us > 0);
}

#[test]
fn memory_that_the_helper_will_free_counts_as_free() {
    let mut keyspace = filled(standalone());
    let key = keyspace.key(b"huge");
    keyspace.insert(
        0,
        &key,
        NewValue::Owned(Value::String(vec![0; 2 * FREE_NOW_BYTES_MAX].into())),
        None,
    );
    keyspace.remove(0, &key, FreeMode::Now);
    let policy = Evict(AllKeys, Random);
    assert_eq!(evict(&mut keyspace, policy, 2 * FREE_NOW_BYTES_MAX), EvictionOutcome::Enough);
    assert_eq!(keyspace.stats().evicted_keys, 0);
    keyspace.bulk().flush(None, FreeMode::Lazily);
    assert_eq!(evict(&mut keyspace, policy, 4 * FREE_NOW_BYTES_MAX), EvictionOutcome::StillRunning);
    drop(keyspace.effects.bin.take());
    assert_eq!(evict(&mut keyspace, policy, 4 * FREE_NOW_BYTES_MAX), EvictionOutcome::Failed);
}

#[test]
fn eviction_breaks_watches_and_reports() {
    let mut keyspace = standalone();
    set(&mut keyspace, "a", "x", Expiry::None);
    let (client, key) = (WatcherId(1), keyspace.key(b"a"));
    keyspace.watch(0, &key, client);
    keyspace.effects.events.set_classes(EventClass::EVICTED | EventClass::KEYEVENT);
    evict(&mut keyspace, Evict(AllKeys, Lru), 1);
    assert!(keyspace.is_watch_broken(client));
    let event = KeyspaceEvent { name: "evicted", db: 0, key: b"a"[..].into(), fields: vec![] };
    assert_eq!(keyspace.take_events(), vec![event]);
}

fn fill_db_1(keyspace: &mut Keyspace, count: usize) {
    for name in (0..count).map(|number| format!("key{number:04}")) {
        let key = keyspace.key(name.as_bytes());
        keyspace.set(1, &key, NewValue::Bytes(&[b'x'; 50]), after(500_000));
    }
}

#[test]
fn a_database_is_protected_even_if_its_keys_are_already_candidates() {
    for order in [Lru, Lrm, Lfu, Ttl, Random] {
        let mut keyspace = standalone();
        let policy = Evict(Volatile, order);
        fill_db_1(&mut keyspace, 100);
        evict(&mut keyspace, policy, 1);

        let mut keyspace = filled(keyspace);
        assert_eq!(
            evict_mixed(&mut keyspace, [policy, NoEviction], LIMIT),
            EvictionOutcome::Failed
        );
        assert_eq!([keyspace.dbsize(0), keyspace.dbsize(1)], [KEYS / 2, 99], "{order:?}");
        assert!(keyspace.evictable().is_empty());
    }
}

#[test]
fn databases_with_different_orders_lose_the_same_share_of_their_keys() {
    for order in [Lrm, Lfu, Ttl, Random] {
        let policies = [Evict(AllKeys, Lru), Evict(Volatile, order)];
        let mut keyspace = filled(standalone());
        configure(&mut keyspace, policies);
        fill_db_1(&mut keyspace, KEYS / 2);
        keyspace.set_now(START_MS + 60_000);
        touch(&mut keyspace, 0..KEYS / 4);

        evict_mixed(&mut keyspace, policies, KEYS * 3 / 4 * KEY_BYTES);
        assert!((400..600).contains(&keyspace.dbsize(1)), "{order:?}: {}", keyspace.dbsize(1));
        assert!(left(&keyspace).range(..KEYS / 4).count() >= KEYS / 4 - 20);
    }
}

#[test]
fn databases_with_the_same_order_compete_key_by_key() {
    let mut keyspace = filled(standalone());
    keyspace.set_now(START_MS + 60_000);
    fill_db_1(&mut keyspace, KEYS);

    evict_mixed(&mut keyspace, [Evict(AllKeys, Lru), Evict(Volatile, Lru)], 500 * KEY_BYTES);
    assert!(keyspace.dbsize(0) < KEYS - 450 && keyspace.dbsize(1) > KEYS - 10);
}

fn bless(keyspace: &mut Keyspace, number: usize, is_blessed: bool) {
    let name = format!("key{number:04}");
    keyspace.set_blessed(0, &keyspace.key(name.as_bytes()), is_blessed);
}

#[test]
fn eviction_finds_every_key_that_is_not_blessed_and_then_fails() {
    for (scope, order) in [(AllKeys, Lru), (AllKeys, Random), (Volatile, Ttl), (Volatile, Random)] {
        for (keyspace, step) in [(standalone(), 3), (standalone(), 999), (cluster(), 101)] {
            let mut keyspace = filled(keyspace);
            for number in (0..KEYS).filter(|number| number % step != 0) {
                bless(&mut keyspace, number, true);
            }
            assert_eq!(evict(&mut keyspace, Evict(scope, order), LIMIT), EvictionOutcome::Failed);

            let stays = |number: &usize| {
                !number.is_multiple_of(step) || (scope == Volatile && number % 2 == 1)
            };
            assert_eq!(left(&keyspace), (0..KEYS).filter(stays).collect());
            assert!(keyspace.evictable().is_empty());
        }
    }
}

#[test]
fn a_new_key_among_blessed_ones_is_found_without_a_search() {
    let mut keyspace = standalone();
    for number in 0..20_000 {
        set(&mut keyspace, &format!("key{number:04}"), "value", Expiry::None);
        bless(&mut keyspace, number, number != 0);
    }
    assert_eq!(evict(&mut keyspace, Evict(AllKeys, Random), 1), EvictionOutcome::Enough);

    // Without any time, a call ends after its first few attempts.
    let config = EvictionConfig { tenacity: 0, ..CONFIG };
    let clock = std::cell::Cell::new(0);
    for number in 0..100 {
        set(&mut keyspace, &format!("new{number}"), "value", Expiry::None);
        let outcome =
            keyspace.eviction().run(&config, LIMIT + 1, || clock.replace(clock.get() + 1));
        assert_eq!(outcome, EvictionOutcome::Enough);
    }
}

#[test]
fn the_index_of_blessed_keys_follows_random_changes() {
    let mut keyspace = filled(cluster());
    let mut rng = base::rng::Rng::seeded(1);
    for number in 0..KEYS {
        bless(&mut keyspace, number, true);
    }

    for _ in 0..600 {
        let number = rng.below(40) as usize;
        let name = format!("key{number:04}");
        let key = keyspace.key(name.as_bytes());
        match rng.below(10) {
            0 | 1 => bless(&mut keyspace, number, rng.below(2) == 0),
            2 | 3 => _ = set(&mut keyspace, &name, "value", Expiry::None),
            4 | 5 => _ = set(&mut keyspace, &name, "value", after(1000)),
            6 => _ = keyspace.bulk().flush_slot(0, key.slot, FreeMode::Now),
            7 => keyspace.set_hidden([key.slot].into_iter().collect()),
            8 => _ = keyspace.move_key((0, &key), (0, &keyspace.key(b"key0000"))),
            _ => {
                let before = (keyspace.dbs().blessed_keys(), keyspace.dbs().hidden_keys());
                let policy = Evict([AllKeys, Volatile][number % 2], Random);
                let has_victim = keyspace.db(0).iter().any(|record| policy.may_evict(record));
                assert_eq!(evict(&mut keyspace, policy, 1) == EvictionOutcome::Enough, has_victim);
                assert_eq!((keyspace.dbs().blessed_keys(), keyspace.dbs().hidden_keys()), before);
            }
        }
    }

    let mut scanned = 0;
    let mut next = Some((Slot(0), 0));
    while let Some(position) = next {
        next = keyspace.db(0).scan_blessed(position, Slot(16383), 7, |_| scanned += 1);
    }
    let blessed = keyspace.db(0).iter().filter(|record| record.is_blessed()).count();
    assert_eq!((scanned, keyspace.dbs().blessed_keys()), (blessed, blessed));
}
