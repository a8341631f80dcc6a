//! Availability: a shard must serve whenever it can, even if its primary is stalled or only a bare
//! quorum is left.

use std::time::Duration;

use base::io::simulated::{self, Crash, HostId, Suspended};
use server::http::health::readiness;

use super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::faults::busy_script;
use crate::simulation::{
    BUS_PORT, Connection, PORT, Reply, address, ask, combinations, for_each_seed, for_each_variant,
    ms,
};

const MAJORITY: &str = "min-replicas-to-ack majority";
/// With `cluster-seeds`, a stalled primary is replaced even outside quorum mode.
const SEEDS: &str = "cluster-seeds host-0\ncluster-replicas-per-shard 2";

impl Scenario {
    fn fill_disk(&self, node: HostId) {
        simulated::host(node, |host| host.disk.capacity = Some(0));
    }

    /// Sends a write that may get no reply.
    fn begin_write(&self, node: HostId) {
        self.begin(async move { _ = ask(node, "SET {b}other 1").await });
    }

    /// Returns the first of some nodes that acknowledges a write.
    #[track_caller]
    fn wait_for_service(&self, nodes: &[HostId], within: Duration) -> HostId {
        let mut server = None;
        self.run_until("a node serves", within, || {
            server = nodes.iter().find(|&&node| self.try_call(node, "SET {b}other 2").is_some());
            server.is_some()
        });
        *server.unwrap()
    }

    /// Runs a script that writes `{b}string0`, and then is busy. Returns the last reply.
    fn run_script(&self, node: HostId, time: Duration, is_queued: bool) -> Option<Reply> {
        self.block_on(async move {
            let script = busy_script(time, true);
            let queue = ["MULTI", "FLUSHALL", &script, "SET {b}string0 2", "EXEC"];
            let mut client = Connection::open(address(node), MAX_WAIT).await.ok()?;
            client.pipeline(if is_queued { &queue } else { &queue[2..3] }).await.ok()?.pop()
        })
    }
}

#[test]
fn a_primary_whose_disk_is_full_or_hangs_is_replaced() {
    let variants = combinations(&[QUORUM, SEEDS], &[true, false]);
    for_each_variant(&variants, 0..1, |(directives, is_full), seed| {
        let scenario = Scenario::formed(seed, 1, 2, directives);
        if is_full {
            scenario.fill_disk(0);
        } else {
            simulated::suspend(0, Suspended::Workers);
        }

        scenario.begin_write(0);
        scenario.run_for(TIMEOUT * 3 / 4);
        assert!(scenario.is_primary(0));

        scenario.wait_for_service(&[1, 2], TIMEOUT);
        scenario.run_until("the new role", TIMEOUT, || scenario.shard_field(0, "role") == "slave");

        simulated::host(0, |host| host.disk.repair());
        scenario.finish();
    });
}

/// A successor could not commit either, and the election would interrupt reads.
#[test]
fn a_stalled_primary_stays_if_no_member_can_do_better() {
    for_each_variant(&[(1, 0..3), (2, 0..1)], 0..1, |(acks, full), seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("min-replicas-to-ack {acks}"));
        let term = scenario.shard_field(0, "shard_term");

        for node in full {
            scenario.fill_disk(node);
        }
        scenario.begin_write(0);

        for _ in 0..12 {
            scenario.run_for(TIMEOUT / 4);
            assert!(scenario.try_call(0, "LLEN {b}last").is_some());
        }
        assert!((0..3).all(|node| scenario.shard_field(node, "shard_term") == term));
    });
}

#[test]
fn a_pause_or_full_memory_is_not_a_stall() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        let pause = "CLIENT PAUSE 3000 WRITE";
        for (nodes, request) in [(1..3, pause), (0..1, pause), (0..1, "CONFIG SET maxmemory 1")] {
            for node in nodes {
                scenario.order(node, request);
            }
            scenario.begin_write(0);
            scenario.run_for(4 * TIMEOUT);
            assert!(scenario.is_primary(0), "{request}");
        }
    });
}

/// Without an AOF, the replica notices the full disk only when it starts its campaign.
#[test]
fn a_failover_to_a_replica_with_a_full_disk_ends_early() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{QUORUM}\nappendonly no"));

        scenario.fill_disk(1);
        scenario.order(1, "CLUSTER FAILOVER");
        let is_aborted = || scenario.server_log(0).iter().any(|line| line.contains("aborted"));
        scenario.run_until("the end of the pause", TIMEOUT, is_aborted);

        scenario.wait_for_service(&[0], TIMEOUT);
    });
}

#[test]
fn a_replica_that_writes_its_first_base_is_neither_stalled_nor_ready() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{QUORUM}\nappendonly no"));
        simulated::suspend(1, Suspended::Workers);
        scenario.order(1, "CONFIG SET appendonly yes");
        scenario.run_client(2 * TIMEOUT);
        assert_eq!(scenario.cluster(1, |cluster| cluster.me().stall), None);
        assert_eq!(scenario.inside(1, |server| readiness(&server.core).status()), 503);
    });
}

/// The other shards still hear the primary.
#[test]
fn a_primary_that_does_not_reach_its_replicas_is_replaced() {
    for_each_variant(&[PORT, BUS_PORT], 0..1, |port, seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);

        for replica in [3, 6] {
            scenario.cut_port(0, replica, port);
        }
        scenario.begin_write(0);
        scenario.wait_for_service(&[3, 6], 3 * TIMEOUT);
    });
}

