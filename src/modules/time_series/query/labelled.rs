//! The queries that find their series by labels: TS.MRANGE, TS.MREVRANGE, TS.MGET, TS.QUERYINDEX
//! and TS.QUERYLABELS.
//!
//! All of them collect [`Matches`], and then write a report. In a cluster, each shard collects its
//! own matches, and the coordinator reports their union.

use std::collections::BTreeMap;

use base::budget::OverBudget;
use base::resp::Error;
use engine::module::Context;

use super::options::{Grammar, Grouping, QueryOptions, RangeQuery, ShownLabels, wrong_arity};
use super::rows::Rows;
use super::scan::SeriesView;
use super::selection::Selection;
use super::shards;
use super::task::Meter;
use crate::errors::tsdb;
use crate::index::Filter;
use crate::labels::Labels;

/// What a command wants to know about each matching series.
pub enum Wanted {
    Key,
    LabelNames,
    LabelValue(Box<[u8]>),
    LastSample,
    Range(RangeQuery),
}

pub struct LabelQuery {
    pub wanted: Wanted,
    pub filter: Filter,
    pub shown_labels: ShownLabels,
    pub grouping: Option<Grouping>,
    pub wants_latest: bool,
    pub excludes_empty: bool,
}

impl LabelQuery {
    fn new(wanted: Wanted, filter: Filter) -> LabelQuery {
        LabelQuery {
            wanted,
            filter,
            shown_labels: ShownLabels::None,
            grouping: None,
            wants_latest: false,
            excludes_empty: false,
        }
    }

    fn start(self, ctx: &mut Context<'_>, meter: Meter) -> Result<(), Error> {
        if ctx.is_coordinator() {
            shards::coordinate(ctx, self, meter)
        } else {
            Selection::start(ctx, self, meter)
        }
    }
}

/// The matching series by their keys. For TS.QUERYLABELS, the keys are label names or values.
pub type Matches = BTreeMap<Box<[u8]>, Match>;

#[derive(Default)]
pub struct Match {
    pub labels: Labels,
    pub samples: MatchSamples,
}

#[derive(Default)]
pub enum MatchSamples {
    #[default]
    None,
    Unscanned(Box<SeriesView>),
    Rows(Rows),
}

impl MatchSamples {
    pub async fn into_rows(self, wanted: &Wanted, meter: &mut Meter) -> Result<Rows, OverBudget> {
        match (self, wanted) {
            (MatchSamples::Rows(rows), _) => Ok(rows),
            (MatchSamples::Unscanned(view), Wanted::Range(range)) => {
                view.rows(range, 0, meter).await
            }
            _ => Ok(Rows::new(1)),
        }
    }
}

/// TS.MRANGE and TS.MREVRANGE
pub fn range(ctx: &mut Context<'_>, is_reverse: bool) -> Result<(), Error> {
    let mut meter = Meter::new(ctx);
    let options = QueryOptions::split(ctx, 3, Grammar::MultiRange);
    let range = options.range(ctx.args.at(1), ctx.args.at(2), is_reverse)?;
    let filter = match options.filter_expressions() {
        None => return Err(tsdb("missing FILTER argument")),
        Some([]) => return Err(tsdb("missing labels for filter argument")),
        Some(expressions) => Filter::parse(expressions, &mut meter.budget)?,
    };

    let query = LabelQuery {
        shown_labels: options.shown_labels()?,
        grouping: options.grouping(&range)?,
        wants_latest: options.wants_latest(),
        excludes_empty: options.excludes_empty(),
        wanted: Wanted::Range(range),
        filter,
    };
    query.start(ctx, meter)
}

/// TS.MGET
pub fn get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut meter = Meter::new(ctx);
    let options = QueryOptions::split(ctx, 1, Grammar::MultiGet);
    let expressions = options.filter_expressions().ok_or_else(|| wrong_arity(ctx))?;

    let query = LabelQuery {
        shown_labels: options.shown_labels()?,
        wants_latest: options.wants_latest(),
        ..LabelQuery::new(Wanted::LastSample, Filter::parse(expressions, &mut meter.budget)?)
    };
    query.start(ctx, meter)
}

/// TS.QUERYINDEX
pub fn keys(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut meter = Meter::new(ctx);
    let expressions: Vec<_> = ctx.args.iter_from(1).collect();
    let filter = Filter::parse(&expressions, &mut meter.budget)?;
    LabelQuery::new(Wanted::Key, filter).start(ctx, meter)
}

/// TS.QUERYLABELS
pub fn labels(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut cursor = ctx.cursor(1);
    let wanted = if cursor.take_word("LABELS") {
        Wanted::LabelNames
    } else if cursor.take_word("VALUES") {
        Wanted::LabelValue(cursor.next().ok_or_else(|| wrong_arity(ctx))?.into())
    } else {
        return Err(tsdb("unknown subtype, must be one of LABELS|VALUES"));
    };

    let mut meter = Meter::new(ctx);
    let filter = if cursor.remaining() == 0 {
        Filter::default()
    } else if cursor.take_word("FILTER") {
        Filter::parse(&cursor.collect::<Vec<_>>(), &mut meter.budget)?
    } else {
        return Err(tsdb("unknown argument, expected FILTER"));
    };
    LabelQuery::new(wanted, filter).start(ctx, meter)
}
