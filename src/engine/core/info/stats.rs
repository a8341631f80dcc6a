//! The statistics sections of INFO.

use base::io::clock;
use clients::observe::fields::FieldValue::Decimal;
use clients::observe::fields::Fields;
use clients::observe::rates::Rate;
use clients::pubsub::SubscriptionKind;
use persistence::migration::slots::MigrationOperation;

use super::Totals;
use crate::core::Core;

pub(super) fn stats(core: &Core, _: &Totals, fields: &mut Fields) {
    traffic(core, fields);
    keys(core, fields);
    fields.add("pubsub_channels", core.clients.topic_count(SubscriptionKind::Channel));
    fields.add("pubsub_patterns", core.clients.topic_count(SubscriptionKind::Pattern));
    fields.add("pubsubshard_channels", core.clients.topic_count(SubscriptionKind::Shard));
    fields.add("latest_fork_usec", 0);
    fields.add("total_forks", core.snapshots.stats().forks);
    fields.add("migrate_cached_sockets", core.migration.kept());
    fields.add("slave_expires_tracked_keys", core.keyspace.effects.local.scheduled_len());

    defragmentation(core, fields);
    fields.add("tracking_total_keys", core.clients.tracking().keys());
    fields.add("tracking_total_items", core.clients.tracking().items());
    fields.add("tracking_total_prefixes", core.clients.tracking().prefixes());
    if core.ports.has_standalone() {
        fields.add("total_forwarded_requests", core.stats.forwarded_requests);
        fields.add("forwarding_links", core.proxy.links());
        fields.add("forwarding_links_broken", core.proxy.broken_links());
        fields.add("forwarding_paths_failing", core.proxy.paths().failing_count());
        fields.add("missed_message_disconnections", core.stats.missed_message_disconnections);
    }

    fields.add("unexpected_error_replies", core.stats.unexpected_errors);
    fields.add("total_error_replies", core.stats.errors_total);
    fields.add(
        "dump_payload_sanitizations",
        core.stats.dump_payload_sanitizations + core.snapshots.stats().sanitizations,
    );
    turns(core, fields);

    fields.add("acl_access_denied_auth", core.stats.acl_denied_auth);
    fields.add("acl_access_denied_cmd", core.stats.acl_denied_commands);
    fields.add("acl_access_denied_key", core.stats.acl_denied_keys);
    fields.add("acl_access_denied_channel", core.stats.acl_denied_channels);
    fields.add("acl_access_denied_tls_cert", core.stats.acl_denied_certificates);
    fields.add("acl_access_denied_db", core.stats.acl_denied_databases);

    let slow = core.stats.slow_commands;
    fields.add("slowlog_commands_count", slow.count);
    fields.add("slowlog_commands_time_ms_max", Decimal(slow.longest_us as f64 / 1000.0, 2));
    fields.add("slowlog_commands_time_ms_sum", Decimal(slow.total_us as f64 / 1000.0, 2));
}

pub(super) fn hot_keys(core: &Core, _: &Totals, fields: &mut Fields) {
    if let Some(hot_keys) = &core.stats.hot_keys {
        fields.add("hotkeys-tracking-active", hot_keys.is_running());
    }
}

fn defragmentation(core: &Core, fields: &mut Fields) {
    let stats = core.memory.defrag().stats();
    fields.add("active_defrag_hits", stats.moved);
    fields.add("active_defrag_misses", stats.kept);
    fields.add("active_defrag_key_hits", stats.keys_moved);
    fields.add("active_defrag_key_misses", stats.keys_kept);
    fields.add("total_active_defrag_time", core.memory.defrag().total_us() / 1000);
    fields.add("current_active_defrag_time", core.memory.defrag().current_us() / 1000);
}

