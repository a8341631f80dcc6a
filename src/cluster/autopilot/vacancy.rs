//! Determines whether a shard needs this node while it is a *spare*, a primary with neither slots
//! nor replicas. A node that comes back with an empty volume is a spare until the autopilot makes
//! it a replica, and a rolling update must not stop the next node until then.

use consensus::shard::VOTERS_MIN;

use super::{Autopilot, view};
use crate::planner::Shape;
use crate::protocol::Cluster;

impl Autopilot {
    /// Whether this node is a spare and some shard with slots is short of a node. Only nodes heard
    /// from recently count, because this node's former identity is not marked as failed until a
    /// node timeout has passed.
    pub fn is_needed_as_replica(&self, cluster: &Cluster, now_ms: u64) -> bool {
        if !cluster.members().is_spare() {
            return false;
        }
        let size = match view::shape(self.settings, cluster) {
            Shape::Manual => return false,
            Shape::Group => return true,
            // With too few shards to hold an election, a pair needs a third node to fail over.
            Shape::Shards { replicas: 1 } if cluster.electorate().is_small() => VOTERS_MIN,
            Shape::Shards { replicas } => 1 + replicas,
        };

        let nodes = cluster.nodes();
        let is_short = |primary| {
            let shard = nodes.replicas_of(primary).chain([primary]);
            shard.filter(|&node| cluster.group().hears(node, now_ms)).count() < size
        };
        nodes.iter().any(|(node, _)| cluster.routing().owns_slots(node) && is_short(node))
    }
}
