//! The tests with several nodes are in `simulator/simulation/scenarios/autopilot/shared.rs`.

use super::item::{ITEM_BYTES_MAX, TABLE_BYTES_MAX};
use super::*;
use crate::protocol::tests::{after, bootstrapped, receive};
use crate::protocol::wire::{Extension, Heartbeat, PacketBody};

fn user(name: &str, epoch: u64, number: u64, value: ItemValue) -> Item {
    Item {
        name: ItemKind::User.name(name.as_bytes()),
        version: ItemVersion { epoch, number },
        value,
    }
}

fn set(bytes: usize) -> ItemValue {
    ItemValue::Set(ItemText(vec![b'a'; bytes]))
}

#[test]
fn the_order_of_arrival_does_not_matter() {
    let winner = user("a", 2, 5, ItemValue::Deleted);
    for loser in [user("a", 1, 9, set(1)), user("a", 2, 4, set(1)), user("a", 2, 5, set(1))] {
        for order in [[&winner, &loser], [&loser, &winner]] {
            let mut shared = SharedItems::default();
            shared.merge(order.map(Item::clone), 0);
            assert_eq!(shared.items.get(b"user/a"), Some(&winner));
        }
    }
}

#[test]
fn sizes_are_limited_but_a_full_table_takes_a_deletion() {
    let mut shared = SharedItems::default();
    assert!(!shared.merge([user("a", 0, 1, set(ITEM_BYTES_MAX))], 0) && shared.items.is_empty());
    let mut write = |name: usize, value| {
        shared
            .write([(ItemText(vec![name as u8]), value)].into(), ItemVersion::default(), 0)
            .is_ok()
    };
    let count = (0..99).take_while(|&name| write(name, set(ITEM_BYTES_MAX - 129))).count();
    assert_eq!(count, TABLE_BYTES_MAX / ITEM_BYTES_MAX);
    assert!(!write(99, set(1)) && write(0, ItemValue::Deleted) && write(99, set(1)));
}

#[test]
fn an_exposed_node_neither_takes_nor_shows_users() {
    let mut shared = SharedItems::default();
    shared.merge([user("known", 0, 1, set(1))], 0);
    shared.set_exposed(true);
    assert!(!shared.merge([user("new", 0, 1, set(1))], 0) && !shared.items.overrides(b"user/new"));
    assert_eq!((shared.shown().count(), shared.digest), (0, 0));
}

#[test]
fn a_heartbeat_shows_an_earlier_release_and_missing_items() {
    let [mut node, other] = bootstrapped(2);
    let mut hear = |digest: Option<u64>| {
        let mut extensions = vec![Extension::MapDigest(0)];
        extensions.extend(digest.map(Extension::SharedDigest));
        let body = PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip: Vec::new(), extensions };
        receive(&mut node, &other.header(), &body, after(0));
        node.cron(after(0));
        (node.shared.outdated_node(node.nodes()), node.shared.is_behind(node.nodes()))
    };
    assert_eq!(hear(Some(7)), (None, true));
    assert_eq!(hear(None), (Some(other.me().id), false));
    // A node that has caught up stays ready during later changes.
    assert_eq!(hear(Some(8)), (None, false));
}
