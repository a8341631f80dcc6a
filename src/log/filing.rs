//! Builds the contents of the append-only file from the log. Annotations contain the replication ID
//! and the offset. So a node can continue with a partial synchronization after a restart. Redis
//! ignores the annotations. A loader trusts them only if the checksum of the file is right
//! (`persistence::aof::checksum`).

use std::collections::VecDeque;

use bytes::Bytes;

use super::effects::write_select;
use super::{Propagation, ReplicationId};

const PREFIX: &str = "#REPL:";

/// A place in the history of a data set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The replication ID.
    pub id: ReplicationId,
    /// The length of the history up to this place, in bytes.
    pub offset: u64,
}

impl Place {
    /// Parses an annotation. Returns `None` if the annotation has another meaning, and `Some(None)`
    /// if the commands after it belong to no history.
    pub fn parse(annotation: &[u8]) -> Option<Option<Place>> {
        let text = str::from_utf8(annotation.strip_prefix(PREFIX.as_bytes())?).ok()?;
        let place = text.trim_end().split_once(':').and_then(|(id, offset)| {
            let offset = offset.parse().ok()?;
            Some(Place { id: ReplicationId::parse(id.as_bytes())?, offset })
        });
        Some(place)
    }

    fn annotation(&self) -> Bytes {
        format!("{PREFIX}{}:{}\r\n", self.id, self.offset).into()
    }
}

/// A change that only the append-only file gets: a change by a client of a replica, or by a script
/// that has called `redis.set_repl(redis.REPL_AOF)`.
#[derive(Debug)]
pub struct OwnChange {
    /// The offset of the log at the time of the change.
    pub at: u64,
    /// The encoded commands.
    pub bytes: Vec<u8>,
    /// The database that the log has selected at the offset `at`.
    pub stream_db: usize,
}

/// The state of the annotations in the append-only file.
#[derive(Debug, Default)]
pub struct Filing {
    /// The replication ID and the offset at the end of the file, as a loader computes them from the
    /// last annotation.
    place: Option<Place>,
    /// The database for the next command of the log, if the file still needs a SELECT before this
    /// command.
    select: Option<usize>,
    /// The time of the last annotation without a command, in seconds since the Unix epoch.
    noted_s: u64,
    pieces: Vec<Bytes>,
}

impl Filing {
    /// Begins a new part of the file. On a replica, `stream_db` is the database that the stream of
    /// the primary has selected.
    pub fn begin_part(&mut self, stream_db: Option<usize>) {
        self.place = None;
        self.select = stream_db;
    }

    /// Whether the annotations name the place of the file's end.
    pub fn has_place(&self) -> bool {
        self.place.is_some()
    }

    /// Lets the next contents end with the exact offset, even if the last annotation is recent.
    pub fn end_delay(&mut self) {
        self.noted_s = 0;
    }

    /// Whether the file needs an annotation, although it gets no new command. The history may have
    /// ended, or PINGs for replicas may have increased the offset to `end`.
    #[inline]
    pub fn is_due(&self, id: Option<&ReplicationId>, end: u64, now_s: u64) -> bool {
        match (id, &self.place) {
            (Some(id), Some(place)) => {
                now_s > self.noted_s && (place.offset != end || place.id != *id)
            }
            (Some(_), None) | (None, Some(_)) => true,
            (None, None) => false,
        }
    }

    /// Returns the next contents of the file: the log from `offset` on, and the changes that only
    /// the file gets. `id` is the replication ID, if the data has a history.
    pub fn collect(
        &mut self,
        propagation: &mut Propagation,
        offset: u64,
        id: Option<&ReplicationId>,
        now_s: u64,
    ) -> Vec<Bytes> {
        let mut own: VecDeque<OwnChange> = propagation.log.take_own().into();
        // A backlog keeps its blocks for a long time, so these blocks must be full.
        if !propagation.has_backlog() {
            propagation.log.seal_early(offset);
        }
        propagation.log.share(offset, |mut at, mut bytes| {
            while own.front().is_some_and(|own| own.at < at + bytes.len() as u64)
                && let Some(change) = own.pop_front()
            {
                let before = bytes.split_to(change.at.saturating_sub(at) as usize);
                at += before.len() as u64;
                self.push_log(at - before.len() as u64, before, id);
                self.push_own(change);
            }
            self.push_log(at, bytes, id);
        });
        own.into_iter().for_each(|change| self.push_own(change));
        let end = propagation.log.end();
        match id {
            Some(id) if self.is_due(Some(id), end, now_s) => {
                self.note(id, end);
                self.noted_s = now_s;
            }
            Some(_) => {}
            None => self.leave_history(),
        }
        std::mem::take(&mut self.pieces)
    }

    fn push_log(&mut self, at: u64, bytes: Bytes, id: Option<&ReplicationId>) {
        if bytes.is_empty() {
            return;
        }
        match id {
            Some(id) => {
                let place = self.place.as_ref();
                if place.is_none_or(|place| place.offset != at || place.id != *id) {
                    self.note(id, at);
                }
                if let Some(place) = &mut self.place {
                    place.offset = at + bytes.len() as u64;
                }
            }
            None => self.leave_history(),
        }
        self.write_select();
        self.pieces.push(bytes);
    }

