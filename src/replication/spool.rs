//! Temporary files that keep bytes for replicas, so that these bytes need no memory.
//!
//! A replica needs the log from the beginning of its snapshot, but reads the log only after it has
//! loaded the snapshot. A replica behind a slow link falls behind, too. The log for these replicas
//! goes to such a file.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::io::disk::{Advice, File, disk};
use crate::io::net::Waker;
use bytes::Bytes;

use crate::base::alloc;
use crate::base::limits::{SPOOL_BYTES_MIN, SYNC_CHUNK_BYTES};
use crate::config::strerror;
use crate::io::disk::space::Space;
use crate::io::worker::Thread;
use crate::io::yielding::{Stretch, Yielding};
use crate::server::Node;

/// After a failure of a file, no new file is created for this time.
const RETRY_SECONDS: u64 = 600;

/// A file without a name. A thread appends to it, and the loop reads from it. The file is gone when
/// it is closed, even if the process is killed.
pub struct Spool {
    shared: Arc<Shared>,
    /// The offset of the first byte.
    start: u64,
    /// The offset up to which the thread has got the bytes.
    end: u64,
    /// The thread ends when this is dropped.
    pieces: Sender<Bytes>,
}

/// The state that the loop and the thread share.
struct Shared {
    file: File,
    /// The offset up to which the file has the bytes.
    written: AtomicU64,
    /// The number of bytes at the start of the file that nobody reads any more.
    released_bytes: AtomicU64,
    has_failed: AtomicBool,
}

impl Spool {
    /// Creates a file in the directory of the node. Its first byte has the offset `start`.
    fn create(node: &Node, start: u64) -> io::Result<Spool> {
        let file = disk().create_unnamed(&node.core.config.path(b"."))?;
        let (written, released_bytes, has_failed) = (start.into(), 0.into(), false.into());
        let shared = Arc::new(Shared { file, written, released_bytes, has_failed });
        let (pieces, inbox) = channel();
        let (target, waker) = (Arc::clone(&shared), node.waker.clone());
        Thread::named("spool").low_priority().spawn(move || {
            if let Err(error) = target.write(&inbox, &waker) {
                log::warn!("Can't write a temporary file for replicas: {}", strerror(&error));
                target.has_failed.store(true, Ordering::Release);
            }
            // Closing a large file is slow. So this thread waits, and closes the file last.
            inbox.into_iter().for_each(drop);
        })?;
        Ok(Spool { shared, start, end: start, pieces })
    }

    /// Appends bytes. They can be read as soon as [`Spool::written`] includes them.
    pub(crate) fn push(&mut self, piece: Bytes) {
        self.end += piece.len() as u64;
        // The thread runs as long as the sender exists.
        let _ = self.pieces.send(piece);
    }

    /// Gives up the bytes before `offset`. Otherwise the file would grow for ever while a replica
    /// stays behind. Returns the offset of the first byte that can still be read.
    fn release(&self, offset: u64) -> u64 {
        let bytes = offset.min(self.written()).saturating_sub(self.start);
        self.start + self.shared.released_bytes.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// The offset after the last appended byte.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// The offset up to which the file has the bytes.
    pub(crate) fn written(&self) -> u64 {
        self.shared.written.load(Ordering::Acquire)
    }

    /// The number of appended bytes that are still in memory.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.end - self.written()
    }

    /// Whether a write has failed. Then the bytes after [`Spool::written`] are lost.
    pub(crate) fn has_failed(&self) -> bool {
        self.shared.has_failed.load(Ordering::Acquire)
    }

    /// Reads the next bytes from `offset` on.
    pub(crate) fn read(&self, offset: u64) -> io::Result<Bytes> {
        let length = self.written().saturating_sub(offset).min(SYNC_CHUNK_BYTES as u64);
        let mut piece = vec![0; length as usize];
        let place = offset.checked_sub(self.start).filter(|_| length > 0);
        let place = place.ok_or(io::ErrorKind::UnexpectedEof)?;
        self.shared.file.read_exact_at(&mut piece, place)?;
        Ok(piece.into())
    }
}

impl Shared {
    /// Writes all pieces that arrive, and wakes the loop after each.
    fn write(&self, inbox: &Receiver<Bytes>, waker: &Waker) -> io::Result<()> {
        let (mut space, stretch) = (Space::default(), Stretch::begin());
        let mut file = Yielding::new(&stretch, &self.file);
        let mut hole_bytes = 0;
        for piece in inbox {
            let released_bytes = self.released_bytes.load(Ordering::Relaxed);
            if released_bytes - hole_bytes >= SPOOL_BYTES_MIN {
                // On a file system without holes, the file grows until `space` stops it.
                let _ = self.file.advise(Advice::PunchHole, 0..released_bytes);
                hole_bytes = released_bytes;
            }
            space.claim(&self.file, piece.len())?;
            file.write_all(&piece)?;
            self.written.fetch_add(piece.len() as u64, Ordering::Release);
            drop(piece);
            alloc::publish_thread();
            // The loop may have ended.
            waker.wake();
        }
        Ok(())
    }
}

impl Node {
    /// Creates a file whose first byte has the offset `start`. Returns `None` if that fails, or if
    /// another file has failed recently.
    pub(crate) fn create_spool(&mut self, start: u64) -> Option<Spool> {
        if self.core.now.seconds() < self.core.replication.replicas.spool_after_s {
            return None;
        }
        let created = Spool::create(self, start).inspect_err(|error| {
            log::warn!("Can't create a temporary file for replicas: {}", strerror(error));
            self.note_spool_failure();
        });
        created.ok()
    }

    /// Prevents new files for some minutes. So the next synchronization works without the disk.
    pub(crate) fn note_spool_failure(&mut self) {
        self.core.replication.replicas.spool_after_s = self.core.now.seconds() + RETRY_SECONDS;
    }

    /// Once per turn: gives new blocks of the log to the file. Creates the file when a replica
    /// falls far behind the log. Closes the file when no replica needs it any more.
    pub(crate) fn spool_log(&mut self) {
        let log = &self.core.log;
        let oldest = self.core.replication.replicas.oldest_unsent().unwrap_or(log.end());
        match &mut self.feeds.spool {
            Some(spool) if spool.has_failed() => {
                self.note_spool_failure();
                self.close_log_spool();
            }
            Some(spool) if oldest < log.start() || log.end() - oldest > SPOOL_BYTES_MIN => {
                log.share_blocks(spool.end, |piece| spool.push(piece));
                self.core.replication.replicas.spooled = spool.release(oldest)..spool.written();
            }
            Some(_) => self.close_log_spool(),
            None if self.core.needs_spool() => {
                self.feeds.spool = self.create_spool(oldest);
            }
            None => {}
        }
    }

    /// Closes the file of the log, and the replicas that still need it. They synchronize again.
    fn close_log_spool(&mut self) {
        self.feeds.spool = None;
        self.core.replication.replicas.spooled = 0..0;
        let start = self.core.log.start();
        let replicas = self.core.replication.replicas.iter();
        let behind = replicas.filter(|replica| replica.next.is_some_and(|next| next < start));
        let behind: Vec<_> = behind.map(|replica| replica.client).collect();
        behind.into_iter().for_each(|id| self.close_by_id(id));
    }
}
