//! Tests of failovers: which replica takes over, when, and what the other nodes do.

use base::io::simulated;
use base::io::simulated::net::{self, Defect};
use base::slots::Slot;
use cluster::wire::{MessageFlags, MessageKind, PacketBody, PacketHeader, decode, encode};
use cluster::{
    AdminError, ClusterAction, ClusterState, Env, FailoverKind, LocalData, NodeFlags, PeerSoftware,
    ReplicationProgress, ResetKind, Todo,
};

use super::{Fixture, NODE_TIMEOUT_MS, bus, fill_disk, ip, replication};
use crate::simulation::ms;

/// The time after which all nodes know that a node has failed.
const DETECTED_MS: u64 = 3 * NODE_TIMEOUT_MS;

/// Starts three primaries, plus one replica for each primary index in `replicas`.
fn cluster(replicas: &[usize]) -> Fixture {
    let mut sim = Fixture::with_replicas(3, replicas);
    for replica in 3..3 + replicas.len() {
        sim.call(replica, "CONFIG SET cluster-allow-replica-migration yes");
    }
    sim
}

fn slots_of(sim: &Fixture, at: usize) -> usize {
    sim.node(at).slots().count_of(sim.node(at).myself())
}

fn is_primary(sim: &Fixture, at: usize) -> bool {
    sim.node(at).me().is_primary()
}

fn follows(sim: &Fixture, at: usize, primary: usize) -> bool {
    sim.node(at).me().replica_of == Some(sim.index(at, primary))
}

fn is_paused(sim: &Fixture, at: usize) -> bool {
    sim.core(at).clients.pause().is_for_failover()
}

fn has_asked(sim: &Fixture, at: usize) -> bool {
    sim.node(at).peers().stats.sent[MessageKind::AuthRequest as usize] > 0
}

/// Isolates node 1, and runs until node 3 has replaced it.
fn replace(sim: &mut Fixture) {
    sim.isolate(1);
    sim.until("node 3 takes over", DETECTED_MS, |sim| is_primary(sim, 3));
}

/// Writes a key on node 1 such that `replica` receives neither this change nor later ones.
fn leave_behind(sim: &mut Fixture, replica: usize) {
    net::impair(replication(1, replica), Defect::Cut);
    sim.write_key(1, sim.first_slot(1));
    sim.run(10);
}

/// Tells primary 1 that the client port of node 3 is open, which spares it the probe.
fn skip_port_probe(sim: &mut Fixture) {
    let replica = sim.header(3).sender;
    sim.with(1, |node, env| {
        node.with_role(|role, cx| role.on_port_probed(replica, true, env.now_ms, cx))
    });
}

#[test]
fn a_primary_is_replaced_although_another_node_answers_at_its_address() {
    let mut sim = cluster(&[1]);
    let unknown_node = sim.add();
    let old = ip(1);
    net::set_ip(1, "10.9.9.1".parse().unwrap());
    net::set_ip(unknown_node, old.parse().unwrap());

    replace(&mut sim);
    assert!(sim.view(0, 1).is(NodeFlags::NOADDR));
}

#[test]
fn a_replica_keeps_a_slot_open_while_its_primary_still_claims_the_slot() {
    let mut sim = cluster(&[1]);
    let slot = sim.first_slot(1);
    let target = sim.node(2).me().id;
    sim.call(1, &format!("CLUSTER SETSLOT {} MIGRATING {target}", slot.0));
    sim.run(2 * NODE_TIMEOUT_MS);

    replace(&mut sim);
    assert_eq!(sim.node(3).slots().migrating_to(slot), Some(sim.index(3, 2)));
}

#[test]
fn a_replica_takes_over_at_once_and_the_old_primary_follows_it() {
    let mut sim = cluster(&[1]);
    let slots = slots_of(&sim, 1);

    sim.isolate(1);
    sim.until("node 1 has failed", DETECTED_MS, |sim| sim.view(3, 1).has_failed());
    sim.run(200);
    assert!(sim.node(3).me().is_primary(), "the only replica does not wait");
    assert_eq!((slots_of(&sim, 3), sim.node(3).routing().state()), (slots, ClusterState::Ok));
    assert_eq!(sim.call(3, "INFO replication").field("role"), "master");

    net::repair_all();
    sim.until("node 0 knows the new roles", 4 * NODE_TIMEOUT_MS, |sim| {
        sim.view(0, 1).replica_of == Some(sim.index(0, 3))
    });
    assert!(follows(&sim, 1, 3));
    assert_eq!(sim.call(1, "INFO replication").field("master_host"), &*ip(3));
}

