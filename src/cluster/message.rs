//! The messages that only nodes of this program exchange. They travel in packets of the kind
//! [`MessageKind::Shard`], in the format of `base/format.rs`.
//!
//! To add a message, add a variant to [`Message`], and handle it in [`Cluster::on_shard_packet`].
//! Nodes of older releases ignore unknown messages.

use serde::{Deserialize, Serialize};

use super::vote::Candidacy;
use super::voters::{Known, SharedRecord};
use super::wire::{Body, Header, MessageKind, encode};
use super::{
    Action, Cluster, Env, Epoch, KeyNames, LinkId, MigrationId, NodeId, NodeIndex, ShardId, SlotSet,
};
use crate::base::bounds::{self, Bounds};
use crate::base::format;
use crate::keyspace::Slot;
use crate::shard::{Lists, Status, Term};

/// Why a message without a valid signature has no effect.
pub(super) const UNSIGNED: &str = "The cluster bus is open, so a node that asks for slots or plans \
                                   for the cluster needs a valid masterauth";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    /// The state of the sender, for the other nodes of its shard. The sender waits until the
    /// offset `awaited` is committed.
    Status {
        shard: ShardId,
        status: Status<NodeId>,
        wants_reply: bool,
        awaited: Option<u64>,
    },
    /// The answer to a candidate for `term`: the sender is not in the candidate's shard.
    Stranger {
        term: Term<NodeId>,
    },
    /// Like the UPDATE of Redis, but names the shard of `node`. The receiver may still list `node`
    /// in a former shard, and must not give the term of `node` to that shard.
    Update {
        node: NodeId,
        shard: ShardId,
        #[serde(deserialize_with = "bounds::epoch")]
        epoch: u64,
        slots: SlotSet,
    },
    /// The receiver or its primary was replaced in `term`, whose winner has left the shard.
    Replaced {
        shard: ShardId,
        term: Term<NodeId>,
    },
    /// A vote request for a shard with members. A voter answers with the vote packet of Redis.
    Ballot {
        candidacy: Candidacy,
    },
    /// A voter refuses a ballot, because the voter knows members that the candidate has not asked.
    Refusal {
        shard: ShardId,
        lists: Lists<NodeId>,
    },
    /// What the sender knows about the members of all shards (`voters.rs`).
    Records {
        records: Vec<SharedRecord>,
    },
    /// The sender has the records in `known`, and asks for all others.
    AskRecords {
        known: Known,
        is_answer: bool,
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
        keys: KeyNames,
    },
    RolledBack {
        fence: Fence,
        slot: Slot,
    },
    /// The target of an atomic migration asks the source to begin (CLUSTER MIGRATION IMPORT).
    AskExport {
        id: MigrationId,
        slots: SlotSet,
    },
    /// The source refuses [`Message::AskExport`].
    NoExport {
        id: MigrationId,
        #[serde(deserialize_with = "format::line")]
        reason: String,
    },
    /// The steps of `moves.rs`.
    Offer {
        id: MigrationId,
        slots: SlotSet,
    },
    Outcome {
        id: MigrationId,
        is_taken: bool,
    },
    Settled {
        id: MigrationId,
    },
    /// The source of a migration asks the target's new primary about slots that nobody claims.
    AskOrphans {
        id: MigrationId,
        slots: SlotSet,
    },
    /// The answer: the slots for which the new primary knows no owner either.
    Orphans {
        id: MigrationId,
        slots: SlotSet,
    },
    /// A new shard asks for the function libraries (`libraries.rs`).
    AskLibraries {},
    /// The answer. `None` means that the libraries are too large for the bus.
    Libraries {
        texts: Option<super::LibraryTexts>,
    },
}

impl Message {
    /// Whether the message needs a signature on an open bus (`signing.rs`).
    fn is_command(&self) -> bool {
        matches!(self, Message::AskExport { .. })
    }
}

/// Names the keys of one MIGRATE, and the term in which the target may restore or remove them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub batch: u64,
    /// The epoch of the target's term, or 0.
    #[serde(deserialize_with = "bounds::counter")]
    pub epoch: u64,
}

impl Cluster {
    /// A link to the node `to`, if that node runs this program. Redis and Valkey get no messages,
    /// because they would log each one as unknown.
    pub(super) fn link_for_messages(&self, to: NodeIndex) -> Option<LinkId> {
        let is_ours = |link: &LinkId| self.links.get(*link).is_some_and(|link| link.is_ours);
        // The link to a node that has just restarted may not be open yet.
        self.nodes[to].link.filter(is_ours).or(self.nodes[to].inbound.filter(is_ours))
    }

