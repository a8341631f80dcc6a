//! The two worker threads that write the AOF, and the event loop's handle to them.
//!
//! One worker owns the files and writes to them (`write.rs`), while the other fsyncs the current
//! file (`fsync.rs`). This way, the event loop never waits for the disk, and writing continues
//! during an fsync. With `appendfsync always`, the writing worker fsyncs after each write itself.
//!
//! The event loop sends [`WriterJob`]s through the inbox (`inbox.rs`). It reads the workers'
//! progress from the atomic counters in [`Progress`], and the results of jobs as [`WriterEvent`]s.
//! The *log* is the node's replication stream, from which the AOF is written.

mod fsync;
mod inbox;
mod write;

use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use base::io::clock::Stopwatch;
use base::io::disk::{File, FileOrigin};
use base::io::net::Waker;
use base::io::worker::{Handle, Thread, block_until};
use base::text::strerror;
use bytes::Bytes;
use config::AppendFsync;

use self::fsync::{SyncState, SyncWorker};
use self::inbox::Inbox;
use self::write::WriteWorker;
use super::checksum::Checksum;
use super::files::AofFiles;
use super::lease::FileLease;
use super::manifest::BaseFormat;

/// A disk operation counts as failed when it has run for this time.
pub const STALL_SECONDS: u64 = 30;
/// The longest time for which [`AofWriter::check_now`] waits.
const CHECK_WAIT_US: u64 = 5_000_000;

/// The state shared by the event loop and the workers. All offsets are log offsets.
struct Shared {
    inbox: Inbox,
    sync: Mutex<SyncState>,
    events: Mutex<Vec<WriterEvent>>,
    progress: Progress,
    waker: Waker,
}

/// The counters that the event loop reads without locking.
#[derive(Default)]
struct Progress {
    written: AtomicU64,
    synced: AtomicU64,
    unwritten_bytes: AtomicU64,
    /// The seconds since the writing worker last finished a batch.
    write_age_s: AtomicU64,
    /// The seconds for which the current sync has been running.
    sync_age_s: AtomicU64,
    /// The size of the current incremental file.
    file_bytes: AtomicU64,
    /// The size of all other parts.
    other_bytes: AtomicU64,
    /// The error number of the last write, or 0 if it succeeded.
    write_errno: AtomicI32,
    /// The error number if data in the files may be lost, or 0 ([`Shared::publish_loss`]).
    lost_errno: AtomicI32,
    /// The delay before each write (DEBUG AOF-FLUSH-SLEEP).
    delay_us: AtomicU64,
    is_syncing: AtomicBool,
    /// The longest operations since the last call of [`AofWriter::take_latencies`].
    write_us: AtomicU64,
    write_beside_sync_us: AtomicU64,
    sync_always_us: AtomicU64,
}

/// A complete base that is on the disk under a temporary name.
pub struct NewBase {
    pub path: PathBuf,
    pub format: BaseFormat,
    pub crc32c: u32,
    /// Whether the replaced parts stay (`aof-disable-auto-gc`).
    pub keeps_history: bool,
}

/// A task for the writing worker. The methods of [`AofWriter`] that send them describe them.
enum WriterJob {
    /// See [`AofWriter::write`].
    Append {
        pieces: Vec<Bytes>,
        end: u64,
        has_position: bool,
    },
    /// Write the appended bytes now, rather than at the end of the batch.
    Flush,
    BeginIncrFile,
    InstallBase(NewBase),
    RemoveHistory,
    /// Check that all files exist, and record the synced length. Then set the flag.
    Check(Option<Arc<AtomicBool>>),
    DropIncrFile,
    DropUnwritable,
}

/// The files with which the workers begin.
pub enum WriterStart {
    /// A complete AOF, with its last incremental file and its checksum.
    Complete(AofFiles, File, Box<Checksum>),
    /// Files that need a new base.
    WithoutBase(AofFiles),
}

/// The result of a job. Replaced files are passed along still open, because closing them frees
/// their space and can be slow.
#[derive(Debug)]
pub enum WriterEvent {
    /// The new incremental file could not be created, so writes still go to the old one.
    IncrFileFailed(io::Error),
    /// The manifest names the new base. After an error, nothing has changed.
    BaseInstalled(io::Result<Vec<File>>),
    HistoryRemoved(Vec<File>),
}

/// An AOF error, with the `errno` where there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteError {
    /// Writes are currently failing. The bytes are kept and retried.
    Blocked(i32),
    /// Written data may be lost, because a sync has failed or a file was removed. Only a rewrite
    /// makes the files complete again.
    Lost(i32),
    /// An operation has not returned for [`STALL_SECONDS`].
    Stalled,
    /// Replies wait for the first base, and the last attempt to write this base has failed.
    NoBase,
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            WriteError::Blocked(errno) | WriteError::Lost(errno) => {
                f.write_str(&strerror(&io::Error::from_raw_os_error(errno)))
            }
            WriteError::Stalled => f.write_str("The disk does not answer"),
            WriteError::NoBase => f.write_str("The first rewrite has failed"),
        }
    }
}

