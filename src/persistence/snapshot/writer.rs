//! The job that writes one snapshot, either to a file or to a stream for other nodes.
//!
//! The event loop holds the [`SnapshotJob`]. The keyspace holds the [`Outbox`], through which it
//! sends the parts of the snapshot to the [`Writer`], a worker thread that compresses, writes and
//! fsyncs them.
//!
//! The *walk* is the keyspace's incremental pass over all keys (`keyspace/snapshot/`). It produces
//! *parts*, which hold copied keys or a *lent* value, one that is shared with the worker instead of
//! copied. For a stream, the worker sends the encoded bytes back to the event loop as *pieces*.
//! Both queues are bounded: the walk slows down when too many parts are unwritten, and the worker
//! pauses when too many pieces are unsent.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use base::alloc;
use base::io::clock;
use base::io::disk::aligned::{Aligned, WRITE_BYTES_MAX};
use base::io::disk::space::SpaceGuard;
use base::io::disk::writeback::Writeback;
use base::io::disk::{Advice, File, ReplaceError, ReplaceStage, Replacement, Synced, disk, parent};
use base::io::net::Waker;
use base::io::worker::{self, Handle, Step, Thread, Unparker, Worker, block_until};
use base::limits::{
    SNAPSHOT_BYTES_MAX, SNAPSHOT_BYTES_NONE, SNAPSHOT_BYTES_SCARCE, SNAPSHOT_STEP_BYTES,
    SYNC_CHUNK_BYTES, SYNC_PIECES_MAX,
};
use base::slots::SlotSet;
use base::text::strerror;
use bytes::Bytes;
use config::version::{REDIS_VERSION, VERSION};
use crc_fast::{CrcAlgorithm, Digest};
use storage::keyspace::Keyspace;
use storage::keyspace::snapshot::{self as walk, RecorderRoom, SnapshotRecorder};
use storage::rdb::writer::{
    FileExtras, FileFormat, FileOptions, FilePart, FileWriter, PartCollector, PartSink,
};
use storage::value::frozen::MemoryMeter;

use super::{
    EndedSnapshot, SnapshotContents, SnapshotEnv, SnapshotOrigin, SnapshotOutcome, SnapshotPaths,
    SnapshotProgress, SnapshotPurpose, file_dialect,
};

/// A stream's worker starts no new part while this many pieces are queued, so that only a large
/// value can make it block in the middle of a step.
const PIECES_AHEAD: usize = SYNC_PIECES_MAX - 4;
/// The walk pauses while this many lent values (shared with the worker instead of copied) are
/// unwritten. A write to a lent value costs a copy, so no value is lent long before it is needed.
const LENT_AHEAD: usize = 4;
/// How often a paused worker checks `Shared::loop_waits`, which is set without unparking it.
const PAUSE: Duration = Duration::from_millis(1);
/// How often a stream's buffer is sent even if it is not full. The receiver gives up after a
/// timeout, so a worker that gets little CPU time must still show that it makes progress.
const STREAM_FLUSH_US: u64 = 250_000;

/// The values of `Shared::decision`.
const OPEN: u8 = 0;
const CANCELLED: u8 = 1;
const COMMITTED: u8 = 2;

/// The state shared by the event loop and the worker.
#[derive(Default)]
struct Shared {
    /// Changes only once: either the event loop cancels, or the worker commits just before the
    /// rename. This keeps a cancellation from racing with the rename.
    decision: AtomicU8,
    /// The total size (`FilePart::weight`) of the parts that are not written yet.
    unwritten_bytes: AtomicUsize,
    /// The number of lent values among those parts.
    unwritten_lent: AtomicUsize,
    /// The memory that frozen tables and lent values keep, and the parts that wait for a table.
    kept: MemoryMeter,
    /// Divides the limits of unwritten bytes (snapshot-limits-divisor).
    divisor: usize,
    keys_written: AtomicU64,
    streamed_bytes: AtomicU64,
    /// Whether the worker takes no more parts.
    is_closed: AtomicBool,
    /// The number of pieces of a stream that the event loop has not taken yet.
    pieces: AtomicUsize,
    /// Whether the event loop is blocked on a worker, which must then not wait for the event loop.
    loop_waits: AtomicBool,
}

