//! The messages that only redis-rust nodes exchange. They travel in packets of the kind
//! [`super::MessageKind::Shard`], encoded as described in `base/format.rs`.
//!
//! To add a message, add a variant to [`BusMessage`] and an arm in `receive.rs`. Older releases
//! ignore messages that they do not know.
//!
//! A *term* is the reign of one primary in a shard. In quorum mode, a shard's *members* are the
//! nodes whose acknowledgements commit its writes. The *slot map* is the versioned record of which
//! shard owns each slot (`consensus::slot_map`).

use std::collections::BTreeMap;

use base::slots::Slot;
use base::{bounds, format};
use consensus::shard::{JointConfig, MemberStatus, Term};
use consensus::slot_map::{self, ShardEnd, SlotAnswer, SlotGossip, SlotQuestion};
use serde::{Deserialize, Serialize};

use crate::protocol::leaders::{Candidacy, RecordFingerprints, SharedRecord};
use crate::protocol::{Epoch, KeyNames, MigrationId, NodeId, ShardId, SlotSet};

/// Why a message without a valid signature has no effect.
pub(crate) const UNSIGNED: &str = "The cluster bus is open, so a node that asks for slots or plans \
                                   for the cluster needs a valid masterauth";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BusMessage {
    /// The sender's state, for the other nodes of its shard. If `awaited` is set, the sender is
    /// waiting for that offset to be committed.
    Status {
        shard: ShardId,
        status: MemberStatus<NodeId>,
        wants_reply: bool,
        awaited: Option<u64>,
    },
    /// The answer to a candidate for `term`: the sender is not in the candidate's shard.
    #[serde(rename = "stranger")]
    NotInShard {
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
    /// A vote request in quorum mode. A voter answers with Redis's vote packet.
    Ballot {
        candidacy: Candidacy,
    },
    /// A voter refuses a ballot, because the voter knows members that the candidate has not asked.
    Refusal {
        shard: ShardId,
        #[serde(rename = "lists")]
        config: JointConfig<NodeId>,
    },
    /// The sender has voted for `term` of another shard, and asks its own members to save that.
    SaveVote {
        term: Term<NodeId>,
        record: SharedRecord,
    },
    /// The answer to [`BusMessage::SaveVote`], sent once the vote is on disk.
    VoteSaved {
        term: Term<NodeId>,
    },
    /// What the sender knows about the members of all shards (`leaders/records.rs`).
    Records {
        records: Vec<SharedRecord>,
    },
    /// The sender has the records in `known`, and asks for all others.
    AskRecords {
        known: RecordFingerprints,
        is_answer: bool,
    },
    /// The sender's slot map, or its part for some slots. With `wants_reply`, a receiver that knows
    /// more sends its own map.
    Map {
        map: SlotGossip<ShardId>,
        /// The shards that no longer exist.
        ended: BTreeMap<ShardId, ShardEnd>,
        wants_reply: bool,
    },
    Questions(SlotQuestions),
    Answers(SlotAnswers),
    /// The sender was told to claim these slots, but the receiver is their migration source and so
    /// should claim them instead.
    ClaimLost {
        slots: SlotSet,
    },
    /// The source of a migration asks the target to undo a MIGRATE.
    RollBack {
        fence: Fence,
        slot: Slot,
        keys: KeyNames,
    },
    /// The target's answer to [`BusMessage::RollBack`].
    RolledBack {
        fence: Fence,
        slot: Slot,
    },
    /// The target of an atomic migration asks the source to begin (CLUSTER MIGRATION IMPORT).
    AskExport {
        id: MigrationId,
        slots: SlotSet,
    },
    /// The source refuses [`BusMessage::AskExport`].
    NoExport {
        id: MigrationId,
        #[serde(deserialize_with = "format::line")]
        reason: String,
    },
    /// Whether the sender can connect to the receiver's client port (`peers/client_port.rs`).
    ClientPort {
        is_open: bool,
    },
    /// A primary with a slow disk asks its replica to take over, if the replica's disk is fast.
    TakeOverIfFaster {},
    /// A new shard asks for the function libraries (`libraries.rs`).
    AskLibraries {},
    /// The answer. `None` means that the libraries are too large for the bus.
    Libraries {
        texts: Option<crate::protocol::LibraryTexts>,
    },
    /// A message about cluster-wide users, directives and libraries (`shared/`).
    Shared(crate::protocol::shared::ItemMessage),
    ShardCursors(CursorNotice),
    /// Lets the change feed follow a slot that is migrated key by key.
    KeyByKeyMove(consensus::lineage::MoveNotice),
}

/// Tells the primaries what has become of the cursors that they keep for the sender's queries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorNotice {
    /// The IDs of cursors that the sender still needs.
    pub open: Vec<u64>,
    /// The IDs of cursors that can be freed.
    pub closed: Vec<u64>,
}

/// Questions of the primary of `shard` about slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotQuestions {
    pub shard: ShardId,
    pub questions: slot_map::SlotMessage<ShardId, SlotQuestion<ShardId>>,
    /// Whether any copy that `shard` asks to delete has keys.
    pub has_keys: bool,
    /// If set, the receiver only relays the message to the primary of that shard.
    pub relay_to: Option<ShardId>,
}

/// The answers of the primary of `shard`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotAnswers {
    pub shard: ShardId,
    pub answers: slot_map::SlotMessage<ShardId, SlotAnswer<ShardId>>,
    pub ended: BTreeMap<ShardId, ShardEnd>,
    /// Included because the answers may make the asker a voter (`leaders/records.rs`). Empty if it
    /// already is one.
    pub records: Vec<SharedRecord>,
    /// Whether the primary still loads its data files.
    pub is_loading: bool,
    /// If set, the receiver only relays the message to the primary of that shard.
    pub relay_to: Option<ShardId>,
}

impl BusMessage {
    /// Whether the message needs a signature on an unauthenticated bus (`peers/signing.rs`).
    pub(crate) fn is_command(&self) -> bool {
        matches!(
            self,
            BusMessage::AskExport { .. } | BusMessage::ClaimLost { .. } | BusMessage::Shared(_)
        )
    }

    /// The slot map versions that the message carries.
    pub fn map(&self) -> Option<&SlotGossip<ShardId>> {
        match self {
            BusMessage::Map { map, .. } => Some(map),
            BusMessage::Questions(message) => Some(&message.questions.gossip),
            BusMessage::Answers(message) => Some(&message.answers.gossip),
            _ => None,
        }
    }
}

/// Identifies the keys of one MIGRATE, and the term in which the target may restore or remove them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub batch: u64,
    /// The epoch of the target's term, or 0.
    #[serde(deserialize_with = "bounds::counter")]
    pub epoch: u64,
}
