//! Tests of heartbeat extensions, and of forgotten nodes.

use base::rng::Rng;
use cluster::wire::{Extension, Gossip};
use cluster::{NodeId, ShardId};

use super::{Fixture, ping};

#[test]
fn names_and_shards_are_announced_and_removed() {
    let mut sim = Fixture::cluster(3);
    sim.call(1, "CONFIG SET cluster-announce-hostname one.example.com");
    sim.call(1, "CONFIG SET cluster-announce-human-nodename shard-one");
    sim.run(3000);
    for at in [0, 2] {
        let node = sim.view(at, 1);
        assert_eq!((&*node.hostname, &*node.human_name), ("one.example.com", "shard-one"));
        assert_eq!(node.shard, sim.node(1).me().shard);
    }

    sim.call(1, "CONFIG SET cluster-announce-hostname '' cluster-announce-human-nodename ''");
    sim.run(3000);
    assert_eq!((&*sim.view(0, 1).hostname, &*sim.view(0, 1).human_name), ("", ""));
}

#[test]
fn a_replica_is_in_its_primarys_shard() {
    let mut sim = Fixture::cluster(3);
    let replica = sim.add();
    sim.meet(1, replica);
    sim.until("all nodes know it", 6000, |sim| (0..4).all(|at| sim.node(at).nodes().len() == 4));
    sim.run(300);

    sim.call(replica, &format!("CLUSTER REPLICATE {}", sim.id(1)));
    sim.run(3000);
    for at in 0..3 {
        let node = sim.view(at, replica);
        assert!(node.is_replica());
        assert_eq!(node.replica_of, Some(sim.index(at, 1)));
        assert_eq!(node.shard, sim.node(1).me().shard);
    }

    // A node that is too old to announce a shard ID is assumed to be in its primary's shard.
    let other = ShardId::random(&mut Rng::seeded(99));
    sim.view_mut(0, replica).shard = other;
    let link = sim.inbound(0, replica);
    let mut header = sim.header(replica);
    header.extra = None;
    sim.inject_on(0, link, &header, &ping(Vec::new(), Vec::new()));
    assert_eq!(sim.view(0, replica).shard, sim.node(1).me().shard);
}

#[test]
fn a_forgotten_node_is_forgotten_by_all_nodes_and_not_added_again() {
    let mut sim = Fixture::cluster(4);
    let gone = sim.id(3);

    sim.call(0, &format!("CLUSTER FORGET {gone}"));
    sim.isolate(3);
    sim.run(3000);
    for at in 0..3 {
        assert!(sim.node(at).nodes().find(&gone).is_none(), "node {at}");
        assert!(sim.node(at).peers().is_forbidden(&gone, sim.now_ms(0)));
        assert_eq!(sim.node(at).slots().assigned(), 16384 * 3 / 4);
    }

    // Gossip about the node does not add it again before the time is over.
    let entry = |sim: &Fixture| {
        let node = sim.view(3, 1);
        let address = node.address.clone();
        let flags = node.flags;
        Gossip { node: gone, ping_sent_s: 0, pong_received_s: 0, address, flags }
    };
    let tell = |sim: &mut Fixture| {
        let link = sim.inbound(0, 1);
        let header = sim.header(1);
        let body = ping(vec![entry(sim)], Vec::new());
        sim.inject_on(0, link, &header, &body);
        sim.node(0).nodes().find(&gone).is_some()
    };

    assert!(!tell(&mut sim));
    sim.skip(0, 62_000);
    assert!(tell(&mut sim));
}

#[test]
fn a_node_never_forgets_itself_or_the_sender() {
    let mut sim = Fixture::cluster(2);
    let forgotten = |node| Extension::Forgotten { node, ttl_s: u64::MAX };
    let ids = [sim.id(0), sim.id(1), NodeId::random(&mut Rng::seeded(7))];
    let extensions = ids.map(forgotten).to_vec();
    let link = sim.inbound(0, 1);
    let header = sim.header(1);
    sim.inject_on(0, link, &header, &ping(Vec::new(), extensions));
    assert_eq!(sim.node(0).nodes().len(), 2);
    assert!(!ids.iter().any(|id| sim.node(0).peers().is_forbidden(id, sim.now_ms(0))));
}
