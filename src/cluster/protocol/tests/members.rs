//! Tests of the limits on what a node accepts and keeps: handshakes, links, failure reports,
//! forgotten nodes and corrupt packets.

use base::limits::{
    BUS_UNKNOWN_LINK_BYTES_MAX, BUS_UNKNOWN_LINKS_MAX, FORGOTTEN_NODES_MAX, FORGOTTEN_SECONDS_MAX,
    HANDSHAKES_MAX,
};
use base::rng::Rng;
use consensus::shard::{
    Acks, JointConfig, Membership, MembershipVersion, Quorum, QuorumProposal, SavedShard, Term,
};

use super::{IP, NODE_TIMEOUT_MS, START_MS, after, alone, bootstrapped, cron, index, receive};
use crate::protocol::wire::{Extension, Heartbeat, PacketBody, encode};
use crate::protocol::{HandshakeError, NodeId};

fn heartbeat<'a>(kind: Heartbeat) -> PacketBody<'a> {
    PacketBody::Heartbeat { kind, gossip: Vec::new(), extensions: Vec::new() }
}

#[test]
fn invalid_addresses_start_no_handshake() {
    let mut node = alone(0);
    let mut meet =
        |ip: &str, port, bus_port| node.peers.start_handshake(ip, port, bus_port, START_MS);
    for ip in ["", "localhost", "1.2.3", "1.2.3.4.5", "::g", "1.2.3.4 "] {
        assert_eq!(meet(ip, 1, 2), Err(HandshakeError::InvalidAddress), "{ip}");
    }
    assert_eq!(meet("1.2.3.4", 0, 2), Err(HandshakeError::InvalidAddress));
    assert_eq!(meet("1.2.3.4", 1, 0), Err(HandshakeError::InvalidAddress));
    assert_eq!(meet("1.2.3.4", 1, 2), Ok(()));
    assert_eq!(meet("1.2.3.4", 1, 2), Err(HandshakeError::AlreadyUnderWay));
    assert_eq!(meet("1.2.3.4", 1, 3), Ok(()));
    // The same address in another spelling.
    assert_eq!(meet("::0:1", 1, 2), Ok(()));
    assert_eq!(meet("0::1", 1, 2), Err(HandshakeError::AlreadyUnderWay));
}

#[test]
fn unknown_nodes_get_few_links_and_little_memory() {
    let ([mut node, other], now_ms) = (bootstrapped(2), START_MS);
    receive(&mut node, &other.header(), &heartbeat(Heartbeat::Ping), after(0));
    let before = node.peers.links().len();
    let first = node.peers.link_accepted("10.0.0.1", IP, now_ms);
    for _ in 0..BUS_UNKNOWN_LINKS_MAX * 2 {
        node.peers.link_accepted("10.0.0.1", IP, now_ms);
    }
    assert_eq!(node.peers.links().len(), before + BUS_UNKNOWN_LINKS_MAX);
    assert!(node.peers.links().get(first).is_none());
    assert!(node.peers.nodes[index(&node, &other)].inbound.is_some());
    let last = node.peers.link_accepted("10.0.0.1", IP, now_ms);
    let bytes = BUS_UNKNOWN_LINK_BYTES_MAX + 1;
    node.peers.note_link_queue(last, bytes, bytes);
    cron(&mut node, after(0));
    assert!(node.peers.links().get(last).is_none());
}

#[test]
fn forgotten_nodes_are_limited_in_number_and_time() {
    let (mut node, now_ms) = (alone(0), START_MS);
    let mut rng = Rng::seeded(3);
    let first = NodeId::random(&mut rng);
    node.peers.forbid(first, u64::MAX, now_ms, &node.settings);
    assert!(node.peers.is_forbidden(&first, now_ms + FORGOTTEN_SECONDS_MAX * 1000 - 1));
    assert!(!node.peers.is_forbidden(&first, now_ms + FORGOTTEN_SECONDS_MAX * 1000));
    for _ in 0..2 * FORGOTTEN_NODES_MAX {
        node.peers.forbid(NodeId::random(&mut rng), 60, now_ms, &node.settings);
    }
    assert_eq!(node.peers.forbidden_count(), FORGOTTEN_NODES_MAX);
    assert!(node.peers.is_forbidden(&first, now_ms));
    node.peers.forbid(NodeId::random(&mut rng), 60, now_ms + 61_000, &node.settings);
    assert_eq!(node.peers.forbidden_count(), 2);
}

#[test]
fn forgotten_nodes_are_announced_with_their_remaining_time() {
    let mut node = alone(0);
    let (gone, now_ms) = (NodeId::random(&mut Rng::seeded(8)), START_MS);
    node.peers.forbid(gone, 60, now_ms, &node.settings);
    let told = |later_ms| {
        let extensions = node.peers.extensions(now_ms + later_ms, false);
        extensions.into_iter().find_map(|extension| match extension {
            Extension::Forgotten { node, ttl_s } if node == gone => Some(ttl_s),
            _ => None,
        })
    };
    assert_eq!(told(0), Some(60));
    assert_eq!(told(58_500), Some(1));
    assert_eq!(told(59_500), None);
}

