//! Set commands. The encoding is chosen by `value::set`, from the limits that are passed to it.
//! Unions, differences and intersections are in `set_algebra`.

pub(crate) mod expiry;

use std::iter::{empty, once};

use base::resp::cursor::parse_range;
use base::resp::draws::{self, Draw};
use base::resp::{Error, Reply};
use engine::core::value_limits::of_sets as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::listpack::Element;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Expiry, FreeMode, Key, Keyspace, RecordMut};
use storage::value::set::{LiveSet, SetLimits, algebra};
use storage::value::{Encoding, NewValue, Set, Value, ValueType};

use super::expire::removal;
use super::scan::{ElementOptions, parse_cursor};
use super::set_algebra::*;
use super::typed;
pub(super) use super::typed::reply_element as reply_member;

/// SPOP usually removes members from the set. If it pops at least `SPOP_MOVE_RATIO` times as many
/// members as it leaves, it moves the remaining members to a new set instead (Redis:
/// SPOP_MOVE_STRATEGY_MUL).
const SPOP_MOVE_RATIO: usize = 5;
/// The maximum number of members in each SREM that SPOP propagates.
const MEMBERS_PER_REMOVAL: usize = 1024;

// ---- shared by several commands

/// Returns the set at a key, for reading. The view hides members that have expired.
#[inline]
pub(super) fn read_set<'k>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<LiveSet<'k>>, Error> {
    keyspace.expire_fields_to_read(db, key);
    let clock = keyspace.field_clock();
    Ok(typed::read(keyspace, db, key)?.map(|set| LiveSet::new(set, clock)))
}

/// Returns the set at a key, for writing. First removes any of the given members that have expired.
#[inline]
pub(super) fn write_set<'k, 'm>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
    members: impl Iterator<Item = &'m [u8]>,
) -> Result<Option<&'k mut Set>, Error> {
    keyspace.expire_fields_to_write(db, key, members);
    keyspace.lookup_write(db, key).map(set_mut).transpose()
}

#[inline]
fn set_mut(record: RecordMut<'_>) -> Result<&mut Set, Error> {
    typed::of_record_mut(record)
}

/// Removes the key of an empty set, and sends the keyspace event.
fn remove_empty(ctx: &mut Context<'_>, key: &Key<'_>) {
    let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    keyspace.remove(db, key, free);
    keyspace.notify(EventClass::GENERIC, "del", db, key);
}

// ---- adding and removing

/// SADD key member [member …]
pub(super) fn sadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let members = ctx.args.iter_from(2);
    let hint = members.len();
    let add_all = |set: &mut Set| members.filter(|member| set.add(member, limits)).count();
    let keyspace = &mut ctx.core.keyspace;

    let added = match write_set(keyspace, db, &key, ctx.args.iter_from(2))? {
        Some(set) => {
            set.convert_for(hint, limits);
            add_all(set)
        }
        None => {
            let mut set = Set::for_members(ctx.args.at(2), hint, limits);
            let added = add_all(&mut set);
            keyspace.insert(db, &key, NewValue::Owned(Value::Set(set)), None);
            added
        }
    };

    if added > 0 {
        keyspace.report_edit(db, &key, Some((EventClass::SET, "sadd")), added as u64);
    }
    ctx.client.reply.int(added as i64);
    Ok(())
}

/// SREM key member [member …]
pub(super) fn srem(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let mut removed = 0;
    let mut is_empty = false;
    if let Some(set) = write_set(&mut ctx.core.keyspace, db, &key, ctx.args.iter_from(2))? {
        for member in ctx.args.iter_from(2) {
            removed += u64::from(set.remove(member));
            is_empty = set.is_empty();
            if is_empty {
                break;
            }
        }
        if set.has_expiries() {
            ctx.core.keyspace.reindex(db, &key);
        }
    }

    if removed > 0 {
        let keyspace = &mut ctx.core.keyspace;
        keyspace.report_edit(db, &key, Some((EventClass::SET, "srem")), removed);
        if is_empty {
            remove_empty(ctx, &key);
        }
    }
    ctx.client.reply.int(removed as i64);
    Ok(())
}

