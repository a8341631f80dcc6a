//! The log is the stream of all changes to the keyspace, encoded as commands. It serves as both the
//! replication backlog and the AOF buffer. This module deals only in bytes and offsets; it knows
//! nothing of sockets, files or keys.
//!
//! An *execution unit* is a command, transaction or script, or a job of the server such as an
//! expiry cycle. The commands that the running unit propagates are its *effects* (`effects.rs`).
//! When the unit ends, they are appended to the log (`blocks.rs`) in one step, exactly as Redis 7.2
//! would write them, so a primary's log never ends in the middle of a unit. A [`LogPosition`]
//! identifies an offset to other nodes and in files (`position.rs`). While the change feed is on,
//! the log also records times and causes, and indexes its units (`marks.rs`).
//!
//! Offsets count the bytes that replicas receive, so a byte has the same offset on a primary and on
//! its replicas. The AOF differs from that stream in two ways: it omits commands such as PING and
//! PUBLISH, and it also gets [`AofOnlyChange`]s, which do not advance the offset.

mod blocks;
mod effects;
mod marks;
mod position;

use std::ops::Range;

use base::resp::Blob;
use bytes::Bytes;

use self::blocks::Blocks;
pub use self::effects::{SELECT_UNSHARDED, UnitEffects, write_select};
pub use self::marks::{LogIndex, LogMark, UnitBoundary};
pub use self::position::{LogPosition, ReplicationHistory, ReplicationId};
use crate::keyspace::Sharding;

/// A reader of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogConsumer {
    /// The AOF.
    Aof,
    /// Replicas, or the backlog that is kept for them.
    Replicas,
    /// Outgoing slot migrations, which get the same commands as replicas.
    Exports,
    /// A running backup, which gets the same commands as the AOF. If the AOF is enabled, it must
    /// have drained the log when the backup starts.
    Backup,
}

bitflags::bitflags! {
    /// Where a command is propagated. The bits are the same as in `redis.set_repl`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Targets: u8 {
        /// The AOF (Redis: PROPAGATE_AOF).
        const AOF = 1;
        /// Replicas (Redis: PROPAGATE_REPL).
        const REPLICAS = 2;
    }
}

/// A change that only the AOF gets: a write by a client of a replica, or by a script that has
/// called `redis.set_repl(redis.REPL_AOF)`.
#[derive(Clone, Debug)]
pub struct AofOnlyChange {
    /// The offset of the log at the time of the change.
    at: u64,
    /// The encoded commands.
    pub bytes: Vec<u8>,
    /// The database that the log has selected at the time of the change.
    pub stream_db: usize,
}

/// A piece of data to append to the AOF.
#[derive(Clone, Debug)]
pub enum AofPiece {
    /// The bytes of the log from offset `at` on. May be empty.
    Logged { at: u64, bytes: Bytes },
    /// Commands that are not in the log.
    AofOnly(AofOnlyChange),
}

/// The log can be drained only once, so a backup gets a copy of whatever is drained.
#[derive(Debug)]
struct BackupFeed {
    drained_to: u64,
    pieces: Vec<AofPiece>,
}

/// The log of a node, and the effects of the running unit.
#[derive(Debug)]
pub struct Log {
    blocks: Blocks,
    effects: UnitEffects,
    index: LogIndex,
    /// The most recent run of commands that belong to no unit.
    heartbeats: Range<u64>,
    /// The result of [`Log::is_wanted`]. Only [`Log::set_applying`] sets it.
    wanted: bool,
    has_backlog: bool,
    has_exports: bool,
    has_aof: bool,
    backup: Option<BackupFeed>,
    /// Whether the log is an exact copy of the replication stream from this node's primary.
    is_mirroring: bool,
}

impl Default for Log {
    fn default() -> Log {
        Log {
            blocks: Blocks::new(0),
            effects: UnitEffects::default(),
            index: LogIndex::default(),
            heartbeats: 0..0,
            wanted: false,
            has_backlog: false,
            has_exports: false,
            has_aof: false,
            backup: None,
            is_mirroring: false,
        }
    }
}

impl Log {
    pub fn new(sharding: Sharding) -> Log {
        let mut log = Log::default();
        log.effects.sharding = sharding;
        log
    }

    pub fn sharding(&self) -> Sharding {
        self.effects.sharding
    }

    #[inline]
    pub fn index(&self) -> &LogIndex {
        &self.index
    }

