//! TS.READ, which can wait for samples.

use base::numbers::parse_i64;
use base::resp::{Error, OwnedArgs};
use clients::client::Deadline;
use engine::module::{Context, values};
use storage::keyspace::waiting::WaitFor;

use super::keyed::reply_range;
use super::options::{RangeQuery, parse_timestamp, wrong_arity};
use super::scan::SeriesView;
use super::task::{Meter, Progress};
use crate::errors::{tsdb, wrong_type};
use crate::samples::{Samples, TIMESTAMP_MAX};
use crate::series::Series;

const TIMESTAMP_ARGUMENT: usize = 2;

/// A parsed TS.READ, which is kept while the command blocks.
pub struct Wait {
    /// The first timestamp to read. `+` and `$` are resolved only once.
    from: u64,
    /// 0 without BLOCK.
    min_count: usize,
    max_count: usize,
    deadline: Deadline,
}

/// TS.READ
pub fn read(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut wait = Wait::parse_options(ctx)?;

    let key = ctx.key(1);
    let series = values::read::<Series>(ctx.core.keyspace_mut(), ctx.client.db, &key);
    let last = series.map_err(|_| wrong_type())?.and_then(|series| series.samples.last());
    wait.from = match ctx.args.at(TIMESTAMP_ARGUMENT) {
        b"-" => 0,
        b"+" => last.map_or(0, |last| last.timestamp),
        b"$" => last.map_or(0, |last| last.timestamp + 1),
        text => parse_timestamp(text).ok_or_else(|| tsdb("invalid timestamp"))?,
    };
    wait.reply_or_block(ctx)
}

fn parse_count(text: &[u8], problem: &'static str) -> Result<usize, Error> {
    match parse_i64(text) {
        Some(count @ 1..) => Ok(count as usize),
        _ => Err(tsdb(problem)),
    }
}

/// Counts the samples from a timestamp on. This runs after each write to the series, so it decodes
/// only the first chunk.
fn count_since(samples: &Samples, from: u64) -> usize {
    let mut chunks = samples.chunks(from, TIMESTAMP_MAX);
    let Some(first) = chunks.next() else { return 0 };
    let in_first = samples.range(from, first.last().timestamp).count();
    chunks.fold(in_first, |count, chunk| count + chunk.len())
}

impl Wait {
    fn parse_options(ctx: &Context<'_>) -> Result<Wait, Error> {
        let mut wait =
            Wait { from: 0, min_count: 0, max_count: usize::MAX, deadline: Deadline::Never };

        let mut cursor = ctx.cursor(TIMESTAMP_ARGUMENT + 1);
        while let left @ 1.. = cursor.remaining() {
            if wait.min_count == 0 && left >= 3 && cursor.take_word("BLOCK") {
                wait.deadline = ctx
                    .parse_timeout_ms(cursor.required()?)
                    .map_err(|_| tsdb("BLOCK milliseconds must be a non-negative integer"))?;
                wait.min_count =
                    parse_count(cursor.required()?, "BLOCK min_count must be a positive integer")?;
            } else if wait.max_count == usize::MAX && left >= 2 && cursor.take_word("MAX_COUNT") {
                wait.max_count =
                    parse_count(cursor.required()?, "MAX_COUNT must be a positive integer")?;
            } else {
                return Err(wrong_arity(ctx));
            }
        }

        if wait.min_count > wait.max_count {
            return Err(tsdb("BLOCK min_count must not be greater than MAX_COUNT"));
        }
        Ok(wait)
    }

    /// Continues after a change of the key, or at the deadline.
    pub fn resume(mut self, ctx: &mut Context<'_>) -> Result<(), Error> {
        let key = ctx.key(1);
        let series = values::read::<Series>(ctx.core.keyspace_mut(), ctx.client.db, &key);
        let is_removed = !matches!(series, Ok(Some(_)));
        let is_due = matches!(self.deadline, Deadline::At(end_ms) if end_ms <= ctx.now_ms());
        if is_removed || is_due {
            self.min_count = 0;
        }
        self.reply_or_block(ctx)
    }

    fn reply_or_block(self, ctx: &mut Context<'_>) -> Result<(), Error> {
        let record = ctx.core.keyspace().peek(ctx.client.db, &ctx.key(1));
        let series = record.and_then(|record| record.value().extension::<Series>());
        if self.min_count > 0
            && series.is_none_or(|series| count_since(&series.samples, self.from) < self.min_count)
        {
            return self.block(ctx);
        }

        let Some(series) = series else {
            ctx.client.reply.array(0);
            return Ok(());
        };
        let query = RangeQuery::since(self.from, self.max_count);
        let mut meter = Meter::new(ctx);
        let view = SeriesView::new(series, None, &mut meter.budget)?;
        reply_range(ctx, view, query, meter)
    }

    fn block(self, ctx: &mut Context<'_>) -> Result<(), Error> {
        if !ctx.may_block() {
            return Err(tsdb("TS.READ cannot block inside a transaction or a script"));
        }

        // If the slot moves, the proxy sends these arguments to the new owner.
        let from = self.from.to_string();
        let mut words: Vec<&[u8]> = ctx.args.iter_from(0).collect();
        if self.from <= TIMESTAMP_MAX {
            words[TIMESTAMP_ARGUMENT] = from.as_bytes();
        }
        let args = OwnedArgs::from_parts(words.iter().copied());

        // An ordinary timeout would reply with null, rather than with the samples that there are.
        ctx.block_as(args, 1..2, WaitFor::Module, Deadline::Never);
        if let Deadline::At(end_ms) = self.deadline {
            ctx.retry_after(end_ms);
        }
        ctx.remember(Box::new(Progress::Waiting(self)));
        Ok(())
    }
}
