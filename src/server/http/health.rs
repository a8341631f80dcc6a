//! `/readyz`: whether the node can serve its clients and does its part for its shard, with a reason
//! for each "no". When all nodes are ready, any one may stop. A node stays ready while another one
//! is away, because that node's own probe fails, and clients need the remaining nodes.
//!
//! `/primary`: whether a load balancer should send writes to the node.

use std::fmt::Write as _;

use base::io::clock;
use cluster::autopilot::Activity;
use cluster::{Cluster, Node, Standing, State};
use node::core::Core;

use super::response::Response;

/// The response to `/readyz`: a line for each check.
pub fn readiness(core: &Core) -> Response {
    let is_backfilling = core.indexes.iter().any(|index| index.is_backfilling());
    let checks = [
        Some(("data", data(core))),
        core.replication.health().map(|result| ("replication", result)),
        cluster(core).map(|result| ("cluster", result)),
        shard(core).map(|result| ("shard", result)),
        missing_part(core).map(|words| ("copies", Err(words.into()))),
        is_backfilling.then(|| ("indexes", Err("searches wait for a scan".into()))),
        lacks_items(core).then(|| ("shared", Err("other nodes may have newer items".into()))),
        core.scripts.busy().map(|_| ("script", Err("a busy script blocks all commands".into()))),
        disk_trouble(core).map(|words| ("disk", Err(words.into()))),
        core.lifecycle
            .is_shutting_down()
            .then(|| ("shutdown", Err("the node is about to end".into()))),
    ];
    let mut text = String::new();
    let mut ready = true;
    for (name, result) in checks.into_iter().flatten() {
        ready &= result.is_ok();
        // Writing into a String cannot fail.
        let _ = match result {
            Ok(words) => writeln!(text, "ok: {name}: {words}"),
            Err(words) => writeln!(text, "no: {name}: {words}"),
        };
    }
    Response::text(if ready { 200 } else { 503 }, &text)
}

/// The response to `/primary`. In a failover group, it is a success on one node at most.
pub fn primary(core: &Core) -> Response {
    let serves = core.cluster.as_deref().is_none_or(|cluster| {
        let standing = cluster.group().standing(cluster.myself(), clock::now_ms());
        cluster.has_slots() && standing == Standing::Current
    });
    match serves && !core.is_replica() && !core.is_loading() {
        true => Response::text(200, "ok\n"),
        false => Response::text(503, "no: this node is not the serving primary\n"),
    }
}

/// Whether the keys are loaded.
fn data(core: &Core) -> Result<String, String> {
    match core.snapshots.load_progress() {
        Some(load) if core.is_loading() => {
            let percent = 100 * load.loaded_bytes / load.total_bytes.max(1);
            Err(format!("the node loads its keys from disk, {percent}% done"))
        }
        _ => Ok("loaded".into()),
    }
}

fn lacks_items(core: &Core) -> bool {
    core.cluster.as_ref().is_some_and(|it| it.shared().is_behind(it.nodes()))
}

/// Why writes and PING get the error MISCONF, if they do.
fn disk_trouble(core: &Core) -> Option<&'static str> {
    if core.aof.error().is_some() {
        return Some("writes are refused, because the append-only file cannot be written");
    }
    core.snapshots
        .refuses_writes(&core.config)
        .then_some("writes are refused, because the last snapshot failed")
}

/// Whether the cluster accepts commands. None if the node is standalone.
fn cluster(core: &Core) -> Option<Result<String, String>> {
    let cluster = core.cluster.as_deref()?;
    Some(match cluster.routing().state() {
        _ if cluster.peers().has_left_cluster() => Err("this node has left its cluster".into()),
        State::Ok => Ok("accepts commands".into()),
        State::Fail => Err(trouble(core, cluster)),
    })
}

/// Whether this node does its part for `min-replicas-to-ack`. `None` if it has no such part.
fn shard(core: &Core) -> Option<Result<String, String>> {
    let cluster = core.cluster.as_deref()?;
    match cluster.me().is_replica() {
        true if !cluster.members().is_governed() => None,
        true if core.confirmable_offset() == 0 => {
            Some(Err("this member confirms no writes until its files are complete".into()))
        }
        true => Some(membership(cluster)),
        false if !cluster.has_slots() => None,
        false if cluster.role().has_members() => Some(lease(cluster)),
        false => {
            cluster.members().lacks_members().then(|| Err("the shard has no members yet".into()))
        }
    }
}

/// Why a shard could not yet rely on this node if another node stopped.
fn missing_part(core: &Core) -> Option<&'static str> {
    let cluster = core.cluster.as_deref().filter(|it| it.routing().state() == State::Ok)?;
    let Some(primary) = cluster.nodes().my_primary() else {
        let is_needed = core.autopilot.as_ref()?.is_needed_as_replica(cluster, clock::now_ms());
        return is_needed.then_some("a shard lacks a node, and this spare has no copy yet");
    };
    if !cluster.peers().is_reachable(primary) || primary.inbound.is_none() {
        return Some("the primary cannot hand over, because a link on the cluster bus is missing");
    }
    counts_unmet_node(cluster).then_some("elections still count a node that this one has never met")
}

/// A node that has lost its volume counts twice until its former self is removed. The node knows
/// its former self at most from gossip, which names no shard.
fn counts_unmet_node(cluster: &Cluster) -> bool {
    let is_met = |node: &Node| node.is_heard() || node.shard == cluster.me().shard;
    if cluster.settings().is_group() && !cluster.role().has_members() {
        return !cluster.nodes().values().all(|node| node.in_handshake() || is_met(node));
    }
    let mut members = cluster.role().shard().members().electing().flat_map(|it| &it.members);
    !members.all(|id| cluster.nodes().with_id(id).is_some_and(is_met))
}

/// Whether this replica could take over, so that a rolling update may stop the next node.
fn membership(cluster: &Cluster) -> Result<String, String> {
    let is_member = cluster.role().shard().members().current.members.contains(&cluster.me().id);
    match (is_member, cluster.role().shard().is_complete()) {
        (true, true) => Ok("a member with all its data".into()),
        (true, false) => Err("this member has not caught up since its start".into()),
        (false, _) => Err("this replica is not a member yet".into()),
    }
}

fn lease(cluster: &Cluster) -> Result<String, String> {
    match cluster.role().has_lease(clock::now_ms()) {
        true => Ok("a primary with a lease".into()),
        false => Err("this primary has no lease from its replicas".into()),
    }
}

fn trouble(core: &Core, cluster: &Cluster) -> String {
    let status = core.autopilot_status();
    match status.activity {
        Activity::Forming => return format!("this node waits, because {}", status.reason),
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
        return match cluster.nodes()[primary].has_failed() {
            true => "the primary of the group has failed".into(),
            false => "this node waits for the majority of its group".into(),
        };
    }
    let free = base::limits::SLOTS - cluster.slots().assigned();
    let (failed, silent) = (cluster.routing().slots_fail(), cluster.routing().slots_pfail());
    if cluster.slots().assigned() == 0 {
        return "no slots are assigned: create the cluster first".into();
    }
    if cluster.settings().require_full_coverage && free > 0 {
        return format!("{free} slots have no owner");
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
