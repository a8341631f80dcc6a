//! A fault beside a move does not take the service away.

use super::*;

#[test]
fn a_given_slot_is_taken_although_the_bus_between_both_ends_is_cut() {
    for_each_seed(0..2, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, ["", QUORUM][seed as usize % 2]);
        let slot = scenario.open_slot();
        assert_eq!(scenario.migrate_keys(1, 500).to_string(), "OK");
        scenario.cut_port(0, 1, BUS_PORT);
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} NODE {}", scenario.id(1)));
        scenario.run_until("the take", 3 * TIMEOUT, || scenario.would_claim_tag(1));
        scenario.run_until("the release", 3 * TIMEOUT, || {
            scenario.cluster(0, |it| it.slot_states.kept_slots().is_empty())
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
fn without_members_setslot_succeeds_beside_a_lagging_replica() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, "");
        scenario.cut_port(0, SHARDS, PORT);
        let slot = scenario.open_slot();
        let reply = scenario.call(0, &format!("CLUSTER SETSLOT {slot} STABLE TIMEOUT 100"));
        assert!(reply.to_string().starts_with("-NOREPLICAS"), "{reply}");
    });
}
