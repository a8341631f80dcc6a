//! A snapshot that arrives from the primary. A thread writes it to a file, so that the loop never
//! waits for the disk. Or the loader reads it directly from memory ([`Feed`]). The file
//! keeps its temporary name until the replica has loaded it ([`Received`]).

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use crate::io::net::Waker;
use bytes::{Buf, Bytes};

use crate::base::limits::SYNC_FILE_BYTES_MAX;
use crate::io::disk::writeback::Writeback;
use crate::io::disk::{File, Mode, disk};
use crate::io::worker::Thread;
use crate::snapshot::Paths;

/// The source of a loader.
pub enum Incoming {
    /// A complete file.
    File(Received),
    /// Bytes that arrive from the socket.
    Feed(Feed),
}

impl Read for Incoming {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Incoming::File(received) => received.file.read(buffer),
            Incoming::Feed(feed) => feed.read(buffer),
        }
    }
}

/// A complete file with a temporary name. Dropping this value removes the file.
pub struct Received {
    /// The file, opened for reading.
    pub file: File,
    /// The paths, and the handle whose lock protects the temporary name. `None` if the file has no
    /// name.
    named: Option<(Paths, File)>,
}

impl Received {
    /// Makes the file the node's RDB file, unless the file has no name. Returns the replaced file,
    /// which is still open. Closing it may take long, because that frees its space.
    pub fn install(&mut self) -> io::Result<Option<File>> {
        let Some((places, _)) = &self.named else { return Ok(None) };
        let replaced = File::open(&places.target).ok();
        disk().rename(&places.temporary, &places.target)?;
        let synced = disk().sync_directory(places.target.parent().unwrap_or(Path::new("/")));
        self.named = None;
        synced.map(|()| replaced)
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Some((places, _)) = &self.named {
            // After an error, the next start removes the file.
            let _ = disk().remove(&places.temporary);
        }
    }
}

/// The received bytes, in order. If a reader needs more, it gets the error `WouldBlock`, unless the
/// snapshot is complete.
#[derive(Clone, Default)]
pub struct Feed {
    pieces: VecDeque<Bytes>,
    /// Number of bytes in the pieces.
    pub bytes: usize,
    /// Whether everything has arrived.
    pub is_complete: bool,
}

impl Feed {
    /// Adds bytes.
    pub fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        self.pieces.push_back(piece);
    }
}

impl Read for Feed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(piece) = self.pieces.front_mut() else {
            return if self.is_complete { Ok(0) } else { Err(ErrorKind::WouldBlock.into()) };
        };
        let count = piece.len().min(buffer.len());
        piece.copy_to_slice(&mut buffer[..count]);
        if piece.is_empty() {
            self.pieces.pop_front();
        }
        self.bytes -= count;
        Ok(count)
    }
}

/// A file that a thread writes.
pub struct FileWriter {
    pieces: Sender<Bytes>,
    ended: Receiver<io::Result<Received>>,
    result: Option<io::Result<Received>>,
    /// Bytes that wait to be written.
    waiting: Arc<AtomicU64>,
}

