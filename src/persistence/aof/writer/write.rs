//! The worker that owns the AOF's files. It writes to them, updates the manifest, and detects
//! deleted files.
//!
//! A lost AOF is repaired in the same way as the first rewrite works: the new incremental file
//! enters the manifest only together with the new base, so that failed attempts leave no files
//! behind.
//!
//! The AOF is *lost* if one of its files was deleted or an fsync has failed.
//!
//! The worker is a state machine ([`Phase`]). It takes a batch of jobs from the inbox, runs them in
//! order, writes all appended bytes together, and then *commits*: it fsyncs if `appendfsync always`
//! demands that, and wakes the event loop.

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
use config::AppendFsync;

use super::inbox::{GroupCommit, WriteBatch};
use super::{NewBase, Shared, WriterEvent, WriterJob, errno, length, lock};
use crate::aof::checksum::Checksum;
use crate::aof::files::AofFiles;
use crate::aof::lease::{self, FileLease};

/// The maximum number of buffers in one vectored write.
const PIECES_PER_WRITE: usize = 64;
/// The delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What the next step does. A stopwatch measures the time since its phase began.
enum Phase {
    /// Waits until earlier workers have left the files.
    Starting,
    /// Waits for the next batch.
    Idle(GroupCommit, Stopwatch),
    /// DEBUG AOF-FLUSH-SLEEP
    Sleeping(Stopwatch),
    /// Does the next jobs of the batch. After the last job, writes the appended bytes.
    Working,
    /// Syncs with `appendfsync always`, and wakes the event loop.
    Committing,
    Closing,
}

/// The state of the thread that writes the AOF.
pub struct WriteWorker {
    shared: Arc<Shared>,
    /// Wakes the worker that fsyncs (`fsync.rs`).
    syncer: Unparker,
    phase: Phase,
    batch: WriteBatch,
    files: AofFiles,
    /// The current incremental file. `None` while the AOF is waiting for a rewrite to start. Bytes
    /// are dropped during that time, because the new base will contain their changes.
    file: Option<Arc<File>>,
    /// The bytes that are not written yet.
    pieces: VecDeque<Bytes>,
    /// The number of bytes that were added to `pieces` since it was last empty.
    taken_bytes: u64,
    /// The offset after `pieces`.
    end: u64,
    /// Whether the running rewrite's base must be discarded, because the incremental file for later
    /// changes was dropped or could not be created.
    overlaps_base: bool,
    /// The checksum of all parts, including `pieces`.
    checksum: Checksum,
    /// Whether the current file ends at a known log position. If so, each write ends with a *seal*,
    /// an annotation with the checksum so far (`checksum.rs`).
    has_position: bool,
    lease: Arc<FileLease>,
}

impl Worker for WriteWorker {
    type Output = ();

