//! Which node is the planner. Each node computes the answer from its own table, without an
//! election. So two nodes may both plan for a while, which `orders.rs` makes harmless.

use crate::protocol::{Cluster, Node, NodeFlags, NodeId, NodeIndex};

/// The node that should plan, as far as this node knows: the working primary with slots that has
/// the lowest ID. With seeds, a replica plans if all primaries have failed. If all replicas have
/// failed, too, each spare plans that knows an owner of slots.
pub fn planner(cluster: &Cluster) -> Option<NodeIndex> {
    let best = candidates(cluster).min_by_key(|(_, node)| (node.is_replica(), node.id));
    let is_last_resort = cluster.settings().has_seeds() && cluster.routing().size() > 0;
    best.map(|(index, _)| index).or(is_last_resort.then_some(cluster.myself()))
}

/// A primary with slots that runs another program, and so cannot take part.
pub fn foreign_primary(cluster: &Cluster) -> Option<NodeId> {
    let mut foreign = cluster.nodes().iter().filter(|(_, node)| node.ignores_messages());
    foreign.find(|&(index, _)| cluster.electorate().is_voter(index)).map(|(_, node)| node.id)
}

/// Whether this node is the planner, and is on the majority's side of any partition. A primary
/// that has lost its volume cannot be on the other side, so such a primary counts for this side.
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

/// Whether this node obeys the orders of `node`. Nodes may disagree on who has failed. So this node
/// obeys each node that could be the [`planner()`].
pub(super) fn may_plan(cluster: &Cluster, node: NodeIndex) -> bool {
    has_role_of_planner(cluster, node)
        || cluster.settings().has_seeds() && candidates(cluster).next().is_none()
}

fn has_role_of_planner(cluster: &Cluster, node: NodeIndex) -> bool {
    cluster.electorate().is_voter(node)
        || cluster.nodes()[node].replica_of.is_some() && cluster.settings().has_seeds()
}

fn candidates(cluster: &Cluster) -> impl Iterator<Item = (NodeIndex, &Node)> {
    cluster.nodes().iter().filter(|&(index, node)| {
        has_role_of_planner(cluster, index)
            && !node.is(NodeFlags::FAILING)
            && !node.ignores_messages()
    })
}