/// The incremental file that changes are currently appended to.
#[derive(Clone, Copy, Debug)]
pub struct IncrFile {
    pub origin: FileOrigin,
    /// The length after the last complete write.
    pub bytes: u64,
    /// Whether changes only count as safe once they are fsynced.
    pub is_synced: bool,
}

/// The handle to the workers. When it is dropped, they write and fsync the rest in the background.
pub struct AofWriter {
    shared: Arc<Shared>,
    writing: Handle<()>,
    syncing: Handle<()>,
}

impl AofWriter {
    /// Starts the workers. They write the log from `offset` on. The bytes before it count as
    /// written and synced. The workers wake the event loop when they have made progress.
    pub fn start(
        start: WriterStart,
        lease: Arc<FileLease>,
        offset: u64,
        policy: AppendFsync,
        waker: &Waker,
    ) -> io::Result<AofWriter> {
        let (file_bytes, files, file, checksum) = match start {
            WriterStart::Complete(files, file, checksum) => {
                (file.bytes_now()?, files, Some(Arc::new(file)), *checksum)
            }
            WriterStart::WithoutBase(mut files) => {
                files.wait_for_base();
                (0, files, None, Checksum::default())
            }
        };

        let shared = Arc::new(Shared {
            inbox: Inbox::default(),
            sync: Mutex::new(SyncState::new(policy, file.clone(), offset, file_bytes)),
            events: Mutex::default(),
            progress: Progress {
                written: offset.into(),
                synced: offset.into(),
                file_bytes: file_bytes.into(),
                other_bytes: files.other_bytes().into(),
                ..Progress::default()
            },
            waker: waker.clone(),
        });

        let thread = |name| Thread::named(name).waking(waker.clone());
        let syncing = thread("aof-sync").start(SyncWorker::new(shared.clone(), lease.clone()))?;
        let syncer = syncing.unparker().clone();
        let worker = WriteWorker::new(shared.clone(), lease, syncer, files, checksum);
        Ok(AofWriter { writing: thread("aof-write").start(worker)?, syncing, shared })
    }

    fn send(&self, job: WriterJob, writers: u32) {
        if self.shared.inbox.push(job, writers) {
            self.writing.unparker().unpark();
        }
    }

    /// Queues bytes for writing. `end` is the offset after them. With `has_position`, the
    /// annotations name the position of the file's end. `writers` clients wait for these bytes.
    pub fn write(&self, pieces: Vec<Bytes>, end: u64, has_position: bool, writers: u32) {
        self.shared.progress.unwritten_bytes.fetch_add(length(&pieces), Relaxed);
        self.send(WriterJob::Append { pieces, end, has_position }, writers);
    }

    /// Ends the history of a loaded file at the log offset `end`, and adds a seal. The next load
    /// then accepts the file as it is now.
    pub fn seal_without_history(&self, end: u64) {
        self.write(vec![super::annotations::no_history()], end, true, 0);
        self.send(WriterJob::Flush, 0);
    }

    /// Starts a new incremental file for all later bytes. The old file is fsynced before the first
    /// write to the new one, so that a power loss cannot leave a gap between them.
    pub fn begin_incr_file(&self) {
        self.send(WriterJob::Flush, 0);
        self.send(WriterJob::BeginIncrFile, 0);
    }

    /// Replaces all parts before the current incremental file with `base`.
    pub fn install_base(&self, base: NewBase) {
        self.send(WriterJob::Flush, 0);
        self.send(WriterJob::InstallBase(base), 0);
    }

    /// Removes the parts that rewrites have replaced.
    pub fn remove_history(&self) {
        self.send(WriterJob::RemoveHistory, 0);
    }

    /// Removes the temporary incremental file. Call this when a rewrite has ended without a base.
    pub fn drop_incr_file(&self) {
        self.send(WriterJob::DropIncrFile, 0);
    }

    /// If writes are failing, drops the buffered bytes, after which the AOF counts as lost.
    pub fn drop_unwritable(&self) {
        self.send(WriterJob::DropUnwritable, 0);
    }

    /// Call this once per second. The age of a disk operation is counted in these calls rather than
    /// by the clock, so that a suspended process is not mistaken for a stalled disk.
    pub fn tick(&self) {
        let progress = &self.shared.progress;
        progress.write_age_s.fetch_add(1, Relaxed);
        progress.sync_age_s.fetch_add(self.is_syncing().into(), Relaxed);
        self.send(WriterJob::Check(None), 0);
    }