/// SMOVE source destination member
pub(super) fn smove(ctx: &mut Context<'_>) -> Result<(), Error> {
    let moved = move_member(ctx)?;
    ctx.client.reply.int(i64::from(moved));
    Ok(())
}

/// Runs SMOVE without replying. Returns whether the source contained the member. The member takes
/// its expiry along, unless the destination already contains it.
fn move_member(ctx: &mut Context<'_>) -> Result<bool, Error> {
    let from = ctx.key(1);
    let to = ctx.key(2);
    let member = ctx.args.at(3);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let keyspace = &mut ctx.core.keyspace;

    let source = write_set(keyspace, db, &from, once(member)).map(|set| set.is_some());
    let destination = write_set(keyspace, db, &to, once(member)).map(|set| set.is_some());
    // As in Redis, the type of the destination is not checked if the source does not exist.
    if !source? {
        return Ok(false);
    }
    let destination_exists = destination?;

    let Some(source) = keyspace.lookup_again(db, &from).map(set_mut).transpose()? else {
        return Ok(false);
    };
    if from.bytes() == to.bytes() {
        return Ok(source.contains(member));
    }
    let expiry = source.expiry_of(Element::Bytes(member));
    if !source.remove(member) {
        return Ok(false);
    }

    let is_empty = source.is_empty();
    if expiry.is_some() {
        keyspace.reindex(db, &from);
    }
    keyspace.report_edit(db, &from, Some((EventClass::SET, "srem")), 1);
    if is_empty {
        remove_empty(ctx, &from);
    }

    let keyspace = &mut ctx.core.keyspace;
    if !destination_exists {
        let set = Set::for_members(member, 1, limits);
        keyspace.insert(db, &to, NewValue::Owned(Value::Set(set)), None);
    }
    let destination = keyspace.lookup_again(db, &to).map(set_mut).transpose()?;
    if let Some(set) = destination
        && set.add(member, limits)
    {
        if expiry.is_some() {
            set.set_expiry(member, expiry);
            keyspace.reindex(db, &to);
        }
        keyspace.report_edit(db, &to, Some((EventClass::SET, "sadd")), 1);
    }
    Ok(true)
}

/// SPOP key [count]
pub(super) fn spop(ctx: &mut Context<'_>) -> Result<(), Error> {
    match ctx.args.len() {
        2 => pop_one(ctx),
        3 => pop_counted(ctx),
        _ => Err(Error::Syntax),
    }
}

fn pop_one(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;
    let reply = &mut ctx.client.reply;
    let Some(set) = write_set(keyspace, db, &key, empty())? else {
        reply.null();
        return Ok(());
    };
    if set.has_expiries() {
        return pop_unexpired(ctx, None);
    }

    let mut taken = Vec::new();
    let propagates = ctx.core.log.is_wanted();
    set.pop(&mut ctx.core.rng, |member| {
        reply_member(reply, member);
        if propagates {
            member.write_to(&mut taken);
        }
    });

    let is_empty = set.is_empty();
    popped(ctx, &key, 1);
    ctx.propagate(&[b"SREM", key.bytes(), &taken]);
    if is_empty {
        remove_empty(ctx, &key);
    }
    Ok(())
}

/// Reports the key as changed, counts `count` changes, and sends the keyspace event.
fn popped(ctx: &mut Context<'_>, key: &Key<'_>, count: usize) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    keyspace.report_edit(db, key, Some((EventClass::SET, "spop")), count as u64);
}