impl Shared {
    /// Makes the decision unless one was made earlier, and returns whether this one is in effect.
    fn decide(&self, decision: u8) -> bool {
        match self.decision.compare_exchange(OPEN, decision, AcqRel, Acquire) {
            Ok(_) => true,
            Err(earlier) => earlier == decision,
        }
    }

    fn is(&self, decision: u8) -> bool {
        self.decision.load(Acquire) == decision
    }

    fn unwritten_bytes(&self) -> usize {
        if self.is_closed.load(Acquire) { 0 } else { self.unwritten_bytes.load(Relaxed) }
    }

    /// Classifies the amount of unwritten data, which tells the walk whether to slow down.
    fn room(&self, unwritten_bytes: usize) -> RecorderRoom {
        match unwritten_bytes.saturating_mul(self.divisor) {
            0..SNAPSHOT_BYTES_SCARCE => RecorderRoom::Free,
            SNAPSHOT_BYTES_SCARCE..SNAPSHOT_BYTES_NONE => RecorderRoom::Scarce,
            _ => RecorderRoom::None,
        }
    }

    /// Whether a stream must wait until the event loop has taken some pieces.
    fn is_ahead(&self, pieces_max: usize) -> bool {
        self.pieces.load(Relaxed) >= pieces_max
            && !self.loop_waits.load(Relaxed)
            && !self.is(CANCELLED)
    }

    /// Like [`block_until`], but lets a stream continue even though nobody takes its pieces.
    fn block_loop_until(&self, is_ready: impl FnMut() -> bool) {
        let waited = self.loop_waits.swap(true, Relaxed);
        block_until(is_ready);
        self.loop_waits.store(waited, Relaxed);
    }
}

// ---- the event loop's side

/// Why the event loop has stopped a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Cancel,
    Fail,
}

/// The keys of a snapshot.
pub(super) enum Extent {
    All(Option<SnapshotOrigin>),
    Slots(SlotSet),
}

/// A snapshot that a worker writes. It must end with [`SnapshotJob::finish`] or
/// [`SnapshotJob::abort`].
pub(super) struct SnapshotJob {
    purpose: SnapshotPurpose,
    paths: SnapshotPaths,
    shared: Arc<Shared>,
    worker: Handle<Result<u32, ReplaceError>>,
    pieces: Receiver<Bytes>,
    stop: Option<Stop>,
    /// `Keyspace::dirty` at the start (Redis: dirty_before_bgsave).
    dirty_before: u64,
    /// The part of the progress that the worker does not track.
    progress: SnapshotProgress,
}

