//! Gives [`Stats`](crate::observe::Stats) the time, the settings and the clients that it needs.

use base::resp::Args;

use super::{Actor, Core, Unit};
use crate::clients::Client;
use crate::config::SlotMetrics;
use crate::observe::command_log::{self, LogEntry, LogKind};
use crate::observe::hot_keys::{HotKeys, Moment};
use crate::observe::slot_usage::SlotUsage;
use crate::observe::stats::Triggers;

/// The latency monitor counts in milliseconds, so it ignores shorter commands.
pub const LATENCY_NANOS_MIN: u64 = 1_000_000;
/// A request that a script builds has no headers, so its memory is smaller than its size in the
/// protocol. The trigger for sizes leaves this many bytes and half of the threshold for them.
const HEADERS_BYTES: u64 = 4096;

impl Core {
    /// CONFIG RESETSTAT
    pub fn reset_stats(&mut self) {
        self.stats.reset();
        self.keyspace.reset_stats();
        self.scripts.evicted = 0;
        self.memory.reset_stats();
        self.snapshots.reset_stats();
    }

    /// Reports an event that began at about `now` to the latency monitor.
    pub fn latency_event(&mut self, event: &'static str, ms: u64) {
        self.stats.latency.record(&self.config, self.now.unix_ms(), event, ms);
    }

    /// Adds a command that began at about `now` to a log, if `figure` reaches the log's threshold.
    pub fn log_command(
        &mut self,
        kind: LogKind,
        figure: u64,
        unit: &Unit,
        client: &Client,
        args: Args<'_>,
    ) {
        if figure < kind.threshold(&self.config) {
            return;
        }
        let mut ended_us = self.now.unix_us;
        if kind == LogKind::Slow {
            ended_us += figure;
            let slow = &mut self.stats.slow_commands;
            (slow.count, slow.total_us) = (slow.count + 1, slow.total_us + figure);
            slow.longest_us = slow.longest_us.max(figure);
        }
        // Redis runs the commands of scripts as a client without a connection.
        let by_script = matches!(unit.actor, Actor::Script(_));
        let entry = LogEntry {
            id: 0,
            unix_seconds: ended_us / 1_000_000,
            figure,
            args: command_log::shorten(args, &self.config, |index| unit.redacted.contains(index)),
            peer: if by_script { "?:0".into() } else { client.origin().into() },
            name: if by_script { Box::default() } else { client.name.clone().unwrap_or_default() },
        };
        self.stats.command_log_mut(kind).push(entry, kind.entries_max(&self.config));
    }

    /// Whether commands add their cost to their slots.
    pub fn counts_slots(&self) -> bool {
        let metrics = self.config.cluster_slot_stats_enabled;
        self.config.cluster_enabled && metrics.intersects(SlotMetrics::CPU | SlotMetrics::NET)
    }

    /// Computes which commands must be recorded from now on.
    pub fn update_triggers(&mut self) {
        let finds_hot_keys = self.stats.hot_keys.as_deref().is_some_and(HotKeys::is_running);
        let samples = self.stats.slot_usage.as_ref().is_some_and(SlotUsage::wants_samples);
        if finds_hot_keys || samples || self.counts_slots() || self.clients.has_monitors() {
            return self.stats.renew_triggers();
        }
        let threshold = |kind: LogKind| kind.threshold(&self.config);
        let bytes = threshold(LogKind::LargeRequest).min(threshold(LogKind::LargeReply));
        self.stats.triggers = Triggers {
            nanos: threshold(LogKind::Slow).saturating_mul(1000).min(LATENCY_NANOS_MIN),
            bytes: (bytes / 2).saturating_sub(HEADERS_BYTES) as usize,
        };
    }

    /// Resets the figures of the slots that this shard does not own.
    pub fn forget_lost_slots(&mut self) {
        if let Some(cluster) = &self.cluster {
            self.stats.slots.retain(|slot| cluster.router().is_in_shard(slot));
        }
    }

    /// The processor time is that of the cron's last sample.
    pub fn moment(&self) -> Moment {
        Moment { at_ms: self.now.ms(), cpu: self.stats.system.cpu }
    }

    /// Ends a recording of hot keys whose duration has passed.
    pub fn poll_hot_keys(&mut self) {
        let now = self.moment();
        self.stats.hot_keys.iter_mut().for_each(|hot_keys| hot_keys.poll(now));
    }
}
