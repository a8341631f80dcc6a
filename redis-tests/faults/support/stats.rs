//! Summaries of measurements.

use std::time::Duration;

/// Returns the median, or `None` if there are no samples.
pub fn median(samples: &[Duration]) -> Option<Duration> {
    let mut sorted = samples.to_vec();
    sorted.sort();

    let upper = sorted.get(sorted.len() / 2)?;
    let lower = sorted[(sorted.len() - 1) / 2];
    Some((lower + *upper) / 2)
}
