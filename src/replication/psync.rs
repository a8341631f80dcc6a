//! The answer of a primary to PSYNC: whether a replica can continue with the log, or needs a
//! snapshot.

use std::ops::RangeInclusive;

use crate::log::{History, ReplicationId};

/// The arguments of PSYNC as the replica has sent them. They may name no position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PsyncRequest {
    /// The replication ID of the replica's data. `?` if the replica has no data.
    pub id: Box<[u8]>,
    /// The number of the next byte that the replica needs. The first byte of the log has number 1,
    /// and offset 0.
    pub next: i64,
}

/// The reason for a full synchronization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The replica has requested a full synchronization.
    Requested,
    /// This node does not know the replication ID.
    OtherHistory,
    /// The replica has the previous ID of this node, but also changes that this node never had.
    Diverged {
        /// The number of the first byte that differs.
        end: u64,
    },
    /// The log does not have the next byte of the replica.
    NotInLog,
}

/// Returns the offset of the log from which a replica can continue. `kept` is the range of offsets
/// from the oldest byte in the log to the end of the log.
pub fn resume(
    history: &History,
    kept: &RangeInclusive<u64>,
    position: &PsyncRequest,
) -> Result<u64, Refusal> {
    if position.id.starts_with(b"?") {
        return Err(Refusal::Requested);
    }
    let id = ReplicationId::parse(&position.id.to_ascii_lowercase());
    let id = id.ok_or(Refusal::OtherHistory)?;
    let offset = u64::try_from(position.next).ok().and_then(|next| next.checked_sub(1));
    if !history.shares(&id, offset.unwrap_or(0)) {
        return Err(match &history.previous {
            Some((previous, end)) if *previous == id => Refusal::Diverged { end: end + 1 },
            _ => Refusal::OtherHistory,
        });
    }
    offset.filter(|offset| kept.contains(offset)).ok_or(Refusal::NotInLog)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_continues_if_the_log_has_its_next_byte() {
        let mut history = History::default();
        let first = history.id.to_string();
        history.fork(150);
        let second = history.id.to_string();
        let resume = |id: &str, next| {
            let position = PsyncRequest { id: id.as_bytes().into(), next };
            resume(&history, &(100..=200), &position)
        };
        assert_eq!(resume(&second, 101), Ok(100));
        assert_eq!(resume(&second.to_uppercase(), 201), Ok(200));
        assert_eq!(resume(&second, 202), Err(Refusal::NotInLog));
        assert_eq!(resume(&second, 100), Err(Refusal::NotInLog));
        assert_eq!(resume(&second, i64::MIN), Err(Refusal::NotInLog));
        assert_eq!(resume(&first, 151), Ok(150));
        assert_eq!(resume(&first, 152), Err(Refusal::Diverged { end: 151 }));
        assert_eq!(resume("?", -1), Err(Refusal::Requested));
        assert_eq!(resume(&"0".repeat(40), 101), Err(Refusal::OtherHistory));
        assert_eq!(resume("short", 101), Err(Refusal::OtherHistory));
    }
}