    #[inline]
    pub fn index_mut(&mut self) -> &mut LogIndex {
        &mut self.index
    }
}

/// Reading the log. An `offset` must not be less than [`Log::start`].
impl Log {
    /// The offset of the oldest byte in memory.
    pub fn start(&self) -> u64 {
        self.blocks.start()
    }

    /// The offset of the next byte.
    #[inline]
    pub fn end(&self) -> u64 {
        self.blocks.end()
    }

    /// The offset after which the log has only commands from [`Log::send_to_replicas`].
    pub fn last_unit_end(&self) -> u64 {
        if self.heartbeats.end == self.end() { self.heartbeats.start } else { self.end() }
    }

    /// The memory of the log in bytes.
    pub fn memory(&self) -> u64 {
        self.blocks.memory()
    }

    /// The part of [`Log::memory`] taken by huge arguments that also have another owner, usually a
    /// key. Takes time proportional to the length of the log.
    pub fn shared_memory(&self) -> u64 {
        self.blocks.shared_memory()
    }

    /// Fills `out` with the bytes from `offset` on, in order. Returns the number of filled slices.
    pub fn slices<'a>(&'a self, mut offset: u64, out: &mut [&'a [u8]]) -> usize {
        for (filled, slot) in out.iter_mut().enumerate() {
            *slot = self.blocks.read(offset);
            if slot.is_empty() {
                return filled;
            }
            offset += slot.len() as u64;
        }
        out.len()
    }

    /// Returns the sealed blocks from `offset` on, without copying them.
    pub fn sealed_blocks(&self, offset: u64) -> impl Iterator<Item = Bytes> {
        self.blocks.sealed(offset)
    }

    /// Returns a range of the log, which must be in memory. Only the part of it that is in the open
    /// block is copied.
    pub fn share_range(&self, range: Range<u64>) -> Vec<Bytes> {
        debug_assert!(self.start() <= range.start && range.end <= self.end());
        let mut pieces = Vec::new();
        self.blocks.share_range(range, &mut |_, piece| pieces.push(piece));
        pieces
    }

    /// Whether [`Log::drain_for_aof`] has something to deliver even if the log has not grown.
    pub fn has_aof_only_changes(&self) -> bool {
        self.blocks.has_aof_only()
    }

    /// Passes everything that the AOF needs from `offset` on to `take`, in order. The next call
    /// must start at the current end of the log.
    pub fn drain_for_aof(&mut self, offset: u64, mut take: impl FnMut(AofPiece)) {
        // Sealing early avoids a copy but wastes the rest of the block, which is too costly for a
        // backlog because it keeps its blocks for a long time.
        if !self.has_backlog {
            self.blocks.seal_early(offset);
        }

        self.blocks.drain_for_aof(offset, |piece| {
            if let Some(backup) = &mut self.backup {
                backup.pieces.push(piece.clone());
            }
            take(piece);
        });
        if let Some(backup) = &mut self.backup {
            backup.drained_to = self.blocks.end();
        }
    }

    /// Returns the next pieces for the backup. If the AOF is enabled, they end where it has last
    /// drained the log.
    pub fn take_for_backup(&mut self) -> Vec<AofPiece> {
        self.drain_without_aof();
        self.backup.as_mut().map(|backup| std::mem::take(&mut backup.pieces)).unwrap_or_default()
    }

    fn drain_without_aof(&mut self) {
        if !self.has_aof
            && let Some(backup) = &self.backup
        {
            self.drain_for_aof(backup.drained_to, drop);
        }
    }

    /// Frees the blocks whose bytes are all before `offset`.
    #[inline]
    pub fn release(&mut self, offset: u64) {
        let needed = self.backup.as_ref().map_or(u64::MAX, |backup| backup.drained_to);
        self.blocks.release(offset.min(needed));
    }

    /// Sets the length of later blocks, within limits. Memory is freed in whole blocks.
    pub fn set_block_bytes(&mut self, bytes: u64) {
        self.blocks.set_block_bytes(bytes);
    }
}

/// Writing to the log.
impl Log {
    /// Drops all bytes. The next byte has the offset `offset`.
    pub fn reset(&mut self, offset: u64) {
        debug_assert!(self.backup.is_none(), "a backup ends before the data is replaced");
        let is_aof_enabled = self.blocks.is_aof_enabled();
        self.blocks = Blocks::new(offset);
        self.blocks.set_aof_enabled(is_aof_enabled);
        self.index.clear();
        self.heartbeats = 0..0;
    }

