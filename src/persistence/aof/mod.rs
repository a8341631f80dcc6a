//! The append-only file (AOF). As in Redis 7, it consists of several *parts*: the *base* is a
//! snapshot, the *incremental files* hold the commands since then, and the *manifest* lists them.
//!
//! [`Aof`] owns the files, the worker threads that write them, and any running load or rewrite. The
//! event loop never waits for the disk. It hands the new bytes of the log to the workers, and
//! replies are held until [`Aof::safe_offset`] has passed them, that is, until the kernel has the
//! bytes or, with `appendfsync always`, until they are fsynced. A killed process therefore loses no
//! acknowledged write.
//!
//! ```text
//! Off --start--> Loading --> On --shutdown--> Finished --DEBUG LOADAOF--> Loading
//! Off --appendonly yes--> WaitingForBase --first rewrite--> On --appendonly no--> Off
//! ```
//!
//! If a part is deleted or an fsync fails, the AOF counts as *lost*, and writes fail with MISCONF
//! until a rewrite has succeeded. They also fail with MISCONF while the disk is full, and while a
//! disk operation has been hanging for 30 seconds or more.
//!
//! Until the first base is installed, a restart would not find any changes. `FirstBase` decides
//! whether a primary's replies wait for that base. If they do and it cannot be written, writes fail
//! with MISCONF. A replica confirms nothing in the meantime ([`Aof::kept_offset`]).
//!
//! Invariants:
//! - A part is on disk before the manifest lists it, and an incremental file is fsynced before
//!   anything is written to the next one. The manifest on disk therefore always describes a state
//!   that the node really had.
//! - At startup, the node fsyncs all loaded parts before it serves clients.
//! - Replies start waiting before the manifest lists the first base, and all earlier changes are
//!   fsynced by then.
//! - Only one owner at a time modifies the files. After `appendonly no`, the workers finish in the
//!   background, and their successors wait for them.
//! - A load modifies no file until all parts have been understood. Bytes that the node truncates or
//!   would overwrite are saved in a `.lost` file.
//!
//! | file | purpose |
//! |---|---|
//! | `mod.rs` | the states and their transitions |
//! | `appender.rs` | when the workers get changes, and which changes are safe |
//! | `writer/` | the workers that write and fsync, and group commit |
//! | `rewrite.rs` | when a new base is written, and how it is installed |
//! | `load.rs` | loads the parts, and handles corrupt ones |
//! | `files.rs`, `manifest.rs`, `commands.rs` | the directory, and the formats of its files |
//! | `annotations.rs`, `checksum.rs` | the position in the log at which a file ends |
//! | `outdated.rs` | whether the RDB file is newer than an AOF that was disabled |
//! | `verify.rs` | checks the parts against their checksums before a load |
//! | `backup/` | the BACKUP commands, which write a separate set of such files |
//! | `check.rs` | `redis-check-aof` |

mod annotations;
mod appender;
pub mod backup;
pub mod check;
pub mod checksum;
pub mod commands;
mod files;
mod lease;
mod load;
pub mod manifest;
mod outdated;
mod rewrite;
mod synced_length;
mod unsynced;
mod verify;
mod writer;

use std::io;

use base::io::clock::{Now, Stopwatch};
use base::io::disk::File;
use base::io::disk::space::is_full;
use base::io::net::Waker;
use base::io::reclaimer::Reclaimer;
use base::io::worker::block_until;
use base::limits::LOG_BEHIND_BYTES_MAX;
use cluster::Cluster;
use config::{AppendFsync, Config};
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::log::{Log, LogConsumer, ReplicationId};

use self::appender::Appender;
use self::backup::Backup;
use self::checksum::Checksum;
use self::files::AofFiles;
use self::lease::FileLeases;
pub use self::load::{AofLoad, AofLoadStep, AofReload, EditPolicy, LoadedFiles, ReplayOutcome};
use self::manifest::BaseFormat;
use self::outdated::IdleFiles;
pub use self::outdated::NewestFile;
use self::rewrite::Rewrite;
pub use self::rewrite::Rewrites;
pub use self::writer::{IncrFile, WriteError};
use self::writer::{STALL_SECONDS, WriterStart};
use crate::set_aside::{self, SetAsideReason};
use crate::snapshot::section::Sections;
use crate::snapshot::{self, LoadOptions, Snapshots};

