//! FT.SEARCH.
//!
//! The task first ranks the matches, and then encodes the rows that can appear on the requested
//! page. Both take many steps, so an encoded row is dropped again if its document changes.
//!
//! The partial result of a shard is a sequence of [`Value`]s. It starts with the shard's number of
//! matches. Each row follows as four values: its key, the value by which it was ranked, the value
//! by which the reply is sorted (these two differ only for KNN), and its RESP encoding.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base::budget::Budget;
use base::resp::{Cursor, Error, Reply};

use super::best::{Hit, Rank, TieBreaker};
use super::ranking::{Ranking, SortKey, SortOrder};
use super::rows::{ResultRow, RowFormat, RowOptions};
use super::selection::Selection;
use super::{
    CommonOptions, IndexView, QueryRole, QueryTask, ShardResults, TaskSetup, decode_text,
    write_results,
};
use crate::DocId;
use crate::query::Query;
use crate::schema::arguments::{count, error, list, shown, value};
use crate::value::Value;
use crate::work::WorkBudget;

const DEFAULT_PAGE: Range<usize> = 0..10;
/// The estimated size of an [`EncodedRow`] and its map entry, excluding its text.
const ROW_OVERHEAD_BYTES: usize = 160;
/// The extra budget that a step gets for each row that had to be dropped.
pub(super) const UNITS_PER_DROPPED_ROW: usize = 5000;

/// The parsed arguments of FT.SEARCH.
struct Request<'a> {
    query: Query,
    common: CommonOptions,
    row: RowOptions,
    page: Range<usize>,
    /// The SORTBY field, and whether the order is descending.
    sorting: Option<(&'a [u8], bool)>,
    /// The arguments of INKEYS.
    keys: Option<Vec<&'a [u8]>>,
}

