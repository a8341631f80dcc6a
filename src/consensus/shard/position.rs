//! Terms, and positions in the log of a shard.
//!
//! Every primary in quorum mode starts its term by appending a *no-op entry* to the log, as in
//! Raft. The last such entry tells to which term the end of a log belongs.

use base::bounds;
use serde::{Deserialize, Serialize};

/// The period in which one process is the primary of a shard. Terms are ordered by epoch and then
/// by primary, so two candidates that pick the same epoch still have distinct terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term<Id> {
    /// The cluster epoch in which the primary campaigned.
    #[serde(deserialize_with = "bounds::epoch")]
    pub epoch: u64,
    pub primary: Id,
}

/// The end of a member's log. Positions are ordered by term and then by offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardPosition<Id> {
    /// The term of the last no-op entry in the log, or `None` if there is none.
    pub term: Option<Term<Id>>,
    /// The replication offset.
    #[serde(deserialize_with = "bounds::counter")]
    pub offset: u64,
}
