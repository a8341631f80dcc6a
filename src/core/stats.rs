//! Gives [`Stats`](crate::observe::Stats) the time, the settings and the clients that it needs.

use super::{Actor, Core, Unit};
use crate::clients::Client;
use crate::observe::slowlog::{self, SlowlogEntry};
use crate::resp::Args;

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
        self.stats.latency.record(&self.config, self.now.ms(), event, ms);
    }

    /// Adds a command that began at about `now` to the slow log.
    #[cold]
    pub fn log_slow(&mut self, unit: &Unit, client: &Client, args: Args<'_>, duration_us: u64) {
        // Redis runs the commands of scripts as a client without a connection.
        let by_script = matches!(unit.actor, Actor::Script(_));
        let entry = SlowlogEntry {
            id: 0,
            unix_seconds: (self.now.unix_us + duration_us) / 1_000_000,
            duration_us,
            args: slowlog::shorten(args, |index| unit.redacted.contains(index)),
            peer: if by_script { "?:0".into() } else { client.peer.clone() },
            name: client.name.clone().filter(|_| !by_script).unwrap_or_default(),
        };
        self.stats.slowlog.push(entry, self.config.slowlog_max_len);
    }
}
