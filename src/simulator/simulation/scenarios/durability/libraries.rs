//! A shard gets the function libraries with its first slots.

use base::io::simulated::HostId;

use super::super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::{Reply, for_each_seed, for_each_variant};

/// Loads a library with one function of the same name, which returns `version`.
fn load(name: &str, version: u8, option: &str) -> String {
    let code = format!("redis.register_function('{name}', function() return {version} end)");
    format!(r##"FUNCTION LOAD {option} "#!lua name={name}\n{code}""##)
}

/// Three shards with libraries, and the primary and the replica of a shard without slots.
fn with_new_shard(seed: u64) -> (Scenario, [HostId; 2]) {
    let scenario = Scenario::formed(seed, 3, 1, QUORUM);
    let primary = scenario.add_host(QUORUM);
    scenario.start_and_load(primary);
    scenario.order(primary, &load("own", 1, ""));
    scenario.meet(primary, 0);
    let replica = scenario.add_replica(primary, QUORUM);
    scenario.wait_for_agreement();
    scenario.wait_for_members(primary, 2);
    on_primaries(&scenario, &["kept", "replaced", "deleted"].map(|name| load(name, 1, "")));
    (scenario, [primary, replica])
}

fn on_primaries(scenario: &Scenario, requests: &[String]) {
    for request in requests {
        for node in 0..3 {
            scenario.order(node, request);
        }
    }
}

fn change_libraries(scenario: &Scenario) {
    let delete = "FUNCTION DELETE deleted".to_owned();
    on_primaries(scenario, &[load("late", 1, ""), load("replaced", 2, "REPLACE"), delete]);
}

#[track_caller]
fn assert_changed_libraries(scenario: &Scenario, node: HostId) {
    let call = |name| scenario.try_call(node, &format!("FCALL {name} 0"));
    let expected =
        [Some(1), Some(1), Some(1), Some(2), None].map(|version| version.map(Reply::Integer));
    assert_eq!(["own", "kept", "late", "replaced", "deleted"].map(call), expected);
}

/// Two sources send the same changes.
#[test]
fn libraries_move_with_the_first_slots_and_change_meanwhile() {
    for_each_seed(0..1, |seed| {
        let (scenario, [target, replica]) = with_new_shard(seed);
        for source in 0..2 {
            scenario.order(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        }

        let id = scenario.id(target);
        scenario.order(0, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1 1 NODE {id}"));
        scenario.order(target, "CLUSTER MIGRATION IMPORT 6000 6000");
        scenario.run_for(TIMEOUT);

        change_libraries(&scenario);
        scenario.run_for(TIMEOUT);
        assert_changed_libraries(&scenario, target);

        for source in 0..2 {
            scenario.order(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        }
        let has_both =
            || scenario.cluster(target, |cluster| cluster.slots().count_of(cluster.myself())) == 2;
        scenario.run_until("both migrations", MAX_WAIT, has_both);

        scenario.promote(replica);
        assert_changed_libraries(&scenario, replica);
    });
}

/// Either the slot moves key by key, or the shard takes a slot that nobody owns.
#[test]
fn a_shard_asks_for_the_libraries_when_no_migration_brings_them() {
    for_each_variant(&[true, false], 0..1, |moves_key_by_key, seed| {
        let (scenario, [target, replica]) = with_new_shard(seed);
        let slot = slot_of("empty").0;
        let id = scenario.id(target);
        let source = scenario.owner(slot_of("empty")).expect("all slots have an owner");

        if moves_key_by_key {
            let importing = format!("CLUSTER SETSLOT {slot} IMPORTING {}", scenario.id(source));
            scenario.order(target, &importing);
            scenario.order(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {id}"));
            scenario.run_for(TIMEOUT);
            assert_eq!(scenario.call(target, "FCALL deleted 0"), Reply::Integer(1));
            change_libraries(&scenario);
            scenario.order(target, &format!("CLUSTER SETSLOT {slot} NODE {id}"));
        } else {
            change_libraries(&scenario);
            for node in [source, target] {
                scenario.order(node, &format!("CLUSTER DELSLOTS {slot}"));
            }
            scenario.order(target, &format!("CLUSTER ADDSLOTS {slot}"));
        }

        scenario.run_for(2 * TIMEOUT);
        scenario.promote(replica);
        assert_changed_libraries(&scenario, replica);
    });
}
