//! Memory prefetching for commands with many keys. The buckets and records of a batch of keys are
//! prefetched before the first key is looked up. The command then waits for memory once per batch,
//! not once per key.

use arrayvec::ArrayVec;
use base::slots::SlotFinder;
use engine::dispatch::Context;
use storage::keyspace::Key;

/// The number of keys per batch. It is large enough to hide a cache miss, and small enough for the
/// cache.
const BATCH: usize = 16;

/// Calls `act` with each key and its argument index, in order. The first key is argument 1. Keys
/// are `step` arguments apart.
pub(super) fn for_each_key<'a>(
    ctx: &mut Context<'a>,
    step: usize,
    mut act: impl FnMut(&mut Context<'a>, usize, &Key<'a>),
) {
    let mut next = 1;
    let mut slots = SlotFinder::default();
    while next < ctx.args.len() {
        let mut batch = ArrayVec::<(usize, Key<'a>), BATCH>::new();
        for index in (next..ctx.args.len()).step_by(step).take(BATCH) {
            let key = match index {
                1 => ctx.key(index),
                _ => ctx.core.keyspace.next_key(ctx.args.at(index), &mut slots),
            };
            batch.push((index, key));
        }

        prefetch(ctx, &batch);
        for (index, key) in &batch {
            act(ctx, *index, key);
        }
        next += batch.len() * step;
    }
}

fn prefetch(ctx: &Context<'_>, batch: &[(usize, Key<'_>)]) {
    // Prefetching a single key gains nothing, because its lookup follows at once.
    if batch.len() > 1 {
        let keyspace = &ctx.core.keyspace;
        let db = ctx.client.db;
        for (_, key) in batch.iter() {
            keyspace.db(db).prefetch_bucket(key);
        }
        for (_, key) in batch.iter() {
            keyspace.db(db).prefetch_record(key);
        }
    }
}