    fn step(&mut self) -> Step<()> {
        let elapsed = |watch: &Stopwatch| Duration::from_micros(watch.elapsed_us());
        match &self.phase {
            Phase::Starting if !self.lease.has_begun() => {
                return Step::ParkFor(lease::POLL_INTERVAL);
            }
            Phase::Starting => self.phase = Phase::Idle(GroupCommit::default(), Stopwatch::start()),
            Phase::Idle(group, watch) => return self.take_batch(*group, elapsed(watch)),
            Phase::Sleeping(watch) => match self.delay().saturating_sub(elapsed(watch)) {
                Duration::ZERO => self.phase = Phase::Working,
                left => return Step::ParkFor(left),
            },
            Phase::Working => match self.batch.jobs.pop_front() {
                Some(job) => self.run_with_appends(job),
                None => {
                    self.write();
                    self.phase = Phase::Committing;
                }
            },
            Phase::Committing => self.commit(),
            Phase::Closing => {
                self.drop_incr_file();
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
        lease: Arc<FileLease>,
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
            batch: WriteBatch::default(),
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

    /// Waits for the clients of `group` until its time is up, and after that for any job. After a
    /// failed write, an empty batch retries it.
    fn take_batch(&mut self, group: GroupCommit, waited: Duration) -> Step<()> {
        let waits_for_group = waited < group.max_wait;
        let writers = if waits_for_group { group.writers } else { 0 };
        if !self.shared.inbox.take(writers, &mut self.batch) {
            if waits_for_group {
                return Step::ParkFor(group.max_wait - waited);
            }
            if self.pieces.is_empty() {
                return Step::Park;
            }
            if waited < RETRY_DELAY {
                return Step::ParkFor(RETRY_DELAY - waited);
            }
        }

        let sleeps = !self.delay().is_zero()
            && self.batch.jobs.iter().any(|job| matches!(job, WriterJob::Append { .. }));
        self.phase = if sleeps { Phase::Sleeping(Stopwatch::start()) } else { Phase::Working };
        Step::Again
    }

    /// Ends a batch. If the syncing worker is in an fsync, it also takes care of the next one.
    fn commit(&mut self) {
        let shared = &*self.shared;
        let sync = lock(&shared.sync);
        let is_due = sync.policy == AppendFsync::Always && sync.is_dirty;
        let sync_time = if is_due && !shared.progress.is_syncing.load(Relaxed) {
            Some(shared.sync_now(sync))
        } else {
            drop(sync);
            None
        };

        let group = shared.inbox.next_group(&self.batch, sync_time);
        shared.progress.write_age_s.store(0, Relaxed);
        shared.waker.wake();
        self.phase = if self.batch.is_last {
            Phase::Closing
        } else {
            Phase::Idle(group, Stopwatch::start())
        };
    }

    /// Runs `job` and the appends that follow it. They only buffer bytes, and each turn of the
    /// event loop may add one. With a step for each, a worker whose steps are slower than those
    /// turns would fall behind without limit.
    fn run_with_appends(&mut self, job: WriterJob) {
        self.run(job);
        while matches!(self.batch.jobs.front(), Some(WriterJob::Append { .. }))
            && let Some(append) = self.batch.jobs.pop_front()
        {
            self.run(append);
        }
    }

    fn run(&mut self, job: WriterJob) {
        match job {
            WriterJob::Append { pieces, end, has_position } => {
                for piece in &pieces {
                    self.checksum.update(piece);
                }
                self.taken_bytes += length(&pieces);
                self.pieces.extend(pieces);
                self.end = end;
                self.has_position = has_position;
                if has_position {
                    self.files.add_checksums();
                }
            }
            WriterJob::Flush => self.write(),
            WriterJob::BeginIncrFile => {
                let begun = self.begin_incr_file();
                self.overlaps_base = begun.is_err();
                if let Err(error) = begun {
                    self.shared.report(WriterEvent::IncrFileFailed(error));
                }
            }
            WriterJob::InstallBase(base) => {
                let installed = self.install_base(&base);
                self.shared.report(WriterEvent::BaseInstalled(installed));
            }
            WriterJob::RemoveHistory => {
                self.shared.report(WriterEvent::HistoryRemoved(self.files.remove_history()));
            }
            WriterJob::Check(done) => {
                self.check_files();
                self.shared.record_synced_length(lock(&self.shared.sync));
                if let Some(done) = done {
                    done.store(true, Release);
                }
            }
            WriterJob::DropIncrFile => self.drop_incr_file(),
            WriterJob::DropUnwritable => {
                let errno = self.shared.progress.write_errno.load(Relaxed);
                if errno != 0 {
                    lock(&self.shared.sync).lost = Some(errno);
                    self.files.wait_for_base();
                    self.drop_incr_file();
                }
            }
        }
    }

    /// Creates a new incremental file at the start of a rewrite, for the changes that the new base
    /// will not contain.
    fn begin_incr_file(&mut self) -> io::Result<()> {
        self.check_files();
        if self.shared.progress.lost_errno.load(Relaxed) != 0 {
            self.files.wait_for_base();
        }
        self.drop_incr_file();
        if !self.pieces.is_empty() {
            // The next base contains the unwritten changes. If they also went to the new file, a
            // load would apply them twice.
            let message =
                "Can't begin a new AOF incr file: some bytes are not written to the last one yet";
            return Err(io::Error::other(message));
        }

        let (file, name) = self.files.begin_incr_file()?;
        log::info!("Creating AOF incr file {name} on background rewrite");
        self.switch_to(Some(file));
        Ok(())
    }

    /// Adds `base` to the manifest, and returns the removed parts. After an error, the base is
    /// removed.
    fn install_base(&mut self, base: &NewBase) -> io::Result<Vec<File>> {
        // If the removal fails, the next start removes the file.
        self.complete_incr_file().inspect_err(|_| _ = disk().remove(&base.path))?;
        let checksums = Some(self.checksum.describe_base(base.crc32c));
        let old_base = self.files.manifest().base().cloned();
        let replaced = self.files.replace_base(&base.path, base.format, 1, checksums);
        // The new manifest is in use even if the last fsync has failed.
        if self.files.manifest().base() != old_base.as_ref() {
            self.checksum.replace_base(base.crc32c);
        }

        let name = replaced?;
        let path = base.path.display();
        log::info!("Successfully renamed the temporary AOF base file {path} into {name}");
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

    /// Fails if the current incremental file does not go with the new base. A file that is not in
    /// the manifest yet must be written and fsynced first, because clients may already have replies
    /// to its commands.
    fn complete_incr_file(&mut self) -> io::Result<()> {
        let refusal = |why: &str| io::Error::other(format!("Can't use the new AOF base: {why}"));
        if self.overlaps_base {
            return Err(refusal("creating its AOF incr file has failed"));
        }
        if !self.files.waits_for_base() {
            return Ok(());
        }

        let synced = self.file.as_ref().map_or(Ok(()), |file| file.sync_data());
        if synced.is_err() || !self.pieces.is_empty() {
            return Err(refusal("writing its AOF incr file has failed"));
        }
        Ok(())
    }

    /// If the AOF is waiting for a base, closes the incremental file and drops the buffered bytes.
    fn drop_incr_file(&mut self) {
        if self.files.waits_for_base() {
            self.switch_to(None);
            self.write();
            self.files.remove_temporary_incr_file();
            self.overlaps_base = true;
        }
    }

    /// The current incremental file, if it is listed in the manifest.
    fn listed_file(&self) -> Option<&File> {
        if self.files.waits_for_base() { None } else { self.file.as_deref() }
    }

    /// Marks the AOF as lost if the manifest or one of its files has been deleted.
    fn check_files(&self) {
        let Some(file) = self.listed_file() else { return };
        let lacks_current = self.files.lacks_incr_file(file);
        if lacks_current || self.files.lacks_file() {
            let mut sync = lock(&self.shared.sync);
            let lost = if lacks_current { &mut sync.lost } else { &mut sync.lost_before };
            lost.get_or_insert(libc::ENOENT);
            self.shared.publish_loss(&sync);
            drop(sync);
            self.shared.waker.wake();
        }
    }

    /// Fsyncs the old incremental file, which is complete, and switches to the new one.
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
        sync.file = self.file.clone();
        sync.written_length = 0;
        sync.new_synced_length = None;
        self.shared.publish_loss(&sync);

        // Closing `old` may take long, so it happens without the lock.
        drop(sync);
        drop(old);
        let progress = &self.shared.progress;
        progress.other_bytes.fetch_add(progress.file_bytes.swap(0, Relaxed), Relaxed);
    }

    /// Writes the buffered bytes and publishes the new offset. After an error, the unwritten bytes
    /// stay buffered for a retry.
    fn write(&mut self) {
        if self.has_position && !self.checksum.is_sealed() {
            self.pieces.push_back(self.checksum.seal().into());
        }
        if self.pieces.is_empty() {
            return self.skip_unwritten();
        }

        let was_syncing = self.shared.progress.is_syncing.load(Relaxed);
        let watch = Stopwatch::start();
        let errno = self.write_pieces().err().map_or(0, |error| errno(&error));
        let progress = &self.shared.progress;
        let slowest = if was_syncing { &progress.write_beside_sync_us } else { &progress.write_us };
        slowest.fetch_max(watch.elapsed_us(), Relaxed);
        progress.write_errno.store(errno, Relaxed);
        if errno != 0 {
            return;
        }

        // Eviction subtracts the unwritten bytes from used_memory, so used_memory must drop first.
        alloc::publish_thread();
        progress.unwritten_bytes.fetch_sub(std::mem::take(&mut self.taken_bytes), Relaxed);
        progress.written.store(self.end, Release);

        let mut sync = lock(&self.shared.sync);
        sync.written = self.end;
        sync.written_length = progress.file_bytes.load(Relaxed);
        // The syncing worker wakes by itself when its next fsync is due, but it has none scheduled
        // if the file was clean.
        if !std::mem::replace(&mut sync.is_dirty, true) && sync.policy == AppendFsync::Everysec {
            drop(sync);
            self.syncer.unpark();
        }
    }

    /// Advances the offsets past log bytes that are not written to the AOF, such as REPLCONF
    /// GETACK, because replies may be waiting for those offsets.
    fn skip_unwritten(&self) {
        let progress = &self.shared.progress;
        let mut sync = lock(&self.shared.sync);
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
            if let Some(piece) = pieces.front_mut() {
                piece.advance(written);
            }
        }
        Ok(())
    }
}
