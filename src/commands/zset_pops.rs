//! Commands that pop members from the ends of sorted sets, or return random members. Shared code is
//! in `zsets`.

use base::numbers;
use base::resp::cursor::parse_range;
use base::resp::draws::{self, Draw};
use base::resp::{Args, Error, Protocol, Reply};
use node::dispatch::Context;
use node::dispatch::declare::*;
use storage::keyspace::Key;

use super::zsets::{begin_members, read_zset, removed, reply_member, reply_scored, zset_mut};

// ---- popping members

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The member with the lowest score.
    Min,
    /// The member with the highest score.
    Max,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Alternating members and scores.
    Flat,
    /// One array for each member, with the member and its score.
    Nested,
    /// The key, then alternating members and scores.
    KeyAndFlat,
    /// The key, then one array for each member, with the member and its score.
    KeyAndNested,
}

impl Layout {
    fn begin(self, reply: &mut Reply, key: &Key<'_>, count: usize) {
        match self {
            Layout::Flat => reply.array(2 * count),
            Layout::Nested => reply.array(count),
            Layout::KeyAndFlat => {
                reply.array(2 * count + 1);
                reply.bulk(key.bytes());
            }
            Layout::KeyAndNested => {
                reply.array(2);
                reply.bulk(key.bytes());
                reply.array(count);
            }
        }
    }

    fn is_nested(self) -> bool {
        matches!(self, Layout::Nested | Layout::KeyAndNested)
    }
}

/// Removes up to `count` members from one end of a sorted set, and replies with them.
fn pop(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    end: End,
    count: usize,
    layout: Layout,
) -> Result<(), Error> {
    let keyspace = &mut ctx.core.keyspace;
    let Some(record) = keyspace.lookup_again(ctx.client.db, key) else { return Ok(()) };
    let zset = zset_mut(record)?;
    let (len, reply) = (zset.len(), &mut ctx.client.reply);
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
        End::Min => 0..count,
        End::Max => len - count..len,
    };
    match end {
        End::Min => zset.range(ranks.clone()).for_each(&mut put),
        End::Max => zset.range(ranks.clone()).rev().for_each(&mut put),
    }
    // If all members are removed, they are freed with the key.
    if count < len {
        zset.remove_range(ranks);
    }
    let event = if end == End::Min { "zpopmin" } else { "zpopmax" };
    removed(ctx, key, event, count, count == len);
    let name = if end == End::Min { b"ZPOPMIN" } else { b"ZPOPMAX" };
    let mut digits = itoa::Buffer::new();
    match layout {
        // ZPOPMIN and ZPOPMAX are propagated unchanged.
        Layout::Flat | Layout::Nested => {}
        Layout::KeyAndFlat => ctx.propagate(&[name, key.bytes()]),
        Layout::KeyAndNested => {
            ctx.propagate(&[name, key.bytes(), digits.format(count).as_bytes()]);
        }
    }
    Ok(())
}

/// ZPOPMIN key [count]
pub(super) fn zpopmin(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop_from_one(ctx, End::Min)
}

/// ZPOPMAX key [count]
pub(super) fn zpopmax(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop_from_one(ctx, End::Max)
}

fn pop_from_one(ctx: &mut Context<'_>, end: End) -> Result<(), Error> {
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
    let layout = if nested { Layout::Nested } else { Layout::Flat };
    pop(ctx, &key, end, count.unwrap_or(1), layout)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PopArgs {
    pub(super) first_key: usize,
    pub(super) keys: usize,
    pub(super) end: End,
    pub(super) count: usize,
}

impl PopArgs {
    /// Parses the arguments, beginning with the number of keys at the index `at`.
    pub(super) fn parse(args: &Args<'_>, at: usize) -> Result<Self, Error> {
        let positive = |arg: &[u8], message: &str| {
            let n = numbers::parse_i64(arg).and_then(|n| usize::try_from(n).ok());
            n.filter(|n| *n > 0).ok_or_else(|| Error::err(message))
        };
        let keys = positive(args.at(at), "numkeys should be greater than 0")?;
        let where_at = keys.checked_add(at + 1).ok_or(Error::Syntax)?;
        let end = match args.get(where_at) {
            Some(word) if word.eq_ignore_ascii_case(b"MIN") => End::Min,
            Some(word) if word.eq_ignore_ascii_case(b"MAX") => End::Max,
            _ => return Err(Error::Syntax),
        };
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
        Ok(PopArgs { first_key: at + 1, keys, end, count })
    }
}

/// ZMPOP numkeys key [key …] MIN | MAX [COUNT count]
pub(super) fn zmpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let what = PopArgs::parse(&ctx.args, 1)?;
    if !pop_first(ctx, &what, Layout::KeyAndNested)? {
        ctx.client.reply.null_array();
    }
    Ok(())
}

/// Pops members from the first key that exists, and replies. Returns false if no key exists.
pub(super) fn pop_first(
    ctx: &mut Context<'_>,
    what: &PopArgs,
    layout: Layout,
) -> Result<bool, Error> {
    for index in what.first_key..what.first_key + what.keys {
        let key = ctx.key(index);
        let found = ctx.core.keyspace.lookup_write(ctx.client.db, &key);
        if found.map(zset_mut).transpose()?.is_some() {
            pop(ctx, &key, what.end, what.count, layout)?;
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
    let (reply, rng) = (&mut ctx.client.reply, &mut ctx.core.rng);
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
            draws::repeat(reply, count, bytes_max, |reply, some| {
                zset.pick(rng, some, |member, score| {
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
        .summary("Removes and returns the members with the highest scores.")
        .syntax("key [count]")
        .since("5.0.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members, M of them removed")
        .flags(&[WRITE, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE])]),
    Command::new("zpopmin", -2, zpopmin)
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
