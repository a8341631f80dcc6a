//! Connects the running node with the append-only file. In each turn, the node gives the new bytes
//! of the log (the stream of all changes) to the writing threads. Replies wait until these bytes
//! are safe. `aof_rewrite` does rewrites, `aof_loading` loads the file.

use std::io;
use std::time::Duration;

use bytes::Bytes;

use super::annotations::Annotator;
use super::checksum::Checksum;
use super::files::AofFiles;
use super::manifest::BaseFormat;
use super::status::AofState;
use super::unsynced::Unsynced;
use super::writer::{AofWriter, Start, Trouble};
use crate::base::limits::LOG_BEHIND_BYTES_MAX;
use crate::clients::ClientId;
use crate::config::{AppendFsync, Config, strerror};
use crate::log::Follower;
use crate::server::Node;

/// With `appendfsync everysec`, replies wait for the disk if an unsynced change exceeds this age.
const UNSYNCED_MS_MAX: u64 = 2000;

/// Changes are collected for at most this many turns before the writing thread gets them.
const TURNS_WAITED_MAX: u32 = 8;
/// Collected changes go to the writing thread in the current turn if they exceed this size.
const GATHERED_BYTES_MAX: u64 = 256 * 1024;

/// The append-only file while it is written.
pub struct Aof {
    pub(crate) writer: AofWriter,
    /// The offset of the log up to which the threads have got the bytes.
    pub(crate) handed: u64,
    /// The number of turns for which changes have been collected.
    turns_waited: u32,
    /// The time of the last timestamp annotation, in seconds.
    stamped_s: u64,
    /// The state of the annotations about replication.
    pub(crate) filing: Annotator,
    /// The changes that are not on the disk.
    unsynced: Unsynced,
    /// Whether the disk is so slow that replies wait for it with `appendfsync everysec`.
    is_late: bool,
    /// When the threads sync the file.
    policy: AppendFsync,
    /// Whether the threads still remove replaced parts for CONFIG SET.
    pub(crate) removes_history: bool,
}

