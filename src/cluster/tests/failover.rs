//! Tests of failovers: which replica takes over, when, and what the other nodes do.

use super::net::{NODE_TIMEOUT_MS, Net, Sent};
use crate::cluster::wire::{Body, MessageFlags, MessageKind, encode};
use crate::cluster::{Action, AdminError, FailoverKind, NodeFlags, ResetKind, SlotChange, State};
use crate::keyspace::Slot;

/// The time after which all nodes know that a node has failed.
const DETECTED_MS: u64 = 3 * NODE_TIMEOUT_MS;

/// Three primaries, and a replica for each entry of `replicas`: the index of its primary.
fn net(replicas: &[usize]) -> Net {
    let mut net = Net::cluster(3);
    for &primary in replicas {
        let replica = net.add_replica(primary);
        let settings = &mut net.nodes[replica].settings;
        settings.replica_age_ms_max = Some(10_000);
        settings.allow_replica_migration = true;
        settings.migration_barrier = 1;
    }
    net.run(2000);
    net
}

/// Isolates a node, and restores it after `ms` milliseconds.
fn fail(net: &mut Net, at: usize, ms: u64) {
    net.cut(at);
    net.run(ms);
    net.cut_off.remove(&at);
}

fn slots_of(net: &Net, at: usize) -> usize {
    net.nodes[at].slots.count_of(net.nodes[at].myself())
}

#[test]
fn a_replica_takes_over_at_once_and_the_old_primary_follows_it() {
    let mut net = net(&[1]);
    let slots = slots_of(&net, 1);
    net.cut(1);
    let detected = |net: &Net| net.view(3, 1).has_failed();
    while !detected(&net) {
        net.run(100);
    }
    net.run(200);
    assert!(net.nodes[3].me().is_primary(), "the only replica does not wait");
    assert_eq!((slots_of(&net, 3), net.nodes[3].state()), (slots, State::Ok));
    assert!(net.others.contains(&(3, Action::Follow(None))));
    net.others.clear();
    net.cut_off.clear();
    net.run(4 * NODE_TIMEOUT_MS);
    assert_eq!(net.nodes[1].me().replica_of, Some(net.index(1, 3)));
    let follow = Action::Follow(Some((super::net::ip().into(), 7003)));
    assert!(net.others.contains(&(1, follow)));
    assert_eq!(net.view(0, 1).replica_of, Some(net.index(0, 3)));
}

/// A slot was moving to the failed primary. Its replica has the moved keys.
#[test]
fn an_old_primary_follows_its_replica_although_it_has_imported_keys() {
    let mut net = net(&[1]);
    let source = net.id(0);
    net.with(1, |node, env| {
        node.set_slot(Slot(0), SlotChange::Importing(source.as_bytes()), env).unwrap();
    });
    for at in [1, 3] {
        net.keys[at].0.insert(0, 5);
    }
    fail(&mut net, 1, DETECTED_MS);
    net.run(4 * NODE_TIMEOUT_MS);
    assert_eq!(net.nodes[1].me().replica_of, Some(net.index(1, 3)));
    assert_eq!(net.nodes[3].slots.importing_from(Slot(0)), Some(net.index(3, 0)));
}

/// After the failover, a slot has moved to another shard. The old primary learns of the failover
/// first, and of this move later.
#[test]
fn an_old_primary_stays_in_its_shard() {
    let mut net = net(&[1]);
    net.cut(1);
    net.run(DETECTED_MS);
    let moved = slots_of(&net, 3) as u16 + 1000;
    let target = net.id(0);
    for (at, other) in [(0, 3), (3, 0)] {
        let other = net.id(other);
        net.with(at, |node, env| {
            let change = match at {
                0 => SlotChange::Importing(other.as_bytes()),
                _ => SlotChange::Migrating(other.as_bytes()),
            };
            node.set_slot(Slot(moved), change, env).unwrap();
        });
    }
    for at in [0, 3] {
        net.with(at, |node, env| {
            node.set_slot(Slot(moved), SlotChange::Node(target.as_bytes()), env).unwrap();
        });
    }
    net.cut_off.clear();
    net.deaf.insert((0, 1));
    net.run(NODE_TIMEOUT_MS);
    net.deaf.clear();
    net.run(4 * NODE_TIMEOUT_MS);
    assert_eq!(net.nodes[1].me().replica_of, Some(net.index(1, 3)));
}

