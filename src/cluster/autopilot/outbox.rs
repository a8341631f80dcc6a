//! The planner writes to all nodes. In a big cluster, that would make one turn too long. So the
//! [`Outbox`] spreads the packets over several turns, and keeps their order.

use std::collections::VecDeque;

use base::format;

use super::message::Message;
use crate::protocol::{Cluster, NodeId};

/// A turn serves this many receivers.
const RECEIVERS_MAX: usize = 64;

#[derive(Debug)]
enum Packet {
    /// The text of a message.
    Message(Vec<u8>),
    Heartbeat,
}

/// Each packet with the nodes that still lack it. The oldest packet is first.
#[derive(Debug, Default)]
pub(super) struct Outbox(VecDeque<(Packet, Vec<NodeId>)>);

pub(super) fn others(cluster: &Cluster) -> Vec<NodeId> {
    let others = cluster.nodes().iter().filter(|&(index, _)| index != cluster.myself());
    others.map(|(_, node)| node.id).collect()
}

impl Outbox {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn post(&mut self, message: &Message, to: Vec<NodeId>) {
        self.0.push_back((Packet::Message(format::encode(message)), to));
    }

    pub(super) fn post_to_others(&mut self, message: &Message, cluster: &Cluster) {
        self.post(message, others(cluster));
    }

    /// Call this after forgetting a node. A heartbeat names the nodes that are forgotten.
    pub(super) fn post_heartbeats(&mut self, cluster: &Cluster) {
        self.0.push_back((Packet::Heartbeat, others(cluster)));
    }

    /// Sends the packets of one turn.
    pub(super) fn send_some(&mut self, cluster: &mut Cluster, now_ms: u64) {
        let mut budget = RECEIVERS_MAX;
        while budget > 0
            && let Some((packet, waiting)) = self.0.front_mut()
        {
            let to: Vec<NodeId> = waiting.drain(..budget.min(waiting.len())).collect();
            budget -= to.len();
            match packet {
                Packet::Message(text) => cluster.send_autopilot_message(&to, text),
                Packet::Heartbeat => to.iter().for_each(|id| cluster.pong(id, now_ms)),
            }
            if waiting.is_empty() {
                self.0.pop_front();
            }
        }
    }
}