impl Node {
    /// Opens the last increment after the load, and starts to write to it. Creates missing parts.
    /// `checksum` covers the loaded parts.
    pub(crate) fn open_aof(
        &mut self,
        mut files: AofFiles,
        mut checksum: Checksum,
    ) -> io::Result<()> {
        files.make_directory()?;
        files.finish_upgrade()?;
        if files.manifest().is_empty() {
            let (base, crc32c) = self.core.with_snapshots(|it, env| it.write_base(env))?;
            checksum.replace_base(Checksum::of_base(crc32c));
            let name = files.replace_base(&base, base_format(&self.core.config), 0)?;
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
        let parts = files.parts()?;
        let aof = &mut self.core.append_only;
        aof.current_bytes = parts.iter().map(|part| part.bytes).sum();
        aof.base_bytes = parts.first().map_or(0, |part| part.bytes);
        aof.state = AofState::On;
        self.write_aof(Start::Open(files, file, Box::new(checksum)))
    }

    /// Starts the threads, which write the log to a file from now on.
    pub(crate) fn write_aof(&mut self, files: Start) -> io::Result<()> {
        let (waker, offset) = (self.waker.clone(), self.core.log.end());
        let policy = self.appendfsync();
        let notify = move || {
            // The loop may have ended.
            waker.wake();
        };
        let writer = AofWriter::start(files, offset, policy, notify)?;
        self.aof = Some(Box::new(Aof {
            writer,
            handed: offset,
            turns_waited: 0,
            stamped_s: 0,
            filing: Annotator::default(),
            unsynced: Unsynced::new(self.core.now.ms()),
            is_late: false,
            policy,
            removes_history: false,
        }));
        self.core.follow_changes(Follower::File, true);
        self.core.settle_held();
        self.note_new_part();
        Ok(())
    }

    /// Notes that a new part of the file begins at the end of the log. The next contents then begin
    /// with the replication annotation and, on a replica, select the database again.
    pub(crate) fn note_new_part(&mut self) {
        let stream_db = self.core.replication.stream_db();
        if let Some(aof) = &mut self.aof {
            aof.filing.begin_part(stream_db);
        }
    }

    /// The offset of the log up to which the append-only file is on the disk. `None` without a
    /// complete file.
    pub(crate) fn aof_synced(&self) -> Option<u64> {
        let is_on = self.core.append_only.state == AofState::On;
        self.aof.as_ref().filter(|_| is_on).map(|aof| aof.writer.synced())
    }

    /// The sync policy that applies now (`appendfsync` and `no-appendfsync-on-rewrite`).
    fn appendfsync(&self) -> AppendFsync {
        let saves = self.core.snapshots.purpose().is_some();
        match saves && self.core.config.no_appendfsync_on_rewrite {
            true => AppendFsync::No,
            false => self.core.config.appendfsync,
        }
    }

    /// Passes new changes to the thread that writes the append-only file. While clients have more
    /// requests ready, the changes of several turns are usually passed together. So a long pipeline
    /// needs only a few write calls.
    pub(crate) fn feed_aof_at_turn_end(&mut self) {
        let Some(aof) = &mut self.aof else { return };
        let end = self.core.log.end();
        // Replies do not wait for changes that clients make on a replica. So the thread gets these
        // changes at once.
        if (!self.ready.is_empty() || self.held.has_safe_replies)
            && aof.turns_waited < TURNS_WAITED_MAX
            && end - aof.handed < GATHERED_BYTES_MAX
            && !self.core.log.has_file_only_changes()
        {
            aof.turns_waited += 1;
        } else {
            self.feed_aof();
        }
    }

    /// Whether changes wait for the end of the next turn.
    pub(crate) fn has_unfiled_changes(&self) -> bool {
        self.aof.as_ref().is_some_and(|aof| aof.turns_waited > 0)
    }

    /// Gives all changes to the threads.
    pub(crate) fn feed_aof(&mut self) {
        let policy = self.appendfsync();
        let Some(aof) = &mut self.aof else { return };
        let core = &mut self.core;
        aof.set_policy(policy, core.now.ms());
        aof.turns_waited = 0;
        let (end, now_s) = (core.log.end(), core.now.seconds());
        let id = core.replication.has_history(&core.log).then_some(&core.replication.history().id);
        if end > aof.handed || core.log.has_file_only_changes() || aof.filing.is_due(id, end, now_s)
        {
            let mut pieces = Vec::new();
            if core.config.aof_timestamp_enabled && now_s > aof.stamped_s {
                aof.stamped_s = now_s;
                pieces.push(Bytes::from(format!("#TS:{now_s}\r\n")));
            }
            pieces.extend(aof.filing.collect(&mut core.log, aof.handed, id, now_s));
            aof.writer.set_delay(core.debug.aof_flush_sleep_us);
            aof.writer.write(pieces, end, aof.filing.has_position(), core.held.take_writers());
            aof.handed = end;
        }
    }

    /// The offset of the log up to which the append-only file is safe. `None` if replies do not
    /// wait for it.
    pub(crate) fn aof_safe_offset(&self) -> Option<u64> {
        let Some(aof) = self.aof.as_ref().filter(|_| self.core.append_only.holds_replies()) else {
            return self.core.append_only.is_closing.then_some(0);
        };
        Some(aof.safe_up_to(self.core.now.ms()))
    }

    /// Handles the progress, the errors and the events of the threads.
    #[inline]
    pub(crate) fn look_after_aof(&mut self) {
        match self.aof {
            Some(_) => self.look_after_writer(),
            None => self.core.append_only.synced = None,
        }
    }

    #[inline(never)]
    fn look_after_writer(&mut self) {
        self.take_aof_events();
        if let Some(aof) = &mut self.aof {
            aof.unsynced.note(aof.handed, aof.writer.synced(), self.core.now.ms());
        }
        self.core.append_only.synced = self.aof_synced();
        let Some(aof) = &mut self.aof else { return };
        let core = &mut self.core;
        core.append_only.buffered_bytes = aof.writer.unwritten_bytes();
        core.append_only.is_syncing = aof.writer.is_syncing();
        let is_late = aof.policy == AppendFsync::Everysec
            && aof.is_late(core.now.ms())
            && self.held.has_turns();
        core.append_only.delayed_syncs += u64::from(is_late && !aof.is_late);
        aof.is_late = is_late;
        let slowest = aof.writer.take_slowest();
        let other = match core.snapshots.purpose().is_some() {
            true => "aof-write-active-child",
            false => "aof-write-alone",
        };
        for (event, us) in [
            ("aof-write", slowest.write_us.max(slowest.write_beside_sync_us)),
            ("aof-write-pending-fsync", slowest.write_beside_sync_us),
            (other, slowest.write_us),
            ("aof-fsync-always", slowest.sync_always_us),
        ] {
            if us >= 1000 {
                core.latency_event(event, us / 1000);
            }
        }
        self.note_aof_trouble();
    }

    /// Once per turn: finds out whether write commands must wait, because the file is too far
    /// behind.
    pub(crate) fn pace_writers(&mut self) {
        let was_full = self.core.replication.is_log_full;
        let limit = if was_full { LOG_BEHIND_BYTES_MAX / 2 } else { LOG_BEHIND_BYTES_MAX };
        let is_full = self.core.append_only.buffered_bytes > limit;
        self.core.replication.is_log_full = is_full;
        if was_full && !is_full {
            self.resume_postponed();
        }
    }

    /// Looks for removed files and for a stalled disk, and begins a rewrite if one is due.
    pub(crate) fn aof_cron(&mut self) {
        self.look_after_closing();
        if let Some(aof) = &self.aof
            && self.cron.every(Duration::from_secs(1))
        {
            aof.writer.tick();
            let core = &self.core;
            let must_go_on = core.is_replica() && core.config.replica_ignore_disk_write_errors;
            if must_go_on && core.replication.is_log_full {
                aof.writer.give_up_if_blocked();
            }
        }
        self.rewrite_if_due();
    }

    /// After CONFIG SET. The reply to `aof-disable-auto-gc no` waits until the old parts are
    /// removed.
    pub(crate) fn hold_reply_for_history(&mut self, client: Option<ClientId>) {
        if self.aof.as_ref().is_some_and(|aof| aof.removes_history)
            && let Some(client) = client.and_then(|id| self.core.clients.by_id_mut(id))
        {
            self.core.held.note_change(client, false);
        }
    }

    fn note_aof_trouble(&mut self) {
        let Some(aof) = &self.aof else { return };
        let words = aof.writer.trouble().map(|trouble| match trouble {
            Trouble::Blocked(errno) | Trouble::Lost(errno) => {
                strerror(&io::Error::from_raw_os_error(errno))
            }
            Trouble::Stalled => "The disk does not answer".into(),
        });
        let known = &mut self.core.append_only.trouble;
        match (&words, &known) {
            (Some(words), None) => log::warn!("Error writing to the AOF file: {words}"),
            (None, Some(_)) => {
                log::info!("AOF write error looks solved, Redis can write again.");
            }
            _ => {}
        }
        let is_new = words.is_some() && known.is_none();
        *known = words;
        if is_new {
            // Commands that wait for room in the log get the error, too.
            self.resume_postponed();
        }
    }

    /// Updates the size of the file. `rewritten` makes it the size from which growth is counted.
    pub(crate) fn note_aof_sizes(&mut self, rewritten: bool) {
        if let Some(aof) = &self.aof {
            let append_only = &mut self.core.append_only;
            append_only.current_bytes = aof.writer.bytes();
            if rewritten {
                append_only.base_bytes = append_only.current_bytes;
            }
        }
    }

    /// Stops writing to the file. The remaining bytes are written in the background. Replies that
    /// wait for these bytes continue to wait, unless the disk has failed.
    pub(crate) fn close_aof(&mut self) {
        self.feed_aof();
        let safe = self.aof_safe_offset();
        if let Some(aof) = self.aof.take() {
            let is_awaited =
                safe.is_some_and(|safe| safe < aof.handed) && aof.writer.trouble().is_none();
            self.retire_writer(aof.writer, is_awaited);
        }
        let append_only = &mut self.core.append_only;
        append_only.state = AofState::Off;
        append_only.trouble = None;
        append_only.buffered_bytes = 0;
        self.core.settle_held();
        self.core.follow_changes(Follower::File, false);
    }

    /// Writes and syncs everything when the node ends. If that succeeds, replies no longer wait for
    /// the file.
    pub(crate) fn finish_aof(&mut self) {
        self.aof.iter_mut().for_each(|aof| aof.filing.end_delay());
        self.feed_aof();
        self.abandon_rewrite();
        self.wait_for_closing();
        if let Some(aof) = self.aof.take() {
            log::info!("Calling fsync() on the AOF file.");
            self.held.file_is_lost = !aof.writer.finish();
            self.release_held();
        }
    }
}

/// The format of a new base.
pub(crate) fn base_format(config: &Config) -> BaseFormat {
    if config.aof_use_rdb_preamble { BaseFormat::Rdb } else { BaseFormat::Aof }
}

impl Aof {
    fn set_policy(&mut self, policy: AppendFsync, now_ms: u64) {
        if policy != self.policy {
            self.policy = policy;
            self.writer.set_policy(policy);
            // With the old policy, the last sync may be long ago. So the age of unsynced changes is
            // measured from now.
            self.unsynced = Unsynced::new(now_ms);
        }
    }

    /// Whether an unsynced change is too old for `appendfsync everysec`.
    fn is_late(&self, now_ms: u64) -> bool {
        self.unsynced.age_ms(now_ms) > UNSYNCED_MS_MAX
    }

    /// The offset of the log up to which changes are safe, so that replies may be sent.
    fn safe_up_to(&self, now_ms: u64) -> u64 {
        let (written, synced) = (self.writer.written(), self.writer.synced());
        // If the disk is late, replies wait for it. So at most some seconds of changes can be lost.
        let late = self.is_late(now_ms);
        match self.policy {
            // Bytes in a lost file are not safe. `synced` stands still until the repair.
            _ if self.writer.is_lost() => synced,
            AppendFsync::Always => synced,
            AppendFsync::Everysec if late => synced,
            AppendFsync::Everysec | AppendFsync::No => written,
        }
    }
}
