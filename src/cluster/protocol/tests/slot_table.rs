//! Tests that updating the slot table has no side effects at the wrong moment.

use base::slots::Slot;

use super::{IP, START_MS, after, bootstrapped, cron, index, receive};
use crate::protocol::entries::EntrySource;
use crate::protocol::wire::{Heartbeat, PacketBody};
use crate::protocol::{Cluster, ClusterAction};

/// A slot of the second of two shards.
const REMOTE_SLOT: Slot = Slot(16_000);

fn is_packet(action: &ClusterAction) -> bool {
    matches!(action, ClusterAction::Send { .. })
}

#[test]
fn a_committed_version_is_announced_only_after_the_save() {
    let [mut node, other] = bootstrapped(2);
    let ping = PacketBody::Heartbeat { kind: Heartbeat::Ping, gossip: vec![], extensions: vec![] };
    receive(&mut node, &other.header(), &ping, after(0));
    // The cron opens the link on which announcements travel.
    cron(&mut node, after(0));
    let link = node.nodes()[index(&node, &other)].link.expect("an outbound link");
    node.with_peers(|peers, cx| peers.on_connected(link, IP, IP, after(0).now_ms, cx.out));
    node.set_owner([REMOTE_SLOT.0], node.myself());
    node.take_actions();
    node.note_saved(true, START_MS);

    // During a busy script, entries are committed and packets are sent, but no turn ends.
    node.commit_entries();
    assert!(!node.take_actions().iter().any(is_packet));

    node.before_sleep(after(0));
    let actions = node.take_actions();
    let save = actions.iter().position(|action| *action == ClusterAction::Save { fsync: true });
    let announcement = actions.iter().position(is_packet);
    assert!(save.expect("a save") < announcement.expect("an announcement"));
}

/// Returns a replica that knows only from its log that its shard has [`REMOTE_SLOT`], and the
/// entries of a snapshot that says the same.
fn replica_ahead_of_gossip() -> (Cluster, Vec<Box<[u8]>>) {
    let [mut primary, _, mut replica]: [Cluster; 3] = bootstrapped(2);
    primary.set_owner([REMOTE_SLOT.0], primary.myself());
    let snapshot: Vec<Box<[u8]>> = primary.snapshot_entries(0).into_iter().map(Box::from).collect();
    for entry in &snapshot {
        replica.shard_log().apply_entry(entry, EntrySource::Primary, START_MS);
    }
    assert_eq!(replica.slots().owner(REMOTE_SLOT), Some(index(&replica, &primary)));
    (replica, snapshot)
}

fn drops_channels(node: &mut Cluster) -> bool {
    node.take_actions().contains(&ClusterAction::DropSlotChannels(REMOTE_SLOT))
}

#[test]
fn a_full_sync_keeps_the_shard_channels_of_a_slot_known_only_from_the_log() {
    // With `swapdb` nothing is flushed. An interrupted load flushes a second time.
    for flushes in 0..3 {
        let (mut replica, snapshot) = replica_ahead_of_gossip();
        for _ in 0..flushes {
            replica.shard_log().clear();
        }
        replica.shard_log().replace_entries(&snapshot, START_MS);
        assert!(!drops_channels(&mut replica), "{flushes} flushes");
    }
}

#[test]
fn a_full_sync_ends_the_shard_channels_of_a_slot_that_the_snapshot_lacks() {
    let (mut replica, _) = replica_ahead_of_gossip();
    replica.shard_log().clear();
    assert!(!drops_channels(&mut replica));

    replica.shard_log().replace_entries(&[], START_MS);
    assert!(drops_channels(&mut replica));
}

#[test]
fn a_flush_does_not_move_a_replica_to_the_former_owner_of_its_only_slot() {
    let moves_after = |change: fn(&mut Cluster)| {
        let (mut replica, _) = replica_ahead_of_gossip();
        replica.settings.allow_replica_migration = true;
        let former_owner = replica.slots().owner(Slot(REMOTE_SLOT.0 + 1)).expect("an owner");
        replica.set_owner(0..REMOTE_SLOT.0, former_owner);

        change(&mut replica);
        replica.before_sleep(after(0));
        replica.me().replica_of == Some(former_owner)
    };
    assert!(!moves_after(|replica| replica.shard_log().clear()));
    assert!(moves_after(|replica| replica.shard_log().replace_entries(&[], START_MS)));
}