impl FileWriter {
    /// Starts the thread. It wakes the loop when few bytes are left to write, and at its end. If
    /// `keeps` is false, the complete file is removed from its directory and stays open.
    pub fn start(places: Paths, keeps: bool, waker: Waker) -> io::Result<FileWriter> {
        let (pieces, received) = channel();
        let (sender, ended) = channel();
        let waiting = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&waiting);
        Thread::named("sync-file").spawn(move || {
            let outcome = write(&places, keeps, &received, (&counted, &waker));
            if !matches!(outcome, Ok(Some(_))) {
                let _ = disk().remove(&places.temporary);
            }
            // The loop may have given up the transfer.
            let _ = sender.send(outcome.and_then(|file| file.ok_or(ErrorKind::Interrupted.into())));
            waker.wake();
        })?;
        Ok(FileWriter { pieces, ended, result: None, waiting })
    }

    /// Adds bytes to write. An empty piece completes the file.
    pub fn push(&mut self, piece: Bytes) {
        self.waiting.fetch_add(piece.len() as u64, Ordering::Relaxed);
        // If the thread has failed, the result has the error.
        let _ = self.pieces.send(piece);
    }

    /// Number of bytes that are not written yet.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Whether the thread has ended, so that there is a result.
    pub fn has_ended(&mut self) -> bool {
        if self.result.is_none() {
            self.result = match self.ended.try_recv() {
                Ok(result) => Some(result),
                Err(TryRecvError::Empty) => None,
                Err(TryRecvError::Disconnected) => Some(Err(ErrorKind::BrokenPipe.into())),
            };
        }
        self.result.is_some()
    }

    /// Returns the complete file or an error. Returns `None` while the file is being written.
    pub fn take_result(&mut self) -> Option<io::Result<Received>> {
        self.has_ended();
        self.result.take()
    }
}

/// Writes all pieces. Returns `None` if they end before the file is complete.
fn write(
    places: &Paths,
    keeps: bool,
    pieces: &Receiver<Bytes>,
    (waiting, waker): (&AtomicU64, &Waker),
) -> io::Result<Option<Received>> {
    let file = disk().open(&places.temporary, Mode::Truncate)?;
    // The lock protects the name from `remove_leftovers`. Some file systems have no locks.
    let _ = file.try_lock();
    let mut writeback = Writeback::default();
    while let Ok(piece) = pieces.recv() {
        if piece.is_empty() {
            return complete(file, places, keeps).map(Some);
        }
        (&file).write_all(&piece)?;
        let written = piece.len() as u64;
        let before = waiting.fetch_sub(written, Ordering::Relaxed);
        if before >= SYNC_FILE_BYTES_MAX / 2 && before - written < SYNC_FILE_BYTES_MAX / 2 {
            waker.wake();
        }
        if keeps {
            writeback.advance(&file, piece.len())?;
        }
    }
    Ok(None)
}

/// Syncs the complete file, or removes it from its directory.
fn complete(written: File, places: &Paths, keeps: bool) -> io::Result<Received> {
    let file = File::open(&places.temporary)?;
    if keeps { written.sync_all() } else { disk().remove(&places.temporary) }?;
    Ok(Received { file, named: keeps.then(|| (places.clone(), written)) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Config;
    use crate::io::clock;
    use crate::snapshot::remove_leftovers;

    #[test]
    fn a_starting_node_keeps_a_file_that_arrives() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::default().dir(dir.path()).unwrap();
        let (_poll, _, waker) = crate::io::net::Poll::open(crate::io::net::Token(0)).unwrap();
        let places = Paths::of_rdb_file(&config, 1);
        let mut writer = FileWriter::start(places.clone(), true, waker).unwrap();
        let wait = || clock::sleep(Duration::from_millis(1));
        writer.push(Bytes::from_static(b"content"));
        while writer.waiting_bytes() > 0 {
            wait();
        }
        remove_leftovers(&config);
        writer.push(Bytes::new());
        while !writer.has_ended() {
            wait();
        }
        remove_leftovers(&config);
        writer.take_result().unwrap().unwrap().install().unwrap();
        assert_eq!(disk().read(&places.target).unwrap(), b"content");
    }

    #[test]
    fn a_feed_blocks_until_it_is_complete() {
        let mut feed = Feed::default();
        let mut read = Vec::new();
        feed.push(Bytes::from_static(b"abc"));
        feed.push(Bytes::from_static(b"de"));
        assert_eq!(feed.read_to_end(&mut read).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert_eq!((&read[..], feed.bytes), (&b"abcde"[..], 0));
        feed.is_complete = true;
        assert_eq!(feed.read_to_end(&mut read).unwrap(), 0);
    }
}
