//! The log: the stream of all changes of the keyspace, as commands. Replicas and the append-only
//! file read the log. This folder works with bytes and offsets, without sockets, files and keys.
//!
//! The commands of a running execution unit are its *effects* (`effects.rs`). They reach the bytes
//! of the log (`blocks.rs`) in one step when the unit ends, exactly as Redis 7.2 writes them. So
//! the end of a primary's log is never inside a unit. A [`Position`] names an offset for other
//! nodes and for files (`position.rs`).
//!
//! An offset counts the bytes that replicas get. So a byte has the same offset in the logs of a
//! primary and of its replicas. The append-only file differs in two ways. It leaves out commands
//! such as PING and PUBLISH, and it gets [`FileOnlyChange`]s, which do not move the offset.

mod blocks;
mod effects;
mod position;

use base::resp::Blob;
use bytes::Bytes;

use self::blocks::Blocks;
pub use self::effects::{Effects, SELECT_UNSHARDED, write_select};
pub use self::position::{History, Position, ReplicationId};
use crate::keyspace::Sharding;

/// A reader of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follower {
    /// The append-only file.
    File,
    /// Replicas, or the backlog that is kept for them.
    Replicas,
    /// Slot migrations from this node. They get what replicas get.
    Exports,
}

bitflags::bitflags! {
    /// Where a command is propagated. The bits are the same as in `redis.set_repl`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Targets: u8 {
        /// The append-only file (Redis: PROPAGATE_AOF).
        const FILE = 1;
        /// Replicas (Redis: PROPAGATE_REPL).
        const REPLICAS = 2;
    }
}

/// A change that only the append-only file gets: a change by a client of a replica, or by a script
/// that has called `redis.set_repl(redis.REPL_AOF)`.
#[derive(Debug)]
pub struct FileOnlyChange {
    /// The offset of the log at the time of the change.
    at: u64,
    /// The encoded commands.
    pub bytes: Vec<u8>,
    /// The database that the log has selected at the time of the change.
    pub stream_db: usize,
}

/// What the append-only file gets from the log.
#[derive(Debug)]
pub enum FilePiece {
    /// Bytes of the log, perhaps none, from the offset `at` on.
    Logged { at: u64, bytes: Bytes },
    /// Commands that are not in the log.
    FileOnly(FileOnlyChange),
}

/// The log of a node, and the effects of the running unit.
#[derive(Debug)]
pub struct Log {
    blocks: Blocks,
    effects: Effects,
    /// The result of [`Log::is_wanted`]. Only [`Log::set_applying`] sets it.
    wanted: bool,
    has_backlog: bool,
    has_exports: bool,
    /// Whether the log has the bytes of this node's primary, and nothing else.
    is_copy: bool,
}

impl Default for Log {
    fn default() -> Log {
        let (blocks, effects) = (Blocks::new(0), Effects::default());
        Log {
            blocks,
            effects,
            wanted: false,
            has_backlog: false,
            has_exports: false,
            is_copy: false,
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
}

/// The readers' side. An `offset` must not lie before [`Log::start`].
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

    /// The memory of the log in bytes.
    pub fn memory(&self) -> u64 {
        self.blocks.memory()
    }

    /// The part of [`Log::memory`] in huge arguments that have another owner, usually a key. Takes
    /// time proportional to the length of the log.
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

    /// Gives the full blocks from `offset` on to `take`, without a copy.
    pub fn share_blocks(&self, offset: u64, take: impl FnMut(Bytes)) {
        self.blocks.share_blocks(offset, take);
    }

    /// Whether [`Log::drain_for_file`] has changes although the log has not grown.
    pub fn has_file_only_changes(&self) -> bool {
        self.blocks.has_file_only()
    }

    /// Gives `take` what the append-only file needs from `offset` on, in order. The next call must
    /// begin at the current end of the log.
    pub fn drain_for_file(&mut self, offset: u64, take: impl FnMut(FilePiece)) {
        // A backlog keeps its blocks for a long time, so these blocks must be full.
        if !self.has_backlog {
            self.blocks.seal_early(offset);
        }
        self.blocks.drain_for_file(offset, take);
    }

    /// Frees the blocks whose bytes are all before `offset`.
    pub fn release(&mut self, offset: u64) {
        self.blocks.release(offset);
    }

    /// Sets the length of later blocks, within limits. Memory is freed in whole blocks.
    pub fn set_block_bytes(&mut self, bytes: u64) {
        self.blocks.set_block_bytes(bytes);
    }
}

/// The writers' side.
impl Log {
    /// Drops all bytes. The next byte has the offset `offset`.
    pub fn reset(&mut self, offset: u64) {
        let is_filed = self.blocks.is_filed();
        self.blocks = Blocks::new(offset);
        self.blocks.set_filed(is_filed);
    }

