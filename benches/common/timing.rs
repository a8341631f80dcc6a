//! Times a function, for the benches of single parts. A word on the command line selects the
//! measurements whose names contain it: `cargo bench --bench resp -- inline`.

use std::hint::black_box;
use std::time::{Duration, Instant};

const SAMPLES: usize = 11;
/// A sample repeats a short function for at least this time.
const SAMPLE_TIME: Duration = Duration::from_millis(50);

/// Prints the time for one item. Each call of `work` handles `items` items.
pub fn measure<T>(name: &str, items: u64, mut work: impl FnMut() -> T) {
    if !is_selected(name) {
        return;
    }
    let mut repeat = |calls: u64| {
        let started = Instant::now();
        (0..calls).for_each(|_| drop(black_box(work())));
        started.elapsed()
    };
    // The search for the number of calls also warms the caches.
    let mut calls = 1;
    while repeat(calls) < SAMPLE_TIME {
        calls *= 2;
    }
    measure_samples(name, items * calls, || repeat(calls));
}

/// Like `measure`, for work that needs a preparation. `sample` returns the time without it.
pub fn measure_samples(name: &str, items: u64, mut sample: impl FnMut() -> Duration) {
    if !is_selected(name) {
        return;
    }
    let mut times: [Duration; SAMPLES] = std::array::from_fn(|_| sample());
    times.sort_unstable();
    let ns = |index: usize| times[index].as_secs_f64() * 1e9 / items as f64;
    println!("{name:<56}{:>10.1} ns ({:.1} to {:.1})", ns(SAMPLES / 2), ns(0), ns(SAMPLES - 1));
}

fn is_selected(name: &str) -> bool {
    std::env::args().skip(1).all(|word| word.starts_with('-') || name.contains(&word))
}
