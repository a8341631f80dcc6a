//! Writes and loads snapshots, which contain all keys and functions at one point in time.
//!
//! [`Snapshots`] owns the background snapshot, the progress of a load, the save points, and the
//! statistics for INFO. The same kind of job serves every [`SnapshotPurpose`]: a caller uses
//! [`Snapshots::start`], and gets the result from [`Snapshots::poll`]. Likewise, [`SnapshotLoader`]
//! loads every kind of snapshot: the RDB file, the base of an AOF, and a full sync from a primary.
//!
//! Unlike Redis, the node does not fork. In each event-loop iteration, it copies some keys
//! (`keyspace/snapshot/`) and sends them to a worker thread, which compresses and writes them. SAVE
//! uses the same job, but blocks the event loop until the file is complete. Because the disk may be
//! slow, the memory for unwritten copies is limited in three stages (`SNAPSHOT_BYTES_SCARCE` and
//! the limits after it).
//!
//! Invariants:
//! - At most one snapshot is written in the background. It keeps that place until `poll` has
//!   returned its result, even if it was cancelled.
//! - A file is renamed to its final name only after it is fsynced. A cancelled file never replaces
//!   a later one.
//! - A load at startup modifies no file until the whole snapshot has been understood.
//!
//! | file | purpose |
//! |---|---|
//! | `mod.rs` | when a snapshot starts, and what its end means |
//! | `writer.rs` | the job and its worker |
//! | `pieces.rs` | buffers a snapshot of slots for a slow receiver |
//! | `loader.rs` | puts the items of a snapshot into the keyspace, in slices |
//! | `section.rs` | the state without keys that a snapshot contains, such as function libraries |
//! | `rdb_file.rs` | loads the node's RDB file, at startup and for DEBUG RELOAD |
//! | `validator.rs` | reads a snapshot without loading it, before a replica removes its data |
//! | `skipped.rs` | refuses or skips keys whose types this server does not support |
//! | `paths.rs` | the names of temporary files, and their removal after a crash |
//!
//! `rdb/version.rs` has the versions and dialects of Redis and Valkey.

mod loader;
mod paths;
mod pieces;
mod rdb_file;
pub mod section;
mod skipped;
mod validator;
mod writer;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use base::io::budget::{TimeShare, TimeSlice};
use base::io::clock::{self, Now};
use base::io::net::Waker;
use base::io::worker::block_until;
use base::limits::SNAPSHOT_STEP_BYTES;
use base::slots::SlotSet;
use base::text::strerror;
use bytes::Bytes;
use cluster::Cluster;
use config::{Config, RdbFamily, SavePoint};
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::keyspace::snapshot::WalkProgress;
use storage::log::LogPosition;
use storage::rdb::RdbDialect;

pub use self::loader::{
    LoadError, LoadOptions, LoadOutcome, LoadProgress, SnapshotLoader, announced_keys,
};
pub use self::paths::{SnapshotPaths, remove_leftovers};
pub use self::pieces::SnapshotPieces;
use self::rdb_file::FileLoad;
pub use self::rdb_file::{FileSlice, is_intact_file};
use self::section::Sections;
pub use self::skipped::Skipped;
pub use self::validator::SnapshotValidator;
use self::writer::{Extent, SnapshotJob};

/// The delay between a failed snapshot and the next automatic one (Redis:
/// CONFIG_BGSAVE_RETRY_DELAY).
const RETRY_SECONDS: u64 = 5;
/// The shortest time slice for copying keys, and so the latency that a snapshot adds on an idle
/// node.
const SLICE_US_MIN: u64 = 10;

/// The parts of the node that a snapshot is taken from, or loaded into.
pub struct SnapshotEnv<'a> {
    pub config: &'a Config,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub sections: Sections<'a>,
    /// The cluster, and the offset at which the log ends.
    pub cluster: Option<(&'a Cluster, u64)>,
    pub now: Now,
}

/// The position of a snapshot in the log, and the database that the log has selected there.
pub type SnapshotOrigin = (LogPosition, usize);

/// What a snapshot contains. A replica may ask for less than everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotContents {
    pub keys: bool,
    pub functions: bool,
}

impl SnapshotContents {
    pub const ALL: SnapshotContents = SnapshotContents { keys: true, functions: true };
}