/// The parts of the node that the AOF uses.
pub struct AofEnv<'a> {
    pub config: &'a Config,
    pub log: &'a mut Log,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub sections: Sections<'a>,
    pub snapshots: &'a mut Snapshots,
    pub cluster: Option<&'a mut Cluster>,
    pub reclaimer: &'a Reclaimer,
    pub waker: &'a Waker,
    pub now: Now,
    /// The replication ID, if the ID and the end of the log identify the data.
    pub history: Option<&'a ReplicationId>,
    /// On a replica: the database that the stream of the primary has selected.
    pub stream_db: Option<usize>,
    /// The delay that DEBUG AOF-FLUSH-SLEEP has set.
    pub flush_sleep_us: u64,
}

impl AofEnv<'_> {
    fn for_snapshot(&mut self) -> (&mut Snapshots, snapshot::SnapshotEnv<'_>) {
        let AofEnv { config, keyspace, scripts, sections, snapshots, cluster, log, now, .. } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        (
            snapshots,
            snapshot::SnapshotEnv {
                config,
                keyspace,
                scripts,
                sections: sections.reborrow(),
                cluster,
                now: *now,
            },
        )
    }

    /// The effective `appendfsync`, taking `no-appendfsync-on-rewrite` into account.
    fn sync_policy(&self) -> AppendFsync {
        if self.config.no_appendfsync_on_rewrite && self.snapshots.purpose().is_some() {
            AppendFsync::No
        } else {
            self.config.appendfsync
        }
    }

    fn base_format(&self) -> BaseFormat {
        if self.config.aof_use_rdb_preamble { BaseFormat::Rdb } else { BaseFormat::Aof }
    }

    /// Starts or stops keeping the log for the AOF or a backup.
    fn follow_log(&mut self, consumer: LogConsumer, follows: bool) {
        self.log.set_consumer(consumer, follows);
        self.keyspace.effects.deletions.enabled = self.log.is_wanted();
    }
}

/// The states of the diagram in the module documentation.
#[derive(Default)]
enum AofState {
    #[default]
    Off,
    /// `load` is `None` while it is lent out to run commands. `status` is that from before the
    /// load.
    Loading {
        load: Option<Box<AofLoad>>,
        status: AofStatus,
    },
    /// The manifest on the disk belongs to older data (Redis: AOF_WAIT_REWRITE).
    WaitingForBase(Box<Appender>),
    On(Box<Appender>),
    /// The workers have ended while the event loop waited for them. The fields preserve the last
    /// results of [`Aof::status`], [`Aof::safe_offset`] and [`Aof::last_incr_file`].
    Finished {
        status: AofStatus,
        safe_offset: Option<u64>,
        incr_file: Option<IncrFile>,
    },
}

/// The state as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofStatus {
    Off,
    /// The AOF is enabled, but a restart would not find the data yet.
    WaitingForBase,
    On,
}

/// Why the AOF needs a first base. With `appendfsync always`, replies always wait for it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FirstBase {
    /// CONFIG SET has enabled the AOF. Keeping changes in memory was sufficient so far, and remains
    /// so until the base is installed.
    EnabledAtRuntime,
    /// The data set was replaced. With `min-replicas-to-ack`, other nodes rely on this AOF.
    #[default]
    DataReplaced,
    /// The files could not be written at startup. No write may proceed without them.
    FailedAtStartup,
}

/// Workers that were stopped before they had written all changes that replies wait for. They can
/// outlive [`AofState::Off`], because the AOF may be enabled again.
struct Closing {
    leases: FileLeases,
    /// When replies stop waiting, so that `appendonly no` frees clients from a hanging disk.
    until_s: u64,
}

