//! The sections of INFO about data: memory, persistence and keys.

use base::alloc;
use base::numbers::bytes_to_human;
use clients::observe::fields::FieldValue::{self, Decimal};
use clients::observe::fields::Fields;
use config::{Choice, Config, module_registry};
use persistence::aof::AofStatus;
use persistence::snapshot::{LoadProgress, SnapshotProgress};

use super::Totals;
use crate::core::Core;
use crate::core::health::BackupKind;

pub(super) fn memory(core: &Core, totals: &Totals, fields: &mut Fields) {
    used(core, totals, fields);
    scripts(core, fields);
    fields.add_size("maxmemory", core.memory.limits().maxmemory_bytes);
    eviction_policies(&core.config, totals, fields);
    fragmentation(core, fields);

    let log_bytes = core.log_bytes();
    let surplus_bytes = core.log_surplus_bytes();
    let aof_bytes = core.aof.buffered_bytes();
    let preauth_bytes = core.preauth_bytes() as u64;
    fields.add("mem_not_counted_for_evict", surplus_bytes + aof_bytes + preauth_bytes);
    let (backlog_bytes, replicas_bytes) = core.backlog_and_replicas_bytes();
    fields.add("mem_replication_backlog", backlog_bytes);
    fields.add("mem_total_replication_buffers", log_bytes);
    fields.add("mem_clients_slaves", replicas_bytes);
    fields.add("mem_clients_normal", totals.usage.clients_bytes);
    fields.add("mem_cluster_links", core.cluster_links_bytes());
    fields.add("mem_cluster_slot_export", core.migration.slots.unsent_bytes(&core.clients));
    fields.add("mem_aof_buffer", aof_bytes);
    fields.add("mem_allocator", alloc::name());
    // Hash tables grow bucket by bucket, so there is never a second table.

    fields.add("mem_overhead_db_hashtable_rehashing", 0);
    fields.add("active_defrag_running", core.memory.defrag().percent());
    fields.add("lazyfree_pending_objects", core.keyspace.effects.bin.pending_objects());
    fields.add("lazyfreed_objects", core.keyspace.effects.bin.freed_objects());
}

/// Job queues read `maxmemory_policy` to check that their keys are safe, so a client sees the
/// policy of its own database.
fn eviction_policies(config: &Config, totals: &Totals, fields: &mut Fields) {
    let policy = totals.db.map_or(config.maxmemory_policy, |db| config.maxmemory_policy_of(db));
    fields.add("maxmemory_policy", policy.word());

    if !config.maxmemory_db_policy.is_empty() {
        let overrides = config.maxmemory_db_policy.iter();
        let overrides = overrides.map(|(db, policy)| format!("db{db}={}", policy.word()));
        fields.add("maxmemory_db_policy", Vec::from_iter(overrides).join(","));
    }
}

/// Adds the `used_memory` and `allocator` totals.
fn used(core: &Core, totals: &Totals, fields: &mut Fields) {
    let usage = &totals.usage;
    let system = &core.stats.system;

    fields.add_size("used_memory", usage.used_bytes as u64);
    fields.add_size("used_memory_rss", system.rss_bytes as u64);
    fields.add_size("used_memory_peak", usage.peak_bytes as u64);
    fields.add("used_memory_peak_time", core.memory.peak_s());
    fields.add("used_memory_peak_perc", format!("{:.2}%", usage.peak_percent()));
    fields.add("used_memory_overhead", usage.overhead_bytes());
    fields.add("used_memory_startup", usage.startup_bytes);
    fields.add("used_memory_dataset", usage.dataset_bytes());
    fields.add("used_memory_dataset_perc", format!("{:.2}%", usage.dataset_percent()));
    fields.add("allocator_allocated", system.allocator.allocated);
    fields.add("allocator_active", system.allocator.active);
    fields.add("allocator_resident", system.allocator.resident);
    fields.add_size("total_system_memory", system.facts.total_memory_bytes);
}

/// Writes the memory of the Lua states and of the source texts of scripts.
fn scripts(core: &Core, fields: &mut Fields) {
    let stats = core.scripts.stats();
    let lua_bytes = stats.scripts_lua_bytes + stats.functions_lua_bytes;
    let scripts_bytes = stats.scripts_bytes + stats.libraries_bytes;
    fields.add("used_memory_lua", stats.scripts_lua_bytes);
    fields.add("used_memory_vm_eval", stats.scripts_lua_bytes);
    fields.add("used_memory_lua_human", bytes_to_human(stats.scripts_lua_bytes as u64));
    fields.add("used_memory_scripts_eval", stats.scripts_bytes);
    fields.add("number_of_cached_scripts", stats.scripts);
    fields.add("number_of_functions", stats.functions);
    fields.add("number_of_libraries", stats.libraries);
    fields.add("used_memory_vm_functions", stats.functions_lua_bytes);
    fields.add_size("used_memory_vm_total", lua_bytes as u64);
    fields.add("used_memory_functions", stats.libraries_bytes);
    fields.add_size("used_memory_scripts", scripts_bytes as u64);
}