impl SnapshotJob {
    /// Starts the worker, and the walk over the keys.
    pub(super) fn start(
        purpose: SnapshotPurpose,
        paths: SnapshotPaths,
        extent: Extent,
        waker: Option<Waker>,
        mut env: SnapshotEnv<'_>,
    ) -> io::Result<SnapshotJob> {
        assert!(env.scripts.running.is_none(), "a snapshot must not begin inside a script");
        let origin = if let Extent::All(origin) = &extent { origin.clone() } else { None };
        let mut options = file_options(purpose, origin, &env);
        options.form.fit_to(env.keyspace);
        let extras = extras(purpose, &mut env);
        let SnapshotEnv { config, keyspace, now, .. } = env;

        let (cpulist, is_incremental) = match purpose {
            SnapshotPurpose::Base | SnapshotPurpose::Backup => {
                (&config.aof_rewrite_cpulist, config.aof_rewrite_incremental_fsync)
            }
            _ => (&config.bgsave_cpulist, config.rdb_save_incremental_fsync),
        };

        let shared = Arc::new(Shared { divisor: options.divisor, ..Shared::default() });
        let (parts, inbox) = channel();
        let (pipe, pieces) = channel();
        let mut thread = Thread::named("snapshot").pinned(cpulist.clone()).low_priority();
        if let Some(waker) = &waker {
            thread = thread.waking(waker.clone());
        }
        let worker = thread.start(Writer {
            state: Some(WriterState::Open {
                options: Box::new(options.clone()),
                pipe,
                is_incremental,
            }),
            purpose,
            paths: paths.clone(),
            key_delay: config.rdb_key_save_delay,
            inbox,
            last: LastPart::default(),
            flushed_us: clock::monotonic_us(),
            crc32c: 0,
            shared: Arc::clone(&shared),
            waker,
        })?;

        let unparker = worker.unparker().clone();
        let outbox = Outbox { parts, shared: Arc::clone(&shared), unparker, is_complete: false };
        let mut collector = PartCollector::begin(keyspace, &options, extras, outbox);
        match extent {
            Extent::Slots(slots) => keyspace.snapshotter().begin_slots(Box::new(collector), slots),
            Extent::All(_) if options.has_keys => {
                keyspace.snapshotter().begin(Box::new(collector));
            }
            Extent::All(_) => collector.end(),
        }

        let progress = SnapshotProgress {
            started_s: now.seconds(),
            keys_total: keyspace.total_keys(),
            ..SnapshotProgress::default()
        };
        let dirty_before = keyspace.dirty;
        Ok(SnapshotJob {
            purpose,
            paths,
            shared,
            worker,
            pieces,
            stop: None,
            dirty_before,
            progress,
        })
    }

    pub(super) fn purpose(&self) -> SnapshotPurpose {
        self.purpose
    }

    pub(super) fn step_bytes(&self) -> usize {
        SNAPSHOT_STEP_BYTES.div_ceil(self.shared.divisor)
    }

    pub(super) fn dirty_before(&self) -> u64 {
        self.dirty_before
    }

    pub(super) fn progress(&self) -> SnapshotProgress {
        let copies_bytes = (self.shared.unwritten_bytes() + self.shared.kept.bytes()) as u64;
        SnapshotProgress {
            keys_written: self.shared.keys_written.load(Relaxed),
            streamed_bytes: self.shared.streamed_bytes.load(Relaxed),
            copies_bytes,
            copies_peak_bytes: self.progress.copies_peak_bytes.max(copies_bytes),
            ..self.progress
        }
    }

    pub(super) fn note_peak(&mut self) {
        self.progress = self.progress();
    }

    pub(super) fn has_pieces(&self) -> bool {
        self.stop != Some(Stop::Cancel) && self.shared.pieces.load(Acquire) > 0
    }

    pub(super) fn next_piece(&self) -> Option<Bytes> {
        if !self.has_pieces() {
            return None;
        }

        let piece = self.pieces.try_recv().ok()?;
        if self.shared.pieces.fetch_sub(1, Relaxed) == PIECES_AHEAD {
            self.worker.unparker().unpark();
        }
        Some(piece)
    }

    /// Whether [`SnapshotJob::finish`] returns at once. A complete stream ends with its last piece.
    pub(super) fn has_ended(&self) -> bool {
        self.worker.is_done() && !(self.shared.is(COMMITTED) && self.has_pieces())
    }

    /// Returns false if the job was cancelled before.
    pub(super) fn cancel(&mut self) -> bool {
        self.stop_worker();
        self.stop.replace(Stop::Cancel) != Some(Stop::Cancel)
    }

    pub(super) fn fail(&mut self) {
        self.stop_worker();
        self.stop.get_or_insert(Stop::Fail);
    }

    /// Stops the worker. If it has already begun to rename an RDB file, waits for it, so that this
    /// file cannot replace a later one.
    fn stop_worker(&self) {
        if self.shared.decide(CANCELLED) {
            self.worker.unparker().unpark();
        } else if self.purpose.replaces_rdb_file() {
            block_until(|| self.worker.is_done());
        }
    }

