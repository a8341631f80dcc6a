//! A fault during a slot migration must not make the cluster unavailable.

use super::*;

#[test]
fn an_offer_is_accepted_although_the_bus_between_both_ends_is_cut() {
    for_each_variant(&MODES, 0..1, |mode, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, mode);
        let slot = scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");

        scenario.cut_port(0, 1, BUS_PORT);
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} NODE {}", scenario.id(1)));

        scenario.run_until("the transfer accept", 3 * TIMEOUT, || scenario.would_claim_tag(1));
        scenario.run_until("the release", 3 * TIMEOUT, || {
            scenario.cluster(0, |cluster| cluster.slot_states().kept_slots().is_empty())
        });
        scenario.finish();
    });
}

#[test]
fn both_ends_serve_reads_while_the_disk_of_the_target_is_full() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        let keys = [0, 1].map(|node| {
            let is_owned = |tag: &&str| scenario.owner(slot_of(tag)) == Some(node);
            let key = TAGS.into_iter().find(is_owned).expect("each shard has a tag");
            scenario.order(node, &format!("SET {key} value"));
            key
        });

        simulated::host(1, |host| host.disk.capacity = Some(host.disk.used_bytes()));
        scenario.order_migration();
        scenario.run_for(2 * TIMEOUT);

        for (node, key) in keys.into_iter().enumerate() {
            assert_eq!(scenario.call(node, &format!("GET {key}")).to_string(), "value");
        }
    });
}

#[test]
fn without_quorum_mode_setslot_succeeds_despite_a_lagging_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        scenario.cut_port(0, SHARDS, PORT);
        let slot = scenario.open_slot();
        let reply = scenario.call(0, &format!("CLUSTER SETSLOT {slot} STABLE TIMEOUT 100"));
        assert!(reply.to_string().starts_with("-NOREPLICAS"), "{reply}");
    });
}

/// Returns a cluster whose node 0 needs minutes for a migration.
fn with_slow_migration(seed: u64) -> Scenario {
    let directives = format!("{QUORUM}\nappendonly no\ncluster-slot-migration-max-bandwidth 1kb");
    let scenario = Scenario::formed(seed, SHARDS, 1, &directives);
    scenario.order(0, &format!("DEBUG POPULATE 30 {{{TAG}}}large 10000"));
    scenario.order_migration();
    scenario.wait_for_state(0, "snapshotting");
    scenario
}

fn empty_replica(scenario: &Scenario) {
    scenario.stop(SHARDS, Crash::Kill);
    scenario.restore_data_files(SHARDS, Volume::default());
    scenario.start(SHARDS);
}

#[test]
fn no_snapshot_waits_for_a_slow_migration() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Snapshot {
        FullSync,
        Rdb,
        Aof,
    }

    for_each_variant(
        &[Snapshot::FullSync, Snapshot::Rdb, Snapshot::Aof],
        0..1,
        |snapshot, seed| {
            let scenario = with_slow_migration(seed);
            let snapshots = || scenario.call(0, "INFO stats").field("total_forks").to_owned();
            let before = snapshots();

            match snapshot {
                Snapshot::FullSync => empty_replica(&scenario),
                Snapshot::Rdb => scenario.order(0, "BGSAVE SCHEDULE"),
                Snapshot::Aof => scenario.order(0, "CONFIG SET appendonly yes"),
            }

            scenario.run_until("the next snapshot", 3 * TIMEOUT, || snapshots() != before);
            scenario.wait_for_write();
            assert_eq!(scenario.migration_field(0, "state"), "snapshotting");

            scenario.order(0, "CONFIG SET cluster-slot-migration-max-bandwidth 0");
            scenario.wait_for_state(0, "success");
            let keys: String = (0..30).map(|number| format!(" {{{TAG}}}large:{number}")).collect();
            assert_eq!(scenario.call(1, &format!("EXISTS{keys}")).to_string(), "30");
        },
    );
}

#[test]
fn with_a_full_disk_a_slow_migration_gives_way_to_a_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = with_slow_migration(seed);
        simulated::host(0, |host| host.disk.capacity = Some(host.disk.used_bytes() + 20_000));
        empty_replica(&scenario);
        scenario.wait_for_write();
        assert_eq!(scenario.migration_field(0, "state"), "failed");
    });
}
