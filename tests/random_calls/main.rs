//! Random calls of the commands in the command table. `generator` makes the calls. `keys` checks
//! that handlers use only the keys that were found for a request. `replay` checks that replicas and
//! files get the data of the primary. `memory` checks that they need no more memory for it. `peers`
//! compares new commands with real servers.
//!
//! `FUZZ_SEED` sets the first seed, `FUZZ_SEEDS` the number of seeds, and `FUZZ_ROUNDS` the number
//! of calls of each command for each seed:
//!
//! ```text
//! FUZZ_SEEDS=100 FUZZ_ROUNDS=50 cargo test-long replay::
//! ```

mod contents;
mod generator;
#[cfg(debug_assertions)] // Other builds do not check the keys.
mod keys;
mod known_differences;
#[cfg(feature = "jemalloc")] // Other builds do not count the memory of each node.
mod memory;
mod peers;
mod replay;
mod values;

use std::ops::Range;

use redis_rust::testing::{Command, families};

/// Returns all commands and subcommands that have a handler.
fn commands() -> impl Iterator<Item = &'static Command> {
    let all = families().into_iter().flat_map(|family| family.iter());
    all.flat_map(|command| {
        let runs_alone = !command.is_container() || command.arity == -1;
        runs_alone.then_some(command).into_iter().chain(command.subcommands)
    })
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn seeds(count: u64) -> Range<u64> {
    let first = setting("FUZZ_SEED", 0);
    first..first + setting("FUZZ_SEEDS", count)
}
