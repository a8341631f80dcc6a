//! The worker that owns the files. It passes bytes to the operating system, changes the manifest,
//! and notices removed files.
//!
//! The repair of lost files works like the first rewrite: the manifest names the new increment only
//! together with the new base. So failed attempts leave no files.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

use arrayvec::ArrayVec;
use base::alloc;
use base::io::clock::Stopwatch;
use base::io::disk::{File, disk};
use base::io::worker::{Step, Unparker, Worker};
use bytes::{Buf, Bytes};

use super::inbox::{Batch, Group};
use super::{Event, Job, NewBase, Shared, errno, length, lock};
use crate::aof::checksum::Checksum;
use crate::aof::files::AofFiles;
use crate::aof::lease::{self, Lease};
use crate::config::AppendFsync;

const PIECES_PER_WRITE: usize = 64;
/// The delay before a failed write is tried again.
const RETRY: Duration = Duration::from_millis(100);

/// What the next step does. The stopwatch runs since the phase began.
enum Phase {
    /// Waits until earlier workers have left the files.
    Starting,
    /// Waits for the next batch.
    Idle(Group, Stopwatch),
    /// DEBUG AOF-FLUSH-SLEEP
    Sleeping(Stopwatch),
    /// Does the next job of the batch. After the last job, writes the appended bytes.
    Working,
    /// Syncs with `appendfsync always`, and wakes the loop.
    Committing,
    Closing,
}

pub struct WriteWorker {
    shared: Arc<Shared>,
    syncer: Unparker,
    phase: Phase,
    batch: Batch,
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
    /// Whether the current increment ends at a known position. Then each write ends with a seal.
    has_position: bool,
    lease: Arc<Lease>,
}

impl Worker for WriteWorker {
    type Output = ();

    fn step(&mut self) -> Step<()> {
        let elapsed = |watch: &Stopwatch| Duration::from_micros(watch.elapsed_us());
        match &self.phase {
            Phase::Starting if !self.lease.has_begun() => {
                return Step::ParkFor(lease::POLL_INTERVAL);
            }
            Phase::Starting => self.phase = Phase::Idle(Group::default(), Stopwatch::start()),
            Phase::Idle(group, watch) => return self.take_batch(*group, elapsed(watch)),
            Phase::Sleeping(watch) => match self.delay().saturating_sub(elapsed(watch)) {
                Duration::ZERO => self.phase = Phase::Working,
                left => return Step::ParkFor(left),
            },
            Phase::Working => match self.batch.jobs.pop_front() {
                Some(job) => self.run(job),
                None => {
                    self.write();
                    self.phase = Phase::Committing;
                }
            },
            Phase::Committing => self.commit(),
            Phase::Closing => {
                self.drop_increment();
                return Step::Done(());
            }
        }
        Step::Again
    }
}

impl Drop for WriteWorker {
    /// No more bytes come, so the syncing worker syncs the rest and ends.
    fn drop(&mut self) {
        lock(&self.shared.sync).is_closed = true;
        self.syncer.unpark();
    }
}

impl WriteWorker {
    pub fn new(
        shared: Arc<Shared>,
        lease: Arc<Lease>,
        syncer: Unparker,
        files: AofFiles,
        checksum: Checksum,
    ) -> WriteWorker {
        let file = lock(&shared.sync).file.clone();
        WriteWorker {
            end: shared.progress.written.load(Relaxed),
            shared,
            syncer,
            phase: Phase::Starting,
            batch: Batch::default(),
            files,
            file,
            pieces: VecDeque::new(),
            taken_bytes: 0,
            overlaps_base: false,
            checksum,
            has_position: false,
            lease,
        }
    }

    fn delay(&self) -> Duration {
        Duration::from_micros(self.shared.progress.delay_us.load(Relaxed))
    }

    /// Waits for the clients of `group` while its patience lasts, and then for any job. After a
    /// failed write, an empty batch tries the write again.
    fn take_batch(&mut self, group: Group, waited: Duration) -> Step<()> {
        let is_patient = waited < group.patience;
        match self.shared.inbox.take(if is_patient { group.writers } else { 0 }, &mut self.batch) {
            false if is_patient => return Step::ParkFor(group.patience - waited),
            false if self.pieces.is_empty() => return Step::Park,
            false if waited < RETRY => return Step::ParkFor(RETRY - waited),
            _ => {}
        }
        let sleeps = !self.delay().is_zero()
            && self.batch.jobs.iter().any(|job| matches!(job, Job::Append { .. }));
        self.phase = if sleeps { Phase::Sleeping(Stopwatch::start()) } else { Phase::Working };
        Step::Again
    }

