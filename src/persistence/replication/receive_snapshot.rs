//! Receives a snapshot from the primary: finds its start and end in the input, and stores its bytes
//! until the loader reads them.
//!
//! Normally, a worker writes the bytes to a file, so that the event loop never waits for the disk.
//! With `repl-diskless-load`, they stay in memory.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use base::io::disk::writeback::Writeback;
use base::io::disk::{File, Replacement, Synced, disk, parent};
use base::io::net::Waker;
use base::io::worker::{Handle, Step, Thread, Worker};
use base::limits::{REPLY_LINE_BYTES_MAX, SYNC_FILE_BYTES_MAX};
use base::numbers::parse_i64;
use bytes::{Buf, Bytes};
use memchr::{memchr, memmem};

use crate::snapshot::SnapshotPaths;
use crate::spool::PieceSender;

/// The length of the EOF mark that terminates a streamed snapshot.
const MARK_BYTES: usize = 40;

/// Finds the beginning and the end of the snapshot in the input.
pub enum SnapshotFraming {
    Header,
    /// The number of missing bytes of a snapshot with a known length.
    Counted(u64),
    /// The snapshot ends with this mark.
    Marked(Box<[u8]>),
    Complete,
}

#[derive(Debug, PartialEq, Eq)]
pub enum SnapshotFrame<'i> {
    /// The snapshot begins. It has this length in bytes, if the primary knows the length.
    Begin(Option<u64>),
    Data(&'i [u8]),
    End,
}

impl SnapshotFraming {
    /// Takes the next frame from the start of `input`. Returns `None` if more bytes are needed, and
    /// after the end of the snapshot. An error is a log message.
    pub fn next<'i>(&mut self, input: &mut &'i [u8]) -> Result<Option<SnapshotFrame<'i>>, String> {
        // How many bytes at the start of `input` belong to the snapshot, or `None` at its end.
        let data_bytes = match self {
            SnapshotFraming::Header => return self.take_header(input),
            SnapshotFraming::Complete => return Ok(None),
            SnapshotFraming::Counted(0) => None,
            SnapshotFraming::Counted(left) => {
                let bytes = input.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= bytes as u64;
                Some(bytes)
            }
            SnapshotFraming::Marked(mark) => match memmem::find(input, mark) {
                Some(0) => {
                    *input = &input[MARK_BYTES..];
                    None
                }
                Some(position) => Some(position),
                // The last bytes may be the start of the mark, so leave them for the next call.
                None => Some(input.len().saturating_sub(MARK_BYTES - 1)),
            },
        };

        let Some(bytes) = data_bytes else {
            *self = SnapshotFraming::Complete;
            return Ok(Some(SnapshotFrame::End));
        };
        Ok(input.split_off(..bytes).filter(|data| !data.is_empty()).map(SnapshotFrame::Data))
    }

    /// Parses the line before the snapshot, which is `$<length>` or `$EOF:<mark>`.
    fn take_header(&mut self, input: &mut &[u8]) -> Result<Option<SnapshotFrame<'static>>, String> {
        // Empty lines show that the primary is alive while it writes the snapshot.
        while let Some(rest) = input.strip_prefix(b"\n").or(input.strip_prefix(b"\r\n")) {
            *input = rest;
        }

        let Some(end) = memchr(b'\n', input) else {
            let is_long = input.len() > REPLY_LINE_BYTES_MAX;
            return if is_long { Err("A line from MASTER is too long".into()) } else { Ok(None) };
        };
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        *input = &input[end + 1..];

        if let Some(mark) = line.strip_prefix(b"$EOF:").filter(|mark| mark.len() == MARK_BYTES) {
            *self = SnapshotFraming::Marked(mark.into());
            return Ok(Some(SnapshotFrame::Begin(None)));
        }
        let length = line.strip_prefix(b"$").and_then(parse_i64);
        if let Some(bytes) = length.and_then(|bytes| u64::try_from(bytes).ok()) {
            *self = SnapshotFraming::Counted(bytes);
            return Ok(Some(SnapshotFrame::Begin(Some(bytes))));
        }

        let line = String::from_utf8_lossy(line);
        Err(match line.strip_prefix('-') {
            Some(reason) => format!("MASTER aborted replication with an error: {reason}"),
            None => format!(
                "Bad protocol from MASTER, the first byte is not '$' (we received '{line}'), are \
                 you sure the host and port are right?"
            ),
        })
    }
}

/// The bytes that the loader reads.
pub(super) enum ReceivedSnapshot {
    /// A complete file, which replaces the RDB file `target` after the load.
    File {
        synced: Synced,
        target: PathBuf,
    },
    /// A complete file that is not kept (`rdb-del-sync-files`).
    UnnamedFile(File),
    Memory(ReceiveBuffer),
}

impl ReceivedSnapshot {
    pub(super) fn file(&self) -> Option<&File> {
        match self {
            ReceivedSnapshot::File { synced, .. } => Some(synced.file()),
            ReceivedSnapshot::UnnamedFile(file) => Some(file),
            ReceivedSnapshot::Memory(_) => None,
        }
    }