/// Valkey's section on scripting engines. Lua is the only one.
pub(super) fn scripting_engines(core: &Core, _: &Totals, fields: &mut Fields) {
    let stats = core.scripts.stats();
    let used = stats.scripts_lua_bytes + stats.functions_lua_bytes;
    let overhead = stats.scripts_bytes + stats.libraries_bytes;
    fields.add("engines_count", 1_usize);
    fields.add("engines_total_used_memory", used);
    fields.add("engines_total_memory_overhead", overhead);
    fields.add_group("engine_", 0, |parts| {
        parts.add("name", "LUA");
        parts.add("module", "built-in");
        parts.add("used_memory", used);
        parts.add("memory_overhead", overhead);
    });
}

pub(super) fn modules(_: &Core, _: &Totals, fields: &mut Fields) {
    for module in module_registry::listed() {
        fields.add_group("module", "", |parts| {
            parts.add("name", module.name);
            parts.add("ver", u64::from(module.version));
            parts.add("api", 1);
            parts.add("filters", 0);
            for name in ["usedby", "using", "options"] {
                parts.add(name, "[]");
            }
        });
    }
}

fn fragmentation(core: &Core, fields: &mut Fields) {
    let system = &core.stats.system;
    let rows = [
        ("allocator_frag_ratio", "allocator_frag_bytes", system.allocator_frag()),
        ("allocator_rss_ratio", "allocator_rss_bytes", system.allocator_rss()),
        ("rss_overhead_ratio", "rss_overhead_bytes", system.rss_overhead()),
        ("mem_fragmentation_ratio", "mem_fragmentation_bytes", system.fragmentation()),
    ];
    for (ratio, bytes, excess) in rows {
        fields.add(ratio, Decimal(excess.ratio, 2));
        fields.add(bytes, excess.bytes);
    }
}

pub(super) fn persistence(core: &Core, _: &Totals, fields: &mut Fields) {
    saving(core, fields);

    let snapshots = core.snapshots.stats();
    let save = if core.snapshots.is_saving() { core.snapshots.progress() } else { None };
    fields.add("rdb_changes_since_last_save", core.keyspace.dirty);
    fields.add("rdb_bgsave_in_progress", save.is_some());
    fields.add("rdb_last_save_time", snapshots.last_save.unix_s());
    fields.add("rdb_last_bgsave_status", FieldValue::ok_or_err(!snapshots.has_failed));
    fields.add("rdb_last_bgsave_time_sec", seconds_or_none(snapshots.last_seconds));
    let current = save.map(|saving| core.now.seconds().saturating_sub(saving.started_s));
    fields.add("rdb_current_bgsave_time_sec", seconds_or_none(current));
    fields.add("rdb_saves", snapshots.saves);
    fields.add("rdb_saves_consecutive_failures", snapshots.consecutive_failures);
    fields.add("rdb_last_cow_size", snapshots.last_copies_bytes);
    fields.add("rdb_last_load_keys_expired", snapshots.load.keys_expired);
    fields.add("rdb_last_load_keys_loaded", snapshots.load.keys_loaded);
    if core.config.skip_unsupported_keys || snapshots.skipped.count > 0 {
        fields.add("unsupported_items_skipped", snapshots.skipped.count);
    }

    backups(core, fields);
    append_only(core, fields);
    fields.add("aof_last_cow_size", core.aof.rewrites().last_copies_bytes);
    fields.add("module_fork_in_progress", 0);
    fields.add("module_fork_last_cow_size", 0);
    if core.aof.status() != AofStatus::Off {
        append_only_sizes(core, fields);
    }
    if let Some(progress) = core.snapshots.load_progress() {
        loading(core, progress, fields);
    }
}

/// Adds what `--cluster backup` and `--cluster archive` have reported. Both count as backups.
fn backups(core: &Core, fields: &mut Fields) {
    let archive_s = BackupKind::Archive.last_time_s(core);
    let last_s = archive_s.max(BackupKind::OneOff.last_time_s(core));
    let age_s = if last_s == 0 { None } else { Some(core.now.unix_s().saturating_sub(last_s)) };

    fields.add("backup_last_time", last_s);
    fields.add("backup_age_seconds", seconds_or_none(age_s));
    fields.add("archive_last_time", archive_s);
}

