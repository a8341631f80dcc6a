//! Feeds a leading GROUPBY directly from the columns of the index.
//!
//! Building a row for each document, and finding its group by the encoded values, costs many times
//! more than reading a column. So the documents of a batch are first divided by the IDs of their
//! tags or the keys of their numbers, and each part is then added to its group at once.

use base::budget::OverBudget;

use crate::aggregate::{GroupColumns, Pipeline};
use crate::postings::{ColumnValue, Postings};
use crate::value::Value;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// Limits the number of column values in a batch, because a batch cannot pause.
const BATCH_VALUES_MAX: usize = 8192;
/// The cache from values to parts has this many bits of index.
const CACHE_BITS: u32 = 10;
/// 2^64 divided by the golden ratio. Multiplying by it spreads consecutive IDs evenly.
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// A column of the pipeline's rows, and the position of the field from which it is read.
#[derive(Clone, Copy)]
struct Input {
    column: usize,
    field: usize,
}

pub struct ColumnGroups {
    /// The GROUPBY values, and the values that its reducers read.
    keys: Vec<Input>,
    arguments: Vec<Input>,
    docs_max: usize,
    row: Vec<Value>,
    /// The values of the batch: first those of one input for all documents, then those of the next.
    values: Vec<ColumnValue>,
    parts: Vec<Part>,
    /// For each document of the batch, the next one in its part.
    successors: Vec<Slot>,
    /// For each hash, the last part that had it. A collision only starts another part for the same
    /// values, so no input can make a lookup slow, and the documents of a group stay in order.
    cache: Box<[u16; 1 << CACHE_BITS]>,
}

/// The position of a document in its batch.
type Slot = u16;

/// Documents of a batch that have the same GROUPBY values, as a linked list.
struct Part {
    first: Slot,
    last: Slot,
    len: u16,
}

impl ColumnGroups {
    /// `field_of` maps a column of the pipeline's rows to the field whose column has its values.
    /// Returns `None` unless the pipeline starts with a GROUPBY that reads only such columns.
    pub fn new(pipeline: &Pipeline, field_of: impl Fn(usize) -> Option<usize>) -> Option<Self> {
        let GroupColumns { keys, arguments, reducers } = pipeline.leading_group()?;
        let inputs = |columns: Vec<usize>| -> Option<Vec<Input>> {
            columns
                .into_iter()
                .map(|column| Some(Input { column, field: field_of(column)? }))
                .collect()
        };

        Some(ColumnGroups {
            docs_max: (BATCH_VALUES_MAX / (1 + keys.len() + reducers)).max(1),
            keys: inputs(keys)?,
            arguments: inputs(arguments)?,
            row: vec![Value::Missing; pipeline.inputs().len()],
            values: Vec::new(),
            parts: Vec::new(),
            successors: Vec::new(),
            cache: Box::new([0; 1 << CACHE_BITS]),
        })
    }

    /// Returns the number of documents that a batch may have.
    pub fn docs_max(&self) -> usize {
        self.docs_max
    }

    /// Returns the sets of the documents that cannot be added here, because one of their values is
    /// not in its column.
    pub fn exceptions<'a>(&self, postings: &'a Postings) -> Vec<&'a DocSet> {
        let inputs = self.keys.iter().chain(&self.arguments);
        let sets = inputs.map(|input| postings.field(input.field).not_in_column());
        sets.filter(|docs| !docs.is_empty()).collect()
    }

    /// Adds matching documents to their groups. None may be among the [`Self::exceptions`].
    pub fn add(
        &mut self,
        docs: &[DocId],
        postings: &Postings,
        pipeline: &mut Pipeline,
        budget: &mut WorkBudget,
    ) -> Result<(), OverBudget> {
        assert!(docs.len() <= self.docs_max);
        if docs.is_empty() {
            return Ok(());
        }

        let inputs = self.keys.len() + self.arguments.len();
        budget.begin_item(docs.len() * (1 + inputs));
        budget.spend(docs.len() * (1 + inputs) / 2);
        self.values.resize(docs.len() * inputs, ColumnValue::MISSING);
        let columns = self.values.chunks_mut(docs.len());
        for (input, column) in self.keys.iter().chain(&self.arguments).zip(columns) {
            postings.field(input.field).gather(docs, column);
        }
        self.divide(docs.len());

        let (key_values, argument_values) = self.values.split_at(docs.len() * self.keys.len());
        let load = |inputs: &[Input], values: &[ColumnValue], slot: Slot, row: &mut [Value]| {
            for (nth, input) in inputs.iter().enumerate() {
                let value = values[nth * docs.len() + usize::from(slot)];
                row[input.column] = postings.field(input.field).resolve(value);
            }
        };

        for part in &self.parts {
            load(&self.keys, key_values, part.first, &mut self.row);
            let mut slot = part.first;
            let load_next = |row: &mut [Value]| {
                load(&self.arguments, argument_values, slot, row);
                slot = self.successors[usize::from(slot)];
            };
            pipeline.push_group(&mut self.row, part.len.into(), load_next, budget)?;
        }
        Ok(())
    }

    /// Divides the `len` documents of the batch into parts with equal GROUPBY values.
    fn divide(&mut self, len: usize) {
        let keys = &self.values[..len * self.keys.len()];
        let mut hashes = vec![0_u64; len];
        for column in keys.chunks(len) {
            for (hash, value) in hashes.iter_mut().zip(column) {
                *hash = (hash.rotate_left(CACHE_BITS) ^ value.0).wrapping_mul(HASH_FACTOR);
            }
        }

        // The hash of a single value is a bijection, so it needs no second comparison.
        let are_equal = |a: usize, b: usize| {
            hashes[a] == hashes[b]
                && (keys.len() == len || keys.chunks(len).all(|column| column[a] == column[b]))
        };

        self.parts.clear();
        self.successors.resize(len, 0);
        for (slot, hash) in (0..).zip(&hashes) {
            let cached = &mut self.cache[(hash >> (u64::BITS - CACHE_BITS)) as usize];
            match self.parts.get_mut(usize::from(*cached)) {
                Some(part) if are_equal(part.first.into(), slot.into()) => {
                    self.successors[usize::from(part.last)] = slot;
                    part.last = slot;
                    part.len += 1;
                }
                _ => {
                    *cached = self.parts.len() as u16;
                    self.parts.push(Part { first: slot, last: slot, len: 1 });
                }
            }
        }
    }
}
