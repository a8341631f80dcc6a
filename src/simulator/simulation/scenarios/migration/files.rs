//! A node starts from files that disagree about a migration, because either its data files or its
//! nodes.conf are out of date.

use super::*;

/// After the disk was full, the AOF may be written successfully before nodes.conf is.
#[test]
fn imported_keys_stay_hidden_if_nodes_conf_has_missed_the_import() {
    for_each_variant(&combinations(&MODES, &TARGET_NODES), 0..1, |(mode, node), seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, mode);
        let old = simulated::host(node, |host| host.disk.read(NODES_CONF).unwrap().to_vec());

        scenario.order(0, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        scenario.order_migration();
        scenario.wait_for_state(0, "waiting-to-pause");

        for node in [4, 1] {
            scenario.stop(node, Crash::Kill);
        }
        simulated::host(node, |host| host.disk.write(NODES_CONF, &old));
        scenario.start_and_load(node);

        let is_hidden = scenario
            .cluster(node, |cluster| cluster.slot_states().hidden_slots().contains(slot_of(TAG)));
        assert!(is_hidden || scenario.keys_of_tag(node) == 0);
        scenario.finish();
    });
}

/// The node has the complete log after its restart, so no primary will send it the migration again.
#[test]
fn a_member_takes_over_with_the_slots_of_its_files_if_nodes_conf_has_missed_a_move() {
    let variants = combinations(&[false, true], &[SOURCE_NODES, TARGET_NODES].concat());
    for_each_variant(&variants, 0..1, |(rewrites_aof, node), seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        let old = simulated::host(node, |host| host.disk.read(NODES_CONF).unwrap().to_vec());

        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(2 * TIMEOUT);
        if rewrites_aof {
            scenario.call(node, "BGREWRITEAOF");
            scenario.run_for(TIMEOUT);
        }

        scenario.stop(node, Crash::Kill);
        simulated::host(node, |host| host.disk.write(NODES_CONF, &old));
        scenario.cut(&Vec::from_iter(0..scenario.count()), &[node]);
        scenario.start_and_load(node);
        assert_eq!(scenario.would_claim_tag(node), node % SHARDS == 1);

        scenario.repair_network();
        // As in Redis, the request is lost if the link to the primary is not open yet.
        scenario.wait_for_agreement();
        scenario.converge();

        scenario.call(node, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(node));
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(1));
    });
}

/// The first base of the AOF is written before nodes.conf can be saved.
#[test]
fn a_new_aof_keeps_the_move_that_nodes_conf_has_missed() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        let old = simulated::host(4, |host| host.disk.read(NODES_CONF).unwrap().to_vec());

        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);
        scenario.order(4, "SAVE");
        let dump = simulated::host(4, |host| host.disk.read("/data/dump.rdb").unwrap().to_vec());

        scenario.stop(4, Crash::Kill);
        scenario.restore_data_files(4, Volume::default());
        simulated::host(4, |host| host.disk.write("/data/dump.rdb", &dump));
        scenario.cut(&Vec::from_iter(0..scenario.count()), &[4]);

        for _ in 0..2 {
            simulated::host(4, |host| host.disk.write(NODES_CONF, &old));
            scenario.start_and_load(4);
            assert!(scenario.would_claim_tag(4));
            scenario.stop(4, Crash::Kill);
        }
        scenario.finish();
    });
}

/// The files of Redis 7.0 have no shard IDs.
#[test]
fn open_slots_survive_a_start_from_the_files_of_redis_7_0() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "appendonly no");
        scenario.open_slot();

        let without_additions = |line: &str| match line.split_once(',') {
            _ if line.starts_with("vars redisRust") => String::new(),
            Some((address, rest)) if !line.starts_with("vars") => {
                format!("{address} {}\n", rest.split_once(' ').expect("the flags").1)
            }
            _ => format!("{line}\n"),
        };
        for node in 0..SHARDS {
            let text = scenario.cluster(node, Cluster::to_nodes_conf);
            let text: String = text.lines().map(without_additions).collect();
            scenario.stop(node, Crash::Kill);
            simulated::host(node, |host| host.disk.write(NODES_CONF, text.as_bytes()));
        }

        for node in 0..SHARDS {
            scenario.start_and_load(node);
        }
        scenario.run_for(5 * TIMEOUT);
        assert_eq!(scenario.cluster(0, |cluster| cluster.slots().migrating().len()), 1);
        assert_eq!(scenario.cluster(1, |cluster| cluster.slots().importing().len()), 1);
    });
}

