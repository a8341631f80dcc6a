//! The options of the range commands and of TS.MGET.
//!
//! As in Redis, they may come in any order, unknown words are ignored, and the first of a repeated
//! option counts.

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error};
use engine::module::Context;

use crate::aggregate::{Aggregator, Buckets};
use crate::errors::tsdb;
use crate::samples::{Sample, TIMESTAMP_MAX};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Keyword {
    Latest,
    FilterByTs,
    FilterByValue,
    Count,
    Align,
    Aggregation,
    BucketTimestamp,
    Empty,
    WithLabels,
    SelectedLabels,
    ExcludeEmpty,
    Filter,
    GroupBy,
}

/// The options that a command knows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Grammar {
    /// TS.RANGE and TS.NRANGE. AGGREGATION has a list of aggregators for each key.
    Range {
        keys: usize,
    },
    MultiRange,
    MultiGet,
}

impl Grammar {
    fn keyword(self, word: &[u8]) -> Option<Keyword> {
        let has_range = self != Grammar::MultiGet;
        let has_filter = !matches!(self, Grammar::Range { .. });
        let keywords = [
            ("LATEST", Keyword::Latest, true),
            ("FILTER_BY_TS", Keyword::FilterByTs, has_range),
            ("FILTER_BY_VALUE", Keyword::FilterByValue, has_range),
            ("COUNT", Keyword::Count, has_range),
            ("ALIGN", Keyword::Align, has_range),
            ("AGGREGATION", Keyword::Aggregation, has_range),
            ("BUCKETTIMESTAMP", Keyword::BucketTimestamp, has_range),
            ("EMPTY", Keyword::Empty, has_range),
            ("WITHLABELS", Keyword::WithLabels, has_filter),
            ("SELECTED_LABELS", Keyword::SelectedLabels, has_filter),
            ("FILTER", Keyword::Filter, has_filter),
            ("EXCLUDEEMPTY", Keyword::ExcludeEmpty, has_range && has_filter),
            ("GROUPBY", Keyword::GroupBy, has_range && has_filter),
        ];
        let found = keywords
            .into_iter()
            .find(|(name, _, is_known)| *is_known && word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, keyword, _)| keyword)
    }

    fn aggregator_lists(self) -> usize {
        if let Grammar::Range { keys } = self { keys } else { 1 }
    }
}

/// Which samples of a series a query wants, and in which form.
pub struct RangeQuery {
    pub from: u64,
    /// Inclusive.
    pub to: u64,
    pub is_reverse: bool,
    /// FILTER_BY_TS, in ascending order.
    pub timestamps: Option<Vec<u64>>,
    /// FILTER_BY_VALUE.
    pub values: Option<std::ops::RangeInclusive<f64>>,
    /// The maximum number of rows, at least 1.
    pub count: usize,
    pub aggregation: Option<Aggregation>,
}

pub struct Aggregation {
    /// One list for each key of TS.NRANGE, and a single list for the other commands.
    pub aggregators: Vec<Vec<Aggregator>>,
    pub buckets: Buckets,
    /// The distance from the start of a bucket to its reported timestamp.
    pub timestamp_offset: u64,
    pub reports_empty: bool,
    /// Whether the result can depend on samples outside of the range.
    pub needs_neighbours: bool,
}

impl RangeQuery {
    /// Creates a query for the oldest `count` samples that are not older than `from`.
    pub fn since(from: u64, count: usize) -> RangeQuery {
        RangeQuery {
            from,
            to: TIMESTAMP_MAX,
            is_reverse: false,
            timestamps: None,
            values: None,
            count,
            aggregation: None,
        }
    }

    /// Applies FILTER_BY_TS and FILTER_BY_VALUE.
    #[inline]
    pub fn accepts(&self, sample: Sample) -> bool {
        let is_listed = |timestamps: &Vec<u64>| timestamps.binary_search(&sample.timestamp).is_ok();
        self.values.as_ref().is_none_or(|values| values.contains(&sample.value))
            && self.timestamps.as_ref().is_none_or(is_listed)
    }

    /// Returns the aggregators for the key at a position, or none without AGGREGATION.
    pub fn aggregators(&self, position: usize) -> &[Aggregator] {
        self.aggregation.as_ref().map_or(&[], |aggregation| &aggregation.aggregators[position])
    }
}

/// The labels in the reply for each series.
#[derive(Default, PartialEq, Eq)]
pub enum ShownLabels {
    #[default]
    None,
    All,
    Selected(Vec<Box<[u8]>>),
}

/// GROUPBY and REDUCE.
pub struct Grouping {
    pub label: Box<[u8]>,
    pub reducer: Aggregator,
}

pub fn wrong_arity(ctx: &Context<'_>) -> Error {
    Error::WrongArity(ctx.command.full_name.into())
}

pub fn parse_timestamp(text: &[u8]) -> Option<u64> {
    u64::try_from(parse_i64(text)?).ok()
}