    /// Copies all remaining keys, and blocks until the worker is done. Setting `stop` cancels.
    pub(super) fn wait(&mut self, keyspace: &mut Keyspace, stop: Option<&AtomicBool>) {
        Arc::clone(&self.shared).block_loop_until(|| {
            while !self.worker.is_done() {
                if stop.is_some_and(|stop| stop.load(Relaxed)) {
                    self.cancel();
                }
                if self.stop.is_some()
                    || keyspace.snapshotter().step(SNAPSHOT_STEP_BYTES) != walk::WalkProgress::More
                {
                    return false;
                }
            }
            true
        });
    }

    /// Returns the result, and logs an error. Blocks until the worker is done.
    pub(super) fn finish(self, keyspace: &mut Keyspace) -> EndedSnapshot {
        let progress = self.progress();
        let changes = self.dirty_before();
        let SnapshotJob { purpose, paths, shared, worker, stop, .. } = self;
        let result = match (worker.join(), stop) {
            (_, Some(Stop::Cancel)) => Ok(SnapshotOutcome::Cancelled),
            (_, Some(Stop::Fail)) if shared.is(CANCELLED) => {
                Err(ReplaceStage::Write.failed()(io::Error::from_raw_os_error(libc::EINTR)))
            }
            _ if shared.is(CANCELLED) => Ok(SnapshotOutcome::Cancelled),
            (written, _) => written.map(|crc32c| SnapshotOutcome::Complete { crc32c }),
        };

        let outcome = result.unwrap_or_else(|failure| {
            log_failure(&failure, &paths);
            SnapshotOutcome::Failed(failure.error.kind())
        });

        if !matches!(outcome, SnapshotOutcome::Complete { .. }) {
            keyspace.snapshotter().cancel();
        }
        EndedSnapshot { purpose, outcome, path: paths.target, progress, changes }
    }

    /// Cancels the job, and waits until its worker is done.
    pub(super) fn abort(mut self) {
        self.cancel();
        // A second panic would abort the process.
        if !std::thread::panicking() {
            let _ = self.worker.join();
        }
    }
}

fn contents(purpose: SnapshotPurpose) -> SnapshotContents {
    if let SnapshotPurpose::ReplicaStream(contents, _) = purpose {
        contents
    } else {
        SnapshotContents::ALL
    }
}

/// Collects the state of the sections, which has no keys.
fn extras(purpose: SnapshotPurpose, env: &mut SnapshotEnv<'_>) -> FileExtras {
    let mut extras = FileExtras::default();
    if purpose != SnapshotPurpose::Slots {
        for section in env.all_sections() {
            section.save(contents(purpose), &mut extras);
        }
    }
    extras
}

fn file_options(
    purpose: SnapshotPurpose,
    origin: Option<SnapshotOrigin>,
    env: &SnapshotEnv<'_>,
) -> FileOptions {
    let config = env.config;
    let now_s = env.now.unix_s();
    let form = match purpose {
        SnapshotPurpose::Base if !config.aof_use_rdb_preamble => {
            FileFormat::Commands { stamp_s: config.aof_timestamp_enabled.then_some(now_s) }
        }
        SnapshotPurpose::Slots => FileFormat::Commands { stamp_s: None },
        SnapshotPurpose::ReplicaFile(dialect) | SnapshotPurpose::ReplicaStream(_, dialect) => {
            FileFormat::Rdb { is_base: false, dialect }
        }
        SnapshotPurpose::Save | SnapshotPurpose::Base | SnapshotPurpose::Backup => {
            FileFormat::Rdb {
                is_base: purpose != SnapshotPurpose::Save,
                dialect: file_dialect(config),
            }
        }
    };

    let contents = contents(purpose);
    FileOptions {
        form,
        compress: config.rdbcompression,
        checksum: config.rdbchecksum && matches!(form, FileFormat::Rdb { .. }),
        redis_version: REDIS_VERSION,
        own_version: VERSION,
        created_s: now_s,
        used_memory: alloc::used_memory(),
        position: if purpose == SnapshotPurpose::Base { None } else { origin },
        has_keys: contents.keys,
        shard_entries: match env.cluster {
            Some((cluster, end)) if contents.keys && purpose != SnapshotPurpose::Slots => {
                cluster.snapshot_entries(end)
            }
            _ => Vec::new(),
        },
        divisor: config.snapshot_limits_divisor as usize,
    }
}

