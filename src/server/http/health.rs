//! The health checks `/readyz` and `/primary`.
//!
//! `/readyz` reports whether the node can serve its clients and is fulfilling its role in its
//! shard, with a reason for each failed check. When all nodes are ready, any one of them can safely
//! be stopped. A node stays ready while another one is down, because that node's own probe fails
//! and clients need the remaining nodes. For the same reason, a disk problem that all nodes share
//! makes none of them unready.
//!
//! `/primary` reports whether a load balancer should send writes to the node.
//!
//! Some checks concern quorum replication (`min-replicas-to-ack`). There, the *members* of a shard
//! are the nodes that acknowledge its writes and vote in its elections, and the primary serves only
//! while it holds a *lease* from them. A *spare* is a node that belongs to no shard yet.

use std::fmt::Write as _;

use base::io::clock;
use cluster::autopilot::{AutopilotActivity, HealthIssueKind};
use cluster::{Cluster, ClusterNode, ClusterState, DiskHealth, NodeFlags, PrimaryStatus};
use engine::core::Core;

use super::response::HttpResponse;

/// Builds the response to `/readyz`, with one line per check.
pub fn readiness(core: &Core) -> HttpResponse {
    // Without `build-indexes`, a backfill never ends, and the operator must still reach the node.
    let is_backfilling =
        core.config.build_indexes && engine::core::health::is_rebuilding_indexes(core);
    let checks = [
        Some(("data", data(core))),
        core.replication.health().map(|result| ("replication", result)),
        cluster(core).map(|result| ("cluster", result)),
        shard(core).map(|result| ("shard", result)),
        missing_redundancy(core).map(|reason| ("redundancy", Err(reason.into()))),
        is_backfilling.then(|| ("indexes", Err("searches wait for an index backfill".into()))),
        lacks_items(core)
            .then(|| ("config", Err("other nodes may have newer cluster-wide settings".into()))),
        core.scripts.busy().map(|_| ("script", Err("a busy script blocks all commands".into()))),
        disk(core).map(|result| ("disk", result)),
        forwarding(core).map(|result| ("forwarding", result)),
        locks_out_clients(core).then(|| {
            ("tls", Err("no client can connect, because a certificate is invalid".into()))
        }),
        core.lifecycle()
            .is_shutting_down()
            .then(|| ("shutdown", Err("the node is shutting down".into()))),
    ];

    let mut text = String::new();
    let mut ready = true;
    for (name, result) in checks.into_iter().flatten() {
        ready &= result.is_ok();
        // Writing into a String cannot fail.
        let _ = match result {
            Ok(detail) => writeln!(text, "ok: {name}: {detail}"),
            Err(detail) => writeln!(text, "no: {name}: {detail}"),
        };
    }
    HttpResponse::text(if ready { 200 } else { 503 }, &text)
}

/// Builds the response to `/primary`. In a failover group, it succeeds on at most one node.
pub fn primary(core: &Core) -> HttpResponse {
    let serves = core.cluster.as_deref().is_none_or(|cluster| {
        let standing = cluster.group().standing(cluster.myself(), clock::now_ms());
        cluster.has_slots() && standing == PrimaryStatus::Current
    });
    if serves && !core.is_replica() && !core.is_loading() {
        HttpResponse::text(200, "ok\n")
    } else {
        HttpResponse::text(503, "no: this node is not the serving primary\n")
    }
}

/// Checks that the dataset is loaded.
fn data(core: &Core) -> Result<String, String> {
    match core.snapshots.load_progress() {
        Some(load) if core.is_loading() => {
            let percent = 100 * load.loaded_bytes / load.total_bytes.max(1);
            Err(format!("the node is loading its data from disk, {percent}% done"))
        }
        _ => Ok("loaded".into()),
    }
}

/// Whether all client ports need TLS, and a certificate has expired or is not valid yet. All nodes
/// may share that, but none of them could serve a new connection anyway.
fn locks_out_clients(core: &Core) -> bool {
    let [standalone_port, standalone_tls_port] = core.ports().standalone;
    let has_plain_port = core.ports().client != 0 || standalone_port != 0;
    let has_tls_port = core.ports().tls != 0 || standalone_tls_port != 0;
    has_tls_port
        && !has_plain_port
        && !core.certificates().validities().admit_clients(core.now().unix_s())
}

