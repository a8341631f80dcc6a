//! Determines which node is the planner. Each node works this out from its own node table, without
//! an election, so two nodes may both plan for a while. `orders.rs` makes that harmless.
//!
//! The *planner* decides on changes to the cluster, and sends them to the other nodes as *orders*.
//! A *spare* is a primary with neither slots nor replicas.

use crate::protocol::{Cluster, ClusterNode, NodeFlags, NodeId, NodeIndex};

/// The node that should plan, as far as this node knows: the live primary with slots that has the
/// lowest ID.
///
/// With `cluster-seeds`, a replica plans if all primaries have failed. If all replicas have failed
/// too, every spare that knows a slot owner plans.
pub fn planner(cluster: &Cluster) -> Option<NodeIndex> {
    let best = candidates(cluster).min_by_key(|(_, node)| (node.is_replica(), node.id));
    let is_last_resort = cluster.settings().has_seeds() && cluster.routing().size() > 0;
    match best {
        Some((index, _)) => Some(index),
        None => is_last_resort.then_some(cluster.myself()),
    }
}

/// A primary with slots that runs Redis or Valkey, and so cannot take part.
pub fn foreign_primary(cluster: &Cluster) -> Option<NodeId> {
    let mut foreign = cluster.nodes().iter().filter(|(_, node)| node.ignores_messages());
    foreign.find(|&(index, _)| cluster.electorate().is_voter(index)).map(|(_, node)| node.id)
}

/// Whether this node is the planner and is on the majority side of any partition. A primary that
/// has lost its volume cannot be on the other side, so it counts for this one.
pub(super) fn is_planner(cluster: &Cluster) -> bool {
    let is_accounted_for = |index: NodeIndex| {
        let node = &cluster.nodes()[index];
        !node.is(NodeFlags::FAILING) || node.replaced_by.is_some()
    };
    planner(cluster) == Some(cluster.myself())
        && cluster.routing().size() > 0
        && (cluster.electorate().reaches_majority()
            || cluster.electorate().has_majority(is_accounted_for))
}

/// Whether this node accepts orders from `node`. Nodes may disagree about who has failed, so it
/// accepts them from any node that could be the [`planner()`].
pub(super) fn may_plan(cluster: &Cluster, node: NodeIndex) -> bool {
    has_role_of_planner(cluster, node)
        || (cluster.settings().has_seeds() && candidates(cluster).next().is_none())
}

/// Whether the role of `node` allows it to plan: it votes in failovers or, with `cluster-seeds`, is
/// a replica.
fn has_role_of_planner(cluster: &Cluster, node: NodeIndex) -> bool {
    cluster.electorate().is_voter(node)
        || (cluster.nodes()[node].replica_of.is_some() && cluster.settings().has_seeds())
}

/// The live nodes that could be the planner. Redis and Valkey nodes ignore the autopilot's
/// messages, so they are excluded.
fn candidates(cluster: &Cluster) -> impl Iterator<Item = (NodeIndex, &ClusterNode)> {
    cluster.nodes().iter().filter(|&(index, node)| {
        has_role_of_planner(cluster, index)
            && !node.is(NodeFlags::FAILING)
            && !node.ignores_messages()
    })
}