/// The dialect for files and payloads whose reader is unknown (`rdb-family`).
pub fn file_dialect(config: &Config) -> RdbDialect {
    match config.rdb_family {
        RdbFamily::Redis => RdbDialect::Redis,
        RdbFamily::Valkey => RdbDialect::Valkey,
    }
}

/// Why a snapshot is written. The purpose decides its format and where it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPurpose {
    /// The RDB file.
    Save,
    /// The RDB file, which stays in the page cache because replicas get it next.
    ReplicaFile(RdbDialect),
    /// Bytes for replicas, from [`Snapshots::next_piece`].
    ReplicaStream(SnapshotContents, RdbDialect),
    /// An AOF base file, under a name that is not in the manifest yet.
    Base,
    /// The base file of BACKUP START. It is like `Base`, but always in RDB format.
    Backup,
    /// The keys of some slots as commands, from [`Snapshots::next_piece`].
    Slots,
}

impl SnapshotPurpose {
    /// Whether INFO counts it as a background save.
    pub fn is_save(self) -> bool {
        !matches!(self, SnapshotPurpose::Base | SnapshotPurpose::Backup | SnapshotPurpose::Slots)
    }

    pub fn replaces_rdb_file(self) -> bool {
        matches!(self, SnapshotPurpose::Save | SnapshotPurpose::ReplicaFile(_))
    }
}

/// How a snapshot has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// The file is on disk under its final name, or all pieces of the stream have been taken.
    Complete {
        /// The CRC-32C of all bytes of a file.
        crc32c: u32,
    },
    Cancelled,
    /// The details have been logged.
    Failed(io::ErrorKind),
}

/// A snapshot whose worker has ended.
#[derive(Debug)]
pub struct EndedSnapshot {
    pub purpose: SnapshotPurpose,
    pub outcome: SnapshotOutcome,
    /// The path of the complete file, or empty for a stream. An AOF base may exist under this path
    /// even if it was cancelled or has failed, in which case the caller removes it.
    pub path: PathBuf,
    pub progress: SnapshotProgress,
    /// The number of changes between the previous save or load and this snapshot.
    pub changes: u64,
}

/// The progress of a snapshot that is being written.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotProgress {
    /// The start time on the monotonic clock.
    pub started_s: u64,
    pub keys_total: u64,
    pub keys_written: u64,
    /// The bytes streamed so far, including those that the event loop has not taken. 0 for a file.
    pub streamed_bytes: u64,
    /// The memory of copies that are not written yet.
    pub copies_bytes: u64,
    pub copies_peak_bytes: u64,
}

/// Statistics of earlier snapshots and loads.
#[derive(Debug, Default)]
pub struct SnapshotStats {
    /// When the last successful save ended. Initially the node's start time.
    pub last_save: Now,
    /// The value of `last_save` before that save, for [`Snapshots::revoke_save`].
    previous_save: Now,
    /// The start of the last background save.
    last_try_s: u64,
    /// True from a failed background save until the next successful save.
    pub has_failed: bool,
    /// The number of failed background saves since the last successful save.
    pub consecutive_failures: u64,
    /// The duration of the last background save.
    pub last_seconds: Option<u64>,
    /// [`SnapshotProgress::copies_peak_bytes`] of the last successful background save.
    pub last_copies_bytes: u64,
    /// The number of RDB files that were begun.
    pub saves: u64,
    /// The number of background snapshots of all purposes. Redis forks for each of them.
    pub forks: u64,
    /// The number of packed values that loads have checked (`sanitize-dump-payload`).
    pub sanitizations: u64,
    /// The running load, or the last one.
    pub load: LoadProgress,
    pub skipped: Skipped,
}

/// The state of loading. It is independent of the background snapshot, whose cancelled worker may
/// still be running.
enum LoadState {
    Idle,
    /// Clients read the old data while the caller's [`SnapshotLoader`] fills a second data set.
    Async,
    /// Clients get the error LOADING while the caller loads.
    Blocking,
    /// Clients get the error LOADING while the RDB file is loaded at startup.
    RdbFile(Box<FileLoad>),
}

/// How the last slice of copying has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copying {
    Idle,
    /// The next slice can follow at once.
    Runs,
    /// The worker is behind, so a delayed client would only be delayed again.
    Stuck,
}

