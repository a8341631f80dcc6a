//! Writes and loads snapshots: all keys and functions of one moment.
//!
//! [`Snapshots`] owns the snapshot that is written in the background, the progress of a load, the
//! save points, and the figures for INFO. One kind of job writes every [`Purpose`]. A caller uses
//! [`Snapshots::start`], and gets the result from [`Snapshots::poll`]. One [`Loader`] loads every
//! snapshot: the RDB file, the base of an append-only file, and the snapshot of a primary.
//!
//! The node does not fork. In each turn, the loop copies some keys (`keyspace/snapshot/`) and
//! sends them to a worker, which compresses and writes them. SAVE uses the same job, but the loop
//! does no other work until the file is complete. The disk may be slow, so the memory for unwritten
//! copies is limited in three stages (`SNAPSHOT_BYTES_SCARCE` and the limits after it).
//!
//! Invariants:
//! - At most one snapshot is written in the background. It stays there until `poll` has returned
//!   its result, also after a cancel.
//! - A file gets its name only after it is on the disk. A cancelled file never replaces a later
//!   one.
//! - A load at the start changes no file until the whole snapshot is understood.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | when a snapshot starts, and what its end means |
//! | `writer.rs` | the job and its worker |
//! | `loader.rs` | puts the items of a snapshot into the keyspace, in slices |
//! | `keyless.rs` | the data without keys: function libraries, and the definitions of indexes |
//! | `rdb_file.rs` | loads the node's RDB file, at the start and for DEBUG RELOAD |
//! | `survey.rs` | reads a snapshot without loading it, before a replica removes its data |
//! | `skipped.rs` | refuses or skips the keys of types that this server does not have |
//! | `paths.rs` | the names of temporary files, and their removal after a crash |
//!
//! `rdb/version.rs` has the versions and dialects of Redis and Valkey.

mod keyless;
mod loader;
mod paths;
mod rdb_file;
mod skipped;
mod survey;
mod writer;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use base::io::budget::{Share, Slice};
use base::io::clock::{self, Now};
use base::io::net::Waker;
use base::io::worker::block_until;
use base::limits::SNAPSHOT_STEP_BYTES;
use base::slots::SlotSet;
use base::text::strerror;
use bytes::Bytes;
use cluster::Cluster;
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::keyspace::snapshot::Step;
use storage::log::Position;
use storage::rdb::Dialect;

pub use self::loader::{LoadError, LoadOptions, LoadProgress, Loaded, Loader, announced_keys};
pub use self::paths::{Paths, remove_leftovers};
use self::rdb_file::FileLoad;
pub use self::rdb_file::FileSlice;
pub use self::skipped::Skipped;
pub use self::survey::Survey;
use self::writer::{Extent, Job};
use crate::config::{Config, RdbFamily, SavePoint};
use crate::module::DerivedIndexes;

/// The delay between a failed snapshot and the next automatic one (Redis:
/// CONFIG_BGSAVE_RETRY_DELAY).
const RETRY_SECONDS: u64 = 5;
/// The shortest slice for copying keys. A request that arrives at an idle node waits that long.
const SLICE_US_MIN: u64 = 10;

/// The parts of the node that a snapshot is taken from, or loaded into.
pub struct Env<'a> {
    pub config: &'a Config,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub indexes: &'a mut DerivedIndexes,
    /// The cluster, and the offset at which the log ends.
    pub cluster: Option<(&'a Cluster, u64)>,
    pub now: Now,
}

/// The position of a snapshot in the log, and the database that the log has selected there.
pub type Origin = (Position, usize);

/// What a snapshot contains. A replica may ask for less than everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    pub keys: bool,
    pub functions: bool,
}

impl Contents {
    pub const ALL: Contents = Contents { keys: true, functions: true };
}

/// The dialect of files and payloads whose reader is not known (`rdb-family`).
pub fn file_dialect(config: &Config) -> Dialect {
    match config.rdb_family {
        RdbFamily::Redis => Dialect::Redis,
        RdbFamily::Valkey => Dialect::Valkey,
    }
}

