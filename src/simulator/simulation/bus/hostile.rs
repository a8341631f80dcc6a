//! Tests of malicious packets, one of each kind.

use cluster::wire::{Heartbeat, PacketBody, encode};
use cluster::{ClusterAction, Epoch, NodeFlags, SlotSet};

use super::{Fixture, ping, slots};

fn meet<'a>() -> PacketBody<'a> {
    PacketBody::Heartbeat { kind: Heartbeat::Meet, gossip: Vec::new(), extensions: Vec::new() }
}

#[test]
fn a_wrong_signature_closes_the_link() {
    let mut sim = Fixture::cluster(2);
    let link = sim.inbound(0, 1);
    let header = sim.header(1);
    let mut packet = encode(&header, &ping(Vec::new(), Vec::new())).to_vec();
    packet[0] = b'X';

    assert!(sim.actions_for(0, link, &packet).contains(&ClusterAction::Close(link)));
    assert_eq!(sim.node(0).peers().stats.malformed, 1);
    assert_eq!(sim.view(0, 1).inbound, None);

    // Packets of a closed link are ignored.
    packet[0] = b'R';
    assert_eq!(sim.actions_for(0, link, &packet), []);
}

#[test]
fn an_unknown_node_gets_answers_but_changes_nothing() {
    let mut sim = Fixture::cluster(2);
    let unknown_node = sim.add();
    let mut header = sim.header(unknown_node);
    header.current_epoch = Epoch(1 << 40);
    header.config_epoch = Epoch(1 << 40);
    header.slots = slots(0..16384);
    let epoch = sim.node(0).leaders().current_epoch();

    for kind in [Heartbeat::Ping, Heartbeat::Pong, Heartbeat::Meet] {
        let body = PacketBody::Heartbeat { kind, gossip: Vec::new(), extensions: Vec::new() };
        let link = sim.inject(0, &header, &body);
        assert!(sim.node(0).peers().links().get(link).is_some_and(|link| link.node.is_none()));
    }

    let update =
        PacketBody::Update { node: sim.id(1), config_epoch: Epoch(99), slots: SlotSet::default() };
    let others = [
        PacketBody::AuthAck,
        PacketBody::MfStart,
        PacketBody::Module,
        PacketBody::AuthRequest,
        update,
    ];
    for body in others {
        sim.inject(0, &header, &body);
    }

    assert_eq!(sim.node(0).leaders().current_epoch(), epoch);
    assert_eq!(sim.node(0).slots().count_of(sim.node(0).myself()), 8192);
    assert_ne!(sim.view(0, 1).config_epoch, Epoch(99));
}

#[test]
fn a_sender_with_this_nodes_id_changes_nothing() {
    let mut sim = Fixture::cluster(2);
    let mut header = sim.header(0);
    header.config_epoch = Epoch(77);
    header.current_epoch = Epoch(78);
    header.slots.clear();
    header.replica_of = Some(sim.id(1));
    header.flags = NodeFlags::REPLICA;

    for body in
        [ping(Vec::new(), Vec::new()), meet(), PacketBody::Fail(sim.id(1)), PacketBody::MfStart]
    {
        let link = sim.inject(0, &header, &body);
        assert!(sim.node(0).peers().links().get(link).is_some_and(|link| link.node.is_none()));
    }

    assert!(sim.node(0).me().is_primary());
    assert_eq!(sim.node(0).slots().count_of(sim.node(0).myself()), 8192);
    assert_eq!(sim.node(0).nodes().len(), 2);
    assert!(!sim.view(0, 1).has_failed());
}

#[test]
fn a_link_accepts_packets_of_only_one_node() {
    let mut sim = Fixture::cluster(3);
    let link = sim.inbound(0, 1);
    let mut header = sim.header(2);
    header.current_epoch = Epoch(500);
    header.slots.clear();

    sim.inject_on(0, link, &header, &ping(Vec::new(), Vec::new()));
    sim.inject_on(0, link, &header, &PacketBody::Fail(sim.id(1)));

    assert_ne!(sim.node(0).leaders().current_epoch(), Epoch(500));
    assert!(!sim.view(0, 1).has_failed());
    assert!(sim.node(0).slot_states().unclaimed_slots().is_empty());
}

#[test]
fn unexpected_votes_and_manual_failovers_change_nothing() {
    let mut sim = Fixture::cluster(2);
    let link = sim.inbound(0, 1);
    let header = sim.header(1);
    for body in [PacketBody::AuthAck, PacketBody::MfStart, PacketBody::Module] {
        assert_eq!(sim.actions_for(0, link, &encode(&header, &body)), []);
    }
    assert!(sim.node(0).me().is_primary());
}
