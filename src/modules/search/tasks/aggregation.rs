//! FT.AGGREGATE: feeds the matching documents to a [`Pipeline`]. The partial result of a shard is
//! the sequence of encoded rows that its half of the pipeline produces. It sends them in batches
//! (`batches.rs`), unless the coordinator asks for all at once.
//!
//! A row cannot be taken back out of a group, so unlike FT.SEARCH, this task does not revisit
//! changed documents. It reads each document once, in whatever state it is at that step. The
//! guarantee resembles that of SCAN: a key that matches throughout the query is counted exactly
//! once, and any other key at most once.

use base::budget::OverBudget;
use base::resp::{Cursor, Error, Protocol, Reply};

use super::batches::{BatchMerger, BatchSender, MergedRow};
use super::best::Hit;
use super::column_groups::ColumnGroups;
use super::doc_queue::DocQueue;
use super::ranking::{Ranking, SortKey, SortOrder};
use super::rounds::{Round, Shard, ShardRequest};
use super::selection::{LOOKUP_UNITS, Selection};
use super::{
    CommonOptions, CursorState, IndexView, NO_VALUES, QueryRole, QueryTask, ShardResults,
    TaskSetup, corrupt_shard_reply, write_results,
};
use crate::aggregate::{self, Pipeline, PipelinePoll, Row, Steps};
use crate::expression::MATCHED_TERMS;
use crate::index::{IndexLayout, Property, ValueForm};
use crate::profile::Activity;
use crate::query::{Query, Scorer};
use crate::schema::arguments::count;
use crate::schema::text::{fold, term_of};
use crate::schema::{FieldFlags, KeyType};
use crate::value::Value;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

pub(super) const SCORE: &[u8] = b"__score";
/// The default COUNT of a cursor, as in Redis.
const BATCH_ROWS: usize = 1000;
/// The number of candidates per batch if each of them must be verified, which takes longer.
const VERIFIED_DOCS_MAX: usize = 64;
/// The default MAXIDLE of a cursor, as in Redis. It is also the maximum.
const IDLE_MS: usize = 300_000;

pub fn begin(
    mut args: Cursor<'_>,
    setup: TaskSetup<'_>,
    budget: &mut WorkBudget,
) -> Result<Box<dyn QueryTask>, Error> {
    let query_text = args.required()?;
    let mut common = CommonOptions::new(&setup);
    let mut steps = Steps::default();
    let mut has_scores = false;
    let mut cursor = None;
    while args.remaining() > 0 {
        if args.take_word("ADDSCORES") {
            has_scores = true;
        } else if args.take_word("WITHCURSOR") {
            cursor = Some(parse_cursor(&mut args, setup.protocol)?);
        } else if !steps.parse_step(&mut args)? {
            common.parse_next(&mut args)?;
        }
    }

    let layout = setup.index.layout();
    let query = Query::parse(query_text, &common.query, &layout.definition, &mut budget.limit)?;
    let selection = Selection::new(query, setup.index, has_scores, budget)?;

    let pipeline = compile(&steps, &selection, has_scores, &common, &setup, budget)?;

    let ranking = Ranking::new(selection, SortOrder::ascending(SortKey::Score), usize::MAX);
    let inputs = pipeline.inputs().iter();
    let reader = RowReader::new(ranking, inputs, pipeline.loads_all(), &common, layout, budget)?;
    let groups = ColumnGroups::new(&pipeline, |input| {
        reader.inputs[input]
            .column()
            .filter(|&field| setup.index.postings.field(field).has_column())
    });

    let (pipeline, cursor) = match setup.role {
        QueryRole::Standalone => (pipeline, cursor),
        QueryRole::Shard => (pipeline.into_shard(), None),
        QueryRole::Coordinator(_) => (pipeline.into_merger(), cursor),
    };
    Ok(Box::new(Aggregation {
        reader,
        groups,
        pipeline,
        role: setup.role,
        cursor,
        timeout_ms: common.timeout_ms,
        rows: Reply { protocol: setup.protocol, ..Reply::default() },
        row_count: 0,
        sender: None,
        merger: None,
        seed: setup.seed,
    }))
}

