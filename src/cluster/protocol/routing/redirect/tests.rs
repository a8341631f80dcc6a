//! Tests of routing: a table with every result, and the hosts in redirects.

use base::rng::Rng;

use super::*;
use crate::protocol::{
    Cluster, ClusterNode, ClusterSettings, NodeAddress, NodeFlags, NodeId, ShardId,
};

const MINE: Slot = Slot(1);
const THEIRS: Slot = Slot(2);
const NOBODYS: Slot = Slot(3);
const LEAVING: Slot = Slot(4);
const COMING: Slot = Slot(5);

const NONE: KeyPresence =
    KeyPresence { existing: false, missing: true, several: false, in_flight: false };
const ALL: KeyPresence =
    KeyPresence { existing: true, missing: false, several: false, in_flight: false };
const ALL_OF_MANY: KeyPresence = KeyPresence { several: true, ..ALL };
const SOME: KeyPresence =
    KeyPresence { existing: true, missing: true, several: true, in_flight: false };
const NONE_OF_MANY: KeyPresence =
    KeyPresence { existing: false, missing: true, several: true, in_flight: false };
const SAME_TWICE: KeyPresence =
    KeyPresence { existing: false, missing: true, several: false, in_flight: false };

/// This node, another primary, and slots in every state.
fn cluster() -> (Cluster, NodeIndex) {
    let mut rng = Rng::seeded(1);
    let mut cluster = Cluster::new(ClusterSettings::default(), Rng::seeded(2), 0);
    let address =
        NodeAddress { ip: "10.0.0.2".into(), port: 7001, tls_port: 7101, bus_port: 17001 };
    let (id, shard) = (NodeId::random(&mut rng), ShardId::random(&mut rng));
    let other = ClusterNode::new(id, shard, NodeFlags::PRIMARY, address, 0);
    let other = cluster.peers.nodes.insert(other).unwrap();
    let me = cluster.myself();
    cluster.routing.state = ClusterState::Ok;
    cluster.set_owner([MINE.0, LEAVING.0], me);
    cluster.set_owner([THEIRS.0, COMING.0], other);
    cluster.open_slot(LEAVING, other);
    cluster.open_slot(COMING, other);
    (cluster, other)
}

fn route(cluster: &Cluster, slots: &[Slot], query: RouteRequest, presence: KeyPresence) -> Route {
    cluster.router().route(slots.iter().copied(), query, || presence)
}

const READ: RouteRequest = RouteRequest {
    write: false,
    asking: false,
    readonly: false,
    shard_channels: false,
    moves_keys: false,
};
const WRITE: RouteRequest = RouteRequest { write: true, ..READ };
const ASKING: RouteRequest = RouteRequest { asking: true, ..READ };
const READONLY: RouteRequest = RouteRequest { readonly: true, ..READ };
const CHANNELS: RouteRequest = RouteRequest { shard_channels: true, ..READ };
const MIGRATE: RouteRequest = RouteRequest { moves_keys: true, ..WRITE };

#[test]
fn slots_decide_which_node_serves_a_request() {
    let (cluster, other) = cluster();
    let moved = |slot| Route::Moved { slot, node: other };
    let ask = Route::Ask { slot: LEAVING, node: other };
    let cases: &[(&[Slot], RouteRequest, KeyPresence, Route)] = &[
        // Requests without keys are served by every node.
        (&[], WRITE, NONE, Route::Here),
        // Slots that are not open. Existing keys and ASKING do not matter.
        (&[MINE], WRITE, NONE, Route::Here),
        (&[MINE, MINE], READ, SOME, Route::Here),
        (&[THEIRS], READ, ALL, moved(THEIRS)),
        (&[THEIRS], ASKING, ALL, moved(THEIRS)),
        (&[THEIRS], READONLY, ALL, moved(THEIRS)),
        (&[THEIRS], MIGRATE, ALL, moved(THEIRS)),
        (&[THEIRS], CHANNELS, NONE, moved(THEIRS)),
        (&[NOBODYS], READ, NONE, Route::Unowned),
        (&[NOBODYS], ASKING, NONE, Route::Unowned),
        // Several slots. The slot of the first key is checked first.
        (&[MINE, THEIRS], READ, ALL, Route::CrossSlot),
        (&[MINE, MINE, NOBODYS], READ, ALL, Route::CrossSlot),
        (&[NOBODYS, MINE], READ, ALL, Route::Unowned),
        (&[LEAVING, COMING], MIGRATE, ALL, Route::CrossSlot),
        // A migrating slot.
        (&[LEAVING], WRITE, ALL, Route::Here),
        (&[LEAVING], WRITE, NONE, ask),
        (&[LEAVING], ASKING, NONE, ask),
        (&[LEAVING, LEAVING], READ, ALL_OF_MANY, Route::Here),
        (&[LEAVING, LEAVING], READ, SOME, Route::TryAgain),
        (&[LEAVING, LEAVING], READ, NONE_OF_MANY, ask),
        (&[LEAVING, LEAVING], MIGRATE, SOME, Route::Here),
        (&[LEAVING], CHANNELS, NONE, Route::Here),
        // An importing slot.
        (&[COMING], READ, ALL, moved(COMING)),
        (&[COMING], ASKING, ALL, Route::Here),
        (&[COMING], ASKING, NONE, Route::Here),
        (&[COMING, COMING], ASKING, ALL_OF_MANY, Route::Here),
        (&[COMING, COMING], ASKING, SOME, Route::TryAgain),
        (&[COMING, COMING], ASKING, NONE_OF_MANY, Route::TryAgain),
        (&[COMING, COMING], ASKING, SAME_TWICE, Route::Here),
        (&[COMING, COMING], READ, SOME, moved(COMING)),
        (&[COMING], MIGRATE, NONE, Route::Here),
        (&[COMING], CHANNELS, NONE, moved(COMING)),
        (&[COMING], RouteRequest { asking: true, ..CHANNELS }, NONE, Route::Here),
    ];
    for (slots, query, presence, expected) in cases {
        let found = route(&cluster, slots, *query, *presence);
        assert_eq!(found, *expected, "{slots:?} {query:?} {presence:?}");
    }
}

