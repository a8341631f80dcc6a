//! Commands that pop members from the ends of sorted sets, or return random members. Shared code is
//! in `zsets`.

use base::numbers;
use base::resp::cursor::parse_range;
use base::resp::draws::{self, Draw};
use base::resp::{Args, Error, Protocol, Reply};
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::Key;

use super::zsets::{begin_members, read_zset, removed, reply_member, reply_scored, zset_mut};

// ---- popping members

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ZsetEnd {
    /// The member with the lowest score.
    Min,
    /// The member with the highest score.
    Max,
}

impl ZsetEnd {
    pub(super) fn parse(word: &[u8]) -> Result<ZsetEnd, Error> {
        if word.eq_ignore_ascii_case(b"MIN") {
            Ok(ZsetEnd::Min)
        } else if word.eq_ignore_ascii_case(b"MAX") {
            Ok(ZsetEnd::Max)
        } else {
            Err(Error::Syntax)
        }
    }
}

/// The shape of a pop's reply. It also tells which command is running, and so how to propagate it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PopLayout {
    /// Alternating members and scores.
    Flat,
    /// One array for each member, with the member and its score.
    Nested,
    /// The key, then alternating members and scores.
    KeyAndFlat,
    /// The key, then one array for each member, with the member and its score.
    KeyAndNested,
}

impl PopLayout {
    fn begin(self, reply: &mut Reply, key: &Key<'_>, count: usize) {
        match self {
            PopLayout::Flat => reply.array(2 * count),
            PopLayout::Nested => reply.array(count),
            PopLayout::KeyAndFlat => {
                reply.array(2 * count + 1);
                reply.bulk(key.bytes());
            }
            PopLayout::KeyAndNested => {
                reply.array(2);
                reply.bulk(key.bytes());
                reply.array(count);
            }
        }
    }

    fn is_nested(self) -> bool {
        matches!(self, PopLayout::Nested | PopLayout::KeyAndNested)
    }
}

/// Removes up to `count` members from one end of a sorted set, and replies with them.
fn pop(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    end: ZsetEnd,
    count: usize,
    layout: PopLayout,
) -> Result<(), Error> {
    let keyspace = &mut ctx.core.keyspace;
    let Some(record) = keyspace.lookup_again(ctx.client.db, key) else { return Ok(()) };
    let zset = zset_mut(record)?;
    let len = zset.len();
    let reply = &mut ctx.client.reply;
    let count = count.min(len);
    layout.begin(reply, key, count);

    let mut put = |(member, score)| {
        if layout.is_nested() {
            reply.array(2);
        }
        reply_member(reply, member);
        reply.double(score);
    };
    let ranks = match end {
        ZsetEnd::Min => 0..count,
        ZsetEnd::Max => len - count..len,
    };
    match end {
        ZsetEnd::Min => zset.range(ranks.clone()).for_each(&mut put),
        ZsetEnd::Max => zset.range(ranks.clone()).rev().for_each(&mut put),
    }

    // If all members are removed, they are freed with the key.
    if count < len {
        zset.remove_range(ranks);
    }
    let event = if end == ZsetEnd::Min { "zpopmin" } else { "zpopmax" };
    removed(ctx, key, event, count, count == len);

    let name = if end == ZsetEnd::Min { b"ZPOPMIN" } else { b"ZPOPMAX" };
    let mut digits = itoa::Buffer::new();
    match layout {
        // ZPOPMIN and ZPOPMAX are propagated unchanged.
        PopLayout::Flat | PopLayout::Nested => {}
        PopLayout::KeyAndFlat => ctx.propagate(&[name, key.bytes()]),
        PopLayout::KeyAndNested => {
            ctx.propagate(&[name, key.bytes(), digits.format(count).as_bytes()]);
        }
    }
    Ok(())
}

/// ZPOPMIN key [count]
pub(super) fn zpopmin(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop_from_one(ctx, ZsetEnd::Min)
}

/// ZPOPMAX key [count]
pub(super) fn zpopmax(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop_from_one(ctx, ZsetEnd::Max)
}

fn pop_from_one(ctx: &mut Context<'_>, end: ZsetEnd) -> Result<(), Error> {
    let count = match ctx.args.len() {
        2 => None,
        3 => {
            let count = parse_range(ctx.args.at(2), 0, i64::MAX);
            // As in Redis, a non-integer gives the same error as a negative count.
            let message = "value is out of range, must be positive";
            Some(count.map_err(|_| Error::err(message))? as usize)
        }
        _ => return Err(Error::Syntax),
    };

    let key = ctx.key(1);
    let found = ctx.core.keyspace.lookup_write(ctx.client.db, &key).map(zset_mut).transpose()?;
    if found.is_none() || count == Some(0) {
        ctx.client.reply.array(0);
        return Ok(());
    }
    // In RESP3, each member has its own array, but only if a count is given.
    let nested = count.is_some() && ctx.client.reply.protocol == Protocol::Resp3;
    let layout = if nested { PopLayout::Nested } else { PopLayout::Flat };
    pop(ctx, &key, end, count.unwrap_or(1), layout)
}

