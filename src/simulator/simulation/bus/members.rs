//! Tests of membership: handshakes, gossip about other nodes, addresses and host names.

use base::io::simulated::net;
use cluster::wire::{Gossip, Heartbeat, PacketBody};
use cluster::{ClusterState, NodeAddress, NodeFlags};

use super::{Fixture, NODE_TIMEOUT_MS, bus, ip, ping};
use crate::simulation::{BUS_PORT, OPERATOR, PORT};

/// Moves a host to another address. Its name still resolves to the old one.
fn set_ip(at: usize, ip: &str) {
    net::set_ip(at, ip.parse().unwrap());
}

#[test]
fn two_nodes_meet() {
    let mut sim = Fixture::new(2);
    sim.meet(0, 1);
    let has_met = |sim: &Fixture, at| sim.node(at).nodes().len() == 2 && sim.is_linked(at);
    sim.until("both nodes have both links", NODE_TIMEOUT_MS, |sim| {
        has_met(sim, 0) && has_met(sim, 1)
    });

    for (at, other) in [(0, 1), (1, 0)] {
        let node = sim.view(at, other);
        assert_eq!(node.flags, NodeFlags::PRIMARY);
        let NodeAddress { port, bus_port, .. } = node.address;
        assert_eq!((node.address.ip.clone(), port, bus_port), (ip(other), PORT, BUS_PORT));
        assert_eq!(node.shard, sim.node(other).me().shard);
        assert_eq!(sim.node(at).me().address.ip, ip(at));
    }
}

#[test]
fn gossip_makes_all_nodes_know_each_other() {
    let mut sim = Fixture::new(6);
    for at in 1..6 {
        sim.meet(at - 1, at);
    }

    let knows_all = |sim: &Fixture, at| sim.node(at).nodes().len() == 6 && sim.is_linked(at);
    sim.until("all nodes are linked", 10_000, |sim| (0..6).all(|at| knows_all(sim, at)));
    for at in 0..6 {
        for other in (0..6).filter(|&other| other != at) {
            assert_eq!(sim.view(at, other).flags, NodeFlags::PRIMARY);
        }
    }
}

#[test]
fn a_cluster_with_all_slots_serves() {
    let mut sim = Fixture::new(3);
    for (at, range) in ["0 4999", "5000 9999", "10000 16383"].into_iter().enumerate() {
        sim.call(at, &format!("CLUSTER ADDSLOTSRANGE {range}"));
    }
    for at in 1..3 {
        sim.meet(0, at);
    }

    sim.until("all nodes serve", 6000, |sim| {
        (0..3).all(|at| sim.node(at).routing().state() == ClusterState::Ok)
    });
    for at in 0..3 {
        assert_eq!(sim.node(at).routing().size(), 3);
        assert_eq!(sim.node(at).slots().assigned(), 16384);
    }
}

#[test]
fn a_handshake_without_an_answer_ends() {
    let mut sim = Fixture::new(1);
    sim.call(0, "CLUSTER MEET 10.9.9.9 1");
    sim.run(NODE_TIMEOUT_MS - 10);
    assert_eq!(sim.node(0).nodes().len(), 2);

    sim.run(200);
    assert_eq!(sim.node(0).nodes().len(), 1);
    assert!(sim.node(0).peers().links().is_empty());
}

#[test]
fn meeting_a_known_node_or_itself_adds_no_node() {
    let mut sim = Fixture::cluster(2);
    for other in [1, 0] {
        sim.with(0, |node, env| {
            node.peers_mut().start_handshake(&ip(other), PORT, BUS_PORT, env.now_ms)
        })
        .unwrap();
    }
    assert_eq!(sim.node(0).nodes().len(), 4);

    sim.run(500);
    assert_eq!(sim.node(0).nodes().len(), 2);
    assert_eq!(sim.node(1).nodes().len(), 2);
    assert!(sim.view(0, 1).link.is_some());
    assert!(sim.node(0).me().inbound.is_none());
}

#[test]
fn two_equal_meet_packets_add_one_node() {
    let mut sim = Fixture::new(2);
    let header = sim.header(1);
    let meet =
        PacketBody::Heartbeat { kind: Heartbeat::Meet, gossip: Vec::new(), extensions: Vec::new() };

    sim.inject(0, &header, &meet);
    sim.inject(0, &header, &meet);
    assert_eq!(sim.node(0).nodes().len(), 2);

    let node = sim.node(0);
    let added = node.nodes().iter().find(|(_, node)| node.in_handshake());
    // The sender announces no address, so the address of the connection is used.
    assert_eq!(added.unwrap().1.address.ip, ip(OPERATOR));
}

