//! Logs the keys and fields that the node removes by itself, as deletions in the running unit. The
//! log is the stream of all changes, as commands.

use storage::keyspace::deletions::Deletion;
use storage::keyspace::{Free, Keyspace};
use storage::log::{Follower, Log};

use crate::durability::Durability;

/// Notes that a kind of reader starts or stops reading the log.
pub(super) fn set_follower(
    log: &mut Log,
    keyspace: &mut Keyspace,
    follower: Follower,
    follows: bool,
) {
    log.set_follower(follower, follows);
    keyspace.note_deletions(log.is_wanted());
}

/// Logs what the keyspace has removed since the last call.
#[cold]
pub(super) fn log_deletions(log: &mut Log, keyspace: &mut Keyspace, durability: &mut Durability) {
    for deletion in keyspace.take_deletions() {
        log_deletion(log, keyspace, durability, &deletion);
    }
}

pub(super) fn log_deletion(
    log: &mut Log,
    keyspace: &Keyspace,
    durability: &mut Durability,
    Deletion { db, key, fields, free }: &Deletion,
) {
    let name: &[u8] = match (fields.is_empty(), free) {
        (false, _) => b"HDEL",
        (true, Free::Now) => b"DEL",
        (true, Free::Lazily) => b"UNLINK",
    };
    let mut args = vec![name, &key[..]];
    args.extend(fields.iter().map(|field| &field[..]));
    log.push(*db, args.into_iter());

    if durability.is_active() {
        durability.note_removal(&keyspace.key(key));
    }
}
