//! The INFO sections about the server process, TLS, clients, CPU time and cluster mode, and the
//! fields of CLUSTER INFO.

use base::io::tls::Validities;
use base::text::repr;
use clients::observe::fields::FieldValue::{Decimal, Status};
use clients::observe::fields::Fields;
use clients::pause::{PauseBy, PauseMode};
use cluster::autopilot::AutopilotActivity;
use cluster::wire::MessageKind;
use cluster::{Cluster, ClusterState, NodeFlags};
use config::{Choice, version};
use persistence::migration::slots::MigrationSummary;

use super::Totals;
use crate::core::health::own_issues;
use crate::core::{Core, Lifecycle, Listening};

pub(super) fn server(core: &Core, totals: &Totals, fields: &mut Fields) {
    let facts = &core.stats.system.facts;
    let identity = &core.identity;
    let uptime = core.now.ms().saturating_sub(identity.started.ms()) / 1000;

    fields.add("redis_version", core.config.redis_version.number.to_string());
    fields.add("server_name", "redis-rust");
    fields.add("redis_rust_version", version::VERSION);
    fields.add("redis_git_sha1", version::GIT_SHA1);
    fields.add("redis_git_dirty", version::GIT_DIRTY);
    fields.add("redis_build_id", format!("{:x}", version::build_id()));

    let mode = if shows_cluster(core, totals) { "cluster" } else { "standalone" };
    let mode = if totals.sentinel_port.is_some() { "sentinel" } else { mode };
    fields.add("redis_mode", mode);
    fields.add("server_mode", mode);
    fields.add("os", facts.os);
    fields.add("arch_bits", version::ARCH_BITS);
    fields.add("monotonic_clock", "POSIX clock_gettime");
    fields.add("multiplexing_api", facts.multiplexing_api);
    fields.add("atomicvar_api", "rust-core");
    // Redis shows this value if it was not built with GCC.
    fields.add("gcc_version", "0.0.0");

    fields.add("process_id", facts.process_id);
    fields.add("process_supervised", core.config.startup.supervisor.map_or("no", Choice::word));
    fields.add("run_id", identity.run_id.as_str());
    fields.add(
        "tcp_port",
        totals.sentinel_port.or(totals.standalone_port).unwrap_or(core.config.port),
    );
    fields.add("server_time_usec", core.now.unix_us);
    fields.add("uptime_in_seconds", uptime);
    fields.add("uptime_in_days", uptime / (24 * 3600));
    fields.add("hz", core.hz());
    fields.add("configured_hz", core.config.hz);
    fields.add("clients_hz", core.hz());
    // Redis's LRU clock has 24 bits.
    fields.add("lru_clock", core.now.unix_s() & 0xff_ffff);
    fields.add("executable", identity.executable.as_str());

    let file = core.config.startup.config_file.as_deref();
    fields.add("config_file", file.map(|f| f.display().to_string()).unwrap_or_default());
    fields.add("io_threads_active", 0);
    let zone = core.config.availability_zone.as_deref().unwrap_or_default();
    fields.add("availability_zone", String::from_utf8_lossy(zone).into_owned());
    for (index, listening) in identity.listeners.iter().enumerate() {
        fields.add_group("listener", index, |parts| listener(listening, parts));
    }
    if let Lifecycle::WaitingForReplicas { until_ms, .. } = core.lifecycle {
        let left_ms = until_ms as i64 - core.now.ms() as i64;
        fields.add("shutdown_in_milliseconds", left_ms);
    }
}

fn listener(listening: &Listening, parts: &mut Fields) {
    parts.add("name", listening.name);
    for bind in &listening.binds {
        parts.add("bind", printable(bind));
    }
    if listening.port != 0 {
        parts.add("port", listening.port);
    }
}

/// Escapes a path that contains line breaks, because they would start a new field.
fn printable(text: &str) -> String {
    if text.contains(['\r', '\n']) {
        String::from_utf8_lossy(&repr(text.as_bytes())).into_owned()
    } else {
        text.to_owned()
    }
}

pub(super) fn clients(core: &Core, _: &Totals, fields: &mut Fields) {
    let peaks = core.stats.largest_buffers();
    fields.add("connected_clients", core.clients.len() - core.replication.sessions().len());
    fields.add("cluster_connections", core.cluster_connections());
    fields.add("maxclients", core.config.maxclients);
    fields.add("client_recent_max_input_buffer", peaks.input_bytes);
    fields.add("client_recent_max_output_buffer", peaks.output_bytes);
    fields.add("blocked_clients", core.clients.blocked());
    let (awaited, awaited_on_nokey) = core.keyspace.effects.waiting.keys();
    fields.add("tracking_clients", core.clients.tracking().clients());
    let (watching, watched) = core.keyspace.effects.watched.totals();
    fields.add("pubsub_clients", core.clients.subscribers());
    fields.add("watching_clients", watching);
    fields.add("clients_in_timeout_table", core.clients.deadline_count());
    fields.add("total_watched_keys", watched);
    fields.add("total_blocking_keys", awaited);
    fields.add("total_blocking_keys_on_nokey", awaited_on_nokey);
    pause(core, fields);
}