    /// Ends a batch. If the other worker is syncing, that worker also does the next sync.
    fn commit(&mut self) {
        let shared = &*self.shared;
        let sync = lock(&shared.sync);
        let is_due = sync.policy == AppendFsync::Always && sync.is_dirty;
        let sync = (is_due && !shared.progress.is_syncing.load(Relaxed)).then_some(sync);
        let group = shared.inbox.next_group(&self.batch, sync.map(|sync| shared.sync_now(sync)));
        shared.progress.write_age_s.store(0, Relaxed);
        shared.waker.wake();
        self.phase = match self.batch.is_last {
            true => Phase::Closing,
            false => Phase::Idle(group, Stopwatch::start()),
        };
    }

    fn run(&mut self, job: Job) {
        match job {
            Job::Append { pieces, end, has_position } => {
                pieces.iter().for_each(|piece| self.checksum.update(piece));
                self.taken_bytes += length(&pieces);
                self.pieces.extend(pieces);
                (self.end, self.has_position) = (end, has_position);
            }
            Job::Flush => self.write(),
            Job::BeginIncrement => {
                let begun = self.begin_increment();
                self.overlaps_base = begun.is_err();
                begun.unwrap_or_else(|error| self.shared.report(Event::IncrementFailed(error)));
            }
            Job::InstallBase(base) => {
                let installed = self.install_base(&base);
                self.shared.report(Event::BaseInstalled(installed));
            }
            Job::RemoveHistory => {
                self.shared.report(Event::HistoryRemoved(self.files.remove_history()));
            }
            Job::Check(done) => {
                self.check_files();
                self.shared.record_synced_length(lock(&self.shared.sync));
                done.iter().for_each(|done| done.store(true, Release));
            }
            Job::DropIncrement => self.drop_increment(),
            Job::DropUnwritable => {
                let errno = self.shared.progress.write_errno.load(Relaxed);
                if errno != 0 {
                    lock(&self.shared.sync).lost = Some(errno);
                    self.files.wait_for_base();
                    self.drop_increment();
                }
            }
        }
    }

    /// Creates a new increment when a rewrite begins. It gets the changes that the new base will
    /// not contain.
    fn begin_increment(&mut self) -> io::Result<()> {
        self.check_files();
        if self.shared.progress.lost_errno.load(Relaxed) != 0 {
            self.files.wait_for_base();
        }
        self.drop_increment();
        if !self.pieces.is_empty() {
            // The next base contains the unwritten changes. If they also went to the new increment,
            // a load would apply them twice.
            let words =
                "Can't begin a new AOF incr file: some bytes are not written to the last one yet";
            return Err(io::Error::other(words));
        }
        let (file, name) = self.files.begin_increment()?;
        log::info!("Creating AOF incr file {name} on background rewrite");
        self.switch_to(Some(file));
        Ok(())
    }

    /// Adds `base` to the manifest, and returns the removed parts. After an error, the base is
    /// removed.
    fn install_base(&mut self, base: &NewBase) -> io::Result<Vec<File>> {
        // If the removal fails, the next start removes the file.
        self.complete_increment().inspect_err(|_| _ = disk().remove(&base.path))?;
        let (name, path) = (self.files.replace_base(&base.path, base.format, 1)?, &base.path);
        let path = path.display();
        log::info!("Successfully renamed the temporary AOF base file {path} into {name}");
        self.checksum.replace_base(base.crc32c);
        self.write();
        // The base has replaced the earlier parts, so their errors no longer count. `synced` has
        // not advanced since such an error, so another sync is needed.
        let mut sync = lock(&self.shared.sync);
        sync.is_dirty |= sync.lost_before.take().is_some();
        self.shared.publish_loss(&sync);
        drop(sync);
        self.syncer.unpark();
        self.shared.progress.other_bytes.store(self.files.other_bytes(), Relaxed);
        Ok(if base.keeps_history { Vec::new() } else { self.files.remove_history() })
    }

    /// Fails if the current increment would not fit the new base. An increment that the manifest
    /// does not name yet must be written and synced first. Clients may already have the replies to
    /// its commands.
    fn complete_increment(&mut self) -> io::Result<()> {
        let refusal = |why: &str| io::Error::other(format!("Can't use the new AOF base: {why}"));
        if self.overlaps_base {
            return Err(refusal("creating its AOF incr file has failed"));
        }
        if !self.files.waits_for_base() {
            return Ok(());
        }
        let synced = self.file.as_ref().map_or(Ok(()), |file| file.sync_data());
        match synced.is_ok() && self.pieces.is_empty() {
            true => Ok(()),
            false => Err(refusal("writing its AOF incr file has failed")),
        }
    }

