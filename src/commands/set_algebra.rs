//! Unions, differences and intersections of sets. The commands reply with the result or store it at
//! a key. They are declared in `sets`. `value::set::algebra` computes the results. A missing key
//! counts as an empty set.

use base::resp::cursor::parse_i64;
use base::resp::{Error, Reply};
use engine::core::value_limits::of_sets as limits;
use engine::dispatch::Context;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Key, Keyspace};
use storage::value::set::{LiveSet, SetLimits, algebra};
use storage::value::{Set, Value, ValueRef};

use super::computed::{self, Computed};
use super::sets::{read_set, reply_member};

/// An operation on several sets.
type Operation = fn(&[Option<LiveSet<'_>>], SetLimits) -> Set;

/// Returns `count` keys, beginning with the argument `first`. Fails if the value of a key is not a
/// set.
fn read_keys<'a>(ctx: &mut Context<'a>, first: usize, count: usize) -> Result<Vec<Key<'a>>, Error> {
    let keys: Vec<_> = (first..first + count).map(|index| ctx.key(index)).collect();
    for key in &keys {
        read_set(&mut ctx.core.keyspace, ctx.client.db, key)?;
    }
    Ok(keys)
}

/// Returns the sets at the keys, with `None` for each missing key.
fn sets_at<'k>(keyspace: &'k Keyspace, db: usize, keys: &[Key<'_>]) -> Vec<Option<LiveSet<'k>>> {
    keys.iter()
        .map(|key| match keyspace.peek(db, key)?.value() {
            ValueRef::Set(set) => Some(LiveSet::new(set, keyspace.field_clock())),
            _ => None,
        })
        .collect()
}

/// Lets `write` reply for the sets at all keys of the command.
fn reply_with(
    ctx: &mut Context<'_>,
    write: impl FnOnce(&mut Reply, &[Option<LiveSet<'_>>], SetLimits),
) -> Result<(), Error> {
    let limits = limits(ctx.core);
    let count = ctx.args.len() - 1;
    let keys = read_keys(ctx, 1, count)?;
    write(&mut ctx.client.reply, &sets_at(&ctx.core.keyspace, ctx.client.db, &keys), limits);
    Ok(())
}

/// Stores the result of the operation at the command's first key. An empty result removes the key.
fn store_result(
    ctx: &mut Context<'_>,
    event: &'static str,
    operation: Operation,
) -> Result<(), Error> {
    let limits = limits(ctx.core);
    let count = ctx.args.len() - 2;
    let keys = read_keys(ctx, 2, count)?;
    for key in &keys {
        ctx.core.keyspace.expire_all_fields(ctx.client.db, key);
    }

    let result = operation(&sets_at(&ctx.core.keyspace, ctx.client.db, &keys), limits);
    let len = result.len();
    let event = (EventClass::SET, event);
    computed::store(ctx, 1, Computed { value: Value::Set(result), len, event, changes: 1 });
    Ok(())
}

/// SUNION key [key …]
pub(super) fn sunion(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_with(ctx, |reply, sets, limits| {
        let members = algebra::union(sets, limits);
        reply.set(members.len());
        members.into_iter().for_each(|member| reply_member(reply, member));
    })
}

/// SUNIONSTORE destination key [key …]
pub(super) fn sunionstore(ctx: &mut Context<'_>) -> Result<(), Error> {
    store_result(ctx, "sunionstore", |sets, limits| {
        let mut result = algebra::stored_union(sets, limits);
        algebra::inherit_expiries(&mut result, sets, i64::max);
        result
    })
}

/// SDIFF key [key …]
pub(super) fn sdiff(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_with(ctx, |reply, sets, limits| {
        let result = algebra::difference(sets, limits);
        reply.set(result.len());
        result.iter().for_each(|member| reply_member(reply, member));
    })
}

/// SDIFFSTORE destination key [key …]
pub(super) fn sdiffstore(ctx: &mut Context<'_>) -> Result<(), Error> {
    store_result(ctx, "sdiffstore", |sets, limits| {
        let mut result = algebra::difference(sets, limits);
        algebra::inherit_expiries(&mut result, &sets[..1], i64::max);
        result
    })
}

/// SINTER key [key …]
pub(super) fn sinter(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_with(ctx, |reply, sets, _| {
        let set = reply.set_deferred();
        let mut found = 0;
        for member in algebra::intersection(all_or_none(sets)) {
            reply_member(reply, member);
            found += 1;
        }
        reply.end(set, found);
    })
}

/// SINTERSTORE destination key [key …]
pub(super) fn sinterstore(ctx: &mut Context<'_>) -> Result<(), Error> {
    store_result(ctx, "sinterstore", |sets, limits| {
        let mut result = algebra::stored_intersection(all_or_none(sets), limits);
        algebra::inherit_expiries(&mut result, sets, i64::min);
        result
    })
}

/// SINTERCARD numkeys key [key …] [LIMIT limit]
pub(super) fn sintercard(ctx: &mut Context<'_>) -> Result<(), Error> {
    let CountRequest { count, limit, .. } = parse_count_request(ctx, false)?;
    let keys = read_keys(ctx, 2, count)?;
    let sets = sets_at(&ctx.core.keyspace, ctx.client.db, &keys);
    let found = algebra::intersection(all_or_none(&sets)).take(limit).count();
    ctx.client.reply.int(found as i64);
    Ok(())
}

/// `SUNIONCARD numkeys key [key …] [APPROX] [LIMIT limit]`
pub(super) fn sunioncard(ctx: &mut Context<'_>) -> Result<(), Error> {
    let CountRequest { count, limit, is_approximate } = parse_count_request(ctx, true)?;
    let keys = distinct(read_keys(ctx, 2, count)?);
    let sets = sets_at(&ctx.core.keyspace, ctx.client.db, &keys);

    let found = if is_approximate {
        algebra::estimated_union_len(&sets, limit)
    } else {
        algebra::union_len(&sets, limit)
    };
    ctx.client.reply.int(found as i64);
    Ok(())
}

/// `SDIFFCARD numkeys key [key …] [LIMIT limit]`
pub(super) fn sdiffcard(ctx: &mut Context<'_>) -> Result<(), Error> {
    let CountRequest { count, limit, .. } = parse_count_request(ctx, false)?;
    let mut keys = read_keys(ctx, 2, count)?;
    let subtracted = distinct(keys.split_off(1));
    keys.extend(subtracted);

    let sets = sets_at(&ctx.core.keyspace, ctx.client.db, &keys);
    let found = algebra::difference_len(&sets, limit, limits(ctx.core));
    ctx.client.reply.int(found as i64);
    Ok(())
}

/// Removes repeated keys, with which a short request could multiply the work.
fn distinct(mut keys: Vec<Key<'_>>) -> Vec<Key<'_>> {
    keys.sort_unstable_by_key(|key| key.bytes());
    keys.dedup_by_key(|key| key.bytes());
    keys
}

/// The parsed arguments of SINTERCARD, SUNIONCARD and SDIFFCARD.
struct CountRequest {
    /// The number of keys.
    count: usize,
    limit: usize,
    is_approximate: bool,
}

fn parse_count_request(ctx: &Context<'_>, allows_approx: bool) -> Result<CountRequest, Error> {
    let at_least = |arg: &[u8], min: i64, message: &str| match parse_i64(arg) {
        Ok(n) if n >= min => Ok(n as usize),
        _ => Err(Error::err(message)),
    };
    let count = at_least(ctx.args.at(1), 1, "numkeys should be greater than 0")?;
    if count > ctx.args.len() - 2 {
        return Err(Error::err("Number of keys can't be greater than number of args"));
    }

    let mut options = ctx.cursor(2 + count);
    let mut limit = 0;
    let mut is_approximate = false;
    while options.remaining() > 0 {
        if options.take_word("LIMIT") {
            limit = at_least(options.required()?, 0, "LIMIT can't be negative")?;
        } else if allows_approx && options.take_word("APPROX") {
            is_approximate = true;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(CountRequest { count, limit: if limit == 0 { usize::MAX } else { limit }, is_approximate })
}

/// Returns all sets. If a set is missing, returns an empty list, because the intersection is empty.
fn all_or_none<'k>(sets: &[Option<LiveSet<'k>>]) -> Vec<LiveSet<'k>> {
    sets.iter().copied().collect::<Option<Vec<_>>>().unwrap_or_default()
}
