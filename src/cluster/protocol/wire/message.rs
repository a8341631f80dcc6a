//! The messages that only nodes of this program exchange. They travel in packets of the kind
//! [`super::MessageKind::Shard`], in the format of `base/format.rs`.
//!
//! A new message needs a variant of [`Message`], and an arm in `receive.rs`. A node
//! of an older release ignores a message that it does not know.

use std::collections::BTreeMap;

use base::slots::Slot;
use base::{bounds, format};
use consensus::shard::{Lists, Status, Term};
use consensus::slot_map::{self, Answer, End, Gossip, Question};
use serde::{Deserialize, Serialize};

use crate::protocol::leaders::{Candidacy, Known, SharedRecord};
use crate::protocol::{Epoch, KeyNames, MigrationId, NodeId, ShardId, SlotSet};

/// Why a message without a valid signature has no effect.
pub(crate) const UNSIGNED: &str = "The cluster bus is open, so a node that asks for slots or plans \
                                   for the cluster needs a valid masterauth";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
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
    /// The newest term of a shard, for a node whose heartbeat has named an older term.
    Leader {
        shard: ShardId,
        term: Term<NodeId>,
        /// The config epoch of the term's primary.
        config_epoch: Epoch,
    },
    /// The receiver was replaced in the term `epoch`, whose winner has left the shard or is
    /// forgotten.
    Replaced {
        shard: ShardId,
        epoch: Epoch,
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
    /// The sender has voted for `term` of another shard, and asks its own members to save that.
    SaveVote {
        term: Term<NodeId>,
        record: SharedRecord,
    },
    VoteSaved {
        term: Term<NodeId>,
    },
    /// What the sender knows about the members of all shards (`leaders/records.rs`).
    Records {
        records: Vec<SharedRecord>,
    },
    /// The sender has the records in `known`, and asks for all others.
    AskRecords {
        known: Known,
        is_answer: bool,
    },
    /// The sender's slot map, or its part for some slots. With `wants_reply`, a receiver that knows
    /// more sends its own map.
    Map {
        map: Gossip<ShardId>,
        /// The shards that no longer exist.
        ended: BTreeMap<ShardId, End>,
        wants_reply: bool,
    },
    Questions(SlotQuestions),
    Answers(SlotAnswers),
    /// The sender has an order to claim these slots, but the receiver is their keeper.
    ClaimLost {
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
    /// A new shard asks for the function libraries (`libraries.rs`).
    AskLibraries {},
    /// The answer. `None` means that the libraries are too large for the bus.
    Libraries {
        texts: Option<crate::protocol::LibraryTexts>,
    },
    Shared(crate::protocol::shared::Message),
}

/// Questions of the primary of `shard` about slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotQuestions {
    pub shard: ShardId,
    pub questions: slot_map::Message<ShardId, Question<ShardId>>,
    /// Whether any copy that `shard` asks to delete has keys.
    pub has_keys: bool,
    /// The receiver only passes the message on, to the primary of this shard.
    pub relay_to: Option<ShardId>,
}

/// The answers of the primary of `shard`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotAnswers {
    pub shard: ShardId,
    pub answers: slot_map::Message<ShardId, Answer<ShardId>>,
    pub ended: BTreeMap<ShardId, End>,
    /// The answers may make the asker a voter (`leaders/records.rs`). Empty for a voter.
    pub records: Vec<SharedRecord>,
    /// Whether the primary still loads its data files.
    pub is_loading: bool,
    /// The receiver only passes the message on, to the primary of this shard.
    pub relay_to: Option<ShardId>,
}

impl Message {
    /// Whether the message needs a signature on an open bus (`peers/signing.rs`).
    pub(crate) fn is_command(&self) -> bool {
        matches!(self, Message::AskExport { .. } | Message::ClaimLost { .. } | Message::Shared(_))
    }

    /// The versions of the slot map that the message has.
    pub fn map(&self) -> Option<&Gossip<ShardId>> {
        match self {
            Message::Map { map, .. } => Some(map),
            Message::Questions(it) => Some(&it.questions.gossip),
            Message::Answers(it) => Some(&it.answers.gossip),
            _ => None,
        }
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