fn traffic(core: &Core, fields: &mut Fields) {
    let stats = &core.stats;
    let rates = stats.rates();
    let kilobytes = |rate: &Rate| Decimal(rate.mean() as f64 / 1024.0, 2);
    fields.add("total_connections_received", stats.connections_received);
    fields.add("total_commands_processed", stats.commands_processed);
    fields.add("instantaneous_ops_per_sec", rates.commands.mean());
    fields.add("total_net_input_bytes", stats.net_input_bytes);
    fields.add("total_net_output_bytes", stats.net_output_bytes);
    fields.add("total_net_repl_input_bytes", stats.net_repl_input_bytes);
    fields.add("total_net_repl_output_bytes", stats.net_repl_output_bytes);
    let migrations = &core.migration.slots;
    fields.add(
        "total_net_cluster_slot_import_bytes",
        migrations.total_bytes(MigrationOperation::Import),
    );
    fields.add(
        "total_net_cluster_slot_export_bytes",
        migrations.total_bytes(MigrationOperation::Export),
    );
    fields.add("instantaneous_input_kbps", kilobytes(&rates.net_input));
    fields.add("instantaneous_output_kbps", kilobytes(&rates.net_output));
    fields.add("instantaneous_input_repl_kbps", kilobytes(&rates.net_repl_input));
    fields.add("instantaneous_output_repl_kbps", kilobytes(&rates.net_repl_output));
    fields.add("rejected_connections", stats.connections_rejected);
    fields.add("sync_full", stats.full_syncs);
    fields.add("sync_partial_ok", stats.partial_syncs);
    fields.add("sync_partial_err", stats.partial_syncs_refused);
}

fn keys(core: &Core, fields: &mut Fields) {
    let stats = core.keyspace.stats();
    // How long memory has been above maxmemory, if it still is.
    let exceeded_since = stats.eviction_exceeded_since_us;
    let exceeded_us = exceeded_since.map_or(0, |since| clock::monotonic_us().saturating_sub(since));

    fields.add("expired_keys", stats.expired_keys);
    fields.add("expired_keys_active", stats.expired_keys_active);
    fields.add("expired_subkeys", stats.expired_subkeys);
    fields.add("expired_subkeys_active", stats.expired_subkeys_active);
    // Valkey's name for `expired_subkeys`.
    fields.add("expired_fields", stats.expired_subkeys);
    fields.add("expired_stale_perc", Decimal(stats.expired_stale_share * 100.0, 2));
    fields.add("expired_time_cap_reached_count", stats.expired_time_cap_reached);
    fields.add("expire_cycle_cpu_milliseconds", stats.expire_cycle_us / 1000);
    fields.add("evicted_keys", stats.evicted_keys);
    fields.add("blessed_keys", core.keyspace.dbs().blessed_keys());
    fields.add("evicted_clients", core.stats.evicted_clients);
    fields.add("evicted_scripts", core.scripts.evicted);
    fields.add("total_eviction_exceeded_time", (stats.eviction_exceeded_us + exceeded_us) / 1000);
    fields.add("current_eviction_exceeded_time", exceeded_us / 1000);
    fields.add("keyspace_hits", stats.hits);
    fields.add("keyspace_misses", stats.misses);
}

/// Adds the fields about socket I/O, client buffers and event-loop iterations.
fn turns(core: &Core, fields: &mut Fields) {
    let stats = &core.stats;
    let rates = stats.rates();
    fields.add("total_reads_processed", stats.reads_processed);
    fields.add("total_writes_processed", stats.writes_processed);
    fields.add("io_threaded_reads_processed", 0);
    fields.add("io_threaded_writes_processed", 0);
    fields.add("client_query_buffer_limit_disconnections", stats.query_limit_disconnections);
    fields.add("client_output_buffer_limit_disconnections", stats.output_limit_disconnections);
    fields.add("reply_buffer_shrinks", stats.reply_buffer_shrinks);
    fields.add("reply_buffer_expands", stats.reply_buffer_expands);
    fields.add("eventloop_cycles", stats.loop_turns);
    fields.add("eventloop_duration_sum", stats.loop_nanos / 1000);
    fields.add("eventloop_duration_cmd_sum", stats.command_nanos / 1000);
    fields.add("instantaneous_eventloop_cycles_per_sec", rates.turns.mean());
    fields.add("instantaneous_eventloop_duration_usec", rates.turn_us.mean());
}

pub(super) fn debug(core: &Core, _: &Totals, fields: &mut Fields) {
    let stats = &core.stats;
    fields.add("eventloop_duration_aof_sum", 0);
    fields.add("eventloop_duration_cron_sum", stats.cron_nanos / 1000);
    fields.add("eventloop_duration_max", stats.turn_nanos_max / 1000);
    fields.add("eventloop_cmd_per_cycle_max", stats.turn_commands_max);
}
