//! FT.SEARCH.
//!
//! The task first ranks the matches, and then encodes the rows that can appear on the requested
//! page. Both take many steps, so an encoded row is dropped again if its document changes.
//!
//! `pages.rs` describes what a shard sends, and how the coordinator merges that.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base::budget::Budget;
use base::resp::{Cursor, Error, Reply};
use engine::module::scatter_gather::{SlotsDigest, unreadable_message};

use super::best::{Hit, Rank};
use super::pages::{self, PageMerger};
use super::ranking::{Ranking, SortKey, SortOrder};
use super::rounds::{PageRequest, Round, Shard, ShardRequest, encode_word};
use super::rows::{ResultRow, RowFormat, RowOptions};
use super::selection::Selection;
use super::{
    CommonOptions, IndexView, QueryRole, QueryTask, ShardResults, TaskSetup, corrupt_shard_reply,
    write_results,
};
use crate::DocId;
use crate::profile::Activity;
use crate::query::Query;
use crate::schema::arguments::{count, error, list, shown, value};
use crate::value::{Value, encode_count};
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

    let format = RowFormat::new(row, common.query.dialect, sorted_by, &selection, layout, budget)?;
    let ranking = Ranking::new(selection, order.clone(), page.end);

    // The ranking is already the final order only on a single node, and without KNN.
    let is_final = matches!(setup.role, QueryRole::Standalone) && ranking.selection.knn().is_none();
    let skipped = if is_final { page.start } else { 0 };
    let role = match setup.role {
        QueryRole::Standalone => Role::Standalone,
        QueryRole::Shard => Role::Shard(None),
        QueryRole::Coordinator(results) => {
            Role::Coordinator(PageMerger::new(&ranking, &order, page.clone(), results)?.into())
        }
    };

    Ok(Box::new(Search {
        ranking,
        order,
        format,
        page,
        window: skipped..usize::MAX,
        bytes_max: usize::MAX,
        timeout_ms: common.timeout_ms,
        role,
        scratch: Reply { protocol: setup.protocol, ..Reply::default() },
        rows: EncodedRows::default(),
    }))
}

enum Role {
    Standalone,
    /// With the digest of its slots, if it answers a [`PageRequest`].
    Shard(Option<SlotsDigest>),
    Coordinator(Box<PageMerger>),
}

/// A result row in RESP, together with the value by which the reply is sorted.
#[derive(Clone)]
struct EncodedRow {
    sort_key: Value,
    /// Empty if a shard sends only the sort key.
    text: Arc<[u8]>,
}

#[derive(Default)]
struct EncodedRows {
    /// The rows of local documents that have not changed since they were encoded.
    local: BTreeMap<DocId, EncodedRow>,
    /// The hits that still have to be encoded.
    pending: Vec<Hit>,
    /// The number of rows that were dropped because their documents changed.
    dropped: usize,
    bytes: usize,
}

/// The running task. On the coordinator, `ranking` never runs.
struct Search {
    ranking: Ranking,
    /// The order of the reply. For KNN, this can differ from the ranking, which is always by
    /// distance.
    order: SortOrder,
    format: RowFormat,
    page: Range<usize>,
    /// The positions in the ranking whose rows are encoded.
    window: Range<usize>,
    /// Once the encoded rows have this size, further ones get only their sort key.
    bytes_max: usize,
    timeout_ms: Option<u64>,
    role: Role,
    /// A reusable buffer in which one row is encoded.
    scratch: Reply,
    rows: EncodedRows,
}