/// Parses the two ends of a range. `-` and `+` result in `None`.
pub fn parse_bounds(from: &[u8], to: &[u8]) -> Result<(Option<u64>, Option<u64>), Error> {
    let from = match from {
        b"-" => None,
        text => Some(parse_timestamp(text).ok_or_else(|| tsdb("wrong fromTimestamp"))?),
    };
    let to = match to {
        b"+" => None,
        text => Some(parse_timestamp(text).ok_or_else(|| tsdb("wrong toTimestamp"))?),
    };
    Ok((from, to))
}

fn is_any_of(word: &[u8], sign: &[u8], name: &str) -> bool {
    word == sign || word.eq_ignore_ascii_case(name.as_bytes())
}

/// The options of a request, each with its arguments, which are not yet parsed.
pub struct QueryOptions<'a> {
    command: &'static str,
    grammar: Grammar,
    found: Vec<(Keyword, Vec<&'a [u8]>)>,
}

impl<'a> QueryOptions<'a> {
    /// Splits the arguments from `first` on.
    pub fn split(ctx: &Context<'a>, first: usize, grammar: Grammar) -> Self {
        let mut options =
            QueryOptions { command: ctx.command.full_name, grammar, found: Vec::new() };

        let mut cursor = ctx.cursor(first);
        while let Some(word) = cursor.next() {
            let Some(keyword) = grammar.keyword(word) else { continue };
            let arguments = options.take_arguments(keyword, &mut cursor);
            if options.get(keyword).is_none() {
                options.found.push((keyword, arguments));
            }
        }
        options
    }