/// A slot was moving to the failed primary. Its replica has the moved keys.
#[test]
fn an_old_primary_follows_its_replica_although_it_has_imported_keys() {
    let mut sim = cluster(&[1]);
    sim.call(1, &format!("CLUSTER SETSLOT 0 IMPORTING {}", sim.id(0)));
    sim.write_key(1, Slot(0));
    sim.until("the replica has the key", 1000, |sim| sim.has_keys(3, Slot(0)));

    replace(&mut sim);

    net::repair_all();
    sim.until("node 1 follows node 3", 4 * NODE_TIMEOUT_MS, |sim| follows(sim, 1, 3));
    assert_eq!(sim.node(3).slots().importing_from(Slot(0)), Some(sim.index(3, 0)));
}

/// After the failover, a slot has moved to another shard. The old primary learns of the failover
/// first, and of this move later.
#[test]
fn an_old_primary_stays_in_its_shard() {
    let mut sim = cluster(&[1]);
    replace(&mut sim);
    sim.run(100);

    let moved = sim.first_slot(3).0 + 1000;
    let source = sim.id(3);
    let target = sim.id(0);
    sim.call(0, &format!("CLUSTER SETSLOT {moved} IMPORTING {source}"));
    sim.call(3, &format!("CLUSTER SETSLOT {moved} MIGRATING {target}"));
    for at in [0, 3] {
        sim.call(at, &format!("CLUSTER SETSLOT {moved} NODE {target}"));
    }

    net::repair_all();
    net::impair(bus(0, 1), Defect::Cut);
    sim.run(NODE_TIMEOUT_MS);

    net::repair_all();
    sim.until("node 1 is a replica", 4 * NODE_TIMEOUT_MS, |sim| !is_primary(sim, 1));
    assert!(follows(&sim, 1, 3));
}

#[test]
fn the_replica_with_the_most_data_takes_over() {
    let mut sim = cluster(&[1, 1, 1]);
    leave_behind(&mut sim, 3);
    leave_behind(&mut sim, 5);

    sim.isolate(1);
    sim.until("a replica takes over", DETECTED_MS, |sim| (3..6).any(|at| is_primary(sim, at)));
    assert!(is_primary(&sim, 4));
    sim.until("the others follow it", 1000, |sim| follows(sim, 3, 4) && follows(sim, 5, 4));
}

#[test]
fn replicas_with_the_same_data_do_not_split_the_votes() {
    let mut sim = cluster(&[1, 1, 1]);
    let epoch = sim.node(0).leaders().current_epoch();

    sim.isolate(1);
    sim.run(DETECTED_MS);

    let primaries = (3..6).filter(|&at| sim.node(at).me().is_primary()).count();
    assert_eq!((primaries, sim.node(0).leaders().current_epoch()), (1, epoch.next()));
}

/// The first replica fails right after it asks for votes.
#[test]
fn replicas_that_waited_for_a_rival_take_turns() {
    let mut sim = cluster(&[1, 1, 1]);
    sim.isolate(1);
    let first = || (3..6).find(|&at| has_asked(&sim, at));
    simulated::run_until(simulated::now() + ms(DETECTED_MS), || first().is_some());
    let first = first().expect("a replica asks");

    // The requests arrive, but the votes do not.
    for voter in [0, 2] {
        net::impair(bus(voter, first), Defect::Cut);
    }
    sim.run(10);
    sim.isolate(first);

    sim.run(2 * NODE_TIMEOUT_MS);
    let asked = (3..6).filter(|&at| has_asked(&sim, at)).count();
    assert_eq!(asked, 2, "one of the two waiting replicas asks and wins");
    assert_eq!((3..6).filter(|&at| is_primary(&sim, at)).count(), 1);
}

#[test]
fn primaries_that_fail_together_are_all_replaced() {
    let mut sim = Fixture::with_replicas(5, &[1, 2]);
    let epoch = sim.node(0).leaders().current_epoch();

    sim.isolate(1);
    sim.isolate(2);
    sim.run(DETECTED_MS);

    assert!(sim.node(5).me().is_primary() && sim.node(6).me().is_primary());
    assert_eq!(sim.node(0).leaders().current_epoch(), epoch.next().next(), "one election for each");
}