#[test]
fn a_replaced_primary_aborts_its_script_and_keeps_nothing_of_it() {
    let variants = combinations(&[QUORUM, SEEDS], &[false, true]);
    for_each_variant(&variants, 0..1, |(directives, is_queued), seed| {
        let scenario =
            Scenario::formed(seed, 1, 2, &format!("{directives}\nbusy-reply-threshold 1"));
        scenario.order(0, "SET {b}string0 old");
        // The wrong password prevents a full sync.
        scenario.order(0, "CONFIG SET masterauth wrong");

        let reply = scenario.run_script(0, 3 * TIMEOUT, is_queued);
        assert!(reply.is_none_or(|reply| reply.is_error()));
        for request in ["SAVE", "BGSAVE", "BGREWRITEAOF", "DBSIZE"] {
            assert_eq!(scenario.try_call(0, request), None, "{request} works without a copy");
        }

        let primary = scenario.wait_for_service(&[1, 2], TIMEOUT);
        scenario.order(0, "CONFIG SET masterauth ''");
        if directives == SEEDS {
            // The files have the log up to the script, so the node continues with them.
            scenario.stop(0, Crash::Kill);
            scenario.start(0);
        }

        assert_eq!(scenario.call(primary, "GET {b}string0").to_string(), "old");
        scenario.finish();
    });
}

#[test]
fn a_long_script_gets_twice_the_time_on_the_next_primary() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{QUORUM}\nbusy-reply-threshold 1"));
        let time_on = |node| {
            let started = simulated::now();
            scenario.run_script(node, 5 * TIMEOUT, false);
            simulated::now() - started
        };

        let first = time_on(0);
        scenario.converge();
        let second = time_on(scenario.owner(slot_of("b")).unwrap());
        assert!(
            first < 2 * TIMEOUT && (2 * TIMEOUT..3 * TIMEOUT).contains(&second),
            "{first:?} {second:?}"
        );
    });
}

/// The former primary has dropped its keys, and its successor is too busy to serve a full sync.
#[test]
fn a_script_that_is_sent_again_at_once_does_not_stop_the_shard() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, &format!("{QUORUM}\nbusy-reply-threshold 1"));
        for node in 1..3 {
            scenario.order(node, "CONFIG SET repl-diskless-sync-delay 1");
        }

        scenario.run_script(0, 5 * TIMEOUT, false);
        let second = scenario.owner(slot_of("b")).unwrap();
        scenario.run_script(second, 7 * TIMEOUT, false);

        scenario.wait_for_service(&[3 - second], TIMEOUT);
        scenario.finish();
    });
}

/// The primary still has a lease, and too few nodes report it for it to be marked FAIL.
#[test]
fn a_primary_that_reaches_only_half_of_the_primaries_is_replaced() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 9, QUORUM);
        scenario.start_cluster(4, |node| Some(node % 4));
        scenario.converge();

        for other in [1, 2] {
            scenario.cut_port(0, other, BUS_PORT);
        }
        scenario.wait_for_service(&[4, 8], 10 * TIMEOUT);
    });
}

#[test]
fn members_elect_although_most_primaries_are_gone() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        for primary in 0..3 {
            scenario.wait_for_members(primary, 3);
        }

        for node in [0, 1, 8] {
            scenario.stop(node, Crash::Kill);
        }
        // With full coverage, one shard serves only if all shards do.
        scenario.wait_for_service(&[3, 6], 2 * TIMEOUT);
        scenario.finish();
    });
}

/// Shards 1 and 2 have three members. Their primaries may have successors that know a different
/// configuration of shard 0, so these primaries must not vote on their own.
#[test]
fn a_primary_votes_for_a_shard_of_two_only_together_with_its_members() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 8, QUORUM);
        scenario.start_cluster(3, |node| Some([0, 1, 2, 1, 2][node - 3]));
        scenario.converge();

        scenario.isolate(&[4, 5, 6, 7]);
        scenario.stop(0, Crash::Kill);
        scenario.run_for(4 * TIMEOUT);

        assert!((4..8).filter(|&node| scenario.is_primary(node)).count() == 2);
        assert!(!scenario.is_primary(3));

        scenario.repair_network();
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(3));
    });
}

#[test]
fn a_member_that_must_not_lead_passes_its_longer_log_on() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.order(1, "CONFIG SET cluster-replica-no-failover yes");

        scenario.cut_port(0, 2, PORT);
        scenario.order(0, "SET {b}only 1");
        scenario.stop(0, Crash::PowerLoss);

        scenario.wait_for_service(&[2], 3 * TIMEOUT);
        assert_eq!(scenario.call(2, "GET {b}only").to_string(), "1");
        scenario.finish();
    });
}

#[test]
fn a_majority_follows_the_members_and_spares_two_of_five() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, MAJORITY);
        assert_eq!(scenario.shard_field(0, "shard_replicas_to_ack"), "1");

        // The setting belongs to the shard, so the new nodes need not be configured with it.
        let new = [(); 2].map(|()| scenario.add_replica(0, QUORUM));
        scenario.wait_for_members(0, 5);
        scenario.order(2, "CONFIG SET min-replicas-to-ack 1");
        scenario.run_client(ms(200));

        for node in [0, 1] {
            scenario.stop(node, Crash::Kill);
        }

        let primary = scenario.wait_for_service(&[2, new[0], new[1]], 3 * TIMEOUT);
        assert_eq!(scenario.shard_field(primary, "shard_replicas_to_ack"), "2");
        scenario.finish();
    });
}
