//! List commands that block while their lists are empty. They pop elements with functions of
//! `lists`.

use std::ops::Range;

use base::resp::Error;
use clients::client::Deadline;
use engine::core::value_limits::of_lists as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::waiting::WaitFor;
use storage::value::list::End;

use super::lists::{
    MultiPop, list_mut, move_element, parse_end, pop_first, pop_name, popped, take_one,
};

/// BLPOP key [key …] timeout
pub(super) fn blpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop(ctx, End::Head)
}

/// BRPOP key [key …] timeout
pub(super) fn brpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    pop(ctx, End::Tail)
}

/// Pops one element from the first list that exists, or waits if there is none. The pop is
/// propagated as LPOP or RPOP.
fn pop(ctx: &mut Context<'_>, end: End) -> Result<(), Error> {
    let timeout_index = ctx.args.len() - 1;
    let deadline = ctx.parse_timeout_s(ctx.args.at(timeout_index))?;
    let limits = limits(ctx.core);
    for index in 1..timeout_index {
        let key = ctx.key(index);
        let Some(record) = ctx.core.keyspace.lookup_write(ctx.client.db, &key) else { continue };
        let list = list_mut(record)?;
        let reply = &mut ctx.client.reply;
        reply.array(2);
        reply.bulk(key.bytes());
        let outcome = take_one(list, end, reply, &limits);
        popped(ctx, end, &key, outcome);
        ctx.propagate(&[pop_name(end), key.bytes()]);
        return Ok(());
    }
    wait_for_any(ctx, 1..timeout_index, WaitFor::List, deadline);
    Ok(())
}

/// BLMPOP timeout numkeys key [key …] LEFT | RIGHT [COUNT count]
pub(super) fn blmpop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let request = MultiPop::parse(ctx, 2)?;
    let deadline = ctx.parse_timeout_s(ctx.args.at(1))?;
    if !pop_first(ctx, &request)? {
        wait_for_any(ctx, request.keys, WaitFor::List, deadline);
    }
    Ok(())
}

/// Waits for one of the keys, or replies as after a timeout if the command may not wait.
pub(super) fn wait_for_any(
    ctx: &mut Context<'_>,
    keys: Range<usize>,
    kind: WaitFor,
    deadline: Deadline,
) {
    if ctx.may_block() {
        ctx.block_on(keys, kind, deadline);
    } else {
        ctx.client.reply.null_array();
    }
}

/// BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout
pub(super) fn blmove(ctx: &mut Context<'_>) -> Result<(), Error> {
    let from = parse_end(ctx.args.at(3))?;
    let to = parse_end(ctx.args.at(4))?;
    let deadline = ctx.parse_timeout_s(ctx.args.at(5))?;
    let args = ctx.args;
    if move_or_wait(ctx, from, to, deadline)? {
        ctx.propagate(&[b"LMOVE", args.at(1), args.at(2), args.at(3), args.at(4)]);
    }
    Ok(())
}

/// BRPOPLPUSH source destination timeout
pub(super) fn brpoplpush(ctx: &mut Context<'_>) -> Result<(), Error> {
    let deadline = ctx.parse_timeout_s(ctx.args.at(3))?;
    let args = ctx.args;
    if move_or_wait(ctx, End::Tail, End::Head, deadline)? {
        ctx.propagate(&[b"RPOPLPUSH", args.at(1), args.at(2)]);
    }
    Ok(())
}

/// Moves an element. If the source is empty, the command waits, or replies null if it may not wait.
/// Returns whether an element was moved.
fn move_or_wait(
    ctx: &mut Context<'_>,
    from: End,
    to: End,
    deadline: Deadline,
) -> Result<bool, Error> {
    let source = ctx.key(1);
    if let Some(record) = ctx.core.keyspace.lookup_write(ctx.client.db, &source) {
        list_mut(record)?;
        return move_element(ctx, from, to).map(|()| true);
    }
    if ctx.may_block() {
        ctx.block_on(1..2, WaitFor::List, deadline);
    } else {
        ctx.client.reply.null();
    }
    Ok(false)
}

pub const COMMANDS: &[Command] = &[
    Command::new("blmove", 6, blmove)
        .summary("Moves an element from one list to another. Waits while the source is empty.")
        .syntax("source destination <LEFT | RIGHT>:wherefrom <LEFT | RIGHT>:whereto timeout")
        .since("6.2.0", Group::List)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, BLOCKING])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, INSERT])]),
    Command::new("blmpop", -5, blmpop)
        .summary(
            "Takes elements from the first list that is not empty. Waits while all lists are \
             empty.",
        )
        .syntax("timeout numkeys key... <LEFT | RIGHT>:where [COUNT count]")
        .since("7.0.0", Group::List)
        .complexity("O(N+M) for N keys and M elements taken")
        .flags(&[WRITE, BLOCKING])
        .categories(&[LIST])
        .keys(&[KeySpec::counted(2, &[RW, ACCESS, DELETE])]),
    Command::new("blpop", -3, blpop)
        .summary(
            "Takes the first element of the first list that is not empty. Waits while all lists \
             are empty.",
        )
        .syntax("key... timeout")
        .since("2.0.0", Group::List)
        .complexity("O(N) for N keys")
        .flags(&[WRITE, BLOCKING])
        .categories(&[LIST])
        .keys(&[KeySpec::range(1, -2, 1, &[RW, ACCESS, DELETE])]),
    Command::new("brpop", -3, brpop)
        .summary(
            "Takes the last element of the first list that is not empty. Waits while all lists \
             are empty.",
        )
        .syntax("key... timeout")
        .since("2.0.0", Group::List)
        .complexity("O(N) for N keys")
        .flags(&[WRITE, BLOCKING])
        .categories(&[LIST])
        .keys(&[KeySpec::range(1, -2, 1, &[RW, ACCESS, DELETE])]),
    Command::new("brpoplpush", 4, brpoplpush)
        .summary(
            "Moves the last element of a list to the head of another. Waits while the source is \
             empty.",
        )
        .syntax("source destination timeout")
        .since("2.2.0", Group::List)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, BLOCKING])
        .categories(&[LIST])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, INSERT])])
        .deprecated("6.2.0", "`BLMOVE` with `RIGHT LEFT`"),
];

#[cfg(test)]
mod tests;
