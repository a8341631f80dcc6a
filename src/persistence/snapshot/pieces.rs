//! Buffers the part of a snapshot of slots that has been produced but not sent yet, for a slot
//! migration or for a reader of the change feed.
//!
//! Normally, the snapshot advances only as fast as its owner sends it. A node writes only one
//! snapshot at a time, however, so when another one has to start, such as for a replica, the rest
//! is spooled to a temporary file.

use std::collections::VecDeque;
use std::io;

use base::limits::SYNC_STREAM_BYTES_MAX;
use bytes::Bytes;
use config::Config;

use super::Snapshots;
use crate::spool::Spool;

/// Bytes are sent from memory first, then from the file, and then from the running snapshot.
#[derive(Default)]
pub struct SnapshotPieces {
    memory: VecDeque<Bytes>,
    /// Once created, receives all further pieces of the snapshot.
    file: Option<Spool>,
    /// The number of bytes that were read from the file.
    read_bytes: u64,
    /// Whether the snapshot has ended, in which case any running snapshot belongs to someone else.
    pub is_complete: bool,
}

impl SnapshotPieces {
    pub fn memory_bytes(&self) -> usize {
        self.memory.iter().map(Bytes::len).sum()
    }

    pub fn is_spooled(&self) -> bool {
        self.file.is_some()
    }

    pub fn are_all_sent(&self) -> bool {
        let is_read = self.file.as_ref().is_none_or(|file| file.end() == self.read_bytes);
        self.is_complete && self.memory.is_empty() && is_read
    }

    /// Whether [`SnapshotPieces::pop`] has bytes.
    pub(crate) fn can_pop(&self, snapshots: &Snapshots) -> bool {
        let has_more = match &self.file {
            Some(file) => self.read_bytes < file.written(),
            None => !self.is_complete && snapshots.has_pieces(),
        };
        has_more || !self.memory.is_empty()
    }

    /// Whether [`SnapshotPieces::take_early`] has work.
    pub(crate) fn can_take_early(&self, snapshots: &Snapshots) -> bool {
        let is_wanted = match &self.file {
            Some(file) => file.unwritten_bytes() < SYNC_STREAM_BYTES_MAX,
            None => snapshots.delays_clients(),
        };
        is_wanted && !self.is_complete && snapshots.has_pieces()
    }

    /// Takes pieces before they can be sent, so that neither clients nor other snapshots wait for
    /// the receiver. Once `should_spool` has been set, they go to a file.
    pub fn take_early(
        &mut self,
        should_spool: bool,
        snapshots: &mut Snapshots,
        config: &Config,
    ) -> io::Result<()> {
        if self.file.is_none() && !self.is_complete && should_spool {
            log::info!("Another snapshot must begin. A temporary file keeps the unsent keys.");
            self.file = Some(Spool::create(0, config, snapshots.waker())?);
        }
        if self.file.as_ref().is_some_and(Spool::has_failed) {
            return Err(io::Error::other("a write has failed"));
        }

        while self.can_take_early(snapshots)
            && let Some(piece) = snapshots.next_piece()
        {
            match &mut self.file {
                Some(file) => file.push(piece),
                None => self.memory.push_back(piece),
            }
        }
        Ok(())
    }

    /// Returns the next bytes, but at most `bytes_max`.
    pub fn pop(
        &mut self,
        bytes_max: usize,
        snapshots: &mut Snapshots,
    ) -> io::Result<Option<Bytes>> {
        if self.memory.is_empty() && self.can_pop(snapshots) {
            match &self.file {
                Some(file) => {
                    let piece = file.read(self.read_bytes)?;
                    self.read_bytes += piece.len() as u64;
                    self.memory.push_back(piece);
                }
                None => self.memory.extend(snapshots.next_piece()),
            }
        }

        Ok(match self.memory.front_mut() {
            Some(piece) if piece.len() > bytes_max => Some(piece.split_to(bytes_max)),
            _ => self.memory.pop_front(),
        })
    }
}