#[test]
fn keys_are_counted_only_if_their_slot_is_open() {
    let (cluster, _) = cluster();
    for (slots, query) in
        [([MINE, MINE], READ), ([THEIRS, THEIRS], ASKING), ([LEAVING, LEAVING], CHANNELS)]
    {
        cluster.router().route(slots.into_iter(), query, || panic!("{slots:?}"));
    }
}

#[test]
fn settings_decide_what_is_served_while_the_cluster_is_down() {
    let (mut cluster, other) = cluster();
    cluster.routing.state = ClusterState::Fail;
    let down = |cluster: &Cluster, slot, query| route(cluster, &[slot], query, NONE);
    for query in [READ, WRITE, ASKING, READONLY, CHANNELS, MIGRATE] {
        for slot in [MINE, THEIRS, LEAVING, COMING] {
            assert_eq!(down(&cluster, slot, query), Route::Down);
        }
        assert_eq!(down(&cluster, NOBODYS, query), Route::Unowned);
        assert_eq!(route(&cluster, &[], query, NONE), Route::Here);
        assert_eq!(route(&cluster, &[MINE, THEIRS], query, NONE), Route::CrossSlot);
    }
    cluster.settings.allow_reads_when_down = true;
    assert_eq!(down(&cluster, MINE, READ), Route::Here);
    assert_eq!(down(&cluster, THEIRS, READ), Route::Moved { slot: THEIRS, node: other });
    assert_eq!(down(&cluster, MINE, WRITE), Route::DownReadOnly);
    assert_eq!(down(&cluster, LEAVING, MIGRATE), Route::DownReadOnly);
    assert_eq!(down(&cluster, MINE, CHANNELS), Route::Down);
    cluster.settings.allow_pubsubshard_when_down = true;
    assert_eq!(down(&cluster, MINE, CHANNELS), Route::Here);
}

#[test]
fn a_replica_serves_reads_of_its_primarys_slots_after_readonly() {
    let (mut cluster, other) = cluster();
    cluster.with_role(|role, cx| role.become_replica(other, cx));
    let moved = Route::Moved { slot: THEIRS, node: other };
    let there = |query| route(&cluster, &[THEIRS], query, NONE);
    assert_eq!(there(READ), moved);
    assert_eq!(there(READONLY), Route::Here);
    assert_eq!(there(CHANNELS), Route::Here);
    assert_eq!(there(RouteRequest { readonly: true, ..WRITE }), moved);
}

#[test]
fn the_fast_check_agrees_with_the_full_decision() {
    let (mut cluster, other) = cluster();
    let me = cluster.myself();
    let yes =
        |cluster: &Cluster| (0..8).filter(|&s| cluster.routing.serves(Slot(s))).collect::<Vec<_>>();
    assert_eq!(yes(&cluster), [MINE.0]);
    cluster.set_owner([COMING.0], me);
    assert_eq!(yes(&cluster), [MINE.0, COMING.0]);
    cluster.open_slot(MINE, other);
    assert_eq!(yes(&cluster), [COMING.0]);
    cluster.remove_node(other);
    cluster.poll_slots(crate::protocol::tests::after(0));
    assert_eq!(yes(&cluster), [MINE.0, LEAVING.0, COMING.0]);
    cluster.routing.state = ClusterState::Fail;
    assert!(yes(&cluster).is_empty());
}

#[test]
fn redirects_contain_the_preferred_endpoint() {
    let (mut cluster, other) = cluster();
    let words = |cluster: &Cluster, tls| {
        let route = Route::Moved { slot: THEIRS, node: other };
        cluster.router().refusal(route, ClientTransport { tls, ipv6: false }).unwrap().to_string()
    };
    assert_eq!(words(&cluster, false), "MOVED 2 10.0.0.2:7001");
    assert_eq!(words(&cluster, true), "MOVED 2 10.0.0.2:7101");
    cluster.settings.preferred_endpoint = EndpointType::Hostname;
    assert_eq!(words(&cluster, false), "MOVED 2 ?:7001");
    cluster.peers.nodes[other].hostname = "two.example".into();
    assert_eq!(words(&cluster, false), "MOVED 2 two.example:7001");
    cluster.settings.preferred_endpoint = EndpointType::Unknown;
    assert_eq!(words(&cluster, false), "MOVED 2 :7001");
    let ask = cluster
        .router()
        .refusal(Route::Ask { slot: LEAVING, node: other }, ClientTransport::default());
    assert_eq!(ask.unwrap().to_string(), "ASK 4 :7001");
    assert_eq!(cluster.router().refusal(Route::Here, ClientTransport::default()), None);
}
