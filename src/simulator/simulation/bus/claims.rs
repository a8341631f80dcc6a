//! Tests of slot claims, config epochs, and updates to nodes with old information.

use std::collections::BTreeSet;

use base::io::simulated::net::{self, Defect};
use base::slots::Slot;
use cluster::wire::{MessageKind, PacketBody, PacketHeader, decode, encode};
use cluster::{ClusterAction, Epoch, NodeFlags, SlotChange, SlotSet};

use super::{Fixture, NODE_TIMEOUT_MS, bus, ping, sent, slots};

/// Sends a node's ping with a changed header, as if the node ran Redis.
fn claim(sim: &mut Fixture, at: usize, from: usize, change: impl FnOnce(&mut PacketHeader)) {
    let link = sim.inbound(at, from);
    let mut header = PacketHeader { extra: None, ..sim.header(from) };
    change(&mut header);
    sim.inject_on(at, link, &header, &ping(Vec::new(), Vec::new()));
}

/// Sends node 0 a ping in which the replica `from` is the new primary of `slots`.
fn take_over(sim: &mut Fixture, from: usize, slots: &SlotSet) {
    claim(sim, 0, from, |header| {
        header.replica_of = None;
        header.flags = NodeFlags::PRIMARY;
        header.config_epoch = Epoch(60);
        header.current_epoch = Epoch(60);
        header.slots = slots.clone();
    });
}

/// Completes the migration of a slot to node 0, as CLUSTER SETSLOT on that node would.
fn import(sim: &mut Fixture, slot: Slot, from: usize) {
    let id = sim.id(0);
    let from = sim.id(from);
    sim.with(0, |node, env| {
        node.slot_admin().set_slot(slot, SlotChange::Importing(from.as_bytes()), 0, env).unwrap();
        node.slot_admin().set_slot(slot, SlotChange::Node(id.as_bytes()), 0, env).unwrap();
    });
}

#[test]
fn nodes_end_with_different_epochs() {
    let mut sim = Fixture::new(8);
    for at in 1..8 {
        sim.meet(0, at);
    }

    sim.until("all nodes agree on different epochs", 20_000, |sim| {
        let epochs: BTreeSet<_> = (0..8).map(|at| sim.node(at).me().config_epoch).collect();
        let agrees =
            |at| sim.node(at).leaders().current_epoch() == sim.node(0).leaders().current_epoch();
        epochs.len() == 8 && (0..8).all(agrees)
    });

    let greatest = (0..8).max_by_key(|&at| sim.id(at)).unwrap();
    assert_eq!(sim.node(greatest).me().config_epoch, Epoch(0), "the greatest id keeps its epoch");
}

#[test]
fn the_node_with_the_greater_epoch_owns_a_slot() {
    let mut sim = Fixture::cluster(3);
    let slot = Slot(0);
    let mine = sim.node(0).me().config_epoch;
    let me = sim.node(0).myself();
    let claimed = |header: &mut PacketHeader| {
        header.slots.insert(slot);
    };
    let before = sim.header(1);

    claim(&mut sim, 0, 1, |header| {
        claimed(header);
        header.config_epoch = mine;
        header.current_epoch = mine;
    });
    assert_eq!(sim.node(0).slots().owner(slot), Some(me), "an equal epoch is not enough");

    let config_epoch = Epoch(50);
    let current_epoch = Epoch(51);
    let mut header = PacketHeader { config_epoch, current_epoch, extra: None, ..sim.header(1) };
    claimed(&mut header);
    let packet = encode(&header, &ping(Vec::new(), Vec::new()));
    let actions = sim.actions_for(0, sim.inbound(0, 1), &packet);

    assert_eq!(sim.node(0).slots().owner(slot), Some(sim.index(0, 1)));
    assert_eq!(sim.node(0).leaders().current_epoch(), Epoch(51));
    assert_eq!(sim.view(0, 1).config_epoch, Epoch(50));
    assert!(actions.contains(&ClusterAction::DropSlotChannels(slot)));
    assert!(!before.slots.contains(slot));
}

