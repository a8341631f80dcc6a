//! Tests of the slots that a foreign node finds in the heartbeats of a primary.

use base::limits::SLOTS;

use super::{IP, NODE_TIMEOUT_MS, START_MS, after, bootstrapped};
use crate::protocol::samples::restart;
use crate::protocol::wire::{Heartbeat, MessageFlags, PacketBody, PacketHeader, decode, encode};
use crate::protocol::{Cluster, ClusterAction, LinkId, Todo};

/// `node` owns half of the slots. A node of Redis owns the rest, and sends `ping` on `link`.
struct Pair {
    node: Cluster,
    link: LinkId,
    ping: Vec<u8>,
}

impl Pair {
    fn new() -> Pair {
        let [mut node, other] = bootstrapped(2);
        let header =
            PacketHeader { extra: None, message_flags: MessageFlags::empty(), ..other.header() };
        let body =
            PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip: vec![], extensions: vec![] };
        let link = node.peers.link_accepted(IP, IP, START_MS);
        let mut pair = Pair { node, link, ping: encode(&header, &body).to_vec() };
        pair.ping();
        pair.commit();
        assert_eq!(pair.ping(), [(1, SLOTS / 2)]);
        pair
    }

    fn with_new_epoch() -> Pair {
        let mut pair = Pair::new();
        assert!(pair.node.bump_epoch());
        pair.node.out.mark(Todo::SLOTS);
        pair
    }

    /// Takes the sent packets. Returns the config epoch and the number of slots of each packet.
    fn claims(&mut self) -> Vec<(u64, usize)> {
        let claim = |action| {
            let ClusterAction::Send { packet, .. } = action else { return None };
            let header = decode(&packet).unwrap().header;
            Some((header.config_epoch.0, header.slots.len()))
        };
        self.node.take_actions().into_iter().filter_map(claim).collect()
    }

    fn ping(&mut self) -> Vec<(u64, usize)> {
        self.node.wake(START_MS);
        self.node.receive(self.link, &self.ping, after(0));
        self.node.before_sleep(after(0));
        self.claims()
    }

    fn commit(&mut self) -> Vec<(u64, usize)> {
        for _ in 0..3 {
            self.node.commit_entries();
            self.node.before_sleep(after(0));
        }
        self.claims()
    }
}

#[test]
fn one_pong_waits_until_the_new_epoch_has_all_slots() {
    let mut pair = Pair::with_new_epoch();
    for _ in 0..3 {
        assert_eq!(pair.ping(), []);
    }
    assert_eq!(pair.commit(), [(3, SLOTS / 2)]);
}

#[test]
fn a_primary_that_cannot_commit_still_answers() {
    let mut pair = Pair::with_new_epoch();
    assert_eq!(pair.ping(), []);
    pair.node.wake(START_MS + NODE_TIMEOUT_MS / 4);
    assert_eq!(pair.claims(), [(3, 0)]);
    pair.node.receive_while_busy(pair.link, &pair.ping, after(NODE_TIMEOUT_MS));
    assert_eq!(pair.claims(), [(3, 0)]);
}

#[test]
fn a_primary_claims_its_slots_while_it_loads() {
    let mut pair = Pair::new();
    pair.node = restart(&pair.node).unwrap();
    pair.link = pair.node.peers.link_accepted(IP, IP, START_MS);
    assert_eq!(pair.ping(), [(1, SLOTS / 2)]);
}