fn log_failure(ReplaceError { stage, error }: &ReplaceError, paths: &SnapshotPaths) {
    let reason = strerror(error);
    let temporary = paths.temporary.display();
    let target = paths.target.display();
    match stage {
        ReplaceStage::Open => {
            log::warn!("Failed opening the temp RDB file {temporary} for saving: {reason}")
        }
        ReplaceStage::Write | ReplaceStage::Sync => {
            log::warn!("Write error while saving DB to the disk({stage:?}): {reason}");
        }
        ReplaceStage::Rename => log::warn!(
            "Error moving temp DB file {temporary} on the final destination {target}: {reason}"
        ),
        ReplaceStage::SyncDirectory => {
            log::warn!("Failed to fsync directory while saving DB: {reason}")
        }
    }
}

/// Sends the parts of a snapshot to the worker. Dropping it before the last part cancels the job.
struct Outbox {
    parts: Sender<FilePart>,
    shared: Arc<Shared>,
    unparker: Unparker,
    is_complete: bool,
}

impl PartSink for Outbox {
    fn send(&mut self, part: FilePart) {
        let has_room = || self.shared.unwritten_bytes() <= SNAPSHOT_BYTES_MAX;
        if !has_room() {
            self.shared.block_loop_until(has_room);
        }

        self.is_complete = matches!(part, FilePart::End);
        self.shared.unwritten_bytes.fetch_add(part.weight(), Relaxed);
        self.shared.unwritten_lent.fetch_add(matches!(part, FilePart::Lent(..)).into(), Relaxed);
        // A worker that is done needs no more parts.
        let _ = self.parts.send(part);
        self.unparker.unpark();
    }

    fn room(&self, held_bytes: usize) -> RecorderRoom {
        let shared = &self.shared;
        let lends =
            shared.unwritten_lent.load(Relaxed) < LENT_AHEAD || shared.is_closed.load(Acquire);
        let floor = if lends { RecorderRoom::Free } else { RecorderRoom::Scarce };
        shared.room(shared.unwritten_bytes() + held_bytes).max(floor)
    }

    fn meter(&self) -> MemoryMeter {
        self.shared.kept.clone()
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        // A worker that has failed keeps its error.
        if !self.is_complete && !self.shared.is_closed.load(Acquire) {
            self.shared.decide(CANCELLED);
            self.unparker.unpark();
        }
    }
}

// ---- the worker

type Encoder = FileWriter<Aligned<BufWriter<Sink>>>;

/// The next step of the worker. Dropping a state before the rename removes the temporary file.
enum WriterState {
    Open { options: Box<FileOptions>, pipe: Sender<Bytes>, is_incremental: bool },
    Write(Box<Encoder>),
    Sync(Replacement),
    Rename(Synced),
    SyncDirectory,
}

/// The part that was written last. It counts as unwritten until `rdb-key-save-delay` is over.
#[derive(Default)]
struct LastPart {
    weight: usize,
    was_lent: bool,
    /// The keys whose delay has not begun.
    keys: u64,
    /// The keys whose delay ends at `until_us`.
    delayed_keys: u64,
    until_us: u64,
}

/// The worker. Its result is the CRC-32C of the file, which is meaningless after a cancellation.
struct Writer {
    /// `None` after the last step.
    state: Option<WriterState>,
    purpose: SnapshotPurpose,
    paths: SnapshotPaths,
    /// `rdb-key-save-delay`: microseconds per key, or if negative, keys per microsecond.
    key_delay: i32,
    inbox: Receiver<FilePart>,
    last: LastPart,
    /// When the buffer of a stream was last flushed because of [`STREAM_FLUSH_US`].
    flushed_us: u64,
    crc32c: u32,
    shared: Arc<Shared>,
    waker: Option<Waker>,
}

