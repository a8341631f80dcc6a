//! Tests of each operation of CLUSTER: errors, changes, and what stays unchanged.

use std::collections::BTreeSet;

use base::rng::Rng;

use super::*;
use crate::protocol::{
    ClusterAction, ClusterNode, ClusterSettings, NodeAddress, NodeFlags, NodeIndex,
    ReplicationProgress, ShardId, SlotKeys,
};

/// Slots with a key.
#[derive(Default)]
struct Keys(BTreeSet<Slot>);

impl SlotKeys for Keys {
    fn keys_in_slot(&self, slot: Slot) -> usize {
        usize::from(self.0.contains(&slot))
    }
}

impl Keys {
    fn none() -> Self {
        Keys::default()
    }

    fn in_slot(slot: u16) -> Self {
        Keys(BTreeSet::from([Slot(slot)]))
    }

    fn env(&self) -> Env<'_> {
        Env { now_ms: NOW_MS, keys: self, copied: ReplicationProgress::default() }
    }
}

const NOW_MS: u64 = 1_000_000;

/// Returns whether the cluster state is out of date, and whether a requested save syncs.
fn take_work(cluster: &mut Cluster) -> (bool, Option<bool>) {
    let mut out = crate::protocol::Outbox::default();
    cluster.store.poll(cluster.change_count(), NOW_MS, &mut out);
    let fsync = out.actions.pop().map(|save| save == ClusterAction::Save { fsync: true });
    (std::mem::take(&mut cluster.out.todo).contains(Todo::UPDATE_STATE), fsync)
}

#[test]
fn each_change_of_a_profile_gets_the_save_that_it_needs() {
    let (mut cluster, other, _) = pair();
    let mut save_after = |change: fn(&mut crate::protocol::NodeProfile)| {
        cluster.peers.nodes.edit(other, change);
        take_work(&mut cluster).1
    };
    assert_eq!(save_after(|_| {}), None);
    assert_eq!(save_after(|node| node.flags |= NodeFlags::PFAIL), None);
    assert_eq!(save_after(|node| node.flags -= NodeFlags::PFAIL), Some(false));
    assert_eq!(save_after(|node| node.for_clients.port = 1), Some(false));
    assert_eq!(save_after(|node| node.address.ip = "10.0.0.1".into()), Some(true));
    assert_eq!(save_after(|node| node.hostname = "one".into()), Some(true));
    assert_eq!(save_after(|node| node.config_epoch = Epoch(9)), Some(true));
}

#[test]
#[should_panic(expected = "each saved change is counted")]
fn the_check_finds_a_change_without_a_count() {
    let mut cluster = alone();
    cluster.check();
    cluster.settings.group = Some("group".into());
    cluster.check();
}

fn alone() -> Cluster {
    let mut cluster = Cluster::new(
        ClusterSettings { forget_seconds: 60, ..ClusterSettings::default() },
        Rng::seeded(2),
        0,
    );
    cluster.on_loaded(Keys::none().env());
    take_work(&mut cluster);
    cluster
}

fn add_node(cluster: &mut Cluster, seed: u64, flags: NodeFlags) -> NodeIndex {
    let mut rng = Rng::seeded(seed);
    let (id, shard) = (NodeId::random(&mut rng), ShardId::random(&mut rng));
    cluster
        .peers
        .nodes
        .insert(ClusterNode::new(id, shard, flags, NodeAddress::default(), 0))
        .unwrap()
}

/// This node, which owns the slots 1 and 2, and another primary, which owns slot 9.
fn pair() -> (Cluster, NodeIndex, Vec<u8>) {
    let mut cluster = alone();
    let other = add_node(&mut cluster, 7, NodeFlags::PRIMARY);
    let id = cluster.peers.nodes[other].id.as_bytes().to_vec();
    cluster.slot_admin().add_slots(ranges(&[(1, 2)]), Keys::none().env()).unwrap();
    cluster.set_owner([9], other);
    take_work(&mut cluster);
    (cluster, other, id)
}

fn ranges(of: &[(u16, u16)]) -> Vec<Result<(Slot, Slot), AdminError>> {
    of.iter().map(|&(start, end)| Ok((Slot(start), Slot(end)))).collect()
}

