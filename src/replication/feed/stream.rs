//! Streams one snapshot to several replicas (repl-diskless-sync). Each replica has a buffer in
//! memory. The snapshot pauses while a buffer is full. If this pause delays other replicas or
//! clients, the next pieces for the slow replica go to a temporary file. Then each replica reads at
//! its own speed.

use std::io;
use std::sync::mpsc::TryRecvError;

use bytes::Bytes;

use super::{Feed, Feeds, Node, Source};
use crate::base::limits::SYNC_STREAM_BYTES_MAX;
use crate::replication::sessions::Stage;
use crate::replication::spool::Spool;

/// How long other replicas wait for a slow replica before the node uses a temporary file. The time
/// starts with the first delay.
const PATIENCE_MS: u64 = 1000;

/// Whether a replica reads a streamed snapshot fast enough.
pub(super) enum Pace {
    /// The replica has caused no delay so far, or has read its whole temporary file.
    KeepsUp,
    /// The replica's full buffer has delayed other replicas or clients. `since_ms` is the time of
    /// the first delay, in ms since the epoch.
    Delays { since_ms: u64 },
    /// New pieces go to a temporary file. `next` is the offset of the first unread byte.
    Behind { spool: Spool, next: u64 },
}

impl Feed {
    fn is_streamed(&self) -> bool {
        matches!(self.source, Source::Stream)
    }

    /// Whether the next bytes for the replica come from a file.
    pub(super) fn is_behind(&self) -> bool {
        matches!(self.pace, Pace::Behind { .. })
    }

    /// Whether bytes for the replica are lost, because its file could not be written.
    pub(super) fn has_lost_bytes(&self) -> bool {
        matches!(&self.pace, Pace::Behind { spool, .. } if spool.has_failed())
    }

    fn has_room(&self) -> bool {
        match &self.pace {
            Pace::Behind { spool, .. } => spool.unwritten_bytes() < SYNC_STREAM_BYTES_MAX as u64,
            Pace::KeepsUp | Pace::Delays { .. } => self.output.pending() < SYNC_STREAM_BYTES_MAX,
        }
    }

    fn push_piece(&mut self, piece: Bytes) {
        match &mut self.pace {
            Pace::Behind { spool, .. } => spool.push(piece),
            Pace::KeepsUp | Pace::Delays { .. } => self.output.push_shared(piece),
        }
    }

    /// Moves the next piece from the file to the output, if the piece is written. Closes the file
    /// after its last piece.
    pub(super) fn catch_up(&mut self) -> io::Result<()> {
        let Pace::Behind { spool, next } = &mut self.pace else { return Ok(()) };
        if *next < spool.written() {
            let piece = spool.read(*next)?;
            *next += piece.len() as u64;
            self.output.push_shared(piece);
        }
        if *next == spool.end() {
            self.pace = Pace::KeepsUp;
        }
        Ok(())
    }
}

impl Feeds {
    fn streamed(&self) -> impl Iterator<Item = &Feed> {
        self.list.iter().filter(|feed| feed.is_streamed())
    }
}

impl Node {
    /// Passes pieces of the streamed snapshot to its replicas, while all of them have room.
    pub(super) fn pump_stream(&mut self) {
        if self.saver.stream.is_none() {
            return;
        }
        if self.feeds.streamed().next().is_none() {
            return self.give_up_stream();
        }
        if self.stream_is_awaited() {
            self.spool_slow_replicas();
        }
        while let Some(stream) = &self.saver.stream
            && self.feeds.streamed().all(Feed::has_room)
        {
            match stream.take() {
                Ok(piece) => {
                    let members = self.feeds.list.iter_mut().filter(|feed| feed.is_streamed());
                    members.for_each(|feed| feed.push_piece(piece.clone()));
                }
                Err(TryRecvError::Disconnected) if self.saver.stream_is_complete => {
                    return self.end_stream(true);
                }
                Err(TryRecvError::Disconnected | TryRecvError::Empty) => return,
            }
        }
    }

