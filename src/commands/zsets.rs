//! Sorted set commands that add, remove and read members. Ranges are in `zset_ranges`, unions and
//! similar operations in `zset_algebra`, and pops and random members in `zset_pops`. The encoding
//! is chosen by `value::zset`, from the limits that are passed to it.

use std::ops::Range;

use base::numbers;
use base::resp::cursor::parse_i64;
use base::resp::{Args, Error, Reply};
use engine::core::value_limits::of_zsets as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::listpack::{Element, Listpack};
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key, Keyspace, RecordMut};
use storage::value::zset::range::InvalidBound;
use storage::value::zset::{LexRange, ScoreChange, ScoreRange, ranks_between};
use storage::value::{NewValue, Value, ValueType, Zset};

use super::scan::{ElementOptions, parse_cursor};
use super::typed;
pub(super) use super::typed::reply_element as reply_member;

// ---- shared by several commands

#[inline]
pub(super) fn read_zset<'k>(
    keyspace: &'k mut Keyspace,
    db: usize,
    key: &Key<'_>,
) -> Result<Option<&'k Zset>, Error> {
    typed::read(keyspace, db, key)
}

/// Returns the sorted set of a record, for writing.
#[inline]
pub(super) fn zset_mut(record: RecordMut<'_>) -> Result<&mut Zset, Error> {
    typed::of_record_mut(record)
}

/// Replies with members in the given order. `with_scores` adds their scores.
pub(super) fn reply_members<'a>(
    reply: &mut Reply,
    members: impl ExactSizeIterator<Item = (Element<'a>, f64)>,
    with_scores: bool,
) {
    begin_members(reply, members.len(), with_scores);
    members.for_each(|(member, score)| reply_scored(reply, member, score, with_scores));
}

/// Begins a reply with `count` members.
pub(super) fn begin_members(reply: &mut Reply, count: usize, with_scores: bool) {
    if with_scores { reply.pairs(count) } else { reply.array(count) }
}

#[inline(always)]
pub(super) fn reply_scored(reply: &mut Reply, member: Element<'_>, score: f64, with_scores: bool) {
    if with_scores {
        reply.pair();
    }
    reply_member(reply, member);
    if with_scores {
        reply.double(score);
    }
}

#[inline]
fn parse_score(arg: &[u8]) -> Result<f64, Error> {
    numbers::parse_f64(arg).ok_or(Error::NotAFloat)
}

/// Parses two arguments as a range of scores.
pub(super) fn parse_scores(min: &[u8], max: &[u8]) -> Result<ScoreRange, Error> {
    ScoreRange::parse(min, max).map_err(|InvalidBound| Error::err("min or max is not a float"))
}

/// Parses two arguments as a range of members.
pub(super) fn parse_members<'a>(min: &'a [u8], max: &'a [u8]) -> Result<LexRange<'a>, Error> {
    let message = "min or max not valid string range item";
    LexRange::parse(min, max).map_err(|InvalidBound| Error::err(message))
}

/// Reports the key as changed, counts `count` changes, and sends the keyspace event. If `is_empty`
/// is true, also removes the key.
pub(super) fn removed(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    event: &'static str,
    count: usize,
    is_empty: bool,
) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    if count == 0 {
        return;
    }
    keyspace.report_edit(db, key, Some((EventClass::ZSET, event)), count as u64);
    if is_empty {
        keyspace.remove(db, key, FreeMode::Now);
        keyspace.notify(EventClass::GENERIC, "del", db, key);
    }
}

// ---- adding

/// The options of ZADD, which ZINCRBY and GEOADD also use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ZaddOptions {
    /// NX: never changes existing members.
    only_new: bool,
    /// XX: never adds members.
    only_old: bool,
    /// GT: only raises scores.
    only_greater: bool,
    /// LT: only lowers scores.
    only_lower: bool,
    /// INCR: adds the given score to the old score.
    add: bool,
    /// CH: the reply also counts changed scores.
    count_changed: bool,
}

impl ZaddOptions {
    /// Parses the options and adds them to `rules`. Also returns the index of the first argument
    /// after the options.
    fn parse(args: &Args<'_>, mut rules: ZaddOptions) -> (ZaddOptions, usize) {
        let mut at = 2;
        while let Some(arg) = args.get(at) {
            let option = match arg {
                _ if arg.eq_ignore_ascii_case(b"NX") => &mut rules.only_new,
                _ if arg.eq_ignore_ascii_case(b"XX") => &mut rules.only_old,
                _ if arg.eq_ignore_ascii_case(b"CH") => &mut rules.count_changed,
                _ if arg.eq_ignore_ascii_case(b"INCR") => &mut rules.add,
                _ if arg.eq_ignore_ascii_case(b"GT") => &mut rules.only_greater,
                _ if arg.eq_ignore_ascii_case(b"LT") => &mut rules.only_lower,
                _ => break,
            };
            *option = true;
            at += 1;
        }
        (rules, at)
    }