fn compile(
    steps: &Steps,
    selection: &Selection,
    has_scores: bool,
    common: &CommonOptions,
    setup: &TaskSetup<'_>,
    budget: &mut WorkBudget,
) -> Result<Pipeline, Error> {
    let mut yielded: Vec<_> =
        selection.targets.iter().filter_map(|target| target.name.as_deref()).collect();
    if has_scores {
        yielded.push(SCORE);
    }

    let fields = setup.index.layout().definition.fields.iter();
    let fields: Vec<_> =
        fields.map(|field| (&field.name[..], field.flags.contains(FieldFlags::SORTABLE))).collect();
    let source = aggregate::PipelineSource {
        yielded: &yielded,
        fields: &fields,
        params: &common.query.params,
        nearest: selection.query().knn.as_ref().map(|knn| (&knn.name[..], knn.k)),
        seed: setup.seed,
    };
    steps.compile(&source, &mut budget.limit)
}

/// Parses the options of WITHCURSOR: `[COUNT count] [MAXIDLE milliseconds]`.
fn parse_cursor(args: &mut Cursor<'_>, protocol: Protocol) -> Result<CursorState, Error> {
    let mut rows_max = 0;
    let mut idle_ms = 0;
    loop {
        if args.take_word("COUNT") {
            rows_max = count(args, "COUNT")?;
        } else if args.take_word("MAXIDLE") {
            idle_ms = count(args, "MAXIDLE")?;
        } else {
            break;
        }
    }

    let rows_max = if rows_max == 0 { BATCH_ROWS } else { rows_max };
    let idle_ms_max = if (1..IDLE_MS).contains(&idle_ms) { idle_ms } else { IDLE_MS } as u64;
    Ok(CursorState { id: 0, rows_max, idle_ms_max, protocol, has_ended: false })
}

/// The running task. Rows flow from `reader` (on the coordinator, from the shards' results in
/// `role`) through `pipeline` into `rows`.
struct Aggregation {
    reader: RowReader,
    /// Set if the documents can bypass the rows, because the pipeline starts by grouping columns.
    groups: Option<ColumnGroups>,
    pipeline: Pipeline,
    role: QueryRole,
    cursor: Option<CursorState>,
    timeout_ms: Option<u64>,
    /// The encoded rows of the next reply.
    rows: Reply,
    row_count: usize,
    /// Set on a shard that sends batches.
    sender: Option<BatchSender>,
    /// Set on a coordinator that reads batches, instead of the results in `role`.
    merger: Option<BatchMerger>,
    seed: u64,
}

impl QueryTask for Aggregation {
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error> {
        if !matches!(self.role, QueryRole::Coordinator(_)) && !self.reader.plan(view, budget) {
            return Ok(false);
        }
        // Each batch of a cursor can be read by a client with a different protocol.
        if let Some(cursor) = &self.cursor {
            self.rows.protocol = cursor.protocol;
        }

        while !self.is_reply_full() && !self.merger.as_ref().is_some_and(BatchMerger::needs_round) {
            if budget.is_spent() {
                return Ok(false);
            }
            budget.enter(Activity::Processing);
            match self.pipeline.poll(budget)? {
                PipelinePoll::Row(row) => self.write_row(&row, budget),
                PipelinePoll::NeedsInput => self.feed(view, budget)?,
                PipelinePoll::Pending => return Ok(false),
                PipelinePoll::Done => {
                    if let Some(cursor) = &mut self.cursor {
                        cursor.has_ended = true;
                    }
                    if let Some(sender) = &mut self.sender {
                        sender.has_ended = true;
                    }
                    break;
                }
            }
        }
        Ok(true)
    }

    fn reply(&mut self, _: IndexView<'_>, out: &mut Reply) {
        if matches!(self.role, QueryRole::Shard) {
            let mut part = std::mem::take(self.rows.output.tail());
            if let Some(sender) = &mut self.sender {
                sender.end_batch(self.pipeline.total(), &mut part);
            }
            self.row_count = 0;
            out.bulk_owned(part);
            return;
        }
        if let Some(merger) = &mut self.merger {
            merger.end_request();
        }

        let size = (std::mem::take(&mut self.row_count), 1);
        write_results(out, self.pipeline.total(), size, &mut |out| {
            out.take_from(&mut self.rows.output)
        });
    }

    fn heap_bytes(&self) -> usize {
        let input = match &self.role {
            QueryRole::Coordinator(shard_results) => shard_results.heap_bytes(),
            QueryRole::Standalone | QueryRole::Shard => self.reader.ranking.heap_bytes(),
        };
        let batches = self.merger.as_ref().map_or(0, BatchMerger::heap_bytes);
        input + batches + self.pipeline.heap_bytes() + self.rows.output.pending()
    }

