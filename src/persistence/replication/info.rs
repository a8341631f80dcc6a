//! What INFO, ROLE and the health check show about replication.

use clients::observe::fields::FieldValue::{Decimal, Status};
use clients::observe::fields::Fields;
use config::Config;
use storage::log::Log;

use super::failover::Failover;
use super::full_sync::FullSync;
use super::primary_link::LinkState;
use super::{DataState, Replication};

impl Replication {
    /// The offset that INFO shows. Sentinel promotes the replica with the greatest one, so a
    /// replica whose data was flushed for a full sync reports 0.
    fn shown_offset(&self, log: &Log) -> u64 {
        if self.lacks_data() { 0 } else { log.end() }
    }

    /// Adds the INFO fields for the role and for the link to the primary. Unless this replica
    /// `may_lead`, it reports the priority 0, which Sentinel never promotes.
    pub fn describe_role(
        &self,
        log: &Log,
        config: &Config,
        may_lead: bool,
        now_ms: u64,
        fields: &mut Fields,
    ) {
        fields.add("role", if self.is_replica() { "slave" } else { "master" });
        let Some(link) = self.link() else { return };

        let seconds_since = |ms: u64| now_ms.saturating_sub(ms) / 1000;
        let primary = config.replicaof.as_ref();
        let host = primary.map_or(&[][..], |primary| &primary.host);
        let is_up = link.is_up();
        let offset = self.shown_offset(log);
        fields.add("master_host", &*String::from_utf8_lossy(host));
        fields.add("master_port", primary.map_or(0, |primary| primary.port));
        fields.add("master_link_status", Status(is_up, if is_up { "up" } else { "down" }));
        let heard = if is_up { seconds_since(link.heard_ms) as i64 } else { -1 };
        fields.add("master_last_io_seconds_ago", heard);
        fields.add("master_sync_in_progress", self.is_in_full_sync());

        let unapplied_bytes = match &link.state {
            LinkState::Up { stream, .. } => stream.unapplied_bytes,
            _ => 0,
        };
        fields.add("slave_read_repl_offset", offset + unapplied_bytes);
        fields.add("slave_repl_offset", offset);

        if let Some(sync) = link.full_sync() {
            describe_full_sync(sync, seconds_since(link.heard_ms), fields);
        }
        if !is_up {
            let down = link.down_since_ms.map_or(-1, |ms| seconds_since(ms) as i64);
            fields.add("master_link_down_since_seconds", down);
        }
        if let Some(failure) = &link.failure {
            fields.add("replica_diverged", self.data == DataState::Diverged);
            fields.add("replica_last_error", failure.reason.as_str());
            fields.add("replica_last_error_seconds_ago", seconds_since(failure.at_ms));
        }

        fields.add("slave_priority", if may_lead { config.replica_priority } else { 0 });
        fields.add("slave_read_only", config.replica_read_only);
        fields.add("replica_announced", config.replica_announced);
    }

    /// Adds the INFO fields for each replica, FAILOVER, the backlog and the replication IDs.
    pub fn describe_log(&self, log: &Log, config: &Config, now_ms: u64, fields: &mut Fields) {
        for (index, session) in self.sessions.iter().enumerate() {
            fields.add_group("slave", index, |replica_fields| {
                replica_fields.add("ip", session.address().to_string());
                replica_fields.add("port", session.options.port);
                replica_fields.add("state", session.state_name());
                replica_fields.add("offset", session.acked());
                replica_fields.add("lag", session.lag_s(now_ms));
            });
        }

        let failover = match &self.failover {
            None => "no-failover",
            Some(Failover::WaitingForReplica(_)) => "waiting-for-sync",
            Some(Failover::HandingOver(_)) => "failover-in-progress",
        };
        fields.add("master_failover_state", failover);

        let history = &self.history;
        let second_offset = history.previous.as_ref().map_or(-1, |(_, end)| *end as i64 + 1);
        let has_backlog = log.has_backlog();
        fields.add("master_replid", history.id.to_string());
        fields.add("master_replid2", history.previous_id().to_string());
        fields.add("master_repl_offset", self.shown_offset(log));
        fields.add("second_repl_offset", second_offset);
        fields.add("repl_backlog_active", has_backlog);
        fields.add("repl_backlog_size", config.repl_backlog_size);

        let kept = self.kept_log(log);
        let (first, length) =
            if has_backlog { (kept.start() + 1, kept.end() - kept.start()) } else { (0, 0) };
        fields.add("repl_backlog_first_byte_offset", first);
        fields.add("repl_backlog_histlen", length);
    }

    /// The state of the link as ROLE shows it. `None` on a primary.
    pub fn link_state_name(&self) -> Option<&'static str> {
        Some(match &self.link()?.state {
            LinkState::Down | LinkState::Loading { is_from_former_primary: true, .. } => "connect",
            LinkState::Handshake(handshake) if handshake.is_connecting() => "connecting",
            LinkState::Handshake(_) => "handshake",
            LinkState::FullSync { .. } | LinkState::Loading { .. } => "sync",
            LinkState::Up { .. } => "connected",
        })
    }

    /// The health check of a replica: `Ok` if it is in sync with its primary, with a description in
    /// either case. Returns `None` on a primary.
    pub fn health(&self) -> Option<Result<String, String>> {
        let link = self.link()?;
        Some(match (&link.failure, link.full_sync()) {
            (Some(failure), _) if !failure.is_resolved => {
                Err(format!("this replica needs a full synchronization: {}", failure.reason))
            }
            _ if link.is_up() => Ok("the primary sends its changes".into()),
            (_, Some(sync)) => {
                Err(format!("the primary sends all its keys, {} bytes so far", sync.received_bytes))
            }
            _ => Err("there is no link to the primary".into()),
        })
    }
}

/// Adds the `master_sync_*` fields. `heard_s` is the number of seconds since the primary last sent
/// anything.
fn describe_full_sync(sync: &FullSync, heard_s: u64, fields: &mut Fields) {
    let received = sync.received_bytes;
    let total = sync.total_bytes;
    let percent = if total == 0 { 0.0 } else { 100.0 * received as f64 / total as f64 };

    fields.add("master_sync_total_bytes", total);
    fields.add("master_sync_read_bytes", received);
    fields.add("master_sync_left_bytes", total as i64 - received as i64);
    fields.add("master_sync_perc", Decimal(percent, 2));
    fields.add("master_sync_last_io_seconds_ago", heard_s);
}
