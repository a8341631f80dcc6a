//! Basic autopilot scenarios, one situation per test.

use base::io::simulated::{self, Crash, HostId, net};
use base::slots::Slot;
use cluster::Cluster;
use cluster::autopilot::AutopilotActivity;
use server::http::health::readiness;

use super::{SLOT, directives};
use crate::simulation::scenarios::{ASYNC, MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{PORT, address, combinations, for_each_seed, for_each_variant, ms};

impl Scenario {
    fn reason(&self, node: HostId) -> String {
        self.call(node, "CLUSTER INFO").field("cluster_autopilot_reason").to_owned()
    }
}

#[test]
fn bootstrap_waits_for_all_nodes_and_reports_it() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        let lines = directives(6, 1, 1);
        for _ in 0..5 {
            scenario.launch(&lines);
        }
        scenario.run_for(2 * TIMEOUT);
        assert!(
            scenario.reason(0).contains("is 6, but the seeds name only 5"),
            "{}",
            scenario.reason(0)
        );

        let last = scenario.deploy(&lines);
        scenario.run_for(2 * TIMEOUT);
        assert!(scenario.has_logged(&format!("the seed {} does not answer", address(last).ip())));

        scenario.start(last);
        scenario.run_for(ms(1500));
        assert!(crate::simulation::workload::TAGS.into_iter().all(|tag| scenario.write(tag)));
        scenario.wait_until_settled(3);
    });
}

/// Exactly one cluster forms, even if the seed list grows and nodes crash between any two writes.
#[test]
fn bootstrap_survives_crashes_and_changing_seeds() {
    for_each_seed(0..6, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        let lines = directives(3, 0, 0);
        for _ in 0..6 {
            let node = scenario.launch(&lines);
            scenario.crash_within(node, 150, scenario.any_crash());
            scenario.run_up_to(ms(400));
            scenario.assert_one_cluster();
            for host in (0..=node).filter(|&host| scenario.has_ended(host)) {
                scenario.start(host);
            }
        }

        scenario.repair();
        scenario.wait_until_settled(6);
        scenario.assert_one_cluster();
    });
}

#[test]
fn two_clusters_never_merge() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 0, "");
        let other = scenario.add_host("cluster-seeds host-2\ncluster-bootstrap-nodes 1");
        scenario.start(other);
        scenario.run_until("a second cluster", MAX_WAIT, || {
            scenario.cluster(other, Cluster::has_slots)
        });

        scenario.meet(other, 0);
        scenario.meet(1, other);
        simulated::host(other, |host| host.is_in_service = true);
        let torn = scenario.launch(&directives(2, 0, 0));
        scenario.run_for(3 * TIMEOUT);

        let known = |node| scenario.cluster(node, |cluster| cluster.nodes().len());
        assert_eq!(known(other) + known(0), 3 + usize::from(known(torn) > 1));
        assert!(scenario.has_logged("another cluster"));
    });
}

#[test]
fn one_bootstrap_node_with_data_keeps_it_and_two_refuse() {
    for_each_variant(&[1, 2], 0..1, |with_data, seed| {
        let scenario = Scenario::new(seed, 0, "");
        for node in (0..4).map(|_| scenario.deploy("cluster-enabled no")) {
            scenario.start_and_load(node);
            if node < with_data {
                scenario.order(node, "MSET key1 a key2 b key3 c");
            }
            scenario.stop(node, Crash::Kill);
            scenario.configure(node, &("cluster-enabled yes\n".to_owned() + &directives(4, 1, 0)));
            scenario.start(node);
        }

        if with_data == 1 {
            scenario.wait_until_settled(2);
            assert_eq!(scenario.count_keys("key"), 3);
        } else {
            scenario.run_for(3 * TIMEOUT);
            assert!(scenario.reason(3).contains("both have data"), "{}", scenario.reason(3));
        }
    });
}

