//! Outside quorum mode, a replica may take over even though its data predates a migration.

use super::*;

/// The only replica of the node 1, which is the target.
const REPLICA: HostId = 1 + SHARDS;

fn migrate_while_the_replica_is_down(scenario: &Scenario) {
    scenario.stop(REPLICA, Crash::Kill);
    scenario.run_for(3 * TIMEOUT);
    scenario.order_migration();
    scenario.wait_for_state(0, "success");
}

/// The replica hears nothing of the migration before it takes over.
fn replace_the_target(scenario: &Scenario) {
    scenario.stop(1, Crash::Kill);
    scenario.cut(&[0, 2, 3, 5], &[REPLICA]);
    scenario.start_and_load(REPLICA);
    scenario.order(REPLICA, "CLUSTER FAILOVER TAKEOVER");
}

#[test]
fn slots_that_the_successor_of_the_target_lacks_return_to_the_source() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Source {
        Stays,
        Restarts,
        FailsOver,
    }

    for_each_variant(
        &[Source::Stays, Source::Restarts, Source::FailsOver],
        0..1,
        |source, seed| {
            let scenario = Scenario::formed(seed, SHARDS, 1, "");
            migrate_while_the_replica_is_down(&scenario);
            replace_the_target(&scenario);

            match source {
                Source::Stays => {}
                Source::Restarts => scenario.stop(0, Crash::Kill),
                Source::FailsOver => scenario.order(3, "CLUSTER FAILOVER TAKEOVER"),
            }

            scenario.repair();
            scenario.run_until("an owner", MAX_WAIT, || scenario.write(TAG));
            scenario.wait_for_agreement();
        },
    );
}

/// The target transfers the slot to a third shard. Its successor's data contains neither the slot
/// nor the transfer offer, and the target then syncs that data. In one variant, the source misses
/// both failovers.
#[test]
fn a_lost_slot_returns_although_the_target_is_the_primary_again() {
    for_each_variant(&[false, true], 0..1, |source_is_isolated, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        migrate_while_the_replica_is_down(&scenario);
        scenario.run_for(TIMEOUT);

        scenario.offer_to_isolated_shard(1, &[2, 2 + SHARDS]);
        scenario.run_for(ms(50));
        replace_the_target(&scenario);
        scenario.stop(2, Crash::Kill);
        scenario.repair_network();

        if source_is_isolated {
            scenario.isolate(&[0, SHARDS]);
        }
        scenario.start_and_load(1);
        scenario.run_until("the synchronization", MAX_WAIT, || {
            !scenario.is_primary(1) && scenario.keys_of_tag(1) == 0
        });

        scenario.order(1, "CLUSTER FAILOVER TAKEOVER");
        scenario.repair();
        scenario.run_until("an owner", MAX_WAIT, || scenario.write(TAG));
        scenario.wait_for_agreement();
    });
}

/// Its keys are left over from its former shard and are not part of an import.
#[test]
fn a_winner_that_has_never_synchronized_in_its_shard_opens_no_slot() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        let newcomer = SHARDS;

        scenario.cut_port(newcomer, 1, PORT);
        scenario.order(newcomer, &format!("CLUSTER REPLICATE {}", scenario.id(1)));
        scenario.run_for(TIMEOUT);
        assert!(scenario.keys_of_tag(newcomer) > 0);

        scenario.order(newcomer, "CLUSTER FAILOVER TAKEOVER");
        scenario.repair();
        scenario.wait_for_agreement();
        scenario.assert_no_stray_keys(newcomer);
        scenario.begin_migration(TAG, 1);
        scenario.wait_for_tasks();
    });
}

/// The replica has forgotten the import, but has the only keys of the slot that are left.
#[test]
fn a_winner_that_has_returned_to_its_shard_keeps_imported_keys() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");
        scenario.run_for(TIMEOUT);

        for primary in [2, 1] {
            scenario.cut_port(REPLICA, primary, PORT);
            scenario.order(REPLICA, &format!("CLUSTER REPLICATE {}", scenario.id(primary)));
        }

        scenario.stop(1, Crash::Kill);
        scenario.order(REPLICA, "CLUSTER FAILOVER TAKEOVER");
        scenario.run_for(TIMEOUT);
        scenario.begin_reshard(TAG, SHARDS, [0, 1]);
        scenario.finish();
    });
}