    /// Blocks until the worker has checked that all files exist. After a timeout, the result of the
    /// last check applies.
    pub fn check_now(&self) {
        let done = Arc::new(AtomicBool::new(false));
        let watch = Stopwatch::start();
        self.send(WriterJob::Check(Some(done.clone())), 0);
        block_until(|| done.load(Acquire) || watch.elapsed_us() >= CHECK_WAIT_US);
    }

    pub fn take_events(&self) -> Vec<WriterEvent> {
        std::mem::take(&mut *lock(&self.shared.events))
    }

    pub fn set_policy(&self, policy: AppendFsync) {
        lock(&self.shared.sync).policy = policy;
        self.syncing.unparker().unpark();
    }

    /// Sets the delay before each write, for DEBUG AOF-FLUSH-SLEEP.
    pub fn set_delay(&self, delay_us: u64) {
        self.shared.progress.delay_us.store(delay_us, Relaxed);
    }

    /// The offset up to which all bytes have been written to the kernel.
    pub fn written(&self) -> u64 {
        self.shared.progress.written.load(Acquire)
    }

    /// The offset up to which all bytes have been fsynced.
    pub fn synced(&self) -> u64 {
        self.shared.progress.synced.load(Acquire)
    }

    /// The current incremental file, or `None` while the AOF has an error.
    pub fn incr_file(&self) -> Option<IncrFile> {
        let sync = lock(&self.shared.sync);
        let is_synced = sync.policy == AppendFsync::Always || sync.is_closed;
        let incr_file = IncrFile { origin: sync.origin?, bytes: sync.written_length, is_synced };
        self.error().is_none().then_some(incr_file)
    }

    /// The number of bytes that wait in memory.
    pub fn unwritten_bytes(&self) -> u64 {
        self.shared.progress.unwritten_bytes.load(Relaxed)
    }

    /// The size of all parts.
    pub fn bytes(&self) -> u64 {
        let progress = &self.shared.progress;
        progress.file_bytes.load(Relaxed) + progress.other_bytes.load(Relaxed)
    }

    pub fn is_syncing(&self) -> bool {
        self.shared.progress.is_syncing.load(Relaxed)
    }

    pub fn error(&self) -> Option<WriteError> {
        self.shared.error()
    }

    pub fn is_lost(&self) -> bool {
        self.shared.progress.lost_errno.load(Relaxed) != 0
    }

    /// The longest operations since the last call in microseconds, under their names in the latency
    /// monitor. `is_saving` tells whether a snapshot is being written.
    pub fn take_latencies(&self, is_saving: bool) -> [(&'static str, u64); 4] {
        let Progress { write_us, write_beside_sync_us, sync_always_us, .. } = &self.shared.progress;
        let [write_us, beside_sync_us, sync_us] =
            [write_us, write_beside_sync_us, sync_always_us].map(|us| us.swap(0, Relaxed));
        [
            ("aof-write", write_us.max(beside_sync_us)),
            ("aof-write-pending-fsync", beside_sync_us),
            (if is_saving { "aof-write-active-child" } else { "aof-write-alone" }, write_us),
            ("aof-fsync-always", sync_us),
        ]
    }

    /// Lets the workers write and sync the rest, and end.
    fn close(&self) {
        self.shared.inbox.close();
        self.writing.unparker().unpark();
    }

    /// Blocks until the workers have ended. Returns whether everything is on the disk.
    pub fn finish(&self) -> bool {
        lock(&self.shared.sync).is_awaited = true;
        self.close();
        block_until(|| self.writing.is_done() && self.syncing.is_done());
        self.error().is_none()
    }
}

impl Drop for AofWriter {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn error(&self) -> Option<WriteError> {
        let progress = &self.progress;
        let age_s = progress.write_age_s.load(Relaxed).max(progress.sync_age_s.load(Relaxed));
        match (progress.lost_errno.load(Relaxed), progress.write_errno.load(Relaxed)) {
            (0, 0) => (age_s >= STALL_SECONDS).then_some(WriteError::Stalled),
            (0, errno) => Some(WriteError::Blocked(errno)),
            (errno, _) => Some(WriteError::Lost(errno)),
        }
    }

    fn report(&self, event: WriterEvent) {
        lock(&self.events).push(event);
        self.waker.wake();
    }
}

/// Locks a mutex, even if another thread has panicked while it held the lock. The data is still
/// valid, because no thread panics in the middle of a change.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn length(pieces: &[Bytes]) -> u64 {
    pieces.iter().map(|piece| piece.len() as u64).sum()
}

fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

#[cfg(test)]
mod tests;
