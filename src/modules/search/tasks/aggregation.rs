//! FT.AGGREGATE. A part is the encoded rows of a shard's pipeline.
//!
//! A group cannot give a row back. So each document is read once, as it is at that step. As with
//! SCAN, a key that matches all the time counts exactly once, and any other key at most once.

use base::resp::{Cursor, Error, Protocol, Reply};
use roaring::bitmap::IntoIter;

use super::best::Hit;
use super::ranking::{Order, Ranking, SortKey};
use super::selection::{LOOKUP_UNITS, Selection};
use super::{Batches, CommonOptions, NO_VALUES, Role, Setup, Task, View, write_results};
use crate::aggregate::{self, Pipeline, Poll, Row, Steps};
use crate::expression::MATCHED_TERMS;
use crate::index::{Form, Layout, Loader, Property};
use crate::query::{Query, Scorer};
use crate::schema::arguments::count;
use crate::schema::text::{fold, term_of};
use crate::schema::{FieldFlags, KeyType};
use crate::value::Value;
use crate::work::Allowance;
use crate::{DocId, DocSet};

const SCORE: &[u8] = b"__score";
/// The defaults of WITHCURSOR, as in Redis. No cursor may be idle for longer.
const BATCH_ROWS: usize = 1000;
const IDLE_MS: usize = 300_000;

pub fn begin(mut args: Cursor<'_>, setup: Setup<'_>) -> Result<Box<dyn Task>, Error> {
    let (text, mut common) = (args.required()?, CommonOptions::new(&setup));
    let (mut steps, mut has_scores, mut cursor) = (Steps::default(), false, None);
    while args.remaining() > 0 {
        match () {
            () if args.take_word("ADDSCORES") => has_scores = true,
            () if args.take_word("WITHCURSOR") => {
                cursor = Some(parse_cursor(&mut args, setup.protocol)?)
            }
            () if steps.parse_step(&mut args)? => {}
            () => common.parse_next(&mut args)?,
        }
    }
    let layout = setup.index.layout();
    let query = Query::parse(text, &common.query, &layout.definition)?;
    let selection = Selection::new(query, setup.index, has_scores)?;
    let distances = selection.targets.iter().filter_map(|target| target.name.as_deref());
    let fields = layout.definition.fields.iter();
    let pipeline = steps.compile(&aggregate::Source {
        yielded: &Vec::from_iter(distances.chain(has_scores.then_some(SCORE))),
        fields: &Vec::from_iter(
            fields.map(|it| (&it.name[..], it.flags.contains(FieldFlags::SORTABLE))),
        ),
        params: &common.query.params,
        nearest: selection.query().knn.as_ref().map(|knn| (&knn.name[..], knn.k)),
        seed: setup.seed,
    })?;
    let is_array = common.query.dialect >= 3 && layout.definition.key_type == KeyType::Json;
    let reader = Reader {
        inputs: pipeline.inputs().iter().map(|it| Input::new(it, &selection, layout)).collect(),
        form: if is_array { Form::Array } else { Form::Typed },
        loads_all: pipeline.loads_all(),
        ranking: Ranking::new(selection, Order::ascending(SortKey::Score), usize::MAX),
        stage: Stage::Plans(DocSet::new()),
    };
    let (pipeline, cursor) = match setup.role {
        Role::Alone => (pipeline, cursor),
        Role::Shard => (pipeline.into_shard(), None),
        Role::Entry(_) => (pipeline.into_merger(), cursor),
    };
    let (role, timeout_ms) = (setup.role, common.timeout_ms);
    let rows = Reply { protocol: setup.protocol, ..Reply::default() };
    Ok(Box::new(Aggregation { reader, pipeline, role, cursor, timeout_ms, rows, row_count: 0 }))
}

/// `[COUNT count] [MAXIDLE milliseconds]`
fn parse_cursor(args: &mut Cursor<'_>, protocol: Protocol) -> Result<Batches, Error> {
    let (mut rows_max, mut idle_ms) = (0, 0);
    loop {
        match () {
            () if args.take_word("COUNT") => rows_max = count(args, "COUNT")?,
            () if args.take_word("MAXIDLE") => idle_ms = count(args, "MAXIDLE")?,
            () => break,
        }
    }
    let rows_max = if rows_max == 0 { BATCH_ROWS } else { rows_max };
    let idle_ms_max = if (1..IDLE_MS).contains(&idle_ms) { idle_ms } else { IDLE_MS } as u64;
    Ok(Batches { id: 0, rows_max, idle_ms_max, protocol, has_ended: false })
}

