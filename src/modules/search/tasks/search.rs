//! FT.SEARCH.
//!
//! A part is a list of values: for each row its key, the value that has selected it, the value that
//! sorts it, and its encoded text. A number in the place of a key counts the matches of the shard.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base::resp::{Cursor, Error, Reply};

use super::best::{Hit, Rank, Tie};
use super::ranking::{Order, Ranking, SortKey};
use super::rows::{Row, RowFormat, RowOptions};
use super::selection::Selection;
use super::{CommonOptions, Parts, Role, Setup, Task, View, decode_text, write_results};
use crate::DocId;
use crate::query::Query;
use crate::schema::arguments::{count, error, list, shown, value};
use crate::value::Value;
use crate::work::Allowance;

const DEFAULT_PAGE: Range<usize> = 0..10;
/// The memory of a line in bytes, without its text.
const LINE_BYTES: usize = 160;
const UNITS_PER_DROPPED_LINE: usize = 5000;

/// The arguments.
struct Request<'a> {
    query: Query,
    common: CommonOptions,
    row: RowOptions,
    page: Range<usize>,
    /// SORTBY: a name, and whether the order descends.
    sorting: Option<(&'a [u8], bool)>,
    keys: Option<Vec<&'a [u8]>>,
}

impl<'a> Request<'a> {
    fn parse(mut args: Cursor<'a>, setup: &Setup<'_>) -> Result<Self, Error> {
        let (text, mut common) = (args.required()?, CommonOptions::new(setup));
        let (mut row, mut page, mut sorting, mut keys) =
            (RowOptions::default(), DEFAULT_PAGE, None, None);
        while args.remaining() > 0 {
            match () {
                () if args.take_word("LIMIT") => page = parse_limit(&mut args, setup.results_max)?,
                () if args.take_word("SORTBY") => {
                    let name = value(&mut args, "SORTBY")?;
                    sorting = Some((name, !args.take_word("ASC") && args.take_word("DESC")));
                }
                () if args.take_word("INKEYS") => keys = Some(list(&mut args, "INKEYS")?),
                () if args.take_word("FILTER") => common.query.parse_numeric_filter(&mut args)?,
                () if row.parse_next(&mut args)? => {}
                () => common.parse_next(&mut args)?,
            }
        }
        let query = Query::parse(text, &common.query, &setup.index.layout().definition)?;
        Ok(Request { query, common, row, page, sorting, keys })
    }
}

fn parse_limit(args: &mut Cursor<'_>, max: usize) -> Result<Range<usize>, Error> {
    match (count(args, "LIMIT")?, count(args, "LIMIT")?) {
        (_, length) if length > max => Err(error(format_args!("LIMIT exceeds maximum of {max}"))),
        (first, _) if first > max => Err(error(format_args!("OFFSET exceeds maximum of {max}"))),
        (first, length) => Ok(first..first + length),
    }
}

/// The text of FT.EXPLAIN, which takes the same arguments.
pub fn explain(args: Cursor<'_>, setup: &Setup<'_>) -> Result<String, Error> {
    Ok(Request::parse(args, setup)?.query.explain(&setup.index.layout().definition))
}

