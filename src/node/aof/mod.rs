//! The append-only file (AOF). As in Redis 7, it has several parts: the *base* is a snapshot, the
//! *increments* contain the later commands, and the *manifest* lists all parts.
//!
//! [`Aof`] owns the files, the workers that write them, the running load and the running rewrite.
//! The loop never waits for the disk. It gives the new bytes of the log to the workers, and replies
//! wait for [`Aof::safe_offset`]: until the operating system has the bytes, or with `appendfsync
//! always` until the disk has them. So a killed process loses no acknowledged write.
//!
//! ```text
//! Off --start--> Loading --> On --shutdown--> Finished --DEBUG LOADAOF--> Loading
//! Off --appendonly yes--> WaitsForBase --first rewrite--> On --appendonly no--> Off
//! ```
//!
//! If a part is removed or a sync fails, the files count as *lost*. Then writes get the error
//! MISCONF until a rewrite has succeeded. Writes also get this error while the disk is full, and
//! while a disk operation hangs for 30 seconds or more.
//!
//! A restart finds no change until the first base is installed. `FirstBase` says when the replies
//! of a primary wait for this base. Writes then get MISCONF if the base cannot be written, and a
//! replica confirms nothing meanwhile ([`Aof::kept_offset`]).
//!
//! Invariants:
//! - A part is on the disk before the manifest names it, and an increment is synced before the next
//!   one gets a byte. So the manifest on the disk always describes a state that the node has had.
//! - At the start, the node syncs all loaded parts to the disk before it serves clients.
//! - Replies begin to wait before the manifest names the first base, and all earlier changes are
//!   synced by then.
//! - One owner at a time changes the files. After `appendonly no`, the workers finish in the
//!   background, and their successors wait for them.
//! - A load changes no file until all parts are understood. Bytes that the node cuts off or would
//!   overwrite go to a `.lost` file.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the states and their changes |
//! | `appender.rs` | when the workers get changes, and which changes are safe |
//! | `writer/` | the workers that write and sync, and group commit |
//! | `rewrite.rs` | when a new base is written, and how it is installed |
//! | `load.rs` | loads the parts, and decides about damaged ones |
//! | `files.rs`, `manifest.rs`, `commands.rs` | the directory, and the formats of its files |
//! | `annotations.rs`, `checksum.rs` | the position in the log at which a file ends |
//! | `check.rs` | `redis-check-aof` |

mod annotations;
mod appender;
pub mod check;
pub mod checksum;
pub mod commands;
mod files;
mod lease;
mod load;
pub mod manifest;
mod rewrite;
mod synced_length;
mod unsynced;
mod writer;

use std::io;

use base::io::clock::{Now, Stopwatch};
use base::io::disk::space::is_full;
use base::io::net::Waker;
use base::io::reclaimer::Reclaimer;
use base::io::worker::block_until;
use base::limits::LOG_BEHIND_BYTES_MAX;
use cluster::Cluster;
use scripting::Scripts;
use storage::keyspace::Keyspace;
use storage::log::{Follower, Log, ReplicationId};

use self::appender::Appender;
use self::checksum::Checksum;
use self::files::AofFiles;
use self::lease::Leases;
pub use self::load::{Load, LoadedFiles, Next, Reload, Replayed};
use self::manifest::BaseFormat;
use self::rewrite::Rewrite;
pub use self::rewrite::Rewrites;
pub use self::writer::{Increment, WriteError};
use self::writer::{STALL_SECONDS, Start};
use crate::config::{AppendFsync, Config};
use crate::module::DerivedIndexes;
use crate::snapshot::{self, LoadOptions, Snapshots};

/// The parts of the node that the append-only file uses.
pub struct Env<'a> {
    pub config: &'a Config,
    pub log: &'a mut Log,
    pub keyspace: &'a mut Keyspace,
    pub scripts: &'a mut Scripts,
    pub indexes: &'a mut DerivedIndexes,
    pub snapshots: &'a mut Snapshots,
    pub cluster: Option<&'a mut Cluster>,
    pub reclaimer: &'a Reclaimer,
    pub waker: &'a Waker,
    pub now: Now,
    /// The replication ID, if the ID and the end of the log identify the data.
    pub history: Option<&'a ReplicationId>,
    /// On a replica: the database that the stream of the primary has selected.
    pub stream_db: Option<usize>,
    /// DEBUG AOF-FLUSH-SLEEP
    pub flush_sleep_us: u64,
}