    fn take_arguments(&self, keyword: Keyword, cursor: &mut Cursor<'a>) -> Vec<&'a [u8]> {
        let count = match keyword {
            Keyword::Latest | Keyword::Empty | Keyword::WithLabels | Keyword::ExcludeEmpty => 0,
            Keyword::Count | Keyword::Align | Keyword::BucketTimestamp => 1,
            Keyword::FilterByValue => 2,
            Keyword::GroupBy => 3,
            Keyword::Aggregation => self.grammar.aggregator_lists() + 1,
            Keyword::FilterByTs | Keyword::SelectedLabels | Keyword::Filter => {
                let mut list = Vec::new();
                while cursor.peek().is_some_and(|word| self.grammar.keyword(word).is_none()) {
                    list.extend(cursor.next());
                }
                return list;
            }
        };
        cursor.take(count).collect()
    }

    fn get(&self, keyword: Keyword) -> Option<&[&'a [u8]]> {
        self.found.iter().find(|(known, _)| *known == keyword).map(|(_, arguments)| &arguments[..])
    }

    fn wrong_arity(&self) -> Error {
        Error::WrongArity(self.command.into())
    }

    pub fn wants_latest(&self) -> bool {
        self.get(Keyword::Latest).is_some()
    }

    pub fn excludes_empty(&self) -> bool {
        self.get(Keyword::ExcludeEmpty).is_some()
    }

    pub fn filter_expressions(&self) -> Option<&[&'a [u8]]> {
        self.get(Keyword::Filter)
    }

    pub fn range(&self, from: &[u8], to: &[u8], is_reverse: bool) -> Result<RangeQuery, Error> {
        let (from, to) = parse_bounds(from, to)?;
        Ok(RangeQuery {
            from: from.unwrap_or(0),
            to: to.unwrap_or(TIMESTAMP_MAX),
            is_reverse,
            count: self.count()?,
            aggregation: self.aggregation(from, to)?,
            values: self.values()?,
            timestamps: self.timestamps()?,
        })
    }

    fn count(&self) -> Result<usize, Error> {
        let Some(arguments) = self.get(Keyword::Count) else { return Ok(usize::MAX) };
        let [text] = arguments else { return Err(tsdb("COUNT argument is missing")) };
        match parse_i64(text) {
            None => Err(tsdb("Couldn't parse COUNT")),
            Some(..=0) => Err(tsdb("Invalid COUNT value")),
            Some(count) => Ok(count as usize),
        }
    }

    fn values(&self) -> Result<Option<std::ops::RangeInclusive<f64>>, Error> {
        let Some(arguments) = self.get(Keyword::FilterByValue) else { return Ok(None) };
        let [min, max] = arguments else {
            return Err(tsdb("FILTER_BY_VALUE one or more arguments are missing"));
        };
        let min = parse_f64(min).ok_or_else(|| tsdb("Couldn't parse MIN"))?;
        let max = parse_f64(max).ok_or_else(|| tsdb("Couldn't parse MAX"))?;
        Ok(Some(min..=max))
    }

    fn timestamps(&self) -> Result<Option<Vec<u64>>, Error> {
        let Some(arguments) = self.get(Keyword::FilterByTs) else { return Ok(None) };
        let mut timestamps: Vec<u64> =
            arguments.iter().copied().map_while(parse_timestamp).collect();
        if timestamps.is_empty() {
            return Err(tsdb("FILTER_BY_TS one or more arguments are missing"));
        }
        timestamps.sort_unstable();
        Ok(Some(timestamps))
    }

    fn aggregation(
        &self,
        from: Option<u64>,
        to: Option<u64>,
    ) -> Result<Option<Aggregation>, Error> {
        let Some(arguments) = self.get(Keyword::Aggregation) else {
            return match self.get(Keyword::Align) {
                None => Ok(None),
                Some([]) => Err(self.wrong_arity()),
                Some(_) => Err(tsdb("ALIGN parameter can only be used with AGGREGATION")),
            };
        };

        let lists = self.grammar.aggregator_lists();
        let duration = match arguments.get(lists).copied().and_then(parse_i64) {
            None if lists > 1 => {
                return Err(tsdb("the number of AGGREGATION arguments must be equal to numkeys"));
            }
            None => return Err(tsdb("Couldn't parse AGGREGATION")),
            Some(..=0) => return Err(tsdb("bucketDuration must be greater than zero")),
            Some(duration) => duration as u64,
        };

        let mut aggregators = Vec::with_capacity(lists);
        for list in &arguments[..lists] {
            let parsed: Option<Vec<_>> =
                list.split(|&byte| byte == b',').map(Aggregator::parse).collect();
            aggregators.push(parsed.ok_or_else(|| tsdb("Unknown aggregation type"))?);
        }

        let timestamp_offset = match self.get(Keyword::BucketTimestamp) {
            None => 0,
            Some([word]) if is_any_of(word, b"-", "start") => 0,
            Some([word]) if is_any_of(word, b"~", "mid") => duration / 2,
            Some([word]) if is_any_of(word, b"+", "end") => duration,
            Some([_]) => return Err(tsdb("unknown BUCKETTIMESTAMP parameter")),
            Some(_) => return Err(self.wrong_arity()),
        };

        let buckets = Buckets { duration, alignment: self.alignment(from, to)? };
        let reports_empty = self.get(Keyword::Empty).is_some();
        // Beside a count of NaNs, `last` can have an empty bucket to report even without EMPTY.
        let looks_around = |list: &Vec<Aggregator>| {
            list.contains(&Aggregator::Twa) || (list.len() > 1 && list.contains(&Aggregator::Last))
        };
        let needs_neighbours = reports_empty || aggregators.iter().any(looks_around);
        Ok(Some(Aggregation {
            aggregators,
            buckets,
            timestamp_offset,
            reports_empty,
            needs_neighbours,
        }))
    }

    fn alignment(&self, from: Option<u64>, to: Option<u64>) -> Result<u64, Error> {
        let Some(arguments) = self.get(Keyword::Align) else { return Ok(0) };
        let [word] = arguments else { return Err(self.wrong_arity()) };
        let (alignment, problem) = if is_any_of(word, b"-", "start") {
            (from, "start alignment can only be used with explicit start timestamp")
        } else if is_any_of(word, b"+", "end") {
            (to, "end alignment can only be used with explicit end timestamp")
        } else {
            (parse_timestamp(word), "unknown ALIGN parameter")
        };
        alignment.ok_or_else(|| tsdb(problem))
    }

    pub fn shown_labels(&self) -> Result<ShownLabels, Error> {
        match (self.get(Keyword::WithLabels), self.get(Keyword::SelectedLabels)) {
            (None, None) => Ok(ShownLabels::None),
            (Some(_), None) => Ok(ShownLabels::All),
            (None, Some([])) => Err(tsdb("SELECT_LABELS should have at least 1 parameter")),
            (None, Some(names)) => {
                Ok(ShownLabels::Selected(names.iter().map(|&name| name.into()).collect()))
            }
            (Some(_), Some(_)) => Err(tsdb("cannot accept WITHLABELS and SELECT_LABELS together")),
        }
    }

    pub fn grouping(&self, range: &RangeQuery) -> Result<Option<Grouping>, Error> {
        let (label, reducer) = match self.get(Keyword::GroupBy) {
            None => return Ok(None),
            Some(&[label, word, reducer]) if word.eq_ignore_ascii_case(b"REDUCE") => {
                (label, reducer)
            }
            Some(_) => return Err(self.wrong_arity()),
        };

        let reducer = match Aggregator::parse(reducer) {
            None | Some(Aggregator::First | Aggregator::Last | Aggregator::Twa) => {
                return Err(tsdb("Invalid reducer type"));
            }
            Some(reducer) => reducer,
        };
        if range.aggregators(0).len() > 1 {
            return Err(tsdb("GROUPBY is not allowed when multiple aggregators are specified"));
        }
        if self.excludes_empty() {
            return Err(tsdb("EXCLUDEEMPTY is not allowed with GROUPBY"));
        }
        Ok(Some(Grouping { label: label.into(), reducer }))
    }
}
