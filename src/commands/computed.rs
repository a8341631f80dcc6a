//! Stores the results of BITOP, SORT STORE, and the STORE commands of sets, sorted sets and
//! geospatial indexes.

use base::numbers;
use engine::dispatch::Context;
use storage::data::listpack::Element;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Expiry, FreeMode};
use storage::rdb::commands::bless_command;
use storage::value::{NewValue, Record, Value, Zset};

use super::expire::removal;

/// The maximum number of elements in each of the commands that propagate a result.
pub(super) const ELEMENTS_PER_COMMAND: usize = 512;

/// A result to store, and how to report it.
pub(super) struct Computed {
    pub value: Value,
    /// The number of elements, or of bytes for strings. 0 means that there is nothing to store.
    pub len: usize,
    /// The keyspace event to send if the result is stored.
    pub event: (EventClass, &'static str),
    /// The number of changes to count if the result is stored.
    pub changes: u64,
}

/// Stores a result at the key in argument `at`, and replies with its length. An empty result
/// removes the key.
pub(super) fn store(ctx: &mut Context<'_>, at: usize, computed: Computed) {
    let key = ctx.key(at);
    let db = ctx.client.db;
    let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
    let keyspace = &mut ctx.core.keyspace;
    let Computed { value, len, event: (class, event), changes } = computed;

    if len > 0 {
        let value = NewValue::Owned(value);
        let new_type = value.kind();
        let old_type = keyspace.set(db, &key, value, Expiry::None);
        keyspace.notify_overwrite(db, &key, old_type, new_type);
        keyspace.report_change(db, &key, (class, event), changes);
    } else if keyspace.remove(db, &key, free) {
        keyspace.report_change(db, &key, (EventClass::GENERIC, "del"), 1);
    }
    ctx.client.reply.int(len as i64);
}

// Redis or Valkey lacks some operators of these commands, so their result is propagated instead of
// the command. The following functions must be called before `store`.

/// Propagates commands that store a string at the key in argument `at`.
pub(super) fn propagate_string(ctx: &mut Context<'_>, at: usize, result: &[u8]) {
    if propagate_removal(ctx, at) && !result.is_empty() {
        ctx.propagate(&[b"SET", ctx.args.at(at), result]);
        propagate_blessing(ctx, at);
    }
}

/// Propagates commands that store a sorted set at the key in argument `at`.
pub(super) fn propagate_zset(ctx: &mut Context<'_>, at: usize, result: &Zset) {
    if propagate_removal(ctx, at) && !result.is_empty() {
        propagate_zadd(ctx, at, result.iter());
        propagate_blessing(ctx, at);
    }
}

/// Propagates commands that add members to the sorted set at the key in argument `at`.
pub(super) fn propagate_zadd<'m>(
    ctx: &mut Context<'_>,
    at: usize,
    members: impl Iterator<Item = (Element<'m>, f64)>,
) {
    let mut members = members.peekable();
    while members.peek().is_some() {
        let mut args = vec![b"ZADD".to_vec(), ctx.args.at(at).to_vec()];
        for (member, score) in members.by_ref().take(ELEMENTS_PER_COMMAND) {
            let mut digits = Vec::new();
            let mut name = Vec::new();
            numbers::write_double(&mut digits, score);
            member.write_to(&mut name);
            args.extend([digits, name]);
        }
        ctx.propagate(&args.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
}

/// An overwritten key stays blessed, so the flag must be set again after the propagated removal.
pub(super) fn propagate_blessing(ctx: &mut Context<'_>, at: usize) {
    let key = ctx.key(at);
    if ctx.core.keyspace.peek(ctx.client.db, &key).is_some_and(Record::is_blessed) {
        ctx.propagate(&bless_command(key.bytes(), true));
    }
}

/// Propagates the removal of the old value, if there is one. Returns false if nothing is being
/// propagated at all, so that the caller can skip building its commands.
fn propagate_removal(ctx: &mut Context<'_>, at: usize) -> bool {
    let key = ctx.key(at);
    // If the key has expired, the lookup propagates its deletion now, before the result.
    if ctx.propagates() && ctx.core.keyspace.lookup_write(ctx.client.db, &key).is_some() {
        let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
        ctx.propagate(&[removal(free), key.bytes()]);
    }
    ctx.propagates()
}
