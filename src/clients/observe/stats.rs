//! [`Stats`] and its counters.
//!
//! Besides plain counters, `Stats` owns the command logs, the latency monitor and the measurements
//! of slots and keys. A *turn* is one event-loop iteration.

use std::collections::BTreeMap;

use base::CommandId;
use base::io::clock::{self, Now};
use base::limits::ERROR_CODES_MAX;
use base::resp::Error;
use cluster::Cluster;
use cluster::autopilot::TopKeys;
use config::Config;
use storage::keyspace::Keyspace;

use super::command_log::{CommandLog, LogKind};
use super::durations::Durations;
use super::hot_keys::{HotKeys, TimeSample};
use super::latency::LatencyMonitor;
use super::rates::{BufferPeak, Rates, RecentPeaks};
use super::slot_stats::SlotStats;
use super::slot_usage::{IndexBytes, SlotUsage};
use super::system::System;
use super::top_keys::KeyWatch;

/// The latency monitor counts in milliseconds, so it ignores shorter commands.
pub const LATENCY_NANOS_MIN: u64 = 1_000_000;
/// A request built by a script has no RESP headers, so it takes less memory than its encoded size.
/// To allow for that, the size trigger is half the threshold minus this many bytes.
const HEADERS_BYTES: u64 = 4096;

#[derive(Clone, Debug, Default)]
pub struct CommandStats {
    pub calls: u64,
    /// Duration of all runs in nanoseconds.
    pub nanos: u64,
    /// Number of times that the command was refused before it ran.
    pub rejected: u64,
    /// Number of runs with an error reply.
    pub failed: u64,
    /// Created at the first run with latency-tracking.
    pub durations: Option<Box<Durations>>,
}

/// The thresholds above which a command needs more than its counters: a log entry, a MONITOR line,
/// or slot and hot-key accounting. Each command thus costs two comparisons, and disabled features
/// cost nothing. The default thresholds are 0, which every command reaches.
#[derive(Clone, Copy, Debug, Default)]
pub struct Triggers {
    pub nanos: u64,
    /// The limit for the request and for the reply.
    pub bytes: usize,
}

/// All commands that have reached the slow log.
#[derive(Clone, Copy, Debug, Default)]
pub struct SlowCommands {
    pub count: u64,
    pub total_us: u64,
    pub longest_us: u64,
}

/// All statistics of a node. The plain counters are public, because they have no invariants.
#[derive(Debug, Default)]
pub struct Stats {
    pub triggers: Triggers,
    /// The index is the `LogKind`.
    command_logs: [CommandLog; 3],
    pub slow_commands: SlowCommands,
    pub slots: SlotStats,
    /// The current or most recent measurement for rebalancing.
    pub slot_usage: Option<SlotUsage>,
    /// `Some` while somebody is viewing the cluster's top keys.
    pub key_watch: Option<Box<KeyWatch>>,
    /// The running or the last recording of HOTKEYS.
    pub hot_keys: Option<Box<HotKeys>>,
    pub latency: LatencyMonitor,
    /// The cron replaces this sample.
    pub system: System,
    rates: Rates,
    peaks: RecentPeaks,
    /// The index is the `CommandId`.
    pub commands: Vec<CommandStats>,
    /// The number of error replies for each error code.
    errors: BTreeMap<Box<[u8]>, u64>,
    pub errors_total: u64,
    pub commands_processed: u64,
    pub connections_received: u64,
    /// Number of connections refused because of maxclients.
    pub connections_rejected: u64,
    pub net_input_bytes: u64,
    /// Number of failed commands from the primary.
    pub unexpected_errors: u64,
    /// Number of requests that the proxy has forwarded.
    pub forwarded_requests: u64,
    /// Subscribers on the standalone port that were closed, because they may have missed messages.
    pub missed_message_disconnections: u64,
    pub net_repl_input_bytes: u64,
    pub net_output_bytes: u64,
    pub reads_processed: u64,
    pub writes_processed: u64,
    /// Number of clients closed because of maxmemory-clients.
    pub evicted_clients: u64,
    /// Number of packed values that were checked because of sanitize-dump-payload. This server
    /// always checks them, but only counts them with this setting.
    pub dump_payload_sanitizations: u64,
    pub full_syncs: u64,
    pub partial_syncs: u64,
    /// Number of partial sync requests that needed a full sync instead.
    pub partial_syncs_refused: u64,
    pub net_repl_output_bytes: u64,
    pub acl_denied_auth: u64,
    pub acl_denied_commands: u64,
    pub acl_denied_keys: u64,
    pub acl_denied_channels: u64,
    pub acl_denied_databases: u64,
    pub acl_denied_certificates: u64,
    pub reply_buffer_shrinks: u64,
    pub reply_buffer_expands: u64,
    pub loop_turns: u64,
    /// Total duration of all event-loop iterations in nanoseconds, excluding time spent waiting.
    pub loop_nanos: u64,
    pub turns: TurnCounts,
    pub query_limit_disconnections: u64,
    pub output_limit_disconnections: u64,
    pub turn_nanos_max: u64,
    pub turn_commands_max: u64,
    pub cron_nanos: u64,
    pub command_nanos: u64,
    /// The value of `commands_processed` at the start of the event-loop iteration.
    turn_commands_before: u64,
}