#[test]
fn a_new_shard_gets_its_share_and_the_functions() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 1, QUORUM);
        let library = "\"#!lua name=l\\nredis.register_function('f', function() return 7 end)\"";
        for primary in scenario.primaries() {
            scenario.order(primary, &format!("FUNCTION LOAD {library}"));
        }
        scenario.fill("key", 1000);

        scenario.grow(2);
        scenario.wait_until_settled(3);
        scenario.assert_even();
        assert_eq!(scenario.count_keys("key"), 1000);

        for primary in scenario.primaries() {
            assert_eq!(scenario.call(primary, "FCALL f 0").to_string(), "7");
        }
    });
}

#[test]
fn a_node_with_an_empty_volume_replaces_its_former_self() {
    for_each_variant(
        &combinations(&MODES, &[false, true]),
        0..1,
        |(mode, changes_address), seed| {
            let scenario = Scenario::bootstrapped(seed, 3, 1, mode);
            scenario.fill("key", 100);
            scenario.run_for(ms(100));

            let node = scenario.owner(SLOT).unwrap();
            let former = scenario.id(node);
            scenario.lose_volume(node);
            if changes_address {
                net::set_ip(node, [10, 9, 9, 9].into());
                net::update_dns(node);
            }
            scenario.start(node);

            scenario.wait_until_settled(3);
            assert!(scenario.cluster(0, |cluster| cluster.nodes().find(&former).is_none()));
            assert!(scenario.shard_of(SLOT).contains(&node));
            assert_eq!(scenario.count_keys("key"), 100);
        },
    );
}

/// Each node of a shard comes back empty, at an address that DNS does not know yet. The next node
/// is stopped as soon as all nodes report ready.
#[test]
fn a_rolling_update_with_empty_volumes_loses_no_key() {
    for_each_variant(&[(3, 1, ASYNC), (1, 2, QUORUM)], 0..1, |(shards, replicas, more), seed| {
        let more = format!("{more}\nrepl-diskless-sync-delay 0");
        let scenario = Scenario::bootstrapped(seed, shards, replicas, &more);
        scenario.fill("key", 30);

        let is_ready =
            |node| scenario.inside(node, |server| readiness(&server.core).status() == 200);
        for node in scenario.shard_of(SLOT) {
            scenario.terminate(node);
            scenario.run_until("the end of the node", MAX_WAIT, || scenario.has_ended(node));
            assert!(!scenario.has_logged("without handing"), "{}", scenario.views());
            scenario.run_until("a write", TIMEOUT, || scenario.write("b"));
            scenario.lose_volume(node);
            net::set_ip(node, [10, 9, 9, node as u8].into());
            scenario.start(node);
            scenario.run_until("ready nodes", MAX_WAIT, || (0..scenario.count()).all(is_ready));
            assert!(!scenario.is_primary(node), "a spare is ready");
            net::update_dns(node);
        }

        assert_eq!(scenario.count_keys("key"), 30);
        scenario.grow(1);
        scenario.run_until("a ready spare", MAX_WAIT, || (0..scenario.count()).all(is_ready));
    });
}

#[test]
fn a_node_that_was_away_also_forgets_a_replaced_node() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, "");
        let replicas = (0..6).filter(|&node| !scenario.is_primary(node));
        let [away, replaced, _] = Vec::from_iter(replicas)[..] else { panic!("three replicas") };

        scenario.stop(away, Crash::Kill);
        scenario.lose_volume(replaced);
        scenario.start(replaced);
        scenario
            .run_until("the node is forgotten", MAX_WAIT, || scenario.has_logged("is forgotten"));

        scenario.run_for(ms(5000));
        scenario.start(away);
        scenario.wait_until_settled(3);
    });
}

