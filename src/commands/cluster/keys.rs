//! The keys of slots: CLUSTER KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT and FLUSHSLOT, and TRIMSLOTS.
//! Counting and listing see the selected database. Removing affects all databases.

use base::resp::Error;
use base::resp::cursor::parse_i64;
use base::slots::Slot;
use cluster::KeyState;
use engine::dispatch::Context;
use storage::keyspace::FreeMode;

use super::{FIRST, cluster, parse_ranges, parse_slot, refused, wrong_shape};
use crate::server::parse_flush;

/// CLUSTER KEYSLOT key
pub fn cluster_keyslot(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let slot = Slot::of_key(ctx.args.at(FIRST));
    ctx.client.reply.int(slot.0.into());
    Ok(())
}

/// CLUSTER COUNTKEYSINSLOT slot
pub fn cluster_countkeysinslot(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let slot = parse_i64(ctx.args.at(FIRST))?;
    let slot = Slot::of_number(slot).ok_or_else(|| Error::err("Invalid slot"))?;
    let count = count_keys(ctx, slot)?;
    ctx.client.reply.int(count as i64);
    Ok(())
}

/// CLUSTER GETKEYSINSLOT slot count
pub fn cluster_getkeysinslot(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let slot = parse_i64(ctx.args.at(FIRST))?;
    let count = parse_i64(ctx.args.at(FIRST + 1))?;
    let (Some(slot), Ok(count)) = (Slot::of_number(slot), usize::try_from(count)) else {
        return Err(Error::err("Invalid slot or number of keys"));
    };

    let count = count.min(count_keys(ctx, slot)?);
    let keyspace = &ctx.core.keyspace;
    let db = ctx.client.db;
    ctx.client.reply.array(count);
    for record in keyspace.db(db).iter_slot(slot).take(count) {
        ctx.client.reply.bulk(record.key());
    }
    Ok(())
}

/// Counts the keys of a slot, except those that a migration has left behind after the target has
/// accepted the slot. Otherwise `redis-cli --cluster fix` would mistake this node for a second
/// owner, and move them.
fn count_keys(ctx: &Context<'_>, slot: Slot) -> Result<usize, Error> {
    let keyspace = &ctx.core.keyspace;
    let states = &cluster(ctx)?.slot_states();
    let is_moving = states.is_in_move(slot) && states.state(slot).keys != KeyState::Kept;
    // A hidden slot is one whose stored keys clients cannot see. `Kept` means that another shard
    // owns the slot already, and this node only keeps its old copy.
    let is_left_behind = keyspace.hidden.contains(slot) && !is_moving;
    Ok(if is_left_behind { 0 } else { keyspace.db(ctx.client.db).count_in_slot(slot) })
}

/// CLUSTER FLUSHSLOT slot [ASYNC | SYNC]
pub fn cluster_flushslot(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    if ctx.args.len() > FIRST + 2 {
        return Err(wrong_shape(ctx));
    }
    let slot = parse_slot(ctx.args.at(FIRST)).map_err(refused)?;
    let free = parse_flush(ctx, FIRST + 1)?;
    if crate::server::block_until_transfer_accepted(ctx, Some(slot))? {
        return Ok(());
    }

    ctx.core.keyspace.bulk().notify_slot_deletion(slot);
    flush_slots(ctx, [slot], free);
    Ok(())
}

/// TRIMSLOTS RANGES count first last [first last …]
///
/// A Redis 8 primary sends this command after it has migrated slots away. The replica may not know
/// their new owner yet.
pub fn trimslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cluster = cluster(ctx)?;
    let mut words = ctx.cursor(1);
    if !words.take_word("RANGES") {
        return Err(Error::err("missing ranges argument"));
    }
    if words.required_i64()?.checked_mul(2) != Some(words.remaining() as i64) {
        return Err(Error::err("invalid number of ranges"));
    }

    let ranges = parse_ranges(ctx.args, words.position());
    let slots = cluster.moves().slots_to_trim(ranges, ctx.client.must_obey()).map_err(refused)?;
    flush_slots(ctx, slots.iter(), FreeMode::Lazily);
    Ok(())
}

/// Removes the keys of slots, and replies OK. A deletion is propagated for each key, because Redis
/// lacks FLUSHSLOT and Valkey lacks TRIMSLOTS.
fn flush_slots(ctx: &mut Context<'_>, slots: impl IntoIterator<Item = Slot>, free: FreeMode) {
    let slots: cluster::SlotSet = slots.into_iter().collect();
    change_feed::lineage::before_flush(ctx.core, Some(&slots));

    let keyspace = &mut ctx.core.keyspace;
    for slot in slots.iter() {
        keyspace.dirty += keyspace.bulk().flush_slot_everywhere(slot, free) as u64;
    }
    ctx.propagate_nothing();
    ctx.client.reply.ok();
}
