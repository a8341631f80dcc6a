//! Whether a shard needs this spare. A node that has returned with an empty volume is a spare until
//! the planner places it, and a rolling update must not stop the next node meanwhile.

use consensus::shard::VOTERS_MIN;

use super::{Autopilot, view};
use crate::planner::Shape;
use crate::protocol::Cluster;

impl Autopilot {
    /// Whether this node is a spare, and a shard with slots lacks a node. Only nodes that this node
    /// hears count, because its former self is marked as failed only after a node timeout.
    pub fn is_needed_as_replica(&self, cluster: &Cluster, now_ms: u64) -> bool {
        if !cluster.members().is_spare() {
            return false;
        }
        let size = match view::shape(self.settings, cluster) {
            Shape::Manual => return false,
            Shape::Group => return true,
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
