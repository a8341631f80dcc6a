//! Tests of the agreements between replicas before an election.

use super::net::Net;
use crate::cluster::consent::Agreement;
use crate::cluster::wire::{Body, Header, MessageFlags};
use crate::cluster::{Action, Epoch, FailoverKind};

/// A primary (node 0) with three replicas. Writes need two of them.
fn shard() -> Net {
    let mut net = Net::cluster(1);
    for _ in 0..3 {
        net.add_replica(0);
    }
    net.run(2000);
    net.nodes.iter_mut().for_each(|node| node.settings.replicas_to_ack = 2);
    net
}

fn packet(net: &Net, from: usize, epoch: u64, message_flags: MessageFlags) -> Header {
    Header { current_epoch: Epoch(epoch), message_flags, ..net.header(from) }
}

#[test]
fn a_replica_keeps_each_agreement_until_its_election_ends() {
    let mut net = shard();
    let agreed = |net: &Net| -> Vec<_> {
        net.nodes[1].consent.agreements.iter().map(|agreement| agreement.candidate).collect()
    };
    let (first, second) = (net.id(2), net.id(3));
    for (from, epoch) in [(2, 50), (3, 51)] {
        let request = packet(&net, from, epoch, MessageFlags::empty());
        net.inject(1, &request, &Body::AuthRequest);
    }
    assert_eq!(agreed(&net), [first, second]);
    let ended = packet(&net, 3, 51, MessageFlags::FORCE_ACK);
    net.inject(1, &ended, &Body::AuthAck);
    assert_eq!(agreed(&net), [first], "the first election can still be won");
    let primary = net.index(1, 0);
    assert!(!net.nodes[1].may_follow(primary));
    let request = packet(&net, 2, 52, MessageFlags::empty());
    net.inject(1, &request, &Body::AuthRequest);
    let later = Agreement { epoch: Epoch(52), candidate: first };
    assert_eq!(net.nodes[1].consent.agreements, [later], "a candidate has one election");
    net.with(1, |node, env| node.forget(first.as_bytes(), env.now_ms)).unwrap();
    assert!(net.nodes[1].may_follow(primary), "a forgotten candidate cannot win");
}

#[test]
fn a_replica_that_has_left_its_primary_can_take_over() {
    let mut net = shard();
    let request = packet(&net, 2, 50, MessageFlags::empty());
    net.inject(1, &request, &Body::AuthRequest);
    net.with(1, |node, env| node.failover(FailoverKind::Takeover, env)).unwrap();
    net.settle();
    assert!(net.others.contains(&(1, Action::Follow(None))));
}

#[test]
fn a_replica_must_copy_its_new_primary_before_it_can_replace_it() {
    let mut net = shard();
    let other = net.add();
    net.meet(0, other);
    net.run(8000);
    let primary = net.index(1, other);
    net.with(1, |node, _| node.become_replica_of(primary));
    assert!(net.nodes[1].consent.lacks_copy, "the copy is of the old primary");
    net.settle();
    net.run(100);
    assert!(!net.nodes[1].consent.lacks_copy);
}

#[test]
fn a_restarted_replica_must_catch_up_before_it_can_replace_its_primary() {
    let mut net = shard();
    net.copied[0].offset = 100;
    net.nodes[1].note_restart();
    for (offset, expected) in [(99, false), (100, true)] {
        net.copied[1].offset = offset;
        net.with(0, |node, env| {
            node.update_offset(env);
            node.broadcast_pong(env.now_ms);
        });
        net.run(200);
        assert_eq!(net.with(1, |node, env| node.may_be_candidate(env)), expected);
    }
}
