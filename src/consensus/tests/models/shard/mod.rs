//! An exhaustive search over the real state machine of the shard protocol. The search tries all
//! orders of messages, elections, writes and faults within some [bounds](bounds::Bounds).
//! `history.rs` has the properties. `src/guide/testing.md` says how to run larger bounds.
//!
//! # What the search assumes
//!
//! - At most N members of each quorum of the newest primary lack their data. A member lacks its
//!   data from a loss until it has copied the data from a primary. A member that has left or died
//!   lacks its data. A dead member never returns.
//! - No election is forced. All nodes have the same clock.
//! - A message arrives at once or never, but for the `late` ones. These arrive at any time, and any
//!   number of times. The bytes of a log may always be late.
//! - In a group (`voters=group`), each node knows all nodes of the shard, and the shard stays the
//!   only one. A node that loses its volume dies, and a spare stands for its new ID.
//! - With `voters=survivors`, some running node has promised the newest term. A term that has gone
//!   with its primary and its voters has had no effect, like one that was never won.
//! - Two states with the same fingerprint of 64 bits are the same.
//!
//! Without `slow=1`, some steps are merged. A node saves and loads at once. A replica confirms what
//! it copies, and answers the primary's status at once. A candidate that proposes no quorum wins
//! with the vote of the only voter. Without `syncs`, replicas do not learn the commit point.

mod actions;
mod bounds;
mod electorate;
mod healing;
mod history;
mod log;
mod node;
mod opening;
mod search;
mod world;

use std::env;
use std::time::Instant;

use search::Search;
use search::Sight::{self, CommittedWrite, Failover, JointChange, RecoveryByAll, VotedChange};

type Id = u8;

fn exhaust(bounds: &str, sights: &[Sight]) {
    let (mut search, began) = (Search::new(bounds), Instant::now());
    let states = search.exhaust();
    println!("{bounds}: {states} states in {:.1?}, with {:?}", began.elapsed(), search.sights);
    for sight in sights {
        assert!(search.sights.contains(sight), "{bounds}: no state has {sight:?}");
    }
}

fn walk(bounds: &str, walks: u64) {
    let (mut search, began) = (Search::new(bounds), Instant::now());
    (0..walks).for_each(|seed| search.walk(seed));
    println!("{bounds}: {walks} walks in {:.1?}, with {:?}", began.elapsed(), search.sights);
}

/// `BOUNDS` may have several bounds, separated by commas.
#[test]
fn chosen_bounds() {
    let chosen = env::var("BOUNDS").unwrap_or("members=2 terms=2 writes=1 crashes=1".into());
    for bounds in chosen.split(',') {
        match env::var("WALKS") {
            Ok(walks) => walk(bounds, walks.parse().expect("WALKS is a number")),
            Err(_) => exhaust(bounds, &[]),
        }
    }
}

#[test]
fn two_members_restart() {
    exhaust("members=2 terms=1 writes=1 crashes=2 ticks=1", &[Failover, RecoveryByAll]);
    exhaust("members=2 terms=1 crashes=1 ticks=1 late=1", &[]);
    exhaust("members=2 terms=1 writes=1 crashes=1 slow=1", &[Failover]);
}

#[test]
fn three_members_fail_over() {
    exhaust("members=3 terms=1 writes=1 crashes=1", &[Failover]);
    exhaust("members=3 terms=1 writes=1 ticks=1", &[Failover]);
    exhaust("members=3 terms=1 writes=1 syncs=1", &[Failover]);
}

#[test]
fn members_restart_with_their_files() {
    exhaust("members=2 vouchers=true terms=1 writes=1 crashes=2 ticks=1", &[Failover]);
    exhaust("members=3 vouchers=true terms=1 crashes=1 ticks=1", &[]);
}

#[test]
#[should_panic(expected = "a later primary lacks a committed entry")]
fn a_false_voucher_loses_a_write() {
    exhaust("members=3 vouchers=false terms=1 writes=1 crashes=1", &[]);
}

#[test]
fn members_come_and_go() {
    let sights = [Failover, JointChange, VotedChange];
    exhaust("members=2 terms=1 writes=1 changes=1 departures=1", &sights);
    exhaust("members=3 spares=1 writes=1 changes=1", &[CommittedWrite, JointChange]);
    exhaust("members=3 terms=1 writes=1 departures=1 returns=1", &[Failover]);
    exhaust("spares=2 terms=2 writes=1 changes=1", &[]);
}

#[test]
fn a_list_wants_more_replicas_than_it_has() {
    exhaust("members=2 lacking=1 terms=1 writes=1 changes=1", &[JointChange, VotedChange]);
}

#[test]
fn a_candidate_has_proposed_the_empty_quorum() {
    exhaust("members=3 opening=emptied terms=2", &[]);
}

#[test]
fn three_voters_get_different_ballots() {
    exhaust("members=2 voters=3 terms=2 changes=1", &[VotedChange]);
}

#[test]
fn a_group_of_three_elects_by_itself() {
    exhaust("voters=group members=3 terms=1 writes=1", &[Failover]);
    exhaust("voters=group members=3 terms=1 departures=1", &[]);
}

#[test]
fn a_group_changes_its_members() {
    exhaust("voters=group members=2 terms=2 changes=1", &[VotedChange]);
    exhaust("voters=group members=3 spares=1 opening=moved terms=2", &[]);
}

#[test]
fn three_members_elect_without_the_primaries() {
    exhaust("voters=cluster members=3 terms=1 writes=1", &[Failover]);
    exhaust("voters=cluster majority=1 members=2 spares=1 terms=1 changes=1", &[VotedChange]);
    exhaust("voters=cluster majority=1 members=3 terms=1 changes=1", &[VotedChange]);
}

#[test]
fn a_member_that_must_not_lead_blocks_no_election() {
    exhaust("members=3 backups=1 writes=1 departures=1", &[CommittedWrite]);
}

#[test]
fn all_survivors_stand_in_for_lost_voters() {
    exhaust("voters=survivors members=2 terms=2 changes=1", &[VotedChange]);
    exhaust("voters=survivors members=2 terms=2 writes=1 departures=1", &[Failover]);
}

#[test]
#[should_panic(expected = "a later primary lacks a committed entry")]
fn a_minority_of_a_group_is_not_enough() {
    exhaust("voters=minority members=2 terms=2 changes=1", &[]);
}