struct Aggregation {
    reader: Reader,
    pipeline: Pipeline,
    role: Role,
    cursor: Option<Batches>,
    timeout_ms: Option<u64>,
    /// The encoded rows of the next reply.
    rows: Reply,
    row_count: usize,
}

impl Task for Aggregation {
    fn advance(&mut self, view: View<'_>, allowance: &mut Allowance) -> Result<bool, Error> {
        if !matches!(self.role, Role::Entry(_)) && !self.reader.plan(view, allowance) {
            return Ok(false);
        }
        self.cursor.iter().for_each(|cursor| self.rows.protocol = cursor.protocol);
        while self.cursor.as_ref().is_none_or(|cursor| self.row_count < cursor.rows_max) {
            if allowance.is_spent() {
                return Ok(false);
            }
            match self.pipeline.poll(allowance)? {
                Poll::Row(row) => self.write_row(&row, allowance),
                Poll::NeedsInput => self.feed(view, allowance)?,
                Poll::Pending => return Ok(false),
                Poll::Done => {
                    self.cursor.iter_mut().for_each(|cursor| cursor.has_ended = true);
                    break;
                }
            }
        }
        Ok(true)
    }

    fn reply(&mut self, _: View<'_>, out: &mut Reply) {
        if matches!(self.role, Role::Shard) {
            return out.bulk_owned(std::mem::take(self.rows.output.tail()));
        }
        let size = (std::mem::take(&mut self.row_count), 1);
        write_results(out, self.pipeline.total(), size, &mut |out| {
            out.take_from(&mut self.rows.output)
        });
    }

    fn heap_bytes(&self) -> usize {
        let input = match &self.role {
            Role::Entry(parts) => parts.heap_bytes(),
            Role::Alone | Role::Shard => self.reader.ranking.heap_bytes(),
        };
        input + self.pipeline.heap_bytes() + self.rows.output.pending()
    }

    fn timeout_ms(&self) -> Option<u64> {
        self.timeout_ms
    }

    fn cursor(&mut self) -> Option<&mut Batches> {
        self.cursor.as_mut()
    }
}

impl Aggregation {
    fn feed(&mut self, view: View<'_>, allowance: &mut Allowance) -> Result<(), Error> {
        let row = match &mut self.role {
            Role::Entry(parts) => parts.next(Row::decode)?,
            Role::Alone | Role::Shard => match self.reader.next_candidate() {
                None => None,
                Some(id) => match self.reader.judge(view, id, allowance) {
                    None => return Ok(()),
                    Some(hit) => Some(self.reader.read(view, hit, allowance)?),
                },
            },
        };
        allowance.spend(10 + row.as_ref().map_or(0, Row::heap_bytes) / 8);
        match row {
            Some(row) => self.pipeline.push(row),
            None => self.pipeline.end_input(),
        }
        Ok(())
    }

    fn write_row(&mut self, row: &Row, allowance: &mut Allowance) {
        self.row_count += 1;
        allowance.spend(10 + row.heap_bytes() / 8);
        match (&self.role, self.rows.protocol) {
            (Role::Shard, _) => row.encode(self.rows.output.tail()),
            (_, Protocol::Resp2) => self.pipeline.write_row(row, &mut self.rows),
            (_, Protocol::Resp3) => {
                self.rows.raw(b"%2\r\n+extra_attributes\r\n");
                self.pipeline.write_row(row, &mut self.rows);
                self.rows.raw(NO_VALUES);
            }
        }
    }
}

/// Where a value for the pipeline comes from.
enum Input {
    Score,
    MatchedTerms,
    /// A position in [`Selection::targets`].
    Distance(usize),
    /// The position of a field that the postings have as a number.
    Number(usize),
    Property {
        property: Property,
        is_folded: bool,
    },
}

impl Input {
    fn new(input: &aggregate::Input, selection: &Selection, layout: &Layout) -> Input {
        match SortKey::named(&input.name, selection, layout) {
            Some(SortKey::Distance(nth)) => Input::Distance(nth),
            Some(SortKey::Number(field)) if input.from_index => Input::Number(field),
            Some(SortKey::Property { property, ignores_case }) => {
                Input::Property { property, is_folded: ignores_case && input.from_index }
            }
            None if *input.name == *SCORE => Input::Score,
            None if *input.name == *MATCHED_TERMS => Input::MatchedTerms,
            _ => Input::Property { property: layout.property(&input.name), is_folded: false },
        }
    }
}