#[test]
fn the_replica_with_the_most_data_takes_over() {
    let mut net = net(&[1, 1, 1]);
    net.copied[3].offset = 50;
    net.copied[4].offset = 70;
    net.copied[5].offset = 60;
    fail(&mut net, 1, DETECTED_MS);
    assert!(net.nodes[4].me().is_primary());
    for other in [3, 5] {
        assert_eq!(net.nodes[other].me().replica_of, Some(net.index(other, 4)));
    }
}

#[test]
fn replicas_with_the_same_data_do_not_split_the_votes() {
    let mut net = net(&[1, 1, 1]);
    let epoch = net.nodes[0].current_epoch();
    fail(&mut net, 1, DETECTED_MS);
    let primaries = (3..6).filter(|&at| net.nodes[at].me().is_primary()).count();
    assert_eq!((primaries, net.nodes[0].current_epoch()), (1, epoch.next()));
}

/// The first replica fails right after it asks for votes.
#[test]
fn replicas_that_waited_for_a_rival_take_turns() {
    let mut net = net(&[1, 1, 1]);
    net.cut(1);
    let has_asked = |net: &Net, at: usize| !net.sent(at, 0, MessageKind::AuthRequest).is_empty();
    let first = (3..6).min_by_key(|&at| net.id(at)).unwrap();
    net.deaf.extend([(0, first), (2, first)]);
    while !has_asked(&net, first) {
        net.run(100);
    }
    net.cut(first);
    net.run(DETECTED_MS);
    let asked = (3..6).filter(|&at| has_asked(&net, at)).count();
    assert_eq!(asked, 2, "one of the two waiting replicas asks and wins");
    assert_eq!((3..6).filter(|&at| net.nodes[at].me().is_primary()).count(), 1);
}

#[test]
fn primaries_that_fail_together_are_all_replaced() {
    let mut net = Net::cluster(5);
    for primary in [1, 2] {
        net.add_replica(primary);
    }
    net.run(2000);
    let epoch = net.nodes[0].current_epoch();
    net.cut(1);
    net.cut(2);
    net.run(DETECTED_MS);
    assert!(net.nodes[5].me().is_primary() && net.nodes[6].me().is_primary());
    assert_eq!(net.nodes[0].current_epoch(), epoch.next().next(), "one election for each");
}

/// The votes arrive when the primary works again. They must not count at its next failure.
#[test]
fn an_election_ends_when_the_primary_works_again() {
    let mut net = net(&[1]);
    net.full_disks.extend([0, 2]);
    net.cut(1);
    while net.nodes[3].run.election.as_ref().and_then(|election| election.epoch()).is_none() {
        net.run(100);
    }
    let primary = net.index(3, 1);
    net.nodes[3].nodes[primary].flags.remove(NodeFlags::FAILING);
    for voter in [0, 2] {
        let header = net.header(voter);
        net.inject(3, &header, &Body::AuthAck);
    }
    assert!(net.nodes[3].me().is_replica() && net.nodes[3].run.election.is_none());
}

#[test]
fn a_replica_that_must_not_take_over_stays_a_replica() {
    let mut net = net(&[1]);
    net.copied[3].age_ms = Some(10_001);
    fail(&mut net, 1, DETECTED_MS);
    assert!(net.nodes[3].me().is_replica(), "its data is too old");
    net.copied[3].age_ms = None;
    fail(&mut net, 1, DETECTED_MS);
    assert!(net.nodes[3].me().is_replica(), "it has no data");
    net.copied[3].age_ms = Some(0);
    net.nodes[3].settings.replica_no_failover = true;
    fail(&mut net, 1, DETECTED_MS);
    assert!(net.nodes[3].me().is_replica(), "the configuration forbids it");
    net.nodes[3].settings.replica_no_failover = false;
    fail(&mut net, 1, DETECTED_MS);
    assert!(net.nodes[3].me().is_primary());
}

