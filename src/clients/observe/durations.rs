//! The histogram of a command's durations. If `latency-tracking` is on, the node adds the duration
//! of every call. INFO latencystats and LATENCY HISTOGRAM show the histogram. The buckets have the
//! same sizes as in Redis (HdrHistogram with two significant digits), so the percentiles are equal.
//!
//! A *bucket* counts the durations in a small range, whose width doubles at each power of two. A
//! *group* sums the buckets between two powers of two.

use std::ops::Range;

/// The longest duration (Redis: LATENCY_HISTOGRAM_MAX_VALUE). Longer durations are clamped.
const NANOS_MAX: u64 = 1_000_000_000;
/// Durations below this number of nanoseconds have one bucket per nanosecond. Above it, there are
/// 128 buckets between two powers of two.
const EXACT_BELOW: u64 = 256;
const BUCKETS: usize = bucket(NANOS_MAX) + 1;
/// LATENCY HISTOGRAM shows one level (a duration and a count) per group of buckets. Its first level
/// combines the groups `0..=FIRST_LEVEL`.
const FIRST_LEVEL: usize = group(bucket(1024));

/// The number of durations in each bucket.
#[derive(Clone, Debug)]
pub struct Durations {
    buckets: [u64; BUCKETS],
    /// The number of durations in each group of buckets. With these sums, the search for a
    /// percentile visits only the buckets of one group.
    groups: [u64; group(BUCKETS - 1) + 1],
}

impl Default for Durations {
    fn default() -> Self {
        Durations { buckets: [0; BUCKETS], groups: [0; group(BUCKETS - 1) + 1] }
    }
}

/// Returns how many low bits of a duration its bucket ignores.
#[inline]
const fn ignored_bits(nanos: u64) -> u32 {
    // A bucket keeps the eight most significant bits. The OR makes the result 0 for short
    // durations.
    EXACT_BELOW.leading_zeros() + 1 - (nanos | (EXACT_BELOW - 1)).leading_zeros()
}

/// Returns the bucket of a duration.
#[inline]
const fn bucket(nanos: u64) -> usize {
    let ignored = ignored_bits(nanos);
    (ignored as u64 * (EXACT_BELOW / 2) + (nanos >> ignored)) as usize
}

/// Returns the group of a bucket. The last bucket of each group starts at a power of two. The
/// levels of LATENCY HISTOGRAM have the same boundaries.
#[inline]
const fn group(bucket: usize) -> usize {
    bucket.div_ceil(EXACT_BELOW as usize / 2)
}

/// Returns the last bucket of a group.
const fn last_in(group: usize) -> usize {
    let last = group * EXACT_BELOW as usize / 2;
    if last < BUCKETS { last } else { BUCKETS - 1 }
}

/// Returns the longest duration in the bucket of `nanos`.
fn longest_like(nanos: u64) -> u64 {
    nanos | ((1 << ignored_bits(nanos)) - 1)
}

/// Returns the shortest duration in a bucket.
fn shortest_in(bucket: usize) -> u64 {
    let half = EXACT_BELOW as usize / 2;
    let ignored = (bucket / half).saturating_sub(1);
    ((bucket - ignored * half) as u64) << ignored
}

/// Adds up `counts` until the sum reaches `rank`. Returns the index of the last added count, and
/// `rank` minus all earlier counts.
fn find_rank(counts: impl Iterator<Item = u64>, mut rank: u64) -> Option<(usize, u64)> {
    for (index, count) in counts.enumerate() {
        if count >= rank {
            return Some((index, rank));
        }
        rank -= count;
    }
    None
}

impl Durations {
    /// Counts a duration.
    #[inline]
    pub fn add(&mut self, nanos: u64) {
        let bucket = bucket(nanos.min(NANOS_MAX));
        self.buckets[bucket] += 1;
        self.groups[group(bucket)] += 1;
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.groups.iter().sum()
    }

    /// Returns the percentiles for these percentages, in nanoseconds. As in Redis, the rank of a
    /// percentile is rounded to the nearest integer.
    pub fn percentiles(&self, percentages: &[f64]) -> impl Iterator<Item = u64> {
        percentages.iter().map(|&percentage| {
            let shortest = self.bucket_of(percentage).map_or(0, shortest_in);
            if percentage == 0.0 { shortest } else { longest_like(shortest) }
        })
    }

