//! What a node tells the autopilot about itself: the reports for the planner, and its health.

use base::alloc;
use base::crc64::Digest;
use base::io::clock;
use base::redact;
use base::text::repr;
use cluster::autopilot::{Facts, Figures, Measured, Question, Setup, Symptom, TopKeys};
use cluster::{Cluster, NodeFlags, SlotKeys};
use scripting::libraries::Libraries;

use super::Core;
use crate::migration::slots::{Job, Operation, Outcome};

/// For this time, a slot does not return to the shard that it has come from.
const ARRIVAL_MS: u64 = 10 * 60 * 1000;

/// The directives that should be equal on all nodes, because they decide what clients see or what a
/// failure loses. Their values travel in reports, so none may be a secret.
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

/// Collects the answer to the question of a planner.
pub fn facts(core: &mut Core, question: Question) -> Facts {
    let failure = core.migration.slots.recent_failure(clock::now_ms()).map(str::to_owned);
    Facts {
        is_linked: core.is_replica() && !core.replication.lacks_primary(),
        is_migrating: !core.migration.slots.is_idle() || failure.is_some(),
        failure,
        maxmemory_bytes: core.memory.maxmemory_bytes(&core.config),
        measured: question.measured_within_ms.and_then(|ms| measure(core, ms, question.is_urgent)),
        setup: setup(core),
        figures: question.wants_figures.then(|| figures(core)),
    }
}

fn figures(core: &mut Core) -> Figures {
    let mut top_keys = TopKeys::default();
    if core.cluster.as_ref().is_some_and(|it| it.has_slots()) && !core.is_loading() {
        top_keys = core.stats.ask_top_keys(clock::now_ms());
    }

    Figures {
        http_port: core.config.http_port,
        used_bytes: alloc::used_memory() as u64,
        maxmemory_bytes: core.memory.limits().maxmemory_bytes,
        keys: (0..core.keyspace.databases()).map(|db| core.keyspace.dbsize(db) as u64).sum(),
        commands_per_second: core.stats.rates().commands.mean(),
        offset: (!core.replication.lacks_primary()).then(|| core.copied().offset),
        top_keys,
    }
}

/// What the planner compares between the nodes.
fn setup(core: &mut Core) -> Setup {
    let mut setup = Setup::default();
    for name in COMPARED_DIRECTIVES {
        let value = core.config.get(name).expect("the directive exists");
        setup.add(name, value.escape_ascii());
    }
    setup.add("users", format_args!("{:08x}", core.acl.fingerprint() as u32));
    let Some(cluster) = core.cluster.as_deref() else { return setup };
    if cluster.role().has_members() && cluster.me().is_primary() {
        setup.add("shard_replicas_to_ack", cluster.members().acks());
    }
    // Replicas get the libraries through the log, and other primaries with their first slots.
    if cluster.has_slots() && core.has_whole_data() && !core.is_loading() {
        let mut checksum = Digest::new();
        let libraries = core.scripts.libraries().into_iter().flat_map(Libraries::iter);
        libraries.for_each(|(_, library)| checksum.update(&library.text));
        setup.add("functions", format_args!("{:08x}", checksum.checksum() as u32));
    }
    setup
}

/// Returns a measurement that has begun within the last `age_ms`, or else goes on with one.
fn measure(core: &mut Core, age_ms: u64, is_urgent: bool) -> Option<Measured> {
    if !core.keyspace.is_cluster() || !core.cluster.as_ref()?.has_slots() || core.is_loading() {
        return None;
    }

    core.stats.request_slot_usage(age_ms, is_urgent, clock::now_ms());
    let usage = core.stats.slot_usage.as_ref().filter(|usage| usage.is_complete())?;
    let slots = usage.slots(|slot| core.keyspace.keys_in_slot(slot) as u64, core.keyspace_bytes());
    // The new owner counts the keys of a slot that has just moved.
    let own = slots.iter().filter(|it| !core.keyspace.is_hidden(it.slot));
    let key_bytes = own.map(|it| it.bytes).sum();

    let key = |(name, figure): (&[u8], u64)| {
        (String::from_utf8_lossy(&repr(redact::for_log(name))).into(), figure)
    };
    let has_arrived = |job: &&Job| {
        let is_recent = core.now.ms().abs_diff(job.facts.updated_ms) < ARRIVAL_MS;
        job.operation() == Operation::Import
            && job.outcome() == Some(&Outcome::Success)
            && is_recent
    };
    let arrivals = core.migration.slots.jobs().filter(has_arrived);
    Some(Measured {
        slots,
        footprint: core.footprint(key_bytes, usage.expiring_fraction()),
        biggest_key: usage.biggest_key().map(key),
        hottest_key: usage.hottest_keys().next().map(key),
        arrivals: arrivals.map(|job| (job.facts.source, job.facts.slots.clone())).collect(),
    })
}

/// Tells the autopilot about the health of this node. See [`cluster::autopilot::Autopilot::watch`].
pub fn watch_troubles(core: &mut Core) {
    let Some(cluster) = core.cluster.as_deref() else { return };
    let own = symptoms(core, cluster);
    if let Some((autopilot, cluster, env)) = core.autopilot_and_env() {
        autopilot.watch(own, cluster, env.now_ms);
    }
}

/// The health issues of this node itself.
fn symptoms(core: &Core, cluster: &Cluster) -> Vec<Symptom> {
    let has_primary = cluster.nodes().my_primary().is_some_and(|it| !it.is(NodeFlags::FAILING));
    let rewrite_fails = core.config.appendonly && core.aof.rewrites().has_failed;
    let checks = [
        (Symptom::AofFails, core.aof.error().is_some() || rewrite_fails),
        (Symptom::SnapshotFails, core.snapshots.figures().has_failed),
        (Symptom::NodesConfFails, cluster.store().has_failed() || cluster.shared().has_failed()),
        (Symptom::Unlinked, has_primary && core.replication.lacks_primary()),
        (Symptom::FewReplicas, cluster.has_slots() && core.quorum().write_error().is_some()),
        (Symptom::Loading, cluster.has_slots() && core.is_loading()),
    ];
    checks.into_iter().filter(|(_, is_present)| *is_present).map(|(symptom, _)| symptom).collect()
}