#[test]
fn a_manual_failover_waits_for_the_data_of_the_paused_primary() {
    let mut net = net(&[1]);
    net.copied[1].offset = 9;
    net.with(3, |node, env| node.failover(FailoverKind::Plain, env)).unwrap();
    net.run(300);
    let pauses = |net: &Net, until: fn(&Option<u64>) -> bool| {
        let pause = |action: &Action| matches!(action, Action::PauseWrites(ms) if until(ms));
        net.others.iter().any(|(at, action)| *at == 1 && pause(action))
    };
    assert!(pauses(&net, Option::is_some));
    assert!(net.nodes[3].me().is_replica(), "data is missing");
    net.copied[3].offset = 9;
    net.run(200);
    assert!(net.nodes[3].me().is_primary());
    assert_eq!(net.nodes[1].me().replica_of, Some(net.index(1, 3)));
    assert!(pauses(&net, Option::is_none));
}

#[test]
fn a_paused_primary_tells_its_offset_after_the_last_write() {
    let mut net = net(&[1]);
    let (link, packet) = (net.inbound(1, 3), encode(&net.header(3), &Body::MfStart));
    let env = net.env();
    net.nodes[1].receive(link, &packet, env);
    // A client writes in the same turn.
    net.copied[1].offset = 9;
    net.sent.clear();
    net.with(1, |_, _| ());
    net.settle();
    let offset = |sent: &Sent| {
        sent.with_body(|header, _| {
            header.message_flags.contains(MessageFlags::PAUSED).then_some(header.offset)
        })
    };
    let told: Vec<_> = net.sent(1, 3, MessageKind::Pong).iter().filter_map(offset).collect();
    assert_eq!(told, [9]);
}

#[test]
fn a_manual_failover_that_takes_too_long_ends() {
    let mut net = net(&[1]);
    net.copied[1].offset = 9;
    net.with(3, |node, env| node.failover(FailoverKind::Plain, env)).unwrap();
    net.run(6000);
    assert!(net.others.contains(&(1, Action::PauseWrites(None))));
    net.copied[3].offset = 9;
    net.run(2000);
    assert!(net.nodes[3].me().is_replica());
}

#[test]
fn forced_failovers_do_not_ask_the_primary() {
    for kind in [FailoverKind::Force, FailoverKind::Takeover] {
        let mut net = net(&[1]);
        net.copied[1].offset = 9;
        net.with(3, |node, env| node.failover(kind, env)).unwrap();
        net.run(1000);
        assert!(net.nodes[3].me().is_primary(), "{kind:?}");
        assert!(net.nodes[1].me().is_replica(), "{kind:?}");
    }
}

#[test]
fn a_spare_replica_moves_to_a_primary_that_has_lost_its_last_one() {
    let mut net = net(&[1, 1, 2]);
    net.cut(5);
    net.run(DETECTED_MS + 8000);
    let moved = [3, 4].map(|at| net.nodes[at].me().replica_of == Some(net.index(at, 2)));
    assert!(moved[0] != moved[1], "one of the two replicas moves: {moved:?}");
}

#[test]
fn the_primary_of_a_replica_cannot_be_forgotten() {
    let mut net = net(&[1]);
    let id = net.id(1);
    let forget = |net: &mut Net, at: usize| {
        let now_ms = net.now_ms;
        net.nodes[at].forget(id.as_bytes(), now_ms)
    };
    assert_eq!(forget(&mut net, 3), Err(AdminError::ForgetMyPrimary));
    assert_eq!(forget(&mut net, 0), Ok(()));
    net.with(3, |node, env| node.reset(ResetKind::Soft, env)).unwrap();
    assert!(net.nodes[3].me().is(NodeFlags::PRIMARY));
}

#[test]
fn an_old_importing_mark_does_not_stop_a_failover() {
    let mut net = net(&[1]);
    let (old, from) = (net.index(0, 1), net.index(0, 2));
    let slot = net.nodes[0].slots.owned_by(old).unwrap().iter().next().unwrap();
    net.nodes[0].slots.set_importing(slot, Some(from));
    fail(&mut net, 1, DETECTED_MS);
    net.run(4 * NODE_TIMEOUT_MS);
    assert_eq!(net.nodes[0].slots.owner(slot), Some(net.index(0, 3)));
    assert_eq!(net.nodes[0].state(), State::Ok);
}

#[test]
fn a_new_replica_can_start_a_manual_failover_at_once() {
    let mut net = net(&[0]);
    let primary = net.index(3, 1);
    net.with(3, |node, env| {
        node.become_replica_of(primary);
        node.failover(FailoverKind::Plain, env).unwrap();
    });
    net.run(300);
    assert!(net.nodes[3].me().is_primary());
}