/// The AOF of a node.
#[derive(Default)]
pub struct Aof {
    pub backup: Backup,
    state: AofState,
    closing: Option<Closing>,
    /// The files on disk, if there are any and the state is not `On`.
    idle_files: Option<IdleFiles>,
    /// The running rewrite.
    rewrite: Rewrite,
    /// The statistics of earlier rewrites, and the backoff after failures.
    rewrites: Rewrites,
    /// Makes each new worker wait until earlier ones have stopped using the files.
    leases: FileLeases,
    /// The writer's error as of the last [`Aof::poll`], cached because every command checks it.
    error: Option<WriteError>,
    is_behind: bool,
    /// Whether replies wait for the first base ([`Aof::configure_waiting`]).
    awaits_base: bool,
    first_base: FirstBase,
    base_bytes: u64,
    delayed_syncs: u64,
}

/// Queries for other modules and for INFO.
impl Aof {
    pub fn status(&self) -> AofStatus {
        match self.state {
            AofState::Off => AofStatus::Off,
            AofState::WaitingForBase(_) => AofStatus::WaitingForBase,
            AofState::On(_) => AofStatus::On,
            AofState::Loading { status, .. } | AofState::Finished { status, .. } => status,
        }
    }

    #[inline]
    fn appender(&self) -> Option<&Appender> {
        match &self.state {
            AofState::WaitingForBase(appender) | AofState::On(appender) => Some(appender),
            AofState::Off | AofState::Loading { .. } | AofState::Finished { .. } => None,
        }
    }

    #[inline]
    fn appender_mut(&mut self) -> Option<&mut Appender> {
        match &mut self.state {
            AofState::WaitingForBase(appender) | AofState::On(appender) => Some(appender),
            AofState::Off | AofState::Loading { .. } | AofState::Finished { .. } => None,
        }
    }

    /// Whether workers get the changes of the log.
    #[inline]
    pub fn is_writing(&self) -> bool {
        self.appender().is_some()
    }

    #[inline]
    pub fn is_loading(&self) -> bool {
        matches!(self.state, AofState::Loading { .. })
    }

    /// Whether changes wait for the end of the next turn ([`Aof::collects`]).
    #[inline]
    pub fn is_collecting(&self) -> bool {
        self.appender().is_some_and(Appender::is_collecting)
    }

    /// The reason why writes are refused.
    #[inline]
    pub fn error(&self) -> Option<WriteError> {
        self.error
    }

    /// Whether the first base is pending, and no attempt to write it has failed.
    pub fn expects_base(&self) -> bool {
        self.status() == AofStatus::WaitingForBase && !self.rewrites.has_failed
    }

    /// Whether only a rewrite can make the files complete again.
    pub fn is_lost(&self) -> bool {
        matches!(&self.state, AofState::On(appender) if appender.writer.is_lost())
    }

    /// Whether so many bytes are buffered that write commands must wait.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether replies wait for [`Aof::safe_offset`].
    #[inline]
    pub fn holds_replies(&self) -> bool {
        self.safe_offset(0).is_some()
    }

    /// The offset of the log up to which changes are safe. `None` if replies do not wait.
    pub fn safe_offset(&self, now_ms: u64) -> Option<u64> {
        match &self.state {
            _ if self.closing.is_some() => Some(0),
            AofState::On(appender) => Some(appender.safe_offset(now_ms)),
            AofState::WaitingForBase(_) if self.awaits_base => Some(0),
            // The next start may load the new base even before the event loop hears of the result.
            AofState::WaitingForBase(appender)
                if matches!(self.rewrite, Rewrite::Installing { .. }) =>
            {
                Some(appender.safe_offset(now_ms))
            }
            AofState::Off | AofState::Loading { .. } | AofState::WaitingForBase(_) => None,
            AofState::Finished { safe_offset, .. } => *safe_offset,
        }
    }

    /// The log offset up to which this node has stored changes as durably as its settings
    /// guarantee. Without `appendonly`, having them in memory is enough.
    #[inline]
    pub fn kept_offset(&self, config: &Config, now_ms: u64) -> u64 {
        match &self.state {
            AofState::On(appender) => appender.safe_offset(now_ms),
            _ if self.first_base == FirstBase::EnabledAtRuntime
                && config.appendfsync != AppendFsync::Always
                && self.is_writing() =>
            {
                self.safe_offset(now_ms).unwrap_or(u64::MAX)
            }
            // A restart would not find the data.
            _ if config.appendonly => 0,
            _ => u64::MAX,
        }
    }

