//! The job that writes one snapshot, to a file or to a stream for other nodes. The loop has the
//! [`Job`]. The keyspace has the [`Outbox`], and sends the parts of the snapshot through it. The
//! [`Writer`] is the worker that compresses, writes and syncs them.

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
use base::io::disk::space::Space;
use base::io::disk::writeback::Writeback;
use base::io::disk::{Advice, File, ReplaceError, Replacement, Stage, Synced, disk, parent};
use base::io::net::Waker;
use base::io::worker::{self, Handle, Step, Thread, Unparker, Worker, block_until};
use base::limits::{
    SNAPSHOT_BYTES_MAX, SNAPSHOT_BYTES_NONE, SNAPSHOT_BYTES_SCARCE, SNAPSHOT_STEP_BYTES,
    SYNC_CHUNK_BYTES, SYNC_PIECES_MAX,
};
use base::slots::SlotSet;
use base::text::strerror;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use storage::keyspace::Keyspace;
use storage::keyspace::snapshot::{self as walk, Accesses, Recorder, Room};
use storage::rdb::writer::{Collector, Extras, FileOptions, FileWriter, Form, Part, Parts};
use storage::value::frozen::Meter;

use super::{Contents, Ended, Env, Origin, Outcome, Paths, Progress, Purpose, file_dialect};
use crate::config::MaxmemoryPolicy;
use crate::config::version::{REDIS_VERSION, VERSION};

/// The worker of a stream begins no part while this many pieces wait. So only a large value makes
/// the worker wait inside a step.
const PIECES_AHEAD: usize = SYNC_PIECES_MAX - 4;
/// The walk pauses while this many lent values are unwritten. Writes to a lent value cost copies,
/// so the walk lends none long before its turn.
const LENT_AHEAD: usize = 4;
/// How often such a worker checks `Shared::loop_waits`, which the loop sets without an unpark.
const PAUSE: Duration = Duration::from_millis(1);

/// The values of `Shared::decision`.
const OPEN: u8 = 0;
const CANCELLED: u8 = 1;
const COMMITTED: u8 = 2;

/// The state that the loop and the worker share.
#[derive(Default)]
struct Shared {
    /// Changes once: the loop cancels, or the worker commits before the rename. So a cancel and a
    /// rename never race.
    decision: AtomicU8,
    /// The weight of the parts that are not written yet.
    unwritten_bytes: AtomicUsize,
    unwritten_lent: AtomicUsize,
    /// The memory that frozen tables and lent values keep, and the parts that wait for a table.
    kept: Meter,
    /// Divides the limits of unwritten bytes (snapshot-limits-divisor).
    divisor: usize,
    keys_written: AtomicU64,
    streamed_bytes: AtomicU64,
    /// Whether the worker takes no more parts.
    is_closed: AtomicBool,
    /// The number of pieces of a stream that the loop has not taken yet.
    pieces: AtomicUsize,
    /// Whether the loop waits for a worker. Then the worker must not wait for the loop.
    loop_waits: AtomicBool,
}

impl Shared {
    /// Returns whether this decision holds.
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

    fn room(&self, unwritten_bytes: usize) -> Room {
        match unwritten_bytes.saturating_mul(self.divisor) {
            0..SNAPSHOT_BYTES_SCARCE => Room::Free,
            SNAPSHOT_BYTES_SCARCE..SNAPSHOT_BYTES_NONE => Room::Scarce,
            _ => Room::None,
        }
    }

    /// Whether a stream must wait until the loop has taken some pieces.
    fn is_ahead(&self, pieces_max: usize) -> bool {
        self.pieces.load(Relaxed) >= pieces_max
            && !self.loop_waits.load(Relaxed)
            && !self.is(CANCELLED)
    }

    /// Like [`block_until`], but a stream continues although the loop takes no pieces.
    fn block_loop_until(&self, is_ready: impl FnMut() -> bool) {
        let waited = self.loop_waits.swap(true, Relaxed);
        block_until(is_ready);
        self.loop_waits.store(waited, Relaxed);
    }
}