fn pause(core: &Core, fields: &mut Fields) {
    let pause = core.clients.pause().strictest();
    let reason = pause.map_or("none", |(by, ..)| match by {
        PauseBy::Command => "client_pause",
        PauseBy::Shutdown => "shutdown_in_progress",
        PauseBy::Failover => "failover_in_progress",
        PauseBy::Backup => "backup_in_progress",
        PauseBy::Migration => "slot_migration_in_progress",
    });
    let actions = pause.map_or("none", |(_, mode, _)| match mode {
        PauseMode::Write => "write",
        PauseMode::All => "all",
    });
    let left_ms = pause.map_or(0, |(.., until_ms)| until_ms.saturating_sub(core.now.ms()));

    fields.add("paused_reason", reason);
    fields.add("paused_actions", actions);
    // Clients parse this as a signed integer, so cap the value for an unlimited pause.
    fields.add("paused_timeout_milliseconds", left_ms.min(i64::MAX as u64));
}

pub(super) fn tls(core: &Core, _: &Totals, fields: &mut Fields) {
    let Validities { server, client, authority, .. } = core.certificates.validities();
    for (name, validity) in [("server", server), ("client", client), ("ca", authority)] {
        let (serial, until_s) = validity
            .as_ref()
            .map_or(("none", 0), |validity| (validity.serial.as_str(), validity.until_s));
        fields.add(format!("tls_{name}_cert_serial"), serial);
        let left_s = until_s.saturating_sub(core.now.unix_s());
        fields.add(format!("tls_{name}_cert_expires_in_seconds"), left_s);
    }
}

/// The health issues of this node itself, and the measurements behind them that no other section
/// has.
pub(super) fn health(core: &Core, _: &Totals, fields: &mut Fields) {
    let issues = own_issues(core);
    fields.add("health_issues", issues.len());
    for same_kind in issues.chunk_by(|a, b| a.kind == b.kind) {
        let texts: Vec<String> = same_kind.iter().map(|issue| issue.to_string()).collect();
        let name = format!("health_issue_{}", same_kind[0].kind.word());
        fields.add(name, printable(&texts.join(" ")));
    }

    fields.add("tls_client_handshake_failures", core.health.handshake_failures.clients);
    fields.add("tls_node_handshake_failures", core.health.handshake_failures.nodes);
    if let Some(space) = core.health.disk_space() {
        fields.add("disk_total_bytes", space.total_bytes);
        fields.add("disk_free_bytes", space.free_bytes);
    }
}

pub(super) fn cpu(core: &Core, _: &Totals, fields: &mut Fields) {
    let system = &core.stats.system;
    for (name, us) in [
        ("used_cpu_sys", system.cpu.system_us),
        ("used_cpu_user", system.cpu.user_us),
        ("used_cpu_sys_children", system.cpu_children.system_us),
        ("used_cpu_user_children", system.cpu_children.user_us),
        ("used_cpu_sys_main_thread", system.cpu_main_thread.system_us),
        ("used_cpu_user_main_thread", system.cpu_main_thread.user_us),
        ("used_active_time_main_thread", core.stats.loop_nanos / 1000),
    ] {
        fields.add(name, Decimal(us as f64 / 1e6, 6));
    }
}

pub(super) fn cluster(core: &Core, totals: &Totals, fields: &mut Fields) {
    fields.add("cluster_enabled", shows_cluster(core, totals));
}

/// Whether the caller sees cluster mode. The standalone port hides it.
fn shows_cluster(core: &Core, totals: &Totals) -> bool {
    core.config.cluster_enabled && totals.standalone_port.is_none()
}