/// Redis preserves our log entries in the AOF, but drops our variables from nodes.conf.
#[test]
fn old_entries_take_no_slot_back_after_redis_has_written_nodes_conf() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        let backup = simulated::host(0, |host| host.disk.clone());
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();

        let text = scenario.cluster(0, Cluster::to_nodes_conf);
        let (known_to_redis, _) = text.split_once("vars redisRust").expect("our variable");
        scenario.stop(0, Crash::Kill);
        scenario.restore_data_files(0, backup);
        simulated::host(0, |host| host.disk.write(NODES_CONF, known_to_redis.as_bytes()));

        scenario.cut(&Vec::from_iter(0..scenario.count()), &[0]);
        scenario.start_and_load(0);
        assert!(!scenario.would_claim_tag(0));
    });
}

#[test]
fn a_member_takes_no_slot_from_files_that_are_older_than_nodes_conf() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        let backup = simulated::host(3, |host| host.disk.clone());

        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);

        scenario.stop(3, Crash::Kill);
        scenario.restore_data_files(3, backup);
        scenario.cut(&Vec::from_iter(0..scenario.count()), &[3]);
        scenario.start_and_load(3);

        assert!(!scenario.would_claim_tag(3));
        scenario.finish();
    });
}

#[test]
fn old_files_do_not_bring_back_the_keys_of_a_moved_slot() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let backup = simulated::host(0, |host| host.disk.clone());

        scenario.order_migration();
        scenario.wait_for_state(0, "success");

        scenario.stop(0, Crash::Kill);
        scenario.restore_data_files(0, backup);
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(1));
    });
}

/// If the replica took over with visible keys, it would open their slot for an import.
#[test]
fn an_old_entry_of_the_log_does_not_show_the_keys_of_a_slot_that_has_left() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        scenario.begin_migration(TAGS[1], 2);
        scenario.wait_for_tasks();
        let old_entries = scenario.cluster(0, |cluster| cluster.snapshot_entries(0));
        assert!(!old_entries.is_empty());

        scenario.cut_port(0, 3, PORT);
        scenario.order(0, "CLIENT KILL TYPE replica");
        scenario.order_migration();
        let hides = || {
            scenario
                .cluster(3, |cluster| cluster.slot_states().hidden_slots().contains(slot_of(TAG)))
        };
        scenario.run_until("the keys are hidden", MAX_WAIT, hides);

        scenario.inside(3, |node| {
            let cluster = node.core.cluster.as_mut().expect("a cluster node");
            for entry in &old_entries {
                cluster.shard_log().apply_entry(entry, EntrySource::Primary, 0);
            }
        });
        assert!(hides());
        scenario.finish();
    });
}

#[test]
fn a_source_rewrites_its_lost_aof_at_a_shutdown_during_the_snapshot() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.order(0, "CONFIG SET rdb-key-save-delay 1000000");
        scenario.order_migration();
        scenario.wait_for_state(0, "snapshotting");
        scenario.order(0, "CONFIG SET rdb-key-save-delay 0");

        simulated::host(0, |host| host.disk.is_failing = true);
        scenario.begin(async { _ = ask(0, &format!("SET {{{TAG}}}lost 1")).await });
        scenario.run_for(ms(100));
        simulated::host(0, |host| host.disk.repair());

        scenario.begin(async { _ = ask(0, "SHUTDOWN").await });
        scenario.run_until("the end of the process", MAX_WAIT, || scenario.has_ended(0));
        assert!(
            scenario.server_log(0).iter().any(|line| line.contains("Rewriting the AOF before"))
        );

        scenario.start(0);
        scenario.finish();
    });
}

