//! Active expiry on a simulated clock: each reading of the clock takes some time.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use base::limits::EXPIRE_SLICE_US;

use super::*;
use crate::keyspace::expiry::{ActiveExpiry, ExpireEffort};

const EFFORT: u8 = 1;

/// A monotonic clock that advances by `step_us` each time it is read.
struct Ticking {
    now_us: Cell<u64>,
    step_us: u64,
}

impl Ticking {
    fn new(step_us: u64) -> Self {
        Ticking { now_us: Cell::new(1), step_us }
    }

    fn read(&self) -> u64 {
        self.now_us.set(self.now_us.get() + self.step_us);
        self.now_us.get()
    }
}

fn filled(mut keyspace: Keyspace, expiring: i64, staying: i64) -> Keyspace {
    for i in 0..expiring {
        set(&mut keyspace, &format!("short{i}"), "x", after(i % 100));
    }
    for i in 0..staying {
        set(&mut keyspace, &format!("long{i}"), "x", after(1_000_000));
        set(&mut keyspace, &format!("ever{i}"), "x", Expiry::None);
    }
    keyspace
}

/// Runs cron periods and turns until the expired keys are removed. Checks that no slice takes too
/// long.
fn run_until_gone(keyspace: &mut Keyspace, left: usize, clock: &Ticking) -> usize {
    let mut expiry = ActiveExpiry::default();
    let effort = ExpireEffort::new(EFFORT);
    let mut slices = 0;
    let mut timed = |keyspace: &mut Keyspace, first: bool| {
        slices += 1;
        let started = clock.now_us.get();
        let more = match first {
            true => expiry.begin_cycle(keyspace, effort, 10, || clock.read(), &mut |_| {}),
            false => expiry.continue_cycle(keyspace, effort, || clock.read(), &mut |_| {}),
        };
        let took = clock.now_us.get() - started;
        assert!(took <= EXPIRE_SLICE_US + 6 * clock.step_us, "{took}");
        // The remaining keys must stay spread over the buckets.
        let chains =
            keyspace.db(0).table_stats().into_iter().flatten().map(|stats| stats.chain_max);
        assert!(chains.max().unwrap_or(0) < 40);
        more
    };
    for _ in 0..1000 {
        let mut more = timed(keyspace, true);
        while more {
            more = timed(keyspace, false);
        }
        if keyspace.dbsize(0) == left {
            break;
        }
    }
    slices
}

#[test]
fn expiry_keeps_its_share_of_long_turns() {
    let mut expiry = ActiveExpiry::default();
    let mut keyspace = filled(standalone(), 200_000, 0);
    keyspace.set_now(START_MS + 101);
    let (clock, effort) = (Ticking::new(100), ExpireEffort::new(EFFORT));
    let (turns, turn_us) = (200, 20_000);
    for turn in 0..turns {
        clock.now_us.set(clock.now_us.get() + turn_us);
        if turn % 4 == 0 {
            expiry.begin_cycle(&mut keyspace, effort, 10, || clock.read(), &mut |_| {});
        }
        expiry.continue_cycle(&mut keyspace, effort, || clock.read(), &mut |_| {});
    }
    let percent = 100 - 100 * turns * turn_us / clock.now_us.get();
    assert!((12..=25).contains(&percent), "{percent}");
}

#[test]
fn all_expired_keys_go_and_no_others() {
    for keyspace in [standalone(), cluster()] {
        let mut keyspace = filled(keyspace, 20_000, 500);
        keyspace.set_now(START_MS + 101);
        let clock = Ticking::new(10);
        let slices = run_until_gone(&mut keyspace, 1000, &clock);
        assert_eq!((keyspace.dbsize(0), keyspace.db(0).expires_len()), (1000, 500));
        assert!(slices > 5, "{slices}");
        let stats = keyspace.stats();
        assert_eq!((stats.expired_keys, stats.hits), (20_000, 0));
        assert!(stats.expire_cycle_us > 1000 && stats.expired_stale_share > 0.0);
        let ttl = keyspace.db(0).avg_ttl_ms();
        assert!((500_000..=1_000_000).contains(&ttl), "{ttl}");
    }
}

#[test]
fn indexing_counts_toward_the_slice() {
    let mut expiry = ActiveExpiry::default();
    let mut keyspace = filled(standalone(), 1000, 0);
    keyspace.set_now(START_MS + 101);
    let clock = Ticking::new(0);
    let index = &mut |_: &mut Keyspace| clock.now_us.set(clock.read() + EXPIRE_SLICE_US);
    assert!(expiry.begin_cycle(
        &mut keyspace,
        ExpireEffort::new(EFFORT),
        10,
        || clock.read(),
        index
    ));
    assert!((1..100).contains(&keyspace.stats().expired_keys));
}