    /// Whether the reply to `CONFIG SET aof-disable-auto-gc no` must still wait.
    #[inline]
    pub fn removes_history(&self) -> bool {
        self.appender().is_some_and(|appender| appender.removes_history)
    }

    /// The log offset up to which the AOF is fsynced. `None` unless the AOF is complete.
    pub fn synced_offset(&self) -> Option<u64> {
        let AofState::On(appender) = &self.state else { return None };
        Some(appender.writer.synced())
    }

    /// The log offset up to which the AOF survives a process crash. `None` unless it is complete.
    pub fn written_offset(&self) -> Option<u64> {
        let AofState::On(appender) = &self.state else { return None };
        Some(appender.written_offset())
    }

    /// The last incremental file, if the AOF is complete and has no error.
    pub fn last_incr_file(&self) -> Option<IncrFile> {
        match &self.state {
            AofState::On(appender) => appender.writer.incr_file(),
            AofState::Finished { incr_file, .. } => *incr_file,
            AofState::Off | AofState::Loading { .. } | AofState::WaitingForBase(_) => None,
        }
    }

    /// The offset from which the log must be retained for the AOF.
    #[inline]
    pub fn needed_offset(&self) -> u64 {
        self.appender().map_or(u64::MAX, |appender| appender.fed)
    }

    /// The number of bytes that wait in memory. A backup shares its buffers with the AOF.
    #[inline]
    pub fn buffered_bytes(&self) -> u64 {
        let unwritten = self.appender().map_or(0, |appender| appender.writer.unwritten_bytes());
        unwritten.max(self.backup.buffered_bytes())
    }

    /// The size of all parts.
    pub fn current_bytes(&self) -> u64 {
        self.appender().map_or(self.base_bytes, |appender| appender.writer.bytes())
    }

    /// The size after the last rewrite. After a start, the size of the base.
    pub fn base_bytes(&self) -> u64 {
        self.base_bytes
    }

    pub fn is_syncing(&self) -> bool {
        self.appender().is_some_and(|appender| appender.writer.is_syncing())
    }

    /// How often a slow disk has delayed replies under `appendfsync everysec`.
    pub fn delayed_syncs(&self) -> u64 {
        self.delayed_syncs
    }

    /// The events for the latency monitor since the last call, in milliseconds. `is_saving` tells
    /// whether a snapshot is being written.
    pub fn take_latencies(
        &self,
        is_saving: bool,
    ) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let latencies = self.appender().map(|appender| appender.writer.take_latencies(is_saving));
        let in_ms = latencies.into_iter().flatten().map(|(event, us)| (event, us / 1000));
        in_ms.filter(|&(_, ms)| ms > 0)
    }
}

/// Loading, enabling and disabling.
impl Aof {
    /// Begins to load the files, or at startup those of `preload-file`.
    /// Returns false if there are none.
    pub fn begin_load(
        &mut self,
        options: LoadOptions,
        policy: EditPolicy,
        reload: Option<AofReload>,
        env: &mut AofEnv<'_>,
    ) -> io::Result<bool> {
        assert!(!self.is_writing(), "the workers would change the files during the load");
        let files = if reload.is_none() && !env.config.preload_file.is_empty() {
            AofFiles::for_preload(env.config)?
        } else {
            AofFiles::for_load(env.config)?
        };
        if files.manifest().is_empty() {
            return Ok(false);
        }

        let load = Some(Box::new(AofLoad::begin(files, options, policy, reload, env)?));
        self.state = AofState::Loading { load, status: self.status() };
        Ok(true)
    }

    /// Call this once at startup. Returns whether to load the AOF, if there is one, rather than the
    /// RDB file. Fails if `appendonly` is set and only an operator can choose between them.
    pub fn is_preferred(&mut self, config: &Config) -> io::Result<bool> {
        if !config.startup.keeps_snapshots {
            return Ok(config.appendonly);
        }

        let newest = NewestFile::of(config);
        if newest == NewestFile::Aof {
            outdated::remove_marker(config);
        }

        let is_preferred = config.appendonly && newest == NewestFile::Aof;
        if !is_preferred {
            self.idle_files = IdleFiles::at_startup(config, newest);
        }
        if config.appendonly && newest == NewestFile::Unknown {
            return Err(outdated::conflict(config));
        }
        Ok(is_preferred)
    }