/// Adds the AOF fields that are shown even if the AOF is off.
fn append_only(core: &Core, fields: &mut Fields) {
    let aof = &core.aof;
    let now_s = core.now.seconds();
    let rewrites = aof.rewrites();
    let started_s = aof.rewrite_started_s();

    fields.add("aof_enabled", aof.status() != AofStatus::Off);
    fields.add("aof_rewrite_in_progress", started_s.is_some());
    fields.add("aof_rewrite_scheduled", rewrites.is_scheduled);
    fields.add("backup_in_progress", core.aof.backup.is_in_progress());
    fields.add("aof_last_rewrite_time_sec", seconds_or_none(rewrites.last_seconds));
    let current = started_s.map(|started_s| now_s.saturating_sub(started_s));
    fields.add("aof_current_rewrite_time_sec", seconds_or_none(current));
    fields.add("aof_last_bgrewrite_status", FieldValue::ok_or_err(!rewrites.has_failed));
    fields.add("aof_rewrites", rewrites.begun);
    fields.add("aof_rewrites_consecutive_failures", rewrites.failures);
    fields.add("aof_last_write_status", FieldValue::ok_or_err(aof.error().is_none()));
}

fn append_only_sizes(core: &Core, fields: &mut Fields) {
    let aof = &core.aof;
    fields.add("aof_current_size", aof.current_bytes());
    fields.add("aof_base_size", aof.base_bytes());
    fields.add("aof_pending_rewrite", aof.rewrites().is_scheduled);
    fields.add("aof_buffer_length", aof.buffered_bytes());
    fields.add("aof_pending_bio_fsync", aof.is_syncing());
    fields.add("aof_delayed_fsync", aof.delayed_syncs());
}

/// Returns the number of seconds, or -1 for `None`.
fn seconds_or_none(seconds: Option<u64>) -> i64 {
    seconds.map_or(-1, |seconds| seconds as i64)
}

/// Adds the loading flags and the progress of a snapshot. Snapshots do not fork, so the `cow`
/// fields show the memory of the values that were copied for the snapshot.
fn saving(core: &Core, fields: &mut Fields) {
    let SnapshotProgress {
        keys_written: written,
        keys_total: total,
        copies_bytes,
        copies_peak_bytes,
        ..
    } = core.snapshots.progress().unwrap_or_default();
    let percent = if total == 0 { 0.0 } else { 100.0 * written as f64 / total as f64 };
    fields.add("loading", core.is_loading());
    fields.add("async_loading", core.snapshots.is_loading_async());
    fields.add("current_cow_peak", copies_peak_bytes);
    fields.add("current_cow_size", copies_bytes);
    fields.add("current_cow_size_age", 0);
    fields.add("current_fork_perc", Decimal(percent, 2));
    fields.add("current_save_keys_processed", written);
    fields.add("current_save_keys_total", total);
}

fn loading(core: &Core, progress: &LoadProgress, fields: &mut Fields) {
    let LoadProgress { started_s, total_bytes, loaded_bytes, file_used_memory, .. } = *progress;
    let percent = 100.0 * loaded_bytes as f64 / total_bytes.max(1) as f64;
    // Redis shows one second if there is no estimate yet.
    let eta_s = match core.now.seconds().saturating_sub(started_s) {
        0 => 1,
        elapsed_s => elapsed_s * total_bytes.saturating_sub(loaded_bytes) / (loaded_bytes + 1),
    };

    fields.add("loading_start_time", core.now.skew().to_unix_ms(started_s * 1000) / 1000);
    fields.add("loading_total_bytes", total_bytes);
    fields.add("loading_rdb_used_mem", file_used_memory);
    fields.add("loading_loaded_bytes", loaded_bytes);
    fields.add("loading_loaded_perc", Decimal(percent, 2));
    fields.add("loading_eta_seconds", eta_s);
}

pub(super) fn keyspace(core: &Core, _: &Totals, fields: &mut Fields) {
    let keyspace = &core.keyspace;
    for db in (0..keyspace.databases()).filter(|&db| keyspace.dbsize(db) > 0) {
        fields.add_group("db", db, |parts| {
            parts.add("keys", keyspace.dbsize(db));
            parts.add("expires", keyspace.db(db).expires_len());
            parts.add("avg_ttl", keyspace.db(db).avg_ttl_ms());
            // If no hash field has an expiry, the line is the same as in Redis 7.2.
            let hashes = keyspace.db(db).field_expiring_len();
            if hashes > 0 {
                parts.add("subexpiry", hashes);
                parts.add("keys_with_volatile_items", hashes);
            }
        });
    }
}

pub(super) fn search(core: &Core, _: &Totals, fields: &mut Fields) {
    for index in core.indexes.iter() {
        index.add_info(fields);
    }
}
