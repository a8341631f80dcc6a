//! FT.MGET and FT.DEL. These commands predate indexes that track the keyspace automatically, but
//! redis-py still offers them.

use std::collections::BTreeSet;

use base::resp::{Error, Reply};
use config::acl::Access;
use engine::module::Context;
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key};

use super::{find_index, index_of};
use crate::index::{DocumentSource, ValueForm};
use crate::work::WorkBudget;

/// FT.MGET index key...
pub fn mget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    let db = ctx.client.db;
    let layout = index_of(ctx.core, serial).layout().clone();

    // The reply is assembled apart, because an error must replace all of it.
    let mut out = Reply { protocol: ctx.client.reply.protocol, ..Reply::default() };
    let budget = &mut WorkBudget::within(ctx.budget());
    let prefixes = layout.shortest_prefixes();
    let mut seen = BTreeSet::new();

    out.array(ctx.args.len() - 2);
    for at in 2..ctx.args.len() {
        let key = ctx.key(at);
        let keyspace = ctx.core.keyspace_mut();
        keyspace.expire_fields_to_read(db, &key);
        let clock_ms = keyspace.field_clock();

        let before = &prefixes[..prefixes.partition_point(|&prefix| prefix <= key.bytes())];
        let has_prefix = before.last().is_some_and(|prefix| key.bytes().starts_with(prefix));
        let source = match keyspace.lookup_read(db, &key) {
            Some(record) if has_prefix => {
                DocumentSource::new(record, layout.definition.key_type, clock_ms)
            }
            _ => None,
        };
        if let Some(source) = source
            && seen.insert(key.bytes())
        {
            budget.add_data(source.bytes);
        }

        match source {
            Some(source) if layout.passes_filter(source, &mut budget.limit)? => {
                let array = out.array_deferred();
                let mut count = 0;
                source.for_each_pair(ValueForm::Text, budget, &mut |name, text, _| {
                    out.bulk(name);
                    out.bulk(text);
                    count += 2;
                    Ok(())
                })?;
                out.end(array, count);
            }
            _ => out.null(),
        }
    }

    ctx.client.reply.take_from(&mut out.output);
    Ok(())
}

/// FT.DEL index key [DD]. As in Redis, it deletes the key even without DD.
pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(3);
    options.take_word("DD");
    options.end()?;
    find_index(ctx, 1, Access::READ)?;

    let existed = unlink(ctx, &ctx.key(2));
    ctx.client.reply.int(existed.into());
    Ok(())
}

/// Deletes a key, and returns whether it existed. It is propagated as UNLINK, because a consumer of
/// the change feed may replay it where the index does not exist.
pub(super) fn unlink(ctx: &mut Context<'_>, key: &Key<'_>) -> bool {
    let db = ctx.client.db;
    let keyspace = ctx.core.keyspace_mut();
    let existed = keyspace.remove(db, key, FreeMode::Lazily);
    if existed {
        keyspace.report_change(db, key, (EventClass::GENERIC, "del"), 1);
        ctx.propagate(&[b"UNLINK", key.bytes()]);
    }
    existed
}
