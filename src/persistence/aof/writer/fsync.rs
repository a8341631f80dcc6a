//! Fsyncs the current incremental file. One fsync covers all bytes written before it started.
//!
//! The syncing worker does this in the background. With `appendfsync always`, the writing worker
//! (`write.rs`) calls [`Shared::sync_now`] itself. After a failed fsync, the AOF counts as *lost*,
//! and the synced offset stops advancing until a rewrite has replaced the affected file.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use base::io::clock::Stopwatch;
use base::io::disk::{File, FileOrigin};
use base::io::worker::{Step, Worker};
use config::AppendFsync;

use super::{Shared, errno, lock};
use crate::aof::lease::FileLease;
use crate::aof::synced_length;

/// The interval between fsyncs with `appendfsync everysec`.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// What the next fsync will cover, and what failed ones may have lost.
pub struct SyncState {
    pub policy: AppendFsync,
    /// The current incremental file.
    pub file: Option<Arc<File>>,
    /// Identifies `file` and its mount, for the durability marker (`durability/marker.rs`).
    pub origin: Option<FileOrigin>,
    /// The offset of the log up to which bytes were written.
    pub written: u64,
    /// The length of `file` at the offset `written`.
    pub written_length: u64,
    /// The synced length of `file`, if `synced_length` has not recorded it yet.
    pub new_synced_length: Option<u64>,
    /// Whether bytes have been written since the last fsync began. Only the writing worker sets
    /// this, so it stays false while that worker fsyncs and the syncing worker starts no second
    /// one.
    pub is_dirty: bool,
    /// The error number if data in `file` may be lost.
    pub lost: Option<i32>,
    /// The error number if data in an earlier part may be lost.
    pub lost_before: Option<i32>,
    /// Whether the writing worker has ended.
    pub is_closed: bool,
    /// Whether the event loop waits for the end of the workers, and so learns of an error.
    pub is_awaited: bool,
}

impl SyncState {
    pub fn new(policy: AppendFsync, file: Option<Arc<File>>, offset: u64, length: u64) -> Self {
        SyncState {
            policy,
            origin: file.as_ref().and_then(|file| file.origin()),
            file,
            written: offset,
            written_length: length,
            new_synced_length: None,
            is_dirty: false,
            lost: None,
            lost_before: None,
            is_closed: false,
            is_awaited: false,
        }
    }

    fn is_current(&self, file: &Arc<File>) -> bool {
        self.file.as_ref().is_some_and(|current| Arc::ptr_eq(file, current))
    }

    /// Notes that data in `file` may be lost. After a failed fsync, the kernel may discard the
    /// dirty pages, and the next fsync then succeeds without them.
    fn on_failure(&mut self, error: &io::Error, file: &Arc<File>) {
        if self.is_current(file) {
            self.lost = Some(errno(error));
        } else if error.kind() != ErrorKind::NotFound {
            // NotFound is harmless here: the writing worker may have removed an old file during the
            // fsync.
            self.lost_before = Some(errno(error));
        }
    }
}

/// Performs one fsync per step. It ends after the writing worker, with a final fsync.
pub struct SyncWorker {
    shared: Arc<Shared>,
    /// Runs since the last sync began.
    last_sync: Stopwatch,
    _lease: Arc<FileLease>,
}

impl SyncWorker {
    pub fn new(shared: Arc<Shared>, lease: Arc<FileLease>) -> SyncWorker {
        SyncWorker { shared, last_sync: Stopwatch::start(), _lease: lease }
    }
}

impl Worker for SyncWorker {
    type Output = ();

    fn step(&mut self) -> Step<()> {
        let sync = lock(&self.shared.sync);
        let since = Duration::from_micros(self.last_sync.elapsed_us());
        match (sync.is_dirty, sync.is_closed, sync.policy) {
            (false, false, _) | (true, false, AppendFsync::No) => Step::Park,
            (true, false, AppendFsync::Everysec) if since < SYNC_EVERY => {
                Step::ParkFor(SYNC_EVERY - since)
            }
            (true, ..) => {
                self.last_sync = Stopwatch::start();
                self.shared.sync_now(sync);
                self.shared.waker.wake();
                Step::Again
            }
            (false, true, _) => {
                if !sync.is_awaited && self.shared.error().is_some() {
                    log::warn!("The AOF was switched off after an error. It may lack changes.");
                }
                self.shared.record_synced_length(sync);
                Step::Done(())
            }
        }
    }
}

impl Shared {
    /// Fsyncs the current file, and returns how long that took. No other fsync may be running,
    /// because the kernel reports an error to only one of them.
    pub(super) fn sync_now(&self, mut sync: MutexGuard<'_, SyncState>) -> Duration {
        let progress = &self.progress;
        let watch = Stopwatch::start();
        let file = sync.file.clone();
        let end = sync.written;
        let length = sync.written_length;
        sync.is_dirty = false;
        let was_syncing = progress.is_syncing.swap(true, Relaxed);
        debug_assert!(!was_syncing, "only one worker syncs at a time");
        drop(sync);

        let synced = file.as_deref().map_or(Ok(()), sync_named);
        let took_us = watch.elapsed_us();

        let mut sync = lock(&self.sync);
        progress.is_syncing.store(false, Relaxed);
        progress.sync_age_s.store(0, Relaxed);
        if sync.policy == AppendFsync::Always {
            progress.sync_always_us.fetch_max(took_us, Relaxed);
        }
        if let (Err(error), Some(file)) = (synced, &file) {
            sync.on_failure(&error, file);
        }
        self.publish_loss(&sync);
        if sync.lost.or(sync.lost_before).is_none() {
            progress.synced.store(end, Release);
            let is_current = file.as_ref().is_some_and(|file| sync.is_current(file));
            sync.new_synced_length = is_current.then_some(length);
        }

        // Closing `file` may take long, so it happens without the lock.
        drop(sync);
        Duration::from_micros(took_us)
    }

    /// Records how much of the current file is fsynced. This only runs once per second and at the
    /// end, because doing it after every fsync would slow down `appendfsync always`.
    pub(super) fn record_synced_length(&self, mut sync: MutexGuard<'_, SyncState>) {
        if let (Some(bytes), Some(file)) = (sync.new_synced_length.take(), sync.file.clone()) {
            drop(sync);
            synced_length::write(&file, bytes);
        }
    }

    /// Tells the event loop whether data in the files may be lost.
    pub(super) fn publish_loss(&self, sync: &SyncState) {
        self.progress.lost_errno.store(sync.lost.or(sync.lost_before).unwrap_or(0), Relaxed);
    }
}

/// Fsyncs a file. Fails if the file has been deleted, since its data is lost when the process ends.
fn sync_named(file: &File) -> io::Result<()> {
    file.sync_data()?;
    match file.metadata()?.links {
        0 => Err(io::Error::from_raw_os_error(libc::ENOENT)),
        _ => Ok(()),
    }
}
