//! Ranges of sorted sets by rank, score or member, in both directions. The commands reply with the
//! range or store it at a key. Shared code is in `zsets`.

use std::ops::Range;

use base::resp::cursor::parse_i64;
use base::resp::{Args, Error};
use engine::core::value_limits::of_zsets as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::events::EventClass;
use storage::value::zset::{LexRange, ScoreRange, ZsetLimits, ranks_between};
use storage::value::{Value, Zset};

use super::computed::{self, Computed};
use super::sets::reply_member;
use super::zsets::{
    begin_members, parse_members, parse_scores, propagate_ranks, read_zset, reply_scored,
};

/// The kind of a range: by rank, score or member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    Ranks(i64, i64),
    Scores(ScoreRange),
    Members(LexRange<'a>),
}

/// The parsed range and options of ZRANGE or one of its variants.
#[derive(Clone, Copy, Debug)]
struct RangeQuery<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    with_scores: bool,
    /// LIMIT: the number of members to skip, and the maximum number of members to return. A
    /// negative maximum means all members.
    offset: i64,
    limit: i64,
}

/// The options that a command accepts besides LIMIT.
#[derive(Clone, Copy, Debug)]
struct RangeSyntax {
    /// The kind of range. `None` if an option chooses it.
    by: Option<RangeKind>,
    /// The direction. `None` if an option chooses it.
    reverse: Option<bool>,
    /// Whether the command accepts WITHSCORES.
    scores: bool,
}