impl QueryTask for Search {
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error> {
        if let Role::Coordinator(merger) = &mut self.role {
            return merger.advance(budget);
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
        self.rows.pending.reverse();
        // Writers could invalidate rows faster than we can encode them. Every dropped row therefore
        // increases the budget, which guarantees that the query terminates.
        budget.add(UNITS_PER_DROPPED_ROW * self.rows.dropped);
        self.encode_pending_rows(view, budget)
    }

    fn reply(&mut self, view: IndexView<'_>, out: &mut Reply) {
        match &self.role {
            Role::Standalone => self.write_page(out),
            Role::Shard(slots) => out.bulk_owned(self.encode_part(*slots, view)),
            Role::Coordinator(merger) => merger.write_page(self.format.width(), out),
        }
    }

    fn heap_bytes(&self) -> usize {
        match &self.role {
            Role::Coordinator(merger) => merger.heap_bytes(),
            Role::Standalone | Role::Shard(_) => self.ranking.heap_bytes() + self.rows.bytes,
        }
    }

    fn reads_all_text(&self) -> bool {
        self.ranking.selection.reads_all_text()
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.timeout_ms
    }

    fn ranking(&mut self) -> Option<&mut Ranking> {
        Some(&mut self.ranking)
    }

    fn next_round(&mut self) -> Option<Round> {
        let Role::Coordinator(merger) = &mut self.role else { return None };
        Some(Round::of(ShardRequest::Page(merger.next_request()?)))
    }

    fn receive(&mut self, results: ShardResults) -> Result<(), Error> {
        let Role::Coordinator(merger) = &mut self.role else { return Err(corrupt_shard_reply()) };
        merger.receive(results)
    }

    fn serve(&mut self, request: ShardRequest, shard: Shard) -> Result<(), Error> {
        let ShardRequest::Page(request) = request else { return Err(unreadable_message()) };
        self.role = Role::Shard(Some(shard.slots));

        match request {
            PageRequest::First { bytes_max } => self.bytes_max = bytes_max,
            PageRequest::Share if self.has_knn() => return Err(unreadable_message()),
            PageRequest::Share => {
                self.bytes_max = 0;
                self.ranking.set_wanted(pages::likely_share(self.page.end, shard.slot_count));
            }
            PageRequest::Keys(keys) => self.ranking.selection.keys = Some(keys),
            PageRequest::Windows(mut windows) => {
                self.window = windows.remove(&shard.slots).unwrap_or_default();
            }
        }

        // Only KNN has sort keys that the ranking does not supply.
        if self.has_knn() {
            self.window = 0..usize::MAX;
        } else if self.bytes_max == 0 {
            self.window = 0..0;
        }
        Ok(())
    }
}

impl Search {
    fn has_knn(&self) -> bool {
        self.ranking.selection.knn().is_some()
    }

    fn needed_hits(&self) -> impl Iterator<Item = (&Rank, &Hit)> {
        self.ranking.hits().skip(self.window.start).take(self.window.len())
    }

    /// Encodes pending hits until the budget is spent, and returns true if none are left. The
    /// ranking must be complete.
    fn encode_pending_rows(
        &mut self,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) -> Result<bool, Error> {
        budget.enter(Activity::Loading);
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
            if self.rows.bytes >= self.bytes_max {
                self.rows.bytes += ROW_OVERHEAD_BYTES;
                self.rows.local.insert(id, EncodedRow { sort_key, text: Arc::default() });
                continue;
            }

            let mut explanation = None;
            if self.format.explains_scores() {
                explanation = Some(self.ranking.selection.explain(view, id, hit.score, budget));
                budget.limit.check()?;
            }

            let selection = &self.ranking.selection;
            let explanation = explanation.as_ref();
            let shown_sort_key =
                if matches!(self.order.key, SortKey::Score) { &Value::Missing } else { &sort_key };
            self.format.write(
                ResultRow { hit, explanation, sort_key: shown_sort_key, selection, view },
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

    /// Writes the requested page. For KNN, the rows are first sorted into the order of the reply,
    /// and the total is their number.
    fn write_page(&self, out: &mut Reply) {
        let mut rows: Vec<_> =
            self.needed_hits().map(|(_, hit)| &self.rows.local[&hit.id]).collect();
        let mut total = self.ranking.count();
        if self.has_knn() {
            total = rows.len();
            rows.sort_by(|a, b| a.sort_key.order(&b.sort_key, self.order.is_descending));
        }

        let page = rows.iter().skip(self.page.start - self.window.start).take(self.page.len());
        write_results(out, total, (page.len(), self.format.width()), &mut |out| {
            for row in page.clone() {
                out.raw(&row.text);
            }
        });
    }

    /// Returns the partial result of a shard.
    fn encode_part(&self, slots: Option<SlotsDigest>, view: IndexView<'_>) -> Vec<u8> {
        let mut part = Vec::with_capacity(self.rows.bytes);
        if let Some(slots) = slots {
            encode_word(slots as u64, &mut part);
        }
        encode_count(self.ranking.count(), &mut part);

        for (rank, hit) in self.ranking.hits() {
            let (sort_key, text) = match self.rows.local.get(&hit.id) {
                Some(row) => (&row.sort_key, &row.text[..]),
                None => (&Value::Missing, &[][..]),
            };
            pages::encode_row(view.key(hit.id), &rank.value, sort_key, text, &mut part);
        }
        part
    }
}