/// The fields of CLUSTER INFO.
pub fn cluster_fields(core: &Core, cluster: &Cluster) -> Fields {
    let me = cluster.myself();
    let stats = &cluster.peers().stats;
    let my_epoch = cluster.nodes()[cluster.nodes().primary_of(me).unwrap_or(me)].config_epoch;
    let is_ok = cluster.routing().state() == ClusterState::Ok;

    let mut fields = Fields::default();
    fields.add("cluster_state", Status(is_ok, if is_ok { "ok" } else { "fail" }));
    fields.add("cluster_slots_assigned", cluster.slots().assigned());
    fields.add("cluster_slots_ok", cluster.routing().slots_ok());
    fields.add("cluster_slots_pfail", cluster.routing().slots_pfail());
    fields.add("cluster_slots_fail", cluster.routing().slots_fail());

    for (name, is_voter_only) in [("nodes", false), ("voting_nodes", true)] {
        for (state, flag) in [("pfail", NodeFlags::PFAIL), ("fail", NodeFlags::FAIL)] {
            let flagged = cluster.nodes().iter().filter(|(_, node)| node.is(flag));
            let counts = |index| !is_voter_only || cluster.slots().count_of(index) > 0;
            let count = flagged.filter(|&(index, _)| counts(index)).count();
            fields.add(format!("cluster_{name}_{state}"), count);
        }
    }

    fields.add("cluster_known_nodes", cluster.nodes().len());
    fields.add("cluster_size", cluster.routing().size());
    fields.add("cluster_current_epoch", cluster.leaders().current_epoch().0);
    fields.add("cluster_my_epoch", my_epoch.0);

    for (direction, counts) in [("sent", stats.sent), ("received", stats.received)] {
        for (kind, count) in MessageKind::ALL.into_iter().zip(counts) {
            if count > 0 {
                fields.add(format!("cluster_stats_messages_{}_{direction}", kind.name()), count);
            }
        }
        fields.add(format!("cluster_stats_messages_{direction}"), counts.iter().sum::<u64>());
    }
    for (name, kinds) in [
        ("bytes", &MessageKind::ALL[..]),
        ("pubsub_bytes", &[MessageKind::Publish, MessageKind::PublishShard]),
        ("module_bytes", &[MessageKind::Module]),
    ] {
        for (direction, bytes) in [("sent", stats.sent_bytes), ("received", stats.received_bytes)] {
            let sum: u64 = kinds.iter().map(|&kind| bytes[kind as usize]).sum();
            fields.add(format!("cluster_stats_{name}_{direction}"), sum);
        }
    }

    fields.add("total_cluster_links_buffer_limit_exceeded", stats.link_buffer_limit_exceeded);
    slot_migrations(core, cluster, &mut fields);
    autopilot(core, cluster, &mut fields);
    fields
}

/// Adds the autopilot's fields. Key names appear only in CLUSTER AUTOPILOT, which requires more
/// permissions.
fn autopilot(core: &Core, cluster: &Cluster, fields: &mut Fields) {
    let status = core.autopilot_status();
    if status.activity != AutopilotActivity::Off {
        fields.add(
            "cluster_id",
            cluster.peers().cluster_id().map(|id| format!("{id:016x}")).unwrap_or_default(),
        );
        fields.add("cluster_autopilot_state", status.activity.to_string());
        fields.add("cluster_autopilot_reason", status.reason);
        fields.add("cluster_autopilot_leaving", cluster.peers().is_leaving_cluster());
        fields.add("cluster_autopilot_lost_slots", status.lost_slots);
        fields.add("cluster_autopilot_warnings", status.warnings.len());
    }

    // Like the message counters, these fields are omitted while they are 0.
    let Some(issues) = core.autopilot.as_ref().map(|autopilot| autopilot.health_issues()) else {
        return;
    };
    for (kind, count) in issues.counts().into_iter().filter(|&(_, count)| count > 0) {
        fields.add(format!("cluster_health_issues_{kind}"), count);
    }
    if issues.failovers() > 0 {
        fields.add("cluster_failovers", issues.failovers());
    }
}

/// The sums over all running atomic migrations.
fn slot_migrations(core: &Core, cluster: &Cluster, fields: &mut Fields) {
    let migrations = &core.migration.slots;
    let now_ms = core.now.ms();
    let sum = |metric: fn(&MigrationSummary) -> u64| {
        migrations.running().map(|job| metric(&job.summary)).sum::<u64>()
    };
    let remaining_ms = migrations.running().filter_map(|job| job.remaining_ms(now_ms)).max();

    fields.add("cluster_slot_migration_active_tasks", migrations.running().count());
    fields.add("cluster_slot_migration_bytes", sum(|summary| summary.bytes));
    fields.add("cluster_slot_migration_keys", sum(|summary| summary.keys));
    fields.add("cluster_slot_migration_keys_total", sum(|summary| summary.keys_total));
    fields.add(
        "cluster_slot_migration_remaining_seconds",
        Decimal(remaining_ms.unwrap_or(0) as f64 / 1e3, 3),
    );
    fields
        .add("cluster_slot_migration_pending_slots", cluster.slot_states().unsettled_slots().len());
    fields.add("cluster_slot_migration_hidden_keys", core.keyspace.dbs().hidden_keys());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_one_line() {
        let line = |listening| {
            let mut fields = Fields::default();
            fields.add_group("listener", 0, |parts| listener(listening, parts));
            fields.to_string()
        };
        let tcp = Listening { name: "tcp", binds: vec!["*".into(), "-::*".into()], port: 6379 };
        assert_eq!(line(&tcp), "listener0:name=tcp,bind=*,bind=-::*,port=6379\r\n");
        let unix = Listening { name: "unix", binds: vec!["/tmp/a\nb".into()], port: 0 };
        assert_eq!(line(&unix), "listener0:name=unix,bind=\"/tmp/a\\nb\"\r\n");
    }
}
