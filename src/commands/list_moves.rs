//! LMOVEM and BLMOVEM move several elements from one list to another. They are propagated as pops
//! and pushes, which every replica understands.

use base::resp::{Arg, Error};
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::waiting::WaitFor;
use storage::value::Text;
use storage::value::list::End;

use super::blocking_lists::wait_for_any;
use super::computed::ELEMENTS_PER_COMMAND;
use super::lists::{finish_move, list_mut, parse_count, parse_end, pop_name};
use super::typed::reply_element;

/// The parsed arguments of LMOVEM and BLMOVEM.
struct ListMove {
    from: End,
    to: End,
    count: usize,
    /// EXACTLY: nothing moves if the source has fewer than `count` elements.
    is_exact: bool,
    /// BULK: the elements have the same order in the destination as they had in the source.
    keeps_order: bool,
}

impl ListMove {
    fn parse(ctx: &Context<'_>, first_option: usize) -> Result<ListMove, Error> {
        let from = parse_end(ctx.args.at(3))?;
        let to = parse_end(ctx.args.at(4))?;
        let mut options = ctx.cursor(first_option);
        if options.remaining() == 0 {
            return Ok(ListMove { from, to, count: 1, is_exact: false, keeps_order: false });
        }

        let is_exact = options.take_word("EXACTLY");
        if !is_exact && !options.take_word("COUNT") {
            return Err(Error::Syntax);
        }
        let count = parse_count(options.required()?, 1, "count should be greater than 0")?;

        let keeps_order = options.take_word("BULK");
        if !keeps_order && !options.take_word("OBO") {
            return Err(Error::Syntax);
        }
        options.end()?;
        Ok(ListMove { from, to, count, is_exact, keeps_order })
    }

    /// Moves the elements and replies with them. Returns false, without a reply, if the source has
    /// too few.
    fn run(&self, ctx: &mut Context<'_>) -> Result<bool, Error> {
        let source = ctx.key(1);
        let destination = ctx.key(2);
        let db = ctx.client.db;
        let keyspace = &mut ctx.core.keyspace;

        let Some(record) = keyspace.lookup_write(db, &source) else { return Ok(false) };
        let len = list_mut(record)?.len();
        if self.is_exact && len < self.count {
            return Ok(false);
        }
        keyspace.lookup_write(db, &destination).map(list_mut).transpose()?;

        let Some(record) = keyspace.lookup_again(db, &source) else { return Ok(false) };
        let list = list_mut(record)?;
        let count = self.count.min(len);
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.extend(list.pop(self.from, |element| Text::from(element)));
        }
        if self.keeps_order && self.from == self.to {
            elements.reverse();
        }

        finish_move(ctx, (&source, self.from), (&destination, self.to), &elements)?;
        if ctx.propagates() {
            self.propagate(ctx, &elements, count == len);
        }

        // The reply lists the elements as they are in the destination, from head to tail.
        if self.to == End::Head {
            elements.reverse();
        }
        ctx.client.reply.array(count);
        for element in &elements {
            reply_element(&mut ctx.client.reply, Arg::from(element).into());
        }
        Ok(true)
    }

    fn propagate(&self, ctx: &mut Context<'_>, pushed: &[Text], takes_all: bool) {
        let source = ctx.args.at(1);
        let destination = ctx.args.at(2);
        let count = pushed.len().to_string();
        let (push_name, opposite_end) = match self.to {
            End::Head => (b"LPUSH", End::Tail),
            End::Tail => (b"RPUSH", End::Head),
        };

        // If a whole list moves onto itself, popping first would delete the key and its expiry.
        let pushes_first = takes_all && source == destination;
        if !pushes_first {
            ctx.propagate(&[pop_name(self.from), source, count.as_bytes()]);
        }
        for elements in pushed.chunks(ELEMENTS_PER_COMMAND) {
            let mut args = vec![&push_name[..], destination];
            args.extend(elements.iter().map(|element| &element[..]));
            ctx.propagate(&args);
        }
        if pushes_first {
            ctx.propagate(&[pop_name(opposite_end), source, count.as_bytes()]);
        }
    }
}

fn lmovem(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ListMove::parse(ctx, 5)?.run(ctx)? {
        ctx.client.reply.null_array();
    }
    Ok(())
}

fn blmovem(ctx: &mut Context<'_>) -> Result<(), Error> {
    let request = ListMove::parse(ctx, 6)?;
    let deadline = ctx.parse_timeout_s(ctx.args.at(5))?;
    if !request.run(ctx)? {
        wait_for_any(ctx, 1..2, WaitFor::List, deadline);
    }
    Ok(())
}

const KEYS: &[KeySpec] = &[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[RW, INSERT])];

pub const COMMANDS: &[Command] = &[
    Command::new("blmovem", -6, blmovem)
        .summary("Moves elements from one list to another. Waits while the source has too few.")
        .syntax(
            "source destination <LEFT | RIGHT>:wherefrom <LEFT | RIGHT>:whereto timeout \
             [<COUNT count | EXACTLY exactly:integer>:selector <OBO | BULK>:ordering]:how-many",
        )
        .since("8.10.0", Group::List)
        .complexity("O(N) for N moved elements")
        .flags(&[WRITE, DENYOOM, BLOCKING])
        .categories(&[LIST])
        .keys(KEYS),
    Command::new("lmovem", -5, lmovem)
        .summary("Moves elements from one list to another.")
        .syntax(
            "source destination <LEFT | RIGHT>:wherefrom <LEFT | RIGHT>:whereto \
             [<COUNT count | EXACTLY exactly:integer>:selector <OBO | BULK>:ordering]:how-many",
        )
        .since("8.10.0", Group::List)
        .complexity("O(N) for N moved elements")
        .flags(&[WRITE, DENYOOM])
        .categories(&[LIST])
        .keys(KEYS),
];
