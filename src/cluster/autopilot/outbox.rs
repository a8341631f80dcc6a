//! The planner writes to all nodes. In a big cluster, that takes several turns.

use std::collections::VecDeque;

use super::Message;
use crate::cluster::wire::{Body, Heartbeat, MessageKind, encode};
use crate::cluster::{Cluster, Env, NodeId, Todo, message};

/// A turn serves this many receivers.
const RECEIVERS_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Letter {
    Message(Message),
    /// A heartbeat names the nodes that are forgotten.
    Pong,
}

/// Each letter with the nodes that still lack it. The oldest letter is first.
#[derive(Debug, Default)]
pub(super) struct Outbox(VecDeque<(Letter, Vec<NodeId>)>);

impl Cluster {
    /// Sends a letter after all earlier ones, from the end of this turn on.
    pub(super) fn post(&mut self, letter: Letter, to: Vec<NodeId>) {
        self.autopilot.outbox.0.push_back((letter, to));
        self.mark(Todo::AUTOPILOT);
    }

    pub(super) fn post_to_others(&mut self, letter: Letter) {
        let others = self.nodes.iter().filter(|&(index, _)| index != self.myself);
        self.post(letter, others.map(|(_, node)| node.id).collect());
    }

    pub(super) fn send_letters(&mut self, env: Env) {
        let mut left = RECEIVERS_MAX;
        while left > 0
            && let Some((letter, mut to)) = self.autopilot.outbox.0.pop_front()
        {
            let now: Vec<NodeId> = to.drain(..left.min(to.len())).collect();
            left -= now.len();
            self.send_letter(&letter, &now, env);
            if !to.is_empty() {
                self.autopilot.outbox.0.push_front((letter, to));
            }
        }
        if !self.autopilot.outbox.0.is_empty() {
            self.mark(Todo::AUTOPILOT);
        }
    }

    fn send_letter(&mut self, letter: &Letter, to: &[NodeId], env: Env) {
        let Letter::Message(message) = letter else {
            let nodes = to.iter().filter_map(|id| self.nodes.find(id)).map(|it| &self.nodes[it]);
            let links = nodes.filter(|node| !node.in_handshake()).filter_map(|node| node.link);
            for link in links.collect::<Vec<_>>() {
                self.send_heartbeat(link, Heartbeat::Pong, env.now_ms);
            }
            return;
        };
        let text = self.text_of(&message::Message::Autopilot { message: message.clone() });
        let packet = encode(&self.header(), &Body::Shard(&text));
        for id in to {
            if *id == self.me().id {
                self.tell(self.myself, message.clone(), env);
            } else if let Some(link) = self.nodes.find(id).and_then(|it| self.link_for_messages(it))
            {
                self.send(link, MessageKind::Shard, packet.clone());
            }
        }
    }
}