fn mine(cluster: &Cluster) -> Vec<u16> {
    let owned = cluster.slots().owned_by(cluster.myself());
    owned.into_iter().flat_map(|slots| slots.iter()).map(|slot| slot.0).collect()
}

#[test]
fn slots_are_added_all_or_none() {
    let (mut cluster, other, _) = pair();
    let refused: &[(&[(u16, u16)], AdminError)] = &[
        (&[(3, 5), (9, 9)], AdminError::SlotBusy(Slot(9))),
        (&[(3, 5), (1, 1)], AdminError::SlotBusy(Slot(1))),
        (&[(3, 5), (5, 6)], AdminError::SlotTwice(Slot(5))),
        (&[(3, 5), (7, 6)], AdminError::EndBeforeStart(Slot(7), Slot(6))),
    ];
    for (given, error) in refused {
        assert_eq!(
            cluster.slot_admin().add_slots(ranges(given), Keys::none().env()),
            Err(error.clone())
        );
    }
    let mut late = ranges(&[(3, 3)]);
    late.push(Err(AdminError::InvalidSlot));
    assert_eq!(
        cluster.slot_admin().add_slots(late, Keys::none().env()),
        Err(AdminError::InvalidSlot)
    );
    assert_eq!((mine(&cluster), cluster.out.todo), (vec![1, 2], Todo::empty()));
    assert!(!cluster.wants_save());

    cluster.open_slot(Slot(4), other);
    assert_eq!(
        cluster.slot_admin().add_slots(ranges(&[(3, 5), (16383, 16383)]), Keys::none().env()),
        Ok(())
    );
    assert_eq!(mine(&cluster), [1, 2, 3, 4, 5, 16383]);
    assert_eq!(cluster.slots().importing_from(Slot(4)), None);
    cluster.commit_entries();
    assert_eq!(take_work(&mut cluster), (true, Some(true)));
}

#[test]
fn slots_of_any_owner_can_be_deleted() {
    let (mut cluster, ..) = pair();
    let unowned = cluster.slot_admin().del_slots(ranges(&[(1, 3)]), Keys::none().env());
    assert_eq!(unowned, Err(AdminError::SlotUnassigned(Slot(3))));
    let twice = cluster.slot_admin().del_slots(ranges(&[(1, 1), (1, 1)]), Keys::none().env());
    assert_eq!(twice, Err(AdminError::SlotTwice(Slot(1))));
    assert_eq!(cluster.slots().assigned(), 3);
    assert_eq!(
        cluster.slot_admin().del_slots(ranges(&[(1, 1), (9, 9)]), Keys::none().env()),
        Ok(())
    );
    assert_eq!((mine(&cluster), cluster.slots().assigned()), (vec![2], 1));
}

#[test]
fn flushing_slots_needs_an_empty_node() {
    let (mut cluster, other, _) = pair();
    let full = cluster.slot_admin().flush_slots(Keys::in_slot(1).env());
    assert_eq!(full, Err(AdminError::FlushNeedsEmpty));
    assert_eq!(cluster.slot_admin().flush_slots(Keys::none().env()), Ok(()));
    assert_eq!((mine(&cluster), cluster.slots().count_of(other)), (vec![], 1));
}

