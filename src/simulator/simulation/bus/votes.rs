//! Tests of each rule for votes. A vote is sent only when it is on disk.

use base::io::simulated::{self, net};
use cluster::PeerSoftware;
use cluster::wire::{MessageFlags, MessageKind, PacketBody, PacketHeader, encode};
use cluster::{Cluster, ClusterAction, Epoch, NodeFlags, SaveUrgency};

use super::{Fixture, NODE_TIMEOUT_MS, fill_disk, sent};

/// Three primaries. Node 1 has failed, and node 3 is its replica.
fn cluster() -> Fixture {
    let mut sim = Fixture::with_replicas(3, &[1]);
    let now_ms = sim.now_ms(0);
    sim.view_mut(0, 1).flags |= NodeFlags::FAIL;
    sim.view_mut(0, 1).fail_ms = now_ms;
    sim
}

/// Asks node 0 for its vote. Returns the number of votes it has sent.
fn ask(sim: &mut Fixture, change: impl FnOnce(&mut PacketHeader)) -> usize {
    let link = sim.inbound(0, 3);
    let mut header = sim.header(3);
    header.current_epoch = Epoch(sim.node(0).leaders().current_epoch().0 + 1);
    change(&mut header);
    net::start_tap();
    sim.inject_on(0, link, &header, &PacketBody::AuthRequest);
    sent(0, 3, MessageKind::AuthAck).len()
}

#[test]
fn a_replica_of_a_failed_primary_gets_one_vote_per_epoch() {
    let mut sim = cluster();
    assert_eq!(ask(&mut sim, |_| {}), 1);
    let epoch = sim.node(0).leaders().last_vote_epoch();
    assert_eq!(epoch, sim.node(0).leaders().current_epoch());
    assert_eq!(ask(&mut sim, |header| header.current_epoch = epoch), 0);

    // For a while it also gives no vote in the next epoch.
    assert_eq!(ask(&mut sim, |_| {}), 0);
    sim.skip(0, NODE_TIMEOUT_MS / 2);
    assert_eq!(ask(&mut sim, |_| {}), 1);
}

#[test]
fn an_old_epoch_gets_no_vote() {
    let mut sim = cluster();
    assert_eq!(ask(&mut sim, |header| header.current_epoch = header.config_epoch), 0);
    assert_eq!(ask(&mut sim, |_| {}), 1);
}

/// Two primaries have failed, and node 0 votes for a replica of the first in a new epoch. Returns
/// whether the replica of the second gets a vote in an epoch that is lower by `earlier`.
fn votes_for_second_shard(earlier: u64, change: fn(&mut Fixture)) -> bool {
    let mut sim = Fixture::with_replicas(3, &[1, 2]);
    sim.view_mut(0, 1).flags |= NodeFlags::FAIL;
    sim.view_mut(0, 2).flags |= NodeFlags::FAIL;
    let epoch = sim.node(0).leaders().current_epoch().0 + 2;
    assert_eq!(ask(&mut sim, |header| header.current_epoch = Epoch(epoch)), 1);

    change(&mut sim);
    let link = sim.inbound(0, 4);
    let mut header = sim.header(4);
    header.current_epoch = Epoch(epoch - earlier);
    sim.inject_on(0, link, &header, &PacketBody::AuthRequest);
    sent(0, 4, MessageKind::AuthAck).len() == 1
}

#[test]
fn each_shard_has_its_own_epochs_unless_a_node_runs_redis() {
    for earlier in [0, 1] {
        assert!(votes_for_second_shard(earlier, |_| {}));
        let mix = |sim: &mut Fixture| sim.view_mut(0, 1).software = PeerSoftware::FOREIGN;
        assert!(!votes_for_second_shard(earlier, mix));
    }
}

#[test]
fn a_node_without_slots_does_not_vote() {
    let mut sim = cluster();
    sim.with(0, |node, env| node.slot_admin().flush_slots(env)).unwrap();
    assert_eq!(ask(&mut sim, |_| {}), 0);
}

