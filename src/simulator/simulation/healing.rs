//! The final checks of a random run. Once all faults have ended, the nodes must recover without
//! help, and all copies of the data must converge.

use std::collections::BTreeSet;
use std::time::Duration;

use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId};
use base::limits::SLOTS;
use cluster::autopilot::AutopilotActivity;
use cluster::{Cluster, NodeFlags, ServiceState, SlotSet};
use server::Node;

use super::faults::FaultInjector;
use super::history::{self, Anomaly, Finding, Key, View};
use super::operator::node_at;
use super::plan::{Persistence, Plan};
use super::workload::{Client, History};
use super::{Nodes, Reply, ask, ms, sleep, tasks};

/// The timeout of each recovery step. It exceeds a minute because nodes without an address are
/// forgotten only after a minute, which gives the planner more work.
const MAX_WAIT: Duration = ms(75_000);

fn not_healed(evidence: String) -> Finding {
    Finding { anomaly: Anomaly::NotHealed, evidence }
}

/// Repeats `attempt` until it succeeds. Returns its last finding if the time is over.
pub async fn eventually<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, Finding>,
) -> Result<T, Finding> {
    let deadline = simulated::now() + MAX_WAIT;
    loop {
        match attempt().await {
            Err(_) if simulated::now() < deadline => sleep(ms(250)).await,
            result => return result,
        }
    }
}

/// Waits until all faults have ended, and the nodes [`converge`].
pub async fn heal(
    nodes: &Nodes,
    faults: &FaultInjector,
    client: &mut Client,
) -> Result<(), Finding> {
    let unfinished = || not_healed(format!("the operator cannot finish{}", node_tables(nodes)));
    eventually(async || faults.is_over().then_some(()).ok_or_else(unfinished)).await?;
    for node in 0..nodes.count() {
        simulated::host(node, |host| host.crashes_after = None);
    }
    simulated::trace("!! all faults have ended");

    let settled = settle(nodes, client).await;
    let has_given_up = settled.is_err() && give_up_kept_data(nodes).await;
    if lower_kept_acks(nodes).await || has_given_up { settle(nodes, client).await } else { settled }
}

async fn settle(nodes: &Nodes, client: &mut Client) -> Result<(), Finding> {
    eventually(async || check_autopilot(nodes)).await?;
    converge(nodes, client).await?;
    let with_tables = |why| not_healed(format!("{why}{}", node_tables(nodes)));
    eventually(async || check_owners(nodes).map_err(with_tables)).await
}

/// Exactly one primary serves each slot, and each node sends its clients there. The autopilot also
/// leaves no slot open.
fn check_owners(nodes: &Nodes) -> Result<(), String> {
    let mut owners = Vec::new();
    let mut served = SlotSet::default();
    for_each_cluster(nodes, |cluster| {
        if cluster.me().is_replica() {
            return Ok(());
        }
        let slots = cluster.slot_states().select(|state| state.service == ServiceState::Served);
        if served.intersects(&slots) {
            return Err("serves a slot of another primary");
        }
        served.add(&slots);
        owners.push((cluster.me().id, slots));
        let open = cluster.slots().migrating().len() + cluster.slots().importing().len();
        if open > 0 && cluster.settings().has_seeds() { Err("has an open slot") } else { Ok(()) }
    })?;

    owners.retain(|(_, slots)| !slots.is_empty());
    for_each_cluster(nodes, |cluster| {
        let shown = |id| cluster.slots().owned_by(cluster.nodes().find(id)?);
        if served.len() < SLOTS {
            Err("has a slot that nobody serves")
        } else if owners.iter().any(|(id, slots)| shown(id) != Some(slots)) {
            Err("names a wrong owner")
        } else {
            Ok(())
        }
    })
}

/// Applies a check to each deployed node that has the cluster bus.
fn for_each_cluster(
    nodes: &Nodes,
    mut check: impl FnMut(&Cluster) -> Result<(), &'static str>,
) -> Result<(), String> {
    for node in nodes.deployed() {
        let result =
            nodes.look(node, |server| server.core.cluster.as_deref().map_or(Ok(()), &mut check));
        result.unwrap_or(Err("does not run")).map_err(|why| format!("node {node} {why}"))?;
    }
    Ok(())
}

/// Each node with seeds knows exactly the deployed nodes, and its autopilot has nothing to do.
fn check_autopilot(nodes: &Nodes) -> Result<(), Finding> {
    let deployed = nodes.deployed();
    let find_problem = |node: &Node| {
        let cluster =
            node.core.cluster.as_ref().filter(|cluster| cluster.settings().has_seeds())?;
        let status = node.core.autopilot_status();
        // A node whose address another node has taken is forgotten only after a minute.
        let known = cluster.nodes().iter().filter(|(_, peer)| !peer.is(NodeFlags::NOADDR)).count();
        let is_fine = known == deployed.len() && status.activity == AutopilotActivity::Idle;
        (!is_fine).then(|| format!("has {status:?}\n{}", cluster.to_nodes_conf()))
    };

    for &node in &deployed {
        if let Some(why) = nodes.look(node, find_problem).unwrap_or(Some("does not run".into())) {
            return Err(not_healed(format!("node {node} {why}{}", last_lines(nodes))));
        }
    }
    Ok(())
}

