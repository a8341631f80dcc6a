//! The two threads that write the append-only file. One thread owns the files and passes bytes to
//! the operating system. The other thread syncs the files. So the loop never waits for the disk,
//! and writing continues during a sync. With `appendfsync always`, the writing thread syncs after
//! each write. The node gives the threads only bytes and sync settings. The threads report their
//! progress and events.

mod health;
mod inbox;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use arrayvec::ArrayVec;
use bytes::{Buf, Bytes};

pub use self::health::STALL_SECONDS;
use self::inbox::{Group, Inbox, Work};
use super::checksum::Checksum;
use super::closing::Earlier;
use super::files::AofFiles;
use super::manifest::BaseFormat;
use super::synced_length;
use crate::base::alloc;
use crate::config::AppendFsync;
use crate::io::clock::{self, Stopwatch};
use crate::io::disk::{File, disk};
use crate::io::worker::Thread;

/// Number of pieces in one write call.
const PIECES_PER_WRITE: usize = 64;
/// The delay before a failed write is tried again.
const RETRY: Duration = Duration::from_millis(100);
/// The time between two syncs with `appendfsync everysec`.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// The progress of the threads. All offsets are offsets of the log.
#[derive(Debug, Default)]
struct Progress {
    /// The operating system has all bytes up to this offset.
    written: AtomicU64,
    /// The disk has all bytes up to this offset.
    synced: AtomicU64,
    /// The number of bytes that wait in memory.
    unwritten_bytes: AtomicU64,
    /// The seconds since the writing thread last finished its jobs.
    write_age_s: AtomicU64,
    /// The seconds for which the current sync has been running.
    sync_age_s: AtomicU64,
    /// The size of the current file.
    file_bytes: AtomicU64,
    /// The size of all other files.
    other_bytes: AtomicU64,
    /// The error number of the last write, or 0 if it succeeded.
    write_errno: AtomicI32,
    /// The error number if data in the files may be lost, or 0. It follows from `SyncState::lost`
    /// and `SyncState::lost_before`.
    file_errno: AtomicI32,
    /// The delay before each write, in microseconds (DEBUG AOF-FLUSH-SLEEP).
    delay_us: AtomicU64,
    /// Whether a sync is running.
    syncing: AtomicBool,
    /// The duration of the longest operations since the last call of `take_slowest`, in
    /// microseconds.
    write_us: AtomicU64,
    write_beside_sync_us: AtomicU64,
    sync_always_us: AtomicU64,
}

/// The state of the syncing thread.
#[derive(Debug)]
struct SyncState {
    policy: AppendFsync,
    /// The current file.
    current: Option<Arc<File>>,
    /// The offset up to which bytes were written to the file.
    written: u64,
    /// The length of the current file at the offset `written`.
    written_length: u64,
    /// The synced length of the current file, if `synced_length` has not recorded it yet.
    new_synced_length: Option<u64>,
    /// Whether bytes were written since the last sync began. Only the writing thread sets this. So
    /// the flag stays false while the writing thread syncs, and the syncing thread starts no second
    /// sync.
    dirty: bool,
    /// The error number if data in the current file may be lost.
    lost: Option<i32>,
    /// The error number if data in an earlier file may be lost.
    lost_before: Option<i32>,
    /// Whether no more bytes will come.
    ends: bool,
}

struct Shared {
    progress: Progress,
    inbox: Inbox,
    sync: Mutex<SyncState>,
    changed: Condvar,
    /// Events about the files, for the loop.
    events: Mutex<Vec<Event>>,
    /// Wakes the loop.
    notify: Box<dyn Fn() + Send + Sync>,
}

enum Job {
    /// Bytes to write, and the offset after them.
    Write { pieces: Vec<Bytes>, end: u64, has_place: bool },
    /// Create a new increment for all later bytes.
    BeginIncrement,
    /// Install a new base, which replaces everything before the current increment.
    ReplaceBase { written: PathBuf, format: BaseFormat, checksum: u32, keeps_history: bool },
    /// Remove replaced parts.
    RemoveHistory,
    /// Check that all files exist, and record the synced length. The sender is dropped afterwards.
    Check(Option<Sender<()>>),
    /// Remove an increment whose base file has not been written yet.
    DropIncrement,
    /// Treat the file as lost if writes fail.
    GiveUpIfBlocked,
}

