//! Adds the changes of a unit to the log when the unit ends. The log is the stream of all changes,
//! as commands. Keys that the node removes by itself are logged as deletions.

use storage::keyspace::Free;
use storage::keyspace::deletions::Deletion;
use storage::log::Follower;

use super::Core;

impl Core {
    /// Notes that a kind of reader starts or stops reading the log.
    pub(super) fn follow_changes(&mut self, follower: Follower, follows: bool) {
        self.log.set_follower(follower, follows);
        self.keyspace.note_deletions(self.log.is_wanted());
    }

    /// Adds deletions to the running unit for the keys and fields that the keyspace has removed
    /// since the last call.
    #[inline]
    pub fn propagate_deletions(&mut self) {
        if self.keyspace.has_deletions() {
            self.propagate_deletions_now();
        }
    }

    #[cold]
    fn propagate_deletions_now(&mut self) {
        for deletion in self.keyspace.take_deletions() {
            self.propagate_deletion(&deletion);
        }
    }

    /// Adds the deletion of a key to the log. Call this when the loader skips an expired key.
    pub fn log_expired(&mut self, db: usize, key: &[u8]) {
        if self.log.is_wanted() {
            let free = Free::lazily_if(self.config.lazyfree_lazy_expire);
            self.propagate_deletion(&Deletion { db, key: key.into(), fields: Vec::new(), free });
            self.commit_effects(false);
        }
    }

    fn propagate_deletion(&mut self, Deletion { db, key, fields, free }: &Deletion) {
        let name: &[u8] = match (fields.is_empty(), free) {
            (false, _) => b"HDEL",
            (true, Free::Now) => b"DEL",
            (true, Free::Lazily) => b"UNLINK",
        };
        let mut args = vec![name, &key[..]];
        args.extend(fields.iter().map(|field| &field[..]));
        self.log.push(*db, args.into_iter());
        if self.durability.is_active() {
            self.durability.note_removal(&self.keyspace.key(key));
        }
    }

    /// Moves the changes of an ended unit to the log. With `whole`, MULTI and EXEC enclose several
    /// commands. Returns whether the log has grown. On a replica, only the append-only file gets
    /// the changes.
    pub(super) fn commit_effects(&mut self, whole: bool) -> bool {
        self.propagate_deletions();
        if let Some(db) = self.replication.stream_db()
            && self.log.is_copy()
        {
            self.log.commit_file_only(db);
            return false;
        }
        self.log.commit(whole)
    }
}
