//! The fields of INFO that only a replica has.

use super::Page;
use crate::core::Core;
use crate::replication::DataState;
use crate::replication::link_state::{LinkState, Upstream};

pub(super) fn upstream(core: &Core, page: &mut Page) {
    let Some(upstream) = &core.replication.upstream else { return };
    let seconds_since = |ms: u64| core.now.ms().saturating_sub(ms) / 1000;
    let primary = core.config.replicaof.as_ref();
    let host = primary.map_or(&[][..], |primary| &primary.host);
    let (is_up, offset) = (upstream.link == LinkState::Up, core.shown_offset());
    page.field("master_host", String::from_utf8_lossy(host));
    page.field("master_port", primary.map_or(0, |primary| primary.port));
    page.field("master_link_status", if is_up { "up" } else { "down" });
    let heard = if is_up { seconds_since(upstream.heard_ms) as i64 } else { -1 };
    page.field("master_last_io_seconds_ago", heard);
    page.field("master_sync_in_progress", u8::from(upstream.link == LinkState::Transfer));
    page.field("slave_read_repl_offset", offset + if is_up { upstream.unapplied_bytes } else { 0 });
    page.field("slave_repl_offset", offset);
    if upstream.link == LinkState::Transfer {
        transfer(upstream, seconds_since(upstream.heard_ms), page);
    }
    if !is_up {
        let down = upstream.down_since_ms.map_or(-1, |ms| seconds_since(ms) as i64);
        page.field("master_link_down_since_seconds", down);
    }
    if let Some(failure) = &upstream.failure {
        page.field("replica_diverged", u8::from(core.replication.data == DataState::Diverged));
        page.field("replica_last_error", &failure.words);
        page.field("replica_last_error_seconds_ago", seconds_since(failure.at_ms));
    }
    page.field("slave_priority", core.config.replica_priority);
    page.field("slave_read_only", u8::from(core.config.replica_read_only));
    page.field("replica_announced", u8::from(core.config.replica_announced));
}

fn transfer(upstream: &Upstream, heard_s: u64, page: &mut Page) {
    let received = upstream.received_bytes;
    // The size is 0 if the primary did not announce it.
    let total = upstream.transfer_bytes.unwrap_or(0);
    let percent = if total == 0 { 0.0 } else { 100.0 * received as f64 / total as f64 };
    page.field("master_sync_total_bytes", total);
    page.field("master_sync_read_bytes", received);
    page.field("master_sync_left_bytes", total as i64 - received as i64);
    page.field("master_sync_perc", format_args!("{percent:.2}"));
    page.field("master_sync_last_io_seconds_ago", heard_s);
}