/// The snapshots of one node.
pub struct Snapshots {
    /// The snapshot that is being written in the background.
    background: Option<Box<SnapshotJob>>,
    load: LoadState,
    /// The number of loads that have ended.
    ended_loads: u64,
    copying: Copying,
    /// Sizes the slices so that copying gets a fixed share of the event loop's time.
    share: TimeShare,
    /// Whether a client waits for the snapshot before it may change a key.
    delays_clients: bool,
    /// Whether BGSAVE SCHEDULE has requested a save.
    is_scheduled: bool,
    /// Whether a replica, a backup or the AOF is waiting for the next snapshot.
    is_awaited: bool,
    /// See [`Snapshots::reserve`].
    reserved_until_s: u64,
    /// The number in the name of the last temporary file.
    file_number: u64,
    waker: Option<Waker>,
    stats: SnapshotStats,
}

impl Snapshots {
    pub fn new(now: Now) -> Self {
        Snapshots {
            background: None,
            load: LoadState::Idle,
            ended_loads: 0,
            copying: Copying::Idle,
            share: TimeShare::default(),
            delays_clients: false,
            is_scheduled: false,
            is_awaited: false,
            reserved_until_s: 0,
            file_number: 0,
            waker: None,
            stats: SnapshotStats { last_save: now, ..SnapshotStats::default() },
        }
    }

    /// Sets how a worker wakes the event loop when it needs more keys, has produced a piece of a
    /// stream, or has ended.
    pub fn set_waker(&mut self, waker: Waker) {
        self.waker = Some(waker);
    }

    /// The waker, for other workers that consume the pieces of a stream.
    pub fn waker(&self) -> &Waker {
        self.waker.as_ref().expect("a stream needs an event loop")
    }

    pub fn stats(&self) -> &SnapshotStats {
        &self.stats
    }

    pub fn skipped(&mut self) -> &mut Skipped {
        &mut self.stats.skipped
    }