    /// Appends bytes of the primary's stream, and empties the vector. Long input is not copied.
    pub fn append(&mut self, bytes: &mut Vec<u8>) {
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

    /// Notes whether the log has this kind of reader. A new reader begins at the end of the log.
    pub fn set_follower(&mut self, follower: Follower, follows: bool) {
        match follower {
            Follower::File => self.blocks.set_filed(follows),
            Follower::Replicas => self.has_backlog = follows,
            Follower::Exports => self.has_exports = follows,
        }
        self.on_readers_changed();
    }

    /// Whether the log has the bytes of this node's primary.
    #[inline]
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Notes whether this node is a replica. A replica's log is an exact copy of its primary's log.
    /// Writes by the replica's own clients are not in it.
    pub fn copy_primary(&mut self, copies: bool) {
        self.is_copy = copies;
        self.on_readers_changed();
    }

    fn on_readers_changed(&mut self) {
        self.set_applying(false);
        self.select_again();
    }

    /// Notes whether a command of the primary or of the append-only file runs. Such a command is
    /// not propagated: a replica copies the primary's stream directly into its log, and the file
    /// has its commands from the log.
    #[inline]
    pub fn set_applying(&mut self, applies: bool) {
        self.wanted = !applies && (self.blocks.is_filed() || self.is_sent());
    }

    /// Whether other nodes get the changes of this node's clients.
    #[inline]
    fn is_sent(&self) -> bool {
        (self.has_backlog || self.has_exports) && !self.is_copy
    }

    /// Ends the unit of a client on a replica. Only the append-only file gets its effects.
    #[cold]
    pub fn commit_file_only(&mut self, stream_db: usize) {
        if self.effects.is_empty() {
            return;
        }
        let mut alone = Blocks::new(0);
        self.effects.commit(&mut alone, true);
        // The next change by a client of this replica needs its own SELECT.
        self.select_again();
        let (at, mut bytes) = (self.blocks.end(), Vec::new());
        alone.share(0, |_, piece| bytes.extend_from_slice(&piece));
        self.blocks.add_file_only(FileOnlyChange { at, bytes, stream_db });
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

    /// Appends an encoded command directly to the log. The running execution unit must not
    /// propagate another command afterwards. Returns false if the command needs
    /// [`Log::push`] instead, for example because the unit has other effects.
    #[inline]
    pub fn append_alone(&mut self, db: usize, command: &[u8]) -> bool {
        !self.is_copy && self.effects.is_ready_for(db) && self.blocks.append_if_room(command)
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
        match (targets.contains(Targets::FILE), targets.contains(Targets::REPLICAS)) {
            (true, true) => self.effects.push(db, args, blobs),
            (true, false) if !has_replicas => self.effects.push(db, args, blobs),
            (true, false) if self.blocks.is_filed() => self.effects.push_file_only(db, args),
            (false, true) if has_replicas => self.effects.push_replicas_only(db, args, blobs),
            (true, false) | (false, _) => {}
        }
    }

    /// Appends a command that only replicas get, such as PING. The command belongs to no unit.
    pub fn tell_replicas(&mut self, args: &[&[u8]]) {
        let mut bytes = Vec::new();
        base::resp::write_command(&mut bytes, args.iter().copied());
        let start = self.blocks.end();
        self.blocks.append(&mut bytes);
        self.blocks.leave_out(start..self.blocks.end());
    }

    /// Ends the running unit and logs its effects. With `whole`, several commands are enclosed in
    /// MULTI and EXEC. Returns whether the unit had effects.
    #[inline]
    pub fn commit(&mut self, whole: bool) -> bool {
        let has_effects = !self.effects.is_empty();
        if has_effects {
            self.effects.commit(&mut self.blocks, whole);
        }
        has_effects
    }

    /// Takes out the effects of the running unit, so that other units can run in between.
    pub fn suspend(&mut self) -> Effects {
        self.effects.suspend()
    }

    /// Restores the effects that [`Log::suspend`] took out.
    pub fn resume(&mut self, suspended: Effects) {
        self.effects.resume(suspended);
    }

    /// The database of the last SELECT in the log.
    pub fn selected_db(&self) -> Option<usize> {
        self.effects.selected()
    }

    /// Adds a SELECT before the next command, because a new reader of the log does not know the
    /// selected database.
    pub fn select_again(&mut self) {
        self.effects.select_again();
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
        log.set_follower(Follower::Replicas, true);
        assert!(!log.append_alone(3, INCR), "a new reader needs SELECT");
    }
}