// ---- the loop's side

/// Why the loop has stopped a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Cancel,
    Fail,
}

/// The keys of a snapshot.
pub(super) enum Extent {
    All(Option<Origin>),
    Slots(SlotSet),
}

/// A snapshot that a worker writes. It must end with [`Job::finish`] or [`Job::abort`].
pub(super) struct Job {
    purpose: Purpose,
    paths: Paths,
    shared: Arc<Shared>,
    worker: Handle<Result<u32, ReplaceError>>,
    pieces: Receiver<Bytes>,
    stop: Option<Stop>,
    /// `Keyspace::dirty` at the start (Redis: dirty_before_bgsave).
    dirty_before: u64,
    /// The figures that the worker does not count.
    progress: Progress,
}

impl Job {
    /// Starts the worker, and the walk over the keys.
    pub(super) fn start(
        purpose: Purpose,
        paths: Paths,
        extent: Extent,
        waker: Option<Waker>,
        mut env: Env<'_>,
    ) -> io::Result<Job> {
        assert!(env.scripts.running.is_none(), "a snapshot must not begin inside a script");
        let origin = if let Extent::All(origin) = &extent { origin.clone() } else { None };
        let options = file_options(purpose, origin, &env);
        let extras = extras(purpose, &mut env);
        let Env { config, keyspace, now, .. } = env;
        let (cpulist, is_incremental) = match purpose {
            Purpose::Base => (&config.aof_rewrite_cpulist, config.aof_rewrite_incremental_fsync),
            _ => (&config.bgsave_cpulist, config.rdb_save_incremental_fsync),
        };
        let shared = Arc::new(Shared { divisor: options.divisor, ..Shared::default() });
        let ((parts, inbox), (pipe, pieces)) = (channel(), channel());
        let mut thread = Thread::named("snapshot").pinned(cpulist.clone()).low_priority();
        if let Some(waker) = &waker {
            thread = thread.waking(waker.clone());
        }
        let worker = thread.start(Writer {
            state: Some(State::Open { options: Box::new(options.clone()), pipe, is_incremental }),
            purpose,
            paths: paths.clone(),
            key_delay: config.rdb_key_save_delay,
            inbox,
            last: LastPart::default(),
            crc32c: 0,
            shared: Arc::clone(&shared),
            waker,
        })?;
        let unparker = worker.unparker().clone();
        let outbox = Outbox { parts, shared: Arc::clone(&shared), unparker, is_complete: false };
        let mut collector = Collector::begin(keyspace, &options, extras, outbox);
        match extent {
            Extent::Slots(slots) => keyspace.snapshotter().begin_slots(Box::new(collector), slots),
            Extent::All(_) if options.has_keys => {
                keyspace
                    .snapshotter()
                    .begin(Box::new(collector), accesses(config.maxmemory_policy));
            }
            Extent::All(_) => collector.end(),
        }
        let (started_s, keys_total) = (now.seconds(), keyspace.total_keys());
        let progress = Progress { started_s, keys_total, ..Progress::default() };
        let dirty_before = keyspace.dirty;
        Ok(Job { purpose, paths, shared, worker, pieces, stop: None, dirty_before, progress })
    }

    pub(super) fn purpose(&self) -> Purpose {
        self.purpose
    }

    pub(super) fn step_bytes(&self) -> usize {
        SNAPSHOT_STEP_BYTES.div_ceil(self.shared.divisor)
    }

    pub(super) fn dirty_before(&self) -> u64 {
        self.dirty_before
    }