    /// Resets the counters, for CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        self.stats.saves = 0;
        self.stats.forks = 0;
        self.stats.sanitizations = 0;
        self.stats.consecutive_failures = 0;
    }

    /// The purpose of the background snapshot.
    #[inline]
    pub fn purpose(&self) -> Option<SnapshotPurpose> {
        self.background.as_ref().map(|job| job.purpose())
    }

    /// Whether a background snapshot may start, because neither another one nor a load is running.
    pub fn is_idle(&self) -> bool {
        self.background.is_none() && self.load_progress().is_none()
    }

    /// Whether a background snapshot runs for the RDB file or for replicas (INFO:
    /// `rdb_bgsave_in_progress`).
    pub fn is_saving(&self) -> bool {
        self.purpose().is_some_and(SnapshotPurpose::is_save)
    }

    /// Whether a background snapshot runs for a slot migration, the change feed or BACKUP START.
    pub fn is_exporting(&self) -> bool {
        matches!(self.purpose(), Some(SnapshotPurpose::Slots | SnapshotPurpose::Backup))
    }

    #[inline]
    pub fn progress(&self) -> Option<SnapshotProgress> {
        self.background.as_ref().map(|job| job.progress())
    }

    /// Whether writes are refused because saves fail (Redis: writeCommandsDeniedByDiskError).
    #[inline]
    pub fn refuses_writes(&self, config: &Config) -> bool {
        self.stats.has_failed && config.stop_writes_on_bgsave_error && !config.save.is_empty()
    }

    /// Returns a new temporary name for the RDB file.
    pub fn next_rdb_paths(&mut self, config: &Config) -> SnapshotPaths {
        self.file_number += 1;
        SnapshotPaths::of_rdb_file(config, self.file_number)
    }

    fn next_paths(&mut self, purpose: SnapshotPurpose, config: &Config) -> SnapshotPaths {
        match purpose {
            SnapshotPurpose::Save | SnapshotPurpose::ReplicaFile(_) => self.next_rdb_paths(config),
            SnapshotPurpose::ReplicaStream(..) | SnapshotPurpose::Slots => SnapshotPaths::default(),
            SnapshotPurpose::Base | SnapshotPurpose::Backup => {
                self.file_number += 1;
                SnapshotPaths::of_base(config, self.file_number)
            }
        }
    }

    // ---- when a save is due

    /// Notes whether a replica, a backup or the AOF is waiting for the next snapshot.
    pub fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// Whether another snapshot has to start, in which case a stream must not wait for a slow
    /// reader.
    pub fn is_awaited(&self) -> bool {
        self.is_awaited || self.is_scheduled
    }

    /// Keeps save points, automatic rewrites and migrations from starting a snapshot until
    /// `until_s`. A backup needs a moment at which no primary is writing one, which a busy cluster
    /// might otherwise never reach.
    pub fn reserve(&mut self, until_s: u64) {
        self.reserved_until_s = until_s;
    }

    /// Whether a backup waits for the next snapshot.
    pub fn is_reserved(&self, now_s: u64) -> bool {
        now_s < self.reserved_until_s
    }

    /// Schedules a save, for BGSAVE SCHEDULE.
    pub fn schedule(&mut self) {
        self.is_scheduled = true;
    }

    /// Cancels BGSAVE SCHEDULE. Returns whether a save was scheduled.
    pub fn unschedule(&mut self) -> bool {
        std::mem::take(&mut self.is_scheduled)
    }

    /// Starts the save of BGSAVE SCHEDULE, if it is due.
    pub fn start_scheduled(&mut self, origin: Option<SnapshotOrigin>, env: SnapshotEnv<'_>) {
        if self.is_scheduled && self.may_try(env.now.seconds()) {
            self.is_scheduled = self.start(SnapshotPurpose::Save, origin, env).is_err();
        }
    }

    /// Returns a save point that `dirty` changes have reached, if a save may start now. While
    /// writes are refused, no further changes can arrive, so only the elapsed time counts.
    pub fn due_save_point(&self, config: &Config, dirty: u64, now_s: u64) -> Option<SavePoint> {
        let since_s = now_s.saturating_sub(self.stats.last_save.seconds());
        let is_reached = |point: &&SavePoint| {
            (dirty >= u64::try_from(point.changes).unwrap_or(0) || self.refuses_writes(config))
                && since_s > u64::try_from(point.seconds).unwrap_or(0)
        };
        let point = config.save.iter().find(is_reached)?;
        (self.may_try(now_s) && !self.is_reserved(now_s)).then_some(*point)
    }

    /// Whether an automatic save may start: nothing else runs, and the last failure is not too
    /// recent.
    fn may_try(&self, now_s: u64) -> bool {
        let SnapshotStats { has_failed, last_try_s, .. } = self.stats;
        self.is_idle() && (!has_failed || now_s.saturating_sub(last_try_s) > RETRY_SECONDS)
    }

    // ---- writing in the background

    /// Starts a background snapshot of the current data, and logs the start or the error. `origin`
    /// is ignored for an AOF base. Fails if the worker thread cannot be started.
    ///
    /// # Panics
    ///
    /// Panics if a background snapshot exists, or a script is running.
    pub fn start(
        &mut self,
        purpose: SnapshotPurpose,
        origin: Option<SnapshotOrigin>,
        env: SnapshotEnv<'_>,
    ) -> io::Result<()> {
        self.start_job(purpose, Extent::All(origin), env)
    }

    /// Works like [`Snapshots::start`] with [`SnapshotPurpose::Slots`].
    pub fn start_slots(&mut self, slots: SlotSet, env: SnapshotEnv<'_>) -> io::Result<()> {
        self.start_job(SnapshotPurpose::Slots, Extent::Slots(slots), env)
    }

    fn start_job(
        &mut self,
        purpose: SnapshotPurpose,
        extent: Extent,
        env: SnapshotEnv<'_>,
    ) -> io::Result<()> {
        assert!(self.background.is_none(), "one snapshot is written in the background at a time");
        if purpose.replaces_rdb_file() {
            self.stats.saves += 1;
            self.stats.last_try_s = env.now.seconds();
        }

        let paths = self.next_paths(purpose, env.config);
        let (action, verb) = match purpose {
            SnapshotPurpose::Save | SnapshotPurpose::ReplicaFile(_) => ("saving", "save"),
            SnapshotPurpose::ReplicaStream(..) => ("RDB transfer", "save"),
            SnapshotPurpose::Base => ("append only file rewriting", "rewrite append only file"),
            SnapshotPurpose::Backup => ("backup", "write the backup"),
            SnapshotPurpose::Slots => ("snapshot of slots", "send slots"),
        };
        let job = match SnapshotJob::start(purpose, paths, extent, self.waker.clone(), env) {
            Ok(job) => job,
            Err(error) => {
                if purpose.replaces_rdb_file() {
                    self.stats.has_failed = true;
                    self.stats.consecutive_failures += 1;
                }
                log::warn!("Can't {verb} in background: {}", strerror(&error));
                return Err(error);
            }
        };

        log::info!("Background {action} started by pid {}", std::process::id());
        self.background = Some(Box::new(job));
        self.copying = Copying::Runs;
        self.share = TimeShare::default();
        self.stats.forks += 1;
        Ok(())
    }

    /// Copies keys for one slice. Call this once per turn.
    #[inline]
    pub fn step(&mut self, keyspace: &mut Keyspace) {
        self.copying =
            if keyspace.is_in_snapshot() { self.copy_keys(keyspace) } else { Copying::Idle };
    }

    /// Advances the walk over the keyspace for one time slice.
    fn copy_keys(&mut self, keyspace: &mut Keyspace) -> Copying {
        let slice =
            TimeSlice::begin(self.share.next_slice_us(clock::monotonic_us()).max(SLICE_US_MIN));
        let bytes = self.background.as_ref().map_or(SNAPSHOT_STEP_BYTES, |job| job.step_bytes());
        let mut step = keyspace.snapshotter().step(bytes);
        while step == WalkProgress::More && !slice.is_over() {
            step = keyspace.snapshotter().step(bytes);
        }

        self.share.wait_from(clock::monotonic_us());
        match step {
            WalkProgress::More => Copying::Runs,
            WalkProgress::Waits => Copying::Stuck,
            WalkProgress::Done => Copying::Idle,
        }
    }

    /// Whether there is work for the next turn that no I/O event will announce.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.copying == Copying::Runs
            || (self.delays_clients && self.copying != Copying::Stuck)
            || self.is_loading_rdb_file()
            || self.background.as_ref().is_some_and(|job| job.has_ended())
    }

    /// Notes that the write of a client must wait for the snapshot.
    pub fn on_delayed_client(&mut self) {
        self.delays_clients = true;
    }

    pub fn delays_clients(&self) -> bool {
        self.delays_clients
    }

    /// Returns whether the delayed clients must try again now.
    #[inline]
    pub fn release_clients(&mut self) -> bool {
        self.copying != Copying::Stuck && std::mem::take(&mut self.delays_clients)
    }

    /// Whether [`Snapshots::next_piece`] has bytes. The worker only wakes the event loop for new
    /// pieces.
    pub fn has_pieces(&self) -> bool {
        self.background.as_ref().is_some_and(|job| job.has_pieces())
    }

    /// Takes the next bytes of a stream. The worker pauses while nobody takes them.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        self.background.as_ref()?.next_piece()
    }

    /// Cancels the background snapshot. Returns false if there is none or it is already cancelled.
    ///
    /// If the worker has begun to rename an RDB file, this waits for it. The outcome is still
    /// [`SnapshotOutcome::Cancelled`], because a later save may replace the file before a replica
    /// gets it.
    pub fn cancel(&mut self, keyspace: &mut Keyspace) -> bool {
        let Some(job) = &mut self.background else { return false };
        keyspace.snapshotter().cancel();
        job.cancel()
    }

    /// Like [`Snapshots::cancel`], but only if it [is saving](Snapshots::is_saving).
    pub fn cancel_save(&mut self, keyspace: &mut Keyspace) -> bool {
        self.is_saving() && self.cancel(keyspace)
    }

    /// Makes the background snapshot fail, for DEBUG STOP-SAVING.
    pub fn fail(&mut self) {
        if let Some(job) = &mut self.background {
            job.fail();
        }
    }

    /// Returns the result of the background snapshot, once. Call this once per turn.
    #[inline]
    pub fn poll(&mut self, keyspace: &mut Keyspace) -> Option<EndedSnapshot> {
        self.background.as_mut()?.note_peak();
        let job = self.background.take_if(|job| job.has_ended())?;
        Some(self.end(*job, keyspace))
    }

    /// Blocks the event loop until the background snapshot has ended. A stream must be cancelled
    /// first.
    pub fn wait(&mut self, keyspace: &mut Keyspace) -> Option<EndedSnapshot> {
        let mut job = self.background.take()?;
        job.wait(keyspace, None);
        Some(self.end(*job, keyspace))
    }

    /// Collects the result of a finished job, logs it, and updates the statistics.
    fn end(&mut self, job: SnapshotJob, keyspace: &mut Keyspace) -> EndedSnapshot {
        let ended = job.finish(keyspace);
        let stats = &mut self.stats;
        let now_s = clock::now_ms() / 1000;
        if ended.purpose.is_save() {
            stats.last_seconds = Some(now_s.saturating_sub(ended.progress.started_s));
        }

        match (ended.purpose, ended.outcome) {
            (SnapshotPurpose::Base | SnapshotPurpose::Backup | SnapshotPurpose::Slots, _)
            | (SnapshotPurpose::ReplicaStream(..), SnapshotOutcome::Complete { .. }) => {}
            (SnapshotPurpose::ReplicaStream(..), _) => log::warn!("Background transfer error"),
            (_, SnapshotOutcome::Complete { .. }) => {
                stats.last_copies_bytes = ended.progress.copies_peak_bytes;
                self.on_saved(keyspace, ended.changes);
                log::info!("Background saving terminated with success");
            }
            (_, SnapshotOutcome::Cancelled) => log::warn!("Background saving was cancelled"),
            (_, SnapshotOutcome::Failed(_)) => {
                stats.has_failed = true;
                stats.consecutive_failures += 1;
                log::warn!("Background saving error");
            }
        }
        ended
    }

    /// Records a successful save that contains `changes` of the dirty changes.
    fn on_saved(&mut self, keyspace: &mut Keyspace, changes: u64) {
        log::info!("DB saved on disk");
        // FLUSHALL may have saved and reset the counter in between.
        keyspace.dirty = keyspace.dirty.saturating_sub(changes);
        self.stats.previous_save = self.stats.last_save;
        self.stats.last_save = Now::read();
        self.stats.has_failed = false;
        self.stats.consecutive_failures = 0;
    }

    /// Marks the latest save as failed, because a restart might load an outdated AOF instead of the
    /// new RDB file. Its `changes` count as unsaved again, so that the next save point retries.
    pub fn revoke_save(&mut self, keyspace: &mut Keyspace, changes: u64) {
        keyspace.dirty += changes;
        self.stats.last_save = self.stats.previous_save;
        self.stats.has_failed = true;
        self.stats.consecutive_failures += 1;
    }

    // ---- writing while the event loop is blocked

    /// Writes the RDB file, and returns whether that succeeded. The final save at shutdown passes a
    /// `stop` flag, which cancels the save when it is set.
    pub fn save(
        &mut self,
        origin: Option<SnapshotOrigin>,
        stop: Option<&AtomicBool>,
        env: SnapshotEnv<'_>,
    ) -> bool {
        self.stats.saves += 1;
        let paths = match stop {
            Some(_) => SnapshotPaths::of_last_rdb_file(env.config),
            None => self.next_rdb_paths(env.config),
        };

        let SnapshotEnv { config, keyspace, scripts, sections, cluster, now } = env;
        let env = SnapshotEnv { config, keyspace, scripts, sections, cluster, now };
        let written = self.write_now(SnapshotPurpose::Save, paths, origin, stop, env);
        if let Err(error) = &written {
            log::warn!("Can't save: {}", strerror(error));
        }

        let is_saved =
            matches!(written, Ok(EndedSnapshot { outcome: SnapshotOutcome::Complete { .. }, .. }));
        if is_saved {
            self.on_saved(keyspace, u64::MAX);
        }
        is_saved
    }

    /// Writes an AOF base file, and returns its path and its CRC-32C.
    pub fn write_base(&mut self, env: SnapshotEnv<'_>) -> io::Result<(PathBuf, u32)> {
        let paths = self.next_paths(SnapshotPurpose::Base, env.config);
        match self.write_now(SnapshotPurpose::Base, paths, None, None, env)? {
            EndedSnapshot { outcome: SnapshotOutcome::Complete { crc32c }, path, .. } => {
                Ok((path, crc32c))
            }
            EndedSnapshot { outcome: SnapshotOutcome::Failed(kind), .. } => {
                Err(io::Error::new(kind, "Can't write the AOF base file"))
            }
            EndedSnapshot { outcome: SnapshotOutcome::Cancelled, .. } => {
                unreachable!("the job has no stop")
            }
        }
    }

    /// Writes a snapshot while blocking the event loop. A background AOF base gets to copy its
    /// remaining keys first, and a background save is cancelled.
    fn write_now(
        &mut self,
        purpose: SnapshotPurpose,
        paths: SnapshotPaths,
        origin: Option<SnapshotOrigin>,
        stop: Option<&AtomicBool>,
        SnapshotEnv { config, keyspace, scripts, sections, cluster, now }: SnapshotEnv<'_>,
    ) -> io::Result<EndedSnapshot> {
        // The keyspace supports one walk at a time, so a new walk would cancel the running one.
        match self.purpose() {
            Some(SnapshotPurpose::Base | SnapshotPurpose::Backup) => {
                block_until(|| {
                    while keyspace.snapshotter().step(SNAPSHOT_STEP_BYTES) == WalkProgress::More {}
                    !keyspace.is_in_snapshot()
                });
            }
            // The older file must not replace the new one.
            Some(SnapshotPurpose::Save | SnapshotPurpose::ReplicaFile(_)) => {
                _ = self.cancel(keyspace)
            }
            Some(SnapshotPurpose::ReplicaStream(..) | SnapshotPurpose::Slots) | None => {}
        }

        let env = SnapshotEnv { config, keyspace, scripts, sections, cluster, now };
        let mut job = SnapshotJob::start(purpose, paths, Extent::All(origin), None, env)?;
        job.wait(keyspace, stop);
        Ok(job.finish(keyspace))
    }
}

