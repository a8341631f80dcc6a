//! The loop's side of an append-only file that is being written. It gives the new bytes of the log
//! to the writer, and decides up to which offset changes are safe.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use storage::log::Log;

use super::Env;
use super::annotations::Annotator;
use super::lease::Lease;
use super::unsynced::Unsynced;
use super::writer::{Start, Writer};
use crate::config::AppendFsync;

/// With `appendfsync everysec`, replies wait for the disk if an unsynced change exceeds this age.
const UNSYNCED_MS_MAX: u64 = 2000;
/// Changes are collected for at most this many turns before the writer gets them.
const TURNS_WAITED_MAX: u32 = 8;
/// Collected changes go to the writer in the current turn if they exceed this size.
const COLLECTED_BYTES_MAX: u64 = 256 * 1024;

pub struct Appender {
    pub writer: Writer,
    /// The offset of the log up to which the writer has got the bytes.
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
    pub fn start(files: Start, lease: Arc<Lease>, env: &mut Env<'_>) -> io::Result<Box<Appender>> {
        let (offset, policy) = (env.log.end(), env.sync_policy());
        let writer = Writer::start(files, lease, offset, policy, env.waker)?;
        env.follow_log(true);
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

    /// Lets later changes go to a new increment, which must begin with a SELECT and an annotation.
    pub fn begin_increment(&mut self, env: &mut Env<'_>) {
        self.writer.begin_increment();
        env.log.select_again();
        self.annotator = Annotator::new(env.stream_db);
    }

    /// Returns whether the changes may wait for those of the next turn, and if so, counts the turn.
    /// So a long pipeline needs only a few write calls.
    pub fn collects(&mut self, log: &Log) -> bool {
        // Replies do not wait for changes that clients make on a replica. So the writer gets these
        // changes at once.
        let collects = self.turns_waited < TURNS_WAITED_MAX
            && log.end() - self.fed < COLLECTED_BYTES_MAX
            && !log.has_file_only_changes();
        self.turns_waited += u32::from(collects);
        collects
    }

    pub fn is_collecting(&self) -> bool {
        self.turns_waited > 0
    }

    /// Gives all changes to the writer.
    pub fn feed(&mut self, writers: u32, env: &mut Env<'_>) {
        if self.policy != env.sync_policy() {
            self.policy = env.sync_policy();
            self.writer.set_policy(self.policy);
            // With the old policy, the last sync may be long ago. So the age of unsynced changes is
            // measured from now.
            self.unsynced = Unsynced::new(env.now.ms());
        }
        self.turns_waited = 0;
        let (end, now_s) = (env.log.end(), env.now.seconds());
        let has_changes = end > self.fed || env.log.has_file_only_changes();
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
    pub fn feed_last(&mut self, env: &mut Env<'_>) {
        self.annotator.end_delay();
        self.feed(0, env);
    }

    /// Call this at the beginning of a turn. Returns whether a slow disk has just begun to delay
    /// replies.
    pub fn on_turn(&mut self, now_ms: u64, has_held_replies: bool) -> bool {
        self.unsynced.note(self.fed, self.writer.synced(), now_ms);
        let delays = has_held_replies && self.is_late(now_ms);
        !std::mem::replace(&mut self.delays_replies, delays) && delays
    }

    /// Whether an unsynced change is too old for `appendfsync everysec`. Then replies wait for the
    /// disk, so that at most some seconds of changes can be lost.
    fn is_late(&self, now_ms: u64) -> bool {
        self.policy == AppendFsync::Everysec && self.unsynced.age_ms(now_ms) > UNSYNCED_MS_MAX
    }

    /// The offset of the log up to which changes are safe, so that replies may be sent.
    pub fn safe_offset(&self, now_ms: u64) -> u64 {
        match self.policy == AppendFsync::Always || self.is_late(now_ms) {
            true => self.writer.synced(),
            false => self.written_offset(),
        }
    }

    /// The offset of the log up to which changes outlive the process.
    pub fn written_offset(&self) -> u64 {
        // Read in this order, `written` never counts bytes that were dropped from a lost file.
        let (written, is_lost) = (self.writer.written(), self.writer.is_lost());
        // `synced` stands still until a lost file is repaired.
        if is_lost { self.writer.synced() } else { written }
    }
}
