//! Tests of failure detection and of the cluster state.

use base::io::simulated::net::{self, Defect};
use base::io::simulated::{self, Suspended};
use cluster::wire::{Gossip, MessageKind, PacketBody};
use cluster::{Cluster, ClusterState, NodeFlags, NodeIndex};

use super::{Fixture, NODE_TIMEOUT_MS, bus, ping, sent};

fn failure_reports(node: &mut Cluster, about: NodeIndex, now_ms: u64) -> usize {
    node.with_peers(|peers, cx| peers.count_failure_reports(about, now_ms, cx.settings))
}

#[test]
fn a_dead_node_is_declared_failed_by_the_majority() {
    let mut sim = Fixture::cluster(3);
    sim.isolate(2);
    net::start_tap();

    sim.run(NODE_TIMEOUT_MS / 2);
    assert_eq!(sim.view(0, 2).flags & NodeFlags::FAILING, NodeFlags::empty());

    sim.run(2 * NODE_TIMEOUT_MS);
    for at in [0, 1] {
        assert_eq!(sim.view(at, 2).flags & NodeFlags::FAILING, NodeFlags::FAIL);
        assert_eq!(sim.node(at).routing().state(), ClusterState::Fail);
        assert_eq!(
            sim.node(at).routing().slots_fail(),
            sim.node(at).slots().count_of(sim.index(at, 2))
        );
    }

    let told = [(0, 1), (1, 0)].map(|(from, to)| sent(from, to, MessageKind::Fail).len());
    // The first node with a majority of reports informs the other one. Both may get the majority at
    // the same time.
    assert!(told.contains(&1) && told.iter().all(|&count| count <= 1));
}

#[test]
fn one_node_alone_sets_only_pfail() {
    let mut sim = Fixture::cluster(3);

    // Other nodes reach node 2.
    net::impair(bus(2, 0), Defect::Cut);
    sim.run(5 * NODE_TIMEOUT_MS);
    assert_eq!(sim.view(0, 2).flags & NodeFlags::FAILING, NodeFlags::PFAIL);

    assert_eq!(
        sim.node(0).routing().slots_pfail(),
        sim.node(2).slots().count_of(sim.node(2).myself())
    );
    let now_ms = sim.now_ms(0);
    let index = sim.index(1, 2);
    assert_eq!(failure_reports(&mut sim.node_mut(1), index, now_ms), 1);
    // Two of three primaries are reachable, and every slot is covered.
    assert_eq!(sim.node(0).routing().state(), ClusterState::Ok);

    net::repair_all();
    sim.run(NODE_TIMEOUT_MS);
    assert_eq!(sim.view(0, 2).flags & NodeFlags::FAILING, NodeFlags::empty());

    sim.run(2 * NODE_TIMEOUT_MS);
    let now_ms = sim.now_ms(0);
    assert_eq!(failure_reports(&mut sim.node_mut(1), index, now_ms), 0);
    assert_eq!(sim.node(0).routing().slots_ok(), 16384);
}

#[test]
fn only_reports_of_primaries_count() {
    let mut sim = Fixture::with_replicas(3, &[1]);
    let replica = 3;
    let entry = Gossip {
        node: sim.id(2),
        ping_sent_s: 0,
        pong_received_s: 0,
        address: sim.view(0, 2).address.clone(),
        flags: NodeFlags::PRIMARY | NodeFlags::PFAIL,
    };
    let now_ms = sim.now_ms(0);

    for (reporter, reports) in [(replica, 0), (1, 1)] {
        let link = sim.inbound(0, reporter);
        let header = sim.header(reporter);
        sim.inject_on(0, link, &header, &ping(vec![entry.clone()], Vec::new()));
        let index = sim.index(0, 2);
        assert_eq!(failure_reports(&mut sim.node_mut(0), index, now_ms), reports);
    }
    // The majority reports the node as failing, but this node reaches it.
    assert!(!sim.view(0, 2).is(NodeFlags::FAILING));
}

#[test]
fn a_primary_that_returns_stays_failed_for_a_while() {
    let mut sim = Fixture::cluster(3);
    sim.isolate(2);
    sim.until("node 2 has failed", 3 * NODE_TIMEOUT_MS, |sim| sim.view(0, 2).has_failed());

    net::repair_all();
    sim.run(3 * NODE_TIMEOUT_MS / 2);
    assert!(sim.view(0, 2).pong_received_ms > sim.view(0, 2).fail_ms);
    assert!(sim.view(0, 2).has_failed(), "a replica may still take over");

    sim.run(3 * NODE_TIMEOUT_MS);
    for at in 0..3 {
        assert_eq!(sim.node(at).routing().state(), ClusterState::Ok);
        assert_eq!(sim.node(at).routing().slots_ok(), 16384);
    }
}