#[test]
fn only_the_owner_marks_a_slot_as_migrating_and_others_as_importing() {
    let (mut cluster, other, id) = pair();
    let replica = add_node(&mut cluster, 8, NodeFlags::REPLICA);
    let replica = cluster.peers.nodes[replica].id.as_bytes().to_vec();
    let mine = cluster.me().id.as_bytes().to_vec();
    let keys = Keys::none();
    let mut set = |slot, change: SlotChange<'_>| {
        cluster.slot_admin().set_slot(Slot(slot), change, 0, keys.env())
    };
    let unknown = || AdminError::UnknownPeer(b"nobody".as_slice().into());

    assert_eq!(set(9, SlotChange::Migrating(&id)), Err(AdminError::NotOwner(Slot(9))));
    assert_eq!(set(7, SlotChange::Migrating(b"nobody")), Err(AdminError::NotOwner(Slot(7))));
    assert_eq!(set(1, SlotChange::Migrating(b"nobody")), Err(unknown()));
    assert_eq!(set(1, SlotChange::Migrating(&replica)), Err(AdminError::TargetNotPrimary));
    assert_eq!(set(1, SlotChange::Importing(&id)), Err(AdminError::OwnerAlready(Slot(1))));
    assert_eq!(set(9, SlotChange::Importing(b"nobody")), Err(unknown()));
    assert_eq!(set(9, SlotChange::Importing(&replica)), Err(AdminError::TargetNotPrimary));
    assert_eq!(set(1, SlotChange::Migrating(&mine)), Err(AdminError::TargetIsMyself));
    assert_eq!(set(9, SlotChange::Importing(&mine)), Err(AdminError::TargetIsMyself));

    assert_eq!(set(1, SlotChange::Migrating(&id)), Ok(()));
    assert_eq!(set(9, SlotChange::Importing(&id)), Ok(()));
    assert_eq!(set(7, SlotChange::Importing(&id)), Ok(()), "the slot has no owner");
    assert_eq!(cluster.slots().migrating_to(Slot(1)), Some(other));
    assert_eq!(cluster.slots().importing_from(Slot(9)), Some(other));
    assert_eq!(take_work(&mut cluster), (true, Some(true)));
    for slot in [1, 7, 9] {
        assert_eq!(
            cluster.slot_admin().set_slot(Slot(slot), SlotChange::Stable, 0, keys.env()),
            Ok(())
        );
    }
    let open = cluster.slots().migrating().count() + cluster.slots().importing().count();
    assert_eq!(open, 0);
}

#[test]
fn a_slot_can_be_given_away_only_without_keys() {
    let (mut cluster, other, id) = pair();
    let give = SlotChange::Node(&id);
    cluster
        .slot_admin()
        .set_slot(Slot(1), SlotChange::Migrating(&id), 0, Keys::none().env())
        .unwrap();
    let full = cluster.slot_admin().set_slot(Slot(1), give, 0, Keys::in_slot(1).env());
    assert_eq!(full, Err(AdminError::HoldsKeys(Slot(1))));
    assert_eq!(cluster.slots().migrating_to(Slot(1)), Some(other));
    assert_eq!(cluster.slot_admin().set_slot(Slot(1), give, 0, Keys::in_slot(2).env()), Ok(()));
    assert_eq!(cluster.slots().migrating_to(Slot(1)), None);
    assert_eq!(cluster.slots().owner(Slot(1)), Some(other));
    assert_eq!(cluster.leaders.current_epoch(), Epoch(0), "only the new owner takes a new epoch");

    let unknown =
        cluster.slot_admin().set_slot(Slot(2), SlotChange::Node(b"x\0y"), 0, Keys::none().env());
    assert_eq!(unknown.unwrap_err().to_string(), "Unknown node x");
    cluster.peers.nodes[other].flags = NodeFlags::REPLICA;
    let to_replica = cluster.slot_admin().set_slot(Slot(2), give, 0, Keys::none().env());
    assert_eq!(to_replica, Err(AdminError::TargetNotPrimary));
}

#[test]
fn the_new_owner_of_an_imported_slot_takes_a_new_epoch() {
    let (mut cluster, other, id) = pair();
    let me = cluster.me().id.as_bytes().to_vec();
    cluster.peers.nodes[other].config_epoch = Epoch(5);
    cluster.leaders.note_epoch(Epoch(5));
    let keys = Keys::in_slot(9);
    cluster.slot_admin().set_slot(Slot(9), SlotChange::Importing(&id), 0, keys.env()).unwrap();
    assert_eq!(
        cluster.slot_admin().set_slot(Slot(9), SlotChange::Node(&me), 0, keys.env()),
        Ok(())
    );
    assert_eq!(mine(&cluster), [1, 2, 9]);
    assert_eq!(cluster.slots().importing_from(Slot(9)), None);
    assert_eq!((cluster.me().config_epoch, cluster.leaders.current_epoch()), (Epoch(6), Epoch(6)));
    assert_eq!(take_work(&mut cluster), (true, Some(true)));

    // If the slot was not imported, the epoch does not change.
    assert_eq!(
        cluster.slot_admin().set_slot(Slot(10), SlotChange::Node(&me), 0, keys.env()),
        Ok(())
    );
    assert_eq!(cluster.me().config_epoch, Epoch(6));
}