/// Runs SPOP with a count. The members are chosen at random, so the command is propagated as SREM,
/// or as the deletion of the key if it takes them all.
fn pop_counted(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let count = parse_range(ctx.args.at(2), 0, i64::MAX);
    // As in Redis, a non-integer gives the same error as a negative count.
    let count = count.map_err(|_| Error::err("value is out of range, must be positive"))? as usize;

    let keyspace = &mut ctx.core.keyspace;
    let reply = &mut ctx.client.reply;
    let set = match write_set(keyspace, db, &key, empty())? {
        Some(set) if count > 0 => set,
        _ => {
            reply.set(0);
            return Ok(());
        }
    };
    if set.has_expiries() {
        return pop_unexpired(ctx, Some(count));
    }

    let len = set.len();
    if count >= len {
        reply_all(reply, set, limits);
        popped(ctx, &key, len);
        remove_empty(ctx, &key);
        let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
        ctx.propagate(&[removal(free), key.bytes()]);
        return Ok(());
    }

    reply.set(count);
    let remaining = len - count;
    let rng = &mut ctx.core.rng;
    let mut taken = Vec::new();
    let propagates = ctx.core.log.is_wanted();
    let mut take = |member: Element<'_>| {
        reply_member(reply, member);
        if propagates {
            taken.push(member.to_vec());
        }
    };

    if remaining.saturating_mul(SPOP_MOVE_RATIO) > count {
        set.pop_many(rng, count, take);
    } else {
        let rest = set.split_off_random(rng, remaining, limits);
        set.iter().for_each(&mut take);
        // The old set now has only the removed members. It may be large, so the keyspace frees it.
        keyspace.set(db, &key, NewValue::Owned(Value::Set(rest)), Expiry::Keep);
    }

    popped(ctx, &key, count);
    propagate_removals(ctx, &key, &taken);
    Ok(())
}

/// Runs SPOP on a set with expiries, which may still contain expired members.
fn pop_unexpired(ctx: &mut Context<'_>, count: Option<usize>) -> Result<(), Error> {
    let may_roll_back = ctx.is_in_script();
    let key = ctx.key(1);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;
    let clock = keyspace.field_clock();
    let set = set_mut(keyspace.lookup_again(db, &key).expect("the caller has found the set"))?;

    let mut taken = Vec::new();
    let live = LiveSet::new(set, clock);
    live.sample(&mut ctx.core.rng, count.unwrap_or(1), |member| taken.push(member.to_vec()));

    let reply = &mut ctx.client.reply;
    if count.is_some() {
        reply.set(taken.len());
    } else if taken.is_empty() {
        reply.null();
    }
    let mut expiries = Vec::new();
    for member in &taken {
        reply.bulk(member);
        if may_roll_back {
            expiries.push(set.expiry_of(Element::Bytes(member)));
        }
        set.remove(member);
    }

    if !taken.is_empty() {
        let is_empty = set.is_empty();
        keyspace.reindex(db, &key);
        ctx.core.note_popped_expiries(expiries);
        popped(ctx, &key, taken.len());
        propagate_removals(ctx, &key, &taken);
        if is_empty {
            remove_empty(ctx, &key);
        }
    }
    Ok(())
}

fn propagate_removals(ctx: &mut Context<'_>, key: &Key<'_>, taken: &[Vec<u8>]) {
    for chunk in taken.chunks(MEMBERS_PER_REMOVAL) {
        let mut args: Vec<&[u8]> = vec![b"SREM", key.bytes()];
        args.extend(chunk.iter().map(Vec::as_slice));
        ctx.propagate(&args);
    }
}

/// Replies with all members, in the same order as SUNION.
fn reply_all(reply: &mut Reply, set: &Set, limits: SetLimits) {
    if set.encoding() == Encoding::Hashtable {
        reply.set(set.len());
        set.iter().for_each(|member| reply_member(reply, member));
    } else {
        // A listpack from RESTORE can have duplicates, which the union leaves out.
        let members = algebra::union(&[Some(set.into())], limits);
        reply.set(members.len());
        members.into_iter().for_each(|member| reply_member(reply, member));
    }
}

