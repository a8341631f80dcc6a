//! The reply to CHANGES STATE PACKED, which is encoded with `base::format`.

use consensus::slot_map::RangeMap;
use serde::{Deserialize, Serialize};

use super::{FeedPosition, SlotCursor};

/// What a primary reports about the slots that it serves. Outside a cluster, those are all slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyReport {
    /// The node's `cluster-databases`, or `None` for a single node or a failover group.
    pub sharded_databases: Option<usize>,
    pub slots: RangeMap<SlotRole>,
}

/// Who may change the keys of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotRole {
    /// Clients may.
    Ordinary,
    /// Only CHANGES APPLY may.
    Standby(StandbySlot),
    /// Clients may, since CHANGES PROMOTE.
    Promoted(PromotedSlot),
}

/// How far a standby slot has followed its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StandbySlot {
    /// The `from` of the next section. A newly demoted slot has [`SlotCursor::Start`], and keeps
    /// its keys readable.
    pub cursor: SlotCursor,
    /// The source's Unix time in milliseconds up to which the slot has all changes, or 0.
    pub resolved_ms: u64,
    /// Why the slot cannot be read, if so.
    pub incomplete: Option<IncompleteReason>,
    /// Whether a reset was refused with NEEDRESYNC, and no section has been applied since.
    pub is_held: bool,
}

/// Why the keys of a standby slot are not those of the source at the slot's cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncompleteReason {
    /// The keys are being deleted for a reset or a flush.
    Clearing,
    /// A snapshot is arriving.
    Copying,
    /// A command has failed, or the slot has changed its owner without its state. Later sections
    /// are still applied, but only a reset repairs the slot. With RESYNC, such a slot accepts a
    /// reset from [`SlotCursor::Start`], whatever its cursor is.
    Failed,
}

impl IncompleteReason {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            IncompleteReason::Clearing => "clearing",
            IncompleteReason::Copying => "copying",
            IncompleteReason::Failed => "failed",
        }
    }
}

/// The two positions at which a slot was equal to its source, which a failback starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PromotedSlot {
    /// The final position in the source's feed. `None` if the slot had none, or was incomplete.
    pub source: Option<FeedPosition>,
    /// The position of the promotion in the slot's own feed. `None` without `change-feed-size`.
    pub own: Option<FeedPosition>,
}
