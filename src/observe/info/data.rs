//! The sections of INFO about data: memory, persistence, replication and keys.

use super::{Page, human_bytes};
use crate::aof::status::{AofState, Rewrites};
use crate::base::alloc;
use crate::clients::Client;
use crate::config::Choice;
use crate::core::Core;
use crate::snapshot::Saving;
use crate::snapshot::loader::LoadFigures;

pub(super) fn memory(core: &Core, running: Option<&Client>, page: &mut Page) {
    used(core, running, page);
    scripts(core, page);
    page.field("maxmemory", core.memory.limits.maxmemory_bytes);
    page.field("maxmemory_human", human_bytes(core.memory.limits.maxmemory_bytes));
    page.field("maxmemory_policy", core.config.maxmemory_policy.word());
    fragmentation(core, page);
    let (log_bytes, surplus_bytes) = (core.log_bytes(), core.log_surplus_bytes());
    let filed_bytes = core.append_only.buffered_bytes;
    let strangers_bytes = core.strangers_bytes() as u64;
    page.field("mem_not_counted_for_evict", surplus_bytes + filed_bytes + strangers_bytes);
    let replicas_bytes = if core.replication.replicas.is_empty() { 0 } else { surplus_bytes };
    page.field("mem_replication_backlog", log_bytes - replicas_bytes);
    page.field("mem_total_replication_buffers", log_bytes);
    page.field("mem_clients_slaves", replicas_bytes);
    let clients_bytes = page.client_totals(core, running).bytes;
    page.field("mem_clients_normal", clients_bytes);
    page.field("mem_cluster_links", core.cluster_links_bytes());
    page.field("mem_aof_buffer", filed_bytes);
    page.field("mem_allocator", alloc::name());
    page.field("active_defrag_running", core.defrag.percent);
    page.field("lazyfree_pending_objects", core.keyspace.lazyfree_pending_objects());
    page.field("lazyfreed_objects", core.keyspace.lazyfreed_objects());
}

fn used(core: &Core, running: Option<&Client>, page: &mut Page) {
    let dbs = page.dbs.take().unwrap_or_else(|| core.count_dbs());
    let usage = core.memory_usage(page.client_totals(core, running).bytes, dbs);
    let system = &core.system;
    page.field("used_memory", usage.used_bytes);
    page.field("used_memory_human", human_bytes(usage.used_bytes as u64));
    page.field("used_memory_rss", system.rss_bytes);
    page.field("used_memory_rss_human", human_bytes(system.rss_bytes as u64));
    page.field("used_memory_peak", usage.peak_bytes);
    page.field("used_memory_peak_human", human_bytes(usage.peak_bytes as u64));
    page.field("used_memory_peak_perc", format_args!("{:.2}%", usage.peak_percent()));
    page.field("used_memory_overhead", usage.overhead_bytes());
    page.field("used_memory_startup", usage.startup_bytes);
    page.field("used_memory_dataset", usage.dataset_bytes());
    page.field("used_memory_dataset_perc", format_args!("{:.2}%", usage.dataset_percent()));
    page.field("allocator_allocated", system.allocator.allocated);
    page.field("allocator_active", system.allocator.active);
    page.field("allocator_resident", system.allocator.resident);
    page.field("total_system_memory", system.facts.total_memory_bytes);
    page.field("total_system_memory_human", human_bytes(system.facts.total_memory_bytes));
}

/// Writes the memory of the Lua states and of the source texts of scripts.
fn scripts(core: &Core, page: &mut Page) {
    let figures = core.scripts.figures();
    let lua_bytes = figures.scripts_lua_bytes + figures.functions_lua_bytes;
    let scripts_bytes = figures.scripts_bytes + figures.libraries_bytes;
    page.field("used_memory_lua", figures.scripts_lua_bytes);
    page.field("used_memory_vm_eval", figures.scripts_lua_bytes);
    page.field("used_memory_lua_human", human_bytes(figures.scripts_lua_bytes as u64));
    page.field("used_memory_scripts_eval", figures.scripts_bytes);
    page.field("number_of_cached_scripts", figures.scripts);
    page.field("number_of_functions", figures.functions);
    page.field("number_of_libraries", figures.libraries);
    page.field("used_memory_vm_functions", figures.functions_lua_bytes);
    page.field("used_memory_vm_total", lua_bytes);
    page.field("used_memory_vm_total_human", human_bytes(lua_bytes as u64));
    page.field("used_memory_functions", figures.libraries_bytes);
    page.field("used_memory_scripts", scripts_bytes);
    page.field("used_memory_scripts_human", human_bytes(scripts_bytes as u64));
}

