//! What INFO and the health check show about replication.

use super::link_state::Upstream;
use super::{DataState, LinkState, Replication};
use crate::config::Config;
use crate::log::Log;
use crate::observe::fields::Fields;
use crate::observe::fields::Value::{Decimal, Status};

impl Replication {
    /// The offset that INFO shows. Sentinel promotes the replica with the greatest one.
    fn shown_offset(&self, log: &Log) -> u64 {
        if self.lacks_data() { 0 } else { log.end() }
    }

    /// The fields about the role, and about the link to the primary.
    pub fn describe_role(&self, log: &Log, config: &Config, now_ms: u64, fields: &mut Fields) {
        fields.add("role", if self.is_replica() { "slave" } else { "master" });
        let Some(upstream) = &self.upstream else { return };
        let seconds_since = |ms: u64| now_ms.saturating_sub(ms) / 1000;
        let primary = config.replicaof.as_ref();
        let host = primary.map_or(&[][..], |primary| &primary.host);
        let (is_up, offset) = (upstream.link == LinkState::Up, self.shown_offset(log));
        fields.add("master_host", &*String::from_utf8_lossy(host));
        fields.add("master_port", primary.map_or(0, |primary| primary.port));
        fields.add("master_link_status", Status(is_up, if is_up { "up" } else { "down" }));
        let heard = if is_up { seconds_since(upstream.heard_ms) as i64 } else { -1 };
        fields.add("master_last_io_seconds_ago", heard);
        fields.add("master_sync_in_progress", upstream.link == LinkState::Transfer);
        fields.add(
            "slave_read_repl_offset",
            offset + if is_up { upstream.unapplied_bytes } else { 0 },
        );
        fields.add("slave_repl_offset", offset);
        if upstream.link == LinkState::Transfer {
            transfer(upstream, seconds_since(upstream.heard_ms), fields);
        }
        if !is_up {
            let down = upstream.down_since_ms.map_or(-1, |ms| seconds_since(ms) as i64);
            fields.add("master_link_down_since_seconds", down);
        }
        if let Some(failure) = &upstream.failure {
            fields.add("replica_diverged", self.data == DataState::Diverged);
            fields.add("replica_last_error", failure.words.as_str());
            fields.add("replica_last_error_seconds_ago", seconds_since(failure.at_ms));
        }
        fields.add("slave_priority", config.replica_priority);
        fields.add("slave_read_only", config.replica_read_only);
        fields.add("replica_announced", config.replica_announced);
    }

    /// The fields about each replica, the failover, the log and its replication IDs.
    pub fn describe_log(&self, log: &Log, config: &Config, now_ms: u64, fields: &mut Fields) {
        for (index, session) in self.sessions.iter().enumerate() {
            fields.add_group("slave", index, |parts| {
                parts.add("ip", session.address().to_string());
                parts.add("port", session.options.port);
                parts.add("state", session.state_name());
                parts.add("offset", session.acked());
                parts.add("lag", session.lag_s(now_ms));
            });
        }
        let failover = match &self.failover {
            None => "no-failover",
            Some(failover) if failover.has_begun => "failover-in-progress",
            Some(_) => "waiting-for-sync",
        };
        fields.add("master_failover_state", failover);
        let history = &self.history;
        let second = history.previous.as_ref().map_or(-1, |(_, end)| *end as i64 + 1);
        let has_backlog = log.has_backlog();
        fields.add("master_replid", history.id.to_string());
        fields.add("master_replid2", history.previous_id().to_string());
        fields.add("master_repl_offset", self.shown_offset(log));
        fields.add("second_repl_offset", second);
        fields.add("repl_backlog_active", has_backlog);
        fields.add("repl_backlog_size", config.repl_backlog_size);
        let kept = self.kept_log(log);
        let (first, length) =
            if has_backlog { (kept.start() + 1, kept.end() - kept.start()) } else { (0, 0) };
        fields.add("repl_backlog_first_byte_offset", first);
        fields.add("repl_backlog_histlen", length);
    }

    /// Whether a replica has the data of its primary, in words. `None` on a primary.
    pub fn health(&self) -> Option<Result<String, String>> {
        let upstream = self.upstream.as_ref()?;
        Some(match (&upstream.failure, upstream.link) {
            (Some(failure), _) if !failure.is_mended => {
                Err(format!("this replica needs a full synchronization: {}", failure.words))
            }
            (_, LinkState::Up) => Ok("the primary sends its changes".into()),
            (_, LinkState::Transfer) => {
                let received = upstream.received_bytes;
                Err(format!("the primary sends all its keys, {received} bytes so far"))
            }
            _ => Err("there is no link to the primary".into()),
        })
    }
}

fn transfer(upstream: &Upstream, heard_s: u64, fields: &mut Fields) {
    let received = upstream.received_bytes;
    // The size is 0 if the primary did not announce it.
    let total = upstream.transfer_bytes.unwrap_or(0);
    let percent = if total == 0 { 0.0 } else { 100.0 * received as f64 / total as f64 };
    fields.add("master_sync_total_bytes", total);
    fields.add("master_sync_read_bytes", received);
    fields.add("master_sync_left_bytes", total as i64 - received as i64);
    fields.add("master_sync_perc", Decimal(percent, 2));
    fields.add("master_sync_last_io_seconds_ago", heard_s);
}