#[test]
fn a_lost_slot_loses_its_keys_and_its_migration() {
    let mut sim = Fixture::cluster(3);
    for slot in 2..5 {
        sim.write_key(0, Slot(slot));
    }

    let to = sim.index(0, 1);
    sim.with(0, |node, _| node.open_slot(Slot(3), to));
    sim.with(0, |node, _| node.open_slot(Slot(4), to));

    claim(&mut sim, 0, 1, |header| {
        header.slots.insert(Slot(2));
        header.slots.insert(Slot(3));
        header.config_epoch = Epoch(50);
    });

    assert_eq!([2, 3, 4].map(|slot| sim.has_keys(0, Slot(slot))), [false, true, true]);
    assert_eq!(sim.node(0).slots().migrating_to(Slot(3)), None);
    let importing = sim.node(0).slots().importing_from(Slot(3));
    assert_eq!(importing, Some(to), "keys that were still to be moved are kept");
    assert_eq!(sim.node(0).slots().migrating_to(Slot(4)), Some(to));
}

#[test]
fn a_node_that_loses_its_last_slot_stays_a_primary() {
    let mut sim = Fixture::cluster(2);

    sim.write_key(0, Slot(0));
    claim(&mut sim, 0, 1, |header| {
        header.slots = slots(0..16384);
        header.config_epoch = Epoch(50);
    });

    assert_eq!(sim.node(0).slots().count_of(sim.node(0).myself()), 0);
    assert!(sim.node(0).me().is_primary());
    assert!(!sim.has_keys(0, Slot(0)));
}

#[test]
fn any_node_can_claim_a_slot_that_its_owner_gave_up() {
    let mut sim = Fixture::cluster(3);
    let owner = sim.index(0, 1);
    let slot = sim.node(0).slots().owned_by(owner).unwrap().iter().next().unwrap();
    let gave_up = |header: &mut PacketHeader| {
        header.slots.remove(slot);
    };

    claim(&mut sim, 0, 1, gave_up);
    assert_eq!(sim.node(0).slots().owner(slot), Some(owner));
    assert!(sim.node(0).slot_states().unclaimed_slots().contains(slot));

    // Node 0 does not send others the old owner: node 2 claims all slots of node 1 with an old
    // epoch, and gets no update about the slot.
    net::start_tap();
    let all = sim.node(0).slots().owned_by(owner).unwrap().clone();
    claim(&mut sim, 0, 2, |header| {
        header.slots = all;
        header.config_epoch = Epoch(0);
    });

    let updates = sent(0, 2, MessageKind::Update);
    let PacketBody::Update { slots, .. } = decode(&updates[0]).unwrap().body else { panic!() };
    assert!(!slots.contains(slot) && slots.contains(Slot(slot.0 + 1)));
    // An old epoch is enough to get an unclaimed slot.
    assert_eq!(sim.node(0).slots().owner(slot), Some(sim.index(0, 2)));
    assert!(!sim.node(0).slot_states().unclaimed_slots().contains(slot));

    // The old owner also gets the slot back by claiming it again.
    claim(&mut sim, 0, 2, gave_up);
    assert!(sim.node(0).slot_states().unclaimed_slots().contains(slot));
    claim(&mut sim, 0, 2, |header| {
        header.slots.insert(slot);
    });
    assert!(!sim.node(0).slot_states().unclaimed_slots().contains(slot));
}

#[test]
fn a_third_node_passes_a_new_owner_on() {
    let mut sim = Fixture::cluster(3);

    // Node 1 takes a slot of node 0. Only node 2 learns of this.
    net::impair(bus(1, 0), Defect::Cut);
    net::start_tap();
    sim.with(1, |node, env| {
        let id = node.me().id;
        node.slot_admin().set_slot(Slot(0), SlotChange::Node(id.as_bytes()), 0, env).unwrap();
    });

    sim.until("node 0 gives up the slot", 3000, |sim| {
        sim.node(0).slots().owner(Slot(0)) == Some(sim.index(0, 1))
    });
    assert!(!sent(2, 0, MessageKind::Shard).is_empty());
    sim.until("node 1 releases the copy through node 2", 5000, |sim| {
        sim.node(0).slot_states().kept_slots().is_empty()
    });

    sim.run(10);
    net::start_tap();
    sim.run(3000);
    assert!(sent(2, 0, MessageKind::Shard).is_empty(), "equal maps are not sent");
}