pub fn begin(args: Cursor<'_>, setup: Setup<'_>) -> Result<Box<dyn Task>, Error> {
    let Request { query, common, row, page, sorting, keys } = Request::parse(args, &setup)?;
    let (layout, sorted_by) = (setup.index.layout(), sorting.map(|(name, _)| name));
    // Without a text to score, the nearest vector comes first.
    let has_text = !(query.words.is_empty() && query.patterns.is_empty());
    let is_by_score = sorting.is_none() && (query.knn.is_none() || has_text);
    let has_scores = !page.is_empty() && (is_by_score || row.has_scores);
    let mut selection = Selection::new(query, setup.index, has_scores)?;
    selection.keys = keys.map(|keys| keys.into_iter().map(<[u8]>::to_vec).collect());
    let order = match (sorting, selection.knn()) {
        (Some((name, is_descending)), _) => {
            let unknown =
                || error(format_args!("Property `{}` not loaded nor in schema", shown(name)));
            Order {
                key: SortKey::named(name, &selection, layout).ok_or_else(unknown)?,
                is_descending,
            }
        }
        (None, Some(nth)) if !is_by_score => Order::ascending(SortKey::Distance(nth)),
        (None, _) => Order::ascending(SortKey::Score),
    };
    Ok(Box::new(Search {
        format: RowFormat::new(row, common.query.dialect, sorted_by, &selection, layout)?,
        ranking: Ranking::new(selection, order.clone(), page.end),
        order,
        page,
        timeout_ms: common.timeout_ms,
        role: setup.role,
        scratch: Reply { protocol: setup.protocol, ..Reply::default() },
        lines: Lines::default(),
    }))
}

/// An encoded row, with its value in the order of the reply.
#[derive(Clone)]
struct Line {
    sort_key: Value,
    text: Arc<[u8]>,
}

#[derive(Default)]
struct Lines {
    /// The lines of documents that have not changed since.
    own: BTreeMap<DocId, Line>,
    /// The hits whose lines come next.
    unwritten: Vec<Hit>,
    /// On the entry: the best lines of the shards so far, and the sum of their matches.
    merged: BTreeMap<Rank, Line>,
    merged_count: usize,
    /// The number of lines whose documents have changed.
    dropped: usize,
    bytes: usize,
}

struct Search {
    ranking: Ranking,
    /// The order of the reply. With KNN, the ranking has another.
    order: Order,
    format: RowFormat,
    page: Range<usize>,
    timeout_ms: Option<u64>,
    role: Role,
    scratch: Reply,
    lines: Lines,
}

impl Task for Search {
    fn advance(&mut self, view: View<'_>, allowance: &mut Allowance) -> Result<bool, Error> {
        if let Role::Entry(parts) = &mut self.role {
            return self.lines.merge(parts, &self.ranking, allowance);
        }
        for line in view.changed.iter().filter_map(|id| self.lines.own.remove(&id)) {
            self.lines.bytes -= LINE_BYTES + line.text.len();
            self.lines.dropped += 1;
        }
        if !self.ranking.advance(view, allowance) || !self.write_lines(view, allowance)? {
            return Ok(false);
        }
        let lacks_line = |hit: &Hit| !self.lines.own.contains_key(&hit.id);
        self.lines.unwritten = self.needed_hits().map(|it| *it.1).filter(lacks_line).collect();
        // Writers may change the page faster than slices can write it. Each lost line buys more
        // time, so the search ends.
        allowance.add(UNITS_PER_DROPPED_LINE * self.lines.dropped);
        self.write_lines(view, allowance)
    }

    fn reply(&mut self, view: View<'_>, out: &mut Reply) {
        let own = self.needed_hits().map(|(rank, hit)| (rank, &self.lines.own[&hit.id]));
        match self.role {
            Role::Alone => self.write_page(own.collect(), self.ranking.count(), out),
            Role::Entry(_) => {
                self.write_page(self.lines.merged.iter().collect(), self.lines.merged_count, out)
            }
            Role::Shard => {
                let mut part = Vec::with_capacity(self.lines.bytes);
                Value::Number(self.ranking.count() as f64).encode(&mut part);
                for ((rank, line), (_, hit)) in own.zip(self.needed_hits()) {
                    let [key, text] =
                        [view.key(hit.id), &line.text].map(|it| Value::Text(it.clone()));
                    [&key, &rank.value, &line.sort_key, &text]
                        .iter()
                        .for_each(|it| it.encode(&mut part));
                }
                out.bulk_owned(part);
            }
        }
    }

    fn heap_bytes(&self) -> usize {
        let parts = if let Role::Entry(parts) = &self.role { parts.heap_bytes() } else { 0 };
        self.ranking.heap_bytes() + self.lines.bytes + parts
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.timeout_ms
    }
}