#[test]
fn another_node_at_a_known_address_does_not_replace_the_old_node() {
    let mut sim = Fixture::cluster(2);
    let unknown_node = sim.add();
    let old = sim.view(0, 1);

    set_ip(1, "10.9.9.1");
    set_ip(unknown_node, &old.address.ip);
    sim.isolate(1);
    sim.run(500);

    let node = sim.view(0, 1);
    assert!(node.is(NodeFlags::NOADDR));
    assert_eq!((node.id, &*node.address.ip, node.address.port), (old.id, "", 0));
    assert!(node.link.is_none());
    assert_eq!(sim.node(unknown_node).nodes().len(), 1);

    // The node's address stays unknown until it sends a ping.
    net::repair_all();
    set_ip(unknown_node, "10.9.9.2");
    set_ip(1, &old.address.ip);
    // Node 1's pending connection attempts started from its previous address.
    net::reset(bus(1, 0));
    sim.run(500);
    assert_eq!(sim.view(0, 1).address, old.address);
    assert!(!sim.view(0, 1).is(NodeFlags::NOADDR));
}

#[test]
fn a_host_name_may_belong_to_another_node_for_a_while() {
    let mut sim = Fixture::cluster(2);
    sim.call(1, "CONFIG SET cluster-announce-ip host-1");
    sim.run(3000);
    assert_eq!(&*sim.view(0, 1).address.ip, "host-1");

    let unknown_node = sim.add();
    let old = ip(1);
    set_ip(1, "10.9.9.1");
    set_ip(unknown_node, &old);
    sim.isolate(1);
    sim.run(500);
    assert_eq!(&*sim.view(0, 1).address.ip, "host-1");

    sim.until("the link to the unknown node is closed", 50, |sim| sim.view(0, 1).link.is_none());
    sim.until("node 1 is failing", 2 * NODE_TIMEOUT_MS, |sim| {
        sim.view(0, 1).is(NodeFlags::FAILING)
    });

    net::repair_all();
    net::update_dns(1);
    sim.run(1300);
    assert!(!sim.view(0, 1).is(NodeFlags::FAILING | NodeFlags::NOADDR));
}

/// All nodes restart with other addresses, as pods of a Kubernetes StatefulSet do. Their old
/// addresses do not even refuse connections.
#[test]
fn nodes_with_new_addresses_find_each_other_by_name_before_they_count_as_failing() {
    let mut sim = Fixture::cluster(3);
    for at in 0..3 {
        sim.call(at, &format!("CONFIG SET cluster-announce-hostname host-{at}"));
    }
    sim.run(3000);

    for at in 0..3 {
        set_ip(at, &format!("10.9.9.{at}"));
        net::update_dns(at);
        sim.isolate(at);
    }

    net::repair_all();
    sim.run(10);
    sim.until("all are linked", NODE_TIMEOUT_MS / 2, |sim| (0..3).all(|at| sim.is_linked(at)));
    for (at, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        assert!(!sim.view(at, other).is(NodeFlags::FAILING), "{at} {other}");
    }
}

#[test]
fn a_node_that_has_moved_learns_its_address_from_a_ping() {
    let mut sim = Fixture::cluster(3);
    let unknown = sim.connect(0);
    sim.view_mut(0, 0).address.ip = "10.9.9.9".into();

    let arrives = |sim: &mut Fixture, from, at: &str| {
        let link = sim.inbound(0, from);
        sim.node_mut(0).peers_mut().links_mut().get_mut(link).expect("open").local_ip = at.into();
        let header = sim.header(from);
        sim.inject_on(0, link, &header, &ping(Vec::new(), Vec::new()));
        sim.node(0).me().address.ip.to_string()
    };

    assert_eq!(arrives(&mut sim, 1, "10.9.9.1"), "10.9.9.1");
    // A node with two addresses keeps the first one while another member uses it.
    assert_eq!(arrives(&mut sim, 2, "10.9.9.2"), "10.9.9.1");
    assert_eq!(arrives(&mut sim, 1, "10.9.9.2"), "10.9.9.2");
    sim.inject_on(0, unknown, &sim.header(0), &ping(Vec::new(), Vec::new()));
    assert_eq!(&*sim.node(0).me().address.ip, "10.9.9.2");
}

#[test]
fn a_new_announced_address_gets_a_new_link() {
    let mut sim = Fixture::cluster(3);
    let before = sim.view(0, 1).link;

    sim.call(1, "CONFIG SET cluster-announce-ip host-1 cluster-announce-port 9000");
    sim.run(3000);
    for at in [0, 2] {
        let node = sim.view(at, 1);
        assert_eq!((&*node.address.ip, node.address.port), ("host-1", 9000));
        assert!(node.link.is_some());
    }
    assert_ne!(sim.view(0, 1).link, before);

    sim.call(1, "CONFIG SET cluster-announce-bus-port 9001");
    sim.until("node 0 knows the port", 3000, |sim| sim.view(0, 1).address.bus_port == 9001);

    // While the node announces an address, it does not learn another address from connections.
    assert_eq!(&*sim.node(1).me().address.ip, "host-1");
    sim.call(1, "CONFIG SET cluster-announce-ip ''");
    assert_eq!(&*sim.node(1).me().address.ip, "");
}

