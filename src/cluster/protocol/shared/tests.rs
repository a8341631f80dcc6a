//! The tests with several nodes are in `simulator/simulation/scenarios/autopilot/shared.rs`.

use super::item::ITEM_BYTES_MAX;
use super::*;
use crate::protocol::tests::{after, bootstrapped, receive};
use crate::protocol::wire::{Extension, Heartbeat, PacketBody};

fn user(name: &str, epoch: u64, number: u64, value: ItemValue) -> Item {
    Item {
        name: ItemKind::User.name(name.as_bytes()),
        version: ItemVersion { epoch, number },
        value,
        generation: None,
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

/// Writes and applies an item with the lowest possible version. Returns whether it fits.
fn write(shared: &mut SharedItems, name: &str, value: ItemValue) -> bool {
    let name = ItemText(name.into());
    let written =
        shared.write([(name.clone(), value)].into(), ItemVersion::default(), |_| false, 0);
    shared.note_applied(&name, Ok(()));
    shared.set_local_names(Some(BTreeSet::new()));
    written.is_ok()
}

fn fetch(asker: &mut SharedItems, from: &SharedItems) {
    let known = asker.shown().map(|(_, fingerprint)| *fingerprint).collect();
    asker.merge_batch(from.items_beyond(&known, Some(asker.shown_horizon())), 0);
}

/// Lets two nodes exchange their items, and returns the names of those that are not deleted.
fn converge(first: &mut SharedItems, second: &mut SharedItems) -> Vec<String> {
    for _ in 0..2 {
        fetch(first, second);
        fetch(second, first);
    }
    assert_eq!(first.digest, second.digest);
    let live = first.items.in_force().filter(|item| !item.is_tombstone());
    live.map(|item| item.name.to_string()).collect()
}

#[test]
fn a_full_group_takes_a_deletion_and_leaves_room_for_the_others() {
    let shared = &mut SharedItems::default();
    assert!(!shared.merge([user("a", 0, 1, set(ITEM_BYTES_MAX))], 0) && shared.items.is_empty());

    for (kind, quota_mb) in [("library", 8), ("search", 4), ("user", 8), ("directive", 1)] {
        let large = set(ITEM_BYTES_MAX - 140);
        let fits = |number: &usize| write(shared, &format!("{kind}/{number}"), large.clone());
        assert_eq!((0..99).take_while(fits).count(), quota_mb);
    }
    assert!(!write(shared, "user/new", set(1)));
    assert!(write(shared, "user/0", ItemValue::Deleted) && write(shared, "user/new", set(1)));
}

#[test]
fn a_horizon_deletes_exactly_the_items_whose_tombstones_are_gone() {
    let [current, stale] = &mut <[SharedItems; 2]>::default();
    for name in ["user/gone", "user/kept", "search/gone", "library/gone"] {
        write(current, name, set(1));
    }
    converge(current, stale);

    write(stale, "user/kept", set(2));
    for name in ["user/gone", "search/gone", "library/gone"] {
        write(current, name, ItemValue::Deleted);
    }
    current.collect();
    assert_eq!(current.items.iter().count(), 2);

    write(current, "user/later", set(1));
    assert_eq!(converge(current, stale), ["user/kept", "user/later"]);
}

#[test]
fn an_item_written_during_a_collection_survives_it() {
    let [collector, writer] = &mut <[SharedItems; 2]>::default();
    write(collector, "user/gone", ItemValue::Deleted);
    converge(collector, writer);

    write(writer, "search/new", set(1));
    collector.collect();
    assert_eq!(converge(collector, writer), ["search/new"]);
}

#[test]
fn the_horizon_of_another_cluster_deletes_nothing() {
    let [member, newcomer] = &mut <[SharedItems; 2]>::default();
    write(member, "user/app", set(1));
    write(newcomer, "user/other", ItemValue::Deleted);
    newcomer.collect();
    assert_eq!(converge(member, newcomer), ["user/app"]);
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
