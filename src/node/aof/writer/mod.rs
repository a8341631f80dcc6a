//! The two workers that write the append-only file, and the loop's handle to them. One worker owns
//! the files and passes bytes to the operating system (`write.rs`). The other one syncs the current
//! file (`fsync.rs`). So the loop never waits for the disk, and writing continues during a sync.
//! With `appendfsync always`, the writing worker syncs after each write.

mod fsync;
mod inbox;
mod write;

use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use base::io::clock::Stopwatch;
use base::io::disk::{File, Origin};
use base::io::net::Waker;
use base::io::worker::{Handle, Thread, block_until};
use base::text::strerror;
use bytes::Bytes;

use self::fsync::{SyncState, SyncWorker};
use self::inbox::Inbox;
use self::write::WriteWorker;
use super::checksum::Checksum;
use super::files::AofFiles;
use super::lease::Lease;
use super::manifest::BaseFormat;
use crate::config::AppendFsync;

/// A disk operation counts as failed when it has run for this time.
pub const STALL_SECONDS: u64 = 30;
/// The longest time for which [`Writer::check_now`] waits.
const CHECK_WAIT_US: u64 = 5_000_000;

/// What the loop and the workers share. All offsets are offsets of the log.
struct Shared {
    inbox: Inbox,
    sync: Mutex<SyncState>,
    events: Mutex<Vec<Event>>,
    progress: Progress,
    waker: Waker,
}