    fn reads_all_text(&self) -> bool {
        self.reader.ranking.selection.reads_all_text()
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.timeout_ms
    }

    fn cursor(&mut self) -> Option<&mut CursorState> {
        self.cursor.as_mut()
    }

    fn ranking(&mut self) -> Option<&mut Ranking> {
        Some(&mut self.reader.ranking)
    }

    fn next_round(&mut self) -> Option<Round> {
        let merger = self.merger.get_or_insert_with(|| {
            BatchMerger::new(self.seed, self.pipeline.expect_sorted_input())
        });
        merger.next_request(self.cursor.as_ref().map(|cursor| cursor.rows_max)).map(Round::of)
    }

    fn receive(&mut self, results: ShardResults) -> Result<(), Error> {
        let merger = self.merger.as_mut().ok_or_else(corrupt_shard_reply)?;
        merger.receive(results, &mut self.pipeline)
    }

    fn serve(&mut self, request: ShardRequest, shard: Shard) -> Result<(), Error> {
        BatchSender::serve(&mut self.sender, request, shard)
    }

    fn shard_cursor(&self) -> Option<u64> {
        match &self.sender {
            Some(sender) => sender.cursor(),
            None => self.merger.as_ref()?.cursor(),
        }
    }
}

impl Aggregation {
    fn is_reply_full(&self) -> bool {
        match &self.sender {
            Some(sender) => sender.is_full(self.row_count, self.rows.output.pending()),
            None => self.cursor.as_ref().is_some_and(|cursor| self.row_count >= cursor.rows_max),
        }
    }

    /// Gives the pipeline its next input row, or ends its input. If the next candidate does not
    /// match, it does neither, and the pipeline asks again.
    fn feed(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<(), Error> {
        let is_coordinator = matches!(self.role, QueryRole::Coordinator(_));
        budget.enter(if is_coordinator { Activity::Merging } else { Activity::Loading });
        budget.begin_item(0);
        if !is_coordinator
            && let Some(groups) = &mut self.groups
            && let Some(docs) = self.reader.next_batch(groups, view, budget)
        {
            return Ok(groups.add(&docs, &view.index.postings, &mut self.pipeline, budget)?);
        }

        let row = match &mut self.role {
            QueryRole::Coordinator(shard_results) => match &mut self.merger {
                None => shard_results.next(Row::decode)?,
                Some(merger) => match merger.next(budget)? {
                    MergedRow::Row(row) => Some(row),
                    MergedRow::End => None,
                    MergedRow::Unknown => return Ok(()),
                },
            },
            QueryRole::Standalone | QueryRole::Shard => match self.reader.next_candidate() {
                None => None,
                Some(id) => match self.reader.match_and_score(view, id, budget) {
                    None => return Ok(()),
                    Some(hit) => Some(self.reader.read(view, hit, budget)?),
                },
            },
        };

        let bytes = row.as_ref().map_or(0, Row::heap_bytes);
        budget.begin_row(bytes);
        budget.spend(10 + bytes / 8);
        match row {
            Some(row) => self.pipeline.push(row),
            None => self.pipeline.end_input(),
        }
        Ok(())
    }

    fn write_row(&mut self, row: &Row, budget: &mut WorkBudget) {
        self.row_count += 1;
        budget.spend(10 + row.heap_bytes() / 8);
        match (&self.role, self.rows.protocol) {
            (QueryRole::Shard, _) => row.encode(self.rows.output.tail()),
            (_, Protocol::Resp2) => self.pipeline.write_row(row, &mut self.rows),
            (_, Protocol::Resp3) => {
                self.rows.raw(b"%2\r\n+extra_attributes\r\n");
                self.pipeline.write_row(row, &mut self.rows);
                self.rows.raw(NO_VALUES);
            }
        }
    }
}

/// Where the value of a pipeline input comes from.
enum InputSource {
    Score,
    MatchedTerms,
    /// A position in [`Selection::targets`].
    Distance(usize),
    /// The position of an indexed NUMERIC field, whose first number is read from its column.
    Number(usize),
    Property {
        property: Property,
        /// Whether text is converted to lower case, as Redis does for a SORTABLE field.
        is_folded: bool,
        /// The position of the field, if a column of that field would have the same values.
        column: Option<usize>,
    },
}

impl InputSource {
    fn new(
        input: &aggregate::PipelineInput,
        selection: &Selection,
        layout: &IndexLayout,
        form: ValueForm,
        budget: &mut WorkBudget,
    ) -> Result<InputSource, OverBudget> {
        Ok(match SortKey::named(&input.name, selection, layout, budget)? {
            Some(SortKey::Distance(nth)) => InputSource::Distance(nth),
            Some(SortKey::Number(field)) if input.from_index => InputSource::Number(field),
            Some(SortKey::Number(position)) => InputSource::Property {
                property: layout.field_property(position),
                is_folded: false,
                column: (form == ValueForm::Typed).then_some(position),
            },
            Some(SortKey::Field { position, property, ignores_case }) => {
                let is_folded = ignores_case && input.from_index;
                let equals_column = form == ValueForm::Typed && is_folded == ignores_case;
                InputSource::Property {
                    property,
                    is_folded,
                    column: equals_column.then_some(position),
                }
            }
            None if *input.name == *SCORE => InputSource::Score,
            None if *input.name == *MATCHED_TERMS => InputSource::MatchedTerms,
            _ => InputSource::Property {
                property: layout.property(&input.name, &mut budget.limit)?,
                is_folded: false,
                column: None,
            },
        })
    }