/// Whether other nodes may have newer cluster-wide settings (users, directives, libraries).
fn lacks_items(core: &Core) -> bool {
    core.awaits_users()
        || core.cluster.as_ref().is_some_and(|cluster| cluster.shared().is_behind(cluster.nodes()))
}

/// Checks that clients would not be better off with the disk of another node. Returns `None` if the
/// disk is healthy.
fn disk(core: &Core) -> Option<Result<String, String>> {
    let cluster = core.cluster.as_deref();
    let health = cluster.map_or(core.disk_health(), |cluster| cluster.me().health().disk());
    let problem = match health {
        DiskHealth::Ok => return None,
        DiskHealth::Slow => "writes wait for a slow disk",
        DiskHealth::Failing if core.aof.error().is_some() => {
            "writes are refused, because the AOF cannot be written"
        }
        DiskHealth::Failing if core.snapshots.refuses_writes(&core.config) => {
            "writes are refused, because the last snapshot failed"
        }
        DiskHealth::Failing => "the disk hangs, or nodes.conf cannot be written",
    };

    // A slow primary is needed until it has handed over.
    let is_needed = !core.is_replica() && cluster.is_none_or(Cluster::has_slots);
    Some(if health == DiskHealth::Slow && is_needed {
        Ok(format!("{problem}, but this primary serves them"))
    } else if cluster.is_some_and(|cluster| !has_better_disk(cluster, health)) {
        Ok(format!("{problem}, but no other node has a better disk"))
    } else {
        Err(problem.into())
    })
}

/// Whether a node that answers has a better disk than `own`. Spares do not count, because they
/// store nothing.
fn has_better_disk(cluster: &Cluster, own: DiskHealth) -> bool {
    cluster.nodes().iter().any(|(index, node)| {
        let has_data = cluster.routing().owns_slots(node.replica_of.unwrap_or(index));
        has_data && !node.is(NodeFlags::FAILING) && node.health().disk() < own
    })
}

/// Checks that the standalone port can reach the owners of all slots. Returns `None` if it can.
///
/// If most nodes have the problem, its cause is probably the owner, and clients would gain nothing
/// by moving. So the node waits for its health issue, by which time the others have reported
/// theirs.
fn forwarding(core: &Core) -> Option<Result<String, String>> {
    let cluster = core.cluster.as_deref()?;
    let problem = core.proxy.paths().unreachable_owner(cluster)?;

    let issues = core.autopilot()?.health_issues().iter();
    let issues = issues.filter(|issue| issue.kind == HealthIssueKind::OwnerUnreachable);
    let affected: Vec<_> = issues.filter_map(|issue| issue.node).collect();
    let running = cluster.nodes().values().filter(|node| !node.is(NodeFlags::FAILING)).count();

    Some(if !core.ports().has_standalone() || !affected.contains(&cluster.me().id) {
        Ok(problem)
    } else if 2 * affected.len() > running {
        Ok(format!("{problem}, but most nodes have such a problem"))
    } else {
        Err(problem)
    })
}

/// Checks that the cluster accepts commands. Returns `None` for a standalone node.
fn cluster(core: &Core) -> Option<Result<String, String>> {
    let cluster = core.cluster.as_deref()?;
    Some(match cluster.routing().state() {
        _ if cluster.peers().has_left_cluster() => Err("this node has left its cluster".into()),
        ClusterState::Ok => Ok("accepts commands".into()),
        ClusterState::Fail => Err(cluster_down_reason(core, cluster)),
    })
}