/// The limits between the groups of [`TurnCounts`], as powers of two in nanoseconds: from 65
/// microseconds to 4.3 seconds.
const TURN_LEVELS: std::ops::Range<u32> = 16..33;

/// A histogram of the durations of event-loop iterations.
#[derive(Clone, Copy, Debug, Default)]
pub struct TurnCounts {
    counts: [u64; (TURN_LEVELS.end - TURN_LEVELS.start) as usize + 1],
}

impl TurnCounts {
    #[inline]
    fn add(&mut self, nanos: u64) {
        let level = (nanos >> TURN_LEVELS.start).checked_ilog2().map_or(0, |level| level + 1);
        self.counts[(level as usize).min(self.counts.len() - 1)] += 1;
    }

    /// Returns pairs of a duration in nanoseconds and the number of iterations that were shorter.
    /// Iterations longer than the last duration are left out.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut counted = 0;
        TURN_LEVELS.zip(&self.counts).map(move |(level, count)| {
            counted += count;
            (1 << level, counted)
        })
    }
}

/// The longest error code, including the space after it.
const CODE_BYTES_MAX: usize = 32;
/// The code for all errors whose own code has no room in the table. Valkey has the same name.
const OVERFLOW_CODE: &[u8] = b"ERRORSTATS_OVERFLOW";

impl Stats {
    pub fn new(commands: usize) -> Self {
        Stats { commands: vec![CommandStats::default(); commands], ..Stats::default() }
    }

    /// Resets the counters and the rates that follow from them.
    pub fn reset(&mut self) {
        let old = std::mem::replace(self, Stats::new(self.commands.len()));
        self.command_logs = old.command_logs;
        self.latency = old.latency;
        self.system = old.system;
        self.peaks = old.peaks;
        self.hot_keys = old.hot_keys;
    }

    /// Call this when more commands may have to be recorded. The next command that ends computes
    /// the triggers again.
    pub fn renew_triggers(&mut self) {
        self.triggers = Triggers::default();
    }

    /// Computes which commands must be recorded from now on.
    pub fn update_triggers(&mut self, config: &Config, has_monitors: bool) {
        let finds_hot_keys = self.hot_keys.as_deref().is_some_and(HotKeys::is_running);
        let samples = self.slot_usage.as_ref().is_some_and(SlotUsage::wants_samples);
        if finds_hot_keys || samples || config.counts_slots() || has_monitors {
            self.renew_triggers();
            return;
        }

        let threshold = |kind: LogKind| kind.threshold(config);
        let bytes = threshold(LogKind::LargeRequest).min(threshold(LogKind::LargeReply));
        self.triggers = Triggers {
            nanos: threshold(LogKind::Slow).saturating_mul(1000).min(LATENCY_NANOS_MIN),
            bytes: (bytes / 2).saturating_sub(HEADERS_BYTES) as usize,
        };
    }

    /// Reports an event that began at about `now` to the latency monitor.
    pub fn latency_event(&mut self, config: &Config, now: Now, event: &'static str, ms: u64) {
        self.latency.record(config, now.unix_ms(), event, ms);
    }

    /// Returns the current time, together with the CPU time of the cron's last sample.
    pub fn moment(&self, now: Now) -> TimeSample {
        TimeSample { at_ms: now.ms(), cpu: self.system.cpu }
    }

    /// Ends a recording of hot keys whose duration has passed.
    pub fn poll_hot_keys(&mut self, now: Now) {
        let moment = self.moment(now);
        if let Some(hot_keys) = &mut self.hot_keys {
            hot_keys.poll(moment);
        }
    }

    /// Resets the statistics of the slots that this shard does not own.
    pub fn forget_lost_slots(&mut self, cluster: Option<&Cluster>) {
        if let Some(cluster) = cluster {
            self.slots.retain(|slot| cluster.router().is_in_shard(slot));
        }
    }

    /// Returns the top keys that are known so far, and keeps watching for them.
    pub fn ask_top_keys(&mut self, now_ms: u64) -> TopKeys {
        let watch = self.key_watch.get_or_insert_default();
        watch.ask(&mut self.slot_usage, self.commands_processed, now_ms)
    }

    /// Begins to measure the usage of the slots, unless a measurement has begun within the last
    /// `age_ms`.
    pub fn request_slot_usage(&mut self, age_ms: u64, is_urgent: bool, now_ms: u64) {
        /// Two requests that refer to the same moment can differ by their network latency.
        const SLACK_MS: u64 = 200;

        let age_ms_max = age_ms.saturating_add(age_ms / 8).saturating_add(SLACK_MS);
        self.slot_usage.take_if(|usage| now_ms - usage.began_ms > age_ms_max);

        let usage = self
            .slot_usage
            .get_or_insert_with(|| SlotUsage::begin(self.commands_processed, now_ms));
        usage.is_urgent |= is_urgent;
    }