    /// Returns the position of the field whose column, if it has one, can supply this input.
    fn column(&self) -> Option<usize> {
        match self {
            InputSource::Number(field) => Some(*field),
            InputSource::Property { column, .. } => *column,
            _ => None,
        }
    }
}

enum Stage {
    /// The candidates are being computed. The set collects the documents that change meanwhile.
    Planning(DocSet),
    /// The candidates in `queue`, which were computed at the index version `version`, are being
    /// read. `known_score` is set if all of them are known to match with that same score.
    Reading { queue: DocQueue, version: u64, known_score: Option<f64> },
}

/// Turns each matching document into an input row.
pub(super) struct RowReader {
    /// The ranking is computed only for KNN queries and for normalized scores. All other queries
    /// use just its selection.
    pub ranking: Ranking,
    stage: Stage,
    inputs: Vec<InputSource>,
    form: ValueForm,
    loads_all: bool,
}

impl RowReader {
    /// `loads_all` is set for `LOAD *`.
    pub fn new<'a>(
        ranking: Ranking,
        inputs: impl Iterator<Item = &'a aggregate::PipelineInput>,
        loads_all: bool,
        common: &CommonOptions,
        layout: &IndexLayout,
        budget: &mut WorkBudget,
    ) -> Result<RowReader, OverBudget> {
        let is_array = common.query.dialect >= 3 && layout.definition.key_type == KeyType::Json;
        let form = if is_array { ValueForm::Array } else { ValueForm::Typed };
        Ok(RowReader {
            inputs: inputs
                .map(|input| InputSource::new(input, &ranking.selection, layout, form, budget))
                .collect::<Result<_, _>>()?,
            form,
            loads_all,
            ranking,
            stage: Stage::Planning(DocSet::new()),
        })
    }

