//! A standby whose slots change their owner.

use change_feed::wire::IncompleteReason;
use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::wait_until;

use super::*;

/// Starts a cluster in which the first node has all slots.
fn owner_and_spare(settings: &[(&str, &str)]) -> Vec<Member> {
    let mut members = start_cluster(1, settings);
    members.push(Member::start(settings));
    members[0].meet(&members[1]);
    wait_for_cluster(&members);
    members
}

fn migrate(source: &Member, target: &Member, slot: u16) {
    let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id());
    assert_eq!(source.connect().ask(&command), "OK");
    let mut client = target.connect();
    wait_for("the slot has moved", || role(&mut client, slot));
}

#[test]
fn a_slot_migrates_with_its_role_and_its_expired_keys() {
    let members = owner_and_spare(&[]);
    let mut follower = Follower::of_cluster(members[0].connect(), 0, 16383).adopt();
    follower.insist(at(1), &[change(&EXPIRED)], at(2));

    let open = format!("CLUSTER SETSLOT 1 MIGRATING {}", members[1].id());
    assert_refused(&mut follower.client, "MIGRATESLOTS", &[&open]);
    let proxy = members[1].standalone_address();
    assert_refused(&mut Client::connect(proxy), "READONLY", &["SET b 1", "FLUSHALL"]);

    migrate(&members[0], &members[1], SLOT_B);
    assert_eq!(follower.apply(at(2), &[], at(3)), "CONFLICT");
    let mut moved = Follower::of_cluster(members[1].connect(), SLOT_B, SLOT_B);
    assert_refused(&mut moved.client, "READONLY", &["SET b 1"]);
    revive(&mut moved, at(2));

    for member in &members {
        assert_eq!(member.connect().ask("CHANGES PROMOTE"), "OK");
    }
    let promoted = role(&mut follower.client, SLOT_A);
    migrate(&members[0], &members[1], SLOT_A);
    assert_eq!(role(&mut moved.client, SLOT_A), promoted);
    assert_eq!(moved.client.ask("SET a 1"), "OK");
}

#[test]
fn a_successor_finishes_a_flush() {
    let members =
        owner_and_spare(&[("repl-diskless-sync-delay", "0"), ("min-replicas-to-ack", "1")]);
    let mut client = members[0].connect();
    let mut replica = members[1].connect();
    replica.run(&format!("CLUSTER REPLICATE {}", members[0].id()));
    wait_until("the shard has a quorum", || client.ask("SET a kept") == "OK");
    fill(&mut client, "{b}");

    let unit = [flush(None), change(&EXPIRED)];
    let mut follower = Follower::of_cluster(client, 0, 8191).adopt();
    assert_eq!(follower.apply(at(1), &unit, at(9)), "TRYAGAIN");
    assert_eq!(replica.ask("CLUSTER FAILOVER"), "OK");
    assert_eq!(standby_slot(&mut replica, SLOT_B).incomplete, Some(IncompleteReason::Clearing));

    follower.client = replica;
    wait_until("the section is applied", || follower.apply(at(1), &unit, at(9)) == "OK");
    revive(&mut follower, at(9));
    assert_eq!(follower.client.run("DBSIZE").int(), 4);
}

#[test]
fn a_slot_without_its_role_is_neither_writable_nor_complete() {
    let mut members = owner_and_spare(&[("save", "")]);
    let mut follower = Follower::of_cluster(members[0].connect(), 0, 16383).adopt();
    follower.insist(at(1), &[change(&["SET a 1", "SET b 1"])], at(2));
    let check = |member: &Member, key: &str, slot| {
        let mut client = member.connect();
        assert_eq!(standby_slot(&mut client, slot).incomplete, Some(IncompleteReason::Failed));
        wait_until("the cluster serves", || member.cluster_info("cluster_state") == "ok");
        assert_refused(&mut client, "LOADING", &[&format!("GET {key}")]);
        assert_refused(&mut client, "READONLY", &[&format!("SET {key} 2")]);
    };

    // A cluster-wide change is acknowledged once all nodes have saved all earlier items too.
    let mut proxy = Client::connect(members[0].standalone_address());
    assert_eq!(proxy.ask("CONFIG SET maxmemory-samples 6"), "OK");

    let mut taker = Follower::of_cluster(members[1].connect(), SLOT_B, SLOT_B);
    taker.client.run(&format!("CLUSTER SETSLOT {SLOT_B} IMPORTING {}", members[0].id()));
    assert_eq!(
        taker.client.ask(&format!("CLUSTER SETSLOT {SLOT_B} NODE {}", members[1].id())),
        "OK"
    );
    check(&members[1], "b", SLOT_B);
    taker.insist(SlotCursor::Start, &[reset(ResetReason::Start)], COPYING);

    members[0].stop();
    members[0].start_again().unwrap();
    check(&members[0], "a", SLOT_A);
}
