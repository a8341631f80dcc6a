//! The planner (the node that plans changes for the cluster) sends messages to all nodes, which in
//! a large cluster would make one event-loop iteration too long. The [`Outbox`] spreads them over
//! several iterations, in order.

use std::collections::VecDeque;

use base::format;

use super::message::AutopilotMessage;
use crate::protocol::{Cluster, NodeId};

/// Maximum number of recipients served per iteration.
const RECEIVERS_MAX: usize = 64;

#[derive(Debug)]
enum Packet {
    /// The text of a message.
    Message(Vec<u8>),
    /// A PONG, built at the time of sending.
    Heartbeat,
}

/// The queued packets, oldest first, each with its remaining recipients.
#[derive(Debug, Default)]
pub(super) struct Outbox(VecDeque<(Packet, Vec<NodeId>)>);

/// The IDs of all known nodes except this one.
pub(super) fn others(cluster: &Cluster) -> Vec<NodeId> {
    let others = cluster.nodes().iter().filter(|&(index, _)| index != cluster.myself());
    others.map(|(_, node)| node.id).collect()
}

impl Outbox {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn post(&mut self, message: &AutopilotMessage, to: Vec<NodeId>) {
        self.0.push_back((Packet::Message(format::encode(message)), to));
    }

    pub(super) fn post_to_others(&mut self, message: &AutopilotMessage, cluster: &Cluster) {
        self.post(message, others(cluster));
    }

    /// Call this after forgetting a node, because heartbeats carry the list of forgotten nodes.
    pub(super) fn post_heartbeats(&mut self, cluster: &Cluster) {
        self.0.push_back((Packet::Heartbeat, others(cluster)));
    }

    /// Sends one iteration's share of the packets.
    pub(super) fn send_some(&mut self, cluster: &mut Cluster, now_ms: u64) {
        let mut budget = RECEIVERS_MAX;
        while budget > 0
            && let Some((packet, waiting)) = self.0.front_mut()
        {
            let to: Vec<NodeId> = waiting.drain(..budget.min(waiting.len())).collect();
            budget -= to.len();
            match packet {
                Packet::Message(text) => cluster.messenger().send_autopilot_message(&to, text),
                Packet::Heartbeat => {
                    for id in &to {
                        cluster.peers_mut().pong(id, now_ms);
                    }
                }
            }
            if waiting.is_empty() {
                self.0.pop_front();
            }
        }
    }
}