    /// Whether `node` runs this program and is connected.
    pub fn takes_messages(&self, node: NodeIndex) -> bool {
        self.link_for_messages(node).is_some()
    }

    /// Sends a message, or drops it if there is no link. The caller repeats the message until the
    /// message has had its effect.
    pub(super) fn send_message(&mut self, to: NodeIndex, message: &Message) {
        if let Some(link) = self.link_for_messages(to) {
            self.send_message_on(link, &self.header(), message);
        }
    }

    pub(super) fn send_message_on(&mut self, link: LinkId, header: &Header, message: &Message) {
        self.send(link, MessageKind::Shard, encode(header, &Body::Shard(&self.text_of(message))));
    }

    /// The body of the packet for a message.
    pub(super) fn text_of(&self, message: &Message) -> Vec<u8> {
        match message.is_command() {
            true => self.signing.sign(self.me().id, format::encode(message)),
            false => format::encode(message),
        }
    }

    fn decode_message(&self, text: &[u8], now_ms: u64) -> Result<(Message, Bounds), format::Error> {
        match format::decode_within(text, Bounds::at(now_ms))? {
            (Message::Update { slots, .. }, _) if !self.is_possible_claim(&slots) => {
                Err(format::Error::Invalid("a claim for a part of a failover group".into()))
            }
            decoded => Ok(decoded),
        }
    }

    /// Returns the message in a packet of a known node, if this node may obey it.
    fn checked_message(&mut self, sender: NodeId, text: &[u8], now_ms: u64) -> Option<Message> {
        let (text, may_command) = self.signing.check(sender, text);
        let (message, bounds) = match self.decode_message(text, now_ms) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.stats.malformed += 1;
                let is_news =
                    matches!(error, format::Error::Newer(_)) && self.is_warning_due(now_ms);
                let level = if is_news { log::Level::Warn } else { log::Level::Debug };
                log::log!(level, "Ignoring a message of node {sender}: {error}");
                return None;
            }
        };
        if may_command || !message.is_command() {
            self.keep_up_with(bounds);
            return Some(message);
        }
        if let Message::AskExport { id, .. } = message {
            self.refuse_export(id, &sender, UNSIGNED);
        }
        if self.is_warning_due(now_ms) {
            log::warn!("Ignoring a message of node {sender}. {UNSIGNED}.");
        }
        None
    }

    pub(super) fn on_shard_packet(
        &mut self,
        from: NodeIndex,
        header: &Header,
        text: &[u8],
        env: Env,
    ) {
        let Some(message) = self.checked_message(header.sender, text, env.now_ms) else { return };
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
            Message::Update { node, shard, epoch, slots } => {
                if let Some(winner) = self.note_winner(node, shard, header.extra) {
                    self.on_update(winner, Epoch(epoch), header.extra, &slots, env);
                }
            }
            Message::Replaced { shard, term } => {
                self.on_replaced(from, header, shard, term, env);
            }
            Message::Ballot { candidacy } => self.on_ballot(from, header, candidacy, env),
            Message::Refusal { shard, lists } => self.on_refusal(shard, &lists),
            Message::Records { records } => self.on_records(records),
            Message::AskRecords { known, is_answer } => self.on_known(from, &known, is_answer),
            Message::AskSlots { nonce, importing, demanded } => {
                self.give_demanded_slots(from, &demanded, env);
                self.answer_about_slots(from, nonce, &importing);
            }
            Message::GivenSlots { nonce, slots } => self.on_given_slots(from, nonce, &slots, env),
            Message::RollBack { fence, slot, keys } => self.on_roll_back(from, fence, slot, keys),
            Message::RolledBack { fence, slot } => self.on_rolled_back(fence, slot),
            Message::AskExport { id, slots } => self.on_export_request(from, id, slots),
            Message::NoExport { id, reason } => self.actions.push(Action::NoExport { id, reason }),
            Message::Offer { id, slots } => self.on_offer(from, id, &slots, env),
            Message::Outcome { id, is_taken } => self.on_outcome(from, id, is_taken, env),
            Message::Settled { id } => self.on_settled(id, env),
            Message::AskOrphans { id, slots } => self.answer_about_orphans(from, id, &slots, env),
            Message::Orphans { id, slots } => self.on_orphans(from, id, &slots, env),
            Message::AskLibraries {} => self.on_ask_libraries(from, env),
            Message::Libraries { texts } => self.on_libraries(texts, env),
        }
    }
}
