//! The reducer COLLECT, which returns the rows of a group as a list of maps:
//!
//! ```text
//! FIELDS *|count property... [DISTINCT] [SORTBY count property [ASC|DESC]...] [LIMIT offset count]
//! ```
//!
//! Rows with equal sort keys are ordered by their fields, so that the result does not depend on the
//! order in which shards or documents are read.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::reducer::ReducerContext;
use super::sorter::SortKey;
use super::steps::{NamedKey, parse_natural, parse_sort_keys, property};
use super::{PropertyName, tree_entry_bytes, tree_units};
use crate::expression::BYTES_PER_UNIT;
use crate::schema::arguments::keyword;
use crate::value::Value;

/// The minimum size of the two B-trees of a group that has entries.
const ROOT_BYTES: usize = 11 * (size_of::<Entry>() + size_of::<(Value, Entry)>());

/// The arguments of COLLECT.
#[derive(Default)]
pub(super) struct CollectOptions {
    /// `None` for all properties that the pipeline has at this step.
    pub fields: Option<Vec<PropertyName>>,
    pub sort_keys: Vec<NamedKey>,
    pub is_distinct: bool,
    pub skip: usize,
    pub take: usize,
}

impl CollectOptions {
    /// Returns `None` if the arguments are invalid.
    pub fn parse(mut words: &[&[u8]]) -> Option<CollectOptions> {
        let mut options = CollectOptions { take: usize::MAX, ..CollectOptions::default() };
        let mut seen = BTreeSet::new();
        while let Some(word) = words.split_off_first() {
            let option = keyword(word);
            match &option[..] {
                "FIELDS" if *words.first()? == b"*" => words = &words[1..],
                "FIELDS" => match take_counted(&mut words)? {
                    [b"*"] => {}
                    names => options.fields = Some(names.iter().copied().map(property).collect()),
                },
                "DISTINCT" => options.is_distinct = true,
                "SORTBY" => options.sort_keys = parse_sort_keys(take_counted(&mut words)?),
                "LIMIT" => {
                    options.skip = parse_natural(words.split_off_first()?)?;
                    options.take = parse_natural(words.split_off_first()?)?;
                }
                _ => return None,
            }
            if !seen.insert(option) {
                return None;
            }
        }
        if seen.contains("FIELDS") { Some(options) } else { None }
    }
}

/// Consumes a positive count, and returns that many words.
fn take_counted<'a, 'w>(words: &mut &'a [&'w [u8]]) -> Option<&'a [&'w [u8]]> {
    let count = parse_natural(words.split_off_first()?).filter(|&count| count > 0)?;
    words.split_off(..count)
}

/// A COLLECT clause, with its properties resolved to columns.
pub struct Collector {
    pub fields: Vec<(PropertyName, usize)>,
    pub sort_keys: Vec<SortKey>,
    pub is_distinct: bool,
    pub skip: usize,
    pub take: usize,
}

/// A value with the direction of its sort key.
#[derive(Clone, PartialEq, Eq)]
struct SortValue {
    value: Value,
    is_descending: bool,
}

impl Ord for SortValue {
    fn cmp(&self, other: &Self) -> Ordering {
        self.value.order(&other.value, self.is_descending)
    }
}

impl PartialOrd for SortValue {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    sort_values: Vec<SortValue>,
    /// The map that the result contains.
    map: Value,
    /// Keeps equal rows apart.
    arrival: u64,
}

impl Entry {
    /// Includes the copy in [`Collected::best`].
    fn heap_bytes(&self) -> usize {
        let sort_values = self.sort_values.iter().map(|sorted| sorted.value.heap_bytes());
        let own = tree_entry_bytes::<Entry>() + size_of_val(&self.sort_values[..]);
        2 * own + sort_values.sum::<usize>() + self.map.heap_bytes()
    }
}

/// What a [`Collector`] has kept for one group: the first `skip + take` rows in its order.
#[derive(Default)]
pub struct Collected {
    entries: BTreeSet<Entry>,
    /// For DISTINCT, the entry of each map.
    best: BTreeMap<Value, Entry>,
    arrivals: u64,
    /// The number of entries that have been consumed for the result, and the maps among them.
    consumed: usize,
    result: Vec<Value>,
}

