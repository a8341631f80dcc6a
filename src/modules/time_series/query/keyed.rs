//! The queries that name their keys: TS.GET, TS.RANGE and TS.NRANGE, and the reverse forms.

use std::collections::BTreeMap;

use base::budget::OverBudget;
use base::numbers::parse_i64;
use base::resp::Error;
use engine::module::{Context, values};

use super::options::{Grammar, QueryOptions, RangeQuery, wrong_arity};
use super::rows::{MERGE_UNITS, Rows, TimestampMerge};
use super::scan::{SeriesView, open_bucket};
use super::task::{self, Meter};
use crate::errors::{missing_key, tsdb, wrong_type};
use crate::reply;
use crate::samples::Sample;
use crate::series::Series;

/// Looks up the series at an argument, and with `wants_latest` its open bucket.
fn find<'c>(
    ctx: &'c mut Context<'_>,
    argument: usize,
    wants_latest: bool,
) -> Result<(&'c Series, Option<Sample>), Error> {
    let db = ctx.client.db;
    let key = ctx.key(argument);
    let keyspace = ctx.core.keyspace_mut();
    if !wants_latest {
        return Ok((existing(keyspace.lookup_read(db, &key))?, None));
    }

    keyspace.lookup_read(db, &key);
    let series = existing(keyspace.peek(db, &key))?;
    Ok((series, open_bucket(keyspace, db, key.bytes(), series)))
}

fn existing(record: Option<&storage::value::Record>) -> Result<&Series, Error> {
    values::of_record(record.ok_or_else(missing_key)?).map_err(|_| wrong_type())
}

/// TS.GET
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(wrong_arity(ctx));
    }

    let option = ctx.args.get(2);
    let wants_latest = option.is_some_and(|word| word.eq_ignore_ascii_case(b"LATEST"));
    let (series, latest) = find(ctx, 1, wants_latest)?;
    if option.is_some() && !wants_latest {
        return Err(tsdb("wrong 3rd argument"));
    }

    let sample = latest.or(series.samples.last());
    reply::sample(&mut ctx.client.reply, sample);
    Ok(())
}

/// TS.RANGE and TS.REVRANGE
pub fn range(ctx: &mut Context<'_>, is_reverse: bool) -> Result<(), Error> {
    let args = ctx.args;
    let options = QueryOptions::split(ctx, 4, Grammar::Range { keys: 1 });
    let mut meter = Meter::new(ctx);
    let (series, latest) = find(ctx, 1, options.wants_latest())?;
    let query = options.range(args.at(2), args.at(3), is_reverse)?;

    let view = SeriesView::new(series, latest, &mut meter.budget)?;
    reply_range(ctx, view, query, meter)
}

/// Starts the task that replies with the rows of one series.
pub fn reply_range(
    ctx: &mut Context<'_>,
    view: SeriesView,
    query: RangeQuery,
    mut meter: Meter,
) -> Result<(), Error> {
    let work = async move {
        let rows = view.rows(&query, 0, &mut meter).await?;
        rows.write(false, &mut meter).await?;
        Ok(meter.reply)
    };
    task::run(ctx, Box::pin(work))
}

/// TS.NRANGE and TS.NREVRANGE
pub fn joined_range(ctx: &mut Context<'_>, is_reverse: bool) -> Result<(), Error> {
    const FIRST_KEY: usize = 2;
    let args = ctx.args;
    let Some(keys @ 1..) = parse_i64(args.at(1)) else {
        return Err(tsdb("numkeys must be a positive integer"));
    };
    let keys = keys as usize;
    let keys_end = FIRST_KEY + keys;
    let (Some(from), Some(to)) = (args.get(keys_end), args.get(keys_end + 1)) else {
        return Err(wrong_arity(ctx));
    };
    let options = QueryOptions::split(ctx, keys_end + 2, Grammar::Range { keys });
    let query = options.range(from, to, is_reverse)?;

    // A repeated key has a single view, so that it enlarges the budget only once.
    let mut meter = Meter::new(ctx);
    let mut views = Vec::new();
    let mut view_by_key = BTreeMap::new();
    let mut view_numbers = Vec::with_capacity(keys);
    for argument in FIRST_KEY..keys_end {
        let number = *view_by_key.entry(args.at(argument)).or_insert(views.len());
        if number == views.len() {
            let (series, latest) = find(ctx, argument, options.wants_latest())?;
            views.push(SeriesView::new(series, latest, &mut meter.budget)?);
        }
        view_numbers.push(number);
    }

    let work = async move {
        let mut inputs = Vec::new();
        for (position, number) in view_numbers.into_iter().enumerate() {
            inputs.push(views[number].rows(&query, position, &mut meter).await?);
        }
        let rows = join(&inputs, &query, &mut meter).await?;
        rows.write(true, &mut meter).await?;
        Ok(meter.reply)
    };
    task::run(ctx, Box::pin(work))
}

/// Computes the outer join by timestamp, with NaN for the gaps.
async fn join(inputs: &[Rows], query: &RangeQuery, meter: &mut Meter) -> Result<Rows, OverBudget> {
    let mut first_columns = Vec::with_capacity(inputs.len());
    let mut columns = 0;
    for input in inputs {
        first_columns.push(columns);
        columns += input.columns();
    }

    let mut joined = Rows::new(columns);
    let mut values = vec![f64::NAN; columns];
    let mut merge = TimestampMerge::new(inputs, query.is_reverse, meter).await?;
    while joined.len() < query.count
        && let Some(timestamp) = merge.next_timestamp()
    {
        values.fill(f64::NAN);
        while let Some((input, row)) = merge.take_at(timestamp) {
            for column in 0..inputs[input].columns() {
                values[first_columns[input] + column] = row.value(column);
            }
            meter.spend(MERGE_UNITS).await?;
        }
        joined.push(timestamp, &values, &mut meter.budget)?;
    }
    Ok(joined)
}
