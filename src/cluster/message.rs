//! The messages that only nodes of this program exchange. They travel in packets of the kind
//! [`MessageKind::Shard`], as text (`words.rs`).

use std::collections::BTreeSet;

use super::wire::{Body, Header, MessageKind, encode};
use super::words::{Words, enum_words};
use super::{Cluster, Env, LinkId, NodeId, NodeIndex, ShardId, SlotSet};
use crate::keyspace::Slot;
use crate::shard::{Ballot, Lists, Status, Term};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// Between the nodes of a shard. `awaited` is an offset for whose commit the sender waits.
    Status {
        shard: ShardId,
        status: Status<NodeId>,
        wants_reply: bool,
        awaited: Option<u64>,
    },
    /// The sender is not in the shard whose candidate stands for `term`.
    Stranger {
        term: Term<NodeId>,
    },
    /// A vote request for a shard with members. The vote is that of Redis.
    Ballot {
        shard: ShardId,
        ballot: Ballot<NodeId>,
    },
    /// A voter knows quorums that the candidate has not asked.
    Refusal {
        shard: ShardId,
        lists: Lists<NodeId>,
    },
    /// The target of a migration asks which of the slots that it imports are given away. An
    /// operator has told it to take the `demanded` ones.
    AskSlots {
        nonce: u64,
        importing: SlotSet,
        demanded: SlotSet,
    },
    GivenSlots {
        nonce: u64,
        slots: SlotSet,
    },
    /// The source of a migration asks the target to undo a MIGRATE.
    RollBack {
        fence: Fence,
        slot: Slot,
        keys: BTreeSet<Box<[u8]>>,
    },
    RolledBack {
        batch: u64,
        slot: Slot,
    },
}

/// Names the keys of one MIGRATE, and the term in which the target may restore or remove them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    pub batch: u64,
    /// The epoch of the target's term, or 0.
    pub epoch: u64,
}

super::words::struct_words!(Fence { batch, epoch });
enum_words!(Message {
    "status" => Status { shard, status, wants_reply, awaited },
    "stranger" => Stranger { term },
    "ballot" => Ballot { shard, ballot },
    "refusal" => Refusal { shard, lists },
    "ask-slots" => AskSlots { nonce, importing, demanded },
    "given-slots" => GivenSlots { nonce, slots },
    "roll-back" => RollBack { fence, slot, keys },
    "rolled-back" => RolledBack { batch, slot },
});

impl Cluster {
    /// The link to a node, if a node of this program has answered on it. Other programs would log
    /// a message that they do not know.
    pub(super) fn link_for_messages(&self, to: NodeIndex) -> Option<LinkId> {
        let is_ours = |link: &LinkId| self.links.get(*link).is_some_and(|link| link.is_ours);
        // The link to a node that has just restarted may not be open yet.
        self.nodes[to].link.filter(is_ours).or(self.nodes[to].inbound.filter(is_ours))
    }

    /// Sends a message if there is a link. All messages are repeated until they have had effect.
    pub(super) fn send_message(&mut self, to: NodeIndex, message: &Message) {
        self.send_message_with(to, &self.header(), message);
    }

    pub(super) fn send_message_with(&mut self, to: NodeIndex, header: &Header, message: &Message) {
        if let Some(link) = self.link_for_messages(to) {
            self.send(link, MessageKind::Shard, encode(header, &Body::Shard(&message.to_text())));
        }
    }

    pub(super) fn on_shard_packet(
        &mut self,
        from: NodeIndex,
        header: &Header,
        text: &[u8],
        env: Env,
    ) {
        let Some(message) = Message::from_text(text) else {
            self.stats.malformed += 1;
            return log::debug!(
                "Ignoring a shard message of {} that is not understood",
                header.sender
            );
        };
        match message {
            Message::Status { shard, status, .. } if shard != self.me().shard => {
                self.answer_as_stranger(from, &status);
            }
            Message::Status { status, wants_reply, awaited, .. } => {
                self.on_status(from, status, awaited, env);
                if wants_reply {
                    self.pacemaker.request_reply(header.sender);
                }
            }
            Message::Stranger { term } => self.on_stranger(header.sender, term),
            Message::Ballot { shard, ballot } => {
                self.on_ballot(from, header, (shard, &ballot), env)
            }
            Message::Refusal { shard, lists } => self.on_refusal(shard, &lists),
            Message::AskSlots { nonce, importing, demanded } => {
                self.give_demanded_slots(from, &demanded, env);
                self.answer_about_slots(from, nonce, &importing);
            }
            Message::GivenSlots { nonce, slots } => self.on_given_slots(from, nonce, &slots, env),
            Message::RollBack { fence, slot, keys } => self.on_roll_back(from, fence, (slot, keys)),
            Message::RolledBack { batch, slot } => self.on_rolled_back(batch, slot),
        }
    }
}