impl Env<'_> {
    fn for_snapshot(&mut self) -> (&mut Snapshots, snapshot::Env<'_>) {
        let Env { config, keyspace, scripts, indexes, snapshots, cluster, log, now, .. } = self;
        let cluster = cluster.as_deref().map(|cluster| (cluster, log.end()));
        (snapshots, snapshot::Env { config, keyspace, scripts, indexes, cluster, now: *now })
    }

    fn sync_policy(&self) -> AppendFsync {
        match self.config.no_appendfsync_on_rewrite && self.snapshots.purpose().is_some() {
            true => AppendFsync::No,
            false => self.config.appendfsync,
        }
    }

    fn base_format(&self) -> BaseFormat {
        if self.config.aof_use_rdb_preamble { BaseFormat::Rdb } else { BaseFormat::Aof }
    }

    fn follow_log(&mut self, follows: bool) {
        self.log.set_follower(Follower::File, follows);
        self.keyspace.note_deletions(self.log.is_wanted());
    }
}

#[derive(Default)]
enum State {
    #[default]
    Off,
    /// The load is taken out while its commands run. `status` is the one from before the load.
    Loading {
        load: Option<Box<Load>>,
        status: Status,
    },
    /// The manifest on the disk belongs to older data (Redis: AOF_WAIT_REWRITE).
    WaitsForBase(Box<Appender>),
    On(Box<Appender>),
    /// The workers have ended while the loop waited. The fields keep the last answers of
    /// [`Aof::status`], [`Aof::safe_offset`] and [`Aof::last_increment`].
    Finished {
        status: Status,
        safe_offset: Option<u64>,
        increment: Option<Increment>,
    },
}

/// The state as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Off,
    /// The file is switched on, but a restart would not find the data.
    WaitsForBase,
    On,
}

/// Why the files need a first base. With `appendfsync always`, replies wait for it in each case.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FirstBase {
    /// CONFIG SET has switched the file on. The memory has been enough so far, and stays enough
    /// until the base is installed.
    Introduced,
    /// The keys were replaced. With `min-replicas-to-ack`, the other nodes rely on the file.
    #[default]
    Renewed,
    /// The start could not write the files. No write may go on without them.
    Overdue,
}

/// Workers that were switched off before they had written the changes for which replies wait. They
/// can outlast [`State::Off`], because the file may be switched on again.
struct Closing {
    leases: Leases,
    /// The time after which replies no longer wait. So `appendonly no` frees the clients from a
    /// hanging disk.
    until_s: u64,
}

/// The append-only file of a node.
#[derive(Default)]
pub struct Aof {
    state: State,
    closing: Option<Closing>,
    rewrite: Rewrite,
    rewrites: Rewrites,
    leases: Leases,
    /// The writer's error at the last [`Aof::poll`]. The gates read it for each command.
    error: Option<WriteError>,
    is_behind: bool,
    /// Whether replies wait for the first base ([`Aof::configure_waiting`]).
    awaits_base: bool,
    first_base: FirstBase,
    base_bytes: u64,
    delayed_syncs: u64,
}

/// What other subjects and INFO read.
impl Aof {
    pub fn status(&self) -> Status {
        match self.state {
            State::Off => Status::Off,
            State::WaitsForBase(_) => Status::WaitsForBase,
            State::On(_) => Status::On,
            State::Loading { status, .. } | State::Finished { status, .. } => status,
        }
    }

    #[inline]
    fn appender(&self) -> Option<&Appender> {
        match &self.state {
            State::WaitsForBase(appender) | State::On(appender) => Some(appender),
            State::Off | State::Loading { .. } | State::Finished { .. } => None,
        }
    }

    #[inline]
    fn appender_mut(&mut self) -> Option<&mut Appender> {
        match &mut self.state {
            State::WaitsForBase(appender) | State::On(appender) => Some(appender),
            State::Off | State::Loading { .. } | State::Finished { .. } => None,
        }
    }

    /// Whether workers get the changes of the log.
    #[inline]
    pub fn is_writing(&self) -> bool {
        self.appender().is_some()
    }

