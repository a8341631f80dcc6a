//! Builds the contents of the AOF from the log.
//!
//! Annotations (`#REPL:id:offset`) record the replication ID and offset, so that a node can
//! continue with a partial sync after a restart. Redis ignores them. The loader trusts them only if
//! the AOF's checksum is correct (`checksum.rs`).
//!
//! The *log* is the node's replication stream, and a *history* is the stream under one replication
//! ID. A loader computes the offset by adding the size of each command to the last annotation.
//! Bytes that are only in the file, or only in the log, therefore need a new annotation. An empty
//! `#REPL:` says that the following commands belong to no history.

use base::bounds::Bounds;
use bytes::Bytes;
use storage::keyspace::Sharding;
use storage::log::{AofOnlyChange, AofPiece, Log, LogPosition, ReplicationId, write_select};

const PREFIX: &str = "#REPL:";

/// Parses an annotation. Returns `None` if the annotation has another meaning, and `Some(None)` if
/// the commands after it belong to no history.
pub fn parse(annotation: &[u8]) -> Option<Option<LogPosition>> {
    let text = str::from_utf8(annotation.strip_prefix(PREFIX.as_bytes())?).ok()?;
    Some(text.trim_end().split_once(':').and_then(|(id, offset)| {
        let offset = Bounds::OWN.counter(offset.parse().ok()?)?;
        Some(LogPosition { id: ReplicationId::parse(id.as_bytes())?, offset })
    }))
}

/// The annotation that says that the following commands belong to no history.
pub fn no_history() -> Bytes {
    format!("{PREFIX}\r\n").into()
}

fn encode(position: &LogPosition) -> Bytes {
    format!("{PREFIX}{}:{}\r\n", position.id, position.offset).into()
}

/// Tracks which annotations the AOF needs.
#[derive(Debug, Default)]
pub struct Annotator {
    /// The replication ID and the offset at the end of the file, as a loader computes them from the
    /// last annotation.
    position: Option<LogPosition>,
    /// The database for the next command of the log, if the file still needs a SELECT before this
    /// command.
    select: Option<usize>,
    sharding: Sharding,
    /// The time of the last annotation without a command.
    noted_s: u64,
    /// The output of the running [`Annotator::collect`].
    pieces: Vec<Bytes>,
}

impl Annotator {
    /// Begins a new part of the file. On a replica, `stream_db` is the database that the stream of
    /// the primary has selected.
    pub fn new(stream_db: Option<usize>) -> Annotator {
        Annotator { select: stream_db, ..Annotator::default() }
    }

    /// Whether the annotations name the position of the file's end.
    pub fn has_position(&self) -> bool {
        self.position.is_some()
    }

    /// Makes the next contents end with the exact offset, even if the last annotation is recent.
    pub fn end_delay(&mut self) {
        self.noted_s = 0;
    }

    /// Whether the file needs an annotation even though there is no new command, because the
    /// history has ended or because PINGs to replicas have advanced the offset to `end`.
    #[inline]
    pub fn is_due(&self, id: Option<&ReplicationId>, end: u64, now_s: u64) -> bool {
        match (id, &self.position) {
            (Some(id), Some(position)) => {
                now_s > self.noted_s && (position.offset != end || position.id != *id)
            }
            (Some(_), None) | (None, Some(_)) => true,
            (None, None) => false,
        }
    }

