//! An exhaustive search over the real state machine of `src/consensus/slot_map`. The search tries
//! all orders of moves, messages and faults within some [bounds](bounds::Bounds), for one slot with
//! one watched key. `promises.rs` has the properties. `src/guide/testing.md` says how to run larger
//! bounds.
//!
//! This program needs only the standard library, so `rustc --test` builds it in seconds.
//!
//! # What the search assumes
//!
//! - A shard is its primary, and the logs that a successor may have. With members, that is the
//!   committed log or a later one, and a replaced primary has no lease (see `tests/models/shard`).
//!   Without members, it is any log that the shard ever had, and a replaced primary may run on.
//! - There are no voters. A winner knows any one version that was ever announced. This covers each
//!   set of voters, whatever they have forgotten.
//! - An announced version reaches a node at any time, or never. A node acts on an answer at any
//!   later time. A connection breaks at either end.
//! - A question and its answer arrive at once, but for one `late` message.
//! - A node saves nodes.conf at once. With `unsaved`, it saves only when it must.
//! - A winner knows the same shards as its predecessor.
//! - Each new config epoch is greater than all others. Foreign nodes send no UPDATE.
//! - With foreign nodes and after most commands, fewer promises hold: see `History` and its uses.
//! - Two states with the same fingerprint of 64 bits are the same.

mod bounds;
mod examples;
mod faults;
mod foreign;
mod messages;
mod node;
mod operator;
mod promises;
mod search;
mod steps;
mod tool;
mod world;

use std::env;
use std::time::Instant;

use bounds::CASES;
use search::Search;

/// Names a shard.
type Id = u8;

fn exhaust(bounds: &str) {
    let began = Instant::now();
    let states = Search::new(bounds).exhaust();
    println!("| {bounds} | {states} states | {:.1} s |", began.elapsed().as_secs_f64());
}

/// `BOUNDS` is `all`, or has cases or bounds, separated by commas.
#[test]
fn chosen_bounds() {
    match env::var("BOUNDS").as_deref().unwrap_or("plain-keys") {
        "all" => CASES.iter().for_each(|(name, _)| exhaust(name)),
        chosen => chosen.split(',').for_each(exhaust),
    }
}

#[test]
fn shards_with_members_lose_no_write() {
    exhaust("shards=2 members=all moves=2 faults=1 whole keys empty linger");
    exhaust("shards=2 members=all moves=1 faults=1 whole lazy late");
}

#[test]
fn shards_without_members_keep_the_last_copy() {
    exhaust("plain-2");
}

#[test]
fn shards_with_and_without_members_work_together() {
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