    pub(super) fn progress(&self) -> Progress {
        let copies_bytes = (self.shared.unwritten_bytes() + self.shared.kept.bytes()) as u64;
        Progress {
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
        let piece = self.has_pieces().then(|| self.pieces.try_recv().ok())??;
        if self.shared.pieces.fetch_sub(1, Relaxed) == PIECES_AHEAD {
            self.worker.unparker().unpark();
        }
        Some(piece)
    }

    /// Whether [`Job::finish`] returns at once. A complete stream ends with its last piece.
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

    /// If the rename of an RDB file has begun, waits for it. So this file cannot replace a later
    /// one.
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
                    || keyspace.snapshotter().step(SNAPSHOT_STEP_BYTES) != walk::Step::More
                {
                    return false;
                }
            }
            true
        });
    }

    /// Returns the result, and logs an error. Blocks until the worker is done.
    pub(super) fn finish(self, keyspace: &mut Keyspace) -> Ended {
        let progress = self.progress();
        let Job { purpose, paths, shared, worker, stop, .. } = self;
        let result = match (worker.join(), stop) {
            (_, Some(Stop::Cancel)) => Ok(Outcome::Cancelled),
            (_, Some(Stop::Fail)) if shared.is(CANCELLED) => {
                Err(Stage::Write.failed()(io::Error::from_raw_os_error(libc::EINTR)))
            }
            _ if shared.is(CANCELLED) => Ok(Outcome::Cancelled),
            (written, _) => written.map(|crc32c| Outcome::Complete { crc32c }),
        };
        let outcome = result.unwrap_or_else(|failure| {
            log_failure(&failure, &paths);
            Outcome::Failed(failure.error.kind())
        });
        if !matches!(outcome, Outcome::Complete { .. }) {
            keyspace.snapshotter().cancel();
        }
        Ended { purpose, outcome, path: paths.target, progress }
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

fn contents(purpose: Purpose) -> Contents {
    if let Purpose::ReplicaStream(contents, _) = purpose { contents } else { Contents::ALL }
}

fn extras(purpose: Purpose, env: &mut Env<'_>) -> Extras {
    let mut extras = Extras::default();
    if purpose != Purpose::Slots {
        env.keyless().iter().for_each(|data| data.save(contents(purpose), &mut extras));
    }
    extras
}

fn file_options(purpose: Purpose, origin: Option<Origin>, env: &Env<'_>) -> FileOptions {
    let (config, now_s) = (env.config, env.now.unix_s());
    let form = match purpose {
        Purpose::Base if !config.aof_use_rdb_preamble => {
            Form::Commands { stamp_s: config.aof_timestamp_enabled.then_some(now_s) }
        }
        Purpose::Slots => Form::Commands { stamp_s: None },
        Purpose::ReplicaFile(dialect) | Purpose::ReplicaStream(_, dialect) => {
            Form::Rdb { is_base: false, dialect }
        }
        Purpose::Save | Purpose::Base => {
            Form::Rdb { is_base: purpose == Purpose::Base, dialect: file_dialect(config) }
        }
    };
    let contents = contents(purpose);
    FileOptions {
        form,
        compress: config.rdbcompression,
        checksum: config.rdbchecksum && matches!(form, Form::Rdb { .. }),
        redis_version: REDIS_VERSION,
        own_version: VERSION,
        created_s: now_s,
        used_memory: alloc::used_memory(),
        position: if purpose == Purpose::Base { None } else { origin },
        has_keys: contents.keys,
        shard_entries: match env.cluster {
            Some((cluster, end)) if contents.keys && purpose != Purpose::Slots => {
                cluster.snapshot_entries(end)
            }
            _ => Vec::new(),
        },
        divisor: config.snapshot_limits_divisor as usize,
    }
}

fn accesses(policy: MaxmemoryPolicy) -> Accesses {
    match policy {
        MaxmemoryPolicy::AllkeysLru
        | MaxmemoryPolicy::VolatileLru
        | MaxmemoryPolicy::AllkeysLrm
        | MaxmemoryPolicy::VolatileLrm => Accesses::Idle,
        MaxmemoryPolicy::AllkeysLfu | MaxmemoryPolicy::VolatileLfu => Accesses::Frequency,
        MaxmemoryPolicy::AllkeysRandom
        | MaxmemoryPolicy::VolatileRandom
        | MaxmemoryPolicy::VolatileTtl
        | MaxmemoryPolicy::Noeviction => Accesses::None,
    }
}

fn log_failure(ReplaceError { stage, error }: &ReplaceError, paths: &Paths) {
    let (words, temporary, target) =
        (strerror(error), paths.temporary.display(), paths.target.display());
    match stage {
        Stage::Open => {
            log::warn!("Failed opening the temp RDB file {temporary} for saving: {words}")
        }
        Stage::Write | Stage::Sync => {
            log::warn!("Write error while saving DB to the disk({stage:?}): {words}");
        }
        Stage::Rename => log::warn!(
            "Error moving temp DB file {temporary} on the final destination {target}: {words}"
        ),
        Stage::SyncDirectory => log::warn!("Failed to fsync directory while saving DB: {words}"),
    }
}

/// Sends the parts of a snapshot to the worker. Dropping it before the last part cancels the job.
struct Outbox {
    parts: Sender<Part>,
    shared: Arc<Shared>,
    unparker: Unparker,
    is_complete: bool,
}

impl Parts for Outbox {
    fn send(&mut self, part: Part) {
        let has_room = || self.shared.unwritten_bytes() <= SNAPSHOT_BYTES_MAX;
        if !has_room() {
            self.shared.block_loop_until(has_room);
        }
        self.is_complete = matches!(part, Part::End);
        self.shared.unwritten_bytes.fetch_add(part.weight(), Relaxed);
        self.shared.unwritten_lent.fetch_add(matches!(part, Part::Lent(..)).into(), Relaxed);
        // A worker that is done needs no more parts.
        let _ = self.parts.send(part);
        self.unparker.unpark();
    }

    fn room(&self, held_bytes: usize) -> Room {
        let shared = &self.shared;
        let lends =
            shared.unwritten_lent.load(Relaxed) < LENT_AHEAD || shared.is_closed.load(Acquire);
        let least = if lends { Room::Free } else { Room::Scarce };
        shared.room(shared.unwritten_bytes() + held_bytes).max(least)
    }

    fn meter(&self) -> Meter {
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
enum State {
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

/// The result is the CRC-32C of a file. After a cancel, the result has no meaning.
struct Writer {
    /// `None` after the last step.
    state: Option<State>,
    purpose: Purpose,
    paths: Paths,
    /// `rdb-key-save-delay`: microseconds per key, or if negative, keys per microsecond.
    key_delay: i32,
    inbox: Receiver<Part>,
    last: LastPart,
    crc32c: u32,
    shared: Arc<Shared>,
    waker: Option<Waker>,
}

impl Worker for Writer {
    type Output = Result<u32, ReplaceError>;

    fn step(&mut self) -> Step<Self::Output> {
        let mut part = None;
        if matches!(self.state, Some(State::Write(_))) && !self.shared.is(CANCELLED) {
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
    /// Does one operation on the disk. Returns `None` at the end, and after a cancel.
    fn advance(&mut self, state: State, part: Option<Part>) -> Result<Option<State>, ReplaceError> {
        Ok(match (state, part) {
            _ if self.shared.is(CANCELLED) => None,
            (State::Open { options, pipe, is_incremental }, _) => {
                let sink =
                    BufWriter::with_capacity(WRITE_BYTES_MAX, self.open(pipe, is_incremental)?);
                Some(State::Write(Box::new(FileWriter::new(Aligned::new(sink), &options))))
            }
            (State::Write(encoder), part) => {
                self.write(encoder, part.expect("only a cancel ends the wait for a part"))?
            }
            (State::Sync(new), _) => {
                let synced = new.sync()?;
                uncache(self.purpose, synced.file(), 0..synced.file().bytes_now().unwrap_or(0));
                Some(State::Rename(synced))
            }
            (State::Rename(synced), _) if self.shared.decide(COMMITTED) => {
                // Closing the file frees a descriptor for syncing the directory.
                drop(synced.rename(&self.paths.target)?);
                Some(State::SyncDirectory)
            }
            (State::Rename(_), _) => None,
            (State::SyncDirectory, _) => {
                let synced = disk().sync_directory(parent(&self.paths.target));
                synced.map_err(Stage::SyncDirectory.failed())?;
                None
            }
        })
    }

    fn open(&self, pipe: Sender<Bytes>, is_incremental: bool) -> Result<Sink, ReplaceError> {
        let target = match self.purpose {
            Purpose::ReplicaStream(..) | Purpose::Slots => Target::Stream(pipe, self.waker.clone()),
            purpose => Target::File(Box::new(GrowingFile {
                new: Replacement::create(self.paths.temporary.clone())?,
                purpose,
                space: Space::default(),
                writeback: is_incremental.then(Writeback::default),
                digest: Digest::new(CrcAlgorithm::Crc32Iscsi),
            })),
        };
        Ok(Sink { target, shared: Arc::clone(&self.shared) })
    }

    fn write(
        &mut self,
        mut encoder: Box<Encoder>,
        part: Part,
    ) -> Result<Option<State>, ReplaceError> {
        let (weight, was_lent) = (part.weight(), matches!(part, Part::Lent(..)));
        let is_end = matches!(part, Part::End);
        let keys = encoder.write(part).map_err(Stage::Write.failed())?;
        self.last = LastPart { weight, was_lent, keys, ..LastPart::default() };
        if !is_end {
            return Ok(Some(State::Write(encoder)));
        }
        // The last part has flushed the buffer.
        Ok(match encoder.into_inner().into_inner().into_parts().0.target {
            Target::File(file) => {
                self.crc32c = file.digest.finalize() as u32;
                Some(State::Sync(file.new))
            }
            Target::Stream(..) => {
                self.shared.decide(COMMITTED);
                None
            }
        })
    }

    /// Counts the last part as written, or returns the rest of its delay.
    fn release_last_part(&mut self) -> Option<Duration> {
        let (last, delay) = (&mut self.last, u64::from(self.key_delay.unsigned_abs()));
        while last.keys + last.delayed_keys > 0 {
            let now_us = clock::monotonic_us();
            if now_us < last.until_us {
                return Some(Duration::from_micros(last.until_us - now_us));
            }
            self.shared.keys_written.fetch_add(last.delayed_keys, Relaxed);
            let (keys, delay_us) = match self.key_delay > 0 {
                true => (last.keys.min(1), delay),
                false => (last.keys, last.keys.checked_div(delay).unwrap_or(0)),
            };
            (last.keys, last.delayed_keys, last.until_us) =
                (last.keys - keys, keys, now_us + delay_us);
        }
        let LastPart { weight, was_lent, .. } = std::mem::take(last);
        let before = self.shared.unwritten_bytes.fetch_sub(weight, Relaxed);
        let lent_before = self.shared.unwritten_lent.fetch_sub(was_lent.into(), Relaxed);
        let is_free = |bytes| self.shared.room(bytes) == Room::Free;
        if was_lent && lent_before == LENT_AHEAD || !is_free(before) && is_free(before - weight) {
            self.waker.iter().for_each(Waker::wake);
        }
        None
    }
}

/// Takes the encoded bytes. After a cancel, every write fails, so a large value ends early.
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
                waker.iter().for_each(Waker::wake);
                Ok(bytes.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that goes to the disk while it grows, and then leaves the page cache.
struct GrowingFile {
    new: Replacement,
    purpose: Purpose,
    space: Space,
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
fn uncache(purpose: Purpose, file: &File, range: Range<u64>) {
    if !matches!(purpose, Purpose::ReplicaFile(_)) {
        // Some file systems do not support `fadvise`.
        let _ = file.advise(Advice::Uncache, range);
    }
}
