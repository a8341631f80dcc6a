//! The messages that only nodes of this program exchange. They travel in packets of the kind
//! [`MessageKind::Shard`], as text (`words.rs`).

use super::bounds::Bounds;
use super::vote::Candidacy;
use super::voters::{Known, SharedRecord};
use super::wire::{Body, Header, MessageKind, encode};
use super::words::{Words, enum_words};
use super::{
    Action, Cluster, Env, Epoch, KeyNames, LinkId, MigrationId, NodeId, NodeIndex, ShardId, SlotSet,
};
use crate::keyspace::Slot;
use crate::shard::{Lists, Status, Term};

/// Why a message without a valid signature has no effect.
const UNSIGNED: &str = "The cluster bus is open, so a node that asks for slots or plans for the \
                        cluster needs a valid masterauth";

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
    /// An UPDATE about a primary with a term. The receiver may still know the node in a former
    /// shard, which must not get that term.
    Update {
        node: NodeId,
        shard: ShardId,
        epoch: u64,
        slots: SlotSet,
    },
    /// The receiver or its primary was replaced in `term`, whose winner has left the shard.
    Replaced {
        shard: ShardId,
        term: Term<NodeId>,
    },
    /// A vote request for a shard with members. The vote is that of Redis.
    Ballot {
        candidacy: Candidacy,
    },
    /// A voter knows quorums that the candidate has not asked.
    Refusal {
        shard: ShardId,
        lists: Lists<NodeId>,
    },
    /// What the sender knows about the members of all shards (`voters.rs`).
    Records {
        records: Vec<SharedRecord>,
    },
    /// The sender asks for the records that it lacks.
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
    NoExport {
        id: MigrationId,
        reason: Box<[u8]>,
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
    /// The steps of `libraries.rs`.
    AskLibraries {},
    Libraries {
        texts: Option<super::LibraryTexts>,
    },
    Autopilot {
        message: super::autopilot::Message,
    },
}

impl Message {
    /// Whether the message needs a signature on an open bus (`signing.rs`).
    fn is_command(&self) -> bool {
        matches!(self, Message::AskExport { .. } | Message::Autopilot { .. })
    }
}

/// Names the keys of one MIGRATE, and the term in which the target may restore or remove them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    pub batch: u64,
    /// The epoch of the target's term, or 0.
    pub epoch: u64,
}

super::words::struct_words!(Fence { batch, epoch: counter });
enum_words!(Message {
    "status" => Status { shard, status, wants_reply, awaited },
    "stranger" => Stranger { term },
    "update" => Update { node, shard, epoch: epoch, slots },
    "replaced" => Replaced { shard, term },
    "ballot" => Ballot { candidacy },
    "refusal" => Refusal { shard, lists },
    "records" => Records { records },
    "ask-records" => AskRecords { known, is_answer },
    "ask-slots" => AskSlots { nonce, importing, demanded },
    "given-slots" => GivenSlots { nonce, slots },
    "roll-back" => RollBack { fence, slot, keys },
    "rolled-back" => RolledBack { fence, slot },
    "ask-export" => AskExport { id, slots },
    "no-export" => NoExport { id, reason },
    "offer" => Offer { id, slots },
    "outcome" => Outcome { id, is_taken },
    "settled" => Settled { id },
    "ask-orphans" => AskOrphans { id, slots },
    "orphans" => Orphans { id, slots },
    "ask-libraries" => AskLibraries {},
    "libraries" => Libraries { texts },
    "autopilot" => Autopilot { message },
});

impl Cluster {
    /// The link to a node, if a node of this program has answered on it. Other programs would log
    /// a message that they do not know.
    pub(super) fn link_for_messages(&self, to: NodeIndex) -> Option<LinkId> {
        let is_ours = |link: &LinkId| self.links.get(*link).is_some_and(|link| link.is_ours);
        // The link to a node that has just restarted may not be open yet.
        self.nodes[to].link.filter(is_ours).or(self.nodes[to].inbound.filter(is_ours))
    }

    /// Whether a node of this program is connected.
    pub fn takes_messages(&self, node: NodeIndex) -> bool {
        self.link_for_messages(node).is_some()
    }