impl<'a> RangeQuery<'a> {
    /// Parses the range at the index `first`, and the options after it.
    fn parse(args: &Args<'a>, first: usize, syntax: RangeSyntax) -> Result<Self, Error> {
        let mut by = syntax.by;
        let mut reverse = syntax.reverse;
        let mut with_scores = false;
        let mut offset = 0;
        let mut limit = -1;

        let mut at = first + 2;
        while let Some(word) = args.get(at) {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if syntax.scores && is("WITHSCORES") {
                with_scores = true;
            } else if is("LIMIT") && args.len() - at > 2 {
                offset = parse_i64(args.at(at + 1))?;
                limit = parse_i64(args.at(at + 2))?;
                at += 2;
            } else if reverse.is_none() && is("REV") {
                reverse = Some(true);
            } else if by.is_none() && is("BYLEX") {
                by = Some(RangeKind::Lex);
            } else if by.is_none() && is("BYSCORE") {
                by = Some(RangeKind::Score);
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }

        let by = by.unwrap_or(RangeKind::Rank);
        let reverse = reverse.unwrap_or(false);
        if limit != -1 && by == RangeKind::Rank {
            return Err(Error::err(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == RangeKind::Lex {
            return Err(Error::err(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }

        let low = args.at(first);
        let high = args.at(first + 1);
        let (min, max) = if reverse && by != RangeKind::Rank { (high, low) } else { (low, high) };
        let bounds = match by {
            RangeKind::Rank => Bounds::Ranks(parse_i64(min)?, parse_i64(max)?),
            RangeKind::Score => Bounds::Scores(parse_scores(min, max)?),
            RangeKind::Lex => Bounds::Members(parse_members(min, max)?),
        };
        Ok(RangeQuery { bounds, reverse, with_scores, offset, limit })
    }

    /// Returns the ranks of the selected members, counted from the lowest score.
    fn ranks(&self, zset: &Zset) -> Range<usize> {
        let in_bounds = match &self.bounds {
            Bounds::Ranks(start, end) => {
                let Range { start, end } = ranks_between(*start, *end, zset.len());
                // With REV, ranks count from the highest score.
                return if self.reverse {
                    zset.len() - end..zset.len() - start
                } else {
                    start..end
                };
            }
            Bounds::Scores(range) => zset.ranks_by_score(range),
            Bounds::Members(range) => zset.ranks_by_member(range),
        };
        // As in Redis, a negative offset selects no members.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(in_bounds.len());
        let left = in_bounds.len() - skipped;
        let count = usize::try_from(self.limit).map_or(left, |limit| limit.min(left));
        if self.reverse {
            let end = in_bounds.end - skipped;
            end - count..end
        } else {
            let start = in_bounds.start + skipped;
            start..start + count
        }
    }

    /// Returns a new sorted set with the selected members.
    fn collect(&self, zset: &Zset, limits: ZsetLimits) -> Zset {
        let ranks = self.ranks(zset);
        let is_by_rank = matches!(self.bounds, Bounds::Ranks(..));
        // As in Redis, the new set gets a size hint only for ranges by rank.
        let expected = if is_by_rank { ranks.len() } else { 0 };
        let mut result = Zset::for_members(expected, 0, limits);
        let mut digits = itoa::Buffer::new();
        for (member, score) in zset.range(ranks) {
            result.set(member.bytes(&mut digits), score, limits);
        }
        result
    }
}

fn reply_range(ctx: &mut Context<'_>, syntax: RangeSyntax) -> Result<(), Error> {
    let query = RangeQuery::parse(&ctx.args, 2, syntax)?;
    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    let Some(zset) = zset else {
        reply.array(0);
        return Ok(());
    };

    let ranks = query.ranks(zset);
    begin_members(reply, ranks.len(), query.with_scores);
    let scored = |(member, score)| reply_scored(reply, member, score, true);
    match (query.with_scores, query.reverse) {
        (true, false) => zset.range(ranks).for_each(scored),
        (true, true) => zset.range(ranks).rev().for_each(scored),
        (false, false) => zset.members(ranks).for_each(|member| reply_member(reply, member)),
        (false, true) => zset.members(ranks).rev().for_each(|member| reply_member(reply, member)),
    }
    Ok(())
}

/// ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
pub(super) fn zrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_range(ctx, RangeSyntax { by: None, reverse: None, scores: true })
}

/// ZREVRANGE key start stop [WITHSCORES]
pub(super) fn zrevrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_range(ctx, RangeSyntax { by: Some(RangeKind::Rank), reverse: Some(true), scores: true })
}

/// ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]
pub(super) fn zrangebyscore(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_range(ctx, RangeSyntax { by: Some(RangeKind::Score), reverse: Some(false), scores: true })
}

/// ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]
pub(super) fn zrevrangebyscore(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_range(ctx, RangeSyntax { by: Some(RangeKind::Score), reverse: Some(true), scores: true })
}

/// ZRANGEBYLEX key min max [LIMIT offset count]
pub(super) fn zrangebylex(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_range(ctx, RangeSyntax { by: Some(RangeKind::Lex), reverse: Some(false), scores: true })
}

/// ZREVRANGEBYLEX key max min [LIMIT offset count]
pub(super) fn zrevrangebylex(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_range(ctx, RangeSyntax { by: Some(RangeKind::Lex), reverse: Some(true), scores: true })
}

/// ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
pub(super) fn zrangestore(ctx: &mut Context<'_>) -> Result<(), Error> {
    let syntax = RangeSyntax { by: None, reverse: None, scores: false };
    let query = RangeQuery::parse(&ctx.args, 3, syntax)?;
    let source = ctx.key(2);
    let limits = limits(ctx.core);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &source)?;
    let result = zset.map(|zset| query.collect(zset, limits)).unwrap_or_default();

    // If the scores differ, a BYLEX range could select other members on a replica. The command is
    // then propagated with the ranks that it has selected here.
    let is_by_name = matches!(query.bounds, Bounds::Members(_));
    let unordered = zset.filter(|zset| is_by_name && zset.has_several_scores());
    let ranks = unordered.map(|zset| query.ranks(zset));
    let dirty_before = ctx.core.keyspace.dirty;
    store_at(ctx, 1, result, "zrangestore", 1);
    if let Some(ranks) = ranks
        && ctx.core.keyspace.dirty != dirty_before
    {
        propagate_ranks(ctx, &[b"ZRANGESTORE", ctx.args.at(1), ctx.args.at(2)], ranks);
    }
    Ok(())
}

/// Stores a sorted set at the key in argument `at`, and replies with its length. `changes` is the
/// number of changes to count. An empty result removes the key.
pub(super) fn store_at(
    ctx: &mut Context<'_>,
    at: usize,
    result: Zset,
    event: &'static str,
    changes: u64,
) {
    let len = result.len();
    let event = (EventClass::ZSET, event);
    computed::store(ctx, at, Computed { value: Value::Zset(result), len, event, changes });
}

pub const COMMANDS: &[Command] = &[
    Command::new("zrange", -4, zrange)
        .summary("Returns a range of members of a sorted set.")
        .syntax(
            "key start:string stop:string [BYSCORE | BYLEX]:sortby@6.2.0 [REV]@6.2.0 \
             [LIMIT <offset count>]@6.2.0 [WITHSCORES]",
        )
        .since("1.2.0", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them returned")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("zrangebylex", -4, zrangebylex)
        .summary(
            "Returns the members in a lexicographical range. All members must have the same score.",
        )
        .syntax("key min max [LIMIT <offset count>]")
        .since("2.8.9", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them returned")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `BYLEX`"),
    Command::new("zrangebyscore", -4, zrangebyscore)
        .summary("Returns the members with scores in a range.")
        .syntax("key min:double max:double [WITHSCORES]@2.0.0 [LIMIT <offset count>]")
        .since("1.0.5", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them returned")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `BYSCORE`"),
    Command::new("zrangestore", -5, zrangestore)
        .summary("Stores a range of members of a sorted set.")
        .syntax("dst src min max [BYSCORE | BYLEX]:sortby [REV] [LIMIT <offset count>]")
        .since("6.2.0", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them stored")
        .flags(&[WRITE, DENYOOM])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[OW, UPDATE]), KeySpec::key(2, &[RO, ACCESS])]),
    Command::new("zrevrange", -4, zrevrange)
        .summary("Returns a range of members by rank, beginning with the highest score.")
        .syntax("key start stop [WITHSCORES]")
        .since("1.2.0", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them returned")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `REV`"),
    Command::new("zrevrangebylex", -4, zrevrangebylex)
        .summary("Returns the members in a lexicographical range, in reverse order.")
        .syntax("key max min [LIMIT <offset count>]")
        .since("2.8.9", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them returned")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `REV` and `BYLEX`"),
    Command::new("zrevrangebyscore", -4, zrevrangebyscore)
        .summary("Returns the members with scores in a range, beginning with the highest score.")
        .syntax("key max:double min:double [WITHSCORES] [LIMIT <offset count>]")
        .since("2.2.0", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them returned")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`ZRANGE` with `REV` and `BYSCORE`"),
];
