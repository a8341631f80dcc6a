//! A key counts as expired or evicted only once its deletion has been committed.

use base::io::simulated::{self, Crash, HostId};
use base::limits::FIELDS_EXPIRED_PER_STEP;

use super::super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{PORT, Reply, ask, for_each_seed, for_each_variant, ms};

/// The requests that can show that `{b}key` or its field `f` is missing.
const READS: [&str; 7] = [
    "EXISTS {b}key",
    "PTTL {b}key",
    "HGET {b}key f",
    "KEYS {b}key",
    "SCAN 0 MATCH {b}key COUNT 1000",
    r#"EVAL_RO "return redis.call('hlen', KEYS[1])" 1 {b}key"#,
    r#"EVAL_RO "return redis.call('hlen', '{b}key')" 1 {b}other"#,
];

/// Starts a cluster whose first shard has the hash `{b}key`. Active expiry is off on its primary,
/// so expired keys are removed only on access.
fn with_hash(seed: u64) -> Scenario {
    let scenario = Scenario::formed(seed, 3, 1, QUORUM);
    scenario.order(0, "DEBUG SET-ACTIVE-EXPIRE 0");
    scenario.order(0, "HSET {b}key f 1");
    scenario
}

fn set_clock_ahead(node: HostId, seconds: i64) {
    simulated::host(node, |host| host.clock_offset_us += seconds * 1_000_000);
}

#[test]
fn a_removal_that_only_the_primary_has_is_never_shown() {
    let variants = [
        ("PEXPIRE {b}key 100", "DEBUG SET-ACTIVE-EXPIRE 1"),
        ("HPEXPIRE {b}key 100 FIELDS 1 f", "DEBUG SET-ACTIVE-EXPIRE 1"),
        ("EXPIRE {b}key 100", "CONFIG SET maxmemory-policy volatile-lru maxmemory 1"),
    ];
    for_each_variant(&variants, 0..1, |(before, cause), seed| {
        let scenario = with_hash(seed);
        scenario.order(0, "SET {b}other 1");
        scenario.order(0, before);

        scenario.cut_port(0, 3, PORT);
        scenario.order(0, cause);
        scenario.run_for(ms(500));
        scenario.order(0, "CONFIG SET maxmemory 0");

        assert!(scenario.read(0, &["GET {b}other"]).is_some(), "other keys do not wait");
        for request in READS.into_iter().chain(["DBSIZE", "RANDOMKEY"]) {
            assert_eq!(scenario.read(0, &[request]), None, "{request}");
        }

        scenario.repair_network();
        let is_gone = || scenario.read(0, &["EXISTS {b}key"]) == Some(Reply::Integer(0));
        scenario.run_until("the commit", MAX_WAIT, is_gone);
        scenario.finish();
    });
}

#[test]
fn a_primary_skips_no_expired_key_or_field_without_removing_it() {
    for_each_seed(0..1, |seed| {
        let scenario = with_hash(seed);
        let count = 2 * FIELDS_EXPIRED_PER_STEP + 1;
        let pairs: String = (0..count).map(|field| format!(" {field} 1")).collect();
        scenario.order(0, &format!("HSETEX {{b}}key PX 100 FIELDS {count}{pairs}"));
        scenario.order(0, "SET {b}listed 1 PX 100");
        scenario.run_for(ms(200));

        assert_eq!(scenario.call(0, "HLEN {b}key"), Reply::Integer(1));
        assert_eq!(scenario.call(0, "KEYS {b}listed").elements(), []);

        set_clock_ahead(3, -60);
        scenario.stop(0, Crash::Kill);
        scenario.order(3, "CLUSTER FAILOVER FORCE");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
        scenario.start(0);

        let is_serving = || scenario.try_call(3, "GET {b}other").is_some();
        scenario.run_until("the lease", MAX_WAIT, is_serving);
        assert_eq!(scenario.call(3, "HLEN {b}key"), Reply::Integer(1));
        assert_eq!(scenario.call(3, "EXISTS {b}listed"), Reply::Integer(0));
    });
}

#[test]
fn the_clock_of_a_replica_hides_no_key() {
    for_each_variant(
        &["EXPIRE {b}key 30", "HEXPIRE {b}key 30 FIELDS 1 f"],
        0..1,
        |expiry, seed| {
            let scenario = with_hash(seed);
            set_clock_ahead(3, 60);
            scenario.run_for(3 * TIMEOUT);

            scenario.order(0, expiry);
            for request in READS.into_iter().filter(|read| !read.starts_with("PTTL")) {
                assert_eq!(scenario.read(3, &[request]), scenario.read(0, &[request]), "{request}");
            }

            // With the primary gone, the replica can rely only on its log.
            scenario.stop(0, Crash::Kill);
            let is_shown = || scenario.read(3, &["HLEN {b}key"]);
            scenario.run_until("a reply", TIMEOUT, || is_shown().is_some());
            assert_eq!(is_shown(), Some(Reply::Integer(1)));
        },
    );
}

#[test]
fn a_read_on_a_replica_makes_the_primary_remove_an_expired_key() {
    let variants = [
        ("PEXPIRE {b}key 100", &["HLEN {b}key"][..], "0"),
        ("HPEXPIRE {b}key 100 FIELDS 1 f", &["MULTI", "HLEN {b}key", "EXEC"], "[0]"),
    ];
    for_each_variant(&variants, 0..1, |(expiry, read, expected), seed| {
        let scenario = with_hash(seed);

        scenario.order(0, expiry);
        scenario.run_for(ms(200));
        assert_eq!(scenario.read(3, read).expect("a reply").to_string(), expected);
        assert_eq!(scenario.call(0, "DEBUG OBJECT {b}key").to_string(), "-ERR no such key");
    });
}

#[test]
fn a_read_of_an_expired_key_waits_for_the_end_of_a_pause() {
    for_each_seed(0..1, |seed| {
        let scenario = with_hash(seed);
        scenario.order(0, "PEXPIRE {b}key 100");
        scenario.order(0, "CLIENT PAUSE 1000 WRITE");
        scenario.run_for(ms(200));

        assert_eq!(scenario.read(0, &["GET {b}other"]), Some(Reply::Nil));
        assert_eq!(scenario.read(0, &["EXISTS {b}key"]), None);
        let reply = scenario.block_on(async { ask(0, "EXISTS {b}key").await });
        assert_eq!(reply.expect("a reply"), Reply::Integer(0));
    });
}

/// After ASK, the client would write the key on the target, while the source's replica keeps it.
#[test]
fn the_source_of_a_slot_removes_an_expired_key_before_it_redirects() {
    for_each_seed(0..1, |seed| {
        let scenario = with_hash(seed);
        scenario.order(0, "PEXPIRE {b}key 100");
        scenario.open_slot();
        scenario.run_for(ms(200));

        assert_eq!(scenario.call(0, "EXISTS {b}key"), Reply::Integer(0));
        assert!(scenario.call(3, "DEBUG OBJECT {b}key").is_error());
        assert!(scenario.call(0, "EXISTS {b}key").to_string().starts_with("-ASK"));
    });
}
