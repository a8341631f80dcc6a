//! The functions of REDUCE. Each has a [`State`] in each group. A shard takes a state apart into
//! small *parts*, and the merger adds them to its own state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use base::rng::Rng;
use xxhash_rust::xxh3::xxh3_64;

use super::sorter::SortKey;
use super::statistics::{Spread, Sum};
use super::{tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::value::Value;

/// COUNT_DISTINCTISH keeps this many of the least hashes ("k minimum values"). It is exact for
/// fewer values, and has a standard error of 3 % for more.
const HASHES_KEPT: usize = 1024;
/// The least memory of a B-tree with an entry.
const ROOT_BYTES: usize = 11 * size_of::<(Value, Value)>();

#[derive(Clone, Copy)]
pub enum Function {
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
}

pub struct Reducer {
    pub function: Function,
    /// COUNT has none.
    pub column: Option<usize>,
    /// The BY of FIRST_VALUE.
    pub by: Option<SortKey>,
}

/// What all states of one GROUPBY share.
pub struct Context {
    pub bytes: usize,
    /// Work that is not yet taken from an allowance.
    pub units: usize,
    pub rng: Rng,
}

pub enum State {
    /// A count, a minimum or a maximum.
    Number(f64),
    Sum(Sum),
    Spread(Spread),
    /// The value of the best row, and the sort key of that row.
    First(Option<Box<[Value; 2]>>),
    Collection(Box<Collection>),
    /// The result or the last part is taken.
    Spent,
}

/// The state of a function that remembers many values.
#[derive(Default)]
pub struct Collection {
    /// For RANDOM_SAMPLE, random fractions with the sampled values. Otherwise, values or their
    /// hashes, each with the number of its occurrences.
    entries: BTreeMap<Value, Value>,
    occurrences: f64,
    /// The entries (for QUANTILE, the occurrences) that are already taken for the result.
    taken: f64,
    /// What the result needs of the taken entries.
    chosen: Vec<Value>,
}

impl Reducer {
    pub fn new_state(&self) -> State {
        match self.function {
            Function::Count => State::Number(0.0),
            Function::Min => State::Number(f64::INFINITY),
            Function::Max => State::Number(f64::NEG_INFINITY),
            Function::Sum | Function::Average => State::Sum(Sum::default()),
            Function::Deviation => State::Spread(Spread::default()),
            Function::FirstValue => State::First(None),
            Function::CountDistinct
            | Function::CountDistinctish
            | Function::Quantile(_)
            | Function::ToList
            | Function::RandomSample(_) => State::Collection(Box::default()),
        }
    }

    /// Each item of a list counts as a value, except for FIRST_VALUE.
    #[inline]
    pub fn add(&self, state: &mut State, row: &[Value], context: &mut Context) {
        context.units += 1;
        match (self.column, state) {
            (Some(column), state) => self.add_value(state, &row[column], row, context),
            (None, State::Number(count)) => *count += 1.0,
            (None, _) => unreachable!("only COUNT has no column"),
        }
    }

    fn add_value(&self, state: &mut State, value: &Value, row: &[Value], context: &mut Context) {
        context.units += 2 + value.heap_bytes() / BYTES_PER_UNIT;
        let numbers = value.items().iter().filter_map(Value::to_number);
        match state {
            State::Number(kept) => numbers.for_each(|number| self.fold(kept, number)),
            State::Sum(sum) => {
                numbers.for_each(|rounded| sum.merge(Sum { count: 1.0, rounded, error: 0.0 }));
            }
            State::Spread(spread) => {
                numbers.for_each(|mean| spread.merge(Spread { count: 1.0, mean, squares: 0.0 }));
            }
            State::First(best) => {
                let key = self.by.map_or(&Value::Null, |by| &row[by.column]);
                self.offer(best, value, key, context);
            }
            State::Collection(collection) => {
                value.items().iter().for_each(|item| collection.add(self.function, item, context));
            }
            State::Spent => unreachable!("results are taken after the last row"),
        }
    }

    /// Adds a result of [`State::take_part`]. Returns `None` if the part has a wrong shape.
    pub fn merge(&self, state: &mut State, part: &Value, context: &mut Context) -> Option<()> {
        use Value::Number;
        context.units += 4 + part.heap_bytes() / BYTES_PER_UNIT;
        match (state, part.items()) {
            (State::Number(kept), &[Number(number)]) => self.fold(kept, number),
            (State::Sum(sum), &[Number(count), Number(rounded), Number(error)]) => {
                sum.merge(Sum { count, rounded, error });
            }
            (State::Spread(spread), &[Number(count), Number(mean), Number(squares)]) => {
                spread.merge(Spread { count, mean, squares });
            }
            (State::First(best), [value, key]) => self.offer(best, value, key, context),
            (State::Collection(collection), [key, value]) => match (self.function, key, value) {
                (Function::RandomSample(size), &Number(fraction @ 0.0..=1.0), _) => {
                    collection.sample(fraction, value, size, context);
                }
                (Function::RandomSample(_), ..) => return None,
                (function, _, &Number(n)) => collection.count(function, key, n, context),
                _ => return None,
            },
            _ => return None,
        }
        Some(())
    }

    fn fold(&self, kept: &mut f64, number: f64) {
        *kept = match self.function {
            Function::Min => kept.min(number),
            Function::Max => kept.max(number),
            _ => *kept + number,
        };
    }

    fn offer(
        &self,
        best: &mut Option<Box<[Value; 2]>>,
        value: &Value,
        key: &Value,
        context: &mut Context,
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

    /// Makes one step toward the result. When it returns the result, the state is spent.
    pub fn finish_step(&self, state: &mut State, context: &mut Context) -> Option<Value> {
        let result = match state {
            State::Number(number) => Value::Number(*number),
            State::Sum(sum) if matches!(self.function, Function::Sum) => Value::Number(sum.total()),
            State::Sum(sum) => Value::Number(sum.total() / sum.count),
            State::Spread(spread) => Value::Number(spread.deviation()),
            State::First(Some(best)) => {
                context.bytes -= pair_bytes(&best[0], &best[1]);
                best[0].clone()
            }
            State::First(None) | State::Spent => Value::Null,
            State::Collection(collection) => collection.finish_step(self.function, context)?,
        };
        *state = State::Spent;
        Some(result)
    }
}

impl State {
    pub fn is_spent(&self) -> bool {
        matches!(self, State::Spent)
    }

    /// Removes a part: a number, or a list with the fields of a summary or of one entry.
    pub fn take_part(&mut self, context: &mut Context) -> Option<Value> {
        if let State::Collection(collection) = self
            && let Some((key, value)) = collection.pop_first(context)
        {
            return Some(Value::List([key, value].into()));
        }
        let list = |numbers: [f64; 3]| Value::List(numbers.map(Value::Number).into());
        match std::mem::replace(self, State::Spent) {
            State::Number(number) => Some(Value::Number(number)),
            State::Sum(sum) => Some(list([sum.count, sum.rounded, sum.error])),
            State::Spread(spread) => Some(list([spread.count, spread.mean, spread.squares])),
            State::First(Some(best)) => {
                context.bytes -= pair_bytes(&best[0], &best[1]);
                Some(Value::List((*best).into()))
            }
            State::First(None) | State::Collection(_) | State::Spent => None,
        }
    }
}

impl Collection {
    fn add(&mut self, function: Function, value: &Value, context: &mut Context) {
        match function {
            Function::RandomSample(size) => {
                self.sample(fraction(context.rng.next_u64()), value, size, context);
            }
            Function::CountDistinctish => {
                let mut bytes = Vec::with_capacity(16 + value.heap_bytes());
                value.encode_canonical(&mut bytes);
                // All nodes must compute the same hash.
                self.count(function, &Value::Number(fraction(xxh3_64(&bytes))), 1.0, context);
            }
            Function::Quantile(_) => {
                if let Some(number) = value.to_number() {
                    self.count(function, &Value::Number(number), 1.0, context);
                }
            }
            _ => self.count(function, value, 1.0, context),
        }
    }

    fn count(&mut self, function: Function, key: &Value, occurrences: f64, context: &mut Context) {
        self.occurrences += occurrences;
        let keep = match function {
            Function::CountDistinctish => HASHES_KEPT,
            _ => usize::MAX,
        };
        if let Some(Value::Number(sum)) = self.insert(key, &Value::Number(occurrences), context) {
            *sum += occurrences;
        }
        self.truncate(keep, context);
    }

    /// The values with the least random fractions are a uniform sample, also after a merge.
    fn sample(&mut self, mut fraction: f64, value: &Value, size: usize, context: &mut Context) {
        while self.insert(&Value::Number(fraction), value, context).is_some() {
            fraction = fraction.next_up();
        }
        self.truncate(size, context);
    }

    /// If the key is present, changes nothing and returns its value.
    fn insert(&mut self, key: &Value, value: &Value, context: &mut Context) -> Option<&mut Value> {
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

    fn truncate(&mut self, len: usize, context: &mut Context) {
        while self.entries.len() > len
            && let Some((key, value)) = self.entries.pop_last()
        {
            context.bytes -= self.root_bytes_if_empty() + pair_bytes(&key, &value);
        }
    }

    fn pop_first(&mut self, context: &mut Context) -> Option<(Value, Value)> {
        let (key, value) = self.entries.pop_first()?;
        context.bytes -= self.root_bytes_if_empty() + pair_bytes(&key, &value);
        context.units += 15;
        Some((key, value))
    }

    fn root_bytes_if_empty(&self) -> usize {
        if self.entries.is_empty() { ROOT_BYTES } else { 0 }
    }

    /// Takes one entry for each call, because even freeing all entries at once takes too long.
    fn finish_step(&mut self, function: Function, context: &mut Context) -> Option<Value> {
        let Some((key, value)) = self.pop_first(context) else {
            return Some(self.result(function));
        };
        self.taken += match (function, &value) {
            (Function::Quantile(_), Value::Number(occurrences)) => *occurrences,
            _ => 1.0,
        };
        match function {
            Function::Quantile(fraction)
                if self.chosen.is_empty() && self.taken / self.occurrences >= fraction =>
            {
                self.chosen.push(key);
            }
            Function::CountDistinctish if self.taken == HASHES_KEPT as f64 => self.chosen.push(key),
            Function::ToList => {
                self.chosen.reserve_exact(self.entries.len() + 1);
                self.chosen.push(key);
            }
            Function::RandomSample(_) => self.chosen.push(value),
            _ => {}
        }
        None
    }

    fn result(&mut self, function: Function) -> Value {
        match (function, self.chosen.first().and_then(Value::to_number)) {
            (Function::ToList | Function::RandomSample(_), _) => {
                Value::List(std::mem::take(&mut self.chosen).into())
            }
            (Function::Quantile(_), number) => Value::Number(number.unwrap_or(f64::NAN)),
            (Function::CountDistinctish, Some(greatest_hash)) => {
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