    /// If the files wait for a base: closes the increment, and drops the bytes that wait.
    fn drop_increment(&mut self) {
        if self.files.waits_for_base() {
            self.switch_to(None);
            self.write();
            self.files.remove_temporary_increment();
            self.overlaps_base = true;
        }
    }

    /// The current increment, if the manifest names it.
    fn listed_file(&self) -> Option<&File> {
        if self.files.waits_for_base() { None } else { self.file.as_deref() }
    }

    fn check_files(&self) {
        let Some(file) = self.listed_file() else { return };
        let lacks_current = self.files.lacks_increment(file);
        if lacks_current || self.files.lacks_file() {
            let mut sync = lock(&self.shared.sync);
            let lost = if lacks_current { &mut sync.lost } else { &mut sync.lost_before };
            lost.get_or_insert(libc::ENOENT);
            self.shared.publish_loss(&sync);
            drop(sync);
            self.shared.waker.wake();
        }
    }

    /// Syncs the old increment, which is complete, and changes to a new one.
    fn switch_to(&mut self, file: Option<File>) {
        let synced = self.listed_file().map_or(Ok(()), |old| old.sync_data());
        self.checksum.begin_part();
        self.has_position = false;
        let origin = file.as_ref().and_then(|file| file.origin());
        let old = std::mem::replace(&mut self.file, file.map(Arc::new));
        let mut sync = lock(&self.shared.sync);
        sync.origin = origin;
        let lost = synced.err().map(|error| errno(&error)).or(sync.lost.take());
        sync.lost_before = lost.or(sync.lost_before);
        (sync.file, sync.written_length, sync.new_synced_length) = (self.file.clone(), 0, None);
        self.shared.publish_loss(&sync);
        // Closing `old` may take long, so it happens without the lock.
        drop(sync);
        drop(old);
        let progress = &self.shared.progress;
        progress.other_bytes.fetch_add(progress.file_bytes.swap(0, Relaxed), Relaxed);
    }

    fn write(&mut self) {
        if self.has_position && !self.checksum.is_sealed() {
            self.pieces.push_back(self.checksum.seal().into());
        }
        if self.pieces.is_empty() {
            return self.pass_unwritten();
        }
        let (was_syncing, watch) =
            (self.shared.progress.is_syncing.load(Relaxed), Stopwatch::start());
        let errno = self.write_pieces().err().map_or(0, |error| errno(&error));
        let progress = &self.shared.progress;
        let slowest = if was_syncing { &progress.write_beside_sync_us } else { &progress.write_us };
        slowest.fetch_max(watch.elapsed_us(), Relaxed);
        progress.write_errno.store(errno, Relaxed);
        if errno != 0 {
            return;
        }
        // Eviction subtracts the unwritten bytes from used_memory. So used_memory must fall first.
        alloc::publish_thread();
        progress.unwritten_bytes.fetch_sub(std::mem::take(&mut self.taken_bytes), Relaxed);
        progress.written.store(self.end, Release);
        let mut sync = lock(&self.shared.sync);
        (sync.written, sync.written_length) = (self.end, progress.file_bytes.load(Relaxed));
        // The syncing worker wakes by itself when its next sync is due. But if no bytes were
        // waiting for a sync, the worker has no sync planned.
        if !std::mem::replace(&mut sync.is_dirty, true) && sync.policy == AppendFsync::Everysec {
            drop(sync);
            self.syncer.unpark();
        }
    }

    /// Moves the offsets past bytes of the log that the file does not get, such as REPLCONF GETACK.
    /// Replies may wait for these offsets.
    fn pass_unwritten(&self) {
        let (progress, mut sync) = (&self.shared.progress, lock(&self.shared.sync));
        if sync.written == self.end {
            return;
        }
        sync.is_dirty |= progress.is_syncing.load(Relaxed);
        if !sync.is_dirty && progress.synced.load(Relaxed) == sync.written {
            progress.synced.store(self.end, Release);
        }
        sync.written = self.end;
        progress.written.store(self.end, Release);
    }

    /// Writes all pieces, or stops at an error. Removes the written bytes from `pieces`.
    fn write_pieces(&mut self) -> io::Result<()> {
        let pieces = &mut self.pieces;
        let Some(mut file) = self.file.as_deref() else {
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
            self.shared.progress.file_bytes.fetch_add(written as u64, Relaxed);
            while let Some(whole) = pieces.front().filter(|piece| piece.len() <= written) {
                written -= whole.len();
                pieces.pop_front();
            }
            pieces.front_mut().into_iter().for_each(|piece| piece.advance(written));
        }
        Ok(())
    }
}