    fn push_own(&mut self, change: OwnChange) {
        self.leave_history();
        self.select = Some(change.stream_db);
        self.pieces.push(change.bytes.into());
    }

    /// Notes in the file that the next commands belong to no history.
    fn leave_history(&mut self) {
        if self.place.take().is_some() {
            self.pieces.push(format!("{PREFIX}\r\n").into());
        }
    }

    /// Writes an annotation with the place of the next command.
    fn note(&mut self, id: &ReplicationId, offset: u64) {
        self.write_select();
        let place = Place { id: id.clone(), offset };
        self.pieces.push(place.annotation());
        self.place = Some(place);
    }

    fn write_select(&mut self) {
        if let Some(db) = self.select.take() {
            // This SELECT is not in the log, so it must not count toward the offset.
            self.leave_history();
            let mut select = Vec::new();
            write_select(&mut select, db);
            self.pieces.push(select.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Follower;

    const ID: &str = "0123456789012345678901234567890123456789";

    fn text(pieces: &[Bytes]) -> String {
        let text = String::from_utf8(pieces.concat()).expect("text");
        let words = text.split("\r\n").filter(|word| !word.starts_with(['$', '*']));
        words.collect::<Vec<_>>().join(" ").replace(ID, "id")
    }

    #[test]
    fn the_file_names_its_place() {
        let id = ReplicationId::parse(ID.as_bytes()).expect("an id");
        let mut propagation = Propagation::default();
        propagation.set_follower(Follower::File, true);
        propagation.set_follower(Follower::Replicas, true);
        let mut filing = Filing::default();
        propagation.push(2, [&b"INCR"[..], b"a"].into_iter());
        propagation.commit(true);
        let begin = text(&filing.collect(&mut propagation, 0, Some(&id), 1));
        assert_eq!(begin, "#REPL:id:0 SELECT 2 INCR a ");
        let offset = propagation.log.end();
        propagation.push(2, [&b"INCR"[..], b"b"].into_iter());
        propagation.commit(true);
        assert_eq!(text(&filing.collect(&mut propagation, offset, Some(&id), 1)), "INCR b ");
        // Only replicas get a PING. The next annotation in the file counts its bytes.
        let offset = propagation.log.end();
        propagation.tell_replicas(&[b"PING"]);
        let end = propagation.log.end();
        assert!(filing.is_due(Some(&id), end, 2));
        let noted = text(&filing.collect(&mut propagation, offset, Some(&id), 2));
        assert_eq!(noted, format!("#REPL:id:{end} "));
        assert!(!filing.is_due(Some(&id), end, 9));
        // The history ends.
        propagation.push(2, [&b"INCR"[..], b"c"].into_iter());
        propagation.commit(true);
        assert_eq!(text(&filing.collect(&mut propagation, end, None, 2)), "#REPL: INCR c ");
    }

    #[test]
    fn the_blocks_of_a_backlog_are_full() {
        let (mut propagation, mut filing) = (Propagation::default(), Filing::default());
        propagation.set_follower(Follower::File, true);
        propagation.set_follower(Follower::Replicas, true);
        for _ in 0..100 {
            // The changes of each turn fill a little more than half a block.
            let offset = propagation.log.end();
            (0..33).for_each(|_| propagation.log.append(&mut vec![b'x'; 1000]));
            filing.collect(&mut propagation, offset, None, 1);
        }
        assert!(propagation.log.memory() < propagation.log.end() * 11 / 10);
    }

    #[test]
    fn own_changes_of_a_replica_stand_at_their_place() {
        let id = ReplicationId::parse(ID.as_bytes()).expect("an id");
        let mut propagation = Propagation::default();
        propagation.set_follower(Follower::File, true);
        propagation.copy_primary(true);
        let mut filing = Filing::default();
        filing.begin_part(Some(7));
        propagation.log.append(&mut b"one ".to_vec());
        propagation.push(2, [&b"INCR"[..], b"own"].into_iter());
        propagation.commit_own(7);
        propagation.log.append(&mut b"two ".to_vec());
        let pieces = text(&filing.collect(&mut propagation, 0, Some(&id), 1));
        let own = "#REPL: SELECT 2 INCR own";
        assert_eq!(pieces, format!("SELECT 7 #REPL:id:0 one {own} SELECT 7 #REPL:id:4 two "));
        assert_eq!(propagation.log.end(), 8);
    }

    #[test]
    fn annotations_are_parsed() {
        let id = ReplicationId::parse(ID.as_bytes()).expect("an id");
        let place = Place { id, offset: 12 };
        assert_eq!(Place::parse(&place.annotation()), Some(Some(place)));
        assert_eq!(Place::parse(b"#REPL:"), Some(None));
        assert_eq!(Place::parse(b"#REPL:x:1"), Some(None));
        assert_eq!(Place::parse(b"#TS:12"), None);
    }
}