/// The files with which the threads begin.
pub enum Start {
    /// Complete files, with their last increment and their checksum.
    Open(AofFiles, File, Box<Checksum>),
    /// Files that need a new base. They are not touched until the earlier threads have ended.
    After(AofFiles, Earlier),
}

/// An event about the files.
#[derive(Debug)]
pub enum Event {
    /// A new increment was created. After an error, writes still go to the old one.
    IncrementBegun(io::Result<()>),
    /// The manifest names the new base. After an error, nothing has changed. Contains the replaced
    /// files, which are still open. Closing them may take long, because that frees their space.
    BaseReplaced(io::Result<Vec<File>>),
    /// Replaced parts were removed. Contains their files, which are still open.
    HistoryRemoved(Vec<File>),
}

/// The duration of the longest operations, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Slowest {
    /// A write while no sync was running.
    pub write_us: u64,
    /// A write while a sync was running.
    pub write_beside_sync_us: u64,
    /// A sync with `appendfsync always`.
    pub sync_always_us: u64,
}

/// The handle to the threads.
pub struct AofWriter {
    shared: Arc<Shared>,
    /// The syncing thread, then the writing thread.
    threads: Vec<JoinHandle<()>>,
}

impl AofWriter {
    /// Starts the threads. They write the log from `offset` on. The bytes before it count as
    /// written and synced. The threads call `notify` when they have made progress.
    pub fn start(
        start: Start,
        offset: u64,
        policy: AppendFsync,
        notify: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<AofWriter> {
        let (file_bytes, files, file, checksum, earlier) = match start {
            Start::Open(files, file, checksum) => {
                (file.bytes_now()?, files, Some(Arc::new(file)), *checksum, Earlier::default())
            }
            Start::After(mut files, earlier) => {
                files.wait_for_base();
                (0, files, None, Checksum::default(), earlier)
            }
        };
        let progress = Progress {
            written: offset.into(),
            synced: offset.into(),
            file_bytes: file_bytes.into(),
            other_bytes: files.other_bytes().into(),
            ..Progress::default()
        };
        let sync = Mutex::new(SyncState {
            policy,
            current: file.clone(),
            written: offset,
            written_length: file_bytes,
            new_synced_length: None,
            dirty: false,
            lost: None,
            lost_before: None,
            ends: false,
        });
        let notify = Box::new(notify);
        let (changed, events, inbox) = (Condvar::new(), Mutex::default(), Inbox::default());
        let shared = Arc::new(Shared { progress, inbox, sync, changed, events, notify });
        let mut writer = AofWriter { shared, threads: Vec::new() };
        let shared = Arc::clone(&writer.shared);
        writer.spawn("aof-sync", move || {
            sync_files(&shared);
            shared.record_synced_length();
        })?;
        let shared = Arc::clone(&writer.shared);
        writer.spawn("aof-write", move || {
            let (pieces, end) = (VecDeque::new(), offset);
            let (taken_bytes, overlaps_base, has_place) = (0, false, false);
            earlier.wait();
            let shared = &shared;
            WriteThread {
                shared,
                files,
                file,
                pieces,
                taken_bytes,
                end,
                overlaps_base,
                checksum,
                has_place,
            }
            .run();
        })?;
        Ok(writer)
    }

    fn spawn(
        &mut self,
        name: &'static str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        self.threads.push(Thread::named(name).spawn(work)?);
        Ok(())
    }

    fn send(&self, job: Job) {
        self.shared.inbox.send(job, 0);
    }

    /// Queues bytes for writing. `end` is the offset after them. With `has_place`, the annotations
    /// name the place of the file's end in the replication history. `writers` is the number of
    /// clients that wait for these bytes.
    pub fn write(&self, pieces: Vec<Bytes>, end: u64, has_place: bool, writers: u32) {
        self.shared.progress.unwritten_bytes.fetch_add(length(&pieces), Ordering::Relaxed);
        self.shared.inbox.send(Job::Write { pieces, end, has_place }, writers);
    }

    /// Creates a new increment for all later bytes. The old increment is synced before the first
    /// byte is written to the new one. So a power loss leaves no gap between the two files.
    pub fn begin_increment(&self) {
        self.send(Job::BeginIncrement);
    }

    /// Makes the file `written` the new base. It must be complete and on the disk. It replaces all
    /// parts before the current increment. With `keeps_history`, the replaced parts are not
    /// removed.
    pub fn replace_base(
        &self,
        written: PathBuf,
        format: BaseFormat,
        checksum: u32,
        keeps_history: bool,
    ) {
        self.send(Job::ReplaceBase { written, format, checksum, keeps_history });
    }

    /// Removes replaced parts.
    pub fn remove_history(&self) {
        self.send(Job::RemoveHistory);
    }

    /// Returns the events since the last call.
    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut *lock(&self.shared.events))
    }

    /// Changes `appendfsync`.
    pub fn set_policy(&self, policy: AppendFsync) {
        self.shared.sync_state().policy = policy;
        self.shared.changed.notify_all();
    }

    /// The offset up to which the operating system has all bytes.
    pub fn written(&self) -> u64 {
        self.shared.progress.written.load(Ordering::Acquire)
    }

    /// The offset up to which the disk has all bytes.
    pub fn synced(&self) -> u64 {
        self.shared.progress.synced.load(Ordering::Acquire)
    }

    /// The number of bytes that wait in memory.
    pub fn unwritten_bytes(&self) -> u64 {
        self.shared.progress.unwritten_bytes.load(Ordering::Relaxed)
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        let progress = &self.shared.progress;
        progress.file_bytes.load(Ordering::Relaxed) + progress.other_bytes.load(Ordering::Relaxed)
    }

    /// The current error, if bytes cannot be written or may be lost.
    pub fn trouble(&self) -> Option<Trouble> {
        let progress = &self.shared.progress;
        let errno = |errno: &AtomicI32| Some(errno.load(Ordering::Relaxed)).filter(|&n| n != 0);
        let lost = errno(&progress.file_errno).map(Trouble::Lost);
        lost.or_else(|| errno(&progress.write_errno).map(Trouble::Blocked))
            .or_else(|| self.is_stalled().then_some(Trouble::Stalled))
    }

    /// DEBUG AOF-FLUSH-SLEEP
    pub fn set_delay(&self, delay_us: u64) {
        self.shared.progress.delay_us.store(delay_us, Ordering::Relaxed);
    }

    /// Whether a sync is running.
    pub fn is_syncing(&self) -> bool {
        self.shared.progress.syncing.load(Ordering::Relaxed)
    }

    /// Returns the duration of the longest operations since the last call.
    pub fn take_slowest(&self) -> Slowest {
        let progress = &self.shared.progress;
        let take = |slowest: &AtomicU64| slowest.swap(0, Ordering::Relaxed);
        Slowest {
            write_us: take(&progress.write_us),
            write_beside_sync_us: take(&progress.write_beside_sync_us),
            sync_always_us: take(&progress.sync_always_us),
        }
    }

    /// Writes and syncs the remaining bytes and ends the threads. Returns whether everything is on
    /// the disk.
    pub fn finish(mut self) -> bool {
        self.join();
        self.trouble().is_none()
    }

    fn join(&mut self) {
        self.shared.inbox.end();
        // The writing thread ends first. After that, no new bytes come. The syncing thread syncs
        // the rest and ends.
        while let Some(thread) = self.threads.pop() {
            if self.threads.is_empty() {
                self.shared.sync_state().ends = true;
                self.shared.changed.notify_all();
            }
            let _ = thread.join();
        }
    }
}