/// The arguments of a pop from the first of several keys: ZMPOP, BZMPOP, BZPOPMIN or BZPOPMAX.
#[derive(Clone, Copy, Debug)]
pub(super) struct ZsetPopArgs {
    pub(super) first_key: usize,
    /// The number of keys.
    pub(super) keys: usize,
    pub(super) end: ZsetEnd,
    pub(super) count: usize,
}

impl ZsetPopArgs {
    /// Parses the arguments, beginning with the number of keys at the index `at`.
    pub(super) fn parse(args: &Args<'_>, at: usize) -> Result<Self, Error> {
        let positive = |arg: &[u8], message: &str| {
            let n = numbers::parse_i64(arg).and_then(|n| usize::try_from(n).ok());
            n.filter(|n| *n > 0).ok_or_else(|| Error::err(message))
        };

        let keys = positive(args.at(at), "numkeys should be greater than 0")?;
        let where_at = keys.checked_add(at + 1).ok_or(Error::Syntax)?;
        let end = ZsetEnd::parse(args.get(where_at).ok_or(Error::Syntax)?)?;

        let count = match (args.get(where_at + 1), args.get(where_at + 2)) {
            (None, _) => 1,
            (Some(word), Some(count)) if word.eq_ignore_ascii_case(b"COUNT") => {
                positive(count, "count should be greater than 0")?
            }
            _ => return Err(Error::Syntax),
        };

        if args.len() > where_at + 3 {
            return Err(Error::Syntax);
        }
        Ok(ZsetPopArgs { first_key: at + 1, keys, end, count })
    }
}

/// ZMPOP numkeys key [key …] MIN | MAX [COUNT count]
pub(super) fn zmpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let request = ZsetPopArgs::parse(&ctx.args, 1)?;
    if !pop_first(ctx, &request, PopLayout::KeyAndNested)? {
        ctx.client.reply.null_array();
    }
    Ok(())
}

/// Pops members from the first key that exists, and replies. Returns false if no key exists.
pub(super) fn pop_first(
    ctx: &mut Context<'_>,
    request: &ZsetPopArgs,
    layout: PopLayout,
) -> Result<bool, Error> {
    for index in request.first_key..request.first_key + request.keys {
        let key = ctx.key(index);
        let found = ctx.core.keyspace.lookup_write(ctx.client.db, &key);
        if found.map(zset_mut).transpose()?.is_some() {
            pop(ctx, &key, request.end, request.count, layout)?;
            return Ok(true);
        }
    }
    Ok(false)
}

// ---- random members

/// ZRANDMEMBER key [count [WITHSCORES]]
pub(super) fn zrandmember(ctx: &mut Context<'_>) -> Result<(), Error> {
    let bytes_max = ctx.client.output_bytes_max(&ctx.core.config);
    let (draw, with_scores) = draws::parse(&ctx.args, b"WITHSCORES", bytes_max)?;
    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    let rng = &mut ctx.core.rng;
    match (zset, draw) {
        (None, Draw::One) => reply.null(),
        (Some(zset), Draw::One) => zset.pick(rng, 1, |member, _| reply_member(reply, member)),
        (None, _) => reply.array(0),
        (Some(zset), Draw::Different(count)) => {
            let count = count.min(zset.len());
            begin_members(reply, count, with_scores);
            let put = |member, score| reply_scored(reply, member, score, with_scores);
            zset.sample(rng, count, put);
        }
        (Some(zset), Draw::Repeated(count)) => {
            begin_members(reply, count as usize, with_scores);
            draws::repeat(reply, count, bytes_max, |reply, batch_len| {
                zset.pick(rng, batch_len, |member, score| {
                    reply_scored(reply, member, score, with_scores);
                });
            });
        }
    }
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("zmpop", -4, zmpop)
        .summary(
            "Removes and returns members with the lowest or highest scores from the first sorted \
             set that is not empty.",
        )
        .syntax("numkeys key... <MIN | MAX>:where [COUNT count]")
        .since("7.0.0", Group::SortedSet)
        .complexity("O(K)+O(M*log(N)) for K keys, N members, M of them removed")
        .flags(&[WRITE])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::counted(1, &[RW, ACCESS, DELETE])]),
    Command::new("zpopmax", -2, zpopmax)
        .footprint(Footprint::Highest)
        .summary("Removes and returns the members with the highest scores.")
        .syntax("key [count]")
        .since("5.0.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members, M of them removed")
        .flags(&[WRITE, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("zpopmin", -2, zpopmin)
        .footprint(Footprint::Lowest)
        .summary("Removes and returns the members with the lowest scores.")
        .syntax("key [count]")
        .since("5.0.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members, M of them removed")
        .flags(&[WRITE, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("zrandmember", -2, zrandmember)
        .summary("Returns random members of a sorted set.")
        .syntax("key [count [WITHSCORES]]:options")
        .since("6.2.0", Group::SortedSet)
        .complexity("O(N) for N returned members")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
];