#[test]
fn replicas_refuse_setslot() {
    let (mut cluster, other, id) = pair();
    cluster.with_role(|role, cx| role.become_replica(other, cx));
    let keys = Keys::none();
    let refused = cluster.slot_admin().set_slot(Slot(1), SlotChange::Stable, 0, keys.env());
    assert_eq!(refused, Err(AdminError::SetSlotOnReplica));
    assert_eq!(cluster.moves().check_set_slot(), Err(AdminError::SetSlotOnReplica));
    assert_eq!(cluster.forget(&id, NOW_MS), Err(AdminError::ForgetMyPrimary));
}

#[test]
fn a_forgotten_node_is_not_added_again_for_a_minute() {
    let (mut cluster, other, id) = pair();
    let me = cluster.me().id.as_bytes().to_vec();
    assert_eq!(cluster.forget(&me, NOW_MS), Err(AdminError::ForgetMyself));
    let unknown = AdminError::UnknownNode(vec![b'f'; 40].into());
    assert_eq!(cluster.forget(&[b'f'; 40], NOW_MS), Err(unknown));
    cluster.open_slot(Slot(1), other);
    assert_eq!(cluster.forget(&id, NOW_MS), Ok(()));
    assert_eq!((cluster.peers.nodes.len(), cluster.slots().owner(Slot(9))), (1, None));
    assert_eq!(cluster.slots().migrating_to(Slot(1)), None);
    assert!(cluster.out.todo.contains(Todo::UPDATE_STATE) && cluster.wants_save());
    // Another node may have told this node to forget it already.
    assert_eq!(cluster.forget(&id, NOW_MS + 59_000), Ok(()));
    let later = cluster.forget(&id, NOW_MS + 61_000);
    assert_eq!(later, Err(AdminError::UnknownNode(id.into())));
}

#[test]
fn after_a_reset_the_node_knows_no_other_nodes() {
    let (mut cluster, _, id) = pair();
    let (name, shard) = (cluster.me().id, cluster.me().shard);
    cluster.peers.nodes.me_mut().config_epoch = Epoch(3);
    cluster.leaders.note_epoch(Epoch(4));
    let full = cluster.reset(ResetKind::Hard, Keys::in_slot(1).env());
    assert_eq!(full, Err(AdminError::ResetNeedsEmpty));
    cluster.open_slot(Slot(1), cluster.nodes().find_node(&id).unwrap());
    cluster.peers.forbid(NodeId::parse(&[b'a'; 40]).unwrap(), 60, NOW_MS, &cluster.settings);

    let keys = Keys::none();
    assert_eq!(cluster.reset(ResetKind::Soft, keys.env()), Ok(()));
    assert_eq!((cluster.peers.nodes.len(), cluster.slots().assigned()), (1, 0));
    assert_eq!(cluster.slots().migrating().count(), 0);
    assert!(cluster.peers.forbidden_count() == 0);
    assert_eq!(cluster.me().id, name);
    assert_ne!(cluster.me().shard, shard);
    assert_eq!((cluster.me().config_epoch, cluster.leaders.current_epoch()), (Epoch(3), Epoch(4)));
    assert_eq!(take_work(&mut cluster), (true, Some(true)));

    assert_eq!(cluster.reset(ResetKind::Hard, keys.env()), Ok(()));
    assert_ne!((cluster.me().id, cluster.me().shard), (name, shard));
    assert_eq!(cluster.peers.nodes.find(&cluster.me().id), Some(cluster.myself()));
    assert_eq!((cluster.me().config_epoch, cluster.leaders.current_epoch()), (Epoch(0), Epoch(0)));
}

#[test]
fn a_replica_deletes_its_keys_when_it_is_reset() {
    let (mut cluster, other, _) = pair();
    cluster.slot_admin().flush_slots(Keys::none().env()).unwrap();
    cluster.with_role(|role, cx| role.become_replica(other, cx));
    assert_eq!(cluster.reset(ResetKind::Soft, Keys::in_slot(9).env()), Ok(()));
    assert!(cluster.me().is_primary() && !cluster.me().is_replica());
    assert_eq!(cluster.me().replica_of, None);
    assert!(cluster.take_actions().contains(&ClusterAction::DropSlotKeys(Slot(9))));
}

