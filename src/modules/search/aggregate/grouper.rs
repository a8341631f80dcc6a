//! GROUPBY collects its groups in a hash table. At the end of the input, it orders them by their
//! encoded keys. So the pages of a LIMIT fit together, whichever node answers.
//!
//! A *partial group* is one shard's share of a group. Its row has the GROUPBY values, and then the
//! state of each reducer. A shard sends a big group as several such rows.

use std::collections::BTreeMap;

use base::hash::hash;
use base::resp::Error;
use base::rng::Rng;
use storage::data::hashtable::{Entry, Table};

use super::reducer::{Context, Reducer, State};
use super::{Row, malformed_row, tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::value::Value;
use crate::work::Allowance;

/// A list of parts ends when it has about this size.
const PARTS_BYTES: usize = 16 << 10;

struct Group {
    /// The canonical binary forms of the keys.
    key: Box<[u8]>,
    states: Box<[State]>,
}

impl Entry for Group {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Whole,
    GivesPartial,
    TakesPartial,
}

pub struct Grouper {
    columns: Vec<usize>,
    reducers: Vec<Reducer>,
    mode: Mode,
    table: Table<Box<Group>>,
    ordered: BTreeMap<Box<[u8]>, Box<[State]>>,
    /// A row with lists as keys joins one group for each combination of their items. These are the
    /// positions of the next combination.
    positions: Vec<usize>,
    key: Vec<u8>,
    /// The finished values of the reducers of the first ordered group.
    results: Vec<Value>,
    context: Context,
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
            context: Context { bytes: 0, units: 0, rng: Rng::seeded(seed) },
            sets_total: true,
        }
    }

    pub fn give_partial_groups(&mut self) {
        self.mode = Mode::GivesPartial;
    }

    pub fn take_partial_groups(&mut self) {
        self.mode = Mode::TakesPartial;
    }

    /// Adds a row to one group. Returns true if the row must come again, for another group.
    pub fn add(&mut self, row: &[Value], allowance: &mut Allowance) -> Result<bool, Error> {
        self.key.clear();
        let has_more = if self.mode == Mode::TakesPartial {
            if row.len() != self.columns.len() + self.reducers.len() {
                return Err(malformed_row());
            }
            row[..self.columns.len()].iter().for_each(|key| key.encode_canonical(&mut self.key));
            false
        } else {
            self.encode_next_key(row)
        };
        let hash = hash(&self.key);
        let group = match self.table.get_mut(hash, &self.key) {
            Some(group) => group,
            None => {
                self.insert_group(hash);
                self.table.get_mut(hash, &self.key).expect("the group was inserted")
            }
        };
        for (number, (reducer, state)) in self.reducers.iter().zip(&mut group.states).enumerate() {
            if self.mode == Mode::TakesPartial {
                for part in row[self.columns.len() + number].items() {
                    reducer.merge(state, part, &mut self.context).ok_or_else(malformed_row)?;
                }
            } else {
                reducer.add(state, row, &mut self.context);
            }
        }
        let lookup = 14 + (self.table.len() >> 10).min(40) + self.key.len() / BYTES_PER_UNIT;
        allowance.spend(lookup + self.columns.len() + std::mem::take(&mut self.context.units));
        Ok(has_more)
    }

    /// Returns whether the row has more combinations.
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

    fn insert_group(&mut self, hash: u64) {
        let states: Box<[State]> = self.reducers.iter().map(Reducer::new_state).collect();
        self.context.bytes += group_bytes(&self.key, &states);
        self.context.units += 30;
        self.table.insert(hash, Box::new(Group { key: self.key[..].into(), states }));
    }

    /// Returns the new total of the pipeline, at most once.
    pub fn take_total(&mut self) -> Option<usize> {
        std::mem::take(&mut self.sets_total).then_some(self.table.len())
    }

    /// Makes one step toward the next row, and returns the row if it is complete.
    pub fn pop(&mut self, allowance: &mut Allowance) -> Option<Row> {
        if self.table.buckets() > 0 {
            self.table.drain_step(1, |group| {
                allowance.spend(2 * tree_units(self.ordered.len()));
                allowance.spend(group.key.len() / BYTES_PER_UNIT);
                self.ordered.insert(group.key, group.states);
            });
            return None;
        }
        let mut group = self.ordered.first_entry()?;
        if let Some(state) = group.get_mut().get_mut(self.results.len()) {
            self.results.extend(match self.mode {
                Mode::GivesPartial => Some(take_parts(state, &mut self.context)),
                _ => self.reducers[self.results.len()].finish_step(state, &mut self.context),
            });
            allowance.spend(std::mem::take(&mut self.context.units));
            return None;
        }
        let mut key = &group.key()[..];
        allowance.spend(50 + key.len() / BYTES_PER_UNIT);
        let mut values = Vec::with_capacity(self.columns.len() + self.results.len());
        // Only a list that is nested too deeply cannot be decoded.
        values.resize_with(self.columns.len(), || Value::decode(&mut key).unwrap_or(Value::Null));
        values.append(&mut self.results);
        if group.get().iter().all(State::is_spent) {
            let (key, states) = group.remove_entry();
            self.context.bytes -= group_bytes(&key, &states);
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

/// The share of the table or the tree is included.
fn group_bytes(key: &[u8], states: &[State]) -> usize {
    tree_entry_bytes::<Group>() + key.len() + size_of_val(states)
}

fn take_parts(state: &mut State, context: &mut Context) -> Value {
    let (mut parts, mut bytes) = (Vec::new(), 0);
    while bytes < PARTS_BYTES
        && let Some(part) = state.take_part(context)
    {
        bytes += size_of::<Value>() + part.heap_bytes();
        parts.push(part);
    }
    context.units += 10 * parts.len();
    Value::List(parts.into())
}
