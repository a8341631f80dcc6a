//! The GROUPBY stage.
//!
//! Groups are collected in a hash table. At the end of the input, they are sorted by their encoded
//! keys, so that the pages of a LIMIT are consistent no matter which node answers.
//!
//! A *partial group* is one shard's contribution to a group. Its row contains the GROUPBY values,
//! followed by the state of each reducer as a list of parts. A shard splits a large group across
//! several such rows.

use std::collections::BTreeMap;

use base::hash::hash;
use base::resp::Error;
use base::rng::Rng;
use storage::data::hashtable::{Entry, Table};

use super::collect::Collector;
use super::reducer::{Reducer, ReducerContext, ReducerState};
use super::{Row, malformed_row, tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::value::Value;
use crate::work::WorkBudget;

/// The approximate maximum size of one reducer's state in a single row.
const PARTS_BYTES: usize = 16 << 10;

struct Group {
    /// The concatenated canonical encodings of the GROUPBY values.
    key: Box<[u8]>,
    states: Box<[ReducerState]>,
}

impl Entry for Group {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

/// Which part of the GROUPBY this node computes.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    /// The database is not sharded: rows go in, and finished groups come out.
    Whole,
    /// On a shard: rows go in, and partial groups come out.
    EmitsPartial,
    /// On the coordinator: partial groups go in, and finished groups come out.
    MergesPartial,
}

/// The columns of its input rows that a GROUPBY reads.
pub struct GroupColumns {
    /// The values by which it groups.
    pub keys: Vec<usize>,
    /// The values that its reducers read.
    pub arguments: Vec<usize>,
    /// The number of reducers, plus the number of columns that each COLLECT reads.
    pub reducers: usize,
}

/// The state of one GROUPBY. [`Self::add`] collects the groups, and [`Self::pop`] then emits them.
pub struct Grouper {
    /// The columns of the GROUPBY values in an input row.
    columns: Vec<usize>,
    reducers: Vec<Reducer>,
    mode: Mode,
    /// The groups while rows are being added.
    table: Table<Box<Group>>,
    /// The groups sorted by key. They move here from `table` after the end of the input.
    ordered: BTreeMap<Box<[u8]>, Box<[ReducerState]>>,
    /// If GROUPBY values are lists, the row joins one group for each combination of their items.
    /// This has the list positions of the next combination.
    positions: Vec<usize>,
    /// A reusable buffer for the key of the current row.
    key: Vec<u8>,
    /// The results that have been computed so far for the first group in `ordered`.
    results: Vec<Value>,
    context: ReducerContext,
    /// True until [`Self::take_total`] has reported the number of groups.
    sets_total: bool,
}

impl Grouper {
    pub fn new(columns: Vec<usize>, reducers: Vec<Reducer>, seed: u64) -> Self {
        Grouper {
            positions: vec![0; columns.len()],
            columns,
            reducers,
            mode: Mode::Whole,
            table: Table::new(),
            ordered: BTreeMap::new(),
            key: Vec::new(),
            results: Vec::new(),
            context: ReducerContext { bytes: 0, units: 0, rng: Rng::seeded(seed) },
            sets_total: true,
        }
    }

    pub fn emit_partial_groups(&mut self) {
        self.mode = Mode::EmitsPartial;
    }

    pub fn merge_partial_groups(&mut self) {
        self.mode = Mode::MergesPartial;
    }

    /// Adds a row to one group. Returns true if the row belongs to more groups, in which case the
    /// caller must pass it again.
    pub fn add(&mut self, row: &[Value], budget: &mut WorkBudget) -> Result<bool, Error> {
        self.key.clear();
        let has_more = if self.mode == Mode::MergesPartial {
            if row.len() != self.columns.len() + self.reducers.len() {
                return Err(malformed_row());
            }
            for key in &row[..self.columns.len()] {
                key.encode_canonical(&mut self.key);
            }
            false
        } else {
            self.encode_next_key(row)
        };

        let group = find_group(&mut self.table, &self.key, &self.reducers, &mut self.context);
        for (number, (reducer, state)) in self.reducers.iter().zip(&mut group.states).enumerate() {
            if self.mode == Mode::MergesPartial {
                for part in row[self.columns.len() + number].items() {
                    reducer.merge(state, part, &mut self.context).ok_or_else(malformed_row)?;
                }
            } else {
                budget
                    .try_spend(reducer.list_units(row) + std::mem::take(&mut self.context.units))?;
                reducer.add(state, row, &mut self.context);
            }
        }

        self.charge_lookup(budget);
        Ok(has_more)
    }

    /// Returns the columns that the stage reads.
    pub fn columns(&self) -> GroupColumns {
        let mut arguments = Vec::new();
        for reducer in &self.reducers {
            arguments.extend(reducer.columns());
        }
        arguments.sort_unstable();
        arguments.dedup();

        let collectors = self.reducers.iter().filter_map(|reducer| reducer.collector.as_ref());
        let reducers = self.reducers.len() + collectors.flat_map(Collector::columns).count();
        GroupColumns { keys: self.columns.clone(), arguments, reducers }
    }

    /// Adds `count` rows that have the GROUPBY values of `row`, and no lists. `load_arguments` must
    /// put the values that the reducers read from the next of them into `row`.
    pub fn add_all(
        &mut self,
        row: &mut [Value],
        count: usize,
        mut load_arguments: impl FnMut(&mut [Value]),
        budget: &mut WorkBudget,
    ) {
        assert!(self.mode != Mode::MergesPartial);
        self.key.clear();
        let has_more = self.encode_next_key(row);
        assert!(!has_more, "the row has no lists");

        let group = find_group(&mut self.table, &self.key, &self.reducers, &mut self.context);
        let mut reading = Vec::new();
        for (reducer, state) in self.reducers.iter().zip(&mut group.states) {
            if reducer.column.is_some() || reducer.collector.is_some() {
                reading.push((reducer, state));
            } else {
                state.count_rows(count);
            }
        }

        if !reading.is_empty() {
            for _ in 0..count {
                load_arguments(row);
                for (reducer, state) in &mut reading {
                    reducer.add(state, row, &mut self.context);
                }
            }
        }
        self.charge_lookup(budget);
    }

    /// Charges the lookup of the current key, and the work of the reducers.
    fn charge_lookup(&mut self, budget: &mut WorkBudget) {
        // A larger table misses the CPU caches more often, so the estimated cost grows with it.
        let lookup_units = 14 + (self.table.len() >> 10).min(40) + self.key.len() / BYTES_PER_UNIT;
        budget.spend(lookup_units + self.columns.len() + std::mem::take(&mut self.context.units));
    }

    /// Encodes the key for the next combination of list items, and advances `positions` like an
    /// odometer. Returns true if more combinations remain.
    fn encode_next_key(&mut self, row: &[Value]) -> bool {
        let mut carry = true;
        for (&column, position) in self.columns.iter().zip(&mut self.positions) {
            let items = row[column].items();
            items.get(*position).unwrap_or(&Value::Null).encode_canonical(&mut self.key);
            if carry {
                carry = *position + 1 >= items.len();
                *position = if carry { 0 } else { *position + 1 };
            }
        }
        !carry
    }

    /// Returns the number of groups on the first call, which becomes the total of the pipeline, and
    /// `None` afterwards.
    pub fn take_total(&mut self) -> Option<usize> {
        std::mem::take(&mut self.sets_total).then_some(self.table.len())
    }

    /// Does one bounded step of work toward the next output row, and returns the row if it is
    /// complete.
    pub fn pop(&mut self, budget: &mut WorkBudget) -> Option<Row> {
        // First move all groups from the hash table to the sorted tree.
        if self.table.buckets() > 0 {
            self.table.drain_step(1, |group| {
                budget.spend(2 * tree_units(self.ordered.len()));
                budget.spend(group.key.len() / BYTES_PER_UNIT);
                self.ordered.insert(group.key, group.states);
            });
            return None;
        }

        // Then finish the reducers of the first group, one at a time.
        let mut group = self.ordered.first_entry()?;
        if let Some(state) = group.get_mut().get_mut(self.results.len()) {
            self.results.extend(match self.mode {
                Mode::EmitsPartial => Some(take_parts(state, &mut self.context)),
                _ => self.reducers[self.results.len()].finish_step(state, &mut self.context),
            });
            budget.spend(std::mem::take(&mut self.context.units));
            return None;
        }

        // Finally, assemble the row. A partial group stays in the tree until all of its parts are
        // emitted.
        let mut key = &group.key()[..];
        budget.spend(50 + key.len() / BYTES_PER_UNIT);
        let mut values = Vec::with_capacity(self.columns.len() + self.results.len());
        // Only a list that is nested too deeply cannot be decoded.
        values.resize_with(self.columns.len(), || Value::decode(&mut key).unwrap_or(Value::Null));
        values.append(&mut self.results);
        if group.get().iter().all(ReducerState::is_consumed) {
            let (key, _) = group.remove_entry();
            self.context.bytes -= group_bytes(&key, &self.reducers);
        }
        Some(Row::new(values))
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty() && self.ordered.is_empty()
    }

    pub fn heap_bytes(&self) -> usize {
        self.context.bytes
    }
}

/// Returns the group with this key, which is created if necessary.
fn find_group<'t>(
    table: &'t mut Table<Box<Group>>,
    key: &[u8],
    reducers: &[Reducer],
    context: &mut ReducerContext,
) -> &'t mut Group {
    let hash = hash(key);
    if table.get(hash, key).is_none() {
        let states: Box<[ReducerState]> = reducers.iter().map(Reducer::new_state).collect();
        context.bytes += group_bytes(key, reducers);
        context.units += 30 + 4 * states.len();
        table.insert(hash, Box::new(Group { key: key.into(), states }));
    }
    table.get_mut(hash, key).expect("the group exists")
}

/// Estimates the memory of a group, including its entry in the table or the tree.
fn group_bytes(key: &[u8], reducers: &[Reducer]) -> usize {
    tree_entry_bytes::<Group>()
        + key.len()
        + reducers.iter().map(Reducer::state_bytes).sum::<usize>()
}

/// Removes about [`PARTS_BYTES`] of parts from a reducer's state, and returns them as a list.
fn take_parts(state: &mut ReducerState, context: &mut ReducerContext) -> Value {
    let mut parts = Vec::new();
    let mut bytes = 0;
    while bytes < PARTS_BYTES
        && let Some(part) = state.take_part(context)
    {
        bytes += size_of::<Value>() + part.heap_bytes();
        parts.push(part);
    }
    context.units += 10 * parts.len();
    Value::List(parts.into())
}