    #[inline]
    pub fn is_loading(&self) -> bool {
        matches!(self.state, State::Loading { .. })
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

    /// Whether the first base is on its way, and no attempt has failed.
    pub fn expects_base(&self) -> bool {
        self.status() == Status::WaitsForBase && !self.rewrites.has_failed
    }

    /// Whether only a rewrite can make the files complete again.
    pub fn is_lost(&self) -> bool {
        matches!(&self.state, State::On(appender) if appender.writer.is_lost())
    }

    /// Whether so many bytes wait in memory that write commands must wait.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether replies wait for [`Aof::safe_offset`].
    pub fn holds_replies(&self) -> bool {
        self.safe_offset(0).is_some()
    }

    /// The offset of the log up to which changes are safe. `None` if replies do not wait.
    pub fn safe_offset(&self, now_ms: u64) -> Option<u64> {
        match &self.state {
            _ if self.closing.is_some() => Some(0),
            State::On(appender) => Some(appender.safe_offset(now_ms)),
            State::WaitsForBase(_) if self.awaits_base => Some(0),
            // The next start may load the new base even before the loop hears of the result.
            State::WaitsForBase(appender) if matches!(self.rewrite, Rewrite::Installing { .. }) => {
                Some(appender.safe_offset(now_ms))
            }
            State::Off | State::Loading { .. } | State::WaitsForBase(_) => None,
            State::Finished { safe_offset, .. } => *safe_offset,
        }
    }

    /// The offset of the log up to which this node has the changes as safely as its settings
    /// promise. Without `appendonly`, the memory is enough.
    pub fn kept_offset(&self, config: &Config, now_ms: u64) -> u64 {
        match &self.state {
            State::On(appender) => appender.safe_offset(now_ms),
            _ if self.first_base == FirstBase::Introduced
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

    /// The offset of the log up to which a complete file is on the disk.
    pub fn synced_offset(&self) -> Option<u64> {
        let State::On(appender) = &self.state else { return None };
        Some(appender.writer.synced())
    }

    /// The offset of the log up to which a complete file outlives the process.
    pub fn written_offset(&self) -> Option<u64> {
        let State::On(appender) = &self.state else { return None };
        Some(appender.written_offset())
    }

    /// The last part, if the files are complete and have no error.
    pub fn last_increment(&self) -> Option<Increment> {
        match &self.state {
            State::On(appender) => appender.writer.increment(),
            State::Finished { increment, .. } => *increment,
            State::Off | State::Loading { .. } | State::WaitsForBase(_) => None,
        }
    }

    /// The offset from which the log must keep its bytes for the file.
    #[inline]
    pub fn needed_offset(&self) -> u64 {
        self.appender().map_or(u64::MAX, |appender| appender.fed)
    }

    /// The number of bytes that wait in memory.
    pub fn buffered_bytes(&self) -> u64 {
        self.appender().map_or(0, |appender| appender.writer.unwritten_bytes())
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
        latencies.into_iter().flatten().map(|(event, us)| (event, us / 1000)).filter(|it| it.1 > 0)
    }
}

/// Loading, and switching on and off.
impl Aof {
    /// Begins to load the files. Returns false if there are none.
    pub fn begin_load(
        &mut self,
        options: LoadOptions,
        reload: Option<Reload>,
        env: &mut Env<'_>,
    ) -> io::Result<bool> {
        assert!(!self.is_writing(), "the workers would change the files during the load");
        let files = AofFiles::for_load(env.config)?;
        if files.manifest().is_empty() {
            return Ok(false);
        }
        let load = Some(Box::new(Load::begin(files, options, reload, env)?));
        self.state = State::Loading { load, status: self.status() };
        Ok(true)
    }

    /// Whether [`Aof::begin_load`] would find all parts. The server log gets the reason if not.
    pub fn can_load(config: &Config) -> bool {
        let parts = AofFiles::for_load(config).and_then(|files| files.parts());
        parts.inspect_err(|error| log::warn!("{error}")).is_ok_and(|parts| !parts.is_empty())
    }

    /// Lends the running load to the caller, who runs its commands.
    pub fn take_load(&mut self) -> Option<Box<Load>> {
        let State::Loading { load, .. } = &mut self.state else { return None };
        load.take()
    }

    /// Takes back an unfinished load.
    pub fn put_back(&mut self, load: Box<Load>, snapshots: &mut Snapshots) {
        snapshots.set_loaded_bytes(load.loaded_bytes());
        self.state = State::Loading { load: Some(load), status: self.status() };
    }

    /// Ends a complete load, and continues to write the files if they are switched on.
    pub fn end_load(&mut self, loaded: LoadedFiles, env: &mut Env<'_>) -> io::Result<()> {
        let status = self.status();
        self.state = State::Off;
        match status {
            // DEBUG LOADAOF ran before the first base was complete.
            Status::WaitsForBase => _ = self.switch_on(env),
            // DEBUG LOADAOF also works while the append-only file is off.
            Status::Off if !env.config.appendonly => {}
            Status::Off | Status::On => self.open(loaded.files, loaded.checksum, env)?,
        }
        Ok(())
    }

    /// Call this at a start that has found no files. The current keys become the first base.
    pub fn create(&mut self, env: &mut Env<'_>) -> io::Result<()> {
        self.open(AofFiles::open(env.config)?, Checksum::default(), env)
    }

    /// Like [`Aof::open_files`]. On a full volume, the node serves reads until a rewrite succeeds.
    fn open(&mut self, files: AofFiles, checksum: Checksum, env: &mut Env<'_>) -> io::Result<()> {
        let Err(error) = self.open_files(files, checksum, env) else { return Ok(()) };
        if !is_full(&error) || !self.switch_on(env) {
            return Err(error);
        }
        log::warn!("{error}. Writes are refused until the volume has room for the AOF.");
        self.first_base = FirstBase::Overdue;
        self.appender_mut().into_iter().for_each(|appender| appender.has_failed_base = true);
        Ok(())
    }

    /// Creates missing parts, and starts to write to the last increment. `checksum` covers the
    /// existing parts.
    fn open_files(
        &mut self,
        mut files: AofFiles,
        mut checksum: Checksum,
        env: &mut Env<'_>,
    ) -> io::Result<()> {
        files.make_directory()?;
        files.sync_parts()?;
        files.finish_upgrade()?;
        if files.manifest().is_empty() {
            let (snapshots, snapshot_env) = env.for_snapshot();
            let (base, crc32c) = snapshots.write_base(snapshot_env)?;
            checksum.replace_base(crc32c);
            let name = files.replace_base(&base, env.base_format(), 0)?;
            log::info!("Creating AOF base file {name} on server start");
        }
        let is_new = files.manifest().increments().is_empty();
        let (file, name) = files.open_increment()?;
        if is_new {
            checksum.begin_part();
        }
        let verb = if is_new { "Creating" } else { "Opening" };
        log::info!("{verb} AOF incr file {name} on server start");
        files.remove_leftovers();
        self.base_bytes = files.parts()?.first().map_or(0, |part| part.bytes);
        let files = Start::Complete(files, file, Box::new(checksum));
        self.state = State::On(Appender::start(files, self.leases.issue(), env)?);
        Ok(())
    }

    /// Follows the directive `appendonly`. The file is in use as soon as its first base is
    /// complete. Returns false if the first rewrite has neither begun nor is scheduled.
    pub fn apply_appendonly(&mut self, env: &mut Env<'_>) -> bool {
        if !env.config.appendonly {
            self.switch_off(env);
        } else if !self.is_writing() {
            self.first_base = FirstBase::Introduced;
        }
        let is_applied = !env.config.appendonly || self.resume(env);
        if !is_applied {
            self.switch_off(env);
        }
        is_applied
    }

    /// Switches the file on, unless it is on. Returns false if the first rewrite has neither begun
    /// nor is scheduled. The cron then tries the rewrite again.
    pub fn resume(&mut self, env: &mut Env<'_>) -> bool {
        self.is_writing() || self.switch_on(env)
    }

    /// Decides whether replies wait for the first base. Call this after the state, the role or the
    /// configuration has changed. The clients of a replica do not wait, because they only read. But
    /// a former primary may still hold replies to writes.
    pub fn configure_waiting(&mut self, config: &Config, has_promise: bool, is_replica: bool) {
        let is_relied_on = match self.first_base {
            FirstBase::Introduced => false,
            FirstBase::Renewed => has_promise,
            FirstBase::Overdue => true,
        };
        self.awaits_base = self.status() == Status::WaitsForBase
            && (config.appendfsync == AppendFsync::Always || is_relied_on)
            && (!is_replica || self.awaits_base);
    }

    /// Follows the directive `aof-disable-auto-gc`.
    pub fn apply_auto_gc(&mut self, config: &Config) {
        if !config.aof_disable_auto_gc
            && let Some(appender) = self.appender_mut()
        {
            appender.writer.remove_history();
            appender.removes_history = true;
        }
    }

    fn switch_on(&mut self, env: &mut Env<'_>) -> bool {
        self.abandon_rewrite(env);
        let files = Start::WithoutBase(AofFiles::unread(env.config));
        let appender = Appender::start(files, self.leases.issue(), env);
        let Ok(appender) = appender.inspect_err(|error| log::warn!("{error}")) else {
            return false;
        };
        self.state = State::WaitsForBase(appender);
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

    /// Stops writing, if the file is on. The workers write the remaining bytes in the background.
    /// Replies that wait for these bytes continue to wait, unless the disk has failed.
    pub fn switch_off(&mut self, env: &mut Env<'_>) {
        let safe_offset = self.safe_offset(env.now.ms());
        let Some(appender) = self.appender_mut() else { return };
        appender.feed(0, env);
        if safe_offset.is_some_and(|safe| safe < appender.fed) && appender.writer.error().is_none()
        {
            let until_s = env.now.seconds() + STALL_SECONDS;
            self.closing = Some(Closing { leases: self.leases.clone(), until_s });
        }
        self.abandon_rewrite(env);
        self.rewrites.is_scheduled = false;
        (self.state, self.error) = (State::Off, None);
        env.follow_log(false);
    }

    /// Blocks the loop until everything is written and synced. If that succeeds, all changes are
    /// safe. Without a running writer, waits for older workers at most [`STALL_SECONDS`].
    pub fn finish(&mut self, env: &mut Env<'_>) {
        let (status, holds_replies) = (self.status(), self.holds_replies());
        self.appender_mut().into_iter().for_each(|appender| appender.feed_last(env));
        self.abandon_rewrite(env);
        match std::mem::take(&mut self.state) {
            State::WaitsForBase(appender) | State::On(appender) => {
                log::info!("Calling fsync() on the AOF file.");
                let is_safe = appender.writer.finish() && !self.awaits_base;
                let safe_offset = if is_safe { u64::MAX } else { 0 };
                let safe_offset = holds_replies.then_some(safe_offset);
                let increment =
                    if status == Status::On { appender.writer.increment() } else { None };
                (self.state, self.error) =
                    (State::Finished { status, safe_offset, increment }, None);
                env.follow_log(false);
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

/// The work of each turn, and of the cron.
impl Aof {
    /// Whether [`Aof::poll`] may have something to do.
    #[inline]
    pub fn needs_poll(&self) -> bool {
        self.is_writing() || self.is_rewriting() || self.closing.is_some() || self.is_behind
    }

    /// Handles the progress and the errors of the workers. Call this at the beginning of a turn.
    /// Returns whether commands that wait because the file [is behind](Aof::is_behind) must try
    /// again.
    pub fn poll(&mut self, has_held_replies: bool, env: &mut Env<'_>) -> bool {
        self.poll_workers(env);
        self.poll_closing(env.now);
        let appender = self.appender_mut();
        let is_delayed = appender.is_some_and(|it| it.on_turn(env.now.ms(), has_held_replies));
        self.delayed_syncs += u64::from(is_delayed);
        let (had_error, was_behind) = (self.error.is_some(), self.is_behind);
        self.error = self.appender().and_then(|appender| {
            let lacks_base = self.awaits_base && appender.has_failed_base;
            lacks_base.then_some(WriteError::NoBase).or(appender.writer.error())
        });
        match self.error {
            Some(error) if !had_error => log::warn!("Error writing to the AOF file: {error}"),
            None if had_error => log::info!("AOF write error looks solved, Redis can write again."),
            _ => {}
        }
        let limit = if was_behind { LOG_BEHIND_BYTES_MAX / 2 } else { LOG_BEHIND_BYTES_MAX };
        self.is_behind = self.buffered_bytes() > limit;
        // After a new error, the waiting commands get the error, too.
        was_behind && !self.is_behind || self.error.is_some() && !had_error
    }

    fn poll_closing(&mut self, now: Now) {
        self.closing.take_if(|it| it.leases.have_ended() || now.seconds() >= it.until_s);
    }

    /// Call this at the end of a turn after which clients have more requests. Returns whether the
    /// changes may wait for those of the next turn. If not, call [`Aof::feed`].
    pub fn collects(&mut self, log: &Log) -> bool {
        self.appender_mut().is_some_and(|appender| appender.collects(log))
    }

    /// Gives all changes to the workers. `writers` is the number of clients that wait for them.
    pub fn feed(&mut self, writers: u32, env: &mut Env<'_>) {
        self.appender_mut().into_iter().for_each(|appender| appender.feed(writers, env));
    }

    /// Looks for removed files and for a stalled disk. Call this once per second.
    pub fn tick(&self, config: &Config, is_replica: bool) {
        let Some(Appender { writer, .. }) = self.appender() else { return };
        writer.tick();
        if is_replica && config.replica_ignore_disk_write_errors && self.is_behind {
            writer.drop_unwritable();
        }
    }
}

/// The first bytes of a file that tell its format.
const HEAD_BYTES: u64 = 16;

/// Whether a part with these first bytes begins with an RDB file.
fn begins_with_snapshot(head: &[u8]) -> bool {
    /// A shorter file contains no RDB file.
    const RDB_HEADER_BYTES: usize = 9;
    head.len() >= RDB_HEADER_BYTES && storage::rdb::version::has_signature(head)
}
