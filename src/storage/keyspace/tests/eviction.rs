//! Eviction with every policy. The tests choose the used memory.

use std::collections::BTreeSet;

use base::limits::FREE_NOW_BYTES_MAX;

use super::*;
use crate::keyspace::eviction::{EvictionConfig, EvictionOutcome, EvictionPolicy, EvictionScope};

const KEYS: usize = 2000;
/// The memory of a key, with or without an expiry.
const KEY_BYTES: usize = 80;
const LIMIT: usize = 1 << 20;

fn config(policy: EvictionPolicy) -> EvictionConfig {
    EvictionConfig { maxmemory: LIMIT, policy, samples: 10, tenacity: 100 }
}

fn evict(keyspace: &mut Keyspace, policy: EvictionPolicy, excess: usize) -> EvictionOutcome {
    keyspace.eviction().run(&config(policy), LIMIT + excess, || 0)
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
    keyspace.iter(0).map(number).collect()
}

fn touch(keyspace: &mut Keyspace, numbers: impl Iterator<Item = usize>) {
    for i in numbers {
        get(keyspace, &format!("key{i:04}"));
    }
}

#[test]
fn nothing_is_evicted_below_the_limit_or_without_one() {
    let mut keyspace = filled(standalone());
    let policy = EvictionPolicy::Random(EvictionScope::AllKeys);
    assert_eq!(keyspace.eviction().run(&config(policy), LIMIT, || 0), EvictionOutcome::Enough);
    let unlimited = EvictionConfig { maxmemory: 0, ..config(policy) };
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
            evict(&mut keyspace, EvictionPolicy::Lru(EvictionScope::AllKeys), 500 * KEY_BYTES),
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
    keyspace.set_access_mode(AccessMode::Lfu { log_factor: 1, decay_minutes: 1 });
    let mut keyspace = filled(keyspace);
    for _ in 0..40 {
        touch(&mut keyspace, 0..KEYS / 2);
    }
    evict(&mut keyspace, EvictionPolicy::Lfu(EvictionScope::AllKeys), 500 * KEY_BYTES);
    let often = left(&keyspace).iter().filter(|&&i| i < KEYS / 2).count();
    assert!(often >= KEYS / 2 - 10, "{often}");
}

#[test]
fn volatile_policies_spare_keys_without_expiry() {
    for policy in [
        EvictionPolicy::Lru(EvictionScope::Volatile),
        EvictionPolicy::Lfu(EvictionScope::Volatile),
        EvictionPolicy::Random(EvictionScope::Volatile),
        EvictionPolicy::VolatileTtl,
    ] {
        for keyspace in [standalone(), cluster()] {
            let mut keyspace = filled(keyspace);
            assert_eq!(evict(&mut keyspace, policy, LIMIT), EvictionOutcome::Failed);
            assert_eq!((keyspace.dbsize(0), keyspace.expires_len(0)), (KEYS / 2, 0));
        }
    }
}

#[test]
fn keys_that_expire_next_are_evicted_first() {
    let mut keyspace = filled(standalone());
    evict(&mut keyspace, EvictionPolicy::VolatileTtl, 250 * KEY_BYTES);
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
    let policy = EvictionPolicy::Random(EvictionScope::AllKeys);
    assert_eq!(evict(&mut keyspace, policy, 200 * KEY_BYTES), EvictionOutcome::Enough);
    assert_eq!(keyspace.dbsize(1), 0);
    assert_eq!(evict(&mut keyspace, policy, usize::MAX / 2), EvictionOutcome::Failed);
    assert_eq!(keyspace.dbsize(0), 0);
}

#[test]
fn eviction_fails_with_noeviction() {
    let mut keyspace = filled(standalone());
    assert_eq!(evict(&mut keyspace, EvictionPolicy::NoEviction, 1), EvictionOutcome::Failed);
    assert_eq!(keyspace.dbsize(0), KEYS);
}

#[test]
fn a_call_takes_no_longer_than_tenacity_allows() {
    let mut keyspace = filled(standalone());
    let policy = EvictionPolicy::Lru(EvictionScope::AllKeys);
    let impatient = EvictionConfig { tenacity: 0, ..config(policy) };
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
    let policy = EvictionPolicy::Random(EvictionScope::AllKeys);
    assert_eq!(evict(&mut keyspace, policy, 2 * FREE_NOW_BYTES_MAX), EvictionOutcome::Enough);
    assert_eq!(keyspace.stats().evicted_keys, 0);
    keyspace.flush(None, FreeMode::Lazily);
    assert_eq!(evict(&mut keyspace, policy, 4 * FREE_NOW_BYTES_MAX), EvictionOutcome::StillRunning);
    keyspace.take_garbage().into_iter().for_each(drop);
    assert_eq!(evict(&mut keyspace, policy, 4 * FREE_NOW_BYTES_MAX), EvictionOutcome::Failed);
}

#[test]
fn eviction_breaks_watches_and_reports() {
    let mut keyspace = standalone();
    set(&mut keyspace, "a", "x", Expiry::None);
    let (client, key) = (WatcherId(1), keyspace.key(b"a"));
    keyspace.watch(0, &key, client);
    keyspace.set_events(EventClass::EVICTED | EventClass::KEYEVENT);
    evict(&mut keyspace, EvictionPolicy::Lru(EvictionScope::AllKeys), 1);
    assert!(keyspace.is_watch_broken(client));
    let event = KeyspaceEvent { name: "evicted", db: 0, key: b"a"[..].into(), fields: vec![] };
    assert_eq!(keyspace.take_events(), vec![event]);
}