    /// Continues computing the candidates, a superset of the matches. Returns true once they are
    /// known.
    fn plan(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> bool {
        let Stage::Planning(changed) = &mut self.stage else { return true };
        let selection = &mut self.ranking.selection;
        let needs_top_score = selection.query().scorer == Scorer::Bm25StdNorm
            && selection.matcher.top_score().is_none();
        let needs_ranking = selection.knn().is_some() || needs_top_score;
        let (docs, is_exact): (DocSet, bool) = if needs_ranking {
            if !self.ranking.advance(view, budget) {
                return false;
            }
            (self.ranking.hits().map(|(_, hit)| hit.id).collect(), true)
        } else {
            *changed |= view.changed;
            let Some(candidates) = selection.plan(view, budget) else { return false };
            // The plan says nothing about changed documents, so all of them become candidates.
            (candidates.docs | &*changed, candidates.is_exact && changed.is_empty())
        };

        let known_score = if is_exact { self.ranking.selection.common_score(view) } else { None };
        self.stage = Stage::Reading {
            queue: DocQueue::new(docs),
            version: view.index.version(),
            known_score,
        };
        true
    }

    fn next_candidate(&mut self) -> Option<DocId> {
        if let Stage::Reading { queue, .. } = &mut self.stage { queue.pop() } else { None }
    }

    /// Takes the next candidates that `groups` can add, and returns those that match. Returns
    /// `None` if there are no more candidates, or if the next one needs a row.
    fn next_batch(
        &mut self,
        groups: &ColumnGroups,
        view: IndexView<'_>,
        budget: &mut WorkBudget,
    ) -> Option<Vec<DocId>> {
        let Stage::Reading { queue, version, known_score } = &mut self.stage else { return None };
        let all_match = known_score.is_some() && *version == view.index.version();
        let len_max =
            if all_match { groups.docs_max() } else { groups.docs_max().min(VERIFIED_DOCS_MAX) };

        let exceptions = groups.exceptions(&view.index.postings);
        let mut docs = queue.peek(DocId::MAX, len_max);
        if !exceptions.is_empty() {
            let is_in_columns = |id: &&DocId| !exceptions.iter().any(|docs| docs.contains(**id));
            docs = &docs[..docs.iter().take_while(is_in_columns).count()];
        }
        if docs.is_empty() {
            return None;
        }

        let mut docs = docs.to_vec();
        queue.consume(docs.len());
        if !all_match {
            docs.retain(|&id| self.match_and_score(view, id, budget).is_some());
        }
        Some(docs)
    }

    /// Verifies a candidate against its current contents. Returns `None` if it must be skipped.
    fn match_and_score(
        &mut self,
        view: IndexView<'_>,
        id: DocId,
        budget: &mut WorkBudget,
    ) -> Option<Hit> {
        let Stage::Reading { version, known_score, .. } = self.stage else { return None };
        budget.spend(2);
        let score = match known_score {
            Some(score) if version == view.index.version() => score,
            // Skip documents that were added after planning: a key that was deleted and recreated
            // may already have been read under its old ID.
            _ if view.index.documents.get(id)?.since > version => return None,
            _ => self.ranking.selection.match_and_score(view, id, budget)?,
        };
        Some(Hit { id, score: self.ranking.shown_score(score) })
    }

    /// Loads the pipeline's inputs from a matching document.
    pub fn read(
        &self,
        view: IndexView<'_>,
        hit: Hit,
        budget: &mut WorkBudget,
    ) -> Result<Row, Error> {
        let mut row = Row::new(Vec::with_capacity(self.inputs.len()));
        // Created on first use, because some inputs do not need a lookup of the key.
        let mut source = None;
        for input in &self.inputs {
            budget.try_spend(2)?;
            let value = match input {
                InputSource::Score => Value::Number(hit.score),
                InputSource::MatchedTerms => self.matched_terms(view, hit.id, budget)?,
                InputSource::Distance(nth) => {
                    self.ranking.selection.targets[*nth].distance(view, hit.id, budget)
                }
                InputSource::Number(field) => {
                    view.index.postings.number(*field, hit.id).map_or(Value::Missing, Value::Number)
                }
                InputSource::Property { property, is_folded, column } => {
                    let field = column.map(|field| view.index.postings.field(field));
                    if let Some(value) = field.and_then(|field| field.read(hit.id)) {
                        budget.hold(value.heap_bytes())?;
                        row.values.push(value);
                        continue;
                    }

                    let source = source.get_or_insert_with(|| view.source(hit.id, budget));
                    match source.load(property, self.form, &mut budget.limit)? {
                        Value::Text(text) if *is_folded => Value::text(&fold(&text)),
                        value => value,
                    }
                }
            };
            row.values.push(value);
        }

        if self.loads_all {
            view.source(hit.id, budget).for_each_pair(
                self.form,
                budget,
                &mut |name, text, _| {
                    row.named.push((name.into(), Value::text(text)));
                    Ok(())
                },
            )?;
        }
        if source.is_some() || self.loads_all {
            budget.spend(LOOKUP_UNITS);
        }
        Ok(row)
    }

    fn matched_terms(
        &self,
        view: IndexView<'_>,
        id: DocId,
        budget: &mut WorkBudget,
    ) -> Result<Value, OverBudget> {
        let layout = view.index.layout();
        let matcher = &self.ranking.selection.matcher;
        let source = view.source(id, budget);

        let mut terms = std::collections::BTreeSet::new();
        for field in view.index.postings.text_fields().iter().map(|field| field.position) {
            let property = layout.field_property(field);
            let Value::Text(text) = source.load(&property, ValueForm::Array, &mut budget.limit)?
            else {
                continue;
            };
            let ranges = matcher.matching_words(&layout.definition, field, &text, budget)?;
            budget.try_spend(LOOKUP_UNITS + text.len() + 10 * ranges.len())?;
            terms.extend(ranges.into_iter().map(|range| Value::text(&term_of(&text[range]))));
        }
        Ok(Value::List(terms.into_iter().collect()))
    }
}