#[test]
fn replicate_reports_wrong_arguments_first() {
    let (mut cluster, other, id) = pair();
    let me = cluster.me().id.as_bytes().to_vec();
    let keys = Keys::none();
    let unknown = AdminError::UnknownNode(b"x".as_slice().into());
    assert_eq!(cluster.replicate(b"x", keys.env()), Err(unknown));
    assert_eq!(cluster.replicate(&me, keys.env()), Err(AdminError::ReplicateMyself));
    assert_eq!(cluster.replicate(&id, keys.env()), Err(AdminError::ReplicateNeedsEmpty));
    cluster.slot_admin().flush_slots(keys.env()).unwrap();
    let full = cluster.replicate(&id, Keys::in_slot(1).env());
    assert_eq!(full, Err(AdminError::ReplicateNeedsEmpty));
    cluster.peers.nodes[other].flags = NodeFlags::REPLICA;
    assert_eq!(cluster.replicate(&id, keys.env()), Err(AdminError::ReplicateReplica));
    assert_eq!(cluster.nodes().expect_primary(&id), Err(AdminError::NotAPrimary));
}

#[test]
fn a_replica_follows_the_address_of_its_primary() {
    let (mut cluster, other, id) = pair();
    let keys = Keys::none();
    cluster.slot_admin().flush_slots(keys.env()).unwrap();
    cluster.open_slot(Slot(5), other);
    assert_eq!(cluster.replicate(&id, keys.env()), Ok(()));
    assert!(cluster.me().is_replica() && !cluster.me().is_primary());
    assert_eq!(cluster.me().shard, cluster.peers.nodes[other].shard);
    assert_eq!(cluster.slots().importing_from(Slot(5)), None);
    assert!(cluster.peers.nodes[other].is(NodeFlags::MIGRATE_TO));
    let follows = |cluster: &mut Cluster| {
        cluster.before_sleep(Keys::none().env());
        let actions = cluster.take_actions().into_iter();
        actions
            .filter(|action| {
                matches!(action, ClusterAction::Follow(_) | ClusterAction::FollowAgain(..))
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(follows(&mut cluster), [], "the address is not known yet");
    let first = ClusterAction::Follow(Some(("h".into(), 7001)));
    for (port, action) in [(7001, first), (7002, ClusterAction::FollowAgain("h".into(), 7002))] {
        cluster.peers.nodes[other].address =
            NodeAddress { ip: "h".into(), port, ..NodeAddress::default() };
        assert_eq!(follows(&mut cluster), [action]);
    }
    assert_eq!(follows(&mut cluster), []);
    cluster.reset(ResetKind::Soft, keys.env()).unwrap();
    assert_eq!(follows(&mut cluster), [ClusterAction::Follow(None)]);
}

#[test]
fn failover_needs_a_replica() {
    let (mut cluster, other, _) = pair();
    let keys = Keys::none();
    let failover = |cluster: &mut Cluster, kind| cluster.failover(kind, keys.env());
    let error = failover(&mut cluster, FailoverKind::Force);
    assert_eq!(error, Err(AdminError::FailoverOnPrimary));
    cluster.peers.nodes.me_mut().flags = NodeFlags::MYSELF | NodeFlags::REPLICA;
    let error = failover(&mut cluster, FailoverKind::Plain);
    assert_eq!(error, Err(AdminError::FailoverOfUnknown));
    cluster.peers.nodes.me_mut().replica_of = Some(other);
    let error = failover(&mut cluster, FailoverKind::Plain);
    assert_eq!(error, Err(AdminError::FailoverOfFailed));
    assert_eq!(failover(&mut cluster, FailoverKind::Force), Ok(()));
}

#[test]
fn set_config_epoch_needs_a_node_that_knows_no_others() {
    let (mut crowd, ..) = pair();
    assert_eq!(crowd.set_config_epoch(1), Err(AdminError::EpochNeedsSingleNode));
    let mut cluster = alone();
    assert_eq!(cluster.set_config_epoch(-1), Err(AdminError::InvalidEpoch(-1)));
    assert_eq!(cluster.set_config_epoch(0), Ok(()));
    assert_eq!(cluster.set_config_epoch(7), Ok(()));
    assert_eq!((cluster.me().config_epoch, cluster.leaders.current_epoch()), (Epoch(7), Epoch(7)));
    assert_eq!(cluster.set_config_epoch(8), Err(AdminError::EpochAlreadySet));
}