fn fragmentation(core: &Core, page: &mut Page) {
    let system = &core.system;
    let rows = [
        ("allocator_frag_ratio", "allocator_frag_bytes", system.allocator_frag()),
        ("allocator_rss_ratio", "allocator_rss_bytes", system.allocator_rss()),
        ("rss_overhead_ratio", "rss_overhead_bytes", system.rss_overhead()),
        ("mem_fragmentation_ratio", "mem_fragmentation_bytes", system.fragmentation()),
    ];
    for (ratio, bytes, excess) in rows {
        page.field(ratio, format_args!("{:.2}", excess.ratio));
        page.field(bytes, excess.bytes);
    }
}

pub(super) fn persistence(core: &Core, _: Option<&Client>, page: &mut Page) {
    saving(core, page);
    let snapshots = &core.snapshots;
    page.field("rdb_changes_since_last_save", core.keyspace.dirty);
    page.field("rdb_bgsave_in_progress", u8::from(snapshots.saving.is_some()));
    page.field("rdb_last_save_time", snapshots.last_save_s);
    page.field("rdb_last_bgsave_status", if snapshots.last_ok { "ok" } else { "err" });
    page.field("rdb_last_bgsave_time_sec", seconds_or_none(snapshots.last_seconds));
    let current =
        snapshots.saving.map(|saving| core.now.seconds().saturating_sub(saving.started_s));
    page.field("rdb_current_bgsave_time_sec", seconds_or_none(current));
    page.field("rdb_saves", snapshots.saves);
    page.field("rdb_last_cow_size", snapshots.last_held_bytes);
    page.field("rdb_last_load_keys_expired", snapshots.load_keys_expired);
    page.field("rdb_last_load_keys_loaded", snapshots.load_keys_loaded);
    append_only(core, page);
    page.field("aof_last_cow_size", core.append_only.rewrites.last_held_bytes);
    page.zero(&["module_fork_in_progress", "module_fork_last_cow_size"]);
    if core.append_only.state != AofState::Off {
        append_only_sizes(core, page);
    }
    let snapshots = &core.snapshots;
    if let Some(figures) = snapshots.loading.as_ref().or(snapshots.loading_aside.as_ref()) {
        loading(core, figures, page);
    }
}

fn append_only(core: &Core, page: &mut Page) {
    let (aof, now_s) = (&core.append_only, core.now.seconds());
    let Rewrites { started_s, scheduled, last_ok, last_seconds, begun, failures, .. } =
        aof.rewrites;
    let word = |ok| if ok { "ok" } else { "err" };
    page.field("aof_enabled", u8::from(aof.state != AofState::Off));
    page.field("aof_rewrite_in_progress", u8::from(started_s.is_some()));
    page.field("aof_rewrite_scheduled", u8::from(scheduled));
    page.field("aof_last_rewrite_time_sec", seconds_or_none(last_seconds));
    let current = started_s.map(|started_s| now_s.saturating_sub(started_s));
    page.field("aof_current_rewrite_time_sec", seconds_or_none(current));
    page.field("aof_last_bgrewrite_status", word(last_ok));
    page.field("aof_rewrites", begun);
    page.field("aof_rewrites_consecutive_failures", failures);
    page.field("aof_last_write_status", word(aof.trouble.is_none()));
}

fn append_only_sizes(core: &Core, page: &mut Page) {
    let aof = &core.append_only;
    page.field("aof_current_size", aof.current_bytes);
    page.field("aof_base_size", aof.base_bytes);
    page.field("aof_pending_rewrite", u8::from(aof.rewrites.scheduled));
    page.field("aof_buffer_length", aof.buffered_bytes);
    page.field("aof_pending_bio_fsync", u8::from(aof.is_syncing));
    page.field("aof_delayed_fsync", aof.delayed_syncs);
}

/// Returns the number of seconds, or -1 for `None`.
fn seconds_or_none(seconds: Option<u64>) -> i64 {
    seconds.map_or(-1, |seconds| seconds as i64)
}