/// Checks that this node fulfils its role in quorum replication (`min-replicas-to-ack`). Returns
/// `None` if it has no such role.
fn shard(core: &Core) -> Option<Result<String, String>> {
    let cluster = core.cluster.as_deref()?;

    if cluster.me().is_replica() {
        if !cluster.members().is_quorum_mode() {
            return None;
        }
        if core.confirmable_offset() == 0 {
            let reason = "this member acknowledges no writes until its files are complete";
            return Some(Err(reason.into()));
        }
        return Some(membership(cluster));
    }

    if !cluster.has_slots() {
        None
    } else if cluster.role().has_members() {
        Some(lease(cluster))
    } else if cluster.members().lacks_members() {
        Some(Err("the shard has no members yet".into()))
    } else {
        None
    }
}

/// Returns why a shard could not yet rely on this node if another node stopped.
fn missing_redundancy(core: &Core) -> Option<&'static str> {
    let cluster =
        core.cluster.as_deref().filter(|cluster| cluster.routing().state() == ClusterState::Ok)?;
    let Some(primary) = cluster.nodes().my_primary() else {
        let is_needed = core.autopilot()?.is_needed_as_replica(cluster, clock::now_ms());
        return is_needed.then_some("a shard lacks a node, and this spare has no copy yet");
    };
    if !cluster.peers().is_reachable(primary) || primary.inbound.is_none() {
        return Some("the primary cannot hand over, because a link on the cluster bus is missing");
    }
    counts_unmet_node(cluster).then_some("elections still count a node that this one has never met")
}

/// Whether elections count a node that this one has never heard from. A node that has lost its
/// volume counts twice until its old identity is removed, and it knows that identity at most from
/// gossip, which does not name the shard.
fn counts_unmet_node(cluster: &Cluster) -> bool {
    let is_met = |node: &ClusterNode| node.is_heard() || node.shard == cluster.me().shard;
    if cluster.settings().is_group() && !cluster.role().has_members() {
        return !cluster.nodes().values().all(|node| node.in_handshake() || is_met(node));
    }
    let mut members =
        cluster.role().shard().members().electing().flat_map(|config| &config.members);
    !members.all(|id| cluster.nodes().with_id(id).is_some_and(is_met))
}

/// Checks that this replica could take over, so that a rolling update may stop the next node.
fn membership(cluster: &Cluster) -> Result<String, String> {
    let is_member = cluster.role().shard().members().current.members.contains(&cluster.me().id);
    match (is_member, cluster.role().shard().is_complete()) {
        (true, true) => Ok("a member with all its data".into()),
        (true, false) => Err("this member has not caught up since its start".into()),
        (false, _) => Err("this replica is not a member yet".into()),
    }
}

/// Checks that this primary holds a lease.
fn lease(cluster: &Cluster) -> Result<String, String> {
    if cluster.role().has_lease(clock::now_ms()) {
        Ok("a primary with a lease".into())
    } else {
        Err("this primary has no lease from its replicas".into())
    }
}

/// Explains why the cluster state is `fail`.
fn cluster_down_reason(core: &Core, cluster: &Cluster) -> String {
    let status = core.autopilot_status();
    match status.activity {
        AutopilotActivity::Forming => return format!("this node waits, because {}", status.reason),
        _ if status.lost_slots > 0 => {
            return format!("the keys of {} slots are lost", status.lost_slots);
        }
        _ => {}
    }

    if cluster.role().is_recovering() {
        return "this primary has restarted, and waits for an election in its shard".into();
    }
    if cluster.settings().is_group()
        && let Some(primary) = cluster.group().primary()
    {
        return if cluster.nodes()[primary].has_failed() {
            "the primary of the group has failed".into()
        } else {
            "this node waits for a quorum of its group".into()
        };
    }

    let unassigned = base::limits::SLOTS - cluster.slots().assigned();
    let failed = cluster.routing().slots_fail();
    let silent = cluster.routing().slots_pfail();
    if cluster.slots().assigned() == 0 {
        return "no slots are assigned: create the cluster first".into();
    }
    if cluster.settings().require_full_coverage && unassigned > 0 {
        return format!("{unassigned} slots have no owner");
    }
    if cluster.settings().require_full_coverage && failed > 0 {
        return format!("the owners of {failed} slots have failed");
    }
    if silent + failed > 0 {
        return format!(
            "this node does not reach most primaries ({silent} slots are out of reach)"
        );
    }
    "the node waits until it knows the newest state of the cluster".into()
}