    /// Whether [`Aof::begin_load`] would find all parts. Logs the reason if not.
    pub fn can_load(config: &Config) -> bool {
        match AofFiles::for_load(config).and_then(|files| files.parts()) {
            Ok(parts) => !parts.is_empty(),
            Err(error) => {
                log::warn!("{error}");
                false
            }
        }
    }

    /// If another program has truncated one of the AOF's files, returns that file's length in
    /// bytes.
    pub fn shortened_bytes(config: &Config) -> Option<u64> {
        let parts = AofFiles::part_paths(config);
        let mut files = parts.iter().filter_map(|path| File::open(path).ok());
        files.find(synced_length::is_shortened)?.bytes_now().ok()
    }

    /// Ends a load at startup without using its files. The AOF stays off.
    pub fn cancel_load(&mut self) {
        assert!(!self.is_writing(), "no worker runs during a load");
        self.state = AofState::Off;
    }

    /// Lends the running load to the caller, who runs its commands.
    pub fn take_load(&mut self) -> Option<Box<AofLoad>> {
        let AofState::Loading { load, .. } = &mut self.state else { return None };
        load.take()
    }

    /// Takes back an unfinished load.
    pub fn put_back(&mut self, load: Box<AofLoad>, snapshots: &mut Snapshots) {
        snapshots.set_loaded_bytes(load.loaded_bytes());
        self.state = AofState::Loading { load: Some(load), status: self.status() };
    }

    /// Ends a complete load, and resumes appending to the files if the AOF is enabled.
    pub fn end_load(&mut self, loaded: LoadedFiles, env: &mut AofEnv<'_>) -> io::Result<()> {
        let status = self.status();
        self.state = AofState::Off;
        match status {
            // DEBUG LOADAOF ran before the first base was complete.
            AofStatus::WaitingForBase => _ = self.switch_on(env),
            // DEBUG LOADAOF also works while the AOF is off.
            AofStatus::Off if !env.config.appendonly => {}
            AofStatus::Off | AofStatus::On => {
                self.open(loaded.files, loaded.checksum, env)?;
                if let (true, AofState::On(appender)) = (loaded.needs_seal, &self.state) {
                    appender.writer.seal_without_history(env.log.end());
                }
            }
        }
        Ok(())
    }

    /// Call this at startup if no AOF was loaded. The current keys become the first base.
    pub fn create(&mut self, env: &mut AofEnv<'_>) -> io::Result<()> {
        let mut files = AofFiles::for_load(env.config)?;
        if self.idle_files.is_some() {
            log::warn!(
                "The RDB file was saved after the AOF was disabled, so it replaces the AOF."
            );
            let paths = files.existing_paths();
            set_aside::keep_files(&paths, SetAsideReason::Diverged, env.config, env.reclaimer);
            files.forget_checksums();
        }
        self.open(files, Checksum::default(), env)
    }

    /// Like [`Aof::open_files`], but if the disk is full, the node serves only reads until a
    /// rewrite succeeds.
    fn open(
        &mut self,
        files: AofFiles,
        checksum: Checksum,
        env: &mut AofEnv<'_>,
    ) -> io::Result<()> {
        let Err(error) = self.open_files(files, checksum, env) else { return Ok(()) };

        if !is_full(&error) || !self.switch_on(env) {
            return Err(error);
        }

        log::warn!("{error}. Writes are refused until the volume has room for the AOF.");
        self.first_base = FirstBase::FailedAtStartup;
        if let Some(appender) = self.appender_mut() {
            appender.has_failed_base = true;
        }
        Ok(())
    }