    /// Returns the next contents of the file: the log from `offset` on, and the changes that only
    /// the file gets. `id` is the replication ID, if the data has a history.
    pub fn collect(
        &mut self,
        log: &mut Log,
        offset: u64,
        id: Option<&ReplicationId>,
        now_s: u64,
    ) -> Vec<Bytes> {
        self.sharding = log.sharding();
        log.drain_for_aof(offset, |piece| self.push(piece, id));

        let end = log.end();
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

    /// Like [`Annotator::collect`], for a backup. Restored data continues no history.
    pub fn collect_for_backup(&mut self, log: &mut Log) -> Vec<Bytes> {
        self.sharding = log.sharding();
        for piece in log.take_for_backup() {
            self.push(piece, None);
        }
        std::mem::take(&mut self.pieces)
    }

    fn push(&mut self, piece: AofPiece, id: Option<&ReplicationId>) {
        match piece {
            AofPiece::Logged { at, bytes } => self.push_log(at, bytes, id),
            AofPiece::AofOnly(change) => self.push_file_only(change),
        }
    }

    /// Adds log bytes that start at the offset `at`, preceded by an annotation if a loader would
    /// compute another position for them.
    fn push_log(&mut self, at: u64, bytes: Bytes, id: Option<&ReplicationId>) {
        if bytes.is_empty() {
            return;
        }

        match id {
            Some(id) => {
                let position = self.position.as_ref();
                if position.is_none_or(|position| position.offset != at || position.id != *id) {
                    self.note(id, at);
                }
                if let Some(position) = &mut self.position {
                    position.offset = at + bytes.len() as u64;
                }
            }
            None => self.leave_history(),
        }

        self.write_select();
        self.pieces.push(bytes);
    }

    /// Adds a change that is not in the log. It may select another database, so the log's next
    /// command needs a SELECT.
    fn push_file_only(&mut self, change: AofOnlyChange) {
        self.leave_history();
        self.select = Some(change.stream_db);
        self.pieces.push(change.bytes.into());
    }

    /// Notes in the file that the next commands belong to no history.
    fn leave_history(&mut self) {
        if self.position.take().is_some() {
            self.pieces.push(no_history());
        }
    }

    /// Writes an annotation with the position of the next command.
    fn note(&mut self, id: &ReplicationId, offset: u64) {
        self.write_select();
        let position = LogPosition { id: id.clone(), offset };
        self.pieces.push(encode(&position));
        self.position = Some(position);
    }

    fn write_select(&mut self) {
        if let Some(db) = self.select.take() {
            // This SELECT is not in the log, so it must not count toward the offset.
            self.leave_history();
            let mut select = Vec::new();
            write_select(&mut select, db, self.sharding);
            self.pieces.push(select.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use storage::log::LogConsumer;

    use super::*;

    const ID: &str = "0123456789012345678901234567890123456789";

    fn text(pieces: &[Bytes]) -> String {
        let text = String::from_utf8(pieces.concat()).expect("text");
        let words = text.split("\r\n").filter(|word| !word.starts_with(['$', '*']));
        words.collect::<Vec<_>>().join(" ").replace(ID, "id")
    }

    #[test]
    fn the_file_names_its_position() {
        let id = ReplicationId::parse(ID.as_bytes()).expect("an id");
        let mut log = Log::default();
        log.set_consumer(LogConsumer::Aof, true);
        log.set_consumer(LogConsumer::Replicas, true);
        let mut annotator = Annotator::default();
        log.push(2, [&b"INCR"[..], b"a"].into_iter());
        log.commit(true);
        let begin = text(&annotator.collect(&mut log, 0, Some(&id), 1));
        assert_eq!(begin, "#REPL:id:0 SELECT 2 INCR a ");
        let offset = log.end();
        log.push(2, [&b"INCR"[..], b"b"].into_iter());
        log.commit(true);
        assert_eq!(text(&annotator.collect(&mut log, offset, Some(&id), 1)), "INCR b ");
        // Only replicas get a PING. The next annotation in the file counts its bytes.
        let offset = log.end();
        log.send_to_replicas(&[b"PING"]);
        let end = log.end();
        assert!(annotator.is_due(Some(&id), end, 2));
        let noted = text(&annotator.collect(&mut log, offset, Some(&id), 2));
        assert_eq!(noted, format!("#REPL:id:{end} "));
        assert!(!annotator.is_due(Some(&id), end, 9));
        // The history ends.
        log.push(2, [&b"INCR"[..], b"c"].into_iter());
        log.commit(true);
        assert_eq!(text(&annotator.collect(&mut log, end, None, 2)), "#REPL: INCR c ");
    }

    #[test]
    fn the_blocks_of_a_backlog_are_full() {
        let (mut log, mut annotator) = (Log::default(), Annotator::default());
        log.set_consumer(LogConsumer::Aof, true);
        log.set_consumer(LogConsumer::Replicas, true);
        for _ in 0..100 {
            // The changes of each turn fill a little more than half a block.
            let offset = log.end();
            for _ in 0..33 {
                log.append(&mut vec![b'x'; 1000], 0);
            }
            annotator.collect(&mut log, offset, None, 1);
        }
        assert!(log.memory() < log.end() * 11 / 10);
    }

    #[test]
    fn own_changes_of_a_replica_stand_at_their_position() {
        let id = ReplicationId::parse(ID.as_bytes()).expect("an id");
        let mut log = Log::default();
        log.set_consumer(LogConsumer::Aof, true);
        log.set_mirroring(true);
        let mut annotator = Annotator::new(Some(7));
        log.append(&mut b"one ".to_vec(), 0);
        log.push(2, [&b"INCR"[..], b"own"].into_iter());
        log.commit_aof_only(7);
        log.append(&mut b"two ".to_vec(), 0);
        let pieces = text(&annotator.collect(&mut log, 0, Some(&id), 1));
        let own = "#REPL: SELECT 2 INCR own";
        assert_eq!(pieces, format!("SELECT 7 #REPL:id:0 one {own} SELECT 7 #REPL:id:4 two "));
        assert_eq!(log.end(), 8);
    }

    #[test]
    fn annotations_are_parsed() {
        let id = ReplicationId::parse(ID.as_bytes()).expect("an id");
        let position = LogPosition { id, offset: 12 };
        assert_eq!(parse(&encode(&position)), Some(Some(position)));
        assert_eq!(parse(b"#REPL:"), Some(None));
        assert_eq!(parse(b"#REPL:x:1"), Some(None));
        assert_eq!(parse(b"#TS:12"), None);
    }
}
