//! Runs a handler in builds with debug assertions. The keyspace then checks that the handler uses
//! only the keys that were found for the request (`effects/audit.rs`). Copies of small values
//! show whether the handler has reported each edit.

use base::resp::Error;
use storage::keyspace::audit::{Allowed, Scope, Use};
use storage::value::{Record, Type};

use super::command::{Command, Flags};
use super::keyspec::{self, KeyRef, Search};
use super::{Context, rights};
use crate::acl::Access;

const COPY_BYTES_MAX: usize = 256;

/// # Panics
///
/// Panics if the handler uses another key, changes a key that was found without write access, or
/// does not report a change.
pub(super) fn run_handler(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (command, args) = (ctx.command, ctx.args);
    let (name, others) = (command.full_name, use_of_other_keys(command));
    let mut keys = Vec::new();
    // A request with invalid arguments has no keys, so its handler must use none.
    let _ = keyspec::keys_of(command, args, Search::Keys, &mut keys);
    let routed = keyspec::routed(command, args);
    assert!(keys.is_empty() || routed.eq(keys.iter().map(|key| key.index)), "routing of {name}");
    let mut allowed = Allowed::new(name, others);
    keys.iter().for_each(|key| allowed.add(args.at(key.index), use_of(command, key)));
    let scope = Scope::limited(allowed);
    let copies = copy_values(ctx, &keys);
    let dirty_before = ctx.core.keyspace.dirty;
    let result = (command.handler)(ctx);
    // Changes of consumer groups are only counted. The keyspace does not learn their key.
    if ctx.core.keyspace.dirty != dirty_before && command.may_have_keys() {
        let right = keys.iter().map(|key| use_of(command, key)).max().max(others);
        assert_eq!(right, Some(Use::Change), "{name} changes data without write access");
    }
    for copy in copies.iter().filter(|copy| !scope.has_journaled(copy.key())) {
        let record = stored(ctx, copy.key());
        let is_same = |it: &Record| it.encoding() != copy.encoding() || it.value() == copy.value();
        assert!(record.is_some_and(is_same), "{name} has not reported a change");
    }
    result
}

fn stored<'c>(ctx: &'c Context<'_>, key: &[u8]) -> Option<&'c Record> {
    ctx.core.keyspace.peek_stored(ctx.client.db, &ctx.core.keyspace.key(key))
}

/// As in Redis, consumer groups and PFDEBUG change values without breaking a watch.
fn copy_values(ctx: &Context<'_>, keys: &[KeyRef]) -> Vec<Record> {
    if !ctx.command.flags.contains(Flags::WRITE) || ctx.command.flags.contains(Flags::ADMIN) {
        return Vec::new();
    }
    let records = keys.iter().take(2).filter_map(|key| stored(ctx, ctx.args.at(key.index)));
    let small = records.filter(|it| it.kind() != Type::Stream && it.heap_bytes() <= COPY_BYTES_MAX);
    small.map(|record| record.duplicate(record.key())).collect()
}

fn use_of(command: &Command, key: &KeyRef) -> Use {
    let writes = rights::access(key.flags).contains(Access::WRITE);
    if writes || command.flags.contains(Flags::EDITS_READ_KEYS) { Use::Change } else { Use::Read }
}

fn use_of_other_keys(command: &Command) -> Option<Use> {
    // Each command of a transaction or a script has its own check.
    let changes = Flags::CHANGES_OTHER_KEYS | Flags::RUNS_QUEUE | Flags::RUNS_SCRIPT;
    let reads = Flags::READS_OTHER_KEYS | Flags::TOUCHES_ARBITRARY_KEYS;
    if command.flags.intersects(changes) {
        Some(Use::Change)
    } else {
        command.flags.intersects(reads).then_some(Use::Read)
    }
}