    /// Parses the options of GEOADD. Returns the index of the first argument after them.
    pub(super) fn parse_geo(args: &Args<'_>) -> (ZaddOptions, usize) {
        let is_option =
            |arg: &[u8]| [b"NX", b"XX", b"CH"].iter().any(|name| arg.eq_ignore_ascii_case(*name));
        let options = args.iter_from(2).take_while(|arg| is_option(arg)).count();
        let has =
            |name: &[u8]| args.iter_from(2).take(options).any(|arg| arg.eq_ignore_ascii_case(name));
        let rules = ZaddOptions {
            only_new: has(b"NX"),
            only_old: has(b"XX"),
            count_changed: has(b"CH"),
            ..ZaddOptions::default()
        };
        (rules, 2 + options)
    }

    pub(super) fn is_contradictory(self) -> bool {
        self.only_new && self.only_old
    }

    /// Fails if the options contradict each other, or if INCR has more than one member.
    fn check(self, members: usize) -> Result<(), Error> {
        let ZaddOptions { only_new, only_old, only_greater, only_lower, .. } = self;
        if only_new && only_old {
            return Err(Error::err("XX and NX options at the same time are not compatible"));
        }
        if (only_new && (only_greater || only_lower)) || (only_greater && only_lower) {
            let message = "GT, LT, and/or NX options at the same time are not compatible";
            return Err(Error::err(message));
        }
        if self.add && members > 1 {
            return Err(Error::err("INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the new score of a member, or `None` if the member does not change.
    #[inline]
    fn decide(self, old: Option<f64>, given: f64) -> Option<f64> {
        let Some(old) = old else { return (!self.only_old).then_some(given) };
        let score = if self.add { old + given } else { given };
        let refused = self.only_new
            || (self.only_lower && score >= old)
            || (self.only_greater && score <= old);
        (!refused).then_some(score)
    }
}

/// ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]
pub(super) fn zadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    add_scored(ctx, ZaddOptions::default())
}

/// ZINCRBY key increment member
pub(super) fn zincrby(ctx: &mut Context<'_>) -> Result<(), Error> {
    add_scored(ctx, ZaddOptions { add: true, ..ZaddOptions::default() })
}

/// What ZADD has changed.
#[derive(Clone, Copy, Debug, Default)]
struct AddSummary {
    added: usize,
    updated: usize,
    /// The score of the last member that was set.
    score: Option<f64>,
}

/// Runs ZADD or ZINCRBY. `rules` has the options that the command itself implies.
fn add_scored(ctx: &mut Context<'_>, rules: ZaddOptions) -> Result<(), Error> {
    let args = ctx.args;
    let (rules, first) = ZaddOptions::parse(&args, rules);
    let count = (args.len() - first) / 2;
    if count == 0 || !(args.len() - first).is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    rules.check(count)?;

    // All scores are validated before any change. Only the first parsed score is kept, because most
    // commands have only one. The others are parsed again when their members are added.
    let score = parse_score(args.at(first))?;
    for n in 1..count {
        parse_score(args.at(first + 2 * n))?;
    }

    let pairs = (0..count).map(|n| {
        let score = if n == 0 { Ok(score) } else { parse_score(args.at(first + 2 * n)) };
        score.map(|score| (score, args.at(first + 2 * n + 1)))
    });
    add_members(ctx, rules, args.at(first + 1), pairs)
}

/// Adds members and replies. `first` is the first member.
pub(super) fn add_members<'a>(
    ctx: &mut Context<'_>,
    rules: ZaddOptions,
    first: &[u8],
    pairs: impl ExactSizeIterator<Item = Result<(f64, &'a [u8]), Error>>,
) -> Result<(), Error> {
    let summary = set_scores(ctx, rules, first, pairs)?;
    if summary.added + summary.updated > 0 {
        let key = ctx.key(1);
        let db = ctx.client.db;
        let keyspace = &mut ctx.core.keyspace;
        keyspace.report_edit(
            db,
            &key,
            Some((EventClass::ZSET, if rules.add { "zincr" } else { "zadd" })),
            (summary.added + summary.updated) as u64,
        );
    }

    let reply = &mut ctx.client.reply;
    if rules.add {
        match summary.score {
            Some(score) => reply.double(score),
            None => reply.null(),
        }
    } else {
        let counted =
            if rules.count_changed { summary.added + summary.updated } else { summary.added };
        reply.int(counted as i64);
    }
    Ok(())
}

/// Applies the scores, and creates the sorted set if necessary. The length of the `first` member
/// helps to choose the encoding of a new set.
fn set_scores<'a>(
    ctx: &mut Context<'_>,
    rules: ZaddOptions,
    first: &[u8],
    pairs: impl ExactSizeIterator<Item = Result<(f64, &'a [u8]), Error>>,
) -> Result<AddSummary, Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let count = pairs.len();

    let change = |zset: &mut Zset| {
        let mut summary = AddSummary::default();
        for pair in pairs {
            let (given, member) = pair?;
            let mut is_nan = false;
            let change = zset.update(member, limits, |old| {
                let score = rules.decide(old, given);
                is_nan =
                    rules.add && !rules.only_new && old.is_some_and(|old| (old + given).is_nan());
                if is_nan { None } else { score }
            });

            if is_nan {
                return Err(Error::err("resulting score is not a number (NaN)"));
            }
            match change {
                ScoreChange::Added(_) => summary.added += 1,
                ScoreChange::Updated(_) => summary.updated += 1,
                ScoreChange::Kept(_) | ScoreChange::Skipped => {}
            }
            if let ScoreChange::Added(score)
            | ScoreChange::Updated(score)
            | ScoreChange::Kept(score) = change
            {
                summary.score = Some(score);
            }
        }
        Ok(summary)
    };

    let keyspace = &mut ctx.core.keyspace;
    if let Some(record) = keyspace.lookup_write(db, &key) {
        let zset = zset_mut(record)?;
        zset.convert_for(count, limits);
        return change(zset);
    }

    if rules.only_old {
        return Ok(AddSummary::default());
    }

    let mut zset = Zset::for_members(count, first.len(), limits);
    let summary = change(&mut zset)?;
    keyspace.insert(db, &key, NewValue::Owned(Value::Zset(zset)), None);
    Ok(summary)
}

// ---- removing

/// ZREM key member [member …]
pub(super) fn zrem(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let mut count = 0;
    let mut is_empty = false;
    if let Some(zset) = ctx.core.keyspace.lookup_write(db, &key).map(zset_mut).transpose()? {
        for member in ctx.args.iter_from(2) {
            count += usize::from(zset.remove(member).is_some());
            is_empty = zset.is_empty();
            if is_empty {
                break;
            }
        }
    }
    removed(ctx, &key, "zrem", count, is_empty);
    ctx.client.reply.int(count as i64);
    Ok(())
}

/// ZREMRANGEBYRANK key start stop
pub(super) fn zremrangebyrank(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = parse_i64(ctx.args.at(2))?;
    let end = parse_i64(ctx.args.at(3))?;
    remove_range(ctx, "zremrangebyrank", |zset| ranks_between(start, end, zset.len()))
}

/// ZREMRANGEBYSCORE key min max
pub(super) fn zremrangebyscore(ctx: &mut Context<'_>) -> Result<(), Error> {
    let range = parse_scores(ctx.args.at(2), ctx.args.at(3))?;
    remove_range(ctx, "zremrangebyscore", |zset| zset.ranks_by_score(&range))
}

/// ZREMRANGEBYLEX key min max
pub(super) fn zremrangebylex(ctx: &mut Context<'_>) -> Result<(), Error> {
    let range = parse_members(ctx.args.at(2), ctx.args.at(3))?;
    let mut unordered = None;
    remove_range(ctx, "zremrangebylex", |zset| {
        let ranks = zset.ranks_by_member(&range);
        unordered = zset.has_several_scores().then(|| ranks.clone());
        ranks
    })?;
    if let Some(ranks) = unordered.filter(|ranks| !ranks.is_empty()) {
        propagate_ranks(ctx, &[b"ZREMRANGEBYRANK", ctx.args.at(1)], ranks);
    }
    Ok(())
}

/// Propagates a command that selects members by rank instead of by name. If the scores differ, a
/// lexicographical range could select other members on a replica (`Zset::has_several_scores`).
pub(super) fn propagate_ranks(ctx: &mut Context<'_>, head: &[&[u8]], ranks: Range<usize>) {
    // A start after the stop selects no members.
    let (start, stop) = if ranks.is_empty() { (1, 0) } else { (ranks.start, ranks.end - 1) };
    let start = start.to_string();
    let stop = stop.to_string();
    ctx.propagate(&[head, &[start.as_bytes(), stop.as_bytes()]].concat());
}

/// Removes the members whose ranks `ranks` returns, and replies with their number.
fn remove_range(
    ctx: &mut Context<'_>,
    event: &'static str,
    ranks: impl FnOnce(&Zset) -> Range<usize>,
) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let keyspace = &mut ctx.core.keyspace;
    let mut count = 0;
    let mut is_empty = false;
    if let Some(zset) = keyspace.lookup_write(db, &key).map(zset_mut).transpose()? {
        let ranks = ranks(zset);
        (count, is_empty) = (ranks.len(), ranks.len() == zset.len());
        // If all members are removed, they are freed with the key.
        if !is_empty {
            zset.remove_range(ranks);
        }
    }
    removed(ctx, &key, event, count, is_empty);
    ctx.client.reply.int(count as i64);
    Ok(())
}

// ---- reading

/// Replies with the result of `number`, or with 0 if there is no sorted set.
fn reply_number(ctx: &mut Context<'_>, number: impl FnOnce(&Zset) -> usize) -> Result<(), Error> {
    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    ctx.client.reply.int(zset.map_or(0, number) as i64);
    Ok(())
}

/// ZCARD key
pub(super) fn zcard(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_number(ctx, Zset::len)
}

/// ZCOUNT key min max
pub(super) fn zcount(ctx: &mut Context<'_>) -> Result<(), Error> {
    let range = parse_scores(ctx.args.at(2), ctx.args.at(3))?;
    reply_number(ctx, |zset| zset.ranks_by_score(&range).len())
}

/// ZLEXCOUNT key min max
pub(super) fn zlexcount(ctx: &mut Context<'_>) -> Result<(), Error> {
    let range = parse_members(ctx.args.at(2), ctx.args.at(3))?;
    reply_number(ctx, |zset| zset.ranks_by_member(&range).len())
}

fn reply_score(reply: &mut Reply, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

/// ZSCORE key member
pub(super) fn zscore(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    reply_score(&mut ctx.client.reply, zset.and_then(|zset| zset.score(ctx.args.at(2))));
    Ok(())
}

/// ZMSCORE key member [member …]
pub(super) fn zmscore(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let members = ctx.args.iter_from(2);
    let reply = &mut ctx.client.reply;
    reply.array(members.len());
    for member in members {
        reply_score(reply, zset.and_then(|zset| zset.score(member)));
    }
    Ok(())
}

/// ZRANK key member [WITHSCORE]
pub(super) fn zrank(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_rank(ctx, |rank, _| rank)
}

/// ZREVRANK key member [WITHSCORE]
pub(super) fn zrevrank(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_rank(ctx, |rank, len| len - 1 - rank)
}

/// Runs ZRANK or ZREVRANK. `directed_rank` gets the ascending rank and the length of the set.
fn reply_rank(
    ctx: &mut Context<'_>,
    directed_rank: fn(usize, usize) -> usize,
) -> Result<(), Error> {
    let with_score = match ctx.args.get(3) {
        _ if ctx.args.len() > 4 => {
            return Err(Error::WrongArity(ctx.command.full_name.into()));
        }
        Some(word) if word.eq_ignore_ascii_case(b"WITHSCORE") => true,
        Some(_) => return Err(Error::Syntax),
        None => false,
    };

    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let found = zset.and_then(|zset| {
        let (rank, score) = zset.rank(ctx.args.at(2))?;
        Some((directed_rank(rank, zset.len()) as i64, score))
    });

    let reply = &mut ctx.client.reply;
    match found {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.int(rank);
            reply.double(score);
        }
        Some((rank, _)) => reply.int(rank),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

/// ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]
pub(super) fn zscan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cursor = parse_cursor(ctx.args.at(2))?;
    let key = ctx.key(1);
    let options = ctx.cursor(3);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let reply = &mut ctx.client.reply;
    // As in Redis, options are not checked if the sorted set does not exist.
    let Some(zset) = zset else {
        reply_cursor(reply, 0);
        reply.array(0);
        return Ok(());
    };

    let options = ElementOptions::parse(options, ValueType::Zset)?;
    if let Some(pairs) = zset.listpack() {
        reply_cursor(reply, 0);
        reply_pairs(reply, pairs, options);
        return Ok(());
    }

    let mut found = Vec::new();
    let next = zset.scan(cursor, options.count, |member, score| {
        if options.admit(member) {
            found.push((member, score));
        }
    });

    reply_cursor(reply, next);
    reply.array(options.items_per_element() * found.len());
    let mut text = Vec::new();
    for (member, score) in found {
        reply.bulk(member);
        if !options.names_only {
            text.clear();
            numbers::write_general(&mut text, score);
            reply.bulk(&text);
        }
    }
    Ok(())
}

/// Begins the reply of ZSCAN with the next cursor. The caller must then write the members.
fn reply_cursor(reply: &mut Reply, cursor: u64) {
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
}

/// Replies with the members that match the pattern, and their stored scores.
fn reply_pairs(reply: &mut Reply, pairs: &Listpack, options: ElementOptions<'_>) {
    let mut digits = itoa::Buffer::new();
    let mut elements = pairs.iter();
    let mut found = Vec::new();
    while let (Some(member), Some(score)) = (elements.next(), elements.next()) {
        if options.admit(member.bytes(&mut digits)) {
            found.push((member, score));
        }
    }
    reply.array(options.items_per_element() * found.len());
    for (member, score) in found {
        reply_member(reply, member);
        if !options.names_only {
            reply_member(reply, score);
        }
    }
}

pub const COMMANDS: &[Command] = &[
    Command::new("zadd", -4, zadd)
        .footprint(Footprint::Elements)
        .summary("Adds members to a sorted set, or changes their scores.")
        .syntax(
            "key [NX | XX]:condition@3.0.2 [GT | LT]:comparison@6.2.0 [CH:change]@3.0.2 \
             [INCR:increment]@3.0.2 <score member>...",
        )
        .since("1.2.0", Group::SortedSet)
        .complexity("O(log(N)) per member, N members")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])])
        .element(3),
    Command::new("zcard", 2, zcard)
        .summary("Returns the number of members of a sorted set.")
        .syntax("key")
        .since("1.2.0", Group::SortedSet)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("zcount", 4, zcount)
        .summary("Counts the members with scores in a range.")
        .syntax("key min:double max:double")
        .since("2.0.0", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("zincrby", 4, zincrby)
        .footprint(Footprint::Elements)
        .summary("Adds a number to the score of a member.")
        .syntax("key increment member")
        .since("1.2.0", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])])
        .element(3),
    Command::new("zlexcount", 4, zlexcount)
        .summary(
            "Counts the members in a lexicographical range. All members must have the same score.",
        )
        .syntax("key min max")
        .since("2.8.9", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("zmscore", -3, zmscore)
        .summary("Returns the scores of several members.")
        .syntax("key member...")
        .since("6.2.0", Group::SortedSet)
        .complexity("O(N) for N given members")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
    Command::new("zrank", -3, zrank)
        .summary("Returns the rank of a member, counted from the lowest score.")
        .syntax("key member [WITHSCORE]")
        .since("2.0.0", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
    Command::new("zrem", -3, zrem)
        .footprint(Footprint::Elements)
        .summary("Removes members of a sorted set. Deletes the sorted set if no member is left.")
        .syntax("key member...")
        .since("1.2.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members, M of them removed")
        .flags(&[WRITE, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, DELETE])])
        .element(2),
    Command::new("zremrangebylex", 4, zremrangebylex)
        .footprint(Footprint::LexRange)
        .summary(
            "Removes the members in a lexicographical range. All members must have the same score.",
        )
        .syntax("key min max")
        .since("2.8.9", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them removed")
        .flags(&[WRITE])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::new("zremrangebyrank", 4, zremrangebyrank)
        .footprint(Footprint::Ranks)
        .summary("Removes a range of members by rank.")
        .syntax("key start stop")
        .since("2.0.0", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them removed")
        .flags(&[WRITE])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::new("zremrangebyscore", 4, zremrangebyscore)
        .footprint(Footprint::Scores)
        .summary("Removes the members with scores in a range.")
        .syntax("key min:double max:double")
        .since("1.2.0", Group::SortedSet)
        .complexity("O(log(N)+M) for N members, M of them removed")
        .flags(&[WRITE])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::new("zrevrank", -3, zrevrank)
        .summary("Returns the rank of a member, counted from the highest score.")
        .syntax("key member [WITHSCORE]")
        .since("2.0.0", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
    Command::new("zscan", -3, zscan)
        .summary("Iterates over the members of a sorted set. Each call returns some of them.")
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOSCORES]")
        .since("2.8.0", Group::SortedSet)
        .complexity("O(1) per call, O(N) for all N members")
        .flags(&[READONLY])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("zscore", 3, zscore)
        .summary("Returns the score of a member.")
        .syntax("key member")
        .since("1.2.0", Group::SortedSet)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .element(2),
];
