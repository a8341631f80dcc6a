//! The latency monitor. It stores events that took at least latency-monitor-threshold, with the
//! maximum of each second. Code that may block the event loop calls
//! [`LatencyMonitor::record`]. LATENCY shows the result.

use config::Config;

/// Number of samples per event (Redis: LATENCY_TS_LEN).
const SAMPLES: usize = 160;

/// The longest duration of an event within one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LatencySample {
    /// The second since the epoch, or 0 if there is no sample.
    pub unix_seconds: u64,
    pub ms: u64,
}

/// The samples of one event.
#[derive(Clone, Debug)]
pub struct Series {
    pub event: &'static str,
    /// The longest duration since the last reset, in milliseconds.
    pub max_ms: u64,
    /// A ring buffer with at most one sample per second.
    samples: Box<[LatencySample; SAMPLES]>,
    /// Index of the next sample.
    next: usize,
}

/// Statistics of one event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Analysis {
    pub samples: u64,
    pub mean_ms: u64,
    /// The mean absolute deviation from the mean.
    pub deviation_ms: u64,
    /// Age of the oldest sample in seconds.
    pub period_seconds: u64,
}

impl Series {
    fn new(event: &'static str) -> Self {
        Series { event, max_ms: 0, samples: Box::new([LatencySample::default(); SAMPLES]), next: 0 }
    }

    fn add(&mut self, sample: LatencySample) {
        self.max_ms = self.max_ms.max(sample.ms);
        let last = &mut self.samples[(self.next + SAMPLES - 1) % SAMPLES];
        if last.unix_seconds == sample.unix_seconds {
            last.ms = last.ms.max(sample.ms);
            return;
        }
        self.samples[self.next] = sample;
        self.next = (self.next + 1) % SAMPLES;
    }

    /// Iterates over the samples, oldest first.
    pub fn samples(&self) -> impl Iterator<Item = LatencySample> + Clone {
        let (newer, older) = self.samples.split_at(self.next);
        older.iter().chain(newer).copied().filter(|sample| sample.unix_seconds != 0)
    }

    /// Returns the newest sample. A series has at least one sample.
    pub fn latest(&self) -> LatencySample {
        self.samples[(self.next + SAMPLES - 1) % SAMPLES]
    }

    pub fn analyze(&self, now_seconds: u64) -> Analysis {
        let samples = self.samples().count() as u64;
        if samples == 0 {
            return Analysis::default();
        }

        let mean_ms = self.samples().map(|sample| sample.ms).sum::<u64>() / samples;
        let deviations = self.samples().map(|sample| sample.ms.abs_diff(mean_ms));
        let oldest = self.samples().map(|sample| sample.unix_seconds).min().unwrap_or(now_seconds);
        Analysis {
            samples,
            mean_ms,
            deviation_ms: deviations.sum::<u64>() / samples,
            period_seconds: now_seconds.saturating_sub(oldest).max(1),
        }
    }
}

/// The samples of all events.
#[derive(Debug, Default)]
pub struct LatencyMonitor {
    /// The events in the order in which they first occurred.
    series: Vec<Series>,
}

impl LatencyMonitor {
    /// Records an event that began at `started_ms` since the epoch, if it took at least
    /// latency-monitor-threshold. A threshold of 0 disables the monitor.
    pub fn record(&mut self, config: &Config, started_ms: u64, event: &'static str, ms: u64) {
        let threshold_ms = config.latency_monitor_threshold;
        if threshold_ms > 0 && ms >= threshold_ms {
            self.add(event, LatencySample { unix_seconds: (started_ms + ms) / 1000, ms });
        }
    }

    /// Adds a sample to the series of an event, whatever the threshold is.
    pub fn add(&mut self, event: &'static str, sample: LatencySample) {
        let known = self.series.iter().position(|series| series.event == event);
        let at = known.unwrap_or_else(|| {
            self.series.push(Series::new(event));
            self.series.len() - 1
        });
        self.series[at].add(sample);
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Series> {
        self.series.iter()
    }

    /// Returns the series of an event. The name is case-sensitive.
    pub fn get(&self, event: &[u8]) -> Option<&Series> {
        self.series.iter().find(|series| series.event.as_bytes() == event)
    }

    /// Removes an event. The name may be in any case. Returns whether the event existed.
    pub fn reset(&mut self, event: &[u8]) -> bool {
        let before = self.series.len();
        self.series.retain(|series| !series.event.as_bytes().eq_ignore_ascii_case(event));
        self.series.len() < before
    }

    /// Removes all events and returns their number.
    pub fn reset_all(&mut self) -> usize {
        std::mem::take(&mut self.series).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn monitor(samples: &[(u64, u64)]) -> LatencyMonitor {
        let mut monitor = LatencyMonitor::default();
        for &(unix_seconds, ms) in samples {
            monitor.add("command", LatencySample { unix_seconds, ms });
        }
        monitor
    }

    #[test]
    fn the_maximum_of_each_second_is_kept() {
        let monitor = monitor(&[(100, 5), (100, 9), (100, 7), (101, 3)]);
        let series = monitor.get(b"command").unwrap();
        let seen: Vec<_> = series.samples().map(|s| (s.unix_seconds, s.ms)).collect();
        assert_eq!(seen, [(100, 9), (101, 3)]);
        assert_eq!(series.latest(), LatencySample { unix_seconds: 101, ms: 3 });
        assert_eq!(series.max_ms, 9);
    }

    #[test]
    fn only_the_newest_samples_are_kept() {
        let samples: Vec<_> = (1..=400).map(|n| (n, n)).collect();
        let monitor = monitor(&samples);
        let series = monitor.get(b"command").unwrap();
        let seen: Vec<_> = series.samples().map(|s| s.unix_seconds).collect();
        assert_eq!(seen, (241..=400).collect::<Vec<_>>());
    }

    #[test]
    fn statistics_are_rounded_down() {
        let monitor = monitor(&[(100, 10), (101, 20), (110, 33)]);
        let series = monitor.get(b"command").unwrap();
        let expected = Analysis { samples: 3, mean_ms: 21, deviation_ms: 8, period_seconds: 20 };
        assert_eq!(series.analyze(120), expected);
        assert_eq!(series.analyze(100).period_seconds, 1);
    }

    #[test]
    fn reset_ignores_case_and_get_does_not() {
        let mut monitor = monitor(&[(1, 1)]);
        monitor.add("fast-command", LatencySample { unix_seconds: 1, ms: 1 });
        assert!(monitor.get(b"Command").is_none());
        assert!(monitor.reset(b"COMMAND"));
        assert!(!monitor.reset(b"command"));
        assert_eq!(monitor.reset_all(), 1);
        assert_eq!(monitor.iter().len(), 0);
    }
}