    /// Whether [`Node::pump_stream`] has work now. The loop must check this before it sleeps. The
    /// snapshot's thread does not wake the loop for pieces that are already queued.
    pub(super) fn can_pump_stream(&self) -> bool {
        let Some(stream) = &self.saver.stream else { return false };
        (stream.has_pieces() || self.saver.stream_is_complete)
            && self.feeds.streamed().all(Feed::has_room)
    }

    /// Whether a pause of the snapshot delays a faster replica, a replica that needs the next
    /// snapshot, or a client that wants to write.
    fn stream_is_awaited(&self) -> bool {
        self.feeds.streamed().any(|feed| feed.output.pending() == 0)
            || self.core.replication.replicas.iter().any(|replica| replica.stage == Stage::Waits)
            || self.core.snapshots.holds_clients
    }

    /// Gives each replica with a full buffer a temporary file: at once if clients wait, otherwise
    /// [`PATIENCE_MS`] after the replica's first delay. If creating the file fails, the snapshot
    /// stays as slow as this replica. But clients do not wait for a replica that reads nothing.
    fn spool_slow_replicas(&mut self) {
        let (now_ms, clients_wait) = (self.core.now.ms(), self.core.snapshots.holds_clients);
        let mut feeds = std::mem::take(&mut self.feeds.list);
        for feed in feeds.iter_mut().filter(|feed| feed.is_streamed() && !feed.has_room()) {
            let is_due = match feed.pace {
                Pace::KeepsUp => {
                    feed.pace = Pace::Delays { since_ms: now_ms };
                    clients_wait
                }
                Pace::Delays { since_ms } => {
                    clients_wait || now_ms.abs_diff(since_ms) >= PATIENCE_MS
                }
                Pace::Behind { .. } => false,
            };
            if is_due && let Some(spool) = self.create_spool(0) {
                log::info!("A replica reads slowly. A temporary file keeps its snapshot.");
                feed.pace = Pace::Behind { spool, next: 0 };
            } else if is_due
                && clients_wait
                && let Some(replica) = self.core.replication.replicas.get(feed.client)
                && now_ms.abs_diff(replica.fed_ms) >= PATIENCE_MS
            {
                log::warn!("Disconnecting replica {}: clients wait for it.", replica.name());
                self.close_by_id(feed.client);
            }
        }
        self.feeds.list = feeds;
    }

    /// Ends a streamed snapshot. If it is not complete, its replicas are closed.
    pub(crate) fn end_stream(&mut self, is_complete: bool) {
        (self.saver.stream, self.saver.stream_is_complete) = (None, false);
        self.core.note_saving_ended(None, self.core.now.seconds());
        let (mut members, mut waiting) = (Vec::new(), 0);
        for feed in &mut self.feeds.list {
            if matches!(feed.source, Source::Stream) {
                members.push(feed.client);
                waiting += feed.output.pending();
                feed.push_piece(self.feeds.mark.clone().into());
                feed.source = Source::StreamEnd;
                // The replica may still be reading this snapshot when the next snapshot ends.
                // The replica moves to the next stage now, so that the end of that later snapshot
                // does not affect it.
                if let Some(replica) = self.core.replication.replicas.get_mut(feed.client) {
                    replica.stage = Stage::Receives;
                }
            }
        }
        if is_complete {
            log::info!(
                "Diskless rdb transfer, done reading from pipe, {} replicas still up, {waiting} \
                 bytes waiting.",
                members.len()
            );
        } else {
            for id in members {
                log::warn!("SYNC failed. BGSAVE child returned an error");
                self.close_by_id(id);
            }
        }
        self.start_wanted_save();
    }

    /// Ends the streamed snapshot, because no replica needs it any more.
    fn give_up_stream(&mut self) {
        log::info!("Diskless rdb transfer, last replica dropped, killing fork child.");
        if self.saver.is_saving() {
            self.give_up_save();
        } else {
            self.end_stream(false);
        }
    }
}
