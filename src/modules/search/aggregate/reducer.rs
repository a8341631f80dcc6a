//! The REDUCE functions. Each reducer has one [`ReducerState`] per group. To combine the states of
//! several shards, each shard breaks its state up into small *parts*, which the coordinator adds to
//! its own state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use base::rng::Rng;
use xxhash_rust::xxh3::xxh3_64;

use super::collect::{Collected, Collector};
use super::sorter::SortKey;
use super::statistics::{Sum, Variance};
use super::{tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::value::Value;

/// COUNT_DISTINCTISH keeps this many of the smallest hashes (the "k minimum values" sketch). It is
/// exact for fewer distinct values, and has a standard error of 3% for more.
const HASHES_KEPT: usize = 1024;
/// The minimum size of a non-empty B-tree: one node with room for 11 entries.
const ROOT_BYTES: usize = 11 * size_of::<(Value, Value)>();

#[derive(Clone, Copy)]
pub enum ReduceFunction {
    Count,
    CountDistinct,
    CountDistinctish,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    /// The fraction is from 0 to 1.
    Quantile(f64),
    ToList,
    FirstValue,
    RandomSample(usize),
    Collect,
}

/// One REDUCE clause, with its properties resolved to columns.
pub struct Reducer {
    pub function: ReduceFunction,
    /// The input column. `None` for COUNT and COLLECT.
    pub column: Option<usize>,
    /// The BY of FIRST_VALUE.
    pub by: Option<SortKey>,
    /// Set for COLLECT.
    pub collector: Option<Collector>,
}

/// The memory accounting, work accounting and random numbers that all states of one GROUPBY share.
pub struct ReducerContext {
    pub bytes: usize,
    /// Work that has not been charged to a budget yet.
    pub units: usize,
    pub rng: Rng,
}

/// What one reducer has accumulated for one group.
pub enum ReducerState {
    /// A count, a minimum or a maximum.
    Number(f64),
    Sum(Sum),
    Variance(Variance),
    /// The value of the best row, and the sort key of that row.
    First(Option<Box<[Value; 2]>>),
    Collection(Box<Collection>),
    Collected(Box<Collected>),
    /// The result or the last part has been taken.
    Consumed,
}

/// The state of a function that remembers many values.
#[derive(Default)]
pub struct Collection {
    /// For RANDOM_SAMPLE, maps random fractions to the sampled values. For the other functions,
    /// maps each value (or its hash) to its number of occurrences.
    entries: BTreeMap<Value, Value>,
    /// The number of values counted, including duplicates.
    occurrences: f64,
    /// The number of entries (for QUANTILE, of occurrences) consumed so far while computing the
    /// result.
    taken: f64,
    /// The consumed keys or values that are needed for the result.
    chosen: Vec<Value>,
}

impl Reducer {
    pub fn new_state(&self) -> ReducerState {
        match self.function {
            ReduceFunction::Count => ReducerState::Number(0.0),
            ReduceFunction::Min => ReducerState::Number(f64::INFINITY),
            ReduceFunction::Max => ReducerState::Number(f64::NEG_INFINITY),
            ReduceFunction::Sum | ReduceFunction::Average => ReducerState::Sum(Sum::default()),
            ReduceFunction::Deviation => ReducerState::Variance(Variance::default()),
            ReduceFunction::FirstValue => ReducerState::First(None),
            ReduceFunction::CountDistinct
            | ReduceFunction::CountDistinctish
            | ReduceFunction::Quantile(_)
            | ReduceFunction::ToList
            | ReduceFunction::RandomSample(_) => ReducerState::Collection(Box::default()),
            ReduceFunction::Collect => ReducerState::Collected(Box::default()),
        }
    }

    /// Iterates over the columns that the reducer reads.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        let collected = self.collector.iter().flat_map(Collector::columns);
        self.column.into_iter().chain(self.by.map(|by| by.column)).chain(collected)
    }

    /// Returns the memory of [`Self::new_state`].
    pub fn state_bytes(&self) -> usize {
        use ReduceFunction::{CountDistinct, CountDistinctish, Quantile, RandomSample, ToList};
        let collects = matches!(
            self.function,
            CountDistinct | CountDistinctish | Quantile(_) | ToList | RandomSample(_)
        );
        let collected = if self.collector.is_some() { size_of::<Collected>() } else { 0 };
        size_of::<ReducerState>() + if collects { size_of::<Collection>() } else { collected }
    }

    fn collector(&self) -> &Collector {
        self.collector.as_ref().expect("only COLLECT has this state")
    }

    /// Returns the least that [`Self::add`] costs if the row has a list, which may be long.
    #[inline]
    pub fn list_units(&self, row: &[Value]) -> usize {
        const ITEM_UNITS: usize = 16;
        match self.column.map(|column| &row[column]) {
            Some(Value::List(items)) => ITEM_UNITS * items.len(),
            _ => 0,
        }
    }

    /// Adds a row to a state. Each item of a list counts as a separate value, except for
    /// FIRST_VALUE.
    #[inline]
    pub fn add(&self, state: &mut ReducerState, row: &[Value], context: &mut ReducerContext) {
        if let ReducerState::Collected(rows) = state {
            self.collector().add(rows, row, context);
            return;
        }

        context.units += 1;
        match (self.column, state) {
            (Some(column), state) => self.add_value(state, &row[column], row, context),
            (None, state) => state.count_rows(1),
        }
    }

    fn add_value(
        &self,
        state: &mut ReducerState,
        value: &Value,
        row: &[Value],
        context: &mut ReducerContext,
    ) {
        context.units += 2 + value.heap_bytes() / BYTES_PER_UNIT;
        let numbers = value.items().iter().filter_map(Value::to_number);
        match state {
            ReducerState::Number(kept) => {
                for number in numbers {
                    self.fold(kept, number);
                }
            }
            ReducerState::Sum(sum) => {
                for number in numbers {
                    sum.merge(Sum { count: 1.0, rounded: number, error: 0.0 });
                }
            }
            ReducerState::Variance(variance) => {
                for number in numbers {
                    variance.merge(Variance { count: 1.0, mean: number, squares: 0.0 });
                }
            }
            ReducerState::First(best) => {
                let key = self.by.map_or(&Value::Null, |by| &row[by.column]);
                self.offer(best, value, key, context);
            }
            ReducerState::Collection(collection) => {
                for item in value.items() {
                    collection.add(self.function, item, context);
                }
            }
            ReducerState::Collected(_) => unreachable!("COLLECT has no column"),
            ReducerState::Consumed => unreachable!("results are taken after the last row"),
        }
    }

    /// Merges a part that [`ReducerState::take_part`] produced. Returns `None` if it is malformed.
    pub fn merge(
        &self,
        state: &mut ReducerState,
        part: &Value,
        context: &mut ReducerContext,
    ) -> Option<()> {
        use Value::Number;
        context.units += 4 + part.heap_bytes() / BYTES_PER_UNIT;
        match (state, part.items()) {
            (ReducerState::Number(kept), &[Number(number)]) => self.fold(kept, number),
            (ReducerState::Sum(sum), &[Number(count), Number(rounded), Number(error)]) => {
                sum.merge(Sum { count, rounded, error });
            }
            (ReducerState::Variance(variance), &[Number(count), Number(mean), Number(squares)]) => {
                variance.merge(Variance { count, mean, squares });
            }
            (ReducerState::First(best), [value, key]) => self.offer(best, value, key, context),
            (ReducerState::Collected(rows), items) => {
                self.collector().merge(rows, items, context)?
            }
            (ReducerState::Collection(collection), [key, value]) => {
                match (self.function, key, value) {
                    (ReduceFunction::RandomSample(size), &Number(fraction @ 0.0..=1.0), _) => {
                        collection.sample(fraction, value, size, context);
                    }
                    (ReduceFunction::RandomSample(_), ..) => return None,
                    (function, _, &Number(occurrences)) => {
                        collection.count(function, key, occurrences, context)
                    }
                    _ => return None,
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Combines `number` into a minimum, a maximum or a count.
    fn fold(&self, kept: &mut f64, number: f64) {
        *kept = match self.function {
            ReduceFunction::Min => kept.min(number),
            ReduceFunction::Max => kept.max(number),
            _ => *kept + number,
        };
    }

    /// FIRST_VALUE: keeps `value` if it is the first, or if its sort key is better than the best so
    /// far.
    fn offer(
        &self,
        best: &mut Option<Box<[Value; 2]>>,
        value: &Value,
        key: &Value,
        context: &mut ReducerContext,
    ) {
        if let Some([best_value, best_key]) = best.as_deref() {
            context.units += key.heap_bytes() / BYTES_PER_UNIT;
            if self.by.is_none_or(|by| key.order(best_key, by.descending).is_ge()) {
                return;
            }
            context.bytes -= pair_bytes(best_value, best_key);
        }

        context.bytes += pair_bytes(value, key);
        let value = if value.exists() { value.clone() } else { Value::Null };
        *best = Some(Box::new([value, key.clone()]));
    }

    /// Does one bounded step toward the result. Once it returns the result, the state is consumed.
    pub fn finish_step(
        &self,
        state: &mut ReducerState,
        context: &mut ReducerContext,
    ) -> Option<Value> {
        let result = match state {
            ReducerState::Number(number) => Value::Number(*number),
            ReducerState::Sum(sum) if matches!(self.function, ReduceFunction::Sum) => {
                Value::Number(sum.total())
            }
            ReducerState::Sum(sum) => Value::Number(sum.total() / sum.count),
            ReducerState::Variance(variance) => Value::Number(variance.deviation()),
            ReducerState::First(Some(best)) => {
                context.bytes -= pair_bytes(&best[0], &best[1]);
                best[0].clone()
            }
            ReducerState::First(None) | ReducerState::Consumed => Value::Null,
            ReducerState::Collected(rows) => self.collector().finish_step(rows, context)?,
            ReducerState::Collection(collection) => {
                collection.finish_step(self.function, context)?
            }
        };
        *state = ReducerState::Consumed;
        Some(result)
    }
}

impl ReducerState {
    /// Adds rows to the state of a reducer that reads no column.
    #[inline]
    pub fn count_rows(&mut self, rows: usize) {
        let ReducerState::Number(count) = self else { unreachable!("only COUNT has no column") };
        *count += rows as f64;
    }

    pub fn is_consumed(&self) -> bool {
        matches!(self, ReducerState::Consumed)
    }

    /// Removes the next part of the state: a number, or a list with the fields of a summary or of
    /// one collection entry.
    pub fn take_part(&mut self, context: &mut ReducerContext) -> Option<Value> {
        if let ReducerState::Collection(collection) = self
            && let Some((key, value)) = collection.pop_first(context)
        {
            return Some(Value::List([key, value].into()));
        }

        if let ReducerState::Collected(rows) = self
            && let Some(part) = rows.take_part(context)
        {
            return Some(part);
        }

        let list = |numbers: [f64; 3]| Value::List(numbers.map(Value::Number).into());
        match std::mem::replace(self, ReducerState::Consumed) {
            ReducerState::Number(number) => Some(Value::Number(number)),
            ReducerState::Sum(sum) => Some(list([sum.count, sum.rounded, sum.error])),
            ReducerState::Variance(variance) => {
                Some(list([variance.count, variance.mean, variance.squares]))
            }
            ReducerState::First(Some(best)) => {
                context.bytes -= pair_bytes(&best[0], &best[1]);
                Some(Value::List((*best).into()))
            }
            ReducerState::First(None)
            | ReducerState::Collection(_)
            | ReducerState::Collected(_)
            | ReducerState::Consumed => None,
        }
    }
}

impl Collection {
    fn add(&mut self, function: ReduceFunction, value: &Value, context: &mut ReducerContext) {
        match function {
            ReduceFunction::RandomSample(size) => {
                self.sample(fraction(context.rng.next_u64()), value, size, context);
            }
            ReduceFunction::CountDistinctish => {
                let mut bytes = Vec::with_capacity(16 + value.heap_bytes());
                value.encode_canonical(&mut bytes);
                // Use an unseeded hash, because all shards must compute the same one.
                self.count(function, &Value::Number(fraction(xxh3_64(&bytes))), 1.0, context);
            }
            ReduceFunction::Quantile(_) => {
                if let Some(number) = value.to_number() {
                    self.count(function, &Value::Number(number), 1.0, context);
                }
            }
            _ => self.count(function, value, 1.0, context),
        }
    }

    /// Records more occurrences of a value, or of its hash for COUNT_DISTINCTISH.
    fn count(
        &mut self,
        function: ReduceFunction,
        key: &Value,
        occurrences: f64,
        context: &mut ReducerContext,
    ) {
        self.occurrences += occurrences;
        let keep = match function {
            ReduceFunction::CountDistinctish => HASHES_KEPT,
            _ => usize::MAX,
        };
        if let Some(Value::Number(sum)) = self.insert(key, &Value::Number(occurrences), context) {
            *sum += occurrences;
        }
        self.truncate(keep, context);
    }

    /// Keeps the `size` values with the smallest random fractions. They form a uniform sample, and
    /// still do after a merge.
    fn sample(
        &mut self,
        mut fraction: f64,
        value: &Value,
        size: usize,
        context: &mut ReducerContext,
    ) {
        // The fractions are the keys of the map, so on a collision try the next larger float.
        while self.insert(&Value::Number(fraction), value, context).is_some() {
            fraction = fraction.next_up();
        }
        self.truncate(size, context);
    }

    /// Inserts an entry. If the key is already present, changes nothing and returns its value.
    fn insert(
        &mut self,
        key: &Value,
        value: &Value,
        context: &mut ReducerContext,
    ) -> Option<&mut Value> {
        context.units += 2 * tree_units(self.entries.len());
        let root_bytes = self.root_bytes_if_empty();
        match self.entries.entry(key.clone()) {
            Entry::Occupied(entry) => Some(entry.into_mut()),
            Entry::Vacant(entry) => {
                context.bytes += root_bytes + pair_bytes(key, value);
                entry.insert(value.clone());
                None
            }
        }
    }

    fn truncate(&mut self, len: usize, context: &mut ReducerContext) {
        while self.entries.len() > len
            && let Some((key, value)) = self.entries.pop_last()
        {
            context.bytes -= self.root_bytes_if_empty() + pair_bytes(&key, &value);
        }
    }

    fn pop_first(&mut self, context: &mut ReducerContext) -> Option<(Value, Value)> {
        let (key, value) = self.entries.pop_first()?;
        context.bytes -= self.root_bytes_if_empty() + pair_bytes(&key, &value);
        context.units += 15;
        Some((key, value))
    }

    fn root_bytes_if_empty(&self) -> usize {
        if self.entries.is_empty() { ROOT_BYTES } else { 0 }
    }

    /// Consumes one entry per call, because even just freeing all entries at once would take too
    /// long. Returns the result when none are left.
    fn finish_step(
        &mut self,
        function: ReduceFunction,
        context: &mut ReducerContext,
    ) -> Option<Value> {
        let Some((key, value)) = self.pop_first(context) else {
            return Some(self.result(function));
        };

        self.taken += match (function, &value) {
            (ReduceFunction::Quantile(_), Value::Number(occurrences)) => *occurrences,
            _ => 1.0,
        };
        match function {
            ReduceFunction::Quantile(fraction)
                if self.chosen.is_empty() && self.taken / self.occurrences >= fraction =>
            {
                self.chosen.push(key);
            }
            ReduceFunction::CountDistinctish if self.taken == HASHES_KEPT as f64 => {
                self.chosen.push(key)
            }
            ReduceFunction::ToList => {
                self.chosen.reserve_exact(self.entries.len() + 1);
                self.chosen.push(key);
            }
            ReduceFunction::RandomSample(_) => self.chosen.push(value),
            _ => {}
        }
        None
    }

    fn result(&mut self, function: ReduceFunction) -> Value {
        match (function, self.chosen.first().and_then(Value::to_number)) {
            (ReduceFunction::ToList | ReduceFunction::RandomSample(_), _) => {
                Value::List(std::mem::take(&mut self.chosen).into())
            }
            (ReduceFunction::Quantile(_), number) => Value::Number(number.unwrap_or(f64::NAN)),
            (ReduceFunction::CountDistinctish, Some(greatest_hash)) => {
                // If the k-th smallest of n uniform hashes is h, then n is about (k - 1) / h.
                Value::Number(((self.taken - 1.0) / greatest_hash).round().max(self.taken))
            }
            _ => Value::Number(self.taken),
        }
    }
}

/// Turns random bits into a number from 0 to 1.
fn fraction(bits: u64) -> f64 {
    bits as f64 / u64::MAX as f64
}

fn pair_bytes(a: &Value, b: &Value) -> usize {
    tree_entry_bytes::<(Value, Value)>() + a.heap_bytes() + b.heap_bytes()
}
