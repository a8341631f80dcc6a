//! Verifies in debug builds that a handler matches its declaration. The keyspace checks that the
//! handler accesses only the keys found by the key specs (`storage::keyspace::audit`), and small
//! values are copied beforehand to detect modifications that the handler fails to report.

use base::resp::Error;
use config::acl::Access;
use storage::keyspace::audit::{AllowedKeys, AuditScope, KeyAccess};
use storage::value::{Record, ValueType};

use super::command::{Command, Flags};
use super::keyspec::{self, KeyRef, KeySearch};
use super::{Context, permissions};
use crate::dispatch::linked_keys;

/// Larger values are not copied, so unreported changes to them go unnoticed.
const COPY_BYTES_MAX: usize = 256;

/// Runs the handler of `ctx.command` with these checks.
///
/// # Panics
///
/// Panics if the handler uses another key, changes a key that was found without write access, or
/// does not report a change.
pub(super) fn run_handler(ctx: &mut Context<'_>) -> Result<(), Error> {
    let command = ctx.command;
    let args = ctx.args;
    let name = command.full_name;
    let other_keys_access = use_of_other_keys(command);

    let mut keys = Vec::new();
    // A request with invalid arguments has no keys, so its handler must use none.
    let _ = keyspec::keys_of(command, args, KeySearch::Keys, &mut keys);
    let routed = keyspec::routed(command, args);
    assert!(keys.is_empty() || routed.eq(keys.iter().map(|key| key.index)), "routing of {name}");

    let mut allowed = AllowedKeys::new(name, other_keys_access);
    for key in &keys {
        allowed.add(args.at(key.index), use_of(command, key));
    }
    for linked in linked_keys::of_request(ctx.core, ctx.client.db, command, args) {
        allowed.add(&linked.name, linked.access);
    }
    let scope = AuditScope::limited(allowed);
    let copies = copy_values(ctx, &keys);
    let dirty_before = ctx.core.keyspace.dirty;

    let result = (command.handler)(ctx);

    // Consumer group changes only increment `dirty`, without telling the keyspace which key
    // changed.
    if ctx.core.keyspace.dirty != dirty_before && command.may_have_keys() {
        let access = keys.iter().map(|key| use_of(command, key)).max().max(other_keys_access);
        assert_eq!(access, Some(KeyAccess::Change), "{name} changes data without write access");
    }
    // A value for which no change was reported must still equal its copy. Values are compared only
    // if the encoding is still the same.
    for copy in copies.iter().filter(|copy| !scope.has_journaled(copy.key())) {
        let record = stored(ctx, copy.key());
        let is_same = |current: &Record| {
            current.encoding() != copy.encoding() || current.value() == copy.value()
        };
        assert!(record.is_some_and(is_same), "{name} has not reported a change");
    }
    result
}

/// Looks up a key without side effects, even if it has expired.
fn stored<'c>(ctx: &'c Context<'_>, key: &[u8]) -> Option<&'c Record> {
    ctx.core.keyspace.peek_stored(ctx.client.db, &ctx.core.keyspace.key(key))
}

/// Copies the small values that the command may modify. Streams and admin commands are exempt
/// because, as in Redis, consumer groups and PFDEBUG change values without invalidating WATCH.
fn copy_values(ctx: &Context<'_>, keys: &[KeyRef]) -> Vec<Record> {
    if !ctx.command.flags.contains(Flags::WRITE) || ctx.command.flags.contains(Flags::ADMIN) {
        return Vec::new();
    }
    let records = keys.iter().take(2).filter_map(|key| stored(ctx, ctx.args.at(key.index)));
    let small = records.filter(|record| {
        record.kind() != ValueType::Stream && record.heap_bytes() <= COPY_BYTES_MAX
    });
    small.map(|record| record.duplicate(record.key())).collect()
}

/// Returns the access that the declaration allows to one of the request's keys.
fn use_of(command: &Command, key: &KeyRef) -> KeyAccess {
    let writes = permissions::access(key.flags).contains(Access::WRITE);
    if writes || command.flags.contains(Flags::EDITS_READ_KEYS) {
        KeyAccess::Change
    } else {
        KeyAccess::Read
    }
}

/// Returns the access that the declaration allows to keys that the request does not name.
fn use_of_other_keys(command: &Command) -> Option<KeyAccess> {
    // Each command of a transaction or a script has its own check.
    let changes = Flags::CHANGES_OTHER_KEYS | Flags::RUNS_QUEUE | Flags::RUNS_SCRIPT;
    let reads = Flags::READS_OTHER_KEYS | Flags::TOUCHES_ARBITRARY_KEYS;
    if command.flags.intersects(changes) {
        Some(KeyAccess::Change)
    } else if command.flags.intersects(reads) {
        Some(KeyAccess::Read)
    } else {
        None
    }
}