impl Drop for AofWriter {
    fn drop(&mut self) {
        self.join();
    }
}

/// An error of the append-only file, with the system's error number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Writes fail at present. The bytes are kept and tried again.
    Blocked(i32),
    /// Written data may be lost, because a sync has failed or the file was removed.
    Lost(i32),
    /// An operation has not returned for [`STALL_SECONDS`].
    Stalled,
}

/// Locks a mutex, even if another thread has panicked while it held the lock. The data is still
/// valid, because no thread panics in the middle of a change.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn sync_state(&self) -> MutexGuard<'_, SyncState> {
        lock(&self.sync)
    }

    fn tell(&self, event: Event) {
        lock(&self.events).push(event);
        (self.notify)();
    }

    /// Records how much of the current file is synced. This runs once per second and at the end,
    /// because a call after each sync would slow down `appendfsync always`.
    fn record_synced_length(&self) {
        let mut sync = self.sync_state();
        if let (Some(bytes), Some(file)) = (sync.new_synced_length.take(), sync.current.clone()) {
            drop(sync);
            synced_length::write(&file, bytes);
        }
    }

    /// Shows the loop whether data in the files may be lost.
    fn note_lost(&self, sync: &SyncState) {
        let errno = sync.lost.or(sync.lost_before).unwrap_or(0);
        self.progress.file_errno.store(errno, Ordering::Relaxed);
    }
}

