//! Rates per second and recent maxima for INFO (`instantaneous_…` and `client_recent_max_…`). The
//! cron updates them every 100 ms. No function here runs for every command.

/// Number of samples of a rate (Redis: STATS_METRIC_SAMPLES).
const SAMPLES: usize = 16;

/// How fast one counter has grown recently.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rate {
    /// A ring buffer, in which `next` is the index of the next sample.
    samples: [u64; SAMPLES],
    next: usize,
    /// Base and value of the last sample. A base of 0 means that there is no sample.
    last: (u64, u64),
}

impl Rate {
    /// Adds a sample: the growth of `value` divided by the growth of `base`, times `factor`. The
    /// first call only stores the start values.
    pub(super) fn sample(&mut self, base: u64, value: u64, factor: u64) {
        let (last_base, last_value) = self.last;
        if last_base > 0 {
            let elapsed = base.saturating_sub(last_base);
            let grown = u128::from(value.saturating_sub(last_value)) * u128::from(factor);
            let rate = grown.checked_div(u128::from(elapsed)).unwrap_or(0);
            self.samples[self.next] = u64::try_from(rate).unwrap_or(u64::MAX);
            self.next = (self.next + 1) % SAMPLES;
        }
        self.last = (base, value);
    }

    /// Returns the mean of the last samples.
    pub fn mean(&self) -> u64 {
        let sum: u128 = self.samples.iter().map(|&n| u128::from(n)).sum();
        (sum / SAMPLES as u128) as u64
    }
}

/// Number of seconds, with one slot each (Redis: CLIENTS_PEAK_MEM_USAGE_SLOTS).
const PEAK_SECONDS: usize = 8;

/// The largest client buffers of the last seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecentPeaks {
    by_second: [BufferPeak; PEAK_SECONDS],
    /// The second of the last update.
    second: u64,
}

/// The largest client buffers within a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BufferPeak {
    /// Size of a query buffer and its parsed arguments.
    pub input_bytes: usize,
    /// Size of the replies that wait to be sent.
    pub output_bytes: usize,
}

impl BufferPeak {
    /// Raises each size to that of `other`, if it is larger.
    fn rise(&mut self, other: BufferPeak) {
        self.input_bytes = self.input_bytes.max(other.input_bytes);
        self.output_bytes = self.output_bytes.max(other.output_bytes);
    }
}

impl RecentPeaks {
    /// Includes a client's buffer sizes in the peak of this second.
    pub(super) fn note(&mut self, seen: BufferPeak, second: u64) {
        // Clear the slots of the seconds since the last update, which hold peaks from a full cycle
        // ago.
        let passed = second.saturating_sub(self.second).min(PEAK_SECONDS as u64);
        for ago in 0..passed {
            self.by_second[((second - ago) % PEAK_SECONDS as u64) as usize] = BufferPeak::default();
        }
        self.second = self.second.max(second);
        self.by_second[(self.second % PEAK_SECONDS as u64) as usize].rise(seen);
    }

    /// Returns the largest buffers of the last seconds.
    pub fn largest(&self) -> BufferPeak {
        let mut largest = BufferPeak::default();
        for peak in self.by_second {
            largest.rise(peak);
        }
        largest
    }
}

/// Rates per second, except for `turn_us`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rates {
    pub commands: Rate,
    pub net_input: Rate,
    pub net_output: Rate,
    pub net_repl_input: Rate,
    pub net_repl_output: Rate,
    pub turns: Rate,
    /// The duration of an event-loop iteration in microseconds, excluding time spent waiting.
    pub turn_us: Rate,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_the_mean_of_sixteen_samples() {
        let mut rate = Rate::default();
        rate.sample(1_000_000, 500, 1_000_000);
        assert_eq!(rate.mean(), 0);
        rate.sample(1_100_000, 516, 1_000_000);
        assert_eq!(rate.mean(), 10);
        for n in 2..40 {
            rate.sample(1_000_000 + n * 100_000, 500 + n * 16, 1_000_000);
        }
        assert_eq!(rate.mean(), 160);
    }

    #[test]
    fn a_rate_handles_an_unchanged_base_and_a_counter_reset() {
        let mut rate = Rate::default();
        rate.sample(5, 5, 1);
        rate.sample(5, 9, 1);
        rate.sample(6, 0, 1);
        assert_eq!(rate.mean(), 0);
    }

    #[test]
    fn peaks_are_forgotten_after_eight_seconds() {
        let big = BufferPeak { input_bytes: 10, output_bytes: 20 };
        let mut peaks = RecentPeaks::default();
        peaks.note(big, 1000);
        peaks.note(BufferPeak { input_bytes: 30, output_bytes: 1 }, 1001);
        assert_eq!(peaks.largest(), BufferPeak { input_bytes: 30, output_bytes: 20 });
        peaks.note(BufferPeak::default(), 1007);
        assert_eq!(peaks.largest(), BufferPeak { input_bytes: 30, output_bytes: 20 });
        peaks.note(BufferPeak::default(), 1008);
        assert_eq!(peaks.largest(), BufferPeak { input_bytes: 30, output_bytes: 1 });
        peaks.note(BufferPeak::default(), 5000);
        assert_eq!(peaks.largest(), BufferPeak::default());
    }
}
