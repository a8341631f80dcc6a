//! Syncs the current increment. One sync covers all bytes that were written before it began.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use base::io::clock::Stopwatch;
use base::io::disk::{File, Origin};
use base::io::worker::{Step, Worker};

use super::{Shared, errno, lock};
use crate::aof::lease::Lease;
use crate::aof::synced_length;
use crate::config::AppendFsync;

/// The time between two syncs with `appendfsync everysec`.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// What the next sync covers, and what failed syncs have lost.
pub struct SyncState {
    pub policy: AppendFsync,
    /// The current increment.
    pub file: Option<Arc<File>>,
    /// The origin of `file`.
    pub origin: Option<Origin>,
    /// The offset of the log up to which bytes were written.
    pub written: u64,
    /// The length of `file` at the offset `written`.
    pub written_length: u64,
    /// The synced length of `file`, if `synced_length` has not recorded it yet.
    pub new_synced_length: Option<u64>,
    /// Whether bytes were written since the last sync began. Only the writing worker sets this. So
    /// the flag stays false while that worker syncs, and the syncing worker starts no second sync.
    pub is_dirty: bool,
    /// The error number if data in `file` may be lost.
    pub lost: Option<i32>,
    /// The error number if data in an earlier part may be lost.
    pub lost_before: Option<i32>,
    /// Whether the writing worker has ended.
    pub is_closed: bool,
    /// Whether the loop waits for the end of the workers, and so learns of an error.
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

    /// Notes that data of `file` may be lost. After a failed sync, the system may drop the bytes,
    /// and the next sync succeeds without them.
    fn on_failure(&mut self, error: &io::Error, file: &Arc<File>) {
        match self.is_current(file) {
            true => self.lost = Some(errno(error)),
            // The writing worker may have removed the file during the sync.
            false if error.kind() == ErrorKind::NotFound => {}
            false => self.lost_before = Some(errno(error)),
        }
    }
}

/// A step is one sync. The worker ends after the writing worker, with a last sync.
pub struct SyncWorker {
    shared: Arc<Shared>,
    /// Runs since the last sync began.
    last_sync: Stopwatch,
    _lease: Arc<Lease>,
}

impl SyncWorker {
    pub fn new(shared: Arc<Shared>, lease: Arc<Lease>) -> SyncWorker {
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
    /// Syncs the current file, and returns the duration. No other sync may be running, because the
    /// system reports an error only to one of two syncs.
    pub(super) fn sync_now(&self, mut sync: MutexGuard<'_, SyncState>) -> Duration {
        let (progress, watch) = (&self.progress, Stopwatch::start());
        let (file, end, length) = (sync.file.clone(), sync.written, sync.written_length);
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
            sync.new_synced_length = file.as_ref().filter(|it| sync.is_current(it)).map(|_| length);
        }
        // Closing `file` may take long, so it happens without the lock.
        drop(sync);
        Duration::from_micros(took_us)
    }

    /// Records how much of the current file is synced. This runs once per second and at the end,
    /// because a call after each sync would slow down `appendfsync always`.
    pub(super) fn record_synced_length(&self, mut sync: MutexGuard<'_, SyncState>) {
        if let (Some(bytes), Some(file)) = (sync.new_synced_length.take(), sync.file.clone()) {
            drop(sync);
            synced_length::write(&file, bytes);
        }
    }

    /// Shows the loop whether data in the files may be lost.
    pub(super) fn publish_loss(&self, sync: &SyncState) {
        self.progress.lost_errno.store(sync.lost.or(sync.lost_before).unwrap_or(0), Relaxed);
    }
}

/// Syncs a file. A deleted file is an error, because its data is lost when the process ends.
fn sync_named(file: &File) -> io::Result<()> {
    file.sync_data()?;
    match file.metadata()?.links {
        0 => Err(io::Error::from_raw_os_error(libc::ENOENT)),
        _ => Ok(()),
    }
}
