//! Detects this node's own health issues, in every topology.
//!
//! Some issues are causes that the node knows, such as an AOF that cannot be written. But no list
//! of causes is complete, so the node also watches outcomes: the requests and connections that it
//! refuses, and the handshakes and forwarded requests that fail. It further watches what is running
//! out. `recurrence.rs` decides when such observations amount to an issue.
//!
//! In a cluster or failover group, the autopilot broadcasts these issues and merges them with those
//! of the other nodes (`cluster::autopilot::HealthIssues`). A standalone server keeps its own list.
//!
//! Clients and strangers can cause some outcomes, so an outcome alone never affects readiness or
//! elections.

mod backups;
mod disk_space;
mod recurrence;

use std::collections::BTreeMap;

use base::io::clock;
use base::io::disk::VolumeSpace;
use base::io::tls::HandshakeFailures;
use base::resp::Error;
use clients::pause::PauseBy;
use cluster::autopilot::{HealthIssue, LocalIssue, ServiceIssue, StandaloneIssues};
use cluster::{DiskHealth, NodeFlags};
use persistence::durability::NOT_SERVING_WRITES;

pub use self::backups::BackupKind;
use self::disk_space::DiskSpace;
use self::recurrence::Recurrence;
use crate::core::Core;

/// What a node has recently observed about its own service.
#[derive(Debug, Default)]
pub struct Health {
    observed: BTreeMap<ServiceIssue, Recurrence>,
    /// Empty in a cluster or failover group.
    standalone: StandaloneIssues,
    disk_space: DiskSpace,
    /// The TLS handshakes that have failed since the start.
    pub handshake_failures: HandshakeFailures,
    /// The number of loads that had ended when the indexes were last seen complete.
    indexed_loads: u64,
    /// The last time that was reported to this node, for each [`BackupKind`].
    backup_times_s: [u64; 2],
}

impl Health {
    /// The last known size of the volume of `dir`. `None` if the node keeps no files.
    pub fn disk_space(&self) -> Option<VolumeSpace> {
        self.disk_space.space()
    }

    /// Records one observation. It becomes a health issue if it keeps recurring.
    pub fn note(&mut self, issue: ServiceIssue, now_ms: u64) {
        self.observed.entry(issue).or_default().note(now_ms);
    }

    /// Records an error reply, if it is due to the state of this node rather than to the request.
    #[cold]
    pub fn note_error(&mut self, error: &Error, now_ms: u64) {
        if let Some(issue) = refusal_of(error) {
            self.note(issue, now_ms);
        }
    }
}

/// Classifies an error of the server. Errors that scripts make up never get here.
fn refusal_of(error: &Error) -> Option<ServiceIssue> {
    Some(match error {
        Error::OutOfMemory => ServiceIssue::RefusesForMemory,
        Error::CannotSave => ServiceIssue::RefusesForDisk,
        Error::NoReplicas => ServiceIssue::RefusesForReplicas,
        Error::ClusterDown | Error::ClusterDownReadOnly | Error::SlotNotServed => {
            ServiceIssue::RefusesForCluster
        }
        Error::Loading => ServiceIssue::RefusesForLoading,
        Error::BusyScript | Error::BusyFunction => ServiceIssue::RefusesForScript,
        Error::TryAgain => ServiceIssue::RefusesForMigration,
        // Any other READONLY means that the client has chosen a replica, and any other OOM that
        // its own request is too large.
        Error::Custom(line) if line == NOT_SERVING_WRITES => ServiceIssue::RefusesForPrimary,
        Error::Custom(line) => match line.split(' ').next()? {
            "MISCONF" => ServiceIssue::RefusesForDisk,
            "NOREPLICAS" => ServiceIssue::RefusesForReplicas,
            "CLUSTERDOWN" => ServiceIssue::RefusesForCluster,
            "MASTERDOWN" => ServiceIssue::RefusesForPrimary,
            _ => return None,
        },
        _ => return None,
    })
}

/// Records one observation of the event loop. It becomes a health issue if it keeps recurring.
pub fn note(core: &mut Core, issue: ServiceIssue) {
    core.health.note(issue, core.now.ms());
}

/// Updates the health issues. Call this every 100 milliseconds, even during a busy script.
pub fn cron(core: &mut Core) {
    let now_ms = clock::now_ms();
    observe(core, now_ms);
    if !is_rebuilding_indexes(core) {
        core.health.indexed_loads = core.snapshots.ended_loads();
    }

    let mut issues = causes(core);
    for plugin in core.plugins.all() {
        issues.extend(plugin.check_health(core).into_iter().map(LocalIssue::Service));
    }
    for (&issue, recurrence) in &core.health.observed {
        if recurrence.is_issue(now_ms) {
            issues.push(LocalIssue::Service(issue));
        }
    }

    match core.autopilot_and_env() {
        Some((autopilot, cluster, env)) => autopilot.watch(issues, cluster, env.now_ms),
        None => core.health.standalone.update(issues, now_ms),
    }
}