/// The figures that the loop reads without a lock.
#[derive(Default)]
struct Progress {
    written: AtomicU64,
    synced: AtomicU64,
    unwritten_bytes: AtomicU64,
    /// The seconds since the writing worker last finished a batch.
    write_age_s: AtomicU64,
    /// The seconds for which the current sync has been running.
    sync_age_s: AtomicU64,
    /// The size of the current increment.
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
    /// The longest operations since the last call of [`Writer::take_latencies`].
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

enum Job {
    /// See [`Writer::write`].
    Append {
        pieces: Vec<Bytes>,
        end: u64,
        has_position: bool,
    },
    /// Write the appended bytes now, and not at the end of the batch.
    Flush,
    BeginIncrement,
    InstallBase(NewBase),
    RemoveHistory,
    /// Check that all files exist, and record the synced length. Then set the flag.
    Check(Option<Arc<AtomicBool>>),
    DropIncrement,
    DropUnwritable,
}

/// The files with which the workers begin.
pub enum Start {
    /// Complete files, with their last increment and their checksum.
    Complete(AofFiles, File, Box<Checksum>),
    /// Files that need a new base.
    WithoutBase(AofFiles),
}

/// The result of a job. Replaced files are still open, because closing them frees their space,
/// which may take long.
#[derive(Debug)]
pub enum Event {
    /// No new increment was created. Writes still go to the old one.
    IncrementFailed(io::Error),
    /// The manifest names the new base. After an error, nothing has changed.
    BaseInstalled(io::Result<Vec<File>>),
    HistoryRemoved(Vec<File>),
}

/// An error of the append-only file, with the system's error number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteError {
    /// Writes fail at present. The bytes are kept and tried again.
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

/// The increment that gets the changes.
#[derive(Clone, Copy, Debug)]
pub struct Increment {
    pub origin: Origin,
    /// The length after the last complete write.
    pub bytes: u64,
    /// Whether changes count as safe only when they are on the disk.
    pub is_synced: bool,
}

/// The handle to the workers. If it is dropped, they write and sync the rest in the background.
pub struct Writer {
    shared: Arc<Shared>,
    writing: Handle<()>,
    syncing: Handle<()>,
}

impl Writer {
    /// Starts the workers. They write the log from `offset` on. The bytes before it count as
    /// written and synced. The workers wake the loop when they have made progress.
    pub fn start(
        start: Start,
        lease: Arc<Lease>,
        offset: u64,
        policy: AppendFsync,
        waker: &Waker,
    ) -> io::Result<Writer> {
        let (file_bytes, files, file, checksum) = match start {
            Start::Complete(files, file, checksum) => {
                (file.bytes_now()?, files, Some(Arc::new(file)), *checksum)
            }
            Start::WithoutBase(mut files) => {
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
        Ok(Writer { writing: thread("aof-write").start(worker)?, syncing, shared })
    }

    fn send(&self, job: Job, writers: u32) {
        if self.shared.inbox.push(job, writers) {
            self.writing.unparker().unpark();
        }
    }

    /// Queues bytes for writing. `end` is the offset after them. With `has_position`, the
    /// annotations name the position of the file's end. `writers` clients wait for these bytes.
    pub fn write(&self, pieces: Vec<Bytes>, end: u64, has_position: bool, writers: u32) {
        self.shared.progress.unwritten_bytes.fetch_add(length(&pieces), Relaxed);
        self.send(Job::Append { pieces, end, has_position }, writers);
    }

    /// Creates a new increment for all later bytes. The old increment is synced before the first
    /// byte is written to the new one. So a power loss leaves no gap between the two files.
    pub fn begin_increment(&self) {
        self.send(Job::Flush, 0);
        self.send(Job::BeginIncrement, 0);
    }

    /// Replaces all parts before the current increment.
    pub fn install_base(&self, base: NewBase) {
        self.send(Job::Flush, 0);
        self.send(Job::InstallBase(base), 0);
    }

    /// Removes the parts that rewrites have replaced.
    pub fn remove_history(&self) {
        self.send(Job::RemoveHistory, 0);
    }

    /// Call this when a rewrite has ended without a base. Removes the temporary increment.
    pub fn drop_increment(&self) {
        self.send(Job::DropIncrement, 0);
    }

    /// If writes fail, drops the bytes that wait. Then the files count as lost.
    pub fn drop_unwritable(&self) {
        self.send(Job::DropUnwritable, 0);
    }

    /// Call this once per second. The age of a disk operation is measured in these calls, so a
    /// suspended process does not look like a stalled disk.
    pub fn tick(&self) {
        let progress = &self.shared.progress;
        progress.write_age_s.fetch_add(1, Relaxed);
        progress.sync_age_s.fetch_add(self.is_syncing().into(), Relaxed);
        self.send(Job::Check(None), 0);
    }

    /// Blocks until the worker has checked that all files exist. After a timeout, the result of the
    /// last check applies.
    pub fn check_now(&self) {
        let (done, watch) = (Arc::new(AtomicBool::new(false)), Stopwatch::start());
        self.send(Job::Check(Some(done.clone())), 0);
        block_until(|| done.load(Acquire) || watch.elapsed_us() >= CHECK_WAIT_US);
    }

    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut *lock(&self.shared.events))
    }

    pub fn set_policy(&self, policy: AppendFsync) {
        lock(&self.shared.sync).policy = policy;
        self.syncing.unparker().unpark();
    }

    /// DEBUG AOF-FLUSH-SLEEP
    pub fn set_delay(&self, delay_us: u64) {
        self.shared.progress.delay_us.store(delay_us, Relaxed);
    }

    /// The offset up to which the operating system has all bytes.
    pub fn written(&self) -> u64 {
        self.shared.progress.written.load(Acquire)
    }

    /// The offset up to which the disk has all bytes.
    pub fn synced(&self) -> u64 {
        self.shared.progress.synced.load(Acquire)
    }

    /// `None` while the files have an error.
    pub fn increment(&self) -> Option<Increment> {
        let sync = lock(&self.shared.sync);
        let is_synced = sync.policy == AppendFsync::Always || sync.is_closed;
        let increment = Increment { origin: sync.origin?, bytes: sync.written_length, is_synced };
        self.error().is_none().then_some(increment)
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

impl Drop for Writer {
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

    fn report(&self, event: Event) {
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