#[test]
fn a_spare_replaces_a_node_that_stays_down() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, QUORUM);
        let lost = scenario.owner(SLOT).unwrap();
        scenario.stop(lost, Crash::PowerLoss);
        scenario.grow(1);
        scenario.wait_until_settled(3);
        assert!(scenario.shard_of(SLOT).contains(&6) && scenario.write("b"));

        // The lost node comes back with its data after all, but is no longer needed.
        scenario.start(lost);
        scenario.wait_until_settled(3);
        assert_eq!(scenario.shard_of(SLOT).len(), 2);
    });
}

#[test]
fn a_lost_shard_is_replaced_only_on_request() {
    for_each_variant(&[false, true], 0..1, |is_cache, seed| {
        let scenario = Scenario::bootstrapped(
            seed,
            3,
            1,
            if is_cache { "cluster-replace-lost-shards yes" } else { QUORUM },
        );
        scenario.fill("{c}", 10);

        let shard = scenario.shard_of(SLOT);
        for &node in &shard {
            scenario.lose_volume(node);
        }
        for &node in &shard {
            scenario.start(node);
        }
        if !is_cache {
            scenario.run_for(10 * TIMEOUT);
            assert_eq!(
                scenario.call(shard[0], "CLUSTER INFO").field("cluster_autopilot_lost_slots"),
                "5461"
            );
            assert!(scenario.owner(SLOT).is_none() && scenario.has_logged("REPLACE-LOST"));
            assert_eq!(
                scenario.call(shard[0], "CLUSTER AUTOPILOT REPLACE-LOST").to_string(),
                "5461"
            );
        }

        scenario.wait_until_settled(3);
        assert!(scenario.write("b"));
        assert_eq!(scenario.count_keys("{c}"), 10);
    });
}

#[test]
fn half_moved_slots_are_completed() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Closed {
        Nowhere,
        OnSource,
        OnTarget,
    }

    let variants = combinations(&MODES, &[Closed::Nowhere, Closed::OnSource, Closed::OnTarget]);
    for_each_variant(&variants, 0..1, |(mode, closed), seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 1, mode);
        scenario.fill("{b}", 230);

        let source = scenario.owner(SLOT).unwrap();
        let target = scenario.primaries().into_iter().find(|&node| node != source).unwrap();
        let set_slot =
            |node, words: String| scenario.order(node, &format!("CLUSTER SETSLOT 3300 {words}"));
        set_slot(target, format!("IMPORTING {}", scenario.id(source)));
        set_slot(source, format!("MIGRATING {}", scenario.id(target)));
        scenario.order(source, &format!("MIGRATE {} {PORT} {{b}}7 0 500", address(target).ip()));
        match closed {
            Closed::Nowhere => {}
            Closed::OnSource => set_slot(source, "STABLE".into()),
            Closed::OnTarget => set_slot(target, "STABLE".into()),
        }

        scenario.run_until("the slot moves", MAX_WAIT, || scenario.owner(SLOT) == Some(target));
        assert_eq!(scenario.count_keys("{b}"), 230);
        scenario.finish();
    });
}

#[test]
fn a_pause_stops_moves_on_all_nodes() {
    for_each_seed(0..1, |seed| {
        let scenario =
            Scenario::bootstrapped(seed, 2, 0, "cluster-slot-migration-max-bandwidth 20kb");
        scenario.fill("key", 600);
        scenario.grow(1);
        let is_moving =
            |node| scenario.inside(node, |server| !server.core.migration.slots.is_idle());
        scenario.run_until("a migration", MAX_WAIT, || is_moving(2));

        scenario.order(2, "CLUSTER AUTOPILOT PAUSE");
        scenario.run_for(ms(200));
        scenario.restart(0);
        scenario.run_for(5 * TIMEOUT);
        assert!(
            (0..3).all(
                |node| !is_moving(node) && scenario.activity(node) == AutopilotActivity::Paused
            )
        );
        assert!(scenario.moved_slots().is_empty());

        scenario.order(1, "CLUSTER AUTOPILOT RESUME");
        scenario.wait_until_settled(3);
        scenario.assert_even();
    });
}

