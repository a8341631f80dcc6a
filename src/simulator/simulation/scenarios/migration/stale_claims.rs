//! Stale information must not take a migrated slot away from its new owner. It comes from replaced
//! primaries, lagging replicas, late heartbeats and Redis nodes.

use super::*;

/// The new primary of the source lacks the move, and learns of it from its voters.
#[test]
fn a_forced_failover_of_the_source_takes_no_slot_from_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);

        scenario.isolate(&[3]);
        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        assert!(scenario.write(TAG));

        scenario.stop(0, Crash::Kill);
        scenario.stop(6, Crash::Kill);
        scenario.order(3, "CLUSTER FAILOVER FORCE");
        scenario.repair_network();
        scenario.run_for(6 * TIMEOUT);

        assert!(scenario.is_primary(3));
        let has_slot =
            |node| scenario.cluster(node, |cluster| cluster.router().is_in_shard(slot_of(TAG)));
        assert_eq!([1, 3].map(has_slot), [true, false]);
        assert!(scenario.keys_of_tag(1) > 0);
    });
}

/// The replaced primary does not hear its shard, and has taken a greater epoch than the target.
#[test]
fn a_replaced_primary_takes_no_slot_that_its_successor_has_given_away() {
    for_each_variant(&MODES, 0..1, |directives, seed| {
        let directives = format!("{directives}\ncluster-allow-replica-migration no");
        let scenario = Scenario::formed(seed, SHARDS, 2, &directives);

        scenario.isolate(&[0]);
        // Outside quorum mode, the writes that node 0 accepts until it notices that are lost.
        let has_stopped = || scenario.try_call(0, "GET {b}other").is_none();
        scenario.run_until("the old primary stops serving", MAX_WAIT, has_stopped);

        let successor = || [3, 6].into_iter().find(|&node| scenario.is_primary(node));
        scenario
            .run_until("the failover", MAX_WAIT, || successor().is_some() && scenario.write(TAG));

        let [_, last] = first_shard();
        let target = scenario.id(1);
        let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last} NODE {target}");
        scenario.order(successor().unwrap(), &request);
        scenario.wait_for_state(1, "success");
        scenario.run_client(4 * TIMEOUT);

        scenario.outbid(0, 1);
        scenario.repair_network();
        scenario.cut(&[3, 6], &[0]);
        scenario.cut(&[0], &[3, 6]);
        scenario.run_for(4 * TIMEOUT);

        assert!(scenario.keys_of_tag(1) > 0);
        scenario.finish();
    });
}

/// The replica receives the slot in a snapshot. Then heartbeats from the source arrive that predate
/// the migration and carry a higher epoch than the replica knows for its own primary.
#[test]
fn a_late_heartbeat_of_the_source_takes_no_slot_from_a_replica_of_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        let others = Vec::from_iter((0..scenario.count()).filter(|&node| node != 4));
        for &node in &others {
            scenario.cut_port(4, node, BUS_PORT);
        }

        scenario.outbid(0, 1);
        let heartbeat = scenario.cluster(0, |cluster| {
            let gossip = Vec::new();
            let extensions = vec![Extension::Shard(cluster.me().shard)];
            encode(
                &cluster.header(),
                &PacketBody::Heartbeat { kind: Heartbeat::Pong, gossip, extensions },
            )
        });

        scenario.run_for(TIMEOUT);
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(3 * TIMEOUT);

        let entries = scenario.cluster(1, |cluster| cluster.snapshot_entries(0));
        let entries = Vec::from_iter(entries.into_iter().map(Vec::into_boxed_slice));
        scenario.inside(4, |node| {
            let (cluster, env) = node.core.cluster_and_env().expect("a cluster node");
            cluster.shard_log().replace_entries(&entries, env.now_ms);
            let link = cluster.peers_mut().link_accepted("10.0.0.1", "10.0.0.5", env.now_ms);
            cluster.receive(link, &heartbeat, env);
            assert!(cluster.router().is_in_shard(slot_of(TAG)));
        });
    });
}

