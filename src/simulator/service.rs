//! Checks that a healthy cluster serves while one fault is active that its settings promise to
//! survive: after a few node timeouts, each slot accepts writes again.

use std::rc::Rc;
use std::time::Duration;

use super::faults::{Fault, Faults};
use super::history::{Anomaly, Finding};
use super::plan::{Plan, pick};
use super::{Connection, Nodes, address, healing, ms, sleep};
use crate::base::rng::Rng;
use crate::cluster::{Cluster, Node, NodeFlags, SlotSet};
use crate::io::simulated::{self, HostId};
use crate::keyspace::Slot;

/// The faults of one node during which service is promised. All other faults may stop a shard for
/// as long as they last, and only the checks of safety and of healing apply to them.
const SURVIVED: &[Fault] = &[
    Fault::Kill,
    Fault::PowerLoss,
    Fault::Shutdown,
    Fault::Terminate,
    Fault::Pause,
    Fault::Isolation,
    Fault::LostVolume,
    Fault::WrongDns,
    Fault::ClockJump,
    Fault::ClockLeap,
];

/// The time without service may be this many node timeouts, and [`ELECTION`].
const TIMEOUTS: u32 = 3;
/// The delays of an election do not depend on the node timeout. This is enough for a second try.
const ELECTION: Duration = ms(4000);
/// How often all nodes are asked for each write.
const ROUNDS: u32 = 3;

/// A shard with slots, as its primary sees it.
struct Shard {
    primary: HostId,
    slots: SlotSet,
    /// The number of nodes, the primary included.
    size: usize,
}

fn shards(nodes: &Nodes) -> Vec<Shard> {
    let describe = |primary, cluster: &Cluster| {
        let slots = cluster.slots().owned_by(cluster.myself()).filter(|it| !it.is_empty())?.clone();
        let is_replica =
            |node: &Node| node.replica_of == Some(cluster.myself()) && !node.is(NodeFlags::NOADDR);
        let size = 1 + cluster.peers.nodes.iter().filter(|(_, node)| is_replica(node)).count();
        Some(Shard { primary, slots, size })
    };
    let shard = |node| nodes.look(node, |it| describe(node, it.core.cluster.as_ref()?))?;
    nodes.deployed().into_iter().filter_map(shard).collect()
}

/// The nodes without which the cluster must go on (`guide/shards.md`, `guide/cluster.md`).
fn dispensable(nodes: &Nodes, plan: &Plan, shards: &[Shard]) -> Vec<HostId> {
    if shards.len() < 3 && shards.iter().any(|shard| shard.size < 3) {
        return Vec::new();
    }
    let shard_of = |node| nodes.look(node, |it| Some(it.core.cluster.as_ref()?.me().shard));
    let size_min = if plan.topology.has_quorum() { 3 } else { 2 };
    let is_needed =
        |node| shards.iter().any(|it| it.size < size_min && shard_of(it.primary) == shard_of(node));
    nodes.deployed().into_iter().filter(|&node| !is_needed(node)).collect()
}

/// Strikes a healed cluster with one fault. Does nothing if the cluster can spare no node.
pub async fn check(
    nodes: &Nodes,
    plan: &Plan,
    faults: &Rc<Faults>,
    rng: &mut Rng,
) -> Result<(), Finding> {
    // A replica that has just got its copy becomes a member.
    sleep(plan.timeout).await;
    let shards = shards(nodes);
    let mut choices = Vec::new();
    for node in dispensable(nodes, plan, &shards) {
        let weight = if shards.iter().any(|shard| shard.primary == node) { 4 } else { 1 };
        for &fault in SURVIVED.iter().filter(|&&fault| faults.may_strike(fault, node)) {
            choices.extend(vec![(fault, node); weight]);
        }
    }
    if choices.is_empty() {
        return Ok(());
    }
    let ((fault, node), limit) = (pick(rng, &choices), plan.timeout * TIMEOUTS + ELECTION);
    simulated::trace(format_args!("!! the only fault is {fault:?} of node {node}"));
    faults.strike_alone(fault, node, limit + plan.timeout, rng);
    sleep(limit).await;
    let mut asked = nodes.deployed();
    // The node with the fault may not answer, so it comes last.
    asked.sort_by_key(|&it| it == node);
    for Shard { primary, slots, .. } in shards {
        let mut keys = (0..).map(|number| format!("probe{number}"));
        let key = keys.find(|key| slots.contains(Slot::of_key(key.as_bytes()))).expect("a key");
        if !is_served(&asked, &key, plan.timeout / ROUNDS).await {
            let evidence = format!(
                "{limit:?} after {fault:?} of node {node}, nobody serves for node {primary}{}",
                healing::last_lines(nodes)
            );
            return Err(Finding { anomaly: Anomaly::NoService, evidence });
        }
    }
    Ok(())
}

async fn is_served(nodes: &[HostId], key: &str, patience: Duration) -> bool {
    let write = async |node| {
        Connection::open(address(node), patience).await?.call(&format!("SET {key} 1")).await
    };
    for _ in 0..ROUNDS {
        for &node in nodes {
            if write(node).await.is_ok_and(|reply| !reply.is_error()) {
                return true;
            }
        }
        sleep(patience / 2).await;
    }
    false
}