/// The thread that passes bytes to the operating system.
struct WriteThread<'a> {
    shared: &'a Shared,
    files: AofFiles,
    /// The current increment. `None` while the files wait for a rewrite to begin. Then bytes are
    /// dropped, because the new base will contain their changes.
    file: Option<Arc<File>>,
    /// The bytes that are not written yet.
    pieces: VecDeque<Bytes>,
    /// The number of bytes that were added to `pieces` since it was last empty.
    taken_bytes: u64,
    /// The offset after `pieces`.
    end: u64,
    /// Whether the base from the running rewrite must be discarded. Set if the increment for later
    /// changes was dropped or could not be created.
    overlaps_base: bool,
    /// The checksum of all parts, including `pieces`.
    checksum: Checksum,
    /// Whether the current increment ends at a known place in the replication history. Then each
    /// write ends with a seal.
    has_place: bool,
}

impl WriteThread<'_> {
    fn run(mut self) {
        let (shared, mut work, mut group) = (self.shared, Work::default(), Group::default());
        while !work.is_last {
            let timeout = if self.pieces.is_empty() { Duration::MAX } else { RETRY };
            shared.inbox.take(group, timeout, &mut work);
            // All bytes that have arrived by now go into the same write call.
            work.jobs.drain(..).for_each(|job| self.take(job));
            self.write();
            // This thread frees memory that the loop has allocated. Without this call, used_memory
            // would grow with each change.
            alloc::publish_thread();
            group = shared.inbox.next_group(&work, self.sync_if_awaited());
            shared.progress.write_age_s.store(0, Ordering::Relaxed);
            (shared.notify)();
        }
        self.drop_increment();
    }

    /// Syncs new bytes with `appendfsync always`. Returns the duration of the sync. If the other
    /// thread is syncing, that thread also does the next sync.
    fn sync_if_awaited(&self) -> Option<Duration> {
        let sync = self.shared.sync_state();
        let is_due = sync.policy == AppendFsync::Always && sync.dirty;
        let is_free = !self.shared.progress.syncing.load(Ordering::Relaxed);
        (is_due && is_free).then(|| sync_once(self.shared, sync))
    }

    fn take(&mut self, job: Job) {
        match job {
            Job::Write { pieces, end, has_place } => {
                pieces.iter().for_each(|piece| self.checksum.update(piece));
                self.has_place = has_place;
                self.taken_bytes += length(&pieces);
                self.pieces.extend(pieces);
                self.end = end;
            }
            Job::BeginIncrement => {
                self.write();
                let begun = self.begin_increment();
                self.overlaps_base = begun.is_err();
                self.shared.tell(Event::IncrementBegun(begun));
            }
            Job::RemoveHistory => {
                let removed = remove_history(&mut self.files);
                self.shared.tell(Event::HistoryRemoved(removed));
            }
            Job::Check(_done) => {
                self.check_files();
                self.shared.record_synced_length();
            }
            Job::DropIncrement => self.drop_increment(),
            Job::GiveUpIfBlocked => self.give_up_if_blocked(),
            Job::ReplaceBase { written, format, checksum, keeps_history } => {
                let replaced =
                    self.replace_base(&written, format, checksum).map(|()| match keeps_history {
                        true => Vec::new(),
                        false => remove_history(&mut self.files),
                    });
                self.shared.tell(Event::BaseReplaced(replaced));
            }
        }
    }

    /// Adds the file `written` to the manifest. After an error, the file is removed.
    fn replace_base(
        &mut self,
        written: &Path,
        format: BaseFormat,
        checksum: u32,
    ) -> io::Result<()> {
        // If the removal fails, the next start removes the file.
        self.complete_increment().inspect_err(|_| _ = disk().remove(written))?;
        let name = self.files.replace_base(written, format, 1)?;
        let written = written.display();
        log::info!("Successfully renamed the temporary AOF base file {written} into {name}");
        self.checksum.replace_base(checksum);
        self.write();
        self.forgive();
        self.shared.progress.other_bytes.store(self.files.other_bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// Fails if the current increment would not fit the new base. An increment that the manifest
    /// does not name yet is written and synced first. Clients may already have the replies to its
    /// commands.
    fn complete_increment(&mut self) -> io::Result<()> {
        let refusal = |why: &str| io::Error::other(format!("Can't use the new AOF base: {why}"));
        if self.overlaps_base {
            return Err(refusal("creating its AOF incr file has failed"));
        }
        if !self.files.waits_for_base() {
            return Ok(());
        }
        self.write();
        let synced = self.file.as_ref().map_or(Ok(()), |file| file.sync_data());
        match synced.is_ok() && self.pieces.is_empty() {
            true => Ok(()),
            false => Err(refusal("writing its AOF incr file has failed")),
        }
    }

    /// Creates a new increment when a rewrite begins. It gets the changes that the new base will
    /// not contain.
    fn begin_increment(&mut self) -> io::Result<()> {
        self.leave_lost_files();
        if !self.pieces.is_empty() {
            // The next base contains the unwritten changes. If they also went to the new increment,
            // a load would apply them twice.
            let words =
                "Can't begin a new AOF incr file: some bytes are not written to the last one yet";
            return Err(io::Error::other(words));
        }
        let (file, name) = self.files.begin_increment()?;
        log::info!("Creating AOF incr file {name} on background rewrite");
        self.switch(Some(file));
        Ok(())
    }

    /// Clears errors of files before the current increment, because the new base replaces these
    /// files.
    fn forgive(&self) {
        let mut sync = self.shared.sync_state();
        // `synced` does not advance while `lost_before` is set. So another sync is needed.
        sync.dirty |= sync.lost_before.take().is_some();
        self.shared.note_lost(&sync);
        self.shared.changed.notify_all();
    }

    /// Changes to a new file. The old one is complete.
    fn switch(&mut self, file: Option<File>) {
        let needed = self.file.as_ref().filter(|_| !self.files.waits_for_base());
        let synced = needed.map_or(Ok(()), |old| old.sync_data());
        self.checksum.begin_part();
        self.has_place = false;
        let file = file.map(Arc::new);
        let old = std::mem::replace(&mut self.file, file.clone());
        let mut sync = self.shared.sync_state();
        let lost = synced.err().map(|error| errno(&error)).or(sync.lost.take());
        sync.lost_before = lost.or(sync.lost_before);
        (sync.current, sync.written_length, sync.new_synced_length) = (file, 0, None);
        self.shared.note_lost(&sync);
        drop(sync);
        drop(old);
        let progress = &self.shared.progress;
        let bytes = progress.file_bytes.swap(0, Ordering::Relaxed);
        progress.other_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn write(&mut self) {
        if self.has_place && !self.checksum.is_sealed() {
            self.pieces.push_back(self.checksum.seal().into());
        }
        if self.pieces.is_empty() {
            return;
        }
        let progress = &self.shared.progress;
        let delay_us = progress.delay_us.load(Ordering::Relaxed);
        if delay_us > 0 {
            clock::sleep(Duration::from_micros(delay_us));
        }
        let slowest = match progress.syncing.load(Ordering::Relaxed) {
            true => &progress.write_beside_sync_us,
            false => &progress.write_us,
        };
        let watch = Stopwatch::start();
        let written = write_pieces(self.file.as_deref(), &mut self.pieces, &progress.file_bytes);
        slowest.fetch_max(watch.elapsed_us(), Ordering::Relaxed);
        let errno = written.err().map_or(0, |error| errno(&error));
        progress.write_errno.store(errno, Ordering::Relaxed);
        if errno == 0 {
            let bytes = std::mem::take(&mut self.taken_bytes);
            progress.unwritten_bytes.fetch_sub(bytes, Ordering::Relaxed);
            progress.written.store(self.end, Ordering::Release);
            let mut sync = self.shared.sync_state();
            sync.written = self.end;
            sync.written_length = progress.file_bytes.load(Ordering::Relaxed);
            // The syncing thread wakes by itself when its next sync is due. But if no bytes were
            // waiting for a sync, the thread has no sync planned and must be woken.
            let was_dirty = std::mem::replace(&mut sync.dirty, true);
            if !was_dirty && sync.policy == AppendFsync::Everysec {
                self.shared.changed.notify_all();
            }
        }
    }
}

/// Removes replaced parts. If that fails, the next rewrite tries it again.
pub(crate) fn remove_history(files: &mut AofFiles) -> Vec<File> {
    files.remove_history().unwrap_or_else(|error| {
        log::warn!("{error}");
        Vec::new()
    })
}

fn length(pieces: &[Bytes]) -> u64 {
    pieces.iter().map(|piece| piece.len() as u64).sum()
}

/// Writes all pieces, or stops at an error. Removes written bytes from `pieces`.
fn write_pieces(
    file: Option<&File>,
    pieces: &mut VecDeque<Bytes>,
    file_bytes: &AtomicU64,
) -> io::Result<()> {
    let Some(mut file) = file else {
        pieces.clear();
        return Ok(());
    };
    while !pieces.is_empty() {
        let slices = pieces.iter().take(PIECES_PER_WRITE).map(|piece| IoSlice::new(piece));
        let result = file.write_vectored(&slices.collect::<ArrayVec<_, PIECES_PER_WRITE>>());
        let mut written = match result {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => written,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        file_bytes.fetch_add(written as u64, Ordering::Relaxed);
        while let Some(first) = pieces.front_mut() {
            let part = written.min(first.len());
            first.advance(part);
            written -= part;
            if !first.is_empty() {
                break;
            }
            pieces.pop_front();
        }
    }
    Ok(())
}

/// The thread that syncs the files. One sync covers all bytes that were written before it.
fn sync_files(shared: &Shared) {
    let mut last = Stopwatch::start();
    let mut sync = shared.sync_state();
    loop {
        let since = Duration::from_micros(last.elapsed_us());
        let wait = sync.wait(since);
        if let Some(wait) = wait {
            if sync.ends {
                return;
            }
            let waited = shared.changed.wait_timeout(sync, wait);
            sync = waited.unwrap_or_else(PoisonError::into_inner).0;
            continue;
        }
        last = Stopwatch::start();
        sync_once(shared, sync);
        (shared.notify)();
        sync = shared.sync_state();
    }
}

/// Syncs the current file, and returns the duration. No other sync may be running, because the
/// system reports an error only to one of two syncs.
fn sync_once(shared: &Shared, mut sync: MutexGuard<'_, SyncState>) -> Duration {
    let (progress, watch) = (&shared.progress, Stopwatch::start());
    let (file, end, length) = (sync.current.clone(), sync.written, sync.written_length);
    sync.dirty = false;
    progress.syncing.store(true, Ordering::Relaxed);
    drop(sync);
    let synced = file.as_deref().map_or(Ok(()), sync_named);
    let took_us = watch.elapsed_us();
    let mut sync = shared.sync_state();
    progress.syncing.store(false, Ordering::Relaxed);
    progress.sync_age_s.store(0, Ordering::Relaxed);
    if sync.policy == AppendFsync::Always {
        progress.sync_always_us.fetch_max(took_us, Ordering::Relaxed);
    }
    if let (Err(error), Some(file)) = (synced, &file) {
        sync.note_failure(&error, file);
    }
    shared.note_lost(&sync);
    if sync.lost.or(sync.lost_before).is_none() {
        progress.synced.store(end, Ordering::Release);
        sync.new_synced_length = file.as_ref().filter(|file| sync.is_current(file)).map(|_| length);
    }
    // Closing `file` may take long, so it happens without the lock.
    drop(sync);
    Duration::from_micros(took_us)
}

impl SyncState {
    /// How long to wait before the next sync, if the last one began `since` ago. `None` means that
    /// a sync is due.
    fn wait(&self, since: Duration) -> Option<Duration> {
        const LONG: Duration = Duration::from_secs(3600);
        let pause = match self.policy {
            _ if !self.dirty => return Some(LONG),
            _ if self.ends => Duration::ZERO,
            AppendFsync::Always => Duration::ZERO,
            AppendFsync::Everysec => SYNC_EVERY,
            AppendFsync::No => return Some(LONG),
        };
        (pause > since).then(|| pause - since)
    }

    fn is_current(&self, file: &Arc<File>) -> bool {
        self.current.as_ref().is_some_and(|current| Arc::ptr_eq(file, current))
    }

    /// Notes that data of `file` may be lost. After a failed sync, the system may drop the bytes,
    /// and the next sync succeeds without them.
    fn note_failure(&mut self, error: &io::Error, file: &Arc<File>) {
        let is_current = self.is_current(file);
        if !is_current && error.kind() == ErrorKind::NotFound {
            // The writing thread may have removed the file during the sync.
            return;
        }
        let lost = if is_current { &mut self.lost } else { &mut self.lost_before };
        *lost = Some(errno(error));
    }
}

fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

/// Syncs a file. A deleted file is an error, because its data is lost when the process ends.
fn sync_named(file: &File) -> io::Result<()> {
    file.sync_data()?;
    match file.metadata()?.links {
        0 => Err(io::Error::from_raw_os_error(libc::ENOENT)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