/// Each primary with slots has these function libraries.
pub async fn check_libraries(nodes: &Nodes, libraries: &[String]) -> Result<(), Finding> {
    let has_slots =
        |node: &Node| node.core.cluster.as_ref().is_some_and(|cluster| cluster.has_slots());
    for node in
        nodes.deployed().into_iter().filter(|&node| nodes.look(node, has_slots) == Some(true))
    {
        for name in libraries {
            if reply(node, &format!("FUNCTION LIST LIBRARYNAME {name}"))
                .await?
                .elements()
                .is_empty()
            {
                let evidence = format!("node {node} lacks the library {name}");
                return Err(Finding { anomaly: Anomaly::LostLibrary, evidence });
            }
        }
    }
    Ok(())
}

/// An election can restore a higher `min-replicas-to-ack` that the operator had set and later
/// lowered. This lowers it again on nodes that have logged so, and returns whether there were any.
async fn lower_kept_acks(nodes: &Nodes) -> bool {
    let mut has_lowered = false;
    for node in nodes.deployed() {
        if nodes.server_log(node).iter().any(|line| line.contains("keeps min-replicas-to-ack 2")) {
            has_lowered |= reply(node, "CONFIG SET min-replicas-to-ack 1").await.is_ok();
        }
    }
    has_lowered
}

/// A replica that could not replace a restarted primary in time keeps its data. Both nodes then
/// have writes that the other lacks, so an operator must choose. This chooses the primary's data,
/// and returns whether any replica was affected.
async fn give_up_kept_data(nodes: &Nodes) -> bool {
    let mut has_chosen = false;
    for node in nodes.deployed() {
        let log = nodes.server_log(node);
        let (old, recent) = log.split_at(log.len().saturating_sub(20));
        let has = |lines: &[String], words| lines.iter().any(|line| line.contains(words));
        // A replica begins no election if the log of a nearly empty primary is already longer.
        let is_decided = has(old, "failover election") || has(old, "replica-keep-data demands");
        let has_given_up = is_decided && !has(recent, "failover election");
        if has(recent, "This replica keeps its data") && has_given_up {
            has_chosen |= reply(node, "CONFIG SET replica-keep-data no").await.is_ok();
        }
    }
    has_chosen
}

/// Waits until all shards take writes, all replicas equal their primaries, and no atomic migration
/// has left anything behind.
pub async fn converge(nodes: &Nodes, client: &mut Client) -> Result<(), Finding> {
    for tag in client.tags() {
        let refused = || not_healed(format!("no write to {{{tag}}} succeeds{}", last_lines(nodes)));
        eventually(async || client.write(tag).await.then_some(()).ok_or_else(refused)).await?;
    }
    compare_replicas(nodes).await
}

/// Like [`converge`], for a deployment that need not take writes.
pub async fn compare_replicas(nodes: &Nodes) -> Result<(), Finding> {
    eventually(async || {
        for node in nodes.deployed() {
            compare_with_primary(nodes, node).await?;
            check_migrations(node).await?;
        }
        Ok(())
    })
    .await
}

/// Like [`compare_replicas`], but resolves the disputes that need an operator, as [`heal`] does.
pub async fn heal_replicas(nodes: &Nodes) -> Result<(), Finding> {
    let compared = compare_replicas(nodes).await;
    if compared.is_err() && give_up_kept_data(nodes).await {
        return compare_replicas(nodes).await;
    }
    compared
}

/// The last line of each server log.
pub fn last_lines(nodes: &Nodes) -> String {
    let line =
        |node| format!("\n    node {node}: {}", nodes.server_log(node).pop().unwrap_or_default());
    nodes.deployed().into_iter().map(line).collect()
}

/// The state of the cluster on each node, as nodes.conf has it.
fn node_tables(nodes: &Nodes) -> String {
    let table = |node: &Node| Some(node.core.cluster.as_ref()?.to_nodes_conf());
    let named = |node| Some(format!("\nnode {node}:\n{}", nodes.look(node, table)??));
    nodes.deployed().into_iter().filter_map(named).collect()
}

async fn reply(node: HostId, request: &str) -> Result<Reply, Finding> {
    match ask(node, request).await {
        Ok(reply) if !reply.is_error() => Ok(reply),
        failed => Err(not_healed(format!("node {node}, {request}: {failed:?}"))),
    }
}