    /// Creates any missing parts, and starts appending to the last incremental file. `checksum`
    /// covers the existing parts.
    fn open_files(
        &mut self,
        mut files: AofFiles,
        mut checksum: Checksum,
        env: &mut AofEnv<'_>,
    ) -> io::Result<()> {
        files.make_directory()?;
        files.sync_parts()?;
        files.finish_upgrade()?;

        if files.manifest().is_empty() || self.idle_files.is_some() {
            checksum = write_only_base(&mut files, env)?;
            self.forget_idle_files();
            if !env.config.aof_disable_auto_gc {
                files.remove_history();
            }
        }

        let is_new = files.manifest().incr_files().is_empty();
        let (file, name) = files.open_incr_file()?;
        if is_new {
            checksum.begin_part();
        }
        let verb = if is_new { "Creating" } else { "Opening" };
        log::info!("{verb} AOF incr file {name} on server start");
        files.remove_leftovers();
        self.base_bytes = files.parts()?.first().map_or(0, |part| part.bytes);

        let files = WriterStart::Complete(files, file, Box::new(checksum));
        self.state = AofState::On(Appender::start(files, self.leases.issue(), env)?);
        Ok(())
    }

    /// Applies the directive `appendonly`. The AOF is in use once its first base is complete.
    /// Returns false if the first rewrite could neither be started nor scheduled.
    pub fn apply_appendonly(&mut self, env: &mut AofEnv<'_>) -> bool {
        if !env.config.appendonly {
            self.switch_off(env);
        } else if !self.is_writing() {
            self.first_base = FirstBase::EnabledAtRuntime;
        }

        let is_applied = !env.config.appendonly || self.resume(env);
        if !is_applied {
            self.switch_off(env);
        }
        is_applied
    }

    /// Call this when a background save has ended, however it has. Returns whether its snapshot is
    /// newer than all changes in the AOF.
    pub fn end_background_save(&mut self) -> bool {
        self.idle_files.as_mut().is_some_and(IdleFiles::end_background_save)
    }

    /// Call this after replacing the RDB file, with the number of `changes` since the previous save
    /// or load. After an error, a start may prefer an outdated AOF, so the save has failed.
    pub fn on_snapshot_saved(&mut self, changes: u64, env: &mut AofEnv<'_>) -> io::Result<()> {
        match self.rewrite {
            Rewrite::Idle => {}
            // The AOF is being enabled. Its new files will have all changes, so they may void the
            // marker when they are installed.
            Rewrite::Writing { .. } if self.is_writing() => {}
            Rewrite::Installing { .. } if self.is_writing() => return Ok(()),
            // The base of BGREWRITEAOF is older than this snapshot, so it must not void the marker.
            Rewrite::Writing { .. } => self.rewrites.is_scheduled |= self.cancel_rewrite(env),
            Rewrite::Installing { .. } => self.wait_for_rewrite(env),
        }

        let Some(files) = &mut self.idle_files else { return Ok(()) };
        files.mark(env.config, changes, !self.leases.have_ended())
    }

    /// Call this after a full sync, which may have replaced the RDB file too.
    pub fn on_full_sync(&mut self, has_new_rdb_file: bool, env: &mut AofEnv<'_>) {
        let Some(files) = &mut self.idle_files else { return };
        files.is_replaced = true;

        // An enabled AOF is rewritten next, and the node confirms nothing until then.
        if has_new_rdb_file
            && !env.config.appendonly
            && let Err(error) = self.on_snapshot_saved(0, env)
        {
            log::warn!("{error}");
        }
    }

    /// Call this after loading `preload-file`, with which an operator gives up the node's files.
    pub fn on_preloaded(&mut self, config: &Config) {
        if !config.appendonly {
            self.idle_files = Some(IdleFiles::left_behind(config, false));
        }
    }

    /// Call this for a change that every start repeats, so that losing it is harmless.
    pub fn on_repeatable_change(&mut self) {
        if let Some(files) = &mut self.idle_files {
            files.repeatable_changes += 1;
        }
    }

    fn forget_idle_files(&mut self) {
        if let Some(files) = self.idle_files.take() {
            files.forget();
        }
    }

    /// Enables the AOF unless it is already on. Returns false if the first rewrite could neither be
    /// started nor scheduled, in which case the cron retries it.
    pub fn resume(&mut self, env: &mut AofEnv<'_>) -> bool {
        self.is_writing() || self.switch_on(env)
    }