impl Worker for Writer {
    type Output = Result<u32, ReplaceError>;

    fn step(&mut self) -> Step<Self::Output> {
        let mut part = None;
        if matches!(self.state, Some(WriterState::Write(_))) && !self.shared.is(CANCELLED) {
            if let Some(delay) = self.release_last_part() {
                return Step::ParkFor(delay);
            }
            if self.shared.is_ahead(PIECES_AHEAD) {
                return Step::ParkFor(PAUSE);
            }
            let Ok(next) = self.inbox.try_recv() else { return Step::Park };
            part = Some(next);
        }

        let state = self.state.take().expect("no step follows the last");
        match self.advance(state, part) {
            Ok(Some(state)) => {
                self.state = Some(state);
                Step::Again
            }
            ended => {
                self.shared.is_closed.store(true, Release);
                Step::Done(ended.map(|_| self.crc32c))
            }
        }
    }
}

impl Writer {
    /// Performs one disk operation, and returns the next state. Returns `None` when done or
    /// cancelled.
    fn advance(
        &mut self,
        state: WriterState,
        part: Option<FilePart>,
    ) -> Result<Option<WriterState>, ReplaceError> {
        Ok(match (state, part) {
            _ if self.shared.is(CANCELLED) => None,
            (WriterState::Open { options, pipe, is_incremental }, _) => {
                let sink =
                    BufWriter::with_capacity(WRITE_BYTES_MAX, self.open(pipe, is_incremental)?);
                Some(WriterState::Write(Box::new(FileWriter::new(Aligned::new(sink), &options))))
            }
            (WriterState::Write(encoder), part) => {
                self.write(encoder, part.expect("only a cancel ends the wait for a part"))?
            }
            (WriterState::Sync(new), _) => {
                let synced = new.sync()?;
                uncache(self.purpose, synced.file(), 0..synced.file().bytes_now().unwrap_or(0));
                Some(WriterState::Rename(synced))
            }
            (WriterState::Rename(synced), _) if self.shared.decide(COMMITTED) => {
                // Closing the file frees a descriptor for syncing the directory.
                drop(synced.rename(&self.paths.target)?);
                Some(WriterState::SyncDirectory)
            }
            (WriterState::Rename(_), _) => None,
            (WriterState::SyncDirectory, _) => {
                let synced = disk().sync_directory(parent(&self.paths.target));
                synced.map_err(ReplaceStage::SyncDirectory.failed())?;
                None
            }
        })
    }

    fn is_stream(&self) -> bool {
        matches!(self.purpose, SnapshotPurpose::ReplicaStream(..) | SnapshotPurpose::Slots)
    }

    fn open(&self, pipe: Sender<Bytes>, is_incremental: bool) -> Result<Sink, ReplaceError> {
        let target = if self.is_stream() {
            Target::Stream(pipe, self.waker.clone())
        } else {
            Target::File(Box::new(GrowingFile {
                new: Replacement::create(self.paths.temporary.clone())?,
                purpose: self.purpose,
                space: SpaceGuard::default(),
                writeback: is_incremental.then(Writeback::default),
                digest: Digest::new(CrcAlgorithm::Crc32Iscsi),
            }))
        };
        Ok(Sink { target, shared: Arc::clone(&self.shared) })
    }

    fn write(
        &mut self,
        mut encoder: Box<Encoder>,
        part: FilePart,
    ) -> Result<Option<WriterState>, ReplaceError> {
        let weight = part.weight();
        let was_lent = matches!(part, FilePart::Lent(..));
        let is_end = matches!(part, FilePart::End);
        let keys = encoder.write(part).map_err(ReplaceStage::Write.failed())?;
        let now_us = clock::monotonic_us();
        self.last = LastPart { weight, was_lent, keys, delayed_keys: 0, until_us: now_us };

        if !is_end {
            if self.is_stream() && now_us >= self.flushed_us + STREAM_FLUSH_US {
                self.flushed_us = now_us;
                encoder.flush().map_err(ReplaceStage::Write.failed())?;
            }
            return Ok(Some(WriterState::Write(encoder)));
        }
        // The last part has flushed the buffer.
        Ok(match encoder.into_inner().into_inner().into_parts().0.target {
            Target::File(file) => {
                self.crc32c = file.digest.finalize() as u32;
                Some(WriterState::Sync(file.new))
            }
            Target::Stream(..) => {
                self.shared.decide(COMMITTED);
                None
            }
        })
    }

