//! Progress lines and warnings, which go to standard error.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use base::io::clock;

/// How often a lasting problem is reported.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Prints a line. Unlike `eprintln!`, it does not end the job if nobody reads the log.
pub(crate) fn log(line: &str) {
    _ = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Limits how often a job prints.
pub(crate) struct Progress {
    interval: Duration,
    reported_at: Instant,
    warned_at: BTreeMap<String, Instant>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress::every(Duration::from_secs(2))
    }
}

impl Progress {
    pub(crate) fn every(interval: Duration) -> Progress {
        Progress { interval, reported_at: clock::instant(), warned_at: BTreeMap::new() }
    }

    /// Prints a progress line if the interval has passed.
    pub(crate) fn report(&mut self, line: impl FnOnce() -> String) {
        let now = clock::instant();
        if now - self.reported_at >= self.interval {
            self.reported_at = now;
            log(&line());
        }
    }

    /// Prints a line, unless the same one was printed within the last minute.
    pub(crate) fn warn(&mut self, line: &str) {
        let now = clock::instant();
        self.warned_at.retain(|_, warned_at| now - *warned_at < WARNING_INTERVAL);
        if !self.warned_at.contains_key(line) {
            self.warned_at.insert(line.to_owned(), now);
            log(line);
        }
    }

    /// Reports a failure that the job will retry.
    pub(crate) fn waiting(&mut self, reason: &str) {
        self.warn(&format!("Waiting: {reason}"));
    }
}