/// A Redis node combines the source's slots from before the migration with its epoch from after it.
#[test]
fn an_update_from_redis_takes_no_slot_from_the_members_of_the_target() {
    for_each_variant(&TARGET_NODES, 0..1, |member, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);
        let slots = scenario.cluster(0, |cluster| cluster.header().slots);

        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);

        let header = PacketHeader { extra: None, ..scenario.cluster(2, Cluster::header) };
        let node = scenario.id(0);
        let config_epoch = header.current_epoch.next();
        let update = encode(&header, &PacketBody::Update { node, config_epoch, slots });

        scenario.inside(member, |node| {
            let (cluster, env) = node.core.cluster_and_env().expect("a cluster node");
            let link = cluster.peers_mut().link_accepted("10.0.0.3", "10.0.0.5", env.now_ms);
            cluster.receive(link, &update, env);
            assert!(cluster.router().is_in_shard(slot_of(TAG)));
        });
    });
}

/// The replica has the new epoch of its primary, but not the move. The target has only the move.
#[test]
fn a_lagging_replica_of_the_source_takes_no_slot_from_the_target() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 2, QUORUM);
        scenario.cut_port(0, 3, PORT);
        for node in [1, 2, 4, 5, 6, 7, 8] {
            scenario.cut_port(3, node, BUS_PORT);
        }

        scenario.order_migration();
        scenario.wait_for_state(0, "success");
        scenario.run_for(ms(20));

        scenario.cut_port(0, 1, BUS_PORT);
        scenario.outbid(0, 1);
        scenario.run_for(TIMEOUT);

        scenario.repair_network();
        scenario.cut_port(0, 1, BUS_PORT);
        scenario.cut_port(0, 3, PORT);
        scenario.run_for(3 * TIMEOUT);
        assert!(scenario.keys_of_tag(1) > 0);
    });
}

/// The replica was down during the move, and no node has heard the claim of its primary.
#[test]
fn a_replica_that_has_the_moved_keys_from_a_snapshot_takes_over_their_slot() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "repl-diskless-sync-delay 0");
        scenario.stop(4, Crash::Kill);
        scenario.run_for(3 * TIMEOUT);

        scenario.hold_offer([slot_of(TAG).0; 2], 1);
        for to in [0, 2, 3, 4, 5] {
            net::impair(Link { from: 1, to, port: Some(BUS_PORT) }, Defect::Cut);
        }
        scenario.release_offer();
        scenario.wait_for_state(1, "success");

        scenario.restore_data_files(4, Volume::default());
        scenario.start_and_load(4);
        scenario.run_until("the snapshot", MAX_WAIT, || scenario.keys_of_tag(4) > 0);

        scenario.stop(1, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(4));
        assert!(scenario.cluster(4, |cluster| cluster.router().is_in_shard(slot_of(TAG))));
        scenario.finish();
    });
}

/// The slot is imported and exported again, and only the snapshot tells the replica that it was
/// ever there.
#[test]
fn a_winner_drops_the_keys_of_a_slot_that_it_has_never_heard_its_primary_claim() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "repl-diskless-sync-delay 0");
        scenario.stop(4, Crash::Kill);
        scenario.restore_data_files(4, Volume::default());

        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
        scenario.run_for(5 * TIMEOUT);

        for node in [0, 1, 2, 3, 5] {
            scenario.cut_port(4, node, BUS_PORT);
        }
        scenario.start_and_load(4);
        scenario.run_until("the snapshot", MAX_WAIT, || scenario.keys_of_tag(4) > 0);

        scenario.cut_port(4, 1, PORT);
        scenario.begin_migration(TAG, 0);
        scenario.wait_for_tasks();
        scenario.run_for(TIMEOUT);

        scenario.stop(1, Crash::Kill);
        scenario.repair_network();
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(4));
        scenario.finish();
        assert_eq!(scenario.shard_of_tag(), Some(0));
    });
}

/// The replica learns the later epoch of its primary, but hears neither the log nor the target.
#[test]
fn the_voters_tell_a_lagging_replica_of_the_source_who_has_its_slot() {
    for_each_seed(0..1, |seed| {
        // Three of five primaries are left to vote. The slot begins in the second shard.
        let scenario = Scenario::formed(seed, 5, 1, "");
        let [source, target, replica] = [1, 2, 6];

        scenario.isolate(&[replica]);
        scenario.run_for(3 * TIMEOUT);
        let slot = slot_of(TAG).0;
        let id = scenario.id(target);
        scenario.order(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}"));
        scenario.wait_for_state(source, "success");
        scenario.run_for(3 * TIMEOUT);

        scenario.outbid(source, target);
        scenario.run_for(TIMEOUT);

        scenario.stop(source, Crash::Kill);
        scenario.repair_network();
        scenario.cut_port(replica, target, BUS_PORT);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(replica));

        assert!(!scenario.would_claim_tag(replica));
        scenario.finish();
    });
}