impl<'a> Request<'a> {
    fn parse(
        mut args: Cursor<'a>,
        setup: &TaskSetup<'_>,
        budget: &mut Budget,
    ) -> Result<Self, Error> {
        let text = args.required()?;
        let mut common = CommonOptions::new(setup);
        let mut row = RowOptions::default();
        let mut page = DEFAULT_PAGE;
        let mut sorting = None;
        let mut keys = None;
        while args.remaining() > 0 {
            if args.take_word("LIMIT") {
                page = parse_limit(&mut args, setup.results_max)?;
            } else if args.take_word("SORTBY") {
                let name = value(&mut args, "SORTBY")?;
                let is_descending = !args.take_word("ASC") && args.take_word("DESC");
                sorting = Some((name, is_descending));
            } else if args.take_word("INKEYS") {
                keys = Some(list(&mut args, "INKEYS")?);
            } else if args.take_word("FILTER") {
                common.query.parse_numeric_filter(&mut args)?;
            } else if !row.parse_next(&mut args)? {
                common.parse_next(&mut args)?;
            }
        }

        let query = Query::parse(text, &common.query, &setup.index.layout().definition, budget)?;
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

/// Returns the reply text of FT.EXPLAIN, which takes the same arguments as FT.SEARCH.
pub fn explain(
    args: Cursor<'_>,
    setup: &TaskSetup<'_>,
    budget: &mut Budget,
) -> Result<String, Error> {
    let query = Request::parse(args, setup, budget)?.query;
    Ok(query.explain(&setup.index.layout().definition, budget)?)
}

pub fn begin(
    args: Cursor<'_>,
    setup: TaskSetup<'_>,
    budget: &mut WorkBudget,
) -> Result<Box<dyn QueryTask>, Error> {
    let Request { query, common, row, page, sorting, keys } =
        Request::parse(args, &setup, &mut budget.limit)?;
    let layout = setup.index.layout();
    let sorted_by = sorting.map(|(name, _)| name);

    // The default order is by score, except that a KNN query with no text to score is ordered by
    // distance.
    let has_text = !(query.words.is_empty() && query.patterns.is_empty());
    let is_by_score = sorting.is_none() && (query.knn.is_none() || has_text);
    let has_scores = !page.is_empty() && (is_by_score || row.has_scores);
    let mut selection = Selection::new(query, setup.index, has_scores, budget)?;
    selection.keys = keys.map(|keys| keys.into_iter().map(<[u8]>::to_vec).collect());

    let order = match (sorting, selection.knn()) {
        (Some((name, is_descending)), _) => {
            let unknown =
                || error(format_args!("Property `{}` not loaded nor in schema", shown(name)));
            SortOrder {
                key: SortKey::named(name, &selection, layout, budget)?.ok_or_else(unknown)?,
                is_descending,
            }
        }
        (None, Some(nth)) if !is_by_score => SortOrder::ascending(SortKey::Distance(nth)),
        (None, _) => SortOrder::ascending(SortKey::Score),
    };

    Ok(Box::new(Search {
        format: RowFormat::new(row, common.query.dialect, sorted_by, &selection, layout, budget)?,
        ranking: Ranking::new(selection, order.clone(), page.end),
        order,
        page,
        timeout_ms: common.timeout_ms,
        role: setup.role,
        scratch: Reply { protocol: setup.protocol, ..Reply::default() },
        rows: EncodedRows::default(),
    }))
}

/// A result row in RESP, together with the value by which the reply is sorted.
#[derive(Clone)]
struct EncodedRow {
    sort_key: Value,
    text: Arc<[u8]>,
}

#[derive(Default)]
struct EncodedRows {
    /// The rows of local documents that have not changed since they were encoded.
    local: BTreeMap<DocId, EncodedRow>,
    /// The hits that still have to be encoded.
    pending: Vec<Hit>,
    /// On the coordinator, the best rows that have been read from the shards so far.
    merged: BTreeMap<Rank, EncodedRow>,
    /// On the coordinator, the sum of the shards' match counts.
    merged_count: usize,
    /// The number of rows that were dropped because their documents changed.
    dropped: usize,
    bytes: usize,
}

/// The running task. On the coordinator, `ranking` never runs, and only supplies the order and the
/// number of rows to keep.
struct Search {
    ranking: Ranking,
    /// The order of the reply. For KNN, this can differ from the ranking, which is always by
    /// distance.
    order: SortOrder,
    format: RowFormat,
    page: Range<usize>,
    timeout_ms: Option<u64>,
    role: QueryRole,
    /// A reusable buffer in which one row is encoded.
    scratch: Reply,
    rows: EncodedRows,
}

impl QueryTask for Search {
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error> {
        if let QueryRole::Coordinator(shard_results) = &mut self.role {
            return self.rows.merge(shard_results, &self.ranking, budget);
        }

        for row in view.changed.iter().filter_map(|id| self.rows.local.remove(&id)) {
            self.rows.bytes -= ROW_OVERHEAD_BYTES + row.text.len();
            self.rows.dropped += 1;
        }

        if !self.ranking.advance(view, budget) || !self.encode_pending_rows(view, budget)? {
            return Ok(false);
        }

        let lacks_row = |hit: &Hit| !self.rows.local.contains_key(&hit.id);
        self.rows.pending = self.needed_hits().map(|(_, hit)| *hit).filter(lacks_row).collect();
        // Writers could invalidate rows faster than we can encode them. Every dropped row therefore
        // increases the budget, which guarantees that the query terminates.
        budget.add(UNITS_PER_DROPPED_ROW * self.rows.dropped);
        self.encode_pending_rows(view, budget)
    }

    fn reply(&mut self, view: IndexView<'_>, out: &mut Reply) {
        let local = self.needed_hits().map(|(rank, hit)| (rank, &self.rows.local[&hit.id]));
        match self.role {
            QueryRole::Standalone => self.write_page(local.collect(), self.ranking.count(), out),
            QueryRole::Coordinator(_) => {
                self.write_page(self.rows.merged.iter().collect(), self.rows.merged_count, out)
            }
            QueryRole::Shard => {
                let mut part = Vec::with_capacity(self.rows.bytes);
                Value::Number(self.ranking.count() as f64).encode(&mut part);
                for ((rank, row), (_, hit)) in local.zip(self.needed_hits()) {
                    Value::Text(view.key(hit.id).clone()).encode(&mut part);
                    rank.value.encode(&mut part);
                    row.sort_key.encode(&mut part);
                    Value::Text(row.text.clone()).encode(&mut part);
                }
                out.bulk_owned(part);
            }
        }
    }

    fn heap_bytes(&self) -> usize {
        let shard_results = if let QueryRole::Coordinator(shard_results) = &self.role {
            shard_results.heap_bytes()
        } else {
            0
        };
        self.ranking.heap_bytes() + self.rows.bytes + shard_results
    }

    fn reads_all_text(&self) -> bool {
        self.ranking.selection.reads_all_text()
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.timeout_ms
    }
}

impl Search {
    fn has_knn(&self) -> bool {
        self.ranking.selection.knn().is_some()
    }

    /// Returns the number of leading hits that cannot be on the page. We know this only if the
    /// ranking is already the final order, which is not the case on a shard or for KNN.
    fn skipped(&self) -> usize {
        if matches!(self.role, QueryRole::Standalone) && !self.has_knn() {
            self.page.start
        } else {
            0
        }
    }

    fn needed_hits(&self) -> impl Iterator<Item = (&Rank, &Hit)> {
        self.ranking.hits().skip(self.skipped())
    }

    /// Encodes pending hits until the budget is spent, and returns true if none are left. The
    /// ranking must be complete.
    fn encode_pending_rows(
        &mut self,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, Error> {
        while !budget.is_spent()
            && let Some(Hit { id, .. }) = self.rows.pending.pop()
        {
            // The document may have changed and left the top hits since it was queued.
            let Some((rank, hit)) = self.ranking.hit(id) else { continue };
            budget.begin_item(0);

            let selection = &self.ranking.selection;
            let sort_key = match (&self.order.key, selection.knn()) {
                (SortKey::Distance(nth), Some(knn)) if *nth == knn => rank.value.clone(),
                (_, Some(_)) => self.order.value(selection, view, hit, budget),
                (_, None) => rank.value.clone(),
            };

            let hit = Hit { id, score: self.ranking.shown_score(hit.score) };
            let shown_sort_key =
                if matches!(self.order.key, SortKey::Score) { &Value::Missing } else { &sort_key };
            self.format.write(
                ResultRow { hit, sort_key: shown_sort_key, selection, view },
                &mut self.scratch,
                budget,
            )?;
            let text: Arc<[u8]> = self.scratch.output.tail().as_slice().into();
            self.scratch.output.reset();
            budget.spend(30 + text.len() / 4);

            self.rows.bytes += ROW_OVERHEAD_BYTES + text.len();
            self.rows.local.insert(id, EncodedRow { sort_key, text });
        }
        Ok(self.rows.pending.is_empty())
    }

    /// Writes the requested page of `rows`, which are in the order of the ranking. For KNN, they
    /// are first sorted into the order of the reply, and the total is their number instead of
    /// `matches`.
    fn write_page(&self, mut rows: Vec<(&Rank, &EncodedRow)>, matches: usize, out: &mut Reply) {
        let mut total = matches;
        if self.has_knn() {
            total = rows.len();
            rows.sort_by(|(_, a), (_, b)| a.sort_key.order(&b.sort_key, self.order.is_descending));
        }

        let page = rows.iter().skip(self.page.start - self.skipped()).take(self.page.len());
        write_results(out, total, (page.len(), self.format.width()), &mut |out| {
            for (_, row) in page.clone() {
                out.raw(&row.text);
            }
        });
    }
}

impl EncodedRows {
    /// Merges the results of the shards until the budget is spent. Returns true when all are read.
    fn merge(
        &mut self,
        shard_results: &mut ShardResults,
        ranking: &Ranking,
        budget: &mut WorkBudget,
    ) -> Result<bool, Error> {
        while !budget.is_spent() {
            let Some(bytes) = shard_results.next(|input| self.merge_next(input, ranking))? else {
                return Ok(true);
            };
            budget.begin_item(bytes);
            budget.spend(50 + bytes / 32);
        }
        Ok(false)
    }

    /// Merges one row or one match count. Returns the length of the row's text, or `None` if the
    /// input is corrupt.
    fn merge_next(&mut self, input: &mut &[u8], ranking: &Ranking) -> Option<usize> {
        let key = match Value::decode(input)? {
            Value::Text(key) => key,
            Value::Number(count) => {
                self.merged_count = self.merged_count.checked_add(count as usize)?;
                return Some(0);
            }
            _ => return None,
        };

        let rank = ranking.order.rank(Value::decode(input)?, TieBreaker::Key(key));
        let row = EncodedRow { sort_key: Value::decode(input)?, text: decode_text(input)? };
        let length = row.text.len();

        self.bytes += ROW_OVERHEAD_BYTES + length;
        self.merged.insert(rank, row);
        if self.merged.len() > ranking.wanted() {
            self.bytes -= ROW_OVERHEAD_BYTES + self.merged.pop_last()?.1.text.len();
        }
        Some(length)
    }
}
