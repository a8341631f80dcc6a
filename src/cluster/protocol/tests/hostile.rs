//! Packets with values that no correct node sends.

use base::format;
use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;

use super::{after, bootstrapped, index, receive};
use crate::protocol::samples::{GREATEST, MESSAGES, expanded, restart};
use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{Heartbeat, PacketBody, PacketHeader};
use crate::protocol::{Cluster, Epoch, NodeFlags, SlotSet};

fn ping<'a>() -> PacketBody<'a> {
    PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip: Vec::new(), extensions: Vec::new() }
}

/// Gives a node a message in which `@` is the sender, `%` is the node's own shard, and `#` is 1.
fn tell(node: &mut Cluster, header: &PacketHeader, text: &str, time_ms: u64) {
    let text = text.replace('@', header.sender.as_str()).replace('%', node.me().shard.as_str());
    receive(node, header, &PacketBody::Shard(text.replace('#', "1").as_bytes()), after(time_ms));
}

/// Whether a node refuses a message as malformed.
fn is_refused(text: &str) -> bool {
    let [mut node, other] = bootstrapped(2);
    tell(&mut node, &other.header(), text, 0);
    node.peers.stats.malformed > 0
}

#[test]
fn a_message_is_read_as_it_was_written() {
    for json in MESSAGES {
        let text = expanded(json).replace(['@', '%'], &"a".repeat(40)).replace('#', "1");
        let message: BusMessage = format::decode(text.as_bytes()).expect(json);
        assert_eq!(format::decode(&format::encode(&message)), Ok(message));
    }
}

#[test]
fn a_message_of_a_newer_release_counts_if_it_only_has_more_fields() {
    assert!(!is_refused(&expanded(r#"{"stranger":{"later":[1],"term":TERM}}"#)));
    assert!(is_refused(&expanded(r#"{"later":{"term":TERM}}"#)));
    assert!(is_refused(&expanded(r#"{"stranger":{"term":TERM}}"#).replacen('1', "2", 1)));
}

#[test]
fn impossible_values_are_refused() {
    let (status, questions) = (expanded(MESSAGES[0]), expanded(MESSAGES[7]));
    let crowd: Vec<String> = (0..1001).map(|number| format!("\"{number:040}\"")).collect();
    assert!(is_refused(&status.replace(r#""@","@""#, &crowd.join(","))));
    assert!(is_refused(&status.replace("1500", "1000000000000")), "a lease of years");
    assert!(is_refused(&questions.replace('%', "short")));
    for slots in ["[5,16384]", "[9,5]", "[5,9],[9,10]", "[4,9]"] {
        assert!(is_refused(&questions.replace("[5,9]", slots)), "{slots}");
    }
}

#[test]
fn no_counter_passes_its_bound() {
    for (number, malformed) in [(GREATEST, 0), (GREATEST + 1, 1), (u64::MAX, 1)] {
        for text in MESSAGES.iter().map(|json| expanded(json)) {
            for (at, _) in text.match_indices('#') {
                let text = format!("{}{number}{}", &text[..at], &text[at + 1..]);
                assert_eq!(is_refused(&text), malformed == 1, "{text}");
            }
        }
        for field in 0..4 {
            let [mut node, other] = bootstrapped(2);
            let mut header = other.header();
            let PacketHeader { current_epoch, config_epoch, offset, extra, .. } = &mut header;
            let term = &mut extra.as_mut().unwrap().term_epoch;
            *[&mut current_epoch.0, &mut config_epoch.0, term, offset][field] = number;
            receive(&mut node, &header, &ping(), after(0));
            assert_eq!(node.peers.stats.malformed, malformed, "field {field} with {number}");
            // The next election has a greater epoch than any that the node has accepted.
            assert_eq!(node.leaders.current_epoch() == Epoch(number), malformed == 0 && field < 3);
        }
    }
}

#[test]
fn counters_go_on_from_their_bound() {
    let [mut node, mut other, hostile] = bootstrapped(3);
    let header = PacketHeader { current_epoch: Epoch(GREATEST), ..hostile.header() };
    for victim in [&mut node, &mut other] {
        receive(victim, &header, &ping(), after(0));
    }
    node.leaders.take_new_epoch(&mut node.peers.nodes, &mut node.out);
    receive(&mut other, &node.header(), &ping(), after(1));
    assert_eq!(other.leaders.current_epoch(), Epoch(GREATEST + 1));
}

#[test]
fn nobody_gets_a_part_of_a_group() {
    let [mut node, other] = bootstrapped(1);
    node.settings.group = Some("group".into());
    let mut node = restart(&node).unwrap();
    let (slots, epoch) = (SlotSet::from_iter([Slot(0)]), Epoch(9));
    let (flags, replica_of) = (NodeFlags::PRIMARY, None);
    let claim = PacketHeader {
        slots: slots.clone(),
        config_epoch: epoch,
        flags,
        replica_of,
        ..other.header()
    };
    receive(&mut node, &claim, &ping(), after(0));
    let update = PacketBody::Update { node: other.me().id, config_epoch: epoch, slots };
    receive(&mut node, &other.header(), &update, after(0));
    tell(&mut node, &other.header(), &expanded(MESSAGES[6]).replace("16383", "9"), 0);
    assert_eq!((node.peers.stats.malformed, node.slots().count_of(node.myself())), (3, SLOTS));
}

#[test]
fn a_group_refuses_only_a_file_that_a_cluster_has_written() {
    let [mut node, other] = bootstrapped(2);
    let from_cluster = node.to_nodes_conf();
    node.settings.group = Some("group".into());
    assert_eq!(index(&restart(&node).unwrap(), &other), index(&node, &other));
    let loaded =
        Cluster::from_nodes_conf(from_cluster.as_bytes(), node.settings, Rng::seeded(1), 0);
    assert!(loaded.unwrap().is_group_from_cluster_file());
}