    /// Sends a message if there is a link. All messages are repeated until they have had effect.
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
            true => self.signing.sign(self.me().id, message.to_text()),
            false => message.to_text(),
        }
    }

    /// Returns the message in a packet of a known node, if this node may obey it.
    fn checked_message(&mut self, sender: NodeId, text: &[u8], now_ms: u64) -> Option<Message> {
        let (text, may_command) = self.signing.check(sender, text);
        let is_possible = |(message, _): &(Message, Bounds)| match message {
            Message::Update { slots, .. } => self.is_possible_claim(slots),
            _ => true,
        };
        let Some((message, bounds)) =
            Words::from_peer(text, Bounds::at(now_ms)).filter(is_possible)
        else {
            self.stats.malformed += 1;
            log::debug!("Ignoring a shard message of {sender} that is not understood");
            return None;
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
            Message::NoExport { id, reason } => {
                let reason = String::from_utf8_lossy(&reason).into();
                self.actions.push(Action::NoExport { id, reason });
            }
            Message::Offer { id, slots } => self.on_offer(from, id, &slots, env),
            Message::Outcome { id, is_taken } => self.on_outcome(from, id, is_taken, env),
            Message::Settled { id } => self.on_settled(id, env),
            Message::AskOrphans { id, slots } => self.answer_about_orphans(from, id, &slots, env),
            Message::Orphans { id, slots } => self.on_orphans(from, id, &slots, env),
            Message::AskLibraries {} => self.on_ask_libraries(from, env),
            Message::Libraries { texts } => self.on_libraries(texts, env),
            Message::Autopilot { message } => self.on_autopilot_message(from, header, message, env),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::entries::{Entry, EntrySource};
    use crate::cluster::tests::{after, founded, index};

    const ID: &str = "0123456789012345678901234567890123456789";

    /// Texts that are often messages or entries. `@` stands for the ID of a node or a shard.
    fn texts() -> impl Strategy<Value = String> {
        let valid = prop::sample::select(vec![
            "status @ 3 @ 4 @ 1 3 @ 90 1 3 @ 0 1 @ 0 1 1 @ 0 1 3 @ 7 8 primary 5 100 200 1 -",
            "status @ - 4 @ 1 - 0 0 - 0 0 0 0 - candidate 1 9",
            "ballot @ 4 @ 3 @ 0 1 @ 0 0 0 1 4 @ 1 @ 0 1 @ 0 0 1 7 0",
            "ask-records 2 7 8 0",
            "refusal @ 3 @ 1 1 @ 0 0 0 0",
            "stranger 4 @",
            "replaced @ 4 @",
            "records 1 @ 3 @ 1 1 @ 0 0 0 1 4 @ 1 @ 0 1 5 @",
            "ask-slots 7 2 1 5 9 9 1 9 9",
            "given-slots 0 1 0 16383",
            "roll-back 7 0 5 2 \"a\" \"\\x00\"",
            "rolled-back 7 0 5",
            "ask-orphans @ 1 5 9",
            "orphans @ 1 5 9",
            "autopilot ask 7 100 1 2 3 working \"a\" 1 \"b\" 0 2 1 5 \"c\"",
            "autopilot report 7 2 3 1 0 - 9 1 5 6 7 \"k\" 8 - 1 @ 1 5 5 0 1 0 1 2 9 1 1 5 @ 1 1 1",
            "autopilot order 7 migrate @ 2 5 6",
            "autopilot wake 2 3",
            "autopilot release",
            "term 3 @ 0",
            "slots 1 0 99 1 - @ @ @",
            "leaving 5 7 @ 1 \"a\"",
            "leaving 5 7 @ 1 \"a\" 3",
        ]);
        let word = prop::sample::select(vec![
            "-",
            "0",
            "1",
            "2",
            "@",
            "16384",
            "18446744073709551615",
            "\"",
        ]);
        (valid, prop::collection::vec((any::<usize>(), word), 0..3)).prop_map(|(text, changes)| {
            let mut words: Vec<&str> = text.split(' ').collect();
            let count = words.len();
            changes.into_iter().for_each(|(at, word)| words[at % count] = word);
            words.join(" ")
        })
    }

    proptest! {
        #[test]
        fn what_is_read_is_written_and_read_again(text in texts()) {
            let text = text.replace('@', ID);
            if let Some(message) = Message::from_text(text.as_bytes()) {
                prop_assert_eq!(Message::from_text(&message.to_text()), Some(message));
            }
            if let Some(entry) = Entry::from_text(text.as_bytes()) {
                prop_assert_eq!(Entry::from_text(&entry.to_text()), Some(entry));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn no_message_or_entry_causes_a_panic(texts in prop::collection::vec(texts(), 1..8)) {
            let [mut node, other] = founded(2);
            let (from, header) = (index(&node, &other), other.header());
            node.settings.replicas_to_ack = 1;
            // One ID then names both the other node and the shard of this one.
            node.me_mut().shard = ShardId::parse(header.sender.as_bytes()).unwrap();
            for (time_ms, text) in (0..).step_by(400).zip(texts) {
                let text = text.replace('@', header.sender.as_str());
                node.on_shard_packet(from, &header, text.as_bytes(), after(time_ms));
                let entry = format!("shard-entry {} {text}", header.sender);
                node.apply_entry(entry.as_bytes(), EntrySource::Primary, time_ms);
                node.cron(after(time_ms));
                node.before_sleep(after(time_ms));
                node.note_synced();
            }
        }
    }
}
