//! Lets the shard with the HTTP port describe all shards, without waiting for a blocked one.
//!
//! Each shard updates its readiness in its cron. Metrics cost more to render, so the shards only
//! do that on request.

use std::sync::MutexGuard;

use super::{LocalShard, ShardSet, lock};

/// How long an HTTP request waits for the metrics of a shard, before it uses the previous ones.
const WAIT_MS: u64 = 500;
/// For how long collected metrics answer further requests.
const REUSE_MS: u64 = 100;

/// What a shard has last reported. Only that shard may replace the buffers, because their memory
/// belongs to its account.
#[derive(Default)]
pub struct ShardReport {
    /// When the shard last ran its cron, on the monotonic clock.
    pub alive_ms: u64,
    /// The names of the failed readiness checks, with their reasons.
    pub failed_checks: Vec<(&'static str, String)>,
    /// The metrics in Prometheus's text format.
    pub metrics: Vec<u8>,
    /// Whether `metrics` has been requested since it was rendered.
    pub is_requested: bool,
}

/// The progress of collecting the metrics.
#[derive(Clone, Copy, Default)]
pub(super) enum ReportRound {
    #[default]
    Idle,
    Collecting {
        until_ms: u64,
    },
    Collected {
        until_ms: u64,
    },
}

impl ShardSet {
    pub fn report(&self, index: usize) -> MutexGuard<'_, ShardReport> {
        lock(&self.members[index].report)
    }
}

impl LocalShard {
    /// Asks the other shards for their metrics. Call this again until it returns true.
    pub fn collect_metrics(&self, now_ms: u64) -> bool {
        let set = &self.set;
        let mut others = (0..set.len()).filter(|&index| index != self.index);
        let mut round = lock(&set.reports);

        match *round {
            ReportRound::Collected { until_ms } if now_ms < until_ms => true,
            // A round that is long overdue has lost its requester, and its metrics are outdated.
            ReportRound::Collecting { until_ms } if now_ms < until_ms + WAIT_MS => {
                if now_ms < until_ms && others.any(|index| set.report(index).is_requested) {
                    return false;
                }
                *round = ReportRound::Collected { until_ms: now_ms + REUSE_MS };
                true
            }
            _ => {
                for index in others {
                    set.report(index).is_requested = true;
                    set.members[index].notify();
                }
                *round = ReportRound::Collecting { until_ms: now_ms + WAIT_MS };
                false
            }
        }
    }
}
