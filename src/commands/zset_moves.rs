//! ZMOVE, BZMOVE and ZMOVEMEMBER move members from one sorted set to another, with their scores.
//! They are propagated as ZADD and ZREM, which every replica understands.

use std::collections::BTreeSet;

use base::resp::{Args, Cursor, Error};
use engine::core::value_limits::of_zsets as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::listpack::Element;
use storage::keyspace::events::EventClass;
use storage::keyspace::waiting::WaitFor;
use storage::value::zset::ScoreRange;
use storage::value::{NewValue, Value, Zset};

use super::blocking_lists::wait_for_any;
use super::computed::{ELEMENTS_PER_COMMAND, propagate_zadd};
use super::lists::parse_count;
use super::typed;
use super::zset_pops::ZsetEnd;
use super::zsets::{parse_scores, removed, zset_mut};

type ScoredMember = (Vec<u8>, f64);

/// Which members move.
enum Selection<'a> {
    End {
        end: ZsetEnd,
        count: usize,
    },
    Scores {
        range: ScoreRange,
        count: usize,
    },
    /// With NX or XX, `in_destination` says whether the destination must have a member already.
    Named {
        names: Args<'a>,
        in_destination: Option<bool>,
    },
}

impl Selection<'_> {
    /// Returns the selected members, in the order of the reply.
    fn members(&self, source: &Zset, destination: Option<&Zset>) -> Vec<ScoredMember> {
        let copy = |(member, score): (Element<'_>, f64)| (member.to_vec(), score);
        match *self {
            Selection::End { end: ZsetEnd::Min, count } => {
                source.iter().take(count).map(copy).collect()
            }
            Selection::End { end: ZsetEnd::Max, count } => {
                source.iter().rev().take(count).map(copy).collect()
            }
            Selection::Scores { ref range, count } => {
                source.range(source.ranks_by_score(range)).take(count).map(copy).collect()
            }
            Selection::Named { names, in_destination } => {
                let is_there = |name| destination.is_some_and(|zset| zset.score(name).is_some());
                let mut seen = BTreeSet::new();
                let mut members = Vec::new();
                for name in names.iter_from(0) {
                    if let Some(score) = source.score(name)
                        && in_destination.is_none_or(|required| is_there(name) == required)
                        && seen.insert(name)
                    {
                        members.push((name.to_vec(), score));
                    }
                }
                members
            }
        }
    }
}

/// Parses `[COUNT count]`, which must end the request.
fn parse_count_option(mut options: Cursor<'_>, default: usize) -> Result<usize, Error> {
    let mut count = default;
    if options.take_word("COUNT") {
        count = parse_count(options.required()?, 1, "count should be greater than 0")?;
    }
    options.end()?;
    Ok(count)
}

fn zmove(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(3);
    let selection = if options.take_word("BYSCORE") {
        let range = parse_scores(options.required()?, options.required()?)?;
        Selection::Scores { range, count: parse_count_option(options, usize::MAX)? }
    } else {
        let end = ZsetEnd::parse(options.required()?)?;
        Selection::End { end, count: parse_count_option(options, 1)? }
    };

    if !move_members(ctx, &selection)? {
        ctx.client.reply.null_array();
    }
    Ok(())
}

fn bzmove(ctx: &mut Context<'_>) -> Result<(), Error> {
    let end = ZsetEnd::parse(ctx.args.at(3))?;
    let deadline = ctx.parse_timeout_s(ctx.args.at(4))?;
    let count = parse_count_option(ctx.cursor(5), 1)?;
    if move_members(ctx, &Selection::End { end, count })? {
        return Ok(());
    }

    // Nothing ever moves within one key, so there is no point in waiting.
    if ctx.args.at(1) == ctx.args.at(2) {
        ctx.client.reply.null_array();
    } else {
        wait_for_any(ctx, 1..2, WaitFor::SortedSet, deadline);
    }
    Ok(())
}

fn zmovemember(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(3);
    let mut names = None;
    let mut in_destination = None;
    while options.remaining() > 0 {
        if names.is_none() && options.take_word("MEMBERS") {
            let message = "Number of members must be a positive integer";
            let count = parse_count(options.required()?, 1, message)?;
            if count > options.remaining() {
                return Err(Error::Syntax);
            }
            names = Some(ctx.args.skip(options.position()).take(count));
            options = ctx.cursor(options.position() + count);
            continue;
        }

        let required = options.take_word("XX");
        if !required && !options.take_word("NX") {
            return Err(Error::Syntax);
        }
        if in_destination.replace(required) == Some(!required) {
            return Err(Error::err("XX and NX options at the same time are not compatible"));
        }
    }

    let names = names.ok_or(Error::Syntax)?;
    if !move_members(ctx, &Selection::Named { names, in_destination })? {
        ctx.client.reply.null_array();
    }
    Ok(())
}