/// The votes arrive after the primary has recovered. They must not count toward its next failure.
#[test]
fn an_election_ends_when_the_primary_works_again() {
    let mut sim = cluster(&[1]);
    fill_disk(0);
    fill_disk(2);

    sim.isolate(1);
    sim.until("the replica asks for votes", DETECTED_MS, |sim| has_asked(sim, 3));
    let current_epoch = sim.node(3).leaders().current_epoch();

    sim.view_mut(3, 1).flags.remove(NodeFlags::FAILING);
    for voter in [0, 2] {
        let link = sim.inbound(3, voter);
        let header = PacketHeader { current_epoch, ..sim.header(voter) };
        sim.inject_on(3, link, &header, &PacketBody::AuthAck);
    }

    sim.view_mut(3, 1).flags.insert(NodeFlags::FAIL);
    sim.with(3, |node, _| node.request_work(Todo::FAILOVER));
    assert!(!is_primary(&sim, 3));
    assert_eq!(
        sim.node(3).leaders().current_epoch(),
        current_epoch.next(),
        "a new election has begun"
    );
}

/// Checks that node 3 replaces the failed node 1 only after it has got a new setting.
fn takes_over_only_with(sim: &mut Fixture, setting: &str) {
    sim.isolate(1);
    sim.until("node 1 has failed", DETECTED_MS, |sim| sim.view(3, 1).has_failed());
    sim.run(1500);
    assert!(!has_asked(sim, 3) && !is_primary(sim, 3));

    sim.call(3, &format!("CONFIG SET {setting}"));
    sim.until("node 3 takes over", 1500, |sim| is_primary(sim, 3));
}

#[test]
fn a_replica_with_old_data_stays_a_replica() {
    let mut sim = cluster(&[1]);
    // The data may be two node timeouts and one second old.
    sim.call(3, "CONFIG SET cluster-replica-validity-factor 1 repl-ping-replica-period 1");
    leave_behind(&mut sim, 3);
    sim.run(2 * NODE_TIMEOUT_MS);
    takes_over_only_with(&mut sim, "cluster-replica-validity-factor 10");
}

#[test]
fn a_replica_without_data_stays_a_replica() {
    let mut sim = cluster(&[0]);
    net::impair(replication(1, 3), Defect::Cut);
    sim.call(3, &format!("CLUSTER REPLICATE {}", sim.id(1)));
    takes_over_only_with(&mut sim, "cluster-replica-validity-factor 0");
}

#[test]
fn the_offset_from_another_shard_does_not_win_an_election() {
    let mut sim = cluster(&[0, 1]);
    for _ in 0..10 {
        sim.write_key(0, sim.first_slot(0));
    }
    sim.write_key(1, sim.first_slot(1));
    sim.run(10);

    net::impair(replication(1, 3), Defect::Cut);
    sim.call(3, "CONFIG SET cluster-replica-validity-factor 0");
    sim.call(3, &format!("CLUSTER REPLICATE {}", sim.id(1)));

    sim.isolate(1);
    sim.until("a replica takes over", DETECTED_MS, |sim| (3..5).any(|at| is_primary(sim, at)));
    assert!(is_primary(&sim, 4) && sim.has_keys(4, sim.first_slot(4)));
}

#[test]
fn a_replica_that_must_not_take_over_stays_a_replica() {
    let mut sim = cluster(&[1]);
    sim.call(3, "CONFIG SET cluster-replica-no-failover yes");
    takes_over_only_with(&mut sim, "cluster-replica-no-failover no");
}

#[test]
fn a_manual_failover_waits_for_the_data_of_the_paused_primary() {
    let mut sim = cluster(&[1]);
    leave_behind(&mut sim, 3);
    skip_port_probe(&mut sim);

    sim.call(3, "CLUSTER FAILOVER");
    sim.run(300);
    assert!(is_paused(&sim, 1));
    assert!(!is_primary(&sim, 3), "data is missing");

    net::repair_all();
    sim.run(200);
    assert!(is_primary(&sim, 3) && follows(&sim, 1, 3) && !is_paused(&sim, 1));
}

