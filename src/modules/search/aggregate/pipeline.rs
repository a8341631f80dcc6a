//! Moves one row at a time through the stages.

use base::resp::{Error, Reply};

use super::grouper::Grouper;
use super::sorter::Sorter;
use super::{Input, Name, Row, malformed_row};
use crate::expression::{BYTES_PER_UNIT, Expression, MATCHED_TERMS};
use crate::value::Value;
use crate::work::Allowance;

/// APPLY cannot make a row bigger than this.
const ROW_BYTES_MAX: usize = 64 << 20;
/// Values up to this size cannot add up to a big row, because the steps are limited.
const SMALL_VALUE_BYTES: usize = 1024;

#[derive(Debug)]
pub enum Poll {
    Row(Row),
    /// The caller must call [`Pipeline::push`] or [`Pipeline::end_input`].
    NeedsInput,
    /// The allowance is spent.
    Pending,
    /// With a LIMIT, this can come before the end of the input.
    Done,
}

pub(super) enum Stage {
    Apply {
        expression: Expression,
        column: usize,
    },
    Filter(Expression),
    /// With `counts_all`, the rows beyond the limit are still read, for the total.
    Limit {
        skip: usize,
        take: usize,
        counts_all: bool,
    },
    Sort(Sorter),
    Group(Grouper),
    /// The first stage of a merger. It checks the rows of the shards.
    Receive,
}

/// The columns at both ends of a pipeline.
#[derive(Default)]
pub(super) struct Layout {
    pub inputs: Vec<Input>,
    /// The column of each input, in ascending order. APPLY fills the columns between them.
    pub input_columns: Vec<usize>,
    /// The number of columns before the first GROUPBY.
    pub width: usize,
    pub loads_all: bool,
    pub output: Vec<Name>,
}

/// Where the next row comes from.
#[derive(Clone, Copy, PartialEq)]
enum Feed {
    Input,
    /// The stage with this number gets no more rows, and gives out those that it has kept.
    Stage(usize),
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Whole,
    /// If a shard sends fewer rows than it counts, it ends with a *trailer*: a row with one more
    /// column, which has the difference.
    Shard {
        sent: usize,
    },
    Merger,
}

/// Dropping a pipeline takes time in proportion to its [`Pipeline::heap_bytes`].
pub struct Pipeline {
    layout: Layout,
    stages: Vec<Stage>,
    role: Role,
    feed: Feed,
    /// A row, and the number of the stage that gets it next.
    moving: Option<(Row, usize)>,
    total: usize,
}

impl Pipeline {
    pub(super) fn new(layout: Layout, stages: Vec<Stage>) -> Self {
        Pipeline { layout, stages, role: Role::Whole, feed: Feed::Input, moving: None, total: 0 }
    }

    /// Keeps the part of an unused pipeline that a shard runs. Its rows are only for a merger.
    pub fn into_shard(mut self) -> Self {
        self.stages.truncate(self.first_merged_stage() + 1);
        match self.stages.last_mut() {
            Some(Stage::Limit { skip, take, .. }) => {
                *take = take.saturating_add(std::mem::take(skip));
            }
            Some(Stage::Group(grouper)) => grouper.give_partial_groups(),
            _ => {}
        }
        Pipeline { role: Role::Shard { sent: 0 }, ..self }
    }

    /// Keeps the part of an unused pipeline that takes the rows of all shards, in any order.
    pub fn into_merger(mut self) -> Self {
        self.stages.drain(..self.first_merged_stage());
        match self.stages.first_mut() {
            Some(Stage::Group(grouper)) => grouper.take_partial_groups(),
            _ => self.stages.insert(0, Stage::Receive),
        }
        Pipeline { role: Role::Merger, ..self }
    }

    fn first_merged_stage(&self) -> usize {
        let is_row_wise = |stage: &&Stage| matches!(stage, Stage::Apply { .. } | Stage::Filter(_));
        self.stages.iter().take_while(is_row_wise).count()
    }

    /// What [`Row::values`] must have for each document.
    pub fn inputs(&self) -> &[Input] {
        &self.layout.inputs
    }

    /// Whether [`Row::named`] must have the whole document.
    pub fn loads_all(&self) -> bool {
        self.layout.loads_all
    }

    /// Takes one row, at the start or after [`Poll::NeedsInput`].
    pub fn push(&mut self, mut row: Row) {
        assert!(self.feed == Feed::Input && self.moving.is_none(), "no input is needed");
        debug_assert!(self.role == Role::Merger || row.values.len() == self.layout.inputs.len());
        if self.role != Role::Merger && row.values.len() < self.layout.width {
            row.values.resize(self.layout.width, Value::Missing);
            for (input, &column) in self.layout.input_columns.iter().enumerate().rev() {
                row.values.swap(input, column);
            }
        }
        self.total = self.total.saturating_add(1);
        self.moving = Some((row, 0));
    }

    pub fn end_input(&mut self) {
        if self.feed == Feed::Input {
            self.feed = Feed::Stage(0);
        }
    }

