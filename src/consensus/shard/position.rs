//! Terms, and positions in the log of a shard.

use base::bounds;
use serde::{Deserialize, Serialize};

/// The time in which one process is the primary of a shard. Terms are compared by epoch, and then
/// by the primary. So two candidates with the same epoch still have different terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term<Id> {
    /// The epoch of the cluster in which the primary has stood for election.
    #[serde(deserialize_with = "bounds::epoch")]
    pub epoch: u64,
    pub primary: Id,
}

/// The end of a member's log. Positions are compared by term, and then by offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position<Id> {
    /// The term of the last mark in the log. `None` if the log has no mark.
    pub term: Option<Term<Id>>,
    /// The replication offset.
    #[serde(deserialize_with = "bounds::counter")]
    pub offset: u64,
}
