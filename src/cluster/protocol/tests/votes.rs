//! Tests of what a voter remembers, and of what it passes on.

use base::rng::Rng;
use base::slots::Slot;
use consensus::shard::{Acks, Ballot, CampaignOptions, JointConfig, Quorum, Term};

use super::{START_MS, after, bootstrapped, index, receive};
use crate::protocol::leaders::{Candidacy, VoteRequest};
use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{MessageFlags, PacketBody, PacketHeader};
use crate::protocol::{Cluster, Epoch, NodeId};

/// Whether a voter grants a forced request, for which no pause between votes applies.
fn grants(voter: &mut Cluster, replica: &Cluster, epoch: u64) -> bool {
    let (current_epoch, message_flags) = (Epoch(epoch), MessageFlags::FORCE_ACK);
    let header = PacketHeader { current_epoch, message_flags, ..replica.header() };
    let before = voter.peers.stats.sent;
    receive(voter, &header, &PacketBody::AuthRequest, after(0));
    for _ in 0..2 {
        voter.note_saved(true, START_MS);
    }
    voter.take_actions();
    let vote = PacketBody::AuthAck.kind() as usize;
    voter.peers.stats.sent[vote] > before[vote]
}

#[test]
fn a_shard_gets_one_vote_in_an_epoch_even_across_a_restart() {
    let [_, mut voter, _, first, second] = bootstrapped(3);
    assert!(grants(&mut voter, &first, 10));
    let (text, settings) = (voter.to_nodes_conf(), voter.settings.clone());
    let restarted = Cluster::from_nodes_conf(text.as_bytes(), settings, Rng::seeded(1), START_MS);
    for voter in [&mut voter, &mut restarted.unwrap()] {
        assert!(!grants(voter, &second, 9));
        assert!(!grants(voter, &second, 10));
        assert!(grants(voter, &second, 11));
    }
}

#[test]
fn a_replica_does_not_pause_for_its_former_replica() {
    let [mut former, other, replica] = bootstrapped(2);
    former.become_replica_of(index(&former, &other));
    receive(&mut former, &replica.header(), &PacketBody::MfStart, after(0));
    assert_eq!(former.role.paused_for(), None);
}

fn vote(voter: &mut Cluster, candidate: &Cluster, epoch: u64) {
    let primary: NodeId = candidate.me().id;
    let options = CampaignOptions {
        quorum: Some(Quorum::new([primary].into(), Acks::MAJORITY)),
        is_forced: true,
    };
    let ballot = Ballot { term: Term { epoch, primary }, config: JointConfig::default(), options };
    let (sender, header) = (index(voter, candidate), candidate.header());
    let candidacy = Candidacy { ballot, ..Candidacy::plain(candidate.me().shard, &header) };
    let request = VoteRequest { sender, header: &header, candidacy, claims: Ok(()) };
    assert!(voter.with_leaders(|leaders, cx| leaders.vote(request, START_MS, cx)).is_some());
}

#[test]
fn only_the_records_that_a_node_lacks_travel() {
    let [mut voter, mut other, first, second] = bootstrapped(4);
    // Returns the number of records that have traveled.
    let mut inform =
        |voter: &Cluster| match voter.leaders.records_message(&other.leaders.known_records()) {
            Some(BusMessage::Records { records }) => {
                let count = records.len();
                other.with_leaders(|leaders, cx| leaders.on_records(records, cx));
                count
            }
            _ => 0,
        };
    vote(&mut voter, &first, 10);
    vote(&mut voter, &second, 10);
    assert_eq!((inform(&voter), inform(&voter)), (2, 0));
    vote(&mut voter, &second, 11);
    assert_eq!((inform(&voter), inform(&voter)), (1, 0));
}

/// A status names the term but no slots.
#[test]
fn a_winner_inherits_no_slots_of_the_shard_that_it_has_left() {
    let [left, mut joined, winner] = bootstrapped(2);
    let term = Term { epoch: 9, primary: winner.me().id };
    joined.on_new_term(joined.me().shard, term);
    joined.slot_context().refresh_leaders();
    let owners = [0, 16_383].map(|slot| joined.slots().owner(Slot(slot)));
    assert_eq!(owners, [&left, &winner].map(|node| Some(index(&joined, node))));
}