fn saving(core: &Core, page: &mut Page) {
    let rewrite = core.append_only.rewrites.progress.as_ref();
    let saving = core.snapshots.saving.as_ref().or(rewrite);
    let of = |figure: fn(&Saving) -> u64| saving.map_or(0, figure);
    let (written, total) = (of(|saving| saving.keys_written), of(|saving| saving.keys_total));
    let percent = if total == 0 { 0.0 } else { 100.0 * written as f64 / total as f64 };
    page.field("loading", u8::from(core.is_loading()));
    page.field("async_loading", u8::from(core.snapshots.loading_aside.is_some()));
    page.field("current_cow_peak", of(|saving| saving.held_peak_bytes));
    page.field("current_cow_size", of(|saving| saving.held_bytes));
    page.zero(&["current_cow_size_age"]);
    page.field("current_fork_perc", format_args!("{percent:.2}"));
    page.field("current_save_keys_processed", written);
    page.field("current_save_keys_total", total);
}

fn loading(core: &Core, figures: &LoadFigures, page: &mut Page) {
    let LoadFigures { started_s, total_bytes, loaded_bytes, file_used_memory } = *figures;
    let percent = 100.0 * loaded_bytes as f64 / total_bytes.max(1) as f64;
    // Redis shows one second if there is no estimate yet.
    let eta_s = match core.now.seconds().saturating_sub(started_s) {
        0 => 1,
        elapsed_s => elapsed_s * total_bytes.saturating_sub(loaded_bytes) / (loaded_bytes + 1),
    };
    page.field("loading_start_time", started_s);
    page.field("loading_total_bytes", total_bytes);
    page.field("loading_rdb_used_mem", file_used_memory);
    page.field("loading_loaded_bytes", loaded_bytes);
    page.field("loading_loaded_perc", format_args!("{percent:.2}"));
    page.field("loading_eta_seconds", eta_s);
}

pub(super) fn replication(core: &Core, _: Option<&Client>, page: &mut Page) {
    page.field("role", if core.is_replica() { "slave" } else { "master" });
    super::replica::upstream(core, page);
    replicas(core, page);
    let failover = match &core.replication.failover {
        None => "no-failover",
        Some(failover) if failover.has_begun => "failover-in-progress",
        Some(_) => "waiting-for-sync",
    };
    page.field("master_failover_state", failover);
    history(core, page);
}

/// The fields about the replicas of this node.
fn replicas(core: &Core, page: &mut Page) {
    let (config, replicas) = (&core.config, &core.replication.replicas);
    page.field("connected_slaves", replicas.len());
    if config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0 {
        page.field("min_slaves_good_slaves", core.good_replicas());
    }
    if core.waits_for_replicas() {
        page.field("min_replicas_to_ack_good", core.acking_replicas());
    }
    page.text.push_str(&core.describe_replicas());
}

/// The fields about the log and its replication IDs.
fn history(core: &Core, page: &mut Page) {
    let history = &core.replication.history;
    let second = history.previous.as_ref().map_or(-1, |(_, end)| *end as i64 + 1);
    let has_backlog = core.propagation.has_backlog();
    page.field("master_replid", &history.id);
    page.field("master_replid2", history.previous_id());
    page.field("master_repl_offset", core.shown_offset());
    page.field("second_repl_offset", second);
    page.field("repl_backlog_active", u8::from(has_backlog));
    page.field("repl_backlog_size", core.config.repl_backlog_size);
    let kept = core.kept_log();
    let (first, length) =
        if has_backlog { (kept.start() + 1, kept.end() - kept.start()) } else { (0, 0) };
    page.field("repl_backlog_first_byte_offset", first);
    page.field("repl_backlog_histlen", length);
}

pub(super) fn keyspace(core: &Core, _: Option<&Client>, page: &mut Page) {
    for db in 0..core.keyspace.databases() {
        let keys = core.keyspace.dbsize(db);
        if keys > 0 {
            let expires = core.keyspace.expires_len(db);
            let ttl = core.keyspace.avg_ttl_ms(db);
            // If no hash field has an expiry, the line is the same as in Redis 7.2.
            let fields = match core.keyspace.field_expiring_len(db) {
                0 => String::new(),
                hashes => format!(",subexpiry={hashes}"),
            };
            page.line(format_args!("db{db}:keys={keys},expires={expires},avg_ttl={ttl}{fields}"));
        }
    }
}
