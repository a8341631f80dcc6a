//! Tests of what a node sends: gossip, attempts to connect, and saves before packets.

use base::rng::Rng;

use super::{IP, NODE_TIMEOUT_MS, START_MS, after, alone, bootstrapped, cron, index, receive};
use crate::protocol::wire::{Extension, Gossip, Heartbeat, MessageKind, PacketBody, decode};
use crate::protocol::{
    Cluster, ClusterAction, ClusterNode, ClusterState, Env, NodeAddress, NodeFlags, NodeId,
    SaveUrgency, ShardId,
};

/// A node that is linked with `count` other nodes.
fn crowd(count: usize) -> Cluster {
    let mut node = alone(0);
    let mut rng = Rng::seeded(5);
    for _ in 0..count {
        let id = NodeId::random(&mut rng);
        let address = NodeAddress { ip: IP.into(), port: 1, tls_port: 0, bus_port: 1 };
        let shard = ShardId::random(&mut rng);
        let mut other = ClusterNode::new(id, shard, NodeFlags::PRIMARY, address, START_MS);
        other.pong_received_ms = START_MS;
        let index = node.peers.nodes.insert(other).unwrap();
        node.peers.connect(index, START_MS);
    }
    let first = node.peers.nodes.indexes()[1];
    let link = node.peers.nodes[first].link.unwrap();
    node.with_peers(|peers, cx| peers.on_connected(link, IP, IP, after(0).now_ms, cx.out));
    node
}

fn sent_heartbeats(node: &mut Cluster) -> Vec<(Heartbeat, Vec<Gossip>, Vec<Extension>)> {
    let packet = |action| match action {
        ClusterAction::Send { packet, .. } => Some(packet),
        _ => None,
    };
    let packets = node.take_actions().into_iter().filter_map(packet);
    let heartbeat = |packet: bytes::Bytes| match decode(&packet).unwrap().body {
        PacketBody::Heartbeat { kind, gossip, extensions } => Some((kind, gossip, extensions)),
        _ => None,
    };
    packets.filter_map(heartbeat).collect()
}

#[test]
fn gossip_contains_a_tenth_of_the_nodes_without_repetition() {
    for (others, wanted) in [(1, 0), (2, 1), (3, 2), (4, 3), (30, 3), (99, 10), (500, 50)] {
        let mut node = crowd(others);
        for (_, gossip, _) in sent_heartbeats(&mut node) {
            assert!(gossip.len() <= wanted, "{others}: {}", gossip.len());
            // Random draws are limited, so some pings have less gossip.
            assert!(others < 4 || gossip.len() + 2 >= wanted, "{others}: {}", gossip.len());
            let mut ids: Vec<_> = gossip.iter().map(|entry| entry.node).collect();
            ids.sort();
            ids.dedup();
            assert_eq!(ids.len(), gossip.len());
            assert!(!ids.contains(&node.me().id));
        }
    }
}

#[test]
fn gossip_always_contains_nodes_that_do_not_answer() {
    let mut node = crowd(100);
    node.take_actions();
    let indexes = node.peers.nodes.indexes();
    let failing = [indexes[50], indexes[60], indexes[70]];
    for index in failing {
        node.peers.nodes[index].flags |= NodeFlags::PFAIL;
        node.peers.nodes[index].ping_sent_ms = START_MS;
    }
    node.peers.nodes[failing[2]].flags |= NodeFlags::NOADDR;
    cron(&mut node, after(0));
    node.take_actions();
    node.broadcast_pong(START_MS);
    let sent = sent_heartbeats(&mut node);
    assert_eq!(sent.len(), 1);
    let told: Vec<_> = sent[0].1.iter().rev().take(3).map(|entry| entry.node).collect();
    for index in failing {
        assert!(told.contains(&node.peers.nodes[index].id));
    }
}

#[test]
fn nodes_conf_is_saved_before_packets_are_sent_and_saving_is_retried() {
    let ([mut node, other], env) = (bootstrapped(2), after(0));
    let other = index(&node, &other);
    node.peers.connect(other, START_MS);
    node.with_peers(|peers, cx| {
        peers.on_connected(peers.nodes[other].link.unwrap(), IP, IP, env.now_ms, cx.out)
    });
    node.take_actions();
    node.broadcast_pong(env.now_ms);
    node.store.request_save(SaveUrgency::Sync);
    node.before_sleep(env);
    let actions = node.take_actions();
    assert_eq!(actions[0], ClusterAction::Save { fsync: true });
    assert!(matches!(actions[1], ClusterAction::Send { kind: MessageKind::Pong, .. }));
    node.before_sleep(env);
    assert!(node.take_actions().is_empty());
    node.note_saved(false, env.now_ms);
    for later_ms in [0, 500, 999] {
        node.before_sleep(Env { now_ms: env.now_ms + later_ms, ..env });
        assert!(node.take_actions().is_empty(), "{later_ms}");
    }
    node.before_sleep(Env { now_ms: env.now_ms + 1000, ..env });
    assert_eq!(node.take_actions(), [ClusterAction::Save { fsync: true }]);
    node.note_saved(true, env.now_ms);
    node.before_sleep(env);
    assert!(node.take_actions().is_empty());
    assert_eq!(node.routing.state(), ClusterState::Ok);
}

