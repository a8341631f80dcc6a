//! Finds the series of this node that match a filter, and takes what the query needs from them.
//!
//! With up to [`ATOMIC_CANDIDATES`] candidates, this happens at one instant. Beyond that it works
//! in slices, with the guarantee of SCAN, except that no key is reported twice. On a shard, the
//! gates check before each slice that the node still serves exactly the expected slots.

use base::resp::Error;
use engine::module::Context;
use storage::keyspace::Lookup;

use super::labelled::{LabelQuery, Match, MatchSamples, Matches, Wanted};
use super::rows::Rows;
use super::scan::{SeriesView, open_bucket};
use super::task::{self, Meter, Progress, SERIES_UNITS};
use super::{report, shards};
use crate::errors::tsdb;
use crate::index::{Candidates, LabelIndex};
use crate::series::Series;

const ATOMIC_CANDIDATES: usize = 2000;
/// For the budget, a series counts as this much data besides its key, labels and samples.
const SERIES_DATA_BYTES: usize = 32;

const UNREADABLE_KEY: &str = "current user doesn't have read permission to one or more keys that \
                              match the specified filter";

pub struct Selection {
    query: LabelQuery,
    meter: Meter,
    /// `None` before the first step.
    candidates: Option<Candidates>,
    visited: usize,
    matches: Matches,
}

impl Selection {
    pub fn start(ctx: &mut Context<'_>, query: LabelQuery, meter: Meter) -> Result<(), Error> {
        let matches = Matches::new();
        Box::new(Selection { query, meter, candidates: None, visited: 0, matches }).run(ctx)
    }

    pub fn resume(mut self: Box<Self>, ctx: &mut Context<'_>) -> Result<(), Error> {
        self.meter.resume();
        self.run(ctx)
    }

    fn run(mut self: Box<Self>, ctx: &mut Context<'_>) -> Result<(), Error> {
        match self.advance(ctx) {
            Ok(true) => {}
            Ok(false) => {
                self.meter.budget.suspend();
                ctx.pause(Box::new(Progress::Selecting(self)));
                return Ok(());
            }
            Err(error) => {
                ctx.core.drop_later(self);
                return Err(error);
            }
        }

        let Selection { query, meter, matches, .. } = *self;
        if ctx.is_shard() {
            task::run(ctx, Box::pin(shards::write_part(query, matches, meter)))
        } else {
            task::run(ctx, Box::pin(report::write(query, matches, meter)))
        }
    }

    /// Visits candidates for one slice, and returns true if there are no more.
    fn advance(&mut self, ctx: &mut Context<'_>) -> Result<bool, Error> {
        let may_read_all = ctx.may_read_any_key();
        while self.visited <= ATOMIC_CANDIDATES || !self.meter.is_slice_over() {
            let filter = &self.query.filter;
            let Some(index) = ctx.core.keyspace().db(ctx.client.db).key_index::<LabelIndex>()
            else {
                return Ok(true);
            };
            let candidates = self.candidates.get_or_insert_with(|| index.candidates(filter));
            let Some(candidate) = candidates.next_in(index) else { return Ok(true) };
            self.visited += 1;

            let labels = &candidate.labels;
            let label_bytes: usize = labels.texts().map(<[u8]>::len).sum();
            let budget = &mut self.meter.budget;
            budget.allow_for_data(SERIES_DATA_BYTES + candidate.key.len() + label_bytes);
            budget.spend(SERIES_UNITS + filter.cost(labels))?;

            if filter.matches(labels) {
                let name = candidate.key.clone();
                if self.is_readable(ctx, &name, may_read_all)? {
                    self.take(ctx, name)?;
                }
            }
        }
        Ok(false)
    }

    /// Whether a matching key is served here, has not expired, and may be read by the user.
    fn is_readable(
        &self,
        ctx: &mut Context<'_>,
        name: &[u8],
        may_read_all: bool,
    ) -> Result<bool, Error> {
        let db = ctx.client.db;
        let is_permitted = may_read_all || ctx.may_read_key(name);
        let reads_samples = matches!(self.query.wanted, Wanted::LastSample | Wanted::Range(_));
        let mut lookup = Lookup::NOSTATS | Lookup::NONOTIFY;
        lookup.set(Lookup::NOTOUCH, !(reads_samples && is_permitted));

        let keyspace = ctx.core.keyspace_mut();
        let key = keyspace.key(name);
        if keyspace.hidden.contains(keyspace.slot_of(db, &key))
            || keyspace.lookup_read_with(db, &key, lookup).is_none()
        {
            return Ok(false);
        }

        // Leaving a series out would silently falsify the results of a group.
        if reads_samples && !is_permitted {
            return Err(tsdb(UNREADABLE_KEY));
        }
        Ok(is_permitted)
    }

    /// Adds a readable series to the matches.
    fn take(&mut self, ctx: &Context<'_>, name: Box<[u8]>) -> Result<(), Error> {
        let db = ctx.client.db;
        let keyspace = ctx.core.keyspace();
        let record = keyspace.peek(db, &keyspace.key(&name));
        let series = record.and_then(|record| record.value().extension::<Series>());
        let series = series.expect("the index lists only series");

        let LabelQuery { wanted, grouping, wants_latest, .. } = &self.query;
        let budget = &mut self.meter.budget;
        budget.spend(SERIES_UNITS)?;
        if grouping.as_ref().is_some_and(|grouping| series.labels.get(&grouping.label).is_none()) {
            return Ok(());
        }

        let latest = if *wants_latest { open_bucket(keyspace, db, &name, series) } else { None };
        let samples = match wanted {
            Wanted::LabelNames | Wanted::LabelValue(_) => {
                for (label, value) in series.labels.iter() {
                    let text = match wanted {
                        Wanted::LabelValue(wanted) if **wanted == *label => value,
                        Wanted::LabelValue(_) => continue,
                        _ => label,
                    };
                    budget.spend(SERIES_UNITS / 4)?;
                    if !self.matches.contains_key(text) {
                        budget.hold(text.len())?;
                        self.matches.insert(text.into(), Match::default());
                    }
                }
                return Ok(());
            }
            Wanted::Key => MatchSamples::None,
            Wanted::LastSample => {
                let mut rows = Rows::new(1);
                if let Some(sample) = latest.or(series.samples.last()) {
                    rows.push(sample.timestamp, &[sample.value], budget)?;
                }
                MatchSamples::Rows(rows)
            }
            Wanted::Range(_) => {
                MatchSamples::Unscanned(Box::new(SeriesView::new(series, latest, budget)?))
            }
        };

        budget.hold(size_of::<Match>() + name.len())?;
        self.matches.insert(name, Match { labels: series.labels.clone(), samples });
        Ok(())
    }
}
