//! FT.MGET and FT.DEL. These commands predate indexes that track the keyspace automatically, but
//! redis-py still offers them.

use ::commands::strings::delete;
use base::resp::Error;
use node::acl::Access;
use node::dispatch::Context;
use storage::keyspace::FreeMode;

use super::{find_index, index_of};
use crate::index::ValueForm;

/// FT.MGET index key...
pub fn mget(ctx: &mut Context<'_>) -> Result<(), Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    let db = ctx.client.db;
    let layout = index_of(ctx.core, serial).layout().clone();

    ctx.client.reply.array(ctx.args.len() - 2);
    for at in 2..ctx.args.len() {
        let key = ctx.key(at);
        let keyspace = &mut ctx.core.keyspace;
        let out = &mut ctx.client.reply;

        keyspace.expire_fields_to_read(db, &key);
        let clock_ms = keyspace.field_clock();
        let record =
            keyspace.lookup_read(db, &key).filter(|record| layout.has_prefix_of(record.key()));
        let Some(source) = record.and_then(|record| layout.admit(record, clock_ms)) else {
            out.null();
            continue;
        };

        let array = out.array_deferred();
        let mut count = 0;
        source.for_each_pair(ValueForm::Text, &mut |name, text| {
            out.bulk(name);
            out.bulk(text);
            count += 2;
        });
        out.end(array, count);
    }
    Ok(())
}

/// FT.DEL index key [DD]. As in Redis, it deletes the key even without DD.
pub fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(3);
    options.take_word("DD");
    options.end()?;
    find_index(ctx, 1, Access::READ)?;

    let existed = delete(ctx, &ctx.key(2), FreeMode::Lazily);
    ctx.client.reply.int(existed.into());
    Ok(())
}