    /// Decides whether replies wait for the first base. Call this after the state, the role or the
    /// configuration has changed.
    ///
    /// A replica's clients only read, so they do not start waiting. A demoted primary keeps
    /// waiting, however, because it may still hold replies to writes.
    #[inline]
    pub fn configure_waiting(
        &mut self,
        config: &Config,
        has_durability_guarantee: bool,
        is_replica: bool,
    ) {
        let is_relied_on = match self.first_base {
            FirstBase::EnabledAtRuntime => false,
            FirstBase::DataReplaced => has_durability_guarantee,
            FirstBase::FailedAtStartup => true,
        };
        self.awaits_base = self.status() == AofStatus::WaitingForBase
            && (config.appendfsync == AppendFsync::Always || is_relied_on)
            && (!is_replica || self.awaits_base);
    }

    /// Applies the directive `aof-disable-auto-gc`.
    pub fn apply_auto_gc(&mut self, config: &Config) {
        if !config.aof_disable_auto_gc
            && let Some(appender) = self.appender_mut()
        {
            appender.writer.remove_history();
            appender.removes_history = true;
        }
    }

    /// Starts a writer that waits for its first base. Returns false if the rewrite for that base
    /// could neither be started nor scheduled.
    fn switch_on(&mut self, env: &mut AofEnv<'_>) -> bool {
        self.abandon_rewrite(env);
        let files = WriterStart::WithoutBase(AofFiles::unread(env.config));
        let appender = match Appender::start(files, self.leases.issue(), env) {
            Ok(appender) => appender,
            Err(error) => {
                log::warn!("{error}");
                return false;
            }
        };

        self.state = AofState::WaitingForBase(appender);
        if env.snapshots.purpose().is_none() {
            return self.begin_rewrite(env);
        }

        self.schedule_rewrite();
        log::info!(
            "AOF was enabled but there is already another background operation. An AOF background \
             was scheduled to start when possible."
        );
        true
    }

    /// Disables the AOF if it is on. The workers write the remaining bytes in the background, and
    /// replies keep waiting for those bytes unless the disk has failed.
    pub fn switch_off(&mut self, env: &mut AofEnv<'_>) {
        let safe_offset = self.safe_offset(env.now.ms());
        let Some(appender) = self.appender_mut() else { return };
        appender.feed(0, env);

        if safe_offset.is_some_and(|safe| safe < appender.fed) && appender.writer.error().is_none()
        {
            let until_s = env.now.seconds() + STALL_SECONDS;
            self.closing = Some(Closing { leases: self.leases.clone(), until_s });
        }

        if self.status() == AofStatus::On || matches!(self.rewrite, Rewrite::Installing { .. }) {
            self.idle_files = Some(IdleFiles::left_behind(env.config, env.snapshots.is_saving()));
        }

        self.abandon_rewrite(env);
        self.rewrites.is_scheduled = false;
        self.state = AofState::Off;
        self.error = None;
        env.follow_log(LogConsumer::Aof, false);
    }

    /// Blocks the event loop until everything is written and fsynced. If that succeeds, all changes
    /// are safe. If no writer is running, waits up to [`STALL_SECONDS`] for older workers.
    pub fn finish(&mut self, env: &mut AofEnv<'_>) {
        let status = self.status();
        let holds_replies = self.holds_replies();
        if let Some(appender) = self.appender_mut() {
            appender.feed_last(env);
        }
        self.abandon_rewrite(env);

        match std::mem::take(&mut self.state) {
            AofState::WaitingForBase(appender) | AofState::On(appender) => {
                log::info!("Calling fsync() on the AOF file.");
                let is_safe = appender.writer.finish() && !self.awaits_base;
                let safe_offset = if is_safe { u64::MAX } else { 0 };
                let safe_offset = holds_replies.then_some(safe_offset);
                let incr_file =
                    if status == AofStatus::On { appender.writer.incr_file() } else { None };
                self.state = AofState::Finished { status, safe_offset, incr_file };
                self.error = None;
                env.follow_log(LogConsumer::Aof, false);
            }
            state => {
                let watch = Stopwatch::start();
                let is_late = || watch.elapsed_us() >= STALL_SECONDS * 1_000_000;
                block_until(|| self.leases.have_ended() || is_late());
                self.state = state;
            }
        }
        self.poll_closing(env.now);
    }
}