#[test]
fn a_failing_node_gets_its_new_address_from_gossip() {
    let mut sim = Fixture::cluster(3);
    sim.view_mut(0, 2).flags |= NodeFlags::PFAIL;
    sim.view_mut(0, 2).ping_sent_ms = sim.now_ms(0);
    let mut moved = sim.view(0, 2).address.clone();
    let id = sim.id(2);
    moved.ip = "10.0.0.6".into();

    let gossip = |flags, address: &NodeAddress| Gossip {
        node: id,
        ping_sent_s: 0,
        pong_received_s: 0,
        address: address.clone(),
        flags,
    };
    let tell = |sim: &mut Fixture, entry: Gossip| {
        let link = sim.inbound(0, 1);
        let header = sim.header(1);
        let body = ping(vec![entry], Vec::new());
        sim.inject_on(0, link, &header, &body);
    };

    let primary = NodeFlags::PRIMARY;
    for useless in [NodeFlags::PFAIL, NodeFlags::FAIL, NodeFlags::NOADDR] {
        tell(&mut sim, gossip(primary | useless, &moved));
        assert_eq!(sim.view(0, 2).address.ip, ip(2));
    }

    sim.view_mut(0, 2).failure_reports.clear();
    sim.view_mut(0, 2).flags = primary | NodeFlags::PFAIL;
    // The node itself has sent a packet within the node timeout, so its known address is newer.
    tell(&mut sim, gossip(primary, &moved));
    assert_eq!(sim.view(0, 2).address.ip, ip(2));

    sim.view_mut(0, 2).data_received_ms = 0;
    tell(&mut sim, gossip(primary, &moved));
    assert_eq!(&*sim.view(0, 2).address.ip, "10.0.0.6");
    assert!(sim.view(0, 2).link.is_none());

    // Gossip does not change the address of a node that this node reaches.
    let entry = Gossip { node: sim.id(1), ..gossip(primary, &moved) };
    tell(&mut sim, entry);
    assert_eq!(sim.view(0, 1).address.ip, ip(1));
}

fn about(sim: &Fixture, at: usize) -> Gossip {
    let me = sim.view(at, at);
    let flags = NodeFlags::PRIMARY;
    let address = me.address.clone();
    Gossip { node: me.id, ping_sent_s: 0, pong_received_s: 0, address, flags }
}

#[test]
fn gossip_of_unknown_nodes_adds_no_nodes() {
    let mut sim = Fixture::cluster(2);
    let unknown_node = sim.add();
    let third = sim.add();
    let mut entry = about(&sim, third);
    entry.address.ip = ip(third);
    let header = sim.header(unknown_node);

    for kind in [Heartbeat::Ping, Heartbeat::Pong, Heartbeat::Meet] {
        let body =
            PacketBody::Heartbeat { kind, gossip: vec![entry.clone()], extensions: Vec::new() };
        sim.inject(0, &header, &body);
        assert!(sim.node(0).nodes().find(&entry.node).is_none(), "{kind:?}");
    }

    // Gossip of a member adds a node, but only with an address.
    let link = sim.inbound(0, 1);
    let header = sim.header(1);
    let nowhere = Gossip { flags: entry.flags | NodeFlags::NOADDR, ..entry.clone() };
    sim.inject_on(0, link, &header, &ping(vec![nowhere], Vec::new()));
    assert!(sim.node(0).nodes().find(&entry.node).is_none());

    let odd = NodeFlags::MYSELF | NodeFlags::HANDSHAKE | NodeFlags::MEET | NodeFlags::REPLICA;
    let entry = Gossip { flags: entry.flags | odd | NodeFlags::PRIMARY, ..entry };
    sim.inject_on(0, link, &header, &ping(vec![entry.clone()], Vec::new()));
    let added = sim.node(0).nodes().find(&entry.node).expect("added");
    assert_eq!(sim.node(0).nodes()[added].flags, NodeFlags::PRIMARY);
    assert!(sim.node(0).nodes()[added].link.is_none());
}

#[test]
fn a_new_link_of_a_node_replaces_the_old_one() {
    let mut sim = Fixture::cluster(2);
    let old = sim.inbound(0, 1);
    let header = sim.header(1);
    let new = sim.inject(0, &header, &ping(Vec::new(), Vec::new()));
    assert_eq!(sim.view(0, 1).inbound, Some(new));
    assert!(sim.node(0).peers().links().get(old).is_none());
}
