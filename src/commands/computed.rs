//! Stores the results of BITOP, SORT STORE, and the STORE commands of sets, sorted sets and
//! geospatial indexes.

use base::numbers;
use node::dispatch::Context;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Expiry, Free};
use storage::value::{NewValue, Value, Zset};

use super::expire::removal;

/// The number of members in each ZADD that stands for a result.
const MEMBERS_PER_COMMAND: usize = 512;

/// A result to store, and how to report it.
pub(super) struct Computed {
    pub value: Value,
    /// The number of elements, or of bytes for strings. 0 means that there is nothing to store.
    pub len: usize,
    pub event: (EventClass, &'static str),
    /// The number of changes to count if the result is stored.
    pub changes: u64,
}

/// Stores a result at the key in argument `at`, and replies with its length. An empty result
/// removes the key.
pub(super) fn store(ctx: &mut Context<'_>, at: usize, computed: Computed) {
    let (key, db) = (ctx.key(at), ctx.client.db);
    let free = Free::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
    let keyspace = &mut ctx.core.keyspace;
    let Computed { value, len, event: (class, event), changes } = computed;
    if len > 0 {
        let value = NewValue::Owned(value);
        let is = value.kind();
        let was = keyspace.set(db, &key, value, Expiry::None);
        keyspace.notify_overwrite(db, &key, was, is);
        keyspace.report_change(db, &key, (class, event), changes);
    } else if keyspace.remove(db, &key, free) {
        keyspace.report_change(db, &key, (EventClass::GENERIC, "del"), 1);
    }
    ctx.client.reply.int(len as i64);
}

// Other servers lack some operators of these commands. So the log gets the result of such an
// operator instead of the command. Call the following functions before `store`.

/// Propagates commands that store a string at the key in argument `at`.
pub(super) fn propagate_string(ctx: &mut Context<'_>, at: usize, result: &[u8]) {
    if propagate_removal(ctx, at) && !result.is_empty() {
        ctx.propagate(&[b"SET", ctx.args.at(at), result]);
    }
}

/// Propagates commands that store a sorted set at the key in argument `at`.
pub(super) fn propagate_zset(ctx: &mut Context<'_>, at: usize, result: &Zset) {
    if !propagate_removal(ctx, at) {
        return;
    }
    let mut members = result.iter().peekable();
    while members.peek().is_some() {
        let mut args = vec![b"ZADD".to_vec(), ctx.args.at(at).to_vec()];
        for (member, score) in members.by_ref().take(MEMBERS_PER_COMMAND) {
            let (mut digits, mut name) = (Vec::new(), Vec::new());
            numbers::write_double(&mut digits, score);
            member.write_to(&mut name);
            args.extend([digits, name]);
        }
        ctx.propagate(&args.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
}

/// Propagates the removal of the old value. Returns whether anything needs to be propagated.
fn propagate_removal(ctx: &mut Context<'_>, at: usize) -> bool {
    let key = ctx.key(at);
    // If the key has expired, the lookup logs its removal now. That must not follow the result.
    if ctx.propagates() && ctx.core.keyspace.lookup_write(ctx.client.db, &key).is_some() {
        let free = Free::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
        ctx.propagate(&[removal(free), key.bytes()]);
    }
    ctx.propagates()
}