#[test]
fn an_update_needs_a_greater_epoch() {
    let mut sim = Fixture::cluster(3);
    claim(&mut sim, 0, 2, |_| {});
    let epoch = sim.view(0, 2).config_epoch;
    let link = sim.inbound(0, 1);
    let header = sim.header(1);
    let update =
        |node, config_epoch| PacketBody::Update { node, config_epoch, slots: slots(0..10) };

    sim.inject_on(0, link, &header, &update(sim.id(2), epoch));
    assert_eq!(sim.node(0).slots().owner(Slot(0)), Some(sim.node(0).myself()));

    let greater = Epoch(epoch.0 + 10);
    sim.inject_on(0, link, &header, &update(sim.id(0), greater));
    assert_eq!(sim.node(0).slots().owner(Slot(0)), Some(sim.node(0).myself()));

    let further = Epoch(epoch.0 + 20);
    sim.inject_on(0, link, &header, &update(sim.id(2), further));
    assert_eq!(sim.node(0).slots().owner(Slot(0)), Some(sim.index(0, 2)));
    assert_eq!(sim.view(0, 2).config_epoch, further);
}

#[test]
fn a_failover_moves_the_slots_and_makes_the_old_primary_a_replica() {
    let mut sim = Fixture::with_replicas(3, &[1]);
    let replica = 3;
    assert!(sim.view(0, 1).is(NodeFlags::MIGRATE_TO));
    let owned = sim.node(0).slots().owned_by(sim.index(0, 1)).unwrap().clone();

    take_over(&mut sim, replica, &owned);
    let new = sim.index(0, replica);
    assert_eq!(sim.node(0).slots().owned_by(new), Some(&owned));
    assert!(sim.view(0, replica).is_primary() && sim.view(0, replica).replica_of.is_none());
    assert!(sim.view(0, replica).is(NodeFlags::MIGRATE_TO));
    assert!(!sim.view(0, 1).is(NodeFlags::MIGRATE_TO));

    // The old primary comes back, gets an update, and becomes a replica.
    let new_id = sim.id(replica);
    net::start_tap();
    claim(&mut sim, 0, 1, |_| {});
    assert_eq!(sent(0, 1, MessageKind::Update).len(), 1);

    claim(&mut sim, 0, 1, |header| {
        header.replica_of = Some(new_id);
        header.flags = NodeFlags::REPLICA;
        header.config_epoch = Epoch(60);
        header.slots = owned.clone();
    });

    assert!(sim.view(0, 1).is_replica());
    assert_eq!(sim.view(0, 1).replica_of, Some(new));
    assert_eq!(sim.node(0).slots().owned_by(new), Some(&owned));
    assert_eq!(sim.view(0, 1).shard, sim.view(0, replica).shard);
}

#[test]
fn a_primary_that_becomes_a_replica_owns_no_slots() {
    let mut sim = Fixture::cluster(3);
    let primary = sim.id(2);

    claim(&mut sim, 0, 1, |header| {
        header.replica_of = Some(primary);
        header.flags = NodeFlags::REPLICA;
        header.slots.clear();
    });
    assert_eq!(sim.node(0).slots().count_of(sim.index(0, 1)), 0);
    assert_eq!(sim.node(0).nodes().replicas_of(sim.index(0, 2)).count(), 1);

    // A node that names itself as its primary has no primary.
    let itself = sim.id(1);
    claim(&mut sim, 0, 1, |header| {
        header.replica_of = Some(itself);
        header.flags = NodeFlags::REPLICA;
    });
    assert_eq!(sim.view(0, 1).replica_of, Some(sim.index(0, 2)));
}

#[test]
fn the_nofailover_flag_is_set_and_removed() {
    let mut sim = Fixture::cluster(2);
    claim(&mut sim, 0, 1, |header| header.flags |= NodeFlags::NOFAILOVER);
    assert!(sim.view(0, 1).is(NodeFlags::NOFAILOVER));

    claim(&mut sim, 0, 1, |_| {});
    assert!(!sim.view(0, 1).is(NodeFlags::NOFAILOVER));
}

