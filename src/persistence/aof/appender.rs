//! The event loop's side of writing the AOF. It hands the new bytes of the log to the writer, and
//! decides up to which offset changes are safe.
//!
//! The *log* is the node's replication stream, and the *writer* is the pair of threads that write
//! and fsync it. A change is *safe* once it is as durable as `appendfsync` demands, so that its
//! reply may be sent. A *turn* is one event-loop iteration.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use config::AppendFsync;
use storage::log::{Log, LogConsumer};

use super::AofEnv;
use super::annotations::Annotator;
use super::lease::FileLease;
use super::unsynced::Unsynced;
use super::writer::{AofWriter, WriterStart};

/// With `appendfsync everysec`, replies wait for the disk if an unsynced change exceeds this age.
const UNSYNCED_MS_MAX: u64 = 2000;
/// Changes are collected for at most this many turns before the writer gets them.
const TURNS_WAITED_MAX: u32 = 8;
/// Collected changes go to the writer in the current turn if they exceed this size.
const COLLECTED_BYTES_MAX: u64 = 256 * 1024;

/// Feeds the log to an [`AofWriter`].
pub struct Appender {
    pub writer: AofWriter,
    /// The log offset up to which the writer has been given the bytes.
    pub fed: u64,
    /// The number of turns for which changes have been collected.
    turns_waited: u32,
    /// The time of the last timestamp annotation.
    stamped_s: u64,
    annotator: Annotator,
    unsynced: Unsynced,
    /// Whether replies waited for a slow disk in the last turn, despite `appendfsync everysec`.
    delays_replies: bool,
    policy: AppendFsync,
    /// Whether the writer still removes replaced parts for CONFIG SET.
    pub removes_history: bool,
    /// Whether a rewrite has failed, and the files have no first base yet.
    pub has_failed_base: bool,
}

impl Appender {
    /// Starts a writer at the end of the log.
    pub fn start(
        files: WriterStart,
        lease: Arc<FileLease>,
        env: &mut AofEnv<'_>,
    ) -> io::Result<Box<Appender>> {
        let offset = env.log.end();
        let policy = env.sync_policy();
        let writer = AofWriter::start(files, lease, offset, policy, env.waker)?;
        env.follow_log(LogConsumer::Aof, true);
        Ok(Box::new(Appender {
            writer,
            fed: offset,
            turns_waited: 0,
            stamped_s: 0,
            annotator: Annotator::new(env.stream_db),
            unsynced: Unsynced::new(env.now.ms()),
            delays_replies: false,
            policy,
            removes_history: false,
            has_failed_base: false,
        }))
    }

    /// Directs later changes to a new incremental file, which must start with a SELECT and an
    /// annotation.
    pub fn begin_incr_file(&mut self, env: &mut AofEnv<'_>) {
        self.writer.begin_incr_file();
        env.log.force_select();
        self.annotator = Annotator::new(env.stream_db);
    }

    /// Returns whether the changes may be batched with those of the next turn, and if so counts
    /// this turn. Batching lets a long pipeline get by with few write calls.
    pub fn collects(&mut self, log: &Log) -> bool {
        // Replies do not wait for local writes on a replica, so pass those on immediately.
        let collects = self.turns_waited < TURNS_WAITED_MAX
            && log.end() - self.fed < COLLECTED_BYTES_MAX
            && !log.has_aof_only_changes();
        self.turns_waited += u32::from(collects);
        collects
    }

    pub fn is_collecting(&self) -> bool {
        self.turns_waited > 0
    }

    /// Gives all new changes to the writer. `writers` is the number of clients that wait for them.
    pub fn feed(&mut self, writers: u32, env: &mut AofEnv<'_>) {
        if self.policy != env.sync_policy() {
            self.policy = env.sync_policy();
            self.writer.set_policy(self.policy);
            // Under the old policy, the last fsync may have been long ago, so measure the age of
            // unsynced changes from now.
            self.unsynced = Unsynced::new(env.now.ms());
        }

        if env.sections.rules().needs_complete_log {
            // A reader's position includes heartbeats, and must still exist after a crash.
            self.annotator.end_delay();
        }

        self.turns_waited = 0;
        let end = env.log.end();
        let now_s = env.now.seconds();
        let has_changes = end > self.fed || env.log.has_aof_only_changes();
        if !has_changes && !self.annotator.is_due(env.history, end, now_s) {
            return;
        }

        let mut pieces = self.annotator.collect(env.log, self.fed, env.history, now_s);
        let unix_s = env.now.unix_s();
        if env.config.aof_timestamp_enabled && unix_s > self.stamped_s {
            self.stamped_s = unix_s;
            pieces.insert(0, Bytes::from(format!("#TS:{unix_s}\r\n")));
        }

        self.writer.set_delay(env.flush_sleep_us);
        self.writer.write(pieces, end, self.annotator.has_position(), writers);
        self.fed = end;
    }

    /// Like [`Appender::feed`], but the file ends with the exact offset, even if the last
    /// annotation is recent.
    pub fn feed_last(&mut self, env: &mut AofEnv<'_>) {
        self.annotator.end_delay();
        self.feed(0, env);
    }

    /// Call this at the beginning of a turn. Returns whether a slow disk has just begun to delay
    /// replies.
    pub fn on_turn(&mut self, now_ms: u64, has_held_replies: bool) -> bool {
        self.unsynced.note(self.fed, self.writer.synced(), now_ms);
        let delays = has_held_replies && self.is_late(now_ms);
        let was_delaying = std::mem::replace(&mut self.delays_replies, delays);
        delays && !was_delaying
    }

    /// Whether an unsynced change is too old for `appendfsync everysec`. Replies then wait for the
    /// fsync, which bounds the possible loss to a few seconds of changes.
    fn is_late(&self, now_ms: u64) -> bool {
        self.policy == AppendFsync::Everysec && self.unsynced.age_ms(now_ms) > UNSYNCED_MS_MAX
    }

    /// The offset of the log up to which changes are safe, so that replies may be sent.
    pub fn safe_offset(&self, now_ms: u64) -> u64 {
        if self.policy == AppendFsync::Always || self.is_late(now_ms) {
            self.writer.synced()
        } else {
            self.written_offset()
        }
    }

    /// The log offset up to which changes survive a process crash.
    pub fn written_offset(&self) -> u64 {
        // The order of these reads matters: it ensures that `written` never includes bytes that
        // were dropped from a lost file.
        let written = self.writer.written();
        let is_lost = self.writer.is_lost();
        // `synced` does not advance until a lost file is repaired.
        if is_lost { self.writer.synced() } else { written }
    }
}