async fn check_migrations(node: HostId) -> Result<(), Finding> {
    // A node without a cluster replies with an error, which has no fields.
    let info = ask(node, "CLUSTER INFO").await.map_err(|error| not_healed(error.to_string()))?;
    let names = ["active_tasks", "unsettled", "hidden_keys"];
    let is_left =
        |name: &&str| !matches!(info.field(&format!("cluster_slot_migration_{name}")), "" | "0");
    let left = names.into_iter().find(is_left);
    left.map_or(Ok(()), |name| Err(not_healed(format!("node {node} has {name} of a migration"))))
}

/// The visible keys of database 0, each with the digest of its value.
async fn key_digests(node: HostId) -> Result<BTreeSet<(String, String)>, Finding> {
    let mut digests = BTreeSet::new();
    for key in reply(node, "KEYS *").await?.elements() {
        let digest = reply(node, &format!("DEBUG DIGEST-VALUE {key}")).await?;
        digests.insert((key.to_string(), digest.to_string()));
    }
    Ok(digests)
}

async fn compare_with_primary(nodes: &Nodes, node: HostId) -> Result<(), Finding> {
    let info = reply(node, "INFO replication").await?;
    if !matches!(info.field("failover_group_state"), "" | "ok") {
        return Err(not_healed(format!("node {node} names no primary{}", last_lines(nodes))));
    }
    if info.field("role") == "master" {
        return Ok(());
    }

    let primary = node_at(nodes, info.field("master_host"));
    let primary = primary.ok_or_else(|| not_healed(format!("replica {node} has no primary")))?;
    if info.field("master_link_status") != "up" {
        return Err(not_healed(format!("replica {node} has no link to node {primary}")));
    }

    let primary_digest = reply(primary, "DEBUG DIGEST").await?;
    let replica_digest = reply(node, "DEBUG DIGEST").await?;
    if primary_digest != replica_digest {
        let ours = key_digests(node).await?;
        let theirs = key_digests(primary).await?;
        let keys = Vec::from_iter(ours.symmetric_difference(&theirs).map(|(key, _)| key));
        let evidence = format!("replica {node} differs from node {primary} in {keys:?}");
        return Err(Finding { anomaly: Anomaly::CopiesDiffer, evidence });
    }
    Ok(())
}

/// Reads the lists at the end of the run, and compares the history with them.
pub async fn check_history(client: &mut Client, history: &History) -> Vec<Finding> {
    let keys =
        history.borrow().iter().flat_map(|op| &op.accesses).map(|a| a.key().clone()).collect();
    match read_all(client, keys).await {
        Ok(last) => history::check(&history.borrow(), &last),
        Err(finding) => vec![finding],
    }
}

async fn read_all(client: &mut Client, keys: BTreeSet<Key>) -> Result<View, Finding> {
    let mut view = View::new();
    for key in keys {
        let refused = || not_healed(format!("{key} cannot be read"));
        let list = eventually(async || client.read(&key).await.ok_or_else(refused)).await?;
        view.insert(key, list);
    }
    Ok(view)
}

/// Isolates and restarts each node that has an AOF, and checks that its data is unchanged.
pub async fn compare_with_files(nodes: &Nodes, plan: &Plan) -> Result<(), Finding> {
    // No key may expire between the two digests.
    sleep(ms(5000)).await;
    let all = 0..nodes.count();
    for (from, to) in all.clone().flat_map(|from| all.clone().map(move |to| (from, to))) {
        net::impair(Link { from, to, port: None }, Defect::Cut);
    }

    let has_aof = |&node: &HostId| plan.nodes[node].persistence >= Persistence::Aof;
    for node in nodes.deployed().into_iter().filter(has_aof) {
        let before = written_digest(node).await?;
        simulated::trace(format_args!("!! node {node} restarts from its files"));
        simulated::crash(node, Crash::Kill);
        tasks::until(|| nodes.has_ended(node)).await;
        nodes.start(node);
        if written_digest(node).await? != before {
            let evidence = format!("node {node} differs from its AOF");
            return Err(Finding { anomaly: Anomaly::CopiesDiffer, evidence });
        }
    }
    Ok(())
}

/// Returns the digest of a node's data once its AOF is fully written. This retries because the
/// primary of a group disconnects its clients when it notices that it is isolated.
async fn written_digest(node: HostId) -> Result<Reply, Finding> {
    eventually(async || {
        has_written_all(node).await?;
        reply(node, "DEBUG DIGEST").await
    })
    .await
}

async fn has_written_all(node: HostId) -> Result<(), Finding> {
    let info = reply(node, "INFO persistence").await?;
    let zeros =
        ["loading", "aof_rewrite_in_progress", "aof_rewrite_scheduled", "aof_buffer_length"];
    let is_idle = zeros.iter().all(|name| info.field(name) == "0");
    let is_done = is_idle && info.field("aof_last_write_status") == "ok";
    if is_done { Ok(()) } else { Err(not_healed(format!("node {node} has\n{info}"))) }
}
