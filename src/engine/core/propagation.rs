//! Propagates the keys and hash fields that the node removes on its own, through expiry or
//! eviction, to replicas and the AOF. They are logged as deletions, together with the other changes
//! of the current execution unit ([`super::unit`]).

use persistence::durability::Durability;
use storage::keyspace::deletions::Deletion;
use storage::keyspace::{FreeMode, Keyspace};
use storage::log::{Log, LogConsumer};

/// Records that a consumer starts or stops reading the log.
pub(super) fn set_consumer(
    log: &mut Log,
    keyspace: &mut Keyspace,
    follower: LogConsumer,
    follows: bool,
) {
    log.set_consumer(follower, follows);
    keyspace.effects.deletions.enabled = log.is_wanted();
}

/// Logs what the keyspace has removed since the last call.
#[cold]
pub(super) fn log_deletions(log: &mut Log, keyspace: &mut Keyspace, durability: &mut Durability) {
    for deletion in keyspace.effects.deletions.take() {
        log_deletion(log, keyspace, durability, &deletion);
    }
}

/// Logs one removal as DEL, UNLINK, HDEL or SREM, and makes later reads of the key wait for its
/// commit.
pub(super) fn log_deletion(
    log: &mut Log,
    keyspace: &Keyspace,
    durability: &mut Durability,
    Deletion { db, key, elements, free, cause }: &Deletion,
) {
    let name: &[u8] = match (elements, free) {
        (Some(elements), _) => elements.kind.removal_command(),
        (None, FreeMode::Now) => b"DEL",
        (None, FreeMode::Lazily) => b"UNLINK",
    };
    let mut args = vec![name, &key[..]];
    if let Some(elements) = elements {
        args.extend(elements.names.iter().map(|name| &name[..]));
    }

    if let Some(cause) = cause {
        log.push_cause(*db, *cause);
    }
    log.push(*db, args.into_iter());

    if durability.is_active() {
        durability.note_removal(&keyspace.key(key));
    }
}
