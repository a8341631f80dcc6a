//! Times a function.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bench::{Options, figure, print_head, print_row};

const SAMPLES: usize = 11;
/// A sample repeats a short function for at least this time.
const SAMPLE_TIME: Duration = Duration::from_millis(50);

/// A table of times.
pub struct Timer<'a>(&'a Options);

impl<'a> Timer<'a> {
    pub fn new(title: &str, options: &'a Options) -> Self {
        print_head(title, &["median, ns", "least", "most"]);
        Timer(options)
    }

    /// Prints the time for one item. Each call of `work` handles `items` items.
    pub fn measure<T>(&self, name: &str, items: u64, mut work: impl FnMut() -> T) {
        if !self.0.wants(name) {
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
        self.measure_samples(name, items * calls, || repeat(calls));
    }

    /// Like `measure`, for work that needs a preparation. `sample` returns the time without it.
    pub fn measure_samples(&self, name: &str, items: u64, mut sample: impl FnMut() -> Duration) {
        if !self.0.wants(name) {
            return;
        }
        let mut times: [Duration; SAMPLES] = std::array::from_fn(|_| sample());
        times.sort_unstable();
        let ns = |index: usize| times[index].as_secs_f64() * 1e9 / items as f64;
        print_row(name, &[SAMPLES / 2, 0, SAMPLES - 1].map(ns).map(figure));
    }
}
