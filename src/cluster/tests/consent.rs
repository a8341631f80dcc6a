//! Tests of the agreements between replicas before an election.

use super::{START_MS, after, founded, index, receive};
use crate::cluster::consent::Agreement;
use crate::cluster::wire::{Body, Header, Heartbeat, MessageFlags};
use crate::cluster::{Action, Cluster, Copied, Env, Epoch, FailoverKind};

/// Two primaries, and three replicas of the first one. Writes need two replicas.
fn cluster() -> [Cluster; 5] {
    let mut nodes = founded(2);
    nodes.iter_mut().for_each(|node| node.settings.replicas_to_ack = 2);
    nodes
}

fn ask(node: &mut Cluster, candidate: &Cluster, epoch: u64) {
    let header = Header { current_epoch: Epoch(epoch), ..candidate.header() };
    receive(node, &header, &Body::AuthRequest, after(0));
}

#[test]
fn a_replica_keeps_each_agreement_until_its_election_ends() {
    let [primary, _, mut node, first, second] = cluster();
    let agreed = |node: &Cluster| -> Vec<_> {
        node.consent.agreements.iter().map(|agreement| agreement.candidate).collect()
    };
    let (candidate, primary) = (first.me().id, index(&node, &primary));
    ask(&mut node, &first, 50);
    ask(&mut node, &second, 51);
    assert_eq!(agreed(&node), [candidate, second.me().id]);
    let message_flags = MessageFlags::FORCE_ACK;
    let ended = Header { current_epoch: Epoch(51), message_flags, ..second.header() };
    receive(&mut node, &ended, &Body::AuthAck, after(0));
    assert_eq!(agreed(&node), [candidate], "the first election can still be won");
    assert!(!node.may_follow(primary));
    ask(&mut node, &first, 52);
    let later = Agreement { epoch: Epoch(52), candidate };
    assert_eq!(node.consent.agreements, [later], "a candidate has one election");
    node.forget(candidate.as_bytes(), START_MS).unwrap();
    assert!(node.may_follow(primary), "a forgotten candidate cannot win");
}

#[test]
fn a_replica_that_has_left_its_primary_can_take_over() {
    let [_, _, mut node, candidate, _] = cluster();
    ask(&mut node, &candidate, 50);
    assert!(node.take_actions().contains(&Action::Leave));
    node.failover(FailoverKind::Takeover, after(0)).unwrap();
    assert!(node.take_actions().contains(&Action::Follow(None)));
}

#[test]
fn a_replica_must_copy_its_new_primary_before_it_can_replace_it() {
    let [_, other, mut node, ..] = cluster();
    node.become_replica_of(index(&node, &other));
    node.before_sleep(after(0));
    assert!(node.consent.lacks_copy, "the copy is of the old primary");
    assert!(node.take_actions().iter().any(|action| matches!(action, Action::Follow(Some(_)))));
    node.before_sleep(after(100));
    assert!(!node.consent.lacks_copy);
}

#[test]
fn a_restarted_replica_must_catch_up_before_it_can_replace_its_primary() {
    let [primary, _, mut node, ..] = cluster();
    node.note_restart();
    let header = Header { offset: 100, ..primary.header() };
    let pong = Body::Heartbeat { kind: Heartbeat::Pong, gossip: vec![], extensions: vec![] };
    for (offset, expected) in [(99, false), (100, true)] {
        let env = Env { copied: Copied { offset, ..after(0).copied }, ..after(0) };
        receive(&mut node, &header, &pong, env);
        assert_eq!(node.may_be_candidate(env), expected);
    }
}