    /// Takes the source out of its reader, and leaves an empty one.
    pub(super) fn detach(&mut self) -> ReceivedSnapshot {
        std::mem::replace(self, ReceivedSnapshot::Memory(ReceiveBuffer::default()))
    }

    /// Lets the next read begin at the start of a file.
    pub(super) fn rewind(&self) -> io::Result<()> {
        self.file().map_or(Ok(()), |file| file.set_position(SeekFrom::Start(0)).map(drop))
    }

    /// Renames a kept file to the node's RDB file. Returns the file that is left without a name,
    /// because closing it frees its space and can be slow.
    pub(super) fn install(self) -> io::Result<Option<File>> {
        match self {
            ReceivedSnapshot::File { synced, target } => {
                let replaced = File::open(&target).ok();
                synced.commit(&target)?;
                Ok(replaced)
            }
            ReceivedSnapshot::UnnamedFile(file) => Ok(Some(file)),
            ReceivedSnapshot::Memory(_) => Ok(None),
        }
    }
}

impl Read for ReceivedSnapshot {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            ReceivedSnapshot::File { synced, .. } => synced.file().read_once(into),
            ReceivedSnapshot::UnnamedFile(file) => file.read_once(into),
            ReceivedSnapshot::Memory(buffer) => buffer.read(into),
        }
    }
}

/// Received bytes. A reader that needs more gets `WouldBlock`, until the snapshot is complete.
#[derive(Clone, Default)]
pub(super) struct ReceiveBuffer {
    pieces: VecDeque<Bytes>,
    pub(super) bytes: usize,
    is_complete: bool,
}

impl ReceiveBuffer {
    /// An empty piece completes the snapshot.
    pub(super) fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        if piece.is_empty() {
            self.is_complete = true;
        } else {
            self.pieces.push_back(piece);
        }
    }

    /// Whether a reader of this number of bytes would have to wait.
    pub(super) fn lacks(&self, bytes: usize) -> bool {
        self.bytes < bytes && !self.is_complete
    }
}

impl Read for ReceiveBuffer {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(piece) = self.pieces.front_mut() else {
            return if self.is_complete { Ok(0) } else { Err(ErrorKind::WouldBlock.into()) };
        };

        let count = piece.len().min(into.len());
        piece.copy_to_slice(&mut into[..count]);
        if piece.is_empty() {
            self.pieces.pop_front();
        }
        self.bytes -= count;
        Ok(count)
    }
}

/// A file that a worker writes. Dropping this value removes the file.
pub(super) struct FileWriter {
    pieces: PieceSender,
    unwritten_bytes: Arc<AtomicU64>,
    pub(super) worker: Handle<io::Result<ReceivedSnapshot>>,
}

impl FileWriter {
    /// Starts the worker. It wakes the event loop when its queue runs low, and when it finishes.
    pub(super) fn start(
        paths: SnapshotPaths,
        is_kept: bool,
        waker: &Waker,
    ) -> io::Result<FileWriter> {
        let (sender, inbox) = channel();
        let unwritten_bytes = Arc::default();
        let worker = Thread::named("sync-file").waking(waker.clone()).start(FileWorker {
            paths,
            is_kept,
            file: None,
            inbox,
            unwritten_bytes: Arc::clone(&unwritten_bytes),
            waker: waker.clone(),
        })?;
        Ok(FileWriter {
            pieces: PieceSender::new(sender, worker.unparker()),
            unwritten_bytes,
            worker,
        })
    }

    /// An empty piece completes the file.
    pub(super) fn push(&mut self, piece: Bytes) {
        self.unwritten_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        self.pieces.send(piece);
    }

    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes.load(Ordering::Relaxed)
    }
}

/// The file that is being received: one that will replace the RDB file, or an unnamed one
/// (`rdb-del-sync-files`).
enum GrowingFile {
    Kept(Replacement, Writeback),
    Unnamed(File),
}

/// The worker behind a [`FileWriter`]. Each step writes one piece.
struct FileWorker {
    paths: SnapshotPaths,
    is_kept: bool,
    /// `None` before the first piece.
    file: Option<GrowingFile>,
    inbox: Receiver<Bytes>,
    unwritten_bytes: Arc<AtomicU64>,
    waker: Waker,
}

impl FileWorker {
    /// Returns the complete file after an empty piece.
    fn write(&mut self, piece: &[u8]) -> io::Result<Option<ReceivedSnapshot>> {
        let SnapshotPaths { temporary, target } = &self.paths;
        let mut file = match self.file.take() {
            Some(file) => file,
            None if self.is_kept => {
                GrowingFile::Kept(Replacement::create(temporary.clone())?, Writeback::default())
            }
            None => GrowingFile::Unnamed(disk().create_unnamed(parent(temporary))?),
        };

        if piece.is_empty() {
            return Ok(Some(match file {
                GrowingFile::Kept(new, _) => {
                    ReceivedSnapshot::File { synced: new.sync()?, target: target.clone() }
                }
                GrowingFile::Unnamed(file) => ReceivedSnapshot::UnnamedFile(file),
            }));
        }

        match &mut file {
            GrowingFile::Kept(new, writeback) => {
                new.file().write_all(piece)?;
                writeback.advance(new.file(), piece.len())?;
            }
            GrowingFile::Unnamed(file) => (&*file).write_all(piece)?,
        }
        self.file = Some(file);
        // Wake the event loop when the queue falls below the low-water mark, so that it reads more.
        let written = piece.len() as u64;
        let low_water = SYNC_FILE_BYTES_MAX / 2;
        let queued_before = self.unwritten_bytes.fetch_sub(written, Ordering::Relaxed);
        if (low_water..low_water + written).contains(&queued_before) {
            self.waker.wake();
        }
        Ok(None)
    }
}

