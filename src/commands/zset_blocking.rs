//! Sorted set commands that block while their sorted sets are empty. They pop members with
//! functions of `zset_pops`.

use base::resp::Error;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::waiting::WaitFor;

use super::blocking_lists::wait_for_any;
use super::zset_pops::{PopLayout, ZsetEnd, ZsetPopArgs, pop_first};

/// BZPOPMIN key [key …] timeout
pub(super) fn bzpopmin(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop_one(ctx, ZsetEnd::Min)
}

/// BZPOPMAX key [key …] timeout
pub(super) fn bzpopmax(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop_one(ctx, ZsetEnd::Max)
}

fn pop_one(ctx: &mut Context<'_>, end: ZsetEnd) -> Result<(), Error> {
    let last = ctx.args.len() - 1;
    let deadline = ctx.parse_timeout_s(ctx.args.at(last))?;
    let request = ZsetPopArgs { first_key: 1, keys: last - 1, end, count: 1 };
    if !pop_first(ctx, &request, PopLayout::KeyAndFlat)? {
        wait_for_any(ctx, 1..last, WaitFor::SortedSet, deadline);
    }
    Ok(())
}

/// BZMPOP timeout numkeys key [key …] MIN | MAX [COUNT count]
pub(super) fn bzmpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let request = ZsetPopArgs::parse(&ctx.args, 2)?;
    let deadline = ctx.parse_timeout_s(ctx.args.at(1))?;
    if !pop_first(ctx, &request, PopLayout::KeyAndNested)? {
        wait_for_any(
            ctx,
            request.first_key..request.first_key + request.keys,
            WaitFor::SortedSet,
            deadline,
        );
    }
    Ok(())
}

pub const COMMANDS: &[Command] = &[
    Command::new("bzmpop", -5, bzmpop)
        .summary(
            "Removes and returns members with the lowest or highest scores. Waits while all \
             sorted sets are empty.",
        )
        .syntax("timeout numkeys key... <MIN | MAX>:where [COUNT count]")
        .since("7.0.0", Group::SortedSet)
        .complexity("O(K)+O(M*log(N)) for K keys, N members, M of them removed")
        .flags(&[WRITE, BLOCKING])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::counted(2, &[RW, ACCESS, DELETE])]),
    Command::new("bzpopmax", -3, bzpopmax)
        .summary(
            "Removes and returns the member with the highest score. Waits while all sorted sets \
             are empty.",
        )
        .syntax("key... timeout")
        .since("5.0.0", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[WRITE, BLOCKING, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::range(1, -2, 1, &[RW, ACCESS, DELETE])]),
    Command::new("bzpopmin", -3, bzpopmin)
        .summary(
            "Removes and returns the member with the lowest score. Waits while all sorted sets \
             are empty.",
        )
        .syntax("key... timeout")
        .since("5.0.0", Group::SortedSet)
        .complexity("O(log(N)) for N members")
        .flags(&[WRITE, BLOCKING, FAST])
        .categories(&[SORTEDSET])
        .keys(&[KeySpec::range(1, -2, 1, &[RW, ACCESS, DELETE])]),
];
