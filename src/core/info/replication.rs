//! The section of INFO about replication.

use super::Totals;
use crate::core::Core;
use crate::observe::fields::Fields;
use crate::observe::fields::Value::{Decimal, Status};
use crate::replication::DataState;
use crate::replication::link_state::{LinkState, Upstream};

pub(super) fn replication(core: &Core, _: &Totals, fields: &mut Fields) {
    fields.add("role", if core.is_replica() { "slave" } else { "master" });
    upstream(core, fields);
    replicas(core, fields);
    let failover = match &core.replication.failover {
        None => "no-failover",
        Some(failover) if failover.has_begun => "failover-in-progress",
        Some(_) => "waiting-for-sync",
    };
    fields.add("master_failover_state", failover);
    history(core, fields);
}

/// The fields about the replicas of this node.
fn replicas(core: &Core, fields: &mut Fields) {
    let (config, replicas) = (&core.config, &core.replication.replicas);
    fields.add("connected_slaves", replicas.len());
    if config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0 {
        fields.add("min_slaves_good_slaves", core.good_replicas());
    }
    if core.waits_for_replicas() {
        fields.add("min_replicas_to_ack_good", core.acking_replicas());
    }
    core.describe_replicas(fields);
}

/// The fields about the log and its replication IDs.
fn history(core: &Core, fields: &mut Fields) {
    let history = &core.replication.history;
    let second = history.previous.as_ref().map_or(-1, |(_, end)| *end as i64 + 1);
    let has_backlog = core.log.has_backlog();
    fields.add("master_replid", history.id.to_string());
    fields.add("master_replid2", history.previous_id().to_string());
    fields.add("master_repl_offset", core.shown_offset());
    fields.add("second_repl_offset", second);
    fields.add("repl_backlog_active", has_backlog);
    fields.add("repl_backlog_size", core.config.repl_backlog_size);
    let kept = core.kept_log();
    let (first, length) =
        if has_backlog { (kept.start() + 1, kept.end() - kept.start()) } else { (0, 0) };
    fields.add("repl_backlog_first_byte_offset", first);
    fields.add("repl_backlog_histlen", length);
}

/// The fields that only a replica has.
fn upstream(core: &Core, fields: &mut Fields) {
    let Some(upstream) = &core.replication.upstream else { return };
    let seconds_since = |ms: u64| core.now.ms().saturating_sub(ms) / 1000;
    let primary = core.config.replicaof.as_ref();
    let host = primary.map_or(&[][..], |primary| &primary.host);
    let (is_up, offset) = (upstream.link == LinkState::Up, core.shown_offset());
    fields.add("master_host", &*String::from_utf8_lossy(host));
    fields.add("master_port", primary.map_or(0, |primary| primary.port));
    fields.add("master_link_status", Status(is_up, if is_up { "up" } else { "down" }));
    let heard = if is_up { seconds_since(upstream.heard_ms) as i64 } else { -1 };
    fields.add("master_last_io_seconds_ago", heard);
    fields.add("master_sync_in_progress", upstream.link == LinkState::Transfer);
    fields.add("slave_read_repl_offset", offset + if is_up { upstream.unapplied_bytes } else { 0 });
    fields.add("slave_repl_offset", offset);
    if upstream.link == LinkState::Transfer {
        transfer(upstream, seconds_since(upstream.heard_ms), fields);
    }
    if !is_up {
        let down = upstream.down_since_ms.map_or(-1, |ms| seconds_since(ms) as i64);
        fields.add("master_link_down_since_seconds", down);
    }
    if let Some(failure) = &upstream.failure {
        fields.add("replica_diverged", core.replication.data == DataState::Diverged);
        fields.add("replica_last_error", failure.words.as_str());
        fields.add("replica_last_error_seconds_ago", seconds_since(failure.at_ms));
    }
    fields.add("slave_priority", core.config.replica_priority);
    fields.add("slave_read_only", core.config.replica_read_only);
    fields.add("replica_announced", core.config.replica_announced);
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
