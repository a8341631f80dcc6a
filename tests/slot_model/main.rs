//! An exhaustive search over the real state machine of `src/slot_map`. The search tries all orders
//! of moves, messages and faults within some [bounds](bounds::Bounds), for one slot with one
//! watched key. `promises.rs` has the properties. `src/guide/testing.md` says how to run larger
//! bounds.
//!
//! This program needs only the standard library, so `rustc --test` builds it in seconds.
//!
//! # What the search assumes
//!
//! - A shard is its primary, and the logs that a successor may have. With members, that is the
//!   committed log or a later one, and a replaced primary has no lease (see `tests/shard_model`).
//!   Without members, it is any log that the shard ever had, and a replaced primary may run on.
//! - There are no voters. A winner knows any one version that was ever announced. This covers each
//!   set of voters, whatever they have forgotten.
//! - An announced version reaches a node at any time, or never. A node acts on an answer at any
//!   later time. A connection breaks at either end.
//! - A node saves nodes.conf at once.
//! - Two states with the same fingerprint of 64 bits are the same.

#[allow(dead_code, unused_imports, reason = "a real node needs more than the model")]
#[path = "../../src/slot_map/mod.rs"]
mod slot_map;

#[path = "../shard_model/shared.rs"]
mod shared;

mod bounds;
mod faults;
mod foreign;
mod messages;
mod node;
mod operator;
mod promises;
mod search;
mod steps;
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
