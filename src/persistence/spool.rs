//! Spools: temporary files that buffer data for replicas, migrations and the change feed, to save
//! memory.
//!
//! A replica needs the log from the start of its snapshot, but only begins to read it after loading
//! that snapshot. A replica behind a slow link falls behind as well. In both cases, the log is
//! spooled to disk.

use std::io::{self, IoSlice, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use base::alloc;
use base::io::disk::aligned::Aligned;
use base::io::disk::space::SpaceGuard;
use base::io::disk::{Advice, File, disk};
use base::io::net::Waker;
use base::io::worker::{Step, Thread, Unparker, Worker};
use base::limits::{SPOOL_BYTES_MIN, SYNC_CHUNK_BYTES};
use base::text::strerror;
use bytes::Bytes;
use config::Config;

/// How long to do without spools after one has failed.
const RETRY_MS: u64 = 600_000;

/// Creates spools, and backs off after a failure.
#[derive(Default)]
pub(crate) struct Spools {
    retry_at_ms: u64,
}

impl Spools {
    /// Creates a file whose first byte has the offset `start`. Returns `None` if that fails, or if
    /// another file has failed recently.
    pub(crate) fn create(
        &mut self,
        start: u64,
        config: &Config,
        waker: &Waker,
        now_ms: u64,
    ) -> Option<Spool> {
        if self.have_failed(now_ms) {
            return None;
        }
        match Spool::create(start, config, waker) {
            Ok(spool) => Some(spool),
            Err(error) => {
                log::warn!("Can't create a temporary file for replicas: {}", strerror(&error));
                self.note_failure(now_ms);
                None
            }
        }
    }

    /// Disables spools for a few minutes, so that the next sync does not depend on the disk.
    pub(crate) fn note_failure(&mut self, now_ms: u64) {
        self.retry_at_ms = now_ms + RETRY_MS;
    }

    pub(crate) fn have_failed(&self, now_ms: u64) -> bool {
        now_ms < self.retry_at_ms
    }
}

/// Sends bytes to a worker. Dropping this value disconnects the channel and wakes the worker.
pub(crate) struct PieceSender<P = Bytes> {
    sender: Option<Sender<P>>,
    worker: Unparker,
}

impl<P> PieceSender<P> {
    pub(crate) fn new(sender: Sender<P>, worker: &Unparker) -> Self {
        PieceSender { sender: Some(sender), worker: worker.clone() }
    }

    /// Send errors are ignored, because a worker reports its own failure.
    pub(crate) fn send(&self, piece: P) {
        if let Some(sender) = &self.sender {
            let _ = sender.send(piece);
        }
        self.worker.unpark();
    }
}

impl<P> Drop for PieceSender<P> {
    fn drop(&mut self) {
        self.sender = None;
        self.worker.unpark();
    }
}

/// An unnamed temporary file that a worker appends to and the event loop reads from. It disappears
/// when it is closed, even if the process is killed.
pub struct Spool {
    shared: Arc<Shared>,
    /// The offset of the first byte.
    start: u64,
    /// The offset after the last appended byte, which may not be written yet.
    end: u64,
    reads: Sender<ReadRequest>,
    /// Dropped after `shared`, so that the worker closes the file. Closing a large file is slow.
    pieces: PieceSender<Vec<Bytes>>,
}

/// Asks the worker for bytes that it has written.
struct ReadRequest {
    /// The position in the file.
    at: u64,
    length: usize,
    result: Sender<io::Result<Bytes>>,
}

/// A read that the spool's worker performs. The worker wakes the event loop when it is done.
pub struct SpoolRead(Receiver<io::Result<Bytes>>);

impl SpoolRead {
    /// Returns the result once, as soon as it is there.
    pub fn poll(&self) -> Option<io::Result<Bytes>> {
        self.0.try_recv().ok()
    }
}

/// The state that the event loop shares with the spool's worker.
struct Shared {
    file: File,
    /// The offset up to which the file has the bytes.
    written: AtomicU64,
    /// The number of bytes at the start of the file that nobody reads any more.
    released_bytes: AtomicU64,
    has_failed: AtomicBool,
}

impl Shared {
    fn read(&self, at: u64, length: usize) -> io::Result<Bytes> {
        let mut piece = vec![0; length];
        self.file.read_exact_at(&mut piece, at)?;
        Ok(piece.into())
    }
}

impl Spool {
    /// Creates a file whose first byte has the offset `start`.
    pub fn create(start: u64, config: &Config, waker: &Waker) -> io::Result<Spool> {
        let thread = Thread::named("spool").low_priority();
        Spool::start_worker(thread, SpaceGuard::default(), false, start, config, waker)
    }

    /// Creates one of several files that together retain `total_bytes` of the log. The `thread`
    /// should have normal priority, because it must keep up with the event loop even on a busy
    /// machine. Each call of [`Spool::push_all`] becomes one write.
    pub fn create_for_retention(
        thread: Thread,
        total_bytes: u64,
        start: u64,
        config: &Config,
        waker: &Waker,
    ) -> io::Result<Spool> {
        let space = SpaceGuard::for_total(total_bytes);
        Spool::start_worker(thread, space, true, start, config, waker)
    }

    fn start_worker(
        thread: Thread,
        space: SpaceGuard,
        has_aligned_pieces: bool,
        start: u64,
        config: &Config,
        waker: &Waker,
    ) -> io::Result<Spool> {
        let file = disk().create_unnamed(&config.path(b"."))?;
        let shared = Arc::new(Shared {
            file,
            written: start.into(),
            released_bytes: 0.into(),
            has_failed: false.into(),
        });

        let (sender, inbox) = channel();
        let (reads, read_requests) = channel();
        let worker = thread.start(SpoolWriter {
            shared: Arc::clone(&shared),
            inbox,
            read_requests,
            waker: waker.clone(),
            space,
            end: Aligned::new(FileEnd(Arc::clone(&shared))),
            has_aligned_pieces,
            hole_bytes: 0,
        })?;
        let pieces = PieceSender::new(sender, worker.unparker());
        Ok(Spool { shared, start, end: start, reads, pieces })
    }

    /// Appends bytes. They can be read as soon as [`Spool::written`] includes them.
    pub fn push(&mut self, piece: Bytes) {
        self.push_all(vec![piece]);
    }

    /// Appends several pieces, and wakes the worker only once.
    pub fn push_all(&mut self, pieces: Vec<Bytes>) {
        self.end += total_length(&pieces) as u64;
        self.pieces.send(pieces);
    }

    /// Releases the bytes before `offset`, so that the file does not grow forever while a replica
    /// stays behind. Returns the offset of the first byte that can still be read.
    pub(crate) fn release(&self, offset: u64) -> u64 {
        let bytes = offset.min(self.written()).saturating_sub(self.start);
        let released_before = self.shared.released_bytes.fetch_max(bytes, Ordering::Relaxed);
        self.start + released_before.max(bytes)
    }

    /// The offset of the first byte.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// The offset after the last appended byte.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// The offset up to which the file has the bytes.
    pub fn written(&self) -> u64 {
        self.shared.written.load(Ordering::Acquire)
    }

    /// The number of appended bytes that are still in memory.
    pub fn unwritten_bytes(&self) -> usize {
        (self.end - self.written()) as usize
    }

    /// Whether a write has failed. Then the bytes after [`Spool::written`] are lost.
    pub fn has_failed(&self) -> bool {
        self.shared.has_failed.load(Ordering::Acquire)
    }

    /// Reads the next bytes from `offset` on.
    pub fn read(&self, offset: u64) -> io::Result<Bytes> {
        let length = self.written().saturating_sub(offset).min(SYNC_CHUNK_BYTES as u64);
        if length == 0 || offset < self.start {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        self.shared.read(offset - self.start, length as usize)
    }

    /// Starts to read at most `bytes_max` bytes from `offset` on, which must have been written.
    pub fn read_in_background(&self, offset: u64, bytes_max: usize) -> SpoolRead {
        let length = (self.written() - offset).min(bytes_max as u64) as usize;
        let (result, receiver) = channel();

        // The worker runs for as long as this spool exists.
        let _ = self.reads.send(ReadRequest { at: offset - self.start, length, result });
        self.pieces.worker.unpark();
        SpoolRead(receiver)
    }
}

fn total_length(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

/// Appends `pieces` with as few system calls as possible.
fn write_all_vectored(mut file: &File, pieces: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
    let mut unwritten = &mut slices[..];
    while !unwritten.is_empty() {
        match file.write_vectored(unwritten) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => IoSlice::advance_slices(&mut unwritten, count),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The spool's worker. Each step writes one batch, serves one read, and wakes the event loop.
struct SpoolWriter {
    shared: Arc<Shared>,
    inbox: Receiver<Vec<Bytes>>,
    read_requests: Receiver<ReadRequest>,
    waker: Waker,
    /// Stops the file from filling up the disk.
    space: SpaceGuard,
    end: Aligned<FileEnd>,
    /// Whether the pieces are aligned already, so that they need not pass through `end`.
    has_aligned_pieces: bool,
    /// The number of bytes at the start of the file that have been deallocated.
    hole_bytes: u64,
}

/// Appends to the shared file. It exists because `Aligned` needs a writer that it can own.
struct FileEnd(Arc<Shared>);

impl Write for FileEnd {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&self.0.file).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpoolWriter {
    /// Performs the next read. Returns false if there is none.
    fn serve_read(&self) -> bool {
        let Ok(request) = self.read_requests.try_recv() else { return false };

        // The reader may have lost interest.
        let _ = request.result.send(self.shared.read(request.at, request.length));
        alloc::publish_thread();
        self.waker.wake();
        true
    }

    /// Appends pieces, after freeing the disk space of the released bytes if there are enough.
    fn append(&mut self, pieces: &[Bytes]) -> io::Result<()> {
        let Shared { file, written, released_bytes, .. } = &*self.shared;
        let released_bytes = released_bytes.load(Ordering::Relaxed);
        if released_bytes - self.hole_bytes >= SPOOL_BYTES_MIN {
            // If the file system cannot punch holes, the file grows until `space` stops it.
            let _ = file.advise(Advice::PunchHole, 0..released_bytes);
            self.hole_bytes = released_bytes;
        }

        let length = total_length(pieces);
        self.space.claim(file, length)?;
        if self.has_aligned_pieces {
            write_all_vectored(file, pieces)?;
        } else {
            for piece in pieces {
                self.end.write_all(piece)?;
            }
        }
        written.fetch_add(length as u64, Ordering::Release);
        Ok(())
    }
}

impl Worker for SpoolWriter {
    type Output = ();

    fn step(&mut self) -> Step<()> {
        // The inbox comes first, so that a read from before the spool was closed is not missed.
        let received = self.inbox.try_recv();
        let has_read = self.serve_read();
        let pieces = match received {
            Ok(pieces) => pieces,
            Err(_) if has_read => return Step::Again,
            Err(TryRecvError::Empty) => return Step::Park,
            Err(TryRecvError::Disconnected) => return Step::Done(()),
        };

        if !self.shared.has_failed.load(Ordering::Relaxed)
            && let Err(error) = self.append(&pieces)
        {
            log::warn!("Can't write a temporary file: {}", strerror(&error));
            self.shared.has_failed.store(true, Ordering::Release);
        }

        // Publish the freed memory before the event loop wakes up and checks its limits.
        drop(pieces);
        alloc::publish_thread();
        self.waker.wake();
        Step::Again
    }
}
