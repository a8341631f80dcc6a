//! Replication IDs, and how a place in a Redis stream is stored in a [`FeedPosition`]:
//!
//! - `id` has the first 64 bits of the replication ID. PSYNC needs all 160, but always gets the
//!   primary's current ID, once its history has shown that the position is an ancestor.
//! - `offset` is the number of bytes before the position, like `master_repl_offset`.
//! - `shard` has the selected database, because a partial resync does not repeat the last SELECT.

use change_feed::wire::FeedPosition;

use crate::tool::field;

const ID_DIGITS: usize = 16;
const IDS_MAX: usize = 32;

/// The part of a replication ID that a position stores.
pub(super) fn short_id(replication_id: &str) -> Option<u64> {
    u64::from_str_radix(replication_id.get(..ID_DIGITS)?, 16).ok()
}

/// The database that the stream has selected at `position`.
pub(super) fn selected_db(position: FeedPosition) -> usize {
    position.shard as usize
}

/// The IDs under which a primary's stream was written, newest first, each with its final offset.
/// Redis itself remembers only two.
#[derive(Clone)]
pub(super) struct IdHistory(Vec<(u64, u64)>);

impl IdHistory {
    /// Parses `INFO replication`.
    pub(super) fn parse(info: &str) -> Option<IdHistory> {
        let mut ids = vec![(short_id(field(info, "master_replid"))?, u64::MAX)];
        if let Ok(next_offset @ 1..) = field(info, "second_repl_offset").parse::<u64>() {
            ids.push((short_id(field(info, "master_replid2"))?, next_offset - 1));
        }
        Some(IdHistory(ids))
    }

    pub(super) fn current_id(&self) -> u64 {
        self.0[0].0
    }

    /// The offset up to which this stream equals the one with `id`.
    pub(super) fn end_of(&self, id: u64) -> Option<u64> {
        self.0.iter().find(|(known, _)| *known == id).map(|&(_, end)| end)
    }

    pub(super) fn contains(&self, position: FeedPosition) -> bool {
        self.end_of(position.id).is_some_and(|end| position.offset <= end)
    }

    /// The offset up to which the two streams are equal, or `None` if they are unrelated.
    pub(super) fn common_end(&self, other: &IdHistory) -> Option<u64> {
        self.0.iter().filter_map(|&(id, end)| Some(other.end_of(id)?.min(end))).max()
    }

    /// Adds the ancestors that an earlier observation of the shard has shown.
    pub(super) fn inherit(&mut self, earlier: &IdHistory) {
        let (oldest_id, oldest_end) = self.0[self.0.len() - 1];
        let ancestors = earlier.0.iter().skip_while(|(id, _)| *id != oldest_id).skip(1);
        self.0.extend(ancestors.map(|&(id, end)| (id, end.min(oldest_end))));
        self.0.truncate(IDS_MAX);
    }

    pub(super) fn position(&self, offset: u64, db: usize) -> FeedPosition {
        let writer = self.0.iter().rfind(|(_, end)| offset <= *end);
        let id = writer.map_or(self.current_id(), |&(id, _)| id);
        FeedPosition { shard: db as u64, id, offset }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(id: u64, previous_id: u64, next_offset: i64) -> IdHistory {
        let info = format!(
            "master_replid:{id:016x}ff\r\nmaster_replid2:{previous_id:016x}ff\r\n\
             second_repl_offset:{next_offset}\r\n"
        );
        IdHistory::parse(&info).unwrap()
    }

    #[test]
    fn ancestors_are_remembered_through_several_failovers() {
        let first = history(1, 0, -1);
        let mut third = history(3, 2, 201);
        assert!(!third.contains(first.position(100, 0)));

        third.inherit(&history(2, 1, 101));
        assert!(third.contains(first.position(100, 0)));
        assert!(!third.contains(first.position(101, 0)));
        assert_eq!([100, 101, 201].map(|offset| third.position(offset, 0).id), [1, 2, 3]);
    }

    #[test]
    fn two_successors_of_a_primary_share_only_what_both_have_received() {
        let lost = history(2, 1, 101);
        let mut winner = history(3, 1, 81);
        winner.inherit(&lost);

        assert_eq!(winner.common_end(&lost), Some(80));
        assert!(!winner.contains(lost.position(150, 0)));
        assert_eq!(history(4, 0, -1).common_end(&lost), None);
    }
}