/// Why a snapshot is written. The purpose decides its format and where it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The RDB file.
    Save,
    /// The RDB file, which stays in the page cache because replicas get it next.
    ReplicaFile(Dialect),
    /// Bytes for replicas, from [`Snapshots::next_piece`].
    ReplicaStream(Contents, Dialect),
    /// A base of the append-only file, under a name that the manifest does not have.
    Base,
    /// The keys of some slots as commands, from [`Snapshots::next_piece`].
    Slots,
}

impl Purpose {
    fn is_save(self) -> bool {
        !matches!(self, Purpose::Base | Purpose::Slots)
    }

    fn replaces_rdb_file(self) -> bool {
        matches!(self, Purpose::Save | Purpose::ReplicaFile(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A file is on the disk under its name, or all pieces of a stream are taken.
    Complete {
        /// The CRC-32C of all bytes of a file.
        crc32c: u32,
    },
    Cancelled,
    /// The server log has the details.
    Failed(io::ErrorKind),
}

/// A snapshot whose worker has ended.
#[derive(Debug)]
pub struct Ended {
    pub purpose: Purpose,
    pub outcome: Outcome,
    /// The name of the complete file, and empty for a stream. A base may have this name even if it
    /// was cancelled or has failed. The caller removes such a base.
    pub path: PathBuf,
    pub progress: Progress,
}

/// The progress of a snapshot that is being written.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// On the clock for timers.
    pub started_s: u64,
    pub keys_total: u64,
    pub keys_written: u64,
    /// The bytes of a stream so far, including those that the loop has not taken. 0 for a file.
    pub streamed_bytes: u64,
    /// The memory of copies that are not written yet.
    pub copies_bytes: u64,
    pub copies_peak_bytes: u64,
}

/// What earlier snapshots and loads have done.
#[derive(Debug, Default)]
pub struct Figures {
    /// The end of the last successful save. At first, the start of the node.
    pub last_save: Now,
    /// The start of the last background save.
    last_try_s: u64,
    /// True from a failed background save until the next successful save.
    pub has_failed: bool,
    /// The number of failed background saves since the last successful save.
    pub consecutive_failures: u64,
    /// The duration of the last background save.
    pub last_seconds: Option<u64>,
    /// [`Progress::copies_peak_bytes`] of the last successful background save.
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

/// A load is independent of the background snapshot, whose worker may still end after a cancel.
enum Load {
    Idle,
    /// Clients read the old data while the caller's [`Loader`] fills a second data set.
    Async,
    /// Clients get the error LOADING while the caller loads.
    Blocking,
    /// Clients get the error LOADING while the RDB file is loaded at the start.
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
    background: Option<Box<Job>>,
    load: Load,
    copying: Copying,
    share: Share,
    /// Whether a client waits for the snapshot before it may change a key.
    delays_clients: bool,
    /// BGSAVE SCHEDULE
    is_scheduled: bool,
    /// Whether a replica, a backup or the append-only file waits for the next snapshot.
    is_awaited: bool,
    /// See [`Snapshots::reserve`].
    reserved_until_s: u64,
    /// The number in the name of the last temporary file.
    file_number: u64,
    waker: Option<Waker>,
    figures: Figures,
}

impl Snapshots {
    pub fn new(now: Now) -> Self {
        Snapshots {
            background: None,
            load: Load::Idle,
            copying: Copying::Idle,
            share: Share::default(),
            delays_clients: false,
            is_scheduled: false,
            is_awaited: false,
            reserved_until_s: 0,
            file_number: 0,
            waker: None,
            figures: Figures { last_save: now, ..Figures::default() },
        }
    }

    /// A worker wakes the loop when it needs more keys, has a piece of a stream, or has ended.
    pub fn set_waker(&mut self, waker: Waker) {
        self.waker = Some(waker);
    }

    /// For workers that take the pieces of a stream.
    pub fn waker(&self) -> &Waker {
        self.waker.as_ref().expect("a stream needs an event loop")
    }

    pub fn figures(&self) -> &Figures {
        &self.figures
    }

    pub fn skipped(&mut self) -> &mut Skipped {
        &mut self.figures.skipped
    }

    /// CONFIG RESETSTAT
    pub fn reset_stats(&mut self) {
        (self.figures.saves, self.figures.forks, self.figures.sanitizations) = (0, 0, 0);
        self.figures.consecutive_failures = 0;
    }

    /// The purpose of the background snapshot.
    #[inline]
    pub fn purpose(&self) -> Option<Purpose> {
        self.background.as_ref().map(|job| job.purpose())
    }

    /// Whether a background snapshot may begin: no other one runs, and no load of any kind.
    pub fn is_idle(&self) -> bool {
        self.background.is_none() && self.load_progress().is_none()
    }

    /// Whether a background snapshot runs for the RDB file or for replicas (INFO:
    /// `rdb_bgsave_in_progress`).
    pub fn is_saving(&self) -> bool {
        self.purpose().is_some_and(Purpose::is_save)
    }

    #[inline]
    pub fn progress(&self) -> Option<Progress> {
        self.background.as_ref().map(|job| job.progress())
    }

    /// Whether writes are refused because saves fail (Redis: writeCommandsDeniedByDiskError).
    #[inline]
    pub fn refuses_writes(&self, config: &Config) -> bool {
        self.figures.has_failed && config.stop_writes_on_bgsave_error && !config.save.is_empty()
    }

    /// Returns a new temporary name for the RDB file.
    pub fn next_rdb_paths(&mut self, config: &Config) -> Paths {
        self.file_number += 1;
        Paths::of_rdb_file(config, self.file_number)
    }

    fn next_paths(&mut self, purpose: Purpose, config: &Config) -> Paths {
        match purpose {
            Purpose::Save | Purpose::ReplicaFile(_) => self.next_rdb_paths(config),
            Purpose::ReplicaStream(..) | Purpose::Slots => Paths::default(),
            Purpose::Base => {
                self.file_number += 1;
                Paths::of_base(config, self.file_number)
            }
        }
    }

    // ---- when a save is due

    /// Notes whether a replica, a backup or the append-only file waits for the next snapshot.
    pub fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// Whether another snapshot must begin. Then a stream must not wait for a slow reader.
    pub fn is_awaited(&self) -> bool {
        self.is_awaited || self.is_scheduled
    }

    /// Until this second, save points, automatic rewrites and migrations begin no snapshot. A
    /// backup needs a moment at which no primary writes one, and a busy cluster may never have it.
    pub fn reserve(&mut self, until_s: u64) {
        self.reserved_until_s = until_s;
    }

    /// Whether a backup waits for the next snapshot.
    pub fn is_reserved(&self, now_s: u64) -> bool {
        now_s < self.reserved_until_s
    }

    /// BGSAVE SCHEDULE
    pub fn schedule(&mut self) {
        self.is_scheduled = true;
    }

    /// Takes BGSAVE SCHEDULE back. Returns whether a save was scheduled.
    pub fn unschedule(&mut self) -> bool {
        std::mem::take(&mut self.is_scheduled)
    }

    /// Starts the save of BGSAVE SCHEDULE, if it is due.
    pub fn start_scheduled(&mut self, origin: Option<Origin>, env: Env<'_>) {
        if self.is_scheduled && self.may_try(env.now.seconds()) {
            self.is_scheduled = self.start(Purpose::Save, origin, env).is_err();
        }
    }

    /// Returns a save point that `dirty` changes have reached, if a save may start now. While
    /// writes are refused, no more changes can come, so only the time counts.
    pub fn due_save_point(&self, config: &Config, dirty: u64, now_s: u64) -> Option<SavePoint> {
        let since_s = now_s.saturating_sub(self.figures.last_save.seconds());
        let is_reached = |point: &&SavePoint| {
            (dirty >= u64::try_from(point.changes).unwrap_or(0) || self.refuses_writes(config))
                && since_s > u64::try_from(point.seconds).unwrap_or(0)
        };
        let point = config.save.iter().find(is_reached)?;
        (self.may_try(now_s) && !self.is_reserved(now_s)).then_some(*point)
    }

    fn may_try(&self, now_s: u64) -> bool {
        let Figures { has_failed, last_try_s, .. } = self.figures;
        self.is_idle() && (!has_failed || now_s.saturating_sub(last_try_s) > RETRY_SECONDS)
    }

    // ---- writing in the background

    /// Starts a background snapshot of the current data. A base ignores `origin`. Fails if no
    /// thread can be started. The server log gets the start or the error.
    ///
    /// # Panics
    ///
    /// Panics if a background snapshot exists, or a script is running.
    pub fn start(
        &mut self,
        purpose: Purpose,
        origin: Option<Origin>,
        env: Env<'_>,
    ) -> io::Result<()> {
        self.start_job(purpose, Extent::All(origin), env)
    }

    /// Works like [`Snapshots::start`] with [`Purpose::Slots`].
    pub fn start_slots(&mut self, slots: SlotSet, env: Env<'_>) -> io::Result<()> {
        self.start_job(Purpose::Slots, Extent::Slots(slots), env)
    }

    fn start_job(&mut self, purpose: Purpose, extent: Extent, env: Env<'_>) -> io::Result<()> {
        assert!(self.background.is_none(), "one snapshot is written in the background at a time");
        if purpose.replaces_rdb_file() {
            self.figures.saves += 1;
            self.figures.last_try_s = env.now.seconds();
        }
        let paths = self.next_paths(purpose, env.config);
        let (action, verb) = match purpose {
            Purpose::Save | Purpose::ReplicaFile(_) => ("saving", "save"),
            Purpose::ReplicaStream(..) => ("RDB transfer", "save"),
            Purpose::Base => ("append only file rewriting", "rewrite append only file"),
            Purpose::Slots => ("snapshot of slots", "send slots"),
        };
        let job = Job::start(purpose, paths, extent, self.waker.clone(), env);
        let job = job.inspect_err(|error| {
            self.figures.has_failed |= purpose.replaces_rdb_file();
            self.figures.consecutive_failures += u64::from(purpose.replaces_rdb_file());
            log::warn!("Can't {verb} in background: {}", strerror(error));
        })?;
        log::info!("Background {action} started by pid {}", std::process::id());
        self.background = Some(Box::new(job));
        (self.copying, self.share) = (Copying::Runs, Share::default());
        self.figures.forks += 1;
        Ok(())
    }

    /// Copies keys for one slice. Call this once per turn.
    #[inline]
    pub fn step(&mut self, keyspace: &mut Keyspace) {
        self.copying = match keyspace.is_in_snapshot() {
            true => self.copy_keys(keyspace),
            false => Copying::Idle,
        };
    }

    fn copy_keys(&mut self, keyspace: &mut Keyspace) -> Copying {
        let slice = Slice::begin(self.share.next_slice_us(clock::monotonic_us()).max(SLICE_US_MIN));
        let bytes = self.background.as_ref().map_or(SNAPSHOT_STEP_BYTES, |job| job.step_bytes());
        let mut step = keyspace.snapshotter().step(bytes);
        while step == Step::More && !slice.is_over() {
            step = keyspace.snapshotter().step(bytes);
        }
        self.share.wait_from(clock::monotonic_us());
        match step {
            Step::More => Copying::Runs,
            Step::Waits => Copying::Stuck,
            Step::Done => Copying::Idle,
        }
    }

    /// Whether the next turn has work that no event announces.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.copying == Copying::Runs
            || self.delays_clients && self.copying != Copying::Stuck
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

    /// Whether [`Snapshots::next_piece`] has bytes. The worker wakes the loop only for a new piece.
    pub fn has_pieces(&self) -> bool {
        self.background.as_ref().is_some_and(|job| job.has_pieces())
    }

    /// Takes the next bytes of a stream. The worker pauses while nobody takes them.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        self.background.as_ref()?.next_piece()
    }

    /// Cancels the background snapshot. Returns false if there is none, or it is cancelled already.
    /// If the worker has begun to rename an RDB file, the call waits for the worker. The outcome is
    /// [`Outcome::Cancelled`] even then, because a later save may replace the file before a replica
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

    /// DEBUG STOP-SAVING: makes the background snapshot fail.
    pub fn fail(&mut self) {
        self.background.iter_mut().for_each(|job| job.fail());
    }

    /// Returns the result of the background snapshot, once. Call this once per turn.
    #[inline]
    pub fn poll(&mut self, keyspace: &mut Keyspace) -> Option<Ended> {
        self.background.as_mut()?.note_peak();
        let job = self.background.take_if(|job| job.has_ended())?;
        Some(self.end(*job, keyspace))
    }

    /// Blocks the loop until the background snapshot has ended. A stream must be cancelled first.
    pub fn wait(&mut self, keyspace: &mut Keyspace) -> Option<Ended> {
        let mut job = self.background.take()?;
        job.wait(keyspace, None);
        Some(self.end(*job, keyspace))
    }

    fn end(&mut self, job: Job, keyspace: &mut Keyspace) -> Ended {
        let dirty_before = job.dirty_before();
        let ended = job.finish(keyspace);
        let (figures, now_s) = (&mut self.figures, clock::now_ms() / 1000);
        if ended.purpose.is_save() {
            figures.last_seconds = Some(now_s.saturating_sub(ended.progress.started_s));
        }
        match (ended.purpose, ended.outcome) {
            (Purpose::Base | Purpose::Slots, _)
            | (Purpose::ReplicaStream(..), Outcome::Complete { .. }) => {}
            (Purpose::ReplicaStream(..), _) => log::warn!("Background transfer error"),
            (_, Outcome::Complete { .. }) => {
                figures.last_copies_bytes = ended.progress.copies_peak_bytes;
                self.on_saved(keyspace, dirty_before);
                log::info!("Background saving terminated with success");
            }
            (_, Outcome::Cancelled) => log::warn!("Background saving was cancelled"),
            (_, Outcome::Failed(_)) => {
                figures.has_failed = true;
                figures.consecutive_failures += 1;
                log::warn!("Background saving error");
            }
        }
        ended
    }

    /// Notes that the RDB file has this number of changes.
    fn on_saved(&mut self, keyspace: &mut Keyspace, changes: u64) {
        log::info!("DB saved on disk");
        // FLUSHALL may have saved and reset the counter in between.
        keyspace.dirty = keyspace.dirty.saturating_sub(changes);
        (self.figures.last_save, self.figures.has_failed) = (Now::read(), false);
        self.figures.consecutive_failures = 0;
    }

    // ---- writing while the loop waits

    /// Writes the RDB file, and returns whether that succeeded. The last save of a process has a
    /// `stop`, which cancels the save when it is set.
    pub fn save(
        &mut self,
        origin: Option<Origin>,
        stop: Option<&AtomicBool>,
        env: Env<'_>,
    ) -> bool {
        self.figures.saves += 1;
        let paths = match stop {
            Some(_) => Paths::of_last_rdb_file(env.config),
            None => self.next_rdb_paths(env.config),
        };
        let Env { config, keyspace, scripts, indexes, cluster, now } = env;
        let env = Env { config, keyspace, scripts, indexes, cluster, now };
        let written = self.write_now(Purpose::Save, paths, origin, stop, env);
        let written = written.inspect_err(|error| log::warn!("Can't save: {}", strerror(error)));
        let is_saved = matches!(written, Ok(Ended { outcome: Outcome::Complete { .. }, .. }));
        if is_saved {
            self.on_saved(keyspace, u64::MAX);
        }
        is_saved
    }

    /// Writes a base of the append-only file. Returns its path and its CRC-32C.
    pub fn write_base(&mut self, env: Env<'_>) -> io::Result<(PathBuf, u32)> {
        let paths = self.next_paths(Purpose::Base, env.config);
        match self.write_now(Purpose::Base, paths, None, None, env)? {
            Ended { outcome: Outcome::Complete { crc32c }, path, .. } => Ok((path, crc32c)),
            Ended { outcome: Outcome::Failed(kind), .. } => {
                Err(io::Error::new(kind, "Can't write the AOF base file"))
            }
            Ended { outcome: Outcome::Cancelled, .. } => unreachable!("the job has no stop"),
        }
    }

    fn write_now(
        &mut self,
        purpose: Purpose,
        paths: Paths,
        origin: Option<Origin>,
        stop: Option<&AtomicBool>,
        Env { config, keyspace, scripts, indexes, cluster, now }: Env<'_>,
    ) -> io::Result<Ended> {
        // The keyspace has one walk at a time, and a new walk would cancel the running one.
        match self.purpose() {
            Some(Purpose::Base) => {
                block_until(|| {
                    while keyspace.snapshotter().step(SNAPSHOT_STEP_BYTES) == Step::More {}
                    !keyspace.is_in_snapshot()
                });
            }
            // The older file must not replace the new one.
            Some(Purpose::Save | Purpose::ReplicaFile(_)) => _ = self.cancel(keyspace),
            Some(Purpose::ReplicaStream(..) | Purpose::Slots) | None => {}
        }
        let env = Env { config, keyspace, scripts, indexes, cluster, now };
        let mut job = Job::start(purpose, paths, Extent::All(origin), None, env)?;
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
    use scripting::Version;

    use super::*;

    /// The parts of a node, with a directory.
    pub(super) struct Bench {
        pub snapshots: Snapshots,
        pub config: Config,
        pub keyspace: Keyspace,
        pub scripts: Scripts,
        pub indexes: DerivedIndexes,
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
                indexes: DerivedIndexes::default(),
                scripts: Scripts::new(Version([7, 2, 6])),
                now: Now::at(now_ms * 1000),
                dir,
            }
        }

        pub fn split(&mut self) -> (&mut Snapshots, Env<'_>) {
            let Bench { snapshots, config, keyspace, scripts, indexes, now, .. } = self;
            (snapshots, Env { config, keyspace, scripts, indexes, cluster: None, now: *now })
        }

        fn start(&mut self, purpose: Purpose) {
            let (snapshots, env) = self.split();
            snapshots.start(purpose, None, env).unwrap();
        }

        fn save(&mut self) -> bool {
            let (snapshots, env) = self.split();
            snapshots.save(None, None, env)
        }

        fn wait(&mut self) -> Outcome {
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
        bench.start(Purpose::Save);
        assert_eq!(bench.due(10_000, 2000), None, "a snapshot is being written");
        bench.snapshots.fail();
        assert!(matches!(bench.wait(), Outcome::Failed(_)));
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
        bench.start(Purpose::Save);
        bench.keyspace.dirty += 3;
        assert!(matches!(bench.wait(), Outcome::Complete { .. }));
        let figures = bench.snapshots.figures();
        assert_eq!(bench.keyspace.dirty, 3);
        assert_eq!(
            figures.last_seconds.map(|it| it / 1000),
            Some(figures.last_save.seconds() / 1000 - 1)
        );
        assert_eq!(bench.files(), ["dump.rdb"]);
    }

    #[test]
    fn a_cancelled_save_leaves_no_file_and_is_no_failure() {
        let mut bench = bench(1000);
        bench.start(Purpose::Save);
        assert!(bench.snapshots.cancel(&mut bench.keyspace));
        assert!(!bench.snapshots.cancel(&mut bench.keyspace));
        assert_eq!(bench.wait(), Outcome::Cancelled);
        let figures = bench.snapshots.figures();
        assert!(
            !figures.has_failed && figures.last_save.seconds() == 1000 && bench.files().is_empty()
        );
    }

    #[test]
    fn a_stream_ends_after_its_last_piece_is_taken() {
        let mut bench = bench(1000);
        bench.start(Purpose::ReplicaStream(Contents::ALL, Dialect::Redis));
        let Bench { snapshots, keyspace, .. } = &mut bench;
        block_until(|| {
            snapshots.step(keyspace);
            snapshots.has_pieces()
        });
        clock::sleep(std::time::Duration::from_millis(20));
        assert!(snapshots.poll(keyspace).is_none());
        assert!(snapshots.next_piece().unwrap().starts_with(b"REDIS"));
        assert!(matches!(bench.wait(), Outcome::Complete { .. }));
    }

    #[test]
    fn a_save_lets_a_base_finish() {
        let mut bench = bench(1000);
        bench.start(Purpose::Base);
        assert!(bench.save());
        assert!(matches!(bench.wait(), Outcome::Complete { .. }));
        assert_eq!(bench.files().len(), 2);
    }
}