impl Drop for Snapshots {
    /// No worker may change a file after the node has ended.
    fn drop(&mut self) {
        if let Some(job) = self.background.take() {
            job.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use scripting::RedisVersion;
    use storage::rdb::reader::RdbItem;
    use storage::rdb::writer::FileExtras;

    use super::section::{LoadTarget, SnapshotSection};
    use super::*;

    /// Stands in for a section from above.
    struct EmptySection;

    impl SnapshotSection for EmptySection {
        fn is_empty(&self) -> bool {
            true
        }

        fn save(&self, _: SnapshotContents, _: &mut FileExtras) {}

        fn load(&mut self, _: &RdbItem<'_>, _: LoadTarget<'_>) -> Result<(), LoadError> {
            Ok(())
        }

        fn new_empty(&self) -> Box<dyn SnapshotSection> {
            Box::new(EmptySection)
        }

        fn exchange(&mut self, _: &mut dyn SnapshotSection) {}
    }

    /// The parts of a node, with a directory.
    pub(super) struct Bench {
        pub snapshots: Snapshots,
        pub config: Config,
        pub keyspace: Keyspace,
        pub scripts: Scripts,
        other_sections: [EmptySection; 2],
        pub now: Now,
        dir: tempfile::TempDir,
    }

    impl Bench {
        pub fn new(config: Config, now_ms: u64) -> Bench {
            let dir = tempfile::tempdir().unwrap();
            let mut keyspace = Keyspace::new(config.databases as usize, false);
            keyspace.set_now(now_ms);
            Bench {
                snapshots: Snapshots::new(Now::at(now_ms * 1000)),
                config: config.dir(dir.path()).unwrap(),
                keyspace,
                other_sections: [EmptySection, EmptySection],
                scripts: Scripts::new(RedisVersion([7, 2, 6])),
                now: Now::at(now_ms * 1000),
                dir,
            }
        }

        pub fn split(&mut self) -> (&mut Snapshots, SnapshotEnv<'_>) {
            let Bench { snapshots, config, keyspace, scripts, other_sections, now, .. } = self;
            let [first, second] = other_sections;
            let sections = Sections([first, second]);
            (
                snapshots,
                SnapshotEnv { config, keyspace, scripts, sections, cluster: None, now: *now },
            )
        }

        fn start(&mut self, purpose: SnapshotPurpose) {
            let (snapshots, env) = self.split();
            snapshots.start(purpose, None, env).unwrap();
        }

        fn save(&mut self) -> bool {
            let (snapshots, env) = self.split();
            snapshots.save(None, None, env)
        }

        fn wait(&mut self) -> SnapshotOutcome {
            self.snapshots.wait(&mut self.keyspace).unwrap().outcome
        }

        fn due(&self, dirty: u64, now_s: u64) -> Option<(i64, i32)> {
            let point = self.snapshots.due_save_point(&self.config, dirty, now_s);
            point.map(|point| (point.seconds, point.changes))
        }

        fn files(&self) -> Vec<std::ffi::OsString> {
            base::io::disk::disk().list(self.dir.path()).unwrap()
        }
    }

    fn bench(now_s: u64) -> Bench {
        Bench::new(Config::default(), now_s * 1000)
    }

    #[test]
    fn save_points_require_changes_and_time() {
        let mut bench = bench(1000);
        assert_eq!(bench.due(0, 9000), None);
        assert_eq!(bench.due(1, 4600), None);
        assert_eq!(bench.due(1, 4601), Some((3600, 1)));
        assert_eq!(bench.due(100, 1301), Some((300, 100)));
        assert_eq!(bench.due(10_000, 1061), Some((60, 10_000)));
        bench.keyspace.dirty = 10_000;
        assert!(bench.save());
        assert_eq!((bench.keyspace.dirty, bench.due(10_000, 9000)), (0, None));
    }

    #[test]
    fn after_a_failure_writes_stop_and_the_next_try_waits() {
        let mut bench = bench(1000);
        bench.now = Now::at(2 * bench.now.unix_us);
        bench.start(SnapshotPurpose::Save);
        assert_eq!(bench.due(10_000, 2000), None, "a snapshot is being written");
        bench.snapshots.fail();
        assert!(matches!(bench.wait(), SnapshotOutcome::Failed(_)));
        assert!(bench.snapshots.refuses_writes(&bench.config));
        assert_eq!(bench.due(10_000, 2005), None);
        assert_eq!(bench.due(10_000, 2006), Some((300, 100)));
        bench.config.stop_writes_on_bgsave_error = false;
        assert!(!bench.snapshots.refuses_writes(&bench.config));
        bench.config.stop_writes_on_bgsave_error = true;
        bench.config.save.clear();
        assert!(!bench.snapshots.refuses_writes(&bench.config));
    }

    #[test]
    fn changes_during_a_snapshot_still_count_afterwards() {
        let mut bench = bench(1000);
        bench.keyspace.dirty = 5;
        bench.start(SnapshotPurpose::Save);
        bench.keyspace.dirty += 3;
        assert!(matches!(bench.wait(), SnapshotOutcome::Complete { .. }));
        let stats = bench.snapshots.stats();
        assert_eq!(bench.keyspace.dirty, 3);
        assert_eq!(
            stats.last_seconds.map(|seconds| seconds / 1000),
            Some(stats.last_save.seconds() / 1000 - 1)
        );
        assert_eq!(bench.files(), ["dump.rdb"]);
    }

    #[test]
    fn a_cancelled_save_leaves_no_file_and_is_no_failure() {
        let mut bench = bench(1000);
        bench.start(SnapshotPurpose::Save);
        assert!(bench.snapshots.cancel(&mut bench.keyspace));
        assert!(!bench.snapshots.cancel(&mut bench.keyspace));
        assert_eq!(bench.wait(), SnapshotOutcome::Cancelled);
        let stats = bench.snapshots.stats();
        assert!(!stats.has_failed && stats.last_save.seconds() == 1000 && bench.files().is_empty());
    }

    #[test]
    fn a_stream_ends_after_its_last_piece_is_taken() {
        let mut bench = bench(1000);
        bench.start(SnapshotPurpose::ReplicaStream(SnapshotContents::ALL, RdbDialect::Redis));
        let Bench { snapshots, keyspace, .. } = &mut bench;
        block_until(|| {
            snapshots.step(keyspace);
            snapshots.has_pieces()
        });
        clock::sleep(std::time::Duration::from_millis(20));
        assert!(snapshots.poll(keyspace).is_none());
        assert!(snapshots.next_piece().unwrap().starts_with(b"REDIS"));
        assert!(matches!(bench.wait(), SnapshotOutcome::Complete { .. }));
    }

    #[test]
    fn a_save_lets_a_base_finish() {
        let mut bench = bench(1000);
        bench.start(SnapshotPurpose::Base);
        assert!(bench.save());
        assert!(matches!(bench.wait(), SnapshotOutcome::Complete { .. }));
        assert_eq!(bench.files().len(), 2);
    }
}