/// Work for each event-loop iteration, and for the cron.
impl Aof {
    /// Whether [`Aof::poll`] may have something to do.
    #[inline]
    pub fn needs_poll(&self) -> bool {
        self.is_writing()
            || self.is_rewriting()
            || self.closing.is_some()
            || self.is_behind
            || self.backup.is_in_progress()
    }

    /// Handles the workers' progress and errors. Call this at the start of a turn. Returns whether
    /// to retry the commands that are waiting because the AOF [is behind](Aof::is_behind).
    pub fn poll(&mut self, has_held_replies: bool, env: &mut AofEnv<'_>) -> bool {
        self.poll_workers(env);
        self.poll_closing(env.now);

        let appender = self.appender_mut();
        let is_delayed =
            appender.is_some_and(|appender| appender.on_turn(env.now.ms(), has_held_replies));
        self.delayed_syncs += u64::from(is_delayed);

        let had_error = self.error.is_some();
        let was_behind = self.is_behind;
        self.error = self.appender().and_then(|appender| {
            if self.awaits_base && appender.has_failed_base {
                Some(WriteError::NoBase)
            } else {
                appender.writer.error()
            }
        });
        match self.error {
            Some(error) if !had_error => log::warn!("Error writing to the AOF file: {error}"),
            None if had_error => log::info!("AOF write error looks solved, Redis can write again."),
            _ => {}
        }

        // Once writes wait, let half of the buffer drain before they resume, to avoid flapping.
        let limit = if was_behind { LOG_BEHIND_BYTES_MAX / 2 } else { LOG_BEHIND_BYTES_MAX };
        self.is_behind = self.buffered_bytes() > limit;
        // After a new error, retrying makes the waiting commands fail with it too.
        (was_behind && !self.is_behind) || (self.error.is_some() && !had_error)
    }

    /// Stops waiting for the workers of a disabled AOF once they have ended or timed out.
    fn poll_closing(&mut self, now: Now) {
        self.closing
            .take_if(|closing| closing.leases.have_ended() || now.seconds() >= closing.until_s);
    }

    /// Call this at the end of a turn if clients have more requests pending. Returns whether the
    /// changes may be batched with those of the next turn. If not, call [`Aof::feed`].
    pub fn collects(&mut self, log: &Log) -> bool {
        self.appender_mut().is_some_and(|appender| appender.collects(log))
    }

    /// Gives all changes to the workers. `writers` is the number of clients that wait for them.
    pub fn feed(&mut self, writers: u32, env: &mut AofEnv<'_>) {
        if let Some(appender) = self.appender_mut() {
            appender.feed(writers, env);
        }
    }

    /// Checks for deleted files and for a stalled disk. Call this once per second.
    pub fn tick(&self, config: &Config, is_replica: bool) {
        let Some(Appender { writer, .. }) = self.appender() else { return };
        writer.tick();
        if is_replica && config.replica_ignore_disk_write_errors && self.is_behind {
            writer.drop_unwritable();
        }
    }
}

/// Makes the current data the only part of the AOF, and returns its checksum.
fn write_only_base(files: &mut AofFiles, env: &mut AofEnv<'_>) -> io::Result<Checksum> {
    let (snapshots, snapshot_env) = env.for_snapshot();
    let (base, crc32c) = snapshots.write_base(snapshot_env)?;
    let name = files.replace_base(&base, env.base_format(), 0, None)?;
    log::info!("Creating AOF base file {name} on server start");

    let mut checksum = Checksum::default();
    checksum.replace_base(crc32c);
    Ok(checksum)
}

/// The number of bytes at the start of a file that identify its format.
const HEAD_BYTES: u64 = 16;

/// Whether a part with these first bytes begins with an RDB file.
fn begins_with_snapshot(head: &[u8]) -> bool {
    /// A shorter file contains no RDB file.
    const RDB_HEADER_BYTES: usize = 9;
    head.len() >= RDB_HEADER_BYTES && storage::rdb::version::has_signature(head)
}