    /// Counts the last part as written, or returns the rest of its delay.
    fn release_last_part(&mut self) -> Option<Duration> {
        let last = &mut self.last;
        let delay = u64::from(self.key_delay.unsigned_abs());
        while last.keys + last.delayed_keys > 0 {
            let now_us = clock::monotonic_us();
            if now_us < last.until_us {
                return Some(Duration::from_micros(last.until_us - now_us));
            }

            self.shared.keys_written.fetch_add(last.delayed_keys, Relaxed);
            let (keys, delay_us) = if self.key_delay > 0 {
                (last.keys.min(1), delay)
            } else {
                (last.keys, last.keys.checked_div(delay).unwrap_or(0))
            };
            last.keys -= keys;
            last.delayed_keys = keys;
            // Each delay follows the previous deadline, not the present time. Otherwise a thread
            // that wakes up late would lose that time for every key, and send nothing meanwhile.
            last.until_us += delay_us;
        }

        let LastPart { weight, was_lent, .. } = std::mem::take(last);
        let before = self.shared.unwritten_bytes.fetch_sub(weight, Relaxed);
        let lent_before = self.shared.unwritten_lent.fetch_sub(was_lent.into(), Relaxed);
        let is_free = |bytes| self.shared.room(bytes) == RecorderRoom::Free;
        let walk_can_resume = (was_lent && lent_before == LENT_AHEAD)
            || (!is_free(before) && is_free(before - weight));
        if walk_can_resume && let Some(waker) = &self.waker {
            waker.wake();
        }
        None
    }
}

/// Receives the encoded bytes. After a cancellation every write fails, which cuts a large value
/// short.
struct Sink {
    target: Target,
    shared: Arc<Shared>,
}

enum Target {
    File(Box<GrowingFile>),
    Stream(Sender<Bytes>, Option<Waker>),
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.shared.is(CANCELLED) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        match &mut self.target {
            Target::File(file) => file.write(bytes),
            Target::Stream(pipe, waker) => {
                let bytes = &bytes[..bytes.len().min(SYNC_CHUNK_BYTES)];
                worker::throttle(|| self.shared.is_ahead(SYNC_PIECES_MAX));
                self.shared.streamed_bytes.fetch_add(bytes.len() as u64, Relaxed);
                pipe.send(Bytes::copy_from_slice(bytes)).map_err(|_| ErrorKind::BrokenPipe)?;
                self.shared.pieces.fetch_add(1, Release);
                if let Some(waker) = waker {
                    waker.wake();
                }
                Ok(bytes.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file whose data is written back to disk as it grows, and then dropped from the page cache.
struct GrowingFile {
    new: Replacement,
    purpose: SnapshotPurpose,
    space: SpaceGuard,
    /// `None` without `rdb-save-incremental-fsync` or `aof-rewrite-incremental-fsync`.
    writeback: Option<Writeback>,
    digest: Digest,
}

impl GrowingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.new.file();
        self.space.claim(file, bytes.len())?;
        let count = file.write(bytes)?;
        self.digest.update(&bytes[..count]);
        if let Some(writeback) = &mut self.writeback {
            uncache(self.purpose, file, writeback.advance(file, count)?);
        }
        Ok(count)
    }
}

/// Removes a range from the page cache, unless replicas get the file soon.
fn uncache(purpose: SnapshotPurpose, file: &File, range: Range<u64>) {
    if !matches!(purpose, SnapshotPurpose::ReplicaFile(_)) {
        // Some file systems do not support `fadvise`.
        let _ = file.advise(Advice::Uncache, range);
    }
}