#[test]
fn a_period_uses_only_its_share_of_time() {
    let mut expiry = ActiveExpiry::default();
    let mut keyspace = filled(standalone(), 100_000, 0);
    keyspace.set_now(START_MS + 101);
    let clock = Ticking::new(100);
    let effort = ExpireEffort::new(EFFORT);
    let mut more = expiry.begin_cycle(&mut keyspace, effort, 10, || clock.read(), &mut |_| {});
    while more {
        more = expiry.continue_cycle(&mut keyspace, effort, || clock.read(), &mut |_| {});
    }
    // The slow cycle gets a quarter of a period, which lasts a tenth of a second.
    let used = keyspace.stats().expire_cycle_us;
    assert!((25_000..=26_000).contains(&used), "{used}");
    assert_eq!(keyspace.stats().expired_time_cap_reached, 1);
    // Then each turn may run a fast cycle, but not two in a row.
    let before = keyspace.dbsize(0);
    assert!(!expiry.continue_cycle(&mut keyspace, effort, || clock.read(), &mut |_| {}));
    let after_one = keyspace.dbsize(0);
    assert!(after_one < before);
    assert!(!expiry.continue_cycle(&mut keyspace, effort, || clock.read(), &mut |_| {}));
    assert_eq!(keyspace.dbsize(0), after_one);
}

#[test]
fn nothing_to_do_costs_nothing() {
    let mut expiry = ActiveExpiry::default();
    let clock = Ticking::new(1);
    let mut keyspace = filled(standalone(), 0, 1000);
    let effort = ExpireEffort::new(EFFORT);
    assert!(!expiry.begin_cycle(&mut keyspace, effort, 10, || clock.read(), &mut |_| {}));
    let used = clock.now_us.get();
    assert!(!expiry.continue_cycle(&mut keyspace, effort, || clock.read(), &mut |_| {}));
    assert_eq!((clock.now_us.get(), keyspace.dbsize(0)), (used, 2000));
}

#[test]
fn active_expiry_never_runs_on_replicas() {
    let mut expiry = ActiveExpiry::default();
    let clock = Ticking::new(1);
    let effort = ExpireEffort::new(EFFORT);
    let mut keyspace = filled(standalone(), 100, 0);
    keyspace.set_now(START_MS + 101);
    keyspace.set_expire_mode(ExpireMode::Hide);
    expiry.begin_cycle(&mut keyspace, effort, 10, || clock.read(), &mut |_| {});
    assert_eq!(keyspace.dbsize(0), 100);
    keyspace.set_expire_mode(ExpireMode::Remove);
    expiry.begin_cycle(&mut keyspace, effort, 10, || clock.read(), &mut |_| {});
    assert_eq!((keyspace.dbsize(0), keyspace.db(0).avg_ttl_ms()), (0, 0));
}

#[test]
fn removals_of_expired_keys_are_timed_while_the_monitor_is_on() {
    /// A clock that advances by 5 ms each time it is read.
    fn clock_us() -> u64 {
        static READS: AtomicU64 = AtomicU64::new(0);
        5000 * READS.fetch_add(1, Relaxed)
    }
    let mut keyspace = standalone();
    set(&mut keyspace, "a", "1", after(1));
    set(&mut keyspace, "b", "1", after(1));
    keyspace.set_now(START_MS + 2);
    assert_eq!(get(&mut keyspace, "a"), None);
    assert_eq!(keyspace.effects.removals.take_slowest(), SlowestRemovals::default());
    keyspace.effects.removals.set_clock(Some(clock_us));
    assert_eq!(get(&mut keyspace, "b"), None);
    let expected = SlowestRemovals { expired_us: 5000, evicted_us: 0 };
    assert_eq!(keyspace.effects.removals.take_slowest(), expected);
    assert_eq!(keyspace.effects.removals.take_slowest(), SlowestRemovals::default());
}

#[test]
fn keys_expire_in_a_table_that_was_made_for_many_more() {
    let mut expiry = ActiveExpiry::default();
    let mut keyspace = standalone();
    keyspace.reserve_keys(0, 50_000, 50_000);
    let mut keyspace = filled(keyspace, 100, 100);
    keyspace.set_now(START_MS + 1000);
    let clock = Ticking::new(1);
    for _ in 0..200 {
        expiry.begin_cycle(
            &mut keyspace,
            ExpireEffort::new(EFFORT),
            10,
            || clock.read(),
            &mut |_| {},
        );
    }
    assert_eq!(keyspace.db(0).expires_len(), 100);
}