#[test]
fn a_node_without_slots_recovers_at_once() {
    let mut sim = Fixture::cluster(3);
    let idle = sim.add();
    sim.meet(0, idle);
    sim.until("all nodes know it", 6000, |sim| (0..4).all(|at| sim.node(at).nodes().len() == 4));
    sim.run(300);

    sim.isolate(idle);
    sim.until("it has failed", 5 * NODE_TIMEOUT_MS, |sim| sim.view(0, idle).has_failed());
    assert_eq!(sim.node(0).routing().state(), ClusterState::Ok, "nodes without slots do not count");

    net::repair_all();
    sim.run(300);
    assert!(!sim.view(0, idle).is(NodeFlags::FAILING));
}

#[test]
fn a_minority_stops_serving_and_waits_before_it_serves_again() {
    let mut sim = Fixture::cluster(3);
    for at in 0..3 {
        sim.call(at, "CONFIG SET cluster-require-full-coverage no");
    }

    sim.isolate(2);
    sim.run(3 * NODE_TIMEOUT_MS);
    assert_eq!(sim.node(2).routing().state(), ClusterState::Fail);
    assert_eq!(
        sim.node(0).routing().state(),
        ClusterState::Ok,
        "the slots of node 2 are not required"
    );
    assert_eq!(sim.view(2, 0).flags & NodeFlags::FAILING, NodeFlags::PFAIL);

    net::repair_all();
    sim.run(500);
    assert!(!sim.view(2, 0).is(NodeFlags::FAILING));
    assert_eq!(sim.node(2).routing().state(), ClusterState::Fail);

    sim.run(NODE_TIMEOUT_MS);
    assert_eq!(sim.node(2).routing().state(), ClusterState::Ok);
}

#[test]
fn a_node_that_was_just_started_waits_before_it_serves() {
    let mut sim = Fixture::new(1);
    sim.call(0, "CLUSTER ADDSLOTSRANGE 0 16383");
    sim.run(1900);
    assert_eq!(sim.node(0).routing().state(), ClusterState::Fail);
    assert_eq!(sim.node(0).routing().size(), 1);

    sim.run(300);
    assert_eq!(sim.node(0).routing().state(), ClusterState::Ok);

    sim.call(0, "CLUSTER DELSLOTS 5");
    assert_eq!(sim.node(0).routing().state(), ClusterState::Fail);

    sim.call(0, "CONFIG SET cluster-require-full-coverage no");
    sim.run(100);
    assert_eq!(sim.node(0).routing().state(), ClusterState::Ok);
}

#[test]
fn a_fail_message_needs_a_known_sender_and_another_node() {
    let mut sim = Fixture::cluster(3);
    let unknown_node = sim.add();
    let about_me = PacketBody::Fail(sim.id(0));
    let about_other = PacketBody::Fail(sim.id(2));

    let header = sim.header(unknown_node);
    sim.inject(0, &header, &about_other);
    assert!(!sim.view(0, 2).has_failed());

    let link = sim.inbound(0, 1);
    let header = sim.header(1);
    sim.inject_on(0, link, &header, &about_me);
    assert!(!sim.node(0).me().has_failed());

    sim.inject_on(0, link, &header, &about_other);
    assert!(sim.view(0, 2).has_failed());
    assert!((sim.core(0).now().ms()..=sim.now_ms(0)).contains(&sim.view(0, 2).fail_ms));
}

#[test]
fn a_silent_link_is_opened_again_once_per_timeout() {
    let mut sim = Fixture::cluster(2);
    sim.run(NODE_TIMEOUT_MS);
    net::impair(bus(1, 0), Defect::Cut);
    let before = sim.view(0, 1).link;

    sim.until("a ping waits", NODE_TIMEOUT_MS, |sim| sim.view(0, 1).ping_sent_ms != 0);
    let waiting_since = sim.view(0, 1).ping_sent_ms;
    sim.run(NODE_TIMEOUT_MS / 2 - 100);
    assert_eq!(sim.view(0, 1).link, before);

    sim.run(400);
    let after = sim.view(0, 1).link;
    assert!(after.is_some() && after != before);

    sim.run(NODE_TIMEOUT_MS - 400);
    assert_eq!(sim.view(0, 1).link, after);

    net::repair_all();
    // The new link is connected, but node 1 does not answer.
    simulated::suspend(1, Suspended::All);
    sim.run(100);
    assert!(sim.node(0).peers().links().get(after.unwrap()).unwrap().connected);
    assert_eq!(sim.view(0, 1).ping_sent_ms, waiting_since, "the first ping is not forgotten");
}

#[test]
fn messages_show_that_a_node_works() {
    let mut sim = Fixture::cluster(3);
    net::impair(bus(1, 0), Defect::Cut);
    let body = PacketBody::Publish { sharded: false, channel: b"c", message: b"m" };

    for _ in 0..50 {
        sim.run(100);
        // The first packet on a link shows which node opened it.
        sim.inject(0, &sim.header(1), &body);
    }

    assert!(!sim.view(0, 1).is(NodeFlags::FAILING));
}
