//! Counters for INFO. CONFIG RESETSTAT resets them.

use std::collections::BTreeMap;

use super::durations::Durations;
use super::rates::Rates;
use crate::base::limits::ERROR_CODES_MAX;
use crate::core::{CommandId, Core};
use crate::resp::Error;

/// The statistics of one command.
#[derive(Clone, Debug, Default)]
pub struct CommandStats {
    /// Number of runs.
    pub calls: u64,
    /// Duration of all runs in nanoseconds.
    pub nanos: u64,
    /// Number of times that a gate refused the command.
    pub rejected: u64,
    /// Number of runs with an error reply.
    pub failed: u64,
    /// Created at the first run with latency-tracking.
    pub durations: Option<Box<Durations>>,
}

/// All counters of a node.
#[derive(Debug, Default)]
pub struct Stats {
    /// The statistics of each command. The index is the `CommandId`.
    pub commands: Vec<CommandStats>,
    /// Number of error replies by error code.
    pub errors: BTreeMap<Box<[u8]>, u64>,
    /// Number of all error replies.
    pub errors_total: u64,
    /// Number of commands that ran.
    pub commands_processed: u64,
    /// Number of accepted connections.
    pub connections_received: u64,
    /// Number of connections refused because of maxclients.
    pub connections_rejected: u64,
    /// Number of bytes read from clients.
    pub net_input_bytes: u64,
    /// Number of failed commands from the primary.
    pub unexpected_errors: u64,
    /// Number of bytes received from the primary.
    pub net_repl_input_bytes: u64,
    /// Number of bytes written to clients.
    pub net_output_bytes: u64,
    /// Number of reads from client sockets.
    pub reads_processed: u64,
    /// Number of writes to client sockets.
    pub writes_processed: u64,
    /// Number of clients closed because of maxmemory-clients.
    pub evicted_clients: u64,
    /// Number of packed values that were checked because of sanitize-dump-payload. This server
    /// always checks them, but only counts them with this setting.
    pub dump_payload_sanitizations: u64,
    /// Number of replicas that needed a snapshot.
    pub full_syncs: u64,
    /// Number of replicas that continued with the log.
    pub partial_syncs: u64,
    /// Number of replicas that asked to continue, but needed a snapshot.
    pub partial_syncs_refused: u64,
    /// Number of bytes written to replicas.
    pub net_repl_output_bytes: u64,
    /// Number of failed authentications.
    pub acl_denied_auth: u64,
    /// Commands refused because the user may not run them.
    pub acl_denied_commands: u64,
    /// Commands refused because of a key.
    pub acl_denied_keys: u64,
    /// Commands refused because of a channel.
    pub acl_denied_channels: u64,
    /// Reply buffers that shrank because of an idle client.
    pub reply_buffer_shrinks: u64,
    /// Number of reply buffers that grew because their client was busy.
    pub reply_buffer_expands: u64,
    /// Number of turns of the event loop.
    pub loop_turns: u64,
    /// Duration of all turns without the time spent waiting, in nanoseconds.
    pub loop_nanos: u64,
    /// The durations of the turns, in buckets.
    pub turns: TurnCounts,
    /// Number of clients closed because their query buffer exceeded its limit.
    pub query_limit_disconnections: u64,
    /// Number of clients closed because their output exceeded its limit.
    pub output_limit_disconnections: u64,
    /// Duration of the longest turn without the time spent waiting, in nanoseconds.
    pub turn_nanos_max: u64,
    /// The largest number of commands in one turn.
    pub turn_commands_max: u64,
    /// Total duration of the cron in nanoseconds.
    pub cron_nanos: u64,
    /// Total duration of all commands in nanoseconds.
    pub command_nanos: u64,
    /// The value of `commands_processed` at the start of the turn.
    turn_commands_before: u64,
}

/// The limits between the groups of [`TurnCounts`], as powers of two in nanoseconds: from 65
/// microseconds to 4.3 seconds.
const TURN_LEVELS: std::ops::Range<u32> = 16..33;

/// Numbers of turns of the event loop, by duration.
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

    /// Returns pairs of a duration in nanoseconds and the number of turns that were shorter. Turns
    /// that were longer than the last duration are left out.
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

impl Core {
    /// Resets all counters and the values derived from them (CONFIG RESETSTAT).
    pub fn reset_stats(&mut self) {
        self.stats = Stats::new(self.stats.commands.len());
        self.rates = Rates { peaks: self.rates.peaks, ..Rates::default() };
        self.keyspace.reset_stats();
        self.scripts.evicted = 0;
        self.defrag.reset_stats();
        (self.snapshots.saves, self.snapshots.in_background) = (0, 0);
    }
}

impl Stats {
    /// Creates counters for `commands` commands.
    pub fn new(commands: usize) -> Self {
        Stats { commands: vec![CommandStats::default(); commands], ..Stats::default() }
    }

    /// Counts an error reply by its code, which is the first word of the line.
    pub fn count_error(&mut self, error: &Error) {
        // The node has few codes of its own. They keep their room when scripts invent many codes.
        self.count_code(error.to_string().as_bytes(), 2 * ERROR_CODES_MAX);
    }

    /// Counts an error reply of a script by its code. `line` is the error line.
    pub fn count_error_line(&mut self, line: &[u8]) {
        self.count_code(line, ERROR_CODES_MAX);
    }

    /// Counts the code of an error line. If `codes_max` codes are known, a new code counts as
    /// `OVERFLOW_CODE`.
    fn count_code(&mut self, line: &[u8], codes_max: usize) {
        // A line that does not start with a code counts as ERR.
        let end = line.iter().take(CODE_BYTES_MAX).position(|&b| b == b' ');
        let code = end.map_or(&b"ERR"[..], |end| &line[..end]);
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

    /// Counts a turn of the event loop. `nanos` is its duration without the time spent waiting.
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

    /// Returns the statistics of one command.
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
