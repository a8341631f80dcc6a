//! Positions in the log, and the replication IDs that make an offset meaningful on other nodes. Two
//! nodes that share an ID can do a partial resync from an offset instead of a full sync (Redis:
//! replid, replid2).

use std::fmt;

use base::rng;

/// The length of a replication ID (Redis: CONFIG_RUN_ID_SIZE).
const ID_LEN: usize = 40;
/// A position in the history of a data set. Two nodes at the same position have the same data.
///
/// Anything that leaves the node or outlives it carries a full position: PSYNC, snapshots and AOF
/// annotations. A bare `u64` is an offset in the node's current log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The history to which the offset belongs.
    pub id: ReplicationId,
    /// The length of the history up to this position, in bytes.
    pub offset: u64,
}

/// A replication ID of 40 characters. redis-rust and Redis both generate hex digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationId(Box<str>);

impl ReplicationId {
    /// Creates a random ID.
    pub fn random() -> ReplicationId {
        ReplicationId(rng::hex_id().into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Reads an ID from a peer or a file. Returns `None` if the text does not have forty bytes.
    pub fn parse(text: &[u8]) -> Option<ReplicationId> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() == ID_LEN)?;
        Some(ReplicationId(text.into()))
    }
}

impl fmt::Display for ReplicationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The replication IDs of this node's log.
#[derive(Clone, Debug)]
pub struct ReplicationHistory {
    /// The current ID. A replica uses the ID of its primary.
    pub id: ReplicationId,
    /// The previous ID, and the offset at which the ID changed. With the previous ID, the replicas
    /// of a failed primary can continue with the replica that replaces it.
    pub previous: Option<(ReplicationId, u64)>,
}

impl Default for ReplicationHistory {
    fn default() -> Self {
        ReplicationHistory { id: ReplicationId::random(), previous: None }
    }
}

impl ReplicationHistory {
    /// Returns the previous ID, or zeros if there is none.
    pub fn previous_id(&self) -> ReplicationId {
        let none = || ReplicationId("0".repeat(ID_LEN).into());
        self.previous.as_ref().map_or_else(none, |(id, _)| id.clone())
    }

    /// Takes a new ID and forgets the previous one, so that no other node can do a partial resync.
    pub fn restart(&mut self) {
        *self = ReplicationHistory::default();
    }

    /// Changes the ID. The log up to `offset` stays valid under the old ID (Redis:
    /// shiftReplicationId).
    pub fn fork(&mut self, offset: u64) {
        let old = std::mem::replace(&mut self.id, ReplicationId::random());
        self.previous = Some((old, offset));
    }

    /// Restores the previous ID if the log has not grown since the ID changed; `end` is the end of
    /// the log. A restarted primary needs that ID for a partial resync with the node that replaced
    /// it, which has never seen the new one.
    pub fn rejoin(&mut self, end: u64) {
        if let Some((id, _)) = self.previous.take_if(|(_, offset)| *offset == end) {
            self.id = id;
        }
    }

    /// Whether this log and the log with the ID `id` are equal up to `offset`.
    pub fn shares(&self, id: &ReplicationId, offset: u64) -> bool {
        let previous = self.previous.as_ref();
        *id == self.id || previous.is_some_and(|(old, end)| old == id && offset <= *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_shares_the_log_before_it() {
        let mut history = ReplicationHistory::default();
        let first = history.id.clone();
        history.fork(100);
        assert!(history.shares(&first, 100) && !history.shares(&first, 101));
        assert!(history.shares(&history.id, 101));
        let second = history.id.clone();
        history.rejoin(101);
        assert_eq!(history.id, second);
        history.rejoin(100);
        assert_eq!((&history.id, &history.previous), (&first, &None));
        history.restart();
        assert!(!history.shares(&first, 0));
    }
}