impl Search {
    fn has_knn(&self) -> bool {
        self.ranking.selection.knn().is_some()
    }

    /// The number of first hits that cannot be on the page.
    fn skipped(&self) -> usize {
        if matches!(self.role, Role::Alone) && !self.has_knn() { self.page.start } else { 0 }
    }

    fn needed_hits(&self) -> impl Iterator<Item = (&Rank, &Hit)> {
        self.ranking.hits().skip(self.skipped())
    }

    /// Returns whether no hit is unwritten. The ranking must be complete.
    fn write_lines(&mut self, view: View<'_>, allowance: &mut Allowance) -> Result<bool, Error> {
        while !allowance.is_spent()
            && let Some(Hit { id, .. }) = self.lines.unwritten.pop()
        {
            // The document may have changed since it was listed.
            let Some((rank, hit)) = self.ranking.hit(id) else { continue };
            let selection = &self.ranking.selection;
            let sort_key = match (&self.order.key, selection.knn()) {
                (SortKey::Distance(nth), Some(knn)) if *nth == knn => rank.value.clone(),
                (_, Some(_)) => self.order.value(selection, view, hit, allowance),
                (_, None) => rank.value.clone(),
            };
            let hit = Hit { id, score: self.ranking.shown_score(hit.score) };
            let shown =
                if matches!(self.order.key, SortKey::Score) { &Value::Missing } else { &sort_key };
            self.format.write(
                Row { hit, sort_key: shown, selection, view },
                &mut self.scratch,
                allowance,
            )?;
            let text: Arc<[u8]> = self.scratch.output.tail().as_slice().into();
            self.scratch.output.reset();
            allowance.spend(30 + text.len() / 4);
            self.lines.bytes += LINE_BYTES + text.len();
            self.lines.own.insert(id, Line { sort_key, text });
        }
        Ok(self.lines.unwritten.is_empty())
    }

    fn write_page(&self, mut lines: Vec<(&Rank, &Line)>, matches: usize, out: &mut Reply) {
        let mut total = matches;
        if self.has_knn() {
            total = lines.len();
            lines.sort_by(|a, b| a.1.sort_key.order(&b.1.sort_key, self.order.is_descending));
        }
        let page = lines.iter().skip(self.page.start - self.skipped()).take(self.page.len());
        write_results(out, total, (page.len(), self.format.width()), &mut |out| {
            page.clone().for_each(|(_, line)| out.raw(&line.text));
        });
    }
}

impl Lines {
    /// Returns whether all parts are read.
    fn merge(
        &mut self,
        parts: &mut Parts,
        ranking: &Ranking,
        allowance: &mut Allowance,
    ) -> Result<bool, Error> {
        while !allowance.is_spent() {
            let Some(bytes) = parts.next(|input| self.merge_next(input, ranking))? else {
                return Ok(true);
            };
            allowance.spend(50 + bytes / 32);
        }
        Ok(false)
    }

    /// Returns the length of the line, or `None` if the input is damaged.
    fn merge_next(&mut self, input: &mut &[u8], ranking: &Ranking) -> Option<usize> {
        let key = match Value::decode(input)? {
            Value::Text(key) => key,
            Value::Number(count) => {
                self.merged_count = self.merged_count.checked_add(count as usize)?;
                return Some(0);
            }
            _ => return None,
        };
        let rank = ranking.order.rank(Value::decode(input)?, Tie::Key(key));
        let line = Line { sort_key: Value::decode(input)?, text: decode_text(input)? };
        let length = line.text.len();
        self.bytes += LINE_BYTES + length;
        self.merged.insert(rank, line);
        if self.merged.len() > ranking.wanted() {
            self.bytes -= LINE_BYTES + self.merged.pop_last()?.1.text.len();
        }
        Some(length)
    }
}
