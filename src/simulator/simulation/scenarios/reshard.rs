//! Slots move with their keys, and nodes crash at any step of the move.

use base::io::simulated::{Crash, HostId};

use super::{MAX_WAIT, QUORUM, Scenario, TAGS, TIMEOUT, slot_of};
use crate::simulation::{combinations, for_each_seed, for_each_variant, ms};

const SHARDS: usize = 3;
/// The tag whose slot moves. It begins in the first shard.
const TAG: &str = TAGS[0];
/// A node has about this many writes to sockets and to the disk during a move.
const EFFECTS: usize = 30;

/// The ends of a slot migration that crash.
#[derive(Clone, Copy, Debug)]
pub enum Victims {
    Source,
    Target,
    Both,
}

impl Victims {
    pub const ALL: [Victims; 3] = [Victims::Source, Victims::Target, Victims::Both];

    pub fn among(self, [source, target]: [HostId; 2]) -> Vec<HostId> {
        match self {
            Victims::Source => vec![source],
            Victims::Target => vec![target],
            Victims::Both => vec![source, target],
        }
    }
}

#[track_caller]
fn assert_moved(scenario: &Scenario, shard: usize) {
    scenario.finish();
    assert_eq!(scenario.owner(slot_of(TAG)).map(|owner| owner % SHARDS), Some(shard));
}

/// Writes to the moving slot until all `victims` have crashed.
fn write_until_crash(scenario: &Scenario, victims: &[HostId], how: Crash) {
    for &node in victims {
        scenario.crash_within(node, EFFECTS, how);
    }
    scenario.run_until("the crashes", MAX_WAIT, || {
        if victims.iter().all(|&node| scenario.is_running(node)) {
            scenario.write(TAG);
        }
        victims.iter().all(|&node| scenario.has_ended(node))
    });
}

#[test]
fn a_slot_moves_again_before_all_nodes_know_its_owner() {
    for_each_seed(0..4, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.disturb_network();

        let mut owner = 0;
        for _ in 0..4 {
            let target = (owner + 1 + scenario.below(SHARDS - 1)) % SHARDS;
            scenario.begin_client(ms(200));
            scenario.begin_reshard(TAG, SHARDS, [owner, target]);
            scenario.wait_for_tasks();
            owner = target;
        }

        assert_moved(&scenario, owner);
    });
}

/// The source, the target or both crash. In some variants, the slot is on its way back.
#[test]
fn a_move_is_completed_after_crashes() {
    let variants = combinations(&Victims::ALL, &[false, true]);
    for_each_variant(&variants, 0..4, |(victims, moves_back), seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        // The last shard begins with the greatest epoch.
        let mut ends = [0, 1 + scenario.below(SHARDS - 1)];
        if moves_back {
            scenario.begin_reshard(TAG, SHARDS, ends);
            scenario.wait_for_tasks();
            ends.reverse();
        }

        scenario.begin_reshard(TAG, SHARDS, ends);

        write_until_crash(&scenario, &victims.among(ends), scenario.any_crash());

        scenario.run_up_to(2 * TIMEOUT);
        assert_moved(&scenario, ends[1]);
    });
}

/// The target has the greatest epoch already, so only its slots change.
#[test]
fn a_completed_move_survives_a_power_loss() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, SHARDS, 0, "");
        scenario.begin_reshard(TAG, SHARDS, [0, SHARDS - 1]);
        scenario.wait_for_tasks();

        for node in 0..SHARDS {
            scenario.stop(node, Crash::PowerLoss);
        }
        assert_moved(&scenario, SHARDS - 1);
    });
}

/// The source or the target dies, and its replica takes over. Clients work all the time.
#[test]
fn a_move_is_completed_after_a_failover() {
    for_each_variant(&[Victims::Source, Victims::Target], 0..2, |victims, seed| {
        let scenario = Scenario::formed(seed, SHARDS, 1, QUORUM);
        let ends = [0, 1 + scenario.below(SHARDS - 1)];
        let victim = victims.among(ends)[0];

        scenario.begin_reshard(TAG, SHARDS, ends);
        write_until_crash(&scenario, &[victim], Crash::Kill);

        scenario.begin_client(4 * TIMEOUT);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(victim + SHARDS));
        assert_moved(&scenario, ends[1]);
    });
}