/// The target's files end before its transfer accept, so the log shows that its keys may be
/// incomplete.
#[test]
fn a_target_with_old_files_gets_no_part_of_a_slot() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let keys = scenario.keys_of_tag(0);
        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        let backup = simulated::host(1, |host| host.disk.clone());

        // The source must hear of the accept, but not that it may delete its copy. Node 2 passes on
        // the former, and is then cut off from the target, because it would also relay the latter.
        scenario.cut_port(1, 0, BUS_PORT);
        scenario.release_offer();
        let target = scenario.id(1);
        let knows_accept = |cluster: &Cluster| {
            let owner = cluster.slots().owner(slot_of(TAG));
            owner.is_some_and(|owner| cluster.nodes()[owner].id == target)
        };
        scenario.run_until("the accept", MAX_WAIT, || scenario.cluster(2, knows_accept));
        scenario.cut_port(1, 2, BUS_PORT);

        scenario.wait_for_state(0, "success");
        assert_eq!(scenario.keys_of_tag(0), keys);

        scenario.stop(1, Crash::Kill);
        scenario.restore_data_files(1, backup);
        scenario.repair_network();
        scenario.start_and_load(1);

        scenario.run_until("the return", MAX_WAIT, || scenario.would_claim_tag(0));
        assert_eq!([0, 1].map(|node| scenario.keys_of_tag(node)), [keys, 0]);
        scenario.finish();
    });
}

/// The third shard knows that the source has stopped claiming the slot, but not who has it now.
#[test]
fn a_restarted_node_does_not_claim_an_offered_slot_for_its_source() {
    for_each_variant(&TARGET_NODES, 0..1, |member, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);

        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        scenario.cut(&[1, 4], &[0, 2, 3, 5]);
        scenario.release_offer();
        scenario.run_until("the import", TIMEOUT, || scenario.would_claim_tag(4));
        assert_eq!(scenario.call(1, &format!("SET {{{TAG}}}new 1")).to_string(), "OK");

        scenario.isolate(&[1, 4]);
        scenario.outbid(0, 1);
        scenario.run_for(ms(100));

        for node in 0..scenario.count() {
            scenario.stop(node, Crash::Kill);
        }

        scenario.repair_network();
        for node in [2, member] {
            scenario.start_and_load(node);
        }
        scenario.run_for(TIMEOUT);

        scenario.finish();
        let owner = scenario.owner(slot_of(TAG)).expect("an owner");
        assert_eq!(scenario.call(owner, &format!("GET {{{TAG}}}new")).to_string(), "1");
    });
}

/// According to the old nodes.conf, the winner is a replica in the node's own shard and claims one
/// of that shard's slots.
#[test]
fn a_restarted_replica_does_not_follow_a_former_sibling_that_has_won_another_shard() {
    for_each_variant(&MODES, 0..1, |directives, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, directives);
        let replica = 3;
        let sibling = 6;
        scenario.wait_for_agreement();

        scenario.stop(replica, Crash::Kill);
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();

        scenario.order(sibling, &format!("CLUSTER REPLICATE {}", scenario.id(1)));
        scenario.run_for(3 * TIMEOUT);
        scenario.order(sibling, "CLUSTER FAILOVER");
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(sibling));

        let others = Vec::from_iter((0..scenario.count()).filter(|&node| node != sibling));
        scenario.cut(&others, &[replica]);
        scenario.start_and_load(replica);
        scenario.run_for(TIMEOUT / 2);

        let shard = |node| scenario.cluster(node, |cluster| cluster.me().shard);
        assert_eq!(shard(replica), shard(0));
        scenario.finish();
    });
}

/// Only the old snapshot of the source has the keys.
#[test]
fn ownership_recovery_waits_for_a_source_that_starts_late_and_loads_slowly() {
    for_each_seed(0..1, |seed| {
        let directives = "appendonly no\nsave ''\ncluster-node-timeout 5000";
        let scenario = Scenario::formed(seed, SHARDS, 0, directives);
        // The workload leaves keys that are about to expire, which would change the count.
        scenario.run_for(TIMEOUT);
        for key in 0..100 {
            scenario.order(0, &format!("SET {{b}}{key} {key:0100}"));
        }
        for node in 0..SHARDS {
            scenario.order(node, "SAVE");
        }
        let keys = scenario.keys_of_tag(0);

        scenario.order_migration();
        scenario.wait_for_state(0, "success");

        for node in 0..SHARDS {
            scenario.stop(node, Crash::Kill);
        }
        scenario.configure(0, "key-load-delay 60000\nloading-process-events-interval-bytes 1024");
        for node in 1..SHARDS {
            scenario.start_and_load(node);
        }

        scenario.run_for(ms(3000));
        scenario.start(0);
        scenario.run_for(ms(12_000));
        assert_eq!((scenario.shard_of_tag(), scenario.keys_of_tag(0)), (Some(0), keys));
    });
}
