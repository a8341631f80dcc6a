//! What a node tells the autopilot about itself: the reports for the planner.
//!
//! The *autopilot* manages the cluster without an operator. Its *planner* collects a report from
//! every node, and decides from them which slots and replicas to move.

use base::crc64::Digest;
use base::io::clock;
use base::text::repr;
use base::{alloc, redact};
use cluster::SlotKeys;
use cluster::autopilot::{
    ConfigSummary, NodeFacts, NodeMetrics, ReportRequest, SlotMeasurement, TopKeys,
};
use persistence::migration::slots::{MigrationJob, MigrationOperation, MigrationOutcome};
use scripting::libraries::Libraries;

use super::Core;

/// For this long after a migration, a slot is not moved back to the shard that it came from.
const ARRIVAL_MS: u64 = 10 * 60 * 1000;

/// Directives that should be the same on all nodes, because they determine what clients see or what
/// a failure can lose. Their values are sent in reports, so none of them may be secret.
const COMPARED_DIRECTIVES: [&str; 14] = [
    "appendfsync",
    "appendonly",
    "cluster-allow-reads-when-down",
    "cluster-databases",
    "cluster-node-timeout",
    "cluster-replace-lost-shards",
    "cluster-replicas-per-shard",
    "cluster-require-full-coverage",
    "databases",
    "maxmemory-policy",
    "min-replicas-to-ack",
    "min-replicas-to-write",
    "notify-keyspace-events",
    "proto-max-bulk-len",
];

/// Builds this node's report for the planner.
pub fn facts(core: &mut Core, question: ReportRequest) -> NodeFacts {
    let failure = core.migration.slots.recent_failure(clock::now_ms()).map(str::to_owned);
    NodeFacts {
        is_linked: core.is_replica() && !core.replication.lacks_primary(),
        is_migrating: !core.migration.slots.is_idle() || failure.is_some(),
        failure,
        maxmemory_bytes: core.memory.maxmemory_bytes(&core.config),
        measured: question.measured_within_ms.and_then(|ms| measure(core, ms, question.is_urgent)),
        setup: config_summary(core),
        metrics: if question.wants_metrics { Some(metrics(core)) } else { None },
    }
}

/// Returns the metrics that a report includes only on request.
fn metrics(core: &mut Core) -> NodeMetrics {
    let mut top_keys = TopKeys::default();
    if core.cluster.as_ref().is_some_and(|cluster| cluster.has_slots()) && !core.is_loading() {
        top_keys = core.stats.ask_top_keys(clock::now_ms());
    }

    NodeMetrics {
        http_port: core.config.http_port,
        http_tls_port: core.config.http_tls_port,
        used_bytes: alloc::used_memory() as u64,
        maxmemory_bytes: core.memory.limits().maxmemory_bytes,
        keys: (0..core.keyspace.databases()).map(|db| core.keyspace.dbsize(db) as u64).sum(),
        commands_per_second: core.stats.rates().commands.mean(),
        offset: if core.replication.lacks_primary() {
            None
        } else {
            Some(core.replication_progress().offset)
        },
        top_keys,
    }
}

/// Returns the settings and checksums that the planner compares across nodes.
fn config_summary(core: &mut Core) -> ConfigSummary {
    let mut setup = ConfigSummary::default();
    for name in COMPARED_DIRECTIVES {
        let value = core.config.get(name).expect("the directive exists");
        setup.add(name, value.escape_ascii());
    }
    // This value has spaces, and can be too long for a report.
    let mut db_policies = Digest::new();
    db_policies.update(&core.config.get("maxmemory-db-policy").expect("the directive exists"));
    setup.add("maxmemory-db-policy", format_args!("{:08x}", db_policies.checksum() as u32));
    setup.add("users", format_args!("{:08x}", core.acl.fingerprint() as u32));

    let Some(cluster) = core.cluster.as_deref() else { return setup };
    if cluster.role().has_members() && cluster.me().is_primary() {
        setup.add("shard_replicas_to_ack", cluster.members().acks());
    }

    // Replicas get the libraries through the log, and other primaries with their first slots.
    if cluster.has_slots() && core.has_consistent_data() && !core.is_loading() {
        let mut checksum = Digest::new();
        let libraries = core.scripts.libraries().into_iter().flat_map(Libraries::iter);
        for (_, library) in libraries {
            checksum.update(&library.text);
        }
        setup.add("functions", format_args!("{:08x}", checksum.checksum() as u32));
    }
    setup
}

/// Returns a slot measurement that started within the last `age_ms`. If there is none yet, makes
/// sure that one is in progress and returns `None`.
fn measure(core: &mut Core, age_ms: u64, is_urgent: bool) -> Option<SlotMeasurement> {
    if !core.keyspace.is_cluster() || !core.cluster.as_ref()?.has_slots() || core.is_loading() {
        return None;
    }

    core.stats.request_slot_usage(age_ms, is_urgent, clock::now_ms());
    let usage = core.stats.slot_usage.as_ref().filter(|usage| usage.is_complete())?;
    let slots = usage.slots(|slot| core.keyspace.keys_in_slot(slot) as u64, core.keyspace_bytes());
    // Leave out hidden slots, whose keys are on this node but belong to another shard. Their owner
    // counts them.
    let served = slots.iter().filter(|usage| !core.keyspace.hidden.contains(usage.slot));
    let key_bytes = served.map(|usage| usage.bytes).sum();

    let printable_key = |(name, value): (&[u8], u64)| {
        (String::from_utf8_lossy(&repr(redact::for_log(name))).into(), value)
    };
    let has_arrived = |job: &&MigrationJob| {
        let is_recent = core.now.ms().abs_diff(job.summary.updated_ms) < ARRIVAL_MS;
        job.operation() == MigrationOperation::Import
            && job.outcome() == Some(&MigrationOutcome::Success)
            && is_recent
    };
    let arrivals = core.migration.slots.jobs().filter(has_arrived);
    Some(SlotMeasurement {
        slots,
        footprint: core.footprint(key_bytes, usage.evictable_fraction()),
        biggest_key: usage.biggest_key().map(printable_key),
        hottest_key: usage.hottest_keys().next().map(printable_key),
        arrivals: arrivals.map(|job| (job.summary.source, job.summary.slots.clone())).collect(),
    })
}