#[test]
fn random_choice_finds_every_node_even_after_others_were_removed() {
    let mut node = crowd(20);
    let indexes = node.peers.nodes.indexes();
    indexes[3..9].iter().for_each(|&index| node.remove_node(index));
    let mut rng = Rng::seeded(1);
    let mut seen = std::collections::BTreeSet::new();
    (0..1000).for_each(|_| {
        seen.insert(node.peers.nodes.random(&mut rng).unwrap());
    });
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), node.peers.nodes.indexes());
}

#[test]
fn a_node_that_cannot_be_connected_is_marked_as_failing() {
    let mut node = crowd(3);
    node.take_actions();
    let mut time_ms = 0;
    let mut later = |node: &mut Cluster, ms| {
        time_ms += ms;
        cron(node, after(time_ms));
        node.take_actions()
    };
    // All attempts hang: there is neither a connection nor an error. A ping may be delayed by a
    // twentieth of the node timeout.
    let actions = later(&mut node, NODE_TIMEOUT_MS * 11 / 20 + 100);
    let sent = actions.iter().filter(|action| matches!(action, ClusterAction::Send { .. })).count();
    assert_eq!(sent, 0, "one node was pinged before, the others have no connection");
    let pinged =
        |node: &Cluster| node.peers.nodes.iter().filter(|(_, n)| n.ping_sent_ms != 0).count();
    assert_eq!(pinged(&node), 3);
    let actions = later(&mut node, NODE_TIMEOUT_MS / 2 + 100);
    assert!(actions.iter().any(|action| matches!(action, ClusterAction::Close(_))));
    let actions = later(&mut node, NODE_TIMEOUT_MS);
    let opened =
        actions.iter().filter(|action| matches!(action, ClusterAction::Connect { .. })).count();
    assert_eq!(opened, 3);
    let failing = |(_, node): &(_, &ClusterNode)| node.is(NodeFlags::FAILING);
    assert_eq!(node.peers.nodes.iter().filter(failing).count(), 3);
}

#[test]
fn a_silent_node_is_also_tried_at_its_host_name() {
    let [mut node, other] = bootstrapped(2);
    let index = index(&node, &other);
    node.peers.nodes[index].hostname = "one".into();
    let dial = |node: &mut Cluster, at_ms| {
        node.take_actions();
        node.peers.connect(index, START_MS + at_ms);
        let host = node.take_actions().into_iter().find_map(|action| match action {
            ClusterAction::Connect { host, .. } => Some(host.into_string()),
            _ => None,
        });
        host.unwrap_or_default()
    };
    // A host name may be meant only for clients, so the address is used first.
    let hosts = [0, 200, 300, 400, 1100, 1200, 1300].map(|at_ms| dial(&mut node, at_ms));
    assert_eq!(hosts, [IP, "one", IP, IP, IP, "one", IP]);
    // An attempt by name hangs, and the node answers at its address again.
    assert_eq!(dial(&mut node, 2300), "one");
    let extensions = vec![Extension::Hostname("one".into())];
    let ping = PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip: Vec::new(), extensions };
    receive(&mut node, &other.header(), &ping, after(2350));
    assert_eq!(node.peers.nodes[index].link, None);
    assert_eq!(dial(&mut node, 2400), IP);
    // The node returns at another address, which the DNS may not know yet.
    node.peers.nodes[index].address.ip = "10.9.9.9".into();
    receive(&mut node, &other.header(), &ping, after(3350));
    assert_eq!(dial(&mut node, 3350), IP);
    node.peers.nodes[index].address.ip = "".into();
    assert_eq!([3400, 3500, 4400].map(|at_ms| dial(&mut node, at_ms)), ["one", "", "one"]);
}

#[test]
fn the_first_heartbeat_has_the_ports_of_sentinel() {
    let mut node = alone(0);
    node.peers.nodes.me_mut().for_clients.sentinel = [26_379, 0];
    let link = node.peers.link_accepted(IP, IP, START_MS);
    node.peers.send_heartbeat(link, Heartbeat::Pong, START_MS);
    let (_, _, extensions) = sent_heartbeats(&mut node).remove(0);
    assert!(extensions.contains(&Extension::SentinelPorts([26_379, 0])));
}