    /// Continues the measurement of the slots, and the search for the top keys.
    pub fn step_measurements(&mut self, keyspace: &Keyspace, index_bytes: IndexBytes<'_>) {
        if let Some(usage) = self.slot_usage.as_mut().filter(|usage| !usage.is_complete()) {
            usage.step(keyspace, index_bytes, self.commands_processed, clock::now_ms());
            self.renew_triggers();
        }

        self.key_watch.take_if(|watch| watch.is_over(clock::now_ms()));
        if let Some(watch) = &mut self.key_watch {
            watch.step(keyspace, clock::now_ms());
        }
    }

    pub fn command_log(&self, kind: LogKind) -> &CommandLog {
        &self.command_logs[kind as usize]
    }

    pub fn command_log_mut(&mut self, kind: LogKind) -> &mut CommandLog {
        &mut self.command_logs[kind as usize]
    }

    /// Updates the rates. Call this every 100 ms.
    pub fn sample_rates(&mut self, monotonic_us: u64, now_s: u64) {
        let rates = &mut self.rates;
        for (rate, counter) in [
            (&mut rates.commands, self.commands_processed),
            (&mut rates.net_input, self.net_input_bytes),
            (&mut rates.net_output, self.net_output_bytes),
            (&mut rates.net_repl_input, self.net_repl_input_bytes),
            (&mut rates.net_repl_output, self.net_repl_output_bytes),
            (&mut rates.turns, self.loop_turns),
        ] {
            rate.sample(monotonic_us, counter, 1_000_000);
        }
        rates.turn_us.sample(self.loop_turns, self.loop_nanos / 1000, 1);
        // Old maxima must also disappear if there are no clients.
        self.note_buffers(BufferPeak::default(), now_s);
    }

    pub fn rates(&self) -> &Rates {
        &self.rates
    }

    /// Includes the buffers of a client in [`Stats::largest_buffers`].
    pub fn note_buffers(&mut self, buffers: BufferPeak, now_s: u64) {
        self.peaks.note(buffers, now_s);
    }

    /// The largest buffers of clients in the last seconds.
    pub fn largest_buffers(&self) -> BufferPeak {
        self.peaks.largest()
    }

    /// Each error code with the number of its replies.
    pub fn errors(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.errors.iter().map(|(code, count)| (&**code, *count))
    }

    /// Counts an error reply by its code, which is the first word of the line.
    pub fn count_error(&mut self, error: &Error) {
        // The server's own codes are few. A higher limit leaves room for them even if scripts
        // invent many codes.
        self.count_code(error.to_string().as_bytes(), 2 * ERROR_CODES_MAX);
    }

    /// Counts an error reply of a script by its code. `line` is the error line.
    pub fn count_error_line(&mut self, line: &[u8]) {
        self.count_code(line, ERROR_CODES_MAX);
    }

    /// Counts the code of an error line. If `codes_max` codes are known, a new code counts as
    /// `OVERFLOW_CODE`.
    fn count_code(&mut self, line: &[u8], codes_max: usize) {
        // A line that does not start with a code counts as ERR. The client gets a line break
        // as a space, so a line break ends the code, too.
        let code_len = line.iter().take(CODE_BYTES_MAX).position(|b| b" \r\n".contains(b));
        let code = code_len.map_or(&b"ERR"[..], |code_len| &line[..code_len]);
        let has_room = self.errors.len() < codes_max || self.errors.contains_key(code);
        let code = if has_room { code } else { OVERFLOW_CODE };

        self.errors_total += 1;
        match self.errors.get_mut(code) {
            Some(count) => *count += 1,
            None => {
                self.errors.insert(code.into(), 1);
            }
        }
    }

    /// Counts the error reply for a protocol error. The connection closes after it.
    pub fn count_protocol_error(&mut self) {
        self.count_error(&Error::Custom("ERR Protocol error".into()));
    }

    /// Counts an event-loop iteration that took `nanos`, excluding time spent waiting.
    #[inline]
    pub fn note_turn(&mut self, nanos: u64) {
        let commands = self.commands_processed - self.turn_commands_before;
        self.turn_commands_before = self.commands_processed;
        self.loop_turns += 1;
        self.loop_nanos += nanos;
        self.turns.add(nanos);
        self.turn_nanos_max = self.turn_nanos_max.max(nanos);
        self.turn_commands_max = self.turn_commands_max.max(commands);
    }

    #[inline]
    pub fn command(&mut self, id: CommandId) -> &mut CommandStats {
        &mut self.commands[id.0 as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_counted_by_duration() {
        let mut turns = TurnCounts::default();
        for nanos in [0, 65_535, 65_536, 131_071, 131_072, 1 << 32, u64::MAX] {
            turns.add(nanos);
        }
        let counted: Vec<_> = turns.cumulative().collect();
        assert_eq!(counted[..3], [(65_536, 2), (131_072, 4), (262_144, 5)]);
        assert_eq!(counted.last(), Some(&(1 << 32, 5)));
    }
}
