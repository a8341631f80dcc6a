//! The statistics sections of INFO.

use super::Page;
use crate::clients::Client;
use crate::clients::pubsub::Kind;
use crate::core::Core;
use crate::io::clock;
use crate::observe::rates::Rate;

pub(super) fn stats(core: &Core, _: Option<&Client>, page: &mut Page) {
    traffic(core, page);
    keys(core, page);
    page.field("pubsub_channels", core.pubsub.len(Kind::Channel));
    page.field("pubsub_patterns", core.pubsub.len(Kind::Pattern));
    page.field("pubsubshard_channels", core.pubsub.len(Kind::Shard));
    page.zero(&["latest_fork_usec"]);
    page.field("total_forks", core.snapshots.in_background);
    page.field("migrate_cached_sockets", core.peers.kept());
    page.field("slave_expires_tracked_keys", core.keyspace.local_expires_len());
    defragmentation(core, page);
    page.field("tracking_total_keys", core.tracking.keys());
    page.field("tracking_total_items", core.tracking.items());
    page.field("tracking_total_prefixes", core.tracking.prefixes());
    page.field("unexpected_error_replies", core.stats.unexpected_errors);
    page.field("total_error_replies", core.stats.errors_total);
    page.field("dump_payload_sanitizations", core.stats.dump_payload_sanitizations);
    turns(core, page);
    page.field("acl_access_denied_auth", core.stats.acl_denied_auth);
    page.field("acl_access_denied_cmd", core.stats.acl_denied_commands);
    page.field("acl_access_denied_key", core.stats.acl_denied_keys);
    page.field("acl_access_denied_channel", core.stats.acl_denied_channels);
}

fn defragmentation(core: &Core, page: &mut Page) {
    let figures = core.defrag.figures;
    page.field("active_defrag_hits", figures.moved);
    page.field("active_defrag_misses", figures.kept);
    page.field("active_defrag_key_hits", figures.keys_moved);
    page.field("active_defrag_key_misses", figures.keys_kept);
    page.field("total_active_defrag_time", core.defrag.total_us() / 1000);
    page.field("current_active_defrag_time", core.defrag.current_us() / 1000);
}

fn traffic(core: &Core, page: &mut Page) {
    let (stats, rates) = (&core.stats, &core.rates);
    let kilobytes = |rate: &Rate| format!("{:.2}", rate.mean() as f64 / 1024.0);
    page.field("total_connections_received", stats.connections_received);
    page.field("total_commands_processed", stats.commands_processed);
    page.field("instantaneous_ops_per_sec", rates.commands.mean());
    page.field("total_net_input_bytes", stats.net_input_bytes);
    page.field("total_net_output_bytes", stats.net_output_bytes);
    page.field("total_net_repl_input_bytes", stats.net_repl_input_bytes);
    page.field("total_net_repl_output_bytes", stats.net_repl_output_bytes);
    page.field("instantaneous_input_kbps", kilobytes(&rates.net_input));
    page.field("instantaneous_output_kbps", kilobytes(&rates.net_output));
    page.field("instantaneous_input_repl_kbps", kilobytes(&rates.net_repl_input));
    page.field("instantaneous_output_repl_kbps", kilobytes(&rates.net_repl_output));
    page.field("rejected_connections", stats.connections_rejected);
    page.field("sync_full", stats.full_syncs);
    page.field("sync_partial_ok", stats.partial_syncs);
    page.field("sync_partial_err", stats.partial_syncs_refused);
}

fn keys(core: &Core, page: &mut Page) {
    let stats = core.keyspace.stats();
    // How long memory has been above maxmemory, if it still is.
    let exceeded_since = stats.eviction_exceeded_since_us;
    let exceeded_us = exceeded_since.map_or(0, |since| clock::monotonic_us().saturating_sub(since));
    page.field("expired_keys", stats.expired_keys);
    page.field("expired_subkeys", stats.expired_subkeys);
    page.field("expired_stale_perc", format_args!("{:.2}", stats.expired_stale_share * 100.0));
    page.field("expired_time_cap_reached_count", stats.expired_time_cap_reached);
    page.field("expire_cycle_cpu_milliseconds", stats.expire_cycle_us / 1000);
    page.field("evicted_keys", stats.evicted_keys);
    page.field("evicted_clients", core.stats.evicted_clients);
    page.field("evicted_scripts", core.scripts.evicted);
    page.field("total_eviction_exceeded_time", (stats.eviction_exceeded_us + exceeded_us) / 1000);
    page.field("current_eviction_exceeded_time", exceeded_us / 1000);
    page.field("keyspace_hits", stats.hits);
    page.field("keyspace_misses", stats.misses);
}

fn turns(core: &Core, page: &mut Page) {
    let (stats, rates) = (&core.stats, &core.rates);
    page.field("total_reads_processed", stats.reads_processed);
    page.field("total_writes_processed", stats.writes_processed);
    page.zero(&["io_threaded_reads_processed", "io_threaded_writes_processed"]);
    page.field("reply_buffer_shrinks", stats.reply_buffer_shrinks);
    page.field("reply_buffer_expands", stats.reply_buffer_expands);
    page.field("eventloop_cycles", stats.loop_turns);
    page.field("eventloop_duration_sum", stats.loop_nanos / 1000);
    page.field("eventloop_duration_cmd_sum", stats.command_nanos / 1000);
    page.field("instantaneous_eventloop_cycles_per_sec", rates.turns.mean());
    page.field("instantaneous_eventloop_duration_usec", rates.turn_us.mean());
}

pub(super) fn debug(core: &Core, _: Option<&Client>, page: &mut Page) {
    let stats = &core.stats;
    page.zero(&["eventloop_duration_aof_sum"]);
    page.field("eventloop_duration_cron_sum", stats.cron_nanos / 1000);
    page.field("eventloop_duration_max", stats.turn_nanos_max / 1000);
    page.field("eventloop_cmd_per_cycle_max", stats.turn_commands_max);
}
