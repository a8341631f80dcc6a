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
    node.link_connected(link, IP, IP, after(0));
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

#[test]
fn a_full_sync_keeps_the_shard_channels_of_a_slot_known_only_from_the_log() {
    let [mut primary, _, mut replica]: [Cluster; 3] = bootstrapped(2);
    primary.set_owner([REMOTE_SLOT.0], primary.myself());
    let snapshot: Vec<Box<[u8]>> = primary.snapshot_entries(0).into_iter().map(Box::from).collect();
    for entry in &snapshot {
        replica.apply_entry(entry, EntrySource::Primary, START_MS);
    }
    assert_eq!(replica.slots().owner(REMOTE_SLOT), Some(index(&replica, &primary)));

    replica.replace_entries(&snapshot, START_MS);
    assert!(!replica.take_actions().contains(&ClusterAction::DropSlotChannels(REMOTE_SLOT)));
}