    /// Appends whole units of the primary's stream, before which it had selected `db`, and empties
    /// the vector. Long input is not copied.
    pub fn append(&mut self, bytes: &mut Vec<u8>, db: usize) {
        if self.index.is_enabled() {
            self.index.begin_replayed_units(self.blocks.end(), db);
        }
        self.blocks.append(bytes);
    }

    /// Whether changes must be logged.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.wanted
    }

    /// Whether the log is kept for replicas.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Whether the log is kept for slot migrations.
    pub fn has_exports(&self) -> bool {
        self.has_exports
    }

    /// Adds or removes a consumer. A new consumer starts at the end of the log.
    pub fn set_consumer(&mut self, consumer: LogConsumer, enabled: bool) {
        self.drain_without_aof();
        match consumer {
            LogConsumer::Aof => {
                self.has_aof = enabled;
                self.blocks.set_aof_enabled(enabled || self.backup.is_some());
            }
            LogConsumer::Backup => {
                let feed = BackupFeed { drained_to: self.end(), pieces: Vec::new() };
                self.backup = if enabled { Some(feed) } else { None };
                if !self.has_aof {
                    self.blocks.set_aof_enabled(enabled);
                }
            }
            LogConsumer::Replicas => self.has_backlog = enabled,
            LogConsumer::Exports => self.has_exports = enabled,
        }
        self.on_readers_changed();
    }

    /// Whether the log mirrors the replication stream from this node's primary.
    #[inline]
    pub fn is_mirroring(&self) -> bool {
        self.is_mirroring
    }

    /// Sets whether this node is a replica. A replica's log is an exact copy of its primary's log,
    /// and does not include writes by the replica's own clients.
    pub fn set_mirroring(&mut self, is_mirroring: bool) {
        self.is_mirroring = is_mirroring;
        self.on_readers_changed();
    }

    fn on_readers_changed(&mut self) {
        self.set_applying(false);
        self.force_select();
    }

    /// Sets whether the running command comes from the primary or from loading the AOF. Such a
    /// command is not propagated: a replica copies the primary's stream directly into its log, from
    /// where it also reaches the AOF.
    #[inline]
    pub fn set_applying(&mut self, is_applying: bool) {
        self.wanted = !is_applying && (self.blocks.is_aof_enabled() || self.is_sent());
    }

    /// Whether changes made by this node's clients are sent to other nodes.
    #[inline]
    fn is_sent(&self) -> bool {
        (self.has_backlog || self.has_exports) && !self.is_mirroring
    }

    /// Ends the unit of a client on a replica. Only the AOF gets its effects.
    #[cold]
    pub fn commit_aof_only(&mut self, stream_db: usize) {
        if self.effects.is_empty() {
            return;
        }

        let mut scratch = Blocks::new(0);
        self.effects.commit(&mut scratch, true);
        // The next change by a client of this replica needs its own SELECT.
        self.force_select();

        let at = self.blocks.end();
        let mut bytes = Vec::new();
        scratch.share(0, |_, piece| bytes.extend_from_slice(&piece));
        self.blocks.add_aof_only(AofOnlyChange { at, bytes, stream_db });
    }

    /// Whether the running unit has effects.
    #[inline]
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Returns the size of the commands that the running unit has added.
    pub fn effects_bytes(&self) -> usize {
        self.effects.command_bytes()
    }

    /// Adds a command to the running unit. The command runs in database `db`. The first argument is
    /// the command's name.
    pub fn push<'a>(&mut self, db: usize, args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
        self.effects.push(db, args, &[]);
    }

    /// Tells the change feed why the next command, which must follow at once and run in database
    /// `db`, deletes something.
    pub fn push_cause(&mut self, db: usize, cause: LogMark) {
        if self.index.is_enabled() && !self.is_mirroring {
            self.effects.push_mark(db, cause);
        }
    }

    /// A fast path that appends an already encoded command directly to the log. The running unit
    /// must not propagate anything afterwards. Returns false if the caller must use [`Log::push`]
    /// instead, for example because the unit has other effects.
    #[inline]
    pub fn append_alone(&mut self, db: usize, command: &[u8]) -> bool {
        !self.is_mirroring
            && self.effects.is_ready_for(db)
            && !self.index.is_due(self.blocks.end())
            && self.blocks.append_if_room(command)
    }

    /// Works like [`Log::push`], but only `targets` get the command. A huge argument is not copied
    /// if it is one of `blobs`.
    #[inline(never)]
    pub fn push_to<'a>(
        &mut self,
        targets: Targets,
        db: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
        blobs: &[Blob],
    ) {
        if !self.wanted {
            return;
        }

        let has_replicas = self.is_sent();
        match (targets.contains(Targets::AOF), targets.contains(Targets::REPLICAS)) {
            (true, true) => self.effects.push(db, args, blobs),
            // Without replicas, the AOF is the only reader, so the command can go into the log.
            (true, false) if !has_replicas => self.effects.push(db, args, blobs),
            (true, false) if self.blocks.is_aof_enabled() => self.effects.push_aof_only(db, args),
            (false, true) if has_replicas => self.effects.push_replicas_only(db, args, blobs),
            (true, false) | (false, _) => {}
        }
    }

    /// Appends a command that only replicas get, such as PING. The command belongs to no unit.
    pub fn send_to_replicas(&mut self, args: &[&[u8]]) {
        let mut bytes = Vec::new();
        base::resp::write_command(&mut bytes, args.iter().copied());
        let start = self.blocks.end();
        let last_unit_end = self.last_unit_end();
        self.index.note_boundary(start, self.effects.logged_db());

        self.blocks.append(&mut bytes);
        self.blocks.exclude_from_aof(start..self.blocks.end());
        self.heartbeats = last_unit_end..self.blocks.end();
    }

    /// Ends the running unit and logs its effects. If `atomic` is set, several commands are wrapped
    /// in MULTI and EXEC. Returns whether the unit had effects.
    #[inline]
    pub fn commit(&mut self, atomic: bool) -> bool {
        let has_effects = !self.effects.is_empty();
        if has_effects {
            self.start_of_unit();
            self.effects.commit(&mut self.blocks, atomic);
        }
        has_effects
    }

    /// Logs the clock if that is due, and returns the offset at which the running unit will start.
    /// The unit must have effects.
    #[inline]
    pub fn start_of_unit(&mut self) -> u64 {
        if self.index.is_due(self.blocks.end()) {
            self.index_unit();
        }
        self.blocks.end()
    }

    /// Indexes the unit that is about to be appended, and logs the clock if that has advanced.
    #[cold]
    fn index_unit(&mut self) {
        let start = self.blocks.end();
        let Some(mark) = self.index.begin_unit(start, self.effects.logged_db()) else { return };

        let mut bytes = Vec::new();
        mark.write(&mut bytes);
        self.blocks.append_short(&bytes);

        // The AOF has no use for the mark, but a gap would need an annotation, which is longer.
        if self.effects.is_replicas_only() {
            self.blocks.exclude_from_aof(start..self.blocks.end());
        }
    }

    /// Takes out the effects of the running unit, so that other units can run in between.
    pub fn suspend(&mut self) -> UnitEffects {
        self.effects.suspend()
    }

    /// Restores the effects that [`Log::suspend`] took out.
    pub fn resume(&mut self, suspended: UnitEffects) {
        self.effects.resume(suspended);
    }

    /// The database of the last SELECT in the log.
    pub fn selected_db(&self) -> Option<usize> {
        self.effects.selected()
    }

    /// Forces a SELECT before the next command, because a new reader of the log does not know which
    /// database is selected. The clock is repeated for the same reason.
    pub fn force_select(&mut self) {
        self.effects.force_select();
        self.index.force_clock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_goes_directly_to_the_log_only_if_nothing_must_precede_it() {
        const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n";
        let push_deletion = |to: &mut Log| to.push(3, [&b"DEL"[..], b"a"].into_iter());
        let mut log = Log::default();
        push_deletion(&mut log);
        log.commit(true);
        let start = log.end();
        assert!(log.append_alone(3, INCR));
        assert!(!log.append_alone(4, INCR), "another database needs SELECT");
        push_deletion(&mut log);
        assert!(!log.append_alone(3, INCR), "two effects need MULTI");
        assert_eq!(log.blocks.read(start), INCR);
        log.commit(true);
        log.set_consumer(LogConsumer::Replicas, true);
        assert!(!log.append_alone(3, INCR), "a new reader needs SELECT");
    }
}
