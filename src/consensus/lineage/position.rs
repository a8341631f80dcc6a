//! Positions in the change feed, and the reasons for which a reader can lose its position.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A point between two execution units in the log of one shard.
///
/// The derived order only serves to store positions in maps. It says nothing about time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeedPosition {
    /// Identifies the shard, or is 0 outside a cluster.
    pub shard: u64,
    /// The random ID (`history.rs`) under which the byte before `offset` was written.
    pub id: u64,
    /// The replication offset in bytes.
    pub offset: u64,
}

impl fmt::Display for FeedPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.id, self.offset)
    }
}

/// Why a reader must discard its copy of some slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResetReason {
    /// The reader has asked for a snapshot, or its snapshot was interrupted.
    Start,
    /// The position is a proven ancestor of the current data, but its log is no longer retained.
    Behind,
    /// The slot was migrated key by key, so its changes have no single order. Or the feed is that
    /// of a standby, which has copied the slot again.
    Moved,
    /// Continuity cannot be proved. The reader may have changes that the source has lost.
    Diverged,
}

impl ResetReason {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            ResetReason::Start => "start",
            ResetReason::Behind => "behind",
            ResetReason::Moved => "moved",
            ResetReason::Diverged => "diverged",
        }
    }
}
