//! Sends messages of PUBLISH and SPUBLISH to other nodes. Called by the commands. Messages from
//! other nodes are delivered by `receive`.

use super::Cluster;
use super::wire::Body;

impl Cluster {
    /// Sends a message to all nodes, or only to the nodes of this shard if it is `sharded` (Redis:
    /// clusterPropagatePublish). The message is encoded once for all receivers.
    pub fn publish(&mut self, sharded: bool, channel: &[u8], message: &[u8]) {
        let shard = self.me().shard;
        let body = Body::Publish { sharded, channel, message };
        self.send_to_all(&body, |node| !sharded || node.shard == shard);
    }
}
