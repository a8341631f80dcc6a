//! Runs a test for each of its variants and seeds.
//!
//! Whatever decides which branch of a test runs belongs in a table of variants, because every row
//! of a table runs. A branch that depends on the seed may never run with the few default seeds. The
//! seed supplies only randomness, such as timing and the choice among equal victims.
//!
//! | variable | effect |
//! |---|---|
//! | `SEEDS=0..100`, `SEEDS=3,7` | runs each variant with these seeds |
//! | `SEED=42` | runs each variant with this seed, and prints the trace |
//! | `VARIANT=2` | runs only this row of the table, counted from 0 |

use std::fmt::Debug;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs a test that has only one variant. See [`for_each_variant`].
pub fn for_each_seed(default_seeds: Range<u64>, test: impl Fn(u64)) {
    for_each_variant(&[()], default_seeds, |(), seed| test(seed));
}

/// Runs a test for each variant and seed, and reports each run that fails with a command that
/// replays it. Seeds from the environment override `default_seeds`.
pub fn for_each_variant<V: Clone + Debug>(
    variants: &[V],
    default_seeds: Range<u64>,
    test: impl Fn(V, u64),
) {
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let seeds = chosen_seeds().unwrap_or_else(|| default_seeds.collect());

    let mut failures = Vec::new();
    for seed in seeds {
        for row in chosen_rows(variants.len()) {
            let variant = &variants[row];
            // No two runs share their random numbers, so more rows also try more timings.
            let run_seed = seed.wrapping_mul(variants.len() as u64).wrapping_add(row as u64);

            if catch_unwind(AssertUnwindSafe(|| test(variant.clone(), run_seed))).is_err() {
                failures.push(format!(
                    "variant {variant:?} fails with seed {seed}. Replay:\n  \
                     VARIANT={row} SEED={seed} cargo test-long {name} -- --exact --nocapture"
                ));
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Returns a table that pairs each of `first` with each of `second`.
pub fn combinations<A: Copy, B: Copy>(first: &[A], second: &[B]) -> Vec<(A, B)> {
    second.iter().flat_map(|&b| first.iter().map(move |&a| (a, b))).collect()
}

fn chosen_seeds() -> Option<Vec<u64>> {
    let number = |text: &str| text.trim().parse::<u64>().expect("a seed is a number");
    let text = std::env::var("SEED").or_else(|_| std::env::var("SEEDS")).ok()?;
    Some(match text.split_once("..") {
        Some((first, end)) => (number(first)..number(end)).collect(),
        None => text.split(',').map(number).collect(),
    })
}

fn chosen_rows(count: usize) -> Range<usize> {
    let Ok(text) = std::env::var("VARIANT") else { return 0..count };
    let row = text.parse().expect("VARIANT is the number of a row");
    assert!(row < count, "VARIANT is {row}, but the last row of this test is {}", count - 1);
    row..row + 1
}
