//! Stores the results of BITOP, SORT STORE, and the STORE commands of sets, sorted sets and
//! geospatial indexes.

use crate::dispatch::Context;
use crate::keyspace::events::EventClass;
use crate::keyspace::{Expiry, Free};
use crate::value::{NewValue, Value};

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
        keyspace.set(db, &key, NewValue::Owned(value), Expiry::None);
        keyspace.notify(class, event, db, &key);
        keyspace.dirty += changes;
    } else if keyspace.remove(db, &key, free) {
        keyspace.notify(EventClass::GENERIC, "del", db, &key);
        keyspace.dirty += 1;
    }
    ctx.client.reply.int(len as i64);
}