/// The current health issues of this node itself, most severe first. They contain no key names.
pub fn own_issues(core: &Core) -> Vec<&HealthIssue> {
    let (Some(autopilot), Some(cluster)) = (&core.autopilot, &core.cluster) else {
        return core.health.standalone.iter().collect();
    };
    let me = Some(cluster.me().id);
    autopilot.health_issues().iter().filter(|issue| issue.node == me).collect()
}

/// Whether the indexes are still backfilling the keys of the last load. The backfill of a new index
/// does not count, because a single client can start it on all nodes.
pub fn is_rebuilding_indexes(core: &Core) -> bool {
    core.health.indexed_loads != core.snapshots.ended_loads()
        && core.indexes.iter().any(|index| index.is_backfilling())
}

/// Whether the next snapshot or AOF rewrite would leave too little space on the volume of `dir`.
pub fn is_disk_space_low(core: &Core) -> bool {
    let aof_base_bytes = if core.config.appendonly { core.aof.base_bytes() } else { 0 };
    core.health.disk_space.is_low(aof_base_bytes)
}

/// Samples the conditions that may come and go, such as memory usage near a threshold.
fn observe(core: &mut Core, now_ms: u64) {
    let is_paused = matches!(core.clients.pause().strictest(), Some((PauseBy::Command, ..)));
    let lacks_owner =
        core.cluster.as_deref().is_some_and(|cluster| core.proxy.check_health(cluster, now_ms));

    let failed = core.certificates.take_failures();
    core.health.handshake_failures.clients += failed.clients;
    core.health.handshake_failures.nodes += failed.nodes;

    core.health.disk_space.poll(&core.config, now_ms);

    // The errors of a disk are among the causes, and a cluster shows the rest for all nodes.
    let has_disk_error = core.aof.error().is_some() || core.snapshots.refuses_writes(&core.config);
    let disk =
        if core.cluster.is_some() || has_disk_error { DiskHealth::Ok } else { core.disk_health() };

    for (issue, is_present) in [
        (ServiceIssue::SlowDisk, disk == DiskHealth::Slow),
        (ServiceIssue::DiskHangs, disk == DiskHealth::Failing),
        (ServiceIssue::ClientHandshakesFail, failed.clients > 0),
        (ServiceIssue::NodeHandshakesFail, failed.nodes > 0),
        (ServiceIssue::CertificateNotReloaded, core.certificates.has_rejected_files()),
        (ServiceIssue::DiskSpaceLow, is_disk_space_low(core)),
        (ServiceIssue::PausesClients, is_paused),
        (ServiceIssue::OwnerUnreachable, lacks_owner),
        (ServiceIssue::NearMaxmemory, core.is_near_maxmemory()),
        (ServiceIssue::NearMemoryLimit, core.is_near_memory_limit()),
    ] {
        if is_present {
            core.health.note(issue, now_ms);
        }
    }
}

/// The issues that follow directly from the state of the node.
fn causes(core: &Core) -> Vec<LocalIssue> {
    let cluster = core.cluster.as_deref();
    let has_primary = cluster.is_none_or(|cluster| {
        cluster.nodes().my_primary().is_some_and(|primary| !primary.is(NodeFlags::FAILING))
    });
    let has_slots = cluster.is_some_and(|cluster| cluster.has_slots());
    let nodes_conf_fails = cluster
        .is_some_and(|cluster| cluster.store().has_failed() || cluster.shared().has_failed());
    let rewrite_fails = core.config.appendonly && core.aof.rewrites().has_failed;
    let validities = core.certificates.validities();
    let unix_s = core.now.unix_s();

    let checks = [
        (LocalIssue::Service(ServiceIssue::CertificateInvalid), validities.has_invalid(unix_s)),
        (LocalIssue::Service(ServiceIssue::CertificateExpiring), validities.has_expiring(unix_s)),
        (LocalIssue::AofFails, core.aof.error().is_some() || rewrite_fails),
        (LocalIssue::SnapshotFails, core.snapshots.stats().has_failed),
        (LocalIssue::NodesConfFails, nodes_conf_fails),
        (LocalIssue::Unlinked, has_primary && core.replication.lacks_primary()),
        (LocalIssue::FewReplicas, has_slots && core.quorum().write_error().is_some()),
        (LocalIssue::Loading, has_slots && core.is_loading()),
    ];
    let present = checks.into_iter().filter(|(_, is_present)| *is_present).map(|(issue, _)| issue);
    present.chain(core.recovery.issue(core.now.ms())).collect()
}
