//! The log: the stream of all changes of the keyspace, as commands. Replicas and the append-only
//! file read the log. This folder works with bytes and offsets, without sockets, files and keys.

pub mod blocks;
pub mod effects;
pub mod filing;
pub mod history;

pub use blocks::Log;
pub use effects::Effects;
pub use filing::{Filing, OwnChange, Place};
pub use history::{History, ReplicationId};

/// A reader of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follower {
    /// The append-only file.
    File,
    /// Replicas, or the backlog that is kept for them.
    Replicas,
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

/// The log of a node, and the effects of the running unit.
#[derive(Debug, Default)]
pub struct Propagation {
    /// The changes of all units that can have no further effects.
    pub log: Log,
    effects: Effects,
    /// Whether changes must be logged now.
    wanted: bool,
    by_file: bool,
    by_replicas: bool,
    /// Whether the log has the bytes of this node's primary, and nothing else.
    copies_primary: bool,
}

impl Propagation {
    /// Whether changes must be logged.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.wanted
    }

    /// Whether the log is kept for replicas.
    pub fn has_backlog(&self) -> bool {
        self.by_replicas
    }

    /// Notes whether the log has this kind of reader. A new reader begins at the end of the log.
    pub fn set_follower(&mut self, follower: Follower, follows: bool) {
        match follower {
            Follower::File => {
                self.by_file = follows;
                self.log.set_filed(follows);
            }
            Follower::Replicas => self.by_replicas = follows,
        }
        self.settle();
    }

    /// Whether the log has the bytes of this node's primary.
    #[inline]
    pub fn is_copy(&self) -> bool {
        self.copies_primary
    }

    /// Notes whether this node is a replica. A replica's log is an exact copy of its primary's log.
    /// Writes by the replica's own clients are not in it.
    pub fn copy_primary(&mut self, copies: bool) {
        self.copies_primary = copies;
        self.settle();
    }

    fn settle(&mut self) {
        self.set_applying(false);
        self.select_again();
    }

    /// Notes whether a command of the primary runs. Such a command is not propagated, because the
    /// replica copies the primary's stream directly into its log.
    #[inline]
    pub fn set_applying(&mut self, applies: bool) {
        let by_replicas = self.by_replicas && !self.copies_primary;
        self.wanted = !applies && (self.by_file || by_replicas);
    }

    /// Ends the unit of a client on a replica. Only the append-only file gets its effects.
    #[cold]
    pub fn commit_own(&mut self, stream_db: usize) {
        if self.effects.is_empty() {
            return;
        }
        let mut alone = Log::default();
        self.effects.commit(&mut alone, true);
        // The next change by a client of this replica needs its own SELECT.
        self.select_again();
        let (at, mut bytes) = (self.log.end(), Vec::new());
        alone.share(0, |_, piece| bytes.extend_from_slice(&piece));
        self.log.add_own(OwnChange { at, bytes, stream_db });
    }

    /// Whether the running unit has effects.
    #[inline]
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Adds a command to the running unit. The command runs in database `db`. The first argument is
    /// the command's name.
    pub fn push<'a>(&mut self, db: usize, args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
        self.effects.push(db, args);
    }

    /// Appends an encoded command directly to the log. The running execution unit must not
    /// propagate another command afterwards. Returns false if the command needs
    /// [`Propagation::push`] instead, for example because the unit has other effects.
    #[inline]
    pub fn append_alone(&mut self, db: usize, command: &[u8]) -> bool {
        !self.copies_primary && self.effects.is_ready_for(db) && self.log.append_if_room(command)
    }

    /// Works like [`Propagation::push`], but only `targets` get the command.
    #[inline(never)]
    pub fn push_to<'a>(
        &mut self,
        targets: Targets,
        db: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) {
        if !self.wanted {
            return;
        }
        let has_replicas = self.by_replicas && !self.copies_primary;
        match (targets.contains(Targets::FILE), targets.contains(Targets::REPLICAS)) {
            (true, true) => self.effects.push(db, args),
            (true, false) if !has_replicas => self.effects.push(db, args),
            (true, false) if self.by_file => self.effects.push_own(db, args),
            (false, true) if has_replicas => self.effects.push_unfiled(db, args),
            (true, false) | (false, _) => {}
        }
    }

    /// Appends a command that only replicas get, such as PING. The command belongs to no unit.
    pub fn tell_replicas(&mut self, args: &[&[u8]]) {
        let mut bytes = Vec::new();
        crate::resp::write_command(&mut bytes, args.iter().copied());
        let start = self.log.end();
        self.log.append(&mut bytes);
        self.log.leave_out(start..self.log.end());
    }

    /// Ends the running unit and logs its effects. With `whole`, several commands are enclosed in
    /// MULTI and EXEC. Returns whether the unit had effects.
    #[inline]
    pub fn commit(&mut self, whole: bool) -> bool {
        let has_effects = !self.effects.is_empty();
        if has_effects {
            self.effects.commit(&mut self.log, whole);
        }
        has_effects
    }

    /// Takes out the effects of the running unit, so that other units can run in between.
    pub fn put_aside(&mut self) -> Effects {
        self.effects.put_aside()
    }

    /// Restores the effects that [`Propagation::put_aside`] took out.
    pub fn resume(&mut self, aside: Effects) {
        self.effects.resume(aside);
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
        let push_deletion = |to: &mut Propagation| to.push(3, [&b"DEL"[..], b"a"].into_iter());
        let mut propagation = Propagation::default();
        push_deletion(&mut propagation);
        propagation.commit(true);
        let start = propagation.log.end();
        assert!(propagation.append_alone(3, INCR));
        assert!(!propagation.append_alone(4, INCR), "another database needs SELECT");
        push_deletion(&mut propagation);
        assert!(!propagation.append_alone(3, INCR), "two effects need MULTI");
        assert_eq!(propagation.log.read(start), INCR);
        propagation.commit(true);
        propagation.set_follower(Follower::Replicas, true);
        assert!(!propagation.append_alone(3, INCR), "a new reader needs SELECT");
    }
}