/// Moves members from the key in argument 1 to that in argument 2, and replies with them. Returns
/// false, without a reply, if none has moved.
fn move_members(ctx: &mut Context<'_>, selection: &Selection<'_>) -> Result<bool, Error> {
    let source = ctx.key(1);
    let destination = ctx.key(2);
    let db = ctx.client.db;
    let limits = limits(ctx.core);
    let keyspace = &mut ctx.core.keyspace;

    let Some(record) = keyspace.lookup_write(db, &source) else { return Ok(false) };
    let source_len = zset_mut(record)?.len();
    if source.bytes() == destination.bytes() {
        return Ok(false);
    }
    keyspace.lookup_write(db, &destination).map(zset_mut).transpose()?;

    let zset_at = |key| keyspace.peek(db, key).map(typed::of_record::<Zset>).transpose();
    let Some(source_zset) = zset_at(&source)? else { return Ok(false) };
    let members = selection.members(source_zset, zset_at(&destination)?);
    let Some((first, _)) = members.first() else { return Ok(false) };

    let add_all = |zset: &mut Zset| {
        zset.convert_for(members.len(), limits);
        for (member, score) in &members {
            zset.set(member, *score, limits);
        }
    };
    if let Some(record) = keyspace.lookup_again(db, &destination) {
        add_all(zset_mut(record)?);
    } else {
        let mut zset = Zset::for_members(members.len(), first.len(), limits);
        add_all(&mut zset);
        keyspace.insert(db, &destination, NewValue::Owned(Value::Zset(zset)), None);
    }
    keyspace.report_edit(db, &destination, Some((EventClass::ZSET, "zadd")), 0);

    // If all members move, they are freed together with the key.
    let takes_all = members.len() == source_len;
    if !takes_all && let Some(record) = keyspace.lookup_again(db, &source) {
        let zset = zset_mut(record)?;
        for (member, _) in &members {
            zset.remove(member);
        }
    }
    removed(ctx, &source, "zrem", members.len(), takes_all);
    if ctx.propagates() {
        propagate(ctx, &members);
    }

    let reply = &mut ctx.client.reply;
    reply.array(members.len());
    for (member, score) in &members {
        reply.array(2);
        reply.bulk(member);
        reply.double(*score);
    }
    Ok(true)
}

fn propagate(ctx: &mut Context<'_>, moved: &[ScoredMember]) {
    propagate_zadd(ctx, 2, moved.iter().map(|(member, score)| (Element::Bytes(member), *score)));
    for members in moved.chunks(ELEMENTS_PER_COMMAND) {
        let mut args = vec![&b"ZREM"[..], ctx.args.at(1)];
        args.extend(members.iter().map(|(member, _)| &member[..]));
        ctx.propagate(&args);
    }
}

const KEYS: &[KeySpec] = &[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, UPDATE])];

pub const COMMANDS: &[Command] = &[
    Command::new("bzmove", -5, bzmove)
        .footprint(Footprint::Moved)
        .summary("Moves members to another sorted set. Waits while the source is empty.")
        .syntax("source destination <MIN | MAX>:where timeout [COUNT count]")
        .since("8.12.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members of both sorted sets, M of them moved")
        .flags(&[WRITE, DENYOOM, BLOCKING])
        .categories(&[SORTEDSET])
        .keys(KEYS),
    Command::new("zmove", -4, zmove)
        .footprint(Footprint::Moved)
        .summary("Moves the members at one end, or in a range of scores, to another sorted set.")
        .syntax(
            "source destination <MIN | MAX | BYSCORE <min:double max:double>>:selection \
             [COUNT count]",
        )
        .since("8.12.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members of both sorted sets, M of them moved")
        .flags(&[WRITE, DENYOOM])
        .categories(&[SORTEDSET])
        .keys(KEYS),
    Command::new("zmovemember", -6, zmovemember)
        .footprint(Footprint::Elements)
        .summary("Moves the given members to another sorted set.")
        .syntax("source destination [NX | XX]:condition MEMBERS <num-members:integer member...>")
        .since("8.12.0", Group::SortedSet)
        .complexity("O(M*log(N)) for N members of both sorted sets, M given members")
        .flags(&[WRITE, DENYOOM])
        .categories(&[SORTEDSET])
        .keys(KEYS),
];