    /// Returns the group of buckets that contains a percentile, and the rank within this group.
    fn group_of(&self, percentage: f64) -> Option<(Range<usize>, u64)> {
        let share = percentage.min(100.0) / 100.0;
        let rank = ((share * self.count() as f64 + 0.5) as u64).max(1);
        let (group, rank) = find_rank(self.groups.iter().copied(), rank)?;
        let first = if group == 0 { 0 } else { last_in(group - 1) + 1 };
        Some((first..last_in(group) + 1, rank))
    }

    /// Returns the bucket that contains a percentile.
    fn bucket_of(&self, percentage: f64) -> Option<usize> {
        // Summing a chunk of counts is faster than comparing after each one.
        const CHUNK: usize = 16;
        let (Range { start, end }, rank) = self.group_of(percentage)?;
        let sums = self.buckets[start..end].chunks(CHUNK).map(|chunk| chunk.iter().sum());
        let (chunk, rank) = find_rank(sums, rank)?;
        let first = start + chunk * CHUNK;
        find_rank(self.buckets[first..].iter().copied(), rank).map(|(place, _)| first + place)
    }

    /// Returns the levels of LATENCY HISTOGRAM: pairs of a duration in microseconds and the number
    /// of durations up to it. A level is left out if it has the same count as the previous level.
    pub fn levels(&self) -> impl Iterator<Item = (u64, u64)> {
        // The last bound is the end of the histogram.
        let range_max = NANOS_MAX.next_power_of_two() - 1;
        let (below_first_level, level_groups) = self.groups.split_at(FIRST_LEVEL);
        let mut counted = below_first_level.iter().sum();
        let mut shown = 0;
        level_groups.iter().enumerate().filter_map(move |(level, count)| {
            counted += count;
            let micros = longest_like(1024 << level).min(range_max) / 1000;
            let is_new = std::mem::replace(&mut shown, counted) < counted;
            is_new.then_some((micros, counted))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_micros(micros: &[u64]) -> Durations {
        let mut durations = Durations::default();
        micros.iter().for_each(|us| durations.add(us * 1000));
        durations
    }

    #[test]
    fn buckets_are_gapless() {
        let mut next = 0;
        for bucket_number in 0..BUCKETS {
            let shortest = shortest_in(bucket_number);
            assert_eq!(shortest, next);
            assert_eq!([bucket(shortest), bucket(longest_like(shortest))], [bucket_number; 2]);
            next = longest_like(shortest) + 1;
        }
        assert!(next > NANOS_MAX);
        let mut durations = Durations::default();
        durations.add(u64::MAX);
        assert_eq!(durations.count(), 1);
    }

    /// The expected values are those of Redis 7.2 for the same durations.
    #[test]
    fn percentiles_are_those_of_redis() {
        let shown = |micros: &[u64], percentile| {
            format!(
                "{:.3}",
                of_micros(micros).percentiles(&[percentile]).sum::<u64>() as f64 / 1000.0
            )
        };
        assert_eq!(shown(&[3], 50.0), "3.007");
        assert_eq!(shown(&[18], 99.9), "18.047");
        assert_eq!(shown(&[24, 41], 50.0), "24.063");
        assert_eq!(shown(&[24, 41], 99.0), "41.215");
        assert_eq!(shown(&[399], 100.0), "399.359");
        assert_eq!(shown(&[1, 2, 3, 4], 30.0), "1.003");
        assert_eq!(shown(&[1277], 0.0), "1269.760");
    }

    #[test]
    fn levels_are_cumulative_in_powers_of_two() {
        let levels = |micros: &[u64]| of_micros(micros).levels().collect::<Vec<_>>();
        assert_eq!(levels(&[4, 4, 4, 7, 8, 8, 34]), [(4, 3), (8, 6), (66, 7)]);
        assert_eq!(levels(&[0, 1, 2]), [(1, 2), (2, 3)]);
        assert_eq!(levels(&[24, 41]), [(33, 1), (66, 2)]);
        assert_eq!(levels(&[200]), [(264, 1)]);
        assert_eq!(levels(&[600_000]), [(1_073_741, 1)]);
        assert_eq!(levels(&[5_000_000]), [(1_073_741, 1)]);
        assert_eq!(levels(&[]), []);
    }
}