    /// Works until it has a row or needs one. An error ends the query.
    pub fn poll(&mut self, allowance: &mut Allowance) -> Result<Poll, Error> {
        while !allowance.is_spent() {
            match (self.moving.take(), self.feed) {
                (Some((row, at)), _) if at == self.stages.len() => {
                    if let Role::Shard { sent } = &mut self.role {
                        *sent += 1;
                    }
                    allowance.spend(4 + row.heap_bytes() / BYTES_PER_UNIT);
                    return Ok(Poll::Row(row));
                }
                (Some((row, at)), _) => self.pass(row, at, allowance)?,
                (None, Feed::Input) => return Ok(Poll::NeedsInput),
                (None, Feed::Stage(at)) if at == self.stages.len() => return Ok(self.finish()),
                (None, Feed::Stage(at)) => self.draw(at, allowance),
            }
            allowance.spend(2);
        }
        Ok(Poll::Pending)
    }

    fn pass(&mut self, mut row: Row, at: usize, allowance: &mut Allowance) -> Result<(), Error> {
        match &mut self.stages[at] {
            Stage::Apply { expression, column } => {
                let value = expression.eval_within(&row.values, allowance)?;
                set_column(&mut row, *column, value, allowance)?;
                self.moving = Some((row, at + 1));
            }
            Stage::Filter(expression) => {
                if expression.eval_within(&row.values, allowance)?.is_true() {
                    self.moving = Some((row, at + 1));
                } else {
                    self.total = self.total.saturating_sub(1);
                }
            }
            Stage::Limit { take: 0, .. } => {}
            Stage::Limit { skip: 0, take, counts_all } => {
                *take -= 1;
                if *take == 0 && !*counts_all {
                    self.feed = Feed::Stage(at);
                }
                self.moving = Some((row, at + 1));
            }
            Stage::Limit { skip, .. } => *skip -= 1,
            Stage::Sort(sorter) => sorter.add(row, allowance),
            Stage::Group(grouper) => {
                let has_more_groups = grouper.add(&row.values, allowance)?;
                if has_more_groups {
                    self.moving = Some((row, at));
                }
            }
            Stage::Receive => match row.values.get(self.layout.width..) {
                Some([]) => self.moving = Some((row, at + 1)),
                Some(&[Value::Number(unsent)]) => {
                    // The trailer itself was counted as a row.
                    self.total = (self.total - 1).saturating_add(unsent as usize);
                }
                _ => return Err(malformed_row()),
            },
        }
        Ok(())
    }

    /// Makes one step toward the next row that a stage has kept.
    fn draw(&mut self, at: usize, allowance: &mut Allowance) {
        let (is_empty, count, row) = match &mut self.stages[at] {
            Stage::Sort(rows) => (rows.is_empty(), rows.take_total(), rows.pop(allowance)),
            Stage::Group(groups) => (groups.is_empty(), groups.take_total(), groups.pop(allowance)),
            _ => (true, None, None),
        };
        if is_empty {
            self.feed = Feed::Stage(at + 1);
        }
        self.total = count.unwrap_or(self.total);
        self.moving = row.map(|row| (row, at + 1));
    }

    fn finish(&mut self) -> Poll {
        match self.role {
            Role::Shard { sent } if sent < self.total => {
                self.role = Role::Shard { sent: self.total };
                let mut trailer = vec![Value::Missing; self.layout.width];
                trailer.push(Value::Number((self.total - sent) as f64));
                Poll::Row(Row::new(trailer))
            }
            _ => Poll::Done,
        }
    }

    /// The first number of the reply: the documents that were read so far, or the groups of the
    /// last GROUPBY, without those that a FILTER has dropped.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Estimates the memory from a counter in each stage.
    pub fn heap_bytes(&self) -> usize {
        let stages = self.stages.iter().map(|stage| match stage {
            Stage::Apply { expression, .. } | Stage::Filter(expression) => expression.heap_bytes(),
            Stage::Sort(sorter) => sorter.heap_bytes(),
            Stage::Group(grouper) => grouper.heap_bytes(),
            Stage::Limit { .. } | Stage::Receive => 0,
        });
        size_of_val(&self.stages[..]) + stages.sum::<usize>()
    }

    /// Writes a row of the result as a map, without its missing properties.
    pub fn write_row(&self, row: &Row, reply: &mut Reply) {
        let columns =
            self.layout.output.iter().zip(&row.values).filter(|(name, value)| {
                !matches!(value, Value::Missing) && &name[..] != MATCHED_TERMS
            });
        let is_column = |name: &Name| columns.clone().any(|(column, _)| column == name);
        let named = row.named.iter().filter(|(name, _)| !is_column(name));
        let pairs = columns.clone().chain(named.map(|(name, value)| (name, value)));
        reply.map(pairs.clone().count());
        for (name, value) in pairs {
            reply.bulk(name);
            value.write(reply);
        }
    }
}

fn set_column(
    row: &mut Row,
    column: usize,
    value: Value,
    allowance: &mut Allowance,
) -> Result<(), Error> {
    let is_small = value.heap_bytes() <= SMALL_VALUE_BYTES;
    if row.values.len() <= column {
        row.values.resize(column + 1, Value::Missing);
    }
    row.values[column] = value;
    let bytes = if is_small { 0 } else { row.heap_bytes() };
    allowance.spend(bytes / BYTES_PER_UNIT);
    if bytes > ROW_BYTES_MAX {
        return Err(Error::Custom("APPLY makes a row too big".into()));
    }
    Ok(())
}