impl Collector {
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        let fields = self.fields.iter().map(|(_, column)| *column);
        fields.chain(self.sort_keys.iter().map(|key| key.column))
    }

    pub fn add(&self, state: &mut Collected, row: &[Value], context: &mut ReducerContext) {
        let mut pairs = Vec::new();
        for (name, column) in &self.fields {
            if !matches!(row[*column], Value::Missing) {
                pairs.extend([Value::Text(name.clone()), row[*column].clone()]);
            }
        }

        context.units += self.fields.len();
        let sort_values = self.sort_keys.iter().map(|key| &row[key.column]);
        self.insert(state, Value::Map(pairs.into()), sort_values, context);
    }

    /// Merges the items of a part from [`Collected::take_part`]. Returns `None` if it is malformed.
    pub fn merge(
        &self,
        state: &mut Collected,
        part: &[Value],
        context: &mut ReducerContext,
    ) -> Option<()> {
        let [map @ Value::Map(_), sort_values @ ..] = part else { return None };
        if sort_values.len() != self.sort_keys.len() {
            return None;
        }
        self.insert(state, map.clone(), sort_values.iter(), context);
        Some(())
    }

    fn insert<'a>(
        &self,
        state: &mut Collected,
        map: Value,
        sort_values: impl Iterator<Item = &'a Value>,
        context: &mut ReducerContext,
    ) {
        let sort_values = sort_values.zip(&self.sort_keys).map(|(value, key)| SortValue {
            value: if value.exists() { value.clone() } else { Value::Null },
            is_descending: key.descending,
        });
        let entry = Entry { sort_values: sort_values.collect(), map, arrival: state.arrivals };
        let bytes = entry.heap_bytes();
        state.arrivals += 1;
        context.units += 4 * tree_units(state.entries.len()) + bytes / BYTES_PER_UNIT;

        if self.is_distinct {
            match state.best.get(&entry.map) {
                Some(earlier) if *earlier < entry => return,
                Some(earlier) => state.remove(&earlier.clone(), context),
                None => {}
            }
            state.best.insert(entry.map.clone(), entry.clone());
        }

        context.bytes += bytes + state.root_bytes_if_empty();
        state.entries.insert(entry);
        if state.entries.len() > self.skip.saturating_add(self.take)
            && let Some(last) = state.entries.last()
        {
            state.remove(&last.clone(), context);
        }
    }

    /// Consumes one entry per call, and returns the result when none are left.
    pub fn finish_step(
        &self,
        state: &mut Collected,
        context: &mut ReducerContext,
    ) -> Option<Value> {
        let Some(entry) = state.pop_first(context) else {
            return Some(Value::List(std::mem::take(&mut state.result).into()));
        };

        state.consumed += 1;
        if state.consumed > self.skip {
            state.result.push(entry.map);
        }
        None
    }
}

impl Collected {
    /// Removes the first entry, and returns its map and its sort values as a list.
    pub fn take_part(&mut self, context: &mut ReducerContext) -> Option<Value> {
        let Entry { sort_values, map, .. } = self.pop_first(context)?;
        let sort_values = sort_values.into_iter().map(|sorted| sorted.value);
        Some(Value::List(std::iter::once(map).chain(sort_values).collect()))
    }

    fn pop_first(&mut self, context: &mut ReducerContext) -> Option<Entry> {
        let first = self.entries.first()?.clone();
        self.remove(&first, context);
        Some(first)
    }

    fn remove(&mut self, entry: &Entry, context: &mut ReducerContext) {
        self.entries.remove(entry);
        self.best.remove(&entry.map);
        let bytes = entry.heap_bytes();
        context.bytes -= bytes + self.root_bytes_if_empty();
        context.units += 2 * tree_units(self.entries.len()) + bytes / BYTES_PER_UNIT;
    }

    fn root_bytes_if_empty(&self) -> usize {
        if self.entries.is_empty() { ROOT_BYTES } else { 0 }
    }
}