impl Worker for FileWorker {
    type Output = io::Result<ReceivedSnapshot>;

    fn step(&mut self) -> Step<Self::Output> {
        match self.inbox.try_recv() {
            Ok(piece) => self.write(&piece).transpose().map_or(Step::Again, Step::Done),
            Err(TryRecvError::Empty) => Step::Park,
            Err(TryRecvError::Disconnected) => Step::Done(Err(ErrorKind::Interrupted.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use base::io::net::{Poll, Token};
    use base::io::worker::block_until;
    use config::Config;
    use proptest::prelude::*;

    use super::*;
    use crate::snapshot::remove_leftovers;

    /// Passes an input in pieces. Returns a text of the frames, and the bytes that are left.
    fn frames<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<(String, Vec<u8>), String> {
        let mut framing = SnapshotFraming::Header;
        let mut text = String::new();
        let mut buffer = Vec::new();
        for piece in pieces {
            buffer.extend_from_slice(piece);
            let mut input = &buffer[..];
            while let Some(frame) = framing.next(&mut input)? {
                text += &match frame {
                    SnapshotFrame::Data(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                    other => format!("<{other:?}>"),
                };
            }
            buffer = input.to_vec();
        }
        Ok((text, buffer))
    }

    #[test]
    fn a_snapshot_must_begin_with_its_length() {
        let error = |input: &[u8]| frames([input]).unwrap_err();
        assert_eq!(error(b"-ERR x\r\n"), "MASTER aborted replication with an error: ERR x");
        assert!(error(b"$-1\r\n").starts_with("Bad protocol from MASTER"));
        assert_eq!(error(&vec![b'x'; REPLY_LINE_BYTES_MAX + 1]), "A line from MASTER is too long");
    }

    proptest! {
        #[test]
        fn splits_do_not_matter(
            places in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
            marked in any::<bool>(),
        ) {
            // The end of the data is equal to the beginning of the mark.
            let data = "snapshot abcdefghijklmnopqrst";
            let mark = "abcdefghijklmnopqrstuvwxyzabcdefghijABCD";
            let text = match marked {
                true => format!("\n$EOF:{mark}\r\n{data}{mark}*1\r\n"),
                false => format!("\n\r\n${}\r\n{data}*1\r\n", data.len()),
            };
            let mut places: Vec<usize> = places.iter().map(|at| at.index(text.len())).collect();
            places.extend([0, text.len()]);
            places.sort_unstable();
            let pieces = places.windows(2).map(|at| &text.as_bytes()[at[0]..at[1]]);
            let (found, rest) = frames(pieces).unwrap();
            let length = if marked { None } else { Some(data.len()) };
            prop_assert_eq!(found, format!("<Begin({length:?})>{data}<End>"));
            prop_assert_eq!(rest, b"*1\r\n");
        }

        #[test]
        fn garbage_never_stops_progress(
            garbage in prop::collection::vec(
                prop_oneof![any::<u8>(), Just(b'\n'), Just(b'+'), Just(b'$'), Just(b'9')], 0..3000,
            ),
        ) {
            if let Ok((_, rest)) = frames([&garbage[..]]) {
                prop_assert!(rest.len() <= REPLY_LINE_BYTES_MAX || rest.len() < garbage.len());
            }
        }
    }

    #[test]
    fn a_starting_node_keeps_a_file_that_arrives() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::default().dir(dir.path()).unwrap();
        let (_poll, _, waker) = Poll::open(Token(0)).unwrap();
        let paths = SnapshotPaths::of_rdb_file(&config, 1);
        let mut writer = FileWriter::start(paths.clone(), true, &waker).unwrap();
        writer.push(Bytes::from_static(b"content"));
        block_until(|| writer.unwritten_bytes() == 0);
        remove_leftovers(&config);
        writer.push(Bytes::new());
        let received = writer.worker.join().unwrap();
        remove_leftovers(&config);
        received.install().unwrap();
        assert_eq!(disk().read(&paths.target).unwrap(), b"content");
    }

    #[test]
    fn a_buffer_blocks_until_it_is_complete() {
        let (mut buffer, mut read) = (ReceiveBuffer::default(), Vec::new());
        buffer.push(Bytes::from_static(b"abc"));
        buffer.push(Bytes::from_static(b"de"));
        assert_eq!(buffer.read_to_end(&mut read).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert_eq!((&read[..], buffer.bytes), (&b"abcde"[..], 0));
        buffer.push(Bytes::new());
        assert_eq!(buffer.read_to_end(&mut read).unwrap(), 0);
    }
}