// ---- reading

/// SCARD key
pub(super) fn scard(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let set = read_set(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    ctx.client.reply.int(set.map_or(0, LiveSet::len) as i64);
    Ok(())
}

/// SISMEMBER key member
pub(super) fn sismember(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let set = read_set(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let found = set.is_some_and(|set| set.contains(ctx.args.at(2)));
    ctx.client.reply.int(i64::from(found));
    Ok(())
}

/// SMISMEMBER key member [member …]
pub(super) fn smismember(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let set = read_set(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let members = ctx.args.iter_from(2);
    let reply = &mut ctx.client.reply;
    reply.array(members.len());
    for member in members {
        reply.int(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

/// SMEMBERS key
pub(super) fn smembers(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let set = read_set(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    reply.set(set.map_or(0, LiveSet::len));
    set.into_iter().flat_map(LiveSet::iter).for_each(|member| reply_member(reply, member));
    Ok(())
}

/// SSCAN key cursor [MATCH pattern] [COUNT count]
pub(super) fn sscan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cursor = parse_cursor(ctx.args.at(2))?;
    let key = ctx.key(1);
    let options = ctx.cursor(3);
    let set = read_set(&mut ctx.core.keyspace, ctx.client.db, &key)?;

    let mut found = Vec::new();
    let mut next = 0;
    // As in Redis, options are not checked if the set does not exist.
    if let Some(set) = set {
        let options = ElementOptions::parse(options, ValueType::Set)?;
        let mut digits = itoa::Buffer::new();
        next = set.scan(cursor, options.count, |member| {
            if options.admit(member.bytes(&mut digits)) {
                found.push(member);
            }
        });
    }

    let reply = &mut ctx.client.reply;
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next).as_bytes());
    reply.array(found.len());
    for member in found {
        reply_member(reply, member);
    }
    Ok(())
}

// ---- SRANDMEMBER

/// SRANDMEMBER key [count]
pub(super) fn srandmember(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let bytes_max = ctx.client.output_bytes_max(&ctx.core.config);
    if ctx.args.len() > 3 {
        return Err(Error::Syntax);
    }
    let (draw, _) = draws::parse(&ctx.args, b"", bytes_max)?;

    let set = read_set(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let rng = &mut ctx.core.rng;
    let reply = &mut ctx.client.reply;
    match (set.filter(|set| !set.is_empty()), draw) {
        (None, Draw::One) => reply.null(),
        (None, _) => reply.array(0),
        (Some(set), Draw::One) => set.pick(rng, 1, |member| reply_member(reply, member)),
        (Some(set), Draw::Repeated(count)) => {
            reply.array(count as usize);
            draws::repeat(reply, count, bytes_max, |reply, batch_len| {
                set.pick(rng, batch_len, |member| reply_member(reply, member));
            });
        }
        (Some(set), Draw::Different(count)) => {
            reply.array(count.min(set.len()));
            set.sample(rng, count, |member| reply_member(reply, member));
        }
    }
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("sadd", -3, sadd)
        .footprint(Footprint::Elements)
        .summary("Adds members to a set. Creates the set if the key is missing.")
        .syntax("key member...")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, INSERT])])
        .element(2),
    Command::new("scard", 2, scard)
        .summary("Returns the number of members of a set.")
        .syntax("key")
        .since("1.0.0", Group::Set)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("sdiff", -2, sdiff)
        .summary("Returns the members of the first set that are in no other set.")
        .syntax("key...")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members of all sets")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::range(1, -1, 1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
    Command::new("sdiffcard", -3, sdiffcard)
        .summary("Counts the members of the first set that are in no other set.")
        .syntax("numkeys key... [LIMIT limit]")
        .since("8.10.0", Group::Set)
        .complexity("O(N) for N members of all sets")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::counted(1, &[RO, ACCESS])]),
    Command::new("sdiffstore", -3, sdiffstore)
        .summary("Stores the members of the first set that are in no other set.")
        .syntax("destination key...")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members of all sets")
        .flags(&[WRITE, DENYOOM])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[OW, UPDATE]), KeySpec::range(2, -1, 1, &[RO, ACCESS])]),
    Command::new("sinter", -2, sinter)
        .summary("Returns the members that are in all sets.")
        .syntax("key...")
        .since("1.0.0", Group::Set)
        .complexity("O(N*M) for N members of the smallest of M sets")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::range(1, -1, 1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
    Command::new("sintercard", -3, sintercard)
        .summary("Counts the members that are in all sets.")
        .syntax("numkeys key... [LIMIT limit]")
        .since("7.0.0", Group::Set)
        .complexity("O(N*M) for N members of the smallest of M sets")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::counted(1, &[RO, ACCESS])]),
    Command::new("sinterstore", -3, sinterstore)
        .summary("Stores the members that are in all sets.")
        .syntax("destination key...")
        .since("1.0.0", Group::Set)
        .complexity("O(N*M) for N members of the smallest of M sets")
        .flags(&[WRITE, DENYOOM])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE]), KeySpec::range(2, -1, 1, &[RO, ACCESS])]),
    Command::new("sismember", 3, sismember)
        .summary("Returns whether a set contains a member.")
        .syntax("key member")
        .since("1.0.0", Group::Set)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO])])
        .element(2),
    Command::new("smembers", 2, smembers)
        .summary("Returns all members of a set.")
        .syntax("key")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members of the set")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
    Command::new("smismember", -3, smismember)
        .summary("Returns which of the given members are in a set.")
        .syntax("key member...")
        .since("6.2.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
    Command::new("smove", 4, smove)
        .footprint(Footprint::Elements)
        .summary("Moves a member from one set to another.")
        .syntax("source destination member")
        .since("1.0.0", Group::Set)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, INSERT])])
        .element(3),
    Command::new("spop", -2, spop)
        .footprint(Footprint::Replied)
        .summary("Removes random members of a set and returns them.")
        .syntax("key [count]@3.2.0")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N returned members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])])
        .tips(&["nondeterministic_output"]),
    Command::new("srandmember", -2, srandmember)
        .summary("Returns random members of a set.")
        .syntax("key [count]@2.6.0")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N returned members")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("srem", -3, srem)
        .footprint(Footprint::Elements)
        .summary("Removes members of a set. Deletes the set if no member is left.")
        .syntax("key member...")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members")
        .flags(&[WRITE, FAST])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RW, DELETE])])
        .element(2),
    Command::new("sscan", -3, sscan)
        .summary("Iterates over the members of a set. Each call returns some of them.")
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .since("2.8.0", Group::Set)
        .complexity("O(1) per call, O(N) for all N members")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("sunion", -2, sunion)
        .summary("Returns the members that are in at least one of the sets.")
        .syntax("key...")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members of all sets")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::range(1, -1, 1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output_order"]),
    Command::new("sunioncard", -3, sunioncard)
        .summary("Counts the members that are in any of the sets.")
        .syntax("numkeys key... [APPROX] [LIMIT limit]")
        .since("8.10.0", Group::Set)
        .complexity("O(N) for N members of all sets")
        .flags(&[READONLY])
        .categories(&[SET])
        .keys(&[KeySpec::counted(1, &[RO, ACCESS])]),
    Command::new("sunionstore", -3, sunionstore)
        .summary("Stores the members that are in at least one of the sets.")
        .syntax("destination key...")
        .since("1.0.0", Group::Set)
        .complexity("O(N) for N members of all sets")
        .flags(&[WRITE, DENYOOM])
        .categories(&[SET])
        .keys(&[KeySpec::key(1, &[OW, UPDATE]), KeySpec::range(2, -1, 1, &[RO, ACCESS])]),
];