#[test]
fn a_paused_primary_tells_its_offset_after_the_last_write() {
    let mut sim = cluster(&[1]);
    skip_port_probe(&mut sim);
    let link = sim.inbound(1, 3);
    let packet = encode(&sim.header(3), &PacketBody::MfStart);

    let actions = sim.with(1, |node, env| {
        node.receive(link, &packet, env);
        // A client writes in the same event-loop iteration.
        node.before_sleep(Env {
            copied: ReplicationProgress { offset: 9999, ..env.copied },
            ..env
        });
        node.take_actions()
    });

    let offset = |action: &ClusterAction| {
        let ClusterAction::Send { kind: MessageKind::Pong, packet, .. } = action else {
            return None;
        };
        let header = decode(packet).unwrap().header;
        header.message_flags.contains(MessageFlags::PAUSED).then_some(header.offset)
    };
    let told: Vec<_> = actions.iter().filter_map(offset).collect();
    assert_eq!(told, [9999]);
}

#[test]
fn a_manual_failover_that_takes_too_long_ends() {
    let mut sim = cluster(&[1]);
    leave_behind(&mut sim, 3);
    skip_port_probe(&mut sim);

    sim.call(3, "CLUSTER FAILOVER");
    sim.run(4500);
    assert!(is_paused(&sim, 1));

    sim.run(1000);
    assert!(!is_paused(&sim, 1));

    net::repair_all();
    sim.run(1000);
    assert!(!is_primary(&sim, 3));
}

#[test]
fn forced_failovers_do_not_ask_the_primary() {
    for kind in [FailoverKind::Force, FailoverKind::Takeover] {
        let mut sim = cluster(&[1]);
        leave_behind(&mut sim, 3);
        sim.with(3, |node, env| node.failover(kind, env)).unwrap();
        sim.run(1000);
        assert!(sim.node(3).me().is_primary(), "{kind:?}");
        assert!(sim.node(1).me().is_replica(), "{kind:?}");
    }
}

#[test]
fn a_spare_replica_moves_to_a_primary_that_has_lost_its_last_one() {
    let mut sim = cluster(&[1, 1, 2]);
    sim.isolate(5);
    let has_moved = |sim: &Fixture| follows(sim, 3, 2) || follows(sim, 4, 2);

    sim.until("a replica moves", DETECTED_MS + 8000, has_moved);
    sim.run(1000);
    let moved = [3, 4].map(|at| follows(&sim, at, 2));
    assert!(moved[0] != moved[1], "one of the two replicas moves: {moved:?}");
}

#[test]
fn the_primary_of_a_replica_cannot_be_forgotten() {
    let mut sim = cluster(&[1]);
    let id = sim.id(1);
    let forget =
        |sim: &mut Fixture, at| sim.with(at, |node, env| node.forget(id.as_bytes(), env.now_ms));

    assert_eq!(forget(&mut sim, 3), Err(AdminError::ForgetMyPrimary));
    assert_eq!(forget(&mut sim, 0), Ok(()));

    sim.with(3, |node, env| node.reset(ResetKind::Soft, env)).unwrap();
    assert!(sim.node(3).me().is(NodeFlags::PRIMARY));
}

#[test]
fn an_old_importing_mark_does_not_stop_a_failover() {
    let mut sim = cluster(&[1]);
    let old = sim.index(0, 1);
    let from = sim.index(0, 2);
    let slot = sim.node(0).slots().owned_by(old).unwrap().iter().next().unwrap();
    sim.with(0, |node, _| node.open_slot(slot, from));

    replace(&mut sim);
    sim.run(100);
    assert_eq!(sim.node(0).slots().owner(slot), Some(sim.index(0, 3)));
    assert_eq!(sim.node(0).routing().state(), ClusterState::Ok);
}

#[test]
fn a_new_replica_can_start_a_manual_failover_at_once() {
    let mut sim = cluster(&[0]);
    let primary = sim.id(1);
    sim.with(3, |node, env| {
        node.replicate(primary.as_bytes(), env).unwrap();
        node.failover(FailoverKind::Plain, env).unwrap();
    });
    sim.until("node 3 takes over", 1000, |sim| is_primary(sim, 3));
}

#[test]
fn a_corrupt_primary_reports_its_own_failure_if_its_replica_runs_redis() {
    let mut sim = cluster(&[0]);
    sim.view_mut(0, 3).software = PeerSoftware::FOREIGN;
    sim.view_mut(0, 3).replication_offset = 1;
    sim.with(0, |node, env| {
        node.with_role(|role, cx| role.set_local_data(LocalData::Corrupt, cx));
        node.cron(env);
    });
    sim.until("a voter knows of the failure", 100, |sim| sim.view(1, 0).is(NodeFlags::FAIL));
}
