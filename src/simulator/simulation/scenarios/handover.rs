//! Handover: a primary fails over to a replica before it shuts down.

use std::time::Duration;

use base::io::simulated::{self, HostId, Suspended};

use super::{ASYNC, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::{ask, for_each_seed, for_each_variant, ms};

/// How long a shutdown may take if the node does not have to wait for an unresponsive peer.
const SOON: Duration = ms(500);

fn begin_shutdown(scenario: &Scenario, node: HostId, request: &'static str) {
    scenario.begin(async move { _ = ask(node, request).await });
}

fn has_logged(scenario: &Scenario, node: HostId, words: &str) -> bool {
    scenario.server_log(node).iter().any(|line| line.contains(words))
}

/// Each successive primary of the first shard shuts down as soon as the previous one is back.
#[test]
fn a_rolling_restart_loses_no_write() {
    let variants = [(1, ASYNC, "SHUTDOWN FAILOVER"), (2, QUORUM, "SHUTDOWN")];
    for_each_variant(&variants, 0..1, |(replicas, directives, request), seed| {
        let directives = format!("{directives}\ncluster-node-timeout 15000");
        let scenario = Scenario::formed(seed, 3, replicas, &directives);
        for _ in 0..3 {
            let primary = scenario.owner(slot_of("b")).expect("an owner");
            for _ in 0..4 {
                scenario.begin_client(ms(200));
            }
            scenario.run_up_to(ms(150));

            begin_shutdown(&scenario, primary, request);
            scenario.run_until("the end of the primary", SOON, || scenario.has_ended(primary));
            assert!(scenario.owner(slot_of("b")).is_some(), "{}", scenario.views());

            scenario.start(primary);
            scenario.converge();
        }
        scenario.finish();
    });
}

/// If the only voters are two members, the shard cannot continue once one of them is gone.
#[test]
fn a_handover_waits_for_a_replica_that_is_about_to_become_a_member() {
    for_each_seed(0..2, |seed| {
        let scenario =
            Scenario::formed(seed, 1, 1, &format!("{QUORUM}\nrepl-diskless-sync-delay 0"));
        let new = scenario.add_host(QUORUM);
        scenario.start_and_load(new);
        scenario.meet(new, 0);
        scenario.run_for(3 * TIMEOUT);

        scenario.order(0, "CONFIG SET rdb-key-save-delay 10000");
        scenario.order(new, &format!("CLUSTER REPLICATE {}", scenario.id(0)));
        scenario.run_for(ms(20));

        begin_shutdown(&scenario, 0, "SHUTDOWN NOSAVE");
        scenario.run_until("the end of the primary", 4 * SOON, || scenario.has_ended(0));
        scenario.run_until("a write", SOON, || scenario.write("b"));
        scenario.finish();
    });
}

/// The replicas ask for votes in the same epoch.
#[test]
fn all_primaries_hand_over_at_once() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "cluster-node-timeout 15000");

        for node in 0..3 {
            begin_shutdown(&scenario, node, "SHUTDOWN FAILOVER");
        }
        scenario.run_until("the end of the primaries", 4 * SOON, || scenario.running().len() == 3);

        assert!((3..6).all(|node| scenario.is_primary(node)), "{}", scenario.views());
        scenario.finish();
    });
}

#[test]
fn a_whole_cluster_shuts_down_without_waiting() {
    for_each_variant(&[(1, ms(0)), (2, ms(2))], 0..1, |(replicas, gap), seed| {
        let scenario = Scenario::formed(seed, 3, replicas, QUORUM);
        for node in 0..scenario.count() {
            begin_shutdown(&scenario, node, "SHUTDOWN");
            scenario.run_up_to(gap);
        }
        scenario.run_until("the end of all nodes", SOON, || scenario.running().is_empty());
        scenario.finish();
    });
}

#[test]
fn sigterm_hands_over_in_a_plain_cluster_and_does_not_delay_its_end() {
    for_each_variant(&[ms(0), ms(2)], 0..1, |gap, seed| {
        let scenario = Scenario::formed(seed, 3, 1, "cluster-node-timeout 15000");
        scenario.terminate(0);
        scenario.run_until("the end of the primary", SOON, || scenario.has_ended(0));
        assert!(scenario.is_primary(3));
        // A script that was written for Redis may now promote the replica.
        scenario.order(3, "CLUSTER FAILOVER FORCE");

        for node in 1..6 {
            scenario.terminate(node);
            scenario.run_up_to(gap);
        }
        scenario.run_until("the end of all nodes", SOON, || scenario.running().is_empty());
        scenario.finish();
    });
}

#[test]
fn a_primary_shuts_down_even_if_no_replica_can_take_over() {
    let cases = [
        (&[3][..], "no replica can take over"),
        (&[1, 2][..], "the majority of voters does not answer"),
    ];
    for_each_variant(&cases, 0..1, |(silent, reason), seed| {
        let scenario = Scenario::formed(seed, 3, 1, "cluster-node-timeout 5000");
        for &node in silent {
            simulated::suspend(node, Suspended::All);
        }

        scenario.run_for(ms(10));
        begin_shutdown(&scenario, 0, "SHUTDOWN NOW FAILOVER");
        scenario.run_until("the end of the primary", TIMEOUT + SOON, || scenario.has_ended(0));

        assert!(has_logged(&scenario, 0, reason), "{:#?}", scenario.server_log(0));
        scenario.finish();
    });
}

#[test]
fn a_replica_that_must_not_fail_over_is_not_asked() {
    let scenario = Scenario::formed(0, 3, 2, "");
    scenario.order(3, "CONFIG SET cluster-replica-no-failover yes");
    scenario.run_for(2 * TIMEOUT);
    begin_shutdown(&scenario, 0, "SHUTDOWN FAILOVER");
    scenario.run_until("the end of the primary", SOON, || scenario.has_ended(0));
    assert!(scenario.is_primary(6));
    scenario.finish();
}

/// The replica has reached the paused offset and is waiting for votes, so the primary must not
/// accept further writes.
#[test]
fn an_aborted_shutdown_loses_no_write() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "cluster-node-timeout 5000");

        for voter in [1, 2] {
            simulated::suspend(voter, Suspended::All);
        }
        begin_shutdown(&scenario, 0, "SHUTDOWN FAILOVER");
        scenario.run_for(ms(200));
        scenario.order(0, "SHUTDOWN ABORT");

        scenario.begin_client(ms(600));
        scenario.run_for(ms(300));
        for voter in [1, 2] {
            simulated::suspend(voter, Suspended::Nothing);
        }

        scenario.run_until("the failover", TIMEOUT, || scenario.is_primary(3));
        scenario.run_for(TIMEOUT);
        assert!(scenario.is_running(0));
        scenario.finish();
    });
}

/// The primary announces its offset only after its replica has acknowledged all writes.
#[test]
fn a_manual_failover_refuses_no_write_in_flight() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        for _ in 0..8 {
            scenario.begin(async {
                let reply = loop {
                    let reply = ask(0, "INCR {b}count").await.expect("a reply");
                    if reply.is_error() {
                        break reply.to_string();
                    }
                };
                assert!(reply.contains("MOVED"), "{reply}");
            });
        }

        scenario.run_up_to(ms(20));
        scenario.order(3, "CLUSTER FAILOVER");
        scenario.run_until("the failover", SOON, || scenario.is_primary(3));
        scenario.finish();
    });
}