#[test]
fn a_replica_takes_over_after_the_greatest_epoch_that_a_peer_may_name() {
    let mut sim = Fixture::with_replicas(3, &[1]);
    let now_ms = sim.now_ms(0);
    let greatest = Epoch(i64::MAX as u64 + sim.node(0).nodes().unix_ms(now_ms));

    for epoch in [greatest, greatest.next(), Epoch(u64::MAX)] {
        claim(&mut sim, 0, 1, |header| {
            header.current_epoch = epoch;
            header.config_epoch = epoch;
        });
        assert_eq!(sim.node(0).leaders().current_epoch(), greatest);
    }

    base::io::simulated::suspend(1, base::io::simulated::Suspended::All);
    sim.until("the replica takes over", 20_000, |sim| sim.view(0, 3).config_epoch > greatest);
}

#[test]
fn an_epoch_is_accepted_only_together_with_its_slots() {
    let mut sim = Fixture::cluster(3);
    let before = sim.view(0, 1).config_epoch;
    let link = sim.inbound(0, 1);
    let mut header = sim.header(1);
    header.config_epoch = Epoch(50);
    header.extra = None;
    header.slots.clear();
    let about = sim.id(2);

    sim.inject_on(0, link, &header, &PacketBody::Fail(about));
    assert_eq!(sim.view(0, 1).config_epoch, before, "the slots of this packet are not processed");

    claim(&mut sim, 0, 1, |claimed| *claimed = header);
    assert_eq!(sim.view(0, 1).config_epoch, Epoch(50));
    let owned = sim.node(0).slots().owned_by(sim.index(0, 1)).cloned().unwrap_or_default();
    assert!(owned.iter().all(|slot| sim.node(0).slot_states().unclaimed_slots().contains(slot)));
}

#[test]
fn a_heartbeat_from_redis_rust_changes_no_owner() {
    let mut sim = Fixture::cluster(3);
    let slot = sim.first_slot(1);
    let link = sim.inbound(0, 1);
    let late = PacketHeader { config_epoch: Epoch(50), current_epoch: Epoch(50), ..sim.header(1) };

    import(&mut sim, slot, 1);
    sim.inject_on(0, link, &late, &ping(Vec::new(), Vec::new()));
    sim.run(4 * NODE_TIMEOUT_MS);

    for at in 0..3 {
        assert_eq!(sim.node(at).slots().owner(slot), Some(sim.index(at, 0)));
    }
}

#[test]
fn a_moved_slot_is_lost_to_a_replica_that_takes_over() {
    let mut sim = Fixture::with_replicas(3, &[0]);
    let replica = 3;
    let slot = sim.first_slot(1);
    let id = sim.id(0);
    import(&mut sim, slot, 1);

    // The former owner has lost its last slot, and becomes a replica of this node.
    let owned = sim.node(0).slots().owned_by(sim.node(0).myself()).unwrap().clone();
    claim(&mut sim, 0, 1, |header| {
        header.replica_of = Some(id);
        header.flags = NodeFlags::REPLICA;
        header.slots = owned.clone();
    });

    take_over(&mut sim, replica, &owned);
    assert_eq!(sim.node(0).slots().owner(slot), Some(sim.index(0, replica)));
}

#[test]
fn a_moved_slot_can_be_moved_back_at_once() {
    let mut sim = Fixture::cluster(3);
    let slot = sim.first_slot(1);
    let from = sim.index(0, 1);
    import(&mut sim, slot, 1);
    let mine = sim.node(0).me().config_epoch;

    // The slot moves back. The target claims it before this node has set the new owner.
    sim.with(0, |node, _| node.open_slot(slot, from));
    claim(&mut sim, 0, 1, |header| {
        header.slots.insert(slot);
        header.config_epoch = Epoch(mine.0 + 1);
        header.current_epoch = Epoch(mine.0 + 1);
    });

    assert_eq!(sim.node(0).slots().owner(slot), Some(from));
    assert_eq!(sim.node(0).me().config_epoch, mine);
}
