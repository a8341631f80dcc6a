//! Two model checkers for the change feed, which run the real rules of `src/consensus/lineage`
//! for one slot. `source` explores writes, failovers and migrations, and checks what every possible
//! `reader` would get. `standby` explores two followers, promotion and failback.
//! `src/guide/testing.md` explains how to run larger bounds.
//!
//! # Assumptions
//!
//! - A shard is one `log`, in which each execution unit takes one byte. A restart is a failover to
//!   a node with the same files. The writes of a replaced primary count as lost writes.
//! - Ownership is simplified, since `tests/models/slot` checks it. After a loss or a forced
//!   assignment, several shards may serve the slot, and a reader may ask any of them.
//! - Retention is arbitrary: wherever a reader may read a log, it may also be told that it is
//!   `behind`, so the requirements of both answers are checked.
//! - A notice of a key-by-key migration reaches the process that it was sent to, or nobody.
//! - CHANGES APPLY and the follower need a keyspace, so `standby` restates their rules. The
//!   simulator tests their implementation.

mod bounds;
mod log;
mod reader;
mod source;
mod standby;

use std::env;
use std::time::Instant;

use self::bounds::{Bounds, CASES};

fn exhaust(text: &str) {
    let began = Instant::now();
    let bounds = Bounds::parse(text);
    let states =
        if bounds.sections > 0 { standby::exhaust(bounds) } else { source::exhaust(bounds) };
    println!("| {text} | {states} states | {:.1} s |", began.elapsed().as_secs_f64());
}

/// Checks the environment variable `BOUNDS`, which is either `all` or a comma-separated list.
#[test]
fn chosen_bounds() {
    let chosen = env::var("BOUNDS").unwrap_or("writes=1 moves=1".into());
    let cases = if chosen == "all" { CASES.to_vec() } else { chosen.split(',').collect() };
    for bounds in cases {
        exhaust(bounds);
    }
}

#[test]
fn failovers_and_atomic_moves_cause_no_reset_under_quorum() {
    exhaust("writes=1 moves=2 failovers=1");
    exhaust("moves=1 failovers=2");
}

#[test]
fn a_loss_is_reported_as_a_divergence() {
    exhaust("writes=1 moves=1 losses=1");
    exhaust("moves=1 flushes=1 forces=1");
}

#[test]
fn a_key_by_key_move_hides_no_loss() {
    exhaust("writes=1 reshards=1");
    exhaust("reshards=1 losses=1");
}

#[test]
fn forgotten_spans_and_forks_prove_nothing() {
    exhaust("aged=1 moves=1 failovers=1");
}

#[test]
fn two_followers_keep_a_standby_equal_to_its_source() {
    exhaust("sections=4 writes=1 losses=1");
}

#[test]
fn a_failback_needs_a_copy_only_after_unreplicated_writes() {
    exhaust("sections=3 writes=1 switches=2");
}