#[test]
fn a_working_primary_is_replaced_only_if_forced() {
    let mut sim = cluster();
    sim.view_mut(0, 1).flags.remove(NodeFlags::FAIL);
    assert_eq!(ask(&mut sim, |_| {}), 0);
    assert_eq!(ask(&mut sim, |header| header.message_flags = MessageFlags::FORCE_ACK), 1);
}

#[test]
fn primaries_and_replicas_without_a_primary_get_no_vote() {
    let mut sim = cluster();
    sim.view_mut(0, 3).flags = NodeFlags::PRIMARY;
    assert_eq!(ask(&mut sim, |_| {}), 0);
    sim.view_mut(0, 3).flags = NodeFlags::REPLICA;
    sim.view_mut(0, 3).replica_of = None;
    assert_eq!(ask(&mut sim, |_| {}), 0);
}

#[test]
fn a_foreign_candidate_whose_slots_have_a_newer_owner_gets_no_vote() {
    let mut sim = cluster();
    let mine = Epoch(100);
    sim.view_mut(0, 0).config_epoch = mine;
    let taken = sim.first_slot(0);
    let older = Epoch(mine.0 - 1);
    let claim = |header: &mut PacketHeader, epoch| {
        header.slots.insert(taken);
        header.config_epoch = epoch;
        header.extra = None;
    };
    assert_eq!(ask(&mut sim, |header| claim(header, older)), 0);
    assert_eq!(ask(&mut sim, |header| claim(header, Epoch(mine.0 + 1))), 1);
}

#[test]
fn unknown_nodes_get_no_vote() {
    let mut sim = cluster();
    let unknown_node = sim.add();
    let mut header = sim.header(unknown_node);
    header.replica_of = Some(sim.id(1));
    header.flags = NodeFlags::REPLICA;
    header.current_epoch = Epoch(1000);
    let before = sim.node(0).leaders().current_epoch();
    sim.inject(0, &header, &PacketBody::AuthRequest);
    assert_eq!(sim.node(0).leaders().last_vote_epoch(), Epoch(0));
    assert_eq!(
        sim.node(0).leaders().current_epoch(),
        before,
        "the epochs of unknown nodes are ignored"
    );
}

#[test]
fn a_vote_is_not_sent_before_it_is_on_disk() {
    let mut sim = cluster();

    fill_disk(0);
    assert_eq!(ask(&mut sim, |_| {}), 0);
    let promised = sim.node(0).leaders().last_vote_epoch();
    assert_eq!(promised, sim.node(0).leaders().current_epoch());

    sim.skip(0, 2 * NODE_TIMEOUT_MS);
    assert_eq!(ask(&mut sim, |_| {}), 0, "no vote is promised until the file can be written");
    assert_eq!(sim.node(0).leaders().last_vote_epoch(), promised);

    simulated::host(0, |host| host.disk.repair());
    sim.run(1500);
    assert_eq!(sent(0, 3, MessageKind::AuthAck).len(), 0, "the old vote is not sent later");
    sim.view_mut(0, 1).flags |= NodeFlags::FAIL;
    assert_eq!(ask(&mut sim, |_| {}), 1);
}

#[test]
fn a_vote_waits_for_the_save_that_contains_it() {
    let mut sim = cluster();
    let link = sim.inbound(0, 3);
    let mut header = sim.header(3);
    header.current_epoch = Epoch(sim.node(0).leaders().current_epoch().0 + 1);
    let votes = |node: &mut Cluster| {
        let is_vote = |action: &ClusterAction| {
            matches!(action, ClusterAction::Send { kind: MessageKind::AuthAck, .. })
        };
        node.take_actions().into_iter().filter(is_vote).count()
    };

    sim.with(0, |node, env| {
        // A save is in progress when the vote is decided.
        node.store_mut().request_save(SaveUrgency::Write);
        node.before_sleep(env);
        node.receive(link, &encode(&header, &PacketBody::AuthRequest), env);
        node.before_sleep(env);
        assert_eq!(votes(node), 0);
        node.note_saved(true, env.now_ms);
        assert_eq!(votes(node), 0);
        node.note_saved(true, env.now_ms);
        assert_eq!(votes(node), 1);
    });
}