enum Stage {
    /// These documents have changed since the beginning.
    Plans(DocSet),
    /// The candidates at this version of the index, and their score if all match with the same.
    Reads { queue: IntoIter, version: u64, known_score: Option<f64> },
}

/// Makes a row of each matching document.
struct Reader {
    /// It runs only for KNN and for relative scores. Other queries just use its selection.
    ranking: Ranking,
    stage: Stage,
    inputs: Vec<Input>,
    form: Form,
    loads_all: bool,
}

impl Reader {
    /// Returns whether the candidates are known.
    fn plan(&mut self, view: View<'_>, allowance: &mut Allowance) -> bool {
        let Stage::Plans(changed) = &mut self.stage else { return true };
        let selection = &mut self.ranking.selection;
        let (docs, is_exact): (DocSet, _);
        if selection.knn().is_some() || selection.query().scorer == Scorer::Bm25StdNorm {
            if !self.ranking.advance(view, allowance) {
                return false;
            }
            (docs, is_exact) = (self.ranking.hits().map(|(_, hit)| hit.id).collect(), true);
        } else {
            *changed |= view.changed;
            let Some(candidates) = selection.plan(view, allowance) else { return false };
            (docs, is_exact) =
                (candidates.docs | &*changed, candidates.is_exact && changed.is_empty());
        }
        let known_score = if is_exact { self.ranking.selection.common_score(view) } else { None };
        self.stage =
            Stage::Reads { queue: docs.into_iter(), version: view.index.version(), known_score };
        true
    }

    fn next_candidate(&mut self) -> Option<DocId> {
        if let Stage::Reads { queue, .. } = &mut self.stage { queue.next() } else { None }
    }

    fn judge(&mut self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> Option<Hit> {
        let Stage::Reads { version, known_score, .. } = self.stage else { return None };
        allowance.spend(2);
        let score = match known_score {
            Some(score) if version == view.index.version() => score,
            // A key that has come back may have been read under another number.
            _ if view.index.documents.get(id)?.since > version => return None,
            _ => self.ranking.selection.judge(view, id, allowance)?,
        };
        Some(Hit { id, score: self.ranking.shown_score(score) })
    }

    fn read(&self, view: View<'_>, hit: Hit, allowance: &mut Allowance) -> Result<Row, Error> {
        let mut row = Row::new(Vec::with_capacity(self.inputs.len()));
        let (mut loader, new_loader) = (None, || Loader::new(view.source(hit.id)));
        for input in &self.inputs {
            let value = match input {
                Input::Score => Value::Number(hit.score),
                Input::MatchedTerms => self.matched_terms(view, hit.id, allowance),
                Input::Distance(nth) => {
                    self.ranking.selection.targets[*nth].distance(view, hit.id, allowance)
                }
                Input::Number(field) => {
                    view.index.postings.number(*field, hit.id).map_or(Value::Missing, Value::Number)
                }
                Input::Property { property, is_folded } => match loader
                    .get_or_insert_with(new_loader)
                    .load(property, self.form, allowance)?
                {
                    Value::Text(text) if *is_folded => Value::text(&fold(&text)),
                    value => value,
                },
            };
            row.values.push(value);
        }
        if self.loads_all {
            view.source(hit.id).for_each_pair(self.form, &mut |name, text| {
                row.named.push((name.into(), Value::text(text)))
            });
        }
        allowance.spend(LOOKUP_UNITS);
        Ok(row)
    }

    fn matched_terms(&self, view: View<'_>, id: DocId, allowance: &mut Allowance) -> Value {
        let (layout, mut terms) = (view.index.layout(), std::collections::BTreeSet::new());
        for (field, _) in view.index.postings.text_fields() {
            let property = layout.property(&layout.definition.fields[field].name);
            let Value::Text(text) = view.source(id).load(&property, Form::Array) else { continue };
            let marks = self.ranking.selection.matcher.marks(&layout.definition, field, &text);
            terms.extend(marks.into_iter().map(|place| Value::text(&term_of(&text[place]))));
            allowance.spend(LOOKUP_UNITS + text.len());
        }
        Value::List(terms.into_iter().collect())
    }
}