#[test]
fn a_cluster_without_seeds_balances_and_shrinks_on_request() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "");
        for tag in (0..200)
            .map(|number| format!("{{{number}}}"))
            .filter(|tag| Slot::of_key(tag.as_bytes()).0 < 5000)
        {
            scenario.fill(&tag, 20);
        }
        let keys = scenario.count_keys("");

        assert!(!scenario.call(4, "CLUSTER BALANCE DRYRUN").elements()[1].elements().is_empty());
        assert!(scenario.moved_slots().is_empty());
        scenario.order(4, "CLUSTER BALANCE");
        scenario.wait_until_settled(3);
        scenario.assert_even();

        scenario.order(0, "CLUSTER LEAVE");
        scenario.wait_until_settled(3);
        scenario.order(3, "CLUSTER LEAVE");
        scenario.wait_until_settled(2);
        assert_eq!(scenario.members(), [1, 2, 4, 5]);
        assert!(scenario.count_keys("") + 12 >= keys);

        scenario.restart(0);
        scenario.run_for(2 * TIMEOUT);
        assert_eq!(scenario.activity(0), AutopilotActivity::Left);
    });
}

#[test]
fn primaries_spread_again_after_a_zone_has_failed() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        for node in 0..9 {
            scenario.launch(&format!("{}availability-zone z{}", directives(9, 2, 1), node % 3));
        }
        let zones = |nodes: Vec<HostId>| {
            std::collections::BTreeSet::from_iter(nodes.iter().map(|node| node % 3)).len()
        };
        scenario.wait_until_settled(3);
        assert_eq!((zones(scenario.primaries()), zones(scenario.shard_of(SLOT))), (3, 3));

        for node in [0, 3, 6] {
            scenario.stop(node, Crash::PowerLoss);
        }
        scenario.run_until("a failover", MAX_WAIT, || scenario.primaries().len() == 3);

        scenario.repair();
        scenario.run_until("even primaries", MAX_WAIT, || zones(scenario.primaries()) == 3);
    });
}

#[test]
fn the_last_copies_take_over_when_most_voters_lose_their_volumes() {
    for_each_variant(&combinations(&MODES, &[3, 1]), 0..1, |(mode, shards), seed| {
        let scenario = Scenario::bootstrapped(seed, shards, 1, mode);
        scenario.fill("key", 100);
        scenario.run_for(ms(100));

        let lost = scenario.primaries();
        for &node in &lost {
            scenario.lose_volume(node);
        }
        for &node in &lost {
            scenario.start(node);
        }

        scenario.wait_until_settled(shards);
        assert!(scenario.write("b"));
        assert_eq!(scenario.count_keys("key"), 100);
    });
}

/// With a long node timeout, the other nodes rarely resolve the seed.
#[test]
fn seeds_that_all_lose_their_volumes_join_the_rest_of_their_cluster() {
    for_each_variant(&[(1000, false), (15_000, true)], 0..1, |(timeout_ms, moves), seed| {
        let scenario = Scenario::new(seed, 0, "");
        let more = "cluster-seeds host-0\ncluster-name shop\ncluster-node-timeout";
        scenario.launch(&format!("{}{more} {timeout_ms}", directives(1, 2, 1)));
        scenario.run_for(ms(timeout_ms + 1000));
        scenario.grow(2);
        scenario.wait_until_settled(1);
        scenario.fill("key", 10);

        scenario.lose_volume(0);
        if moves {
            net::set_ip(0, [10, 9, 9, 9].into());
            net::update_dns(0);
        }
        scenario.start(0);
        scenario.wait_until_settled(1);
        assert_eq!(scenario.count_keys("key"), 10);
    });
}

