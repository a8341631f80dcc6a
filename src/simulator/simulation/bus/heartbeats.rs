//! Tests of sending: pings, messages, and links with a full send buffer.

use base::io::simulated::net;
use cluster::wire::{MessageKind, PacketBody, encode};
use cluster::{ClusterAction, NodeFlags};

use super::{Fixture, NODE_TIMEOUT_MS, sent, slots};
use crate::simulation::PORT;

#[test]
fn every_node_has_a_recent_pong() {
    let mut sim = Fixture::cluster(5);
    net::start_tap();
    sim.run(10_000);

    for at in 0..5 {
        for other in (0..5).filter(|&other| other != at) {
            let pings = sent(at, other, MessageKind::Ping).len();
            assert!((1..=10_000 / 900).contains(&pings), "{at} to {other}: {pings}");
            let age = sim.now_ms(0) - sim.view(at, other).pong_received_ms;
            assert!(age <= NODE_TIMEOUT_MS / 2 + 200, "{age}");
        }
        let node = sim.node(at);
        assert_eq!(node.peers().stats.malformed, 0);
        assert!(node.peers().stats.sent[MessageKind::Pong as usize] > 0);
        assert!(node.peers().stats.received[MessageKind::Ping as usize] > 0);
    }
}

#[test]
fn a_ping_interval_replaces_half_the_timeout() {
    let pings = |interval_ms: u64| {
        let mut sim = Fixture::cluster(2);
        for at in 0..2 {
            sim.call(at, "CONFIG SET cluster-node-timeout 60000");
            sim.call(at, &format!("CONFIG SET cluster-ping-interval {interval_ms}"));
        }
        net::start_tap();
        sim.run(10_000);
        sent(0, 1, MessageKind::Ping).len()
    };

    assert!(pings(200) > 30);
    assert!(pings(0) < 15);
}

#[test]
fn the_header_describes_this_node() {
    let mut sim = Fixture::cluster(2);
    let me = sim.node(0).myself();
    let header = sim.header(0);
    assert_eq!(header.flags, NodeFlags::MYSELF | NodeFlags::PRIMARY);
    assert_eq!(&header.slots, sim.node(0).slots().owned_by(me).unwrap());
    assert_eq!(header.config_epoch, sim.node(0).me().config_epoch);
    assert!(header.state_ok && header.replica_of.is_none());
    assert_eq!(&*header.address.ip, "", "receivers use the address of the connection");
    assert_eq!(header.address.port, PORT);

    // A replica shows its primary's slots and epoch.
    sim.call(0, "CLUSTER FLUSHSLOTS");
    sim.call(0, &format!("CLUSTER REPLICATE {}", sim.id(1)));
    let header = sim.header(0);
    assert_eq!(header.flags, NodeFlags::MYSELF | NodeFlags::REPLICA);
    assert_eq!(header.slots, slots(8192..16384));
    assert_eq!(header.config_epoch, sim.node(1).me().config_epoch);
    assert_eq!(header.replica_of, Some(sim.id(1)));
}

#[test]
fn messages_go_to_all_nodes_or_to_the_shard() {
    let mut sim = Fixture::with_replicas(3, &[0]);
    for (sharded, receivers) in [(false, &[1, 2, 3][..]), (true, &[3])] {
        let actions = sim.with(0, |node, _| {
            node.messenger().publish(sharded, b"news", b"text");
            node.take_actions()
        });
        assert_eq!(actions.len(), receivers.len());
        let mut encodings = Vec::new();
        for (action, &to) in actions.iter().zip(receivers) {
            let ClusterAction::Send { link, packet, .. } = action else { panic!("{action:?}") };
            assert_eq!(Some(*link), sim.view(0, to).link);
            let channel = b"news".as_slice().into();
            let message = b"text".as_slice().into();
            let delivered = sim.actions_for(to, sim.inbound(to, 0), packet);
            assert_eq!(
                delivered,
                [ClusterAction::Deliver { sharded, channel, message, is_foreign: false }]
            );
            encodings.push(packet.as_ptr());
        }
        assert!(encodings.iter().all(|&each| each == encodings[0]), "one encoding for all");
    }
}

#[test]
fn messages_of_unknown_nodes_are_not_delivered() {
    let mut sim = Fixture::cluster(2);
    let unknown_node = sim.add();
    let header = sim.header(unknown_node);
    let body = PacketBody::Publish { sharded: false, channel: b"c", message: b"m" };
    let link = sim.connect(0);
    assert_eq!(sim.actions_for(0, link, &encode(&header, &body)), []);
}

#[test]
fn links_with_a_full_send_buffer_are_closed() {
    let mut sim = Fixture::cluster(2);
    let link = sim.view(0, 1).link.unwrap();
    let inbound = sim.inbound(0, 1);
    let fill = |sim: &mut Fixture, link, queued_bytes, allocated_bytes| {
        sim.with(0, |node, env| {
            node.peers_mut().note_link_queue(link, queued_bytes, allocated_bytes);
            node.cron(env);
        });
    };

    fill(&mut sim, link, 1000, 40_001);
    assert_eq!(sim.view(0, 1).link, Some(link), "no limit is set");

    let mut settings = sim.node_mut(0).settings().clone();
    settings.link_send_buffer_bytes_max = 40_000;
    sim.node_mut(0).configure(settings);
    fill(&mut sim, link, 1000, 40_001);
    assert!(sim.node(0).peers().links().get(link).is_none());
    assert!(sim.view(0, 1).link.is_some(), "the link is opened again at once");
    assert_eq!(sim.view(0, 1).inbound, Some(inbound));
    assert_eq!(sim.node(0).peers().stats.link_buffer_limit_exceeded, 1);

    fill(&mut sim, inbound, 40_001, 40_001);
    assert_eq!(sim.view(0, 1).inbound, None);
    assert_eq!(sim.node(0).peers().stats.link_buffer_limit_exceeded, 2);
}
