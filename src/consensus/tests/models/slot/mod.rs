//! A model checker for `src/consensus/slot_map`. It runs the real state machine through every
//! interleaving of migrations, messages and faults within given [bounds](bounds::Bounds), for one
//! slot with one watched key. The properties are in `properties.rs`. `src/guide/testing.md`
//! explains how to run larger bounds.
//!
//! # Assumptions
//!
//! - A shard consists of its primary and the set of logs that a successor might have. In quorum
//!   mode, these are the committed log and later ones, and a replaced primary has no lease (which
//!   `tests/models/shard` checks). Otherwise they are all logs that the shard has ever had, and a
//!   replaced primary may keep running.
//! - There are no voters. Instead, a winner knows any one version that was ever announced, which
//!   covers every set of voters, whatever they may have forgotten.
//! - An announced version reaches a node at any time or never. A node may act on an answer at any
//!   later time. A connection can break at either end.
//! - A question and its answer arrive immediately, except for one `late` message.
//! - A node saves nodes.conf immediately. With `unsaved`, it saves only when it must.
//! - A winner knows the same shards as its predecessor.
//! - Every new config epoch is higher than all others. Foreign nodes send no UPDATE.
//! - With foreign nodes, and after most operator commands, fewer guarantees hold; see `History` and
//!   its uses.
//! - Two states with the same 64-bit fingerprint are equal.

mod bounds;
mod checker;
mod examples;
mod faults;
mod foreign;
mod messages;
mod node;
mod operator;
mod properties;
mod steps;
mod tool;
mod world;

use std::env;
use std::time::Instant;

use bounds::CASES;
use checker::ModelChecker;

/// Identifies a shard.
type Id = u8;

fn exhaust(bounds: &str) {
    let began = Instant::now();
    let states = ModelChecker::new(bounds).exhaust();
    println!("| {bounds} | {states} states | {:.1} s |", began.elapsed().as_secs_f64());
}

/// Checks the environment variable `BOUNDS`, which is either `all` or a comma-separated list of
/// case names or bounds.
#[test]
fn chosen_bounds() {
    match env::var("BOUNDS").as_deref().unwrap_or("plain-keys") {
        "all" => {
            for (name, _) in CASES {
                exhaust(name);
            }
        }
        chosen => {
            for bounds in chosen.split(',') {
                exhaust(bounds);
            }
        }
    }
}

#[test]
fn shards_in_quorum_mode_lose_no_write() {
    exhaust("shards=2 members=all moves=2 faults=1 whole keys empty linger");
    exhaust("shards=2 members=all moves=1 faults=1 whole lazy late");
}

#[test]
fn shards_outside_quorum_mode_keep_the_last_copy() {
    exhaust("plain-2");
}

#[test]
fn shards_in_and_outside_quorum_mode_work_together() {
    exhaust("shards=2 members=1 moves=1 faults=1 whole keys");
}

#[test]
fn shards_dissolve_and_are_forgotten() {
    exhaust("shards=3 members=all moves=1 whole leave");
    exhaust("shards=3 members=all moves=1 faults=1 whole forget");
}

#[test]
fn keys_from_a_former_shard_neither_return_nor_cost_the_last_copy() {
    exhaust("shards=2 members=all moves=1 faults=1 whole keys empty leftovers");
    exhaust("shards=2 moves=1 faults=1 whole keys leftovers");
}

#[test]
fn an_operator_sends_any_command() {
    exhaust("shards=2 members=all moves=1 commands=2 whole keys");
    exhaust("shards=2 members=all moves=1 commands=1 whole reset forget");
    exhaust("shards=2 faults=2 force");
}

#[test]
fn redis_cli_loses_no_key() {
    exhaust("shards=2 moves=1 repairs=3 keys");
}

#[test]
fn foreign_nodes_come_and_go() {
    exhaust("shards=3 members=all foreign=2 moves=1 faults=1 whole forget");
    exhaust("shards=2 members=all foreign=0 moves=1 faults=1 whole keys swap");
    exhaust("shards=3 members=all foreign=01 moves=1 commands=1 whole");
}