#[test]
fn an_empty_replica_does_not_hide_the_loss_of_its_shard() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 1, "");
        scenario.fill("{b}", 10);

        let primary = scenario.owner(SLOT).unwrap();
        let replica = scenario.shard_of(SLOT).into_iter().find(|&node| node != primary).unwrap();
        scenario.stop(replica, Crash::Kill);
        scenario.restore_data_files(replica, Default::default());
        scenario.lose_volume(primary);
        scenario.repair();

        scenario.run_for(10 * TIMEOUT);
        assert!(scenario.owner(SLOT).is_none() && scenario.has_logged("REPLACE-LOST"));
    });
}

/// The reports may arrive in the same event-loop iteration as a cron run.
#[test]
fn a_command_gets_its_view_at_any_moment() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 2, 0, "");
        simulated::host(0, |host| host.loop_lag = ms(150));
        for _ in 0..20 {
            assert_eq!(scenario.call(0, "CLUSTER AUTOPILOT REPLACE-LOST").to_string(), "0");
            scenario.run_for(ms(500));
        }
    });
}

/// In some of the seeds, the new primary has the lowest ID and becomes the planner.
#[test]
fn all_timelines_have_the_step_that_changes_the_planner() {
    for_each_seed(0..6, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 0, "");
        scenario.grow(1);
        scenario.wait_until_settled(2);
        for node in 0..2 {
            let timeline = scenario.call(node, "CLUSTER AUTOPILOT TIMELINE").to_string();
            assert!(timeline.contains("8192 slots ("), "node {node}: {timeline}");
        }
    });
}

#[test]
fn the_loss_of_the_only_shard_is_reported_by_a_spare() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, mode);
        scenario.fill("key", 10);
        scenario.grow(1);
        scenario.wait_until_settled(1);

        for node in 0..3 {
            scenario.lose_volume(node);
        }
        scenario.repair();
        scenario.run_for(10 * TIMEOUT);
        assert!(scenario.owner(SLOT).is_none(), "{}", scenario.statuses());
        assert!(scenario.has_logged("REPLACE-LOST"), "{}", scenario.statuses());

        assert_eq!(scenario.call(0, "CLUSTER AUTOPILOT REPLACE-LOST").to_string(), "16384");
        scenario.wait_until_settled(1);
        assert!(scenario.write("b"));
    });
}

/// The command waits for its view of the cluster, so it runs late in its event-loop iteration.
#[test]
fn cluster_leave_is_on_the_disk_before_its_reply() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::bootstrapped(seed, 3, 0, "");
        simulated::host(2, |host| host.loop_lag = ms(50));
        scenario.order(2, "CLUSTER LEAVE");
        scenario.stop(2, Crash::PowerLoss);
        scenario.start(2);
        scenario.wait_until_settled(2);
    });
}

/// A replica becomes a spare and then restarts with the data files that it had as a replica.
#[test]
fn a_spare_deletes_the_keys_of_its_former_shard_after_a_restart() {
    let group = "cluster-enabled no\nfailover-group shop";
    for_each_variant(&[QUORUM, ASYNC, group], 0..1, |directives, seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, directives);
        scenario.fill("{b}", 10);
        scenario.run_for(ms(100));

        let leaver = (0..3).find(|&node| !scenario.is_primary(node)).unwrap();
        let files = simulated::host(leaver, |host| host.disk.clone());
        scenario.order(scenario.owner(SLOT).unwrap(), "DEL {b}0");
        scenario.order(leaver, "CLUSTER LEAVE");
        assert!(simulated::run_until(simulated::now() + MAX_WAIT, || scenario.is_primary(leaver)));

        scenario.stop(leaver, Crash::Kill);
        scenario.restore_data_files(leaver, files);
        scenario.start(leaver);
        let has_left = || scenario.cluster(leaver, |cluster| cluster.peers().has_left_cluster());
        scenario.run_until("the leave", MAX_WAIT, has_left);
        assert_eq!(scenario.count_keys("{b}"), 9);
    });
}