#[test]
fn handshakes_that_others_start_are_limited() {
    let (mut node, mut header, mut rng) = (alone(0), alone(1).header(), Rng::seeded(6));
    let link = node.peers.link_accepted(IP, IP, START_MS);
    for at in 0..HANDSHAKES_MAX + 50 {
        header.sender = NodeId::random(&mut rng);
        header.address.port = (at + 1) as u16;
        node.receive(link, &encode(&header, &heartbeat(Heartbeat::Meet)), after(0));
    }
    assert_eq!(node.peers.nodes.len(), HANDSHAKES_MAX + 1);
    cron(&mut node, after(3000));
    assert_eq!(node.peers.nodes.len(), 1);
}

#[test]
fn failure_reports_expire() {
    let [mut node, other] = bootstrapped(2);
    let (about, reporter) = (index(&node, &other), node.me().id);
    assert!(!node.peers.nodes[about].set_failure_report(reporter, Some(START_MS)));
    assert!(node.peers.nodes[about].set_failure_report(reporter, Some(START_MS + 10)));
    let end_ms = START_MS + 10 + 2 * NODE_TIMEOUT_MS;
    assert_eq!(node.peers.count_failure_reports(about, end_ms, &node.settings), 1);
    assert_eq!(node.peers.count_failure_reports(about, end_ms + 1, &node.settings), 0);
    assert!(!node.peers.nodes[about].set_failure_report(reporter, None));
}

#[test]
fn corrupt_packets_are_counted_and_change_nothing() {
    let [mut node, other] = bootstrapped(2);
    let whole = encode(&other.header(), &heartbeat(Heartbeat::Ping));
    let (link, before) = (node.peers.link_accepted(IP, IP, START_MS), node.peers.stats.received);
    let lengths = (4..whole.len()).step_by(97);
    for length in lengths.clone() {
        node.receive(link, &whole[..length], after(0));
    }
    assert_eq!(node.peers.stats.malformed, lengths.len() as u64);
    assert_eq!(node.peers.stats.received, before);
    // Any byte except the signature may have any value. Nothing may panic.
    let mut rng = Rng::seeded(4);
    for _ in 0..2000 {
        let mut packet = whole.to_vec();
        for _ in 0..4 {
            let at = 4 + rng.below(packet.len() as u64 - 4) as usize;
            packet[at] = rng.next_u64() as u8;
        }
        let link = node.peers.link_accepted(IP, IP, START_MS);
        node.receive(link, &packet, after(0));
        node.before_sleep(after(0));
        node.take_actions();
    }
    for tick in 1..=30 {
        cron(&mut node, after(tick * 100));
    }
    assert!(node.peers.nodes.find(&other.me().id).is_some());
}

/// The configuration of a shard with the members `ids`, and a proposal of the members `proposed`.
fn joint_config(ids: &[NodeId], proposed: &[NodeId]) -> JointConfig<NodeId> {
    let quorum = |ids: &[NodeId]| Quorum::new(ids.iter().copied().collect(), Acks::MAJORITY);
    let term = |epoch| Term { epoch, primary: ids[0] };
    let version = Some(MembershipVersion { term: term(1), number: 0 });
    let members = Membership { version, current: quorum(ids), former: Vec::new(), is_voted: true };
    let proposal =
        (!proposed.is_empty()).then(|| QuorumProposal { term: term(2), quorum: quorum(proposed) });
    JointConfig { members, proposals: Vec::from_iter(proposal) }
}

#[test]
fn a_member_can_be_forgotten_that_this_node_has_never_met() {
    let [mut primary, mut replica] = bootstrapped(1);
    let gone = NodeId::random(&mut Rng::seeded(99));
    let config = joint_config(&[primary.me().id, replica.me().id, gone], &[]);
    for node in [&mut primary, &mut replica] {
        node.with_role(|role, cx| {
            role.restart_protocol(
                SavedShard { config: config.clone(), ..SavedShard::default() },
                cx,
            )
        });
    }
    assert_eq!(primary.forget(gone.as_bytes(), START_MS), Ok(()));
    let extensions = primary.peers.extensions(START_MS, false);
    let ping = PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip: Vec::new(), extensions };
    receive(&mut replica, &primary.header(), &ping, after(0));
    assert!(
        [primary, replica].iter().all(|node| node.role.shard().saved().departed.contains(&gone))
    );
}

/// The primary has proposed the node, and only the voters have kept that proposal. The replica
/// cannot tell whether the node has returned since.
#[test]
fn a_forgotten_node_stays_departed_only_in_a_candidates_own_proposal() {
    let [primary, replica, new] = bootstrapped(1);
    let ids = [&primary, &replica, &new].map(|node| node.me().id);
    for (mut node, has_departed) in [(primary, true), (replica, false)] {
        node.with_role(|role, cx| {
            role.restart_protocol(
                SavedShard { config: joint_config(&ids[..2], &[]), ..SavedShard::default() },
                cx,
            )
        });
        assert_eq!(node.forget(ids[2].as_bytes(), START_MS), Ok(()));
        let shard = node.me().shard;
        node.with_role(|role, cx| role.on_refusal(shard, &joint_config(&ids[..2], &ids), cx));
        assert_eq!(node.role.shard().saved().departed.contains(&ids[2]), has_departed);
    }
}
